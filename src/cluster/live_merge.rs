//! Pure. Merges the pages of a scan into its live rows, and finds the keys that the pages alone cannot settle.
//!
//! ```text
//!  replica A:  a3  b5  c5      | upto f      a: both have the same row, so the scan shows it
//!  replica B:  a3  b4      d4  | upto h      b, c, d: the replicas differ, so each key is read as by a GET
//! ```
//!
//! Replicas leave out their tombstones and expired values. The driver reads each *unsettled* key by itself, and the
//! result takes the key's place in the order. Which keys are unsettled depends on the [`Isolation`]:
//!
//! | The scan reads | A key is unsettled if |
//! |---|---|
//! | a majority | its replicas differ, it has an intent, or a replica has marked it for an open promise |
//! | fewer replicas | a replica has returned no row for it, and may have omitted a newer tombstone |
//! | the past | its row may not be the one of that time |
//!
//! A stream may leave out its values if an earlier stream reads the same keys with theirs. In any scan, a key is then
//! unsettled too if its newest row comes without its value.

mod backlog;

use self::backlog::Backlog;
use super::merge::{InvalidPage, Merge, Step};
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::{Partitioner, PlacementHash};
use crate::base::record::{Entry, Row};
use crate::base::scan::{Direction, Page, Projection};
use crate::base::version::Version;

/// The merge of one scan.
pub(crate) struct LiveMerge {
    partitioner: Partitioner,
    merge: Merge,
    direction: Direction,
    /// Values that have expired by this time are not live.
    now_ms: u64,
    pub isolation: Isolation,
    streams: Vec<Stream>,
    /// The most streams that read any one key. If that many have returned the same row, none of them differs.
    streams_per_key_max: usize,
    backlog: Backlog,
    /// The number of keys that were received, and left out because they are not live.
    dead_keys: u64,
}

/// What a scan promises about each of its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// The row is the newest one of the replicas that were asked. An intent on it is ignored.
    Newest,
    /// The row is one that a majority read could return, so it is never undone.
    Majority,
    /// The row is that of this time.
    Snapshot(Version),
}

impl Isolation {
    pub(crate) fn of_present(is_majority: bool) -> Isolation {
        if is_majority { Isolation::Majority } else { Isolation::Newest }
    }

    /// Returns the time of a scan of the past.
    pub(crate) fn at(self) -> Option<Version> {
        if let Isolation::Snapshot(at) = self { Some(at) } else { None }
    }
}

struct Stream {
    /// The part of the range that the stream reads. It is `None` if the stream was abandoned before its first page.
    span: Option<KeySpan>,
    has_omitted_rows: bool,
    has_values: bool,
}

/// The keys beyond `after` and up to `upto`, in the direction of the scan. `None` is unbounded.
struct KeySpan {
    after: Option<Box<[u8]>>,
    upto: Option<Box<[u8]>>,
}

/// The rows that the driver still has a use for. The merge looks no further ahead while it waits for a key.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub rows: u64,
    /// The driver discards the keys with this prefix, so none of them needs to be read.
    pub skipped_prefix: Option<&'a [u8]>,
}

/// What the pages say about a key that is or may be live.
enum Verdict {
    Settled,
    Unsettled,
}

impl LiveMerge {
    /// Returns a merge without streams.
    pub(crate) fn new(partitioner: Partitioner, direction: Direction, now_ms: u64) -> LiveMerge {
        LiveMerge {
            partitioner,
            merge: Merge::in_direction(direction),
            direction,
            now_ms,
            isolation: Isolation::Newest,
            streams: Vec::new(),
            streams_per_key_max: 0,
            backlog: Backlog::new(),
            dead_keys: 0,
        }
    }

    /// Discards all streams and rows.
    pub(crate) fn clear(&mut self) {
        self.merge = Merge::in_direction(self.direction);
        self.streams.clear();
        self.streams_per_key_max = 0;
        self.backlog.clear();
    }

    /// Adds streams that start beyond the key `after`, and of which at most `per_key` read any one key. There is one
    /// for each item of `has_values`.
    pub(crate) fn extend(&mut self, has_values: impl Iterator<Item = bool>, per_key: u16, after: Option<&[u8]>) {
        let first = self.streams.len();
        self.streams.extend(has_values.map(|has_values| Stream {
            span: Some(KeySpan { after: after.map(Box::from), upto: None }),
            has_omitted_rows: false,
            has_values,
        }));
        self.merge.extend(self.streams.len() - first, after);
        // The new streams may overlap with abandoned ones, even with those of the same replica.
        self.streams_per_key_max += usize::from(per_key);
    }

    /// The positions and the buffered pages of the streams.
    pub(crate) fn pages(&self) -> &Merge {
        &self.merge
    }

    /// See [`Merge::abandon`].
    pub(crate) fn abandon(&mut self, at: usize) {
        if !self.merge.has_ended(at) {
            let span = &mut self.streams[at].span;
            let examined = self.merge.examined(at);
            *span = span.take().zip(examined).map(|(span, upto)| KeySpan { upto: Some(upto.into()), ..span });
        }
        self.merge.abandon(at);
    }

    /// Discards the next rows if they have this prefix; see [`Merge::skip_prefix`].
    pub(crate) fn skip_prefix(&mut self, prefix: &[u8]) {
        self.backlog.skip_prefix(prefix);
        self.merge.skip_prefix(prefix);
    }

    /// Returns the number of keys that were received, and left out because they are not live.
    pub(crate) fn dead_keys(&self) -> u64 {
        self.dead_keys
    }

    /// True if no key is left. If it is false, the remaining keys may still all be dead.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.backlog.next_key().is_none() && self.merge.is_exhausted()
    }

    /// Returns the memory of all buffered rows.
    pub(crate) fn held_bytes(&self) -> usize {
        self.merge.held_bytes() + self.backlog.held_bytes()
    }

    /// See [`Merge::next_page_request`].
    pub(crate) fn next_page_request(&mut self) -> Option<(usize, Option<Box<[u8]>>)> {
        self.merge.next_page_request()
    }

    pub(crate) fn has_values(&self, at: usize) -> bool {
        self.streams[at].has_values
    }

    /// Adds a requested page; see [`Merge::add`].
    pub(crate) fn add(&mut self, at: usize, page: Page) -> Result<(), InvalidPage> {
        self.merge.add(at, page.rows, page.resume)?;
        self.streams[at].has_omitted_rows |= page.omits_dead_rows;
        Ok(())
    }

    /// Takes the next unsettled key, which the driver must read for [`LiveMerge::add_read`].
    pub(crate) fn next_key_to_read(&mut self) -> Option<Box<[u8]>> {
        self.backlog.next_key_to_read()
    }

    /// Adds the result of the read of an unsettled key. Returns false if the merge no longer waits for that key.
    pub(crate) fn add_read(&mut self, key: &[u8], entry: Option<Entry<'_>>, projection: Projection) -> bool {
        let live = entry.filter(|entry| entry.is_live(self.now_ms));
        self.dead_keys += u64::from(live.is_none());
        self.backlog.add_read(key, live, projection)
    }

    /// Returns the next live row. `covers` says whether a stream reads the keys with a given hash. After any step, the
    /// driver must take the page requests and the keys to read.
    #[inline]
    pub(crate) fn next(&mut self, covers: impl Fn(usize, PlacementHash) -> bool, wanted: Wanted<'_>) -> Step<Row<'_>> {
        if self.backlog.is_empty() {
            match self.advance(&covers) {
                Step::Next(Verdict::Settled) => return Step::Next(self.merge.last_row()),
                Step::Next(Verdict::Unsettled) => self.defer(Verdict::Unsettled, wanted),
                Step::Blocked => return Step::Blocked,
                Step::Done => return Step::Done,
            }
        }
        self.next_from_backlog(&covers, wanted)
    }

    /// Goes to the next key that is or may be live, and returns it without waiting for its row.
    pub(crate) fn next_key(&mut self) -> Step<Vec<u8>> {
        if let Some(key) = self.backlog.next_key() {
            return Step::Next(key.to_vec());
        }
        match self.advance(&|_, _| false) {
            Step::Next(_) => Step::Next(self.merge.last_row().key.to_vec()),
            Step::Blocked => Step::Blocked,
            Step::Done => Step::Done,
        }
    }

    /// Returns the first row of the backlog. While that is being read, the merge goes on and adds to the backlog, so
    /// that the reads of further keys overlap with it.
    #[cold]
    fn next_from_backlog(
        &mut self,
        covers: &impl Fn(usize, PlacementHash) -> bool,
        wanted: Wanted<'_>,
    ) -> Step<Row<'_>> {
        self.backlog.drop_emitted();
        if let Some(prefix) = wanted.skipped_prefix {
            self.backlog.skip_prefix(prefix);
        }
        while !self.backlog.is_ready() {
            if !self.backlog.has_room(wanted.rows) {
                return Step::Blocked;
            }
            match self.advance(covers) {
                Step::Next(Verdict::Settled) if self.backlog.is_empty() => return Step::Next(self.merge.last_row()),
                Step::Next(verdict) => self.defer(verdict, wanted),
                Step::Done if self.backlog.is_empty() => return Step::Done,
                Step::Blocked | Step::Done => return Step::Blocked,
            }
        }
        Step::Next(self.backlog.emit())
    }

    /// Adds the key that the merge has just reached to the backlog.
    #[cold]
    fn defer(&mut self, verdict: Verdict, wanted: Wanted<'_>) {
        let row = self.merge.last_row();
        if wanted.skipped_prefix.is_some_and(|prefix| row.key.starts_with(prefix)) {
            return;
        }
        match verdict {
            Verdict::Settled => self.backlog.push_row(row),
            Verdict::Unsettled => self.backlog.push_key(row.key),
        }
    }

    /// Goes to the next key that is or may be live.
    #[inline(always)] // A call for each row would add to the cost of every scan.
    fn advance(&mut self, covers: &impl Fn(usize, PlacementHash) -> bool) -> Step<Verdict> {
        loop {
            let equal_rows = match self.merge.advance() {
                Step::Next(equal_rows) => equal_rows,
                Step::Blocked => return Step::Blocked,
                Step::Done => return Step::Done,
            };
            let entry = self.merge.last_row().entry;
            let is_live = entry.is_live(self.now_ms);
            let may_differ = equal_rows < self.streams_per_key_max && !bugs::is_active(Bug::TombstonesOmitted);
            let is_unsettled = match self.isolation {
                // Replicas omit their dead rows, so one that arrives has an intent, or is the mark of a promise.
                Isolation::Majority => !is_live || entry.intent().is_some() || may_differ && self.any_differs(covers),
                Isolation::Newest => is_live && may_differ && self.any_may_have_omitted(covers),
                Isolation::Snapshot(at) => entry.is_undecided_at(at),
            };
            if is_unsettled || is_live && !self.streams[self.merge.last_stream()].has_values {
                return Step::Next(Verdict::Unsettled);
            }
            if is_live {
                return Step::Next(Verdict::Settled);
            }
            self.dead_keys += 1;
        }
    }

    /// True if a stream that reads the key which the merge has just reached lacks its newest row.
    #[cold]
    fn any_differs(&self, covers: &impl Fn(usize, PlacementHash) -> bool) -> bool {
        if bugs::is_active(Bug::ScanShowsMinorityRow) {
            return self.any_may_have_omitted(covers);
        }
        let row = self.merge.last_row();
        self.readers_of(row.key, covers).any(|at| self.merge.returned_version(at, row.key) != Some(row.entry.version))
    }

    /// True if a stream may have omitted a newer row of the key that the merge has just reached.
    #[cold]
    fn any_may_have_omitted(&self, covers: &impl Fn(usize, PlacementHash) -> bool) -> bool {
        let key = self.merge.last_row().key;
        self.readers_of(key, covers)
            .any(|at| self.streams[at].has_omitted_rows && self.merge.returned_version(at, key).is_none())
    }

    /// Returns the streams that would have returned a live row of this key.
    fn readers_of(&self, key: &[u8], covers: &impl Fn(usize, PlacementHash) -> bool) -> impl Iterator<Item = usize> {
        let hash = self.partitioner.hash(key);
        (0..self.streams.len()).filter(move |&at| {
            covers(at, hash) && self.streams[at].span.as_ref().is_some_and(|span| span.contains(key, self.direction))
        })
    }
}

impl KeySpan {
    fn contains(&self, key: &[u8], direction: Direction) -> bool {
        let is_beyond = |bound: &[u8]| direction.order(key, bound).is_gt();
        self.after.as_deref().is_none_or(is_beyond) && !self.upto.as_deref().is_some_and(is_beyond)
    }
}

#[cfg(test)]
mod tests;
