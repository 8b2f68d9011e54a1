//! Pure. Replica placement in one epoch: which members replicate each slice and, in a joint epoch, which member streams
//! it to which.
//!
//! In this table, † is a replica whose disk is lost:
//!
//! ```text
//!  old      new         streams
//!  a b c    a b d       c to d                d succeeds c, and gets every write that c acknowledged
//!  a b c    a b c d     a, b, c to d          no replica leaves, and no single replica has every write
//!  a b †    a b d       a, b to d             likewise if the leaving replica is lost
//!  a b c    a b         c to a, b             no replica joins
//!  a b †    a b         a, b to each other
//! ```
//!
//! A row that k old replicas hold thus ends up on at least k new replicas, or on all of them. Filling a joining replica
//! from an arbitrary old one would not be enough: in the first case, if `d` were filled from `b`, a write stored on `a`
//! and `c` would be left on `a` alone. The same rule is applied once more among the replicas of each zone (`zones`).

mod zones;

use std::rc::Rc;

pub(crate) use self::zones::ZoneCoverage;
use self::zones::Zones;
use super::epoch::{Configuration, Epoch};
use super::quorum::{Quorum, QuorumGroup, RequiredAcks, mask_of};
use super::ring::Ring;
use super::{REPLICAS_MAX, Target, majority};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};

/// The replicas of every slice in one epoch. Each core has one for each epoch, and a request keeps the one by which it
/// was planned.
#[derive(Debug)]
pub(crate) struct Placement {
    /// The number of the epoch.
    pub number: u64,
    /// The ring of the configuration. In a joint epoch this is the old one, whose replicas are complete.
    pub ring: Rc<Ring>,
    /// The ring of the new configuration of a joint epoch.
    pub next: Option<Rc<Ring>>,
    /// The members of `ring` whose disks are lost.
    pub lost: Vec<NodeId>,
    /// For each slice of a joint epoch, the staying, leaving and joining replicas, in that order. Empty in a stable
    /// epoch.
    joint: Vec<Rc<[NodeId]>>,
    zones: Zones,
    /// In a forced epoch, the members that send all their rows. Both rings are then the new one.
    pub forced_senders: Vec<NodeId>,
    /// True if every slice has at least two replicas that are neither joining nor declared lost. It is false in a
    /// forced epoch, where nobody knows who has which rows.
    pub has_redundancy: bool,
}

impl Placement {
    /// Computes the placement of `epoch`. `id` maps a member's name to its id in this process, and all ids are below
    /// `id_limit`. Fails if a configuration is invalid, or if a slice would have more than [`REPLICAS_MAX`] replicas.
    pub(crate) fn new(epoch: &Epoch, id: impl Fn(&str) -> NodeId, id_limit: usize) -> Result<Placement, String> {
        let (forced_senders, epoch) = match epoch.next.as_ref().filter(|_| epoch.is_forced) {
            Some(next) => {
                let senders = epoch.voters().map(|member| id(&member.name)).collect();
                (senders, &Epoch { list: next.clone(), ..epoch.clone() })
            }
            None => (Vec::new(), epoch),
        };
        let ring = |list: &Configuration| {
            let topology = list.topology()?;
            let nodes: Vec<NodeId> = topology.members().iter().map(|member| id(&member.name)).collect();
            Ok::<_, String>(Rc::new(Ring::new(&topology).renumbered(&nodes, id_limit)))
        };
        let mut placement = Placement {
            number: epoch.number,
            ring: ring(&epoch.list)?,
            next: epoch.next.as_ref().map(ring).transpose()?,
            lost: epoch.lost.iter().map(|name| id(name)).collect(),
            joint: Vec::new(),
            zones: Zones::new(epoch, &id, id_limit),
            forced_senders,
            has_redundancy: false,
        };
        let survivors = |slice| placement.ring.replicas(slice).iter().filter(|node| !placement.lost.contains(node));
        placement.has_redundancy = !epoch.is_forced && Slice::all().all(|slice| survivors(slice).count() > 1);
        if placement.next.is_some() {
            let runs = placement.runs();
            let joint =
                |run: &Vec<Slice>| std::iter::repeat_n(placement.replica_roles(run[0]).concat().into(), run.len());
            placement.joint = runs.iter().flat_map(joint).collect();
        }
        match Slice::all().map(|slice| placement.replicas(slice).len()).max() {
            Some(most) if most > REPLICAS_MAX => Err(format!(
                "some keys would have {most} replicas during the change, and the limit is {REPLICAS_MAX}: \
                 make the change in two steps"
            )),
            _ => Ok(placement),
        }
    }

    /// Computes the placement of `epoch` with ids of its own, and also returns the members' names, indexed by
    /// [`NodeId`].
    pub(crate) fn of(epoch: &Epoch) -> Result<(Placement, Vec<&str>), String> {
        let members = epoch.list.seats.iter().chain(epoch.next.iter().flat_map(|next| &next.seats));
        let mut names: Vec<&str> = members.map(|member| &member.name).chain(&epoch.lost).map(String::as_str).collect();
        names.sort_unstable();
        names.dedup();
        let id = |name: &str| NodeId(names.partition_point(|other| *other < name) as u16);
        Ok((Placement::new(epoch, id, names.len())?, names))
    }

    /// Returns all slices in order, grouped into runs of adjacent slices that have the same replicas in both
    /// configurations.
    fn runs(&self) -> Vec<Vec<Slice>> {
        let rings = [&self.ring, self.next.as_ref().unwrap_or(&self.ring)];
        let same_replicas =
            |a: &Slice, b: &Slice| rings.iter().all(|ring| ring.replicas(*a).iter().eq(ring.replicas(*b)));
        let all: Vec<Slice> = Slice::all().collect();
        all.chunk_by(same_replicas).map(<[Slice]>::to_vec).collect()
    }

    /// Returns the staying, leaving and joining replicas of a slice. Lost members are left out of the old
    /// configuration.
    fn replica_roles(&self, slice: Slice) -> [Vec<NodeId>; 3] {
        let new = self.next.as_ref().unwrap_or(&self.ring).replicas(slice);
        self.roles_among(self.ring.replicas(slice), new)
    }

    /// Like [`Placement::replica_roles`], for the given old and new replicas.
    fn roles_among(&self, old: &[NodeId], new: &[NodeId]) -> [Vec<NodeId>; 3] {
        let old = old.iter().copied().filter(|node| !self.lost.contains(node));
        let (staying, leaving): (Vec<_>, Vec<_>) = old.partition(|node| new.contains(node));
        let joining = new.iter().copied().filter(|node| !staying.contains(node)).collect();
        [staying, leaving, joining]
    }

    /// Returns all replicas that receive the writes of a slice. In a joint epoch, the staying replicas come first.
    #[must_use]
    #[inline]
    pub(crate) fn replicas(&self, slice: Slice) -> &[NodeId] {
        match self.joint.get(slice.index()) {
            Some(joint) => joint,
            None => self.ring.replicas(slice),
        }
    }

    /// True if `node` replicates the slice in either configuration.
    #[must_use]
    pub(crate) fn is_replica(&self, slice: Slice, node: NodeId) -> bool {
        self.replicas(slice).contains(&node)
    }

    /// Returns the slices that a member replicates in either configuration.
    #[must_use]
    pub(crate) fn slices_of(&self, node: NodeId) -> Slices {
        Slice::all().filter(|slice| self.is_replica(*slice, node)).collect()
    }

    /// Returns whether `node` replicates the slice in the old configuration, and whether it does in the new one. In a
    /// stable epoch both answers are the same.
    #[must_use]
    #[inline]
    pub(crate) fn is_replica_in_each(&self, slice: Slice, node: NodeId) -> [bool; 2] {
        let old = self.ring.is_replica(slice, node);
        match &self.next {
            None => [old; 2],
            Some(next) => [old && !self.lost.contains(&node), next.is_replica(slice, node)],
        }
    }

    /// Returns the replication factor N or, in a joint epoch, the larger of the old and the new one.
    #[must_use]
    pub(crate) fn replication_factor(&self) -> u16 {
        self.next.as_ref().map_or(0, |next| next.replication_factor()).max(self.ring.replication_factor())
    }

    /// Returns the quorum that `required` requires among `targets`, which are the replicas of the slice in any order.
    #[must_use]
    #[inline]
    pub(crate) fn quorum(&self, slice: Slice, targets: &[Target], required: RequiredAcks) -> Quorum {
        let old = QuorumGroup::first(targets.len(), self.ring.replication_factor());
        let Some(next) = &self.next else {
            return Quorum::new([old; 2], required);
        };
        let list = |list: usize, replication_factor| QuorumGroup {
            places: mask_of(targets, |target| self.is_replica_in_each(slice, target.node)[list]),
            replication_factor,
        };
        Quorum::new([list(0, old.replication_factor), list(1, next.replication_factor())], required)
    }

    /// Returns a value that is equal for two slices if they have the same replicas in each configuration, so that their
    /// keys can be written in one request.
    #[must_use]
    pub(crate) fn replica_signature(&self, slice: Slice) -> [u32; REPLICAS_MAX] {
        let mut all = [u32::MAX; REPLICAS_MAX];
        for (slot, node) in all.iter_mut().zip(self.replicas(slice)) {
            let [old, new] = self.is_replica_in_each(slice, *node);
            *slot = u32::from(node.0) << 2 | u32::from(old) << 1 | u32::from(new);
        }
        all.sort_unstable();
        all
    }

    /// True if a majority of the slice's old replicas is known, and is not lost.
    #[must_use]
    pub(crate) fn has_old_majority(&self, slice: Slice) -> bool {
        let left = self.ring.replicas(slice).iter().filter(|node| !self.lost.contains(node));
        self.forced_senders.is_empty() && 2 * left.count() > usize::from(self.ring.replication_factor())
    }

    /// Returns the (sender, receiver) pairs that stream the rows of a slice.
    #[must_use]
    pub(crate) fn stream_pairs(&self, slice: Slice) -> Vec<(NodeId, NodeId)> {
        if !self.forced_senders.is_empty() {
            let is_sender = |from: &&NodeId| !bugs::is_active(Bug::OnlyReplicasSend) || self.is_replica(slice, **from);
            let pairs_from =
                |from: &NodeId| self.ring.replicas(slice).iter().map(|to| (*from, *to)).collect::<Vec<_>>();
            let pairs = self.forced_senders.iter().filter(is_sender).flat_map(pairs_from);
            return pairs.filter(|(from, to)| from != to).collect();
        }
        let mut roles = self.replica_roles(slice);
        self.align_by_zone(&mut roles);
        let mut all = pairs_for(&roles, usize::from(self.ring.replication_factor()));
        all.extend(self.pairs_within_zones(slice));
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the slices that each member streams to each other member, ordered by sender.
    #[must_use]
    pub(crate) fn transfers(&self) -> Vec<SliceTransfer> {
        let mut all = std::collections::BTreeMap::new();
        for run in self.runs() {
            for pair in self.stream_pairs(run[0]) {
                let slices = all.entry(pair).or_insert(Slices::NONE);
                run.iter().for_each(|slice| slices.insert(*slice));
            }
        }
        all.into_iter().map(|((from, to), slices)| SliceTransfer { from, to, slices }).collect()
    }
}

/// Returns the (sender, receiver) pairs for these staying, leaving and joining replicas. `old_count` is the number of
/// old replicas, including the lost ones.
fn pairs_for(roles: &[Vec<NodeId>; 3], old_count: usize) -> Vec<(NodeId, NodeId)> {
    let [staying, leaving, joining] = roles.each_ref().map(Vec::as_slice);
    let (old, new) = ([staying, leaving].concat(), [staying, joining].concat());
    let senders = if bugs::is_active(Bug::AnySource) && !staying.is_empty() { staying } else { leaving };
    // A successor gets exactly the rows of the replica that it succeeds, so each row keeps its number of copies.
    let mut all: Vec<_> = senders.iter().copied().zip(joining.iter().copied()).take(leaving.len()).collect();
    let paired = all.len();
    let mut add = |from: &[NodeId], to: &[NodeId]| {
        all.extend(from.iter().flat_map(|from| to.iter().map(|to| (*from, *to))).filter(|(from, to)| from != to));
    };
    let lost = old_count - old.len();
    let sources = if bugs::is_active(Bug::LostOneSource) { old.len().min(1) } else { old.len() };
    // Any other joining replica needs every write, and no single old replica has them all.
    add(&old[..sources], &joining[paired..]);
    if lost > joining.len() - paired {
        // A lost replica has no successor. Any row may have lost a copy with it, which all others make up for.
        add(&old, &new)
    } else {
        // A replica that leaves without a successor cannot know which of the others lack its rows.
        add(&leaving[paired..], &new)
    }
    all
}

/// Returns the earliest time whose past `sender` can pass on for a slice with these old replicas. `since_ms` says since
/// when the history of each is complete.
///
/// Other replicas can stand in for the sender if they are so many that every majority includes one of them.
pub(crate) fn sendable_past_ms(replicas: &[NodeId], sender: NodeId, since_ms: impl Fn(NodeId) -> u64) -> u64 {
    let needed = replicas.len() - usize::from(majority(replicas.len() as u16)) + 1;
    let mut times: Vec<u64> = replicas.iter().map(|node| since_ms(*node)).collect();
    times.sort_unstable();
    since_ms(sender).min(times[needed - 1])
}

/// The slices that one member must stream to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SliceTransfer {
    pub from: NodeId,
    pub to: NodeId,
    pub slices: Slices,
}

#[cfg(test)]
mod tests;
