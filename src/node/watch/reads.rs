//! Reads the keys that followers and catch-ups have named, and passes the rows to the streams.
//!
//! A key has one read at a time, so its rows reach each stream in the order in which they were read. A read demands the
//! version that was reported, because the other replicas may store that just after they have answered, and may then
//! fail before they report it.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use super::stream::Change;
use super::{Request, Watches};
use crate::base::bugs::{self, Bug};
use crate::base::changefeed::reached_version;
use crate::base::condition::proposal::Needed;
use crate::base::hash::Map;
use crate::base::record::{Entry, OwnedEntry};
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::node::core::Core;
use crate::node::messages::address::{ReplyTo, WatchTicket};
use crate::node::messages::mesh::CoreRequest;
use crate::node::shared::failure::Failure;

/// The most reads that a core has in flight for its watches.
const RUNNING_MAX: usize = 256;
/// Followers pause while this many reads wait to start.
const QUEUED_MAX: usize = 4096;
/// How often a failed read is repeated, a tick later, before its streams catch up by themselves.
const RETRIES_MAX: u8 = 2;
/// How long a result is remembered, so that the reports of the other replicas need no read.
const RESULT_MEMORY: Duration = Duration::from_secs(1);

/// A key, and the level at which it is read.
pub(super) type ReadKey = (Rc<[u8]>, Required);

#[derive(Default)]
pub(super) struct Reads {
    keys: Map<ReadKey, KeyState>,
    /// The keys whose read is to start or to be repeated.
    queued: VecDeque<ReadKey>,
    failed: Vec<ReadKey>,
    running: usize,
    /// The keys whose read has ended, and when. The oldest comes first.
    finished: VecDeque<(Instant, ReadKey)>,
    /// For each report, the number of its keys that have yet to be read.
    unread: BTreeMap<u64, usize>,
    /// Reports, reads and rounds are numbered together, in the order in which they begin.
    last_number: u64,
}

#[derive(Default)]
struct KeyState {
    current: Option<Read>,
    /// The read that must begin after the current one.
    next: Option<Read>,
    /// The row that all streams have been sent last, if that was recently.
    last: Option<Summary>,
    finished_at: Instant,
}

#[derive(Default)]
struct Read {
    after: Version,
    /// The oldest report that this read serves. If there is one, the row is for all streams of the key.
    report: Option<u64>,
    /// The streams whose catch-up has named the key, each with the number of its round.
    rounds: Vec<(u64, u64)>,
    number: u64,
    failures: u8,
}

/// A row without its value.
#[derive(Clone, Copy, Default)]
struct Summary {
    reached: Version,
    /// The version that clients see, whether they see a value, and when that expires.
    visible: (Version, bool, Option<u64>),
}

impl Summary {
    fn of(entry: Entry<'_>, clock_ms: u64) -> Summary {
        let (visible, expiry_ms) = entry.client_view(clock_ms);
        Summary { reached: reached_version(entry), visible: (visible.version, visible.value().is_some(), expiry_ms) }
    }

    /// True if a report of this version says nothing new. An expiry is reported with the version of its value.
    fn covers(&self, version: Version, clock_ms: u64) -> bool {
        version <= self.reached && self.visible.2.is_none_or(|expiry_ms| expiry_ms > clock_ms)
    }
}

impl Reads {
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn is_backlogged(&self) -> bool {
        self.queued.len() >= QUEUED_MAX
    }

    pub(super) fn oldest_unread_report(&self) -> u64 {
        self.unread.first_key_value().map_or(u64::MAX, |(report, _)| *report)
    }

    /// Has a reported key read for all its streams, unless a recent result covers the report. Returns true if no read
    /// was known to have this version.
    pub(super) fn on_report(&mut self, key: ReadKey, version: Version, report: u64, clock_ms: u64) -> bool {
        let state = self.keys.get(&key);
        if state.and_then(|state| state.last).is_some_and(|last| last.covers(version, clock_ms)) {
            return false;
        }
        let mut reads = state.into_iter().flat_map(|state| state.current.iter().chain(&state.next));
        let is_news = reads.all(|read| read.after < version);
        let read = self.next_read(key, version);
        if read.report.is_none() {
            read.report = Some(report);
            *self.unread.entry(report).or_default() += 1;
        }
        is_news
    }

    /// Has a key read for one stream.
    pub(super) fn request(&mut self, key: ReadKey, version: Version, stream: u64, round: u64) {
        self.next_read(key, version).rounds.push((stream, round));
    }

    /// Returns a read that has not begun, and makes it demand `version`.
    fn next_read(&mut self, key: ReadKey, version: Version) -> &mut Read {
        let state = self.keys.entry(key.clone()).or_default();
        if state.current.is_none() && state.next.is_none() {
            self.queued.push_back(key);
        }
        let read = state.next.get_or_insert_default();
        read.after = read.after.max(version);
        read
    }

    /// Takes the next read that must be sent.
    fn start(&mut self) -> Option<(ReadKey, &Read)> {
        let key = self.queued.pop_front()?;
        let number = self.next_number();
        let state = self.keys.get_mut(&key).expect("a queued key has a read");
        if state.current.is_none() {
            state.current = state.next.take().map(|read| Read { number, ..read });
        }
        self.running += 1;
        Some((key, state.current.as_ref()?))
    }

    /// Returns true if a read that has failed will be repeated.
    fn retries(&mut self, key: &ReadKey, failure: Failure) -> bool {
        let read = self.keys.get_mut(key).and_then(|state| state.current.as_mut()).expect("the read is running");
        if failure == Failure::Stale && read.after > Version::ZERO {
            // The version is locked, or only on a replica that is down. Whoever stores it next will report it.
            read.after = Version::ZERO;
            self.queued.push_back(key.clone());
        } else if read.failures < RETRIES_MAX {
            read.failures += 1;
            self.failed.push(key.clone());
        } else {
            return false;
        }
        true
    }

    /// Ends a read, and returns it. `row` is `None` if it has failed. The flag is true if all streams must hear of it.
    fn finish(&mut self, key: &ReadKey, row: Option<Summary>, clock_ms: u64, now: Instant) -> (Read, bool) {
        let state = self.keys.get_mut(key).expect("the read is running");
        let read = state.current.take().expect("the read is running");
        let is_unchanged = row.zip(state.last).is_some_and(|(row, last)| row.visible == last.visible);
        state.last = row.filter(|_| is_unchanged || read.report.is_some());
        state.finished_at = now;
        self.finished.push_back((now, key.clone()));
        let is_needless = |next: &mut Read| {
            next.rounds.is_empty() && state.last.is_some_and(|last| last.covers(next.after, clock_ms))
        };
        let needless = state.next.take_if(is_needless);
        if state.next.is_some() {
            self.queued.push_back(key.clone());
        }
        for report in [read.report, needless.and_then(|next| next.report)].into_iter().flatten() {
            let count = self.unread.get_mut(&report).expect("each read of a report is counted");
            *count -= 1;
            if *count == 0 {
                self.unread.remove(&report);
            }
        }
        let is_for_all = read.report.is_some() && !is_unchanged;
        (read, is_for_all)
    }

    /// Queues the failed reads again, and forgets old results.
    pub(super) fn tick(&mut self, now: Instant) {
        self.queued.extend(self.failed.drain(..));
        while let Some((at, key)) = self.finished.pop_front_if(|(at, _)| *at + RESULT_MEMORY <= now) {
            let is_idle = |state: &KeyState| state.finished_at == at && state.current.is_none() && state.next.is_none();
            if self.keys.get(&key).is_some_and(is_idle) {
                self.keys.remove(&key);
            }
        }
    }

    pub(super) fn forget_results(&mut self) {
        for state in self.keys.values_mut() {
            state.last = None;
        }
    }
}

impl Watches {
    pub(super) fn can_start_read(&self, core: &Core) -> bool {
        let running_max = if core.shards.memory.is_full() { 1 } else { RUNNING_MAX };
        !self.reads.queued.is_empty() && self.reads.running < running_max && !core.shards.rt.stop().is_raised()
    }

    pub(super) fn start_reads(&mut self, core: &mut Core) {
        while self.can_start_read(core)
            && let Some(((key, level), read)) = self.reads.start()
        {
            let after = if bugs::is_active(Bug::ReadWithoutReportedVersion) { Version::ZERO } else { read.after };
            // Reads of fewer replicas may go back in time, so they are used only where a majority fails.
            let prefers_majority = !level.overlaps()
                && read.failures == 0
                && core.replicas().is_quorum_up(core.shards.partitioner().hash(&key), Needed::Majority);
            let needed = if prefers_majority { core.replicas().paxos_quorum(Needed::Majority) } else { level };
            let request = CoreRequest::Read { key: key[..].into(), needed, after };
            let ticket = WatchTicket(self.requests.insert(Request::Read((key, level))));
            core.request(core.shards.rt.core(), ReplyTo::Watch(ticket), request);
        }
    }

    pub(super) fn on_read(&mut self, core: &Core, key: &ReadKey, row: Result<Option<OwnedEntry>, Failure>) {
        self.reads.running -= 1;
        if row.as_ref().is_err_and(|failure| self.reads.retries(key, *failure)) {
            return;
        }
        let change = row.map(|entry| Change::new(core, Rc::clone(&key.0), entry, self.clock_ms));
        let summary = change.as_ref().ok().map(|change| Summary::of(change.row().entry, self.clock_ms));
        let (read, is_for_all) = self.reads.finish(key, summary, self.clock_ms, core.now());
        if is_for_all {
            let ranges = self.ranges.containing(&key.0).filter(|range| range.needed == key.1);
            let streams: Vec<u64> = ranges.flat_map(|range| &range.streams).copied().collect();
            let asking: Map<u64, u64> = read.rounds.iter().copied().collect();
            for id in streams.into_iter().filter(|id| !asking.contains_key(id)) {
                self.notify(core, id, |stream, view| stream.on_change(view, &change, read.number));
            }
        }
        for (id, round) in read.rounds {
            self.notify(core, id, |stream, view| stream.on_round_read(view, round, &change));
        }
    }
}
