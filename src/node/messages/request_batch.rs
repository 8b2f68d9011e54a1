//! Pure. The reads and plain writes that one core has for another, packed into buffers that are used again.
//!
//! A batch goes to the core that owns its keys, and returns with the answers to the reads that this core had in memory.
//! Each of the other requests gets its own reply later, so that no answer waits for a disk or for another node.

use std::ops::Range;

use super::address::RequestId;
use crate::base::entries::{Entries, NO_ENTRY};
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::{
    MESH_BATCH_BYTES_MAX, MESH_BATCH_COPIED_BYTES_MAX, MESH_BATCH_KEYS_MAX, REUSED_VALUE_BYTES_MAX,
};
use crate::base::record::{Entry, Row};
use crate::base::rows::Rows;
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::node::shared::spares::Reusable;
use crate::rt::net::Token;

/// Requests for the shards of one core, and their answers.
#[derive(Default)]
pub(crate) struct RequestBatch {
    pub requests: Requests,
    pub answers: Answers,
    /// The connections that hold their output back until the batch returns.
    pub waiters: Vec<Token>,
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
    pub kind: Batched,
    /// The indexes of its rows in [`Requests::rows`].
    rows: Range<usize>,
}

/// What the receiver of a [`Request`] is to coordinate.
#[derive(Clone, Copy)]
pub(crate) enum Batched {
    /// The read of one key. Its answer names the client, so the sender keeps no record of it.
    Read {
        client: RequestId,
        hash: PlacementHash,
        needed: Required,
        after: Version,
        is_memory_only: bool,
        is_one_of_many: bool,
    },
    /// A plain write, like `CoreRequest::Write`. Its reply carries the sender's ticket.
    Write { ticket: u64, shard: u16, needed: Required, epoch: u64 },
}

/// The entries that the reads of a batch have found at once.
#[derive(Default)]
pub(crate) struct Answers {
    /// The client of each answered read.
    reads: Vec<RequestId>,
    entries: Entries,
    /// The length of the values that were copied for replies of their own.
    copied_bytes: usize,
}

impl RequestBatch {
    /// Lets the connection of `read` await the batch, if that read is its last request. Returns true if that is new.
    #[inline]
    pub(crate) fn add_waiter(&mut self, read: RequestId) -> bool {
        if self.waiters.last() == Some(&read.token) {
            return false;
        }
        let Some(Request { kind: Batched::Read { client, .. }, .. }) = self.requests.list.last() else {
            return false;
        };
        let is_last = client.token == read.token && client.seq == read.seq;
        if is_last {
            self.waiters.push(read.token);
        }
        is_last
    }
}

impl Requests {
    /// True if the next request needs another batch.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.rows.len() >= MESH_BATCH_KEYS_MAX || self.rows.byte_len() >= MESH_BATCH_BYTES_MAX
    }

    #[inline(always)] // Saves a copy of the request.
    pub(crate) fn push_read(&mut self, kind: Batched, key: &[u8]) {
        let first = self.rows.len();
        self.rows.push(Row { key, entry: NO_ENTRY });
        self.list.push(Request { kind, rows: first..first + 1 });
    }

    /// True if the rows of a write are small enough for a batch.
    #[inline]
    pub(crate) fn takes_write(rows: &[Row<'_>]) -> bool {
        let bytes = rows.iter().map(|row| row.key.len() + row.entry.value().map_or(0, <[u8]>::len));
        bytes.sum::<usize>() <= REUSED_VALUE_BYTES_MAX
    }

    #[inline]
    pub(crate) fn push_write(&mut self, kind: Batched, rows: &[Row<'_>]) {
        let first = self.rows.len();
        for row in rows {
            self.rows.push(*row);
        }
        self.list.push(Request { kind, rows: first..self.rows.len() });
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
        matches!(self.kind, Batched::Read { .. })
    }
}

impl Answers {
    pub(crate) fn len(&self) -> usize {
        self.reads.len()
    }

    /// Adds the answer to a read. Returns false if its value is too long, so that the read needs its own reply.
    #[inline]
    pub(crate) fn try_push(&mut self, client: RequestId, entry: Option<Entry<'_>>) -> bool {
        let bytes = entry.and_then(|entry| entry.value()).map_or(0, <[u8]>::len);
        let fits = bytes <= REUSED_VALUE_BYTES_MAX && self.entries.byte_len() + bytes <= MESH_BATCH_BYTES_MAX;
        if fits {
            self.reads.push(client);
            self.entries.push(entry);
        }
        fits
    }

    /// Counts a value that is to be copied for a reply of its own. Returns false if the batch has copied enough.
    pub(crate) fn try_count_copy(&mut self, bytes: usize) -> bool {
        let is_allowed = self.copied_bytes < MESH_BATCH_COPIED_BYTES_MAX;
        self.copied_bytes += bytes;
        is_allowed
    }

    /// Iterates over the runs of consecutive answers for one connection, as ranges of indexes.
    pub(crate) fn by_connection(&self) -> impl Iterator<Item = (Token, Range<usize>)> {
        let mut end = 0;
        self.reads.chunk_by(|one, next| one.token == next.token).map(move |run| {
            end += run.len();
            (run[0].token, end - run.len()..end)
        })
    }

    /// Returns the client and the entry of an answered read.
    #[inline]
    pub(crate) fn get(&self, at: usize) -> (RequestId, Option<Entry<'_>>) {
        (self.reads[at], self.entries.get(at))
    }
}

impl Reusable for Box<RequestBatch> {
    fn clear(&mut self) {
        self.requests.list.clear();
        self.requests.rows.clear();
        self.answers.reads.clear();
        self.answers.entries.clear();
        self.answers.copied_bytes = 0;
        self.waiters.clear();
    }

    fn memory_bytes(&self) -> usize {
        let requests = self.requests.list.capacity() * size_of::<Request>() + self.requests.rows.memory_bytes();
        let answers = self.answers.reads.capacity() * size_of::<RequestId>() + self.answers.entries.memory_bytes();
        size_of::<RequestBatch>() + requests + answers + self.waiters.capacity() * size_of::<Token>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::State;

    fn entry(value: &[u8]) -> Option<Entry<'_>> {
        Some(Entry { version: Version { hlc: 7, origin: 1 }, state: State::Live { value, text: false } })
    }

    fn client(token: u64) -> RequestId {
        RequestId { token: Token(token), seq: 0, part: 0 }
    }

    #[test]
    fn answers_tell_an_absent_key_from_a_tombstone_and_an_empty_value() {
        let given = [None, Some(NO_ENTRY), entry(b""), entry(b"value")];
        let mut answers = Answers::default();
        for entry in given {
            assert!(answers.try_push(client(5), entry));
        }
        assert_eq!([0, 1, 2, 3].map(|at| answers.get(at).1), given);
    }

    #[test]
    fn answers_are_grouped_by_connection_in_their_order() {
        let mut answers = Answers::default();
        for token in [5, 5, 3, 5] {
            assert!(answers.try_push(client(token), None));
        }
        let runs: Vec<_> = answers.by_connection().collect();
        assert_eq!(runs, [(Token(5), 0..2), (Token(3), 2..3), (Token(5), 3..4)]);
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
        assert!(!answers.try_push(client(0), entry(&value)));
        let taken = (0..100).filter(|token| answers.try_push(client(*token), entry(&value[1..]))).count();
        assert_eq!(taken, MESH_BATCH_BYTES_MAX / REUSED_VALUE_BYTES_MAX);
        assert_eq!(answers.len(), taken);
    }
}
