//! The queue of a core's connections that are ready.
//!
//! A queued connection keeps its position until it is served. A connection that has been read from and still has data
//! moves to the back. Otherwise a few clients that always have data would use up every iteration of the event loop, and
//! starve the rest.

use std::net::TcpStream;

use crate::base::slots::Slots;
use crate::rt::net::Token;

pub(super) struct Connection {
    pub(super) socket: TcpStream,
    /// The events for which the socket is registered in the epoll set, or 0 if it is not registered.
    pub(super) interest: u32,
    /// What the kernel last reported.
    pub(super) flags: u32,
    /// True if the kernel has reported the connection and it has not been served since. If it is edge-triggered, this
    /// stays true until a read empties the socket.
    pub(super) pending: bool,
    /// True if the connection has been read from since the last [`Line::line_up`], and still has data.
    pub(super) sated: bool,
    /// True if the peer has closed or has sent urgent data. Only `WouldBlock`, not a short read, then means that the
    /// socket is empty.
    pub(super) stops_short: bool,
}

impl Connection {
    pub(super) fn new(socket: TcpStream, interest: u32) -> Connection {
        Connection {
            socket,
            interest,
            flags: 0,
            pending: false,
            sated: false,
            stops_short: false,
        }
    }
}

/// The ready connections, in the order in which they are to be served.
#[derive(Default)]
pub(super) struct Line(Vec<Token>);

impl Line {
    /// Whether any connection in the queue is pending.
    pub(super) fn any_pending(&self, all: &Slots<Connection>) -> bool {
        self.0.iter().any(|token| is_pending(all, *token))
    }

    /// Queues a connection that has just become pending.
    pub(super) fn join(&mut self, token: Token) {
        self.0.push(token);
    }

    /// Drops the connections that are no longer pending from the queue.
    pub(super) fn dismiss(&mut self, all: &Slots<Connection>) {
        self.0.retain(|token| is_pending(all, *token));
    }

    /// Moves the connections that have been read from to the end of the queue, and returns all of it.
    pub(super) fn line_up<'a>(
        &'a mut self,
        all: &'a mut Slots<Connection>,
    ) -> impl Iterator<Item = (Token, &'a Connection)> {
        let is_sated = |token: &Token| all.get(token.0).is_some_and(|it| it.sated);
        if self.0.iter().any(is_sated) {
            self.0.sort_by_key(is_sated);
            let hungry = self.0.partition_point(|token| !is_sated(token));
            for token in &self.0[hungry..] {
                all.get_mut(token.0).expect("it is pending").sated = false;
            }
        }
        let pending = |token: &Token| (*token, all.get(token.0).expect("it is pending"));
        self.0.iter().map(pending)
    }
}

fn is_pending(all: &Slots<Connection>, token: Token) -> bool {
    all.get(token.0)
        .is_some_and(|connection| connection.pending)
}
