//! The server. Each core runs one event loop, which connects client and peer connections to the shards.
//!
//! Read the submodules in the order of this table. A submodule may use only those in its "may name" column, so those
//! in one row do not know each other. `tests/tidy` checks the code against it, as against the table in `src/lib.rs`.
//!
//! ```text
//! | modules     | may name                              | pure | what they are
//! | shared      |                                       |      | counters, failures, the log, memory and tasks
//! | messages    | shared                                |      | what parts and cores send each other, and addresses
//! | shards peer | shared messages                       |      | the node's own data; the links to other members
//! | core        | shared messages shards peer           |      | what is lent to each part
//! | coordinator replica watch admin repair reconfig | shared messages shards peer core | | the parts
//! | router      | shared messages peer core coordinator watch admin repair reconfig | | connects the parts
//! | api         | shared messages peer core coordinator watch admin | | the HTTP API
//! | event_loop  | shared messages shards peer core coordinator replica watch admin repair reconfig router api | | the loop
//! ```
//!
//! The parts are:
//!
//! - `coordinator` runs the requests of clients over shards and replicas, and `replica` serves those of other members.
//! - `watch` follows keys and prefixes.
//! - `admin` makes backups, and reports the status of the node and the cluster.
//! - `repair` does hinted handoff and anti-entropy, and repairs corruption.
//! - `reconfig` changes the membership.
//!
//! Every core has its own sockets, HTTP server, parts and shards. Requests and rows pass between cores only as
//! messages, through the mesh. What must hold for the whole node is shared through types of `rt`, behind an atomic or a
//! lock: for example the rates of tokens, the memory budget of requests, and the content of reloaded files.
//!
//! docs/architecture.md follows a PUT and a GET through these modules.
//!
//! # Startup
//!
//! 1. Each core opens its shards, and waits until all cores have done so. No connection is accepted before that.
//! 2. The cores bind their sockets and probe the other members. Clients wait meanwhile.
//! 3. The cores serve clients, and core 0 announces the node.
//!
//! # Shutdown
//!
//! The first four steps take at most `SHUTDOWN_GRACE`:
//!
//! 1. Respond with `Connection: close` for a moment, and then stop listening.
//! 2. Refuse requests from other members.
//! 3. Wait until every core has got this far, because the cores need each other's shards.
//! 4. Wait until everything that was sent to other members is answered or stored as a hint.
//! 5. Close the links and the stores, which write what they have accepted and seal their logs.
//!
//! # Invariants
//!
//! - Requests and rows pass between cores only through the mesh.
//! - A request is validated completely before any part of it is executed.
//! - Success is reported only when the log is on stable storage.
//! - Every queue is bounded, and a request that finds a queue full gets `503`. Reads and scans first wait their turn.
//!
//! TLS is handled below this module, in `rt::net::Net`. The replication logic is in `crate::cluster`, and is described
//! in docs/internals/replication.md.

mod admin;
pub mod api;
mod coordinator;
mod core;
mod event_loop;
pub(crate) mod messages;
pub(crate) mod peer;
mod reconfig;
mod repair;
mod replica;
mod router;
mod shards;
pub(crate) mod shared;

#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod watch;

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use self::admin::Admin;
use self::admin::backup::update_backup_gauges;
use self::api::auth::access_policy::AccessPolicy;
use self::api::monitor::MonitorConfig;
use self::api::prefix_rules::PrefixRules;
use self::coordinator::Coordinator;
use self::core::{ClusterState, Core, trusted_time};
use self::event_loop::EventLoop;
use self::event_loop::start::{broadcast_drained, load_cluster_state, open_shards, wait_for_all_cores};
use self::messages::mesh::{Msg, MsgKind, broadcast};
use self::peer::clock_bound;
use self::peer::clock_bound::ClockWriter;
use self::peer::config::ClusterSettings;
use self::peer::link::accept::LocalIdentity;
use self::peer::link::peers::Peers;
use self::peer::membership::Membership;
use self::peer::purging::Purging;
use self::reconfig::Reconfig;
use self::repair::ReplicaRepair;
use self::router::Router;
use self::shards::Shards;
use self::shards::owners::ShardMap;
use self::shared::error;
use self::shared::logging::Logger;
use self::shared::settings_report::SettingsReport;
use self::watch::Watches;
use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::TOMBSTONE_AGE_MIN;
use crate::base::limits::tunables::Tunables;
use crate::base::version::ORIGIN_CORE_BITS;
use crate::data_dir::BadFile;
use crate::rt::Rt;
use crate::rt::disk::DiskSettings;
use crate::rt::mesh::Port;
use crate::rt::reload::Latest;
use crate::store::CacheGrowth;
use crate::store::format::compress::Compression;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};
use crate::wire::key_groups::topology_text;

pub(crate) use self::event_loop::credentials::Credentials;
#[cfg(test)]
pub(crate) use self::repair::hint_log::{HintLog, Pending};
pub(crate) use self::shared::logging::LogHandler;
pub(crate) use crate::node::messages::opened_shards::Started;

/// The settings of a node. Every core gets its own copy.
#[derive(Clone, Debug)]
pub(crate) struct NodeConfig {
    /// The settings of every shard. The field `shard` is filled in for each.
    pub store: Options,
    /// The number of shards in the data directory, fixed when it was created.
    pub shards: u16,
    /// How the data directory places keys.
    pub partitioner: Partitioner,
    /// The size that each core's block cache may have even if the machine is short of memory, in bytes.
    pub cache_bytes: u64,
    pub cache_growth: CacheGrowth,
    /// Each core's ceiling, in bytes, for its table indexes, its Bloom filters and the base size of its cache.
    pub table_bytes: u64,
    /// The compression of blob files and tables.
    pub compression: Compression,
    /// The length from which values are stored in blob files, or `None` to keep all values in tables.
    pub blob_threshold: Option<usize>,
    /// `None` if the disk scheduler is off.
    pub disk: Option<DiskSettings>,
    /// False if only the fixed limits refuse requests.
    pub controls_overload: bool,
    pub tunables: Tunables,
    /// The consistency level of requests that name none.
    pub default_level: ConsistencyLevel,
    /// The interval between full anti-entropy passes, or `None` if they begin only on request.
    pub repair_full_interval: Option<Duration>,
    /// The addresses on which every core listens.
    pub listen: Vec<SocketAddr>,
    /// The access policy of the client API.
    pub access_policy: AccessPolicy,
    /// What is logged about requests.
    pub monitor: MonitorConfig,
    /// The TLS settings, and the tokens that replace those of the access policy. They can be reloaded.
    pub credentials: Option<Latest<Credentials>>,
    /// The rules of `PREFIX_RULES_FILE`, which can be reloaded, together with `HISTORY`.
    pub prefix_rules: Option<Latest<PrefixRules>>,
    /// The settings of this start, for `/config`.
    pub settings: SettingsReport,
    /// The cluster of which this node is a member, or `None` for a standalone node.
    pub cluster: Option<ClusterSettings>,
}

/// Called on core 0, once, when all shards of all cores are open and every core accepts connections.
pub(crate) type Announce = Box<dyn FnOnce(&Started)>;

/// Serves on this core until `Rt::stop` is raised, or a part of the node fails (which raises it).
///
/// Called once on each core, with that core's end of the mesh. `announce` is used only on core 0. `log_handler`
/// receives occasional log lines for the operator: corrupt data, a failed log, peers that go down and come back.
pub(crate) async fn run_core(
    rt: Rt,
    port: Port<Msg>,
    config: NodeConfig,
    announce: Announce,
    log_handler: impl Into<LogHandler>,
) -> Result<(), error::NodeError> {
    let logger = Logger::new(&rt, log_handler.into());
    if let Some(settings) = config.disk {
        rt.disk().turn_on(settings);
    }
    let shared = Shared::new(&rt, shared_config(&config), logger.warnings());
    shared.set_partitioner(config.partitioner);
    // Nothing is dropped by its age until the trusted time is loaded.
    shared.set_trusted_lead_ms(i64::MIN);
    shared.table_memory.let_cache_grow(config.cache_growth, config.shards).await;
    let owners = ShardMap::new(config.shards, port.cores());
    let dir = config.store.dir.clone();
    let node = config.cluster.as_ref().map_or(0, |cluster| u32::from(cluster.me.0));
    let origin = node << ORIGIN_CORE_BITS | rt.core() as u32;
    let shards = Shards::new(&rt, dir.clone(), owners, &shared, port, origin, logger);
    let cluster = config.cluster.as_ref().map(|cluster| {
        let identity = LocalIdentity {
            node_uuid: config.store.node_uuid,
            cores: shards.port.cores() as u16,
            shards: config.shards,
            partitioner: config.partitioner,
            fields: topology_text(config.partitioner, cluster.topology.fields()),
        };
        let cluster = Rc::new(cluster.clone());
        let logger = shards.logger.clone();
        let mut peers = Peers::new(&rt, &cluster, identity, logger.clone());
        peers.requests_max = config.tunables.peer_requests_max;
        let members = Membership::new(&peers, config.default_level, &dir, logger);
        Box::new(ClusterState { members, peers, clock_writer: ClockWriter::new(&dir), purging: Purging::default() })
    });
    let core = Core::new(shards, cluster);
    let repair = ReplicaRepair::start(&core, config.repair_full_interval);
    let mut coordinator = Coordinator::new(&core, config.controls_overload);
    coordinator.keep_history(&core, config.prefix_rules.as_ref().map(|rules| rules.get().history).unwrap_or_default());
    let admin = Admin::new(rt.now(), config.settings.clone());
    let watches = Watches::new(&core);
    let mut router = Router { core, coordinator, admin, watches, repair, reconfig: Reconfig::new() };
    let served = serve(&rt, &mut router, config, announce).await;
    if served.is_err() {
        rt.stop().raise();
        // The other cores must not wait for this core's unfinished work.
        broadcast_drained(&mut router.core.shards);
    } else {
        router.tick(rt.now());
        router.core.trusted_time.save(&router.core.shards).await;
    }
    if let Some(cluster) = &mut router.core.cluster {
        if served.is_ok() {
            let wall_ms = router.core.shards.wall_ms;
            let reached = router.core.shards.clock.current();
            cluster.clock_writer.lower(&cluster.members, &cluster.peers, wall_ms, reached).await;
        }
        for hints in &router.repair.hints {
            hints.log().close().await;
        }
    }
    for store in router.core.shards.take_stores() {
        store.close().await;
    }
    served
}

fn shared_config(config: &NodeConfig) -> SharedConfig {
    SharedConfig {
        cache_bytes: config.cache_bytes,
        table_bytes_max: config.table_bytes,
        compression: config.compression,
        blob_threshold: config.blob_threshold,
        queues_use_request_memory: true,
        tombstone_age_min: TOMBSTONE_AGE_MIN,
        shards_on_disk: config.shards,
        tunables: config.tunables,
        filters_prefixes: true,
    }
}

async fn serve(rt: &Rt, router: &mut Router, config: NodeConfig, announce: Announce) -> Result<(), error::NodeError> {
    let clock_floor = load_cluster_state(rt, &mut router.core, &mut router.reconfig, &config.store).await?;
    let mut found = open_shards(rt, &mut router.core, &mut router.repair, &config.store, clock_floor).await?;
    if rt.core() == 0 {
        update_backup_gauges(rt, &config.store.dir, &router.core.shards.counters).await;
    }
    let Some(early) = wait_for_all_cores(rt, &mut router.core, &mut found).await else {
        broadcast_drained(&mut router.core.shards);
        return Ok(());
    };
    if rt.core() == 0 && found.open == 0 && !router.core.replicas().has_others() {
        return Err(event_loop::start::no_open_shard_error(&router.core.shards));
    }
    if rt.core() == 0 {
        event_loop::start::persist_startup_state(&mut router.core, &router.reconfig, &found).await?;
        event_loop::start::load_purge_state(rt, &mut router.core, &found).await?;
        clock_bound::wait_for_wall_clock(rt, clock_floor).await;
        let clock = trusted_time::load(&router.core.shards, found.newest).await;
        broadcast(rt, &mut router.core.shards.port, || MsgKind::Listen { clock: Box::new(clock.clone()) });
        router.core.trusted_time.start(&router.core.shards, clock);
    }
    let net = rt.net(&config.listen).map_err(error::NodeError::Listen)?;
    let net = net.with_tls(config.credentials.as_ref().and_then(|credentials| credentials.get().tls));
    rt.spawn(Rc::clone(&router.core.shards.warmer).run(rt.clone()));
    let announce = (announce, found.started());
    let mut event_loop = EventLoop::new(rt, net, router, config.access_policy, config.monitor, early, announce);
    event_loop.credentials = config.credentials;
    event_loop.prefix_rules = config.prefix_rules;
    event_loop.serve().await.map_err(error::NodeError::Net)?;
    match event_loop.fault.take() {
        Some(why) => Err(error::NodeError::Log(why)),
        None => Ok(()),
    }
}

impl From<BadFile> for error::NodeError {
    fn from(bad: BadFile) -> error::NodeError {
        let BadFile { why, kind } = bad;
        error::NodeError::File { why, kind }
    }
}
