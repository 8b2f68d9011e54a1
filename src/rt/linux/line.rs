//! The queue of a core's connections that are ready.
//!
//! A connection that is in the queue and has not been served keeps its place. One that has been read from and has more
//! goes to the end: a few clients that always have more would otherwise use up each turn, and the rest would wait for
//! ever.

use std::net::TcpStream;

use crate::base::slots::Slots;
use crate::rt::net::Token;

pub(super) struct Connection {
    pub(super) socket: TcpStream,
    /// As registered in the set; 0: not in the set.
    pub(super) interest: u32,
    /// What the kernel last reported.
    pub(super) flags: u32,
    /// The kernel has reported it, and it has not been served since; after an edge: no read has emptied the socket.
    pub(super) pending: bool,
    /// It has been read from since the last [`Line::line_up`], and has more.
    pub(super) sated: bool,
    /// The peer has ended, or has sent urgent data: only `WouldBlock` means that the socket is empty, not a short read.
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
