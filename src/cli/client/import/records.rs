//! Pure. `-key`: a record with any fields becomes a row, whose value is the whole record as JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::json_text::{self, Position};
use crate::cli::args::shell::quoted_line;
use crate::cli::client::ndjson::{ExportLine, RowFields};

/// The hint for records that are imported without `-key`.
pub(super) const KEY_HINT: &str = "-key FIELD stores each record as JSON, under the text of that field";

/// The hint for an object that has a record under each key.
pub(super) const ENTRIES_HINT: &str = "to store each inner object under its name, import the output of \
    jq -c 'to_entries[] | .value |= tojson' without further flags";

/// A value that is not text, in the response of `/scan`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Bytes {
    pub(super) base64: String,
}

/// How the key of a record is made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordKey {
    pub(super) field: String,
    pub(super) prefix: String,
}

impl RecordKey {
    /// Returns the row of a record whose key field has the text `id`.
    pub(super) fn row(&self, id: &str, record: String) -> Result<ExportLine, Cow<'static, str>> {
        if id.is_empty() {
            return Err(format!("the field {:?} is empty", self.field).into());
        }
        let key = format!("{}{id}", self.prefix);
        RowFields { key: Some(key), value: Some(record), ..RowFields::default() }.into_line()
    }

    /// Returns the row of a valid JSON object. Only white space is removed, so that numbers keep all their digits.
    pub(super) fn json_row(&self, object: &str) -> Result<ExportLine, Cow<'static, str>> {
        let field = &self.field;
        let record = json_text::compact(object);
        let id = match values_at(&record, field)[..] {
            [] => return Err(self.missing_field_error(object.as_bytes()).into()),
            [number] if number.starts_with(|first: char| first == '-' || first.is_ascii_digit()) => number.to_owned(),
            [object] if object.starts_with('{') => {
                return Err(
                    format!("the field {field:?} is {object:.40}; -key {field}.NAME names a field in it").into()
                );
            }
            [other] => serde_json::from_str(other)
                .map_err(|_| format!("the field {field:?} is {other:.40}, not a text or a number"))?,
            _ => return Err(format!("the record has several fields {field:?}").into()),
        };
        self.row(&id, record)
    }

    fn missing_field_error(&self, object: &[u8]) -> String {
        let missing = format!("the record has no field {:?}", self.field);
        let Some(array) = self.inner_array(object) else {
            return missing;
        };
        let command = quoted_line(["jq", "-c", &format!("{array}[]")]);
        format!("{missing}, but those in its array {array} do; {command} extracts them")
    }

    /// Returns the path, as `jq` writes it, of an array in a JSON object whose records have the key field.
    pub(super) fn inner_array(&self, object: &[u8]) -> Option<String> {
        self.array_in(&serde_json::from_slice(object).ok()?)
    }

    fn array_in(&self, object: &Value) -> Option<String> {
        for (name, value) in object.as_object()? {
            let is_plain = name.starts_with(|first: char| first.is_ascii_alphabetic())
                && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
            let step = if is_plain { format!(".{name}") } else { format!(".{}", Value::from(&**name)) };
            if value[0].is_object() && !values_at(&value[0].to_string(), &self.field).is_empty() {
                return Some(step);
            }
            if let Some(rest) = self.array_in(value) {
                return Some(step + &rest);
            }
        }
        None
    }
}

/// Returns the values of the fields called `path` in a compact JSON object. If there are none, dots in the path lead
/// into inner objects.
fn values_at<'a>(object: &'a str, path: &str) -> Vec<&'a str> {
    let mut outer = Vec::new();
    let mut inner = Vec::new();
    for (name, value) in fields(object) {
        let Ok(name) = serde_json::from_str::<String>(name) else { continue };
        let Some(rest) = path.strip_prefix(&name) else { continue };
        if rest.is_empty() {
            outer.push(value);
        } else if rest.starts_with('.') && value.starts_with('{') {
            inner.extend(values_at(value, &rest[1..]));
        }
    }
    if outer.is_empty() { inner } else { outer }
}

/// Returns the name and the value of each field of a compact JSON object, both as JSON.
fn fields(object: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut position = Position::default();
    let mut name = "";
    let mut start = 1;
    object.bytes().enumerate().filter_map(move |(at, byte)| {
        let is_separator = position.depth == 1 && !position.is_in_string && b":,}".contains(&byte);
        position.advance(byte);
        let text = is_separator.then(|| &object[std::mem::replace(&mut start, at + 1)..at])?;
        if byte == b':' {
            name = text;
            return None;
        }
        Some((name, text))
    })
}

/// True if `text` is a JSON object with a field that no row has.
pub(super) fn is_record(text: &[u8]) -> bool {
    let object = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(text);
    object.is_ok_and(|object| object.keys().any(|name| !RowFields::NAMES.contains(&name.as_str())))
}

/// True if `text` may be the response of `/scan`.
pub(super) fn is_plain_object(text: &[u8]) -> bool {
    let is_value = |value: &Value| value.is_string() || Bytes::deserialize(value).is_ok();
    let object = serde_json::from_slice::<BTreeMap<String, Value>>(text);
    object.is_ok_and(|object| !object.contains_key("key") && object.values().all(is_value))
}

/// True if `text` is a JSON object that has fields, all of which are records.
pub(super) fn is_map_of_records(text: &[u8]) -> bool {
    let map = serde_json::from_slice::<BTreeMap<String, BTreeMap<String, IgnoredAny>>>(text);
    map.is_ok_and(|map| !map.is_empty()) && !is_plain_object(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(object: &str) -> String {
        match (RecordKey { field: "id".into(), prefix: "p/".into() }).json_row(object) {
            Ok(ExportLine::Row(row)) => format!("{} {}", row.key, String::from_utf8(row.value.unwrap()).unwrap()),
            other => other.unwrap_err().into_owned(),
        }
    }

    #[test]
    fn the_key_is_the_text_or_number_of_one_outer_field() {
        for (object, expected) in [
            (r#"{ "a": {"id": 1}, "b": "\\\" ,:}", "id": "é" }"#, r#"p/é {"a":{"id":1},"b":"\\\" ,:}","id":"é"}"#),
            (r#"{"\u0069d": "\u00e9"}"#, r#"p/é {"\u0069d":"\u00e9"}"#),
            (r#"{"id": -1.50, "n": [1e999, 2]}"#, r#"p/-1.50 {"id":-1.50,"n":[1e999,2]}"#),
            ("{}", "the record has no field \"id\""),
            (r#"{"a":[1],"b":[{"c":1}]}"#, "the record has no field \"id\""),
            (
                r#"{"data":{"my rows":[{"id":1}]}}"#,
                r#"the record has no field "id", but those in its array .data."my rows" do; jq -c '.data."my rows"[]' extracts them"#,
            ),
            (r#"{"id":""}"#, "the field \"id\" is empty"),
            (r#"{"id":null}"#, "the field \"id\" is null, not a text or a number"),
            (r#"{"id":1,"id":2}"#, "the record has several fields \"id\""),
        ] {
            assert_eq!(row(object), expected);
        }
    }
}
