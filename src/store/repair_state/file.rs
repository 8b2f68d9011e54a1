//! The file `REPAIR` of a shard, which stores its [`RepairState`].
//!
//! The file is written in the background, and no write waits for it. If it is missing, damaged or out of date,
//! anti-entropy merely compares more rows, and watches send the state.

use std::cell::{Cell, Ref, RefMut};
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::Poll;

use serde::{Deserialize, Serialize};

use super::arrivals::Run;
use super::{RepairState, Stored};
use crate::base::checksummed;
use crate::base::member::timeline::Timeline;
use crate::base::notify::Notify;
use crate::rt::Rt;
use crate::rt::semaphore::Semaphore;
use crate::store::Store;
use crate::store::format::Owner;
use crate::store::manifest::RecoveredManifest;

const FILE: &str = "REPAIR";
/// The newest format of the file.
const FORMAT: u32 = 1;

/// The JSON object in the file.
#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    /// The data directory and the shard that have written the file.
    owner: String,
    #[serde(flatten)]
    stored: Stored,
}

/// Reads the file, and replaces it with one write at a time.
pub(in crate::store) struct RepairFile {
    rt: Rt,
    path: PathBuf,
    owner: String,
    /// The content that is written next.
    queued: Cell<Option<Stored>>,
    is_writing: Cell<bool>,
    has_failed: Cell<bool>,
    written: Notify,
    /// The run of watches as this process has last stored it.
    stored_run: Cell<Option<Run>>,
    /// Held while the file is replaced.
    write_lock: Semaphore,
}

impl RepairFile {
    /// Returns the file, and the state before the replay of the WAL.
    pub(in crate::store) async fn open(
        rt: &Rt,
        dir: &Path,
        owner: Owner,
        manifest: &RecoveredManifest,
        placement: u64,
    ) -> (Rc<RepairFile>, RepairState) {
        let file = Rc::new(RepairFile {
            rt: rt.clone(),
            path: dir.join(FILE),
            owner: format!("{:032x}/{}", owner.node, owner.shard),
            queued: Cell::default(),
            is_writing: Cell::default(),
            has_failed: Cell::default(),
            written: Notify::default(),
            stored_run: Cell::default(),
            write_lock: Semaphore::new(1),
        });
        let state = file.read(manifest, placement).await;
        (file, state)
    }

    async fn read(&self, manifest: &RecoveredManifest, placement: u64) -> RepairState {
        let bytes = if manifest.is_beside(FILE) { self.rt.read_file(&self.path).await.ok() } else { None };
        let mut stored = bytes.and_then(|bytes| decode(&bytes, &self.owner)).unwrap_or_default();
        let stamp = manifest.contents.stamp();
        // An edit that the file does not know may have purged tombstones.
        if !stored.arrivals.stamps.contains(&stamp) {
            stored.arrivals.clear();
        }
        stored.arrivals.stamps = [stamp; 2];
        let mut state = RepairState::recovered(stored, manifest.contents.flushed_seq);
        state.set_placement(placement);
        state
    }

    async fn write_queued(self: Rc<Self>) {
        debug_assert!(self.is_writing.get(), "the flag keeps a second task out");
        while self.write_once().await {}
        self.is_writing.set(false);
        self.written.notify();
    }

    /// Waits for a running write, and then writes the queued content. Returns false if there was none.
    async fn write_once(&self) -> bool {
        let _lock = self.write_lock.acquire(1).await;
        let Some(stored) = self.queued.take() else {
            return false;
        };
        let run = stored.arrivals.current_run();
        let bytes = checksummed::encode(&Content { format: FORMAT, owner: self.owner.clone(), stored });
        let written = self.rt.replace(&self.path, &bytes).await;
        self.has_failed.set(written.is_err());
        if written.is_ok() {
            self.stored_run.set(run);
        }
        true
    }

    /// Gives the arrivals the manifest's `stamps`. If watches have positions, it stores their late rows and purges.
    pub(in crate::store) async fn write_arrivals(&self, store: &Store, stamps: [u64; 2]) {
        store.repair_state_mut().stored.arrivals.stamps = stamps;
        if !store.repair_state().arrivals().is_empty() {
            store.repair_state_mut().is_changed = true;
            store.save_repair_state();
            // Either the background task or this call writes it. Later content is not waited for.
            self.write_once().await;
        }
    }

    /// Replaces a file that names lost WAL groups, or a run without an end, before the next groups are written.
    pub(in crate::store) async fn save_after_recovery(&self, store: &Store) {
        store.save_repair_state();
        self.wait_until_idle().await;
        // The next recovery would take the groups of this process for those of that run.
        let is_misleading = self.has_failed.get() && !store.repair_state().arrivals().is_empty();
        if is_misleading && self.rt.remove(&self.path).await.is_ok() {
            self.rt.sync_dir(&store.dir).await.ok();
        }
    }

    pub(in crate::store) fn stored_run(&self) -> Option<Run> {
        self.stored_run.get()
    }

    pub(in crate::store) fn is_writing(&self) -> bool {
        self.is_writing.get()
    }

    pub(in crate::store) async fn wait_until_idle(&self) {
        poll_fn(|cx| {
            if !self.is_writing.get() {
                return Poll::Ready(());
            }
            self.written.register(cx);
            Poll::Pending
        })
        .await;
    }
}

/// Returns the content of the file, unless it is invalid or belongs to another shard.
pub(super) fn decode(bytes: &[u8], owner: &str) -> Option<Stored> {
    let content: Content = checksummed::decode(bytes, FORMAT).ok()?;
    (content.owner == owner).then_some(content.stored)
}

impl Store {
    pub(crate) fn repair_state(&self) -> Ref<'_, RepairState> {
        Ref::map(self.state.borrow(), |state| &state.repair)
    }

    /// A change is stored by [`Store::save_repair_state`], which the periodic maintenance also calls.
    pub(crate) fn repair_state_mut(&self) -> RefMut<'_, RepairState> {
        RefMut::map(self.state.borrow_mut(), |state| &mut state.repair)
    }

    /// Returns the timeline up to now for another member, and stores it if it has advanced.
    pub(crate) fn report_timeline(&self) -> Timeline {
        let before = self.repair_state().stored.timeline.latest();
        let timeline = self.repair_state_mut().report_timeline(|| self.rt.entropy());
        if timeline.latest() != before {
            self.save_repair_state();
        }
        timeline
    }

    /// Starts to write the file, if the state has changed or the last write has failed.
    pub(crate) fn save_repair_state(&self) {
        let file = &self.repair_file;
        let is_due = self.repair_state().is_changed || file.has_failed.get();
        if !is_due || !self.is_writable.get() {
            return;
        }
        self.complete_group();
        debug_assert!(self.partial_record.get().is_none(), "the file accounts only for whole WAL groups");
        file.queued.set(Some(self.repair_state_mut().take_for_storing()));
        if !file.is_writing.replace(true) {
            self.rt.spawn(Rc::clone(file).write_queued());
        }
    }
}
