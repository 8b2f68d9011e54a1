//! Drives hinted handoff. The writes that a replica has missed are kept in a log on disk, and sent when the replica is
//! back.
//!
//! A missed write is offered to the state machine (`cluster::hints`), which either has it added to the hint log or
//! marks its slice as dirty. Hints are replayed in batches, and removed from the log when the target acknowledges them.
//! Dirty slices are sent in a *pass*: one scan of the shard in key order, which sends the rows of those slices page by
//! page.
//!
//! Each shard of this core has one log, and one state machine for each member. A state machine has at most one batch or
//! page in flight, which bounds the memory used. A hint is removed, and the dirty flags of a pass are cleared, only
//! after the member has confirmed that all rows are durable. Rows keep the versions of their writes, so sending them
//! twice or late changes nothing.
//!
//! The local replica is a target like any other: writes that its write-ahead log has refused are kept as hints, and
//! applied to the local store later. A pass cannot help it, because the pass would scan the very shard that lacks the
//! rows. Its slices are therefore never marked as dirty, and writes that no hint log holds are left to read repair and
//! anti-entropy (`healing::repair`).
//!
//! Hints never count as replicas. Which members are up is decided in `peer::peers`.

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

/// A batch or page fails if it has no response within this time.
const HANDOFF_PATIENCE: Duration = Duration::from_secs(10);
/// The delay before a failed write of the dirty slices is retried.
const SAVE_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of rows in a page. A member applies and logs a page in one step, which takes its core about a
/// millisecond.
const PAGE_ROWS_MAX: usize = 1024;

// Any page fits into a frame, because a page ends with the row that reaches its byte limit.
const _: () = assert!(
    WINDOW_BYTES_MAX as usize + VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * PAGE_ROWS_MAX
        <= FRAME_BODY_BYTES_MAX
);

/// The hinted handoff of one shard to all members.
pub(crate) struct ShardHints {
    pub(super) log: Rc<HintLog>,
    /// The handoff state for each member, indexed by [`NodeId`].
    pub(super) owed: Vec<Owed>,
}

/// The hinted handoff of one shard to one member.
pub(super) struct Owed {
    machine: Handoff,
    /// Whether the state machine was last told that the member is up.
    is_up: bool,
    /// When the state machine needs its next `Tick`.
    due: Option<Instant>,
    flight: Flight,
    /// The number of the latest batch or page that was sent. Responses to earlier ones are ignored.
    sent: u64,
    /// The range that the current pass still has to send. It is `None` if no pass has begun, or while the next page is
    /// being read or sent.
    rest: Option<Box<ScanRange>>,
    /// True if the dirty slices have changed since they were last written.
    unsaved: bool,
    /// True while the dirty slices are being written. Only one write runs at a time, so that the newest state is
    /// written last.
    saving: bool,
    /// The earliest time for the next write of the dirty slices, after one has failed.
    save_from: Instant,
    /// The slices that the member and this node both replicate. It is `None` in epoch 0, in which other slices may be
    /// dirty too.
    shared: Option<Box<Slices>>,
}

/// The step of a handoff that is in progress for one member.
enum Flight {
    Nothing,
    /// The hint log or the store is being read.
    Reading,
    /// A batch of hints awaits its response.
    Batch {
        hints: Vec<Hint>,
        since: Instant,
    },
    /// A page of a pass awaits its response.
    Page {
        /// The remaining range of the pass, including this page.
        rest: Box<ScanRange>,
        /// The key after which the next page begins, or `None` if this is the last page.
        resume: Option<Box<[u8]>>,
        since: Instant,
    },
    /// These hints are too old to be sent. They are removed from the log as soon as the dirty flags of their slices are
    /// durable.
    Outdated {
        hints: Vec<Hint>,
        /// True if the write of the dirty slices that is in progress includes the slices of these hints.
        noted: bool,
    },
    /// Hints that are no longer needed are being removed from the log.
    Forgetting,
}

/// The result of a background task of hinted handoff.
#[derive(Debug)]
pub(crate) enum News {
    /// The next batch of hints from the log.
    Batch(Result<Vec<Hint>, Damaged>),
    /// The remaining range of a pass, and its next page. An error holds the key up to which the rows are unreadable, if
    /// that is known.
    Page(Box<ScanRange>, Result<Page, Option<Box<[u8]>>>),
    /// The number of bytes that were removed from the log, or `None` if the removal has failed.
    Forgotten(Option<u64>),
    /// Whether the dirty slices were written durably.
    Saved(bool),
}

impl ShardHints {
    /// Creates the handoff state from what the log held for each member when it was opened. `shards` is the number of
    /// shards of the whole node, which share the space for hints.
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

    /// Returns the bytes of the hints that wait to be sent, summed over all members.
    pub(crate) fn pending(&self) -> u64 {
        self.owed.iter().map(|owed| owed.machine.pending()).sum()
    }

    /// True if the shard has dirty slices for this member, which means that the member lacks rows that the hint log
    /// does not hold.
    pub(crate) fn owes(&self, node: NodeId) -> bool {
        !self.owed[node.index()].machine.marked().is_empty()
    }

    /// Returns the number of dirty slices, summed over all members.
    pub(crate) fn dirty(&self) -> u64 {
        let marked = self.owed.iter().map(|owed| owed.machine.marked().len());
        marked.sum::<usize>() as u64
    }
}

impl Healing {
    /// Stores hints for rows of one shard that the replica `node` has missed. At least one other replica must hold the
    /// write. If a hint cannot be stored, its slice is marked as dirty instead.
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
            // A member with a mismatch may have lost its data and may stay away for long, so its slices are marked as
            // dirty instead of keeping a hint for each row. If this node is not a replica of the slice, the hint is
            // kept anyway, because a pass would find nothing to send.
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

    /// Does the periodic work for each shard and member: saves changed dirty slices, and notifies the state machine of
    /// members that went up or down, of timeouts, and of timers that are due.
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

    /// Marks the slices of hints that the log had accepted but could not make durable. It also reports a failure of the
    /// log itself.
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

    /// Starts a background write of the dirty slices for one member, if they have changed and no write is running or
    /// backing off.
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

    /// Starts to write all dirty slices that have changed. Returns true once all are durable, or can never be because
    /// their log has failed. A core that shuts down waits for this.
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

    /// Passes an event to the state machine of one shard and member, and executes the step that it returns.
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
                    // The shard is closed because of corruption. It may be open again at the next attempt.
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

    /// Handles the result of a background task for one shard and member.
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
                // If the error does not lead past the current position, end the pass. Otherwise it would never end.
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

    /// Handles a batch that was read from the log. Hints that are too old are dropped, hints for slices that the member
    /// no longer replicates are redirected, and otherwise the batch is sent.
    fn on_batch(
        &mut self,
        shards: &mut Shards,
        members: &mut Membership,
        of: (usize, NodeId),
        mut hints: Vec<Hint>,
    ) {
        // The hints are sorted by version, with the oldest first.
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

    /// Handles the result of writing the dirty slices. Expired hints that waited for this write are now removed from
    /// the log.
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

    /// Sends a batch or page to the member, or applies it locally if the member is this node. Returns false if that
    /// could not be started.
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

    /// Handles the result of applying the batch with the number `sent` to the local store.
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

    /// Records a batch or page as in flight or, if it could not be sent, reports the failure to the state machine.
    fn fly(&mut self, shards: &Shards, of: (usize, NodeId), sent: bool, flight: Flight) {
        let owed = self.owed(of);
        owed.flight = flight;
        if !sent {
            owed.fail();
            self.hand_off(shards, of, Event::Failed);
        }
    }

    /// Ends the step in progress, and passes its result to the state machine.
    fn end_flight(&mut self, shards: &Shards, of: (usize, NodeId), event: Event) {
        let owed = self.owed(of);
        owed.flight = Flight::Nothing;
        owed.unsaved |= matches!(event, Event::PageDone { last: true, .. });
        self.hand_off(shards, of, event);
    }

    /// Handles a member's response to the batch or page with the number `sent`.
    pub(crate) fn on_handoff(
        &mut self,
        shards: &Shards,
        of: (usize, NodeId),
        sent: u64,
        heard: &Heard,
    ) {
        let owed = self.owed(of);
        if sent != owed.sent || !owed.flight.is_away() {
            // This response is late, and says nothing about what is in flight now.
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

    /// Removes hints from the log in a background task.
    fn forget(&mut self, rt: &Rt, (at, node): (usize, NodeId), hints: Vec<Hint>) {
        let log = Rc::clone(&self.hints[at].log);
        self.owed((at, node)).flight = Flight::Forgetting;
        self.spawn(rt, (at, node), async move {
            let bytes = hints.iter().map(Hint::bytes).sum();
            let forgotten = log.forget(node, &hints).await;
            News::Forgotten(forgotten.is_ok().then_some(bytes))
        });
    }

    /// Runs a background task, and delivers its result to the event loop.
    fn spawn(&self, rt: &Rt, of: (usize, NodeId), task: impl Future<Output = News> + 'static) {
        let mailbox = Rc::clone(&self.mailbox);
        rt.spawn(async move {
            let news = task.await;
            mailbox.push(Arrival::Handoff(of, news));
        });
    }
}

impl Owed {
    /// Marks a slice as dirty, because the member has missed rows in it that the hint log does not hold. It does
    /// nothing if the slice is not shared with the member, or if `own` says that the member is this node, which a pass
    /// cannot help.
    fn mark(&mut self, slice: Slice, own: bool) {
        if !own
            && self
                .shared
                .as_ref()
                .is_none_or(|shared| shared.contains(slice))
        {
            self.machine.mark(slice);
            self.unsaved = true;
            // Schedule a tick now. An idle state machine would otherwise act only when the member next comes back.
            self.due = Some(Instant::default());
        }
    }

    /// Abandons the batch or page in flight. The rows of a page remain to be sent by the pass.
    fn fail(&mut self) {
        if let Flight::Page { rest, .. } = std::mem::replace(&mut self.flight, Flight::Nothing) {
            self.rest = Some(rest);
        }
    }
}

impl Flight {
    /// True if a batch or page has been sent and has no response yet.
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
