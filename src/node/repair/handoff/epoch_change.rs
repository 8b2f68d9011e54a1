//! Adapts hinted handoff to membership changes. Dirty slices that two members no longer share are dropped. A hint whose
//! target no longer replicates its slice is redirected to the current replicas. A member that a cancelled change
//! had declared lost is sent all its rows.

use super::{ReplicaRepair, ShardHints, TargetHandoff};
use crate::base::member::NodeId;
use crate::base::record::OwnedRow;
use crate::base::slices::Slices;
use crate::data_dir::hint_row::Hint;
use crate::node::core::ClusterState;
use crate::node::peer::link::peers::Peers;
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;

impl ShardHints {
    /// Adds the new members as targets. `names` lists all nodes in the order of [`NodeId`], beginning with the existing
    /// targets.
    pub(crate) fn add_targets(&mut self, names: &[String], shards: &Shards) {
        for name in &names[self.targets.len()..] {
            self.log.add_target(name);
            self.targets.push(TargetHandoff::new(shards));
        }
    }

    /// Remembers the members that the latest epoch declares lost, in case the change is cancelled.
    pub(crate) fn note_lost_members(&mut self, peers: &Peers) {
        let member_table = &peers.member_table;
        let epoch = &member_table.epoch;
        for lost in epoch.lost.iter().filter_map(|name| epoch.list.member(name)) {
            if let Some(node) = member_table.find(&lost.name) {
                self.targets[node.index()].lost_directory = Some(lost.since);
            }
        }
    }

    /// Marks all shared slices as dirty for each lost directory that is a member's again. It has got no writes during
    /// the change, and its earlier hints have gone to its replacement or to other replicas.
    pub(crate) fn mark_returned_members(&mut self, cluster: &ClusterState) {
        let member_table = &cluster.peers.member_table;
        for (node, target) in (0..).map(NodeId).zip(&mut self.targets) {
            let name = member_table.name(node);
            if member_table.epoch.lost.iter().any(|lost| lost == name) {
                continue;
            }
            if let Some(since) = target.lost_directory.take()
                && member_table.epoch.member(name).is_some_and(|member| member.since == since)
            {
                cluster
                    .members
                    .shared_slices(node)
                    .iter()
                    .for_each(|slice| target.mark_dirty(&cluster.members, node, slice));
            }
        }
    }

    /// True if some member still has to be sent a dirty slice that the member and this node do not both replicate.
    pub(crate) fn has_unshared_dirty_slices(&self, members: &Membership) -> bool {
        (0..).map(NodeId).zip(&self.targets).any(|(node, target)| {
            let mut unshared = target.state.dirty_slices().clone();
            unshared.subtract(&members.shared_slices(node));
            !unshared.is_empty()
        })
    }

    /// Passes the dirty slices of each member that has moved on to its new name.
    pub(crate) fn follow_directories(&mut self, cluster: &ClusterState) {
        let member_table = &cluster.peers.member_table;
        let mut moved = Vec::new();
        for (name, target) in member_table.names().iter().zip(&mut self.targets) {
            let directory = member_table.epoch.member(name).map(|member| member.node.clone()).unwrap_or_default();
            let before = std::mem::replace(&mut target.directory, directory);
            let seat = member_table.epoch.members().find(|member| !before.is_empty() && member.node == before);
            if let Some(node) = seat.filter(|seat| seat.name != *name).and_then(|seat| member_table.find(&seat.name)) {
                moved.push((node, target.state.dirty_slices().clone()));
            }
        }
        for (node, slices) in moved {
            let target = &mut self.targets[node.index()];
            target.shared = None;
            slices.iter().for_each(|slice| target.mark_dirty(&cluster.members, node, slice));
        }
    }

    /// Drops the dirty slices that their target or this node no longer replicates, because a change has handed them
    /// over. A node that is not a member cannot tell.
    pub(crate) fn drop_obsolete_dirty_slices(&mut self, cluster: &ClusterState) {
        if cluster.peers.member_table.role.is_starting() {
            return;
        }
        for (node, target) in (0..).map(NodeId).zip(&mut self.targets) {
            let dirty_before = target.state.dirty_slices().len();
            let sendable = cluster.members.sendable_slices(&cluster.peers, node);
            target.state.retain_dirty(if node == cluster.members.config.me { &Slices::NONE } else { &sendable });
            target.shared = Some(Box::new(sendable));
            target.unsaved |= target.state.dirty_slices().len() != dirty_before;
        }
    }

    /// Drops the dirty slices that this node is about to stream to a member that rejoins under its old name. It must be
    /// called before that streaming begins, which then sends every row that a pass would.
    pub(crate) fn drop_streamed_dirty_slices(&mut self, cluster: &ClusterState) {
        let joiners = cluster.peers.member_table.joiners();
        for transfer in cluster.members.placement.transfers() {
            if transfer.from == cluster.members.config.me && joiners.contains(&transfer.to) {
                let target = &mut self.targets[transfer.to.index()];
                let mut kept = target.state.dirty_slices().clone();
                kept.subtract(&transfer.slices);
                target.unsaved |= kept.len() != target.state.dirty_slices().len();
                target.state.retain_dirty(&kept);
            }
        }
    }
}

/// True if the hints for `node` can be processed now. This node must be a member, and `node` must either be reachable
/// or have left the cluster, in which case its hints are redirected.
pub(super) fn can_process_hints(cluster: &ClusterState, node: NodeId) -> bool {
    let member_table = &cluster.peers.member_table;
    let has_left = member_table.epoch.member(member_table.name(node)).is_none()
        && member_table.epoch.number == cluster.members.placement.number;
    member_table.own_member().is_some() && (has_left || cluster.peers.is_reachable(node))
}

impl ReplicaRepair {
    /// True if this core has yet to hand over slices that this node no longer replicates.
    pub(crate) fn owes_slices(&self, cluster: &ClusterState) -> bool {
        let mut dirty = Slices::NONE;
        for target in self.hints.iter().flat_map(|hints| &hints.targets) {
            dirty.union(target.state.dirty_slices());
        }
        !cluster.members.own_slices.includes(&dirty)
    }

    /// Redirects the hints whose slices their target no longer replicates, by storing them again for the current
    /// replicas. If there are any, it leaves only those in `hints` and returns true, so that the caller removes them
    /// from the log.
    pub(super) fn redirect_hints(
        &mut self,
        shards: &Shards,
        cluster: &ClusterState,
        (shard_index, node): (usize, NodeId),
        hints: &mut Vec<Hint>,
    ) -> bool {
        let placement = &cluster.members.placement;
        let slice = |hint: &Hint| shards.partitioner().hash(&hint.key).slice();
        let is_misdirected = |hint: &Hint| !placement.is_replica(slice(hint), node);
        if !hints.iter().any(is_misdirected) {
            return false;
        }
        hints.retain(is_misdirected);
        for hint in hints.iter() {
            let rows = [OwnedRow { key: hint.key.clone(), entry: hint.entry.clone() }];
            for replica in placement.replicas(slice(hint)) {
                self.store_hints(shards, cluster, *replica, shards.first() + shard_index as u16, &rows);
            }
        }
        true
    }
}
