//! One attempt for a group of transactions. It locks the keys of all, evaluates them in turn, and commits one record.
//!
//! Invariants:
//! - The members are fixed before the attempt begins. One that joined after validation could be ordered before a write
//!   that was acknowledged before it arrived.
//! - A rejection may rest on the writes of earlier members, so it counts only if those have committed.

use super::{Attempt, CONFLICT, Stop};
use crate::base::bugs::{self, Bug};
use crate::base::condition::proposal::Command;
use crate::base::condition::transaction::{Item, TransactionResult};
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;
use crate::cluster::transaction::expiry::Moment;
use crate::cluster::transaction::group::{Group, is_small};
use crate::cluster::transaction::items::Expected;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;

/// What the attempt of a group means for one of its members.
pub(in crate::node::coordinator::transaction) enum Fate {
    Answered(Result<TransactionResult, Failure>),
    /// It has had no effect for this reason, and may join another group.
    Again(Failure),
    /// It has had no effect, and would only hold up another group.
    Alone(Failure),
}

/// The result of a group's validation.
pub(in crate::node::coordinator::transaction) struct Validated {
    /// The rows of the keys on which members can be evaluated, by the index of their item.
    rows: Vec<(usize, Option<OwnedEntry>)>,
    moment: Moment,
}

impl Attempt<'_> {
    /// Begins, locks and validates. The items of the attempt's transaction stand for the keys of the group.
    pub(in crate::node::coordinator::transaction) async fn prepare_group(
        &mut self,
        members: &[&[Item]],
    ) -> Result<Validated, Stop> {
        self.begin().await?;
        let items = &self.transaction.items;
        self.failed_items.extend((0..items.len()).filter(|at| self.transaction.sizes.of(&items[*at].key) > 0));
        if !self.failed_items.is_empty() {
            // Large values would make the locks slow.
            return Err(Stop::Failed(Failure::Contended));
        }
        let expected = self.read().await?;
        match self.lock().await {
            Ok(()) => {}
            Err(stop @ Stop::Failed(_)) => self.drop_refused_locks(stop, members)?,
            Err(stop) => return Err(stop),
        }
        self.validate_group(&expected).await
    }

    /// Gives up the keys whose locks have failed for good. Returns `stop` unless some members can commit without them.
    fn drop_refused_locks(&mut self, stop: Stop, members: &[&[Item]]) -> Result<(), Stop> {
        for at in &self.failed_items {
            self.transaction.is_doubtful[*at] = true;
        }
        let is_each_outcome_known =
            self.may_reuse_record && self.to_unlock.len() + self.failed_items.len() == self.locks.len();
        if !is_each_outcome_known || members.iter().all(|items| self.has_failed_key(items)) {
            return Err(stop);
        }
        self.locks.retain(|at| !self.failed_items.contains(at));
        Ok(())
    }

    /// Reads every key again. One that fails does not end the attempt, because other members may not need it.
    async fn validate_group(&mut self, expected: &[Expected]) -> Result<Validated, Stop> {
        let registers = self.registers;
        let items = &self.transaction.items;
        let now_ms = self.transaction.now_ms(registers);
        let indexes: Vec<usize> = (0..items.len()).filter(|at| !self.failed_items.contains(at)).collect();
        let mut rows = Vec::new();
        let peek = |at: &usize| registers.read_directly(&items[*at].key, Command::Peek);
        for wave in self.transaction.sizes.waves(registers, &indexes, |at| &items[*at].key, peek) {
            for (&at, read) in wave {
                let row = read.await.inspect_err(|_| self.failed_items.push(at))?;
                let is_lock_ignored = items[at].write.is_some() && bugs::is_active(Bug::GroupIgnoresLostIntent);
                if !expected[at].is_met_by(&CurrentRow::of(row.as_ref(), now_ms)) && !is_lock_ignored {
                    self.failed_items.push(at);
                } else if row.as_ref().is_none_or(is_small) {
                    rows.push((at, row));
                }
            }
        }
        self.check_duration()?;
        Ok(Validated { rows, moment: Moment { from_ms: now_ms, to_ms: now_ms } })
    }

    /// Evaluates the members, whose items these are, and commits and applies the writes of the accepted ones.
    pub(in crate::node::coordinator::transaction) async fn decide_group(
        &mut self,
        validated: Result<Validated, Stop>,
        members: &[&[Item]],
    ) -> Vec<Fate> {
        let Validated { rows, moment } = match validated {
            Ok(validated) => validated,
            Err(stop) => return self.fates_after(&stop, members),
        };
        let seen = rows.iter().filter_map(|(_, row)| Some(row.as_ref()?.version)).collect();
        let last = self.registers.commit_versions(self.id.started_ms, seen, members.len() as u64).await;
        let keys: Vec<Box<[u8]>> = self.transaction.items.iter().map(|item| item.key.clone()).collect();
        let mut group = Group::new(rows.into_iter().map(|(at, row)| (&*keys[at], row)).collect(), moment);
        let mut turns = Vec::new();
        for (items, later) in members.iter().zip((0..members.len() as u64).rev()) {
            let later = if bugs::is_active(Bug::GroupSharesVersion) { 0 } else { later };
            turns.push(group.take_turn(items, Version { hlc: last.hlc - later, ..last }));
        }
        let committed =
            if group.accepted() > 0 { self.commit_group(&group, &keys, last).await } else { Ok(Vec::new()) };
        let if_skipped = self.fates_after(&CONFLICT, members);
        let is_aborted = matches!(committed, Err(Stop::Retry(Failure::Contended)));
        let fate = |((items, turn), if_skipped): ((&&[Item], Option<TransactionResult>), Fate)| match turn {
            Some(result) => fate_of(&group, items, result, &committed),
            // Whoever has aborted the group has also removed its intents, so their keys are not to blame.
            None if self.has_failed_key(items) && is_aborted => Fate::Again(Failure::Contended),
            None if self.has_failed_key(items) => if_skipped,
            None => Fate::Alone(Failure::Contended),
        };
        members.iter().zip(turns).zip(if_skipped).map(fate).collect()
    }

    /// Commits and applies the group's writes, whose highest version is `last`. Returns the keys that a plain write has
    /// overwritten meanwhile.
    async fn commit_group<'g>(
        &mut self,
        group: &'g Group<'_>,
        keys: &'g [Box<[u8]>],
        last: Version,
    ) -> Result<Vec<&'g [u8]>, Stop> {
        let is_intact = |at: &usize| !self.failed_items.contains(at);
        self.raise_locks(self.locks.iter().copied().filter(is_intact), last).await?;
        let record = group.record(self.id, self.locks.iter().map(|at| &*keys[*at]));
        self.decide(record.to_row()).await?;
        if group.accepted() > 1 {
            self.registers.counters.add(Metric::MergedTransactions, group.accepted() as u64);
        }
        let overwritten = self.store(record.locks).await?;
        self.may_reuse_record = true;
        Ok(overwritten)
    }

    /// Returns the fates of members for which the attempt has stopped before the commit. If the keys of only some are
    /// at fault, those go on alone.
    fn fates_after(&self, stop: &Stop, members: &[&[Item]]) -> Vec<Fate> {
        let at_fault = members.iter().filter(|items| self.has_failed_key(items)).count();
        let concerns_all = at_fault == 0 || at_fault == members.len();
        let fate = |items: &&[Item]| match *stop {
            // The next attempt avoids that member of the cluster.
            Stop::Retry(why @ Failure::MemberSilent(_)) => Fate::Again(why),
            Stop::Retry(why) if concerns_all => Fate::Again(why),
            _ if !concerns_all && !self.has_failed_key(items) => Fate::Again(stop.failure()),
            _ => Fate::Alone(stop.failure()),
        };
        members.iter().map(fate).collect()
    }

    fn has_failed_key(&self, items: &[Item]) -> bool {
        let mut failed = self.failed_items.iter().map(|at| &self.transaction.items[*at].key);
        failed.any(|key| items.iter().any(|item| item.key == *key))
    }
}

/// Returns the fate of a member that has had its turn, given what has become of the group's writes.
fn fate_of(
    group: &Group<'_>,
    items: &[Item],
    mut result: TransactionResult,
    committed: &Result<Vec<&[u8]>, Stop>,
) -> Fate {
    match committed {
        Ok(overwritten) => {
            group.lower_versions(items, &mut result, overwritten);
            Fate::Answered(Ok(result))
        }
        Err(Stop::Unknown) if result.is_ok() => Fate::Answered(Err(Failure::Undecided)),
        Err(Stop::Unknown) if bugs::is_active(Bug::GroupRejectsAfterUnknownCommit) => Fate::Answered(Ok(result)),
        Err(_) if result.is_err() && bugs::is_active(Bug::GroupRejectsBeforeCommit) => Fate::Answered(Ok(result)),
        Err(Stop::Unknown) => Fate::Again(Failure::Contended),
        Err(Stop::Retry(why)) => Fate::Again(*why),
        Err(stop) => Fate::Alone(stop.failure()),
    }
}
