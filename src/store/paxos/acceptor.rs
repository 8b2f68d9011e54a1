//! The Paxos acceptor of a shard: it makes durable promises, and reports those that preempt a read or a write.

use std::cell::{RefCell, RefMut};

use super::promises::Promises;
use crate::base::record::{Entry, Row};
use crate::base::version::Version;
use crate::store::format::edit::OpenPromises;
use crate::store::format::row_format::RowFormat;
use crate::store::{Store, WriteRejected};

/// The Paxos acceptor of one shard. It borrows the store to make a promise durable.
pub(crate) struct Acceptor {
    promises: RefCell<Promises>,
}

impl Acceptor {
    pub(in crate::store) fn new(recovered: Promises) -> Acceptor {
        Acceptor { promises: RefCell::new(recovered) }
    }

    pub(in crate::store) fn promises(&self) -> RefMut<'_, Promises> {
        self.promises.borrow_mut()
    }

    /// Returns an upper bound on the ballots of all promises.
    pub(in crate::store) fn highest_ballot(&self) -> Version {
        self.promises.borrow().highest()
    }

    /// Returns an upper bound on the ballots that were ever promised for `key`.
    pub(in crate::store) fn highest_ballot_of(&self, key: &[u8]) -> Version {
        self.promises.borrow().max_promised(key)
    }

    /// Promises that no row of this key with a version below `ballot` counts on this replica any more. The promise
    /// takes effect at once. `ticket` is completed as for a write when the promise and all earlier writes are durable.
    pub(crate) fn promise(&self, store: &Store, key: &[u8], ballot: Version, ticket: u64) -> Result<(), WriteRejected> {
        if !self.promises().has_capacity_for(key) {
            return Err(WriteRejected::Busy);
        }
        let entry = Entry::promise(ballot);
        store.write(&[Row { key, entry }], ticket)?;
        self.promises().record(key, entry.version);
        Ok(())
    }

    /// Returns the highest ballot that may have been promised above any of these rows, which are being written now.
    #[inline]
    pub(crate) fn promised_against(&self, rows: &[Row<'_>]) -> Option<Version> {
        let promises = self.promises.borrow();
        rows.iter().filter_map(|row| promises.preempting_ballot(row.key, row.entry.version)).max()
    }

    /// Returns the ballot that is promised above `newest`, the version of the key's newest row, which has just been
    /// read.
    #[inline]
    pub(crate) fn promised_above(&self, key: &[u8], newest: Version) -> Option<Version> {
        self.promises().open_ballot_above(key, newest)
    }

    /// Makes later promises for `key` fail if their ballot is below `fence`.
    pub(crate) fn raise_fence(&self, key: &[u8], fence: Version) {
        self.promises().raise_fence(key, fence);
    }

    /// Returns the ballot fence of `key`, if that is above `ballot`.
    pub(crate) fn fence_above(&self, key: &[u8], ballot: Version) -> Option<Version> {
        self.promises.borrow().fence_above(key, ballot)
    }

    /// Returns true if this shard may ever have made a promise.
    pub(crate) fn has_promised(&self) -> bool {
        self.highest_ballot() > Version::ZERO
    }

    /// Returns the keys whose promises have stayed open since the previous call. It should be called every few seconds.
    pub(crate) fn sweep_promises(&self) -> Vec<Box<[u8]>> {
        self.promises().sweep()
    }

    /// Returns the keys whose promised ballot may be above their stored row, each with that ballot.
    pub(crate) fn open_promises(&self) -> OpenPromises {
        self.promises().list_open()
    }

    /// Returns the open promises, which the manifest must list before WAL segments are released. Returns `None` if the
    /// manifest does not have the format with row metadata.
    pub(in crate::store) fn promises_for_manifest(&self, store: &Store) -> Option<OpenPromises> {
        (store.row_format.get() > RowFormat::Plain).then(|| self.open_promises())
    }
}
