//! Selects the tables that a scan reads, and says where it ends.

use std::rc::Rc;

use super::Table;
use crate::base::scan::Direction;
use crate::store::format::block::common_prefix;
use crate::store::format::edit::TableMeta;

/// The filter that selects the tables of a scan. Beyond the last key, the scan's cursors may leave out any row.
#[derive(Clone)]
pub(crate) struct TableFilter {
    pub(crate) direction: Direction,
    /// The last key that the scan may reach.
    last: Option<Box<[u8]>>,
    /// All keys of the scan begin with this many bytes of `last`.
    shared_bytes: usize,
    /// The ids of the tables that the scan skips.
    excluded: Vec<u64>,
    /// The scan also skips the tables whose rows all have an earlier timestamp.
    pub(crate) since: u64,
}

impl TableFilter {
    /// Returns a filter that accepts every table up to the key `last`.
    pub(crate) fn up_to(direction: Direction, last: Option<Box<[u8]>>) -> Rc<TableFilter> {
        Rc::new(TableFilter::between(direction, b"", last))
    }

    /// Returns the filter of a scan from the boundary `start` to the key `last`.
    pub(crate) fn between(direction: Direction, start: &[u8], last: Option<Box<[u8]>>) -> TableFilter {
        let shared_bytes = last.as_deref().map_or(0, |last| common_prefix(start, last));
        TableFilter { direction, last, shared_bytes, excluded: Vec::new(), since: 0 }
    }

    pub(crate) fn last(&self) -> Option<&[u8]> {
        self.last.as_deref()
    }

    /// Excludes a table from a forward scan, which then ends at the key `last` or earlier.
    pub(crate) fn exclude(&mut self, table: u64, last: Box<[u8]>) {
        self.excluded.push(table);
        if self.last.as_ref().is_none_or(|before| last < *before) {
            self.shared_bytes = common_prefix(self.beginning(), &last);
            self.last = Some(last);
        }
    }

    /// Returns false if the scan ends before `table`, excludes it, or cannot find a key in it.
    pub(crate) fn accepts(&self, table: &Table) -> bool {
        let meta = table.meta();
        !self.ends_before(first_key(meta, self.direction))
            && !self.excluded.contains(&meta.id)
            && meta.max_version.hlc >= self.since
            && (self.shared_bytes == 0 || table.may_hold_beginning(self.beginning()))
    }

    /// Returns true if the scan ends before it reaches `key`.
    #[inline]
    pub(crate) fn ends_before(&self, key: &[u8]) -> bool {
        let is_before = |last| self.direction.order(last, key).is_lt();
        self.last().is_some_and(is_before)
    }

    /// Returns true if the scan ends before it reaches the keys on the other side of `boundary`.
    pub(super) fn ends_before_boundary(&self, boundary: &[u8]) -> bool {
        self.last().is_some_and(|last| (last < boundary) == (self.direction == Direction::Forward))
    }

    /// Returns the bytes with which all keys of the scan begin.
    fn beginning(&self) -> &[u8] {
        &self.last().unwrap_or_default()[..self.shared_bytes]
    }
}

/// Returns the key at which a scan enters a table.
pub(crate) fn first_key(table: &TableMeta, direction: Direction) -> &[u8] {
    match direction {
        Direction::Forward => &table.smallest,
        Direction::Reverse => &table.largest,
    }
}
