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
    let mut it = Scenario::running();
    it.advance();
    assert_eq!(it.last().operation, Operation::Renew(version(1)));
    let extend = Action::Order(Order::Extend(deadlines(it.now)));
    it.now = it.now + Duration::from_secs(1);
    assert_eq!(it.reply(Reply::Applied(version(2))), [extend]);
    assert_eq!(it.step(Event::Ended(Ending::Exited(Exit::Code(7)))), []);
    assert_eq!(it.last().operation, Operation::Release(version(2)));
    assert_eq!(exit_code(&it.reply(Reply::Applied(version(3)))), 7);
}

#[test]
fn a_waiter_sends_one_long_poll_and_gives_up_when_its_time_is_over() {
    let mut it = Scenario::start(Some(20));
    assert_eq!(it.reply(Reply::Unmet(Some(version(1)))), []);
    assert_eq!(exit_code(&it.advance()), 1);
    assert_eq!((it.now, it.sent.len()), (second(20), 2));
    assert_eq!(it.last().operation, Operation::Wait);
}

#[test]
fn a_long_wait_is_explained_once() {
    let mut it = Scenario::start(Some(20));
    it.holder.config.explain_at = Some(second(2));
    assert_eq!(it.reply(Reply::Unmet(Some(version(1)))), []);
    assert_eq!(it.advance(), [Action::ExplainWait(0)]);
    assert_eq!((it.now, it.holder.due()), (second(2), Some(second(20))));
}

#[test]
fn without_time_to_wait_each_node_is_still_tried_once() {
    let mut it = Scenario::start(Some(0));
    it.reply(failure(Cause::Unreachable));
    assert_eq!(exit_code(&it.reply(Reply::Unmet(Some(version(1))))), 1);
    let mut it = Scenario::start(Some(0));
    assert_eq!(exit_code(&it.fail_everywhere(Cause::Unavailable)), 3);
}

#[test]
fn a_waiter_outlasts_an_outage_but_not_a_wrong_address_or_a_refusal() {
    for cause in [Cause::Unreachable, Cause::Refused] {
        assert_eq!(exit_code(&Scenario::start(None).fail_everywhere(cause)), 3);
    }
    let mut it = Scenario::start(None);
    it.reply(failure(Cause::Refused));
    it.reply(failure(Cause::Unreachable));
    assert_eq!(exit_code(&it.reply(failure(Cause::Unreachable))), 3);

    let mut it = Scenario::start(None);
    it.reply(Reply::Unmet(Some(version(1))));
    it.reply(failure(Cause::Unreachable));
    let warning = Action::Warn("it failed; trying again".to_owned());
    assert_eq!(it.fail_everywhere(Cause::Unreachable), [warning]);
    it.advance();
    let actions = it.reply(Reply::Applied(version(2)));
    assert_eq!(actions, [Action::Start(version(2), deadlines(second(0)))]);
}

#[test]
fn a_stale_replica_does_not_make_a_waiter_spin() {
    let mut it = Scenario::start(None);
    for _ in 0..20 {
        it.reply(Reply::Unmet(Some(version(1))));
        if it.last().operation != Operation::Wait {
            it.advance();
        }
        it.reply(Reply::WaitOver);
    }
    assert!(it.now > second(10), "{:?}", it.now);
}

#[test]
fn a_renewal_that_hangs_moves_to_every_node_before_the_deadline_and_counts_from_its_first_attempt() {
    let mut it = Scenario::running();
    it.advance();
    let first = it.last();
    let first_sent = it.now;
    for node in [1, 2] {
        it.advance();
        assert_eq!((it.last().node, it.last().sequence), (node, first.sequence));
    }
    assert!(it.now < deadlines(second(0)).terminate_at());
    let extend = Action::Order(Order::Extend(deadlines(first_sent)));
    let last = it.last();
    let late = Event::Reply(first, Reply::Applied(version(2)));
    assert_eq!(it.step(late), [extend]);
    assert_eq!(it.step(Event::Reply(last, Reply::Applied(version(2)))), []);
    assert_eq!(it.step(Event::Reply(last, Reply::Unmet(None))), []);
}

#[test]
fn a_lock_that_is_confirmed_late_is_renewed_before_the_command_starts() {
    let late = || {
        let mut it = Scenario::start(None);
        it.advance();
        assert_eq!(it.last().sequence, it.sent[0].sequence);
        assert_eq!(it.reply(Reply::Applied(version(1))), []);
        assert_eq!(it.last().operation, Operation::Renew(version(1)));
        it
    };
    let start = Action::Start(version(1), deadlines(second(6)));
    assert_eq!(late().reply(Reply::Applied(version(2))), [start]);
    let mut it = late();
    assert_eq!(it.reply(Reply::Unmet(Some(version(2)))), []);
    let start = Action::Start(version(3), deadlines(second(6)));
    assert_eq!(it.reply(Reply::Applied(version(3))), [start]);
}

#[test]
fn a_renewal_with_an_unknown_outcome_is_resolved_before_the_release() {
    let mut it = Scenario::running();
    it.advance();
    assert_eq!(it.step(Event::Ended(Ending::Exited(Exit::Code(0)))), []);
    it.reply(failure(Cause::Unavailable));
    assert_eq!(it.last().operation, Operation::Renew(version(1)));
    it.reply(Reply::Applied(version(2)));
    assert_eq!(it.last().operation, Operation::Release(version(2)));
}

#[test]
fn an_overwritten_lock_ends_the_command_and_is_not_released() {
    let mut it = Scenario::running();
    it.advance();
    let actions = it.reply(Reply::Unmet(Some(version(9))));
    assert_eq!(actions, [Action::Order(Order::Terminate)]);
    assert_eq!(exit_code(&it.step(Event::Ended(Ending::Exited(Exit::Code(0))))), 4);
    assert_eq!(it.sent.len(), 2);
}

#[test]
fn a_refused_release_means_a_lost_lock_unless_an_earlier_attempt_explains_it() {
    for (has_retried, exit) in [(false, 4), (true, 0)] {
        let mut it = Scenario::running();
        it.step(Event::Ended(Ending::Exited(Exit::Code(0))));
        if has_retried {
            it.reply(failure(Cause::Unreachable));
        }
        assert_eq!(exit_code(&it.reply(Reply::Unmet(Some(version(9))))), exit);
    }
}

#[test]
fn silent_nodes_delay_the_exit_only_for_a_while() {
    for (ending, exit) in [(Ending::Exited(Exit::Code(7)), 7), (Ending::Terminated, 4)] {
        let mut it = Scenario::running();
        let mut actions = it.step(Event::Ended(ending));
        while actions.is_empty() && it.now < second(10) {
            actions = it.advance();
        }
        assert_eq!(exit_code(&actions), exit);
    }
}

#[test]
fn a_signal_ends_the_wait_or_reaches_the_command_once() {
    let mut it = Scenario::start(None);
    it.reply(Reply::Unmet(Some(version(1))));
    let interrupted = [Action::EndByInterrupt, Action::Exit(Ok(130))];
    assert_eq!(it.signal(true), interrupted);

    let mut it = Scenario::start(None);
    assert_eq!(it.signal(false), []);
    assert_eq!(it.reply(Reply::Applied(version(1))), []);
    assert_eq!(it.last().operation, Operation::Release(version(1)));
    assert_eq!(exit_code(&it.reply(Reply::Applied(version(2)))), 130);

    let mut it = Scenario::running();
    assert_eq!(it.signal(true), [Action::Order(Order::KeyboardSignal(2))]);
    assert_eq!(it.signal(false), [Action::Order(Order::Signal(2))]);
}

#[test]
fn ctrl_c_interrupts_the_caller_after_the_release_only_if_the_command_has_died_of_it() {
    for (is_pressed, exit, is_interrupted) in
        [(true, Exit::Signal(SIGINT), true), (true, Exit::Code(130), false), (false, Exit::Signal(SIGINT), false)]
    {
        let mut it = Scenario::running();
        if is_pressed {
            it.signal(true);
        }
        assert_eq!(it.step(Event::Ended(Ending::Exited(exit))), []);
        let actions = it.reply(Reply::Applied(version(2)));
        assert_eq!(actions.contains(&Action::EndByInterrupt), is_interrupted);
        assert_eq!(exit_code(&actions), 130);
    }
}

#[test]
fn a_lock_that_is_always_confirmed_late_is_released_and_given_up() {
    let mut it = Scenario::start(None);
    let last = u64::from(LOCK_LATE_GRANTS_MAX);
    for grant in 1..=last {
        it.now = it.now + Duration::from_secs(4);
        assert_eq!(it.reply(Reply::Applied(version(grant))), []);
    }
    assert_eq!(it.last().operation, Operation::Release(version(last)));
    assert_eq!(exit_code(&it.reply(Reply::Applied(version(last + 1)))), 3);
}

#[test]
fn a_lock_that_is_confirmed_late_after_the_wait_gets_one_renewal() {
    let mut it = Scenario::start(Some(1));
    for (grant, next) in [(1, Operation::Renew(version(1))), (2, Operation::Release(version(2)))] {
        it.now = it.now + Duration::from_secs(4);
        assert_eq!(it.reply(Reply::Applied(version(grant))), []);
        assert_eq!(it.last().operation, next);
    }
    assert_eq!(exit_code(&it.reply(Reply::Applied(version(3)))), 3);
}

#[test]
fn ctrl_c_does_not_hide_that_the_lock_was_lost() {
    let mut it = Scenario::running();
    it.signal(true);
    it.step(Event::Ended(Ending::Exited(Exit::Signal(SIGINT))));
    let actions = it.reply(Reply::Unmet(Some(version(9))));
    assert!(!actions.contains(&Action::EndByInterrupt));
    assert_eq!(exit_code(&actions), 4);
}
