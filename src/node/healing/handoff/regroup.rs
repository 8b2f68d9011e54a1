//! Adapts hinted handoff to membership changes. Dirty slices that two members no longer share are dropped. A hint whose
//! target no longer replicates its slice is redirected to the current replicas.

use super::{Flight, Healing, Owed, ShardHints};
use crate::base::hash::KeyHash;
use crate::base::limits::HINT_BYTES_PER_MEMBER_MAX;
use crate::base::member::NodeId;
use crate::base::record::OwnedRow;
use crate::base::slices::Slice;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::cluster::hints::Handoff;
use crate::node::healing::hint_row::Hint;
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;

impl Owed {
    /// Creates the state for a member with nothing pending. `shards` is the number of shards of the whole node, which
    /// share the space for hints.
    pub(super) fn new(shards: u16) -> Owed {
        Owed {
            machine: Handoff::new(HINT_BYTES_PER_MEMBER_MAX / u64::from(shards)),
            is_up: false,
            due: None,
            flight: Flight::Nothing,
            sent: 0,
            rest: None,
            unsaved: false,
            saving: false,
            save_from: Instant::default(),
            shared: None,
        }
    }
}

impl ShardHints {
    /// Adds the new members as targets. `names` lists all nodes in the order of [`NodeId`], beginning with the existing
    /// targets.
    pub(crate) fn enlist(&mut self, names: &[String], shards: u16) {
        for name in &names[self.owed.len()..] {
            self.log.add_target(name);
            self.owed.push(Owed::new(shards));
        }
    }

    /// True if some member still has to be sent a dirty slice that the member and this node do not both replicate.
    pub(crate) fn owes_unshared(&self, members: &Membership) -> bool {
        (0..).map(NodeId).zip(&self.owed).any(|(node, owed)| {
            let mut unshared = owed.machine.marked().clone();
            unshared.subtract(&members.shared_slices(node));
            !unshared.is_empty()
        })
    }

    /// Drops the dirty slices that this node and their target no longer both replicate. It does nothing in epoch 0.
    pub(crate) fn confine(&mut self, members: &Membership) {
        for (node, owed) in (0..)
            .map(NodeId)
            .zip(&mut self.owed)
            .filter(|_| members.layout.number > 0)
        {
            let (shared, marks) = (members.shared_slices(node), owed.machine.marked().len());
            owed.machine.confine(&shared);
            owed.unsaved |= owed.machine.marked().len() != marks;
            owed.shared = Some(Box::new(shared));
        }
    }
}

/// True if the hints for `node` can be processed now. This node must be a member, and `node` must either be reachable
/// or have left the cluster, in which case its hints are redirected.
pub(super) fn is_up(members: &Membership, node: NodeId) -> bool {
    let roster = &members.peers.roster;
    let has_left = roster.epoch.seat(roster.name(node)).is_none()
        && roster.epoch.number == members.layout.number;
    roster.own_seat().is_some() && (has_left || members.peers.state(node) != PeerState::Down)
}

impl Healing {
    /// Redirects the hints whose slices their target no longer replicates, by storing them again for the current
    /// replicas. If there are any, it leaves only those in `hints` and returns true, so that the caller removes them
    /// from the log.
    pub(super) fn pass_on(
        &mut self,
        shards: &Shards,
        members: &Membership,
        (at, node): (usize, NodeId),
        hints: &mut Vec<Hint>,
    ) -> bool {
        let (layout, slice) = (&members.layout, |hint: &Hint| {
            Slice::of(KeyHash::of(&hint.key).token())
        });
        let is_stray = |hint: &Hint| !layout.keeps(slice(hint), node);
        if layout.number == 0 || !hints.iter().any(is_stray) {
            return false;
        }
        hints.retain(is_stray);
        for hint in hints.iter() {
            let rows = [OwnedRow {
                key: hint.key.clone(),
                entry: hint.entry.clone(),
            }];
            for replica in layout.replicas(slice(hint)) {
                self.owe(shards, members, *replica, shards.first() + at as u16, &rows);
            }
        }
        true
    }
}
