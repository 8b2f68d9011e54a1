//! The parts of a core that the operator's requests use, and the answers that they leave for the coordinator.

use std::path::Path;

use super::status::{NodeStatus, StatusPurpose};
use crate::base::limits::CONNECTION_WARNING_PERIOD;
use crate::base::time::Instant;
use crate::node::peer::membership::Membership;
use crate::node::reconfig::Reconfig;
use crate::node::repair::ReplicaRepair;
use crate::node::shards::Shards;
use crate::node::shared::backup_files::BackupReply;
use crate::node::shared::cluster_view::ClusterView;
use crate::node::shared::counters::{Snapshot, WorkClass};
use crate::node::shared::mailbox::{ReplyTo, RequestId};
use crate::node::shared::mesh::Reply;

/// What [`Admin`](super::Admin) borrows from its core for one call.
pub(crate) struct AdminContext<'a> {
    pub shards: &'a mut Shards,
    /// `None` on a standalone node.
    pub cluster: Option<ClusterParts<'a>>,
    pub data_dir: &'a Path,
    /// The answers that became ready during the call. The caller delivers them in order.
    pub answers: Vec<Answer>,
}

/// The state that a core has only in a cluster.
pub(crate) struct ClusterParts<'a> {
    pub members: &'a mut Membership,
    pub repair: &'a ReplicaRepair,
    pub reconfig: &'a Reconfig,
}

/// The result of an operator's request, or a step of it that the coordinator must take.
pub(crate) enum Answer {
    Reply(ReplyTo, Reply),
    /// This core must hold its transactions until this time. `None` ends the hold.
    HoldTransactions(Option<Instant>),
    /// This core must abort the pending transactions, and send this reply if that succeeds.
    AbortTransactions(ReplyTo, BackupReply),
    /// The status of this node, for a client of this core.
    Status(RequestId, StatusPurpose, Box<NodeStatus>),
}

impl AdminContext<'_> {
    pub(super) fn reply(&mut self, reply_to: ReplyTo, reply: Reply) {
        self.answers.push(Answer::Reply(reply_to, reply));
    }

    /// The counters of this core, with those of its shards and its cache, and of the data that it still has to send to
    /// other members.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let rt = &self.shards.rt;
        let mut snapshot = self.shards.snapshot();
        snapshot.busy[WorkClass::Background as usize] = rt.task_time();
        snapshot.cores.push(self.shards.counters.cpu_samples.get().usage(rt.core(), rt.now(), rt.core_time()));
        if let Some((limit, exceeded_at)) = self.shards.counters.exceeded_limit.get()
            && rt.now().since(exceeded_at) < CONNECTION_WARNING_PERIOD
        {
            snapshot.connection_limit = Some(limit);
        }
        snapshot.overloaded = self.shards.counters.overloaded_kinds(rt.now());
        if let Some(cluster) = &self.cluster {
            cluster.members.peers.add_to(&mut snapshot);
            cluster.repair.add_to(self.shards, &mut snapshot);
            cluster.reconfig.add_to(&mut snapshot);
        }
        snapshot
    }

    /// This node's view of the other members, or `None` on a standalone node.
    pub(crate) fn view(&self) -> Option<ClusterView> {
        Some(self.cluster.as_ref()?.members.view())
    }
}
