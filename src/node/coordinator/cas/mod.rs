//! Compare-and-set: forwards conditional writes to the proposer of their key, which decides them by Paxos.
//!
//! - `forward` takes a request to the proposer that `choice` finds, and `held` has those that wait for it.
//! - `free_key` finds the writes that this node tries in a fast round first.
//! - `rounds` drives the state machines of the keys for which this node is the proposer.
//! - `any_of` and `preempted` handle writes that take several requests.
//! - `reachable_records` finds the intents for which waiting is futile.
//! - `sweep` closes abandoned promises.
//!
//! Paxos uses the coordinator's reads, quorum queries and writes. A method of [`Cas`] that needs one of them returns a
//! [`Step`], which `Coordinator::with_cas` starts.

mod any_of;
mod choice;
mod forward;
mod free_key;
mod held;
mod preempted;
mod reachable_records;
mod rounds;
mod sweep;
mod waits;

use std::collections::{BTreeMap, VecDeque};

use self::any_of::AnyOf;
use self::forward::ForwardedCas;
use self::held::HeldRequests;
use self::preempted::{CONCURRENT_RESOLUTIONS_MAX, PreemptedWrite};
use self::reachable_records::ReachableRecords;
use self::rounds::{ReplicaRequest, Round, Step};
use self::sweep::Sweep;
use super::fast_round::BusyKeys;
use super::write::WriteRequest;
use super::{Coordinator, Purpose};
use crate::base::condition::proposal::Command;
use crate::base::member::NodeId;
use crate::base::row_meta::TransactionId;
use crate::base::slab::Slab;

use crate::base::version::Version;
use crate::cluster::latency::proposer::Successors;
use crate::node::core::Core;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{CasRequest, CoreRequest, Reply};
use crate::node::shared::failure::Failure;

/// The compare-and-set requests of one core.
pub(super) struct Cas {
    rounds: Slab<Box<Round>>,
    /// The ticket of each key's round.
    by_key: BTreeMap<Box<[u8]>, u64>,
    forwarded: Slab<ForwardedCas>,
    /// The key and the transaction of each forwarded lock whose response its attempt no longer awaits, by its ticket.
    abandoned_locks: BTreeMap<u64, (Box<[u8]>, TransactionId)>,
    pub held: HeldRequests,
    pub busy_keys: BusyKeys,
    any_of: Slab<AnyOf>,
    preempted: Slab<PreemptedWrite>,
    /// The plain writes that are held back on a standalone node.
    held_writes: VecDeque<WriteRequest>,
    successors: Successors,
    pub records: ReachableRecords,
    sweep: Sweep,
    /// The replies that the coordinator has yet to deliver.
    replies: VecDeque<(ReplyTo, Reply)>,
    /// A key with an intent that the coordinator has yet to resolve.
    overdue_intent: Option<(Box<[u8]>, TransactionId)>,
}

impl Cas {
    pub(super) fn new() -> Cas {
        Cas {
            rounds: Slab::new(),
            by_key: BTreeMap::new(),
            forwarded: Slab::new(),
            any_of: Slab::new(),
            preempted: Slab::new(),
            held: HeldRequests::default(),
            busy_keys: BusyKeys::default(),
            held_writes: VecDeque::new(),
            abandoned_locks: BTreeMap::new(),
            successors: Successors::default(),
            records: ReachableRecords::default(),
            sweep: Sweep::default(),
            replies: VecDeque::new(),
            overdue_intent: None,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.rounds.len() + self.forwarded.len() + self.any_of.len() + self.preempted.len() > 0 || !self.held.is_empty()
    }

    /// True if the forwarded request with this ticket still waits for its response.
    pub(super) fn is_forwarded(&self, ticket: u64) -> bool {
        self.forwarded.get(ticket).is_some()
    }

    /// Ends a request with this reply, so no step follows.
    fn answer(&mut self, reply_to: ReplyTo, reply: Reply) -> Option<Step> {
        self.replies.push_back((reply_to, reply));
        None
    }
}

impl Coordinator {
    /// Runs `work` on the compare-and-set requests, starts the step that it returns, and delivers its replies.
    #[inline(never)] // Keeps the callers small, which plain reads and writes pass through.
    pub(super) fn with_cas(&mut self, core: &mut Core, work: impl FnOnce(&mut Cas, &mut Core) -> Option<Step>) {
        if let Some(step) = work(&mut self.cas, core) {
            self.start_cas_step(core, step);
        }
        if let Some((key, id)) = self.cas.overdue_intent.take() {
            self.transactions.resolve_intent(key, id);
        }
        while let Some((reply_to, reply)) = self.cas.replies.pop_front() {
            self.reply(core, reply_to, reply);
        }
    }

    fn start_cas_step(&mut self, core: &mut Core, Step { round, request }: Step) {
        let reply_to = round.address();
        match request {
            ReplicaRequest::Read => self.read_majority(core, reply_to, &round.key, round.hash, Purpose::Paxos),
            ReplicaRequest::Prepare { ballot, only_adds_data } => {
                self.send_prepare(core, reply_to, &round.key, ballot, only_adds_data)
            }
            ReplicaRequest::FastRound(fast_round) => self.start_fast_round(core, fast_round),
            ReplicaRequest::Accept { write, ballot } => {
                let nodes = round.client_nodes(core.replicas().me());
                let is_hung = |node: &NodeId| core.peers().is_some_and(|peers| peers.detector.is_hung(*node));
                let awaited: Vec<NodeId> = nodes.filter(|node| !is_hung(node)).collect();
                self.start_replication(core, write, ballot, Purpose::Paxos, awaited)
            }
        }
        self.cas.suspend(core, round);
    }

    /// Starts a compare-and-set, on any core. The outcome is delivered as a reply.
    pub(crate) fn start_cas(&mut self, core: &mut Core, reply_to: ReplyTo, request: CasRequest) {
        self.watch_locks(core, &request);
        self.with_cas(core, |cas, core| cas.start(core, reply_to, request));
    }

    /// Like [`Coordinator::start_cas`] for a read or a peek, but this node asks a majority itself, which saves the
    /// round trip to the proposer. The request goes there only if it meets an open promise, or must wait for an intent.
    pub(crate) fn read_directly(&mut self, core: &mut Core, reply_to: ReplyTo, request: CasRequest) {
        debug_assert!(matches!(request.proposal.command, Command::Read | Command::Peek));
        if !core.replicas().has_others() {
            // The only replica is the proposer.
            return self.start_cas(core, reply_to, request);
        }
        let hash = core.shards.partitioner().hash(&request.key);
        let shard = hash.shard(core.shards.owners.shards());
        if core.shards.owns(shard) {
            let purpose = if request.proposal.command == Command::Peek { Purpose::Peek } else { Purpose::Plain };
            return self.read_majority(core, reply_to, &request.key, hash, purpose);
        }
        match core.shards.remote_owner(shard) {
            Ok(owner) => core.shards.send_request(owner, reply_to, CoreRequest::DirectRead(Box::new(request))),
            Err(failure) => self.reply(core, reply_to, Reply::Got(Err(failure))),
        }
    }

    /// Like [`Coordinator::start_cas`], but the write also succeeds if the key has one of `versions`.
    pub(crate) fn start_cas_any_of(
        &mut self,
        core: &mut Core,
        reply_to: ReplyTo,
        request: CasRequest,
        versions: Vec<Version>,
    ) {
        self.with_cas(core, |cas, core| cas.start_any_of(core, reply_to, request, versions));
    }

    /// Resolves a preempted plain write through the proposers of its keys.
    pub(super) fn resolve_preempted_write(&mut self, core: &mut Core, request: WriteRequest) {
        let concurrent = request.rows.len().min(CONCURRENT_RESOLUTIONS_MAX);
        let ticket = self.cas.preempted.insert(PreemptedWrite::new(request));
        for _ in 0..concurrent {
            self.with_cas(core, |cas, core| cas.resolve_next_row(core, ticket));
        }
    }
}

/// Wraps a failure in the reply type that the requester expects: that of a read, or that of a write.
fn failure_reply(is_read: bool, failure: Failure) -> Reply {
    if is_read {
        return Reply::Got(Err(failure));
    }
    Reply::Written(Err(match failure {
        Failure::Unavailable { alive, needed } | Failure::TimedOut { answered: alive, needed } => {
            Failure::NotApplied { alive: alive.min(needed - 1), needed }
        }
        _ => failure,
    }))
}
