//! The durable hints of one shard: the writes that replicas have missed, kept until they have received them.
//!
//! Hints are added to a store in `<data>/hints`, read in batches with the oldest version first, and removed once their
//! target has acknowledged them. A hint that cannot be written is reported as lost, so that its slice is marked as
//! dirty.
//!
//! The log is a second LSM tree, which already provides group commit, recovery, checksums and space reclamation. A
//! format of its own would have needed all of these again. The rows are described in `data_dir::hint_row`.
//!
//! Invariants:
//! * No request waits for a hint to become durable, because a hint does not count towards a quorum. A hint that does
//!   not become durable is reported by `HintLog::drain_lost`, unless the process dies first.
//! * A hint keeps the version of its write. The row that holds it gets a version from this log's own clock.
//! * A batch sees every hint that was added before the batch began, so an empty batch means that no hint is left.
//! * Nothing is on disk until the first hint creates the store. Hints that arrive during the creation wait in memory.
//!
//! `cluster::hints` decides which hints are kept and when they are sent, and `handoff` sends them. The log itself does
//! not remove the hints for names that are no longer members. They stay until such a member returns or, after a voted
//! membership change, until `handoff` redirects them to the current replicas.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use self::open::folder_of;
pub(crate) use self::open::{Damaged, Pending};
use crate::base::hash::partitioner::Partitioner;
use crate::base::member::NodeId;
use crate::base::record::{Entry, OwnedEntry, Row, State};
use crate::base::scan::{Page, ScanRange};
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;
use crate::base::version::{Clock, Version};
use crate::data_dir::hint_folders::store_dir;
use crate::data_dir::hint_row::{
    DIRTY, END, HINTS, Hint, client_key, hint_format, hint_row, row_state, section, tag_of,
};
use crate::rt::Rt;
use crate::store::completions::{Completion, WriteFailure};
use crate::store::format::{CURRENT, initial_current};
use crate::store::options::Options;
use crate::store::shared::Shared;
use crate::store::{OpenError, ReadError, Store, WriteRejected};

mod open;

/// The maximum number of rows in one page of a scan. It bounds a page of small rows, which the byte limit would not.
const BATCH_ROWS_MAX: usize = 4096;
/// The overhead that is counted for each row that waits for the store to be created, so that all waiting rows fit into
/// the store's queue.
const WAITING_OVERHEAD_BYTES: usize = 64;
/// How often a caller that waits for the outcome of a write checks for it. This is about the time that a device takes
/// to sync. Callers poll because the completion queue can wake only one task, and tasks for several targets may be
/// waiting.
const OUTCOME_POLL: Duration = Duration::from_millis(1);
/// How often the free disk space for hints is checked.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure to create the store, so that a full disk is not tried again for each hint.
const CREATE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The hints of one shard for all targets. It is used only on the shard's core. For each target, at most one call of
/// `batch` may run at a time.
pub(crate) struct HintLog {
    rt: Rt,
    options: Options,
    /// Writes a line to the operator's log.
    log: Rc<dyn Fn(&str)>,
    /// The number of shards of this node, each of which may keep hints on the same disk.
    shard_count: Cell<u16>,
    /// When the disk space was last checked, and whether there was enough for more hints.
    space_check: Cell<(Instant, bool)>,
    /// The shared state for this store alone, because its completions must not reach the completion queue of the
    /// shards.
    shared: Rc<Shared>,
    inner: RefCell<Inner>,
}

/// The mutable state of the log. It is changed only in steps that cannot suspend.
struct Inner {
    store_state: StoreState,
    /// The number of the directory in use, which is the number of stores that were abandoned because they were corrupt.
    folder: u32,
    /// Assigns the versions of the log's own rows.
    clock: Clock,
    last_ticket: u64,
    /// The accepted writes that have no outcome yet, by ticket.
    in_flight: BTreeMap<u64, WritePurpose>,
    /// The outcomes that a caller waits for, by ticket.
    outcomes: BTreeMap<u64, Result<(), WriteRejected>>,
    /// The read position of each target, indexed by [`NodeId`].
    targets: Vec<Target>,
    /// The targets and row keys of the hints that could not be made durable, until they are reported.
    lost: Vec<(NodeId, Vec<u8>)>,
}

/// The state of the store that holds the hints.
enum StoreState {
    /// There is no store, and none is created before the given time.
    Absent {
        not_before: Instant,
    },
    /// The store is being created, and writes wait in memory.
    Opening {
        waiting: Vec<QueuedWrite>,
        bytes: usize,
    },
    Open(Rc<Store>),
    Closed,
}

/// One write that waits for the store to be created.
struct QueuedWrite {
    ticket: u64,
    rows: Vec<(Vec<u8>, OwnedEntry)>,
}

/// The tag and the read position of one target.
struct Target {
    tag: u64,
    /// The key at which the next batch begins. No hint precedes it, so a batch need not scan the tombstones of removed
    /// hints.
    from: Vec<u8>,
    /// The lowest key that has become visible since the last batch began. That batch may have missed it.
    added: Option<Vec<u8>>,
}

/// The purpose of a write to the store.
enum WritePurpose {
    /// A hint with this row key. If the write fails, the hint is reported as lost.
    Hint { target: NodeId, row: Vec<u8> },
    /// A write whose caller waits for the outcome.
    Awaited,
}

/// A hint that was accepted but could not be made durable. The slice must be marked as dirty for the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lost {
    pub target: NodeId,
    pub slice: Slice,
}

impl HintLog {
    /// Adds a write that `target` has missed. The hint becomes durable in the background. After an error, nothing has
    /// been stored.
    pub(crate) fn add(self: &Rc<Self>, target: NodeId, key: &[u8], entry: &Entry<'_>) -> Result<(), WriteRejected> {
        if !self.has_disk_space() {
            return Err(WriteRejected::Full);
        }
        let row = hint_row(self.tag(target), key, entry);
        let purpose = WritePurpose::Hint { target, row: row.clone() };
        self.put(&[unversioned_row(&row, row_state(&entry.state))], purpose).map(drop)
    }

    /// Adds a target, which gets the next [`NodeId`].
    pub(crate) fn add_target(&self, name: &str) {
        self.inner.borrow_mut().targets.push(Target::new(name));
    }

    /// Sets the number of shards of this node that share the disk space for hints. The default is one.
    pub(crate) fn divide_disk(&self, shard_count: u16) {
        self.shard_count.set(shard_count);
    }

    /// True if the hints take at most a quarter of the space that is available to them: their own size plus this
    /// shard's share of the free space. The rest is left for data.
    fn has_disk_space(&self) -> bool {
        let (checked_at, had) = self.space_check.get();
        let now = self.rt.now();
        let Some(store) = self.store() else {
            return true;
        };
        if now.since(checked_at) < SPACE_CHECK_INTERVAL {
            return had;
        }
        let own = store.stats().table_bytes;
        let free = self.rt.space(&self.options.dir).map(|space| space.free_bytes);
        let free = free.map(|free| free / u64::from(self.shard_count.get().max(1)));
        let has = free.is_none_or(|free| own <= (free + own) / 4);
        self.space_check.set((now, has));
        has
    }

    /// Returns the oldest hints for `target`: at most `bytes_max` bytes, but at least one hint if there is any.
    pub(crate) async fn batch(&self, target: NodeId, bytes_max: u32) -> Result<Vec<Hint>, Damaged> {
        let last = self.inner.borrow().last_ticket;
        self.process_completions();
        while self.inner.borrow().awaits_hint(target, last) {
            self.rt.sleep(OUTCOME_POLL).await;
            self.process_completions();
        }
        let from = self.inner.borrow_mut().begin_batch(target);
        let folder = self.inner.borrow().folder;
        let hints = self.first_hints(from, target, bytes_max).await;
        let hints = hints.map_err(|error| Damaged { folder, why: error.to_string() })?;
        let tag = self.tag(target);
        let first = match hints.first() {
            Some(hint) => hint.row(tag),
            None => section(tag, END),
        };
        self.inner.borrow_mut().targets[target.index()].advance(first);
        Ok(hints)
    }

    /// Durably removes hints that the target has received. `hints` must not be empty. After an error, later batches may
    /// return some of them again.
    pub(crate) async fn remove(self: &Rc<Self>, target: NodeId, hints: &[Hint]) -> Result<(), WriteRejected> {
        let tag = self.tag(target);
        let rows: Vec<Vec<u8>> = hints.iter().map(|hint| hint.row(tag)).collect();
        let tombstones = rows.iter().map(|row| unversioned_row(row, State::Deleted));
        self.put_durably(&tombstones.collect::<Vec<_>>()).await
    }

    /// Records the slices in which `target` lacks rows that are not in the log. The record is durable when this
    /// returns.
    pub(crate) async fn save_dirty(self: &Rc<Self>, target: NodeId, dirty: &Slices) -> Result<(), WriteRejected> {
        let state = State::Live { value: &dirty.to_bytes(), text: false };
        let row = section(self.tag(target), DIRTY);
        self.put_durably(&[unversioned_row(&row, state)]).await
    }

    /// Appends the hints that were lost since the last call to `into`. The caller must poll this, because nothing wakes
    /// it.
    pub(crate) fn drain_lost(&self, partitioner: Partitioner, into: &mut Vec<Lost>) {
        self.process_completions();
        for (target, row) in self.inner.borrow_mut().lost.drain(..) {
            let slice = partitioner.hash(client_key(&row)).slice();
            into.push(Lost { target, slice });
        }
    }

    /// Returns the memory of the hints that are not in tables yet.
    pub(crate) fn memory_bytes(&self) -> u64 {
        match &self.inner.borrow().store_state {
            StoreState::Opening { bytes, .. } => *bytes as u64,
            StoreState::Open(store) => store.writing_bytes(),
            StoreState::Absent { .. } | StoreState::Closed => 0,
        }
    }

    /// Returns why the log has failed permanently, if it has. This must be treated like the failure of a shard.
    pub(crate) fn failure(&self) -> Option<String> {
        self.shared.completions().failure()
    }

    /// Completes the accepted writes and seals the log. It may be called more than once.
    pub(crate) async fn close(&self) {
        while matches!(self.inner.borrow().store_state, StoreState::Opening { .. }) {
            self.rt.sleep(OUTCOME_POLL).await;
        }
        if let Some(store) = self.store() {
            store.close().await;
        }
        self.process_completions();
        self.inner.borrow_mut().store_state = StoreState::Closed;
    }

    fn tag(&self, target: NodeId) -> u64 {
        self.inner.borrow().targets[target.index()].tag
    }

    fn store(&self) -> Option<Rc<Store>> {
        match &self.inner.borrow().store_state {
            StoreState::Open(store) => Some(Rc::clone(store)),
            _ => None,
        }
    }

    /// Submits one write and returns its ticket, for which the caller may wait. The rows get their versions when they
    /// are passed to the store.
    fn put(self: &Rc<Self>, ops: &[Row<'_>], purpose: WritePurpose) -> Result<u64, WriteRejected> {
        self.process_completions();
        let mut inner = self.inner.borrow_mut();
        let ticket = inner.last_ticket + 1;
        let is_first = matches!(inner.store_state, StoreState::Absent { .. });
        match &inner.store_state {
            StoreState::Closed => return Err(WriteRejected::Closed),
            StoreState::Open(_) => inner.write(ops, ticket, self.rt.wall_ms())?,
            StoreState::Opening { .. } => inner.enqueue(ops, ticket, self.shared.queue_bytes_max())?,
            StoreState::Absent { not_before } if self.rt.now() < *not_before => {
                return Err(WriteRejected::Busy);
            }
            StoreState::Absent { .. } => {
                inner.store_state = StoreState::Opening { waiting: Vec::new(), bytes: 0 };
                inner.enqueue(ops, ticket, self.shared.queue_bytes_max())?;
            }
        }
        inner.last_ticket = ticket;
        inner.in_flight.insert(ticket, purpose);
        drop(inner);
        if is_first {
            // Spawn only after the borrow has ended: a task runs at once until it first waits, and this one borrows
            // `inner`.
            self.rt.spawn(Rc::clone(self).create_store());
        }
        Ok(ticket)
    }

    /// Submits one write, and waits for its outcome.
    async fn put_durably(self: &Rc<Self>, ops: &[Row<'_>]) -> Result<(), WriteRejected> {
        let ticket = self.put(ops, WritePurpose::Awaited)?;
        loop {
            self.rt.sleep(OUTCOME_POLL).await;
            self.process_completions();
            if let Some(outcome) = self.inner.borrow_mut().outcomes.remove(&ticket) {
                return outcome;
            }
        }
    }

    /// Processes the outcomes of the writes that have completed.
    fn process_completions(&self) {
        let mut done: Vec<Completion> = Vec::new();
        let mut inner = self.inner.borrow_mut();
        self.shared.completions().take(&mut done);
        for Completion { ticket, result } in done {
            let outcome = result.map_err(|why| match why {
                WriteFailure::Full => WriteRejected::Full,
                WriteFailure::Unknown => WriteRejected::Closed,
            });
            inner.on_completion(ticket, outcome);
        }
    }

    /// Creates the store's directory and its `CURRENT` file if they are missing. A directory without `CURRENT` holds no
    /// hints, because a crash came before the first hint was durable.
    async fn init_directory(&self, options: &Options) -> std::io::Result<()> {
        let (current, bytes) = initial_current(options.shard);
        let current = options.dir.join(current);
        let folder = current.parent().unwrap_or(&options.dir);
        self.rt.create_dir(folder).await?;
        if !self.rt.list(folder).await?.iter().any(|name| name == CURRENT) {
            self.rt.replace(&current, &bytes).await?;
        }
        Ok(())
    }

    /// Opens the store, creating it if necessary, and passes it the writes that have been waiting.
    async fn open_store(&self) -> Result<(), OpenError> {
        let options = Options { dir: store_dir(&self.options.dir, self.inner.borrow().folder), ..self.options.clone() };
        let initialised = self.init_directory(&options).await;
        initialised.map_err(|error| cannot_open(&error))?;
        let (store, opened) = Store::open(&self.rt, options, &self.shared).await?;
        let mut inner = self.inner.borrow_mut();
        inner.clock.observe(opened.max_version);
        let before = std::mem::replace(&mut inner.store_state, StoreState::Open(store));
        if let StoreState::Opening { waiting, .. } = before {
            for QueuedWrite { ticket, rows } in waiting {
                let ops = rows.iter().map(|(row, entry)| Row { key: row, entry: entry.as_entry() });
                let ops: Vec<Row<'_>> = ops.collect();
                if let Err(refused) = inner.write(&ops, ticket, self.rt.wall_ms()) {
                    inner.on_completion(ticket, Err(refused));
                }
            }
        }
        Ok(())
    }

    /// Creates the store when a write needs it. If that fails, all waiting writes fail.
    async fn create_store(self: Rc<Self>) {
        let Err(error) = self.open_store().await else {
            return;
        };
        (self.log)(&format!("hints cannot be kept: {}", error.0));
        let mut inner = self.inner.borrow_mut();
        let not_before = self.rt.now() + CREATE_RETRY_DELAY;
        let before = std::mem::replace(&mut inner.store_state, StoreState::Absent { not_before });
        if let StoreState::Opening { waiting, .. } = before {
            for QueuedWrite { ticket, .. } in waiting {
                inner.on_completion(ticket, Err(WriteRejected::Busy));
            }
        }
    }

    /// Reads the first hints for `target`, beginning at the row key `from`: at most `bytes_max` bytes, but at least one
    /// hint if there is any.
    async fn first_hints(&self, from: Vec<u8>, target: NodeId, bytes_max: u32) -> Result<Vec<Hint>, ReadError> {
        let mut range = ScanRange {
            from: Some(from.into()),
            after: None,
            to: Some(section(self.tag(target), END).into()),
            ..ScanRange::default()
        };
        let mut hints = Vec::new();
        let mut bytes_left = u64::from(bytes_max);
        while hints.is_empty() {
            let Some(page) = self.page(&range, bytes_max as usize).await? else {
                break;
            };
            for row in page.rows.iter() {
                let hint = self.hint(row)?;
                match bytes_left.checked_sub(hint.bytes()) {
                    None if !hints.is_empty() => break,
                    left => bytes_left = left.unwrap_or(0),
                }
                hints.push(hint);
            }
            // A page that covers only tombstones may hold no rows.
            match page.resume {
                Some(resume) => range.after = Some(resume),
                None => break,
            }
        }
        Ok(hints)
    }

    /// Reads one page of `range`. Returns `None` if there is no store.
    async fn page(&self, range: &ScanRange, bytes_max: usize) -> Result<Option<Page>, ReadError> {
        match self.store() {
            Some(store) => store.scan_page(range, BATCH_ROWS_MAX, bytes_max).await.map(Some),
            None => Ok(None),
        }
    }

    fn hint(&self, row: Row<'_>) -> Result<Hint, ReadError> {
        Hint::decode(row).ok_or_else(|| self.invalid_row_error(row.key))
    }

    /// Returns the error for a row that no hint log could have written.
    fn invalid_row_error(&self, row: &[u8]) -> ReadError {
        let dir = folder_of(&self.options, self.inner.borrow().folder);
        ReadError { file: dir.display().to_string(), why: format!("row {} is no hint", row.escape_ascii()), upto: None }
    }
}

fn cannot_open(error: &io::Error) -> OpenError {
    OpenError(format!("hints: {error}"), Some(error.kind()))
}

impl Inner {
    /// Assigns versions to the rows, and passes them to the open store.
    fn write(&mut self, ops: &[Row<'_>], ticket: u64, wall_ms: u64) -> Result<(), WriteRejected> {
        let StoreState::Open(store) = &self.store_state else {
            return Err(WriteRejected::Busy);
        };
        let versioned = ops.iter().map(|op| Row {
            key: op.key,
            entry: Entry { version: self.clock.next_version(wall_ms), state: op.entry.state },
        });
        let format = ops.iter().map(hint_format).max().unwrap_or_default();
        store.write_with_format(&versioned.collect::<Vec<_>>(), ticket, format)
    }

    /// Keeps a write in memory until the store is open. The waiting writes may total at most `bytes_max`, which is what
    /// the store's queue accepts.
    fn enqueue(&mut self, ops: &[Row<'_>], ticket: u64, bytes_max: usize) -> Result<(), WriteRejected> {
        let StoreState::Opening { waiting, bytes } = &mut self.store_state else {
            return Err(WriteRejected::Busy);
        };
        let value_bytes = |op: &Row<'_>| op.entry.value().map_or(0, <[u8]>::len);
        let cost = |op: &Row<'_>| WAITING_OVERHEAD_BYTES + op.key.len() + value_bytes(op);
        let cost: usize = ops.iter().map(cost).sum();
        if *bytes > 0 && *bytes + cost > bytes_max {
            return Err(WriteRejected::Busy);
        }
        *bytes += cost;
        let rows = ops.iter().map(|op| (op.key.to_vec(), op.entry.to_owned()));
        waiting.push(QueuedWrite { ticket, rows: rows.collect() });
        Ok(())
    }

    /// Handles the outcome of a write.
    fn on_completion(&mut self, ticket: u64, outcome: Result<(), WriteRejected>) {
        match (self.in_flight.remove(&ticket), outcome) {
            (Some(WritePurpose::Hint { target, row }), Ok(())) => {
                self.targets[target.index()].on_hint_visible(row);
            }
            (Some(WritePurpose::Hint { target, row }), Err(_)) => {
                self.lost.push((target, row));
            }
            (Some(WritePurpose::Awaited), outcome) => {
                self.outcomes.insert(ticket, outcome);
            }
            (None, _) => {}
        }
    }

    /// True if a hint for `target` with a ticket up to `last` has no outcome yet.
    fn awaits_hint(&self, target: NodeId, last: u64) -> bool {
        let to_it = |purpose: &WritePurpose| matches!(purpose, WritePurpose::Hint { target: to, .. } if *to == target);
        self.in_flight.range(..=last).any(|(_, purpose)| to_it(purpose))
    }

    /// Begins a batch for `target`, and returns the row key at which it starts.
    fn begin_batch(&mut self, target: NodeId) -> Vec<u8> {
        let target = &mut self.targets[target.index()];
        target.added = None;
        target.from.clone()
    }
}

impl Target {
    fn new(name: &str) -> Target {
        let tag = tag_of(name);
        Target { tag, from: section(tag, HINTS), added: None }
    }

    /// Records that a hint has become visible, and moves the read position back to it if necessary.
    fn on_hint_visible(&mut self, row: Vec<u8>) {
        if self.added.as_ref().is_none_or(|added| row < *added) {
            self.added = Some(row.clone());
        }
        if row < self.from {
            self.from = row;
        }
    }

    /// Moves the read position to `row`, because the last batch found nothing before it. If a lower hint has become
    /// visible since that batch began, the position moves to that hint instead.
    fn advance(&mut self, row: Vec<u8>) {
        self.from = match self.added.take() {
            Some(added) if added < row => added,
            _ => row,
        };
    }
}

/// Builds a row whose version is assigned later.
fn unversioned_row<'a>(row: &'a [u8], state: State<'a>) -> Row<'a> {
    let version = Version::ZERO;
    Row { key: row, entry: Entry { version, state } }
}

#[cfg(test)]
mod tests;
