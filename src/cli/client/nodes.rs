//! Sends a command's requests to a list of nodes, with failover and retries. The first node that answers gets all
//! further requests.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::Duration;

use serde_json::Value;

use super::answer::{Kind, after_doubt, is_declined, judge, may_go_on, silence};
use super::credentials::Credentials;
use super::flags::{How, Terms, nodes};
use super::{NOT_FOUND, UNKNOWN, not_done};
use crate::base::condition::Condition;
use crate::base::limits::WATCH_BEAT;
use crate::cli::{StartError, status};
use crate::http::client::put_query_value;
use crate::http::request::Method;
use crate::remote::line::{Answered, Line, Trouble};
use crate::remote::{Request, Server, resolve};
use crate::rt::linux::random_u64;
use crate::rt::plain::Clock;
use crate::rt::tls::is_tls_failure;

/// The initial and the maximum backoff before a request is retried.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// An HTTP client with one connection, which fails over between the nodes of a list.
pub(super) struct Nodes {
    how: How,
    /// The index of the node that gets the next request.
    at: usize,
    /// The address at which the current node has answered.
    found: Option<Server>,
    line: Line,
    /// See [`Nodes::for_bulk`].
    is_bulk: bool,
    /// True once any node has answered.
    has_heard: bool,
    credentials: Credentials,
}

impl Nodes {
    pub(super) fn new(how: How) -> Result<Nodes, StartError> {
        let line = Line::new(Clock::start());
        let how = with_nodes(how)?;
        Ok(Nodes {
            credentials: Credentials::read(&how.nodes)?,
            how,
            is_bulk: false,
            has_heard: false,
            at: 0,
            found: None,
            line: line
                .map_err(|error| not_done(StartError::new(error.to_string(), "ulimit -n")))?,
        })
    }

    /// Returns a separate client for each node. These clients do not fail over.
    pub(super) fn each(how: How) -> Result<Vec<Nodes>, StartError> {
        let how = with_nodes(how)?;
        how.nodes.iter().map(|url| Nodes::only(&how, url)).collect()
    }

    /// Returns a client that contacts only `url`, which need not be one of the nodes in `how`.
    pub(super) fn only(how: &How, url: &str) -> Result<Nodes, StartError> {
        let mut nodes = Nodes::new(How {
            nodes: vec![url.to_owned()],
            ..how.clone()
        })?;
        if how.nodes.iter().any(|named| named == url) {
            nodes.credentials = Credentials::read(&how.nodes)?;
        }
        Ok(nodes)
    }

    /// Returns the common options. If the command line names no nodes, the nodes come from the settings.
    pub(super) fn how(&self) -> &How {
        &self.how
    }

    /// True once any node has answered.
    pub(super) fn has_heard(&self) -> bool {
        self.has_heard
    }

    /// Returns the node that answered last, which also gets the next request.
    pub(super) fn current(&self) -> &str {
        &self.how.nodes[self.at]
    }

    /// Returns the response to `GET /cluster`, preferring a node that is a member.
    pub(super) fn cluster_status(&mut self) -> Result<Value, StartError> {
        let mut tries_left = self.how.nodes.len();
        loop {
            let answered = self.ask(Request::new(Method::Get, "/cluster"), Kind::Read)?;
            let status: Value = serde_json::from_slice(&answered.body).unwrap_or_default();
            tries_left -= 1;
            if !status["not_member"].is_string() || tries_left == 0 {
                return Ok(status);
            }
            self.turn_to_next();
        }
    }

    /// Sends a GET and passes the response body, which may have any length, to `take` in chunks.
    pub(super) fn download(
        &mut self,
        target: String,
        take: &mut dyn FnMut(&[u8]) -> Result<(), StartError>,
    ) -> Result<(), StartError> {
        self.line.stream_download();
        take(
            &self
                .ask(Request::new(Method::Get, target), Kind::Read)?
                .body,
        )?;
        while self.line.is_mid_answer() {
            let piece = self.line.more_lines(self.how.patience).map_err(|error| {
                not_done(StartError::new(
                    format!("the download from {} broke off: {error}", self.current()),
                    "kvstore status shows how the nodes are",
                ))
            })?;
            take(&piece)?;
        }
        Ok(())
    }

    /// Configures the client for an operation on all data. Requests use a majority of the replicas unless the command
    /// line says otherwise, and transient failures are retried until the timeout has passed.
    pub(super) fn for_bulk(self) -> Nodes {
        Nodes {
            is_bulk: true,
            ..self
        }
    }

    /// Makes the client send the admin token, if one is configured.
    pub(super) fn for_admin(self) -> Result<Nodes, StartError> {
        Ok(Nodes {
            credentials: self.credentials.for_admin()?,
            ..self
        })
    }

    /// Adds nodes to fail over to. If `turns` is true, also switches to the next node.
    pub(super) fn know(&mut self, names: impl Iterator<Item = String>, turns: bool) {
        for name in names {
            if !self.how.nodes.contains(&name) {
                self.how.nodes.push(name);
            }
        }
        if turns {
            self.turn_to_next();
        }
    }

    /// Sleeps for `pause`. An error only ends the sleep early.
    pub(super) fn rest(&mut self, pause: Duration) {
        self.line.rest(pause).unwrap_or_default();
    }

    /// Sends a request without retries, and returns the node that answered and its response, whatever the status.
    pub(super) fn ask_once(&mut self, request: Request) -> Result<(&str, Answered), StartError> {
        let kind = if request.method == Method::Get {
            Kind::Read
        } else {
            Kind::Write
        };
        let answered = self
            .hear(&mut accepting_json(request), kind, &mut false)
            .map_err(|failure| match failure.exit {
                UNKNOWN => StartError::new(
                    failure.error,
                    "not known yet: look again with kvstore cluster",
                ),
                _ => failure,
            })?;
        Ok((&self.how.nodes[self.at], answered))
    }

    /// Sends a read. `target` is the encoded path and query, and `after` is the oldest acceptable version.
    pub(super) fn read(
        &mut self,
        target: String,
        after: Option<&str>,
    ) -> Result<Answered, StartError> {
        let target = self.with_copies(target, "r", self.how.r);
        let request = Request::new(Method::Get, target).with("X-KV-After", after);
        self.ask(request, Kind::Read)
    }

    pub(super) fn put(
        &mut self,
        key: &[u8],
        value: Vec<u8>,
        terms: Terms,
    ) -> Result<Answered, StartError> {
        let mut target = "/kv/".to_owned();
        put_query_value(&mut target, key);
        self.write(Method::Put, target, Some(value), terms)
    }

    pub(super) fn write(
        &mut self,
        method: Method,
        mut target: String,
        body: Option<Vec<u8>>,
        terms: Terms,
    ) -> Result<Answered, StartError> {
        if let Some(ttl) = terms.ttl {
            put_parameter(&mut target, "ttl", spelt_ttl(ttl).as_bytes());
        }
        let mark = terms.condition.map(|condition| {
            put_parameter(&mut target, "if", condition.to_string().as_bytes());
            format!("{:016x}{:016x}", random_u64(), random_u64())
        });
        let mut request = Request::new(method, self.with_copies(target, "w", self.how.w));
        request.body = body;
        let kind = match terms.condition {
            Some(Condition::Is(_)) => Kind::WriteOnce,
            _ => Kind::Write,
        };
        self.ask(request.with("Idempotency-Key", mark.as_deref()), kind)
    }

    /// Sends the items of a batch, if there are any.
    pub(super) fn batch(&mut self, items: &[impl serde::Serialize]) -> Result<(), StartError> {
        if items.is_empty() {
            return Ok(());
        }
        let body = serde_json::to_vec(&BTreeMap::from([("items", items)]));
        let body = body.expect("batch items always serialize");
        self.write(
            Method::Post,
            "/batch".to_owned(),
            Some(body),
            Terms::default(),
        )
        .map(drop)
    }

    /// Adds the consistency level to `target`: the given replica count or, in a bulk operation, a quorum.
    fn with_copies(&self, mut target: String, name: &str, copies: Option<u8>) -> String {
        match copies {
            Some(copies) => put_parameter(&mut target, name, copies.to_string().as_bytes()),
            None if self.is_bulk => put_parameter(&mut target, "consistency", b"quorum"),
            None => {}
        }
        target
    }

    /// Sends a request and turns an error response into an error. A bulk client retries transient failures.
    pub(super) fn ask(&mut self, request: Request, kind: Kind) -> Result<Answered, StartError> {
        let mut request = accepting_json(request);
        let (clock, mut pause, mut deadline) = (Clock::start(), PAUSE_MIN, None);
        let mut is_in_doubt = false;
        loop {
            let heard = self.hear(&mut request, kind, &mut is_in_doubt);
            let may_pass = match &heard {
                Ok(answered) => matches!(answered.status, 502..=504),
                // If no node has ever answered, the address is probably wrong, so the request is not retried.
                Err(_) => self.has_heard || is_in_doubt,
            };
            let is_refused = heard.is_ok();
            let failure = match heard.and_then(|it| judge(it, kind, &self.how.nodes[self.at])) {
                Ok(answered) => return Ok(answered),
                Err(failure) => failure,
            };
            let deadline = *deadline.get_or_insert(clock.now() + self.how.patience);
            if !self.is_bulk || !may_pass || clock.now() >= deadline {
                // A bulk import only needs to know that the key exists, not whether its own earlier attempt wrote it.
                let is_told = failure.exit == UNKNOWN || self.is_bulk && failure.exit == NOT_FOUND;
                return Err(if is_in_doubt && !is_told {
                    after_doubt(failure)
                } else {
                    failure
                });
            }
            is_in_doubt |= failure.exit == UNKNOWN;
            if is_refused {
                self.turn_to_next();
            }
            self.rest(pause);
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Requests an endless response stream, and returns its first lines.
    pub(super) fn open_stream(&mut self, target: String) -> Result<Vec<u8>, StartError> {
        self.line.stream();
        Ok(self
            .ask(Request::new(Method::Get, target), Kind::Read)?
            .body)
    }

    /// Like [`Nodes::open_stream`], but retries until a node answers, however long that takes. `report` is called once
    /// for each distinct failure.
    pub(super) fn reopen_stream(
        &mut self,
        target: String,
        report: impl Fn(&StartError),
    ) -> Result<Vec<u8>, StartError> {
        let mut request = accepting_json(Request::new(Method::Get, target));
        let (mut pause, mut reported) = (PAUSE_MIN, BTreeSet::new());
        loop {
            self.line.hang_up();
            self.rest(pause);
            pause = PAUSE_MAX.min(pause * 2);
            // The nodes are tried one at a time, so that each node's failure is reported.
            let node = self.current().to_owned();
            let failure = match self.ask_one(&node, &mut request) {
                Ok(answered) => {
                    let may_pass = matches!(answered.status, 502..=504);
                    match judge(answered, Kind::Read, &node) {
                        Err(failure) if may_pass => failure,
                        judged => return Ok(judged?.body),
                    }
                }
                Err(trouble) => silence(&trouble, Kind::Read, &node),
            };
            if reported.insert(failure.error.clone()) {
                report(&failure);
            }
            self.turn_to_next();
        }
    }

    /// Returns the next lines of the open stream, or the reason why it has ended.
    pub(super) fn more_lines(&mut self) -> Result<Vec<u8>, String> {
        let lines = self.line.more_lines(WATCH_BEAT + self.how.patience);
        lines.map_err(|error| format!("{}: {error}", self.how.nodes[self.at]))
    }

    pub(super) fn turn_to_next(&mut self) {
        self.found = None;
        self.at = (self.at + 1) % self.how.nodes.len();
    }

    /// Returns a response, whatever its status. If a node does not answer or declines the request, the next node is
    /// tried, where that is safe. Sets `is_in_doubt` if a write was sent and got no response.
    fn hear(
        &mut self,
        request: &mut Request,
        kind: Kind,
        is_in_doubt: &mut bool,
    ) -> Result<Answered, StartError> {
        let (mut asked, mut declined) = (Vec::new(), None);
        loop {
            let node = self.current().to_owned();
            let is_last = asked.len() + 1 == self.how.nodes.len();
            let outcome = self.ask_one(&node, request);
            asked.push(node);
            let trouble = match outcome {
                Ok(answered) if is_last || !is_declined(&answered, kind) => return Ok(answered),
                Ok(answered) => {
                    declined = Some((self.at, answered));
                    self.turn_to_next();
                    continue;
                }
                Err(trouble) => trouble,
            };
            *is_in_doubt |= trouble.sent && kind != Kind::Read;
            self.turn_to_next();
            if is_last || !may_go_on(&trouble, kind) {
                // One node's 503 is more informative than another's silence, unless the silent node may have applied
                // the write.
                let Some((at, answered)) = declined.filter(|_| !*is_in_doubt) else {
                    return Err(silence(&trouble, kind, &asked.join(", ")));
                };
                self.at = at;
                return Ok(answered);
            }
        }
    }

    /// Sends a request to one node. During a token rotation, a request that gets a 401 is repeated with the other
    /// token.
    fn ask_one(&mut self, node: &str, request: &mut Request) -> Result<Answered, Trouble> {
        let is_connected = (self.found.as_ref()).is_some_and(|it| self.line.is_open_to(it));
        if !is_connected {
            self.credentials.read_again();
        }
        self.credentials.authorize(request);
        let answered = self.send(node, request)?;
        if answered.status != 401 || !self.credentials.switch_token() {
            return Ok(answered);
        }
        self.credentials.authorize(request);
        self.send(node, request)
    }

    /// Sends a request to one node, trying each of its addresses until any bytes could be sent.
    fn send(&mut self, node: &str, request: &Request) -> Result<Answered, Trouble> {
        let unsent = |error| Trouble { sent: false, error };
        let servers: Vec<Server> = match &self.found {
            Some(server) => vec![server.clone()],
            None => {
                let addresses = resolve(node).map_err(unsent)?;
                let server = |address| Server {
                    host: node.to_owned(),
                    address,
                };
                addresses.into_iter().map(server).collect()
            }
        };
        let mut why = unsent(ErrorKind::AddrNotAvailable.into());
        for server in servers {
            match self.line.ask(&server, request, self.how.patience) {
                Ok(answered) => {
                    (self.found, self.has_heard) = (Some(server), true);
                    return Ok(answered);
                }
                Err(trouble) if trouble.sent || is_tls_failure(&trouble.error) => {
                    return Err(trouble);
                }
                Err(trouble) => why = trouble,
            }
        }
        Err(why)
    }
}

fn accepting_json(request: Request) -> Request {
    request.with("Accept", Some("application/json"))
}

pub(super) fn spelt_ttl(ttl: Duration) -> String {
    format!("{}ms", ttl.as_millis())
}

/// Appends a percent-encoded query parameter to a request target.
pub(super) fn put_parameter(target: &mut String, name: &str, value: &[u8]) {
    target.push(if target.contains('?') { '&' } else { '?' });
    target.push_str(name);
    target.push('=');
    put_query_value(target, value);
}

/// Fills in the nodes from the settings (`KVSTORE_URL`, or else the local node) if the command line names none.
fn with_nodes(mut how: How) -> Result<How, StartError> {
    if how.nodes.is_empty() {
        let settings = status::settings_around()?;
        how.nodes = match &settings.url {
            Some(urls) => nodes(urls).map_err(|refused| StartError {
                error: format!("KVSTORE_URL: {}", refused.error),
                ..refused
            })?,
            None => vec![status::node_of(&settings)],
        };
    }
    Ok(how)
}
