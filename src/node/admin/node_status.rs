//! Collects the status of this node: sums the counters of all cores and their shards, and adds this node's view of the
//! other members.

use std::collections::VecDeque;
use std::time::Duration;

use super::settings::describe_consistency;
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::node::core::Core;
use crate::node::messages::address::{AdminTicket, PeerRequestId, ReplyTo, RequestId};
use crate::node::messages::mesh::CoreRequest;
use crate::node::messages::status::{MembersStatus, NodeStatus, RestoreReport, StatusPurpose};
use crate::node::shards::Shards;
use crate::node::shared::counters::Snapshot;
use crate::node::shared::deadlines::pop_due;
use crate::node::shared::failure::Failure;

/// How long a health check waits for the other cores. A stalled disk can block a core for hours.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

/// The recipient of the collected status.
#[derive(Clone, Copy)]
pub(super) enum StatusRecipient {
    Client(RequestId, StatusPurpose),
    /// This node's cluster status query, on behalf of this client.
    ClusterStatus(ReplyTo),
    /// Another member's cluster status query.
    Member(PeerRequestId),
}

impl StatusRecipient {
    fn purpose(self) -> Option<StatusPurpose> {
        match self {
            StatusRecipient::Client(_, purpose) => Some(purpose),
            StatusRecipient::ClusterStatus(_) | StatusRecipient::Member(_) => None,
        }
    }
}

/// A status request that waits for the counters of other cores.
struct PendingStatus {
    recipient: StatusRecipient,
    cores_left: usize,
    sum: Box<Snapshot>,
}

/// The status requests of one core that wait for the counters of the other cores.
pub(super) struct StatusCollector {
    pending: Slab<PendingStatus>,
    /// The deadlines of the requests that have one, with their tickets, in ascending order.
    deadlines: VecDeque<(Instant, u64)>,
    /// When the core started.
    started: Instant,
}

/// A status that is ready, with its recipient.
pub(super) type Collected = (StatusRecipient, NodeStatus);

impl StatusCollector {
    pub(super) fn new(started: Instant) -> StatusCollector {
        StatusCollector { pending: Slab::new(), deadlines: VecDeque::new(), started }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.pending.len() > 0
    }

    /// The next deadline of a request.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.deadlines.front().map(|(at, _)| *at)
    }

    /// Asks the other cores for their counters. Returns the status if it is known at once.
    pub(super) fn start(&mut self, core: &mut Core, recipient: StatusRecipient) -> Option<Collected> {
        let sum = Box::new(snapshot(core));
        let cores_left = other_cores(&core.shards).count();
        // A busy node must not look broken, so if another core is overloaded, the status is what this core knows.
        if cores_left == 0 || check_other_cores(&core.shards).is_err() {
            return Some(self.assemble(core, recipient, *sum));
        }
        let ticket = self.pending.insert(PendingStatus { recipient, cores_left, sum });
        if recipient.purpose().is_none_or(StatusPurpose::is_health) {
            let deadline = core.shards.rt.now() + HEALTH_TIMEOUT;
            self.deadlines.push_back((deadline, ticket));
        }
        for other in other_cores(&core.shards) {
            core.shards.send_request(other, AdminTicket::NodeStatus(ticket).into(), CoreRequest::Snapshot);
        }
        None
    }

    /// Adds the counters of another core. Returns the status after the last core's.
    pub(super) fn on_snapshot(&mut self, core: &Core, ticket: u64, snapshot: &Snapshot) -> Option<Collected> {
        let pending = self.pending.get_mut(ticket)?;
        pending.sum.merge(snapshot);
        pending.cores_left -= 1;
        if pending.cores_left > 0 {
            return None;
        }
        let pending = self.pending.remove(ticket)?;
        Some(self.assemble(core, pending.recipient, *pending.sum))
    }

    /// Ends one request that has timed out, with the counters collected so far.
    pub(super) fn next_overdue(&mut self, core: &Core, now: Instant) -> Option<Collected> {
        while let Some(ticket) = pop_due(&mut self.deadlines, now) {
            if let Some(pending) = self.pending.remove(ticket) {
                return Some(self.assemble(core, pending.recipient, *pending.sum));
            }
        }
        None
    }

    fn assemble(&self, core: &Core, recipient: StatusRecipient, sum: Snapshot) -> Collected {
        let rt = &core.shards.rt;
        let members = core.cluster.as_ref().map(|cluster| {
            let members = &cluster.members;
            let table = &cluster.members.peers.member_table;
            MembersStatus {
                replication_factor: members.replication_factor(),
                restored: members
                    .origin
                    .clone()
                    .map(|backup| RestoreReport { backup, accepted: members.known_members.replaced.clone() }),
                consistency: describe_consistency(members),
                view: members.view(),
                purge_report: cluster.repair.purging.report(members),
                purge_warning: cluster.repair.purging.state().warning.clone(),
                upgrade_warning: members.peers.upgrade_warning(),
                names: table.others.iter().map(|node| (*node, table.name(*node).to_owned())).collect(),
            }
        });
        let status = NodeStatus {
            sum,
            cores: core.shards.owners.cores(),
            shards: core.shards.owners.shards(),
            uptime: rt.now().since(self.started),
            wall_ms: rt.wall_ms(),
            backend: rt.backend(),
            stopping: rt.stop().is_raised(),
            members,
            usage: matches!(recipient.purpose(), None | Some(StatusPurpose::Metrics | StatusPurpose::Prometheus))
                .then(|| rt.usage(&core.shards.data_dir)),
        };
        (recipient, status)
    }
}

pub(super) fn other_cores(shards: &Shards) -> impl Iterator<Item = usize> + use<> {
    let this_core = shards.rt.core();
    (0..shards.owners.cores()).filter(move |core| *core != this_core)
}

/// Fails if another core is overloaded.
pub(super) fn check_other_cores(shards: &Shards) -> Result<(), Failure> {
    other_cores(shards).try_for_each(|core| shards.check_capacity(core))
}

/// The counters of this core, with those of its shards and its cache, and of the data that it still has to send to
/// other members.
pub(crate) fn snapshot(core: &Core) -> Snapshot {
    let mut snapshot = core.shards.snapshot();
    if let Some(cluster) = &core.cluster {
        cluster.members.peers.add_to(&mut snapshot);
        cluster.repair.add_to(&core.shards, &mut snapshot);
        cluster.reconfig.add_to(&mut snapshot);
    }
    snapshot
}
