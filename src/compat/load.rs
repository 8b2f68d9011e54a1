//! The released plan of the load generator, and the functions that take it.

use std::borrow::Cow;
use std::time::Duration;

use crate::base::time::Instant;
use crate::load::drive::{ThreadReport, run_workers};
use crate::load::generator::{RequestGenerator, Thread};
use crate::load::plan::{KeySpace, LoadPlan, Target, Workload, WorkloadOp};
use crate::load::stats::Op;
use crate::load::template::Template;
use crate::load::worker::Worker;
use crate::rt::stop::Stop;
use crate::rt::threaded::Clock;

/// One run of the load generator.
#[derive(Clone, Debug)]
pub struct Plan {
    pub targets: Vec<Target>,
    pub work: Work,
    pub requests: Option<u64>,
    pub duration: Option<Duration>,
    pub connections: usize,
    pub threads: usize,
    pub pipeline: usize,
    pub rate: Option<f64>,
    pub warmup: Duration,
    pub timeout: Duration,
    pub keep_alive: bool,
    pub seed: u64,
    pub awake: bool,
    pub verify: bool,
    pub loaded: bool,
    pub fields: String,
    pub query: String,
}

impl From<Plan> for LoadPlan {
    fn from(plan: Plan) -> LoadPlan {
        LoadPlan {
            targets: plan.targets,
            work: plan.work.into(),
            requests: plan.requests,
            duration: plan.duration,
            connections: plan.connections,
            threads: plan.threads,
            pipeline: plan.pipeline,
            rate: plan.rate,
            warmup: plan.warmup,
            timeout: plan.timeout,
            keep_alive: plan.keep_alive,
            seed: plan.seed,
            awake: plan.awake,
            verify: plan.verify,
            loaded: plan.loaded,
            fields: plan.fields,
            query: plan.query,
            ttl: None,
        }
    }
}

#[derive(Clone, Debug)]
pub enum Work {
    /// A custom HTTP request from the command line, for any server.
    Spelt {
        method: String,
        /// Header fields that differ from request to request, each with its line end.
        fields: Template,
        body: Option<Template>,
        /// For `{{key}}`.
        space: KeySpace,
    },
    /// A mix of kvstore API operations, each with its weight.
    Mix { acts: Vec<(WorkloadOp, u32)>, space: KeySpace },
}

/// The mix that stands for the workload `queue`.
const QUEUE_OPS: [(WorkloadOp, u32); 3] = [(WorkloadOp::Insert, 0), (WorkloadOp::Scan, 0), (WorkloadOp::Delete, 0)];

impl From<Work> for Workload {
    fn from(work: Work) -> Workload {
        match work {
            Work::Spelt { method, fields, body, space } => Workload::Custom { method, fields, body, space },
            Work::Mix { acts, space } if acts == QUEUE_OPS => Workload::Queue { space },
            Work::Mix { acts, space } => Workload::Mix { ops: acts, space },
        }
    }
}

impl Work {
    /// Returns the operation type under which a request is counted if it could not even be generated.
    #[must_use]
    pub fn main_op(&self) -> Op {
        Workload::from(self.clone()).main_op()
    }

    #[must_use]
    pub fn space(&self) -> &KeySpace {
        match self {
            Work::Spelt { space, .. } | Work::Mix { space, .. } => space,
        }
    }
}

impl<'a> RequestGenerator<'a> {
    #[must_use]
    pub fn new(plan: &'a Plan, thread: Thread) -> RequestGenerator<'a> {
        RequestGenerator::for_thread(Cow::Owned(plan.clone().into()), thread)
    }
}

impl<'a> Worker<'a> {
    /// Returns the part of thread `index`, which begins at `start`.
    #[must_use]
    pub fn new(plan: &'a Plan, index: usize, start: Instant) -> Worker<'a> {
        Worker::for_thread(Cow::Owned(plan.clone().into()), index, start)
    }
}

/// Runs the plan from `start` on, and passes the threads' reports to `on_report`.
pub fn run(plan: &Plan, clock: Clock, start: Instant, stop: &Stop, on_report: impl FnMut(ThreadReport)) {
    run_workers(&plan.clone().into(), clock, start, stop, on_report);
}
