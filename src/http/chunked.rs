//! An incremental decoder for the chunked transfer coding.
//!
//! ```text
//! 5;ext=1\r\n hello\r\n 0\r\n Name: value\r\n \r\n
//! Size Ext    Data  ..  Size  Trailer name/value
//! ```
//!
//! Stricter than the grammar where no real sender needs it: at most 16 digits, no quoted CRLF. Extensions and trailers
//! are checked, counted against `CHUNK_OVERHEAD_BYTES_MAX` and dropped: a trailer never becomes a field (RFC 9110
//! 6.5.1).

use super::server::head::is_token;
use super::server::status::{Reject, Status};
use crate::base::limits::CHUNK_OVERHEAD_BYTES_MAX;

const SIZE_DIGITS_MAX: u8 = 16;

/// The decoder's state: the part of a chunked body to which the next byte belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkState {
    Size,
    /// Blanks between the size and `;` (RFC 9112 7.1.1).
    Blank,
    Extension,
    /// Inside a quoted extension value.
    Quoted,
    /// After a backslash inside quotes.
    Escaped,
    SizeLf,
    Data,
    DataCr,
    DataLf,
    /// First byte of a trailer line, or of the blank line that ends everything.
    TrailerStart,
    TrailerName,
    TrailerValue,
    TrailerLf,
    EndLf,
}

/// Decoder of one body.
#[derive(Debug)]
pub(crate) struct Chunked {
    state: ChunkState,
    digits: u8,
    overhead_bytes: u16,
    /// Bytes left of the chunk being read.
    left: u64,
}

/// What one call has consumed, and whether the body is complete.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DecodeProgress {
    pub(crate) consumed: usize,
    pub(crate) done: bool,
}

impl Chunked {
    pub(crate) fn new() -> Chunked {
        Chunked { state: ChunkState::Size, digits: 0, overhead_bytes: 0, left: 0 }
    }

    /// Decodes from `input` onto `body`, which may not grow past `limit` bytes.
    pub(crate) fn decode(&mut self, input: &[u8], body: &mut Vec<u8>, limit: usize) -> Result<DecodeProgress, Reject> {
        let mut consumed = 0;
        while let Some(&byte) = input.get(consumed) {
            if self.state == ChunkState::Data {
                let rest = &input[consumed..];
                let len = rest.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
                body.extend_from_slice(&rest[..len]);
                consumed += len;
                self.left -= len as u64;
                if self.left == 0 {
                    self.state = ChunkState::DataCr;
                }
                continue;
            }
            consumed += 1;
            let done = self.state == ChunkState::EndLf && byte == b'\n';
            if done {
                return Ok(DecodeProgress { consumed, done });
            }
            self.state = self.step(byte, body.len(), limit)?;
        }
        Ok(DecodeProgress { consumed, done: false })
    }

    /// Validates one byte outside chunk data, and returns the next state.
    fn step(&mut self, byte: u8, body_bytes: usize, limit: usize) -> Result<ChunkState, Reject> {
        const SIZE: Reject = Reject::bad("bad chunk size");
        const LINE: Reject = Reject::bad("bad line end in a chunked body");
        match (self.state, byte) {
            (ChunkState::Size | ChunkState::Blank, b' ' | b'\t') if self.digits > 0 => {
                self.count(Status::BadRequest)?;
                Ok(ChunkState::Blank)
            }
            (ChunkState::Size, b'\r') | (ChunkState::Size | ChunkState::Blank, b';') => {
                if self.digits == 0 || self.left > i64::MAX as u64 {
                    return Err(SIZE);
                }
                if self.left > limit.saturating_sub(body_bytes) as u64 {
                    return Err(Reject::new(Status::ContentTooLarge, "body too large"));
                }
                Ok(if byte == b'\r' { ChunkState::SizeLf } else { ChunkState::Extension })
            }
            (ChunkState::Size, byte) => {
                let digit = char::from(byte).to_digit(16).ok_or(SIZE)?;
                if self.digits == SIZE_DIGITS_MAX {
                    return Err(SIZE);
                }
                self.digits += 1;
                self.left = self.left << 4 | u64::from(digit);
                Ok(ChunkState::Size)
            }
            (ChunkState::Blank, _) => Err(SIZE),
            (ChunkState::SizeLf, b'\n') => {
                self.digits = 0;
                Ok(if self.left == 0 { ChunkState::TrailerStart } else { ChunkState::Data })
            }
            (ChunkState::DataCr, b'\r') => Ok(ChunkState::DataLf),
            (ChunkState::DataLf, b'\n') => Ok(ChunkState::Size),
            (ChunkState::TrailerLf, b'\n') => Ok(ChunkState::TrailerStart),
            (ChunkState::Extension | ChunkState::Quoted | ChunkState::Escaped, byte) => self.extension(byte),
            (ChunkState::TrailerStart | ChunkState::TrailerName | ChunkState::TrailerValue, byte) => self.trailer(byte),
            _ => Err(LINE),
        }
    }

    fn extension(&mut self, byte: u8) -> Result<ChunkState, Reject> {
        const BAD: Reject = Reject::bad("bad chunk extension");
        self.count(Status::BadRequest)?;
        match (self.state, byte) {
            (ChunkState::Extension, b'\r') => Ok(ChunkState::SizeLf),
            (ChunkState::Escaped, byte) if is_text(byte) => Ok(ChunkState::Quoted),
            (ChunkState::Quoted, b'\\') => Ok(ChunkState::Escaped),
            (ChunkState::Quoted, b'"') => Ok(ChunkState::Extension),
            (ChunkState::Extension, b'"') => Ok(ChunkState::Quoted),
            (state, byte) if is_text(byte) => Ok(state),
            _ => Err(BAD),
        }
    }

    fn trailer(&mut self, byte: u8) -> Result<ChunkState, Reject> {
        const BAD: Reject = Reject::bad("bad trailer field");
        if (self.state, byte) == (ChunkState::TrailerStart, b'\r') {
            return Ok(ChunkState::EndLf);
        }
        self.count(Status::FieldsTooLarge)?;
        match (self.state, byte) {
            (ChunkState::TrailerStart | ChunkState::TrailerName, byte) if is_token(byte) => Ok(ChunkState::TrailerName),
            (ChunkState::TrailerName, b':') => Ok(ChunkState::TrailerValue),
            (ChunkState::TrailerValue, b'\r') => Ok(ChunkState::TrailerLf),
            (ChunkState::TrailerValue, byte) if is_text(byte) => Ok(ChunkState::TrailerValue),
            _ => Err(BAD),
        }
    }

    fn count(&mut self, status: Status) -> Result<(), Reject> {
        self.overhead_bytes += 1;
        if usize::from(self.overhead_bytes) > CHUNK_OVERHEAD_BYTES_MAX {
            return Err(Reject::new(status, "chunk extensions or trailers are too long"));
        }
        Ok(())
    }
}

/// Whether this byte may appear in a field value.
fn is_text(byte: u8) -> bool {
    matches!(byte, b'\t' | 0x20..=0x7e | 0x80..)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes with the input cut into pieces of `step` bytes.
    fn decode(input: &[u8], step: usize, limit: usize) -> Result<Option<(Vec<u8>, usize)>, u16> {
        let mut decoder = Chunked::new();
        let mut body = Vec::new();
        let mut total = 0;
        for piece in input.chunks(step) {
            let taken = decoder.decode(piece, &mut body, limit).map_err(|reject| reject.status.code())?;
            total += taken.consumed;
            if taken.done {
                return Ok(Some((body, total)));
            }
            assert_eq!(taken.consumed, piece.len(), "an unfinished body takes all there is");
        }
        Ok(None)
    }

    fn check(input: &str, want: Result<Option<&str>, u16>) {
        for step in [1, 2, 3, 7, input.len().max(1)] {
            let got = decode(input.as_bytes(), step, 100);
            let got = got.map(|done| done.map(|(body, _)| String::from_utf8(body).expect("ascii")));
            assert_eq!(got, want.map(|done| done.map(str::to_owned)), "{:.80?} by {step}", input);
        }
    }

    #[test]
    fn bodies_decode_and_stop_at_their_end() {
        check("5\r\nhello\r\n0\r\n\r\n", Ok(Some("hello")));
        check("a\r\n0123456789\r\nA;x=y\r\n0123456789\r\n00000;z\r\n\r\n", Ok(Some("01234567890123456789")));
        check("0\r\n\r\n", Ok(Some("")));
        check("1;q=\"a\\\"é;\"\r\nx\r\n0\r\nHost: evil\r\nA:\r\n\r\n", Ok(Some("x")));
        check("1 \t;a\r\nx\r\n0 ;\r\n\r\n", Ok(Some("x")));
        check("5\r\nhel", Ok(None));
        let (_, used) = decode(b"1\r\nx\r\n0\r\n\r\nGET /", 3, 9).expect("valid").expect("whole");
        assert_eq!(used, 11);
    }

    #[test]
    fn malformed_chunks_are_rejected() {
        for bad in [
            "\r\n",
            "g\r\n",
            "-1\r\n",
            "0x5\r\n",
            " 5\r\n",
            "5 \r\n",
            "+5\r\n",
            ";a\r\n",
            "5\n",
            "5;a\n",
            "5\r5",
            "5\r\nhelloX",
            "5\r\nhello\n",
            "5\r\nhell\r\n0",
            "00000000000000000\r\n",
            "FFFFFFFFFFFFFFFF\r\n",
            "1;\"a\r\n",
            "1;\"\\\r\n",
            "1;\0\r\n",
            "0\r\n a: b\r\n",
            "0\r\nnocolon\r\n",
            "0\r\n: v\r\n",
            "0\r\na : v\r\n",
            "0\r\na:\0\r\n",
            "0\r\na: b\n",
            "0\r\n\rx",
            "0\r\n\n",
        ] {
            check(bad, Err(400));
        }
    }

    #[test]
    fn limits_hold() {
        check("65\r\n", Err(413));
        check(&format!("{}0\r\n\r\n", "a\r\n0123456789\r\n".repeat(11)), Err(413));
        check(&format!("1;{}\r\n", "a".repeat(5000)), Err(400));
        check(&format!("{}0\r\n\r\n", format!("1;{}\r\nx\r\n", "a".repeat(90)).repeat(50)), Err(400));
        check(&format!("0\r\nA: {}\r\n\r\n", "a".repeat(5000)), Err(431));
        let many = format!("{}0\r\n\r\n", "1\r\nx\r\n".repeat(100_000));
        let (body, _) = decode(many.as_bytes(), 4096, 100_000).expect("valid").expect("whole");
        assert_eq!(body.len(), 100_000);
    }
}
