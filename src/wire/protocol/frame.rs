//! Pure. The frame, which carries one message between two nodes, with its length, request id and checksum.
//!
//! ```text
//!  0  magic        u16  0x4B56 ("VK")
//!  2  version      u8   1
//!  3  kind         u8   of the message
//!  4  len          u32  bytes of the body, at most FRAME_BODY_BYTES_MAX
//!  8  id           u64  chosen by the initiator; the reply repeats it
//! 16  crc          u32  crc32 of bytes 0..16 and the body
//! 20  body
//!
//! Read of key "a", id 7:
//!   56 4b 01 03  03 00 00 00  07 00 00 00 00 00 00 00  (crc)  00 01 61
//! ```
//!
//! Integers are little-endian. A frame carries one message, and the driver batches many frames into one write to the
//! socket. Several messages in one frame would save 20 bytes each, but would need a second level of lengths, and one
//! slow request would delay the replies to the others.
//!
//! The length has no checksum of its own. A corrupt length that is within bounds is detected only when all the bytes
//! that it claims have arrived or, if they never do, by the silence of the connection. A second checksum is not
//! worthwhile: TCP has one, and the frame's is only for the errors that TCP misses.

use std::fmt;

use super::paxos::PaxosMessage;
use super::{Message, RefusalReason, new_crc};
use crate::base::codec::{Cursor, Short};
use crate::base::limits::FRAME_BODY_BYTES_MAX;
use crate::wire::codec::Malformed;
use crate::wire::proof::Mac;

/// The size of a frame's header.
pub(crate) const FRAME_HEAD_BYTES: usize = 20;
/// The number of header bytes that the checksum covers.
const COVERED_BYTES: usize = 16;
/// Most reads, digests and acknowledgements fit into this length.
const SHORT_FRAME_BYTES: usize = 64;
const MAGIC: u16 = 0x4B56;
const VERSION: u8 = 1;

// The length field can hold every allowed length.
const _: () = assert!(FRAME_BODY_BYTES_MAX <= u32::MAX as usize);

/// One complete frame. Its message borrows from the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame<'a> {
    pub id: u64,
    pub message: Message<'a>,
}

/// A frame with a correct checksum, whose body has not been decoded. A message is large, so a link decodes it where it
/// is used.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RawFrame<'a> {
    pub id: u64,
    pub kind: u8,
    body: &'a [u8],
}

impl<'a> RawFrame<'a> {
    /// The length including the header.
    pub(crate) fn len(&self) -> usize {
        FRAME_HEAD_BYTES + self.body.len()
    }

    #[inline]
    pub(crate) fn message(&self) -> Result<Message<'a>, Malformed> {
        Message::read(self.kind, self.body)
    }

    /// The error to report if the message is malformed.
    pub(crate) fn error(&self) -> FrameError {
        FrameError::Body { kind: self.kind }
    }
}

/// The limit for the bodies of an initiator that has not authenticated yet, so that it cannot make this node buffer
/// anything longer than a proof.
pub(crate) const UNAUTHENTICATED_BODY_BYTES_MAX: usize = size_of::<Mac>();

/// The id of a frame that is not the reply to any request. No request has this id, so an initiator that does not expect
/// the frame ignores it.
pub(crate) const UNSOLICITED_ID: u64 = u64::MAX;

/// The last frame of a responder that shuts down gracefully. It guarantees that no `Cas` request that
/// is still unanswered was started.
pub(crate) const GOAWAY: Frame<'static> =
    Frame { id: UNSOLICITED_ID, message: Message::Refused { why: RefusalReason::Closed } };

/// The error that the received bytes are not a valid frame. The connection must be closed, and the outcome of all
/// requests in flight on it is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameError {
    /// The peer uses another protocol.
    Magic(u16),
    /// The frame has a version that the handshake did not agree on.
    Version(u8),
    /// The body is longer than allowed.
    Length(u32),
    /// The frame was corrupted in transit.
    Checksum,
    /// The checksum is correct, but the body is not valid for its kind, so the sender is at fault.
    Body { kind: u8 },
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Magic(magic) => write!(f, "unknown magic number {magic:#06x}"),
            Self::Version(version) => write!(f, "unexpected version {version}"),
            Self::Length(bytes) => write!(f, "a body of {bytes} bytes is too long"),
            Self::Checksum => f.write_str("wrong checksum"),
            Self::Body { kind } => write!(f, "malformed body of kind {kind}"),
        }
    }
}

impl std::error::Error for FrameError {}

/// Appends one frame.
///
/// # Panics
/// If the body is longer than `FRAME_BODY_BYTES_MAX`. Callers that collect rows for a message must stay below that
/// limit.
pub(crate) fn put(out: &mut Vec<u8>, id: u64, message: &Message<'_>) {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_HEAD_BYTES]);
    message.put_body(out);
    let frame = &mut out[start..];
    let len = frame[FRAME_HEAD_BYTES..].len();
    assert!(len <= FRAME_BODY_BYTES_MAX, "{len} bytes in one frame");
    let mut covered = [0; COVERED_BYTES];
    covered[..2].copy_from_slice(&MAGIC.to_le_bytes());
    covered[2..4].copy_from_slice(&[VERSION, message.kind()]);
    covered[4..8].copy_from_slice(&(len as u32).to_le_bytes());
    covered[8..].copy_from_slice(&id.to_le_bytes());
    // The covered bytes are first put next to the body, because one piece is hashed faster than two.
    let joined = &mut frame[FRAME_HEAD_BYTES - COVERED_BYTES..];
    joined[..COVERED_BYTES].copy_from_slice(&covered);
    let crc = crc(joined, &[]);
    frame[..COVERED_BYTES].copy_from_slice(&covered);
    frame[COVERED_BYTES..FRAME_HEAD_BYTES].copy_from_slice(&crc.to_le_bytes());
}

/// Decodes the frame at the start of `bytes`, and returns it with its length. Returns `None` while the frame is
/// incomplete.
pub(crate) fn next(bytes: &[u8]) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    let Some(raw) = next_raw(bytes, FRAME_BODY_BYTES_MAX)? else {
        return Ok(None);
    };
    let id = raw.id;
    let message = raw.message().map_err(|Malformed| raw.error())?;
    Ok(Some((Frame { id, message }, raw.len())))
}

/// Like [`next`], but leaves the body undecoded, and has a limit for it.
#[inline]
pub(crate) fn next_raw(bytes: &[u8], body_bytes_max: usize) -> Result<Option<RawFrame<'_>>, FrameError> {
    let mut cursor = Cursor::new(bytes);
    let Ok(head) = FrameHeader::read(&mut cursor) else {
        return Ok(None);
    };
    // The header is checked before the body arrives, so that a foreign protocol or an impossible length is rejected at
    // once.
    if head.magic != MAGIC {
        return Err(FrameError::Magic(head.magic));
    }
    if head.version != VERSION {
        return Err(FrameError::Version(head.version));
    }
    let body_bytes = head.len as usize;
    if body_bytes > body_bytes_max {
        return Err(FrameError::Length(head.len));
    }
    let (Some(covered), Ok(body)) = (bytes.get(..COVERED_BYTES), cursor.bytes(body_bytes)) else {
        return Ok(None);
    };
    if received_crc(covered, body) != head.crc {
        return Err(FrameError::Checksum);
    }
    let FrameHeader { id, kind, .. } = head;
    Ok(Some(RawFrame { id, kind, body }))
}

/// If `bytes` begins with a complete read of the given kind, removes that frame and returns its key. The frame is not
/// verified, so the key is only a guess.
pub(crate) fn take_unverified_read<'a>(bytes: &mut &'a [u8], kind: u8) -> Option<&'a [u8]> {
    let mut cursor = Cursor::new(bytes);
    let head = FrameHeader::read(&mut cursor).ok().filter(|head| head.kind == kind)?;
    let body = cursor.bytes(head.len as usize).ok()?;
    let (Message::Read { key, .. } | Message::Paxos(PaxosMessage::Read { key, .. })) =
        Message::read(kind, body).ok()?
    else {
        return None;
    };
    *bytes = cursor.rest();
    Some(key)
}

/// Passes the received input to `take`: the bytes that earlier calls left in `buffered`, followed by `bytes`. `take`
/// returns how many bytes it has consumed, and the rest is stored in `buffered`.
///
/// Complete frames are decoded in place. A long frame arrives in many pieces, and is copied only once: moving all of it
/// for each piece would take quadratic time.
pub(crate) fn offer<E>(
    buffered: &mut Vec<u8>,
    bytes: &[u8],
    take: impl FnOnce(&[u8]) -> Result<usize, E>,
) -> Result<(), E> {
    if buffered.is_empty() {
        let used = take(bytes)?;
        buffered.extend_from_slice(&bytes[used..]);
        return Ok(());
    }
    buffered.extend_from_slice(bytes);
    let used = take(buffered)?;
    if used > 0 {
        // The remainder moves to an allocation of its own size, so that the memory of a long frame is freed.
        *buffered = buffered[used..].to_vec();
    }
    Ok(())
}

/// The fields of a frame's header, not yet validated.
struct FrameHeader {
    magic: u16,
    version: u8,
    kind: u8,
    len: u32,
    id: u64,
    crc: u32,
}

impl FrameHeader {
    fn read(cursor: &mut Cursor<'_>) -> Result<FrameHeader, Short> {
        Ok(FrameHeader {
            magic: cursor.u16()?,
            version: cursor.u8()?,
            kind: cursor.u8()?,
            len: cursor.u32()?,
            id: cursor.u64()?,
            crc: cursor.u32()?,
        })
    }
}

/// Joins the two pieces of a short frame first, because hashing a further piece costs more than copying it.
#[inline]
fn received_crc(covered: &[u8], body: &[u8]) -> u32 {
    let mut buffer = [0; SHORT_FRAME_BYTES];
    let Some(joined) = buffer.get_mut(..COVERED_BYTES + body.len()) else {
        return crc(covered, body);
    };
    joined[..COVERED_BYTES].copy_from_slice(covered);
    joined[COVERED_BYTES..].copy_from_slice(body);
    crc(joined, &[])
}

#[inline]
fn crc(first: &[u8], rest: &[u8]) -> u32 {
    let mut hasher = new_crc();
    hasher.update(first);
    if !rest.is_empty() {
        hasher.update(rest);
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::golden;
    use crate::wire::protocol::{RefusalReason, samples};

    const GOLDEN: &str = include_str!("../../../tests/golden/wire/frame.txt");

    #[test]
    fn the_keys_of_reads_are_guessed_up_to_an_incomplete_or_other_frame() {
        let read = |key| Message::Paxos(PaxosMessage::Read { key, digest_only: true });
        let mut bytes = Vec::new();
        for message in [read(b"a"), read(b"b"), GOAWAY.message, read(b"c")] {
            put(&mut bytes, 1, &message);
        }
        let (_, read_len) = next(&bytes).unwrap().unwrap();
        for len in 0..=bytes.len() {
            let mut rest = &bytes[..len];
            let keys: Vec<_> = std::iter::from_fn(|| take_unverified_read(&mut rest, read(b"a").kind())).collect();
            assert_eq!(keys, [b"a", b"b"][..(len / read_len).min(2)]);
            assert_eq!(rest.len(), len - keys.len() * read_len);
        }
    }

    /// Returns the id that frame.py gives to the frame at this index.
    fn id_at(at: usize) -> u64 {
        0x0102_0304_0506_0700 + at as u64
    }

    fn framed(at: usize, message: &Message<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, id_at(at), message);
        out
    }

    #[test]
    fn frames_are_reassembled_from_pieces_of_any_size() {
        let messages = samples::all();
        let sent: Vec<u8> = (0..messages.len()).flat_map(|at| framed(at, &messages[at])).collect();
        for cut in [1, 7, 100, 4096, sent.len()] {
            let mut buffered = Vec::new();
            let mut ids = Vec::new();
            for piece in sent.chunks(cut) {
                let taken = offer(&mut buffered, piece, |bytes| {
                    let mut used = 0;
                    while let Some((frame, count)) = next(&bytes[used..])? {
                        ids.push(frame.id);
                        used += count;
                    }
                    Ok::<_, FrameError>(used)
                });
                assert_eq!(taken, Ok(()), "{cut}");
            }
            let want = (0..messages.len()).map(id_at);
            assert_eq!(ids, want.collect::<Vec<_>>(), "{cut}");
            assert_eq!(buffered.capacity(), 0, "{cut}: memory goes back");
        }
    }

    /// Different releases must agree on these bytes. The golden file was made by tests/golden/wire/frame.py, not by
    /// this code.
    #[test]
    fn golden_bytes_both_ways() {
        let golden = golden::blocks(GOLDEN);
        assert_eq!(golden.len(), samples::all().len());
        for (at, ((title, bytes), message)) in golden.iter().zip(samples::all()).enumerate() {
            assert_eq!(&framed(at, &message), bytes, "{title}");
            let id = id_at(at);
            let frame = Frame { id, message };
            assert_eq!(next(bytes), Ok(Some((frame, bytes.len()))), "{title}");
        }
    }

    /// Every flipped bit is detected at once, except one that increases the length: the frame then looks incomplete.
    #[test]
    fn every_flipped_bit_is_detected() {
        for (title, bytes) in golden::blocks(GOLDEN) {
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                match next(&flipped) {
                    Err(_) => {}
                    Ok(None) => assert!((4..8).contains(&(bit / 8)), "{title}, bit {bit}"),
                    Ok(Some(frame)) => panic!("{title}, bit {bit}: {frame:?}"),
                }
            }
        }
    }

    #[test]
    fn invalid_headers_are_rejected_before_the_body() {
        let good = framed(0, &Message::Written);
        let with = |at: usize, bytes: &[u8]| {
            let mut head = good[..FRAME_HEAD_BYTES].to_vec();
            head[at..at + bytes.len()].copy_from_slice(bytes);
            next(&head).map(|frame| frame.is_some())
        };
        assert_eq!(with(0, b"VK"), Ok(true));
        assert_eq!(with(0, b"HTTP/1.1"), Err(FrameError::Magic(0x5448)));
        assert_eq!(with(2, &[2]), Err(FrameError::Version(2)));
        let max = FRAME_BODY_BYTES_MAX as u32;
        assert_eq!(with(4, &max.to_le_bytes()), Ok(false));
        assert_eq!(with(4, &(max + 1).to_le_bytes()), Err(FrameError::Length(max + 1)));
        assert_eq!(with(16, &[0; 4]), Err(FrameError::Checksum));
    }

    fn next_unauthenticated(bytes: &[u8]) -> Result<Option<RawFrame<'_>>, FrameError> {
        next_raw(bytes, UNAUTHENTICATED_BODY_BYTES_MAX)
    }

    #[test]
    fn frames_before_authentication_are_limited_to_the_proof_size() {
        let proof = framed(0, &Message::Proof { mac: [7; 32] });
        assert_eq!(next_unauthenticated(&proof), next_raw(&proof, FRAME_BODY_BYTES_MAX));
        assert!(next(&proof).is_ok_and(|frame| frame.is_some()));
        let mut head = proof[..FRAME_HEAD_BYTES].to_vec();
        assert_eq!(next_unauthenticated(&head), Ok(None));
        head[4] += 1;
        assert_eq!(next_unauthenticated(&head), Err(FrameError::Length(33)));
    }

    /// A correct checksum does not imply a valid body.
    #[test]
    fn a_body_of_another_kind_is_rejected() {
        let mut bytes = framed(0, &Message::Refused { why: RefusalReason::Busy });
        bytes[3] = Message::Written.kind();
        let crc = crc(&bytes[..COVERED_BYTES], &bytes[FRAME_HEAD_BYTES..]);
        bytes[COVERED_BYTES..FRAME_HEAD_BYTES].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(next(&bytes), Err(FrameError::Body { kind: bytes[3] }));
    }

    #[test]
    fn random_bytes_are_never_a_frame_and_never_panic() {
        let seed = 11;
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut broken = 0;
        for round in 0..20_000 {
            let mut noise: Vec<u8> = (0..rng.usize(0..80)).map(|_| rng.u8(..)).collect();
            // Half of the inputs get a valid start of a header, so that the later checks are reached too.
            if round % 2 == 0 {
                let front = [0x56, 0x4b, 1, rng.u8(..), rng.u8(0..60), 0, 0, 0];
                for (slot, byte) in noise.iter_mut().zip(front) {
                    *slot = byte;
                }
            }
            match next(&noise) {
                Err(_) => broken += 1,
                Ok(None) => {}
                Ok(Some(frame)) => panic!("seed {seed} round {round}: {frame:?}"),
            }
        }
        assert!(broken > 10_000, "the noise was too short: {broken}");
    }
}
