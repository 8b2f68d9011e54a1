//! Records one simulation: operations for the checker, a log of steps for failure reports, and counters for the tests.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;

use super::Violation;
use super::excuses::{Excuse, Excuses};
use super::plan::Plan;
use super::report::Report;
use super::zones::ZoneView;
use crate::base::time::Instant;
use crate::checker::counters::call::CounterCall;
use crate::checker::history::{Outcome, Record};
use crate::checker::linearizability::{Call, CallResult};
use crate::checker::past::PastCalls;
use crate::checker::transactions::call as transaction;

/// The number of steps in a failure report.
const STEPS_REPORTED: usize = 80;

struct Step {
    now: Instant,
    /// The key of an operation, or `None` for any other step.
    key: Option<u16>,
    text: String,
}

/// The record of one simulation, shared by its clients and its cluster.
#[derive(Default)]
pub(super) struct Recorder {
    records: RefCell<Vec<Record>>,
    pub(super) calls: RefCell<Vec<Call>>,
    pub(super) counter_calls: RefCell<Vec<CounterCall>>,
    /// The history of each group of keys with transactions, by its first key.
    pub(super) transaction_calls: RefCell<BTreeMap<u16, Vec<transaction::Call>>>,
    pub(super) past_calls: RefCell<PastCalls>,
    steps: RefCell<Vec<Step>>,
    counts: RefCell<Report>,
    violation: RefCell<Option<Violation>>,
    last_value: Cell<u64>,
    /// The number of clients that have not finished.
    pub(super) busy: Cell<usize>,
    /// True once clients send an `Idempotency-Key`. No node can go back to the previous release then.
    pub(super) may_have_receipts: Cell<bool>,
    /// True during a rolling restart. The clients keep working until it is over.
    pub(super) rolling: Cell<bool>,
    /// True while the operator begins no membership change, so that a backup can succeed.
    pub(super) defers_changes: Cell<bool>,
    /// True while the nemesis leaves the network and the disks healthy, so that a backup can succeed under load.
    pub(super) suspends_faults: Cell<bool>,
    /// The members of the latest epoch, including those that join or leave.
    pub(super) members: RefCell<Vec<u16>>,
    /// The nodes that are members both before and after the current membership change.
    pub(super) stable_members: RefCell<Vec<u16>>,
    /// When the operator last emptied each node to add it again. It is recorded only in plans without faults.
    pub(super) emptied_at: RefCell<BTreeMap<u16, Instant>>,
    pub(super) excuses: Excuses,
    pub(super) zones: RefCell<ZoneView>,
}

impl Recorder {
    pub(super) fn record(&self, record: Record) {
        let key = Some(record.key);
        let text = record.to_string();
        self.add_step(record.complete, key, text);
        self.records.borrow_mut().push(record);
    }

    pub(super) fn call(&self, call: Call) {
        self.add_step(call.complete, Some(call.key), call.to_string());
        self.calls.borrow_mut().push(call);
        if call.write.is_some_and(|change| change.condition.is_some()) {
            self.count(|counts| match call.told {
                CallResult::Wrote(Outcome::Acked(_)) => counts.decided += 1,
                CallResult::Wrote(Outcome::Unknown) => counts.undecided += 1,
                CallResult::Unmet(_) => counts.unmet += 1,
                CallResult::Wrote(Outcome::NotApplied) | CallResult::Saw(..) => {}
            });
        }
    }

    pub(super) fn counter_call(&self, call: CounterCall) {
        self.add_step(call.complete, Some(call.key), call.to_string());
        self.counter_calls.borrow_mut().push(call);
    }

    pub(super) fn transaction_call(&self, group: u16, call: transaction::Call) {
        self.add_step(call.complete, Some(group), call.to_string());
        if let transaction::Operation::Transaction(_) = call.operation {
            self.count(|counts| match call.result {
                transaction::CallResult::Done(_) if call.operation.is_write() => counts.committed += 1,
                transaction::CallResult::Done(_) => counts.snapshots += 1,
                transaction::CallResult::Rejected { .. } => counts.rejected += 1,
                transaction::CallResult::Unknown => counts.in_doubt += 1,
            });
        }
        let mut histories = self.transaction_calls.borrow_mut();
        histories.entry(group).or_default().push(call);
    }

    /// Counts a request that must succeed, and its excuse if it has failed. Returns an error if it has none.
    pub(super) fn require(&self, is_done: bool, excuse: impl FnOnce() -> Option<Excuse>) -> Result<(), String> {
        self.count(|counts| counts.required += 1);
        if !is_done {
            let excuse = excuse().ok_or("refused although nothing is wrong")?;
            self.count(|counts| *excuse.counter(counts) += 1);
        }
        Ok(())
    }

    pub(super) fn records(&self) -> Ref<'_, [Record]> {
        Ref::map(self.records.borrow(), Vec::as_slice)
    }

    pub(super) fn step(&self, now: Instant, text: &str) {
        self.add_step(now, None, text.to_owned());
    }

    pub(super) fn add_step(&self, now: Instant, key: Option<u16>, text: String) {
        let step = Step { now, key, text };
        self.steps.borrow_mut().push(step);
    }

    /// Formats the last steps. With a `key`, operations on other keys are left out.
    pub(super) fn steps(&self, key: Option<u16>) -> String {
        let steps = self.steps.borrow();
        let is_relevant = |step: &&Step| key.is_none() || step.key.is_none() || step.key == key;
        let shown: Vec<&Step> = steps.iter().filter(is_relevant).collect();
        let shown = &shown[shown.len().saturating_sub(STEPS_REPORTED)..];
        let line = |step: &&Step| format!("  {:>9} us  {}\n", step.now.0 / 1_000, step.text);
        shown.iter().map(line).collect()
    }

    pub(super) fn count(&self, count: impl FnOnce(&mut Report)) {
        count(&mut self.counts.borrow_mut());
    }

    pub(super) fn counts(&self) -> Report {
        *self.counts.borrow()
    }

    /// Records a violation that was found without the checker. Only the first is reported.
    pub(super) fn report_violation(&self, text: String) {
        self.violation.borrow_mut().get_or_insert(Violation(text));
    }

    /// Returns the node that gets a request meant for `node`. In plans where no request may fail, that is a member.
    pub(super) fn target_node(&self, plan: &Plan, node: u16) -> u16 {
        let members = self.members.borrow();
        match members.len() {
            count @ 1.. if plan.faults.are_none() && !members.contains(&node) => members[usize::from(node) % count],
            _ => plan.target_node(node),
        }
    }

    /// Returns the first recorded violation, if there is one.
    pub(super) fn check(&self) -> Result<(), Violation> {
        self.violation.borrow().clone().map_or(Ok(()), Err)
    }

    /// Returns a value number that has not been used before.
    pub(super) fn next_value(&self) -> u64 {
        self.last_value.set(self.last_value.get() + 1);
        self.last_value.get()
    }
}
