//! Pins the index and the filter of a table in memory, unpins them, and counts the memory of tables.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use super::Table;
use super::index_range::IndexRange;
use crate::rt::disk::IoClass;
use crate::store::error::FileError;
use crate::store::format::bloom::Filter;
use crate::store::format::index::SparseIndex;
use crate::store::format::table::{BlockType, unseal};

/// What can be pinned of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pin {
    Index,
    Filter,
}

impl Pin {
    /// The index comes first, because it is usually smaller and scans need it too.
    pub(crate) const ALL: [Pin; 2] = [Pin::Index, Pin::Filter];
}

/// The whole index and filter of a table, while they are pinned.
pub(super) struct Pinned {
    pub(super) index: RefCell<Option<Rc<IndexRange>>>,
    pub(super) filter: RefCell<Option<Filter>>,
    /// The memory that each [`Pin`] needs.
    bytes: [u64; 2],
    /// The memory that the table needs in any case.
    base_bytes: u64,
    /// The memory of all tables of the core, which includes that of this one until it is dropped.
    total: OnceCell<Rc<Cell<u64>>>,
}

impl Pinned {
    pub(super) fn new(index: IndexRange, filter: Filter, base_bytes: u64) -> Pinned {
        Pinned {
            bytes: [index.memory_bytes(), filter.memory_bytes()],
            index: RefCell::new(Some(Rc::new(index))),
            filter: RefCell::new(Some(filter)),
            base_bytes,
            total: OnceCell::new(),
        }
    }

    #[inline]
    fn has(&self, pin: Pin) -> bool {
        match pin {
            Pin::Index => self.index.borrow().is_some(),
            Pin::Filter => self.filter.borrow().is_some(),
        }
    }

    fn memory_bytes(&self) -> u64 {
        let pins = Pin::ALL.into_iter().filter(|pin| self.has(*pin));
        self.base_bytes + pins.map(|pin| self.bytes[pin as usize]).sum::<u64>()
    }

    /// Replaces the content of `slot`, which is `self.index` or `self.filter`, and corrects the total.
    fn set<T>(&self, slot: &RefCell<Option<T>>, content: Option<T>) {
        let before = self.memory_bytes();
        slot.replace(content);
        if let Some(total) = self.total.get() {
            total.update(|bytes| bytes - before + self.memory_bytes());
        }
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        if let Some(total) = self.total.get() {
            total.update(|bytes| bytes - self.memory_bytes());
        }
    }
}

impl Table {
    /// Makes `total` include the memory of this table for as long as it is open.
    pub(crate) fn count_memory_in(&self, total: &Rc<Cell<u64>>) {
        if self.pinned.total.set(Rc::clone(total)).is_ok() {
            total.update(|bytes| bytes + self.memory_bytes());
        }
    }

    /// Returns the memory that the table holds outside the block cache.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.pinned.memory_bytes()
    }

    /// Returns the memory that the table holds if nothing is pinned.
    pub(crate) fn base_bytes(&self) -> u64 {
        self.pinned.base_bytes
    }

    /// Returns the memory that `pin` takes while it is pinned.
    pub(crate) fn pin_bytes(&self, pin: Pin) -> u64 {
        self.pinned.bytes[pin as usize]
    }

    #[inline]
    pub(crate) fn is_pinned(&self, pin: Pin) -> bool {
        self.pinned.has(pin)
    }

    pub(crate) fn unpin(&self, pin: Pin) {
        match pin {
            Pin::Index => self.pinned.set(&self.pinned.index, None),
            Pin::Filter => self.pinned.set(&self.pinned.filter, None),
        }
    }

    /// Reads the whole index or filter, and keeps it in memory.
    pub(crate) async fn pin(&self, pin: Pin) -> Result<(), FileError> {
        match pin {
            Pin::Index => self.pinned.set(&self.pinned.index, Some(self.whole_index().await?)),
            Pin::Filter => self.pinned.set(&self.pinned.filter, Some(self.read_filter().await?)),
        }
        Ok(())
    }

    pub(crate) fn pinned_index(&self) -> Option<Rc<IndexRange>> {
        self.pinned.index.borrow().clone()
    }

    /// Returns the whole index, which is read unless it is pinned.
    pub(crate) async fn whole_index(&self) -> Result<Rc<IndexRange>, FileError> {
        if let Some(index) = self.pinned_index() {
            return Ok(index);
        }
        let at = self.footer.index;
        self.parse_index(&self.read(IoClass::Background, at.offset, at.bytes as usize).await?)
    }

    /// Parses the bytes of the index block.
    pub(crate) fn parse_index(&self, bytes: &[u8]) -> Result<Rc<IndexRange>, FileError> {
        let at = self.footer.index;
        let index = unseal(bytes, BlockType::Index, self.meta.id, at.offset)
            .and_then(|payload| SparseIndex::parse(payload, at.offset))
            .map_err(|why| self.damaged(at, why))?;
        Ok(Rc::new(IndexRange::new(&self.meta, index, [None, None])))
    }

    async fn read_filter(&self) -> Result<Filter, FileError> {
        let at = self.footer.filter;
        self.parse_filter(&self.read(IoClass::Background, at.offset, at.bytes as usize).await?)
    }

    /// Parses the bytes of the filter block.
    pub(crate) fn parse_filter(&self, bytes: &[u8]) -> Result<Filter, FileError> {
        let at = self.footer.filter;
        unseal(bytes, BlockType::Filter, self.meta.id, at.offset)
            .and_then(Filter::parse)
            .map_err(|why| self.damaged(at, why))
    }
}
