//! Recognises the keys of a backup that only former replicas have. Their replicas have deleted them, and have purged
//! the tombstones.

use crate::base::hash::partitioner::Partitioner;
use crate::base::slices::Slices;
use crate::cli::backups::coverage::Coverage;
use crate::cli::backups::is_unused;
use crate::cli::backups::label::read_label;
use crate::cli::offline::offline_dir::OfflineDir;

/// The slices in which the rows of one directory are stale.
#[derive(Clone)]
pub(super) struct StaleSlices {
    partitioner: Partitioner,
    slices: Slices,
    /// False if the backup is too old to say which slices it had yet to hand over.
    pub is_certain: bool,
}

impl StaleSlices {
    /// Returns `None` unless the directory is the backup of a member of one of `clusters`.
    pub(super) fn of(offline: &OfflineDir, clusters: &[Coverage]) -> Option<StaleSlices> {
        let label = read_label(&offline.dir).ok()?.filter(|_| is_unused(&offline.dir))?;
        let mut slices = clusters.iter().find_map(|cluster| cluster.slices_of_others(&offline.dir))?;
        slices.subtract(label.unsent.as_deref().unwrap_or(&Slices::NONE));
        Some(StaleSlices { partitioner: offline.identity?.partitioner, slices, is_certain: label.unsent.is_some() })
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.slices.contains(self.partitioner.hash(key).slice())
    }
}
