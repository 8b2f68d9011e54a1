//! The durable hints of one shard: writes that a replica missed, kept until it has them.
//!
//! ```text
//!  add ──▶ a store in <data>/hints ──▶ batch: oldest version first ──▶ the target ──▶ forget
//!            │ the disk refused it
//!            └──▶ lost: the slice is dirty
//! ```
//!
//! The log is a second LSM tree, which already has group commit, recovery, checksums and space reclamation. Rejected: a
//! format of its own, which would need all of them again. Its rows are described in `hint_row`.
//!
//! Invariants
//! * Nobody waits for a hint to become durable, because it does not count towards a quorum. One that does not become
//!   durable is reported by [`HintLog::take_lost`], unless the process dies first.
//! * A hint keeps the version of its write; the row that holds it is stamped by this log's own clock.
//! * A batch sees every hint that was added before it began: an empty batch means that none is left.
//! * Nothing is on disk before the first hint, which creates the store. Hints that come meanwhile wait in memory.
//!
//! What it does not do: decide what is kept and when it is sent (`cluster::hints`), send, or clean up the hints for
//! names that are no longer members: they stay until such a member is back.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use self::opening::folder_of;
pub use self::opening::{Damaged, Pending, folder_in_use};
use super::hint_row::{
    DIRTY, END, HINTS, Hint, client_key, has_fields, hint_row, row_state, section, tag_of,
};
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::record::{Entry, OwnedEntry, Row, State};
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;
use crate::base::version::{Clock, Version};
use crate::rt::Rt;
use crate::store::completions::{Done, Failed};
use crate::store::format::{CURRENT, newborn};
use crate::store::options::Options;
use crate::store::shared::Shared;
use crate::store::{OpenError, Page, ReadError, Refused, ScanRange, Store};

mod opening;

/// The most rows in one page of a scan: bounds it where the bytes do not.
const BATCH_ROWS_MAX: usize = 4096;
/// Added to the bytes of a hint that waits for its store, so that all of them fit into the store's queue.
const WAITING_OVERHEAD_BYTES: usize = 64;
/// How often a call that waits for an outcome looks for it: about as long as a device takes to sync. It polls because
/// the mailbox can wake only one task, and several targets may wait.
const OUTCOME_POLL: Duration = Duration::from_millis(1);
/// How often the room for hints is looked for.
const ROOM_PAUSE: Duration = Duration::from_secs(1);
/// Pause after the store could not be created: a full disk is not tried again for each hint.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The hints of one shard for all targets. Never leaves its core. At most one `batch` per target at a time.
pub struct HintLog {
    rt: Rt,
    options: Options,
    log: Rc<dyn Fn(&str)>,
    /// Shards of this node: each may keep hints on the same disk.
    parts: Cell<u16>,
    /// Whether there is room for hints, and when that was found out.
    room: Cell<(Instant, bool)>,
    /// For this store alone: its outcomes must not reach the mailbox of the shards.
    shared: Rc<Shared>,
    inner: RefCell<Inner>,
}

/// Changed only in steps that cannot suspend.
struct Inner {
    place: Place,
    /// The number of stores that were given up because they were damaged.
    folder: u32,
    /// Stamps the rows.
    clock: Clock,
    last_ticket: u64,
    /// Accepted records that have no outcome yet.
    in_flight: BTreeMap<u64, Asked>,
    /// Outcomes that a caller waits for.
    settled: BTreeMap<u64, Result<(), Refused>>,
    /// By [`NodeId`].
    targets: Vec<Target>,
    lost: Vec<Lost>,
}

/// Where rows go.
enum Place {
    /// There is no store, and none is created before this time.
    Absent {
        not_before: Instant,
    },
    /// The store is being created.
    Opening {
        waiting: Vec<Waiting>,
        bytes: usize,
    },
    Open(Rc<Store>),
    Closed,
}

/// One record that waits for the store to be created.
struct Waiting {
    ticket: u64,
    rows: Vec<(Vec<u8>, OwnedEntry)>,
}

struct Target {
    tag: u64,
    /// No hint is before this row: a batch need not walk over the tombstones of all that were removed.
    from: Vec<u8>,
    /// The smallest row that became visible since the last batch began, which may have missed it.
    added: Option<Vec<u8>>,
}

/// What a record is for.
enum Asked {
    Hint { target: NodeId, row: Vec<u8> },
    Awaited,
}

/// A hint that was accepted but has not reached the disk: the target's slice is dirty now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    pub target: NodeId,
    pub slice: Slice,
}

impl HintLog {
    /// Keeps a write that `target` missed, in the background. `Err`: nothing was kept.
    pub fn add(
        self: &Rc<Self>,
        target: NodeId,
        key: &[u8],
        entry: &Entry<'_>,
    ) -> Result<(), Refused> {
        if !self.has_room() {
            return Err(Refused::Full);
        }
        let row = hint_row(self.tag(target), key, entry);
        let asked = Asked::Hint {
            target,
            row: row.clone(),
        };
        self.put(&[unstamped(&row, row_state(&entry.state))], asked)
            .map(drop)
    }

    /// Adds a target behind those that there are.
    pub fn add_target(&self, name: &str) {
        self.inner.borrow_mut().targets.push(Target::new(name));
    }

    /// Says how many shards of this node may keep hints. One at first.
    pub fn divide_disk(&self, parts: u16) {
        self.parts.set(parts);
    }

    /// Whether hints take less than a quarter of the space that they and nobody else use: data comes first.
    fn has_room(&self) -> bool {
        let (looked, had) = self.room.get();
        let now = self.rt.now();
        let Some(store) = self.store() else {
            return true;
        };
        if now.since(looked) < ROOM_PAUSE {
            return had;
        }
        let own = store.stats().table_bytes;
        let free = self.rt.space(&self.options.dir).map(|it| it.free_bytes);
        let free = free.map(|free| free / u64::from(self.parts.get().max(1)));
        let has = free.is_none_or(|free| own <= (free + own) / 4);
        self.room.set((now, has));
        has
    }

    /// The oldest hints for `target`: at most `bytes_max` bytes, but at least one hint if there is any.
    pub async fn batch(&self, target: NodeId, bytes_max: u32) -> Result<Vec<Hint>, Damaged> {
        let last = self.inner.borrow().last_ticket;
        self.settle();
        while self.inner.borrow().awaits_hint(target, last) {
            self.rt.sleep(OUTCOME_POLL).await;
            self.settle();
        }
        let from = self.inner.borrow_mut().begin_batch(target);
        let folder = self.inner.borrow().folder;
        let hints = self.first_hints(from, target, bytes_max).await;
        let hints = hints.map_err(|error| Damaged {
            folder,
            why: error.to_string(),
        })?;
        let tag = self.tag(target);
        let first = match hints.first() {
            Some(hint) => hint.row(tag),
            None => section(tag, END),
        };
        self.inner.borrow_mut().targets[target.index()].advance(first);
        Ok(hints)
    }

    /// Removes hints (one at least) that the target has, for good. After an error some may come again.
    pub async fn forget(self: &Rc<Self>, target: NodeId, hints: &[Hint]) -> Result<(), Refused> {
        let tag = self.tag(target);
        let rows: Vec<Vec<u8>> = hints.iter().map(|hint| hint.row(tag)).collect();
        let graves = rows.iter().map(|row| unstamped(row, State::Deleted));
        self.put_durably(&graves.collect::<Vec<_>>()).await
    }

    /// Records the slices in which `target` lacks something that is not in the log; durable once this returns.
    pub async fn save_dirty(
        self: &Rc<Self>,
        target: NodeId,
        dirty: &Slices,
    ) -> Result<(), Refused> {
        let state = State::Live {
            value: &dirty.to_bytes(),
            text: false,
        };
        let row = section(self.tag(target), DIRTY);
        self.put_durably(&[unstamped(&row, state)]).await
    }

    /// Moves what was lost since the last call to the end of `into`. Must be polled: nothing wakes the caller.
    pub fn take_lost(&self, into: &mut Vec<Lost>) {
        self.settle();
        into.append(&mut self.inner.borrow_mut().lost);
    }

    /// Why the log cannot go on, if it cannot: to be treated like the failure of a shard.
    pub fn failure(&self) -> Option<String> {
        self.shared.completions().failure()
    }

    /// Finishes what was accepted and seals the log. Idempotent.
    pub async fn close(&self) {
        while matches!(self.inner.borrow().place, Place::Opening { .. }) {
            self.rt.sleep(OUTCOME_POLL).await;
        }
        if let Some(store) = self.store() {
            store.close().await;
        }
        self.settle();
        self.inner.borrow_mut().place = Place::Closed;
    }

    fn tag(&self, target: NodeId) -> u64 {
        self.inner.borrow().targets[target.index()].tag
    }

    fn store(&self) -> Option<Rc<Store>> {
        match &self.inner.borrow().place {
            Place::Open(store) => Some(Rc::clone(store)),
            _ => None,
        }
    }

    /// Hands over one record; returns its ticket, to wait for or not. Its ops get their versions when it is written.
    fn put(self: &Rc<Self>, ops: &[Row<'_>], asked: Asked) -> Result<u64, Refused> {
        self.settle();
        let mut inner = self.inner.borrow_mut();
        let ticket = inner.last_ticket + 1;
        let is_first = matches!(inner.place, Place::Absent { .. });
        match &inner.place {
            Place::Closed => return Err(Refused::Closed),
            Place::Open(_) => inner.write(ops, ticket, self.rt.wall_ms())?,
            Place::Opening { .. } => inner.wait(ops, ticket, self.shared.queue_bytes_max())?,
            Place::Absent { not_before } if self.rt.now() < *not_before => {
                return Err(Refused::Busy);
            }
            Place::Absent { .. } => {
                inner.place = Place::Opening {
                    waiting: Vec::new(),
                    bytes: 0,
                };
                inner.wait(ops, ticket, self.shared.queue_bytes_max())?;
            }
        }
        inner.last_ticket = ticket;
        inner.in_flight.insert(ticket, asked);
        drop(inner);
        if is_first {
            // Only now: a task runs at once until it first waits, and this one looks into `inner`.
            self.rt.spawn(Rc::clone(self).make_store());
        }
        Ok(ticket)
    }

    async fn put_durably(self: &Rc<Self>, ops: &[Row<'_>]) -> Result<(), Refused> {
        let ticket = self.put(ops, Asked::Awaited)?;
        loop {
            self.rt.sleep(OUTCOME_POLL).await;
            self.settle();
            if let Some(outcome) = self.inner.borrow_mut().settled.remove(&ticket) {
                return outcome;
            }
        }
    }

    /// Takes the outcomes that have come.
    fn settle(&self) {
        let mut done: Vec<Done> = Vec::new();
        let mut inner = self.inner.borrow_mut();
        self.shared.completions().take(&mut done);
        for Done { ticket, result } in done {
            let outcome = result.map_err(|why| match why {
                Failed::Full => Refused::Full,
                Failed::Unknown => Refused::Closed,
            });
            inner.answer(ticket, outcome);
        }
    }

    /// Creates the folder if need be. One without a CURRENT holds no hints: a crash came before the first was durable.
    async fn begin(&self, options: &Options) -> std::io::Result<()> {
        let (current, bytes) = newborn(options.shard);
        let current = options.dir.join(current);
        let folder = current.parent().unwrap_or(&options.dir);
        self.rt.create_dir(folder).await?;
        if !self
            .rt
            .list(folder)
            .await?
            .iter()
            .any(|name| name == CURRENT)
        {
            self.rt.replace(&current, &bytes).await?;
        }
        Ok(())
    }

    async fn open_store(&self) -> Result<(), OpenError> {
        let options = Options {
            dir: opening::store_dir(&self.options.dir, self.inner.borrow().folder),
            ..self.options.clone()
        };
        let begun = self.begin(&options).await;
        begun.map_err(|error| cannot_open(&error))?;
        let (store, opened) = Store::open(&self.rt, options, &self.shared).await?;
        let mut inner = self.inner.borrow_mut();
        inner.clock.observe(opened.max_version);
        let before = std::mem::replace(&mut inner.place, Place::Open(store));
        if let Place::Opening { waiting, .. } = before {
            for Waiting { ticket, rows } in waiting {
                let ops = rows.iter().map(|(row, entry)| Row {
                    key: row,
                    entry: entry.as_entry(),
                });
                let ops: Vec<Row<'_>> = ops.collect();
                if let Err(refused) = inner.write(&ops, ticket, self.rt.wall_ms()) {
                    inner.answer(ticket, Err(refused));
                }
            }
        }
        Ok(())
    }

    /// Creates the store, for the first hint.
    async fn make_store(self: Rc<Self>) {
        let Err(error) = self.open_store().await else {
            return;
        };
        (self.log)(&format!("hints cannot be kept: {}", error.0));
        let mut inner = self.inner.borrow_mut();
        let not_before = self.rt.now() + RETRY_PAUSE;
        let before = std::mem::replace(&mut inner.place, Place::Absent { not_before });
        if let Place::Opening { waiting, .. } = before {
            for Waiting { ticket, .. } in waiting {
                inner.answer(ticket, Err(Refused::Busy));
            }
        }
    }

    /// The first hints from row `from` on.
    async fn first_hints(
        &self,
        from: Vec<u8>,
        target: NodeId,
        bytes_max: u32,
    ) -> Result<Vec<Hint>, ReadError> {
        let mut range = ScanRange {
            from: Some(from.into()),
            after: None,
            to: Some(section(self.tag(target), END).into()),
            ..ScanRange::default()
        };
        let mut hints = Vec::new();
        let mut room = u64::from(bytes_max);
        while hints.is_empty() {
            let Some(page) = self.page(&range, bytes_max as usize).await? else {
                break;
            };
            for row in page.rows.iter() {
                let hint = self.hint(row)?;
                match room.checked_sub(hint.bytes()) {
                    None if !hints.is_empty() => break,
                    left => room = left.unwrap_or(0),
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

    /// `None`: there is no store.
    async fn page(&self, range: &ScanRange, bytes_max: usize) -> Result<Option<Page>, ReadError> {
        match self.store() {
            Some(store) => store.scan(range, BATCH_ROWS_MAX, bytes_max).await.map(Some),
            None => Ok(None),
        }
    }

    fn hint(&self, row: Row<'_>) -> Result<Hint, ReadError> {
        Hint::of(row).ok_or_else(|| self.foreign(row.key))
    }

    fn foreign(&self, row: &[u8]) -> ReadError {
        let dir = folder_of(&self.options, self.inner.borrow().folder);
        ReadError {
            file: dir.display().to_string(),
            why: format!("row {} is no hint", row.escape_ascii()),
            upto: None,
        }
    }
}

fn cannot_open(error: &io::Error) -> OpenError {
    OpenError(format!("hints: {error}"), Some(error.kind()))
}

impl Inner {
    fn write(&mut self, ops: &[Row<'_>], ticket: u64, wall_ms: u64) -> Result<(), Refused> {
        let Place::Open(store) = &self.place else {
            return Err(Refused::Busy);
        };
        let stamped = ops.iter().map(|op| Row {
            key: op.key,
            entry: Entry {
                version: self.clock.stamp(wall_ms),
                state: op.entry.state,
            },
        });
        let has_fields = ops.iter().any(|op| has_fields(op.key));
        store.write_as(&stamped.collect::<Vec<_>>(), ticket, has_fields)
    }

    /// Keeps a record until the store is open: no more than `bytes_max`, which its queue will take.
    fn wait(&mut self, ops: &[Row<'_>], ticket: u64, bytes_max: usize) -> Result<(), Refused> {
        let Place::Opening { waiting, bytes } = &mut self.place else {
            return Err(Refused::Busy);
        };
        let value_bytes = |op: &Row<'_>| op.entry.value().map_or(0, <[u8]>::len);
        let cost = |op: &Row<'_>| WAITING_OVERHEAD_BYTES + op.key.len() + value_bytes(op);
        let cost: usize = ops.iter().map(cost).sum();
        if *bytes > 0 && *bytes + cost > bytes_max {
            return Err(Refused::Busy);
        }
        *bytes += cost;
        let rows = ops.iter().map(|op| (op.key.to_vec(), op.entry.to_owned()));
        waiting.push(Waiting {
            ticket,
            rows: rows.collect(),
        });
        Ok(())
    }

    /// Takes in the outcome of a record.
    fn answer(&mut self, ticket: u64, outcome: Result<(), Refused>) {
        match (self.in_flight.remove(&ticket), outcome) {
            (Some(Asked::Hint { target, row }), Ok(())) => {
                self.targets[target.index()].lower(row);
            }
            (Some(Asked::Hint { target, row }), Err(_)) => {
                let slice = Slice::of(KeyHash::of(client_key(&row)).token());
                self.lost.push(Lost { target, slice });
            }
            (Some(Asked::Awaited), outcome) => {
                self.settled.insert(ticket, outcome);
            }
            (None, _) => {}
        }
    }

    /// Whether a hint for `target`, with a ticket up to `last`, has no outcome yet.
    fn awaits_hint(&self, target: NodeId, last: u64) -> bool {
        let to_it =
            |asked: &Asked| matches!(asked, Asked::Hint { target: to, .. } if *to == target);
        self.in_flight.range(..=last).any(|(_, asked)| to_it(asked))
    }

    /// The row a batch starts at.
    fn begin_batch(&mut self, target: NodeId) -> Vec<u8> {
        let target = &mut self.targets[target.index()];
        target.added = None;
        target.from.clone()
    }
}

impl Target {
    fn new(name: &str) -> Target {
        let tag = tag_of(name);
        Target {
            tag,
            from: section(tag, HINTS),
            added: None,
        }
    }

    /// Takes in a hint that has become visible.
    fn lower(&mut self, row: Vec<u8>) {
        if self.added.as_ref().is_none_or(|added| row < *added) {
            self.added = Some(row.clone());
        }
        if row < self.from {
            self.from = row;
        }
    }

    /// The next batch begins at `row`, because this one found nothing before it; or earlier, at a hint it has missed.
    fn advance(&mut self, row: Vec<u8>) {
        self.from = match self.added.take() {
            Some(added) if added < row => added,
            _ => row,
        };
    }
}

fn unstamped<'a>(row: &'a [u8], state: State<'a>) -> Row<'a> {
    let version = Version::ZERO;
    Row {
        key: row,
        entry: Entry { version, state },
    }
}

#[cfg(test)]
mod tests;
