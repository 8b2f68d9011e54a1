//! Runs a compaction that the picker has chosen: merges the inputs, writes disjoint output tables, and swaps them in.
//!
//! Of several rows with the same key, only the one with the highest version is written, regardless of its source. A
//! tombstone is purged only if it is older than `Store::purge_before`, which combines `GC_GRACE`, the purge limit and a
//! confirmed clock, and if no table or memtable outside the inputs may hold an older version of its key. An expired
//! value first becomes a tombstone with the same version. Receipts are dropped without any of these checks.
//!
//! References to blobs are copied as they are. A large value that is still in a table moves to a blob file, but only if
//! the shard has blob files already. An upgrade alone therefore changes no format.
//!
//! If the disk has no space for the whole result beside the inputs, the result is installed incrementally:
//!
//! ```text
//!  upper   |a ......... m ............ z|     stays until the end, so its merged rows exist twice
//!  lower   |a .. f|g .. m|n .. s|t .. z|
//!  result  |a .. f|g .. m|                    the merge has passed m: two lower tables are removed, which frees space
//! ```
//!
//! Until the end, readers search the upper tables first. A tombstone is therefore also kept if one of them has an older
//! version of its key. An interruption in between leaves a valid tree, and a later compaction does the rest.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use super::job::{Job, JobError};
use super::numbering::number_new_run;
use super::outputs::Outputs;
use super::picker::Compaction;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::receipt;
use crate::base::hash::KeyHash;
use crate::base::record::{Entry, OwnedEntry, Row, is_receipt_key};
use crate::base::version::Version;
use crate::store::Store;
use crate::store::feed::purge_delay::PurgeDelay;
use crate::store::format::edit::TableMeta;
use crate::store::history::archive::{Archive, Newest};
use crate::store::history::displaced::Successor;
use crate::store::merge::{LevelCursor, Merge, Source};
use crate::store::space::disk_space::DiskSpace;
use crate::store::table::cursor::CacheUse;
use crate::store::table::newer_rows::NewerRows;
use crate::store::table::{Table, successor_key};

/// What a compaction does with a row whose successor is in a table outside its inputs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Superseded {
    Keep,
    /// This costs a lookup for each row.
    Drop,
}

/// One running compaction.
pub(super) struct Compactor<'a> {
    store: &'a Store,
    job: &'a Job<'a>,
    plan: &'a Compaction,
    /// The ids of all tables of the plan.
    inputs: BTreeSet<u64>,
    superseded: Superseded,
}

/// Tables that are ready to be installed, each with the number of its level.
type Written = Vec<(u8, Rc<Table>)>;

/// The rows of a compaction that go to one level: those that are merged, or the remainder of one table.
#[derive(Clone, Copy)]
struct Part<'a> {
    upper: &'a BTreeSet<u64>,
    lower: &'a BTreeSet<u64>,
    first_key: &'a [u8],
    last_key: Option<&'a [u8]>,
    /// The number of the level of the output.
    number: u8,
}

impl Part<'_> {
    fn reads(&self, id: u64) -> bool {
        self.upper.contains(&id) || self.lower.contains(&id)
    }
}

impl<'a> Compactor<'a> {
    pub(super) fn new(job: &'a Job<'a>, plan: &'a Compaction, superseded: Superseded) -> Compactor<'a> {
        Compactor { store: job.store, job, plan, inputs: plan.inputs().collect(), superseded }
    }

    /// Runs the compaction to completion, and returns the tables of its last edit. After a failure the tree has the
    /// same tables, except for output that was installed incrementally.
    pub(super) async fn run(&self) -> Result<Vec<TableMeta>, JobError> {
        let number = match self.plan.output_level() {
            Some(level) => self.store.levels().numbers()[level],
            None => number_new_run(self.job).await?,
        };
        let upper: BTreeSet<u64> = self.plan.upper().iter().copied().collect();
        let lower: BTreeSet<u64> = self.plan.lower().iter().copied().collect();
        let mut added = Vec::new();
        if let Compaction::Move { .. } = self.plan {
            added.extend(self.tables_of(&upper).into_iter().map(|table| (number, table)));
        } else {
            let may_not_fit = self.claim_output_space(&upper, &lower);
            self.inherit_cache();
            // The remainders are written first, because the picker recognises an unfinished merge by its newer output.
            added = self.copy_remainders().await?;
            let part = Part { upper: &upper, lower: &lower, first_key: b"", last_key: self.plan.last_key(), number };
            added.extend(self.write(part, may_not_fit).await?);
        }
        let removed: Vec<u64> = self.tables_of(&self.inputs).iter().map(|table| table.meta().id).collect();
        let outputs = added.iter().map(|(_, table)| table.meta().clone()).collect();
        self.store.replace_tables(&removed, added).await?;
        self.store.counters.compactions.update(|count| count + 1);
        Ok(outputs)
    }

    /// Copies the rows after the plan's last key to new tables, each in the level from which it comes.
    async fn copy_remainders(&self) -> Result<Written, JobError> {
        let mut copies = Vec::new();
        let Some(last_key) = self.plan.last_key() else {
            return Ok(copies);
        };
        let first_key = successor_key(last_key);
        let levels = self.store.levels();
        for (number, table) in self.plan.inputs().filter_map(|id| levels.find(id)) {
            if *table.meta().largest > *last_key {
                let upper = &BTreeSet::from([table.meta().id]);
                let part = Part { upper, lower: &BTreeSet::new(), first_key: &first_key, last_key: None, number };
                copies.extend(self.write(part, false).await?);
            }
        }
        Ok(copies)
    }

    /// Returns the tables with these ids that are still in the tree, in the order of their smallest keys.
    fn tables_of(&self, ids: &BTreeSet<u64>) -> Vec<Rc<Table>> {
        let levels = self.store.levels();
        let mut tables: Vec<_> = ids.iter().filter_map(|id| levels.find(*id)).map(|(_, table)| table.clone()).collect();
        tables.sort_by(|a, b| a.meta().smallest.cmp(&b.meta().smallest));
        tables
    }

    /// Writes the rows of `part`, and returns the tables that it has not installed incrementally.
    async fn write(&self, part: Part<'_>, may_not_fit: bool) -> Result<Written, JobError> {
        let mut outputs = Outputs::new(self.job, part.number);
        let is_cleaned_up = self.store.cleanup.filter(self.store.partitioner());
        let purge_before = self.store.purge_before();
        let mut purge_delay = PurgeDelay::new(self.store);
        let expired_ms = self.store.expired_ms();
        let mut lower = LowerInputs::new(&self.tables_of(part.lower));
        // Output is installed early only while no tombstone has been purged that hides a row in the upper tables.
        let mut may_install = true;
        let sources = self.sources(part);
        let upper_sources = sources.len() - 1;
        let mut merge = Merge::seek(sources, part.first_key).await?;
        let mut steps = 0u32;
        let mut newer_rows = NewerRows::default();
        let mut archive = Archive::new(self.store);
        while let Some((key, stored)) = merge.head().filter(|(key, _)| part.last_key.is_none_or(|last| *key <= last)) {
            let is_low_on_space = may_not_fit || self.store.admission.space_state() > DiskSpace::Ample;
            // Installing the output so far frees the lower tables that the merge has passed.
            if may_install && is_low_on_space && outputs.is_worth_installing() && lower.is_between(key) {
                let tables = outputs.take().await?;
                archive.finish().await.map_err(JobError::Disk)?;
                self.store.replace_tables(&lower.take_passed(key), tables).await?;
                self.store.unlink_obsolete(self.job.pace).await;
            }
            // An expired value leaves a tombstone, because an older value may lie in another table or replica.
            let expired = self.tombstone_if_expired(key, stored.entry, expired_ms);
            let entry = expired.as_ref().map_or(stored.entry, OwnedEntry::as_entry);
            let purges = self.may_purge(part, key, &entry, purge_before) && !purge_delay.keeps(&entry)
                || expired.is_some() && bugs::is_active(Bug::ExpiredWithoutTombstone);
            if purges || expired.is_some() {
                self.store.history.note_expiry(entry);
            }
            // The upper tables stay until the end, so installing early would uncover their older rows. If space is low,
            // the tombstone is kept instead.
            let needed = purges && merge.has_older_in(upper_sources);
            let newest = if purges && !(needed && is_low_on_space) {
                may_install &= !needed;
                self.store.repair_state_mut().on_purge(&entry);
                Some(Newest::Purged(entry))
            } else if is_cleaned_up(key) || self.drops_receipt(key, entry, expired_ms) {
                None
            } else if self.superseded == Superseded::Drop
                && let Some(successor) = self.find_successor(&mut newer_rows, key, entry.version).await?
            {
                Some(Newest::Replaced(successor))
            } else {
                let is_reference = expired.is_none() && merge.blob().is_some();
                outputs.add(key, entry, stored.late, is_reference).await?;
                if merge.is_hot() {
                    outputs.mark_hot();
                }
                Some(if expired.is_some() { Newest::Replaced(Successor::of(entry)) } else { Newest::Kept })
            };
            if let Some(newest) = newest.filter(|newest| archive.wants(&merge, *newest)) {
                archive.add_dropped(&merge, newest).await;
            }
            if !merge.step()? {
                merge.advance().await?;
            }
            steps += 1;
            if steps.is_multiple_of(16) {
                self.job.yield_if_due().await?;
            }
        }
        drop(merge);
        let tables = outputs.take().await?;
        archive.finish().await.map_err(JobError::Disk)?;
        Ok(tables)
    }

    /// Returns the tombstone that replaces a value which has expired by `expired_ms`, and invalidates its cached row.
    fn tombstone_if_expired(&self, key: &[u8], entry: Entry<'_>, expired_ms: u64) -> Option<OwnedEntry> {
        let tombstone = entry.tombstone_if_expired(expired_ms).filter(|_| !is_receipt_key(key))?;
        self.store.cached_rows.on_expired(expired_ms);
        Some(tombstone)
    }

    /// Returns true for a row under the key of a receipt that nobody needs any more, and accounts for its space. Unlike
    /// a purge, dropping it ends no position of a watch.
    fn drops_receipt(&self, key: &[u8], entry: Entry<'_>, expired_ms: u64) -> bool {
        let is_dropped = is_receipt_key(key) && receipt::is_obsolete(entry, expired_ms);
        if is_dropped {
            self.store.admission.receipt_space.on_dropped(Row { key, entry });
        }
        is_dropped
    }

    /// Accounts for the disk space that the output needs. Returns true if the whole output may not fit beside
    /// the inputs.
    fn claim_output_space(&self, upper: &BTreeSet<u64>, lower: &BTreeSet<u64>) -> bool {
        let bytes = |ids| -> u64 {
            let tables = self.tables_of(ids);
            tables.iter().map(|table| table.meta().bytes).sum()
        };
        let (upper, lower) = (bytes(upper), bytes(lower));
        let may_not_fit = upper + lower > self.store.admission.spare_bytes(&self.store.state.borrow());
        self.store.admission.compaction_pending_bytes.set(if may_not_fit { upper } else { upper + lower });
        may_not_fit
    }

    /// Grants the output the room that the inputs have in the cache.
    fn inherit_cache(&self) {
        if let Some(output) = &self.job.new_tables.cache {
            for id in &self.inputs {
                output.inherit_from(*id);
            }
        }
    }

    /// Returns the sources of a merge, newest first. The last one has the lower tables.
    fn sources(&self, part: Part<'_>) -> Vec<Source> {
        let cache = match self.job.new_tables.cache {
            Some(_) => CacheUse::Peek(Rc::clone(self.store.shared.cache())),
            None => CacheUse::Bypass,
        };
        let levels = self.store.levels();
        let mut runs = Vec::new();
        for level in 0..levels.depth() {
            let tables = levels.level(level).iter().filter(|table| part.upper.contains(&table.meta().id)).cloned();
            if level == 0 {
                runs.extend(tables.map(|table| vec![table]));
            } else {
                runs.push(tables.collect());
            }
        }
        runs.retain(|tables| !tables.is_empty());
        runs.push(self.tables_of(part.lower));
        runs.into_iter().map(|tables| Source::Level(LevelCursor::new(tables, cache.clone()))).collect()
    }

    fn is_input(&self, id: u64) -> bool {
        self.inputs.contains(&id)
    }

    /// Returns a row of `key` above `version` from a table outside the inputs, if there is one.
    async fn find_successor(
        &self,
        newer_rows: &mut NewerRows,
        key: &[u8],
        version: Version,
    ) -> Result<Option<Successor>, JobError> {
        let levels = self.store.levels();
        for table in levels.candidates(key, KeyHash::of(key)).filter(|table| !self.is_input(table.meta().id)) {
            if let Some((successor, _)) = newer_rows.find(table, key, version).await? {
                return Ok(Some(successor));
            }
        }
        Ok(None)
    }

    /// Returns true if `entry` is a tombstone that may be purged, by the rules in the module header.
    fn may_purge(&self, part: Part<'_>, key: &[u8], entry: &Entry<'_>, purge_before: Version) -> bool {
        if !entry.is_purgeable() || entry.version >= purge_before || is_receipt_key(key) {
            return false;
        }
        let state = self.store.state.borrow();
        let in_memory = state.memtables().any(|memtable| {
            let memtable = memtable.borrow();
            let stored = memtable.get(key);
            stored.is_some_and(|stored| stored.entry.version < entry.version)
        });
        let in_tables = state.levels.overlapping(key).any(|table| {
            let meta = table.meta();
            let is_merged = part.reads(meta.id) || bugs::is_active(Bug::RemainderPurgesEarly) && self.is_input(meta.id);
            !is_merged && meta.min_version < entry.version
        });
        !in_memory && !in_tables && !state.gaps.may_hold_older(key, entry.version)
    }
}

/// The input tables of the lower level that have not been replaced yet, in key order.
struct LowerInputs(VecDeque<TableMeta>);

impl LowerInputs {
    fn new(tables: &[Rc<Table>]) -> LowerInputs {
        LowerInputs(tables.iter().map(|table| table.meta().clone()).collect())
    }

    /// Returns the number of tables that end before `key`.
    fn passed(&self, key: &[u8]) -> usize {
        self.0.partition_point(|table| table.largest.as_slice() < key)
    }

    /// Returns true if a merge at `key` has passed at least one table, and is not in the middle of the next one.
    fn is_between(&self, key: &[u8]) -> bool {
        let passed = self.passed(key);
        let next = self.0.get(passed);
        passed > 0 && next.is_none_or(|next| next.smallest.as_slice() >= key)
    }

    fn take_passed(&mut self, key: &[u8]) -> Vec<u64> {
        let passed = self.passed(key);
        self.0.drain(..passed).map(|table| table.id).collect()
    }
}
