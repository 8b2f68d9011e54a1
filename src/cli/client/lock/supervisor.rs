//! Pure. The decisions of the watchdog process: which signals the command's processes get, and when.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::lease::Deadlines;
use crate::base::limits::LOCK_LEFTOVERS_WAIT;
use crate::base::time::Instant;
use crate::rt::threaded::process::Exit;

/// SIGKILL is repeated at this interval, because a process may have started another one before it was killed.
pub(super) const KILL_INTERVAL: Duration = Duration::from_millis(20);

/// A message from `kvstore lock` to its watchdog, while the command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Order {
    /// The lease was renewed.
    Extend(Deadlines),
    /// Pass this signal on.
    Signal(i32),
    /// Pass this signal on to the processes that the terminal has not reached.
    KeyboardSignal(i32),
    /// Pass this signal on to the command's first process. It would end those of its children that do not expect it.
    UserSignal(i32),
    /// End the command now.
    Terminate,
}

/// How the command has ended. None of its processes is left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ending {
    /// The command has ended within the lease.
    Exited(Exit),
    /// The command was terminated, or was not started because the lease was over.
    Terminated,
    /// The command could not be started. `exit` is 127 if it does not exist, and 126 otherwise.
    NotStarted { exit: u8, why: String },
    /// The watchdog has died, so `kvstore lock` has killed the command.
    WatchdogDied,
}

/// An input of the [`Supervisor`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Order(Order),
    /// The command's first process runs its program.
    Started,
    /// The command's first process has ended.
    Exited(Exit),
    Timer,
}

/// What to send to the processes of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    Forward(i32),
    /// Forward a signal only to the processes that have left the process group of `kvstore lock`.
    ForwardOutsideGroup(i32),
    /// Forward a signal only to the command's first process.
    ForwardToFirst(i32),
    Terminate,
    /// Terminate the processes that the command has left behind, and warn of them.
    TerminateLeftovers,
    Kill,
}

/// The state of a command that is being started or has been started.
pub(super) struct Supervisor {
    deadlines: Deadlines,
    /// When SIGKILL is due next. It is set once the command is being ended, and no renewal delays it.
    kill_at: Option<Instant>,
    /// How the command has ended, if it has ended before SIGTERM, and until when its other processes may run on.
    exit: Option<(Exit, Instant)>,
    has_started: bool,
    /// The last signal that was due before the command could receive it.
    postponed: Option<Delivery>,
}

impl Supervisor {
    pub(super) fn new(deadlines: Deadlines) -> Supervisor {
        Supervisor { deadlines, kill_at: None, exit: None, has_started: false, postponed: None }
    }

    /// Returns when [`Event::Timer`] is due.
    pub(super) fn due(&self) -> Instant {
        let lease_ends = self.deadlines.terminate_at();
        let terminate_at = self.exit.map_or(lease_ends, |(_, at)| at.min(lease_ends));
        self.kill_at.unwrap_or(terminate_at)
    }

    /// Returns how the command has ended, once none of its processes is left.
    pub(super) fn ending(&self) -> Ending {
        self.exit.map_or(Ending::Terminated, |(exit, _)| Ending::Exited(exit))
    }

    pub(super) fn step(&mut self, now: Instant, event: Event) -> Option<Delivery> {
        self.has_started |= matches!(event, Event::Started);
        let delivery = self.decide(now, event);
        if self.has_started || delivery == Some(Delivery::Kill) {
            return delivery.or(self.postponed.take());
        }
        self.postponed = match delivery {
            // The terminal cannot have reached a command that has not started.
            Some(Delivery::ForwardOutsideGroup(number)) => Some(Delivery::Forward(number)),
            Some(Delivery::ForwardToFirst(_)) => self.postponed.or(delivery),
            _ => delivery.or(self.postponed),
        };
        None
    }

    fn decide(&mut self, now: Instant, event: Event) -> Option<Delivery> {
        // After a suspension, SIGKILL may be due before SIGTERM was sent. A handler would run beside the next holder.
        if self.kill_at.unwrap_or(self.deadlines.kill_at()) <= now {
            self.exit = self.exit.filter(|_| self.kill_at.is_some());
            self.kill_at = Some(now + KILL_INTERVAL);
            return Some(Delivery::Kill);
        }
        let is_due = self.due() <= now;
        match event {
            Event::Order(Order::Signal(number)) => return Some(Delivery::Forward(number)),
            Event::Order(Order::KeyboardSignal(number)) => {
                return Some(Delivery::ForwardOutsideGroup(number));
            }
            Event::Order(Order::UserSignal(number)) => {
                return Some(Delivery::ForwardToFirst(number));
            }
            _ if self.kill_at.is_some() => return None,
            _ if is_due => {}
            Event::Started | Event::Timer => return None,
            Event::Order(Order::Extend(deadlines)) => {
                self.deadlines = deadlines;
                return None;
            }
            Event::Order(Order::Terminate) => {}
            // The end of a pipeline may still be at work.
            Event::Exited(exit) => {
                self.exit = Some((exit, now + LOCK_LEFTOVERS_WAIT));
                return None;
            }
        }
        self.kill_at = Some(self.deadlines.kill_at_if_terminated(now));
        // If the end of the lease cuts the wait short, the command counts as interrupted.
        self.exit = self.exit.filter(|(_, until)| *until <= now);
        Some(self.exit.map_or(Delivery::Terminate, |_| Delivery::TerminateLeftovers))
    }
}

#[cfg(test)]
mod tests {
    use super::super::lease::Schedule;
    use super::*;

    const TERMINATE: Option<Delivery> = Some(Delivery::Terminate);
    const SUCCESS: Event = Event::Exited(Exit::Code(0));
    const KILL: Option<Delivery> = Some(Delivery::Kill);

    fn second(number: u64) -> Instant {
        Instant(0) + Duration::from_secs(number)
    }

    /// A lease that has SIGTERM 10.2 s and SIGKILL 13.65 s after `since`.
    fn lease(since: u64) -> Deadlines {
        Schedule::of(Duration::from_secs(15)).deadlines(second(since))
    }

    fn started() -> Supervisor {
        let mut supervisor = Supervisor::new(lease(0));
        assert_eq!(supervisor.step(second(0), Event::Started), None);
        supervisor
    }

    #[test]
    fn a_command_without_renewals_is_terminated_and_then_killed_repeatedly() {
        let mut supervisor = started();
        let renewal = |since| Event::Order(Order::Extend(lease(since)));
        assert_eq!(supervisor.step(second(4), renewal(4)), None);
        assert_eq!(supervisor.step(second(14), Event::Timer), None);
        assert_eq!(supervisor.due(), lease(4).terminate_at());
        assert_eq!(supervisor.step(supervisor.due(), Event::Timer), TERMINATE);
        assert_eq!(supervisor.step(second(15), renewal(8)), None);
        assert_eq!(supervisor.step(second(16), SUCCESS), None);
        assert_eq!(supervisor.due(), lease(4).kill_at());
        assert_eq!(supervisor.step(supervisor.due(), Event::Timer), KILL);
        assert_eq!(supervisor.step(supervisor.due(), Event::Timer), KILL);
        assert_eq!(supervisor.ending(), Ending::Terminated);
    }

    #[test]
    fn a_command_gets_only_sigkill_and_no_success_after_a_suspension() {
        for event in [SUCCESS, Event::Timer, Event::Order(Order::Signal(2))] {
            let mut supervisor = started();
            assert_eq!(supervisor.step(second(99), event), KILL);
            assert_eq!(supervisor.step(second(99), SUCCESS), None);
            assert_eq!(supervisor.ending(), Ending::Terminated);
        }
    }

    #[test]
    fn a_command_whose_start_blocks_is_killed_at_the_deadline() {
        let mut supervisor = Supervisor::new(lease(0));
        assert_eq!(supervisor.step(supervisor.due(), Event::Timer), None);
        assert_eq!(supervisor.due(), lease(0).kill_at());
        assert_eq!(supervisor.step(supervisor.due(), Event::Timer), KILL);
        assert_eq!(supervisor.step(lease(0).kill_at(), Event::Started), None);
    }

    #[test]
    fn a_signal_during_the_start_reaches_the_command_afterwards() {
        for (order, delivery) in [
            (Order::Signal(15), Delivery::Forward(15)),
            (Order::KeyboardSignal(2), Delivery::Forward(2)),
            (Order::UserSignal(10), Delivery::ForwardToFirst(10)),
            (Order::Terminate, Delivery::Terminate),
        ] {
            let mut supervisor = Supervisor::new(lease(0));
            assert_eq!(supervisor.step(second(0), Event::Order(order)), None);
            assert_eq!(supervisor.step(second(1), Event::Started), Some(delivery));
            assert_eq!(supervisor.step(second(1), Event::Timer), None);
        }
    }

    #[test]
    fn processes_that_a_command_leaves_behind_are_ended_and_its_exit_code_is_kept() {
        let mut supervisor = started();
        let exit = Exit::Signal(2);
        let forwarded = supervisor.step(second(1), Event::Order(Order::Signal(2)));
        assert_eq!(forwarded, Some(Delivery::Forward(2)));
        let forwarded = supervisor.step(second(1), Event::Order(Order::KeyboardSignal(2)));
        assert_eq!(forwarded, Some(Delivery::ForwardOutsideGroup(2)));
        assert_eq!(supervisor.step(second(9), Event::Exited(exit)), None);
        let renewal = Event::Order(Order::Extend(lease(9)));
        assert_eq!(supervisor.step(second(10), renewal), None);
        assert_eq!(supervisor.due(), second(14));
        let ended = supervisor.step(second(14), Event::Timer);
        assert_eq!(ended, Some(Delivery::TerminateLeftovers));
        assert_eq!(supervisor.step(second(17), Event::Timer), None);
        assert_eq!(supervisor.step(second(18), Event::Timer), KILL);
        assert_eq!(supervisor.ending(), Ending::Exited(exit));
    }

    #[test]
    fn a_pipeline_whose_end_is_cut_off_by_the_lease_has_not_succeeded() {
        for (now, delivery) in [(lease(0).terminate_at(), TERMINATE), (second(99), KILL)] {
            let mut supervisor = started();
            assert_eq!(supervisor.step(second(9), SUCCESS), None);
            assert_eq!(supervisor.due(), lease(0).terminate_at());
            assert_eq!(supervisor.step(now, Event::Timer), delivery);
            assert_eq!(supervisor.ending(), Ending::Terminated);
        }
    }
}
