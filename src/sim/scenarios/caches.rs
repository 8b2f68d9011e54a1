//! Scenario: applications keep caches through watches, with default settings, while one member or link fails at a time.
//!
//! Writers note what their acknowledged writes and their reads have proved. Each cache checks that its states contain
//! all of that, that changes arrive in time, and that nothing which it has shown is undone. Most keys are written only
//! once or twice, so that no later write hides a missed one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::hash::partitioner::Partitioner;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::rt::Rt;
use crate::sim::client::client_host;
use crate::sim::cluster::{HostResources, SimCluster};
use crate::sim::connection::{Connection, json_request};
use crate::sim::operator::Operator;
use crate::sim::plan::{Changes, Faults, Plan};
use crate::sim::recorder::Recorder;
use crate::sim::report::Report;
use crate::sim::watcher::parsed;
use crate::sim::{CONNECT_WAIT, Violation, advance, check_run, until_all_serve, until_idle};

const WORK_DURATION: Duration = Duration::from_secs(40);
const WRITERS: u16 = 3;
const CACHES: u16 = 4;
/// The prefixes that are watched. The keys with `p` get plain puts, and those with `e` expire. Those with `c` are
/// counters, those with `l` are locks, and those with `t` are written by transactions.
const PREFIXES: [&str; 8] = ["", "", "p", "p1", "p2", "e", "l", "t"];
/// The time within which a change must arrive.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The same for a key that a later conditional write or transaction may have locked before it failed.
const LOCKED_DELAY_MAX: Duration = Duration::from_secs(8);
/// The time after a fault within which all members are connected again.
const RECOVERY: Duration = Duration::from_secs(6);
const LISTEN_SPAN: Duration = Duration::from_millis(50);

/// What a client has learned about a key at some time.
#[derive(Clone, Debug)]
struct Fact {
    key: String,
    /// The key has this version or a later one. `None` means that its only value has expired.
    version: Option<String>,
    since: Instant,
}

/// What the clients of a run share.
#[derive(Default)]
struct Knowledge {
    facts: Vec<Fact>,
    /// The highest version of each key that any cache has shown.
    shown: BTreeMap<String, String>,
    /// The member that has failed last, and until when its own streams may be late.
    victim: Option<(u16, Instant)>,
}

/// What a writer or a cache works with.
struct Client {
    rt: Rt,
    rng: fastrand::Rng,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    knowledge: Rc<RefCell<Knowledge>>,
    connection: Connection,
    until: Instant,
}

/// True for one in thirteen of the seeds that have a watcher.
pub(in crate::sim) fn is_selected(seed: u64) -> bool {
    seed % 39 == 8
}

/// Runs the scenario in a new cluster.
pub(in crate::sim) fn run(plan: &Plan) -> Result<Report, Violation> {
    let plan = Rc::new(adapted(plan));
    let recorder = Rc::default();
    let mut cluster = SimCluster::new(&plan, Partitioner::UNGROUPED, HostResources::of(&plan), &recorder);
    let simulated = run_phases(&mut cluster, &plan, &recorder);
    check_run(&cluster, &plan, &recorder, simulated)
}

fn adapted(plan: &Plan) -> Plan {
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x6361_6368);
    let mut options = plan.options.clone();
    options.memtable_bytes = 64 << 10;
    options.gc_grace = Duration::from_secs(3600);
    let nodes = [3, 3, 4, 5][rng.usize(..4)];
    let changes = Changes { founders: 3, varies_replication_factor: false, pause_ms: 8_000, move_rate: 64 << 20 };
    Plan {
        nodes,
        shards: plan.shards.min(2),
        replication_factor: 3,
        write_quorum: 2,
        read_quorum: 2,
        zones: false,
        timeout: Duration::from_secs(2),
        repair_every: None,
        faults: Faults { cuts: true, kills: true, stops: true, pauses: true, ..Faults::default() },
        victim: None,
        changes: (nodes > 3 && rng.bool()).then_some(changes),
        options,
        ..plan.clone()
    }
}

fn run_phases(cluster: &mut SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> Result<(), Violation> {
    until_all_serve(cluster)?;
    cluster.world.end_stalls();
    advance(cluster, CONNECT_WAIT)?;
    let knowledge = Rc::<RefCell<Knowledge>>::default();
    recorder.busy.set(usize::from(WRITERS + CACHES));
    for id in 0..WRITERS + CACHES {
        let rt = cluster.world.boot(client_host(id), 1).remove(0);
        let client = Client {
            rng: fastrand::Rng::with_seed(plan.seed ^ u64::from(id) << 40),
            plan: Rc::clone(plan),
            recorder: Rc::clone(recorder),
            knowledge: Rc::clone(&knowledge),
            connection: Connection::new(&rt),
            until: rt.now() + WORK_DURATION,
            rt: rt.clone(),
        };
        if id < WRITERS { rt.spawn(client.write(id)) } else { rt.spawn(Cache::default().work(client)) }
    }
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x6661_756c);
    let mut operator = Operator::new(cluster, plan, recorder);
    let mut heals_at = None;
    let mut fails_at = cluster.world.now() + DELAY_MAX;
    until_idle(cluster, recorder, |cluster| {
        let now = cluster.world.now();
        if heals_at.take_if(|at| *at <= now).is_some() {
            cluster.world.heal();
        }
        if fails_at <= now {
            let span = Duration::from_millis(rng.u64(500..6_000));
            heals_at = Some(now + span);
            fails_at = now + span + RECOVERY;
            knowledge.borrow_mut().victim = inject_fault(cluster, &mut rng, plan, span).map(|node| (node, fails_at));
        }
        if let Some(operator) = &mut operator {
            operator.tick(cluster);
        }
    })
}

/// Lets one member or one link fail for `span`, and returns the member.
fn inject_fault(cluster: &mut SimCluster, rng: &mut fastrand::Rng, plan: &Plan, span: Duration) -> Option<u16> {
    let node = rng.u16(1..=plan.nodes);
    let other = (node + rng.u16(..plan.nodes - 1)) % plan.nodes + 1;
    match rng.u8(..6) {
        0 if cluster.is_running(node) => cluster.keep_down(node, span),
        1 if cluster.is_running(node) => cluster.pause(node, span),
        2 if cluster.is_running(node) => cluster.stop(node),
        3 => {
            // The member's own writes fail after its replica has stored them.
            cluster.step(&format!("node {node} reaches nobody"));
            cluster.node_ids().filter(|to| *to != node).for_each(|to| cluster.world.partition(node, to));
        }
        _ => {
            cluster.step(&format!("node {node} does not reach node {other}"));
            cluster.world.partition(node, other);
            return None;
        }
    }
    Some(node)
}

impl Client {
    async fn write(mut self, id: u16) {
        for count in 0.. {
            if self.rt.now() >= self.until {
                break;
            }
            // All writers choose among the same few keys of the current second.
            let number = self.rt.now().0 / 1_000_000_000 * 4 + self.rng.u64(..4);
            let key = match self.rng.u8(..8) {
                0 => self.put_expiring(format!("e{id}-{count}")).await,
                1 => self.change(Method::Post, "/incr?key=", format!("c{}", number % 2), "").await,
                2 => self.change(Method::Put, "/kv/", format!("l{number}"), "?if=absent").await,
                3 => self.transact(number).await,
                _ => self.change(Method::Put, "/kv/", format!("p{}-{number}", number % 4), "").await,
            };
            if !key.starts_with('e') && self.rng.bool() {
                self.read(key).await;
            }
            self.rt.sleep(Duration::from_millis(self.rng.u64(20..300))).await;
        }
        self.finish();
    }

    fn finish(mut self) {
        self.connection.close();
        self.recorder.busy.update(|busy| busy - 1);
    }

    async fn request(&mut self, method: Method, target: &str, body: Option<&[u8]>) -> Reply {
        let node = self.rng.u16(1..=self.plan.nodes);
        let request = json_request(method, target, body);
        let reply = self.connection.send(node, &[request], DELAY_MAX).await.remove(0).0;
        let outcome = if let Reply::Answer { status, version, .. } = reply { Some((status, version)) } else { None };
        self.recorder.step(self.rt.now(), &format!("{} {target} at node {node}: {outcome:?}", method.name()));
        reply
    }

    fn learn(&self, key: &str, version: Option<Version>, since: Instant) {
        let version = version.map(|version| version.to_string());
        self.knowledge.borrow_mut().facts.push(Fact { key: key.to_owned(), version, since });
    }

    async fn change(&mut self, method: Method, path: &str, key: String, query: &str) -> String {
        let body = if method == Method::Put { &b"v"[..] } else { b"" };
        let reply = self.request(method, &format!("{path}{key}{query}"), Some(body)).await;
        if let Reply::Answer { status: 200, version: version @ Some(_), .. } = reply {
            self.learn(&key, version, self.rt.now());
        }
        key
    }

    async fn put_expiring(&mut self, key: String) -> String {
        let seconds = self.rng.u64(1..=4);
        let reply = self.request(Method::Put, &format!("/kv/{key}?ttl={seconds}"), Some(b"v")).await;
        if let Reply::Answer { status: 200, .. } = reply {
            self.learn(&key, None, self.rt.now() + Duration::from_secs(seconds));
        }
        key
    }

    async fn transact(&mut self, number: u64) -> String {
        let key = format!("t{number}");
        let body = json!({"items": [{"key": key, "by": 1}, {"key": format!("t{}", number + 1), "by": 1, "max": 2}]});
        self.request(Method::Post, "/txn", Some(body.to_string().as_bytes())).await;
        key
    }

    /// Reads a key, which must have every version that a cache has shown before.
    async fn read(&mut self, key: String) {
        let shown = self.knowledge.borrow().shown.get(&key).cloned();
        let version = match self.request(Method::Get, &format!("/kv/{key}"), None).await {
            Reply::Answer { status: 200, version, .. } => version,
            Reply::Answer { status: 404, .. } => None,
            _ => return,
        };
        if version.map(|version| version.to_string()) < shown {
            self.recorder.report_violation(format!("undone: a cache has shown {key} at {shown:?}, a read {version:?}"));
        } else if version.is_some() {
            self.learn(&key, version, self.rt.now());
        }
    }
}

/// The keys of one prefix, as a watch has delivered them.
#[derive(Default)]
struct Cache {
    prefix: &'static str,
    node: u16,
    /// The version of each key that has a value.
    versions: BTreeMap<String, String>,
    /// The rows since the last token, which are dropped if the connection breaks.
    uncommitted: Vec<(String, Option<String>)>,
    token: String,
    /// The highest version that this cache has been sent for each key, also before its last state.
    highest: BTreeMap<String, String>,
    connected_at: Instant,
    received_at: Instant,
    /// Since when the stream sends changes. It does not while it connects or sends the state.
    following_since: Option<Instant>,
    /// The number of facts that have been looked at, and those among them that have yet to arrive.
    seen_facts: usize,
    awaited: Vec<Fact>,
}

impl Cache {
    async fn work(mut self, mut client: Client) {
        while client.rt.now() < client.until {
            if client.rng.u8(..40) == 0 || client.rt.now().since(self.received_at) > 4 * DELAY_MAX {
                client.connection.close();
            }
            if !client.connection.is_open() {
                self.reconnect(&mut client).await;
            }
            let target = format!("/watch?heartbeat=1s&prefix={}&after={}", self.prefix, self.token);
            let request = json_request(Method::Get, &target, None);
            let lines = client.connection.listen(self.node, &request, LISTEN_SPAN).await;
            let applied = parsed(&lines).try_for_each(|line| self.apply(&client, &line));
            if let Err(what) = applied.and_then(|()| self.check_delays(&client)) {
                client.recorder.report_violation(format!("{what}, for {:?} at node {}", self.prefix, self.node));
            }
        }
        client.finish();
    }

    /// Resumes at another node, or begins anew with another prefix.
    async fn reconnect(&mut self, client: &mut Client) {
        for (key, earlier) in std::mem::take(&mut self.uncommitted).into_iter().rev() {
            self.set(key, earlier);
            self.seen_facts = 0;
        }
        if client.rng.u8(..3) == 0 {
            *self = Cache { prefix: PREFIXES[client.rng.usize(..PREFIXES.len())], ..Cache::default() };
        } else if client.rng.u8(..3) == 0 {
            client.rt.sleep(Duration::from_millis(client.rng.u64(1..3_000))).await;
        }
        self.node = client.rng.u16(1..=client.plan.nodes);
        self.connected_at = client.rt.now();
        self.received_at = self.connected_at;
        self.following_since = None;
        let step = format!("a cache of {:?} asks node {}, with a token: {}", self.prefix, self.node, self.has_token());
        client.recorder.step(self.connected_at, &step);
    }

    fn has_token(&self) -> bool {
        self.token.len() > 1
    }

    /// Returns the version that the key had before.
    fn set(&mut self, key: String, version: Option<String>) -> Option<String> {
        match version {
            Some(version) => self.versions.insert(key, version),
            None => self.versions.remove(&key),
        }
    }

    fn apply(&mut self, client: &Client, line: &Value) -> Result<(), String> {
        let now = client.rt.now();
        self.received_at = now;
        if line["state"] == "begin" {
            if self.has_token() && client.plan.changes.is_none() {
                return Err(format!("needless state: {line}"));
            }
            self.versions.clear();
            self.seen_facts = 0;
            self.following_since = None;
        }
        if let Some(token) = line["next"].as_str() {
            token.clone_into(&mut self.token);
            self.uncommitted.clear();
            if self.has_token() {
                self.following_since.get_or_insert(now);
            }
        }
        if let Some(key) = line["key"].as_str() {
            self.apply_row(client, key, line)?;
        }
        if line["state"] == "end" {
            let knowledge = client.knowledge.borrow();
            let mut earlier = knowledge.facts.iter().filter(|fact| fact.since < self.connected_at);
            if let Some(fact) = earlier.find(|fact| self.lacks(fact)) {
                return Err(format!("stale state: it lacks {fact:?}"));
            }
        }
        Ok(())
    }

    fn apply_row(&mut self, client: &Client, key: &str, line: &Value) -> Result<(), String> {
        let version = line["version"].as_str().filter(|_| line["deleted"] != true).map(str::to_owned);
        let highest = self.highest.get(key);
        if version.as_ref() < highest && !key.starts_with('e') {
            return Err(format!("undone: {line} follows {highest:?}"));
        }
        if let Some(version) = &version {
            self.highest.insert(key.to_owned(), version.clone());
            let mut knowledge = client.knowledge.borrow_mut();
            let shown = knowledge.shown.entry(key.to_owned()).or_default();
            *shown = version.max(shown).clone();
        }
        let earlier = self.set(key.to_owned(), version);
        self.uncommitted.push((key.to_owned(), earlier));
        Ok(())
    }

    fn lacks(&self, fact: &Fact) -> bool {
        let own = self.versions.get(&fact.key);
        let is_reflected = if fact.version.is_some() { own >= fact.version.as_ref() } else { own.is_none() };
        fact.key.starts_with(self.prefix) && !is_reflected
    }

    fn check_delays(&mut self, client: &Client) -> Result<(), String> {
        let now = client.rt.now();
        let knowledge = client.knowledge.borrow();
        let mut awaited = std::mem::take(&mut self.awaited);
        awaited.extend_from_slice(&knowledge.facts[self.seen_facts..]);
        self.seen_facts = knowledge.facts.len();
        awaited.retain(|fact| fact.since > now || self.lacks(fact));
        self.awaited = awaited;
        let is_excused = knowledge.victim.is_some_and(|(node, until)| node == self.node && now < until);
        let Some(following_since) = self.following_since.filter(|_| client.connection.is_open() && !is_excused) else {
            return Ok(());
        };
        let is_late = |fact: &&Fact| {
            let delay_max = if fact.key.starts_with(['p', 'e']) { DELAY_MAX } else { LOCKED_DELAY_MAX };
            fact.since.max(following_since) + delay_max < now
        };
        self.awaited.iter().find(is_late).map_or(Ok(()), |fact| Err(format!("late: {fact:?} has not arrived")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::sim_seeds;
    use crate::sim::plan::NODES_MAX;

    #[test]
    #[ignore = "long run"]
    fn caches_are_right_and_current_while_one_member_or_link_fails() {
        let runs = sim_seeds(20).map(|seed| run(&Plan::draw(seed, NODES_MAX)));
        let violations: Vec<Violation> = runs.filter_map(Result::err).collect();
        for violation in &violations {
            eprintln!("{}", violation.0.lines().next().unwrap_or_default());
        }
        assert!(violations.is_empty(), "{}", violations[0].0);
    }
}
