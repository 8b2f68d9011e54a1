//! Pure. The fields that forward an update to the proposer of its key, and that report why it was rejected.
//!
//! ```text
//! update    = flags u8, effect       flags = 1 IF_PRESENT
//! effect    = 0 REPLACE | 1 KEEP_EXPIRY | 2 KEEP_VALUE | 3 INCREMENT by i64, min i64, max i64, ttl_ms u64 (0 = none)
//! rejection = 0 NO_VALUE | 1 NOT_AN_INTEGER | 2 OVERFLOW | 3 OUT_OF_BOUNDS
//! ```

use std::num::NonZeroU64;

use crate::base::codec::Cursor;
use crate::base::condition::update::{Effect, Increment, Rejection, Update};
use crate::wire::codec::{Malformed, read_flags};

const IF_PRESENT: u8 = 1;

pub(super) fn put_update(out: &mut Vec<u8>, update: Update) {
    out.push(if update.if_present { IF_PRESENT } else { 0 });
    match update.effect {
        Effect::Replace => out.push(0),
        Effect::KeepExpiry => out.push(1),
        Effect::KeepValue => out.push(2),
        Effect::Increment(Increment {
            by,
            min,
            max,
            ttl_ms,
        }) => {
            out.push(3);
            out.extend([by, min, max].into_iter().flat_map(i64::to_le_bytes));
            out.extend(ttl_ms.map_or(0, NonZeroU64::get).to_le_bytes());
        }
    }
}

pub(super) fn read_update(cursor: &mut Cursor<'_>) -> Result<Update, Malformed> {
    let if_present = read_flags(cursor, IF_PRESENT)? != 0;
    let effect = match cursor.u8()? {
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
    };
    Ok(Update { effect, if_present })
}

pub(super) fn put_rejection(out: &mut Vec<u8>, rejection: Rejection) {
    out.push(match rejection {
        Rejection::NoValue => 0,
        Rejection::NotAnInteger => 1,
        Rejection::Overflow => 2,
        Rejection::OutOfBounds => 3,
    });
}

pub(super) fn read_rejection(cursor: &mut Cursor<'_>) -> Result<Rejection, Malformed> {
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
    use crate::base::condition::Condition;
    use crate::base::record::{Entry, State};
    use crate::base::version::Version;
    use crate::wire::protocol::Message;
    use crate::wire::protocol::paxos::{CasVerdict, PaxosMessage};
    use crate::wire::protocol::tests::assert_encoding;

    #[test]
    fn updates_and_their_results_have_fixed_bytes() {
        let version = Version { hlc: 5, origin: 7 };
        let cas = |effect, if_present| {
            Message::Paxos(PaxosMessage::Cas {
                key: b"k",
                condition: Condition::Any,
                needed: 2,
                update: Update { effect, if_present },
                change: Entry {
                    version,
                    state: State::Deleted,
                },
            })
        };
        let result = |verdict| Message::Paxos(PaxosMessage::CasResult { verdict, version });
        let rejected = |why| result(CasVerdict::Rejected(why));
        let plain = cas(Effect::Replace, false);
        let (written, unmet) = (result(CasVerdict::Written), result(CasVerdict::Unmet));
        let (by, min, max, ttl_ms) = (-1, 2, 3, NonZeroU64::new(4));
        let increment = Effect::Increment(Increment {
            by,
            min,
            max,
            ttl_ms,
        });
        let numbers = b"\0\x03\xff\xff\xff\xff\xff\xff\xff\xff\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\
                        \x04\0\0\0\0\0\0\0";
        for (base, message, kind, fields) in [
            (&plain, cas(Effect::Replace, true), 0x2c, &b"\x01\0"[..]),
            (&plain, cas(Effect::KeepExpiry, false), 0x2c, b"\0\x01"),
            (&plain, cas(Effect::KeepValue, true), 0x2c, b"\x01\x02"),
            (&plain, cas(increment, false), 0x2c, numbers),
            (
                &written,
                result(CasVerdict::Counted(258)),
                0xac,
                b"\x02\x01\0\0\0\0\0\0",
            ),
            (&unmet, rejected(Rejection::NoValue), 0xad, b"\0"),
            (&unmet, rejected(Rejection::NotAnInteger), 0xad, b"\x01"),
            (&unmet, rejected(Rejection::Overflow), 0xad, b"\x02"),
            (&unmet, rejected(Rejection::OutOfBounds), 0xad, b"\x03"),
        ] {
            let mut body = fields.to_vec();
            base.put_body(&mut body);
            assert_encoding(&message, kind, &body);
        }
    }
}
