//! Pure. What the `csv` crate does not do about quotes: it reports no text after a closing quote, and it does not see
//! an opening quote after a space.

use std::io::{self, Read};

use super::Dialect;

/// The place within a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Start,
    Unquoted,
    Quoted,
    AfterQuote,
}

impl Place {
    fn after(self, byte: u8, dialect: Dialect) -> Place {
        match (self, byte) {
            (Place::Quoted, b'"') => Place::AfterQuote,
            (Place::Quoted, _) => Place::Quoted,
            (Place::Start | Place::AfterQuote, b'"') if dialect.has_quoting => Place::Quoted,
            (_, b'\r' | b'\n') => Place::Start,
            _ if byte == dialect.delimiter => Place::Start,
            _ => Place::Unquoted,
        }
    }
}

/// Returns the indexes of the fields in the bytes of a record that go on after their closing quote.
pub(super) fn misquoted_fields(record: &[u8], dialect: Dialect) -> Vec<usize> {
    let mut misquoted = Vec::new();
    let mut index = 0;
    let mut place = Place::Start;
    for &byte in record {
        let next = place.after(byte, dialect);
        if place == Place::AfterQuote && next == Place::Unquoted {
            misquoted.push(index);
        }
        if next == Place::Start && byte == dialect.delimiter {
            index += 1;
        }
        place = next;
    }
    misquoted
}

/// A reader that drops the spaces in front of each field, if the dialect is padded.
pub(super) struct Unpadded<R> {
    input: R,
    dialect: Dialect,
    place: Place,
}

impl<R> Unpadded<R> {
    pub(super) fn new(input: R, dialect: Dialect) -> Unpadded<R> {
        Unpadded { input, dialect, place: Place::Start }
    }
}

impl<R: Read> Read for Unpadded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.input.read(buffer)?;
            if length == 0 || !self.dialect.is_padded {
                return Ok(length);
            }
            let mut kept = 0;
            for index in 0..length {
                let byte = buffer[index];
                if byte != b' ' || self.place != Place::Start {
                    self.place = self.place.after(byte, self.dialect);
                    buffer[kept] = byte;
                    kept += 1;
                }
            }
            // A length of 0 would mean that the input has ended.
            if kept > 0 {
                return Ok(kept);
            }
        }
    }
}
