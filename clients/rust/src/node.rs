//! One node of the cluster: its health, its idle connections, and single attempts of requests.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{HOST, HeaderValue};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::Error;
use crate::connection::{Connection, within};
use crate::dial::{Resolver, connect_to_any};
use crate::endpoint::Endpoint;
use crate::health::Health;
use crate::hooks::{Hooks, Report};
use crate::pool::{IDLE_TIMEOUT, Pool};
use crate::request::{Answer, Request};
use crate::tls::Tls;

/// Each address of a node has this long to accept a connection, and the TLS handshake as long again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// This many connections to a node may be opening after their callers have left.
const BACKGROUND_DIALS_MAX: usize = 64;

/// What all nodes of a client have in common.
pub(crate) struct NodeOptions {
    pub(crate) hooks: Hooks,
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
            nodes.push(Arc::new(Node::new(endpoint, tls.clone(), self.hooks.clone())?));
        }
        fastrand::shuffle(&mut nodes);
        Ok(nodes)
    }
}

pub(crate) struct Node {
    pub(crate) endpoint: Endpoint,
    tls: Option<Tls>,
    host: HeaderValue,
    pub(crate) hooks: Hooks,
    health: Mutex<Health>,
    pub(crate) resolver: Resolver,
    background_dials: Arc<Semaphore>,
    pub(crate) pool: Pool,
}

/// A response with its connection. It is complete, unless it is the stream of a watch.
pub(crate) struct Reply {
    pub(crate) node: Arc<Node>,
    pub(crate) connection: Connection,
    pub(crate) answer: Answer,
    /// The part of the body that has not been read.
    pub(crate) rest: Incoming,
}

impl Reply {
    /// Any status but 200 is an error.
    pub(crate) fn error(&self, request: &Request) -> Option<Error> {
        (self.answer.status != 200).then(|| Error::from_answer(&self.answer, request.is_write))
    }

    /// Returns the connection to the pool.
    pub(crate) fn into_answer(self, request: &Request) -> Result<Answer, Error> {
        let error = self.error(request);
        let Reply { node, connection, answer, .. } = self;
        node.pool.put(connection);
        let Some(error) = error else {
            return Ok(answer);
        };
        if error.is_node_failure() {
            node.mark_failed();
        }
        Err(error)
    }
}

impl Node {
    fn new(endpoint: Endpoint, tls: Option<Tls>, hooks: Hooks) -> Result<Node, Error> {
        let host = HeaderValue::from_str(&endpoint.name).map_err(Error::invalid_argument)?;
        let tls = if endpoint.is_https { tls } else { None };
        Ok(Node {
            endpoint,
            tls,
            host,
            hooks,
            health: Mutex::default(),
            resolver: Resolver::default(),
            background_dials: Arc::new(Semaphore::new(BACKGROUND_DIALS_MAX)),
            pool: Pool::new(IDLE_TIMEOUT),
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.endpoint.name
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, Health> {
        lock(&self.health)
    }

    /// Sends a request, and reads its response. `on_progress` is called whenever a part of that arrives.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        request: &Request,
        timeout: Duration,
        on_progress: impl Fn(),
    ) -> Result<Reply, Error> {
        let mut headers = self.hooks.headers()?;
        headers.insert(HOST, self.host.clone());
        if let Some(repeats) = &request.repeats {
            headers.insert("x-kv-until", repeats.until_ms(self).into());
        }
        let http = request.to_http(headers)?;
        let report = Report::begin(self, request);
        let result = self.exchange(request, http, timeout, on_progress).await;
        report.finish(&result);
        result
    }

    async fn exchange(
        self: &Arc<Self>,
        request: &Request,
        http: hyper::Request<Full<Bytes>>,
        timeout: Duration,
        on_progress: impl Fn(),
    ) -> Result<Reply, Error> {
        // A caller who leaves resets its connection. If its deadline fits a handshake or a request, but not both, the
        // next caller would do the same, unless a spare connection is opened for it.
        let (mut connection, spare) = match self.pool.take() {
            Some(connection) => (connection, None),
            None => (self.connect(timeout).await?, Some(Dial::new(self))),
        };
        let exchange = async {
            let (head, mut rest) = connection.send(http).await?.into_parts();
            let mut answer = Answer { status: head.status.as_u16(), headers: head.headers, body: Vec::new() };
            let is_stream = request.is_watch() && answer.status == 200;
            on_progress();
            while !is_stream && connection.read(&mut rest, &mut answer.body).await? {
                on_progress();
            }
            Ok((answer, rest))
        };
        let answers_before = self.health().answers;
        let result = within(timeout, exchange).await;
        if let Some(spare) = spare {
            spare.cancel();
        }
        let may_have_written = request.is_write && connection.has_open_request();
        let (answer, rest) = result.map_err(|cause| self.no_answer(cause, may_have_written, Some(answers_before)))?;
        self.health().record_answer(answer.header("date"));
        Ok(Reply { node: Arc::clone(self), connection, answer, rest })
    }

    /// Ranks the node behind those that have failed before.
    pub(crate) fn mark_failed(&self) {
        self.health().failed_at = Some(Instant::now());
    }

    /// Records that a request has got no answer, and returns the error for it.
    pub(crate) fn no_answer(&self, cause: io::Error, may_have_written: bool, answers_before: Option<u64>) -> Error {
        // After a reboot of the node's host, each idle connection would fail a write. One timeout is no sign of that.
        if cause.kind() != io::ErrorKind::TimedOut || self.health().is_silent {
            self.pool.clear();
        }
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
    }

    async fn open_connection(self: Arc<Self>) -> io::Result<Connection> {
        let addresses = self.resolver.resolve(&self.endpoint).await?;
        let tcp = connect_to_any(addresses, CONNECT_TIMEOUT).await?;
        within(CONNECT_TIMEOUT, Connection::open(tcp, &self.endpoint, self.tls.as_ref())).await
    }

    async fn connect(self: &Arc<Self>, timeout: Duration) -> Result<Connection, Error> {
        let answers_before = self.health().answers;
        let cause = match within(timeout, Dial::new(self).finish()).await {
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

/// A connection that is to be opened. If its caller leaves, it is finished in the background and joins the pool.
/// Otherwise, callers whose deadline is shorter than a handshake would never get a connection.
struct Dial {
    node: Arc<Node>,
    runtime: Handle,
    opening: Option<BoxFuture<'static, io::Result<Connection>>>,
}

impl Dial {
    fn new(node: &Arc<Node>) -> Dial {
        let opening = Some(Arc::clone(node).open_connection().boxed());
        Dial { node: Arc::clone(node), runtime: Handle::current(), opening }
    }

    fn cancel(mut self) {
        self.opening = None;
    }

    async fn finish(mut self) -> io::Result<Connection> {
        let result = self.opening.as_mut().expect("a dial is finished only once").await;
        self.opening = None;
        result
    }
}

impl Drop for Dial {
    fn drop(&mut self) {
        if let Some(opening) = self.opening.take()
            && let Ok(permit) = Arc::clone(&self.node.background_dials).try_acquire_owned()
        {
            let node = Arc::clone(&self.node);
            self.runtime.spawn(async move {
                if let Ok(connection) = opening.await {
                    node.pool.put(connection);
                }
                drop(permit);
            });
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds a lock")
}
