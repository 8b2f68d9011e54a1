//! The file `REPAIR` of a shard, which stores its [`RepairState`].
//!
//! The file is written in the background, and no request waits for it. If it is missing, damaged or out of date,
//! anti-entropy merely compares more rows.

use std::cell::{Cell, Ref, RefMut};
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::task::Poll;

use serde::{Deserialize, Serialize};

use super::{RepairState, Stored};
use crate::base::checksummed;
use crate::base::member::timeline::Timeline;
use crate::base::notify::Notify;
use crate::rt::Rt;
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
}

impl RepairFile {
    pub(in crate::store) fn new(rt: &Rt, dir: &Path, owner: Owner) -> Rc<RepairFile> {
        Rc::new(RepairFile {
            rt: rt.clone(),
            path: dir.join(FILE),
            owner: format!("{:032x}/{}", owner.node, owner.shard),
            queued: Cell::default(),
            is_writing: Cell::default(),
            has_failed: Cell::default(),
            written: Notify::default(),
        })
    }

    /// Returns the state before the replay of the WAL.
    pub(in crate::store) async fn read(&self, manifest: &RecoveredManifest) -> RepairState {
        let bytes = if manifest.is_beside(FILE) { self.rt.read_file(&self.path).await.ok() } else { None };
        let stored = bytes.and_then(|bytes| decode(&bytes, &self.owner));
        RepairState::recovered(stored.unwrap_or_default(), manifest.contents.flushed_seq)
    }

    async fn write_queued(self: Rc<Self>) {
        debug_assert!(self.is_writing.get(), "the flag keeps a second writer out");
        while let Some(stored) = self.queued.take() {
            let bytes = checksummed::encode(&Content { format: FORMAT, owner: self.owner.clone(), stored });
            let written = self.rt.replace(&self.path, &bytes).await;
            self.has_failed.set(written.is_err());
        }
        self.is_writing.set(false);
        self.written.notify();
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
