//! Pure. The merge of one range scan: requests pages from its sources, merges them, and encodes their rows in key
//! order.
//!
//! A source is one shard of one node. A standalone node has one source for each shard. In a cluster, each slice is read
//! from R replicas: a node's sources cover the slices for which it was chosen, tombstones included, and the merge picks
//! the newest version of each key. The sources of a failed node end with the rows that they have returned, and other
//! sources continue from there.
//!
//! A scan holds at most two pages per source, plus the caller's buffer. It is not a snapshot: each row was current at
//! some moment of the scan, and a key that is present throughout is never missed.

use crate::base::limits::{PUT_BODY_BYTES_MAX, SCAN_PAGE_ROWS};
use crate::base::member::NodeId;
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::slices::Slices;
use crate::cluster::merge::{InvalidPage, Merge, Next};
use crate::node::sources::{ScanSource, standalone_sources};
use crate::store::ScanRange;

/// The encoder for the rows of a response.
pub(crate) struct RowWriter {
    /// Appends one row. `first` is true for the first row of the response.
    pub row: fn(out: &mut Vec<u8>, row: Row<'_>, first: bool),
    /// Ends the response. The flag is true if a limit ended it, and more rows may follow.
    pub end: fn(out: &mut Vec<u8>, rows: u64, cut: bool),
    /// The maximum number of output bytes for one byte of a row.
    pub growth: usize,
}

/// The sources that a scan merges.
pub(crate) struct ScanSources {
    pub source_count: Vec<ScanSource>,
    /// The number of sources that cover each key, normally R. With only one, tombstones are not needed.
    pub replicas_per_key: u16,
}

/// The part of a scan that a failed node has left unread.
pub(crate) struct Remainder {
    pub slices: Slices,
    /// Everything up to this key has been read. `None` means that nothing has.
    pub after: Option<Box<[u8]>>,
}

/// The merge of one scan.
pub(crate) struct ScanMerge {
    from: Option<Box<[u8]>>,
    to: Option<Box<[u8]>>,
    sources: ScanSources,
    merge: Merge,
    writer: &'static RowWriter,
    rows_left: u64,
    rows_written: u64,
    /// Rows that have expired by this time are left out.
    pub now_ms: u64,
    /// The number of tombstones and expired rows that were left out.
    rows_skipped: u64,
    /// The key of the last row written, recorded only where the response may be truncated.
    last_key: Vec<u8>,
}

/// Why [`ScanMerge::write`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanProgress {
    /// A page must arrive first.
    Blocked,
    /// The buffer has reached the requested length.
    Full,
    /// The response is complete. The flag is true if the limit ended it, and rows may follow [`ScanMerge::last_key`].
    Done { truncated: bool },
}

impl ScanSources {
    /// The sources of a standalone node: all of its shards.
    pub(crate) fn standalone(shards: u16) -> ScanSources {
        ScanSources {
            source_count: standalone_sources(shards),
            replicas_per_key: 1,
        }
    }
}

impl ScanMerge {
    /// Both bounds are inclusive, and `None` is unbounded. The scan ends after `rows_max` rows.
    pub(crate) fn new(
        from: Option<Box<[u8]>>,
        to: Option<Box<[u8]>>,
        rows_max: Option<u64>,
        mut sources: ScanSources,
        writer: &'static RowWriter,
    ) -> ScanMerge {
        let rows_left = rows_max.unwrap_or(u64::MAX);
        if matches!((&from, &to), (Some(from), Some(to)) if from > to) {
            sources.source_count.clear();
        }
        ScanMerge {
            from,
            to,
            merge: Merge::new(sources.source_count.len()),
            sources,
            writer,
            rows_left,
            rows_written: 0,
            now_ms: 0,
            rows_skipped: 0,
            last_key: Vec::new(),
        }
    }

    /// Returns the next page to request: the index of its source, its key range and its maximum number of rows.
    pub(crate) fn next_page_request(&mut self) -> Option<(usize, ScanRange, usize)> {
        let (at, after) = self.merge.next_page_request()?;
        let range = ScanRange {
            from: self.from.clone(),
            after,
            to: self.to.clone(),
            dead: self.sources.replicas_per_key > 1,
            slices: self.sources.source_count[at].slices.clone(),
            apart: false,
            remains: false,
        };
        Some((at, range, self.page_rows()))
    }

    pub(crate) fn source(&self, at: usize) -> Option<&ScanSource> {
        self.sources.source_count.get(at)
    }

    /// The slices that are read from a node, where `None` is this node.
    pub(crate) fn slices_read_from(&self, node: Option<NodeId>) -> Slices {
        let mut read = Slices::NONE;
        for source in self
            .sources
            .source_count
            .iter()
            .filter(|it| it.node == node)
        {
            read.union(source.slices.as_deref().unwrap_or(&Slices::ALL));
        }
        read
    }

    /// True if no more pages are expected from a source.
    pub(crate) fn has_ended(&self, at: usize) -> bool {
        self.merge.has_ended(at)
    }

    /// Abandons all sources of a peer, or of this node for `None`, and returns what other replicas must read in its
    /// place. Returns `None` if the node has already returned everything.
    pub(crate) fn abandon_node(&mut self, node: Option<NodeId>) -> Option<Remainder> {
        let slices = self.slices_read_from(node);
        let mut after = None;
        for (at, source) in self.sources.source_count.iter_mut().enumerate() {
            if source.node == node && !self.merge.has_ended(at) {
                let examined = self.merge.examined(at);
                after = Some(after.map_or(examined, |after| examined.min(after)));
            }
        }
        let after = after?.map(Box::from);
        for (at, source) in self.sources.source_count.iter_mut().enumerate() {
            if source.node == node {
                source.slices = Some(Box::new(Slices::NONE));
                self.merge.abandon(at);
            }
        }
        Some(Remainder { slices, after })
    }

    /// Abandons all sources, and continues with the given ones from the position of the slowest.
    pub(crate) fn replace_sources(&mut self, sources: ScanSources) {
        let nodes: Vec<Option<NodeId>> = self
            .sources
            .source_count
            .iter()
            .map(|source| source.node)
            .collect();
        if let Some(after) = nodes
            .into_iter()
            .filter_map(|node| Some(self.abandon_node(node)?.after))
            .min()
        {
            self.sources.replicas_per_key = self
                .sources
                .replicas_per_key
                .max(sources.replicas_per_key)
                .max(2);
            self.add_sources(sources.source_count, after.as_deref());
        }
    }

    /// Adds sources that continue after the given key.
    pub(crate) fn add_sources(&mut self, sources: Vec<ScanSource>, after: Option<&[u8]>) {
        self.merge.extend(sources.len(), after);
        self.sources.source_count.extend(sources);
    }

    /// The number of rows to request for one page. With a limit, a row of the response is in a given one of S sources
    /// with probability R / S. Requesting three standard deviations more than that share makes a second page rare, and
    /// a short scan over many shards does not read 256 rows from each. One additional row shows whether any follow the
    /// last.
    fn page_rows(&self) -> usize {
        let source_count = self.sources.source_count.len() as f64;
        let probability = (f64::from(self.sources.replicas_per_key) / source_count).min(1.0);
        let share = self.rows_left.saturating_add(self.rows_skipped) as f64 * probability;
        let guess = share + 3.0 * (share * (1.0 - probability)).sqrt() + 1.0;
        (guess.ceil() as usize).clamp(1, SCAN_PAGE_ROWS)
    }

    /// Adds a page that was requested. Fails if its rows are out of order or out of range, so that its source cannot be
    /// trusted.
    pub(crate) fn add(
        &mut self,
        at: usize,
        rows: Rows,
        resume: Option<Box<[u8]>>,
    ) -> Result<(), InvalidPage> {
        let within = |row: Row<'_>| {
            self.from.as_ref().is_none_or(|from| *row.key >= **from)
                && self.to.as_ref().is_none_or(|to| *row.key <= **to)
        };
        // The merge checks the order, so it is enough to check the first and the last row.
        if !rows.get(0).is_none_or(within) || !rows.last().is_none_or(within) {
            return Err(InvalidPage);
        }
        self.merge.add(at, rows, resume)
    }

    /// Appends the rows that are available, until `out` holds `bytes_max` bytes.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> ScanProgress {
        loop {
            if self.rows_left == 0 {
                let truncated = !self.merge.is_exhausted();
                return self.end(out, truncated);
            }
            let row = match self.merge.next() {
                Next::Row(row) if row.entry.is_live(self.now_ms) => row,
                Next::Row(_) => {
                    self.rows_skipped += 1;
                    continue;
                }
                Next::Blocked => return ScanProgress::Blocked,
                Next::Done => return self.end(out, false),
            };
            (self.writer.row)(out, row, self.rows_written == 0);
            self.rows_written += 1;
            self.rows_left -= 1;
            let full = out.len() >= bytes_max;
            if full || self.rows_left == 0 {
                self.last_key.clear();
                self.last_key.extend_from_slice(row.key);
            }
            if full {
                return ScanProgress::Full;
            }
        }
    }

    fn end(&mut self, out: &mut Vec<u8>, truncated: bool) -> ScanProgress {
        (self.writer.end)(out, self.rows_written, truncated);
        ScanProgress::Done { truncated }
    }

    /// Ends the response after the rows written so far, as a limit would.
    pub(crate) fn truncate(&mut self) {
        self.rows_left = 0;
    }

    /// The bytes of the pages that are buffered in the merge.
    pub(crate) fn held_bytes(&self) -> usize {
        self.merge.held_bytes()
    }

    /// An upper bound for the bytes that the next [`ScanMerge::write`] appends.
    pub(crate) fn write_bytes_max(&self, bytes_max: usize) -> usize {
        (self.writer.growth * self.held_bytes()).min(bytes_max + PUT_BODY_BYTES_MAX)
    }

    /// The key of the last row written. Valid once a limit or [`ScanProgress::Full`] has stopped the scan there.
    pub(crate) fn last_key(&self) -> &[u8] {
        &self.last_key
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::{Entry, State};
    use crate::base::version::Version;
    use crate::node::api::response::row_format::RowFormat;

    fn row<'a>(key: &'a str, value: &'a str) -> Row<'a> {
        Row {
            key: key.as_bytes(),
            entry: Entry {
                version: Version::ZERO,
                state: State::Live {
                    value: value.as_bytes(),
                    text: true,
                },
            },
        }
    }

    fn add(scan: &mut ScanMerge, at: usize, keys: &[&str], more: bool) {
        let rows = keys.iter().map(|key| row(key, key)).collect();
        let last = keys.last().filter(|_| more);
        let resume = last.map(|key| key.as_bytes().into());
        scan.add(at, rows, resume).expect("in order");
    }

    fn requested_shards(scan: &mut ScanMerge) -> Vec<usize> {
        let mut shards: Vec<usize> = std::iter::from_fn(|| scan.next_page_request())
            .map(|(shard, _, _)| shard)
            .collect();
        shards.sort_unstable();
        shards
    }

    #[test]
    fn a_row_is_written_only_after_every_shard_has_sent_a_page() {
        let mut scan = ScanMerge::new(
            None,
            None,
            None,
            ScanSources::standalone(2),
            RowFormat::Object.writer(),
        );
        let mut out = Vec::new();
        assert_eq!(requested_shards(&mut scan), [0, 1]);
        add(&mut scan, 1, &["b", "d"], true);
        assert_eq!(scan.write(&mut out, 999), ScanProgress::Blocked);
        assert!(out.is_empty());
        add(&mut scan, 0, &["a", "e"], false);
        assert_eq!(scan.write(&mut out, 999), ScanProgress::Blocked);
        assert_eq!(out, br#"{"a":"a","b":"b","d":"d""#);
        let (shard, range, _) = scan
            .next_page_request()
            .expect("shard 1 needs another page");
        assert_eq!((shard, range.after.as_deref()), (1, Some(&b"d"[..])));
        add(&mut scan, 1, &[], false);
        assert_eq!(
            scan.write(&mut out, 999),
            ScanProgress::Done { truncated: false }
        );
        assert_eq!(out, b"{\"a\":\"a\",\"b\":\"b\",\"d\":\"d\",\"e\":\"e\"}\n");
    }

    #[test]
    fn a_reversed_range_requests_no_pages() {
        let mut out = Vec::new();
        let mut scan = ScanMerge::new(
            Some(b"b"[..].into()),
            Some(b"a"[..].into()),
            None,
            ScanSources::standalone(3),
            RowFormat::Object.writer(),
        );
        assert_eq!(requested_shards(&mut scan), [0; 0]);
        assert_eq!(
            scan.write(&mut out, 999),
            ScanProgress::Done { truncated: false }
        );
        assert_eq!(out, b"{}\n");
    }

    #[test]
    fn a_limit_truncates_and_reports_whether_more_rows_follow() {
        for (rows_max, want, truncated) in [
            (1, "{\"a\":\"a\"}\n", true),
            (2, "{\"a\":\"a\",\"b\":\"b\"}\n", false),
        ] {
            let mut scan = ScanMerge::new(
                None,
                None,
                Some(rows_max),
                ScanSources::standalone(1),
                RowFormat::Object.writer(),
            );
            let mut out = Vec::new();
            assert_eq!(requested_shards(&mut scan), [0]);
            add(&mut scan, 0, &["a", "b"], false);
            assert_eq!(scan.write(&mut out, 999), ScanProgress::Done { truncated });
            assert_eq!(String::from_utf8(out).expect("JSON"), want);
        }
    }

    /// One row beyond the limit shows whether any follow. The other extra rows are for sources that have more than
    /// their share.
    #[test]
    fn a_page_is_no_longer_than_the_limit_needs() {
        for (shards, limit, want) in [(1, Some(100), 101), (4, Some(100), 39), (1, None, 256)] {
            let mut scan = ScanMerge::new(
                None,
                None,
                limit,
                ScanSources::standalone(shards),
                RowFormat::Object.writer(),
            );
            let (_, _, rows_max) = scan.next_page_request().expect("all are wanted");
            assert_eq!(rows_max, want, "{shards} {limit:?}");
        }
    }

    /// Zero bytes are the worst case, because each is escaped as six bytes.
    #[test]
    fn rows_are_written_within_their_bound() {
        let zeros = "\0".repeat(50_000);
        let mut scan = ScanMerge::new(
            None,
            None,
            None,
            ScanSources::standalone(1),
            RowFormat::Object.writer(),
        );
        let mut out = Vec::new();
        assert_eq!(
            (requested_shards(&mut scan), scan.write_bytes_max(9)),
            (vec![0], 0)
        );
        let rows = ["\0", "\u{1}"].map(|key| row(key, &zeros));
        scan.add(0, rows.into_iter().collect(), None)
            .expect("in order");
        let most = scan.write_bytes_max(usize::MAX / 2);
        assert_eq!(
            scan.write(&mut out, usize::MAX),
            ScanProgress::Done { truncated: false }
        );
        assert!(
            out.len() > 600_000 && (out.len()..2 * out.len()).contains(&most),
            "{most}"
        );
    }

    #[test]
    fn rows_outside_the_range_are_rejected() {
        let (from, to) = (Some(b"b"[..].into()), Some(b"d"[..].into()));
        let mut scan = ScanMerge::new(
            from,
            to,
            None,
            ScanSources::standalone(1),
            RowFormat::Object.writer(),
        );
        assert_eq!(requested_shards(&mut scan), [0]);
        assert!(
            scan.add(0, [row("a", "1")].into_iter().collect(), None)
                .is_err()
        );
        assert!(
            scan.add(0, [row("e", "1")].into_iter().collect(), None)
                .is_err()
        );
        assert!(
            scan.add(
                0,
                [row("b", "1"), row("d", "1")].into_iter().collect(),
                None
            )
            .is_ok()
        );
    }
}
