//! Tells whether the record of a transaction can be reached, and names its members if not.

use std::collections::BTreeSet;

use crate::base::condition::record::record_key;
use crate::base::row_meta::TransactionId;
use crate::cluster::quorum::{Required, mask_of};
use crate::cluster::{REPLICAS_MAX, Target};
use crate::node::core::Core;
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::failure::Failure;

#[derive(Default)]
pub(in crate::node::coordinator) struct ReachableRecords {
    /// The lists of members that failures have named. Each set of replicas leaks its list once.
    member_lists: BTreeSet<&'static str>,
}

impl ReachableRecords {
    /// Fails if the record of `id` has no majority. Once an answer `is_overdue`, suspected members count as down.
    pub(in crate::node::coordinator) fn check(
        &mut self,
        core: &Core,
        id: TransactionId,
        is_overdue: bool,
    ) -> Result<(), Failure> {
        let Some(cluster) = core.replicas().cluster else {
            return Ok(());
        };
        let hash = core.shards.partitioner().hash(&record_key(id.record));
        let mut targets = [NO_TARGET; REPLICAS_MAX];
        let targets = core.replicas().targets(hash, &mut targets);
        let majority = Required::majority(cluster.members.replication_factor());
        let quorum =
            cluster.members.placement.quorum_through(cluster.members.config.me, hash.slice(), targets, majority);
        let is_alive = |target: &Target| target.state.is_usable(!is_overdue);
        let progress = quorum.map(|quorum| quorum.progress(mask_of(targets, is_alive)));
        if progress.is_none_or(|(alive, needed)| alive >= needed) {
            return Ok(());
        }
        let mut names: Vec<&str> = targets.iter().map(|target| cluster.peers.member_table.name(target.node)).collect();
        names.sort_unstable();
        Err(Failure::RecordUnreachable(self.intern(&names.join(", "))))
    }

    /// Returns these names of members in the form in which a failure holds them.
    pub(super) fn intern(&mut self, names: &str) -> &'static str {
        let list = self.member_lists.get(names).copied().unwrap_or_else(|| names.to_owned().leak());
        self.member_lists.insert(list);
        list
    }
}
