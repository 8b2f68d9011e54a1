//! Recognises header fields that have been parsed before, so that a comparison replaces most of the parsing.
//!
//! A client sends the same fields in the same order again and again, and only a few values change. A template is such a
//! list with gaps:
//!
//! ```text
//! Host: db1␍␊User-Agent: hey␍␊Authorization:▒▒▒▒␍␊Content-Length:▒▒␍␊␍␊
//! ```
//!
//! All clients of a core share its cache, and the time of a comparison reveals how far two texts agree. A template
//! therefore holds only the values of [`Field::is_constant`], and never a token or a cookie. The values in the gaps are
//! validated and interpreted for every request, by the same code as without the cache.

use std::ops::Range;

use super::head::{Field, Head, KnownHeaders, RequestLine};
use crate::http::byte_search::find_below_or;

/// The number of templates. Each kind of client needs about two: one for reads and one for writes.
const TEMPLATES_MAX: usize = 8;
/// Only one in this many unknown lists becomes a template, so that clients who never repeat one pay little.
const MISSES_PER_TEMPLATE: u32 = 16;

/// The templates of one core.
#[derive(Default)]
pub(crate) struct FieldCache {
    /// The most recently used template comes first.
    #[expect(clippy::vec_box, reason = "templates are large, and change places often")]
    templates: Vec<Box<Template>>,
    misses: u32,
}

#[derive(Default)]
struct Template {
    /// Each gap, with the text before it.
    gaps: Vec<(Box<[u8]>, Field)>,
    /// The text after the last gap, which ends with the blank line.
    end: Box<[u8]>,
    /// What the constant fields say, except for `Host`.
    known: KnownHeaders<'static>,
    /// The number of gaps before the value of `Host`, and its position in the text that follows them.
    host: (usize, Range<usize>),
}

impl FieldCache {
    /// Returns the head if `input` begins with complete and valid fields that match a template.
    #[inline(always)] // Lets the head be built where it is used.
    pub(super) fn parse<'a>(&mut self, line: RequestLine<'a>, input: &'a [u8]) -> Option<Head<'a>> {
        for (index, template) in self.templates.iter().enumerate() {
            let mut known = template.known;
            if let Some(rest) = template.strip(input, &mut known) {
                if index > 0 {
                    self.templates[..=index].rotate_right(1);
                }
                return known.finish(line, &input[..input.len() - rest.len()]).ok();
            }
        }
        None
    }

    /// Records fields that the full parser has accepted.
    pub(super) fn learn(&mut self, fields: &[u8]) {
        let is_known = |template: &Template| template.strip(fields, &mut KnownHeaders::default()).is_some();
        if self.misses.is_multiple_of(MISSES_PER_TEMPLATE)
            && !self.templates.iter().any(|template| is_known(template))
            && let Some(template) = Template::of(fields)
        {
            self.templates.truncate(TEMPLATES_MAX - 1);
            self.templates.insert(0, Box::new(template));
        }
        self.misses = self.misses.wrapping_add(1);
    }
}

impl Template {
    /// Returns `None` if `Host` is absent or empty, because the request line then decides whether the fields are valid.
    fn of(fields: &[u8]) -> Option<Template> {
        let mut template = Template::default();
        let mut text = Vec::new();
        for line in fields.split_inclusive(|byte| *byte == b'\n') {
            let Some(colon) = line.iter().position(|byte| *byte == b':') else {
                text.extend_from_slice(line);
                break;
            };
            let field = Field::of(&line[..colon]);
            let value = &line[colon + 1..];
            text.extend_from_slice(&line[..=colon]);
            if !field.is_constant() {
                let before = std::mem::replace(&mut text, b"\r\n".to_vec());
                template.gaps.push((before.into(), field));
                continue;
            }
            text.extend_from_slice(value);
            template.known.take_flags(field, value.trim_ascii());
            if field == Field::Host {
                let start = text.len() - value.trim_ascii_start().len();
                template.host = (template.gaps.len(), start..start + value.trim_ascii().len());
            }
        }
        template.end = text.into();
        (!template.host.1.is_empty()).then_some(template)
    }

    /// Returns what follows the fields if they match, and adds `Host` and the values in the gaps to `known`.
    #[inline(always)]
    fn strip<'a>(&self, mut input: &'a [u8], known: &mut KnownHeaders<'a>) -> Option<&'a [u8]> {
        let mut around_host = input;
        for (index, (before, field)) in self.gaps.iter().enumerate() {
            let rest = input.strip_prefix(&before[..])?;
            // The next text begins with CRLF, so any other control character leaves the request to the full parser.
            let (value, rest) = rest.split_at(find_below_or(rest, b' ', [0x7f])?);
            known.take(*field, value.trim_ascii()).ok()?;
            input = rest;
            if index < self.host.0 {
                around_host = input;
            }
        }
        let rest = input.strip_prefix(&self.end[..])?;
        known.host = Some(&around_host[self.host.1.clone()]);
        Some(rest)
    }
}

#[cfg(test)]
mod tests;
