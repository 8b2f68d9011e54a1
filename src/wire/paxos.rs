//! Pure. The messages that order the writes of a key: the Paxos messages of compare-and-set, and the version query of
//! majority writes. Releases before 0.5.0 support none of them.
//!
//! ```text
//! 10 Newest   horizon version, count varint, key*        90 Bound    flags u8, version
//! 11 Put      rows                                       Written, or 91 Outbid  version
//! 12 Look     flags u8, key                              Got or Digest, or Outbid
//! 13 Promise  flags u8, ballot version, key              Got, or Outbid
//! 14 Decide   condition, needed u16, entry, key          92 Verdict  flags u8, version; or Got
//!
//! condition = 0 ANY | 1 ABSENT | 2 PRESENT | 3 IS version | 4 MISSED version | 5 NEVER
//! flags     = Look: 1 DIGEST    Promise: 1 ADDS    Bound: 1 PARTIAL    Verdict: 1 DONE
//! ```

use super::codec::{
    Malformed, put_entry, put_rows, read_entry, read_flags, read_key, read_rows, read_version,
};
use crate::base::codec::{Cursor, put_prefixed, put_varint, put_version};
use crate::base::condition::Condition;
use crate::base::limits::MESSAGE_ROWS_MAX;
use crate::base::record::{Entry, Row};
use crate::base::version::Version;

/// A request or reply of compare-and-set or of majority reads and writes. See docs/internals/cas.md.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PaxosMessage<'a> {
    /// Requests a version that none of the keys exceeds. Any such version up to `horizon` is acceptable, so the replica
    /// usually need not look the keys up. The reply is `Bound`.
    Newest {
        horizon: Version,
        keys: Vec<&'a [u8]>,
    },
    /// Paxos accept, and any write to a majority. The rows are stored as for `Write`. Once they are durable, the reply
    /// is `Outbid` if a higher ballot was promised for any of them.
    Put { rows: Vec<Row<'a>> },
    /// A read that respects promises. It is like `Read`, but the reply is `Outbid` if a ballot above the replica's row
    /// is promised.
    Look { key: &'a [u8], digest_only: bool },
    /// Paxos prepare: the replica promises the ballot durably, and returns its row. `adds` says that a value will be
    /// proposed, so a replica with a full disk refuses.
    Promise {
        key: &'a [u8],
        ballot: Version,
        adds: bool,
    },
    /// Forwards a client's compare-and-set to the key's proposer. `needed` is the number of replicas that must store
    /// the write.
    Decide {
        key: &'a [u8],
        condition: Condition,
        needed: u16,
        change: Entry<'a>,
    },

    /// The reply to `Newest`. `partial` is true if the replica is still bootstrapping.
    Bound { version: Version, partial: bool },
    /// The reply that the request was preempted. `by` is the ballot that was promised or, for `Promise`, possibly the
    /// version of a newer row.
    Outbid { by: Version },
    /// The reply to `Decide`. If `done` is set, `version` was written. Otherwise the condition is false, and `version`
    /// is the key's current one.
    Verdict { done: bool, version: Version },
}

const NEWEST: u8 = 0x10;
const PUT: u8 = 0x11;
const LOOK: u8 = 0x12;
const PROMISE: u8 = 0x13;
pub(super) const DECIDE: u8 = 0x14;
const BOUND: u8 = 0x90;
const OUTBID: u8 = 0x91;
pub(super) const VERDICT: u8 = 0x92;

impl<'a> PaxosMessage<'a> {
    pub(super) fn kind(&self) -> u8 {
        match self {
            PaxosMessage::Newest { .. } => NEWEST,
            PaxosMessage::Put { .. } => PUT,
            PaxosMessage::Look { .. } => LOOK,
            PaxosMessage::Promise { .. } => PROMISE,
            PaxosMessage::Decide { .. } => DECIDE,
            PaxosMessage::Bound { .. } => BOUND,
            PaxosMessage::Outbid { .. } => OUTBID,
            PaxosMessage::Verdict { .. } => VERDICT,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            PaxosMessage::Newest { horizon, keys } => {
                put_version(out, *horizon);
                put_varint(out, keys.len() as u64);
                keys.iter().for_each(|key| put_prefixed(out, key));
            }
            PaxosMessage::Put { rows } => put_rows(out, rows),
            PaxosMessage::Look { key, digest_only } => {
                out.push(u8::from(*digest_only));
                put_prefixed(out, key);
            }
            PaxosMessage::Promise { key, ballot, adds } => {
                out.push(u8::from(*adds));
                put_version(out, *ballot);
                put_prefixed(out, key);
            }
            PaxosMessage::Decide {
                key,
                condition,
                needed,
                change,
            } => {
                put_condition(out, *condition);
                out.extend_from_slice(&needed.to_le_bytes());
                put_entry(out, change);
                put_prefixed(out, key);
            }
            PaxosMessage::Bound {
                version,
                partial: flag,
            }
            | PaxosMessage::Verdict {
                done: flag,
                version,
            } => {
                out.push(u8::from(*flag));
                put_version(out, *version);
            }
            PaxosMessage::Outbid { by } => put_version(out, *by),
        }
    }

    /// Decodes the body of a message. Returns `None` if `kind` is not one of these messages.
    pub(super) fn read(
        kind: u8,
        cursor: &mut Cursor<'a>,
    ) -> Result<Option<PaxosMessage<'a>>, Malformed> {
        let flag = |cursor: &mut Cursor<'_>| read_flags(cursor, 1).map(|flags| flags != 0);
        Ok(Some(match kind {
            NEWEST => PaxosMessage::Newest {
                horizon: read_version(cursor)?,
                keys: read_keys(cursor)?,
            },
            PUT => PaxosMessage::Put {
                rows: read_rows(cursor)?,
            },
            LOOK => PaxosMessage::Look {
                digest_only: flag(cursor)?,
                key: read_key(cursor)?,
            },
            PROMISE => PaxosMessage::Promise {
                adds: flag(cursor)?,
                ballot: read_version(cursor)?,
                key: read_key(cursor)?,
            },
            DECIDE => PaxosMessage::Decide {
                condition: read_condition(cursor)?,
                needed: cursor.u16()?,
                change: read_entry(cursor)?.ok_or(Malformed)?,
                key: read_key(cursor)?,
            },
            BOUND => PaxosMessage::Bound {
                partial: flag(cursor)?,
                version: read_version(cursor)?,
            },
            OUTBID => PaxosMessage::Outbid {
                by: read_version(cursor)?,
            },
            VERDICT => PaxosMessage::Verdict {
                done: flag(cursor)?,
                version: read_version(cursor)?,
            },
            _ => return Ok(None),
        }))
    }
}

fn read_keys<'a>(cursor: &mut Cursor<'a>) -> Result<Vec<&'a [u8]>, Malformed> {
    let count = cursor.varint()?;
    if !(1..=MESSAGE_ROWS_MAX as u64).contains(&count) {
        return Err(Malformed);
    }
    (0..count).map(|_| read_key(cursor)).collect()
}

fn put_condition(out: &mut Vec<u8>, condition: Condition) {
    out.push(match condition {
        Condition::Any => 0,
        Condition::Absent => 1,
        Condition::Present => 2,
        Condition::Is(_) => 3,
        Condition::Missed(_) => 4,
        Condition::Never => 5,
    });
    if let Condition::Is(version) | Condition::Missed(version) = condition {
        put_version(out, version);
    }
}

fn read_condition(cursor: &mut Cursor<'_>) -> Result<Condition, Malformed> {
    Ok(match cursor.u8()? {
        0 => Condition::Any,
        1 => Condition::Absent,
        2 => Condition::Present,
        // A client may name a version that no clock can have assigned, so this version is not validated.
        3 => Condition::Is(cursor.version()?),
        4 => Condition::Missed(read_version(cursor)?),
        5 => Condition::Never,
        _ => return Err(Malformed),
    })
}
