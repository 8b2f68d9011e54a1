//! Pure. The expiries that a watch tracks itself, because their shard does not report them. That happens if the shard
//! lacks the memory, or if the watch serves a blocking read and has not subscribed.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::base::limits::{SCAN_PAGE_BYTES, WATCH_EXPIRIES_MAX, WATCH_RESYNC_PAUSE};
use crate::base::record::{Entry, Row, State};
use crate::base::rows::Rows;
use crate::base::version::Version;

/// The memory that a tracked key needs in addition to its length.
const KEY_OVERHEAD_BYTES: usize = 128;

/// The pending expiries of one watch, indexed by key and by time.
#[derive(Default)]
pub(super) struct ExpiryQueue {
    by_key: BTreeMap<Rc<[u8]>, u64>,
    by_time: BTreeMap<(u64, Rc<[u8]>), Version>,
    pub bytes: usize,
    /// Set if some expiries could not be tracked: the time at which the state must be sent again to report them.
    pub resend_state_ms: Option<u64>,
    /// The latest expiry time that has passed. If the clock is set back before it, values reappear without a write.
    pub passed_ms: u64,
}

impl ExpiryQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.resend_state_ms.is_none()
    }

    /// Tracks the expiry of a row that the client is sent. `has_memory` is true if there is memory for more keys.
    pub(super) fn track(&mut self, row: Row<'_>, now_ms: u64, has_memory: bool) {
        let was_tracked = self.forget(row.key);
        let (entry, Some(expires_at_ms)) = row.entry.client_view(0) else {
            return;
        };
        if expires_at_ms <= now_ms {
            self.record_if_expired(row, now_ms);
        } else if was_tracked || has_memory && self.by_key.len() < WATCH_EXPIRIES_MAX {
            let key: Rc<[u8]> = row.key.into();
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
            self.by_key.insert(Rc::clone(&key), expires_at_ms);
            self.by_time.insert((expires_at_ms, key), entry.version);
        } else {
            let at = expires_at_ms.max(now_ms + WATCH_RESYNC_PAUSE.as_millis() as u64);
            self.resend_state_ms = Some(self.resend_state_ms.map_or(at, |before| before.min(at)));
        }
    }

    /// Advances `passed_ms` if the row has expired, so that the client does not see its value.
    pub(super) fn record_if_expired(&mut self, row: Row<'_>, now_ms: u64) {
        let passed = row.entry.client_view(0).1.filter(|expires_at_ms| *expires_at_ms <= now_ms);
        self.passed_ms = self.passed_ms.max(passed.unwrap_or(0));
    }

    fn forget(&mut self, key: &[u8]) -> bool {
        let Some((key, expires_at_ms)) = self.by_key.remove_entry(key) else {
            return false;
        };
        self.bytes -= key.len() + KEY_OVERHEAD_BYTES;
        self.by_time.remove(&(expires_at_ms, key));
        true
    }

    /// Removes up to a page of expired keys, and returns them as tombstones.
    pub(super) fn take_expired(&mut self, now_ms: u64) -> Rows {
        let mut rows = Rows::default();
        while let Some(((expires_at_ms, key), &version)) = self.by_time.first_key_value()
            && *expires_at_ms <= now_ms
            && rows.byte_len() < SCAN_PAGE_BYTES
        {
            let key = Rc::clone(key);
            self.passed_ms = self.passed_ms.max(*expires_at_ms);
            rows.push(Row { key: &key, entry: Entry { version, state: State::Deleted } });
            self.forget(&key);
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::row_meta::Metadata;

    #[test]
    fn the_latest_expiry_wins_and_untracked_keys_schedule_a_state_resend() {
        let mut expiries = ExpiryQueue::default();
        for (key, expires_at_ms, has_memory) in [
            (b"a", Some(10), true),
            (b"b", Some(10), true),
            (b"a", Some(20), false),
            (b"b", None, true),
            (b"c", Some(10), false),
        ] {
            let entry =
                Metadata { expiry_ms: expires_at_ms, ..Metadata::default() }.wrap(Version::ZERO, State::text("v"));
            expiries.track(Row { key, entry: entry.as_entry() }, 1, has_memory);
        }
        assert!(expiries.take_expired(19).is_empty());
        assert!(expiries.take_expired(20).iter().map(|row| row.key).eq([b"a"]));
        assert_eq!((expiries.bytes, expiries.resend_state_ms), (0, Some(60_001)));
    }
}
