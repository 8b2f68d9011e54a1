//! Pure. Parses the body of `POST /txn`.

use std::collections::BTreeSet;

use serde::de::{MapAccess, SeqAccess};

use super::{
    BodyError, Content, FieldError, Fields, FromJson, Skip, Value, number, object, parse_content, parse_flag,
    parse_options, read_fields, read_items, too_large, validate_key,
};
use crate::base::condition::proposal::{Effect, parse_integer};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{TRANSACTION_ITEMS_MAX, TRANSACTION_WRITE_BYTES_MAX};
use crate::node::api::request::op::TransactionItem;
use crate::node::api::request::write_options::{KEEP_AND_EXPIRY, WriteOptions};

const EXPECTED: &str = r#"{"items":[{"key":"a","by":-1},{"key":"b","value":"v"}]}"#;
const BODY_FIELDS: [&str; 3] = ["items", "consistency", "w"];
const ITEM_FIELDS: [&str; 11] =
    ["key", "value", "base64", "delete", "by", "min", "max", "if", "if_value", "ttl", "ends"];

/// Returns the items and the consistency level. If an item is invalid, the error names the first such item.
pub(in crate::node::api) fn parse_transaction(
    body: &[u8],
) -> Result<(Vec<TransactionItem<'_>>, ConsistencyLevel), BodyError> {
    let Body(fields) = object(body, EXPECTED)?;
    let [items, consistency, w] = fields?;
    match items {
        Value::Parsed(Items(items)) => {
            let items = items?;
            check_items(&items)?;
            let options = parse_options(&[Value::Absent, Value::Absent, Value::Absent, consistency, w])?;
            Ok((items, options.level))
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

/// The unvalidated body of a transaction.
struct Body<'a>(Fields<'a, Items<'a>, { BODY_FIELDS.len() }>);

impl<'de> FromJson<'de> for Body<'de> {
    fn object<A: MapAccess<'de>>(map: A) -> Result<Value<'de, Self>, A::Error> {
        Ok(Value::Parsed(Body(read_fields(map, &BODY_FIELDS)?)))
    }
}

/// The validated items, or the first error.
struct Items<'a>(Result<Vec<TransactionItem<'a>>, BodyError>);

impl<'de> FromJson<'de> for Items<'de> {
    fn array<A: SeqAccess<'de>>(seq: A) -> Result<Value<'de, Self>, A::Error> {
        let too_many = || format!("a transaction has at most {TRANSACTION_ITEMS_MAX} items");
        Ok(Value::Parsed(Items(read_items(seq, TRANSACTION_ITEMS_MAX, too_many, RawItem::validate)?)))
    }
}

/// An unvalidated item of a transaction.
struct RawItem<'a>(Fields<'a, Skip, { ITEM_FIELDS.len() }>);

impl<'de> FromJson<'de> for RawItem<'de> {
    fn object<A: MapAccess<'de>>(map: A) -> Result<Value<'de, Self>, A::Error> {
        Ok(Value::Parsed(RawItem(read_fields(map, &ITEM_FIELDS)?)))
    }
}

impl<'a> RawItem<'a> {
    fn validate(self) -> Result<TransactionItem<'a>, FieldError> {
        let [key, value, base64, delete, by, min, max, condition, if_value, ttl, ends] = self.0?;
        let key = validate_key(key)?;
        let options = parse_options(&[ttl, ends, condition, Value::Absent, Value::Absent])?;
        if options.keeps_expiry && options.expiry.is_some() {
            return Err(FieldError::of_item(KEEP_AND_EXPIRY));
        }
        let write = parse_write([value, base64, delete], [&by, &min, &max], &options)?;
        if !by.is_set() && (min.is_set() || max.is_set()) {
            return Err(FieldError::of_item("min and max bound an increment, so they need by"));
        }
        let has_expiry = options.keeps_expiry || options.expiry.is_some();
        if has_expiry && matches!(write, None | Some((Content::Deleted, _))) {
            return Err(FieldError::of_item("ttl and ends need value, base64 or by"));
        }
        let if_value = match if_value {
            Value::Absent => None,
            Value::Text(text) => Some(text),
            // That includes null, because an unset variable must not remove the condition.
            other => return Err(FieldError::of_item(&format!("if_value must be a string (got {})", other.kind()))),
        };
        Ok(TransactionItem { key, write, options, if_value })
    }
}

/// Returns the write of an item, or `None` if it only reads. `numbers` holds `by`, `min` and `max`.
fn parse_write<'a>(
    [value, base64, delete]: [Value<'a, Skip>; 3],
    numbers: [&Value<'a, Skip>; 3],
    options: &WriteOptions,
) -> Result<Option<(Content<'a>, Effect)>, FieldError> {
    let deletes = parse_flag("delete", &delete)?;
    let actions = [&value, &base64, numbers[0]];
    let has_null = actions.iter().any(|action| matches!(action, Value::Null));
    let content = match (actions.map(Value::is_set), deletes) {
        // A null is more likely an unset variable or an intended deletion than a request to read.
        ([false, false, false], false) if has_null => {
            return Err(FieldError::of_item("null writes nothing; omit the field to read the key, or use delete"));
        }
        ([false, false, false], true) => Some(Content::Deleted),
        ([false, _, false] | [_, false, false], false) => parse_content(value, base64)?,
        ([false, false, true], false) => {
            let effect = options.increment(numbers.map(|text| number(text, parse_integer)));
            return Ok(Some((Content::of(b""), effect.map_err(FieldError::of_item)?)));
        }
        _ => {
            return Err(FieldError::of_item("an item has only one of value, base64, delete and by"));
        }
    };
    Ok(content.map(|content| (content, options.put_effect())))
}
