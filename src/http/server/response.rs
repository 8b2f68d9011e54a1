//! Serializes HTTP responses into the caller's buffer.
//!
//! ```text
//! HTTP/1.1 200 OK            status::Status
//! Content-Type: ...          Kind
//! Server, nosniff, Date      date::Date
//! Connection: ...            only when it is not what the version implies
//! Access-Control-...         only to pages of a listed origin
//! <extra lines>
//! Content-Length: 11         or Transfer-Encoding: chunked, or neither (1.0 stream, 204, 304)
//!
//! <body>                     not for HEAD
//! ```
//!
//! The status line says 1.1 to 1.0 clients as well (RFC 9110 2.5). No byte of a request reaches a header unfiltered:
//! control and non-ASCII bytes in extra values become `?`.

use super::request::{Method, Request};
use super::status::Status;
use crate::http::date::Date;

/// The interim answer that lets a client send the body it holds back.
pub(crate) const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The properties of a request that determine the framing of its response. It is small, because it is kept while the
/// request is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    pub keep_alive: bool,
    pub http10: bool,
    /// HEAD: every header as for GET, no body.
    pub head_only: bool,
    /// Header fields, as whole lines, for a page of another site that may read the answer.
    pub cors: Option<&'static str>,
}

impl Frame {
    #[must_use]
    pub fn of(request: &Request<'_>) -> Frame {
        Frame {
            keep_alive: request.keep_alive,
            http10: request.http10,
            head_only: request.method == Method::Head,
            cors: None,
        }
    }

    /// The framing of the last response on a connection whose request could not be parsed.
    pub(crate) const CLOSE: Frame = Frame { keep_alive: false, http10: false, head_only: false, cors: None };

    /// Appends a whole answer. `extra`: further fields; the names are ours, the values may come from anywhere.
    pub fn answer(
        self,
        out: &mut Vec<u8>,
        date: &Date,
        status: Status,
        kind: ContentType,
        extra: &[(&str, &[u8])],
        body: &[u8],
    ) {
        self.begin_answer(out, date, status, kind);
        put_fields(out, extra);
        self.end_answer(out, status, body);
    }

    /// Appends the rest of an answer after its last field.
    #[inline(always)]
    pub(crate) fn end_answer(self, out: &mut Vec<u8>, status: Status, body: &[u8]) {
        if !status.has_body() {
            out.extend_from_slice(b"\r\n");
            return;
        }
        out.extend_from_slice(b"Content-Length: ");
        put_decimal(out, body.len() as u64);
        out.extend_from_slice(b"\r\n\r\n");
        if !self.head_only {
            out.extend_from_slice(body);
        }
    }

    /// Starts an answer of unknown length. For HTTP/1.0 it ends with the connection, so the caller must close that.
    #[must_use]
    pub(crate) fn start(
        mut self,
        out: &mut Vec<u8>,
        date: &Date,
        status: Status,
        kind: ContentType,
        extra: &[(&str, &[u8])],
    ) -> Stream {
        let chunked = !self.http10;
        self.keep_alive &= chunked;
        self.begin_answer(out, date, status, kind);
        put_fields(out, extra);
        if chunked {
            out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        out.extend_from_slice(b"\r\n");
        Stream { chunked, frame: self }
    }

    /// Appends the status line and the common fields. The caller adds its own, and calls [`Frame::end_answer`].
    #[inline(always)] // Text of a constant length is copied without a call.
    pub(crate) fn begin_answer(self, out: &mut Vec<u8>, date: &Date, status: Status, kind: ContentType) {
        out.reserve(256);
        out.extend_from_slice(status.line().as_bytes());
        if status.has_body() {
            out.extend_from_slice(kind.line());
        }
        out.extend_from_slice(date.lines());
        match (self.http10, self.keep_alive) {
            (false, true) => {}
            (true, true) => out.extend_from_slice(b"Connection: keep-alive\r\n"),
            (_, false) => out.extend_from_slice(b"Connection: close\r\n"),
        }
        if let Some(cors) = self.cors {
            out.extend_from_slice(cors.as_bytes());
        }
    }
}

/// A streamed response. If it is dropped without [`Stream::end`], the caller must close the connection, which tells the
/// client that the response is incomplete.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stream {
    chunked: bool,
    frame: Frame,
}

impl Stream {
    pub(crate) fn piece(self, out: &mut Vec<u8>, piece: &[u8]) {
        // An empty chunk would be the end.
        if self.frame.head_only || piece.is_empty() {
            return;
        }
        if self.chunked {
            put_hex(out, piece.len() as u64);
            out.extend_from_slice(b"\r\n");
        }
        out.extend_from_slice(piece);
        if self.chunked {
            out.extend_from_slice(b"\r\n");
        }
    }

    pub(crate) fn end(self, out: &mut Vec<u8>) {
        if self.chunked && !self.frame.head_only {
            out.extend_from_slice(b"0\r\n\r\n");
        }
    }
}

/// Media type of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentType {
    Text,
    Bytes,
    Json,
    /// One JSON value in each line.
    JsonLines,
    /// Prometheus refuses a page whose type differs in one byte.
    Metrics,
    Xml,
    /// Server-sent events.
    Events,
    /// `Html`, `Script`, `Style` and `Svg` are only for built-in files. A browser executes them, so stored values never
    /// get these types.
    Html,
    Script,
    Style,
    Svg,
}

impl ContentType {
    #[inline]
    fn line(self) -> &'static [u8] {
        match self {
            ContentType::Text => b"Content-Type: text/plain; charset=utf-8\r\n",
            ContentType::Bytes => b"Content-Type: application/octet-stream\r\n",
            ContentType::Json => b"Content-Type: application/json\r\n",
            ContentType::JsonLines => b"Content-Type: application/x-ndjson\r\n",
            ContentType::Xml => b"Content-Type: application/xml; charset=utf-8\r\n",
            ContentType::Events => b"Content-Type: text/event-stream\r\n",
            ContentType::Html => b"Content-Type: text/html; charset=utf-8\r\n",
            ContentType::Script => b"Content-Type: text/javascript; charset=utf-8\r\n",
            ContentType::Style => b"Content-Type: text/css; charset=utf-8\r\n",
            ContentType::Svg => b"Content-Type: image/svg+xml\r\n",
            ContentType::Metrics => b"Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n",
        }
    }
}

/// Appends header fields, with `?` in place of the control and non-ASCII bytes of their values.
pub(crate) fn put_fields(out: &mut Vec<u8>, fields: &[(&str, &[u8])]) {
    let printable = |&byte: &u8| {
        if matches!(byte, 0x20..=0x7e) { byte } else { b'?' }
    };
    for (name, value) in fields {
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b": ");
        out.extend(value.iter().map(printable));
        out.extend_from_slice(b"\r\n");
    }
}

/// Written by hand: `write!` costs more than all the rest of a small answer.
#[inline(always)]
pub(crate) fn put_decimal(out: &mut Vec<u8>, value: u64) {
    let digit = |place: u32| b'0' + (value as u32 / place % 10) as u8;
    match value {
        0..10 => out.push(digit(1)),
        10..100 => out.extend_from_slice(&[digit(10), digit(1)]),
        100..1000 => out.extend_from_slice(&[digit(100), digit(10), digit(1)]),
        _ => put_long_decimal(out, value),
    }
}

fn put_long_decimal(out: &mut Vec<u8>, mut value: u64) {
    let mut digits = [0; 20];
    let mut start = digits.len();
    for slot in digits.iter_mut().rev() {
        *slot = b'0' + (value % 10) as u8;
        start -= 1;
        value /= 10;
        if value == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[start..]);
}

fn put_hex(out: &mut Vec<u8>, value: u64) {
    let digits = (64 - (value | 1).leading_zeros()).div_ceil(4);
    for digit_index in (0..digits).rev() {
        out.push(b"0123456789abcdef"[(value >> (4 * digit_index) & 15) as usize]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP: Frame = Frame { keep_alive: true, http10: false, head_only: false, cors: None };
    const COMMON: &str = "Server: kvstore\r\nX-Content-Type-Options: nosniff\r\nCache-Control: no-cache\r\nDate: Thu, 01 Jan 1970 00:00:00 GMT\r\n";

    fn text(fill: impl FnOnce(&mut Vec<u8>, &Date)) -> String {
        let mut out = Vec::new();
        fill(&mut out, &Date::new(0));
        String::from_utf8(out).expect("ascii").replace(COMMON, "<common>\r\n")
    }

    #[test]
    fn a_line_break_is_replaced_at_every_position_of_a_field_value() {
        for (length, at) in (1..50).flat_map(|length| (0..length).map(move |at| (length, at))) {
            let with = |byte| [vec![b'a'; at], vec![byte], vec![b'~'; length - at - 1]].concat();
            for (byte, expected) in [(b'\n', b'?'), (0x7f, b'?'), (0x80, b'?'), (b' ', b' ')] {
                let mut out = Vec::new();
                put_fields(&mut out, &[("A", &with(byte))]);
                assert_eq!(out, [b"A: ", &with(expected)[..], b"\r\n"].concat());
            }
        }
    }

    #[test]
    fn complete_responses() {
        let ok = |frame: Frame| text(|out, date| frame.answer(out, date, Status::Ok, ContentType::Text, &[], b"hi"));
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\n<common>\r\n";
        assert_eq!(ok(KEEP), format!("{head}Content-Length: 2\r\n\r\nhi"));
        assert_eq!(ok(Frame { head_only: true, ..KEEP }), format!("{head}Content-Length: 2\r\n\r\n"));
        assert_eq!(
            ok(Frame { http10: true, ..KEEP }),
            format!("{head}Connection: keep-alive\r\nContent-Length: 2\r\n\r\nhi")
        );
        assert_eq!(ok(Frame::CLOSE), format!("{head}Connection: close\r\nContent-Length: 2\r\n\r\nhi"));
        let none =
            text(|out, date| KEEP.answer(out, date, Status::NoContent, ContentType::Text, &[("Allow", b"GET")], b""));
        assert_eq!(none, "HTTP/1.1 204 No Content\r\n<common>\r\nAllow: GET\r\n\r\n");
    }

    #[test]
    fn extra_values_cannot_start_a_line() {
        let out = text(|out, date| {
            KEEP.answer(out, date, Status::Ok, ContentType::Json, &[("X-Kv-Next", b"a\r\nSet-Cookie: b\xff")], b"")
        });
        assert!(out.contains("\r\nX-Kv-Next: a??Set-Cookie: b?\r\n"), "{out}");
    }

    #[test]
    fn streams() {
        let stream = |frame: Frame| {
            text(|out, date| {
                let stream = frame.start(out, date, Status::Ok, ContentType::Json, &[]);
                stream.piece(out, b"");
                stream.piece(out, &[b'x'; 26]);
                stream.end(out);
            })
        };
        let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n<common>\r\n";
        let body = "x".repeat(26);
        assert_eq!(stream(KEEP), format!("{head}Transfer-Encoding: chunked\r\n\r\n1a\r\n{body}\r\n0\r\n\r\n"));
        assert_eq!(stream(Frame { http10: true, ..KEEP }), format!("{head}Connection: close\r\n\r\n{body}"));
        assert_eq!(stream(Frame { head_only: true, ..KEEP }), format!("{head}Transfer-Encoding: chunked\r\n\r\n"));
    }

    #[test]
    fn numbers_are_spelled_as_format_would() {
        for value in [0, 1, 9, 10, 15, 16, 99, 100, 255, 256, 65_535, 1 << 32, u64::MAX] {
            let mut decimal = Vec::new();
            let mut hex = Vec::new();
            put_decimal(&mut decimal, value);
            put_hex(&mut hex, value);
            assert_eq!(decimal, value.to_string().as_bytes());
            assert_eq!(hex, format!("{value:x}").as_bytes());
        }
    }
}
