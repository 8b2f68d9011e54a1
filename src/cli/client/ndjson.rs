//! Pure. The NDJSON lines of an export, and the row type that all formats of `kvstore import` share.
//!
//! ```text
//! {"key":"a","value":"1","version":"01a20f70ca4e0000.00000001"}
//! {"key":"b","base64":"/wA=","ends":1764000000000,"version":"01a20f70ca4e0001.00000001"}
//! {"end":true,"rows":2}
//! ```

use std::borrow::Cow;
use std::io::{self, BufRead, Read};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use crate::base::limits::{IMPORT_LINE_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::node::api::request::write_options::{BAD_EXPIRY_TIME, BAD_TTL, parse_expiry_time, parse_ttl};
use crate::node::api::response::json::line_separators;

/// One parsed line of an export, or one element of another import format.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ExportLine {
    Blank,
    Row(Row),
    /// The end marker, with the number of rows before it.
    End(u64),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: String,
    /// `None` if the key is to be deleted.
    pub(super) value: Option<Vec<u8>>,
    pub(super) expiry: Expiry,
    /// The field `version`, which the rows of a node have.
    pub(super) version: Option<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    /// The default of the batch or of a prefix rule applies.
    Unspecified,
    Never,
    /// A row from a node that names no expiry. It is permanent too, unless the user gives the import a TTL.
    Implied,
    /// An absolute time, in milliseconds since the Unix epoch.
    At(u64),
    /// A TTL, counted from the write.
    After(Duration),
}

/// The JSON fields of a line. Unknown fields are rejected, because their meaning would otherwise be lost silently.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RowFields {
    pub(super) key: Option<String>,
    pub(super) value: Option<String>,
    pub(super) base64: Option<String>,
    #[serde(alias = "deleted")]
    pub(super) delete: Option<bool>,
    pub(super) ttl: Option<Value>,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub(super) ends: Option<Value>,
    pub(super) version: Option<Value>,
    /// True in the end marker, whose `rows` is the row count.
    pub(super) end: Option<bool>,
    pub(super) rows: Option<u64>,
}

pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The error for bytes that cannot be decoded.
pub(super) const NOT_TEXT: &str =
    "not UTF-8; unpack the file if it is compressed, or else save it as UTF-8 or CSV UTF-8";

/// The beginnings of the errors for a key and a value of the wrong length.
pub(super) const KEY_LIMIT: &str = "a key has 1 to";
pub(super) const VALUE_LIMIT: &str = "a value has up to";

const EXPECTED: &str = r#"expected {"key":..,"value":..} or {"key":..,"base64":..}, one in each line"#;
const EXPECTED_RECORD: &str = "expected JSON objects, each beginning on a new line";

/// Reads the next line with its line break, and returns false at the end of the input.
pub(super) fn read(input: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    append_line(input, line)
}

/// Appends the next line to `text`, as [`read`] reads it. Fails as soon as `text` is known to be too long.
pub(super) fn append_line(input: &mut impl BufRead, text: &mut Vec<u8>) -> io::Result<bool> {
    let room = (IMPORT_LINE_BYTES_MAX + 1).saturating_sub(text.len());
    let read = input.take(room as u64).read_until(b'\n', text)?;
    if text.len() > IMPORT_LINE_BYTES_MAX && (read == 0 || !text.ends_with(b"\n")) {
        return Err(io::Error::other("it is longer than any row"));
    }
    Ok(read > 0)
}

/// Returns the JSON object in `line` with its text, or `None` if the line is blank. `expected` ends an error.
fn parse_object<'a, T: DeserializeOwned>(
    line: &'a [u8],
    expected: &'static str,
) -> Result<Option<(T, &'a str)>, Cow<'static, str>> {
    let text = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii_end();
    let text = str::from_utf8(text).map_err(|_| NOT_TEXT)?;
    match text.trim_ascii_start().as_bytes() {
        [] => return Ok(None),
        [b'{', ..] => {}
        _ => return Err(expected.into()),
    }
    let object = serde_json::from_str(text).map_err(|error| {
        let why = error.to_string().replace("line 1 column", "column").replace(" at line ", " at its line ");
        format!("{why}; {expected}")
    })?;
    Ok(Some((object, text)))
}

/// Returns the text of the JSON object in `line`, whatever its fields are, or `None` if the line is blank.
pub(super) fn parse_record(line: &[u8]) -> Result<Option<&str>, Cow<'static, str>> {
    Ok(parse_object::<IgnoredAny>(line, EXPECTED_RECORD)?.map(|(_, text)| text))
}

/// Parses one line, or the lines of one object. The error is a message for the user.
pub(super) fn parse(line: &[u8]) -> Result<ExportLine, Cow<'static, str>> {
    let Some((fields, _)) = parse_object::<RowFields>(line, EXPECTED)? else {
        return Ok(ExportLine::Blank);
    };
    // A row with a version comes from a node, which names every expiry.
    let is_permanent = fields.version.is_some() && fields.ends.is_none() && fields.ttl.is_none();
    let mut line = fields.into_line()?;
    if let ExportLine::Row(row) = &mut line
        && is_permanent
    {
        row.expiry = Expiry::Implied;
    }
    Ok(line)
}

impl RowFields {
    pub(super) const NAMES: [&str; 10] =
        ["key", "value", "base64", "delete", "deleted", "ttl", "ends", "version", "end", "rows"];

    /// Validates the fields and converts them to a row or an end marker. The error is a message for the user.
    pub(super) fn into_line(self) -> Result<ExportLine, Cow<'static, str>> {
        let content = (self.value, self.base64, self.delete.unwrap_or(false));
        let (key, value) = match (self.key, content, self.end, self.rows) {
            (None, (None, None, false), Some(true), Some(rows)) => {
                return Ok(ExportLine::End(rows));
            }
            (Some(key), (Some(text), None, false), None, None) => (key, Some(text.into_bytes())),
            (Some(key), (None, Some(encoded), false), None, None) => {
                let decoded = STANDARD.decode(encoded);
                (key, Some(decoded.map_err(|error| format!("base64: {error}"))?))
            }
            (Some(key), (None, None, true), None, None) => (key, None),
            _ => return Err("expected a key, and one of value and base64".into()),
        };
        let expiry = Expiry::of(self.ttl.as_ref(), self.ends.as_ref().filter(|_| value.is_some()))?;
        let version = self.version;
        match (key.len(), value.as_ref().map_or(0, Vec::len)) {
            (1..=KEY_BYTES_MAX, ..=VALUE_BYTES_MAX) => Ok(ExportLine::Row(Row { key, value, expiry, version })),
            (1..=KEY_BYTES_MAX, bytes) => Err(format!("{VALUE_LIMIT} {VALUE_BYTES_MAX} bytes, not {bytes}").into()),
            (bytes, _) => Err(format!("{KEY_LIMIT} {KEY_BYTES_MAX} bytes, not {bytes}").into()),
        }
    }
}

impl Expiry {
    /// Reads the fields `ttl` and `ends` as `/batch` does.
    pub(super) fn of(ttl: Option<&Value>, ends: Option<&Value>) -> Result<Expiry, &'static str> {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let ends = ends.map(|ends| parse_expiry_time(text(ends).as_bytes()).ok_or(BAD_EXPIRY_TIME)).transpose()?;
        match (ttl.map(text).as_deref(), ends) {
            (None, None | Some(0)) => Ok(Expiry::Unspecified),
            (None, Some(ends)) => Ok(Expiry::At(ends)),
            (Some("none"), None | Some(0)) => Ok(Expiry::Never),
            (Some(ttl), None | Some(0)) => parse_ttl(ttl.as_bytes()).map(Expiry::After).ok_or(BAD_TTL),
            (Some(_), Some(_)) => Err("a row has only one of ttl and ends"),
        }
    }
}

/// Escapes U+0085, U+2028 and U+2029 in lines of JSON, where they can occur only inside strings. `serde_json` leaves
/// them unescaped, and readers such as Python's `splitlines` would split the line there.
pub(in crate::cli) fn escape_separators(lines: &[u8]) -> Cow<'_, [u8]> {
    let mut escaped = Vec::new();
    let mut copied = 0;
    for (at, length, escape) in line_separators(lines) {
        escaped.extend_from_slice(&lines[copied..at]);
        escaped.extend_from_slice(escape);
        copied = at + length;
    }
    if copied == 0 {
        return lines.into();
    }
    escaped.extend_from_slice(&lines[copied..]);
    escaped.into()
}

/// True if `line` is a truncated line of an export.
pub(super) fn is_truncated(line: &[u8]) -> bool {
    let begins = |with: &[u8]| line.starts_with(with) || with.starts_with(line);
    let is_open = || serde_json::from_slice::<IgnoredAny>(line).is_err_and(|error| error.is_eof());
    !line.ends_with(b"\n") && (begins(b"{\"key\":") || begins(b"{\"end\":")) && is_open()
}

/// Returns the key of a line that a node has sent, whether or not the line has a value.
pub(super) fn key(line: &[u8]) -> Option<String> {
    first_string(line.strip_prefix(b"{\"key\":")?)
}

/// Returns the common prefix in a line of a scan with a delimiter.
pub(super) fn prefix(line: &[u8]) -> Option<String> {
    first_string(line.strip_prefix(b"{\"prefix\":")?)
}

fn first_string(rest: &[u8]) -> Option<String> {
    serde_json::Deserializer::from_slice(rest).into_iter().next()?.ok()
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
            let Ok(ExportLine::Row(row)) = parse(line.as_bytes()) else {
                panic!("{line}");
            };
            assert_eq!((&*row.key, row.value), ("é", Some(b"1".to_vec())));
        }
    }

    #[test]
    fn ambiguous_and_malformed_lines_are_rejected() {
        for (line, why) in [
            (&b"\xff\xfe{\0"[..], "not UTF-8"),
            (b"{\"key\":\"\xe9\",\"value\":\"\"}", "not UTF-8"),
            (b"key,value", "one in each line"),
            (br#"{"key":"a"}"#, "expected"),
            (br#"{"key":"a","value":1}"#, "expected a string"),
            (br#"{"key":"a","value":"","base64":""}"#, "expected"),
            (br#"{"key":"a","value":"","expires":1}"#, "unknown field"),
            (br#"{"key":"a","key":"b","value":""}"#, "duplicate"),
            (br#"{"key":"a","value":""}{"key":"b","value":""}"#, "trailing"),
            (br#"{"key":"a","base64":"*"}"#, "base64:"),
            (br#"{"key":"","value":""}"#, "not 0"),
        ] {
            let refused = parse(line).unwrap_err();
            assert!(refused.contains(why) && !is_truncated(line), "{refused}");
        }
    }

    #[test]
    fn a_line_truncated_at_any_byte_is_recognised() {
        for line in [r#"{"key":"é\"\u0000","base64":"/w=="}"#, r#"{"end":true,"rows":12}"#] {
            for part in (1..line.len()).map(|end| &line.as_bytes()[..end]) {
                assert!(parse(part).is_err() && is_truncated(part), "{part:?}");
            }
        }
    }
}
