//! Pure. Parses the body of `POST /mget`: `keys`, and optionally `consistency` or `r`. Any other field is refused, like
//! an unknown query parameter.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::de::{MapAccess, SeqAccess};

use super::{
    BodyError, FromJson, Misspellings, Skip, Value, object, parse_level, plain_items, skip_array, validate_key,
};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::MGET_BODY_KEYS_MAX;
use crate::node::api::request::key_list::KeyList;
use crate::node::api::response::error::ApiError;

const EXPECTED: &str = r#"{"keys":["a","b"]}"#;

/// Returns the keys and the consistency level.
pub(in crate::node::api) fn parse_keys(body: &[u8]) -> Result<(KeyList, ConsistencyLevel), ApiError> {
    match plain_items::parse_keys(body) {
        Some(keys) => Ok((KeyList::new(keys), ConsistencyLevel::Default)),
        None => parse_any_keys(body),
    }
}

/// Like [`parse_keys`], without its fast path.
pub(super) fn parse_any_keys(body: &[u8]) -> Result<(KeyList, ConsistencyLevel), ApiError> {
    let fields: Fields<'_> = object(body, EXPECTED)?;
    if let Some(text) = fields.error {
        return Err(BodyError::new(text).into());
    }
    let level = parse_level(&fields.consistency, &fields.r).ok_or(ApiError::BadLevel)?;
    match fields.keys {
        Value::Parsed(Keys(keys)) => Ok((keys?, level)),
        other => {
            let text = format!("keys must be a JSON array (got {}); expected {EXPECTED}", other.kind());
            Err(BodyError::new(text).into())
        }
    }
}

/// The fields of the body before they are validated.
#[derive(Default)]
struct Fields<'a> {
    keys: Value<'a, Keys>,
    consistency: Value<'a, Skip>,
    r: Value<'a, Skip>,
    /// The message for the first unknown or repeated field.
    error: Option<String>,
}

impl<'de> FromJson<'de> for Fields<'de> {
    fn object<A: MapAccess<'de>>(mut map: A) -> Result<Value<'de, Self>, A::Error> {
        let mut fields = Fields::default();
        while let Some(name) = map.next_key::<String>()? {
            match &*name {
                "keys" if matches!(fields.keys, Value::Absent) => fields.keys = map.next_value()?,
                "r" if matches!(fields.r, Value::Absent) => fields.r = map.next_value()?,
                "consistency" if matches!(fields.consistency, Value::Absent) => {
                    fields.consistency = map.next_value()?;
                }
                _ => {
                    map.next_value::<Value<'de, Skip>>()?;
                    fields.error.get_or_insert_with(|| {
                        let name: String = name.chars().take(64).collect();
                        format!("unknown or repeated field {name:?}; known here: keys, consistency, r")
                    });
                }
            }
        }
        Ok(Value::Parsed(fields))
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
            match validate_key(value, Misspellings::default()) {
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
