//! What an attempt does differently if it writes a receipt.
//!
//! The receipt stores the versions of the answer before the commit. They cannot be lowered afterwards, as other answers
//! are if a plain write replaces an intent. So every such write must lie above them.

use super::{Attempt, CONFLICT, Stop, evaluate_at};
use crate::base::bugs::{self, Bug};
use crate::base::condition::proposal::{Command, Needed, Output, TransactionStep};
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;
use crate::cluster::transaction::items::{Evaluated, evaluate};

impl Attempt<'_> {
    /// True if the write of one key can have the ballot of its lock as its version, like a compare-and-set. That saves
    /// raising the lock.
    pub(super) fn keeps_ballot(&self, evaluated: &[Evaluated]) -> bool {
        let [_, write] = evaluated else {
            return false;
        };
        let ballot = write.stored_version;
        // A read of the past ignores an intent before the start of its attempt, and waits only briefly for a fast lock.
        let suits_history = ballot.wall_ms() >= self.id.started_ms && ballot.reserved_for_commit().is_none();
        self.transaction.has_receipts() && suits_history
    }

    /// Stores the intents of those `locks` that write again above the commit version, if there is a receipt.
    pub(super) async fn raise_locks(&self, locks: impl Iterator<Item = usize>, version: Version) -> Result<(), Stop> {
        if !self.transaction.has_receipts() || bugs::is_active(Bug::LocksNotRaised) {
            return Ok(());
        }
        let registers = self.registers;
        let items = &self.transaction.items;
        let is_raised = |at: &usize| items[*at].write.is_some() && !items[*at].is_receipt();
        let raised: Vec<usize> = locks.filter(is_raised).collect();
        let raise = |at: &usize| {
            registers.propose(
                &items[*at].key,
                Command::Step(TransactionStep::Raise(version), self.id),
                Needed::Majority,
            )
        };
        for (_, operation) in self.transaction.sizes.waves(registers, &raised, |at| &items[*at].key, raise).flatten() {
            if operation.verdict().await?.result == Ok(Output::OVERWRITTEN) {
                return Err(CONFLICT);
            }
        }
        Ok(())
    }

    /// Ends the attempt without any lock, if the local `rows` reject an item and a majority agrees. Repeated requests
    /// and false conditions thus cost about as much as a read.
    pub(super) async fn reject_by_read(&self, rows: &[Option<OwnedEntry>]) -> Result<(), Stop> {
        let items = &self.transaction.items;
        let from_ms = self.transaction.now_ms(self.registers);
        let is_rejected =
            |at: &usize| evaluate(&items[*at], &CurrentRow::of(rows[*at].as_ref(), from_ms), from_ms).is_err();
        let Some(at) = (0..items.len()).find(is_rejected).filter(|_| self.transaction.has_receipts()) else {
            return Ok(());
        };
        let row = self.registers.read_directly(&items[at].key, Command::Read).await?;
        let moment = self.moment_since(from_ms);
        evaluate_at(at, &items[at], &CurrentRow::of(row.as_ref(), moment.to_ms), moment).map(drop)
    }
}
