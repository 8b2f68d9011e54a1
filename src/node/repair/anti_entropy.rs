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
//! The `routine` and the `full` pass have a schedule each, and take turns page by page. A routine pass thus begins only
//! while no old row is in flight, on which purging relies.
//!
//! Local key ranges that are lost to corruption are skipped, and the pass continues after them; `repair::range_repair`
//! repairs them. If the other member cannot read its rows, it is sent nothing, because it may have had newer ones (see
//! `cluster::read`).

mod full;
mod plan;
mod routine;
mod send;

use std::rc::Rc;
use std::time::Duration;

use self::full::FullPass;
pub(crate) use self::plan::overlapping_shards;
use self::routine::RoutinePass;
use super::ReplicaRepair;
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
use crate::cluster::anti_entropy::{AntiEntropy, Event, FIRST_AFTER, Job, Step};
use crate::cluster::purge::Pass;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;
use crate::node::shared::counters::Metric;
use crate::node::shared::mesh::ShardFilter;
use crate::node::shared::repair_status::RepairStatus;
use crate::rt::Rt;
use crate::wire::anti_entropy::{Compare, KeyVersion, RangeDigest, RepairFilter};
use crate::wire::hello::PROTOCOL_VERSION_TIMELINE;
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
    routine: RoutinePass,
    full: FullPass,
    /// The pass to which `in_flight` belongs.
    active: PassKind,
    in_flight: InFlight,
    /// The number of the latest request. Responses to earlier requests are ignored.
    request_id: u64,
    /// The number of rows that were sent since a pass last ended.
    sent: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PassKind {
    Routine,
    Full,
}

/// The step that is in progress for the current page.
enum InFlight {
    Nothing,
    /// The peer's timeline has been requested before the first page of a job.
    FirstTimeline {
        job: Job,
        sent_at: Instant,
    },
    /// The peer's timeline has been requested after the last page of a job.
    LastTimeline {
        sent_at: Instant,
    },
    /// The local page is being read.
    Reading {
        job: Job,
        range: Box<ScanRange>,
    },
    /// The checksum of the page has been sent, and awaits the peer's response.
    Comparing {
        page: ComparedPage,
        sent_at: Instant,
    },
    /// The values of the rows that the peer lacks are being read from blob files.
    ReadingBlobs {
        job: Job,
    },
    /// The rows that the peer lacks have been sent. `upto` is the key after which the pass continues.
    Writing {
        rows: u64,
        upto: Option<Box<[u8]>>,
        sent_at: Instant,
    },
}

impl InFlight {
    /// Returns when the outstanding request to the peer was sent, or `None` if there is none.
    fn request_sent_at(&self) -> Option<Instant> {
        match self {
            InFlight::FirstTimeline { sent_at, .. }
            | InFlight::LastTimeline { sent_at }
            | InFlight::Comparing { sent_at, .. }
            | InFlight::Writing { sent_at, .. } => Some(*sent_at),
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
    pub(crate) fn new(rt: &Rt, interval: Duration, full_interval: Option<Duration>) -> AntiEntropyDriver {
        // The first pass is delayed at random. Otherwise all cores of all members would begin at once after a start of
        // the whole cluster.
        let jitter = interval.min(FIRST_AFTER) / 4 * (rt.entropy() % 256) as u32 / 256;
        let start = rt.now() + jitter;
        AntiEntropyDriver {
            routine: RoutinePass::new(AntiEntropy::new(start, interval)),
            full: FullPass::new(start, interval, full_interval),
            active: PassKind::Routine,
            in_flight: InFlight::Nothing,
            request_id: 0,
            sent: 0,
        }
    }

    /// Takes the latest complete pass that has not been reported yet.
    pub(super) fn take_pass(&mut self) -> Option<Pass> {
        self.routine.completed.take()
    }

    pub(super) fn status(&self, shards: &Shards) -> Option<RepairStatus> {
        self.full.status(shards, self.routine.ended_ms)
    }

    /// Returns when [`ReplicaRepair::poll_anti_entropy`] is next due.
    pub(crate) fn due(&self) -> Instant {
        let overdue = self.in_flight.request_sent_at().map(|sent_at| sent_at + REQUEST_TIMEOUT);
        // Neither pass is due while one has a page in flight.
        let both = self.routine.schedule.due().zip(self.full.schedule.due());
        let due = overdue.or(both.map(|(routine, full)| routine.min(full)));
        due.unwrap_or(Instant(u64::MAX))
    }
}

impl ReplicaRepair {
    /// Advances anti-entropy if a timer is due or a request has timed out.
    pub(crate) fn poll_anti_entropy(&mut self, shards: &Shards, members: &mut Membership, now: Instant) {
        let Some(driver) = self.anti_entropy.as_mut().filter(|driver| driver.due() <= now) else {
            return;
        };
        if driver.in_flight.request_sent_at().is_some() {
            return self.drive_anti_entropy(shards, members, Event::Failed);
        }
        let is_full_first = driver.full.schedule.due() < driver.routine.schedule.due();
        driver.active = if is_full_first { PassKind::Full } else { PassKind::Routine };
        self.drive_anti_entropy(shards, members, Event::Tick);
    }

    /// Begins a full pass of this core's shards. Returns false if anti-entropy is disabled.
    pub(crate) fn begin_full_pass(&mut self, shards: &Shards) -> bool {
        if let Some(driver) = &mut self.anti_entropy {
            driver.full.request(shards);
        }
        self.anti_entropy.is_some()
    }

    /// Passes an event to the active pass, and executes the step that it returns.
    fn drive_anti_entropy(&mut self, shards: &Shards, members: &mut Membership, event: Event) {
        let sent_at = shards.rt.now();
        let Some(driver) = &mut self.anti_entropy else {
            return;
        };
        driver.in_flight = InFlight::Nothing;
        if let Event::Done { upto: None } = event
            && let Some(job) = driver.active_routine().and_then(|routine| routine.job_that_needs_position())
        {
            return self.request_timeline(shards, members, job, InFlight::LastTimeline { sent_at });
        }
        let step = match driver.active {
            PassKind::Routine => driver.routine.on(shards, members, &self.hints, event),
            PassKind::Full => driver.full.on(shards, members, event),
        };
        match step {
            Step::Idle | Step::Plan => {}
            Step::Ended { .. } => driver.log_sent_rows(shards),
            Step::Page { job, after } => {
                let has_timeline = members.peers.has_protocol_version(job.node, PROTOCOL_VERSION_TIMELINE);
                if driver.active == PassKind::Routine && after.is_none() && has_timeline {
                    self.request_timeline(shards, members, job, InFlight::FirstTimeline { job, sent_at });
                } else {
                    self.read_page(shards, members, job, after);
                }
            }
        }
    }

    /// Reads the next local page of `job` in a background task.
    fn read_page(&mut self, shards: &Shards, members: &mut Membership, job: Job, after: Option<Box<[u8]>>) {
        let Some(store) = shards.store_at(job.at).map(Rc::clone) else {
            return self.drive_anti_entropy(shards, members, Event::Unreadable { upto: None });
        };
        let Some(driver) = &mut self.anti_entropy else {
            return;
        };
        let range = Box::new(ScanRange {
            after,
            with_tombstones: true,
            is_background: true,
            since: driver.active_routine().map_or(0, |routine| routine.since()),
            slices: Some(Box::new(members.shared_slices(job.node))),
            ..ScanRange::default()
        });
        let scanned = range.clone();
        let rows_max = members.config.comparing.rows;
        driver.in_flight = InFlight::Reading { job, range };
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
        let mut filter = repair_filter(shards, members, self.purging.state().limit_ms);
        if let Some(routine) = driver.active_routine() {
            routine.check_pass(shards, members);
            routine.on_filter(&mut filter, self.purging.state().is_by_age());
        }
        let theirs = peer_shard_filter(members, job);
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
        let compare = Compare {
            shard: job.shard,
            of: shards.owners.shards(),
            part: shards.first() + job.at as u16,
            window: filter,
            sum,
            after: range.after.as_deref(),
            to: last.key,
            slices,
        };
        let message = Message::Compare { compare, since: range.since };
        if !driver.send_request(members, job.node, Some(shards.partitioner().hash(last.key)), &message) {
            return self.drive_anti_entropy(shards, members, Event::Failed);
        }
        if let Some(routine) = driver.active_routine() {
            routine.on_compare_sent();
        }
        let page = ComparedPage { job, rows, after: range.after, resume, filter };
        let sent_at = shards.rt.now();
        driver.in_flight = InFlight::Comparing { page, sent_at };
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
            (InFlight::FirstTimeline { job, .. }, PeerResponse::Timeline(timeline)) => {
                return self.on_first_timeline(shards, members, job, &timeline);
            }
            (InFlight::LastTimeline { .. }, PeerResponse::Timeline(timeline)) => {
                driver.routine.on_last_timeline(shards, members, &timeline);
                Event::Done { upto: None }
            }
            (InFlight::Comparing { page, .. }, PeerResponse::Same) => Event::Done { upto: page.resume },
            (InFlight::Comparing { page, .. }, PeerResponse::Refused(RefusalReason::Unreadable)) => {
                Event::Unreadable { upto: page.resume }
            }
            (_, PeerResponse::Refused(RefusalReason::Busy)) if driver.retry_when_less_busy(shards.rt.now()) => {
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
    /// Returns the routine pass, if the current page belongs to it.
    fn active_routine(&mut self) -> Option<&mut RoutinePass> {
        (self.active == PassKind::Routine).then_some(&mut self.routine)
    }

    /// Schedules a retry of the current page. Returns false if the page has failed instead.
    fn retry_when_less_busy(&mut self, now: Instant) -> bool {
        match self.active {
            PassKind::Routine => self.routine.schedule.retry_when_less_busy(now),
            PassKind::Full => self.full.schedule.retry_when_less_busy(now),
        }
    }

    fn log_sent_rows(&mut self, shards: &Shards) {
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
        hash: Option<PlacementHash>,
        message: &Message<'_>,
    ) -> bool {
        self.request_id += 1;
        let request = RequestKind::AntiEntropy.tag(self.request_id);
        let sent = members.peers.send(node, hash, request, message);
        sent.is_ok()
    }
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
fn peer_shard_filter(members: &Membership, job: Job) -> ShardFilter {
    ShardFilter { shard_count: members.peers.shards(job.node).max(1), shard: job.shard }
}
