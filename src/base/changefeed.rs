//! Pure. The request and the response with which a shard's change feed is read. The same types are used between cores
//! and between nodes.
//!
//! A request can also *subscribe* to expiries, which the shard then reports like changes. The shard confirms the
//! subscription by ending each response with a row that carries its clock. A shard that lacks the memory for another
//! subscription leaves that row out.

pub(crate) mod durable;

use self::durable::{DurableRequest, DurableResponse};
use super::hash::partitioner::{Partitioner, PlacementHash};
use super::record::{Entry, RESERVED_KEY_BYTE, Row, State};
use super::rows::Rows;
use super::slices::Slices;
use super::version::Version;

/// The keys that a watch covers: all keys with a prefix, or a single key.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// If true and no key has changed, the shard waits up to `FEED_WAIT` for a change. Thousands of requests may be
    /// waiting, so the response is limited to `FEED_WAIT_RESPONSE_BYTES`.
    pub waits: bool,
    /// True if the shard is to report expiries too.
    pub subscribes: bool,
    /// `None` for a long poll.
    pub durable: Option<DurableRequest>,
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

    /// The inclusive upper bound of these keys, which is below all transaction records.
    pub(crate) fn last(&self) -> Box<[u8]> {
        // Keys are UTF-8, in which the byte 0xff never occurs.
        let suffix: &[u8] = if self.exact { b"" } else { b"\xff" };
        let last = [&self.prefix, suffix].concat();
        last.min(vec![RESERVED_KEY_BYTE]).into()
    }
}

impl FeedRequest {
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

    /// Removes the confirmation row from the response to a subscribing request, and returns the shard's time. `None`
    /// means that the shard does not report expiries.
    pub(crate) fn pop_clock(&mut self) -> Option<u64> {
        self.rows.pop().map(Version::wall_ms)
    }
}
