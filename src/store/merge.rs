//! The k-way merge of sorted sources, which scans, flushes and compactions use.
//!
//! ```text
//! memtable cursors ─┐
//! L0 table cursors ─┼─▶ Merge: smallest key first, of equal keys the greatest entry
//! level cursors    ─┘
//! ```
//!
//! Of several entries with the same key, the greatest by `Entry::order` wins, regardless of its source, because a late
//! write may lie above a newer one in the tree. The fan-in is small (the tables of level 0, plus one source per level),
//! so the minimum is found by a linear search. A loser tree would cost more than it saves below about sixteen sources.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::Bound;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use super::error::FileError;
use super::format::block::StoredEntry;
use super::format::edit::TableMeta;
use super::levels::Levels;
use super::memtable::{MemtableCursor, Prefix, compare_keys, prefix};
use super::table::Table;
use super::table::cache::Cache;
use super::table::cursor::TableCursor;
use crate::base::injected_bugs;
use crate::base::injected_bugs::Bug;
use crate::base::version::Version;

/// One sorted input.
pub(crate) enum Source {
    Memtable(MemtableCursor),
    Table(TableCursor),
    Level(LevelCursor),
}

impl Source {
    /// Starts a seek. A seek has the same three steps as in [`TableCursor`]: `start_seek`, `seek_in_memory` and
    /// `finish_seek`.
    fn start_seek(&mut self, from: &[u8]) {
        match self {
            Source::Memtable(cursor) => cursor.seek(Bound::Included(from)),
            Source::Table(cursor) => cursor.start_seek(from),
            Source::Level(cursor) => cursor.start_seek(from),
        }
    }

    fn seek_in_memory(&mut self, from: &[u8]) -> Result<bool, FileError> {
        match self {
            Source::Table(cursor)
            | Source::Level(LevelCursor {
                open: Some(cursor), ..
            }) => cursor.seek_in_memory(from),
            Source::Memtable(_) | Source::Level(_) => Ok(true),
        }
    }

    async fn finish_seek(&mut self, from: &[u8]) -> Result<(), FileError> {
        match self {
            Source::Memtable(_) => Ok(()),
            Source::Table(cursor) => cursor.finish_seek(from).await,
            Source::Level(cursor) => cursor.finish_seek(from).await,
        }
    }

    #[inline]
    fn head(&self) -> Option<(&[u8], StoredEntry<'_>)> {
        match self {
            Source::Memtable(cursor) => cursor.head(),
            Source::Table(cursor) => cursor.head(),
            Source::Level(cursor) => cursor.open.as_ref()?.head(),
        }
    }

    /// The key and version of `head`, without the value.
    #[inline]
    fn key(&self) -> Option<(&[u8], Version)> {
        match self {
            Source::Memtable(cursor) => cursor.key(),
            Source::Table(cursor) => cursor.key(),
            Source::Level(cursor) => cursor.open.as_ref()?.key(),
        }
    }

    /// Goes to the next entry if that needs no I/O. Returns false if the source has not moved, and `advance` is needed.
    #[inline]
    fn step(&mut self) -> Result<bool, FileError> {
        match self {
            Source::Memtable(cursor) => {
                cursor.advance();
                Ok(true)
            }
            Source::Table(cursor) => cursor.advance_in_block(),
            Source::Level(cursor) => match &mut cursor.open {
                Some(open) => open.advance_in_block(),
                None => Ok(true), // The level is exhausted.
            },
        }
    }

    /// Goes to the next entry after `step` could not.
    async fn advance(&mut self) -> Result<(), FileError> {
        match self {
            Source::Memtable(_) => Ok(()),
            Source::Table(cursor) => cursor.advance().await,
            Source::Level(cursor) => cursor.advance().await,
        }
    }
}

/// The parts of a source's current entry that nearly always decide a comparison. They are kept contiguous for all
/// sources, because the entries are scattered in memory.
#[derive(Clone, Copy)]
struct Head {
    prefix: Prefix,
    key_len: usize,
    version: Version,
}

/// A k-way merge. After `seek` it is positioned on a key, and `head` returns the newest entry of that key.
pub(crate) struct Merge {
    sources: Vec<Source>,
    /// The current entry of each source, or `None` if the source is exhausted.
    heads: Vec<Option<Head>>,
    /// The sources that are positioned on the current key. The one with the winning entry is first.
    current: Vec<usize>,
    /// A lower bound on the key prefixes of all sources but the winner. It is a fast path: one level has most keys, and
    /// so wins many times in a row.
    others_min_prefix: Prefix,
}

impl Merge {
    /// Creates a merge that is positioned on the first key that is not less than `from`.
    pub(crate) async fn seek(mut sources: Vec<Source>, from: &[u8]) -> Result<Merge, FileError> {
        seek_all(&mut sources, from).await?;
        let mut merge = Merge {
            heads: vec![None; sources.len()],
            current: Vec::with_capacity(sources.len()),
            others_min_prefix: Prefix::default(),
            sources,
        };
        for at in 0..merge.sources.len() {
            merge.update_head(at);
        }
        merge.choose();
        Ok(merge)
    }

    /// The winning entry of the current key; `None` at the end.
    #[inline]
    pub(crate) fn head(&self) -> Option<(&[u8], StoredEntry<'_>)> {
        self.sources.get(*self.current.first()?)?.head()
    }

    /// Returns true if one of the first `sources` sources has an older entry of the current key than the winner.
    pub(crate) fn has_older_in(&self, sources: usize) -> bool {
        let version = |at: usize| {
            self.heads
                .get(at)
                .copied()
                .flatten()
                .map(|head| head.version)
        };
        let Some((winner, rest)) = self.current.split_first() else {
            return false;
        };
        let mut rest = rest.iter().filter(|at| **at < sources);
        rest.any(|at| version(*at) < version(*winner))
    }

    /// Goes to the next key if that needs no I/O, which avoids the cost of a future. If it returns false, the next call
    /// must be `advance`.
    #[inline]
    pub(crate) fn step(&mut self) -> Result<bool, FileError> {
        // A single source has nothing to be compared with.
        if let [source] = &mut self.sources[..] {
            if self.current.pop().is_some() && !source.step()? {
                self.current.push(0);
                return Ok(false);
            }
            self.current.extend(source.key().map(|_| 0));
            return Ok(true);
        }
        if let [at] = self.current[..] {
            if !self.sources[at].step()? {
                return Ok(false);
            }
            self.update_head(at);
            if self.heads[at].is_some_and(|head| head.prefix < self.others_min_prefix) {
                return Ok(true);
            }
            self.current.clear();
        }
        while let Some(at) = self.current.pop() {
            if !self.sources[at].step()? {
                self.current.push(at);
                return Ok(false);
            }
            self.update_head(at);
        }
        self.choose();
        Ok(true)
    }

    /// Goes to the next greater key.
    pub(crate) async fn advance(&mut self) -> Result<(), FileError> {
        while !self.step()? {
            if let Some(at) = self.current.pop() {
                self.sources[at].advance().await?;
                self.update_head(at);
            }
        }
        Ok(())
    }

    /// Updates the head of source `at` after it has moved.
    #[inline]
    fn update_head(&mut self, at: usize) {
        self.heads[at] = self.sources[at].key().map(|(key, version)| Head {
            prefix: prefix(key),
            key_len: key.len(),
            version,
        });
    }

    /// Compares the current keys of two sources.
    fn order_of_keys(&self, at: usize, best: usize) -> Ordering {
        let key = |at: usize| self.sources[at].key().map(|(key, _)| key);
        key(at).cmp(&key(best))
    }

    /// Compares the current entries of two sources.
    fn order_of_entries(&self, at: usize, best: usize) -> Ordering {
        match (self.sources[at].head(), self.sources[best].head()) {
            (Some((_, mine)), Some((_, best))) => mine.entry.order(&best.entry),
            _ => Ordering::Less,
        }
    }

    /// Finds the smallest key among the heads, every source that has it, and the winner among those.
    fn choose(&mut self) {
        let mut best: Option<(usize, Head)> = None;
        self.others_min_prefix = [u64::MAX; 2];
        for (at, mine) in self.heads.iter().enumerate() {
            let Some(mine) = *mine else {
                continue;
            };
            let Some((winner, best_head)) = best else {
                best = Some((at, mine));
                self.current.push(at);
                continue;
            };
            let (own, other) = (mine.prefix, best_head.prefix);
            self.others_min_prefix = self.others_min_prefix.min(own.max(other));
            let by_key = compare_keys(own, mine.key_len, other, best_head.key_len, || {
                self.order_of_keys(at, winner)
            });
            match by_key {
                Ordering::Less => {
                    best = Some((at, mine));
                    self.current.clear();
                    self.current.push(at);
                }
                Ordering::Greater => {}
                Ordering::Equal => {
                    let by_version = mine.version.cmp(&best_head.version);
                    let by_version = by_version.then_with(|| self.order_of_entries(at, winner));
                    if by_version == Ordering::Greater
                        && !injected_bugs::is_active(Bug::FirstHitWins)
                    {
                        best = Some((at, mine));
                        self.current.insert(0, at);
                    } else {
                        self.current.push(at);
                    }
                }
            }
        }
    }
}

type Seek<'a> = Pin<Box<dyn Future<Output = Result<(), FileError>> + 'a>>;

/// Positions all sources, and waits for the first block of each at the same time.
async fn seek_all(sources: &mut [Source], from: &[u8]) -> Result<(), FileError> {
    let mut waiting: Vec<Seek<'_>> = Vec::new();
    sources
        .iter_mut()
        .for_each(|source| source.start_seek(from));
    for source in sources {
        if !source.seek_in_memory(from)? {
            waiting.push(Box::pin(source.finish_seek(from)));
        }
    }
    poll_fn(|cx| {
        let mut first_error = None;
        waiting.retain_mut(|source| match source.as_mut().poll(cx) {
            Poll::Ready(Ok(())) => false,
            Poll::Ready(Err(error)) => {
                first_error.get_or_insert(error);
                false
            }
            Poll::Pending => true,
        });
        match first_error {
            Some(error) => Poll::Ready(Err(error)),
            None if waiting.is_empty() => Poll::Ready(Ok(())),
            None => Poll::Pending,
        }
    })
    .await
}

/// A cursor over the disjoint tables of one level, which it reads one after the other.
pub(crate) struct LevelCursor {
    /// The tables after the open one.
    next: RemainingTables,
    open: Option<TableCursor>,
    cache: Option<Rc<Cache>>,
    /// The number of rows that will probably be read.
    rows: usize,
}

/// The remaining tables of a level, in key order.
enum RemainingTables {
    /// An owned list. Each table is dropped once it has been read, so that its file can be unlinked.
    Owned(VecDeque<Rc<Table>>),
    /// The tables of a snapshot from index `at` on that pass the [`TableFilter`] filter. Nothing is copied, however
    /// many there are.
    Snapshot {
        levels: Rc<Levels>,
        level: usize,
        at: usize,
        filter: Rc<TableFilter>,
    },
}

/// The filter that selects the tables of a scan.
#[derive(Clone)]
pub(crate) struct TableFilter {
    /// The last key that the scan may reach.
    pub(crate) to: Option<Box<[u8]>>,
    /// The ids of the tables that the scan skips.
    pub(crate) excluded: Vec<u64>,
}

impl TableFilter {
    /// Returns true if `table` starts within the range, and is not excluded.
    pub(crate) fn accepts(&self, table: &TableMeta) -> bool {
        let starts = |to: &[u8]| &table.smallest[..] <= to;
        self.to.as_deref().is_none_or(starts) && !self.excluded.contains(&table.id)
    }
}

impl RemainingTables {
    /// Leaves out the tables that end before `from`.
    fn skip_before(&mut self, from: &[u8]) {
        let ends_before = |table: &Rc<Table>| table.meta().largest.as_slice() < from;
        match self {
            RemainingTables::Owned(tables) => {
                let passed = tables.partition_point(ends_before);
                tables.drain(..passed);
            }
            RemainingTables::Snapshot {
                levels, level, at, ..
            } => *at = levels.ending_before(*level, from),
        }
    }

    fn take(&mut self) -> Option<Rc<Table>> {
        match self {
            RemainingTables::Owned(tables) => tables.pop_front(),
            RemainingTables::Snapshot {
                levels,
                level,
                at,
                filter,
            } => loop {
                let table = levels.level(*level).get(*at)?;
                *at += 1;
                if filter.accepts(table.meta()) {
                    return Some(Rc::clone(table));
                }
            },
        }
    }
}

impl LevelCursor {
    /// Creates a cursor for a compaction that replaces these tables of a level.
    pub(crate) fn new(tables: Vec<Rc<Table>>) -> LevelCursor {
        LevelCursor {
            next: RemainingTables::Owned(tables.into()),
            open: None,
            cache: None,
            rows: usize::MAX,
        }
    }

    /// Creates a cursor for a scan of one level of a snapshot.
    pub(crate) fn for_scan(
        levels: &Rc<Levels>,
        level: usize,
        filter: &Rc<TableFilter>,
        (rows, cache): (usize, Option<Rc<Cache>>),
    ) -> LevelCursor {
        let next = RemainingTables::Snapshot {
            levels: Rc::clone(levels),
            level,
            at: 0,
            filter: Rc::clone(filter),
        };
        LevelCursor {
            next,
            open: None,
            cache,
            rows,
        }
    }

    fn start_seek(&mut self, from: &[u8]) {
        self.next.skip_before(from);
        self.open = self.next_cursor();
        if let Some(cursor) = &mut self.open {
            cursor.start_seek(from);
        }
    }

    async fn finish_seek(&mut self, from: &[u8]) -> Result<(), FileError> {
        if let Some(cursor) = &mut self.open {
            cursor.finish_seek(from).await?;
        }
        self.skip_exhausted().await
    }

    async fn advance(&mut self) -> Result<(), FileError> {
        if let Some(cursor) = &mut self.open {
            cursor.advance().await?;
        }
        self.skip_exhausted().await
    }

    /// Moves on to the next table while the open one is exhausted.
    async fn skip_exhausted(&mut self) -> Result<(), FileError> {
        while self.open.as_ref().is_some_and(|it| it.key().is_none()) {
            self.open = self.next_cursor();
            if let Some(cursor) = &mut self.open {
                cursor.seek(b"").await?;
            }
        }
        Ok(())
    }

    fn next_cursor(&mut self) -> Option<TableCursor> {
        let table = self.next.take()?;
        Some(
            table
                .cursor(self.cache.clone())
                .with_expected_rows(self.rows),
        )
    }
}
