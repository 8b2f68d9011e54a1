//! One node of the cluster: its health, its idle connections, and single attempts of requests.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use hyper::HeaderMap;
use hyper::body::Incoming;
use hyper::header::{HOST, HeaderValue};
use tokio::time::Instant;

use crate::Error;
use crate::connection::{Connection, within};
use crate::dial::{Resolver, connect_to_any};
use crate::endpoint::Endpoint;
use crate::pool::{IDLE_TIMEOUT, Pool};
use crate::request::{Answer, Request};
use crate::tls::Tls;

/// Each address of a node has this long to accept a connection, and the TLS handshake as long again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// What all nodes of a client have in common.
pub(crate) struct NodeOptions {
    pub(crate) headers: HeaderMap,
    pub(crate) ca_pem: Option<Vec<u8>>,
    pub(crate) identity_pem: Option<Vec<u8>>,
}

impl NodeOptions {
    /// Returns a node for each address, in a random order.
    pub(crate) fn create_nodes(&self, addresses: &[String]) -> Result<Vec<Arc<Node>>, Error> {
        if addresses.is_empty() {
            return Err(Error::invalid_argument("a client needs at least one node"));
        }
        let mut tls = None;
        let mut nodes = Vec::new();
        for address in addresses {
            let endpoint = Endpoint::parse(address)?;
            if !endpoint.is_https && (self.ca_pem.is_some() || self.identity_pem.is_some()) {
                return Err(Error::invalid_argument(format!("certificates need https:// URLs, but got {address}")));
            }
            if endpoint.is_https && tls.is_none() {
                tls = Some(Tls::new(self.ca_pem.as_deref(), self.identity_pem.as_deref())?);
            }
            nodes.push(Arc::new(Node::new(endpoint, tls.clone(), self.headers.clone())?));
        }
        fastrand::shuffle(&mut nodes);
        Ok(nodes)
    }
}

pub(crate) struct Node {
    pub(crate) endpoint: Endpoint,
    tls: Option<Tls>,
    headers: HeaderMap,
    health: Mutex<Health>,
    resolver: Resolver,
    pub(crate) pool: Pool,
}

#[derive(Default)]
pub(crate) struct Health {
    pub(crate) answers: u64,
    pub(crate) failed_at: Option<Instant>,
    /// A request has got no answer, and neither has any since.
    pub(crate) is_silent: bool,
    /// A request to `/ready` is under way.
    pub(crate) is_probed: bool,
    /// Why the last attempt to connect has rejected the node's certificate, if it has.
    pub(crate) certificate_error: Option<Error>,
}

impl Health {
    /// The node with the lowest rank is the best.
    pub(crate) fn rank(&self) -> (bool, bool, Option<Instant>) {
        let may_be_frozen = self.is_silent || self.is_probed;
        (self.is_silent, may_be_frozen, self.failed_at)
    }
}

impl Node {
    fn new(endpoint: Endpoint, tls: Option<Tls>, mut headers: HeaderMap) -> Result<Node, Error> {
        headers.insert(HOST, HeaderValue::from_str(&endpoint.name).map_err(Error::invalid_argument)?);
        let tls = if endpoint.is_https { tls } else { None };
        Ok(Node {
            endpoint,
            tls,
            headers,
            health: Mutex::default(),
            resolver: Resolver::default(),
            pool: Pool::new(IDLE_TIMEOUT),
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.endpoint.name
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, Health> {
        lock(&self.health)
    }

    pub(crate) async fn send(&self, request: &Request, timeout: Duration) -> Result<Answer, Error> {
        let http = request.to_http(&self.headers)?;
        let mut connection = match self.pool.take() {
            Some(connection) => connection,
            None => self.connect(timeout).await?,
        };
        let exchange = async {
            let response = connection.send(http).await?;
            connection.read_answer(response).await
        };
        let answers_before = self.health().answers;
        let result = within(timeout, exchange).await;
        let may_have_written = request.is_write && connection.has_open_request();
        let answer = result.map_err(|cause| self.no_answer(cause, may_have_written, Some(answers_before)))?;
        self.mark_answered();
        self.pool.put(connection);
        if answer.status == 200 {
            return Ok(answer);
        }
        let error = Error::from_answer(&answer, request.is_write);
        if error.is_node_failure() {
            self.mark_failed();
        }
        Err(error)
    }

    /// Sends a read on a connection of its own, and leaves the body of the response to the caller.
    pub(crate) async fn stream(&self, request: &Request, timeout: Duration) -> Result<(Connection, Incoming), Error> {
        let http = request.to_http(&self.headers)?;
        let no_answer = |cause| self.no_answer(cause, false, None);
        let mut connection = self.connect(timeout).await?;
        let response = within(timeout, connection.send(http)).await.map_err(no_answer)?;
        self.mark_answered();
        if response.status() == 200 {
            return Ok((connection, response.into_body()));
        }
        let answer = within(timeout, connection.read_answer(response)).await.map_err(no_answer)?;
        Err(Error::from_answer(&answer, false))
    }

    /// Ranks the node behind those that have failed before.
    pub(crate) fn mark_failed(&self) {
        self.health().failed_at = Some(Instant::now());
    }

    /// Records that a request has got no answer, and returns the error for it.
    pub(crate) fn no_answer(&self, cause: io::Error, may_have_written: bool, answers_before: Option<u64>) -> Error {
        self.mark_unanswered(&cause, answers_before);
        let mut message = format!("no answer from {}: {cause}", self.name());
        if let Some(source) = std::error::Error::source(&cause) {
            message = format!("{message}: {source}");
        }
        if may_have_written { Error::unknown_outcome(message) } else { Error::unavailable(message) }
    }

    /// Takes the node for silent, unless a request has timed out and the count of answers has passed `answers_before`.
    /// An overloaded node leaves single requests unanswered while it serves others.
    fn mark_unanswered(&self, cause: &io::Error, answers_before: Option<u64>) {
        self.mark_failed();
        if cause.kind() == io::ErrorKind::TimedOut && answers_before.is_some_and(|count| self.health().answers > count)
        {
            return;
        }
        self.health().is_silent = true;
        // After a reboot of the node's host, each idle connection would fail a write.
        self.pool.clear();
    }

    fn mark_answered(&self) {
        let mut health = self.health();
        health.answers += 1;
        health.is_silent = false;
        health.certificate_error = None;
    }

    async fn connect(&self, timeout: Duration) -> Result<Connection, Error> {
        // Without the box, the state of a TLS handshake would enlarge the future of every call.
        let opening = Box::pin(async {
            let addresses = self.resolver.resolve(&self.endpoint).await?;
            let tcp = connect_to_any(addresses, CONNECT_TIMEOUT).await?;
            within(CONNECT_TIMEOUT, Connection::open(tcp, &self.endpoint, self.tls.as_ref())).await
        });
        let answers_before = self.health().answers;
        let cause = match within(timeout, opening).await {
            Ok(connection) => return Ok(connection),
            Err(cause) => cause,
        };
        let rejection = self.tls.as_ref().and_then(|tls| tls.explain_rejection(&cause));
        let is_untrusted = rejection.is_some();
        let reason = rejection.unwrap_or_else(|| cause.to_string());
        let error = Error::unavailable(format!("cannot connect to {}: {reason}", self.name()));
        self.mark_unanswered(&cause, Some(answers_before));
        self.health().certificate_error = is_untrusted.then(|| error.clone());
        Err(error)
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds a lock")
}
