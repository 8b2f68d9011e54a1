//! Chooses the shards that a watch reads: one replica for each slice, preferably this node. During a membership change,
//! the replica is one of the old configuration.

use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::cluster::{PeerState, REPLICAS_MAX};
use crate::node::peer::membership::Membership;
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::mesh::Failure;
use crate::node::sources::planner::SourcePlanner;
use crate::node::sources::{ScanSource, sources_of_plan, standalone_sources};

/// Chooses the sources of a watch. `members` is `None` on a standalone node. `only` is set if it places all watched
/// keys. `excluded` lists the nodes that have failed this watch, and how.
pub(super) fn choose(
    members: Option<&Membership>,
    planner: &mut SourcePlanner,
    local_shards: u16,
    only: Option<PlacementHash>,
    excluded: &[(Option<NodeId>, Failure)],
) -> Result<Vec<ScanSource>, Failure> {
    let Some(members) = members else {
        let all = standalone_sources(local_shards, only);
        return excluded.last().map_or(Ok(all), |(_, failure)| Err(*failure));
    };
    let unavailable = Failure::Unavailable { alive: 0, needed: 1 };
    let me = members.config.me;
    let peers = &members.peers;
    let placement = &members.placement;
    let is_usable = |node: NodeId| {
        (node == me || peers.supports_watch(node))
            && !placement.lost.contains(&node)
            && excluded.iter().all(|source| source.0.unwrap_or(me) != node)
    };
    if let Some(hash) = only {
        let slice = hash.slice();
        let mut replicas = [NO_TARGET; REPLICAS_MAX];
        let (count, is_local_bootstrapping) = members.read_targets(slice, &mut replicas);
        let replicas = replicas[..count].iter().filter(|replica| {
            replica.state != PeerState::Down
                && is_usable(replica.node)
                && !(is_local_bootstrapping && replica.node == me)
                && placement.ring.is_replica(slice, replica.node)
        });
        let node = replicas.min_by_key(|replica| replica.state != PeerState::Up).ok_or(unavailable)?.node;
        let node = (node != me).then_some(node);
        let mut slices = Slices::NONE;
        slices.insert(slice);
        let shards = node.map_or(local_shards, |node| peers.shards(node));
        return Ok(vec![ScanSource {
            node,
            shard: hash.shard(shards),
            shards,
            slices: node.map(|_| Box::new(slices)),
        }]);
    }
    let plan = planner.plan_watch(members, is_usable).map_err(|_| unavailable)?;
    Ok(sources_of_plan(members, local_shards, plan, None))
}
