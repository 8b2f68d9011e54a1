//! Reads the files of a stopped node although some of them are damaged, and says what that costs.
//!
//! ```text
//!  manifest ─▶ listing ─┬─ tables ─▶ by index, or block by block ─┐
//!                       └─ log ────▶ group by group ──────────────┴─▶ entries, and a `Damage` for each gap
//!                                                                         ├─▶ salvage: a new shard
//!                                                                         └─▶ reshard: new shards, if nothing is damaged
//! ```
//!
//! The parsers are those of the store; what differs is that reading goes on behind a damage. Nothing is written to the
//! files, which may lie on a read-only disk. Memory holds one segment of the log or one window of a table at a time.
//!
//! Invariant: an entry that is not handed over is covered by the `Lost` of some damage.

mod blocks;
mod listing;
mod log;
mod parts;
pub(crate) mod reshard;
mod runs;
mod salvage;
mod tables;
mod whole;

use std::io;
use std::ops::{AddAssign, Bound};
use std::path::{Path, PathBuf};

pub use self::salvage::{Layout, salvage};
pub use self::whole::rows;
use super::format::edit::TableMeta;
use super::format::frame::{BadHeader, Header, Log};
use super::format::{Owner, manifest_id, segment_id, shard_dir, table_name};
use super::unreadable::Unreadable;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::record::Row;
use crate::rt::Rt;
use crate::rt::file::{File, Mode};

/// Log files are read in pieces of this size.
const READ_BYTES: usize = 1 << 20;

/// The files of one shard: its data, or the hints it keeps for others.
#[derive(Clone, Debug)]
pub struct Tree {
    /// The data directory.
    pub dir: PathBuf,
    /// Where `shards/` lies below it: empty for data.
    pub below: PathBuf,
    pub owner: Owner,
}

/// One damaged place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Path below the data directory.
    pub file: PathBuf,
    pub offset: u64,
    pub why: String,
    pub lost: Lost,
}

/// What cannot be told because of a damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lost {
    /// Nothing: other bytes say the same.
    Nothing,
    /// Entries of these keys, this many at most. Older values may be found instead, or none.
    Entries { keys: Keys, count: Option<u64> },
    /// Writes to any keys. Older values may be found instead, or none.
    Writes(Writes),
    /// Nothing of what was stored, but keys that were deleted may be found again.
    Deletions(Keys),
}

/// A range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The first key, inclusive.
    pub from: Vec<u8>,
    pub to: Bound<Vec<u8>>,
}

/// Groups of the log, each the writes of a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writes {
    pub first: u64,
    /// `None`: nobody knows how many there were.
    pub last: Option<u64>,
    /// When the last readable write before them was stamped, and the first one after them: milliseconds since 1970.
    pub since_ms: Option<u64>,
    pub until_ms: Option<u64>,
}

/// How much was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub tables: u64,
    /// Entries of tables, older ones of the same key included.
    pub entries: u64,
    /// Writes that are only in the log.
    pub logged: u64,
}

impl AddAssign for Seen {
    fn add_assign(&mut self, more: Seen) {
        self.tables += more.tables;
        self.entries += more.entries;
        self.logged += more.logged;
    }
}

impl Keys {
    const ALL: Keys = Keys {
        from: Vec::new(),
        to: Bound::Unbounded,
    };

    fn one(key: &[u8]) -> Keys {
        Keys {
            from: key.to_vec(),
            to: Bound::Included(key.to_vec()),
        }
    }

    fn of(meta: &TableMeta) -> Keys {
        Keys {
            from: meta.smallest.clone(),
            to: Bound::Included(meta.largest.clone()),
        }
    }

    #[must_use]
    pub fn holds(&self, key: &[u8]) -> bool {
        let ends = match &self.to {
            Bound::Included(last) => key <= last.as_slice(),
            Bound::Excluded(next) => key < next.as_slice(),
            Bound::Unbounded => true,
        };
        self.from.as_slice() <= key && ends
    }
}

impl Tree {
    /// The folder of the shard, or a file in it.
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(self.name(name))
    }

    /// The same below the data directory, as messages name it.
    fn name(&self, name: &str) -> PathBuf {
        let folder = self.below.join(shard_dir(self.owner.shard));
        match name {
            "" => folder,
            _ => folder.join(name),
        }
    }

    /// The name of a table.
    fn table(&self, id: u64) -> String {
        format!("sst/{}", table_name(id))
    }

    fn damage(&self, name: &str, offset: u64, why: impl Into<String>, lost: Lost) -> Damage {
        Damage {
            file: self.name(name),
            offset,
            why: why.into(),
            lost,
        }
    }
}

/// The node that wrote the files of a shard, for a directory that has lost its identity.
pub async fn writer(rt: &Rt, dir: &Path, shard: u16) -> Option<u128> {
    let nobody = Owner { node: 0, shard };
    let folder = dir.join(shard_dir(shard));
    for (below, log) in [("", Log::Manifest), ("wal", Log::Wal)] {
        let below = folder.join(below);
        for name in rt.list(&below).await.unwrap_or_default() {
            let is_log = manifest_id(&name).is_some() || segment_id(&name).is_some();
            if let Ok(file) = rt.open(&below.join(name), Mode::Read).await
                && is_log
                && let Ok(page) = file.read_at(0, DISK_PAGE_BYTES).await
                && let Err(BadHeader::Foreign(owner)) = Header::decode(log, nobody, &page)
            {
                return Some(owner.node);
            }
        }
    }
    None
}

/// Reads every file of the shard that counts, and tells each damage. An error: a file may be whole, but this process
/// cannot read it.
pub async fn check(rt: &Rt, tree: &Tree, tell: &mut dyn FnMut(Damage)) -> Result<Seen, Unreadable> {
    let mut found = Vec::new();
    let listing = listing::read(rt, tree, &mut found).await?;
    let mut seen = Seen::default();
    for listed in &listing.tables {
        let read = tables::read(rt, tree, listed, None, &mut found).await?;
        seen.tables += 1;
        seen.entries += read.entries;
        if let Some(keys) = read.keys.filter(|_| !listing.is_certain) {
            found.push(tree.doubt(&tree.table(listed.id), keys));
        }
        found.drain(..).for_each(&mut *tell);
    }
    let mut log = log::Log::open(rt, tree, &listing, &mut found).await?;
    let mut logged = Logged::default();
    let mut take = |_, row: Row<'_>| {
        if !row.entry.is_promise() {
            logged.note(row.key, !listing.is_certain);
        }
    };
    while log.read_next(&mut take, &mut found).await? {
        found.drain(..).for_each(&mut *tell);
    }
    let doubt = logged.keys.map(|keys| tree.doubt("wal", keys));
    found.into_iter().chain(doubt).for_each(tell);
    seen.logged = logged.count;
    Ok(seen)
}

/// What the log held.
#[derive(Default)]
struct Logged {
    count: u64,
    keys: Option<Keys>,
}

impl Logged {
    fn note(&mut self, key: &[u8], widen: bool) {
        self.count += 1;
        if widen && !self.keys.as_ref().is_some_and(|keys| keys.holds(key)) {
            let keys = self.keys.get_or_insert_with(|| Keys::one(key));
            if *keys.from > *key {
                keys.from = key.to_vec();
            } else {
                keys.to = Bound::Included(key.to_vec());
            }
        }
    }
}

impl Tree {
    /// What follows for the keys of a file if no manifest says whether it was still in use.
    fn doubt(&self, name: &str, keys: Keys) -> Damage {
        let why = "no manifest says whether this was still in use";
        self.damage(name, 0, why, Lost::Deletions(keys))
    }
}

/// Whether this process was refused the file, which says nothing about the bytes. All other errors are those of a disk
/// that has lost some.
fn is_refusal(error: &Unreadable) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.io,
        Some(Kind::PermissionDenied | Kind::OutOfMemory | Kind::InvalidInput | Kind::Unsupported)
    )
}

/// Reads a piece of a file; pages that the disk does not deliver are zeros.
async fn read_patiently(file: &File, at: u64, len: usize) -> Vec<u8> {
    if let Ok(bytes) = file.read_at(at, len).await {
        return bytes;
    }
    let mut bytes = vec![0; len];
    for (page, there) in (0u64..).zip(bytes.chunks_mut(DISK_PAGE_BYTES)) {
        let from = at + page * DISK_PAGE_BYTES as u64;
        if let Ok(read) = file.read_at(from, there.len()).await {
            there.copy_from_slice(&read);
        }
    }
    bytes
}

/// Reads a whole manifest or segment. The latter has 64 MiB, or more if one group needs more.
async fn read_all(file: &File) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(file.len() as usize);
    while (bytes.len() as u64) < file.len() {
        let at = bytes.len() as u64;
        let len = READ_BYTES.min((file.len() - at) as usize);
        bytes.append(&mut read_patiently(file, at, len).await);
    }
    bytes
}

/// Names in a folder; none when it does not exist.
async fn names(rt: &Rt, dir: &Path) -> Result<Vec<String>, Unreadable> {
    match rt.list(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(Unreadable::io(dir)),
    }
}
