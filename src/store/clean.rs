//! Removes the rows of slices that this node has given up: every compaction leaves them out, and each table that is
//! older than that is written again once.
//!
//! Nothing of it is kept over a restart: the node says again which slices these are. A key may show an older value
//! meanwhile, so nobody must read them.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use super::memtable::Memtable;
use super::pick::{self, Job, Policy};
use super::{State, Store};
use crate::base::slices::Slices;

pub(super) struct Cleaning {
    pub slices: Rc<Slices>,
    /// The last memtable that may have such rows.
    memtable: Weak<RefCell<Memtable>>,
    /// Tables from this id on have none; `None`: some are still to be made that do.
    clean_from: Option<u64>,
}

impl Store {
    /// Begins to remove the rows of these slices, unless it is at that already.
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

    /// The slices that a compaction leaves out.
    pub(super) fn given_up(&self) -> Option<Rc<Slices>> {
        self.cleaning
            .borrow()
            .as_ref()
            .map(|it| Rc::clone(&it.slices))
    }

    /// Bytes of tables that may still have such rows; not 0 before it is all over.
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

    /// To be called only while no compaction of this shard runs.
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
