//! The memory that a large request reserves before its body is read.
//!
//! ```text
//!  head of a large request ─▶ queued ─┬─ granted ───▶ body is read ─▶ executed ─▶ answered: memory is released
//!                                     └─ timed out ─▶ refused with 503
//! ```
//!
//! The socket is not read until the memory is granted, so the body stays in the kernel and the client. A connection has
//! a reservation for one large request at a time, and reads the next one only after the previous one has been answered.

use super::Conn;
use super::context::Context;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::limits::{BODY_COPIES, SMALL_REQUEST_BYTES_MAX};
use crate::base::time::{Instant, millis};
use crate::http::server::status::{Reject, Status};
use crate::rt::memory_pool::Grant;

/// The state of a connection's memory reservation for a large request.
#[derive(Default)]
pub(in crate::node::api) enum BodyReservation {
    #[default]
    None,
    /// The connection has been queued for memory since this time.
    Queued(Instant),
    /// The wait for memory has timed out.
    TimedOut,
    Granted {
        grant: Grant,
        /// True while the body is arriving, and false once its request is being executed.
        arriving: bool,
    },
}

impl BodyReservation {
    /// Records that the request has arrived completely, so that further input belongs to the next request.
    pub(super) fn mark_received(&mut self) {
        if let BodyReservation::Granted { arriving, .. } = self {
            *arriving = false;
        }
    }

    /// Returns the number of reserved bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            BodyReservation::Granted { grant, .. } => grant.bytes() as usize,
            _ => 0,
        }
    }
}

impl Conn {
    /// Records the result of waiting for memory: the grant, or `None` if the wait has timed out.
    pub(crate) fn on_memory_result(&mut self, grant: Option<Grant>, now: Instant) {
        if let BodyReservation::Queued(since) = self.reservation {
            self.responder.memory_wait_ms = millis(now.since(since)) as u32;
        }
        self.reservation = match grant {
            Some(grant) => BodyReservation::Granted { grant, arriving: true },
            None => BodyReservation::TimedOut,
        };
    }

    /// Reserves, extends or releases memory to match the body that is arriving. Returns true if the socket may be read.
    pub(super) fn reserve_body_memory(&mut self, context: &mut Context<'_>) -> bool {
        let arriving = self.parser.arriving_bytes();
        if arriving <= SMALL_REQUEST_BYTES_MAX && matches!(self.reservation, BodyReservation::None) {
            return true;
        }
        self.update_reservation(context, arriving)
    }

    /// The slow path of [`Conn::reserve_body_memory`], for a body of `bytes` bytes.
    fn update_reservation(&mut self, context: &mut Context<'_>, bytes: usize) -> bool {
        let is_large = bytes > SMALL_REQUEST_BYTES_MAX;
        let cost = (bytes.next_multiple_of(SMALL_REQUEST_BYTES_MAX) * BODY_COPIES) as u64;
        match &mut self.reservation {
            BodyReservation::Granted { grant, arriving: true } if bytes > 0 => {
                // The length of a chunked body is known only as it arrives.
                let more = cost.saturating_sub(grant.bytes());
                if more == 0 || grant.extend(more) {
                    return true;
                }
                self.refuse_for_memory(context);
                return true;
            }
            BodyReservation::Granted { .. } if !self.responder.pipeline.is_empty() => {
                return !is_large;
            }
            BodyReservation::Granted { .. } => {
                self.reservation = BodyReservation::None;
                context.core.shards.rt.trim_heap();
            }
            BodyReservation::Queued(_) => return false,
            BodyReservation::TimedOut => {
                self.refuse_for_memory(context);
                return true;
            }
            BodyReservation::None => {}
        }
        if !is_large || bugs::is_active(Bug::BodyUncounted) {
            return true;
        }
        if !self.responder.pipeline.is_empty() {
            return false;
        }
        let shards = &context.core.shards;
        match shards.rt.memory_pool().take(cost) {
            Some(grant) => self.on_memory_result(Some(grant), context.now),
            None => {
                shards.wait_for_memory(self.responder.token, cost);
                self.reservation = BodyReservation::Queued(context.now);
            }
        }
        !matches!(self.reservation, BodyReservation::Queued(_))
    }

    /// Refuses the arriving request with 503 for lack of memory.
    pub(super) fn refuse_for_memory(&mut self, context: &mut Context<'_>) {
        let text = "too many large requests at once; nothing was done, try again";
        let reject = Reject::new(Status::ServiceUnavailable, text);
        self.reject(context, reject, &[]);
        self.discard_input();
    }
}
