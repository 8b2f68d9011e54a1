//! Tells the nodes the state of a download, and removes the backups that failed downloads have left on them
//! (docs/internals/backups.md).
//!
//! No failure in here fails a backup.

use std::time::Duration;

use super::{list, remove, when_free};
use crate::base::limits::BACKUP_DOWNLOAD_LEASE;
use crate::cli::StartError;
use crate::data_dir::backup::set::{BackupSet, MemberBackup};
use crate::http::Method;
use crate::node::messages::backup::DownloadState;
use crate::remote::Request;
use crate::remote::client::{Client, Options, RequestKind};
use crate::rt::threaded::threads;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Which leftovers to remove from a node.
#[derive(Clone, Copy)]
pub(super) enum Leftovers {
    All,
    /// The newest stays, because a failing cluster may have no other copy.
    AllButNewest,
    /// The oldest stays, because the newest is damaged.
    AllButOldest,
}

/// Reports the state of one run to all members in `set`.
pub(super) struct Reporter<'a> {
    pub options: &'a Options,
    pub set: &'a BackupSet,
}

impl Reporter<'_> {
    /// Removes `leftovers` and runs `work`. Meanwhile no other run takes this run's backups for leftovers.
    pub(super) fn during<T>(&self, leftovers: Leftovers, work: impl FnOnce() -> T) -> T {
        let members = self.report_to_all(DownloadState::Running);
        let renew = |member: &&MemberBackup| self.report(member, DownloadState::Running).unwrap_or_default();
        // A member that has missed the first report gets the later ones too.
        threads::tick_during(&self.set.members, REPORT_INTERVAL, renew, || {
            self.remove_from_all(&members, leftovers);
            work()
        })
    }

    /// Reports how the run has ended, and removes `leftovers`.
    pub(super) fn end(&self, state: DownloadState, leftovers: Leftovers) {
        self.remove_from_all(&self.report_to_all(state), leftovers);
    }

    /// Tells a member that its backup is damaged, so that it finds and repairs the damage before the next run.
    pub(super) fn report_damage(&self, member: &MemberBackup) {
        self.report(member, DownloadState::Damaged).unwrap_or_default();
    }

    /// Returns the members that have taken the report.
    fn report_to_all(&self, state: DownloadState) -> Vec<&MemberBackup> {
        let report = |member| self.report(member, state).ok().map(|()| member);
        threads::each(&self.set.members, report, || ()).into_iter().flatten().collect()
    }

    fn report(&self, member: &MemberBackup, state: DownloadState) -> Result<(), StartError> {
        let timeout = self.options.timeout.min(BACKUP_DOWNLOAD_LEASE);
        let mut node = Client::for_node(&Options { timeout, ..self.options.clone() }, &member.url)?;
        let target = format!("/backup/download?name={}&state={}", member.backup, state.name());
        node.call(Request::new(Method::Post, target), RequestKind::Write)?;
        Ok(())
    }

    fn remove_from_all(&self, members: &[&MemberBackup], leftovers: Leftovers) {
        threads::each(members, |member| self.remove_from(member, leftovers).unwrap_or_default(), || ());
    }

    fn remove_from(&self, member: &MemberBackup, leftovers: Leftovers) -> Result<(), StartError> {
        let mut node = Client::for_node(self.options, &member.url)?;
        let mut backups = list(&mut node)?;
        backups.retain(|backup| backup.leftover);
        backups.sort_by_key(|backup| backup.began_ms);
        let kept = match leftovers {
            Leftovers::All => None,
            Leftovers::AllButNewest => backups.last(),
            Leftovers::AllButOldest => backups.first(),
        };
        for backup in backups.iter().filter(|backup| kept.is_none_or(|kept| kept.name != backup.name)) {
            // Another run may have removed it, or a node may have been started on it.
            when_free(&mut node, &backup.name, remove).unwrap_or_default();
        }
        Ok(())
    }
}
