//! Coordinates a read of one key, from the local replica or from R replicas, with read repair.
//!
//! The core that owns the key's shard coordinates the read. With R = 1, a complete local replica usually answers alone,
//! without a state machine (`Coordinator::can_read_locally`). All other reads run the [`Read`] state machine, which
//! requests rows and digests from the replicas and repairs the stale ones. If full disks refuse a repair that the
//! answer needs, `median_read` takes over.
//!
//! A local read is not hedged: another replica may be stale, and a client must be able to read here what it has written
//! through this node. If the local read hits a corrupt block, all other replicas are asked instead
//! (`Coordinator::read_from_other_replicas`). If the whole shard is closed or wiped, the local replica is treated like
//! a bootstrapping one.

use std::rc::Rc;

use super::multi_read::KeyRead;
use super::read_machine::ReadMachine;
use super::small_key::SmallKey;
use super::steps::Steps;
use super::{Coordinator, Pending, Purpose};
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::record::{OwnedEntry, Row};
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::placement::Placement;
use crate::cluster::quorum::{Quorum, Required, RequiredAcks};
use crate::cluster::read::Read;
use crate::cluster::{PeerState, REPLICAS_MAX, Target, read};
use crate::node::core::Core;
use crate::node::core::replicas::{Replicas, write_message};
use crate::node::messages::address::{CoordinatorTag, CoordinatorTicket, ReadStep, ReplyTo, Timer};
use crate::node::messages::mesh::{CasRequest, CoreRequest, PromiseCheck, Reply};
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::cluster_view::NO_TARGET;
use crate::node::shared::failure::Failure;
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::protocol::{Message, RefusalReason};
use crate::wire::small_list::SmallList;

/// One in this many reads with R = 1 compares all replicas, so that stale replicas are found even if nothing else
/// checks them. The same share of all reads does so while a replica is slow, because no other read reaches it.
pub(super) const CHECK_ONE_IN: u32 = 16;

/// A read over replicas that is in flight.
pub(super) struct PendingRead {
    pub state_machine: ReadMachine,
    /// Holds the epoch watermark of the links back while the read is in flight.
    pub placement: Rc<Placement>,
    client: ReplyTo,
    purpose: Purpose,
    key: SmallKey,
    pub hash: PlacementHash,
    options: ReadOptions,
    /// True if the local shard is open and has not been wiped.
    has_rows: bool,
    /// True if the local replica cannot be read and may be the only one with the key. Its absence elsewhere is then an
    /// error.
    local_unreadable: bool,
    promise_check: PromiseCheck,
    /// A ballot that a replica has promised above its row. The key's proposer must then answer the read.
    preempted_by: Option<Version>,
    /// True if a read repair was preempted. The promise may belong to another key, and the repair was stored anyway, so
    /// the read is repeated to find out.
    must_repeat: bool,
    /// True if a replica has reported that it is bootstrapping.
    saw_bootstrapping: bool,
    /// True if a replica has refused a repair for lack of disk space.
    saw_full_disk: bool,
    /// The number of times that the read has been restarted.
    pub repeats: usize,
    started_at: Instant,
    pub is_answered: bool,
}

/// What a client requires of a read.
#[derive(Clone, Copy)]
pub(crate) struct ReadOptions {
    /// The number of replicas that must answer.
    pub needed: Required,
    /// An answer with an older version does not count.
    pub after: Version,
    /// True if the read fails as overloaded unless the local replica has the key in memory.
    pub is_memory_only: bool,
    /// True if the read may be held back until [`Coordinator::send_multi_read`], which the caller must then call.
    pub is_one_of_many: bool,
}

/// One attempt at a read.
struct ReadRequest {
    purpose: Purpose,
    options: ReadOptions,
    /// True if the local replica cannot be read and may be the only one with the key. Its absence elsewhere is then an
    /// error.
    local_unreadable: bool,
    /// The number of times that the read has been restarted.
    repeats: usize,
    /// A replica that has failed or is late in a multi-read of the key, and is therefore asked last.
    suspect: Option<NodeId>,
}

impl PendingRead {
    fn note_preempted(&mut self, by: Version, step: ReadStep) {
        self.must_repeat = step == ReadStep::Repair && self.repeats < REPLICAS_MAX;
        self.preempted_by = Some(by);
    }

    fn row_check(&self) -> PromiseCheck {
        self.state_machine.row_check(self.promise_check)
    }

    /// Requests a row or digest from a peer. Returns an event if the request fails at once.
    fn read_from_peer(
        &self,
        core: &mut Core,
        now: Option<Instant>,
        node: NodeId,
        ticket: u64,
        step: ReadStep,
    ) -> Option<read::Event> {
        let key = &self.key[..];
        let digest_only = step == ReadStep::Digest;
        let message = match self.row_check() {
            PromiseCheck::Fence(fence) => Message::Paxos(PaxosMessage::FencedRead { key, fence }),
            PromiseCheck::Enforce => Message::Paxos(PaxosMessage::Read { key, digest_only }),
            PromiseCheck::Ignore | PromiseCheck::OwnBallot(_) => Message::Read { key, digest_only },
        };
        let sent = core.send(now, node, Some(self.hash), CoordinatorTag::Read(ticket, step).into(), &message);
        sent.is_err().then_some(read::Event::Failed(node))
    }

    /// Read repair: sends the newest row to a stale replica. Returns an event if that fails at once.
    fn send_repair(&mut self, core: &mut Core, node: NodeId, ticket: u64) -> Option<read::Event> {
        let Some(newest) = self.state_machine.row() else {
            return Some(read::Event::RepairFailed(node));
        };
        let entry = newest.as_entry();
        let key = &self.key[..];
        let sent = if core.replicas().is_me(node) {
            let shard = self.hash.shard(core.shards.owners.shards());
            let reply_to = CoordinatorTicket::ReadRepair(ticket).into();
            let row = Row { key, entry };
            let applied = core.shards.apply(shard, &[row], self.promise_check, reply_to);
            self.saw_full_disk |= matches!(applied, Err(Failure::Full(_)));
            applied.is_ok()
        } else {
            let message = write_message(SmallList::One(Row { key, entry }), self.promise_check);
            let request = CoordinatorTag::Read(ticket, ReadStep::Repair).into();
            core.send(None, node, Some(self.hash), request, &message).is_ok()
        };
        (!sent).then_some(read::Event::RepairFailed(node))
    }

    #[inline]
    fn apply(&mut self, replicas: Replicas<'_>, event: read::Event, actions: &mut Vec<read::Action>) {
        if let read::Event::Failed(node) = event {
            let needs_one = matches!(self.options.needed, Required::Global(acks) if acks.count == 1);
            self.local_unreadable |= needs_one && self.has_rows && replicas.is_me(node);
        }
        self.state_machine.on(event, actions);
    }

    /// Converts the local replica's result into an event for the state machine.
    fn local_event(&mut self, me: NodeId, got: Result<Option<OwnedEntry>, Failure>) -> read::Event {
        if let Err(Failure::Preempted(by)) = got {
            self.preempted_by = Some(by);
        }
        got.map_or(read::Event::Failed(me), |entry| read::Event::Full(me, entry))
    }
}

impl ReadOptions {
    pub(crate) fn any_version(needed: Required) -> ReadOptions {
        ReadOptions { needed, after: Version::ZERO, is_memory_only: false, is_one_of_many: false }
    }
}

impl ReadRequest {
    fn of_client(options: ReadOptions) -> ReadRequest {
        ReadRequest { purpose: Purpose::Plain, options, local_unreadable: false, repeats: 0, suspect: None }
    }

    /// A replica that has stored a repair as preempted must be read, or it would only get the same repair again.
    /// One that is late in a multi-read must be asked too, because it may still answer sooner than a distant one.
    fn must_ask_all(&self) -> bool {
        self.suspect.is_some() || self.repeats > 0 && !bugs::is_active(Bug::RepeatedReadAsksFew)
    }
}

impl Coordinator {
    /// Reads from all other replicas, because the local replica cannot be read.
    pub(super) fn read_from_other_replicas(
        &mut self,
        core: &mut Core,
        client: ReplyTo,
        key: &[u8],
        hash: PlacementHash,
        failure: Failure,
    ) {
        let others = core.replicas().replication_factor() - 1;
        if others == 0 {
            return self.reply(core, client, Reply::Got(Err(failure)));
        }
        let read_request = ReadRequest {
            purpose: Purpose::Plain,
            options: ReadOptions::any_version(Required::Global(RequiredAcks { count: others, of: others + 1 })),
            local_unreadable: true,
            repeats: 0,
            suspect: None,
        };
        self.start_read(core, client, key, hash, read_request);
    }

    /// Reads a key of any core as a GET does. The entry is delivered as a reply.
    pub(crate) fn read_key(&mut self, core: &mut Core, reply_to: ReplyTo, key: Box<[u8]>, options: ReadOptions) {
        let ReadOptions { needed, after, .. } = options;
        if core.cluster.is_none() {
            return self.start_cas(core, reply_to, CasRequest::read(key, 1));
        }
        let hash = core.shards.partitioner().hash(&key);
        let shard = hash.shard(core.shards.owners.shards());
        if core.shards.owns(shard) {
            return self.read_replicas(core, reply_to, &key, hash, options);
        }
        match core.shards.remote_owner(shard) {
            Ok(owner) => core.shards.send_request(owner, reply_to, CoreRequest::Read { key, needed, after }),
            Err(failure) => self.reply(core, reply_to, Reply::Got(Err(failure))),
        }
    }

    /// Reads one of this core's keys from a majority.
    pub(super) fn read_majority(
        &mut self,
        core: &mut Core,
        reply_to: ReplyTo,
        key: &[u8],
        hash: PlacementHash,
        purpose: Purpose,
    ) {
        let needed = Required::majority(core.replicas().replication_factor());
        let options = ReadOptions::any_version(needed);
        let read_request = ReadRequest { purpose, options, local_unreadable: false, repeats: 0, suspect: None };
        self.start_read(core, reply_to, key, hash, read_request);
    }

    /// Reads one of this core's keys from its replicas, for a client.
    #[inline]
    pub(super) fn read_replicas(
        &mut self,
        core: &mut Core,
        client: ReplyTo,
        key: &[u8],
        hash: PlacementHash,
        options: ReadOptions,
    ) {
        self.start_read(core, client, key, hash, ReadRequest::of_client(options));
    }

    /// Reads a key that a multi-read has not settled.
    pub(super) fn read_unsettled(&mut self, core: &mut Core, key: &[u8], read: &KeyRead, suspect: Option<NodeId>) {
        let request = ReadRequest { suspect, ..ReadRequest::of_client(read.options) };
        self.start_read(core, read.client, key, read.hash, request);
    }

    /// Starts the state machine that reads from the replicas. The entry is delivered to `client`.
    fn start_read(&mut self, core: &mut Core, client: ReplyTo, key: &[u8], hash: PlacementHash, read: ReadRequest) {
        let ReadOptions { needed, after, .. } = read.options;
        core.shards.observe(after);
        let Some(cluster) = &mut core.cluster else {
            return self.reply(core, client, Reply::Got(Err(Failure::Closed)));
        };
        let now = core.shards.rt.now();
        let mut targets = [NO_TARGET; REPLICAS_MAX];
        let slice = hash.slice();
        let placement = Rc::clone(&cluster.members.placement);
        let (count, bootstrapping) = cluster.members.read_targets(&cluster.peers, slice, &mut targets);
        let me = cluster.members.config.me;
        let targets = &mut targets[..count];
        let Some(quorum) = placement.quorum_through(me, slice, targets, needed) else {
            let failure = cluster.members.missing_local_replica();
            return self.reply(core, client, Reply::Got(Err(failure)));
        };
        let has_local_replica = targets.first().is_some_and(|first| first.node == me);
        let has_rows = core.shards.has_rows(hash.shard(core.shards.owners.shards()));
        let mut bootstrapping = bootstrapping || has_local_replica && !has_rows;
        if needed == Required::LocalQuorum {
            confine_to_zone(targets, quorum, after, std::mem::take(&mut bootstrapping));
        }
        // A read that the local replica could answer alone gets here only if it was sampled to compare all replicas.
        let is_sampled = has_local_replica && !bootstrapping && after == Version::ZERO;
        let latencies = &mut cluster.peers.latencies;
        let (_, replies) = quorum.progress(0);
        let may_check = quorum.is_one() || latencies.has_slow(targets);
        let check_all = read.must_ask_all()
            || quorum.is_one() && is_sampled
            || may_check && self.rng.u32(..CHECK_ONE_IN) == 0
            || latencies.take_probe(now, targets, replies);
        let options = ReadOptions { is_one_of_many: false, ..read.options };
        let is_special = check_all || bootstrapping || self.waiting_reads.is_lowered();
        let may_join = read.options.is_one_of_many && needed.is_majority() && !is_special;
        if may_join && self.multi_reads.try_add(core, now, key, KeyRead::new(client, hash, options), targets, quorum) {
            return;
        }
        ask_last(targets, read.suspect);
        let mut steps = self.read_steps.take();
        let plan =
            read::ReadPlan { targets, after, own: has_local_replica.then_some(me), partial: bootstrapping, check_all };
        let state_machine = ReadMachine::Newest(Read::start(&plan, quorum, &mut steps.actions));
        let ticket = self.pending.reserve();
        let asked = steps.actions.iter().filter_map(replica_read_by);
        core.set_hedged_deadline(Timer::Read(ticket), now, asked);
        let pending = Pending::Read(PendingRead {
            state_machine,
            placement,
            client,
            purpose: read.purpose,
            key: key.into(),
            hash,
            options,
            has_rows,
            local_unreadable: read.local_unreadable,
            promise_check: core.replicas().promise_check_for(needed),
            preempted_by: None,
            must_repeat: false,
            saw_bootstrapping: false,
            saw_full_disk: false,
            repeats: read.repeats,
            started_at: now,
            is_answered: false,
        });
        self.pending.put_back(ticket, pending);
        self.run_read_actions(core, ticket, &mut steps, Some(now));
        self.read_steps.put_back(steps);
    }

    /// Handles a peer's response to a request of a read.
    pub(super) fn on_peer_read(
        &mut self,
        core: &mut Core,
        ticket: u64,
        node: NodeId,
        step: ReadStep,
        response: PeerResponse,
    ) {
        match (&response, self.pending.get_mut(ticket)) {
            (PeerResponse::Refused(why), Some(Pending::Read(pending))) => {
                pending.saw_bootstrapping |= *why == RefusalReason::Partial;
                pending.saw_full_disk |= *why == RefusalReason::Full;
            }
            (PeerResponse::Preempted(by), Some(Pending::Read(pending))) => pending.note_preempted(*by, step),
            _ => {}
        }
        self.on_read_event(core, ticket, event_of(node, step, response));
    }

    pub(super) fn restart_read(&mut self, core: &mut Core, pending: &PendingRead, repeats: usize) {
        let PendingRead { purpose, options, local_unreadable, .. } = *pending;
        let read_request = ReadRequest { purpose, options, local_unreadable, repeats, suspect: None };
        self.start_read(core, pending.client, &pending.key, pending.hash, read_request);
    }

    /// Hedges a read that is late. While reads are overloaded, one that still waits for this node's disk is hedged as
    /// late as possible, because the other disks are likely to have a queue too. The budget of hedged requests does
    /// not protect those disks, since reads from memory add to it.
    pub(super) fn hedge_read(&mut self, core: &mut Core, ticket: u64, now: Instant) {
        self.hedge_multi_read(core, ticket);
        if let Some(cluster) = &core.cluster
            && cluster.peers.latencies.are_reads_overloaded()
            && let Some(Pending::Read(pending)) = self.pending.get(ticket)
            && matches!(&pending.state_machine, ReadMachine::Newest(read) if read.waits_for_local_replica())
        {
            let latest = pending.started_at + cluster.members.config.hedge_delay_max();
            if now < latest {
                return core.timers.schedule_check(latest, Timer::Read(ticket));
            }
        }
        self.on_read_event(core, ticket, read::Event::Hedge);
    }

    /// Passes an event to the state machine of a read, and executes the resulting actions.
    pub(super) fn on_read_event(&mut self, core: &mut Core, ticket: u64, event: read::Event) {
        let Some(Pending::Read(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        let mut steps = self.read_steps.take();
        let is_hedge = matches!(event, read::Event::Hedge);
        pending.apply(core.replicas(), event, &mut steps.actions);
        if is_hedge && steps.actions.iter().any(|action| replica_read_by(action).is_some()) {
            core.count_hedge();
        }
        self.run_read_actions(core, ticket, &mut steps, None);
        self.read_steps.put_back(steps);
    }

    /// Executes the actions of a read's state machine, and feeds back the events that they cause immediately.
    pub(super) fn run_read_actions(
        &mut self,
        core: &mut Core,
        ticket: u64,
        steps: &mut Steps<read::Action, read::Event>,
        now: Option<Instant>,
    ) {
        while let Some(Pending::Read(pending)) = self.pending.get_mut(ticket) {
            let action = steps.next(|event, out| pending.apply(core.replicas(), event, out));
            // A round may be about to replace the rows that the read has seen, so they cannot answer the client.
            if let Some(by) = pending.preempted_by
                && !pending.is_answered
            {
                return self.on_read_preempted(core, ticket, by);
            }
            let Some(action) = action else { return };
            let event = match action {
                read::Action::Full(node) | read::Action::Digest(node) if core.replicas().is_me(node) => {
                    let got = core.shards.fetch(
                        &pending.key,
                        pending.hash,
                        pending.row_check(),
                        CoordinatorTicket::Read(ticket).into(),
                    );
                    got.map(|got| pending.local_event(node, got))
                }
                read::Action::Full(node) => pending.read_from_peer(core, now, node, ticket, ReadStep::FullRow),
                read::Action::Digest(node) => pending.read_from_peer(core, now, node, ticket, ReadStep::Digest),
                read::Action::Repair(node) => pending.send_repair(core, node, ticket),
                // The replica may only be waiting to hear from this node, so the client is spared the failure.
                read::Action::Answer(read::Outcome::Unavailable { .. })
                    if pending.saw_bootstrapping && core.replicas().has_just_started() =>
                {
                    if let Some(Pending::Read(pending)) = self.pending.remove(ticket) {
                        self.retry_later(core, move |coordinator, core| coordinator.restart_read(core, &pending, 0));
                    }
                    return;
                }
                read::Action::Answer(outcome) => {
                    if pending.saw_full_disk
                        && outcome != read::Outcome::Found
                        && self.continue_without_space(core, ticket)
                    {
                        return;
                    }
                    self.answer_read(core, ticket, outcome);
                    None
                }
                read::Action::Finished => return self.pending.discard(ticket),
            };
            if let Some(event) = event {
                steps.events.push(event);
            }
        }
    }

    /// Passes the outcome of a read to its client. The read may continue afterwards, for read repair.
    fn answer_read(&mut self, core: &mut Core, ticket: u64, outcome: read::Outcome) {
        let Some(Pending::Read(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        debug_assert!(!pending.is_answered, "a read is answered once");
        pending.is_answered = true;
        let mut found = client_result(outcome, &mut pending.state_machine);
        if pending.local_unreadable && !matches!(found, Ok(Some(_))) {
            found = Err(Failure::Unreadable);
        }
        if let Ok(Some(entry)) = &found {
            core.shards.observe(entry.version);
        }
        let client = pending.client;
        let hash = pending.hash;
        let started_at = pending.started_at;
        let needed = pending.options.needed;
        let is_unanswered = matches!(found, Err(Failure::TimedOut { answered: 0, .. }));
        match found {
            // Only a row with metadata can have an intent.
            Ok(Some(row))
                if row.version.has_meta()
                    && pending.promise_check == PromiseCheck::Enforce
                    && pending.purpose == Purpose::Plain =>
            {
                let key = SmallKey::from(&*pending.key);
                self.answer_majority_read(core, client, &key, Some(row))
            }
            Ok(row) => self.reply(core, client, Reply::Got(Ok(row))),
            Err(why) => {
                let why = core.shards.add_failure_detail(why, hash.shard(core.shards.owners.shards()));
                self.reply(core, client, Reply::Got(Err(why)))
            }
        }
        if is_unanswered && self.controls_overload || self.waiting_reads.is_lowered() {
            self.adapt_waiting_reads(core, started_at, needed);
        }
    }

    /// Moves the limit on waiting reads towards the number that end well before they would be hedged. Only their time
    /// in queues counts, because a distant or silent member makes reads slow however few they are.
    #[cold]
    fn adapt_waiting_reads(&mut self, core: &mut Core, started_at: Instant, needed: Required) {
        let members = &core.cluster.as_ref().expect("only a cluster reads from replicas").members;
        let queued = core.now().since(started_at).saturating_sub(core.replicas().base_round_trip(needed));
        if queued < members.config.hedge_delay_max() / 2 {
            self.waiting_reads.on_quick_read();
        } else {
            self.waiting_reads.on_slow_read();
        }
    }

    /// Handles a read that was preempted by a promise: repeats it, or passes it to the key's proposer.
    #[cold]
    fn on_read_preempted(&mut self, core: &mut Core, ticket: u64, by: Version) {
        let Some(Pending::Read(pending)) = self.pending.remove(ticket) else {
            return;
        };
        let client = pending.client;
        match pending.purpose {
            _ if pending.must_repeat => self.restart_read(core, &pending, pending.repeats + 1),
            Purpose::Paxos => self.reply(core, client, Reply::Got(Err(Failure::Preempted(by)))),
            Purpose::Peek => self.start_cas(core, client, CasRequest::peek(pending.key[..].into())),
            Purpose::Plain => self.start_cas(
                core,
                client,
                CasRequest::read(pending.key[..].into(), core.replicas().replication_factor()),
            ),
        }
    }

    /// Handles the local replica's row, which the state machine has requested.
    pub(super) fn on_local_row(&mut self, core: &mut Core, ticket: u64, got: Result<Option<OwnedEntry>, Failure>) {
        if let Some(me) = core.replicas().me()
            && let Some(Pending::Read(pending)) = self.pending.get_mut(ticket)
        {
            let event = pending.local_event(me, got);
            self.on_read_event(core, ticket, event);
        }
    }

    /// Handles the result of a read repair of the local replica.
    pub(super) fn on_local_repair(&mut self, core: &mut Core, ticket: u64, outcome: Result<(), Failure>) {
        let Some(me) = core.replicas().me() else {
            return;
        };
        match (outcome, self.pending.get_mut(ticket)) {
            (Err(Failure::Preempted(by)), Some(Pending::Read(read))) => read.note_preempted(by, ReadStep::Repair),
            (Err(Failure::Full(_)), Some(Pending::Read(read))) => read.saw_full_disk = true,
            _ => {}
        }
        let event = if outcome.is_ok() { read::Event::Repaired(me) } else { read::Event::RepairFailed(me) };
        self.on_read_event(core, ticket, event);
    }
}

/// Marks the replicas that a `local_quorum` read must not ask as down. Replicas in other zones are asked only for a
/// version that the client has seen. A bootstrapping local replica, which is the first target, is not asked at all.
fn confine_to_zone(targets: &mut [Target], quorum: Quorum, after: Version, is_bootstrapping: bool) {
    for (at, target) in targets.iter_mut().enumerate() {
        if !quorum.counts(at) && after == Version::ZERO || at == 0 && is_bootstrapping {
            target.state = PeerState::Down;
        }
    }
}

/// Moves a replica that seems to be up to the end of the order, so that the value is asked of another.
#[inline]
fn ask_last(targets: &mut [Target], suspect: Option<NodeId>) {
    let target = suspect.and_then(|node| targets.iter_mut().find(|target| target.node == node));
    if let Some(target) = target.filter(|target| target.state == PeerState::Up) {
        target.state = PeerState::Suspect;
    }
}

/// Returns the replica that an action asks for its row or digest.
fn replica_read_by(action: &read::Action) -> Option<NodeId> {
    match *action {
        read::Action::Full(node) | read::Action::Digest(node) => Some(node),
        _ => None,
    }
}

/// Converts a peer's response into an event for the state machine.
fn event_of(node: NodeId, step: ReadStep, response: PeerResponse) -> read::Event {
    match (step, response) {
        (ReadStep::FullRow, PeerResponse::Got(entry)) => read::Event::Full(node, entry),
        (ReadStep::Digest, PeerResponse::Digest(digest)) => read::Event::Digest(node, digest),
        (ReadStep::Repair, PeerResponse::Written) => read::Event::Repaired(node),
        (ReadStep::Repair, _) => read::Event::RepairFailed(node),
        _ => read::Event::Failed(node),
    }
}

/// Converts the state machine's outcome into the result for the client.
fn client_result(outcome: read::Outcome, read: &mut ReadMachine) -> Result<Option<OwnedEntry>, Failure> {
    match outcome {
        read::Outcome::Found => Ok(read.take_answer()),
        read::Outcome::Unavailable { alive, needed } => Err(Failure::Unavailable { alive, needed }),
        read::Outcome::TimedOut { answered, needed } => Err(Failure::TimedOut { answered, needed }),
        read::Outcome::Stale => Err(Failure::Stale),
    }
}
