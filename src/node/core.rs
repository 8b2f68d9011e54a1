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

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;

use super::client::admission::Admission;
use super::client::conn::Conn;
use super::client::context::{Context, Fate};
use super::client::encode::{Encoder, Form};
use super::client::pipeline::Slot;
use super::counters::{Counters, Metric};
use super::mailbox::Place;
use super::mesh::{Failure, HandOver, Kind, Msg, Started, tell_others};
use super::replica::link::Served;
use super::router::Router;
use super::router::outcome::Outcome;
use super::sight::Reach;
use super::{Announce, Credentials};
use crate::base::hash::Map;
use crate::base::limits::{
    ACCEPT_PAUSE, ACCEPT_WARN_INTERVAL, CONNECTIONS_PER_CORE_MAX, HELD_BYTES_FREE,
    READ_BUFFER_BYTES, SWEEP_INTERVAL, TURN_BUDGET,
};
use crate::base::time::Instant;
use crate::http::date::Date;
use crate::rt::Rt;
use crate::rt::net::{Event, Net, Token};
use crate::rt::reload::Latest;
use crate::store::completions::Done;

/// The maximum number of connections accepted per iteration, so that a flood of new ones does not starve those that are
/// open.
const ACCEPTS_PER_TURN: usize = 16;
/// The clock is read once for this many connections or messages served, because one read costs about 25 ns.
const LOOKS_PER_CLOCK: usize = 4;
/// An iteration that served at least this many items was busy: more have arrived meanwhile, so the next iteration will
/// not be empty.
const CROWD: usize = 4;
/// The shared output buffer keeps at most this much memory between iterations.
const OUT_BYTES_KEPT: usize = 1 << 20;

/// The event loop of one core, with its connections and buffers.
pub(crate) struct Core<'r> {
    pub(super) rt: Rt,
    pub(super) net: Net,
    pub(super) router: &'r mut Router,
    pub(super) conns: Map<Token, Box<Conn>>,
    /// The links that other members have opened to this core.
    pub(super) served: Map<Token, Served>,
    pub(super) admission: Admission,
    pub(super) credentials: Option<Latest<Credentials>>,
    encoder: Encoder,
    pub(super) counters: Rc<Counters>,
    /// The read buffer, shared by all connections.
    pub(super) input: Box<[u8]>,
    /// The responses of the connection that is being served.
    out: Vec<u8>,
    /// Empty pipeline queues, kept for reuse.
    spares: Vec<VecDeque<Slot>>,
    /// Messages from other cores. Those that do not fit into one iteration wait for the next.
    messages: VecDeque<(usize, Msg)>,
    done: Vec<Done>,
    outcomes: Vec<(Place, Outcome)>,
    touched: Vec<Token>,
    /// The connection at which the previous iteration ran out of time, if any.
    next_touched: Option<Token>,
    events: Vec<Event>,
    /// When this iteration began. That is exact enough for deadlines, and saves a clock read per request.
    pub(super) now: Instant,
    /// The number of messages, finished writes, finished tasks and ready sockets in this iteration.
    served_now: usize,
    /// When the connections are next checked for timeouts.
    sweep_at: Option<Instant>,
    /// Accepting is paused until this time.
    accept_at: Option<Instant>,
    /// Until this time, a further pause in accepting is not logged.
    accept_warn_at: Instant,
    /// During shutdown, the time until which connections are still accepted.
    pub(super) notice_until: Instant,
    /// Set when shutdown begins: the time at which the remaining connections are closed by force.
    pub(super) cut_at: Option<Instant>,
    /// Set in the last step of shutdown: the time after which peers are no longer awaited.
    pub(super) leave_at: Option<Instant>,
    /// True once shutdown has stopped accepting connections, and closes the idle ones.
    pub(super) closing: bool,
    /// The number of cores that will send no more requests to others. It includes this core once `drained` is set.
    pub(super) cores_drained: usize,
    pub(super) drained: bool,
    /// True if the node is shutting down and this core refuses new requests from peers, which store hints instead.
    pub(super) refuses_members: bool,
    /// The failure that is ending the node, if any.
    pub(super) fault: Option<String>,
    /// The connectivity that each core has reached since the start.
    reached: Vec<Reach>,
    /// The lowest connectivity of all cores. A request waits until this is sufficient for it.
    reach: Reach,
    /// On core 0, the callback to run when all cores are ready.
    announce: Option<(Announce, Started)>,
}

impl<'r> Core<'r> {
    pub(crate) fn new(
        rt: &Rt,
        net: Net,
        router: &'r mut Router,
        admission: Admission,
        early: Vec<(usize, Msg)>,
        announce: (Announce, Started),
    ) -> Core<'r> {
        let counters = Rc::clone(&router.shards.counters);
        Core {
            rt: rt.clone(),
            net,
            reached: vec![Reach::default(); router.shards.owners.cores()],
            reach: Reach::default(),
            router,
            conns: Map::default(),
            served: Map::default(),
            admission,
            credentials: None,
            encoder: Encoder {
                date: Date::new(rt.wall_ms()),
                now_ms: rt.wall_ms(),
                counters: Rc::clone(&counters),
            },
            counters,
            input: vec![0; READ_BUFFER_BYTES].into_boxed_slice(),
            out: Vec::new(),
            spares: Vec::new(),
            messages: early.into(),
            done: Vec::new(),
            outcomes: Vec::new(),
            touched: Vec::new(),
            next_touched: None,
            events: Vec::new(),
            now: rt.now(),
            served_now: 0,
            sweep_at: None,
            accept_at: None,
            accept_warn_at: rt.now(),
            notice_until: rt.now(),
            cut_at: None,
            leave_at: None,
            closing: false,
            cores_drained: 0,
            drained: false,
            refuses_members: false,
            fault: None,
            announce: (rt.core() == 0).then_some(announce),
        }
    }

    /// Serves until the node is told to stop and all cores have finished their pending work.
    pub(crate) async fn serve(&mut self) -> io::Result<()> {
        if let Some(cluster) = &mut self.router.cluster {
            cluster.members.peers.begin();
        }
        // This must precede the first reply to a ping. A peer that hears from this node must also learn which rows this
        // node still has to send it, or it would regard its own replica as complete.
        self.share_view();
        loop {
            if self.reached[self.rt.core()] < Reach::Everybody {
                self.reach_out().await;
            }
            self.served_now = 0;
            let worked = self.turn()?;
            if self.is_finished() {
                self.close_links();
                return Ok(());
            }
            if worked {
                self.rt.give_way(self.served_now >= CROWD).await;
            } else {
                self.park().await?;
            }
        }
    }

    /// Checks this core's startup connectivity, and notifies all cores when it has improved.
    async fn reach_out(&mut self) {
        let (reach, before) = (self.look_around(), self.reached[self.rt.core()]);
        if reach <= before {
            return;
        }
        if before == Reach::Nobody {
            self.become_ready().await;
        }
        let shards = &mut self.router.shards;
        tell_others(&shards.rt, &mut shards.port, || Kind::Reached(reach));
        self.on_reached(self.rt.core(), reach);
    }

    async fn become_ready(&mut self) {
        if let (Some((_, started)), Some(cluster)) = (&self.announce, &mut self.router.cluster) {
            cluster.members.set_ceiling(started.newest).await;
        }
        // The view is shared before the node is announced, or `/health` might still say that it is joining.
        self.share_view();
    }

    async fn park(&mut self) -> io::Result<()> {
        let notice = self.cut_at.filter(|_| !self.closing);
        let until = [
            self.sweep_at,
            self.accept_at,
            notice.map(|_| self.notice_until),
            self.cut_at,
            self.leave_at.filter(|at| *at > self.now),
            self.router.wake_at(),
        ]
        .into_iter()
        .flatten()
        .min();
        let stopping = self.cut_at.is_some();
        let (rt, router) = (&self.rt, &self.router);
        let ready = &mut |cx: &mut std::task::Context<'_>| {
            // Every source must be polled, so that each registers the waker.
            let something = router.poll_any(cx).is_ready();
            let stop = !stopping && rt.stop().poll_raised(cx).is_ready();
            something || stop
        };
        self.net.park(until, ready).await
    }

    /// Runs one iteration: a pass over everything that may have work. Returns true if there was any.
    fn turn(&mut self) -> io::Result<bool> {
        self.now = self.rt.now();
        self.router.tick(self.now);
        self.renew_credentials();
        self.encoder.date.refresh(self.router.shards.wall_ms);
        self.encoder.now_ms = self.router.shards.now_ms();
        let mut worked = self.take_mail();
        self.hand_out();
        let mut events = std::mem::take(&mut self.events);
        self.net.poll(&mut events)?;
        worked |= !events.is_empty();
        self.served_now += events.len();
        let mut looks = 0;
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
            if self.is_late(&mut looks) {
                break;
            }
        }
        self.events = events;
        worked |= self.router.take_heard();
        worked |= self.take_arrivals();
        worked |= self.run_errands();
        self.look_at_clock()?;
        self.hand_out();
        if self.rt.stop().is_raised() {
            worked |= self.stop();
        }
        self.send_to_peers();
        worked |= !(self.messages.is_empty() && self.router.stirred.is_empty());
        self.router.shards.port.ship();
        self.router.shards.memory.tell();
        if self.out.capacity() > OUT_BYTES_KEPT {
            self.out = Vec::new();
        }
        Ok(worked)
    }

    /// Handles messages from other cores, finished writes and finished tasks. Returns true if there were any.
    fn take_mail(&mut self) -> bool {
        self.router.shards.port.receive(&mut self.messages);
        self.router.shards.shared.completions().take(&mut self.done);
        self.served_now += self.messages.len() + self.done.len();
        let worked = self.served_now > 0;
        let mut look = 0;
        while let Some((from, message)) = self.messages.pop_front() {
            match message.0 {
                Kind::Ask { ticket, ask } => self.router.on_ask(from, ticket, ask),
                Kind::Reply { ticket, reply } => self.router.on_foreign_reply(from, ticket, reply),
                Kind::Reached(reach) => self.on_reached(from, reach),
                Kind::Drained(reached) => {
                    self.cores_drained += 1;
                    // After the next start, the clocks of all cores begin above this version anyway.
                    self.router.shards.clock.observe(reached);
                }
                Kind::HandOver(HandOver { connection, guest }) => {
                    match self.net.adopt(connection) {
                        Ok(token) => self.welcome(token, guest),
                        Err(error) => {
                            let line = format!("link of a peer: {error}");
                            self.router.shards.logger.warn(&line);
                        }
                    }
                }
                kind @ (Kind::Met(..)
                | Kind::Pulse(_)
                | Kind::Purge(_)
                | Kind::Saw(_)
                | Kind::Changing(_)) => self.on_news_of_members(from, kind),
                // Both belong to startup, which is over.
                Kind::Opened(..) | Kind::Listen => {}
            }
            if self.is_late(&mut look) {
                break;
            }
        }
        for done in self.done.drain(..) {
            self.router.on_done(done);
        }
        let worked = self.take_arrivals() || worked;
        if let Some(why) = self.router.shards.shared.completions().heed_failure() {
            self.router.shards.logger.warn(&why);
            self.fault = Some(why);
            self.rt.stop().raise();
        }
        worked
    }

    /// Delivers the results of finished tasks, and of this iteration's requests that needed no task.
    fn take_arrivals(&mut self) -> bool {
        let arrived = self.router.take_arrivals();
        self.served_now += arrived;
        arrived > 0
    }

    /// True if this iteration has used up its time budget. Hundreds of costly requests, each for a value of 8 MiB, may
    /// arrive together. The rest then wait for the next iteration, and other tasks run in between.
    fn is_late(&self, looks: &mut usize) -> bool {
        *looks += 1;
        looks.is_multiple_of(LOOKS_PER_CLOCK) && self.rt.now().since(self.now) >= TURN_BUDGET
    }

    /// Records that a core has reached more of the other members.
    fn on_reached(&mut self, core: usize, reach: Reach) {
        self.reached[core] = reach;
        let all = self.reached.iter().min().copied().unwrap_or_default();
        if all == self.reach {
            return;
        }
        self.reach = all;
        // Requests on these connections may have waited for this.
        self.router.stirred.extend(self.conns.keys());
        if let Some((announce, started)) = self.announce.take() {
            announce(&started);
        }
    }

    /// Delivers outcomes to their connections. Each connection sends once, however many outcomes it got.
    fn hand_out(&mut self) {
        for (token, grant) in self.router.admitted.drain(..) {
            if let Some(conn) = self.conns.get_mut(&token) {
                conn.admit(grant);
                self.router.stirred.push(token);
            }
        }
        let mut looks = 0;
        while !(self.router.answered.is_empty() && self.router.stirred.is_empty()) {
            let mut touched = std::mem::take(&mut self.touched);
            touched.append(&mut self.router.stirred);
            std::mem::swap(&mut self.outcomes, &mut self.router.answered);
            for (place, mut outcome) in self.outcomes.drain(..) {
                if let Some(conn) = self.conns.get_mut(&place.token) {
                    match (&outcome, conn.since(place.seq)) {
                        (Outcome::Written(written, _), Some(since)) => {
                            self.counters.add_write(*written, self.now.since(since));
                        }
                        (Outcome::Found(_), Some(since)) => {
                            self.counters.add_read(self.rt.now().since(since));
                        }
                        _ => {}
                    }
                    let is_large = outcome.value_bytes() > HELD_BYTES_FREE;
                    if is_large && self.router.shards.memory.is_crammed() {
                        outcome = Outcome::Failed(Failure::Busy);
                    }
                    conn.fill(place.seq, outcome);
                    if is_large {
                        // Account for the memory now, because the connection may be served much later.
                        let held = &self.router.shards.memory.connections;
                        let others = held.get() - conn.counted;
                        conn.counted = conn.held_bytes();
                        held.set(others + conn.counted);
                    }
                    touched.push(place.token);
                }
            }
            touched.sort_unstable();
            touched.dedup();
            // Continue where the last iteration ran out of time, or the connections with the highest tokens would never
            // be served.
            let next = touched.partition_point(|token| Some(*token) < self.next_touched);
            touched.rotate_left(next);
            let mut served = 0;
            while served < touched.len() && !self.is_late(&mut looks) {
                self.serve_one(touched[served], |conn, context, _| conn.settle(context));
                served += 1;
            }
            let late = served < touched.len();
            self.next_touched = touched.get(served).copied();
            self.router.stirred.extend(touched.drain(..).skip(served));
            self.touched = touched;
            if late {
                return;
            }
        }
    }

    /// Runs `serve` on one connection, updates the memory accounting, and removes the connection if it has ended.
    pub(super) fn serve_one(
        &mut self,
        token: Token,
        serve: impl FnOnce(&mut Conn, &mut Context<'_>, &mut [u8]) -> Fate,
    ) {
        let Some(conn) = self.conns.get_mut(&token) else {
            return;
        };
        let memory = Rc::clone(&self.router.shards.memory);
        let mut context = Context {
            net: &mut self.net,
            router: self.router,
            out: &mut self.out,
            spares: &mut self.spares,
            encoder: &self.encoder,
            admission: &self.admission,
            now: self.now,
            scanned: false,
            reach: self.reach,
            stopping: self.cut_at.is_some(),
            closing: self.closing,
            full: memory.is_full(),
        };
        let mut fate = serve(conn, &mut context, &mut self.input);
        let (before, others) = (conn.counted, memory.connections.get() - conn.counted);
        let held = conn.held_bytes();
        if held > before && fate == Fate::Keep {
            memory.connections.set(others + held);
            if memory.is_crammed() {
                fate = conn.on_overload(&mut context);
            }
        }
        conn.counted = if fate == Fate::Keep {
            conn.held_bytes()
        } else {
            0
        };
        let held = others + conn.counted;
        memory.connections.set(held);
        self.counters.set(Metric::HeldBytes, held as u64);
        match fate {
            Fate::Keep => {
                let soon = context.now + SWEEP_INTERVAL;
                if let Some(deadline) = conn.deadline() {
                    let at = deadline.max(soon);
                    self.sweep_at = Some(self.sweep_at.map_or(at, |sweep| sweep.min(at)));
                }
            }
            Fate::Close => {
                conn.abandon(&mut context);
                self.out.clear();
                self.conns.remove(&token);
                self.count_connections();
            }
            Fate::HandOver => {
                let guest = conn.take_guest();
                self.conns.remove(&token);
                self.count_connections();
                self.hand_over(token, guest);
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
        let late = self.rt.now() + TURN_BUDGET;
        for _ in 0..ACCEPTS_PER_TURN {
            match self.net.accept() {
                Ok(Some((token, client))) => {
                    self.admit(token, client.ip());
                    if self.rt.now() >= late {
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
        self.router.shards.logger.warn(&format!(
            "core {}: cannot accept more than {} connections, and clients are waiting: {error}; raise the limit of \
             open files (ulimit -n, LimitNOFILE=) or close idle connections",
            self.rt.core(),
            self.conns.len()
        ));
    }

    /// Starts to serve an accepted connection, or rejects it as busy if this core has too many.
    pub(super) fn admit(&mut self, token: Token, client: IpAddr) {
        let now = self.now;
        if self.conns.len() < CONNECTIONS_PER_CORE_MAX {
            self.counters.count(Metric::ConnectionsAccepted);
            let conn = Conn::new(token, client, now);
            self.conns.insert(token, Box::new(conn));
            self.count_connections();
            self.serve_one(token, |conn, context, input| {
                conn.on_ready(context, input, true, false)
            });
            return;
        }
        self.counters.count(Metric::ConnectionsRefused);
        let mut answer = Vec::new();
        let why = Failure::Busy.into();
        self.encoder.refused(&mut answer, Form::CLOSE, &why);
        // Best effort, without waiting: a client that cannot take these few bytes gets a plain close.
        if self.net.write(token, &answer).is_ok() {
            self.net.shutdown_write(token);
        }
        self.net.close(token);
    }

    fn look_at_clock(&mut self) -> io::Result<()> {
        self.look_at_members();
        if self.sweep_at.is_none() && self.accept_at.is_none() {
            return Ok(());
        }
        let now = self.now;
        if self.accept_at.is_some_and(|at| at <= now) {
            self.accept_at = None;
            if self.cut_at.is_none() {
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
            self.serve_one(token, |conn, context, _| conn.on_overdue(context));
        }
    }
}
