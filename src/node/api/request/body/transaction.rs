//! Pure. Parses the body of `POST /txn`. Every unknown or repeated field is refused, because an item with a misspelt
//! action would succeed as a read, and one with a misspelt `if` would be written regardless.

use std::collections::BTreeSet;

use serde::de::{MapAccess, SeqAccess};

use super::items::decode_base64;
use super::{
    BodyError, Content, FieldError, FromJson, Misspellings, RawOptions, Skip, Value, not_a_string, number, object,
    skip_array, validate_key, validate_length,
};
use crate::base::condition::proposal::{Effect, parse_integer};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{TRANSACTION_ITEMS_MAX, TRANSACTION_WRITE_BYTES_MAX};
use crate::http::server::status::Status;
use crate::node::api::request::op::TransactionItem;
use crate::node::api::request::write_options::{KEEP_AND_EXPIRY, WriteOptions};

const EXPECTED: &str = r#"{"items":[{"key":"a","by":-1},{"key":"b","value":"v"}]}"#;
const BODY_FIELDS: [&str; 3] = ["items", "consistency", "w"];
const ITEM_FIELDS: [&str; 10] = ["key", "value", "base64", "delete", "by", "min", "max", "if", "ttl", "ends"];

/// Returns the items and the consistency level. If an item is invalid, the error names the first such item.
pub(in crate::node::api) fn parse_transaction(
    body: &[u8],
) -> Result<(Vec<TransactionItem<'_>>, ConsistencyLevel), BodyError> {
    let Body { items, options, error } = object(body, EXPECTED)?;
    error.map_or(Ok(()), Err)?;
    match items {
        Value::Parsed(Items(items)) => {
            let items = items?;
            check_items(&items)?;
            Ok((items, options.level()?))
        }
        other => Err(BodyError::new(format!("items must be a JSON array (got {}); expected {EXPECTED}", other.kind()))),
    }
}

/// Checks the rules that concern all items together.
fn check_items(items: &[TransactionItem<'_>]) -> Result<(), BodyError> {
    if items.is_empty() {
        return Err(BodyError::new("a transaction needs at least one item"));
    }
    let mut keys = BTreeSet::new();
    if let Some(index) = items.iter().position(|item| !keys.insert(&item.key)) {
        return Err(BodyError::new(format!(
            "items[{index}]: repeated key; put its condition and its write into one item"
        )));
    }
    let writes = items.iter().filter_map(|item| item.write.as_ref());
    let bytes: usize = writes.map(|(content, _)| content.bytes()).sum();
    if bytes > TRANSACTION_WRITE_BYTES_MAX {
        return Err(too_large(format!(
            "the new values are too long together: {bytes} bytes, at most {TRANSACTION_WRITE_BYTES_MAX}"
        )));
    }
    Ok(())
}

fn too_large(text: String) -> BodyError {
    let status = Status::ContentTooLarge;
    BodyError { status, text }
}

/// Returns the error for a field that is not among the `known` ones, or that has appeared before.
fn bad_field(name: &str, known: &[&str]) -> BodyError {
    let shown: String = name.chars().take(64).collect();
    BodyError::new(if known.contains(&name) {
        format!("duplicate field: {name}")
    } else {
        format!("unknown field {shown:?}; known here: {}", known.join(", "))
    })
}

/// The fields of the body before they are validated.
#[derive(Default)]
struct Body<'a> {
    items: Value<'a, Items<'a>>,
    options: RawOptions<'a>,
    /// The error for the first unknown or repeated field.
    error: Option<BodyError>,
}

impl<'de> FromJson<'de> for Body<'de> {
    fn object<A: MapAccess<'de>>(mut map: A) -> Result<Value<'de, Self>, A::Error> {
        let mut body = Body::default();
        while let Some(Value::Text(name)) = map.next_key::<Value<'de, Skip>>()? {
            let RawOptions { consistency, w, .. } = &mut body.options;
            match &*name {
                "items" if matches!(body.items, Value::Absent) => body.items = map.next_value()?,
                "w" if matches!(w, Value::Absent) => *w = map.next_value()?,
                "consistency" if matches!(consistency, Value::Absent) => {
                    *consistency = map.next_value()?;
                }
                name => {
                    map.next_value::<Value<'de, Skip>>()?;
                    body.error.get_or_insert_with(|| bad_field(name, &BODY_FIELDS));
                }
            }
        }
        Ok(Value::Parsed(body))
    }
}

/// The validated items, or the first error.
struct Items<'a>(Result<Vec<TransactionItem<'a>>, BodyError>);

impl<'de> FromJson<'de> for Items<'de> {
    fn array<A: SeqAccess<'de>>(mut seq: A) -> Result<Value<'de, Self>, A::Error> {
        let mut items = Vec::new();
        let error = loop {
            let index = items.len();
            match seq.next_element::<Value<'de, ItemFields<'de>>>()? {
                None => return Ok(Value::Parsed(Items(Ok(items)))),
                Some(_) if index == TRANSACTION_ITEMS_MAX => {
                    break too_large(format!("a transaction has at most {index} items"));
                }
                Some(Value::Parsed(fields)) => match fields.validate() {
                    Ok(item) => items.push(item),
                    Err(error) => break error.in_item(index),
                },
                Some(other) => break other.not_an_item(index),
            }
        };
        skip_array(seq)?;
        Ok(Value::Parsed(Items(Err(error))))
    }
}

/// The fields of one item before they are validated.
#[derive(Default)]
struct ItemFields<'a> {
    /// The values, in the order of [`ITEM_FIELDS`].
    values: [Value<'a, Skip>; ITEM_FIELDS.len()],
    /// The error for the first unknown or repeated field.
    error: Option<BodyError>,
}

impl<'de> FromJson<'de> for ItemFields<'de> {
    fn object<A: MapAccess<'de>>(mut map: A) -> Result<Value<'de, Self>, A::Error> {
        let mut fields = ItemFields::default();
        while let Some((Value::Text(name), value)) = map.next_entry::<Value<'de, Skip>, _>()? {
            match ITEM_FIELDS.iter().position(|known| *known == name) {
                Some(at) if matches!(fields.values[at], Value::Absent) => fields.values[at] = value,
                _ => {
                    fields.error.get_or_insert_with(|| bad_field(&name, &ITEM_FIELDS));
                }
            }
        }
        Ok(Value::Parsed(fields))
    }
}

fn item_error(text: &str) -> FieldError {
    FieldError::new("", text.to_owned())
}

fn is_set(value: &Value<'_, Skip>) -> bool {
    !matches!(value, Value::Absent | Value::Null)
}

impl<'a> ItemFields<'a> {
    fn validate(self) -> Result<TransactionItem<'a>, FieldError> {
        let of_item = |bad| FieldError { field: "", bad };
        self.error.map_or(Ok(()), Err).map_err(of_item)?;
        let [key, value, base64, delete, by, min, max, condition, ttl, ends] = self.values;
        let key = validate_key(key, Misspellings::default())?;
        let options = RawOptions { condition, ttl, ends, ..RawOptions::default() };
        let options = options.options(&[]).map_err(of_item)?;
        if options.keeps_expiry && options.expiry.is_some() {
            return Err(item_error(KEEP_AND_EXPIRY));
        }
        let write = parse_write([value, base64, delete], [&by, &min, &max], &options)?;
        if !is_set(&by) && (is_set(&min) || is_set(&max)) {
            return Err(item_error("min and max bound an increment, so they need by"));
        }
        let has_expiry = options.keeps_expiry || options.expiry.is_some();
        if has_expiry && matches!(write, None | Some((Content::Deleted, _))) {
            return Err(item_error("ttl and ends need value, base64 or by"));
        }
        Ok(TransactionItem { key, write, options })
    }
}

/// Returns the write of an item, or `None` if it only reads. `numbers` holds `by`, `min` and `max`.
fn parse_write<'a>(
    [value, base64, delete]: [Value<'a, Skip>; 3],
    numbers: [&Value<'a, Skip>; 3],
    options: &WriteOptions,
) -> Result<Option<(Content<'a>, Effect)>, FieldError> {
    let deletes = match delete {
        Value::Absent | Value::Null => false,
        Value::Flag(deletes) => deletes,
        _ => return Err(item_error("delete is true or false")),
    };
    let actions = [&value, &base64, numbers[0]];
    let has_null = actions.iter().any(|action| matches!(action, Value::Null));
    let content = match (actions.map(is_set), deletes) {
        // A null is more likely an unset variable or an intended deletion than a request to read.
        ([false, false, false], false) if has_null => {
            return Err(item_error("null writes nothing; omit the field to read the key, or use delete"));
        }
        ([false, false, false], false) => return Ok(None),
        ([false, false, false], true) => Content::Deleted,
        ([true, false, false], false) => match value {
            Value::Text(text) => validate_length("value", text.len()).map(|()| Content::Text(text))?,
            other => return Err(not_a_string("value", other.kind())),
        },
        ([false, true, false], false) => match base64 {
            Value::Text(encoded) => decode_base64(&encoded)?,
            other => return Err(not_a_string("base64", other.kind())),
        },
        ([false, false, true], false) => {
            let effect = options.increment(numbers.map(|text| number(text, parse_integer)));
            return Ok(Some((Content::of(b""), effect.map_err(item_error)?)));
        }
        _ => {
            return Err(item_error("an item has only one of value, base64, delete and by"));
        }
    };
    Ok(Some((content, options.put_effect())))
}
