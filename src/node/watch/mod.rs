//! The watches of one core: streams and long polls. See docs/internals/watches.md.
//!
//! ```text
//!  feeds of all replicas ──keys──▶ followers ──▶ reads ──rows──▶ streams ──events──▶ node::api
//!                          catch-up or scan, in a round ──────────▲
//! ```
//!
//! - `ranges` has the distinct key ranges that are watched, and `layout` the shards that hold each, its *sources*.
//! - `followers` asks each source which watched keys have changed.
//! - `reads` reads each such key once for all its streams, as a GET would.
//! - `stream` queues the events of one client, and knows at which sources it lags.
//! - `rounds` brings a stream up to date: at its start, and whenever it has missed something.
//!
//! A stream that is up to date has no requests of its own, and its token consists of the followers' positions.

mod followers;
mod layout;
mod ranges;
mod reads;
pub(crate) mod resume_token;
mod rounds;
pub(crate) mod stream;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use self::followers::Follower;
use self::layout::{Layouts, Source};
use self::ranges::Ranges;
use self::reads::{ReadKey, Reads};
use self::stream::{Stream, View, WatchEvent, WatchOptions};
use super::core::Core;
use super::messages::address::{ReplyTo, RequestTag, WatchTicket};
use super::messages::mesh::Reply;
use super::peer::link::peers::NotSent;
use super::peer::link::state::PeerResponse;
use super::shared::counters::Metric;
use super::shared::failure::Failure;
use crate::base::changefeed::durable::StateReason;
use crate::base::changefeed::{FeedRequest, FeedResponse, WatchedKeys};
use crate::base::limits::{CLOCK_SPREAD_MS, RESERVED_WATCHES_PER_CORE, RESERVED_WATCHES_PER_TOKEN, WATCH_BYTES};
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::node::shared::quota::{Quota, QuotaLimits};
use crate::wire::protocol::watch::WatchMessage;
use crate::wire::protocol::{Message, RefusalReason};

/// The interval at which timers are checked while any watch exists.
const TICK: Duration = Duration::from_millis(100);
/// The most connections that one iteration of the event loop is given. Other requests are served in between.
const WAKES_PER_ITERATION: usize = 128;

/// All watches of one core.
pub(crate) struct Watches {
    streams: Slab<Box<Stream>>,
    ranges: Ranges,
    layouts: Layouts,
    followers: BTreeMap<Source, Follower>,
    reads: Reads,
    requests: Slab<Request>,
    quota: Quota,
    /// The latest time on this node's clock and on those of the sources. Values that end by then count as expired,
    /// because a source may have reported their expiry already.
    clock_ms: u64,
    /// When each stream is due next.
    timers: BTreeSet<(Instant, u64)>,
    /// The streams whose connections are to be woken.
    ready: VecDeque<u64>,
    /// The streams whose rounds wait for their turn to request pages.
    queued_rounds: VecDeque<u64>,
    /// Each round that has its turn holds a clone of this.
    turns: Rc<()>,
    /// When a follower may have a request to send.
    ask_at: Option<Instant>,
    /// The time of the last tick, or `None` while nothing is watched.
    ticked_at: Option<Instant>,
}

/// A request that has not been answered.
enum Request {
    Follow(Source),
    CatchUp { stream: u64, round: u64, source: Source, sent_at: Instant },
    Read(ReadKey),
}

impl Watches {
    /// Watches may take half of the memory for requests.
    pub(super) fn new(core: &Core) -> Watches {
        let bytes = core.shards.rt.memory_pool().size() as usize / 2 / core.shards.owners.cores();
        Watches {
            streams: Slab::new(),
            ranges: Ranges::default(),
            layouts: Layouts::default(),
            followers: BTreeMap::new(),
            reads: Reads::default(),
            requests: Slab::new(),
            quota: Quota::new(QuotaLimits {
                shared: bytes / WATCH_BYTES,
                reserved: RESERVED_WATCHES_PER_CORE,
                per_tenant: RESERVED_WATCHES_PER_TOKEN,
            }),
            clock_ms: 0,
            timers: BTreeSet::new(),
            ready: VecDeque::new(),
            queued_rounds: VecDeque::new(),
            turns: Rc::default(),
            ask_at: None,
            ticked_at: None,
        }
    }

    /// Starts a watch and returns its id, or `None` if there are too many. Its connection is added to
    /// `Outbox::writable` whenever [`Watches::next_event`] must be called.
    pub(crate) fn start(&mut self, core: &Core, keys: &WatchedKeys, options: WatchOptions) -> Option<u64> {
        if !self.quota.admits(options.tenant) {
            return None;
        }
        for _ in 0..places_of(keys) {
            self.quota.acquire(options.tenant);
        }
        if self.ticked_at.is_none() {
            self.ticked_at = Some(core.now());
            self.clock_ms = 0;
            self.layouts = Layouts::new(core);
        }
        self.check_clock(core);
        let range = self.ranges.find(keys, options.needed).unwrap_or_else(|| {
            let layout = self.layouts.of(core, keys, options.needed);
            let range = self.ranges.insert(keys.clone(), options.needed, layout, core.now());
            self.follow(core, range);
            range
        });
        let id = self.streams.reserve();
        self.ranges.add_stream(range, id);
        let view = View { core, range: self.ranges.get(range), followers: &self.followers, clock_ms: self.clock_ms };
        self.streams.put_back(id, Box::new(Stream::new(view, options, self.reads.next_number())));
        core.shards.counters.set(Metric::Watches, self.streams.len() as u64);
        Some(id)
    }

    /// Removes a watch, if it still exists. Replies that arrive for it later are dropped.
    pub(crate) fn end(&mut self, core: &Core, id: u64) {
        let Some(stream) = self.streams.remove(id) else {
            return;
        };
        for _ in 0..places_of(&self.ranges.get(stream.range).keys) {
            self.quota.release(stream.tenant);
        }
        self.timers.remove(&(stream.timer_at, id));
        if let Some(range) = self.ranges.remove_stream(stream.range, id) {
            self.unfollow(&range);
        }
        core.shards.counters.set(Metric::Watches, self.streams.len() as u64);
    }

    /// Takes the oldest event of a watch. A round goes on only when there is none, and so no faster than the client
    /// reads.
    pub(crate) fn next_event(&mut self, core: &Core, id: u64) -> Option<WatchEvent> {
        if self.streams.get(id)?.needs_advance() {
            self.advance(core, id);
        }
        self.streams.get_mut(id)?.next_event()
    }

    /// Has the next heartbeat of a watch come by `at`.
    pub(crate) fn wake_by(&mut self, core: &Core, id: u64, at: Instant) {
        self.update(core, id, |stream, _| stream.heartbeat_at = stream.heartbeat_at.min(at));
    }

    /// Returns the estimated memory of the watches and their ranges.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.quota.taken() * WATCH_BYTES
    }

    /// Runs `change` on a stream that still exists, and updates its timer.
    fn update<T>(&mut self, core: &Core, id: u64, change: impl FnOnce(&mut Stream, View<'_>) -> T) -> Option<T> {
        let stream = self.streams.get_mut(id)?;
        let range = self.ranges.get(stream.range);
        let result = change(stream, View { core, range, followers: &self.followers, clock_ms: self.clock_ms });
        let due_at = stream.due_at();
        if due_at != stream.timer_at {
            self.timers.remove(&(stream.timer_at, id));
            self.timers.insert((due_at, id));
            stream.timer_at = due_at;
        }
        Some(result)
    }

    /// Like [`Watches::update`], and wakes the stream's connection.
    fn notify(&mut self, core: &Core, id: u64, change: impl FnOnce(&mut Stream, View<'_>)) {
        let was_ready = self.update(core, id, |stream, view| {
            change(stream, view);
            std::mem::replace(&mut stream.is_ready, true)
        });
        if was_ready == Some(false) {
            self.ready.push_back(id);
        }
    }

    fn notify_all(&mut self, core: &Core, change: impl Fn(&mut Stream, View<'_>)) {
        for id in self.streams.tickets(|_| true) {
            self.notify(core, id, &change);
        }
    }

    /// Advances the clock by which expiries are judged.
    fn raise_clock(&mut self, core: &Core, clock_ms: u64) {
        let has_jumped = clock_ms > self.clock_ms + 2 * CLOCK_SPREAD_MS;
        self.clock_ms = self.clock_ms.max(clock_ms);
        // A client must have a token with the new time before it gets what has expired by that time. Otherwise it could
        // resume after the clock is corrected, and lack values.
        if has_jumped {
            self.notify_all(core, Stream::send_token);
        }
    }

    /// Sends all states again if values that were sent as expired are visible again.
    fn check_clock(&mut self, core: &Core) {
        let clocks = self.followers.values().map(|follower| follower.clock_ms);
        let clock_ms = clocks.fold(core.shards.now_ms(), u64::max);
        self.raise_clock(core, clock_ms);
        if clock_ms + CLOCK_SPREAD_MS < self.clock_ms {
            self.clock_ms = clock_ms;
            self.reads.forget_results();
            self.notify_all(core, |stream, view| stream.restart(view, StateReason::ClockSetBack));
        }
    }

    /// Tells this core's shards of the new placement, and follows the replicas of that placement.
    pub(crate) fn on_placement_change(&mut self, core: &Core) {
        if let Some(cluster) = core.cluster() {
            core.shards.shared.placement.set(cluster.members.placement_id(&cluster.peers));
        }
        self.find_sources_again(core);
    }

    /// Gives all ranges new layouts and followers. Each stream then resumes from the positions that it has.
    fn find_sources_again(&mut self, core: &Core) {
        self.notify_all(core, Stream::miss);
        self.followers.clear();
        self.requests.retain(|request| !matches!(request, Request::Follow(_)));
        self.layouts = Layouts::new(core);
        for id in self.ranges.ids() {
            let range = self.ranges.get_mut(id);
            range.layout = self.layouts.of(core, &range.keys, range.needed);
            range.added_at = core.now();
            self.follow(core, id);
        }
        self.notify_all(core, Stream::adopt_layout);
    }

    /// Sends a request to a source, and returns its ticket.
    fn send(&mut self, core: &mut Core, source: Source, mut request: FeedRequest, purpose: Request) -> u64 {
        let ticket = WatchTicket(self.requests.insert(purpose));
        let is_local = source.is_local(core);
        let Some(peers) = core.peers_mut().filter(|_| !is_local) else {
            core.shards.read_changes(Box::new(request), ReplyTo::Watch(ticket));
            return ticket.0;
        };
        if !peers.has_followers(source.node) {
            // A member of the previous release then reports all keys to a follower, with their values.
            request.follower = None;
            request.omits_values = false;
        }
        let message = Message::Watch(WatchMessage::FeedRequest(Box::new(request)));
        if let Err(not_sent) = peers.send_to_shard(source.node, source.shard, RequestTag::Watch(ticket), &message) {
            let failure = if not_sent == NotSent::Busy { Failure::Busy } else { Failure::Lost };
            core.shards.reply_soon(ReplyTo::Watch(ticket), Reply::Changes(Err(failure)));
        }
        ticket.0
    }

    pub(super) fn on_peer_response(&mut self, core: &mut Core, ticket: WatchTicket, response: PeerResponse) {
        let changes = match response {
            PeerResponse::Changes(answer) => Ok(answer),
            PeerResponse::Refused(RefusalReason::Busy) => Err(Failure::Busy),
            PeerResponse::Refused(RefusalReason::Unreadable) => Err(Failure::Unreadable),
            _ => Err(Failure::Lost),
        };
        self.on_reply(core, ticket, Reply::Changes(changes));
    }

    pub(super) fn on_reply(&mut self, core: &mut Core, ticket: WatchTicket, reply: Reply) {
        let Some(request) = self.requests.remove(ticket.0) else {
            return;
        };
        self.raise_clock(core, core.shards.now_ms());
        match (request, reply) {
            (Request::Read(key), Reply::Got(row)) => self.on_read(core, &key, row),
            (Request::Follow(source), Reply::Changes(reply)) => {
                let reply = reply.and_then(|response| self.take_clock(core, *response));
                self.on_report(core, source, reply);
            }
            (Request::CatchUp { stream, round, source, .. }, Reply::Changes(reply)) => {
                let reply = reply.and_then(|response| self.take_clock(core, *response));
                let reply = reply.map(|(response, _)| response);
                self.notify(core, stream, |stream, view| stream.on_catch_up(view, round, source, reply));
            }
            _ => core.on_mismatched_reply(ReplyTo::Watch(ticket)),
        }
    }

    /// Separates the source's clock from a response. A member of the previous release sends none if it lacks the memory
    /// to report expiries.
    fn take_clock(&mut self, core: &Core, mut response: FeedResponse) -> Result<(FeedResponse, u64), Failure> {
        let clock_ms = response.pop_clock().filter(|_| response.durable.is_some()).ok_or(Failure::Lost)?;
        self.raise_clock(core, clock_ms);
        Ok((response, clock_ms))
    }

    /// When [`Watches::poll`] has work next, or `None` if nothing is watched.
    pub(super) fn wake_at(&self, core: &Core) -> Option<Instant> {
        let ticked_at = self.ticked_at?;
        let has_due_timer = self.timers.first().is_some_and(|(at, _)| *at <= ticked_at);
        if has_due_timer || !self.ready.is_empty() || self.can_start_read(core) || self.can_give_turn(core) {
            return Some(ticked_at);
        }
        let next_tick = ticked_at + TICK;
        Some(self.ask_at.filter(|_| !self.reads.is_backlogged()).map_or(next_tick, |at| at.min(next_tick)))
    }

    /// Handles timers, sends the requests that are due, and wakes some connections. Called once per loop iteration.
    pub(super) fn poll(&mut self, core: &mut Core, now: Instant) {
        let Some(ticked_at) = self.ticked_at else {
            return;
        };
        if ticked_at + TICK <= now {
            self.tick(core, now);
        }
        while self.ready.len() < WAKES_PER_ITERATION
            && let Some(&(at, id)) = self.timers.first()
            && Some(at) <= self.ticked_at
        {
            self.notify(core, id, Stream::on_timer);
        }
        if !self.reads.is_backlogged() && self.ask_at.take_if(|at| *at <= now).is_some() {
            self.ask_sources(core, now);
        }
        self.start_reads(core);
        self.give_turns(core);
        while core.outbox.writable.len() < WAKES_PER_ITERATION
            && let Some(id) = self.ready.pop_front()
        {
            if let Some(stream) = self.streams.get_mut(id) {
                stream.is_ready = false;
                core.outbox.writable.push(stream.connection);
            }
        }
    }

    fn tick(&mut self, core: &mut Core, now: Instant) {
        let is_idle = self.streams.len() == 0 && self.followers.is_empty() && self.reads.is_empty();
        self.ticked_at = (!is_idle).then_some(now);
        if core.cluster().is_some_and(|cluster| cluster.members.may_serve(&cluster.peers, false).is_err()) {
            self.notify_all(core, |stream, _| stream.fail(Failure::Lost));
        }
        if self.layouts.is_outdated(core) {
            self.find_sources_again(core);
        }
        self.check_clock(core);
        self.check_followers(core, now);
        self.reads.tick(now);
        let is_lost = |request: &Request| match *request {
            Request::CatchUp { source, sent_at, .. } => source.is_lost(core, sent_at),
            Request::Follow(_) | Request::Read(_) => false,
        };
        for ticket in self.requests.tickets(is_lost) {
            self.on_reply(core, WatchTicket(ticket), Reply::Changes(Err(Failure::Lost)));
        }
    }
}

/// Returns how many times [`WATCH_BYTES`] a watch takes. The core has about four copies of its key or prefix.
fn places_of(keys: &WatchedKeys) -> usize {
    1 + 4 * keys.prefix.len() / WATCH_BYTES
}
