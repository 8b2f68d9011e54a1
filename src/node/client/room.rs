//! The memory that a large request reserves before its body is read.
//!
//! ```text
//!  head of a large request ─▶ queued ─┬─ granted ───▶ body is read ─▶ executed ─▶ answered: memory is released
//!                                     └─ timed out ─▶ refused with 503
//! ```
//!
//! The socket is not read until the memory is granted, so the body stays in the kernel and the client. A connection has
//! a reservation for one large request at a time, and reads the next one only after the previous one has been answered.

use super::conn::Conn;
use super::context::Context;
use crate::base::limits::{BODY_COPIES, HELD_BYTES_FREE};
use crate::base::planted::{self, Bug};
use crate::http::status::{Reject, Status};
use crate::rt::room::Grant;

/// The state of a connection's memory reservation for a large request.
#[derive(Default)]
pub(super) enum Room {
    #[default]
    None,
    /// The connection is queued for memory.
    Asked,
    /// The wait for memory has timed out.
    Refused,
    Taken {
        grant: Grant,
        /// True while the body is arriving, and false once its request is being executed.
        arriving: bool,
    },
}

impl Room {
    /// Records that the request has arrived completely, so that further input belongs to the next request.
    pub(super) fn carry_out(&mut self) {
        if let Room::Taken { arriving, .. } = self {
            *arriving = false;
        }
    }

    /// Returns the number of reserved bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Room::Taken { grant, .. } => grant.bytes() as usize,
            _ => 0,
        }
    }
}

impl Conn {
    /// Records the result of waiting for memory: the grant, or `None` if the wait has timed out.
    pub(crate) fn admit(&mut self, grant: Option<Grant>) {
        self.room = match grant {
            Some(grant) => Room::Taken {
                grant,
                arriving: true,
            },
            None => Room::Refused,
        };
    }

    /// Reserves, extends or releases memory to match the body that is arriving. Returns true if the socket may be read.
    pub(super) fn find_room(&mut self, context: &mut Context<'_>) -> bool {
        let arriving = self.parser.arriving_bytes();
        if arriving <= HELD_BYTES_FREE && matches!(self.room, Room::None) {
            return true;
        }
        self.settle_room(context, arriving)
    }

    /// The slow path of [`Conn::find_room`], for a body of `bytes` bytes.
    fn settle_room(&mut self, context: &mut Context<'_>, bytes: usize) -> bool {
        let is_large = bytes > HELD_BYTES_FREE;
        let cost = (bytes.next_multiple_of(HELD_BYTES_FREE) * BODY_COPIES) as u64;
        match &mut self.room {
            Room::Taken {
                grant,
                arriving: true,
            } if bytes > 0 => {
                // The length of a chunked body is known only as it arrives.
                let more = cost.saturating_sub(grant.bytes());
                if more == 0 || grant.extend(more) {
                    return true;
                }
                self.refuse_for_room(context);
                return true;
            }
            Room::Taken { .. } if !self.responder.pipeline.is_empty() => return !is_large,
            Room::Taken { .. } => {
                self.room = Room::None;
                context.router.shards.rt.trim_heap();
            }
            Room::Asked => return false,
            Room::Refused => {
                self.refuse_for_room(context);
                return true;
            }
            Room::None => {}
        }
        if !is_large || planted::is(Bug::BodyUncounted) {
            return true;
        }
        if !self.responder.pipeline.is_empty() {
            return false;
        }
        let shards = &context.router.shards;
        match shards.rt.room().take(cost) {
            Some(grant) => self.admit(Some(grant)),
            None => {
                shards.wait_for_room(self.responder.token, cost);
                self.room = Room::Asked;
            }
        }
        !matches!(self.room, Room::Asked)
    }

    /// Refuses the arriving request with 503 for lack of memory.
    pub(super) fn refuse_for_room(&mut self, context: &mut Context<'_>) {
        let text = "too many large requests at once; nothing was done, try again";
        let reject = Reject::new(Status::ServiceUnavailable, text);
        self.responder.reject(context, reject, self.cors);
        self.forget_input();
    }
}
