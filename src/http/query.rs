//! Query parameters: find one by name and decode it. `+` is a space, `%XX` a byte, `;` an ordinary byte. Also decodes
//! pieces of a path, where `+` stands for itself.
//!
//! Nothing is allocated unless a name or the value is encoded. Of the values, only the one asked for is decoded.

use std::borrow::Cow;
use std::fmt;

use super::byte_search::find;

/// A `%` that is not followed by two hex digits: 400 with this text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadPercent;

impl fmt::Display for BadPercent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::TEXT)
    }
}

impl std::error::Error for BadPercent {}

impl BadPercent {
    pub(crate) const TEXT: &'static str = "bad percent-encoding";
}

/// Checks that every `%` of the query is followed by two hex digits: a client that encodes wrongly is told so,
/// whichever parameter it happens in.
#[inline(always)]
pub(crate) fn check(query: Option<&[u8]>) -> Result<(), BadPercent> {
    let mut rest = query.unwrap_or_default();
    while let Some(at) = find(rest, *b"%") {
        rest = match &rest[at + 1..] {
            [high, low, rest @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => rest,
            _ => return Err(BadPercent),
        };
    }
    Ok(())
}

/// Decoded values of `N` parameters.
pub(crate) type Values<'a, const N: usize> = [Option<Cow<'a, [u8]>>; N];

/// Decoded values of one parameter.
pub(crate) type Many<'a> = Vec<Cow<'a, [u8]>>;

/// Why [`take`] refuses a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadQuery<'a> {
    Percent,
    /// An unknown parameter name, as it was sent.
    Unknown(&'a [u8]),
    /// This parameter has two values, and which one is meant would be a guess.
    Repeated(&'static str),
}

impl From<BadPercent> for BadQuery<'_> {
    fn from(_: BadPercent) -> Self {
        BadQuery::Percent
    }
}

/// The value of each parameter in `names`, in their order; empty when it has no `=`. Any other is refused,
/// unless `is_ignored` holds for its name.
#[inline(always)] // Makes the names constants.
pub(crate) fn take<'a, const N: usize>(
    query: Option<&'a [u8]>,
    names: &[&'static str; N],
    is_ignored: impl Fn(&[u8]) -> bool,
) -> Result<Values<'a, N>, BadQuery<'a>> {
    take_of(pairs(query), names, is_ignored)
}

/// As [`take`], but the first of `names` may come many times: its values are returned apart.
pub(crate) fn take_many<'a, const N: usize>(
    query: Option<&'a [u8]>,
    names: &[&'static str; N],
    is_ignored: impl Fn(&[u8]) -> bool,
) -> Result<(Many<'a>, Values<'a, N>), BadQuery<'a>> {
    let (many, others): (Vec<_>, Vec<_>) = pairs(query).partition(|(name, _)| index_of(name, names) == Some(0));
    let many: Result<_, _> = many.into_iter().map(|(_, value)| decode(value)).collect();
    Ok((many?, take_of(others.into_iter(), names, is_ignored)?))
}

#[inline(always)]
fn take_of<'a, const N: usize>(
    pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    names: &[&'static str; N],
    is_ignored: impl Fn(&[u8]) -> bool,
) -> Result<Values<'a, N>, BadQuery<'a>> {
    let mut values = [const { None }; N];
    for (name, value) in pairs {
        let index = match index_of(name, names) {
            Some(index) => index,
            None if is_ignored(name) => continue,
            None => return Err(BadQuery::Unknown(name)),
        };
        match (&mut values[index], decode(value)?) {
            (Some(_), _) => return Err(BadQuery::Repeated(names[index])),
            (empty, value) => *empty = Some(value),
        }
    }
    Ok(values)
}

/// The value of the first parameter called `name`; empty when it has no `=`.
pub fn get<'a>(query: Option<&'a [u8]>, name: &str) -> Result<Option<Cow<'a, [u8]>>, BadPercent> {
    pairs(query).find(|(found, _)| index_of(found, &[name]).is_some()).map(|(_, value)| decode(value)).transpose()
}

/// Names and values as they came. Nothing between two `&`, or at an end, is no parameter.
fn pairs(query: Option<&[u8]>) -> Pairs<'_> {
    Pairs(query.unwrap_or_default())
}

/// The rest of a query.
struct Pairs<'a>(&'a [u8]);

impl<'a> Iterator for Pairs<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        while !self.0.is_empty() {
            let pair;
            (pair, self.0) = split_once(self.0, b'&');
            if !pair.is_empty() {
                return Some(split_once(pair, b'='));
            }
        }
        None
    }
}

/// Returns the parts before and after the first `separator`. Without one, the second part is empty.
#[inline(always)]
fn split_once(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    find(text, [separator]).map_or((text, b""), |at| (&text[..at], &text[at + 1..]))
}

/// Returns the index of `found` in `names`. A name may be percent-encoded; one that does not decode matches nothing.
#[inline(always)]
fn index_of(found: &[u8], names: &[&str]) -> Option<usize> {
    let found = decode(found).ok()?;
    names.iter().position(|name| *found == *name.as_bytes())
}

/// Decodes a piece of a path.
#[inline]
pub(crate) fn decode_path(piece: &[u8]) -> Result<Cow<'_, [u8]>, BadPercent> {
    decode_with(piece, b'+')
}

#[inline(always)]
pub(crate) fn decode(text: &[u8]) -> Result<Cow<'_, [u8]>, BadPercent> {
    decode_with(text, b' ')
}

#[inline(always)]
fn decode_with(text: &[u8], plus: u8) -> Result<Cow<'_, [u8]>, BadPercent> {
    match find(text, *b"%+") {
        None => Ok(Cow::Borrowed(text)),
        Some(_) => decode_to_vec(text, plus).map(Cow::Owned),
    }
}

fn decode_to_vec(text: &[u8], plus: u8) -> Result<Vec<u8>, BadPercent> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.iter();
    while let Some(&byte) = rest.next() {
        out.push(match byte {
            b'+' => plus,
            b'%' => {
                let mut digit = || rest.next().and_then(|&hex| char::from(hex).to_digit(16));
                let (high, low) = digit().zip(digit()).ok_or(BadPercent)?;
                (high << 4 | low) as u8
            }
            byte => byte,
        });
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get_str(query: &str, name: &str) -> Result<Option<Vec<u8>>, BadPercent> {
        get(Some(query.as_bytes()), name).map(|found| found.map(Cow::into_owned))
    }

    #[test]
    fn first_wins_and_only_it_is_decoded() {
        assert_eq!(get(None, "key"), Ok(None));
        assert_eq!(get_str("", "key"), Ok(None));
        assert_eq!(get_str("a=1&key=x&key=y", "key"), Ok(Some(b"x".to_vec())));
        assert_eq!(get_str("key", "key"), Ok(Some(vec![])));
        assert_eq!(get_str("key=", "key"), Ok(Some(vec![])));
        assert_eq!(get_str("keys=1", "key"), Ok(None));
        assert_eq!(get_str("KEY=1", "key"), Ok(None));
        assert_eq!(get_str("a=%zz&%zz=1&key=x", "key"), Ok(Some(b"x".to_vec())));
        assert_eq!(get_str("%6bey=x", "key"), Ok(Some(b"x".to_vec())));
    }

    #[test]
    fn bytes_decode() {
        let cases: [(&str, &[u8]); 7] = [
            ("a+b%2b%c3%A9", "a b+é".as_bytes()),
            ("%ff%00", b"\xff\x00"),
            ("a;b=c", b"a;b=c"),
            ("..%2F..", b"../.."),
            ("%C0%AF", b"\xc0\xaf"),
            ("?x/y", b"?x/y"),
            ("%250a", b"%0a"),
        ];
        for (text, want) in cases {
            assert_eq!(get_str(&format!("key={text}"), "key"), Ok(Some(want.to_vec())), "{text}");
        }
        assert!(matches!(get(Some(b"key=plain"), "key"), Ok(Some(Cow::Borrowed(b"plain")))));
    }

    #[test]
    fn all_are_taken_at_once_unless_one_is_unknown_or_comes_twice() {
        let take = |query: &'static str| {
            let taken = take(Some(query.as_bytes()), &["key", "r"], |_| false);
            taken.map(|values| values.map(|value| value.map(Cow::into_owned)))
        };
        let a = Some(b"a".to_vec());
        let one = Some(b"1".to_vec());
        let empty = Some(Vec::new());
        for (query, want) in [
            ("", Ok([None, None])),
            ("r=1&key=a&", Ok([a.clone(), one])),
            ("%6bey=a&&r", Ok([a, empty])),
            ("key=a&R=1", Err(BadQuery::Unknown(b"R"))),
            ("keys=a", Err(BadQuery::Unknown(b"keys"))),
            ("%zz=1", Err(BadQuery::Unknown(b"%zz"))),
            ("key=a&r=1&%6bey=a", Err(BadQuery::Repeated("key"))),
            ("key=%zz", Err(BadQuery::Percent)),
        ] {
            assert_eq!(take(query), want, "{query}");
        }
        assert_eq!(super::take(None, &["key"], |_| false), Ok([None]));
    }

    #[test]
    fn broken_percents_are_errors() {
        for text in ["%", "%2", "%GG", "a%", "%%20", "%+1", "%2+"] {
            assert_eq!(get_str(&format!("key={text}"), "key"), Err(BadPercent), "{text}");
        }
    }
}
