//! Pure. Parses the body of `POST /batch`. Each item has a key and exactly one of `"value"`, `"base64"` and
//! `"delete":true`. The rows that a scan or a watch prints are valid items.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{MapAccess, SeqAccess};

use super::{
    BodyError, FieldError, FieldName, FromJson, Item, RawItem, RawOptions, Skip, Value, field_names, object,
    plain_items, skip_array, validate_key, validate_length,
};
use crate::base::limits::BATCH_ITEMS_MAX;
use crate::http::server::status::Status;
use crate::node::api::request::write_options::{IF_IN_BATCH, KEEP_IN_BATCH, WriteOptions};
use crate::node::coordinator::batch::{BatchItem, Content};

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
    let batch: Batch<'_> = object(body, r#"{"items":[{"key":...,"value":...}]}"#)?;
    if batch.has_duplicate {
        return Err(BodyError::new("duplicate field: items"));
    }
    let options = batch.raw_options.options(field_names::BATCH_FIELDS)?;
    if options.condition.is_some() {
        return Err(BodyError::new(IF_IN_BATCH));
    }
    match batch.items {
        Value::Parsed(items) => {
            batch.raw_options.misspellings.check(&["items"])?;
            Ok((items.0?, options))
        }
        Value::Absent | Value::Null => Err(BodyError::new(batch.raw_options.misspellings.absent("items is required"))),
        other => Err(BodyError::new(format!("items must be a JSON array (got {})", other.kind()))),
    }
}

impl RawOptions<'_> {
    /// Refuses options that an item cannot have. An item has only a key, a value and an expiry.
    fn check_item_options(&self) -> Result<(), FieldError> {
        let has = |value: &Value<'_, Skip>| !matches!(value, Value::Absent | Value::Null);
        let field = match (has(&self.consistency), has(&self.w)) {
            _ if has(&self.condition) => return Err(FieldError::new("if", IF_IN_BATCH.to_owned())),
            _ if self.keeps_expiry() => {
                return Err(FieldError::new("ttl", KEEP_IN_BATCH.to_owned()));
            }
            (true, _) => "consistency",
            (_, true) => "w",
            _ => {
                let misplaced = self.misplaced.map(str::to_owned);
                return misplaced.map_or(Ok(()), |text| Err(FieldError::new("", text)));
            }
        };
        let text = format!("{field} is for the whole batch; put it next to items");
        Err(FieldError::new(field, text))
    }
}

impl<'a> RawItem<'a> {
    /// Validates one item of a batch.
    fn validate_batch_item(mut self) -> Result<BatchItem<'a>, FieldError> {
        self.raw_options.check_item_options()?;
        let has_value = !matches!(self.value, Value::Absent | Value::Null);
        let has_content = has_value || matches!(self.base64, Value::Text(_));
        self.raw_options.deletes |= self.raw_options.is_deleted && !has_content;
        let (required, optional) = if self.raw_options.deletes {
            self.raw_options.ends = Value::Absent;
            (&["key"][..], field_names::DELETE_FIELDS)
        } else {
            (&["key", "value"][..], field_names::VALUE_FIELDS)
        };
        let misspellings = self.raw_options.misspellings;
        let check = |known| misspellings.check(known).map_err(|bad| FieldError { field: "", bad });
        check(optional)?;
        let change = self.into_change(has_value)?;
        check(required).map(|()| change)
    }

    fn into_change(self, has_value: bool) -> Result<BatchItem<'a>, FieldError> {
        let expiry = self.raw_options.expiry()?;
        let encoded = match &self.base64 {
            Value::Text(encoded) => Some(encoded),
            _ => None,
        };
        let to = match (has_value, encoded, self.raw_options.deletes, self.duplicate) {
            (_, None, false, _) | (.., Some(_)) => {
                let Item { key, value } = self.validate()?;
                return Ok(BatchItem { key, content: Content::Text(value), expiry });
            }
            (false, None, true, _) => Content::Deleted,
            (false, Some(encoded), false, _) => decode_base64(encoded)?,
            _ => {
                return Err(FieldError::new("", "an item has only one of value, base64 and delete".to_owned()));
            }
        };
        Ok(BatchItem { key: validate_key(self.key, self.raw_options.misspellings)?, content: to, expiry })
    }
}

/// Decodes the field `base64`. The result counts as text if it is valid UTF-8.
pub(super) fn decode_base64(encoded: &str) -> Result<Content<'static>, FieldError> {
    let bytes = STANDARD.decode(encoded).map_err(|error| {
        FieldError::new("base64", format!("expected A-Z a-z 0-9 + /, padded with =, in one line: {error}"))
    })?;
    validate_length("base64", bytes.len())?;
    Ok(match String::from_utf8(bytes) {
        Ok(text) => Content::Text(text.into()),
        Err(other) => Content::Bytes(other.into_bytes().into()),
    })
}

/// The fields of `{"items":[...]}` before they are validated.
struct Batch<'a> {
    items: Value<'a, Items<'a>>,
    raw_options: RawOptions<'a>,
    has_duplicate: bool,
}

impl<'de> FromJson<'de> for Batch<'de> {
    fn object<A: MapAccess<'de>>(mut map: A) -> Result<Value<'de, Self>, A::Error> {
        let mut batch = Batch { items: Value::Absent, raw_options: RawOptions::default(), has_duplicate: false };
        while let Some(name) = map.next_key::<FieldName>()? {
            match name {
                FieldName::Items => {
                    batch.has_duplicate |= !matches!(batch.items, Value::Absent);
                    batch.items = map.next_value()?;
                }
                other => batch.raw_options.take(other, map.next_value()?),
            }
        }
        Ok(Value::Parsed(batch))
    }
}

/// The validated items, or the first error. Each item is validated as it is parsed, so that only the data to be written
/// is kept from a body of up to 64 MiB.
struct Items<'a>(Result<Vec<BatchItem<'a>>, BodyError>);

impl<'de> FromJson<'de> for Items<'de> {
    fn array<A: SeqAccess<'de>>(mut seq: A) -> Result<Value<'de, Self>, A::Error> {
        let mut items = Vec::new();
        while let Some(value) = seq.next_element::<Value<'de, RawItem<'de>>>()? {
            let index = items.len();
            let item = match value {
                _ if index >= BATCH_ITEMS_MAX => Err(BodyError {
                    status: Status::ContentTooLarge,
                    text: format!("more than {BATCH_ITEMS_MAX} items; send several batches"),
                }),
                Value::Parsed(fields) => {
                    let validated = fields.validate_batch_item();
                    validated.map_err(|error| error.in_item(index))
                }
                other => Err(other.not_an_item(index)),
            };
            match item {
                Ok(item) => items.push(item),
                Err(bad) => {
                    skip_array(seq)?;
                    return Ok(Value::Parsed(Items(Err(bad))));
                }
            }
        }
        Ok(Value::Parsed(Items(Ok(items))))
    }
}
