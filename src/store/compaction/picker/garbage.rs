//! Pure. Chooses the compactions that are made only to drop deleted or expired values.
//!
//! Tombstones are small, so they do not make a merge of runs due, although the values that they hide fill the older
//! runs. A table is therefore merged into the next run for its tombstones alone. They move down towards the values, and
//! are rewritten in place once nothing lies below them and all may be purged. This is worthwhile if enough of the
//! rewritten entries or bytes can be expected to disappear: a quarter, or only a few in cold tables, which nothing else
//! would clean up. Without new writes the process terminates, because a table can move down only a limited number of
//! times, and a rewrite in place that has gained nothing is not repeated.
//!
//! A memtable that does not fill up is flushed for the same reason. A table is also rewritten when enough of its values
//! have expired (see `ExpiryStats`). These estimates assume values of equal size; `reclaim` measures what they miss.

use super::step::into_next_level;
use super::{Compaction, Goal, KeyRange, PickerPolicy, in_place, is_small_overlap, oldest_of_level_0, rewrite};
use crate::store::format::edit::TableMeta;

/// A compaction for tombstones may rewrite at most this many entries or bytes for each one that it removes.
const REWRITTEN_PER_GAIN: u64 = 4;
/// Replaces `REWRITTEN_PER_GAIN` for cold tables, whose last change was long ago.
const REWRITTEN_PER_GAIN_COLD: u64 = 64;

/// Returns a compaction that is worthwhile for the deleted or expired values that it drops.
pub(crate) fn pick(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<(Goal, Compaction)> {
    let is_free = |plan: &Compaction| policy.manual_merge.is_none_or(|runs| plan.output_level() != Some(runs.newest));
    if let Some(plan) = for_tombstones(levels, policy).filter(is_free) {
        return Some((Goal::Tombstones, plan));
    }
    Some((Goal::ExpiredValues, for_expired_values(levels, policy)?))
}

/// Returns true if the tombstones of a memtable alone justify flushing it and then compacting level 0.
pub(crate) fn is_worth_flushing(levels: &[Vec<&TableMeta>], memtable: &TableMeta, policy: &PickerPolicy) -> bool {
    let mut levels = levels.to_vec();
    let Some(newest_first) = levels.first_mut() else {
        return false;
    };
    newest_first.insert(0, memtable);
    let upper = newest_first.clone();
    is_worth_compacting(&levels, 0, &upper, policy)
}

/// Returns the first compaction, from level 0 downwards, that is worthwhile for its tombstones alone.
fn for_tombstones(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<Compaction> {
    // With little disk space a job takes only the oldest tables, which must be compacted before those with the
    // tombstones.
    if is_worth_compacting(levels, 0, levels.first()?, policy) {
        return oldest_of_level_0(levels, policy);
    }
    (1..levels.len()).find_map(|level| {
        let mut tables = levels.get(level)?.iter();
        let table = tables.find(|table| is_worth_compacting(levels, level, &[table], policy))?;
        let range = KeyRange::of_one(table);
        if range.below(levels, level).is_some() {
            return Some(into_next_level(levels, level, table, policy));
        }
        // Older versions in higher levels would prevent purging the tombstones, so those tables must move down first.
        let blocks = |above: &&&TableMeta| range.overlaps(above) && above.min_version < table.max_version;
        if levels.first()?.iter().any(|above| blocks(&above)) {
            return oldest_of_level_0(levels, policy);
        }
        let above = (1..level).find_map(|above| {
            let table = range.within(levels, above).iter().find(blocks)?;
            Some(into_next_level(levels, above, table, policy))
        });
        Some(above.unwrap_or_else(|| in_place(level, table)))
    })
}

/// Returns the first compaction, from level 0 downwards, that drops enough expired values.
fn for_expired_values(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<Compaction> {
    rewrite(levels, policy, |table| {
        let is_due = table.thins_ms.is_some_and(|ms| ms <= policy.expired_ms);
        is_due && !policy.futile_rewrites.contains(&(Goal::ExpiredValues, table.id))
    })
}

/// Returns true if merging `upper`, tables of `level` given newest first, with the tables below them would remove
/// enough entries or bytes.
fn is_worth_compacting(levels: &[Vec<&TableMeta>], level: usize, upper: &[&TableMeta], policy: &PickerPolicy) -> bool {
    if upper.iter().all(|table| table.tombstones == 0) {
        return false;
    }
    let range = KeyRange::of(upper).expect("one of the tables has tombstones");
    // Above a large run, level 0 becomes a run of its own, which drops the values that it hides within itself.
    let becomes_run = level == 0 && !is_small_overlap(range.within(levels, 1).len(), policy.step_tables);
    if becomes_run && removes_enough(upper, &[], policy) {
        return true;
    }
    // Tables that hold only tombstones have no values to remove, so the next level is included too.
    let mut below: Vec<&TableMeta> = Vec::new();
    for level in level + 1..levels.len() {
        if below.iter().all(|table| table.tombstones == table.entries) {
            below.extend(range.within(levels, level));
        }
    }
    removes_enough(upper, &below, policy)
}

/// Returns true if the tombstones of `upper` justify rewriting both sets of tables.
fn removes_enough(upper: &[&TableMeta], below: &[&TableMeta], policy: &PickerPolicy) -> bool {
    let last_change = upper.iter().map(|table| table.max_version).max().unwrap_or_default();
    let mut gain = hidden_values(upper, below);
    let keeps_tombstones = |table: &&TableMeta| {
        let is_delayed = policy.delayed_tables.iter().any(|ids| ids.contains(&table.id));
        is_delayed || policy.futile_rewrites.contains(&(Goal::Tombstones, table.id))
    };
    if last_change < policy.purge_before && !upper.iter().any(keeps_tombstones) {
        gain.entries = upper.iter().map(|table| table.tombstones).sum();
    }
    let rewritten_per_gain =
        if last_change < policy.cold_before { REWRITTEN_PER_GAIN_COLD } else { REWRITTEN_PER_GAIN };
    let rewritten = || upper.iter().chain(below);
    let entries: u64 = rewritten().map(|table| table.entries).sum();
    let bytes: u64 = rewritten().map(|table| table.bytes).sum();
    gain.entries > 0
        && (entries <= gain.entries.saturating_mul(rewritten_per_gain)
            || bytes <= gain.bytes.saturating_mul(rewritten_per_gain))
}

/// A number of live values and their size. The size is estimated as that of their tables, because tombstones are small.
#[derive(Clone, Copy, Default)]
struct LiveValues {
    entries: u64,
    bytes: u64,
}

impl LiveValues {
    fn add(&mut self, table: &TableMeta) {
        let live = table.entries - table.tombstones;
        self.entries += live;
        self.bytes += if live > 0 { table.bytes } else { 0 };
    }

    /// Removes and returns this many values, or all if there are fewer.
    fn take(&mut self, entries: u64) -> LiveValues {
        let entries = entries.min(self.entries);
        let bytes = self.bytes / self.entries.max(1) * entries;
        self.entries -= entries;
        self.bytes -= bytes;
        LiveValues { entries, bytes }
    }
}

/// Estimates the values that the tombstones of `newest_first` can hide in the older of these tables and in `below`. A
/// table has only one entry per key, so its tombstones hide nothing in the table itself.
fn hidden_values(newest_first: &[&TableMeta], below: &[&TableMeta]) -> LiveValues {
    let mut live = LiveValues::default();
    let mut hidden = LiveValues::default();
    for table in below {
        live.add(table);
    }
    for table in newest_first.iter().rev() {
        let taken = live.take(table.tombstones);
        hidden.entries += taken.entries;
        hidden.bytes += taken.bytes;
        live.add(table);
    }
    hidden
}
