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
//! anti-entropy (`repair::anti_entropy`).
//!
//! Hints never count as replicas. Which members are up is decided in `peer::link::peers`.

use std::rc::Rc;
use std::time::Duration;

use super::ReplicaRepair;
use super::hint_log::{Damaged, HintLog, Lost, Pending};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::limits::{FRAME_BODY_BYTES_MAX, KEY_BYTES_MAX, ROW_VALUE_BYTES_MAX};
use crate::base::member::NodeId;
use crate::base::record::{OwnedRow, Row};
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;
use crate::data_dir::hint_row::{Hint, hint_bytes};
use crate::node::core::ClusterState;
use crate::node::messages::address::{HandoffTicket, ReplyTo, RequestTag};
use crate::node::messages::mesh::{PromiseCheck, Reply};

use crate::base::scan::{Page, ScanRange};
use crate::cluster::hints::{Event, Handoff, HintDecision, Step, WINDOW_BYTES_MAX};
use crate::node::peer::link::state::PeerResponse;
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;
use crate::node::shared::counters::Metric;
use crate::rt::Rt;
use crate::wire::protocol::Message;

mod dropped_hints;
mod epoch_change;
mod start;

use self::dropped_hints::min_hint_version;

/// A batch or page fails if it has no response within this time.
const HANDOFF_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a failed write of the dirty slices is retried.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of rows in a page. A member applies and logs a page in one step, which takes its core about a
/// millisecond.
const PAGE_ROWS_MAX: usize = 1024;

// Any page fits into a frame, because a page ends with the row that reaches its byte limit.
const _: () = assert!(
    WINDOW_BYTES_MAX as usize + ROW_VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * PAGE_ROWS_MAX <= FRAME_BODY_BYTES_MAX
);

/// The hinted handoff of one shard to all members.
pub(crate) struct ShardHints {
    pub(super) log: Rc<HintLog>,
    /// The handoff state for each member, indexed by [`NodeId`].
    pub(super) targets: Vec<TargetHandoff>,
}

/// The hinted handoff of one shard to one member.
pub(super) struct TargetHandoff {
    state: Handoff,
    /// Whether the state machine was last told that the member is up.
    is_up: bool,
    /// When the state machine needs its next `Tick`.
    due: Option<Instant>,
    in_flight: InFlight,
    /// The number of the latest batch or page that was sent. Responses to earlier ones are ignored.
    sent: u64,
    /// The range that the current pass still has to send. It is `None` if no pass has begun, or while the next page is
    /// being read or sent.
    remaining: Option<Box<ScanRange>>,
    /// True if the dirty slices have changed since they were last written.
    unsaved: bool,
    /// True while the dirty slices are being written. Only one write runs at a time, so that the newest state is
    /// written last.
    saving: bool,
    /// The earliest time for the next write of the dirty slices, after one has failed.
    save_from: Instant,
    /// The slices that may be sent to the member, or `None` while they are not known.
    shared: Option<Box<Slices>>,
    /// While a change has declared the member's directory lost, the epoch in which that directory had joined.
    lost_directory: Option<u64>,
    /// The data directory that the member has in the current placement. It is empty for a former member.
    directory: String,
}

/// The step of a handoff that is in progress for one member.
enum InFlight {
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
        remaining: Box<ScanRange>,
        /// The key after which the next page begins, or `None` if this is the last page.
        resume: Option<Box<[u8]>>,
        since: Instant,
    },
    /// These hints are too old to be sent. They are removed from the log as soon as the dirty flags of their slices are
    /// durable.
    Expired {
        hints: Vec<Hint>,
        /// True if the write of the dirty slices that is in progress includes the slices of these hints.
        is_in_save: bool,
    },
    /// Hints that are no longer needed are being removed from the log.
    Removing,
}

/// The result of a background task of hinted handoff.
#[derive(Debug)]
enum HandoffResult {
    /// The next batch of hints from the log.
    Batch(Result<Vec<Hint>, Damaged>),
    /// The remaining range of a pass, and its next page. An error holds the key up to which the rows are unreadable, if
    /// that is known.
    Page(Box<ScanRange>, Result<Page, Option<Box<[u8]>>>),
    /// The number of bytes that were removed from the log, or `None` if the removal has failed.
    Removed(Option<u64>),
    /// Whether the dirty slices were written durably.
    Saved(bool),
}

impl ShardHints {
    /// Creates the handoff state from what the log held for each member when it was opened.
    pub(crate) fn new(log: Rc<HintLog>, pending: &[Pending], shards: &Shards) -> ShardHints {
        let targets = pending.iter().map(|pending| {
            let mut target = TargetHandoff::new(shards);
            target.state.restore(pending.bytes, &pending.dirty);
            target
        });
        ShardHints { targets: targets.collect(), log }
    }

    pub(crate) fn log(&self) -> &Rc<HintLog> {
        &self.log
    }

    /// Returns the bytes of the hints that wait to be sent, summed over all members.
    pub(crate) fn pending_bytes(&self) -> u64 {
        self.targets.iter().map(|target| target.state.pending()).sum()
    }

    /// True if the shard has dirty slices for this member, which means that the member lacks rows that the hint log
    /// does not hold.
    pub(crate) fn has_dirty_slices(&self, node: NodeId) -> bool {
        !self.targets[node.index()].state.dirty_slices().is_empty()
    }

    /// Returns the number of dirty slices, summed over all members.
    pub(crate) fn dirty_slice_count(&self) -> u64 {
        let marked = self.targets.iter().map(|target| target.state.dirty_slices().len());
        marked.sum::<usize>() as u64
    }
}

impl ReplicaRepair {
    /// Stores hints for rows of one shard that the replica `node` has missed. At least one other replica must hold the
    /// write. If a hint cannot be stored, its slice is marked as dirty instead.
    pub(crate) fn store_hints(
        &mut self,
        shards: &Shards,
        cluster: &ClusterState,
        node: NodeId,
        shard: u16,
        rows: &[OwnedRow],
    ) {
        let now = shards.rt.now();
        let shard_index = usize::from(shard - shards.first());
        let me = cluster.members.config.me;
        let placement = &cluster.members.placement;
        let mismatched = cluster.peers.is_mismatched(node);
        let Some(hints) = self.hints.get_mut(shard_index) else {
            return;
        };
        let target = &mut hints.targets[node.index()];
        for row in rows {
            let entry = row.entry.as_entry();
            let slice = shards.partitioner().hash(&row.key).slice();
            let bytes = hint_bytes(&row.key, &entry);
            // A member with a mismatch may have lost its data and may stay away for long, so its slices are marked as
            // dirty instead of keeping a hint for each row. If this node is not a replica of the slice, the hint is
            // kept if it fits and otherwise dropped, because a pass would find only stale rows to send.
            let held = placement.is_replica(slice, me);
            let refused = if held { mismatched } else { !target.state.has_room(bytes) };
            let kept = !refused && target.state.offer(now, slice, bytes, held) == HintDecision::Keep;
            if kept && hints.log.add(node, &row.key, &entry).is_ok() {
                shards.counters.count(Metric::HintsKept);
                continue;
            }
            target.mark_dirty(&cluster.members, node, slice);
            shards.counters.count(Metric::HintsDropped);
        }
        if target.is_up {
            self.drive_handoff(shards, (shard_index, node), Event::Tick);
        }
    }

    /// Does the periodic work for each shard and member: saves changed dirty slices, and notifies the state machine of
    /// members that went up or down, of timeouts, and of timers that are due.
    pub(crate) fn poll_handoffs(&mut self, shards: &Shards, cluster: &ClusterState) {
        let now = shards.rt.now();
        for shard_index in 0..self.hints.len() {
            self.mark_lost_hints(shards, &cluster.members, shard_index);
            for node in cluster.peers.member_table.nodes() {
                self.save_dirty_slices(&shards.rt, (shard_index, node));
                let up = epoch_change::can_process_hints(cluster, node);
                let target = &mut self.hints[shard_index].targets[node.index()];
                let event = if up != target.is_up {
                    target.is_up = up;
                    if up { Event::Up } else { Event::Down }
                } else if target.in_flight.is_overdue(now) {
                    target.fail();
                    Event::Failed
                } else if target.due.is_some_and(|due| due <= now) {
                    Event::Tick
                } else {
                    continue;
                };
                self.drive_handoff(shards, (shard_index, node), event);
            }
        }
    }

    /// Marks the slices of hints that the log had accepted but could not make durable. It also reports a failure of the
    /// log itself.
    fn mark_lost_hints(&mut self, shards: &Shards, members: &Membership, shard_index: usize) {
        let mut lost: Vec<Lost> = Vec::new();
        let hints = &mut self.hints[shard_index];
        hints.log.drain_lost(shards.partitioner(), &mut lost);
        for Lost { target, slice } in &lost {
            hints.targets[target.index()].mark_dirty(members, *target, *slice);
        }
        if let Some(why) = hints.log.failure() {
            shards.shared.completions().fail(format!("hints: {why}"));
        }
        shards.counters.add(Metric::HintsDropped, lost.len() as u64);
    }

    /// Starts a background write of the dirty slices for one member, if they have changed and no write is running or
    /// backing off.
    fn save_dirty_slices(&mut self, rt: &Rt, (shard_index, node): (usize, NodeId)) {
        let hints = &mut self.hints[shard_index];
        let target = &mut hints.targets[node.index()];
        if target.saving || !target.unsaved || rt.now() < target.save_from {
            return;
        }
        target.unsaved = false;
        target.saving = true;
        if let InFlight::Expired { is_in_save, .. } = &mut target.in_flight {
            *is_in_save = true;
        }
        let log = Rc::clone(&hints.log);
        let dirty = target.state.dirty_slices().clone();
        self.spawn(
            rt,
            (shard_index, node),
            async move { HandoffResult::Saved(log.save_dirty(node, &dirty).await.is_ok()) },
        );
    }

    /// Starts to write all dirty slices that have changed. Returns true once all are durable, or can never be because
    /// their log has failed. A core that shuts down waits for this.
    pub(crate) fn save_all_dirty_slices(&mut self, shards: &Shards, members: &Membership) -> bool {
        let mut saved = true;
        for shard_index in 0..self.hints.len() {
            self.mark_lost_hints(shards, members, shard_index);
            for node in (0..self.hints[shard_index].targets.len() as u16).map(NodeId) {
                self.save_dirty_slices(&shards.rt, (shard_index, node));
                let hints = &self.hints[shard_index];
                let target = &hints.targets[node.index()];
                saved &= !(target.saving || target.unsaved) || hints.log.failure().is_some();
            }
        }
        saved
    }

    /// Passes an event to the state machine of one shard and member, and executes the step that it returns.
    fn drive_handoff(&mut self, shards: &Shards, (shard_index, node): (usize, NodeId), event: Event) {
        let now = shards.rt.now();
        let hints = &mut self.hints[shard_index];
        let target = &mut hints.targets[node.index()];
        target.due = None;
        match target.state.on(now, event) {
            Step::Idle { until } => target.due = until,
            Step::Replay { bytes_max } => {
                target.in_flight = InFlight::Reading;
                let log = Rc::clone(&hints.log);
                self.spawn(&shards.rt, (shard_index, node), async move {
                    HandoffResult::Batch(log.batch(node, bytes_max).await)
                });
            }
            Step::Page { bytes_max } => {
                let Some(store) = shards.store_at(shard_index).map(Rc::clone) else {
                    // The shard is closed because of corruption. It may be open again at the next attempt.
                    return self.drive_handoff(shards, (shard_index, node), Event::Failed);
                };
                let remaining = target.remaining.take();
                let mut remaining = remaining.unwrap_or_else(|| {
                    Box::new(ScanRange {
                        with_tombstones: true,
                        is_background: true,
                        slices: target.state.pass().cloned().map(Box::new),
                        ..ScanRange::default()
                    })
                });
                if let (Some(slices), Some(shared)) = (&mut remaining.slices, &target.shared) {
                    slices.intersect(shared);
                }
                target.in_flight = InFlight::Reading;
                let logger = shards.logger.clone();
                self.spawn(&shards.rt, (shard_index, node), async move {
                    let page = store.scan_page(&remaining, PAGE_ROWS_MAX, bytes_max as usize).await;
                    let page = page.map_err(|error| {
                        logger.unreadable(&error);
                        error.upto
                    });
                    HandoffResult::Page(remaining, page)
                });
            }
        }
    }

    /// Handles the result of a background task for one shard and member.
    fn on_handoff_result(
        &mut self,
        shards: &mut Shards,
        cluster: &mut ClusterState,
        pair: (usize, NodeId),
        result: HandoffResult,
    ) {
        match result {
            HandoffResult::Saved(saved) => self.on_saved(&shards.rt, pair, saved),
            HandoffResult::Batch(Err(damaged)) => {
                self.replace_corrupt_log(&cluster.members, pair.0, &damaged);
                self.finish_step(shards, pair, Event::Failed);
            }
            HandoffResult::Batch(Ok(hints)) if hints.is_empty() => {
                self.finish_step(shards, pair, Event::Empty);
            }
            HandoffResult::Batch(Ok(hints)) => self.on_batch(shards, cluster, pair, hints),
            HandoffResult::Page(mut remaining, Err(upto)) => {
                // If the error does not lead past the current position, end the pass. Otherwise it would never end.
                let upto = upto.filter(|upto| Some(upto) > remaining.after.as_ref());
                let last = upto.is_none();
                if !last {
                    remaining.after = upto;
                    self.target_mut(pair).remaining = Some(remaining);
                }
                self.finish_step(shards, pair, Event::Unreadable { last });
            }
            HandoffResult::Page(mut remaining, Ok(page)) if page.rows.is_empty() => {
                let last = page.resume.is_none();
                if !last {
                    remaining.after = page.resume;
                    self.target_mut(pair).remaining = Some(remaining);
                }
                self.finish_step(shards, pair, Event::PageDone { empty: true, last });
            }
            HandoffResult::Page(remaining, Ok(page)) => {
                let since = shards.rt.now();
                let sent = self.send_rows(shards, cluster, pair, page.rows.iter().collect());
                let in_flight = InFlight::Page { remaining, resume: page.resume, since };
                self.set_in_flight(shards, pair, sent, in_flight);
            }
            HandoffResult::Removed(None) => self.finish_step(shards, pair, Event::Failed),
            HandoffResult::Removed(Some(bytes)) => self.finish_step(shards, pair, Event::Acked { bytes }),
        }
    }

    /// Handles a batch that was read from the log. Hints that are too old are dropped, hints for slices that the member
    /// no longer replicates are redirected, and otherwise the batch is sent.
    fn on_batch(
        &mut self,
        shards: &mut Shards,
        cluster: &mut ClusterState,
        pair: (usize, NodeId),
        mut hints: Vec<Hint>,
    ) {
        // The hints are sorted by version, with the oldest first.
        let from = min_hint_version(shards.wall_ms, &cluster.members);
        let expired = hints.partition_point(|hint| hint.entry.version < from);
        if expired > 0 {
            hints.truncate(expired);
            return self.drop_expired_hints(shards, &cluster.members, pair, hints);
        }
        if self.redirect_hints(shards, cluster, pair, &mut hints) {
            return self.remove_hints(&shards.rt, pair, hints);
        }
        let since = shards.rt.now();
        let mut rows: Vec<Row> =
            hints.iter().map(|hint| Row { key: &hint.key, entry: hint.entry.as_entry() }).collect();
        if bugs::is_active(Bug::HintGetsNewVersion) {
            let version = shards.next_version();
            for row in &mut rows {
                row.entry.version = version;
            }
        }
        let sent = self.send_rows(shards, cluster, pair, rows);
        self.set_in_flight(shards, pair, sent, InFlight::Batch { hints, since });
    }

    /// Handles the result of writing the dirty slices. Expired hints that waited for this write are now removed from
    /// the log.
    fn on_saved(&mut self, rt: &Rt, pair: (usize, NodeId), saved: bool) {
        let target = self.target_mut(pair);
        target.saving = false;
        if !saved {
            target.unsaved = true;
            target.save_from = rt.now() + SAVE_RETRY_DELAY;
        }
        if let InFlight::Expired { hints, is_in_save } = &mut target.in_flight
            && std::mem::take(is_in_save)
            && saved
        {
            let hints = std::mem::take(hints);
            self.remove_hints(rt, pair, hints);
        }
    }

    /// Sends a batch or page to the member, or applies it locally if the member is this node. Returns false if that
    /// could not be started.
    fn send_rows(
        &mut self,
        shards: &mut Shards,
        cluster: &mut ClusterState,
        (shard_index, node): (usize, NodeId),
        rows: Vec<Row<'_>>,
    ) -> bool {
        let target = self.target_mut((shard_index, node));
        target.sent += 1;
        let ticket = HandoffTicket { shard_index, sent: target.sent };
        if node == cluster.members.config.me {
            let shard = shards.first() + shard_index as u16;
            let rows = rows.iter().map(|row| (shard, *row)).collect();
            return shards.apply_all(rows, PromiseCheck::Ignore, ReplyTo::Repair(ticket)).is_ok();
        }
        let hash = rows.first().map(|row| shards.partitioner().hash(row.key));
        let message = Message::Write { rows: rows.into() };
        cluster.peers.send(node, hash, RequestTag::Repair(ticket), &message).is_ok()
    }

    /// Handles the result of applying a batch of hints to the local store.
    pub(crate) fn on_reply(&mut self, shards: &Shards, members: &Membership, ticket: HandoffTicket, reply: &Reply) {
        let response = if matches!(reply, Reply::Applied(Ok(()))) { PeerResponse::Written } else { PeerResponse::Lost };
        self.on_peer_response(shards, ticket, members.config.me, &response);
    }

    pub(super) fn target_mut(&mut self, (shard_index, node): (usize, NodeId)) -> &mut TargetHandoff {
        &mut self.hints[shard_index].targets[node.index()]
    }

    /// Records a batch or page as in flight or, if it could not be sent, reports the failure to the state machine.
    fn set_in_flight(&mut self, shards: &Shards, pair: (usize, NodeId), sent: bool, in_flight: InFlight) {
        let target = self.target_mut(pair);
        target.in_flight = in_flight;
        if !sent {
            target.fail();
            self.drive_handoff(shards, pair, Event::Failed);
        }
    }

    /// Ends the step in progress, and passes its result to the state machine.
    fn finish_step(&mut self, shards: &Shards, pair: (usize, NodeId), event: Event) {
        let target = self.target_mut(pair);
        target.in_flight = InFlight::Nothing;
        target.unsaved |= matches!(event, Event::PageDone { last: true, .. });
        self.drive_handoff(shards, pair, event);
    }

    /// Handles a member's response to a batch or a page.
    pub(crate) fn on_peer_response(
        &mut self,
        shards: &Shards,
        ticket: HandoffTicket,
        node: NodeId,
        response: &PeerResponse,
    ) {
        let pair = (ticket.shard_index, node);
        let target = self.target_mut(pair);
        if ticket.sent != target.sent || !target.in_flight.awaits_response() {
            // This response is late, and says nothing about what is in flight now.
            return;
        }
        let is_batch = matches!(target.in_flight, InFlight::Batch { .. });
        let forgets = is_batch && bugs::is_active(Bug::HintForgotten);
        if !matches!(response, PeerResponse::Written) && !forgets {
            target.fail();
            return self.drive_handoff(shards, pair, Event::Failed);
        }
        match std::mem::replace(&mut target.in_flight, InFlight::Nothing) {
            InFlight::Batch { hints: batch, .. } => {
                let count = batch.len() as u64;
                shards.counters.add(Metric::HintsReplayed, count);
                self.remove_hints(&shards.rt, pair, batch);
            }
            InFlight::Page { mut remaining, resume, .. } => {
                let last = resume.is_none();
                if !last {
                    remaining.after = resume;
                    target.remaining = Some(remaining);
                }
                self.finish_step(shards, pair, Event::PageDone { empty: false, last });
            }
            InFlight::Nothing | InFlight::Reading | InFlight::Expired { .. } | InFlight::Removing => {}
        }
    }

    /// Removes hints from the log in a background task.
    fn remove_hints(&mut self, rt: &Rt, (shard_index, node): (usize, NodeId), hints: Vec<Hint>) {
        let log = Rc::clone(&self.hints[shard_index].log);
        self.target_mut((shard_index, node)).in_flight = InFlight::Removing;
        self.spawn(rt, (shard_index, node), async move {
            let bytes = hints.iter().map(Hint::bytes).sum();
            let removed = log.remove(node, &hints).await;
            HandoffResult::Removed(removed.is_ok().then_some(bytes))
        });
    }

    /// Runs a background task, and delivers its result to the event loop.
    fn spawn(&self, rt: &Rt, pair: (usize, NodeId), task: impl Future<Output = HandoffResult> + 'static) {
        let calls = Rc::clone(&self.calls);
        rt.spawn(async move {
            let result = task.await;
            calls.push(move |core| core.repair.on_handoff_result(core.shards, core.cluster, pair, result));
        });
    }
}

impl TargetHandoff {
    /// Creates the state for a member with nothing pending. All shards of the node share the space for its hints.
    fn new(shards: &Shards) -> TargetHandoff {
        let bytes_max = shards.shared.tunables.hint_bytes_per_member_max;
        TargetHandoff {
            state: Handoff::new(bytes_max / u64::from(shards.owners.shards())),
            is_up: false,
            due: None,
            in_flight: InFlight::Nothing,
            sent: 0,
            remaining: None,
            unsaved: false,
            saving: false,
            save_from: Instant::default(),
            shared: None,
            lost_directory: None,
            directory: String::new(),
        }
    }

    /// True if a pass can send the rows of `slice` to the member `node`. A pass cannot help this node itself. Nor may
    /// it send a slice that the two do not share, whose rows may be stale.
    fn can_send_slice(&self, members: &Membership, node: NodeId, slice: Slice) -> bool {
        let me = members.config.me;
        node != me
            && members.placement.is_replica(slice, me)
            && self.shared.as_ref().is_none_or(|shared| shared.contains(slice))
    }

    /// Marks a slice as dirty, because the member `node` has missed rows in it that the hint log does not hold.
    fn mark_dirty(&mut self, members: &Membership, node: NodeId, slice: Slice) {
        if self.can_send_slice(members, node, slice) {
            self.state.mark_dirty(slice);
            self.unsaved = true;
            // Schedule a tick now. An idle state machine would otherwise act only when the member next comes back.
            self.due = Some(Instant::default());
        }
    }

    /// Abandons the batch or page in flight. The rows of a page remain to be sent by the pass.
    fn fail(&mut self) {
        if let InFlight::Page { remaining, .. } = std::mem::replace(&mut self.in_flight, InFlight::Nothing) {
            self.remaining = Some(remaining);
        }
    }
}

impl InFlight {
    /// True if a batch or page has been sent and has no response yet.
    fn awaits_response(&self) -> bool {
        matches!(self, InFlight::Batch { .. } | InFlight::Page { .. })
    }

    fn is_overdue(&self, now: Instant) -> bool {
        match self {
            InFlight::Batch { since, .. } | InFlight::Page { since, .. } => now.since(*since) >= HANDOFF_TIMEOUT,
            _ => false,
        }
    }
}
