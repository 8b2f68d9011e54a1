//! Quorum queries: sends one request to the replicas of a key, and continues when a majority has replied.
//! [`QuorumTracker`] counts the replies.
//!
//! There are two kinds:
//!
//! - Before a write to a majority, `VersionQuery` finds the newest version, and the write gets a higher one. A later
//!   write therefore wins regardless of the clocks. This query normally touches no disk, and is sent together with the
//!   loop iteration's other messages for that member. It goes to the fastest bare majority, and to the other replicas
//!   only if one of those fails or is late. Before a `local_quorum` write, it goes only to this node's zone.
//! - In a Paxos round, `Prepare` is the prepare phase. It goes to all replicas, and yields the newest of their
//!   rows.
//!
//! If either query fails, no row has been written. Replies count only in the epoch in which they were requested.

use std::rc::Rc;

use super::write::WriteRequest;
use super::{Coordinator, Purpose};
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::record::is_receipt_key;
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::placement::Placement;
use crate::cluster::quorum::{Quorum, ReplicaMask, Required};
use crate::cluster::quorum_tracker::{QuorumTracker, Vote};
use crate::cluster::{PeerState, REPLICAS_MAX, Target};
use crate::node::core::Core;
use crate::node::core::replicas::{Replicas, check_alive};
use crate::node::messages::address::{CoordinatorTag, CoordinatorTicket, ReplyTo, Timer};
use crate::node::messages::mesh::{Reply, VersionBound};
use crate::node::peer::link::peers::NotSent;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::failure::{Failure, FreeSpace};
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::protocol::{Message, RefusalReason};
use crate::wire::small_list::SmallList;

/// The quorum queries of one core.
pub(super) struct QuorumQueries {
    pending: Slab<QuorumQuery>,
}

/// A quorum query in flight.
struct QuorumQuery {
    replies: QueryReplies,
    purpose: QueryPurpose,
}

/// What the result of a quorum query is used for.
enum QueryPurpose {
    /// This write waits for its version.
    Write(WriteRequest),
    /// The prepare phase of a Paxos round, whose result goes to this address.
    Prepare(ReplyTo),
}

/// The combined replies to a quorum query so far.
struct QueryReplies {
    hash: PlacementHash,
    /// The placement in effect when the query began.
    placement: Rc<Placement>,
    /// The replicas in the order in which they are queried. Only the first `count` are used.
    targets: [Target; REPLICAS_MAX],
    count: usize,
    /// The quorum of the request, which may be more than the majority that the query needs.
    quorum: Quorum,
    tracker: QuorumTracker,
    /// The replicas that have been queried, as a bit for each position.
    queried: ReplicaMask,
    /// The highest version reported.
    version: Version,
    /// The newest row returned with a promise.
    row: Option<OwnedEntry>,
    /// A replica's reason for refusing, if it is more informative than "unavailable".
    refusal: Option<Failure>,
}

impl QueryReplies {
    /// The initial state of a query among the replicas of this key that count for `needed`. Returns `None` if there are
    /// none, as on a standalone node.
    fn new(replicas: Replicas<'_>, hash: PlacementHash, needed: Required) -> Option<QueryReplies> {
        let placement = replicas.placement()?;
        let mut targets = [NO_TARGET; REPLICAS_MAX];
        let mut count = replicas.targets(hash, &mut targets).len();
        let peers = &replicas.cluster?.peers;
        peers.latencies.sort(&mut targets[..count]);
        let me = peers.config.me;
        let slice = hash.slice();
        let mut quorum = placement.quorum_through(me, slice, &targets[..count], needed)?;
        if needed == Required::LocalQuorum {
            let all = std::mem::replace(&mut targets, [NO_TARGET; REPLICAS_MAX]);
            let local = (0..count).filter(|at| quorum.counts(*at));
            count = local.clone().count();
            targets.iter_mut().zip(local).for_each(|(target, at)| *target = all[at]);
            quorum = placement.quorum_through(me, slice, &targets[..count], needed)?;
        }
        Some(QueryReplies {
            hash,
            placement,
            targets,
            count,
            quorum,
            tracker: QuorumTracker::new(quorum),
            queried: 0,
            version: Version::ZERO,
            row: None,
            refusal: None,
        })
    }

    fn send_version_query(&mut self, core: &mut Core, now: Instant, ticket: u64, request: &WriteRequest, all: bool) {
        let keys = SmallList::map_of(&request.rows, |row| &*row.key);
        let horizon = core.shards.horizon();
        self.send(core, now, ticket, &Message::Paxos(PaxosMessage::VersionQuery { horizon, keys }), all);
    }

    /// Sends the query to replicas that have not had it yet. A majority is enough, unless `all` is set, a replica is
    /// not up, or a replica has failed or is bootstrapping.
    fn send(&mut self, core: &mut Core, now: Instant, ticket: u64, message: &Message<'_>, all: bool) {
        let all = all || self.targets().iter().any(|target| target.state != PeerState::Up);
        for at in 0..self.count {
            let is_needed = all || !self.tracker.are_all_complete() || self.tracker.needs(at, self.queried);
            if self.queried >> at & 1 != 0 || !is_needed {
                continue;
            }
            self.queried |= 1 << at;
            let Target { node, state } = self.targets[at];
            let reply = match state {
                PeerState::Down => Some(Reply::Got(Err(Failure::Closed))),
                _ if core.replicas().is_me(node) => query_local_replica(core, ticket, self.hash, message),
                _ => query_peer(core, now, node, ticket, self.hash, message),
            };
            if let Some(reply) = reply {
                self.add(node, reply);
            }
        }
    }

    fn targets(&self) -> &[Target] {
        &self.targets[..self.count]
    }

    fn add(&mut self, node: NodeId, reply: Reply) {
        let Some(position) = self.targets().iter().position(|target| target.node == node) else {
            return;
        };
        let vote = match reply {
            Reply::VersionBound(Ok(VersionBound { version, bootstrapping })) => {
                self.version = self.version.max(version);
                if bootstrapping { Vote::Partial } else { Vote::Whole }
            }
            Reply::Got(Ok(row)) => {
                let rows = self.row.take().into_iter().chain(row);
                self.row = rows.max_by(|a, b| a.as_entry().order(&b.as_entry()));
                Vote::Whole
            }
            Reply::VersionBound(Err(failure)) | Reply::Got(Err(failure)) => {
                if let Failure::Preempted(_) | Failure::Busy | Failure::Full(_) | Failure::Damaged(_) = failure {
                    self.refusal = Some(failure);
                }
                Vote::Missing
            }
            _ => Vote::Missing,
        };
        self.tracker.add(position, vote);
    }

    /// True if the result is known. A preempted proposer retries at once, because the other replicas may never reply.
    fn is_decided(&self) -> bool {
        self.tracker.is_enough().is_some() || matches!(self.refusal, Some(Failure::Preempted(_)))
    }
}

impl QuorumQueries {
    pub(super) fn new() -> QuorumQueries {
        QuorumQueries { pending: Slab::new() }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.pending.len() > 0
    }

    pub(super) fn is_pending(&self, ticket: u64) -> bool {
        self.pending.get(ticket).is_some()
    }

    pub(super) fn key_of(&self, ticket: u64) -> Option<KeyHash> {
        Some(self.pending.get(ticket)?.replies.hash.whole_key())
    }
}

impl QuorumQuery {
    /// Sends the query to the replicas that were left out. A prepare phase leaves none out.
    fn widen(&mut self, core: &mut Core, ticket: u64) {
        if let QueryPurpose::Write(request) = &self.purpose
            && let Some(cluster) = core.replicas().cluster
        {
            for target in &mut self.replies.targets[..self.replies.count] {
                target.state = cluster.peers.state(target.node);
            }
            self.replies.send_version_query(core, core.now(), ticket, request, true);
        }
    }
}

impl Coordinator {
    /// Asks a majority for the newest version of a write's keys, then assigns a higher version and sends the write.
    pub(super) fn query_newest_version(&mut self, core: &mut Core, request: WriteRequest) {
        let Some(mut replies) = QueryReplies::new(core.replicas(), request.hash, request.needed) else {
            let failure = core.replicas().missing_local_replica();
            return self.reply(core, request.client, Reply::Written(Err(failure)));
        };
        if let Err(failure) = check_alive(replies.quorum, replies.targets()) {
            return self.reply(core, request.client, Reply::Written(Err(failure)));
        }
        let ticket = self.queries.pending.reserve();
        let now = core.now();
        replies.send_version_query(core, now, ticket, &request, false);
        self.await_quorum(core, ticket, now, replies, QueryPurpose::Write(request));
    }

    /// Runs the Paxos prepare phase for `ballot`. The reply carries the newest row of the majority that promised.
    pub(super) fn send_prepare(
        &mut self,
        core: &mut Core,
        reply_to: ReplyTo,
        key: &[u8],
        ballot: Version,
        only_adds_data: bool,
    ) {
        let hash = core.shards.partitioner().hash(key);
        let needed = Required::majority(core.replicas().replication_factor());
        let Some(mut replies) = QueryReplies::new(core.replicas(), hash, needed) else {
            return self.reply(core, reply_to, Reply::Got(Err(Failure::Closed)));
        };
        // A promise of the replicas with room would stay open, and the round that closes it rewrites the value.
        let shard = hash.shard(core.shards.owners.shards());
        // Only a full replica itself knows whether it has room for a receipt.
        let added = (only_adds_data && !is_receipt_key(key)).then_some(hash).into_iter();
        if let Err(failure) =
            core.replicas().check_room(core.shards.local(shard), replies.quorum, replies.targets(), added)
        {
            return self.reply(core, reply_to, Reply::Got(Err(core.shards.add_failure_detail(failure, shard))));
        }
        let ticket = self.queries.pending.reserve();
        let prepare = PaxosMessage::Prepare { key, ballot, only_adds_data };
        let now = core.now();
        replies.send(core, now, ticket, &Message::Paxos(prepare), true);
        self.await_quorum(core, ticket, now, replies, QueryPurpose::Prepare(reply_to));
    }

    /// Keeps a query that has been sent under a reserved ticket, or finishes it if it is decided already.
    #[inline]
    fn await_quorum(
        &mut self,
        core: &mut Core,
        ticket: u64,
        now: Instant,
        replies: QueryReplies,
        purpose: QueryPurpose,
    ) {
        let is_decided = replies.is_decided();
        if !is_decided {
            let all = replies.targets().iter().enumerate();
            let asked = all.filter_map(|(at, target)| (replies.queried >> at & 1 == 1).then_some(target.node));
            core.set_hedged_deadline(Timer::Query(ticket), now, asked);
        }
        self.queries.pending.put_back(ticket, QuorumQuery { replies, purpose });
        if is_decided {
            self.finish_query(core, ticket);
        }
    }

    /// Handles the reply of one replica to a query. `node` is `None` for the local replica.
    pub(super) fn on_query_reply(&mut self, core: &mut Core, ticket: u64, node: Option<NodeId>, reply: Reply) {
        let node = node.or_else(|| core.replicas().me());
        let Some((query, node)) = self.queries.pending.get_mut(ticket).zip(node) else {
            return;
        };
        query.replies.add(node, reply);
        if !query.replies.tracker.are_all_complete() && !query.replies.is_decided() {
            query.widen(core, ticket);
        }
        if query.replies.is_decided() {
            self.finish_query(core, ticket);
        }
    }

    /// Sends a query to the remaining replicas, because those that were asked are late.
    pub(super) fn hedge_query(&mut self, core: &mut Core, ticket: u64) {
        let Some(query) = self.queries.pending.get_mut(ticket) else {
            return;
        };
        let queried_before = query.replies.queried;
        query.widen(core, ticket);
        if query.replies.queried != queried_before {
            core.count_hedge();
        }
        if query.replies.is_decided() {
            self.finish_query(core, ticket);
        }
    }

    /// Finishes a query with the replies received so far, and passes its result to the write or the Paxos round that
    /// waits for it.
    pub(super) fn finish_query(&mut self, core: &mut Core, ticket: u64) {
        let Some(QuorumQuery { replies, purpose }) = self.queries.pending.remove(ticket) else {
            return;
        };
        let (alive, needed) = replies.tracker.complete_count();
        let failure = replies.refusal.unwrap_or(Failure::NotApplied { alive, needed });
        match (purpose, replies.tracker.is_enough() == Some(true)) {
            // A round may have passed the replies since. New replicas get its row but not its promise, so they would
            // acknowledge a write that loses to it.
            (QueryPurpose::Write(request), true) if replies.placement.number != core.replicas().epoch() => {
                self.coordinate_write(core, request)
            }
            (QueryPurpose::Write(request), true) => {
                let version = core.shards.next_version_above(replies.version);
                self.start_replication(core, request, version, Purpose::Plain, core.replicas().me());
            }
            // The replica may only be waiting to hear from this node. No row has been sent, so a repetition is safe.
            (QueryPurpose::Write(request), false)
                if replies.tracker.any_is_bootstrapping() && core.replicas().has_just_started() =>
            {
                self.retry_later(core, |coordinator, core| coordinator.coordinate_write(core, request));
            }
            (QueryPurpose::Write(request), false) => self.reply(core, request.client, Reply::Written(Err(failure))),
            (QueryPurpose::Prepare(reply_to), true) => self.reply(core, reply_to, Reply::Got(Ok(replies.row))),
            (QueryPurpose::Prepare(reply_to), false) => self.reply(core, reply_to, Reply::Got(Err(failure))),
        }
    }
}

/// Queries the local replica. `hash` is that of the first key. Returns the reply if it is known at once.
fn query_local_replica(core: &mut Core, ticket: u64, hash: PlacementHash, message: &Message<'_>) -> Option<Reply> {
    let cluster = core.cluster.as_ref()?;
    let reply_to = CoordinatorTicket::Query(ticket).into();
    let is_bootstrapping =
        |hash: PlacementHash| cluster.members.is_incomplete(&cluster.peers, hash.slice(), cluster.members.config.me);
    match message {
        Message::Paxos(PaxosMessage::VersionQuery { horizon, keys }) => {
            let mut others = keys.iter().skip(1).map(|key| core.shards.partitioner().hash(key));
            let bootstrapping = is_bootstrapping(hash) || others.any(is_bootstrapping);
            core.shards.newest_version(keys, *horizon, bootstrapping, reply_to).map(Reply::VersionBound)
        }
        Message::Paxos(PaxosMessage::Prepare { key, ballot, only_adds_data }) if !is_bootstrapping(hash) => {
            let made = core.shards.promise(Box::from(*key), *ballot, *only_adds_data, reply_to);
            made.err().map(|failure| Reply::Got(Err(failure)))
        }
        _ => Some(Reply::Got(Err(Failure::Closed))),
    }
}

/// Queries a peer. Returns the reply if it is known at once.
fn query_peer(
    core: &mut Core,
    now: Instant,
    node: NodeId,
    ticket: u64,
    hash: PlacementHash,
    message: &Message<'_>,
) -> Option<Reply> {
    let failure = match core.send(Some(now), node, Some(hash), CoordinatorTag::Query(ticket).into(), message).err()? {
        NotSent::Down => Failure::Closed,
        NotSent::Busy => Failure::Busy,
    };
    Some(Reply::Got(Err(failure)))
}

/// Converts a peer's response into the reply that a local shard would give.
pub(super) fn reply_of(response: PeerResponse) -> Reply {
    Reply::Got(match response {
        PeerResponse::Bound { version, is_incomplete: bootstrapping } => {
            return Reply::VersionBound(Ok(VersionBound { version, bootstrapping }));
        }
        PeerResponse::Got(row) => Ok(row),
        PeerResponse::Preempted(by) => Err(Failure::Preempted(by)),
        PeerResponse::Refused(RefusalReason::Busy) => Err(Failure::Busy),
        PeerResponse::Refused(RefusalReason::Full) => Err(Failure::Full(FreeSpace::Unknown)),
        PeerResponse::Refused(RefusalReason::FullOfReceipts) => Err(Failure::Full(FreeSpace::NoneForReceipts)),
        _ => Err(Failure::Lost),
    })
}
