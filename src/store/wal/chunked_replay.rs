//! Replays a WAL that does not fit in the memtables, by flushing between chunks of it.
//!
//! ```text
//!  read and validate all of it ─▶ memtables ──(full: only validate the rest)──▶ the shard opens, but does not serve
//!                                                                                      │
//!                      read the rest again ─▶ memtable ─▶ flush ─▶ memtable .. ◀───────┘
//! ```
//!
//! Nothing on disk changes before the whole WAL has been validated, and a WAL that fits in memory is read only once.

use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::replay::{self, Replayed};
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::record::Row;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::error::{FileError, LoadError};
use crate::store::format::frame::{Header, Log};
use crate::store::format::log_reader::LogReader;
use crate::store::format::record::Ops;
use crate::store::format::{Corrupt, Owner};
use crate::store::manifest::Contents;
use crate::store::paxos::promises::Promises;
use crate::store::{FROZEN_MAX, State, Store};

/// Replay yields to other tasks after this many bytes of groups.
const YIELD_EVERY_BYTES: usize = 256 << 10;

/// The part of the WAL that has been validated, but not applied.
pub(in crate::store) struct UnappliedWal {
    owner: Owner,
    /// The last group that was applied.
    after: u64,
    /// The highest version in the unapplied part.
    pub(in crate::store) max_version: Version,
    /// The segments with unapplied groups, each with the number of its last group.
    files: Vec<(PathBuf, u64)>,
}

impl State {
    /// Validates all WAL groups that have not been flushed, and applies them until the memtables are full.
    pub(in crate::store) async fn replay(
        &mut self,
        rt: &Rt,
        wal_dir: &Path,
        owner: Owner,
        manifest: &Contents,
        memtable_bytes: u64,
        promises: &mut Promises,
    ) -> Result<(Replayed, Option<UnappliedWal>), LoadError> {
        let flushed_seq = manifest.flushed_seq;
        let mut group = flushed_seq;
        let mut unapplied: Option<UnappliedWal> = None;
        let mut apply = |seq, op: Row<'_>| {
            // Freeze only between groups, as `Store::apply_group` does.
            if seq != group && unapplied.is_none() && self.active.borrow().bytes() >= memtable_bytes {
                if self.is_frozen_limit_reached(memtable_bytes) {
                    unapplied =
                        Some(UnappliedWal { owner, after: group, max_version: Version::ZERO, files: Vec::new() });
                } else {
                    self.freeze(&Rc::default());
                }
            }
            group = seq;
            match &mut unapplied {
                Some(rest) => rest.max_version = rest.max_version.max(op.entry.version),
                None => self.insert(op, seq, promises),
            }
        };
        let replayed = replay::load(rt, wal_dir, owner, flushed_seq, &mut apply).await?;
        self.repair.on_replayed(replayed.resume.next_seq - 1, !self.gaps.is_empty());
        if let Some(rest) = &mut unapplied {
            let files = replayed.resume.old_segments.iter();
            let files = files.filter(|file| file.last_seq > rest.after);
            rest.files = files.map(|file| (file.path.clone(), file.last_seq)).collect();
        }
        Ok((replayed, unapplied))
    }

    /// Returns true if the frozen memtables have reached their limit in number or in total size.
    pub(in crate::store) fn is_frozen_limit_reached(&self, memtable_bytes: u64) -> bool {
        // One large record can make a memtable much larger than it should be.
        let bytes: u64 = self.frozen.iter().map(|memtable| memtable.borrow().bytes()).sum();
        self.frozen.len() >= FROZEN_MAX || bytes >= FROZEN_MAX as u64 * memtable_bytes
    }
}

impl Store {
    /// Applies the rest of the WAL. Must be called before the commit loop starts.
    pub(in crate::store) async fn replay_unapplied(&self, unapplied: &UnappliedWal) -> Result<(), FileError> {
        for (path, last_seq) in &unapplied.files {
            let bytes = self.rt.map(path).await;
            let bytes = bytes.map_err(FileError::io(path))?;
            let changed = |at| FileError::corrupt(path, at, "it has changed while it was read");
            let page = bytes.get(..DISK_PAGE_BYTES).unwrap_or_default();
            let header = Header::decode(Log::Wal, unapplied.owner, page).map_err(|_| changed(0))?;
            let mut reader = LogReader::new(&bytes, header, *last_seq, *last_seq);
            let mut unyielded = 0;
            while let Some(group) = reader.next() {
                if group.seq > unapplied.after {
                    self.wait_for_memtable_space().await;
                    if self.closing.get() {
                        let why = self.shared.completions().failure().unwrap_or_default();
                        return Err(FileError::io(&self.dir)(io::Error::other(why)));
                    }
                    let mut state = self.state.borrow_mut();
                    for op in Ops::new(group.body) {
                        let op = op.map_err(|Corrupt(_)| changed(reader.at()))?;
                        state.insert(op, group.seq, &mut self.acceptor.promises());
                    }
                }
                unyielded += group.body.len();
                if unyielded > YIELD_EVERY_BYTES {
                    unyielded = 0;
                    bytes.release_before(reader.at() as usize);
                    self.rt.yield_now().await;
                }
            }
            if reader.next_seq() <= *last_seq {
                return Err(changed(reader.at()));
            }
        }
        Ok(())
    }

    /// Waits until there is memory for another group. It does not wait for a flush that fails for lack of disk space,
    /// because a node that uses too much memory is better than one that does not start.
    async fn wait_for_memtable_space(&self) {
        let memtable_bytes = self.options.memtable_bytes;
        if self.state.borrow().active.borrow().bytes() >= memtable_bytes {
            self.freeze();
        }
        let is_at_limit = || self.state.borrow().is_frozen_limit_reached(memtable_bytes);
        self.scheduler
            .wait_until(|| {
                !is_at_limit() || self.scheduler.flush_is_blocked.get() || !self.is_writable.get() || self.closing.get()
            })
            .await;
    }
}
