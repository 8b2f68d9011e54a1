//! The simulated drive of one node, and its fault model.
//!
//! What a power loss (`World::crash`, [`Disk::crash_at`]) does, all at once and drawn from the seed:
//! - Each 512-byte sector written since the last sync of its file is, independently, as it was before, as one of the
//!   writes left it, or (in some crashes) zeroes or garbage. So is each sector of a write still in flight, durable or
//!   not. Sectors are never split.
//! - A file that grew since its last sync has its old length, its new one, or one between.
//! - A file truncated since its last sync is truncated or back as it was.
//! - Each create, rename and remove since the last directory sync of its parent is kept or lost: all, none, a
//!   prefix in the order they were made, or any subset. A lost rename leaves the old name; two renames never mix.
//! - Some crashes lose everything unsynced and some lose nothing: both extremes are drawn often.
//!
//! What always holds: bytes covered by a sync (or durable write) that returned `Ok` stay until overwritten; so do
//! names covered by a directory sync; `create_dir` is durable when it returns. A SIGKILL (`World::kill`) loses
//! only writes in flight.
//!
//! Faults are injected by operation number. Every await on the disk is one operation (`replace` is five), and the
//! numbers count from 0 across all incarnations. [`Disk::crash_at`] crashes the node with the operation half done.
//! [`Disk::fail_at`] and [`Disk::fail_from`] return an error after doing part of it, or flip a bit of the data read.
//! After a failed sync, no later sync persists the bytes that it covered. Reads see them until the file is mapped.
//! [`Disk::rot_reads`] keeps flipping a bit in some reads of some files. A write that would exceed
//! [`Disk::set_capacity`] writes a part and returns `StorageFull`.
//!
//! `Disk::lie` makes syncs of some paths do nothing but report success. It stands for a forgotten sync in the code
//! under test: tests show that every sync the code makes is one it needs.
//!
//! Not modelled: writes to the wrong place, bits that decay at rest (tests use [`Disk::flip`]).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::Shared;
use super::inode::{Inode, Loss};
use super::throttle::{Limits, Throttle};
use crate::rt::usage::Space;

pub(super) type Link = Rc<RefCell<Inode>>;

/// One kind of operation on a drive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Open,
    ReadWhole,
    List,
    CreateDir,
    Rename,
    Remove,
    SyncDir,
    Read,
    Write,
    Sync,
}

/// What goes wrong with one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The device reports an error; a write may have been done in part.
    Io,
    /// No space is left; a write is done in part. Operations that need no space succeed.
    Full,
    /// The file system is read-only.
    ReadOnly,
    /// One bit of the bytes read is wrong, this once.
    FlipRead,
}

impl Fault {
    /// Returns the error that an operation reports, or `None` if this fault does not affect it. `takes_space` is true
    /// if the operation needs space on a real disk, at the latest when it is synced.
    pub(super) fn error(self, takes_space: bool) -> Option<io::Error> {
        match self {
            Fault::ReadOnly => takes_space.then(|| io::ErrorKind::ReadOnlyFilesystem.into()),
            // EIO
            Fault::Io => Some(io::Error::from_raw_os_error(5)),
            Fault::Full => takes_space.then(|| io::ErrorKind::StorageFull.into()),
            Fault::FlipRead => None,
        }
    }
}

/// A handle on one node's drive, for tests: everything here happens at once and takes no virtual time.
pub struct Disk {
    shared: Rc<Shared>,
    node: u16,
}

impl Disk {
    pub(super) fn new(shared: Rc<Shared>, node: u16) -> Disk {
        Disk { shared, node }
    }

    fn with<T>(&self, act: impl FnOnce(&mut Drive) -> T) -> T {
        let mut drives = self.shared.drives.borrow_mut();
        act(drives.entry(self.node).or_default())
    }

    /// Operations begun so far, over all incarnations.
    #[must_use]
    pub(crate) fn ops(&self) -> u64 {
        self.with(|drive| drive.log.len() as u64)
    }

    /// The kinds of those operations, in order: to choose where to inject a fault.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn log(&self) -> Vec<Op> {
        self.with(|drive| drive.log.clone())
    }

    /// Crashes the node at operation number `op`.
    pub(crate) fn crash_at(&self, op: u64) {
        self.with(|drive| drive.crash_at = Some(op));
    }

    /// Operation number `op` fails.
    pub(crate) fn fail_at(&self, op: u64, fault: Fault) {
        self.with(|drive| drive.faults.insert(op, fault));
    }

    /// Operation number `op` and every later one fails.
    pub(crate) fn fail_from(&self, op: u64, fault: Fault) {
        self.with(|drive| drive.fail_from = Some((op, fault)));
    }

    /// From now on a `Sync` or `SyncDir` of a path that contains `part` (`$` is its end) does nothing, and a durable
    /// `Write` to it is an ordinary one.
    #[cfg(test)]
    pub(crate) fn lie(&self, kind: Op, part: &str) {
        self.with(|drive| drive.ignored_syncs.push((kind, part.to_owned())));
    }

    /// From now on one in `one_in` reads of files whose path contains `part` has a wrong bit.
    pub(crate) fn rot_reads(&self, part: &str, one_in: u32) {
        self.with(|drive| drive.rot = Some((part.to_owned(), one_in)));
    }

    /// From now on the device reports an error for each read of this file.
    #[cfg(test)]
    pub(crate) fn refuse_reads(&self, path: &Path) {
        self.fail_reads(path, io::ErrorKind::Other);
    }

    /// From now on each read of this file fails with an error of this kind.
    #[cfg(test)]
    pub(crate) fn fail_reads(&self, path: &Path, kind: io::ErrorKind) {
        self.with(|drive| drive.unreadable = Some((path.to_owned(), kind)));
    }

    /// Ends [`Disk::rot_reads`]. Faults injected for single operations remain.
    pub(crate) fn end_rot(&self) {
        self.with(|drive| drive.rot = None);
    }

    /// Reads that had a wrong bit because of [`Disk::rot_reads`].
    #[must_use]
    pub(crate) fn rotten_reads(&self) -> u64 {
        self.with(|drive| drive.rotten_reads)
    }

    /// From now on reads and writes queue beyond these limits.
    pub(crate) fn set_limits(&self, limits: Option<Limits>) {
        self.with(|drive| drive.throttle.limits = limits);
    }

    /// Returns when the transfers that are queued for those limits will have begun.
    #[cfg(test)]
    pub(crate) fn busy_until(&self) -> crate::base::time::Instant {
        self.with(|drive| drive.throttle.busy_until())
    }

    /// From now on every operation takes this much longer.
    pub(crate) fn slow_down(&self, by: Duration) {
        self.with(|drive| drive.slowness = by);
    }

    /// Clears all injected crashes, faults and delays, except those of `Disk::lie`. The capacity becomes unlimited.
    pub(crate) fn heal(&self) {
        self.with(|drive| {
            drive.crash_at = None;
            drive.faults.clear();
            drive.fail_from = None;
            drive.rot = None;
            drive.unreadable = None;
            drive.capacity_bytes = None;
            drive.slowness = Duration::ZERO;
        });
    }

    /// Bytes the drive can hold in all its files.
    pub(crate) fn set_capacity(&self, bytes: u64) {
        self.with(|drive| drive.capacity_bytes = Some(bytes));
    }

    /// From now on an overwrite needs free space too. One that fails for lack of it may still have reached the disk.
    #[cfg(test)]
    pub(crate) fn copy_on_write(&self) {
        self.with(|drive| drive.copies_on_write = true);
    }

    /// Every file as processes see it, with its length in bytes, sorted by path.
    #[must_use]
    pub(crate) fn files(&self) -> Vec<(PathBuf, u64)> {
        self.with(|drive| {
            let sized = |(path, link): (&PathBuf, &Link)| (path.clone(), link.borrow().visible().len() as u64);
            drive.names.iter().map(sized).collect()
        })
    }

    /// The bytes of a file as processes see it.
    #[must_use]
    pub(crate) fn read(&self, path: &Path) -> Option<Vec<u8>> {
        self.with(|drive| Some(drive.names.get(path)?.borrow().visible().to_vec()))
    }

    /// The bytes of a file that a total loss of everything unsynced would leave.
    #[must_use]
    pub(crate) fn read_durable(&self, path: &Path) -> Option<Vec<u8>> {
        self.with(|drive| Some(drive.durable.get(path)?.borrow().durable().to_vec()))
    }

    /// Stores a file, durably, with its directory.
    pub fn write(&self, path: &Path, bytes: &[u8]) {
        self.with(|drive| {
            drive.make_dirs(parent(path));
            let link: Link = Rc::new(RefCell::new(Inode::stored(bytes)));
            drive.names.insert(path.to_path_buf(), Rc::clone(&link));
            drive.durable.insert(path.to_path_buf(), link);
        });
    }

    /// Inverts the bits of `mask` in one stored byte, durably. False when there is no such byte.
    pub(crate) fn flip(&self, path: &Path, pos: u64, mask: u8) -> bool {
        self.with(|drive| {
            let Some(link) = drive.names.get(path) else {
                return false;
            };
            let mut bytes = link.borrow().visible().to_vec();
            let byte = usize::try_from(pos).ok().and_then(|pos| bytes.get_mut(pos));
            let Some(byte) = byte else {
                return false;
            };
            *byte ^= mask;
            link.replace(Inode::stored(&bytes));
            true
        })
    }

    /// Removes all files, and all that a loss of power could bring back.
    pub(crate) fn empty(&self) {
        self.with(|drive| {
            drive.changes.clear();
            drive.durable.clear();
            drive.names.clear();
        });
    }

    /// Removes a file, durably. False when there is none.
    pub(crate) fn remove(&self, path: &Path) -> bool {
        self.with(|drive| {
            drive.durable.remove(path);
            drive.names.remove(path).is_some()
        })
    }
}

/// The drive itself. Outlives the processes of its node.
#[derive(Default)]
pub(super) struct Drive {
    /// Names as processes see them.
    pub(super) names: BTreeMap<PathBuf, Link>,
    /// Names on stable storage.
    durable: BTreeMap<PathBuf, Link>,
    /// Name changes not yet on stable storage, oldest first.
    changes: Vec<Change>,
    sequence: u64,
    pub(super) dirs: BTreeSet<PathBuf>,
    /// Writes begun and not finished.
    pub(super) pending_writes: BTreeMap<u64, PendingWrite>,
    /// Operations begun, oldest first.
    log: Vec<Op>,
    crash_at: Option<u64>,
    faults: BTreeMap<u64, Fault>,
    fail_from: Option<(u64, Fault)>,
    pub(super) capacity_bytes: Option<u64>,
    pub(super) copies_on_write: bool,
    ignored_syncs: Vec<(Op, String)>,
    /// Injected read corruption: a part of a path, and N such that one in N reads of matching files is corrupt.
    rot: Option<(String, u32)>,
    rotten_reads: u64,
    pub(super) unreadable: Option<(PathBuf, io::ErrorKind)>,
    pub(super) slowness: Duration,
    pub(super) throttle: Throttle,
}

pub(super) struct PendingWrite {
    pub(super) link: Link,
    pub(super) pos: usize,
    pub(super) bytes: Vec<u8>,
}

struct Change {
    dir: PathBuf,
    sequence: u64,
    act: NameChange,
}

enum NameChange {
    Link { path: PathBuf, link: Link },
    Unlink { path: PathBuf, link: Link },
    Rename { from: PathBuf, to: PathBuf, link: Link },
    ExchangeDirs { one: PathBuf, other: PathBuf },
}

pub(super) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

/// The path after two folders have exchanged their names.
fn exchanged(path: &Path, one: &Path, other: &Path) -> PathBuf {
    match (path.strip_prefix(one), path.strip_prefix(other)) {
        (Ok(rest), _) => other.join(rest),
        (_, Ok(rest)) => one.join(rest),
        _ => path.to_path_buf(),
    }
}

fn not_found() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Drive {
    /// Counts an operation and returns its injected fault, if any. `Err` means an injected crash.
    pub(super) fn begin(&mut self, kind: Op) -> Result<Option<Fault>, ()> {
        let op = self.log.len() as u64;
        self.log.push(kind);
        if self.crash_at == Some(op) {
            self.crash_at = None;
            return Err(());
        }
        let lasting = self.fail_from.filter(|(from, _)| *from <= op);
        Ok(self.faults.remove(&op).or(lasting.map(|(_, fault)| fault)))
    }

    /// True if this operation on `path` reports success without making anything durable.
    pub(super) fn ignores_sync(&self, kind: Op, path: &Path) -> bool {
        let path = format!("{}$", path.display());
        let mut ignored_syncs = self.ignored_syncs.iter();
        ignored_syncs.any(|(of, part)| *of == kind && path.contains(part.as_str()))
    }

    /// Whether this read of `path` has a wrong bit.
    pub(super) fn corrupts_read(&mut self, path: &Path, chance: impl FnOnce(u32) -> bool) -> bool {
        let Some((part, one_in)) = &self.rot else {
            return false;
        };
        let corrupts_read = path.to_string_lossy().contains(part.as_str()) && chance(*one_in);
        self.rotten_reads += u64::from(corrupts_read);
        corrupts_read
    }

    /// Returns the space under the configured capacity, or `None` if the capacity is unlimited.
    pub(super) fn space(&self) -> Option<Space> {
        self.capacity_bytes.map(|total_bytes| Space {
            free_bytes: self.free_bytes(),
            total_bytes,
            free_inodes: u64::MAX,
        })
    }

    /// Bytes by which files may still grow.
    pub(super) fn free_bytes(&self) -> u64 {
        let Some(capacity) = self.capacity_bytes else {
            return u64::MAX;
        };
        let mut counted = BTreeSet::new();
        let used: usize = self
            .names
            .values()
            .filter(|link| counted.insert(Rc::as_ptr(link)))
            .map(|link| link.borrow().visible().len())
            .sum();
        capacity.saturating_sub(used as u64)
    }

    fn has_dir(&self, dir: &Path) -> bool {
        dir == Path::new("") || dir == Path::new("/") || self.dirs.contains(dir)
    }

    pub(super) fn make_dirs(&mut self, dir: &Path) {
        for ancestor in dir.ancestors() {
            self.dirs.insert(ancestor.to_path_buf());
        }
    }

    /// Names in a directory, sorted.
    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        if !self.has_dir(dir) {
            return Err(not_found());
        }
        let paths = self.names.keys().chain(self.dirs.iter());
        let inside = paths.filter(|path| path.parent() == Some(dir));
        let names: BTreeSet<String> = inside.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect();
        Ok(names.into_iter().collect())
    }

    pub(super) fn find(&self, path: &Path) -> io::Result<Link> {
        self.names.get(path).cloned().ok_or_else(not_found)
    }

    pub(super) fn create(&mut self, path: &Path) -> io::Result<Link> {
        if let Some(link) = self.names.get(path) {
            link.borrow_mut().truncate();
            return Ok(Rc::clone(link));
        }
        self.name(path, Link::default())
    }

    /// Gives a file a name, its first or a further one.
    pub(super) fn name(&mut self, path: &Path, link: Link) -> io::Result<Link> {
        if !self.has_dir(parent(path)) {
            return Err(not_found());
        }
        if self.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.names.insert(path.to_path_buf(), Rc::clone(&link));
        self.change(parent(path), NameChange::Link { path: path.to_path_buf(), link: Rc::clone(&link) });
        Ok(link)
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if !self.has_dir(parent(to)) {
            return Err(not_found());
        }
        let link = self.names.remove(from).ok_or_else(not_found)?;
        self.names.insert(to.to_path_buf(), Rc::clone(&link));
        self.change(parent(to), NameChange::Rename { from: from.to_path_buf(), to: to.to_path_buf(), link });
        Ok(())
    }

    /// Swaps two directories. Earlier changes below them become durable first, as in the journal of a file system.
    pub(super) fn exchange_dirs(&mut self, one: &Path, other: &Path) -> io::Result<()> {
        if !self.has_dir(one) || !self.has_dir(other) {
            return Err(not_found());
        }
        for change in std::mem::take(&mut self.changes) {
            if change.dir.starts_with(one) || change.dir.starts_with(other) {
                self.persist(change.act)
            } else {
                self.changes.push(change)
            }
        }
        self.exchange_names(one, other);
        let names = std::mem::take(&mut self.names).into_iter();
        let moved = names.map(|(path, link)| (exchanged(&path, one, other), link));
        self.names = moved.collect();
        let (one, other) = (one.to_path_buf(), other.to_path_buf());
        self.change(parent(&one.clone()), NameChange::ExchangeDirs { one, other });
        Ok(())
    }

    fn exchange_names(&mut self, one: &Path, other: &Path) {
        let dirs = self.dirs.iter();
        self.dirs = dirs.map(|path| exchanged(path, one, other)).collect();
    }

    /// Removes an empty directory. This is durable at once, like its creation, and so are the earlier removals in it.
    pub(super) fn remove_dir(&mut self, dir: &Path) -> io::Result<()> {
        if !self.list(dir)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.sync_dir(dir, self.sequence);
        self.dirs.remove(dir);
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        if self.dirs.contains(path) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let link = self.names.remove(path).ok_or_else(not_found)?;
        self.change(parent(path), NameChange::Unlink { path: path.to_path_buf(), link });
        Ok(())
    }

    fn change(&mut self, dir: &Path, act: NameChange) {
        self.sequence += 1;
        self.changes.push(Change { dir: dir.to_path_buf(), sequence: self.sequence, act });
    }

    /// Returns the sequence number up to which a directory sync that begins now makes changes durable.
    pub(super) fn dir_sync_point(&self, dir: &Path) -> io::Result<u64> {
        self.has_dir(dir).then_some(self.sequence).ok_or_else(not_found)
    }

    pub(super) fn sync_dir(&mut self, dir: &Path, sync_point: u64) {
        for change in std::mem::take(&mut self.changes) {
            if change.dir == dir && change.sequence <= sync_point {
                self.persist(change.act);
            } else {
                self.changes.push(change);
            }
        }
    }

    /// Puts one name change on stable storage.
    fn persist(&mut self, act: NameChange) {
        match act {
            NameChange::Link { path, link } => {
                self.durable.insert(path, link);
            }
            NameChange::Unlink { path, link } => self.persist_unlink(&path, &link),
            NameChange::Rename { from, to, link } => {
                self.persist_unlink(&from, &link);
                self.durable.insert(to, link);
            }
            NameChange::ExchangeDirs { one, other } => {
                let durable = std::mem::take(&mut self.durable).into_iter();
                let moved = durable.map(|(path, link)| (exchanged(&path, &one, &other), link));
                self.durable = moved.collect();
            }
        }
    }

    fn persist_unlink(&mut self, path: &Path, link: &Link) {
        if self.durable.get(path).is_some_and(|stored| Rc::ptr_eq(stored, link)) {
            self.durable.remove(path);
        }
    }

    /// Called when the process that uses this drive has ended. With `power_lost`, unsynced changes survive at random.
    pub(super) fn end(&mut self, power_lost: bool, rng: &mut fastrand::Rng) {
        for write in std::mem::take(&mut self.pending_writes).into_values() {
            if power_lost || rng.bool() {
                write.link.borrow_mut().write(write.pos, &write.bytes);
            }
        }
        if !power_lost {
            return;
        }
        let loss = Loss::draw(rng);
        let changes = std::mem::take(&mut self.changes);
        let prefix = rng.bool().then(|| rng.usize(..=changes.len()));
        for (index, change) in changes.into_iter().enumerate() {
            let survives = match (loss, prefix) {
                (Loss::Mixed | Loss::Torn, Some(prefix)) => index < prefix,
                _ => loss.survives(rng),
            };
            match change.act {
                act if survives => self.persist(act),
                NameChange::ExchangeDirs { one, other } => self.exchange_names(&one, &other),
                _ => {}
            }
        }
        for link in self.durable.values() {
            link.borrow_mut().tear(loss, rng);
        }
        self.names = self.durable.clone();
    }
}

#[cfg(test)]
mod tests;
