//! Strict parsing and validation of the request line and the header fields.
//!
//! The line is parsed here: one pass finds its parts and checks every byte. The fields go through httparse, which
//! already refuses folded lines, spaces around names, bare CR and control bytes. It would tolerate a bare LF, but the
//! parser has refused that before the bytes come here.

use super::request::{Accept, FetchSite, Method, Request};
use super::status::{Reject, Status};
use crate::base::limits::{HEADER_FIELDS_MAX, TARGET_BYTES_MAX};
use crate::http::byte_search::{find, find_below_or};
use crate::http::fields::has_own_prefix;

/// The maximum length of a request line: the longest target, plus the method, the version, two spaces and CRLF. The
/// error for a longer line is chosen from its start alone.
pub(crate) const LINE_BYTES_MAX: usize = TARGET_BYTES_MAX + 32;

const UNKNOWN_METHOD: Reject = Reject::new(Status::NotImplemented, "unknown method (methods are upper case)");

/// How the end of the body is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// Exactly this many bytes; zero without any length field.
    Length(u64),
    Chunked,
}

impl Framing {
    /// Whether the body is known to be longer.
    pub(crate) fn is_longer_than(self, bytes: usize) -> bool {
        matches!(self, Framing::Length(length) if length > bytes as u64)
    }
}

/// A whole head. `request.body` is still empty.
#[derive(Debug)]
pub(crate) struct Head<'a> {
    pub(crate) request: Request<'a>,
    pub(crate) framing: Framing,
    pub(crate) expects_continue: bool,
}

/// A request line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestLine<'a> {
    pub(super) method: Method,
    path: &'a [u8],
    query: Option<&'a [u8]>,
    authority: Option<&'a [u8]>,
    http10: bool,
}

/// Parses and validates a request line, given without its CRLF.
#[inline(always)] // Keeps the parts of the line in registers.
pub(crate) fn parse_line(line: &[u8]) -> Result<RequestLine<'_>, Reject> {
    const SHAPE: Reject = Reject::bad("bad request line; expected: METHOD SP target SP HTTP/1.1");
    let (rest, version) = line.split_last_chunk::<8>().ok_or(SHAPE)?;
    let rest = rest.strip_suffix(b" ").ok_or(SHAPE)?;
    let space = find(rest, *b" ").ok_or(SHAPE)?;
    let name = &rest[..space];
    let target = &rest[space + 1..];
    let method = parse_method(name);
    if method.is_err() && (name.is_empty() || !name.iter().copied().all(is_token)) {
        return Err(SHAPE);
    }
    let http10 = match version {
        // A pattern would compare byte by byte.
        _ if version == b"HTTP/1.1" => false,
        b"HTTP/1.0" => true,
        [b'H', b'T', b'T', b'P', b'/', major, b'.', minor] if major.is_ascii_digit() && minor.is_ascii_digit() => {
            match major {
                // A higher minor version speaks 1.1 to us (RFC 9110 2.5).
                b'1' => false,
                b'0' => return Err(SHAPE),
                _ => {
                    return Err(Reject::new(Status::VersionNotSupported, "this server speaks HTTP/1.1"));
                }
            }
        }
        _ => return Err(SHAPE),
    };
    if target.len() > TARGET_BYTES_MAX {
        return Err(Reject::new(Status::UriTooLong, "request target too long"));
    }
    // The method first: CONNECT has a target of its own form.
    let method = method?;
    match parse_target(target)? {
        Target::Asterisk if method != Method::Options => Err(Reject::bad("the target * is for OPTIONS only")),
        Target::Asterisk => Ok(RequestLine { method, path: b"*", query: None, authority: None, http10 }),
        Target::Path { path, query, authority } => Ok(RequestLine { method, path, query, authority, http10 }),
    }
}

/// Chooses the error for a request line of more than [`LINE_BYTES_MAX`] bytes from its first bytes.
pub(crate) fn reject_overlong(start: &[u8]) -> Reject {
    let method = start.split(|&byte| byte == b' ').next().unwrap_or_default();
    if method.is_empty() || !method.iter().copied().all(is_token) {
        return Reject::bad("bad request line");
    }
    match parse_method(method) {
        Ok(_) => Reject::new(Status::UriTooLong, "request target too long"),
        Err(reject) => reject,
    }
}

#[inline(always)]
pub(super) fn parse_method(name: &[u8]) -> Result<Method, Reject> {
    Ok(match name {
        b"GET" => Method::Get,
        b"HEAD" => Method::Head,
        b"POST" => Method::Post,
        b"PUT" => Method::Put,
        b"DELETE" => Method::Delete,
        b"OPTIONS" => Method::Options,
        b"PATCH" => Method::Patch,
        b"TRACE" => Method::Trace,
        b"PROPFIND" => Method::Propfind,
        b"LOCK" => Method::Lock,
        b"UNLOCK" => Method::Unlock,
        _ => return Err(UNKNOWN_METHOD),
    })
}

/// What a request line points at.
enum Target<'a> {
    Asterisk,
    Path { path: &'a [u8], query: Option<&'a [u8]>, authority: Option<&'a [u8]> },
}

#[inline(always)]
fn parse_target(target: &[u8]) -> Result<Target<'_>, Reject> {
    const FORM: Reject = Reject::bad("the request target must be a path or an http:// address");
    // Bytes above ASCII pass: curl and hey send what was typed, and that may be a key with an umlaut.
    if let Some(at) = find_below_or(target, b'!', [b'#', 0x7f]) {
        return Err(Reject::bad(match target[at] {
            b'#' => "a request target has no fragment",
            _ => "raw space or control character in the request target; percent-encode it",
        }));
    }
    let first = find(target, *b"?%");
    let percent = first.is_some_and(|at| target[at] == b'%');
    let question = if percent { find(target, *b"?") } else { first };
    let (path, query) = match question {
        Some(at) => (&target[..at], Some(&target[at + 1..])),
        None => (target, None),
    };
    if percent && !has_valid_percent_encoding(path) {
        return Err(Reject::bad("bad percent-encoding in the path"));
    }
    match path.first() {
        Some(b'/') => Ok(Target::Path { path, query, authority: None }),
        Some(b'*') if target == b"*" => Ok(Target::Asterisk),
        _ => {
            let (scheme, rest) = path.split_at_checked(7).ok_or(FORM)?;
            if !scheme.eq_ignore_ascii_case(b"http://") {
                return Err(FORM);
            }
            let slash = rest.iter().position(|&byte| byte == b'/').unwrap_or(rest.len());
            let (authority, path) = rest.split_at(slash);
            if authority.is_empty() || !is_host(authority) {
                return Err(Reject::bad("bad host in the request target"));
            }
            let path = if path.is_empty() { b"/" } else { path };
            Ok(Target::Path { path, query, authority: Some(authority) })
        }
    }
}

fn has_valid_percent_encoding(path: &[u8]) -> bool {
    path.split(|&byte| byte == b'%')
        .skip(1)
        .all(|rest| matches!(rest, [a, b, ..] if a.is_ascii_hexdigit() && b.is_ascii_hexdigit()))
}

/// Parses and validates the header fields. `fields` begins after the request line and ends with the blank line.
pub(crate) fn parse_fields<'a>(line: RequestLine<'a>, fields: &'a [u8]) -> Result<Head<'a>, Reject> {
    // Real requests have a handful: clearing room for a hundred would cost more than parsing them.
    let mut few = [httparse::EMPTY_HEADER; 16];
    let mut many;
    let parsed = match httparse::parse_headers(fields, &mut few) {
        Err(httparse::Error::TooManyHeaders) => {
            many = [httparse::EMPTY_HEADER; HEADER_FIELDS_MAX];
            httparse::parse_headers(fields, &mut many)
        }
        parsed => parsed,
    };
    match parsed {
        Ok(httparse::Status::Complete((len, headers))) if len == fields.len() => {
            let mut seen = KnownHeaders::default();
            for header in headers {
                seen.take(Field::of(header.name.as_bytes()), header.value)?;
            }
            seen.check_host(&line)?;
            seen.finish(line, fields)
        }
        Ok(_) => Err(Reject::bad("bad header field")),
        Err(httparse::Error::TooManyHeaders) => Err(Reject::new(Status::FieldsTooLarge, "too many header fields")),
        Err(_) => Err(Reject::bad("bad header field")),
    }
}

/// What the name of a header field means to the parser.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    Accept,
    After,
    Authorization,
    /// A field that describes the client, such as `User-Agent`.
    ClientDescription,
    Condition,
    Connection,
    ContentEncoding,
    ContentLength,
    ContentMd5,
    ContentType,
    Expect,
    FetchDest,
    FetchMode,
    FetchSite,
    Host,
    IdempotencyKey,
    Origin,
    /// Any other field whose name begins with `X-KV-`.
    Own,
    Range,
    /// `X-Request-Id` or `traceparent`.
    RequestId,
    TransferEncoding,
    Other,
}

impl Field {
    #[inline]
    pub(super) fn of(name: &[u8]) -> Field {
        // The length leaves a few candidates at most, so an unknown field is cheap.
        let is = |known: &[u8]| name.eq_ignore_ascii_case(known);
        match name.len() {
            4 if is(b"host") => Field::Host,
            5 if is(b"range") => Field::Range,
            6 if is(b"accept") => Field::Accept,
            6 if is(b"origin") => Field::Origin,
            6 if is(b"expect") => Field::Expect,
            8 if is(b"if-match") => Field::Condition,
            10 if is(b"user-agent") => Field::ClientDescription,
            10 if is(b"connection") => Field::Connection,
            10 if is(b"x-kv-after") => Field::After,
            11 if is(b"content-md5") => Field::ContentMd5,
            11 if is(b"traceparent") => Field::RequestId,
            12 if is(b"content-type") => Field::ContentType,
            12 if is(b"x-request-id") => Field::RequestId,
            13 if is(b"authorization") => Field::Authorization,
            13 if is(b"if-none-match") || is(b"content-range") => Field::Condition,
            14 if is(b"content-length") => Field::ContentLength,
            14 if is(b"sec-fetch-site") => Field::FetchSite,
            14 if is(b"sec-fetch-mode") => Field::FetchMode,
            14 if is(b"sec-fetch-dest") => Field::FetchDest,
            15 if is(b"accept-encoding") => Field::ClientDescription,
            15 if is(b"idempotency-key") => Field::IdempotencyKey,
            16 if is(b"content-encoding") => Field::ContentEncoding,
            17 if is(b"transfer-encoding") => Field::TransferEncoding,
            19 if is(b"if-unmodified-since") => Field::Condition,
            _ if has_own_prefix(name) => Field::Own,
            _ => Field::Other,
        }
    }

    /// True if the value is no secret, and a client rarely changes it.
    pub(super) fn is_constant(self) -> bool {
        matches!(self, Field::Accept | Field::ClientDescription | Field::Connection | Field::ContentType | Field::Host)
    }
}

/// The fields we act on, while they are collected.
#[derive(Clone, Copy, Default)]
pub(super) struct KnownHeaders<'a> {
    pub(super) host: Option<&'a [u8]>,
    content_length: Option<&'a [u8]>,
    transfer_encoding: Option<&'a [u8]>,
    content_type: Option<&'a [u8]>,
    authorization: Option<&'a [u8]>,
    origin: Option<&'a [u8]>,
    fetch_site: Option<&'a [u8]>,
    fetch_mode: Option<&'a [u8]>,
    fetch_dest: Option<&'a [u8]>,
    after: Option<&'a [u8]>,
    accept: Accept,
    is_from_browser: bool,
    is_conditional: bool,
    is_encoded: bool,
    has_range: bool,
    has_request_id: bool,
    has_idempotency_key: bool,
    has_checked_fields: bool,
    close: bool,
    keep_alive: bool,
    expects_continue: bool,
    expects_other: bool,
}

impl<'a> KnownHeaders<'a> {
    pub(super) fn take(&mut self, field: Field, value: &'a [u8]) -> Result<(), Reject> {
        let single = match field {
            Field::After => {
                self.has_checked_fields = true;
                &mut self.after
            }
            Field::Authorization => &mut self.authorization,
            Field::ContentLength => &mut self.content_length,
            Field::ContentType => &mut self.content_type,
            Field::FetchDest => &mut self.fetch_dest,
            Field::FetchMode => &mut self.fetch_mode,
            Field::FetchSite => &mut self.fetch_site,
            Field::Host => &mut self.host,
            Field::Origin => &mut self.origin,
            Field::TransferEncoding => &mut self.transfer_encoding,
            _ => {
                self.take_flags(field, value);
                return Ok(());
            }
        };
        match single.replace(value) {
            None => Ok(()),
            Some(_) => Err(Reject::bad("a header field that may appear only once appears twice")),
        }
    }

    /// Takes a field that may be repeated, and whose value is not kept. Ignores all others.
    pub(super) fn take_flags(&mut self, field: Field, value: &[u8]) {
        // An empty list asks for nothing. Some clients send an empty `Expect` to get rid of their default.
        let members = value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii);
        let mut members = members.filter(|member| !member.is_empty());
        match field {
            Field::Accept => self.accept.add(value),
            Field::ClientDescription => self.is_from_browser |= value.starts_with(b"Mozilla/"),
            Field::Condition => self.is_conditional = true,
            Field::Connection => {
                for option in members {
                    self.close |= option.eq_ignore_ascii_case(b"close");
                    self.keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
                }
            }
            Field::ContentEncoding => {
                self.is_encoded |= members.any(|coding| !coding.eq_ignore_ascii_case(b"identity"));
            }
            Field::ContentMd5 | Field::Own => self.has_checked_fields = true,
            Field::Expect => {
                for member in members {
                    let known = member.eq_ignore_ascii_case(b"100-continue");
                    self.expects_continue |= known;
                    self.expects_other |= !known;
                }
            }
            Field::IdempotencyKey => {
                self.has_idempotency_key = true;
                self.has_checked_fields = true;
            }
            Field::Range => self.has_range = true,
            Field::RequestId => self.has_request_id = true,
            _ => {}
        }
    }

    fn check_host(&self, line: &RequestLine<'_>) -> Result<(), Reject> {
        match self.host {
            None if !line.http10 => Err(Reject::bad("missing Host")),
            // An empty Host is for targets without an authority (RFC 9112 3.2).
            Some(b"") if line.authority.is_some() => Err(Reject::bad("empty Host")),
            Some(host) if !host.is_empty() && !is_host(host) => Err(Reject::bad("bad Host")),
            _ => Ok(()),
        }
    }

    /// Returns the head, whose `Host` must have been checked. `fields` is the text of all its fields.
    #[inline(always)] // Lets the head be built where it is used.
    pub(super) fn finish(&self, line: RequestLine<'a>, fields: &'a [u8]) -> Result<Head<'a>, Reject> {
        let framing = self.framing(line.http10)?;
        // HTTP/1.0 knows no Expect (RFC 9110 10.1.1: ignore it).
        if self.expects_other && !line.http10 {
            return Err(Reject::new(Status::ExpectationFailed, "the only supported expectation is 100-continue"));
        }
        Ok(Head {
            framing,
            expects_continue: self.expects_continue && !line.http10,
            request: Request {
                method: line.method,
                path: line.path,
                query: line.query,
                host: line.authority.or(self.host),
                http10: line.http10,
                keep_alive: !self.close && (!line.http10 || self.keep_alive),
                accept: self.accept,
                authorization: self.authorization,
                origin: self.origin,
                fetch_site: match (self.fetch_site, self.fetch_mode, self.fetch_dest) {
                    (None, ..) => FetchSite::Absent,
                    (Some(b"same-origin" | b"none"), ..) => FetchSite::Own,
                    (_, Some(b"navigate"), Some(b"document")) => FetchSite::Link,
                    _ => FetchSite::Other,
                },
                is_from_browser: self.is_from_browser,
                after: self.after,
                is_conditional: self.is_conditional,
                is_encoded: self.is_encoded,
                has_range: self.has_range,
                has_request_id: self.has_request_id,
                has_idempotency_key: self.has_idempotency_key,
                has_checked_fields: self.has_checked_fields,
                fields,
                body: b"",
            },
        })
    }

    /// Determines the body framing by RFC 9112 6.3, taking the strict choice wherever the RFC says MAY.
    #[inline(always)]
    fn framing(&self, http10: bool) -> Result<Framing, Reject> {
        match (self.transfer_encoding, self.content_length) {
            (None, None) => Ok(Framing::Length(0)),
            (None, Some(length)) => parse_length(length).map(Framing::Length),
            (Some(_), Some(_)) => Err(Reject::bad("both Content-Length and Transfer-Encoding")),
            (Some(_), None) if http10 => Err(Reject::bad("Transfer-Encoding in HTTP/1.0")),
            (Some(coding), None) if coding.eq_ignore_ascii_case(b"chunked") => Ok(Framing::Chunked),
            (Some(coding), None) => Err(reject_coding(coding)),
        }
    }
}

/// `1*DIGIT`; leading zeros are allowed by the grammar and change nothing.
fn parse_length(value: &[u8]) -> Result<u64, Reject> {
    if value.is_empty() || !value.iter().all(u8::is_ascii_digit) {
        return Err(Reject::bad("bad Content-Length"));
    }
    value
        .iter()
        .try_fold(0u64, |length, digit| length.checked_mul(10)?.checked_add(u64::from(digit - b'0')))
        .ok_or(Reject::new(Status::ContentTooLarge, "body too large"))
}

/// Refuses any coding but a lone `chunked`. If `chunked` is not the last one, or comes twice, the length cannot be
/// known: 400.
fn reject_coding(value: &[u8]) -> Reject {
    let mut codings = value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii);
    codings.next_back();
    if value.is_empty() || codings.any(|coding| coding.eq_ignore_ascii_case(b"chunked")) {
        return Reject::bad("bad Transfer-Encoding");
    }
    Reject::new(Status::NotImplemented, "the only supported transfer coding is chunked")
}

/// `name`, `1.2.3.4` or `[v6]`, and an optional `:port`. Stricter than the URI grammar, whose sub-delims (`,` `;` `=`
/// ...) appear in no name this server could have.
fn is_host(value: &[u8]) -> bool {
    let port = match value.strip_prefix(b"[") {
        Some(rest) => {
            let Some(end) = rest.iter().position(|&byte| byte == b']') else {
                return false;
            };
            let v6 = |byte: &u8| byte.is_ascii_hexdigit() || matches!(byte, b':' | b'.');
            if end == 0 || !rest[..end].iter().all(v6) {
                return false;
            }
            &rest[end + 1..]
        }
        None => {
            let name = |byte: &u8| HOST_NAME_BYTES[usize::from(*byte)];
            let end = value.iter().position(|byte| !name(byte)).unwrap_or(value.len());
            if end == 0 {
                return false;
            }
            &value[end..]
        }
    };
    match port.strip_prefix(b":") {
        Some(digits) => digits.len() <= 5 && digits.iter().all(u8::is_ascii_digit),
        None => port.is_empty(),
    }
}

/// `tchar` of RFC 9110 5.6.2.
pub(crate) fn is_token(byte: u8) -> bool {
    TOKEN_BYTES[usize::from(byte)]
}

static TOKEN_BYTES: [bool; 256] = alphanumeric_and(b"!#$%&'*+-.^_`|~");
static HOST_NAME_BYTES: [bool; 256] = alphanumeric_and(b"-._~%");

/// Returns a table that is true for ASCII letters and digits, and for `others`. One lookup in such a table takes half
/// as many instructions as comparing the byte with ranges.
const fn alphanumeric_and(mut others: &[u8]) -> [bool; 256] {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < table.len() {
        table[byte] = (byte as u8).is_ascii_alphanumeric();
        byte += 1;
    }
    while let [other, rest @ ..] = others {
        table[*other as usize] = true;
        others = rest;
    }
    table
}
