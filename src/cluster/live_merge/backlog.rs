//! Pure. The rows of a scan that wait behind a key which is being read by itself.
//!
//! A replica that has missed many writes makes many keys unsettled, and each takes a round trip and perhaps a sync. The
//! backlog lets those reads overlap, and keeps their results in the order of the scan. It begins with a single read,
//! and allows more with each result, because only the results show how large the values are.

use std::collections::VecDeque;

use crate::base::limits::{SCAN_BUFFER_BYTES, SCAN_KEY_READS_MAX};
use crate::base::record::{Entry, Row};
use crate::base::rows::Rows;
use crate::base::scan::Projection;

/// The further concurrent reads that each result allows.
const READS_PER_RESULT: usize = 3;

pub(super) struct Backlog {
    slots: VecDeque<Slot>,
    /// True if the driver has been given the first row. The slot stays until the next step, because the row borrows
    /// from it.
    is_first_emitted: bool,
    /// The keys that the driver has yet to start reading.
    unread: Vec<Box<[u8]>>,
    /// The number of keys whose result is still to come, including those that no longer have a slot.
    reads: usize,
    reads_max: usize,
    /// The length of the longest value that a read has returned.
    longest_value: usize,
    held_bytes: usize,
}

enum Slot {
    /// A key that is being read.
    Awaited(Box<[u8]>),
    /// A single live row.
    Ready(Rows),
}

impl Slot {
    fn key(&self) -> &[u8] {
        match self {
            Slot::Awaited(key) => key,
            Slot::Ready(row) => row.get(0).expect("it has one row").key,
        }
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Slot>()
            + match self {
                Slot::Awaited(key) => key.len(),
                Slot::Ready(row) => row.memory_bytes(),
            }
    }
}

impl Backlog {
    pub(super) fn new() -> Backlog {
        Backlog {
            slots: VecDeque::new(),
            is_first_emitted: false,
            unread: Vec::new(),
            reads: 0,
            reads_max: 1,
            longest_value: 0,
            held_bytes: 0,
        }
    }

    /// Discards all slots. The reads that are under way still count until their results are added.
    pub(super) fn clear(&mut self) {
        self.slots.clear();
        self.is_first_emitted = false;
        self.held_bytes = 0;
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// True if a further key may be added, when the driver wants only this many more rows.
    pub(super) fn has_room(&self, rows_wanted: u64) -> bool {
        let expected_bytes = self.held_bytes + self.reads * self.longest_value;
        let ready_rows = self.slots.len().saturating_sub(self.reads) as u64;
        self.is_empty() || self.reads < self.reads_max && expected_bytes < SCAN_BUFFER_BYTES && ready_rows < rows_wanted
    }

    pub(super) fn push_row(&mut self, row: Row<'_>) {
        self.insert(self.slots.len(), Slot::Ready(Rows::from_iter([row])));
    }

    pub(super) fn push_key(&mut self, key: &[u8]) {
        self.insert(self.slots.len(), Slot::Awaited(key.into()));
        self.unread.push(key.into());
        self.reads += 1;
    }

    pub(super) fn next_key_to_read(&mut self) -> Option<Box<[u8]>> {
        self.unread.pop()
    }

    /// Replaces an awaited key by its live row, or removes it if it has none. Returns false if the key has no slot.
    pub(super) fn add_read(&mut self, key: &[u8], live: Option<Entry<'_>>, projection: Projection) -> bool {
        self.reads -= 1;
        self.reads_max = (self.reads_max + READS_PER_RESULT).min(SCAN_KEY_READS_MAX);
        let value = live.and_then(|entry| entry.value()).unwrap_or_default();
        self.longest_value = self.longest_value.max(value.len());
        let is_awaited = |slot: &Slot| matches!(slot, Slot::Awaited(awaited) if **awaited == *key);
        let Some(at) = self.slots.iter().position(is_awaited) else {
            return false;
        };
        self.remove(at);
        if let Some(entry) = live {
            let mut row = Rows::default();
            row.push_projected(Row { key, entry }, projection);
            self.insert(at, Slot::Ready(row));
        }
        true
    }

    /// True if the first slot has its row.
    pub(super) fn is_ready(&self) -> bool {
        matches!(self.slots.front(), Some(Slot::Ready(_)))
    }

    /// Returns the first row, which must be ready.
    pub(super) fn emit(&mut self) -> Row<'_> {
        let Some(Slot::Ready(row)) = self.slots.front() else {
            panic!("the first row is not ready");
        };
        self.is_first_emitted = true;
        row.get(0).expect("it has one row")
    }

    pub(super) fn drop_emitted(&mut self) {
        if std::mem::take(&mut self.is_first_emitted) {
            self.remove(0);
        }
    }

    /// Returns the first key that has not been emitted.
    pub(super) fn next_key(&self) -> Option<&[u8]> {
        self.slots.get(usize::from(self.is_first_emitted)).map(Slot::key)
    }

    /// Discards the first keys if they have this prefix.
    pub(super) fn skip_prefix(&mut self, prefix: &[u8]) {
        self.drop_emitted();
        while self.next_key().is_some_and(|key| key.starts_with(prefix)) {
            self.remove(0);
        }
    }

    fn insert(&mut self, at: usize, slot: Slot) {
        self.held_bytes += slot.memory_bytes();
        self.slots.insert(at, slot);
    }

    fn remove(&mut self, at: usize) {
        let slot = self.slots.remove(at).expect("the slot exists");
        self.held_bytes -= slot.memory_bytes();
    }
}
