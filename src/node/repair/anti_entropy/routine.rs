//! The routine pass, which compares only the rows that may have changed, and from which purging learns that the other
//! replicas have this core's tombstones.
//!
//! A job asks for the timeline of the peer's shard before its first page, which shows whether their agreement still
//! holds. It asks again after its last page, for the position at which the new agreement holds.

use std::rc::Rc;
use std::time::Duration;

use super::plan::{epoch_id, peer_shard, plan_jobs};
use super::repair_filter;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::timeline::{Position, Timeline};
use crate::base::time::{Instant, millis};
use crate::base::version::Version;
use crate::cluster::anti_entropy::{AntiEntropy, Event, Job, Step};
use crate::cluster::purge::Pass;
use crate::node::core::ClusterState;
use crate::node::peer::link::peers::Peers;
use crate::node::repair::RepairParts;
use crate::node::shards::Shards;
use crate::node::shared::counters::Metric;
use crate::node::shared::repair_status::PassProblem;
use crate::store::ScanBuffers;
use crate::wire::anti_entropy::RepairFilter;

/// A pass aims to take one interval at most. It counts as slow once it is late by the interval divided by this number.
const OVERRUN_DIVISOR: u32 = 10;

/// The routine passes of one core.
pub(super) struct RoutinePass {
    pub schedule: AntiEntropy,
    pub buffers: Rc<ScanBuffers>,
    /// The comparison of the current job. It is `None` if the job compares all rows and leads to no agreement.
    comparison: Option<Comparison>,
    /// What the current pass will prove about tombstones if it completes, or `None` if it cannot prove anything.
    pass: Option<Pass>,
    /// A complete pass that has not been reported to core 0 yet.
    pub completed: Option<Pass>,
    /// When the last complete pass ended.
    pub ended_ms: Option<u64>,
    /// When the current pass began, or `None` between passes.
    began: Option<Instant>,
    /// Why the current pass will not count for purging.
    failure: Option<PassProblem>,
    last_problem: Option<PassProblem>,
}

/// A job that leads to an agreement.
struct Comparison {
    job: Job,
    /// Rows with an earlier timestamp are neither compared nor sent.
    since: u64,
    /// The pages so far have left out no row between `since` and this timestamp.
    below: u64,
    /// The position of the peer's shard before the first page.
    position: Position,
    /// True if the peer has been asked about rows since it was at `position`.
    has_rows: bool,
}

impl RoutinePass {
    pub(super) fn new(schedule: AntiEntropy) -> RoutinePass {
        RoutinePass {
            schedule,
            buffers: Rc::default(),
            comparison: None,
            pass: None,
            completed: None,
            ended_ms: None,
            began: None,
            failure: None,
            last_problem: Some(PassProblem::NoneEnded),
        }
    }

    /// Handles an event, and returns what to do next. That is never [`Step::Plan`].
    pub(super) fn on(&mut self, core: &RepairParts<'_>, event: Event) -> Step {
        let RepairParts { shards, cluster, .. } = core;
        let now = shards.rt.now();
        match (&event, &mut self.comparison) {
            // The job has had no rows to compare, or `on_last_timeline` would have ended its comparison.
            (Event::Done { upto: None }, Some(comparison)) => comparison.record(shards, &cluster.peers),
            // Rows have been skipped, so the agreement cannot grow beyond what it was.
            (Event::Unreadable { .. }, Some(comparison)) => comparison.below = comparison.below.min(comparison.since),
            _ => {}
        }
        if matches!(event, Event::Unreadable { .. }) {
            self.failure = Some(PassProblem::Unreadable);
        }
        let mut step = self.schedule.on(now, event);
        if step == Step::Plan {
            let planned = self.begin_pass(core);
            step = self.schedule.on(now, planned);
        }
        match step {
            Step::Ended { whole: is_complete } => self.end_pass(shards, cluster, is_complete),
            Step::Page { after: None, .. } => self.comparison = None,
            Step::Page { .. } | Step::Idle | Step::Plan => {}
        }
        if matches!(step, Step::Page { .. }) && self.schedule.pace().needs_estimate(now) {
            let bytes = self.remaining_bytes(core);
            let time_left = self.schedule.interval().saturating_sub(self.running_for(now).unwrap_or_default());
            self.schedule.pace_mut().set_estimate(now, bytes, time_left);
        }
        step
    }

    /// Begins a pass, and returns the event with its jobs.
    fn begin_pass(&mut self, RepairParts { repair, shards, cluster, .. }: &RepairParts<'_>) -> Event {
        let (jobs, is_complete) = plan_jobs(shards, cluster);
        // After a change of `-peers`, this node may hold rows for other members that no comparison covers. The pass
        // then proves nothing about tombstones.
        let is_rebalancing = repair.hints.iter().any(|handoff| handoff.has_unshared_dirty_slices(&cluster.members));
        let pass = match pass_from_now(shards, cluster) {
            Ok(_) if is_rebalancing => Err(PassProblem::RowsMoving),
            // Members that are down cannot confirm the clock.
            Ok(_) | Err(PassProblem::Clock) if !is_complete => Err(PassProblem::MemberMissing),
            pass => pass,
        };
        self.pass = pass.ok();
        self.failure = pass.err();
        self.began = Some(shards.rt.now());
        if jobs.is_empty() && is_complete {
            // This core shares no keys with other members, so it has nothing to send.
            self.completed = self.pass.take().or(self.completed);
            self.ended_ms = Some(shards.wall_ms);
        }
        Event::Planned { jobs, whole: is_complete }
    }

    /// Estimates the bytes of tables that the current pass has yet to scan.
    fn remaining_bytes(&self, core: &RepairParts<'_>) -> u64 {
        let mut bytes = 0;
        for (job, after) in self.schedule.open_jobs() {
            let Some(store) = core.shards.store_at(job.at) else {
                continue;
            };
            let since = if after.is_some() {
                self.since()
            } else {
                let peer = peer_shard(&core.cluster.peers, job);
                compared_since(core, store.repair_state().expected_since(epoch_id(core.cluster), &peer))
            };
            bytes += store.table_bytes_after(after, since);
        }
        bytes
    }

    /// Returns how long the current pass has taken, or `None` between passes.
    pub(super) fn running_for(&self, now: Instant) -> Option<Duration> {
        self.began.map(|began| now.since(began))
    }

    /// Returns how the current pass delays purging, or else how the last one did.
    pub(super) fn problem(&self, now: Instant) -> Option<PassProblem> {
        self.current_problem(now).or(self.last_problem)
    }

    fn current_problem(&self, now: Instant) -> Option<PassProblem> {
        let interval = self.schedule.interval();
        let overrun = self.running_for(now)?.saturating_sub(interval);
        self.failure.or((overrun > interval / OVERRUN_DIVISOR).then_some(PassProblem::Slow))
    }

    /// Begins `job` with the timeline that the peer has reported.
    pub(super) fn on_first_timeline(&mut self, core: &RepairParts<'_>, job: Job, timeline: &Timeline) {
        debug_assert!(self.comparison.is_none(), "the first page of a job ends the comparison before it");
        let (Some(store), Some(position)) = (core.shards.store_at(job.at), timeline.latest()) else {
            return;
        };
        let peer = peer_shard(&core.cluster.peers, job);
        let agreed = store.repair_state_mut().begin_comparison(epoch_id(core.cluster), &peer, timeline);
        let since = compared_since(core, agreed);
        let comparison = Comparison { job, since, below: repair_filter(core).recent_from, position, has_rows: false };
        if bugs::is_active(Bug::AgreedBeforeCompared) {
            comparison.record(core.shards, &core.cluster.peers);
        }
        self.comparison = Some(comparison);
    }

    /// Returns the timestamp from which the current job compares rows.
    pub(super) fn since(&self) -> u64 {
        self.comparison.as_ref().map_or(0, |comparison| comparison.since)
    }

    /// Accounts for the filter of a page, and adapts it to the current job.
    pub(super) fn on_filter(&mut self, filter: &mut RepairFilter, purges_by_age: bool) {
        let Some(comparison) = &mut self.comparison else {
            return;
        };
        if purges_by_age {
            // The filter then leaves out old tombstones that the peer may never have had, so the job proves nothing.
            comparison.below = 0;
        } else {
            // Recent rows are left out too. Their limit falls if the wall clock goes back, and the agreement may cover
            // only what every page has compared.
            comparison.below = comparison.below.min(filter.recent_from);
        }
        if comparison.since > 0 {
            // An old tombstone is usually sent only if the peer lists an older row of its key. But the peer lists no
            // row below `since`, so every tombstone that the job reads must be sent unless the peer has it.
            filter.tombstones_from = filter.tombstones_from.min(comparison.since);
        }
    }

    /// Notes that the peer has been asked about the rows of a page.
    pub(super) fn on_compare_sent(&mut self) {
        if let Some(comparison) = &mut self.comparison {
            comparison.has_rows = true;
        }
    }

    /// True if the current job cannot end without the peer's latest position.
    pub(super) fn needs_position(&self) -> bool {
        self.comparison.as_ref().is_some_and(|comparison| comparison.has_rows)
    }

    /// Ends the comparison with the timeline that the peer has reported after the last page. If its shard is in another
    /// run by now, it may have lost the rows of earlier pages.
    pub(super) fn on_last_timeline(&mut self, shards: &Shards, peers: &Peers, timeline: &Timeline) {
        if let Some(comparison) = self.comparison.take()
            && let Some(position) = timeline.latest()
            && position.run == comparison.position.run
        {
            Comparison { position, ..comparison }.record(shards, peers);
        }
    }

    /// Lowers what the pass proves if the wall clock has gone back. It disqualifies the pass if the epoch has changed
    /// or the clock is no longer confirmed.
    pub(super) fn check_pass(&mut self, shards: &Shards, cluster: &ClusterState) {
        let Some(pass) = &mut self.pass else {
            return;
        };
        match pass_from_now(shards, cluster) {
            Ok(now) if pass.epoch == now.epoch => pass.sent_ms = pass.sent_ms.min(now.sent_ms),
            now => {
                self.pass = None;
                self.failure = Some(now.err().unwrap_or(PassProblem::RowsMoving));
            }
        }
    }

    /// Counts a finished pass and, if it was complete, keeps it for the report to core 0.
    fn end_pass(&mut self, shards: &Shards, cluster: &ClusterState, is_complete: bool) {
        self.check_pass(shards, cluster);
        if self.pass.is_some() && !is_complete {
            self.failure.get_or_insert(PassProblem::RequestsFailed);
        }
        self.last_problem = self.current_problem(shards.rt.now());
        self.began = None;
        let counts = is_complete || bugs::is_active(Bug::PartialPassCounts);
        if let Some(pass) = self.pass.take().filter(|_| counts) {
            self.completed = Some(pass);
        }
        if is_complete {
            self.ended_ms = Some(shards.wall_ms);
        }
        let metric = if is_complete { Metric::RepairPasses } else { Metric::RepairPassesIncomplete };
        shards.counters.count(metric);
    }
}

impl Comparison {
    /// Records the agreement. It is stored at once only if repeating the job would take work.
    fn record(&self, shards: &Shards, peers: &Peers) {
        if let Some(store) = shards.store_at(self.job.at) {
            store.repair_state_mut().end_comparison(peer_shard(peers, self.job), self.below, self.position);
            if self.has_rows {
                store.save_repair_state();
            }
        }
    }
}

/// Returns the timestamp from which rows are compared with a peer that has those below `agreed`.
fn compared_since(core: &RepairParts<'_>, agreed: u64) -> u64 {
    let purge_state = core.cluster.purging.state();
    // Where tombstones may have been purged, a missing deletion shows only in the older row that it has left.
    let purged = Version::at_ms(purge_state.stored.purged_ms).hlc;
    let needs_all_rows = purge_state.is_by_age() || agreed < purged;
    if needs_all_rows { 0 } else { agreed }
}

/// Returns what a complete pass would prove if it began now. It proves nothing during a membership change, or while the
/// clock, which determines the age of rows, is not confirmed.
fn pass_from_now(shards: &Shards, cluster: &ClusterState) -> Result<Pass, PassProblem> {
    if cluster.members.placement.next.is_some() {
        return Err(PassProblem::RowsMoving);
    }
    if !cluster.peers.clocks.is_confirmed() {
        return Err(PassProblem::Clock);
    }
    let settle_ms = millis(cluster.members.config.settle_time());
    Ok(Pass {
        epoch: cluster.members.placement.number,
        began: shards.rt.now(),
        sent_ms: shards.shared.trusted_ms(&shards.rt).saturating_sub(settle_ms),
    })
}
