//! The fixture of the cluster tests: nodes, usually three, and a client host in a simulated world.

use std::cell::Cell;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use crate::base::checksummed;
use crate::base::member::NodeId;
use crate::cluster::epoch::Epoch;
use crate::cluster::quorum::ChosenQuorums;
use crate::cluster::ring::{Member, Topology};
use crate::data_dir::epoch_file::{self, EpochFile};
use crate::node::NodeConfig;
use crate::node::peer::config::{AntiEntropyConfig, ClusterSettings, ReconfigOptions};
use crate::node::tests::boot::{CoreResults, Log, PORT, config, init_disk, start, until_announced};
use crate::node::tests::client::{Client, get, put, with_client};
use crate::rt::Rt;
use crate::rt::reload::Latest;
use crate::rt::resolve::AddressCache;
use crate::rt::sim::World;
use crate::wire::proof::Secret;

pub(super) const NODES: u16 = 3;
pub(crate) const NETWORK_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of the simulated host on which clients run. It is not a node.
pub(crate) const CLIENTS: u16 = 9;
pub(super) const NAMES: [&str; NODES as usize] = ["a:1", "b:1", "c:1"];
/// The indexes of the three nodes.
pub(crate) const A: u16 = 0;
pub(super) const B: u16 = 1;
pub(crate) const C: u16 = 2;
pub(super) const SHARDS: u16 = 3;
/// A wait that is long enough for handshakes, failure detection and hinted handoff to finish.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(20);

/// A simulated cluster, and a host for its clients.
pub(crate) struct TestCluster {
    pub(crate) world: World,
    pub(crate) client: Rt,
    /// The number of nodes, counted from the first, that the flags list as members. The others wait to be added.
    pub(super) members: u16,
    /// True if nodes start with `-reform`.
    pub(super) reforms: bool,
    /// The replication factor N.
    pub(super) replication_factor: usize,
    /// The default write and read quorums, W and R.
    pub(crate) quorum: u16,
    /// If true, memtables are tiny and there is no block cache, so rows are soon flushed and every read goes to the
    /// disk.
    pub(super) on_disk: bool,
    /// The anti-entropy interval, or `None` to disable anti-entropy.
    pub(super) repair_every: Option<Duration>,
    /// Overrides the default `GC_GRACE` of one hour.
    pub(super) gc_grace: Option<Duration>,
    pub(super) secret: Option<Secret>,
    /// The name and the zone of each node.
    pub(super) identities: Vec<Member>,
    /// Makes further changes to the configuration of each node that starts.
    pub(crate) adjust: Box<dyn Fn(&mut NodeConfig)>,
    pub(crate) nodes: Vec<NodeSetup>,
}

/// The settings with which one node is started, together with its log and the results of its cores.
pub(crate) struct NodeSetup {
    pub(super) uuid: Cell<u128>,
    pub(super) shards: Cell<u16>,
    pub(crate) cores: usize,
    pub(super) address_cache: AddressCache,
    pub(crate) log: Log,
    pub(super) core_results: CoreResults,
}

impl TestCluster {
    /// Creates a cluster of three nodes and initializes its disks, without starting any node.
    pub(crate) fn new(seed: u64) -> TestCluster {
        let member = |name: &str| Member { name: name.to_owned(), zone: String::new() };
        TestCluster::of(seed, NAMES.map(member).into(), SHARDS)
    }

    /// Like [`TestCluster::new`], with any nodes.
    pub(crate) fn of(seed: u64, identities: Vec<Member>, shards: u16) -> TestCluster {
        let count = identities.len() as u16;
        let world = World::new(seed);
        let client = world.boot(CLIENTS, 1).remove(0);
        let setup = |node: u16| NodeSetup {
            uuid: Cell::new(100 + u128::from(node)),
            shards: Cell::new(shards),
            cores: 1 + (seed as usize + usize::from(node)) % 2,
            address_cache: (0..count).map(|node| vec![address(node)]).collect(),
            log: Rc::default(),
            core_results: Rc::default(),
        };
        let cluster = TestCluster {
            world,
            client,
            members: count,
            reforms: false,
            replication_factor: 3,
            quorum: 1,
            on_disk: false,
            repair_every: None,
            gc_grace: None,
            secret: None,
            identities,
            adjust: Box::new(|_| ()),
            nodes: (0..count).map(setup).collect(),
        };
        for node in cluster.nodes() {
            cluster.wipe(node, cluster.setup(node).uuid.get());
        }
        cluster
    }

    /// Leaves all conditional writes and transactions to ordinary rounds. Call it after setting `adjust`.
    pub(super) fn without_fast_rounds(mut self) -> TestCluster {
        let adjust = self.adjust;
        self.adjust = Box::new(move |config| {
            adjust(config);
            config.tunables.fast_round_row_bytes_limit = 0;
        });
        self
    }

    /// Creates a cluster, starts all nodes, and waits until they have connected to each other.
    pub(crate) fn running(seed: u64) -> TestCluster {
        TestCluster::new(seed).started()
    }

    /// Starts all nodes, and waits until each reports that it is healthy.
    pub(crate) fn started(self) -> TestCluster {
        let cluster = self;
        for node in cluster.nodes() {
            cluster.boot(node);
        }
        for node in cluster.nodes() {
            cluster.wait_for_health(node, "\"status\":\"ok\"");
        }
        cluster
    }

    pub(crate) fn nodes(&self) -> Range<u16> {
        0..self.nodes.len() as u16
    }

    pub(super) fn setup(&self, node: u16) -> &NodeSetup {
        &self.nodes[usize::from(node)]
    }

    /// Kills the node, and gives it an empty data directory with this identity.
    pub(super) fn wipe(&self, node: u16, uuid: u128) {
        self.world.kill(ip_of(node));
        init_disk(&self.world, ip_of(node), self.setup(node).shards.get());
        self.setup(node).uuid.set(uuid);
    }

    pub(super) fn config(&self, node: u16) -> NodeConfig {
        let member = |node: u16| self.identities[usize::from(node)].clone();
        let setup = self.setup(node);
        let waits = node >= self.members;
        let listed = if waits { node..node + 1 } else { 0..self.members };
        for (other, Member { name, .. }) in (0..).zip(&self.identities) {
            setup.address_cache.set(setup.address_cache.enter(name), vec![address(other)]);
        }
        let topology = Topology::new(listed.map(member).collect(), self.replication_factor, 10);
        let mut config = config(setup.shards.get());
        config.store.node_uuid = setup.uuid.get();
        config.listen = vec![address(node)];
        config.store.gc_grace = self.gc_grace.unwrap_or(config.store.gc_grace);
        if self.on_disk {
            config.store.memtable_bytes = 2 << 10;
            config.cache_bytes = 0;
            config.cache_growth.bytes_max = 0;
        }
        config.cluster = Some(ClusterSettings {
            topology: topology.expect("valid members"),
            me: NodeId(if waits { 0 } else { node }),
            addresses: setup.address_cache.clone(),
            chosen_quorums: ChosenQuorums { write: Some(self.quorum), read: Some(self.quorum) },
            timeout: NETWORK_TIMEOUT,
            anti_entropy: AntiEntropyConfig {
                every: self.repair_every,
                age_min: Duration::from_secs(1),
                rows: 3,
                versions_max: 8,
            },
            gc_grace: config.store.gc_grace,
            secrets: self.secret.clone().map(|secret| Latest::new(secret.into())),
            is_move_rate_given: false,
            reconfig: ReconfigOptions {
                replication_factor: self.replication_factor as u16,
                waits,
                reforms: self.reforms,
                ..ReconfigOptions::default()
            },
        });
        (self.adjust)(&mut config);
        config
    }

    /// Starts or restarts a node, and waits until it announces that it has started.
    pub(crate) fn boot(&self, node: u16) {
        until_announced(&self.world, &self.launch(node));
    }

    /// Starts or restarts a node without waiting. The returned flag is set when the node announces that it has started.
    pub(super) fn launch(&self, node: u16) -> Rc<Cell<bool>> {
        let setup = self.setup(node);
        setup.log.borrow_mut().clear();
        let cores = self.world.boot(ip_of(node), setup.cores);
        start(cores, || self.config(node), &setup.log, &setup.core_results)
    }

    /// Asks the member `via` to take `node` back with its new directory, as `kvstore cluster replace` does.
    pub(super) fn replace_in_place(&self, via: u16, node: u16) {
        let name = &self.identities[usize::from(node)].name;
        self.request_change(via, &format!(r#"{{"replace":{{"{name}":"{name}"}},"force":true}}"#));
    }

    /// Returns the epoch that a member has stored.
    pub(super) fn stored_epoch(&self, node: u16) -> Epoch {
        let file: EpochFile = checksummed::decode(self.file(node, "EPOCH").as_bytes(), epoch_file::FORMAT).unwrap();
        file.epoch.expect("a member")
    }

    /// Shuts a node down cleanly.
    pub(super) fn stop(&self, node: u16) {
        self.world.stop(ip_of(node));
        self.world.run_for(SETTLE_TIME);
        self.world.kill(ip_of(node));
    }

    /// Kills a node, and waits until the other two have forgotten its clock. If their own clocks then differ, neither
    /// can determine which one is wrong, and both accept writes.
    pub(super) fn kill_until_clock_forgotten(&self, node: u16) {
        self.world.kill(ip_of(node));
        self.world.run_for(Duration::from_secs(61));
    }

    /// Sends one request on a new connection, and returns the response.
    pub(crate) fn request(&self, node: u16, request: &str) -> String {
        let send = async |client: &mut Client| client.request(request).await;
        with_client(&self.world, &self.client, address(node), send)
    }

    /// Like [`TestCluster::request`], but retries while the node's port is not open yet.
    pub(super) fn request_when_listening(&self, node: u16, request: &str) -> String {
        loop {
            let response = self.request(node, request);
            if response != "reset" {
                return response;
            }
            self.world.run_for(Duration::from_millis(1));
        }
    }

    /// Polls a node's `/health` until the response contains `expected`. It must do so six times in a row, because any
    /// core may respond.
    pub(super) fn wait_for_health(&self, node: u16, expected: &str) {
        let mut health = String::new();
        for _ in 0..300 {
            let mut all = true;
            for _ in 0..6 {
                health = self.request(node, &get("/health"));
                all &= health.contains(expected);
            }
            if all {
                return;
            }
            self.world.run_for(Duration::from_millis(100));
        }
        let log = self.setup(node).log.borrow();
        panic!("{}: {health} lacks {expected}; {log:#?}", self.seed());
    }

    /// Returns a metric of a node, summed over its cores.
    pub(crate) fn metric(&self, node: u16, name: &str) -> u64 {
        let metrics = self.request(node, &get("/metrics"));
        let (_, rest) = metrics.split_once(&format!("\"{name}\":")).expect("a metric");
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        digits.parse().expect("a number")
    }

    /// Deletes all hints that a node stores for its peers. The node must not be running.
    pub(super) fn lose_hints(&self, node: u16) {
        let disk = self.world.disk(ip_of(node));
        let files = disk.files().into_iter().map(|(path, _)| path);
        let hints: Vec<PathBuf> = files.filter(|path| path.starts_with("/data/hints")).collect();
        assert!(!hints.is_empty(), "{}", self.seed());
        for path in &hints {
            assert!(disk.remove(path), "{}: {path:?}", self.seed());
        }
    }

    pub(super) fn logged(&self, node: u16, part: &str) -> bool {
        let log = self.setup(node).log.borrow();
        log.iter().any(|line| line.contains(part))
    }

    /// Returns the durable content of a file in the node's data directory, or an empty string if there is none.
    pub(super) fn file(&self, node: u16, name: &str) -> String {
        let bytes = self.world.disk(ip_of(node)).read_durable(&PathBuf::from("/data").join(name));
        String::from_utf8(bytes.unwrap_or_default()).expect("text")
    }

    pub(super) fn seed(&self) -> String {
        format!("SEED={}", self.world.seed())
    }
}

pub(crate) fn put_with(query: &str, key: &str, value: &str) -> String {
    put(key, value).replace("/put ", &format!("/put?{query} "))
}

/// Creates a cluster with W = R = 2, without starting it.
pub(super) fn with_majorities(seed: u64) -> TestCluster {
    let mut cluster = TestCluster::new(seed);
    cluster.quorum = 2;
    cluster
}

/// Returns the simulated host number of a node. Hosts are numbered from 1.
pub(crate) fn ip_of(node: u16) -> u16 {
    node + 1
}

pub(crate) fn address(node: u16) -> SocketAddr {
    SocketAddr::new(World::ip(ip_of(node)), PORT)
}

pub(super) fn uuid(node: u128) -> String {
    format!("{node:032x}")
}
