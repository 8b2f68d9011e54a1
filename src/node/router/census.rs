//! Serves `/cluster`: the members, and the status that each reports about itself. Requests for membership changes also
//! pass through here, on their way to `node::reconfig` on core 0.
//!
//! Any core forwards the request to core 0. That core collects this node's status, asks each member for its own, and
//! responds when all have replied or `PATIENCE` has passed.
//!
//! Members are queried only while clients ask, and at most once per `INTERVAL` however many clients do. For a member
//! that does not reply, its last status is shown with its age.

use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};

use super::Router;
use super::survey::{NodeStatus, Recipient};
use crate::base::hash::Map;
use crate::base::member::NodeId;
use crate::base::slices::SLICES;
use crate::base::time::Instant;
use crate::cluster::change::{Declined, Order};
use crate::cluster::epoch::Seat;
use crate::cluster::layout::Layout;
use crate::node::counters::{Metric, Written};
use crate::node::mailbox::{Asker, Job, Place};
use crate::node::mesh::{Ask, Failure, Reply};
use crate::node::peer::links::{Heard, What};
use crate::node::peer::membership::Membership;
use crate::node::peer::roster::{Role, Roster};
use crate::wire::message::Message;
use crate::wire::observe::Observe;

const INTERVAL: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_millis(500);

/// The state of the cluster status query. Used only on core 0.
#[derive(Default)]
pub(super) struct Census {
    /// This node's status.
    own: Value,
    /// The latest status of each member, and when it arrived.
    told: Map<NodeId, (Instant, Value)>,
    asked_at: Option<Instant>,
    awaited: Vec<NodeId>,
    clients: Vec<Asker>,
}

impl Router {
    /// Requests the status of the cluster. The outcome is delivered to the request later.
    pub(crate) fn census(&mut self, place: Place) -> Result<(), Failure> {
        // `written` is unused for this request, so any value will do.
        let asker = Asker::Client {
            place,
            written: Written::Put,
        };
        self.shards.may_ask(0)?;
        match self.shards.rt.core() {
            0 => self.survey_for(Recipient::Census(asker)),
            _ => self.shards.ask(0, asker, Ask::Census),
        }
        Ok(())
    }

    /// Requests a membership change or, with `None`, cancels the one in progress. The outcome is delivered to the
    /// request later.
    pub(crate) fn change(
        &mut self,
        place: Place,
        order: Option<Box<Order>>,
    ) -> Result<(), Failure> {
        let asker = Asker::Client {
            place,
            written: Written::Put,
        };
        self.shards.may_ask(0)?;
        match self.shards.rt.core() {
            0 => self.change_for(asker, order),
            _ => self.shards.ask(0, asker, Ask::Change(order)),
        }
        Ok(())
    }

    pub(super) fn change_for(&mut self, asker: Asker, order: Option<Box<Order>>) {
        const ALONE: &str =
            "this node runs alone: start it once with -join, and -peers naming itself";
        match &self.cluster {
            Some(cluster) => cluster
                .changing
                .order(&self.shards, asker, order.map(|order| *order)),
            None => self.reply(
                asker,
                Reply::Changed(Box::new(Err(Declined::Refused(ALONE.to_owned())))),
            ),
        }
    }

    /// Answers another member's request for this node's status.
    pub(crate) fn tell_vitals(&mut self, job: Job) {
        self.survey_for(Recipient::Member(job));
    }

    /// Continues a cluster status query once this node's own status has been collected.
    pub(super) fn ask_members(&mut self, client: Asker, own: &NodeStatus) {
        let now = self.now();
        let census = &mut self.census;
        census.own = vitals(own);
        census.clients.push(client);
        if let (Some(cluster), Some(others)) = (&mut self.cluster, &own.members)
            && census.asked_at.is_none_or(|at| now.since(at) >= INTERVAL)
        {
            let (peers, tell) = (&mut cluster.members.peers, Message::Observe(Observe::Tell));
            census.asked_at = Some(now);
            census.awaited = others.names.iter().map(|(node, _)| *node).collect();
            census.awaited.retain(|&node| {
                peers.is_observable(node)
                    && peers.send(node, None, (0, What::Vitals), &tell).is_ok()
            });
            self.shards.wake_after(PATIENCE, Asker::Census);
        }
        if census.awaited.is_empty() {
            self.end_census();
        }
    }

    pub(super) fn on_vitals(&mut self, node: NodeId, heard: Heard) {
        if let Heard::Vitals(json) = heard
            && let Ok(vitals @ Value::Object(_)) = serde_json::from_slice(&json)
        {
            self.census.told.insert(node, (self.now(), vitals));
        }
        self.census.awaited.retain(|awaited| *awaited != node);
        if self.census.awaited.is_empty() {
            self.end_census();
        }
    }

    /// Answers the waiting clients with the statuses received so far.
    pub(super) fn end_census(&mut self) {
        self.census.awaited.clear();
        if self.census.clients.is_empty() {
            return;
        }
        let all = match &self.cluster {
            Some(cluster) => self.census.of_cluster(&cluster.members, self.now()),
            None => self.census.of_one(),
        };
        let json = format!("{all}\n");
        for client in std::mem::take(&mut self.census.clients) {
            self.reply(client, Reply::Json(json.clone()));
        }
    }
}

impl Census {
    /// The cluster status of a standalone node, which has no name.
    fn of_one(&self) -> Value {
        let seen = json!({"name": "", "role": "member", "state": "up", "why": "", "zone": "", "copies": SLICES});
        let member = with_vitals(seen, Some((Duration::ZERO, &self.own)));
        json!({"epoch": 0, "me": "", "n": 1, "w": 1, "r": 1, "virtual_nodes": 0, "change": null, "members": [member]})
    }

    fn of_cluster(&self, members: &Membership, now: Instant) -> Value {
        let (config, view, roster) = (&members.config, members.view(), &members.peers.roster);
        let epoch = &roster.epoch;
        // Requests are routed by a new epoch only once the joining nodes are connected, so the placement in use may
        // lag.
        let layout = match members.layout.number == epoch.number {
            true => Rc::clone(&members.layout),
            false => Rc::new(roster.layout()),
        };
        let is_me = |node| node == config.me && roster.own_seat().is_some();
        let told = |node| match is_me(node) {
            true => Some((Duration::ZERO, &self.own)),
            false => self
                .told
                .get(&node)
                .map(|(at, told)| (now.since(*at), told)),
        };
        let mut seats: Vec<&Seat> = epoch
            .members()
            .filter(|_| roster.role != Role::Waiting)
            .collect();
        seats.sort_by_key(|seat| &seat.name);
        let all = seats.into_iter().filter_map(|seat| {
            let node = roster.find(&seat.name)?;
            let role = match &epoch.next {
                Some(_) if seat.since == epoch.number => "joining",
                Some(next) if next.seat(&seat.name).is_none() => "leaving",
                _ => "member",
            };
            let seen = json!({
                "name": seat.name,
                "role": role,
                "state": if is_me(node) { "up" } else { view.of(node).word() },
                "why": members.peers.trouble(node),
                "zone": seat.zone,
                "copies": layout.kept(node).len(),
                "knows_epochs": is_me(node) || members.peers.knows_epochs(node),
            });
            Some(with_vitals(seen, told(node)))
        });
        json!({
            "epoch": epoch.number,
            "me": config.own_name(),
            "not_member": roster.exclusion(),
            "n": members.copies(),
            "w": members.quorums.0,
            "r": members.quorums.1,
            "virtual_nodes": epoch.list.virtual_nodes,
            "last_change": epoch.what,
            "change": epoch.next.as_ref().map(|_| change(roster, &layout, |node| Some(told(node)?.1))),
            "members": all.collect::<Value>(),
        })
    }
}

/// The progress of a membership change, according to the reports of the members that stream rows.
fn change<'a>(
    roster: &Roster,
    layout: &Layout,
    told: impl Fn(NodeId) -> Option<&'a Value>,
) -> Value {
    let (mut slices, mut slices_left, mut bytes, mut bytes_left, mut waits_for) =
        (0, 0, 0, 0, Vec::new());
    for moves in layout.moves().chunk_by(|a, b| a.from == b.from) {
        let (from, count) = (
            moves[0].from,
            moves.iter().map(|it| it.slices.len() as u64).sum::<u64>(),
        );
        let told = told(from).filter(|told| told["epoch"] == layout.number);
        let said = |name: &str| told.and_then(|told| told[name].as_u64());
        let (moved, left) = (
            said("moved_bytes").unwrap_or(0),
            said("moving_bytes").unwrap_or(1),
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
fn with_vitals(mut seen: Value, told: Option<(Duration, &Value)>) -> Value {
    if let (Value::Object(seen), Some((age, Value::Object(told)))) = (&mut seen, told) {
        seen.insert("age_ms".to_owned(), json!(age.as_millis() as u64));
        for (name, value) in told {
            seen.entry(name).or_insert_with(|| value.clone());
        }
    }
    seen
}

/// The status that a node reports about itself. Counters run from its start, and the reader computes any rates.
pub(super) fn vitals(status: &NodeStatus) -> Value {
    let sum = |metrics: &[Metric]| metrics.iter().map(|it| status.sum.get(*it)).sum::<u64>();
    let disk = status.usage.unwrap_or_default().disk;
    let [mut writes, others @ ..] = status.sum.writes;
    others.iter().for_each(|other| writes.merge(other));
    let (within_us, counts): (Vec<u64>, Vec<u64>) = writes.cumulative().unzip();
    let end = Some(status.sum.get(Metric::CertificateEnd)).filter(|end| *end > 0);
    json!({
        "status": status.word(),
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
        "certificate_seconds": end.map(|end| end as i64 - (status.wall_ms / 1000) as i64),
        "reload_failed": sum(&[Metric::ReloadFailed]) > 0,
        "disk_bytes": disk.total_bytes,
        "disk_free_bytes": disk.free_bytes,
    })
}
