//! The sources from which scans read pages of rows. A source is one shard of one node.

pub(crate) mod planner;

use std::ops::Range;

use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::SCAN_BOUND_BYTES_MAX;
use crate::base::member::NodeId;
use crate::base::scan::ScanRange;
use crate::base::slices::Slices;
use crate::cluster::scan_plan;
use crate::node::core::ClusterState;
use crate::wire::protocol::Message;
use crate::wire::protocol::scan::{Scan, ScanOptions};

/// One source of pages: a shard of a node, restricted to some slices.
#[derive(Clone, Debug)]
pub(crate) struct ScanSource {
    /// The peer, or `None` for this node.
    pub node: Option<NodeId>,
    pub shard: u16,
    /// The number of shards that the node had when the source was chosen.
    pub shards: u16,
    /// The slices to read, or `None` for all.
    pub slices: Option<Box<Slices>>,
}

/// Returns the shards to read, out of `shards`. If `only` places all wanted keys, that is a single one.
pub(crate) fn shards_to_read(shards: u16, only: Option<PlacementHash>) -> Range<u16> {
    only.map(|hash| hash.shard(shards)).map_or(0..shards, |shard| shard..shard + 1)
}

/// The sources of a standalone node: all of its shards, or that of `only`.
pub(crate) fn standalone_sources(shards: u16, only: Option<PlacementHash>) -> Vec<ScanSource> {
    let source = |shard| ScanSource { node: None, shard, shards, slices: None };
    shards_to_read(shards, only).map(source).collect()
}

/// Expands a scan plan into one source for each shard of each node, or for the shard of `only`.
pub(crate) fn sources_of_plan(
    cluster: &ClusterState,
    local_shards: u16,
    plan: &[scan_plan::NodeSlices],
    only: Option<PlacementHash>,
) -> Vec<ScanSource> {
    let of_part = |part: &scan_plan::NodeSlices| {
        let is_local = part.node == cluster.members.config.me;
        let shards = if is_local { local_shards } else { cluster.peers.shards(part.node) };
        let node = (!is_local).then_some(part.node);
        let slices = (part.slices != Slices::ALL).then(|| Box::new(part.slices.clone()));
        shards_to_read(shards, only).map(move |shard| ScanSource { node, shard, shards, slices: slices.clone() })
    };
    plan.iter().flat_map(of_part).collect()
}

/// The message that asks a peer for one page of its shard.
pub(crate) fn page_request(shard: u16, range: &ScanRange, rows_max: usize) -> Message<'_> {
    Message::Scan(Scan {
        shard,
        rows_max: rows_max as u32,
        from: range.from.as_deref().map(shortened),
        after: range.after.as_deref().map(shortened),
        to: range.to.as_deref().map(shortened),
        slices: range.slices.clone(),
        options: ScanOptions {
            direction: range.direction,
            live_at_ms: range.live_at_ms,
            projection: range.projection,
            past: range.past,
            marks_promises: range.marks_promises,
        },
    })
}

/// Cuts a client's bound to the length that a message allows. It is still longer than any key, so it selects the same.
fn shortened(bound: &[u8]) -> &[u8] {
    &bound[..bound.len().min(SCAN_BOUND_BYTES_MAX)]
}
