//! The files of a node's backups. `backups/NAME` in the data directory is itself a data directory.
//!
//! A backup consists of a checkpoint of every shard, then the metadata files, `BACKUP` and finally `NODE`. No node
//! starts on shards without `NODE`, so that file is written last, sent last and removed first. After any interruption,
//! a backup is therefore either complete or rejected. A backup has a new `node_uuid`, so that running members do not
//! mistake it for the directory that they know.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::tar;
use crate::base::checksummed;
use crate::base::checksummed::node_format;
use crate::base::limits::{BACKUP_NAME_BYTES_MAX, BACKUP_PIECE_BYTES, BACKUPS_MAX};
use crate::base::slices::Slices;
use crate::cluster::quorum::ChosenQuorums;
use crate::http::BACKUP_BUSY_TEXT;
use crate::rt::Rt;
use crate::rt::disk::IoClass;
use crate::rt::file::Mode;
use crate::store::format::shard_dir;

/// The file that describes a backup.
pub(crate) const LABEL: &str = "BACKUP";
/// The file with the configuration that a restored member uses instead of its flags.
pub(crate) const RESTORED: &str = "RESTORED";
/// The prefix of the name that `kvstore backup -to` gives a backup on the nodes. The rest is unique to the run.
pub(crate) const DOWNLOAD_PREFIX: &str = "download-";
/// The newest format of `BACKUP` and of `RESTORED`.
const FORMAT: u32 = 1;
/// The folder of all backups, in the data directory.
pub(crate) const FOLDER: &str = "backups";
/// The files that mark a directory as complete, in the order in which they are written.
pub(crate) const IDENTITY: [&str; 2] = ["NODE", "NODE.bak"];

/// The name of a backup, validated so that it cannot escape the backup folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupName(String);

/// A backup operation.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BackupRequest {
    Create(BackupName),
    Remove(BackupName),
    List,
    /// Read the first chunk of a backup's archive.
    Download(BackupName, BackupPart),
    /// Read the next chunk of an archive.
    DownloadMore(Archive),
    /// From core 0, which is creating a backup: add checkpoints of this core's shards to this directory, which has this
    /// `node_uuid`.
    Checkpoint(PathBuf, u128),
    /// Take this step on all cores.
    Hold(Holder, HoldStep),
    /// Take this step on the receiving core.
    HoldOnCore(Holder, HoldStep),
    /// The run that downloads this backup is in this state.
    Report(BackupName, DownloadState),
    /// From core 0: look for damage in the tables of this core, which a damaged backup shares.
    VerifyTables,
}

/// What a run of `kvstore backup -to` or `-into` reports to the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DownloadState {
    Running,
    /// The backups of all members are stored and verified.
    Verified,
    Failed,
    /// The run has failed, because the backup of this node is damaged.
    Damaged,
}

/// The backup for which transactions are held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    /// A client's backup of all members. The client may die, so its hold is a lease.
    Client(BackupName),
    /// The backup that a node without other members is making of itself.
    Node,
}

/// A step in holding transactions, so that a backup has each wholly or not at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HoldStep {
    /// Stop committing transactions and releasing their records.
    Begin,
    /// Abort the pending transactions, whose commits may be under way. All members must have begun.
    Abort,
    Renew,
    /// End the hold, and confirm that it had no break.
    End,
}

/// What a download sends of a backup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BackupPart {
    All,
    /// All files except the [data files](is_data_file).
    Metadata,
    /// The data file with this path.
    File(String),
    /// Instead of an archive, a line for each data file: its XXH3-128 in hex, two spaces, and its path.
    Checksums,
}

/// The result of a successful backup operation.
#[derive(Debug)]
pub(crate) enum BackupReply {
    /// An intermediate step in the creation of a backup.
    Step,
    /// A core has added its checkpoints. It had yet to hand over these slices.
    Checkpointed(Box<Slices>),
    Created(BackupInfo),
    Removed,
    Reported,
    /// A step of a hold is done. These members have sent requests since it began.
    Held(BTreeSet<String>),
    Listed(Vec<BackupInfo>),
    /// A chunk of an archive, and the rest of the archive if there is more.
    Chunk(Vec<u8>, Option<Archive>),
}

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

pub(crate) type BackupResult = Result<BackupReply, BackupError>;

/// The content of `BACKUP`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupLabel {
    format: u32,
    pub name: String,
    /// The node's name in its cluster, or `None` for a standalone node.
    pub member: Option<String>,
    /// Every write that was answered before this time is in the backup.
    pub began_ms: u64,
    /// The relative paths and lengths of the backup's files, except `BACKUP` and `NODE`.
    pub files: Vec<(String, u64)>,
    /// `None` for a single node, and in backups made before 0.9.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<RecordedReplication>,
    /// The members that `kvstore backup -allow-down` has left out. The command adds them after the download.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The slices that the member no longer replicated, but had yet to hand over. It is `None` for a single node, and
    /// in backups made before 0.13.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsent: Option<Box<Slices>>,
}

/// The backup from which a data directory was restored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub name: String,
    pub began_ms: u64,
    /// The members that the backup has left out.
    #[serde(default, skip_serializing)]
    pub missing: Vec<String>,
    /// The slices that the member had yet to hand over.
    #[serde(default, skip_serializing)]
    pub unsent: Option<Box<Slices>>,
}

/// The replication factor of a cluster, which may exceed its number of members, and a member's quorums for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replication {
    pub n: u16,
    pub w: u16,
    pub r: u16,
}

/// What a backup records of N, W and R.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedReplication {
    #[serde(flatten)]
    pub in_force: Replication,
    /// Whether W, and whether R, was chosen instead of being the default. Backups up to 0.17.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<(bool, bool)>,
}

impl RecordedReplication {
    /// Returns the quorums that a restored member keeps. A 1 in a backup that does not say may be the default of its
    /// time, so it gives way to a majority.
    pub(crate) fn chosen_quorums(self) -> ChosenQuorums {
        let Replication { w, r, .. } = self.in_force;
        let (is_w_chosen, is_r_chosen) = self.chosen.unwrap_or((w > 1, r > 1));
        ChosenQuorums { write: is_w_chosen.then_some(w), read: is_r_chosen.then_some(r) }
    }
}

/// The content of `RESTORED`: what the cluster had decided when the backup was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restored {
    format: u32,
    /// The members, zones, replication factor and virtual nodes, as in `MEMBERS`.
    topology: String,
    /// The token names, as in `MEMBERS`. Versions up to 0.11.0 would ignore the whole file if `topology` had them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    places: String,
    pub replication: Option<RecordedReplication>,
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
    /// The slices that the cores had yet to hand over.
    pub unsent: Box<Slices>,
    /// True if there is no other member.
    pub is_whole_store: bool,
    /// Names and contents of the files beside `shards/`. `BACKUP` lists them, so every download and restore has them.
    pub metadata_files: Vec<(&'static str, Vec<u8>)>,
}

/// The part of a backup's tar archive that has not been sent yet.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Archive {
    dir: PathBuf,
    label: BackupLabel,
    part: BackupPart,
    files: VecDeque<String>,
    /// The number of bytes of the first file that have been sent.
    sent: u64,
    /// The last block that was read, which is sent with the next chunk. `shared::tar` accepts an archive that is cut
    /// off between two files, so no chunk may end there.
    withheld: Vec<u8>,
}

impl BackupName {
    pub(crate) const RULE: &str = "the name of a backup has 1 to 64 of A-Z a-z 0-9 . _ - and no dot in front";

    pub(crate) fn new(name: &[u8]) -> Option<BackupName> {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
        let fits = (1..=BACKUP_NAME_BYTES_MAX).contains(&name.len());
        let is_good = fits && name.iter().all(is_plain) && !name.starts_with(b".");
        is_good.then(|| BackupName(String::from_utf8_lossy(name).into_owned()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The directory of this backup below the given data directory.
    pub(crate) fn path_in(&self, data_dir: &Path) -> PathBuf {
        data_dir.join(FOLDER).join(&self.0)
    }
}

/// True for a name such as `download-2026-12-26T031500.123Z-0a9f`, which `kvstore backup -to` has chosen. Operators may
/// use the prefix too, so the whole name must match.
pub(crate) fn is_download(name: &str) -> bool {
    let Some((time, random)) = name.strip_prefix(DOWNLOAD_PREFIX).and_then(|rest| rest.rsplit_once('-')) else {
        return false;
    };
    time.replace(|c: char| c.is_ascii_digit(), "0") == "0000-00-00T000000.000Z"
        && random.len() == 4
        && random.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl DownloadState {
    pub(crate) const RULE: &str = "state is running, verified, failed or damaged";

    pub(crate) fn new(name: &[u8]) -> Option<DownloadState> {
        [Self::Running, Self::Verified, Self::Failed, Self::Damaged]
            .into_iter()
            .find(|state| state.name().as_bytes() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            DownloadState::Running => "running",
            DownloadState::Verified => "verified",
            DownloadState::Failed => "failed",
            DownloadState::Damaged => "damaged",
        }
    }
}

impl HoldStep {
    pub(crate) const RULE: &str = "step is begin, abort, renew or end";

    pub(crate) fn new(name: &[u8]) -> Option<HoldStep> {
        let all = [Self::Begin, Self::Abort, Self::Renew, Self::End];
        all.into_iter().find(|step| step.name().as_bytes() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            HoldStep::Begin => "begin",
            HoldStep::Abort => "abort",
            HoldStep::Renew => "renew",
            HoldStep::End => "end",
        }
    }
}

impl BackupPart {
    pub(crate) const RULE: &str = "part is checksums, metadata, or a path that checksums lists";

    pub(crate) fn new(part: &[u8]) -> Option<BackupPart> {
        match str::from_utf8(part).ok()? {
            "checksums" => Some(BackupPart::Checksums),
            "metadata" => Some(BackupPart::Metadata),
            path => is_data_file(path).then(|| BackupPart::File(path.to_owned())),
        }
    }

    fn includes(&self, path: &str) -> bool {
        match self {
            BackupPart::All => true,
            BackupPart::Metadata => !is_data_file(path),
            BackupPart::File(only) => path == only,
            BackupPart::Checksums => is_data_file(path),
        }
    }
}

/// True for the path of a table or a blob file. These files never change, so backups can share them.
pub(crate) fn is_data_file(path: &str) -> bool {
    path.contains("/sst/")
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> BackupError {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => BackupError::Full(error.to_string()),
            _ => BackupError::Failed(error.to_string()),
        }
    }
}

impl BackupLabel {
    pub(crate) fn decode(bytes: &[u8]) -> Result<BackupLabel, checksummed::InvalidFile> {
        checksummed::decode(bytes, FORMAT)
    }

    /// Lists the files of the shards in `dir` in place of those that the backup was made with.
    pub(crate) async fn relist_shards(&mut self, rt: &Rt, dir: &Path, shards: u16) -> io::Result<()> {
        let paths = shard_paths(rt, dir, shards).await?;
        self.files.retain(|(path, _)| !path.starts_with("shards/"));
        self.files.extend(with_lengths(rt, dir, paths).await?);
        Ok(())
    }

    /// Reads the label of a backup. Fails if the backup is not complete.
    async fn read(rt: &Rt, dir: &Path) -> Result<BackupLabel, BackupError> {
        if !has(rt, dir, IDENTITY[0]).await? {
            return Err(BackupError::NotFound);
        }
        let path = dir.join(LABEL);
        BackupLabel::decode(&rt.read_file(&path).await?).map_err(|bad| corrupt_file(&path, &bad))
    }
}

impl Origin {
    /// Decodes the content of `BACKUP`.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Origin, checksummed::InvalidFile> {
        checksummed::decode(bytes, FORMAT)
    }
}

impl Restored {
    /// Records the topology whose text is `fields`.
    pub(crate) fn new(fields: &str, replication: Option<RecordedReplication>) -> Restored {
        let (topology, places) = fields.split_once(";places=").unwrap_or((fields, ""));
        Restored { format: FORMAT, topology: topology.to_owned(), places: places.to_owned(), replication }
    }

    /// Returns the text of the recorded topology.
    pub(crate) fn fields(&self) -> String {
        if self.places.is_empty() { self.topology.clone() } else { format!("{};places={}", self.topology, self.places) }
    }

    /// True if the topology whose text is `fields` differs from the recorded one at most in its token names.
    pub(crate) fn matches(&self, fields: &str) -> bool {
        self.topology == Restored::new(fields, None).topology
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Restored, checksummed::InvalidFile> {
        checksummed::decode(bytes, FORMAT)
    }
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
async fn check_not_in_use(rt: &Rt, dir: &Path) -> Result<(), BackupError> {
    if has(rt, &dir.join(shard_dir(0)), "wal").await? { Err(BackupError::InUse) } else { Ok(()) }
}

pub(crate) async fn list(rt: &Rt, data_dir: &Path) -> io::Result<Vec<BackupInfo>> {
    let mut all = Vec::new();
    for name in names(rt, &data_dir.join(FOLDER)).await? {
        if let Some(name) = BackupName::new(name.as_bytes()) {
            let label = BackupLabel::read(rt, &name.path_in(data_dir)).await;
            all.push(BackupInfo::new(data_dir, &name, label.ok()));
        }
    }
    Ok(all)
}

/// Checks that the name is free, and removes the remains of an interrupted backup with that name.
pub(crate) async fn begin(rt: &Rt, data_dir: &Path, name: &BackupName) -> BackupResult {
    let all = names(rt, &data_dir.join(FOLDER)).await?;
    if all.contains(&name.0) {
        if has(rt, &name.path_in(data_dir), IDENTITY[0]).await? {
            return Err(BackupError::Exists);
        }
        remove(rt, data_dir, name).await?;
    } else if all.len() >= BACKUPS_MAX {
        return Err(BackupError::TooMany);
    }
    Ok(BackupReply::Step)
}

/// Completes a backup once all its shards have been checkpointed.
pub(crate) async fn complete(rt: &Rt, data_dir: &Path, plan: &BackupPlan) -> BackupResult {
    let dir = plan.name.path_in(data_dir);
    let mut paths = shard_paths(rt, &dir, plan.shards).await?;
    for (name, content) in &plan.metadata_files {
        let content = match *name {
            "MEMBERS" => inherit_decision(rt, data_dir, content).await?,
            _ => content.clone(),
        };
        rt.replace(&dir.join(name), &content).await?;
        paths.push((*name).to_owned());
    }
    let files = with_lengths(rt, &dir, paths).await?;
    let label = BackupLabel {
        format: FORMAT,
        name: plan.name.0.clone(),
        member: plan.member.clone(),
        replication: plan.replication,
        began_ms: plan.began_ms,
        missing: Vec::new(),
        unsent: plan.member.is_some().then(|| plan.unsent.clone()),
        files,
    };
    rt.replace(&dir.join(LABEL), &checksummed::encode(&label)).await?;
    // The backup inherits the rest of this node's `NODE` file, except for the format number that marks a directory with
    // votes.
    let node_file = data_dir.join(IDENTITY[0]);
    let read = checksummed::decode(&rt.read_file(&node_file).await?, u32::MAX);
    let mut identity: serde_json::Map<_, _> = read.map_err(|bad| corrupt_file(&node_file, &bad))?;
    identity.insert("node_uuid".to_owned(), format!("{:032x}", plan.node_uuid).into());
    node_format::set_voted(&mut identity, false);
    for name in IDENTITY {
        rt.replace(&dir.join(name), &checksummed::encode(&identity)).await?;
    }
    Ok(BackupReply::Created(BackupInfo::new(data_dir, &plan.name, Some(label))))
}

/// Returns the paths of the shards' files in the backup `dir`, relative to it.
async fn shard_paths(rt: &Rt, dir: &Path, shards: u16) -> io::Result<Vec<String>> {
    let mut paths = Vec::new();
    for shard in (0..shards).map(shard_dir) {
        for folder in [format!("{shard}/sst"), shard] {
            let names = rt.list(&dir.join(&folder)).await?.into_iter();
            paths.extend(names.filter(|name| name != "sst").map(|name| format!("{folder}/{name}")));
        }
    }
    Ok(paths)
}

async fn with_lengths(rt: &Rt, dir: &Path, paths: Vec<String>) -> io::Result<Vec<(String, u64)>> {
    let mut files = Vec::new();
    for path in paths {
        let bytes = rt.open(&dir.join(&path), Mode::Read).await?.len();
        files.push((path, bytes));
    }
    Ok(files)
}

/// Returns the `MEMBERS` of a backup, marked as decided if its list is the one in this node's `RESTORED`. A restored
/// cluster has not voted yet, and its own backups must override the flags all the same.
async fn inherit_decision(rt: &Rt, data_dir: &Path, members: &[u8]) -> Result<Vec<u8>, BackupError> {
    if !has(rt, data_dir, RESTORED).await? {
        return Ok(members.to_vec());
    }
    let path = data_dir.join(RESTORED);
    let bytes = rt.read_file(&path).await?;
    let restored = Restored::decode(&bytes).map_err(|bad| corrupt_file(&path, &bad))?;
    let mut fields: serde_json::Value = checksummed::decode(members, u32::MAX).expect("this process has encoded it");
    if restored.matches(fields["topology"].as_str().unwrap_or_default()) {
        fields["decided"] = true.into();
    }
    Ok(checksummed::encode(&fields))
}

/// Removes a backup, whether or not it is complete.
pub(crate) async fn remove(rt: &Rt, data_dir: &Path, name: &BackupName) -> BackupResult {
    let all = data_dir.join(FOLDER);
    let dir = name.path_in(data_dir);
    if !has(rt, &all, &name.0).await? {
        return Err(BackupError::NotFound);
    }
    check_not_in_use(rt, &dir).await?;
    remove_all(rt, &dir).await?;
    rt.sync_dir(&all).await?;
    Ok(BackupReply::Removed)
}

/// Removes a directory tree file by file, so that the path operations of the write-ahead log are not starved. Symbolic
/// links are not followed.
async fn remove_all(rt: &Rt, path: &Path) -> io::Result<()> {
    match rt.remove(path).await {
        Err(error) if error.kind() == ErrorKind::IsADirectory => {}
        removed => return removed,
    }
    let names = rt.list(path).await?.into_iter();
    let (first, rest): (Vec<_>, Vec<_>) = names.partition(|name| IDENTITY.contains(&&**name));
    for name in first.iter().rev() {
        rt.remove(&path.join(name)).await?;
        rt.sync_dir(path).await?;
    }
    for name in rest {
        Box::pin(remove_all(rt, &path.join(name))).await?;
    }
    rt.remove_dir(path).await
}

impl Archive {
    pub(crate) async fn open(rt: &Rt, dir: PathBuf, part: BackupPart) -> Result<Archive, BackupError> {
        let label = BackupLabel::read(rt, &dir).await?;
        check_not_in_use(rt, &dir).await?;
        let listed = label.files.iter().map(|(path, _)| &**path);
        let mut files: VecDeque<_> = listed.chain([LABEL]).map(str::to_owned).collect();
        let names = rt.list(&dir).await?.into_iter();
        files.extend(names.filter(|name| IDENTITY.contains(&&**name)));
        files.retain(|path| part.includes(path));
        if files.is_empty() && matches!(part, BackupPart::File(_)) {
            return Err(BackupError::NoSuchFile);
        }
        Ok(Archive { dir, label, part, files, sent: 0, withheld: Vec::new() })
    }

    /// Returns the name of the backup, if the client has all of it after the next chunk. An incremental download gets
    /// the metadata last.
    pub(crate) fn completes(&self) -> Option<&str> {
        let is_last = self.files.is_empty() && matches!(self.part, BackupPart::All | BackupPart::Metadata);
        is_last.then_some(&self.label.name)
    }

    /// Returns the line with the checksum of the next file.
    async fn next_checksum(mut self, rt: &Rt) -> BackupResult {
        let Some(path) = self.files.pop_front() else {
            return Ok(BackupReply::Chunk(Vec::new(), None));
        };
        let file = rt.open(&self.dir.join(&path), Mode::Read).await?;
        let mut hasher = Xxh3::new();
        for offset in (0..file.len()).step_by(BACKUP_PIECE_BYTES as usize) {
            let bytes = (file.len() - offset).min(BACKUP_PIECE_BYTES);
            hasher.update(&file.read_as(IoClass::Background, offset, bytes as usize).await?);
        }
        let line = format!("{:032x}  {path}\n", hasher.digest128());
        Ok(BackupReply::Chunk(line.into_bytes(), Some(self)))
    }

    /// Reads the next chunk of the archive.
    pub(crate) async fn next(mut self, rt: &Rt) -> BackupResult {
        if self.part == BackupPart::Checksums {
            return self.next_checksum(rt).await;
        }
        let mut chunk = std::mem::take(&mut self.withheld);
        let Some(path) = self.files.front() else {
            chunk.extend(tar::END);
            return Ok(BackupReply::Chunk(chunk, None));
        };
        let file = rt.open(&self.dir.join(path), Mode::Read).await?;
        if IDENTITY.contains(&&**path) && BackupLabel::read(rt, &self.dir).await? != self.label {
            // The backup has been replaced by another one with the same name.
            return Err(BackupError::NotFound);
        }
        if self.sent == 0 {
            chunk.extend(tar::header(path, file.len(), self.label.began_ms / 1000));
        }
        let bytes = file.len().saturating_sub(self.sent).min(BACKUP_PIECE_BYTES);
        chunk.extend(file.read_as(IoClass::Background, self.sent, bytes as usize).await?);
        self.sent += bytes;
        if self.sent >= file.len() {
            chunk.extend(tar::padding(self.sent));
            self.files.pop_front();
            self.sent = 0;
        }
        self.withheld = chunk.split_off(chunk.len() - tar::BLOCK_BYTES);
        Ok(BackupReply::Chunk(chunk, Some(self)))
    }
}
