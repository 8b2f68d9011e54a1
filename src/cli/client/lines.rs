//! Pure. The lines of an export, read.
//!
//! ```text
//! {"key":"a","value":"1","version":"01a20f70ca4e0000.00000001"}
//! {"key":"b","base64":"/wA=","ends":1764000000000,"version":"01a20f70ca4e0001.00000001"}
//! {"end":true,"rows":2}
//! ```

use std::borrow::Cow;
use std::io::{self, BufRead, Read};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use crate::base::limits::{IMPORT_LINE_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Line {
    Blank,
    Row(Row),
    /// So many rows came before it.
    End(u64),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: String,
    pub(super) value: Vec<u8>,
    /// Milliseconds since 1970.
    pub(super) ends_ms: Option<u64>,
}

/// Other fields are refused: what they mean would be lost without a word.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    key: Option<String>,
    value: Option<String>,
    base64: Option<String>,
    ends: Option<u64>,
    #[serde(rename = "version")]
    _version: Option<serde::de::IgnoredAny>,
    end: Option<bool>,
    rows: Option<u64>,
}

const EXPECTED: &str =
    r#"expected {"key":..,"value":..} or {"key":..,"base64":..}, one in each line"#;

/// Reads the next line with its line break, or as much of it as shows that it is too long. False: there is none.
pub(super) fn read(input: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    let read = input
        .take(IMPORT_LINE_BYTES_MAX as u64 + 1)
        .read_until(b'\n', line)?;
    if read > IMPORT_LINE_BYTES_MAX && !line.ends_with(b"\n") {
        return Err(io::Error::other(format!(
            "it is longer than any row; {EXPECTED}"
        )));
    }
    Ok(read > 0)
}

/// The error says what is wrong.
pub(super) fn parse(line: &[u8]) -> Result<Line, Cow<'static, str>> {
    let text = line
        .strip_prefix(b"\xef\xbb\xbf")
        .unwrap_or(line)
        .trim_ascii_end();
    match text.trim_ascii_start() {
        [] => return Ok(Line::Blank),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, b'{', ..] | [b'{', 0, ..] => {
            return Err("the file is UTF-16; iconv -f UTF-16 -t UTF-8 converts it".into());
        }
        [0x1f, 0x8b, ..] => return Err("the file is compressed; zcat unpacks it".into()),
        [b'{', ..] => {}
        _ => return Err(EXPECTED.into()),
    }
    let text = str::from_utf8(text)
        .map_err(|error| format!("not UTF-8 at byte {}", error.valid_up_to() + 1))?;
    let fields: Fields = serde_json::from_str(text).map_err(|error| {
        format!(
            "{}; {EXPECTED}",
            error.to_string().replace("line 1 column", "column")
        )
    })?;
    let (key, value) = match (
        fields.key,
        fields.value,
        fields.base64,
        fields.end,
        fields.rows,
    ) {
        (None, None, None, Some(true), Some(rows)) => return Ok(Line::End(rows)),
        (Some(key), Some(text), None, None, None) => (key, text.into_bytes()),
        (Some(key), None, Some(encoded), None, None) => (
            key,
            STANDARD
                .decode(encoded)
                .map_err(|error| format!("base64: {error}"))?,
        ),
        _ => return Err(EXPECTED.into()),
    };
    match (key.len(), value.len()) {
        (1..=KEY_BYTES_MAX, ..=VALUE_BYTES_MAX) => Ok(Line::Row(Row {
            key,
            value,
            ends_ms: fields.ends,
        })),
        (1..=KEY_BYTES_MAX, bytes) => {
            Err(format!("a value has up to {VALUE_BYTES_MAX} bytes, not {bytes}").into())
        }
        (bytes, _) => Err(format!("a key has 1 to {KEY_BYTES_MAX} bytes, not {bytes}").into()),
    }
}

/// Whether this is the beginning of a line of an export, and no more.
pub(super) fn is_torn(line: &[u8]) -> bool {
    let begins = |with: &[u8]| line.starts_with(with) || with.starts_with(line);
    let is_open =
        || serde_json::from_slice::<serde::de::IgnoredAny>(line).is_err_and(|error| error.is_eof());
    !line.ends_with(b"\n") && (begins(b"{\"key\":") || begins(b"{\"end\":")) && is_open()
}

/// The key of a line that a node has sent, with a value or without.
pub(super) fn key(line: &[u8]) -> Option<String> {
    let rest = line.strip_prefix(b"{\"key\":")?;
    serde_json::Deserializer::from_slice(rest)
        .into_iter()
        .next()?
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_read_as_editors_and_other_programs_write_it() {
        for line in [
            "{\"key\":\"é\",\"value\":\"1\",\"version\":\"v\"}\n",
            "\u{feff}{\"key\":\"é\",\"value\":\"1\"}\r\n",
            r#" { "base64": "MQ==", "value": null, "key": "\u00e9" }"#,
        ] {
            let Ok(Line::Row(row)) = parse(line.as_bytes()) else {
                panic!("{line}");
            };
            assert_eq!((&*row.key, &*row.value), ("é", &b"1"[..]));
        }
    }

    #[test]
    fn what_could_be_misread_is_refused() {
        for (line, why) in [
            (&b"\xff\xfe{\0"[..], "UTF-16"),
            (b"{\"key\":\"\xe9\",\"value\":\"\"}", "not UTF-8 at byte 9"),
            (b"key,value", "one in each line"),
            (br#"{"key":"a"}"#, "expected"),
            (br#"{"key":"a","value":1}"#, "expected a string"),
            (br#"{"key":"a","value":"","base64":""}"#, "expected"),
            (br#"{"key":"a","value":"","expires":1}"#, "unknown field"),
            (br#"{"key":"a","key":"b","value":""}"#, "duplicate"),
            (
                br#"{"key":"a","value":""}{"key":"b","value":""}"#,
                "trailing",
            ),
            (br#"{"key":"a","base64":"*"}"#, "base64:"),
            (br#"{"key":"","value":""}"#, "not 0"),
        ] {
            let refused = parse(line).unwrap_err();
            assert!(refused.contains(why) && !is_torn(line), "{refused}");
        }
    }

    #[test]
    fn a_line_that_is_cut_anywhere_is_known_as_such() {
        for line in [
            r#"{"key":"é\"\u0000","base64":"/w=="}"#,
            r#"{"end":true,"rows":12}"#,
        ] {
            for part in (1..line.len()).map(|end| &line.as_bytes()[..end]) {
                assert!(parse(part).is_err() && is_torn(part), "{part:?}");
            }
        }
    }
}
