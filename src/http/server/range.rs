//! Parses the `Range` field, and applies it to the length of a value (RFC 9110 14).

use std::ops::Range;

use crate::http::fields;

/// One requested range of bytes. Larger numbers become `u32::MAX`, which is beyond the end of every value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ByteRange {
    /// `first-last` or `first-`. Both positions are included.
    Between { first: u32, last: u32 },
    /// `-length`: the end of the value.
    Suffix(u32),
}

impl ByteRange {
    /// Returns the range that the header fields ask for. Several ranges, other units and malformed fields are ignored.
    pub(crate) fn of(fields: &[u8]) -> Option<ByteRange> {
        let field = str::from_utf8(only(fields::values(fields, "Range"))?).ok()?;
        let (_, list) = field.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
        let ranges = list.split(',').map(str::trim_ascii).filter(|range| !range.is_empty());
        let (first, last) = match only(ranges)?.split_once('-')? {
            ("", length) => return number(length).map(ByteRange::Suffix),
            (first, "") => (number(first)?, u32::MAX),
            (first, last) => (number(first)?, number(last)?),
        };
        (first <= last).then_some(ByteRange::Between { first, last })
    }

    /// Returns the selected positions in a value of `length` bytes, or `None` if the range is not satisfiable. Only a
    /// suffix of an empty value is satisfiable and empty.
    pub(crate) fn within(self, length: usize) -> Option<Range<usize>> {
        match self {
            ByteRange::Between { first, last } => {
                Some(first as usize..length.min(last.saturating_add(1) as usize)).filter(|range| !range.is_empty())
            }
            ByteRange::Suffix(0) => None,
            ByteRange::Suffix(bytes) => Some(length.saturating_sub(bytes as usize)..length),
        }
    }
}

fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}

fn number(text: &str) -> Option<u32> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(value: &str) -> Option<ByteRange> {
        ByteRange::of(format!("range: {value}\r\n\r\n").as_bytes())
    }

    #[test]
    fn a_range_is_cut_to_the_value() {
        for (value, length, want) in [
            ("bytes=0-0", 10, Some(0..1)),
            ("Bytes=2-4, ", 10, Some(2..5)),
            ("bytes=9-", 10, Some(9..10)),
            ("bytes=2-99999999999999999999999", 10, Some(2..10)),
            ("bytes=-3", 10, Some(7..10)),
            ("bytes=-11", 10, Some(0..10)),
            ("bytes=-1", 0, Some(0..0)),
            ("bytes=10-", 10, None),
            ("bytes=4294967296-", 10, None),
            ("bytes=-0", 10, None),
            ("bytes=0-", 0, None),
        ] {
            assert_eq!(parse(value).expect(value).within(length), want, "{value}");
        }
    }

    #[test]
    fn anything_but_one_valid_range_of_bytes_is_ignored() {
        for list in ["", "-", "1", "3-2", "+1-2", "1-2-3", "0-0,2-3", "0-0\r\nRange: bytes=2-3"] {
            assert_eq!(parse(&format!("bytes={list}")), None, "{list}");
        }
        assert_eq!(parse("items=0-1"), None);
    }
}
