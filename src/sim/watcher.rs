//! A simulated client that watches all keys, disconnects now and then, and applies the events to a map. Once all faults
//! are healed, the map must equal a scan.
//!
//! The client also keeps copies of its map from random moments. Each stands for a mirror that has been disconnected
//! ever since, and must equal a scan after it has resumed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;

use super::client::client_host;
use super::cluster::SimCluster;
use super::connection::{Connection, plain_request};
use super::plan::Plan;
use super::recorder::Recorder;
use super::{Violation, until_idle};
use crate::base::limits::WATCH_HEARTBEAT;
use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::http::client::put_query_value;
use crate::rt::Rt;

/// The id of this client.
const ID: u16 = 400;
const PAUSE: Duration = Duration::from_millis(300);
/// The number of pauses within which the map must come to equal a scan.
const ATTEMPTS: usize = 50;
/// The number of copies that the watcher of the main run keeps.
pub(super) const MIRRORS: usize = 3;
const ABSENCE_MS_MAX: u64 = 12_000;

/// The last line of each key.
type Lines = BTreeMap<String, Rc<Value>>;

/// What a client stores.
#[derive(Clone, Default)]
struct Mirror {
    lines: Lines,
    /// The last resume token.
    next: String,
}

struct Watcher {
    rt: Rt,
    rng: fastrand::Rng,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    connection: Connection,
    node: u16,
    /// When the last line was received, or the stream was opened.
    received_at: Instant,
    /// The parameter that selects the watched keys, or nothing for all.
    prefix: &'static str,
    failover: &'static str,
    /// True from a request with a token until the stream shows whether it continues.
    is_resuming: bool,
    mirror: Mirror,
    /// A random sample of the mirror as it was just before a row arrived.
    copies: Vec<Mirror>,
    copies_max: usize,
    /// The number of moments from which that sample is drawn.
    moments: usize,
    /// True if no row has followed the last token.
    is_at_token: bool,
}

impl Mirror {
    fn has_token(&self) -> bool {
        self.next.len() > 1
    }
}

impl Plan {
    /// True if the plan has a watcher, which every third seed has.
    #[must_use]
    pub(crate) fn is_watched(&self) -> bool {
        self.seed % 3 == 2
    }
}

/// Starts the watcher, if the plan has one. Once the returned flag is set, the watcher runs its audit and then clears
/// `Recorder::busy`.
pub(super) fn start(
    cluster: &SimCluster,
    plan: &Rc<Plan>,
    recorder: &Rc<Recorder>,
    copies_max: usize,
) -> Option<Rc<Cell<bool>>> {
    if !plan.is_watched() {
        return None;
    }
    let rt = cluster.world.boot(client_host(ID), 1).remove(0);
    let watcher = Watcher {
        rt: rt.clone(),
        rng: fastrand::Rng::with_seed(plan.seed ^ 0x7761_7463),
        plan: Rc::clone(plan),
        recorder: Rc::clone(recorder),
        connection: Connection::new(&rt),
        node: 1,
        received_at: rt.now(),
        prefix: super::key_groups::watched_prefix(cluster.partitioner),
        failover: "0",
        is_resuming: false,
        mirror: Mirror::default(),
        copies: Vec::new(),
        copies_max,
        moments: 0,
        is_at_token: false,
    };
    let is_healed = Rc::default();
    rt.spawn(watcher.work(Rc::clone(&is_healed)));
    Some(is_healed)
}

/// Runs the audit of the watcher that [`start`] has returned.
pub(super) fn audit(
    cluster: &mut SimCluster,
    recorder: &Recorder,
    watcher: Option<Rc<Cell<bool>>>,
) -> Result<(), Violation> {
    if let Some(is_healed) = watcher {
        is_healed.set(true);
        recorder.busy.set(1);
    }
    until_idle(cluster, recorder, |_| {})
}

pub(super) fn parsed(lines: &[u8]) -> impl Iterator<Item = Value> {
    serde_json::Deserializer::from_slice(lines).into_iter().map(|line| line.expect("a node sends JSON"))
}

impl Watcher {
    async fn work(mut self, is_healed: Rc<Cell<bool>>) {
        while !is_healed.get() {
            self.listen().await;
            if self.rng.u8(..16) == 0 {
                self.connection.close();
                if self.rng.u8(..3) == 0 {
                    self.rt.sleep(Duration::from_millis(self.rng.u64(1..=ABSENCE_MS_MAX))).await;
                }
            }
        }
        if let Err(what) = self.audit().await {
            self.recorder.report_violation(format!("the watcher at node {}: {what}", self.node));
        }
        self.connection.close();
        self.recorder.busy.set(0);
    }

    /// Receives and applies the events of one `PAUSE`, reconnecting first if necessary.
    async fn listen(&mut self) {
        if !self.connection.is_open() || self.rt.now().since(self.received_at) > WATCH_HEARTBEAT + 4 * PAUSE {
            if self.rng.bool() {
                self.node = self.rng.u16(1..=self.plan.nodes);
            }
            self.connection.close();
            self.failover = ["0", "2s", "1m", "1m"][self.rng.usize(..4)];
            self.is_resuming = self.mirror.has_token();
            self.received_at = self.rt.now();
            self.recorder
                .step(self.received_at, &format!("the watcher asks node {} after {:?}", self.node, self.mirror.next));
        }
        let query = format!("after={}&failover={}{}", self.mirror.next, self.failover, self.prefix);
        let request = format!("GET /watch?{query} HTTP/1.1\r\nHost: node\r\n\r\n");
        let lines = self.connection.listen(self.node, request.as_bytes(), PAUSE).await;
        parsed(&lines).for_each(|line| self.apply(&Rc::new(line)));
    }

    fn apply(&mut self, line: &Rc<Value>) {
        self.received_at = self.rt.now();
        if line["state"] == "begin" {
            self.mirror.lines.clear();
            self.is_resuming = false;
            self.recorder.count(|counts| counts.watch_states += u64::from(self.mirror.has_token()));
            self.recorder.step(self.received_at, &format!("the watcher gets the state: {}", line["reason"]));
        }
        if let Some(next) = line["next"].as_str() {
            next.clone_into(&mut self.mirror.next);
            self.is_at_token = self.mirror.has_token();
            if line["waiting_for"].is_null() && std::mem::take(&mut self.is_resuming) {
                self.recorder.count(|counts| counts.watches_resumed += 1);
            }
        } else if std::mem::take(&mut self.is_at_token) {
            self.sample_mirror();
        }
        if let Some(key) = line["key"].as_str()
            && let Some(before) = self.mirror.lines.insert(key.to_owned(), Rc::clone(line))
            && line["version"].as_str().is_some_and(|version| Some(version) < before["version"].as_str())
            // Reads of fewer replicas may go back in time.
            && 2 * self.plan.read_quorum > self.plan.replication_factor
        {
            self.recorder.report_violation(format!("the watcher is told {line} after {before}"));
        }
    }

    /// Keeps a copy of the mirror, by reservoir sampling.
    fn sample_mirror(&mut self) {
        self.moments += 1;
        if self.copies.len() < self.copies_max {
            self.copies.push(self.mirror.clone());
        } else if let Some(copy) = self.copies.get_mut(self.rng.usize(..self.moments)) {
            copy.clone_from(&self.mirror);
        }
    }

    async fn audit(&mut self) -> Result<(), String> {
        let mut other = Connection::new(&self.rt);
        let timeout = 2 * self.plan.timeout;
        if self.rng.bool() {
            self.connection.close();
        }
        let put = plain_request(Method::Put, "watched?consistency=all", Vec::new);
        other.send(self.node, &[put], timeout).await;
        self.compare_with_scan(&mut other).await?;
        for copy in std::mem::take(&mut self.copies) {
            self.connection.close();
            self.mirror = copy;
            self.compare_with_scan(&mut other).await?;
        }
        other.close();
        Ok(())
    }

    /// Listens until the mirror equals a scan.
    async fn compare_with_scan(&mut self, other: &mut Connection) -> Result<(), String> {
        let timeout = 2 * self.plan.timeout;
        let scan = [format!("GET /scan?format=ndjson&consistency=all{} HTTP/1.1\r\nHost: node\r\n\r\n", self.prefix)
            .into_bytes()];
        let mut result = Err("no scan is answered".to_owned());
        for _ in 0..ATTEMPTS {
            self.listen().await;
            let Reply::Answer { status: 200, body, .. } = other.send(self.node, &scan, timeout).await.remove(0).0
            else {
                continue;
            };
            let all: Lines =
                parsed(&body).filter_map(|line| Some((line["key"].as_str()?.to_owned(), Rc::new(line)))).collect();
            let watched = |key| self.mirror.lines.get(key).filter(|line| line["deleted"] != true);
            let keys = all.keys().chain(self.mirror.lines.keys());
            let differing: BTreeSet<_> = keys.filter(|key| watched(*key) != all.get(*key)).collect();
            let Some(&key) = differing.first() else {
                result = Ok(());
                break;
            };
            result = Err(format!("it has {:?}, and a scan {:?}", self.mirror.lines.get(key), all.get(key)));
            // Replicas may differ in a key that nobody has read from all of them.
            for key in differing {
                let mut path = String::new();
                put_query_value(&mut path, key.as_bytes());
                let get = plain_request(Method::Get, &(path + "?consistency=all"), Vec::new);
                other.send(self.node, &[get], timeout).await;
            }
        }
        result
    }
}
