//! Drives anti-entropy, which compares this core's shards with those of the other replicas and sends the rows they
//! lack.
//!
//! For each page that the state machine (`cluster::anti_entropy`) asks for, the core scans its shard and sends the peer
//! a checksum of the page. The peer responds that the range is equal, or with its key hashes and versions. In the
//! second case the core writes the rows that the peer lacks.
//!
//! Each core compares one page at a time, which bounds the memory used. The rows of the page are kept until the
//! response arrives, because they may have to be sent. The scan reads no blob file, so the values that are stored there
//! are read only for the rows that the peer lacks.
//!
//! Invariant: while the state machine waits for the result of a page, `AntiEntropyDriver::in_flight` is not `Nothing`.
//! Code that takes the value out of that field must notify the state machine.
//!
//! A pass that has compared everything is reported to `peer::purging`, which decides from such passes when tombstones
//! may be purged.
//!
//! Local key ranges that are lost to corruption are skipped, and the pass continues after them; `repair::range_repair`
//! repairs them. If the other member cannot read its rows, it is sent nothing, because it may have had newer ones (see
//! `cluster::read`).

mod send;

use std::rc::Rc;
use std::time::Duration;

use super::ReplicaRepair;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::{
    ANTI_ENTROPY_PAGE_BYTES_MAX, ANTI_ENTROPY_PAGE_ROWS, CLOCK_SKEW_MAX, FRAME_BODY_BYTES_MAX, KEY_BYTES_MAX,
    ROW_VALUE_BYTES_MAX,
};
use crate::base::member::NodeId;
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::scan::{Page, ScanRange};
use crate::base::time::{Instant, millis};
use crate::base::version::Version;
use crate::cluster::PeerState;
use crate::cluster::anti_entropy::{AntiEntropy, Event, FIRST_AFTER, Job, Step};
use crate::cluster::purge::Pass;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;
use crate::node::shared::counters::Metric;
use crate::node::shared::mesh::ShardFilter;
use crate::rt::Rt;
use crate::wire::anti_entropy::{Compare, KeyVersion, RangeDigest, RepairFilter};
use crate::wire::protocol::{Message, RefusalReason};

/// A request fails if it has no response within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

// Any page fits into a frame, because a page ends with the row that reaches its byte limit.
const _: () = assert!(
    ANTI_ENTROPY_PAGE_BYTES_MAX + ROW_VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * ANTI_ENTROPY_PAGE_ROWS
        <= FRAME_BODY_BYTES_MAX
);

/// The anti-entropy state of one core.
pub(crate) struct AntiEntropyDriver {
    state: AntiEntropy,
    in_flight: InFlight,
    /// The number of the latest request. Responses to earlier requests are ignored.
    request_id: u64,
    /// The number of rows that were sent in this pass.
    sent: u64,
    /// What the current pass will prove about tombstones if it completes, or `None` if it cannot prove anything.
    pass: Option<Pass>,
    /// A complete pass that has not been reported to core 0 yet.
    completed: Option<Pass>,
}

/// The step that is in progress for the current page.
enum InFlight {
    Nothing,
    /// The local page is being read.
    Reading {
        job: Job,
        range: Box<ScanRange>,
    },
    /// The checksum of the page has been sent, and awaits the peer's response.
    Comparing {
        page: ComparedPage,
        since: Instant,
    },
    /// The values of the rows that the peer lacks are being read from blob files.
    ReadingBlobs {
        job: Job,
    },
    /// The rows that the peer lacks have been sent. `upto` is the key after which the pass continues.
    Writing {
        rows: u64,
        upto: Option<Box<[u8]>>,
        since: Instant,
    },
}

impl InFlight {
    /// Returns when the outstanding request to the peer was sent, or `None` if there is none.
    fn request_sent_at(&self) -> Option<Instant> {
        match self {
            InFlight::Comparing { since, .. } | InFlight::Writing { since, .. } => Some(*since),
            InFlight::Nothing | InFlight::Reading { .. } | InFlight::ReadingBlobs { .. } => None,
        }
    }
}

/// A page of local rows that is being compared.
struct ComparedPage {
    job: Job,
    /// The rows of the page that are old enough to compare and belong to the peer's shard, in key order.
    rows: Rows,
    /// The last key of the previous page.
    after: Option<Box<[u8]>>,
    /// The key after which the next page begins.
    resume: Option<Box<[u8]>>,
    /// The filter that selected the rows for the checksum.
    filter: RepairFilter,
}

impl AntiEntropyDriver {
    pub(crate) fn new(rt: &Rt, interval: Duration) -> AntiEntropyDriver {
        // The first pass is delayed at random. Otherwise all cores of all members would begin at once after a start of
        // the whole cluster.
        let jitter = interval.min(FIRST_AFTER) / 4 * (rt.entropy() % 256) as u32 / 256;
        AntiEntropyDriver {
            state: AntiEntropy::new(rt.now() + jitter, interval),
            in_flight: InFlight::Nothing,
            request_id: 0,
            sent: 0,
            pass: None,
            completed: None,
        }
    }

    /// Takes the latest complete pass that has not been reported yet.
    pub(super) fn take_pass(&mut self) -> Option<Pass> {
        self.completed.take()
    }

    /// Returns when [`ReplicaRepair::poll_anti_entropy`] is next due.
    pub(crate) fn due(&self) -> Instant {
        let overdue = self.in_flight.request_sent_at().map(|since| since + REQUEST_TIMEOUT);
        let due = overdue.or(self.state.due());
        due.unwrap_or(Instant(u64::MAX))
    }
}

impl ReplicaRepair {
    /// Advances anti-entropy if a timer is due or a request has timed out.
    pub(crate) fn poll_anti_entropy(&mut self, shards: &Shards, members: &mut Membership, now: Instant) {
        let due = self.anti_entropy.as_ref().filter(|driver| driver.due() <= now);
        let event = match due.map(|driver| driver.in_flight.request_sent_at()) {
            None => return,
            Some(None) => Event::Tick,
            Some(Some(_)) => Event::Failed,
        };
        self.drive_anti_entropy(shards, members, event);
    }

    /// Passes an event to the state machine, and executes the step that it returns.
    fn drive_anti_entropy(&mut self, shards: &Shards, members: &mut Membership, event: Event) {
        let now = shards.rt.now();
        let Some(driver) = &mut self.anti_entropy else {
            return;
        };
        driver.in_flight = InFlight::Nothing;
        let mut step = driver.state.on(now, event);
        if step == Step::Plan {
            let (jobs, is_complete) = plan_jobs(shards, members);
            // After a change of `-peers`, this node may hold rows for other members that no comparison covers. The pass
            // then proves nothing about tombstones.
            let is_rebalancing = self.hints.iter().any(|handoff| handoff.has_unshared_dirty_slices(members));
            driver.pass = pass_from_now(shards, members).filter(|_| is_complete && !is_rebalancing);
            if jobs.is_empty() {
                // This core shares no keys with other members, so it has nothing to send.
                driver.completed = driver.pass.take().or(driver.completed);
            }
            step = driver.state.on(now, Event::Planned { jobs, whole: is_complete });
        }
        match step {
            Step::Idle | Step::Plan => {}
            Step::Ended { whole: is_complete } => driver.end_pass(shards, members, is_complete),
            Step::Page { job, after } => self.read_page(shards, members, job, after),
        }
    }

    /// Reads the next local page of `job` in a background task.
    fn read_page(&mut self, shards: &Shards, members: &mut Membership, job: Job, after: Option<Box<[u8]>>) {
        let Some(store) = shards.store_at(job.at).map(Rc::clone) else {
            return self.drive_anti_entropy(shards, members, Event::Unreadable { upto: None });
        };
        let range = Box::new(ScanRange {
            after,
            with_tombstones: true,
            is_background: true,
            slices: Some(Box::new(members.shared_slices(job.node))),
            ..ScanRange::default()
        });
        let scanned = range.clone();
        let rows_max = members.config.comparing.rows;
        if let Some(driver) = &mut self.anti_entropy {
            driver.in_flight = InFlight::Reading { job, range };
        }
        let calls = Rc::clone(&self.calls);
        let logger = shards.logger.clone();
        shards.rt.spawn(async move {
            let page = store.scan_without_blobs(&scanned, rows_max, ANTI_ENTROPY_PAGE_BYTES_MAX).await;
            let page = page.map_err(|error| {
                logger.unreadable(&error);
                error.upto
            });
            calls.push(Box::new(move |repair, shards, members| repair.on_local_page(shards, members, page)));
        });
    }

    /// Handles a page of local rows by sending its checksum to the peer. An error holds the key up to which the rows
    /// are unreadable, if that is known.
    fn on_local_page(&mut self, shards: &Shards, members: &mut Membership, page: Result<Page, Option<Box<[u8]>>>) {
        let Some(driver) = &mut self.anti_entropy else {
            return;
        };
        let in_flight = std::mem::replace(&mut driver.in_flight, InFlight::Nothing);
        let InFlight::Reading { job, range } = in_flight else {
            return;
        };
        let Page { rows, resume, .. } = match page {
            Ok(page) => page,
            Err(upto) => {
                return self.drive_anti_entropy(shards, members, Event::Unreadable { upto });
            }
        };
        let filter = repair_filter(shards, members, self.purging.state().limit_ms);
        driver.check_pass(shards, members);
        let theirs = peer_shard_of(members, job);
        let mut sum = RangeDigest::default();
        let is_old_enough = |row: &Row<'_>| {
            let hash = shards.partitioner().hash(row.key);
            let old_enough = !filter.is_recent(row.entry.version) && theirs.contains(hash);
            if old_enough && filter.includes(&row.entry) {
                sum.add(KeyVersion::of(hash.whole_key(), row.entry.version));
            }
            old_enough
        };
        let rows: Rows = rows.iter().filter(is_old_enough).collect();
        let Some(last) = rows.last() else {
            return self.drive_anti_entropy(shards, members, Event::Done { upto: resume });
        };
        let Some(slices) = range.slices else {
            return self.drive_anti_entropy(shards, members, Event::Failed);
        };
        let message = Message::Compare(Compare {
            shard: job.shard,
            of: shards.owners.shards(),
            part: shards.first() + job.at as u16,
            window: filter,
            sum,
            after: range.after.as_deref(),
            to: last.key,
            slices,
        });
        if !driver.send_request(members, job.node, shards.partitioner().hash(last.key), &message) {
            return self.drive_anti_entropy(shards, members, Event::Failed);
        }
        let page = ComparedPage { job, rows, after: range.after, resume, filter };
        let since = shards.rt.now();
        driver.in_flight = InFlight::Comparing { page, since };
    }

    /// Handles a member's response to the request with the number `request_id`.
    pub(crate) fn on_anti_entropy_response(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        request_id: u64,
        response: PeerResponse,
    ) {
        let running = self.anti_entropy.as_mut();
        let Some(driver) =
            running.filter(|driver| driver.request_id == request_id && driver.in_flight.request_sent_at().is_some())
        else {
            // This response is late, and says nothing about what is in flight now.
            return;
        };
        let event = match (std::mem::replace(&mut driver.in_flight, InFlight::Nothing), response) {
            (InFlight::Comparing { page, .. }, PeerResponse::Same) => Event::Done { upto: page.resume },
            (InFlight::Comparing { page, .. }, PeerResponse::Refused(RefusalReason::Unreadable)) => {
                Event::Unreadable { upto: page.resume }
            }
            (_, PeerResponse::Refused(RefusalReason::Busy)) if driver.state.retry_when_less_busy(shards.rt.now()) => {
                return;
            }
            (InFlight::Comparing { page, .. }, PeerResponse::KeyVersions { key_versions, resume }) => {
                return self.send_missing_rows(shards, members, page, (key_versions, resume));
            }
            (InFlight::Writing { rows, upto, .. }, PeerResponse::Written) => {
                driver.sent += rows;
                shards.counters.add(Metric::RowsRepaired, rows);
                Event::Done { upto }
            }
            _ => Event::Failed,
        };
        self.drive_anti_entropy(shards, members, event);
    }
}

impl AntiEntropyDriver {
    /// Lowers what the pass proves if the wall clock has gone back. It disqualifies the pass if the epoch has changed
    /// or the clock is no longer confirmed.
    fn check_pass(&mut self, shards: &Shards, members: &Membership) {
        let both = self.pass.zip(pass_from_now(shards, members));
        let both = both.filter(|(pass, now)| pass.epoch == now.epoch);
        self.pass = both.map(|(pass, now)| Pass { sent_ms: pass.sent_ms.min(now.sent_ms), ..pass });
    }

    /// Counts a finished pass and, if it was complete, keeps it for the report to core 0.
    fn end_pass(&mut self, shards: &Shards, members: &Membership, is_complete: bool) {
        self.check_pass(shards, members);
        let counts = is_complete || bugs::is_active(Bug::PartialPassCounts);
        if let Some(pass) = self.pass.take().filter(|_| counts) {
            self.completed = Some(pass);
        }
        let metric = if is_complete { Metric::RepairPasses } else { Metric::RepairPassesIncomplete };
        shards.counters.count(metric);
        let sent = std::mem::take(&mut self.sent);
        if sent > 0 {
            let line = format!("repair: {sent} rows that other replicas lacked were sent to them");
            shards.logger.warn(&line);
        }
    }

    /// Sends a request to the other member. Returns false if it could not be sent.
    fn send_request(
        &mut self,
        members: &mut Membership,
        node: NodeId,
        hash: PlacementHash,
        message: &Message<'_>,
    ) -> bool {
        self.request_id += 1;
        let request = RequestKind::AntiEntropy.tag(self.request_id);
        let sent = members.peers.send(node, Some(hash), request, message);
        sent.is_ok()
    }
}

/// Plans a pass: pairs this core's shards with the overlapping shards of each other replica that is up, beginning with
/// the member after this one. Also returns whether all replicas are up.
fn plan_jobs(shards: &Shards, members: &Membership) -> (Vec<Job>, bool) {
    // A node that does not serve may hold the data of another member. In a joint epoch, joining members would be sent
    // every row twice.
    if members.may_serve(false).is_err() || members.placement.next.is_some() {
        return (Vec::new(), false);
    }
    let me = members.config.me;
    let shard_count = shards.owners.shards();
    let nodes = members.peers.member_table.names().len() as u16;
    let others = (me.0 + 1..nodes).chain(0..me.0).map(NodeId);
    let (others, unavailable): (Vec<NodeId>, Vec<NodeId>) = others
        .filter(|node| !members.shared_slices(*node).is_empty())
        .partition(|node| members.peers.state(*node) == PeerState::Up);
    let mut jobs = Vec::new();
    for (at, ours) in shards.owners.shards_of(shards.rt.core()).enumerate() {
        for node in &others {
            let theirs = overlapping_shards(ours, shard_count, members.peers.shards(*node));
            jobs.extend(theirs.map(|shard| Job { at, node: *node, shard }));
        }
    }
    (jobs, unavailable.is_empty())
}

/// Returns what a complete pass would prove if it began now. It proves nothing during a membership change, or while the
/// clock, which determines the age of rows, is not confirmed.
fn pass_from_now(shards: &Shards, members: &Membership) -> Option<Pass> {
    let is_stable = members.placement.next.is_none();
    let settle_ms = millis(members.config.settle_time());
    (is_stable && members.peers.clocks.is_confirmed()).then(|| Pass {
        epoch: members.placement.number,
        began: shards.rt.now(),
        sent_ms: shards.wall_ms.saturating_sub(settle_ms),
    })
}

/// Returns the filter for the rows to compare. It excludes rows so recent that they may still be in flight, and
/// tombstones that may be purged. Any other tombstone is sent even to a replica that has no row for its key, because an
/// old value may still reach that replica.
fn repair_filter(shards: &Shards, members: &Membership, purge_limit_ms: u64) -> RepairFilter {
    let before = |span| Version::at_ms(shards.wall_ms.saturating_sub(millis(span))).hlc;
    let replicated = Version::at_ms(purge_limit_ms).hlc;
    RepairFilter {
        young_from: before(members.config.comparing.age_min),
        young_to: Version::at_ms(shards.wall_ms + millis(CLOCK_SKEW_MAX)).hlc,
        graves_from: before(members.config.gc_grace).min(replicated),
    }
}

/// Returns the part of the hash range that the other member's shard in `job` holds.
fn peer_shard_of(members: &Membership, job: Job) -> ShardFilter {
    ShardFilter { shard_count: members.peers.shards(job.node).max(1), shard: job.shard }
}

/// Returns the shards of another member that share keys with the local shard `ours`. This node has `shard_count`
/// shards, and the other member has `theirs`. Both divide the same range of hashes evenly.
pub(crate) fn overlapping_shards(ours: u16, shard_count: u16, theirs: u16) -> std::ops::Range<u16> {
    let ours = u32::from(ours);
    let shard_count = u32::from(shard_count);
    let theirs = u32::from(theirs);
    let first = ours * theirs / shard_count;
    let end = ((ours + 1) * theirs).div_ceil(shard_count);
    first as u16..end as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hash::partitioner::Partitioner;

    #[test]
    fn every_key_is_in_one_pair_of_overlapping_shards() {
        let mut rng = fastrand::Rng::with_seed(4);
        for _ in 0..2_000 {
            let shard_count = rng.u16(1..20);
            let theirs = rng.u16(1..20);
            let hash = Partitioner::UNGROUPED.hash(&rng.u64(..).to_le_bytes());
            let pairs = (0..shard_count)
                .flat_map(|ours| overlapping_shards(ours, shard_count, theirs).map(move |shard| (ours, shard)));
            let pair = (hash.shard(shard_count), hash.shard(theirs));
            let holding = pairs.filter(|found| *found == pair).count();
            assert_eq!(holding, 1, "{shard_count} {theirs} {pair:?}");
        }
        assert_eq!(overlapping_shards(1, 4, 4), 1..2);
        assert_eq!(overlapping_shards(0, 2, 3), 0..2);
    }
}
