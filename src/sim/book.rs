//! What all parts of one story write down: operations for the checker, steps for people, sums for the tests.

use std::cell::{Cell, Ref, RefCell};

use super::Violation;
use super::plan::Plan;
use crate::base::time::Instant;
use crate::judge::history::{Outcome, Record};
use crate::judge::register::{Call, Told};

/// How many steps a failure reports.
const STEPS_TOLD: usize = 80;

/// What a story consisted of: tests use it to show that they tested something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Writes that were acknowledged, that were refused for certain, and all others. Each key of a batch counts.
    pub acked: u64,
    pub not_applied: u64,
    pub unknown: u64,
    /// Conditional writes that were done, whose condition was false, and whose outcome is unknown.
    pub decided: u64,
    pub unmet: u64,
    pub undecided: u64,
    pub gets: u64,
    pub scans: u64,
    /// Reads that got an error, or no answer.
    pub unread: u64,
    /// Reads of one replica that must show whatever was kept for it.
    pub healed: u64,
    /// Faults that took place: directions cut, connections reset, SIGKILLs, power losses, orderly stops, processes
    /// paused, wall clocks set.
    pub cuts: u64,
    pub resets: u64,
    pub kills: u64,
    pub crashes: u64,
    pub stops: u64,
    pub pauses: u64,
    pub skews: u64,
    /// Nodes that came back with a new disk.
    pub new_disks: u64,
    pub flips: u64,
    /// Changes of members that were completed, and cancelled.
    pub changes: u64,
    pub cancelled: u64,
    /// Nodes that were restarted in their turn, as an orchestrator does it.
    pub rolled: u64,
    /// Answers 507: the disk was full.
    pub full: u64,
    /// Nodes that ended of their own accord because their disk failed.
    pub failures: u64,
    /// Reads of tables that had a wrong bit.
    pub rotten: u64,
    /// Hash of the whole history.
    pub trace: u64,
}

impl Report {
    /// Adds up the counts; traces are left out.
    pub fn add(&mut self, other: &Report) {
        self.acked += other.acked;
        self.not_applied += other.not_applied;
        self.unknown += other.unknown;
        self.decided += other.decided;
        self.unmet += other.unmet;
        self.undecided += other.undecided;
        self.gets += other.gets;
        self.scans += other.scans;
        self.unread += other.unread;
        self.healed += other.healed;
        self.cuts += other.cuts;
        self.resets += other.resets;
        self.kills += other.kills;
        self.crashes += other.crashes;
        self.stops += other.stops;
        self.pauses += other.pauses;
        self.skews += other.skews;
        self.new_disks += other.new_disks;
        self.flips += other.flips;
        self.changes += other.changes;
        self.cancelled += other.cancelled;
        self.rolled += other.rolled;
        self.full += other.full;
        self.failures += other.failures;
        self.rotten += other.rotten;
    }
}

struct Step {
    now: Instant,
    /// The key of an operation; `None`: any other step.
    key: Option<u16>,
    text: String,
}

/// One per story, shared by its clients and its town.
#[derive(Default)]
pub(super) struct Book {
    records: RefCell<Vec<Record>>,
    pub(super) calls: RefCell<Vec<Call>>,
    steps: RefCell<Vec<Step>>,
    sums: RefCell<Report>,
    broken: RefCell<Option<Violation>>,
    last_value: Cell<u64>,
    /// Clients that have not finished.
    pub(super) busy: Cell<usize>,
    /// Nodes are restarted one after the other; clients go on until this is over.
    pub(super) rolling: Cell<bool>,
    /// While members change: those that are members before and after.
    pub(super) stayers: RefCell<Vec<u16>>,
    /// Until then a change of members may be under way, or not be known to all.
    pub(super) changing_until: Cell<Instant>,
}

impl Book {
    pub(super) fn record(&self, record: Record) {
        let (key, text) = (Some(record.key), record.to_string());
        self.note(record.complete, key, text);
        self.records.borrow_mut().push(record);
    }

    pub(super) fn call(&self, call: Call) {
        self.note(call.complete, Some(call.key), call.to_string());
        self.calls.borrow_mut().push(call);
        if call.write.is_some_and(|change| change.condition.is_some()) {
            self.count(|sums| match call.told {
                Told::Wrote(Outcome::Acked(_)) => sums.decided += 1,
                Told::Wrote(Outcome::Unknown) => sums.undecided += 1,
                Told::Unmet(_) => sums.unmet += 1,
                Told::Wrote(Outcome::NotApplied) | Told::Saw(..) => {}
            });
        }
    }

    pub(super) fn records(&self) -> Ref<'_, [Record]> {
        Ref::map(self.records.borrow(), Vec::as_slice)
    }

    pub(super) fn step(&self, now: Instant, text: &str) {
        self.note(now, None, text.to_owned());
    }

    fn note(&self, now: Instant, key: Option<u16>, text: String) {
        let step = Step { now, key, text };
        self.steps.borrow_mut().push(step);
    }

    /// The last steps. With a `key`, operations on other keys are left out.
    pub(super) fn steps(&self, key: Option<u16>) -> String {
        let steps = self.steps.borrow();
        let wanted = |step: &&Step| key.is_none() || step.key.is_none() || step.key == key;
        let told: Vec<&Step> = steps.iter().filter(wanted).collect();
        let told = &told[told.len().saturating_sub(STEPS_TOLD)..];
        let line = |step: &&Step| format!("  {:>9} us  {}\n", step.now.0 / 1_000, step.text);
        told.iter().map(line).collect()
    }

    pub(super) fn count(&self, count: impl FnOnce(&mut Report)) {
        count(&mut self.sums.borrow_mut());
    }

    pub(super) fn sums(&self) -> Report {
        *self.sums.borrow()
    }

    /// Notes a promise that was broken before the checker has even looked; only the first is reported.
    pub(super) fn broken(&self, text: String) {
        self.broken.borrow_mut().get_or_insert(Violation(text));
    }

    /// The node that a client asks in place of `node`. Where no request may fail, that is a member which stays one.
    pub(super) fn asked(&self, plan: &Plan, node: u16) -> u16 {
        let stayers = self.stayers.borrow();
        match stayers.len() {
            count @ 1.. if plan.faults.are_none() && !stayers.contains(&node) => {
                stayers[usize::from(node) % count]
            }
            _ => plan.asked(node),
        }
    }

    pub(super) fn verdict(&self) -> Result<(), Violation> {
        self.broken.borrow().clone().map_or(Ok(()), Err)
    }

    /// A number for a value, never used before.
    pub(super) fn next_value(&self) -> u64 {
        self.last_value.set(self.last_value.get() + 1);
        self.last_value.get()
    }
}
