//! Pure. Parses the body of `POST /batch`. Each item has a key and exactly one of `"value"`, `"base64"` and
//! `"delete":true`. The rows that a scan or a watch prints are valid items.

use serde::de::{MapAccess, SeqAccess};

use super::{
    BodyError, FieldError, Fields, FromJson, Skip, Value, keeps_expiry, missing_value, object, parse_content,
    parse_expiry, parse_flag, parse_options, plain_items, read_fields, read_items, validate_key,
};
use crate::base::limits::BATCH_ITEMS_MAX;
use crate::node::api::request::write_options::{KEEP_IN_BATCH, WriteOptions};
use crate::node::coordinator::batch::{BatchItem, Content};

const BODY_FIELDS: [&str; 5] = ["items", "ttl", "ends", "consistency", "w"];
/// `deleted` and `version` are there for the lines of a watch or a scan. The version is not kept.
const ITEM_FIELDS: [&str; 8] = ["key", "value", "base64", "ttl", "ends", "delete", "deleted", "version"];

/// Parses a batch, and returns its items and write options. If an item is invalid, the error names the first such
/// item.
pub(crate) fn parse_batch(body: &[u8]) -> Result<(Vec<BatchItem<'_>>, WriteOptions), BodyError> {
    match plain_items::parse(body) {
        Some(items) => Ok((items, WriteOptions::default())),
        None => parse_any_batch(body),
    }
}

/// Like [`parse_batch`], but without the fast path.
pub(super) fn parse_any_batch(body: &[u8]) -> Result<(Vec<BatchItem<'_>>, WriteOptions), BodyError> {
    let Batch(fields) = object(body, r#"{"items":[{"key":...,"value":...}]}"#)?;
    let [items, ttl, ends, consistency, w] = fields?;
    let options = parse_options(&[ttl, ends, Value::Absent, consistency, w])?;
    match items {
        Value::Parsed(Items(items)) => Ok((items?, options)),
        Value::Absent | Value::Null => Err(BodyError::new("items is required")),
        other => Err(BodyError::new(format!("items must be a JSON array (got {})", other.kind()))),
    }
}

/// The unvalidated body of a batch.
struct Batch<'a>(Fields<'a, Items<'a>, { BODY_FIELDS.len() }>);

impl<'de> FromJson<'de> for Batch<'de> {
    fn object<A: MapAccess<'de>>(map: A) -> Result<Value<'de, Self>, A::Error> {
        Ok(Value::Parsed(Batch(read_fields(map, &BODY_FIELDS)?)))
    }
}

/// An unvalidated item of a batch.
struct RawItem<'a>(Fields<'a, Skip, { ITEM_FIELDS.len() }>);

impl<'de> FromJson<'de> for RawItem<'de> {
    fn object<A: MapAccess<'de>>(map: A) -> Result<Value<'de, Self>, A::Error> {
        Ok(Value::Parsed(RawItem(read_fields(map, &ITEM_FIELDS)?)))
    }
}

impl<'a> RawItem<'a> {
    fn validate(self) -> Result<BatchItem<'a>, FieldError> {
        let [key, value, base64, ttl, ends, delete, deleted, _version] = self.0?;
        if keeps_expiry(&ttl) {
            return Err(FieldError::new("ttl", KEEP_IN_BATCH));
        }
        let expiry = parse_expiry(&ttl, &ends)?;
        let key = validate_key(key)?;
        let deletes = parse_flag("delete", &delete)? | parse_flag("deleted", &deleted)?;
        let content = match (parse_content(value, base64)?, deletes) {
            (Some(content), false) => content,
            (None, false) => return Err(missing_value()),
            (None, true) if expiry.is_some() => return Err(FieldError::of_item("ttl and ends need value or base64")),
            (None, true) => Content::Deleted,
            (Some(_), true) => return Err(FieldError::of_item("an item has only one of value, base64 and delete")),
        };
        Ok(BatchItem { key, content, expiry })
    }
}

/// The validated items, or the first error.
struct Items<'a>(Result<Vec<BatchItem<'a>>, BodyError>);

impl<'de> FromJson<'de> for Items<'de> {
    fn array<A: SeqAccess<'de>>(seq: A) -> Result<Value<'de, Self>, A::Error> {
        let too_many = || format!("more than {BATCH_ITEMS_MAX} items; send several batches");
        Ok(Value::Parsed(Items(read_items(seq, BATCH_ITEMS_MAX, too_many, RawItem::validate)?)))
    }
}
