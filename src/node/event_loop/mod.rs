//! The event loop of one core. It is the only task that touches the core's sockets, connections and router.
//!
//! One iteration does the following:
//!
//! 1. It handles messages from other cores, and the results of log writes and tasks, and sends its replies to the
//!    cores. Held reads get the room that has been freed.
//! 2. It serves the sockets that are ready, and then the results that those requests got at once. Connections with bulk
//!    work are only queued. If further messages arrive meanwhile, step 1 is repeated between the sockets.
//! 3. It handles the timers that are due.
//! 4. It sends the queued messages to peers and to other cores.
//! 5. It runs one time quantum of bulk work: pages of scans, large batches, and long bodies and responses. If that
//!    work fills the quantum, steps 1 to 4 are repeated, so that a small request does not wait both for the quantum and
//!    for the other tasks.
//!
//! After an iteration that did work, the loop yields to the other tasks of the core (flush, compaction, disk reads),
//! and occasionally to the reactor for disk completions and timers. After an idle one, it waits briefly and then parks
//! until there is work.
//!
//! All pending requests of a connection are served, with one socket write, before the loop moves to the next
//! connection. If other cores own some of its keys, that write waits for their batches.

mod accept;
mod balance;
mod bulk;
pub(super) mod clients;
mod connectivity;
pub(super) mod credentials;
mod memory;
mod monitoring;
mod overload;
mod peers;
mod scheduler;
mod shutdown;
mod stall;
pub(super) mod start;

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use self::accept::Accepting;
use self::bulk::Bulk;
use self::clients::Clients;
use self::connectivity::Startup;
use self::credentials::Credentials;
use self::memory::MemoryWatch;
use self::shutdown::Shutdown;
use super::Announce;
use super::api::auth::access_policy::AccessPolicy;
use super::api::monitor::MonitorConfig;
use super::api::prefix_rules::PrefixRules;
use super::messages::address::{CoordinatorTicket, ReplyTo};
use super::messages::mesh::{ConnectionTransfer, Msg, MsgKind, Reply};
use super::messages::opened_shards::Started;
use super::replica::link::InboundLink;
use super::router::Router;
use super::shared::cluster_view::Connectivity;
use super::shared::counters::{Counters, WorkClass};
use super::shared::spares::Spares;
use crate::base::hash::Map;
use crate::base::limits::{LOOP_ITERATION_BUDGET, READ_BUFFER_BYTES, REUSED_VALUE_BYTES_MAX};
use crate::base::time::Instant;
use crate::rt::Rt;
use crate::rt::core_loads::CoreLoads;
use crate::rt::net::{Event, Net, Token};
use crate::rt::reload::Latest;
use crate::rt::stop::StopListener;
use crate::store::completions::Completion;
use crate::wire::secrets::Secrets;

/// The clock is read once for this many connections or messages served, because one read costs about 25 ns.
const ITEMS_PER_CLOCK_READ: usize = 4;
/// Messages from other cores wait for at most this many sockets, because those cores may have nothing else to do.
const SOCKETS_PER_EXCHANGE: usize = 4;

/// An iteration that served at least this many items was busy: more have arrived meanwhile, so the next iteration will
/// not be empty.
const BUSY_ITEMS_MIN: usize = 4;

/// The event loop of one core, with its connections and buffers.
pub(crate) struct EventLoop<'r> {
    rt: Rt,
    net: Net,
    router: &'r mut Router,
    counters: Rc<Counters>,
    loads: CoreLoads,
    clients: Clients,
    /// The links that other members have opened to this core.
    inbound_links: Map<Token, InboundLink>,
    pub(super) credentials: Option<Latest<Credentials>>,
    pub(super) prefix_rules: Option<Latest<PrefixRules>>,
    secrets: Option<Latest<Secrets>>,
    /// The read buffer, shared by all connections and links.
    input: Box<[u8]>,
    /// Messages from other cores. Those that do not fit into one iteration wait for the next.
    messages: VecDeque<(usize, Msg)>,
    completions: Vec<Completion>,
    events: Vec<Event>,
    /// When this iteration last began to serve small work. That is exact enough for deadlines, and saves a clock read
    /// per request.
    now: Instant,
    /// When the loop should run next, or `None` while it is parked without a deadline.
    due_at: Option<Instant>,
    /// When the times of this core are sampled next. That needs no timer, because a core never parks for long.
    cpu_sample_at: Instant,
    /// The number of messages, finished writes, finished tasks and ready sockets in this iteration.
    items_served: usize,
    bulk: Bulk,
    memory: MemoryWatch,
    accepting: Accepting,
    startup: Startup,
    stop: StopListener,
    shutdown: Shutdown,
    /// The failure that is ending the node, if any.
    pub(super) fault: Option<String>,
}

impl<'r> EventLoop<'r> {
    pub(crate) fn new(
        rt: &Rt,
        net: Net,
        router: &'r mut Router,
        access_policy: AccessPolicy,
        monitor: MonitorConfig,
        early: Vec<(usize, Msg)>,
        announce: (Announce, Started),
    ) -> EventLoop<'r> {
        let counters = Rc::clone(&router.core.shards.counters);
        let logger = router.core.shards.logger.clone();
        let announce = (rt.core() == 0).then_some(announce);
        let cores = router.core.shards.owners.cores();
        let spare_buffers = Spares::new(&router.core.shards.memory, cores, REUSED_VALUE_BYTES_MAX);
        let overload = overload::for_core(router);
        EventLoop {
            rt: rt.clone(),
            net,
            startup: Startup::new(cores, announce),
            secrets: router.core.cluster.as_ref().and_then(|cluster| cluster.members.config.secrets.clone()),
            router,
            clients: Clients::new(access_policy, monitor, &counters, logger, rt.wall_ms(), spare_buffers, overload),
            counters,
            inbound_links: Map::default(),
            loads: rt.core_loads().clone(),
            credentials: None,
            prefix_rules: None,
            input: vec![0; READ_BUFFER_BYTES].into_boxed_slice(),
            messages: early.into(),
            completions: Vec::new(),
            events: Vec::new(),
            now: rt.now(),
            due_at: None,
            cpu_sample_at: rt.now(),
            items_served: 0,
            bulk: Bulk::default(),
            memory: MemoryWatch::default(),
            accepting: Accepting::default(),
            stop: StopListener::new(rt.stop()),
            shutdown: Shutdown::default(),
            fault: None,
        }
    }

    /// Serves until the node is told to stop and all cores have finished their pending work.
    pub(crate) async fn serve(&mut self) -> io::Result<()> {
        if let Some(cluster) = &mut self.router.core.cluster {
            cluster.peers.start_probe();
        }
        // This must precede the first reply to a ping. A peer that hears from this node must also learn which rows this
        // node still has to send it, or it would regard its own replica as complete.
        self.share_view();
        loop {
            if self.startup.of_core[self.rt.core()] < Connectivity::All {
                self.update_connectivity().await;
            }
            self.items_served = 0;
            let worked = self.run_iteration()?;
            if self.is_finished() {
                self.close_links();
                self.clients.monitor.close(self.now);
                return Ok(());
            }
            if worked {
                self.rt.yield_event_loop(self.items_served >= BUSY_ITEMS_MIN).await;
            } else {
                self.park().await?;
            }
        }
    }

    async fn park(&mut self) -> io::Result<()> {
        self.loads.of(self.rt.core()).on_park();
        let until = [
            self.clients.sweep_at,
            self.clients.hold_timers.front().map(|timer| timer.at),
            self.clients.monitor.wake_at,
            self.clients.overload.review_at,
            self.accepting.paused_until,
            self.shutdown.wake_at(self.now),
            self.router.wake_at(),
            self.router.coordinator.waiting_reads.next_turn_at(),
            self.net.park_limit(self.now),
        ]
        .into_iter()
        .flatten()
        .min();
        self.due_at = until.map(|until| until.max(self.now));
        let stopping = self.shutdown.has_begun();
        let stop = &mut self.stop;
        let router = &self.router;
        let ready = &mut |cx: &mut std::task::Context<'_>| {
            // Every source must be polled, so that each registers the waker.
            let something = router.poll_any(cx).is_ready();
            let must_stop = !stopping && stop.poll_raised(cx).is_ready();
            something || must_stop
        };
        self.net.park(until, ready).await
    }

    /// Runs one iteration: a pass over everything that may have work. Returns true if there was any.
    fn run_iteration(&mut self) -> io::Result<bool> {
        let mut worked = self.serve_small_work()?;
        if let Some(is_quantum_full) = self.run_bulk_quantum() {
            worked = true;
            if is_quantum_full {
                self.serve_small_work()?;
            }
        }
        self.wake_waiting_scans();
        worked |= !self.messages.is_empty() || self.router.core.has_undelivered();
        worked |= self.balance_memory();
        self.clients.shrink_buffer();
        Ok(worked)
    }

    /// Serves everything except bulk work, which is only queued. Returns true if there was any work.
    fn serve_small_work(&mut self) -> io::Result<bool> {
        self.now = self.rt.now();
        self.check_for_stall(self.now);
        self.router.tick(self.now);
        self.reload_credentials();
        self.reload_prefix_rules();
        if let Some(secrets) = self.secrets.as_mut().and_then(Latest::changed) {
            self.set_secrets(secrets);
        }
        self.poll_monitor();
        self.clients.encoder.date.refresh(self.router.core.shards.wall_ms);
        self.clients.encoder.now_ms = self.router.core.shards.now_ms();
        let mut worked = self.exchange_messages();
        let mut events = std::mem::take(&mut self.events);
        self.bulk.connections.clear();
        if self.accepting.has_waited_in_stall && self.accepting.paused_until.is_none() {
            // No event reports that the listeners' queues are empty.
            events.push(Event::Accept);
        }
        self.net.poll(&mut events)?;
        worked |= !events.is_empty();
        self.items_served += events.len();
        let mut items = 0;
        for event in events.drain(..) {
            match event {
                Event::Accept => self.accept()?,
                Event::Ready { token, readable, writable } => self.on_ready(token, readable, writable),
            }
            // The remaining events will be reported again. `Accept` comes first, so a busy core gets to it too.
            if self.is_out_of_time(&mut items) {
                break;
            }
            if items.is_multiple_of(SOCKETS_PER_EXCHANGE) {
                if self.router.core.shards.port.has_arrived() {
                    self.exchange_messages();
                } else if !self.clients.hold_timers.is_empty() {
                    // Output waits for the queued batches.
                    self.router.core.shards.port.ship();
                }
            }
        }
        self.events = events;
        self.publish_member_state();
        worked |= self.router.deliver_peer_responses();
        worked |= self.deliver_task_results();
        worked |= self.router.run_reconfig_calls(&mut self.net);
        self.poll_timers()?;

        self.deliver_outcomes();
        if self.rt.stop().is_raised() {
            worked |= self.advance_shutdown();
        }
        self.send_messages();
        let took = self.rt.now().since(self.now);
        self.counters.add_busy(WorkClass::Small, took);
        Ok(worked)
    }

    /// Handles what has arrived, and replies to other cores before it turns to its own clients. Returns true if there
    /// was any work.
    fn exchange_messages(&mut self) -> bool {
        let worked = self.handle_messages();
        self.router.core.shards.port.ship();
        self.deliver_outcomes();
        worked
    }

    /// Sends the queued messages to peers and to other cores.
    fn send_messages(&mut self) {
        self.send_to_peers();
        self.router.core.shards.port.ship();
    }

    /// Handles messages from other cores, finished writes and finished tasks. Returns true if there were any.
    fn handle_messages(&mut self) -> bool {
        self.router.core.shards.port.receive(&mut self.messages);
        self.router.core.shards.shared.completions().take(&mut self.completions);
        self.items_served += self.messages.len() + self.completions.len();
        let worked = self.items_served > 0;
        let mut items = 0;
        while let Some((from, message)) = self.messages.pop_front() {
            match message.0 {
                MsgKind::Request { ticket, request } => {
                    self.router.on_request(ReplyTo::Core { core: from, ticket }, request)
                }
                MsgKind::Reply { ticket, reply: page @ Reply::Page(_) } => {
                    self.bulk.arrived_pages.push_back((from, ticket, page))
                }
                MsgKind::Reply { ticket, reply } => self.router.on_core_reply(from, ticket, reply),
                MsgKind::Batch(batch) => self.router.coordinator.on_batch(&mut self.router.core, from, batch),
                MsgKind::ReturnedBatch(batch) => self.on_returned_batch(from, batch),
                MsgKind::ReadReply { client, reply } => {
                    self.router.core.shards.on_reads_answered(from, 1);
                    self.router.on_reply(CoordinatorTicket::ReadingClient(client).into(), reply);
                }
                MsgKind::Connectivity(connectivity) => self.on_connectivity(from, connectivity),
                MsgKind::HasReceipts => drop(self.router.core.note_receipts()),
                MsgKind::PopularKey(key) => self.router.coordinator.on_popular_key(&self.router.core, key),
                MsgKind::Drained(reached) => {
                    self.shutdown.cores_drained += 1;
                    // After the next start, the clocks of all cores begin above this version anyway.
                    self.router.core.shards.clock.observe(reached);
                }
                MsgKind::ConnectionTransfer(ConnectionTransfer { connection, peer }) => {
                    match self.net.adopt(connection) {
                        Ok(token) => self.adopt_inbound_link(token, peer),
                        Err(error) => {
                            let line = format!("link of a peer: {error}");
                            self.router.core.shards.logger.warn(&line);
                        }
                    }
                }
                MsgKind::MovedClient(moved) => self.on_moved_client(*moved),
                kind @ (MsgKind::Rollback(_) | MsgKind::Purge(_) | MsgKind::ViewChanged(_) | MsgKind::Epoch(_)) => {
                    self.on_membership_message(from, kind)
                }
                kind @ (MsgKind::WaitsRequest | MsgKind::Waits(_)) => self.on_waits_message(from, kind),
                MsgKind::Sizes(message) => self.on_size_message(from, message),
                // Both belong to startup, which is over.
                MsgKind::Opened(..) | MsgKind::Listen { .. } => {}
            }
            if self.is_out_of_time(&mut items) {
                break;
            }
        }
        for done in self.completions.drain(..) {
            if let Some((reply_to, reply)) = self.router.core.shards.on_log_completion(done) {
                self.router.on_reply(reply_to, reply);
            }
        }
        let worked = self.deliver_task_results() || worked;
        if let Some(why) = self.router.core.shards.shared.completions().take_failure() {
            self.router.core.shards.logger.warn(&why);
            self.fault = Some(why);
            self.rt.stop().raise();
        }
        worked
    }

    /// Delivers the results of finished tasks, and of this iteration's requests that needed no task.
    fn deliver_task_results(&mut self) -> bool {
        let arrived = self.router.deliver_task_results();
        self.items_served += arrived;
        arrived > 0
    }

    /// True if this iteration has used up its time budget. Hundreds of costly requests, each for a value of 8 MiB, may
    /// arrive together. The rest then wait for the next iteration, and other tasks run in between.
    fn is_out_of_time(&self, items: &mut usize) -> bool {
        *items += 1;
        items.is_multiple_of(ITEMS_PER_CLOCK_READ) && self.rt.now().since(self.now) >= LOOP_ITERATION_BUDGET
    }

    fn poll_timers(&mut self) -> io::Result<()> {
        self.router.poll_timers();
        self.router.deliver_handovers();
        self.poll_peers();
        self.poll_hold_timers();
        self.poll_overload();
        self.resume_accepting()?;
        if self.clients.sweep_at.is_some_and(|at| at <= self.now) {
            self.sweep(self.now);
        }
        Ok(())
    }
}
