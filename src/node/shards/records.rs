//! Lists the transaction records of a shard, so that abandoned transactions can be finished.

use std::rc::Rc;

use super::Shards;
use crate::base::limits::{SCAN_PAGE_BYTES, SCAN_PAGE_ROWS};
use crate::base::record::RESERVED_KEY_BYTE;
use crate::base::scan::{Projection, ScanRange};
use crate::base::version::Version;
use crate::node::shared::failure::Failure;

/// The keys of transaction records, each with the version of its stored row.
type RecordKeys = Vec<(Box<[u8]>, Version)>;

impl Shards {
    /// Reads the keys of the live records in a shard of this core. Returns `None` if the shard is closed or has never
    /// taken part in a transaction.
    pub(crate) fn record_keys(&self, shard: u16) -> Option<impl Future<Output = Result<RecordKeys, Failure>> + use<>> {
        let store = Rc::clone(self.local(shard).filter(|store| store.has_transactions())?);
        let logger = self.logger.clone();
        let mut range = ScanRange {
            from: Some([RESERVED_KEY_BYTE].into()),
            live_at_ms: Some(self.wall_ms),
            projection: Projection::Keys,
            skips_gaps: true,
            ..ScanRange::default()
        };
        Some(async move {
            let mut keys = RecordKeys::new();
            loop {
                let page = store.scan_page(&range, SCAN_PAGE_ROWS, SCAN_PAGE_BYTES);
                let page = page.await.map_err(|error| logger.unreadable(&error))?;
                keys.extend(page.rows.iter().map(|row| (row.key.into(), row.entry.version)));
                range.after = page.resume;
                if range.after.is_none() {
                    return Ok(keys);
                }
            }
        })
    }
}
