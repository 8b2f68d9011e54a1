//! The queue of a core's connections that are ready.
//!
//! A queued connection keeps its position until it is served. A connection that has been read from and still has data
//! moves to the back. Otherwise a few clients that always have data would use up every iteration of the event loop, and
//! starve the rest.

use std::net::TcpStream;

use crate::base::slab::Slab;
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
    /// True if the connection has been read from since the last [`ReadyQueue::rotate_served`], and still has data.
    pub(super) was_served: bool,
    /// True if the peer has closed or has sent urgent data. Only `WouldBlock`, not a short read, then means that the
    /// socket is empty.
    pub(super) must_read_until_blocked: bool,
}

impl Connection {
    pub(super) fn new(socket: TcpStream, interest: u32) -> Connection {
        Connection { socket, interest, flags: 0, pending: false, was_served: false, must_read_until_blocked: false }
    }
}

/// The ready connections, in the order in which they are to be served.
#[derive(Default)]
pub(super) struct ReadyQueue(Vec<Token>);

impl ReadyQueue {
    /// Whether any connection in the queue is pending.
    pub(super) fn any_pending(&self, all: &Slab<Connection>) -> bool {
        self.0.iter().any(|token| is_pending(all, *token))
    }

    /// Queues a connection that has just become pending.
    pub(super) fn push(&mut self, token: Token) {
        self.0.push(token);
    }

    /// Drops the connections that are no longer pending from the queue.
    pub(super) fn retain_pending(&mut self, all: &Slab<Connection>) {
        self.0.retain(|token| is_pending(all, *token));
    }

    /// Moves the connections that have been read from to the end of the queue, and returns all of it.
    pub(super) fn rotate_served<'a>(
        &'a mut self,
        all: &'a mut Slab<Connection>,
    ) -> impl Iterator<Item = (Token, &'a Connection)> {
        let was_served = |token: &Token| all.get(token.0).is_some_and(|connection| connection.was_served);
        if self.0.iter().any(was_served) {
            self.0.sort_by_key(was_served);
            let unserved = self.0.partition_point(|token| !was_served(token));
            for token in &self.0[unserved..] {
                all.get_mut(token.0).expect("it is pending").was_served = false;
            }
        }
        let pending = |token: &Token| (*token, all.get(token.0).expect("it is pending"));
        self.0.iter().map(pending)
    }
}

fn is_pending(all: &Slab<Connection>, token: Token) -> bool {
    all.get(token.0).is_some_and(|connection| connection.pending)
}
