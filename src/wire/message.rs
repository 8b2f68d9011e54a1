//! Pure. The requests and replies between nodes, and their binary encoding.
//!
//! ```text
//! requests, initiator to responder            replies, with bit 7 set
//! 01 Ping                                     81 Pong     wall_ms u64, flags u8, [slices 512]
//! 02 Write  rows                              82 Written
//! 03 Read   flags u8, key                     83 Refused  why u8
//! 04 Scan   flags u8, shard u16, rows_max u32 84 Got      one entry, or the state ABSENT alone
//!           [from] [after] [to] [slices 512]  85 Digest   version, sum u32
//! 05 Proof  mac 32                            86 Page     flags u8, [resume], rows
//! 06 Compare                                  87 Same, 88 Heads: see `anti_entropy`
//! 07 ScanWith                                 89 LivePage: see `extension`
//! 10 to 14                                    90 to 92: see `paxos`
//! 18 to 1f                                    98 to 9f: see `watch`
//! 20, 21                                      a1, a2: see `epochs`
//! 2c DecideWith                               ac Counted, ad Rejected: see `extension`
//!
//! rows    = count varint, (entry, key)*       key, from, after, to, resume = varint length, bytes
//! entry   = state u8, version, [value]        value = varint length, bytes: only with a live state
//! version = hlc u64, origin u32               state = 0 DELETED, 1 LIVE, 2 LIVE and UTF-8, 3 ABSENT (Got only)
//!           (the coordinator of the write has checked whether the value is UTF-8; the decoder does not)
//! flags   = Read: 1 DIGEST    Scan: 1 FROM, 2 AFTER, 4 TO, 8 SLICES    Page: 1 RESUME
//!           Pong: 1 ROWS_PENDING or 2 PENDING_UNKNOWN (never both), 4 INCOMPLETE (the slices follow)
//!
//! Write of "a" = "xy" (text), version 5.7:
//!   01  02  05 00 00 00 00 00 00 00  07 00 00 00  02 78 79  01 61
//! ```
//!
//! Integers are little-endian. The decoder validates everything, so that a decoded message can be carried out: keys and
//! values must be within the store's limits, and unknown flags and trailing bytes are errors. A new meaning therefore
//! needs a new kind of message, which older nodes answer with `Refused`. Bit 7 lets them recognise replies of unknown
//! kinds, which must not be answered.

use super::anti_entropy;
use super::anti_entropy::{Compare, KeyVersion};
use super::codec::{
    ABSENT, ROW_BYTES_MIN, put_entry, put_rows, read_array, read_bound, read_entry, read_flags,
    read_key, read_rows, read_slices, read_version,
};
use super::paxos::PaxosMessage;
use super::watch::WatchMessage;
use crate::base::codec::{Cursor, put_prefixed, put_version};
use crate::base::limits::{
    FRAME_BODY_BYTES_MAX, KEY_BYTES_MAX, MESSAGE_ROWS_MAX, SCAN_BOUND_BYTES_MAX,
    STORED_VALUE_BYTES_MAX,
};
use crate::base::record::{Entry, Row};
use crate::base::slices::Slices;
use crate::base::version::Version;
use crate::wire::epochs::EpochMessage;
use crate::wire::proof::Mac;

pub use super::codec::Malformed;

/// A request or a reply. Keys and values are borrowed from the received frame, or from the sender's buffers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<'a> {
    /// The heartbeat, which also requests the responder's wall clock.
    Ping,
    /// Stores the rows durably. A row that is older than the stored one has no effect.
    Write { rows: Vec<Row<'a>> },
    /// Requests the row of a key. The reply is `Digest` if `digest_only` is set, and `Got` otherwise.
    Read { key: &'a [u8], digest_only: bool },
    /// Requests one page of a shard's rows.
    Scan(Scan<'a>),
    /// Proves that the initiator knows the cluster secret. It is the first frame after the handshake, and has no reply.
    Proof { mac: Mac },
    /// Compares a key range for anti-entropy.
    Compare(Compare<'a>),

    /// The reply to `Ping`, with the responder's wall clock and the bootstrap state of both nodes.
    Pong {
        wall_ms: u64,
        /// Whether the responder still has dirty slices to send to the initiator, or `None` if it does not know yet.
        owes: Option<bool>,
        /// The slices in which the responder's own replica is incomplete, or `None` if there are none.
        lacks: Option<Box<Slices>>,
    },
    /// All rows of the request are on stable storage.
    Written,
    /// The request was not carried out, or its outcome is unknown.
    Refused { why: RefusalReason },
    /// The row of a key, or `None` if the key was never written or its tombstone has been purged.
    Got { entry: Option<Entry<'a>> },
    /// The version and the checksum ([`sum`]) of the row that `Got` would contain.
    Digest { version: Version, sum: u32 },
    /// Rows in key order. The next page begins strictly after `resume`, which is `None` if the shard has no more rows
    /// in the range.
    Page {
        rows: Vec<Row<'a>>,
        resume: Option<&'a [u8]>,
    },

    /// The reply to `Compare` if the responder has the same rows.
    Same,
    /// The reply to `Compare` if the rows differ: the responder's key hashes and versions up to `resume` or, if that is
    /// `None`, in the entire range.
    Heads {
        heads: Vec<KeyVersion>,
        resume: Option<&'a [u8]>,
    },

    /// A message of compare-and-set or of majority reads and writes.
    Order(PaxosMessage<'a>),
    /// A status or change feed message.
    Observe(WatchMessage<'a>),
    /// A message about membership or rollback detection.
    Epochs(EpochMessage<'a>),

    /// A message of a kind that this release does not know. If it is a request, the receiver replies
    /// `Refused { Unsupported }`. If it is a reply, the request has failed.
    Unknown(u8),
}

/// A request for one page of a shard. The bounds are as in the store: `from` and `to` are inclusive, `after` is
/// exclusive, and `None` is unbounded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan<'a> {
    /// The shard of the responder.
    pub shard: u16,
    /// The maximum number of rows; the responder may send fewer. [`Scan::NONE`] and [`Scan::REMAINS`] have special
    /// meanings.
    pub rows_max: u32,
    pub from: Option<&'a [u8]>,
    pub after: Option<&'a [u8]>,
    pub to: Option<&'a [u8]>,
    /// Restricts the page to the keys of these slices. `None` selects all keys that the responder has.
    pub slices: Option<Box<Slices>>,
}

/// The reason why a request was refused. The codes are sent on the wire, and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RefusalReason {
    /// The queues are full. Nothing was done, and the request may be retried soon.
    Busy = 1,
    /// The disk is full; nothing was done.
    Full = 2,
    /// The node is shutting down; nothing was done.
    Closed = 3,
    /// The write may or may not be durable.
    Unknown = 4,
    /// The data on disk is corrupt, so another replica must be read.
    Unreadable = 5,
    /// The responder does not know this kind of message.
    Unsupported = 6,
    /// The replica is still bootstrapping, so its rows are not a valid answer.
    Partial = 7,
    /// Too many conditional writes compete for this key; nothing was done.
    Contended = 8,
    /// The request was planned in an epoch that the responder has fenced; nothing was done.
    Outdated = 9,
}

impl RefusalReason {
    /// Decodes a refusal code. A code of a later release becomes `Unknown`, the only reason that guarantees nothing.
    fn from_code(code: u8) -> RefusalReason {
        match code {
            1 => RefusalReason::Busy,
            2 => RefusalReason::Full,
            3 => RefusalReason::Closed,
            5 => RefusalReason::Unreadable,
            6 => RefusalReason::Unsupported,
            7 => RefusalReason::Partial,
            8 => RefusalReason::Contended,
            9 => RefusalReason::Outdated,
            _ => RefusalReason::Unknown,
        }
    }
}

/// The bit that is set in the kind of every reply.
const REPLY_BIT: u8 = 0x80;
const PING: u8 = 0x01;
const WRITE: u8 = 0x02;
const READ: u8 = 0x03;
pub(super) const SCAN: u8 = 0x04;
const PROOF: u8 = 0x05;
const COMPARE: u8 = 0x06;
const PONG: u8 = REPLY_BIT | 0x01;
const WRITTEN: u8 = REPLY_BIT | 0x02;
const REFUSED: u8 = REPLY_BIT | 0x03;
const GOT: u8 = REPLY_BIT | 0x04;
const DIGEST: u8 = REPLY_BIT | 0x05;
pub(super) const PAGE: u8 = REPLY_BIT | 0x06;
const SAME: u8 = REPLY_BIT | 0x07;
const HEADS: u8 = REPLY_BIT | 0x08;

/// The only flag of `Read` and of `Page`.
const SET: u8 = 1;
const FROM: u8 = 1;
const AFTER: u8 = 2;
const TO: u8 = 4;
const SLICES: u8 = 8;

const ROWS_PENDING: u8 = 1;
const PENDING_UNKNOWN: u8 = 2;
const INCOMPLETE: u8 = 4;

/// The maximum size of a message without its rows: flags, a bound with its length, and a count.
const ROWS_OVERHEAD_BYTES: usize = 1 + (3 + SCAN_BOUND_BYTES_MAX) + 3;
// A single row always fits into a frame. Its two lengths take at most four bytes each.
const _: () = assert!(
    ROWS_OVERHEAD_BYTES + ROW_BYTES_MIN + 8 + KEY_BYTES_MAX + STORED_VALUE_BYTES_MAX
        <= FRAME_BODY_BYTES_MAX
);
const _: () = assert!(MESSAGE_ROWS_MAX < 1 << 21 && SCAN_BOUND_BYTES_MAX < 1 << 21);

impl<'a> Message<'a> {
    /// True if the message is a reply. This also works for unknown kinds.
    #[must_use]
    pub fn is_reply(&self) -> bool {
        self.kind() & REPLY_BIT != 0
    }

    /// True if the message is of a kind that releases before 0.5.0 know, but contains a row with metadata, which they
    /// would misread.
    #[must_use]
    pub fn has_row_meta(&self) -> bool {
        match self {
            Message::Write { rows } | Message::Page { rows, .. } => {
                rows.iter().any(|row| row.entry.version.has_meta())
            }
            Message::Got { entry } => entry.is_some_and(|entry| entry.version.has_meta()),
            _ => false,
        }
    }

    /// Returns the reply to a `Read` that requests only the digest.
    #[must_use]
    pub fn digest_of(entry: Option<&Entry<'_>>) -> Message<'static> {
        Message::Digest {
            version: entry.map_or(Version::ZERO, |entry| entry.version),
            sum: entry.map_or(0, sum),
        }
    }

    pub(crate) fn kind(&self) -> u8 {
        match self {
            Message::Ping => PING,
            Message::Write { .. } => WRITE,
            Message::Read { .. } => READ,
            Message::Scan(_) => SCAN,
            Message::Proof { .. } => PROOF,
            Message::Pong { .. } => PONG,
            Message::Written => WRITTEN,
            Message::Refused { .. } => REFUSED,
            Message::Got { .. } => GOT,
            Message::Digest { .. } => DIGEST,
            Message::Page { .. } => PAGE,
            Message::Compare(_) => COMPARE,
            Message::Same => SAME,
            Message::Heads { .. } => HEADS,
            Message::Order(order) => order.kind(),
            Message::Observe(observe) => observe.kind(),
            Message::Epochs(it) => it.kind(),
            Message::Unknown(kind) => *kind,
        }
    }

    pub(crate) fn put_body(&self, out: &mut Vec<u8>) {
        match self {
            Message::Pong {
                wall_ms,
                owes,
                lacks,
            } => {
                out.extend_from_slice(&wall_ms.to_le_bytes());
                let owes = owes.map_or(PENDING_UNKNOWN, |owes| if owes { ROWS_PENDING } else { 0 });
                out.push(owes | if lacks.is_some() { INCOMPLETE } else { 0 });
                if let Some(lacks) = lacks {
                    out.extend_from_slice(&lacks.to_bytes());
                }
            }
            Message::Write { rows } => put_rows(out, rows),
            Message::Read { key, digest_only } => {
                out.push(u8::from(*digest_only));
                put_prefixed(out, key);
            }
            Message::Scan(scan) => scan.put(out),
            Message::Order(order) => order.put(out),
            Message::Observe(observe) => observe.put(out),
            Message::Epochs(it) => it.put(out),
            Message::Proof { mac } => out.extend_from_slice(mac),
            Message::Ping | Message::Written | Message::Same | Message::Unknown(_) => {}
            Message::Compare(compare) => compare.put(out),
            Message::Heads { heads, resume } => anti_entropy::put_key_versions(out, heads, *resume),
            Message::Refused { why } => out.push(*why as u8),
            Message::Got { entry: None } => out.push(ABSENT),
            Message::Got { entry: Some(entry) } => put_entry(out, entry),
            Message::Digest { version, sum } => {
                put_version(out, *version);
                out.extend_from_slice(&sum.to_le_bytes());
            }
            Message::Page { rows, resume } => {
                out.push(u8::from(resume.is_some()));
                if let Some(resume) = resume {
                    put_prefixed(out, resume);
                }
                put_rows(out, rows);
            }
        }
    }

    pub(crate) fn read(kind: u8, body: &'a [u8]) -> Result<Message<'a>, Malformed> {
        let mut cursor = Cursor::new(body);
        let cursor = &mut cursor;
        let message = match kind {
            PING => Message::Ping,
            WRITE => Message::Write {
                rows: read_rows(cursor)?,
            },
            READ => Message::Read {
                digest_only: read_flags(cursor, SET)? & SET != 0,
                key: read_key(cursor)?,
            },
            SCAN => Message::Scan(Scan::read(cursor)?),
            PROOF => Message::Proof {
                mac: read_array(cursor)?,
            },
            PONG => read_pong(cursor)?,
            WRITTEN => Message::Written,
            COMPARE => Message::Compare(Compare::read(cursor)?),
            SAME => Message::Same,
            HEADS => {
                let (heads, resume) = anti_entropy::read_key_versions(cursor)?;
                Message::Heads { heads, resume }
            }
            REFUSED => Message::Refused {
                why: RefusalReason::from_code(cursor.u8()?),
            },
            GOT => Message::Got {
                entry: read_entry(cursor)?,
            },
            DIGEST => Message::Digest {
                version: read_version(cursor)?,
                sum: cursor.u32()?,
            },
            PAGE => {
                let resume = read_flags(cursor, SET)? & SET != 0;
                Message::Page {
                    resume: read_bound(cursor, resume)?,
                    rows: read_rows(cursor)?,
                }
            }
            0x18..=0x1f | 0x98..=0x9f => match WatchMessage::read(kind, cursor)? {
                Some(observe) => Message::Observe(observe),
                None => return Ok(Message::Unknown(kind)),
            },
            0x20..=0x27 | 0xa0..=0xa7 => match EpochMessage::read(kind, cursor)? {
                Some(it) => Message::Epochs(it),
                None => return Ok(Message::Unknown(kind)),
            },
            _ => match PaxosMessage::read(kind, cursor)? {
                Some(order) => Message::Order(order),
                None => return Ok(Message::Unknown(kind)),
            },
        };
        cursor.is_empty().then_some(message).ok_or(Malformed)
    }
}

/// Returns the checksum of a row without its version. Two rows with the same version and checksum are equal. The UTF-8
/// flag is not covered, because it follows from the value.
#[must_use]
pub fn sum(entry: &Entry<'_>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[u8::from(entry.value().is_some())]);
    hasher.update(entry.value().unwrap_or_default());
    hasher.finalize()
}

impl<'a> Scan<'a> {
    /// A value of `rows_max` that requests no rows. The scan only checks that the entire shard is readable.
    pub const NONE: u32 = 0;
    /// A value of `rows_max` that requests the replica's remaining rows, even if other rows of the range are known to
    /// be lost. Older releases refuse such a range as unreadable.
    pub const REMAINS: u32 = u32::MAX;

    fn put(&self, out: &mut Vec<u8>) {
        let flag = |bit: u8, set: bool| if set { bit } else { 0 };
        out.push(
            flag(FROM, self.from.is_some())
                | flag(AFTER, self.after.is_some())
                | flag(TO, self.to.is_some())
                | flag(SLICES, self.slices.is_some()),
        );
        out.extend_from_slice(&self.shard.to_le_bytes());
        out.extend_from_slice(&self.rows_max.to_le_bytes());
        for bound in [self.from, self.after, self.to].into_iter().flatten() {
            put_prefixed(out, bound);
        }
        if let Some(slices) = &self.slices {
            out.extend_from_slice(&slices.to_bytes());
        }
    }

    fn read(cursor: &mut Cursor<'a>) -> Result<Scan<'a>, Malformed> {
        let flags = read_flags(cursor, FROM | AFTER | TO | SLICES)?;
        Ok(Scan {
            shard: cursor.u16()?,
            rows_max: cursor.u32()?,
            from: read_bound(cursor, flags & FROM != 0)?,
            after: read_bound(cursor, flags & AFTER != 0)?,
            to: read_bound(cursor, flags & TO != 0)?,
            slices: read_slices(cursor, flags & SLICES != 0)?,
        })
    }
}

fn read_pong(cursor: &mut Cursor<'_>) -> Result<Message<'static>, Malformed> {
    let wall_ms = cursor.u64()?;
    let flags = read_flags(cursor, ROWS_PENDING | PENDING_UNKNOWN | INCOMPLETE)?;
    Ok(Message::Pong {
        wall_ms,
        owes: match flags & (ROWS_PENDING | PENDING_UNKNOWN) {
            0 => Some(false),
            ROWS_PENDING => Some(true),
            PENDING_UNKNOWN => None,
            _ => return Err(Malformed),
        },
        lacks: read_slices(cursor, flags & INCOMPLETE != 0)?,
    })
}

/// One sample of each shape of message, matching tests/golden/wire/frame.py.
#[cfg(test)]
pub(super) mod samples;

#[doc(hidden)]
pub use crate::compat::aliases::wire::in_message::*;

#[cfg(test)]
mod tests;
