//! Scenarios that take one shard through several runs. A run lasts from opening the store until it is closed or
//! crashes.
//!
//! - [`model`]: repeated runs with random endings (closed, killed, or power lost between or during operations).
//! - [`crash_at`]: a power loss at one chosen disk operation, often another during the recovery, then a run that must
//!   succeed, and a last one that must find exactly what the previous run left.
//! - [`fail_at`]: a disk error at one chosen operation, once or from then on. The store may fail, but once the disk
//!   works again, no acknowledged write is missing.
//! - [`small_disk`]: the disk is too small. No acknowledged write is missing once there is space again.
//! - [`fill_and_empty_disk`]: the disk is too small, and deleting all keys must free space.
//! - [`bit_rot`]: one stored bit of a closed store is inverted. The store may refuse to open or to read, but never
//!   returns a wrong result.
//!
//! The caller iterates over the disk operations, which [`operations`] lists.

use std::cell::RefCell;
use std::rc::Rc;

use crate::rt::sim::World;
use crate::rt::sim::disk::{Fault, Op};
use crate::sim::Violation;
use crate::store::Stats;
use crate::store::format::initial_current;

use super::model::Model;
use super::plan::Plan;
use super::session::{Session, SessionError};

/// The node everything happens on.
const NODE: u16 = 1;

/// Counts of the events in a scenario. Tests use them to show that they exercised something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) runs: u64,
    /// The number of runs ended by a power loss in the middle of an operation.
    pub(crate) crashes: u64,
    /// The number of runs in which the store itself failed, under an injected fault.
    pub(crate) failures: u64,
    pub(crate) acked: u64,
    pub(crate) flushes: u64,
    pub(crate) compactions: u64,
    /// Hash of the whole history.
    pub(crate) trace: u64,
}

/// How one run ended.
enum Ending {
    Well,
    Crashed,
    Failed(String),
}

struct Runner {
    world: World,
    /// True if each run begins by filling the disk and emptying it.
    fills: bool,
    plan: Plan,
    reference_model: Rc<RefCell<Model>>,
    report: Report,
}

/// Performs several runs with random endings.
pub(crate) fn model(plan: &Plan) -> Result<Report, Violation> {
    let mut runner = Runner::new(plan.clone());
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x656e_6473);
    let disk = runner.world.disk(NODE);
    for _ in 0..rng.usize(2..5) {
        // Once in a while long enough for the manifest to roll.
        let steps = match plan.seed % 64 {
            0 => 1_000,
            _ => rng.usize(5..120),
        };
        if rng.u8(..3) == 0 {
            disk.crash_at(disk.ops() + rng.u64(..300));
        }
        runner.run_without_failure(steps, rng.bool())?;
        disk.heal();
        if rng.bool() { runner.world.crash(NODE) } else { runner.world.kill(NODE) }
    }
    runner.run_to_clean_end(10)?;
    Ok(runner.finish())
}

/// Returns the kinds of the disk operations in the first run of `plan`, in order. A fault can be injected at each.
pub(crate) fn operations(plan: &Plan, steps: usize) -> Result<Vec<Op>, Violation> {
    let mut runner = Runner::new(plan.clone());
    runner.run_to_clean_end(steps)?;
    Ok(runner.world.disk(NODE).log())
}

/// Injects a power loss at disk operation `op` of the first run.
pub(crate) fn crash_at(plan: &Plan, steps: usize, op: u64) -> Result<Report, Violation> {
    let mut runner = Runner::new(plan.clone());
    let disk = runner.world.disk(NODE);
    disk.crash_at(op);
    runner.run_without_failure(steps, true)?;
    runner.world.crash(NODE);
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ op << 32);
    while rng.bool() {
        disk.crash_at(disk.ops() + rng.u64(..60));
        runner.run_without_failure(2, false)?;
        runner.world.crash(NODE);
    }
    disk.heal();
    runner.run_to_clean_end(20)?;
    runner.run_to_clean_end(0)?;
    Ok(runner.finish())
}

/// Makes the disk fail at operation `op` of the first run, and from then on if `persistent` is set.
pub(crate) fn fail_at(plan: &Plan, steps: usize, op: u64, fault: Fault, persistent: bool) -> Result<Report, Violation> {
    let mut runner = Runner::new(plan.clone());
    let disk = runner.world.disk(NODE);
    if persistent {
        disk.fail_from(op, fault)
    } else {
        disk.fail_at(op, fault)
    }
    runner.run_with_fault(steps)?;
    // Only a power loss decides what becomes of the data that a failed sync left in a cache.
    runner.world.crash(NODE);
    disk.heal();
    runner.run_to_clean_end(20)?;
    runner.run_to_clean_end(0)?;
    Ok(runner.finish())
}

/// An error at disk operation `op` of a recovery after a power loss.
pub(crate) fn fail_recovery_at(plan: &Plan, steps: usize, op: u64) -> Result<Report, Violation> {
    let mut runner = Runner::new(plan.clone());
    let disk = runner.world.disk(NODE);
    runner.run_without_failure(steps, false)?;
    runner.world.crash(NODE);
    disk.fail_at(disk.ops() + op, Fault::Io);
    runner.run_with_fault(3)?;
    runner.world.crash(NODE);
    disk.heal();
    runner.run_to_clean_end(20)?;
    runner.run_to_clean_end(0)?;
    Ok(runner.finish())
}

/// Limits the disk to `capacity_bytes`, and later lifts the limit.
pub(crate) fn small_disk(plan: &Plan, steps: usize, capacity_bytes: u64) -> Result<Report, Violation> {
    let mut runner = Runner::new(plan.clone());
    let disk = runner.world.disk(NODE);
    disk.set_capacity(capacity_bytes);
    runner.run_with_fault(steps)?;
    runner.world.kill(NODE);
    runner.run_with_fault(5)?;
    runner.world.crash(NODE);
    disk.heal();
    runner.run_to_clean_end(20)?;
    runner.run_to_clean_end(0)?;
    Ok(runner.finish())
}

/// Fills the disk, empties it by deletions and writes again, in each of several runs.
pub(crate) fn fill_and_empty_disk(plan: &Plan, capacity_bytes: u64) -> Result<Report, Violation> {
    let mut runner = Runner::new(plan.clone());
    let disk = runner.world.disk(NODE);
    disk.set_capacity(capacity_bytes);
    runner.fills = true;
    for _ in 0..2 {
        runner.run_to_clean_end(0)?;
    }
    disk.heal();
    runner.fills = false;
    runner.run_to_clean_end(20)?;
    Ok(runner.finish())
}

/// One bit of one file inverted while the store is closed.
pub(crate) fn bit_rot(plan: &Plan, steps: usize) -> Result<Report, Violation> {
    let mut runner = Runner::new(plan.clone());
    runner.run_to_clean_end(steps)?;
    runner.world.crash(NODE);
    let disk = runner.world.disk(NODE);
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x726f_7400);
    let files = disk.files();
    let (path, _) = &files[rng.usize(..files.len())];
    let bytes = disk.read(path).unwrap_or_default();
    // Files are mostly zeroes written ahead: half of the time, hit a byte that is not zero.
    let written: Vec<u64> = (0..).zip(&bytes).filter(|(_, byte)| **byte != 0).map(|(pos, _)| pos).collect();
    let pos = if rng.bool() && !written.is_empty() {
        written[rng.usize(..written.len())]
    } else {
        rng.u64(..bytes.len().max(1) as u64)
    };
    disk.flip(path, pos, 1 << rng.u8(..8));
    runner
        .run_with_fault(20)
        .map_err(|violation| Violation(format!("{}, byte {pos} hit: {}", path.display(), violation.0)))?;
    Ok(runner.finish())
}

impl Runner {
    fn new(plan: Plan) -> Runner {
        let world = World::new(plan.seed);
        let (path, bytes) = initial_current(plan.options.shard);
        let path = plan.options.dir.join(path);
        world.disk(NODE).write(&path, &bytes);
        if let Some((kind, part)) = plan.lie {
            world.disk(NODE).lie(kind, part);
        }
        Runner { world, fills: false, plan, reference_model: Rc::default(), report: Report::default() }
    }

    /// Performs one run: opens and checks the store, runs the workload, and closes the store if `close` is set.
    fn run_once(&mut self, steps: usize, close: bool) -> Result<Ending, Violation> {
        self.report.runs += 1;
        let rt = self.world.boot(NODE, 1).remove(0);
        let run_number = self.report.runs;
        let fills = self.fills;
        let session_task = async {
            let mut session = Session::open(&rt, &self.plan, &self.reference_model, run_number).await?;
            let worked = if fills { session.fill_and_empty().await } else { session.run(steps).await };
            let ended = match worked {
                Ok(()) if close => session.close().await,
                other => other,
            };
            Ok((session.stats(), ended))
        };
        let outcome = self.world.try_run(&rt, session_task);
        let ended = outcome.map(|opened| {
            opened.and_then(|(stats, ended)| {
                self.report.count(&stats);
                ended
            })
        });
        match ended {
            Err(_) => {
                self.report.crashes += 1;
                Ok(Ending::Crashed)
            }
            Ok(Ok(())) => Ok(Ending::Well),
            Ok(Err(SessionError::Failed(why))) => Ok(Ending::Failed(why)),
            Ok(Err(SessionError::Violated(violation))) => Err(self.with_context(violation)),
        }
    }

    /// Performs a run in which the store must not fail. Returns `false` if the power was lost.
    fn run_without_failure(&mut self, steps: usize, close: bool) -> Result<bool, Violation> {
        match self.run_once(steps, close)? {
            Ending::Well => Ok(true),
            Ending::Crashed => Ok(false),
            Ending::Failed(why) => Err(self.with_context(Violation(format!("gave up: {why}")))),
        }
    }

    /// Performs a run under a fault. The store may fail, but must not return a wrong result.
    fn run_with_fault(&mut self, steps: usize) -> Result<(), Violation> {
        if let Ending::Failed(_) = self.run_once(steps, true)? {
            self.report.failures += 1;
        }
        Ok(())
    }

    fn run_to_clean_end(&mut self, steps: usize) -> Result<(), Violation> {
        if self.run_without_failure(steps, true)? {
            Ok(())
        } else {
            Err(self.with_context(Violation("crashed without being told to".to_owned())))
        }
    }

    fn with_context(&self, violation: Violation) -> Violation {
        Violation(format!(
            "run {}, {:?}, disk operation {}: {}",
            self.report.runs,
            self.world.now(),
            self.world.disk(NODE).ops(),
            violation.0
        ))
    }

    fn finish(mut self) -> Report {
        self.report.acked = self.reference_model.borrow().acked();
        self.report.trace = self.world.trace();
        self.report
    }
}

impl Report {
    fn count(&mut self, stats: &Stats) {
        self.flushes += stats.flushes;
        self.compactions += stats.compactions;
    }

    /// Adds up the counts; traces are left out.
    pub(crate) fn add(&mut self, other: &Report) {
        self.runs += other.runs;
        self.crashes += other.crashes;
        self.failures += other.failures;
        self.acked += other.acked;
        self.flushes += other.flushes;
        self.compactions += other.compactions;
    }
}
