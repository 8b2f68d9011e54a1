//! Pure. Estimates the live bytes of one prefix by threshold sampling.
//!
//! A row of `b` bytes is sampled with the probability `b / threshold`, and then counts as `max(b, threshold)` bytes.
//! The hash of its key is the random number, so the sample depends only on the current rows. Overwrites and deletions
//! thus need no read, and errors do not add up.

use std::collections::BTreeMap;

use crate::base::limits::{SIZE_EXACT_ROWS_MAX, SIZE_SAMPLE_ROWS_MAX, SIZE_SAMPLE_ROWS_MIN};
use crate::base::slices::{SLICES, Slice};
use crate::base::version::Version;

/// What a sample knows about one row.
#[derive(Clone, Copy)]
pub(super) struct RowSize {
    pub version: Version,
    /// The length of the key and the value, or 0 for a tombstone.
    pub bytes: u32,
    /// The expiry time, or `u64::MAX` without one.
    pub expiry_ms: u64,
    pub shard: u16,
    pub slice: Slice,
}

/// A sampled row that may have arrived after a newer one which was not sampled.
pub(super) struct Unverified {
    hash: u64,
    pub key: Box<[u8]>,
    pub row: RowSize,
}

pub(super) struct Sample {
    /// The size limit of the prefix, which determines the precision.
    pub max_bytes: u64,
    threshold: u64,
    /// The sampled rows, by the hashes of their keys.
    rows: BTreeMap<u64, RowSize>,
    /// The keys of the rows that have not been compared with the store.
    unverified: BTreeMap<u64, Box<[u8]>>,
    /// The time from which the last reported sizes are out of date.
    outdated_at_ms: u64,
}

fn is_sampled(hash: u64, row: &RowSize, threshold: u64) -> bool {
    (u128::from(hash) * u128::from(threshold)) >> 64 < u128::from(row.bytes)
}

impl Sample {
    pub(super) fn new(max_bytes: u64) -> Sample {
        Sample { max_bytes, threshold: 1, rows: BTreeMap::new(), unverified: BTreeMap::new(), outdated_at_ms: 0 }
    }

    /// Records a row. Rows may come in any order, and more than once.
    pub(super) fn add(&mut self, hash: u64, key: &[u8], row: RowSize) {
        match (self.rows.get_mut(&hash), is_sampled(hash, &row, self.threshold)) {
            (None, false) => return,
            (Some(known), _) if known.version > row.version => return,
            (Some(known), true) => *known = row,
            (Some(_), false) => self.remove(hash),
            (None, true) => {
                self.rows.insert(hash, row);
                self.unverified.insert(hash, key.into());
                self.limit_rows();
            }
        }
        debug_assert!(self.unverified.len() <= self.rows.len(), "only sampled rows await verification");
        self.mark_outdated();
    }

    pub(super) fn mark_outdated(&mut self) {
        self.outdated_at_ms = 0;
    }

    fn remove(&mut self, hash: u64) {
        self.rows.remove(&hash);
        self.unverified.remove(&hash);
    }

    fn retain(&mut self, keeps: impl Fn(u64, &RowSize) -> bool) {
        self.rows.retain(|hash, row| keeps(*hash, row));
        self.unverified.retain(|hash, _| self.rows.contains_key(hash));
    }

    /// Returns the highest threshold that is precise enough near the size limit.
    fn precise_threshold(&self) -> u64 {
        (self.max_bytes / SIZE_SAMPLE_ROWS_MIN as u64).max(1)
    }

    /// Raises the threshold while the sample has more rows than it needs.
    fn limit_rows(&mut self) {
        while self.rows.len() > SIZE_EXACT_ROWS_MAX {
            let highest = if self.rows.len() > SIZE_SAMPLE_ROWS_MAX { u64::MAX } else { self.precise_threshold() };
            if self.threshold >= highest {
                return;
            }
            let threshold = self.threshold.saturating_mul(2).min(highest);
            self.threshold = threshold;
            self.retain(|hash, row| is_sampled(hash, row, threshold));
        }
    }

    /// True if the prefix or its limit has shrunk so far that a new sample needs a lower threshold.
    pub(super) fn is_too_sparse(&self) -> bool {
        if self.threshold > self.precise_threshold() {
            self.rows.len() < SIZE_SAMPLE_ROWS_MIN
        } else {
            self.threshold > 1 && self.rows.len() < SIZE_EXACT_ROWS_MAX / 8
        }
    }

    pub(super) fn has_unverified(&self) -> bool {
        !self.unverified.is_empty()
    }

    pub(super) fn take_unverified(&mut self) -> Option<Unverified> {
        let (hash, key) = self.unverified.pop_first()?;
        Some(Unverified { hash, key, row: self.rows[&hash] })
    }

    /// Drops a row if the store has a newer version of its key, or has purged the key.
    pub(super) fn verify(&mut self, checked: &Unverified, stored: Option<Version>) {
        // The key may have been written again during the lookup.
        let Some(row) = self.rows.get(&checked.hash) else { return };
        if stored.map_or(row.version == checked.row.version, |stored| stored > row.version) {
            self.remove(checked.hash);
            self.mark_outdated();
        }
    }

    /// Returns the estimated bytes of each slice that has any, if they may have changed since the last call.
    pub(super) fn changed_sizes(&mut self, now_ms: u64) -> Option<Vec<(Slice, u64)>> {
        if now_ms < self.outdated_at_ms {
            return None;
        }
        self.retain(|_, row| now_ms < row.expiry_ms);
        self.outdated_at_ms = u64::MAX;
        let mut sizes = vec![0; SLICES];
        for (hash, row) in &self.rows {
            debug_assert!(is_sampled(*hash, row, self.threshold), "the sample depends only on the current rows");
            sizes[row.slice.index()] += self.threshold.max(row.bytes.into());
            self.outdated_at_ms = self.outdated_at_ms.min(row.expiry_ms);
        }
        Some(Slice::all().zip(sizes).filter(|(_, bytes)| *bytes > 0).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_size::sized;

    fn row(version: u64, bytes: u32) -> RowSize {
        RowSize { version: Version::at_ms(version), bytes, expiry_ms: u64::MAX, shard: 0, slice: Slice::of(0) }
    }

    fn total(sample: &mut Sample, now_ms: u64) -> Option<u64> {
        Some(sample.changed_sizes(now_ms)?.iter().map(|(_, bytes)| bytes).sum())
    }

    /// Writes the same `keys` keys in each call, and returns their total size.
    fn write_all(sample: &mut Sample, keys: u64, version: u64, mut bytes: impl FnMut() -> u32) -> u64 {
        let mut hashes = fastrand::Rng::with_seed(1);
        let rows = (0..keys).map(|_| row(version, bytes()));
        rows.inspect(|row| sample.add(hashes.u64(..), b"", *row)).map(|row| u64::from(row.bytes)).sum()
    }

    #[test]
    fn the_estimate_is_close_after_any_number_of_overwrites_and_its_memory_is_bounded() {
        let keys = sized(30_000, 1_000_000);
        for max_bytes in [keys * 200, 1000] {
            let mut sample = Sample::new(max_bytes);
            let mut rng = fastrand::Rng::with_seed(2);
            for version in 1..4 {
                let draw = || if rng.u32(..1000) == 0 { 100_000 } else { rng.u32(1..200) };
                let exact = write_all(&mut sample, keys, version, draw);
                let estimate = total(&mut sample, 0).unwrap();
                assert!(estimate.abs_diff(exact) < exact / 20, "{estimate} for {exact}");
                assert!(sample.rows.len() <= SIZE_SAMPLE_ROWS_MAX && !sample.is_too_sparse());
            }
            write_all(&mut sample, keys, 4, || 0);
            assert_eq!(total(&mut sample, 0), Some(0));
            assert!(sample.is_too_sparse() && !sample.has_unverified());
        }
    }

    #[test]
    fn a_row_that_arrives_after_a_newer_one_does_not_count() {
        let mut sample = Sample::new(1000);
        for (hash, newer, older) in [(1, 10, 0), (2, 0, 500)] {
            sample.add(hash, b"", row(2, newer));
            sample.add(hash, b"", row(1, older));
        }
        while let Some(checked) = sample.take_unverified() {
            sample.verify(&checked, Some(Version::at_ms(2)));
        }
        assert_eq!(total(&mut sample, 0), Some(10));
    }

    #[test]
    fn an_idle_prefix_is_summed_again_only_when_a_row_expires() {
        let mut sample = Sample::new(1000);
        sample.add(1, b"", row(1, 10));
        sample.add(2, b"", RowSize { expiry_ms: 50, ..row(1, 20) });
        assert_eq!([1, 49, 50, 99].map(|now_ms| total(&mut sample, now_ms)), [Some(30), None, Some(10), None]);
    }
}
