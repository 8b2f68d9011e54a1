//! Pure. Limits the client reads that wait for the disk, another core or other replicas, because each may return a
//! value of the maximum length.

use crate::base::limits::READS_WAITING_MAX;
use crate::node::shared::mesh::Failure;

#[derive(Default)]
pub(crate) struct WaitingReads(usize);

impl WaitingReads {
    pub(super) fn admit(&mut self) -> Result<(), Failure> {
        if self.0 >= READS_WAITING_MAX {
            return Err(Failure::Busy);
        }
        self.0 += 1;
        Ok(())
    }

    pub(super) fn release(&mut self) {
        self.0 -= 1;
    }

    /// Returns the number of reads that the next wave of a multi-get may leave waiting. A wave takes only a part of
    /// what is free, so that many multi-gets at once slow each other down instead of having other reads refused.
    pub(crate) fn wave_max(&self) -> usize {
        let free = (READS_WAITING_MAX / 4 * 3).saturating_sub(self.0);
        (free / 3).max(1)
    }
}
