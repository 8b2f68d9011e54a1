//! `/mget`, the multi-get. The keys are read in waves, and the response is written when the last read has finished.

use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::MGET_BYTES_MAX;
use crate::base::prefetch::PREFETCH_KEYS_MAX;
use crate::base::record::{Entry, Row};
use crate::base::rows::Rows;
use crate::base::time::Instant;
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::request::key_list::KeyList;
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::{Encoder, ResponseOptions};
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::RowFormat;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::read::ReadOptions;
use crate::node::core::Core;
use crate::node::messages::address::RequestId;
use crate::node::shared::counters::ReadKind;
use crate::node::shared::failure::Failure;

/// The length of a value for which memory is reserved in advance.
const VALUE_BYTES_GUESS: usize = 128;
/// The quotes and separators that a row has in a JSON object.
const ROW_SYNTAX_BYTES: usize = 6;

/// The state of one multi-get.
pub(crate) struct MultiGet {
    keys: KeyList,
    /// The indexes of the keys whose reads have not been started. The last is read first.
    unread: Vec<usize>,
    /// The number of reads that have been started and have not finished.
    waiting: u16,
    pub level: ConsistencyLevel,
    format: RowFormat,
    found: Found,
    /// One failed read fails the entire request, because omitting a key from the response would mean that it has no
    /// value.
    error: Option<ApiError>,
    started_at: Instant,
}

/// What a multi-get does next.
pub(in crate::node::api) enum MultiGetStep {
    /// It waits for reads that have been started.
    Waiting,
    /// It starts further reads.
    NextWave,
    /// It writes its response.
    Complete,
}

/// The entries that a multi-get has read so far.
struct Found {
    /// The entries without their keys, in the order of their arrival.
    entries: Rows,
    /// For each key that has an entry, the index of that in `entries`.
    places: Vec<Option<usize>>,
}

impl MultiGet {
    pub(in crate::node::api) fn new(
        keys: KeyList,
        unread: Vec<usize>,
        level: ConsistencyLevel,
        format: RowFormat,
        started_at: Instant,
    ) -> MultiGet {
        let mut entries = Rows::default();
        entries.reserve(keys.len(), keys.len() * VALUE_BYTES_GUESS);
        let found = Found { entries, places: vec![None; keys.len()] };
        MultiGet { keys, unread, waiting: 0, level, format, found, error: None, started_at }
    }

    pub(in crate::node::api) fn step(&self) -> MultiGetStep {
        if self.waiting > 0 {
            MultiGetStep::Waiting
        } else if self.has_unread() {
            MultiGetStep::NextWave
        } else {
            MultiGetStep::Complete
        }
    }

    /// True if a further wave of reads must be started.
    pub(in crate::node::api) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Returns the number of reads that have been started and have not finished.
    pub(in crate::node::api) fn waiting(&self) -> u16 {
        self.waiting
    }

    /// Returns the memory that the keys and the entries take.
    pub(in crate::node::api) fn memory_bytes(&self) -> usize {
        // Each key has its end in `keys`, and an index in `unread` and in `Found::places`.
        let index_bytes = 2 * size_of::<usize>() + size_of::<Option<usize>>();
        let key_bytes = self.keys.byte_len() + self.keys.len() * index_bytes;
        key_bytes + self.entry_bytes()
    }

    /// Returns the part of [`MultiGet::memory_bytes`] that changes as reads finish.
    #[inline]
    pub(in crate::node::api) fn entry_bytes(&self) -> usize {
        self.found.entries.memory_bytes()
    }

    /// Reads keys until none is left, or `waiting_max` reads wait. The outcomes of those are delivered to
    /// `request_id`, with the index of the key as the part. After an error, the key that has failed is still unread.
    pub(in crate::node::api) fn start_wave(
        &mut self,
        coordinator: &mut Coordinator,
        core: &mut Core,
        options: ReadOptions,
        request_id: RequestId,
        waiting_max: usize,
    ) -> Result<(), Failure> {
        let prefetches = core.shards.is_worth_prefetching();
        let mut started = 0;
        while usize::from(self.waiting) < waiting_max
            && let Some(&at) = self.unread.last()
        {
            if prefetches && started % PREFETCH_KEYS_MAX == 0 {
                core.shards.prefetch(self.unread.iter().rev().map(|at| &self.keys[*at]));
            }
            let request_id = RequestId { part: at as u32, ..request_id };
            let read =
                coordinator.get(core, &self.keys[at], options, request_id, |entry| self.found.try_insert(at, entry));
            match read.transpose()? {
                Some(true) => {}
                Some(false) => self.fail(ApiError::TooManyValueBytes),
                None => self.waiting += 1,
            }
            self.unread.pop();
            started += 1;
        }
        Ok(())
    }

    /// Handles the result of a read that has waited.
    #[inline]
    pub(in crate::node::api) fn on_read(&mut self, at: usize, result: Result<Option<Entry<'_>>, Failure>) {
        self.waiting -= 1;
        match result {
            Ok(entry) => self.record(at, entry),
            Err(failure) => self.fail(failure.into()),
        }
    }

    /// Records the entry of the key at index `at`.
    #[inline]
    pub(in crate::node::api) fn record(&mut self, at: usize, entry: Option<Entry<'_>>) {
        if self.error.is_none() && !self.found.try_insert(at, entry) {
            self.fail(ApiError::TooManyValueBytes);
        }
    }

    /// Makes `error` the response, unless there is an earlier one. It is sent after the waiting reads have finished.
    #[cold]
    pub(in crate::node::api) fn fail(&mut self, error: ApiError) {
        self.error.get_or_insert(error);
        self.found.entries = Rows::default();
        self.unread.clear();
    }

    /// Writes the response after all reads have finished, and records the latency unless one has failed.
    pub(in crate::node::api) fn finish(&self, context: &mut Context<'_>, options: ResponseOptions) {
        let encoder = context.encoder;
        self.encode(encoder, context.out, options, encoder.now_ms);
        if self.error.is_none() {
            encoder.counters.add_read(ReadKind::MultiGet, context.core.now().since(self.started_at));
        }
    }

    /// Appends the response to `out`, after all reads have finished. It shows the values that are live at `time_ms`.
    pub(in crate::node::api) fn encode(
        &self,
        encoder: &Encoder,
        out: &mut ResponseBuffer,
        options: ResponseOptions,
        time_ms: u64,
    ) {
        if let Some(error) = &self.error {
            return encoder.error(out, options, error);
        }
        let found = &self.found;
        let writer = self.format.writer();
        let syntax_bytes = (self.keys.len() + 1) * ROW_SYNTAX_BYTES;
        let mut body = Vec::with_capacity(self.keys.byte_len() + found.entries.byte_len() + syntax_bytes);
        let mut rows = 0;
        for (at, key) in self.keys.iter().enumerate() {
            if let Some(entry) = found.get(at)
                && entry.is_live(time_ms)
            {
                (writer.row)(&mut body, Row { key, entry }, rows == 0);
                rows += 1;
            }
        }
        (writer.end)(&mut body, rows, false);
        encoder.answer(out, options.frame, Status::Ok, self.format.kind(), &[("Vary", b"Accept")], &body);
    }
}

impl Found {
    /// Copies the entry of the key at index `at`. Returns false if the values would exceed `MGET_BYTES_MAX`.
    #[inline]
    fn try_insert(&mut self, at: usize, entry: Option<Entry<'_>>) -> bool {
        let Some(entry) = entry else {
            return true;
        };
        let fits = self.entries.byte_len() + entry.value().map_or(0, <[u8]>::len) <= MGET_BYTES_MAX;
        if fits {
            self.places[at] = Some(self.entries.len());
            self.entries.push(Row { key: &[], entry });
        }
        fits
    }

    #[inline]
    fn get(&self, at: usize) -> Option<Entry<'_>> {
        Some(self.entries.get(self.places[at]?)?.entry)
    }
}
