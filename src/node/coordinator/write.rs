//! Coordinates a plain write: assigns its version, sends it to the replicas and waits for W acknowledgements.
//!
//! A write passes through these functions, in this order:
//!
//! 1. `Coordinator::write_key` is the entry point for a client's write of one key. Batches enter at the next step.
//! 2. `Coordinator::route_write` routes rows to the core that owns their shard, which coordinates the write whether or
//!    not this node is a replica.
//! 3. `Coordinator::coordinate_write` runs on that core and assigns the version, exactly once. A write to a majority,
//!    of all replicas or of those in this node's zone, first asks that majority for the newest version
//!    (`quorum_query`).
//! 4. On a standalone node, `Coordinator::write_standalone` appends the rows to the write-ahead log, and the write ends
//!    there.
//! 5. In a cluster, `Coordinator::start_replication` creates the state machine that replicates the rows. Paxos
//!    proposals enter here.
//! 6. `Coordinator::run_write_actions` executes the state machine's actions, at first and after each event: it sends
//!    the rows, stores hints and answers the client.
//!
//! For a write to a majority, a replica that has promised a higher ballot does not count towards that majority
//! (`cas::forward`). The rows are kept until the state machine finishes, because a hint may need them long after the
//! client was answered. If the client disconnects, the write still goes to all replicas.
//!
//! Invariants: all actions of the state machine are executed before it gets the next event, and an event for a freed
//! ticket is ignored.

use std::collections::VecDeque;
use std::rc::Rc;

use super::outcome::Denied;
use super::{Coordinator, Pending};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::record::{OwnedRow, Row};
use crate::base::slices::Slice;
use crate::base::version::Version;
use crate::cluster::placement::Placement;
use crate::cluster::quorum::{Required, RequiredAcks};
use crate::cluster::write::Write;
use crate::cluster::{REPLICAS_MAX, write};
use crate::node::peer::link::peers::NotSent;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::shards::OnCommit;
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::counters::WriteKind;
use crate::node::shared::mailbox::{ReplyTo, RequestId};
use crate::node::shared::mesh::{CoreRequest, Failure, FreeSpace, PromiseCheck, Reply};
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::protocol::{Message, RefusalReason};

/// A write of rows that share one set of replicas and one shard of this core.
#[derive(Clone)]
pub(super) struct WriteRequest {
    pub client: ReplyTo,
    pub rows: Vec<OwnedRow>,
    /// The hash of the first key.
    pub hash: KeyHash,
    pub shard: u16,
    pub needed: Required,
    /// The epoch in which the rows were found to share their replicas.
    pub epoch: u64,
}

/// A write that has been sent to its replicas and is not finished.
pub(super) struct PendingWrite {
    state_machine: Write,
    /// Holds the epoch watermark of the links back while the write is in flight.
    _placement: Rc<Placement>,
    request: WriteRequest,
    version: Version,
    /// The replicas that stored the write below a higher promise. `promised` is the highest of those ballots.
    preempted: Vec<NodeId>,
    promised: Version,
    /// For a Paxos proposal, the replicas that missed it. Their hints are stored only once it is chosen; otherwise a
    /// hint could deliver it after the acceptors have lost their promises. `None` for a plain write.
    deferred_hints: Option<Vec<NodeId>>,
}

impl PendingWrite {
    pub(super) fn note_preempted(&mut self, node: NodeId, by: Version) {
        self.preempted.push(node);
        self.promised = self.promised.max(by);
    }
}

impl Coordinator {
    /// Returns W for a plain write that asks for `level`, or why the request is refused.
    pub(crate) fn write_quorum(&self, level: ConsistencyLevel) -> Result<Required, Denied> {
        self.required_replicas(level, self.default_write_quorum()?)
    }

    /// Returns the configured W, or why this node refuses writes.
    pub(super) fn default_write_quorum(&self) -> Result<u16, Denied> {
        let Some(cluster) = &self.cluster else {
            return Ok(1);
        };
        let write = true;
        let serves = cluster.members.may_serve(write);
        serves.map_err(|why| Denied::NotServing { why, write })?;
        Ok(cluster.members.quorums.0)
    }

    /// The replicas that a plain request with `level` requires. `default` is the configured W or R.
    pub(super) fn required_replicas(
        &self,
        level: ConsistencyLevel,
        default: u16,
    ) -> Result<Required, Denied> {
        match (self.effective_level(level), &self.cluster) {
            (ConsistencyLevel::LocalQuorum, Some(cluster)) if cluster.members.has_zone() => {
                Ok(Required::LocalQuorum)
            }
            (ConsistencyLevel::LocalQuorum, _) => Err(Denied::NoZone),
            (level, _) => self.required_acks(level, default).map(Required::Global),
        }
    }

    /// The number of replicas that `level` requires, where `default` applies to `ConsistencyLevel::Default`.
    pub(super) fn required_acks(
        &self,
        level: ConsistencyLevel,
        default: u16,
    ) -> Result<RequiredAcks, Denied> {
        let replication_factor = self.replication_factor();
        let needed = level.needed(default, replication_factor);
        needed
            .map(|count| RequiredAcks {
                count,
                of: replication_factor,
            })
            .ok_or(Denied::Level { replication_factor })
    }

    /// Starts a client's write of one key. The row's version only indicates whether the row has metadata; the real
    /// version is assigned later. After `Ok`, the outcome is delivered to the request later.
    pub(crate) fn write_key(
        &mut self,
        row: Row<'_>,
        needed: Required,
        written: WriteKind,
        request_id: RequestId,
    ) -> Result<(), Failure> {
        let shard = KeyHash::of(row.key).shard(self.shards.owners.shards());

        let reply_to = ReplyTo::WritingClient {
            request_id,
            written,
        };
        self.route_write((shard, needed), &mut [row], reply_to)
    }

    /// Routes rows of one shard to the core that owns it, where they are written with one common version. On a
    /// standalone node, rows of a local shard usually go straight to the log, without being copied. After `Ok`, the
    /// outcome is delivered later as a reply.
    pub(super) fn route_write(
        &mut self,
        (shard, needed): (u16, Required),
        rows: &mut [Row<'_>],
        reply_to: ReplyTo,
    ) -> Result<(), Failure> {
        // This core coordinates the writes of its shard even if the shard is closed, because other replicas can store
        // them.
        let is_local = self.shards.owns(shard);
        if is_local
            && self.cluster.is_none()
            && !self.must_hold_write(rows.iter().map(|row| row.key))
        {
            return self.assign_version_and_log(shard, rows, reply_to);
        }
        if is_local {
            let rows = rows.iter().map(OwnedRow::of).collect();
            self.coordinate_write(reply_to, (shard, needed), rows, self.epoch());
            return Ok(());
        }
        let core = self.shards.remote_owner(shard)?;
        let core_request = CoreRequest::Write {
            shard,
            rows: rows.iter().map(OwnedRow::of).collect(),
            needed,
            epoch: self.epoch(),
        };
        self.shards.send_request(core, reply_to, core_request);
        Ok(())
    }

    /// Coordinates a write on the core that owns its shard: assigns the version, if necessary after a quorum query, and
    /// starts the write. The reply to `client` carries the version.
    pub(super) fn coordinate_write(
        &mut self,
        client: ReplyTo,
        (shard, needed): (u16, Required),
        rows: Vec<OwnedRow>,
        epoch: u64,
    ) {
        let hash = KeyHash::of(rows.first().map_or(&[], |row| &row.key));
        let request = WriteRequest {
            client,
            rows,
            hash,
            shard,
            needed,
            epoch,
        };
        if self.cluster.is_none() {
            return match self.must_hold_write(request.rows.iter().map(|row| &row.key[..])) {
                true => self.cas.held.push_back(request),
                false => self.write_standalone(&request),
            };
        }
        let Some(request) = self.split_if_needed(request) else {
            return;
        };
        if !self.is_version_deferred(needed) || bugs::is_active(Bug::VersionWithoutQuery) {
            let version = self.shards.next_version();
            return self.start_replication(request, version, self.me());
        }
        match self.check_quorum_alive(hash, needed) {
            Ok(()) => self.query_newest_version(request),
            Err(failure) => self.reply(client, Reply::Written(Err(failure))),
        }
    }

    /// True if a write with this quorum gets its version only after other replicas have reported their newest one.
    pub(crate) fn is_version_deferred(&self, needed: Required) -> bool {
        needed == Required::LocalQuorum || self.promise_check_for(needed) != PromiseCheck::Ignore
    }

    /// Completes a write on a standalone node: assigns a version and appends the rows to the local log.
    pub(super) fn write_standalone(&mut self, request: &WriteRequest) {
        let mut rows: Vec<Row<'_>> = request.rows.iter().map(OwnedRow::as_row).collect();
        if let Err(failure) = self.assign_version_and_log(request.shard, &mut rows, request.client)
        {
            self.reply(request.client, Reply::Written(Err(failure)));
        }
    }

    fn assign_version_and_log(
        &mut self,
        shard: u16,
        rows: &mut [Row<'_>],
        reply_to: ReplyTo,
    ) -> Result<(), Failure> {
        let version = set_versions(
            rows.iter_mut().map(|row| &mut row.entry.version),
            self.shards.next_version(),
        );
        self.shards
            .append_to_log(shard, rows, reply_to, OnCommit::Versioned(version))
    }

    /// Starts to replicate a write under a version that is already chosen, and replies to its client with the outcome.
    /// The last argument lists the nodes that have the connections of the write's clients. If such a node is a
    /// replica, its acknowledgement is awaited, so that the client can read its own write there.
    pub(super) fn start_replication(
        &mut self,
        mut request: WriteRequest,
        version: Version,
        client_nodes: impl IntoIterator<Item = NodeId>,
    ) {
        let version = set_versions(
            request.rows.iter_mut().map(|row| &mut row.entry.version),
            version,
        );
        let mut targets = [NO_TARGET; REPLICAS_MAX];
        let targets = self.targets(request.hash, &mut targets);
        let mut actions = Vec::with_capacity(REPLICAS_MAX);
        let Some((placement, me)) = self.placement().zip(self.me()) else {
            return self.reply(request.client, Reply::Written(Err(Failure::Closed)));
        };
        let slice = Slice::of(request.hash.token());
        let Some(quorum) = placement.write_quorum_through(me, slice, targets, request.needed)
        else {
            let cluster = self.cluster.as_ref();
            let failure = cluster.map_or(Failure::Closed, |it| it.members.missing_local_replica());
            return self.reply(request.client, Reply::Written(Err(failure)));
        };
        let mut state_machine = Write::with_quorum(targets, quorum, None, &mut actions);
        for node in client_nodes {
            state_machine.await_replica(node);
        }
        let ticket = self.pending.reserve();
        self.set_deadline(ticket);
        let pending = Box::new(PendingWrite {
            state_machine,
            version,
            _placement: placement,
            preempted: Vec::new(),
            promised: Version::ZERO,
            deferred_hints: matches!(request.client, ReplyTo::Cas(_)).then(Vec::new),
            request,
        });
        self.run_write_actions(ticket, pending, actions);
    }

    /// Passes an event to the state machine of a write, and executes the resulting actions.
    pub(super) fn on_write_event(&mut self, ticket: u64, event: write::Event) {
        let is_write = matches!(self.pending.get_mut(ticket), Some(Pending::Write(_)));
        let Some(Pending::Write(mut pending)) =
            is_write.then(|| self.pending.take(ticket)).flatten()
        else {
            return;
        };
        let mut actions = Vec::new();
        pending.state_machine.on(event, &mut actions);
        self.run_write_actions(ticket, pending, actions);
    }

    /// Handles the local replica's result for a write.
    pub(super) fn on_local_write(&mut self, ticket: u64, outcome: Result<(), Failure>) {
        let Some(me) = self.me() else {
            return;
        };
        let event = match outcome {
            Ok(()) => write::Event::Applied(me),
            Err(Failure::Preempted(by)) => {
                self.note_preempted(ticket, (me, by), RequestKind::Write);
                write::Event::Applied(me)
            }
            Err(Failure::Full(_)) => write::Event::Refused(me, write::Refusal::Full),
            Err(Failure::Busy) => write::Event::Refused(me, write::Refusal::Busy),
            Err(Failure::Closed) => write::Event::Refused(me, write::Refusal::Closed),
            Err(_) => write::Event::Lost(me),
        };
        self.on_write_event(ticket, event);
    }

    /// Executes the actions of a write's state machine, and feeds back the events that they cause immediately.
    fn run_write_actions(
        &mut self,
        ticket: u64,
        mut pending: Box<PendingWrite>,
        first: Vec<write::Action>,
    ) {
        let mut actions = VecDeque::from(first);
        let mut events = Vec::new();
        while let Some(action) = actions.pop_front() {
            match action {
                write::Action::Send(node) => match self.send_write(node, ticket, &pending) {
                    Ok(()) => {}
                    // The local replica is sent the write first, so no replica has it yet. If the others stored it now,
                    // reads through this node would miss a write that it has acknowledged.
                    Err(write::Refusal::Busy) if self.is_me(node) => {
                        self.reply(pending.request.client, Reply::Written(Err(Failure::Busy)));
                        return self.pending.free(ticket);
                    }
                    // The state machine gets the event only after all its actions have been executed.
                    Err(refusal) => events.push(write::Event::Refused(node, refusal)),
                },
                write::Action::Hint(node) => match &mut pending.deferred_hints {
                    Some(nodes) => nodes.push(node),
                    None => self.store_hint(node, &pending),
                },
                write::Action::Answer(outcome) => self.answer_write(&mut pending, outcome),
                write::Action::Finished => return self.pending.free(ticket),
            }
            if actions.is_empty() {
                let mut next = Vec::new();
                for event in events.drain(..) {
                    pending.state_machine.on(event, &mut next);
                }
                actions.extend(next);
            }
        }
        self.pending.put_back(ticket, Pending::Write(pending));
    }

    /// Replies to the client. A plain write that has no majority without preempted replicas goes to the key's proposer
    /// instead.
    fn answer_write(&mut self, pending: &mut PendingWrite, outcome: write::Outcome) {
        let WriteRequest { client, shard, .. } = pending.request;
        let outcome = match outcome {
            write::Outcome::Stored { .. }
                if !pending.preempted.is_empty()
                    && !pending
                        .state_machine
                        .has_majority_without(&pending.preempted) =>
            {
                match client {
                    ReplyTo::Cas(_) => Err(Failure::Preempted(pending.promised)),
                    _ => return self.resolve_preempted_write(pending.request.clone()),
                }
            }
            _ => client_result(outcome, pending.version, &pending.state_machine)
                .map_err(|why| self.add_failure_detail(why, shard)),
        };
        for node in pending
            .deferred_hints
            .take_if(|_| outcome.is_ok())
            .unwrap_or_default()
        {
            self.store_hint(node, pending);
        }
        self.reply(client, Reply::Written(outcome));
    }

    fn send_write(
        &mut self,
        node: NodeId,
        ticket: u64,
        pending: &PendingWrite,
    ) -> Result<(), write::Refusal> {
        let rows: Vec<Row<'_>> = pending.request.rows.iter().map(OwnedRow::as_row).collect();
        let promise_check = self.promise_check_for(pending.request.needed);
        if self.is_me(node) {
            let reply_to = ReplyTo::Request(ticket);
            let sent = self
                .shards
                .apply(pending.request.shard, &rows, promise_check, reply_to);
            return sent.map_err(|failure| match failure {
                Failure::Full(_) => write::Refusal::Full,
                Failure::Closed => write::Refusal::Closed,
                _ => write::Refusal::Busy,
            });
        }
        let message = self.write_message(node, rows, promise_check);
        let hash = Some(pending.request.hash);
        let tag = (ticket, RequestKind::Write);
        self.send(node, hash, tag, &message)
            .map_err(|not_sent| match not_sent {
                NotSent::Down => write::Refusal::Closed,
                NotSent::Busy => write::Refusal::Busy,
            })
    }

    /// Builds the write message for a replica. Peers before 0.5.0 have no Paxos state, so they get a plain `Write`.
    pub(super) fn write_message<'a>(
        &self,
        node: NodeId,
        rows: Vec<Row<'a>>,
        promise_check: PromiseCheck,
    ) -> Message<'a> {
        match promise_check == PromiseCheck::Ignore || self.is_legacy_peer(node) {
            true => Message::Write { rows },
            false => Message::Paxos(PaxosMessage::Accept { rows }),
        }
    }

    /// Stores a hint for a replica that has missed the write.
    fn store_hint(&mut self, node: NodeId, pending: &PendingWrite) {
        if let Some(cluster) = &mut self.cluster {
            let (members, repair) = (&cluster.members, &mut cluster.repair);
            repair.store_hints(
                &self.shards,
                members,
                node,
                pending.request.shard,
                &pending.request.rows,
            );
        }
    }
}

/// Gives rows a version, keeping each row's metadata flag. Returns the version of the last row.
fn set_versions<'a>(rows: impl Iterator<Item = &'a mut Version>, version: Version) -> Version {
    rows.fold(version, |_, row| {
        *row = version.with_meta(row.has_meta());
        *row
    })
}

/// Converts a peer's response to a write into an event for the state machine.
pub(super) fn event_of(node: NodeId, response: &PeerResponse) -> write::Event {
    match response {
        PeerResponse::Written | PeerResponse::Preempted(_) => write::Event::Applied(node),
        PeerResponse::Refused(RefusalReason::Busy | RefusalReason::Outdated) => {
            write::Event::Refused(node, write::Refusal::Busy)
        }
        PeerResponse::Refused(RefusalReason::Full) => {
            write::Event::Refused(node, write::Refusal::Full)
        }
        PeerResponse::Refused(RefusalReason::Closed | RefusalReason::Unsupported) => {
            write::Event::Refused(node, write::Refusal::Closed)
        }
        _ => write::Event::Lost(node),
    }
}

/// Converts the state machine's outcome into the result for the client.
fn client_result(
    outcome: write::Outcome,
    version: Version,
    write: &Write,
) -> Result<Version, Failure> {
    match outcome {
        write::Outcome::Stored { .. } => Ok(version),
        write::Outcome::Unknown { acks } => Err(Failure::Uncertain {
            acks,
            needed: write.needed(),
        }),
        write::Outcome::NotApplied { why } => Err(match why {
            write::NotApplied::Unavailable { alive, needed } => {
                Failure::NotApplied { alive, needed }
            }
            write::NotApplied::Refused(write::Refusal::Busy) => Failure::Busy,
            write::NotApplied::Refused(write::Refusal::Full) => Failure::Full(FreeSpace::Unknown),
            write::NotApplied::Refused(write::Refusal::Closed) => Failure::Closed,
        }),
    }
}
