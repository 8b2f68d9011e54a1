//! Key-value separation: writes the large values of a background job to blob files, and references to its tables.

use std::io;

use crate::base::record::{Entry, Row};
use crate::rt::file::Mode;
use crate::store::Store;
use crate::store::compaction::job::Job;
use crate::store::compaction::new_tables::NewTables;
use crate::store::format::blob::{BlobRef, client_value_len, with_value};
use crate::store::format::compress::{Compression, Compressor};
use crate::store::table::extents::Extents;
use crate::store::table::writer::TableWriter;

/// The blob files that one job writes, one after the other. A file is created only when it gets its first value.
pub(crate) struct Separator<'a> {
    store: &'a Store,
    new_tables: &'a NewTables<'a>,
    /// Values of at least this length are separated.
    threshold: usize,
    compressor: Option<Compressor>,
    /// The file that is being written, with its id.
    file: Option<(u64, Extents)>,
}

impl<'a> Separator<'a> {
    pub(crate) fn new(job: &'a Job<'a>) -> Separator<'a> {
        let Job { store, new_tables, .. } = job;
        let compresses = store.shared.compression() == Compression::Lz4;
        Separator {
            store,
            new_tables,
            threshold: store.shared.blob_threshold().unwrap_or(usize::MAX),
            compressor: compresses.then(Compressor::default),
            file: None,
        }
    }

    /// Returns true if the value of `entry` belongs in a blob file.
    #[inline]
    pub(crate) fn takes(&self, entry: &Entry<'_>) -> bool {
        client_value_len(entry) >= self.threshold
    }

    /// Appends the value of `entry` to a blob file, and a reference to `table`. Returns the number of bytes that this
    /// has written to the disk.
    pub(crate) async fn add(
        &mut self,
        table: &mut TableWriter,
        Row { key, entry }: Row<'_>,
        late: bool,
    ) -> io::Result<u64> {
        // The margin above the size of a table lets a memtable, which is a little larger than that, fit in one file.
        let bytes_max = self.store.table_bytes_target() * 5 / 4;
        if self.file.as_ref().is_some_and(|(_, out)| out.bytes() >= bytes_max) {
            self.finish().await?;
        }
        let (id, out) = match &mut self.file {
            Some(file) => file,
            none => {
                let rt = &self.store.rt;
                let id = self.new_tables.new_blob_id();
                let file = rt.open(&self.store.blob_dir.path_of(id), Mode::Create).await?;
                none.insert((id, Extents::new(rt, file)))
            }
        };
        let value = entry.value().unwrap_or_default();
        let compressed = self.compressor.as_mut().and_then(|compressor| compressor.compressed(value));
        let blob = compressed.filter(|compressed| compressed.len() < value.len()).unwrap_or(value);
        let to_u32 = |len| u32::try_from(len).expect("values are bounded by base::limits");
        let reference = BlobRef {
            file: *id,
            offset: out.bytes(),
            blob_bytes: to_u32(blob.len()),
            value_bytes: to_u32(value.len()),
            crc: crc32fast::hash(value),
        };
        if let Some(cache) = &self.new_tables.cache {
            cache.add(reference.file, reference.offset, blob, false);
        }
        out.append(blob);
        table.add_reference(key, with_value(entry, &reference.encode(&entry)), late);
        out.drain().await
    }

    /// Makes all values that have been added durable. It must be called before the tables that refer to them are
    /// opened.
    pub(crate) async fn finish(&mut self) -> io::Result<()> {
        let Some((_, mut out)) = self.file.take() else {
            return Ok(());
        };
        out.pad_to_page();
        out.finish().await?;
        self.store.rt.sync_dir(&self.store.dir.join("sst")).await
    }
}
