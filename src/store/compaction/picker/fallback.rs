//! Pure. The simple compaction that replaces a plan whose check has failed. Without it, the picker would choose the
//! same plan again, and the shard would stop merging.

use super::{Compaction, KeyRange, PickerPolicy, ids};
use crate::store::format::edit::TableMeta;

/// Returns a compaction that is correct in any tree, but may read more than a planned one. It makes a run of the oldest
/// tables of level 0, or else merges one table of the newest run into the next. Returns `None` if neither is
/// possible.
pub(crate) fn pick(levels: &[Vec<&TableMeta>], policy: &PickerPolicy) -> Option<Compaction> {
    let level_0 = &levels[0];
    let runs = levels.len() - 1;
    let batch = policy.l0_files_max.max(1);
    let is_level_0_due = level_0.len() >= batch || !level_0.is_empty() && runs < 2;
    if is_level_0_due && runs < policy.runs_max {
        return Some(Compaction::NewRun { tables: ids(&level_0[level_0.len().saturating_sub(batch)..]) });
    }
    if runs < 2 {
        return None;
    }
    let table = levels[1][0];
    Some(Compaction::Merge { upper: vec![table.id], lower: ids(KeyRange::of_one(table).within(levels, 2)), into: 2 })
}
