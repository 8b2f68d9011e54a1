//! Pure. The compaction picker, which chooses the next compaction from table metadata without any I/O.
//!
//! Level 0 holds flushed tables, newest first, which may overlap. Each deeper level is a sorted run: disjoint tables in
//! key order, of which there is at least one. Newer runs lie above older ones.
//!
//! `tiers` decides which runs are merged, and `step` divides such a merge into compactions. `garbage` chooses the
//! compactions that only free space. `plan` describes and checks the result, and `fallback` replaces a plan that fails
//! that check. This file has what they share.

pub(crate) mod fallback;
pub(crate) mod garbage;
mod plan;
pub(crate) mod step;
#[cfg(test)]
mod tests;
pub(crate) mod tiers;

use std::collections::BTreeSet;

pub(crate) use self::plan::{BadPlan, Compaction};
use self::step::Runs;
use crate::base::version::Version;
use crate::store::format::edit::TableMeta;

/// More than MAX_L0_FILES tables of level 0 are compacted at once only while their total size is at most this many
/// times `PickerPolicy::base_bytes`.
const UPPER_PER_BASE: u64 = 4;
/// Tables with a larger average row get no allowance from `UPPER_PER_BASE`, because a merge holds one row of each table
/// in memory.
const LONG_ROW_BYTES: u64 = 64 << 10;
/// To free space, level 0 is merged into the newest run if that rewrites at most a step divided by this number.
const SMALL_OVERLAP_DIVISOR: usize = 3;

/// The inputs of the picker other than the tables.
#[derive(Clone, Debug)]
pub(crate) struct PickerPolicy {
    /// MAX_L0_FILES.
    pub(crate) l0_files_max: usize,
    /// The limit on the total size of the upper tables of one job. A job always takes at least one.
    pub(crate) upper_bytes_max: u64,
    /// The size of MAX_L0_FILES memtables.
    pub(crate) base_bytes: u64,
    /// One step of a merge aims at this many times the bytes of its largest table.
    pub(crate) step_tables: usize,
    /// The most runs that the tree may have.
    pub(crate) runs_max: usize,
    /// The runs that a manual compaction is merging. They get no further rows, or that merge might never end.
    pub(crate) manual_merge: Option<Runs>,
    /// Tombstones of smaller versions may be dropped if no table holds an older version of their keys.
    pub(crate) purge_before: Version,
    /// The ids of the tables whose old tombstones cannot be purged yet.
    pub(crate) delayed_tables: Vec<std::ops::Range<u64>>,
    /// The ids of the tables whose last rewrite for a goal has gained nothing.
    pub(crate) futile_rewrites: BTreeSet<(Goal, u64)>,
    /// A table whose versions are all below this one is cold: its last change was long ago.
    pub(crate) cold_before: Version,
    /// Values that have expired by this time may be dropped.
    pub(crate) expired_ms: u64,
}

/// What a compaction is for, if the sizes of the levels do not call for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Goal {
    /// To drop tombstones and the values that they hide.
    Tombstones,
    ExpiredValues,
    /// To drop the rows that have a newer one in another table.
    SupersededRows,
    /// To drop the rows of slices that the node no longer replicates.
    Cleanup,
    /// To take references to blobs out of level 0, where garbage collection cannot replace them with their values.
    BlobReferences,
    /// To empty level 0 for a manual compaction.
    Manual,
}

/// Returns the tables that a compaction takes from level 0: the oldest MAX_L0_FILES, or more if they are small.
///
/// These tables overlap each other, so only taking the oldest keeps newer data above older data.
fn level_0_inputs<'a>(newest_first: &'a [&'a TableMeta], policy: &PickerPolicy) -> &'a [&'a TableMeta] {
    let mut bytes = 0u64;
    let base = policy.base_bytes;
    let size_limit = |table: &TableMeta| {
        if table.bytes / table.entries.max(1) > LONG_ROW_BYTES { base } else { base.saturating_mul(UPPER_PER_BASE) }
    };
    let oldest = (0..).zip(newest_first.iter().rev());
    let oldest = oldest.take_while(|(before, table)| {
        bytes = bytes.saturating_add(table.bytes);
        let is_within_limit = *before < policy.l0_files_max || bytes <= size_limit(table);
        *before == 0 || is_within_limit && bytes <= policy.upper_bytes_max
    });
    &newest_first[newest_first.len() - oldest.count()..]
}

/// Returns a compaction of the oldest tables of level 0 that is to free space. It merges them into the newest run if
/// that is cheap.
pub(super) fn oldest_of_level_0(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<Compaction> {
    compact_level_0(levels, policy, |tables| is_small_overlap(tables, policy.step_tables))
}

/// Returns true if [`oldest_of_level_0`] rewrites this many tables of the newest run instead of starting another.
pub(super) fn is_small_overlap(tables: usize, step_tables: usize) -> bool {
    tables <= step_tables / SMALL_OVERLAP_DIVISOR
}

/// Returns a compaction of the oldest tables of level 0. They join the newest run if `is_cheap` accepts the number of
/// tables that they overlap there, or if no further run is allowed. If that is too much for one job, it returns a step
/// of a merge that makes room for a run instead.
fn compact_level_0(
    levels: &[Vec<&TableMeta>],
    policy: &PickerPolicy,
    is_cheap: impl Fn(usize) -> bool,
) -> Option<Compaction> {
    let upper = level_0_inputs(&levels[0], policy);
    let lower = KeyRange::of(upper)?.within(levels, 1);
    let runs = levels.len() - 1;
    let is_free = policy.manual_merge.is_none_or(|runs| runs.newest > 1);
    let joins_newest_run = runs > 0 && is_free && is_cheap(lower.len());
    if !joins_newest_run && runs < policy.runs_max {
        return Some(Compaction::NewRun { tables: ids(upper) });
    }
    if bytes(lower) > step::bytes_max(lower, policy) {
        return Some(step::next(levels, tiers::merge_for_fewer_runs(levels), policy));
    }
    Some(Compaction::Merge { upper: ids(upper), lower: ids(lower), into: 1 })
}

/// Returns a compaction for the first table, from level 0 downwards, for which `is_due` is true. It rewrites that table
/// or, in level 0, older tables that must be compacted first.
pub(crate) fn rewrite(
    levels: &[Vec<&TableMeta>],
    policy: &PickerPolicy,
    is_due: impl Fn(&TableMeta) -> bool,
) -> Option<Compaction> {
    (0..).zip(levels).find_map(|(level, tables)| {
        let table = tables.iter().find(|table| is_due(table))?;
        match level {
            0 => oldest_of_level_0(levels, policy),
            _ => Some(in_place(level, table)),
        }
    })
}

pub(super) fn in_place(level: usize, table: &TableMeta) -> Compaction {
    Compaction::Rewrite { table: table.id, level }
}

fn ids(tables: &[&TableMeta]) -> Vec<u64> {
    tables.iter().map(|table| table.id).collect()
}

fn bytes(tables: &[&TableMeta]) -> u64 {
    tables.iter().map(|table| table.bytes).sum()
}

fn largest_bytes(tables: &[&TableMeta]) -> u64 {
    tables.iter().map(|table| table.bytes).max().unwrap_or(0)
}

/// The key range that a set of tables spans.
#[derive(Clone, Copy)]
struct KeyRange<'a> {
    smallest: &'a [u8],
    largest: &'a [u8],
}

impl<'a> KeyRange<'a> {
    fn of(tables: &[&'a TableMeta]) -> Option<KeyRange<'a>> {
        Some(KeyRange {
            smallest: tables.iter().map(|table| table.smallest.as_slice()).min()?,
            largest: tables.iter().map(|table| table.largest.as_slice()).max()?,
        })
    }

    fn of_one(table: &'a TableMeta) -> KeyRange<'a> {
        KeyRange { smallest: &table.smallest, largest: &table.largest }
    }

    fn overlaps(self, table: &TableMeta) -> bool {
        table.smallest.as_slice() <= self.largest && self.smallest <= table.largest.as_slice()
    }

    /// The tables of a level other than 0 that overlap this range.
    fn within<'b>(self, levels: &'b [Vec<&'b TableMeta>], level: usize) -> &'b [&'b TableMeta] {
        let tables = levels.get(level).map_or(&[][..], Vec::as_slice);
        let from = tables.partition_point(|table| table.largest.as_slice() < self.smallest);
        let tables = &tables[from..];
        &tables[..tables.partition_point(|table| table.smallest.as_slice() <= self.largest)]
    }

    /// The tables that overlap this range in the first level below `level` that has any.
    fn below<'b>(self, levels: &'b [Vec<&'b TableMeta>], level: usize) -> Option<&'b [&'b TableMeta]> {
        let below = (level + 1..levels.len()).map(|level| self.within(levels, level));
        below.into_iter().find(|tables| !tables.is_empty())
    }
}
