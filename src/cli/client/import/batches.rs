//! Pure. Divides the input of `kvstore import` into groups of batches. The batches of one group are sent in parallel.
//!
//! Within a group, a key always goes to the same batch, and a group is stored before the next is sent. So the later of
//! two rows with the same key wins, and after a failure a single number says where to resume.

use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::{IMPORT_BATCH_BYTES, IMPORT_BATCH_ROWS, IMPORT_BATCHES};
use crate::cli::client::ndjson::Row;

/// Consecutive rows of the input, partitioned by key hash into batches.
#[derive(Default)]
pub(super) struct BatchGroup {
    pub(super) batches: [Vec<Row>; IMPORT_BATCHES],
    /// The value of `-skip` that resumes at the first row of this group, if the input is a file.
    pub(super) resume_skip: Option<u64>,
    pub(super) first_key: String,
    pub(super) last_key: String,
    /// The length of each batch's rows in the input.
    batch_bytes: [usize; IMPORT_BATCHES],
}

impl BatchGroup {
    /// Adds a row that has this length in the input, and returns true if its batch is now full.
    pub(super) fn add(&mut self, row: Row, length: usize) -> bool {
        let at = usize::from(Partitioner::UNGROUPED.hash(row.key.as_bytes()).shard(IMPORT_BATCHES as u16));
        if self.rows() == 0 {
            self.first_key.clone_from(&row.key);
        }
        self.batch_bytes[at] += length;
        self.last_key.clone_from(&row.key);
        self.batches[at].push(row);
        self.batches[at].len() >= IMPORT_BATCH_ROWS || self.batch_bytes[at] >= IMPORT_BATCH_BYTES
    }

    pub(super) fn rows(&self) -> usize {
        self.batches.iter().map(Vec::len).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        self.batch_bytes.iter().sum()
    }
}
