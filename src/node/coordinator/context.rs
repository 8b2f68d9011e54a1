//! The parts of a core that the coordinator lends to its requests: the shards, the links and the timers.

use super::ClusterState;
use super::replicas::Replicas;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::node::peer::link::peers::NotSent;
use crate::node::peer::link::state::RequestTag;
use crate::node::shards::Shards;
use crate::node::shared::counters::Metric;
use crate::wire::protocol::Message;

pub(super) struct RequestContext<'a> {
    pub shards: &'a mut Shards,
    /// `None` on a standalone node.
    pub cluster: Option<&'a mut ClusterState>,
    /// The current time, if the request has just read the clock.
    now: Option<Instant>,
}

/// The request to which a deadline or a hedge belongs, with its ticket.
#[derive(Clone, Copy)]
pub(super) enum Timer {
    /// A request in `Coordinator::pending`.
    Request(u64),
    Query(u64),
    ForwardedCas(u64),
    Scan(u64),
}

/// What a read or write over replicas serves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// An ordinary request. If a promise or an intent is in its way, it is passed to the key's proposer.
    Plain,
    /// A read that returns an intent instead of waiting for it. Only a promise passes it to the key's proposer.
    Peek,
    /// A phase of that proposer, which handles promises and intents itself.
    Paxos,
}

impl ClusterState {
    /// Schedules a further attempt of a request: a hedge, or the retry of a scan.
    #[inline]
    pub(super) fn schedule_hedge(&mut self, due: Instant, timer: Timer) {
        if self.hedges.back().is_none_or(|(at, _)| *at <= due) {
            return self.hedges.push_back((due, timer));
        }
        let place = self.hedges.partition_point(|(at, _)| *at <= due);
        self.hedges.insert(place, (due, timer));
    }
}

impl<'a> RequestContext<'a> {
    #[inline]
    pub(super) fn new(shards: &'a mut Shards, cluster: &'a mut Option<Box<ClusterState>>) -> Self {
        let cluster = cluster.as_deref_mut();
        RequestContext { shards, cluster, now: None }
    }

    /// Makes the deadline and the messages of one step share one reading of the clock.
    #[inline]
    pub(super) fn at(self, now: Option<Instant>) -> Self {
        RequestContext { now, ..self }
    }

    #[inline]
    pub(super) fn now(&self) -> Instant {
        self.now.unwrap_or_else(|| self.shards.rt.now())
    }

    #[inline]
    pub(super) fn replicas(&self) -> Replicas<'_> {
        let members = self.cluster.as_ref().map(|cluster| &cluster.members);
        Replicas { members }
    }

    #[inline]
    pub(super) fn send(
        &mut self,
        node: NodeId,
        hash: Option<PlacementHash>,
        request: RequestTag,
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        let now = self.now();
        let peers = &mut self.cluster.as_mut().ok_or(NotSent::Down)?.members.peers;
        peers.send_at(now, node, hash, request, message)
    }

    /// Sets the deadline of a request to `NETWORK_TIMEOUT` from now.
    pub(super) fn set_deadline(&mut self, timer: Timer) {
        let now = self.now();
        if let Some(cluster) = &mut self.cluster {
            cluster.deadlines.push_back((now + cluster.members.config.timeout, timer));
        }
    }

    /// Like [`RequestContext::set_deadline`], and also schedules a hedged request for when the replicas `asked` are
    /// late.
    pub(super) fn set_hedged_deadline(&mut self, timer: Timer, now: Instant, asked: impl Iterator<Item = NodeId>) {
        let Some(cluster) = &mut self.cluster else {
            return;
        };
        let timeout = cluster.members.config.timeout;
        cluster.deadlines.push_back((now + timeout, timer));
        let delay = cluster.members.peers.latencies.start_request(asked);
        cluster.schedule_hedge(now + delay.min(cluster.members.config.hedge_delay_max()), timer);
    }

    /// Counts a hedged request that has been sent.
    pub(super) fn count_hedge(&mut self) {
        self.shards.counters.count(Metric::Hedges);
        if let Some(cluster) = &mut self.cluster {
            cluster.members.peers.latencies.on_hedge();
        }
    }
}
