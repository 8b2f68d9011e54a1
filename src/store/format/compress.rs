//! Pure. Compression of the payload of a data block.
//!
//! ```text
//! compressed = length of the payload u32, the payload as one block of LZ4
//! ```
//!
//! Each block is compressed on its own, so a lookup still reads only one block. Long payloads stay uncompressed,
//! because compressing one would block the core for too long. This limit also bounds what a reader allocates for a
//! corrupt length.

use std::fmt;

use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size};

use super::Corrupt;
use crate::base::limits::COMPRESSED_PAYLOAD_BYTES_MAX;

/// How new blob files and tables are compressed. Level 0 is compressed only on a slow disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    #[default]
    Off,
    Lz4,
}

/// A payload that shrinks by less than `1 / GAIN_MIN` of its size stays uncompressed, because decompressing it would
/// cost more than it saves.
const GAIN_MIN: usize = 8;

/// After this many payloads in a row have stayed uncompressed, some are not even tried.
const SKIP_AFTER: usize = 8;
/// The most payloads that are skipped between two attempts.
const SKIPPED_MAX: usize = 256;

/// Compresses payloads, reusing its hash table and output buffer. The longer it fails, the fewer payloads it tries, so
/// data that does not compress costs almost nothing.
#[derive(Default)]
pub(crate) struct Compressor {
    table: CompressTable,
    out: Vec<u8>,
    /// The number of payloads since the last one that was compressed.
    uncompressed_run: usize,
    /// The number of payloads to skip before the next attempt.
    to_skip: usize,
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").finish_non_exhaustive()
    }
}

impl Compressor {
    /// Replaces `payload` with its compressed form. Returns false, and leaves it unchanged, if it is too long, is
    /// skipped or shrinks too little.
    pub(crate) fn compress(&mut self, payload: &mut Vec<u8>) -> bool {
        let Some(compressed) = self.compressed(payload) else {
            return false;
        };
        payload.clear();
        payload.extend_from_slice(compressed);
        true
    }

    /// Returns the compressed form of `payload`, or `None` if it is too long, is skipped or shrinks too little.
    pub(crate) fn compressed(&mut self, payload: &[u8]) -> Option<&[u8]> {
        if payload.len() > COMPRESSED_PAYLOAD_BYTES_MAX {
            return None;
        }
        self.uncompressed_run += 1;
        if self.to_skip > 0 {
            self.to_skip -= 1;
            return None;
        }
        let length = (payload.len() as u32).to_le_bytes();
        let capacity = length.len() + get_maximum_output_size(payload.len());
        if self.out.len() < capacity {
            self.out.resize(capacity, 0);
        }
        let (head, body) = self.out.split_at_mut(length.len());
        head.copy_from_slice(&length);
        let written = compress_into_with_table(payload, body, &mut self.table);
        let bytes = length.len() + written.expect("there is room for the worst case");
        let is_worthwhile = bytes <= payload.len() - payload.len() / GAIN_MIN;
        if is_worthwhile {
            self.uncompressed_run = 0;
        } else if self.uncompressed_run >= SKIP_AFTER {
            self.to_skip = (self.uncompressed_run / 2).min(SKIPPED_MAX);
        }
        is_worthwhile.then(|| &self.out[..bytes])
    }
}

/// Decompresses the payload of a data block.
pub(super) fn decompress(compressed: &[u8]) -> Result<Vec<u8>, Corrupt> {
    let (length, body) = compressed.split_first_chunk::<4>().ok_or(Corrupt("a compressed block without a length"))?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > COMPRESSED_PAYLOAD_BYTES_MAX {
        return Err(Corrupt("a compressed block longer than the maximum"));
    }
    let mut payload = vec![0; length];
    match decompress_into(body, &mut payload) {
        Ok(written) if written == length => Ok(payload),
        Ok(_) => Err(Corrupt("a compressed block of another length")),
        Err(_) => Err(Corrupt("a block that cannot be decompressed")),
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    /// Generates `len` bytes, of which about `noise` in 8 are random and the rest follow a repeating pattern.
    fn payload(rng: &mut Rng, len: usize, noise: u8) -> Vec<u8> {
        let byte = |at: usize, rng: &mut Rng| if rng.u8(..8) < noise { rng.u8(..) } else { b"user:"[at % 5] };
        (0..len).map(|at| byte(at, rng)).collect()
    }

    #[test]
    fn compressible_payloads_round_trip_and_others_are_unchanged() {
        let mut rng = Rng::with_seed(1);
        let mut compressor = Compressor::default();
        let mut shrunk = 0;
        for round in 0..500 {
            let len = *rng.choice([0, 1, 20, 4096, 70_000, COMPRESSED_PAYLOAD_BYTES_MAX].iter()).unwrap();
            let len = if round < 6 { len } else { len.min(5000) };
            let noise = rng.u8(..=8);
            let plain = payload(&mut rng, len, noise);
            let mut bytes = plain.clone();
            compressor.to_skip = 0;
            if compressor.compress(&mut bytes) {
                assert!(bytes.len() <= len - len / 8);
                assert_eq!(decompress(&bytes), Ok(plain));
                shrunk += 1;
            } else {
                assert!(bytes == plain && (len < 100 || noise > 0));
            }
        }
        assert!((50..450).contains(&shrunk), "{shrunk}");
    }

    #[test]
    fn random_payloads_are_seldom_tried_and_compression_resumes_after_them() {
        let mut rng = Rng::with_seed(3);
        let random = payload(&mut rng, 500, 8);
        let text = payload(&mut rng, 500, 0);
        let mut compressor = Compressor::default();
        let mut attempts = 0;
        for _ in 0..5000 {
            attempts += usize::from(compressor.to_skip == 0);
            assert!(compressor.compressed(&random).is_none());
        }
        assert!(attempts < 50, "{attempts}");
        assert!((0..=SKIPPED_MAX).any(|_| compressor.compressed(&text).is_some()));
        for _ in 0..100 {
            assert!(compressor.compressed(&random).is_none());
            assert!(compressor.compressed(&text).is_some());
        }
    }

    #[test]
    fn an_oversized_payload_stays_uncompressed() {
        let mut long = vec![0; COMPRESSED_PAYLOAD_BYTES_MAX + 1];
        assert!(!Compressor::default().compress(&mut long));
        assert_eq!(long.len(), COMPRESSED_PAYLOAD_BYTES_MAX + 1);
    }

    #[test]
    fn corrupt_input_is_an_error_and_does_not_panic() {
        let mut rng = Rng::with_seed(2);
        let mut good = payload(&mut rng, 4096, 1);
        assert!(Compressor::default().compress(&mut good));
        for length in [0, 1, 4095, 4097, COMPRESSED_PAYLOAD_BYTES_MAX as u32] {
            let mut wrong_length = good.clone();
            wrong_length[..4].copy_from_slice(&length.to_le_bytes());
            assert!(decompress(&wrong_length).is_err(), "{length}");
        }
        let longer = [&u32::MAX.to_le_bytes()[..], &good[4..]].concat();
        let why = Corrupt("a compressed block longer than the maximum");
        assert_eq!(decompress(&longer), Err(why));
        for cut in 0..good.len() {
            assert!(decompress(&good[..cut]).is_err(), "{cut}");
        }
        for _ in 0..2000 {
            let mut bad = good.clone();
            let at = rng.usize(4..bad.len());
            bad[at] = rng.u8(..);
            // Many changes only alter the content. The block's checksum detects those.
            if let Ok(payload) = decompress(&bad) {
                assert_eq!(payload.len(), 4096);
            }
        }
    }
}
