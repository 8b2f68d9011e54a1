//! Pure. The state machine of `kvstore lock`: it acquires the lock, renews the lease and releases the lock.
//!
//! One operation is in progress at a time. It is retried on node after node with the same idempotency key until its
//! outcome is known, so the next operation always names the version that the key has. A lease counts from the first
//! attempt of its operation, because any attempt may be the one that was applied. The watchdog enforces the deadlines.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::lease::{Deadlines, Schedule};
use super::request::{Attempt, Cause, Operation, POLL_WAIT, Reply};
use super::supervisor::{Ending, Order};
use crate::base::limits::LOCK_LATE_GRANTS_MAX;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cli::StartError;
use crate::cli::client::{NOT_DONE, NOT_FOUND, UNKNOWN};
use crate::rt::threaded::process::{Exit, SIGINT, Signal};

/// The exit codes for a lock that somebody else holds, and for a lease that was lost.
const NOT_ACQUIRED: u8 = NOT_FOUND;
const LEASE_LOST: u8 = UNKNOWN;

/// The initial and the maximum pause before requests that have made no progress are repeated.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

const STATUS_HINT: &str = "kvstore status shows the state of the nodes";
const INTERRUPTED_HINT: &str = "the command may have done only a part of its work";

/// The exit code of the command, or the failure of `kvstore lock`.
pub(super) type Outcome = Result<u8, StartError>;

pub(super) struct Config {
    /// The name of the lock, for messages.
    pub(super) name: String,
    pub(super) nodes: Vec<String>,
    pub(super) schedule: Schedule,
    /// How long to wait for an answer.
    pub(super) timeout: Duration,
    /// When to stop waiting for the lock.
    pub(super) wait_until: Option<Instant>,
    /// When to tell the user what the wait is for. It is `None` once that is done, or if it is not wanted.
    pub(super) explain_at: Option<Instant>,
}

#[derive(Debug)]
pub(super) enum Event {
    Reply(Attempt, Reply),
    Signal(Signal),
    Ended(Ending),
    Timer,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Send(Attempt),
    /// Start the command with this fencing token.
    Start(Version, Deadlines),
    Order(Order),
    Warn(String),
    /// Ask the node with this index what the key holds, and tell the user.
    ExplainWait(usize),
    /// End by the default action of SIGINT, without which a calling shell would go on with its script.
    EndByInterrupt,
    Exit(Outcome),
}

enum Stage {
    /// The command has not been started.
    Acquiring,
    Running,
    /// The lock is being released. Failed requests are repeated until `give_up_at`, and until each node was tried.
    Finishing {
        outcome: Outcome,
        give_up_at: Instant,
    },
    Done,
}

#[derive(Clone, Copy)]
struct Lease {
    /// The version with which the lock was acquired.
    fence: Version,
    /// The version of the last renewal.
    version: Version,
    /// When the request that wrote `version` was first sent.
    since: Instant,
}

pub(super) struct Holder {
    config: Config,
    stage: Stage,
    lease: Option<Lease>,
    /// The attempt that is in flight, or else the next one.
    attempt: Attempt,
    is_in_flight: bool,
    /// When the attempt times out or is sent. It is `None` after the lock was lost.
    attempt_due: Option<Instant>,
    /// When the first attempt of the current operation was sent.
    first_sent: Option<Instant>,
    /// Why the last attempt of the current operation has failed.
    last_error: Option<String>,
    /// The refusal that a node has given to the current operation, if any.
    refusal: Option<StartError>,
    /// True if a failed attempt of the current operation may have been applied.
    may_be_applied: bool,
    has_reached_node: bool,
    /// The version of another holder at the last attempt to acquire, and the pause before the next attempt.
    other_holder: Option<(Option<Version>, Duration)>,
    /// The number of writes that were confirmed too late to start the command.
    late_grants: u32,
    has_received_sigint: bool,
    /// What has ended the command or the wait for the lock.
    exit: Option<Exit>,
    actions: Vec<Action>,
}

impl Holder {
    pub(super) fn new(config: Config, now: Instant) -> Holder {
        Holder {
            config,
            stage: Stage::Acquiring,
            lease: None,
            attempt: Attempt { operation: Operation::Acquire, sequence: 0, retries: 0, node: 0 },
            is_in_flight: false,
            attempt_due: Some(now),
            first_sent: None,
            last_error: None,
            refusal: None,
            may_be_applied: false,
            has_reached_node: false,
            other_holder: None,
            late_grants: 0,
            has_received_sigint: false,
            exit: None,
            actions: Vec::new(),
        }
    }

    /// Returns when [`Event::Timer`] is due.
    pub(super) fn due(&self) -> Option<Instant> {
        let is_waiting = self.attempt.operation == Operation::Wait;
        let of_wait = [self.config.wait_until, self.config.explain_at];
        let of_wait = of_wait.into_iter().flatten().filter(|_| is_waiting);
        self.attempt_due.into_iter().chain(of_wait).min()
    }

    pub(super) fn step(&mut self, now: Instant, event: Event) -> Vec<Action> {
        match event {
            Event::Reply(attempt, reply) => self.on_reply(now, attempt, reply),
            Event::Signal(signal) => self.on_signal(now, signal),
            Event::Ended(ending) => {
                if let Ending::Exited(exit) = ending {
                    self.exit = Some(exit);
                }
                let outcome = self.outcome_of(ending);
                self.finish(now, outcome, now + self.config.timeout);
            }
            Event::Timer => {}
        }
        self.run_timers(now);
        std::mem::take(&mut self.actions)
    }

    fn on_signal(&mut self, now: Instant, signal: Signal) {
        let number = signal.number;
        self.has_received_sigint |= number == SIGINT;
        match self.stage {
            Stage::Running if signal.is_user_defined() => {
                self.actions.push(Action::Order(Order::UserSignal(number)));
            }
            _ if signal.is_user_defined() => {}
            Stage::Acquiring => {
                let exit = Exit::Signal(number);
                self.exit = Some(exit);
                self.finish(now, Ok(exit.code()), now + self.config.timeout);
            }
            Stage::Running if signal.is_from_keyboard => {
                self.actions.push(Action::Order(Order::KeyboardSignal(number)));
            }
            Stage::Running => self.actions.push(Action::Order(Order::Signal(number))),
            Stage::Finishing { .. } | Stage::Done => {}
        }
    }

    fn run_timers(&mut self, now: Instant) {
        let is_due = |holder: &Holder| holder.attempt_due.is_some_and(|due| due <= now);
        if self.attempt.operation == Operation::Wait && self.is_wait_over(now) {
            let error = format!("somebody else holds the lock {:?}", self.config.name);
            let hint = "kvstore get with the lock's name prints its holder";
            self.finish(now, failed(NOT_ACQUIRED, error, hint), now);
        }
        let is_waiting = matches!(self.stage, Stage::Acquiring) && self.attempt.operation == Operation::Wait;
        if is_waiting && self.config.explain_at.take_if(|at| *at <= now).is_some() {
            self.actions.push(Action::ExplainWait(self.attempt.node));
        }
        if self.is_in_flight && is_due(self) {
            let node = &self.config.nodes[self.attempt.node];
            let failure = StartError::new(format!("no answer from {node} in time"), STATUS_HINT);
            self.on_failure(now, Cause::Unknown, failure);
        }
        if !self.is_in_flight && is_due(self) {
            self.is_in_flight = true;
            self.first_sent.get_or_insert(now);
            self.attempt_due = Some(now + self.attempt_timeout());
            self.actions.push(Action::Send(self.attempt));
        }
    }

    fn attempt_timeout(&self) -> Duration {
        let timeout = self.config.timeout;
        match self.attempt.operation {
            // The request has a timeout of its own, which does not cover the lookup of the node's name.
            Operation::Acquire => timeout + PAUSE_MAX,
            Operation::Wait => POLL_WAIT + timeout,
            Operation::Renew(_) | Operation::Release(_) => timeout.min(self.config.schedule.attempt_timeout()),
        }
    }

    /// True if the command has not been started and the time of `-wait` is over.
    fn is_wait_over(&self, now: Instant) -> bool {
        matches!(self.stage, Stage::Acquiring) && self.config.wait_until.is_some_and(|until| until <= now)
    }

    /// Makes `operation` the current one, to be sent at `send_at`.
    fn begin(&mut self, operation: Operation, send_at: Instant) {
        self.end_operation();
        self.attempt.operation = operation;
        self.attempt_due = Some(send_at);
    }

    /// Ends the current operation, so that further replies to its attempts are ignored.
    fn end_operation(&mut self) {
        self.attempt.sequence += 1;
        self.attempt.retries = 0;
        self.is_in_flight = false;
        self.attempt_due = None;
        self.first_sent = None;
        self.last_error = None;
        self.refusal = None;
        self.may_be_applied = false;
    }

    fn on_reply(&mut self, now: Instant, attempt: Attempt, reply: Reply) {
        let is_current = self.first_sent.is_some() && attempt.sequence == self.attempt.sequence;
        self.has_reached_node |= !matches!(reply, Reply::Failed(Cause::Unreachable, _));
        match reply {
            // The success of an attempt that has timed out still decides its operation.
            Reply::Applied(version) if is_current => self.on_applied(now, version),
            _ if !is_current || attempt != self.attempt => {}
            Reply::Unmet(version) if attempt.operation != Operation::Wait => {
                self.on_unmet(now, version);
            }
            Reply::Failed(cause, failure) => self.on_failure(now, cause, failure),
            _ => self.begin(Operation::Acquire, now),
        }
    }

    fn on_applied(&mut self, now: Instant, version: Version) {
        let operation = self.attempt.operation;
        if let Operation::Release(_) = operation {
            return self.exit();
        }
        let lease = Lease {
            fence: self.lease.map_or(version, |lease| lease.fence),
            version,
            since: self.first_sent.expect("a reply follows a request"),
        };
        self.lease = Some(lease);
        let renew_at = self.config.schedule.renew_at(lease.since);
        let deadlines = self.config.schedule.deadlines(lease.since);
        self.begin(Operation::Renew(version), renew_at);
        match self.stage {
            Stage::Acquiring if now < renew_at => {
                self.stage = Stage::Running;
                self.actions.push(Action::Start(lease.fence, deadlines));
            }
            // So much of the lease is gone that it must be renewed before the command starts.
            Stage::Acquiring => {
                self.late_grants += 1;
                let is_out_of_time = operation != Operation::Acquire && self.is_wait_over(now);
                if is_out_of_time || self.late_grants == LOCK_LATE_GRANTS_MAX {
                    let error = "the nodes answer too slowly for the lease";
                    self.finish(now, failed(NOT_DONE, error, "use a longer -ttl"), now);
                }
            }
            Stage::Done => {}
            Stage::Running => self.actions.push(Action::Order(Order::Extend(deadlines))),
            Stage::Finishing { .. } => self.begin(Operation::Release(version), now),
        }
    }

    fn on_unmet(&mut self, now: Instant, version: Option<Version>) {
        let lease = self.lease.take();
        match (&mut self.stage, lease) {
            (Stage::Acquiring, None) => {
                // A long poll ends at once on a replica that has missed the other holder's write.
                let pause = match self.other_holder {
                    Some((seen, pause)) if seen == version => (2 * pause).clamp(PAUSE_MIN, PAUSE_MAX),
                    _ => Duration::ZERO,
                };
                self.other_holder = Some((version, pause));
                self.begin(Operation::Wait, now + pause);
            }
            (Stage::Acquiring, Some(_)) => self.begin(Operation::Acquire, now),
            (Stage::Running, _) => {
                self.end_operation();
                self.actions.push(Action::Order(Order::Terminate));
            }
            (Stage::Finishing { outcome, .. }, Some(lease)) if outcome.is_ok() => {
                // The next holder may have followed an earlier attempt to release, or the end of the lease.
                let kill_at = self.config.schedule.deadlines(lease.since).kill_at();
                if self.attempt.retries == 0 && now < kill_at {
                    *outcome = overwritten(&self.config.name);
                }
                self.exit();
            }
            (Stage::Finishing { .. } | Stage::Done, _) => self.exit(),
        }
    }

    fn on_failure(&mut self, now: Instant, cause: Cause, failure: StartError) {
        let node_count = self.config.nodes.len();
        self.attempt.node = (self.attempt.node + 1) % node_count;
        if self.attempt.operation == Operation::Wait {
            return self.begin(Operation::Acquire, now);
        }
        self.attempt.retries += 1;
        self.is_in_flight = false;
        self.attempt_due = Some(now);
        self.last_error = Some(failure.error.clone());
        self.may_be_applied |= cause == Cause::Unknown;
        if !self.attempt.retries.is_multiple_of(node_count) {
            if cause == Cause::Refused {
                self.refusal = Some(failure);
            }
            return;
        }
        // Each node has been tried once more.
        let rounds = self.attempt.retries / node_count;
        let pause = PAUSE_MAX.min(PAUSE_MIN * (1 << (rounds - 1).min(10)));
        self.attempt_due = Some(now + pause.min(self.attempt_timeout()));
        // If no request has ever reached a node, the address is probably wrong.
        let is_permanent = cause == Cause::Refused || self.refusal.is_some() || !self.has_reached_node;
        let failure = self.refusal.take().unwrap_or(failure);
        let error = &failure.error;
        match self.stage {
            Stage::Acquiring if is_permanent || self.is_wait_over(now) => {
                let was_held = self.other_holder.is_some() && !is_permanent;
                let exit = if was_held { NOT_ACQUIRED } else { NOT_DONE };
                let error = format!("the lock was not acquired: {error}");
                if !self.may_be_applied {
                    self.end_operation();
                }
                self.finish(now, failed(exit, error, &failure.hint), now + self.config.timeout);
            }
            Stage::Finishing { .. } if self.lease.is_none() && !self.may_be_applied => self.exit(),
            Stage::Finishing { give_up_at, .. } if give_up_at <= now => {
                let warning = format!("the lock may stay taken until its lease ends: {error}");
                self.actions.push(Action::Warn(warning));
                self.exit();
            }
            Stage::Acquiring if rounds == 1 => {
                let warning = format!("{error}; trying again");
                self.actions.push(Action::Warn(warning));
            }
            _ => {}
        }
    }

    fn outcome_of(&self, ending: Ending) -> Outcome {
        match ending {
            Ending::NotStarted { exit, why } => failed(exit, why, "the command follows --"),
            _ if self.lease.is_none() => overwritten(&self.config.name),
            Ending::Exited(exit) => Ok(exit.code()),
            Ending::Terminated => {
                let why = self.last_error.as_deref();
                let why = why.unwrap_or("this process was stopped, or a node was slow");
                let error = format!("the lease was not renewed in time, so the command was ended: {why}");
                failed(LEASE_LOST, error, INTERRUPTED_HINT)
            }
            Ending::WatchdogDied => {
                let error = "the watchdog process has died, so the command was killed";
                failed(LEASE_LOST, error, INTERRUPTED_HINT)
            }
        }
    }

    /// Releases the lock if it is held, and then exits. A write whose outcome is still unknown is resolved first.
    fn finish(&mut self, now: Instant, outcome: Outcome, give_up_at: Instant) {
        self.stage = Stage::Finishing { outcome, give_up_at };
        if self.first_sent.is_some() && self.attempt.operation != Operation::Wait {
            return;
        }
        match self.lease {
            Some(lease) => self.begin(Operation::Release(lease.version), now),
            None => self.exit(),
        }
    }

    fn exit(&mut self) {
        self.end_operation();
        if let Stage::Finishing { outcome, .. } = std::mem::replace(&mut self.stage, Stage::Done) {
            let is_interrupted = self.has_received_sigint && self.exit == Some(Exit::Signal(SIGINT));
            if is_interrupted && outcome.is_ok() {
                self.actions.push(Action::EndByInterrupt);
            }
            self.actions.push(Action::Exit(outcome));
        }
    }
}

fn failed(exit: u8, error: impl Into<String>, hint: &str) -> Outcome {
    Err(StartError { exit, ..StartError::new(error, hint) })
}

fn overwritten(name: &str) -> Outcome {
    let error = format!("the lock {name:?} was lost: somebody else has written or deleted its key");
    failed(LEASE_LOST, error, INTERRUPTED_HINT)
}
