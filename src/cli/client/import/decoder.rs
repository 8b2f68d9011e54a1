//! Pure. Decodes a stream as UTF-8, or in the encoding that its byte-order mark names.
//!
//! The ready-made readers replace malformed bytes with U+FFFD, which valid text may contain too.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// Stands for bytes that cannot be decoded. UTF-8 never contains it, so a parser refuses the row by its line.
const MALFORMED: u8 = 0xff;

/// A reader of UTF-8 without a byte-order mark.
pub(super) struct Decoded<R> {
    input: BufReader<R>,
    decoder: Decoder,
    unread: VecDeque<u8>,
    has_ended: bool,
}

impl<R: Read> Decoded<R> {
    pub(super) fn new(input: R) -> Decoded<R> {
        Decoded {
            input: BufReader::new(input),
            decoder: UTF_8.new_decoder(),
            unread: VecDeque::new(),
            has_ended: false,
        }
    }

    fn decode_more(&mut self) -> io::Result<()> {
        let bytes = self.input.fill_buf()?;
        let is_last = bytes.is_empty();
        let room = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
        let mut text = vec![0; room.expect("the buffer is small")];
        let (result, read, written) = self.decoder.decode_to_utf8_without_replacement(bytes, &mut text, is_last);
        self.input.consume(read);
        text.truncate(written);
        match result {
            DecoderResult::InputEmpty => self.has_ended = is_last,
            DecoderResult::Malformed(..) => text.push(MALFORMED),
            DecoderResult::OutputFull => {}
        }
        self.unread = text.into();
        Ok(())
    }
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && !self.has_ended {
            self.decode_more()?;
        }
        self.unread.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_exact_and_other_bytes_are_not_utf8_wherever_the_input_pauses() {
        const TEXT: &str = "a\r\né\u{fffd}\u{1f600}";
        let marked = format!("\u{feff}{TEXT}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for (file, expected) in [
            (TEXT.as_bytes(), TEXT.as_bytes()),
            (marked.as_bytes(), TEXT.as_bytes()),
            (&utf16(u16::to_le_bytes), TEXT.as_bytes()),
            (&utf16(u16::to_be_bytes), TEXT.as_bytes()),
            (b"a\xe9b", b"a\xffb"),
            (b"\xff\xfea\0\0\xd8b\0", b"a\xffb"),
            (b"\xff\xfea\0b", b"a\xff"),
        ] {
            for pause in 0..=file.len() {
                let (first, rest) = file.split_at(pause);
                let mut text = Vec::new();
                Decoded::new(first.chain(rest)).read_to_end(&mut text).unwrap();
                assert_eq!(text, expected, "{file:?}: {pause}");
            }
        }
    }
}
