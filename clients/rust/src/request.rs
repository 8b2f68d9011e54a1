//! A request that can be sent to any node, and its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::CONTENT_LENGTH;
use hyper::{HeaderMap, Method};

use crate::Error;
use crate::repeats::Repeats;

#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    pub(crate) path: &'static str,
    /// Follows the path, if that is `/kv/`.
    pub(crate) path_key: String,
    query: BTreeMap<&'static str, String>,
    body: Bytes,
    pub(crate) is_write: bool,
    pub(crate) idempotency_key: Option<String>,
    /// Is set for a write that may be sent again, even if an attempt may have been applied.
    pub(crate) repeats: Option<Arc<Repeats>>,
    /// The keys for which a node makes this request wait behind other transactions and conditional writes.
    pub(crate) locked_keys: BTreeSet<String>,
}

impl Request {
    pub(crate) fn read(path: &'static str) -> Request {
        Request { path, ..Request::default() }
    }

    pub(crate) fn write(path: &'static str) -> Request {
        Request { path, is_write: true, ..Request::default() }
    }

    pub(crate) fn probe() -> Request {
        Request::read("/ready")
    }

    pub(crate) fn is_probe(&self) -> bool {
        self.path == "/ready"
    }

    pub(crate) fn is_watch(&self) -> bool {
        self.path == "/watch"
    }

    pub(crate) fn is_transaction(&self) -> bool {
        self.path == "/txn"
    }

    /// Sets a parameter of the query, or replaces it.
    pub(crate) fn set(&mut self, name: &'static str, value: impl ToString) {
        self.query.insert(name, value.to_string());
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl ToString) -> Request {
        self.set(name, value);
        self
    }

    /// Returns true for a put that a node treats as a conditional write.
    pub(crate) fn is_conditional(&self) -> bool {
        self.query.contains_key("if") || self.query.get("ttl").is_some_and(|ttl| ttl == "keep")
    }

    /// Returns true for an increment, a conditional write, a transaction that writes, and a write with a key.
    pub(crate) fn needs_receipt(&self) -> bool {
        self.is_write && (!self.locked_keys.is_empty() || self.path == "/incr" || self.idempotency_key.is_some())
    }

    pub(crate) fn with_body(mut self, body: impl Into<Bytes>) -> Request {
        self.body = body.into();
        self
    }

    /// Adds the request's own headers to those that it is given.
    pub(crate) fn to_http(&self, mut headers: HeaderMap) -> Result<hyper::Request<Full<Bytes>>, Error> {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.query).finish();
        let mut http = hyper::Request::builder().uri(format!("{}{}?{query}", self.path, self.path_key));
        if self.is_write || !self.body.is_empty() {
            // hyper leaves out a length of 0, which some proxies require of a POST.
            headers.insert(CONTENT_LENGTH, self.body.len().into());
            http = http.method(Method::POST);
        }
        if let Some(key) = &self.idempotency_key {
            headers.insert("idempotency-key", key.try_into().map_err(Error::invalid_argument)?);
        }
        let mut http = http.body(Full::new(self.body.clone())).map_err(Error::invalid_argument)?;
        *http.headers_mut() = headers;
        Ok(http)
    }
}

pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(crate) fn seconds(&self, name: &str) -> Option<Duration> {
        let seconds: u32 = self.header(name)?.parse().ok()?;
        Some(Duration::from_secs(seconds.into()))
    }

    pub(crate) fn version(&self) -> Result<String, Error> {
        let version = self.header("x-kv-version").ok_or_else(|| Error::decode("the answer has no X-KV-Version"))?;
        Ok(version.to_owned())
    }
}
