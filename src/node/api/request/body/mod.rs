//! Pure. Parses the JSON bodies of requests, and produces the error messages for invalid ones.
//!
//! ```text
//! put:    {"key":"a","value":"x"}                     -> its key and value
//! batch:  {"items":[{"key":"a","value":"x"}, ...]}    -> [Change], in the order sent (`items`)
//! delete: {"key":"a"}                                 -> its key
//! mget:   {"keys":["a","b"]}                          -> its keys, in byte order (`keys`)
//! txn:    {"items":[{"key":"a","by":1}, ...]}         -> its items, in the order sent (`transaction`)
//! ```
//!
//! A string without escapes is borrowed from the body. The write options of the query may also appear next to `key` or
//! `items`, and are honoured there. An unknown or repeated field is refused (`fields`). Validation errors are recorded
//! during parsing and reported afterwards, because a serde error would append a line and a column to the message.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use self::fields::{Fields, read_fields};
use super::bad_body::BodyError;
use super::write_options::{
    BAD_EXPIRY_TIME, BAD_IF, BAD_TTL, KEEP, WriteOptions, expiry_of, parse_condition, parse_expiry_time,
    parse_ttl_or_none,
};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::http::server::status::Status;
use crate::node::coordinator::expiry::Expiry;

mod fields;
mod items;
mod keys;
mod plain_items;
mod transaction;
mod unescape;

pub(crate) use self::items::parse_batch;
pub(super) use self::keys::parse_keys;
pub(super) use self::transaction::parse_transaction;
pub(crate) use crate::node::coordinator::batch::Content;

const PUT_FIELDS: [&str; 8] = ["key", "value", "base64", "ttl", "ends", "if", "consistency", "w"];
const DELETE_FIELDS: [&str; 4] = ["key", "if", "consistency", "w"];

/// The unvalidated body of a put.
struct Put<'a>(Fields<'a, Skip, { PUT_FIELDS.len() }>);

impl<'de> FromJson<'de> for Put<'de> {
    fn object<A: MapAccess<'de>>(map: A) -> Result<Value<'de, Self>, A::Error> {
        Ok(Value::Parsed(Put(read_fields(map, &PUT_FIELDS)?)))
    }
}

/// The unvalidated body of a deletion.
struct Deletion<'a>(Fields<'a, Skip, { DELETE_FIELDS.len() }>);

impl<'de> FromJson<'de> for Deletion<'de> {
    fn object<A: MapAccess<'de>>(map: A) -> Result<Value<'de, Self>, A::Error> {
        Ok(Value::Parsed(Deletion(read_fields(map, &DELETE_FIELDS)?)))
    }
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
    let Put(fields) = object(body, r#"{"key":...,"value":...}"#)?;
    let [key, value, base64, options @ ..] = fields?;
    let options = parse_options(&options)?;
    let key = validate_key(key)?;
    let content = parse_content(value, base64)?.ok_or_else(missing_value)?;
    Ok((key, content, options))
}

/// Parses the body of a deletion. Returns the key, if it has one, and the write options.
pub(super) fn parse_delete(body: &[u8]) -> Result<(Option<Cow<'_, str>>, WriteOptions), BodyError> {
    if is_empty(body) {
        return Ok((None, WriteOptions::default()));
    }
    let Deletion(fields) = object(body, r#"{"key":...}"#)?;
    let [key, condition, consistency, w] = fields?;
    let options = parse_options(&[Value::Absent, Value::Absent, condition, consistency, w])?;
    let key = if key.is_set() { Some(validate_key(key)?) } else { None };
    Ok((key, options))
}

/// True if a body asks for nothing. Some clients send `{}` or `null` with every `POST`.
pub(super) fn is_empty(body: &[u8]) -> bool {
    matches!(body.trim_ascii(), b"" | b"{}" | b"null")
}

/// Parses a body that must be a single JSON object. `expected` is the example that error messages show.
fn object<'a, T: FromJson<'a>>(body: &'a [u8], expected: &str) -> Result<T, BodyError> {
    match document(body, expected)? {
        Value::Parsed(object) => Ok(object),
        other => Err(BodyError::new(format!("body must be a JSON object (got {}); expected {expected}", other.kind()))),
    }
}

/// Parses a body that must be a single JSON value.
pub(super) fn document<'a, T: Deserialize<'a>>(body: &'a [u8], expected: &str) -> Result<T, BodyError> {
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
#[derive(Debug)]
enum Value<'a, T> {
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
    fn is_set(&self) -> bool {
        !matches!(self, Value::Absent | Value::Null)
    }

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

/// An object or array whose content is not needed. Unlike `IgnoredAny`, it keeps to the recursion limit.
struct Skip;

impl<'de> FromJson<'de> for Skip {}

/// Parses the array `items`, or returns the error for its first bad item. Each item is validated as it is parsed, so
/// that only the data to be written is kept from a body of up to 64 MiB.
fn read_items<'de, A: SeqAccess<'de>, R: FromJson<'de>, T>(
    mut seq: A,
    items_max: usize,
    too_many: impl FnOnce() -> String,
    validate: impl Fn(R) -> Result<T, FieldError>,
) -> Result<Result<Vec<T>, BodyError>, A::Error> {
    let mut items = Vec::new();
    let error = loop {
        let index = items.len();
        match seq.next_element::<Value<'de, R>>()? {
            None => return Ok(Ok(items)),
            Some(_) if index == items_max => break too_large(too_many()),
            Some(Value::Parsed(item)) => match validate(item) {
                Ok(item) => items.push(item),
                Err(error) => break error.in_item(index),
            },
            Some(other) => {
                break BodyError::new(format!("items[{index}] must be a JSON object (got {})", other.kind()));
            }
        }
    };
    skip_array(seq)?;
    Ok(Err(error))
}

fn too_large(text: String) -> BodyError {
    BodyError { status: Status::ContentTooLarge, text }
}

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

/// Validates the fields `ttl`, `ends`, `if`, `consistency` and `w`.
fn parse_options<T>([ttl, ends, condition, consistency, w]: &[Value<'_, T>; 5]) -> Result<WriteOptions, BodyError> {
    const LEVELS: &str =
        "consistency is one, quorum or all, or local_quorum; instead of it, w may be a number of replicas";
    let bad = || BodyError::new(BAD_IF);
    let condition = match condition {
        Value::Absent | Value::Null => None,
        Value::Text(word) => Some(parse_condition(word.as_bytes()).ok_or_else(bad)?),
        _ => return Err(bad()),
    };
    Ok(WriteOptions {
        level: parse_level(consistency, w).ok_or_else(|| BodyError::new(LEVELS))?,
        expiry: parse_expiry(ttl, ends)?,
        condition: condition.map(|(condition, _)| condition),
        if_present: condition.is_some_and(|(_, if_present)| if_present),
        keeps_expiry: keeps_expiry(ttl),
        ..WriteOptions::default()
    })
}

fn keeps_expiry<T>(ttl: &Value<'_, T>) -> bool {
    matches!(ttl, Value::Text(text) if text.as_bytes() == KEEP)
}

fn parse_expiry<T>(ttl: &Value<'_, T>, ends: &Value<'_, T>) -> Result<Option<Expiry>, FieldError> {
    let ttl = number(ttl, parse_ttl_or_none)
        .filter(|_| !keeps_expiry(ttl))
        .map(|ttl| ttl.ok_or_else(|| FieldError::new("ttl", BAD_TTL)));
    let ends = number(ends, parse_expiry_time).map(|ends| ends.ok_or_else(|| FieldError::new("ends", BAD_EXPIRY_TIME)));
    expiry_of(ttl.transpose()?, ends.transpose()?).map_err(FieldError::of_item)
}

/// Parses the consistency level from the field `consistency`, or from the field `w` or `r`.
#[inline]
fn parse_level<T>(consistency: &Value<'_, T>, replicas: &Value<'_, T>) -> Option<ConsistencyLevel> {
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
fn number<T, N>(value: &Value<'_, T>, parse: fn(&[u8]) -> Option<N>) -> Option<Option<N>> {
    match value {
        Value::Absent | Value::Null => None,
        Value::Text(text) => Some(parse(text.as_bytes())),
        Value::Count(count) => Some(parse(count.to_string().as_bytes())),
        Value::Negative(number) => Some(parse(number.to_string().as_bytes())),
        _ => Some(None),
    }
}

/// A validation error of one item, with the field that caused it.
struct FieldError {
    field: &'static str,
    bad: BodyError,
}

impl FieldError {
    fn new(field: &'static str, text: impl Into<String>) -> FieldError {
        FieldError { field, bad: BodyError::new(text) }
    }

    /// Returns an error that concerns an item as a whole.
    fn of_item(text: &str) -> FieldError {
        FieldError::new("", text)
    }

    /// Returns the error with the position of the field in `items`.
    fn in_item(self, index: usize) -> BodyError {
        let FieldError { field, bad } = self;
        let dot = if field.is_empty() { "" } else { "." };
        let text = format!("items[{index}]{dot}{field}: {}", bad.text);
        BodyError { text, ..bad }
    }
}

impl From<BodyError> for FieldError {
    fn from(bad: BodyError) -> FieldError {
        FieldError { field: "", bad }
    }
}

impl From<FieldError> for BodyError {
    fn from(error: FieldError) -> BodyError {
        error.bad
    }
}

/// Returns the content in the field `value` or `base64`, or `None` if neither is set.
fn parse_content<'a>(value: Value<'a, Skip>, base64: Value<'a, Skip>) -> Result<Option<Content<'a>>, FieldError> {
    match (value, base64) {
        (Value::Absent | Value::Null, Value::Absent | Value::Null) => Ok(None),
        (Value::Text(text), Value::Absent | Value::Null) => {
            validate_length("value", text.len())?;
            Ok(Some(Content::Text(text)))
        }
        (Value::Absent | Value::Null, Value::Text(encoded)) => decode_base64(&encoded).map(Some),
        (other, Value::Absent | Value::Null) => Err(not_a_string("value", other.kind())),
        (Value::Absent | Value::Null, other) => Err(not_a_string("base64", other.kind())),
        _ => Err(FieldError::of_item("a write has only one of value and base64")),
    }
}

fn missing_value() -> FieldError {
    FieldError::new("value", "value is required")
}

/// Decodes the field `base64`. The result counts as text if it is valid UTF-8.
fn decode_base64(encoded: &str) -> Result<Content<'static>, FieldError> {
    let bytes = STANDARD.decode(encoded).map_err(|error| {
        FieldError::new("base64", format!("expected A-Z a-z 0-9 + /, padded with =, in one line: {error}"))
    })?;
    validate_length("base64", bytes.len())?;
    Ok(match String::from_utf8(bytes) {
        Ok(text) => Content::Text(text.into()),
        Err(other) => Content::Bytes(other.into_bytes().into()),
    })
}

/// Parses a field that is true or false. An absent one is false.
fn parse_flag(field: &str, value: &Value<'_, Skip>) -> Result<bool, FieldError> {
    match value {
        Value::Absent | Value::Null => Ok(false),
        Value::Flag(flag) => Ok(*flag),
        _ => Err(FieldError::of_item(&format!("{field} is true or false"))),
    }
}

fn validate_length(field: &'static str, bytes: usize) -> Result<(), FieldError> {
    if bytes <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let bad = too_large(format!("value is too long: {bytes} bytes, at most {VALUE_BYTES_MAX}"));
    Err(FieldError { field, bad })
}

fn validate_key(key: Value<'_, Skip>) -> Result<Cow<'_, str>, FieldError> {
    let key = match key {
        Value::Text(key) if !key.is_empty() => key,
        Value::Text(_) | Value::Absent | Value::Null => {
            return Err(FieldError::new("key", "key must be a non-empty string"));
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
