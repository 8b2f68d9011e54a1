//! Configures and starts one simulated node. `TestNode` and `TestCluster` are both built on this.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::tunables::Tunables;
use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::api::monitor::MonitorConfig;
use crate::node::shared::error::NodeError;
use crate::node::shared::settings_report::SettingsReport;
use crate::node::{NodeConfig, Started, run_core};
use crate::rt::Rt;
use crate::rt::disk::DiskSettings;
use crate::rt::mesh::mesh;
use crate::rt::sim::World;
use crate::store::CacheGrowth;
use crate::store::format::compress::Compression;
use crate::store::format::initial_current;
use crate::store::options::Options;

/// The number of the simulated host of a standalone node.
pub(super) const SERVER: u16 = 1;
pub(super) const PORT: u16 = 8081;
const DATA_DIR: &str = "/data";

/// The results of the cores of a node that have exited.
pub(super) type CoreResults = Rc<RefCell<Vec<Result<(), NodeError>>>>;
/// The lines that a node has written to its log.
pub(super) type Log = Rc<RefCell<Vec<String>>>;

/// Replaces everything on the disk of `host` with an empty data directory.
pub(super) fn init_disk(world: &World, host: u16, shards: u16) {
    let disk = world.disk(host);
    for (path, _) in disk.files() {
        disk.remove(&path);
    }
    for (path, bytes) in (0..shards).map(initial_current) {
        disk.write(&Path::new(DATA_DIR).join(path), &bytes);
    }
}

/// Returns the configuration of a standalone node.
pub(in crate::node) fn config(shards: u16) -> NodeConfig {
    NodeConfig {
        store: Options {
            dir: PathBuf::from(DATA_DIR),
            shard: 0,
            node_uuid: 7,
            memtable_bytes: 1 << 20,
            l0_files_max: 4,
            keys_per_block_max: 128,
            bloom_l0: 10,
            bloom_l1: 10,
            wal_records_per_group_max: 512,
            wal_segment_bytes: 1 << 20,
            gc_grace: Duration::from_secs(3600),
        },
        shards,
        partitioner: Partitioner::UNGROUPED,
        disk: Some(DiskSettings { limits: None, commit_interval: Duration::from_millis(5) }),
        cache_bytes: 1 << 20,
        cache_growth: CacheGrowth { bytes_max: 1 << 20, node_bytes: u64::MAX },
        table_bytes: 1 << 30,
        compression: Compression::Off,
        blob_threshold: Some(4096),
        default_level: ConsistencyLevel::Default,
        controls_overload: true,
        repair_full_interval: None,
        monitor: MonitorConfig::default(),
        listen: vec![SocketAddr::new(World::ip(SERVER), PORT)],
        credentials: None,
        settings: SettingsReport::default(),
        prefix_rules: None,
        // No test has enough data to prefetch by default.
        tunables: Tunables { prefetch_entries_min: 0, prefetch_cached_bytes_min: 0, ..Tunables::default() },
        access_policy: AccessPolicy::default(),
        cluster: None,
    }
}

/// Starts a node on these cores. The returned flag is set when the node announces that it has started.
pub(super) fn start(
    cores: Vec<Rt>,
    config: impl Fn() -> NodeConfig,
    log: &Log,
    core_results: &CoreResults,
) -> Rc<Cell<bool>> {
    let announced = Rc::new(Cell::new(false));
    core_results.borrow_mut().clear();
    let ports = mesh(cores.len());
    for (rt, port) in cores.into_iter().zip(ports) {
        let log = Rc::clone(log);
        let core_results = Rc::clone(core_results);
        let flag = Rc::clone(&announced);
        let announce = move |_: &Started| assert!(!flag.replace(true), "announced once");
        let log = Rc::new(move |text: &str| log.borrow_mut().push(text.to_owned()));
        let node = run_core(rt.clone(), port, config(), Box::new(announce), log);
        rt.spawn(async move {
            let result = node.await;
            core_results.borrow_mut().push(result);
        });
    }
    announced
}

pub(super) fn until_announced(world: &World, announced: &Cell<bool>) {
    for _ in 0..10_000 {
        world.run_for(Duration::from_millis(1));
        if announced.get() {
            return;
        }
    }
    panic!("SEED={}: a node did not start", world.seed());
}
