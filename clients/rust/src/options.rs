//! The options that several calls share, and their form in a request.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::Row;

/// How many replicas of a key must answer a read, or store a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// One replica, so a read may miss a recent write.
    One,
    /// More than half of the replicas.
    #[default]
    Quorum,
    /// More than half of the replicas in the zone of the node that gets the request.
    LocalQuorum,
    /// All replicas.
    All,
}

impl Consistency {
    pub(crate) fn encode(self) -> &'static str {
        match self {
            Consistency::One => "one",
            Consistency::Quorum => "quorum",
            Consistency::LocalQuorum => "local_quorum",
            Consistency::All => "all",
        }
    }

    pub(crate) fn at_least_quorum(self) -> Consistency {
        if self == Consistency::All { Consistency::All } else { Consistency::Quorum }
    }
}

/// What must be true of a key for a write to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// Nobody has written the key since this version, which may be that of a deletion or of an expired value.
    Version(String),
    /// The key has a value with this version.
    PresentWithVersion(String),
    /// Always true. The write still counts as conditional, so it needs a majority of the replicas.
    Any,
}

impl Condition {
    /// Returns the condition that a key is still as [`Client::get`](crate::Client::get) has found it.
    pub fn unchanged(row: Option<&Row>) -> Condition {
        match row {
            Some(row) => Condition::PresentWithVersion(row.version.clone()),
            None => Condition::Absent,
        }
    }

    pub(crate) fn encode(self) -> String {
        match self {
            Condition::Absent => "absent".to_owned(),
            Condition::Present => "present".to_owned(),
            Condition::Version(version) => version,
            Condition::PresentWithVersion(version) => format!("present,{version}"),
            Condition::Any => "any".to_owned(),
        }
    }
}

/// How long a value lives. Every call that takes one also takes a plain [`Duration`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ttl {
    /// The value expires after this time, which is at least 100 ms.
    For(Duration),
    /// The value does not expire, even if its prefix has a default.
    Forever,
    /// The new value of a put keeps the expiry of the old one.
    Keep,
}

impl From<Duration> for Ttl {
    fn from(duration: Duration) -> Ttl {
        Ttl::For(duration)
    }
}

impl Ttl {
    pub(crate) fn encode(self) -> String {
        match self {
            Ttl::For(duration) => encode_duration(duration),
            Ttl::Forever => "none".to_owned(),
            Ttl::Keep => "keep".to_owned(),
        }
    }
}

pub(crate) fn encode_duration(duration: Duration) -> String {
    format!("{}ms", duration.as_millis())
}

/// Returns the milliseconds since 1970, but at least 1, because a node takes 0 for no expiry.
pub(crate) fn encode_time(time: SystemTime) -> u128 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().max(1)
}
