//! Pure. Parses the body of `POST /batch`. Each item has a key and exactly one of `"value"`, `"base64"` and
//! `"delete":true`. The rows that a scan or a watch prints are valid items.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{MapAccess, SeqAccess};

use super::{
    BadBody, Fault, FieldName, Fields, Item, Said, Shape, Skip, Value, judge_key, judge_length,
    names, object, skip_array,
};
use crate::base::limits::BATCH_ITEMS_MAX;
use crate::http::status::Status;
use crate::node::client::terms::{IF_IN_BATCH, Terms};
use crate::node::router::batch::{Change, Content};

/// Parses a batch in which every item writes a text value.
pub fn batch(body: &[u8]) -> Result<Vec<Item<'_>>, BadBody> {
    let item = |(place, Change { key, to, .. })| match to {
        Content::Text(value) => Ok(Item { key, value }),
        _ => Err(BadBody::new(format!("items[{place}] writes no text"))),
    };
    batch_at(body)?
        .0
        .into_iter()
        .enumerate()
        .map(item)
        .collect()
}

/// Parses any batch, and returns its items and write options. If an item is invalid, the error names the first such
/// item.
pub(crate) fn batch_at(body: &[u8]) -> Result<(Vec<Change<'_>>, Terms), BadBody> {
    let batch: Batch<'_> = object(body, r#"{"items":[{"key":...,"value":...}]}"#)?;
    if batch.twice {
        return Err(BadBody::new("duplicate field: items"));
    }
    let terms = batch.said.terms(names::OF_BATCH)?;
    if terms.condition.is_some() {
        return Err(BadBody::new(IF_IN_BATCH));
    }
    match batch.items {
        Value::Good(items) => {
            batch.said.misspellings.check(&["items"])?;
            Ok((items.0?, terms))
        }
        Value::Absent | Value::Null => Err(BadBody::new(
            batch.said.misspellings.absent("items is required"),
        )),
        other => Err(BadBody::new(format!(
            "items must be a JSON array (got {})",
            other.kind()
        ))),
    }
}

impl Said<'_> {
    /// Refuses options that an item cannot have. An item has only a key, a value and an expiry.
    fn judge_item(&self) -> Result<(), Fault> {
        let has = |value: &Value<'_, Skip>| !matches!(value, Value::Absent | Value::Null);
        let field = match (has(&self.consistency), has(&self.w)) {
            _ if has(&self.condition) => return Err(Fault::new("if", IF_IN_BATCH.to_owned())),
            (true, _) => "consistency",
            (_, true) => "w",
            _ => {
                let strange = self.strange.map(str::to_owned);
                return strange.map_or(Ok(()), |text| Err(Fault::new("", text)));
            }
        };
        let text = format!("{field} is for the whole batch; put it next to items");
        Err(Fault::new(field, text))
    }
}

impl<'a> Fields<'a> {
    /// Validates one item of a batch.
    fn judge_change(mut self) -> Result<Change<'a>, Fault> {
        self.said.judge_item()?;
        let has_value = !matches!(self.value, Value::Absent | Value::Null);
        let has_content = has_value || matches!(self.base64, Value::Text(_));
        self.said.deletes |= self.said.is_deleted && !has_content;
        let (required, optional) = match self.said.deletes {
            true => {
                self.said.ends = Value::Absent;
                (&["key"][..], names::OF_DELETE)
            }
            false => (&["key", "value"][..], names::OF_VALUE),
        };
        let misspellings = self.said.misspellings;
        let check = |known| {
            misspellings
                .check(known)
                .map_err(|bad| Fault { field: "", bad })
        };
        check(optional)?;
        let change = self.into_change(has_value)?;
        check(required).map(|()| change)
    }

    fn into_change(self, has_value: bool) -> Result<Change<'a>, Fault> {
        let expiry = self.said.expiry()?;
        let encoded = match &self.base64 {
            Value::Text(encoded) => Some(encoded),
            _ => None,
        };
        let to = match (has_value, encoded, self.said.deletes, self.twice) {
            (_, None, false, _) | (.., Some(_)) => {
                let Item { key, value } = self.judge()?;
                return Ok(Change {
                    key,
                    to: Content::Text(value),
                    expiry,
                });
            }
            (false, None, true, _) => Content::Deleted,
            (false, Some(encoded), false, _) => decoded(encoded)?,
            _ => {
                return Err(Fault::new(
                    "",
                    "an item has only one of value, base64 and delete".to_owned(),
                ));
            }
        };
        Ok(Change {
            key: judge_key(self.key, self.said.misspellings)?,
            to,
            expiry,
        })
    }
}

/// Decodes the field `base64`. The result counts as text if it is valid UTF-8.
pub(super) fn decoded(encoded: &str) -> Result<Content<'static>, Fault> {
    let bytes = STANDARD.decode(encoded).map_err(|error| {
        Fault::new(
            "base64",
            format!("expected A-Z a-z 0-9 + /, padded with =, in one line: {error}"),
        )
    })?;
    judge_length("base64", bytes.len())?;
    Ok(match String::from_utf8(bytes) {
        Ok(text) => Content::Text(text.into()),
        Err(other) => Content::Bytes(other.into_bytes()),
    })
}

/// The fields of `{"items":[...]}` before they are validated.
struct Batch<'a> {
    items: Value<'a, Items<'a>>,
    said: Said<'a>,
    twice: bool,
}

impl<'de> Shape<'de> for Batch<'de> {
    fn object<A: MapAccess<'de>>(mut map: A) -> Result<Value<'de, Self>, A::Error> {
        let mut batch = Batch {
            items: Value::Absent,
            said: Said::default(),
            twice: false,
        };
        while let Some(name) = map.next_key::<FieldName>()? {
            match name {
                FieldName::Items => {
                    batch.twice |= !matches!(batch.items, Value::Absent);
                    batch.items = map.next_value()?;
                }
                other => batch.said.take(other, map.next_value()?),
            }
        }
        Ok(Value::Good(batch))
    }
}

/// The validated items, or the first error. Each item is validated as it is parsed, so that only the data to be written
/// is kept from a body of up to 64 MiB.
struct Items<'a>(Result<Vec<Change<'a>>, BadBody>);

impl<'de> Shape<'de> for Items<'de> {
    fn array<A: SeqAccess<'de>>(mut seq: A) -> Result<Value<'de, Self>, A::Error> {
        let mut items = Vec::new();
        while let Some(value) = seq.next_element::<Value<'de, Fields<'de>>>()? {
            let place = items.len();
            let item = match value {
                _ if place >= BATCH_ITEMS_MAX => Err(BadBody {
                    status: Status::ContentTooLarge,
                    text: format!("more than {BATCH_ITEMS_MAX} items; send several batches"),
                }),
                Value::Good(fields) => {
                    let judged = fields.judge_change();
                    judged.map_err(|Fault { field, bad }| {
                        let dot = if field.is_empty() { "" } else { "." };
                        let text = format!("items[{place}]{dot}{field}: {}", bad.text);
                        BadBody { text, ..bad }
                    })
                }
                other => Err(BadBody::new(format!(
                    "items[{place}] must be a JSON object (got {})",
                    other.kind()
                ))),
            };
            match item {
                Ok(item) => items.push(item),
                Err(bad) => {
                    skip_array(seq)?;
                    return Ok(Value::Good(Items(Err(bad))));
                }
            }
        }
        Ok(Value::Good(Items(Ok(items))))
    }
}
