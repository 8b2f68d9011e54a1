//! The manifest: a log of edits that records which tables make up the shard.
//!
//! ```text
//! CURRENT                "MANIFEST-000007 5c1f3a90\n": name and its crc32; replaced atomically.
//!                        "EMPTY ..": made with the data directory, not opened yet. Missing: refused
//! MANIFEST-000007        |header|DATA snapshot|SEAL|DATA edit|SEAL|DATA edit|SEAL|zeros ...|
//!                                                                               ^at
//! roll: MANIFEST-000008.tmp with the whole state -> sync -> rename -> sync dir -> CURRENT -> remove old ones
//! ```
//!
//! The framing is the same as in the WAL (`format/frame.rs`). Each group holds one edit and is followed by a SEAL, so
//! that corruption of any edit, including the last, cannot be mistaken for a torn write. The file is created at its
//! final length and filled with zeros. An append is thus one overwrite, and a truncated file is detected.
//!
//! Invariants:
//! - When `append` returns `Ok`, the edit is committed for good.
//! - Nothing is written to a file after a failed write, or to a file from an earlier run of the process. The state is
//!   written to a new manifest instead.
//! - Each edit carries a checksum of the resulting state, which replay must reproduce.
//!
//! The manifest does not open table files, and does not serialise the decisions of its callers.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Poll, Waker};
use std::{fmt, io};

use super::error::{FileError, LoadError};
use super::format::edit::{Edit, GAPS, OpenPromises, TableMeta, state_term};
use super::format::frame::{
    BadHeader, Chain, FORMAT, FORMAT_WITH_GAPS, FORMAT_WITH_RECEIPTS, FORMAT_WITH_ROW_META, FORMAT_WITH_RUNS,
    FORMAT_WITH_RUNS_AND_TRANSACTIONS, FORMAT_WITH_TRANSACTIONS, Header, Kind, Log, group_bytes,
};
use super::format::log_reader::{End, LogReader};
use super::format::row_format::RowFormat;
use super::format::{
    CURRENT, Corrupt, NO_MANIFEST, Owner, RESERVE, TMP_SUFFIX, current_line, manifest_id, manifest_name, segment_id,
    table_id,
};
use super::recovery::gaps::Gaps;
use super::space::footprint::MANIFEST_BYTES;
use super::space::reserve::{is_file_system_full, is_out_of_space};
use super::wal::log_writer::LogWriter;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::rt::file::Mode;
use crate::rt::semaphore::Semaphore;

const PAGE: usize = DISK_PAGE_BYTES;
/// The numbers of pages left for edits in a short manifest, which are tried in turn on a full disk. They hold 15 and 3
/// edits.
const SHORT_PAGES: [usize; 2] = [32, 8];
/// A manifest is at least this many times as long as its snapshot, so that rolling stays rare.
const SNAPSHOT_SHARE: usize = 4;
/// A pass over this many tables takes so long that the core's other tasks run before the next one.
const TABLES_PER_YIELD: usize = 1024;

/// A callback that frees disk space or waits for some. It returns false if the manifest should give up.
type SpaceHook = Box<dyn Fn() -> Pin<Box<dyn Future<Output = bool>>>>;

/// The manifest of one open shard.
pub(crate) struct Manifest {
    /// Held during `Store::commit_edit`, and while history's `INDEX` is written or removed.
    pub(super) edit_lock: Semaphore,
    rt: Rt,
    dir: PathBuf,
    owner: Owner,
    /// The files that were obsolete when the manifest was read. After a failed start, it is unknown which others are.
    obsolete: Vec<String>,
    flushed_seq: u64,
    /// Length of a manifest whose snapshot is small.
    bytes_min: usize,
    /// The mutable state, which acts as a lock: it is taken out while an append is in progress.
    inner: Cell<Option<Inner>>,
    waiting: RefCell<Vec<Waker>>,
    /// Called while a full file system leaves the outcome of an edit unknown.
    pub(super) space_hook: OnceCell<SpaceHook>,
}

struct Inner {
    contents: Contents,
    /// `None` after a failed write: the next append starts a new file.
    log: Option<LogWriter>,
    /// The id of the manifest that CURRENT certainly names. `None` if it names none, or if that is unknown after a
    /// failure.
    current: Option<u64>,
    next_id: u64,
}

/// The reason why an edit could not be committed.
#[derive(Debug)]
pub(crate) enum AppendError {
    /// Nothing was written, and the manifest is unchanged. The files that the edit adds may be removed, and it may be
    /// retried.
    Unwritten(io::Error),
    /// The edit may have been committed, or the manifest cannot continue.
    Unknown(io::Error),
}

impl fmt::Display for AppendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unwritten(error) => write!(f, "the edit was not written: {error}"),
            Self::Unknown(error) => write!(f, "the edit may have been committed: {error}"),
        }
    }
}

impl std::error::Error for AppendError {}

/// A shard's manifest that has been read but not written to yet.
pub(crate) struct RecoveredManifest {
    dir: PathBuf,
    owner: Owner,
    pub(crate) contents: Contents,
    current: Option<u64>,
    names: Vec<String>,
}

impl RecoveredManifest {
    /// Reads the manifest in the shard directory `dir`, without changing any file.
    pub(crate) async fn read(rt: &Rt, dir: &Path, owner: Owner) -> Result<RecoveredManifest, LoadError> {
        let current = current(rt, dir).await?;
        let names = rt.list(dir).await.map_err(FileError::io(dir))?;
        let ids: Vec<u64> = names.iter().filter_map(|name| manifest_id(name)).collect();
        let contents = match current {
            Some(id) => read(rt, dir, owner, id).await?,
            None => {
                check_shard_is_empty(rt, dir, owner, &ids).await?;
                Contents::default()
            }
        };
        Ok(RecoveredManifest { dir: dir.to_path_buf(), owner, contents, current, names })
    }

    /// True if the manifest's directory has a file of this name.
    pub(crate) fn is_beside(&self, file: &str) -> bool {
        self.names.iter().any(|name| name == file)
    }

    /// Starts a new manifest file, and returns the manifest for writing.
    pub(crate) async fn begin(self, rt: &Rt) -> Result<Manifest, FileError> {
        let manifest = self.into_manifest(rt, MANIFEST_BYTES);
        let started = manifest.begin().await;
        started.map_err(FileError::io(&manifest.dir))?;
        Ok(manifest)
    }

    /// Returns the manifest for writing, without starting a file; [`Manifest::begin`] does that. `bytes_min` must be a
    /// multiple of the page size.
    pub(crate) fn into_manifest(self, rt: &Rt, bytes_min: u64) -> Manifest {
        let ids = self.names.iter().filter_map(|name| manifest_id(name));
        let inner = Inner {
            contents: self.contents,
            log: None,
            current: self.current,
            next_id: ids.max().map_or(1, |last| last + 1),
        };
        let is_obsolete = |name: &String| {
            manifest_id(name).is_some_and(|id| Some(id) != self.current)
                || name.ends_with(TMP_SUFFIX) && name != RESERVE
        };
        Manifest {
            edit_lock: Semaphore::new(1),
            rt: rt.clone(),
            dir: self.dir,
            owner: self.owner,
            obsolete: self.names.into_iter().filter(is_obsolete).collect(),
            flushed_seq: inner.contents.flushed_seq,
            bytes_min: usize::try_from(bytes_min).expect("a manifest fits memory"),
            inner: Cell::new(Some(inner)),
            waiting: RefCell::default(),
            space_hook: OnceCell::new(),
        }
    }
}

impl Manifest {
    /// Starts a new manifest file. An error loses nothing, and the call may be retried.
    pub(crate) async fn begin(&self) -> io::Result<()> {
        self.begin_with(None).await
    }

    /// As [`Manifest::begin`], but the file is short if the shard has no tables. Its successors have the usual length.
    pub(crate) async fn begin_small(&self) -> io::Result<()> {
        let is_empty = self.lock().await.inner.contents.tables.is_empty();
        self.begin_with(is_empty.then_some(SHORT_PAGES[0])).await
    }

    async fn begin_with(&self, spare_pages: Option<usize>) -> io::Result<()> {
        let mut guard = self.lock().await;
        // After a process crash, the CURRENT that was read may not be durable yet.
        if !self.obsolete.is_empty() && self.rt.sync_dir(&self.dir).await.is_ok() {
            for name in &self.obsolete {
                discard(&self.rt, &self.dir.join(name)).await;
            }
        }
        self.roll(&mut guard.inner, &Edit::default(), RowFormat::Plain, spare_pages).await
    }

    /// Makes `edit` durable. Calls may overlap, and take effect one after the other.
    ///
    /// `Unknown` with the kind `InvalidInput` means that the edit contradicts the state, by removing a table that is
    /// not there or adding one twice. Nothing was written in that case.
    ///
    /// Any other `Unknown` means that no manifest could be written. Whether the edit is committed stays unknown until a
    /// later append succeeds, after which it is not. Until then the caller must keep both the files that the edit adds
    /// and those that it removes.
    pub(crate) async fn append(&self, edit: &Edit) -> Result<(), AppendError> {
        self.append_with_format(edit, RowFormat::Plain).await
    }

    /// Like [`Manifest::append`], but in the same step raises the shard's row format to at least `format`.
    pub(crate) async fn append_with_format(&self, edit: &Edit, format: RowFormat) -> Result<(), AppendError> {
        let mut guard = self.lock().await;
        let sum = guard
            .inner
            .contents
            .sum_after(edit)
            .map_err(|why| AppendError::Unknown(io::Error::new(io::ErrorKind::InvalidInput, why)))?;
        self.yield_after(changed_tables(edit)).await;
        let mut body = Vec::new();
        edit.encode(sum, &mut body);
        self.yield_after(changed_tables(edit)).await;
        match guard.inner.log.take() {
            Some(mut log) if log.fits(body.len()) && !guard.inner.contents.changes_format(edit, format) => {
                let written = async {
                    log.write(&body).await?;
                    log.write_marker(Kind::Seal).await
                };
                // After an error the file is not written again.
                guard.inner.log = written.await.is_ok().then_some(log);
            }
            Some(full) => {
                if let Err(error) = self.roll(&mut guard.inner, edit, format, None).await {
                    if guard.inner.current.is_none() {
                        return Err(AppendError::Unknown(error));
                    }
                    // The full manifest is intact, and is still the current one.
                    guard.inner.log = Some(full);
                    return Err(AppendError::Unwritten(error));
                }
            }
            None => {}
        }
        if guard.inner.log.is_none() {
            self.roll_after_failure(&mut guard.inner, edit, format).await.map_err(AppendError::Unknown)?;
        }
        guard.inner.contents.apply(edit);
        guard.inner.contents.allow(format);
        self.yield_after(changed_tables(edit)).await;
        Ok(())
    }

    /// Lets other tasks run if a pass over this many tables has taken long.
    async fn yield_after(&self, tables: usize) {
        if tables >= TABLES_PER_YIELD {
            self.rt.yield_now().await;
        }
    }

    /// Commits an edit in a new file, after a write to the old one has failed. The old file may hold the edit, so a
    /// lack of space cannot cancel it.
    async fn roll_after_failure(&self, inner: &mut Inner, edit: &Edit, format: RowFormat) -> io::Result<()> {
        while let Err(error) = self.roll(inner, edit, format, None).await {
            let needs_space = inner.current.is_some() && is_file_system_full(&self.rt, &self.dir, &error);
            let Some(space_hook) = self.space_hook.get().filter(|_| needs_space) else {
                return Err(error);
            };
            if !space_hook().await {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns checksums of the tables and the flushed WAL groups: now, and after `edit`.
    pub(crate) async fn stamps(&self, edit: &Edit) -> [u64; 2] {
        let guard = self.lock().await;
        let contents = &guard.inner.contents;
        self.yield_after(changed_tables(edit)).await;
        let sum_after = contents.sum_after(edit).unwrap_or(contents.sum);
        self.yield_after(changed_tables(edit)).await;
        [contents.stamp(), sum_after ^ contents.flushed_seq.max(edit.flushed_seq.unwrap_or(0))]
    }

    /// Returns the last WAL group that was in tables when the manifest was read.
    pub(crate) fn flushed_seq(&self) -> u64 {
        self.flushed_seq
    }

    /// Waits for exclusive access to the manifest's state.
    async fn lock(&self) -> ManifestGuard<'_> {
        let inner = poll_fn(|cx| match self.inner.take() {
            Some(inner) => Poll::Ready(inner),
            None => {
                self.waiting.borrow_mut().push(cx.waker().clone());
                Poll::Pending
            }
        });
        ManifestGuard { manifest: self, inner: inner.await }
    }

    /// Starts a new manifest that holds the state after `edit`, and makes it the current one. After an error,
    /// `inner.current` is set if the previous manifest is still current. `spare_pages` is as for [`Manifest::write`].
    async fn roll(
        &self,
        inner: &mut Inner,
        edit: &Edit,
        format: RowFormat,
        spare_pages: Option<usize>,
    ) -> io::Result<()> {
        let log = self.create(inner, edit, format, spare_pages).await?;
        let old = inner.current.take();
        let current = self.dir.join(CURRENT);
        let name = manifest_name(log.id);
        let line = current_line(&name);
        if let Err(error) = self.rt.replace(&current, &line).await {
            // A full disk is normally detected before CURRENT changes. Check anyway, because the manifest that it names
            // must not be removed.
            if is_out_of_space(&error) && old.is_some() && self::current(&self.rt, &self.dir).await.ok() == Some(old) {
                inner.current = old;
                discard(&self.rt, &self.dir.join(name)).await;
            }
            return Err(error);
        }
        if let Some(old) = old {
            discard(&self.rt, &self.dir.join(manifest_name(old))).await;
        }
        inner.current = Some(log.id);
        inner.log = Some(log);
        Ok(())
    }

    /// Writes a new manifest that holds the state after `edit`, without making it current. An error leaves no file
    /// behind.
    async fn create(
        &self,
        inner: &mut Inner,
        edit: &Edit,
        format: RowFormat,
        spare_pages: Option<usize>,
    ) -> io::Result<LogWriter> {
        let mut contents = inner.contents.clone();
        self.yield_after(contents.tables.len()).await;
        contents.apply(edit);
        contents.allow(format);
        self.yield_after(changed_tables(edit)).await;
        let id = inner.next_id;
        inner.next_id += 1;
        let name = manifest_name(id);
        let mut written = self.write(id, &name, &contents, spare_pages).await;
        for pages in SHORT_PAGES {
            if written.as_ref().is_err_and(is_out_of_space) {
                written = self.write(id, &name, &contents, Some(pages)).await;
            }
        }
        if written.is_err() {
            for name in [format!("{name}{TMP_SUFFIX}"), name] {
                discard(&self.rt, &self.dir.join(name)).await;
            }
        }
        written
    }

    /// Writes and syncs a manifest file with a snapshot of `contents`. `spare_pages` is the number of pages left for
    /// edits, or `None` for the usual number.
    async fn write(
        &self,
        id: u64,
        name: &str,
        contents: &Contents,
        spare_pages: Option<usize>,
    ) -> io::Result<LogWriter> {
        let snapshot = &contents.snapshot()[..];
        self.yield_after(contents.tables.len()).await;
        let snapshot_bytes = group_bytes(snapshot.len());
        let bytes = match spare_pages {
            None => (SNAPSHOT_SHARE * snapshot_bytes).max(self.bytes_min),
            Some(pages) => snapshot_bytes + pages * PAGE,
        };
        let header = Header {
            log: Log::Manifest,
            owner: self.owner,
            id,
            bytes: bytes as u64,
            salt: self.rt.entropy(),
            first_seq: 1,
            prev_id: 0,
        };
        let tmp = self.dir.join(format!("{name}{TMP_SUFFIX}"));
        let path = self.dir.join(name);
        let file = self.rt.open(&tmp, Mode::Create).await?;
        let mut buf = file.alloc(bytes);
        self.yield_after(contents.tables.len()).await;
        let mut chain = Chain::new(&header);
        header.encode_as(contents.format(), &mut buf);
        let at = PAGE + snapshot_bytes;
        chain.data(snapshot, &mut buf[PAGE..at]);
        chain.mark(Kind::Seal, &mut buf[at..]);
        file.write_at(buf, 0).await?;
        file.sync().await?;
        self.rt.rename(&tmp, &path).await?;
        self.rt.sync_dir(&self.dir).await?;
        Ok(LogWriter {
            id,
            bytes: bytes as u64,
            file: self.rt.open(&path, Mode::WriteDurable).await?,
            path,
            offset: (at + PAGE) as u64,
            chain,
            sealed: true,
            is_abandoned: false,
            spare: None,
        })
    }
}

/// Exclusive access to the manifest. Dropping the guard releases it, even if the future is dropped at an await point.
struct ManifestGuard<'a> {
    manifest: &'a Manifest,
    inner: Inner,
}

impl Drop for ManifestGuard<'_> {
    fn drop(&mut self) {
        let inner = Inner {
            contents: std::mem::take(&mut self.inner.contents),
            log: self.inner.log.take(),
            current: self.inner.current,
            next_id: self.inner.next_id,
        };
        self.manifest.inner.set(Some(inner));
        for waker in self.manifest.waiting.take() {
            waker.wake();
        }
    }
}

/// The state that results from applying all edits so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    /// The tables and gaps by id, each with its level.
    pub(crate) tables: BTreeMap<u64, (u8, TableMeta)>,
    /// An order-independent checksum of the levels and ids in `tables`.
    sum: u64,
    /// Every WAL group up to here is in tables.
    pub(crate) flushed_seq: u64,
    /// Every file id below this one is taken.
    pub(crate) next_file_id: u64,
    pub(crate) sealed_max: Version,
    /// The Paxos promises that no stored row had fulfilled at the last flush. `None` while the shard has the older
    /// manifest format, which it keeps until a row has metadata.
    pub(crate) promises: Option<OpenPromises>,
    /// True if the shard may hold intents and transaction records. The header of the manifest stores this.
    has_transactions: bool,
    /// True if it may also hold receipts.
    has_receipts: bool,
}

impl Contents {
    /// Returns a checksum of the tables and the flushed WAL groups.
    pub(crate) fn stamp(&self) -> u64 {
        self.sum ^ self.flushed_seq
    }

    /// Returns the checksum that the state would have after `edit`, or the reason why the edit contradicts the state.
    fn sum_after(&self, edit: &Edit) -> Result<u64, &'static str> {
        let mut sum = self.sum;
        let mut changed: BTreeMap<u64, bool> = BTreeMap::new();
        for (level, id) in &edit.removed {
            let here = self.tables.get(id).is_some_and(|(at, _)| at == level);
            if !here || changed.insert(*id, false).is_some() {
                return Err("an edit removes a table that is not there");
            }
            sum = sum.wrapping_sub(state_term(*level, *id));
        }
        for (level, table) in &edit.added {
            let there = match changed.insert(table.id, true) {
                Some(added) => added,
                None => self.tables.contains_key(&table.id),
            };
            if there {
                return Err("an edit adds a table that is already there");
            }
            sum = sum.wrapping_add(state_term(*level, table.id));
        }
        Ok(sum)
    }

    /// Returns true if the edit needs another manifest format than this state has.
    fn changes_format(&self, edit: &Edit, format: RowFormat) -> bool {
        self.format() == FORMAT && edit.added.iter().any(|(level, _)| *level == GAPS)
            || self.promises.is_none() && edit.has_row_meta()
            || format > self.row_format()
            || self.has_deep_levels_after(edit) != self.has_deep_levels_after(&Edit::default())
    }

    /// Returns true if `edit` leaves a table in a level that manifests before format 5 cannot list.
    fn has_deep_levels_after(&self, edit: &Edit) -> bool {
        let listed = self.tables.values().chain(&edit.added).filter(|(level, _)| *level > GAPS);
        let removed = edit.removed.iter().filter(|(level, _)| *level > GAPS);
        listed.count() > removed.count()
    }

    pub(crate) fn row_format(&self) -> RowFormat {
        match self.promises {
            _ if self.has_receipts => RowFormat::Receipts,
            _ if self.has_transactions => RowFormat::Transactions,
            Some(_) => RowFormat::Metadata,
            None => RowFormat::Plain,
        }
    }

    /// Raises the row format to at least `format`.
    fn allow(&mut self, format: RowFormat) {
        if format >= RowFormat::Metadata {
            self.promises.get_or_insert_default();
        }
        self.has_transactions |= format >= RowFormat::Transactions;
        self.has_receipts |= format == RowFormat::Receipts;
    }

    /// Applies an edit that `sum_after` has accepted.
    fn apply(&mut self, edit: &Edit) {
        for (level, id) in &edit.removed {
            self.tables.remove(id);
            self.sum = self.sum.wrapping_sub(state_term(*level, *id));
        }
        for (level, table) in &edit.added {
            self.tables.insert(table.id, (*level, table.clone()));
            self.sum = self.sum.wrapping_add(state_term(*level, table.id));
        }
        self.flushed_seq = self.flushed_seq.max(edit.flushed_seq.unwrap_or(0));
        self.next_file_id = self.next_file_id.max(edit.next_file_id);
        self.sealed_max = self.sealed_max.max(edit.sealed_max);
        if edit.has_row_meta() {
            let open = edit.promises.clone().or(self.promises.take());
            self.promises = Some(open.unwrap_or_default());
        }
    }

    /// Returns the gaps and the tables separately.
    pub(crate) fn split_gaps_and_tables(&self) -> (Gaps, BTreeMap<u64, (u8, TableMeta)>) {
        let gaps = self.tables.values().filter(|(level, _)| *level == GAPS);
        let gaps = Gaps::new(gaps.map(|(_, gap)| gap.clone()));
        let mut tables = self.tables.clone();
        tables.retain(|_, (level, _)| *level != GAPS);
        (gaps, tables)
    }

    /// Returns the manifest format that this state needs. It prevents a version of the program that does not know gaps,
    /// row metadata, transactions, many runs or receipts from opening the shard.
    fn format(&self) -> u16 {
        if self.has_receipts {
            FORMAT_WITH_RECEIPTS
        } else if self.has_deep_levels_after(&Edit::default()) {
            if self.has_transactions { FORMAT_WITH_RUNS_AND_TRANSACTIONS } else { FORMAT_WITH_RUNS }
        } else if self.has_transactions {
            FORMAT_WITH_TRANSACTIONS
        } else if self.promises.is_some() {
            FORMAT_WITH_ROW_META
        } else if self.tables.values().any(|(level, _)| *level == GAPS) {
            FORMAT_WITH_GAPS
        } else {
            FORMAT
        }
    }

    /// Encodes the state as one edit of an empty manifest.
    fn snapshot(&self) -> Vec<u8> {
        let edit = Edit {
            added: self.tables.values().cloned().collect(),
            removed: Vec::new(),
            flushed_seq: Some(self.flushed_seq),
            next_file_id: self.next_file_id,
            sealed_max: self.sealed_max,
            promises: self.promises.clone(),
        };
        let mut out = Vec::new();
        edit.encode(self.sum, &mut out);
        out
    }
}

fn changed_tables(edit: &Edit) -> usize {
    edit.added.len() + edit.removed.len()
}

/// Removes a file that is not in use. If that fails, the file only costs space until the next open.
async fn discard(rt: &Rt, path: &Path) {
    rt.remove(path).await.ok();
}

/// Returns the id of the manifest that CURRENT names, or `None` if the shard has never been opened.
async fn current(rt: &Rt, dir: &Path) -> Result<Option<u64>, LoadError> {
    let path = dir.join(CURRENT);
    let bytes = match rt.read_file(&path).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let why = "the file is missing; it was made with the data directory, so files of this shard are lost";
            return Err(FileError::corrupt(&path, 0, why).into());
        }
        read => read.map_err(FileError::io(&path))?,
    };
    if bytes == current_line(NO_MANIFEST) {
        return Ok(None);
    }
    let name = bytes.split(|byte| *byte == b' ').next();
    let id = name
        .and_then(|name| std::str::from_utf8(name).ok())
        .filter(|name| current_line(name) == bytes)
        .and_then(manifest_id);
    match id {
        Some(id) => Ok(Some(id)),
        None => Err(FileError::corrupt(&path, 0, "it does not name a manifest").found_in(&bytes)),
    }
}

/// Refuses a shard that holds data although its CURRENT names no manifest. A crash during the very first open may leave
/// a manifest without content, which is allowed.
async fn check_shard_is_empty(rt: &Rt, dir: &Path, owner: Owner, ids: &[u64]) -> Result<(), LoadError> {
    for (below, is_data) in [("sst", table_id as fn(&str) -> Option<u64>), ("wal", segment_id)] {
        let below = dir.join(below);
        let names = match rt.list(&below).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            names => names.map_err(FileError::io(&below))?,
        };
        if names.iter().any(|name| is_data(name).is_some()) {
            let why = "CURRENT says that the shard is new, but there is data here";
            return Err(FileError::corrupt(&below, 0, why).into());
        }
    }
    for id in ids {
        let state = read(rt, dir, owner, *id).await?;
        if !state.tables.is_empty() || state.flushed_seq > 0 {
            let why = "CURRENT says that the shard is new, but this manifest lists data";
            return Err(FileError::corrupt(&dir.join(manifest_name(*id)), 0, why).into());
        }
    }
    Ok(())
}

/// Reads the manifest with this id.
pub(super) async fn read(rt: &Rt, dir: &Path, owner: Owner, id: u64) -> Result<Contents, LoadError> {
    let path = dir.join(manifest_name(id));
    let file = match rt.read_file(&path).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let why = "CURRENT names this manifest, but it is missing";
            return Err(FileError::corrupt(&path, 0, why).into());
        }
        file => file.map_err(FileError::io(&path))?,
    };
    parse(&path, &file, owner, id).map_err(|error| error.found_in(&file))
}

/// Validates the header of a manifest, and replays its edits.
fn parse(path: &Path, file: &[u8], owner: Owner, id: u64) -> Result<Contents, FileError> {
    let corrupt = |offset: u64, why: &str| FileError::corrupt(path, offset, why);
    let (header, format) = match Header::decode_with_format(Log::Manifest, owner, file) {
        Ok(decoded) => decoded,
        Err(BadHeader::UnknownFormat(format)) => {
            let why = format!("format {format} is unknown; this program reads formats 1 to 7");
            return Err(FileError::from_newer_version(path, &why));
        }
        Err(BadHeader::Foreign(owner)) => {
            let shard = owner.shard;
            let node = owner.node;
            let why = format!("the manifest belongs to shard {shard} of node {node:032x}");
            return Err(corrupt(0, &why));
        }
        Err(BadHeader::Blank | BadHeader::Damaged) => {
            return Err(corrupt(0, "the header is damaged"));
        }
    };
    if header.id != id || header.bytes != file.len() as u64 {
        return Err(corrupt(0, "the file's name or length does not match its header"));
    }
    let has_receipts = format == FORMAT_WITH_RECEIPTS;
    let has_transactions =
        has_receipts || matches!(format, FORMAT_WITH_TRANSACTIONS | FORMAT_WITH_RUNS_AND_TRANSACTIONS);
    Ok(Contents { has_transactions, has_receipts, ..replay(path, file, header)? })
}

/// Replays the edits of one manifest.
pub(super) fn replay(path: &Path, file: &[u8], header: Header) -> Result<Contents, FileError> {
    let corrupt = |offset: u64, why: &str| FileError::corrupt(path, offset, why);
    let mut state = Contents::default();
    let mut reader = LogReader::new(file, header, 1, u64::MAX);
    loop {
        let at = reader.at();
        let Some(group) = reader.next() else {
            break;
        };
        let decoded = Edit::decode(group.body);
        let (edit, sum) = decoded.map_err(|Corrupt(why)| corrupt(at, why))?;
        if state.sum_after(&edit).map_err(|why| corrupt(at, why))? != sum {
            return Err(corrupt(at, "an edit before this one is missing"));
        }
        state.apply(&edit);
    }
    match reader.end() {
        End::Clean | End::Torn => Ok(state),
        End::Broken { offset, why } => Err(corrupt(offset, why)),
        End::Rolled => Err(corrupt(reader.at(), "a manifest does not roll")),
    }
}

#[cfg(test)]
mod tests;
