//! Pure. Divides the input of `kvstore import` into groups of batches. The batches of one group are sent in parallel.
//!
//! Within a group, a key always goes to the same batch, and a group is stored before the next is sent. So the later of
//! two rows with the same key wins, and after a failure a single number says where to resume.

use super::rows::Rows;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::{IMPORT_BATCH_BYTES, IMPORT_BATCH_ROWS, IMPORT_BATCHES};
use crate::cli::StartError;
use crate::cli::client::ndjson::Row;
use crate::cli::client::not_done;

/// Consecutive rows of the input, partitioned by key hash into batches.
#[derive(Default)]
pub(super) struct BatchGroup {
    pub(super) batches: [Vec<Row>; IMPORT_BATCHES],
    /// The value of `-skip` that resumes at the first row of this group.
    pub(super) resume_skip: u64,
    /// The length of the group's rows in the input.
    pub(super) bytes: usize,
    pub(super) last_key: String,
    /// How the input has ended, if this is the last group. An error is reported after the group has been stored.
    pub(super) end: Option<Result<(), StartError>>,
}

impl BatchGroup {
    /// Reads rows until one batch is full or the input ends.
    pub(super) fn read(rows: &mut dyn Rows) -> BatchGroup {
        let mut group = BatchGroup { resume_skip: rows.position(), ..BatchGroup::default() };
        let mut bytes = [0; IMPORT_BATCHES];
        loop {
            let (row, length) = match rows.next() {
                Ok(Some(row)) => row,
                end => {
                    group.end = Some(end.map(drop).map_err(not_done));
                    return group;
                }
            };
            let at = usize::from(Partitioner::UNGROUPED.hash(row.key.as_bytes()).shard(IMPORT_BATCHES as u16));
            bytes[at] += length;
            group.bytes += length;
            group.last_key.clone_from(&row.key);
            group.batches[at].push(row);
            if group.batches[at].len() >= IMPORT_BATCH_ROWS || bytes[at] >= IMPORT_BATCH_BYTES {
                return group;
            }
        }
    }
}
