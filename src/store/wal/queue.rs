//! Pure. The queue of records that wait for the commit task, already divided into the groups in which they will be
//! written.
//!
//! ```text
//! push -> | body: record record ..   tickets: t t .. | body ..   |     -> take (front, however full)
//!                                                      ^ the back one is being filled
//! ```
//!
//! A group is complete at `records_per_group_max` records or at 1 MiB, and a larger record forms a group of its own.
//! Bytes are counted from `push` until `done`, so they include the records that are being written. Buffers are reused,
//! so nothing is allocated in steady state.

use std::collections::VecDeque;

use crate::base::limits::WAL_QUEUE_BYTES_MAX;
use crate::base::record::Row;
use crate::store::WriteRejected;
use crate::store::format::record;

/// A group holds at most this many bytes of records, unless one record alone is larger.
pub(super) const GROUP_BYTES_MAX: usize = 1 << 20;
/// The maximum number of empty groups that are kept for reuse.
const IDLE_GROUPS_MAX: usize = 2;

/// The write stall state, which says whether records are accepted and whether they may be committed. It is how a store
/// that cannot flush fast enough applies backpressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteStall {
    /// Records are accepted and written.
    Off,
    /// The memtables are full and being flushed, or disk space is being freed. Records wait in the queue.
    Wait,
    /// There is no space for more data, so new puts are rejected. Records that were already accepted are written.
    DeletesOnly,
    /// New puts are rejected, and deletions wait in the queue.
    DeletesOnlyWait,
    /// The memtables are full and cannot be flushed. All records, even queued ones, are rejected as certainly not
    /// written.
    RejectAll,
}

impl WriteStall {
    pub(crate) fn waits(self) -> bool {
        matches!(self, WriteStall::Wait | WriteStall::DeletesOnlyWait)
    }

    pub(crate) fn rejects_puts(self) -> bool {
        !matches!(self, WriteStall::Off | WriteStall::Wait)
    }
}

/// A group that is being filled or written.
#[derive(Debug, Default)]
pub(crate) struct PendingGroup {
    pub(crate) body: Vec<u8>,
    pub(crate) tickets: Vec<u64>,
    /// True if the pre-write hook must succeed before the group is written.
    pub(crate) needs_hook: bool,
}

/// The records waiting to be written.
#[derive(Debug)]
pub(crate) struct Queue {
    groups: VecDeque<PendingGroup>,
    idle: Vec<PendingGroup>,
    records_per_group_max: usize,
    /// A record that would make `bytes` more than this is refused, unless it is alone.
    bytes_max: usize,
    /// The bytes of records that have been pushed and are not yet done.
    bytes: usize,
    closed: bool,
}

impl Queue {
    pub(crate) fn new(records_per_group_max: usize) -> Queue {
        Queue {
            groups: VecDeque::new(),
            idle: Vec::new(),
            records_per_group_max: records_per_group_max.max(1),
            bytes_max: WAL_QUEUE_BYTES_MAX,
            bytes: 0,
            closed: false,
        }
    }

    pub(crate) fn set_bytes_max(&mut self, bytes: usize) {
        self.bytes_max = bytes;
    }

    /// Adds one record. After an error nothing was added.
    #[inline]
    pub(crate) fn push(&mut self, rows: &[Row<'_>], ticket: u64) -> Result<(), WriteRejected> {
        if self.closed {
            return Err(WriteRejected::Closed);
        }
        let added = record::encoded_len(rows);
        if self.bytes > 0 && self.bytes + added > self.bytes_max {
            return Err(WriteRejected::Busy);
        }
        if !self.groups.back().is_some_and(|last| self.fits(last, added)) {
            self.groups.push_back(self.idle.pop().unwrap_or_default());
        }
        let group = self.groups.back_mut().expect("a group has room");
        group.body.reserve(added);
        record::encode(rows, &mut group.body);
        self.bytes += added;
        group.tickets.push(ticket);
        Ok(())
    }

    pub(crate) fn require_hook_for_last(&mut self) {
        if let Some(group) = self.groups.back_mut() {
            group.needs_hook = true;
        }
    }

    /// Removes and returns the oldest group, however full it is.
    pub(crate) fn take(&mut self) -> Option<PendingGroup> {
        self.groups.pop_front()
    }

    /// Returns a taken group to the queue's buffers, after its outcome has been reported.
    pub(crate) fn done(&mut self, group: PendingGroup) {
        self.bytes -= group.body.len();
        self.recycle(group);
    }

    /// Refuses everything from now on.
    pub(crate) fn close(&mut self) {
        self.closed = true;
    }

    /// Returns the bytes of records that have been pushed and are not yet done.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_half_full(&self) -> bool {
        self.bytes > self.bytes_max / 2
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Closes the queue and returns the groups that still wait.
    pub(crate) fn abandon(&mut self) -> VecDeque<PendingGroup> {
        self.closed = true;
        self.bytes = 0;
        std::mem::take(&mut self.groups)
    }

    fn fits(&self, group: &PendingGroup, bytes: usize) -> bool {
        group.tickets.len() < self.records_per_group_max && group.body.len() + bytes <= GROUP_BYTES_MAX
    }

    fn recycle(&mut self, mut group: PendingGroup) {
        if self.idle.len() < IDLE_GROUPS_MAX && group.body.capacity() <= 2 * GROUP_BYTES_MAX {
            group.body.clear();
            group.tickets.clear();
            group.needs_hook = false;
            self.idle.push(group);
        }
    }

    /// Returns true if the front group takes no more records.
    pub(crate) fn has_full_group(&self) -> bool {
        self.groups.len() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::{Entry, State};
    use crate::base::version::Version;

    fn put(queue: &mut Queue, value: &[u8], ticket: u64) -> Result<(), WriteRejected> {
        let op = Row { key: b"k", entry: Entry { version: Version::ZERO, state: State::Live { value, text: false } } };
        queue.push(&[op], ticket)
    }

    fn tickets(queue: &mut Queue) -> Vec<Vec<u64>> {
        let groups = std::iter::from_fn(|| queue.take());
        groups.map(|group| group.tickets).collect()
    }

    #[test]
    fn groups_are_cut_by_records_and_by_bytes() {
        let mut queue = Queue::new(3);
        for ticket in 0..7 {
            put(&mut queue, b"v", ticket).unwrap();
        }
        assert_eq!(tickets(&mut queue), [vec![0, 1, 2], vec![3, 4, 5], vec![6]]);
        let half = vec![0; GROUP_BYTES_MAX / 2];
        let huge = vec![0; 3 * GROUP_BYTES_MAX];
        for (ticket, value) in [(0, &half), (1, &half), (2, &huge), (3, &half)] {
            put(&mut queue, value, ticket).unwrap();
        }
        assert_eq!(tickets(&mut queue), [[0], [1], [2], [3]]);
    }

    #[test]
    fn records_are_counted_exactly_and_large_ones_take_no_more_memory() {
        for length in [0, 127, 128, 16_383, 16_384, 1_000_000, 2 << 20] {
            let mut queue = Queue::new(1000);
            (0..4).for_each(|ticket| put(&mut queue, &vec![0; length], ticket).unwrap());
            let sum = |of: fn(&Vec<u8>) -> usize| -> usize { queue.groups.iter().map(|group| of(&group.body)).sum() };
            assert_eq!(queue.bytes, sum(Vec::len), "{length}");
            if length > GROUP_BYTES_MAX / 2 {
                assert_eq!(queue.bytes, sum(Vec::capacity), "{length}");
            }
        }
    }

    #[test]
    fn a_full_queue_rejects_new_records_and_keeps_queued_ones() {
        let mut queue = Queue::new(1 << 20);
        let large = vec![0; 8 << 20];
        let taken = (0..100).take_while(|ticket| put(&mut queue, &large, *ticket).is_ok());
        let taken = taken.count();
        assert!(taken >= 10 && queue.bytes <= WAL_QUEUE_BYTES_MAX);
        assert_eq!(put(&mut queue, &large, 1000), Err(WriteRejected::Busy));
        put(&mut queue, b"small", 1001).unwrap();
        let mut read = Vec::new();
        while let Some(group) = queue.take() {
            assert!(record::Ops::new(&group.body).all(|op| op.is_ok()));
            read.extend_from_slice(&group.tickets);
            queue.done(group);
        }
        let mut expected: Vec<u64> = (0..taken as u64).collect();
        expected.push(1001);
        assert_eq!((read, queue.bytes), (expected, 0));
    }

    #[test]
    fn a_closed_queue_rejects_new_records_and_can_be_drained() {
        let mut queue = Queue::new(8);
        put(&mut queue, b"v", 1).unwrap();
        queue.close();
        assert_eq!(put(&mut queue, b"v", 2), Err(WriteRejected::Closed));
        assert_eq!(tickets(&mut queue), [[1]]);
    }
}
