//! The shard's part in the repair of lost rows: it reports its gaps, and closes them.

use super::gaps;
use crate::base::hash::KeyHash;
use crate::base::quote::quoted;
use crate::store::compaction::job::JobError;
use crate::store::format::edit::{Edit, GAPS, TableMeta};
use crate::store::{ReadError, Store};

impl Store {
    /// Returns the key ranges that this shard has lost. The `max_version` of each bounds the versions of the lost rows.
    #[must_use]
    pub(crate) fn gaps(&self) -> Vec<TableMeta> {
        self.state.borrow().gaps.iter().cloned().collect()
    }

    pub(crate) fn has_gaps(&self) -> bool {
        !self.state.borrow().gaps.is_empty()
    }

    /// Returns true if this shard has lost all its rows, and waits for those of the other replicas.
    #[must_use]
    pub(crate) fn is_wiped(&self) -> bool {
        let gaps = &self.state.borrow().gaps;
        !gaps.is_empty() && gaps.cover_all_keys()
    }

    /// Fails if the shard has a gap or a suspect table.
    pub(crate) fn ensure_intact(&self) -> Result<(), ReadError> {
        let state = self.state.borrow();
        if state.gaps.is_empty() && !state.levels.tables().any(|table| table.is_suspect()) {
            Ok(())
        } else {
            Err(gaps::gap_error(self.options.shard, None))
        }
    }

    /// Closes the gaps of single keys that have been written or deleted since, so that their lost rows no longer
    /// matter. After an error the gap stays open until the next call.
    pub(crate) async fn close_overwritten_gaps(&self) {
        let gaps = self.gaps().into_iter();
        for gap in gaps.filter(|gap| gap.smallest == gap.largest && self.is_writable.get()) {
            let key = &gap.smallest;
            let found = self.version_from_disk(key, KeyHash::of(key)).await;
            if found.is_ok_and(|version| version > Some(gap.max_version)) && self.close_gap(gap.id).await.is_ok() {
                let shard = self.options.shard;
                let key = quoted(key);
                self.shared.log()(&format!(
                    "shard {shard}: the damaged value of {key} is harmless: the key has been overwritten or deleted"
                ));
            }
        }
    }

    /// Closes a gap whose rows have been fetched from elsewhere or are given up. After an error the gap stays open.
    pub(crate) async fn close_gap(&self, id: u64) -> Result<(), String> {
        if self.closing.get() || !self.gaps().iter().any(|gap| gap.id == id) {
            return Ok(());
        }
        // Removing one gap twice would contradict the manifest, which is fatal.
        if self.is_closing_gap.replace(true) {
            return Err("a gap is already being closed".to_owned());
        }
        self.scheduler.job_started();
        let edit = Edit { removed: vec![(GAPS, id)], ..self.empty_edit() };
        let committed = self.commit_edit(edit).await;
        if committed.is_ok() {
            self.state.borrow_mut().gaps.remove(id);
        }
        self.is_closing_gap.set(false);
        self.scheduler.job_ended();
        committed.map_err(|error| match error {
            JobError::Manifest(why) => {
                self.fail(&why);
                why
            }
            other => format!("{other:?}"),
        })
    }
}
