//! Decides whether a write takes the [fast path](crate::cluster::write::fast_path) and which peers it asks, and
//! continues one whose peers are late or have declined.
//!
//! A row that a peer may have stored cannot get another version. If that peer never answers and the other declines, the
//! write ends as `unknown`. It therefore asks only peers that may be relied on (`cluster::standing`). It leaves out a
//! slow one too, whose reply it would have to await if the other declined.

use super::fast_round::DECLINED;
use super::write::WriteRequest;
use super::{Coordinator, Pending, Purpose};
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::record::Row;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::quorum::{ReplicaMask, Required};
use crate::cluster::standing::{RECHECK_INTERVAL, Standing};
use crate::cluster::write::fast_path::FastPath;
use crate::cluster::{PeerState, REPLICAS_MAX, majority, write};
use crate::node::core::{ClusterState, Core};
use crate::node::messages::address::Timer;
use crate::node::messages::mesh::{Reply, ValidatedKey};
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::counters::Metric;
use crate::wire::protocol::paxos::PaxosMessage;

/// The bit of the local replica, which is the first target.
const OWN_REPLICA: ReplicaMask = 1;

/// What a peer checks before it stores the row of a fast path.
pub(super) enum Precondition {
    /// A plain write: the key has nothing as new as the row.
    Newest,
    /// A fast round: the key has no row above `over`.
    NothingAbove { over: Version, only_adds_data: bool },
    /// The commit of a fast transaction: none of these keys has a row above its version.
    Unchanged(Box<[ValidatedKey]>),
}

impl Precondition {
    /// Returns the message that offers a row to a peer.
    #[inline]
    pub(super) fn offer<'a>(&'a self, row: Row<'a>) -> PaxosMessage<'a> {
        match *self {
            Precondition::Newest => PaxosMessage::AcceptIfNewest { row },
            Precondition::NothingAbove { over, only_adds_data } => {
                PaxosMessage::AcceptOver { row, over, only_adds_data }
            }
            Precondition::Unchanged(ref keys) => {
                let versions = keys.iter().map(|(key, version)| (&**key, *version)).collect();
                PaxosMessage::AcceptIfUnchanged { row, versions }
            }
        }
    }
}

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
    let fast_path = choose_peers(cluster, request.hash, request.needed, core.now(), Standing::Responsive, |_| true)?;
    Some(FastPlan { fast_path, own_bound })
}

/// Chooses the peers that are offered a row at once, none of which has a worse standing than `standing_asked`. Returns
/// `None` unless each peer that counts could confirm the row and `is_capable`, because the write depends on the second
/// if the first falls silent.
pub(super) fn choose_peers(
    cluster: &ClusterState,
    hash: PlacementHash,
    needed: Required,
    now: Instant,
    standing_asked: Standing,
    is_capable: impl Fn(NodeId) -> bool,
) -> Option<FastPath> {
    let ClusterState { members, peers, .. } = cluster;
    let slice = hash.slice();
    let mut targets = [NO_TARGET; REPLICAS_MAX];
    let count = members.targets(peers, slice, &mut targets);
    let targets = &targets[..count];
    let quorum = members.placement.quorum_through(members.config.me, slice, targets, needed)?.with(majority);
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
        let is_complete = !members.is_incomplete(peers, slice, target.node);
        if !(completes_majority && is_complete && peers.reaches_owner_of(target.node, hash) && is_capable(target.node))
        {
            return None;
        }
        capable |= peer;
        let standing = peers.standing(now, target.node);
        let slowness = peers.latencies.slowness(target.node);
        if !standing.is_expected_to_answer() || slowness > least_slowness {
            continue;
        }
        // A slower peer does not stand in for a quiet one, because a version query to the quiet one takes less time.
        if slowness < least_slowness {
            least_slowness = slowness;
            asked = 0;
        }
        if standing <= standing_asked || bugs::is_active(Bug::QuietPeerAsked) {
            asked |= peer;
        }
    }
    (asked != 0).then(|| FastPath::new(asked, capable & !asked))
}

/// Returns the peer that an action asks to confirm a version.
pub(super) fn peer_asked_by(action: &write::Action) -> Option<NodeId> {
    if let write::Action::Offer(node) = action { Some(*node) } else { None }
}

impl Coordinator {
    pub(super) fn start_fast_write(&mut self, core: &mut Core, request: WriteRequest, plan: FastPlan) {
        core.shards.counters.count(Metric::FastWrites);
        let version = core.shards.next_version_above(plan.own_bound);
        let offer = (plan.fast_path, Precondition::Newest);
        self.replicate(core, request, version, Purpose::Plain, core.replicas().me(), Some(offer));
    }

    /// Asks the spare peer of a late write, as soon as that peer may be relied on.
    pub(super) fn hedge_fast_path(&mut self, core: &mut Core, ticket: u64) {
        let Some(Pending::Write(pending)) = self.pending.get(ticket) else {
            return;
        };
        let Some(spare) = pending.state_machine.spare_peer() else {
            return;
        };
        let now = core.now();
        if core.peers_mut().is_some_and(|peers| peers.probe(now, spare).may_be_relied_on()) {
            core.count_hedge();
            self.on_write_event(core, ticket, write::Event::Hedge);
        } else {
            core.timers.schedule_check(now + RECHECK_INTERVAL, Timer::Write(ticket));
        }
    }

    /// Ends a Paxos proposal in doubt if the peer on which it depends has still not answered. A round can settle it.
    pub(super) fn on_peer_silent(&mut self, core: &mut Core, ticket: u64) {
        if matches!(self.pending.get(ticket), Some(Pending::Write(pending)) if pending.state_machine.is_unconfirmed()) {
            self.on_write_event(core, ticket, write::Event::Deadline);
        }
    }

    /// Continues a write whose version no peer has accepted. A peer's bound is its reply to a version query, so the
    /// write has then lost no round trip.
    pub(super) fn restart_fast_write(&mut self, core: &mut Core, ticket: u64) {
        let Some(Pending::Write(pending)) = self.pending.remove(ticket) else {
            return;
        };
        if pending.purpose == Purpose::Paxos {
            return self.reply(core, pending.request.client, Reply::Written(Err(DECLINED)));
        }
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
