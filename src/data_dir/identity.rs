//! The file `NODE`, which holds the identity of a data directory and is written when the directory is created.
//!
//! ```text
//! {"format":1,"node_uuid":"9f86d081884c7d659a2feaa0c55ad015","shards":2,"created_ms":1764000000000}\n
//! crc32:1a2b3c4d\n                                 see base/checksummed.rs
//! ```
//!
//! The format number keeps older programs from opening a directory:
//!
//! ```text
//!                                  without a group separator    with one
//! before the first epoch                       1                    3
//! afterwards; `EPOCH` must exist               2                    4
//! ```
//!
//! The shard count and the optional `group_separator` determine the shard of each key, so they are fixed for the life
//! of the directory. A later start with other values is rejected, while the number of cores may change. `kvstore
//! reshard` copies the identity to a new directory and writes `RESHARDED` to the old one, on which no node starts
//! afterwards.
//!
//! A directory that has shards but no `NODE` is rejected. It is either the wrong mount or corrupt, and serving an empty
//! store from it would look like data loss. `NODE.bak` has the same content as `NODE`. Either file suffices, and a bad
//! one is rewritten from the other.
//!
//! The first start writes a durable `CURRENT` for every shard, and only then `NODE`. So if `NODE` exists, a shard
//! without `CURRENT` has lost its files and does not open. A crash before `NODE` is written leaves only empty shards,
//! which the next start creates again.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::DirError;
use super::incomplete::check_not_incomplete;
use crate::base::checksummed::{self, InvalidFile};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::SHARDS_MAX;
use crate::rt::linux::{random_u64, remedy};
use crate::rt::{Rt, blocking_fs, tree};
use crate::store::format::{CURRENT, TMP_SUFFIX, initial_current};

/// The file and its copy. Either marks a directory as complete.
pub(crate) const FILES: [&str; 2] = ["NODE", "NODE.bak"];
/// The newest format.
const NODE_FORMAT: u32 = 4;
/// The marker file that says that another directory has taken over this identity. Its existence alone prevents a start.
pub(crate) const RESHARDED: &str = "RESHARDED";

/// The identity of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeIdentity {
    pub node_uuid: u128,
    pub shards: u16,
    pub partitioner: Partitioner,
}

impl NodeIdentity {
    /// If the directory has a group separator, returns a message that names it.
    pub(crate) fn describe_groups(self, dir: &Path) -> Option<String> {
        self.partitioner.has_groups().then(|| format!("{} has {}", dir.display(), self.partitioner))
    }

    /// Generates the identity of a new directory.
    pub(crate) fn random(shards: u16, partitioner: Partitioner) -> NodeIdentity {
        NodeIdentity { node_uuid: u128::from(random_u64()) << 64 | u128::from(random_u64()), shards, partitioner }
    }
}

/// The JSON content of `NODE`.
#[derive(Serialize, Deserialize)]
struct NodeRecord {
    format: u32,
    node_uuid: String,
    shards: u16,
    created_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    group_separator: Option<Partitioner>,
}

/// The JSON object of an existing `NODE`. A change keeps the fields that it does not concern.
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeFields(Map<String, Value>);

impl NodeFields {
    /// Returns `None` if the file is missing or corrupt, which the next start repairs from the other file.
    pub(crate) async fn read(rt: &Rt, path: &Path) -> io::Result<Option<NodeFields>> {
        match rt.read_file(path).await {
            Ok(bytes) => Ok(checksummed::decode(&bytes, NODE_FORMAT).ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn has_voted(&self) -> bool {
        matches!(self.0.get("format").and_then(Value::as_u64), Some(2 | 4))
    }

    /// Records whether the directory has voted, and returns true if that changes the format.
    pub(crate) fn set_voted(&mut self, has_voted: bool) -> bool {
        let format = format_of(self.0.contains_key("group_separator"), has_voted);
        self.0.insert("format".to_owned(), format.into()) != Some(format.into())
    }

    pub(crate) fn set_separator(&mut self, partitioner: Partitioner) {
        self.0.insert("group_separator".to_owned(), String::from(partitioner).into());
        self.set_voted(self.has_voted());
    }
}

fn format_of(has_groups: bool, has_voted: bool) -> u32 {
    1 + 2 * u32::from(has_groups) + u32::from(has_voted)
}

/// Changes `NODE.bak` and then `NODE` of a running node. `change` returns whether a file must be written.
pub(crate) async fn update(rt: &Rt, dir: &Path, change: impl Fn(&mut NodeFields) -> bool) -> io::Result<()> {
    for path in FILES.iter().rev().map(|name| dir.join(name)) {
        if let Some(mut fields) = NodeFields::read(rt, &path).await?
            && change(&mut fields)
        {
            rt.replace(&path, &checksummed::encode(&fields)).await?;
        }
    }
    Ok(())
}

/// Returns the content of `NODE` for a backup, which has its own UUID and no votes.
pub(super) fn for_backup(node: &[u8], node_uuid: u128) -> Result<Vec<u8>, InvalidFile> {
    let mut fields: NodeFields = checksummed::decode(node, NODE_FORMAT)?;
    fields.0.insert("node_uuid".to_owned(), format!("{node_uuid:032x}").into());
    fields.set_voted(false);
    Ok(checksummed::encode(&fields))
}

/// Returns the content of `NODE` with another number of shards.
pub(crate) fn with_shards(node: &[u8], shards: u16) -> Result<Vec<u8>, InvalidFile> {
    let mut fields: NodeFields = checksummed::decode(node, NODE_FORMAT)?;
    fields.0.insert("shards".to_owned(), shards.into());
    Ok(checksummed::encode(&fields))
}

/// The result of [`open_or_create`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OpenedIdentity {
    pub identity: NodeIdentity,
    /// True if the directory is new, and the identity was just created.
    pub created: bool,
    /// If `NODE` or `NODE.bak` was corrupt or missing, a description of that and of the repair.
    pub warning: Option<String>,
}

/// The reason why `NODE` or `NODE.bak` cannot be used.
#[derive(Debug, PartialEq, Eq)]
enum NodeFileError {
    Absent,
    Invalid(InvalidFile),
    Unreadable(io::ErrorKind, String),
}

/// True if `dir` has `NODE` or `NODE.bak`, intact or not.
pub(crate) fn exists(dir: &Path) -> bool {
    FILES.iter().any(|name| tree::exists(&dir.join(name)))
}

/// Reads the identity of `dir`, or gives a new directory the identity `new`. The caller must hold the directory lock.
pub(crate) fn open_or_create(dir: &Path, new: NodeIdentity, now_ms: u64) -> Result<OpenedIdentity, DirError> {
    check_not_resharded(dir)?;
    let paths = FILES.map(|name| dir.join(name));
    let (identity, warning) = match read_both(dir)? {
        [Ok((identity, _)), Ok(_)] => (identity, None),
        [Ok((identity, bytes)), Err(bad)] => (identity, Some(repair(&bad, &paths[1], &paths[0], &bytes))),
        [Err(bad), Ok((identity, bytes))] => (identity, Some(repair(&bad, &paths[0], &paths[1], &bytes))),
        [Err(NodeFileError::Absent), Err(NodeFileError::Absent)] => {
            create(dir, new, now_ms)?;
            return Ok(OpenedIdentity { identity: new, created: true, warning: None });
        }
        [Err(one), Err(two)] => return Err(both_files_unusable(&paths, &one, &two)),
    };
    Ok(OpenedIdentity { identity, created: false, warning })
}

/// Rejects a directory that `kvstore reshard` has copied, because it lacks the writes that the new directory has
/// acknowledged since.
pub(crate) fn check_not_resharded(dir: &Path) -> Result<(), DirError> {
    let path = dir.join(RESHARDED);
    let Some(bytes) = blocking_fs::read_small(&path).map_err(DirError::io(&path))? else {
        return Ok(());
    };
    let text = String::from_utf8_lossy(&bytes);
    let details = text.lines().next().unwrap_or_default();
    Err(DirError::new(
        format!("{} was resharded and must not serve again: {details}", dir.display()),
        format!(
            "use the new directory; only if neither it nor a copy of it has ever served, delete it and then {}",
            path.display()
        ),
    ))
}

/// The content and condition of `NODE` and `NODE.bak`.
pub(crate) struct NodeFiles {
    /// The identity, or `None` if neither file is usable.
    pub identity: Option<NodeIdentity>,
    /// Each unusable file, with the reason.
    pub problems: Vec<(PathBuf, String)>,
}

/// Reads the identity without creating or repairing anything.
pub(crate) fn inspect(dir: &Path) -> Result<NodeFiles, DirError> {
    let paths = FILES.map(|name| dir.join(name));
    let [one, two] = read_both(dir)?;
    let is_lost = |bad: &_| matches!(bad, NodeFileError::Absent | NodeFileError::Invalid(InvalidFile::Damaged(_)));
    let identity = match (&one, &two) {
        (Ok((identity, _)), _) | (_, Ok((identity, _))) => Some(*identity),
        (Err(one), Err(two)) if is_lost(one) && is_lost(two) => None,
        (Err(one), Err(two)) => return Err(both_files_unusable(&paths, one, two)),
    };
    let problems = paths.into_iter().zip([one, two]);
    let problems = problems.filter_map(|(path, read)| Some((path, read.err()?.to_string())));
    Ok(NodeFiles { identity, problems: problems.collect() })
}

/// True if `NODE` says that the directory has an epoch, or has voted on one.
pub(crate) fn has_voted(dir: &Path) -> bool {
    super::read_checksummed(&dir.join(FILES[0])).ok().flatten().as_ref().is_some_and(NodeFields::has_voted)
}

fn create(dir: &Path, identity: NodeIdentity, now_ms: u64) -> Result<(), DirError> {
    let shards_dir = dir.join("shards");
    if !has_only_empty_shards(&shards_dir).map_err(DirError::io(&shards_dir))? {
        return Err(DirError::new(
            format!("{} holds shards but no NODE file", dir.display()),
            "restore its NODE file, or name an empty directory with -dir",
        ));
    }
    // A backup looks like a new directory when its creation has just begun, or its removal is nearly done.
    if is_in_backup_folder(dir) {
        return Err(DirError::new(
            format!("{} is not a complete backup: it has no NODE file", dir.display()),
            "kvstore backup -list shows which backups are complete",
        ));
    }
    create_shards(dir, identity.shards).map_err(DirError::io(&shards_dir))?;
    write(dir, identity, now_ms)
}

/// True if `dir` is inside the folder in which another node keeps its backups.
fn is_in_backup_folder(dir: &Path) -> bool {
    let owner = dir.join("../..");
    tree::exists(&owner.join(FILES[0])) && blocking_fs::is_within(dir, &owner.join(super::backup::FOLDER))
}

/// Writes the identity of a directory whose shards are complete, after which a node can start on it. `NODE` is written
/// last, so after a crash `NODE.bak` alone may describe the directory.
pub(crate) fn write(dir: &Path, identity: NodeIdentity, now_ms: u64) -> Result<(), DirError> {
    let bytes = encode(identity, now_ms);
    for path in FILES.iter().rev().map(|name| dir.join(name)) {
        blocking_fs::replace_small(&path, &bytes).map_err(DirError::io(&path))?;
    }
    Ok(())
}

/// The identity in one of the two files, and its bytes.
type NodeFile = Result<(NodeIdentity, Vec<u8>), NodeFileError>;

/// Reads `NODE` and `NODE.bak`. Fails if they are of different nodes, or if a command has yet to write them.
fn read_both(dir: &Path) -> Result<[NodeFile; 2], DirError> {
    let paths = FILES.map(|name| dir.join(name));
    let [one, mut two] = paths.each_ref().map(|path| read(path));
    match (&one, &two) {
        // A joining node writes its cluster's separator to `NODE.bak` first, and `NODE` counts if it was interrupted.
        (Ok((node, _)), Ok((copy, _)))
            if node.node_uuid == copy.node_uuid && !node.partitioner.has_groups() && copy.partitioner.has_groups() =>
        {
            two = Err(NodeFileError::Invalid(InvalidFile::damaged("its group separator never took effect")));
        }
        (Ok((node, _)), Ok((copy, _))) if node != copy => {
            let error = format!("{} and {} are of different nodes", paths[0].display(), paths[1].display());
            return Err(DirError::new(error, "one of them was copied here: move that one away, and keep it"));
        }
        (Err(NodeFileError::Absent), Err(NodeFileError::Absent)) => check_not_incomplete(dir)?,
        _ => {}
    }
    Ok([one, two])
}

/// Reads one of the two files, and returns its identity and its bytes.
fn read(path: &Path) -> NodeFile {
    match blocking_fs::read_small(path) {
        Ok(Some(bytes)) => decode(&bytes).map(|identity| (identity, bytes)),
        Ok(None) => Err(NodeFileError::Absent),
        Err(error) => Err(NodeFileError::Unreadable(error.kind(), error.to_string())),
    }
}

/// Overwrites the bad file with the content of the good one, and returns a warning. A failure does not prevent the
/// start, because one file suffices.
fn repair(bad: &NodeFileError, path: &Path, good: &Path, bytes: &[u8]) -> String {
    let done = match blocking_fs::replace_small(path, bytes) {
        Ok(()) => "written anew".to_string(),
        Err(error) => format!("and cannot be written anew ({error})"),
    };
    format!("{}: {bad}; {done} from {}", path.display(), good.display())
}

fn both_files_unusable(paths: &[PathBuf; 2], one: &NodeFileError, two: &NodeFileError) -> DirError {
    let error = format!("{}: {one}; {}: {two}", paths[0].display(), paths[1].display());
    let hint = match (one, two) {
        (NodeFileError::Invalid(InvalidFile::Newer { .. }), _)
        | (_, NodeFileError::Invalid(InvalidFile::Newer { .. })) => {
            "use a newer kvstore for this directory; it is left as it is"
        }
        (NodeFileError::Unreadable(kind, _), _) | (_, NodeFileError::Unreadable(kind, _)) => remedy(*kind),
        _ => "restore NODE or NODE.bak of this directory from a backup",
    };
    DirError::new(error, hint)
}

/// True if `shards_dir` holds only empty shards, fully or partly created, as after a crash before `NODE` was written.
fn has_only_empty_shards(shards_dir: &Path) -> io::Result<bool> {
    for shard in blocking_fs::list(shards_dir)? {
        let folder = shards_dir.join(shard);
        let names = blocking_fs::list(&folder)?;
        let tmp = format!("{CURRENT}{TMP_SUFFIX}");
        let only_current = names.iter().all(|name| name == CURRENT || *name == tmp);
        let current = blocking_fs::read_small(&folder.join(CURRENT))?;
        if !only_current || current.is_some_and(|bytes| bytes != initial_current(0).1) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Creates all shards durably. The directory entry of `shards/` itself becomes durable with the sync that follows the
/// write of `NODE`.
fn create_shards(dir: &Path, shards: u16) -> io::Result<()> {
    for shard in 0..shards {
        let (path, bytes) = initial_current(shard);
        let path = dir.join(path);
        blocking_fs::create_dir(path.parent().unwrap_or(dir))?;
        blocking_fs::replace_small(&path, &bytes)?;
    }
    blocking_fs::sync_dir(&dir.join("shards"))
}

fn encode(identity: NodeIdentity, created_ms: u64) -> Vec<u8> {
    let has_groups = identity.partitioner.has_groups();
    let record = NodeRecord {
        format: format_of(has_groups, false),
        node_uuid: format!("{:032x}", identity.node_uuid),
        shards: identity.shards,
        created_ms,
        group_separator: has_groups.then_some(identity.partitioner),
    };
    checksummed::encode(&record)
}

fn decode(bytes: &[u8]) -> Result<NodeIdentity, NodeFileError> {
    let record: NodeRecord = checksummed::decode(bytes, NODE_FORMAT).map_err(NodeFileError::Invalid)?;
    let damaged = |why: String| NodeFileError::Invalid(InvalidFile::Damaged(why));
    if record.shards == 0 || record.shards > SHARDS_MAX {
        return Err(damaged(format!("{} shards are impossible", record.shards)));
    }
    let node_uuid = u128::from_str_radix(&record.node_uuid, 16).map_err(|error| damaged(error.to_string()))?;
    Ok(NodeIdentity {
        node_uuid,
        shards: record.shards,
        partitioner: record.group_separator.unwrap_or(Partitioner::UNGROUPED),
    })
}

impl fmt::Display for NodeFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeFileError::Absent => f.write_str("missing"),
            NodeFileError::Invalid(bad @ InvalidFile::Damaged(_)) => {
                write!(f, "damaged: {bad}")
            }
            NodeFileError::Invalid(bad @ InvalidFile::Newer { .. }) => {
                write!(f, "{bad}")
            }
            NodeFileError::Unreadable(_, why) => write!(f, "cannot be read: {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::incomplete::INCOMPLETE;

    fn open(dir: &Path, shards: u16) -> Result<OpenedIdentity, DirError> {
        open_or_create(dir, NodeIdentity::random(shards, Partitioner::UNGROUPED), 7)
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test damages files")]
    fn either_file_suffices_and_the_other_is_repaired() {
        let dir = tempfile::tempdir().unwrap();
        let made = open(dir.path(), 5).unwrap();
        let paths = ["NODE", "NODE.bak"].map(|name| dir.path().join(name));
        let bytes = std::fs::read(&paths[0]).unwrap();
        let damages: [fn(&Path); 2] =
            [|path| std::fs::write(path, b"").unwrap(), |path| std::fs::remove_file(path).unwrap()];
        for file in &paths {
            for damage in damages {
                damage(file);
                let found = open(dir.path(), 2).unwrap();
                assert_eq!(found.identity, made.identity);
                let warning = found.warning.expect("the repair is reported");
                assert!(warning.starts_with(&format!("{}: ", file.display())), "{warning}");
                assert_eq!(std::fs::read(file).unwrap(), bytes, "{warning}");
                assert_eq!(open(dir.path(), 2).unwrap().warning, None);
            }
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test damages files")]
    fn two_bad_files_are_both_named_with_a_fitting_hint() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["NODE", "NODE.bak"].map(|name| dir.path().join(name));
        let sealed = |record: &str| format!("{record}crc32:{:08x}\n", crc32fast::hash(record.as_bytes()));
        let newer = sealed("{\"format\":5,\"name\":\"x\"}\n");
        for (one, two, error, hint) in [
            ("{}\n", "", "checksum does not match", "from a backup"),
            (&newer, &newer, "written in format 5", "a newer kvstore"),
        ] {
            for (path, text) in paths.iter().zip([one, two]) {
                std::fs::write(path, text).unwrap();
            }
            let refused = open(dir.path(), 2).unwrap_err();
            for path in &paths {
                let named = format!("{}: ", path.display());
                assert!(refused.error.contains(&named), "{refused:?}");
            }
            assert!(refused.error.contains(error), "{refused:?}");
            assert!(refused.hint.contains(hint), "{refused:?}");
            assert_eq!(std::fs::read(&paths[0]).unwrap(), one.as_bytes());
        }
        let other = |node_uuid| encode(NodeIdentity { node_uuid, shards: 2, partitioner: Partitioner::UNGROUPED }, 7);
        for (path, node_uuid) in paths.iter().zip([1, 2]) {
            std::fs::write(path, other(node_uuid)).unwrap();
        }
        let refused = open(dir.path(), 2).unwrap_err();
        assert!(refused.error.contains("different nodes"), "{refused:?}");
    }

    #[test]
    fn a_separator_that_has_reached_only_the_backup_file_is_undone() {
        let dir = tempfile::tempdir().unwrap();
        let reopen = || open(dir.path(), 1).unwrap();
        let made = reopen().identity;
        let partitioner = "::".parse().unwrap();
        let copy = encode(NodeIdentity { partitioner, ..made }, 7);
        blocking_fs::replace_small(&dir.path().join("NODE.bak"), &copy).unwrap();
        let found = reopen();
        assert!(found.identity == made && found.warning.is_some());
        assert_eq!(reopen().warning, None);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test makes a directory")]
    fn shards_without_identity_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("shards/0000");
        std::fs::create_dir_all(&folder).unwrap();
        for (name, bytes) in [("CURRENT", "MANIFEST-000001 2c0a2d8c\n"), ("wal", "")] {
            std::fs::write(folder.join(name), bytes).unwrap();
            let refused = open(dir.path(), 2).unwrap_err();
            assert!(refused.error.contains("no NODE file"), "{refused:?}");
            std::fs::remove_file(folder.join(name)).unwrap();
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test undoes half a start")]
    fn shards_are_created_first_and_an_interrupted_creation_is_redone() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path(), 3).unwrap();
        let current = |shard| dir.path().join(initial_current(shard).0);
        for shard in 0..3 {
            assert_eq!(std::fs::read(current(shard)).unwrap(), initial_current(shard).1);
        }
        // Simulate a crash before `NODE` is written: one shard is complete, one partly created, and one missing.
        for name in ["NODE", "NODE.bak"] {
            std::fs::remove_file(dir.path().join(name)).unwrap();
        }
        std::fs::rename(current(1), current(1).with_extension("tmp")).unwrap();
        std::fs::remove_dir_all(dir.path().join("shards/0002")).unwrap();
        open(dir.path(), 3).unwrap();
        assert!((0..3).all(|shard| current(shard).exists()));
        // Once `NODE` exists, no shard is created any more.
        std::fs::remove_file(current(1)).unwrap();
        open(dir.path(), 3).unwrap();
        assert!(!current(1).exists());
    }

    #[test]
    fn an_unfinished_reshard_is_not_taken_for_a_new_directory() {
        let dir = tempfile::tempdir().unwrap();
        blocking_fs::create_dir(&dir.path().join(INCOMPLETE).join("data")).unwrap();
        assert!(!has_only_empty_shards(&dir.path().join("shards")).unwrap());
        let refused = open(dir.path(), 2).unwrap_err();
        assert!(refused.error.contains("reshard"), "{refused:?}");
    }

    #[test]
    fn every_flipped_bit_is_noticed_and_the_bytes_are_golden() {
        let identity = NodeIdentity {
            node_uuid: 0x9f86_d081_884c_7d65_9a2f_eaa0_c55a_d015,
            shards: 2,
            partitioner: Partitioner::UNGROUPED,
        };
        let bytes = encode(identity, 1_764_000_000_000);
        assert_eq!(
            bytes,
            b"{\"format\":1,\"node_uuid\":\"9f86d081884c7d659a2feaa0c55ad015\",\"shards\":2,\"created_ms\":1764000000000}\ncrc32:8228c987\n"
        );
        assert_eq!(decode(&bytes), Ok(identity));
        for at in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[at / 8] ^= 1 << (at % 8);
            assert!(decode(&bad).is_err(), "bit {at}");
        }
        for len in 0..bytes.len() {
            assert!(decode(&bytes[..len]).is_err(), "cut at {len}");
        }
    }
}
