//! The frame, with a released message.

use super::message::{Message, RefusalReason};
use crate::base::limits::FRAME_BODY_BYTES_MAX;
use crate::wire::protocol::frame;

#[doc(hidden)]
pub use crate::compat::aliases::wire::in_frame::*;
pub use crate::wire::protocol::frame::{FRAME_HEAD_BYTES, FrameError, UNSOLICITED_ID, offer};

/// One complete frame. Its message borrows from the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub id: u64,
    pub message: Message<'a>,
}

/// The last frame of a responder that shuts down gracefully, from release 0.7.1 on. It guarantees that no `Decide`
/// request that is still unanswered was started.
pub const GOAWAY: Frame<'static> =
    Frame { id: UNSOLICITED_ID, message: Message::Refused { why: RefusalReason::Closed } };

/// Appends one frame.
///
/// # Panics
/// If the body is longer than `FRAME_BODY_BYTES_MAX`.
pub fn put(out: &mut Vec<u8>, id: u64, message: &Message<'_>) {
    frame::put(out, id, &message.to_current());
}

/// Decodes the frame at the start of `bytes`, and returns it with its length. Returns `None` while it is incomplete.
pub fn next(bytes: &[u8]) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    next_within(bytes, FRAME_BODY_BYTES_MAX)
}

/// Like [`next`], but rejects a frame that is longer than a proof.
pub fn next_unauthenticated(bytes: &[u8]) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    next_within(bytes, frame::UNAUTHENTICATED_BODY_BYTES_MAX)
}

fn next_within(bytes: &[u8], body_bytes_max: usize) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    let Some(raw) = frame::next_raw(bytes, body_bytes_max)? else {
        return Ok(None);
    };
    // A later kind is unknown whatever its body is, so that body is not decoded.
    let message =
        if is_released(raw.kind) { Message::from_current(raw.message().map_err(|_| raw.error())?) } else { None };
    let id = raw.id;
    let message = message.unwrap_or(Message::Unknown(raw.kind));
    Ok(Some((Frame { id, message }, raw.len())))
}

fn is_released(kind: u8) -> bool {
    matches!(kind, 0x01..=0x06 | 0x10..=0x14 | 0x18 | 0x19 | 0x20 | 0x21)
        || matches!(kind, 0x81..=0x88 | 0x90..=0x92 | 0x98 | 0x99 | 0xa1 | 0xa2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::golden;
    use crate::wire::protocol::{Message as Current, samples};

    #[test]
    fn released_messages_decode_and_encode_the_golden_frames() {
        let golden = golden::blocks(include_str!("../../../tests/golden/wire/frame.txt"));
        for ((title, bytes), sample) in golden.into_iter().zip(samples::all()) {
            let (frame, length) = next(&bytes).unwrap().unwrap();
            assert_eq!(frame.message.to_current(), sample, "{title}");
            let mut encoded = Vec::new();
            put(&mut encoded, frame.id, &frame.message);
            assert_eq!((&encoded, length), (&bytes, bytes.len()), "{title}");
        }
        assert_eq!(GOAWAY.message.to_current(), frame::GOAWAY.message);
    }

    #[test]
    fn later_kinds_are_unknown_with_any_body() {
        for sample in samples::since_version_5() {
            let kind = sample.kind();
            for message in [sample, Current::Unknown(kind)] {
                let mut bytes = Vec::new();
                frame::put(&mut bytes, 9, &message);
                let (frame, _) = next(&bytes).unwrap().unwrap();
                assert_eq!(frame.message, Message::Unknown(kind));
            }
        }
    }
}
