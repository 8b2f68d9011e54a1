//! Pure. Recognises the exports of other stores. `-key` would store their values still encoded, and without expiry.

use serde_json::Value;

/// Says how to import the JSON object `text`, if it seems to come from another store.
pub(super) fn conversion_hint(text: &[u8]) -> Option<String> {
    let object: Value = serde_json::from_slice(text).ok()?;
    let has = |name: &str| object.get(name).is_some();
    let live = |store: &str, scheme: &str| {
        Some(format!("this looks like data from {store}; -from {scheme}://HOST:PORT copies it from the running server"))
    };
    let store = if object["kvs"].is_array() {
        return live("etcd", "etcd");
    } else if !has("key") || !has("value") {
        return None;
    } else if has("flags") {
        "Consul"
    } else if object["base64"].is_boolean() || has("expiration_ttl") || has("expiration") {
        "Cloudflare KV"
    } else if object["ttl"] == -1 || has("ttl") && has("type") {
        return live("Redis", "redis");
    } else {
        return None;
    };
    Some(format!("this looks like data from {store}; convert it as docs/import.md#from-other-stores shows"))
}
