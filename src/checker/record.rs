//! Pure. The types of a history: one client operation on one key, and the guarantees that it is checked against.

use std::fmt;

use crate::base::time::Instant;
use crate::base::version::Version;

/// One operation on one key, as its client saw it. A batch or a scan is one record for each of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub client: u16,
    pub key: u16,
    /// The number of replicas that the request required (W or R), or 0 if it counted only those of one zone.
    pub quorum: u16,
    /// When the request was sent.
    pub invoke: Instant,
    /// When the response arrived. Meaningless for a write with an unknown outcome, which may take effect at any later
    /// time.
    pub complete: Instant,
    pub act: RecordedOp,
}

/// An operation together with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordedOp {
    Write {
        /// A number that is unique to this write, or `None` for a delete.
        value: Option<u64>,
        outcome: Outcome,
    },
    Read {
        how: ReadKind,
        /// The minimum version that the client required.
        after: Version,
        seen: ReadResult,
    },
}

/// How a write ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The required number of replicas have stored the write. The version is known if the response named it.
    Acked(Option<Version>),
    /// No replica has stored the write, or ever will.
    NotApplied,
    /// The write may or may not have been applied.
    Unknown,
}

/// The kind of a read, which determines the guarantees that apply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    Get,
    /// A scan, which returns no versions.
    Scan,
    /// A read of a single replica, after all hints for it must have been delivered.
    Healed,
    /// A final read of a single replica, after all replicas must have converged.
    Last,
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadResult {
    pub value: Option<u64>,
    /// The version of the value or of the tombstone, if the response named it.
    pub version: Option<Version>,
}

/// The guarantees that a history is checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    /// The replication factor (N).
    pub replication_factor: u16,
    /// A write to a majority has a higher version than every write that a majority acknowledged before it began.
    pub ordered: bool,
    /// A `get` that finds a tombstone reports its version.
    pub deletions_told: bool,
    /// The membership may change. A row that only a minority read has returned may then be on a replica that is
    /// dropped.
    pub moves: bool,
}

/// A consistency violation: a key whose history no register explains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    pub key: u16,
    /// Which operations contradict each other, and why.
    pub text: String,
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, end) = (self.invoke.0 / 1_000, self.complete.0 / 1_000);
        write!(f, "client {} {start}..{end} us ", self.client)?;
        let quorum = self.quorum;
        match &self.act {
            RecordedOp::Write { value, outcome } => {
                match value {
                    Some(value) => write!(f, "put k{} #{value} w={quorum}", self.key)?,
                    None => write!(f, "delete k{} w={quorum}", self.key)?,
                }
                match outcome {
                    Outcome::Acked(Some(version)) => write!(f, " ok {version}"),
                    Outcome::Acked(None) => write!(f, " ok"),
                    Outcome::NotApplied => write!(f, " not applied"),
                    Outcome::Unknown => write!(f, " unknown"),
                }
            }
            RecordedOp::Read { how, after, seen } => {
                write!(f, "{how:?} k{} r={quorum}", self.key)?;
                if *after > Version::ZERO {
                    write!(f, " after {after}")?;
                }
                match seen.value {
                    Some(value) => write!(f, " saw #{value}")?,
                    None => write!(f, " saw nothing")?,
                }
                match seen.version {
                    Some(version) => write!(f, " {version}"),
                    None => Ok(()),
                }
            }
        }
    }
}
