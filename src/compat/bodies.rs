//! The released parsers of request bodies, which return only keys and text values.

use super::http::Status;
use crate::node::api::request::bad_body::BodyError;
use crate::node::api::request::body::{Content, Item, parse_batch, parse_put};
use crate::node::api::request::write_options::{BAD_TTL, WriteOptions};

/// The error for an invalid body: the status and the message of the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadBody {
    pub status: Status,
    pub text: String,
}

impl BadBody {
    fn new(text: impl Into<String>) -> BadBody {
        BodyError::new(text).into()
    }
}

impl From<BodyError> for BadBody {
    fn from(error: BodyError) -> BadBody {
        BadBody { status: error.status.into(), text: error.text }
    }
}

/// Parses the body of a `POST /put` that writes text. `"ttl":"keep"` and `"if":"present,VERSION"` are errors.
pub fn put(body: &[u8]) -> Result<Item<'_>, BadBody> {
    let (key, content, options) = parse_put(body)?;
    refuse_update_options(&options)?;
    match content {
        Content::Text(value) => Ok(Item { key, value }),
        _ => Err(BadBody::new("the body writes no text")),
    }
}

/// Parses a batch in which every item writes a text value. `"ttl":"keep"` is an error.
pub fn batch(body: &[u8]) -> Result<Vec<Item<'_>>, BadBody> {
    let (items, options) = parse_batch(body)?;
    refuse_update_options(&options)?;
    let items = items.into_iter().enumerate();
    items
        .map(|(index, item)| match item.content {
            Content::Text(value) => Ok(Item { key: item.key, value }),
            _ => Err(BadBody::new(format!("items[{index}] writes no text"))),
        })
        .collect()
}

/// Refuses the options that the callers of [`put`] and [`batch`] would never see.
fn refuse_update_options(options: &WriteOptions) -> Result<(), BadBody> {
    match (options.keeps_expiry, options.if_present) {
        (true, _) => Err(BadBody::new(BAD_TTL)),
        (_, true) => Err(BadBody::new("if is absent, present, any, or a version")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_functions_refuse_options_that_they_would_drop() {
        let item = |option: &str| format!(r#"{{"key":"a","value":"x",{option}}}"#);
        for option in [r#""ttl":"keep""#, r#""if":"present,0000000000000001.00000001""#] {
            assert!(parse_put(item(option).as_bytes()).is_ok(), "{option}");
            for bad in [
                put(item(option).as_bytes()).unwrap_err(),
                batch(format!(r#"{{"items":[{}]}}"#, item(option)).as_bytes()).unwrap_err(),
                batch(format!(r#"{{"items":[],{option}}}"#).as_bytes()).unwrap_err(),
            ] {
                assert_eq!(bad.status.code(), 400, "{option}");
            }
        }
        let body = item(r#""ttl":60,"if":"present""#);
        let parsed = put(body.as_bytes()).unwrap();
        assert_eq!((&*parsed.key, &*parsed.value), ("a", "x"));
        let body = br#"{"items":[{"key":"a","value":"x"}]}"#;
        assert_eq!(batch(body), Ok(vec![parsed]));
    }
}
