//! Starts the hinted handoff of a shard: opens its hint log, and records which slices this start must send in full.

use std::rc::Rc;

use super::ShardHints;
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::node::core::ClusterState;
use crate::node::repair::hint_log::{HintLog, Pending};
use crate::node::shards::Shards;
use crate::store::OpenError;
use crate::store::options::Options;

/// A shard's hint log, as an earlier process has left it.
pub(in crate::node) struct OpenedHints {
    log: Rc<HintLog>,
    /// What the log holds for each member, indexed by [`NodeId`].
    pending: Vec<Pending>,
    /// The slices that the shard has yet to hand over, and that must be marked for their present replicas.
    pub owed: Slices,
}

impl OpenedHints {
    pub(in crate::node) async fn open(
        shards: &Shards,
        cluster: &ClusterState,
        options: &Options,
    ) -> Result<OpenedHints, OpenError> {
        let present = cluster.peers.member_table.names();
        let names = [present, &cluster.members.hand_over.removed_members(present)].concat();
        let warn = shards.logger.warnings();
        let (log, mut pending) =
            HintLog::open(&shards.rt, &options.dir, options.shard, options.node_uuid, &names, warn).await?;
        let mut dirty = Slices::NONE;
        let mut are_marks_lost = false;
        for (name, pending) in names.iter().zip(&pending) {
            if !cluster.members.hand_over.has_obsolete_marks(name) {
                dirty.union(&pending.dirty);
                are_marks_lost |= pending.lost;
            }
        }
        log.truncate_targets(present.len());
        log.divide_disk(shards.owners.shards());
        pending.truncate(present.len());
        Ok(OpenedHints { log, pending, owed: cluster.members.hand_over.owed_slices(&dirty, are_marks_lost) })
    }

    /// Durably records what the shard must send to other members after this start. `has_rows` is true if the shard has
    /// any rows. The slices in `written_alone` are sent to their replicas, like the owed ones.
    pub(in crate::node) async fn start_handoff(
        self,
        shards: &Shards,
        cluster: &ClusterState,
        has_rows: bool,
        written_alone: &Slices,
    ) -> Result<ShardHints, OpenError> {
        let OpenedHints { log, mut pending, owed } = self;
        let mut for_replicas = if has_rows { owed } else { Slices::NONE };
        for_replicas.union(written_alone);
        for (node, pending) in (0..).map(NodeId).zip(&mut pending) {
            let mut dirty = cluster.members.slices_to_send_in_full(node, has_rows);
            if !cluster.members.hand_over.has_obsolete_marks(cluster.peers.member_table.name(node)) {
                dirty.union(&pending.dirty);
            }
            if node != cluster.members.config.me {
                dirty.union(
                    &for_replicas.iter().filter(|slice| cluster.members.placement.is_replica(*slice, node)).collect(),
                );
                if pending.lost {
                    dirty.union(&cluster.members.shared_slices(node));
                }
            }
            // The dirty slices are saved before any member is contacted. Once a member's new data directory is known,
            // nothing else records that it started empty.
            if dirty != pending.dirty || pending.lost {
                let saved = log.save_dirty(node, &dirty).await;
                saved.map_err(|_| OpenError("cannot record on disk what another member lacks".to_owned(), None))?;
                pending.dirty = dirty;
            }
        }
        let mut hints = ShardHints::new(log, &pending, shards);
        hints.drop_obsolete_dirty_slices(&cluster.members);
        hints.note_lost_members(&cluster.peers);
        Ok(hints)
    }
}
