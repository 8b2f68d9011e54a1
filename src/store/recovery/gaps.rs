//! Pure. Gaps: the key ranges whose rows a shard has lost to corruption.
//!
//! A gap records that each of its keys may have had a row with a version up to `max_version`. A lookup that finds an
//! entry at least that new can return it. If it finds an older entry or none, it fails instead of reporting "not
//! found", and in a cluster another replica answers.
//!
//! Gaps are created by scrubbing a table and by resetting a shard. The manifest lists them beside the tables
//! ([`GAPS`](crate::store::format::edit::GAPS)). The node closes a gap when it has fetched the range
//! from all other replicas.
//! A gap of one key also closes when that key has been written again.

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::limits::STORED_KEY_BYTES_MAX;
use crate::base::version::Version;
use crate::store::ReadError;
use crate::store::format::edit::TableMeta;
use crate::store::format::shard_dir;
use crate::store::table::predecessor_key;

/// The gaps of one shard. Normally there are none, and otherwise only a few.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gaps(Vec<TableMeta>);

impl Gaps {
    pub(crate) fn new(gaps: impl IntoIterator<Item = TableMeta>) -> Gaps {
        Gaps(gaps.into_iter().collect())
    }

    /// Returns a gap over all keys, for a shard that has lost everything. `max_version` is an upper bound on the
    /// versions of the lost rows.
    pub(crate) fn covering_all_keys(max_version: Version) -> TableMeta {
        TableMeta {
            id: 1,
            bytes: 0,
            smallest: Vec::new(),
            largest: vec![u8::MAX; STORED_KEY_BYTES_MAX],
            entries: 0,
            tombstones: 0,
            min_version: Version::ZERO,
            max_version,
            thins_ms: None,
        }
    }

    /// Returns true if a gap covers all keys. Keys are never empty, so only such a gap starts at the empty key.
    pub(crate) fn cover_all_keys(&self) -> bool {
        self.0.iter().any(|gap| gap.smallest.is_empty())
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &TableMeta> {
        self.0.iter()
    }

    pub(crate) fn add(&mut self, gap: TableMeta) {
        self.0.push(gap);
    }

    /// Removes a gap. Returns false if there is none with this id.
    pub(crate) fn remove(&mut self, id: u64) -> bool {
        let before = self.0.len();
        self.0.retain(|gap| gap.id != id);
        self.0.len() < before
    }

    /// Returns true if the newest row of `key` may have been lost, given the version `found` that a lookup has read.
    pub(crate) fn may_hide_newest(&self, key: &[u8], found: Option<Version>) -> bool {
        if bugs::is_active(Bug::GapForgotten) {
            return false;
        }
        let may_be_newer = |gap: &TableMeta| found.is_none_or(|found| found < gap.max_version);
        self.covering(key).any(may_be_newer)
    }

    /// Returns true if a row of `key` that is older than `version` may have been lost. A tombstone of that version must
    /// then be kept.
    pub(crate) fn may_hold_older(&self, key: &[u8], version: Version) -> bool {
        self.covering(key).any(|gap| gap.min_version < version)
    }

    fn covering<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a TableMeta> {
        let covers = move |gap: &&TableMeta| &gap.smallest[..] <= key && key <= &gap.largest[..];
        self.0.iter().filter(covers)
    }

    /// Returns the last key that a scan from `from` (inclusive) can reach before a gap, or `None` if no gap starts up
    /// to `to`. If `from` is inside a gap, the error holds the last key of that gap.
    pub(crate) fn readable_end(&self, from: &[u8], to: Option<&[u8]>) -> Result<Option<Box<[u8]>>, Box<[u8]>> {
        let ahead = self.0.iter().filter(|gap| &gap.largest[..] >= from && to.is_none_or(|to| &gap.smallest[..] <= to));
        match ahead.min_by_key(|gap| &gap.smallest) {
            None => Ok(None),
            Some(gap) if &gap.smallest[..] <= from => Err(gap.largest.as_slice().into()),
            Some(gap) => Ok(Some(predecessor_key(&gap.smallest))),
        }
    }
}

/// Returns the error for a request that has hit a gap. For `upto`, see [`ReadError::upto`].
pub(crate) fn gap_error(shard: u16, upto: Option<Box<[u8]>>) -> ReadError {
    ReadError {
        file: shard_dir(shard),
        why: "damaged: rows were lost here, and the other replicas have not sent all they have for these keys"
            .to_owned(),
        upto,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap(id: u64, smallest: &str, largest: &str, versions: [u64; 2]) -> TableMeta {
        let [min_version, max_version] = versions.map(|hlc| Version { hlc, origin: 0 });
        TableMeta {
            thins_ms: None,
            id,
            bytes: 0,
            smallest: smallest.into(),
            largest: largest.into(),
            entries: 0,
            tombstones: 0,
            min_version,
            max_version,
        }
    }

    fn version(hlc: u64) -> Version {
        Version { hlc, origin: 0 }
    }

    #[test]
    fn a_lookup_in_a_gap_needs_a_row_at_least_as_new_as_the_gap() {
        let gaps = Gaps::new([gap(1, "b", "d", [3, 7]), gap(2, "d", "f", [1, 2])]);
        assert!(gaps.may_hide_newest(b"b", None) && gaps.may_hide_newest(b"c", Some(version(6))));
        assert!(!gaps.may_hide_newest(b"c", Some(version(7))), "no lost row was newer");
        assert!(gaps.may_hide_newest(b"d", Some(version(6))) && !gaps.may_hide_newest(b"e", Some(version(6))));
        assert!(!gaps.may_hide_newest(b"a", None) && !gaps.may_hide_newest(b"f\0", None));
        assert!(gaps.may_hold_older(b"c", version(4)) && !gaps.may_hold_older(b"c", version(3)));
    }

    #[test]
    fn a_scan_stops_before_a_gap_and_resumes_after_it() {
        let mut gaps = Gaps::new([gap(2, "m", "n", [1, 2]), gap(1, "c", "d", [1, 2])]);
        let before_c = Ok(Some(predecessor_key(b"c")));
        assert_eq!(gaps.readable_end(b"", None), before_c);
        assert_eq!(gaps.readable_end(b"a", Some(b"c")), before_c);
        assert_eq!(gaps.readable_end(b"a", Some(b"b")), Ok(None));
        assert_eq!(gaps.readable_end(b"c", None), Err((*b"d").into()));
        assert_eq!(gaps.readable_end(b"d", Some(b"d")), Err((*b"d").into()));
        assert_eq!(gaps.readable_end(b"d\0", None), Ok(Some(predecessor_key(b"m"))));
        assert!(gaps.remove(1) && !gaps.remove(1));
        assert_eq!(gaps.readable_end(b"c", Some(b"l")), Ok(None));
        assert!(gaps.remove(2) && gaps.is_empty());
    }
}
