//! Reclaims the space of deleted and overwritten values that no ordinary compaction is going to reach.
//!
//! The picker sees only counts and sizes, which do not show that a few small rows have superseded large values. A
//! survey measures that: it looks up a sample of each table's rows in the memtables and the other tables. Tables with
//! enough superseded bytes are then rewritten without those rows. The newer rows stay where they are, so the cost does
//! not depend on the levels in between. Each rewrite drops a row or shortens level 0, so an idle shard comes to rest.
//!
//! A row is dropped only if its successor is in a table, because a checkpoint contains no memtable.
//!
//! A shard that has changed is surveyed in each round of maintenance or, if it is full, at once. A shard that only
//! frees space for another one still takes puts, so surveying it at once would leave no time for its merges.

mod plan;
mod sample;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use self::plan::{Estimate, Policy, Pressure, Superseded};
use self::sample::Sample;
use super::job::{Job, JobError, Work};
use super::picker::{self, Goal, PickerPolicy};
use crate::store::format::edit::TableMeta;
use crate::store::levels::Levels;
use crate::store::space::disk_space::DiskSpace;
use crate::store::table::Table;
use crate::store::{State, Store};

/// Fewer bytes than this are not sampled.
const SAMPLED_BYTES_MIN: u64 = 16 << 10;
/// The smallest gain that is worth any work is the target size of a table divided by this number.
const GAIN_MIN_DIVISOR: u64 = 64;
/// The memory of one sample with short keys.
const SAMPLE_MEMORY_BYTES: u64 = 3 << 10;
/// A survey makes way for the other jobs of its lane after this long.
const SURVEY_STEP: Duration = Duration::from_millis(100);

/// The state of space reclamation in one shard.
#[derive(Default)]
pub(crate) struct Reclaimer {
    /// True if there has been a write since the last round of maintenance.
    has_writes: Cell<bool>,
    /// True if there has been no write since the round before that.
    is_idle: Cell<bool>,
    /// True if a survey may start although the shard is not full.
    may_survey: Cell<bool>,
    /// True if the last job of the compaction lane was a survey that failed.
    has_failed: Cell<bool>,
    /// The pressure at the start of the last survey, or `None` if the shard has changed since.
    surveyed_under: Cell<Option<Pressure>>,
    /// The ids of the tables at the start of the last survey. All its samples share this set.
    surveyed_ids: RefCell<Rc<BTreeSet<u64>>>,
    /// The ids of the tables that the running survey has yet to visit.
    unvisited: RefCell<BTreeSet<u64>>,
    tables: RefCell<BTreeMap<u64, SurveyedTable>>,
    /// The expected gain of each table that is to be rewritten, by its id.
    planned: RefCell<BTreeMap<u64, u64>>,
}

/// The samples of one table, which are taken when they are first needed, and what they showed last.
#[derive(Default)]
struct SurveyedTable {
    blocks: Option<Sample>,
    blobs: Option<Sample>,
    in_table: Superseded,
    in_blobs: Superseded,
}

impl Reclaimer {
    /// Records that a WAL group has been applied.
    #[inline]
    pub(in crate::store) fn on_write(&self, store: &Store) {
        self.has_writes.set(true);
        self.is_idle.set(false);
        self.surveyed_under.set(None);
        if store.admission.space_state() == DiskSpace::Full {
            store.shared.wake();
        }
    }

    pub(in crate::store) fn on_maintenance(&self) {
        self.is_idle.set(!self.has_writes.take());
        self.may_survey.set(true);
    }

    /// Records a change to the set of tables, in which `gone` have left the tree.
    pub(super) fn on_tables_changed(&self, gone: &[Rc<Table>]) {
        self.surveyed_under.set(None);
        for id in gone.iter().map(|table| table.meta().id) {
            self.tables.borrow_mut().remove(&id);
            self.planned.borrow_mut().remove(&id);
        }
    }

    /// Takes note of a finished job of the compaction lane, and returns true if its result counts for the backoff. A
    /// survey writes nothing, so its success makes up only for a failed survey.
    pub(in crate::store) fn counts_for_backoff(&self, work: &Work, is_ok: bool) -> bool {
        let is_survey = matches!(work, Work::Survey);
        self.has_failed.replace(is_survey && !is_ok) || !is_survey || !is_ok
    }

    /// Returns the space that the planned rewrites are expected to free.
    pub(in crate::store) fn planned_bytes(&self) -> u64 {
        self.planned.borrow().values().sum()
    }

    /// Estimates the memory of the samples.
    pub(in crate::store) fn memory_bytes(&self) -> u64 {
        let tables = self.tables.borrow();
        let samples = tables.values().flat_map(|table| table.blocks.iter().chain(&table.blobs));
        samples.count() as u64 * SAMPLE_MEMORY_BYTES
    }

    /// Returns true if a survey is running or due.
    pub(in crate::store) fn needs_survey(&self, store: &Store) -> bool {
        let pressure = self.pressure(store);
        let may_start = self.may_survey.get() || store.admission.space_state() == DiskSpace::Full;
        may_start && self.surveyed_under.get() != Some(pressure) || !self.unvisited.borrow().is_empty()
    }

    fn pressure(&self, store: &Store) -> Pressure {
        if store.admission.must_reclaim() {
            Pressure::Full
        } else if self.is_idle.get() {
            Pressure::Idle
        } else {
            Pressure::Busy
        }
    }

    /// Returns the next rewrite or step of a survey. Both wait for flushes, which may bring the newer rows.
    pub(super) fn next_work(&self, store: &Store, state: &State, policy: &PickerPolicy) -> Option<Work> {
        if !state.frozen.is_empty() && !store.scheduler.flush_is_blocked.get() {
            return None;
        }
        let planned = self.planned.borrow();
        if planned.is_empty() {
            return self.needs_survey(store).then_some(Work::Survey);
        }
        let is_planned = |table: &TableMeta| planned.contains_key(&table.id);
        Some(Work::Compact(Goal::SupersededRows, picker::rewrite(&state.levels.metas(), policy, is_planned)?))
    }

    /// Runs one step of a survey. The last step plans the rewrites.
    pub(super) async fn survey(&self, job: &Job<'_>) -> Result<(), JobError> {
        let store = job.store;
        let levels = job.store.levels();
        if self.unvisited.borrow().is_empty() {
            let ids: BTreeSet<u64> = levels.tables().map(|table| table.meta().id).collect();
            self.may_survey.set(false);
            self.surveyed_under.set(Some(self.pressure(store)));
            self.unvisited.replace(ids.clone());
            self.surveyed_ids.replace(Rc::new(ids));
        }
        let ids = Rc::clone(&self.surveyed_ids.borrow());
        let until = store.rt.now() + SURVEY_STEP;
        for table in levels.tables() {
            if !self.unvisited.borrow().contains(&table.meta().id) {
                continue;
            }
            if store.rt.now() >= until {
                return Ok(());
            }
            self.visit(job, table, &levels, &ids).await?;
            job.yield_if_due().await?;
            self.unvisited.borrow_mut().remove(&table.meta().id);
        }
        self.unvisited.take();
        self.plan_rewrites(store);
        Ok(())
    }

    async fn visit(
        &self,
        job: &Job<'_>,
        table: &Rc<Table>,
        levels: &Levels,
        ids: &Rc<BTreeSet<u64>>,
    ) -> Result<(), JobError> {
        let store = job.store;
        let meta = table.meta();
        let pressure = self.pressure(job.store);
        if !may_be_superseded(&store.state.borrow(), meta) {
            return Ok(());
        }
        let mut found = self.tables.borrow_mut().remove(&meta.id).unwrap_or_default();
        if found.blocks.is_none() && meta.bytes >= SAMPLED_BYTES_MIN {
            found.blocks = Some(Sample::of_blocks(table).await?);
        }
        let blobs_matter =
            table.blob_bytes() >= SAMPLED_BYTES_MIN && pressure.allowance(table.blob_bytes()) >= meta.bytes;
        if found.blobs.is_none() && blobs_matter {
            found.blobs = Some(Sample::of_blobs(job, table).await?);
        }
        for (sample, superseded) in [(&mut found.blocks, &mut found.in_table), (&mut found.blobs, &mut found.in_blobs)]
        {
            if let Some(sample) = sample {
                sample.search(meta.id, levels, ids).await?;
                *superseded = sample.superseded(&store.state.borrow(), pressure);
            }
        }
        self.tables.borrow_mut().insert(meta.id, found);
        Ok(())
    }

    fn plan_rewrites(&self, store: &Store) {
        let memtable_bytes = store.state.borrow().active.borrow().bytes();
        let policy = Policy {
            pressure: self.pressure(store),
            memtable_bytes: (!store.scheduler.flush_is_blocked.get()).then_some(memtable_bytes),
            gain_min: (store.table_bytes_target() / GAIN_MIN_DIVISOR).max(SAMPLED_BYTES_MIN),
        };
        let mut plan = plan::plan(&self.estimates(store), &policy);
        let futile = store.scheduler.futile_rewrites.tables(&store.state.borrow());
        plan.tables.retain(|id, _| !futile.contains(&(Goal::SupersededRows, *id)));
        if !plan.tables.is_empty() {
            // Another compaction may take a planned table first, and copy its superseded rows.
            self.may_survey.set(true);
        }
        self.planned.replace(plan.tables);
        if plan.flushes {
            store.freeze();
        }
    }

    fn estimates(&self, store: &Store) -> Vec<Estimate> {
        let levels = store.levels();
        let level_0 = || levels.level(0).iter().map(|table| table.meta());
        let mut overlapped: Vec<&TableMeta> = levels.level(1).iter().map(|table| table.meta()).collect();
        overlapped.retain(|meta| {
            level_0().any(|other| other.smallest <= meta.largest)
                && level_0().any(|other| other.largest >= meta.smallest)
        });
        let joins_newest_run = picker::is_small_overlap(overlapped.len(), store.shared.tunables.merge_step_tables);
        let tables = self.tables.borrow();
        let unknown = SurveyedTable::default();
        let estimates = levels.numbered().map(|(level, table)| {
            let meta = table.meta();
            let found = tables.get(&meta.id).unwrap_or(&unknown);
            Estimate {
                id: meta.id,
                level,
                merges_with_level_0: level == 0 || joins_newest_run && overlapped.contains(&meta),
                table_bytes: meta.bytes,
                blob_bytes: table.blob_bytes(),
                in_table: found.in_table,
                in_blobs: found.in_blobs,
            }
        });
        estimates.collect()
    }
}

/// Returns true if a memtable or another table may have a newer row in the key range of `table`.
fn may_be_superseded(state: &State, table: &TableMeta) -> bool {
    let is_newer = |other: &TableMeta| other.id != table.id && other.max_version > table.min_version;
    let mut tables = (0..state.levels.depth()).flat_map(|level| state.levels.overlapping_range(level, table));
    let mut memtables = state.memtables().filter_map(|memtable| memtable.borrow().as_table());
    tables.any(|other| is_newer(other.meta()))
        || memtables.any(|memtable| is_newer(&memtable) && memtable.overlaps(table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successful_survey_ends_only_the_backoff_of_a_survey() {
        let reclaimer = Reclaimer::default();
        assert!(reclaimer.counts_for_backoff(&Work::Survey, false));
        assert!(reclaimer.counts_for_backoff(&Work::Survey, true));
        assert!(reclaimer.counts_for_backoff(&Work::Scrub(1), false));
        assert!(!reclaimer.counts_for_backoff(&Work::Survey, true));
    }
}
