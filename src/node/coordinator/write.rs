//! Coordinates a plain write: assigns its version, sends it to the replicas and waits for W acknowledgements.
//!
//! A write passes through these functions, in this order:
//!
//! 1. `Coordinator::write_key` is the entry point for a client's write of one key. Batches enter at the next step.
//! 2. `Coordinator::route_write` routes rows to the core that owns their shard, which coordinates the write whether or
//!    not this node is a replica. In a cluster, a single key of this core skips that step.
//! 3. `Coordinator::coordinate_write` runs on that core and assigns the version. A write to a majority,
//!    of all replicas or of those in this node's zone, first asks that majority for the newest version
//!    (`quorum_query`), or has a peer confirm its version together with the row (`fast_write`).
//! 4. On a standalone node, `WriteRequest::write_standalone` appends the rows to the write-ahead log, and the write
//!    ends there.
//! 5. In a cluster, `Coordinator::start_replication` creates the state machine that replicates the rows. Paxos
//!    proposals enter here. A put is refused instead if the replicas with room cannot acknowledge it.
//! 6. `Coordinator::run_write_actions` executes the state machine's actions, at first and after each event: it sends
//!    the rows, hands missed ones over for hints, and answers the client.
//!
//! For a write to a majority, a replica that has promised a higher ballot does not count towards that majority
//! (`cas::preempted`). The rows are kept until the state machine finishes, because a hint may need them long after the
//! client was answered. If the client disconnects, the write still goes to all replicas.
//!
//! Invariants: all actions of the state machine are executed before it gets the next event, and an event for a freed
//! ticket is ignored.

use std::num::NonZeroU64;
use std::rc::Rc;
use std::time::Duration;

use super::fast_round::BusyKeys;
use super::fast_write::{Precondition, peer_asked_by, plan_fast_path};
use super::steps::Steps;
use super::{Coordinator, Pending, Purpose};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::{Partitioner, PlacementHash};
use crate::base::member::NodeId;
use crate::base::record::{OwnedRow, Row};
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::placement::Placement;
use crate::cluster::quorum::Required;
use crate::cluster::standing::HUNG_AFTER;
use crate::cluster::write::Write;
use crate::cluster::write::fast_path::FastPath;
use crate::cluster::{REPLICAS_MAX, write};
use crate::node::core::Core;
use crate::node::core::outbox::{Handover, MissedWrite};
use crate::node::core::replicas::write_message;
use crate::node::messages::address::{CoordinatorTag, CoordinatorTicket, ReplyTo, RequestId, Timer};
use crate::node::messages::mesh::{CoreRequest, Reply};
use crate::node::peer::link::peers::NotSent;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shards::{OnCommit, Shards};
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::counters::WriteKind;
use crate::node::shared::failure::{Failure, FreeSpace};
use crate::wire::protocol::{Message, RefusalReason};
use crate::wire::small_list::SmallList;

/// The delay after which the row of a fast write is offered again to a local log whose queue was full.
const OWN_COPY_RETRY_DELAY: Duration = Duration::from_millis(5);

/// A write of rows that share one set of replicas and one shard of this core.
#[derive(Clone)]
pub(crate) struct WriteRequest {
    pub client: ReplyTo,
    pub rows: Vec<OwnedRow>,
    /// The hash of the first key.
    pub hash: PlacementHash,
    pub shard: u16,
    pub needed: Required,
    /// The epoch in which the rows were found to share their replicas.
    pub epoch: u64,
    /// The time after which the rows get no version. A member that freezes during the version query would otherwise
    /// choose one when it wakes, above those of all writes that the other members have taken meanwhile.
    pub until_ms: Option<NonZeroU64>,
}

/// A write that has been sent to its replicas and is not finished.
pub(super) struct PendingWrite {
    pub state_machine: Write,
    /// Holds the epoch watermark of the links back while the write is in flight.
    pub placement: Rc<Placement>,
    pub request: WriteRequest,
    /// Present if peers get the row before the local replica does.
    precondition: Option<Precondition>,
    version: Version,
    pub purpose: Purpose,
    /// The replicas that stored the write below a higher promise. `promised` is the highest of those ballots.
    preempted: Vec<NodeId>,
    promised: Version,
    /// For a Paxos proposal, the replicas that missed it. Their hints are stored only once it is chosen; otherwise a
    /// hint could deliver it after the acceptors have lost their promises. `None` for a plain write.
    deferred_hints: Option<Vec<NodeId>>,
}

impl WriteRequest {
    pub(crate) fn new(
        partitioner: Partitioner,
        client: ReplyTo,
        shard: u16,
        rows: Vec<OwnedRow>,
        needed: Required,
        epoch: u64,
    ) -> WriteRequest {
        let hash = partitioner.hash(rows.first().map_or(&[], |row| &row.key));
        WriteRequest { client, rows, hash, shard, needed, epoch, until_ms: None }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.iter().map(|row| &row.key[..])
    }

    /// Completes a write on a standalone node: assigns a version and appends the rows to the local log.
    pub(super) fn write_standalone(&self, shards: &mut Shards) -> Result<(), Failure> {
        let mut rows: Vec<Row<'_>> = self.rows.iter().map(OwnedRow::as_row).collect();
        assign_version_and_log(shards, self.shard, &mut rows, self.client)
    }
}

impl PendingWrite {
    fn send(&self, core: &mut Core, now: Option<Instant>, node: NodeId, ticket: u64) -> Result<(), write::Refusal> {
        let rows = SmallList::map_of(&self.request.rows, OwnedRow::as_row);
        let promise_check = core.replicas().promise_check_for(self.request.needed);
        if core.replicas().is_me(node) {
            let reply_to = CoordinatorTicket::Write(ticket).into();
            let sent = core.shards.apply(self.request.shard, &rows, promise_check, reply_to);
            return sent.map(|()| self.on_own_copy_queued(core)).map_err(|failure| match failure {
                Failure::Full(_) => write::Refusal::Full,
                Failure::Closed => write::Refusal::Closed,
                _ => write::Refusal::Busy,
            });
        }
        self.send_to_peer(core, now, node, ticket, &write_message(rows, promise_check))
    }

    fn send_to_peer(
        &self,
        core: &mut Core,
        now: Option<Instant>,
        node: NodeId,
        ticket: u64,
        message: &Message<'_>,
    ) -> Result<(), write::Refusal> {
        let tag = CoordinatorTag::Write(ticket).into();
        core.send(now, node, Some(self.request.hash), tag, message).map_err(|not_sent| match not_sent {
            NotSent::Down => write::Refusal::Closed,
            NotSent::Busy => write::Refusal::Busy,
        })
    }

    /// Schedules a look at the replicas of the write's clients, if it waits only for those.
    fn limit_wait_for_replicas(&self, core: &mut Core, ticket: u64) {
        if self.state_machine.awaited_beyond_quorum().next().is_some() {
            let due = core.now() + HUNG_AFTER;
            core.timers.schedule_check(due, Timer::LateReplicas(ticket));
        }
    }

    /// Does what only a Paxos proposal needs after an event.
    #[inline(never)] // Keeps the caller small, which plain writes pass through.
    fn follow_proposal(&self, core: &mut Core, ticket: u64, event: write::Event, busy_keys: &mut BusyKeys) {
        note_progress(core, event);
        self.limit_wait_for_replicas(core, ticket);
        if let write::Event::Declined(..) | write::Event::Refused(..) = event
            && self.precondition.is_some()
        {
            let now = core.now();
            busy_keys.insert(core, self.request.hash);
            core.timers.schedule_check(now + HUNG_AFTER, Timer::SilentPeer(ticket));
        }
    }

    /// Holds local reads until the own copy of a fast round is durable, because the answer does not wait for that.
    fn on_own_copy_queued(&self, core: &Core) {
        if let Some(Precondition::NothingAbove { .. }) = self.precondition
            && let Some(store) = core.shards.local(self.request.shard)
        {
            store.hold_reads(&self.request.rows[0].key);
            store.hold_scans();
        }
    }

    /// Has repair keep hints for a replica that has missed the write.
    fn store_hint(&self, core: &mut Core, node: NodeId) {
        let rows = self.request.rows.clone();
        let missed = MissedWrite { node, shard: self.request.shard, rows, _placement: Rc::clone(&self.placement) };
        core.outbox.handovers.push_back(Handover::Missed(Box::new(missed)));
    }

    /// The first key, unless the client has been answered.
    pub(super) fn unanswered_key(&self) -> Option<KeyHash> {
        (!self.state_machine.is_answered()).then_some(self.request.hash.whole_key())
    }
}

impl Coordinator {
    /// Starts a client's write of one key. The row's version only indicates whether the row has metadata; the real
    /// version is assigned later. After `Ok`, the outcome is delivered to the request later.
    pub(crate) fn write_key(
        &mut self,
        core: &mut Core,
        row: Row<'_>,
        needed: Required,
        written: WriteKind,
        request_id: RequestId,
    ) -> Result<(), Failure> {
        let hash = core.shards.partitioner().hash(row.key);
        let shard = hash.shard(core.shards.owners.shards());
        let reply_to = CoordinatorTicket::WritingClient { request_id, written }.into();
        if core.cluster.is_none() || !core.shards.owns(shard) {
            return self.route_write(core, shard, needed, &mut [row], reply_to);
        }
        // `route_write` would hash the key again.
        self.coordinate_write(
            core,
            WriteRequest {
                client: reply_to,
                rows: vec![OwnedRow::of(&row)],
                hash,
                shard,
                needed,
                epoch: core.replicas().epoch(),
                until_ms: None,
            },
        );
        Ok(())
    }

    /// Routes rows of one shard to the core that owns it, where they are written with one common version. After
    /// `Ok`, the outcome is delivered later as a reply.
    pub(super) fn route_write(
        &mut self,
        core: &mut Core,
        shard: u16,
        needed: Required,
        rows: &mut [Row<'_>],
        reply_to: ReplyTo,
    ) -> Result<(), Failure> {
        let epoch = core.replicas().epoch();
        // This core coordinates the writes of its shard even if the shard is closed, because other replicas can store
        // them.
        if core.shards.owns(shard) {
            return self.write_to_own_shard(core, reply_to, shard, rows, needed, epoch);
        }
        let owner = core.shards.remote_owner(shard)?;
        core.shards.send_write(owner, reply_to, shard, rows, needed, epoch);
        Ok(())
    }

    /// Like [`Coordinator::route_write`], for a write that has a time limit.
    pub(super) fn route_request(&mut self, core: &mut Core, request: WriteRequest) -> Result<(), Failure> {
        if core.shards.owns(request.shard) {
            self.coordinate_write(core, request);
        } else {
            let WriteRequest { client, rows, shard, needed, epoch, until_ms, .. } = request;
            let owner = core.shards.remote_owner(shard)?;
            core.shards.send_request(owner, client, CoreRequest::Write { shard, rows, needed, epoch, until_ms });
        }
        Ok(())
    }

    /// Like [`Coordinator::coordinate_write`], for borrowed rows. On a standalone node, they usually go straight to the
    /// log, without being copied. After `Ok`, the outcome is delivered later as a reply.
    #[inline]
    pub(super) fn write_to_own_shard(
        &mut self,
        core: &mut Core,
        reply_to: ReplyTo,
        shard: u16,
        rows: &mut [Row<'_>],
        needed: Required,
        epoch: u64,
    ) -> Result<(), Failure> {
        if core.cluster.is_none() && !self.cas.must_hold_write(rows.iter().map(|row| row.key)) {
            return assign_version_and_log(&mut core.shards, shard, rows, reply_to);
        }
        let rows = rows.iter().map(OwnedRow::of).collect();
        self.coordinate_write(core, WriteRequest::new(core.shards.partitioner(), reply_to, shard, rows, needed, epoch));
        Ok(())
    }

    /// Coordinates a write on the core that owns its shard: assigns the version, if necessary after a quorum query, and
    /// starts the write. The reply to its client carries the version.
    pub(crate) fn coordinate_write(&mut self, core: &mut Core, request: WriteRequest) {
        debug_assert!(core.shards.owns(request.shard), "only the core that owns a shard assigns its versions");
        let WriteRequest { client, needed, .. } = request;
        if core.cluster.is_none() {
            if self.cas.must_hold_write(request.keys()) {
                self.cas.hold_write(request);
            } else if let Err(failure) = request.write_standalone(&mut core.shards) {
                self.reply(core, client, Reply::Written(Err(failure)));
            }
            return;
        }
        let Some(request) = self.split_if_needed(core, request) else {
            return;
        };
        if !core.replicas().is_version_deferred(needed) || bugs::is_active(Bug::VersionWithoutQuery) {
            let version = core.shards.next_version();
            return self.start_replication(core, request, version, Purpose::Plain, core.replicas().me());
        }
        match plan_fast_path(core, &request) {
            Some(plan) => self.start_fast_write(core, request, plan),
            None => self.query_newest_version(core, request),
        }
    }

    /// Starts to replicate a write under a version that is already chosen, and replies to its client with the outcome.
    /// The last argument lists the nodes that have the connections of the write's clients. If such a node is a
    /// replica, its acknowledgement is awaited, so that the client can read its own write there.
    pub(super) fn start_replication(
        &mut self,
        core: &mut Core,
        request: WriteRequest,
        version: Version,
        purpose: Purpose,
        client_nodes: impl IntoIterator<Item = NodeId>,
    ) {
        self.replicate(core, request, version, purpose, client_nodes, None);
    }

    /// Like [`Coordinator::start_replication`]. With an `offer`, a peer must first confirm its precondition.
    pub(super) fn replicate(
        &mut self,
        core: &mut Core,
        mut request: WriteRequest,
        version: Version,
        purpose: Purpose,
        client_nodes: impl IntoIterator<Item = NodeId>,
        offer: Option<(FastPath, Precondition)>,
    ) {
        if request.until_ms.is_some_and(|until_ms| until_ms.get() < core.shards.now_ms()) {
            return self.reply(core, request.client, Reply::Written(Err(Failure::Busy)));
        }
        let version = set_versions(request.rows.iter_mut().map(|row| &mut row.entry.version), version);
        let mut targets = [NO_TARGET; REPLICAS_MAX];
        let targets = core.replicas().targets(request.hash, &mut targets);
        let Some((placement, me)) = core.replicas().placement().zip(core.replicas().me()) else {
            return self.reply(core, request.client, Reply::Written(Err(Failure::Closed)));
        };
        let slice = request.hash.slice();
        let Some(quorum) = placement.write_quorum_through(me, slice, targets, request.needed) else {
            let failure = core.replicas().missing_local_replica();
            return self.reply(core, request.client, Reply::Written(Err(failure)));
        };
        let added = request.rows.iter().filter(|row| !row.entry.as_entry().adds_no_data());
        let added = added.map(|row| core.shards.partitioner().hash(&row.key));
        if let Err(failure) = core.replicas().check_room(core.shards.local(request.shard), quorum, targets, added) {
            let failure = core.shards.add_failure_detail(failure, request.shard);
            return self.reply(core, request.client, Reply::Written(Err(failure)));
        }
        let mut steps = self.write_steps.take();
        let (fast_path, precondition) = offer.unzip();
        let mut state_machine = match fast_path {
            Some(fast_path) => Write::start_fast(targets, quorum, fast_path, &mut steps.actions),
            None => Write::start(targets, quorum, None, &mut steps.actions),
        };
        for node in client_nodes {
            state_machine.await_replica(node);
        }
        let ticket = self.pending.reserve();
        let now = core.now();
        if state_machine.spare_peer().is_some() {
            core.set_hedged_deadline(Timer::Write(ticket), now, steps.actions.iter().filter_map(peer_asked_by));
        } else {
            core.set_deadline(Timer::Write(ticket), now);
        }
        let pending = Pending::Write(PendingWrite {
            state_machine,
            precondition,
            version,
            purpose,
            placement,
            preempted: Vec::new(),
            promised: Version::ZERO,
            deferred_hints: (purpose == Purpose::Paxos).then(Vec::new),
            request,
        });
        self.pending.put_back(ticket, pending);
        self.run_write_actions(core, ticket, &mut steps, Some(now));
        self.write_steps.put_back(steps);
    }

    /// Passes an event to the state machine of a write, and executes the resulting actions.
    pub(super) fn on_write_event(&mut self, core: &mut Core, ticket: u64, event: write::Event) {
        let Some(Pending::Write(pending)) = self.pending.get_mut(ticket) else {
            // A disk that is further behind than the deadline has a long queue, but does not hang.
            return note_progress(core, event);
        };
        let mut steps = self.write_steps.take();
        pending.state_machine.on(event, &mut steps.actions);
        if pending.purpose == Purpose::Paxos {
            pending.follow_proposal(core, ticket, event, &mut self.cas.busy_keys);
        }
        if !steps.actions.is_empty() {
            self.run_write_actions(core, ticket, &mut steps, None);
        }
        self.write_steps.put_back(steps);
    }

    /// Answers a Paxos proposal that waits only for hung replicas of its clients.
    pub(super) fn on_replicas_late(&mut self, core: &mut Core, ticket: u64) {
        let Some(Pending::Write(pending)) = self.pending.get(ticket) else {
            return;
        };
        let now = core.now();
        let mut are_all_hung = true;
        for node in pending.state_machine.awaited_beyond_quorum() {
            are_all_hung &= core.peers_mut().is_some_and(|peers| peers.detector.on_late(now, node));
        }
        if are_all_hung {
            self.on_write_event(core, ticket, write::Event::Late);
        } else {
            pending.limit_wait_for_replicas(core, ticket);
        }
    }

    /// Offers the row of a fast write again to the local replica, whose log was too busy for it.
    pub(super) fn retry_own_copy(&mut self, core: &mut Core, ticket: u64) {
        let mut steps = self.write_steps.take();
        steps.actions.extend(core.replicas().me().map(write::Action::Send));
        self.run_write_actions(core, ticket, &mut steps, None);
        self.write_steps.put_back(steps);
    }

    /// Handles a peer's response to a write.
    pub(super) fn on_peer_write(&mut self, core: &mut Core, ticket: u64, node: NodeId, response: &PeerResponse) {
        if let PeerResponse::Preempted(by) = response {
            self.note_preempted_write(core, ticket, node, *by);
        }
        self.on_write_event(core, ticket, event_of(node, response));
    }

    /// Records that a replica has stored a write below the ballot that it had promised.
    fn note_preempted_write(&mut self, core: &Core, ticket: u64, node: NodeId, by: Version) {
        let Some(Pending::Write(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        pending.preempted.push(node);
        pending.promised = pending.promised.max(by);
        // The promise may be that of a fast round, which the other replicas decline. They then choose this proposal,
        // and giving it up now would leave it in doubt.
        if let Some(peers) = core.peers().filter(|_| pending.purpose == Purpose::Paxos) {
            let now = core.now();
            let will_answer = |node| peers.standing(now, node).may_be_relied_on() && !peers.detector.is_hung(node);
            pending.state_machine.await_replicas(will_answer);
        }
    }

    /// Handles the local replica's result for a write.
    pub(super) fn on_local_write(&mut self, core: &mut Core, ticket: u64, outcome: Result<(), Failure>) {
        let Some(me) = core.replicas().me() else {
            return;
        };
        let event = match outcome {
            Ok(()) => write::Event::Applied(me),
            Err(Failure::Preempted(by)) => {
                self.note_preempted_write(core, ticket, me, by);
                write::Event::Applied(me)
            }
            Err(Failure::Full(_)) => write::Event::Refused(me, write::Refusal::Full),
            Err(Failure::Busy) => write::Event::Refused(me, write::Refusal::Busy),
            Err(Failure::Closed) => write::Event::Refused(me, write::Refusal::Closed),
            Err(_) => write::Event::Lost(me),
        };
        self.on_write_event(core, ticket, event);
    }

    /// Executes the actions of a write's state machine, and feeds back the events that they cause immediately.
    fn run_write_actions(
        &mut self,
        core: &mut Core,
        ticket: u64,
        steps: &mut Steps<write::Action, write::Event>,
        now: Option<Instant>,
    ) {
        while let Some(Pending::Write(pending)) = self.pending.get_mut(ticket)
            && let Some(action) = steps.next(|event, out| pending.state_machine.on(event, out))
        {
            match action {
                write::Action::Send(node) => match pending.send(core, now, node, ticket) {
                    Ok(()) => {}
                    // A peer has the row already, so it is too late to refuse the write.
                    Err(write::Refusal::Busy) if core.replicas().is_me(node) && pending.precondition.is_some() => {
                        pending.state_machine.await_replica(node);
                        core.shards.wake_after(OWN_COPY_RETRY_DELAY, CoordinatorTicket::Write(ticket).into());
                    }
                    // The local replica is sent the write first, so no replica has it yet. If the others stored it
                    // now, reads through this node would miss a write that it has acknowledged.
                    Err(write::Refusal::Busy)
                        if core.replicas().is_me(node) && pending.state_machine.has_client_at(node) =>
                    {
                        let client = pending.request.client;
                        self.reply(core, client, Reply::Written(Err(Failure::Busy)));
                        return self.pending.discard(ticket);
                    }
                    Err(refusal) => steps.events.push(write::Event::Refused(node, refusal)),
                },
                write::Action::Offer(node) => {
                    let precondition = pending.precondition.as_ref().expect("only a fast path makes offers");
                    let message = Message::Paxos(precondition.offer(pending.request.rows[0].as_row()));
                    if let Err(refusal) = pending.send_to_peer(core, now, node, ticket, &message) {
                        steps.events.push(write::Event::Refused(node, refusal));
                    }
                }
                write::Action::Restart => return self.restart_fast_write(core, ticket),
                write::Action::Hint(node) => match &mut pending.deferred_hints {
                    Some(nodes) => nodes.push(node),
                    None => pending.store_hint(core, node),
                },
                write::Action::Answer(outcome) => self.answer_write(core, ticket, outcome),
                write::Action::Finished => return self.pending.discard(ticket),
            }
        }
    }

    /// Replies to the client. A plain write that has no majority without preempted replicas goes to the key's proposer
    /// instead.
    fn answer_write(&mut self, core: &mut Core, ticket: u64, outcome: write::Outcome) {
        let Some(Pending::Write(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        let WriteRequest { client, shard, .. } = pending.request;
        let outcome = match outcome {
            // A replica that had promised a higher ballot has stored the row, but that round may not have seen it.
            write::Outcome::Stored { .. }
                if !pending.preempted.is_empty() && !pending.state_machine.has_majority_without(&pending.preempted) =>
            {
                match pending.purpose {
                    Purpose::Paxos => Err(Failure::Preempted(pending.promised)),
                    Purpose::Plain | Purpose::Peek => {
                        let request = pending.request.clone();
                        return self.resolve_preempted_write(core, request);
                    }
                }
            }
            _ => client_result(outcome, pending.version, &pending.state_machine),
        };
        // The proposal is now chosen, so it may reach the other replicas at any later time.
        if let Some(nodes) = pending.deferred_hints.take_if(|_| outcome.is_ok()) {
            for node in nodes {
                pending.store_hint(core, node);
            }
        }
        let outcome = outcome.map_err(|why| core.shards.add_failure_detail(why, shard));
        self.reply(core, client, Reply::Written(outcome));
    }
}

/// Tells the failure detector if an event shows that the disk of a replica does not hang.
fn note_progress(core: &mut Core, event: write::Event) {
    if let (write::Event::Applied(node), Some(peers)) = (event, core.peers_mut()) {
        peers.detector.on_stored(peers.rt.now(), node);
    }
}

#[inline]
fn assign_version_and_log(
    shards: &mut Shards,
    shard: u16,
    rows: &mut [Row<'_>],
    reply_to: ReplyTo,
) -> Result<(), Failure> {
    let version = set_versions(rows.iter_mut().map(|row| &mut row.entry.version), shards.next_version());
    shards.append_to_log(shard, rows, reply_to, OnCommit::Versioned(version))
}

/// Gives rows a version, keeping each row's metadata flag. Returns the version of the last row.
fn set_versions<'a>(rows: impl Iterator<Item = &'a mut Version>, version: Version) -> Version {
    rows.fold(version, |_, row| {
        *row = version.with_meta(row.has_meta());
        *row
    })
}

/// Converts a peer's response to a write into an event for the state machine.
fn event_of(node: NodeId, response: &PeerResponse) -> write::Event {
    match response {
        PeerResponse::Written | PeerResponse::Preempted(_) => write::Event::Applied(node),
        PeerResponse::Confirmed => write::Event::Confirmed(node),
        PeerResponse::Declined(bound) => write::Event::Declined(node, *bound),
        PeerResponse::Refused(RefusalReason::Busy | RefusalReason::Outdated) => {
            write::Event::Refused(node, write::Refusal::Busy)
        }
        PeerResponse::Refused(RefusalReason::Contended) => write::Event::Declined(node, None),
        PeerResponse::Refused(RefusalReason::Full) => write::Event::Refused(node, write::Refusal::Full),
        PeerResponse::Refused(RefusalReason::Closed | RefusalReason::Unsupported) => {
            write::Event::Refused(node, write::Refusal::Closed)
        }
        _ => write::Event::Lost(node),
    }
}

/// Converts the state machine's outcome into the result for the client.
fn client_result(outcome: write::Outcome, version: Version, write: &Write) -> Result<Version, Failure> {
    match outcome {
        write::Outcome::Stored { .. } => Ok(version),
        write::Outcome::Unknown { acks } => Err(Failure::Uncertain { acks, needed: write.needed() }),
        write::Outcome::NotApplied { why } => Err(match why {
            write::NotApplied::Unavailable { alive, needed } => Failure::NotApplied { alive, needed },
            write::NotApplied::Refused(write::Refusal::Busy) => Failure::Busy,
            write::NotApplied::Refused(write::Refusal::Full) => Failure::Full(FreeSpace::Unknown),
            write::NotApplied::Refused(write::Refusal::Closed) => Failure::Closed,
        }),
    }
}
