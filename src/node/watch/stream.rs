//! One stream or long poll: its queue of events, its timers, and the sources at which it lags.
//!
//! A stream is up to date with a source if it gets every row that the source reports, and has all earlier ones. Its
//! position there is then the follower's. At any other source it *lags*: it has a position of its own, or none. It
//! needs to be up to date with a quorum, and otherwise begins a round.

use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use super::TICK;
use super::followers::Follower;
use super::layout::Source;
use super::ranges::Range;
use super::resume_token::{NO_TOKEN, Position, ResumeToken, WatchStart};
use super::rounds::Round;
use crate::base::bugs::{self, Bug};
use crate::base::changefeed::PURGED;
use crate::base::changefeed::durable::StateReason;
use crate::base::limits::{CLOCK_SPREAD_MS, WATCH_PATIENCE, WATCH_QUEUE_BYTES_MAX};
use crate::base::record::{OwnedEntry, Row};
use crate::base::time::Instant;
use crate::cluster::quorum::Required;
use crate::node::core::Core;
use crate::node::shared::failure::Failure;
use crate::node::shared::memory::MemoryUsage;
use crate::node::shared::quota::Tenant;
use crate::rt::net::Token;

/// The longest pause before a stream tries again after a failure.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The memory of a [`Change`] in addition to its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 256;

/// How a client watches, and from where on.
pub(crate) struct WatchOptions {
    pub connection: Token,
    pub tenant: Tenant,
    pub needed: Required,
    /// `None` for a long poll, which gets the current row of its key instead of a state or a catch-up.
    pub start: Option<WatchStart>,
    /// How long the watch waits for a quorum before it fails.
    pub failover: Duration,
    /// The longest time between two events.
    pub heartbeat: Duration,
}

/// An event for the client.
pub(crate) enum WatchEvent {
    /// The current state follows. A key that is not listed before `End` has no value.
    Begin(StateReason),
    /// The recipient must scan a page of the range, and pass the result to `Watches::on_page`.
    ScanPage {
        from: Box<[u8]>,
        expired_by_ms: u64,
        /// False if the scan only repairs the replicas, so that the client does not get its rows.
        is_state: bool,
    },
    /// The state is complete, and this is the token.
    End(String),
    Change(Rc<Change>),
    /// The token with which the client can resume, and a member for which the watch waits.
    Next(String, Option<String>),
    /// The watch has failed. No event follows.
    Failed(Failure),
}

/// The row of a key, which all its streams share.
pub(crate) struct Change {
    key: Rc<[u8]>,
    pub entry: Option<OwnedEntry>,
    /// False if the key has no value, or if that has expired.
    pub is_live: bool,
    /// The encoded row, once a stream has sent it.
    pub line: OnceCell<Vec<u8>>,
    /// The estimated memory of the row and its line.
    pub(super) bytes: usize,
    memory: Rc<MemoryUsage>,
}

impl Change {
    pub(super) fn new(core: &Core, key: Rc<[u8]>, entry: Option<OwnedEntry>, clock_ms: u64) -> Rc<Change> {
        let stored = entry.as_ref().map_or(PURGED, OwnedEntry::as_entry);
        let bytes = CHANGE_OVERHEAD_BYTES + 2 * (key.len() + stored.value().map_or(0, <[u8]>::len));
        let is_live = stored.is_live(clock_ms);
        let memory = Rc::clone(&core.shards.memory);
        memory.scans.update(|sum| sum + bytes);
        Rc::new(Change { key, entry, is_live, line: OnceCell::new(), bytes, memory })
    }

    pub(crate) fn row(&self) -> Row<'_> {
        Row { key: &self.key, entry: self.entry.as_ref().map_or(PURGED, OwnedEntry::as_entry) }
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        self.memory.scans.update(|sum| sum - self.bytes);
    }
}

/// What a stream sees of its core.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub core: &'a Core,
    pub range: &'a Range,
    pub followers: &'a BTreeMap<Source, Follower>,
    pub clock_ms: u64,
}

impl View<'_> {
    pub(super) fn sources(&self) -> impl Iterator<Item = Source> {
        self.range.layout.sources.iter().copied()
    }

    /// True if the source reports the changes of the stream's keys.
    pub(super) fn is_confirmed(&self, source: Source) -> bool {
        let follower = &self.followers[&source];
        self.range.id <= follower.confirmed
            || bugs::is_active(Bug::StateBeforeConfirmation) && follower.latest.is_some()
    }

    /// Returns the failure if the sources that count are no quorum.
    pub(super) fn shortfall(&self, counts: impl Fn(Source) -> bool) -> Option<Failure> {
        self.range.layout.shortfall(counts)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The stream begins without the state, once its sources have confirmed.
    Present,
    /// The state is due, or is being sent.
    State(StateReason),
    Changes,
    Failed,
}

pub(super) struct Stream {
    pub range: u64,
    pub connection: Token,
    pub tenant: Tenant,
    pub is_long_poll: bool,
    failover: Duration,
    heartbeat: Duration,
    pub phase: Phase,
    pub lagging: BTreeMap<Source, Option<Rc<Position>>>,
    /// Why the stream has no position at some source.
    pub lack_reason: StateReason,
    pub round: Option<Box<Round>>,
    /// True if the stream may need a round.
    pub needs_check: bool,
    /// Reads with a lower number may return older rows than the client has.
    pub first_read: u64,
    events: VecDeque<WatchEvent>,
    queued_bytes: usize,
    /// True from an overflow of the queue until the next round.
    pub is_slow: bool,
    pub has_sent_token: bool,
    /// Since when too few sources have been confirmed, and since when reads or pages have been failing.
    pub waits_since: Option<Instant>,
    pub fails_since: Option<Instant>,
    /// The name of a member that is down, while the stream waits for a quorum.
    pub waiting_for: Option<String>,
    pub heartbeat_at: Instant,
    /// When a token follows the rows that have been sent.
    token_at: Option<Instant>,
    /// Until when no round begins or goes on.
    pub retry_at: Option<Instant>,
    /// The time of this stream in `Watches::timers`.
    pub timer_at: Instant,
    /// True while this stream is in `Watches::ready`.
    pub is_ready: bool,
}

impl Stream {
    pub(super) fn new(view: View<'_>, options: WatchOptions, first_read: u64) -> Stream {
        let (mut phase, token) = match &options.start {
            Some(WatchStart::Present) => (Phase::Present, None),
            Some(WatchStart::State(reason)) => (Phase::State(*reason), None),
            Some(WatchStart::After(token)) if view.clock_ms + CLOCK_SPREAD_MS < token.clock_ms => {
                (Phase::State(StateReason::ClockSetBack), None)
            }
            Some(WatchStart::After(token)) => (Phase::Changes, Some(token)),
            None => (Phase::Changes, None),
        };
        let position_at = |source: Source| token?.positions.get(&(source.member, source.shard)).copied().map(Rc::new);
        let lagging: BTreeMap<_, _> = view.sources().map(|source| (source, position_at(source))).collect();
        let has_lost_source = token.is_some_and(|token| token.positions.len() > lagging.values().flatten().count());
        if has_lost_source && !view.range.needed.overlaps() {
            phase = Phase::State(StateReason::OtherReplica);
        }
        Stream {
            range: view.range.id,
            connection: options.connection,
            tenant: options.tenant,
            is_long_poll: options.start.is_none(),
            failover: options.failover,
            heartbeat: options.heartbeat,
            phase,
            lagging,
            lack_reason: StateReason::OtherReplica,
            round: None,
            needs_check: true,
            first_read,
            events: VecDeque::new(),
            queued_bytes: 0,
            is_slow: false,
            has_sent_token: false,
            waits_since: None,
            fails_since: None,
            waiting_for: None,
            heartbeat_at: view.core.now() + options.heartbeat,
            token_at: None,
            retry_at: None,
            timer_at: Instant::default(),
            is_ready: false,
        }
    }

    pub(super) fn push(&mut self, event: WatchEvent) {
        if self.phase != Phase::Failed {
            self.events.push_back(event);
        }
    }

    pub(super) fn next_event(&mut self) -> Option<WatchEvent> {
        let event = self.events.pop_front();
        match &event {
            Some(WatchEvent::Change(change)) => self.queued_bytes -= change.bytes,
            Some(_) => {}
            None => self.events.shrink_to(1),
        }
        event
    }

    /// True if a round may begin or go on.
    pub(super) fn needs_advance(&self) -> bool {
        let has_work = self.needs_check || self.round.is_some();
        has_work && self.events.is_empty() && self.retry_at.is_none() && self.phase != Phase::Failed
    }

    /// Handles the result of the read with this number, which a report has caused.
    pub(super) fn on_change(&mut self, view: View<'_>, change: &Result<Rc<Change>, Failure>, read: u64) {
        let bytes_max = if view.core.shards.memory.is_full() { 0 } else { WATCH_QUEUE_BYTES_MAX };
        self.is_slow |= self.queued_bytes > bytes_max;
        match change {
            Ok(change) if self.phase == Phase::Changes && read > self.first_read && !self.is_slow => {
                self.send_change(view, change);
            }
            _ => self.miss(view),
        }
    }

    pub(super) fn send_change(&mut self, view: View<'_>, change: &Rc<Change>) {
        self.queued_bytes += change.bytes;
        self.push(WatchEvent::Change(Rc::clone(change)));
        self.send_token_soon(view);
    }

    /// Notes that a row has not been sent, so that the stream lags at all its sources.
    pub(super) fn miss(&mut self, view: View<'_>) {
        if self.lagging.len() < view.range.layout.sources.len() {
            view.sources().for_each(|source| self.lag_at(view, source));
        }
        self.outdate();
    }

    /// Keeps the follower's present position at a source as the stream's own.
    pub(super) fn lag_at(&mut self, view: View<'_>, source: Source) {
        self.lagging.entry(source).or_insert_with(|| view.followers[&source].delivered.clone());
        self.outdate();
    }

    fn outdate(&mut self) {
        self.needs_check = true;
        if let Some(round) = &mut self.round {
            round.is_outdated = true;
        }
    }

    /// Keeps the positions at the sources that the range still has. The stream must lag at all former ones.
    pub(super) fn adopt_layout(&mut self, view: View<'_>) {
        let mut former = std::mem::take(&mut self.lagging);
        self.lagging = view.sources().map(|source| (source, former.remove(&source).flatten())).collect();
        if self.phase == Phase::Changes && former.values().any(Option::is_some) && !view.range.needed.overlaps() {
            self.restart(view, StateReason::OtherReplica);
        }
    }

    /// Ends the pause of a stream that waits for sources, because another one has confirmed.
    pub(super) fn check_soon(&mut self) {
        self.needs_check = true;
        self.retry_at = None;
    }

    /// Has the state sent again.
    pub(super) fn restart(&mut self, view: View<'_>, reason: StateReason) {
        self.miss(view);
        self.round = None;
        if !self.is_long_poll && self.phase != Phase::Failed {
            self.phase = Phase::State(reason);
        }
    }

    pub(super) fn fail(&mut self, failure: Failure) {
        self.push(WatchEvent::Failed(failure));
        self.phase = Phase::Failed;
        self.round = None;
    }

    /// Pauses after a failure that has lasted `since` some time, or ends the stream if that is too long.
    pub(super) fn retry(&mut self, view: View<'_>, failure: Failure, since: Instant) {
        let now = view.core.now();
        let waited = now.since(since);
        let lack = view.shortfall(|source| source.is_reachable(view.core));
        let is_lasting = lack.is_some() || waited >= WATCH_PATIENCE && failure != Failure::Busy;
        if is_lasting && waited >= self.failover {
            return self.fail(lack.unwrap_or(failure));
        }
        self.needs_check = true;
        self.retry_at = Some(now + (waited / 2).clamp(TICK, RETRY_PAUSE_MAX));
        let down = lack.and_then(|_| view.sources().find(|source| !source.is_reachable(view.core)));
        let name = down.zip(view.core.peers()).map(|(down, peers)| peers.member_table.name(down.node));
        if self.waiting_for.as_deref() != name {
            self.waiting_for = name.map(str::to_owned);
            self.send_token(view);
        }
    }

    pub(super) fn due_at(&self) -> Instant {
        [self.token_at, self.retry_at].into_iter().flatten().fold(self.heartbeat_at, Instant::min)
    }

    pub(super) fn on_timer(&mut self, view: View<'_>) {
        let now = view.core.now();
        self.retry_at.take_if(|at| *at <= now);
        if self.heartbeat_at <= now || self.token_at.is_some_and(|at| at <= now) {
            self.send_token(view);
        }
    }

    pub(super) fn send_token_soon(&mut self, view: View<'_>) {
        if self.token_at.is_none() {
            self.token_at = Some(view.core.now() + view.core.shards.shared.tunables.watch_token_delay);
        }
    }

    /// Queues an event with the current position, which also serves as a heartbeat.
    pub(super) fn send_token(&mut self, view: View<'_>) {
        self.heartbeat_at = view.core.now() + self.heartbeat;
        self.token_at = None;
        self.events.pop_back_if(|event| matches!(event, WatchEvent::Next(..)));
        self.push(WatchEvent::Next(self.token(view), self.waiting_for.clone()));
    }

    pub(super) fn token(&self, view: View<'_>) -> String {
        if self.phase != Phase::Changes || self.is_long_poll {
            return NO_TOKEN.to_owned();
        }
        let positions = view.sources().filter_map(|source| {
            let position = self.lagging.get(&source).unwrap_or(&view.followers[&source].delivered);
            Some(((source.member, source.shard), **position.as_ref()?))
        });
        ResumeToken { clock_ms: view.clock_ms, positions: positions.collect() }.text(&view.range.keys)
    }
}
