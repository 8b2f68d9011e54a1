//! The released requests and replies between nodes.

use super::epochs::EpochMessage;
use super::paxos::PaxosMessage;
use super::watch::WatchMessage;
use crate::base::record::{Entry, Row};
use crate::base::slices::Slices;
use crate::base::version::Version;
use crate::wire::anti_entropy::{Compare, KeyVersion};
use crate::wire::proof::Mac;
use crate::wire::protocol::{self, Message as Current, scan};

#[doc(hidden)]
pub use crate::compat::aliases::wire::in_message::*;
pub use crate::wire::protocol::{Malformed, sum};

/// A request or a reply. Keys and values are borrowed from the received frame, or from the sender's buffers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<'a> {
    Ping,
    Write { rows: Vec<Row<'a>> },
    Read { key: &'a [u8], digest_only: bool },
    Scan(Scan<'a>),
    Proof { mac: Mac },
    Compare(Compare<'a>),
    Pong { wall_ms: u64, owes: Option<bool>, lacks: Option<Box<Slices>> },
    Written,
    Refused { why: RefusalReason },
    Got { entry: Option<Entry<'a>> },
    Digest { version: Version, sum: u32 },
    Page { rows: Vec<Row<'a>>, resume: Option<&'a [u8]> },
    Same,
    Heads { heads: Vec<KeyVersion>, resume: Option<&'a [u8]> },
    Order(PaxosMessage<'a>),
    Observe(WatchMessage<'a>),
    Epochs(EpochMessage<'a>),
    Unknown(u8),
}

/// A request for one page of a shard. The bounds are as in the store: `from` and `to` are inclusive, `after` is
/// exclusive, and `None` is unbounded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan<'a> {
    pub shard: u16,
    pub rows_max: u32,
    pub from: Option<&'a [u8]>,
    pub after: Option<&'a [u8]>,
    pub to: Option<&'a [u8]>,
    pub slices: Option<Box<Slices>>,
}

impl Scan<'_> {
    /// A value of `rows_max` that only checks that the shard is readable.
    pub const NONE: u32 = scan::Scan::CHECK_ONLY;
    /// A value of `rows_max` that requests the remaining rows of a range in which others are lost.
    pub const REMAINS: u32 = scan::Scan::SKIP_GAPS;
}

/// The reason why a request was refused. The codes are sent on the wire, and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RefusalReason {
    Busy = 1,
    Full = 2,
    Closed = 3,
    Unknown = 4,
    Unreadable = 5,
    Unsupported = 6,
    Partial = 7,
    Contended = 8,
    Outdated = 9,
}

impl RefusalReason {
    fn from_current(why: protocol::RefusalReason) -> Option<Self> {
        let all = [
            Self::Busy,
            Self::Full,
            Self::Closed,
            Self::Unknown,
            Self::Unreadable,
            Self::Unsupported,
            Self::Partial,
            Self::Contended,
            Self::Outdated,
        ];
        all.into_iter().find(|known| *known as u8 == why as u8)
    }
}

impl<'a> Message<'a> {
    /// True if the message is a reply. This also works for unknown kinds.
    #[must_use]
    pub fn is_reply(&self) -> bool {
        self.to_current().is_reply()
    }

    /// True if the message contains a row with metadata, which releases before 0.5.0 would misread.
    #[must_use]
    pub fn has_row_meta(&self) -> bool {
        self.to_current().has_row_meta()
    }

    /// Returns the reply to a `Read` that requests only the digest.
    #[must_use]
    pub fn digest_of(entry: Option<&Entry<'_>>) -> Message<'static> {
        Message::from_current(Current::digest_of(entry)).expect("digests are released")
    }

    pub(super) fn to_current(&self) -> Current<'a> {
        match self.clone() {
            Self::Ping => Current::Ping,
            Self::Write { rows } => Current::Write { rows: rows.into() },
            Self::Read { key, digest_only } => Current::Read { key, digest_only },
            Self::Proof { mac } => Current::Proof { mac },
            Self::Compare(compare) => Current::Compare { compare, since: 0 },
            Self::Written => Current::Written,
            Self::Got { entry } => Current::Got { entry },
            Self::Digest { version, sum } => Current::Digest { version, sum },
            Self::Same => Current::Same,
            Self::Pong { wall_ms, owes, lacks } => Current::Pong { wall_ms, has_pending: owes, missing_slices: lacks },
            Self::Page { rows, resume } => Current::Page { rows: rows.into(), resume, omits_dead_rows: false },
            Self::Heads { heads, resume } => Current::KeyVersions { key_versions: heads, resume },
            Self::Scan(scan) => Current::Scan(scan::Scan {
                shard: scan.shard,
                rows_max: scan.rows_max,
                from: scan.from,
                after: scan.after,
                to: scan.to,
                slices: scan.slices,
                options: None,
            }),
            Self::Refused { why } => Current::Refused { why: protocol::RefusalReason::from_code(why as u8) },
            Self::Order(paxos) => Current::Paxos(paxos.to_current()),
            Self::Observe(watch) => Current::Watch(watch.to_current()),
            Self::Epochs(epoch) => Current::Epoch(epoch.to_current()),
            Self::Unknown(kind) => Current::Unknown(kind),
        }
    }

    pub(super) fn from_current(message: Current<'a>) -> Option<Self> {
        Some(match message {
            Current::Ping => Self::Ping,
            Current::Write { rows } => Self::Write { rows: rows.into_vec() },
            Current::Read { key, digest_only } => Self::Read { key, digest_only },
            Current::Proof { mac } => Self::Proof { mac },
            Current::Compare { compare, since: 0 } => Self::Compare(compare),
            Current::Written => Self::Written,
            Current::Got { entry } => Self::Got { entry },
            Current::Digest { version, sum } => Self::Digest { version, sum },
            Current::Same => Self::Same,
            Current::Pong { wall_ms, has_pending: owes, missing_slices: lacks } => Self::Pong { wall_ms, owes, lacks },
            Current::Page { rows, resume, omits_dead_rows: false } => Self::Page { rows: rows.into_vec(), resume },
            Current::KeyVersions { key_versions: heads, resume } => Self::Heads { heads, resume },
            Current::Scan(scan) if scan.options.is_none() => Self::Scan(Scan {
                shard: scan.shard,
                rows_max: scan.rows_max,
                from: scan.from,
                after: scan.after,
                to: scan.to,
                slices: scan.slices,
            }),
            Current::Refused { why } => {
                Self::Refused { why: RefusalReason::from_current(why).unwrap_or(RefusalReason::Unknown) }
            }
            Current::Paxos(paxos) => Self::Order(PaxosMessage::from_current(paxos)?),
            Current::Watch(watch) => Self::Observe(WatchMessage::from_current(watch)?),
            Current::Epoch(epoch) => Self::Epochs(EpochMessage::from_current(epoch)),
            _ => return None,
        })
    }
}
