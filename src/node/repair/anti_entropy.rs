//! Drives anti-entropy, which compares this core's shards with those of the other replicas and sends the rows they
//! lack.
//!
//! For each page that the state machine (`cluster::anti_entropy`) asks for, the core scans its shard and sends the peer
//! a checksum of the page. The peer responds that the range is equal, or with its key hashes and versions. In the
//! second case the core writes the rows that the peer lacks.
//!
//! Each core compares one `page` at a time, which bounds the memory used. The `routine` and the `full` pass have a
//! schedule each, and take turns page by page. A routine pass thus begins only while no old row is in flight, on which
//! purging relies. However late they are, together they stay within the duty cycle of other transfers.
//!
//! Local key ranges that are lost to corruption are skipped, and the pass continues after them; `repair::range_repair`
//! repairs them. If the other member cannot read its rows, it is sent nothing, because it may have had newer ones (see
//! `cluster::read`).

mod full;
mod page;
mod plan;
mod routine;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use self::full::FullPass;
use self::page::PageError;
use self::routine::RoutinePass;
use super::{RepairParts, RepairTask};
use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::time::{Instant, millis};
use crate::base::version::Version;
use crate::cluster::anti_entropy::{AntiEntropy, Event, FIRST_AFTER, Step};
use crate::cluster::purge::Pass;
use crate::node::shards::Shards;
use crate::node::shared::repair_status::{PassProblem, RepairStatus};
use crate::node::shared::task::{Oneshot, TRANSFER_DUTY_CYCLE};
use crate::store::ScanBuffers;
use crate::wire::anti_entropy::RepairFilter;

/// The anti-entropy state of one core, which its task shares with the event loop.
pub(super) struct Passes {
    routine: RoutinePass,
    full: FullPass,
    /// Ends the task's pause when an operator requests a full pass.
    wakeup: Oneshot<()>,
    /// The number of rows that were sent since a pass last ended.
    sent_rows: u64,
    /// Neither pass begins a page before this time.
    paused_until: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PassKind {
    Routine,
    Full,
}

struct AntiEntropyTask {
    task: RepairTask,
    passes: Rc<RefCell<Passes>>,
}

/// Starts the anti-entropy task of this core.
pub(super) fn start(task: &RepairTask, interval: Duration, full_interval: Option<Duration>) -> Rc<RefCell<Passes>> {
    // The first pass is delayed at random. Otherwise all cores of all members would begin at once after a start of the
    // whole cluster.
    let jitter = interval.min(FIRST_AFTER) / 4 * (task.rt.entropy() % 256) as u32 / 256;
    let start = task.rt.now() + jitter;
    let passes = Rc::new(RefCell::new(Passes {
        routine: RoutinePass::new(AntiEntropy::new(start, interval)),
        full: FullPass::new(start, interval, full_interval),
        wakeup: Oneshot::new(),
        sent_rows: 0,
        paused_until: Instant::default(),
    }));
    task.rt.spawn(AntiEntropyTask { task: task.clone(), passes: Rc::clone(&passes) }.run());
    passes
}

impl AntiEntropyTask {
    async fn run(self) {
        let rt = &self.task.rt;
        let wakeup = self.passes.borrow().wakeup.clone();
        while !rt.stop().is_raised() {
            let (kind, due) = self.passes.borrow().next_due();
            if rt.now() < due {
                wakeup.clone().until(rt, due).await;
                continue;
            }
            let step = self.call(move |passes, core| passes.on(kind, core, Event::Tick)).await;
            let Step::Page { job, after } = step else {
                continue;
            };
            let repaired = self.repair_page(kind, job, after).await;
            self.passes.borrow_mut().end_page(kind, rt.now());
            let event = match repaired {
                Ok(upto) => Event::Done { upto },
                Err(PageError::Unreadable(upto)) => Event::Unreadable { upto },
                Err(PageError::Busy) if self.passes.borrow_mut().schedule(kind).retry_when_less_busy(rt.now()) => {
                    continue;
                }
                Err(PageError::Busy | PageError::Failed) => Event::Failed,
            };
            self.call(move |passes, core| passes.on(kind, core, event)).await;
        }
    }

    /// Has the event loop run `work` on the passes.
    fn call<T: 'static>(&self, work: impl FnOnce(&mut Passes, &mut RepairParts<'_>) -> T + 'static) -> Oneshot<T> {
        let passes = Rc::clone(&self.passes);
        self.task.calls.call(move |core| work(&mut passes.borrow_mut(), core))
    }
}

impl Passes {
    /// Takes the latest complete pass that has not been reported yet.
    pub(super) fn take_pass(&mut self) -> Option<Pass> {
        self.routine.completed.take()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.routine.buffers.memory_bytes() + self.full.buffers.memory_bytes()
    }

    pub(super) fn status(&self, shards: &Shards) -> Option<RepairStatus> {
        let now = shards.rt.now();
        Some(RepairStatus {
            routine_ended_ms: self.routine.ended_ms,
            routine_running_ms: self.routine.running_for(now).map(millis),
            routine_remaining_bytes: self.routine.schedule.pace().remaining_bytes(),
            routine_problem: self.routine.problem(now).map(|problem| problem.describe().to_owned()),
            ..self.full.status(shards)?
        })
    }

    pub(super) fn routine_problem(&self, now: Instant) -> Option<PassProblem> {
        self.routine.problem(now)
    }

    pub(super) fn request_full_pass(&mut self, shards: &Shards) {
        self.full.request(shards);
        self.wakeup.set(());
    }

    /// Returns the pass whose turn is next, and when.
    fn next_due(&self) -> (PassKind, Instant) {
        let both = self.routine.schedule.due().zip(self.full.schedule.due());
        let (routine, full) = both.expect("the task reports each page before it begins the next");
        let kind = if full < routine { PassKind::Full } else { PassKind::Routine };
        (kind, full.min(routine).max(self.paused_until))
    }

    /// Accounts for the time and the bytes of the page in flight.
    fn end_page(&mut self, kind: PassKind, now: Instant) {
        let bytes = self.buffers(kind).take_scanned_bytes();
        let schedule = self.schedule(kind);
        schedule.pace_mut().on_scanned(bytes);
        self.paused_until = now + TRANSFER_DUTY_CYCLE.pause_after(schedule.page_duration(now));
    }

    fn buffers(&mut self, kind: PassKind) -> &mut Rc<ScanBuffers> {
        match kind {
            PassKind::Routine => &mut self.routine.buffers,
            PassKind::Full => &mut self.full.buffers,
        }
    }

    fn schedule(&mut self, kind: PassKind) -> &mut AntiEntropy {
        match kind {
            PassKind::Routine => &mut self.routine.schedule,
            PassKind::Full => &mut self.full.schedule,
        }
    }

    /// Passes an event to one of the passes, and returns what to do next. Only a tick leads to a page.
    fn on(&mut self, kind: PassKind, core: &RepairParts<'_>, event: Event) -> Step {
        let step = match kind {
            PassKind::Routine => self.routine.on(core, event),
            PassKind::Full => self.full.on(core.shards, core.cluster, event),
        };
        if matches!(step, Step::Ended { .. }) {
            *self.buffers(kind) = Rc::default();
        }
        if matches!(step, Step::Ended { .. }) && self.sent_rows > 0 {
            let sent = std::mem::take(&mut self.sent_rows);
            core.shards.logger.warn(&format!("repair: {sent} rows that other replicas lacked were sent to them"));
        }
        step
    }
}

/// Returns the filter for the rows to compare. It excludes rows so recent that they may still be in flight, and
/// tombstones that may be purged. Any other tombstone is sent even to a replica that has no row for its key, because an
/// old value may still reach that replica.
fn repair_filter(RepairParts { shards, cluster, .. }: &RepairParts<'_>) -> RepairFilter {
    let before = |span| Version::at_ms(shards.wall_ms.saturating_sub(millis(span))).hlc;
    let replicated = Version::at_ms(cluster.purging.state().limit_ms).hlc;
    RepairFilter {
        recent_from: before(cluster.members.config.anti_entropy.age_min),
        recent_to: Version::at_ms(shards.wall_ms + millis(CLOCK_SKEW_MAX)).hlc,
        tombstones_from: before(cluster.members.config.gc_grace).min(replicated),
    }
}
