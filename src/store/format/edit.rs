//! Pure. One edit of the manifest: the tables that were added and removed, and how much of the WAL has been flushed.
//!
//! ```text
//! edit  = field*
//! field = tag u8, len varint, len bytes          in the order of this table
//!   tag            bytes                         repeats
//!   1 ADDED        level u8, table               yes
//!   2 REMOVED      level u8, id varint           yes
//!   3 FLUSHED_SEQ  seq varint
//!   4 NEXT_FILE_ID id varint
//!   5 SEALED_MAX   hlc u64, origin u32
//!   7 STATE_SUM    u64
//!   8 PROMISES     (version, key_len varint, key)*          only in manifests from format 3 on
//! table = id varint, bytes varint, props
//! props = entries varint, tombstones varint, min hlc u64, min origin u32, max hlc u64, max origin u32,
//!         smallest_len varint, smallest, largest_len varint, largest, [thins_ms varint: only with row metadata]
//!
//! an edit that only says "everything up to WAL group 300 is in tables" (state_sum of an empty set is 0):
//!   03 02 ac 02   04 01 01   05 0c 00.. (12 zero bytes)   07 08 00.. (8 zero bytes)
//! ```
//!
//! Levels may be empty, and a higher number means older rows. Only manifests of formats 5 and 6 have levels above 5.
//!
//! The pseudo-level 5, [`GAPS`], lists key ranges that were lost to corruption
//! (`store/recovery/gaps.rs`) instead of files. Only the keys and versions of its `table` entries are meaningful.
//! Manifests of format 1 do not have this level.
//!
//! An unknown tag is rejected, so a future optional field first needs a rule for skipping it. `STATE_SUM` is a checksum
//! of the set of tables *after* the edit ([`state_term`]). Replay must compute the same sum, which detects a lost or
//! duplicated edit.

use super::{COUNTER_MAX, Corrupt};
use crate::base::codec::{Cursor, put_prefixed, put_varint, put_version};
use crate::base::hash::KeyHash;
use crate::base::version::Version;

/// The metadata that the manifest records for a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableMeta {
    pub id: u64,
    /// Length of the file.
    pub bytes: u64,
    pub smallest: Vec<u8>,
    pub largest: Vec<u8>,
    /// The number of values and tombstones together.
    pub entries: u64,
    pub tombstones: u64,
    pub min_version: Version,
    pub max_version: Version,
    /// The time at which so many of the table's values have expired that rewriting it is worthwhile, or `u64::MAX` if
    /// that never happens. `None` means that no row of the table has row metadata.
    pub thins_ms: Option<u64>,
}

/// Outstanding Paxos promises: each key with the ballot that is promised for it.
pub(crate) type OpenPromises = Vec<(Box<[u8]>, Version)>;

/// An atomic change to the set of tables of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Edit {
    /// The added tables, each with its level.
    pub added: Vec<(u8, TableMeta)>,
    /// The level and id of each removed table.
    pub removed: Vec<(u8, u64)>,
    /// Every WAL group up to and including this one is in tables. `None` leaves the number unchanged.
    pub flushed_seq: Option<u64>,
    /// Every file id below this one has been used. It never decreases.
    pub next_file_id: u64,
    /// The highest version in any table or frozen memtable. It never decreases.
    pub sealed_max: Version,
    /// All outstanding Paxos promises, or `None` to leave them unchanged. Even an empty list declares that rows may
    /// have row metadata from now on.
    pub promises: Option<OpenPromises>,
}

/// The number of levels, including level 0, that manifests of every format can list.
pub(crate) const LEVELS: usize = 5;
/// The pseudo-level in which the manifest lists gaps, which are key ranges lost to corruption.
pub(crate) const GAPS: u8 = LEVELS as u8;
/// The highest level that a manifest can list.
pub(crate) const LEVEL_MAX: u8 = 31;

const ADDED: u8 = 1;
const REMOVED: u8 = 2;
const FLUSHED_SEQ: u8 = 3;
const NEXT_FILE_ID: u8 = 4;
const SEALED_MAX: u8 = 5;
const STATE_SUM: u8 = 7;
const PROMISES: u8 = 8;

/// Returns one table's contribution to the state sum. The contributions are added with wrapping.
#[must_use]
pub(crate) fn state_term(level: u8, id: u64) -> u64 {
    let mut bytes = [0; 9];
    bytes[0] = level;
    bytes[1..].copy_from_slice(&id.to_le_bytes());
    KeyHash::of(&bytes).fingerprint()
}

impl Edit {
    /// Appends the encoded edit. `state_sum` is the sum of [`state_term`] over the tables that exist after the edit.
    pub(crate) fn encode(&self, state_sum: u64, out: &mut Vec<u8>) {
        let mut field = Vec::new();
        for (level, table) in &self.added {
            field.push(*level);
            put_varint(&mut field, table.id);
            put_varint(&mut field, table.bytes);
            table.encode(&mut field);
            put_field(out, ADDED, &mut field);
        }
        for (level, id) in &self.removed {
            field.push(*level);
            put_varint(&mut field, *id);
            put_field(out, REMOVED, &mut field);
        }
        if let Some(seq) = self.flushed_seq {
            put_varint(&mut field, seq);
            put_field(out, FLUSHED_SEQ, &mut field);
        }
        put_varint(&mut field, self.next_file_id);
        put_field(out, NEXT_FILE_ID, &mut field);
        put_version(&mut field, self.sealed_max);
        put_field(out, SEALED_MAX, &mut field);
        field.extend_from_slice(&state_sum.to_le_bytes());
        put_field(out, STATE_SUM, &mut field);
        if let Some(promises) = &self.promises {
            for (key, ballot) in promises {
                put_version(&mut field, *ballot);
                put_prefixed(&mut field, key);
            }
            put_field(out, PROMISES, &mut field);
        }
    }

    /// Returns true if this edit shows that the shard may hold rows with row metadata.
    pub(crate) fn has_row_meta(&self) -> bool {
        self.promises.is_some() || self.added.iter().any(|(_, table)| table.thins_ms.is_some())
    }

    /// Decodes an edit, which must use all of `bytes`, and returns it with the state sum that it records.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Edit, u64), Corrupt> {
        let mut edit = Edit::default();
        let mut state_sum = None;
        let mut cursor = Cursor::new(bytes);
        let mut last_tag = 0;
        while !cursor.is_empty() {
            let tag = cursor.u8()?;
            let repeats = matches!(tag, ADDED | REMOVED);
            if tag < last_tag || (tag == last_tag && !repeats) {
                return Err(Corrupt("fields of an edit out of order"));
            }
            last_tag = tag;
            let mut field = Cursor::new(cursor.prefixed()?);
            match tag {
                ADDED => {
                    let level = level(&mut field)?;
                    let id = field.varint()?;
                    let table = TableMeta::decode(id, field.varint()?, &mut field)?;
                    edit.added.push((level, table));
                }
                REMOVED => edit.removed.push((level(&mut field)?, field.varint()?)),
                FLUSHED_SEQ => edit.flushed_seq = Some(field.varint()?),
                NEXT_FILE_ID => edit.next_file_id = field.varint()?,
                SEALED_MAX => edit.sealed_max = field.version()?,
                STATE_SUM => state_sum = Some(field.u64()?),
                PROMISES => {
                    let promises = edit.promises.insert(Vec::new());
                    while !field.is_empty() {
                        let ballot = field.version()?;
                        promises.push((field.prefixed()?.into(), ballot));
                    }
                }
                _ => return Err(Corrupt("an edit with an unknown field")),
            }
            if !field.is_empty() {
                return Err(Corrupt("a field of an edit is too long"));
            }
        }
        if edit.next_file_id > COUNTER_MAX || edit.flushed_seq > Some(COUNTER_MAX) {
            return Err(Corrupt("an edit with an impossible number"));
        }
        Ok((edit, state_sum.ok_or(Corrupt("an edit without a sum"))?))
    }
}

impl TableMeta {
    /// Returns true if the key ranges of the two tables overlap.
    pub(crate) fn overlaps(&self, other: &TableMeta) -> bool {
        self.smallest <= other.largest && other.smallest <= self.largest
    }

    /// Appends the table's properties, which both the table file and the manifest store.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.entries);
        put_varint(out, self.tombstones);
        put_version(out, self.min_version);
        put_version(out, self.max_version);
        put_prefixed(out, &self.smallest);
        put_prefixed(out, &self.largest);
        if let Some(thins_ms) = self.thins_ms {
            put_varint(out, thins_ms);
        }
    }

    /// Decodes the properties of the table with this id and file length.
    pub(crate) fn decode(id: u64, bytes: u64, props: &mut Cursor<'_>) -> Result<TableMeta, Corrupt> {
        let table = TableMeta {
            id,
            bytes,
            entries: props.varint()?,
            tombstones: props.varint()?,
            min_version: props.version()?,
            max_version: props.version()?,
            smallest: props.prefixed()?.to_vec(),
            largest: props.prefixed()?.to_vec(),
            thins_ms: (!props.is_empty()).then(|| props.varint()).transpose()?,
        };
        if table.smallest > table.largest || table.tombstones > table.entries {
            return Err(Corrupt("the description of a table contradicts itself"));
        }
        Ok(table)
    }
}

fn put_field(out: &mut Vec<u8>, tag: u8, field: &mut Vec<u8>) {
    out.push(tag);
    put_prefixed(out, field);
    field.clear();
}

fn level(field: &mut Cursor<'_>) -> Result<u8, Corrupt> {
    let level = field.u8()?;
    if level <= LEVEL_MAX { Ok(level) } else { Err(Corrupt("an edit names a level that does not exist")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::format::golden;

    fn example() -> Edit {
        let version = |hlc| Version { hlc, origin: 7 };
        let table = TableMeta {
            thins_ms: None,
            id: 300,
            bytes: 8192,
            smallest: b"a".to_vec(),
            largest: b"bc".to_vec(),
            entries: 5,
            tombstones: 2,
            min_version: version(1),
            max_version: version(9),
        };
        Edit {
            promises: None,
            added: vec![(1, table)],
            removed: vec![(0, 4), (0, 5)],
            flushed_seq: Some(300),
            next_file_id: 301,
            sealed_max: version(9),
        }
    }

    /// Existing data directories use this encoding.
    #[test]
    fn golden_bytes() {
        let golden = golden::bytes(include_str!("../../../tests/golden/format/edit.txt"));
        let mut out = Vec::new();
        example().encode(0x0102_0304_0506_0708, &mut out);
        assert_eq!(out, golden);
        assert_eq!(Edit::decode(&golden), Ok((example(), 0x0102_0304_0506_0708)));
        // The expected value comes from python-xxhash, not from this code.
        assert_eq!(state_term(0, 1), 0x0221_bd99_cddf_feb5);
    }

    #[test]
    fn an_edit_without_tables_round_trips() {
        let edit = Edit::default();
        let mut out = Vec::new();
        edit.encode(0, &mut out);
        assert_eq!(Edit::decode(&out), Ok((edit, 0)));
    }

    #[test]
    fn every_truncation_is_detected_and_no_bit_flip_panics() {
        let mut out = Vec::new();
        example().encode(3, &mut out);
        for cut in 0..out.len() {
            assert!(Edit::decode(&out[..cut]).is_err(), "cut at {cut}");
        }
        for bit in 0..out.len() * 8 {
            let mut flipped = out.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(Edit::decode(&flipped), Ok((example(), 3)), "bit {bit}");
        }
    }

    #[test]
    fn invalid_edits_are_rejected() {
        let mut out = Vec::new();
        Edit::default().encode(0, &mut out);
        let twice = [out.clone(), out.clone()].concat();
        let mut unknown_tag = out.clone();
        unknown_tag.extend_from_slice(&[9, 0]);
        let mut level = vec![REMOVED, 2, LEVEL_MAX + 1, 1];
        level.extend_from_slice(&out);
        let mut trailing = vec![REMOVED, 3, 0, 1, 0];
        trailing.extend_from_slice(&out);
        for bytes in [twice, unknown_tag, level, trailing] {
            assert!(Edit::decode(&bytes).is_err(), "{bytes:?}");
        }
    }
}
