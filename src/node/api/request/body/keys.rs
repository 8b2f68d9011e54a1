//! Pure. Parses the body of `POST /mget`: `keys`, and optionally `consistency` or `r`.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::de::{MapAccess, SeqAccess};

use super::{
    BodyError, Fields, FromJson, Value, object, parse_level, plain_items, read_fields, skip_array, validate_key,
};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::MGET_BODY_KEYS_MAX;
use crate::node::api::request::key_list::KeyList;
use crate::node::api::response::error::ApiError;

const EXPECTED: &str = r#"{"keys":["a","b"]}"#;
const BODY_FIELDS: [&str; 3] = ["keys", "consistency", "r"];

/// Returns the keys and the consistency level.
pub(in crate::node::api) fn parse_keys(body: &[u8]) -> Result<(KeyList, ConsistencyLevel), ApiError> {
    match plain_items::parse_keys(body) {
        Some(keys) => Ok((KeyList::new(keys), ConsistencyLevel::Default)),
        None => parse_any_keys(body),
    }
}

/// Like [`parse_keys`], without its fast path.
pub(super) fn parse_any_keys(body: &[u8]) -> Result<(KeyList, ConsistencyLevel), ApiError> {
    let Body(fields) = object(body, EXPECTED)?;
    let [keys, consistency, r] = fields?;
    let level = parse_level(&consistency, &r).ok_or(ApiError::BadLevel)?;
    match keys {
        Value::Parsed(Keys(keys)) => Ok((keys?, level)),
        other => {
            let text = format!("keys must be a JSON array (got {}); expected {EXPECTED}", other.kind());
            Err(BodyError::new(text).into())
        }
    }
}

/// The unvalidated body of a multi-get.
struct Body<'a>(Fields<'a, Keys, { BODY_FIELDS.len() }>);

impl<'de> FromJson<'de> for Body<'de> {
    fn object<A: MapAccess<'de>>(map: A) -> Result<Value<'de, Self>, A::Error> {
        Ok(Value::Parsed(Body(read_fields(map, &BODY_FIELDS)?)))
    }
}

/// The validated keys, or the first error. Each key is validated as it is parsed, which bounds the memory.
struct Keys(Result<KeyList, ApiError>);

impl<'de> FromJson<'de> for Keys {
    fn array<A: SeqAccess<'de>>(mut seq: A) -> Result<Value<'de, Self>, A::Error> {
        let mut keys: BTreeSet<Cow<'de, str>> = BTreeSet::new();
        let mut index = 0;
        let error = loop {
            let Some(value) = seq.next_element()? else {
                let keys = KeyList::new(keys.iter().map(|key| key.as_bytes()).collect());
                return Ok(Value::Parsed(Keys(Ok(keys))));
            };
            match validate_key(value) {
                Ok(key) => keys.insert(key),
                Err(error) => {
                    break BodyError::new(format!("keys[{index}]: {}", error.bad.text)).into();
                }
            };
            if keys.len() > MGET_BODY_KEYS_MAX {
                break ApiError::TooManyKeys;
            }
            index += 1;
        };
        skip_array(seq)?;
        Ok(Value::Parsed(Keys(Err(error))))
    }
}
