//! What every part of a core needs: the shards, the members, the timers and the outbox.
//!
//! `node::router` owns one [`Core`], and lends it to a part for each call. A part can thus reach its own state and the
//! `Core`, and nothing else. What it needs from another part, it leaves in the [`Outbox`].
//!
//! - `replicas` describes the replicas of keys, and `admission` says how many of them a request needs.
//! - `sources` chooses the shards and replicas from which scans read.
//! - `trusted_time` tells the shards the time by which they may drop data.

pub(super) mod admission;
pub(super) mod outbox;
pub(super) mod replicas;
pub(super) mod sources;
pub(super) mod timers;
pub(super) mod trusted_time;

use self::admission::Admission;
use self::outbox::{Handover, Outbox};
use self::replicas::Replicas;
use self::sources::planner::SourcePlanner;
use self::timers::Timers;
use self::trusted_time::TrustedTime;
use super::messages::address::{ReplyTo, RequestTag, Timer};
use super::messages::epoch::DrainStep;
use super::messages::mesh::{CoreRequest, Msg, MsgKind, Reply, broadcast};
use super::messages::outcome::Outcome;
use super::messages::request_batch::RequestBatch;
use super::peer::clock_bound::ClockWriter;
use super::peer::link::peers::{NotSent, Peers};
use super::peer::membership::Membership;
use super::peer::purging::Purging;
use super::shards::Shards;
use super::shared::counters::Metric;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::wire::protocol::Message;

/// The state of one core that all its parts use.
pub(crate) struct Core {
    pub shards: Shards,
    /// `None` on a standalone node.
    pub cluster: Option<Box<ClusterState>>,
    pub planner: SourcePlanner,
    pub timers: Timers,
    pub trusted_time: TrustedTime,
    pub outbox: Outbox,
}

/// The members of the cluster, and the state that this node keeps in step with them.
pub(crate) struct ClusterState {
    pub members: Membership,
    /// The outbound links, and what this core has heard over them.
    pub peers: Peers,
    pub clock_writer: ClockWriter,
    /// Decides from complete anti-entropy passes which tombstones may be purged.
    pub purging: Purging,
}

impl Core {
    pub(crate) fn new(shards: Shards, cluster: Option<Box<ClusterState>>) -> Core {
        Core {
            trusted_time: TrustedTime::new(&shards.data_dir),
            shards,
            cluster,
            planner: SourcePlanner::default(),
            timers: Timers::default(),
            outbox: Outbox::default(),
        }
    }

    #[inline]
    pub(crate) fn now(&self) -> Instant {
        self.shards.rt.now()
    }

    /// Returns `None` on a standalone node.
    #[inline]
    pub(crate) fn members(&self) -> Option<&Membership> {
        self.cluster.as_ref().map(|cluster| &cluster.members)
    }

    /// Returns `None` on a standalone node.
    #[inline]
    pub(crate) fn peers(&self) -> Option<&Peers> {
        self.cluster.as_ref().map(|cluster| &cluster.peers)
    }

    /// Returns `None` on a standalone node.
    #[inline]
    pub(crate) fn peers_mut(&mut self) -> Option<&mut Peers> {
        self.cluster.as_mut().map(|cluster| &mut cluster.peers)
    }

    /// Tells all cores that this node writes or holds receipts, unless they know.
    pub(crate) fn announce_receipts(&mut self) {
        if self.note_receipts() {
            broadcast(&self.shards.rt, &mut self.shards.port, || MsgKind::HasReceipts);
        }
    }

    /// Makes this core refuse members that would show receipts to clients. Returns true if it has not done so before.
    pub(crate) fn note_receipts(&mut self) -> bool {
        self.peers_mut().is_some_and(|peers| !std::mem::replace(&mut peers.releases.has_receipts, true))
    }

    /// Returns `None` on a standalone node.
    #[inline]
    pub(crate) fn cluster(&self) -> Option<&ClusterState> {
        self.cluster.as_deref()
    }

    #[inline]
    pub(crate) fn replicas(&self) -> Replicas<'_> {
        Replicas { cluster: self.cluster() }
    }

    #[inline]
    pub(crate) fn admission(&self) -> Admission<'_> {
        Admission { replicas: self.replicas() }
    }

    /// Returns the current step if this node is being drained in order to leave the cluster.
    #[inline]
    pub(crate) fn drain_step(&self) -> Option<DrainStep> {
        self.members()?.serving.drain_step
    }

    /// True if the event loop has something to pass on, and so must not park. A link that closes late in an iteration
    /// leaves responses for its requests.
    #[inline]
    pub(crate) fn has_undelivered(&self) -> bool {
        let Outbox { outcomes, answers, writable, handovers, .. } = &self.outbox;
        !(outcomes.is_empty() && answers.is_empty() && writable.is_empty() && handovers.is_empty())
            || self.cluster().is_some_and(|cluster| cluster.peers.has_responses())
    }

    /// Queues a request for another member. A caller that has just read the clock passes `now`, to save a reading.
    #[inline]
    pub(crate) fn send(
        &mut self,
        now: Option<Instant>,
        node: NodeId,
        hash: Option<PlacementHash>,
        tag: RequestTag,
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        let now = now.unwrap_or_else(|| self.now());
        let peers = &mut self.cluster.as_mut().ok_or(NotSent::Down)?.peers;
        peers.send_at(now, node, hash, tag, message)
    }

    /// Passes a request to the part that serves it on core number `to`, which may be this core.
    pub(crate) fn request(&mut self, to: usize, reply_to: ReplyTo, request: CoreRequest) {
        if to == self.shards.rt.core() {
            self.outbox.handovers.push_back(Handover::Request(reply_to, request));
        } else {
            self.shards.send_request(to, reply_to, request);
        }
    }

    /// Sends a reply to a connection, another core or a member. One for a part of this core is queued for the router.
    pub(crate) fn reply(&mut self, reply_to: ReplyTo, reply: Reply) {
        self.outbox.has_replied = true;
        match (reply_to, reply) {
            (ReplyTo::Core { core, ticket }, reply) => self.shards.send_reply(core, ticket, reply),
            (ReplyTo::CoreClient { core, client }, reply) => {
                self.shards.port.send(core, Msg(MsgKind::ReadReply { client, reply }));
            }
            (ReplyTo::Peer(request), reply) => self.outbox.peer_replies.push((request, false, reply)),
            (ReplyTo::PeerDigest(request), reply) => self.outbox.peer_replies.push((request, true, reply)),
            (ReplyTo::Task(ticket), reply) => self.shards.task_requests.finish(ticket, reply),
            (ReplyTo::Discard, _) => {}
            (ReplyTo::Body(token), Reply::Memory(grant)) => self.outbox.admitted.push((token, grant)),
            (ReplyTo::Body(_), _) => self.on_mismatched_reply(reply_to),
            (ReplyTo::Operator(request_id), reply) => match Outcome::for_operator(reply) {
                Some(outcome) => self.outbox.outcomes.push((request_id, outcome)),
                None => self.on_mismatched_reply(reply_to),
            },
            (
                ReplyTo::Coordinator(_)
                | ReplyTo::Admin(_)
                | ReplyTo::Watch(_)
                | ReplyTo::Repair(_)
                | ReplyTo::Gather(_),
                reply,
            ) => self.shards.reply_soon(reply_to, reply),
        }
    }

    /// Sends the answers in a batch to their connections on core number `to`, which may be this core.
    pub(crate) fn send_answers(&mut self, to: usize, batch: Box<RequestBatch>) {
        self.outbox.has_replied = true;
        if batch.answers.len() == 0 {
            self.shards.reuse_batch(batch);
        } else if to == self.shards.rt.core() {
            self.outbox.answers.push_back(batch);
        } else {
            self.shards.return_batch(to, batch);
        }
    }

    /// Handles a reply of a kind that its recipient never asks for. That is a bug, which leaves a request unanswered.
    #[cold]
    pub(crate) fn on_mismatched_reply(&self, reply_to: ReplyTo) {
        let line = format!("internal error: {reply_to:?} got a reply of the wrong kind; please report this");
        self.shards.logger.warn_once_a_minute("reply of the wrong kind", &line);
        debug_assert!(false, "{line}");
    }

    /// Sets the deadline of a request to `NETWORK_TIMEOUT` after `now`.
    #[inline]
    pub(crate) fn set_deadline(&mut self, timer: Timer, now: Instant) {
        if let Some(cluster) = &self.cluster {
            self.timers.deadlines.push_back((now + cluster.members.config.timeout, timer));
        }
    }

    /// Like [`Core::set_deadline`], and also schedules a hedged request for when the replicas `asked` are late.
    pub(crate) fn set_hedged_deadline(&mut self, timer: Timer, now: Instant, asked: impl Iterator<Item = NodeId>) {
        let Some(cluster) = &mut self.cluster else {
            return;
        };
        self.timers.deadlines.push_back((now + cluster.members.config.timeout, timer));
        let delay = cluster.peers.latencies.start_request(asked);
        self.timers.schedule_check(now + delay.min(cluster.members.config.hedge_delay_max()), timer);
    }

    /// Counts a hedged request that has been sent.
    pub(crate) fn count_hedge(&mut self) {
        self.shards.counters.count(Metric::Hedges);
        if let Some(cluster) = &mut self.cluster {
            cluster.peers.latencies.on_hedge();
        }
    }
}
