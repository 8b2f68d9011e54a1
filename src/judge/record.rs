//! Pure. The words of a history: what one client did to one key, and what was promised.

use std::fmt;

use crate::base::time::Instant;
use crate::base::version::Version;

/// One operation on one key, as its client saw it. A batch or a scan is one record for each of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub client: u16,
    pub key: u16,
    /// The number of replicas it asked for.
    pub quorum: u16,
    pub invoke: Instant,
    /// When the answer had arrived. Meaningless for a write of unknown outcome, which never ends.
    pub complete: Instant,
    pub act: Act,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Act {
    Write {
        /// Unique; `None`: a delete.
        value: Option<u64>,
        outcome: Outcome,
    },
    Read {
        how: How,
        /// The client demanded to see this version or a newer one.
        after: Version,
        seen: Seen,
    },
}

/// How a write ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// As many replicas as it asked for have it, under this version if the answer named it.
    Acked(Option<Version>),
    /// No replica has it, or ever will.
    NotApplied,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    Get,
    /// Repairs nothing before it answers, and names no versions.
    Scan,
    /// A read of one replica alone, once all hints for it must have been delivered.
    Healed,
    /// A read of one replica alone, once all replicas have been compared.
    Last,
}

/// What a read has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    pub value: Option<u64>,
    /// The version of the value or of the deletion, if the answer named it.
    pub version: Option<Version>,
}

/// What was promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Replicas of each key (N).
    pub copies: u16,
    /// A write to a majority has a greater version than all that a majority has acknowledged before it began.
    pub ordered: bool,
    /// A `get` that finds a deletion tells its version.
    pub deletions_told: bool,
    /// Members change: what only a read of a minority or a scan has seen may be on a copy that is given up.
    pub moves: bool,
}

/// A key whose history no register explains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unexplained {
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
            Act::Write { value, outcome } => {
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
            Act::Read { how, after, seen } => {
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
