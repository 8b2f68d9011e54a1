//! Drives hinted handoff: what a replica has missed is kept in a log on disk, and sent when the replica is back.
//!
//! ```text
//!  Action::Hint ─▶ owe ─▶ machine: Keep ─▶ log.add            log ─ batch ─▶ Write(healing) ─▶ peer
//!                            └─ Overflow ─▶ slice marked       ▲                                 │ Written
//!                                                              └────────── forget ◀──────────────┘
//!  marked slices: one walk over the shard in key order, whose rows in those slices are sent page by page
//! ```
//!
//! There is one log per shard of this core, and one machine (`cluster::hints`) per shard and member. Each machine has
//! at most one batch or page in flight, which bounds the memory used. A hint is removed, and the marks of a pass are
//! cleared, only after the member has said that everything is on stable storage. Rows keep the versions of their
//! writes, so sending them twice, or late, changes nothing.
//!
//! This node's own copy is treated like that of any other member: what its log refused is kept as hints and applied to
//! its own store later. Only a pass cannot help it, because it would walk over the very shard that lacks the rows. So
//! its slices are not marked, and what no hint log holds is found by reads and by comparison (`repair`).
//!
//! What it does not do: count hints as copies, or decide which members are up (`peer::peers`).

use std::rc::Rc;
use std::time::Duration;

use super::hint_log::{Damaged, HintLog, Lost, Pending};
use super::hint_row::{Hint, hint_bytes};
use super::{Arrival, Healing};
use crate::base::hash::KeyHash;
use crate::base::limits::{FRAME_BODY_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::record::{OwnedRow, Row};
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;

use crate::cluster::hints::{Event, Handoff, Step, Verdict, WINDOW_BYTES_MAX};
use crate::node::counters::Metric;
use crate::node::mailbox::Asker;
use crate::node::mesh::Heed;
use crate::node::peer::links::{Heard, What};
use crate::node::peer::membership::Membership;
use crate::node::shards::{Shards, newest_of_each};
use crate::rt::Rt;
use crate::store::{Page, ScanRange};
use crate::wire::message::Message;

mod regroup;
mod unsent;

use self::unsent::oldest_hint;

/// A batch or page that is not answered within this time counts as failed.
const HANDOFF_PATIENCE: Duration = Duration::from_secs(10);
/// After marks could not be written, the next attempt is made this much later.
const SAVE_PAUSE: Duration = Duration::from_secs(1);
/// The most rows in one page: a member applies and logs them in one go, which takes its core about a millisecond.
const PAGE_ROWS_MAX: usize = 1024;

// A page fits into a frame whatever its rows are: it ends with the row that fills it.
const _: () = assert!(
    WINDOW_BYTES_MAX as usize + VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * PAGE_ROWS_MAX
        <= FRAME_BODY_BYTES_MAX
);

/// What one shard owes to all members.
pub(crate) struct ShardHints {
    pub(super) log: Rc<HintLog>,
    /// By [`NodeId`].
    pub(super) owed: Vec<Owed>,
}

pub(super) struct Owed {
    machine: Handoff,
    is_up: bool,
    /// When the machine wants the next `Tick`.
    due: Option<Instant>,
    flight: Flight,
    /// Number of the last batch or page that was sent.
    sent: u64,
    /// What the current pass still has to send; `None`: no pass has begun, or the next page is being read or sent.
    rest: Option<Box<ScanRange>>,
    /// The marks have changed since they were last written.
    unsaved: bool,
    /// The marks are being written. Only one write at a time, so that the newest marks are written last.
    saving: bool,
    /// The marks are not written before this: they could not be a moment ago.
    save_from: Instant,
    /// The slices that the member and this node share; `None`: in epoch 0, where others may be marked too.
    shared: Option<Box<Slices>>,
}

/// What is on its way to one member.
enum Flight {
    Nothing,
    /// The log or the store is being read.
    Reading,
    Batch {
        hints: Vec<Hint>,
        since: Instant,
    },
    Page {
        /// The range that this page was the beginning of, and the key after which to go on.
        rest: Box<ScanRange>,
        resume: Option<Box<[u8]>>,
        since: Instant,
    },
    /// These hints are too old to be sent. They leave the log as soon as the marks of their slices are on disk.
    Outdated {
        hints: Vec<Hint>,
        /// The marks that are being written include them.
        noted: bool,
    },
    /// Done with, and being taken out of the log.
    Forgetting,
}

/// The outcome of a task of this core.
#[derive(Debug)]
pub(crate) enum News {
    Batch(Result<Vec<Hint>, Damaged>),
    /// The rest of a pass and the next page of it; the error is the key up to which the rows cannot be read.
    Page(Box<ScanRange>, Result<Page, Option<Box<[u8]>>>),
    /// The number of bytes removed from the log; `None`: the log refused.
    Forgotten(Option<u64>),
    /// The marks are on disk, or not.
    Saved(bool),
}

impl ShardHints {
    /// `shards`: the number of shards of the whole node, which share the space for hints.
    pub(crate) fn new(log: Rc<HintLog>, pending: &[Pending], shards: u16) -> ShardHints {
        let owed = pending.iter().map(|pending| {
            let mut owed = Owed::new(shards);
            owed.machine.restore(pending.bytes, &pending.dirty);
            owed
        });
        ShardHints {
            owed: owed.collect(),
            log,
        }
    }

    pub(crate) fn log(&self) -> &Rc<HintLog> {
        &self.log
    }

    /// Bytes of the hints that wait to be sent.
    pub(crate) fn pending(&self) -> u64 {
        self.owed.iter().map(|owed| owed.machine.pending()).sum()
    }

    /// Whether this member lacks rows that no log holds.
    pub(crate) fn owes(&self, node: NodeId) -> bool {
        !self.owed[node.index()].machine.marked().is_empty()
    }

    /// The number of marked slices, summed over all members.
    pub(crate) fn dirty(&self) -> u64 {
        let marked = self.owed.iter().map(|owed| owed.machine.marked().len());
        marked.sum::<usize>() as u64
    }
}

impl Healing {
    /// Keeps rows of one shard that a replica has missed, for a write that some other replica holds.
    pub(crate) fn owe(
        &mut self,
        shards: &Shards,
        members: &Membership,
        node: NodeId,
        shard: u16,
        rows: &[OwnedRow],
    ) {
        let now = shards.rt.now();
        let at = usize::from(shard - shards.first());
        let (me, layout) = (members.config.me, &members.layout);
        let mismatched = members.peers.is_mismatched(node);
        let Some(hints) = self.hints.get_mut(at) else {
            return;
        };
        let owed = &mut hints.owed[node.index()];
        for row in rows {
            let entry = row.entry.as_entry();
            let slice = Slice::of(KeyHash::of(&row.key).token());
            let bytes = hint_bytes(&row.key, &entry);
            // A member that disagrees may have lost its data, and may stay away for long, so what it lacks is not kept
            // row by row. It is kept, though, where this node holds no copy: there a pass would find nothing.
            let held = layout.keeps(slice, me);
            let refused = mismatched && held;
            let kept = !refused && owed.machine.offer(now, slice, bytes, held) == Verdict::Keep;
            if kept && hints.log.add(node, &row.key, &entry).is_ok() {
                shards.counters.count(Metric::HintsKept);
                continue;
            }
            owed.mark(slice, node == me);
            shards.counters.count(Metric::HintsDropped);
        }
        if owed.is_up {
            self.hand_off(shards, (at, node), Event::Tick);
        }
    }

    /// Looks at all members: which are back, which are gone, and what is due.
    pub(crate) fn look_at_handoffs(&mut self, shards: &Shards, members: &Membership) {
        let now = shards.rt.now();
        for at in 0..self.hints.len() {
            self.take_lost(shards, members, at);
            for node in members.peers.roster.nodes() {
                self.save_marks(&shards.rt, (at, node));
                let up = regroup::is_up(members, node);
                let owed = &mut self.hints[at].owed[node.index()];
                let event = if up != owed.is_up {
                    owed.is_up = up;
                    if up { Event::Up } else { Event::Down }
                } else if owed.flight.is_overdue(now) {
                    owed.fail();
                    Event::Failed
                } else if owed.due.is_some_and(|due| due <= now) {
                    Event::Tick
                } else {
                    continue;
                };
                self.hand_off(shards, (at, node), event);
            }
        }
    }

    /// Marks the slices of hints that the log could not keep after all.
    fn take_lost(&mut self, shards: &Shards, members: &Membership, at: usize) {
        let mut lost: Vec<Lost> = Vec::new();
        let hints = &mut self.hints[at];
        hints.log.take_lost(&mut lost);
        for Lost { target, slice } in &lost {
            hints.owed[target.index()].mark(*slice, *target == members.config.me);
        }
        if let Some(why) = hints.log.failure() {
            shards.shared.completions().fail(format!("hints: {why}"));
        }
        shards.counters.add(Metric::HintsDropped, lost.len() as u64);
    }

    fn save_marks(&mut self, rt: &Rt, (at, node): (usize, NodeId)) {
        let hints = &mut self.hints[at];
        let owed = &mut hints.owed[node.index()];
        if owed.saving || !owed.unsaved || rt.now() < owed.save_from {
            return;
        }
        owed.unsaved = false;
        owed.saving = true;
        if let Flight::Outdated { noted, .. } = &mut owed.flight {
            *noted = true;
        }
        let (log, marks) = (Rc::clone(&hints.log), owed.machine.marked().clone());
        self.spawn(rt, (at, node), async move {
            News::Saved(log.save_dirty(node, &marks).await.is_ok())
        });
    }

    /// Writes the marks that have changed; true once all are on disk, or can never be. For the end of this core, which
    /// waits for it.
    pub(crate) fn save_all_marks(&mut self, shards: &Shards, members: &Membership) -> bool {
        let mut saved = true;
        for at in 0..self.hints.len() {
            self.take_lost(shards, members, at);
            for node in (0..self.hints[at].owed.len() as u16).map(NodeId) {
                self.save_marks(&shards.rt, (at, node));
                let hints = &self.hints[at];
                let owed = &hints.owed[node.index()];
                saved &= !(owed.saving || owed.unsaved) || hints.log.failure().is_some();
            }
        }
        saved
    }

    /// Passes an event to the machine, and does what it asks for.
    fn hand_off(&mut self, shards: &Shards, (at, node): (usize, NodeId), event: Event) {
        let now = shards.rt.now();
        let hints = &mut self.hints[at];
        let owed = &mut hints.owed[node.index()];
        owed.due = None;
        match owed.machine.on(now, event) {
            Step::Idle { until } => owed.due = until,
            Step::Replay { bytes_max } => {
                owed.flight = Flight::Reading;
                let log = Rc::clone(&hints.log);
                self.spawn(&shards.rt, (at, node), async move {
                    News::Batch(log.batch(node, bytes_max).await)
                });
            }
            Step::Page { bytes_max } => {
                let Some(store) = shards.store_at(at).map(Rc::clone) else {
                    // Closed because of damage: later, perhaps.
                    return self.hand_off(shards, (at, node), Event::Failed);
                };
                let rest = owed.rest.take();
                let mut rest = rest.unwrap_or_else(|| {
                    Box::new(ScanRange {
                        dead: true,
                        apart: true,
                        slices: owed.machine.pass().cloned().map(Box::new),
                        ..ScanRange::default()
                    })
                });
                if let (Some(slices), Some(shared)) = (&mut rest.slices, &owed.shared) {
                    slices.intersect(shared);
                }
                owed.flight = Flight::Reading;
                let logger = shards.logger.clone();
                self.spawn(&shards.rt, (at, node), async move {
                    let page = store.scan(&rest, PAGE_ROWS_MAX, bytes_max as usize).await;
                    let page = page.map_err(|error| {
                        logger.unreadable(&error);
                        error.upto
                    });
                    News::Page(rest, page)
                });
            }
        }
    }

    /// Takes in the outcome of a task.
    pub(super) fn on_news(
        &mut self,
        shards: &mut Shards,
        members: &mut Membership,
        of: (usize, NodeId),
        news: News,
    ) {
        match news {
            News::Saved(saved) => self.on_saved(&shards.rt, of, saved),
            News::Batch(Err(damaged)) => {
                self.lose_hints(members, of.0, &damaged);
                self.end_flight(shards, of, Event::Failed);
            }
            News::Batch(Ok(hints)) if hints.is_empty() => {
                self.end_flight(shards, of, Event::Empty);
            }
            News::Batch(Ok(hints)) => self.on_batch(shards, members, of, hints),
            News::Page(mut rest, Err(upto)) => {
                // Without progress the pass would never end.
                let upto = upto.filter(|upto| Some(upto) > rest.after.as_ref());
                let last = upto.is_none();
                if !last {
                    rest.after = upto;
                    self.owed(of).rest = Some(rest);
                }
                self.end_flight(shards, of, Event::Unreadable { last });
            }
            News::Page(mut rest, Ok(page)) if page.rows.is_empty() => {
                let last = page.resume.is_none();
                if !last {
                    rest.after = page.resume;
                    self.owed(of).rest = Some(rest);
                }
                self.end_flight(shards, of, Event::PageDone { empty: true, last });
            }
            News::Page(rest, Ok(page)) => {
                let since = shards.rt.now();
                let sent = self.send_rows(shards, members, of, page.rows.iter().collect());
                let flight = Flight::Page {
                    rest,
                    resume: page.resume,
                    since,
                };
                self.fly(shards, of, sent, flight);
            }
            News::Forgotten(None) => self.end_flight(shards, of, Event::Failed),
            News::Forgotten(Some(bytes)) => self.end_flight(shards, of, Event::Acked { bytes }),
        }
    }

    /// Sends hints, or leaves out those that are too old.
    fn on_batch(
        &mut self,
        shards: &mut Shards,
        members: &mut Membership,
        of: (usize, NodeId),
        mut hints: Vec<Hint>,
    ) {
        // The oldest come first.
        let from = oldest_hint(shards, members);
        let outdated = hints.partition_point(|hint| hint.entry.version < from);
        if outdated > 0 {
            hints.truncate(outdated);
            return self.leave_out(shards, members, of, hints);
        }
        if self.pass_on(shards, members, of, &mut hints) {
            return self.forget(&shards.rt, of, hints);
        }
        if planted::is(Bug::HintStamped) {
            let version = shards.stamp();
            hints.iter_mut().for_each(|h| h.entry.version = version);
        }
        let since = shards.rt.now();
        let rows = hints.iter().map(|hint| Row {
            key: &hint.key,
            entry: hint.entry.as_entry(),
        });
        let rows = rows.collect();
        let sent = self.send_rows(shards, members, of, rows);
        self.fly(shards, of, sent, Flight::Batch { hints, since });
    }

    /// Takes in whether the marks are on disk.
    fn on_saved(&mut self, rt: &Rt, of: (usize, NodeId), saved: bool) {
        let owed = self.owed(of);
        owed.saving = false;
        if !saved {
            owed.unsaved = true;
            owed.save_from = rt.now() + SAVE_PAUSE;
        }
        if let Flight::Outdated { hints, noted } = &mut owed.flight
            && std::mem::take(noted)
            && saved
        {
            let hints = std::mem::take(hints);
            self.forget(rt, of, hints);
        }
    }

    fn send_rows(
        &mut self,
        shards: &mut Shards,
        members: &mut Membership,
        (at, node): (usize, NodeId),
        rows: Vec<Row<'_>>,
    ) -> bool {
        let owed = self.owed((at, node));
        owed.sent += 1;
        let sent = owed.sent;
        if node == members.config.me {
            let shard = shards.first() + at as u16;
            let mut rows = rows.iter().map(|row| (shard, *row)).collect();
            newest_of_each(&mut rows);
            let asker = Asker::OwnHints { at, sent };
            return shards.apply_all(&rows, Heed::Nothing, asker).is_ok();
        }
        let hash = rows.first().map(|row| KeyHash::of(row.key));
        let message = Message::Write { rows };
        let request = (sent, What::Handoff(at));
        let sent = members.peers.send(node, hash, request, &message);
        sent.is_ok()
    }

    /// Takes in whether this node's own store has applied batch number `sent`.
    pub(crate) fn on_own_hints(
        &mut self,
        shards: &Shards,
        members: &Membership,
        (at, sent): (usize, u64),
        done: bool,
    ) {
        let heard = if done { Heard::Written } else { Heard::Lost };
        self.on_handoff(shards, (at, members.config.me), sent, &heard);
    }

    pub(super) fn owed(&mut self, (at, node): (usize, NodeId)) -> &mut Owed {
        &mut self.hints[at].owed[node.index()]
    }

    fn fly(&mut self, shards: &Shards, of: (usize, NodeId), sent: bool, flight: Flight) {
        let owed = self.owed(of);
        owed.flight = flight;
        if !sent {
            owed.fail();
            self.hand_off(shards, of, Event::Failed);
        }
    }

    fn end_flight(&mut self, shards: &Shards, of: (usize, NodeId), event: Event) {
        let owed = self.owed(of);
        owed.flight = Flight::Nothing;
        owed.unsaved |= matches!(event, Event::PageDone { last: true, .. });
        self.hand_off(shards, of, event);
    }

    /// Takes in a member's answer to batch or page number `sent`.
    pub(crate) fn on_handoff(
        &mut self,
        shards: &Shards,
        of: (usize, NodeId),
        sent: u64,
        heard: &Heard,
    ) {
        let owed = self.owed(of);
        if sent != owed.sent || !owed.flight.is_away() {
            // The answer is late: it says nothing about what is in flight now.
            return;
        }
        let is_batch = matches!(owed.flight, Flight::Batch { .. });
        let forgets = is_batch && planted::is(Bug::HintForgotten);
        if !matches!(heard, Heard::Written) && !forgets {
            owed.fail();
            return self.hand_off(shards, of, Event::Failed);
        }
        match std::mem::replace(&mut owed.flight, Flight::Nothing) {
            Flight::Batch { hints: batch, .. } => {
                let count = batch.len() as u64;
                shards.counters.add(Metric::HintsReplayed, count);
                self.forget(&shards.rt, of, batch);
            }
            Flight::Page {
                mut rest, resume, ..
            } => {
                let last = resume.is_none();
                if !last {
                    rest.after = resume;
                    owed.rest = Some(rest);
                }
                self.end_flight(shards, of, Event::PageDone { empty: false, last });
            }
            Flight::Nothing | Flight::Reading | Flight::Outdated { .. } | Flight::Forgetting => {}
        }
    }

    /// Takes hints out of the log.
    fn forget(&mut self, rt: &Rt, (at, node): (usize, NodeId), hints: Vec<Hint>) {
        let log = Rc::clone(&self.hints[at].log);
        self.owed((at, node)).flight = Flight::Forgetting;
        self.spawn(rt, (at, node), async move {
            let bytes = hints.iter().map(Hint::bytes).sum();
            let forgotten = log.forget(node, &hints).await;
            News::Forgotten(forgotten.is_ok().then_some(bytes))
        });
    }

    /// Runs a task and delivers its outcome to the loop.
    fn spawn(&self, rt: &Rt, of: (usize, NodeId), task: impl Future<Output = News> + 'static) {
        let mailbox = Rc::clone(&self.mailbox);
        rt.spawn(async move {
            let news = task.await;
            mailbox.push(Arrival::Handoff(of, news));
        });
    }
}

impl Owed {
    /// Marks a slice in which the member has missed rows that no log holds. `own`: the member is this node, which no
    /// pass can help.
    fn mark(&mut self, slice: Slice, own: bool) {
        if !own
            && self
                .shared
                .as_ref()
                .is_none_or(|shared| shared.contains(slice))
        {
            self.machine.mark(slice);
            self.unsaved = true;
            // An idle machine would look again only when the member comes back.
            self.due = Some(Instant::default());
        }
    }

    /// Gives up on what is in flight; the rows of a page are still to be sent.
    fn fail(&mut self) {
        if let Flight::Page { rest, .. } = std::mem::replace(&mut self.flight, Flight::Nothing) {
            self.rest = Some(rest);
        }
    }
}

impl Flight {
    /// Whether a batch or page has been sent and not answered yet.
    fn is_away(&self) -> bool {
        matches!(self, Flight::Batch { .. } | Flight::Page { .. })
    }

    fn is_overdue(&self, now: Instant) -> bool {
        match self {
            Flight::Batch { since, .. } | Flight::Page { since, .. } => {
                now.since(*since) >= HANDOFF_PATIENCE
            }
            _ => false,
        }
    }
}
