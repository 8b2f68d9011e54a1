//! Pure. Plans the next step of a merge of runs.
//!
//! A step moves all rows up to a key from the newer runs into the oldest. That key never falls inside a table of the
//! oldest run. Where it falls inside a newer table, the rest of that table is copied to a new one in the same run:
//!
//! ```text
//!          before                            after
//! newer    |a ............. p|q .... z|                    |n p|q .... z|
//! oldest   |a .. f|g .. m|n .. s|t . z|      |a c|d . h|i m|n .. s|t . z|
//! ```
//!
//! Every step thus replaces whole tables, and leaves each row in one place.

use super::{Compaction, PickerPolicy, bytes, ids, into_next_level};
use crate::base::bugs::{self, Bug};
use crate::store::format::edit::TableMeta;

/// The adjacent levels that a merge combines, including both of these.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Runs {
    pub newest: usize,
    pub oldest: usize,
}

/// Returns the most tables that are merged in one compaction, so that no very short step is left over.
pub(super) fn tables_max(policy: &PickerPolicy) -> usize {
    policy.step_tables + policy.step_tables / 2
}

/// Returns the step that begins at the smallest key of the newer runs.
pub(crate) fn next(levels: &[Vec<&TableMeta>], runs: Runs, policy: &PickerPolicy) -> Compaction {
    assert!(0 < runs.newest && runs.newest < runs.oldest, "a merge has at least two runs");
    let upper = levels[runs.newest..runs.oldest].concat();
    let first_key = upper.iter().map(|table| &table.smallest).min().expect("a run has a table");
    let lower = &levels[runs.oldest];
    let lower = &lower[lower.partition_point(|table| table.largest < *first_key)..];

    let mut tables = [&upper, lower].concat();
    tables.sort_by_key(|table| &table.smallest);
    // A table that overlaps no other is not rewritten, so the step ends before it.
    let count = overlaps_another(&tables).into_iter().take_while(|overlaps| *overlaps).count();
    if count == 0 {
        let table = tables[0];
        let is_trivial_move = !may_shrink(table, policy);
        return Compaction { to: Some(runs.oldest), upper: vec![table.id], is_trivial_move, ..Compaction::default() };
    }
    tables.truncate(count);
    tables.sort_by_key(|table| &table.largest);
    if tables.len() > tables_max(policy) {
        tables.truncate(policy.step_tables);
    }
    // The step is shortened until the disk has space for its upper tables.
    for last_table in tables.iter().rev() {
        let lower = &lower[..lower.partition_point(|table| table.smallest <= last_table.largest)];
        let last_key = lower.last().map_or(&last_table.largest, |table| (&table.largest).max(&last_table.largest));
        let mut inputs = upper.clone();
        inputs.retain(|table| table.smallest <= *last_key);
        if bugs::is_active(Bug::StepPassesOlderRows) && inputs.iter().any(|table| table.largest <= *last_key) {
            inputs.retain(|table| table.largest <= *last_key);
        }
        if bytes(&inputs) <= policy.upper_bytes_max {
            return Compaction {
                to: Some(runs.oldest),
                upper: ids(&inputs),
                lower: ids(lower),
                last_key: inputs.iter().any(|table| table.largest > *last_key).then(|| last_key.clone()),
                is_trivial_move: false,
            };
        }
    }
    into_next_level(levels, runs.oldest - 1, levels[runs.oldest - 1][0])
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
