//! `GET /cluster`: the members, and what each says of itself.
//!
//! ```text
//!  any core ─▶ core 0 ─▶ survey of this node ─▶ Tell, to each member ─▶ Told by all, or PATIENCE ─▶ JSON
//! ```
//!
//! Members are asked only while clients ask, and once per `INTERVAL` however many do. Of a silent one, the last words
//! are shown with their age.

use std::time::Duration;

use serde_json::{Value, json};

use super::Router;
use super::survey::{NodeStatus, Recipient};
use crate::base::hash::Map;
use crate::base::member::NodeId;
use crate::base::slices::SLICES;
use crate::base::time::Instant;
use crate::node::counters::{Metric, Written};
use crate::node::mailbox::{Asker, Job, Place};
use crate::node::mesh::{Ask, Failure, Reply};
use crate::node::peer::links::{Heard, What};
use crate::node::peer::membership::Membership;
use crate::wire::message::Message;
use crate::wire::observe::Observe;

const INTERVAL: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_millis(500);

/// Used on core 0 only.
#[derive(Default)]
pub(super) struct Census {
    own: Value,
    /// The last words of each member, and when they came.
    told: Map<NodeId, (Instant, Value)>,
    asked_at: Option<Instant>,
    awaited: Vec<NodeId>,
    clients: Vec<Asker>,
}

impl Router {
    /// Describes the cluster. The outcome goes to `place`.
    pub(crate) fn census(&mut self, place: Place) -> Result<(), Failure> {
        // It answers no write, so it does not matter which.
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

    /// Answers the census of another member.
    pub(crate) fn tell_vitals(&mut self, job: Job) {
        self.survey_for(Recipient::Member(job));
    }

    /// Goes on with a census once this node has been surveyed.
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
                peers.is_current(node) && peers.send(node, None, (0, What::Vitals), &tell).is_ok()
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

    /// Answers the clients with what is known by now.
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
    /// A node that is alone has no name.
    fn of_one(&self) -> Value {
        let seen = json!({"name": "", "role": "member", "state": "up", "why": "", "zone": "", "copies": SLICES});
        let member = with_vitals(seen, Some((Duration::ZERO, &self.own)));
        json!({"epoch": 0, "me": "", "n": 1, "w": 1, "r": 1, "virtual_nodes": 0, "change": null, "members": [member]})
    }

    fn of_cluster(&self, members: &Membership, now: Instant) -> Value {
        let (config, view, load) = (&members.config, members.view(), members.ring.load());
        let all = config
            .topology
            .members()
            .iter()
            .enumerate()
            .map(|(at, member)| {
                let node = NodeId(at as u16);
                let seen = json!({
                    "name": member.name,
                    "role": "member",
                    "state": view.of(node).word(),
                    "why": members.peers.trouble(node),
                    "zone": member.zone,
                    "copies": load.slices[at],
                });
                let told = match node == config.me {
                    true => Some((Duration::ZERO, &self.own)),
                    false => self
                        .told
                        .get(&node)
                        .map(|(at, told)| (now.since(*at), told)),
                };
                with_vitals(seen, told)
            });
        json!({
            "epoch": 0,
            "me": config.own_name(),
            "n": members.copies(),
            "w": config.write_quorum,
            "r": config.read_quorum,
            "virtual_nodes": config.topology.virtual_nodes(),
            "change": null,
            "members": all.collect::<Value>(),
        })
    }
}

/// Adds what a member has said of itself, so long ago, to how it is seen from here.
fn with_vitals(mut seen: Value, told: Option<(Duration, &Value)>) -> Value {
    if let (Value::Object(seen), Some((age, Value::Object(told)))) = (&mut seen, told) {
        seen.insert("age_ms".to_owned(), json!(age.as_millis() as u64));
        for (name, value) in told {
            seen.entry(name).or_insert_with(|| value.clone());
        }
    }
    seen
}

/// What a node says of itself. Counters run from its start; rates are the reader's business.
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
        "write_times": {"within_us": within_us, "counts": counts, "count": writes.count()},
        "hint_bytes": sum(&[Metric::HintBytes]),
        "dirty_slices": sum(&[Metric::DirtySlices]),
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
