//! Keys and records as linearizable registers, for the tasks of transactions.
//!
//! Only the event loop may use the coordinator, so a task queues a call for it. An operation starts when it is created,
//! not when it is awaited, so several can run at once.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::base::bugs::{self, Bug};
use crate::base::condition::proposal::{Command, Needed, Proposal, TransactionStep, Verdict};
use crate::base::condition::record::record_key;
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::limits::tunables::Tunables;
use crate::base::limits::{SHUTDOWN_GRACE, SMALL_REQUEST_BYTES_MAX};
use crate::base::record::OwnedEntry;
use crate::base::row_meta::TransactionId;
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::node::coordinator::read::ReadOptions;
use crate::node::coordinator::{Coordinator, Purpose};
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTicket, ReplyTo};
use crate::node::messages::mesh::{CasRequest, CoreRequest, Reply, TransactionReply, TransactionRequest};
use crate::node::shards::Shards;
use crate::node::shared::counters::Counters;
use crate::node::shared::failure::Failure;
use crate::node::shared::task::{Calls, Oneshot, TaskOwner};
use crate::rt::Rt;
use crate::rt::memory_pool::Grant;

/// The pause before a failed operation is repeated, and between two checks of a backup's hold.
pub(in crate::node::coordinator) const RETRY_PAUSE: Duration = Duration::from_millis(10);

impl TaskOwner for Coordinator {
    type Parts<'a> = (&'a mut Coordinator, &'a mut Core);
}

/// The row that an operation returns, if any.
type OperationResult = Result<Option<OwnedEntry>, Failure>;

/// What the tasks of one core's transactions share.
pub(in crate::node::coordinator) struct Registers {
    pub rt: Rt,
    pub counters: Rc<Counters>,
    /// `NETWORK_TIMEOUT`, or its counterpart on a standalone node.
    pub timeout: Duration,
    pub tunables: Tunables,
    /// The end of a backup's hold.
    pub held_until: Cell<Option<Instant>>,
    pub calls: Calls<Coordinator>,
    /// The number of running tasks, of clients, of recovery and of history.
    pub tasks: Cell<usize>,
    operations: RefCell<Slab<Slot>>,
}

/// The state of an [`Operation`].
struct Slot {
    is_read: bool,
    has_failed: bool,
    reply: Oneshot<Reply>,
    /// The memory of a large row that has been read, until the task takes it.
    memory: Option<Grant>,
}

/// An operation in flight. If it is dropped, it goes on and its result is ignored.
#[must_use]
pub(in crate::node::coordinator) struct Operation<'a> {
    registers: &'a Registers,
    ticket: u64,
    reply: Oneshot<Reply>,
}

impl Registers {
    pub(super) fn new(shards: &Shards, timeout: Duration) -> Registers {
        Registers {
            rt: shards.rt.clone(),
            counters: Rc::clone(&shards.counters),
            timeout,
            tunables: shards.shared.tunables,
            held_until: Cell::new(None),
            calls: Calls::new(),
            tasks: Cell::new(0),
            operations: RefCell::new(Slab::new()),
        }
    }

    /// Runs `work` in a task, and then `done` in the event loop.
    pub(in crate::node::coordinator) fn spawn<T: 'static>(
        self: &Rc<Self>,
        work: impl AsyncFnOnce(&Registers) -> T + 'static,
        done: impl FnOnce(&mut Coordinator, &mut Core, T) + 'static,
    ) {
        self.tasks.update(|tasks| tasks + 1);
        let registers = Rc::clone(self);
        self.rt.spawn(async move {
            let result = work(&registers).await;
            registers.calls.push(move |(coordinator, core)| {
                coordinator.transactions.registers.tasks.update(|tasks| tasks - 1);
                done(coordinator, core, result);
            });
        });
    }

    /// True while no commit may be sent and no record may be released.
    pub(super) fn is_held(&self) -> bool {
        self.held_until.get().is_some_and(|until| self.rt.now() < until)
    }

    /// Reads a key as a GET that needs this many replicas does.
    pub(in crate::node::coordinator) fn get(&self, key: &[u8], needed: Required) -> Operation<'_> {
        let key: Box<[u8]> = key.into();
        self.start(true, move |coordinator, core, reply_to| {
            coordinator.read_key(core, reply_to, key, ReadOptions::any_version(needed))
        })
    }

    /// Reads a key through its proposer, with any intent that it has.
    pub(in crate::node::coordinator) fn peek(&self, key: &[u8]) -> Operation<'_> {
        self.propose(key, Command::Peek, Needed::Majority)
    }

    /// Reads or peeks at a key, as `command` says. It asks the proposer only if a round is under way.
    pub(super) fn read_directly(&self, key: &[u8], command: Command) -> Operation<'_> {
        let request = CasRequest::new(key.into(), Proposal { command, needed: Needed::Majority });
        self.start(true, |coordinator, core, reply_to| coordinator.read_directly(core, reply_to, request))
    }

    /// Reads one of this core's keys from a majority that includes the local replica, for the sake of the read repair.
    pub(super) fn repair(&self, key: &[u8]) -> Operation<'_> {
        let key = key.to_vec();
        self.start(true, move |coordinator, core, reply_to| {
            let hash = core.shards.partitioner().hash(&key);
            coordinator.read_majority(core, reply_to, &key, hash, Purpose::Plain);
        })
    }

    /// Puts an intent on a key once it has no other.
    pub(super) fn lock(&self, key: &[u8], id: TransactionId, adds_data: bool, needed: Needed) -> Operation<'_> {
        self.propose(key, Command::Step(TransactionStep::Lock { adds_data }, id), needed)
    }

    /// Replaces the pending record by this committed one. Returns the row of the record key, also if it was not
    /// pending.
    pub(super) fn commit(&self, id: TransactionId, record: OwnedEntry) -> Operation<'_> {
        self.change_record(TransactionStep::Commit(record), id)
    }

    /// Aborts a transaction unless it is decided, and returns the row of its record key.
    pub(in crate::node::coordinator) fn abort(&self, id: TransactionId) -> Operation<'_> {
        self.change_record(TransactionStep::Abort, id)
    }

    /// Like [`Registers::abort`], but by a round of this node with a ballot above `floor`. That also preempts a pending
    /// record which has yet to arrive. The caller must check that the row has such a version.
    pub(super) fn abort_above(&self, id: TransactionId, floor: Version) -> Operation<'_> {
        let proposal = Proposal { command: Command::Step(TransactionStep::Abort, id), needed: Needed::Majority };
        let request = CasRequest::new(record_key(id.record).into(), proposal);
        self.start(false, move |coordinator, core, reply_to| {
            let request = CasRequest { forwarded_by: core.replicas().me(), floor: Some(floor), ..request };
            coordinator.start_cas(core, reply_to, request);
        })
    }

    /// Deletes the record of a transaction that has no intent left.
    pub(super) fn release(&self, id: TransactionId) -> Operation<'_> {
        self.change_record(TransactionStep::Release, id)
    }

    /// Assigns `count` consecutive versions above `started_ms`, and above those of `seen` that a correct clock can have
    /// given. Returns the highest.
    pub(super) async fn commit_versions(&self, started_ms: u64, seen: Vec<Version>, count: u64) -> Version {
        let assign = move |_: &mut Coordinator, core: &mut Core| {
            if bugs::is_active(Bug::CommitVersionFromClock) {
                let origin = core.shards.clock.current().origin;
                return Version { origin, ..Version::at_ms(core.shards.wall_ms) }.with_meta(true);
            }
            if core.cluster.is_none() {
                // All versions come from this node's own cores, so none is too far ahead to be followed.
                core.shards.clock.observe(seen.iter().copied().fold(Version::ZERO, Version::max));
            }
            let fastest_clock = Version::end_of_ms(core.shards.now_ms() + CLOCK_SPREAD_MS);
            let horizon = core.shards.horizon().max(fastest_clock);
            let within_horizon = seen.into_iter().filter(|version| *version <= horizon);
            let highest = within_horizon.fold(Version::at_ms(started_ms), Version::max);
            core.shards.reserve_versions_above(highest, count).with_meta(true)
        };
        self.call(assign).await
    }

    /// Has the event loop run `work`, and returns its result.
    pub(in crate::node::coordinator) async fn call<T: 'static>(
        &self,
        work: impl FnOnce(&mut Coordinator, &mut Core) -> T + 'static,
    ) -> T {
        self.calls.call(|(coordinator, core)| work(coordinator, core)).await
    }

    /// True if work that has failed after `elapsed` may be repeated. A stopping node repeats it only after a conflict
    /// or a lost proposer, which a rolling restart must not show to clients, and only while it has time left to answer.
    pub(super) fn may_retry(&self, why: Failure, elapsed: Duration) -> bool {
        let is_passing = matches!(why, Failure::Contended | Failure::MemberSilent(_));
        let fits_shutdown = is_passing && elapsed < SHUTDOWN_GRACE / 2;
        elapsed < self.timeout && (fits_shutdown || !self.rt.stop().is_raised())
    }

    /// Repeats `work` until it succeeds, for as long as [`Registers::may_retry`] allows.
    pub(in crate::node::coordinator) async fn retry<T>(
        &self,
        mut work: impl AsyncFnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let began = self.rt.now();
        let mut pause = RETRY_PAUSE;
        loop {
            match work().await {
                Err(why) if self.may_retry(why, self.rt.now().since(began) + pause) => {}
                result => return result,
            }
            self.rt.sleep(pause).await;
            pause *= 2;
        }
    }

    pub(in crate::node::coordinator) fn on_reply(&self, ticket: u64, mut reply: Reply) {
        let mut operations = self.operations.borrow_mut();
        let Some(slot) = operations.get_mut(ticket) else {
            return;
        };
        // Only a read may be refused here, because `Busy` says that nothing has happened.
        if slot.is_read
            && let Reply::Got(Ok(Some(row))) = &reply
            && let Some(value) = row.as_entry().value()
            && value.len() > SMALL_REQUEST_BYTES_MAX
        {
            slot.memory = self.rt.memory_pool().take(value.len() as u64);
            if slot.memory.is_none() {
                reply = Reply::Got(Err(Failure::Busy));
            }
        }
        slot.has_failed = matches!(reply, Reply::Got(Err(_)) | Reply::Written(Err(_)));
        slot.reply.set(reply);
    }

    fn change_record(&self, step: TransactionStep, id: TransactionId) -> Operation<'_> {
        self.propose(&record_key(id.record), Command::Step(step, id), Needed::Majority)
    }

    /// Sends a command to the proposer of a key.
    pub(super) fn propose(&self, key: &[u8], command: Command, needed: Needed) -> Operation<'_> {
        let is_read = command.is_read();
        let request = CasRequest::new(key.into(), Proposal { command, needed });
        self.start(is_read, |coordinator, core, reply_to| coordinator.start_cas(core, reply_to, request))
    }

    /// Passes a transaction to the queue for its `popular` keys, which is on the core `owner`.
    pub(super) fn queue(&self, owner: usize, request: TransactionRequest, popular: Vec<u64>) -> Operation<'_> {
        self.start(false, move |coordinator, core, reply_to| {
            if owner == core.shards.rt.core() {
                coordinator.queue_transaction(core, reply_to, request, popular);
            } else {
                core.shards.send_request(owner, reply_to, CoreRequest::Transaction(Box::new(request), popular.into()));
            }
        })
    }

    pub(super) fn start(
        &self,
        is_read: bool,
        start: impl FnOnce(&mut Coordinator, &mut Core, ReplyTo) + 'static,
    ) -> Operation<'_> {
        let reply = Oneshot::new();
        let slot = Slot { is_read, has_failed: false, reply: reply.clone(), memory: None };
        let ticket = self.operations.borrow_mut().insert(slot);
        self.calls
            .push(move |(coordinator, core)| start(coordinator, core, CoordinatorTicket::Transaction(ticket).into()));
        Operation { registers: self, ticket, reply }
    }

    /// Starts an operation for each item, one wave whenever the iterator advances.
    pub(super) fn waves<'a, 'r, T>(
        &self,
        items: &'a [T],
        start: impl Fn(&'a T) -> Operation<'r>,
    ) -> impl Iterator<Item = Vec<(&'a T, Operation<'r>)>> {
        let waves = items.chunks(self.tunables.transaction_keys_in_flight_max);
        waves.map(move |wave| wave.iter().map(|item| (item, start(item))).collect())
    }
}

impl Operation<'_> {
    /// True if a failure has arrived already.
    pub(super) fn has_failed(&self) -> bool {
        self.registers.operations.borrow().get(self.ticket).is_some_and(|slot| slot.has_failed)
    }

    /// Waits for a queued transaction.
    pub(super) async fn transaction_reply(mut self) -> TransactionReply {
        match (&mut self.reply).await {
            Reply::Transaction(reply) => *reply,
            _ => TransactionReply { result: Err(Failure::Undecided), group_wait: None },
        }
    }

    /// Waits for an operation that returns no row.
    pub(super) async fn verdict(mut self) -> Result<Verdict, Failure> {
        match (&mut self.reply).await {
            Reply::Written(written) => written.map(Verdict::written),
            Reply::Verdict(verdict) if verdict.result.is_ok() => Ok(verdict),
            Reply::Got(Err(failure)) => Err(failure),
            _ => Err(Failure::Undecided),
        }
    }
}

impl Future for Operation<'_> {
    type Output = OperationResult;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<OperationResult> {
        Pin::new(&mut self.reply).poll(cx).map(|reply| match reply {
            Reply::Got(row) => row,
            Reply::Written(written) => written.map(|_| None),
            Reply::Applied(checked) => checked.map(|()| None),
            Reply::Verdict(verdict) if verdict.result.is_ok() => Ok(None),
            _ => Err(Failure::Undecided),
        })
    }
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        self.registers.operations.borrow_mut().remove(self.ticket);
    }
}
