//! Pure. The format of the small files in a data directory: one line of JSON, followed by its checksum.
//!
//! ```text
//! {"format":1,...}\n
//! crc32:1a2b3c4d\n          of the first line, its line break included
//! ```
//!
//! The file is human-readable, and a flipped bit or a truncation is detected. The line is a JSON object whose `format`
//! field is the format version. The caller defines the other fields.

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The reason why a checksummed file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvalidFile {
    /// The file is corrupt, or its content is invalid.
    Damaged(String),
    /// A later version of the program wrote the file in `format`, and this one reads only formats up to `known`.
    Newer { format: u32, known: u32 },
}

/// The one field that the JSON object has in every format version.
#[derive(Deserialize)]
struct Format {
    format: u32,
}

/// Returns the file content for `line`, which must serialize to an object with a `format` field.
///
/// # Panics
/// If `line` cannot be written as JSON.
#[must_use]
pub fn encode<T: Serialize>(line: &T) -> Vec<u8> {
    add_checksum(&serde_json::to_string(line).expect("strings and numbers serialize to JSON"))
}

/// Verifies and parses a file whose format version is at most `known`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], known: u32) -> Result<T, InvalidFile> {
    let line = verify_checksum(bytes).map_err(InvalidFile::damaged)?;
    // `format` is parsed first, because a later format may name the other fields differently.
    let Format { format } = serde_json::from_str(line).map_err(InvalidFile::damaged)?;
    if format > known {
        return Err(InvalidFile::Newer { format, known });
    }
    serde_json::from_str(line).map_err(InvalidFile::damaged)
}

impl InvalidFile {
    pub(crate) fn damaged(why: impl fmt::Display) -> InvalidFile {
        InvalidFile::Damaged(why.to_string())
    }
}

impl fmt::Display for InvalidFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InvalidFile::Damaged(why) => f.write_str(why),
            InvalidFile::Newer { format, known } => {
                write!(f, "written in format {format}, this program knows format {known}")
            }
        }
    }
}

impl std::error::Error for InvalidFile {}

/// Returns `line` followed by its checksum line. `line` must not contain a line break.
fn add_checksum(line: &str) -> Vec<u8> {
    debug_assert!(!line.contains('\n'), "one line");
    let crc = crc32fast::hash(format!("{line}\n").as_bytes());
    format!("{line}\ncrc32:{crc:08x}\n").into_bytes()
}

/// Verifies the checksum and returns the JSON line. The error says what is wrong with the bytes.
fn verify_checksum(bytes: &[u8]) -> Result<&str, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "not UTF-8")?;
    let (line, _) = text.split_once('\n').ok_or("cut short")?;
    if add_checksum(line) != bytes {
        return Err("checksum does not match");
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let bytes = add_checksum("{\"a\":1}");
        assert_eq!(verify_checksum(&bytes), Ok("{\"a\":1}"));
        for at in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[at / 8] ^= 1 << (at % 8);
            assert!(verify_checksum(&bad).is_err(), "bit {at}");
        }
        for len in 0..bytes.len() {
            assert!(verify_checksum(&bytes[..len]).is_err(), "cut at {len}");
        }
        assert!(verify_checksum(&[&bytes[..], b"x"].concat()).is_err());
    }

    #[test]
    fn a_newer_format_is_distinguished_from_corruption() {
        #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
        struct Content {
            format: u32,
            name: String,
        }
        let line = Content { format: 2, name: "a".to_owned() };
        assert_eq!(decode(&encode(&line), 2), Ok(line));
        let newer = add_checksum("{\"format\":3,\"names\":[]}");
        let refused = decode::<Content>(&newer, 2).unwrap_err();
        assert_eq!(refused, InvalidFile::Newer { format: 3, known: 2 });
        let text = "written in format 3, this program knows format 2";
        assert_eq!(refused.to_string(), text);
        for bytes in [add_checksum("{}"), add_checksum("{\"format\":2}"), add_checksum("x"), newer[1..].to_vec()] {
            let refused = decode::<Content>(&bytes, 2).unwrap_err();
            assert!(matches!(refused, InvalidFile::Damaged(_)), "{refused:?}");
        }
    }
}
