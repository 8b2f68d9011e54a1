//! Sends a command's requests to a list of nodes, with failover and retries. The first node that answers gets all
//! further requests.

mod credentials;
mod error;
mod failover;
mod options;
mod repeats;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(crate) use self::credentials::Credentials;
pub(crate) use self::error::{Cause, Error, Kind, RequestKind};
use self::error::{is_declined, is_from_node};
pub(crate) use self::options::{Options, Ttl, WriteOptions};
pub(crate) use self::repeats::{DATE_RESOLUTION_MS, Receipts};
use crate::base::history::read_time::ReadTime;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::http::Method;
use crate::http::client::put_query_value;
use crate::http::fields::{PREFIX_LENGTH_FIELD, UNTIL_FIELD};
use crate::remote::connection::{Connection, LastFields, Response};
use crate::remote::{Request, Server};
use crate::rt::threaded::Clock;

/// The initial and the maximum backoff before a request is retried.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The name and the value of a header field.
type NumberField = (&'static str, u64);

/// An HTTP client with one connection, which fails over between the nodes of a list.
pub(crate) struct Client {
    options: Options,
    /// The index of the node that gets the next request.
    node_index: usize,
    /// The address at which the current node has answered.
    server: Option<Server>,
    connection: Connection,
    clock: Clock,
    /// When a request may next go to a second node.
    may_hedge_at: Instant,
    /// See [`Client::for_bulk`].
    is_bulk: bool,
    /// How long a request is repeated while it is beyond the rate of its token.
    rate_wait_max: Duration,
    /// True once any node has answered. Until then, silence is taken for a wrong address.
    pub(crate) has_reached_node: bool,
    /// The last server that has turned out to be a proxy in front of nodes.
    proxy: Option<Server>,
    credentials: Credentials,
    receipts: Receipts,
}

impl Client {
    pub(crate) fn new(options: Options, credentials: Credentials) -> io::Result<Client> {
        debug_assert!(!options.nodes.is_empty(), "a client needs a node");
        let clock = Clock::start();
        let connection = Connection::new(clock)?;
        Ok(Client {
            clock,
            may_hedge_at: clock.now(),
            credentials,
            rate_wait_max: options.timeout,
            options,
            is_bulk: false,
            has_reached_node: false,
            proxy: None,
            node_index: 0,
            server: None,
            connection,
            receipts: Receipts::RandomKeys,
        })
    }

    pub(crate) fn into_credentials(self) -> Credentials {
        self.credentials
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the node that answered last, which also gets the next request.
    pub(crate) fn current(&self) -> &str {
        &self.options.nodes[self.node_index]
    }

    /// Returns the response to `GET /cluster`, preferring a node that is a member.
    pub(crate) fn cluster_status(&mut self) -> Result<Value, Error> {
        let mut tries_left = self.options.nodes.len();
        loop {
            let response = self.call(Request::new(Method::Get, "/cluster"), RequestKind::Read)?;
            let status: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            tries_left -= 1;
            if !status["not_member"].is_string() || tries_left == 0 {
                return Ok(status);
            }
            self.switch_to_next();
        }
    }

    /// Sends a GET and passes the response body, which may have any length, to `take` in chunks.
    pub(crate) fn download<E: From<Error>>(
        &mut self,
        target: String,
        take: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.connection.close();
        self.connection.stream_download();
        take(&self.call(Request::new(Method::Get, target), RequestKind::Read)?.body)?;
        while self.connection.is_mid_response() {
            let piece = self.connection.more_lines(self.options.timeout).map_err(|error| {
                let message = format!("the download from {} broke off: {error}", self.current());
                Error::new(Kind::NotDone, Cause::NoAnswer(error), message)
            })?;
            take(&piece)?;
        }
        Ok(())
    }

    /// Configures the client for an operation on all data. Requests use a majority of the replicas unless the command
    /// line says otherwise. Transient failures are retried until the timeout has passed, unless they leave the outcome
    /// of a [`RequestKind::Write`] unknown.
    pub(crate) fn for_bulk(self) -> Client {
        // The parallel batches of an import can keep each other waiting for longer than any timeout.
        Client { is_bulk: true, rate_wait_max: Duration::MAX, ..self }
    }

    /// Makes the client return a `429` at once, for a caller with its own deadlines and retries.
    pub(crate) fn without_rate_wait(self) -> Client {
        Client { rate_wait_max: Duration::ZERO, ..self }
    }

    /// Adds nodes to fail over to. If `should_switch` is true, also switches to the next node.
    pub(crate) fn add_nodes(&mut self, names: impl Iterator<Item = String>, should_switch: bool) {
        for name in names {
            if !self.options.nodes.contains(&name) {
                self.options.nodes.push(name);
            }
        }
        if should_switch {
            self.switch_to_next();
        }
    }

    /// Sleeps for `pause`. An error only ends the sleep early.
    pub(crate) fn sleep(&mut self, pause: Duration) {
        self.connection.wait_idle(pause).unwrap_or_default();
    }

    /// Sends a request without retries, and returns the response, whatever its status.
    pub(crate) fn send_once(&mut self, request: Request, kind: RequestKind) -> Result<Response, Error> {
        self.send_with_failover(&mut accepting_json(request), kind, &mut false)
    }

    /// Sends a request without a body, and decodes the response.
    pub(crate) fn json<T: DeserializeOwned>(
        &mut self,
        method: Method,
        target: &str,
        kind: RequestKind,
    ) -> Result<T, Error> {
        let response = self.call(Request::new(method, target), kind)?;
        serde_json::from_slice(&response.body).map_err(|_| Error::malformed(&format!("{}{target}", self.current())))
    }

    /// Sends a read. `target` is the encoded path and query, and `after` is the oldest acceptable version. With
    /// `-as-of`, the first read fixes the time of all later ones.
    pub(crate) fn read(&mut self, mut target: String, after: Option<&str>) -> Result<Response, Error> {
        if let Some(time) = self.options.as_of {
            put_parameter(&mut target, "at", time.to_string().as_bytes());
        }
        let target = self.with_consistency(target, "r", self.options.r);
        let request = Request::new(Method::Get, target).with("X-KV-After", after);
        let response = self.call(request, RequestKind::Read)?;
        if self.options.as_of.is_some() {
            self.options.as_of = Some(ReadTime::Fixed(self.read_time()?));
        }
        Ok(response)
    }

    /// Returns the time that the last read of the past has shown.
    pub(crate) fn read_time(&self) -> Result<Version, Error> {
        self.last_fields().read_time.ok_or_else(|| Error::malformed("a read of the past"))
    }

    pub(crate) fn last_fields(&self) -> &LastFields {
        &self.connection.last_fields
    }

    pub(crate) fn put(&mut self, key: &[u8], value: Vec<u8>, write_options: WriteOptions) -> Result<Response, Error> {
        let mut target = "/kv/".to_owned();
        put_query_value(&mut target, key);
        self.write(Method::Put, target, Some(value), write_options)
    }

    pub(crate) fn delete(&mut self, key: &[u8], write_options: WriteOptions) -> Result<Response, Error> {
        self.write(Method::Post, key_target("/delete", key), None, write_options)
    }

    pub(crate) fn write(
        &mut self,
        method: Method,
        mut target: String,
        body: Option<Vec<u8>>,
        write_options: WriteOptions,
    ) -> Result<Response, Error> {
        if let Some(ttl) = write_options.ttl {
            let (name, value) = match ttl {
                Ttl::After(ttl) => ("ttl", format_ttl(ttl)),
                Ttl::EndsAt(expiry_ms) => ("ends", expiry_ms.to_string()),
                Ttl::Keep => ("ttl", "keep".to_owned()),
                Ttl::Remove => ("ttl", "none".to_owned()),
            };
            put_parameter(&mut target, name, value.as_bytes());
        }
        if let Some(condition) = write_options.condition {
            let present = if write_options.if_present { "present," } else { "" };
            put_parameter(&mut target, "if", format!("{present}{condition}").as_bytes());
        }
        let is_conditional = write_options.condition.is_some() || write_options.ttl == Some(Ttl::Keep);
        let is_plain = !is_conditional && (target.starts_with("/kv/") || target.starts_with("/delete"));
        let mut request = Request::new(method, self.with_consistency(target, "w", self.options.w));
        request.body = body;
        self.call_write(request, is_plain)
    }

    /// Sends the items of a batch, if there are any. If they delete the keys of a prefix, the node logs that.
    pub(crate) fn batch<T: Serialize>(&mut self, items: &[T], deleted_prefix: Option<&[u8]>) -> Result<(), Error> {
        let field = deleted_prefix.map(|prefix| (PREFIX_LENGTH_FIELD, prefix.len() as u64));
        self.send_items(items.iter().collect(), field)
    }

    /// Like [`Client::batch`], but the nodes refuse the items after the time `until_ms` of their clocks.
    pub(crate) fn batch_until<T: Serialize>(&mut self, items: &[T], until_ms: u64) -> Result<(), Error> {
        self.send_items(items.iter().collect(), Some((UNTIL_FIELD, until_ms)))
    }

    fn send_items<T: Serialize>(&mut self, mut items: Vec<&T>, field: Option<NumberField>) -> Result<(), Error> {
        let mut pause = BACKOFF_MIN;
        while !items.is_empty() {
            let request = self.batch_request(&items, field);
            let Err(error) = self.call(request, RequestKind::Write) else { break };
            // By default, nginx refuses a body of more than 1 MiB.
            if error.status() == Some(413) && error.kind == Kind::NotDone && items.len() > 1 {
                let second_half = items.split_off(items.len() / 2);
                self.send_items(items, field)?;
                items = second_half;
                continue;
            }
            // Only the refused items are sent again. They are fewer each time, so this needs no deadline.
            let Some(refused) = error.refused_items(items.len()).filter(|_| self.is_bulk) else { return Err(error) };
            items = refused.into_iter().map(|index| items[index]).collect();
            self.sleep(pause);
            pause = BACKOFF_MAX.min(pause * 2);
        }
        Ok(())
    }

    fn batch_request(&self, items: &[impl Serialize], field: Option<NumberField>) -> Request {
        let body = serde_json::to_vec(&BTreeMap::from([("items", items)]));
        let target = self.with_consistency("/batch".to_owned(), "w", self.options.w);
        let mut request = Request::new(Method::Post, target);
        if let Some((name, number)) = field {
            request = request.with(name, Some(&number.to_string()));
        }
        request.body = Some(body.expect("batch items always serialize"));
        request
    }

    /// Adds the consistency level to `target`: the given replica count or level or, in a bulk operation, a quorum.
    fn with_consistency(&self, mut target: String, name: &str, replicas: Option<u8>) -> String {
        let level = self.options.consistency.as_deref();
        match (replicas, level.or(self.is_bulk.then_some("quorum"))) {
            (Some(replicas), _) => put_parameter(&mut target, name, replicas.to_string().as_bytes()),
            (None, Some(level)) => put_parameter(&mut target, "consistency", level.as_bytes()),
            (None, None) => {}
        }
        target
    }

    /// Sends a request and turns an error response into an error. A request that is refused for overload is repeated
    /// until the timeout, as is a [`RequestKind::RepeatableWrite`] that is in doubt. A bulk client retries other
    /// transient failures too.
    pub(crate) fn call(&mut self, request: Request, kind: RequestKind) -> Result<Response, Error> {
        let mut request = accepting_json(request);
        let mut pause = BACKOFF_MIN;
        let mut deadline = None;
        let mut may_be_applied = false;
        loop {
            let outcome = self.send_with_failover(&mut request, kind, &mut may_be_applied);
            let was_declined = outcome.as_ref().is_ok_and(|response| is_declined(response, kind));
            let mut error = match outcome {
                Ok(response) if response.status == 200 && is_from_node(&response) => return Ok(response),
                Ok(response) => Error::of_response(&response, kind, self.current()),
                Err(error) => error,
            };
            let is_unavailable = matches!(error.status(), Some(502..=504));
            // If no node has ever answered, the address is probably wrong, so the request is not retried.
            let is_transient = is_unavailable || error.status().is_none() && (self.has_reached_node || may_be_applied);
            // The time for retries begins at the first failure, which may itself have been a timeout.
            let deadline = *deadline.get_or_insert(self.clock.now() + self.options.timeout);
            let is_safe_to_repeat = kind != RequestKind::Write || error.kind == Kind::NotDone;
            let is_overloaded = was_declined && error.code() == "overloaded";
            let is_repeatable = matches!(kind, RequestKind::RepeatableWrite(_));
            let is_in_doubt = may_be_applied || error.kind == Kind::Unknown;
            let needs_repeat =
                is_repeatable && (is_transient && is_in_doubt || matches!(error.code(), "contended" | "too_late"));
            let may_retry = is_overloaded || needs_repeat || self.is_bulk && is_transient && is_safe_to_repeat;
            if !may_retry || self.clock.now() >= deadline {
                let is_conclusive = error.kind == Kind::Unknown || is_repeatable && error.is_in_receipt();
                if may_be_applied && !is_conclusive {
                    error.kind = Kind::Unknown;
                    error.message.insert_str(0, "an attempt has an unknown outcome, and then: ");
                }
                error.would_local_quorum_serve = self.is_bulk && is_unavailable && self.is_zone_enough(&request);
                return Err(error);
            }
            may_be_applied |= error.kind == Kind::Unknown;
            // The failover has already left a silent node, but stays at one that has answered.
            if is_unavailable {
                self.switch_to_next();
            }
            self.sleep(pause);
            pause = BACKOFF_MAX.min(pause * 2);
        }
    }

    /// True if members are down, and the node's zone could still serve `request` with `local_quorum`.
    fn is_zone_enough(&mut self, request: &Request) -> bool {
        // A conditional write and a read of the past always need a majority of all replicas.
        let mut parameters = request.target.split(['?', '&']).skip(1);
        if self.options.as_of.is_some()
            || parameters.any(|parameter| parameter.starts_with("if=") || parameter == "consistency=local_quorum")
        {
            return false;
        }
        let Ok(response) = self.send_once(Request::new(Method::Get, "/cluster"), RequestKind::Read) else {
            return false;
        };
        let status: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let mut members = status["members"].as_array().into_iter().flatten();
        status["local_quorum"]["available"] == true && members.any(|member| member["state"] != "up")
    }

    /// Requests an endless response stream, and returns its first lines.
    pub(crate) fn open_stream(&mut self, target: String) -> Result<Vec<u8>, Error> {
        self.connection.stream();
        Ok(self.call(Request::new(Method::Get, target), RequestKind::Read)?.body)
    }

    /// Like [`Client::open_stream`], but retries until a node answers, however long that takes. `report` is called once
    /// for each distinct failure.
    pub(crate) fn reopen_stream(&mut self, target: String, report: impl Fn(Error)) -> Result<Vec<u8>, Error> {
        let mut request = accepting_json(Request::new(Method::Get, target));
        let mut pause = BACKOFF_MIN;
        let mut reported = BTreeSet::new();
        loop {
            self.connection.close();
            self.sleep(pause);
            pause = BACKOFF_MAX.min(pause * 2);
            let error = match self.send_with_failover(&mut request, RequestKind::Read, &mut false) {
                Ok(response) if response.status == 200 && is_from_node(&response) => return Ok(response.body),
                Ok(response) => Error::of_response(&response, RequestKind::Read, self.current()),
                Err(error) => error,
            };
            match error.status() {
                Some(429 | 502..=504) => self.switch_to_next(),
                Some(_) => return Err(error),
                None => {}
            }
            if reported.insert(error.message.clone()) {
                report(error);
            }
        }
    }

    /// Returns the next lines of the open stream, or the reason why it has ended. A node whose `heartbeat` is overdue
    /// is left for the next one.
    pub(crate) fn more_lines(&mut self, heartbeat: Duration) -> Result<Vec<u8>, String> {
        self.connection.more_lines(heartbeat + self.options.timeout).map_err(|error| {
            let why = format!("{}: {error}", self.current());
            if error.kind() == ErrorKind::TimedOut {
                self.switch_to_next();
            }
            why
        })
    }

    pub(crate) fn switch_to_next(&mut self) {
        self.server = None;
        self.node_index = (self.node_index + 1) % self.options.nodes.len();
    }
}

fn accepting_json(request: Request) -> Request {
    request.with("Accept", Some("application/json"))
}

pub(crate) fn format_ttl(ttl: Duration) -> String {
    format!("{}ms", ttl.as_millis())
}

/// Appends a percent-encoded query parameter to a request target.
pub(crate) fn put_parameter(target: &mut String, name: &str, value: &[u8]) {
    target.push(if target.contains('?') { '&' } else { '?' });
    target.push_str(name);
    target.push('=');
    put_query_value(target, value);
}

/// Returns the request target for one key at `path`.
pub(crate) fn key_target(path: &str, key: &[u8]) -> String {
    let mut target = path.to_owned();
    put_parameter(&mut target, "key", key);
    target
}
