//! Cleanup: removes the rows of slices that this node no longer replicates. Every compaction omits these rows, and each
//! table from before the cleanup is rewritten once. The blob files from before it are then collected as on a full
//! disk, because the members were probably changed for the sake of that space.
//!
//! The state is not persisted: after a restart, the node names the slices again. During cleanup a key may show an older
//! value, so these slices must not be read.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use super::gc::cleanup_collection;
use super::job::Work;
use super::picker::{self, Goal, PickerPolicy};
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::Partitioner;
use crate::base::slices::Slices;
use crate::store::memtable::Memtable;
use crate::store::{State, Store};

/// The cleanup of one shard.
#[derive(Default)]
pub(crate) struct Cleanup {
    /// `None` if no rows are to be removed.
    running: RefCell<Option<Running>>,
}

/// The state of a running cleanup.
struct Running {
    /// The slices whose rows are removed.
    slices: Rc<Slices>,
    /// The newest memtable that may contain rows of the slices.
    memtable: Weak<RefCell<Memtable>>,
    /// Tables with this id or a higher one have no rows of the slices. `None` while such tables may still be created.
    clean_from: Option<u64>,
}

impl Cleanup {
    /// Starts to remove the rows of these slices, unless the running cleanup already covers them all.
    pub(in crate::store) fn start(&self, store: &Store, slices: &Slices) {
        let mut new_slices = slices.clone();
        new_slices.subtract(self.running.borrow().as_ref().map_or(&Slices::NONE, |cleanup| &cleanup.slices));
        if !new_slices.is_empty() {
            store.freeze();
            // The feed does not list removed rows, so it must not serve a stream if the slices return.
            store.feed.end();
            if !bugs::is_active(Bug::CleanupKeepsCachedRows) {
                store.cached_rows.clear();
            }
            let memtable = store.state.borrow().frozen.back().map(Rc::downgrade).unwrap_or_default();
            let slices = Rc::new(slices.clone());
            self.running.replace(Some(Running { slices, memtable, clean_from: None }));
        }
    }

    pub(in crate::store) fn is_running(&self) -> bool {
        self.running.borrow().is_some()
    }

    /// Returns a function that says whether the row of a key is to be removed. Every job that rewrites a table must
    /// omit those rows, because a cleanup takes new tables for clean.
    pub(in crate::store) fn filter(&self, partitioner: Partitioner) -> impl Fn(&[u8]) -> bool + use<> {
        let slices = self.running.borrow().as_ref().map(|cleanup| Rc::clone(&cleanup.slices));
        move |key| slices.as_ref().is_some_and(|slices| slices.contains(partitioner.hash(key).slice()))
    }

    /// Returns the size of the tables that still await cleanup. It is at least 1 until the cleanup has finished.
    pub(crate) fn pending_bytes(&self, store: &Store) -> u64 {
        let Some(Running { clean_from, .. }) = *self.running.borrow() else {
            return 0;
        };
        let levels = store.levels();
        let tables = levels.tables().map(|table| table.meta_with_blobs());
        tables.filter(|table| clean_from.is_none_or(|id| table.id < id)).map(|table| table.bytes).sum::<u64>().max(1)
    }

    /// Returns the next job of the cleanup, and ends the cleanup if none is left. It may be called only while no
    /// compaction of this shard runs.
    pub(super) fn next_job(&self, store: &Store, state: &State, policy: &PickerPolicy) -> Option<Work> {
        let mut cleanup = self.running.borrow_mut();
        let Running { memtable, clean_from, .. } = cleanup.as_mut()?;
        if state.frozen.iter().any(|frozen| Rc::as_ptr(frozen) == memtable.as_ptr()) {
            return None;
        }
        let clean_from = *clean_from.get_or_insert(store.next_table_id.get());
        let rewrite = picker::rewrite(&state.levels.metas(), policy, |table| table.id < clean_from);
        // The rows are gone by now, so a collection that fails must not hold up the next change.
        let may_collect = store.scheduler.is_compaction_working();
        let job = match rewrite {
            None if may_collect => cleanup_collection(store, state, clean_from).map(Work::Collect),
            rewrite => rewrite.map(|plan| Work::Compact(Goal::Cleanup, plan)),
        };
        if job.is_none() {
            *cleanup = None;
        }
        job
    }
}
