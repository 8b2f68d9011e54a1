//! Operations for the operator: backups, the status of the node and the cluster, the busiest keys, and size limits.

pub(super) mod backup;
mod cluster_status;
mod downloads;
pub(super) mod holds;
mod mixed_restore;
mod node_status;
mod settings;
mod sizes;
pub(super) mod status;
mod token_sets;
pub(super) mod top;

use self::backup::Backups;
use self::cluster_status::ClusterStatusQuery;
use self::node_status::{Collected, StatusCollector, StatusRecipient, check_other_cores};
use self::sizes::SizeLimits;
use self::status::status_report;
use self::top::TopQueries;
use super::core::Core;
use super::messages::address::{AdminTag, AdminTicket, ReplyTo, RequestId};
use super::messages::mesh::Reply;
use super::messages::outcome::Outcome;
use super::messages::status::{NodeStatus, StatusPurpose};
use super::peer::link::state::PeerResponse;
use super::shared::access_warning::AccessWarning;
use super::shared::failure::Failure;
use super::shared::settings_report::SettingsReport;
use crate::base::member::NodeId;
use crate::base::time::Instant;

/// The operator's requests that are in progress on one core.
pub(crate) struct Admin {
    pub backups: Backups,
    node_status: StatusCollector,
    cluster_status: ClusterStatusQuery,
    pub top: TopQueries,
    pub sizes: SizeLimits,
    /// The settings with which the node has started.
    settings: SettingsReport,
    /// The digest of the tokens in force.
    pub tokens_digest: [u8; 32],
}

impl Admin {
    pub(super) fn new(started: Instant, settings: SettingsReport) -> Admin {
        Admin {
            backups: Backups::new(),
            node_status: StatusCollector::new(started),
            cluster_status: ClusterStatusQuery::default(),
            top: TopQueries::new(started),
            sizes: SizeLimits::new(),
            settings,
            tokens_digest: [0; 32],
        }
    }

    pub(super) fn set_access_warnings(&mut self, warnings: Vec<AccessWarning>) {
        self.node_status.access_warnings = warnings;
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
    pub(super) fn poll_timers(&mut self, core: &mut Core, now: Instant) {
        self.sizes.poll(core, now);
        while let Some(collected) = self.node_status.next_overdue(core, now) {
            self.deliver_status(core, collected);
        }
    }

    /// Requests the status of this node. The outcome is delivered to the request later.
    pub(super) fn request_node_status(
        &mut self,
        core: &mut Core,
        request_id: RequestId,
        purpose: StatusPurpose,
    ) -> Result<(), Failure> {
        if !purpose.is_health() {
            check_other_cores(&core.shards)?;
        }
        self.node_status.start(core, StatusRecipient::Client(request_id, purpose));
        Ok(())
    }

    /// Answers a request for the settings in force.
    pub(super) fn report_settings(&self, core: &mut Core, reply_to: ReplyTo) {
        let report = settings::in_force(&self.settings, core.cluster());
        core.reply(reply_to, Reply::Json(format!("{}\n", serde_json::json!(report))));
    }

    /// Answers another member's request for the status of this node.
    pub(super) fn report_status(&mut self, core: &mut Core, reply_to: ReplyTo) {
        self.node_status.start(core, StatusRecipient::Member(reply_to));
    }

    /// On core 0, queries the status of the cluster.
    pub(super) fn query_cluster_status(&mut self, core: &mut Core, reply_to: ReplyTo) {
        self.node_status.start(core, StatusRecipient::ClusterStatus(reply_to));
    }

    /// Handles a reply from a task or another core.
    pub(super) fn on_reply(&mut self, core: &mut Core, ticket: AdminTicket, reply: Reply) {
        match (ticket, reply) {
            (AdminTicket::Backup, Reply::Backup(result)) => self.backups.on_step(core, *result),
            (AdminTicket::BackupHold(ticket), Reply::Backup(result)) => {
                self.backups.on_core_held(core, ticket, *result)
            }
            (AdminTicket::TransactionsHeld(ticket), Reply::TransactionsHeld(result)) => {
                self.backups.on_transactions_held(core, ticket, result);
            }
            (AdminTicket::NodeStatus(ticket), Reply::Snapshot(snapshot)) => {
                if let Some(collected) = self.node_status.on_snapshot(core, ticket, snapshot) {
                    self.deliver_status(core, collected);
                }
            }
            (AdminTicket::ClusterStatus, Reply::Done) => self.cluster_status.finish(core),
            (AdminTicket::Top(ticket), reply) => self.top.on_reply(core, ticket, reply),
            _ => core.on_mismatched_reply(ticket.into()),
        }
    }

    /// Handles the response of another member.
    pub(super) fn on_peer_response(&mut self, core: &mut Core, tag: AdminTag, node: NodeId, response: PeerResponse) {
        match tag {
            AdminTag::NodeStatus => self.cluster_status.on_member_status(core, node, response),
            AdminTag::Top(ticket) => self.top.on_member_response(core, ticket, node, &response),
            AdminTag::Sizes { generation } => self.sizes.on_member_response(node, generation, &response),
        }
    }

    /// Returns what this node reports about itself for `/cluster`.
    fn report(&self, core: &Core, status: &NodeStatus) -> serde_json::Value {
        let mut report = status_report(status, &self.settings);
        if let Some(secrets) = core.cluster().and_then(|cluster| cluster.peers.secrets_for(None)) {
            token_sets::add_hashes(&mut report, &secrets, &self.tokens_digest);
        }
        report
    }

    fn deliver_status(&mut self, core: &mut Core, (recipient, status): Collected) {
        match recipient {
            StatusRecipient::Client(request_id, StatusPurpose::Repair) => {
                let repair = serde_json::json!(status.sum.repair.unwrap_or_default());
                core.reply(ReplyTo::Operator(request_id), Reply::Json(format!("{repair}\n")));
            }
            StatusRecipient::Client(request_id, purpose) => {
                core.outbox.outcomes.push((request_id, Outcome::Status(purpose, Box::new(status))));
            }
            StatusRecipient::ClusterStatus(client) => {
                let report = self.report(core, &status);
                self.cluster_status.query_members(core, client, &status, report)
            }
            StatusRecipient::Member(reply_to) => {
                let report = self.report(core, &status).to_string();
                core.reply(reply_to, Reply::Json(report));
            }
        }
    }
}
