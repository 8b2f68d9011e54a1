//! The HTTP client of one thread, which records when each request was sent and when its reply arrived.

use std::io;
use std::time::Duration;

use super::{Node, Plan};
use crate::base::time::Instant;
use crate::judge::answer::Reply;
use crate::judge::ask::Asking;
use crate::judge::wording::Wording;
use crate::remote::Request;
use crate::remote::line::Line;
use crate::rt::plain::Clock;

/// The timeout of a request. By default, a node's own timeout for its peers is shorter, so it responds with an error
/// first.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct Caller<'p> {
    wording: Wording,
    authorization: Option<&'p str>,
    clock: Clock,
    line: Line,
}

/// A reply, with the times at which the request was sent and the reply arrived.
pub(super) struct Heard {
    pub(super) invoke: Instant,
    pub(super) complete: Instant,
    pub(super) reply: Reply,
}

impl<'p> Caller<'p> {
    pub(super) fn new(plan: &'p Plan, clock: Clock) -> io::Result<Caller<'p>> {
        Ok(Caller {
            wording: plan.terms().wording,
            authorization: plan.authorization.as_deref(),
            clock,
            line: Line::new(clock)?,
        })
    }

    /// Sends a request to a node and waits for the reply.
    pub(super) fn ask(&mut self, node: &Node, asking: &Asking) -> Heard {
        self.send(node, asking.request(&self.wording))
    }

    pub(super) fn send(&mut self, node: &Node, request: Request) -> Heard {
        let request = request.with("Authorization", self.authorization);
        let invoke = self.clock.now();
        let reply = self.line.ask(node, &request, PATIENCE).into();
        Heard {
            invoke,
            complete: self.clock.now(),
            reply,
        }
    }

    pub(super) fn rest(&mut self, pause: Duration) -> io::Result<()> {
        self.line.rest(pause)
    }
}

impl Heard {
    /// If the node has rejected the client itself, returns what must be fixed before it serves the client.
    pub(super) fn refusal(&self) -> Option<&'static str> {
        match &self.reply {
            Reply::Answer {
                status: 401 | 403, ..
            } => Some("CLIENT_TOKEN must be a token that may write"),
            Reply::Answer { status: 421, .. } => Some("a node must be called by a name it knows"),
            Reply::Answer {
                status: 400 | 503,
                body,
                ..
            } if body.starts_with(b"unknown parameter")
                || body.starts_with(b"conditions and ttl need") =>
            {
                Some("-conditions needs 0.5.0 or later on every member")
            }
            _ => None,
        }
    }
}
