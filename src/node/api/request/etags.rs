//! Pure. Parses the entity tags in `If-Match`, `If-None-Match` and `If-Range` (RFC 9110 13.1). The tags of kvstore are
//! versions in double quotes.

use super::routes::BYTES_PATH;
use crate::base::condition::Condition;
use crate::base::record::Entry;
use crate::base::version::Version;
use crate::http::fields;
use crate::http::server::range::ByteRange;
use crate::http::server::request::{Method, Request};
use crate::node::api::response::encode::{ResponseOptions, Tag};
use crate::node::api::response::error::ApiError;

pub(in crate::node::api) const IF_MATCH: &str = "If-Match";
pub(in crate::node::api) const IF_NONE_MATCH: &str = "If-None-Match";
const IF_RANGE: &str = "If-Range";

/// What Caddy and Apache append to a tag when they compress a response.
const CODING_SUFFIXES: [&[u8]; 4] = [b"-gzip", b"-br", b"-zstd", b"-deflate"];

const MALFORMED: &str = "If-Match of a write is * or a list of at least one ETag, each with its double quotes";
const CHANGED_BY_PROXY: &str = "a proxy that compresses responses has probably changed this ETag (W/ or a suffix like -gzip), \
     so it can never match; put X-KV-Version in double quotes to get one ETag that can, or pass it as if=";

/// One element of a list of tags.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Element {
    Any,
    Ours(Version),
    /// A weak tag (`W/"…"`), with its version if it contains one.
    Weak(Option<Version>),
    /// A version with one of the [`CODING_SUFFIXES`].
    Suffixed,
    /// A well-formed tag that is not a version.
    Foreign,
    Empty,
    Malformed,
}

impl Element {
    fn parse(text: &[u8]) -> Element {
        let weak = text.strip_prefix(b"W/");
        let quoted = weak.unwrap_or(text).strip_prefix(b"\"");
        let inner = quoted.and_then(|rest| rest.strip_suffix(b"\""));
        match (text, inner.filter(|inner| !inner.contains(&b'"'))) {
            (b"", _) => Element::Empty,
            (b"*", _) => Element::Any,
            (_, None) => Element::Malformed,
            (_, Some(inner)) if weak.is_some() => Element::Weak(Version::parse(inner)),
            (_, Some(inner)) if has_coding_suffix(inner) => Element::Suffixed,
            (_, Some(inner)) => Version::parse(inner).map_or(Element::Foreign, Element::Ours),
        }
    }

    /// Returns the version that this element matches in the header `name` of a read. Only `If-None-Match` accepts weak
    /// tags.
    fn version(self, name: &str) -> Option<Version> {
        match self {
            Element::Ours(version) => Some(version),
            Element::Weak(version) if name == IF_NONE_MATCH => version,
            _ => None,
        }
    }
}

fn has_coding_suffix(tag: &[u8]) -> bool {
    let mut stripped = CODING_SUFFIXES.iter().filter_map(|suffix| tag.strip_suffix(*suffix));
    stripped.any(|version| Version::parse(version).is_some())
}

/// Returns the elements of all header lines with this name. Commas inside quotes do not separate elements, because a
/// foreign tag may contain one.
fn elements<'a>(fields: &'a [u8], name: &'a str) -> impl Iterator<Item = Element> + 'a {
    let texts = fields::values(fields, name).flat_map(|list| {
        let mut is_quoted = false;
        list.split(move |&byte| {
            is_quoted ^= byte == b'"';
            byte == b',' && !is_quoted
        })
    });
    texts.map(|text| Element::parse(text.trim_ascii()))
}

/// The highest tag in the header `name` of a read, if there is such a header. [`TagLists`] has the others.
pub(in crate::node::api) fn highest(fields: &[u8], name: &str) -> Option<Tag> {
    let tags = elements(fields, name).map(|element| match element {
        Element::Any => Tag::Any,
        _ => Tag::Version(element.version(name).unwrap_or(Version::ZERO)),
    });
    tags.max()
}

/// Returns the range of a `GET` below `/kv/`. Other requests ignore `Range`.
fn requested_range(request: &Request<'_>) -> Option<ByteRange> {
    let applies = request.has_range && request.method == Method::Get && request.path.starts_with(BYTES_PATH);
    applies.then(|| ByteRange::of(request.fields))?
}

/// Returns the range of a read, unless it depends on `If-Range`. [`TagLists`] has it in that case.
pub(in crate::node::api) fn unconditional_range(request: &Request<'_>) -> Option<ByteRange> {
    requested_range(request).filter(|_| elements(request.fields, IF_RANGE).next().is_none())
}

/// Returns the range of a read with the version in its `If-Range`. A date or a weak tag never matches.
fn conditional_range(request: &Request<'_>) -> Option<(ByteRange, Version)> {
    let range = requested_range(request)?;
    let mut tags = elements(request.fields, IF_RANGE);
    match (tags.next(), tags.next()) {
        (Some(Element::Ours(version)), None) => Some((range, version)),
        _ => None,
    }
}

/// The versions in the conditional headers of a read. They are kept separately because [`ResponseOptions`] holds only
/// one version each from `If-Match` and `If-None-Match`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TagLists {
    if_match: Vec<Version>,
    if_none_match: Vec<Version>,
    if_range: Option<(ByteRange, Version)>,
}

impl TagLists {
    /// Returns `None` unless a header names several versions, or `If-Range` names one.
    pub(super) fn of(request: &Request<'_>) -> Option<Box<TagLists>> {
        let fields = request.fields;
        let if_range = conditional_range(request);
        let versions = |name| elements(fields, name).filter_map(move |tag| tag.version(name));
        let has_several = |name| versions(name).nth(1).is_some();
        (has_several(IF_MATCH) || has_several(IF_NONE_MATCH) || if_range.is_some()).then(|| {
            Box::new(TagLists {
                if_match: versions(IF_MATCH).collect(),
                if_none_match: versions(IF_NONE_MATCH).collect(),
                if_range,
            })
        })
    }

    /// Makes each condition of `options` name the version that was found, if its list has that version. Adds the range
    /// if `If-Range` names that version.
    pub(in crate::node::api) fn select(&self, options: ResponseOptions, found: Option<Entry<'_>>) -> ResponseOptions {
        let found = found.map(|entry| entry.client_view(0).0.version);
        let listed = |list: &[Version]| found.filter(|version| list.contains(version)).map(Tag::Version);
        let if_range = self.if_range.filter(|(_, version)| found == Some(*version));
        ResponseOptions {
            range: if_range.map(|(range, _)| range).or(options.range),
            if_match: listed(&self.if_match).or(options.if_match),
            if_none_match: listed(&self.if_none_match).or(options.if_none_match),
            ..options
        }
    }
}

/// The condition in the `If-Match` of a write, and all accepted versions if there are several.
///
/// A tag that a proxy has changed gets `400`, because after a `412` the client would read the same tag again and retry
/// forever.
pub(super) fn if_match_of_write(fields: &[u8]) -> Result<Option<(Condition, Vec<Version>)>, ApiError> {
    let mut list: Vec<Element> = elements(fields, IF_MATCH).collect();
    if list.is_empty() {
        return Ok(None);
    }
    list.retain(|element| *element != Element::Empty);
    match list[..] {
        [] => return Err(ApiError::BadCondition(MALFORMED)),
        [Element::Any] => return Ok(Some((Condition::Present, Vec::new()))),
        _ => {}
    }
    let mut versions = Vec::new();
    for element in list {
        match element {
            Element::Ours(version) => versions.push(version),
            Element::Foreign => {}
            Element::Weak(_) | Element::Suffixed => {
                return Err(ApiError::BadCondition(CHANGED_BY_PROXY));
            }
            Element::Any | Element::Empty | Element::Malformed => {
                return Err(ApiError::BadCondition(MALFORMED));
            }
        }
    }
    let highest = versions.iter().max().copied().unwrap_or(Version::IMPOSSIBLE);
    if versions.len() == 1 {
        versions.clear();
    }
    Ok(Some((Condition::Is(highest), versions)))
}
