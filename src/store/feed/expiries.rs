//! Pure. An index of the keys of a shard that will expire, for the key ranges that watch streams subscribe to.
//!
//! Nothing is written when a value expires, so this index tells the change feed when to add such a key as a change. A
//! scan fills the index when a range is first subscribed to, and writes keep it current.
//!
//! When its memory is used up, the index evicts the latest expiries. Each range remembers the earliest expiry that it
//! has lost, its *horizon*, and is scanned again shortly before the clock reaches it.
//!
//! Each range also lists its *followers*, the cores that want to hear of its changes. It outlasts them for a while, so
//! that a stream can resume from the feed. If there is no memory for a range, that of all keys takes its place.
//!
//! The index may hold an expiry that a later write has cancelled. That only repeats an event, because the feed looks up
//! the current row of each key.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

use crate::base::changefeed::WatchedKeys;
use crate::base::hash::Map;
use crate::base::limits::{FEED_LINGER, FEED_LINGER_LOW_MEMORY, FOLLOWER_TIMEOUT};
use crate::base::record::Row;
use crate::base::time::Instant;
use crate::base::version::Version;

/// The estimated memory of one expiry and of one range, in addition to their keys.
const EXPIRY_OVERHEAD_BYTES: usize = 144;
const RANGE_OVERHEAD_BYTES: usize = 384;
/// A range is scanned again this long before its horizon, if there is memory for the result.
const RESCAN_LEAD_MS: u64 = 5000;
/// The delay before a failed scan is retried.
const RETRY_DELAY_MS: u64 = 1000;

/// The expiry time of a key, in milliseconds since 1970, and the key. The key orders expiries of the same millisecond.
pub(super) type Expiry = (u64, Rc<[u8]>);

/// A key range that watch streams subscribe to.
struct SubscribedRange {
    keys: WatchedKeys,
    /// The feed has every expiry of this range from this sequence number on.
    since: u64,
    /// The time at which the subscription was last renewed.
    renewed_at: Cell<Instant>,
    /// The id of each follower, with the id that it has given to this range.
    followers: RefCell<Vec<(u64, u64)>>,
    /// Expiries from this one on may be missing from the index.
    horizon: RefCell<Option<Expiry>>,
    scan: RefCell<Option<Scan>>,
    /// The time under which [`UnindexedTimes`] counts this range.
    counted_ms: Cell<Option<u64>>,
}

/// The number of ranges whose expiries may be missing from each time on. Each reply of a feed needs the earliest, and
/// a rush of watches leaves tens of thousands of ranges to be scanned.
#[derive(Default)]
struct UnindexedTimes(BTreeMap<u64, usize>);

impl UnindexedTimes {
    /// Counts a range anew, after its horizon or its scan has changed.
    fn update(&mut self, range: &SubscribedRange) {
        self.remove(range);
        let horizon_ms = range.horizon.borrow().as_ref().map(|horizon| horizon.0);
        let scan_ms = range.scan.borrow().as_ref().map(|scan| scan.from.0);
        if let Some(from_ms) = horizon_ms.into_iter().chain(scan_ms).min() {
            *self.0.entry(from_ms).or_default() += 1;
            range.counted_ms.set(Some(from_ms));
        }
    }

    fn remove(&mut self, range: &SubscribedRange) {
        if let Some(from_ms) = range.counted_ms.take() {
            let count = self.0.get_mut(&from_ms).expect("the range was counted");
            *count -= 1;
            if *count == 0 {
                self.0.remove(&from_ms);
            }
        }
    }
}

/// A core that follows this shard.
struct Follower {
    seen_at: Instant,
    /// True if it follows all keys, because there was no memory for one of its ranges.
    is_unfiltered: bool,
}

/// The progress of a running scan.
#[derive(Clone)]
struct Scan {
    /// Earlier expiries are in the index, or have been reported.
    from: Expiry,
    /// The last key that has been read.
    after: Option<Box<[u8]>>,
    paused_until_ms: u64,
}

/// A request for the next page of a scan.
pub(super) struct PageRequest {
    range: Weak<SubscribedRange>,
    pub keys: WatchedKeys,
    pub after: Option<Box<[u8]>>,
    /// Rows that expire earlier are not needed.
    pub from_ms: u64,
}

/// The rows with an expiry that one page of a scan has found.
#[derive(Default)]
pub(super) struct FoundPage {
    pub rows: Vec<(Expiry, Version)>,
    /// The key after which the scan continues; `None` at the end of the range.
    pub resume: Option<Box<[u8]>>,
}

/// The expiry index of one shard, with its subscribed ranges.
#[derive(Default)]
pub(super) struct ExpiryIndex {
    by_key: BTreeMap<Rc<[u8]>, (u64, Version)>,
    by_time: BTreeSet<Expiry>,
    /// The subscribed ranges by prefix. The first map has those for a prefix, and the second those for one exact key.
    ranges: [BTreeMap<Box<[u8]>, Rc<SubscribedRange>>; 2],
    /// The distinct lengths of the prefixes. A write costs one lookup for each length, however many ranges there are.
    prefix_lengths: BTreeSet<usize>,
    followers: Map<u64, Follower>,
    /// The ranges that have a horizon or a running scan. Scans are served round-robin in this order.
    incomplete: VecDeque<Weak<SubscribedRange>>,
    unindexed: UnindexedTimes,
    /// False if no range has a horizon, so that no scan has to begin.
    may_have_horizon: bool,
    expiry_bytes: usize,
    range_bytes: usize,
    /// The memory limit of the ranges. The expiries may take three quarters as much.
    bytes_max: usize,
    /// The time against which expiry is evaluated. It never goes back while there are subscriptions.
    pub clock_ms: u64,
}

impl SubscribedRange {
    fn bytes(keys: &WatchedKeys) -> usize {
        2 * keys.prefix.len() + RANGE_OVERHEAD_BYTES
    }

    fn is_complete(&self) -> bool {
        self.horizon.borrow().is_none() && self.scan.borrow().is_none()
    }

    fn is_before_horizon(&self, expires_at_ms: u64, key: &[u8]) -> bool {
        let horizon = self.horizon.borrow();
        horizon.as_ref().is_none_or(|horizon| (expires_at_ms, key) < (horizon.0, &horizon.1))
    }

    /// Returns the running scan, unless it is waiting to retry after a failure.
    fn runnable_scan(&self, now_ms: u64) -> Option<Scan> {
        let scan = self.scan.borrow().clone();
        scan.filter(|scan| scan.paused_until_ms <= now_ms)
    }
}

impl ExpiryIndex {
    pub(super) fn new(bytes_max: usize) -> ExpiryIndex {
        ExpiryIndex { bytes_max, ..ExpiryIndex::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.expiry_bytes + self.range_bytes
    }

    fn expiry_bytes_max(&self) -> usize {
        self.bytes_max / 4 * 3
    }

    pub(super) fn has_ranges(&self) -> bool {
        self.range_bytes > 0
    }

    /// Starts or renews the subscription to a range. `next_number` is the current position of the feed. Returns the
    /// sequence number from which the feed has the range's expiries.
    pub(super) fn subscribe(&mut self, keys: &WatchedKeys, next_number: u64, now: Instant) -> u64 {
        self.range_for(keys, next_number, now).since
    }

    /// Renews a follower, or adds it if `is_new`. Returns false if it has been forgotten.
    pub(super) fn renew_follower(&mut self, id: u64, is_new: bool, now: Instant) -> bool {
        if is_new {
            self.followers.entry(id).or_insert(Follower { seen_at: now, is_unfiltered: false });
        }
        self.followers.get_mut(&id).map(|follower| follower.seen_at = now).is_some()
    }

    /// Adds a range to a follower that has just been renewed. `ids` are those of the follower and of the range.
    pub(super) fn follow(&mut self, ids: (u64, u64), keys: &WatchedKeys, next_number: u64, now: Instant) {
        if self.followers[&ids.0].is_unfiltered {
            return;
        }
        let range = self.range_for(keys, next_number, now);
        self.followers.entry(ids.0).and_modify(|follower| follower.is_unfiltered = range.keys != *keys);
        if !range.followers.borrow().contains(&ids) {
            range.followers.borrow_mut().push(ids);
        }
    }

    pub(super) fn unfollow(&mut self, ids: (u64, u64), keys: &WatchedKeys) {
        if let Some(range) = self.ranges[usize::from(keys.exact)].get(&keys.prefix) {
            range.followers.borrow_mut().retain(|other| *other != ids);
        }
    }

    /// Calls `visit` with each follower of a key, once for each of its ranges that has the key.
    pub(super) fn visit_followers(&self, key: &[u8], mut visit: impl FnMut(u64)) {
        for range in self.ranges_containing(key) {
            range.followers.borrow().iter().for_each(|(follower, _)| visit(*follower));
        }
    }

    /// Returns the range of these keys, which is added if necessary, or else that of all keys.
    fn range_for(&mut self, keys: &WatchedKeys, next_number: u64, now: Instant) -> Rc<SubscribedRange> {
        let ranges = &mut self.ranges[usize::from(keys.exact)];
        if let Some(range) = ranges.get(&keys.prefix) {
            range.renewed_at.set(now);
            return Rc::clone(range);
        }
        let all = WatchedKeys::default();
        if self.range_bytes + SubscribedRange::bytes(keys) > self.bytes_max && *keys != all {
            return self.range_for(&all, next_number, now);
        }
        let range = Rc::new(SubscribedRange {
            keys: keys.clone(),
            since: next_number,
            renewed_at: Cell::new(now),
            followers: RefCell::default(),
            horizon: RefCell::new(Some((self.clock_ms + 1, Rc::default()))),
            scan: RefCell::default(),
            counted_ms: Cell::default(),
        });
        self.unindexed.update(&range);
        self.may_have_horizon = true;
        self.range_bytes += SubscribedRange::bytes(keys);
        self.incomplete.push_back(Rc::downgrade(&range));
        self.prefix_lengths.extend((!keys.exact).then_some(keys.prefix.len()));
        ranges.insert(keys.prefix.clone(), Rc::clone(&range));
        range
    }

    /// Forgets the silent followers, and ends the ranges that have long had none. Returns true if any has ended.
    pub(super) fn drop_idle_ranges(&mut self, now: Instant) -> bool {
        let before = self.range_bytes;
        let linger = if before > self.bytes_max / 2 { FEED_LINGER_LOW_MEMORY } else { FEED_LINGER };
        let count = self.followers.len();
        self.followers.retain(|_, follower| now.since(follower.seen_at) < FOLLOWER_TIMEOUT);
        for ranges in &mut self.ranges {
            ranges.retain(|_, range| {
                let mut followers = range.followers.borrow_mut();
                if self.followers.len() < count {
                    followers.retain(|(id, _)| self.followers.contains_key(id));
                }
                if !followers.is_empty() {
                    range.renewed_at.set(now);
                }
                let is_idle = now.since(range.renewed_at.get()) >= linger;
                if is_idle {
                    self.range_bytes -= SubscribedRange::bytes(&range.keys);
                    self.unindexed.remove(range);
                }
                !is_idle
            });
        }
        let has_dropped = self.range_bytes < before;
        if has_dropped {
            self.incomplete.retain(|range| range.strong_count() > 0);
            self.prefix_lengths = self.ranges[0].keys().map(|prefix| prefix.len()).collect();
        }
        has_dropped
    }

    fn ranges_containing<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Rc<SubscribedRange>> {
        let lengths = self.prefix_lengths.range(..=key.len());
        let prefixes = lengths.filter_map(|length| self.ranges[0].get(&key[..*length]));
        prefixes.chain(self.ranges[1].get(key))
    }

    /// Updates the index for a write. A value that has already expired on arrival is not indexed, because the write
    /// itself is reported.
    pub(super) fn on_write(&mut self, row: Row<'_>) {
        let expires_at_ms = row.entry.metadata().0.expiry_ms;
        let expires_at_ms = expires_at_ms.filter(|expires_at_ms| *expires_at_ms > self.clock_ms);
        self.update(row.key, row.entry.version, expires_at_ms);
    }

    /// Replaces the expiry of a key, unless the index has that of a newer version.
    fn update(&mut self, key: &[u8], version: Version, expires_at_ms: Option<u64>) {
        let known = match self.by_key.get(key) {
            Some((_, newer)) if *newer > version => return,
            Some(_) => self.remove(key),
            None => None,
        };
        let is_wanted = |expires_at_ms: &u64| {
            let mut ranges = self.ranges_containing(key);
            ranges.any(|range| range.is_before_horizon(*expires_at_ms, key))
        };
        let Some(expires_at_ms) = expires_at_ms.filter(is_wanted) else {
            return;
        };
        let key = known.unwrap_or_else(|| key.into());
        self.expiry_bytes += key.len() + EXPIRY_OVERHEAD_BYTES;
        self.by_time.insert((expires_at_ms, Rc::clone(&key)));
        self.by_key.insert(key, (expires_at_ms, version));
        while self.expiry_bytes > self.expiry_bytes_max() && self.by_time.len() > 1 {
            self.evict_latest();
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<Rc<[u8]>> {
        let (key, (expires_at_ms, _)) = self.by_key.remove_entry(key)?;
        self.expiry_bytes -= key.len() + EXPIRY_OVERHEAD_BYTES;
        let expiry = (expires_at_ms, key);
        self.by_time.remove(&expiry);
        Some(expiry.1)
    }

    fn evict_latest(&mut self) {
        let Some(latest) = self.by_time.last().cloned() else {
            return;
        };
        self.remove(&latest.1);
        let ranges: Vec<Rc<SubscribedRange>> = self.ranges_containing(&latest.1).cloned().collect();
        for range in &ranges {
            if range.is_complete() {
                self.incomplete.push_back(Rc::downgrade(range));
            }
            if range.is_before_horizon(latest.0, &latest.1) {
                range.horizon.replace(Some(latest.clone()));
                self.unindexed.update(range);
                self.may_have_horizon = true;
            }
        }
    }

    /// The time of the earliest expiry in the index.
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.by_time.first().map(|(expires_at_ms, _)| *expires_at_ms)
    }

    /// Removes and returns a key that has expired.
    pub(super) fn take_expired(&mut self) -> Option<Rc<[u8]>> {
        let first = self.by_time.first().filter(|first| first.0 <= self.clock_ms)?;
        self.remove(&Rc::clone(&first.1))
    }

    /// Returns a lower bound on the expiry times that scans have yet to find.
    pub(super) fn unindexed_from_ms(&self) -> Option<u64> {
        self.unindexed.0.first_key_value().map(|(from_ms, _)| *from_ms)
    }

    /// Returns the time up to which all expiries of the subscribed ranges have been taken.
    pub(super) fn reported_until_ms(&self) -> u64 {
        let pending = self.next_ms().into_iter().chain(self.unindexed_from_ms());
        pending.map(|time_ms| time_ms.saturating_sub(1)).fold(self.clock_ms, u64::min)
    }

    /// Starts a scan of each range whose horizon is near, once half of the memory is free for the results. Returns true
    /// if any scan has a page to read.
    pub(super) fn begin_scans(&mut self) -> bool {
        if std::mem::take(&mut self.may_have_horizon) {
            self.begin_due_scans();
        }
        let mut ranges = self.incomplete.iter().filter_map(Weak::upgrade);
        ranges.any(|range| range.runnable_scan(self.clock_ms).is_some())
    }

    fn begin_due_scans(&mut self) {
        let ranges: Vec<_> = self.incomplete.iter().filter_map(Weak::upgrade).collect();
        let near_ms = self.clock_ms + RESCAN_LEAD_MS;
        let half = self.expiry_bytes_max() / 2;
        for range in ranges.iter().filter(|range| range.scan.borrow().is_none()) {
            let Some(horizon) = range.horizon.borrow().clone().filter(|horizon| horizon.0 <= near_ms) else {
                continue;
            };
            // Later expiries of other ranges must not keep this range waiting.
            while self.expiry_bytes > half && self.by_time.last() >= Some(&horizon) {
                self.evict_latest();
            }
            if self.expiry_bytes <= half {
                range.horizon.take();
                range.scan.replace(Some(Scan { from: horizon, after: None, paused_until_ms: 0 }));
                self.unindexed.update(range);
            }
        }
        self.may_have_horizon |= ranges.iter().any(|range| range.horizon.borrow().is_some());
    }

    /// Returns the request for the next page, choosing among the running scans round-robin.
    pub(super) fn next_page(&mut self) -> Option<PageRequest> {
        for _ in 0..self.incomplete.len() {
            self.incomplete.rotate_left(1);
            if let Some(range) = self.incomplete.back()?.upgrade()
                && let Some(scan) = range.runnable_scan(self.clock_ms)
            {
                return Some(PageRequest {
                    range: Rc::downgrade(&range),
                    keys: range.keys.clone(),
                    after: scan.after,
                    from_ms: scan.from.0,
                });
            }
        }
        None
    }

    /// Adds the result of a page request to the index. `page` is `None` if the read failed.
    pub(super) fn add_page(&mut self, request: &PageRequest, page: Option<FoundPage>) {
        let Some(range) = request.range.upgrade() else {
            return;
        };
        let Some(scan) = range.scan.borrow().clone() else {
            return;
        };
        let Some(page) = page else {
            let paused_until_ms = self.clock_ms + RETRY_DELAY_MS;
            range.scan.replace(Some(Scan { paused_until_ms, ..scan }));
            return;
        };
        for ((expires_at_ms, key), version) in page.rows.iter().filter(|row| row.0 >= scan.from) {
            self.update(key, *version, Some(*expires_at_ms));
        }
        range.scan.replace(page.resume.map(|after| Scan { after: Some(after), ..scan }));
        self.unindexed.update(&range);
        // The range was moved to the back when its page was requested.
        if range.is_complete()
            && let Some(at) = self.incomplete.iter().rposition(|range| range.ptr_eq(&request.range))
        {
            self.incomplete.remove(at);
        }
    }
}

#[cfg(test)]
mod tests;
