//! Recognises the keys that only former replicas have. Their replicas have usually deleted them, and have purged the
//! tombstones.
//!
//! A backup says which slices were still to be handed over, so its other stale keys are left out. A data directory does
//! not, so its stale keys may be deleted ones or the only copies, and the user must choose.

use crate::base::hash::partitioner::Partitioner;
use crate::base::quote::quoted;
use crate::base::slices::Slices;
use crate::cli::StartError;
use crate::cli::backups::coverage::Coverage;
use crate::cli::backups::is_unused;
use crate::cli::offline::offline_dir::OfflineDir;
use crate::data_dir::backup::label::read_label;

/// The slices in which the rows of one directory may be stale.
#[derive(Clone)]
pub(super) struct StaleSlices {
    partitioner: Partitioner,
    /// The slices that the directory does not replicate, and is not known to owe.
    foreign: Slices,
    /// Those of them whose keys are left out.
    left_out: Slices,
}

impl StaleSlices {
    /// Returns `None` unless the directory is that of a member. `clusters` has all directories of the export.
    pub(super) fn of(offline: &OfflineDir, clusters: &[Coverage]) -> Option<StaleSlices> {
        let dir = &offline.dir;
        let mut foreign = Coverage::foreign_slices(dir)?;
        let mut left_out = Slices::NONE;
        if let Some(label) = read_label(dir).ok().flatten().filter(|_| is_unused(dir)) {
            foreign.subtract(label.unsent.as_deref().unwrap_or(&Slices::NONE));
            left_out = clusters.iter().find_map(|cluster| cluster.slices_of_others(dir)).unwrap_or_default();
            left_out.intersect(&foreign);
        }
        Some(StaleSlices { partitioner: offline.identity?.partitioner, foreign, left_out })
    }
}

/// Decides for each live key whether it is printed, and counts the stale ones.
#[derive(Clone)]
pub(super) struct StaleKeys {
    /// One entry for each shard that is read.
    shards: Vec<Option<StaleSlices>>,
    /// `-partial` asks for whatever the directories have.
    is_partial: bool,
    left_out: u64,
    printed: u64,
}

impl StaleKeys {
    pub(super) fn new(shards: Vec<Option<StaleSlices>>, is_partial: bool) -> StaleKeys {
        StaleKeys { shards, is_partial, left_out: 0, printed: 0 }
    }

    /// Returns true if a live key is to be printed. `holders` are the shards that have a row of it.
    pub(super) fn admit(&mut self, key: &[u8], holders: &[usize]) -> Result<bool, StartError> {
        let mut is_left_out = true;
        for holder in holders {
            let Some(stale) = &self.shards[*holder] else {
                return Ok(true);
            };
            let slice = stale.partitioner.hash(key).slice();
            if !stale.foreign.contains(slice) {
                return Ok(true);
            }
            is_left_out &= stale.left_out.contains(slice);
        }
        if is_left_out {
            self.left_out += 1;
        } else if self.is_partial {
            self.printed += 1;
        } else {
            return Err(StartError::new(
                format!("only former replicas have the key {}, so it may have been deleted", quoted(key)),
                "-keep-stale prints such keys; to leave them out, make a backup of all members with kvstore backup -to, \
                 and export that",
            ));
        }
        Ok(!is_left_out)
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let StaleKeys { left_out, printed, .. } = self;
        let mut warnings = Vec::new();
        if *left_out > 0 {
            warnings.push(format!(
                "left out {left_out} keys that only former replicas have; they were deleted, unless a version up to \
                 0.13.0 has failed to hand them over after a change of -peers; -keep-stale prints them"
            ));
        }
        if *printed > 0 {
            warnings.push(format!(
                "printed {printed} keys that only former replicas among these directories have; a member keeps such rows \
                 after a change of -peers and hears of no deletions, so they may be deleted keys; to leave them out, \
                 make a backup of all members with kvstore backup -to, and export that"
            ));
        }
        warnings
    }
}
