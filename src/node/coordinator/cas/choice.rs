//! Applies the rules of [`crate::cluster::cas::route`]: chooses the proposer of a key, and finds out whether a peer
//! has taken over from this node.

use super::Cas;
use crate::base::bugs::{self, Bug};
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::cluster::REPLICAS_MAX;
use crate::cluster::cas::route::{Route, Situation, route};
use crate::cluster::latency::proposer::{Candidate, ReplicaOrder, presumed_successor};
use crate::cluster::standing::Standing;
use crate::node::core::Core;
use crate::node::messages::address::CoordinatorTag;
use crate::node::messages::mesh::CasRequest;
use crate::node::peer::link::peers::NotSent;
use crate::node::peer::link::state::PeerResponse;
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::protocol::{Message, RefusalReason};

/// A peer that is to propose a request.
#[derive(Clone, Copy)]
pub(super) struct RemoteProposer {
    pub node: NodeId,
    /// The position of the peer among the key's replicas.
    pub position: usize,
    /// The order of the key's replicas, if the peer has taken over from this node.
    pub successor_for: Option<ReplicaOrder>,
}

/// A [`Route`], with members in place of positions.
pub(super) enum NextHop {
    Local,
    Remote(RemoteProposer),
    Refuse,
    AwaitMember(NodeId),
    AwaitRound,
}

impl Cas {
    /// Decides where a request goes that the replicas before position `from` have refused.
    pub(super) fn find_next_hop(&mut self, core: &mut Core, cas: &CasRequest, from: usize) -> NextHop {
        let sender = cas.forwarded_by;
        // Only this node can close a promise that its own replica has abandoned.
        let Some(cluster) = core.cluster().filter(|cluster| sender != Some(cluster.members.config.me)) else {
            return NextHop::Local;
        };
        let now = core.now();
        let peers = &cluster.peers;
        let me = cluster.members.config.me;
        let nodes = cluster.members.placement.replicas(core.shards.partitioner().hash(&cas.key).slice());
        let order = ReplicaOrder::of(nodes);
        if let Some(sender) = sender {
            // A successor that forwards a request to this node no longer regards itself as the proposer.
            self.successors.remove(order, sender);
        }
        let successor = self.successors.get(order, now);
        let candidate = |node| Candidate {
            node,
            standing: if node != me && bugs::is_active(Bug::EverybodySuspected) {
                Standing::Suspect
            } else {
                peers.standing(now, node)
            },
            pace: peers.latencies.pace(node),
            is_successor: successor == Some(node),
            was_absent: peers.detector.was_absent(now, node),
        };
        let mut replicas = [candidate(me); REPLICAS_MAX];
        for (slot, node) in replicas.iter_mut().zip(nodes) {
            *slot = candidate(*node);
        }
        let replicas = &mut replicas[..nodes.len()];
        if sender.is_none()
            && successor.is_none()
            && let Some(at) = presumed_successor(replicas, me)
        {
            replicas[at].is_successor = !self.successors.was_refused(order, now);
        }
        let has_round = self.by_key.contains_key(&cas.key);
        let absence = peers.detector.own_absence(now).filter(|at| !self.has_taken_back(&cas.key, *at));
        let since_absence = absence.map(|at| now.since(at));
        let route = route(replicas, Situation { me, sender, from, has_round, since_absence });
        // This node would propose, were it not for a successor.
        let is_next = route == Route::Propose || successor.is_some();
        if is_next && self.successors.take_search(order, now) {
            search_successor(core, &cas.key, replicas, order);
        }
        let remote = |position: usize, successor_for| {
            NextHop::Remote(RemoteProposer { node: replicas[position].node, position, successor_for })
        };
        match route {
            Route::Propose => NextHop::Local,
            Route::Forward(position) => remote(position, None),
            Route::ForwardToSuccessor(position) => remote(position, Some(order)),
            Route::Refuse => NextHop::Refuse,
            Route::AwaitReplica(position) => NextHop::AwaitMember(replicas[position].node),
            Route::AwaitRound => NextHop::AwaitRound,
        }
    }

    /// Records whether a peer has served a request as this node's successor.
    pub(in crate::node::coordinator) fn on_successor_response(
        &mut self,
        order: ReplicaOrder,
        node: NodeId,
        response: &PeerResponse,
        now: Instant,
    ) {
        let has_served = match response {
            // Only a proposer reports contention, and a second proposer would make it worse.
            PeerResponse::Refused(why) => *why == RefusalReason::Contended,
            PeerResponse::Lost => false,
            _ => true,
        };
        if has_served {
            self.successors.confirm(order, node, now)
        } else {
            self.successors.on_refused(order, node, now)
        }
    }
}

/// Asks the later replicas of a key whether one of them has taken over from this node. The question is a forwarded
/// read of the key, which only such a replica serves, or one that relays it to an earlier replica.
fn search_successor(core: &mut Core, key: &[u8], replicas: &[Candidate], order: ReplicaOrder) {
    let read = CasRequest::read(key.into(), core.replicas().replication_factor());
    let me = core.replicas().me();
    let later = replicas.iter().skip_while(|replica| Some(replica.node) != me).skip(1);
    for peer in later.filter(|replica| replica.standing.remains_proposer()) {
        // A peer that cannot be asked is no successor.
        send_cas(core, peer.node, CoordinatorTag::SuccessorSearch(order), &read).ok();
    }
}

/// Sends a compare-and-set request to a peer, which is to propose it.
pub(super) fn send_cas(core: &mut Core, node: NodeId, tag: CoordinatorTag, cas: &CasRequest) -> Result<(), NotSent> {
    let is_known = core.peers().is_some_and(|peers| peers.knows_held_cas(node));
    let held_ms = if is_known { u32::try_from(cas.held_for.as_millis()).unwrap_or(u32::MAX) } else { 0 };
    let message = Message::Paxos(PaxosMessage::Cas { key: &cas.key, proposal: cas.proposal.as_borrowed(), held_ms });
    core.send(None, node, Some(core.shards.partitioner().hash(&cas.key)), tag.into(), &message)
}
