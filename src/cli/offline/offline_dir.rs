//! Opens the data directory of a stopped node, for the commands that check it or copy it to a new directory.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::base::checksummed;
use crate::base::limits::SHARDS_MAX;
use crate::cli::config::Settings;
use crate::cli::config::paths::{check_input_path, check_output_path};
use crate::cli::{StartError, backups};
use crate::data_dir::epoch_file;
use crate::data_dir::hint_folders::folder_in_use;
use crate::data_dir::identity::{self, NodeFiles, NodeIdentity};
use crate::data_dir::purge_file;
use crate::rt::linux::DirLock;
use crate::rt::{Rt, blocking_fs, linux};
use crate::store::error::FileError;
use crate::store::format::Owner;
use crate::store::offline;
use crate::store::offline::{Damage, Layout, Lost, ShardFiles};

/// The exit code for files that could not be read, regardless of their content.
pub(super) const EXIT_UNREADABLE: u8 = 3;

const EMPTY_NAME: &str = "the name of a directory is empty";

/// The only entry of a newly created ext4 volume.
pub(in crate::cli) const LOST_AND_FOUND: &str = "lost+found";

/// The newest format of the metadata files that this program can read.
const FORMAT: u32 = epoch_file::FORMAT;

/// A data directory that is held so that no node can use it while this value exists.
pub(in crate::cli) struct OfflineDir {
    pub(in crate::cli) dir: PathBuf,
    /// The identity, or `None` if both `NODE` and `NODE.bak` are corrupt or missing.
    pub(in crate::cli) identity: Option<NodeIdentity>,
    /// The corruption that was found in the metadata files.
    pub(in crate::cli) damages: Vec<Damage>,
    _lock: Option<DirLock>,
}

/// The shard count of a data directory, and the LSM trees of its shards and hint logs.
pub(in crate::cli) struct Contents {
    pub(super) shards: u16,
    pub(in crate::cli) trees: Vec<ShardFiles>,
}

impl OfflineDir {
    /// Checks that no node is running on `dir`, and reads its metadata files.
    pub(in crate::cli) fn open(dir: &Path) -> Result<OfflineDir, StartError> {
        if blocking_fs::is_file_or_pipe(dir) {
            let error = format!("{} is a file, not a directory", dir.display());
            return Err(with_failure_exit(StartError::new(error, "if it is a backup, unpack it with tar -xf")));
        }
        let lock = linux::hold_stopped(dir).map_err(cannot_read)?;
        let NodeFiles { identity, problems } = identity::inspect(dir).map_err(with_failure_exit)?;
        let has_shards = blocking_fs::list(&dir.join("shards")).is_ok_and(|names| !names.is_empty());
        if identity.is_none() && !has_shards {
            let error = format!("{} is no data directory of kvstore", dir.display());
            return Err(with_failure_exit(match backups::describe_nested(dir) {
                Some(nested) => {
                    StartError::new(format!("{error}, but {nested}"), "name the directory of the backup itself")
                }
                None => StartError::new(error, "name the directory that the node has as its -dir"),
            }));
        }
        let mut offline_dir = OfflineDir { dir: dir.to_owned(), identity, damages: Vec::new(), _lock: lock };
        for (path, why) in problems {
            offline_dir.record_damage(&path, why);
        }
        for name in ["MEMBERS", "CLOCK", "EPOCH", purge_file::FILE] {
            let path = dir.join(name);
            match blocking_fs::read_small(&path) {
                Ok(None) => {}
                Ok(Some(bytes)) => {
                    if let Err(bad) = checksummed::decode::<serde_json::Value>(&bytes, FORMAT) {
                        offline_dir.record_damage(&path, bad.to_string());
                    }
                }
                Err(error) => offline_dir.record_damage(&path, error.to_string()),
            }
        }
        Ok(offline_dir)
    }

    fn record_damage(&mut self, path: &Path, why: String) {
        self.damages.push(Damage {
            file: path.strip_prefix(&self.dir).unwrap_or(path).to_owned(),
            offset: 0,
            why,
            lost: Lost::Nothing,
        });
    }
}

/// Rejects `new` as the target for a copy of `dir` unless it is empty or absent, because an old file in it would be
/// mistaken for data.
pub(super) fn check_empty_target(dir: &Path, new: &Path, hint: &str) -> Result<(), StartError> {
    let refused = |why: &str| StartError::usage(format!("{}: {why}", new.display()), hint);
    check_disjoint(dir, new, hint)?;
    match blocking_fs::list(new) {
        Ok(names) if names.iter().all(|name| name == LOST_AND_FOUND) => Ok(()),
        Ok(_) => Err(refused("it is not empty; name a new directory")),
        Err(error) => Err(refused(&error.to_string())),
    }
}

/// Rejects `new` as the target for a copy of `dir` if either directory contains the other, or is an address.
pub(in crate::cli) fn check_disjoint(dir: &Path, new: &Path, hint: &str) -> Result<(), StartError> {
    if dir.as_os_str().is_empty() {
        return Err(StartError::usage(EMPTY_NAME, hint));
    }
    check_input_path(dir)?;
    check_new_path(new, hint)?;
    if blocking_fs::is_within(new, dir) || blocking_fs::is_within(dir, new) {
        return Err(StartError::usage(format!("{}: one of the two directories is in the other", new.display()), hint));
    }
    Ok(())
}

/// Rejects a path that cannot be meant as the name of a directory to write.
pub(in crate::cli) fn check_new_path(new: &Path, hint: &str) -> Result<(), StartError> {
    if new.as_os_str().is_empty() {
        return Err(StartError::usage(EMPTY_NAME, hint));
    }
    check_output_path(new)?;
    // `missing/../data` appears not to exist, but refers to `data` as soon as `missing` has been created.
    let is_missing = |path: &Path| blocking_fs::list(path).is_ok_and(|names| names.is_empty());
    if new.ancestors().any(|ancestor| ancestor.ends_with("..") && is_missing(ancestor)) {
        return Err(StartError::usage(format!("{}: the folder before .. does not exist", new.display()), hint));
    }
    Ok(())
}

/// Returns the table layout for a copied directory, which is that of the default settings.
pub(super) fn layout() -> Layout {
    let defaults = Settings::defaults();
    Layout { keys_per_block_max: defaults.keys_per_block_max, bloom: defaults.bloom_l1 }
}

/// Changes the exit code of `error` to [`EXIT_UNREADABLE`]. A hint that was written for a node's start no longer
/// advises its flag `-dir`.
pub(in crate::cli) fn with_failure_exit(error: impl Into<StartError>) -> StartError {
    let error = error.into();
    StartError { exit: EXIT_UNREADABLE, hint: error.hint.replace("another -dir", "another directory"), ..error }
}

/// Finds the shards of a directory and their hint logs.
pub(in crate::cli) async fn contents(
    rt: &Rt,
    dir: &Path,
    identity: Option<NodeIdentity>,
) -> Result<Contents, FileError> {
    let (node_uuid, shards) = match identity {
        Some(identity) => (identity.node_uuid, identity.shards),
        None => infer_identity(rt, dir).await?,
    };
    let mut trees = Vec::new();
    for shard in 0..shards {
        let hints = folder_in_use(rt, dir, shard).await;
        let hints = hints.map_err(FileError::io(dir))?;
        for below in std::iter::once(PathBuf::new()).chain(hints) {
            trees.push(ShardFiles { dir: dir.to_owned(), below, owner: Owner { node: node_uuid, shard } });
        }
    }
    Ok(Contents { shards, trees })
}

/// Infers the UUID and the shard count from the files of the shards, for a directory without a usable `NODE`.
async fn infer_identity(rt: &Rt, dir: &Path) -> Result<(u128, u16), FileError> {
    let below = dir.join("shards");
    let names = rt.list(&below).await.map_err(FileError::io(&below))?;
    let last = names.iter().filter_map(|name| name.parse::<u16>().ok()).max();
    let shards = last.map_or(0, |last| last.saturating_add(1).min(SHARDS_MAX));
    let mut node_uuid = None;
    for shard in 0..shards {
        if node_uuid.is_none() {
            node_uuid = offline::writer_uuid(rt, dir, shard).await;
        }
    }
    Ok((node_uuid.unwrap_or_default(), shards))
}

/// Runs `body` on an offline runtime that reads `dir` and, if given, writes to `out`. Converts its errors for the
/// command line.
pub(in crate::cli) fn run_offline<T, B, F>(dir: &Path, out: Option<&Path>, body: B) -> Result<T, StartError>
where
    T: Send + 'static,
    B: Fn(Rt) -> F + Clone + Send + 'static,
    F: Future<Output = Result<T, FileError>> + 'static,
{
    let result = linux::run_offline(dir, out, body).map_err(cannot_read)?;
    result.map_err(|error| {
        let hint = match error.io {
            None | Some(ErrorKind::PermissionDenied) => "run it as the user that the node runs as, or as root",
            Some(ErrorKind::Unsupported) => "use the kvstore that the node runs, or a later one",
            Some(kind) => linux::remedy(kind),
        };
        with_failure_exit(StartError::new(error.to_string(), hint))
    })
}

/// Converts a startup error of the runtime, with hints for a directory that is read instead of served.
fn cannot_read(error: linux::StartError) -> StartError {
    let hint = match &error {
        linux::StartError::DirLocked { .. } => "stop the node first: its files change while it runs",
        linux::StartError::DirUnusable { .. } => {
            "name the data directory of a stopped node, as a user that may read it"
        }
        other => other.hint(),
    };
    with_failure_exit(StartError::new(error.to_string(), hint))
}
