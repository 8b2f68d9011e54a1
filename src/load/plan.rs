//! Pure. A parsed command line: what to send, and to which servers.

use std::net::SocketAddr;
use std::time::Duration;

use super::keys::{KeyFormat, Keys};
use super::stats::Op;
use super::template::Template;
use super::values::Values;
use crate::remote::Server;

/// One run of the load generator.
#[derive(Clone, Debug)]
pub(crate) struct LoadPlan {
    /// The servers over which the connections are spread. There is at least one.
    pub targets: Vec<Target>,
    pub work: Workload,
    /// The exact number of measured requests; with `None`, the run lasts for `duration`.
    pub requests: Option<u64>,
    /// Nothing is sent later than this after the measurement began.
    pub duration: Option<Duration>,
    pub connections: usize,
    /// The number of threads, which is at most the number of connections.
    pub threads: usize,
    /// The most requests in flight on one connection.
    pub pipeline: usize,
    /// Requests per second over all connections. With `None`, each response triggers the next request.
    pub rate: Option<f64>,
    /// Requests before this are not counted.
    pub warmup: Duration,
    /// The time limit for opening a connection, and for answering a request.
    pub timeout: Duration,
    pub keep_alive: bool,
    pub seed: u64,
    /// Busy-poll for responses instead of sleeping until they arrive.
    pub awake: bool,
    /// Whether the values that are read are verified.
    pub verify: bool,
    /// Every key was written before the run.
    pub loaded: bool,
    /// Header fields of every request, each with its line end.
    pub fields: String,
    /// For the workloads: what follows the `?`, `consistency=quorum` for example; may be empty.
    pub query: String,
    /// For the workloads: the time to live of the values that they write.
    pub ttl: Option<Duration>,
}

/// A server to send requests to.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// As [`Server::host`].
    pub host: String,
    pub address: SocketAddr,
    /// The path and query of a custom request.
    pub path: Template,
}

impl From<&Target> for Server {
    fn from(target: &Target) -> Server {
        Server { host: target.host.clone(), address: target.address }
    }
}

/// The requests of a run.
#[derive(Clone, Debug)]
pub(crate) enum Workload {
    /// A custom HTTP request from the command line, for any server.
    Custom {
        method: String,
        /// Header fields that differ from request to request, each with its line end.
        fields: Template,
        body: Option<Template>,
        /// For `{{key}}`.
        space: KeySpace,
    },
    /// A mix of kvstore API operations, each with its weight.
    Mix { ops: Vec<(WorkloadOp, u32)>, space: KeySpace },
    /// `reads` percent of the requests read `batch_items` different keys with `/mget`, and the others are puts. The
    /// reads are counted as [`Op::Get`].
    MultiGet { reads: u32, space: KeySpace },
    /// Each connection appends a job, scans for the oldest, and deletes it.
    Queue { space: KeySpace },
    /// Each request is a transaction that moves 1 between two counters.
    Transfer { space: KeySpace },
}

/// One operation of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkloadOp {
    Get,
    Put,
    /// A put of a key that was not there.
    Insert,
    Delete,
    Scan,
    Batch,
    /// A get and then a put of the same key, on the same connection.
    ReadModifyWrite,
}

/// The key space and the values of a workload.
#[derive(Clone, Debug)]
pub(crate) struct KeySpace {
    pub keys: Keys,
    pub format: KeyFormat,
    pub values: Values,
    pub batch_items: usize,
    /// The rows a scan asks for; with `scan_rows_vary` a random number from 1 to this.
    pub scan_rows: usize,
    pub scan_rows_vary: bool,
}

/// The name of [`Workload::MultiGet`].
pub(crate) const MGET_WORKLOAD: &str = "mget";
/// The name of [`Workload::Queue`].
pub(crate) const QUEUE_WORKLOAD: &str = "queue";
/// The name of [`Workload::Transfer`].
pub(crate) const TRANSFER_WORKLOAD: &str = "transfer";

impl Workload {
    /// Returns the operation type under which a request is counted if it could not even be generated.
    pub(crate) fn main_op(&self) -> Op {
        match self {
            Workload::Custom { .. } | Workload::Transfer { .. } => Op::Request,
            Workload::MultiGet { .. } => Op::Get,
            Workload::Queue { .. } => Op::Delete,
            Workload::Mix { ops, .. } => {
                let most = ops.iter().max_by_key(|(_, weight)| *weight);
                match most.map_or(WorkloadOp::Get, |(op, _)| *op) {
                    WorkloadOp::Get | WorkloadOp::ReadModifyWrite => Op::Get,
                    WorkloadOp::Put | WorkloadOp::Insert => Op::Put,
                    WorkloadOp::Delete => Op::Delete,
                    WorkloadOp::Scan => Op::Scan,
                    WorkloadOp::Batch => Op::Batch,
                }
            }
        }
    }

    /// True if some of the requests store values from the key space.
    pub(crate) fn writes_values(&self) -> bool {
        match self {
            Workload::Custom { .. } | Workload::Transfer { .. } => false,
            Workload::MultiGet { reads, .. } => *reads < 100,
            Workload::Queue { .. } => true,
            Workload::Mix { ops, .. } => ops.iter().any(|(op, weight)| {
                *weight > 0 && !matches!(op, WorkloadOp::Get | WorkloadOp::Scan | WorkloadOp::Delete)
            }),
        }
    }

    pub(crate) fn space(&self) -> &KeySpace {
        match self {
            Workload::Custom { space, .. }
            | Workload::Mix { space, .. }
            | Workload::MultiGet { space, .. }
            | Workload::Queue { space }
            | Workload::Transfer { space } => space,
        }
    }
}

/// Returns the operations of a workload with their weights, or `None` for an unknown name. `reads` is the percentage
/// of gets in `mixed`. The six YCSB workloads are its core workloads (Cooper et al., SoCC 2010).
#[must_use]
pub(crate) fn acts(workload: &str, reads: u32) -> Option<Vec<(WorkloadOp, u32)>> {
    Some(match workload {
        "get" | "ycsb-c" => vec![(WorkloadOp::Get, 100)],
        "put" => vec![(WorkloadOp::Put, 100)],
        "delete" => vec![(WorkloadOp::Delete, 100)],
        "scan" => vec![(WorkloadOp::Scan, 100)],
        "batch" => vec![(WorkloadOp::Batch, 100)],
        "mixed" => vec![(WorkloadOp::Get, reads), (WorkloadOp::Put, 100 - reads)],
        "ycsb-a" => vec![(WorkloadOp::Get, 50), (WorkloadOp::Put, 50)],
        "ycsb-b" => vec![(WorkloadOp::Get, 95), (WorkloadOp::Put, 5)],
        "ycsb-d" => vec![(WorkloadOp::Get, 95), (WorkloadOp::Insert, 5)],
        "ycsb-e" => vec![(WorkloadOp::Scan, 95), (WorkloadOp::Insert, 5)],
        "ycsb-f" => vec![(WorkloadOp::Get, 50), (WorkloadOp::ReadModifyWrite, 50)],
        _ => return None,
    })
}

/// The workload names that [`acts`] accepts.
pub(crate) const WORKLOADS: [&str; 12] =
    ["get", "put", "delete", "scan", "batch", "mixed", "ycsb-a", "ycsb-b", "ycsb-c", "ycsb-d", "ycsb-e", "ycsb-f"];

/// Divides `of` items among `parts`. Returns the count for `part`, and the total for the parts before it.
#[must_use]
pub(crate) fn share(of: u64, part: usize, parts: usize) -> (u64, u64) {
    let part = part as u64;
    let parts = parts as u64;
    let each = of / parts;
    let more = of % parts;
    (each + u64::from(part < more), each * part + part.min(more))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up_and_follow_one_another() {
        for (of, parts) in [(0, 3), (1, 3), (7, 3), (105, 10), (200, 1)] {
            let mut before = 0;
            for part in 0..parts {
                let (mine, first) = share(of, part, parts);
                assert_eq!(first, before, "{part} of {parts} of {of}");
                before += mine;
            }
            assert_eq!(before, of);
        }
    }

    #[test]
    fn every_workload_by_name() {
        for name in WORKLOADS {
            let sum: u32 = acts(name, 70).unwrap().iter().map(|(_, weight)| weight).sum();
            assert_eq!(sum, 100, "{name}");
        }
        assert!(acts("ycsb-g", 70).is_none());
    }
}
