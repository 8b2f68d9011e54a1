//! Pure. The settings by task, in the order in which `kvstore help settings` lists them. Each is in one group.

const NODE: &[&str] = &["NET_PORT", "KVSTORE_DIR", "NET_LISTEN", "NET_HOST_NAMES", "CORS_ORIGINS", "KVSTORE_URL"];

pub(in crate::cli) const MEMBERS: &[&str] = &[
    "KVSTORE_PEERS",
    "KVSTORE_ADVERTISE",
    "KVSTORE_JOIN",
    "KVSTORE_REFORM",
    "CLUSTER_ZONES",
    "CLUSTER_REPLICAS",
    "CLUSTER_PLACES",
];

const REPLICATION: &[&str] = &[
    "CLUSTER_CONSISTENCY",
    "CLUSTER_WRITE_QUORUM",
    "CLUSTER_READ_QUORUM",
    "CLUSTER_REPLICATION_FACTOR",
    "CLUSTER_VIRTUAL_NODES",
    "KEY_GROUP_SEPARATOR",
    "NETWORK_TIMEOUT",
    "MOVE_RATE",
    "REPAIR_INTERVAL",
    "REPAIR_FULL_INTERVAL",
];

const RETENTION: &[&str] = &["HISTORY", "PREFIX_RULES_FILE", "GC_GRACE"];

pub(in crate::cli) const SECURITY: &[&str] = &[
    "CLIENT_TOKEN",
    "CLIENT_TOKEN_FILE",
    "CLIENT_READ_TOKEN",
    "CLIENT_READ_TOKEN_FILE",
    "ADMIN_TOKEN",
    "ADMIN_TOKEN_FILE",
    "CLUSTER_SECRET",
    "CLUSTER_SECRET_FILE",
    "TLS_MODE",
    "TLS_CERT_FILE",
    "TLS_KEY_FILE",
    "TLS_CA_FILE",
    "KVSTORE_INSECURE_NO_AUTH",
];

const LOGS: &[&str] = &["SLOW_REQUEST", "REQUEST_LOG", "REQUEST_LOG_SIZE", "TRUSTED_PROXIES"];

const MACHINE: &[&str] = &[
    "MEMORY_LIMIT",
    "KVSTORE_CORES",
    "KVSTORE_SHARDS",
    "CACHE_SIZE",
    "IO_BACKEND",
    "DISK_SCHEDULER",
    "DISK_LIMITS",
    "OVERLOAD_CONTROL",
    "KVSTORE_SHARED_CPUS",
];

const STORAGE: &[&str] = &[
    "COMPRESSION",
    "BLOB_THRESHOLD",
    "MEMTABLE_SIZE",
    "MAX_L0_FILES",
    "SPARSE_INDEX_INTERVAL",
    "BLOOM_SIZE_L0",
    "BLOOM_SIZE_L1",
    "WAL_MAX_BATCH_SIZE",
    "WAL_COMMIT_INTERVAL",
    "BATCH_CONCURRENCY",
];

/// The heading and the settings of each group.
pub(in crate::cli) const GROUPS: [(&str, &[&str]); 8] = [
    ("Address and directory", NODE),
    ("Members of a cluster", MEMBERS),
    ("Consistency and replication", REPLICATION),
    ("History and expiry", RETENTION),
    ("Access and encryption", SECURITY),
    ("Logs", LOGS),
    ("Memory and CPUs", MACHINE),
    ("Storage engine", STORAGE),
];
