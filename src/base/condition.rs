//! Pure. Conditional writes (compare-and-set): the condition, and the write that depends on it.

pub(crate) mod proposal;
pub(crate) mod receipt;
pub(crate) mod record;
pub(crate) mod transaction;

use std::fmt;

use super::version::Version;

/// The state that a key must be in for a conditional write to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Always true. The write is still ordered like any other conditional write.
    Any,
    /// The key has no value: it was never written, was deleted or has expired.
    Absent,
    /// The key has a value.
    Present,
    /// The key's current value or tombstone has this version.
    Is(Version),
    /// True if a Paxos round has skipped the plain write with this version, which must then be written again. Only
    /// nodes use this condition, not clients.
    Skipped(Version),
}

impl Condition {
    /// Parses the value of the `if` parameter.
    #[must_use]
    pub(crate) fn parse(text: &[u8]) -> Option<Condition> {
        match text {
            b"any" => Some(Condition::Any),
            b"absent" => Some(Condition::Absent),
            b"present" => Some(Condition::Present),
            _ => Version::parse(text).map(Condition::Is),
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Condition::Any => f.write_str("any"),
            Condition::Absent => f.write_str("absent"),
            Condition::Present => f.write_str("present"),
            Condition::Is(version) => version.fmt(f),
            Condition::Skipped(version) => write!(f, "skipped {version}"),
        }
    }
}
