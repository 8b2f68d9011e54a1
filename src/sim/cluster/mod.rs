//! The nodes of a simulated cluster, and their life cycle.
//!
//! A running node may be killed, lose power, be stopped gracefully, or exit because its disk fails. After some
//! downtime it is started again. [`SimCluster::poll_nodes`] polls every node, and reports a violation if a node exits
//! without a reason, or does not exit when it should.

mod damage;
mod node_config;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::plan::Plan;
use super::recorder::Recorder;
use super::variation::Variation;
use super::{TICK, Violation};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::SHUTDOWN_GRACE;
use crate::base::limits::tunables::Tunables;
use crate::base::time::Instant;
use crate::node::shared::settings_report::SettingsReport;
use crate::rt::disk::DiskSettings;
use crate::rt::sim::net::Rewrite;
use crate::store::CacheGrowth;
use crate::wire::hello::{PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, SPEAKS};

use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::api::monitor::MonitorConfig;
use crate::node::api::prefix_rules::PrefixRules;

use crate::base::consistency::ConsistencyLevel;
use crate::cluster::ring::Topology;
use crate::data_dir::backup::label::Replication;
use crate::node;
use crate::node::shared::error::NodeError;
use crate::node::{NodeConfig, Started};
use crate::rt::memory_pool::MemoryPool;
use crate::rt::mesh::mesh;
use crate::rt::reload::Latest;
use crate::rt::sim::World;
use crate::rt::sim::disk::{Disk, Fault};
use crate::store::format::compress::Compression;
use crate::store::format::initial_current;
use crate::store::options::Options;
use crate::wire::secrets::Secrets;

const PORT: u16 = 8081;
/// A node that still runs this long after `SHUTDOWN_GRACE` has passed is considered hung.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest time that the simulation may run without becoming idle. Clusters this small often wait for a disk, a
/// timer or the network, so a longer busy period means that a node spins.
const BUSY_MAX: Duration = Duration::from_millis(100);

/// The resources of each node's host. `None` means that there is no limit.
pub(super) struct HostResources {
    /// The range from which the number of cores is drawn at each start.
    pub(super) cores: RangeInclusive<usize>,
    /// The memory budget of all requests together.
    pub(super) request_bytes: Option<u64>,
    pub(super) disk_bytes: Option<u64>,
    pub(super) variation: Variation,
}

impl HostResources {
    /// Returns the resources for a plan. Every other seed has so little memory that the queues of logs and links are
    /// short.
    pub(super) fn of(plan: &Plan) -> HostResources {
        HostResources {
            cores: 1..=plan.cores_max,
            request_bytes: (plan.seed % 2 == 1).then_some(4 << 20),
            disk_bytes: None,
            variation: Variation::default(),
        }
    }
}

/// A simulated cluster. Its nodes are numbered from 1, like the hosts of the `World`.
pub(super) struct SimCluster {
    pub(super) world: World,
    pub(super) partitioner: Partitioner,
    plan: Rc<Plan>,
    host: HostResources,
    recorder: Rc<Recorder>,
    rng: fastrand::Rng,
    nodes: Vec<Node>,
    /// True once all faults have been healed.
    is_healed: bool,
    /// The node and the UUID of the disk that the operator is to declare lost.
    pub(super) declared_lost: Option<(u16, u128)>,
    /// The configuration of a restored backup, which overrides that of the plan.
    pub(super) settings: Option<(Topology, Replication)>,
}

struct Node {
    /// How often the node has been started.
    starts: u32,
    cores: usize,
    memory_pool: MemoryPool,
    /// When the node starts again, or `None` while it runs.
    down_until: Option<Instant>,
    /// When the node was asked to stop, or one of its cores failed.
    stopping_since: Option<Instant>,
    /// True once the node has announced that it accepts connections.
    announced: Rc<Cell<bool>>,
    /// True if the node has left a corrupt shard closed.
    has_failed_shard: Rc<Cell<bool>>,
    /// The results of the cores that have exited.
    exits: CoreExits,
    /// When the node is resumed, or `None` if it is not paused.
    paused_until: Option<Instant>,
    /// True if the node's disk has been made full or faulty, so that the node may exit with an error.
    may_fail: bool,
    /// The number of disks that the node had before the current one.
    disks_lost: u16,
    /// The UUID of the backup from which the node was restored.
    restored_uuid: Option<u128>,
    /// True if a bit on the disk is to be flipped once the node has stopped gracefully.
    has_pending_flip: bool,
    /// True if the node is started with `-join`.
    is_joining: bool,
    /// True if the node has announced the protocol of the previous release since its last start.
    runs_previous_release: bool,
    secrets: Latest<Secrets>,
    /// `None` in a seed without history.
    rules: Option<Latest<PrefixRules>>,
}

/// One entry for each core that has returned.
type CoreExits = Rc<RefCell<Vec<Result<(), Rc<NodeError>>>>>;

/// Returns the address at which clients reach the node.
pub(super) fn address(node: u16) -> SocketAddr {
    SocketAddr::new(World::ip(node), PORT)
}

impl SimCluster {
    pub(super) fn new(
        plan: &Rc<Plan>,
        partitioner: Partitioner,
        host: HostResources,
        recorder: &Rc<Recorder>,
    ) -> SimCluster {
        let history = host.variation.history;
        let fresh = |node| Node {
            is_joining: node > plan.initial_members(),
            secrets: Latest::new(node_config::numbered_secrets(&[0])),
            rules: history.map(|retention| Latest::new(retention.rules())),
            starts: 0,
            cores: 1,
            memory_pool: MemoryPool::default(),
            down_until: None,
            stopping_since: None,
            paused_until: None,
            announced: Rc::default(),
            has_failed_shard: Rc::default(),
            exits: Rc::default(),
            may_fail: false,
            disks_lost: 0,
            restored_uuid: None,
            has_pending_flip: false,
            runs_previous_release: false,
        };
        let mut cluster = SimCluster {
            world: World::new(plan.seed),
            partitioner,
            plan: Rc::clone(plan),
            host,
            recorder: Rc::clone(recorder),
            rng: fastrand::Rng::with_seed(plan.seed ^ 0x746f_776e),
            nodes: (1..=plan.nodes).map(fresh).collect(),
            is_healed: false,
            declared_lost: None,
            settings: None,
        };
        cluster.world.resize_sockets(cluster.variation().socket_bytes(false));
        for node in cluster.node_ids() {
            cluster.init_disk(node);
            cluster.boot(node);
        }
        cluster
    }

    /// Initialises a new disk with the files that the command line would create.
    fn init_disk(&self, node: u16) {
        for (path, bytes) in (0..self.plan.shards).map(initial_current) {
            self.disk(node).write(&self.plan.options.dir.join(path), &bytes);
        }
    }

    /// Lets one node announce the protocol of the previous release at every other start, if the plan says so. Its peers
    /// then send it only what that release knows.
    fn announce_release(&mut self, node: u16) {
        if self.plan.mixes_releases() && node == 2 {
            let is_previous = self.node(node).starts.is_multiple_of(2) && !self.recorder.may_have_receipts.get();
            let version = if is_previous { PROTOCOL_VERSION_MIN } else { PROTOCOL_VERSION };
            let [from, to] = [PROTOCOL_VERSION, version].map(|version| format!("{SPEAKS}: {version}\r\n").into_bytes());
            self.world.set_rewrite(node, Rewrite { from, to });
            self.node_mut(node).runs_previous_release = is_previous;
        }
    }

    /// True if a cluster may refuse to add this node, because its release cannot handle receipts.
    pub(super) fn needs_upgrade(&self, node: u16) -> bool {
        self.node(node).runs_previous_release && self.recorder.may_have_receipts.get()
    }

    /// Kills a node, which comes back with an empty disk.
    pub(super) fn wipe(&mut self, node: u16) {
        self.terminate(node, false);
        self.disk(node).empty();
        self.init_disk(node);
        self.correct_rules(node);
        self.node_mut(node).disks_lost += 1;
        self.node_mut(node).restored_uuid = None;
    }

    /// Kills a node, which comes back with only the files of a backup.
    pub(super) fn restore(&mut self, node: u16, uuid: u128, files: &[(PathBuf, Vec<u8>)]) {
        self.step(&format!("node {node} is restored"));
        self.terminate(node, false);
        let disk = self.disk(node);
        disk.empty();
        for (path, bytes) in files {
            disk.write(&self.plan.options.dir.join(path), bytes);
        }
        self.node_mut(node).restored_uuid = Some(uuid);
        self.node_mut(node).is_joining = false;
    }

    pub(super) fn uuid(&self, node: u16) -> u128 {
        if let Some(uuid) = self.node(node).restored_uuid {
            return uuid;
        }
        u128::from(self.plan.seed) << 32 | u128::from(self.node(node).disks_lost) << 16 | u128::from(node)
    }

    pub(super) fn variation(&self) -> &Variation {
        &self.host.variation
    }

    pub(super) fn node_ids(&self) -> RangeInclusive<u16> {
        1..=self.plan.nodes
    }

    pub(super) fn is_running(&self, node: u16) -> bool {
        self.node(node).down_until.is_none() && self.node(node).stopping_since.is_none()
    }

    /// True if every node runs and accepts connections.
    pub(super) fn all_serve(&self) -> bool {
        self.node_ids().all(|node| self.is_running(node) && self.node(node).announced.get())
    }

    /// Returns the largest amount of memory that the requests of any one node hold.
    pub(super) fn request_bytes_max(&self) -> u64 {
        let held = self.nodes.iter().map(|node| node.memory_pool.held());
        held.max().unwrap_or(0)
    }

    fn node(&self, node: u16) -> &Node {
        &self.nodes[usize::from(node) - 1]
    }

    fn node_mut(&mut self, node: u16) -> &mut Node {
        &mut self.nodes[usize::from(node) - 1]
    }

    /// Adds a line to the log of steps, at the current simulated time.
    pub(super) fn step(&self, text: &str) {
        self.recorder.step(self.world.now(), text);
    }

    fn boot(&mut self, node: u16) {
        if self.rng.u8(..4) > 0 {
            self.disk(node).heal();
            self.node_mut(node).may_fail = false;
        }
        if let Some(bytes) = self.host.disk_bytes {
            self.disk(node).set_capacity(bytes);
        }
        let cores = self.rng.usize(self.host.cores.clone());
        self.step(&format!("node {node} starts on {cores} cores"));
        let announced = Rc::new(Cell::new(false));
        let exits = CoreExits::default();
        let has_failed_shard = Rc::new(Cell::new(false));
        self.disk(node).set_limits(self.variation().disk_limits(self.is_healed));
        self.announce_release(node);
        let rts = self.world.boot(node, cores);
        let memory_pool = rts[0].memory_pool().clone();
        if let Some(bytes) = self.host.request_bytes {
            memory_pool.resize(bytes);
        }
        for (rt, port) in rts.into_iter().zip(mesh(cores)) {
            let announced = Rc::clone(&announced);
            let exits = Rc::clone(&exits);
            let announce = move |_: &Started| announced.set(true);
            let recorder = Rc::clone(&self.recorder);
            let clock = rt.clone();
            let has_failed_shard = Rc::clone(&has_failed_shard);
            let has_faults = !self.plan.faults.are_none();
            let log = move |text: &str| {
                if !has_faults && text.contains("cluster secret") {
                    recorder.report_violation(format!("node {node} has lost a link in a rotation: {text}"));
                }
                has_failed_shard.set(has_failed_shard.get() || text.contains("is closed and the others are served"));
                recorder.step(clock.now(), &format!("node {node}: {text}"));
            };
            let mut config = self.config(node, cores);
            self.variation().apply(&mut config, node, self.node(node).starts, self.is_healed);
            let served = node::run_core(rt.clone(), port, config, Box::new(announce), Rc::new(log));
            rt.spawn(async move {
                let exit = served.await.map_err(Rc::new);
                exits.borrow_mut().push(exit);
            });
        }
        let fresh = self.node_mut(node);
        fresh.starts += 1;
        fresh.cores = cores;
        fresh.memory_pool = memory_pool;
        fresh.down_until = None;
        fresh.stopping_since = None;
        fresh.paused_until = None;
        fresh.announced = announced;
        fresh.has_failed_shard = has_failed_shard;
        fresh.exits = exits;
    }

    fn config(&self, node: u16, cores: usize) -> NodeConfig {
        let plan = &self.plan;
        NodeConfig {
            store: Options { node_uuid: self.uuid(node), ..plan.store_options() },
            shards: plan.shards,
            partitioner: self.partitioner,
            cache_bytes: plan.cache_bytes,
            disk: Some(DiskSettings { limits: None, commit_interval: Duration::from_millis(5) }),
            cache_growth: CacheGrowth { bytes_max: plan.cache_bytes, node_bytes: u64::MAX },
            table_bytes: 1 << 30,
            // A restart with another number of cores changes the compression.
            compression: match cores {
                1 => plan.compression,
                _ => Compression::Off,
            },
            blob_threshold: plan.blob_threshold(cores),
            default_level: ConsistencyLevel::Default,
            controls_overload: true,
            repair_full_interval: self.repair_full_interval(),
            monitor: MonitorConfig::default(),
            listen: vec![address(node)],
            credentials: None,
            settings: SettingsReport::default(),
            prefix_rules: self.node(node).rules.clone(),
            // Without this pause, fast rounds go on colliding on the few keys of the clients.
            tunables: Tunables { busy_key_time: Duration::from_secs(self.plan.seed % 2), ..Tunables::default() },
            access_policy: AccessPolicy::default(),
            cluster: (plan.nodes > 1).then(|| self.cluster_config(node)),
        }
    }

    /// Checks all nodes, and starts or resumes those that are due.
    pub(super) fn poll_nodes(&mut self) -> Result<(), Violation> {
        let now = self.world.now();
        if now.since(self.world.last_idle()) > BUSY_MAX {
            return Err(Violation("a node spins".to_owned()));
        }
        for node in self.node_ids() {
            if self.node(node).paused_until.is_some_and(|until| until <= now) {
                self.resume(node);
            }
            match self.node(node).down_until {
                Some(until) if until <= now => self.boot(node),
                Some(_) => {}
                None if !self.world.is_up(node) => {
                    self.step(&format!("node {node} has lost its power"));
                    self.recorder.count(|counts| counts.crashes += 1);
                    self.schedule_restart(node);
                }
                None => self.poll_process(node, now)?,
            }
        }
        Ok(())
    }

    /// Checks whether a node whose process exists has exited, and whether that was allowed.
    fn poll_process(&mut self, node: u16, now: Instant) -> Result<(), Violation> {
        let of = self.node(node);
        let exits = of.exits.borrow().clone();
        let fault = exits.iter().find_map(|exit| exit.clone().err());
        if let Some(why) = &fault
            && !of.may_fail
        {
            return Err(Violation(format!("node {node} gave up: {why:?}")));
        }
        if of.stopping_since.is_none() {
            if exits.is_empty() {
                return Ok(());
            }
            if fault.is_none() {
                // The failing core asks the others to stop, and may be the last to exit.
                if exits.len() < of.cores {
                    return Ok(());
                }
                return Err(Violation(format!("node {node} ended without being asked")));
            }
            self.node_mut(node).stopping_since = Some(now);
            return Ok(());
        }
        if exits.len() == of.cores {
            self.step(&format!("node {node} has ended: {exits:?}"));
            if fault.is_none() && std::mem::take(&mut self.node_mut(node).has_pending_flip) {
                self.flip_at_rest(node);
            }
            self.recorder.count(|counts| counts.failures += u64::from(fault.is_some()));
            self.terminate(node, false);
        } else if let Some(since) = of.stopping_since
            && now.since(since) > SHUTDOWN_GRACE + EXIT_TIMEOUT
        {
            return Err(Violation(format!("node {node} does not end: {exits:?}")));
        }
        Ok(())
    }

    /// Terminates the process, by a power loss or by SIGKILL.
    pub(super) fn terminate(&mut self, node: u16, power_lost: bool) {
        if power_lost {
            self.world.crash(node)
        } else {
            self.world.kill(node)
        }
        self.schedule_restart(node);
    }

    /// Terminates the process, and starts it again without any downtime.
    pub(super) fn restart_at_once(&mut self, node: u16, power_lost: bool) {
        self.terminate(node, power_lost);
        self.boot(node);
    }

    /// Kills the process, and keeps the node down for `span`.
    pub(super) fn keep_down(&mut self, node: u16, span: Duration) {
        self.terminate(node, false);
        self.node_mut(node).down_until = Some(self.world.now() + span);
    }

    /// Marks the node as down, and draws the time of its restart.
    fn schedule_restart(&mut self, node: u16) {
        let downtime_ms = match self.rng.u8(..4) {
            0 => self.rng.u64(1..4_000),
            1 => 1,
            _ => self.rng.u64(1..200),
        };
        let until = self.world.now() + Duration::from_millis(downtime_ms);
        self.node_mut(node).down_until = Some(until);
        self.node_mut(node).paused_until = None;
    }

    /// Stops all nodes gracefully and, once the last has exited, starts them again almost simultaneously.
    pub(super) fn restart_all(&mut self) -> Result<(), Violation> {
        self.step("all nodes are restarted at once");
        let never = Instant(u64::MAX);
        for node in self.node_ids() {
            self.stop(node);
        }
        while self.node_ids().any(|node| self.node(node).down_until != Some(never)) {
            self.world.run_for(TICK);
            for node in self.node_ids() {
                match self.node(node).down_until {
                    Some(_) => self.node_mut(node).down_until = Some(never),
                    None => self.poll_process(node, self.world.now())?,
                }
            }
        }
        for node in self.node_ids() {
            let until = self.world.now() + Duration::from_millis(self.rng.u64(1..300));
            self.node_mut(node).down_until = Some(until);
        }
        Ok(())
    }

    pub(super) fn stop(&mut self, node: u16) {
        self.world.stop(node);
        self.node_mut(node).stopping_since = Some(self.world.now());
    }

    pub(super) fn pause(&mut self, node: u16, span: Duration) {
        self.world.pause(node);
        self.node_mut(node).paused_until = Some(self.world.now() + span);
    }

    fn resume(&mut self, node: u16) {
        if self.node_mut(node).paused_until.take().is_none() {
            return;
        }
        self.step(&format!("node {node} goes on"));
        self.world.resume(node);
    }

    pub(super) fn disk(&self, node: u16) -> Disk {
        self.world.disk(node)
    }

    /// Limits the disk's capacity to its current content plus `free_bytes`.
    pub(super) fn limit_disk(&mut self, node: u16, free_bytes: u64) {
        let used: u64 = self.disk(node).files().iter().map(|file| file.1).sum();
        self.disk(node).set_capacity(used + free_bytes);
        self.node_mut(node).may_fail = true;
    }

    /// Makes the disk fail after `operations` more operations: once or, if `lasting`, from then on.
    pub(super) fn fail_disk(&mut self, node: u16, fault: Fault, operations: u64, lasting: bool) {
        let disk = self.disk(node);
        let at = disk.ops() + operations;
        if lasting {
            disk.fail_from(at, fault)
        } else {
            disk.fail_at(at, fault)
        }
        self.node_mut(node).may_fail = true;
    }

    /// Flips a bit in one of every `one_in` reads of tables. The node may exit, because it needs all its tables.
    pub(super) fn rot_disk(&mut self, node: u16, one_in: u32) {
        self.disk(node).rot_reads("/sst/", one_in);
        self.node_mut(node).may_fail = true;
    }

    pub(super) fn end_rot(&self) {
        for node in self.node_ids() {
            self.disk(node).end_rot();
        }
    }

    pub(super) fn rotten_reads(&self) -> u64 {
        self.node_ids().map(|node| self.disk(node).rotten_reads()).sum()
    }

    /// Removes the capacity limit of every disk.
    pub(super) fn unlimit_disks(&self) {
        for node in self.node_ids() {
            self.disk(node).set_capacity(u64::MAX);
        }
    }

    /// Heals all faults.
    pub(super) fn heal(&mut self) {
        self.step("all is healed");
        self.world.heal();
        self.declared_lost = None;
        self.is_healed = true;
        if self.variation().overloads() {
            self.world.resize_sockets(self.variation().socket_bytes(true));
        }
        for node in self.node_ids() {
            self.resume(node);
            self.correct_rules(node);
            self.world.set_skew_ms(node, 0);
            self.disk(node).heal();
            // An operator would restart a node that has a closed shard or too low a limit.
            let needs_restart = self.node(node).has_failed_shard.get() || self.variation().overloads();
            if needs_restart && self.is_running(node) {
                self.terminate(node, false);
            }
        }
    }
}
