//! The resources that a connection uses while the event loop serves it: the core's sockets, coordinator and shared
//! buffers.

use std::collections::VecDeque;
use std::io;

use super::admission::Admission;
use super::api::Op;
use super::encode::Encoder;
use super::pipeline::Slot;
use crate::base::level::Level;
use crate::base::time::Instant;
use crate::node::router::Router;
use crate::node::sight::Reach;
use crate::rt::net::Net;

/// The core's shared state, which the event loop passes to one connection at a time.
pub(crate) struct Context<'a> {
    pub net: &'a mut Net,
    pub router: &'a mut Router,
    pub encoder: &'a Encoder,
    /// The response bytes of the connection that is being served. The buffer is empty again before the next connection
    /// is served.
    pub out: &'a mut Vec<u8>,
    /// Empty pipeline queues that connections can reuse.
    pub spares: &'a mut Vec<VecDeque<Slot>>,
    pub admission: &'a Admission,
    pub now: Instant,
    /// True if a scan has already received its first pages directly in this loop iteration. Further scans get theirs
    /// through the event loop, which serves all connections fairly.
    pub scanned: bool,
    /// True if requests have used up their memory budget. Scans are then refused.
    pub full: bool,
    /// Which peers this node has reached since it started. Data requests wait until it has reached a quorum, and are
    /// refused if the node stops before that, because a write could otherwise reuse a version of an earlier run.
    pub reach: Reach,
    /// True if the node is shutting down. Every response is then the last of its connection.
    pub stopping: bool,
    /// True in the later phase of a shutdown, in which idle connections are closed too.
    pub closing: bool,
}

impl Context<'_> {
    /// Returns true if `op` must be held back, because the node has just started and has not yet reached the peers that
    /// `op` needs.
    pub(super) fn waits(&self, op: &Op<'_>) -> bool {
        if self.reach == Reach::Everybody || self.stopping || !op.is_for_data() {
            return false;
        }
        let level = match op {
            Op::Get { level, .. }
            | Op::Scan { level, .. }
            | Op::Several { level, .. }
            | Op::Batch(_, level) => *level,
            _ => op
                .single()
                .map_or(Level::Default, |(_, terms)| match terms.level {
                    Level::Default if terms.condition.is_some() => Level::Quorum,
                    level => level,
                }),
        };
        self.reach == Reach::Nobody || self.router.asks_for_more(level)
    }
}

/// What the event loop must do with a connection after serving it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Keep,
    Close,
    /// The connection has become a link from a peer, and must be transferred to the core that serves the link.
    HandOver,
}

impl Fate {
    /// Returns the action after an I/O error. `WouldBlock` and `Interrupted` are not failures, and any other error
    /// closes the connection.
    pub(crate) fn of(error: &io::Error) -> Fate {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Fate::Keep,
            _ => Fate::Close,
        }
    }
}
