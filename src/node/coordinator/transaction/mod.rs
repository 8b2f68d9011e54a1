//! Transactions over any keys (docs/internals/transactions.md).
//!
//! - `attempts` takes a client's transaction through the protocol, and `retries` repeats that after conflicts.
//! - `popular` finds the keys that many transactions write, and `queues` lets those commit in groups.
//!   `group_wait` tells overload control how long those take.
//! - `rejections` lists the items of a transaction that cannot be applied.
//! - `recovery` resolves intents without their owner, and finishes and releases the records that nobody uses.
//! - `registers` gives access to keys and records, and `intents` to many locked keys.
//! - `record_pool` has the record keys that this core reuses.
//!
//! Unlike other requests, a transaction is a task. It takes several Paxos rounds, beside which a task costs little, and
//! its code can thus follow the protocol step by step.

mod attempts;
mod group_wait;
mod intents;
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
use self::popular::PopularKeys;
use self::queues::{Queue, QueueId};
use self::record_pool::{RecordPool, RecordSlot};
use self::recovery::Finisher;
use self::registers::Registers;
use self::retries::Transaction;
use super::context::RequestContext;
use super::outcome::Outcome;
use super::replicas::Replicas;
use super::{ClusterState, Coordinator};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::{Command, TransactionStep};
use crate::base::condition::transaction::TransactionResult;
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::{RESERVED_TRANSACTIONS_PER_CORE, RESERVED_TRANSACTIONS_PER_TOKEN, TRANSACTIONS_PER_CORE_MAX};
use crate::base::record::OwnedEntry;
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;
use crate::cluster::transaction::group::may_merge;
use crate::node::shards::Shards;
use crate::node::shared::mailbox::{ReplyTo, RequestId};
use crate::node::shared::mesh::{CasRequest, Failure, MsgKind, Reply, TransactionRequest, broadcast};
use crate::node::shared::quota::{Quota, QuotaLimits, Tenant};

/// The transactions of one core.
pub(super) struct Transactions {
    registers: Rc<Registers>,
    records: RecordPool,
    finisher: Finisher,
    popular: PopularKeys,
    queues: BTreeMap<QueueId, Queue>,
    group_waits: GroupWaits,
    /// The number of running tasks, of clients, of recovery and of history.
    tasks: usize,
    /// The running transactions of clients.
    quota: Quota,
    sweep_at: Instant,
}

impl Transactions {
    pub(super) fn new(shards: &Shards, cluster: Option<&ClusterState>) -> Transactions {
        let members = cluster.map(|cluster| &cluster.members);
        let timeout = Replicas { members }.timeout();
        Transactions {
            registers: Rc::new(Registers::new(shards, timeout)),
            records: RecordPool::default(),
            finisher: Finisher::default(),
            popular: PopularKeys::default(),
            queues: BTreeMap::new(),
            group_waits: GroupWaits::new(timeout),
            tasks: 0,
            quota: Quota::new(QuotaLimits {
                shared: TRANSACTIONS_PER_CORE_MAX,
                reserved: RESERVED_TRANSACTIONS_PER_CORE,
                per_tenant: RESERVED_TRANSACTIONS_PER_TOKEN,
            }),
            sweep_at: Instant::default(),
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.tasks > 0
    }

    /// Holds this core's commits and releases of records until the given time, for a backup. `None` ends the hold.
    pub(super) fn hold_until(&self, until: Option<Instant>) {
        self.registers.held_until.set(until);
    }

    /// True while a backup holds commits back.
    pub(super) fn is_held(&self) -> bool {
        self.registers.is_held()
    }

    /// Ready when a task has queued a call.
    pub(super) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_busy() { self.registers.calls.queue.poll_any(cx) } else { Poll::Pending }
    }

    pub(super) fn wake_at(&self, shards: &Shards) -> Option<Instant> {
        let mut stores = shards.open();
        stores.any(|(_, store)| store.has_transactions()).then_some(self.sweep_at)
    }

    pub(super) fn on_reply(&self, ticket: u64, reply: Reply) {
        self.registers.on_reply(ticket, reply);
    }

    /// Runs `work` in a task, and then `done` in the event loop.
    pub(super) fn spawn<T: 'static>(
        &mut self,
        work: impl AsyncFnOnce(&Registers) -> T + 'static,
        done: impl FnOnce(&mut Coordinator, T) + 'static,
    ) {
        self.tasks += 1;
        let registers = Rc::clone(&self.registers);
        self.registers.rt.spawn(async move {
            let result = work(&registers).await;
            registers.calls.push(move |coordinator| {
                coordinator.transactions.tasks -= 1;
                done(coordinator, result);
            });
        });
    }

    /// Runs the read of a key that has an intent, for the scan with this ticket.
    pub(super) fn read_for_scan(
        &mut self,
        ticket: u64,
        read: impl AsyncFnOnce(&Registers) -> Result<Option<OwnedEntry>, Failure> + 'static,
    ) {
        self.spawn(read, move |coordinator, row| {
            let (scans, mut core) = coordinator.scans();
            scans.on_unlocked(&mut core, ticket, row);
        });
    }

    /// Resolves an intent that has blocked requests for too long. They ask again if this fails.
    pub(super) fn resolve_intent(&mut self, key: Box<[u8]>, id: TransactionId) {
        self.spawn(async move |registers| recovery::resolve_intent(registers, &key, id).await, |_, _| {});
    }
}

impl Coordinator {
    /// Starts a client's transaction. The outcome is delivered later.
    pub(crate) fn start_transaction(&mut self, request_id: RequestId, tenant: Tenant, request: TransactionRequest) {
        if !self.transactions.quota.admits(tenant) {
            return self.outcomes.push((request_id, Outcome::Failed(Failure::Busy)));
        }
        self.transactions.quota.acquire(tenant);
        let items = &request.items;
        let merges = may_merge(items);
        let written = items.iter().filter(|item| merges && item.write.is_some()).map(|item| &item.key);
        let keys: Vec<u64> = written.clone().map(|key| KeyHash::of(key).fingerprint()).collect();
        let lead = self.transactions.registers.tunables.popular_key_lead;
        let popular = self.transactions.popular.add_writer(&keys, lead, self.shards.rt.now());
        let first_popular = written.zip(&keys).find(|(_, fingerprint)| popular.first() == Some(fingerprint));
        let owner = first_popular.map(|(key, _)| self.owner_of(key));
        let done = move |coordinator: &mut Coordinator, result: Result<TransactionResult, Failure>| {
            coordinator.transactions.quota.release(tenant);
            coordinator.transactions.popular.remove_writer(&keys);
            coordinator.outcomes.push((request_id, result.map_or_else(Outcome::Failed, Outcome::Transaction)));
        };
        let Some(owner) = owner else {
            return self.run_alone(Transaction::new(self, request), done);
        };
        let key = popular[0];
        self.transactions.spawn(
            async move |registers| registers.queue(owner, request, popular).transaction_reply().await,
            move |coordinator, reply| {
                if let Some(wait) = reply.group_wait {
                    coordinator.transactions.group_waits.on_report(coordinator.now(), key, wait);
                }
                done(coordinator, reply.result);
            },
        );
    }

    /// Returns the longest [group wait](group_wait) of the popular keys that this core's clients have written lately.
    pub(crate) fn group_wait(&self) -> Duration {
        self.transactions.group_waits.longest(self.now())
    }

    /// Runs a transaction outside any group, and then `done` with its result.
    fn run_alone(
        &mut self,
        mut transaction: Transaction,
        done: impl FnOnce(&mut Coordinator, Result<TransactionResult, Failure>) + 'static,
    ) {
        transaction.take_record(self);
        self.transactions.spawn(
            async move |registers| transaction.run(registers).await,
            move |coordinator, (result, record)| {
                coordinator.transactions.records.put_back(record);
                done(coordinator, result);
            },
        );
    }

    fn owner_of(&self, key: &[u8]) -> usize {
        let owners = &self.shards.owners;
        owners.core_of(self.shards.partitioner().hash(key).shard(owners.shards()))
    }

    /// Notes a request to a key's proposer. All locks of this node pass through the core that owns the key, so that
    /// core sees them overlap even if their clients are on different cores.
    #[inline]
    pub(super) fn watch_locks(&mut self, request: &CasRequest) {
        let Command::Step(step, id) = &request.proposal.command else {
            return;
        };
        if request.forwarded_by.is_some() || self.owner_of(&request.key) != self.shards.rt.core() {
            return;
        }
        let key = KeyHash::of(&request.key).fingerprint();
        if !matches!(step, TransactionStep::Lock { .. }) {
            self.transactions.popular.on_unlock(key, *id);
        } else if self.transactions.popular.on_lock(key, *id) {
            self.announce_popular_key(key);
        }
    }

    /// Tells all cores to queue the transactions that write the key with this fingerprint.
    fn announce_popular_key(&mut self, key: u64) {
        if self.transactions.popular.needs_announcement(key, self.now()) {
            self.on_popular_key(key);
            broadcast(&self.shards.rt, &mut self.shards.port, || MsgKind::PopularKey(key));
        }
    }

    pub(crate) fn on_popular_key(&mut self, key: u64) {
        self.transactions.popular.on_announced(key, self.shards.rt.now());
    }

    /// See [`RecordPool::take`].
    fn take_record(&mut self, group: Option<PlacementHash>, prefers_local: bool) -> RecordSlot {
        let core = RequestContext::new(&mut self.shards, &mut self.cluster);
        self.transactions.records.take(&core, group, prefers_local)
    }

    /// Runs the calls that the tasks of transactions have queued, and returns their number.
    #[inline]
    pub(super) fn run_transaction_calls(&mut self) -> usize {
        let mut count = 0;
        while self.transactions.is_busy()
            && let Some(call) = self.transactions.registers.calls.queue.pop()
        {
            call(self);
            count += 1;
        }
        count
    }

    /// Answers a plain majority read with `row`. If that has an intent, the key's proposer answers instead, once the
    /// intent is resolved.
    #[inline]
    pub(super) fn answer_majority_read(&mut self, client: ReplyTo, key: &[u8], row: Option<OwnedEntry>) {
        match row.as_ref().and_then(|row| row.as_entry().intent()) {
            Some(id) => self.read_after_intent(client, key, id, row),
            None => self.reply(client, Reply::Got(Ok(row))),
        }
    }

    #[cold]
    fn read_after_intent(&mut self, client: ReplyTo, key: &[u8], id: TransactionId, row: Option<OwnedEntry>) {
        let read = CasRequest::read(key.into(), self.replicas().replication_factor());
        if !bugs::is_active(Bug::PendingIntentIgnored) && !bugs::is_active(Bug::ReleasedIntentIgnored) {
            return self.start_cas(client, read);
        }
        self.transactions.spawn(
            async move |registers| recovery::injected_bug_ignores(registers, id).await,
            move |coordinator, is_ignored| {
                if is_ignored {
                    coordinator.reply(client, Reply::Got(Ok(row)))
                } else {
                    coordinator.start_cas(client, read)
                }
            },
        );
    }
}
