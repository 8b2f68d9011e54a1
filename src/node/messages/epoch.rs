//! Pure. The messages between the cores of a node during a membership change. Core 0 directs the others.

use std::collections::BTreeMap;

use crate::base::hash::partitioner::Partitioner;
use crate::base::slices::Slices;
use crate::cluster::epoch::Epoch;
use crate::cluster::formation::{Refusal, Role};
use crate::data_dir::epoch_file::StreamProgress;

/// A message between cores about an epoch.
#[derive(Clone, Debug)]
pub(crate) enum EpochMsg {
    /// From core 0: this epoch has been persisted. It gives the node this role.
    Adopt(Epoch, Role),
    /// From core 0: why the start of the node cannot go on, if there is a reason.
    StartRefused(Option<Refusal>),
    /// From core 0: the node, which is empty and waits to join, has persisted the group separator of its cluster.
    SetPartitioner(Partitioner),
    /// From core 0: refuse requests that were routed by an epoch before this one.
    Fence(u64),
    /// From core 0: no core has a request of an older epoch in flight. Stream each shard from its position in
    /// `streamed`, and clean up the slices in `to_clean`.
    StartStreaming { number: u64, streamed: BTreeMap<u16, StreamProgress>, to_clean: Box<Slices> },
    /// From core 0: this many cores are sending rows, and share `MOVE_RATE`.
    StreamingCores(usize),
    /// From core 0: the node is about to leave, so begin this step.
    Drain(DrainStep),
    /// To core 0: the sender's progress.
    CoreEpochStatus(CoreEpochStatus),
    /// To core 0: the node with this name seems to be in another epoch.
    EpochMismatch(String),
}

/// A step in draining a node that leaves the cluster. In each, it refuses more work and finishes what it has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DrainStep {
    /// The requests of its clients. It still proposes for other members, or its keys would have two proposers.
    Clients,
    /// All else that it coordinates, such as the conditional writes that other members have forwarded.
    Proposals,
}

/// The progress of one core through a membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CoreEpochStatus {
    /// The core's own requests are routed by this epoch or a later one.
    pub outbound_epoch: u64,
    /// The requests that peers send to the core are routed by this epoch or a later one.
    pub inbound_epoch: u64,
    /// The core refuses requests from before this epoch, and has finished those that it had accepted.
    pub drained_epoch: u64,
    /// The epoch of the latest `EpochMsg::StartStreaming`, to which `CoreEpochStatus::streamed` and
    /// `CoreEpochStatus::cleanup_bytes` belong.
    pub streaming_epoch: Option<u64>,
    pub streamed: BTreeMap<u16, StreamProgress>,
    /// True if the core needs a share of `MOVE_RATE`.
    pub is_sending: bool,
    /// The bytes of the tables that await cleanup, because they may hold rows of slices that the node no longer
    /// replicates.
    pub cleanup_bytes: u64,
    pub data_bytes: u64,
    pub history_bytes: u64,
    /// The part of `data_bytes` and `history_bytes` that streaming has passed.
    pub scanned_bytes: u64,
    /// The free space that the core's shards need in order to accept puts.
    pub headroom_bytes: u64,
    /// True if one of the core's shards refuses puts.
    pub is_full: bool,
    /// The current step of a drain, if the core has no work left for it.
    pub finished_drain_step: Option<DrainStep>,
}
