//! How many bytes the clients of a core make it hold, and whether the node has room for more.
//!
//! A core adds up what its requests hold, and tells the room that all cores share when that has changed by much. Small
//! requests pay no more for it.

use std::cell::Cell;

use crate::base::limits::{
    HELD_BYTES_FREE, SCAN_BYTES_PER_CORE_MAX, SCAN_PAGES_READING_MAX, VALUE_BYTES_MAX,
};
use crate::rt::room::Room;

/// What reading a page may take: a block with a long value from each of some tables.
const PAGE_BYTES_WORST: usize = 4 * VALUE_BYTES_MAX;

/// The sums of one core, by who holds the bytes. Its tasks share it.
pub(crate) struct Memory {
    /// Connections: unfinished request bodies and unsent answers, without those for which room was taken.
    pub connections: Cell<usize>,
    /// Running scans, and the streams of watchers.
    pub scans: Cell<usize>,
    /// The blocks that are being read for single keys.
    pub disk_reads: Cell<usize>,
    /// Requests to other members that they have not answered.
    pub members: Cell<usize>,
    /// The sum that the room knows.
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

    /// All that requests hold on this core, but for what room was taken for.
    fn bytes(&self) -> usize {
        self.connections.get() + self.scans.get() + self.disk_reads.get() + self.members.get()
    }

    /// Tells the room, once per turn.
    pub(crate) fn tell(&self) {
        let (bytes, told) = (self.bytes(), self.told.get());
        if bytes.abs_diff(told) > HELD_BYTES_FREE {
            self.told.set(bytes);
            self.room.count(bytes as i64 - told as i64);
        }
    }

    /// Whether requests take up as much memory as they may: no large one is begun.
    pub(crate) fn is_full(&self) -> bool {
        self.held() > self.room.size()
    }

    /// The longest body there can be room for.
    pub(crate) fn body_bytes_max(&self) -> usize {
        (self.room.size() / 8 * 3) as usize
    }

    /// What the scans of a core may hold together.
    pub(crate) fn scan_bytes_max(&self) -> usize {
        SCAN_BYTES_PER_CORE_MAX.min(self.room.size() as usize)
    }

    /// The number of pages that a core reads from disk at once.
    pub(crate) fn pages_reading_max(&self) -> usize {
        let fit = self.room.size() as usize / PAGE_BYTES_WORST;
        fit.clamp(1, SCAN_PAGES_READING_MAX)
    }

    /// Whether they take up even more. Then small requests must pay for it too, and answers that are ready.
    pub(crate) fn is_crammed(&self) -> bool {
        self.held() > self.room.size() / 4 * 5
    }

    fn held(&self) -> u64 {
        let untold = self.bytes() as i64 - self.told.get() as i64;
        self.room.held().saturating_add_signed(untold)
    }
}
