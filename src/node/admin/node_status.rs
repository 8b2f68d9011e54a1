//! The status of this node: sums the counters of all cores and their shards, and adds this node's view of the other
//! members.

use std::time::Duration;

use super::cluster_status::status_report;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::node::coordinator::outcome::Outcome;
use crate::node::coordinator::timers::pop_due;
use crate::node::coordinator::{Coordinator, Pending};
use crate::node::shared::cluster_view::ClusterView;
use crate::node::shared::counters::{Metric, Snapshot};
use crate::node::shared::mailbox::{PeerRequestId, ReplyTo, RequestId};
use crate::node::shared::mesh::{CoreRequest, Failure, Reply};
use crate::node::shared::purge_status::{PurgeReport, PurgeWarning};
use crate::rt::linux::Backend;
use crate::rt::usage::Usage;

/// How long a health check waits for the other cores. A stalled disk can block a core for hours.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

/// The endpoint for which the status is collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusPurpose {
    Health,
    /// The front page, with the state as one word. If `endpoints` is true, it also lists the other endpoints.
    FrontPage {
        endpoints: bool,
    },
    Metrics,
    /// The metrics in Prometheus format, with the resource usage of the process.
    Prometheus,
}

impl StatusPurpose {
    /// True if the response must come soon, regardless of what the other cores are doing.
    fn is_health(self) -> bool {
        matches!(
            self,
            StatusPurpose::Health | StatusPurpose::FrontPage { .. }
        )
    }
}

/// The recipient of the collected status.
#[derive(Clone, Copy)]
pub(in crate::node) enum StatusRecipient {
    Client(RequestId, StatusPurpose),
    /// This node's cluster status query, on behalf of this client.
    ClusterStatus(ReplyTo),
    /// Another member's cluster status query.
    Member(PeerRequestId),
}

impl StatusRecipient {
    fn purpose(self) -> Option<StatusPurpose> {
        match self {
            StatusRecipient::Client(_, purpose) => Some(purpose),
            StatusRecipient::ClusterStatus(_) | StatusRecipient::Member(_) => None,
        }
    }
}

/// The status of the whole node.
#[derive(Debug)]
pub(crate) struct NodeStatus {
    /// The counters, summed over the cores that have replied.
    pub sum: Snapshot,
    pub cores: usize,
    pub shards: u16,
    pub uptime: Duration,
    pub wall_ms: u64,
    pub stopping: bool,
    /// `None` in simulation.
    pub backend: Option<Backend>,
    /// `None` on a standalone node.
    pub members: Option<MembersStatus>,
    /// Collected only for [`StatusPurpose::Prometheus`] and for the cluster status.
    pub usage: Option<Usage>,
}

/// This node's view of the other members.
#[derive(Debug)]
pub(crate) struct MembersStatus {
    pub view: ClusterView,
    /// The replication factor N.
    pub replication_factor: u16,
    /// The name of each other member.
    pub names: Vec<(NodeId, String)>,
    pub purge_report: PurgeReport,
    pub purge_warning: Option<PurgeWarning>,
}

/// A status request that waits for the counters of other cores.
pub(in crate::node) struct PendingStatus {
    recipient: StatusRecipient,
    cores_left: usize,
    sum: Box<Snapshot>,
}

impl NodeStatus {
    /// The node's state as one word.
    pub(crate) fn state_name(&self) -> &'static str {
        let members = self.members.as_ref();
        let full = self.sum.get(Metric::ShardsFull) > 0;
        let low = self.sum.get(Metric::ShardsLow) > 0;
        let lost = self.sum.get(Metric::Gaps) + self.sum.get(Metric::ShardsClosed);
        let damaged = lost > 0;
        match members.map_or("ok", |members| members.view.status()) {
            _ if self.stopping => "stopping",
            "ok" | "degraded" if full => "disk_full",
            // Other replicas can send the missing rows.
            "ok" if damaged && members.is_some_and(|members| members.replication_factor > 1) => {
                "degraded"
            }
            "ok" if damaged => "damaged",
            "ok" if low => "disk_low",
            seen => seen,
        }
    }

    /// Why tombstones are not being purged in the normal way, if they are not.
    pub(crate) fn purge_warning(&self) -> Option<&PurgeWarning> {
        self.members.as_ref()?.purge_warning.as_ref()
    }

    /// True if the node is ready for requests; see [`Coordinator::not_ready_reasons`].
    pub(crate) fn is_ready(&self) -> bool {
        let view = self.members.as_ref().map(|members| &members.view);
        reasons(view, self.stopping).is_empty()
    }
}

impl Coordinator {
    /// Collects the counters of all cores. The outcome is delivered to the request later.
    pub(crate) fn request_node_status(
        &mut self,
        request_id: RequestId,
        purpose: StatusPurpose,
    ) -> Result<(), Failure> {
        if !purpose.is_health() {
            self.other_cores()
                .try_for_each(|core| self.shards.check_capacity(core))?;
        }
        self.collect_node_status(StatusRecipient::Client(request_id, purpose));
        Ok(())
    }

    fn other_cores(&self) -> impl Iterator<Item = usize> + use<> {
        let this_core = self.shards.rt.core();
        (0..self.shards.owners.cores()).filter(move |core| *core != this_core)
    }

    pub(in crate::node) fn collect_node_status(&mut self, recipient: StatusRecipient) {
        let sum = Box::new(self.snapshot());
        let cores_left = self.other_cores().count();
        // A busy node must not look broken, so if another core is overloaded, the status is what this core knows.
        if cores_left == 0
            || self
                .other_cores()
                .any(|core| self.shards.check_capacity(core).is_err())
        {
            return self.deliver_node_status(recipient, *sum);
        }
        let ticket = self.pending.insert(Pending::NodeStatus(PendingStatus {
            recipient,
            cores_left,
            sum,
        }));
        if recipient.purpose().is_none_or(StatusPurpose::is_health) {
            self.status_deadlines
                .push_back((self.now() + HEALTH_TIMEOUT, ticket));
        }
        for core in self.other_cores() {
            self.shards
                .send_request(core, ReplyTo::Request(ticket), CoreRequest::Snapshot);
        }
    }

    /// Answers the health checks that have timed out, with the counters collected so far.
    pub(in crate::node) fn expire_status_requests(&mut self, now: Instant) {
        while let Some(ticket) = pop_due(&mut self.status_deadlines, now) {
            if let Some(Pending::NodeStatus(pending)) = self.pending.remove(ticket) {
                self.deliver_node_status(pending.recipient, *pending.sum);
            }
        }
    }

    pub(in crate::node) fn on_snapshot(&mut self, ticket: u64, snapshot: &Snapshot) {
        let Some(Pending::NodeStatus(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        pending.sum.merge(snapshot);
        pending.cores_left -= 1;
        if pending.cores_left == 0
            && let Some(Pending::NodeStatus(pending)) = self.pending.remove(ticket)
        {
            self.deliver_node_status(pending.recipient, *pending.sum);
        }
    }

    fn deliver_node_status(&mut self, recipient: StatusRecipient, sum: Snapshot) {
        let rt = &self.shards.rt;
        let members = self.cluster.as_ref().map(|cluster| {
            let (members, roster) = (&cluster.members, &cluster.members.peers.member_table);
            MembersStatus {
                replication_factor: cluster.members.replication_factor(),
                view: members.view(),
                purge_report: members.purge_report(),
                purge_warning: members.purge().warning.clone(),
                names: roster
                    .others
                    .iter()
                    .map(|node| (*node, roster.name(*node).to_owned()))
                    .collect(),
            }
        });
        let status = NodeStatus {
            sum,
            cores: self.shards.owners.cores(),
            shards: self.shards.owners.shards(),
            uptime: rt.now().since(self.started),
            wall_ms: rt.wall_ms(),
            backend: rt.backend(),
            stopping: rt.stop().is_raised(),
            members,
            usage: matches!(recipient.purpose(), None | Some(StatusPurpose::Prometheus))
                .then(|| rt.usage(&self.dir)),
        };
        match recipient {
            StatusRecipient::Client(request_id, purpose) => self
                .outcomes
                .push((request_id, Outcome::Status(purpose, Box::new(status)))),
            StatusRecipient::ClusterStatus(client) => self.query_member_statuses(client, &status),
            StatusRecipient::Member(peer_request) => self.reply(
                ReplyTo::Peer(peer_request),
                Reply::Json(status_report(&status).to_string()),
            ),
        }
    }

    /// The reasons why a load balancer should send no requests to this node now. The list is empty if the node is
    /// ready.
    ///
    /// A full disk is not a reason: the node still serves reads, and the other replicas store what is written through
    /// it. Also, disks of the same size fill up together, so no node would be left to read from.
    pub(crate) fn not_ready_reasons(&self, stopping: bool) -> Vec<&'static str> {
        let view = self.cluster.as_ref().map(|cluster| cluster.members.view());
        reasons(view.as_ref(), stopping)
    }

    /// This core's counters, with those of its shards and its cache, and of the data that it still has to send to other
    /// members.
    pub(in crate::node) fn snapshot(&self) -> Snapshot {
        let mut snapshot = self.shards.snapshot();
        if let Some(cluster) = &self.cluster {
            cluster.repair.add_to(&mut snapshot);
            cluster.reconfig.add_to(&mut snapshot);
        }
        snapshot
    }
}

fn reasons(view: Option<&ClusterView>, stopping: bool) -> Vec<&'static str> {
    let mut reasons = view.map_or_else(Vec::new, ClusterView::not_ready_reasons);
    if stopping {
        reasons.push("stopping");
    }
    reasons
}
