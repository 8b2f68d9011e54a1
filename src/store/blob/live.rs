//! Tracks which blob files the tables of a shard refer to, and how much of each file is garbage.
//!
//! Nothing here is stored. The counts are the sums of the file lists of the tables, and are rebuilt at every start.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::BlobFile;
use crate::store::compaction::gc_picker::FileUsage;
use crate::store::table::Table;

/// The blob files of one shard.
#[derive(Default)]
pub(crate) struct LiveBlobs {
    /// The files that a table of the tree refers to, by id.
    live: BTreeMap<u64, (Rc<BlobFile>, FileUsage)>,
    /// The files that only replaced tables refer to. A reader may still hold such a table.
    obsolete: Vec<Rc<BlobFile>>,
}

/// Gauges and counters of the blob files of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BlobStats {
    pub files: u64,
    pub bytes: u64,
    /// The bytes that no table refers to any more.
    pub garbage_bytes: u64,
    pub collections: u64,
}

impl LiveBlobs {
    /// Counts the references of a table that enters the tree. Its blob files must be open.
    pub(crate) fn add(&mut self, table: &Table) {
        for (file, bytes) in table.blob_files() {
            debug_assert!(self.obsolete.iter().all(|old| old.id() != file.id()), "an obsolete file stays so");
            let unused = || (Rc::clone(file), FileUsage::unused(file.id(), file.bytes()));
            let (_, usage) = self.live.entry(file.id()).or_insert_with(unused);
            usage.live_bytes += bytes;
            usage.table_bytes += table.meta().bytes;
        }
    }

    /// Subtracts the references of a table that leaves the tree. The tables that replace it must have been added.
    pub(crate) fn remove(&mut self, table: &Table) {
        for (file, bytes) in table.blob_files() {
            let (_, usage) = self.live.get_mut(&file.id()).expect("the table was added");
            usage.live_bytes -= bytes;
            usage.table_bytes -= table.meta().bytes;
            if usage.table_bytes == 0 {
                debug_assert_eq!(usage.live_bytes, 0, "only the tables of the tree keep a blob live");
                self.live.remove(&file.id());
                self.obsolete.push(Rc::clone(file));
            }
        }
    }

    /// Returns the usage of each live file, by ascending id.
    pub(crate) fn usage(&self) -> impl Iterator<Item = FileUsage> {
        self.live.values().map(|(_, usage)| *usage)
    }

    /// Returns true if the file is live, or still awaits its unlinking.
    pub(crate) fn contains(&self, id: u64) -> bool {
        self.live.contains_key(&id) || self.obsolete.iter().any(|file| file.id() == id)
    }

    pub(crate) fn has_obsolete(&self) -> bool {
        !self.obsolete.is_empty()
    }

    /// Closes the obsolete files that no table holds any more, and returns their ids.
    pub(crate) fn close_unused(&mut self) -> Vec<u64> {
        let unused = self.obsolete.extract_if(.., |file| Rc::strong_count(file) == 1);
        unused.map(|file| file.id()).collect()
    }

    pub(crate) fn stats(&self, collections: u64) -> BlobStats {
        BlobStats {
            files: self.live.len() as u64,
            bytes: self.usage().map(|file| file.bytes).sum(),
            garbage_bytes: self.usage().map(FileUsage::garbage_bytes).sum(),
            collections,
        }
    }
}
