//! The Paxos acceptor of a shard: it makes durable promises, and reports its newest version and the promises that
//! preempt a read or a write.

use super::promises::Promises;
use crate::base::record::{Entry, Row};
use crate::base::version::Version;
use crate::store::compaction::job::JobError;
use crate::store::format::edit::{Edit, OpenPromises};
use crate::store::{Store, WriteRejected};

impl Store {
    fn with_promises<R>(&self, with: impl FnOnce(&mut Promises) -> R) -> R {
        with(&mut self.state.borrow().promises.borrow_mut())
    }

    /// Returns an upper bound on the versions of all rows and the ballots of all promises in this shard.
    #[must_use]
    pub fn newest_version(&self) -> Version {
        self.state
            .borrow()
            .max_version()
            .max(self.with_promises(|it| it.highest()))
    }

    /// Promises that no row of this key with a version below `ballot` counts on this replica any more. The promise
    /// takes effect at once. `ticket` is completed as for a write when the promise and all earlier writes are durable.
    pub fn promise(&self, key: &[u8], ballot: Version, ticket: u64) -> Result<(), WriteRejected> {
        if !self.with_promises(|it| it.has_capacity_for(key)) {
            return Err(WriteRejected::Busy);
        }
        let entry = Entry::promise(ballot);
        self.write(&[Row { key, entry }], ticket)?;
        self.with_promises(|it| it.record(key, entry.version));
        Ok(())
    }

    /// Returns the highest ballot that may have been promised above any of these rows, which are being written now.
    #[must_use]
    pub fn promised_against(&self, rows: &[Row<'_>]) -> Option<Version> {
        self.with_promises(|it| {
            rows.iter()
                .filter_map(|row| it.preempting_ballot(row.key, row.entry.version))
                .max()
        })
    }

    /// Returns the ballot that is promised above `newest`, the version of the key's newest row, which has just been
    /// read.
    #[must_use]
    pub fn promised_above(&self, key: &[u8], newest: Version) -> Option<Version> {
        self.with_promises(|it| it.open_ballot_above(key, newest))
    }

    /// Returns true if this shard may ever have made a promise.
    #[must_use]
    pub fn has_promised(&self) -> bool {
        self.with_promises(|it| it.highest()) > Version::ZERO
    }

    /// Returns the keys whose promises have stayed open since the previous call. It should be called every few seconds.
    #[must_use]
    pub fn sweep_promises(&self) -> Vec<Box<[u8]>> {
        self.with_promises(Promises::sweep)
    }

    /// Returns the keys whose promised ballot may be above their stored row, each with that ballot.
    #[must_use]
    pub fn promises_open(&self) -> Vec<(Box<[u8]>, Version)> {
        self.with_promises(|it| it.list_open())
    }

    /// Returns the open promises, which the manifest must list before WAL segments are released. Returns `None` if the
    /// manifest does not have the format with row metadata.
    pub(in crate::store) fn promises_for_manifest(&self) -> Option<OpenPromises> {
        self.has_row_meta
            .get()
            .then(|| self.with_promises(|it| it.list_open()))
    }

    /// Upgrades the manifest to the format that allows row metadata. This must happen before the first such row enters
    /// the WAL, because an older version of the program would return the metadata as part of the value. Returns true if
    /// the manifest has that format now.
    pub(in crate::store) async fn enable_row_meta(&self) -> bool {
        if !self.has_row_meta.get() {
            let edit = Edit {
                promises: Some(Vec::new()),
                ..self.empty_edit()
            };
            match self.commit_edit(edit).await {
                Ok(()) => self.has_row_meta.set(true),
                Err(JobError::Manifest(why)) => self.fail(&why),
                Err(_) => {}
            }
        }
        self.has_row_meta.get()
    }
}
