//! The first attempt at a small transaction on free keys, which takes two round trips
//! (docs/internals/fast-rounds.md#transactions).
//!
//! 1. The pending record, the locks and the reads start together. The record and the locks share one version, which
//!    also becomes the commit version.
//! 2. The commit carries the versions of all keys, and a peer validates them before it stores the commit.
//!
//! The client is answered then, and the applies follow. Whatever fails on the way, the attempt goes on as an ordinary
//! one, or ends as a conflict.

use super::{Attempt, CONFLICT, Stop, evaluate_at};
use crate::base::bugs::{self, Bug};
use crate::base::condition::proposal::{Command, TransactionStep};
use crate::base::condition::record::{Lock, Record, RecordState};
use crate::base::condition::transaction::{Item, ItemResult};
use crate::base::limits::FAST_LOCKS_TIME_MAX;
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;
use crate::cluster::transaction::expiry::Moment;
use crate::cluster::transaction::group::is_small;
use crate::cluster::transaction::items::{Evaluated, Expected, fill_receipt};
use crate::cluster::transaction::step;
use crate::node::coordinator::transaction::fast_commit::PendingRecord;
use crate::node::messages::mesh::{FastStep, ValidatedKey};
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;

/// The row of each item.
type Rows = Vec<Option<OwnedEntry>>;

/// What the local replica has shown before a fast attempt.
pub(super) struct Survey {
    rows: Rows,
    /// It lies above all of those rows.
    version: Version,
}

impl Attempt<'_> {
    /// Returns `None` unless the local rows suggest that a fast attempt will commit. Nothing is written.
    pub(super) async fn survey(&mut self) -> Result<Option<Survey>, Stop> {
        let registers = self.registers;
        let items = &self.transaction.items;
        let only_locks_writes = self.locks.iter().all(|at| items[*at].write.is_some());
        if !std::mem::take(&mut self.transaction.may_be_fast) || !only_locks_writes {
            return Ok(None);
        }
        self.refresh_record().await?;
        let items = &self.transaction.items;
        let inspections: Vec<_> = items.iter().map(|item| registers.fast_step(&item.key, FastStep::Inspect)).collect();
        let mut rows = Rows::new();
        for inspection in inspections {
            match inspection.await {
                Ok(row) if row.as_ref().is_none_or(|row| row.as_entry().intent().is_none()) => rows.push(row),
                _ => return Ok(None),
            }
        }
        if self.evaluate_rows(&rows).is_none() {
            self.reject_by_read(&rows).await?;
            return Ok(None);
        }
        let seen = rows.iter().map(version_of).fold(self.record.newest, Version::max);
        let version = registers.version_of_fast_attempt(self.id, seen).await;
        Ok(version.map(|version| Survey { rows, version }))
    }

    pub(super) async fn run_fast(&mut self, Survey { mut rows, version }: Survey) -> Result<Vec<ItemResult>, Stop> {
        let registers = self.registers;
        registers.counters.count(Metric::FastTransactions);
        self.begin_and_lock(&mut rows, version).await?;
        if let Some(pending) = self.record_for_fast_commit()
            && self.may_commit_at(version, &rows)
            && let Some(evaluated) = self.evaluate_rows(&rows)
            && self.validate_and_commit(pending, &rows, &evaluated).await?
        {
            return self.answer_and_apply(version, evaluated).await;
        }
        registers.counters.count(Metric::FastTransactionsValidated);
        let now_ms = self.transaction.now_ms(registers);
        let expected = |(item, row): (&Item, &Option<OwnedEntry>)| match item.write {
            Some(_) => Expected::Intent(self.id),
            None => Expected::unchanged(&CurrentRow::of(row.as_ref(), now_ms)),
        };
        let expected: Vec<Expected> = self.transaction.items.iter().zip(&rows).map(expected).collect();
        self.lock().await?;
        let mut evaluated = self.validate(&expected).await?;
        self.commit(&mut evaluated).await?;
        self.apply(&mut evaluated).await?;
        Ok(evaluated.into_iter().map(|evaluation| evaluation.result).collect())
    }

    /// Writes the pending record, locks the written keys and reads the others, all at once. `rows` gets what was
    /// locked or read. A key whose lock is declined stays out of `to_unlock`.
    async fn begin_and_lock(&mut self, rows: &mut Rows, version: Version) -> Result<(), Stop> {
        let registers = self.registers;
        if registers.is_held() {
            return Err(Stop::Retry(Failure::Busy));
        }
        self.record.written_at = Some(self.began);
        let epoch = self.record.epoch;
        let record = Record::new(self.id, RecordState::Pending, self.transaction.locks(&self.locks, &[]));
        let pending = PendingRecord { id: self.id, version, epoch };
        let begin = registers.begin_at(pending, &record, self.transaction.only_deletes());
        let mut operations = Vec::new();
        for (item, row) in self.transaction.items.iter().zip(&mut *rows) {
            if item.write.is_none() {
                // A reader that waited for an intent while it has locks could deadlock.
                operations.push(registers.read_directly(&item.key, Command::Peek));
                continue;
            }
            let adds_data = item.needs_room();
            let over = version_of(row);
            let current = CurrentRow::of(row.as_ref(), 0);
            let locked = step::new_row(&TransactionStep::Lock { adds_data }, self.id, &current, version);
            *row = Some(locked.clone());
            operations.push(registers.fast_step(&item.key, FastStep::Lock { row: locked, over, adds_data, epoch }));
        }
        // All are awaited, because the removal of an intent could overtake its lock.
        let mut is_conflict = false;
        for (at, operation) in operations.into_iter().enumerate() {
            let item = &self.transaction.items[at];
            match (operation.await, item.write.is_some()) {
                (Ok(_), true) => self.to_unlock.push(at),
                (Err(why), true) if why.may_be_stored() => {
                    // The removal of the intent settles the lock, and may come from another member.
                    registers.fast_step(&item.key, FastStep::EndLock(version)).await.ok();
                    self.to_unlock.push(at);
                    self.may_reuse_record = false;
                    is_conflict = true;
                }
                (Err(_), true) => {}
                (Ok(row), false) if row.as_ref().is_none_or(|row| row.as_entry().intent().is_none()) => rows[at] = row,
                (_, false) => is_conflict = true,
            }
        }
        self.record.newest = version;
        // A preempted record is not written again, because somebody may have taken it for released.
        if begin.verdict().await.is_err() {
            self.may_reuse_record = false;
            is_conflict = true;
        }
        if is_conflict { Err(CONFLICT) } else { Ok(()) }
    }

    /// True if all keys are locked, and `version` may be the commit version. It must exceed the rows that were read.
    /// It also precedes the locks, and reads of the past wait only a fixed time for those.
    fn may_commit_at(&self, version: Version, rows: &Rows) -> bool {
        let is_prompt = self.registers.rt.now().since(self.began) < FAST_LOCKS_TIME_MAX;
        let mut reads = self.transaction.items.iter().zip(rows).filter(|(item, _)| item.write.is_none());
        self.to_unlock.len() == self.locks.len()
            && reads.all(|(_, row)| version_of(row) < version)
            && (is_prompt || bugs::is_active(Bug::LateLocksKeepVersion))
    }

    /// Evaluates all items as of now. Returns `None` if any needs the ordinary validation, as a rejection does.
    fn evaluate_rows(&self, rows: &Rows) -> Option<Vec<Evaluated>> {
        let now_ms = self.transaction.now_ms(self.registers);
        let moment = Moment { from_ms: now_ms, to_ms: now_ms };
        let evaluate = |(at, (item, row)): (usize, (&Item, &Option<OwnedEntry>))| {
            let current = row.as_ref().is_none_or(is_small).then(|| CurrentRow::of(row.as_ref(), now_ms))?;
            let evaluated = evaluate_at(at, item, &current, moment).ok()?;
            (evaluated.new_row.is_some() == item.write.is_some()).then_some(evaluated)
        };
        let items = &self.transaction.items;
        let mut evaluated = items.iter().zip(rows).enumerate().map(evaluate).collect::<Option<Vec<_>>>()?;
        fill_receipt(items, &mut evaluated);
        Some(evaluated)
    }

    /// Has this replica and one peer validate the rows, and commits. Returns false if no replica has got the commit.
    async fn validate_and_commit(
        &mut self,
        pending: PendingRecord,
        rows: &Rows,
        evaluated: &[Evaluated],
    ) -> Result<bool, Stop> {
        let registers = self.registers;
        let versions = self.key_versions(rows);
        let is_valid = registers.validate_locally(versions.clone()).await.is_ok();
        if !is_valid && !bugs::is_active(Bug::OwnReplicaNotValidated) {
            return Ok(false);
        }
        if registers.is_held() {
            return Err(Stop::Retry(Failure::Busy));
        }
        let record = Record::new(self.id, RecordState::Committed, self.transaction.locks(&self.locks, evaluated));
        match registers.validate_and_commit(pending, record.to_row(), versions).verdict().await {
            Ok(verdict) => {
                self.record.newest = verdict.version;
                self.keep_intents();
            }
            Err(why) if !why.may_be_stored() => return Ok(false),
            Err(_) if bugs::is_active(Bug::LostCommitSentUnvalidated) => self.decide(record.to_row()).await?,
            // Nobody may have validated, so a round must not commit. An abort finds the commit, or rules it out.
            Err(_) => {
                registers.counters.count(Metric::FastCommitsPrepared);
                let row = registers.retry(async || registers.abort(self.id).await).await;
                self.follow_record(row, CONFLICT)?;
            }
        }
        Ok(true)
    }

    fn key_versions(&self, rows: &Rows) -> Vec<ValidatedKey> {
        let is_validated = |item: &Item| {
            !bugs::is_active(if item.write.is_some() { Bug::CommitOmitsLockedKeys } else { Bug::CommitOmitsReadKeys })
        };
        let items = self.transaction.items.iter().zip(rows).filter(|(item, _)| is_validated(item));
        items.map(|(item, row)| (item.key.clone(), version_of(row))).collect()
    }

    /// Answers the client, and stores the new values. A write that replaces an intent lies above the lock, and so above
    /// the commit version. The applies therefore cannot change the answer.
    async fn answer_and_apply(&mut self, version: Version, evaluated: Vec<Evaluated>) -> Result<Vec<ItemResult>, Stop> {
        let registers = self.registers;
        let results: Vec<ItemResult> = evaluated.iter().map(|evaluation| evaluation.result.clone()).collect();
        let locks = self.transaction.locks(&self.locks, &evaluated);
        // Like the commit, an apply has the lowest ballot after a chosen row, and that row must be recent.
        let is_recent = registers.rt.now().since(self.began) < registers.timeout;
        let version = version.reserved_for_commit().expect("the locks have the version of a pending record");
        let start = |lock: &Lock<'_>| {
            let row = OwnedEntry { version, ..lock.new_row.expect("only written keys are locked").to_owned() };
            registers.fast_step(lock.key, FastStep::Apply { row, epoch: self.record.epoch })
        };
        let mut remaining = Vec::new();
        if is_recent {
            let applies: Vec<_> = locks.iter().map(start).collect();
            // Requests between cores keep their order. After this one, each local log has queued its apply and holds
            // the reads of that key, or else the apply has failed.
            let keys = locks.iter().map(|lock| (lock.key.into(), version)).collect();
            let is_queued = registers.validate_locally(keys).await.is_ok();
            if is_queued && !applies.iter().any(|apply| apply.has_failed()) {
                self.transaction.answer_early(registers, &results);
            }
            for (lock, apply) in locks.into_iter().zip(applies) {
                if apply.await.is_err() {
                    remaining.push(lock);
                }
            }
        } else {
            remaining = locks;
        }
        if !remaining.is_empty() {
            registers.counters.count(Metric::FastAppliesPrepared);
            self.store(remaining).await?;
        }
        self.may_reuse_record = true;
        Ok(results)
    }
}

fn version_of(row: &Option<OwnedEntry>) -> Version {
    row.as_ref().map_or(Version::ZERO, |row| row.version)
}
