//! Pure. The request and the response with which a shard's change feed is read. The same types are used between cores
//! and between nodes.
//!
//! A request *subscribes* to the expiries of its keys, which the shard then reports like changes. Each response ends
//! with a row that carries the shard's clock.
//!
//! Members of the previous release have no followers, and want values. They also restrict requests to slices, and do
//! not subscribe for a long poll.

pub(crate) mod durable;

use self::durable::{DurableRequest, DurableResponse};
use super::hash::KeyHash;
use super::hash::partitioner::{Partitioner, PlacementHash};
use super::record::{Entry, RECEIPT_KEY_BYTE, Row, State};
use super::rows::Rows;
use super::slices::Slices;
use super::version::Version;

/// The entry of a key that has no row, for example because its tombstone has been purged.
pub(crate) const PURGED: Entry<'static> = Entry { version: Version::ZERO, state: State::Deleted };

/// The keys that a watch covers: all keys with a prefix, or a single key. The default is all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatchedKeys {
    pub prefix: Box<[u8]>,
    /// True if only the key that equals `prefix` is watched.
    pub exact: bool,
}

/// A position in the change feed of one shard. The default value belongs to no feed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FeedPosition {
    /// The id of the feed. It is random and odd, and a new one is chosen whenever the shard starts recording changes.
    pub feed: u64,
    /// The sequence number of the next change.
    pub number: u64,
}

/// A request for the watched keys of one shard that have changed since a position, with their current rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FeedRequest {
    pub shard: u16,
    pub keys: WatchedKeys,
    /// Restricts the request to keys in these slices. `None` means all slices.
    pub slices: Option<Box<Slices>>,
    pub from: FeedPosition,
    /// If true and no key has changed, the shard waits up to `FEED_WAIT` for a change. A response with values is
    /// then limited to `FEED_WAIT_RESPONSE_BYTES`.
    pub waits: bool,
    /// True if the shard is to report expiries too.
    pub subscribes: bool,
    pub durable: Option<DurableRequest>,
    /// True if the rows are to have only their versions and metadata.
    pub omits_values: bool,
    /// If set, the request is restricted to the ranges of this follower, and replaces the one that it has waiting.
    pub follower: Option<FollowerUpdate>,
}

/// Names the core that follows a shard, and changes its ranges. Ranges have ids, so an update can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FollowerUpdate {
    pub id: u64,
    /// False once the shard has answered. If it has forgotten the follower since, it answers that the position is lost.
    pub is_new: bool,
    pub added: Vec<(u64, WatchedKeys)>,
    pub removed: Vec<(u64, WatchedKeys)>,
}

/// The response to a [`FeedRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FeedResponse {
    /// The current rows of the changed keys, including tombstones. A purged tombstone has version zero.
    pub rows: Rows,
    /// The position at which the next request continues.
    pub next: FeedPosition,
    /// True if there are further changes that did not fit into this response.
    pub more: bool,
    /// True if the requested position is unknown or no longer in the feed. `next` is then the current end of the feed.
    pub lost: bool,
    /// Set if the request has asked for it, and is subscribed to expiries.
    pub durable: Option<DurableResponse>,
}

/// Returns the version up to which an entry has superseded all writes. A locked row still has its old value.
pub(crate) fn reached_version(entry: Entry<'_>) -> Version {
    if entry.intent().is_some() { entry.visible_version() } else { entry.version }
}

impl WatchedKeys {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix) && (!self.exact || key.len() == self.prefix.len())
    }

    /// Returns the hash that places all of these keys, if they are a single key or lie in one group.
    pub(crate) fn placement(&self, partitioner: Partitioner) -> Option<PlacementHash> {
        if self.exact {
            Some(partitioner.hash(&self.prefix))
        } else {
            partitioner.hash_of_range(&self.prefix, &self.prefix)
        }
    }

    /// The inclusive upper bound of these keys, which is below all receipts and transaction records.
    pub(crate) fn last(&self) -> Box<[u8]> {
        // Keys are UTF-8, in which the byte 0xff never occurs.
        let suffix: &[u8] = if self.exact { b"" } else { b"\xff" };
        let last = [&self.prefix, suffix].concat();
        last.min(vec![RECEIPT_KEY_BYTE]).into()
    }
}

impl FeedRequest {
    /// Returns a request for the keys that have changed since `from`, which does not wait.
    pub(crate) fn for_keys(shard: u16, keys: WatchedKeys, from: FeedPosition) -> FeedRequest {
        FeedRequest {
            shard,
            keys,
            slices: None,
            from,
            waits: false,
            subscribes: true,
            durable: None,
            omits_values: true,
            follower: None,
        }
    }

    /// Returns the follower for which this request waits. Requests without one share an id for each range.
    pub(crate) fn follower_id(&self) -> u64 {
        let of_range = || KeyHash::of(&self.keys.prefix).fingerprint() ^ u64::from(self.keys.exact);
        self.follower.as_ref().map_or_else(of_range, |update| update.id)
    }

    /// Returns true if `key` is among the requested keys and slices.
    pub(crate) fn selects(&self, partitioner: Partitioner, key: &[u8]) -> bool {
        let is_in = |slices: &Slices| slices.contains(partitioner.hash(key).slice());
        self.keys.contains(key) && self.slices.as_deref().is_none_or(is_in)
    }
}

impl FeedResponse {
    /// Appends the row that confirms a subscription. Its version is the time against which the shard has checked
    /// expiries.
    pub(crate) fn push_clock(&mut self, clock_ms: u64) {
        let entry = Entry { version: Version::at_ms(clock_ms), state: State::Deleted };
        self.rows.push(Row { key: b"-", entry });
    }

    /// Removes the confirmation row from the response to a subscribing request, and returns the shard's time.
    pub(crate) fn pop_clock(&mut self) -> Option<u64> {
        self.rows.pop().map(Version::wall_ms)
    }
}
