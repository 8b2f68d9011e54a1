//! Pure. The table of all settings, with the flag, environment variable, default, parser and help text of each.
//!
//! A flag overrides the environment, which overrides `.env`, which overrides the default.
//!
//! The help and the error messages are generated from the table, and a test compares docs/configuration.md with it. An
//! invalid value is rejected even if a source of higher precedence overrides it, because it would otherwise cause a
//! failure later, when the override is removed. Checks that involve several settings, such as a quorum above the
//! replication factor, are in [`crate::cli::config::cluster`].

use std::fmt;

use super::addresses::{addresses, host_names, one_peer, origins, peers, token_names, trusted_proxies, zones};
use super::join::join;
use super::parse::{
    blob_threshold, boolean, compression, consistency, disk_limits, duration, integer, io_backend, logged_requests,
    path, size, slow_request, token,
};
use super::tls_settings;
use crate::base::history::windows::{WINDOW_FORMS, parse_window};
use crate::base::limits::SHARDS_MAX;
use crate::cluster::ring::zone_replicas::ZoneReplicas;

pub(in crate::cli) mod groups;
pub(super) mod values;

pub(crate) use super::join::Join;

/// The source of one kind of token: a single token or a file. At most one of the two may be set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TokenSource {
    pub value: Option<String>,
    /// The path of a file with one token per line.
    pub file: Option<String>,
}

impl TokenSource {
    #[must_use]
    pub(crate) fn is_set(&self) -> bool {
        self.value.is_some() || self.file.is_some()
    }
}

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Default,
    File { path: String, line: usize },
    Environment,
    Flag(&'static str),
}

/// The definition of one setting: a row of [`SETTINGS`].
pub struct Setting {
    /// The name in the environment and in `.env`.
    pub env: &'static str,
    /// The name on the command line, without the dash.
    pub flag: Option<&'static str>,
    /// The default value. If it is empty, the setting is unset or derived at startup, as `help` describes.
    pub default: &'static str,
    pub help: &'static str,
    /// Parses and stores a value. The error describes the allowed values.
    set: fn(&mut values::Settings, &str) -> Result<(), String>,
}

/// The settings whose values are never printed, not even in an error about them.
pub(super) const SECRETS: [&str; 4] = ["CLUSTER_SECRET", "ADMIN_TOKEN", "CLIENT_TOKEN", "CLIENT_READ_TOKEN"];
/// An error shows at most this many characters of an invalid value.
const VALUE_CHARS_SHOWN: usize = 200;

/// An invalid value of a setting.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BadValue {
    pub setting: &'static str,
    pub source: Source,
    pub value: String,
    /// A description of the allowed values.
    pub allowed: String,
}

/// All settings. A new one must also be named in a group of the help text.
pub const SETTINGS: &[Setting] = &[
    Setting {
        env: "NET_PORT",
        flag: Some("port"),
        default: "8081",
        help: "TCP port clients connect to",
        set: |settings, text| store_valid(&mut settings.port, integer(text, 1..=65535)),
    },
    Setting {
        env: "KVSTORE_PEERS",
        flag: Some("peers"),
        default: "",
        help: "cluster members as host:port, separated by commas; the list may include this node",
        set: |settings, text| store_valid(&mut settings.peers, peers(text)),
    },
    Setting {
        env: "KVSTORE_ADVERTISE",
        flag: Some("advertise"),
        default: "",
        help: "this node's host:port as the other members list it in -peers; default: its entry in -peers, or localhost:port",
        set: |settings, text| store_valid(&mut settings.advertise, one_peer(text)),
    },
    Setting {
        env: "KVSTORE_JOIN",
        flag: Some("join"),
        default: "false",
        help: "for a node that is not in -peers: true waits for kvstore cluster add, auto asks the members in -peers to add it",
        set: |settings, text| store_valid(&mut settings.join, join(text)),
    },
    Setting {
        env: "KVSTORE_REFORM",
        flag: Some("reform"),
        default: "false",
        help: "after the loss of half of the members or their disks, form a cluster of those in -peers; set for one start of each of them",
        set: |settings, text| store_valid(&mut settings.reform, boolean(text)),
    },
    Setting {
        env: "MOVE_RATE",
        flag: None,
        default: "64MB",
        help: "maximum data per second that a node streams during a membership change; for an empty member, only if set",
        set: |settings, text| store_valid(&mut settings.move_rate, size(text, 1 << 10, 1 << 40)),
    },
    Setting {
        env: "CLUSTER_SECRET",
        flag: None,
        default: "",
        help: "secret shared by all members, at least 16 bytes; without it anyone who reaches the port can join as a member",
        set: |settings, text| {
            store_valid(&mut settings.cluster_secret, Ok(Some(text.to_string()).filter(|secret| !secret.is_empty())))
        },
    },
    Setting {
        env: "CLUSTER_SECRET_FILE",
        flag: None,
        default: "",
        help: "alternative to CLUSTER_SECRET: a file with one secret per line; the node offers the first and accepts all",
        set: |settings, text| store_valid(&mut settings.cluster_secret_file, path(text).map(Some)),
    },
    Setting {
        env: "CLIENT_TOKEN",
        flag: None,
        default: "",
        help: "token that clients must send (Authorization: Bearer ..), at least 16 characters; without one anyone who reaches the port has full access",
        set: |settings, text| store_valid(&mut settings.token.value, token(text).map(Some)),
    },
    Setting {
        env: "CLIENT_TOKEN_FILE",
        flag: None,
        default: "",
        help: "alternative to CLIENT_TOKEN: a file with one valid token per line, readable only by owner and group",
        set: |settings, text| store_valid(&mut settings.token.file, path(text).map(Some)),
    },
    Setting {
        env: "CLIENT_READ_TOKEN",
        flag: None,
        default: "",
        help: "token that allows only reads",
        set: |settings, text| store_valid(&mut settings.read_token.value, token(text).map(Some)),
    },
    Setting {
        env: "CLIENT_READ_TOKEN_FILE",
        flag: None,
        default: "",
        help: "alternative to CLIENT_READ_TOKEN: a file with one token per line",
        set: |settings, text| store_valid(&mut settings.read_token.file, path(text).map(Some)),
    },
    Setting {
        env: "ADMIN_TOKEN",
        flag: None,
        default: "",
        help: "token that allows reads, writes and membership changes; with CLIENT_TOKEN, these changes need it",
        set: |settings, text| store_valid(&mut settings.admin_token.value, token(text).map(Some)),
    },
    Setting {
        env: "ADMIN_TOKEN_FILE",
        flag: None,
        default: "",
        help: "alternative to ADMIN_TOKEN: a file with one token per line",
        set: |settings, text| store_valid(&mut settings.admin_token.file, path(text).map(Some)),
    },
    Setting {
        env: "HISTORY",
        flag: None,
        default: "off",
        help: "how long overwritten and deleted values stay readable, such as 24h or 7d",
        set: |settings, text| store_valid(&mut settings.history, parse_window(text).ok_or_else(|| WINDOW_FORMS.into())),
    },
    Setting {
        env: "PREFIX_RULES_FILE",
        flag: None,
        default: "",
        help: "file of defaults for the keys with a prefix, in lines such as: prefix=cache/ ttl=30d consistency=one",
        set: |settings, text| store_valid(&mut settings.prefix_rules_file, path(text).map(Some)),
    },
    Setting {
        env: "TLS_MODE",
        flag: None,
        default: "off",
        help: "TLS for clients and members: off, offer (TLS and plain HTTP on one port) or require",
        set: |settings, text| store_valid(&mut settings.tls.mode, tls_settings::mode(text)),
    },
    Setting {
        env: "TLS_CERT_FILE",
        flag: None,
        default: "",
        help: "this node's certificate in PEM, followed by any intermediate certificates",
        set: |settings, text| store_valid(&mut settings.tls.certificate, path(text).map(Some)),
    },
    Setting {
        env: "TLS_KEY_FILE",
        flag: None,
        default: "",
        help: "this node's private key in PEM; only its owner and group may read it",
        set: |settings, text| store_valid(&mut settings.tls.key, path(text).map(Some)),
    },
    Setting {
        env: "TLS_CA_FILE",
        flag: None,
        default: "",
        help: "CA certificates in PEM, with which members and commands verify a node's certificate",
        set: |settings, text| store_valid(&mut settings.tls.authorities, path(text).map(Some)),
    },
    Setting {
        env: "KVSTORE_DIR",
        flag: Some("dir"),
        default: "./data/node1",
        help: "data directory; created when missing",
        set: |settings, text| store_valid(&mut settings.dir, path(text)),
    },
    Setting {
        env: "NET_LISTEN",
        flag: Some("listen"),
        default: "localhost",
        help: "addresses to listen on, separated by commas; non-loopback ones need CLIENT_TOKEN and TLS_MODE, or -insecure-no-auth",
        set: |settings, text| store_valid(&mut settings.listen, addresses(text)),
    },
    Setting {
        env: "NET_HOST_NAMES",
        flag: Some("host-names"),
        default: "",
        help: "host names clients may use for this node besides localhost, IP addresses and the name in -advertise, separated by commas",
        set: |settings, text| store_valid(&mut settings.host_names, host_names(text)),
    },
    Setting {
        env: "CORS_ORIGINS",
        flag: Some("cors-origins"),
        default: "",
        help: "origins whose web pages may call the API (CORS), such as https://app.example, separated by commas",
        set: |settings, text| store_valid(&mut settings.origins, origins(text)),
    },
    Setting {
        env: "KVSTORE_SHARDS",
        flag: Some("shards"),
        default: "",
        help: "number of shards of a new data directory, fixed at its creation; default: one per serving core",
        set: |settings, text| store_valid(&mut settings.shards, integer(text, 1..=u64::from(SHARDS_MAX)).map(Some)),
    },
    Setting {
        env: "KEY_GROUP_SEPARATOR",
        flag: Some("group-separator"),
        default: "",
        help: "keys that are equal up to this text, such as ::, are stored together; fixed when a data directory is created",
        set: |settings, text| store_valid(&mut settings.group_separator, text.parse().map(Some)),
    },
    Setting {
        env: "KVSTORE_CORES",
        flag: Some("cores"),
        default: "",
        help: "number of serving cores; default: all CPUs available to the process, within its CPU quota",
        set: |settings, text| store_valid(&mut settings.cores, integer(text, 1..=1024).map(Some)),
    },
    Setting {
        env: "KVSTORE_SHARED_CPUS",
        flag: None,
        default: "false",
        help: "allow more KVSTORE_CORES than CPUs, to measure the overhead of many cores; this is never faster",
        set: |settings, text| store_valid(&mut settings.shares_cpus, boolean(text)),
    },
    Setting {
        env: "IO_BACKEND",
        flag: None,
        default: "auto",
        help: "io_uring, epoll, or auto, which uses io_uring if the host allows it",
        set: |settings, text| store_valid(&mut settings.io_backend, io_backend(text)),
    },
    Setting {
        env: "DISK_SCHEDULER",
        flag: None,
        default: "true",
        help: "find the limit of a slow disk, and let requests go before background work",
        set: |settings, text| store_valid(&mut settings.schedules_disk, boolean(text)),
    },
    Setting {
        env: "DISK_LIMITS",
        flag: None,
        default: "auto",
        help: "operations and bytes that the disk allows per second, such as 3000,125MB; auto estimates them",
        set: |settings, text| store_valid(&mut settings.disk_limits, disk_limits(text)),
    },
    Setting {
        env: "OVERLOAD_CONTROL",
        flag: None,
        default: "true",
        help: "refuse requests that would queue until their clients give up; false leaves only the fixed limits",
        set: |settings, text| store_valid(&mut settings.controls_overload, boolean(text)),
    },
    Setting {
        env: "MEMORY_LIMIT",
        flag: Some("memory-limit"),
        default: "",
        help: "memory limit of the node; default: three quarters of the host's memory, or the cgroup limit less a reserve",
        set: |settings, text| store_valid(&mut settings.memory_limit, size(text, 1 << 20, 1 << 50).map(Some)),
    },
    Setting {
        env: "MEMTABLE_SIZE",
        flag: None,
        default: "64MB",
        help: "size at which a shard's memtable is flushed to a table",
        set: |settings, text| store_valid(&mut settings.memtable_bytes, size(text, 64 << 10, 1 << 30)),
    },
    Setting {
        env: "MAX_L0_FILES",
        flag: None,
        default: "4",
        help: "number of level 0 tables that triggers a compaction",
        set: |settings, text| store_valid(&mut settings.l0_files_max, integer(text, 1..=1000)),
    },
    Setting {
        env: "SPARSE_INDEX_INTERVAL",
        flag: None,
        default: "128",
        help: "maximum number of keys per entry of a table's index",
        set: |settings, text| store_valid(&mut settings.keys_per_block_max, integer(text, 1..=4096)),
    },
    Setting {
        env: "CACHE_SIZE",
        flag: None,
        default: "",
        help: "upper bound for the node's block cache; default: the memory that nothing else is using",
        set: |settings, text| store_valid(&mut settings.cache_bytes, size(text, 1 << 20, 1 << 40).map(Some)),
    },
    Setting {
        env: "COMPRESSION",
        flag: None,
        default: "lz4",
        help: "compression of stored data: lz4 or off; kvstore compact converts existing files",
        set: |settings, text| store_valid(&mut settings.compression, compression(text)),
    },
    Setting {
        env: "BLOB_THRESHOLD",
        flag: None,
        default: "4KB",
        help: "size from which a value is stored in a blob file, which compactions do not rewrite; off moves all values back into tables",
        set: |settings, text| store_valid(&mut settings.blob_threshold, blob_threshold(text)),
    },
    Setting {
        env: "GC_GRACE",
        flag: None,
        default: "240h",
        help: "minimum age at which a tombstone (the record of a deletion) is purged",
        set: |settings, text| {
            store_valid(&mut settings.gc_grace, duration(text, 0, 100 * 365 * 24 * 3_600_000, "240h"))
        },
    },
    Setting {
        env: "WAL_COMMIT_INTERVAL",
        flag: None,
        default: "5ms",
        help: "longest wait between two syncs of a log, up to 10ms; only while the disk is at its limit",
        set: |settings, text| store_valid(&mut settings.wal_commit_interval, duration(text, 0, 1000, "5ms")),
    },
    Setting {
        env: "WAL_MAX_BATCH_SIZE",
        flag: None,
        default: "512",
        help: "maximum number of writes in one group commit of the write-ahead log",
        set: |settings, text| store_valid(&mut settings.wal_records_per_group_max, integer(text, 1..=65536)),
    },
    Setting {
        env: "CLUSTER_VIRTUAL_NODES",
        flag: None,
        default: "10",
        help: "number of virtual nodes (positions on the hash ring) per member",
        set: |settings, text| store_valid(&mut settings.virtual_nodes, integer(text, 1..=1024)),
    },
    Setting {
        env: "CLUSTER_ZONES",
        flag: None,
        default: "",
        help: "failure zone of each member in -peers, such as localhost:8081=a,localhost:8082=b; a key's replicas are spread over the zones; must be the same on all members",
        set: |settings, text| store_valid(&mut settings.zones, zones(text)),
    },
    Setting {
        env: "CLUSTER_PLACES",
        flag: None,
        default: "",
        help: "names that place members on the ring instead of their own, when a cluster is formed or reformed",
        set: |settings, text| store_valid(&mut settings.token_names, token_names(text)),
    },
    Setting {
        env: "CLUSTER_REPLICATION_FACTOR",
        flag: None,
        default: "3",
        help: "number of replicas of each key (N); capped at the number of members",
        set: |settings, text| store_valid(&mut settings.replication_factor, integer(text, 1..=255)),
    },
    Setting {
        env: "CLUSTER_REPLICAS",
        flag: None,
        default: "",
        help: "replicas of each key in each zone, such as east:3,west:3, which add up to N; must be the same on all members",
        set: |settings, text| store_valid(&mut settings.zone_replicas, ZoneReplicas::parse(text).map(Some)),
    },
    Setting {
        env: "CLUSTER_CONSISTENCY",
        flag: Some("consistency"),
        default: "",
        help: "level of requests that name none, instead of W and R: one, quorum, all, or local_quorum for a majority in this node's zone",
        set: |settings, text| store_valid(&mut settings.default_level, consistency(text)),
    },
    Setting {
        env: "CLUSTER_WRITE_QUORUM",
        flag: None,
        default: "",
        help: "number of replicas that must store a write before it is acknowledged (W); by default a majority",
        set: |settings, text| store_valid(&mut settings.quorums.write, integer(text, 1..=255).map(Some)),
    },
    Setting {
        env: "CLUSTER_READ_QUORUM",
        flag: None,
        default: "",
        help: "number of replicas that must answer a read (R); by default a majority",
        set: |settings, text| store_valid(&mut settings.quorums.read, integer(text, 1..=255).map(Some)),
    },
    Setting {
        env: "NETWORK_TIMEOUT",
        flag: None,
        default: "2s",
        help: "timeout for requests to other nodes",
        set: |settings, text| store_valid(&mut settings.network_timeout, duration(text, 1, 600_000, "2s")),
    },
    Setting {
        env: "REPAIR_INTERVAL",
        flag: None,
        default: "1h",
        help: "pause between anti-entropy repair passes; 0s disables them, and deleted keys can then reappear",
        set: |settings, text| store_valid(&mut settings.repair_interval, duration(text, 0, 7 * 24 * 3_600_000, "1h")),
    },
    Setting {
        env: "REPAIR_FULL_INTERVAL",
        flag: None,
        default: "168h",
        help: "interval of the anti-entropy passes that read all rows; 0s leaves them to kvstore repair",
        set: |settings, text| {
            store_valid(&mut settings.repair_full_interval, duration(text, 0, 365 * 24 * 3_600_000, "168h"))
        },
    },
    Setting {
        env: "SLOW_REQUEST",
        flag: None,
        default: "1s",
        help: "duration from which a request is logged as slow, or off",
        set: |settings, text| store_valid(&mut settings.slow_request, slow_request(text)),
    },
    Setting {
        env: "REQUEST_LOG",
        flag: None,
        default: "off",
        help: "requests that get a line in requests.log: off, writes or all",
        set: |settings, text| store_valid(&mut settings.logged_requests, logged_requests(text)),
    },
    Setting {
        env: "REQUEST_LOG_SIZE",
        flag: None,
        default: "128MB",
        help: "maximum size of requests.log and requests.log.1 together",
        set: |settings, text| store_valid(&mut settings.request_log_bytes, size(text, 1 << 20, 1 << 40)),
    },
    Setting {
        env: "TRUSTED_PROXIES",
        flag: None,
        default: "",
        help: "addresses or networks of the proxies whose X-Forwarded-For names the client in the logs and /top",
        set: |settings, text| store_valid(&mut settings.trusted_proxies, trusted_proxies(text)),
    },
    Setting {
        env: "BATCH_CONCURRENCY",
        flag: None,
        default: "50",
        help: "ignored, and accepted for compatibility; a batch is written as one log record per shard",
        set: |settings, text| store_valid(&mut settings.batch_concurrency, integer(text, 1..=65536)),
    },
    Setting {
        env: "BLOOM_SIZE_L0",
        flag: None,
        default: "650000",
        help: "Bloom filter size in level 0: bits per key if at most 64, otherwise bits per table (10 to 16 per key)",
        set: |settings, text| store_valid(&mut settings.bloom_l0, integer(text, 1..=1 << 32)),
    },
    Setting {
        env: "BLOOM_SIZE_L1",
        flag: None,
        default: "3000000",
        help: "Bloom filter size in level 1 and deeper, in the same units as BLOOM_SIZE_L0",
        set: |settings, text| store_valid(&mut settings.bloom_l1, integer(text, 1..=1 << 32)),
    },
    Setting {
        env: "KVSTORE_INSECURE_NO_AUTH",
        flag: Some("insecure-no-auth"),
        default: "false",
        help: "allow non-loopback addresses without authentication: anyone who reaches them has full access",
        set: |settings, text| store_valid(&mut settings.insecure_no_auth, boolean(text)),
    },
    Setting {
        env: "KVSTORE_URL",
        flag: None,
        default: "",
        help: "nodes that kvstore get, put, del and scan contact, separated by commas; default: the node that these settings describe",
        set: |settings, text| store_valid(&mut settings.url, Ok(Some(text.to_string()))),
    },
];

impl Setting {
    /// Returns the setting with this environment variable name.
    pub(in crate::cli) fn named(env: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|row| row.env == env)
    }
}

/// Stores `value` in `field` if it is valid. Otherwise returns the error and leaves the old value.
fn store_valid<T>(field: &mut T, value: Result<T, String>) -> Result<(), String> {
    *field = value?;
    Ok(())
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Default => f.write_str("default"),
            Source::File { path, line } => write!(f, "{path}:{line}"),
            Source::Environment => f.write_str("environment"),
            Source::Flag(name) => write!(f, "-{name}"),
        }
    }
}

impl fmt::Display for BadValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if SECRETS.contains(&self.setting) {
            return write!(f, "{} ({}): its value is not allowed", self.setting, self.source);
        }
        let shown: String = self.value.chars().take(VALUE_CHARS_SHOWN).collect();
        let ellipsis = if shown.len() < self.value.len() { "…" } else { "" };
        write!(f, "{} ({}): {shown:?}{ellipsis} is not allowed", self.setting, self.source)
    }
}

impl std::error::Error for BadValue {}

#[cfg(test)]
mod tests;
