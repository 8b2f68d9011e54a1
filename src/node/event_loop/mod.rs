//! The event loop of one core. It is the only task that touches the core's sockets, connections and coordinator.
//!
//! One iteration does the following:
//!
//! 1. It handles messages from other cores, and the results of log writes and tasks.
//! 2. It serves the sockets that are ready, and then the results that those requests got at once.
//! 3. It handles the timers that are due.
//! 4. It sends the queued messages to peers and to other cores.
//!
//! After an iteration that did work, the loop yields to the other tasks of the core (flush, compaction, disk reads),
//! and occasionally to the reactor for disk completions and timers. After an idle one, it waits briefly and then parks
//! until there is work.
//!
//! All pending requests of a connection are served, with one socket write, before the loop moves to the next
//! connection.

pub(super) mod credentials;
mod peers;
mod shutdown;
pub(super) mod start;

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;

use super::api::auth::access_policy::AccessPolicy;
use super::api::conn::Conn;
use super::api::conn::context::{ConnAction, Context};
use super::api::conn::pipeline::Slot;
use super::api::response::encode::{Encoder, ResponseOptions};
use super::coordinator::Coordinator;
use super::coordinator::outcome::Outcome;
use super::replica::link::InboundLink;
use super::shared::cluster_view::Connectivity;
use super::shared::counters::{Counters, Metric};
use super::shared::mailbox::RequestId;
use super::shared::mesh::{ConnectionTransfer, Failure, Msg, MsgKind, Started, broadcast};
use super::{Announce, Credentials};
use crate::base::hash::Map;
use crate::base::limits::{
    ACCEPT_PAUSE, ACCEPT_WARN_INTERVAL, CONNECTIONS_PER_CORE_MAX, LOOP_ITERATION_BUDGET,
    READ_BUFFER_BYTES, SMALL_REQUEST_BYTES_MAX, SWEEP_INTERVAL,
};
use crate::base::time::Instant;
use crate::http::date::Date;
use crate::rt::Rt;
use crate::rt::net::{Event, Net, Token};
use crate::rt::reload::Latest;
use crate::store::completions::Completion;

/// The maximum number of connections accepted per iteration, so that a flood of new ones does not starve those that are
/// open.
const ACCEPTS_PER_ITERATION: usize = 16;
/// The clock is read once for this many connections or messages served, because one read costs about 25 ns.
const ITEMS_PER_CLOCK_READ: usize = 4;
/// An iteration that served at least this many items was busy: more have arrived meanwhile, so the next iteration will
/// not be empty.
const BUSY_ITEMS_MIN: usize = 4;
/// The shared output buffer keeps at most this much memory between iterations.
const OUT_BYTES_KEPT: usize = 1 << 20;

/// The event loop of one core, with its connections and buffers.
pub(crate) struct EventLoop<'r> {
    pub(super) rt: Rt,
    pub(super) net: Net,
    pub(super) coordinator: &'r mut Coordinator,
    pub(super) conns: Map<Token, Box<Conn>>,
    /// The links that other members have opened to this core.
    pub(super) inbound_links: Map<Token, InboundLink>,
    pub(super) access_policy: AccessPolicy,
    pub(super) credentials: Option<Latest<Credentials>>,
    encoder: Encoder,
    pub(super) counters: Rc<Counters>,
    /// The read buffer, shared by all connections.
    pub(super) input: Box<[u8]>,
    /// The responses of the connection that is being served.
    out: Vec<u8>,
    /// Empty pipeline queues, kept for reuse.
    spare_queues: Vec<VecDeque<Slot>>,
    /// Messages from other cores. Those that do not fit into one iteration wait for the next.
    messages: VecDeque<(usize, Msg)>,
    completions: Vec<Completion>,
    outcomes: Vec<(RequestId, Outcome)>,
    touched: Vec<Token>,
    /// The connection at which the previous iteration ran out of time, if any.
    next_touched: Option<Token>,
    events: Vec<Event>,
    /// When this iteration began. That is exact enough for deadlines, and saves a clock read per request.
    pub(super) now: Instant,
    /// The number of messages, finished writes, finished tasks and ready sockets in this iteration.
    items_served: usize,
    /// When the connections are next checked for timeouts.
    sweep_at: Option<Instant>,
    /// Accepting is paused until this time.
    accept_at: Option<Instant>,
    /// Until this time, a further pause in accepting is not logged.
    accept_warn_at: Instant,
    /// During shutdown, the time until which connections are still accepted.
    pub(super) accept_until: Instant,
    /// Set when shutdown begins: the time at which the remaining connections are closed by force.
    pub(super) force_close_at: Option<Instant>,
    /// Set in the last step of shutdown: the time after which peers are no longer awaited.
    pub(super) peer_wait_until: Option<Instant>,
    /// True once shutdown has stopped accepting connections, and closes the idle ones.
    pub(super) closing: bool,
    /// The number of cores that will send no more requests to others. It includes this core once `drained` is set.
    pub(super) cores_drained: usize,
    pub(super) drained: bool,
    /// True if the node is shutting down and this core refuses new requests from peers, which store hints instead.
    pub(super) refuses_peers: bool,
    /// The failure that is ending the node, if any.
    pub(super) fault: Option<String>,
    /// The connectivity that each core has reached since the start.
    core_connectivity: Vec<Connectivity>,
    /// The lowest connectivity of all cores. A request waits until this is sufficient for it.
    connectivity: Connectivity,
    /// On core 0, the callback to run when all cores are ready.
    announce: Option<(Announce, Started)>,
}

impl<'r> EventLoop<'r> {
    pub(crate) fn new(
        rt: &Rt,
        net: Net,
        coordinator: &'r mut Coordinator,
        access_policy: AccessPolicy,
        early: Vec<(usize, Msg)>,
        announce: (Announce, Started),
    ) -> EventLoop<'r> {
        let counters = Rc::clone(&coordinator.shards.counters);
        EventLoop {
            rt: rt.clone(),
            net,
            core_connectivity: vec![Connectivity::default(); coordinator.shards.owners.cores()],
            connectivity: Connectivity::default(),
            coordinator,
            conns: Map::default(),
            inbound_links: Map::default(),
            access_policy,
            credentials: None,
            encoder: Encoder {
                date: Date::new(rt.wall_ms()),
                now_ms: rt.wall_ms(),
                counters: Rc::clone(&counters),
            },
            counters,
            input: vec![0; READ_BUFFER_BYTES].into_boxed_slice(),
            out: Vec::new(),
            spare_queues: Vec::new(),
            messages: early.into(),
            completions: Vec::new(),
            outcomes: Vec::new(),
            touched: Vec::new(),
            next_touched: None,
            events: Vec::new(),
            now: rt.now(),
            items_served: 0,
            sweep_at: None,
            accept_at: None,
            accept_warn_at: rt.now(),
            accept_until: rt.now(),
            force_close_at: None,
            peer_wait_until: None,
            closing: false,
            cores_drained: 0,
            drained: false,
            refuses_peers: false,
            fault: None,
            announce: (rt.core() == 0).then_some(announce),
        }
    }

    /// Serves until the node is told to stop and all cores have finished their pending work.
    pub(crate) async fn serve(&mut self) -> io::Result<()> {
        if let Some(cluster) = &mut self.coordinator.cluster {
            cluster.members.peers.start_probe();
        }
        // This must precede the first reply to a ping. A peer that hears from this node must also learn which rows this
        // node still has to send it, or it would regard its own replica as complete.
        self.share_view();
        loop {
            if self.core_connectivity[self.rt.core()] < Connectivity::All {
                self.update_connectivity().await;
            }
            self.items_served = 0;
            let worked = self.run_iteration()?;
            if self.is_finished() {
                self.close_links();
                return Ok(());
            }
            if worked {
                self.rt
                    .yield_event_loop(self.items_served >= BUSY_ITEMS_MIN)
                    .await;
            } else {
                self.park().await?;
            }
        }
    }

    /// Checks this core's startup connectivity, and notifies all cores when it has improved.
    async fn update_connectivity(&mut self) {
        let (connectivity, before) = (self.probe_peers(), self.core_connectivity[self.rt.core()]);
        if connectivity <= before {
            return;
        }
        if before == Connectivity::Pending {
            self.become_ready().await;
        }
        let shards = &mut self.coordinator.shards;
        broadcast(&shards.rt, &mut shards.port, || {
            MsgKind::Connectivity(connectivity)
        });
        self.on_connectivity(self.rt.core(), connectivity);
    }

    async fn become_ready(&mut self) {
        if let (Some((_, started)), Some(cluster)) = (&self.announce, &mut self.coordinator.cluster)
        {
            cluster.members.init_clock_bound(started.newest).await;
        }
        // The view is shared before the node is announced, or `/health` might still say that it is joining.
        self.share_view();
    }

    async fn park(&mut self) -> io::Result<()> {
        let notice = self.force_close_at.filter(|_| !self.closing);
        let until = [
            self.sweep_at,
            self.accept_at,
            notice.map(|_| self.accept_until),
            self.force_close_at,
            self.peer_wait_until.filter(|at| *at > self.now),
            self.coordinator.wake_at(),
        ]
        .into_iter()
        .flatten()
        .min();
        let stopping = self.force_close_at.is_some();
        let (rt, coordinator) = (&self.rt, &self.coordinator);
        let ready = &mut |cx: &mut std::task::Context<'_>| {
            // Every source must be polled, so that each registers the waker.
            let something = coordinator.poll_any(cx).is_ready();
            let stop = !stopping && rt.stop().poll_raised(cx).is_ready();
            something || stop
        };
        self.net.park(until, ready).await
    }

    /// Runs one iteration: a pass over everything that may have work. Returns true if there was any.
    fn run_iteration(&mut self) -> io::Result<bool> {
        self.now = self.rt.now();
        self.coordinator.tick(self.now);
        self.reload_credentials();
        self.encoder.date.refresh(self.coordinator.shards.wall_ms);
        self.encoder.now_ms = self.coordinator.shards.now_ms();
        let mut worked = self.handle_messages();
        self.deliver_outcomes();
        let mut events = std::mem::take(&mut self.events);
        self.net.poll(&mut events)?;
        worked |= !events.is_empty();
        self.items_served += events.len();
        let mut items = 0;
        for event in events.drain(..) {
            match event {
                Event::Accept => self.accept()?,
                Event::Ready {
                    token,
                    readable,
                    writable,
                } => self.on_ready(token, readable, writable),
            }
            // The remaining events will be reported again. `Accept` comes first, so a busy core gets to it too.
            if self.is_out_of_time(&mut items) {
                break;
            }
        }
        self.events = events;
        worked |= self.coordinator.handle_peer_responses();
        worked |= self.deliver_task_results();
        worked |= self.run_loop_requests();
        self.poll_timers()?;
        self.deliver_outcomes();
        if self.rt.stop().is_raised() {
            worked |= self.advance_shutdown();
        }
        self.send_to_peers();
        worked |= !(self.messages.is_empty() && self.coordinator.writable.is_empty());
        self.coordinator.shards.port.ship();
        self.coordinator.shards.memory.report();
        if self.out.capacity() > OUT_BYTES_KEPT {
            self.out = Vec::new();
        }
        Ok(worked)
    }

    /// Handles messages from other cores, finished writes and finished tasks. Returns true if there were any.
    fn handle_messages(&mut self) -> bool {
        self.coordinator.shards.port.receive(&mut self.messages);
        self.coordinator
            .shards
            .shared
            .completions()
            .take(&mut self.completions);
        self.items_served += self.messages.len() + self.completions.len();
        let worked = self.items_served > 0;
        let mut items = 0;
        while let Some((from, message)) = self.messages.pop_front() {
            match message.0 {
                MsgKind::Request { ticket, request } => {
                    self.coordinator.on_core_request(from, ticket, request)
                }
                MsgKind::Reply { ticket, reply } => {
                    self.coordinator.on_core_reply(from, ticket, reply)
                }
                MsgKind::Connectivity(connectivity) => self.on_connectivity(from, connectivity),
                MsgKind::Drained(reached) => {
                    self.cores_drained += 1;
                    // After the next start, the clocks of all cores begin above this version anyway.
                    self.coordinator.shards.clock.observe(reached);
                }
                MsgKind::ConnectionTransfer(ConnectionTransfer { connection, peer }) => {
                    match self.net.adopt(connection) {
                        Ok(token) => self.adopt_inbound_link(token, peer),
                        Err(error) => {
                            let line = format!("link of a peer: {error}");
                            self.coordinator.shards.logger.warn(&line);
                        }
                    }
                }
                kind @ (MsgKind::MemberIdentity(..)
                | MsgKind::Rollback(_)
                | MsgKind::Purge(_)
                | MsgKind::ViewChanged(_)
                | MsgKind::Epoch(_)) => self.on_membership_message(from, kind),
                // Both belong to startup, which is over.
                MsgKind::Opened(..) | MsgKind::Listen => {}
            }
            if self.is_out_of_time(&mut items) {
                break;
            }
        }
        for done in self.completions.drain(..) {
            self.coordinator.on_log_completion(done);
        }
        let worked = self.deliver_task_results() || worked;
        if let Some(why) = self.coordinator.shards.shared.completions().take_failure() {
            self.coordinator.shards.logger.warn(&why);
            self.fault = Some(why);
            self.rt.stop().raise();
        }
        worked
    }

    /// Delivers the results of finished tasks, and of this iteration's requests that needed no task.
    fn deliver_task_results(&mut self) -> bool {
        let arrived = self.coordinator.deliver_task_results();
        self.items_served += arrived;
        arrived > 0
    }

    /// True if this iteration has used up its time budget. Hundreds of costly requests, each for a value of 8 MiB, may
    /// arrive together. The rest then wait for the next iteration, and other tasks run in between.
    fn is_out_of_time(&self, items: &mut usize) -> bool {
        *items += 1;
        items.is_multiple_of(ITEMS_PER_CLOCK_READ)
            && self.rt.now().since(self.now) >= LOOP_ITERATION_BUDGET
    }

    /// Records that a core has reached more of the other members.
    fn on_connectivity(&mut self, core: usize, connectivity: Connectivity) {
        self.core_connectivity[core] = connectivity;
        let all = self
            .core_connectivity
            .iter()
            .min()
            .copied()
            .unwrap_or_default();
        if all == self.connectivity {
            return;
        }
        self.connectivity = all;
        // Requests on these connections may have waited for this.
        self.coordinator.writable.extend(self.conns.keys());
        if let Some((announce, started)) = self.announce.take() {
            announce(&started);
        }
    }

    /// Delivers outcomes to their connections. Each connection sends once, however many outcomes it got.
    fn deliver_outcomes(&mut self) {
        for (token, grant) in self.coordinator.admitted.drain(..) {
            if let Some(conn) = self.conns.get_mut(&token) {
                conn.on_memory_result(grant);
                self.coordinator.writable.push(token);
            }
        }
        let mut items = 0;
        while !(self.coordinator.outcomes.is_empty() && self.coordinator.writable.is_empty()) {
            let mut touched = std::mem::take(&mut self.touched);
            touched.append(&mut self.coordinator.writable);
            std::mem::swap(&mut self.outcomes, &mut self.coordinator.outcomes);
            for (request_id, mut outcome) in self.outcomes.drain(..) {
                if let Some(conn) = self.conns.get_mut(&request_id.token) {
                    match (&outcome, conn.since(request_id.seq)) {
                        (Outcome::Written(written, _), Some(since)) => {
                            self.counters.add_write(*written, self.now.since(since));
                        }
                        (Outcome::Found(_), Some(since)) => {
                            self.counters.add_read(self.rt.now().since(since));
                        }
                        _ => {}
                    }
                    let is_large = outcome.value_bytes() > SMALL_REQUEST_BYTES_MAX;
                    if is_large && self.coordinator.shards.memory.is_over_budget() {
                        outcome = Outcome::Failed(Failure::Busy);
                    }
                    conn.fill(request_id.seq, outcome);
                    if is_large {
                        // Account for the memory now, because the connection may be served much later.
                        let held = &self.coordinator.shards.memory.connections;
                        let others = held.get() - conn.counted;
                        conn.counted = conn.held_bytes();
                        held.set(others + conn.counted);
                    }
                    touched.push(request_id.token);
                }
            }
            touched.sort_unstable();
            touched.dedup();
            // Continue where the last iteration ran out of time, or the connections with the highest tokens would never
            // be served.
            let next = touched.partition_point(|token| Some(*token) < self.next_touched);
            touched.rotate_left(next);
            let mut served = 0;
            while served < touched.len() && !self.is_out_of_time(&mut items) {
                self.serve_connection(touched[served], |conn, context, _| conn.advance(context));
                served += 1;
            }
            let late = served < touched.len();
            self.next_touched = touched.get(served).copied();
            self.coordinator
                .writable
                .extend(touched.drain(..).skip(served));
            self.touched = touched;
            if late {
                return;
            }
        }
    }

    /// Runs `serve` on one connection, updates the memory accounting, and removes the connection if it has ended.
    pub(super) fn serve_connection(
        &mut self,
        token: Token,
        serve: impl FnOnce(&mut Conn, &mut Context<'_>, &mut [u8]) -> ConnAction,
    ) {
        let Some(conn) = self.conns.get_mut(&token) else {
            return;
        };
        let memory = Rc::clone(&self.coordinator.shards.memory);
        let mut context = Context {
            net: &mut self.net,
            coordinator: self.coordinator,
            out: &mut self.out,
            spares: &mut self.spare_queues,
            encoder: &self.encoder,
            policy: &self.access_policy,
            now: self.now,
            scanned: false,
            connectivity: self.connectivity,
            stopping: self.force_close_at.is_some(),
            closing: self.closing,
            is_memory_full: memory.is_full(),
        };
        let mut action = serve(conn, &mut context, &mut self.input);
        let (before, others) = (conn.counted, memory.connections.get() - conn.counted);
        let held = conn.held_bytes();
        if held > before && action == ConnAction::Keep {
            memory.connections.set(others + held);
            if memory.is_over_budget() {
                action = conn.on_overload(&mut context);
            }
        }
        conn.counted = if action == ConnAction::Keep {
            conn.held_bytes()
        } else {
            0
        };
        let held = others + conn.counted;
        memory.connections.set(held);
        self.counters.set(Metric::HeldBytes, held as u64);
        match action {
            ConnAction::Keep => {
                let soon = context.now + SWEEP_INTERVAL;
                if let Some(deadline) = conn.deadline() {
                    let at = deadline.max(soon);
                    self.sweep_at = Some(self.sweep_at.map_or(at, |sweep| sweep.min(at)));
                }
            }
            ConnAction::Close => {
                conn.abandon(&mut context);
                self.out.clear();
                self.conns.remove(&token);
                self.count_connections();
            }
            ConnAction::Transfer => {
                let peer = conn.take_inbound_peer();
                self.conns.remove(&token);
                self.count_connections();
                self.transfer_connection(token, peer);
            }
        }
    }

    fn count_connections(&mut self) {
        let open = self.conns.len() as u64;
        self.counters.set(Metric::Connections, open);
    }

    /// Accepts connections and serves each at once, until the time budget is used up, because a first request may be
    /// costly. Connections that are left waiting are reported again.
    fn accept(&mut self) -> io::Result<()> {
        let deadline = self.rt.now() + LOOP_ITERATION_BUDGET;
        for _ in 0..ACCEPTS_PER_ITERATION {
            match self.net.accept() {
                Ok(Some((token, client))) => {
                    self.on_accepted(token, client.ip());
                    if self.rt.now() >= deadline {
                        break;
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    // The process is out of descriptors or memory. The listener stays ready, so an immediate retry
                    // would spin.
                    self.net.set_accepting(false)?;
                    self.accept_at = Some(self.rt.now() + ACCEPT_PAUSE);
                    self.warn_of_waiting_clients(&error);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Logs that clients are not being accepted. They get no error themselves, so the operator must be told.
    fn warn_of_waiting_clients(&mut self, error: &io::Error) {
        if self.now < self.accept_warn_at {
            return;
        }
        self.accept_warn_at = self.now + ACCEPT_WARN_INTERVAL;
        self.coordinator.shards.logger.warn(&format!(
            "core {}: cannot accept more than {} connections, and clients are waiting: {error}; raise the limit of \
             open files (ulimit -n, LimitNOFILE=) or close idle connections",
            self.rt.core(),
            self.conns.len()
        ));
    }

    /// Starts to serve an accepted connection, or rejects it as busy if this core has too many.
    pub(super) fn on_accepted(&mut self, token: Token, client: IpAddr) {
        let now = self.now;
        if self.conns.len() < CONNECTIONS_PER_CORE_MAX {
            self.counters.count(Metric::ConnectionsAccepted);
            let conn = Conn::new(token, client, now);
            self.conns.insert(token, Box::new(conn));
            self.count_connections();
            self.serve_connection(token, |conn, context, input| {
                conn.on_ready(context, input, true, false)
            });
            return;
        }
        self.counters.count(Metric::ConnectionsRefused);
        let mut response = Vec::new();
        let why = Failure::Busy.into();
        self.encoder
            .error(&mut response, ResponseOptions::CLOSE, &why);
        // Best effort, without waiting: a client that cannot take these few bytes gets a plain close.
        if self.net.write(token, &response).is_ok() {
            self.net.shutdown_write(token);
        }
        self.net.close(token);
    }

    fn poll_timers(&mut self) -> io::Result<()> {
        self.poll_peers();
        if self.sweep_at.is_none() && self.accept_at.is_none() {
            return Ok(());
        }
        let now = self.now;
        if self.accept_at.is_some_and(|at| at <= now) {
            self.accept_at = None;
            if self.force_close_at.is_none() {
                self.net.set_accepting(true)?;
            }
        }
        if self.sweep_at.is_some_and(|at| at <= now) {
            self.sweep(now);
        }
        Ok(())
    }

    /// Handles every connection that has timed out, and schedules the next check.
    fn sweep(&mut self, now: Instant) {
        self.sweep_at = None;
        let mut overdue = Vec::new();
        let mut next: Option<Instant> = None;
        for (token, conn) in &self.conns {
            match conn.deadline() {
                Some(deadline) if deadline <= now => overdue.push(*token),
                Some(deadline) => next = Some(next.map_or(deadline, |next| next.min(deadline))),
                None => {}
            }
        }
        self.sweep_at = next.map(|next| next.max(now + SWEEP_INTERVAL));
        for token in overdue {
            self.serve_connection(token, |conn, context, _| conn.on_timeout(context));
        }
    }
}
