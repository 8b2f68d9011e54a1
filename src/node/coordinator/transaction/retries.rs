//! A client's transaction across its attempts: what each attempt locks, what happens between two, and when to give up.

use std::cell::Cell;
use std::time::Duration;

use super::attempts::{Attempt, Stop};
use super::fast_steps::allows_fast_attempt;
use super::intents::Sizes;
use super::record_pool::{RecordPool, RecordSlot};
use super::registers::{RETRY_PAUSE, Registers};
use super::rejections;
use crate::base::condition::proposal::{Command, Needed};
use crate::base::condition::record::Lock;
use crate::base::condition::transaction::{Declined, Item, ItemResult, TransactionResult};
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::{TRANSACTION_BYTES_IN_FLIGHT_MAX, TRANSACTION_HOLD_WAIT_MAX};
use crate::base::record::OwnedEntry;
use crate::base::time::{Instant, millis};
use crate::cluster::cas::current_row::CurrentRow;
use crate::cluster::transaction::expiry::RecentExpiry;
use crate::cluster::transaction::group::may_merge;
use crate::cluster::transaction::items::Evaluated;
use crate::node::coordinator::Coordinator;
use crate::node::core::Core;
use crate::node::messages::mesh::TransactionRequest;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;
use crate::rt::stop;

/// The upper bound of the random pause after a conflict grows by this much with each.
const BACKOFF_STEP_US: u64 = 500;
/// A wait for an expiry to pass on every clock is made in steps, because the value may be overwritten meanwhile.
const EXPIRY_WAIT_STEP: Duration = Duration::from_millis(125);
/// The steps of one whole wait do not count towards the timeout, which may be shorter.
const UNCOUNTED_EXPIRY_WAITS: u32 = 8;
/// After this many failures that are not conflicts, a member of a group goes on alone.
const GROUP_FAILURES_MAX: u32 = 3;

/// Passes the result of a transaction to its client.
type Answer = Box<dyn FnOnce(&mut Coordinator, &mut Core, Result<TransactionResult, Failure>)>;

/// A client's transaction across its attempts, or the keys of a group for one attempt.
pub(super) struct Transaction {
    pub items: Vec<Item>,
    pub needed: Needed,
    pub lists_rejections: bool,
    /// Raised once the client has left.
    cancellation: stop::Stop,
    /// The hash that places all keys, if they lie together, as those of one key group do.
    pub key_group: Option<PlacementHash>,
    /// The key of the next attempt's record. At the end, it is present if the key may be reused.
    pub record: Option<RecordSlot>,
    /// Present while a transaction that runs alone has not been answered.
    pub answer: Cell<Option<Answer>>,
    /// True if the next attempt is to try the fast path.
    pub may_be_fast: bool,
    /// What the last attempt has measured.
    pub sizes: Sizes,
    /// For each item, true if locking its key would keep it from changing. An intent does not hold back plain writes,
    /// and in a cluster it could undo one.
    pub is_worth_locking: Vec<bool>,
    /// For each item, true if its key has too few replicas that are up, or has refused the lock of a group. Such keys
    /// are locked before the others, so that a futile attempt holds up nobody.
    pub is_doubtful: Vec<bool>,
    /// An item that only reads, and whose key a plain write has changed. It is read between the locks and the
    /// validation, and may change at any other time.
    pub read_once: Option<usize>,
    /// False if the node cannot write, so that a transaction which only reads has to do without Paxos rounds.
    pub may_lock_reads: bool,
    is_standalone: bool,
    pub failed_attempts: u32,
    /// The number of those that have met a conflict.
    conflicts: u32,
    pub arrived: Instant,
    /// The time from which the timeout counts. Waiting for a backup or an expiry moves it.
    pub began: Instant,
    /// The wall time of the first attempt, once that is made.
    first_attempt_ms: Option<u64>,
    skew_ms: i64,
}

impl Transaction {
    pub(super) fn new(core: &Core, request: TransactionRequest) -> Transaction {
        let TransactionRequest { items, needed, lists_rejections, cancellation } = request;
        let mut hashes = items.iter().map(|item| core.shards.partitioner().hash(&item.key));
        let key_group = hashes.next().filter(|first| hashes.all(|hash| hash.slice() == first.slice()));
        let is_standalone = core.cluster.is_none();
        let now = core.now();
        let is_doubtful = |item: &Item| {
            let needed = if item.write.is_some() { needed } else { Needed::Majority };
            !core.replicas().is_quorum_up(core.shards.partitioner().hash(&item.key), needed)
        };
        Transaction {
            is_doubtful: items.iter().map(is_doubtful).collect(),
            // The rows of a standalone node do not show whether a conditional write has made them.
            is_worth_locking: vec![is_standalone; items.len()],
            items,
            needed,
            lists_rejections,
            cancellation,
            key_group,
            record: None,
            answer: Cell::new(None),
            may_be_fast: false,
            sizes: Sizes::default(),
            read_once: None,
            may_lock_reads: core.replicas().may_propose(),
            is_standalone,
            failed_attempts: 0,
            conflicts: 0,
            arrived: now,
            began: now,
            first_attempt_ms: None,
            skew_ms: core.shards.skew_ms.unwrap_or(0),
        }
    }

    /// Returns the transaction that locks and reads `items` for a group. It has the age and the failures of the member
    /// that has tried longest.
    ///
    /// Of the time in the queue, only that since `advanced_at` counts, which a member has spent behind the last group.
    /// With all of it, groups would abort each other whenever their queues are long.
    pub(super) fn merge<'a>(
        core: &Core,
        records: &mut RecordPool,
        items: Vec<Item>,
        members: impl Iterator<Item = &'a mut Transaction>,
        advanced_at: Instant,
    ) -> Transaction {
        let now = core.now();
        let now_ms = core.shards.now_ms();
        let request = TransactionRequest {
            items,
            needed: Needed::Majority,
            lists_rejections: false,
            cancellation: stop::Stop::default(),
        };
        let mut merged = Transaction::new(core, request);
        let mut oldest_ms = now_ms;
        for member in members {
            let waited_ms = millis(now.since(member.began.max(advanced_at)));
            oldest_ms = oldest_ms.min(*member.first_attempt_ms.get_or_insert(now_ms.saturating_sub(waited_ms)));
            merged.needed = merged.needed.max(member.needed);
            merged.failed_attempts = merged.failed_attempts.max(member.failed_attempts);
            merged.conflicts = merged.conflicts.max(member.conflicts);
        }
        merged.first_attempt_ms = Some(oldest_ms);
        merged.take_record(core, records);
        merged
    }

    /// True if the transaction will probably fail, although others on the key with the fingerprint `popular` will not.
    pub(super) fn would_hold_up_group(&self, popular: u64) -> bool {
        let mut doubtful = self.doubtful_keys().peekable();
        doubtful.peek().is_some() && doubtful.all(|key| KeyHash::of(key).fingerprint() != popular)
    }

    /// Takes note of the keys that a group has found doubtful, in case this member goes on alone.
    pub(super) fn adopt_doubts(&mut self, group: &Transaction) {
        for key in group.doubtful_keys() {
            if let Some(at) = self.items.iter().position(|item| *item.key == *key) {
                self.is_doubtful[at] = true;
            }
        }
    }

    fn doubtful_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.items.iter().zip(&self.is_doubtful).filter(|(_, is_doubtful)| **is_doubtful).map(|(item, _)| &*item.key)
    }

    /// Takes the record key for the next attempt.
    pub(super) fn take_record(&mut self, core: &Core, records: &mut RecordPool) {
        self.record = Some(records.take(core, self.key_group, self.failed_attempts == self.conflicts));
    }

    /// True if the transaction is small, has not failed yet, and needs only a majority that a fast attempt can reach.
    pub(super) fn suits_fast_attempt(&self, core: &Core) -> bool {
        let replicas = core.replicas();
        self.failed_attempts == 0
            && may_merge(&self.items)
            && replicas.paxos_quorum(self.needed) == replicas.paxos_quorum(Needed::Majority)
            && self.record.as_ref().is_some_and(|record| allows_fast_attempt(core, &self.items, record.number))
    }

    /// Answers the client of a transaction that has committed, while its attempt goes on.
    pub(super) fn answer_early(&self, registers: &Registers, results: &[ItemResult]) {
        if let Some(answer) = self.answer.take() {
            let results = results.to_vec();
            registers.calls.push(move |(coordinator, core)| answer(coordinator, core, Ok(Ok(results))));
        }
    }

    /// Returns the answer for the client.
    pub(super) async fn run(&mut self, registers: &Registers) -> Result<TransactionResult, Failure> {
        match self.make_attempts(registers).await {
            Ok(results) => Ok(Ok(results)),
            Err(Stop::Rejected { item, why, found }) => {
                let listing =
                    rejections::list(registers, &self.items, (item, found), &self.sizes, self.now_ms(registers));
                let is_listed = self.lists_rejections && !self.items[item].is_receipt();
                let all = if is_listed { listing.await.unwrap_or_default() } else { Vec::new() };
                Ok(Err(Declined::Rejected { item, why, all }))
            }
            Err(Stop::Declined(why)) => Ok(Err(why)),
            Err(stop) => Err(stop.failure()),
        }
    }

    /// Makes attempts until one is final or the timeout has passed.
    async fn make_attempts(&mut self, registers: &Registers) -> Result<Vec<ItemResult>, Stop> {
        let rt = &registers.rt;
        let hold_deadline = self.arrived + TRANSACTION_HOLD_WAIT_MAX;
        let mut began = self.began;
        let mut expiry_waits = 0;
        let mut longest_attempt = Duration::ZERO;
        loop {
            let locks = self.items_to_lock(registers);
            let may_wait = || rt.now() < hold_deadline && !rt.stop().is_raised();
            while !locks.is_empty() && registers.is_held() && may_wait() {
                rt.sleep(RETRY_PAUSE).await;
                began = rt.now();
            }
            if self.is_cancelled() {
                return Err(Stop::Failed(Failure::Busy));
            }
            let attempt_began = rt.now();
            let result = self.attempt(registers, locks).await;
            longest_attempt = longest_attempt.max(rt.now().since(attempt_began));
            let may_retry = |why| registers.may_retry(why, rt.now().since(began));
            // The wait for another transaction explains a quarter of the timeout, but not a half.
            let bytes = self.sizes.total();
            let is_too_large = bytes > TRANSACTION_BYTES_IN_FLIGHT_MAX && longest_attempt > registers.timeout / 2;
            match result {
                Err(Stop::Expiring(expiries)) if expiry_waits < UNCOUNTED_EXPIRY_WAITS => {
                    expiry_waits += self.make_final(registers, &expiries, UNCOUNTED_EXPIRY_WAITS - expiry_waits).await;
                    began = began + rt.now().since(attempt_began);
                }
                Err(Stop::Expiring(expiries)) if may_retry(Failure::Contended) => {
                    let left = registers.timeout.saturating_sub(rt.now().since(began));
                    self.make_final(registers, &expiries, left.div_duration_f32(EXPIRY_WAIT_STEP) as u32).await;
                }
                Err(Stop::Retry(why)) if may_retry(why) => self.back_off(registers, why).await,
                Err(Stop::Retry(Failure::Contended | Failure::Busy)) if is_too_large && !registers.is_held() => {
                    return Err(Stop::Declined(Declined::LocksTooLarge { bytes }));
                }
                result => return result,
            }
        }
    }

    async fn attempt(&mut self, registers: &Registers, locks: Vec<usize>) -> Result<Vec<ItemResult>, Stop> {
        let mut attempt = self.new_attempt(registers, locks).await;
        let result = attempt.run().await;
        // The client's next write must not race with the removal of the intents, which could undo it.
        self.record = attempt.clean_up().await;
        result
    }

    pub(super) async fn new_attempt<'a>(&'a mut self, registers: &'a Registers, locks: Vec<usize>) -> Attempt<'a> {
        let key_group = self.key_group;
        let record = match self.record.take() {
            Some(record) => record,
            None => {
                registers
                    .call(move |coordinator, core| coordinator.transactions.records.take(core, key_group, false))
                    .await
            }
        };
        let now_ms = self.now_ms(registers);
        let first_ms = *self.first_attempt_ms.get_or_insert(now_ms);
        let has_waited_long = Duration::from_millis(now_ms.saturating_sub(first_ms)) > registers.timeout / 8;
        let is_starving = has_waited_long || self.conflicts >= registers.tunables.optimistic_attempts;
        Attempt::new(registers, self, record, if is_starving { first_ms } else { now_ms }, locks)
    }

    /// Stores the tombstones of these items' expired values. Where that is unsafe or fails, it waits for them to expire
    /// on every clock. Returns the number of steps that this counts as, which is at least one.
    async fn make_final(&self, registers: &Registers, expiries: &[(usize, RecentExpiry)], mut steps_max: u32) -> u32 {
        let is_stored =
            |(_, expiry): &(usize, RecentExpiry)| self.may_lock_reads && (self.is_standalone || !expiry.is_plain);
        let (stored, mut awaited): (Vec<_>, Vec<_>) = expiries.iter().copied().partition(is_stored);
        let store = |(at, expiry): &(usize, RecentExpiry)| {
            registers.propose(&self.items[*at].key, Command::Expire(expiry.version), Needed::Majority)
        };
        for wave in registers.waves(&stored, store) {
            for (expiry, operation) in wave {
                if operation.await.is_err() {
                    awaited.push(*expiry);
                    // The next attempt may be able to store it.
                    steps_max = 1;
                }
            }
        }
        match awaited.into_iter().max_by_key(|(_, expiry)| expiry.expiry_ms) {
            Some((at, last)) => self.wait_for_expiry(registers, &self.items[at].key, last, steps_max).await,
            None => 1,
        }
    }

    /// Waits until a value is overwritten or has expired on every clock, and returns the number of steps. It only reads
    /// the key in between, because the locks of a futile attempt would abort younger transactions.
    async fn wait_for_expiry(&self, registers: &Registers, key: &[u8], expiry: RecentExpiry, steps_max: u32) -> u32 {
        let is_unchanged = |row: Option<OwnedEntry>| {
            let row = CurrentRow::of(row.as_ref(), expiry.expiry_ms);
            row.lineage.first == expiry.version && !row.stored.is_deletion()
        };
        let mut steps = 0;
        loop {
            let wait = expiry.wait_from(self.now_ms(registers));
            if !wait.is_zero() {
                registers.rt.sleep(wait.min(EXPIRY_WAIT_STEP)).await;
            }
            steps += 1;
            if wait <= EXPIRY_WAIT_STEP || steps >= steps_max || !registers.peek(key).await.is_ok_and(is_unchanged) {
                return steps;
            }
        }
    }

    /// Counts a failed attempt, and waits before the next: briefly after a conflict, and longer after an overload.
    pub(super) async fn back_off(&mut self, registers: &Registers, why: Failure) {
        registers.counters.count(Metric::TransactionRetries);
        self.count_failure(why);
        let mut pause = RETRY_PAUSE * self.failed_attempts;
        if why == Failure::Contended {
            let bound_us = BACKOFF_STEP_US * u64::from(self.conflicts);
            pause = Duration::from_micros(1 + registers.rt.entropy() % bound_us);
        }
        registers.rt.sleep(pause).await;
    }

    pub(super) fn count_failure(&mut self, why: Failure) {
        self.failed_attempts += 1;
        self.conflicts += u32::from(why == Failure::Contended);
    }

    /// False once the transaction must lock the keys that it reads, or has failed repeatedly for other reasons than
    /// conflicts. Those may lie with another member of its group.
    pub(super) fn may_join_group(&self, registers: &Registers) -> bool {
        let reads = self.items.iter().any(|item| item.write.is_none());
        let locks_reads = reads && self.conflicts >= registers.tunables.optimistic_attempts;
        !locks_reads && self.failed_attempts - self.conflicts < GROUP_FAILURES_MAX
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.cancellation.is_raised()
    }

    fn items_to_lock(&self, registers: &Registers) -> Vec<usize> {
        let locks_reads = self.may_lock_reads && self.conflicts >= registers.tunables.optimistic_attempts;
        let is_locked_read = |at: usize| locks_reads && self.is_worth_locking[at] && self.read_once != Some(at);
        (0..self.items.len()).filter(|at| self.items[*at].write.is_some() || is_locked_read(*at)).collect()
    }

    pub(super) fn only_reads(&self) -> bool {
        self.items.iter().all(|item| item.write.is_none())
    }

    pub(super) fn has_receipts(&self) -> bool {
        self.items.iter().any(Item::is_receipt)
    }

    /// True if a full disk accepts the transaction, because it writes only deletions, renewals and receipts.
    pub(super) fn only_deletes(&self) -> bool {
        !self.only_reads() && !self.items.iter().any(Item::adds_data)
    }

    pub(super) fn now_ms(&self, registers: &Registers) -> u64 {
        registers.rt.wall_ms().saturating_add_signed(self.skew_ms)
    }

    /// Returns the locks of these items, with the new rows of those that have been evaluated.
    pub(super) fn locks<'a>(&'a self, items: &[usize], evaluated: &'a [Evaluated]) -> Vec<Lock<'a>> {
        let lock = |at: &usize| Lock {
            key: &self.items[*at].key,
            new_row: evaluated.get(*at).and_then(|evaluation| evaluation.new_row.as_ref()).map(OwnedEntry::as_entry),
        };
        items.iter().map(lock).collect()
    }
}
