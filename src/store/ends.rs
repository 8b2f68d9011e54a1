//! Pure. When so much of a table has ended that it pays to write it again.

use crate::base::record::Entry;

/// That is when one byte in this many has.
const BYTES_PER_ENDED: u64 = 4;

/// The rows of one table.
pub(crate) struct Ends {
    bytes: u64,
    has_fields: bool,
    /// Last end and bytes of the values that end, by the magnitude of their lifetime: a few that live for years must
    /// not keep those that lived for a minute.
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

    /// As [`TableMeta::thins_ms`](super::format::edit::TableMeta::thins_ms).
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
