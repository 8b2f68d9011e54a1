//! Pure. The options of a client, and of one write.

use std::time::Duration;

use crate::base::condition::Condition;
use crate::base::history::read_time::ReadTime;

/// The optional condition and TTL of a write to one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteOptions {
    pub(crate) condition: Option<Condition>,
    /// True for `present,VERSION`. `condition` then names the version.
    pub(crate) if_present: bool,
    pub(crate) ttl: Option<Ttl>,
}

/// What a write does with the key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ttl {
    After(Duration),
    /// An absolute time, in milliseconds since 1970.
    EndsAt(u64),
    Keep,
    Remove,
}

/// The options that all client commands share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    /// The `host:port` of each node, or empty if the command line names none.
    pub(crate) nodes: Vec<String>,
    /// The number of replicas that must store a write. `None` selects the default.
    pub(crate) w: Option<u8>,
    /// The number of replicas that must answer a read. `None` selects the default.
    pub(crate) r: Option<u8>,
    /// The name of the consistency level, which is given instead of `w` and `r`.
    pub(crate) consistency: Option<String>,
    /// The time of all reads, or `None` for the present.
    pub(crate) as_of: Option<ReadTime>,
    pub(crate) timeout: Duration,
    /// Send the admin token, if one is configured.
    pub(crate) is_admin: bool,
    /// The file with the token to send instead of that in the settings.
    pub(crate) token_file: Option<String>,
    pub(crate) quiet: bool,
}
