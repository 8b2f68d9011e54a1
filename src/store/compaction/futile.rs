//! Remembers the rewrites that have gained nothing, so that they are not repeated until something has changed.
//!
//! The picker only estimates what a rewrite will drop. For example, it counts the tombstones inside a gap, which a
//! compaction must keep. It would then choose the new table for the same reason, and so on for ever. Every other
//! compaction moves rows down, which can happen only a limited number of times.
//!
//! Nothing is stored, so each such table is rewritten once more after a restart.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::picker::Goal;
use crate::store::State;
use crate::store::format::edit::TableMeta;

/// The futile rewrites of one shard.
#[derive(Default)]
pub(super) struct FutileRewrites(RefCell<Vec<Rewrite>>);

/// A rewrite of one table in place, with what decides its result.
pub(super) struct Rewrite {
    goal: Goal,
    input: TableMeta,
    /// The ids of the tables that have the rows of the input now.
    tables: Vec<u64>,
    /// What [`Rewrite::neighbours`] returned before the rewrite.
    neighbours: BTreeSet<u64>,
}

impl Rewrite {
    /// Describes a rewrite of `input` that is about to begin.
    pub(super) fn new(state: &State, goal: Goal, input: &TableMeta) -> Rewrite {
        let mut rewrite = Rewrite { goal, input: input.clone(), tables: vec![input.id], neighbours: BTreeSet::new() };
        rewrite.neighbours = rewrite.neighbours(state);
        rewrite
    }

    /// Returns the ids of the gaps and of the other tables that may affect which rows are dropped. Newer rows matter
    /// only to a search for superseded ones, so ordinary flushes do not make the other rewrites due again.
    fn neighbours(&self, state: &State) -> BTreeSet<u64> {
        let levels = &state.levels;
        let tables = (0..levels.depth()).flat_map(|level| levels.overlapping_range(level, &self.input));
        let gaps = state.gaps.iter().filter(|gap| gap.overlaps(&self.input));
        let mut ids = BTreeSet::new();
        for other in tables.map(|table| table.meta()).chain(gaps) {
            let matters = self.goal == Goal::SupersededRows || other.min_version < self.input.max_version;
            if matters && !self.tables.contains(&other.id) {
                ids.insert(other.id);
            }
        }
        ids
    }
}

impl FutileRewrites {
    /// Records a finished rewrite if its `outputs` have as many values and tombstones as its input.
    pub(super) fn record(&self, rewrite: Rewrite, outputs: &[TableMeta]) {
        let entries: u64 = outputs.iter().map(|table| table.entries).sum();
        let tombstones: u64 = outputs.iter().map(|table| table.tombstones).sum();
        if (entries, tombstones) == (rewrite.input.entries, rewrite.input.tombstones) {
            let tables = outputs.iter().map(|table| table.id).collect();
            self.0.borrow_mut().push(Rewrite { tables, ..rewrite });
        }
    }

    /// Returns the ids of the tables that are not to be rewritten for a goal, and forgets those where that has changed.
    pub(super) fn tables(&self, state: &State) -> BTreeSet<(Goal, u64)> {
        let mut rewrites = self.0.borrow_mut();
        rewrites.retain(|rewrite| {
            let is_in_tree = rewrite.tables.iter().all(|id| state.levels.find(*id).is_some());
            is_in_tree && rewrite.neighbours(state) == rewrite.neighbours
        });
        rewrites.iter().flat_map(|rewrite| rewrite.tables.iter().map(|id| (rewrite.goal, *id))).collect()
    }
}
