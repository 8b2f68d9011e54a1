//! Pure. The expiries that a watch tracks itself, because their shard does not report them. That happens if the shard
//! is on a member before 0.9.0 or lacks the memory, or if the watch serves a blocking read and has not subscribed.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::base::limits::{SCAN_PAGE_BYTES, WATCH_ENDS_MAX, WATCH_RESTATE_PAUSE};
use crate::base::record::{Entry, Row, State};
use crate::base::rows::Rows;
use crate::base::version::Version;

/// The memory that a tracked key needs in addition to its length.
const KEY_OVERHEAD_BYTES: usize = 128;

/// The pending expiries of one watch, indexed by key and by time.
#[derive(Default)]
pub(super) struct Ends {
    by_key: BTreeMap<Rc<[u8]>, u64>,
    by_time: BTreeMap<(u64, Rc<[u8]>), Version>,
    pub bytes: usize,
    /// Set if some expiries could not be tracked: the time at which the state must be sent again to report them.
    pub restate_ms: Option<u64>,
    /// The latest expiry time that has passed. If the clock is set back before it, values reappear without a write.
    pub passed_ms: u64,
}

impl Ends {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.restate_ms.is_none()
    }

    /// Tracks the expiry of a row that the client is sent. `has_room` is true if there is memory for more keys.
    pub(super) fn note(&mut self, row: Row<'_>, now_ms: u64, has_room: bool) {
        let was_kept = self.forget(row.key);
        let (entry, Some(ends_ms)) = row.entry.shown(0) else {
            return;
        };
        if ends_ms <= now_ms {
            self.pass(row, now_ms);
        } else if was_kept || has_room && self.by_key.len() < WATCH_ENDS_MAX {
            let key: Rc<[u8]> = row.key.into();
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
            self.by_key.insert(Rc::clone(&key), ends_ms);
            self.by_time.insert((ends_ms, key), entry.version);
        } else {
            let at = ends_ms.max(now_ms + WATCH_RESTATE_PAUSE.as_millis() as u64);
            self.restate_ms = Some(self.restate_ms.map_or(at, |before| before.min(at)));
        }
    }

    /// Advances `passed_ms` if the row has expired, so that the client does not see its value.
    pub(super) fn pass(&mut self, row: Row<'_>, now_ms: u64) {
        let passed = row.entry.shown(0).1.filter(|ends_ms| *ends_ms <= now_ms);
        self.passed_ms = self.passed_ms.max(passed.unwrap_or(0));
    }

    fn forget(&mut self, key: &[u8]) -> bool {
        let Some((key, ends_ms)) = self.by_key.remove_entry(key) else {
            return false;
        };
        self.bytes -= key.len() + KEY_OVERHEAD_BYTES;
        self.by_time.remove(&(ends_ms, key));
        true
    }

    /// Removes up to a page of expired keys, and returns them as tombstones.
    pub(super) fn take_ended(&mut self, now_ms: u64) -> Rows {
        let mut rows = Rows::default();
        while let Some(((ends_ms, key), &version)) = self.by_time.first_key_value()
            && *ends_ms <= now_ms
            && rows.byte_len() < SCAN_PAGE_BYTES
        {
            let key = Rc::clone(key);
            self.passed_ms = self.passed_ms.max(*ends_ms);
            rows.push(Row {
                key: &key,
                entry: Entry {
                    version,
                    state: State::Deleted,
                },
            });
            self.forget(&key);
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::fields::Fields;

    #[test]
    fn the_last_end_of_a_key_counts_and_what_finds_no_room_is_told_by_the_state() {
        let mut ends = Ends::default();
        for (key, ends_ms, has_room) in [
            (b"a", Some(10), true),
            (b"b", Some(10), true),
            (b"a", Some(20), false),
            (b"b", None, true),
            (b"c", Some(10), false),
        ] {
            let entry = Fields {
                ends_ms,
                ..Fields::default()
            }
            .wrap(Version::ZERO, State::text("v"));
            ends.note(
                Row {
                    key,
                    entry: entry.as_entry(),
                },
                1,
                has_room,
            );
        }
        assert!(ends.take_ended(19).is_empty());
        assert!(ends.take_ended(20).iter().map(|row| row.key).eq([b"a"]));
        assert_eq!((ends.bytes, ends.restate_ms), (0, Some(60_001)));
    }
}
