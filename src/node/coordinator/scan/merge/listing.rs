//! Pure. A listing: a scan with a delimiter, which reports all keys with a common prefix as one entry.
//!
//! ```text
//!  prefix a/, delimiter /     a/b/1  a/b/2  a/b/3 ..  a/x    a/y/1 ..
//!                             a/b/   └─── skipped ──┘ a/x    a/y/
//! ```
//!
//! A common prefix is reported when the merge yields a live key with it, so the rules for replicas, tombstones and
//! expiry are those of any scan. The remaining keys of that prefix are skipped: buffered rows are discarded, and the
//! next page of each source starts beyond the prefix. The sources get ordinary page requests.
//!
//! The JSON form has all prefixes before the first row, so the rows wait in a buffer. If that buffer fills up, a second
//! pass over the rest of the range reads the rows that did not fit.

use super::{RowWriter, ScanMerge, ScanProgress, ScanQuery, Stream, covers};
use crate::base::limits::{LISTING_ROWS_PER_ENTRY, LISTING_ROWS_PER_PEER_ENTRY, SCAN_PAGE_ROWS};
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::scan::Direction;
use crate::cluster::live_merge::Wanted;
use crate::cluster::merge::Step;
use crate::node::core::sources::ScanSource;

/// The rule by which a listing groups keys.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Delimiter {
    /// The delimiter itself, which is not empty.
    pub bytes: Box<[u8]>,
    /// The length of the scan's `prefix`, within which the delimiter does not count.
    pub prefix_len: usize,
}

/// The encoder for the common prefixes of a response.
pub(crate) struct PrefixWriter {
    /// Appends one prefix. `first` is true for the first prefix of the response.
    pub prefix: fn(out: &mut Vec<u8>, prefix: &[u8], first: bool),
    /// Ends the prefixes, in a format that has all of them before the first row.
    pub end: Option<fn(out: &mut Vec<u8>, prefixes: u64)>,
}

/// The state that a listing has in addition to that of a scan.
pub(crate) struct Listing {
    delimiter: Delimiter,
    writer: &'static PrefixWriter,
    pass: Pass,
    /// The common prefix whose keys are being skipped.
    skipped: Option<Box<[u8]>>,
    /// The encoded rows that wait for the end of the prefixes.
    deferred: Vec<u8>,
    /// The key of the first row that did not fit into `deferred`. The second pass begins there.
    overflow: Option<Box<[u8]>>,
    prefixes_written: u64,
    pub(super) rows_written: u64,
}

/// What the current pass over the range writes to the response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Prefixes and rows, in key order.
    Both,
    /// Only prefixes. Rows are deferred.
    Prefixes,
    /// Only rows.
    Rows,
}

impl Delimiter {
    /// Returns the key up to and including its first delimiter, if it has one.
    fn common_prefix<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let at = memchr::memmem::find(key.get(self.prefix_len..)?, &self.bytes)?;
        Some(&key[..self.prefix_len + at + self.bytes.len()])
    }
}

impl Listing {
    pub(crate) fn new(delimiter: Delimiter, writer: &'static PrefixWriter) -> Listing {
        Listing {
            delimiter,
            writer,
            pass: writer.end.map_or(Pass::Both, |_| Pass::Prefixes),
            skipped: None,
            deferred: Vec::new(),
            overflow: None,
            prefixes_written: 0,
            rows_written: 0,
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.deferred.len()
    }

    /// True while the rows are left to the second pass, so that their values need not be read.
    pub(super) fn ignores_rows(&self) -> bool {
        self.overflow.is_some()
    }

    /// Sets the length of the page that follows `page` in its stream. A source whose page held few entries gets a short
    /// page next, so the rows that are read stay proportional to the answer. Dead rows count as entries, because no
    /// seek passes them.
    pub(super) fn size_next_page(&self, stream: &mut Stream, page: &Rows, now_ms: u64) {
        let mut previous = None;
        let mut entries = 0;
        for row in page.iter() {
            let prefix = self.delimiter.common_prefix(row.key);
            let is_repeated = prefix.is_some() && prefix == previous && row.entry.is_live(now_ms);
            entries += usize::from(!is_repeated);
            previous = prefix;
        }
        let entries = entries.max(1);
        stream.rows_max = (entries * rows_per_seek(&stream.source)).min(SCAN_PAGE_ROWS);
        stream.rows_per_entry = (page.len() / entries).max(1) as u64;
    }

    fn skips(&self, key: &[u8]) -> bool {
        (self.skipped.as_deref()).is_some_and(|prefix| key.starts_with(prefix))
    }

    /// Writes a live row, or its common prefix, if it belongs to the current pass. At most about `bytes_max` bytes of
    /// rows are deferred.
    fn add(&mut self, out: &mut Vec<u8>, row: Row<'_>, writer: &RowWriter, bytes_max: usize) {
        self.skipped = self.delimiter.common_prefix(row.key).map(Box::from);
        let out = match (&self.skipped, self.pass) {
            (Some(_), Pass::Rows) => return,
            (Some(prefix), _) => {
                (self.writer.prefix)(out, prefix, self.prefixes_written == 0);
                self.prefixes_written += 1;
                return;
            }
            (None, Pass::Prefixes) if self.ignores_rows() || self.deferred.len() >= bytes_max => {
                self.overflow.get_or_insert_with(|| row.key.into());
                return;
            }
            (None, Pass::Prefixes) => &mut self.deferred,
            (None, Pass::Both | Pass::Rows) => out,
        };
        (writer.row)(out, row, self.rows_written == 0);
        self.rows_written += 1;
    }

    /// Ends the prefixes, and appends the deferred rows. Returns the count that the end of the response needs.
    pub(super) fn flush(&mut self, out: &mut Vec<u8>) -> u64 {
        let Some(end) = self.writer.end else {
            return self.prefixes_written + self.rows_written;
        };
        if std::mem::replace(&mut self.pass, Pass::Rows) == Pass::Prefixes {
            end(out, self.prefixes_written);
            out.extend(std::mem::take(&mut self.deferred));
        }
        self.rows_written
    }
}

/// Returns the number of rows that a source reads in the time of a seek.
pub(super) fn rows_per_seek(source: &ScanSource) -> usize {
    if source.node.is_some() { LISTING_ROWS_PER_PEER_ENTRY } else { LISTING_ROWS_PER_ENTRY }
}

/// Returns the position, exclusive, at which a scan has passed all keys with `prefix`.
fn position_beyond(prefix: &[u8], direction: Direction) -> Vec<u8> {
    match direction {
        // Keys are UTF-8, in which the byte 0xff never occurs.
        Direction::Forward => [prefix, b"\xff"].concat(),
        Direction::Reverse => prefix.to_vec(),
    }
}

impl ScanQuery {
    /// Returns the key beyond which a page starts instead of `after`, if `after` has not passed the skipped prefix.
    pub(super) fn seek_from(&self, after: Option<&[u8]>) -> Option<Box<[u8]>> {
        let prefix = self.listing.as_ref()?.skipped.as_deref()?;
        let beyond = position_beyond(prefix, self.direction);
        let last = match self.direction {
            Direction::Forward => self.to.as_deref(),
            Direction::Reverse => self.from.as_deref(),
        };
        let is_before = |one: &[u8], other: &[u8]| self.direction.order(one, other).is_lt();
        let target = last.filter(|last| is_before(last, &beyond));
        let target = target.unwrap_or(&beyond);
        is_before(after?, target).then(|| target.into())
    }
}

impl ScanMerge {
    /// [`ScanMerge::write`] for a listing.
    pub(super) fn write_listing(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> ScanProgress {
        let is_limited = self.is_limited();
        let streams = &self.streams;
        let covers = |at: usize, hash| covers(&streams[at].source, hash);
        let listing = self.query.listing.as_mut().expect("checked by the caller");
        if let Some(key) = listing.overflow.take_if(|_| listing.pass == Pass::Rows) {
            listing.skipped = None;
            match self.query.direction {
                Direction::Forward => self.query.from = Some(key),
                Direction::Reverse => self.query.to = Some(key),
            }
            return ScanProgress::Restart;
        }
        while self.rows_left > 0 {
            let wanted = Wanted { rows: self.rows_left, skipped_prefix: listing.skipped.as_deref() };
            let row = match self.merge.next(covers, wanted) {
                Step::Next(row) if listing.skips(row.key) => continue,
                Step::Next(row) => row,
                Step::Blocked => break,
                Step::Done if listing.ignores_rows() => {
                    listing.flush(out);
                    return ScanProgress::Full;
                }
                Step::Done => return self.end(out, None),
            };
            listing.add(out, row, self.query.writer, bytes_max);
            self.rows_left -= 1;
            if self.rows_left == 0 || is_limited && out.len() + listing.held_bytes() >= bytes_max {
                self.rows_left = 0;
                self.last_key = match &listing.skipped {
                    Some(prefix) => position_beyond(prefix, self.query.direction),
                    None => row.key.to_vec(),
                };
            } else if out.len() >= bytes_max {
                return ScanProgress::Full;
            }
        }
        if let Some(prefix) = &listing.skipped {
            self.merge.skip_prefix(prefix);
        }
        match self.rows_left {
            0 => self.end_at_limit(out),
            _ => ScanProgress::Blocked,
        }
    }
}

#[cfg(test)]
mod tests;
