//! Writes the resharded data directory, in an order that makes an interruption safe.
//!
//! 1. The markers of `data_dir::incomplete`, which prevent a start on OUT until step 5.
//! 2. The hints, the tables and the manifests.
//! 3. The metadata files, except for `NODE`.
//! 4. `DIR/RESHARDED`, which prevents a start on DIR from then on.
//! 5. `OUT/NODE.bak` and `OUT/NODE`.
//!
//! Each step is durable before the next begins, so a node can never start on both directories, unless step 4 fails or
//! is skipped (see [`Copied`] and [`Plan`]).

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::{hints, streaming};
use crate::base::checksummed;
use crate::base::hash::partitioner::overlapping_shards;
use crate::cli::offline::offline_dir::{contents, layout};
use crate::data_dir::backup::folder::shard_files;
use crate::data_dir::backup::label::{BackupLabel, LABEL};
use crate::data_dir::epoch_file;
use crate::data_dir::epoch_file::EpochFile;
use crate::data_dir::identity::{self, NodeIdentity, RESHARDED};
use crate::data_dir::incomplete::INCOMPLETE;
use crate::data_dir::purge_file;
use crate::data_dir::time_file;
use crate::rt::Rt;
use crate::store::error::FileError;
use crate::store::format::Owner;
use crate::store::offline::ShardFiles;
use crate::store::offline::reshard::{NewShard, OldShards, Placement, ProgressReport};

/// The metadata files that do not depend on the shards, and are copied unchanged. `CLOCK` holds the generation counter
/// by which other members detect a rolled-back directory. OUT continues that counter, so the members reject DIR once
/// they have been in contact with OUT.
pub(super) const UNCHANGED_FILES: [&str; 6] =
    ["MEMBERS", "CLOCK", time_file::FILE, purge_file::FILE, LABEL, "RESTORED"];

/// The source, target and shard count of a reshard.
#[derive(Clone)]
pub(super) struct Plan {
    pub(super) dir: PathBuf,
    pub(super) out: PathBuf,
    /// The identity of `dir`.
    pub(super) identity: NodeIdentity,
    /// The number of shards of `out`.
    pub(super) shards: u16,
    /// The content of `RESHARDED`, or `None` if `dir` is a backup, which may be restored any number of times.
    pub(super) marker: Option<String>,
}

/// The result of a successful reshard.
#[derive(Debug, Default)]
pub(super) struct Copied {
    /// The number of rows copied, including tombstones.
    pub(super) rows: u64,
    pub(super) hints: u64,
    /// The error, if `RESHARDED` could not be written. That is tolerated, because the old directory may be on a full or
    /// read-only disk.
    pub(super) marker_error: Option<FileError>,
}

impl Plan {
    /// Describes a new shard, which is created even if it stays empty. `below` is the path within OUT that contains its
    /// `shards/` directory.
    pub(super) fn new_shard(&self, shard: u16, below: PathBuf) -> NewShard {
        let dir = self.out.clone();
        let node = self.identity.node_uuid;
        let owner = Owner { node, shard };
        NewShard {
            tree: ShardFiles { dir, below, owner },
            sources: overlapping_shards(shard, self.shards, self.identity.shards),
            added_rows: Vec::new(),
            is_required: true,
        }
    }
}

/// Returns the path, relative to OUT, of the temporary tables for the data.
fn data_scratch() -> PathBuf {
    Path::new(INCOMPLETE).join("data")
}

/// Writes the new directory. `progress` receives the rows and bytes copied since its last call, and a description of
/// the current stage.
pub(super) async fn copy(
    rt: &Rt,
    plan: &Plan,
    progress: &mut dyn FnMut(u64, usize, &str),
) -> Result<Copied, FileError> {
    let incomplete = plan.out.join(INCOMPLETE);
    let scratch = [plan.out.join(data_scratch()), incomplete.join("hints")];
    let count = plan.identity.shards;
    let partitioner = plan.identity.partitioner;
    let mut data = OldShards::new(rt, count, partitioner, layout(), &scratch[0]).await?;
    let mut hint_logs = OldShards::new(rt, count, partitioner, layout(), &scratch[1]).await?;
    let metadata_files = metadata_files(rt, plan).await?;
    let node_file = node_file(rt, plan).await?;
    let mut hint_trees = Vec::new();
    for tree in contents(rt, &plan.dir, Some(plan.identity)).await?.trees {
        progress(0, 0, &format!("the log of shard {}", tree.owner.shard));
        if tree.below.as_os_str().is_empty() {
            data.load(&tree).await?;
        } else {
            hint_logs.load(&tree).await?;
            hint_trees.push(tree);
        }
    }

    let mut copied = Copied::default();
    let new_logs = hints::new_shards(plan, &hint_logs, &hint_trees).await?;
    let mut report = |step: ProgressReport| {
        copied.hints += step.rows;
        progress(step.rows, step.bytes, &format!("{}% of the hints", step.percent));
    };
    hint_logs.write(&new_logs, hints::placement, &mut report).await?;
    let new_shards = (0..plan.shards).map(|shard| plan.new_shard(shard, PathBuf::new()));
    let mut report = |step: ProgressReport| {
        copied.rows += step.rows;
        progress(step.rows, step.bytes, &format!("{}%", step.percent));
    };
    let by_key: Placement = |row| Some(row.key);
    data.write(&new_shards.collect::<Vec<_>>(), by_key, &mut report).await?;

    for (name, bytes) in &metadata_files {
        replace(rt, &plan.out.join(name), bytes).await?;
    }
    if let Some(text) = &plan.marker {
        copied.marker_error = replace(rt, &plan.dir.join(RESHARDED), text.as_bytes()).await.err();
    } else {
        write_label(rt, plan).await?;
    }
    for name in identity::FILES.iter().rev() {
        replace(rt, &plan.out.join(name), &node_file).await?;
    }
    // These directories are empty, and are ignored once `NODE` exists, so a failure to remove them is harmless.
    for folder in scratch.iter().chain([&incomplete]) {
        rt.remove_dir(folder).await.ok();
    }
    Ok(copied)
}

/// Gives the copy of a backup a `BACKUP` that lists its new files. A damaged one stays, since a node starts without it.
async fn write_label(rt: &Rt, plan: &Plan) -> Result<(), FileError> {
    let path = plan.dir.join(LABEL);
    let bytes = rt.read_file(&path).await.map_err(FileError::io(&path))?;
    let Ok(mut label) = BackupLabel::decode(&bytes) else {
        return Ok(());
    };
    label.files.retain(|(path, _)| !path.starts_with("shards/"));
    label.files.extend(shard_files(rt, &plan.out, plan.shards).await.map_err(FileError::io(&plan.out))?);
    replace(rt, &plan.out.join(LABEL), &checksummed::encode(&label)).await
}

async fn replace(rt: &Rt, path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    rt.replace(path, bytes).await.map_err(FileError::io(path))
}

/// Reads a metadata file. Returns `None` if it does not exist.
async fn read(rt: &Rt, path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    match rt.read_file(path).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(FileError::io(path)),
    }
}

/// Returns the names and contents of the metadata files of OUT, except for `NODE`.
async fn metadata_files(rt: &Rt, plan: &Plan) -> Result<Vec<(&'static str, Vec<u8>)>, FileError> {
    let mut files = Vec::new();
    for name in UNCHANGED_FILES {
        files.extend(read(rt, &plan.dir.join(name)).await?.map(|bytes| (name, bytes)));
    }
    let path = plan.dir.join(epoch_file::FILE);
    // This also rejects a directory that has voted on a membership change and has lost the file.
    let mut epoch = EpochFile::open(rt, &plan.dir)
        .await
        .map_err(|bad| FileError { io: bad.kind, ..FileError::corrupt(&path, 0, bad.why) })?;
    if read(rt, &path).await?.is_some() {
        epoch.streamed = streaming::remap(&epoch.streamed, plan.identity.shards, plan.shards);
        files.push((epoch_file::FILE, checksummed::encode(&epoch)));
    }
    Ok(files)
}

/// Returns the `NODE` of DIR with the new shard count. Its format, UUID and creation time are unchanged.
async fn node_file(rt: &Rt, plan: &Plan) -> Result<Vec<u8>, FileError> {
    let path = plan.dir.join(identity::FILES[0]);
    let bytes = rt.read_file(&path).await.map_err(FileError::io(&path))?;
    identity::with_shards(&bytes, plan.shards).map_err(|bad| FileError::corrupt(&path, 0, bad.to_string()))
}
