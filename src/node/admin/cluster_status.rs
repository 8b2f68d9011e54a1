//! Serves `/cluster`: the members, and the status that each reports about itself.
//!
//! Any core forwards the request to core 0. That core collects this node's status, asks each member for its own, and
//! responds when all have replied or `QUERY_TIMEOUT` has passed.
//!
//! Members are queried only while clients ask, and at most once per `QUERY_INTERVAL` however many clients do. For a
//! member that does not reply, its last status is shown with its age.

use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};

use super::{mixed_restore, token_sets};
use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::Map;
use crate::base::member::NodeId;
use crate::base::slices::SLICES;
use crate::base::time::Instant;
use crate::cluster::epoch::MemberConfig;
use crate::cluster::formation::Role;
use crate::cluster::latency::LatencyReport;
use crate::cluster::placement::Placement;
use crate::node::core::{ClusterState, Core};
use crate::node::messages::address::{AdminTag, AdminTicket, ReplyTo, RequestTag};
use crate::node::messages::mesh::Reply;
use crate::node::messages::status::NodeStatus;
use crate::node::peer::link::state::PeerResponse;
use crate::node::peer::membership::member_table::MemberTable;
use crate::node::shared::cluster_view::{ClusterView, PeerStatus};
use crate::wire::protocol::Message;
use crate::wire::protocol::watch::WatchMessage;

const QUERY_INTERVAL: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of the cluster status query. Used only on core 0.
#[derive(Default)]
pub(crate) struct ClusterStatusQuery {
    /// This node's status.
    local: Value,
    /// What this node has measured of each member, by [`NodeId`].
    latencies: Vec<LatencyReport>,
    /// The latest status of each member, and when it arrived.
    reports: Map<NodeId, (Instant, Value)>,
    queried_at: Option<Instant>,
    awaited: Vec<NodeId>,
    clients: Vec<ReplyTo>,
}

impl ClusterStatusQuery {
    /// Continues a cluster status query once this node's own status has been collected.
    pub(super) fn query_members(&mut self, core: &mut Core, client: ReplyTo, local: &NodeStatus, report: Value) {
        let now = core.shards.rt.now();
        self.local = report;
        self.latencies.clone_from(&local.sum.peers);
        self.clients.push(client);
        if let (Some(cluster), Some(others)) = (&mut core.cluster, &local.members)
            && self.queried_at.is_none_or(|at| now.since(at) >= QUERY_INTERVAL)
        {
            let peers = &mut cluster.peers;
            let message = Message::Watch(WatchMessage::StatusRequest);
            self.queried_at = Some(now);
            self.awaited = others.names.iter().map(|(node, _)| *node).collect();
            let tag = RequestTag::Admin(AdminTag::NodeStatus);
            self.awaited.retain(|&node| peers.send(node, None, tag, &message).is_ok());
            core.shards.wake_after(QUERY_TIMEOUT, AdminTicket::ClusterStatus.into());
        }
        if self.awaited.is_empty() {
            self.finish(core);
        }
    }

    /// Records a member's response, and answers the clients after the last one.
    pub(crate) fn on_member_status(&mut self, core: &mut Core, node: NodeId, response: PeerResponse) {
        if let PeerResponse::NodeStatus(json) = response
            && let Ok(report @ Value::Object(_)) = serde_json::from_slice(&json)
        {
            self.reports.insert(node, (core.shards.rt.now(), report));
        }
        self.awaited.retain(|awaited| *awaited != node);
        if self.awaited.is_empty() {
            self.finish(core);
        }
    }

    /// Answers the waiting clients with the statuses received so far.
    pub(crate) fn finish(&mut self, core: &mut Core) {
        self.awaited.clear();
        if self.clients.is_empty() {
            return;
        }
        let all = match &core.cluster {
            Some(cluster) => self.of_cluster(cluster, core.shards.rt.now()),
            None => self.of_standalone(),
        };
        let json = format!("{all}\n");
        for client in std::mem::take(&mut self.clients) {
            core.reply(client, Reply::Json(json.clone()));
        }
    }

    /// The cluster status of a standalone node, which has no name.
    fn of_standalone(&self) -> Value {
        let seen = json!({"name": "", "role": "member", "state": "up", "why": "", "zone": "", "copies": SLICES});
        let member = with_status_report(seen, Some((Duration::ZERO, &self.local)));
        json!({"epoch": 0, "me": "", "n": 1, "w": 1, "r": 1, "virtual_nodes": 0, "change": null, "members": [member]})
    }

    fn of_cluster(&self, cluster: &ClusterState, now: Instant) -> Value {
        let config = &cluster.members.config;
        let view = cluster.members.view(&cluster.peers);
        let member_table = &cluster.peers.member_table;
        let epoch = &member_table.epoch;
        // Requests are routed by a new epoch only once the joining nodes are connected, so the placement in use may
        // lag.
        let placement = if cluster.members.placement.number == epoch.number {
            Rc::clone(&cluster.members.placement)
        } else {
            Rc::new(member_table.placement())
        };
        let is_me = |node| node == config.me && member_table.role.has_links();
        let report_of = |node| {
            if is_me(node) {
                Some((Duration::ZERO, &self.local))
            } else {
                self.reports.get(&node).map(|(at, report)| (now.since(*at), report))
            }
        };
        let mut configs: Vec<&MemberConfig> = epoch.members().filter(|_| member_table.role != Role::Waiting).collect();
        configs.sort_by_key(|member| &member.name);
        let all = configs.into_iter().filter_map(|member| {
            let node = member_table.find(&member.name)?;
            let role = match &epoch.next {
                Some(_) if member.since == epoch.number => "joining",
                Some(next) if next.member(&member.name).is_none() => "leaving",
                _ => "member",
            };
            let round_trip = self.latencies.get(node.index()).and_then(|latency| latency.round_trip);
            let (cause, cause_at) = cluster.peers.link_cause(node).unzip();
            let seen = json!({
                "name": member.name,
                "role": role,
                "state": if is_me(node) { "up" } else { view.of(node).as_str() },
                "why": cluster.peers.last_error(node),
                "cause": cause,
                "cause_at": cause_at.map(|node| member_table.name(node)),
                "zone": member.zone,
                "latency_us": round_trip.map(|time| time.as_micros() as u64),
                "copies": placement.slices_of(node).len(),
                "knows_epochs": !cluster.peers.is_too_old(node),
            });
            Some(with_status_report(seen, report_of(node)))
        });
        let mut all: Vec<Value> = all.collect();
        token_sets::replace_hashes(&mut all);
        json!({
            "epoch": epoch.number,
            "me": config.own_name(),
            "not_member": member_table.exclusion_reason(),
            "not_member_cause": member_table.exclusion_cause().filter(|_| member_table.role != Role::Waiting),
            "n": cluster.members.replication_factor(),
            "w": cluster.members.quorums.0,
            "r": cluster.members.quorums.1,
            "replicas": epoch.list.zone_replicas().ok().flatten().map(|replicas| replicas.to_string()),
            "local_quorum": cluster.members.has_zone().then(|| local_quorum_status(cluster, &view)),
            "virtual_nodes": epoch.list.virtual_nodes,
            "topology": epoch.list.topology().ok().map(|topology| topology.fields()),
            "restore_warning": restore_warning(member_table, |node| Some(report_of(node)?.1)),
            "last_change": epoch.what,
            "change": epoch.next.as_ref().map(|_| change_progress(member_table, &placement, |node| Some(report_of(node)?.1))),
            "members": all,
        })
    }
}

/// Says whether `local_quorum` is this node's default level, and whether its zone can serve that level for all keys.
fn local_quorum_status(cluster: &ClusterState, view: &ClusterView) -> Value {
    let me = cluster.members.config.me;
    let is_up = |node| node == me || matches!(view.of(node), PeerStatus::Up | PeerStatus::Suspect);
    let can_serve = |slice, node| is_up(node) && !cluster.members.is_incomplete(&cluster.peers, slice, node);
    json!({
        "default": cluster.members.default_level == ConsistencyLevel::LocalQuorum,
        "available": cluster.members.placement.has_local_quorums(me, can_serve),
    })
}

/// Warns of members from different backups. A member that `kvstore cluster` has added or replaced does not count.
fn restore_warning<'a>(member_table: &MemberTable, report_of: impl Fn(NodeId) -> Option<&'a Value>) -> Option<String> {
    let initial = member_table.epoch.members().filter(|member| member.since == 0);
    let reports = initial.filter_map(|member| {
        let report = report_of(member_table.find(&member.name)?)?["restored"].clone();
        Some((&*member.name, serde_json::from_value(report).ok()?))
    });
    mixed_restore::warning(&reports.collect::<Vec<_>>())
}

/// The progress of a membership change, according to the reports of the members that stream rows.
fn change_progress<'a>(
    member_table: &MemberTable,
    placement: &Placement,
    report_of: impl Fn(NodeId) -> Option<&'a Value>,
) -> Value {
    let mut slices = 0;
    let mut slices_left = 0;
    let mut bytes = 0;
    let mut bytes_left = 0;
    let mut waits_for = Vec::new();
    for moves in placement.transfers().chunk_by(|a, b| a.from == b.from) {
        let from = moves[0].from;
        let count = moves.iter().map(|transfer| transfer.slices.len() as u64).sum::<u64>();
        let report = report_of(from).filter(|report| report["epoch"] == placement.number);
        let field = |name: &str| report.and_then(|report| report[name].as_u64());
        let moved = field("moved_bytes").unwrap_or(0);
        let left = field("moving_bytes").unwrap_or(1);
        slices += count;
        slices_left += (count as f64 * left as f64 / moved.saturating_add(left).max(1) as f64).ceil() as u64;
        bytes = moved.saturating_add(left).saturating_add(bytes);
        bytes_left = left.saturating_add(bytes_left);
        waits_for.extend((left > 0).then(|| member_table.name(from)));
    }
    json!({
        "what": member_table.epoch.what,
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
