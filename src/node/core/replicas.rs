//! What a request needs to know about the replicas of its keys. A standalone node is the only replica of every key.

use std::rc::Rc;
use std::time::Duration;

use crate::base::bugs::{self, Bug};
use crate::base::condition::proposal::Needed;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::STANDALONE_TIMEOUT;
use crate::base::member::NodeId;
use crate::base::record::Row;
use crate::cluster::placement::Placement;
use crate::cluster::quorum::{Quorum, Required, RequiredAcks, mask_of};
use crate::cluster::{PeerState, REPLICAS_MAX, Target};
use crate::node::core::ClusterState;
use crate::node::messages::mesh::PromiseCheck;
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::failure::{Failure, FreeSpace};
use crate::store::Store;
use crate::wire::protocol::Message;
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::small_list::SmallList;

/// A read-only view of the placement and the state of replicas.
#[derive(Clone, Copy)]
pub(crate) struct Replicas<'a> {
    /// `None` on a standalone node.
    pub(crate) cluster: Option<&'a ClusterState>,
}

impl<'a> Replicas<'a> {
    pub(super) fn members(self) -> Option<&'a Membership> {
        self.cluster.map(|cluster| &cluster.members)
    }

    /// The replication factor N.
    pub(crate) fn replication_factor(self) -> u16 {
        self.members().map_or(1, Membership::replication_factor)
    }

    /// True if other members also store this node's keys.
    pub(crate) fn has_others(self) -> bool {
        self.replication_factor() > 1
    }

    /// `NETWORK_TIMEOUT`, or its counterpart on a standalone node.
    pub(crate) fn timeout(self) -> Duration {
        self.cluster.map_or(STANDALONE_TIMEOUT, |cluster| cluster.members.config.timeout)
    }

    /// Returns the longest that a round trip to the `needed` replicas of any key takes without a queue.
    pub(crate) fn base_round_trip(self, needed: Required) -> Duration {
        let replication_factor = self.replication_factor();
        let count = match needed {
            Required::Global(acks) => acks.scaled(replication_factor),
            Required::LocalQuorum => RequiredAcks::majority(replication_factor).count,
        };
        let spare = usize::from(replication_factor.saturating_sub(count));
        self.cluster.map_or(Duration::ZERO, |cluster| cluster.peers.base_round_trip(spare))
    }

    /// Returns the longest that a round trip to the proposer of any key takes without a queue.
    pub(crate) fn base_round_trip_to_proposer(self) -> Duration {
        let replication_factor = self.replication_factor();
        let minority = usize::from(replication_factor - RequiredAcks::majority(replication_factor).count);
        self.cluster.map_or(Duration::ZERO, |cluster| cluster.peers.base_round_trip_to_proposer(minority))
    }

    /// Returns the round trip to each other member, without any queue.
    pub(crate) fn base_round_trips(self) -> impl Iterator<Item = Duration> {
        self.cluster.into_iter().flat_map(|cluster| cluster.peers.base_round_trips())
    }

    /// True if this node may write rows of its own accord.
    pub(crate) fn may_propose(self) -> bool {
        self.cluster.is_none_or(|cluster| cluster.members.may_propose(&cluster.peers))
    }

    pub(crate) fn me(self) -> Option<NodeId> {
        Some(self.members()?.config.me)
    }

    pub(crate) fn is_me(self, node: NodeId) -> bool {
        self.me() == Some(node)
    }

    /// True if this node is a replica of one of this core's keys, and is not waiting for rows that may include it.
    #[inline]
    pub(crate) fn is_complete_replica(self, shards: &Shards, hash: PlacementHash) -> bool {
        let Some(cluster) = self.cluster else {
            return true;
        };
        let me = cluster.members.config.me;
        cluster.members.placement.is_replica_in_each(hash.slice(), me) == [true; 2]
            && !cluster.members.is_incomplete(&cluster.peers, hash.slice(), me)
            && shards.has_rows(hash.shard(shards.owners.shards()))
    }

    pub(crate) fn epoch(self) -> u64 {
        self.cluster.map_or(0, |cluster| cluster.members.placement.number)
    }

    /// The current replica placement, or `None` on a standalone node. While a request holds the returned reference, the
    /// epoch watermark of this core's links does not advance past that epoch.
    pub(crate) fn placement(self) -> Option<Rc<Placement>> {
        Some(Rc::clone(&self.members()?.placement))
    }

    /// True if this node has just started. A replica may then report itself as bootstrapping only because it has not
    /// heard from this node yet.
    pub(crate) fn has_just_started(self) -> bool {
        self.cluster.is_some_and(|cluster| cluster.peers.has_just_started())
    }

    /// The replicas of a key with their current states, this node first. Empty on a standalone node.
    pub(crate) fn targets(self, hash: PlacementHash, out: &mut [Target; REPLICAS_MAX]) -> &[Target] {
        let slice = hash.slice();
        let count = self.cluster.map_or(0, |cluster| cluster.members.targets(&cluster.peers, slice, out));
        &out[..count]
    }

    /// The replicas of a key as a sort key.
    pub(crate) fn signature(self, hash: PlacementHash) -> [u32; REPLICAS_MAX] {
        let slice = hash.slice();
        let signature = self.cluster.map(|cluster| cluster.members.placement.replica_signature(slice));
        signature.unwrap_or_default()
    }

    /// Returns the indexes of `count` keys in an order in which those with the same shard and replicas are neighbours.
    /// Their reads then travel together, because a loop iteration sends its messages for a core or a link at once.
    pub(crate) fn read_order<'k>(self, shards: &Shards, count: usize, key: impl Fn(usize) -> &'k [u8]) -> Vec<usize> {
        let mut order: Vec<usize> = (0..count).collect();
        order.sort_by_cached_key(|at| {
            let hash = shards.partitioner().hash(key(*at));
            (hash.shard(shards.owners.shards()), self.signature(hash))
        });
        order
    }

    /// Requests to a majority must respect Paxos promises. Other requests have no ordering guarantee and ignore them.
    pub(crate) fn promise_check_for(self, needed: Required) -> PromiseCheck {
        if self.cluster.is_some() && needed.is_majority() { PromiseCheck::Enforce } else { PromiseCheck::Ignore }
    }

    /// Fails if the request needs replicas in this node's zone, and the key has none there.
    pub(crate) fn check_zone_has(self, key: &[u8], needed: Required) -> Result<(), Failure> {
        let (Required::LocalQuorum, Some(cluster)) = (needed, self.cluster) else {
            return Ok(());
        };
        let slice = cluster.peers.partitioner().hash(key).slice();
        let me = cluster.members.config.me;
        if cluster.members.placement.has_local_replica(slice, me) {
            Ok(())
        } else {
            Err(cluster.members.missing_local_replica())
        }
    }

    /// The failure of a request that finds no replica in this node's zone.
    pub(crate) fn missing_local_replica(self) -> Failure {
        self.members().map_or(Failure::Closed, Membership::missing_local_replica)
    }

    /// The quorum of a Paxos round.
    pub(crate) fn paxos_quorum(self, needed: Needed) -> Required {
        let majority = RequiredAcks::majority(self.replication_factor());
        Required::Global(match needed {
            Needed::Majority => majority,
            Needed::AtLeast(count) => RequiredAcks { count: count.clamp(majority.count, majority.of), ..majority },
        })
    }

    /// Fails with `Failure::NotApplied` if too few replicas of the key are reachable for the quorum.
    pub(crate) fn check_quorum_alive(self, hash: PlacementHash, needed: Required) -> Result<(), Failure> {
        let Some(cluster) = self.cluster else {
            return Ok(());
        };
        let mut targets = [NO_TARGET; REPLICAS_MAX];
        let targets = self.targets(hash, &mut targets);
        let slice = hash.slice();
        let quorum = cluster
            .members
            .placement
            .quorum_through(cluster.members.config.me, slice, targets, needed)
            .ok_or_else(|| cluster.members.missing_local_replica())?;
        check_alive(quorum, targets)
    }

    /// True if the replicas of the key that are neither down nor suspect suffice for a Paxos round.
    pub(crate) fn is_quorum_up(self, hash: PlacementHash, needed: Needed) -> bool {
        let Some(cluster) = self.cluster else {
            return true;
        };
        let mut targets = [NO_TARGET; REPLICAS_MAX];
        let targets = self.targets(hash, &mut targets);
        let required = self.paxos_quorum(needed);
        let quorum =
            cluster.members.placement.quorum_through(cluster.members.config.me, hash.slice(), targets, required);
        quorum.is_some_and(|quorum| quorum.is_met(mask_of(targets, |target| target.state == PeerState::Up)))
    }

    /// Fails with `Failure::Full` if enough of the targets are reachable for their quorum, but too few of those have
    /// room. `added` yields the hashes of the keys that get new values, and `store` is their local shard. A replica
    /// counts as having room unless it is known to have none.
    #[inline]
    pub(crate) fn check_room(
        self,
        store: Option<&Rc<Store>>,
        quorum: Quorum,
        targets: &[Target],
        added: impl Iterator<Item = PlacementHash> + Clone,
    ) -> Result<(), Failure> {
        let Some(cluster) = self.cluster else {
            return Ok(());
        };
        let full = mask_of(targets, |target| {
            if target.node == cluster.members.config.me {
                store.is_some_and(|store| store.lacks_room()) && added.clone().next().is_some()
            } else {
                cluster.peers.lacks_room(target.node, added.clone())
            }
        });
        if full == 0 || bugs::is_active(Bug::PutSentWithoutRoom) {
            return Ok(());
        }
        let alive = mask_of(targets, |target| target.state != PeerState::Down);
        if quorum.is_met(alive) && !quorum.is_met(alive & !full) {
            Err(Failure::Full(FreeSpace::Unknown))
        } else {
            Ok(())
        }
    }

    /// True if a write with this quorum gets its version only after other replicas have reported their newest one.
    pub(crate) fn is_version_deferred(self, needed: Required) -> bool {
        needed == Required::LocalQuorum || self.promise_check_for(needed) != PromiseCheck::Ignore
    }
}

/// Builds the write message for a replica.
#[inline]
pub(crate) fn write_message(rows: SmallList<Row<'_>>, promise_check: PromiseCheck) -> Message<'_> {
    if promise_check == PromiseCheck::Ignore {
        Message::Write { rows }
    } else {
        Message::Paxos(PaxosMessage::Accept { rows })
    }
}

/// Fails with `Failure::NotApplied` if too few of the targets are reachable for their quorum.
#[inline]
pub(crate) fn check_alive(quorum: Quorum, targets: &[Target]) -> Result<(), Failure> {
    match quorum.progress(mask_of(targets, |target| target.state != PeerState::Down)) {
        (alive, needed) if alive < needed => Err(Failure::NotApplied { alive, needed }),
        _ => Ok(()),
    }
}
