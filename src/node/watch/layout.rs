//! Which shards hold the keys of a range, and which of them are enough.
//!
//! In a joint epoch these are the replicas of the old configuration, because every write needs a quorum of them.

use std::collections::BTreeSet;
use std::rc::Rc;

use crate::base::changefeed::WatchedKeys;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::hash::{KeyHash, Map};
use crate::base::limits::FEED_WAIT;
use crate::base::member::NodeId;
use crate::base::slices::Slice;
use crate::base::time::Instant;
use crate::cluster::quorum::Required;
use crate::node::core::sources::shards_to_read;
use crate::node::core::{ClusterState, Core};
use crate::node::shared::failure::Failure;

/// One shard of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub node: NodeId,
    /// A hash of the member's name. Unlike `node`, it is the same in every process.
    pub member: u32,
    pub shard: u16,
}

impl Source {
    pub(super) fn is_local(self, core: &Core) -> bool {
        core.replicas().me().is_none_or(|me| me == self.node)
    }

    pub(super) fn is_reachable(self, core: &Core) -> bool {
        core.peers().is_none_or(|peers| peers.is_reachable(self.node))
    }

    /// True if this source, which has been silent `since` some time, cannot be expected to answer.
    pub(super) fn is_lost(self, core: &Core, since: Instant) -> bool {
        let is_late = core.now().since(since) > FEED_WAIT + core.replicas().timeout();
        !self.is_local(core) && (is_late || !self.is_reachable(core))
    }
}

/// The sources of a range, and the quorums among them.
pub(super) struct Layout {
    /// In ascending order.
    pub sources: Vec<Source>,
    /// Each distinct set of replicas that some of the keys have, with the number of them that is needed.
    quorums: Vec<(Vec<NodeId>, u16)>,
}

impl Layout {
    /// `only` is set if it places all keys of the range.
    fn new(core: &Core, only: Option<PlacementHash>, needed: Required) -> Layout {
        let quorums = match (core.cluster(), only) {
            (None, _) => BTreeSet::from([(vec![NodeId(0)], 1)]),
            (Some(cluster), Some(hash)) => BTreeSet::from([quorum_of(cluster, hash.slice(), needed)]),
            (Some(cluster), None) => Slice::all().map(|slice| quorum_of(cluster, slice, needed)).collect(),
        };
        let nodes: BTreeSet<NodeId> = quorums.iter().flat_map(|(replicas, _)| replicas).copied().collect();
        let mut sources = Vec::new();
        for node in nodes {
            let name = core.peers().map_or("", |peers| peers.member_table.name(node));
            let member = KeyHash::of(name.as_bytes()).fingerprint() as u32;
            sources.extend(shards_to_read(shards_of(core, node), only).map(|shard| Source { node, member, shard }));
        }
        Layout { sources, quorums: quorums.into_iter().collect() }
    }

    pub(super) fn has(&self, source: Source) -> bool {
        self.sources.binary_search(&source).is_ok()
    }

    /// Returns the failure if some keys have too few replicas among the members whose sources all count.
    pub(super) fn shortfall(&self, counts: impl Fn(Source) -> bool) -> Option<Failure> {
        let mut counted = self.count_replicas(counts);
        counted.find(|(alive, needed)| alive < needed).map(|(alive, needed)| Failure::Unavailable { alive, needed })
    }

    /// True if each quorum of the members for which `is_up` holds includes one for which `is_known` holds.
    /// A predicate must hold for all sources of a member.
    pub(super) fn has_known_member_in_each_quorum(
        &self,
        is_up: impl Fn(Source) -> bool,
        is_known: impl Fn(Source) -> bool,
    ) -> bool {
        let known = self.count_replicas(|source| is_up(source) && is_known(source));
        self.count_replicas(&is_up).zip(known).all(|((up, needed), (known, _))| up >= needed && up - known < needed)
    }

    /// Yields, for each set of replicas, the number of members whose sources all count, and the number that is needed.
    fn count_replicas(&self, counts: impl Fn(Source) -> bool) -> impl Iterator<Item = (u16, u16)> {
        let missing: BTreeSet<NodeId> =
            self.sources.iter().filter(|source| !counts(**source)).map(|source| source.node).collect();
        self.quorums.iter().map(move |(replicas, needed)| {
            (replicas.iter().filter(|node| !missing.contains(node)).count() as u16, *needed)
        })
    }
}

/// Returns the replicas of a slice that a read can count on, and how many it needs.
fn quorum_of(cluster: &ClusterState, slice: Slice, needed: Required) -> (Vec<NodeId>, u16) {
    let placement = &cluster.members.placement;
    let me = cluster.members.config.me;
    let mut replicas = placement.ring.replicas(slice).to_vec();
    replicas.retain(|node| !placement.lost.contains(node));
    replicas.sort_unstable();
    match needed {
        Required::Global(acks) => (replicas, acks.scaled(placement.ring.replication_factor())),
        Required::LocalQuorum => {
            replicas.retain(|node| placement.is_local(0, *node, me));
            (replicas, placement.local_majority(0, slice, me))
        }
    }
}

/// A member that has never been reached counts as having one shard.
fn shards_of(core: &Core, node: NodeId) -> u16 {
    match core.peers() {
        Some(peers) if !core.replicas().is_me(node) => peers.shards(node).max(1),
        _ => core.shards.owners.shards(),
    }
}

/// Makes the layouts of one placement.
#[derive(Default)]
pub(super) struct Layouts {
    /// The ranges that span all slices share one layout for each level.
    of_all_slices: Map<Required, Rc<Layout>>,
    /// The number of shards of each member that the layouts assume, indexed by [`NodeId`].
    shards: Vec<u16>,
}

impl Layouts {
    pub(super) fn new(core: &Core) -> Layouts {
        let nodes = core.peers().into_iter().flat_map(|peers| peers.member_table.nodes());
        Layouts { of_all_slices: Map::default(), shards: nodes.map(|node| shards_of(core, node)).collect() }
    }

    pub(super) fn of(&mut self, core: &Core, keys: &WatchedKeys, needed: Required) -> Rc<Layout> {
        let only = keys.placement(core.shards.partitioner());
        let new = || Rc::new(Layout::new(core, only, needed));
        if only.is_some() { new() } else { Rc::clone(self.of_all_slices.entry(needed).or_insert_with(new)) }
    }

    /// True if a member has turned out to have another number of shards.
    pub(super) fn is_outdated(&self, core: &Core) -> bool {
        (0..).zip(&self.shards).any(|(node, shards)| shards_of(core, NodeId(node)) != *shards)
    }
}
