//! Knows which blocks of a table hold no live row, so that a scan can skip them without reading them.
//!
//! The index says which blocks hold only tombstones. The file does not say when the values of a block expire, so that
//! time is learned when a scan finds no live row at its position in the block, and is kept in memory.

use std::cell::Cell;
use std::rc::Rc;

use super::Table;
use crate::base::scan::Direction;
use crate::store::boundary::SkipTarget;
use crate::store::format::Corrupt;
use crate::store::format::block::{Block, BlockCursor};
use crate::store::format::edit::TableMeta;
use crate::store::format::index::SparseIndex;

/// The time by which all values of a block have expired, for each block. It is empty if no row of the table has
/// metadata.
pub(super) struct BlockExpiries(Box<[Cell<u64>]>);

/// The block has not been examined.
const UNKNOWN: u64 = u64::MAX;
/// The block has a value that does not expire.
const NEVER: u64 = u64::MAX - 1;

impl BlockExpiries {
    pub(super) fn new(meta: &TableMeta, index: &SparseIndex) -> BlockExpiries {
        let blocks = meta.thins_ms.map_or(0, |_| index.blocks());
        BlockExpiries(vec![Cell::new(UNKNOWN); blocks].into())
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        size_of_val(&*self.0) as u64
    }
}

impl Table {
    /// Records when the values of block `number` expire, unless that is known.
    pub(super) fn learn_expiry(&self, number: usize, block: &Rc<Block>) {
        if let Some(expiry) = self.expiries.0.get(number)
            && expiry.get() == UNKNOWN
        {
            // A malformed block is never skipped, so the scan reports it.
            expiry.set(last_expiry_ms(block).unwrap_or(NEVER));
        }
    }

    /// Returns false if block `number` certainly has no row that is live at `now_ms`.
    pub(super) fn may_be_live(&self, number: usize, now_ms: u64) -> bool {
        let expiry_ms = self.expiries.0.get(number).map_or(NEVER, Cell::get);
        !self.index.has_only_tombstones(number) && expiry_ms > now_ms.min(NEVER - 1)
    }

    /// Pulls `target` back to the first block that may have a live row. The search begins at block `start` or, for
    /// `None`, where a scan enters the table.
    pub(in crate::store) fn limit_skip(&self, start: Option<usize>, target: &mut SkipTarget) {
        if self.meta.tombstones == self.meta.entries {
            return;
        }
        let end = self.index.find(&target.boundary);
        let now_ms = target.now_ms;
        let may_be_live = |number: &usize| self.may_be_live(*number, now_ms);
        let found = match target.direction {
            Direction::Forward => (start.unwrap_or(0)..=end).find(may_be_live),
            Direction::Reverse => (end..=start.unwrap_or(self.index.blocks() - 1)).rfind(may_be_live),
        };
        let Some(block) = found.and_then(|number| self.index.handle(number)) else {
            return;
        };
        match (target.direction, self.index.bounds(block.offset)) {
            (Direction::Forward, [Some(boundary), _]) | (Direction::Reverse, [_, Some(boundary)]) => {
                target.stop_at(boundary)
            }
            (Direction::Forward, [None, _]) => target.stop_before(&self.meta.smallest),
            (Direction::Reverse, [_, None]) => target.stop_before(&self.meta.largest),
        }
    }
}

/// Returns the time by which all values of a block have expired.
fn last_expiry_ms(block: &Rc<Block>) -> Result<u64, Corrupt> {
    let mut cursor = BlockCursor::new(Rc::clone(block));
    let mut last_ms = 0;
    while last_ms < NEVER
        && cursor.step()?
        && let Some((_, stored)) = cursor.head()
    {
        if !stored.entry.is_deletion() {
            let expiry_ms = stored.entry.metadata().0.ends_ms;
            last_ms = last_ms.max(expiry_ms.unwrap_or(NEVER));
        }
    }
    Ok(last_ms.min(NEVER))
}
