//! The released configuration of a node, and the function that runs one core with it.

use std::net::SocketAddr;

use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::tunables::Tunables;
use crate::base::limits::{BLOB_THRESHOLD_DEFAULT, REPAIR_FULL_INTERVAL_DEFAULT};
use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::api::monitor::MonitorConfig;
use crate::node::peer::config::ClusterConfig;
use crate::node::shared::mesh::Msg;
use crate::node::shared::settings_report::SettingsReport;
use crate::node::{Announce, Credentials, LogHandler, NodeConfig, NodeError, run_core};
use crate::rt::Rt;
use crate::rt::mesh::Port;
use crate::rt::reload::Latest;
use crate::store::CacheGrowth;
use crate::store::format::compress::Compression;
use crate::store::options::Options;

/// The settings of a node. Every core gets its own copy.
#[derive(Clone, Debug)]
pub struct Config {
    pub store: Options,
    pub shards: u16,
    pub cache_bytes: u64,
    pub table_bytes: u64,
    pub compression: Compression,
    pub listen: Vec<SocketAddr>,
    pub door: AccessPolicy,
    pub credentials: Option<Latest<Credentials>>,
    pub cluster: Option<ClusterConfig>,
}

/// Serves on this core until `Rt::stop` is raised, or a part of the node fails. Call it once on each core.
pub async fn run(
    rt: Rt,
    port: Port<Msg>,
    config: Config,
    announce: Announce,
    log_handler: impl Into<LogHandler>,
) -> Result<(), NodeError> {
    let config = NodeConfig {
        store: config.store,
        shards: config.shards,
        partitioner: Partitioner::UNGROUPED,
        cache_bytes: config.cache_bytes,
        disk: None,
        cache_growth: CacheGrowth::default(),
        table_bytes: config.table_bytes,
        compression: config.compression,
        listen: config.listen,
        access_policy: config.door,
        credentials: config.credentials,
        settings: SettingsReport::default(),
        prefix_rules: None,
        tunables: Tunables::default(),
        cluster: config.cluster.map(Into::into),
        blob_threshold: Some(BLOB_THRESHOLD_DEFAULT),
        default_level: ConsistencyLevel::Default,
        repair_full_interval: Some(REPAIR_FULL_INTERVAL_DEFAULT),
        monitor: MonitorConfig::default(),
    };
    run_core(rt, port, config, announce, log_handler).await
}
