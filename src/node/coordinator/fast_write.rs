//! Decides whether a write takes the [fast path](crate::cluster::write::fast_path) and which peers it asks, and
//! continues one whose peers are late or have declined.
//!
//! A row that a silent peer may have stored cannot get another version, so its write may end as `unknown`. A peer that
//! has left a request unanswered for a moment is therefore not asked. Nor is a slow one, whose reply the write would
//! have to await if the other peer declined.

use std::time::Duration;

use super::write::{PendingWrite, WriteRequest};
use super::{Coordinator, Pending, Purpose};
use crate::base::bugs::{self, Bug};
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::quorum::ReplicaMask;
use crate::cluster::write::fast_path::FastPath;
use crate::cluster::{PeerState, REPLICAS_MAX, majority, write};
use crate::node::core::{ClusterState, Core};
use crate::node::messages::address::Timer;
use crate::node::peer::link::peers::Peers;
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::counters::Metric;
use crate::wire::protocol::Message;
use crate::wire::protocol::paxos::PaxosMessage;

/// The interval at which a late write checks whether its silent spare peer has returned.
const SPARE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The bit of the local replica, which is the first target.
const OWN_REPLICA: ReplicaMask = 1;

/// The decision to take the fast path.
pub(super) struct FastPlan {
    fast_path: FastPath,
    /// A version that the key does not exceed on the local replica.
    own_bound: Version,
}

/// Returns `None` if the write must begin with a version query.
pub(super) fn plan_fast_path(core: &Core, request: &WriteRequest) -> Option<FastPlan> {
    let cluster = core.cluster()?;
    let store = core.shards.local(request.shard)?;
    let own_bound = if bugs::is_active(Bug::OwnReplicaIgnored) { Version::ZERO } else { store.newest_version() };
    // A bound beyond the horizon would push the version of every key into the future, so the query looks the key up.
    // A busy log may refuse the row, which must happen before any peer has it.
    let is_usable = request.rows.len() == 1
        && cluster.members.placement.next.is_none()
        && core.replicas().is_complete_replica(&core.shards, request.hash)
        && own_bound <= core.shards.horizon()
        && !store.is_queue_half_full();
    if !is_usable {
        return None;
    }
    let fast_path = choose_peers(cluster, request, core.now())?;
    Some(FastPlan { fast_path, own_bound })
}

/// Chooses the peers that are asked to confirm the version. Returns `None` unless each peer that counts could do so,
/// because the write depends on the second if the first falls silent.
fn choose_peers(cluster: &ClusterState, request: &WriteRequest, now: Instant) -> Option<FastPath> {
    let slice = request.hash.slice();
    let mut targets = [NO_TARGET; REPLICAS_MAX];
    let count = cluster.members.targets(&cluster.peers, slice, &mut targets);
    let targets = &targets[..count];
    let quorum = cluster
        .members
        .placement
        .quorum_through(cluster.members.config.me, slice, targets, request.needed)?
        .with(majority);
    if quorum.is_met(OWN_REPLICA) {
        return None;
    }
    let mut capable = 0;
    let mut asked = 0;
    let mut least_slowness = u32::MAX;
    for (at, target) in targets.iter().enumerate().skip(1) {
        if !quorum.counts(at) || target.state == PeerState::Down {
            continue;
        }
        let peer = 1 << at;
        let completes_majority = quorum.is_met(OWN_REPLICA | peer) || bugs::is_active(Bug::OnePeerConfirmsForAll);
        let is_complete = !cluster.members.is_incomplete(&cluster.peers, slice, target.node);
        if !(completes_majority && is_complete && cluster.peers.takes_fast_write(target.node, request.hash)) {
            return None;
        }
        capable |= peer;
        let slowness = cluster.peers.latencies.slowness(target.node);
        if slowness <= least_slowness && is_responsive(&cluster.peers, target.node, now) {
            asked = if slowness < least_slowness { peer } else { asked | peer };
            least_slowness = slowness;
        }
    }
    (asked != 0).then(|| FastPath::new(asked, capable & !asked))
}

fn is_responsive(peers: &Peers, node: NodeId, now: Instant) -> bool {
    peers.state(node) == PeerState::Up && !peers.is_silent(now, node)
}

/// Returns the peer that an action asks to confirm a version.
pub(super) fn peer_asked_by(action: &write::Action) -> Option<NodeId> {
    if let write::Action::SendIfNewest(node) = action { Some(*node) } else { None }
}

impl PendingWrite {
    pub(super) fn send_if_newest(
        &self,
        core: &mut Core,
        now: Option<Instant>,
        node: NodeId,
        ticket: u64,
    ) -> Result<(), write::Refusal> {
        let now = now.unwrap_or_else(|| core.now());
        let row = self.request.rows[0].as_row();
        self.send_to_peer(core, Some(now), node, ticket, &Message::Paxos(PaxosMessage::AcceptIfNewest { row }))?;
        if let Some(cluster) = &mut core.cluster {
            cluster.peers.expect_prompt_response(now, node);
        }
        Ok(())
    }
}

impl Coordinator {
    pub(super) fn start_fast_write(&mut self, core: &mut Core, request: WriteRequest, plan: FastPlan) {
        core.shards.counters.count(Metric::FastWrites);
        let version = core.shards.next_version_above(plan.own_bound);
        self.replicate(core, request, version, Purpose::Plain, core.replicas().me(), Some(plan.fast_path));
    }

    /// Asks the spare peer of a late write, as soon as that peer is not silent.
    pub(super) fn hedge_fast_write(&mut self, core: &mut Core, ticket: u64, spare: NodeId) {
        let now = core.now();
        if core.cluster().is_some_and(|cluster| is_responsive(&cluster.peers, spare, now)) {
            core.count_hedge();
            self.on_write_event(core, ticket, write::Event::Hedge);
        } else {
            core.timers.schedule_check(now + SPARE_CHECK_INTERVAL, Timer::Write(ticket));
        }
    }

    /// Continues a write whose version no peer has accepted. A peer's bound is its reply to a version query, so the
    /// write has then lost no round trip.
    pub(super) fn restart_fast_write(&mut self, core: &mut Core, ticket: u64) {
        let Some(Pending::Write(pending)) = self.pending.remove(ticket) else {
            return;
        };
        let is_in_epoch = pending.placement.number == core.replicas().epoch();
        // A bound beyond the horizon may stem from another key, and the query finds that out.
        match pending.state_machine.declined_bound().filter(|bound| is_in_epoch && *bound <= core.shards.horizon()) {
            Some(bound) => {
                core.shards.counters.count(Metric::FastWritesRenumbered);
                let version = core.shards.next_version_above(bound);
                self.start_replication(core, pending.request, version, Purpose::Plain, core.replicas().me());
            }
            None => {
                core.shards.counters.count(Metric::FastWritesQueried);
                self.query_newest_version(core, pending.request);
            }
        }
    }
}
