//! Serves `/cluster`: the members, and the status that each reports about itself. Requests for membership changes also
//! pass through here, on their way to `node::reconfig` on core 0.
//!
//! Any core forwards the request to core 0. That core collects this node's status, asks each member for its own, and
//! responds when all have replied or `QUERY_TIMEOUT` has passed.
//!
//! Members are queried only while clients ask, and at most once per `QUERY_INTERVAL` however many clients do. For a member
//! that does not reply, its last status is shown with its age.

use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};

use super::node_status::{NodeStatus, StatusRecipient};
use crate::base::hash::Map;
use crate::base::member::NodeId;
use crate::base::slices::SLICES;
use crate::base::time::Instant;
use crate::cluster::change::{ChangeError, ChangeRequest};
use crate::cluster::epoch::MemberConfig;
use crate::cluster::placement::Placement;
use crate::node::coordinator::Coordinator;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::peer::membership::Membership;
use crate::node::peer::membership::member_table::{MemberTable, Role};
use crate::node::shared::counters::{Metric, WriteKind};
use crate::node::shared::mailbox::{PeerRequestId, ReplyTo, RequestId};
use crate::node::shared::mesh::{CoreRequest, Failure, Reply};
use crate::wire::message::Message;
use crate::wire::watch::WatchMessage;

const QUERY_INTERVAL: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of the cluster status query. Used only on core 0.
#[derive(Default)]
pub(in crate::node) struct ClusterStatusQuery {
    /// This node's status.
    local: Value,
    /// The latest status of each member, and when it arrived.
    reports: Map<NodeId, (Instant, Value)>,
    queried_at: Option<Instant>,
    awaited: Vec<NodeId>,
    clients: Vec<ReplyTo>,
}

impl Coordinator {
    /// Requests the status of the cluster. The outcome is delivered to the request later.
    pub(crate) fn request_cluster_status(&mut self, request_id: RequestId) -> Result<(), Failure> {
        // `written` is unused for this request, so any value will do.
        let reply_to = ReplyTo::Client {
            request_id,
            written: WriteKind::Put,
        };
        self.shards.check_capacity(0)?;
        match self.shards.rt.core() {
            0 => self.collect_node_status(StatusRecipient::ClusterStatus(reply_to)),
            _ => self
                .shards
                .send_request(0, reply_to, CoreRequest::ClusterStatus),
        }
        Ok(())
    }

    /// Requests a membership change or, with `None`, cancels the one in progress. The outcome is delivered to the
    /// request later.
    pub(crate) fn request_membership_change(
        &mut self,
        request_id: RequestId,
        request: Option<Box<ChangeRequest>>,
    ) -> Result<(), Failure> {
        let reply_to = ReplyTo::Client {
            request_id,
            written: WriteKind::Put,
        };
        self.shards.check_capacity(0)?;
        match self.shards.rt.core() {
            0 => self.start_membership_change(reply_to, request),
            _ => self
                .shards
                .send_request(0, reply_to, CoreRequest::Change(request)),
        }
        Ok(())
    }

    pub(in crate::node) fn start_membership_change(
        &mut self,
        reply_to: ReplyTo,
        request: Option<Box<ChangeRequest>>,
    ) {
        const STANDALONE: &str =
            "this node runs alone: start it once with -join, and -peers naming itself";
        match &self.cluster {
            Some(cluster) => cluster.reconfig.request_change(
                &self.shards,
                reply_to,
                request.map(|request| *request),
            ),
            None => self.reply(
                reply_to,
                Reply::Changed(Box::new(Err(ChangeError::Refused(STANDALONE.to_owned())))),
            ),
        }
    }

    /// Answers another member's request for this node's status.
    pub(crate) fn send_status_to_peer(&mut self, peer_request: PeerRequestId) {
        self.collect_node_status(StatusRecipient::Member(peer_request));
    }

    /// Continues a cluster status query once this node's own status has been collected.
    pub(super) fn query_member_statuses(&mut self, client: ReplyTo, local: &NodeStatus) {
        let now = self.now();
        let query = &mut self.cluster_status;
        query.local = status_report(local);
        query.clients.push(client);
        if let (Some(cluster), Some(others)) = (&mut self.cluster, &local.members)
            && query
                .queried_at
                .is_none_or(|at| now.since(at) >= QUERY_INTERVAL)
        {
            let (peers, message) = (
                &mut cluster.members.peers,
                Message::Observe(WatchMessage::Tell),
            );
            query.queried_at = Some(now);
            query.awaited = others.names.iter().map(|(node, _)| *node).collect();
            query.awaited.retain(|&node| {
                peers.supports_watch(node)
                    && peers
                        .send(node, None, (0, RequestKind::NodeStatus), &message)
                        .is_ok()
            });
            self.shards
                .wake_after(QUERY_TIMEOUT, ReplyTo::ClusterStatus);
        }
        if query.awaited.is_empty() {
            self.finish_cluster_status();
        }
    }

    pub(in crate::node) fn on_member_status(&mut self, node: NodeId, response: PeerResponse) {
        if let PeerResponse::NodeStatus(json) = response
            && let Ok(report @ Value::Object(_)) = serde_json::from_slice(&json)
        {
            self.cluster_status
                .reports
                .insert(node, (self.now(), report));
        }
        self.cluster_status
            .awaited
            .retain(|awaited| *awaited != node);
        if self.cluster_status.awaited.is_empty() {
            self.finish_cluster_status();
        }
    }

    /// Answers the waiting clients with the statuses received so far.
    pub(in crate::node) fn finish_cluster_status(&mut self) {
        self.cluster_status.awaited.clear();
        if self.cluster_status.clients.is_empty() {
            return;
        }
        let all = match &self.cluster {
            Some(cluster) => self.cluster_status.of_cluster(&cluster.members, self.now()),
            None => self.cluster_status.of_standalone(),
        };
        let json = format!("{all}\n");
        for client in std::mem::take(&mut self.cluster_status.clients) {
            self.reply(client, Reply::Json(json.clone()));
        }
    }
}

impl ClusterStatusQuery {
    /// The cluster status of a standalone node, which has no name.
    fn of_standalone(&self) -> Value {
        let seen = json!({"name": "", "role": "member", "state": "up", "why": "", "zone": "", "copies": SLICES});
        let member = with_status_report(seen, Some((Duration::ZERO, &self.local)));
        json!({"epoch": 0, "me": "", "n": 1, "w": 1, "r": 1, "virtual_nodes": 0, "change": null, "members": [member]})
    }

    fn of_cluster(&self, members: &Membership, now: Instant) -> Value {
        let (config, view, roster) = (&members.config, members.view(), &members.peers.member_table);
        let epoch = &roster.epoch;
        // Requests are routed by a new epoch only once the joining nodes are connected, so the placement in use may
        // lag.
        let placement = match members.placement.number == epoch.number {
            true => Rc::clone(&members.placement),
            false => Rc::new(roster.placement()),
        };
        let is_me = |node| node == config.me && roster.own_member().is_some();
        let report_of = |node| match is_me(node) {
            true => Some((Duration::ZERO, &self.local)),
            false => self
                .reports
                .get(&node)
                .map(|(at, report)| (now.since(*at), report)),
        };
        let mut configs: Vec<&MemberConfig> = epoch
            .members()
            .filter(|_| roster.role != Role::Waiting)
            .collect();
        configs.sort_by_key(|member| &member.name);
        let all = configs.into_iter().filter_map(|member| {
            let node = roster.find(&member.name)?;
            let role = match &epoch.next {
                Some(_) if member.since == epoch.number => "joining",
                Some(next) if next.member(&member.name).is_none() => "leaving",
                _ => "member",
            };
            let seen = json!({
                "name": member.name,
                "role": role,
                "state": if is_me(node) { "up" } else { view.of(node).as_str() },
                "why": members.peers.last_error(node),
                "zone": member.zone,
                "copies": placement.slices_of(node).len(),
                "knows_epochs": is_me(node) || members.peers.supports_epochs(node),
            });
            Some(with_status_report(seen, report_of(node)))
        });
        json!({
            "epoch": epoch.number,
            "me": config.own_name(),
            "not_member": roster.exclusion_reason(),
            "n": members.replication_factor(),
            "w": members.quorums.0,
            "r": members.quorums.1,
            "virtual_nodes": epoch.list.virtual_nodes,
            "last_change": epoch.what,
            "change": epoch.next.as_ref().map(|_| change_progress(roster, &placement, |node| Some(report_of(node)?.1))),
            "members": all.collect::<Value>(),
        })
    }
}

/// The progress of a membership change, according to the reports of the members that stream rows.
fn change_progress<'a>(
    roster: &MemberTable,
    placement: &Placement,
    report_of: impl Fn(NodeId) -> Option<&'a Value>,
) -> Value {
    let (mut slices, mut slices_left, mut bytes, mut bytes_left, mut waits_for) =
        (0, 0, 0, 0, Vec::new());
    for moves in placement.transfers().chunk_by(|a, b| a.from == b.from) {
        let (from, count) = (
            moves[0].from,
            moves.iter().map(|it| it.slices.len() as u64).sum::<u64>(),
        );
        let report = report_of(from).filter(|report| report["epoch"] == placement.number);
        let field = |name: &str| report.and_then(|report| report[name].as_u64());
        let (moved, left) = (
            field("moved_bytes").unwrap_or(0),
            field("moving_bytes").unwrap_or(1),
        );
        slices += count;
        slices_left +=
            (count as f64 * left as f64 / moved.saturating_add(left).max(1) as f64).ceil() as u64;
        (bytes, bytes_left) = (
            moved.saturating_add(left).saturating_add(bytes),
            left.saturating_add(bytes_left),
        );
        waits_for.extend((left > 0).then(|| roster.name(from)));
    }
    json!({
        "what": roster.epoch.what,
        "slices": slices,
        "slices_left": slices_left,
        "bytes": bytes,
        "bytes_left": bytes_left,
        "waits_for": waits_for,
    })
}

/// Adds a member's own status report, and its age, to this node's view of that member.
fn with_status_report(mut seen: Value, report: Option<(Duration, &Value)>) -> Value {
    if let (Value::Object(seen), Some((age, Value::Object(report)))) = (&mut seen, report) {
        seen.insert("age_ms".to_owned(), json!(age.as_millis() as u64));
        for (name, value) in report {
            seen.entry(name).or_insert_with(|| value.clone());
        }
    }
    seen
}

/// The status that a node reports about itself. Counters run from its start, and the reader computes any rates.
pub(super) fn status_report(status: &NodeStatus) -> Value {
    let sum = |metrics: &[Metric]| metrics.iter().map(|it| status.sum.get(*it)).sum::<u64>();
    let disk = status.usage.unwrap_or_default().disk;
    let [mut writes, others @ ..] = status.sum.writes;
    others.iter().for_each(|other| writes.merge(other));
    let (within_us, counts): (Vec<u64>, Vec<u64>) = writes.cumulative().unzip();
    let expiry = Some(status.sum.get(Metric::CertificateExpiry)).filter(|expiry| *expiry > 0);
    json!({
        "status": status.state_name(),
        "version": env!("CARGO_PKG_VERSION"),
        "uptime_ms": status.uptime.as_millis() as u64,
        "cores": status.cores,
        "shards": status.shards,
        "clock_offset_ms": status.members.as_ref().map_or(0, |it| it.view.ahead_tenths * 100),
        "requests": sum(&[Metric::Reads, Metric::Writes, Metric::Deletes, Metric::Batches, Metric::Scans]),
        "errors": sum(&[Metric::Errors]),
        "reads_failed": sum(&[Metric::ReadsFailed]),
        "writes_failed": sum(&[Metric::WritesFailed]),
        "write_times": {"within_us": within_us, "counts": counts, "count": writes.count()},
        "hint_bytes": sum(&[Metric::HintBytes]),
        "dirty_slices": sum(&[Metric::DirtySlices]),
        "epoch": sum(&[Metric::Epoch]),
        "moved_bytes": sum(&[Metric::MovedBytes]),
        "moving_bytes": sum(&[Metric::MovingBytes]),
        "cleaning_bytes": sum(&[Metric::CleaningBytes]),
        "purge": status.members.as_ref().map(|it| it.purge_report),
        "purge_warning": status.purge_warning(),
        "l0_files": sum(&[Metric::L0Files]),
        "gaps": sum(&[Metric::Gaps]),
        "shards_closed": sum(&[Metric::ShardsClosed]),
        "data_bytes": sum(&[Metric::SstableBytes, Metric::MemtableBytes]),
        "certificate_seconds": expiry.map(|expiry| expiry as i64 - (status.wall_ms / 1000) as i64),
        "reload_failed": sum(&[Metric::ReloadFailed]) > 0,
        "disk_bytes": disk.total_bytes,
        "disk_free_bytes": disk.free_bytes,
    })
}
