//! Pure. How a shard is asked for its changes, and what it answers: the same words between cores and between nodes.

use super::hash::KeyHash;
use super::rows::Rows;
use super::slices::{Slice, Slices};

/// The keys that somebody watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    pub prefix: Box<[u8]>,
    /// Only the key that equals the prefix.
    pub exact: bool,
}

/// A place in the changes of one shard. The default is in no feed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Random, and new whenever the shard begins to remember its changes.
    pub feed: u64,
    /// Of the next change.
    pub number: u64,
}

/// Which of these keys have changed, and what do they hold now?
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follow {
    pub shard: u16,
    pub keys: Keys,
    /// Only keys of these slices; `None`: all.
    pub slices: Option<Box<Slices>>,
    pub from: Position,
    /// If none has, wait up to `FOLLOW_WAIT`. Thousands may, so the answer has at most `FOLLOW_SMALL_BYTES`.
    pub waits: bool,
}

/// The answer to a [`Follow`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Followed {
    /// With tombstones. One that has been purged has version zero.
    pub rows: Rows,
    pub next: Position,
    /// Further changes did not fit.
    pub more: bool,
    /// The position is unknown or forgotten; `next` is the present.
    pub lost: bool,
}

impl Follow {
    #[must_use]
    pub fn wants(&self, key: &[u8]) -> bool {
        let is_in = |slices: &Slices| slices.contains(Slice::of(KeyHash::of(key).token()));
        key.starts_with(&self.keys.prefix)
            && (!self.keys.exact || key.len() == self.keys.prefix.len())
            && self.slices.as_deref().is_none_or(is_in)
    }
}
