//! The full pass, which compares all rows whatever is known to agree, and thereby verifies all blocks.
//!
//! Each shard stores its own progress. An attempt covers the shards whose pass is unfinished, and what it has to skip
//! is left for the next attempt.

use std::rc::Rc;
use std::time::Duration;

use super::plan::{epoch_id, peer_shard, plan_jobs};
use crate::base::time::{Instant, millis};
use crate::cluster::anti_entropy::{AntiEntropy, Event, Job, Step};
use crate::node::core::ClusterState;
use crate::node::peer::link::peers::Peers;
use crate::node::shards::Shards;
use crate::node::shared::repair_status::RepairStatus;
use crate::store::{ScanBuffers, Store};

const SHARD_CLOSED: &str = "a shard is damaged";

/// Why a full pass has not been completed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Incomplete {
    NotPlanned,
    NotCompared,
}

impl Incomplete {
    fn reason(self) -> &'static str {
        match self {
            Incomplete::NotPlanned => "a member is down, the members are changing, or this node does not serve",
            Incomplete::NotCompared => {
                "some rows were not compared, because of damage, a failed request or a membership change"
            }
        }
    }
}

/// The full passes of one core.
pub(super) struct FullPass {
    /// The schedule of the attempts.
    pub schedule: AntiEntropy,
    pub buffers: Rc<ScanBuffers>,
    /// `REPAIR_FULL_INTERVAL`, or `None` if passes begin only on request.
    interval: Option<Duration>,
    /// The current job, until it skips rows. Its progress is not recorded beyond those.
    job: Option<Job>,
    /// The indexes of the shards that the current attempt covers.
    planned: Vec<usize>,
    /// True if the current attempt includes all replicas.
    is_plan_complete: bool,
    /// True if the current attempt is to be replaced as soon as it has no page in flight.
    must_restart: bool,
    /// Why the last attempt has left a pass unfinished.
    failure: Option<Incomplete>,
}

impl FullPass {
    pub(super) fn new(start: Instant, retry_interval: Duration, interval: Option<Duration>) -> FullPass {
        FullPass {
            schedule: AntiEntropy::new(start, retry_interval.min(interval.unwrap_or(Duration::MAX))),
            buffers: Rc::default(),
            interval,
            job: None,
            planned: Vec::new(),
            is_plan_complete: false,
            must_restart: false,
            failure: None,
        }
    }

    /// Begins a pass in all shards, in place of any that is unfinished.
    pub(super) fn request(&mut self, shards: &Shards) {
        for (_, store) in shards.open() {
            store.repair_state_mut().full_pass_mut().request(shards.wall_ms);
            store.save_repair_state();
        }
        self.failure = None;
        self.must_restart = self.schedule.due().is_none();
        if !self.must_restart {
            self.schedule.restart(shards.rt.now());
        }
    }

    /// Handles an event, and returns what to do next. That is never [`Step::Plan`].
    pub(super) fn on(&mut self, shards: &Shards, cluster: &ClusterState, event: Event) -> Step {
        let now = shards.rt.now();
        if std::mem::take(&mut self.must_restart) {
            self.schedule.restart(now);
            return Step::Idle;
        }
        self.record_progress(shards, &cluster.peers, &event);
        let mut step = self.schedule.on(now, event);
        if step == Step::Plan {
            self.begin_due_passes(shards);
            let jobs = self.plan(shards, cluster);
            step = self.schedule.on(now, Event::Planned { jobs, whole: self.is_plan_complete });
        }
        match &mut step {
            Step::Ended { .. } => self.end_attempt(shards, cluster),
            Step::Page { job, after: after @ None } => {
                self.job = Some(*job);
                *after = resume_key(shards, &cluster.peers, *job);
            }
            Step::Page { .. } | Step::Idle | Step::Plan => {}
        }
        if matches!(step, Step::Page { .. }) && self.schedule.pace().needs_estimate(now) {
            let bytes = unfinished(shards).map(|(_, store)| remaining_bytes(store)).sum();
            let time_left = self.time_left(shards);
            self.schedule.pace_mut().set_estimate(now, bytes, time_left);
        }
        step
    }

    /// Returns the time until the next pass is due, or zero if an operator waits for this one.
    fn time_left(&self, shards: &Shards) -> Duration {
        let is_requested = unfinished(shards).any(|(_, store)| store.repair_state().full_pass().is_requested);
        let Some(interval) = self.interval.filter(|_| !is_requested) else {
            return Duration::ZERO;
        };
        let began_ms = unfinished(shards).filter_map(|(_, store)| store.repair_state().full_pass().began_ms).min();
        let elapsed_ms = began_ms.map_or(0, |began_ms| shards.wall_ms.saturating_sub(began_ms));
        interval.saturating_sub(Duration::from_millis(elapsed_ms))
    }

    fn record_progress(&mut self, shards: &Shards, peers: &Peers, event: &Event) {
        match event {
            Event::Done { upto } => {
                if let Some(job) = self.job
                    && let Some(store) = shards.store_at(job.at)
                {
                    store.repair_state_mut().full_pass_mut().advance(&peer_shard(peers, job), upto.clone());
                }
            }
            Event::Unreadable { .. } => self.job = None,
            Event::Tick | Event::Planned { .. } | Event::Failed => {}
        }
    }

    fn begin_due_passes(&self, shards: &Shards) {
        let Some(interval) = self.interval else {
            return;
        };
        for (_, store) in shards.open() {
            let mut state = store.repair_state_mut();
            // The first routine pass of a shard compares all rows, so no full pass is needed until later.
            if state.full_pass().created_ms.is_none() {
                state.full_pass_mut().created_ms = Some(shards.wall_ms);
            }
            if state.full_pass().is_due(shards.wall_ms, millis(interval), self.failure == Some(Incomplete::NotPlanned))
            {
                state.full_pass_mut().begin(shards.wall_ms);
            }
        }
    }

    /// Returns the jobs of a new attempt.
    fn plan(&mut self, shards: &Shards, cluster: &ClusterState) -> Vec<Job> {
        let (all_jobs, is_complete) = plan_jobs(shards, cluster);
        self.is_plan_complete = is_complete;
        self.failure = None;
        let mut open_jobs = Vec::new();
        for (at, store) in unfinished(shards) {
            let jobs = all_jobs.iter().copied().filter(|job| job.at == at);
            let mut state = store.repair_state_mut();
            let progress = state.full_pass_mut();
            progress.plan(
                epoch_id(cluster),
                jobs.clone().map(|job| peer_shard(&cluster.peers, job)).collect(),
                is_complete,
            );
            open_jobs.extend(jobs.filter(|job| progress.open_job(&peer_shard(&cluster.peers, *job)).is_some()));
        }
        self.planned = unfinished(shards).map(|(at, _)| at).collect();
        open_jobs
    }

    fn end_attempt(&mut self, shards: &Shards, cluster: &ClusterState) {
        for (at, store) in unfinished(shards) {
            if self.is_plan_complete && self.planned.contains(&at) {
                store.repair_state_mut().full_pass_mut().end_if_done(epoch_id(cluster), shards.wall_ms);
            }
            store.save_repair_state();
        }
        let why = if self.is_plan_complete { Incomplete::NotCompared } else { Incomplete::NotPlanned };
        self.failure = unfinished(shards).next().map(|_| why);
    }

    /// Returns the status of this core's shards, or `None` if it has none.
    pub(super) fn status(&self, shards: &Shards) -> Option<RepairStatus> {
        let open = shards.open().map(|(_, store)| {
            let state = store.repair_state();
            let progress = state.full_pass();
            RepairStatus {
                running: progress.is_unfinished && self.failure.is_none(),
                remaining_bytes: remaining_bytes(store),
                failure: self.failure.map(|why| why.reason().to_owned()),
                full_began_ms: progress.began_ms,
                full_ended_ms: progress.ended_ms,
                ..RepairStatus::default()
            }
        });
        let closed =
            shards.closed().map(|_| RepairStatus { failure: Some(SHARD_CLOSED.to_owned()), ..RepairStatus::default() });
        closed.chain(open).reduce(RepairStatus::merge)
    }
}

/// Returns the shards of this core whose pass is unfinished, each with its index.
fn unfinished(shards: &Shards) -> impl Iterator<Item = (usize, &Rc<Store>)> {
    shards.open().filter(|(_, store)| store.repair_state().full_pass().is_unfinished)
}

/// Estimates the bytes of a shard that its pass has yet to scan.
fn remaining_bytes(store: &Store) -> u64 {
    let state = store.repair_state();
    state.full_pass().open_jobs().map(|job| store.table_bytes_after(job.after.as_deref(), 0)).sum()
}

/// Returns the key up to which earlier attempts have done `job`.
fn resume_key(shards: &Shards, peers: &Peers, job: Job) -> Option<Box<[u8]>> {
    let state = shards.store_at(job.at)?.repair_state();
    state.full_pass().open_job(&peer_shard(peers, job))?.after.clone()
}
