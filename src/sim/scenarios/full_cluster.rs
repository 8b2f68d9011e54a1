//! Scenario: one, two or all disks of a cluster fill up, and an operator applies a remedy from docs/full-disk.md.
//!
//! 1. In a third of the seeds, the members vote on a change while they are still empty.
//! 2. A client puts, overwrites and deletes keys until it is refused. Others send conditional writes and transactions,
//!    and go on during the next steps.
//! 3. The client puts keys with W = 1. Reads, and conditions and transactions that only read or delete, must succeed.
//! 4. The operator applies the remedy. During a change, the client goes on putting and reading. In a third of the
//!    seeds, a node loses its power meanwhile.
//! 5. Puts to all replicas must work again without a restart, no value may be lost, and no deleted key may return.

mod model;
mod reads;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};

use self::model::KeyModel;
use crate::base::hash::partitioner::Partitioner;
use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::rt::Rt;
use crate::sim::client::client_host;
use crate::sim::cluster::{HostResources, SimCluster};
use crate::sim::connection::{Connection, json_request};
use crate::sim::past_client::retention::Retention;
use crate::sim::plan::{Changes, Faults, Plan};
use crate::sim::recorder::Recorder;
use crate::sim::report::Report;
use crate::sim::{TICK, Violation, cas_client, check_run, transaction_client};

const FOUNDERS: u16 = 3;
/// The node that waits to be added.
const SPARE: u16 = FOUNDERS + 1;
/// On a smaller disk, the log and the manifest of the hints would take all the space that a fourth member frees.
const SMALL_DISK_BYTES_PER_SHARD: u64 = 10 << 20;
/// Small disks differ by this much, so that they fill up one after the other and a key can have three versions.
const DISK_STEP_BYTES: u64 = 256 << 10;
const LARGE_DISK_BYTES: u64 = 128 << 20;
const VALUE_BYTES: usize = 40_000;
/// The disks count as full after this many refused puts.
const REFUSALS: usize = 4;
/// The time to live of all values, if the remedy is to wait. The disks are full long before it has passed.
const TTL: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The time within which each step must succeed.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    Delete,
    AwaitExpiry,
    Enlarge,
    Add,
    Replace,
}

/// True for one seed in a hundred, because the scenario takes as long as several others.
pub(in crate::sim) fn is_selected(seed: u64) -> bool {
    seed % 100 == 73
}

/// Runs the scenario in a new cluster, with the storage settings of the plan.
pub(in crate::sim) fn run(plan: &Plan) -> Result<Report, Violation> {
    use Remedy::{Add, AwaitExpiry, Delete, Enlarge, Replace};
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x6675_6c6c);
    let remedy = [Add, Add, Add, Replace, Replace, Delete, AwaitExpiry, Enlarge][rng.usize(..8)];
    let nodes = if matches!(remedy, Add | Replace) { SPARE } else { FOUNDERS };
    let plan = Rc::new(adapted(plan, nodes, &mut rng));
    let recorder = Rc::default();
    let mut host = HostResources { request_bytes: None, ..HostResources::of(&plan) };
    host.variation.history = Retention::draw(&plan);
    let cluster = SimCluster::new(&plan, Partitioner::UNGROUPED, host, &recorder);
    cluster.world.widen_sockets();
    let rt = cluster.world.boot(client_host(0), 1).remove(0);
    let mut small_disks: Vec<u16> = (1..=FOUNDERS).collect();
    rng.shuffle(&mut small_disks);
    small_disks.truncate([1, 2, 2, 3, 3][rng.usize(..5)]);
    let mut scenario = Scenario {
        small_disks,
        members: (1..=FOUNDERS).collect(),
        connection: Some(Connection::new(&rt)),
        keys: BTreeMap::new(),
        late_keys: Vec::new(),
        filling_since: cluster.world.now(),
        power_loss: None,
        has_lost_power: false,
        plan: Rc::clone(&plan),
        recorder: Rc::clone(&recorder),
        cluster,
        remedy,
        rng,
        rt,
    };
    let context = format!("{remedy:?} with small disks on {:?}", scenario.small_disks);
    let simulated = scenario.run().map_err(|violation| Violation(format!("{context}: {}", violation.0)));
    check_run(&scenario.cluster, &plan, &recorder, simulated)
}

fn adapted(plan: &Plan, nodes: u16, rng: &mut fastrand::Rng) -> Plan {
    let mut options = plan.options.clone();
    // The node reduces this size to fit a small disk, as it does with the default.
    options.memtable_bytes = 1 << 20;
    options.wal_segment_bytes = 256 << 10;
    options.gc_grace = Duration::from_secs(3600);
    Plan {
        nodes,
        shards: if rng.u8(..4) == 0 { 2 } else { 1 },
        replication_factor: FOUNDERS,
        write_quorum: 2,
        read_quorum: 2,
        virtual_nodes: 16,
        zones: false,
        timeout: Duration::from_secs(2),
        // Frequent anti-entropy passes would read the whole disk each time.
        repair_every: None,
        contenders: 2,
        bursts: 20,
        think_ms_max: 600,
        value_bytes_max: 100,
        faults: Faults { full_disks: true, crashes: true, ..Faults::default() },
        victim: None,
        changes: Some(Changes {
            founders: FOUNDERS,
            varies_replication_factor: false,
            pause_ms: 1_000,
            move_rate: 64 << 20,
        }),
        options,
        ..plan.clone()
    }
}

struct Scenario {
    cluster: SimCluster,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    rng: fastrand::Rng,
    remedy: Remedy,
    /// The nodes whose disks fill up.
    small_disks: Vec<u16>,
    members: Vec<u16>,
    keys: BTreeMap<String, KeyModel>,
    /// The keys that were put with W = 1 once the disks were full.
    late_keys: Vec<String>,
    /// No value that expires is older.
    filling_since: Instant,
    /// When a node loses its power, and which.
    power_loss: Option<(Instant, u16)>,
    has_lost_power: bool,
    rt: Rt,
    /// `None` while a request is in flight.
    connection: Option<Connection>,
}

impl Scenario {
    fn run(&mut self) -> Result<(), Violation> {
        self.until("all nodes serve", |scenario| Ok(scenario.cluster.all_serve()))?;
        self.until("the empty cluster accepts a put", |scenario| scenario.put("first", "all"))?;
        if self.rng.u8(..3) == 0 {
            let change = json!({"set": {"virtual_nodes": 32}});
            self.change(&change, |status| status["virtual_nodes"] == 32)?;
        }
        cas_client::start(&self.cluster, &self.plan, &self.recorder);
        transaction_client::start(&self.cluster, &self.plan, &self.recorder, 2);
        transaction_client::start_crowd(&self.cluster, &self.plan, &self.recorder, 2);
        let last_number = self.fill()?;
        self.put_to_few_replicas(last_number)?;
        self.check_reads()?;
        self.check_conditions()?;
        if self.rng.u8(..3) == 0 {
            let at = self.cluster.world.now() + Duration::from_millis(self.rng.u64(..2_000));
            self.power_loss = Some((at, self.rng.u16(1..=self.plan.nodes)));
        }
        self.apply_remedy()?;
        self.power_loss = None;
        for number in 0..8 {
            self.until("puts work again", |scenario| scenario.put(&format!("again-{number}"), "all"))?;
        }
        self.check_keys()?;
        self.audit_conditional_writes()
    }

    /// Writes until the small disks are full. If there is only one, a put notices that only if it needs all replicas.
    /// Returns the number of the last key.
    fn fill(&mut self) -> Result<u32, Violation> {
        self.filling_since = self.cluster.world.now();
        let mut refusals = 0;
        let mut number = 0;
        while refusals < REFUSALS {
            number += 1;
            let key = format!("key-{number}");
            let needs_all = self.small_disks.len() == 1 && number % 2 == 0;
            if !self.put(&key, if needs_all { "all" } else { "quorum" })? {
                refusals += 1;
                self.wait(RETRY_PAUSE)?;
                self.check_quorum_read(&key)?;
            }
            let earlier = format!("key-{}", self.rng.u32(..=number));
            match self.rng.u8(..10) {
                0 => self.delete(&earlier)?,
                1 => self.put(&earlier, "quorum")?,
                _ => continue,
            };
        }
        self.cluster.step("the disks are full");
        Ok(number)
    }

    fn apply_remedy(&mut self) -> Result<(), Violation> {
        match self.remedy {
            Remedy::Delete => {
                for key in self.keys.keys().step_by(2).cloned().collect::<Vec<_>>() {
                    self.until("a key is deleted", |scenario| scenario.delete(&key))?;
                }
            }
            Remedy::AwaitExpiry => self.wait(TTL)?,
            Remedy::Enlarge => self.small_disks.clear(),
            Remedy::Add => self.add(SPARE)?,
            Remedy::Replace => {
                // Each replaced node gets a large disk, and then replaces the next one.
                let mut new = SPARE;
                for old in self.small_disks.clone() {
                    self.replace(old, new)?;
                    self.small_disks.retain(|node| *node != old);
                    self.cluster.restart_as_joining(old);
                    new = old;
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, node: u16) -> Result<(), Violation> {
        let name = self.cluster.name(node);
        self.change(&json!({"add": [name]}), |status| has_member(status, &name))?;
        self.members.push(node);
        Ok(())
    }

    fn replace(&mut self, old: u16, new: u16) -> Result<(), Violation> {
        let name = self.cluster.name(new);
        self.members.retain(|node| *node != old);
        self.change(&json!({"replace": {self.cluster.name(old): name}}), |status| has_member(status, &name))?;
        self.members.push(new);
        Ok(())
    }

    /// Requests a membership change until all members report a stable epoch for which `is_done` is true.
    fn change(&mut self, change: &Value, is_done: impl Fn(&Value) -> bool) -> Result<(), Violation> {
        self.until(&format!("{change} is done"), |scenario| {
            let (_, body) = scenario.request(Method::Get, "/cluster", None)?;
            let status: Value = serde_json::from_slice(&body).unwrap_or_default();
            if !status["change"].is_null() {
                scenario.use_during_change()?;
                return Ok(false);
            }
            if is_done(&status) {
                let mut members = status["members"].as_array().into_iter().flatten();
                return Ok(members.all(|member| member["epoch"] == status["epoch"]));
            }
            let (_, body) = scenario.request(Method::Post, "/cluster", Some(change.to_string().as_bytes()))?;
            let answer = String::from_utf8_lossy(&body);
            if answer.contains("-lost") && !scenario.has_lost_power {
                return Err(Violation(format!("all members are up, but the answer is {answer}")));
            }
            scenario.use_during_change()?;
            Ok(false)
        })
    }

    /// Puts and reads keys, unless the disks have yet to be filled.
    fn use_during_change(&mut self) -> Result<(), Violation> {
        if self.late_keys.is_empty() {
            return Ok(());
        }
        self.put("during-change", "quorum")?;
        let key = self.late_keys[self.rng.usize(..self.late_keys.len())].clone();
        self.put(&key, "one")?;
        self.check_reads()
    }

    fn check_keys(&mut self) -> Result<(), Violation> {
        for key in self.keys.keys().cloned().collect::<Vec<_>>() {
            // A put with W = 1 may still be on one replica only.
            let consistency = if self.late_keys.contains(&key) { "all" } else { "quorum" };
            let target = format!("/kv/{key}?consistency={consistency}");
            let mut found = None;
            self.until("a key is read", |scenario| {
                let (status, body) = scenario.request(Method::Get, &target, None)?;
                found = (status == 200).then_some(body);
                Ok(matches!(status, 200 | 404))
            })?;
            self.record_read(&key, consistency, found)?;
        }
        Ok(())
    }

    /// Requires that conditional writes and transactions work through every node, so it adds one that is no member.
    fn audit_conditional_writes(&mut self) -> Result<(), Violation> {
        if let Some(node) = self.cluster.node_ids().find(|node| !self.members.contains(node)) {
            self.add(node)?;
        }
        let is_idle = |scenario: &mut Scenario| Ok(scenario.recorder.busy.get() == 0);
        self.until("the clients finish", is_idle)?;
        // The nodes finish the transactions that were interrupted.
        self.wait(4 * self.plan.timeout)?;
        cas_client::audit(&self.cluster, &self.plan, &self.recorder);
        transaction_client::audit(&self.cluster, &self.plan, &self.recorder);
        self.until("the audit finishes", is_idle)
    }

    /// Puts a new value, and returns true if that was acknowledged.
    fn put(&mut self, key: &str, consistency: &str) -> Result<bool, Violation> {
        let number = self.recorder.next_value();
        let expires = self.remedy == Remedy::AwaitExpiry && key.starts_with("key-");
        let ttl = if expires { format!("&ttl={}s", TTL.as_secs()) } else { String::new() };
        let target = format!("/kv/{key}?consistency={consistency}{ttl}");
        let (status, _) = self.request(Method::Put, &target, Some(&value_of(number)))?;
        self.recorder.count(|counts| counts.full += u64::from(status == 507));
        Ok(self.record_write(key, Some(number), consistency, status))
    }

    /// Returns true if the deletion was acknowledged.
    fn delete(&mut self, key: &str) -> Result<bool, Violation> {
        let (status, _) = self.request(Method::Delete, &format!("/kv/{key}?consistency=all"), None)?;
        Ok(self.record_write(key, None, "all", status))
    }

    fn record_write(&mut self, key: &str, value: Option<u64>, consistency: &str, status: u16) -> bool {
        self.keys.entry(key.to_owned()).or_default().on_write(value, consistency, status);
        status == 200
    }

    /// Sends a request to some member, and returns the status and the body. The status is 0 without a response.
    fn request(&mut self, method: Method, target: &str, body: Option<&[u8]>) -> Result<(u16, Vec<u8>), Violation> {
        let node = self.members[self.rng.usize(..self.members.len())];
        let requests = [json_request(method, target, body)];
        let mut connection = self.connection.take().expect("one request is sent at a time");
        let result = Rc::new(RefCell::new(None));
        let task_result = Rc::clone(&result);
        self.rt.spawn(async move {
            let (reply, _) = connection.send(node, &requests, REQUEST_TIMEOUT).await.remove(0);
            task_result.replace(Some((connection, reply)));
        });
        let reply = loop {
            self.wait(TICK)?;
            if let Some((connection, reply)) = result.take() {
                self.connection = Some(connection);
                break reply;
            }
        };
        if !matches!(reply, Reply::Answer { status: 200 | 404, .. }) {
            self.cluster.step(&format!("node {node}, {method:?} {target}: {:.400}", reply.show()));
        }
        Ok(match reply {
            Reply::Answer { status, body, .. } => (status, body),
            _ => (0, Vec::new()),
        })
    }

    /// Repeats `attempt` until it returns true.
    fn until(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Scenario) -> Result<bool, Violation>,
    ) -> Result<(), Violation> {
        let deadline = self.cluster.world.now() + STEP_TIMEOUT;
        let mut pause = RETRY_PAUSE;
        while !attempt(self)? {
            if self.cluster.world.now() > deadline {
                return Err(Violation(format!("waited in vain until {what}{}", self.describe_disks())));
            }
            self.wait(pause)?;
            pause = RETRY_PAUSE_MAX.min(pause + RETRY_PAUSE);
        }
        Ok(())
    }

    /// Returns a line for each node with the size of each of its folders.
    fn describe_disks(&self) -> String {
        let mut text = String::new();
        for node in self.cluster.node_ids() {
            let mut folders = BTreeMap::<_, u64>::new();
            for (path, bytes) in self.cluster.disk(node).files() {
                *folders.entry(path.with_file_name("")).or_default() += bytes;
            }
            text += &format!("\nnode {node}: {folders:?}");
        }
        text
    }

    fn wait(&mut self, span: Duration) -> Result<(), Violation> {
        let until = self.cluster.world.now() + span;
        let small_bytes = SMALL_DISK_BYTES_PER_SHARD * u64::from(self.plan.shards);
        while self.cluster.world.now() < until {
            // The sizes are set again and again, because a restart may remove them.
            for node in self.cluster.node_ids() {
                let is_small = self.small_disks.contains(&node);
                let bytes =
                    if is_small { small_bytes + DISK_STEP_BYTES * u64::from(node - 1) } else { LARGE_DISK_BYTES };
                self.cluster.disk(node).set_capacity(bytes);
            }
            self.cluster.world.run_for(TICK);
            let now = self.cluster.world.now();
            if let Some((_, node)) = self.power_loss.take_if(|(at, node)| *at <= now && self.cluster.is_running(*node))
            {
                self.cluster.step(&format!("node {node} loses its power"));
                self.cluster.terminate(node, true);
                self.has_lost_power = true;
            }
            self.cluster.poll_nodes()?;
            self.recorder.check()?;
        }
        Ok(())
    }
}

fn has_member(status: &Value, name: &str) -> bool {
    status["members"].as_array().into_iter().flatten().any(|member| member["name"] == name)
}

/// Returns the value with this number, which is random and therefore incompressible.
fn value_of(number: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(number).fill(&mut value);
    value
}
