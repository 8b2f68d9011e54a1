//! Connects backups with the transactions that they hold.

use super::Coordinator;
use crate::node::admin::holds::Holds;
use crate::node::shared::backup_files::{BackupError, BackupName, BackupReply};
use crate::node::shared::mailbox::ReplyTo;
use crate::node::shared::mesh::{Failure, Reply};

impl Coordinator {
    pub(crate) fn backup_holds(&mut self) -> &mut Holds {
        &mut self.admin.backups.holds
    }

    /// True if this core holds its transactions for the backup `name`.
    pub(crate) fn is_held_for(&self, name: &BackupName) -> bool {
        self.admin.backups.holds.includes(name, self.shards.rt.now())
    }

    /// Aborts the pending transactions, and then sends `reply` or the failure.
    pub(super) fn abort_for_backup(&mut self, reply_to: ReplyTo, reply: BackupReply) {
        self.transactions.abort_pending(&self.shards, move |coordinator, aborted| {
            let text = |why| format!("pending transactions cannot be aborted, because {why}");
            let result = match aborted {
                Ok(()) => Ok(reply),
                Err(Failure::Full(_)) => Err(BackupError::Full(text("a disk is full"))),
                Err(_) => Err(BackupError::Failed(text("too few replicas of their records serve"))),
            };
            coordinator.reply(reply_to, Reply::Backup(Box::new(result)));
        });
    }
}
