//! Records one simulation: operations for the checker, a log of steps for failure reports, and counters for the tests.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;

use super::Violation;
use super::plan::Plan;
use super::report::Report;
use super::zones::ZoneView;
use crate::base::time::Instant;
use crate::checker::counters::call::CounterCall;
use crate::checker::history::{Outcome, Record};
use crate::checker::linearizability::{Call, CallResult};
use crate::checker::response::Reply;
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
    steps: RefCell<Vec<Step>>,
    counts: RefCell<Report>,
    violation: RefCell<Option<Violation>>,
    last_value: Cell<u64>,
    /// The number of clients that have not finished.
    pub(super) busy: Cell<usize>,
    /// True during a rolling restart. The clients keep working until it is over.
    pub(super) rolling: Cell<bool>,
    /// The nodes that are members both before and after the current membership change.
    pub(super) stable_members: RefCell<Vec<u16>>,
    /// When the operator last emptied each node to add it again. It is recorded only in plans without faults.
    pub(super) emptied_at: RefCell<BTreeMap<u16, Instant>>,
    /// The time until which a membership change may be in progress, or not yet known to all members.
    pub(super) changing_until: Cell<Instant>,
    /// True if replicas forget fulfilled promises at once, so that a promise for another key can preempt a proposer.
    pub(super) forgets_promises: Cell<bool>,
    /// For each node that joins or leaves, the time until which it may refuse clients for that reason.
    pub(super) unsettled_until: RefCell<BTreeMap<u16, Instant>>,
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

    /// True if a conditional write that began at `invoke` may fail in this way even without faults. When its replicas
    /// change, a key gets another proposer, and for a moment it has two.
    pub(super) fn is_excused(&self, invoke: Instant, reply: &Reply) -> bool {
        let may_be_preempted = invoke < self.changing_until.get() || self.forgets_promises.get();
        may_be_preempted && reply.show().contains("interrupted consensus")
    }

    /// True if `node` has refused a request that began at `invoke` because it was joining or leaving. Clients choose
    /// their node by the latest epoch on any disk, and the node may be in another when the request arrives.
    pub(super) fn is_misdirected(&self, node: u16, invoke: Instant, reply: &Reply) -> bool {
        let reasons = ["is being added to the cluster", "is no member in epoch"];
        self.is_unsettled(node, invoke) && reasons.iter().any(|reason| reply.show().contains(reason))
    }

    /// True if `node` has been joining or leaving at some time since `invoke`.
    pub(super) fn is_unsettled(&self, node: u16, invoke: Instant) -> bool {
        self.unsettled_until.borrow().get(&node) > Some(&invoke)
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

    /// Returns the node that gets a request meant for `node`. In plans where no request may fail, that is a node that
    /// remains a member.
    pub(super) fn target_node(&self, plan: &Plan, node: u16) -> u16 {
        let stable_members = self.stable_members.borrow();
        match stable_members.len() {
            count @ 1.. if plan.faults.are_none() && !stable_members.contains(&node) => {
                stable_members[usize::from(node) % count]
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_may_refuse_clients_as_a_non_member_only_while_it_joins_or_leaves() {
        let recorder = Recorder::default();
        recorder.unsettled_until.borrow_mut().insert(2, Instant(10));
        let is_misdirected = |node, at, text: &str| {
            let reply = Reply::Answer { status: 503, version: None, body: text.into() };
            recorder.is_misdirected(node, Instant(at), &reply)
        };
        for text in ["this node is being added to the cluster", "node2:8081 is no member in epoch 6"] {
            assert!(is_misdirected(2, 9, text));
            assert!(!is_misdirected(2, 10, text) && !is_misdirected(1, 9, text));
        }
        assert!(!is_misdirected(2, 9, "too few replicas can be read"));
    }
}
