//! Takes a client's transaction through the protocol: begin, lock, validate, commit and apply. An attempt that meets a
//! conflict removes its intents, and is repeated under a new id.
//!
//! Invariants:
//! - A lock is sent once under an id, and an attempt commits only if all of its locks were confirmed. A late lock could
//!   otherwise put back an intent that has been applied.
//! - Once a commit may have been sent, the attempt counts as aborted only if its record says so.

use std::time::Duration;

use super::record_pool::RecordSlot;
use super::registers::{RETRY_PAUSE, Registers};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::{Effect, Needed, Rejection};
use crate::base::condition::transaction::{Declined, Item, ItemResult};
use crate::base::limits::{
    SMALL_REQUEST_BYTES_MAX, TRANSACTION_ATTEMPT_MAX, TRANSACTION_HOLD_WAIT_MAX, TRANSACTION_READ_BYTES_MAX,
};
use crate::base::record::OwnedEntry;
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;
use crate::cluster::cas::current_row::CurrentRow;
use crate::cluster::transaction::items::{Evaluated, Expected, evaluate};
use crate::cluster::transaction::record::{Lock, Record, RecordState};
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::outcome::Outcome;
use crate::node::shared::counters::Metric;
use crate::node::shared::mailbox::RequestId;
use crate::node::shared::mesh::Failure;
use crate::rt::memory_pool::Grant;

/// The number of attempts in which a record key whose replicas fail is replaced by another.
const RECORD_KEYS_TRIED_MAX: u32 = 4;
/// The upper bound of the random pause after a conflict grows by this much with each.
const BACKOFF_STEP_US: u64 = 500;

/// A client's transaction, across its attempts.
pub(super) struct Transaction {
    request_id: RequestId,
    items: Vec<Item>,
    needed: Needed,
    record: Option<RecordSlot>,
    /// For each item, true if locking its key would keep it from changing. An intent does not hold back plain writes,
    /// and in a cluster it could undo one.
    is_worth_locking: Vec<bool>,
    /// False if the node cannot write, so that a transaction which only reads has to do without locks.
    may_lock_reads: bool,
    failed_attempts: u32,
    /// The number of those that have met a conflict.
    conflicts: u32,
    arrived_ms: u64,
    skew_ms: i64,
}

/// One attempt at a transaction.
struct Attempt<'a> {
    registers: &'a Registers,
    transaction: &'a mut Transaction,
    id: TransactionId,
    began: Instant,
    /// The items whose keys this attempt locks, by ascending index.
    locks: Vec<usize>,
    /// Those of them whose intent must be removed at the end.
    to_unlock: Vec<usize>,
    /// False if the record must stay until the finisher has dealt with it.
    may_reuse_record: bool,
    read_memory: Vec<Grant>,
}

/// Why an attempt has not succeeded.
enum Stop {
    Declined(Declined),
    /// Nothing was written, and another attempt may succeed.
    Retry(Failure),
    /// Nothing was written.
    Failed(Failure),
    /// The transaction may have committed, or has committed and is not applied yet.
    Unknown,
}

const CONFLICT: Stop = Stop::Retry(Failure::Contended);

impl From<Failure> for Stop {
    /// Converts the failure of a step before the commit. Whatever became of that step, the transaction has no effect.
    fn from(failure: Failure) -> Stop {
        match failure {
            Failure::Busy => Stop::Retry(failure),
            Failure::Contended | Failure::Undecided | Failure::Lost => CONFLICT,
            Failure::Uncertain { acks: alive, needed } => Stop::Retry(Failure::NotApplied { alive, needed }),
            Failure::Unavailable { alive, needed } | Failure::TimedOut { answered: alive, needed } => {
                let alive = alive.min(needed - 1);
                Stop::Failed(Failure::NotApplied { alive, needed })
            }
            Failure::Unknown => Stop::Failed(Failure::Closed),
            _ => Stop::Failed(failure),
        }
    }
}

impl Transaction {
    pub(super) fn new(
        coordinator: &Coordinator,
        request_id: RequestId,
        items: Vec<Item>,
        needed: Needed,
        record: RecordSlot,
    ) -> Transaction {
        Transaction {
            request_id,
            // The rows of a standalone node do not show whether a conditional write has made them.
            is_worth_locking: vec![coordinator.cluster.is_none(); items.len()],
            items,
            needed,
            record: Some(record),
            may_lock_reads: coordinator.replicas().may_propose(),
            failed_attempts: 0,
            conflicts: 0,
            arrived_ms: coordinator.shards.now_ms(),
            skew_ms: coordinator.shards.skew_ms.unwrap_or(0),
        }
    }

    /// Makes attempts until one is final or the timeout has passed, and answers the client.
    pub(super) async fn run(mut self, registers: &Registers) {
        let rt = &registers.rt;
        let request_id = self.request_id;
        let hold_deadline = rt.now() + TRANSACTION_HOLD_WAIT_MAX;
        let mut began = rt.now();
        let outcome = loop {
            let locks = self.items_to_lock(registers);
            let may_wait = || rt.now() < hold_deadline && !rt.stop().is_raised();
            while !locks.is_empty() && registers.is_held() && may_wait() {
                rt.sleep(RETRY_PAUSE).await;
                began = rt.now();
            }
            let mut attempt = Attempt::new(registers, &mut self, locks);
            let result = attempt.run().await;
            // The client's next write must not race with the removal of the intents, which could undo it.
            attempt.clean_up().await;
            match result {
                Ok(results) => break Outcome::Transaction(Ok(results)),
                Err(Stop::Declined(why)) => break Outcome::Transaction(Err(why)),
                Err(Stop::Retry(why)) if registers.may_retry(why, rt.now().since(began)) => {
                    self.back_off(registers, why).await
                }
                Err(Stop::Retry(why) | Stop::Failed(why)) => break Outcome::Failed(why),
                Err(Stop::Unknown) => break Outcome::Failed(Failure::Undecided),
            }
        };
        if let Some(record) = self.record {
            registers.records.put_back(record);
        }
        registers.calls.push(Box::new(move |coordinator| coordinator.outcomes.push((request_id, outcome))));
    }

    /// Counts a failed attempt, and waits before the next: briefly after a conflict, and longer after an overload.
    async fn back_off(&mut self, registers: &Registers, why: Failure) {
        registers.counters.count(Metric::TransactionRetries);
        self.failed_attempts += 1;
        let mut pause = RETRY_PAUSE * self.failed_attempts;
        if why == Failure::Contended {
            self.conflicts += 1;
            let bound_us = BACKOFF_STEP_US * u64::from(self.conflicts);
            pause = Duration::from_micros(1 + registers.rt.entropy() % bound_us);
        }
        registers.rt.sleep(pause).await;
    }

    fn items_to_lock(&self, registers: &Registers) -> Vec<usize> {
        let locks_reads = self.may_lock_reads && self.conflicts >= registers.tunables.optimistic_attempts;
        (0..self.items.len())
            .filter(|at| self.items[*at].write.is_some() || locks_reads && self.is_worth_locking[*at])
            .collect()
    }

    fn only_reads(&self) -> bool {
        self.items.iter().all(|item| item.write.is_none())
    }

    fn now_ms(&self, registers: &Registers) -> u64 {
        registers.rt.wall_ms().saturating_add_signed(self.skew_ms)
    }

    /// Returns the locks of these items, with the new rows of those that have been evaluated.
    fn locks<'a>(&'a self, items: &[usize], evaluated: &'a [Evaluated]) -> Vec<Lock<'a>> {
        let lock = |at: &usize| Lock {
            key: &self.items[*at].key,
            new_row: evaluated.get(*at).and_then(|evaluation| evaluation.new_row.as_ref()).map(OwnedEntry::as_entry),
        };
        items.iter().map(lock).collect()
    }
}

impl<'a> Attempt<'a> {
    fn new(registers: &'a Registers, transaction: &'a mut Transaction, locks: Vec<usize>) -> Attempt<'a> {
        let started_ms = if transaction.conflicts < registers.tunables.optimistic_attempts {
            transaction.now_ms(registers)
        } else {
            transaction.arrived_ms
        };
        let another = || registers.records.take(|| registers.rt.entropy());
        Attempt {
            id: transaction.record.get_or_insert_with(another).next_id(started_ms),
            registers,
            transaction,
            began: registers.rt.now(),
            locks,
            to_unlock: Vec::new(),
            may_reuse_record: true,
            read_memory: Vec::new(),
        }
    }

    async fn run(&mut self) -> Result<Vec<ItemResult>, Stop> {
        let registers = self.registers;
        let is_record_late = bugs::is_active(Bug::RecordBesideLocks);
        if let [item @ Item { write: None, .. }] = &self.transaction.items[..] {
            // One read is a snapshot by itself.
            let now_ms = self.transaction.now_ms(registers);
            let row = registers.read(&item.key).await?;
            let evaluated = evaluate(item, &CurrentRow::of(row.as_ref(), now_ms), now_ms);
            return Ok(vec![evaluated.map_err(rejected(0))?.result]);
        }
        if !is_record_late {
            self.begin().await?;
        }
        let expected = self.read().await?;
        self.lock().await?;
        let evaluated = self.validate(&expected).await?;
        if is_record_late {
            self.begin().await?;
        }
        if !self.transaction.only_reads() {
            self.commit_and_apply(&evaluated).await?;
        }
        Ok(evaluated.into_iter().map(|evaluation| evaluation.result).collect())
    }

    /// Writes the pending record, if there are locks. That releases the previous record under its key.
    async fn begin(&mut self) -> Result<(), Stop> {
        if self.locks.is_empty() {
            return Ok(());
        }
        if self.registers.is_held() {
            return Err(Stop::Failed(Failure::Busy));
        }
        let record =
            Record { id: self.id, state: RecordState::Pending, locks: self.transaction.locks(&self.locks, &[]) };
        let Err(failure) = self.registers.begin(&record).await else {
            return Ok(());
        };
        // The write could still replace a later record, or the key's replicas are down.
        self.may_reuse_record = failure == Failure::Busy;
        Err(match Stop::from(failure) {
            Stop::Failed(why) if self.transaction.failed_attempts < RECORD_KEYS_TRIED_MAX => Stop::Retry(why),
            Stop::Failed(_) if self.transaction.only_reads() => {
                self.transaction.may_lock_reads = false;
                CONFLICT
            }
            stop => stop,
        })
    }

    /// Reads the keys that are not locked, and returns what validation must find for each item.
    async fn read(&mut self) -> Result<Vec<Expected>, Stop> {
        let registers = self.registers;
        let items = &self.transaction.items;
        let mut expected = vec![Expected::Intent(self.id); items.len()];
        let unlocked: Vec<usize> = (0..items.len()).filter(|at| self.locks.binary_search(at).is_err()).collect();
        // A later time could find a value expired that has been renewed since its row was read.
        let now_ms = self.transaction.now_ms(registers);
        let mut read_bytes = 0;
        for wave in registers.waves(&unlocked, |at| registers.read(&items[*at].key)) {
            for (&at, read) in wave {
                let item = &items[at];
                let row = read.await?;
                let row = CurrentRow::of(row.as_ref(), now_ms);
                count_read(&mut read_bytes, item, &row)?;
                row.check(item.condition, item.if_present, Effect::Replace).map_err(rejected(at))?;
                expected[at] = Expected::unchanged(&row);
                self.transaction.is_worth_locking[at] |= !row.is_plain();
            }
            self.check_duration()?;
        }
        Ok(expected)
    }

    async fn lock(&mut self) -> Result<(), Stop> {
        let registers = self.registers;
        let id = self.id;
        let items = &self.transaction.items;
        let needed = self.transaction.needed;
        // With the same order of waves, large transactions rarely deadlock.
        let mut in_order = self.locks.clone();
        in_order.sort_by_key(|at| &items[*at].key);
        let start = |at: &usize| {
            let write = items[*at].write.as_ref();
            let adds_data = write.is_some_and(|write| !write.change.as_entry().is_deletion());
            registers.lock(&items[*at].key, id, adds_data, write.map_or(Needed::Majority, |_| needed))
        };
        for wave in registers.waves(&in_order, start) {
            // All locks are awaited, because the removal of an intent could overtake one.
            let mut failure = None;
            for (&at, lock) in wave {
                let failed = lock.await.err();
                if failed.is_none_or(Failure::may_have_applied) {
                    self.to_unlock.push(at);
                }
                // A lock that is still under way leaves an intent, which only the record leads to.
                self.may_reuse_record &= !failed.is_some_and(Failure::may_have_applied);
                failure = failure.or(failed);
            }
            failure.map_or(Ok(()), Err)?;
            self.check_duration()?;
        }
        Ok(())
    }

    /// Reads every key again, and evaluates its item. The transaction takes effect at the beginning of this step.
    async fn validate(&mut self, expected: &[Expected]) -> Result<Vec<Evaluated>, Stop> {
        let registers = self.registers;
        let mut evaluated = Vec::with_capacity(expected.len());
        let now_ms = self.transaction.now_ms(registers);
        let mut read_bytes = 0;
        for wave in registers.waves(&self.transaction.items, |item| registers.peek(&item.key)) {
            for (item, read) in wave {
                let at = evaluated.len();
                let row = read.await?;
                let row = CurrentRow::of(row.as_ref(), now_ms);
                if !expected[at].is_met_by(&row) {
                    return Err(CONFLICT);
                }
                let bytes = count_read(&mut read_bytes, item, &row)?;
                if bytes > 0 && read_bytes > SMALL_REQUEST_BYTES_MAX {
                    let grant = registers.rt.memory_pool().take(bytes as u64);
                    self.read_memory.push(grant.ok_or(Failure::Busy)?);
                }
                evaluated.push(evaluate(item, &row, now_ms).map_err(rejected(at))?);
            }
        }
        self.check_duration()?;
        Ok(evaluated)
    }

    async fn commit_and_apply(&mut self, evaluated: &[Evaluated]) -> Result<(), Stop> {
        let registers = self.registers;
        let id = self.id;
        let needed = self.transaction.needed;
        if registers.is_held() {
            return Err(Stop::Retry(Failure::Busy));
        }
        let mut record =
            Record { id, state: RecordState::Committed, locks: self.transaction.locks(&self.locks, evaluated) };
        let row = match registers.commit(&record).await {
            Err(failure) if !failure.may_have_applied() => return Err(failure.into()),
            Err(_) => registers.retry(async || registers.abort(id).await).await,
            row => row,
        };
        let state = row.map(|row| Record::of(id, row.as_ref()).map(|record| record.state));
        if state == Ok(Some(RecordState::Aborted)) || state == Ok(None) && bugs::is_active(Bug::ReleaseTakenForAbort) {
            return Err(CONFLICT);
        }
        self.to_unlock.clear();
        self.may_reuse_record = false;
        if state != Ok(Some(RecordState::Committed)) {
            return Err(Stop::Unknown);
        }
        if bugs::is_active(Bug::RecordReleasedEarly) {
            registers.release(id).await.ok();
        }
        let apply = async || registers.resolve(id, &mut record.locks, needed).await;
        registers.retry(apply).await.map_err(|_| Stop::Unknown)?;
        self.may_reuse_record = true;
        Ok(())
    }

    /// Removes the intents of an attempt that cannot commit any more.
    async fn clean_up(self) {
        let mut locks = self.transaction.locks(&self.to_unlock, &[]);
        let unlocked = self.registers.resolve(self.id, &mut locks, Needed::Majority).await;
        if unlocked.is_err() || !self.may_reuse_record {
            self.transaction.record = None;
        }
    }

    /// Fails if a key could have been created, deleted and purged since the attempt began. Validation would miss that,
    /// unless the key is locked.
    fn check_duration(&self) -> Result<(), Stop> {
        let limit = if self.locks.len() == self.transaction.items.len() {
            TRANSACTION_ATTEMPT_MAX.max(self.registers.timeout)
        } else {
            TRANSACTION_ATTEMPT_MAX
        };
        if self.registers.rt.now().since(self.began) < limit { Ok(()) } else { Err(CONFLICT) }
    }
}

/// Adds the length of the value that an item returns to `total`, and returns that length.
fn count_read(total: &mut usize, item: &Item, row: &CurrentRow<'_>) -> Result<usize, Stop> {
    let value = row.value().filter(|_| item.write.is_none()).unwrap_or_default();
    *total += value.len();
    if *total <= TRANSACTION_READ_BYTES_MAX { Ok(value.len()) } else { Err(Stop::Declined(Declined::ReadsTooLarge)) }
}

fn rejected(item: usize) -> impl FnOnce(Rejection) -> Stop {
    move |why| Stop::Declined(Declined::Rejected { item, why })
}
