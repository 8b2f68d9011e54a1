//! Backups in the local file system (docs/backup.md). This file recognises and verifies the backup of one member.
//!
//! A member's backup is a data directory with a file `BACKUP`, which lists all its other files except `NODE`. A backup
//! set is a directory with one such backup for each member of a cluster. `client::backup` downloads sets.

pub(super) mod coverage;
pub(super) mod restore;
pub(super) mod reuse;
pub(super) mod rotation;
pub(super) mod staging;
pub(super) mod start;
mod start_command;
pub(super) mod stream;

use std::io::{self, ErrorKind};
use std::path::Path;

use super::StartError;
use super::offline::offline_dir::{OfflineDir, with_failure_exit};
use super::offline::{damage_report, offline_dir};
use crate::data_dir::backup::label::{LABEL, read_label};
use crate::data_dir::backup::set::{self, BackupSet};
use crate::data_dir::{DirError, read_within};
use crate::rt::{blocking_fs, tree};
use crate::store::offline;
use crate::store::offline::{Damage, Lost, LostWrites};

/// A message names at most this many nested backups.
const NESTED_SHOWN: usize = 3;

/// True if `dir` is a backup on which no node has started, so that `BACKUP` still describes its files.
pub(super) fn is_unused(dir: &Path) -> bool {
    let has = |name: &str| tree::exists(&dir.join(name));
    has(LABEL) && !has("LOCK") && !has("node.log") && !has_served(dir)
}

/// True if a node has opened the shards in `dir`. A backup has no write-ahead log.
fn has_served(dir: &Path) -> bool {
    let shards = dir.join("shards");
    let names = blocking_fs::list(&shards).unwrap_or_default();
    names.iter().any(|name| tree::exists(&shards.join(name).join("wal")))
}

/// Reads the `BACKUPSET` in `dir`, if there is one.
pub(super) fn read_set(dir: &Path) -> Result<Option<BackupSet>, StartError> {
    let path = dir.join(set::FILE);
    if !tree::exists(&path) {
        return Ok(None);
    }
    let bytes = blocking_fs::read_small(&path).map_err(io_failure(&path))?;
    let hint = "each folder beside it is the backup of one member, and can be named instead";
    let set = BackupSet::decode(&bytes.unwrap_or_default());
    set.map(Some).map_err(|why| StartError::new(format!("{}: {why}", path.display()), hint))
}

/// Returns the sorted names of the backups and backup sets that are direct subdirectories of `dir`.
fn nested(dir: &Path) -> Vec<String> {
    let mut names = blocking_fs::list(dir).unwrap_or_default();
    names.retain(|name| {
        let has = |file: &str| tree::exists(&dir.join(name).join(file));
        is_unused(&dir.join(name)) || has(set::FILE)
    });
    names.sort_unstable();
    names
}

/// Returns a clause for a message that names the backups directly within `dir`, if there are any.
pub(super) fn describe_nested(dir: &Path) -> Option<String> {
    let names = nested(dir);
    let path = |name: &String| dir.join(name).display().to_string();
    let shown: Vec<String> = names.iter().take(NESTED_SHOWN).map(path).collect();
    match names.len() {
        0 => None,
        1 => Some(format!("{} is a backup", shown[0])),
        2..=NESTED_SHOWN => Some(format!("{} are backups", shown.join(", "))),
        all => Some(format!("{} and {} more are backups", shown.join(", "), all - NESTED_SHOWN)),
    }
}

/// Reports backups that are nested in a backup. If its target exists, `cp -a` copies a new backup into the old one
/// instead of replacing it.
pub(super) fn nested_as_damage(dir: &Path) -> Vec<Damage> {
    let damage = |name: String| Damage {
        why: format!(
            "{} is another backup, which was copied into this one instead of replacing it; move it out",
            dir.join(&name).display()
        ),
        file: name.into(),
        offset: 0,
        lost: Lost::Nothing,
    };
    nested(dir).into_iter().map(damage).collect()
}

/// Returns the finding for a member's backup that is missing from a set. Its content is unknown, so all writes count as
/// lost.
pub(super) fn lost_file(path: &str, why: String) -> Damage {
    let lost = Lost::Writes(LostWrites { first: 1, last: None, since_ms: None, until_ms: None });
    Damage { file: path.into(), offset: 0, why, lost }
}

/// Compares the files of an unused backup with the list in its `BACKUP`. The rows that are lost with a shard's file are
/// reported separately, by `offline::check`.
pub(super) fn check_listed_files(dir: &Path) -> Vec<Damage> {
    let damage = |path: &str, why: String| Damage { file: path.into(), offset: 0, why, lost: Lost::Nothing };
    let files = match read_label(dir) {
        Ok(Some(label)) => label.files,
        Ok(None) => return vec![damage(LABEL, "missing".to_owned())],
        Err(why) => return vec![damage(LABEL, why)],
    };
    let faulty = files.iter().filter_map(|(path, bytes)| {
        let why = check_listed_file(dir, path, *bytes).err()?;
        Some(damage(path, why))
    });
    faulty.collect()
}

fn check_listed_file(dir: &Path, path: &str, listed_bytes: u64) -> Result<(), String> {
    let file = dir.join(path);
    match tree::file_len(&file) {
        Ok(bytes) if bytes == listed_bytes => {}
        Ok(bytes) => {
            return Err(format!("it has {bytes} bytes, and {LABEL} lists {listed_bytes}"));
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Err(format!("{LABEL} lists it, but it is missing"));
        }
        Err(error) => return Err(error.to_string()),
    }
    if path.contains('/') {
        return Ok(());
    }
    // Every file outside `shards/` is one line of JSON with a checksum.
    read_within::<serde::de::IgnoredAny>(&file, listed_bytes, u32::MAX).map(drop)
}

/// Reads every file of a member's backup, and describes the first corruption found, if any.
pub(super) fn first_damage(dir: &Path) -> Result<Option<String>, StartError> {
    let offline = OfflineDir::open(dir)?;
    let listed = check_listed_files(dir);
    if let Some(damage) = offline.damages.iter().chain(&listed).next() {
        return Ok(Some(damage_report::describe_location(damage)));
    }
    Ok(check_shards(&offline, |_| true)?.first().map(damage_report::describe_location))
}

/// Reads the files of the shards whose numbers `is_chosen` accepts, and returns the first corruption in each file.
fn check_shards(
    offline: &OfflineDir,
    is_chosen: impl Fn(u16) -> bool + Clone + Send + 'static,
) -> Result<Vec<Damage>, StartError> {
    let dir = offline.dir.clone();
    let identity = offline.identity;
    offline_dir::run_offline(&offline.dir, None, move |rt| {
        let dir = dir.clone();
        let is_chosen = is_chosen.clone();
        async move {
            let mut damages = Vec::<Damage>::new();
            let mut note = |damage: Damage| {
                if damages.iter().all(|known| known.file != damage.file) {
                    damages.push(damage);
                }
            };
            let trees = offline_dir::contents(&rt, &dir, identity).await?.trees;
            for tree in trees.iter().filter(|tree| is_chosen(tree.owner.shard)) {
                offline::check(&rt, tree, &mut note).await?;
            }
            Ok(damages)
        }
    })
}

/// Returns a function that converts an I/O error on `path` into an error with exit code 3.
pub(super) fn io_failure(path: &Path) -> impl Fn(io::Error) -> StartError {
    move |error| with_failure_exit(DirError::io(path)(error))
}
