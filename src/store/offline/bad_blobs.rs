//! Reports the values that cannot be read from their blob files. Such a value is lost only if its key has no newer row.

use super::log::WalScanner;
use super::{Damage, KeyRange, Lost, ShardFiles, listing};
use crate::base::quote::quoted;
use crate::base::record::Row;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::error::FileError;
use crate::store::table::Table;
use crate::store::table::newer_rows::NewerRows;

/// A row whose value cannot be read.
pub(super) struct BadBlob {
    key: Vec<u8>,
    version: Version,
    error: FileError,
    is_superseded: bool,
}

impl BadBlob {
    pub(super) fn new(key: &[u8], version: Version, error: FileError) -> BadBlob {
        BadBlob { key: key.to_vec(), version, error, is_superseded: false }
    }

    fn into_damage(self, tree: &ShardFiles) -> Damage {
        let FileError { file, offset, mut why, .. } = self.error;
        let lost = if self.is_superseded {
            let key = quoted(&self.key);
            why += &format!("; harmless, because {key} has since been overwritten or deleted");
            Lost::Nothing
        } else {
            Lost::Entries { keys: KeyRange::one(&self.key), count: Some(1) }
        };
        Damage { file: tree.below.join(file), offset, why, lost }
    }
}

/// Describes the bad blobs of one table, which are in key order.
pub(super) async fn describe(rt: &Rt, tree: &ShardFiles, mut blobs: Vec<BadBlob>) -> Result<Vec<Damage>, FileError> {
    if !blobs.is_empty() {
        mark_superseded(rt, tree, &mut blobs).await?;
    }
    Ok(blobs.into_iter().map(|blob| blob.into_damage(tree)).collect())
}

/// Looks for newer rows in the tables and the WAL. It skips other corruption, which the caller meets by itself.
async fn mark_superseded(rt: &Rt, tree: &ShardFiles, blobs: &mut [BadBlob]) -> Result<(), FileError> {
    let skipped = &mut Vec::new();
    let mut newer_rows = NewerRows::default();
    let listing = listing::read(rt, tree, skipped).await?;
    for meta in listing.tables.iter().filter_map(|table| table.meta.as_ref()) {
        let may_hold = |blob: &BadBlob| (&meta.smallest..=&meta.largest).contains(&&blob.key);
        let path = tree.path(&tree.table(meta.id));
        if blobs.iter().any(may_hold)
            && let Ok(table) = Table::open(rt, &path, tree.owner.shard, meta.clone()).await
        {
            for blob in blobs.iter_mut().filter(|blob| may_hold(blob)) {
                let newer = newer_rows.find(&table, &blob.key, blob.version).await;
                blob.is_superseded |= matches!(newer, Ok(Some(_)));
            }
        }
    }
    let mut on_row = |_, row: Row<'_>| {
        if let Ok(at) = blobs.binary_search_by(|blob| blob.key[..].cmp(row.key)) {
            blobs[at].is_superseded |= !row.entry.is_promise() && row.entry.version > blobs[at].version;
        }
    };
    let mut log = WalScanner::open(rt, tree, &listing, skipped).await?;
    while log.read_next(&mut on_row, skipped).await? {}
    Ok(())
}
