//! `/mget`, the multi-get. The keys are read in waves, and the response is written when the last read has finished.

use super::call::{Call, Progress};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::MGET_BYTES_MAX;
use crate::base::prefetch::PREFETCH_KEYS_MAX;
use crate::base::record::{Entry, Row};
use crate::base::rows::Rows;
use crate::base::time::Instant;
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::conn::read_hold::ReadHold;
use crate::node::api::request::key_list::KeyList;
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::{Encoder, ResponseOptions};
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::RowFormat;
use crate::node::coordinator::read::ReadOptions;
use crate::node::core::admission::Denied;
use crate::node::messages::address::RequestId;
use crate::node::shared::counters::{Metric, ReadKind};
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
    pub waiting: u16,
    level: ConsistencyLevel,
    format: RowFormat,
    found: Found,
    /// One failed read fails the entire request, because omitting a key from the response would mean that it has no
    /// value.
    error: Option<ApiError>,
    started_at: Instant,
}

/// The entries that a multi-get has read so far.
struct Found {
    /// The entries without their keys, in the order of their arrival.
    entries: Rows,
    /// For each key that has an entry, the index of that in `entries`.
    places: Vec<Option<usize>>,
}

impl MultiGet {
    pub(super) fn new(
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

    /// Starts the first wave of reads.
    pub(super) fn start(
        context: &mut Context<'_>,
        call: Call,
        read_hold: &mut ReadHold,
        keys: KeyList,
        level: ConsistencyLevel,
        format: RowFormat,
    ) -> Result<MultiGet, Denied> {
        // The reads of one wave travel together in any order.
        let order = if keys.len() <= context.coordinator.waiting_reads.wave_max() {
            (0..keys.len()).collect()
        } else {
            context.core.replicas().read_order(&context.core.shards, keys.len(), |at| &keys[at])
        };
        context.encoder.counters.count(Metric::Mgets);
        let mut mget = MultiGet::new(keys, order, level, format, context.now);
        mget.start_wave(context, call, read_hold)?;
        Ok(mget)
    }

    /// Starts the next wave once the last has finished, and writes the response after all.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, call: Call, read_hold: &mut ReadHold) -> Progress {
        while self.waiting == 0 && self.has_unread() && !read_hold.is_queued() {
            if let Err(denied) = self.start_wave(context, call, read_hold) {
                self.fail(denied.into());
            }
        }
        if self.waiting > 0 || self.has_unread() {
            return Progress::Waiting;
        }
        let encoder = context.encoder;
        self.encode(encoder, context.out, call.options, encoder.now_ms);
        if self.error.is_none() {
            encoder.counters.add_read(ReadKind::MultiGet, context.core.now().since(self.started_at));
        }
        Progress::Done
    }

    /// True if a further wave of reads must be started.
    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Returns the memory that the keys and the entries take.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        // Each key has its end in `keys`, and an index in `unread` and in `Found::places`.
        let index_bytes = 2 * size_of::<usize>() + size_of::<Option<usize>>();
        let key_bytes = self.keys.byte_len() + self.keys.len() * index_bytes;
        key_bytes + self.found.entries.memory_bytes()
    }

    /// Reads keys until none is left, or as many reads wait as a wave may have. The outcomes of those have the index of
    /// the key as their part. A key that finds no room stays unread until the connection has its turn.
    fn start_wave(&mut self, context: &mut Context<'_>, call: Call, read_hold: &mut ReadHold) -> Result<(), Denied> {
        let needed = context.core.admission().read_quorum(self.level)?;
        let required = ReadOptions {
            is_memory_only: call.is_memory_only,
            is_one_of_many: true,
            ..ReadOptions::any_version(needed)
        };
        // A wave usually leaves room for other reads. After a hold it takes all that is free, or the multi-get would
        // have to queue again for each key.
        let reads = &context.coordinator.waiting_reads;
        let waiting_max = if read_hold.has_had_turn() { reads.free().max(1) } else { reads.wave_max() };
        let prefetches = context.core.shards.is_worth_prefetching();
        let mut started = 0;
        while usize::from(self.waiting) < waiting_max
            && let Some(&at) = self.unread.last()
        {
            if prefetches && started % PREFETCH_KEYS_MAX == 0 {
                context.core.shards.prefetch(self.unread.iter().rev().map(|at| &self.keys[*at]));
            }
            let request_id = RequestId { part: at as u32, ..call.id };
            let insert = |entry: Option<Entry<'_>>| self.found.try_insert(at, entry);
            match context.coordinator.get(context.core, &self.keys[at], required, request_id, insert) {
                Some(Ok(true)) => {}
                Some(Ok(false)) => self.fail(ApiError::TooManyValueBytes),
                Some(Err(failure)) if read_hold.try_hold(context, call.id.token, failure) => break,
                Some(Err(failure)) => self.fail(failure.into()),
                None => self.waiting += 1,
            }
            self.unread.pop();
            started += 1;
        }
        context.coordinator.send_multi_read(context.core, context.core.shards.rt.core());
        context.encoder.counters.add(Metric::MgetKeys, started as u64);
        Ok(())
    }

    /// Handles the result of a read that has waited.
    #[inline]
    pub(super) fn on_read(&mut self, part: u32, result: Result<Option<Entry<'_>>, Failure>) {
        self.waiting -= 1;
        match result {
            Ok(entry) => self.record(part as usize, entry),
            Err(failure) => self.fail(failure.into()),
        }
    }

    /// Records the entry of the key at index `at`.
    #[inline]
    pub(super) fn record(&mut self, at: usize, entry: Option<Entry<'_>>) {
        if self.error.is_none() && !self.found.try_insert(at, entry) {
            self.fail(ApiError::TooManyValueBytes);
        }
    }

    /// Makes `error` the response, unless there is an earlier one. It is sent after the waiting reads have finished.
    #[cold]
    pub(super) fn fail(&mut self, error: ApiError) {
        self.error.get_or_insert(error);
        self.found.entries = Rows::default();
        self.unread.clear();
    }

    /// Appends the response to `out`, after all reads have finished. It shows the values that are live at `time_ms`.
    pub(super) fn encode(&self, encoder: &Encoder, out: &mut ResponseBuffer, options: ResponseOptions, time_ms: u64) {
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
