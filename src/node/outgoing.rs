//! The output buffer of a socket.
//!
//! The bytes are kept in chunks, each of which is freed as soon as it has been sent. A single buffer would also keep
//! sent bytes, up to as many as are unsent, and a link would hold its peak memory for its whole life.

use std::collections::VecDeque;
use std::io;

use crate::rt::net::{Net, Token};

/// Nothing is appended to a chunk of this length. Writing it costs little more per byte than writing a longer one.
const PIECE_BYTES: usize = 256 << 10;
/// The last chunk is reused unless its capacity has grown beyond this.
const KEPT_BYTES_MAX: usize = 4 * PIECE_BYTES;

/// Bytes that wait to be written to a socket.
#[derive(Default)]
pub(crate) struct Outgoing {
    /// The chunks before the last one. They are boxed, because every connection has this field and few need it.
    full: Option<Box<Full>>,
    last: Vec<u8>,
    /// The number of bytes of the first chunk that have been sent.
    sent: usize,
}

/// The chunks before the last one, and their total length.
#[derive(Default)]
struct Full {
    pieces: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Outgoing {
    pub(crate) fn new(bytes: Vec<u8>) -> Outgoing {
        Outgoing {
            last: bytes,
            ..Outgoing::default()
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.full.as_ref().map_or(0, |full| full.bytes) + self.last.len() - self.sent
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The chunk to which new bytes are appended.
    pub(crate) fn end(&mut self) -> &mut Vec<u8> {
        if self.last.len() >= PIECE_BYTES {
            let full = self.full.get_or_insert_default();
            full.bytes += self.last.len();
            full.pieces.push_back(std::mem::take(&mut self.last));
        }
        &mut self.last
    }

    /// Sends as much as the socket accepts without blocking. Returns true if anything was sent.
    pub(crate) fn send(&mut self, net: &mut Net, token: Token) -> io::Result<bool> {
        self.pour(|bytes| net.write(token, bytes))
    }

    fn pour(&mut self, mut write: impl FnMut(&[u8]) -> io::Result<usize>) -> io::Result<bool> {
        let before = self.len();
        while !self.is_empty() {
            let piece = self.full.as_ref().and_then(|full| full.pieces.front());
            let piece = piece.unwrap_or(&self.last);
            match write(&piece[self.sent..]) {
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            if self.sent < piece.len() {
                break;
            }
            self.drop_first();
        }
        Ok(self.len() < before)
    }

    fn drop_first(&mut self) {
        self.sent = 0;
        if let Some(full) = &mut self.full
            && let Some(piece) = full.pieces.pop_front()
        {
            full.bytes -= piece.len();
        } else if self.last.capacity() > KEPT_BYTES_MAX {
            self.last = Vec::new();
        } else {
            self.last.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Outgoing {
        /// The bytes that have been written into the buffer and not yet freed.
        fn touched_bytes(&self) -> usize {
            let full = self.full.iter().flat_map(|full| &full.pieces);
            full.chain([&self.last]).map(Vec::len).sum()
        }

        /// Moves up to the given number of bytes into `socket`.
        fn pour_into(&mut self, socket: &mut Vec<u8>, mut room: usize) -> bool {
            let write = |bytes: &[u8]| {
                let count = bytes.len().min(room);
                socket.extend_from_slice(&bytes[..count]);
                room -= count;
                (count > 0)
                    .then_some(count)
                    .ok_or(io::ErrorKind::WouldBlock.into())
            };
            self.pour(write).unwrap()
        }
    }

    #[test]
    fn everything_leaves_once_and_in_order() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut out, mut put, mut socket) = (Outgoing::default(), Vec::new(), Vec::new());
            for turn in 0..60 {
                let mut length = || [0, 1, 999, PIECE_BYTES, 3 * PIECE_BYTES][rng.usize(..5)];
                let (more, room) = (vec![turn; length()], length());
                out.end().extend_from_slice(&more);
                put.extend(more);
                let leaves = room.min(out.len());
                let expected = out.len() - leaves;
                assert_eq!(out.pour_into(&mut socket, room), leaves > 0, "SEED={seed}");
                assert_eq!(out.len(), expected, "SEED={seed}");
            }
            out.pour_into(&mut socket, usize::MAX);
            assert!(out.is_empty() && socket == put, "SEED={seed}");
        }
    }

    #[test]
    fn what_has_left_takes_no_memory() {
        let (mut out, frame) = (Outgoing::default(), vec![7; 2 << 20]);
        (0..16).for_each(|_| out.end().extend_from_slice(&frame));
        while out.pour_into(&mut Vec::new(), 700_000) {
            assert!(out.touched_bytes() < out.len() + frame.len());
        }
        assert_eq!((out.len(), out.last.capacity()), (0, 0));
    }
}
