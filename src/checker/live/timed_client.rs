//! The HTTP client of one thread, which records when each request was sent and when its reply arrived.

use std::io;
use std::time::Duration;

use super::{Node, Plan};
use crate::base::consistency::ConsistencyLevel;
use crate::base::time::Instant;
use crate::checker::client_request::ClientRequest;
use crate::checker::encoding::Encoding;
use crate::checker::local_quorum;
use crate::checker::response::Reply;
use crate::remote::Request;
use crate::remote::connection::Connection;
use crate::rt::threaded::Clock;

/// The timeout of a request. By default, a node's own timeout for its peers is shorter, so it responds with an error
/// first.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct TimedClient<'p> {
    encoding: Encoding,
    authorization: Option<&'p str>,
    clock: Clock,
    connection: Connection,
}

/// A reply, with the times at which the request was sent and the reply arrived.
pub(super) struct TimedReply {
    pub(super) invoke: Instant,
    pub(super) complete: Instant,
    pub(super) reply: Reply,
    /// The key at which a scan continues, encoded for a query.
    pub(super) next: Option<String>,
}

impl<'p> TimedClient<'p> {
    pub(super) fn new(plan: &'p Plan, clock: Clock) -> io::Result<TimedClient<'p>> {
        Ok(TimedClient {
            encoding: plan.client_config().encoding,
            authorization: plan.authorization.as_deref(),
            clock,
            connection: Connection::new(clock)?,
        })
    }

    /// Sends a request to a node and waits for the reply.
    pub(super) fn execute(&mut self, node: &Node, op: &ClientRequest) -> TimedReply {
        let mut timed = self.send(node, op.request(&self.encoding));
        if op.level == ConsistencyLevel::LocalQuorum {
            timed.reply = local_quorum::without_local_replica(&timed.reply).unwrap_or(timed.reply);
        }
        timed
    }

    pub(super) fn send(&mut self, node: &Node, request: Request) -> TimedReply {
        let request = request.with("Authorization", self.authorization);
        let invoke = self.clock.now();
        let response = self.connection.send_within_rate(node, &request, REQUEST_TIMEOUT, Duration::MAX);
        let next = response.as_ref().ok().and_then(|response| response.next.clone());
        TimedReply { invoke, complete: self.clock.now(), reply: response.into(), next }
    }

    pub(super) fn sleep(&mut self, pause: Duration) -> io::Result<()> {
        self.connection.wait_idle(pause)
    }
}

impl TimedReply {
    /// If the node has rejected the client itself, returns what must be fixed before it serves the client.
    pub(super) fn refusal(&self) -> Option<&'static str> {
        match &self.reply {
            Reply::Answer { status: 401 | 403, .. } => Some("CLIENT_TOKEN must be a token that may write"),
            Reply::Answer { status: 421, .. } => Some("a node must be called by a name it knows"),
            _ => None,
        }
    }
}
