//! Pure. The messages that order the writes of a key: the Paxos messages of compare-and-set, and the version query of
//! majority writes. Releases before 0.5.0 support none of them.
//!
//! ```text
//! 10 VersionQuery  horizon version, count varint, key*    90 VersionBound  flags u8, version
//! 11 Accept        rows                                   Written, or 91 Preempted  version
//! 12 Read          flags u8, key                          Got or Digest, or Preempted
//! 13 Prepare       flags u8, ballot version, key          Got, or Preempted
//! 14 Cas           condition, needed u16, entry, key      92 CasResult  flags u8, version; or Got
//! 2c Cas           update, the body of 14                 ac CasResult  count i64, the body of 92
//!                                                         ad CasResult  rejection, the body of 92
//!
//! condition = 0 ANY | 1 ABSENT | 2 PRESENT | 3 IS version | 4 MISSED version | 5 NEVER
//! flags     = Read: 1 DIGEST    Prepare: 1 ADDS_DATA    VersionBound: 1 INCOMPLETE    CasResult: 1 WRITTEN
//! ```
//!
//! Kind 2c needs protocol version 6, and can also get any reply to kind 14. [`super::update`] describes its fields.

use super::update::{put_rejection, put_update, read_rejection, read_update};
use crate::base::codec::{Cursor, put_prefixed, put_varint, put_version};
use crate::base::condition::Condition;
use crate::base::condition::update::{Rejection, Update};
use crate::base::limits::MESSAGE_ROWS_MAX;
use crate::base::record::{Entry, Row};
use crate::base::version::Version;
use crate::wire::codec::{
    Malformed, put_entry, put_rows, read_entry, read_flags, read_key, read_rows, read_version,
};

/// A request or reply of compare-and-set or of majority reads and writes. See docs/internals/cas.md.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PaxosMessage<'a> {
    /// Requests a version that none of the keys exceeds. Any such version up to `horizon` is acceptable, so the replica
    /// usually need not look the keys up. The reply is `VersionBound`.
    VersionQuery {
        horizon: Version,
        keys: Vec<&'a [u8]>,
    },
    /// Paxos accept, and any write to a majority. The rows are stored as for `Write`. Once they are durable, the reply
    /// is `Preempted` if a higher ballot was promised for any of them.
    Accept { rows: Vec<Row<'a>> },
    /// A read that respects promises. It is like a plain read, but the reply is `Preempted` if a ballot above the
    /// replica's row is promised.
    Read { key: &'a [u8], digest_only: bool },
    /// Paxos prepare: the replica promises the ballot durably, and returns its row. `only_adds_data` says that a
    /// value will be proposed, so a replica with a full disk refuses.
    Prepare {
        key: &'a [u8],
        ballot: Version,
        only_adds_data: bool,
    },
    /// Forwards a client's compare-and-set to the key's proposer. `needed` is the number of replicas that must store
    /// the write.
    Cas {
        key: &'a [u8],
        condition: Condition,
        needed: u16,
        change: Entry<'a>,
        update: Update,
    },

    /// The reply to `VersionQuery`. `is_incomplete` is true if the replica is still bootstrapping.
    VersionBound {
        version: Version,
        is_incomplete: bool,
    },
    /// The reply that the request was preempted. `by` is the ballot that was promised or, for `Prepare`, possibly the
    /// version of a newer row.
    Preempted { by: Version },
    /// The reply to `Cas`, with the version that was written or else the key's current one.
    CasResult {
        verdict: CasVerdict,
        version: Version,
    },
}

/// How the proposer has decided a forwarded write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CasVerdict {
    Written,
    /// An increment has produced this value.
    Counted(i64),
    /// The condition is false.
    Unmet,
    Rejected(Rejection),
}

const VERSION_QUERY: u8 = 0x10;
const ACCEPT: u8 = 0x11;
const READ: u8 = 0x12;
const PREPARE: u8 = 0x13;
const CAS: u8 = 0x14;
const CAS_WITH_UPDATE: u8 = 0x2c;
const VERSION_BOUND: u8 = 0x90;
const PREEMPTED: u8 = 0x91;
const CAS_RESULT: u8 = 0x92;
const CAS_COUNTED: u8 = 0xac;
const CAS_REJECTED: u8 = 0xad;

impl<'a> PaxosMessage<'a> {
    pub(super) fn kind(&self) -> u8 {
        match self {
            PaxosMessage::VersionQuery { .. } => VERSION_QUERY,
            PaxosMessage::Accept { .. } => ACCEPT,
            PaxosMessage::Read { .. } => READ,
            PaxosMessage::Prepare { .. } => PREPARE,
            PaxosMessage::Cas { update, .. } if update.is_plain() => CAS,
            PaxosMessage::Cas { .. } => CAS_WITH_UPDATE,
            PaxosMessage::VersionBound { .. } => VERSION_BOUND,
            PaxosMessage::Preempted { .. } => PREEMPTED,
            PaxosMessage::CasResult { verdict, .. } => match verdict {
                CasVerdict::Written | CasVerdict::Unmet => CAS_RESULT,
                CasVerdict::Counted(_) => CAS_COUNTED,
                CasVerdict::Rejected(_) => CAS_REJECTED,
            },
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            PaxosMessage::VersionQuery { horizon, keys } => {
                put_version(out, *horizon);
                put_varint(out, keys.len() as u64);
                keys.iter().for_each(|key| put_prefixed(out, key));
            }
            PaxosMessage::Accept { rows } => put_rows(out, rows),
            PaxosMessage::Read { key, digest_only } => {
                out.push(u8::from(*digest_only));
                put_prefixed(out, key);
            }
            PaxosMessage::Prepare {
                key,
                ballot,
                only_adds_data,
            } => {
                out.push(u8::from(*only_adds_data));
                put_version(out, *ballot);
                put_prefixed(out, key);
            }
            PaxosMessage::Cas {
                key,
                condition,
                needed,
                change,
                update,
            } => {
                if !update.is_plain() {
                    put_update(out, *update);
                }
                put_condition(out, *condition);
                out.extend_from_slice(&needed.to_le_bytes());
                put_entry(out, change);
                put_prefixed(out, key);
            }
            PaxosMessage::VersionBound {
                version,
                is_incomplete,
            } => {
                out.push(u8::from(*is_incomplete));
                put_version(out, *version);
            }
            PaxosMessage::CasResult { verdict, version } => {
                put_verdict(out, *verdict);
                put_version(out, *version);
            }
            PaxosMessage::Preempted { by } => put_version(out, *by),
        }
    }

    /// Decodes the body of a message. Returns `None` if `kind` is not one of these messages.
    pub(super) fn read(
        kind: u8,
        cursor: &mut Cursor<'a>,
    ) -> Result<Option<PaxosMessage<'a>>, Malformed> {
        let flag = |cursor: &mut Cursor<'_>| read_flags(cursor, 1).map(|flags| flags != 0);
        Ok(Some(match kind {
            VERSION_QUERY => PaxosMessage::VersionQuery {
                horizon: read_version(cursor)?,
                keys: read_keys(cursor)?,
            },
            ACCEPT => PaxosMessage::Accept {
                rows: read_rows(cursor)?,
            },
            READ => PaxosMessage::Read {
                digest_only: flag(cursor)?,
                key: read_key(cursor)?,
            },
            PREPARE => PaxosMessage::Prepare {
                only_adds_data: flag(cursor)?,
                ballot: read_version(cursor)?,
                key: read_key(cursor)?,
            },
            CAS | CAS_WITH_UPDATE => PaxosMessage::Cas {
                update: match kind {
                    CAS => Update::default(),
                    _ => read_update(cursor)?,
                },
                condition: read_condition(cursor)?,
                needed: cursor.u16()?,
                change: read_entry(cursor)?.ok_or(Malformed)?,
                key: read_key(cursor)?,
            },
            VERSION_BOUND => PaxosMessage::VersionBound {
                is_incomplete: flag(cursor)?,
                version: read_version(cursor)?,
            },
            PREEMPTED => PaxosMessage::Preempted {
                by: read_version(cursor)?,
            },
            CAS_RESULT | CAS_COUNTED | CAS_REJECTED => PaxosMessage::CasResult {
                verdict: read_verdict(kind, cursor)?,
                version: read_version(cursor)?,
            },
            _ => return Ok(None),
        }))
    }
}

fn put_verdict(out: &mut Vec<u8>, verdict: CasVerdict) {
    match verdict {
        CasVerdict::Written | CasVerdict::Unmet => {}
        CasVerdict::Counted(count) => out.extend_from_slice(&count.to_le_bytes()),
        CasVerdict::Rejected(why) => put_rejection(out, why),
    }
    let is_written = matches!(verdict, CasVerdict::Written | CasVerdict::Counted(_));
    out.push(u8::from(is_written));
}

fn read_verdict(kind: u8, cursor: &mut Cursor<'_>) -> Result<CasVerdict, Malformed> {
    let of_update = match kind {
        CAS_COUNTED => Some(CasVerdict::Counted(cursor.u64()?.cast_signed())),
        CAS_REJECTED => Some(CasVerdict::Rejected(read_rejection(cursor)?)),
        _ => None,
    };
    let plain = match read_flags(cursor, 1)? {
        0 => CasVerdict::Unmet,
        _ => CasVerdict::Written,
    };
    Ok(of_update.unwrap_or(plain))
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
