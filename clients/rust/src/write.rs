//! The writes and their options.
//!
//! A `200` without the expected result may not have come from a node, so the outcome is then unknown.

use std::time::SystemTime;

use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::future::BoxFuture;
use serde_json::json;

use crate::options::encode_time;
use crate::request::Request;
use crate::{Client, Condition, Error, Item, Ttl, transaction};

/// From this size on, a value is sent as it is, because base64 would cost more than the rest of the call.
const LARGE_VALUE_BYTES: usize = 4096;

/// A call of [`Client::put`], which is sent when it is awaited.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing unless it is awaited"]
pub struct Put {
    client: Client,
    request: Request,
    key: String,
    /// The body, or the reason why the value could not be serialized.
    body: Result<Vec<u8>, Error>,
}

impl Put {
    pub(crate) fn new(client: &Client, key: &str, value: Result<impl AsRef<[u8]>, Error>) -> Self {
        let mut request = client.write("/put");
        let body = value.map(|value| match value.as_ref() {
            large if large.len() >= LARGE_VALUE_BYTES && is_safe_in_path(key) => {
                (request.path, request.path_key) = ("/kv/", key.to_owned());
                large.to_vec()
            }
            other => put_body(key, other),
        });
        Self { client: client.clone(), request, key: key.to_owned(), body }
    }

    /// Applies the write only if the condition is true.
    pub fn condition(mut self, condition: Condition) -> Self {
        self.request.set("if", condition.encode());
        self
    }

    /// Sets the time to live. A put without one removes an earlier expiry.
    pub fn ttl(mut self, ttl: impl Into<Ttl>) -> Self {
        self.request.set("ttl", ttl.into().encode());
        self
    }

    /// Lets the write take effect once, even if you call it again within a day, as after [`Error::UnknownOutcome`].
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.request.idempotency_key = Some(key.into());
        self
    }
}

impl IntoFuture for Put {
    type Output = Result<String, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut request = self.request;
            if request.is_conditional() {
                request.locked_keys.insert(self.key);
            }
            let request = request.with_body(self.body?);
            let answer = self.client.send(&request).await?;
            answer.version().map_err(Error::unknown_outcome)
        })
    }
}

/// A proxy may rewrite a path with other characters, empty segments, or segments of dots.
fn is_safe_in_path(key: &str) -> bool {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    key.split('/')
        .all(|segment| segment.starts_with(is_word) && segment.chars().all(|c| is_word(c) || ".:-".contains(c)))
}

/// Encodes the value in place. `serde_json` would copy it several times, and search it for bytes to escape.
pub(crate) fn put_body(key: &str, value: &[u8]) -> Vec<u8> {
    let mut body = format!(r#"{{"key":{},"base64":""#, json!(key)).into_bytes();
    let (start, tail) = (body.len(), br#""}"#);
    let length = value.len().div_ceil(3) * 4;
    body.resize(start + length + tail.len(), 0);
    BASE64_STANDARD.encode_slice(value, &mut body[start..]).expect("the body has room for the value");
    body[start + length..].copy_from_slice(tail);
    body
}

/// A call of [`Client::delete`], which is sent when it is awaited.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing unless it is awaited"]
pub struct Delete {
    client: Client,
    request: Request,
    key: String,
}

impl Delete {
    pub(crate) fn new(client: &Client, key: &str) -> Self {
        let request = client.write("/delete").with("key", key);
        Self { client: client.clone(), request, key: key.to_owned() }
    }

    /// Applies the write only if the condition is true.
    pub fn condition(mut self, condition: Condition) -> Self {
        self.request.locked_keys.insert(self.key.clone());
        self.request.set("if", condition.encode());
        self
    }

    /// Lets the write take effect once, even if you call it again within a day, as after [`Error::UnknownOutcome`].
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.request.idempotency_key = Some(key.into());
        self
    }
}

impl IntoFuture for Delete {
    type Output = Result<(), Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.client.send(&self.request).await?;
            Ok(())
        })
    }
}

/// A call of [`Client::batch`], which is sent when it is awaited.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing unless it is awaited"]
pub struct Batch {
    client: Client,
    request: Request,
    items: Vec<Item>,
}

impl Batch {
    pub(crate) fn new(client: &Client, items: Vec<Item>) -> Self {
        let request = client.write("/batch");
        Self { client: client.clone(), request, items }
    }

    /// Sets the time to live of the values that have none of their own.
    pub fn ttl(mut self, ttl: impl Into<Ttl>) -> Self {
        self.request.set("ttl", ttl.into().encode());
        self
    }

    /// Sets the time at which the values expire, instead of a time to live. A time in the past deletes them.
    pub fn ends(mut self, time: SystemTime) -> Self {
        self.request.set("ends", encode_time(time));
        self
    }
}

impl IntoFuture for Batch {
    type Output = Result<(), Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            for item in &self.items {
                item.check_for_batch()?;
            }
            let request = self.request.with_body(transaction::encode(self.items)?);
            self.client.send(&request).await?;
            Ok(())
        })
    }
}

/// A call of [`Client::incr`], which is sent when it is awaited.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing unless it is awaited"]
pub struct Incr {
    client: Client,
    request: Request,
}

impl Incr {
    pub(crate) fn new(client: &Client, key: &str, by: i64) -> Self {
        let request = client.conditional_write("/incr").with("key", key).with("by", by);
        Self { client: client.clone(), request }
    }

    /// Fails with [`Error::ConditionFailed`] if the result would be below `min`.
    pub fn min(mut self, min: i64) -> Self {
        self.request.set("min", min);
        self
    }

    /// Fails with [`Error::ConditionFailed`] if the result would be above `max`.
    pub fn max(mut self, max: i64) -> Self {
        self.request.set("max", max);
        self
    }

    /// Sets the time to live, which applies only if this increment creates the counter.
    pub fn ttl(mut self, ttl: impl Into<Ttl>) -> Self {
        self.request.set("ttl", ttl.into().encode());
        self
    }

    /// Applies the increment only if the condition is true. Only [`Condition::Present`] is allowed.
    pub fn condition(mut self, condition: Condition) -> Self {
        self.request.set("if", condition.encode());
        self
    }

    /// Lets the write take effect once, even if you call it again within a day, as after [`Error::UnknownOutcome`].
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.request.idempotency_key = Some(key.into());
        self
    }
}

impl IntoFuture for Incr {
    type Output = Result<i64, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let answer = self.client.send(&self.request).await?;
            serde_json::from_slice(&answer.body).map_err(Error::unknown_outcome)
        })
    }
}

/// A call of [`Client::expire`], which is sent when it is awaited.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing unless it is awaited"]
pub struct Expire {
    client: Client,
    request: Request,
}

impl Expire {
    pub(crate) fn new(client: &Client, key: &str, ttl: Ttl) -> Self {
        let mut request = client.conditional_write("/expire").with("key", key).with("ttl", ttl.encode());
        request.locked_keys.insert(key.to_owned());
        Self { client: client.clone(), request }
    }

    /// Applies the write only if the condition is true.
    pub fn condition(mut self, condition: Condition) -> Self {
        self.request.set("if", condition.encode());
        self
    }

    /// Lets the write take effect once, even if you call it again within a day, as after [`Error::UnknownOutcome`].
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.request.idempotency_key = Some(key.into());
        self
    }
}

impl IntoFuture for Expire {
    type Output = Result<Option<String>, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            match self.client.send(&self.request).await {
                Ok(answer) => answer.version().map(Some).map_err(Error::unknown_outcome),
                Err(error) if error.code() == Some("not_found") => Ok(None),
                Err(error) => Err(error),
            }
        })
    }
}
