//! The released request parser and response encoder, which know neither ranges nor the methods of WebDAV.

use crate::http::date::Date;
use crate::http::request::Method;
use crate::http::server::parser::{self, Phase};
use crate::http::server::request::{self, Accept, FetchSite};
use crate::http::server::response::{self, Stream};
use crate::http::server::status;

/// Converts between a released enum and the product's, which has the same variants and more.
macro_rules! convert {
    ($module:ident::$name:ident: $($variant:ident)+) => {
        impl From<$name> for $module::$name {
            fn from(released: $name) -> Self {
                match released {
                    $($name::$variant => Self::$variant,)+
                }
            }
        }

        impl From<$module::$name> for $name {
            fn from(product: $module::$name) -> Self {
                match product {
                    $($module::$name::$variant => Self::$variant,)+
                    other => unreachable!("no released function produces {other:?}"),
                }
            }
        }
    };
}

convert!(request::Method: Get Head Post Put Delete Options Patch Trace);
convert!(response::ContentType: Text Bytes Json JsonLines Metrics Events Html Script Style Svg);
convert!(status::Status: Ok Accepted NoContent NotModified BadRequest Unauthorized Forbidden NotFound
    MethodNotAllowed RequestTimeout Conflict PreconditionFailed ContentTooLarge UriTooLong
    UnsupportedMediaType ExpectationFailed MisdirectedRequest FieldsTooLarge InternalServerError
    NotImplemented ServiceUnavailable GatewayTimeout VersionNotSupported InsufficientStorage);

/// The status code of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u16)]
pub enum Status {
    Ok = 200,
    Accepted = 202,
    NoContent = 204,
    NotModified = 304,
    BadRequest = 400,
    Unauthorized = 401,
    Forbidden = 403,
    NotFound = 404,
    MethodNotAllowed = 405,
    RequestTimeout = 408,
    Conflict = 409,
    PreconditionFailed = 412,
    ContentTooLarge = 413,
    UriTooLong = 414,
    UnsupportedMediaType = 415,
    ExpectationFailed = 417,
    MisdirectedRequest = 421,
    FieldsTooLarge = 431,
    InternalServerError = 500,
    NotImplemented = 501,
    ServiceUnavailable = 503,
    GatewayTimeout = 504,
    VersionNotSupported = 505,
    InsufficientStorage = 507,
}

impl Status {
    #[must_use]
    pub fn code(self) -> u16 {
        self as u16
    }
}

/// A parse error, after which the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reject {
    pub status: Status,
    pub text: &'static str,
    pub json: bool,
}

impl Reject {
    #[must_use]
    pub const fn new(status: Status, text: &'static str) -> Reject {
        Reject { status, text, json: false }
    }
}

/// A whole request, which borrows from the parser or its input.
#[derive(Clone, Debug)]
pub struct Request<'a> {
    pub method: Method,
    pub path: &'a [u8],
    pub query: Option<&'a [u8]>,
    pub host: Option<&'a [u8]>,
    pub http10: bool,
    pub keep_alive: bool,
    pub accept: Accept,
    pub authorization: Option<&'a [u8]>,
    pub origin: Option<&'a [u8]>,
    pub fetch_site: FetchSite,
    pub after: Option<&'a [u8]>,
    pub is_conditional: bool,
    pub is_encoded: bool,
    pub fields: &'a [u8],
    pub body: &'a [u8],
}

impl<'a> Request<'a> {
    /// True if a web page of another site sent the request.
    #[must_use]
    pub fn is_cross_site(&self) -> bool {
        self.to_product().is_cross_site()
    }

    fn of(request: &request::Request<'a>) -> Request<'a> {
        Request {
            method: request.method.into(),
            path: request.path,
            query: request.query,
            host: request.host,
            http10: request.http10,
            keep_alive: request.keep_alive,
            accept: request.accept,
            authorization: request.authorization,
            origin: request.origin,
            fetch_site: request.fetch_site,
            after: request.after,
            is_conditional: request.is_conditional,
            is_encoded: request.is_encoded,
            fields: request.fields,
            body: request.body,
        }
    }

    fn to_product(&self) -> request::Request<'a> {
        request::Request {
            method: self.method.into(),
            path: self.path,
            query: self.query,
            host: self.host,
            http10: self.http10,
            keep_alive: self.keep_alive,
            accept: self.accept,
            authorization: self.authorization,
            origin: self.origin,
            fetch_site: self.fetch_site,
            after: self.after,
            is_conditional: self.is_conditional,
            is_encoded: self.is_encoded,
            fields: self.fields,
            body: self.body,
            is_from_browser: false,
            has_range: false,
            has_idempotency_key: false,
            has_content_md5: false,
        }
    }
}

/// A callback that returns the maximum body length for a request head, or `None` to refuse the request.
pub type BodyLimitFn<'f> = &'f dyn Fn(&Request<'_>) -> Option<usize>;

/// What the input holds next. The caller must not offer the `consumed` bytes again.
#[derive(Debug)]
pub enum Next<'a> {
    NeedMore { consumed: usize },
    Continue { consumed: usize },
    Request { request: Request<'a>, consumed: usize },
    Reject { reject: Reject },
}

/// The request parser of one connection.
#[derive(Debug)]
pub struct Parser(parser::Parser);

impl Default for Parser {
    fn default() -> Parser {
        Parser::new(0)
    }
}

impl Parser {
    /// Creates a parser that does not ask for the limit of a body of up to `short_body_bytes` that comes with its head.
    #[must_use]
    pub fn new(short_body_bytes: u32) -> Parser {
        Parser(parser::Parser::new(short_body_bytes).without_webdav())
    }

    /// Takes the next request off `input`.
    pub fn next<'a>(&'a mut self, input: &'a [u8], body_limit: BodyLimitFn<'_>) -> Next<'a> {
        match self.0.next(input, &|head| body_limit(&Request::of(head))) {
            parser::Next::NeedMore { consumed } => Next::NeedMore { consumed },
            parser::Next::Continue { consumed } => Next::Continue { consumed },
            parser::Next::Request { request, consumed } => Next::Request { request: Request::of(&request), consumed },
            parser::Next::Reject { reject } => {
                Next::Reject { reject: Reject { json: reject.json, ..Reject::new(reject.status.into(), reject.text) } }
            }
        }
    }

    #[must_use]
    pub fn phase(&self) -> Phase {
        self.0.phase()
    }

    #[must_use]
    pub fn body_bytes(&self) -> usize {
        self.0.body_bytes()
    }

    #[must_use]
    pub fn arriving_bytes(&self) -> usize {
        self.0.arriving_bytes()
    }

    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}

/// The media type of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentType {
    Text,
    Bytes,
    Json,
    JsonLines,
    Metrics,
    Events,
    Html,
    Script,
    Style,
    Svg,
}

/// The properties of a request that determine the framing of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    pub keep_alive: bool,
    pub http10: bool,
    pub head_only: bool,
    pub cors: Option<&'static str>,
}

impl Frame {
    /// The framing of the last response on a connection whose request could not be parsed.
    pub const CLOSE: Frame = Frame::from_product(response::Frame::CLOSE);

    #[must_use]
    pub fn of(request: &Request<'_>) -> Frame {
        Frame::from_product(response::Frame::of(&request.to_product()))
    }

    /// Appends a whole response.
    pub fn answer(
        self,
        out: &mut Vec<u8>,
        date: &Date,
        status: Status,
        kind: ContentType,
        extra: &[(&str, &[u8])],
        body: &[u8],
    ) {
        self.to_product().answer(out, date, status.into(), kind.into(), extra, body);
    }

    /// Appends an error as text with a line end.
    pub fn error(self, out: &mut Vec<u8>, date: &Date, status: Status, extra: &[(&str, &[u8])], text: &str) {
        self.to_product().error(out, date, status.into(), extra, text);
    }

    /// Starts a response of unknown length.
    #[must_use]
    pub fn start(
        self,
        out: &mut Vec<u8>,
        date: &Date,
        status: Status,
        kind: ContentType,
        extra: &[(&str, &[u8])],
    ) -> Stream {
        self.to_product().start(out, date, status.into(), kind.into(), extra)
    }

    const fn from_product(frame: response::Frame) -> Frame {
        Frame { keep_alive: frame.keep_alive, http10: frame.http10, head_only: frame.head_only, cors: frame.cors }
    }

    fn to_product(self) -> response::Frame {
        response::Frame { keep_alive: self.keep_alive, http10: self.http10, head_only: self.head_only, cors: self.cors }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_parser_refuses_webdav_at_the_request_line() {
        for method in ["PROPFIND", "LOCK", "UNLOCK"] {
            let mut parser = Parser::default();
            let line = format!("{method} / HTTP/1.1\r\n");
            let next = parser.next(line.as_bytes(), &|_| None);
            assert!(matches!(next, Next::Reject { reject } if reject.status.code() == 501), "{next:?}");
        }
    }
}
