//! Pure. A receipt: the row that stores the answer to a request with an `Idempotency-Key`
//! (docs/internals/receipts.md).
//!
//! ```text
//! key       = fe, placement hash of the lowest written key u128, 16 bytes of SHA-256 over that key and the header
//! value     = hash of the request's content u64, form u8, answer
//! form      = 0 transaction | 1 write of one key
//! answer    = 0, result*                                         a success, with a result for each item
//!           | 1, item varint, rejection u8, (item varint, result)*
//! rejection = 0 condition false | 1 no value | 2 not an integer | 3 overflow | 4 out of bounds
//! result    = flags u8, version, [expiry ms u64], [length varint, value], [length varint of an omitted value]
//! flags     = 1 expiry, 2 value, 4 omitted value
//! ```

use sha2::{Digest, Sha256};

use super::proposal::Rejection;
use super::transaction::{Declined, Item, ItemResult, RejectedItem, TransactionResult};
use crate::base::codec::{Cursor, Short, put_prefixed, put_varint, put_version};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::TOMBSTONE_AGE_MIN;
use crate::base::limits::{RECEIPT_AGE_MAX, RECEIPT_VALUES_BYTES_MAX, TRANSACTION_WRITE_BYTES_MAX};
use crate::base::record::{Entry, RECEIPT_KEY_BYTE, RECEIPT_KEY_BYTES};
use crate::base::time::millis;

const SUCCESS: u8 = 0;
const REJECTION: u8 = 1;

const HAS_EXPIRY: u8 = 1;
const HAS_VALUE: u8 = 2;
const HAS_OMITTED_VALUE: u8 = 4;

/// Each rejection is stored as its position here.
const REJECTIONS: [Rejection; 5] = [
    Rejection::ConditionFalse,
    Rejection::NoValue,
    Rejection::NotAnInteger,
    Rejection::Overflow,
    Rejection::OutOfBounds,
];

/// The beginning of a receipt's value, which identifies its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReceiptHead {
    /// The hash of what the request asks for. It is the same in all attempts.
    pub content_hash: u64,
    /// False for `/txn`.
    pub is_single_write: bool,
}

/// Returns the key of the receipt for a request with this `Idempotency-Key`, whose lowest written key is `key`.
pub(crate) fn receipt_key(partitioner: Partitioner, key: &[u8], idempotency_key: &[u8]) -> Box<[u8]> {
    let mut hashed = Vec::new();
    put_prefixed(&mut hashed, key);
    hashed.extend_from_slice(idempotency_key);

    let mut receipt_key = vec![RECEIPT_KEY_BYTE];
    receipt_key.extend_from_slice(&partitioner.hash(key).to_bytes());
    receipt_key.extend_from_slice(&Sha256::digest(&hashed));
    receipt_key.truncate(RECEIPT_KEY_BYTES);
    receipt_key.into()
}

/// True if a compaction may drop this row of a receipt's key, given that all clocks have passed `now_ms`.
///
/// No tombstone has to stay, because whatever it could hide is an expired receipt or the intent of a finished attempt.
pub(crate) fn is_obsolete(row: Entry<'_>, now_ms: u64) -> bool {
    let age_ms = now_ms.saturating_sub(row.version.wall_ms());
    if row.intent().is_some() {
        // Its transaction may have committed, but a receipt from that long ago has expired too.
        return age_ms > millis(RECEIPT_AGE_MAX);
    }
    age_ms > millis(TOMBSTONE_AGE_MIN) && !row.is_live(now_ms)
}

impl ReceiptHead {
    /// Splits the value of a receipt into its head and its answer.
    pub(crate) fn split(value: &[u8]) -> Result<(ReceiptHead, &[u8]), Short> {
        let mut cursor = Cursor::new(value);
        let head = ReceiptHead { content_hash: cursor.u64()?, is_single_write: cursor.u8()? != 0 };
        Ok((head, cursor.rest()))
    }

    /// Returns the value of a receipt that has no answer yet.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let mut value = self.content_hash.to_le_bytes().to_vec();
        value.push(u8::from(self.is_single_write));
        value
    }

    /// Returns the value of the receipt for items that have succeeded with these results.
    pub(crate) fn with_results<'a>(self, items: &[Item], results: impl Iterator<Item = &'a ItemResult>) -> Vec<u8> {
        // The record of the transaction must hold the receipt beside the new values.
        let writes = items.iter().filter_map(|item| item.write.as_ref());
        let written_bytes: usize = writes.filter_map(|write| write.value()).map(<[u8]>::len).sum();
        let mut bytes_left = RECEIPT_VALUES_BYTES_MAX.min(TRANSACTION_WRITE_BYTES_MAX.saturating_sub(written_bytes));

        let mut value = self.to_bytes();
        value.push(SUCCESS);
        for (item, result) in items.iter().zip(results) {
            let mut result = result.clone();
            if item.write.is_none() {
                result.limit_value(&mut bytes_left);
            }
            put_result(&mut value, &result);
        }
        value
    }

    /// Returns the value of the receipt for a request whose item at the index `item` was rejected.
    pub(crate) fn with_rejection(self, item: usize, why: Rejection, all: &[RejectedItem]) -> Vec<u8> {
        let number = REJECTIONS.iter().position(|known| *known == why).expect("every rejection is listed");
        let mut value = self.to_bytes();
        value.push(REJECTION);
        put_varint(&mut value, item as u64);
        value.push(number as u8);
        for rejected in all {
            put_varint(&mut value, rejected.index as u64);
            put_result(&mut value, &rejected.found);
        }
        value
    }
}

/// Decodes the answer in the receipt for these items.
pub(crate) fn read_answer(answer: &[u8], items: &[Item]) -> Result<TransactionResult, Short> {
    let mut cursor = Cursor::new(answer);
    if cursor.u8()? == SUCCESS {
        let results: Result<Vec<_>, Short> = items.iter().map(|_| read_result(&mut cursor)).collect();
        return results.map(Ok);
    }
    let item = cursor.varint()? as usize;
    let why = *REJECTIONS.get(usize::from(cursor.u8()?)).ok_or(Short)?;
    let mut all = Vec::new();
    while !cursor.is_empty() {
        let index = cursor.varint()? as usize;
        let key = items.get(index).ok_or(Short)?.key.clone();
        all.push(RejectedItem { index, key, found: read_result(&mut cursor)? });
    }
    Ok(Err(Declined::Rejected { item, why, all }))
}

fn put_result(out: &mut Vec<u8>, result: &ItemResult) {
    let flags_at = out.len();
    out.push(0);
    put_version(out, result.version);
    if let Some(expiry_ms) = result.expiry_ms {
        out[flags_at] |= HAS_EXPIRY;
        out.extend_from_slice(&expiry_ms.to_le_bytes());
    }
    if let Some(value) = &result.value {
        out[flags_at] |= HAS_VALUE;
        put_prefixed(out, value);
    }
    if let Some(bytes) = result.omitted_bytes {
        out[flags_at] |= HAS_OMITTED_VALUE;
        put_varint(out, bytes as u64);
    }
}

fn read_result(cursor: &mut Cursor<'_>) -> Result<ItemResult, Short> {
    let flags = cursor.u8()?;
    let mut result = ItemResult { version: cursor.version()?, ..ItemResult::default() };
    if flags & HAS_EXPIRY != 0 {
        result.expiry_ms = Some(cursor.u64()?);
    }
    if flags & HAS_VALUE != 0 {
        result.value = Some(cursor.prefixed()?.into());
    }
    if flags & HAS_OMITTED_VALUE != 0 {
        result.omitted_bytes = Some(cursor.varint()? as usize);
    }
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::condition::Condition;
    use crate::base::record::State;
    use crate::base::row_meta::Metadata;
    use crate::base::version::Version;

    const HEAD: ReceiptHead = ReceiptHead { content_hash: 7, is_single_write: true };

    #[test]
    fn a_receipt_is_placed_like_its_key() {
        for partitioner in [Partitioner::UNGROUPED, "::".parse().unwrap()] {
            for key in [&b"k"[..], b"group::k"] {
                let receipt = partitioner.hash(&receipt_key(partitioner, key, b"::"));
                assert_eq!(receipt.to_bytes(), partitioner.hash(key).to_bytes());
            }
        }
    }

    #[test]
    fn a_key_has_fixed_bytes() {
        let key = receipt_key(Partitioner::UNGROUPED, b"k", b"a");
        assert_eq!((key[0], &key[17..]), (0xfe, &0xe15a_7d8f_bd7d_b405_2ffd_0ded_1962_e3d4_u128.to_be_bytes()[..]));
    }

    #[test]
    fn answers_have_fixed_bytes() {
        let items =
            [Item { key: (*b"k").into(), condition: Condition::Any, if_present: false, if_value: None, write: None }];
        let version = Version { hlc: 2, origin: 3 };
        let found = ItemResult { version, value: Some((*b"v").into()), expiry_ms: Some(4), omitted_bytes: None };
        let result_bytes = b"\x03\x02\0\0\0\0\0\0\0\x03\0\0\0\x04\0\0\0\0\0\0\0\x01v";
        let all = vec![RejectedItem { index: 0, key: items[0].key.clone(), found: found.clone() }];
        let why = Rejection::OutOfBounds;
        for (value, kind_bytes, answer) in [
            (HEAD.with_results(&items, [&found].into_iter()), &b"\0"[..], Ok(vec![found])),
            (HEAD.with_rejection(0, why, &all), b"\x01\0\x04\0", Err(Declined::Rejected { item: 0, why, all })),
        ] {
            assert_eq!(value, [b"\x07\0\0\0\0\0\0\0\x01", kind_bytes, result_bytes].concat());
            let (head, rest) = ReceiptHead::split(&value).unwrap();
            assert_eq!((head, read_answer(rest, &items)), (HEAD, Ok(answer)));
        }
    }

    #[test]
    fn a_row_is_obsolete_once_no_receipt_that_it_holds_or_awaits_can_be_live() {
        let expiring = Metadata { expiry_ms: Some(90_000), ..Metadata::default() };
        for (meta, state, last_needed_ms) in [
            (expiring, State::text("answer"), 89_999),
            (Metadata::rewritten(Version::ZERO), State::Deleted, millis(TOMBSTONE_AGE_MIN)),
            (Metadata::locked(Version::ZERO), State::Deleted, millis(RECEIPT_AGE_MAX)),
        ] {
            let row = meta.wrap(Version::ZERO, state);
            assert!(!is_obsolete(row.as_entry(), last_needed_ms) && is_obsolete(row.as_entry(), last_needed_ms + 1));
        }
    }
}
