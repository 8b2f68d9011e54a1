//! Holds a read that finds as many reads waiting as its core allows, until its turn or until `NETWORK_TIMEOUT` has
//! passed (docs/decisions/0063-busy-cores.md).
//!
//! A held read is the last request of its pipeline, so no other starts meanwhile and its memory is bounded.
//! Unlike a request that is held for earlier ones of its connection, it also queues with those of other connections:
//!
//! ```text
//!  Never, Resumed ─────a read finds no room───▶ Queued
//!  Queued ─────────────its turn───────────────▶ Resumed
//!  Queued ─────────────timeout────────────────▶ TimedOut   (reads without room get 503)
//!  TimedOut ───────────the core has room──────▶ Resumed
//!  Resumed, TimedOut ──all input has started──▶ Never
//! ```
//!
//! While `Queued`, a GET is a `State::Held` that `Conn::advance` does not start. A multi-get keeps its own slot, and
//! does not start its next wave.

use std::time::Duration;

use super::Conn;
use super::context::{ConnAction, Context};
use crate::base::limits::STALL_DELAY_MAX;
use crate::node::coordinator::waiting_reads::HeldRead;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;
use crate::rt::net::{Token, Unread};

/// How the reads of a connection have been held since it last had no unread requests.
#[derive(Clone, Copy, Default)]
pub(in crate::node::api) struct ReadHold {
    stage: HoldStage,
    /// The sum of the waits. Every request that has arrived meanwhile may have waited that long.
    waited_ms: u16,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum HoldStage {
    #[default]
    Never,
    /// A read waits for its turn.
    Queued,
    /// A read has had its turn.
    Resumed,
    /// A read has timed out, so those behind it are not held until the core has room again.
    TimedOut,
}

impl ReadHold {
    #[inline]
    pub(in crate::node::api) fn is_queued(self) -> bool {
        self.stage == HoldStage::Queued
    }

    pub(in crate::node::api) fn has_had_turn(self) -> bool {
        self.stage == HoldStage::Resumed
    }

    /// Queues the connection for its turn if a read has failed for lack of room. Returns true if it has, and the caller
    /// must then keep the read for another attempt.
    #[cold]
    pub(in crate::node::api) fn try_hold(
        &mut self,
        context: &mut Context<'_>,
        connection: Token,
        failure: Failure,
    ) -> bool {
        if failure != Failure::Busy || !context.coordinator.waiting_reads.is_full() || self.stage == HoldStage::TimedOut
        {
            return false;
        }
        let deadline = context.now + context.core.replicas().timeout();
        context.coordinator.waiting_reads.hold(HeldRead { connection, since: context.now, deadline });
        context.encoder.counters.uncount(Metric::Reads);
        self.stage = HoldStage::Queued;
        true
    }
}

impl Conn {
    /// Continues a connection whose held read has its turn, or has timed out.
    pub(crate) fn resume_held_read(&mut self, context: &mut Context<'_>, read: HeldRead) -> ConnAction {
        let hold = &mut self.responder.read_hold;
        let waited = Duration::from_millis(hold.waited_ms.into()) + context.now.since(read.since);
        hold.waited_ms = u16::try_from(waited.as_millis()).unwrap_or(u16::MAX);
        hold.stage = if context.coordinator.waiting_reads.is_full() { HoldStage::TimedOut } else { HoldStage::Resumed };
        // The client of a write that waits behind the read may have given up.
        self.responder.has_waited_in_stall |= waited > STALL_DELAY_MAX;
        self.advance(context)
    }

    /// Forgets the earlier holds once all requests that have arrived behind them have been started.
    #[inline]
    pub(super) fn end_read_hold(&mut self, context: &mut Context<'_>) {
        let hold = &mut self.responder.read_hold;
        if matches!(hold.stage, HoldStage::Never | HoldStage::Queued) {
            return;
        }
        if !self.stalled && context.net.unread(self.responder.token) == Unread::Nothing {
            *hold = ReadHold::default();
        } else if !context.coordinator.waiting_reads.is_full() {
            // A client that never pauses must not be refused for ever because of one timeout.
            hold.stage = HoldStage::Resumed;
        }
    }
}
