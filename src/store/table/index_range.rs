//! Pure. The index of consecutive blocks of a table, in memory: the whole index, or one partition of it.
//!
//! It also knows which blocks hold no live row, so that a scan can skip them without reading them. The index says which
//! blocks hold only tombstones. The file does not say when the values of a block expire, so that time is learned when a
//! scan finds no live row at its position in the block.

use std::cell::Cell;
use std::rc::Rc;

use crate::base::scan::Direction;
use crate::store::boundary::SkipTarget;
use crate::store::format::Corrupt;
use crate::store::format::block::{Block, BlockCursor};
use crate::store::format::edit::TableMeta;
use crate::store::format::index::SparseIndex;
use crate::store::format::table::BlockHandle;

/// The index of the blocks in one key range of a table. They are numbered from 0.
pub(crate) struct IndexRange {
    index: SparseIndex,
    /// The lower bound of the keys, or `None` at the start of the table.
    start: Option<Vec<u8>>,
    /// The start of the next range, or `None` at the end of the table.
    end: Option<Vec<u8>>,
    /// For each block, the time by which all its values have expired. It is empty if no row of the table has metadata.
    expiries: Box<[Cell<u64>]>,
}

/// The block has not been examined.
const UNKNOWN: u64 = u64::MAX;
/// The block has a value that does not expire, or an intent.
const NEVER: u64 = u64::MAX - 1;

impl IndexRange {
    pub(super) fn new(meta: &TableMeta, index: SparseIndex, [start, end]: [Option<Vec<u8>>; 2]) -> IndexRange {
        let blocks = meta.thins_ms.map_or(0, |_| index.blocks());
        IndexRange { index, start, end, expiries: vec![Cell::new(UNKNOWN); blocks].into() }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.start.as_deref().is_none_or(|start| start <= key) && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns the boundary at which a scan leaves this range for the next, or `None` if the table ends there.
    pub(super) fn exit(&self, direction: Direction) -> Option<&[u8]> {
        match direction {
            Direction::Forward => self.end.as_deref(),
            Direction::Reverse => self.start.as_deref(),
        }
    }

    /// Returns the number of the block that may hold `key` or, in reverse, the last key that is less than `key`.
    pub(super) fn find(&self, key: &[u8], direction: Direction) -> usize {
        match direction {
            Direction::Forward => self.index.find(key),
            Direction::Reverse => self.index.find_below(key),
        }
    }

    /// Returns the only block that may hold `key`, which must be in this range.
    #[inline]
    pub(super) fn block_of(&self, key: &[u8]) -> BlockHandle {
        self.handle(self.index.find(key)).expect("every key has a block")
    }

    pub(crate) fn is_in_block(&self, key: &[u8], block: BlockHandle) -> bool {
        self.contains(key) && self.block_of(key) == block
    }

    /// Returns `None` beyond the last block.
    #[inline]
    pub(super) fn handle(&self, number: usize) -> Option<BlockHandle> {
        self.index.handle(number)
    }

    pub(crate) fn handles(&self) -> impl Iterator<Item = BlockHandle> {
        (0..).map_while(|number| self.handle(number))
    }

    /// Returns the lower key bounds of the block at `offset` and of the next one. They are `None` at the table's ends.
    pub(crate) fn bounds(&self, offset: u64) -> [Option<Vec<u8>>; 2] {
        let [start, end] = self.index.bounds(offset);
        [start.or_else(|| self.start.clone()), end.or_else(|| self.end.clone())]
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let keys: usize = self.start.iter().chain(&self.end).map(Vec::len).sum();
        self.index.memory_bytes() + (size_of::<IndexRange>() + keys + size_of_val(&*self.expiries)) as u64
    }

    /// Records when the values of block `number` expire, unless that is known.
    pub(super) fn learn_expiry(&self, number: usize, block: &Rc<Block>) {
        if let Some(expiry) = self.expiries.get(number)
            && expiry.get() == UNKNOWN
        {
            // A malformed block is never skipped, so the scan reports it.
            expiry.set(last_expiry_ms(block).unwrap_or(NEVER));
        }
    }

    /// Returns false if block `number` certainly has no row that is live at `now_ms`.
    pub(super) fn may_be_live(&self, number: usize, now_ms: u64) -> bool {
        let expiry_ms = self.expiries.get(number).map_or(NEVER, Cell::get);
        !self.index.has_only_tombstones(number) && expiry_ms > now_ms.min(NEVER - 1)
    }

    /// Pulls `target` back to the first block that may have a live row, or else to the next range. The search begins at
    /// block `start` or, for `None`, where a scan enters this range.
    pub(super) fn limit_skip(&self, meta: &TableMeta, start: Option<usize>, target: &mut SkipTarget) {
        if meta.tombstones == meta.entries {
            return;
        }
        if let Some(exit) = self.exit(target.direction) {
            target.stop_at(exit.to_vec());
        }
        let end = self.index.find(&target.boundary);
        let now_ms = target.now_ms;
        let may_be_live = |number: &usize| self.may_be_live(*number, now_ms);
        let found = match target.direction {
            Direction::Forward => (start.unwrap_or(0)..=end).find(may_be_live),
            Direction::Reverse => (end..=start.unwrap_or(self.index.blocks() - 1)).rfind(may_be_live),
        };
        let Some(block) = found.and_then(|number| self.handle(number)) else {
            return;
        };
        match (target.direction, self.bounds(block.offset)) {
            (Direction::Forward, [Some(boundary), _]) | (Direction::Reverse, [_, Some(boundary)]) => {
                target.stop_at(boundary)
            }
            _ => target.stop_before_table(meta),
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
        if stored.entry.intent().is_some() {
            return Ok(NEVER);
        }
        if !stored.entry.is_deletion() {
            let expiry_ms = stored.entry.metadata().0.expiry_ms;
            last_ms = last_ms.max(expiry_ms.unwrap_or(NEVER));
        }
    }
    Ok(last_ms.min(NEVER))
}
