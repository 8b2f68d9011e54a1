//! The watches of one core. Each watch pulls first the current state of its keys, and then their changes, from the
//! shards that hold them.
//!
//! A watch's [`WatchState`] sends requests to its sources, which are local shards or shards of peers. There,
//! `shards::subscribers` answers them from the store's change feed. The state machine turns the replies into events,
//! which `node::api` sends to the client.
//!
//! A watch sends requests only while its client reads. Long-poll requests get small replies. Other requests may return
//! a page, and thus a value of 8 MiB, so a core has only a few of them in flight. After any failure of a source, the
//! watch chooses all its sources again.

mod cursor;
mod expiry_queue;
pub(crate) mod resume_token;
mod sources;
pub(crate) mod state_machine;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use self::cursor::{CursorStep, SourceCursor};
use self::resume_token::WatchStart;
use self::sources::{Choice, SourceChooser};
use self::state_machine::{ExpiryContext, WatchEvent, WatchState};
use super::core::Core;
use super::core::sources::page_request;
use super::messages::address::{ReplyTo, RequestTag, WatchTicket};
use super::messages::mesh::Reply;
use super::peer::link::peers::NotSent;
use super::peer::link::state::PeerResponse;
use super::shards::Shards;
use super::shared::counters::Metric;
use super::shared::failure::Failure;
use crate::base::changefeed::{FeedResponse, WatchedKeys};
use crate::base::limits::{
    FEED_WAIT, RESERVED_WATCHES_PER_CORE, RESERVED_WATCHES_PER_TOKEN, SCAN_PAGE_ROWS, VALUE_BYTES_MAX,
    WATCHES_PER_CORE_MAX,
};
use crate::base::member::NodeId;
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::node::core::ClusterState;
use crate::node::shared::quota::{Quota, QuotaLimits, Tenant};
use crate::rt::net::Token;
use crate::wire::protocol::watch::WatchMessage;
use crate::wire::protocol::{Message, RefusalReason};

/// The interval at which watches are polled for timeouts, expired values and retries, while any watch exists.
const TICK: Duration = Duration::from_millis(250);
/// The time from the first tick after a change until a token is sent. A client may commit rows only with a token.
const TOKEN_DELAY: Duration = Duration::from_millis(500);
/// The interval at which a watch forgets which sources have refused its requests.
const REFUSAL_MEMORY: Duration = Duration::from_secs(15);

/// What a client watches, and from where on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchOptions {
    pub keys: WatchedKeys,
    pub start: WatchStart,
    /// How long the watch waits for a source that is down or full.
    pub failover: Duration,
    /// The longest time between two lines.
    pub heartbeat: Duration,
    /// True if the watch ends when this node reaches too few replicas of its keys.
    pub needs_quorum: bool,
}

/// All watches of one core, with their unanswered requests.
pub(crate) struct Watches {
    all: BTreeMap<u64, Box<Watch>>,
    last_id: u64,
    quota: Quota,
    requests: Slab<SourceRequest>,
    /// The number of requests in flight that may return a page.
    large_requests: usize,
    /// The watches that wait because that number is at its limit.
    queue: VecDeque<u64>,
    /// The memory that the watches hold for expiries.
    expiry_bytes: usize,
    /// When [`Watches::poll`] has work next, or `None` if there is no watch.
    pub tick_at: Option<Instant>,
}

struct Watch {
    state: WatchState,
    connection: Token,
    tenant: Tenant,
    /// The time from which the connection is woken even if nothing has happened.
    until: Option<Instant>,
    /// When the client is next sent its position, as a heartbeat.
    heartbeat_at: Instant,
    heartbeat: Duration,
    /// When the sources that have refused a request may be chosen again.
    forget_refusals_at: Instant,
    /// When the client is sent its position because of a change.
    token_at: Option<Instant>,
    chooser: SourceChooser,
    needs_quorum: bool,
    /// True if the watch sends no requests before the next tick.
    is_paused: bool,
    is_queued: bool,
    /// This watch's share of the memory counters: the bytes of its events, and of its expiries.
    accounted_bytes: (usize, usize),
}

/// A request to a source that has not been answered.
struct SourceRequest {
    watch: u64,
    cursor: usize,
    is_large: bool,
}

impl Watches {
    pub(super) fn new() -> Watches {
        Watches {
            all: BTreeMap::new(),
            last_id: 0,
            quota: Quota::new(QuotaLimits {
                shared: WATCHES_PER_CORE_MAX,
                reserved: RESERVED_WATCHES_PER_CORE,
                per_tenant: RESERVED_WATCHES_PER_TOKEN,
            }),
            requests: Slab::new(),
            large_requests: 0,
            queue: VecDeque::new(),
            expiry_bytes: 0,
            tick_at: None,
        }
    }

    /// Starts a watch and returns its id, or `None` if there are too many. The connection is added to
    /// `Outbox::writable` when there are events, and from `until` on.
    ///
    /// A watch with `until` serves a blocking read. It tracks the expiry of its one key itself, so that it wakes by the
    /// same clock that the read uses to test the expiry.
    pub(crate) fn start(
        &mut self,
        core: &mut Core,
        connection: Token,
        tenant: Tenant,
        options: WatchOptions,
        until: Option<Instant>,
    ) -> Option<u64> {
        let now = core.shards.rt.now();
        if !self.quota.admits(tenant) {
            return None;
        }
        self.quota.acquire(tenant);
        self.last_id += 1;
        let id = self.last_id;
        let changes_per_token = core.shards.shared.tunables.changes_per_watch_token;
        let watch = Watch {
            state: WatchState::new(options.keys, options.start, until.is_none(), changes_per_token),
            connection,
            tenant,
            until,
            heartbeat_at: now + options.heartbeat,
            heartbeat: options.heartbeat,
            forget_refusals_at: now + REFUSAL_MEMORY,
            token_at: None,
            chooser: SourceChooser::new(options.failover),
            needs_quorum: options.needs_quorum,
            is_paused: false,
            is_queued: false,
            accounted_bytes: (0, 0),
        };
        self.all.insert(id, Box::new(watch));
        self.tick_at.get_or_insert(now + TICK);
        core.shards.counters.set(Metric::Watches, self.all.len() as u64);
        self.advance(core, id);
        Some(id)
    }

    /// Removes a watch, if it still exists. Replies that arrive for it later are dropped.
    pub(crate) fn end(&mut self, core: &mut Core, id: u64) {
        if let Some(watch) = self.all.remove(&id) {
            self.quota.release(watch.tenant);
            let (events, expiries) = watch.accounted_bytes;
            core.shards.memory.scans.update(|sum| sum - events - expiries);
            self.expiry_bytes -= expiries;
            core.shards.counters.set(Metric::Watches, self.all.len() as u64);
        }
    }

    /// Takes the oldest event of a watch. If there is none, more data is requested.
    pub(crate) fn next_event(&mut self, core: &mut Core, id: u64) -> Option<WatchEvent> {
        let state = &mut self.all.get_mut(&id)?.state;
        let event = state.next_event(core.shards.now_ms());
        if event.is_none() {
            self.advance(core, id);
        }
        event
    }

    /// Tells this core's shards of the new placement, and makes its watches choose their sources again.
    pub(crate) fn on_placement_change(&mut self, core: &Core) {
        if let Some(cluster) = core.cluster() {
            core.shards.shared.placement.set(cluster.members.placement_id(&cluster.peers));
        }
        self.reset_sources();
    }

    /// Makes all watches choose their sources again. One that gets different shards or slices sends the state again.
    fn reset_sources(&mut self) {
        for watch in self.all.values_mut() {
            watch.state.close();
        }
    }

    /// Sends all requests for which a watch has capacity, and wakes its connection if it has events.
    fn advance(&mut self, core: &mut Core, id: u64) {
        let Some(watch) = self.all.get_mut(&id) else {
            return;
        };
        if watch.state.needs_sources() && !watch.is_paused {
            watch.choose_sources(core);
        }
        let state = &mut watch.state;
        let (events, expiries) = std::mem::replace(&mut watch.accounted_bytes, (state.bytes, state.expiries.bytes));
        core.shards.memory.scans.update(|sum| sum + state.bytes + state.expiries.bytes - events - expiries);
        self.expiry_bytes = self.expiry_bytes + state.expiries.bytes - expiries;
        if state.has_events() {
            core.outbox.writable.push(watch.connection);
        }
        if !watch.is_paused && !state.is_full() && !core.shards.rt.stop().is_raised() {
            for at in 0..state.cursors.len() {
                self.request_from_source(core, id, at);
            }
        }
    }

    fn may_request_page(&self, shards: &Shards) -> bool {
        let memory = &shards.memory;
        self.large_requests < memory.pages_reading_max(VALUE_BYTES_MAX) && !memory.is_full()
    }

    /// Sends the next request of a cursor, if it has one.
    fn request_from_source(&mut self, core: &mut Core, id: u64, at: usize) {
        let has_capacity = self.may_request_page(&core.shards);
        let Some(watch) = self.all.get_mut(&id) else {
            return;
        };
        let cursor = &mut watch.state.cursors[at];
        let is_large = matches!(cursor.step, CursorStep::Page | CursorStep::CatchUp | CursorStep::Backlog);
        if cursor.in_flight.is_some() || cursor.step == CursorStep::Idle {
            return;
        }
        if is_large && !has_capacity {
            if !std::mem::replace(&mut watch.is_queued, true) {
                self.queue.push_back(id);
            }
            return;
        }
        self.large_requests += usize::from(is_large);
        let ticket = self.requests.insert(SourceRequest { watch: id, cursor: at, is_large });
        cursor.in_flight = Some((ticket, core.shards.rt.now()));
        let node = cursor.source.node;
        let shard = cursor.source.shard;
        let step = cursor.step;
        let state = &watch.state;
        let reply_to = ReplyTo::Watch(WatchTicket(ticket));
        let hash = node.and_then(|_| state.keys.placement(core.shards.partitioner()));
        let sent = match (node, step) {
            (None, CursorStep::Page) => {
                return core.shards.scan(shard, state.range(at), SCAN_PAGE_ROWS, reply_to);
            }
            (None, _) => {
                return core.shards.read_changes(state.changes_request(at), reply_to);
            }
            (Some(node), CursorStep::Page) => {
                let range = state.range(at);
                core.send(
                    None,
                    node,
                    hash,
                    RequestTag::Watch(WatchTicket(ticket)),
                    &page_request(shard, &range, SCAN_PAGE_ROWS),
                )
            }
            (Some(node), _) => {
                let request = state.changes_request(at);
                core.send(
                    None,
                    node,
                    hash,
                    RequestTag::Watch(WatchTicket(ticket)),
                    &Message::Watch(WatchMessage::FeedRequest(request)),
                )
            }
        };
        let failure = match sent {
            Ok(()) => return,
            Err(NotSent::Busy) => Failure::Busy,
            Err(NotSent::Down) => Failure::Lost,
        };
        core.shards.reply_soon(reply_to, Reply::Changes(Err(failure)));
    }

    pub(super) fn on_peer_response(&mut self, core: &mut Core, ticket: WatchTicket, response: PeerResponse) {
        let reply = match response {
            PeerResponse::Page(page) => Reply::Page(Ok(page)),
            PeerResponse::Changes(answer) => Reply::Changes(Ok(answer)),
            PeerResponse::Refused(RefusalReason::Busy) => Reply::Changes(Err(Failure::Busy)),
            PeerResponse::Refused(RefusalReason::Unreadable) => Reply::Changes(Err(Failure::Unreadable)),
            PeerResponse::Lost => Reply::Changes(Err(Failure::Lost)),
            _ => Reply::Changes(Err(Failure::Closed)),
        };
        self.on_reply(core, ticket, reply);
    }

    pub(super) fn on_reply(&mut self, core: &mut Core, WatchTicket(ticket): WatchTicket, reply: Reply) {
        let Some(request) = self.requests.remove(ticket) else {
            return;
        };
        self.large_requests -= usize::from(request.is_large);
        debug_assert!(self.large_requests <= self.requests.len(), "only requests in flight are counted");
        let context = self.expiry_context(&core.shards);
        let at = request.cursor;
        if let Some(watch) = self.all.get_mut(&request.watch)
            && let Some(cursor) = watch.state.cursors.get_mut(at)
            && cursor.in_flight.take_if(|in_flight| in_flight.0 == ticket).is_some()
        {
            match reply {
                Reply::Page(Ok(page)) => watch.state.on_page(at, page, context),
                Reply::Changes(Ok(answer)) => watch.on_changes(core, at, *answer, context),
                Reply::Page(Err(failure)) | Reply::Changes(Err(failure)) => watch.on_failure(core, at, failure),
                _ => {}
            }
        }
        self.serve_queue(core);
        self.advance(core, request.watch);
    }

    fn serve_queue(&mut self, core: &mut Core) {
        while self.may_request_page(&core.shards)
            && let Some(id) = self.queue.pop_front()
        {
            self.all.entry(id).and_modify(|watch| watch.is_queued = false);
            self.advance(core, id);
        }
    }

    fn expiry_context(&self, shards: &Shards) -> ExpiryContext {
        let bytes_max = shards.rt.memory_pool().size() as usize / 8 / shards.owners.cores();
        ExpiryContext { now_ms: shards.now_ms(), has_memory: self.expiry_bytes < bytes_max }
    }

    /// Handles the timers of all watches. Called once per loop iteration.
    pub(super) fn poll(&mut self, core: &mut Core, now: Instant) {
        if self.tick_at.is_none_or(|at| at > now) {
            return;
        }
        self.tick_at = (!self.all.is_empty()).then_some(now + TICK);
        if !may_serve_reads(core) {
            // This node may not serve reads, so the watches will find no sources, and fail.
            self.reset_sources();
        }
        for ticket in self.timed_out_requests(core.cluster(), now) {
            self.on_reply(core, WatchTicket(ticket), Reply::Changes(Err(Failure::Closed)));
        }
        let context = self.expiry_context(&core.shards);
        for watch in self.all.values_mut() {
            if watch.quorum_failure(core).is_some() {
                // The watch fails when it chooses its sources again.
                watch.state.close();
            }
            watch.tick(now, context);
            if watch.until.is_some_and(|until| until <= now) {
                core.outbox.writable.push(watch.connection);
            }
        }
        self.serve_queue(core);
        for id in self.all.keys().copied().collect::<Vec<_>>() {
            self.advance(core, id);
        }
    }

    /// The tickets of the requests to members that are down or have timed out.
    fn timed_out_requests(&self, cluster: Option<&ClusterState>, now: Instant) -> Vec<u64> {
        let lost = |cursor: &SourceCursor| {
            let cluster = cluster?;
            let (node, (ticket, since)) = cursor.source.node.zip(cursor.in_flight)?;
            let is_late = now.since(since) > FEED_WAIT + cluster.members.config.timeout;
            (is_late || !cluster.peers.is_reachable(node)).then_some(ticket)
        };
        self.all.values().flat_map(|watch| &watch.state.cursors).filter_map(lost).collect()
    }
}

impl Watch {
    /// Returns the failure that ends the watch, if its keys may be written where this node does not see it.
    fn quorum_failure(&self, core: &Core) -> Option<Failure> {
        let cluster = core.cluster().filter(|_| self.needs_quorum)?;
        cluster.members.watch_failure(
            &cluster.peers,
            self.state.keys.placement(core.shards.partitioner()).map(|hash| hash.slice()),
        )
    }

    fn choose_sources(&mut self, core: &mut Core) {
        if !may_serve_reads(core) {
            return self.state.fail(Failure::Lost);
        }
        if let Some(failure) = self.quorum_failure(core) {
            return self.state.fail(failure);
        }
        match self.chooser.choose(core, &self.state.keys, self.state.named_sources()) {
            Ok(Choice::Read(ids, sources)) => self.state.open(ids, sources),
            Ok(Choice::Wait(node)) => self.wait_for(core, node),
            Err(failure) => self.state.fail(failure),
        }
    }

    fn wait_for(&mut self, core: &Core, node: NodeId) {
        self.is_paused = true;
        let cluster = core.cluster().expect("only a member has peers");
        self.state.wait_for(cluster.peers.member_table.name(node));
    }

    fn on_changes(&mut self, core: &mut Core, at: usize, response: FeedResponse, context: ExpiryContext) {
        let Some(cluster) = core.cluster() else {
            return self.state.on_changes(at, response, context);
        };
        let me = cluster.members.config.me;
        let node_of = |cursor: &SourceCursor| cursor.source.node.unwrap_or(me);
        let cursor = &mut self.state.cursors[at];
        let node = node_of(cursor);
        // A member that answers only the first request of each attempt still counts as down.
        if cursor.step != CursorStep::Locate {
            self.chooser.on_answer(node);
        }
        let refuses_writes = response.durable.as_ref().is_some_and(|durable| durable.refuses_writes);
        cursor.is_full = refuses_writes && cluster.members.replication_factor() > 1;
        let full: Vec<NodeId> = self.state.cursors.iter().filter(|cursor| cursor.is_full).map(node_of).collect();
        let spans_slices = self.state.keys.placement(core.shards.partitioner()).is_none();
        let down = cluster.members.member_missing_for_quorum(&cluster.peers).filter(|_| spans_slices);
        let name = full.first().copied().or(down).map(|node| cluster.peers.member_table.name(node).to_owned());
        if self.chooser.leaves_full(core, &self.state.keys, node, full.contains(&node)) {
            return self.state.close();
        }
        self.state.on_changes(at, response, context);
        self.state.report_incomplete(name);
    }

    fn on_failure(&mut self, core: &Core, at: usize, failure: Failure) {
        self.is_paused = true;
        if matches!(failure, Failure::Busy) {
            return;
        }
        let node = self.state.cursors[at].source.node;
        self.state.close();
        let can_resume = self.state.named_sources().is_some();
        if let Some(node) = self.chooser.on_failure(node, failure, can_resume, core.shards.rt.now()) {
            self.wait_for(core, node);
        }
    }

    fn tick(&mut self, now: Instant, context: ExpiryContext) {
        self.state.poll_expiries(context);
        let was_paused = std::mem::take(&mut self.is_paused);
        if self.forget_refusals_at <= now {
            self.forget_refusals_at = now + REFUSAL_MEMORY;
            if !was_paused {
                self.chooser.forget_refusals();
            }
        }
        if self.heartbeat_at <= now {
            self.heartbeat_at = now + self.heartbeat;
            self.state.heartbeat();
        }
        self.token_at = self.state.needs_token().then(|| self.token_at.unwrap_or(now + TOKEN_DELAY));
        if self.token_at.take_if(|at| *at <= now).is_some() {
            self.state.heartbeat();
        }
    }
}

fn may_serve_reads(core: &Core) -> bool {
    core.cluster().is_none_or(|cluster| cluster.members.may_serve(&cluster.peers, false).is_ok())
}
