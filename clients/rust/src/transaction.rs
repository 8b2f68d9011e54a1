//! The items of transactions and batches, and their results.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::request::Answer;
use crate::row::{RowFields, node_time};
use crate::{Condition, Error, Row, Ttl};

/// What a [transaction](crate::Client::transaction) or a [batch](crate::Client::batch) does with one key.
#[derive(Clone, Debug)]
#[must_use]
pub struct Item {
    /// An object, or the reason why the value could not be serialized.
    json: Result<Value, Error>,
}

impl Item {
    /// Reads a key.
    pub fn get(key: impl AsRef<str>) -> Item {
        Item { json: Ok(json!({ "key": key.as_ref() })) }
    }

    /// Writes a value.
    pub fn put(key: impl AsRef<str>, value: impl AsRef<[u8]>) -> Item {
        Item::get(key).with("base64", BASE64_STANDARD.encode(value))
    }

    /// Writes a value as JSON. If it cannot be serialized, the call fails with [`Error::InvalidArgument`].
    pub fn put_json(key: impl AsRef<str>, value: &(impl Serialize + ?Sized)) -> Item {
        match to_json(key.as_ref(), value) {
            Ok(bytes) => Item::put(key, bytes),
            Err(error) => Item { json: Err(error) },
        }
    }

    /// Deletes a key.
    pub fn delete(key: impl AsRef<str>) -> Item {
        Item::get(key).with("delete", true)
    }

    /// Adds to a counter.
    pub fn incr(key: impl AsRef<str>, by: i64) -> Item {
        Item::get(key).with("by", by)
    }

    /// Applies the transaction only if the condition is true of this key.
    pub fn condition(self, condition: Condition) -> Item {
        self.with("if", condition.encode())
    }

    /// Applies the transaction only if this key has exactly this value.
    pub fn if_value(self, text: impl AsRef<str>) -> Item {
        self.with("if_value", text.as_ref())
    }

    /// Sets the time to live of a value, or of a counter that this item creates.
    pub fn ttl(self, ttl: impl Into<Ttl>) -> Item {
        self.with("ttl", ttl.into().encode())
    }

    /// Applies the transaction only if the result of this increment is at least `min`.
    pub fn min(self, min: i64) -> Item {
        self.with("min", min)
    }

    /// Applies the transaction only if the result of this increment is at most `max`.
    pub fn max(self, max: i64) -> Item {
        self.with("max", max)
    }

    fn with(mut self, name: &str, value: impl Into<Value>) -> Item {
        if let Ok(json) = &mut self.json {
            json[name] = value.into();
        }
        self
    }

    /// Returns the key, unless the item only reads or tests it.
    pub(crate) fn written_key(&self) -> Option<String> {
        let json = self.json.as_ref().ok()?;
        let is_write = ["base64", "delete", "by"].iter().any(|action| json.get(action).is_some());
        json["key"].as_str().filter(|_| is_write).map(str::to_owned)
    }

    /// Refuses what only a transaction can do. A node ignores the fields of a batch that it does not know.
    pub(crate) fn check_for_batch(&self) -> Result<(), Error> {
        let json = self.json.as_ref().map_err(Error::clone)?;
        let has = |name| json.get(name).is_some();
        let is_write = has("base64") || has("delete");
        if !is_write || has("if") || has("if_value") || has("min") || has("max") {
            return Err(Error::invalid_argument(
                "a batch takes only puts and deletions without conditions; use a transaction",
            ));
        }
        Ok(())
    }
}

/// The result of one [`Item`] of a transaction. In an [`Error`], it is what a read of the item's key has found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ItemResult {
    /// The key of the item.
    pub key: String,
    /// The version that the item has written or read.
    pub version: String,
    /// The value that the item has read, or the result of its increment.
    pub row: Option<Row>,
}

impl ItemResult {
    /// Returns a result, for a fake in your tests.
    pub fn new(key: impl Into<String>, version: impl Into<String>, row: Option<Row>) -> ItemResult {
        ItemResult { key: key.into(), version: version.into(), row }
    }
}

#[derive(Deserialize)]
struct Results {
    items: Vec<RowFields>,
}

/// Serializes the value of a key.
pub(crate) fn to_json(key: &str, value: &(impl Serialize + ?Sized)) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value).map_err(|error| Error::invalid_argument(format!("the value of {key:?}: {error}")))
}

pub(crate) fn encode(items: impl IntoIterator<Item = Item>) -> Result<String, Error> {
    let items: Value = items.into_iter().map(|item| item.json).collect::<Result<_, _>>()?;
    Ok(Value::from_iter([("items", items)]).to_string())
}

/// Decodes the `items` of an answer, which may be that of an error.
pub(crate) fn decode(answer: &Answer) -> Result<Vec<ItemResult>, Error> {
    let Results { items } = serde_json::from_slice(&answer.body).map_err(Error::decode)?;
    let now = node_time(answer);
    let mut results = Vec::new();
    for fields in items {
        if answer.status == 200 && fields.bytes.is_some() {
            return Err(Error::decode("the transaction was applied, but the values that it has read were lost"));
        }
        let (Some(key), Some(version)) = (fields.key.clone(), fields.version.clone()) else {
            return Err(Error::decode("a result has no key or no version"));
        };
        results.push(ItemResult { key, version, row: fields.into_row(now)? });
    }
    Ok(results)
}
