//! Pure. Access to header fields that the request parser does not extract: those of the peer handshake, entity tags and
//! write options.

use crate::base::limits::HEADER_FIELDS_MAX;

/// The beginning of the names of kvstore's own header fields.
pub(crate) const OWN_PREFIX: &str = "X-KV-";

/// The header field that marks a batch as a part of the deletion of a prefix, whose length in bytes it holds.
pub(crate) const PREFIX_LENGTH_FIELD: &str = "X-KV-Prefix-Length";

/// The header field with the time at which a put or a batch must have arrived.
pub(crate) const UNTIL_FIELD: &str = "X-KV-Until";

/// True if a name begins with `X-KV-`, in any letter case.
pub(crate) fn has_own_prefix(name: &[u8]) -> bool {
    name.get(..OWN_PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(OWN_PREFIX.as_bytes()))
}

/// One field: its name as sent, and its value without surrounding blanks.
pub(crate) type Pair<'a> = (&'a str, &'a [u8]);

/// Returns the pairs of a head's `fields`, which the parser has already accepted.
#[must_use]
pub(crate) fn pairs(fields: &[u8]) -> Vec<Pair<'_>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADER_FIELDS_MAX];
    match httparse::parse_headers(fields, &mut headers) {
        Ok(httparse::Status::Complete((_, headers))) => {
            headers.iter().map(|header| (header.name, header.value)).collect()
        }
        Ok(httparse::Status::Partial) | Err(_) => Vec::new(),
    }
}

/// Returns the values of the fields with this name, without allocating. The parser has already accepted `fields`.
pub(crate) fn values<'a>(fields: &'a [u8], name: &str) -> impl Iterator<Item = &'a [u8]> {
    let mut start = 0;
    memchr::memchr_iter(b'\n', fields).filter_map(move |end| {
        let line = &fields[std::mem::replace(&mut start, end + 1)..end];
        let (found, rest) = line.split_at_checked(name.len())?;
        let value = rest.strip_prefix(b":")?;
        let is_wanted = found.eq_ignore_ascii_case(name.as_bytes());
        is_wanted.then(|| value.trim_ascii())
    })
}

/// Returns the names of all fields, without allocating. The parser has already accepted `fields`.
pub(crate) fn names(fields: &[u8]) -> impl Iterator<Item = &[u8]> {
    fields.split(|byte| *byte == b'\n').filter_map(|line| Some(&line[..memchr::memchr(b':', line)?]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_header_fields_are_read() {
        assert_eq!(pairs(b"A: 1\r\nB-c:  x y \r\n\r\n"), [("A", &b"1"[..]), ("B-c", b"x y")]);
        assert_eq!(pairs(b"A: 1"), []);
    }
}
