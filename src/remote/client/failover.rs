//! Chooses the node for a request, and passes the request on to the next if that is safe.

use std::io;
use std::time::Duration;

use super::error::{is_declined, is_from_node, may_fail_over};
use super::{Client, Error, RequestKind};
use crate::http::Method;
use crate::remote::connection::{ClientError, Response};
use crate::remote::hedge::{HEDGE_DELAY, Hedged};
use crate::remote::{Request, Server, once, resolve};

/// How long a node may take to accept a connection while others remain to be tried. It allows for one lost packet.
const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// At most one request in this time goes to further nodes, so that a command adds little to an overload.
const HEDGE_INTERVAL: Duration = Duration::from_secs(1);

impl Client {
    /// Returns the nodes, beginning with one that answers a probe, if any does.
    pub(crate) fn nodes_by_preference(&mut self) -> Vec<String> {
        self.choose_node(&mut self.nodes_from_current()).unwrap_or_default();
        self.nodes_from_current()
    }

    pub(super) fn nodes_from_current(&self) -> Vec<String> {
        let mut nodes = self.options.nodes.clone();
        nodes.rotate_left(self.node_index);
        nodes
    }

    /// Returns a response, whatever its status. If a node does not answer or declines the request, the next node is
    /// tried, where that is safe. Sets `may_be_applied` if a write was sent and got no response.
    pub(super) fn send_with_failover(
        &mut self,
        request: &mut Request,
        kind: RequestKind,
        may_be_applied: &mut bool,
    ) -> Result<Response, Error> {
        // The time limit stays fixed once an attempt is in doubt, so that none can outlast that one's receipt.
        if let RequestKind::RepeatableWrite(duration) = kind
            && !*may_be_applied
        {
            self.limit_time(request, duration)?;
        }
        let mut nodes = self.nodes_from_current();
        let mut untried = nodes.clone();
        let mut declined = None;
        loop {
            let outcome = self.send_to_one_of(&mut untried, request, kind, may_be_applied);
            if let Some(position) = untried.iter().position(|name| name == self.current()) {
                untried.remove(position);
            }
            let is_last = untried.is_empty();
            let client_error = match outcome {
                Ok(response) if is_last || !is_declined(&response, kind) => return Ok(response),
                Ok(response) => {
                    // The refusal is kept, in case all later nodes are silent.
                    declined = Some((self.node_index, response));
                    self.server = None;
                    continue;
                }
                Err(client_error) => client_error,
            };
            *may_be_applied |= client_error.sent && kind != RequestKind::Read;
            self.switch_to_next();
            if is_last || !may_fail_over(&client_error, kind) {
                // One node's 503 is more informative than another's silence, unless the silent node may have applied
                // the write.
                let Some((node_index, response)) = declined.filter(|_| !*may_be_applied) else {
                    nodes.retain(|name| !untried.contains(name));
                    return Err(Error::no_answer(client_error, kind, &nodes.join(", ")));
                };
                self.node_index = node_index;
                return Ok(response);
            }
        }
    }

    /// Sends a request to one of `untried`, which becomes the current node. Empties the list if none of them answers.
    /// Sets `may_be_applied` if a write has gone to several.
    fn send_to_one_of(
        &mut self,
        untried: &mut Vec<String>,
        request: &mut Request,
        kind: RequestKind,
        may_be_applied: &mut bool,
    ) -> Result<Response, ClientError> {
        let timeout = self.options.timeout;
        self.choose_node(untried).map_err(|error| ClientError { sent: false, error })?;
        if untried.len() == 1 {
            return self.send_to_current(request, kind, timeout);
        }
        let is_repeatable = matches!(kind, RequestKind::RepeatableWrite(_));
        if is_repeatable || kind == RequestKind::Read && request.method == Method::Get {
            let outcome = self.send_hedged(untried, request);
            let copies = self.connection.hedged_copies;
            *may_be_applied |= is_repeatable && copies > 1;
            let response = outcome.map_err(|error| ClientError { sent: copies > 0, error })?;
            // These two are repeated at the same node, with another token or after a pause.
            if response.status != 401 && !response.is_rate_limited() {
                return Ok(response);
            }
        }
        self.send_to_current(request, kind, timeout.min(FAILOVER_CONNECT_TIMEOUT))
    }

    /// Probes the nodes in `untried`, unless the current node has answered or is the only one. A plain write cannot be
    /// repeated once a frozen node's kernel has taken it.
    fn choose_node(&mut self, untried: &mut Vec<String>) -> io::Result<()> {
        if self.server.is_some() || self.options.nodes.len() == 1 {
            return Ok(());
        }
        self.probe(untried)
    }

    /// Switches to the first of `untried` that answers `/ready`, with any status.
    pub(super) fn probe(&mut self, untried: &mut Vec<String>) -> io::Result<()> {
        let server = self.begin_hedged(untried, &mut Request::new(Method::Get, "/ready"), HEDGE_DELAY)?;
        self.connection.finish_unstreamed(self.options.timeout)?;
        self.server = Some(server);
        Ok(())
    }

    /// Sends a request to the current node, and to the others in `untried` if it is slow to answer.
    fn send_hedged(&mut self, untried: &mut Vec<String>, request: &mut Request) -> io::Result<Response> {
        let sent_at = self.clock.now();
        let delay = HEDGE_DELAY.max(self.may_hedge_at - sent_at);
        let server = self.begin_hedged(untried, request, delay)?;
        if self.clock.now() >= sent_at + delay {
            self.may_hedge_at = sent_at + delay + HEDGE_INTERVAL;
        }
        let response = self.connection.finish(self.options.timeout)?;
        Ok(self.accept(server, request, response))
    }

    /// Switches to the first of `untried` that begins to answer, and moves it to the front. Empties the list if none
    /// does.
    fn begin_hedged(
        &mut self,
        untried: &mut Vec<String>,
        request: &mut Request,
        first_delay: Duration,
    ) -> io::Result<Server> {
        if !self.server.as_ref().is_some_and(|server| self.connection.is_open_to(server)) {
            self.credentials.reload();
        }
        self.credentials.authorize(request);
        let hedged = Hedged { request, names: untried, first_delay, timeout: self.options.timeout };
        let server = self.connection.begin_hedged(&hedged).inspect_err(|_| untried.clear())?;
        let position = |names: &[String]| names.iter().position(|name| *name == server.host).expect("it was asked");
        self.node_index = position(&self.options.nodes);
        let passed_over = position(untried);
        untried.rotate_left(passed_over);
        Ok(server)
    }

    /// Sends a request to the current node. During a token rotation, a request that gets a 401 is repeated with the
    /// other token.
    fn send_to_current(
        &mut self,
        request: &mut Request,
        kind: RequestKind,
        connect_timeout: Duration,
    ) -> Result<Response, ClientError> {
        let server = self.connect(kind, connect_timeout).map_err(|error| ClientError { sent: false, error })?;
        let response = self.send(&server, request)?;
        if response.status != 401 || !self.credentials.switch_token() {
            return Ok(response);
        }
        self.send(&server, request)
    }

    /// Connects to the current node, unless a connection is open. It stays with an address that has answered.
    fn connect(&mut self, kind: RequestKind, timeout: Duration) -> io::Result<Server> {
        let node = &self.options.nodes[self.node_index];
        let addresses = match &self.server {
            Some(server) if self.connection.is_open_to(server) => return Ok(server.clone()),
            Some(server) => vec![server.address],
            None => resolve(node)?,
        };
        self.credentials.reload();
        let server = self.connection.open(node, &addresses, timeout)?;
        if self.is_bulk && kind == RequestKind::Write {
            self.check_not_stopping(&server, timeout)?;
        }
        Ok(server)
    }

    /// Asks on a new connection whether the node is stopping. Such a node may close the connection just as its first
    /// request arrives, which would end a bulk command with an unknown outcome.
    fn check_not_stopping(&mut self, server: &Server, timeout: Duration) -> io::Result<()> {
        let mut probe = Request::new(Method::Get, "/ready");
        self.credentials.authorize(&mut probe);
        let response = self.connection.send(server, &probe, timeout).map_err(|failure| failure.error)?;
        if response.status == 503 && memchr::memmem::find(&response.body, b"stopping").is_some() {
            self.has_reached_node = true;
            return Err(io::Error::other("the node is stopping"));
        }
        Ok(())
    }

    fn send(&mut self, server: &Server, request: &mut Request) -> Result<Response, ClientError> {
        self.credentials.authorize(request);
        let response = self.connection.send_within_rate(server, request, self.options.timeout, self.rate_wait_max)?;
        Ok(self.accept(server.clone(), request, response))
    }

    /// Records that `server` has answered, and finds out whether the response comes from a node.
    fn accept(&mut self, server: Server, request: &Request, mut response: Response) -> Response {
        if response.status == 200 && !is_from_node(&response) && self.last_fields().has_nosniff {
            response.ours = self.is_proxy_of_node(&server, request);
        }
        self.server = Some(server);
        self.has_reached_node = true;
        response
    }

    /// True if `server`, which has answered `request` with another `Server` header, is a proxy in front of nodes.
    fn is_proxy_of_node(&mut self, server: &Server, request: &Request) -> bool {
        if self.proxy.as_ref() != Some(server) {
            let authorization = request.fields.iter().find(|(name, _)| *name == "Authorization");
            let authorization = authorization.map(|(_, value)| value.as_str());
            self.proxy = once::has_front_page(server, authorization, self.options.timeout).then(|| server.clone());
        }
        self.proxy.is_some()
    }
}
