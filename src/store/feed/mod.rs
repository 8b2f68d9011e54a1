//! The change feed of a shard: the keys that were most recently written or have expired. It exists only while there are
//! watchers.
//!
//! The feed holds only keys. Their rows are looked up when they are reported, so a report has the newest version even
//! if an older one has arrived later.

mod expiries;
mod positions;
pub(super) mod purge_delay;
mod rewrites;
mod scan;

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeSet, VecDeque};

use self::expiries::ExpiryIndex;
use self::positions::Marks;
use super::{Lookup, ReadError, Store};
use crate::base::changefeed::{FeedPosition, FeedRequest, FeedResponse, PURGED};
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::{CLOCK_SKEW_MAX, FEED_KEYS_MAX, FEED_WAIT_RESPONSE_BYTES, SCAN_PAGE_BYTES, SCAN_PAGE_ROWS};
use crate::base::record::{Entry, OwnedEntry, Row, is_receipt_key, is_reserved_key};
use crate::base::rows::Rows;
use crate::base::time::Instant;
use crate::rt::Rt;

/// A feed ends when the clock is set back by more than this, because values that it has reported as expired become
/// visible again. A smaller step is within the clock skew that is allowed between members.
const CLOCK_STEP_BACK_MAX_MS: u64 = 2 * CLOCK_SKEW_MAX.as_millis() as u64;

/// A ring buffer of keys, numbered in the order in which their rows became visible.
#[derive(Default)]
pub(crate) struct Feed {
    /// The position of the oldest key.
    first: FeedPosition,
    /// The concatenated keys, without the first `dropped` bytes that the feed has ever held.
    bytes: Vec<u8>,
    dropped: usize,
    /// The offset of each key, counted from the first byte that the feed has ever held.
    starts: VecDeque<usize>,
    bytes_max: usize,
    expiries: ExpiryIndex,
    marks: Marks,
}

impl Feed {
    /// Records a row that `store` is about to insert, if it may change what clients see.
    pub(super) fn before_insert(&mut self, store: &Store, row: Row<'_>) {
        if row.entry.is_promise() || is_reserved_key(row.key) || is_receipt_key(row.key) {
            return;
        }
        let clock_ms = self.expiries.clock_ms;
        if !rewrites::is_invisible(store, row, clock_ms) {
            self.push(row);
        } else if row.entry.is_live(clock_ms) {
            // The index needs the new version. An expiry that is already due must stay in it until it is reported.
            self.expiries.on_write(row);
        }
    }

    fn push(&mut self, row: Row<'_>) {
        if self.expiries.bytes() > 0 {
            self.expiries.on_write(row);
        }
        self.push_key(row.key);
    }

    fn push_key(&mut self, key: &[u8]) {
        // Half of the memory is left for evicted keys, whose bytes are removed only occasionally.
        let needed =
            |feed: &Feed| feed.bytes.len() - feed.start(0) + key.len() + feed.starts.len() * size_of::<usize>();
        while (self.starts.len() >= FEED_KEYS_MAX || needed(self) > self.bytes_max / 2)
            && self.starts.pop_front().is_some()
        {
            self.first.number += 1;
        }
        let evicted = self.start(0);
        if evicted > self.bytes.len() / 2 {
            self.bytes.drain(..evicted);
            self.dropped += evicted;
        }
        self.starts.push_back(self.dropped + self.bytes.len());
        self.bytes.extend_from_slice(key);
        debug_assert!(self.starts[0] >= self.dropped, "only the bytes of evicted keys are dropped");
    }

    /// Subscribes to the expiries of a request's keys, and takes the updates out of it. Returns the time against which
    /// expiry is evaluated. If the feed may lack expiries since the request's position, that position is reset.
    pub(crate) fn subscribe(&mut self, request: &mut FeedRequest, now: Instant) -> u64 {
        let next_number = self.end().number;
        let id = request.follower_id();
        let is_complete = match &mut request.follower {
            Some(update) => {
                let is_known = self.expiries.renew_follower(id, update.is_new, now);
                for (range, keys) in update.added.drain(..).filter(|_| is_known) {
                    self.expiries.follow((id, range), &keys, next_number, now);
                }
                for (range, keys) in update.removed.drain(..) {
                    self.expiries.unfollow((id, range), &keys);
                }
                is_known
            }
            None => {
                if request.waits && self.expiries.renew_follower(id, true, now) {
                    self.expiries.follow((id, 0), &request.keys, next_number, now);
                }
                self.expiries.subscribe(&request.keys, next_number, now) <= request.from.number || !request.subscribes
            }
        };
        if !is_complete {
            request.from = FeedPosition::default();
        }
        self.expiries.clock_ms
    }

    /// Calls `visit` at least once with each follower of a key.
    pub(crate) fn visit_followers(&self, key: &[u8], visit: impl FnMut(u64)) {
        self.expiries.visit_followers(key, visit);
    }

    fn is_followed(&self, key: &[u8], follower: u64) -> bool {
        let mut is_followed = false;
        self.visit_followers(key, |id| is_followed |= id == follower);
        is_followed
    }

    /// Ends the subscriptions that no stream has renewed recently.
    pub(crate) fn drop_idle_subscriptions(&mut self, now: Instant) {
        if self.expiries.drop_idle_ranges(now) {
            // An empty key is a placeholder and not a change. It puts all earlier positions before any later
            // subscription.
            self.push_key(b"");
        }
    }

    /// Adds at most `keys_max` expired keys as changes. Returns the milliseconds until the next key expires.
    pub(crate) fn push_expired(&mut self, keys_max: usize) -> Option<u64> {
        let mut keys = 0;
        let mut bytes = 0;
        while keys < keys_max
            && bytes < SCAN_PAGE_BYTES
            && let Some(key) = self.expiries.take_expired()
        {
            keys += 1;
            bytes += key.len();
            self.push_key(&key);
        }
        let next_ms = self.expiries.next_ms()?;
        Some(next_ms.saturating_sub(self.expiries.clock_ms))
    }

    /// Starts the scans that the expiry index needs. Returns true if [`ChangeFeed::scan_for_expiries`] has work.
    pub(crate) fn begin_scans(&mut self) -> bool {
        self.expiries.begin_scans()
    }

    /// Returns the memory used by the subscriptions and their expiries.
    pub(crate) fn expiry_bytes(&self) -> usize {
        self.expiries.bytes()
    }

    fn start(&self, at: usize) -> usize {
        self.starts.get(at).map_or(self.bytes.len(), |start| start - self.dropped)
    }

    /// Returns the position after the last change.
    pub(crate) fn end(&self) -> FeedPosition {
        FeedPosition { number: self.first.number + self.starts.len() as u64, ..self.first }
    }

    /// Returns the keys from position `from` on, with their numbers, or `None` if the position is unknown or has been
    /// evicted.
    pub(crate) fn since(&self, from: FeedPosition) -> Option<impl Iterator<Item = (u64, &[u8])>> {
        let (first, end) = (self.first.number, self.end().number);
        let is_known = from.feed == self.first.feed && (first..=end).contains(&from.number);
        let keys = (from.number..end).map(move |number| {
            let at = (number - first) as usize;
            (number, &self.bytes[self.start(at)..self.start(at + 1)])
        });
        is_known.then_some(keys.filter(|(_, key)| !key.is_empty()))
    }

    /// Returns a page of the changed keys that match the request, without duplicates.
    pub(crate) fn page(&self, partitioner: Partitioner, follow: &FeedRequest) -> FeedPage {
        let mut keys = Vec::new();
        let mut seen = BTreeSet::new();
        let mut bytes = 0;
        let since = self.since(follow.from);
        let mut response = FeedResponse { next: self.end(), lost: since.is_none(), ..FeedResponse::default() };
        let is_wanted = |key| {
            follow.selects(partitioner, key)
                && follow.follower.as_ref().is_none_or(|update| self.is_followed(key, update.id))
        };
        for (number, key) in since.into_iter().flatten().filter(|(_, key)| is_wanted(key) && seen.insert(*key)) {
            if keys.len() >= SCAN_PAGE_ROWS || bytes >= SCAN_PAGE_BYTES {
                response.next.number = number;
                response.more = true;
                break;
            }
            bytes += key.len();
            keys.push(ChangedKey { number, key: key.into() });
        }
        debug_assert!(!response.more || response.next.number > follow.from.number, "each page makes progress");
        FeedPage { keys, response }
    }
}

/// The most memory that the feed of one shard may take.
#[derive(Clone, Copy)]
pub(crate) struct FeedMemory {
    pub ring_bytes: usize,
    pub expiry_bytes: usize,
}

/// The sequence number of a change in the feed, and its key.
pub(crate) struct ChangedKey {
    number: u64,
    key: Box<[u8]>,
}

/// Changed keys, and a response that lacks their rows.
pub(crate) struct FeedPage {
    pub keys: Vec<ChangedKey>,
    pub response: FeedResponse,
}

/// The change feed of one shard. It borrows the store to read rows.
#[derive(Default)]
pub(crate) struct ChangeFeed {
    /// `None` while there are no subscribers.
    current: RefCell<Option<Feed>>,
    delayed_tables: RefCell<Vec<purge_delay::DelayedTables>>,
}

impl ChangeFeed {
    pub(super) fn current(&self) -> RefMut<'_, Option<Feed>> {
        self.current.borrow_mut()
    }

    /// Returns the change feed, and creates it if there is none. `now_ms` is the time against which expiry is
    /// evaluated.
    pub(crate) fn get_or_start(&self, rt: &Rt, memory: FeedMemory, now_ms: u64) -> RefMut<'_, Feed> {
        RefMut::map(self.current.borrow_mut(), |feed| {
            let is_set_back = |feed: &Feed| now_ms + CLOCK_STEP_BACK_MAX_MS < feed.expiries.clock_ms;
            feed.take_if(|feed| feed.expiries.has_ranges() && is_set_back(feed));
            let feed = feed.get_or_insert_with(|| Feed {
                first: FeedPosition { feed: rt.entropy() | 1, number: 0 },
                bytes_max: memory.ring_bytes,
                expiries: ExpiryIndex::new(memory.expiry_bytes),
                ..Feed::default()
            });
            if feed.expiries.clock_ms < now_ms || is_set_back(feed) {
                feed.expiries.clock_ms = now_ms;
            }
            feed
        })
    }

    /// Returns the latest expiry time that a compaction may erase. A scan must still find later expiries for a
    /// subscriber.
    pub(super) fn erasable_expiry_ms(&self) -> u64 {
        let feed = self.current.borrow();
        let from_ms = feed.as_ref().and_then(|feed| feed.expiries.unindexed_from_ms());
        from_ms.map_or(u64::MAX, |from_ms| from_ms.saturating_sub(1))
    }

    pub(crate) fn end(&self) {
        self.current.take();
    }
}

/// Completes a [`Feed::page`] with the current rows of as many of its keys as fit.
async fn fill_page(
    store: &Store,
    request: &FeedRequest,
    FeedPage { keys, mut response }: FeedPage,
    clock_ms: Option<u64>,
) -> Result<FeedResponse, ReadError> {
    for ChangedKey { number, key } in &keys {
        if !add_row(store, request, key, &mut response.rows, clock_ms).await? {
            response.next.number = *number;
            response.more = true;
            break;
        }
    }
    Ok(response)
}

/// Adds the current row of `key` to a page, or returns false if that is full. A request that waits for values gets only
/// rows that are in memory, up to a small size, and gets a value that has expired by `clock_ms` as a deletion.
async fn add_row(
    store: &Store,
    request: &FeedRequest,
    key: &[u8],
    rows: &mut Rows,
    clock_ms: Option<u64>,
) -> Result<bool, ReadError> {
    let hash = KeyHash::of(key);
    let is_small = request.waits && !request.omits_values;
    let mut add = |entry: Option<Entry<'_>>| {
        let entry = entry.unwrap_or(PURGED);
        let deletion = clock_ms.map(|clock_ms| entry.client_view(clock_ms).0).filter(|entry| entry.value().is_none());
        let entry = if request.omits_values { entry.without_value() } else { deletion.unwrap_or(entry) };
        let bytes = key.len() + entry.value().map_or(0, <[u8]>::len);
        let fits = if is_small {
            rows.byte_len() + bytes <= FEED_WAIT_RESPONSE_BYTES
        } else {
            rows.byte_len() < SCAN_PAGE_BYTES
        };
        fits.then(|| rows.push(Row { key, entry })).is_some()
    };
    let got =
        if request.omits_values { store.get_without_blob(key, &mut add)? } else { store.get(key, hash, &mut add)? };
    Ok(match got {
        Lookup::Answer(is_added) => is_added,
        Lookup::Disk(_) if is_small => false,
        Lookup::Disk(_) => add(store.get_from_disk(key, hash).await?.as_ref().map(OwnedEntry::as_entry)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feed_stays_within_its_limits_and_rejects_evicted_positions() {
        for (bytes_max, kept) in [(1300, 50), (usize::MAX, FEED_KEYS_MAX as u64)] {
            let mut feed = Feed { bytes_max, ..Feed::default() };
            for number in 0..70_000 {
                feed.push(Row { key: number.to_string().as_bytes(), entry: PURGED });
                assert!(feed.bytes.len() <= bytes_max);
            }
            let since = |feed_id, number| feed.since(FeedPosition { feed: feed_id, number });
            let right = since(0, 70_000 - kept).unwrap().filter(|(number, key)| number.to_string().as_bytes() == *key);
            assert_eq!(right.count() as u64, kept);
            assert!(since(0, 69_999 - kept).is_none() && since(0, 70_001).is_none() && since(1, 70_000).is_none());
        }
    }
}
