//! Pure. The record of a transaction: a row under a reserved key, whose state decides the outcome.
//!
//! ```text
//! key     = ff, record number u64 big-endian
//! value   = state u8, transaction id, (key, new row)*     each with its length as a varint
//! state   = 0 pending | 1 aborted | 2 committed
//! new row = a stored value with row metadata, whose `first` is the new version; empty if the key keeps its value
//! ```
//!
//! The record of a group ends with an entry under the record's own key. Its row has the group's lowest version, and as
//! its value the replaced writes, again as `(key, new row)*`. That key never has an intent, so nothing is applied
//! there. If a key appeared twice instead, both its entries would be applied, and the earlier write could win.

use crate::base::codec::{Cursor, put_prefixed};
use crate::base::limits::RENEWAL_BYTES_MAX;
use crate::base::record::{Entry, OwnedEntry, RESERVED_KEY_BYTE, State, is_receipt_key};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::version::Version;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordState {
    Pending = 0,
    Aborted = 1,
    Committed = 2,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub id: TransactionId,
    pub state: RecordState,
    pub locks: Vec<Lock<'a>>,
    /// Present if several transactions have committed together, each with its own version. It has the writes that
    /// later ones of them have replaced, those of each key in their order.
    pub replaced: Option<Vec<Lock<'a>>>,
}

/// A key on which a transaction puts an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lock<'a> {
    pub key: &'a [u8],
    /// The row that replaces the intent, if the transaction has committed and writes this key.
    pub new_row: Option<Entry<'a>>,
}

/// Returns the key of the record with this number.
pub(crate) fn record_key(number: u64) -> [u8; 9] {
    let mut key = [RESERVED_KEY_BYTE; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

/// True unless a full disk is to accept this committed record. That is so if its values are only receipts, and those
/// that could be renewals. If they are not, a full disk has refused their locks.
pub(crate) fn has_values(record: &OwnedEntry) -> bool {
    let has_value = |lock: &Lock<'_>| match lock.new_row.filter(|_| !is_receipt_key(lock.key)).map(|row| row.metadata())
    {
        Some((meta, State::Live { value, .. })) => meta.expiry_ms.is_none() || value.len() > RENEWAL_BYTES_MAX,
        _ => false,
    };
    Record::of_row(record.as_entry()).is_none_or(|record| record.entries().any(has_value))
}

fn read_locks(mut cursor: Cursor<'_>) -> Option<Vec<Lock<'_>>> {
    let mut locks = Vec::new();
    while !cursor.is_empty() {
        let key = cursor.prefixed().ok()?;
        let value = cursor.prefixed().ok()?;
        let new_row = (!value.is_empty())
            .then_some(Entry { version: Version::ZERO.with_meta(true), state: State::Live { value, text: false } });
        locks.push(Lock { key, new_row });
    }
    Some(locks)
}

fn put_locks(bytes: &mut Vec<u8>, locks: &[Lock<'_>]) {
    for Lock { key, new_row } in locks {
        put_prefixed(bytes, key);
        put_prefixed(bytes, new_row.and_then(|row| row.value()).unwrap_or_default());
    }
}

impl<'a> Record<'a> {
    /// Returns a record that is not that of a committed group.
    pub(crate) fn new(id: TransactionId, state: RecordState, locks: Vec<Lock<'a>>) -> Record<'a> {
        Record { id, state, locks, replaced: None }
    }

    /// Decodes the row of a record key. Returns `None` if it holds no record.
    pub(crate) fn of_row(row: Entry<'a>) -> Option<Record<'a>> {
        let State::Live { value, .. } = row.metadata().1 else {
            return None;
        };
        let mut cursor = Cursor::new(value);
        let state = match cursor.u8().ok()? {
            0 => RecordState::Pending,
            1 => RecordState::Aborted,
            2 => RecordState::Committed,
            _ => return None,
        };
        let id = TransactionId::read(&mut cursor).ok()?;
        let mut locks = read_locks(cursor)?;
        let replaced = match locks.pop_if(|last| last.key == record_key(id.record)) {
            Some(last) => Some(read_locks(Cursor::new(last.new_row?.client_view(0).0.value()?))?),
            None => None,
        };
        Some(Record { id, state, locks, replaced })
    }

    /// Like [`Record::of_row`], but also returns `None` if another transaction has reused the key. Either way, the
    /// record of `id` has been released.
    pub(crate) fn of(id: TransactionId, row: Option<&'a OwnedEntry>) -> Option<Record<'a>> {
        Record::of_row(row?.as_entry()).filter(|record| record.id == id)
    }

    /// Encodes the record as a row that has no version yet.
    pub(crate) fn to_row(&self) -> OwnedEntry {
        let mut bytes = vec![self.state as u8];
        self.id.put(&mut bytes);
        put_locks(&mut bytes, &self.locks);
        if let Some(replaced) = &self.replaced {
            let row = self.row_of_replaced(replaced);
            put_locks(&mut bytes, &[Lock { key: &record_key(self.id.record), new_row: Some(row.as_entry()) }]);
        }
        // A committed record may be longer than a client's value, which messages allow only for rows with metadata.
        let lineage = (self.state == RecordState::Committed).then(Lineage::default);
        let value = &bytes[..];
        let text = false;
        Metadata { lineage, ..Metadata::default() }.wrap(Version::ZERO, State::Live { value, text })
    }

    /// Returns the row of the group's last entry, which has its lowest version and its replaced writes.
    fn row_of_replaced(&self, replaced: &[Lock<'_>]) -> OwnedEntry {
        let mut value = Vec::new();
        put_locks(&mut value, replaced);
        let versions = self.entries().filter_map(|lock| Some(lock.new_row?.visible_version()));
        let lineage = Some(Lineage { first: versions.min().unwrap_or_default(), base: Version::ZERO });
        Metadata { lineage, ..Metadata::default() }.wrap(Version::ZERO, State::Live { value: &value, text: false })
    }

    /// Like [`Record::to_row`], but with the lineage of a row that is written again, which a full disk accepts.
    pub(crate) fn to_row_for_full_disk(&self) -> OwnedEntry {
        let meta = Metadata { lineage: Some(Lineage::default()), ..Metadata::default() };
        meta.wrap(Version::ZERO, self.to_row().as_entry().metadata().1)
    }

    /// Returns the row that replaces this transaction's intent on `key`, or `None` if the key keeps its value.
    pub(crate) fn new_row(&self, key: &[u8]) -> Option<Entry<'a>> {
        self.locks.iter().find(|lock| lock.key == key)?.new_row
    }

    /// Returns the last row that the record gives `key` up to the time `at`.
    pub(crate) fn new_row_at(&self, key: &[u8], at: Version) -> Option<Entry<'a>> {
        let rows = self.entries().filter(|lock| lock.key == key).filter_map(|lock| lock.new_row);
        rows.filter(|row| row.visible_version() <= at).last()
    }

    /// Removes all entries of the keys that are not wanted.
    pub(crate) fn retain_keys(&mut self, is_wanted: impl Fn(&[u8]) -> bool) {
        for locks in self.replaced.iter_mut().chain([&mut self.locks]) {
            locks.retain(|lock| is_wanted(lock.key));
        }
    }

    /// Returns the replaced writes, and then the locks.
    fn entries(&self) -> impl Iterator<Item = &Lock<'a>> {
        self.replaced.iter().flatten().chain(&self.locks)
    }
}
