//! Cleanup: removes the rows of slices that this node no longer replicates. Every compaction omits these rows, and each
//! table from before the cleanup is rewritten once.
//!
//! The state is not persisted: after a restart, the node names the slices again. During cleanup a key may show an older
//! value, so these slices must not be read.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use super::memtable::Memtable;
use super::pick::{self, Job, Policy};
use super::{State, Store};
use crate::base::slices::Slices;

/// The state of a running cleanup.
pub(super) struct Cleaning {
    /// The slices whose rows are removed.
    pub slices: Rc<Slices>,
    /// The newest memtable that may contain rows of the slices.
    memtable: Weak<RefCell<Memtable>>,
    /// Tables with this id or a higher one have no rows of the slices. `None` while such tables may still be created.
    clean_from: Option<u64>,
}

impl Store {
    /// Starts to remove the rows of these slices, unless the running cleanup already covers them all.
    pub(super) fn give_up(&self, slices: &Slices) {
        let mut more = slices.clone();
        more.subtract(
            self.cleaning
                .borrow()
                .as_ref()
                .map_or(&Slices::NONE, |it| &it.slices),
        );
        if !more.is_empty() {
            self.freeze();
            let memtable = self
                .state
                .borrow()
                .frozen
                .back()
                .map(Rc::downgrade)
                .unwrap_or_default();
            let slices = Rc::new(slices.clone());
            self.cleaning.replace(Some(Cleaning {
                slices,
                memtable,
                clean_from: None,
            }));
        }
    }

    /// Returns the slices whose rows compactions must omit.
    pub(super) fn given_up(&self) -> Option<Rc<Slices>> {
        self.cleaning
            .borrow()
            .as_ref()
            .map(|it| Rc::clone(&it.slices))
    }

    /// Returns the size of the tables that still await cleanup. It is at least 1 until the cleanup has finished.
    #[must_use]
    pub fn unclean_bytes(&self) -> u64 {
        let Some(Cleaning { clean_from, .. }) = *self.cleaning.borrow() else {
            return 0;
        };
        let levels = self.levels();
        let tables = levels.with_levels().map(|(_, table)| table.meta());
        tables
            .filter(|table| clean_from.is_none_or(|id| table.id < id))
            .map(|table| table.bytes)
            .sum::<u64>()
            .max(1)
    }

    /// Returns the next compaction of the cleanup, and ends the cleanup if none is left. It may be called only while no
    /// compaction of this shard runs.
    pub(super) fn next_cleaning(&self, state: &State, policy: &Policy) -> Option<Job> {
        let mut cleaning = self.cleaning.borrow_mut();
        let Cleaning {
            memtable,
            clean_from,
            ..
        } = cleaning.as_mut()?;
        if state
            .frozen
            .iter()
            .any(|frozen| Rc::as_ptr(frozen) == memtable.as_ptr())
        {
            return None;
        }
        let clean_from = *clean_from.get_or_insert(self.next_table_id.get());
        let job = pick::rewrite(&state.levels.metas(), policy, |table| table.id < clean_from);
        if job.is_none() {
            *cleaning = None;
        }
        job
    }
}
