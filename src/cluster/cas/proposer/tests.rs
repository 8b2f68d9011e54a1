//! Tests of the order of a proposer's actions, and of the results that they lead to.

use super::Event::{Done, Failed, Found, Preempted, Refused, Reserved, Unconfirmed};
use super::*;
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, ConditionalWrite, Effect, Increment, Rejection, Verdict};
use crate::base::limits::WAITING_PER_KEY_MAX;
use crate::base::record::State;
use crate::base::row_meta::Metadata;

const DEADLINE: Instant = Instant(100);
const READ: Proposal = Proposal { command: Command::Read, needed: Needed::Majority };

struct Driver {
    proposer: Proposer<(), &'static str>,
    now: Now,
    /// The row of the last accept phase.
    proposed: Option<OwnedEntry>,
}

fn plain(hlc: u64) -> Version {
    Version { hlc, origin: 1 }.with_meta(false)
}

fn ballot(hlc: u64) -> Version {
    plain(hlc).with_meta(true)
}

fn row(hlc: u64) -> OwnedEntry {
    Metadata::default().wrap(plain(hlc), State::text("1"))
}

fn put_if(condition: Condition) -> Proposal {
    Proposal::replace(condition, 2, row(0))
}

fn written(version: Version) -> CasResult<&'static str> {
    CasResult::Decided(Verdict::written(version))
}

impl Driver {
    fn new(uses_paxos: bool, proposal: Proposal) -> Driver {
        let mut proposer = Proposer::new(uses_paxos);
        assert!(proposer.enqueue((), proposal, DEADLINE));
        Driver { proposer, now: Now { instant: Instant(0), wall_ms: 0, epoch: 1 }, proposed: None }
    }

    /// Returns a proposer that has read version 5, and waits for promises of ballot 10.
    fn preparing(proposal: Proposal) -> Driver {
        let mut driver = Driver::new(true, proposal);
        driver.expect(Done, "Read");
        driver.expect(Found(Some(row(5))), "reserve 1 above 5");
        driver.expect(Reserved(plain(10)), "prepare 10");
        driver
    }

    /// Returns a proposer that has proposed to replace version 5 under ballot 10.
    fn accepting() -> Driver {
        let mut driver = Driver::preparing(put_if(Condition::Is(plain(5))));
        driver.expect(Found(Some(row(5))), "accept 10 on 2");
        driver
    }

    #[track_caller]
    fn expect(&mut self, event: Event<&'static str>, expected: &str) {
        let action = match self.proposer.on(event, self.now) {
            Action::Backoff { max } => format!("wait {max:?}"),
            Action::ReserveVersions { above, count } => {
                format!("reserve {count} above {}", above.hlc)
            }
            Action::Prepare { ballot, .. } => format!("prepare {}", ballot.hlc),
            Action::Accept { row, needed } => {
                self.proposed = Some(row.clone());
                match needed {
                    Needed::Majority => format!("accept {} on a majority", row.version.hlc),
                    Needed::AtLeast(count) => format!("accept {} on {count}", row.version.hlc),
                }
            }
            other => format!("{other:?}"),
        };
        assert_eq!(action, expected);
    }

    /// Asserts that the only request is undecided until `event`, and returns its result.
    #[track_caller]
    fn finish(mut self, event: Event<&'static str>) -> CasResult<&'static str> {
        assert_eq!(self.proposer.next_result(), None);
        self.expect(event, "Finished");
        assert!(self.proposer.is_idle());
        self.proposer.next_result().unwrap().1
    }
}

#[test]
fn a_write_is_answered_after_read_prepare_and_accept() {
    assert_eq!(Driver::accepting().finish(Done), written(ballot(10)));
}

#[test]
fn a_false_condition_needs_only_a_read() {
    let mut driver = Driver::new(true, put_if(Condition::Absent));
    driver.expect(Done, "Read");
    let verdict = Verdict::rejected(Rejection::ConditionFalse, plain(5));
    assert_eq!(driver.finish(Found(Some(row(5)))), CasResult::Decided(verdict));
}

#[test]
fn a_row_from_the_prepare_phase_is_chosen_before_it_fails_a_condition() {
    let mut driver = Driver::preparing(put_if(Condition::Is(plain(5))));
    driver.expect(Found(Some(row(7))), "accept 10 on a majority");
    let verdict = Verdict::rejected(Rejection::ConditionFalse, plain(7));
    assert_eq!(driver.finish(Done), CasResult::Decided(verdict));
}

#[test]
fn a_read_that_meets_a_promise_starts_a_higher_round_at_once() {
    let mut driver = Driver::new(true, READ);
    driver.expect(Done, "Read");
    driver.expect(Preempted(ballot(8)), "reserve 1 above 8");
}

#[test]
fn a_proposal_in_doubt_is_handed_back_only_once_a_higher_round_has_ruled_it_out() {
    let mut driver = Driver::accepting();
    driver.proposer.hand_back();
    driver.expect(Unconfirmed, "wait 1ms");
    driver.expect(Done, "reserve 1 above 10");
    driver.expect(Reserved(plain(12)), "prepare 12");
    driver.expect(Found(Some(row(5))), "accept 12 on 2");
    assert_eq!(driver.proposed.as_ref().map(|row| row.as_entry().visible_version()), Some(plain(5)));
    assert_eq!(driver.finish(Done), CasResult::HandedBack(put_if(Condition::Is(plain(5)))));
}

#[test]
fn a_proposal_that_is_chosen_is_not_handed_back() {
    let mut driver = Driver::accepting();
    driver.proposer.hand_back();
    assert_eq!(driver.finish(Done), written(ballot(10)));
}

#[test]
fn promises_of_an_earlier_epoch_do_not_count() {
    let mut driver = Driver::preparing(put_if(Condition::Any));
    driver.now.epoch += 1;
    driver.expect(Found(None), "reserve 1 above 10");
}

#[test]
fn a_proposal_in_doubt_is_settled_by_a_round_and_keeps_its_version() {
    for (event, next) in [(Preempted(ballot(15)), "reserve 1 above 15"), (Unconfirmed, "reserve 1 above 10")] {
        let mut driver = Driver::accepting();
        driver.expect(event, "wait 1ms");
        driver.expect(Done, next);
        driver.expect(Reserved(plain(20)), "prepare 20");
        driver.expect(Found(driver.proposed.clone()), "accept 20 on 2");
        assert_eq!(driver.finish(Done), written(ballot(10)));
    }
}

#[test]
fn the_backoff_doubles_up_to_a_limit_but_not_against_plain_writes() {
    for (is_ballot, waits_ms) in [(true, [1, 2, 4, 8, 16, 32, 64, 128, 128]), (false, [1; 9])] {
        let mut driver = Driver::preparing(put_if(Condition::Any));
        for (hlc, ms) in (11..).step_by(2).zip(waits_ms) {
            let by = plain(hlc).with_meta(is_ballot);
            driver.expect(Preempted(by), &format!("wait {ms}ms"));
            driver.expect(Done, "Read");
            driver.expect(Found(None), &format!("reserve 1 above {hlc}"));
            driver.expect(Reserved(plain(hlc + 1)), &format!("prepare {}", hlc + 1));
        }
    }
}

#[test]
fn a_failure_is_definite_only_if_no_row_can_have_been_stored() {
    let preparing = Driver::preparing(put_if(Condition::Any));
    let failed = CasResult::Failed("disk");
    assert_eq!(preparing.finish(Failed("disk")), failed);
    assert_eq!(Driver::accepting().finish(Refused("disk")), failed);
    assert_eq!(Driver::accepting().finish(Failed("disk")), CasResult::Unknown);
}

#[test]
fn at_its_deadline_a_request_is_contended_unless_it_was_proposed() {
    for (mut driver, result) in
        [(Driver::preparing(put_if(Condition::Any)), CasResult::Contended), (Driver::accepting(), CasResult::Unknown)]
    {
        driver.expect(Preempted(ballot(15)), "wait 1ms");
        driver.now.instant = DEADLINE;
        assert_eq!(driver.finish(Done), result);
    }
}

#[test]
fn increments_that_follow_increments_skip_the_read_and_get_a_version_each() {
    let effect = Effect::Increment(Increment { by: 1, min: 0, max: 9, ttl_ms: None });
    let write = ConditionalWrite { effect, ..ConditionalWrite::replace(Condition::Any, row(0)) };
    let increment = Proposal { command: Command::Write(write), needed: Needed::AtLeast(2) };
    let mut driver = Driver::preparing(increment.clone());
    driver.expect(Found(Some(row(5))), "accept 10 on 2");
    for _ in 0..3 {
        assert!(driver.proposer.enqueue((), increment.clone(), DEADLINE));
    }
    driver.expect(Done, "reserve 3 above 10");
}

#[test]
fn a_known_intent_is_read_again_only_from_its_second_check() {
    let id = |started_ms| TransactionId { started_ms, record: 1, attempt: 1 };
    let locked = Metadata { intent: Some(id(1)), ..Metadata::rewritten(plain(5)) }.wrap(ballot(6), State::text("1"));
    let lock = Proposal { command: Command::Step(TransactionStep::Lock { adds_data: true }, id(2)), ..READ };
    let mut driver = Driver::new(true, READ);
    driver.expect(Done, "Read");
    driver.expect(Found(Some(locked)), "Finished");
    assert!(driver.proposer.enqueue((), lock, DEADLINE));
    driver.expect(Done, "Finished");
    for action in ["Finished", "Read"] {
        driver.proposer.check_blocked(driver.now.instant, Duration::from_secs(2), |()| false);
        driver.expect(Done, action);
    }
    driver.expect(Found(Some(row(7))), "reserve 1 above 7");
}

#[test]
fn a_full_queue_takes_reads_but_no_writes() {
    let mut driver = Driver::accepting();
    let mut enqueue = |proposal| driver.proposer.enqueue((), proposal, DEADLINE);
    assert!((1..WAITING_PER_KEY_MAX).all(|_| enqueue(put_if(Condition::Any))));
    assert!(!enqueue(put_if(Condition::Any)) && enqueue(READ));
}

#[test]
fn a_standalone_node_holds_plain_writes_until_its_row_goes_to_the_log() {
    let mut driver = Driver::new(false, put_if(Condition::Is(plain(5))));
    for action in ["DrainLog", "Read"] {
        driver.expect(Done, action);
        assert!(driver.proposer.is_reading());
    }
    driver.expect(Found(Some(row(5))), "reserve 1 above 5");
    driver.expect(Reserved(plain(10)), "accept 10 on 2");
    assert!(!driver.proposer.is_reading());
    assert_eq!(driver.finish(Done), written(plain(10)));
}

/// Seed 9003738: two proposers whose phases took 20 to 50 ms preempted each other eight times in a row.
#[test]
fn a_proposer_that_loses_again_waits_in_proportion_to_its_round() {
    let mut driver = Driver::preparing(put_if(Condition::Is(plain(5))));
    driver.expect(Preempted(ballot(11)), "wait 1ms");
    driver.expect(Done, "Read");
    driver.expect(Preempted(ballot(11)), "reserve 1 above 11");
    driver.expect(Reserved(plain(12)), "prepare 12");
    driver.now.instant = driver.now.instant + Duration::from_millis(25);
    driver.expect(Preempted(ballot(13)), "wait 64ms");
}

/// Returns a proposer that has skipped its read because of the local version 5, and waits for promises of ballot 10.
fn guessing() -> Driver {
    let mut driver = Driver::new(true, put_if(Condition::Is(plain(5))));
    driver.expect(Done, "Read");
    assert!(driver.proposer.skip_read(Some(row(4).as_entry()), driver.now).is_none());
    let skipped = driver.proposer.skip_read(Some(row(5).as_entry()), driver.now).unwrap();
    driver.expect(skipped, "reserve 1 above 5");
    driver.expect(Reserved(plain(10)), "prepare 10");
    driver
}

#[test]
fn a_wrong_guess_stores_the_current_value_again() {
    let mut driver = guessing();
    driver.expect(Found(Some(row(7))), "accept 10 on a majority");
    assert_eq!(driver.proposed.as_ref().unwrap().as_entry().visible_version(), plain(7));
    assert_eq!(driver.finish(Done), CasResult::Decided(Verdict::rejected(Rejection::ConditionFalse, plain(7))));
}

#[test]
fn a_guess_whose_prepare_is_refused_is_followed_by_a_read() {
    let mut preempted = guessing();
    preempted.expect(Preempted(plain(12)), "wait 1ms");
    preempted.expect(Done, "Read");
    let mut refused = guessing();
    refused.expect(Refused("full"), "Read");
    for driver in [preempted, refused] {
        assert!(!driver.proposer.may_skip_read());
        let verdict = Verdict::rejected(Rejection::ConditionFalse, plain(12));
        assert_eq!(driver.finish(Found(Some(row(12)))), CasResult::Decided(verdict));
    }
}

#[test]
fn a_guess_whose_prepare_times_out_fails_with_that_cause() {
    let mut driver = guessing();
    driver.now.instant = DEADLINE;
    assert_eq!(driver.finish(Refused("timeout")), CasResult::Failed("timeout"));
}
