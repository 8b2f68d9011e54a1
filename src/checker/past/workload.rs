//! Pure. Draws the writes whose past is read.
//!
//! Only one key has both plain writes and transactions, because the answers say less about the order of those.

use std::ops::Range;

use crate::base::condition::Condition;
use crate::checker::transactions::call::{Action, Item, Operation};

pub(crate) const KEYS: Range<u16> = 800..807;
/// The keys below this one have only plain writes, and those between it and [`WEAK_KEY`] have none.
pub(crate) const MIXED_KEY: u16 = 802;
/// The only key with *weak* writes, which one replica acknowledges.
pub(crate) const WEAK_KEY: u16 = 806;

/// Draws a weak write of the unique `value`.
pub(crate) fn draw_weak(rng: &mut fastrand::Rng, value: i64) -> Operation {
    let action = if rng.u8(..6) == 0 { Action::Delete } else { Action::Put(value) };
    Operation::Single(action.on(WEAK_KEY))
}

/// Like [`draw`], but always a transaction that writes `key`, which must be one that transactions write.
pub(crate) fn draw_on_popular_key(rng: &mut fastrand::Rng, key: u16, value: i64, now_ms: Option<u64>) -> Operation {
    loop {
        let operation = draw(rng, value, now_ms);
        if operation.is_transaction_that_writes(key) {
            return operation;
        }
    }
}

/// Draws a write of the unique `value`. With `now_ms`, some values expire soon after that time.
pub(crate) fn draw(rng: &mut fastrand::Rng, value: i64, now_ms: Option<u64>) -> Operation {
    let write = |rng: &mut fastrand::Rng, key| match rng.u8(..8) {
        0 => Action::Delete.on(key),
        1 => Item { expiry_ms: now_ms.map(|now_ms| now_ms + rng.u64(50..2_000)), ..Action::Put(value).on(key) },
        _ => Action::Put(value).on(key),
    };
    let condition = rng.choice([Condition::Any, Condition::Present, Condition::Present, Condition::Absent]);
    match rng.u8(..8) {
        0..3 => {
            let key = rng.u16(KEYS.start..=MIXED_KEY);
            Operation::Single(write(rng, key))
        }
        3 => {
            let key = rng.u16(MIXED_KEY..WEAK_KEY);
            Operation::Single(Item { condition, ..write(rng, key) })
        }
        _ => {
            // Of two written keys, one has no plain writes, so the answer names the commit version.
            let mut keys: Vec<u16> = (MIXED_KEY..WEAK_KEY).collect();
            rng.shuffle(&mut keys);
            let mut items = vec![write(rng, keys[0]), write(rng, keys[1])];
            items[0].condition = condition.filter(|_| rng.bool());
            items.extend(rng.bool().then(|| Action::Read.on(keys[2])));
            Operation::Transaction(items)
        }
    }
}
