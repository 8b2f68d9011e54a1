//! The watches of one core. Each watch pulls first the current state of its keys, and then their changes, from the
//! shards that hold them.
//!
//! A watch's [`Machine`] sends requests to its sources, which are local shards or shards of peers. There,
//! `shards::subscribers` answers them from the store's change feed. The state machine turns the replies into events,
//! which `node::api` sends to the client.
//!
//! A watch sends requests only while its client reads. Long-poll requests get small replies. Other requests may return
//! a page, and thus a value of 8 MiB, so a core has only a few of them in flight. After any failure of a source, the
//! watch chooses all its sources again.

pub(crate) mod bookmark;
mod ends;
pub(crate) mod machine;
mod sources;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use self::bookmark::Bookmark;
use self::machine::{Cursor, Event, Machine, Moment, Step};
use super::Router;
use super::scan::page_request;
use crate::base::follow::Keys;
use crate::base::hash::KeyHash;
use crate::base::level::Level;
use crate::base::limits::{FOLLOW_WAIT, SCAN_PAGE_ROWS, WATCH_BEAT, WATCHES_PER_CORE_MAX};
use crate::base::member::NodeId;
use crate::base::slots::Slots;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::node::counters::Metric;
use crate::node::mailbox::Asker;
use crate::node::mesh::{Failure, Reply};
use crate::node::peer::links::{Heard, What};
use crate::node::peer::peers::NotSent;
use crate::rt::net::Token;
use crate::store::Page;
use crate::wire::message::{Message, Why};
use crate::wire::observe::Observe;

/// The interval at which watches are polled for timeouts, expired values and retries, while any watch exists.
const TICK: Duration = Duration::from_millis(250);

pub(super) struct Watches {
    all: BTreeMap<u64, Box<Watch>>,
    last_id: u64,
    requests: Slots<Request>,
    /// The number of requests in flight that may return a page.
    large: usize,
    /// The watches that wait because that number is at its limit.
    queue: VecDeque<u64>,
    /// The memory that the watches hold for expiries.
    ends_bytes: usize,
    pub tick_at: Option<Instant>,
}

struct Watch {
    machine: Machine,
    connection: Token,
    /// The time from which the connection is woken even if nothing has happened.
    until: Option<Instant>,
    /// When the client is next sent its position, as a heartbeat.
    beat_at: Instant,
    /// The nodes that have refused a request since the last heartbeat, where `None` is this node.
    barred: Vec<(Option<NodeId>, Failure)>,
    /// True if the watch sends no requests before the next tick.
    is_paused: bool,
    is_queued: bool,
    /// This watch's share of the memory counters: the bytes of its events, and of its expiries.
    counted: (usize, usize),
}

/// A request to a source that has not been answered.
struct Request {
    watch: u64,
    cursor: usize,
    is_large: bool,
}

impl Watches {
    pub(super) fn new() -> Watches {
        Watches {
            all: BTreeMap::new(),
            last_id: 0,
            requests: Slots::new(),
            large: 0,
            queue: VecDeque::new(),
            ends_bytes: 0,
            tick_at: None,
        }
    }

    fn finish(&mut self, ticket: u64) -> Option<Request> {
        let request = self.requests.remove(ticket)?;
        self.large -= usize::from(request.is_large);
        Some(request)
    }
}

impl Router {
    /// Starts a watch and returns its id, or `None` if there are too many. Without `after`, the watch begins at the
    /// present. The connection is added to [`Router::stirred`] when there are events, and from `until` on.
    ///
    /// A watch with `until` serves a blocking read. It tracks the expiry of its one key itself, so that it wakes by the
    /// same clock that the read uses to test the expiry.
    pub(crate) fn start_watch(
        &mut self,
        connection: Token,
        keys: Keys,
        after: Option<Bookmark>,
        until: Option<Instant>,
    ) -> Option<u64> {
        let now = self.now();
        let watches = &mut self.watches;
        if watches.all.len() >= WATCHES_PER_CORE_MAX {
            return None;
        }
        watches.last_id += 1;
        let id = watches.last_id;
        let watch = Watch {
            machine: Machine::new(keys, after, until.is_none()),
            connection,
            until,
            beat_at: now + WATCH_BEAT,
            barred: Vec::new(),
            is_paused: false,
            is_queued: false,
            counted: (0, 0),
        };
        watches.all.insert(id, Box::new(watch));
        watches.tick_at.get_or_insert(now + TICK);
        self.shards
            .counters
            .set(Metric::Watches, watches.all.len() as u64);
        self.advance_watch(id);
        Some(id)
    }

    /// Removes a watch, if it still exists. Replies that arrive for it later are dropped.
    pub(crate) fn end_watch(&mut self, id: u64) {
        if let Some(watch) = self.watches.all.remove(&id) {
            let (events, ends) = watch.counted;
            self.shards.memory.scans.update(|sum| sum - events - ends);
            self.watches.ends_bytes -= ends;
            self.shards
                .counters
                .set(Metric::Watches, self.watches.all.len() as u64);
        }
    }

    /// Takes the oldest event of a watch. If there is none, more data is requested.
    pub(crate) fn next_event(&mut self, id: u64) -> Option<Event> {
        let machine = &mut self.watches.all.get_mut(&id)?.machine;
        let event = machine.next_event(self.shards.now_ms());
        if event.is_none() {
            self.advance_watch(id);
        }
        event
    }

    /// Makes all watches of this core choose their sources again, as they must after the ring has changed. A watch that
    /// gets different shards or slices sends the state again.
    pub(crate) fn choose_watch_sources_anew(&mut self) {
        for watch in self.watches.all.values_mut() {
            watch.machine.close();
        }
    }

    /// Sends all requests for which a watch has capacity, and wakes its connection if it has events.
    fn advance_watch(&mut self, id: u64) {
        let Some(watch) = self.watches.all.get_mut(&id) else {
            return;
        };
        let machine = &mut watch.machine;
        if machine.needs_sources() && !watch.is_paused {
            let members = self.cluster.as_mut().map(|cluster| &mut cluster.members);
            let chosen = match members
                .as_ref()
                .is_none_or(|it| it.may_serve(false).is_ok())
            {
                true => sources::choose(
                    members,
                    self.shards.owners.shards(),
                    &machine.keys,
                    &watch.barred,
                ),
                false => Err(Failure::Lost),
            };
            match chosen {
                Ok(sources) => machine.open(sources),
                Err(failure) => machine.fail(failure),
            }
        }
        let (events, ends) =
            std::mem::replace(&mut watch.counted, (machine.bytes, machine.ends.bytes));
        self.shards
            .memory
            .scans
            .update(|sum| sum + machine.bytes + machine.ends.bytes - events - ends);
        self.watches.ends_bytes = self.watches.ends_bytes + machine.ends.bytes - ends;
        if machine.has_events() {
            self.stirred.push(watch.connection);
        }
        if !watch.is_paused && !machine.is_full() && !self.shards.rt.stop().is_raised() {
            for at in 0..machine.cursors.len() {
                self.ask_source(id, at);
            }
        }
    }

    fn may_ask_for_page(&self) -> bool {
        let memory = &self.shards.memory;
        self.watches.large < memory.pages_reading_max() && !memory.is_full()
    }

    /// Sends the next request of a cursor, if it has one.
    fn ask_source(&mut self, id: u64, at: usize) {
        let has_room = self.may_ask_for_page();
        let Some(watch) = self.watches.all.get_mut(&id) else {
            return;
        };
        let cursor = &mut watch.machine.cursors[at];
        let is_large = matches!(cursor.step, Step::Page | Step::CatchUp);
        if cursor.asked.is_some() || cursor.step == Step::Rest {
            return;
        }
        if is_large && !has_room {
            if !std::mem::replace(&mut watch.is_queued, true) {
                self.watches.queue.push_back(id);
            }
            return;
        }
        self.watches.large += usize::from(is_large);
        let ticket = self.watches.requests.insert(Request {
            watch: id,
            cursor: at,
            is_large,
        });
        cursor.asked = Some((ticket, self.shards.rt.now()));
        let (node, shard, step) = (cursor.source.node, cursor.source.shard, cursor.step);
        let (machine, asker, request) =
            (&watch.machine, Asker::Watch(ticket), (ticket, What::Watch));
        let hash = node
            .filter(|_| machine.keys.exact)
            .map(|_| KeyHash::of(&machine.keys.prefix));
        let sent = match (node, step) {
            (None, Step::Page) => {
                return self
                    .shards
                    .scan(shard, machine.range(at), SCAN_PAGE_ROWS, asker);
            }
            (None, _) => return self.shards.follow(machine.follow(at), asker),
            (Some(node), Step::Page) => {
                let range = machine.range(at);
                self.send(
                    node,
                    hash,
                    request,
                    &page_request(shard, &range, SCAN_PAGE_ROWS),
                )
            }
            (Some(node), _) => {
                let message = Message::Observe(Observe::Follow(machine.follow(at)));
                self.send(node, hash, request, &message)
            }
        };
        let failure = match sent {
            Ok(()) => return,
            Err(NotSent::Busy) => Failure::Busy,
            Err(NotSent::Down) => Failure::Lost,
        };
        self.shards.reply_soon(asker, Reply::Followed(Err(failure)));
    }

    pub(super) fn on_watch_heard(&mut self, ticket: u64, heard: Heard) {
        let reply = match heard {
            Heard::Page { rows, resume } => Reply::Page(Ok(Page { rows, resume })),
            Heard::Followed(answer) => Reply::Followed(Ok(answer)),
            Heard::Refused(Why::Busy) => Reply::Followed(Err(Failure::Busy)),
            Heard::Lost => Reply::Followed(Err(Failure::Lost)),
            _ => Reply::Followed(Err(Failure::Closed)),
        };
        self.on_watch_reply(ticket, reply);
    }

    pub(super) fn on_watch_reply(&mut self, ticket: u64, reply: Reply) {
        let Some(request) = self.watches.finish(ticket) else {
            return;
        };
        let (moment, at) = (self.moment(), request.cursor);
        if let Some(watch) = self.watches.all.get_mut(&request.watch)
            && let Some(cursor) = watch.machine.cursors.get_mut(at)
            && cursor.asked.take_if(|asked| asked.0 == ticket).is_some()
        {
            match reply {
                Reply::Page(Ok(page)) => watch.machine.on_page(at, page, moment),
                Reply::Followed(Ok(answer)) => watch.machine.on_changes(at, *answer, moment),
                Reply::Page(Err(failure)) | Reply::Followed(Err(failure)) => {
                    watch.on_failure(at, failure)
                }
                _ => {}
            }
        }
        self.serve_watch_queue();
        self.advance_watch(request.watch);
    }

    fn serve_watch_queue(&mut self) {
        while self.may_ask_for_page()
            && let Some(id) = self.watches.queue.pop_front()
        {
            self.watches
                .all
                .entry(id)
                .and_modify(|watch| watch.is_queued = false);
            self.advance_watch(id);
        }
    }

    fn moment(&self) -> Moment {
        let bytes_max = self.shards.rt.room().size() as usize / 8 / self.shards.owners.cores();
        Moment {
            now_ms: self.shards.now_ms(),
            has_room: self.watches.ends_bytes < bytes_max,
        }
    }

    /// Handles the timers of all watches. Called once per loop iteration.
    pub(super) fn look_at_watches(&mut self, now: Instant) {
        if self.watches.tick_at.is_none_or(|at| at > now) {
            return;
        }
        self.watches.tick_at = (!self.watches.all.is_empty()).then_some(now + TICK);
        if self.read_needed(Level::One).is_err() {
            // This node may not serve reads, so the watches will find no sources, and fail.
            self.choose_watch_sources_anew();
        }
        for ticket in self.unanswered(now) {
            self.on_watch_reply(ticket, Reply::Followed(Err(Failure::Closed)));
        }
        let moment = self.moment();
        for watch in self.watches.all.values_mut() {
            watch.tick(now, moment);
            if watch.until.is_some_and(|until| until <= now) {
                self.stirred.push(watch.connection);
            }
        }
        self.serve_watch_queue();
        for id in self.watches.all.keys().copied().collect::<Vec<_>>() {
            self.advance_watch(id);
        }
    }

    /// The tickets of the requests to members that are down or have timed out.
    fn unanswered(&self, now: Instant) -> Vec<u64> {
        let lost = |cursor: &Cursor| {
            let members = &self.cluster.as_ref()?.members;
            let (node, (ticket, since)) = cursor.source.node.zip(cursor.asked)?;
            let is_late = now.since(since) > FOLLOW_WAIT + members.config.timeout;
            (is_late || members.peers.state(node) == PeerState::Down).then_some(ticket)
        };
        self.watches
            .all
            .values()
            .flat_map(|watch| &watch.machine.cursors)
            .filter_map(lost)
            .collect()
    }
}

impl Watch {
    fn on_failure(&mut self, at: usize, failure: Failure) {
        self.is_paused = true;
        match failure {
            Failure::Busy => return,
            // The link may be back at once.
            Failure::Lost => {}
            _ => self
                .barred
                .push((self.machine.cursors[at].source.node, failure)),
        }
        self.machine.close();
    }

    fn tick(&mut self, now: Instant, moment: Moment) {
        self.machine.look_at_ends(moment);
        if !std::mem::take(&mut self.is_paused) && self.beat_at <= now {
            self.barred.clear();
        }
        if self.beat_at <= now {
            self.beat_at = now + WATCH_BEAT;
            self.machine.beat();
        }
    }
}
