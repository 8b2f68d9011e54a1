//! The operations that have several steps, or write their response in pieces. A connection passes them their outcomes,
//! and advances the one that is its first request.

use super::backup::BackupResponse;
use super::call::{Call, Progress};
use super::mget::MultiGet;
use super::past::PastRead;
use super::prefix_delete::PrefixDeletion;
use super::scan::ScanResponse;
use super::shrink::ShrinkingWrite;
use super::tfstate::StateChange;
use super::transaction::PendingTransaction;
use super::watch::WatchResponse;
use crate::base::record::{Entry, OwnedEntry};
use crate::base::time::Instant;
use crate::node::api::conn::context::Context;
use crate::node::api::conn::read_hold::ReadHold;
use crate::node::messages::outcome::Outcome;
use crate::node::shared::failure::Failure;

pub(in crate::node::api) enum Operation {
    Scan(ScanResponse),
    MultiGet(MultiGet),
    Past(PastRead),
    PrefixDeletion(PrefixDeletion),
    Transaction(PendingTransaction),
    Terraform(StateChange),
    Shrinking(ShrinkingWrite),
    Backup(BackupResponse),
    Watch(WatchResponse),
}

/// An operation in progress. It counts as a read of its connection until its response is complete.
pub(crate) struct Running {
    operation: Operation,
    /// The outcome of the current step, from its arrival until the operation advances.
    outcome: Option<Outcome>,
}

impl Running {
    pub(in crate::node::api) fn new(operation: Operation) -> Running {
        Running { operation, outcome: None }
    }

    /// Takes an outcome that has arrived. `part` is the index of the key in a multi-get.
    pub(in crate::node::api) fn on_outcome(&mut self, part: u32, outcome: Outcome) {
        match (&mut self.operation, outcome) {
            (Operation::MultiGet(mget), Outcome::Found(found)) => {
                mget.on_read(part, Ok(found.as_ref().map(OwnedEntry::as_entry)));
            }
            (Operation::MultiGet(mget), Outcome::Failed(failure)) => mget.on_read(part, Err(failure)),
            (_, outcome) => self.outcome = Some(outcome),
        }
    }

    /// Like [`Running::on_outcome`], for a read whose entry is borrowed.
    #[inline]
    pub(in crate::node::api) fn on_entry(&mut self, part: u32, entry: Option<Entry<'_>>) {
        match &mut self.operation {
            Operation::MultiGet(mget) => mget.on_read(part, Ok(entry)),
            _ => self.outcome = Some(Outcome::Found(entry.map(|entry| entry.to_owned()))),
        }
    }

    /// Runs the steps that are possible now, and appends what is ready of the response to the out buffer. The request
    /// must be the first of its connection.
    pub(in crate::node::api) fn advance(
        &mut self,
        context: &mut Context<'_>,
        call: Call,
        read_hold: &mut ReadHold,
    ) -> Progress {
        let progress = match (&mut self.operation, self.outcome.take()) {
            (Operation::Scan(scan), _) => Ok(scan.advance(context, call)),
            (Operation::MultiGet(mget), _) => Ok(mget.advance(context, call, read_hold)),
            (Operation::Past(read), outcome) => Ok(read.advance(context, call, outcome)),
            (Operation::Watch(watch), outcome) => Ok(watch.advance(context, call, read_hold, outcome)),
            (Operation::PrefixDeletion(deletion), outcome) => deletion.advance(context, call, outcome),
            (Operation::Shrinking(write), outcome) => write.advance(context, call, outcome),
            // The others have nothing to do until an outcome arrives.
            (_, None) => Ok(Progress::Waiting),
            (Operation::Transaction(transaction), Some(outcome)) => Ok(transaction.finish(context, call, &outcome)),
            (Operation::Terraform(change), Some(outcome)) => change.advance(context, call, outcome),
            (Operation::Backup(backup), Some(outcome)) => backup.advance(context, call, outcome),
        };
        progress.unwrap_or_else(|error| {
            context.encoder.error(context.out, call.options, &error);
            Progress::Done
        })
    }

    /// Lets the operation fail instead of beginning further work, because its client has left during an overload.
    pub(in crate::node::api) fn cancel(&mut self, context: &mut Context<'_>) {
        if let Some(ticket) = self.scan_ticket() {
            context.coordinator.scans.cancel(context.core, ticket);
        } else if let Some(transaction) = self.transaction() {
            transaction.cancel();
        } else if let Operation::MultiGet(mget) = &mut self.operation
            && mget.has_unread()
        {
            mget.fail(Failure::Busy.into());
        }
    }

    /// Ends the scan or the watch of an operation whose connection closes.
    pub(in crate::node::api) fn abandon(&self, context: &mut Context<'_>) {
        if let Some(ticket) = self.scan_ticket() {
            context.coordinator.scans.end(context.core, ticket);
        } else if let Operation::Watch(watch) = &self.operation {
            watch.end(context);
        }
    }

    fn scan_ticket(&self) -> Option<u64> {
        match &self.operation {
            Operation::Scan(scan) => Some(scan.ticket),
            Operation::Past(read) => read.scan.as_ref().map(|scan| scan.ticket),
            Operation::PrefixDeletion(deletion) => deletion.scan_ticket(),
            _ => None,
        }
    }

    fn transaction(&self) -> Option<&PendingTransaction> {
        match &self.operation {
            Operation::Transaction(transaction) => Some(transaction),
            Operation::Terraform(change) => Some(&change.transaction),
            _ => None,
        }
    }

    /// Returns when the write in progress began, if its latency is recorded.
    pub(in crate::node::api) fn writes_since(&self) -> Option<Instant> {
        self.transaction()?.writes_since
    }

    /// Returns the size of the response data that the operation holds.
    #[inline]
    pub(in crate::node::api) fn bytes(&self) -> usize {
        match &self.operation {
            Operation::MultiGet(mget) => mget.memory_bytes(),
            Operation::Transaction(_) => self.outcome.as_ref().map_or(0, Outcome::value_bytes),
            _ => 0,
        }
    }

    /// Returns the number of keys for which the operation waits. Each may bring a value, like a request of its own.
    #[inline]
    pub(in crate::node::api) fn waiting_keys(&self) -> u16 {
        if let Operation::MultiGet(mget) = &self.operation { mget.waiting } else { 0 }
    }

    /// Returns the number of outcomes until which the operation counts for overload control if its connection closes.
    pub(in crate::node::api) fn awaited_outcomes(&self) -> u16 {
        match self.operation {
            Operation::Transaction(_) => u16::from(self.outcome.is_none()),
            _ => self.waiting_keys(),
        }
    }

    /// Returns true if the operation also counts as a write, so that nothing else of its connection runs beside it.
    pub(in crate::node::api) fn is_exclusive(&self) -> bool {
        self.transaction().is_some() || matches!(self.operation, Operation::PrefixDeletion(_) | Operation::Shrinking(_))
    }

    /// Returns true if no request may follow yet, because the operation has further reads to start.
    pub(in crate::node::api) fn must_stay_last(&self) -> bool {
        matches!(&self.operation, Operation::MultiGet(mget) if mget.has_unread())
    }

    /// Returns true if the operation ends early when its client disconnects.
    pub(in crate::node::api) fn ends_with_client(&self) -> bool {
        matches!(self.operation, Operation::Watch(_) | Operation::PrefixDeletion(_))
    }

    /// Returns true if the operation concerns keys and will end by itself, so that a leaving node waits for it.
    pub(in crate::node::api) fn delays_drain(&self) -> bool {
        match &self.operation {
            Operation::Backup(_) => false,
            Operation::Watch(watch) => watch.is_long_poll(),
            _ => true,
        }
    }

    /// Returns true if the operation goes on to further keys without checking its token again. A watch does check it.
    pub(in crate::node::api) fn has_unstarted_work(&self) -> bool {
        match &self.operation {
            Operation::Scan(_) | Operation::Past(_) | Operation::PrefixDeletion(_) | Operation::Backup(_) => true,
            Operation::MultiGet(mget) => mget.has_unread(),
            Operation::Transaction(_) | Operation::Terraform(_) | Operation::Shrinking(_) | Operation::Watch(_) => {
                false
            }
        }
    }

    /// Returns true once the first piece of a backup has been written.
    pub(in crate::node::api) fn is_download(&self) -> bool {
        matches!(&self.operation, Operation::Backup(backup) if backup.stream.is_some())
    }
}
