//! Creates, lists and removes the backups in a node's folder `backups`.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::label::{BackupLabel, FORMAT, LABEL, RecordedReplication, SINGLE_NODE_FORMAT};
use super::{BackupName, FOLDER};
use crate::base::checksummed;
use crate::base::limits::BACKUPS_MAX;
use crate::data_dir::identity;
use crate::http::BACKUP_BUSY_TEXT;
use crate::rt::Rt;
use crate::rt::file::Mode;
use crate::store::format::shard_dir;

/// Why a backup operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BackupError {
    Exists,
    NotFound,
    /// The backup has no data file with the requested path.
    NoSuchFile,
    TooMany,
    /// A node has been started directly in the backup's directory.
    InUse,
    /// Another backup is being created or removed.
    Busy,
    /// The hold has lapsed, or this process has not begun it.
    NotHeld,
    Full(String),
    Failed(String),
}

impl fmt::Display for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            BackupError::Exists => "a backup of this name exists; remove it, or take another name",
            BackupError::NotFound => "there is no complete backup of this name",
            BackupError::NoSuchFile => "the backup has no table or blob file with this path",
            BackupError::NotHeld => "transactions were not held for this backup all the time",
            BackupError::TooMany => &format!("a node keeps {BACKUPS_MAX} backups; remove one"),
            BackupError::InUse => "a node has been started on this backup, so it is left alone",
            BackupError::Busy => BACKUP_BUSY_TEXT,
            BackupError::Full(why) | BackupError::Failed(why) => why,
        };
        f.write_str(text)
    }
}

impl std::error::Error for BackupError {}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> BackupError {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => BackupError::Full(error.to_string()),
            _ => BackupError::Failed(error.to_string()),
        }
    }
}

/// One backup as clients see it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct BackupInfo {
    pub name: String,
    pub path: String,
    /// False if the backup is being created, or its creation was interrupted. The numbers are then 0.
    pub complete: bool,
    pub began_ms: u64,
    pub files: u64,
    pub bytes: u64,
    /// True if the backup was made for a download that has ended.
    #[serde(default)]
    pub leftover: bool,
}

/// The description of a backup that is being created.
pub(crate) struct BackupPlan {
    pub name: BackupName,
    pub node_uuid: u128,
    pub shards: u16,
    pub began_ms: u64,
    /// The node's name in its cluster; `None` for a single node.
    pub member: Option<String>,
    pub replication: Option<RecordedReplication>,
    /// True if there is no other member.
    pub is_whole_store: bool,
    /// Names and contents of the files beside `shards/`. `BACKUP` lists them, so every download and restore has them.
    pub metadata_files: Vec<(&'static str, Vec<u8>)>,
}

impl BackupInfo {
    fn new(data_dir: &Path, name: &BackupName, label: Option<BackupLabel>) -> BackupInfo {
        let files = label.iter().flat_map(|label| &label.files);
        BackupInfo {
            name: name.0.clone(),
            path: name.path_in(data_dir).display().to_string(),
            complete: label.is_some(),
            began_ms: label.as_ref().map_or(0, |label| label.began_ms),
            files: files.clone().count() as u64,
            bytes: files.map(|(_, bytes)| bytes).sum(),
            leftover: false,
        }
    }
}

fn corrupt_file(path: &Path, bad: &checksummed::InvalidFile) -> BackupError {
    BackupError::Failed(format!("{}: {bad}", path.display()))
}

/// The names in a directory, or an empty list if it does not exist.
async fn names(rt: &Rt, dir: &Path) -> io::Result<Vec<String>> {
    match rt.list(dir).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names,
    }
}

async fn has(rt: &Rt, dir: &Path, name: &str) -> io::Result<bool> {
    Ok(names(rt, dir).await?.iter().any(|found| found == name))
}

/// Fails if a node has been started in the backup. A backup has no write-ahead log, so one that has is in use as a data
/// directory.
pub(super) async fn check_not_in_use(rt: &Rt, dir: &Path) -> Result<(), BackupError> {
    if has(rt, &dir.join(shard_dir(0)), "wal").await? { Err(BackupError::InUse) } else { Ok(()) }
}

/// Reads the label of a backup. Fails if the backup is not complete.
pub(super) async fn label_of_complete(rt: &Rt, dir: &Path) -> Result<BackupLabel, BackupError> {
    if !has(rt, dir, identity::FILES[0]).await? {
        return Err(BackupError::NotFound);
    }
    let path = dir.join(LABEL);
    BackupLabel::decode(&rt.read_file(&path).await?).map_err(|bad| corrupt_file(&path, &bad))
}

pub(crate) async fn list(rt: &Rt, data_dir: &Path) -> io::Result<Vec<BackupInfo>> {
    let mut all = Vec::new();
    for name in names(rt, &data_dir.join(FOLDER)).await? {
        if let Some(name) = BackupName::new(name.as_bytes()) {
            let label = label_of_complete(rt, &name.path_in(data_dir)).await;
            all.push(BackupInfo::new(data_dir, &name, label.ok()));
        }
    }
    Ok(all)
}

/// Checks that the name is free, and removes the remains of an interrupted backup with that name.
pub(crate) async fn begin(rt: &Rt, data_dir: &Path, name: &BackupName) -> Result<(), BackupError> {
    let all = names(rt, &data_dir.join(FOLDER)).await?;
    if all.contains(&name.0) {
        if has(rt, &name.path_in(data_dir), identity::FILES[0]).await? {
            return Err(BackupError::Exists);
        }
        remove(rt, data_dir, name).await?;
    } else if all.len() >= BACKUPS_MAX {
        return Err(BackupError::TooMany);
    }
    Ok(())
}

/// Completes a backup once all its shards have been checkpointed.
pub(crate) async fn complete(rt: &Rt, data_dir: &Path, plan: &BackupPlan) -> Result<BackupInfo, BackupError> {
    let dir = plan.name.path_in(data_dir);
    let mut files = shard_files(rt, &dir, plan.shards).await?;
    for (name, content) in &plan.metadata_files {
        rt.replace(&dir.join(name), content).await?;
        files.push(((*name).to_owned(), content.len() as u64));
    }
    let label = BackupLabel {
        format: if plan.member.is_some() { FORMAT } else { SINGLE_NODE_FORMAT },
        name: plan.name.0.clone(),
        member: plan.member.clone(),
        replication: plan.replication,
        began_ms: plan.began_ms,
        missing: Vec::new(),
        unsent: plan.member.is_some().then(Box::default),
        files,
    };
    rt.replace(&dir.join(LABEL), &checksummed::encode(&label)).await?;
    let path = data_dir.join(identity::FILES[0]);
    let node = identity::for_backup(&rt.read_file(&path).await?, plan.node_uuid);
    let node = node.map_err(|bad| corrupt_file(&path, &bad))?;
    for name in identity::FILES {
        rt.replace(&dir.join(name), &node).await?;
    }
    Ok(BackupInfo::new(data_dir, &plan.name, Some(label)))
}

/// Returns the relative paths and the lengths of the shards' files in the backup `dir`.
pub(crate) async fn shard_files(rt: &Rt, dir: &Path, shards: u16) -> io::Result<Vec<(String, u64)>> {
    let mut paths = Vec::new();
    for shard in (0..shards).map(shard_dir) {
        for folder in [format!("{shard}/sst"), shard] {
            let names = rt.list(&dir.join(&folder)).await?.into_iter();
            paths.extend(names.filter(|name| name != "sst").map(|name| format!("{folder}/{name}")));
        }
    }
    let mut files = Vec::new();
    for path in paths {
        let bytes = rt.open(&dir.join(&path), Mode::Read).await?.len();
        files.push((path, bytes));
    }
    Ok(files)
}

/// Removes a backup, whether or not it is complete.
pub(crate) async fn remove(rt: &Rt, data_dir: &Path, name: &BackupName) -> Result<(), BackupError> {
    let all = data_dir.join(FOLDER);
    let dir = name.path_in(data_dir);
    if !has(rt, &all, &name.0).await? {
        return Err(BackupError::NotFound);
    }
    check_not_in_use(rt, &dir).await?;
    remove_all(rt, &dir).await?;
    Ok(rt.sync_dir(&all).await?)
}

/// Removes a directory tree file by file, so that the path operations of the write-ahead log are not starved. Symbolic
/// links are not followed.
async fn remove_all(rt: &Rt, path: &Path) -> io::Result<()> {
    match rt.remove(path).await {
        Err(error) if error.kind() == ErrorKind::IsADirectory => {}
        removed => return removed,
    }
    let names = rt.list(path).await?.into_iter();
    let (first, rest): (Vec<_>, Vec<_>) = names.partition(|name| identity::FILES.contains(&&**name));
    for name in first.iter().rev() {
        rt.remove(&path.join(name)).await?;
        rt.sync_dir(path).await?;
    }
    for name in rest {
        Box::pin(remove_all(rt, &path.join(name))).await?;
    }
    rt.remove_dir(path).await
}
