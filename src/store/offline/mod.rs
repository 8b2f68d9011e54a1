//! Offline tools that read the files of a stopped node: check, salvage, reshard and export. Check and salvage continue
//! past corruption, and report what is lost.
//!
//! ```text
//!  manifest ─▶ listing ─┬─ tables ─▶ by index, or block by block ─┐
//!                       └─ log ────▶ group by group ──────────────┴─▶ entries, and a `Damage` for each loss
//!                                                                         ├─▶ salvage: a new shard
//!                                                                         └─▶ reshard: new shards, if there is no loss
//! ```
//!
//! These tools use the store's own parsers, but keep reading after corrupt data. They never write to the source files,
//! which may be on a read-only disk. Only one log segment or one window of a table is in memory at a time.
//!
//! Invariant: every entry that is neither delivered nor superseded is covered by the [`Lost`] of a reported
//! [`Damage`].

mod bad_blobs;
mod block_search;
mod export;
mod listing;
mod log;
mod merge_inputs;
pub(crate) mod reshard;
mod runs;
mod shard_salvage;
mod tables;

use std::io;
use std::ops::{AddAssign, Bound};
use std::path::{Path, PathBuf};

pub(crate) use self::export::rows;
pub(crate) use self::export::rows_with_holders;
pub(crate) use self::shard_salvage::Layout;
pub(crate) use self::shard_salvage::salvage_shard;
use super::error::FileError;
use super::format::edit::TableMeta;
use super::format::frame::{BadHeader, Header, Log};
use super::format::prefixes::PrefixRule;
use super::format::{Owner, manifest_id, segment_id, shard_dir, table_name};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::record::Row;
use crate::rt::Rt;
use crate::rt::file::{File, Mode};

/// Log files are read in pieces of this size.
const READ_BYTES: usize = 1 << 20;

/// The location and owner of one shard's LSM tree, which holds either data or hints for other nodes.
#[derive(Clone, Debug)]
pub(crate) struct ShardFiles {
    /// The data directory.
    pub dir: PathBuf,
    /// The parent of `shards/`, relative to the data directory. It is empty for data shards.
    pub below: PathBuf,
    pub owner: Owner,
}

/// One instance of corruption: where it is, what is wrong, and what is lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    /// The path of the file, relative to the data directory.
    pub file: PathBuf,
    pub offset: u64,
    pub why: String,
    pub lost: Lost,
}

/// The data that is lost, or made uncertain, by a [`Damage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lost {
    /// Nothing is lost, because the information is also stored elsewhere or has been superseded.
    Nothing,
    /// At most `count` entries in this key range are lost. Reads may find older values instead, or none.
    Entries { keys: KeyRange, count: Option<u64> },
    /// WAL groups are lost, which may have written any key. Reads may find older values instead, or none.
    Writes(LostWrites),
    /// No stored entry is lost, but deleted keys in this range may reappear.
    Deletions(KeyRange),
}

/// A range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyRange {
    /// The first key, inclusive.
    pub from: Vec<u8>,
    pub to: Bound<Vec<u8>>,
}

/// A range of lost WAL groups. Each group holds the writes that were committed together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LostWrites {
    /// The sequence number of the first lost group.
    pub first: u64,
    /// The sequence number of the last lost group, or `None` if it is unknown.
    pub last: Option<u64>,
    /// The timestamp of the last readable write before the lost groups, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    /// The timestamp of a write in the first readable group after the lost ones, in milliseconds since the Unix epoch.
    pub until_ms: Option<u64>,
}

/// Counts of what a check has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckStats {
    pub tables: u64,
    /// The number of entries in tables, including older versions of the same key.
    pub entries: u64,
    /// The number of writes that are only in the WAL.
    pub logged: u64,
}

impl AddAssign for CheckStats {
    fn add_assign(&mut self, more: CheckStats) {
        self.tables += more.tables;
        self.entries += more.entries;
        self.logged += more.logged;
    }
}

impl KeyRange {
    const ALL: KeyRange = KeyRange { from: Vec::new(), to: Bound::Unbounded };

    fn one(key: &[u8]) -> KeyRange {
        KeyRange { from: key.to_vec(), to: Bound::Included(key.to_vec()) }
    }

    fn of(meta: &TableMeta) -> KeyRange {
        KeyRange { from: meta.smallest.clone(), to: Bound::Included(meta.largest.clone()) }
    }

    #[must_use]
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        let is_within_end = match &self.to {
            Bound::Included(last) => key <= last.as_slice(),
            Bound::Excluded(next) => key < next.as_slice(),
            Bound::Unbounded => true,
        };
        self.from.as_slice() <= key && is_within_end
    }
}

impl ShardFiles {
    /// Returns the prefixes that the filters of new tables get. A store of hints gets none.
    fn prefix_rule(&self, partitioner: Partitioner) -> PrefixRule {
        if self.below.as_os_str().is_empty() { PrefixRule::all(partitioner) } else { PrefixRule::NONE }
    }

    /// Returns the full path of a file in the shard's directory, or of that directory if `name` is empty.
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(self.name(name))
    }

    /// Like `path`, but relative to the data directory, which is how messages name files.
    fn name(&self, name: &str) -> PathBuf {
        let folder = self.below.join(shard_dir(self.owner.shard));
        match name {
            "" => folder,
            _ => folder.join(name),
        }
    }

    /// Returns the path of a table, relative to the shard's directory.
    fn table(&self, id: u64) -> String {
        format!("sst/{}", table_name(id))
    }

    fn damage(&self, name: &str, offset: u64, why: impl Into<String>, lost: Lost) -> Damage {
        Damage { file: self.name(name), offset, why: why.into(), lost }
    }
}

/// Returns the UUID of the node that wrote a shard's files, from a log header. It is used for a data directory that has
/// lost its identity file.
pub(crate) async fn writer_uuid(rt: &Rt, dir: &Path, shard: u16) -> Option<u128> {
    let unknown_owner = Owner { node: 0, shard };
    let folder = dir.join(shard_dir(shard));
    for (log_dir, log) in [("", Log::Manifest), ("wal", Log::Wal)] {
        let log_dir = folder.join(log_dir);
        for name in rt.list(&log_dir).await.unwrap_or_default() {
            let is_log = manifest_id(&name).is_some() || segment_id(&name).is_some();
            if let Ok(file) = rt.open(&log_dir.join(name), Mode::Read).await
                && is_log
                && let Ok(page) = file.read_at(0, DISK_PAGE_BYTES).await
                && let Err(BadHeader::Foreign(owner)) = Header::decode(log, unknown_owner, &page)
            {
                return Some(owner.node);
            }
        }
    }
    None
}

/// Reads every live file of the shard, and passes each instance of corruption to `on_damage`. An error means that this
/// process cannot read a file, although the file may be intact.
pub(crate) async fn check(
    rt: &Rt,
    tree: &ShardFiles,
    on_damage: &mut dyn FnMut(Damage),
) -> Result<CheckStats, FileError> {
    let mut damages = Vec::new();
    let listing = listing::read(rt, tree, &mut damages).await?;
    let mut seen = CheckStats::default();
    for listed in &listing.tables {
        let read = tables::read(rt, tree, listed, None, &mut damages).await?;
        seen.tables += 1;
        seen.entries += read.entries;
        if let Some(keys) = read.keys.filter(|_| !listing.is_certain) {
            damages.push(tree.possibly_obsolete(&tree.table(listed.id), keys));
        }
        damages.drain(..).for_each(&mut *on_damage);
    }
    let mut log = log::WalScanner::open(rt, tree, &listing, &mut damages).await?;
    let mut logged = LogSummary::default();
    let mut on_row = |_, row: Row<'_>| {
        if !row.entry.is_promise() {
            logged.record(row.key, !listing.is_certain);
        }
    };
    while log.read_next(&mut on_row, &mut damages).await? {
        damages.drain(..).for_each(&mut *on_damage);
    }
    let possibly_obsolete = logged.keys.map(|keys| tree.possibly_obsolete("wal", keys));
    damages.into_iter().chain(possibly_obsolete).for_each(on_damage);
    seen.logged = logged.count;
    Ok(seen)
}

/// A summary of the writes that were found in the WAL.
#[derive(Default)]
struct LogSummary {
    count: u64,
    keys: Option<KeyRange>,
}

impl LogSummary {
    /// Counts a write and, if `widen` is set, extends the key range to include its key.
    fn record(&mut self, key: &[u8], widen: bool) {
        self.count += 1;
        if widen && !self.keys.as_ref().is_some_and(|keys| keys.holds(key)) {
            let keys = self.keys.get_or_insert_with(|| KeyRange::one(key));
            if *keys.from > *key {
                keys.from = key.to_vec();
            } else {
                keys.to = Bound::Included(key.to_vec());
            }
        }
    }
}

impl ShardFiles {
    /// Reports that deleted keys in a file's range may reappear, because no manifest says whether the file was still
    /// live.
    fn possibly_obsolete(&self, name: &str, keys: KeyRange) -> Damage {
        let why = "no manifest says whether this was still in use";
        self.damage(name, 0, why, Lost::Deletions(keys))
    }
}

/// Returns true if the error is a problem of this process, such as a missing permission, and says nothing about the
/// file's content. All other errors are treated as data that the disk has lost.
fn is_access_error(error: &FileError) -> bool {
    use io::ErrorKind as Kind;
    matches!(error.io, Some(Kind::PermissionDenied | Kind::OutOfMemory | Kind::InvalidInput | Kind::Unsupported))
}

/// Reads part of a file. If that fails, it retries page by page, and returns zeros for unreadable pages.
async fn read_or_zero(file: &File, at: u64, len: usize) -> Vec<u8> {
    if let Ok(bytes) = file.read_at(at, len).await {
        return bytes;
    }
    let mut bytes = vec![0; len];
    for (page, page_buffer) in (0u64..).zip(bytes.chunks_mut(DISK_PAGE_BYTES)) {
        let from = at + page * DISK_PAGE_BYTES as u64;
        if let Ok(read) = file.read_at(from, page_buffer.len()).await {
            page_buffer.copy_from_slice(&read);
        }
    }
    bytes
}

/// Reads an entire manifest or WAL segment. A segment has 64 MiB, or more if a single group needs more.
async fn read_all(file: &File) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(file.len() as usize);
    while (bytes.len() as u64) < file.len() {
        let at = bytes.len() as u64;
        let len = READ_BYTES.min((file.len() - at) as usize);
        bytes.append(&mut read_or_zero(file, at, len).await);
    }
    bytes
}

/// Lists the file names in a directory. A missing directory counts as empty.
async fn list_names(rt: &Rt, dir: &Path) -> Result<Vec<String>, FileError> {
    match rt.list(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(FileError::io(dir)),
    }
}
