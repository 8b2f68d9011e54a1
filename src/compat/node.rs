//! The released configuration of a node, and the function that runs one core with it.

use std::io;
use std::net::SocketAddr;

use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::tunables::Tunables;
use crate::base::limits::{BLOB_THRESHOLD_DEFAULT, REPAIR_FULL_INTERVAL_DEFAULT};
use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::api::monitor::MonitorConfig;
use crate::node::peer::config::ClusterConfig;
use crate::node::shared::error;
use crate::node::shared::mesh::Msg;
use crate::node::shared::settings_report::SettingsReport;
use crate::node::{Announce, Credentials, LogHandler, NodeConfig, run_core};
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

/// Why a core stopped serving. The process ends; the other cores have been asked to stop through `Rt::stop`.
#[derive(Debug)]
pub enum NodeError {
    /// A shard cannot be opened. `why` names the file and offset, and `kind` is the underlying I/O error, if known. The
    /// exit status is 1: an operator must investigate.
    Open { shard: u16, why: String, kind: Option<io::ErrorKind> },
    /// A metadata file of the data directory is unreadable or invalid. `why` describes the problem, and `kind` is the
    /// underlying I/O error, if known. The exit status is 1.
    File { why: String, kind: Option<io::ErrorKind> },
    /// The node cannot listen on its addresses. The exit status is 1.
    Listen(io::Error),
    /// A core can no longer poll its sockets. The exit status is 74.
    Net(io::Error),
    /// A shard has failed, usually because its log did, so writes in flight have an unknown outcome. The exit status is
    /// 74, and a restart recovers.
    Log(String),
}

impl From<error::NodeError> for NodeError {
    fn from(error: error::NodeError) -> NodeError {
        use error::NodeError as Current;
        match error {
            Current::Open { shard, why, kind } => NodeError::Open { shard, why, kind },
            Current::File { why, kind } => NodeError::File { why, kind },
            Current::LostVotes(why) | Current::OtherMembers(why) | Current::OutdatedRows(why) => {
                NodeError::File { why, kind: None }
            }
            Current::Listen(why) => NodeError::Listen(why),
            Current::Net(why) => NodeError::Net(why),
            Current::Log(why) => NodeError::Log(why),
        }
    }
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
        controls_overload: true,
        repair_full_interval: Some(REPAIR_FULL_INTERVAL_DEFAULT),
        monitor: MonitorConfig::default(),
    };
    run_core(rt, port, config, announce, log_handler).await.map_err(NodeError::from)
}
