//! Collects the status of this node: sums the counters of all cores and their shards, and adds this node's view of the
//! other members.

use std::collections::VecDeque;
use std::time::Duration;

use super::settings::describe_consistency;
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::node::core::Core;
use crate::node::messages::address::{AdminTicket, ReplyTo, RequestId};
use crate::node::messages::mesh::CoreRequest;
use crate::node::messages::status::{MembersStatus, NodeStatus, RestoreReport, StatusPurpose};
use crate::node::shards::Shards;
use crate::node::shared::access_warning::AccessWarning;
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
    Member(ReplyTo),
}

impl StatusRecipient {
    fn purpose(self) -> Option<StatusPurpose> {
        match self {
            StatusRecipient::Client(_, purpose) => Some(purpose),
            StatusRecipient::ClusterStatus(_) | StatusRecipient::Member(_) => None,
        }
    }
}

/// A status request that waits for the counters of the cores.
struct PendingStatus {
    recipient: StatusRecipient,
    cores_left: usize,
    /// `None` until the first core has replied.
    sum: Option<Box<Snapshot>>,
}

/// The status requests of one core that wait for the counters of the cores.
pub(super) struct StatusCollector {
    pending: Slab<PendingStatus>,
    /// The deadlines of the requests that have one, with their tickets, in ascending order.
    deadlines: VecDeque<(Instant, u64)>,
    /// When the core started.
    started: Instant,
    pub access_warnings: Vec<AccessWarning>,
}

/// A status that is ready, with its recipient.
pub(super) type Collected = (StatusRecipient, NodeStatus);

impl StatusCollector {
    pub(super) fn new(started: Instant) -> StatusCollector {
        StatusCollector { pending: Slab::new(), deadlines: VecDeque::new(), started, access_warnings: Vec::new() }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.pending.len() > 0
    }

    /// The next deadline of a request.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.deadlines.front().map(|(at, _)| *at)
    }

    /// Asks the cores for their counters.
    pub(super) fn start(&mut self, core: &mut Core, recipient: StatusRecipient) {
        let mut cores = vec![core.shards.rt.core()];
        // A busy node must not look broken, so if another core is overloaded, the status is what this core knows.
        if check_other_cores(&core.shards).is_ok() {
            cores.extend(other_cores(&core.shards));
        }
        let ticket = self.pending.insert(PendingStatus { recipient, cores_left: cores.len(), sum: None });
        if cores.len() > 1 && recipient.purpose().is_none_or(StatusPurpose::is_health) {
            self.deadlines.push_back((core.now() + HEALTH_TIMEOUT, ticket));
        }
        for to in cores {
            core.request(to, AdminTicket::NodeStatus(ticket).into(), CoreRequest::Snapshot);
        }
    }

    /// Adds the counters of a core. Returns the status after the last core's.
    pub(super) fn on_snapshot(&mut self, core: &Core, ticket: u64, snapshot: Box<Snapshot>) -> Option<Collected> {
        let pending = self.pending.get_mut(ticket)?;
        match &mut pending.sum {
            Some(sum) => sum.merge(&snapshot),
            None => pending.sum = Some(snapshot),
        }
        pending.cores_left -= 1;
        if pending.cores_left > 0 {
            return None;
        }
        let pending = self.pending.remove(ticket)?;
        Some(self.assemble(core, pending))
    }

    /// Ends one request that has timed out, with the counters collected so far.
    pub(super) fn next_overdue(&mut self, core: &Core, now: Instant) -> Option<Collected> {
        while let Some(ticket) = pop_due(&mut self.deadlines, now) {
            if let Some(pending) = self.pending.remove(ticket) {
                return Some(self.assemble(core, pending));
            }
        }
        None
    }

    fn assemble(&self, core: &Core, pending: PendingStatus) -> Collected {
        let recipient = pending.recipient;
        let sum = *pending.sum.expect("this core replies to itself before any timer is handled");
        let rt = &core.shards.rt;
        let members = core.cluster().map(|cluster| {
            let table = &cluster.peers.member_table;
            MembersStatus {
                replication_factor: cluster.members.replication_factor(),
                has_redundancy: cluster.members.placement.has_redundancy,
                restored: cluster
                    .members
                    .origin
                    .clone()
                    .map(|backup| RestoreReport { backup, accepted: Default::default() }),
                consistency: describe_consistency(&cluster.members),
                view: cluster.members.view(&cluster.peers),
                purge_report: cluster.purging.report(&cluster.members),
                purge_warning: cluster.purging.state().warning.clone(),
                upgrade_warning: cluster.peers.upgrade_warning(),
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
            access_warnings: self.access_warnings.clone(),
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
