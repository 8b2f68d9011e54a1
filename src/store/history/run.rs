//! A run: history tables with disjoint keys, which one job has written.

use std::cell::Cell;
use std::rc::Rc;

use crate::store::format::history::RunTimes;
use crate::store::levels::Levels;
use crate::store::merge::{LevelCursor, Source, TableFilter};
use crate::store::table::Table;
use crate::store::table::cursor::CacheUse;

/// A run keeps its tables as this level of a tree, so that it is read with the same cursor.
const LEVEL: u8 = 1;

pub(super) struct Run {
    levels: Rc<Levels>,
    pub times: RunTimes,
    pub bytes: u64,
    /// The number of rewrites that could not read it.
    pub failed_reads: Cell<u32>,
}

impl Run {
    pub(super) fn new(times: RunTimes, tables: Vec<Rc<Table>>) -> Rc<Run> {
        let bytes = tables.iter().map(|table| table.meta().bytes).sum();
        Rc::new(Run {
            levels: Rc::new(Levels::new(tables.into_iter().map(|table| (LEVEL, table)))),
            times,
            bytes,
            failed_reads: Cell::new(0),
        })
    }

    pub(super) fn tables(&self) -> &[Rc<Table>] {
        self.levels.level(LEVEL.into())
    }

    /// Returns a cursor that expects to read about `rows` rows.
    pub(super) fn source(&self, filter: &Rc<TableFilter>, rows: usize, cache: CacheUse) -> Source {
        Source::Level(LevelCursor::for_scan(&self.levels, LEVEL.into(), filter, rows, cache))
    }

    /// True if a reader has the run or a cursor of it.
    pub(super) fn is_in_use(self: &Rc<Self>) -> bool {
        Rc::strong_count(self) > 1 || Rc::strong_count(&self.levels) > 1
    }
}
