//! Pure. A position between two keys, at which a cursor starts or stops.
//!
//! The boundary `b` separates the keys that are less than `b` from all others. A forward cursor that seeks to it finds
//! the first key that is at least `b`, and a reverse cursor finds the last key that is less than `b`.

use super::format::edit::TableMeta;
use crate::base::limits::STORED_KEY_BYTES_MAX;
use crate::base::scan::Direction;

/// The boundary above all keys, which is the successor of the greatest possible key.
pub(super) static ABOVE_ALL_KEYS: [u8; STORED_KEY_BYTES_MAX + 1] = {
    let mut bytes = [u8::MAX; STORED_KEY_BYTES_MAX + 1];
    bytes[STORED_KEY_BYTES_MAX] = 0;
    bytes
};

/// Returns the boundary at which a scan in `direction` starts if it has no bound.
pub(super) fn start_of_keys(direction: Direction) -> &'static [u8] {
    match direction {
        Direction::Forward => b"",
        Direction::Reverse => &ABOVE_ALL_KEYS,
    }
}

/// A boundary ahead of a scan, up to which the scan may skip. Each source of a merge pulls it back to the first place
/// where that source may have a live row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SkipTarget {
    pub(super) direction: Direction,
    pub(super) boundary: Vec<u8>,
    /// Values that have expired by this time are not live.
    pub(super) now_ms: u64,
}

impl SkipTarget {
    /// Returns the target just beyond `last`, the last key of a scan, or beyond all keys.
    pub(super) fn beyond(direction: Direction, last: Option<&[u8]>, now_ms: u64) -> SkipTarget {
        let boundary = match (direction, last) {
            (Direction::Forward, Some(last)) => [last, &[0]].concat(),
            (Direction::Forward, None) => ABOVE_ALL_KEYS.to_vec(),
            (Direction::Reverse, last) => last.unwrap_or_default().to_vec(),
        };
        SkipTarget { direction, boundary, now_ms }
    }

    /// Returns true if the scan reaches `key` before the target.
    pub(super) fn skips(&self, key: &[u8]) -> bool {
        (*key < *self.boundary) == (self.direction == Direction::Forward)
    }

    /// Pulls the target back so that `key` is not skipped.
    pub(super) fn stop_before(&mut self, key: &[u8]) {
        if self.skips(key) {
            self.boundary.clear();
            self.boundary.extend_from_slice(key);
            if self.direction == Direction::Reverse {
                self.boundary.push(0);
            }
        }
    }

    /// Pulls the target back so that no key of `table` is skipped.
    pub(super) fn stop_before_table(&mut self, table: &TableMeta) {
        match self.direction {
            Direction::Forward => self.stop_before(&table.smallest),
            Direction::Reverse => self.stop_before(&table.largest),
        }
    }

    /// Pulls the target back to `boundary`, unless it is nearer already.
    pub(super) fn stop_at(&mut self, boundary: Vec<u8>) {
        if self.direction.order(&boundary, &self.boundary).is_lt() {
            self.boundary = boundary;
        }
    }
}
