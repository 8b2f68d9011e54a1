//! Pure. The messages that order the writes of a key: the Paxos messages of compare-and-set, and those by which a
//! write to a majority gets its version.
//!
//! ```text
//! 10 VersionQuery  horizon version, count varint, key*    90 VersionBound  flags u8, version
//! 11 Accept        rows                                   Written, or 91 Preempted  version
//! 12 Read          flags u8, key                          Got or Digest, or Preempted
//! 13 Prepare       flags u8, ballot version, key          Got, or Preempted
//! 15 FencedRead    fence version, key                     Got, or Preempted
//! 16 AcceptIfNewest  entry, key                           93 Confirmed and then Written,
//!                                                         or 94 Declined  flags u8, [version]
//! 17 Cas  held_ms u32 (not 0), the kind and the body of a Cas that has not been held
//! 2d AcceptOver    flags u8, over version, entry, key     Written, or Declined
//! 2e AcceptIfUnchanged  entry, key, count varint, (version, key)*     as for Accept, or Declined, or Refused
//! 2f ReadMany      flags u8, count varint, key*           af GotMany  count varint, (entry or the state ABSENT)*
//!
//! flags     = Read: 1 DIGEST    Prepare, AcceptOver: 1 ADDS_DATA    VersionBound: 1 INCOMPLETE    Declined: 1 BOUND
//!             ReadMany: 1 VERSIONS_ONLY
//! ```
//!
//! [`super::cas`] encodes `Cas` and `CasResult`.

use super::{Message, cas};
use crate::base::codec::{Cursor, put_prefixed, put_varint, put_version};
use crate::base::condition::proposal::{Proposal, Verdict};
use crate::base::entries::Entries;
use crate::base::limits::{MESSAGE_ROWS_MAX, TRANSACTION_ITEMS_MAX};
use crate::base::record::{Entry, Row};
use crate::base::version::Version;
use crate::wire::codec::{
    ABSENT, Malformed, put_entry, put_row, put_rows, read_entry, read_flags, read_key, read_row, read_rows,
    read_version,
};
use crate::wire::small_list::SmallList;

/// A request or reply of compare-and-set or of majority reads and writes. See docs/internals/cas.md.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PaxosMessage<'a> {
    /// Requests a version that none of the keys exceeds. Any such version up to `horizon` is acceptable, so the replica
    /// usually need not look the keys up. The reply is `VersionBound`.
    VersionQuery { horizon: Version, keys: SmallList<&'a [u8]> },
    /// Paxos accept, and any write to a majority. The rows are stored as for `Write`. Once they are durable, the reply
    /// is `Preempted` if a higher ballot was promised for any of them.
    Accept { rows: SmallList<Row<'a>> },
    /// A version query and an `Accept` in one. If the key has no row and no promise at or above the row's version, the
    /// replica replies `Confirmed` at once, and goes on as for `Accept`. Otherwise the reply is `Declined`.
    AcceptIfNewest { row: Row<'a> },
    /// A `Prepare` and an `Accept` in one, under the row's version. The replica declines if the key has a row above
    /// `over`, or another round. `only_adds_data` is as for `Prepare`.
    AcceptOver { row: Row<'a>, over: Version, only_adds_data: bool },
    /// The validation of a transaction, and the `Accept` of its commit. If one of the keys has a row above its version,
    /// the replica declines, or refuses with `Contended`.
    AcceptIfUnchanged { row: Row<'a>, versions: Vec<(&'a [u8], Version)> },
    /// A read that respects promises. It is like a plain read, but the reply is `Preempted` if a ballot above the
    /// replica's row is promised.
    Read { key: &'a [u8], digest_only: bool },
    /// Like `Read`, for many keys of one core. With `versions_only`, the rows in `GotMany` have empty values.
    ReadMany { keys: SmallList<&'a [u8]>, versions_only: bool },
    /// Like `Read` for the whole row, and the replica promises no ballot below `fence` for the key afterwards.
    FencedRead { key: &'a [u8], fence: Version },
    /// Paxos prepare: the replica promises the ballot durably, and returns its row. `only_adds_data` says that a
    /// value will be proposed, so a replica with a full disk refuses.
    Prepare { key: &'a [u8], ballot: Version, only_adds_data: bool },
    /// Forwards a request to the key's proposer. Members have held it back for `held_ms` so far.
    Cas { key: &'a [u8], proposal: Proposal<Entry<'a>>, held_ms: u32 },

    /// The reply to `VersionQuery`. `is_incomplete` is true if the replica is still bootstrapping.
    VersionBound { version: Version, is_incomplete: bool },
    /// The reply that the request was preempted. `by` is the ballot that was promised or, for `Prepare`, possibly the
    /// version of a newer row.
    Preempted { by: Version },
    /// The first of two replies to `AcceptIfNewest`: the row is the newest, and is on its way to the disk.
    Confirmed,
    /// The reply to an accept whose precondition does not hold, so that nothing is stored. For `AcceptIfNewest`,
    /// `bound` is a version that the key does not exceed, if the replica can tell.
    Declined { bound: Option<Version> },
    /// The reply to `ReadMany`, with an item for each key. That is `None` if the key needs a `Read` of its own, and a
    /// tombstone with the version zero if it has no row.
    GotMany(Box<Entries>),
    /// The reply to `Cas`.
    CasResult(Verdict),
}

const VERSION_QUERY: u8 = 0x10;
const ACCEPT: u8 = 0x11;
const READ: u8 = 0x12;
const PREPARE: u8 = 0x13;
const FENCED_READ: u8 = 0x15;
const ACCEPT_IF_NEWEST: u8 = 0x16;
const HELD_CAS: u8 = 0x17;
const ACCEPT_OVER: u8 = 0x2d;
const ACCEPT_IF_UNCHANGED: u8 = 0x2e;
const READ_MANY: u8 = 0x2f;
const VERSION_BOUND: u8 = 0x90;
const PREEMPTED: u8 = 0x91;
const CONFIRMED: u8 = 0x93;
const DECLINED: u8 = 0x94;
const GOT_MANY: u8 = 0xaf;

impl<'a> PaxosMessage<'a> {
    pub(super) fn kind(&self) -> u8 {
        match self {
            PaxosMessage::VersionQuery { .. } => VERSION_QUERY,
            PaxosMessage::Accept { .. } => ACCEPT,
            PaxosMessage::AcceptIfNewest { .. } => ACCEPT_IF_NEWEST,
            PaxosMessage::AcceptOver { .. } => ACCEPT_OVER,
            PaxosMessage::AcceptIfUnchanged { .. } => ACCEPT_IF_UNCHANGED,
            PaxosMessage::Read { .. } => READ,
            PaxosMessage::ReadMany { .. } => READ_MANY,
            PaxosMessage::GotMany(_) => GOT_MANY,
            PaxosMessage::FencedRead { .. } => FENCED_READ,
            PaxosMessage::Prepare { .. } => PREPARE,
            PaxosMessage::Cas { proposal, held_ms: 0, .. } => cas::proposal_kind(proposal),
            PaxosMessage::Cas { .. } => HELD_CAS,
            PaxosMessage::VersionBound { .. } => VERSION_BOUND,
            PaxosMessage::Preempted { .. } => PREEMPTED,
            PaxosMessage::Confirmed => CONFIRMED,
            PaxosMessage::Declined { .. } => DECLINED,
            PaxosMessage::CasResult(verdict) => cas::verdict_kind(verdict),
        }
    }

    #[inline]
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            PaxosMessage::VersionQuery { horizon, keys } => {
                put_version(out, *horizon);
                put_keys(out, keys);
            }
            PaxosMessage::ReadMany { keys, versions_only } => {
                out.push(u8::from(*versions_only));
                put_keys(out, keys);
            }
            PaxosMessage::GotMany(entries) => put_entries(out, entries),
            PaxosMessage::Accept { rows } => put_rows(out, rows.iter().copied()),
            PaxosMessage::AcceptIfNewest { row } => put_row(out, row),
            PaxosMessage::AcceptOver { row, over, only_adds_data } => {
                out.push(u8::from(*only_adds_data));
                put_version(out, *over);
                put_row(out, row);
            }
            PaxosMessage::AcceptIfUnchanged { row, versions } => {
                put_row(out, row);
                put_varint(out, versions.len() as u64);
                for (key, version) in versions {
                    put_version(out, *version);
                    put_prefixed(out, key);
                }
            }
            PaxosMessage::Read { key, digest_only } => {
                out.push(u8::from(*digest_only));
                put_prefixed(out, key);
            }
            PaxosMessage::FencedRead { key, fence } => {
                put_version(out, *fence);
                put_prefixed(out, key);
            }
            PaxosMessage::Prepare { key, ballot, only_adds_data } => {
                out.push(u8::from(*only_adds_data));
                put_version(out, *ballot);
                put_prefixed(out, key);
            }
            PaxosMessage::Cas { key, proposal, held_ms } => {
                if *held_ms > 0 {
                    out.extend(held_ms.to_le_bytes());
                    out.push(cas::proposal_kind(proposal));
                }
                cas::put_proposal(out, proposal);
                put_prefixed(out, key);
            }
            PaxosMessage::VersionBound { version, is_incomplete } => {
                out.push(u8::from(*is_incomplete));
                put_version(out, *version);
            }
            PaxosMessage::CasResult(verdict) => cas::put_verdict(out, verdict),
            PaxosMessage::Preempted { by } => put_version(out, *by),
            PaxosMessage::Confirmed => {}
            PaxosMessage::Declined { bound } => {
                out.push(u8::from(bound.is_some()));
                if let Some(bound) = bound {
                    put_version(out, *bound);
                }
            }
        }
    }

    /// Decodes the body of a message. The result is `Unknown` if `kind` is not one of these messages.
    #[inline]
    pub(super) fn read(kind: u8, cursor: &mut Cursor<'a>) -> Result<Message<'a>, Malformed> {
        let flag = |cursor: &mut Cursor<'_>| read_flags(cursor, 1).map(|flags| flags != 0);
        match kind {
            VERSION_QUERY => {
                let horizon = read_version(cursor)?;
                let keys = read_keys(cursor)?;
                Message::Paxos(Self::VersionQuery { horizon, keys }).ending_at(cursor)
            }
            ACCEPT => {
                let rows = read_rows(cursor)?;
                Message::Paxos(Self::Accept { rows }).ending_at(cursor)
            }
            ACCEPT_IF_NEWEST => {
                let row = read_row(cursor)?;
                Message::Paxos(Self::AcceptIfNewest { row }).ending_at(cursor)
            }
            ACCEPT_OVER => read_accept_over(cursor),
            ACCEPT_IF_UNCHANGED => read_accept_if_unchanged(cursor),
            READ => {
                let digest_only = flag(cursor)?;
                let key = read_key(cursor)?;
                Message::Paxos(Self::Read { key, digest_only }).ending_at(cursor)
            }
            READ_MANY => {
                let versions_only = flag(cursor)?;
                let keys = read_keys(cursor)?;
                Message::Paxos(Self::ReadMany { keys, versions_only }).ending_at(cursor)
            }
            GOT_MANY => Message::Paxos(Self::GotMany(read_entries(cursor)?)).ending_at(cursor),
            FENCED_READ => {
                let fence = read_version(cursor)?;
                let key = read_key(cursor)?;
                Message::Paxos(Self::FencedRead { key, fence }).ending_at(cursor)
            }
            PREPARE => Message::Paxos(Self::Prepare {
                only_adds_data: flag(cursor)?,
                ballot: read_version(cursor)?,
                key: read_key(cursor)?,
            })
            .ending_at(cursor),
            cas::READ | cas::UPDATE => read_cas(kind, 0, cursor),
            HELD_CAS => match (cursor.u32()?, cursor.u8()?) {
                (held_ms @ 1.., kind @ (cas::READ | cas::UPDATE)) => read_cas(kind, held_ms, cursor),
                _ => Err(Malformed),
            },
            VERSION_BOUND => {
                Message::Paxos(Self::VersionBound { is_incomplete: flag(cursor)?, version: read_version(cursor)? })
                    .ending_at(cursor)
            }
            PREEMPTED => {
                let by = read_version(cursor)?;
                Message::Paxos(Self::Preempted { by }).ending_at(cursor)
            }
            CONFIRMED => Message::Paxos(Self::Confirmed).ending_at(cursor),
            DECLINED => {
                let bound = if flag(cursor)? { Some(read_version(cursor)?) } else { None };
                Message::Paxos(Self::Declined { bound }).ending_at(cursor)
            }
            cas::VERDICT | cas::INTEGER | cas::REJECTED | cas::EXPIRING => {
                Message::Paxos(Self::CasResult(cas::read_verdict(kind, cursor)?)).ending_at(cursor)
            }
            _ => Ok(Message::Unknown(kind)),
        }
    }
}

fn read_cas<'a>(kind: u8, held_ms: u32, cursor: &mut Cursor<'a>) -> Result<Message<'a>, Malformed> {
    let proposal = cas::read_proposal(kind, cursor)?;
    let key = read_key(cursor)?;
    Message::Paxos(PaxosMessage::Cas { key, proposal, held_ms }).ending_at(cursor)
}

fn read_accept_over<'a>(cursor: &mut Cursor<'a>) -> Result<Message<'a>, Malformed> {
    let only_adds_data = read_flags(cursor, 1)? != 0;
    let over = read_version(cursor)?;
    let row = read_row(cursor)?;
    Message::Paxos(PaxosMessage::AcceptOver { row, over, only_adds_data }).ending_at(cursor)
}

fn read_accept_if_unchanged<'a>(cursor: &mut Cursor<'a>) -> Result<Message<'a>, Malformed> {
    let row = read_row(cursor)?;
    let count = cursor.varint()?;
    if count > TRANSACTION_ITEMS_MAX as u64 {
        return Err(Malformed);
    }
    let mut versions = Vec::new();
    for _ in 0..count {
        let version = read_version(cursor)?;
        versions.push((read_key(cursor)?, version));
    }
    Message::Paxos(PaxosMessage::AcceptIfUnchanged { row, versions }).ending_at(cursor)
}

fn put_keys(out: &mut Vec<u8>, keys: &[&[u8]]) {
    put_varint(out, keys.len() as u64);
    for key in keys {
        put_prefixed(out, key);
    }
}

fn read_keys<'a>(cursor: &mut Cursor<'a>) -> Result<SmallList<&'a [u8]>, Malformed> {
    let count = read_item_count(cursor)?;
    if count == 1 {
        return read_key(cursor).map(SmallList::One);
    }
    let mut keys = Vec::with_capacity(count);
    for _ in 0..count {
        keys.push(read_key(cursor)?);
    }
    Ok(keys.into())
}

fn put_entries(out: &mut Vec<u8>, entries: &Entries) {
    put_varint(out, entries.len() as u64);
    for at in 0..entries.len() {
        match entries.get(at) {
            Some(entry) => put_entry(out, &entry),
            None => out.push(ABSENT),
        }
    }
}

fn read_entries(cursor: &mut Cursor<'_>) -> Result<Box<Entries>, Malformed> {
    let count = read_item_count(cursor)?;
    let mut entries = Box::new(Entries::with_capacity(count));
    for _ in 0..count {
        entries.push(read_entry(cursor)?);
    }
    Ok(entries)
}

/// Reads the length of a list that is not empty, and whose items have at least one byte each.
fn read_item_count(cursor: &mut Cursor<'_>) -> Result<usize, Malformed> {
    let count = usize::try_from(cursor.varint()?).map_err(|_| Malformed)?;
    (1..=MESSAGE_ROWS_MAX.min(cursor.rest().len())).contains(&count).then_some(count).ok_or(Malformed)
}
