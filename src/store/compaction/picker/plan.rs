//! Pure. The plan of one compaction, and the check that each plan must pass before it runs.

use std::collections::BTreeSet;
use std::{fmt, slice};

use super::{KeyRange, PickerPolicy, UPPER_PER_BASE, bytes, largest_bytes, step};
use crate::store::format::edit::TableMeta;

/// One compaction. Tables are given by their ids. The `upper` tables lie above the level `into`, and the `lower` ones
/// are those of that level which overlap the rows that move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Compaction {
    /// Merges the oldest tables of level 0 into a new run above all others.
    NewRun { tables: Vec<u64> },
    /// Merges whole tables into a run.
    Merge { upper: Vec<u64>, lower: Vec<u64>, into: usize },
    /// Merges the rows up to `last_key` into a run. The later rows of each table are copied to its own level.
    PartialMerge { upper: Vec<u64>, lower: Vec<u64>, into: usize, last_key: Vec<u8> },
    /// Moves tables that overlap nothing on their way to a run. That takes only an edit of the manifest.
    Move { tables: Vec<u64>, into: usize },
    /// Rewrites one table of a run in place.
    Rewrite { table: u64, level: usize },
}

/// The reason why a plan must not run, which is always a bug in the picker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadPlan {
    MisplacedTable,
    NotAdjacent,
    TooLarge { bytes: u64, bytes_max: u64 },
}

impl fmt::Display for BadPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MisplacedTable => f.write_str("one of its tables is not in a level that it may read"),
            Self::NotAdjacent => f.write_str("its rows would pass or overlap a table that it leaves out"),
            Self::TooLarge { bytes, bytes_max } => write!(f, "it would read {bytes} bytes, but may read {bytes_max}"),
        }
    }
}

impl std::error::Error for BadPlan {}

impl Compaction {
    /// Returns the level of the output, or `None` for a new run.
    pub(crate) fn output_level(&self) -> Option<usize> {
        match self {
            Self::NewRun { .. } => None,
            Self::Merge { into, .. } | Self::PartialMerge { into, .. } | Self::Move { into, .. } => Some(*into),
            Self::Rewrite { level, .. } => Some(*level),
        }
    }

    /// Returns the tables whose rows move down, or the one that is rewritten in place.
    pub(crate) fn upper(&self) -> &[u64] {
        match self {
            Self::NewRun { tables } | Self::Move { tables, .. } => tables,
            Self::Merge { upper, .. } | Self::PartialMerge { upper, .. } => upper,
            Self::Rewrite { table, .. } => slice::from_ref(table),
        }
    }

    pub(crate) fn lower(&self) -> &[u64] {
        match self {
            Self::Merge { lower, .. } | Self::PartialMerge { lower, .. } => lower,
            Self::NewRun { .. } | Self::Move { .. } | Self::Rewrite { .. } => &[],
        }
    }

    pub(crate) fn inputs(&self) -> impl Iterator<Item = u64> {
        self.upper().iter().chain(self.lower()).copied()
    }

    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        match self {
            Self::PartialMerge { last_key, .. } => Some(last_key),
            _ => None,
        }
    }

    /// Checks that the plan keeps newer rows above older ones and runs disjoint, and that its input is bounded.
    pub(crate) fn check(&self, levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Result<(), BadPlan> {
        let ids: BTreeSet<u64> = self.inputs().collect();
        let mut inputs = levels.to_vec();
        for tables in &mut inputs {
            tables.retain(|table| ids.contains(&table.id));
        }
        if !self.has_tables_in_place(&inputs) {
            return Err(BadPlan::MisplacedTable);
        }
        if !self.is_adjacent(levels, &inputs, &ids) {
            return Err(BadPlan::NotAdjacent);
        }
        let bytes = inputs.iter().map(|tables| bytes(tables)).sum();
        let bytes_max = input_bytes_max(&inputs, levels, policy);
        if bytes > bytes_max {
            return Err(BadPlan::TooLarge { bytes, bytes_max });
        }
        Ok(())
    }

    /// Returns true if each table is in a level from which this kind of plan reads. `inputs` has them by level.
    fn has_tables_in_place(&self, inputs: &[Vec<&TableMeta>]) -> bool {
        let (upper_levels, into) = match *self {
            Self::NewRun { .. } => return inputs[0].len() == self.upper().len() && !inputs[0].is_empty(),
            Self::Merge { into, .. } => (0..into, into),
            // Level 0 is ordered by table id and is not compressed, so its tables are always merged whole.
            Self::PartialMerge { into, .. } | Self::Move { into, .. } => (1..into, into),
            Self::Rewrite { level, .. } => return level > 0 && inputs.get(level).is_some_and(|run| run.len() == 1),
        };
        if into == 0 || into >= inputs.len() {
            return false;
        }
        let upper: usize = inputs[upper_levels].iter().map(Vec::len).sum();
        upper > 0 && upper == self.upper().len() && inputs[into].iter().map(|table| &table.id).eq(self.lower())
    }

    /// Returns true if the rows that move meet only other inputs, on their way down and in the level of the output.
    fn is_adjacent(&self, levels: &[Vec<&TableMeta>], inputs: &[Vec<&TableMeta>], ids: &BTreeSet<u64>) -> bool {
        if !levels[0].ends_with(&inputs[0]) {
            return false;
        }
        let Some(into) = self.output_level() else {
            return true;
        };
        let is_move = matches!(self, Self::Move { .. });
        let is_free = |range: KeyRange<'_>, level| {
            let largest = self.last_key().map_or(range.largest, |last| last.min(range.largest));
            let met = KeyRange { largest, ..range }.within(levels, level);
            met.iter().all(|table| !is_move && ids.contains(&table.id))
        };
        for (from, tables) in inputs[..into].iter().enumerate() {
            for table in tables {
                if !(from + 1..=into).all(|level| is_free(KeyRange::of_one(table), level)) {
                    return false;
                }
            }
        }
        // A new table may span the keys between two inputs.
        is_move || KeyRange::of(&inputs.concat()).is_some_and(|range| is_free(range, into))
    }
}

/// Returns the most that a compaction may read: one batch of level 0, one step of a merge, and for each run the table
/// in which that step ends. `inputs` has its tables by level.
fn input_bytes_max(inputs: &[Vec<&TableMeta>], levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> u64 {
    let oldest_tables = largest_bytes(&inputs[0]).saturating_mul(policy.l0_files_max.max(1) as u64);
    let small_tables = policy.base_bytes.saturating_mul(UPPER_PER_BASE);
    let of_level_0 = if inputs[0].is_empty() { 0 } else { oldest_tables.max(small_tables) };
    let runs = inputs[1..].iter().filter(|tables| !tables.is_empty()).count();
    let table_bytes = levels[1..].iter().map(|run| largest_bytes(run)).max().unwrap_or(0);
    of_level_0.saturating_add((step::tables_max(policy) + runs) as u64 * table_bytes)
}
