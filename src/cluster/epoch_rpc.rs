//! Pure. The request and the reply of the membership RPC. The request travels as JSON in an
//! `EpochMessage::RpcRequest`, and the reply in the response to it.
//!
//! Every request carries the sender's epoch, and the reply carries the receiver's epoch if that is later. After any
//! exchange, both nodes therefore know the later of their epochs.

use serde::{Deserialize, Serialize};

use super::epoch::Epoch;
use super::formation::StartReport;
use super::vote::{Acceptor, Ballot};
use crate::base::slices::Slices;

/// A request of the membership RPC.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EpochRequest {
    /// The sender's current epoch.
    pub epoch: Epoch,
    /// The requested operation.
    pub wish: EpochOp,
    /// True if the sender is deciding how to start, and needs [`NodeReport::start`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_survey: bool,
}

impl EpochRequest {
    pub(crate) fn new(epoch: Epoch, wish: EpochOp) -> EpochRequest {
        EpochRequest { epoch, wish, is_survey: false }
    }

    pub(crate) fn survey(epoch: Epoch) -> EpochRequest {
        EpochRequest { epoch, wish: EpochOp::Report, is_survey: true }
    }
}

/// The operation that a membership RPC requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EpochOp {
    /// Only return the receiver's report.
    Report,
    /// A Paxos request about the epoch that follows the sender's: prepare if there is no value, and accept otherwise.
    Vote(Ballot, Option<Box<Epoch>>),
    /// A request to add the sender to the cluster under this name.
    Join(String),
}

/// The reply to a membership RPC: the state of the replying node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// The identity of the node's data directory.
    pub node: String,
    /// The node's cluster id.
    pub era: u64,
    /// The number of the node's epoch.
    pub number: u64,
    /// The node's epoch, if it is later than the one in the request.
    pub later: Option<Epoch>,
    pub is_member: bool,
    /// True if the node belongs to no working cluster: it has no epoch, was removed and is drained, or is an old copy.
    pub is_free: bool,
    /// True if the node still lacks or owes rows after a change of `-peers` under a release up to 0.18.0.
    pub is_partial: bool,
    /// True if all rows that the node must stream in this epoch are durable on their receivers.
    pub has_handed_over: bool,
    /// The slices that the node no longer replicates, and whose rows still await cleanup.
    pub unclean: Slices,
    pub data_bytes: u64,
    /// The size of the history.
    pub history_bytes: u64,
    pub free_bytes: Option<u64>,
    /// The part of the free space that rows cannot take, because puts are refused before it is used.
    pub headroom_bytes: u64,
    /// The size of the disk, or 0 if it is unknown.
    pub disk_bytes: u64,
    /// True if a shard refuses puts.
    pub is_full: bool,
    /// The node's configured W and R.
    pub quorums: (u16, u16),
    /// The zone in the node's own settings.
    pub zone: String,
    /// The node's acceptor state, if the request was a vote and the node may vote.
    pub vote: Option<Acceptor<Epoch>>,
    /// It answers a survey. Release 0.18.0 sends none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Box<StartReport>>,
}
