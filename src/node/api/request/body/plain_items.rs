//! Pure. A fast path for the usual put and batch, whose items are `{"key":"a","value":"x"}`, and for the usual
//! multi-get. Their keys have no escapes.
//!
//! This parser reports no errors: it leaves every other body to the full parser.

use std::borrow::Cow;

use super::unescape::unescape;
use crate::base::limits::{BATCH_ITEMS_MAX, KEY_BYTES_MAX, MGET_BODY_KEYS_MAX, VALUE_BYTES_MAX};
use crate::node::api::response::json::find_escaped;
use crate::node::coordinator::batch::{BatchItem, Content};

/// The length of a key with its quotes and comma, from which the number of keys in a body is guessed.
const KEY_BYTES_GUESS: usize = 12;

/// Returns the items of a valid batch in the usual form, and `None` for any other body.
pub(super) fn parse(body: &[u8]) -> Option<Vec<BatchItem<'_>>> {
    let mut rest = Rest(str::from_utf8(body).ok()?);
    rest.skip(["{", "\"items\"", ":", "["])?;
    let scratch = &mut Vec::new();
    let mut items = vec![rest.item(scratch)?];
    while items.len() < BATCH_ITEMS_MAX && rest.skip([","]).is_some() {
        items.push(rest.item(scratch)?);
    }
    rest.skip(["]", "}"])?;
    rest.skip_space();
    rest.0.is_empty().then_some(items)
}

/// Returns the item of a valid put in the usual form, and `None` for any other body.
pub(super) fn parse_one(body: &[u8]) -> Option<BatchItem<'_>> {
    let mut rest = Rest(str::from_utf8(body).ok()?);
    let item = rest.item(&mut Vec::new())?;
    rest.skip_space();
    rest.0.is_empty().then_some(item)
}

/// Returns the keys of a valid multi-get in the usual form, `{"keys":["a","b"]}`, and `None` for any other body.
pub(super) fn parse_keys(body: &[u8]) -> Option<Vec<&str>> {
    let mut rest = Rest(str::from_utf8(body).ok()?);
    rest.skip(["{", "\"keys\"", ":", "["])?;
    let mut keys = Vec::with_capacity(MGET_BODY_KEYS_MAX.min(body.len() / KEY_BYTES_GUESS));
    keys.push(rest.key()?);
    while keys.len() < MGET_BODY_KEYS_MAX && rest.skip([","]).is_some() {
        keys.push(rest.key()?);
    }
    rest.skip(["]", "}"])?;
    rest.skip_space();
    rest.0.is_empty().then_some(keys)
}

/// The text that has not been parsed yet.
struct Rest<'a>(&'a str);

impl<'a> Rest<'a> {
    #[inline(always)]
    fn item(&mut self, scratch: &mut Vec<u8>) -> Option<BatchItem<'a>> {
        self.skip(["{", "\"key\"", ":"])?;
        let key = self.key()?;
        self.skip([",", "\"value\"", ":"])?;
        let value = self.value(scratch)?;
        self.skip(["}"])?;
        let is_valid = value.len() <= VALUE_BYTES_MAX;
        is_valid.then(|| BatchItem { key: key.into(), content: Content::Text(value), expiry: None })
    }

    #[inline]
    fn key(&mut self) -> Option<&'a str> {
        self.skip(["\""])?;
        self.plain_text().filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len()))
    }

    #[inline]
    fn value(&mut self, scratch: &mut Vec<u8>) -> Option<Cow<'a, str>> {
        self.skip_space();
        let quoted = self.0;
        self.skip(["\""])?;
        match self.plain_text() {
            Some(text) => Some(text.into()),
            None => self.escaped_string(quoted, scratch).map(Cow::Owned),
        }
    }

    /// Decodes the string with which `quoted` begins, and continues after it.
    #[inline(never)]
    fn escaped_string(&mut self, quoted: &'a str, scratch: &mut Vec<u8>) -> Option<String> {
        let text = &quoted[1..];
        if let Some((string, length)) = unescape(text.as_bytes(), scratch) {
            self.0 = &text[length..];
            return Some(string);
        }
        let mut strings = serde_json::Deserializer::from_str(quoted).into_iter();
        let string = strings.next()?.ok()?;
        self.0 = &quoted[strings.byte_offset()..];
        Some(string)
    }

    /// Takes the text of a string without escapes, and its closing quote.
    fn plain_text(&mut self) -> Option<&'a str> {
        let (text, rest) = self.0.split_at(find_escaped(self.0.as_bytes())?);
        self.0 = rest.strip_prefix('"')?;
        Some(text)
    }

    /// Skips the tokens, and the white space before each. Inlining turns the comparisons into ones with constants.
    #[inline(always)]
    fn skip<const N: usize>(&mut self, tokens: [&str; N]) -> Option<()> {
        for token in tokens {
            self.skip_space();
            self.0 = self.0.strip_prefix(token)?;
        }
        Some(())
    }

    #[inline]
    fn skip_space(&mut self) {
        while let [b' ' | b'\t' | b'\r' | b'\n', ..] = self.0.as_bytes() {
            self.0 = &self.0[1..];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::items::parse_any_batch;
    use super::super::keys::{self, parse_any_keys};
    use super::super::{parse_any_put, parse_put};
    use super::*;
    use crate::node::api::request::write_options::WriteOptions;

    /// Returns true if the fast path takes the body, and checks that the full parser then agrees.
    fn is_taken(body: &[u8]) -> bool {
        if parse_one(body).is_some() {
            let text = body.escape_ascii();
            assert_eq!(parse_put(body), parse_any_put(body), "{text}");
            return true;
        }
        if parse_keys(body).is_some() {
            assert_eq!(keys::parse_keys(body), parse_any_keys(body), "{}", body.escape_ascii());
            return true;
        }
        let Some(items) = parse(body) else {
            return false;
        };
        let expected = Ok((items, WriteOptions::default()));
        assert_eq!(parse_any_batch(body), expected, "{}", body.escape_ascii());
        true
    }

    #[test]
    fn the_fast_path_agrees_with_the_full_parser_after_any_change_of_one_byte() {
        for body in [
            r#"{"key":"é", "value":"n"}"#,
            r#"{"keys": ["n","é", "n"]}"#,
            r#"{"items":[{"key":"a","value":""},{"key":"é","value":"0123456789n0123456789t0123456789]}"}]}"#,
            " {\r\n\t\"items\" : [ {\"key\": \"a\", \"value\": \" \"} ] }\n",
        ] {
            let body = body.as_bytes();
            assert!(is_taken(body));
            for at in 0..body.len() {
                let (before, after) = body.split_at(at);
                is_taken(before);
                is_taken(&[before, &after[1..]].concat());
                for byte in 0..=u8::MAX {
                    is_taken(&[before, &[byte], &after[1..]].concat());
                    is_taken(&[before, &[after[0], byte], &after[1..]].concat());
                }
            }
        }
    }

    #[test]
    fn the_fast_path_leaves_a_batch_above_a_limit_to_the_full_parser() {
        let batch = |items: usize, key: usize, value: usize| {
            let key = "k".repeat(key);
            let value = "v".repeat(value);
            let item = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
            format!(r#"{{"items":[{}]}}"#, vec![item; items].join(",")).into_bytes()
        };
        assert!(is_taken(&batch(2, KEY_BYTES_MAX, 1)));
        assert!(!is_taken(&batch(1, KEY_BYTES_MAX + 1, 1)));
        assert!(!is_taken(&batch(1, 1, VALUE_BYTES_MAX + 1)));
        assert!(!is_taken(&batch(BATCH_ITEMS_MAX + 1, 1, 0)));
    }
}
