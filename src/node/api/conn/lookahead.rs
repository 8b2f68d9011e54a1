//! Guesses the keys of pipelined GETs before they are parsed, so that their rows can be prefetched together.
//!
//! Only the usual spellings are recognised. The parser still decides what each request means.

use std::borrow::Cow;
use std::sync::LazyLock;

use memchr::memmem::Finder;

use super::context::Context;
use crate::base::prefetch::PREFETCH_KEYS_MAX;
use crate::http::query;

static END_OF_HEAD: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\r\n\r\n"));

/// Prefetches the rows of `key` and of the GETs at the start of `unparsed`. Returns the number of bytes of `unparsed`
/// that need no further look.
#[inline(never)]
pub(super) fn prefetch_gets(context: &Context<'_>, key: &[u8], unparsed: &[u8]) -> usize {
    let shards = &context.core.shards;
    if !shards.is_worth_prefetching() {
        return unparsed.len();
    }
    let mut keys: [Cow<'_, [u8]>; PREFETCH_KEYS_MAX] = std::array::from_fn(|_| Cow::Borrowed(key));
    let mut count = 1;
    let mut rest = unparsed;
    while count < PREFETCH_KEYS_MAX
        && let Some(key) = take_get(&mut rest)
    {
        keys[count] = key;
        count += 1;
    }
    if count > 1 {
        shards.prefetch(keys[..count].iter().map(|key| &key[..]));
    }
    unparsed.len() - rest.len()
}

/// If `input` begins with the complete GET of a key, removes that request and returns the key.
#[inline]
fn take_get<'a>(input: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    let key = if let Some(rest) = input.strip_prefix(b"GET /get?key=") {
        query::decode(&rest[..memchr::memchr2(b' ', b'&', rest)?]).ok()?
    } else {
        let rest = input.strip_prefix(b"GET /kv/")?;
        query::decode_path(&rest[..memchr::memchr2(b' ', b'?', rest)?]).ok()?
    };
    *input = &input[END_OF_HEAD.find(input)? + END_OF_HEAD.needle().len()..];
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_guessed_up_to_the_first_other_request() {
        let targets = ["/get?key=a", "/get?key=b%2F+c&r=2", "/kv/d+e/f", "/kv/g?r=1"];
        let gets = targets.map(|target| format!("GET {target} HTTP/1.1\r\nHost: h\r\n\r\n")).concat();
        for other in
            ["", "GET /kv/", "GET /kv/a HTTP/1.1\r\n", "GET /kv/% HTTP/1.1\r\n\r\n", "PUT /kv/a HTTP/1.1\r\n\r\n"]
        {
            let input = format!("{gets}{other}");
            let mut rest = input.as_bytes();
            let keys: Vec<_> = std::iter::from_fn(|| take_get(&mut rest)).collect();
            assert_eq!(keys, ["a", "b/ c", "d+e/f", "g"].map(str::as_bytes));
            assert_eq!(rest, other.as_bytes());
        }
    }
}
