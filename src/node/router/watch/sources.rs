//! Chooses the shards that a watch reads: one replica for each slice, preferably this node. During a membership change,
//! the replica is one of the old configuration.

use crate::base::follow::Keys;
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::{PeerState, REPLICAS_MAX};
use crate::node::mesh::Failure;
use crate::node::peer::membership::Membership;
use crate::node::router::NOBODY;
use crate::node::router::readers::streams;
use crate::node::router::streams::{Sources, Stream};

/// Chooses the sources for `keys`. `members` is `None` on a standalone node. `barred` lists the nodes that have failed
/// this watch, and how.
pub(super) fn choose(
    members: Option<&mut Membership>,
    own_shards: u16,
    keys: &Keys,
    barred: &[(Option<NodeId>, Failure)],
) -> Result<Vec<Stream>, Failure> {
    let hash = KeyHash::of(&keys.prefix);
    let Some(members) = members else {
        let mut all = Sources::alone(own_shards).streams;
        all.retain(|it| !keys.exact || it.shard == hash.shard(own_shards));
        return barred.last().map_or(Ok(all), |(_, failure)| Err(*failure));
    };
    let nobody = Failure::Unavailable {
        alive: 0,
        needed: 1,
    };
    let (me, peers, layout) = (members.config.me, &members.peers, &members.layout);
    let is_fit = |node: NodeId| {
        (node == me || peers.is_observable(node))
            && !layout.lost.contains(&node)
            && barred.iter().all(|it| it.0.unwrap_or(me) != node)
    };
    if keys.exact {
        let (slice, mut replicas) = (Slice::of(hash.token()), [NOBODY; REPLICAS_MAX]);
        let (count, is_own_partial) = members.readers(slice, &mut replicas);
        let replicas = replicas[..count].iter().filter(|it| {
            it.state != PeerState::Down
                && is_fit(it.node)
                && !(is_own_partial && it.node == me)
                && layout.ring.is_replica(slice, it.node)
        });
        let node = replicas
            .min_by_key(|it| it.state != PeerState::Up)
            .ok_or(nobody)?
            .node;
        let (node, mut slices) = ((node != me).then_some(node), Slices::NONE);
        slices.insert(slice);
        let shards = node.map_or(own_shards, |node| peers.shards(node));
        return Ok(vec![Stream {
            node,
            shard: hash.shard(shards),
            shards,
            slices: node.map(|_| Box::new(slices)),
        }]);
    }
    let readers = peers
        .readers()
        .zip(0..)
        .map(|((state, lacks), at)| match is_fit(NodeId(at)) {
            true => (state, lacks),
            false => (PeerState::Down, lacks),
        });
    let covered = members.covers[0]
        .of(1, readers)
        .map_err(|_| nobody)?
        .to_vec();
    Ok(streams(members, own_shards, &covered))
}
