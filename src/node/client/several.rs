//! Pure. `/mget`, the multi-get. Each key is read separately, and the response is written when the last read has
//! finished.

use super::encode::{Encoder, Form};
use super::refusal::Refusal;
use super::rows::Shown;
use crate::base::limits::MGET_BYTES_MAX;
use crate::base::record::{OwnedEntry, Row};
use crate::http::status::Status;
use crate::node::router::outcome::Outcome;

/// The state of one multi-get.
pub(crate) struct Several {
    /// The keys in byte order, without duplicates.
    pub keys: Vec<Vec<u8>>,
    shown: Shown,
    /// The entries read so far, at the indexes of their keys. One failed read fails the entire request, because
    /// omitting a key from the response would mean that it has no value.
    found: Result<Vec<Option<OwnedEntry>>, Refusal>,
    /// The total length of the values in `found`.
    pub bytes: usize,
}

impl Several {
    pub(super) fn new(keys: Vec<Vec<u8>>, shown: Shown) -> Several {
        Several {
            found: Ok(vec![None; keys.len()]),
            keys,
            shown,
            bytes: 0,
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.found.is_err()
    }

    /// Records the outcome of the read of the key at index `at`.
    pub(super) fn take(&mut self, at: usize, outcome: Outcome) {
        let Ok(found) = &mut self.found else {
            return;
        };
        self.bytes += outcome.value_bytes();
        let refusal = match outcome {
            Outcome::Found(entry) if self.bytes <= MGET_BYTES_MAX => {
                found[at] = entry;
                return;
            }
            Outcome::Failed(failure) => failure.into(),
            _ => Refusal::TooManyKeys,
        };
        (self.found, self.bytes) = (Err(refusal), 0);
    }

    /// Appends the response to `out`, after all reads have finished.
    pub(super) fn answer(&self, encoder: &Encoder, out: &mut Vec<u8>, form: Form) {
        let found = match &self.found {
            Ok(found) => found,
            Err(refusal) => return encoder.refused(out, form, refusal),
        };
        let (writer, mut body, mut rows) = (self.shown.writer(), Vec::new(), 0);
        for (key, entry) in self.keys.iter().zip(found) {
            if let Some(entry) = entry.as_ref().map(OwnedEntry::as_entry)
                && entry.is_live(encoder.now_ms)
            {
                (writer.row)(&mut body, Row { key, entry }, rows == 0);
                rows += 1;
            }
        }
        (writer.end)(&mut body, rows, false);
        form.frame.answer(
            out,
            &encoder.date,
            Status::Ok,
            self.shown.kind(),
            &[],
            &body,
        );
    }
}
