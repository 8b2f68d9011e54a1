//! Pure. The JSON of etcd's gateway, in which bytes are base64, numbers are strings, and empty fields are left out.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::cursor::prefix_end;

#[derive(Default)]
pub(super) struct Bytes(pub(super) Vec<u8>);

#[derive(Clone, Copy, Default)]
pub(super) struct Number(pub(super) i64);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Header {
    pub(super) revision: Number,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KeyValue {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) lease: Number,
    pub(super) mod_revision: Number,
}

#[derive(Deserialize)]
pub(super) struct Range {
    pub(super) header: Header,
    #[serde(default)]
    pub(super) kvs: Vec<KeyValue>,
    #[serde(default)]
    pub(super) more: bool,
    /// The number of keys in the whole range.
    #[serde(default)]
    pub(super) count: Number,
}

#[derive(Deserialize)]
pub(super) struct Transaction {
    pub(super) responses: Vec<Operation>,
}

#[derive(Deserialize)]
pub(super) struct Operation {
    pub(super) response_range: Range,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TimeToLive {
    /// The whole seconds that are left.
    #[serde(rename = "TTL")]
    pub(super) left: Number,
    /// The seconds that a renewal grants, or 0 if the lease is gone.
    #[serde(rename = "grantedTTL")]
    pub(super) granted: Number,
}

#[derive(Deserialize)]
pub(super) struct Token {
    pub(super) token: String,
}

/// One line of a watch. It has no result if the watch has failed.
#[derive(Deserialize)]
pub(super) struct WatchLine {
    pub(super) result: Option<WatchResult>,
    #[serde(default)]
    pub(super) error: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct WatchResult {
    pub(super) header: Header,
    pub(super) created: bool,
    pub(super) canceled: bool,
    pub(super) cancel_reason: String,
    /// True if the next line has more events, perhaps of the same revision.
    pub(super) fragment: bool,
    pub(super) events: Vec<Event>,
}

#[derive(Deserialize)]
pub(super) struct Event {
    #[serde(default, rename = "type")]
    kind: String,
    pub(super) kv: KeyValue,
}

impl Event {
    pub(super) fn is_deletion(&self) -> bool {
        self.kind == "DELETE"
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map(Bytes).map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Number, D::Error> {
        <&str>::deserialize(deserializer)?.parse().map(Number).map_err(D::Error::custom)
    }
}

/// Returns a request for one key.
pub(super) fn one_key(key: &[u8]) -> Value {
    json!({"key": STANDARD.encode(key)})
}

/// Returns a request for the keys with `prefix`, from `start` on.
pub(super) fn key_range(start: &[u8], prefix: &[u8]) -> Value {
    // A single zero stands for no end.
    keys_between(start, &prefix_end(prefix).unwrap_or_else(|| vec![0]))
}

/// Returns a request for the keys from `start` up to `end`, without that.
pub(super) fn keys_between(start: &[u8], end: &[u8]) -> Value {
    // A single zero stands for the first key.
    json!({"key": STANDARD.encode(if start.is_empty() { &[0] } else { start }), "range_end": STANDARD.encode(end)})
}
