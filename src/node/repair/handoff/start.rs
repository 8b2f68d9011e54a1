//! Starts the hinted handoff of a shard.

use super::ShardHints;
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::node::core::ClusterState;
use crate::node::repair::hint_log::HintLog;
use crate::node::shards::Shards;
use crate::store::OpenError;
use crate::store::options::Options;

impl ShardHints {
    /// Opens a shard's hint log. Also returns the slices that are dirty for any node.
    pub(in crate::node) async fn open(
        shards: &Shards,
        cluster: &ClusterState,
        options: &Options,
    ) -> Result<(ShardHints, Slices), OpenError> {
        let ClusterState { members, peers, .. } = cluster;
        let names = peers.member_table.names();
        let warn = shards.logger.warnings();
        let (log, mut pending) =
            HintLog::open(&shards.rt, &options.dir, options.shard, options.node_uuid, names, warn).await?;
        log.divide_disk(shards.owners.shards());
        let mut all_dirty = Slices::NONE;
        // An earlier release may owe slices to a name that it no longer lists. Their present replicas get them instead.
        let mut owed = Slices::NONE;
        for (name, pending) in names.iter().zip(&pending) {
            all_dirty.union(&pending.dirty);
            if peers.member_table.epoch.member(name).is_none() {
                owed.union(&pending.dirty);
            }
        }
        owed.subtract(&members.own_slices);
        for (node, pending) in (0..).map(NodeId).zip(&mut pending).filter(|(node, _)| *node != members.config.me) {
            let mut dirty = members.sendable_slices(peers, node);
            dirty.intersect(&owed);
            dirty.union(&pending.dirty);
            if pending.lost {
                dirty.union(&members.shared_slices(node));
            }
            if dirty != pending.dirty || pending.lost {
                let saved = log.save_dirty(node, &dirty).await;
                saved.map_err(|_| OpenError("cannot record on disk what another member lacks".to_owned(), None))?;
                pending.dirty = dirty;
            }
        }
        let mut hints = ShardHints::new(log, &pending, shards);
        hints.follow_directories(cluster);
        hints.drop_obsolete_dirty_slices(cluster);
        hints.note_lost_members(peers);
        Ok((hints, all_dirty))
    }
}
