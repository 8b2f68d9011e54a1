//! Lets a merge skip a key range in which no source has a live row.
//!
//! Each source names the first place at which it may have a live row, and the merge seeks to the nearest of them. The
//! skipped rows are tombstones and expired values that hide nothing but each other, so their versions do not matter,
//! and neither does the order of the sources.

use super::{Merge, Source, seek_all};
use crate::store::boundary::SkipTarget;
use crate::store::error::FileError;

impl Merge {
    /// Pulls `target` back so that no source has a live row between the current key and the target. Returns the number
    /// of memtable entries that this has examined.
    pub(in crate::store) fn limit_skip(&self, target: &mut SkipTarget) -> usize {
        let mut examined = 0;
        // The tables come last in `sources`. They answer from their indexes, and shorten the search in the memtables.
        for source in self.sources.iter().rev() {
            match source {
                _ if !source.key().is_some_and(|(key, _)| target.skips(key)) => {}
                Source::Memtable(cursor) => examined += cursor.limit_skip(target),
                Source::Table(cursor) => cursor.limit_skip(target),
                Source::Level(cursor) => cursor.limit_skip(target),
            }
        }
        examined
    }

    /// Goes to the first key beyond `target`.
    pub(in crate::store) async fn skip_to(&mut self, target: &SkipTarget) -> Result<(), FileError> {
        let is_behind = |source: &Source| source.key().is_some_and(|(key, _)| target.skips(key));
        let mut behind: Vec<_> = self.sources.iter_mut().filter(|source| is_behind(source)).collect();
        seek_all(&mut behind, &target.boundary).await?;
        self.update_all_heads();
        self.break_tie().await
    }
}
