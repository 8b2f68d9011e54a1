//! What a connection may use while the loop serves it: the core's sockets, router and shared buffers.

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

/// Lent to one connection at a time.
pub(crate) struct Context<'a> {
    pub net: &'a mut Net,
    pub router: &'a mut Router,
    pub encoder: &'a Encoder,
    /// Answers of the connection being served; empty again when its turn is over.
    pub out: &'a mut Vec<u8>,
    /// Empty pipeline queues that no connection uses now.
    pub spares: &'a mut Vec<VecDeque<Slot>>,
    pub admission: &'a Admission,
    pub now: Instant,
    /// In this turn a scan has already got its first pages at once; those of further scans come through the core's
    /// loop, which gives every connection its turn.
    pub scanned: bool,
    /// Requests hold as much memory as they may: scans are refused.
    pub full: bool,
    /// Which other members have been heard since the start. Before `Quorums` requests for data wait, and if the node
    /// stops meanwhile they are refused: a write could be stamped like one of an earlier run.
    pub reach: Reach,
    /// The node is shutting down: every answer is the last of its connection.
    pub stopping: bool,
    /// And idle connections are closed.
    pub closing: bool,
}

impl Context<'_> {
    /// Whether a request is not begun yet, because members that it needs may be about to appear.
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

/// What becomes of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Keep,
    Close,
    /// It has become the link of another member.
    HandOver,
}

impl Fate {
    /// `WouldBlock` is not a failure; anything else ends the connection.
    pub(crate) fn of(error: &io::Error) -> Fate {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Fate::Keep,
            _ => Fate::Close,
        }
    }
}
