//! Keeps nodes with different group separators apart, and gives a joining node the separator of its cluster.
//!
//! The node stores the separator before it answers the cluster's first RPC. No epoch can list it earlier, because only
//! that answer reveals the identity of its directory.

use super::EpochState;
use crate::base::hash::partitioner::Partitioner;
use crate::cluster::epoch_rpc::{EpochOp, EpochRequest};
use crate::cluster::formation::Role;
use crate::data_dir::identity;
use crate::node::messages::epoch::EpochMsg;

impl EpochState {
    /// Checks whether to answer a node with the partitioner `theirs`, and adopts that if this node waits to join.
    pub(super) async fn agree_on_partitioner(&self, theirs: Partitioner, request: &EpochRequest) -> Result<(), String> {
        let asks_to_join = matches!(request.wish, EpochOp::Join(_));
        if asks_to_join || theirs == self.partitioner.get() && self.is_partitioner_durable.get() {
            return Ok(());
        }
        self.wait_for_core_reports().await;
        self.lock_files().await;
        let adopted = self.adopt_partitioner(theirs).await;
        self.is_writing.set(false);
        adopted
    }

    async fn adopt_partitioner(&self, theirs: Partitioner) -> Result<(), String> {
        let own = self.partitioner.get();
        let is_new = self.role() == Role::Waiting && self.sum(|progress| progress.data_bytes) == 0;
        if own != theirs && (own.has_groups() || !is_new) {
            return Err(format!("a node with {theirs} was turned away, because this data directory has {own}"));
        }
        // Even a write that fails may reach the disk, so no other separator is acceptable from now on.
        self.partitioner.set(theirs);
        self.is_partitioner_durable.set(false);
        let written = identity::update(&self.rt, &self.dir, |fields| {
            fields.set_separator(theirs);
            true
        });
        written.await.map_err(|error| format!("NODE cannot be written: {error}"))?;
        self.is_partitioner_durable.set(true);
        self.broadcast(EpochMsg::SetPartitioner(theirs));
        self.logger.info(&format!("this node takes {theirs} from the cluster"));
        Ok(())
    }
}
