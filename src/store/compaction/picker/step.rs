//! Pure. Plans the next step of a merge of runs.
//!
//! A step moves all rows up to a key from the newer runs into the oldest. Where that key falls inside a table, the rest
//! of that table is copied to a new one in the same run:
//!
//! ```text
//!          before                            after
//! newer    |a ............. p|q .... z|                    |n p|q .... z|
//! oldest   |a .. f|g .. m|n .. s|t . z|      |a c|d . h|i m|n .. s|t . z|
//! ```
//!
//! Every step thus replaces whole tables, and leaves each row in one place.
//!
//! A step normally ends where a table of the oldest run does, which saves one copy. But such a table may span any
//! number of newer ones, as when it has the last keys of one prefix and the first of the next. The step then ends
//! inside it.

use super::{Compaction, KeyRange, PickerPolicy, bytes, ids, largest_bytes};
use crate::base::bugs::{self, Bug};
use crate::store::format::edit::TableMeta;

/// The adjacent levels that a merge combines, including both of these.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Runs {
    pub newest: usize,
    pub oldest: usize,
}

/// Returns the most tables of full size that a step finishes. It exceeds the aim, so that no very short step is left.
pub(super) fn tables_max(policy: &PickerPolicy) -> usize {
    policy.step_tables + policy.step_tables / 2
}

/// Returns the most bytes of these tables that a step finishes.
///
/// The limit follows the largest table, so that copying its rest stays a small part of a step, whatever the sizes of
/// the others. It also shrinks with compression, which would otherwise make a step take longer.
pub(super) fn bytes_max(tables: &[&TableMeta], policy: &PickerPolicy) -> u64 {
    tables_max(policy) as u64 * largest_bytes(tables)
}

/// Returns the step that begins at the smallest key of the newer runs.
pub(crate) fn next(levels: &[Vec<&TableMeta>], runs: Runs, policy: &PickerPolicy) -> Compaction {
    assert!(0 < runs.newest && runs.newest < runs.oldest, "a merge has at least two runs");
    let upper = levels[runs.newest..runs.oldest].concat();
    let lower = KeyRange::of(&upper).expect("a run has a table").within(levels, runs.oldest);
    let mut tables = [&upper, lower].concat();
    tables.sort_by_key(|table| &table.smallest);
    let overlaps = overlaps_another(&tables);
    // A table that overlaps no other is not rewritten, so it is in no step with tables that do.
    tables.truncate(overlaps.iter().take_while(|other| **other == overlaps[0]).count());
    if !overlaps[0] {
        return for_disjoint_tables(levels, &tables, runs.oldest, policy);
    }

    // The step is shortened until the disk has space for its upper tables.
    let ends = possible_ends(tables, lower, policy);
    let fitting = ends.partition_point(|end| bytes(&starting_by(&upper, end)) <= policy.upper_bytes_max);
    let Some(last_key) = ends[..fitting].last() else {
        return into_next_level(levels, runs.oldest - 1, levels[runs.oldest - 1][0], policy);
    };
    let mut upper = starting_by(&upper, last_key);
    if bugs::is_active(Bug::StepPassesOlderRows) && upper.iter().any(|table| *table.largest <= **last_key) {
        upper.retain(|table| *table.largest <= **last_key);
    }
    merge_up_to(last_key, &upper, &starting_by(lower, last_key), runs.oldest)
}

/// Merges one table of `from` into the next level, or moves it there if it overlaps nothing. If it overlaps too much
/// for one step, only its first rows are merged.
pub(super) fn into_next_level(
    levels: &[Vec<&TableMeta>],
    from: usize,
    table: &TableMeta,
    policy: &PickerPolicy,
) -> Compaction {
    let into = from + 1;
    let overlapped = KeyRange::of_one(table).within(levels, into);
    if overlapped.is_empty() {
        return Compaction::Move { tables: vec![table.id], into };
    }
    let lower = first_tables(overlapped, bytes_max(overlapped, policy).max(bytes_max(&[table], policy)));
    if lower.len() == overlapped.len() {
        return Compaction::Merge { upper: vec![table.id], lower: ids(lower), into };
    }
    merge_up_to(&lower[lower.len() - 1].largest, &[table], lower, into)
}

/// Returns the step for the first `tables` of a merge, which overlap no other. Most of them only have to be moved.
fn for_disjoint_tables(
    levels: &[Vec<&TableMeta>],
    tables: &[&TableMeta],
    into: usize,
    policy: &PickerPolicy,
) -> Compaction {
    let is_upper = |table: &TableMeta| KeyRange::of_one(table).within(levels, into).is_empty();
    let movable = tables.iter().take_while(|table| is_upper(table) && !may_shrink(table, policy));
    let moved: Vec<u64> = movable.take(policy.step_tables).map(|table| table.id).collect();
    if moved.is_empty() {
        return Compaction::Merge { upper: vec![tables[0].id], lower: Vec::new(), into };
    }
    Compaction::Move { tables: moved, into }
}

/// Returns the keys at which a step over `tables` may end, in ascending order. The last one gives it its full size.
/// `lower` are the tables of the oldest run.
fn possible_ends<'a>(mut tables: Vec<&'a TableMeta>, lower: &[&'a TableMeta], policy: &PickerPolicy) -> Vec<&'a [u8]> {
    tables.sort_by_key(|table| &table.largest);
    let allowed = first_tables(&tables, bytes_max(&tables, policy));
    let end_max = &allowed[allowed.len() - 1].largest;
    let aim = policy.step_tables as u64 * largest_bytes(&tables);
    let finished = if allowed.len() == tables.len() { allowed } else { first_tables(&tables, aim) };
    let mut ends = Vec::new();
    for table in finished {
        let next_lower = lower.get(lower.partition_point(|lower| lower.largest < table.largest));
        let around = next_lower.filter(|lower| lower.smallest <= table.largest && lower.largest <= *end_max);
        ends.push(around.unwrap_or(table).largest.as_slice());
    }
    ends
}

/// Returns as many of the first tables as have at most `bytes_max` together.
fn first_tables<'a, 'b>(tables: &'a [&'b TableMeta], bytes_max: u64) -> &'a [&'b TableMeta] {
    let mut bytes = 0;
    let fitting = tables.iter().take_while(|table| {
        bytes += table.bytes;
        bytes <= bytes_max
    });
    &tables[..fitting.count()]
}

/// Returns the tables that have a key up to `last_key`.
fn starting_by<'a>(tables: &[&'a TableMeta], last_key: &[u8]) -> Vec<&'a TableMeta> {
    tables.iter().copied().filter(|table| *table.smallest <= *last_key).collect()
}

fn merge_up_to(last_key: &[u8], upper: &[&TableMeta], lower: &[&TableMeta], into: usize) -> Compaction {
    if upper.iter().chain(lower).all(|table| *table.largest <= *last_key) {
        return Compaction::Merge { upper: ids(upper), lower: ids(lower), into };
    }
    Compaction::PartialMerge { upper: ids(upper), lower: ids(lower), into, last_key: last_key.to_vec() }
}

/// Returns for each table whether it overlaps another. The tables must be in the order of their smallest keys.
pub(super) fn overlaps_another(tables: &[&TableMeta]) -> Vec<bool> {
    let mut overlaps = Vec::new();
    let mut end_of_earlier = None;
    for (at, table) in tables.iter().enumerate() {
        let overlaps_next = tables.get(at + 1).is_some_and(|next| next.smallest <= table.largest);
        overlaps.push(overlaps_next || end_of_earlier >= Some(&table.smallest));
        end_of_earlier = end_of_earlier.max(Some(&table.largest));
    }
    overlaps
}

/// Returns true if rewriting a table by itself may drop tombstones or many expired values.
fn may_shrink(table: &TableMeta, policy: &PickerPolicy) -> bool {
    let may_purge = table.tombstones > 0 && table.min_version < policy.purge_before;
    may_purge || table.thins_ms.is_some_and(|ms| ms <= policy.expired_ms)
}
