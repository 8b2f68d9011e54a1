//! Takes a client's transaction through the protocol: begin, lock, validate, commit and apply. An attempt that meets a
//! conflict removes its intents, and is repeated under a new id.
//!
//! Invariants:
//! - A lock is sent once under an id, unless no replica has stored it. An attempt commits only if the outcome of each
//!   is known. A late lock could otherwise put back an intent that has been applied.
//! - Once a commit may have been sent, the attempt counts as aborted only if its record says so.

pub(super) mod fast;
pub(super) mod group;
mod receipts;

use std::time::Duration;

use super::fast_commit::PendingRecord;
use super::intents::{Intents, Sizes};
use super::record_pool::RecordSlot;
use super::registers::Registers;
use super::retries::Transaction;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::condition::proposal::{Command, Needed, Rejection};
use crate::base::condition::record::{Lock, Record, RecordState, record_key};
use crate::base::condition::transaction::{Declined, Item, ItemResult};
use crate::base::limits::{SMALL_REQUEST_BYTES_MAX, TRANSACTION_ATTEMPT_MAX, TRANSACTION_READ_BYTES_MAX};
use crate::base::record::OwnedEntry;
use crate::base::row_meta::TransactionId;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;
use crate::cluster::transaction::expiry::{Moment, RecentExpiry};
use crate::cluster::transaction::items::{Evaluated, Expected, evaluate, fill_receipt, read_result};
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;
use crate::rt::memory_pool::Grant;

/// The number of attempts in which a record key whose replicas fail is replaced by another.
const RECORD_KEYS_TRIED_MAX: u32 = 4;

/// One attempt at a transaction.
pub(super) struct Attempt<'a> {
    registers: &'a Registers,
    transaction: &'a mut Transaction,
    record: RecordSlot,
    id: TransactionId,
    began: Instant,
    /// The items whose keys this attempt locks, by ascending index.
    locks: Vec<usize>,
    /// Those of them whose intent must be removed at the end.
    to_unlock: Vec<usize>,
    /// False if the record must stay until the finisher has dealt with it.
    may_reuse_record: bool,
    read_memory: Vec<Grant>,
    /// The items at whose keys a step has failed. A group goes on without the members that have them.
    failed_items: Vec<usize>,
    /// How long a Paxos round takes, as the commit has shown. A fast commit is half of one.
    pub round_time: Option<Duration>,
}

/// Why an attempt has not succeeded.
pub(super) enum Stop {
    /// The item at this index cannot be applied to what was found under its key.
    Rejected {
        item: usize,
        why: Rejection,
        found: ItemResult,
    },
    Declined(Declined),
    /// The result would rest on the expiries of these items, which must become final first.
    Expiring(Vec<(usize, RecentExpiry)>),
    /// Nothing was written, and another attempt may succeed.
    Retry(Failure),
    /// Nothing was written.
    Failed(Failure),
    /// The transaction may have committed, or has committed and is not applied yet.
    Unknown,
}

const CONFLICT: Stop = Stop::Retry(Failure::Contended);

impl Stop {
    /// Returns the failure for a client whose transaction gets no further attempt, and no result.
    pub(super) fn failure(&self) -> Failure {
        match *self {
            Stop::Retry(why) | Stop::Failed(why) => why,
            Stop::Unknown => Failure::Undecided,
            Stop::Rejected { .. } | Stop::Declined(_) | Stop::Expiring(_) => Failure::Contended,
        }
    }
}

impl From<Failure> for Stop {
    /// Converts the failure of a step before the commit. Whatever became of that step, the transaction has no effect.
    fn from(failure: Failure) -> Stop {
        match failure {
            Failure::Busy => Stop::Retry(failure),
            Failure::Contended | Failure::Undecided | Failure::Lost => CONFLICT,
            Failure::Unanswered(member) => Stop::Retry(Failure::MemberSilent(member)),
            Failure::Uncertain { acks: alive, needed } => Stop::Retry(Failure::NotApplied { alive, needed }),
            Failure::Unavailable { alive, needed } | Failure::TimedOut { answered: alive, needed } => {
                let alive = alive.min(needed - 1);
                Stop::Failed(Failure::NotApplied { alive, needed })
            }
            Failure::Unknown => Stop::Failed(Failure::LogFailed),
            _ => Stop::Failed(failure),
        }
    }
}

impl<'a> Attempt<'a> {
    pub(super) fn new(
        registers: &'a Registers,
        transaction: &'a mut Transaction,
        mut record: RecordSlot,
        started_ms: u64,
        locks: Vec<usize>,
    ) -> Attempt<'a> {
        debug_assert!(locks.is_sorted_by(|a, b| a < b), "each item is locked at most once, and the indexes ascend");
        Attempt {
            id: record.next_id(started_ms),
            record,
            registers,
            transaction,
            began: registers.rt.now(),
            locks,
            to_unlock: Vec::new(),
            may_reuse_record: true,
            read_memory: Vec::new(),
            failed_items: Vec::new(),
            round_time: None,
        }
    }

    pub(super) async fn run(&mut self) -> Result<Vec<ItemResult>, Stop> {
        let registers = self.registers;
        let is_record_late = bugs::is_active(Bug::RecordBesideLocks);
        if let [item @ Item { write: None, .. }] = &self.transaction.items[..] {
            // One read is a snapshot by itself.
            let from_ms = self.transaction.now_ms(registers);
            let row = registers.read_directly(&item.key, Command::Read).await?;
            let moment = self.moment_since(from_ms);
            let row = CurrentRow::of(row.as_ref(), moment.to_ms);
            return Ok(vec![evaluate_at(0, item, &row, moment)?.result]);
        }
        if !is_record_late {
            if let Some(survey) = self.survey().await? {
                return Box::pin(self.run_fast(survey)).await;
            }
            self.begin().await?;
        }
        let expected = self.read().await?;
        self.lock().await?;
        let mut evaluated = self.validate(&expected).await?;
        if is_record_late {
            self.begin().await?;
        }
        if !self.transaction.only_reads() {
            self.commit(&mut evaluated).await?;
            self.apply(&mut evaluated).await?;
        }
        Ok(evaluated.into_iter().map(|evaluation| evaluation.result).collect())
    }

    /// Writes the pending record, if there are locks. That releases the previous record under its key. The values
    /// to be locked are measured meanwhile.
    async fn begin(&mut self) -> Result<(), Stop> {
        if self.locks.is_empty() {
            return Ok(());
        }
        if self.registers.is_held() {
            return Err(Stop::Failed(Failure::Busy));
        }
        self.refresh_record().await?;
        self.record.written_at = Some(self.began);
        let record = Record::new(self.id, RecordState::Pending, self.transaction.locks(&self.locks, &[]));
        let write = self.registers.begin(&record, self.record.newest, self.transaction.only_deletes());
        let (sizes, failures) = Sizes::measure(self.registers, &record.locks).await;
        self.record.newest = write.verdict().await.map_err(|failure| self.on_begin_failed(failure))?.version;
        self.transaction.sizes = sizes;
        self.failed_items.extend(failures.iter().map(|(at, _)| self.locks[*at]));
        failures.first().map_or(Ok(()), |(_, failure)| Err(Stop::from(*failure)))
    }

    /// Reads the record key if a finisher may have written it.
    async fn refresh_record(&mut self) -> Result<(), Stop> {
        if self.record.is_stale(self.began, self.registers.timeout) {
            let read = self.registers.read_directly(&record_key(self.id.record), Command::Peek).await;
            let row = read.map_err(|failure| self.on_begin_failed(failure))?;
            self.record.newest = self.record.newest.max(row.map_or(Version::ZERO, |row| row.version));
            self.record.written_at = Some(self.began);
        }
        Ok(())
    }

    fn on_begin_failed(&mut self, failure: Failure) -> Stop {
        // The write could still replace a later record, or the key's replicas are down.
        self.may_reuse_record = failure == Failure::Busy;
        match Stop::from(failure) {
            Stop::Failed(why) if self.transaction.failed_attempts < RECORD_KEYS_TRIED_MAX => Stop::Retry(why),
            Stop::Failed(_) if self.transaction.only_reads() => {
                self.transaction.may_lock_reads = false;
                CONFLICT
            }
            stop => stop,
        }
    }

    /// Reads the keys that are not locked, and returns what validation must find for each item.
    async fn read(&mut self) -> Result<Vec<Expected>, Stop> {
        let registers = self.registers;
        let items = &self.transaction.items;
        let mut expected = vec![Expected::Intent(self.id); items.len()];
        let unlocked: Vec<usize> = (0..items.len()).filter(|at| self.locks.binary_search(at).is_err()).collect();
        let from_ms = self.transaction.now_ms(registers);
        let mut expiries = Vec::new();
        let mut read_bytes = 0;
        for wave in registers.waves(&unlocked, |at| registers.read_directly(&items[*at].key, Command::Read)) {
            for (&at, read) in wave {
                let item = &items[at];
                let row = read.await.inspect_err(|_| self.failed_items.push(at))?;
                let moment = self.moment_since(from_ms);
                let row = CurrentRow::of(row.as_ref(), moment.to_ms);
                count_read(&mut read_bytes, item, &row)?;
                if let Some(expiry) = RecentExpiry::of(&row, moment) {
                    expiries.push((at, expiry));
                    self.failed_items.push(at);
                } else if let Err(why) = row.check_item(item) {
                    return Err(Stop::Rejected { item: at, why, found: read_result(&row) });
                }
                expected[at] = Expected::unchanged(&row);
                self.transaction.is_worth_locking[at] |= !row.is_plain();
            }
            self.check_duration()?;
        }
        if expiries.is_empty() { Ok(expected) } else { Err(Stop::Expiring(expiries)) }
    }

    /// Locks the keys that are not locked yet, through their proposers.
    async fn lock(&mut self) -> Result<(), Stop> {
        let registers = self.registers;
        let id = self.id;
        let items = &self.transaction.items;
        let needed = self.transaction.needed;
        let is_doubtful = &self.transaction.is_doubtful;
        // With the same order of waves, large transactions rarely deadlock.
        let mut in_order = self.locks.clone();
        in_order.retain(|at| !self.to_unlock.contains(at));
        in_order.sort_by_key(|at| (!is_doubtful[*at], &items[*at].key));
        let start = |at: &usize| {
            let item = &items[*at];
            registers.lock(
                &item.key,
                id,
                item.needs_room(),
                if item.write.is_some() { needed } else { Needed::Majority },
            )
        };
        let waves = |indexes| self.transaction.sizes.waves(registers, indexes, |at: &usize| &items[*at].key, start);
        let (doubtful, others) = in_order.split_at(in_order.partition_point(|at| is_doubtful[*at]));
        for wave in waves(doubtful).chain(waves(others)) {
            // All locks are awaited, because the removal of an intent could overtake one.
            let mut failure = None;
            for (&at, lock) in wave {
                let failed = lock.await.err();
                if failed.is_none_or(Failure::may_have_applied) {
                    self.to_unlock.push(at);
                }
                // A lock that is still under way leaves an intent, which only the record leads to.
                self.may_reuse_record &= !failed.is_some_and(Failure::may_have_applied);
                self.failed_items.extend(failed.map(|_| at));
                failure = failure.or(failed);
            }
            failure.map_or(Ok(()), Err)?;
            self.check_duration()?;
        }
        Ok(())
    }

    /// Reads every key again, and evaluates its item. The transaction takes effect at the beginning of this step or, if
    /// a key is read only once, at that read.
    async fn validate(&mut self, expected: &[Expected]) -> Result<Vec<Evaluated>, Stop> {
        let registers = self.registers;
        let items = &self.transaction.items;
        let sizes = &self.transaction.sizes;
        let read_once = self.transaction.read_once;
        let from_ms = self.transaction.now_ms(registers);
        let mut moment = Moment { from_ms, to_ms: from_ms };
        let others: Vec<usize> = (0..items.len()).filter(|at| read_once != Some(*at)).collect();
        let peek = |at: &usize| registers.read_directly(&items[*at].key, Command::Peek);
        let later_waves = sizes.waves(registers, &others, |at| &items[*at].key, peek);
        let mut evaluated: Vec<Option<Evaluated>> = items.iter().map(|_| None).collect();
        let mut read_bytes = 0;
        for (&at, read) in registers.waves(read_once.as_slice(), peek).chain(later_waves).flatten() {
            let item = &items[at];
            let row = read.await?;
            let is_read_once = read_once == Some(at);
            if is_read_once {
                moment = self.moment_since(from_ms);
            }
            let row = CurrentRow::of(row.as_ref(), moment.to_ms);
            let expected = if is_read_once { Expected::unchanged(&row) } else { expected[at] };
            if !expected.is_met_by(&row) {
                if is_read_once {
                    // The key has an intent, and only a lock helps against other transactions.
                    self.transaction.read_once = None;
                } else if item.write.is_none() && row.is_plain() {
                    self.transaction.read_once = Some(at);
                }
                return Err(CONFLICT);
            }
            let bytes = count_read(&mut read_bytes, item, &row)?;
            if bytes > 0 && read_bytes > SMALL_REQUEST_BYTES_MAX {
                let grant = registers.rt.memory_pool().take(bytes as u64);
                self.read_memory.push(grant.ok_or(Failure::Busy)?);
            }
            evaluated[at] = Some(evaluate_at(at, item, &row, moment)?);
        }
        self.check_duration()?;
        debug_assert!(evaluated.iter().all(Option::is_some), "every item is validated");
        Ok(evaluated.into_iter().flatten().collect())
    }

    /// Gives the writes their version, and decides the transaction.
    async fn commit(&mut self, evaluated: &mut [Evaluated]) -> Result<(), Stop> {
        let seen = evaluated.iter().map(|evaluation| evaluation.stored_version).collect();
        if !self.keeps_ballot(evaluated) && !bugs::is_active(Bug::LockBallotAsVersion) {
            let version = self.registers.commit_versions(self.id.started_ms, seen, 1).await;
            evaluated.iter_mut().for_each(|evaluation| evaluation.set_commit_version(version));
            self.raise_locks(self.locks.iter().copied(), version).await?;
        }
        fill_receipt(&self.transaction.items, evaluated);
        let record = Record::new(self.id, RecordState::Committed, self.transaction.locks(&self.locks, evaluated));
        self.decide(record.to_row()).await
    }

    /// Replaces the pending record by this committed one, unless the attempt has been aborted.
    async fn decide(&mut self, record: OwnedEntry) -> Result<(), Stop> {
        debug_assert!(self.to_unlock.len() == self.locks.len() && self.may_reuse_record, "all locks are confirmed");
        let registers = self.registers;
        if registers.is_held() {
            return Err(Stop::Retry(Failure::Busy));
        }
        let mut may_have_committed = false;
        if let Some(pending) = self.record_for_fast_commit() {
            let began = registers.rt.now();
            let mut result =
                registers.commit_fast(pending, record.clone()).verdict().await.map(|verdict| verdict.version);
            if bugs::is_active(Bug::FastCommitIgnoresPromises)
                && let Err(Failure::Preempted(by)) = result
            {
                result = Ok(by);
            }
            match result {
                Ok(version) => {
                    self.record.newest = version;
                    self.round_time = Some(2 * registers.rt.now().since(began));
                    self.keep_intents();
                    return Ok(());
                }
                Err(why) => may_have_committed = why.may_be_stored(),
            }
            registers.counters.count(Metric::FastCommitsPrepared);
        }
        self.commit_by_round(record, may_have_committed).await
    }

    /// Returns the pending record if its commit may skip the prepare phase. The write of that record stands in for the
    /// phase, so it must be no older than one can be: a replica that loses its disk forgets its promises.
    fn record_for_fast_commit(&self) -> Option<PendingRecord> {
        let version = self.record.newest;
        let is_recent = self.registers.rt.now().since(self.began) < self.registers.timeout;
        // `RecordReadAtTime` shows only if the record's row is newer than the commit version, as after a round.
        let is_usable = is_recent && version.reserved_for_commit().is_some() && !bugs::is_active(Bug::RecordReadAtTime);
        is_usable.then_some(PendingRecord { id: self.id, version, epoch: self.record.epoch })
    }

    /// Commits by compare-and-set. If that fails and a commit may have been stored, an abort settles the record.
    async fn commit_by_round(&mut self, record: OwnedEntry, may_have_committed: bool) -> Result<(), Stop> {
        let registers = self.registers;
        let id = self.id;
        let began = registers.rt.now();
        let mut if_aborted = CONFLICT;
        let row = match registers.commit(id, record).await {
            Err(failure) if !failure.may_have_applied() && !may_have_committed => return Err(failure.into()),
            Err(failure) => {
                if let Failure::Unanswered(_) = failure {
                    if_aborted = failure.into();
                }
                registers.retry(async || registers.abort(id).await).await
            }
            row => row,
        };
        self.follow_record(row, if_aborted)?;
        self.round_time = Some(registers.rt.now().since(began));
        Ok(())
    }

    /// Succeeds if the row that a commit or an abort has returned says that the attempt has committed.
    fn follow_record(&mut self, row: Result<Option<OwnedEntry>, Failure>, if_aborted: Stop) -> Result<(), Stop> {
        if let Ok(Some(row)) = &row {
            self.record.newest = self.record.newest.max(row.version);
        }
        let state = row.map(|row| Record::of(self.id, row.as_ref()).map(|record| record.state));
        if state == Ok(Some(RecordState::Aborted)) || state == Ok(None) && bugs::is_active(Bug::ReleaseTakenForAbort) {
            return Err(if_aborted);
        }
        self.keep_intents();
        if state == Ok(Some(RecordState::Committed)) { Ok(()) } else { Err(Stop::Unknown) }
    }

    /// Keeps the cleanup from undoing an attempt that has committed, or may have.
    fn keep_intents(&mut self) {
        self.to_unlock.clear();
        self.may_reuse_record = false;
    }

    /// Stores the new values. The result for a key that a plain write has overwritten gets the ballot of its lock,
    /// because that write may lie below the commit version.
    async fn apply(&mut self, evaluated: &mut [Evaluated]) -> Result<(), Stop> {
        let items = &self.transaction.items;
        let keys = self.store(self.transaction.locks(&self.locks, evaluated)).await?;
        let overwritten: Vec<usize> =
            self.locks.iter().copied().filter(|at| keys.contains(&&*items[*at].key)).collect();
        for at in overwritten {
            evaluated[at].result.version = evaluated[at].stored_version;
        }
        self.may_reuse_record = true;
        Ok(())
    }

    /// Resolves the intents after the commit. Returns the keys that a plain write has overwritten, perhaps with a lower
    /// version than the commit's. With a receipt, that has been ruled out before.
    async fn store<'k>(&self, locks: Vec<Lock<'k>>) -> Result<Vec<&'k [u8]>, Stop> {
        debug_assert!(self.to_unlock.is_empty() && !self.may_reuse_record, "no cleanup can undo the commit");
        let registers = self.registers;
        let Transaction { sizes, needed, .. } = &*self.transaction;
        if bugs::is_active(Bug::RecordReleasedEarly) {
            registers.release(self.id).await.ok();
        }
        let mut intents = Intents::new(self.id, locks, sizes);
        registers.retry(async || intents.resolve(registers, *needed).await).await.map_err(|_| Stop::Unknown)?;
        Ok(if self.transaction.has_receipts() { Vec::new() } else { intents.overwritten })
    }

    /// Removes the intents of an attempt that cannot commit any more. Returns the record key if it may be reused.
    pub(super) async fn clean_up(self) -> Option<RecordSlot> {
        let mut intents = Intents::new(self.id, self.transaction.locks(&self.to_unlock, &[]), &self.transaction.sizes);
        let unlocked = intents.resolve(self.registers, Needed::Majority).await;
        (unlocked.is_ok() && self.may_reuse_record).then_some(self.record)
    }

    /// Returns the moment of a read that began at `from_ms` and has just ended.
    fn moment_since(&self, from_ms: u64) -> Moment {
        let now_ms = self.transaction.now_ms(self.registers);
        let to_ms = if bugs::is_active(Bug::TimeTakenBeforeWait) { from_ms } else { now_ms };
        Moment { from_ms, to_ms }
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

/// Evaluates the item with the index `at` on a row that was current at `moment`.
fn evaluate_at(at: usize, item: &Item, row: &CurrentRow<'_>, moment: Moment) -> Result<Evaluated, Stop> {
    let evaluated = evaluate(item, row, moment.to_ms);
    let is_replaced = item.write.is_some() && evaluated.is_ok();
    match RecentExpiry::in_the_way(row, moment, is_replaced) {
        Some(expiry) => Err(Stop::Expiring(vec![(at, expiry)])),
        None => evaluated.map_err(|why| Stop::Rejected { item: at, why, found: read_result(row) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_the_log_before_the_commit_is_named_and_has_no_effect() {
        assert!(matches!(Stop::from(Failure::Unknown), Stop::Failed(Failure::LogFailed)));
        assert!(!Failure::LogFailed.may_have_applied());
    }
}
