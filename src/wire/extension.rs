//! Pure. The messages of protocol versions 5 and 6, which extend older ones. The released [`Message`] cannot get new
//! variants or fields, so an extension travels beside the message that it extends.
//!
//! ```text
//! 07 ScanWith  flags u8, [live_at_ms u64], the body of Scan      89 LivePage  the body of Page
//! 2c DecideWith  update, the body of Decide                      ac Counted   value i64, the body of Verdict
//!                                                                ad Rejected  rejection, the body of Verdict
//!
//! flags = 1 REVERSE, 2 KEYS_ONLY, 4 LIVE_ONLY (the time follows)
//! ```
//!
//! `ScanWith` is sent only to a member that has announced version 5. The reply is `LivePage` if the responder has left
//! out tombstones or expired values, and `Page` otherwise.
//!
//! `DecideWith` is sent only to a member that has announced version 6, and `wire::update` describes its fields. It can
//! get `Counted`, `Rejected` or any reply to `Decide`.

use super::codec::{Malformed, read_flags};
use super::message::{Message, PAGE, SCAN};
use super::paxos::{DECIDE, PaxosMessage, VERDICT};
use super::update::{put_rejection, put_update, read_rejection, read_update};
use crate::base::codec::Cursor;
use crate::base::condition::update::{Rejection, Update};
use crate::base::scan::{Direction, ScanOptions};

/// What a frame carries in addition to its [`Message`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extension {
    None,
    /// The options of a `Scan`.
    ScanOptions(ScanOptions),
    /// The responder has left tombstones or expired values out of a `Page`.
    OmitsDeadRows,
    /// The update of a `Decide`.
    Update(Update),
    /// The value that the increment of a `Verdict` has produced.
    Counted(i64),
    /// Why the update of a `Verdict` was not applied.
    Rejected(Rejection),
}

const SCAN_WITH: u8 = 0x07;
const LIVE_PAGE: u8 = 0x89;
const DECIDE_WITH: u8 = 0x2c;
const COUNTED: u8 = 0xac;
const REJECTED: u8 = 0xad;

const REVERSE: u8 = 1;
const KEYS_ONLY: u8 = 2;
const LIVE_ONLY: u8 = 4;

impl Extension {
    /// Returns the kind of the frame that carries `message` with this extension.
    pub(super) fn kind(self, message: &Message<'_>) -> u8 {
        match (self, message) {
            (Extension::ScanOptions(_), Message::Scan(_)) => SCAN_WITH,
            (Extension::OmitsDeadRows, Message::Page { .. }) => LIVE_PAGE,
            (Extension::Update(_), Message::Order(PaxosMessage::Decide { .. })) => DECIDE_WITH,
            (Extension::Counted(_), Message::Order(PaxosMessage::Verdict { .. })) => COUNTED,
            (Extension::Rejected(_), Message::Order(PaxosMessage::Verdict { .. })) => REJECTED,
            _ => message.kind(),
        }
    }

    /// Appends the body of that frame.
    pub(super) fn put_body(self, out: &mut Vec<u8>, message: &Message<'_>) {
        match (self, message) {
            (Extension::ScanOptions(options), Message::Scan(_)) => {
                let flag = |flag, is_set| if is_set { flag } else { 0 };
                out.push(
                    flag(REVERSE, options.direction == Direction::Reverse)
                        | flag(KEYS_ONLY, options.keys_only)
                        | flag(LIVE_ONLY, options.live_at_ms.is_some()),
                );
                out.extend(options.live_at_ms.into_iter().flat_map(u64::to_le_bytes));
            }
            (Extension::Update(update), Message::Order(PaxosMessage::Decide { .. })) => {
                put_update(out, update)
            }
            (Extension::Counted(count), Message::Order(PaxosMessage::Verdict { .. })) => {
                out.extend_from_slice(&count.to_le_bytes())
            }
            (Extension::Rejected(why), Message::Order(PaxosMessage::Verdict { .. })) => {
                put_rejection(out, why)
            }
            _ => {}
        }
        message.put_body(out);
    }

    /// Decodes the body of a frame of any kind.
    pub(super) fn read(kind: u8, body: &[u8]) -> Result<(Message<'_>, Extension), Malformed> {
        match kind {
            SCAN_WITH => {
                let mut cursor = Cursor::new(body);
                let flags = read_flags(&mut cursor, REVERSE | KEYS_ONLY | LIVE_ONLY)?;
                let options = ScanOptions {
                    direction: match flags & REVERSE {
                        0 => Direction::Forward,
                        _ => Direction::Reverse,
                    },
                    live_at_ms: (flags & LIVE_ONLY != 0).then(|| cursor.u64()).transpose()?,
                    keys_only: flags & KEYS_ONLY != 0,
                };
                let scan = Message::read(SCAN, cursor.rest())?;
                Ok((scan, Extension::ScanOptions(options)))
            }
            LIVE_PAGE => Ok((Message::read(PAGE, body)?, Extension::OmitsDeadRows)),
            DECIDE_WITH | COUNTED | REJECTED => {
                let mut cursor = Cursor::new(body);
                let (extended, extension) = match kind {
                    DECIDE_WITH => (DECIDE, Extension::Update(read_update(&mut cursor)?)),
                    COUNTED => (VERDICT, Extension::Counted(cursor.u64()?.cast_signed())),
                    _ => (VERDICT, Extension::Rejected(read_rejection(&mut cursor)?)),
                };
                Ok((Message::read(extended, cursor.rest())?, extension))
            }
            _ => Ok((Message::read(kind, body)?, Extension::None)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::{self, FRAME_HEAD_BYTES};
    use crate::wire::message::Scan;

    fn scan() -> Message<'static> {
        Message::Scan(Scan {
            shard: 2,
            rows_max: 3,
            from: Some(b"a"),
            after: None,
            to: None,
            slices: None,
        })
    }

    #[test]
    fn extended_messages_have_fixed_bytes_and_are_unknown_to_releases() {
        let page = Message::Page {
            rows: Vec::new(),
            resume: Some(b"k"),
        };
        let all = Extension::ScanOptions(ScanOptions {
            direction: Direction::Reverse,
            live_at_ms: Some(0x0102),
            keys_only: true,
        });
        let none = Extension::ScanOptions(ScanOptions::default());
        for (message, extension, kind, body) in [
            (
                scan(),
                all,
                0x07,
                &b"\x07\x02\x01\0\0\0\0\0\0\x01\x02\0\x03\0\0\0\x01a"[..],
            ),
            (scan(), none, 0x07, b"\0\x01\x02\0\x03\0\0\0\x01a"),
            (page, Extension::OmitsDeadRows, 0x89, b"\x01\x01k\0"),
        ] {
            let mut bytes = Vec::new();
            frame::put_extended(&mut bytes, 9, &message, extension);
            assert_eq!((bytes[3], &bytes[FRAME_HEAD_BYTES..]), (kind, body));
            let (frame, read, count) = frame::next_extended(&bytes).unwrap().unwrap();
            assert_eq!(
                (frame.message, read, count),
                (message, extension, bytes.len())
            );
            let (frame, _) = frame::next(&bytes).unwrap().unwrap();
            assert_eq!(frame.message, Message::Unknown(kind));
            for length in 0..body.len() {
                assert_eq!(Extension::read(kind, &body[..length]), Err(Malformed));
            }
            assert_eq!(
                Extension::read(kind, &[body, &[0]].concat()),
                Err(Malformed)
            );
            assert_eq!(
                Extension::read(kind, &[&[8], &body[1..]].concat()),
                Err(Malformed)
            );
        }
    }
}
