//! Pure. Evaluates the transactions of a group one after the other, each on the rows that those before it have left.

use std::collections::BTreeMap;

use super::expiry::{Moment, RecentExpiry};
use super::items::{Evaluated, describe_rejected, evaluate, fill_receipt, read_result};
use crate::base::bugs::{self, Bug};
use crate::base::condition::record::{Lock, Record, RecordState};
use crate::base::condition::transaction::{Declined, Item, ItemResult, TransactionResult};
use crate::base::limits::{GROUP_ITEMS_MAX, GROUP_KEYS_MAX, GROUP_VALUE_BYTES_MAX, TRANSACTION_REJECTION_BYTES_MAX};
use crate::base::record::OwnedEntry;
use crate::base::row_meta::TransactionId;
use crate::base::version::Version;
use crate::cluster::cas::current_row::CurrentRow;

/// The state of a group's keys between the turns of its transactions.
pub(crate) struct Group<'a> {
    /// The keys that have passed validation.
    keys: BTreeMap<&'a [u8], KeyState>,
    moment: Moment,
    accepted: usize,
}

struct KeyState {
    validated: Option<OwnedEntry>,
    /// The new rows of the accepted transactions, in their order.
    writes: Vec<OwnedEntry>,
}

/// True if a transaction with these items may join a group.
pub(crate) fn may_merge(items: &[Item]) -> bool {
    let mut writes = items.iter().filter_map(|item| item.write.as_ref()).peekable();
    client_items(items).count() <= GROUP_KEYS_MAX
        && writes.peek().is_some()
        && writes.all(|write| is_small(&write.change))
}

/// Returns the items that count towards the limits of a group. Receipts do not, because they are small.
fn client_items(items: &[Item]) -> impl Iterator<Item = &Item> {
    items.iter().filter(|item| !item.is_receipt())
}

/// True if a group may hold this row in memory.
pub(crate) fn is_small(row: &OwnedEntry) -> bool {
    row.as_entry().client_view(0).0.value().is_none_or(|value| value.len() <= GROUP_VALUE_BYTES_MAX)
}

/// Returns how many of the first `transactions` fit into one group, and what that has to lock and read: one item for
/// each key, which has no condition, and writes if any of them does.
pub(crate) fn pack<'a>(transactions: impl Iterator<Item = &'a [Item]>) -> (usize, Vec<Item>) {
    let mut by_key: BTreeMap<&[u8], &Item> = BTreeMap::new();
    let mut key_count = 0;
    let mut item_count = 0;
    let mut count = 0;
    for items in transactions {
        key_count += client_items(items).filter(|item| !by_key.contains_key(&*item.key)).count();
        item_count += client_items(items).count();
        if key_count > GROUP_KEYS_MAX || item_count > GROUP_ITEMS_MAX {
            break;
        }
        for item in items {
            let chosen = by_key.entry(&item.key).or_insert(item);
            if chosen.write.is_none() || item.adds_data() {
                *chosen = item;
            }
        }
        count += 1;
    }
    (count, by_key.into_values().map(Item::without_condition).collect())
}

impl<'a> Group<'a> {
    /// Begins with the validated `rows`, which were all current at `moment`.
    pub(crate) fn new(rows: Vec<(&'a [u8], Option<OwnedEntry>)>, moment: Moment) -> Group<'a> {
        let keys = rows.into_iter().map(|(key, validated)| (key, KeyState { validated, writes: Vec::new() }));
        Group { keys: keys.collect(), moment, accepted: 0 }
    }

    /// The number of transactions whose writes the group has.
    pub(crate) fn accepted(&self) -> usize {
        self.accepted
    }

    /// Evaluates the next transaction, whose writes get `version`. It leaves all of them to later ones, or none.
    ///
    /// Returns `None` if the group cannot decide it: one of its keys has failed validation, has a recent expiry that
    /// it would not make final, or has no room for its version.
    pub(crate) fn take_turn(&mut self, items: &[Item], version: Version) -> Option<TransactionResult> {
        let mut evaluated = Vec::new();
        let mut rejected = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let state = self.keys.get(&*item.key)?;
            let is_blind = item.is_receipt() && bugs::is_active(Bug::GroupIgnoresOwnReceipts);
            let written = state.writes.last().filter(|_| !is_blind);
            let row = CurrentRow::of(written.or(state.validated.as_ref()), self.moment.to_ms);
            let evaluation = evaluate(item, &row, self.moment.to_ms);
            let is_replaced = item.write.is_some() && evaluation.is_ok();
            if RecentExpiry::in_the_way(&row, self.moment, is_replaced).is_some()
                || is_replaced && !state.has_room_for(version)
            {
                return None;
            }
            match evaluation {
                Ok(evaluation) => evaluated.push(evaluation),
                Err(why) => rejected.push((index, why, read_result(&row))),
            }
        }
        let Some(&(item, why, _)) = rejected.first() else {
            return Some(Ok(self.accept(items, evaluated, version)));
        };
        let mut bytes_left = TRANSACTION_REJECTION_BYTES_MAX;
        let all = rejected.into_iter().map(|(index, _, found)| describe_rejected(items, index, found, &mut bytes_left));
        Some(Err(Declined::Rejected { item, why, all: all.collect() }))
    }

    fn accept(&mut self, items: &[Item], mut evaluated: Vec<Evaluated>, version: Version) -> Vec<ItemResult> {
        self.accepted += 1;
        evaluated.iter_mut().for_each(|evaluation| evaluation.set_commit_version(version));
        fill_receipt(items, &mut evaluated);
        let mut results = Vec::new();
        for (item, evaluation) in items.iter().zip(evaluated) {
            let state = self.keys.get_mut(&*item.key).expect("an evaluated key is validated");
            state.writes.extend(evaluation.new_row);
            results.push(evaluation.result);
        }
        results
    }

    /// Returns the committed record, which has the last write of each of the `locked` keys, and all earlier writes.
    pub(crate) fn record<'r>(&'r self, id: TransactionId, locked: impl Iterator<Item = &'r [u8]>) -> Record<'r> {
        let mut locks = Vec::new();
        let mut replaced = Vec::new();
        for key in locked {
            let writes = self.keys.get(key).map_or(&[][..], |state| &state.writes);
            let mut writes = writes.iter().map(|row| Lock { key, new_row: Some(row.as_entry()) });
            locks.push(writes.next_back().unwrap_or(Lock { key, new_row: None }));
            replaced.extend(writes.filter(|_| !bugs::is_active(Bug::GroupOmitsReplacedWrites)));
        }
        Record { id, state: RecordState::Committed, locks, replaced: (self.accepted > 1).then_some(replaced) }
    }

    /// Lowers the versions that an answer shows for the group's writes to the `overwritten` keys. A plain write has
    /// replaced the intents of those, and may lie below the commit versions. It does lie above the ballot of the lock.
    pub(crate) fn lower_versions(&self, items: &[Item], result: &mut TransactionResult, overwritten: &[&[u8]]) {
        let lower = |key: &[u8], found: &mut ItemResult| {
            if overwritten.contains(&key) && !bugs::is_active(Bug::GroupKeepsOverwrittenVersions) {
                found.version = self.keys[key].lowered(found.version);
            }
        };
        match result {
            Ok(results) => items.iter().zip(results).for_each(|(item, found)| lower(&item.key, found)),
            Err(Declined::Rejected { all, .. }) => all.iter_mut().for_each(|item| lower(&item.key, &mut item.found)),
            Err(_) => {}
        }
    }
}

impl KeyState {
    /// The ballot of the lock, if the key is locked.
    fn ballot(&self) -> Version {
        self.validated.as_ref().map_or(Version::ZERO, |row| row.version)
    }

    /// True if a further write can have `version`, and if its lowered version would still be above the old one.
    fn has_room_for(&self, version: Version) -> bool {
        let old = self.validated.as_ref().map_or(Version::ZERO, |row| row.as_entry().visible_version());
        version > self.ballot() && (self.writes.is_empty() || self.ballot().just_below(0) > old)
    }

    /// Returns the version that stands for the group's write with `version`: the ballot for the last write, and
    /// ascending ones below it for the others. Any other version stays as it is.
    fn lowered(&self, version: Version) -> Version {
        match self.writes.iter().position(|row| row.as_entry().visible_version() == version) {
            None => version,
            Some(at) if at + 1 == self.writes.len() || bugs::is_active(Bug::GroupSharesLockBallot) => self.ballot(),
            Some(at) => self.ballot().just_below(at),
        }
    }
}

#[cfg(test)]
mod tests;
