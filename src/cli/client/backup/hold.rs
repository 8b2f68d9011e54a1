//! Holds the transactions of all members while they make their backups, so that together these have each transaction
//! wholly or not at all (docs/internals/backups.md).

use std::time::Duration;

use serde_json::Value;

use crate::base::limits::BACKUP_HOLD_LEASE;
use crate::cli::StartError;
use crate::data_dir::backup::set::{BackupSet, MemberBackup};
use crate::http::Method;
use crate::node::messages::backup::HoldStep;
use crate::remote::client::{Client, Options, RequestKind};
use crate::rt::threaded::threads;

const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// The hold of the transactions of all members in `set`.
pub(super) struct Hold<'a> {
    pub options: &'a Options,
    pub set: &'a BackupSet,
}

impl Hold<'_> {
    /// Runs `work` while no transaction commits. After an error, one may have.
    pub(super) fn during<T>(&self, work: impl FnOnce() -> T) -> Result<T, StartError> {
        // If a lease lapses after failed renewals, the last step reports that.
        let renew = |member: &&MemberBackup| self.step(member, HoldStep::Renew).unwrap_or_default();
        threads::tick_during(&self.set.members, RENEWAL_INTERVAL, renew, || {
            let begun = self.on_all(HoldStep::Begin);
            let done = begun.and_then(|()| self.on_all(HoldStep::Abort)).map(|()| work());
            let confirmed = self.on_all(HoldStep::End);
            done.and_then(|done| confirmed.map(|()| done))
        })
    }

    fn on_all(&self, step: HoldStep) -> Result<(), StartError> {
        let results = threads::each(&self.set.members, |member| self.step(member, step), || ());
        results.into_iter().collect()
    }

    fn step(&self, member: &MemberBackup, step: HoldStep) -> Result<(), StartError> {
        let url = &member.url;
        let mut options = self.options.clone();
        // A member that hangs must not keep the transactions of the others waiting. Only aborting needs the disk.
        if step != HoldStep::Abort {
            options.timeout = options.timeout.min(BACKUP_HOLD_LEASE);
        }
        let target = format!("/backup/hold?name={}&step={}", member.backup, step.name());
        let answer: Value = Client::for_node(&options, url)?.json(Method::Post, &target, RequestKind::Read)?;
        // A member that is left out holds nothing, so it could commit.
        let heard = answer["heard"].as_array().into_iter().flatten();
        match heard.filter_map(Value::as_str).find(|name| self.set.missing.iter().any(|missing| missing == name)) {
            Some(name) => Err(StartError::new(
                format!("{name} was left out as down, but {url} has heard from it"),
                "kvstore status shows the state of the nodes",
            )),
            None => Ok(()),
        }
    }
}
