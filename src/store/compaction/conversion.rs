//! Finds the blob files that were written under another setting of `COMPRESSION`. A file does not record that setting,
//! so some of its values are tried.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::job::{Job, JobError};
use crate::base::limits::COMPRESSED_PAYLOAD_BYTES_MAX;
use crate::store::format::compress::{Compression, Compressor};
use crate::store::table::Table;
use crate::store::table::cursor::CacheUse;

/// For each table, this many of its uncompressed values in a blob file are tried.
const TRIED_BLOBS_MAX: usize = 4;

/// Returns the ids, below `id_limit`, of the table's blob files that have a value which would now be stored otherwise.
pub(super) async fn blob_files_to_convert(
    job: &Job<'_>,
    table: &Rc<Table>,
    id_limit: u64,
) -> Result<BTreeSet<u64>, JobError> {
    let mut found = BTreeSet::new();
    let mut tried = BTreeMap::new();
    let mut cursor = table.cursor(CacheUse::Bypass).with_expected_rows(usize::MAX);
    cursor.seek(b"").await?;
    while cursor.head().is_some() {
        if let Some(blob) = cursor.blob().filter(|blob| blob.reference.file < id_limit) {
            let file = blob.reference.file;
            let is_compressed = blob.reference.blob_bytes < blob.reference.value_bytes;
            let tries = tried.entry(file).or_insert(0);
            let may_shrink = !is_compressed && blob.value_bytes() <= COMPRESSED_PAYLOAD_BYTES_MAX;
            let would_change = match job.store.shared.compression() {
                Compression::Off => is_compressed,
                Compression::Lz4 if may_shrink && *tries < TRIED_BLOBS_MAX && !found.contains(&file) => {
                    *tries += 1;
                    let value = blob.read(None).await?;
                    Compressor::default().compressed(&value).is_some()
                }
                Compression::Lz4 => false,
            };
            if would_change {
                found.insert(file);
            }
        }
        if !cursor.advance_in_block()? {
            cursor.advance().await?;
            job.yield_if_due().await?;
        }
    }
    Ok(found)
}
