//! Applies the limits of `api::overload` to one connection: admits or refuses its first request, notices when its
//! client leaves, and cancels the work that has not begun.
//!
//! A write is refused only here, before any part of it is sent or queued. Once it is admitted, only a transaction can
//! be cancelled, and only between its attempts.

use std::time::Duration;

use super::Conn;
use super::context::Context;
use super::ready_response::ReadyResponse;
use super::responder::Responder;
use super::slot::State;
use crate::base::limits::{BULK_BYTES_MIN, GIVE_UP_WAIT_MIN};
use crate::base::time::{Instant, millis};
use crate::http::server::parser::Phase;
use crate::http::server::status::Status;
use crate::node::api::auth::tokens::Grant;
use crate::node::api::overload::class::{Class, Demand, Size};
use crate::node::api::overload::{Client, Ending, QueueId, Waiter};
use crate::node::api::request::op::{DataOp, Op};
use crate::node::api::response::encode::ResponseOptions;
use crate::node::messages::outcome::Outcome;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;
use crate::node::shared::request_kind::RequestKind;
use crate::rt::net::Unread;

/// What a connection keeps for load shedding.
#[derive(Default)]
pub(super) struct Shedding {
    first: First,
    presence: Presence,
    /// Set after a write has been refused, until all requests that had arrived behind it are parsed. Their writes are
    /// refused too, because the retry of the first would overwrite them.
    refused_write: Option<QueueId>,
    token_index: u8,
    longest_wait_ms: u16,
}

/// The first request of a connection, until its response begins.
#[derive(Clone, Copy, Default)]
enum First {
    /// There is none, or no limit applies to it.
    #[default]
    None,
    Admitted(Waiter),
    /// It is refused, unless it is a read that needs no disk.
    BeyondLimit(QueueId),
    /// Its refusal has been held back since this time, to see whether the client leaves.
    Probe(QueueId, Instant),
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Presence {
    #[default]
    Connected,
    /// The client has closed its sending side right after its requests, as `nc -N` does, and may still be waiting.
    HalfClosed,
    Left,
}

impl Shedding {
    #[inline]
    pub(super) fn set_token(&mut self, grant: &Grant) {
        self.token_index = u8::try_from(grant.index + 1).unwrap_or(u8::MAX);
    }

    /// True while the end of the client's input would mean something, so that the socket must be read.
    #[inline]
    pub(super) fn has_first(&self) -> bool {
        !matches!(self.first, First::None)
    }

    /// True if the first request is beyond its limit, and so may be answered only from memory.
    #[inline]
    pub(super) fn is_memory_only(&self) -> bool {
        matches!(self.first, First::BeyondLimit(_))
    }

    fn note_wait(&mut self, waited: Duration) {
        self.longest_wait_ms = self.longest_wait_ms.max(u16::try_from(millis(waited)).unwrap_or(u16::MAX));
    }
}

impl Responder {
    /// Starts a request, unless a limit refuses it.
    #[inline(always)] // Saves a copy of the options.
    pub(super) fn start_within_limit(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: &mut Op<'_>) {
        let is_first = context.out.bytes.is_empty() && self.is_drained();
        // Most gets are answered at once, so without a limit they are counted only if they turn out to wait.
        let unlimited_get = match op {
            Op::Data(DataOp::Get { level, .. }) if !context.overload.limits_gets() => Some(*level),
            _ => None,
        };
        if unlimited_get.is_none() && !self.admit(context, op, is_first) {
            return self.refuse_for_overload(context, options);
        }
        self.start_or_hold(context, options, op);
        if let Some(level) = unlimited_get
            && is_first
            && !self.pipeline.is_empty()
        {
            let queue = context.overload.queue_of(Class::new(RequestKind::Get, level, Size::Small));
            let waiter = context.overload.add(context.now, queue, self.shedding.token_index);
            self.shedding.first = First::Admitted(waiter);
        }
    }

    /// Returns false if the request must be refused.
    #[inline(never)]
    fn admit(&mut self, context: &mut Context<'_>, op: &Op<'_>, is_first: bool) -> bool {
        let Op::Data(op) = op else { return true };
        let shedding = &mut self.shedding;
        if let Some(queue) = shedding.refused_write
            && op.writes()
        {
            context.encoder.counters.count_shed(queue.kind, context.now);
            return false;
        }
        let Some(demand) = is_first.then(|| Demand::of(op)).flatten() else {
            return true;
        };
        debug_assert!(!shedding.has_first(), "the previous request has been answered");
        let longest_wait = Duration::from_millis(shedding.longest_wait_ms.into());
        let client = Client { connection: self.token, token_index: shedding.token_index, longest_wait };
        match context.overload.admit(context.now, client, demand) {
            Ok(waiter) => {
                shedding.first = First::Admitted(waiter);
                true
            }
            Err(queue) => {
                shedding.first = First::BeyondLimit(queue);
                if op.writes() {
                    shedding.refused_write = Some(queue);
                }
                matches!(queue.kind, RequestKind::Get | RequestKind::MultiGet)
            }
        }
    }

    /// Refuses a request. A client that has streamed writes without a pause since a refusal would never be served
    /// again, so its connection is closed once the limit has ended.
    #[cold]
    fn refuse_for_overload(&mut self, context: &mut Context<'_>, mut options: ResponseOptions) {
        if self.shedding.refused_write.is_some_and(|queue| !context.overload.is_limited(queue)) {
            options.frame.keep_alive = false;
        }
        self.refuse(context, options, &Failure::Busy.into());
    }

    /// Calls [`Responder::on_first_response`] if the request that was just executed got no slot.
    #[inline]
    pub(super) fn end_first_if_answered(&mut self, context: &mut Context<'_>, from: usize) {
        if self.shedding.has_first() && self.pipeline.is_empty() {
            self.on_first_response(context, from);
        }
    }

    /// Ends the wait of the first request, whose response begins at `from` in the out buffer. A refusal has no slot any
    /// more, and may get a new one in which it is held back.
    pub(super) fn on_first_response(&mut self, context: &mut Context<'_>, from: usize) {
        match std::mem::take(&mut self.shedding.first) {
            First::Admitted(waiter) => {
                let has_client_left = self.shedding.presence == Presence::Left;
                let has_failed = context.out.status >= Some(Status::InternalServerError);
                let ending = Ending { has_failed, has_client_left };
                if let Some(waited) = context.overload.end(context.now, self.token, waiter, ending) {
                    self.shedding.note_wait(waited);
                }
            }
            First::BeyondLimit(queue) if context.out.is_overload => self.on_refusal(context, queue, from),
            First::Probe(_, since) => self.shedding.note_wait(context.now.since(since)),
            First::BeyondLimit(_) | First::None => {}
        }
    }

    #[cold]
    fn on_refusal(&mut self, context: &mut Context<'_>, queue: QueueId, from: usize) {
        context.encoder.counters.count_shed(queue.kind, context.now);
        if matches!(queue.kind, RequestKind::Get | RequestKind::MultiGet) {
            // The read was tried in memory, so its refusal has just been counted like a failure.
            context.encoder.counters.uncount(Metric::ReadsFailed);
        }
        if !self.eof && self.pipeline.is_empty() && context.overload.try_probe(context.now, queue, self.token) {
            self.pipeline.push_front(context.out.bytes.split_off(from));
            self.shedding.first = First::Probe(queue, context.now);
        }
    }

    /// True if the first response is a refusal that is being held back.
    #[inline]
    pub(super) fn is_probed(&self, context: &Context<'_>) -> bool {
        matches!(self.shedding.first, First::Probe(queue, _)
            if context.overload.is_probing(queue, self.token) && !context.stopping)
    }

    /// Handles the end of the client's input. If the client has left while its class of request has a backlog, cancels
    /// what has not begun. The client gets `503`, in case that it has only closed its sending side.
    #[cold]
    pub(super) fn shed_after_eof(&mut self, context: &mut Context<'_>) {
        self.note_departure(context);
        if let First::Admitted(waiter) = self.shedding.first
            && self.shedding.presence == Presence::Left
            && context.overload.is_backlogged(waiter.queue)
        {
            self.cancel_first(context);
        }
    }

    /// Handles the end of the connection.
    pub(super) fn shed_after_close(&mut self, context: &mut Context<'_>) {
        self.note_departure(context);
        let First::Admitted(waiter) = std::mem::take(&mut self.shedding.first) else {
            return;
        };
        if self.shedding.presence == Presence::Left {
            self.cancel_first(context);
        }
        let awaited_outcomes = self.pipeline.front().map_or(0, |slot| match &slot.state {
            State::Write(..) | State::Read(_) | State::ReadWithTagLists(_) => 1,
            State::Running(running) => running.awaited_outcomes(),
            _ => 0,
        });
        if awaited_outcomes > 0 {
            context.overload.add_orphan(self.token, waiter, awaited_outcomes);
        } else {
            let ending = Ending { has_failed: true, has_client_left: true };
            context.overload.end(context.now, self.token, waiter, ending);
        }
    }

    /// Decides, once, whether the client that has closed or reset its connection has given up its first request.
    fn note_departure(&mut self, context: &mut Context<'_>) {
        if self.shedding.presence != Presence::Connected {
            return;
        }
        self.shedding.presence = Presence::HalfClosed;
        match self.shedding.first {
            First::Admitted(waiter) if context.now.since(waiter.since) >= GIVE_UP_WAIT_MIN => {
                self.shedding.presence = Presence::Left;
                context.encoder.counters.count(Metric::GivenUp);
                context.overload.on_given_up(context.now, waiter);
            }
            First::Probe(queue, _) => context.overload.on_probe_given_up(context.now, queue, self.token),
            First::Admitted(_) | First::BeyondLimit(_) | First::None => {}
        }
    }

    /// Lets the first request fail instead of beginning further work. The writes behind it are refused as abandoned.
    fn cancel_first(&mut self, context: &mut Context<'_>) {
        self.has_waited_in_stall = true;
        if let Some(state @ State::Held(_)) = self.pipeline.front().map(|slot| &mut slot.state) {
            context.scan_queue.remove(self.token);
            *state = State::Ready(ReadyResponse::Outcome(Outcome::Failed(Failure::Busy)));
        } else {
            self.pipeline.update(self.pipeline.first_seq(), |running| running.cancel(context));
        }
    }
}

impl Conn {
    /// True if the socket is read although no request may start, because only a read reveals that the client has left.
    #[inline]
    pub(super) fn watches_for_departure(&self, context: &Context<'_>) -> bool {
        self.responder.shedding.has_first() && self.leftover.len() < BULK_BYTES_MIN && !context.is_memory_full
    }

    /// Accepts writes again once all requests that had arrived behind a refused one are parsed. It is called before the
    /// refusal is sent, so a client that waits for that has not repeated its write yet.
    #[inline]
    pub(super) fn end_write_refusals(&mut self, context: &mut Context<'_>) {
        if self.responder.shedding.refused_write.is_some()
            && !self.responder.shedding.has_first()
            && self.leftover.is_empty()
            && self.parser.phase() == Phase::Idle
            && context.net.unread(self.responder.token) == Unread::Nothing
        {
            self.responder.shedding.refused_write = None;
        }
    }

    /// True if the client has given up its request, so that a backlog may cancel it.
    pub(crate) fn has_client_left(&self) -> bool {
        self.responder.shedding.presence == Presence::Left
    }
}
