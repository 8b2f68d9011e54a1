//! The functions with which a program takes part in each attempt: its token, its headers and its report.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use tokio::time::Instant;

use crate::Error;
use crate::node::{Node, Reply};
use crate::request::Request;

/// The headers that `headers_fn` must not return. With `accept-encoding`, a proxy may compress a value, which the
/// client does not undo. `content-length` and `transfer-encoding` say where a request ends. `idempotency-key` and
/// `x-kv-until` decide whether a write can be repeated safely.
const RESERVED_HEADERS: [&str; 5] =
    ["accept-encoding", "content-length", "idempotency-key", "transfer-encoding", "x-kv-until"];

/// One request to one node, as [`ClientBuilder::on_attempt`](crate::ClientBuilder::on_attempt) reports it. A call may
/// make several, also at the same time.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Attempt<'a> {
    /// The host and port of the node.
    pub node: &'a str,
    /// The path of the request, such as `/get`, or `/ready` for the client's own probes. It never has a key.
    pub path: &'a str,
    /// The time that it has taken, with connecting. That of a watch ends with the head of its response.
    pub duration: Duration,
    /// Why it has failed. An attempt whose caller has left, or that another has beaten, has the code `cancelled`.
    pub error: Option<&'a Error>,
}

#[derive(Clone)]
pub(crate) enum Token {
    Fixed(String),
    Changing(Arc<dyn Fn() -> String + Send + Sync>),
}

type Headers = dyn Fn() -> Vec<(String, String)> + Send + Sync;
type OnAttempt = dyn Fn(Attempt<'_>) + Send + Sync;

#[derive(Clone)]
pub(crate) struct Hooks {
    pub(crate) token: Token,
    pub(crate) headers: Option<Arc<Headers>>,
    pub(crate) on_attempt: Option<Arc<OnAttempt>>,
}

impl Hooks {
    /// Returns what an attempt sends besides the headers of its request. The client's own `accept` and token replace
    /// those from `headers_fn`.
    pub(crate) fn headers(&self) -> Result<HeaderMap, Error> {
        let mut headers = HeaderMap::new();
        for (name, value) in self.headers.iter().flat_map(|extra| extra()) {
            let name = HeaderName::try_from(name).map_err(Error::invalid_argument)?;
            if RESERVED_HEADERS.contains(&name.as_str()) {
                return Err(Error::invalid_argument(format!("only the client may set the header {name}")));
            }
            headers.append(name, HeaderValue::try_from(value).map_err(Error::invalid_argument)?);
        }
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        let authorization = match &self.token {
            Token::Fixed(token) => authorization(token)?,
            Token::Changing(token) => authorization(&token())?,
        };
        if let Some(value) = authorization {
            headers.insert(AUTHORIZATION, value);
        }
        Ok(headers)
    }
}

/// Returns `None` for an empty token.
pub(crate) fn authorization(token: &str) -> Result<Option<HeaderValue>, Error> {
    let token = token.trim();
    if token.is_empty() {
        return Ok(None);
    }
    if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Error::invalid_argument("the token must consist of printable ASCII characters without spaces"));
    }
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(Error::invalid_argument)?;
    value.set_sensitive(true);
    Ok(Some(value))
}

/// Reports an attempt once, also if its future is dropped.
pub(crate) struct Report<'a> {
    /// Is taken by the report.
    on_attempt: Option<&'a OnAttempt>,
    node: &'a str,
    request: &'a Request,
    started_at: Instant,
}

impl<'a> Report<'a> {
    pub(crate) fn begin(node: &'a Node, request: &'a Request) -> Report<'a> {
        Report { on_attempt: node.hooks.on_attempt.as_deref(), node: node.name(), request, started_at: Instant::now() }
    }

    pub(crate) fn finish(mut self, result: &Result<Reply, Error>) {
        self.send(|request| match result {
            Ok(reply) => reply.error(request),
            Err(error) => Some(error.clone()),
        });
    }

    fn send(&mut self, error_of: impl FnOnce(&Request) -> Option<Error>) {
        if let Some(on_attempt) = self.on_attempt.take() {
            let (duration, error) = (self.started_at.elapsed(), error_of(self.request));
            on_attempt(Attempt { node: self.node, path: self.request.path, duration, error: error.as_ref() });
        }
    }
}

impl Drop for Report<'_> {
    fn drop(&mut self) {
        self.send(|request| {
            let message = "the attempt was given up";
            let error = if request.is_write { Error::unknown_outcome(message) } else { Error::unavailable(message) };
            Some(error.with_code("cancelled"))
        });
    }
}
