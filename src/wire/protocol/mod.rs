//! Pure. The requests and replies between nodes, and their binary encoding.
//!
//! ```text
//! requests, initiator to responder            replies, with bit 7 set
//! 01 Ping                                     81 Pong     wall_ms u64, flags u8, [slices 512]
//! 02 Write  rows                              82 Written
//! 03 Read   flags u8, key                     83 Refused  why u8
//! 07 Scan: see `scan`                         84 Got      one entry, or the state ABSENT alone
//! 05 Proof  mac 32                            85 Digest   version, sum u32
//!                                             86 Page     flags u8, [resume], rows; 89 if it omits dead rows
//! 06, 08 Compare, 09 TimelineRequest           87 Same, 88 KeyVersions, 8a Timeline: see `anti_entropy`
//! 0a to 0c                                    8b, 8c: see `history`
//!                                             8d FullShards  count varint, shard u16*
//! 0d, 0e                                      8e: see `moving`
//! 10 to 17, 2c to 2f                          90 to 94, ac to af: see `paxos`
//! 18 to 1f                                    98 to 9f: see `watch`
//! 20, 21                                      a1, a2: see `epochs`
//!
//! rows    = count varint, (entry, key)*       key, resume = varint length, bytes
//! entry   = state u8, version, [value]        value = varint length, bytes: only with a live state
//! version = hlc u64, origin u32               state = 0 DELETED, 1 LIVE, 2 LIVE and UTF-8, 3 ABSENT (Got only)
//!           (the coordinator of the write has checked whether the value is UTF-8; the decoder does not)
//! flags   = Read: 1 DIGEST    Page: 1 RESUME
//!           Pong: 1 ROWS_PENDING or 2 PENDING_UNKNOWN (never both), 4 INCOMPLETE (the slices follow)
//!
//! Write of "a" = "xy" (text), version 5.7:
//!   01  02  05 00 00 00 00 00 00 00  07 00 00 00  02 78 79  01 61
//! ```
//!
//! Integers are little-endian. The decoder validates everything, so that a decoded message can be carried out: keys and
//! values must be within the store's limits, and unknown flags and trailing bytes are errors. A new meaning therefore
//! needs a new kind of message, which the previous release answers with `Refused`. Bit 7 lets it recognise replies of
//! unknown kinds, which must not be answered.

pub(crate) mod cas;
pub(crate) mod epochs;
pub(crate) mod frame;
pub(crate) mod history;
pub(crate) mod moving;
pub(crate) mod paxos;
pub(crate) mod scan;
pub(crate) mod watch;

use std::borrow::Cow;

use self::epochs::EpochMessage;
use self::moving::{MoveRequest, PullStatus};
use self::paxos::PaxosMessage;
use self::scan::{SCAN, Scan};
use self::watch::WatchMessage;
use crate::base::codec::{Cursor, put_prefixed, put_varint, put_version};
use crate::base::limits::{
    FRAME_BODY_BYTES_MAX, KEY_BYTES_MAX, MESSAGE_ROWS_MAX, ROW_VALUE_BYTES_MAX, SCAN_BOUND_BYTES_MAX, SHARDS_MAX,
};
use crate::base::member::timeline::Timeline;
use crate::base::record::{Entry, Row};
use crate::base::rows::Rows;
use crate::base::slices::Slices;
use crate::base::version::Version;
use crate::wire::anti_entropy;
use crate::wire::anti_entropy::{Compare, KeyVersion};
use crate::wire::codec::{
    ABSENT, ROW_BYTES_MIN, put_entry, put_rows, read_array, read_bound, read_entry, read_flags, read_key,
    read_packed_rows, read_rows, read_slices, read_version,
};
use crate::wire::proof::Mac;
use crate::wire::protocol::history::HistoryMessage;
use crate::wire::small_list::SmallList;

pub(crate) use crate::wire::codec::Malformed;

/// A request or a reply. Keys and values are borrowed from the received frame, or from the sender's buffers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// The heartbeat, which also requests the responder's wall clock.
    Ping,
    /// Stores the rows durably. A row that is older than the stored one has no effect.
    Write { rows: SmallList<Row<'a>> },
    /// Requests the row of a key. The reply is `Digest` if `digest_only` is set, and `Got` otherwise.
    Read { key: &'a [u8], digest_only: bool },
    /// Requests one page of a shard's rows.
    Scan(Scan<'a>),
    /// Proves that the initiator knows the cluster secret. It is the first frame after the handshake, and has no reply.
    /// Either node sends another when its first secret changes.
    Proof { mac: Mac },
    /// Compares a key range for anti-entropy, without the rows whose timestamp is less than `since`.
    Compare { compare: Compare<'a>, since: u64 },
    /// Requests the timeline of a shard.
    TimelineRequest { shard: u16 },

    /// The reply to `Ping`, with the responder's wall clock and the bootstrap state of both nodes.
    Pong {
        wall_ms: u64,
        /// Whether the responder still has dirty slices to send to the initiator, or `None` if it does not know yet.
        has_pending: Option<bool>,
        /// The slices in which the responder's own replica is incomplete, or `None` if there are none.
        missing_slices: Option<Box<Slices>>,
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
        rows: Cow<'a, Rows>,
        resume: Option<&'a [u8]>,
        /// True if the responder has left out tombstones or expired values, as the scan's options allowed.
        omits_dead_rows: bool,
    },

    /// The reply to `Compare` if the responder has the same rows.
    Same,
    /// The reply to `Compare` if the rows differ: the responder's key hashes and versions up to `resume` or, if that is
    /// `None`, in the entire range.
    KeyVersions { key_versions: Vec<KeyVersion>, resume: Option<&'a [u8]> },
    /// The reply to `TimelineRequest`.
    Timeline(Timeline),

    /// The shards of the responder's core that refuse puts for lack of space. It is sent under an id of no request
    /// whenever they change, and holds for as long as the link is open.
    FullShards(Vec<u16>),

    /// Requests rows for a joining member, or its progress.
    Move(Box<MoveRequest>),
    /// The reply to a request for that progress.
    PullStatus(PullStatus),

    /// A message that moves history, or refuses a read of the past.
    History(HistoryMessage),
    /// A message of compare-and-set or of majority reads and writes.
    Paxos(PaxosMessage<'a>),
    /// A status or change feed message.
    Watch(WatchMessage<'a>),
    /// A message about membership or rollback detection.
    Epoch(EpochMessage<'a>),

    /// A message of a kind that this release does not know. If it is a request, the receiver replies
    /// `Refused { Unsupported }`. If it is a reply, the request has failed.
    Unknown(u8),
}

/// The reason why a request was refused. The codes are sent on the wire, and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RefusalReason {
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
    /// The disk accepts deletions, but has no room for another receipt; nothing was done.
    FullOfReceipts = 10,
}

impl RefusalReason {
    /// Decodes a refusal code. A code of a later release becomes `Unknown`, the only reason that guarantees nothing.
    pub(crate) fn from_code(code: u8) -> RefusalReason {
        match code {
            1 => RefusalReason::Busy,
            2 => RefusalReason::Full,
            3 => RefusalReason::Closed,
            5 => RefusalReason::Unreadable,
            6 => RefusalReason::Unsupported,
            7 => RefusalReason::Partial,
            8 => RefusalReason::Contended,
            9 => RefusalReason::Outdated,
            10 => RefusalReason::FullOfReceipts,
            _ => RefusalReason::Unknown,
        }
    }
}

/// The bit that is set in the kind of every reply.
const REPLY_BIT: u8 = 0x80;
const PING: u8 = 0x01;
const WRITE: u8 = 0x02;
const READ: u8 = 0x03;
const PROOF: u8 = 0x05;
const COMPARE: u8 = 0x06;
const COMPARE_SINCE: u8 = 0x08;
const TIMELINE_REQUEST: u8 = 0x09;
const PONG: u8 = REPLY_BIT | 0x01;
const WRITTEN: u8 = REPLY_BIT | 0x02;
const REFUSED: u8 = REPLY_BIT | 0x03;
const GOT: u8 = REPLY_BIT | 0x04;
const DIGEST: u8 = REPLY_BIT | 0x05;
const PAGE: u8 = REPLY_BIT | 0x06;
const SAME: u8 = REPLY_BIT | 0x07;
const KEY_VERSIONS: u8 = REPLY_BIT | 0x08;
const LIVE_PAGE: u8 = REPLY_BIT | 0x09;
const TIMELINE: u8 = REPLY_BIT | 0x0a;
const FULL_SHARDS: u8 = REPLY_BIT | 0x0d;

/// The only flag of `Read` and of `Page`.
const SET: u8 = 1;

const ROWS_PENDING: u8 = 1;
const PENDING_UNKNOWN: u8 = 2;
const INCOMPLETE: u8 = 4;

/// The maximum size of a message without its rows: flags, a bound with its length, and a count.
const ROWS_OVERHEAD_BYTES: usize = 1 + (3 + SCAN_BOUND_BYTES_MAX) + 3;
// A single row always fits into a frame. Its two lengths take at most four bytes each.
const _: () =
    assert!(ROWS_OVERHEAD_BYTES + ROW_BYTES_MIN + 8 + KEY_BYTES_MAX + ROW_VALUE_BYTES_MAX <= FRAME_BODY_BYTES_MAX);
const _: () = assert!(MESSAGE_ROWS_MAX < 1 << 21 && SCAN_BOUND_BYTES_MAX < 1 << 21);

impl<'a> Message<'a> {
    /// True if the message is a reply. This also works for unknown kinds.
    #[must_use]
    pub(crate) fn is_reply(&self) -> bool {
        self.kind() & REPLY_BIT != 0
    }

    /// Returns the reply to a `Read` that requests only the digest.
    #[must_use]
    pub(crate) fn digest_of(entry: Option<&Entry<'_>>) -> Message<'static> {
        Message::Digest { version: entry.map_or(Version::ZERO, |entry| entry.version), sum: entry.map_or(0, sum) }
    }

    #[inline]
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
            Message::Page { omits_dead_rows: true, .. } => LIVE_PAGE,
            Message::Page { .. } => PAGE,
            Message::Compare { since: 0, .. } => COMPARE,
            Message::Compare { .. } => COMPARE_SINCE,
            Message::TimelineRequest { .. } => TIMELINE_REQUEST,
            Message::Timeline(_) => TIMELINE,
            Message::FullShards(_) => FULL_SHARDS,
            Message::Same => SAME,
            Message::KeyVersions { .. } => KEY_VERSIONS,
            Message::Move(request) => request.kind(),
            Message::PullStatus(_) => moving::STATUS,
            Message::History(history) => history.kind(),
            Message::Paxos(paxos) => paxos.kind(),
            Message::Watch(watch) => watch.kind(),
            Message::Epoch(epoch) => epoch.kind(),
            Message::Unknown(kind) => *kind,
        }
    }

    pub(crate) fn put_body(&self, out: &mut Vec<u8>) {
        match self {
            Message::Pong { wall_ms, has_pending, missing_slices } => {
                out.extend_from_slice(&wall_ms.to_le_bytes());
                let has_pending =
                    has_pending.map_or(PENDING_UNKNOWN, |has_pending| if has_pending { ROWS_PENDING } else { 0 });
                out.push(has_pending | if missing_slices.is_some() { INCOMPLETE } else { 0 });
                if let Some(missing_slices) = missing_slices {
                    out.extend_from_slice(&missing_slices.to_bytes());
                }
            }
            Message::Write { rows } => put_rows(out, rows.iter().copied()),
            Message::Read { key, digest_only } => {
                out.push(u8::from(*digest_only));
                put_prefixed(out, key);
            }
            Message::Scan(scan) => scan.put(out),
            Message::Move(request) => request.put(out),
            Message::PullStatus(status) => status.put(out),
            Message::History(history) => history.put(out),
            Message::Paxos(paxos) => paxos.put(out),
            Message::Watch(watch) => watch.put(out),
            Message::Epoch(epoch) => epoch.put(out),
            Message::Proof { mac } => out.extend_from_slice(mac),
            Message::Ping | Message::Written | Message::Same | Message::Unknown(_) => {}
            Message::Compare { compare, since } => {
                if *since > 0 {
                    out.extend_from_slice(&since.to_le_bytes());
                }
                compare.put(out);
            }
            Message::TimelineRequest { shard } => out.extend_from_slice(&shard.to_le_bytes()),
            Message::Timeline(timeline) => anti_entropy::put_timeline(out, timeline),
            Message::FullShards(shards) => {
                put_varint(out, shards.len() as u64);
                out.extend(shards.iter().flat_map(|shard| shard.to_le_bytes()));
            }
            Message::KeyVersions { key_versions, resume } => anti_entropy::put_key_versions(out, key_versions, *resume),
            Message::Refused { why } => out.push(*why as u8),
            Message::Got { entry: None } => out.push(ABSENT),
            Message::Got { entry: Some(entry) } => put_entry(out, entry),
            Message::Digest { version, sum } => {
                put_version(out, *version);
                out.extend_from_slice(&sum.to_le_bytes());
            }
            Message::Page { rows, resume, .. } => {
                out.push(u8::from(resume.is_some()));
                if let Some(resume) = resume {
                    put_prefixed(out, resume);
                }
                put_rows(out, rows.iter());
            }
        }
    }

    pub(crate) fn read(kind: u8, body: &'a [u8]) -> Result<Message<'a>, Malformed> {
        let cursor = &mut Cursor::new(body);
        match kind {
            PING => Message::Ping.ending_at(cursor),
            WRITE => {
                let rows = read_rows(cursor)?;
                Message::Write { rows }.ending_at(cursor)
            }
            READ => {
                let digest_only = read_flags(cursor, SET)? != 0;
                let key = read_key(cursor)?;
                Message::Read { key, digest_only }.ending_at(cursor)
            }
            SCAN => Message::Scan(Scan::read(cursor)?).ending_at(cursor),
            PROOF => {
                let mac = read_array(cursor)?;
                Message::Proof { mac }.ending_at(cursor)
            }
            PONG => read_pong(cursor)?.ending_at(cursor),
            WRITTEN => Message::Written.ending_at(cursor),
            COMPARE | COMPARE_SINCE => read_compare(kind, cursor)?.ending_at(cursor),
            TIMELINE_REQUEST => Message::TimelineRequest { shard: cursor.u16()? }.ending_at(cursor),
            TIMELINE => Message::Timeline(anti_entropy::read_timeline(cursor)?).ending_at(cursor),
            FULL_SHARDS => read_full_shards(cursor)?.ending_at(cursor),
            SAME => Message::Same.ending_at(cursor),
            KEY_VERSIONS => {
                let (key_versions, resume) = anti_entropy::read_key_versions(cursor)?;
                Message::KeyVersions { key_versions, resume }.ending_at(cursor)
            }
            REFUSED => {
                let why = RefusalReason::from_code(cursor.u8()?);
                Message::Refused { why }.ending_at(cursor)
            }
            GOT => {
                let entry = read_entry(cursor)?;
                Message::Got { entry }.ending_at(cursor)
            }
            DIGEST => {
                let version = read_version(cursor)?;
                let sum = cursor.u32()?;
                Message::Digest { version, sum }.ending_at(cursor)
            }
            PAGE | LIVE_PAGE => {
                let resume = read_flags(cursor, SET)? & SET != 0;
                Message::Page {
                    resume: read_bound(cursor, resume)?,
                    rows: Cow::Owned(read_packed_rows(cursor)?),
                    omits_dead_rows: kind == LIVE_PAGE,
                }
                .ending_at(cursor)
            }
            moving::PROGRESS | moving::PULL => Message::Move(MoveRequest::read(kind, cursor)?).ending_at(cursor),
            moving::STATUS => Message::PullStatus(PullStatus::read(cursor)?).ending_at(cursor),
            0x0a..=0x0c | 0x8b | 0x8c => Message::History(HistoryMessage::read(kind, cursor)?).ending_at(cursor),
            0x18..=0x1f | 0x98..=0x9f => match WatchMessage::read(kind, cursor)? {
                Some(watch) => Message::Watch(watch).ending_at(cursor),
                None => Ok(Message::Unknown(kind)),
            },
            0x20..=0x27 | 0xa0..=0xa7 => match EpochMessage::read(kind, cursor)? {
                Some(epoch) => Message::Epoch(epoch).ending_at(cursor),
                None => Ok(Message::Unknown(kind)),
            },
            _ => PaxosMessage::read(kind, cursor),
        }
    }

    /// Returns this message, unless bytes follow it. Each kind calls this itself, so that only its own fields are
    /// copied.
    #[inline(always)]
    fn ending_at(self, cursor: &Cursor<'_>) -> Result<Message<'a>, Malformed> {
        if cursor.is_empty() { Ok(self) } else { Err(Malformed) }
    }
}

/// Returns the checksum of a row without its version. Two rows with the same version and checksum are equal. The UTF-8
/// flag is not covered, because it follows from the value.
#[must_use]
pub(crate) fn sum(entry: &Entry<'_>) -> u32 {
    let mut hasher = new_crc();
    hasher.update(&[u8::from(entry.value().is_some())]);
    hasher.update(entry.value().unwrap_or_default());
    hasher.finalize()
}

/// Returns the [`sum`] of a row whose value has this length and CRC-32.
pub(crate) fn sum_of_value(bytes: usize, crc: u32) -> u32 {
    let mut hasher = new_crc();
    hasher.update(&[1]);
    hasher.combine(&crc32fast::Hasher::new_with_initial_len(crc, bytes as u64));
    hasher.finalize()
}

/// Returns an empty CRC-32 hasher. Creating one detects the processor's features, which costs as much as hashing a
/// short message.
#[inline]
fn new_crc() -> crc32fast::Hasher {
    thread_local!(static EMPTY: crc32fast::Hasher = crc32fast::Hasher::new());
    EMPTY.with(Clone::clone)
}

fn read_compare<'a>(kind: u8, cursor: &mut Cursor<'a>) -> Result<Message<'a>, Malformed> {
    let since = if kind == COMPARE_SINCE { cursor.u64()? } else { 0 };
    if kind == COMPARE_SINCE && since == 0 {
        return Err(Malformed);
    }
    Ok(Message::Compare { compare: Compare::read(cursor)?, since })
}

fn read_full_shards(cursor: &mut Cursor<'_>) -> Result<Message<'static>, Malformed> {
    let count = cursor.varint()?;
    if count > u64::from(SHARDS_MAX) {
        return Err(Malformed);
    }
    let shards: Result<Vec<u16>, _> = (0..count).map(|_| cursor.u16()).collect();
    Ok(Message::FullShards(shards?))
}

fn read_pong(cursor: &mut Cursor<'_>) -> Result<Message<'static>, Malformed> {
    let wall_ms = cursor.u64()?;
    let flags = read_flags(cursor, ROWS_PENDING | PENDING_UNKNOWN | INCOMPLETE)?;
    Ok(Message::Pong {
        wall_ms,
        has_pending: match flags & (ROWS_PENDING | PENDING_UNKNOWN) {
            0 => Some(false),
            ROWS_PENDING => Some(true),
            PENDING_UNKNOWN => None,
            _ => return Err(Malformed),
        },
        missing_slices: read_slices(cursor, flags & INCOMPLETE != 0)?,
    })
}

/// One sample of each shape of message, matching tests/golden/wire/frame.py.
#[cfg(any(test, fuzzing))]
pub(crate) mod samples;

#[cfg(test)]
mod tests;
