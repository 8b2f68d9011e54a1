//! The incremental HTTP request parser, which turns the bytes of one connection into requests.
//!
//! ```text
//! input  | head of A | body of A | head of B | hea        next() -> Request A, Request B, NeedMore
//!                                            ^ kept by the caller until more has come
//! ```
//!
//! A request that lies wholly in the input costs no copy and no allocation: everything in [`Request`] borrows. The
//! parser keeps bytes itself only when a body is split by the network, or chunked.
//!
//! Input that arrives byte by byte costs no more than input that arrives at once: the search for the blank line resumes
//! where it stopped, and the fields are parsed only when the head is complete. Each check depends only on earlier
//! bytes, so the result does not depend on how the input was split.
//!
//! Each connection has one parser, owned by its core.

use super::field_cache::FieldCache;
use super::head::{Framing, Head, LINE_BYTES_MAX, RequestLine, is_token, parse_fields, parse_line, reject_overlong};
use super::request::Request;
use super::status::{Reject, Status};
use crate::base::limits::HEAD_BYTES_MAX;
use crate::http::byte_search::find;
use crate::http::chunked::Chunked;

/// A callback that returns the maximum body length for a request head, or `None` if the head alone is reason to refuse
/// the request. It is called at most once per request, before any body byte is consumed, so the request has no body
/// yet.
pub(crate) type BodyLimitFn<'f> = &'f dyn Fn(&Request<'_>) -> Option<usize>;

/// The body of a refused request is read and discarded up to this length, so that the connection can be reused.
pub(crate) const UNWANTED_BODY_BYTES_MAX: usize = 64 << 10;

/// Parser of one connection.
#[derive(Debug, Default)]
pub struct Parser {
    /// How far the unfinished head has been searched, from the start of the next input.
    searched: usize,
    /// Start of the line being searched.
    line_start: usize,
    /// The one CRLF allowed before a request line (RFC 9112 2.2) has been taken.
    blank_taken: bool,
    /// No further request is served, because the client said so (RFC 9112 9.6) or a refused request left its body out:
    /// what follows is dropped unread.
    closed: bool,
    /// See [`Parser::new`].
    short_body_bytes: u32,
    pending: Option<Box<Pending>>,
    rejected: Option<Box<Reject>>,
}

/// What the input holds next. `consumed` bytes of it have been used: do not offer them again.
#[derive(Debug)]
pub enum Next<'a> {
    /// Offer the rest of the input again once more has come behind it.
    NeedMore { consumed: usize },
    /// The caller must send [`CONTINUE`](super::response::CONTINUE), because the client waits for it before sending the
    /// body. Returned once per request.
    Continue { consumed: usize },
    /// A request without `keep_alive` is the last. If a request is refused for its head, and its body is long or held
    /// back, it is returned without the body and as the last of its connection: the client need not send all of it.
    Request { request: Request<'a>, consumed: usize },
    /// The caller must send the error and close the connection. Further calls return the same error without reading
    /// input.
    Reject { reject: Reject },
}

/// What the parser is waiting for, which determines the timeout that applies to the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Between requests.
    Idle,
    /// A head has begun.
    Head,
    /// The head is complete, but the body is not.
    Body,
}

/// A request whose body did not come with its head.
#[derive(Debug)]
struct Pending {
    head: Vec<u8>,
    body: Vec<u8>,
    limit: usize,
    rest: RemainingBody,
    done: bool,
    /// The head was refused: its reason is the answer, whatever the body is.
    unwanted: bool,
    /// An unwanted body was longer than `limit`, and was dropped.
    dropped: bool,
    /// The client wants errors as JSON.
    json: bool,
}

/// What is still to come of a body.
#[derive(Debug)]
enum RemainingBody {
    Length(usize),
    Chunked(Chunked),
}

/// A complete request head in the input.
struct CompleteHead<'a> {
    line: RequestLine<'a>,
    line_bytes: usize,
    head_bytes: usize,
}

impl Parser {
    /// Creates a parser. A body of up to `short_body_bytes` that arrives together with its head is accepted without
    /// calling the [`BodyLimitFn`] callback, which must allow at least that length for any head.
    #[must_use]
    pub(crate) fn new(short_body_bytes: u32) -> Parser {
        Parser { short_body_bytes, ..Parser::default() }
    }

    /// Takes the next request off `input`: the bytes not consumed so far, with new ones behind them. Call it until it
    /// returns `NeedMore` or `Reject`; a request's slices live until the next call.
    pub fn next<'a>(&'a mut self, input: &'a [u8], body_limit: BodyLimitFn<'_>) -> Next<'a> {
        if let Some(&reject) = self.rejected.as_deref() {
            return Next::Reject { reject };
        }
        if self.pending.as_ref().is_some_and(|pending| pending.done) {
            self.pending = None;
        }
        if self.pending.is_some() {
            return self.next_pending(0, input);
        }
        if self.closed {
            return Next::NeedMore { consumed: input.len() };
        }
        let blank_bytes = match self.take_blank(input) {
            Ok(Some(blank_bytes)) => blank_bytes,
            Ok(None) => return Next::NeedMore { consumed: 0 },
            Err(reject) => return self.reject(reject),
        };
        let input = &input[blank_bytes..];
        let found = match self.search(input) {
            Ok(Some(found)) => found,
            Ok(None) => {
                return Next::NeedMore { consumed: blank_bytes };
            }
            Err(reject) => return self.reject(reject),
        };
        self.searched = 0;
        self.line_start = 0;
        self.blank_taken = false;
        let (head_bytes, after) = input.split_at(found.head_bytes);
        match parse_fields(found.line, &head_bytes[found.line_bytes..]) {
            Ok(head) => self.after_head(head, blank_bytes, head_bytes, after, body_limit),
            Err(reject) => self.reject(reject),
        }
    }

    /// Returns the same as [`Parser::next`], but sooner if `cache` knows the header fields.
    #[inline(always)] // Saves a copy of the request.
    pub(crate) fn next_cached<'a>(
        &'a mut self,
        cache: &mut FieldCache,
        input: &'a [u8],
        body_limit: BodyLimitFn<'_>,
    ) -> Next<'a> {
        let has_begun = self.searched > 0 || self.blank_taken || self.pending.is_some();
        if !(has_begun || self.closed || self.rejected.is_some()) {
            if input.is_empty() {
                return Next::NeedMore { consumed: 0 };
            }
            let limited = &input[..input.len().min(HEAD_BYTES_MAX)];
            if let Some(line_end) = find(limited, *b"\n")
                && let Some(line) = limited[..line_end].strip_suffix(b"\r")
                && let Ok(line) = parse_line(line)
                && let Some(head) = cache.parse(line, &limited[line_end + 1..])
            {
                let (head_bytes, after) = input.split_at(line_end + 1 + head.request.fields.len());
                return self.after_head(head, 0, head_bytes, after, body_limit);
            }
        }
        let next = self.next(input, body_limit);
        if let Next::Request { request, .. } = &next {
            cache.learn(request.fields);
        }
        next
    }

    /// Continues after a valid head: reads the body, requests it with 100 Continue, or returns the request without it.
    #[inline(always)]
    fn after_head<'a>(
        &'a mut self,
        mut head: Head<'a>,
        blank_bytes: usize,
        head_bytes: &'a [u8],
        after: &'a [u8],
        body_limit: BodyLimitFn<'_>,
    ) -> Next<'a> {
        self.closed = !head.request.keep_alive;
        let short = after.len().min(self.short_body_bytes as usize) as u64;
        let limit = match head.framing {
            Framing::Length(length) if length <= short => Some(length as usize),
            // With a reference to the original, every request would be built in memory first and then copied.
            _ => body_limit(&head.request.clone()),
        };
        let consumed = blank_bytes + head_bytes.len();
        let hold = head.expects_continue && after.is_empty();
        match (head.framing, limit) {
            (Framing::Length(length), Some(limit)) if length > limit as u64 => self.reject(Reject {
                json: head.request.accept.json,
                ..Reject::new(Status::ContentTooLarge, "body too large")
            }),
            (Framing::Length(length), _) if length <= after.len() as u64 => {
                let length = length as usize;
                head.request.body = &after[..length];
                Next::Request { request: head.request, consumed: consumed + length }
            }
            (framing, None) if hold || framing.is_longer_than(UNWANTED_BODY_BYTES_MAX) => {
                self.closed = true;
                head.request.keep_alive = false;
                Next::Request { request: head.request, consumed }
            }
            (_, limit) => {
                self.pending = Some(Pending::new(&head, head_bytes, limit));
                if hold {
                    return Next::Continue { consumed };
                }
                self.next_pending(consumed, after)
            }
        }
    }

    /// What the connection is waiting for.
    #[must_use]
    pub fn phase(&self) -> Phase {
        match &self.pending {
            Some(pending) if !pending.done => Phase::Body,
            _ if self.searched > 0 => Phase::Head,
            _ => Phase::Idle,
        }
    }

    /// Body bytes received so far of the current request, by which the caller sees whether the body still grows.
    #[must_use]
    pub(crate) fn body_bytes(&self) -> usize {
        self.pending.as_ref().map_or(0, |pending| pending.body.len())
    }

    /// Returns the length of the body in progress: the announced length, the bytes so far if it is chunked, or 0 if
    /// there is none.
    #[must_use]
    pub(crate) fn arriving_bytes(&self) -> usize {
        match &self.pending {
            Some(pending) if !pending.done => match pending.rest {
                RemainingBody::Length(left) => pending.body.len() + left,
                RemainingBody::Chunked(_) => pending.body.len(),
            },
            _ => 0,
        }
    }

    /// Returns the head of the request whose body is arriving or has been rejected. Any other head is in the input.
    pub(crate) fn pending_head(&self) -> Option<&[u8]> {
        self.pending.as_ref().map(|pending| &pending.head[..])
    }

    /// Heap bytes held; zero between requests that came whole.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.pending
            .as_ref()
            .map_or(0, |pending| size_of::<Pending>() + pending.head.capacity() + pending.body.capacity())
    }

    fn reject<'a>(&mut self, reject: Reject) -> Next<'a> {
        self.rejected = Some(Box::new(reject));
        if let Some(pending) = &mut self.pending {
            pending.body = Vec::new();
            pending.done = true;
        }
        Next::Reject { reject }
    }

    /// Length of the CRLF to skip before the request line; `None` while that is not known yet.
    fn take_blank(&mut self, input: &[u8]) -> Result<Option<usize>, Reject> {
        if self.searched > 0 {
            return Ok(Some(0));
        }
        match input {
            [b'\r', b'\n', rest @ ..] if !self.blank_taken => {
                self.blank_taken = true;
                check_first_byte(rest)?;
                Ok(Some(2))
            }
            [b'\r'] if !self.blank_taken => Ok(None),
            input => check_first_byte(input).map(|()| Some(0)),
        }
    }

    /// Searches for the end of the head, and validates each line ending on the way.
    fn search<'a>(&mut self, input: &'a [u8]) -> Result<Option<CompleteHead<'a>>, Reject> {
        let mut line = None;
        while let Some(found) = memchr::memchr(b'\n', input.get(self.searched..).unwrap_or_default()) {
            let line_feed = self.searched + found;
            let end = line_feed + 1;
            if self.line_start == 0 && end > LINE_BYTES_MAX {
                return Err(reject_overlong(&input[..LINE_BYTES_MAX]));
            }
            if end > HEAD_BYTES_MAX {
                break;
            }
            check_blank_line(&input[self.line_start..end], self.line_start)?;
            let Some(text) = input[self.line_start..line_feed].strip_suffix(b"\r") else {
                return Err(Reject::bad("a line must end with CRLF"));
            };
            if self.line_start == 0 {
                line = Some((parse_line(text)?, end));
            } else if text.is_empty() {
                let (line, line_bytes) = match line {
                    Some(line) => line,
                    None => reparse_line(input)?,
                };
                return Ok(Some(CompleteHead { line, line_bytes, head_bytes: end }));
            }
            self.line_start = end;
            self.searched = end;
        }
        if self.line_start == 0 && input.len() >= LINE_BYTES_MAX {
            return Err(reject_overlong(&input[..LINE_BYTES_MAX]));
        }
        if input.len() >= HEAD_BYTES_MAX {
            return Err(Reject::new(Status::FieldsTooLarge, "request head too large"));
        }
        check_blank_line(&input[self.line_start..], self.line_start)?;
        self.searched = input.len();
        Ok(None)
    }

    /// Feeds the pending body; `input` lies `before` bytes into what the caller offered.
    fn next_pending<'a>(&'a mut self, before: usize, input: &[u8]) -> Next<'a> {
        let Some(pending) = &mut self.pending else {
            return Next::NeedMore { consumed: before };
        };
        match pending.feed(input) {
            Err(reject) => {
                let json = pending.json;
                self.reject(Reject { json, ..reject })
            }
            Ok(used) if !pending.done => Next::NeedMore { consumed: before + used },
            Ok(used) => {
                self.closed |= pending.dropped;
                match self.pending.as_ref().map(|pending| pending.request()) {
                    Some(Ok(request)) => Next::Request { request, consumed: before + used },
                    Some(Err(reject)) => Next::Reject { reject },
                    None => Next::NeedMore { consumed: before + used },
                }
            }
        }
    }
}

impl Pending {
    #[inline(always)]
    fn new(head: &Head<'_>, head_bytes: &[u8], limit: Option<usize>) -> Box<Pending> {
        Box::new(Pending {
            head: head_bytes.to_vec(),
            body: Vec::new(),
            limit: limit.unwrap_or(UNWANTED_BODY_BYTES_MAX),
            unwanted: limit.is_none(),
            dropped: false,
            json: head.request.accept.json,
            rest: match head.framing {
                // Checked against the limit, a usize.
                Framing::Length(length) => RemainingBody::Length(length as usize),
                Framing::Chunked => RemainingBody::Chunked(Chunked::new()),
            },
            done: false,
        })
    }

    /// Takes what belongs to the body; returns how much that was.
    fn feed(&mut self, input: &[u8]) -> Result<usize, Reject> {
        match &mut self.rest {
            RemainingBody::Length(left) => {
                let used = input.len().min(*left);
                let total_len = self.body.len() + *left;
                grow(&mut self.body, used, total_len);
                self.body.extend_from_slice(&input[..used]);
                *left -= used;
                self.done = *left == 0;
                Ok(used)
            }
            RemainingBody::Chunked(decoder) => {
                let taken = match decoder.decode(input, &mut self.body, self.limit) {
                    Err(reject) if self.unwanted && reject.status == Status::ContentTooLarge => {
                        self.body = Vec::new();
                        self.dropped = true;
                        self.done = true;
                        return Ok(input.len());
                    }
                    taken => taken?,
                };
                self.done = taken.done;
                Ok(taken.consumed)
            }
        }
    }

    /// Returns the finished request. The already validated head is parsed again, because storing positions from the
    /// first parse would duplicate state.
    fn request(&self) -> Result<Request<'_>, Reject> {
        let (line, line_bytes) = reparse_line(&self.head)?;
        let head = parse_fields(line, &self.head[line_bytes..])?;
        Ok(Request { body: &self.body, keep_alive: head.request.keep_alive && !self.dropped, ..head.request })
    }
}

/// Grows the buffer by doubling, as `Vec` does, but not beyond the full body length. Growth follows the bytes received,
/// never the claimed length.
fn grow(body: &mut Vec<u8>, more: usize, total_len: usize) {
    let needed = body.len() + more;
    if needed > body.capacity() {
        let capacity = needed.max(body.capacity() * 2).min(total_len);
        body.reserve_exact(capacity - body.len());
    }
}

/// Parses the request line again, which an earlier call has validated.
fn reparse_line(head: &[u8]) -> Result<(RequestLine<'_>, usize), Reject> {
    let end = memchr::memchr(b'\n', head).unwrap_or_default();
    let text = head[..end].strip_suffix(b"\r").unwrap_or_default();
    Ok((parse_line(text)?, end + 1))
}

/// Rejects a field line that starts with a CR without LF. This happens at once, because a client that takes the CR for
/// the end of its head would otherwise wait until the head timeout.
fn check_blank_line(line: &[u8], line_start: usize) -> Result<(), Reject> {
    match line {
        [b'\r', next, ..] if line_start > 0 && *next != b'\n' => Err(Reject::bad("bad header field")),
        _ => Ok(()),
    }
}

/// A request begins with a token: what does not (TLS, blank lines, binary) is refused at its first byte
/// instead of at the head deadline.
fn check_first_byte(input: &[u8]) -> Result<(), Reject> {
    match input.first() {
        Some(&byte) if !is_token(byte) => Err(Reject::bad("this is not an HTTP request")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(_: &Request<'_>) -> Option<usize> {
        Some(100)
    }

    #[test]
    fn complete_request_is_borrowed_and_idle_parser_is_small() {
        let mut parser = Parser::default();
        let input = b"GET /get?key=a HTTP/1.1\r\nHost: h\r\n\r\nGET";
        let Next::Request { request, consumed } = parser.next(input, &limit) else { panic!("whole") };
        assert_eq!((request.path, request.query, consumed), (&b"/get"[..], Some(&b"key=a"[..]), 36));
        assert!(std::ptr::eq(request.path.as_ptr(), &raw const input[4]));
        assert_eq!(parser.phase(), Phase::Idle);
        assert!(matches!(parser.next(&input[36..], &limit), Next::NeedMore { consumed: 0 }));
        assert_eq!((parser.phase(), parser.memory_bytes()), (Phase::Head, 0));
        assert!(size_of::<Parser>() <= 72);
    }

    #[test]
    fn a_claimed_length_reserves_nothing() {
        let mut parser = Parser::default();
        let input = b"POST /put HTTP/1.1\r\nHost: h\r\nContent-Length: 60000000\r\n\r\nx";
        let next = parser.next(input, &|_| Some(64 << 20));
        assert!(matches!(next, Next::NeedMore { consumed } if consumed == input.len()));
        assert_eq!((parser.phase(), parser.body_bytes()), (Phase::Body, 1));
        assert!(parser.memory_bytes() < 1000);
    }

    #[test]
    fn a_head_that_is_refused_is_given_out_without_its_body() {
        let head = b"POST /nope HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n";
        let mut parser = Parser::default();
        let next = parser.next(head, &|_| None);
        let Next::Request { request, consumed } = next else { panic!("{next:?}") };
        assert_eq!((request.body, request.keep_alive, consumed), (&b""[..], false, head.len()));
        let rest = b"helloGET / HTTP/1.1\r\nHost: h\r\n\r\n";
        assert!(
            matches!(parser.next(rest, &limit), Next::NeedMore { consumed } if consumed == rest.len()),
            "what follows is dropped unread"
        );
        let total_len = [&head[..], b"hello"].concat();
        let mut parser = Parser::default();
        let next = parser.next(&total_len, &|_| None);
        let Next::Request { request, .. } = next else { panic!("{next:?}") };
        assert!(request.keep_alive && request.body == b"hello", "the body is here: the connection goes on");
    }

    #[test]
    fn a_refused_head_is_given_out_even_if_its_chunks_do_not_end() {
        let head = b"POST /nope HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n";
        let chunk = [b"8000\r\n", &[b'x'; 0x8000][..], b"\r\n"].concat();
        let mut parser = Parser::default();
        let next = parser.next(head, &|_| None);
        assert!(matches!(next, Next::NeedMore { .. }), "{next:?}");
        for _ in 0..2 {
            let next = parser.next(&chunk, &|_| None);
            assert!(matches!(next, Next::NeedMore { consumed } if consumed == chunk.len()));
        }
        let Next::Request { request, consumed } = parser.next(&chunk, &|_| None) else {
            panic!("the reason to refuse it is not its length")
        };
        assert_eq!(
            (request.path, request.body, request.keep_alive, consumed),
            (&b"/nope"[..], &b""[..], false, chunk.len())
        );
        let next = parser.next(&chunk, &|_| None);
        assert!(matches!(next, Next::NeedMore { consumed } if consumed == chunk.len()));
        assert_eq!(parser.memory_bytes(), 0, "what follows is dropped unread");
    }

    #[test]
    fn short_complete_body_skips_the_limit_callback() {
        let input = b"POST /put HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nhi";
        let judged = std::cell::Cell::new(0);
        let body_limit = |_: &Request<'_>| {
            judged.set(judged.get() + 1);
            Some(100)
        };
        for (short, input, times) in [(2, &input[..], 0), (1, &input[..], 1), (2, &input[..input.len() - 1], 1)] {
            judged.set(0);
            Parser::new(short).next(input, &body_limit);
            assert_eq!(judged.get(), times, "{short} {}", input.len());
        }
    }

    #[test]
    fn a_head_that_ends_in_one_cr_too_many_is_refused_at_once() {
        let head = b"GET / HTTP/1.1\r\nHost: h\r\n\r\r\n";
        let mut parser = Parser::default();
        let next = parser.next(head, &limit);
        assert!(matches!(next, Next::Reject { .. }), "{next:?}");
    }

    #[test]
    fn continue_is_said_once_and_only_when_the_body_is_held_back() {
        let head = b"POST /put HTTP/1.1\r\nHost: h\r\nExpect: 100-Continue\r\nContent-Length: 2\r\n\r\n";
        let mut parser = Parser::default();
        assert!(matches!(parser.next(head, &limit), Next::Continue { consumed } if consumed == head.len()));
        assert!(matches!(parser.next(b"", &limit), Next::NeedMore { consumed: 0 }));
        assert!(matches!(parser.next(b"h", &limit), Next::NeedMore { consumed: 1 }));
        let next = parser.next(b"iG", &limit);
        assert!(matches!(next, Next::Request { request, consumed: 1 } if request.body == b"hi"));
        let with_body = [head.as_slice(), b"h"].concat();
        let mut parser = Parser::default();
        assert!(matches!(parser.next(&with_body, &limit), Next::NeedMore { consumed } if consumed == with_body.len()));
        let mut parser = Parser::default();
        let next = parser.next(head, &|_| Some(1));
        assert!(matches!(next, Next::Reject { reject } if reject.status == Status::ContentTooLarge));
        assert!(matches!(parser.next(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n", &limit), Next::Reject { .. }));
    }
}
