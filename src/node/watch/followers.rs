//! Follows the feed of each source, once for all streams of the core.
//!
//! A follower has one request in flight. Normally that waits at the source until a watched key changes. To add
//! ranges, the follower replaces it by one that is answered at once, and that answer *confirms* the new ranges.
//!
//! After any failure the follower starts anew, at the source's present position. Its streams keep the position that it
//! had, and catch up from there.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::layout::Source;
use super::ranges::{Range, Ranges};
use super::resume_token::Position;
use super::{Request, TICK, Watches};
use crate::base::bugs::{self, Bug};
use crate::base::changefeed::durable::DurableRequest;
use crate::base::changefeed::{FeedRequest, FeedResponse, FollowerUpdate, WatchedKeys, reached_version};
use crate::base::limits::FOLLOWER_UPDATE_RANGES_MAX;
use crate::base::time::Instant;
use crate::node::core::Core;
use crate::node::shared::failure::Failure;

/// The pause after a peer has named only changes that were known already. Each replica reports every write, so all but
/// the quickest can collect their reports for a while.
const REDUNDANT_PAUSE: Duration = Duration::from_millis(25);
/// The same on a node that replicates all keys. Its own shards report a write first, unless they have missed it.
const REDUNDANT_PAUSE_OF_FULL_REPLICA: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Follower {
    /// The random number by which the source knows this follower.
    id: u64,
    /// The number of ranges that have this source.
    range_count: usize,
    /// The source reports the changes of the ranges up to this id.
    pub confirmed: u64,
    /// The id of the last range that has this source.
    last_range: u64,
    /// The ranges that have ended, and that the source may still have.
    removed: Vec<(u64, WatchedKeys)>,
    /// The position after the last reply.
    pub latest: Option<Rc<Position>>,
    /// The position up to which all reported keys have been read, and queued for their streams.
    pub delivered: Option<Rc<Position>>,
    /// The positions in between, each with the number of its report.
    undelivered: VecDeque<(u64, Rc<Position>)>,
    /// The source's clock in its last reply.
    pub clock_ms: u64,
    in_flight: Option<InFlight>,
    paused_until: Instant,
    heard_at: Instant,
    /// True from a failure until the next reply.
    pub has_failed: bool,
}

/// The request of a follower.
struct InFlight {
    ticket: u64,
    waits: bool,
    /// The id up to which it adds the ranges, and the number of ranges that it removes.
    adds_until: u64,
    removals: usize,
}

impl Follower {
    fn new(core: &Core) -> Follower {
        Follower { id: core.shards.rt.entropy(), heard_at: core.now(), ..Follower::default() }
    }

    /// Returns the next request, and the id up to which it adds the ranges.
    fn request(&self, source: Source, ranges: &Ranges) -> (FeedRequest, u64) {
        let unconfirmed = ranges.after(self.confirmed).take_while(|range| range.id <= self.last_range);
        let added = unconfirmed.filter(|range| range.layout.has(source)).take(FOLLOWER_UPDATE_RANGES_MAX);
        let added: Vec<_> = added.map(|range| (range.id, range.keys.clone())).collect();
        let adds_until = added.get(FOLLOWER_UPDATE_RANGES_MAX - 1).map_or(self.last_range, |(id, _)| *id);
        let removed: Vec<_> = self.removed.iter().take(FOLLOWER_UPDATE_RANGES_MAX).cloned().collect();
        let position = self.latest.as_deref().copied().unwrap_or_default();
        let request = FeedRequest {
            waits: self.confirmed == self.last_range && removed.is_empty(),
            follower: Some(FollowerUpdate { id: self.id, is_new: self.latest.is_none(), added, removed }),
            durable: Some(DurableRequest { position: position.durable, catch_up_after: None }),
            ..FeedRequest::for_keys(source.shard, WatchedKeys::default(), position.feed)
        };
        (request, adds_until)
    }

    /// Moves to the position after a reply. Its keys are read under the number `report`.
    fn advance(&mut self, response: &FeedResponse, report: u64) {
        let durable = response.durable.as_ref().and_then(|durable| durable.next.or(durable.position.ok()));
        let position = Rc::new(Position { feed: response.next, durable });
        self.delivered.get_or_insert_with(|| Rc::clone(&position));
        self.undelivered.push_back((report, Rc::clone(&position)));
        self.latest = Some(position);
    }

    /// Moves `delivered` past the reports before the oldest one with unread keys.
    fn deliver(&mut self, oldest_unread: u64) {
        let oldest_unread = if bugs::is_active(Bug::TokenAheadOfRead) { u64::MAX } else { oldest_unread };
        while let Some((_, position)) = self.undelivered.pop_front_if(|(report, _)| *report < oldest_unread) {
            self.delivered = Some(position);
        }
    }
}

fn redundant_pause(core: &Core) -> Duration {
    let others = core.peers().map_or(0, |peers| peers.member_table.others.len());
    let replicates_all = others < usize::from(core.replicas().replication_factor());
    if replicates_all { REDUNDANT_PAUSE_OF_FULL_REPLICA } else { REDUNDANT_PAUSE }
}

impl Watches {
    /// Has the sources of a range report its keys. Ranges must be passed in the order of their ids.
    pub(super) fn follow(&mut self, core: &Core, range: u64) {
        for source in &self.ranges.get(range).layout.sources {
            let follower = self.followers.entry(*source).or_insert_with(|| Follower::new(core));
            follower.range_count += 1;
            follower.last_range = range;
            if bugs::is_active(Bug::StateBeforeConfirmation) && follower.latest.is_some() {
                continue;
            }
            if let Some(replaced) = follower.in_flight.take_if(|request| request.waits) {
                self.requests.remove(replaced.ticket);
            }
            if !follower.has_failed {
                follower.paused_until = Instant::default();
            }
        }
        self.ask_at = Some(core.now());
    }

    /// Notes the end of a range, which its sources hear of with the next request.
    pub(super) fn unfollow(&mut self, range: &Range) {
        for source in &range.layout.sources {
            let follower = self.followers.get_mut(source).expect("each source of a range has a follower");
            follower.range_count -= 1;
            if range.id <= follower.in_flight.as_ref().map_or(follower.confirmed, |request| request.adds_until) {
                follower.removed.push((range.id, range.keys.clone()));
            }
        }
    }

    /// Sends the requests of the followers that have none in flight, and drops those that are no longer needed.
    pub(super) fn ask_sources(&mut self, core: &mut Core, now: Instant) {
        let is_stopping = core.shards.rt.stop().is_raised();
        let mut due = Vec::new();
        self.followers.retain(|source, follower| {
            if follower.in_flight.is_some() || is_stopping {
                return true;
            }
            if !source.is_reachable(core) && follower.latest.is_none() {
                follower.has_failed = true;
                follower.heard_at = now;
                follower.paused_until = now + TICK;
            }
            if follower.paused_until > now {
                self.ask_at = Some(self.ask_at.map_or(follower.paused_until, |at| at.min(follower.paused_until)));
            } else if follower.range_count > 0 {
                due.push(*source);
            }
            follower.range_count > 0
        });
        for source in due {
            let (request, adds_until) = self.followers[&source].request(source, &self.ranges);
            let waits = request.waits;
            let removals = request.follower.as_ref().map_or(0, |update| update.removed.len());
            let ticket = self.send(core, source, request, Request::Follow(source));
            let follower = self.followers.get_mut(&source).expect("it was just found");
            follower.in_flight = Some(InFlight { ticket, waits, adds_until, removals });
        }
    }

    /// Handles the reply to a follower, which comes with the source's clock.
    pub(super) fn on_report(&mut self, core: &Core, source: Source, reply: Result<(FeedResponse, u64), Failure>) {
        let now = core.now();
        self.ask_at = Some(now);
        let follower = self.followers.get_mut(&source).expect("a follower's request ends with it");
        let request = follower.in_flight.take().expect("a replaced request gets no reply");
        let (response, clock_ms) = match reply {
            Ok((response, _)) if response.lost && follower.latest.is_some() => return self.reset(core, source, now),
            Ok(reply) => reply,
            Err(Failure::Busy) => {
                follower.paused_until = now + REDUNDANT_PAUSE;
                return;
            }
            Err(_) => return self.reset(core, source, now + TICK),
        };
        let report = self.reads.next_number();
        let mut has_news = response.more || response.rows.is_empty();
        for row in response.rows.iter().filter(|_| !(bugs::is_active(Bug::ShardUnwatched) && source.shard == 1)) {
            for range in self.ranges.containing(row.key).filter(|range| range.layout.has(source)) {
                let key = (row.key.into(), range.needed);
                has_news |= self.reads.on_report(key, reached_version(row.entry), report, self.clock_ms);
            }
        }
        follower.advance(&response, report);
        follower.deliver(self.reads.oldest_unread_report());
        follower.removed.drain(..request.removals);
        follower.clock_ms = clock_ms;
        follower.heard_at = now;
        follower.has_failed = false;
        if !has_news && request.waits && !source.is_local(core) {
            follower.paused_until = now + redundant_pause(core);
        }
        let confirmed_before = std::mem::replace(&mut follower.confirmed, request.adds_until);
        if confirmed_before < request.adds_until && self.layouts.is_outdated(core) {
            return self.find_sources_again(core);
        }
        for stream in self.streams_of(source, confirmed_before, request.adds_until) {
            self.notify(core, stream, |stream, _| stream.check_soon());
        }
    }

    /// Resets the followers whose sources are down or late, and advances the positions of the others.
    pub(super) fn check_followers(&mut self, core: &Core, now: Instant) {
        let mut lost = Vec::new();
        for (source, follower) in &mut self.followers {
            follower.deliver(self.reads.oldest_unread_report());
            if (follower.in_flight.is_some() || follower.latest.is_some()) && source.is_lost(core, follower.heard_at) {
                lost.push(*source);
            }
        }
        for source in lost {
            self.reset(core, source, now + TICK);
        }
    }

    /// Lets a follower start anew at `retry_at`.
    fn reset(&mut self, core: &Core, source: Source, retry_at: Instant) {
        for stream in self.streams_of(source, 0, self.followers[&source].confirmed) {
            self.notify(core, stream, |stream, view| stream.lag_at(view, source));
        }
        let follower = self.followers.get_mut(&source).expect("it was just found");
        if let Some(request) = &follower.in_flight {
            self.requests.remove(request.ticket);
        }
        let Follower { range_count, last_range, .. } = *follower;
        *follower =
            Follower { range_count, last_range, paused_until: retry_at, has_failed: true, ..Follower::new(core) };
        self.ask_at = Some(core.now());
        // A source that sets its clock back starts a new feed.
        self.check_clock(core);
    }

    /// Returns the streams of the ranges that have this source, and an id above `after` and up to `until`.
    fn streams_of(&self, source: Source, after: u64, until: u64) -> Vec<u64> {
        let ranges = self.ranges.after(after).take_while(|range| range.id <= until);
        ranges.filter(|range| range.layout.has(source)).flat_map(|range| &range.streams).copied().collect()
    }
}
