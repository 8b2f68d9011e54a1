//! Pure. Estimates when so many values of a table will have expired that rewriting it is worthwhile.

use crate::base::record::Entry;

/// A table is worth rewriting when one in this many of its bytes has expired.
const BYTES_PER_ENDED: u64 = 4;

/// Statistics on the expiry times of the rows of one table.
pub(crate) struct Ends {
    bytes: u64,
    has_fields: bool,
    /// The latest expiry time and the total bytes of the expiring values, in buckets by the logarithm of their TTL. The
    /// buckets prevent a few values with a TTL of years from delaying the removal of those with a TTL of a minute.
    ending: [(u64, u64); 64],
}

impl Default for Ends {
    fn default() -> Ends {
        Ends {
            bytes: 0,
            has_fields: false,
            ending: [(0, 0); 64],
        }
    }
}

impl Ends {
    #[inline]
    pub(crate) fn add(&mut self, key: &[u8], entry: &Entry<'_>) {
        let bytes = (key.len() + entry.value().map_or(0, <[u8]>::len)) as u64;
        self.bytes += bytes;
        self.has_fields |= entry.version.has_fields();
        if let Some(ends_ms) = entry.unwrapped().0.ends_ms {
            let life_ms = ends_ms.saturating_sub(entry.version.wall_ms());
            let (last_ms, sum) = &mut self.ending[life_ms.max(1).ilog2() as usize];
            *last_ms = ends_ms.max(*last_ms);
            *sum += bytes;
        }
    }

    /// Returns the value for [`TableMeta::thins_ms`](super::format::edit::TableMeta::thins_ms).
    pub(crate) fn thins_ms(&mut self) -> Option<u64> {
        self.ending.sort_unstable();
        let mut ended = 0;
        let enough = self.ending.iter().find(|(_, bytes)| {
            ended += bytes;
            ended * BYTES_PER_ENDED >= self.bytes
        });
        self.has_fields
            .then(|| enough.map_or(u64::MAX, |(last_ms, _)| *last_ms))
    }
}
