//! Pure. The merge of one range scan: requests pages from its sources, merges them, and encodes their rows in key
//! order.
//!
//! A source is one shard of one node. A standalone node has one source for each shard. In a cluster, each slice is read
//! from R replicas: a node's sources cover the slices for which it was chosen, and the merge picks the newest version
//! of each key. The sources of a failed node end with the rows that they have returned, and other sources continue from
//! there. A key that the pages do not settle is read by itself ([`LiveMerge`]).
//!
//! A peer whose slices are all read on this node too sends only keys and versions.
//!
//! A scan holds at most two pages per source, the rows behind an unsettled key, and the caller's buffer. It is not a
//! snapshot: each row was current at some moment of the scan, and a key that is present throughout is never missed.

pub(crate) mod listing;

use self::listing::Listing;
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::{Partitioner, PlacementHash};
use crate::base::history::{PastView, Selection};
use crate::base::limits::{JOINED_PAGES_MAX, PUT_BODY_BYTES_MAX, SCAN_BUFFER_BYTES, SCAN_PAGE_BYTES, SCAN_PAGE_ROWS};
use crate::base::member::NodeId;
use crate::base::record::{Entry, RECEIPT_KEY_BYTE, Row};
use crate::base::scan::{Direction, Page, Projection, ScanRange};
use crate::base::slices::Slices;
use crate::base::version::Version;
use crate::cluster::live_merge::{Isolation, LiveMerge, Wanted};
use crate::cluster::merge::{InvalidPage, Step};
use crate::node::core::sources::{ScanSource, standalone_sources};

/// The length of a row in a response, until the first rows have shown it.
const ASSUMED_ROW_BYTES: usize = 1024;

/// The encoder for the rows of a response.
pub(crate) struct RowWriter {
    /// Appends one row. `first` is true for the first row of the response.
    pub row: fn(out: &mut Vec<u8>, row: Row<'_>, first: bool),
    /// Ends the response. The flag is true if a limit ended it, and more rows may follow.
    pub end: fn(out: &mut Vec<u8>, rows: u64, cut: bool),
    /// The maximum number of output bytes for one byte of a row.
    pub growth: usize,
    /// What the response shows of the values. No more than that is read.
    pub projection: Projection,
}

/// What a client wants to scan.
pub(crate) struct ScanQuery {
    /// The least key, inclusive. `None` is unbounded.
    pub from: Option<Box<[u8]>>,
    /// The greatest key, inclusive.
    pub to: Option<Box<[u8]>>,
    pub direction: Direction,
    /// The scan ends after this many rows, or when the caller's buffer is full.
    pub rows_max: Option<u64>,
    pub writer: &'static RowWriter,
    /// Present if the scan has a delimiter. A common prefix then counts as one row.
    pub listing: Option<Box<Listing>>,
    /// Values that end by this time count as expired, even if this node's clock has not reached it.
    pub expired_by_ms: u64,
}

/// The sources that a scan merges.
pub(crate) struct ScanSources {
    pub sources: Vec<ScanSource>,
    /// The most sources that cover any one key, normally R.
    pub replicas_per_key: u16,
}

/// The part of a scan that a failed node has left unread.
pub(crate) struct Remainder {
    pub slices: Slices,
    /// Everything up to this key has been read. `None` means that nothing has.
    pub after: Option<Box<[u8]>>,
}

/// A page to request from a source.
pub(crate) struct PageRequest {
    /// The number of the source, under which the page must be added.
    pub id: usize,
    pub source: ScanSource,
    pub range: ScanRange,
    pub rows_max: usize,
}

/// A source, with the state that the merge keeps for it.
struct Stream {
    source: ScanSource,
    is_abandoned: bool,
    /// The most rows that the next page is asked for.
    rows_max: usize,
    /// The rows that the last page had for each entry of the response. Only in a listing are they more than one.
    rows_per_entry: u64,
}

/// The merge of one scan.
pub(crate) struct ScanMerge {
    /// In the second pass of a listing, the range starts where that pass does.
    query: ScanQuery,
    /// Rows that have expired by this time are left out.
    now_ms: u64,
    streams: Vec<Stream>,
    /// The number of the first stream. Lower numbers belong to the first pass of a listing.
    first_id: usize,
    replicas_per_key: u16,
    merge: LiveMerge,
    rows_left: u64,
    rows_written: u64,
    /// The length of the response so far, if the scan has a limit and is no listing.
    bytes_written: usize,
    /// The bytes of rows that are worth fetching in one round trip. Each source of a peer is asked for its share.
    pub(super) wanted_bytes: usize,
    /// The key of the last row written, recorded only where a limit ends the response.
    last_key: Vec<u8>,
    /// The key at which the scan continues if a limit has ended the response.
    next_key: Option<Vec<u8>>,
    is_done: bool,
}

/// Why [`ScanMerge::write`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanProgress {
    /// A page or the row of an unsettled key must arrive first.
    Blocked,
    /// The buffer has reached the requested length.
    Full,
    /// The second pass of a listing begins. The caller must choose sources for [`ScanMerge::restart`].
    Restart,
    /// The response is complete.
    Done,
}

impl ScanQuery {
    /// Returns the hash of the key group that contains the whole range, if there is one.
    pub(super) fn group(&self, partitioner: Partitioner) -> Option<PlacementHash> {
        partitioner.hash_of_range(self.from.as_deref()?, self.to.as_deref()?)
    }
}

impl ScanSources {
    /// The sources of a standalone node: all of its shards, or that of `group`.
    pub(crate) fn standalone(shards: u16, group: Option<PlacementHash>) -> ScanSources {
        ScanSources { sources: standalone_sources(shards, group), replicas_per_key: 1 }
    }
}

impl ScanMerge {
    pub(crate) fn new(
        partitioner: Partitioner,
        mut query: ScanQuery,
        mut sources: ScanSources,
        now_ms: u64,
    ) -> ScanMerge {
        // Every scan ends below the receipts and the transaction records.
        let end = [RECEIPT_KEY_BYTE];
        if query.to.as_deref().is_none_or(|to| to > &end[..]) {
            query.to = Some(end.into());
        }
        if matches!((&query.from, &query.to), (Some(from), Some(to)) if from > to) {
            sources.sources.clear();
        }
        let mut scan = ScanMerge {
            now_ms,
            streams: Vec::new(),
            first_id: 0,
            replicas_per_key: sources.replicas_per_key,
            merge: LiveMerge::new(partitioner, query.direction, now_ms),
            rows_left: query.rows_max.unwrap_or(u64::MAX),
            rows_written: 0,
            bytes_written: 0,
            wanted_bytes: 0,
            last_key: Vec::new(),
            next_key: None,
            is_done: false,
            query,
        };
        scan.add_sources(sources.sources, None);
        scan
    }

    pub(crate) fn set_isolation(&mut self, isolation: Isolation) {
        self.merge.isolation = isolation;
    }

    /// Returns the time of a scan of the past.
    pub(crate) fn at(&self) -> Option<Version> {
        self.merge.isolation.at()
    }

    /// Takes the next unsettled key, which the caller must read for [`ScanMerge::add_read`].
    pub(crate) fn next_key_to_read(&mut self) -> Option<Box<[u8]>> {
        if self.is_done { None } else { self.merge.next_key_to_read() }
    }

    /// Adds the row of an unsettled key. Returns false if the response no longer needs it.
    pub(crate) fn add_read(&mut self, key: &[u8], entry: Option<Entry<'_>>) -> bool {
        !self.is_done && self.merge.add_read(key, entry, self.query.writer.projection)
    }

    /// True if the client has set a limit on the number of rows.
    pub(crate) fn is_limited(&self) -> bool {
        self.query.rows_max.is_some()
    }

    /// Returns the next page to request.
    pub(crate) fn next_page_request(&mut self) -> Option<PageRequest> {
        if self.is_done {
            return None;
        }
        let (at, after) = self.merge.next_page_request()?;
        let stream = &self.streams[at];
        let query = &self.query;
        let past = self.at().map(|at| PastView { at, selection: Selection::State });
        let ignores_rows = query.listing.as_deref().is_some_and(Listing::ignores_rows);
        let leaves_out_values = !self.merge.has_values(at);
        let range = ScanRange {
            from: query.from.clone(),
            after: query.seek_from(after.as_deref()).or(after),
            to: query.to.clone(),
            with_tombstones: true,
            slices: stream.source.slices.clone(),
            direction: query.direction,
            past,
            live_at_ms: past.is_none().then_some(self.now_ms),
            marks_promises: self.merge.isolation == Isolation::Majority && !bugs::is_active(Bug::ScanIgnoresPromise),
            projection: match query.writer.projection {
                Projection::Values if ignores_rows || leaves_out_values => Projection::Keys,
                projection => projection,
            },
            ..ScanRange::default()
        };
        let id = self.first_id + at;
        Some(PageRequest {
            id,
            range,
            source: stream.source.clone(),
            rows_max: self.page_rows(stream, leaves_out_values),
        })
    }

    /// The slices that are read from a node, where `None` is this node.
    pub(crate) fn slices_read_from(&self, node: Option<NodeId>) -> Slices {
        let mut read = Slices::NONE;
        for stream in &self.streams {
            if stream.source.node == node && !stream.is_abandoned {
                read.union(slices_of(&stream.source));
            }
        }
        read
    }

    /// True if no more pages are expected from a source.
    pub(crate) fn has_ended(&self, id: usize) -> bool {
        let at = id.checked_sub(self.first_id);
        at.is_none_or(|at| self.merge.pages().has_ended(at))
    }

    /// Abandons all sources of a peer, or of this node for `None`, and returns what other replicas must read in its
    /// place. Returns `None` if the node has already returned everything.
    pub(crate) fn abandon_node(&mut self, node: Option<NodeId>) -> Option<Remainder> {
        let slices = self.slices_read_from(node);
        let after = self.abandon(|source| source.node == node)?;
        Some(Remainder { slices, after })
    }

    /// Abandons the selected sources, and returns the position of the slowest. If all of them have ended, it does
    /// nothing and returns `None`.
    fn abandon(&mut self, is_selected: impl Fn(&ScanSource) -> bool) -> Option<Option<Box<[u8]>>> {
        let pages = self.merge.pages();
        let direction = self.query.direction;
        let selected = (0..self.streams.len()).filter(|at| is_selected(&self.streams[*at].source));
        let selected: Vec<usize> = selected.collect();
        let unfinished = selected.iter().filter(|at| !pages.has_ended(**at));
        let positions = unfinished.map(|at| pages.examined(*at));
        let slowest = positions.min_by(|one, other| direction.order_positions(*one, *other))?;
        let slowest = slowest.map(Box::from);
        for at in selected {
            self.streams[at].is_abandoned = true;
            self.merge.abandon(at);
        }
        Some(slowest)
    }

    /// Abandons all sources, and continues with the given ones from the position of the slowest.
    pub(crate) fn replace_sources(&mut self, sources: ScanSources) {
        if let Some(after) = self.abandon(|_| true) {
            self.replicas_per_key = sources.replicas_per_key;
            self.add_sources(sources.sources, after.as_deref());
        }
    }

    /// Discards all sources and their pages, and begins the second pass of a listing with the given sources.
    pub(crate) fn restart(&mut self, sources: ScanSources) {
        self.first_id += self.streams.len();
        self.streams.clear();
        self.merge.clear();
        self.replicas_per_key = sources.replicas_per_key;
        self.add_sources(sources.sources, None);
    }

    /// Adds sources that continue after the given key.
    pub(crate) fn add_sources(&mut self, mut sources: Vec<ScanSource>, after: Option<&[u8]>) {
        // Of two equal rows the merge takes that of the first stream, and only a local one is sure to have its value.
        sources.sort_by_key(|source| source.node.is_some());
        let local_slices =
            sources.first().filter(|source| source.node.is_none()).map(|source| slices_of(source).clone());
        let local_slices = local_slices.filter(|_| self.query.writer.projection == Projection::Values);
        // The values of a peer need not cross the network if local sources read all of its keys.
        let has_values = |source: &ScanSource| {
            source.node.is_none() || !local_slices.as_ref().is_some_and(|local| local.includes(slices_of(source)))
        };
        self.merge.extend(sources.iter().map(has_values), self.replicas_per_key, after);
        for source in sources {
            let rows_max = match self.query.listing {
                Some(_) => listing::rows_per_seek(&source),
                None => JOINED_PAGES_MAX * SCAN_PAGE_ROWS,
            };
            self.streams.push(Stream { source, is_abandoned: false, rows_max, rows_per_entry: 1 });
        }
    }

    /// The number of rows to request for one page. With a limit, a row of the response is in a given one of S sources
    /// with probability R / S. Requesting three standard deviations more than that share makes a second page rare, and
    /// a short scan over many shards does not read 256 rows from each. One additional row shows whether any follow the
    /// last. Pages grow with the number of keys so far that have turned out to be dead.
    fn page_rows(&self, stream: &Stream, leaves_out_values: bool) -> usize {
        let source_count = self.streams.len() as f64;
        let probability = (f64::from(self.replicas_per_key) / source_count).min(1.0);
        let rows = if leaves_out_values { self.rows_that_fit() } else { self.rows_left };
        let share =
            rows.saturating_mul(stream.rows_per_entry).saturating_add(self.merge.dead_keys()) as f64 * probability;
        let guess = share + 3.0 * (share * (1.0 - probability)).sqrt() + 1.0;
        let bytes = if stream.source.node.is_some() { self.wanted_bytes as f64 * probability } else { 0.0 };
        let pages = (bytes as usize).div_ceil(SCAN_PAGE_BYTES).clamp(1, JOINED_PAGES_MAX);
        (guess.ceil() as usize).clamp(1, stream.rows_max.min(pages * SCAN_PAGE_ROWS))
    }

    /// Estimates the rows that the response will still take. A page without values would otherwise have many more rows
    /// than fit into the buffer of a scan with a limit.
    fn rows_that_fit(&self) -> u64 {
        if !self.is_limited() {
            return self.rows_left;
        }
        let row_bytes = self.bytes_written.checked_div(self.rows_written as usize).filter(|bytes| *bytes > 0);
        let bytes_left = SCAN_BUFFER_BYTES.saturating_sub(self.bytes_written);
        self.rows_left.min((bytes_left / row_bytes.unwrap_or(ASSUMED_ROW_BYTES)) as u64)
    }

    /// The bytes that arrive if each source sends as many joined pages as it may.
    pub(super) fn joined_bytes_max(&self) -> usize {
        self.streams.len() * JOINED_PAGES_MAX * SCAN_PAGE_BYTES
    }

    /// Adds a page that was requested. Fails if its rows are out of order or out of range, so that its source cannot be
    /// trusted.
    pub(crate) fn add(&mut self, id: usize, page: Page) -> Result<(), InvalidPage> {
        let at = id.checked_sub(self.first_id).filter(|at| *at < self.streams.len()).ok_or(InvalidPage)?;
        let rows = &page.rows;
        let within = |row: Row<'_>| {
            self.query.from.as_deref().is_none_or(|from| row.key >= from)
                && self.query.to.as_deref().is_none_or(|to| row.key <= to)
        };
        // The merge checks the order, so it is enough to check the first and the last row.
        if !rows.get(0).is_none_or(within) || !rows.last().is_none_or(within) {
            return Err(InvalidPage);
        }
        if let Some(listing) = &self.query.listing {
            listing.size_next_page(&mut self.streams[at], rows, self.now_ms);
        }
        let lacks_size = |row: Row<'_>| row.entry.projected_size().is_none() && !row.entry.is_deletion();
        if self.query.writer.projection == Projection::Sizes && rows.iter().any(lacks_size) {
            return Err(InvalidPage);
        }
        self.merge.add(at, page)
    }

    /// Appends the rows that are available, until `out` holds `bytes_max` bytes. A scan with a limit then ends.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> ScanProgress {
        if self.query.listing.is_some() {
            return self.write_listing(out, bytes_max);
        }
        let is_limited = self.is_limited();
        let streams = &self.streams;
        let covers = |at: usize, hash| covers(&streams[at].source, hash);
        while self.rows_left > 0 {
            let row = match self.merge.next(covers, Wanted { rows: self.rows_left, skipped_prefix: None }) {
                Step::Next(row) => row,
                Step::Blocked => return ScanProgress::Blocked,
                Step::Done => return self.end(out, None),
            };
            (self.query.writer.row)(out, row, self.rows_written == 0);
            self.rows_written += 1;
            self.bytes_written = out.len();
            self.rows_left -= 1;
            let is_full = out.len() >= bytes_max;
            if self.rows_left == 0 || is_full && is_limited {
                self.rows_left = 0;
                self.last_key = row.key.to_vec();
            } else if is_full {
                return ScanProgress::Full;
            }
        }
        self.end_at_limit(out)
    }

    /// Ends a response that has reached its limit, once the key is known at which the next page begins.
    fn end_at_limit(&mut self, out: &mut Vec<u8>) -> ScanProgress {
        if self.query.direction == Direction::Forward {
            // Appending a zero byte gives the smallest key that is greater than the last.
            let has_more = !self.merge.is_exhausted();
            return self.end(out, has_more.then(|| [&self.last_key[..], b"\0"].concat()));
        }
        // No short key directly precedes the last one, so the next page begins at a key that a source has named.
        let next_key = match self.merge.next_key() {
            Step::Next(key) => Some(key),
            Step::Done => None,
            Step::Blocked => match self.merge.pages().current_key() {
                Some(key) if *key < *self.last_key => Some(key.to_vec()),
                _ => return ScanProgress::Blocked,
            },
        };
        self.end(out, next_key)
    }

    fn end(&mut self, out: &mut Vec<u8>, next_key: Option<Vec<u8>>) -> ScanProgress {
        let listing = self.query.listing.as_mut();
        let rows = listing.map_or(self.rows_written, |listing| listing.flush(out));
        (self.query.writer.end)(out, rows, next_key.is_some());
        self.next_key = next_key;
        self.is_done = true;
        ScanProgress::Done
    }

    /// The bytes of the pages that are buffered in the merge, and of the rows that a listing has deferred.
    pub(crate) fn held_bytes(&self) -> usize {
        let listing = self.query.listing.as_deref();
        self.merge.held_bytes() + listing.map_or(0, Listing::held_bytes)
    }

    /// Estimates the bytes that will follow the `written` ones, assuming that a scan with a limit reaches it unless
    /// all its pages have arrived.
    pub(crate) fn expected_bytes(&self, written: usize) -> usize {
        if !self.is_limited() || self.rows_written == 0 || self.merge.pages().has_all_pages() {
            return self.held_bytes();
        }
        (written as u64).div_ceil(self.rows_written).saturating_mul(self.rows_left) as usize
    }

    /// An upper bound for the bytes that the next [`ScanMerge::write`] appends.
    pub(crate) fn write_bytes_max(&self, bytes_max: usize) -> usize {
        (self.query.writer.growth * self.held_bytes()).min(bytes_max + PUT_BODY_BYTES_MAX)
    }

    /// The number of rows written so far, without the prefixes of a listing.
    pub(crate) fn rows_written(&self) -> u64 {
        self.query.listing.as_ref().map_or(self.rows_written, |listing| listing.rows_written)
    }

    /// The key, inclusive, at which the scan continues if a limit has ended the response.
    pub(crate) fn next_key(&self) -> Option<&[u8]> {
        self.next_key.as_deref()
    }
}

/// True if a source reads the keys with this hash.
fn covers(source: &ScanSource, hash: PlacementHash) -> bool {
    hash.shard(source.shards) == source.shard && slices_of(source).contains(hash.slice())
}

fn slices_of(source: &ScanSource) -> &Slices {
    source.slices.as_deref().unwrap_or(&Slices::ALL)
}

#[cfg(test)]
mod tests;
