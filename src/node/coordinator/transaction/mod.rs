//! Transactions over any keys (docs/internals/transactions.md).
//!
//! - `attempts` takes a client's transaction through the protocol, and `retries` repeats that after conflicts.
//! - `popular` finds the keys that many transactions write, and `queues` lets those commit in groups.
//!   `group_wait` tells overload control how long those take.
//! - `once` runs a request with an `Idempotency-Key` as transactions with a receipt.
//! - `rejections` lists the items of a transaction that cannot be applied.
//! - `recovery` resolves intents without their owner, and finishes and releases the records that nobody uses.
//! - `registers` gives access to keys and records, and `intents` to many locked keys.
//! - `fast_steps` has the operations by which a first attempt takes only two round trips.
//! - `record_pool` has the record keys that this core reuses, and `fast_commit` writes the records.
//!
//! Unlike other requests, a transaction is a task. It takes several Paxos rounds, beside which a task costs little, and
//! its code can thus follow the protocol step by step.

mod attempts;
mod fast_commit;
mod fast_steps;
mod group_wait;
mod intents;
pub(super) mod once;
mod popular;
mod queues;
mod record_pool;
mod recovery;
pub(super) mod registers;
mod rejections;
mod retries;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use self::group_wait::GroupWaits;
use self::once::{Once, OnceRequest};
use self::popular::PopularKeys;
use self::queues::{Queue, QueueId};
use self::record_pool::RecordPool;
use self::recovery::Finisher;
use self::registers::Registers;
use self::retries::Transaction;
use super::Coordinator;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::{Command, TransactionStep};
use crate::base::condition::transaction::TransactionResult;
use crate::base::hash::KeyHash;
use crate::base::limits::{RESERVED_TRANSACTIONS_PER_CORE, RESERVED_TRANSACTIONS_PER_TOKEN, TRANSACTIONS_PER_CORE_MAX};
use crate::base::record::{OwnedEntry, is_receipt_key};
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;
use crate::cluster::transaction::group::may_merge;
use crate::node::core::Core;
use crate::node::messages::address::{ReplyTo, RequestId};
use crate::node::messages::mesh::{CasRequest, MsgKind, Reply, TransactionRequest, broadcast};
use crate::node::messages::outcome::Outcome;
use crate::node::shards::Shards;
use crate::node::shared::failure::Failure;
use crate::node::shared::quota::{Quota, QuotaLimits, Tenant};

/// The transactions of one core.
pub(crate) struct Transactions {
    pub(super) registers: Rc<Registers>,
    records: RecordPool,
    finisher: Finisher,
    popular: PopularKeys,
    queues: BTreeMap<QueueId, Queue>,
    group_waits: GroupWaits,

    /// The running transactions of clients.
    quota: Quota,
    sweep_at: Instant,
}

impl Transactions {
    pub(super) fn new(core: &Core) -> Transactions {
        let timeout = core.replicas().timeout();
        Transactions {
            registers: Rc::new(Registers::new(&core.shards, timeout)),
            records: RecordPool::default(),
            finisher: Finisher::default(),
            popular: PopularKeys::default(),
            queues: BTreeMap::new(),
            group_waits: GroupWaits::new(timeout),

            quota: Quota::new(QuotaLimits {
                shared: TRANSACTIONS_PER_CORE_MAX,
                reserved: RESERVED_TRANSACTIONS_PER_CORE,
                per_tenant: RESERVED_TRANSACTIONS_PER_TOKEN,
            }),
            sweep_at: Instant::default(),
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.registers.tasks.get() > 0
    }

    /// Holds this core's commits and releases of records until the given time, for a backup. `None` ends the hold.
    pub(crate) fn hold_until(&self, until: Option<Instant>) {
        self.registers.held_until.set(until);
    }

    /// True while a backup holds commits back.
    pub(super) fn is_held(&self) -> bool {
        self.registers.is_held()
    }

    /// Ready when a task has queued a call.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_busy() { self.registers.calls.queue.poll_any(cx) } else { Poll::Pending }
    }

    pub(super) fn wake_at(&self, shards: &Shards) -> Option<Instant> {
        let mut stores = shards.open();
        stores.any(|(_, store)| store.has_transactions()).then_some(self.sweep_at)
    }

    /// Resolves an intent that has blocked requests for too long. They ask again if this fails.
    pub(super) fn resolve_intent(&mut self, key: Box<[u8]>, id: TransactionId) {
        self.registers.spawn(async move |registers| recovery::resolve_intent(registers, &key, id).await, |_, _, _| {});
    }
}

impl Coordinator {
    /// Starts a client's transaction. The outcome is delivered later.
    pub(crate) fn start_transaction(
        &mut self,
        core: &mut Core,
        request_id: RequestId,
        tenant: Tenant,
        request: TransactionRequest,
        once: Option<Once>,
    ) {
        if !self.transactions.quota.admits(tenant) {
            return core.outbox.outcomes.push((request_id, Outcome::Failed(Failure::Busy)));
        }
        self.transactions.quota.acquire(tenant);
        let done = move |coordinator: &mut Coordinator, core: &mut Core, result: Result<TransactionResult, Failure>| {
            coordinator.transactions.quota.release(tenant);
            core.outbox.outcomes.push((request_id, result.map_or_else(Outcome::Failed, Outcome::Transaction)));
        };
        let Some(once) = once else {
            return self.route_transaction(core, request, done);
        };
        core.announce_receipts();
        let skew_ms = core.shards.skew_ms.unwrap_or(0);
        let work = async move |registers: &Registers| OnceRequest { registers, request, once, skew_ms }.run().await;
        self.transactions.registers.spawn(work, done);
    }

    /// Runs a transaction alone or in the queue for its popular keys, and then `done` with its result.
    fn route_transaction(
        &mut self,
        core: &mut Core,
        request: TransactionRequest,
        done: impl FnOnce(&mut Coordinator, &mut Core, Result<TransactionResult, Failure>) + 'static,
    ) {
        let items = &request.items;
        let merges = may_merge(items);
        let written = items.iter().filter(|item| merges && item.write.is_some() && !item.is_receipt());
        let written = written.map(|item| &item.key);
        let keys: Vec<u64> = written.clone().map(|key| KeyHash::of(key).fingerprint()).collect();
        let lead = self.transactions.registers.tunables.popular_key_lead;
        let popular = self.transactions.popular.add_writer(&keys, lead, core.shards.rt.now());
        let first_popular = written.zip(&keys).find(|(_, fingerprint)| popular.first() == Some(fingerprint));
        let owner = first_popular.map(|(key, _)| owner_of(core, key));
        let done = move |coordinator: &mut Coordinator, core: &mut Core, result: Result<TransactionResult, Failure>| {
            coordinator.transactions.popular.remove_writer(&keys);
            done(coordinator, core, result);
        };
        let Some(owner) = owner else {
            return self.run_alone(core, Transaction::new(core, request), done);
        };
        let key = popular[0];
        self.transactions.registers.spawn(
            async move |registers| registers.queue(owner, request, popular).transaction_reply().await,
            move |coordinator, core, reply| {
                if let Some(wait) = reply.group_wait {
                    coordinator.transactions.group_waits.on_report(core.now(), key, wait);
                }
                done(coordinator, core, reply.result);
            },
        );
    }

    /// Returns the longest [group wait](group_wait) of the popular keys that this core's clients have written lately.
    pub(crate) fn group_wait(&self, core: &Core) -> Duration {
        self.transactions.group_waits.longest(core.now())
    }

    /// Runs a transaction outside any group, and then `done` with its result.
    fn run_alone(
        &mut self,
        core: &mut Core,
        mut transaction: Transaction,
        done: impl FnOnce(&mut Coordinator, &mut Core, Result<TransactionResult, Failure>) + 'static,
    ) {
        transaction.take_record(core, &mut self.transactions.records);
        transaction.may_be_fast = transaction.suits_fast_attempt(core);
        transaction.answer.set(Some(Box::new(done)));
        self.transactions.registers.spawn(
            async move |registers| (transaction.run(registers).await, transaction),
            move |coordinator, core, (result, transaction)| {
                coordinator.transactions.records.put_back(transaction.record);
                if let Some(answer) = transaction.answer.take() {
                    answer(coordinator, core, result);
                }
            },
        );
    }

    /// Notes a request to a key's proposer. All locks of this node pass through the core that owns the key, so that
    /// core sees them overlap even if their clients are on different cores.
    #[inline]
    pub(super) fn watch_locks(&mut self, core: &mut Core, request: &CasRequest) {
        let Command::Step(step, id) = &request.proposal.command else {
            return;
        };
        let is_ignored = is_receipt_key(&request.key) || matches!(step, TransactionStep::Raise(_));
        if is_ignored || request.forwarded_by.is_some() || owner_of(core, &request.key) != core.shards.rt.core() {
            return;
        }
        let key = KeyHash::of(&request.key).fingerprint();
        if !matches!(step, TransactionStep::Lock { .. }) {
            self.transactions.popular.on_unlock(key, *id);
        } else if self.transactions.popular.on_lock(key, *id) {
            self.announce_popular_key(core, key);
        }
    }

    /// Tells all cores to queue the transactions that write the key with this fingerprint.
    fn announce_popular_key(&mut self, core: &mut Core, key: u64) {
        if self.transactions.popular.needs_announcement(key, core.now()) {
            self.on_popular_key(core, key);
            broadcast(&core.shards.rt, &mut core.shards.port, || MsgKind::PopularKey(key));
        }
    }

    pub(crate) fn on_popular_key(&mut self, core: &Core, key: u64) {
        self.transactions.popular.on_announced(key, core.shards.rt.now());
    }

    /// Runs the calls that the tasks of transactions have queued, and returns their number.
    #[inline]
    pub(crate) fn run_transaction_calls(&mut self, core: &mut Core) -> usize {
        let mut count = 0;
        while self.transactions.is_busy()
            && let Some(call) = self.transactions.registers.calls.queue.pop()
        {
            call(&mut (&mut *self, &mut *core));
            count += 1;
        }
        count
    }

    /// Answers a plain majority read with `row`. If that has an intent, the key's proposer answers instead, once the
    /// intent is resolved.
    #[inline]
    pub(super) fn answer_majority_read(
        &mut self,
        core: &mut Core,
        client: ReplyTo,
        key: &[u8],
        row: Option<OwnedEntry>,
    ) {
        match row.as_ref().and_then(|row| row.as_entry().intent()) {
            Some(id) => self.read_after_intent(core, client, key, id, row),
            None => self.reply(core, client, Reply::Got(Ok(row))),
        }
    }

    #[cold]
    fn read_after_intent(
        &mut self,
        core: &mut Core,
        client: ReplyTo,
        key: &[u8],
        id: TransactionId,
        row: Option<OwnedEntry>,
    ) {
        let read = CasRequest::read(key.into(), core.replicas().replication_factor());
        if !bugs::is_active(Bug::PendingIntentIgnored) && !bugs::is_active(Bug::ReleasedIntentIgnored) {
            return self.start_cas(core, client, read);
        }
        self.transactions.registers.spawn(
            async move |registers| recovery::injected_bug_ignores(registers, id).await,
            move |coordinator, core, is_ignored| {
                if is_ignored {
                    coordinator.reply(core, client, Reply::Got(Ok(row)))
                } else {
                    coordinator.start_cas(core, client, read)
                }
            },
        );
    }
}

fn owner_of(core: &Core, key: &[u8]) -> usize {
    let owners = &core.shards.owners;
    owners.core_of(core.shards.partitioner().hash(key).shard(owners.shards()))
}
