//! Replaces the references in a page of a scan with their values, which are read together once the page is complete.

use std::rc::Rc;

use crate::base::hash::KeyHash;
use crate::base::record::{Entry, Row, State};
use crate::base::rows::Rows;
use crate::base::scan::Page;
use crate::store::format::blob::with_value;
use crate::store::table::blobs::{Blob, BlobReader};
use crate::store::{ReadError, Store};

/// The rows of a page that still hold references.
#[derive(Default)]
pub(super) struct PageBlobs {
    /// The indexes of these rows in the page.
    rows: Vec<usize>,
    blobs: Vec<Blob>,
    /// The total length of their values.
    pub(super) bytes: usize,
}

impl PageBlobs {
    pub(super) fn push(&mut self, row: usize, blob: Blob) {
        self.bytes += blob.value_bytes();
        self.rows.push(row);
        self.blobs.push(blob);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

/// Returns true if the value of an entry from [`Store::scan_without_blobs`] may have been left out.
pub(crate) fn may_lack_value(entry: &Entry<'_>) -> bool {
    matches!(entry.metadata().1, State::Live { value: [], .. })
}

impl Store {
    /// Completes rows from [`Store::scan_without_blobs`] with their values. A row that has been overwritten since is
    /// replaced by the newer one, and a row that has been removed is left out.
    ///
    /// The page ends early when it reaches `bytes_max`, and before an unreadable value. If no row precedes that value,
    /// the result is an error whose `upto` is the key of the value.
    pub(crate) async fn add_values(&self, page: Page, bytes_max: usize) -> Result<Page, ReadError> {
        let mut rows = Rows::default();
        let ending_early = |rows: Rows| Page {
            resume: rows.last().map(|last| last.key.into()),
            rows,
            omits_dead_rows: page.omits_dead_rows,
        };
        for row @ Row { key, entry } in page.rows.iter() {
            if !rows.is_empty() && rows.byte_len() >= bytes_max {
                return Ok(ending_early(rows));
            }
            if !may_lack_value(&entry) {
                rows.push(row);
                continue;
            }
            match self.get_from_disk(key, KeyHash::of(key)).await {
                Ok(Some(found)) if found.version >= entry.version => {
                    let entry = found.as_entry();
                    rows.push(Row { key, entry });
                }
                Ok(_) => {}
                Err(_) if !rows.is_empty() => return Ok(ending_early(rows)),
                Err(error) => {
                    let upto = Some(key.into());
                    return Err(ReadError { upto, ..error });
                }
            }
        }
        Ok(Page { rows, ..page })
    }

    /// Reads the values of a page. A background scan returns the rows before an unreadable value, and meets that value
    /// again at the start of its next page.
    pub(super) async fn read_page_blobs(
        &self,
        page: &mut Page,
        blobs: PageBlobs,
        is_background: bool,
    ) -> Result<(), ReadError> {
        let cache = (!is_background).then(|| Rc::clone(self.shared.cache()));
        let mut reader = BlobReader::new(blobs.blobs, cache);
        let mut references = blobs.rows.into_iter().peekable();
        let mut rows = Rows::default();
        rows.reserve(page.rows.len(), page.rows.byte_len() + blobs.bytes);
        for (at, row) in page.rows.iter().enumerate() {
            if references.next_if_eq(&at).is_none() {
                rows.push(row);
                continue;
            }
            match reader.next().await {
                Ok(value) => {
                    let entry = with_value(row.entry, &value);
                    rows.push(Row { entry, ..row });
                }
                Err(_) if is_background && at > 0 => {
                    page.resume = rows.last().map(|last| last.key.into());
                    break;
                }
                Err(error) => {
                    return Err(ReadError {
                        upto: is_background.then(|| row.key.into()),
                        ..self.on_read_error(error).for_key(row.key)
                    });
                }
            }
        }
        page.rows = rows;
        Ok(())
    }
}
