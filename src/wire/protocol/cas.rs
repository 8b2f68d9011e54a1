//! Pure. The encoding of a proposal that is forwarded to the proposer of its key, and of the verdict. A read has the
//! kind 14, and every other proposal 2c.
//!
//! ```text
//! 14 Cas  condition, needed u16, entry, key      92 CasResult  written u8, version; or Got
//! 2c Cas  update, the body of 14                 ac CasResult  output i64, the body of 92
//!                                                ad CasResult  rejection, the body of 92
//!                                                ae CasResult  ends_ms u64, kind u8, the body of 92, ac or ad
//!
//! condition = 0 ANY | 1 ABSENT | 2 PRESENT | 3 IS version | 4 MISSED version | 5 NEVER
//! update    = flags u8, effect       flags = 1 IF_PRESENT, 2 WANTS_EXPIRY (allows kind ae)
//! effect    = 0 REPLACE | 1 KEEP_EXPIRY | 2 KEEP_VALUE | 3 INCREMENT by i64, min i64, max i64, ttl_ms u64 (0 = none)
//!           | 4 PEEK | 5 STEP step, transaction id
//!           | 6 MEASURE | 7 EXPIRE version
//! step      = 0 LOCK | 1 APPLY | 2 UNLOCK | 3 COMMIT | 4 ABORT | 5 RELEASE | 6 RAISE
//! rejection = 0 NO_VALUE | 1 NOT_AN_INTEGER | 2 OVERFLOW | 3 OUT_OF_BOUNDS
//! ```
//!
//! Every command has the fields of a conditional write. A read or a peek has the condition NEVER, and the others that
//! are not writes have ANY. The entry is a tombstone if the command has none, but an empty text for a lock that adds
//! data. That of a raise has its version. `needed` is 0 for a majority.

use std::num::NonZeroU64;

use crate::base::codec::{Cursor, put_version};
use crate::base::condition::Condition;
use crate::base::condition::proposal::{
    Command, ConditionalWrite, Effect, Increment, Needed, Output, Proposal, Rejection, TransactionStep, Verdict,
};
use crate::base::record::{Entry, State};
use crate::base::row_meta::TransactionId;
use crate::base::version::Version;
use crate::wire::codec::{Malformed, put_entry, read_entry, read_flags, read_version};

pub(super) const READ: u8 = 0x14;
pub(super) const UPDATE: u8 = 0x2c;
pub(super) const VERDICT: u8 = 0x92;
pub(super) const INTEGER: u8 = 0xac;
pub(super) const REJECTED: u8 = 0xad;
pub(super) const EXPIRING: u8 = 0xae;

const IF_PRESENT: u8 = 1;
const WANTS_EXPIRY: u8 = 2;

const PEEK: u8 = 4;
const STEP: u8 = 5;
const MEASURE: u8 = 6;
const EXPIRE: u8 = 7;

/// The byte that a read or a peek has in place of a condition.
const NEVER: u8 = 5;

/// The entry of a command that has none.
pub(crate) const NO_ENTRY: Entry<'static> = Entry { version: Version::ZERO, state: State::Deleted };

pub(super) fn proposal_kind(proposal: &Proposal<Entry<'_>>) -> u8 {
    match &proposal.command {
        Command::Read => READ,
        Command::Write(_) | Command::Peek | Command::Measure | Command::Expire(_) | Command::Step(..) => UPDATE,
    }
}

pub(super) fn put_proposal(out: &mut Vec<u8>, proposal: &Proposal<Entry<'_>>) {
    let (condition, entry) = match &proposal.command {
        Command::Read => (None, NO_ENTRY),
        Command::Peek => {
            out.extend([0, PEEK]);
            (None, NO_ENTRY)
        }
        Command::Measure => {
            out.extend([0, MEASURE]);
            (Some(Condition::Any), NO_ENTRY)
        }
        Command::Expire(version) => {
            out.extend([0, EXPIRE]);
            put_version(out, *version);
            (Some(Condition::Any), NO_ENTRY)
        }
        Command::Write(write) => {
            let flag = |is_set, bit| if is_set { bit } else { 0 };
            out.push(flag(write.if_present, IF_PRESENT) | flag(write.wants_expiry, WANTS_EXPIRY));
            put_effect(out, write.effect);
            (Some(write.condition), write.change)
        }
        Command::Step(step, id) => {
            let (number, entry) = encode_step(step);
            out.extend([0, STEP, number]);
            id.put(out);
            (Some(Condition::Any), entry)
        }
    };
    match condition {
        Some(condition) => put_condition(out, condition),
        None => out.push(NEVER),
    }
    out.extend(encode_needed(proposal.needed).to_le_bytes());
    put_entry(out, &entry);
}

pub(super) fn read_proposal<'a>(kind: u8, cursor: &mut Cursor<'a>) -> Result<Proposal<Entry<'a>>, Malformed> {
    if kind == READ {
        return read_without_condition(Command::Read, cursor);
    }
    let flags = read_flags(cursor, IF_PRESENT | WANTS_EXPIRY)?;
    match cursor.u8()? {
        PEEK => read_without_condition(Command::Peek, cursor),
        MEASURE => read_without_entry(Command::Measure, cursor),
        EXPIRE => read_without_entry(Command::Expire(read_version(cursor)?), cursor),
        STEP => {
            let number = cursor.u8()?;
            let id = TransactionId::read(cursor)?;
            read_condition(cursor)?;
            let (needed, entry) = read_needed_and_entry(cursor)?;
            Ok(Proposal { command: Command::Step(decode_step(number, entry)?, id), needed })
        }
        number => {
            let effect = read_effect(number, cursor)?;
            let condition = read_condition(cursor)?;
            let (needed, change) = read_needed_and_entry(cursor)?;
            let if_present = flags & IF_PRESENT != 0;
            let wants_expiry = flags & WANTS_EXPIRY != 0;
            let write = ConditionalWrite { condition, if_present, effect, wants_expiry, change };
            Ok(Proposal { command: Command::Write(write), needed })
        }
    }
}

/// Reads the rest of a read or a peek.
fn read_without_condition<E>(command: Command<E>, cursor: &mut Cursor<'_>) -> Result<Proposal<E>, Malformed> {
    if cursor.u8()? != NEVER {
        return Err(Malformed);
    }
    let (needed, _) = read_needed_and_entry(cursor)?;
    Ok(Proposal { command, needed })
}

/// Reads the rest of a proposal whose command has the condition ANY and no entry.
fn read_without_entry<E>(command: Command<E>, cursor: &mut Cursor<'_>) -> Result<Proposal<E>, Malformed> {
    read_condition(cursor)?;
    let (needed, _) = read_needed_and_entry(cursor)?;
    Ok(Proposal { command, needed })
}

fn read_needed_and_entry<'a>(cursor: &mut Cursor<'a>) -> Result<(Needed, Entry<'a>), Malformed> {
    let needed = match cursor.u16()? {
        0 => Needed::Majority,
        count => Needed::AtLeast(count),
    };
    Ok((needed, read_entry(cursor)?.ok_or(Malformed)?))
}

pub(crate) fn encode_needed(needed: Needed) -> u16 {
    match needed {
        Needed::Majority => 0,
        Needed::AtLeast(count) => count,
    }
}

pub(super) fn verdict_kind(verdict: &Verdict) -> u8 {
    match verdict.expiry_ms {
        Some(_) => EXPIRING,
        None => result_kind(verdict.result),
    }
}

fn result_kind(result: Result<Output, Rejection>) -> u8 {
    match result {
        Ok(Output::None) | Err(Rejection::ConditionFalse) => VERDICT,
        Ok(Output::Integer(_)) => INTEGER,
        Err(_) => REJECTED,
    }
}

pub(super) fn put_verdict(out: &mut Vec<u8>, verdict: &Verdict) {
    if let Some(expiry_ms) = verdict.expiry_ms {
        out.extend(expiry_ms.to_le_bytes());
        out.push(result_kind(verdict.result));
    }
    match verdict.result {
        Ok(Output::None) | Err(Rejection::ConditionFalse) => {}
        Ok(Output::Integer(number)) => out.extend(number.to_le_bytes()),
        Err(Rejection::NoValue) => out.push(0),
        Err(Rejection::NotAnInteger) => out.push(1),
        Err(Rejection::Overflow) => out.push(2),
        Err(Rejection::OutOfBounds) => out.push(3),
    }
    out.push(u8::from(verdict.result.is_ok()));
    put_version(out, verdict.version);
}

pub(super) fn read_verdict(kind: u8, cursor: &mut Cursor<'_>) -> Result<Verdict, Malformed> {
    let (expiry_ms, kind) = match kind {
        EXPIRING => (Some(cursor.u64()?), cursor.u8()?),
        _ => (None, kind),
    };
    let of_update = match kind {
        INTEGER => Some(Ok(Output::Integer(cursor.u64()?.cast_signed()))),
        REJECTED => Some(Err(read_rejection(cursor)?)),
        VERDICT => None,
        _ => return Err(Malformed),
    };
    let plain = match read_flags(cursor, 1)? {
        0 => Err(Rejection::ConditionFalse),
        _ => Ok(Output::None),
    };
    Ok(Verdict { result: of_update.unwrap_or(plain), version: read_version(cursor)?, expiry_ms })
}

fn put_condition(out: &mut Vec<u8>, condition: Condition) {
    out.push(match condition {
        Condition::Any => 0,
        Condition::Absent => 1,
        Condition::Present => 2,
        Condition::Is(_) => 3,
        Condition::Skipped(_) => 4,
    });
    if let Condition::Is(version) | Condition::Skipped(version) = condition {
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
        4 => Condition::Skipped(read_version(cursor)?),
        _ => return Err(Malformed),
    })
}

fn put_effect(out: &mut Vec<u8>, effect: Effect) {
    match effect {
        Effect::Replace => out.push(0),
        Effect::KeepExpiry => out.push(1),
        Effect::KeepValue => out.push(2),
        Effect::Increment(Increment { by, min, max, ttl_ms }) => {
            out.push(3);
            out.extend([by, min, max].into_iter().flat_map(i64::to_le_bytes));
            out.extend(ttl_ms.map_or(0, NonZeroU64::get).to_le_bytes());
        }
    }
}

fn read_effect(number: u8, cursor: &mut Cursor<'_>) -> Result<Effect, Malformed> {
    Ok(match number {
        0 => Effect::Replace,
        1 => Effect::KeepExpiry,
        2 => Effect::KeepValue,
        3 => Effect::Increment(Increment {
            by: cursor.u64()?.cast_signed(),
            min: cursor.u64()?.cast_signed(),
            max: cursor.u64()?.cast_signed(),
            ttl_ms: NonZeroU64::new(cursor.u64()?),
        }),
        _ => return Err(Malformed),
    })
}

/// Returns the number and the entry of a step.
fn encode_step<'a>(step: &TransactionStep<Entry<'a>>) -> (u8, Entry<'a>) {
    match *step {
        TransactionStep::Lock { adds_data: true } => (0, Entry { state: State::text(""), ..NO_ENTRY }),
        TransactionStep::Lock { adds_data: false } => (0, NO_ENTRY),
        TransactionStep::Apply(row) => (1, row),
        TransactionStep::Unlock => (2, NO_ENTRY),
        TransactionStep::Commit(record) => (3, record),
        TransactionStep::Abort => (4, NO_ENTRY),
        TransactionStep::Release => (5, NO_ENTRY),
        TransactionStep::Raise(version) => (6, Entry { version, ..NO_ENTRY }),
    }
}

fn decode_step(number: u8, entry: Entry<'_>) -> Result<TransactionStep<Entry<'_>>, Malformed> {
    Ok(match number {
        0 => TransactionStep::Lock { adds_data: !entry.is_deletion() },
        1 => TransactionStep::Apply(entry),
        2 => TransactionStep::Unlock,
        3 => TransactionStep::Commit(entry),
        4 => TransactionStep::Abort,
        5 => TransactionStep::Release,
        6 => TransactionStep::Raise(entry.version),
        _ => return Err(Malformed),
    })
}

fn read_rejection(cursor: &mut Cursor<'_>) -> Result<Rejection, Malformed> {
    Ok(match cursor.u8()? {
        0 => Rejection::NoValue,
        1 => Rejection::NotAnInteger,
        2 => Rejection::Overflow,
        3 => Rejection::OutOfBounds,
        _ => return Err(Malformed),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::protocol::Message;
    use crate::wire::protocol::paxos::PaxosMessage;
    use crate::wire::protocol::tests::assert_encoding;

    #[test]
    fn updates_and_their_results_have_fixed_bytes() {
        let version = Version { hlc: 5, origin: 7 };
        let cas = |effect, if_present| {
            let change = Entry { version, state: State::Deleted };
            let write = ConditionalWrite { if_present, effect, ..ConditionalWrite::replace(Condition::Any, change) };
            let proposal = Proposal { command: Command::Write(write), needed: Needed::AtLeast(2) };
            Message::Paxos(PaxosMessage::Cas { key: b"k", proposal, held_ms: 0 })
        };
        let result = |result| Message::Paxos(PaxosMessage::CasResult(Verdict::new(version, result)));
        let rejected = |why| result(Err(why));
        let body_of = |message: Message<'_>| {
            let mut body = Vec::new();
            message.put_body(&mut body);
            body
        };
        // The condition ANY, 2 replicas, a tombstone and the key.
        let plain = b"\0\x02\0\0\x05\0\0\0\0\0\0\0\x07\0\0\0\x01k".to_vec();
        assert_eq!(Message::read(0x14, &plain), Err(Malformed), "only a read has this kind");
        let written = body_of(result(Ok(Output::None)));
        let unmet = body_of(rejected(Rejection::ConditionFalse));
        let by = -1;
        let min = 2;
        let max = 3;
        let ttl_ms = NonZeroU64::new(4);
        let increment = Effect::Increment(Increment { by, min, max, ttl_ms });
        let numbers = b"\0\x03\xff\xff\xff\xff\xff\xff\xff\xff\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\
                        \x04\0\0\0\0\0\0\0";
        for (base, message, kind, fields) in [
            (&plain, cas(Effect::Replace, false), 0x2c, &b"\0\0"[..]),
            (&plain, cas(Effect::Replace, true), 0x2c, b"\x01\0"),
            (&plain, cas(Effect::KeepExpiry, false), 0x2c, b"\0\x01"),
            (&plain, cas(Effect::KeepValue, true), 0x2c, b"\x01\x02"),
            (&plain, cas(increment, false), 0x2c, numbers),
            (&written, result(Ok(Output::Integer(258))), 0xac, b"\x02\x01\0\0\0\0\0\0"),
            (&unmet, rejected(Rejection::NoValue), 0xad, b"\0"),
            (&unmet, rejected(Rejection::NotAnInteger), 0xad, b"\x01"),
            (&unmet, rejected(Rejection::Overflow), 0xad, b"\x02"),
            (&unmet, rejected(Rejection::OutOfBounds), 0xad, b"\x03"),
        ] {
            assert_encoding(&message, kind, &[fields, base].concat());
        }
    }

    #[test]
    fn reads_and_the_steps_of_transactions_have_fixed_bytes() {
        use TransactionStep::{Abort, Apply, Commit, Lock, Raise, Release, Unlock};
        let check = |command, kind, before_needed: &[u8], state| {
            for (needed, needed_bytes) in [(Needed::Majority, [0, 0]), (Needed::AtLeast(3), [3, 0])] {
                let mut body = [before_needed, &needed_bytes].concat();
                put_entry(&mut body, &Entry { version: Version::ZERO, state });
                body.extend(b"\x01k");
                let proposal = Proposal { command: Command::clone(&command), needed };
                let held =
                    |held_ms| Message::Paxos(PaxosMessage::Cas { key: b"k", proposal: proposal.clone(), held_ms });
                assert_encoding(&held(0), kind, &body);
                assert_encoding(&held(258), 0x17, &[&[2, 1, 0, 0, kind], &body[..]].concat());
            }
        };
        check(Command::Read, 0x14, &[5], State::Deleted);
        check(Command::Peek, 0x2c, &[0, 4, 5], State::Deleted);
        check(Command::Measure, 0x2c, &[0, 6, 0], State::Deleted);
        let expire = Command::Expire(Version { hlc: 5, origin: 9 });
        check(expire, 0x2c, b"\0\x07\x05\0\0\0\0\0\0\0\x09\0\0\0\0", State::Deleted);
        let id = TransactionId { started_ms: 1, record: 2, attempt: 3 };
        let id_bytes = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0";
        let row = Entry { version: Version::ZERO, state: State::text("v") };
        for (step, number, state) in [
            (Lock { adds_data: true }, 0, State::text("")),
            (Lock { adds_data: false }, 0, State::Deleted),
            (Apply(row), 1, row.state),
            (Unlock, 2, State::Deleted),
            (Commit(row), 3, row.state),
            (Abort, 4, State::Deleted),
            (Release, 5, State::Deleted),
            (Raise(Version::ZERO), 6, State::Deleted),
        ] {
            check(Command::Step(step, id), 0x2c, &[&[0, 5, number], &id_bytes[..], &[0]].concat(), state);
        }
    }

    #[test]
    fn an_expiry_precedes_any_other_verdict() {
        for result in [Ok(Output::None), Ok(Output::Integer(3)), Err(Rejection::OutOfBounds)] {
            let mut verdict = Verdict::new(Version { hlc: 5, origin: 7 }, result);
            let mut body = vec![2, 1, 0, 0, 0, 0, 0, 0, verdict_kind(&verdict)];
            put_verdict(&mut body, &verdict);
            verdict.expiry_ms = Some(258);
            let message = Message::Paxos(PaxosMessage::CasResult(verdict));
            assert_encoding(&message, 0xae, &body);
            body[8] = 0xae;
            assert_eq!(Message::read(0xae, &body), Err(Malformed));
        }
    }
}
