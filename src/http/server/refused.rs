//! What is known of a refused request, even if its head is malformed or incomplete. It serves the logs and the error
//! response, and nothing is executed on its word.

use super::head::parse_method;
use super::request::{Method, Request};
use crate::http::fields;

/// The parts of a refused request's head that could be read. The others are empty.
#[derive(Debug, Default)]
pub(crate) struct RefusedHead<'a> {
    pub method: Option<Method>,
    pub path: &'a [u8],
    pub query: Option<&'a [u8]>,
    /// The header fields that have arrived, without any of the body.
    pub fields: &'a [u8],
    /// True if `fields` has all the header fields.
    pub is_complete: bool,
    /// The length of the body, if all of it has arrived.
    received_bytes: usize,
}

impl<'a> RefusedHead<'a> {
    pub(crate) fn of(request: &Request<'a>) -> RefusedHead<'a> {
        RefusedHead {
            method: Some(request.method),
            path: request.path,
            query: request.query,
            fields: request.fields,
            is_complete: true,
            received_bytes: request.body.len(),
        }
    }

    /// Reads the head at the start of `input`, which the parser has rejected or not finished.
    pub(crate) fn read(input: &'a [u8]) -> RefusedHead<'a> {
        let (line, rest) = split_once(input.trim_ascii_start(), b'\n');
        let (method, target) = split_once(line, b' ');
        let (target, version) = split_once(target.unwrap_or_default(), b' ');
        let (path, query) = split_once(target, b'?');
        let rest = rest.unwrap_or_default();
        let lines = rest.split_inclusive(|byte| *byte == b'\n');
        let field_bytes = lines.take_while(|line| !matches!(*line, b"\r\n" | b"\n")).map(<[u8]>::len).sum();
        RefusedHead {
            method: parse_method(method).ok(),
            // A target that has not ended might name only the start of a key.
            path: if version.or(query).is_some() { path } else { up_to_second_slash(path) },
            query: version.and(query),
            fields: &rest[..field_bytes],
            is_complete: field_bytes < rest.len(),
            received_bytes: 0,
        }
    }

    /// Returns the value of the first header field with this name.
    pub(crate) fn field(&self, name: &'static str) -> Option<&'a [u8]> {
        fields::values(self.fields, name).next()
    }

    /// Returns the announced length of the body, or else the received one.
    pub(crate) fn body_bytes(&self) -> usize {
        let announced = self.field("Content-Length").and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        announced.unwrap_or(self.received_bytes)
    }
}

fn split_once(text: &[u8], separator: u8) -> (&[u8], Option<&[u8]>) {
    memchr::memchr(separator, text).map_or((text, None), |at| (&text[..at], Some(&text[at + 1..])))
}

fn up_to_second_slash(path: &[u8]) -> &[u8] {
    memchr::memchr_iter(b'/', path).nth(1).map_or(path, |at| &path[..=at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_body_nor_an_unfinished_part_is_taken_for_the_head() {
        let input = b"\r\nPUT /kv/a?w=1 HTTP/1.1\r\nContent-Length: 12\r\n\r\nOrigin: b\r\n";
        let whole = RefusedHead::read(input);
        assert_eq!((whole.method, whole.path, whole.query), (Some(Method::Put), &b"/kv/a"[..], Some(&b"w=1"[..])));
        assert_eq!((whole.body_bytes(), whole.field("Origin"), whole.is_complete), (12, None, true));
        for end in 0..input.len() {
            let head = RefusedHead::read(&input[..end]);
            assert!([0, 12].contains(&head.body_bytes()) && head.query.is_none_or(|query| query == b"w=1"), "{end}");
            assert_eq!(head.is_complete, end >= input.len() - "Origin: b\r\n".len(), "{end}");
        }
        assert_eq!(RefusedHead::read(b"GET /kv/unfin").path, b"/kv/");
    }
}
