//! Pure. The reads and plain writes that one core has for another, packed into buffers that are used again.
//!
//! A batch goes to the core that owns its keys, and returns with the answers to the reads that this core had in memory.
//! Each of the other requests gets its own reply later, so that no answer waits for a disk or for another node.

use std::ops::Range;

use super::spares::Reusable;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::{
    MESH_BATCH_BYTES_MAX, MESH_BATCH_COPIED_BYTES_MAX, MESH_BATCH_KEYS_MAX, REUSED_VALUE_BYTES_MAX,
};
use crate::base::record::{Entry, Row, State};
use crate::base::rows::Rows;
use crate::base::version::Version;
use crate::cluster::quorum::Required;

/// Fills the place of an entry in [`Rows`] where there is none.
const NO_ENTRY: Entry<'static> = Entry { version: Version::ZERO, state: State::Deleted };

/// Requests for the shards of one core, and their answers.
#[derive(Default)]
pub(crate) struct RequestBatch {
    pub requests: Requests,
    pub answers: Answers,
}

/// The requests of a batch, in the order in which they must be started.
#[derive(Default)]
pub(crate) struct Requests {
    list: Vec<Request>,
    /// The key of each read, and the rows of each write.
    rows: Rows,
}

/// One request of a batch.
pub(crate) struct Request {
    /// The ticket of the sender, which its answer or reply carries.
    pub ticket: u64,
    pub kind: RequestKind,
    /// The indexes of its rows in [`Requests::rows`].
    rows: Range<usize>,
}

/// What the receiver of a [`Request`] is to coordinate.
#[derive(Clone, Copy)]
pub(crate) enum RequestKind {
    /// The read of one key.
    Read { hash: PlacementHash, needed: Required, after: Version },
    /// A plain write, like `CoreRequest::Write`.
    Write { shard: u16, needed: Required, epoch: u64 },
}

/// The entries that the reads of a batch have found at once.
#[derive(Default)]
pub(crate) struct Answers {
    /// The ticket of each answered read, and whether its key has an entry.
    tickets: Vec<(u64, bool)>,
    /// One row for each ticket, without its key.
    entries: Rows,
    /// The length of the values that were copied for replies of their own.
    copied_bytes: usize,
}

impl Requests {
    /// True if the next request needs another batch.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.rows.len() >= MESH_BATCH_KEYS_MAX || self.rows.byte_len() >= MESH_BATCH_BYTES_MAX
    }

    #[inline]
    pub(crate) fn push_read(&mut self, ticket: u64, kind: RequestKind, key: &[u8]) {
        let first = self.rows.len();
        self.rows.push(Row { key, entry: NO_ENTRY });
        self.list.push(Request { ticket, kind, rows: first..first + 1 });
    }

    /// True if the rows of a write are small enough for a batch.
    #[inline]
    pub(crate) fn takes_write(rows: &[Row<'_>]) -> bool {
        let bytes = rows.iter().map(|row| row.key.len() + row.entry.value().map_or(0, <[u8]>::len));
        bytes.sum::<usize>() <= REUSED_VALUE_BYTES_MAX
    }

    #[inline]
    pub(crate) fn push_write(&mut self, ticket: u64, kind: RequestKind, rows: &[Row<'_>]) {
        let first = self.rows.len();
        for row in rows {
            self.rows.push(*row);
        }
        self.list.push(Request { ticket, kind, rows: first..self.rows.len() });
    }

    pub(crate) fn as_slice(&self) -> &[Request] {
        &self.list
    }

    /// Returns the key of a read.
    #[inline]
    pub(crate) fn key(&self, request: &Request) -> &[u8] {
        self.row(request.rows.start).key
    }

    /// Calls `write` with the rows of a write. Only several rows need an allocation.
    #[inline]
    pub(crate) fn with_rows<R>(&self, request: &Request, write: impl FnOnce(&mut [Row<'_>]) -> R) -> R {
        if request.rows.len() == 1 {
            return write(&mut [self.row(request.rows.start)]);
        }
        let mut rows: Vec<Row<'_>> = request.rows.clone().map(|at| self.row(at)).collect();
        write(&mut rows)
    }

    #[inline]
    fn row(&self, at: usize) -> Row<'_> {
        self.rows.get(at).expect("the request belongs to this batch")
    }
}

impl Request {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.kind, RequestKind::Read { .. })
    }
}

impl Answers {
    pub(crate) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    /// Adds the answer to a read. Returns false if its value is too long, so that the read needs its own reply.
    #[inline]
    pub(crate) fn try_push(&mut self, ticket: u64, entry: Option<Entry<'_>>) -> bool {
        let bytes = entry.and_then(|entry| entry.value()).map_or(0, <[u8]>::len);
        let fits = bytes <= REUSED_VALUE_BYTES_MAX && self.entries.byte_len() + bytes <= MESH_BATCH_BYTES_MAX;
        if fits {
            self.tickets.push((ticket, entry.is_some()));
            self.entries.push(Row { key: &[], entry: entry.unwrap_or(NO_ENTRY) });
        }
        fits
    }

    /// Counts a value that is to be copied for a reply of its own. Returns false if the batch has copied enough.
    pub(crate) fn try_count_copy(&mut self, bytes: usize) -> bool {
        let is_allowed = self.copied_bytes < MESH_BATCH_COPIED_BYTES_MAX;
        self.copied_bytes += bytes;
        is_allowed
    }

    /// Iterates over the ticket and the entry of each answered read.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, Option<Entry<'_>>)> {
        let answers = self.tickets.iter().zip(self.entries.iter());
        answers.map(|(&(ticket, has_entry), row)| (ticket, has_entry.then_some(row.entry)))
    }
}

impl Reusable for Box<RequestBatch> {
    fn clear(&mut self) {
        self.requests.list.clear();
        self.requests.rows.clear();
        self.answers.tickets.clear();
        self.answers.entries.clear();
        self.answers.copied_bytes = 0;
    }

    fn memory_bytes(&self) -> usize {
        let requests = self.requests.list.capacity() * size_of::<Request>() + self.requests.rows.memory_bytes();
        let answers = self.answers.tickets.capacity() * size_of::<(u64, bool)>() + self.answers.entries.memory_bytes();
        size_of::<RequestBatch>() + requests + answers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(value: &[u8]) -> Option<Entry<'_>> {
        Some(Entry { version: Version { hlc: 7, origin: 1 }, state: State::Live { value, text: false } })
    }

    #[test]
    fn answers_tell_an_absent_key_from_a_tombstone_and_an_empty_value() {
        let given = [(5, None), (3, Some(NO_ENTRY)), (9, entry(b"")), (1, entry(b"value"))];
        let mut answers = Answers::default();
        for (ticket, entry) in given {
            assert!(answers.try_push(ticket, entry));
        }
        assert_eq!(answers.iter().collect::<Vec<_>>(), given);
    }

    #[test]
    fn a_batch_copies_one_value_beyond_its_limit_each_time_it_is_used() {
        let mut batch = Box::<RequestBatch>::default();
        for _ in 0..2 {
            let allowed =
                [MESH_BATCH_COPIED_BYTES_MAX - 1, 8 << 20, 1].map(|bytes| batch.answers.try_count_copy(bytes));
            assert_eq!(allowed, [true, true, false]);
            batch.clear();
        }
    }

    #[test]
    fn answers_take_no_long_value_and_are_bounded() {
        let value = vec![0; REUSED_VALUE_BYTES_MAX + 1];
        let mut answers = Answers::default();
        assert!(!answers.try_push(0, entry(&value)));
        let taken = (0..100).filter(|ticket| answers.try_push(*ticket, entry(&value[1..]))).count();
        assert_eq!(taken, MESH_BATCH_BYTES_MAX / REUSED_VALUE_BYTES_MAX);
        assert_eq!(answers.iter().count(), taken);
    }
}
