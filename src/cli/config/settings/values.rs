//! Pure. The values of all settings.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::{BadValue, Join, SETTINGS, Setting, Source, TokenSource};
use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::partitioner::Partitioner;
use crate::cli::config::tls_settings::TlsSettings;
use crate::cluster::quorum::ChosenQuorums;
use crate::cluster::ring::zone_replicas::ZoneReplicas;
use crate::node::api::monitor::LoggedRequests;
use crate::node::api::monitor::proxies::TrustedProxies;
use crate::rt::disk::DiskLimits;
use crate::rt::linux::Backend;
use crate::store::format::compress::Compression;

/// The validated settings of the process, in the units that the code uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub port: u16,
    pub peers: Vec<String>,
    /// The `host:port` at which the other members reach this node. If `None`, it is derived from `peers`.
    pub advertise: Option<String>,
    pub join: Join,
    /// If true, the members in `peers` replace the cluster's stored configuration at this start.
    pub reform: bool,
    /// The limit on streaming during a membership change, in bytes per second.
    pub move_rate: u64,
    pub cluster_secret: Option<String>,
    pub cluster_secret_file: Option<String>,
    /// The tokens that allow clients to read and write.
    pub token: TokenSource,
    /// The tokens that allow only reads.
    pub read_token: TokenSource,
    /// The tokens that also allow membership changes.
    pub admin_token: TokenSource,
    pub prefix_rules_file: Option<String>,
    /// The window of history for keys without a rule for it. Zero is off.
    pub history: Duration,
    pub tls: TlsSettings,
    /// The data directory as the user wrote it, because the banner prints it.
    pub dir: String,
    pub listen: Vec<IpAddr>,
    pub host_names: Vec<String>,
    /// The allowed CORS origins, in the form in which browsers send them in `Origin`.
    pub origins: Vec<String>,
    pub insecure_no_auth: bool,
    /// The nodes that client commands contact, not yet parsed. A node does not use this setting.
    pub url: Option<String>,
    /// The number of shards. If `None`, a new directory gets one for each serving core.
    pub shards: Option<u16>,
    /// If `None`, an existing directory keeps its separator, and a new one has none.
    pub group_separator: Option<Partitioner>,
    /// The number of serving cores. If `None`, there is one for each available CPU, within the CPU quota.
    pub cores: Option<usize>,
    /// True if there may be more cores than CPUs.
    pub shares_cpus: bool,
    /// The memory limit in bytes. If `None`, it is derived from the memory of the host or control group.
    pub memory_limit: Option<u64>,
    pub memtable_bytes: u64,
    pub l0_files_max: usize,
    pub keys_per_block_max: usize,
    /// The upper bound for the block caches of all cores together.
    pub cache_bytes: Option<u64>,
    /// The compression of blob files and tables.
    pub compression: Compression,
    pub gc_grace: Duration,
    pub schedules_disk: bool,
    /// `None` if the limit of the disk is to be estimated.
    pub disk_limits: Option<DiskLimits>,
    pub controls_overload: bool,
    pub wal_commit_interval: Duration,
    pub wal_records_per_group_max: usize,
    pub virtual_nodes: u32,
    /// The (member, zone) pairs.
    pub zones: Vec<(String, String)>,
    /// The (member, token name) pairs. Other members have their own names.
    pub token_names: Vec<(String, String)>,
    pub replication_factor: u32,
    pub quorums: ChosenQuorums,
    pub network_timeout: Duration,
    /// The pause between anti-entropy passes. Zero disables anti-entropy.
    pub repair_interval: Duration,
    /// The interval between full anti-entropy passes. With zero, they begin only on request.
    pub repair_full_interval: Duration,
    pub batch_concurrency: usize,
    pub bloom_l0: u64,
    pub bloom_l1: u64,
    /// The I/O backend. `None` selects io_uring if it is available, and epoll otherwise.
    pub io_backend: Option<Backend>,
    /// The length from which values are stored in blob files. `None` keeps all values in tables.
    pub blob_threshold: Option<usize>,
    /// The duration from which a request is logged as slow, or `None` to log none.
    pub slow_request: Option<Duration>,
    pub logged_requests: LoggedRequests,
    pub request_log_bytes: u64,
    pub trusted_proxies: TrustedProxies,
    /// The consistency level of requests that name none. `ConsistencyLevel::Default` leaves that to W and R.
    pub default_level: ConsistencyLevel,
    /// The replicas of each zone, if they were chosen.
    pub zone_replicas: Option<ZoneReplicas>,
    /// The source of each setting, by the name of its environment variable. A setting without an entry has its default.
    pub sources: BTreeMap<&'static str, Source>,
    /// The value of each setting that was given, as it was written.
    pub texts: BTreeMap<&'static str, String>,
}

impl Settings {
    /// Returns the default settings.
    pub(crate) fn defaults() -> Settings {
        let mut settings = Settings::default();
        for row in SETTINGS.iter().filter(|row| !row.default.is_empty()) {
            (row.set)(&mut settings, row.default).expect("every default is a valid value, as a test checks");
        }
        settings
    }

    /// Parses and stores the value of one setting. Sources must be applied in order of increasing precedence.
    pub(crate) fn apply(&mut self, row: &Setting, value: &str, source: Source) -> Result<(), BadValue> {
        match (row.set)(self, value) {
            Ok(()) => {
                self.sources.insert(row.env, source);
                self.texts.insert(row.env, value.to_owned());
                Ok(())
            }
            Err(allowed) => Err(BadValue { setting: row.env, source, value: value.to_string(), allowed }),
        }
    }

    /// Returns the source of the setting named `env`.
    pub(crate) fn source(&self, env: &str) -> Source {
        self.sources.get(env).cloned().unwrap_or(Source::Default)
    }
}
