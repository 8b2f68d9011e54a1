//! The output buffer of a socket.
//!
//! The bytes are kept in chunks, each of which is freed as soon as it has been sent. A single buffer would also keep
//! sent bytes, up to as many as are unsent, and a link would hold its peak memory for its whole life.

use std::collections::VecDeque;
use std::io;

use crate::rt::net::{Net, Token};

/// Nothing is appended to a chunk of this length. Writing it costs little more per byte than writing a longer one.
const CHUNK_BYTES: usize = 256 << 10;
/// The last chunk is reused unless its capacity has grown beyond this.
const KEPT_BYTES_MAX: usize = 4 * CHUNK_BYTES;

/// Bytes that wait to be written to a socket.
#[derive(Default)]
pub(crate) struct SendBuffer {
    /// The chunks before the last one. They are boxed, because every connection has this field and few need it.
    full: Option<Box<FullChunks>>,
    last: Vec<u8>,
    /// The number of bytes of the first chunk that have been sent.
    sent: usize,
}

/// The chunks before the last one, and their total length.
#[derive(Default)]
struct FullChunks {
    chunks: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl SendBuffer {
    pub(crate) fn new(bytes: Vec<u8>) -> SendBuffer {
        SendBuffer { last: bytes, ..SendBuffer::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.full.as_ref().map_or(0, |full| full.bytes) + self.last.len() - self.sent
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The chunk to which new bytes are appended.
    pub(crate) fn tail(&mut self) -> &mut Vec<u8> {
        if self.last.len() >= CHUNK_BYTES {
            let full = self.full.get_or_insert_default();
            full.bytes += self.last.len();
            full.chunks.push_back(std::mem::take(&mut self.last));
        }
        &mut self.last
    }

    /// Sends as much as the socket accepts without blocking. Returns true if anything was sent.
    pub(crate) fn send(&mut self, net: &mut Net, token: Token) -> io::Result<bool> {
        self.drain_with(|bytes| net.write(token, bytes))
    }

    fn drain_with(&mut self, mut write: impl FnMut(&[u8]) -> io::Result<usize>) -> io::Result<bool> {
        let before = self.len();
        while !self.is_empty() {
            let chunk = self.full.as_ref().and_then(|full| full.chunks.front());
            let chunk = chunk.unwrap_or(&self.last);
            match write(&chunk[self.sent..]) {
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            if self.sent < chunk.len() {
                break;
            }
            self.drop_first();
        }
        Ok(self.len() < before)
    }

    fn drop_first(&mut self) {
        self.sent = 0;
        if let Some(full) = &mut self.full
            && let Some(chunk) = full.chunks.pop_front()
        {
            full.bytes -= chunk.len();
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

    impl SendBuffer {
        /// The bytes that have been written into the buffer and not yet freed.
        fn touched_bytes(&self) -> usize {
            let full = self.full.iter().flat_map(|full| &full.chunks);
            full.chain([&self.last]).map(Vec::len).sum()
        }

        /// Moves up to the given number of bytes into `socket`.
        fn drain_into(&mut self, socket: &mut Vec<u8>, mut capacity: usize) -> bool {
            let write = |bytes: &[u8]| {
                let count = bytes.len().min(capacity);
                socket.extend_from_slice(&bytes[..count]);
                capacity -= count;
                (count > 0).then_some(count).ok_or(io::ErrorKind::WouldBlock.into())
            };
            self.drain_with(write).unwrap()
        }
    }

    #[test]
    fn all_bytes_are_sent_once_and_in_order() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut out = SendBuffer::default();
            let mut put = Vec::new();
            let mut socket = Vec::new();
            for round in 0..60 {
                let mut length = || [0, 1, 999, CHUNK_BYTES, 3 * CHUNK_BYTES][rng.usize(..5)];
                let more = vec![round; length()];
                let capacity = length();
                out.tail().extend_from_slice(&more);
                put.extend(more);
                let sent = capacity.min(out.len());
                let expected = out.len() - sent;
                assert_eq!(out.drain_into(&mut socket, capacity), sent > 0, "SEED={seed}");
                assert_eq!(out.len(), expected, "SEED={seed}");
            }
            out.drain_into(&mut socket, usize::MAX);
            assert!(out.is_empty() && socket == put, "SEED={seed}");
        }
    }

    #[test]
    fn sent_chunks_are_freed() {
        let mut out = SendBuffer::default();
        let frame = vec![7; 2 << 20];
        (0..16).for_each(|_| out.tail().extend_from_slice(&frame));
        while out.drain_into(&mut Vec::new(), 700_000) {
            assert!(out.touched_bytes() < out.len() + frame.len());
        }
        assert_eq!((out.len(), out.last.capacity()), (0, 0));
    }
}
