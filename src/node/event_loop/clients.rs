//! The part of the event loop that serves client connections: their outcomes, their memory and their timeouts.
//!
//! A request that cannot be answered at once gets an [`Outcome`] from the coordinator later. The exception is a read
//! that another core has answered in its batch: its entry goes straight to the connection, which saves an allocation.
//! Either way, the connection sends its responses in [`EventLoop::deliver_outcomes`].

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use super::EventLoop;
use crate::base::hash::Map;
use crate::base::limits::{SMALL_REQUEST_BYTES_MAX, SWEEP_INTERVAL};
use crate::base::time::Instant;
use crate::http::date::Date;
use crate::http::server::field_cache::FieldCache;
use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::api::conn::Conn;
use crate::node::api::conn::context::{ConnAction, Context};
use crate::node::api::conn::output_hold::HoldTimer;
use crate::node::api::conn::scan_queue::ScanQueue;
use crate::node::api::conn::slot::Slot;
use crate::node::api::monitor::{Monitor, MonitorConfig};
use crate::node::api::overload::Overload;
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::Encoder;
use crate::node::messages::address::RequestId;
use crate::node::messages::outcome::Outcome;
use crate::node::messages::request_batch::RequestBatch;
use crate::node::shared::counters::{Counters, Metric, ReadKind, WriteKind};
use crate::node::shared::failure::Failure;
use crate::node::shared::logging::Logger;
use crate::node::shared::spares::Spares;
use crate::rt::net::Token;

/// The shared output buffer keeps at most this much memory between iterations.
const OUT_BYTES_KEPT: usize = 1 << 20;

/// The client connections of one core, and the buffers that they share.
pub(super) struct Clients {
    pub conns: Map<Token, Box<Conn>>,
    pub access_policy: AccessPolicy,
    field_cache: FieldCache,
    pub encoder: Encoder,
    pub monitor: Monitor,
    /// The cores that have yet to report their waits. A stalled core is not asked again.
    pub cores_asked_for_waits: BTreeSet<usize>,
    pub overload: Overload,
    scan_queue: ScanQueue,
    /// The timers of the connections that hold their output back, earliest first.
    pub hold_timers: VecDeque<HoldTimer>,
    /// When the connections are next checked for timeouts.
    pub sweep_at: Option<Instant>,
    /// The responses of the connection that is being served.
    out: ResponseBuffer,
    /// Empty pipeline queues, kept for reuse.
    spare_queues: Vec<VecDeque<Slot>>,
    /// Empty buffers for responses that are ready before their turn.
    spare_buffers: Spares<Vec<u8>>,
    /// The outcomes that are being delivered.
    outcomes: Vec<(RequestId, Outcome)>,
    /// The connections that have got outcomes, or have other output to send.
    touched: Vec<Token>,
    /// The connection at which the previous iteration ran out of time, if any.
    next_touched: Option<Token>,
}

impl Clients {
    pub(super) fn new(
        access_policy: AccessPolicy,
        monitor: MonitorConfig,
        counters: &Rc<Counters>,
        logger: Logger,
        wall_ms: u64,
        spare_buffers: Spares<Vec<u8>>,
        overload: Overload,
    ) -> Clients {
        Clients {
            conns: Map::default(),
            access_policy,
            monitor: Monitor::new(monitor, logger.clone()),
            cores_asked_for_waits: BTreeSet::new(),
            field_cache: FieldCache::default(),
            encoder: Encoder {
                date: Date::new(wall_ms),
                now_ms: wall_ms,
                counters: Rc::clone(counters),
                logger,
                prefix_rules: None,
            },
            overload,
            scan_queue: ScanQueue::default(),
            hold_timers: VecDeque::new(),
            sweep_at: None,
            out: ResponseBuffer::default(),
            spare_queues: Vec::new(),
            spare_buffers,
            outcomes: Vec::new(),
            touched: Vec::new(),
            next_touched: None,
        }
    }

    /// Frees the shared output buffer if a large response has made it grow.
    pub(super) fn shrink_buffer(&mut self) {
        if self.out.bytes.capacity() > OUT_BYTES_KEPT {
            self.out.bytes = Vec::new();
        }
    }
}

impl EventLoop<'_> {
    /// Passes the answers in a batch that another core has returned to their connections.
    pub(super) fn on_returned_batch(&mut self, from: usize, batch: Box<RequestBatch>) {
        self.router.core.shards.on_reads_answered(from, batch.answers.len());
        self.deliver_answers(batch);
    }

    fn deliver_answers(&mut self, batch: Box<RequestBatch>) {
        self.router.coordinator.waiting_reads.release(batch.answers.len());
        for (token, indexes) in batch.answers.by_connection() {
            let Some(conn) = self.clients.conns.get_mut(&token) else {
                for _ in indexes {
                    self.clients.overload.on_orphan_outcome(self.now, token, false);
                }
                continue;
            };
            for at in indexes {
                let (request_id, entry) = batch.answers.get(at);
                if let Some(since) = conn.pipeline().since(request_id.seq) {
                    self.counters.add_read(ReadKind::Get, self.rt.now().since(since));
                }
                conn.fill_entry(request_id, entry, &mut self.clients.spare_buffers);
            }
            self.router.core.outbox.writable.push(token);
        }
        for token in &batch.waiters {
            if let Some(conn) = self.clients.conns.get_mut(token) {
                conn.output_hold().on_batch_returned();
                self.router.core.outbox.writable.push(*token);
            }
        }
        self.router.core.shards.reuse_batch(batch);
    }

    /// Ends the holds of output that have lasted too long, and drops the timers of those that have ended.
    #[inline]
    pub(super) fn poll_hold_timers(&mut self) {
        while let Some(&timer) = self.clients.hold_timers.front() {
            if let Some(conn) = self.clients.conns.get_mut(&timer.connection)
                && conn.output_hold().lasts(timer.number)
            {
                if timer.at > self.now {
                    return;
                }
                conn.output_hold().end();
                self.router.core.outbox.writable.push(timer.connection);
            }
            self.clients.hold_timers.pop_front();
        }
    }

    /// Resumes the held reads whose turn has come, and delivers outcomes to their connections. Each connection sends
    /// once, however many outcomes it got.
    pub(super) fn deliver_outcomes(&mut self) {
        while let Some(batch) = self.router.core.outbox.answers.pop_front() {
            self.deliver_answers(batch);
        }
        self.resume_held_reads();
        for (token, grant) in self.router.core.outbox.admitted.drain(..) {
            if let Some(conn) = self.clients.conns.get_mut(&token) {
                conn.on_memory_result(grant, self.now);
                self.router.core.outbox.writable.push(token);
            }
        }
        let mut items = 0;
        while !(self.router.core.outbox.outcomes.is_empty() && self.router.core.outbox.writable.is_empty()) {
            let spare = std::mem::take(&mut self.clients.outcomes);
            let mut outcomes = std::mem::replace(&mut self.router.core.outbox.outcomes, spare);
            for (request_id, outcome) in outcomes.drain(..) {
                self.record_outcome(request_id, outcome);
            }
            self.clients.outcomes = outcomes;
            if !self.advance_writable(&mut items) {
                return;
            }
        }
    }

    /// Continues the connections whose reads have room now, or have timed out. It must run after replies have freed
    /// room and before other connections are served, or those would overtake the held reads.
    #[inline]
    fn resume_held_reads(&mut self) {
        let mut items = 0;
        while let Some(read) = self.router.coordinator.waiting_reads.take_turn(self.now) {
            self.serve_connection(read.connection, |conn, context, _| conn.resume_held_read(context, read));
            if self.is_out_of_time(&mut items) {
                break;
            }
        }
    }

    /// Counts an outcome, and stores it in the pipeline of its connection if that is still open.
    #[inline(always)] // Saves a copy of the outcome.
    fn record_outcome(&mut self, request_id: RequestId, mut outcome: Outcome) {
        let Some(conn) = self.clients.conns.get_mut(&request_id.token) else {
            let has_failed = matches!(outcome, Outcome::Failed(_));
            return self.clients.overload.on_orphan_outcome(self.now, request_id.token, has_failed);
        };
        let mut has_written = false;
        match (&outcome, conn.pipeline().since(request_id.seq)) {
            (Outcome::Written(written, _), Some(since)) => self.counters.add_write(*written, self.now.since(since)),
            (Outcome::Verdict(written, verdict), Some(since)) if verdict.result.is_ok() => {
                self.counters.add_write(*written, self.now.since(since));
            }
            (Outcome::Transaction(Ok(_)), Some(since)) => {
                has_written = true;
                self.counters.add_write(WriteKind::Transaction, self.now.since(since));
            }
            (Outcome::Found(_), Some(since)) => self.counters.add_read(ReadKind::Get, self.rt.now().since(since)),
            _ => {}
        }
        let is_large = outcome.value_bytes() > SMALL_REQUEST_BYTES_MAX;
        // `Busy` tells the client that nothing was done.
        if is_large && !has_written && self.router.core.shards.memory.is_over_budget() {
            outcome = Outcome::Failed(Failure::Busy);
        }
        conn.fill(request_id, outcome);
        if is_large {
            // Account for the memory now, because the connection may be served much later.
            let held = &self.router.core.shards.memory.connections;
            let others = held.get() - conn.counted;
            conn.counted = conn.held_bytes();
            held.set(others + conn.counted);
        }
        self.router.core.outbox.writable.push(request_id.token);
    }

    /// Advances each connection that may have output, once. Returns false if the iteration has run out of time.
    fn advance_writable(&mut self, items: &mut usize) -> bool {
        let mut touched = std::mem::take(&mut self.clients.touched);
        touched.append(&mut self.router.core.outbox.writable);
        touched.sort_unstable();
        touched.dedup();
        // Continue where the last iteration ran out of time, or the connections with the highest tokens would never be
        // served.
        let next = touched.partition_point(|token| Some(*token) < self.clients.next_touched);
        touched.rotate_left(next);
        let mut served = 0;
        while served < touched.len() && !self.is_out_of_time(items) {
            self.serve_connection(touched[served], |conn, context, _| conn.advance(context));
            served += 1;
        }
        let has_served_all = served == touched.len();
        self.clients.next_touched = touched.get(served).copied();
        self.router.core.outbox.writable.extend(touched.drain(..).skip(served));
        self.clients.touched = touched;
        has_served_all
    }

    /// Wakes the connections whose scans need not wait any longer.
    pub(super) fn wake_waiting_scans(&mut self) {
        let places = self.router.coordinator.scans.places(&self.router.core);
        let admitted = self.clients.scan_queue.first(places);
        self.router.core.outbox.writable.extend(admitted);
    }

    /// Runs `serve` on one connection, updates the memory accounting, and removes the connection if it has ended.
    pub(super) fn serve_connection(
        &mut self,
        token: Token,
        serve: impl FnOnce(&mut Conn, &mut Context<'_>, &mut [u8]) -> ConnAction,
    ) {
        let Some(conn) = self.clients.conns.get_mut(&token) else {
            return;
        };
        let memory = Rc::clone(&self.router.core.shards.memory);
        let mut context = Context {
            net: &mut self.net,
            core: &mut self.router.core,
            coordinator: &mut self.router.coordinator,
            admin: &mut self.router.admin,
            watches: &mut self.router.watches,
            out: &mut self.clients.out,
            spare_buffers: &mut self.clients.spare_buffers,
            field_cache: &mut self.clients.field_cache,
            encoder: &self.clients.encoder,
            monitor: &mut self.clients.monitor,
            policy: &self.clients.access_policy,
            overload: &mut self.clients.overload,
            scan_queue: &mut self.clients.scan_queue,
            hold_timers: &mut self.clients.hold_timers,
            now: self.now,
            is_bulk_step: false,
            connectivity: self.startup.connectivity,
            stopping: self.shutdown.has_begun(),
            closing: self.shutdown.closing,
            is_memory_full: memory.is_full(),
        };
        conn.pipeline().borrow_from(&mut self.clients.spare_queues);
        let mut action = serve(conn, &mut context, &mut self.input);
        conn.pipeline().return_to(&mut self.clients.spare_queues);
        let before = conn.counted;
        let others = memory.connections.get() - conn.counted;
        let held = conn.held_bytes();
        if held > before && action == ConnAction::Keep {
            memory.connections.set(others + held);
            if memory.is_over_budget() {
                action = conn.on_overload(&mut context);
            }
        }
        conn.counted = if action == ConnAction::Keep { conn.held_bytes() } else { 0 };
        let held = others + conn.counted;
        memory.connections.set(held);
        self.counters.set(Metric::HeldBytes, held as u64);
        match action {
            ConnAction::Keep => {
                let soon = context.now + SWEEP_INTERVAL;
                if let Some(deadline) = conn.deadline() {
                    let at = deadline.max(soon);
                    self.clients.sweep_at = Some(self.clients.sweep_at.map_or(at, |sweep| sweep.min(at)));
                }
            }
            ConnAction::Close => {
                conn.abandon(&mut context);
                self.clients.out.bytes.clear();
                self.clients.conns.remove(&token);
                self.count_connections();
            }
            ConnAction::Transfer => {
                let peer = conn.take_inbound_peer();
                self.clients.conns.remove(&token);
                self.count_connections();
                self.transfer_connection(token, peer);
            }
        }
    }

    pub(super) fn count_connections(&mut self) {
        let open = self.clients.conns.len();
        debug_assert!(open > 0 || self.clients.overload.has_only_orphans(), "a request counts only while it waits");
        self.counters.set(Metric::Connections, open as u64);
        self.loads.of(self.rt.core()).set_open_connections(open);
    }

    /// Handles every connection that has timed out, and schedules the next check.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.clients.sweep_at = None;
        let mut overdue = Vec::new();
        let mut next: Option<Instant> = None;
        for (token, conn) in &self.clients.conns {
            match conn.deadline() {
                Some(deadline) if deadline <= now => overdue.push(*token),
                Some(deadline) => next = Some(next.map_or(deadline, |next| next.min(deadline))),
                None => {}
            }
        }
        self.clients.sweep_at = next.map(|next| next.max(now + SWEEP_INTERVAL));
        for token in overdue {
            self.serve_connection(token, |conn, context, _| conn.on_timeout(context));
        }
    }
}
