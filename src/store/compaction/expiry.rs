//! Pure. Estimates when so many values of a table will have expired that rewriting it is worthwhile.

use crate::base::record::Entry;

/// A table is worth rewriting when one in this many of its bytes has expired.
const BYTES_PER_EXPIRED_BYTE: u64 = 4;

/// Statistics on the expiry times of the rows of one table.
pub(crate) struct ExpiryStats {
    bytes: u64,
    has_row_meta: bool,
    /// The latest expiry time and the total bytes of the expiring values, in buckets by the logarithm of their TTL. The
    /// buckets prevent a few values with a TTL of years from delaying the removal of those with a TTL of a minute.
    buckets: [(u64, u64); 64],
}

impl Default for ExpiryStats {
    fn default() -> ExpiryStats {
        ExpiryStats { bytes: 0, has_row_meta: false, buckets: [(0, 0); 64] }
    }
}

impl ExpiryStats {
    /// Counts a row. `blob_bytes` is the length of its blob, or 0 if its value is in the table.
    #[inline]
    pub(crate) fn add(&mut self, key: &[u8], entry: &Entry<'_>, blob_bytes: u32) {
        let bytes = (key.len() + entry.value().map_or(0, <[u8]>::len)) as u64 + u64::from(blob_bytes);
        self.bytes += bytes;
        self.has_row_meta |= entry.version.has_meta();
        if let Some(expires_at_ms) = entry.metadata().0.ends_ms {
            let ttl_ms = expires_at_ms.saturating_sub(entry.version.wall_ms());
            let (last_ms, sum) = &mut self.buckets[ttl_ms.max(1).ilog2() as usize];
            *last_ms = expires_at_ms.max(*last_ms);
            *sum += bytes;
        }
    }

    /// Returns the value for [`TableMeta::thins_ms`](crate::store::format::edit::TableMeta::thins_ms).
    pub(crate) fn rewrite_due_ms(&mut self) -> Option<u64> {
        self.buckets.sort_unstable();
        let mut expired = 0;
        let enough = self.buckets.iter().find(|(_, bytes)| {
            expired += bytes;
            expired * BYTES_PER_EXPIRED_BYTE >= self.bytes
        });
        self.has_row_meta.then(|| enough.map_or(u64::MAX, |(last_ms, _)| *last_ms))
    }
}
