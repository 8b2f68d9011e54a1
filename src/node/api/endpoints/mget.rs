//! Pure. `/mget`, the multi-get. The keys are read in waves, and the response is written
//! when the last read has finished.

use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::MGET_BYTES_MAX;
use crate::base::record::{OwnedEntry, Row};
use crate::http::server::status::Status;
use crate::node::api::response::encode::{Encoder, ResponseOptions};
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::{ALTERED_FIELD, RowFormat};
use crate::node::coordinator::outcome::Outcome;

/// The state of one multi-get.
pub(crate) struct MultiGet {
    /// The keys in byte order, without duplicates.
    pub keys: Vec<Vec<u8>>,
    /// The indexes of the keys whose reads have not been started. The last is read first.
    pub unread: Vec<usize>,
    pub level: ConsistencyLevel,
    format: RowFormat,
    /// The entries read so far, at the indexes of their keys. One failed read fails the entire request, because
    /// omitting a key from the response would mean that it has no value.
    found: Result<Vec<Option<OwnedEntry>>, ApiError>,
    /// The total length of the values in `found`.
    pub bytes: usize,
}

impl MultiGet {
    pub(in crate::node::api) fn new(
        keys: Vec<Vec<u8>>,
        unread: Vec<usize>,
        level: ConsistencyLevel,
        format: RowFormat,
    ) -> MultiGet {
        MultiGet { found: Ok(vec![None; keys.len()]), keys, unread, level, format, bytes: 0 }
    }

    /// Records the outcome of the read of the key at index `at`.
    pub(in crate::node::api) fn record(&mut self, at: usize, outcome: Outcome) {
        let Ok(found) = &mut self.found else {
            return;
        };
        self.bytes += outcome.value_bytes();
        let error = match outcome {
            Outcome::Found(entry) if self.bytes <= MGET_BYTES_MAX => {
                found[at] = entry;
                return;
            }
            Outcome::Failed(failure) => failure.into(),
            _ => ApiError::TooManyValueBytes,
        };
        self.found = Err(error);
        self.bytes = 0;
        self.unread.clear();
    }

    /// Appends the response to `out`, after all reads have finished. It shows the values that are live at `time_ms`.
    pub(in crate::node::api) fn encode(
        &self,
        encoder: &Encoder,
        out: &mut Vec<u8>,
        options: ResponseOptions,
        time_ms: u64,
    ) {
        let found = match &self.found {
            Ok(found) => found,
            Err(error) => return encoder.error(out, options, error),
        };
        let writer = self.format.writer();
        let mut body = Vec::new();
        let mut rows = 0;
        let mut binary_values = 0;
        for (key, entry) in self.keys.iter().zip(found) {
            if let Some(entry) = entry.as_ref().map(OwnedEntry::as_entry)
                && entry.is_live(time_ms)
            {
                (writer.row)(&mut body, Row { key, entry }, rows == 0);
                rows += 1;
                binary_values += u64::from(entry.has_binary_value());
            }
        }
        (writer.end)(&mut body, rows, false);
        let is_altered = binary_values > 0 && self.format.alters_binary_values();
        let altered = if is_altered { binary_values.to_string() } else { String::new() };
        let extra: [(&str, &[u8]); 2] = [("Vary", b"Accept"), (ALTERED_FIELD, altered.as_bytes())];
        let extra = &extra[..1 + usize::from(is_altered)];
        options.frame.answer(out, &encoder.date, Status::Ok, self.format.kind(), extra, &body);
    }
}
