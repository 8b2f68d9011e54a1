//! The k-way merge of sorted sources, which scans, flushes and compactions use.
//!
//! ```text
//! memtable cursors ─┐
//! L0 table cursors ─┼─▶ Merge: smallest key first (or greatest, in reverse), of equal keys the greatest entry
//! level cursors    ─┘
//! ```
//!
//! Of several entries with the same key, the greatest by `Entry::order` wins, regardless of its source, because a late
//! write may lie above a newer one in the tree. The fan-in is small (the tables of level 0, plus one source per level),
//! so the minimum is found by a linear search. A loser tree would cost more than it saves below about sixteen sources.

pub(super) mod blobs;
mod level_cursor;
mod skip;

use std::borrow::BorrowMut;
use std::cmp::Ordering;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

pub(crate) use self::level_cursor::LevelCursor;
use super::error::FileError;
use super::format::block::StoredEntry;
use super::key_order::{Prefix, compare_keys, prefix};
use super::memtable::MemtableCursor;
use super::table::cursor::TableCursor;
pub(crate) use super::table::scan_filter::TableFilter;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::scan::Direction;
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
            Source::Memtable(cursor) => cursor.seek_boundary(from),
            Source::Table(cursor) => cursor.start_seek(from),
            Source::Level(cursor) => cursor.start_seek(from),
        }
    }

    fn seek_in_memory(&mut self, from: &[u8]) -> Result<bool, FileError> {
        match self {
            Source::Table(cursor) | Source::Level(LevelCursor { open: Some(cursor), .. }) => {
                cursor.seek_in_memory(from)
            }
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

    // If this is a call, copying its large result out of memory takes 4 % of the time of a long scan.
    #[inline(always)]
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
    /// In a reverse merge all bits are inverted, so that the smallest prefix always comes first.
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
    direction: Direction,
    /// True if the winner is not final, because a reference to a blob has the same version as another entry.
    has_tie: bool,
}

impl Merge {
    /// Returns true if the winning entry comes from a block that requests have used lately.
    #[inline]
    pub(crate) fn is_hot(&self) -> bool {
        match self.current.first().map(|at| &self.sources[*at]) {
            Some(Source::Table(cursor) | Source::Level(LevelCursor { open: Some(cursor), .. })) => cursor.is_hot(),
            _ => false,
        }
    }

    /// Creates a merge that is positioned on the first key that is not less than `from`.
    pub(crate) async fn seek(sources: Vec<Source>, from: &[u8]) -> Result<Merge, FileError> {
        Merge::seek_in_direction(sources, from, Direction::Forward).await
    }

    /// Creates a merge of sources that move in `direction`, and positions it on the first key beyond the boundary
    /// `from`.
    pub(super) async fn seek_in_direction(
        mut sources: Vec<Source>,
        from: &[u8],
        direction: Direction,
    ) -> Result<Merge, FileError> {
        seek_all(&mut sources, from).await?;
        let mut merge = Merge {
            heads: vec![None; sources.len()],
            current: Vec::with_capacity(sources.len()),
            others_min_prefix: Prefix::default(),
            sources,
            direction,
            has_tie: false,
        };
        merge.update_all_heads();
        merge.break_tie().await?;
        Ok(merge)
    }

    /// Finds the current key after a seek.
    fn update_all_heads(&mut self) {
        for at in 0..self.sources.len() {
            self.update_head(at);
        }
        self.current.clear();
        self.choose();
    }

    /// The winning entry of the current key; `None` at the end.
    #[inline(always)]
    pub(crate) fn head(&self) -> Option<(&[u8], StoredEntry<'_>)> {
        self.sources.get(*self.current.first()?)?.head()
    }

    /// Returns true if one of the first `sources` sources has an older entry of the current key than the winner.
    pub(crate) fn has_older_in(&self, sources: usize) -> bool {
        let version = |at: usize| self.heads.get(at).copied().flatten().map(|head| head.version);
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
        if self.has_tie {
            return Ok(false);
        }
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
        Ok(!self.has_tie)
    }

    /// Goes to the next key.
    pub(crate) async fn advance(&mut self) -> Result<(), FileError> {
        while !self.step()? {
            if self.has_tie {
                return self.break_tie().await;
            }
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
        let inverted = match self.direction {
            Direction::Forward => 0,
            Direction::Reverse => u64::MAX,
        };
        self.heads[at] = self.sources[at].key().map(|(key, version)| Head {
            prefix: prefix(key).map(|word| word ^ inverted),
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

    /// Finds the first key among the heads, every source that has it, and the winner among those.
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
            let own = mine.prefix;
            let other = best_head.prefix;
            self.others_min_prefix = self.others_min_prefix.min(own.max(other));
            let mut by_key =
                compare_keys(own, mine.key_len, other, best_head.key_len, || self.order_of_keys(at, winner));
            if self.direction == Direction::Reverse && own == other {
                by_key = by_key.reverse();
            }
            match by_key {
                Ordering::Less => {
                    best = Some((at, mine));
                    self.current.clear();
                    self.current.push(at);
                }
                Ordering::Greater => {}
                Ordering::Equal => {
                    let by_version = mine.version.cmp(&best_head.version);
                    let is_reference = |at: usize| self.sources[at].blob().is_some();
                    self.has_tie |= by_version.is_eq() && (is_reference(at) || is_reference(winner));
                    let by_version = by_version.then_with(|| self.order_of_entries(at, winner));
                    if by_version == Ordering::Greater && !bugs::is_active(Bug::FirstHitWins) {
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
async fn seek_all(sources: &mut [impl BorrowMut<Source>], from: &[u8]) -> Result<(), FileError> {
    let mut waiting: Vec<Seek<'_>> = Vec::new();
    for source in sources.iter_mut() {
        source.borrow_mut().start_seek(from);
    }
    for source in sources {
        let source: &mut Source = source.borrow_mut();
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
