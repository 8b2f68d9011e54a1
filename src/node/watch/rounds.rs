//! Brings a stream up to date with its sources, in a *round*.
//!
//! A round begins once a quorum of the sources has confirmed the range, so that all later changes are reported. It then
//! finds the earlier ones in one of two ways. If a quorum knows the stream's positions, each of those sources names the
//! keys that have changed since, in a *catch-up*. Otherwise the state is scanned.
//!
//! A token may also have positions at a quorum of which this node cannot reach all, as after a resume across a broken
//! link. The round then first scans the range without sending it. That repairs each key on which the reachable replicas
//! differ, so one that knows its position gets every acknowledged write, and reports it.
//!
//! Every acknowledged write is on some member of that quorum. So the stream is then up to date also with the confirmed
//! sources at which it had no position. That does not hold for the level `one`, where they count only after a state.
//!
//! At `one`, the state comes from a single replica of each key. A write that this replica lacks arrives when it is
//! repaired and reports that. No other source can stand in for it, so the loss of any position makes the state due.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::layout::Source;
use super::resume_token::Position;
use super::stream::{Change, Phase, Stream, View, WatchEvent};
use super::{Request, TICK, Watches};
use crate::base::bugs::{self, Bug};
use crate::base::changefeed::durable::{DurableRequest, StateReason};
use crate::base::changefeed::{FeedPosition, FeedRequest, FeedResponse, WatchedKeys, reached_version};
use crate::base::hash::Map;
use crate::base::limits::SCAN_PAGE_BYTES;
use crate::base::version::Version;
use crate::node::core::Core;
use crate::node::shared::failure::Failure;

/// The most rounds of a core that have requests for pages in flight. Further ones wait for their turn.
const TURNS_MAX: usize = 32;
/// The most keys that one round reads at a time. It begins with one, because values may be large.
const READS_MAX: usize = 64;
/// The most keys that a round remembers, so that it reads a key once although several replicas name it.
const NAMED_KEYS_MAX: usize = 16_384;
/// How long a new range waits for the sources beyond a quorum. Each that confirms later costs another round.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(300);
/// If a feed has this many keys since a position, a page of the tables is tried first. It covers a small range.
const LONG_BACKLOG: u64 = 4096;

#[derive(Default)]
pub(super) struct Round {
    number: u64,
    /// The position of each confirmed source when the round began, which the stream has reached at its end.
    targets: BTreeMap<Source, Rc<Position>>,
    /// True if the stream has missed something since then, and so needs another round.
    pub is_outdated: bool,
    /// The key at which the scan continues. During a catch-up, the scan only repairs.
    scan_from: Option<Box<[u8]>>,
    /// True if the catch-up relies on the scan's repairs.
    is_repairing: bool,
    catch_ups: BTreeMap<Source, CatchUp>,
    /// The keys that have yet to be read, and all that were named recently, with their versions.
    unread: BTreeMap<Rc<[u8]>, Version>,
    named: Map<Rc<[u8]>, Version>,
    reading: usize,
    reads_max: usize,
    is_queued: bool,
    /// The number of pages that are awaited, and the turn that they hold.
    requested: usize,
    turn: Option<Rc<()>>,
    /// Why a source has dropped out.
    failure: Option<Failure>,
}

/// The progress of a catch-up at one source.
struct CatchUp {
    from: Position,
    /// The end of the feed when the round began.
    until: FeedPosition,
    /// If set, the keys after this one are found in the tables, and not in the feed.
    table_key: Option<Box<[u8]>>,
    /// True if the feed is used unless the first page of the tables is the last.
    prefers_feed: bool,
}

impl CatchUp {
    fn new(mut from: Position, until: FeedPosition) -> CatchUp {
        from.feed.number += u64::from(bugs::is_active(Bug::ResumedLate) && from.feed.number < until.number);
        let is_far_behind =
            from.feed.feed == until.feed && until.number.saturating_sub(from.feed.number) > LONG_BACKLOG;
        CatchUp { from, until, table_key: is_far_behind.then(Box::default), prefers_feed: is_far_behind }
    }

    fn request(&self, source: Source, keys: &WatchedKeys) -> FeedRequest {
        let from = if self.table_key.is_some() { FeedPosition::default() } else { self.from.feed };
        let durable = DurableRequest { position: self.from.durable, catch_up_after: self.table_key.clone() };
        FeedRequest { durable: Some(durable), ..FeedRequest::for_keys(source.shard, keys.clone(), from) }
    }

    /// Moves past a reply, and returns true if that was the last. Fails if the source does not know the position.
    fn advance(&mut self, response: FeedResponse) -> Result<bool, StateReason> {
        let durable = response.durable.unwrap_or_default();
        if self.table_key.is_none() && !response.lost {
            self.from.feed = response.next;
            return Ok(!response.more || response.next.number >= self.until.number);
        }
        let is_last = self.table_key.is_some() && durable.position.is_ok() && durable.catch_up_after.is_none();
        if std::mem::take(&mut self.prefers_feed) {
            self.table_key = None;
        } else {
            durable.position?;
            self.table_key = Some(durable.catch_up_after.unwrap_or_default());
        }
        Ok(is_last)
    }
}

impl Round {
    fn read_all(&mut self, keys: &WatchedKeys) {
        // A scan of one key would need a quorum for all keys.
        if keys.exact {
            self.unread.insert(keys.prefix[..].into(), Version::ZERO);
        } else {
            self.scan_from = Some(keys.prefix.clone());
        }
    }

    fn has_pages(&self) -> bool {
        self.scan_from.is_some() || !self.catch_ups.is_empty()
    }

    fn on_page(&mut self) {
        self.requested -= 1;
        self.turn.take_if(|_| self.requested == 0);
    }
}

impl Stream {
    /// Begins the round with this number, if one is needed and possible.
    fn check(&mut self, view: View<'_>, number: u64) {
        let now = view.core.now();
        if let Some(failure) = view.shortfall(|source| view.is_confirmed(source)) {
            let since = *self.waits_since.get_or_insert(now);
            return self.retry(view, failure, since);
        }
        let is_expected = |source: Source| !view.is_confirmed(source) && !view.followers[&source].has_failed;
        if now < view.range.added_at + CONFIRMATION_WAIT && view.sources().any(is_expected) {
            self.needs_check = true;
            self.retry_at = Some(now + TICK);
            return;
        }
        let needs_no_position = self.is_long_poll || view.range.needed.overlaps();
        let can_join = self
            .lagging
            .iter()
            .any(|(source, position)| view.is_confirmed(*source) && (position.is_some() || needs_no_position));
        let has_quorum = view.shortfall(|source| !self.lagging.contains_key(&source)).is_none();
        if self.phase != Phase::Changes || can_join || !has_quorum {
            self.miss(view);
            self.needs_check = false;
            if self.must_wait_for_positions(view) {
                return;
            }
            self.begin_round(view, number);
        }
        self.waits_since = None;
        if self.waiting_for.take().is_some() {
            self.send_token(view);
        }
    }

    /// Makes the state due if too few sources can serve a catch-up. Returns true if more may confirm soon.
    fn must_wait_for_positions(&mut self, view: View<'_>) -> bool {
        let has_position = |source| self.has_position(source);
        let can_catch_up = |source| has_position(source) && view.is_confirmed(source);
        let is_enough = bugs::is_active(Bug::ResumedFromMinority) && view.sources().any(can_catch_up);
        if self.phase != Phase::Changes || self.is_long_poll || is_enough || view.shortfall(can_catch_up).is_none() {
            return false;
        }
        // A source that has just fallen silent still seems reachable, and waiting for it would delay the changes.
        if self.can_repair(view, |source| view.is_confirmed(source)) {
            return false;
        }
        let are_reachable = view.shortfall(|source| has_position(source) && source.is_reachable(view.core)).is_none();
        let now = view.core.now();
        if are_reachable && now < *self.waits_since.get_or_insert(now) + view.core.replicas().timeout() {
            self.needs_check = true;
            self.retry_at = Some(now + TICK);
            return true;
        }
        self.phase = Phase::State(self.lack_reason);
        false
    }

    /// True if a scan of the sources that are up brings every acknowledged write to one at which the stream has a
    /// position. A source that has lost its position may also have lost rows that the client has.
    fn can_repair(&self, view: View<'_>, is_up: impl Fn(Source) -> bool) -> bool {
        view.range.needed.overlaps()
            && self.lack_reason == StateReason::OtherReplica
            && view.range.layout.has_known_member_in_each_quorum(is_up, |source| self.has_position(source))
    }

    fn has_position(&self, source: Source) -> bool {
        matches!(self.lagging.get(&source), Some(Some(_)))
    }

    fn begin_round(&mut self, view: View<'_>, number: u64) {
        let confirmed = view.sources().filter(|source| view.is_confirmed(*source));
        let targets = confirmed.filter_map(|source| Some((source, view.followers[&source].latest.clone()?))).collect();
        let mut round = Box::new(Round { number, targets, reads_max: 1, ..Round::default() });
        let prefix = &view.range.keys.prefix;
        match self.phase {
            Phase::State(reason) => {
                round.read_all(&view.range.keys);
                self.push(WatchEvent::Begin(reason));
            }
            Phase::Changes if self.is_long_poll => round.unread = BTreeMap::from([(prefix[..].into(), Version::ZERO)]),
            Phase::Changes => {
                for (source, target) in &round.targets {
                    if let Some(position) = &self.lagging[source] {
                        round.catch_ups.insert(*source, CatchUp::new(**position, target.feed));
                    }
                }
                round.is_repairing = view.shortfall(|source| round.catch_ups.contains_key(&source)).is_some()
                    && !bugs::is_active(Bug::ResumedFromMinority);
                if round.is_repairing {
                    round.read_all(&view.range.keys);
                }
                if !std::mem::replace(&mut self.has_sent_token, true) {
                    self.send_token(view);
                }
            }
            Phase::Present | Phase::Failed => {}
        }
        self.is_slow = false;
        self.round = Some(round);
    }

    /// Handles a source's reply in the catch-up of the round with this number.
    pub(super) fn on_catch_up(
        &mut self,
        view: View<'_>,
        number: u64,
        source: Source,
        reply: Result<FeedResponse, Failure>,
    ) {
        let Some(round) = self.round.as_mut().filter(|round| round.number == number) else {
            return;
        };
        round.on_page();
        let mut catch_up = round.catch_ups.remove(&source).expect("a request belongs to a catch-up");
        let is_last = match reply {
            Ok(response) => {
                for row in response.rows.iter() {
                    let version = reached_version(row.entry);
                    if round.named.get(row.key).is_none_or(|named| *named < version) {
                        let key: Rc<[u8]> = row.key.into();
                        round.named.insert(Rc::clone(&key), version);
                        round.unread.insert(key, version);
                    }
                }
                catch_up.advance(response)
            }
            Err(Failure::Unreadable) => Err(StateReason::UnknownPosition),
            Err(failure) => {
                round.targets.remove(&source);
                round.failure = Some(failure);
                Ok(true)
            }
        };
        match is_last {
            Ok(true) => {}
            Ok(false) => {
                round.catch_ups.insert(source, catch_up);
            }
            Err(reason) if !view.range.needed.overlaps() => self.restart(view, reason),
            Err(reason) => {
                self.lack_reason = reason;
                self.lagging.entry(source).and_modify(|position| *position = None);
            }
        }
    }

    /// Handles the result of a read that the round with this number has requested.
    pub(super) fn on_round_read(&mut self, view: View<'_>, number: u64, change: &Result<Rc<Change>, Failure>) {
        let Some(round) = self.round.as_mut().filter(|round| round.number == number) else {
            // The row may also have been meant for all streams of the key.
            return self.miss(view);
        };
        round.reading -= 1;
        match change {
            Ok(change) => {
                round.reads_max = if change.bytes > SCAN_PAGE_BYTES { 1 } else { READS_MAX.min(2 * round.reads_max) };
                if change.is_live || self.phase == Phase::Changes {
                    self.send_change(view, change);
                }
            }
            Err(failure) => {
                self.round = None;
                self.on_failure(view, *failure);
            }
        }
    }

    fn on_failure(&mut self, view: View<'_>, failure: Failure) {
        let since = *self.fails_since.get_or_insert(view.core.now());
        self.retry(view, failure, since);
    }

    /// Adopts the positions that the round has reached. `next_read` is above the numbers of all reads so far.
    fn end_round(&mut self, view: View<'_>, next_read: u64) {
        let Some(round) = self.round.take() else {
            return;
        };
        let Round { mut targets, is_outdated, is_repairing, failure, .. } = *round;
        let is_catch_up = self.phase == Phase::Changes && !self.is_long_poll;
        let has_quorum = !is_catch_up
            || bugs::is_active(Bug::ResumedFromMinority)
            || view.shortfall(|source| targets.contains_key(&source) && self.has_position(source)).is_none()
            || is_repairing && failure.is_none() && self.can_repair(view, |source| targets.contains_key(&source));
        if is_catch_up && !(has_quorum && view.range.needed.overlaps()) {
            targets.retain(|source, _| self.has_position(*source));
        }
        let lagging = std::mem::take(&mut self.lagging).into_iter();
        let still_lagging = lagging.filter_map(|(source, position)| match targets.remove(&source) {
            Some(target) => is_outdated.then_some((source, Some(target))),
            None => Some((source, position)),
        });
        self.lagging = still_lagging.collect();
        self.needs_check = !self.lagging.is_empty();
        match failure {
            Some(failure) if !has_quorum => return self.on_failure(view, failure),
            Some(_) if !is_outdated => self.retry_at = Some(view.core.now() + CONFIRMATION_WAIT),
            _ => {}
        }
        self.fails_since = None;
        self.has_sent_token = true;
        match std::mem::replace(&mut self.phase, Phase::Changes) {
            Phase::State(_) => {
                self.first_read = next_read;
                self.push(WatchEvent::End(self.token(view)));
            }
            Phase::Present => self.send_token(view),
            // The new token may have positions at more sources.
            Phase::Changes if is_catch_up => self.send_token_soon(view),
            Phase::Changes | Phase::Failed => {}
        }
    }
}

impl Watches {
    /// Takes the steps of a stream's rounds that need no reply.
    pub(super) fn advance(&mut self, core: &Core, id: u64) {
        while let Some(stream) = self.streams.get_mut(id).filter(|stream| stream.needs_advance()) {
            let number = self.reads.next_number();
            let Some(round) = &mut stream.round else {
                stream.needs_check = false;
                self.update(core, id, |stream, view| stream.check(view, number));
                continue;
            };
            while round.reading < round.reads_max
                && let Some((key, version)) = round.unread.pop_first()
            {
                round.reading += 1;
                self.reads.request((key, self.ranges.get(stream.range).needed), version, id, round.number);
            }
            let is_idle = round.unread.is_empty() && round.requested == 0 && !round.is_queued;
            if is_idle && round.has_pages() {
                round.is_queued = true;
                self.queued_rounds.push_back(id);
            }
            if round.has_pages() || round.reading > 0 {
                return;
            }
            self.update(core, id, |stream, view| stream.end_round(view, number));
        }
    }

    pub(super) fn can_give_turn(&self, core: &Core) -> bool {
        let turns_max = if core.shards.memory.is_full() { 1 } else { TURNS_MAX };
        !self.queued_rounds.is_empty()
            && Rc::strong_count(&self.turns) <= turns_max
            && !core.shards.rt.stop().is_raised()
    }

    /// Lets the rounds that have waited longest request their next pages.
    pub(super) fn give_turns(&mut self, core: &mut Core) {
        while self.can_give_turn(core)
            && let Some(id) = self.queued_rounds.pop_front()
        {
            let Some(stream) = self.streams.get_mut(id) else {
                continue;
            };
            let Some(round) = stream.round.as_mut().filter(|round| round.is_queued) else {
                continue;
            };
            round.is_queued = false;
            round.turn = Some(Rc::clone(&self.turns));
            if let Some(from) = round.scan_from.clone() {
                round.requested = 1;
                let page = WatchEvent::ScanPage { from, expired_by_ms: self.clock_ms, is_state: !round.is_repairing };
                self.notify(core, id, |stream, _| stream.push(page));
                continue;
            }
            round.requested = round.catch_ups.len();
            if round.named.len() > NAMED_KEYS_MAX {
                round.named.clear();
            }
            let keys = &self.ranges.get(stream.range).keys;
            let requests = round.catch_ups.iter().map(|(source, catch_up)| (*source, catch_up.request(*source, keys)));
            let round = round.number;
            for (source, request) in requests.collect::<Vec<_>>() {
                self.send(core, source, request, Request::CatchUp { stream: id, round, source, sent_at: core.now() });
            }
        }
    }

    /// Takes the result of [`WatchEvent::ScanPage`]: the key at which the scan continues, if any.
    pub(crate) fn on_page(&mut self, core: &Core, id: u64, next: Result<Option<Box<[u8]>>, Failure>) {
        self.update(core, id, |stream, view| {
            let Some(round) = stream.round.as_mut().filter(|round| round.requested > 0) else {
                return;
            };
            round.on_page();
            match next {
                Ok(next) => {
                    round.scan_from = next;
                    stream.fails_since = None;
                }
                Err(failure) => stream.on_failure(view, failure),
            }
        });
    }
}
