//! Recognises the rows that store a value again or only change its intent, so that watchers get no event for them.
//!
//! The row alone does not show that: a replica that has missed a write may first receive its value in a locked row.

use crate::base::record::{Entry, Row};
use crate::base::version::Version;
use crate::store::{Lookup, Store};

/// Returns true if inserting `row` certainly changes nothing for clients. The stored row is normally in memory, because
/// the Paxos round has just read it. If it is not, watchers get the key's state once more.
pub(super) fn is_invisible(store: &Store, row: Row<'_>, now_ms: u64) -> bool {
    if row.entry.visible_version() == row.entry.version {
        return false;
    }
    let compare = |stored: Option<Entry<'_>>| changes_nothing(stored, row.entry, now_ms);
    matches!(store.get_without_blob(row.key, compare), Ok(Lookup::Answer(true)))
}

fn changes_nothing(stored: Option<Entry<'_>>, new: Entry<'_>, now_ms: u64) -> bool {
    let expiry = |entry: Entry<'_>| entry.metadata().0.expiry_ms;
    match stored {
        None => new.is_deletion() && (new.intent().is_some() || new.visible_version() == Version::ZERO),
        Some(stored) if stored.version > new.version => true,
        Some(stored) if stored.visible_version() != new.visible_version() => false,
        // A compaction may have replaced an expired value that other replicas still have.
        Some(stored) if stored.is_deletion() => !new.is_live(now_ms),
        Some(stored) => !new.is_deletion() && expiry(stored) == expiry(new),
    }
}
