//! A cursor over one level of the tree below level 0.

use std::collections::VecDeque;
use std::rc::Rc;

use crate::base::scan::Direction;
use crate::store::boundary::{SkipTarget, start_of_keys};
use crate::store::error::FileError;
use crate::store::levels::Levels;
use crate::store::table::Table;
use crate::store::table::cursor::{CacheUse, TableCursor};
use crate::store::table::scan_filter::{TableFilter, first_key};

/// A cursor over the disjoint tables of one level, which it reads one after the other.
pub(crate) struct LevelCursor {
    /// The tables after the open one.
    next: RemainingTables,
    pub(super) open: Option<TableCursor>,
    cache: CacheUse,
    /// The number of rows that will probably be read.
    rows: usize,
}

/// The remaining tables of a level.
enum RemainingTables {
    /// An owned list, which is read forwards. Each table is dropped once it has been read, so that its file can be
    /// unlinked.
    Owned(VecDeque<Rc<Table>>),
    /// The tables of a snapshot that pass the filter, from index `at` on or, in reverse, below that index. Nothing is
    /// copied, however many there are.
    Snapshot { levels: Rc<Levels>, level: usize, at: usize, filter: Rc<TableFilter> },
}

impl RemainingTables {
    fn direction(&self) -> Direction {
        match self {
            RemainingTables::Owned(_) => Direction::Forward,
            RemainingTables::Snapshot { filter, .. } => filter.direction,
        }
    }

    /// Leaves out the tables that a scan has passed when it reaches the boundary `from`.
    fn skip_before(&mut self, from: &[u8]) {
        let is_reverse = self.direction() == Direction::Reverse;
        match self {
            RemainingTables::Owned(tables) => {
                let passed = tables.partition_point(|table| *table.meta().largest < *from);
                tables.drain(..passed);
            }
            RemainingTables::Snapshot { levels, level, at, .. } => {
                *at = levels.ending_before(*level, from);
                let starts_below = |table: &Rc<Table>| *table.meta().smallest < *from;
                if is_reverse && levels.level(*level).get(*at).is_some_and(starts_below) {
                    *at += 1;
                }
            }
        }
    }

    /// Returns the table that follows `ahead` others, whether or not it passes the filter.
    fn peek(&self, ahead: usize) -> Option<&Rc<Table>> {
        match self {
            RemainingTables::Owned(tables) => tables.get(ahead),
            RemainingTables::Snapshot { levels, level, at, .. } => levels.level(*level).get(match self.direction() {
                Direction::Forward => at + ahead,
                Direction::Reverse => at.checked_sub(ahead + 1)?,
            }),
        }
    }

    fn take(&mut self) -> Option<Rc<Table>> {
        loop {
            let table = Rc::clone(self.peek(0)?);
            match self {
                RemainingTables::Owned(tables) => return tables.pop_front(),
                RemainingTables::Snapshot { at, filter, .. } => {
                    match filter.direction {
                        Direction::Forward => *at += 1,
                        Direction::Reverse => *at -= 1,
                    }
                    if filter.accepts(&table) {
                        return Some(table);
                    }
                    if filter.ends_before(first_key(table.meta(), filter.direction)) {
                        return None;
                    }
                }
            }
        }
    }
}

impl LevelCursor {
    /// Creates a cursor for a compaction that replaces these tables of a level.
    pub(crate) fn new(tables: Vec<Rc<Table>>, cache: CacheUse) -> LevelCursor {
        LevelCursor { next: RemainingTables::Owned(tables.into()), open: None, cache, rows: usize::MAX }
    }

    /// Creates a cursor for a scan of one level of a snapshot.
    pub(crate) fn for_scan(
        levels: &Rc<Levels>,
        level: usize,
        filter: &Rc<TableFilter>,
        rows: usize,
        cache: CacheUse,
    ) -> LevelCursor {
        let next = RemainingTables::Snapshot { levels: Rc::clone(levels), level, at: 0, filter: Rc::clone(filter) };
        LevelCursor { next, open: None, cache, rows }
    }

    pub(super) fn start_seek(&mut self, from: &[u8]) {
        self.next.skip_before(from);
        self.open = self.next_cursor();
        if let Some(cursor) = &mut self.open {
            cursor.start_seek(from);
        }
    }

    pub(super) async fn finish_seek(&mut self, from: &[u8]) -> Result<(), FileError> {
        if let Some(cursor) = &mut self.open {
            cursor.finish_seek(from).await?;
        }
        self.skip_exhausted().await
    }

    pub(super) async fn advance(&mut self) -> Result<(), FileError> {
        if let Some(cursor) = &mut self.open {
            cursor.advance().await?;
        }
        self.skip_exhausted().await
    }

    /// Pulls `target` back so that the level has no live row between the current entry and the target.
    pub(super) fn limit_skip(&self, target: &mut SkipTarget) {
        if let Some(cursor) = &self.open {
            cursor.limit_skip(target);
        }
        for table in (0..).map_while(|ahead| self.next.peek(ahead)) {
            if !target.skips(first_key(table.meta(), target.direction)) {
                break;
            }
            table.limit_skip(target);
        }
    }

    /// Moves on to the next table while the open one is exhausted.
    async fn skip_exhausted(&mut self) -> Result<(), FileError> {
        let start = start_of_keys(self.next.direction());
        while self.open.as_ref().is_some_and(|cursor| cursor.key().is_none()) {
            self.open = self.next_cursor();
            if let Some(cursor) = &mut self.open {
                cursor.seek(start).await?;
            }
        }
        Ok(())
    }

    fn next_cursor(&mut self) -> Option<TableCursor> {
        let table = self.next.take()?;
        let cursor = table.cursor(self.cache.clone()).with_expected_rows(self.rows);
        match &self.next {
            RemainingTables::Owned(_) => Some(cursor),
            RemainingTables::Snapshot { filter, .. } => Some(cursor.within(filter)),
        }
    }
}
