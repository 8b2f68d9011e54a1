//! Determines which files of a shard are live, from its manifest or, if that is corrupt, as well as possible without
//! it.
//!
//! ```text
//!  CURRENT ─▶ manifest, intact ────────────────────────────▶ certain
//!   damaged ─▶ the newest manifest, intact ────────────────▶ certain
//!               damaged ─▶ its readable edits, and all of sst/ that they do not remove ─▶ uncertain
//! ```
//!
//! An uncertain listing may include a table that a compaction has replaced. The entries of such a table are no newer
//! than those of the other tables, except for keys whose tombstones have been purged. Extra tables therefore lose
//! nothing, but may bring back deleted keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::{Damage, KeyRange, Lost, ShardFiles, is_access_error, list_names, read_all};
use crate::base::limits::STORED_KEY_BYTES_MAX;
use crate::rt::Rt;
use crate::rt::file::Mode;
use crate::store::error::FileError;
use crate::store::format::edit::{Edit, GAPS, TableMeta};
use crate::store::format::frame::{BadHeader, Header, Log};
use crate::store::format::header_recovery::recover_header;
use crate::store::format::log_reader::{End, LogReader};
use crate::store::format::{CURRENT, manifest_id, manifest_name, segment_id, table_id};
use crate::store::manifest;
use crate::store::manifest::{Contents, RecoveredManifest};
use crate::store::table::successor_key;

/// The tables of a shard that must be read, and the point from which its WAL is needed.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) tables: Vec<ListedTable>,
    /// Every WAL group up to this sequence number is in tables.
    pub(super) flushed_seq: u64,
    /// False if some of the tables may have been replaced, and more of the WAL may have been flushed.
    pub(super) is_certain: bool,
}

/// One table of a [`Listing`].
#[derive(Debug)]
pub(super) struct ListedTable {
    pub(super) id: u64,
    /// The table's metadata from the manifest, if that is available.
    pub(super) meta: Option<TableMeta>,
}

impl Listing {
    /// Builds the listing from an intact manifest, and reports the gaps that the manifest records.
    pub(super) fn certain(tree: &ShardFiles, contents: &Contents, damages: &mut Vec<Damage>) -> Listing {
        let (gaps, tables) = contents.split_gaps_and_tables();
        damages.extend(gaps.iter().map(|gap| known_gap(tree, gap)));
        let tables = tables.into_iter();
        Listing {
            tables: tables.map(|(id, (_, meta))| ListedTable { id, meta: Some(meta) }).collect(),
            flushed_seq: contents.flushed_seq,
            is_certain: true,
        }
    }
}

/// Reports a gap that the manifest records: a key range that a table lost earlier, and that no replica has restored
/// yet.
fn known_gap(tree: &ShardFiles, gap: &TableMeta) -> Damage {
    let to = match gap.largest.len() {
        // A key of maximum length stands for the greatest key below the exclusive end of the gap.
        STORED_KEY_BYTES_MAX => Bound::Excluded(successor_key(&gap.largest)),
        _ => Bound::Included(gap.largest.clone()),
    };
    let keys = KeyRange { from: gap.smallest.clone(), to };
    let why = "a block or a large value of this table was lost while the node ran";
    let count = (gap.smallest == gap.largest).then_some(1);
    let lost = Lost::Entries { keys, count };
    tree.damage(&tree.table(gap.id), 0, why, lost)
}

/// Lists the live files of a shard, and adds any corruption of its manifest to `damages`.
pub(super) async fn read(rt: &Rt, tree: &ShardFiles, damages: &mut Vec<Damage>) -> Result<Listing, FileError> {
    let dir = tree.path("");
    let found = RecoveredManifest::read(rt, &dir, tree.owner).await;
    let error = match found.map_err(FileError::from) {
        Ok(read) => return Ok(Listing::certain(tree, &read.contents, damages)),
        Err(error) if is_access_error(&error) => return Err(error),
        Err(error) => error.relative_to(&tree.dir),
    };
    let has_current = error.io.is_none() && rt.read_file(&dir.join(CURRENT)).await.is_ok();
    damages.push(Damage { file: error.file, offset: error.offset, why: error.why, lost: Lost::Nothing });
    let sst = list_names(rt, &dir.join("sst")).await?;
    let on_disk: BTreeSet<u64> = sst.iter().filter_map(|name| table_id(name)).collect();
    let manifests = list_names(rt, &dir).await?;
    let newest = manifests.iter().filter_map(|name| manifest_id(name)).max();
    let Some(newest) = newest else {
        let wal = list_names(rt, &dir.join("wal")).await?;
        let is_empty = on_disk.is_empty() && !wal.iter().any(|name| segment_id(name).is_some());
        if is_empty && !has_current {
            let why = "the files of this shard are missing";
            let keys = KeyRange::ALL;
            let count = None;
            damages.push(tree.damage("", 0, why, Lost::Entries { keys, count }));
        }
        // A shard that was never opened has a CURRENT and nothing else.
        return Ok(ReadableEdits::default().listing(&on_disk, is_empty));
    };
    let path = dir.join(manifest_name(newest));
    let file = match rt.open(&path, Mode::Read).await {
        Ok(file) => read_all(&file).await,
        Err(_) => Vec::new(),
    };
    let header = match Header::decode(Log::Manifest, tree.owner, &file) {
        Err(BadHeader::UnknownFormat(format)) => {
            return Err(FileError::from_newer_version(&path, &format!("format {format}")));
        }
        header => header.ok(),
    };
    let Some(header) = header.or_else(|| recover_header(Log::Manifest, tree.owner, newest, &file)) else {
        return Ok(ReadableEdits::default().listing(&on_disk, false));
    };
    match manifest::replay(&path, &file, header) {
        Ok(contents) if contents.split_gaps_and_tables().1.keys().all(|id| on_disk.contains(id)) => {
            Ok(Listing::certain(tree, &contents, damages))
        }
        _ => {
            let edits = ReadableEdits::read(&file, header);
            damages.extend(edits.gaps.values().map(|gap| known_gap(tree, gap)));
            Ok(edits.listing(&on_disk, false))
        }
    }
}

/// The combined effect of the readable edits of a corrupt manifest.
#[derive(Default)]
struct ReadableEdits {
    tables: BTreeMap<u64, TableMeta>,
    removed: BTreeSet<u64>,
    gaps: BTreeMap<u64, TableMeta>,
    flushed_seq: u64,
}

impl ReadableEdits {
    fn read(file: &[u8], header: Header) -> ReadableEdits {
        let mut edits = ReadableEdits::default();
        let mut reader = LogReader::new(file, header, 1, u64::MAX);
        loop {
            for group in reader.by_ref() {
                if let Ok((edit, _)) = Edit::decode(group.body) {
                    edits.apply(edit);
                }
            }
            match reader.end() {
                End::Broken { .. } => reader.skip_damage(),
                _ => return edits,
            };
        }
    }

    fn apply(&mut self, edit: Edit) {
        for (level, id) in edit.removed {
            if level == GAPS {
                self.gaps.remove(&id);
            } else {
                self.tables.remove(&id);
                self.removed.insert(id);
            }
        }
        for (level, meta) in edit.added {
            if level == GAPS {
                self.gaps.insert(meta.id, meta);
            } else {
                // A table that moves between levels is first removed, and then added again.
                self.removed.remove(&meta.id);
                self.tables.insert(meta.id, meta);
            }
        }
        self.flushed_seq = self.flushed_seq.max(edit.flushed_seq.unwrap_or(0));
    }

    fn listing(mut self, on_disk: &BTreeSet<u64>, is_certain: bool) -> Listing {
        let ids: BTreeSet<u64> = on_disk.difference(&self.removed).chain(self.tables.keys()).copied().collect();
        let tables = ids.into_iter().map(|id| ListedTable { id, meta: self.tables.remove(&id) });
        Listing { tables: tables.collect(), flushed_seq: self.flushed_seq, is_certain }
    }
}
