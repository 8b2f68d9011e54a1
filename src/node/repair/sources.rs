//! The other replicas from which a local shard gets back what it has lost.

use super::RepairParts;
use crate::base::hash::partitioner::overlapping_shards;
use crate::base::member::NodeId;
use crate::cluster::PeerState;

/// A shard of another member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Source {
    pub node: NodeId,
    pub shard: u16,
}

/// All shards of other members that may have rows of one local shard.
#[derive(PartialEq, Eq)]
pub(super) struct Sources {
    pub list: Vec<Source>,
    /// The list is valid while `ReplicaRepair::placement` has this value.
    pub placement: u64,
}

impl Sources {
    /// Returns the sources of the local shard with this index. Returns `None` if there are none, if one of them is not
    /// up, or if this node is not serving.
    pub(super) fn of(core: &RepairParts<'_>, shard_index: usize) -> Option<Sources> {
        let RepairParts { repair, shards, cluster, .. } = core;
        cluster.members.may_serve(&cluster.peers, false).ok()?;
        let ours = shards.first() + shard_index as u16;
        let mut list = Vec::new();
        for node in cluster.peers.member_table.nodes() {
            if node == cluster.members.config.me || cluster.members.shared_slices(node).is_empty() {
                continue;
            }
            if cluster.peers.state(node) != PeerState::Up {
                return None;
            }
            let theirs = overlapping_shards(ours, shards.owners.shards(), cluster.peers.shards(node));
            list.extend(theirs.map(|shard| Source { node, shard }));
        }
        (!list.is_empty()).then_some(Sources { list, placement: repair.placement })
    }
}

/// How far the sources have been read. It advances only over pages that are stored.
#[derive(Default)]
pub(super) struct Progress {
    /// The number of sources that have sent everything.
    pub finished: usize,
    /// The position in the next source.
    pub after: Option<Box<[u8]>>,
}

impl Progress {
    /// Accounts for a page. Its source has no further one if `resume` is `None`.
    pub(super) fn advance(&mut self, resume: Option<Box<[u8]>>) {
        if resume.is_none() {
            self.finished += 1;
        }
        self.after = resume;
    }
}
