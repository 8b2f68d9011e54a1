//! The released row metadata, which has no intent.

use std::time::Duration;

use crate::base::record::{Entry, OwnedEntry, State};
use crate::base::row_meta::{Lineage, Metadata};
use crate::base::version::Version;

/// The metadata of one row. The default value means that the row has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowMeta {
    /// The expiry time in milliseconds since 1970.
    pub ends_ms: Option<u64>,
    /// A hash of the request's `Idempotency-Key` and content.
    pub mark: Option<u64>,
    /// Present if a Paxos round wrote the row.
    pub lineage: Option<Lineage>,
}

impl RowMeta {
    fn of(meta: Metadata) -> RowMeta {
        RowMeta { ends_ms: meta.ends_ms, mark: meta.mark, lineage: meta.lineage }
    }

    /// Returns the metadata of a row that is written at `now_ms` with the time to live `ttl`.
    #[must_use]
    pub fn with_ttl(ttl: Option<Duration>, state: State<'_>, now_ms: u64) -> RowMeta {
        RowMeta::of(Metadata::with_ttl(ttl, state, now_ms))
    }

    /// Returns the entry that stores `state` with this metadata in front of it.
    #[must_use]
    pub fn wrap(&self, version: Version, state: State<'_>) -> OwnedEntry {
        let meta = Metadata { ends_ms: self.ends_ms, mark: self.mark, lineage: self.lineage, ..Metadata::default() };
        meta.wrap(version, state)
    }
}

impl<'a> Entry<'a> {
    /// Returns a tombstone with the version of this entry, if that has expired by `now_ms`.
    #[must_use]
    pub fn expiry_tombstone(&self, now_ms: u64) -> Option<OwnedEntry> {
        let (meta, _) = self.tombstone_if_expired(now_ms)?.as_entry().metadata();
        let tombstone = Metadata { expired_ms: None, ..meta }.wrap(self.version, State::Deleted);
        Some(OwnedEntry { version: self.version, ..tombstone })
    }

    /// Returns the entry's metadata, and the value or tombstone that the client wrote.
    #[must_use]
    pub fn split_meta(&self) -> (RowMeta, State<'a>) {
        let (meta, state) = self.metadata();
        (RowMeta::of(meta), state)
    }
}
