//! Pure. Parses the JSON bodies of requests, and produces the error messages for invalid ones.
//!
//! ```text
//! put:    {"key":"a","value":"x"}                     -> Item
//! batch:  {"items":[{"key":"a","value":"x"}, ...]}    -> [Change], in the order sent (`items`)
//! delete: {"key":"a"}                                 -> its key
//! mget:   {"keys":["a","b"]}                          -> its keys, in byte order (`keys`)
//! txn:    {"items":[{"key":"a","by":1}, ...]}         -> its items, in the order sent (`transaction`)
//! ```
//!
//! A string without escapes is borrowed from the body. The write options of the query may also appear next to `key` or
//! `items`, and are honoured there. Some misspelt field names are refused (`field_names`). Other fields are ignored,
//! but must still be valid JSON that is nested at most 128 deep. That is serde_json's recursion limit, which its
//! `IgnoredAny` does not enforce, so `Skip` is used instead. Validation errors are recorded during parsing and
//! reported afterwards, because a serde error would append a line and a column to the message.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use self::field_names::{FieldName, Misspellings};
use super::bad_body::BodyError;
use super::write_options::{
    BAD_EXPIRY_TIME, BAD_IF, BAD_TTL, KEEP, WriteOptions, expiry_of, parse_condition, parse_expiry_time,
    parse_ttl_or_none,
};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::http::server::status::Status;
use crate::node::coordinator::expiry::Expiry;

mod field_names;
mod items;
mod keys;
mod plain_items;
mod transaction;

pub(crate) use self::items::parse_batch;
pub(super) use self::keys::parse_keys;
pub(super) use self::transaction::parse_transaction;
pub(crate) use crate::node::coordinator::batch::Content;

/// One requested write. The key has 1..=`KEY_BYTES_MAX` bytes, the value at most `VALUE_BYTES_MAX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item<'a> {
    pub key: Cow<'a, str>,
    pub value: Cow<'a, str>,
}

/// Parses the body of `POST /put`. Returns the key, the value from `value` or else from `base64`, and the write
/// options.
#[inline(always)] // Lets the caller see that a plain put has no options.
pub fn parse_put(body: &[u8]) -> Result<(Cow<'_, str>, Content<'_>, WriteOptions), BodyError> {
    match plain_items::parse_one(body) {
        Some(item) => Ok((item.key, item.content, WriteOptions::default())),
        None => parse_any_put(body),
    }
}

fn parse_any_put(body: &[u8]) -> Result<(Cow<'_, str>, Content<'_>, WriteOptions), BodyError> {
    let fields: RawItem<'_> = object(body, r#"{"key":...,"value":...}"#)?;
    let options = fields.raw_options.options(field_names::VALUE_FIELDS)?;
    let misspellings = fields.raw_options.misspellings;
    let written = match (&fields.value, &fields.base64, fields.duplicate) {
        (Value::Absent | Value::Null, Value::Text(encoded), None) => {
            items::decode_base64(encoded).and_then(|content| Ok((validate_key(fields.key, misspellings)?, content)))
        }
        _ => fields.validate().map(|item| (item.key, Content::Text(item.value))),
    };
    let (key, content) = written.map_err(|error| error.bad)?;
    misspellings.check(&["key", "value"])?;
    Ok((key, content, options))
}

/// Parses the body of `POST /delete`. Returns the key and the write options.
pub(super) fn parse_delete(body: &[u8]) -> Result<(Cow<'_, str>, WriteOptions), BodyError> {
    const PREFIX_FIELD: &[u8] = br#""prefix":"#;
    let fields: RawItem<'_> = object(body, r#"{"key":...}"#)?;
    let misspellings = fields.raw_options.misspellings;
    let options = fields.raw_options.without_expiry().options(field_names::DELETE_FIELDS)?;
    let key = validate_key(fields.key, misspellings).map_err(|mut error| {
        if body.windows(PREFIX_FIELD.len()).any(|window| window == PREFIX_FIELD) {
            error.bad.text += "; to delete a prefix, give prefix= in the query";
        }
        error.bad
    })?;
    misspellings.check(&["key"])?;
    Ok((key, options))
}

/// Returns the condition and the consistency in the body of a deletion whose key is in the URL. Other fields are
/// ignored, and so is a body that does not begin like a JSON object.
///
/// `may_be_value` is true below `/kv/`, where some clients send the value that they delete. Its `w` could be a width.
pub(super) fn parse_delete_options(body: &[u8], may_be_value: bool) -> Result<WriteOptions, BodyError> {
    // White space, a byte-order mark and the zero bytes of UTF-16 may precede the brace.
    let is_padding = |byte: &u8| b" \t\r\n\0\xef\xbb\xbf\xfe\xff".contains(byte);
    if body.iter().find(|byte| !is_padding(byte)) != Some(&b'{') {
        return Ok(WriteOptions::default());
    }
    let RawItem { raw_options, .. } = object(body, r#"{"if":...}"#)?;
    let (w, known) = if may_be_value {
        (Value::Absent, &["consistency", "if"][..])
    } else {
        (raw_options.w, field_names::DELETE_FIELDS)
    };
    let honoured = RawOptions {
        condition: raw_options.condition,
        consistency: raw_options.consistency,
        w,
        misspellings: raw_options.misspellings,
        ..RawOptions::default()
    };
    honoured.options(known)
}

/// Parses a body that must be a single JSON object. `expected` is the example that error messages show.
fn object<'a, T: FromJson<'a>>(body: &'a [u8], expected: &str) -> Result<T, BodyError> {
    match document(body, expected)? {
        Value::Parsed(object) => Ok(object),
        other => Err(BodyError::new(format!("body must be a JSON object (got {}); expected {expected}", other.kind()))),
    }
}

/// Parses a body that must be a single JSON value.
fn document<'a, T: Deserialize<'a>>(body: &'a [u8], expected: &str) -> Result<T, BodyError> {
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, ..] | [_, 0, ..] = body {
        return Err(BodyError::new("body is UTF-16; save it as UTF-8"));
    }
    // Editors on Windows begin a file with a UTF-8 byte-order mark.
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    let text = std::str::from_utf8(body)
        .map_err(|error| BodyError::new(format!("body is not valid UTF-8 at byte {}", error.valid_up_to())))?;
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<T>();
    let value = match values.next() {
        Some(Ok(value)) => value,
        Some(Err(_)) if is_form(text) => {
            let text = format!("expected JSON, got a form; send it like this: -d '{expected}'");
            return Err(BodyError::new(text));
        }
        Some(Err(error)) if error.is_eof() => {
            return Err(BodyError::new(format!("bad JSON: {error}")));
        }
        Some(Err(error)) => {
            let found = text_at(text, error.line(), error.column());
            return Err(BodyError::new(format!("bad JSON: {error}, at {found:?}")));
        }
        None => return Err(BodyError::new(format!("empty body; expected {expected}"))),
    };
    let end = values.byte_offset();
    let space = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    match body[end..].iter().position(|byte| !space(byte)) {
        None => Ok(value),
        Some(more) => Err(BodyError::new(format!("trailing data at byte {}", end + more))),
    }
}

/// Returns an excerpt of `text` at a line and a column, both counted from 1. In an error message it reveals a comment,
/// a table or typographic quotes.
fn text_at(text: &str, line: usize, column: usize) -> String {
    const CHARS_SHOWN: usize = 20;
    let line = text.split('\n').nth(line.saturating_sub(1)).unwrap_or("");
    // The column counts bytes, so it may point into a multi-byte character.
    let mut chars = line.char_indices();
    let begin = chars.find(|(at, char)| at + char.len_utf8() >= column);
    let rest = begin.map_or("", |(at, _)| &line[at..]).trim_end();
    rest.chars().take(CHARS_SHOWN).collect()
}

/// Returns true if `text` looks like a URL-encoded or multipart form, as web forms, `curl -d` and `curl -F` send.
fn is_form(text: &str) -> bool {
    const PART: &str = "content-disposition: form-data";
    let second = text.lines().nth(1).and_then(|line| line.get(..PART.len()));
    if text.starts_with("--") && second.is_some_and(|line| line.eq_ignore_ascii_case(PART)) {
        return true;
    }
    let name = text.split_once('=').map_or("", |(name, _)| name);
    let is_name = |c: char| c.is_ascii_alphanumeric() || "_-.%+[]".contains(c);
    name.starts_with(|c: char| c.is_ascii_alphabetic()) && name.chars().all(is_name)
}

/// A JSON value in a position where a `T` is expected. Other JSON types are kept for validation instead of causing a
/// serde error.
#[derive(Debug, Default)]
enum Value<'a, T> {
    #[default]
    Absent,
    Null,
    /// An object or array that was parsed as a `T`.
    Parsed(T),
    Text(Cow<'a, str>),
    Flag(bool),
    Count(u64),
    Negative(i64),
    Other(&'static str),
}

impl<T> Value<'_, T> {
    fn kind(&self) -> &'static str {
        match self {
            Value::Absent => "nothing",
            Value::Null => "null",
            Value::Parsed(_) => "the right type",
            Value::Text(_) => "string",
            Value::Flag(_) => "boolean",
            Value::Count(_) | Value::Negative(_) => "number",
            Value::Other(kind) => kind,
        }
    }

    /// Returns the error for this value as an element of `items`.
    fn not_an_item(&self, index: usize) -> BodyError {
        let kind = self.kind();
        BodyError::new(format!("items[{index}] must be a JSON object (got {kind})"))
    }
}

/// Parses a `T` from a JSON object or array. [`Value`] handles all other JSON types.
trait FromJson<'de>: Sized {
    fn object<A: MapAccess<'de>>(map: A) -> Result<Value<'de, Self>, A::Error> {
        skip_object(map).map(|()| Value::Other("object"))
    }

    fn array<A: SeqAccess<'de>>(seq: A) -> Result<Value<'de, Self>, A::Error> {
        skip_array(seq).map(|()| Value::Other("array"))
    }
}

impl<'de, T: FromJson<'de>> Deserialize<'de> for Value<'de, T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor(std::marker::PhantomData))
    }
}

struct ValueVisitor<T>(std::marker::PhantomData<T>);

impl<'de, T: FromJson<'de>> Visitor<'de> for ValueVisitor<T> {
    type Value = Value<'de, T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }
    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Value::Text(Cow::Borrowed(text)))
    }
    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Value::Text(Cow::Owned(text.to_owned())))
    }
    fn visit_bool<E>(self, flag: bool) -> Result<Self::Value, E> {
        Ok(Value::Flag(flag))
    }
    fn visit_i64<E>(self, number: i64) -> Result<Self::Value, E> {
        Ok(Value::Negative(number))
    }
    fn visit_u64<E>(self, count: u64) -> Result<Self::Value, E> {
        Ok(Value::Count(count))
    }
    fn visit_f64<E>(self, _: f64) -> Result<Self::Value, E> {
        Ok(Value::Other("number"))
    }
    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Value::Null)
    }
    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Self::Value, A::Error> {
        T::array(seq)
    }
    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        T::object(map)
    }
}

/// A value that is checked and ignored.
struct Skip;

impl<'de> FromJson<'de> for Skip {}

fn skip_object<'de, A: MapAccess<'de>>(mut map: A) -> Result<(), A::Error> {
    while map.next_key::<Value<'de, Skip>>()?.is_some() {
        map.next_value::<Value<'de, Skip>>()?;
    }
    Ok(())
}

fn skip_array<'de, A: SeqAccess<'de>>(mut seq: A) -> Result<(), A::Error> {
    while seq.next_element::<Value<'de, Skip>>()?.is_some() {}
    Ok(())
}

/// The unvalidated fields next to `key` or `items`, mostly write options that the query can carry too. Ignoring them
/// would silently weaken the request's guarantee.
#[derive(Default)]
struct RawOptions<'a> {
    consistency: Value<'a, Skip>,
    w: Value<'a, Skip>,
    ttl: Value<'a, Skip>,
    ends: Value<'a, Skip>,
    condition: Value<'a, Skip>,
    /// The error message for a field that belongs to another kind of request.
    misplaced: Option<&'static str>,
    /// True for `"delete":true`, which is valid only in an item of a batch.
    deletes: bool,
    /// True for `"deleted":true`, which is how a watch prints a deletion.
    is_deleted: bool,
    misspellings: Misspellings,
}

impl<'a> RawOptions<'a> {
    /// Records one field of the object.
    fn take(&mut self, name: FieldName, value: Value<'a, Skip>) {
        match (name, value) {
            (FieldName::Consistency, value) => self.consistency = value,
            (FieldName::W, value) => self.w = value,
            (FieldName::Ttl, value) => self.ttl = value,
            (FieldName::Ends, value) => self.ends = value,
            (FieldName::If, value) => self.condition = value,
            (FieldName::R, value) if !matches!(value, Value::Null) => {
                self.misplaced = Some("r counts the replicas of a read; of a write it is w");
            }
            (FieldName::Delete, Value::Flag(true)) => self.deletes = true,
            (FieldName::Deleted, Value::Flag(true)) => self.is_deleted = true,
            // `null` and `false` request nothing, so a misspelt field with such a value can be ignored.
            (FieldName::Misspelt(_), Value::Null | Value::Flag(false)) => {}
            (FieldName::Misspelt(found), _) => self.misspellings.add(found),
            _ => {}
        }
    }

    /// A deletion does not expire, so it ignores `ttl` and `ends`.
    fn without_expiry(self) -> Self {
        RawOptions { ttl: Value::Absent, ends: Value::Absent, ..self }
    }

    /// Validates the fields and returns the write options. `known` lists the optional fields of this kind of body.
    fn options(&self, known: &[&str]) -> Result<WriteOptions, BodyError> {
        self.misspellings.check(known)?;
        let bad = || BodyError::new(BAD_IF);
        let condition = match &self.condition {
            Value::Absent | Value::Null => None,
            Value::Text(word) => Some(parse_condition(word.as_bytes()).ok_or_else(bad)?),
            _ => return Err(bad()),
        };
        Ok(WriteOptions {
            level: self.level()?,
            expiry: self.expiry().map_err(|error| error.bad)?,
            condition: condition.map(|(condition, _)| condition),
            if_present: condition.is_some_and(|(_, if_present)| if_present),
            keeps_expiry: self.keeps_expiry(),
            ..WriteOptions::default()
        })
    }

    fn keeps_expiry(&self) -> bool {
        matches!(&self.ttl, Value::Text(text) if text.as_bytes() == KEEP)
    }

    fn expiry(&self) -> Result<Option<Expiry>, FieldError> {
        let ttl = number(&self.ttl, parse_ttl_or_none)
            .filter(|_| !self.keeps_expiry())
            .map(|ttl| ttl.ok_or_else(|| FieldError::new("ttl", BAD_TTL.to_owned())));
        let ends = number(&self.ends, parse_expiry_time)
            .map(|ends| ends.ok_or_else(|| FieldError::new("ends", BAD_EXPIRY_TIME.to_owned())));
        expiry_of(ttl.transpose()?, ends.transpose()?).map_err(|rule| FieldError::new("", rule.to_owned()))
    }

    fn level(&self) -> Result<ConsistencyLevel, BodyError> {
        const LEVELS: &str =
            "consistency is one, quorum or all, or local_quorum; instead of it, w may be a number of replicas";
        const DELETE: &str = "delete is not a field of a write; send the key to /delete";
        if let Some(misplaced) = self.misplaced.or(self.deletes.then_some(DELETE)) {
            return Err(BodyError::new(misplaced));
        }
        parse_level(&self.consistency, &self.w).ok_or_else(|| BodyError::new(LEVELS))
    }
}

/// Parses the consistency level from the field `consistency`, or from the field `w` or `r`.
#[inline]
fn parse_level(consistency: &Value<'_, Skip>, replicas: &Value<'_, Skip>) -> Option<ConsistencyLevel> {
    match (consistency, replicas) {
        (Value::Absent | Value::Null, Value::Absent | Value::Null) => Some(ConsistencyLevel::Default),
        (Value::Text(word), Value::Absent | Value::Null) => ConsistencyLevel::parse(word.as_bytes()),
        (Value::Absent | Value::Null, Value::Count(replicas)) => {
            u16::try_from(*replicas).ok().map(ConsistencyLevel::Exactly)
        }
        (Value::Absent | Value::Null, Value::Text(replicas)) => replicas.parse().ok().map(ConsistencyLevel::Exactly),
        _ => None,
    }
}

/// Parses a field that may be a number or a string. Returns `None` if it is absent, and `Some(None)` if it is invalid.
fn number<T>(value: &Value<'_, Skip>, parse: fn(&[u8]) -> Option<T>) -> Option<Option<T>> {
    match value {
        Value::Absent | Value::Null => None,
        Value::Text(text) => Some(parse(text.as_bytes())),
        Value::Count(count) => Some(parse(count.to_string().as_bytes())),
        Value::Negative(number) => Some(parse(number.to_string().as_bytes())),
        _ => Some(None),
    }
}

/// The fields of `{"key":...,"value":...}` before they are validated.
struct RawItem<'a> {
    key: Value<'a, Skip>,
    value: Value<'a, Skip>,
    base64: Value<'a, Skip>,
    raw_options: RawOptions<'a>,
    /// The name of a field that appears more than once.
    duplicate: Option<&'static str>,
}

impl<'de> FromJson<'de> for RawItem<'de> {
    fn object<A: MapAccess<'de>>(mut map: A) -> Result<Value<'de, Self>, A::Error> {
        let mut fields = RawItem {
            key: Value::Absent,
            value: Value::Absent,
            base64: Value::Absent,
            raw_options: RawOptions::default(),
            duplicate: None,
        };
        while let Some(name) = map.next_key::<FieldName>()? {
            let value = map.next_value()?;
            let (slot, name) = match name {
                FieldName::Key => (&mut fields.key, "key"),
                FieldName::Value => (&mut fields.value, "value"),
                FieldName::Base64 => (&mut fields.base64, "base64"),
                other => {
                    fields.raw_options.take(other, value);
                    continue;
                }
            };
            if !matches!(slot, Value::Absent) {
                fields.duplicate = Some(name);
            }
            *slot = value;
        }
        Ok(Value::Parsed(fields))
    }
}

/// A validation error of one item, with the field that caused it.
struct FieldError {
    field: &'static str,
    bad: BodyError,
}

impl FieldError {
    fn new(field: &'static str, text: String) -> FieldError {
        FieldError { field, bad: BodyError::new(text) }
    }

    /// Returns the error with the position of the field in `items`.
    fn in_item(self, index: usize) -> BodyError {
        let FieldError { field, bad } = self;
        let dot = if field.is_empty() { "" } else { "." };
        let text = format!("items[{index}]{dot}{field}: {}", bad.text);
        BodyError { text, ..bad }
    }
}

impl<'a> RawItem<'a> {
    fn validate(self) -> Result<Item<'a>, FieldError> {
        if let Some(field) = self.duplicate {
            return Err(FieldError::new(field, format!("duplicate field: {field}")));
        }
        let key = validate_key(self.key, self.raw_options.misspellings)?;
        let value = match self.value {
            Value::Text(value) => value,
            Value::Absent | Value::Null => {
                let text = self.raw_options.misspellings.absent("value is required");
                return Err(FieldError::new("value", text));
            }
            other => return Err(not_a_string("value", other.kind())),
        };
        validate_length("value", value.len())?;
        Ok(Item { key, value })
    }
}

fn validate_length(field: &'static str, bytes: usize) -> Result<(), FieldError> {
    if bytes <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let bad = BodyError {
        status: Status::ContentTooLarge,
        text: format!("value is too long: {bytes} bytes, at most {VALUE_BYTES_MAX}"),
    };
    Err(FieldError { field, bad })
}

fn validate_key<'a>(key: Value<'a, Skip>, misspellings: Misspellings) -> Result<Cow<'a, str>, FieldError> {
    let key = match key {
        Value::Text(key) if !key.is_empty() => key,
        Value::Text(_) | Value::Absent | Value::Null => {
            let text = misspellings.absent("key must be a non-empty string");
            return Err(FieldError::new("key", text));
        }
        other => return Err(not_a_string("key", other.kind())),
    };
    if key.len() > KEY_BYTES_MAX {
        let text = format!("key is too long: {} bytes, at most {KEY_BYTES_MAX}", key.len());
        return Err(FieldError::new("key", text));
    }
    Ok(key)
}

fn not_a_string(field: &'static str, kind: &str) -> FieldError {
    FieldError::new(field, format!("{field} must be a JSON string (got {kind}); quote it"))
}

#[cfg(test)]
mod tests;
