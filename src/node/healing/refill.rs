//! Repairs the gaps in this core's shards, which are key ranges lost to corrupt blocks, with rows from the other
//! replicas.
//!
//! For each gap, it scans the range page by page on every shard of every other member that may hold such keys, and
//! writes the rows to the local log. When all of them have sent their rows, it closes the gap.
//!
//! *All* replicas must have sent their rows, because each may hold rows that no other has. Until then, reads of these
//! keys go to other replicas, as they did while the corrupt block was there. Rows that only the corrupt block held are
//! lost. A member that has a gap of its own sends the rows that it has left. This very repair may have revealed its
//! corruption, and each of the two then needs the other's rows.
//!
//! No progress is kept across a restart: the gap is in the manifest, and its repair starts again. Rows keep their
//! versions, so receiving a row twice changes nothing. If no other member replicates the keys, the gap remains.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::repair::overlapping;
use super::{Arrival, Healing};
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::record::Row;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::node::counters::Metric;
use crate::node::mailbox::Asker;
use crate::node::peer::links::{Heard, What};
use crate::node::peer::membership::Membership;
use crate::node::shards::{Shards, Then};
use crate::store::format::edit::TableMeta;
use crate::wire::message::{Message, Scan};

/// How often a core checks its shards for gaps. A check costs only an allocation or two.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The delay before a failed repair is retried. It doubles with each failure, up to `RETRY_MAX`.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// A request for a page fails if it has no response within this time.
const PATIENCE: Duration = Duration::from_secs(10);

/// The repair of one core's gaps, one gap at a time.
pub(crate) struct Refilling {
    /// When the next check is due or, while a job is running, when its request times out.
    due: Instant,
    /// The number of failures since a gap was last closed.
    failures: u32,
    /// The number of the latest request. Responses to earlier requests are ignored.
    asked: u64,
    job: Option<Job>,
    /// Failed jobs that wait for another attempt, with their progress.
    halted: Vec<Job>,
}

/// The repair of one gap.
struct Job {
    /// The index of the gap's shard on this core.
    at: usize,
    gap: TableMeta,
    /// The members, and their shards, that still have to send rows. The first entry is being scanned.
    from: VecDeque<(NodeId, u16)>,
    /// The key after which the next page of the first source begins.
    after: Option<Box<[u8]>>,
}

impl Refilling {
    pub(crate) fn new(now: Instant) -> Refilling {
        Refilling {
            due: now + LOOK_EVERY,
            failures: 0,
            asked: 0,
            job: None,
            halted: Vec::new(),
        }
    }

    /// Returns when [`Healing::look_at_gaps`] is next due.
    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    /// Starts the repair of a gap, or resumes a failed one. `from` lists all members and shards that must send rows.
    fn begin(&mut self, at: usize, gap: TableMeta, from: VecDeque<(NodeId, u16)>) {
        let mut halted = self.halted.iter();
        let known = halted.position(|job| job.at == at && job.gap.id == gap.id);
        let known = known.map(|known| self.halted.remove(known));
        // Resume only if the remaining sources are still the end of the list. If a member now has another number of
        // shards, all sources are scanned again.
        let goes_on = |job: &Job| {
            let sent = from.len().checked_sub(job.from.len());
            sent.is_some_and(|sent| from.iter().skip(sent).eq(&job.from))
        };
        self.job = known.filter(goes_on).or(Some(Job {
            at,
            gap,
            from,
            after: None,
        }));
    }

    /// Discards all progress, so that every repair starts from the beginning.
    pub(super) fn begin_anew(&mut self) {
        self.asked += 1;
        self.job = None;
        self.halted.clear();
    }

    /// Suspends the current job after a failure, and schedules a retry with exponential backoff.
    fn fail(&mut self, now: Instant) {
        self.halted.extend(self.job.take());
        let pause = RETRY_AFTER * (1 << self.failures.min(5));
        self.failures += 1;
        self.due = now + pause.min(RETRY_MAX);
    }
}

impl Healing {
    /// Starts the repair of the next gap if that is due, or suspends a repair whose request has timed out.
    pub(crate) fn look_at_gaps(&mut self, shards: &Shards, members: &mut Membership) {
        let now = shards.rt.now();
        if self.refilling.due > now {
            return;
        }
        if self.refilling.job.is_some() {
            return self.refilling.fail(now);
        }
        self.refilling.due = now + LOOK_EVERY;
        let gaps = shards.open().flat_map(|(at, store)| {
            let gaps = store.gaps().into_iter();
            gaps.map(move |gap| (at, gap))
        });
        let gaps: Vec<(usize, TableMeta)> = gaps.collect();
        // Choose another gap after each failure, so that a gap that cannot be repaired does not block the others.
        let turn = self.refilling.failures as usize;
        let Some((at, gap)) = gaps.get(turn % gaps.len().max(1)).cloned() else {
            return;
        };
        let Some(from) = sources(shards, members, at) else {
            self.refilling.due = now + RETRY_AFTER;
            return;
        };
        self.refilling.begin(at, gap, from);
        self.ask_for_rows(shards, members);
    }

    /// Requests the next page, or closes the gap if all sources have sent their rows.
    fn ask_for_rows(&mut self, shards: &Shards, members: &mut Membership) {
        let now = shards.rt.now();
        let refilling = &mut self.refilling;
        let Some(job) = &refilling.job else {
            return;
        };
        refilling.due = now + PATIENCE;
        refilling.asked += 1;
        let Some((node, shard)) = job.from.front() else {
            let Some(store) = shards.store_at(job.at).map(Rc::clone) else {
                return refilling.fail(now);
            };
            let id = job.gap.id;
            let (mailbox, asked) = (Rc::clone(&self.mailbox), refilling.asked);
            return shards.rt.spawn(async move {
                let closed = store.close_gap(id).await.is_ok();
                mailbox.push(Arrival::GapClosed { asked, closed });
            });
        };
        let message = Message::Scan(Scan {
            shard: *shard,
            rows_max: Scan::REMAINS,
            from: Some(&job.gap.smallest),
            after: job.after.as_deref(),
            to: Some(&job.gap.largest),
            slices: Some(Box::new(members.shared_slices(*node))),
        });
        let request = (refilling.asked, What::Refill);
        let sent = members.peers.send(*node, None, request, &message);
        if sent.is_err() {
            refilling.fail(now);
        }
    }

    /// Handles a member's response to the request with the number `asked`, and writes the rows that belong to the local
    /// shard.
    pub(crate) fn on_refill(
        &mut self,
        shards: &mut Shards,
        members: &mut Membership,
        asked: u64,
        heard: Heard,
    ) {
        let now = shards.rt.now();
        let refilling = &mut self.refilling;
        let Some(job) = refilling.job.as_mut().filter(|_| refilling.asked == asked) else {
            return;
        };
        let Heard::Page { rows, resume } = heard else {
            return refilling.fail(now);
        };
        if resume.is_none() {
            job.from.pop_front();
        }
        if planted::is(Bug::GapClosedEarly) {
            job.from.clear();
        }
        job.after = resume;
        let (shard, of) = (shards.first() + job.at as u16, shards.owners.shards());
        let ours = |row: &Row<'_>| KeyHash::of(row.key).shard(of) == shard;
        let rows: Vec<Row<'_>> = rows.iter().filter(ours).collect();
        if rows.is_empty() {
            return self.ask_for_rows(shards, members);
        }
        let asker = Asker::Refill(asked);
        match shards.log(shard, &rows, asker, Then::Applied) {
            Ok(()) => shards.counters.add(Metric::RowsRefilled, rows.len() as u64),
            Err(_) => refilling.fail(now),
        }
    }

    /// Handles the result of writing a fetched page. `done` says whether its rows are durable.
    pub(crate) fn on_refilled(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        asked: u64,
        done: bool,
    ) {
        if self.refilling.job.is_none() || self.refilling.asked != asked {
            return;
        }
        match done {
            true => self.ask_for_rows(shards, members),
            false => self.refilling.fail(shards.rt.now()),
        }
    }

    /// Handles the result of closing a gap.
    pub(super) fn on_gap_closed(&mut self, shards: &Shards, asked: u64, closed: bool) {
        let now = shards.rt.now();
        if self.refilling.asked != asked || !closed {
            return self.refilling.fail(now);
        }
        let Some(job) = self.refilling.job.take() else {
            return;
        };
        self.refilling.failures = 0;
        self.refilling.due = now;
        let line = format!(
            "shard {}: the other replicas have sent what they have of the rows that were lost to damage",
            shards.first() + job.at as u16
        );
        shards.logger.warn(&line);
    }
}

/// Returns the members, and their shards, that may have rows of the local shard with index `at`. Returns `None` if
/// there are none, if one of them is not up, or if this node is not serving.
pub(super) fn sources(
    shards: &Shards,
    members: &Membership,
    at: usize,
) -> Option<VecDeque<(NodeId, u16)>> {
    members.may_serve(false).ok()?;
    let (ours, of) = (shards.first() + at as u16, shards.owners.shards());
    let nodes = members.peers.roster.nodes();
    let mut sources = VecDeque::new();
    for node in nodes.filter(|node| *node != members.config.me) {
        if members.shared_slices(node).is_empty() {
            continue;
        }
        if members.peers.state(node) != PeerState::Up {
            return None;
        }
        let theirs = overlapping(ours, of, members.peers.shards(node));
        sources.extend(theirs.map(|shard| (node, shard)));
    }
    (!sources.is_empty()).then_some(sources)
}
