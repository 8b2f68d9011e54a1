//! Pure. Tiered compaction: decides which sorted runs are merged (docs/decisions/0065-tiered-compaction.md).
//!
//! MAX_L0_FILES tables of level 0 become a new run. The newest four or more runs are merged if the oldest of them has
//! at most a third of their bytes. All runs are merged when the others reach 3/8 of the oldest, which bounds the space
//! of overwritten values. Of the oldest run in a merge, only the tables within the others' key range count.
//!
//! A long merge takes many steps, between which newer runs are made and merged. Nothing records its progress, because
//! the tree shows it, also after a restart. The oldest run then has new tables where the other inputs have none left:
//!
//! ```text
//! a newer run       |a ................................. z|
//! an input                             |n ...... t|u ... z|
//! an input                             |n .. q|r ....... z|
//! the oldest input  |a .. f|g ....... m|n .... s|t ..... z|
//!                   └─── new tables ───┘
//! ```

use super::step::{self, Runs};
use super::{Compaction, KeyRange, PickerPolicy, bytes, compact_level_0, ids, level_0_inputs};
use crate::store::format::edit::TableMeta;

/// The fewest runs in a merge that leaves out the oldest run.
const TIER_RUNS_MIN: usize = 4;
/// Such a merge is due when its newer runs have this many times the bytes of its oldest.
const TIER_RATIO: f64 = 2.0;
/// All runs are merged when the newer ones have this many times the bytes of the oldest.
const FULL_MERGE_RATIO: f64 = 3.0 / 8.0;
/// A merge is given up below this ratio, because the keys that remain have had too few writes to justify it.
const UNFINISHED_RATIO_MIN: f64 = 1.0 / 8.0;
/// Level 0 joins the newest run if that rewrites at most a step divided by this number, as with ascending keys.
const TINY_OVERLAP_DIVISOR: usize = 16;
/// About this many bytes are merged for each byte that is flushed into a large tree.
pub(crate) const MERGED_PER_FLUSHED_BYTE: u64 = 6;
/// Writers may be ahead of a merge by its size divided by this number before they are throttled.
const LEAD_DIVISOR: u64 = 32;
/// Runs beyond this number count as backlog.
const RUNS_EXPECTED_MAX: usize = 16;
/// This many runs beyond `RUNS_EXPECTED_MAX` throttle writers.
const EXCESS_RUNS_THROTTLED: f64 = 4.0;

/// A compaction that the sizes of the levels call for.
pub(crate) struct Due {
    pub plan: Compaction,
    /// True if it is a step of a merge that needs more steps.
    pub is_long: bool,
}

/// Returns the next compaction, if any is due.
///
/// Newer data goes first, because writers wait for it and it is soon merged. But a merge gets its first step before
/// level 0 is long, since only a merge that has begun can slow the writers.
pub(crate) fn pick(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<Due> {
    let unfinished = match policy.manual_merge {
        Some(runs) => unfinished_merges(&levels[..runs.newest]).pop().or(Some(runs)),
        None => unfinished_merges(levels).pop(),
    };
    let free_levels = unfinished.map_or(levels.len(), |runs| runs.newest);
    let mut urgent = due_runs(levels, 1, free_levels);
    if levels.len() > policy.runs_max || excess_runs(levels) > 0 {
        // Unless the runs count as backlog, no pair is merged while merging level 0 into the newest is cheaper still.
        let ratio_min = if excess_runs(levels) > 0 { 0.0 } else { policy.base_bytes as f64 / bytes(&levels[1]) as f64 };
        urgent = urgent.or(unfinished).or_else(|| cheapest_pair(levels, ratio_min));
    }
    let l0_files_max = policy.l0_files_max.max(1) * if urgent.is_some() { 2 } else { 1 };
    if levels[0].len() >= l0_files_max {
        return Some(Due { plan: for_level_0(levels, free_levels, policy)?, is_long: false });
    }
    let runs = urgent.or(unfinished)?;
    let tables = levels[runs.newest..=runs.oldest].concat();
    Some(Due { plan: step::next(levels, runs, policy), is_long: bytes(&tables) > step::bytes_max(&tables, policy) })
}

/// Returns the merge to work on in a tree that must lose a run, whatever that costs.
pub(super) fn merge_for_fewer_runs(levels: &[Vec<&TableMeta>]) -> Runs {
    unfinished_merges(levels).pop().or_else(|| cheapest_pair(levels, 0.0)).expect("at least two runs are allowed")
}

/// Returns how far the merges of runs are behind the writers. At 1, that alone justifies throttling them. Writers may
/// always be ahead by `lead_bytes`.
pub(crate) fn backlog(levels: &[Vec<&TableMeta>], lead_bytes: u64) -> f64 {
    let mut backlog = excess_runs(levels) as f64 / EXCESS_RUNS_THROTTLED;
    for runs in unfinished_merges(levels) {
        let output = output_so_far(levels, runs.oldest);
        let began_at_id = first_id(&output);
        let mut newer = levels[1..runs.newest].concat();
        newer.retain(|table| table.id > began_at_id);
        let lead = bytes(&newer).saturating_sub(bytes(&output) / MERGED_PER_FLUSHED_BYTE);
        let lead_max = lead_bytes.max(total_bytes(&levels[runs.newest..=runs.oldest]) / LEAD_DIVISOR);
        backlog = backlog.max(lead as f64 / lead_max as f64);
    }
    backlog
}

fn excess_runs(levels: &[Vec<&TableMeta>]) -> usize {
    (levels.len() - 1).saturating_sub(RUNS_EXPECTED_MAX)
}

/// Returns the compaction of level 0. If its output would make a short merge due, it does that merge at once.
fn for_level_0(levels: &[Vec<&TableMeta>], free_levels: usize, policy: &PickerPolicy) -> Option<Compaction> {
    let mut inputs = levels.to_vec();
    inputs[0] = level_0_inputs(&levels[0], policy).to_vec();
    if let Some(runs) = due_runs(&inputs, 0, free_levels) {
        let upper = inputs[..runs.oldest].concat();
        let lower = KeyRange::of(&upper)?.within(levels, runs.oldest);
        let is_short = upper.len() + lower.len() <= step::tables_max(policy) && bytes(&upper) <= policy.upper_bytes_max;
        if is_short && !has_table_to_keep([&upper, lower].concat(), &inputs[0]) {
            return Some(Compaction::Merge { upper: ids(&upper), lower: ids(lower), into: runs.oldest });
        }
    }
    compact_level_0(levels, policy, |tables| tables <= policy.step_tables / TINY_OVERLAP_DIVISOR)
}

/// Returns true if one of the `inputs` overlaps no other, apart from those of level 0, which are always rewritten.
fn has_table_to_keep(mut inputs: Vec<&TableMeta>, level_0: &[&TableMeta]) -> bool {
    inputs.sort_by_key(|table| &table.smallest);
    let overlaps = step::overlaps_another(&inputs);
    inputs.iter().zip(overlaps).any(|(table, overlaps)| !overlaps && !level_0.contains(table))
}

/// Returns the largest merge that is due of the levels from `newest` on. It ends above the level `free_levels`, where
/// the inputs of unfinished merges begin.
fn due_runs(levels: &[Vec<&TableMeta>], newest: usize, free_levels: usize) -> Option<Runs> {
    for oldest in (newest + 1..free_levels).rev() {
        let runs = Runs { newest, oldest };
        let is_due = if oldest == levels.len() - 1 {
            size_ratio(levels, runs) >= FULL_MERGE_RATIO
        } else {
            oldest - newest + 1 >= TIER_RUNS_MIN && size_ratio(levels, runs) >= TIER_RATIO
        };
        if is_due {
            return Some(runs);
        }
    }
    None
}

/// Returns the two adjacent runs whose merge rewrites the least for each byte that it moves, if their [`size_ratio`]
/// is above `ratio_min`.
fn cheapest_pair(levels: &[Vec<&TableMeta>], ratio_min: f64) -> Option<Runs> {
    let mut best_ratio = ratio_min;
    let mut best = None;
    for oldest in 2..levels.len() {
        let runs = Runs { newest: oldest - 1, oldest };
        let ratio = size_ratio(levels, runs);
        if ratio > best_ratio {
            best_ratio = ratio;
            best = Some(runs);
        }
    }
    best
}

/// Returns the merges that have begun and are worth finishing, oldest first.
///
/// Other jobs can leave a tree that looks as if a merge had begun, or hide one. Neither harms the data, because a step
/// is correct in any tree.
fn unfinished_merges(levels: &[Vec<&TableMeta>]) -> Vec<Runs> {
    let mut merges = Vec::new();
    let mut oldest = levels.len() - 1;
    while oldest > 1 {
        if let Some(runs) = begun_merge(levels, oldest)
            && size_ratio(levels, runs) >= UNFINISHED_RATIO_MIN
        {
            merges.push(runs);
            oldest = runs.newest;
        }
        oldest -= 1;
    }
    merges
}

/// Returns the inputs of the merge into the run `oldest`, if one has begun.
fn begun_merge(levels: &[Vec<&TableMeta>], oldest: usize) -> Option<Runs> {
    let last_output = output_so_far(levels, oldest).into_iter().max_by_key(|table| table.id)?;
    let is_input = |run: &[&TableMeta]| run[0].smallest > last_output.largest && first_id(run) < last_output.id;
    let newest = (1..oldest).rev().take_while(|level| is_input(&levels[*level])).last()?;
    Some(Runs { newest, oldest })
}

/// Returns the tables of the run `oldest` that were written after the run above it, and end before that run begins.
fn output_so_far<'a>(levels: &[Vec<&'a TableMeta>], oldest: usize) -> Vec<&'a TableMeta> {
    let above = &levels[oldest - 1];
    let first_id = first_id(above);
    let passed = levels[oldest].iter().take_while(|table| table.largest < above[0].smallest);
    passed.filter(|table| table.id > first_id).copied().collect()
}

/// Returns the id of the table of a run that was written first.
fn first_id(run: &[&TableMeta]) -> u64 {
    run.iter().map(|table| table.id).min().expect("a run has a table")
}

/// Returns the bytes of the newer runs of a merge, divided by the bytes of its oldest run within their key range.
fn size_ratio(levels: &[Vec<&TableMeta>], runs: Runs) -> f64 {
    let upper = levels[runs.newest..runs.oldest].concat();
    let lower = KeyRange::of(&upper).expect("a run has a table").within(levels, runs.oldest);
    bytes(&upper) as f64 / bytes(lower).max(1) as f64
}

fn total_bytes(levels: &[Vec<&TableMeta>]) -> u64 {
    levels.iter().map(|tables| bytes(tables)).sum()
}
