//! Accounts for the memory that requests hold on one core, against the memory budget of the node.
//!
//! A core sums up what its requests hold, and updates the pool that all cores share only when the sum has changed
//! substantially. Small requests therefore pay only for the local addition.

use std::cell::Cell;

use crate::base::limits::{
    HELD_BYTES_FREE, SCAN_BYTES_PER_CORE_MAX, SCAN_PAGES_READING_MAX, VALUE_BYTES_MAX,
};
use crate::rt::room::Room;

/// The worst-case memory for reading one page: a block with a long value from each of several tables.
const PAGE_BYTES_WORST: usize = 4 * VALUE_BYTES_MAX;

/// The bytes that requests hold on one core, by kind of holder. The core's tasks share it.
pub(crate) struct Memory {
    /// Unfinished request bodies and unsent responses, except those that have their own reservation.
    pub connections: Cell<usize>,
    /// Running scans and watches.
    pub scans: Cell<usize>,
    /// The blocks that are being read for single keys.
    pub disk_reads: Cell<usize>,
    /// Unanswered requests to other members.
    pub members: Cell<usize>,
    /// The sum that was last reported to the shared pool.
    told: Cell<usize>,
    room: Room,
}

impl Memory {
    pub(crate) fn new(room: &Room) -> Memory {
        Memory {
            connections: Cell::new(0),
            scans: Cell::new(0),
            disk_reads: Cell::new(0),
            members: Cell::new(0),
            told: Cell::new(0),
            room: room.clone(),
        }
    }

    /// All bytes that requests hold on this core, except those that have their own reservation.
    fn bytes(&self) -> usize {
        self.connections.get() + self.scans.get() + self.disk_reads.get() + self.members.get()
    }

    /// Updates the shared pool if the sum has changed enough. Called once per loop iteration.
    pub(crate) fn tell(&self) {
        let (bytes, told) = (self.bytes(), self.told.get());
        if bytes.abs_diff(told) > HELD_BYTES_FREE {
            self.told.set(bytes);
            self.room.count(bytes as i64 - told as i64);
        }
    }

    /// True if requests have used up the memory budget. No large request is started then.
    pub(crate) fn is_full(&self) -> bool {
        self.held() > self.room.size()
    }

    /// The largest request body for which memory can be reserved.
    pub(crate) fn body_bytes_max(&self) -> usize {
        (self.room.size() / 8 * 3) as usize
    }

    /// The maximum number of bytes that the scans of a core may hold together.
    pub(crate) fn scan_bytes_max(&self) -> usize {
        SCAN_BYTES_PER_CORE_MAX.min(self.room.size() as usize)
    }

    /// The number of pages that a core reads from disk at once.
    pub(crate) fn pages_reading_max(&self) -> usize {
        let fit = self.room.size() as usize / PAGE_BYTES_WORST;
        fit.clamp(1, SCAN_PAGES_READING_MAX)
    }

    /// True if requests exceed the memory budget by more than a quarter. Then small requests and finished responses are
    /// restricted too.
    pub(crate) fn is_crammed(&self) -> bool {
        self.held() > self.room.size() / 4 * 5
    }

    fn held(&self) -> u64 {
        let untold = self.bytes() as i64 - self.told.get() as i64;
        self.room.held().saturating_add_signed(untold)
    }
}
