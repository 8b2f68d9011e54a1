//! Pure. The options that several client commands share, as their command lines set them.

use std::time::Duration;

use crate::base::condition::Condition;
use crate::base::history::read_time::ReadTime;

/// The optional condition and TTL of a write to one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WriteOptions {
    pub(super) condition: Option<Condition>,
    /// True for `present,VERSION`. `condition` then names the version.
    pub(super) if_present: bool,
    pub(super) ttl: Option<Ttl>,
}

/// What a write does with the key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ttl {
    After(Duration),
    /// An absolute time, in milliseconds since 1970.
    EndsAt(u64),
    Keep,
    Remove,
}

/// The keys that a scan reads. An empty field sets no bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) prefix: Vec<u8>,
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
    /// Scan in descending order.
    pub(super) reverse: bool,
}

/// The options that all client commands share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CommonOptions {
    /// The `host:port` of each node, or empty if the command line names none.
    pub(super) nodes: Vec<String>,
    /// The number of replicas that must store a write. `None` selects the default.
    pub(super) w: Option<u8>,
    /// The number of replicas that must answer a read. `None` selects the default.
    pub(super) r: Option<u8>,
    /// The name of the consistency level, which is given instead of `w` and `r`.
    pub(super) consistency: Option<String>,
    /// The time of all reads, or `None` for the present.
    pub(super) as_of: Option<ReadTime>,
    pub(super) timeout: Duration,
    pub(super) quiet: bool,
}
