//! Scenarios for the state machine of `kvstore lock`, with a lease of 15 s and three nodes.

use super::*;

const TTL: Duration = Duration::from_secs(15);

fn version(hlc: u64) -> Version {
    Version { hlc, origin: 1 }
}

fn second(number: u64) -> Instant {
    Instant(0) + Duration::from_secs(number)
}

fn deadlines(since: Instant) -> Deadlines {
    Schedule::of(TTL).deadlines(since)
}

fn failure(cause: Cause) -> Reply {
    Reply::Failed(cause, StartError::new("it failed", "a hint"))
}

/// A holder with a virtual clock. Each step returns the actions other than requests, which are collected in `sent`.
struct Scenario {
    holder: Holder,
    now: Instant,
    sent: Vec<Attempt>,
}

impl Scenario {
    /// Returns a holder that has sent its first request at time zero.
    fn start(wait_seconds: Option<u64>) -> Scenario {
        let config = Config {
            name: "job".to_owned(),
            nodes: ["a", "b", "c"].map(str::to_owned).to_vec(),
            schedule: Schedule::of(TTL),
            timeout: Duration::from_secs(5),
            wait_until: wait_seconds.map(second),
            explain_at: None,
        };
        let mut scenario = Scenario { holder: Holder::new(config, second(0)), now: second(0), sent: Vec::new() };
        assert_eq!(scenario.advance(), []);
        scenario
    }

    /// Returns a holder that has acquired the lock with version 1 at time zero.
    fn running() -> Scenario {
        let mut scenario = Scenario::start(None);
        let start = Action::Start(version(1), deadlines(second(0)));
        assert_eq!(scenario.reply(Reply::Applied(version(1))), [start]);
        scenario
    }

    fn step(&mut self, event: Event) -> Vec<Action> {
        let mut actions = self.holder.step(self.now, event);
        actions.retain(|action| match action {
            Action::Send(attempt) => {
                self.sent.push(*attempt);
                false
            }
            _ => true,
        });
        actions
    }

    /// Advances the clock to the next timer.
    fn advance(&mut self) -> Vec<Action> {
        self.now = self.now.max(self.holder.due().expect("a timer is set"));
        self.step(Event::Timer)
    }

    fn last(&self) -> Attempt {
        *self.sent.last().expect("a request was sent")
    }

    fn reply(&mut self, reply: Reply) -> Vec<Action> {
        self.step(Event::Reply(self.last(), reply))
    }

    fn signal(&mut self, is_from_keyboard: bool) -> Vec<Action> {
        self.step(Event::Signal(Signal { number: SIGINT, is_from_keyboard }))
    }

    /// Lets all three nodes fail, and returns the actions after the last failure.
    fn fail_everywhere(&mut self, cause: Cause) -> Vec<Action> {
        assert_eq!(self.reply(failure(cause)), []);
        assert_eq!(self.reply(failure(cause)), []);
        self.reply(failure(cause))
    }
}

#[track_caller]
fn exit_code(actions: &[Action]) -> u8 {
    match actions.last() {
        Some(Action::Exit(Ok(code))) => *code,
        Some(Action::Exit(Err(failure))) => failure.exit,
        _ => panic!("no exit in {actions:?}"),
    }
}

#[test]
fn a_lease_counts_from_its_request_and_the_latest_version_is_released() {
    let mut scenario = Scenario::running();
    scenario.advance();
    assert_eq!(scenario.last().operation, Operation::Renew(version(1)));
    let extend = Action::Order(Order::Extend(deadlines(scenario.now)));
    scenario.now = scenario.now + Duration::from_secs(1);
    assert_eq!(scenario.reply(Reply::Applied(version(2))), [extend]);
    assert_eq!(scenario.step(Event::Ended(Ending::Exited(Exit::Code(7)))), []);
    assert_eq!(scenario.last().operation, Operation::Release(version(2)));
    assert_eq!(exit_code(&scenario.reply(Reply::Applied(version(3)))), 7);
}

#[test]
fn a_waiter_sends_one_long_poll_and_gives_up_when_its_time_is_over() {
    let mut scenario = Scenario::start(Some(20));
    assert_eq!(scenario.reply(Reply::Unmet(Some(version(1)))), []);
    assert_eq!(exit_code(&scenario.advance()), 1);
    assert_eq!((scenario.now, scenario.sent.len()), (second(20), 2));
    assert_eq!(scenario.last().operation, Operation::Wait);
}

#[test]
fn a_long_wait_is_explained_once() {
    let mut scenario = Scenario::start(Some(20));
    scenario.holder.config.explain_at = Some(second(2));
    assert_eq!(scenario.reply(Reply::Unmet(Some(version(1)))), []);
    assert_eq!(scenario.advance(), [Action::ExplainWait(0)]);
    assert_eq!((scenario.now, scenario.holder.due()), (second(2), Some(second(20))));
}

#[test]
fn without_time_to_wait_each_node_is_still_tried_once() {
    let mut scenario = Scenario::start(Some(0));
    scenario.reply(failure(Cause::Unreachable));
    assert_eq!(exit_code(&scenario.reply(Reply::Unmet(Some(version(1))))), 1);
    let mut scenario = Scenario::start(Some(0));
    assert_eq!(exit_code(&scenario.fail_everywhere(Cause::Unavailable)), 3);
}

#[test]
fn a_waiter_that_gives_up_releases_a_lock_that_it_may_have_taken() {
    for (wait_seconds, exit) in [(Some(0), 3), (None, 130)] {
        let mut scenario = Scenario::start(wait_seconds);
        if wait_seconds.is_none() {
            scenario.signal(false);
        }
        assert_eq!(scenario.fail_everywhere(Cause::Unknown), []);
        scenario.advance();
        assert_eq!(scenario.last().sequence, scenario.sent[0].sequence);
        assert_eq!(scenario.reply(Reply::Applied(version(1))), []);
        assert_eq!(scenario.last().operation, Operation::Release(version(1)));
        assert_eq!(exit_code(&scenario.reply(Reply::Applied(version(2)))), exit);
    }
}

#[test]
fn a_waiter_outlasts_an_outage_but_not_a_wrong_address_or_a_refusal() {
    for cause in [Cause::Unreachable, Cause::Refused] {
        assert_eq!(exit_code(&Scenario::start(None).fail_everywhere(cause)), 3);
    }
    let mut scenario = Scenario::start(None);
    scenario.reply(failure(Cause::Refused));
    scenario.reply(failure(Cause::Unreachable));
    assert_eq!(exit_code(&scenario.reply(failure(Cause::Unreachable))), 3);

    let mut scenario = Scenario::start(None);
    scenario.reply(Reply::Unmet(Some(version(1))));
    scenario.reply(failure(Cause::Unreachable));
    let warning = Action::Warn("it failed; trying again".to_owned());
    assert_eq!(scenario.fail_everywhere(Cause::Unreachable), [warning]);
    scenario.advance();
    let actions = scenario.reply(Reply::Applied(version(2)));
    assert_eq!(actions, [Action::Start(version(2), deadlines(second(0)))]);
}

#[test]
fn a_stale_replica_does_not_make_a_waiter_spin() {
    let mut scenario = Scenario::start(None);
    for _ in 0..20 {
        scenario.reply(Reply::Unmet(Some(version(1))));
        if scenario.last().operation != Operation::Wait {
            scenario.advance();
        }
        scenario.reply(Reply::WaitOver);
    }
    assert!(scenario.now > second(10), "{:?}", scenario.now);
}

#[test]
fn a_renewal_that_hangs_moves_to_every_node_before_the_deadline_and_counts_from_its_first_attempt() {
    let mut scenario = Scenario::running();
    scenario.advance();
    let first = scenario.last();
    let first_sent = scenario.now;
    for node in [1, 2] {
        scenario.advance();
        assert_eq!((scenario.last().node, scenario.last().sequence), (node, first.sequence));
    }
    assert!(scenario.now < deadlines(second(0)).terminate_at());
    let extend = Action::Order(Order::Extend(deadlines(first_sent)));
    let last = scenario.last();
    let late = Event::Reply(first, Reply::Applied(version(2)));
    assert_eq!(scenario.step(late), [extend]);
    assert_eq!(scenario.step(Event::Reply(last, Reply::Applied(version(2)))), []);
    assert_eq!(scenario.step(Event::Reply(last, Reply::Unmet(None))), []);
}

#[test]
fn a_lock_that_is_confirmed_late_is_renewed_before_the_command_starts() {
    let late = || {
        let mut scenario = Scenario::start(None);
        scenario.advance();
        assert_eq!(scenario.last().sequence, scenario.sent[0].sequence);
        assert_eq!(scenario.reply(Reply::Applied(version(1))), []);
        assert_eq!(scenario.last().operation, Operation::Renew(version(1)));
        scenario
    };
    let start = Action::Start(version(1), deadlines(second(6)));
    assert_eq!(late().reply(Reply::Applied(version(2))), [start]);
    let mut scenario = late();
    assert_eq!(scenario.reply(Reply::Unmet(Some(version(2)))), []);
    let start = Action::Start(version(3), deadlines(second(6)));
    assert_eq!(scenario.reply(Reply::Applied(version(3))), [start]);
}

#[test]
fn a_renewal_with_an_unknown_outcome_is_resolved_before_the_release() {
    let mut scenario = Scenario::running();
    scenario.advance();
    assert_eq!(scenario.step(Event::Ended(Ending::Exited(Exit::Code(0)))), []);
    scenario.reply(failure(Cause::Unavailable));
    assert_eq!(scenario.last().operation, Operation::Renew(version(1)));
    scenario.reply(Reply::Applied(version(2)));
    assert_eq!(scenario.last().operation, Operation::Release(version(2)));
}

#[test]
fn an_overwritten_lock_ends_the_command_and_is_not_released() {
    let mut scenario = Scenario::running();
    scenario.advance();
    let actions = scenario.reply(Reply::Unmet(Some(version(9))));
    assert_eq!(actions, [Action::Order(Order::Terminate)]);
    assert_eq!(exit_code(&scenario.step(Event::Ended(Ending::Exited(Exit::Code(0))))), 4);
    assert_eq!(scenario.sent.len(), 2);
}

#[test]
fn a_refused_release_means_a_lost_lock_unless_an_earlier_attempt_explains_it() {
    for (has_retried, exit) in [(false, 4), (true, 0)] {
        let mut scenario = Scenario::running();
        scenario.step(Event::Ended(Ending::Exited(Exit::Code(0))));
        if has_retried {
            scenario.reply(failure(Cause::Unreachable));
        }
        assert_eq!(exit_code(&scenario.reply(Reply::Unmet(Some(version(9))))), exit);
    }
}

#[test]
fn silent_nodes_delay_the_exit_only_for_a_while() {
    for (ending, exit) in [(Ending::Exited(Exit::Code(7)), 7), (Ending::Terminated, 4)] {
        let mut scenario = Scenario::running();
        let mut actions = scenario.step(Event::Ended(ending));
        while actions.is_empty() && scenario.now < second(10) {
            actions = scenario.advance();
        }
        assert_eq!(exit_code(&actions), exit);
    }
}

#[test]
fn a_signal_ends_the_wait_or_reaches_the_command_once() {
    let mut scenario = Scenario::start(None);
    scenario.reply(Reply::Unmet(Some(version(1))));
    let interrupted = [Action::EndByInterrupt, Action::Exit(Ok(130))];
    assert_eq!(scenario.signal(true), interrupted);

    let mut scenario = Scenario::start(None);
    assert_eq!(scenario.signal(false), []);
    assert_eq!(scenario.reply(Reply::Applied(version(1))), []);
    assert_eq!(scenario.last().operation, Operation::Release(version(1)));
    assert_eq!(exit_code(&scenario.reply(Reply::Applied(version(2)))), 130);

    let mut scenario = Scenario::running();
    assert_eq!(scenario.signal(true), [Action::Order(Order::KeyboardSignal(2))]);
    assert_eq!(scenario.signal(false), [Action::Order(Order::Signal(2))]);
}

#[test]
fn ctrl_c_interrupts_the_caller_after_the_release_only_if_the_command_has_died_of_it() {
    for (is_pressed, exit, is_interrupted) in
        [(true, Exit::Signal(SIGINT), true), (true, Exit::Code(130), false), (false, Exit::Signal(SIGINT), false)]
    {
        let mut scenario = Scenario::running();
        if is_pressed {
            scenario.signal(true);
        }
        assert_eq!(scenario.step(Event::Ended(Ending::Exited(exit))), []);
        let actions = scenario.reply(Reply::Applied(version(2)));
        assert_eq!(actions.contains(&Action::EndByInterrupt), is_interrupted);
        assert_eq!(exit_code(&actions), 130);
    }
}

#[test]
fn a_lock_that_is_always_confirmed_late_is_released_and_given_up() {
    let mut scenario = Scenario::start(None);
    let last = u64::from(LOCK_LATE_GRANTS_MAX);
    for grant in 1..=last {
        scenario.now = scenario.now + Duration::from_secs(4);
        assert_eq!(scenario.reply(Reply::Applied(version(grant))), []);
    }
    assert_eq!(scenario.last().operation, Operation::Release(version(last)));
    assert_eq!(exit_code(&scenario.reply(Reply::Applied(version(last + 1)))), 3);
}

#[test]
fn a_lock_that_is_confirmed_late_after_the_wait_gets_one_renewal() {
    let mut scenario = Scenario::start(Some(1));
    for (grant, next) in [(1, Operation::Renew(version(1))), (2, Operation::Release(version(2)))] {
        scenario.now = scenario.now + Duration::from_secs(4);
        assert_eq!(scenario.reply(Reply::Applied(version(grant))), []);
        assert_eq!(scenario.last().operation, next);
    }
    assert_eq!(exit_code(&scenario.reply(Reply::Applied(version(3)))), 3);
}

#[test]
fn ctrl_c_does_not_hide_that_the_lock_was_lost() {
    let mut scenario = Scenario::running();
    scenario.signal(true);
    scenario.step(Event::Ended(Ending::Exited(Exit::Signal(SIGINT))));
    let actions = scenario.reply(Reply::Unmet(Some(version(9))));
    assert!(!actions.contains(&Action::EndByInterrupt));
    assert_eq!(exit_code(&actions), 4);
}
