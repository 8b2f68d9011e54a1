//! Pure. Estimates when so many values of a table will have expired that rewriting it is worthwhile.

use std::collections::BTreeMap;

use crate::base::record::Entry;

/// A table is worth rewriting when one in this many of its bytes has expired.
const BYTES_PER_EXPIRED_BYTE: u64 = 4;
/// A bucket spans at most the TTL of its values divided by this number. Values that were written at nearly the same
/// time thus leave in one rewrite, instead of a quarter at a time.
const BUCKETS_PER_TTL: u64 = 32;
/// With this many buckets, the small ones are combined.
const BUCKETS_MAX: usize = 1024;

/// Statistics on the expiry times of the rows of one table.
#[derive(Default)]
pub(crate) struct ExpiryStats {
    bytes: u64,
    has_row_meta: bool,
    /// A histogram of the expiry times, by the last millisecond that each bucket spans.
    buckets: BTreeMap<u64, Bucket>,
}

/// Values that expire at about the same time.
#[derive(Clone, Copy, Default)]
struct Bucket {
    latest_ms: u64,
    bytes: u64,
}

impl Bucket {
    fn add(&mut self, other: Bucket) {
        self.latest_ms = self.latest_ms.max(other.latest_ms);
        self.bytes += other.bytes;
    }
}

impl ExpiryStats {
    /// Counts a row. `blob_bytes` is the length of its blob, or 0 if its value is in the table.
    #[inline]
    pub(crate) fn add(&mut self, key: &[u8], entry: &Entry<'_>, blob_bytes: u32) {
        let bytes = (key.len() + entry.value().map_or(0, <[u8]>::len)) as u64 + u64::from(blob_bytes);
        self.bytes += bytes;
        self.has_row_meta |= entry.version.has_meta();
        if let Some(expires_at_ms) = entry.metadata().0.expiry_ms {
            self.add_expiry(expires_at_ms, expires_at_ms.saturating_sub(entry.version.wall_ms()), bytes);
        }
    }

    fn add_expiry(&mut self, expires_at_ms: u64, ttl_ms: u64, bytes: u64) {
        let width_ms = 1 << (ttl_ms / BUCKETS_PER_TTL).max(1).ilog2();
        let bucket = self.buckets.entry(expires_at_ms | (width_ms - 1)).or_default();
        bucket.add(Bucket { latest_ms: expires_at_ms, bytes });
        if self.buckets.len() >= BUCKETS_MAX {
            self.combine_small_buckets();
        }
    }

    /// Combines neighbours that together have a tiny share of the bytes. About half of the buckets remain at most.
    fn combine_small_buckets(&mut self) {
        let bytes_max = self.bytes.div_ceil(BUCKETS_MAX as u64 / 4);
        for (end_ms, mut bucket) in std::mem::take(&mut self.buckets) {
            if let Some(earlier) = self.buckets.last_entry()
                && earlier.get().bytes + bucket.bytes <= bytes_max
            {
                bucket.add(earlier.remove());
            }
            self.buckets.insert(end_ms, bucket);
        }
    }

    /// Returns the value for [`TableMeta::thins_ms`](crate::store::format::edit::TableMeta::thins_ms).
    pub(crate) fn rewrite_due_ms(&self) -> Option<u64> {
        let mut buckets: Vec<&Bucket> = self.buckets.values().collect();
        buckets.sort_unstable_by_key(|bucket| bucket.latest_ms);
        let mut expired = 0;
        let enough = buckets.iter().find(|bucket| {
            expired += bucket.bytes;
            expired * BYTES_PER_EXPIRED_BYTE >= self.bytes
        });
        self.has_row_meta.then(|| enough.map_or(u64::MAX, |bucket| bucket.latest_ms))
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    /// Returns when a table is due whose values of equal size have these times of writing and TTLs.
    fn due_ms(values: &[(u64, u64)]) -> u64 {
        let mut stats = ExpiryStats { has_row_meta: true, ..ExpiryStats::default() };
        for (written_ms, ttl_ms) in values {
            stats.bytes += 100;
            stats.add_expiry(written_ms + ttl_ms, *ttl_ms, 100);
            assert!(stats.buckets.len() < BUCKETS_MAX);
        }
        stats.rewrite_due_ms().unwrap()
    }

    #[test]
    fn a_few_later_expiries_do_not_delay_a_table() {
        for (most, few) in [(66_000, 130_000), (30 * DAY_MS, 45 * DAY_MS)] {
            let values: Vec<_> = (0..1000).map(|at| (at, if at % 200 == 0 { few } else { most })).collect();
            assert!((most..most + 1000).contains(&due_ms(&values)), "{most}");
        }
    }

    #[test]
    fn a_table_is_due_soon_after_a_quarter_has_expired_and_never_before() {
        for seed in 0..20 {
            let mut rng = Rng::with_seed(seed);
            let span_ms = 1 << rng.u32(10..36);
            let ttl_max_ms = 1 << rng.u32(10..36);
            let mut values: Vec<_> = (0..4000).map(|_| (rng.u64(..span_ms), rng.u64(1..ttl_max_ms))).collect();
            if rng.bool() {
                values.sort_unstable();
            }
            let due_ms = due_ms(&values);
            let expired_by = |ms| values.iter().filter(|(written_ms, ttl_ms)| written_ms + ttl_ms <= ms).count();
            assert!(expired_by(due_ms) >= 1000, "seed {seed}");
            assert!(expired_by(due_ms.saturating_sub(ttl_max_ms / BUCKETS_PER_TTL)) < 1100, "seed {seed}");
        }
    }
}
