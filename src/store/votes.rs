//! What a shard does for the order of writes to one key: it tells its newest version, and makes promises.

use super::background::JobError;
use super::format::edit::{Edit, OpenPromises};
use super::promises::Promises;
use super::{Refused, Store};
use crate::base::record::{Entry, Row};
use crate::base::version::Version;

impl Store {
    fn promises<R>(&self, with: impl FnOnce(&mut Promises) -> R) -> R {
        with(&mut self.state.borrow().promises.borrow_mut())
    }

    /// No row and no promise here is above this version.
    #[must_use]
    pub fn newest_version(&self) -> Version {
        self.state
            .borrow()
            .max_version()
            .max(self.promises(|it| it.highest()))
    }

    /// Promises that no row of this key below `ballot` counts here any more. That holds at once; when it is durable,
    /// and all that was written before, `ticket` is completed as for a write.
    pub fn promise(&self, key: &[u8], ballot: Version, ticket: u64) -> Result<(), Refused> {
        if !self.promises(|it| it.has_room_for(key)) {
            return Err(Refused::Busy);
        }
        let entry = Entry::promise(ballot);
        self.write(&[Row { key, entry }], ticket)?;
        self.promises(|it| it.make(key, entry.version));
        Ok(())
    }

    /// What may have been promised above any of these rows, which arrive now.
    #[must_use]
    pub fn promised_against(&self, rows: &[Row<'_>]) -> Option<Version> {
        self.promises(|it| {
            rows.iter()
                .filter_map(|row| it.against(row.key, row.entry.version))
                .max()
        })
    }

    /// What is promised above the newest row of a key, which has just been read.
    #[must_use]
    pub fn promised_above(&self, key: &[u8], newest: Version) -> Option<Version> {
        self.promises(|it| it.above(key, newest))
    }

    /// Whether anything may ever have been promised here.
    #[must_use]
    pub fn has_promised(&self) -> bool {
        self.promises(|it| it.highest()) > Version::ZERO
    }

    /// To be called every few seconds. Returns keys for which no row has followed a promise since the call before.
    #[must_use]
    pub fn sweep_promises(&self) -> Vec<Box<[u8]>> {
        self.promises(Promises::sweep)
    }

    /// The keys for which more may have been promised than is here, each with its ballot.
    #[must_use]
    pub fn promises_open(&self) -> Vec<(Box<[u8]>, Version)> {
        self.promises(|it| it.listed())
    }

    /// What the manifest must list before the log is let go.
    pub(super) fn open_promises(&self) -> Option<OpenPromises> {
        self.has_fields
            .get()
            .then(|| self.promises(|it| it.listed()))
    }

    /// Gives the manifest the format of shards with fields, before the first of them enters the log: an earlier
    /// program would show them as part of the value. Returns whether it has that format now.
    pub(super) async fn admit_fields(&self) -> bool {
        if !self.has_fields.get() {
            let edit = Edit {
                promises: Some(Vec::new()),
                ..self.empty_edit()
            };
            match self.commit_edit(edit).await {
                Ok(()) => self.has_fields.set(true),
                Err(JobError::Manifest(why)) => self.fail(&why),
                Err(_) => {}
            }
        }
        self.has_fields.get()
    }
}
