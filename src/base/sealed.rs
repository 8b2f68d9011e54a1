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

/// The newest format version of the `NODE` file. It marks a directory that must also have an `EPOCH` file.
pub(crate) const NODE_FORMAT: u32 = 2;

/// The reason why a checksummed file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bad {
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
    seal(&serde_json::to_string(line).expect("strings and numbers serialize to JSON"))
}

/// Verifies and parses a file whose format version is at most `known`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], known: u32) -> Result<T, Bad> {
    let line = unseal(bytes).map_err(Bad::damaged)?;
    // `format` is parsed first, because a later format may name the other fields differently.
    let Format { format } = serde_json::from_str(line).map_err(Bad::damaged)?;
    if format > known {
        return Err(Bad::Newer { format, known });
    }
    serde_json::from_str(line).map_err(Bad::damaged)
}

impl Bad {
    pub fn damaged(why: impl fmt::Display) -> Bad {
        Bad::Damaged(why.to_string())
    }
}

impl fmt::Display for Bad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Bad::Damaged(why) => f.write_str(why),
            Bad::Newer { format, known } => write!(
                f,
                "written in format {format}, this program knows format {known}"
            ),
        }
    }
}

/// Returns `line` followed by its checksum line. `line` must not contain a line break.
fn seal(line: &str) -> Vec<u8> {
    debug_assert!(!line.contains('\n'), "one line");
    let crc = crc32fast::hash(format!("{line}\n").as_bytes());
    format!("{line}\ncrc32:{crc:08x}\n").into_bytes()
}

/// Verifies the checksum and returns the JSON line. The error says what is wrong with the bytes.
fn unseal(bytes: &[u8]) -> Result<&str, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "not UTF-8")?;
    let (line, _) = text.split_once('\n').ok_or("cut short")?;
    if seal(line) != bytes {
        return Err("checksum does not match");
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let bytes = seal("{\"a\":1}");
        assert_eq!(unseal(&bytes), Ok("{\"a\":1}"));
        for at in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[at / 8] ^= 1 << (at % 8);
            assert!(unseal(&bad).is_err(), "bit {at}");
        }
        for len in 0..bytes.len() {
            assert!(unseal(&bytes[..len]).is_err(), "cut at {len}");
        }
        assert!(unseal(&[&bytes[..], b"x"].concat()).is_err());
    }

    #[test]
    fn a_later_format_is_told_from_damage_whatever_else_it_says() {
        #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
        struct Line {
            format: u32,
            name: String,
        }
        let line = Line {
            format: 2,
            name: "a".to_owned(),
        };
        assert_eq!(decode(&encode(&line), 2), Ok(line));
        let newer = seal("{\"format\":3,\"names\":[]}");
        let refused = decode::<Line>(&newer, 2).unwrap_err();
        assert_eq!(
            refused,
            Bad::Newer {
                format: 3,
                known: 2
            }
        );
        let text = "written in format 3, this program knows format 2";
        assert_eq!(refused.to_string(), text);
        for bytes in [
            seal("{}"),
            seal("{\"format\":2}"),
            seal("x"),
            newer[1..].to_vec(),
        ] {
            let refused = decode::<Line>(&bytes, 2).unwrap_err();
            assert!(matches!(refused, Bad::Damaged(_)), "{refused:?}");
        }
    }
}
