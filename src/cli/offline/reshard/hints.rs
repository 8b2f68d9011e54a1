//! Plans the hint logs of the new shards (`data_dir/hint_row.rs` describes their rows).
//!
//! A hint goes to the shard of the client's key. Each hint log also has one row for each member that lists the member's
//! dirty slices. A new log gets the union of these rows from the old logs that overlap it.
//!
//! In a log that has replaced a corrupt one (`hints/1` and higher), a missing row means that the member's hints were
//! lost. If such a log is among the sources of a new log, the new log is therefore written to `hints/1`, and omits the
//! rows of the same members.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::copy::Plan;
use crate::base::record::{OwnedEntry, OwnedRow, OwnedState, Row};
use crate::base::slices::Slices;
use crate::base::version::Version;
use crate::data_dir::hint_folders::HINTS_DIR;
use crate::data_dir::hint_row::{DIRTY, Hint, client_key, section};
use crate::store::error::FileError;
use crate::store::offline::ShardFiles;
use crate::store::offline::reshard::{NewShard, OldShards};

/// The location of a hint log that has replaced a corrupt one.
const REPLACEMENT_LOGS: &str = "hints/1";

/// The dirty slices that one old hint log records.
struct OldLog<'a> {
    tree: &'a ShardFiles,
    /// The dirty slices by the key of their row, which identifies a member.
    dirty: BTreeMap<Vec<u8>, (Version, Slices)>,
}

impl OldLog<'_> {
    fn is_replacement(&self) -> bool {
        self.tree.below != Path::new(HINTS_DIR)
    }
}

/// Returns the client's key, which determines the new shard of a hint. Returns `None` for rows that are not
/// copied: dirty-slice rows, and the tombstones of delivered hints.
pub(super) fn placement(row: Row<'_>) -> Option<&[u8]> {
    let is_hint = row.entry.value().is_some() && !is_dirty_row(row.key);
    is_hint.then(|| client_key(row.key))
}

fn is_dirty_row(key: &[u8]) -> bool {
    key.first_chunk().is_some_and(|tag| key == section(u64::from_be_bytes(*tag), DIRTY))
}

/// Reads the old hint logs in `trees`, and returns the plans of the new ones, in shard order.
pub(super) async fn new_shards(plan: &Plan, old: &OldShards, trees: &[ShardFiles]) -> Result<Vec<NewShard>, FileError> {
    let mut logs = Vec::new();
    for tree in trees {
        let mut dirty = BTreeMap::new();
        let mut visit_row = |row: Row<'_>| {
            let Some(value) = row.entry.value() else {
                return Ok(());
            };
            match value.try_into() {
                Ok(bytes) if is_dirty_row(row.key) => {
                    dirty.insert(row.key.to_vec(), (row.entry.version, Slices::from_bytes(bytes)));
                    Ok(())
                }
                _ if Hint::decode(row).is_some() => Ok(()),
                _ => Err(format!("row {} is not a hint", row.key.escape_ascii())),
            }
        };
        old.read(tree.owner.shard, &mut visit_row).await?;
        logs.push(OldLog { tree, dirty });
    }
    (0..plan.shards).map(|shard| new_shard(plan, shard, &logs)).collect()
}

fn new_shard(plan: &Plan, shard: u16, logs: &[OldLog<'_>]) -> Result<NewShard, FileError> {
    let mut new = plan.new_shard(shard, PathBuf::from(HINTS_DIR));
    let sources = logs.iter().filter(|log| new.sources.contains(&log.tree.owner.shard));
    let mut union: BTreeMap<&[u8], (Version, Slices)> = BTreeMap::new();
    for (key, (version, slices)) in sources.clone().flat_map(|log| &log.dirty) {
        let (newest, all) = union.entry(key).or_default();
        *newest = (*version).max(*newest);
        all.union(slices);
    }
    let replacements: Vec<_> = sources.filter(|log| log.is_replacement()).collect();
    new.is_required = !replacements.is_empty();
    if new.is_required {
        new.tree.below = PathBuf::from(REPLACEMENT_LOGS);
    }
    for (key, (version, slices)) in union {
        match replacements.iter().find(|log| !log.dirty.contains_key(key)) {
            // One row cannot express both that hints were lost and that particular slices are dirty.
            Some(log) if !slices.is_empty() => {
                let why = "hints were lost here, and the node has not yet recorded which rows to send \
                           instead; start it once and stop it";
                return Err(FileError::corrupt(&log.tree.dir.join(&log.tree.below), 0, why));
            }
            None if new.is_required || !slices.is_empty() => {
                let value = slices.to_bytes().into();
                let text = false;
                let state = OwnedState::Live { value, text };
                let entry = OwnedEntry { version, state };
                new.added_rows.push(OwnedRow { key: key.into(), entry });
            }
            _ => {}
        }
    }
    Ok(new)
}
