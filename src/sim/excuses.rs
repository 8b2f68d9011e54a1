//! The failures that the manual allows although no fault is injected. Each is counted, so that it cannot become common
//! unnoticed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use super::plan::Plan;
use super::report::Report;
use crate::base::time::Instant;
use crate::checker::response::Reply;

/// The reason why a request may fail without faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Excuse {
    NotMember,
    NoLocalReplica,
    ShortTimeout,
    MembershipChange,
    ForgottenPromise,
    SlowProposer,
}

impl Excuse {
    pub(super) fn counter(self, report: &mut Report) -> &mut u64 {
        match self {
            Excuse::NotMember => &mut report.excused_not_member,
            Excuse::NoLocalReplica => &mut report.excused_no_local_replica,
            Excuse::ShortTimeout => &mut report.excused_short_timeout,
            Excuse::MembershipChange => &mut report.excused_membership_change,
            Excuse::ForgottenPromise => &mut report.excused_forgotten_promise,
            Excuse::SlowProposer => &mut report.excused_slow_proposer,
        }
    }
}

/// How often each excuse may be used in 10,000 requests.
const CEILINGS: [(Excuse, u64); 6] = [
    (Excuse::NotMember, 400),
    (Excuse::NoLocalReplica, 400),
    (Excuse::ShortTimeout, 200),
    (Excuse::MembershipChange, 15),
    (Excuse::ForgottenPromise, 10),
    (Excuse::SlowProposer, 3),
];

/// Describes the first excuse whose count in `sum` exceeds its ceiling by more than `margin`.
pub(crate) fn common_excuse(mut sum: Report, margin: u64) -> Option<String> {
    let required = sum.required;
    CEILINGS.into_iter().find_map(|(excuse, ceiling)| {
        let count = *excuse.counter(&mut sum);
        let allowed = (ceiling * required).div_ceil(10_000) + margin;
        (count > allowed)
            .then(|| format!("{excuse:?} excuses {count} of {required} requests, and may excuse {allowed}"))
    })
}

/// The state of a simulation that decides which excuses apply.
#[derive(Default)]
pub(super) struct Excuses {
    /// The time until which a membership change may be in progress, or not yet known to all members.
    pub(super) changing_until: Cell<Instant>,
    /// True if replicas forget fulfilled promises at once, so that a promise for another key can preempt a proposer.
    pub(super) forgets_promises: Cell<bool>,
    /// True if writes may wait for compactions for so long that a few in a row outlast the timeout.
    pub(super) has_slow_replicas: Cell<bool>,
    /// For each node that joins or leaves, the time until which it may refuse clients for that reason.
    pub(super) unsettled_until: RefCell<BTreeMap<u16, Instant>>,
}

impl Excuses {
    /// Excuses a request that began at `invoke`, if `node` was joining or leaving and has not accepted it.
    pub(super) fn for_refusal(&self, node: u16, invoke: Instant, reply: &Reply) -> Option<Excuse> {
        let is_unsettled = self.unsettled_until.borrow().get(&node) > Some(&invoke);
        let is_refused = reply.error_code().as_deref() == Some("not_member");
        (is_unsettled && is_refused).then_some(Excuse::NotMember)
    }

    /// Excuses a request that has outlasted the timeout, if it is `contended` or names a proposer that has not
    /// answered, and compactions make the replicas slow.
    pub(super) fn for_slow_replicas(&self, reply: &Reply) -> Option<Excuse> {
        let is_contended = reply.error_code().as_deref() == Some("contended");
        let is_unanswered = reply.show().contains("did not answer in time");
        ((is_contended || is_unanswered) && self.has_slow_replicas.get()).then_some(Excuse::ShortTimeout)
    }

    /// Excuses a write that began at `invoke`, if it is `unknown` and its proposer may have been preempted.
    pub(super) fn for_preemption(&self, plan: &Plan, invoke: Instant, reply: &Reply) -> Option<Excuse> {
        if reply.error_code().as_deref() != Some("unknown") {
            None
        } else if invoke < self.changing_until.get() {
            Some(Excuse::MembershipChange)
        } else if self.forgets_promises.get() {
            Some(Excuse::ForgottenPromise)
        } else {
            // Random stalls can make a proposer seem slow at any time. It is skipped if the others are a majority.
            (plan.nodes >= 3 && plan.faults.are_none()).then_some(Excuse::SlowProposer)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::sim::scenarios::selection::Scenarios;
    use crate::sim::{key_groups, run_recorded, variation};

    /// How often the excuse of the transaction checker may be used in 10,000 requests.
    const LOCK_BALLOT_CEILING: u64 = 10;

    #[test]
    fn a_node_may_refuse_clients_as_a_non_member_only_while_it_joins_or_leaves() {
        let excuses = Excuses::default();
        excuses.unsettled_until.borrow_mut().insert(2, Instant(10));
        let is_excused = |node, at, code: &str| {
            let reply = Reply::Answer { status: 503, version: None, body: format!(r#"{{"error":"{code}"}}"#).into() };
            excuses.for_refusal(node, Instant(at), &reply).is_some()
        };
        assert!(is_excused(2, 9, "not_member"));
        assert!(!is_excused(2, 10, "not_member") && !is_excused(1, 9, "not_member"));
        assert!(!is_excused(2, 9, "unavailable"));
    }

    #[test]
    fn an_excuse_is_common_if_it_exceeds_its_ceiling_by_more_than_the_margin() {
        let report = |excused_slow_proposer| Report { required: 20_000, excused_slow_proposer, ..Report::default() };
        assert_eq!(common_excuse(report(8), 2), None);
        assert!(common_excuse(report(9), 2).unwrap().contains("SlowProposer"));
    }

    /// All of these clusters have transactions, and most have membership changes.
    #[test]
    #[ignore = "long run"]
    fn every_excuse_stays_under_its_ceiling() {
        let drawn = (0..).map(variation::draw);
        let fault_free = drawn.filter(|(plan, _)| plan.faults.are_none() && plan.nodes > 1 && !plan.has_shortage());
        let mut sum = Report::default();
        for (mut plan, variation) in fault_free.take(20) {
            plan.rolling = false;
            if plan.changes.is_none() && plan.seed % 2 == 0 {
                let mut rng = fastrand::Rng::with_seed(plan.seed);
                plan = plan.changing(&mut rng);
            }
            let added = Scenarios { transaction_clients: 5, has_crowd: false, ..Scenarios::draw(&plan) };
            let report = run_recorded(&plan, variation, key_groups::partitioner(&plan), added, &Rc::default());
            sum.add(&report.unwrap_or_else(|violation| panic!("{}", violation.0)));
        }
        assert!(sum.changes > 0 && sum.committed > 0, "{sum:?}");
        assert!(sum.excused_lock_ballot <= (LOCK_BALLOT_CEILING * sum.required).div_ceil(10_000), "{sum:?}");
        assert_eq!(common_excuse(sum, 0), None);
    }
}
