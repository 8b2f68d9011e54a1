//! Operations for the operator: backups, the status of the node and the cluster, and requests for membership changes.
//!
//! Each core has one [`Admin`], which owns the state of these requests. For each call it borrows the shards and the
//! cluster state as an [`AdminContext`], and leaves there the answers that are ready.

pub(super) mod backup;
mod cluster_status;
pub(super) mod context;
mod downloads;
pub(super) mod holds;
mod mixed_restore;
mod node_status;
mod settings;
mod sizes;
pub(super) mod status;
pub(super) mod top;

use self::backup::Backups;
use self::cluster_status::ClusterStatusQuery;
use self::context::{AdminContext, Answer};
use self::node_status::{Collected, StatusCollector, StatusRecipient, check_other_cores};
use self::sizes::SizeLimits;
use self::status::{StatusPurpose, status_report};
use self::top::TopQueries;
use super::shared::counters::Snapshot;
use super::shared::mailbox::{PeerRequestId, ReplyTo, RequestId};
use super::shared::mesh::{CoreRequest, Failure, Reply};
use super::shared::settings_report::SettingsReport;
use crate::base::time::Instant;
use crate::cluster::change::{ChangeError, ChangeRequest};

/// The operator's requests that are in progress on one core.
pub(crate) struct Admin {
    pub backups: Backups,
    node_status: StatusCollector,
    pub cluster_status: ClusterStatusQuery,
    pub top: TopQueries,
    pub sizes: SizeLimits,
    /// The settings with which the node has started.
    pub settings: SettingsReport,
}

impl Admin {
    pub(super) fn new(started: Instant) -> Admin {
        Admin {
            backups: Backups::new(),
            node_status: StatusCollector::new(started),
            cluster_status: ClusterStatusQuery::default(),
            top: TopQueries::new(started),
            sizes: SizeLimits::new(),
            settings: SettingsReport::default(),
        }
    }

    /// True if a request still needs the other cores.
    pub(super) fn is_busy(&self) -> bool {
        self.backups.is_busy() || self.node_status.is_busy()
    }

    /// When [`Admin::poll_timers`] has work next.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.node_status.wake_at().into_iter().chain(self.sizes.wake_at).min()
    }

    /// Answers the status requests that have timed out, and reports the sizes of prefixes.
    pub(super) fn poll_timers(&mut self, core: &mut AdminContext<'_>, now: Instant) {
        self.sizes.poll(core, now);
        while let Some(collected) = self.node_status.next_overdue(core, now) {
            self.deliver_status(core, collected);
        }
    }

    /// Requests the status of this node. The outcome is delivered to the request later.
    pub(super) fn request_node_status(
        &mut self,
        core: &mut AdminContext<'_>,
        request_id: RequestId,
        purpose: StatusPurpose,
    ) -> Result<(), Failure> {
        if !purpose.is_health() {
            check_other_cores(core.shards)?;
        }
        self.collect_status(core, StatusRecipient::Client(request_id, purpose));
        Ok(())
    }

    /// Answers a request for the settings in force.
    pub(super) fn report_settings(&self, core: &mut AdminContext<'_>, reply_to: ReplyTo) {
        let report = settings::in_force(&self.settings, core.cluster.as_ref().map(|cluster| &*cluster.members));
        core.reply(reply_to, Reply::Json(format!("{}\n", serde_json::json!(report))));
    }

    /// Answers another member's request for the status of this node.
    pub(super) fn send_status_to_peer(&mut self, core: &mut AdminContext<'_>, peer_request: PeerRequestId) {
        self.collect_status(core, StatusRecipient::Member(peer_request));
    }

    /// Queries the status of the cluster, or passes the request to core 0, which does that for all cores.
    pub(super) fn query_cluster_status(&mut self, core: &mut AdminContext<'_>, reply_to: ReplyTo) {
        match core.shards.rt.core() {
            0 => self.collect_status(core, StatusRecipient::ClusterStatus(reply_to)),
            _ => core.shards.send_request(0, reply_to, CoreRequest::ClusterStatus),
        }
    }

    /// Handles the counters that another core has sent for the status request with this ticket.
    pub(super) fn on_snapshot(&mut self, core: &mut AdminContext<'_>, ticket: u64, snapshot: &Snapshot) {
        if let Some(collected) = self.node_status.on_snapshot(core, ticket, snapshot) {
            self.deliver_status(core, collected);
        }
    }

    fn collect_status(&mut self, core: &mut AdminContext<'_>, recipient: StatusRecipient) {
        if let Some(collected) = self.node_status.start(core, recipient) {
            self.deliver_status(core, collected);
        }
    }

    fn deliver_status(&mut self, core: &mut AdminContext<'_>, (recipient, status): Collected) {
        match recipient {
            StatusRecipient::Client(request_id, StatusPurpose::Repair) => {
                let repair = serde_json::json!(status.sum.repair.unwrap_or_default());
                core.reply(ReplyTo::Client(request_id), Reply::Json(format!("{repair}\n")));
            }
            StatusRecipient::Client(request_id, purpose) => {
                core.answers.push(Answer::Status(request_id, purpose, Box::new(status)));
            }
            StatusRecipient::ClusterStatus(client) => {
                self.cluster_status.query_members(core, client, &status, &self.settings)
            }
            StatusRecipient::Member(peer_request) => {
                let report = status_report(&status, &self.settings).to_string();
                core.reply(ReplyTo::Peer(peer_request), Reply::Json(report));
            }
        }
    }
}

/// Passes a request for a membership change to `node::reconfig` on core 0. `None` cancels the change in progress.
pub(super) fn change_membership(core: &mut AdminContext<'_>, reply_to: ReplyTo, request: Option<Box<ChangeRequest>>) {
    const STANDALONE: &str = "this node runs alone: start it once with -join, and -peers naming itself";
    if core.shards.rt.core() != 0 {
        return core.shards.send_request(0, reply_to, CoreRequest::Change(request));
    }
    match &core.cluster {
        Some(cluster) => {
            let request = request.map(|request| *request);
            cluster.reconfig.request_change(core.shards, reply_to, request);
        }
        None => {
            let refused = ChangeError::Refused(STANDALONE.to_owned());
            core.reply(reply_to, Reply::Changed(Box::new(Err(refused))));
        }
    }
}
