//! Decides which epochs a node adopts, and what its file `EPOCH` then says.

use std::rc::Rc;

use super::{EpochState, placement_with_id};
use crate::base::limits::MEMBERS_MAX;
use crate::base::slices::Slices;
use crate::cluster::epoch::{Epoch, format_node_id};
use crate::cluster::formation::Reform;
use crate::cluster::placement::Placement;
use crate::data_dir::epoch_file::{EpochFile, StreamProgress};

impl EpochState {
    /// Adopts `epoch` if it is a later one of this node's cluster, or takes this node into another cluster. A node that
    /// leaves with the epoch adopts it later, once it is drained.
    pub(in crate::node::reconfig) async fn learn(self: &Rc<Self>, epoch: &Epoch) -> Result<(), String> {
        let should_adopt = |file: &EpochFile| match &file.epoch {
            Some(own) if own.era == epoch.era => epoch.number > own.number,
            _ => self.may_join(file, epoch),
        };
        if !should_adopt(&self.file.borrow()) {
            return Ok(());
        }
        Placement::of(epoch)?;
        if self.must_drain_for(epoch) {
            self.start_drain(epoch.clone());
            return Ok(());
        }
        self.update(|file| {
            if should_adopt(file) {
                self.apply_epoch(file, epoch);
            }
        })
        .await
    }

    fn has_rows(&self) -> bool {
        self.sum(|status| status.data_bytes) > 0
    }

    /// True if `epoch`, which is of another cluster, lists this directory, and has allowed for what it holds.
    fn may_join(&self, file: &EpochFile, epoch: &Epoch) -> bool {
        let directory = format_node_id(self.node_uuid);
        let Some(seat) = epoch.members().find(|member| member.node == directory && !epoch.is_old_list()) else {
            return false;
        };
        if self.is_unattached() && !self.has_rows() {
            return true;
        }
        let is_sender = epoch.next.is_some() && seat.since < epoch.number;
        if epoch.is_forced {
            let has_agreed = file.epoch.as_ref().is_none_or(Epoch::is_old_list) || self.reform() == Reform::Pending;
            return is_sender && has_agreed && epoch.number > file.number();
        }
        // A single node keeps its rows, or streams them as it grows. `-force` has accepted those of a replacement.
        let is_single_node = epoch.list.seats.len() == 1 && seat.since < epoch.number;
        let are_rows_expected = is_single_node || epoch.lost.contains(&seat.name);
        file.epoch.is_none() && (file.backup.is_some() || are_rows_expected)
    }

    /// Returns the slices that this directory replicates in `epoch`, or `None` if it is not a member.
    fn slices_in(&self, epoch: &Epoch) -> Option<Slices> {
        let (placement, node) = placement_with_id(epoch, &self.seat_in(epoch)?.name)?;
        Some(placement.slices_of(node?))
    }

    /// Returns the slices of which this directory may have rows that it keeps only if it replicates them in `epoch`.
    fn slices_held(&self, before: Option<&Epoch>, epoch: &Epoch) -> Slices {
        let is_joining = self.seat_in(epoch).is_some_and(|seat| seat.since == epoch.number);
        match before.filter(|before| before.era == epoch.era && self.seat_in(before).is_some()) {
            _ if epoch.is_forced => Slices::NONE,
            // A backup or a single node that founds a cluster has only the slices that the epoch gives it.
            None if !is_joining || !self.has_rows() => Slices::NONE,
            Some(before) if before.number + 1 == epoch.number && !before.is_forced && !before.is_old_list() => {
                self.slices_in(before).unwrap_or(Slices::ALL)
            }
            _ => Slices::ALL,
        }
    }

    /// Updates the file content for a new epoch: detects a rollback, computes the slices to clean up, records former
    /// members, and resets the vote and the streaming progress.
    pub(super) fn apply_epoch(&self, file: &mut EpochFile, epoch: &Epoch) {
        debug_assert!(self.is_writing.get(), "an epoch is adopted only through a durable update");
        let before = file.epoch.take();
        let own = self.seat_in(epoch);
        let same_cluster = before.as_ref().filter(|before| before.era == epoch.era);
        // The directory is rolled back if the member is known to have stored a later epoch than the directory has. A
        // joining node passes this check, because it is not known to have stored any earlier epoch.
        let is_behind = own.is_some_and(|member| member.had > same_cluster.map_or(0, |before| before.number));
        file.is_rolled_back = is_behind || file.is_rolled_back && same_cluster.is_some();
        // The flag is spent when the cluster that it has asked for serves.
        let has_reformed = same_cluster.is_none_or(|before| before.is_forced) && !epoch.is_forced;
        file.is_reformed |= self.config.reconfig.reforms && has_reformed;
        file.to_clean.union(&self.slices_held(before.as_ref(), epoch));
        // A removed node cleans up nothing, because its rows may be all that is left of some write.
        file.to_clean.subtract(&self.slices_in(epoch).unwrap_or(Slices::ALL));
        file.former.extend(before.iter().flat_map(Epoch::members).map(|member| member.name.clone()));
        file.former.retain(|name| epoch.member(name).is_none());
        file.former.drain(..file.former.len().saturating_sub(MEMBERS_MAX));
        file.epoch = Some(epoch.clone());
        file.backup = None;
        file.old_list = None;
        file.vote = Default::default();
        file.streamed.clear();
        // Clients' writes arrive from now on, so a later start could not tell that the node has joined empty.
        let is_joining = epoch.next.is_some() && own.is_some_and(|member| member.since == epoch.number);
        if is_joining && !self.has_rows() {
            file.streamed.extend((0..self.shards).map(|shard| (shard, StreamProgress::default())));
        }
    }
}
