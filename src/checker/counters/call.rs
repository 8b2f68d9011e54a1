//! Pure. The record of one request for a counter, as its client saw it.

use std::fmt;

use crate::base::time::Instant;
use crate::base::version::Version;

/// The expiry time that stands for no expiry.
pub(super) const NEVER_MS: u64 = u64::MAX;
/// Each put writes another positive multiple of this number, which increments never reach. A value therefore shows
/// which put it stems from.
pub(super) const PUT_STEP: i64 = 1_000_000_000;

/// One request that has had, or may have had, an effect or an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CounterCall {
    pub key: u16,
    pub invoke: Instant,
    pub complete: Instant,
    /// The client's wall clock at `invoke`, in milliseconds since 1970.
    pub invoke_ms: u64,
    pub op: CounterOp,
    pub result: CounterResult,
}

/// A request for a counter. Expiry times are absolute, so that a read shows which request has set them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterOp {
    /// Adds 1.
    Increment {
        max: Option<i64>,
        expiry_ms: u64,
    },
    /// `/expire`, possibly with `if=present,VERSION`.
    Expire {
        if_version: Option<Version>,
        expiry_ms: u64,
    },
    /// A plain put to a majority.
    Put {
        value: i64,
        expiry_ms: u64,
    },
    /// A put with `ttl=keep`.
    PutKeepingExpiry {
        value: i64,
    },
    Get,
}

/// The response to a request for a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterResult {
    /// The write was acknowledged. `count` is the answer to an increment, and 0 for other writes.
    Applied {
        version: Version,
        count: i64,
    },
    /// The write may or may not take effect.
    Unknown,
    /// The condition was false, or the bound was reached, at this version.
    Unmet(Version),
    /// The key had no value at this version.
    Absent(Version),
    Saw {
        version: Version,
        value: i64,
        expiry_ms: u64,
    },
}

impl CounterCall {
    /// The version that the call has written or observed.
    pub(super) fn version(&self) -> Option<Version> {
        match self.result {
            CounterResult::Applied { version, .. }
            | CounterResult::Unmet(version)
            | CounterResult::Absent(version)
            | CounterResult::Saw { version, .. } => Some(version),
            CounterResult::Unknown => None,
        }
    }

    pub(super) fn is_applied(&self) -> bool {
        matches!(self.result, CounterResult::Applied { .. })
    }

    /// An upper bound of the client's wall clock at `complete`.
    pub(super) fn complete_ms(&self) -> u64 {
        self.invoke_ms + self.complete.since(self.invoke).as_millis() as u64 + 1
    }
}

impl fmt::Display for CounterCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (invoke_us, complete_us) = (self.invoke.0 / 1_000, self.complete.0 / 1_000);
        let wall_ms = self.invoke_ms;
        let key = self.key;
        let op = self.op;
        write!(f, "{invoke_us}..{complete_us} us (at {wall_ms} ms) k{key} {op:?} ")?;
        match self.result {
            CounterResult::Applied { version, count: 0 } => write!(f, "ok {version}"),
            CounterResult::Applied { version, count } => write!(f, "counted {count} {version}"),
            CounterResult::Unknown => f.write_str("unknown"),
            CounterResult::Unmet(version) => write!(f, "unmet by {version}"),
            CounterResult::Absent(version) => write!(f, "saw nothing {version}"),
            CounterResult::Saw { version, value, expiry_ms } => write!(f, "saw {value} until {expiry_ms} ms {version}"),
        }
    }
}
