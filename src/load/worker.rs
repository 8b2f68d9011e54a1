//! Pure. The state machine of one load thread: it manages the connections, assigns requests and records the results.
//!
//! ```text
//!                 closed loop: each response triggers the next request
//!  generator ──▶ session ═══ driver, socket, server ═══▶ session ──▶ stats ──▶ once a second to the main thread
//!    ▲             ▲
//!    │             └── fixed rate: a due request goes to the connection that has been free the longest
//!   plan          pace
//! ```
//!
//! Time is an argument. The driver ([`crate::load::drive`]) owns the sockets, calls [`Worker::tick`] now and then,
//! reports what happens to the connections, and does what these calls leave in `todo`.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use super::generator::Thread;
use super::phases::PhaseTimes;
use super::plan::{LoadPlan, Workload, share};
use super::requests::Requests;
use super::schedule::{Due, Schedule};
use super::seconds::IntervalStats;
use super::session::{PendingRequest, Session, State};
use super::stats::{Failure, Op, RequestStats};
use crate::base::time::Instant;
use crate::http::Method;

/// A connection that could not be opened is tried again after this; each try costs one request of the run.
const REOPEN_PAUSE: Duration = Duration::from_millis(10);
/// Timeouts are checked at most this often.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// A socket operation that the worker asks the driver to perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SocketAction {
    /// Connect the connection with the first index to the target with the second.
    Open(usize, usize),
    Close(usize),
    /// There are bytes to send.
    Write(usize),
}

/// One thread's part of a run.
pub(crate) struct Worker<'a> {
    plan: Cow<'a, LoadPlan>,
    requests: Requests<'a>,
    schedule: Schedule,
    sessions: Vec<Session>,
    /// The open connections that can take another request. Only used at a fixed rate.
    available: VecDeque<usize>,
    main_op: Op,
    seconds: IntervalStats,
    last_sweep: Instant,
    /// The pending socket actions, in order, so that a connection is closed before it is reopened.
    pub todo: VecDeque<SocketAction>,
}

impl<'a> Worker<'a> {
    /// The part of thread `index`, which begins at `start`.
    pub(crate) fn for_thread(plan: Cow<'a, LoadPlan>, index: usize, start: Instant) -> Worker<'a> {
        let (connections, before) = share(plan.connections as u64, index, plan.threads);
        // Requests are divided in proportion to the connections, as the rate is, so that all threads finish together.
        let requests = plan.requests.map(|all| {
            let up_to = |connections: u64| {
                let product = u128::from(all) * u128::from(connections);
                (product / plan.connections as u128) as u64
            };
            let first = up_to(before);
            (up_to(before + connections) - first, first)
        });
        let thread = Thread {
            index,
            count: plan.threads,
            connections: connections as usize,
            first: requests.map(|(_, first)| first),
        };
        let method = match &plan.work {
            Workload::Custom { method, .. } if method == "HEAD" => Method::Head,
            _ => Method::Get,
        };
        let target = |at: u64| ((before + at) % plan.targets.len() as u64) as usize;
        let left = requests.map(|(mine, _)| mine);
        let schedule = Schedule::new(&plan, thread, start, left);
        Worker {
            requests: Requests::new(plan.clone(), thread, before..before + connections),
            sessions: (0..connections).map(|at| Session::new(target(at), method)).collect(),
            available: VecDeque::new(),
            main_op: plan.work.main_op(),
            seconds: IntervalStats::new(schedule.measure_from, plan.timeout),
            schedule,
            last_sweep: Instant(0),
            todo: VecDeque::new(),
            plan,
        }
    }

    /// Does what is due, and leaves in `todo` what the driver must do now.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.seconds.advance(now);
        if now.since(self.last_sweep) >= SWEEP_INTERVAL || self.last_sweep == Instant(0) {
            self.last_sweep = now;
            for at in 0..self.sessions.len() {
                self.sweep(at, now);
            }
        }
        if self.schedule.begins(now) {
            for at in 0..self.sessions.len() {
                self.fill(at, now, now);
            }
        }
        self.schedule.update_lag(now, !self.available.is_empty());
        self.dispatch_due(now);
    }

    /// Records that the driver woke up this much too late.
    pub(crate) fn woken(&mut self, late: Duration) {
        self.schedule.add_client_lag(late);
    }

    /// Enforces the timeouts of one connection, and reopens it when its pause is over.
    fn sweep(&mut self, at: usize, now: Instant) {
        let session = &self.sessions[at];
        let late = |since: Instant| now.since(since) >= self.plan.timeout;
        match session.state {
            State::Closed(not_before) if not_before <= now && (self.schedule.may_send(now) || session.depth() > 0) => {
                self.sessions[at].state = State::Opening(now);
                self.todo.push_back(SocketAction::Open(at, self.sessions[at].target));
            }
            State::Opening(since) if late(since) => self.broken(at, now, Failure::Connect),
            State::Open if session.oldest().is_some_and(|oldest| late(oldest.sent)) => {
                self.broken(at, now, Failure::TimedOut);
            }
            _ => {}
        }
    }

    /// When the driver must call [`Worker::tick`] again at the latest.
    #[must_use]
    pub(crate) fn due(&self, now: Instant) -> Instant {
        let sweep = self.last_sweep + SWEEP_INTERVAL;
        let next = self.schedule.due(now, !self.available.is_empty());
        next.map_or(sweep, |next| sweep.min(next))
    }

    /// Whether everything is sent and answered, or the run was asked to stop and has waited long enough.
    #[must_use]
    pub(crate) fn is_done(&self, now: Instant) -> bool {
        self.schedule.is_stop_timed_out(now)
            || !self.schedule.may_send(now) && self.sessions.iter().all(|session| session.depth() == 0)
    }

    /// Stops sending requests.
    pub(crate) fn stop(&mut self, now: Instant) {
        self.schedule.stop(now);
    }

    /// A connection is established.
    pub(crate) fn opened(&mut self, at: usize, now: Instant) {
        // A request has been waiting for it since then, or since the start of the run.
        let since = match self.sessions[at].state {
            State::Opening(since) => since.max(self.schedule.start),
            State::Closed(_) | State::Open => now,
        };
        self.sessions[at].state = State::Open;
        if self.sessions[at].depth() > 0 {
            self.sessions[at].begin(now);
            self.todo.push_back(SocketAction::Write(at));
        }
        self.fill(at, now, since);
    }

    #[must_use]
    pub(crate) fn is_open(&self, at: usize) -> bool {
        self.sessions[at].state == State::Open
    }

    /// Whether the connection is still being opened.
    #[must_use]
    pub(crate) fn is_opening(&self, at: usize) -> bool {
        matches!(self.sessions[at].state, State::Opening(_))
    }

    /// Takes bytes that have arrived. The connection is to be kept unless `todo` says otherwise.
    pub(crate) fn received(&mut self, at: usize, now: Instant, bytes: &[u8]) {
        if !self.is_open(at) {
            return;
        }
        let seconds = &mut self.seconds;
        let requests = &mut self.requests;
        let mut keep_alive = self.plan.keep_alive && !self.sessions[at].closing;
        seconds.advance(now);
        seconds.stats.bytes_in += bytes.len() as u64;
        self.sessions[at].record_first_byte(now);
        let taken = self.sessions[at].received(bytes, |pending, response| {
            keep_alive &= response.keep_alive;
            requests.on_response(at, pending.asked, response);
            seconds.answered(&requests.generator, pending, response, now);
        });
        if let Err(failure) = taken {
            self.broken(at, now, failure);
        } else if !keep_alive && self.sessions[at].depth() == 0 {
            self.close(at, now);
        } else if !keep_alive {
            self.sessions[at].closing = true;
        } else {
            self.fill(at, now, now);
        }
    }

    /// The server has closed the connection.
    pub(crate) fn ended(&mut self, at: usize, now: Instant) {
        if !self.is_open(at) {
            return;
        }
        let seconds = &mut self.seconds;
        let requests = &mut self.requests;
        self.sessions[at].ended(|pending, response| {
            requests.on_response(at, pending.asked, response);
            seconds.answered(&requests.generator, pending, response, now);
        });
        if self.sessions[at].depth() > 0 {
            self.broken(at, now, Failure::Closed);
        } else {
            self.close(at, now);
        }
    }

    /// A connection failed, and with it all requests in flight on it.
    pub(crate) fn broken(&mut self, at: usize, now: Instant, failure: Failure) {
        let opening = self.is_opening(at);
        let is_stale_event = opening && failure == Failure::Closed;
        if self.is_closed(at) || is_stale_event {
            return;
        }
        self.seconds.advance(now);
        if failure == Failure::Closed && self.retry(at, now) {
            return;
        }
        let pause = if opening { REOPEN_PAUSE } else { Duration::ZERO };
        // A failed connection attempt fails the request that waits for the connection or, if none does, the next
        // request.
        let costs_next = opening && self.sessions[at].depth() == 0;
        // All pending requests fail: after a timeout, the responses behind the late one would have come later still.
        for pending in self.sessions[at].reset(now + pause) {
            if pending.measured {
                self.lost(now, pending.asked.op, failure);
            }
        }
        if costs_next && self.take_one(now).is_some_and(|due| due.measured) {
            self.lost(now, self.main_op, failure);
        }
        self.reopen(at, now);
    }

    /// Counts a request that gets no response. After the planned end it does not extend the run, because the wait
    /// for the last requests says nothing about the server's rate.
    fn lost(&mut self, now: Instant, op: Op, failure: Failure) {
        self.seconds.stats.lost(op, failure);
        if self.schedule.until.is_none_or(|until| now <= until) {
            self.seconds.last_ended = now;
        }
    }

    /// Moves the pending requests to a new connection, if that cannot repeat a write. Returns true if it does.
    fn retry(&mut self, at: usize, now: Instant) -> bool {
        let session = &mut self.sessions[at];
        let is_read = session.oldest().is_some_and(|pending| self.requests.generator.may_repeat(pending.asked));
        let repeats = !self.schedule.is_stopped() && session.keep_requests(is_read, now);
        if repeats {
            self.reopen(at, now);
        }
        repeats
    }

    /// True if the connection was closed. Its events may still arrive in this loop iteration, even after its successor
    /// was opened.
    fn is_closed(&self, at: usize) -> bool {
        matches!(self.sessions[at].state, State::Closed(_))
    }

    fn close(&mut self, at: usize, now: Instant) {
        // Pause before reconnecting to a server that closes connections as soon as it has accepted them.
        let pause = if self.sessions[at].used { Duration::ZERO } else { REOPEN_PAUSE };
        // No request is in flight on this connection.
        self.sessions[at].reset(now + pause).for_each(drop);
        self.reopen(at, now);
    }

    /// Closes the connection, and opens it again at once or in a later sweep.
    fn reopen(&mut self, at: usize, now: Instant) {
        self.todo.push_back(SocketAction::Close(at));
        if self.sessions[at].state == State::Closed(now) {
            self.sweep(at, now);
        }
    }

    /// The bytes to send. None before the connection is established: a request may be waiting for that.
    #[must_use]
    pub(crate) fn output(&self, at: usize) -> &[u8] {
        if self.is_open(at) { self.sessions[at].output() } else { &[] }
    }

    pub(crate) fn wrote(&mut self, at: usize, bytes: usize) {
        self.seconds.stats.bytes_out += bytes as u64;
        self.sessions[at].wrote(bytes);
    }

    /// All output of this connection has been written.
    pub(crate) fn written(&mut self, at: usize, now: Instant) {
        self.sessions[at].written(now);
    }

    /// Takes one request from those that may be sent now, if any.
    fn take_one(&mut self, now: Instant) -> Option<Due> {
        let due = self.schedule.take(now)?;
        if due.is_first {
            self.requests.generator.restart();
        }
        Some(due)
    }

    /// Queues as many requests on one connection as may be sent. In a closed loop their latency counts from `since`.
    fn fill(&mut self, at: usize, now: Instant, since: Instant) {
        if self.schedule.is_paced() {
            self.schedule.update_lag(now, !self.available.is_empty());
            if !self.sessions[at].listed && self.has_capacity(at) {
                self.sessions[at].listed = true;
                self.available.push_back(at);
            }
            return self.dispatch_due(now);
        }
        let before = self.sessions[at].depth();
        while self.has_capacity(at)
            && let Some(due) = self.take_one(now)
        {
            self.send(at, since, now, due);
        }
        if self.sessions[at].depth() > before {
            self.todo.push_back(SocketAction::Write(at));
        }
    }

    /// At a fixed rate, assigns the requests that are due to connections that can take them.
    fn dispatch_due(&mut self, now: Instant) {
        if !self.schedule.is_paced() {
            return;
        }
        while let Some(&at) = self.available.front() {
            if self.has_capacity(at) {
                let Some(due) = self.take_one(now) else {
                    return;
                };
                self.send(at, now, now, due);
                self.todo.push_back(SocketAction::Write(at));
            }
            self.available.pop_front();
            self.sessions[at].listed = self.has_capacity(at);
            if self.sessions[at].listed {
                self.available.push_back(at);
            }
        }
    }

    fn has_capacity(&self, at: usize) -> bool {
        let session = &self.sessions[at];
        // A connection that is closed after its response takes one request.
        let most = if self.plan.keep_alive { self.plan.pipeline } else { 1 };
        session.state == State::Open && !session.closing && session.depth() < most
    }

    /// Queues a request. Its latency is measured from `sent`, which is earlier than `now` if the connection had to be
    /// opened.
    fn send(&mut self, at: usize, sent: Instant, now: Instant, due: Due) {
        let held_up = self.schedule.is_delayed_by_client(&due, sent);
        let session = &mut self.sessions[at];
        let target = session.target;
        let (out, follow) = session.request();
        let request = self.requests.next(at, target, follow, out);
        session.push_pending(PendingRequest {
            asked: request,
            intended: due.intended,
            sent,
            held_up,
            measured: due.measured,
            marks: PhaseTimes { begun: Some(now), ..PhaseTimes::default() },
        });
    }

    /// The intervals that are over since the last call, oldest first.
    pub(crate) fn complete(&mut self) -> impl Iterator<Item = (u32, RequestStats)> + '_ {
        self.seconds.complete.drain(..)
    }

    /// Adds the processor time this thread has used during the last `watched`.
    pub(crate) fn busy(&mut self, busy: Duration, watched: Duration) {
        self.seconds.stats.busy += busy;
        self.seconds.stats.watched += watched;
    }

    /// Adds the time for which this thread has waited for events.
    pub(super) fn blocked(&mut self, time: Duration) {
        self.seconds.stats.blocked += time;
    }

    /// Finishes the thread's work. Returns the current second and its statistics, when the last request ended, and the
    /// number of requests that were due but never sent.
    #[must_use]
    pub(crate) fn finish(self, now: Instant) -> (u32, RequestStats, Instant, u64) {
        let unsent = self.schedule.unsent(now);
        let mut seconds = self.seconds;
        seconds.stats.keys_end = self.requests.keys_end();
        (seconds.current, seconds.stats, seconds.last_ended, unsent)
    }
}

#[cfg(test)]
pub(super) mod tests;
