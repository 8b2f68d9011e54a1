//! Scenarios that take one shard through several runs. A run lasts from opening the store until it is closed or
//! crashes.
//!
//! - [`model`]: repeated runs with random endings (closed, killed, or power lost between or during operations).
//! - [`crash_at`]: a power loss at one chosen disk operation, often another during the recovery, then a run that must
//!   succeed, and a last one that must find exactly what the previous run left.
//! - [`fail_at`]: a disk error at one chosen operation, once or from then on. The store may fail, but once the disk
//!   works again, no acknowledged write is missing.
//! - [`cramped`]: the disk is too small. No acknowledged write is missing once there is space again.
//! - [`emptied`]: the disk is too small, and deleting all keys must free space.
//! - [`rot`]: one stored bit of a closed store is inverted. The store may refuse to open or to read, but never returns
//!   a wrong result.
//!
//! The caller iterates over the disk operations, which [`operations`] lists.

use std::cell::RefCell;
use std::rc::Rc;

use kvstore::rt::sim::World;
use kvstore::rt::sim::disk::{Fault, Op};
use kvstore::sim::Violation;
use kvstore::store::Stats;
use kvstore::store::format::newborn;

use crate::ledger::Ledger;
use crate::plan::Plan;
use crate::session::{End, Session};

/// The node everything happens on.
const NODE: u16 = 1;

/// Counts of the events in a scenario. Tests use them to show that they exercised something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) lives: u64,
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

struct Lives {
    world: World,
    /// True if each run begins by filling the disk and emptying it.
    fills: bool,
    plan: Plan,
    ledger: Rc<RefCell<Ledger>>,
    report: Report,
}

/// Performs several runs with random endings.
pub(crate) fn model(plan: &Plan) -> Result<Report, Violation> {
    let mut lives = Lives::new(plan.clone());
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x656e_6473);
    let disk = lives.world.disk(NODE);
    for _ in 0..rng.usize(2..5) {
        // Once in a while long enough for the manifest to roll.
        let steps = match plan.seed % 64 {
            0 => 1_000,
            _ => rng.usize(5..120),
        };
        if rng.u8(..3) == 0 {
            disk.crash_at(disk.ops() + rng.u64(..300));
        }
        lives.must_live(steps, rng.bool())?;
        disk.heal();
        match rng.bool() {
            true => lives.world.crash(NODE),
            false => lives.world.kill(NODE),
        }
    }
    lives.must_end_well(10)?;
    Ok(lives.finish())
}

/// Returns the kinds of the disk operations in the first run of `plan`, in order. A fault can be injected at each.
pub(crate) fn operations(plan: &Plan, steps: usize) -> Result<Vec<Op>, Violation> {
    let mut lives = Lives::new(plan.clone());
    lives.must_end_well(steps)?;
    Ok(lives.world.disk(NODE).log())
}

/// Injects a power loss at disk operation `op` of the first run.
pub(crate) fn crash_at(plan: &Plan, steps: usize, op: u64) -> Result<Report, Violation> {
    let mut lives = Lives::new(plan.clone());
    let disk = lives.world.disk(NODE);
    disk.crash_at(op);
    lives.must_live(steps, true)?;
    lives.world.crash(NODE);
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ op << 32);
    while rng.bool() {
        disk.crash_at(disk.ops() + rng.u64(..60));
        lives.must_live(2, false)?;
        lives.world.crash(NODE);
    }
    disk.heal();
    lives.must_end_well(20)?;
    lives.must_end_well(0)?;
    Ok(lives.finish())
}

/// Makes the disk fail at operation `op` of the first run, and from then on if `lasting` is set.
pub(crate) fn fail_at(
    plan: &Plan,
    steps: usize,
    op: u64,
    fault: Fault,
    lasting: bool,
) -> Result<Report, Violation> {
    let mut lives = Lives::new(plan.clone());
    let disk = lives.world.disk(NODE);
    match lasting {
        true => disk.fail_from(op, fault),
        false => disk.fail_at(op, fault),
    }
    lives.may_fail(steps)?;
    // Only a power loss decides what becomes of the data that a failed sync left in a cache.
    lives.world.crash(NODE);
    disk.heal();
    lives.must_end_well(20)?;
    lives.must_end_well(0)?;
    Ok(lives.finish())
}

/// An error at disk operation `op` of a recovery after a power loss.
pub(crate) fn fail_recovery_at(plan: &Plan, steps: usize, op: u64) -> Result<Report, Violation> {
    let mut lives = Lives::new(plan.clone());
    let disk = lives.world.disk(NODE);
    lives.must_live(steps, false)?;
    lives.world.crash(NODE);
    disk.fail_at(disk.ops() + op, Fault::Io);
    lives.may_fail(3)?;
    lives.world.crash(NODE);
    disk.heal();
    lives.must_end_well(20)?;
    lives.must_end_well(0)?;
    Ok(lives.finish())
}

/// Limits the disk to `capacity_bytes`, and later lifts the limit.
pub(crate) fn cramped(plan: &Plan, steps: usize, capacity_bytes: u64) -> Result<Report, Violation> {
    let mut lives = Lives::new(plan.clone());
    let disk = lives.world.disk(NODE);
    disk.set_capacity(capacity_bytes);
    lives.may_fail(steps)?;
    lives.world.kill(NODE);
    lives.may_fail(5)?;
    lives.world.crash(NODE);
    disk.heal();
    lives.must_end_well(20)?;
    lives.must_end_well(0)?;
    Ok(lives.finish())
}

/// Fills the disk, empties it by deletions and writes again, in each of several runs.
pub(crate) fn emptied(plan: &Plan, capacity_bytes: u64) -> Result<Report, Violation> {
    let mut lives = Lives::new(plan.clone());
    let disk = lives.world.disk(NODE);
    disk.set_capacity(capacity_bytes);
    lives.fills = true;
    for _ in 0..2 {
        lives.must_end_well(0)?;
    }
    disk.heal();
    lives.fills = false;
    lives.must_end_well(20)?;
    Ok(lives.finish())
}

/// One bit of one file inverted while the store is closed.
pub(crate) fn rot(plan: &Plan, steps: usize) -> Result<Report, Violation> {
    let mut lives = Lives::new(plan.clone());
    lives.must_end_well(steps)?;
    lives.world.crash(NODE);
    let disk = lives.world.disk(NODE);
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x726f_7400);
    let files = disk.files();
    let (path, _) = &files[rng.usize(..files.len())];
    let bytes = disk.read(path).unwrap_or_default();
    // Files are mostly zeroes written ahead: half of the time, hit a byte that is not zero.
    let written: Vec<u64> = (0..)
        .zip(&bytes)
        .filter(|(_, byte)| **byte != 0)
        .map(|(pos, _)| pos)
        .collect();
    let pos = match rng.bool() && !written.is_empty() {
        true => written[rng.usize(..written.len())],
        false => rng.u64(..bytes.len().max(1) as u64),
    };
    disk.flip(path, pos, 1 << rng.u8(..8));
    lives.may_fail(20).map_err(|violation| {
        Violation(format!(
            "{}, byte {pos} hit: {}",
            path.display(),
            violation.0
        ))
    })?;
    Ok(lives.finish())
}

impl Lives {
    fn new(plan: Plan) -> Lives {
        let world = World::new(plan.seed);
        let (path, bytes) = newborn(plan.options.shard);
        let path = plan.options.dir.join(path);
        world.disk(NODE).write(&path, &bytes);
        if let Some((kind, part)) = plan.lie {
            world.disk(NODE).lie(kind, part);
        }
        Lives {
            world,
            fills: false,
            plan,
            ledger: Rc::default(),
            report: Report::default(),
        }
    }

    /// Performs one run: opens and checks the store, runs the workload, and closes the store if `close` is set.
    fn live(&mut self, steps: usize, close: bool) -> Result<Ending, Violation> {
        self.report.lives += 1;
        let rt = self.world.boot(NODE, 1).remove(0);
        let (life, fills) = (self.report.lives, self.fills);
        let story = async {
            let mut session = Session::open(&rt, &self.plan, &self.ledger, life).await?;
            let worked = match fills {
                true => session.fill_and_empty().await,
                false => session.run(steps).await,
            };
            let ended = match worked {
                Ok(()) if close => session.close().await,
                other => other,
            };
            Ok((session.stats(), ended))
        };
        let outcome = self.world.try_run(&rt, story);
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
            Ok(Err(End::Failed(why))) => Ok(Ending::Failed(why)),
            Ok(Err(End::Broken(violation))) => Err(self.placed(violation)),
        }
    }

    /// Performs a run in which the store must not fail. Returns `false` if the power was lost.
    fn must_live(&mut self, steps: usize, close: bool) -> Result<bool, Violation> {
        match self.live(steps, close)? {
            Ending::Well => Ok(true),
            Ending::Crashed => Ok(false),
            Ending::Failed(why) => Err(self.placed(Violation(format!("gave up: {why}")))),
        }
    }

    /// Performs a run under a fault. The store may fail, but must not return a wrong result.
    fn may_fail(&mut self, steps: usize) -> Result<(), Violation> {
        if let Ending::Failed(_) = self.live(steps, true)? {
            self.report.failures += 1;
        }
        Ok(())
    }

    fn must_end_well(&mut self, steps: usize) -> Result<(), Violation> {
        match self.must_live(steps, true)? {
            true => Ok(()),
            false => Err(self.placed(Violation("crashed without being told to".to_owned()))),
        }
    }

    fn placed(&self, violation: Violation) -> Violation {
        Violation(format!(
            "run {}, {:?}, disk operation {}: {}",
            self.report.lives,
            self.world.now(),
            self.world.disk(NODE).ops(),
            violation.0
        ))
    }

    fn finish(mut self) -> Report {
        self.report.acked = self.ledger.borrow().acked();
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
        self.lives += other.lives;
        self.crashes += other.crashes;
        self.failures += other.failures;
        self.acked += other.acked;
        self.flushes += other.flushes;
        self.compactions += other.compactions;
    }
}
