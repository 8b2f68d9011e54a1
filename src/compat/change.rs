//! The released report of a node, and the released plan of a membership change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::slices::Slices;
use crate::cluster::change::{ChangeError, ChangePlan, ChangeRequest, ReportFailure, Transfer, plan_change};
use crate::cluster::epoch::Epoch;
use crate::cluster::epoch_rpc::NodeReport;
use crate::cluster::vote::Acceptor;

/// The reply to a membership RPC: the state of the replying node. All of that state is on the node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The identity of the node's data directory.
    pub node: String,
    /// The node's cluster id.
    pub era: u64,
    /// The number of the node's epoch.
    pub number: u64,
    /// The node's epoch, if it is later than the one in the request.
    pub later: Option<Epoch>,
    pub is_member: bool,
    /// True if the node belongs to no working cluster: it is waiting to join, was removed and is drained, or has never
    /// met a majority of its member list.
    pub is_free: bool,
    /// True if the node is still bootstrapping or, in epoch 0, still has rows to send to another member.
    pub is_partial: bool,
    /// True if all rows that the node must stream in this epoch are durable on their receivers.
    pub has_handed_over: bool,
    /// The slices that the node no longer replicates, and whose rows still await cleanup.
    pub unclean: Slices,
    pub data_bytes: u64,
    pub free_bytes: Option<u64>,
    /// The node's configured W and R.
    pub quorums: (u16, u16),
    /// The zone in the node's own settings.
    pub zone: String,
    /// The node's acceptor state, if the request was a vote and the node may vote.
    pub vote: Option<Acceptor<Epoch>>,
}

impl Report {
    /// True if this report comes from the data directory of the named member, and that member is in `epoch`.
    #[must_use]
    pub fn is_from_member(&self, epoch: &Epoch, name: &str) -> bool {
        self.clone().into_current().is_from_member(epoch, name)
    }

    fn into_current(self) -> NodeReport {
        NodeReport {
            node: self.node,
            era: self.era,
            number: self.number,
            later: self.later,
            is_member: self.is_member,
            is_free: self.is_free,
            is_partial: self.is_partial,
            has_handed_over: self.has_handed_over,
            unclean: self.unclean,
            data_bytes: self.data_bytes,
            free_bytes: self.free_bytes,
            quorums: self.quorums,
            zone: self.zone,
            vote: self.vote,
            ..NodeReport::default()
        }
    }
}

/// The reports of all members and of the nodes that the request adds, by name.
pub type Reports = BTreeMap<String, Result<Report, ReportFailure>>;

/// The plan for a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The joint epoch to propose.
    pub epoch: Epoch,
    pub transfers: Vec<Transfer>,
    /// A stable epoch with the unchanged configuration, which must be decided first in order to trigger cleanup.
    ///
    /// In epoch 0, a change of the member list in the settings leaves rows on their former replicas. If such a member
    /// regained those slices, keys that were deleted in the meantime would come back. Any later epoch removes those
    /// rows.
    pub prelude: Option<Epoch>,
}

/// Plans the change from the epoch `current`, or says why it cannot begin. `request` must have been normalized by
/// [`ChangeRequest::normalized`].
pub fn plan(current: &Epoch, request: &ChangeRequest, reports: &Reports) -> Result<Plan, ChangeError> {
    let reports = reports.clone().into_iter().map(|(name, report)| (name, report.map(Report::into_current)));
    let ChangePlan { epoch, transfers, prelude, .. } = plan_change(current, request, &reports.collect())?;
    Ok(Plan { epoch, transfers, prelude })
}
