//! Repairs the gaps in this core's shards, which are key ranges lost to corrupt blocks, with rows from the other
//! replicas.
//!
//! For each gap, it scans the range page by page on every shard of every other member that may hold such keys, and
//! writes the rows to the local log. When all of them have sent their rows, it closes the gap.
//!
//! *All* replicas must have sent their rows, because each may hold rows that no other has. Until then, reads of these
//! keys go to other replicas, as they did while the corrupt block was there. Rows that only the corrupt block held are
//! lost. A member that has a gap of its own sends the rows that it has left. This very repair may have revealed its
//! corruption, and each of the two then needs the other's rows. A bootstrapping member sends the rows that it has so
//! far, because it stays incomplete until the gap is closed.
//!
//! No progress is kept across a restart: the gap is in the manifest, and its repair starts again. Rows keep their
//! versions, so receiving a row twice changes nothing. If no other member replicates the keys, the gap remains.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::ReplicaRepair;
use super::anti_entropy::overlapping_shards;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::record::Row;
use crate::base::scan::Page;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::peer::membership::Membership;
use crate::node::shards::{OnCommit, Shards};
use crate::node::shared::counters::Metric;
use crate::node::shared::mailbox::ReplyTo;
use crate::store::format::edit::TableMeta;
use crate::wire::protocol::Message;
use crate::wire::protocol::scan::Scan;

/// How often a core checks its shards for gaps. A check costs only an allocation or two.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a failed repair is retried. It doubles with each failure, up to `RETRY_MAX`.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// A request for a page fails if it has no response within this time.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The repair of one core's gaps, one gap at a time.
pub(crate) struct RangeRepair {
    /// When the next check is due or, while a job is running, when its request times out.
    due: Instant,
    /// The number of failures since a gap was last closed.
    failures: u32,
    /// The number of the latest request. Responses to earlier requests are ignored.
    request_id: u64,
    job: Option<GapJob>,
    /// Failed jobs that wait for another attempt, with their progress.
    suspended: Vec<GapJob>,
}

/// The repair of one gap.
struct GapJob {
    /// The index of the gap's shard on this core.
    shard_index: usize,
    gap: TableMeta,
    /// The members, and their shards, that still have to send rows. The first entry is being scanned.
    sources: VecDeque<(NodeId, u16)>,
    /// The key after which the next page of the first source begins.
    after: Option<Box<[u8]>>,
}

impl RangeRepair {
    pub(crate) fn new(now: Instant) -> RangeRepair {
        RangeRepair { due: now + CHECK_INTERVAL, failures: 0, request_id: 0, job: None, suspended: Vec::new() }
    }

    /// Returns when [`ReplicaRepair::poll_range_repair`] is next due.
    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    /// Starts the repair of a gap, or resumes a failed one. `sources` lists all members and shards that must send rows.
    fn begin(&mut self, shard_index: usize, gap: TableMeta, sources: VecDeque<(NodeId, u16)>) {
        let mut suspended = self.suspended.iter();
        let known = suspended.position(|job| job.shard_index == shard_index && job.gap.id == gap.id);
        let known = known.map(|known| self.suspended.remove(known));
        // Resume only if the remaining sources are still the end of the list. If a member now has another number of
        // shards, all sources are scanned again.
        let can_resume = |job: &GapJob| {
            let sent = sources.len().checked_sub(job.sources.len());
            sent.is_some_and(|sent| sources.iter().skip(sent).eq(&job.sources))
        };
        self.job = known.filter(can_resume).or(Some(GapJob { shard_index, gap, sources, after: None }));
    }

    /// Discards all progress, so that every repair starts from the beginning.
    pub(super) fn reset(&mut self) {
        self.request_id += 1;
        self.job = None;
        self.suspended.clear();
    }

    /// True if a job is running, and waits for the result of the request with this number.
    fn awaits(&self, request_id: u64) -> bool {
        self.job.is_some() && self.request_id == request_id
    }

    /// Handles the result of closing a gap, and returns the job if it has succeeded. A result that arrives after a
    /// timeout or a reset is ignored, because it says nothing about the job that is running now.
    fn finish(&mut self, now: Instant, request_id: u64, closed: bool) -> Option<GapJob> {
        if !self.awaits(request_id) {
            return None;
        }
        if !closed {
            self.fail(now);
            return None;
        }
        self.failures = 0;
        self.due = now;
        self.job.take()
    }

    /// Suspends the current job after a failure, and schedules a retry with exponential backoff.
    fn fail(&mut self, now: Instant) {
        self.suspended.extend(self.job.take());
        let pause = RETRY_AFTER * (1 << self.failures.min(5));
        self.failures += 1;
        self.due = now + pause.min(RETRY_MAX);
    }
}

impl ReplicaRepair {
    /// Starts the repair of the next gap if that is due, or suspends a repair whose request has timed out.
    pub(crate) fn poll_range_repair(&mut self, shards: &Shards, members: &mut Membership, now: Instant) {
        if self.range_repair.due > now {
            return;
        }
        if self.range_repair.job.is_some() {
            return self.range_repair.fail(now);
        }
        self.range_repair.due = now + CHECK_INTERVAL;
        let gaps = shards.open().flat_map(|(shard_index, store)| {
            let gaps = store.gaps().into_iter();
            gaps.map(move |gap| (shard_index, gap))
        });
        let gaps: Vec<(usize, TableMeta)> = gaps.collect();
        // Choose another gap after each failure, so that a gap that cannot be repaired does not block the others.
        let rotation = self.range_repair.failures as usize;
        let Some((shard_index, gap)) = gaps.get(rotation % gaps.len().max(1)).cloned() else {
            return;
        };
        let Some(sources) = repair_sources(shards, members, shard_index) else {
            self.range_repair.due = now + RETRY_AFTER;
            return;
        };
        self.range_repair.begin(shard_index, gap, sources);
        self.request_gap_page(shards, members);
    }

    /// Requests the next page, or closes the gap if all sources have sent their rows.
    fn request_gap_page(&mut self, shards: &Shards, members: &mut Membership) {
        let now = shards.rt.now();
        let range_repair = &mut self.range_repair;
        let Some(job) = &range_repair.job else {
            return;
        };
        range_repair.due = now + PAGE_TIMEOUT;
        range_repair.request_id += 1;
        let Some((node, shard)) = job.sources.front() else {
            let Some(store) = shards.store_at(job.shard_index).map(Rc::clone) else {
                return range_repair.fail(now);
            };
            let id = job.gap.id;
            let calls = Rc::clone(&self.calls);
            let request_id = range_repair.request_id;
            return shards.rt.spawn(async move {
                let closed = store.close_gap(id).await.is_ok();
                calls.push(Box::new(move |repair, shards, _| repair.on_gap_closed(shards, request_id, closed)));
            });
        };
        let message = Message::Scan(Scan {
            shard: *shard,
            rows_max: Scan::SKIP_GAPS,
            from: Some(&job.gap.smallest),
            after: job.after.as_deref(),
            to: Some(&job.gap.largest),
            slices: Some(Box::new(members.shared_slices(*node))),
            options: None,
        });
        let request = RequestKind::RangeRepair.tag(range_repair.request_id);
        let sent = members.peers.send(*node, None, request, &message);
        if sent.is_err() {
            range_repair.fail(now);
        }
    }

    /// Handles a member's response to the request with the number `request_id`, and writes the rows that belong to the
    /// local shard.
    pub(crate) fn on_gap_page(
        &mut self,
        shards: &mut Shards,
        members: &mut Membership,
        request_id: u64,
        response: PeerResponse,
    ) {
        let now = shards.rt.now();
        let range_repair = &mut self.range_repair;
        let Some(job) = range_repair.job.as_mut().filter(|_| range_repair.request_id == request_id) else {
            return;
        };
        let PeerResponse::Page(Page { rows, resume, .. }) = response else {
            return range_repair.fail(now);
        };
        if resume.is_none() {
            job.sources.pop_front();
        }
        if bugs::is_active(Bug::GapClosedEarly) {
            job.sources.clear();
        }
        job.after = resume;
        let shard = shards.first() + job.shard_index as u16;
        let shard_count = shards.owners.shards();
        let ours = |row: &Row<'_>| shards.partitioner().hash(row.key).shard(shard_count) == shard;
        let rows: Vec<Row<'_>> = rows.iter().filter(ours).collect();
        if rows.is_empty() {
            return self.request_gap_page(shards, members);
        }
        let reply_to = ReplyTo::RangeRepair(request_id);
        match shards.append_to_log(shard, &rows, reply_to, OnCommit::Applied) {
            Ok(()) => shards.counters.add(Metric::RowsRefilled, rows.len() as u64),
            Err(_) => range_repair.fail(now),
        }
    }

    /// Handles the result of writing a fetched page. `done` says whether its rows are durable.
    pub(crate) fn on_gap_page_written(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        request_id: u64,
        done: bool,
    ) {
        if !self.range_repair.awaits(request_id) {
            return;
        }
        if done { self.request_gap_page(shards, members) } else { self.range_repair.fail(shards.rt.now()) }
    }

    /// Handles the result of closing a gap.
    fn on_gap_closed(&mut self, shards: &Shards, request_id: u64, closed: bool) {
        let Some(job) = self.range_repair.finish(shards.rt.now(), request_id, closed) else {
            return;
        };
        let line = format!(
            "shard {}: the other replicas have sent what they have of the rows that were lost to damage",
            shards.first() + job.shard_index as u16
        );
        shards.logger.warn(&line);
    }
}

/// Returns the members, and their shards, that may have rows of the local shard with index `shard_index`. Returns
/// `None` if there are none, if one of them is not up, or if this node is not serving.
pub(crate) fn repair_sources(
    shards: &Shards,
    members: &Membership,
    shard_index: usize,
) -> Option<VecDeque<(NodeId, u16)>> {
    members.may_serve(false).ok()?;
    let ours = shards.first() + shard_index as u16;
    let shard_count = shards.owners.shards();
    let nodes = members.peers.member_table.nodes();
    let mut sources = VecDeque::new();
    for node in nodes.filter(|node| *node != members.config.me) {
        if members.shared_slices(node).is_empty() {
            continue;
        }
        if members.peers.state(node) != PeerState::Up {
            return None;
        }
        let theirs = overlapping_shards(ours, shard_count, members.peers.shards(node));
        sources.extend(theirs.map(|shard| (node, shard)));
    }
    (!sources.is_empty()).then_some(sources)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::version::Version;

    const NOW: Instant = Instant(0);

    /// Starts a job for the gap `id` that only has to close the gap, and returns the number of that request.
    fn begin_closing(repair: &mut RangeRepair, id: u64) -> u64 {
        let gap = TableMeta {
            id,
            bytes: 0,
            smallest: b"a".to_vec(),
            largest: b"z".to_vec(),
            entries: 0,
            tombstones: 0,
            min_version: Version::ZERO,
            max_version: Version::ZERO,
            thins_ms: None,
        };
        repair.begin(0, gap, VecDeque::new());
        repair.request_id += 1;
        repair.request_id
    }

    #[test]
    fn a_late_result_of_closing_a_gap_leaves_the_running_repair_alone() {
        let interruptions: [fn(&mut RangeRepair); 2] = [RangeRepair::reset, |repair| repair.fail(NOW)];
        for interrupt in interruptions {
            for closed in [true, false] {
                let mut repair = RangeRepair::new(NOW);
                let late = begin_closing(&mut repair, 1);
                interrupt(&mut repair);
                let backoff = (repair.failures, repair.due);
                assert!(repair.finish(NOW, late, closed).is_none());
                let running = begin_closing(&mut repair, 2);
                assert!(repair.finish(NOW, late, closed).is_none());
                assert_eq!((repair.failures, repair.due), backoff);
                let finished = repair.finish(NOW, running, true);
                assert_eq!(finished.map(|job| job.gap.id), Some(2));
            }
        }
    }

    #[test]
    fn a_gap_that_cannot_be_closed_is_retried_later() {
        let mut repair = RangeRepair::new(NOW);
        let request_id = begin_closing(&mut repair, 1);
        assert!(repair.finish(NOW, request_id, false).is_none());
        assert_eq!((repair.suspended.len(), repair.due), (1, NOW + RETRY_AFTER));
    }
}
