//! Applies the rules of [`crate::cluster::latency::proposer`]: chooses the proposer of a key, and finds out whether a
//! peer has taken over from this node.

use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::slices::Slice;
use crate::cluster::latency::proposer::{Candidate, Proposer, accepts, choose, may_have_successor};
use crate::cluster::{PeerState, REPLICAS_MAX};
use crate::node::coordinator::Coordinator;
use crate::node::peer::link::peers::NotSent;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::shared::mesh::CasRequest;
use crate::wire::message::Message;
use crate::wire::paxos::PaxosMessage;

/// The replicas of a key in ring order, as candidates for its proposer.
struct Candidates {
    all: [Candidate; REPLICAS_MAX],
    count: usize,
    me: NodeId,
    uses_latency: bool,
}

impl Candidates {
    fn replicas(&self) -> &[Candidate] {
        &self.all[..self.count]
    }
}

/// A peer to which a request is forwarded.
#[derive(Clone, Copy)]
pub(super) struct RemoteProposer {
    pub node: NodeId,
    /// The position of the peer among the key's replicas.
    pub position: usize,
    /// True if the peer has taken over from this node.
    pub is_successor: bool,
}

impl Coordinator {
    /// The candidates for a key's proposer, or `None` on a standalone node. While any member runs an older version,
    /// latency is ignored, because that member would not make the same choice.
    fn candidates(&self, hash: KeyHash) -> Option<Candidates> {
        let (members, now) = (&self.cluster.as_ref()?.members, self.now());
        let (peers, me) = (&members.peers, members.config.me);
        let is_older = |node: &NodeId| {
            peers.state(*node) != PeerState::Down && !peers.supports_successors(*node)
        };
        let uses_latency = !peers.member_table.others.iter().any(is_older);
        let candidate = |node| Candidate {
            node,
            is_up: peers.state(node) == PeerState::Up,
            is_slow: uses_latency && peers.latencies.is_persistently_slow(node),
            is_successor: uses_latency && self.cas.successors.contains(node, now),
        };
        let replicas = members.placement.replicas(Slice::of(hash.token()));
        let mut all = [candidate(me); REPLICAS_MAX];
        for (slot, node) in all.iter_mut().zip(replicas) {
            *slot = candidate(*node);
        }
        Some(Candidates {
            all,
            count: replicas.len(),
            me,
            uses_latency,
        })
    }

    /// Chooses a key's proposer among the replicas at or after position `from`. `None` stands for this node.
    pub(super) fn find_proposer(&self, hash: KeyHash, from: usize) -> Option<RemoteProposer> {
        let candidates = self.candidates(hash)?;
        let (position, is_successor) = match choose(candidates.replicas(), candidates.me, from) {
            Proposer::Local => return None,
            Proposer::Peer(position) => (position, false),
            Proposer::Successor(position) => (position, true),
        };
        Some(RemoteProposer {
            node: candidates.all[position].node,
            position,
            is_successor,
        })
    }

    /// Decides whether this node proposes a request that `sender` has forwarded. The sender is this node itself if the
    /// request closes an abandoned promise.
    pub(super) fn accept_forwarded(&mut self, hash: KeyHash, sender: NodeId) -> bool {
        if self
            .find_proposer(hash, 0)
            .is_some_and(|it| it.is_successor && it.node == sender)
        {
            // The successor regards this node as the proposer again.
            self.cas.successors.remove(sender);
            return true;
        }
        self.candidates(hash)
            .is_none_or(|it| sender == it.me || accepts(it.replicas(), it.me, sender))
    }

    /// Asks the later replicas of a key whether one of them has taken over from this node, if that is due. The question
    /// is a forwarded read of the key, which only such a replica serves.
    pub(super) fn search_successor(&mut self, cas: &CasRequest, hash: KeyHash, from: usize) {
        let sender = cas.forwarded_by;
        let now = self.now();
        let Some(candidates) = self.candidates(hash).filter(|it| {
            it.uses_latency
                && may_have_successor(it.replicas(), it.me, from, sender)
                && self.cas.successors.take_search(now)
        }) else {
            return;
        };
        let read = self.read_only_cas(cas.key.clone());
        let later = candidates
            .replicas()
            .iter()
            .skip_while(|it| it.node != candidates.me);
        for peer in later.skip(1).filter(|it| it.is_up) {
            // A peer that cannot be asked is no successor.
            self.send_cas(peer.node, (0, RequestKind::SuccessorSearch), &read)
                .ok();
        }
    }

    /// Sends a compare-and-set request to a peer, which is to propose it.
    pub(super) fn send_cas(
        &mut self,
        node: NodeId,
        request: (u64, RequestKind),
        cas: &CasRequest,
    ) -> Result<(), NotSent> {
        let message = Message::Order(PaxosMessage::Decide {
            key: &cas.key,
            condition: cas.proposal.condition,
            needed: cas.proposal.needed,
            change: cas.proposal.change.as_entry(),
        });
        self.send(node, Some(KeyHash::of(&cas.key)), request, &message)
    }

    /// Records whether a peer has served a request as this node's successor.
    pub(in crate::node::coordinator) fn on_successor_response(
        &mut self,
        node: NodeId,
        response: &PeerResponse,
    ) {
        let now = self.now();
        match response {
            PeerResponse::Got(_) | PeerResponse::CasResult { .. } => {
                self.cas.successors.confirm(node, now)
            }
            _ => self.cas.successors.remove(node),
        }
    }
}
