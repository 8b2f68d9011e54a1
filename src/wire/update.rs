//! Pure. The fields with which `wire::extension` forwards an update to the proposer of its key, and reports why it was
//! rejected.
//!
//! ```text
//! update    = flags u8, effect       flags = 1 IF_PRESENT
//! effect    = 0 REPLACE | 1 KEEP_EXPIRY | 2 KEEP_VALUE | 3 INCREMENT by i64, min i64, max i64, ttl_ms u64 (0 = none)
//! rejection = 0 NO_VALUE | 1 NOT_AN_INTEGER | 2 OVERFLOW | 3 OUT_OF_BOUNDS
//! ```

use std::num::NonZeroU64;

use super::codec::{Malformed, read_flags};
use crate::base::codec::Cursor;
use crate::base::condition::update::{Effect, Increment, Rejection, Update};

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
    use crate::wire::extension::Extension;
    use crate::wire::frame::{self, FRAME_HEAD_BYTES};
    use crate::wire::message::Message;
    use crate::wire::paxos::PaxosMessage;

    #[test]
    fn updates_and_their_results_have_fixed_bytes_and_are_unknown_to_releases() {
        let version = Version { hlc: 5, origin: 7 };
        let decide = Message::Order(PaxosMessage::Decide {
            key: b"k",
            condition: Condition::Any,
            needed: 2,
            change: Entry {
                version,
                state: State::Deleted,
            },
        });
        let verdict = Message::Order(PaxosMessage::Verdict {
            done: true,
            version,
        });
        let update = |effect, if_present| Extension::Update(Update { effect, if_present });
        let rejected = Extension::Rejected;
        let (by, min, max, ttl_ms) = (-1, 2, 3, NonZeroU64::new(4));
        let increment = Effect::Increment(Increment {
            by,
            min,
            max,
            ttl_ms,
        });
        let numbers = b"\0\x03\xff\xff\xff\xff\xff\xff\xff\xff\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\
                        \x04\0\0\0\0\0\0\0";
        for (message, extension, kind, fields) in [
            (&decide, update(Effect::Replace, true), 0x2c, &b"\x01\0"[..]),
            (&decide, update(Effect::KeepExpiry, false), 0x2c, b"\0\x01"),
            (&decide, update(Effect::KeepValue, true), 0x2c, b"\x01\x02"),
            (&decide, update(increment, false), 0x2c, numbers),
            (
                &verdict,
                Extension::Counted(258),
                0xac,
                b"\x02\x01\0\0\0\0\0\0",
            ),
            (&verdict, rejected(Rejection::NoValue), 0xad, b"\0"),
            (&verdict, rejected(Rejection::NotAnInteger), 0xad, b"\x01"),
            (&verdict, rejected(Rejection::Overflow), 0xad, b"\x02"),
            (&verdict, rejected(Rejection::OutOfBounds), 0xad, b"\x03"),
        ] {
            let (mut bytes, mut body) = (Vec::new(), fields.to_vec());
            frame::put_extended(&mut bytes, 9, message, extension);
            message.put_body(&mut body);
            assert_eq!((bytes[3], &bytes[FRAME_HEAD_BYTES..]), (kind, &body[..]));
            assert_eq!(
                Extension::read(kind, &body),
                Ok((message.clone(), extension))
            );
            let (frame, _) = frame::next(&bytes).unwrap().unwrap();
            assert_eq!(frame.message, Message::Unknown(kind));
            for length in 0..body.len() {
                assert_eq!(Extension::read(kind, &body[..length]), Err(Malformed));
            }
        }
    }
}
