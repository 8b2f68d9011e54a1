//! The HTTP client codec, which writes requests and parses responses. It is used by connecting peers, tests, the
//! simulator and the load generator.
//!
//! A response that is complete in the input is borrowed from it. The parser is stricter than a browser, because it
//! talks only to kvstore: a response that kvstore would not send is an error.

use std::mem::MaybeUninit;
use std::sync::LazyLock;

use memchr::memmem::Finder;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::Method;
use super::chunked::Chunked;
use super::fields;
use super::server::response::put_decimal;
use crate::base::limits::HEAD_BYTES_MAX;

/// The most header fields that a response may have.
const RESPONSE_FIELDS_MAX: usize = 64;

static END_OF_HEAD: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\r\n\r\n"));

/// Appends one request. `target` must be encoded already; `fields` are further header fields. A body is sent
/// with its length; `None` sends no length, as curl does for a POST without data.
pub(crate) fn request(
    out: &mut Vec<u8>,
    method: Method,
    target: &str,
    host: &str,
    fields: &[(&str, &str)],
    body: Option<&[u8]>,
) {
    for part in [method.name(), " ", target, " HTTP/1.1\r\nHost: ", host, "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
    for (name, value) in fields {
        for part in [name, ": ", value, "\r\n"] {
            out.extend_from_slice(part.as_bytes());
        }
    }
    if let Some(body) = body {
        out.extend_from_slice(b"Content-Length: ");
        put_decimal(out, body.len() as u64);
        out.extend_from_slice(b"\r\n");
    }
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(body.unwrap_or_default());
}

/// Appends `text`, encoded so that the server's query decoder gives it back.
pub(crate) fn put_query_value(out: &mut String, text: &[u8]) {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':').remove(b'/');
    out.extend(percent_encode(text, ESCAPED));
}

/// An incremental parser for the responses of one connection.
#[derive(Debug)]
pub(crate) struct ResponseParser {
    body_bytes_max: usize,
    /// How far an unfinished head has been searched.
    searched: usize,
    pending: Option<Pending>,
}

/// The result of one parsing step. The first `consumed` bytes of the input must not be passed again.
#[derive(Debug)]
pub(crate) enum ParsedResponse<'a> {
    NeedMore {
        consumed: usize,
    },
    /// 100 Continue: the body may be sent.
    Interim {
        consumed: usize,
    },
    Answer {
        answer: Answer<'a>,
        consumed: usize,
    },
    /// This is not an answer of our server; close the connection.
    Bad {
        text: &'static str,
    },
}

/// A parsed HTTP response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer<'a> {
    pub status: u16,
    /// Whether another request may follow on this connection.
    pub keep_alive: bool,
    pub body: &'a [u8],
    fields: &'a [u8],
}

/// A response without its body, and the fields that say where the body ends.
struct Head<'a> {
    answer: Answer<'a>,
    transfer_encoding: Option<&'a [u8]>,
    content_length: Option<&'a [u8]>,
}

#[derive(Debug)]
struct Pending {
    head: Vec<u8>,
    body: Vec<u8>,
    rest: RemainingBody,
    done: bool,
}

#[derive(Debug)]
enum RemainingBody {
    Length(usize),
    Chunked(Chunked),
    UntilClose,
}

impl<'a> Answer<'a> {
    /// The first field of this name, in any case.
    #[must_use]
    pub(crate) fn field(&self, name: &str) -> Option<&'a [u8]> {
        fields::values(self.fields, name).next()
    }

    /// The header fields as they came, with the blank line.
    #[must_use]
    pub(crate) fn fields(&self) -> &'a [u8] {
        self.fields
    }

    /// Parses a whole head.
    fn parse(head: &'a [u8]) -> Result<Answer<'a>, &'static str> {
        Head::parse(head).map(|head| head.answer)
    }
}

impl<'a> Head<'a> {
    fn parse(head: &'a [u8]) -> Result<Head<'a>, &'static str> {
        let mut headers = [MaybeUninit::uninit(); RESPONSE_FIELDS_MAX];
        let mut parsed = httparse::Response::new(&mut []);
        let result =
            httparse::ParserConfig::default().parse_response_with_uninit_headers(&mut parsed, head, &mut headers);
        let is_complete = result.is_ok_and(|status| status.is_complete());
        let (Some(status), Some(version), true) = (parsed.code, parsed.version, is_complete) else {
            return Err("bad head of an answer");
        };
        let field = |name: &str| {
            let found = parsed.headers.iter().find(|field| field.name.eq_ignore_ascii_case(name));
            found.map(|field| field.value)
        };
        let has_option = |name: &str| {
            let mut options = field("connection").unwrap_or_default().split(|&byte| byte == b',');
            options.any(|option| option.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
        };
        let keep_alive = !has_option("close") && (version == 1 || has_option("keep-alive"));
        let line_bytes = memchr::memchr(b'\n', head).map_or(head.len(), |at| at + 1);
        Ok(Head {
            answer: Answer { status, keep_alive, body: b"", fields: &head[line_bytes..] },
            transfer_encoding: field("transfer-encoding"),
            content_length: field("content-length"),
        })
    }

    /// How the body ends, by RFC 9112 6.3 for answers; `to` is the method of the request.
    fn rest(&self, to: Method, body_bytes_max: usize) -> Result<RemainingBody, &'static str> {
        if to == Method::Head || matches!(self.answer.status, 100..200 | 204 | 304) {
            return Ok(RemainingBody::Length(0));
        }
        match (self.transfer_encoding, self.content_length) {
            (Some(coding), None) if coding.eq_ignore_ascii_case(b"chunked") => {
                Ok(RemainingBody::Chunked(Chunked::new()))
            }
            (Some(_), _) => Err("bad Transfer-Encoding of an answer"),
            (None, None) => Ok(RemainingBody::UntilClose),
            (None, Some(length)) => std::str::from_utf8(length)
                .ok()
                .and_then(|length| length.parse::<usize>().ok())
                .filter(|&length| length <= body_bytes_max)
                .map(RemainingBody::Length)
                .ok_or("bad or too large Content-Length of an answer"),
        }
    }
}

impl ResponseParser {
    #[must_use]
    pub(crate) fn new(body_bytes_max: usize) -> ResponseParser {
        ResponseParser { body_bytes_max, searched: 0, pending: None }
    }

    /// Takes the next answer off `input`; `to` is the method of the oldest unanswered request.
    pub(crate) fn next<'a>(&'a mut self, input: &'a [u8], to: Method) -> ParsedResponse<'a> {
        if self.pending.as_ref().is_some_and(|pending| pending.done) {
            self.pending = None;
        }
        if self.pending.is_some() {
            return self.next_pending(0, input);
        }
        let from = self.searched.saturating_sub(3).min(input.len());
        let Some(found) = END_OF_HEAD.find(&input[from..]) else {
            // Fail early, because a server of another protocol may send nothing more until it receives data.
            if !input.iter().zip(b"HTTP/").all(|(found, expected)| found == expected) {
                return ParsedResponse::Bad { text: "bad head of an answer" };
            }
            if input.len() > HEAD_BYTES_MAX {
                return ParsedResponse::Bad { text: "head of an answer too large" };
            }
            self.searched = input.len();
            return ParsedResponse::NeedMore { consumed: 0 };
        };
        self.searched = 0;
        let (head, after) = input.split_at(from + found + 4);
        let parsed = Head::parse(head).and_then(|head| Ok((head.answer, head.rest(to, self.body_bytes_max)?)));
        match parsed {
            Err(text) => ParsedResponse::Bad { text },
            // After a 101 the connection speaks something else: no other answer follows.
            Ok((answer, _)) if answer.status < 200 && answer.status != 101 => {
                ParsedResponse::Interim { consumed: head.len() }
            }
            Ok((answer, RemainingBody::Length(length))) if length <= after.len() => ParsedResponse::Answer {
                answer: Answer { body: &after[..length], ..answer },
                consumed: head.len() + length,
            },
            Ok((_, rest)) => {
                self.pending = Some(Pending { head: head.to_vec(), body: Vec::new(), rest, done: false });
                self.next_pending(head.len(), after)
            }
        }
    }

    /// Takes the whole lines out of an answer of JSON lines that is still arriving, and may never end.
    pub(crate) fn take_lines(&mut self) -> Vec<u8> {
        self.take_lines_of(b"application/x-ndjson")
    }

    /// Like [`ResponseParser::take_lines`], for a server that gives its lines another content type.
    pub(crate) fn take_lines_of(&mut self, content_type: &[u8]) -> Vec<u8> {
        let has_lines = |head: Answer<'_>| head.status == 200 && head.field("content-type") == Some(content_type);
        let pending = self
            .pending
            .as_mut()
            .filter(|response| !response.done && Answer::parse(&response.head).is_ok_and(has_lines));
        let Some((last, body)) =
            pending.and_then(|response| Some((memchr::memrchr(b'\n', &response.body)?, &mut response.body)))
        else {
            return Vec::new();
        };
        let rest = body.split_off(last + 1);
        std::mem::replace(body, rest)
    }

    /// Takes what has arrived of a successful download that is still under way.
    pub(crate) fn take_download(&mut self) -> Vec<u8> {
        let is_download =
            |head: Answer<'_>| head.status == 200 && head.field("content-type") == Some(b"application/octet-stream");
        match &mut self.pending {
            Some(response) if !response.done && Answer::parse(&response.head).is_ok_and(is_download) => {
                std::mem::take(&mut response.body)
            }
            _ => Vec::new(),
        }
    }

    /// Called when the server has closed: returns the answer that ends with the connection, if one was under way.
    pub(crate) fn closed(&mut self) -> Option<Answer<'_>> {
        let pending = self.pending.as_mut().filter(|pending| matches!(pending.rest, RemainingBody::UntilClose))?;
        pending.done = true;
        Answer::parse(&pending.head).ok().map(|answer| Answer { keep_alive: false, body: &pending.body, ..answer })
    }

    fn next_pending<'a>(&'a mut self, before: usize, input: &[u8]) -> ParsedResponse<'a> {
        let body_bytes_max = self.body_bytes_max;
        let Some(pending) = &mut self.pending else {
            return ParsedResponse::NeedMore { consumed: before };
        };
        let consumed = match pending.feed(input, body_bytes_max) {
            Ok(used) => before + used,
            Err(text) => return ParsedResponse::Bad { text },
        };
        if !pending.done {
            return ParsedResponse::NeedMore { consumed };
        }
        match Answer::parse(&pending.head) {
            Ok(answer) => ParsedResponse::Answer { answer: Answer { body: &pending.body, ..answer }, consumed },
            Err(text) => ParsedResponse::Bad { text },
        }
    }
}

impl Pending {
    fn feed(&mut self, input: &[u8], body_bytes_max: usize) -> Result<usize, &'static str> {
        match &mut self.rest {
            RemainingBody::Length(left) => {
                let used = input.len().min(*left);
                self.body.extend_from_slice(&input[..used]);
                *left -= used;
                self.done = *left == 0;
                Ok(used)
            }
            RemainingBody::Chunked(decoder) => {
                let taken = decoder.decode(input, &mut self.body, body_bytes_max).map_err(|reject| reject.text)?;
                self.done = taken.done;
                Ok(taken.consumed)
            }
            RemainingBody::UntilClose if self.body.len() + input.len() > body_bytes_max => {
                Err("body of an answer too large")
            }
            RemainingBody::UntilClose => {
                self.body.extend_from_slice(input);
                Ok(input.len())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::date::Date;
    use crate::http::query;
    use crate::http::server::parser::{Next, Parser};
    use crate::http::server::response::{CONTINUE, ContentType, Frame};
    use crate::http::server::status::Status;

    const KEEP: Frame = Frame { keep_alive: true, http10: false, head_only: false, cors: None };

    /// Returns all that the client reads from these bytes, cut into pieces of `step`; `|` marks the end of input.
    fn replay(bytes: &[u8], step: usize, to: &[Method]) -> String {
        let mut answers = ResponseParser::new(1000);
        let mut to = to.iter();
        let mut expected = to.next();
        let mut out = String::new();
        let mut kept = Vec::new();
        for piece in bytes.chunks(step) {
            kept.extend_from_slice(piece);
            let mut at = 0;
            while let Some(&method) = expected {
                match answers.next(&kept[at..], method) {
                    ParsedResponse::NeedMore { consumed } => {
                        at += consumed;
                        break;
                    }
                    ParsedResponse::Interim { consumed } => {
                        at += consumed;
                        out.push_str("interim ");
                    }
                    ParsedResponse::Answer { answer, consumed } => {
                        at += consumed;
                        out.push_str(&shown(&answer));
                        expected = to.next();
                    }
                    ParsedResponse::Bad { text } => return format!("{out}{text}"),
                }
            }
            kept.drain(..at);
        }
        out.push('|');
        if let Some(answer) = answers.closed() {
            out.push_str(&shown(&answer));
        }
        out
    }

    fn shown(answer: &Answer<'_>) -> String {
        let close = if answer.keep_alive { "" } else { " close" };
        format!("{} {}{close}; ", answer.status, answer.body.escape_ascii())
    }

    #[test]
    fn our_own_answers_are_read_back() {
        let mut out = CONTINUE.to_vec();
        let date = Date::new(0);
        KEEP.answer(&mut out, &date, Status::Ok, ContentType::Text, &[("X-Kv-Next", b"a")], b"hello");
        Frame { head_only: true, ..KEEP }.answer(&mut out, &date, Status::Ok, ContentType::Text, &[], b"gone");
        KEEP.answer(&mut out, &date, Status::NoContent, ContentType::Text, &[], b"");
        let stream = KEEP.start(&mut out, &date, Status::Ok, ContentType::Json, &[]);
        stream.piece(&mut out, b"{\"a\":");
        stream.piece(&mut out, b"1}");
        stream.end(&mut out);
        let stream = Frame { http10: true, ..KEEP }.start(&mut out, &date, Status::Ok, ContentType::Json, &[]);
        stream.piece(&mut out, b"to the end");
        let to = [Method::Get, Method::Head, Method::Options, Method::Get, Method::Get];
        for step in [1, 2, 3, 7, 100, out.len()] {
            assert_eq!(
                replay(&out, step, &to),
                "interim 200 hello; 200 ; 204 ; 200 {\\\"a\\\":1}; |200 to the end close; ",
                "by {step}"
            );
        }
        let mut answers = ResponseParser::new(100);
        let ParsedResponse::Answer { answer, .. } = answers.next(&out[CONTINUE.len()..], Method::Get) else {
            panic!("whole")
        };
        assert_eq!(answer.field("x-kv-NEXT"), Some(&b"a"[..]));
        assert_eq!(answer.field("X-Kv"), None);
    }

    #[test]
    fn framing_fields_are_read_in_any_case_and_without_blanks() {
        for (bytes, expected) in [
            ("HTTP/1.1 200 OK\r\nCONTENT-length:\t 1 \t\r\nconnection: x, Close\r\n\r\na", "200 a close; |"),
            ("HTTP/1.0 200 OK\r\nContent-Length:1\r\nConnection: Keep-Alive \r\n\r\na", "200 a; |"),
            ("HTTP/1.1 200 OK\r\ntransfer-encoding: Chunked \r\n\r\n1\r\na\r\n0\r\n\r\n", "200 a; |"),
        ] {
            assert_eq!(replay(bytes.as_bytes(), bytes.len(), &[Method::Get]), expected);
        }
    }

    #[test]
    fn malformed_responses_are_rejected() {
        for (bytes, text) in [
            ("HTTP/1.1 2000 OK\r\n\r\n", "bad head of an answer"),
            ("ICY 200 OK\r\n\r\n", "bad head of an answer"),
            ("SSH-2.0-x\r\n", "bad head of an answer"),
            ("HTTP/1.1 200 OK\r\nContent-Length: 1001\r\n\r\n", "bad or too large Content-Length of an answer"),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n", "bad Transfer-Encoding of an answer"),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n", "bad chunk size"),
        ] {
            for step in [1, bytes.len()] {
                assert_eq!(replay(bytes.as_bytes(), step, &[Method::Get]), text, "{bytes:?}");
            }
        }
        let upgrade = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n";
        assert_eq!(replay(upgrade.as_bytes(), 4, &[Method::Get]), "101 ; |");
        let cut = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhell";
        assert_eq!(replay(cut.as_bytes(), 4, &[Method::Get]), "|", "a cut answer is no answer");
    }

    #[test]
    fn our_parser_reads_our_requests() {
        let mut target = "/get?key=".to_owned();
        let key: Vec<u8> = (0..=255).collect();
        put_query_value(&mut target, &key);
        let mut out = Vec::new();
        request(&mut out, Method::Post, &target, "h:1", &[("Accept", "application/json")], Some(b"hi"));
        request(&mut out, Method::Delete, "/", "h:1", &[], None);
        let mut parser = Parser::default();
        let Next::Request { request, consumed } = parser.next(&out, &|_| Some(2)) else { panic!("whole") };
        assert_eq!(query::get(request.query, "key").expect("encoded").as_deref(), Some(key.as_slice()));
        assert_eq!((request.method, request.body, request.accept.json), (Method::Post, &b"hi"[..], true));
        let next = parser.next(&out[consumed..], &|_| Some(0));
        assert!(matches!(next, Next::Request { request, .. } if request.method == Method::Delete));
    }
}
