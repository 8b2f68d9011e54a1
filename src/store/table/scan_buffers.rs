//! The read-ahead buffers that a long background scan keeps from one page to the next, so that it reads each block
//! once, in long reads.
//!
//! Each page still takes a new snapshot of the tree. Tables never change, so their bytes stay valid, and a buffer does
//! not keep the file of a replaced table on the disk.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use super::Table;
use super::index_range::IndexRange;
use crate::base::scan::Direction;
use crate::rt::disk::IoClass;
use crate::store::error::FileError;
use crate::store::format::block::Block;
use crate::store::format::table::BlockHandle;

/// The tables that a page merges share this many bytes of buffers, unless that makes their reads too short.
const BYTES_PER_SCAN: usize = 1 << 20;
const READ_BYTES_MIN: usize = 32 << 10;
const READ_BYTES_MAX: usize = 256 << 10;
/// A page may end just after a cursor has left a block, and the next page then seeks into that block again.
const BLOCKS_KEPT: usize = 2;

/// The buffers of one forward scan. Its pages must be read one at a time.
#[derive(Default)]
pub(crate) struct ScanBuffers {
    tables: RefCell<Vec<TableBuffer>>,
    read_bytes: Cell<usize>,
    scanned_bytes: Cell<u64>,
}

#[derive(Default)]
struct TableBuffer {
    table: Weak<Table>,
    /// True if the current page has used this buffer.
    is_used: bool,
    /// The offset of `bytes` in the file.
    start: u64,
    bytes: Vec<u8>,
    /// The last blocks that were decoded, newest first.
    blocks: VecDeque<(BlockHandle, Rc<Block>)>,
    /// The last partition that was read of an index that is not pinned.
    index: Option<Rc<IndexRange>>,
}

impl ScanBuffers {
    /// Returns the length on disk of the blocks that the scan has entered since the last call.
    pub(crate) fn take_scanned_bytes(&self) -> u64 {
        self.scanned_bytes.take()
    }

    /// Returns the memory of the bytes that have been read ahead.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.tables.borrow().iter().map(|buffer| buffer.bytes.capacity() as u64).sum()
    }

    /// Prepares for a page that merges this many sorted runs, and frees the buffers that the last page did not use.
    pub(in crate::store) fn begin_page(&self, runs: usize) {
        self.read_bytes.set((BYTES_PER_SCAN / runs.max(1)).clamp(READ_BYTES_MIN, READ_BYTES_MAX));
        self.tables.borrow_mut().retain_mut(|buffer| std::mem::take(&mut buffer.is_used));
    }

    /// Returns the index that a seek to `key` needs.
    pub(super) async fn index_at(&self, table: &Rc<Table>, key: &[u8]) -> Result<Rc<IndexRange>, FileError> {
        let mut buffer = self.take(table);
        let index = match buffer.index.take() {
            Some(index) if index.contains(key) => index,
            _ => table.index_at(None, key, Direction::Forward).await?,
        };
        buffer.index = Some(Rc::clone(&index));
        self.tables.borrow_mut().push(buffer);
        Ok(index)
    }

    /// Returns the block at `handle`. If it must be read, some of the `following` blocks are read with it. An error
    /// frees the table's buffer, so that a retry reads the disk again.
    pub(super) async fn block(
        &self,
        table: &Rc<Table>,
        handle: BlockHandle,
        following: impl Iterator<Item = BlockHandle>,
    ) -> Result<Rc<Block>, FileError> {
        let mut buffer = self.take(table);
        if let Some(block) = buffer.decoded(handle) {
            self.tables.borrow_mut().push(buffer);
            return Ok(block);
        }
        if buffer.bytes_of(handle).is_none() {
            let len = self.read_length(table, handle, following);
            buffer.bytes = table.read(IoClass::Background, handle.offset, len).await?;
            buffer.start = handle.offset;
        }
        let block = table.parse(buffer.bytes_of(handle).unwrap_or_default(), handle)?;
        self.scanned_bytes.set(self.scanned_bytes.get() + u64::from(handle.bytes));
        // Keeping a large value of each table would take too much memory.
        if handle.bytes as usize <= READ_BYTES_MAX {
            buffer.blocks.truncate(BLOCKS_KEPT - 1);
            buffer.blocks.push_front((handle, Rc::clone(&block)));
            self.tables.borrow_mut().push(buffer);
        }
        Ok(block)
    }

    /// Returns the length of `first` together with as many of the following blocks as fit one read.
    fn read_length(&self, table: &Table, first: BlockHandle, following: impl Iterator<Item = BlockHandle>) -> usize {
        // One bad sector fails a whole read.
        let len_max = if table.is_suspect() { READ_BYTES_MIN } else { self.read_bytes.get() };
        let mut len = first.bytes as usize;
        for block in following {
            if len + block.bytes as usize > len_max {
                break;
            }
            len += block.bytes as usize;
        }
        len
    }

    /// Removes the buffer of `table` from the list, or creates one. Other tables may use the list while it is filled.
    fn take(&self, table: &Rc<Table>) -> TableBuffer {
        let table = Rc::downgrade(table);
        let mut tables = self.tables.borrow_mut();
        let found = tables.iter().position(|buffer| buffer.table.ptr_eq(&table));
        let buffer = found.map(|at| tables.swap_remove(at)).unwrap_or_default();
        TableBuffer { table, is_used: true, ..buffer }
    }
}

impl TableBuffer {
    fn decoded(&self, handle: BlockHandle) -> Option<Rc<Block>> {
        let (_, block) = self.blocks.iter().find(|(kept, _)| *kept == handle)?;
        Some(Rc::clone(block))
    }

    fn bytes_of(&self, handle: BlockHandle) -> Option<&[u8]> {
        let from = usize::try_from(handle.offset.checked_sub(self.start)?).ok()?;
        self.bytes.get(from..)?.get(..handle.bytes as usize)
    }
}
