//! Pairs this core's shards with those of the other replicas.

use crate::base::hash::partitioner::overlapping_shards;
use crate::base::member::NodeId;
use crate::cluster::PeerState;
use crate::cluster::anti_entropy::Job;
use crate::node::core::ClusterState;
use crate::node::peer::link::peers::Peers;
use crate::node::shards::Shards;
use crate::store::repair_state::{EpochId, PeerShard};

/// Plans a pass: pairs this core's shards with the overlapping shards of each other replica that is up, beginning with
/// the member after this one. Also returns whether all replicas are up.
pub(super) fn plan_jobs(shards: &Shards, cluster: &ClusterState) -> (Vec<Job>, bool) {
    // A node that does not serve may hold the data of another member. In a joint epoch, joining members would be sent
    // every row twice.
    if cluster.members.may_serve(&cluster.peers, false).is_err() || cluster.members.placement.next.is_some() {
        return (Vec::new(), false);
    }
    let me = cluster.members.config.me;
    let shard_count = shards.owners.shards();
    let nodes = cluster.peers.member_table.names().len() as u16;
    let others = (me.0 + 1..nodes).chain(0..me.0).map(NodeId);
    let (others, unavailable): (Vec<NodeId>, Vec<NodeId>) = others
        .filter(|node| !cluster.members.shared_slices(*node).is_empty())
        .partition(|node| cluster.peers.state(*node) == PeerState::Up);
    let mut jobs = Vec::new();
    for (at, ours) in shards.owners.shards_of(shards.rt.core()).enumerate() {
        for node in &others {
            let theirs = overlapping_shards(ours, shard_count, cluster.peers.shards(*node));
            jobs.extend(theirs.map(|shard| Job { at, node: *node, shard }));
        }
    }
    (jobs, unavailable.is_empty())
}

/// Returns the epoch by which the replicas are placed.
pub(super) fn epoch_id(cluster: &ClusterState) -> EpochId {
    EpochId { era: cluster.peers.member_table.epoch.era, number: cluster.members.placement.number }
}

/// Returns the other member's shard in `job`, in a form that outlasts this process.
pub(super) fn peer_shard(peers: &Peers, job: Job) -> PeerShard {
    let member = peers.member_table.name(job.node).to_owned();
    PeerShard { member, shard: job.shard, shards: peers.shards(job.node) }
}
