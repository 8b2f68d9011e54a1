//! The Paxos acceptor of a shard: it makes durable promises, and reports those that preempt a read or a write.

use std::cell::{RefCell, RefMut};

use super::promises::Promises;
use crate::base::bugs::{self, Bug};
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

    /// True if a fast round may replace the row with the version `over` under `ballot`. The key has nothing above that
    /// row then, not even in the queue of the log. In any doubt, the result is false.
    pub(crate) fn allows_fast_round(&self, store: &Store, key: &[u8], over: Version, ballot: Version) -> bool {
        let newest = store.version_with_queued_rows(key).filter(|newest| *newest <= over && over < ballot);
        newest.is_some_and(|newest| self.promises.borrow().allows_fast_round(key, newest, ballot))
    }

    /// Promises the ballot of a row that has just been queued. That row makes the promise durable.
    pub(crate) fn promise_with_row(&self, key: &[u8], ballot: Version) {
        if !bugs::is_active(Bug::PeerMakesNoPromise) {
            self.promises().record(key, ballot);
        }
    }

    /// Like [`Acceptor::promise`], for a fast round of this node. Other ballots are refused until that round has ended.
    pub(crate) fn begin_own_round(
        &self,
        store: &Store,
        key: &[u8],
        ballot: Version,
        ticket: u64,
    ) -> Result<(), WriteRejected> {
        // The promise of an earlier round is replaced, and could not be restored by a withdrawal.
        if self.promises().is_open(key) {
            return Err(WriteRejected::Busy);
        }
        self.promise(store, key, ballot, ticket)?;
        self.promises().begin_own_round(key, ballot, store.rt.now());
        Ok(())
    }

    /// Returns the ballot of the own fast round for whose sake an ordinary prepare is refused, if there is one.
    pub(crate) fn refusing_round(&self, store: &Store, key: &[u8], is_own_prepare: bool) -> Option<Version> {
        self.promises().refusing_round(key, is_own_prepare, store.rt.now())
    }

    /// Lets this node's ordinary rounds settle its fast round. Those of other members are still refused.
    pub(crate) fn doubt_own_round(&self, key: &[u8], ballot: Version) {
        self.promises().doubt_own_round(key, ballot);
    }

    pub(crate) fn end_own_round(&self, key: &[u8], ballot: Version) {
        self.promises().end_own_round(key, ballot);
    }

    /// Ends an own round whose row no replica has or will get, and drops its promise, which protects nothing.
    pub(crate) fn withdraw_own_round(&self, key: &[u8], ballot: Version) {
        self.promises().withdraw_own_round(key, ballot);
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
