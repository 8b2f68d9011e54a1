//! Pure. Rebalancing after the cluster is restarted with another member list in its settings: which slices each member
//! must send, and which slices are incomplete until then.
//!
//! ```text
//!  slice   old replicas   new replicas   a sends to   incomplete on
//!    0     a b c          a b d          d            d
//!    1     a b c          d e f          d e f        d e f        a leaves, and may have rows that no other has
//! ```
//!
//! Each member compares the list of its last start with the new one. All members get the same result, because the list
//! determines the ring ([`crate::cluster::ring`]). Members are matched by name, so the others treat a renamed member as
//! a new replica. Only the renamed member knows which slices it replicated under its old name, and it sends those.
//!
//! Every former replica of a slice sends all its rows of that slice, even if other former replicas do the same, because
//! each may hold rows that no other has. Nothing is sent between members that replicate a slice both before and after.

pub(crate) mod stale_rows;

use serde::{Deserialize, Serialize};

use super::ring::{Ring, Topology};
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};

/// The change from one topology to another, from the point of view of one member.
pub(crate) struct Rebalance<'a> {
    before: Ring,
    now: &'a Ring,
    me: NodeId,
    /// This node's id in the old topology.
    old_id: Option<NodeId>,
    /// Each member's id in the old topology, by its new [`NodeId`].
    old_ids: Vec<Option<NodeId>>,
}

impl<'a> Rebalance<'a> {
    /// Compares the topology `before` with `now`, whose ring is `ring`. `old_name` is this node's name in the old
    /// topology.
    #[must_use]
    pub(crate) fn new(before: &Topology, old_name: &str, now: &Topology, ring: &'a Ring, me: NodeId) -> Rebalance<'a> {
        let old_ids = now.members().iter().map(|member| before.find(&member.name));
        Rebalance {
            before: Ring::new(before),
            now: ring,
            me,
            old_id: before.find(old_name),
            old_ids: old_ids.collect(),
        }
    }

    /// True if the member with the given id in the old topology was a replica of the slice.
    fn was_replica(&self, slice: Slice, id: Option<NodeId>) -> bool {
        id.is_some_and(|id| self.before.is_replica(slice, id))
    }

    /// Returns the slices that this node replicates now, but did not before.
    #[must_use]
    pub(crate) fn gained(&self) -> Slices {
        let gained = |slice: &Slice| self.now.is_replica(*slice, self.me) && !self.was_replica(*slice, self.old_id);
        Slice::all().filter(gained).collect()
    }

    /// Returns the slices that this node replicated before, but does not now.
    pub(crate) fn given_up(&self) -> Slices {
        let given_up = |slice: &Slice| !self.now.is_replica(*slice, self.me) && self.was_replica(*slice, self.old_id);
        Slice::all().filter(given_up).collect()
    }

    /// True if a slice that this node replicates now had other replicas before.
    pub(crate) fn changes_own_replicas(&self) -> bool {
        let old_id = |node: NodeId| if node == self.me { self.old_id } else { self.old_ids[node.index()] };
        let has_new_replica =
            |slice| self.now.replicas(slice).iter().any(|node| !self.was_replica(slice, old_id(*node)));
        self.before.replication_factor() != self.now.replication_factor()
            || Slice::all().any(|slice| self.now.is_replica(slice, self.me) && has_new_replica(slice))
    }

    /// Returns the slices that this node must send to the member `to`.
    #[must_use]
    pub(crate) fn to_send(&self, to: NodeId) -> Slices {
        let must_send = |slice: &Slice| {
            let stays = self.now.is_replica(*slice, self.me);
            to != self.me
                && self.now.is_replica(*slice, to)
                && self.was_replica(*slice, self.old_id)
                && !(stays && self.was_replica(*slice, self.old_ids[to.index()]))
        };
        Slice::all().filter(must_send).collect()
    }
}

/// The slices that a member has lately given up through its settings. Their rows stay on its disk, where they miss all
/// later deletions, so it can use them again only while the tombstones of those exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leftovers {
    slices: Slices,
    /// When the first of the slices was given up.
    since_ms: u64,
}

impl Leftovers {
    pub(crate) fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }

    /// Returns the slices that are known to have been given up at `time_ms` or later.
    pub(crate) fn given_up_since(&self, time_ms: u64) -> &Slices {
        if self.since_ms >= time_ms { &self.slices } else { &Slices::NONE }
    }

    /// Records a change that was made at `change_ms`. Slices from before `recent_ms` are forgotten, so that they do not
    /// make the new ones look old.
    pub(crate) fn apply(&mut self, change: &Rebalance<'_>, change_ms: u64, recent_ms: u64) {
        let given_up = change.given_up();
        self.slices.subtract(&change.gained());
        if !given_up.is_empty() && self.given_up_since(recent_ms).is_empty() {
            *self = Leftovers { slices: Slices::NONE, since_ms: change_ms };
        }
        self.slices.union(&given_up);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ring::Member;

    fn topology(names: &[&str], replication_factor: usize) -> Topology {
        let member = |name: &&str| Member { name: (*name).to_owned(), zone: String::new() };
        Topology::new(names.iter().map(member).collect(), replication_factor, 10).expect("a cluster")
    }

    /// A new replica lacks exactly the slices that it has gained, and every former replica must send them. A member
    /// that already had a slice is sent it only by members that no longer replicate it.
    #[test]
    fn every_former_replica_sends_to_every_new_replica() {
        let lists: [(&[&str], usize); 6] = [
            (&["a", "b"], 1),
            (&["a", "b", "c"], 1),
            (&["a", "b", "c"], 3),
            (&["a", "b", "c", "d"], 3),
            (&["b", "c", "d", "e", "f"], 2),
            (&["c", "x", "y"], 2),
        ];
        let mut sent = 0;
        let mut left = 0;
        for (from, to) in lists.iter().flat_map(|from| lists.map(|to| (*from, to))) {
            let before = topology(from.0, from.1);
            let now = topology(to.0, to.1);
            let old = Ring::new(&before);
            let ring = Ring::new(&now);
            let is_replica = |topology: &Topology, ring: &Ring, slice, name: &str| {
                let node = topology.find(name);
                node.is_some_and(|node| ring.is_replica(slice, node))
            };
            let had = |slice, name: &str| is_replica(&before, &old, slice, name);
            let has = |slice, name: &str| is_replica(&now, &ring, slice, name);
            for name in to.0 {
                let me = now.find(name).expect("a member");
                let own = Rebalance::new(&before, name, &now, &ring, me);
                let gained = own.gained();
                for slice in Slice::all() {
                    let new = has(slice, name) && !had(slice, name);
                    assert_eq!(gained.contains(slice), new);
                }
                for other in to.0 {
                    let to_send = own.to_send(now.find(other).expect("a member"));
                    for slice in Slice::all() {
                        let joins = !had(slice, other);
                        let expected =
                            name != other && had(slice, name) && has(slice, other) && (joins || !has(slice, name));
                        assert_eq!(to_send.contains(slice), expected, "{name} {other}");
                        sent += usize::from(expected && joins);
                        left += usize::from(expected && !joins);
                    }
                }
            }
        }
        assert!(sent > 1000 && left > 100, "{sent} {left}");
    }
}
