//! Pure. The decisions of the watchdog process: which signals the command's processes get, and when.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::lease::Deadlines;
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
    Terminate,
    Kill,
}

/// The state of a command that is being started or has been started.
pub(super) struct Supervisor {
    deadlines: Deadlines,
    /// When SIGKILL is due next. It is set once the command is being ended, and no renewal delays it.
    kill_at: Option<Instant>,
    /// How the command has ended, if it has ended before SIGTERM.
    exit: Option<Exit>,
    has_started: bool,
    /// The last signal that was due before the command could receive it.
    postponed: Option<Delivery>,
}

impl Supervisor {
    pub(super) fn new(deadlines: Deadlines) -> Supervisor {
        Supervisor {
            deadlines,
            kill_at: None,
            exit: None,
            has_started: false,
            postponed: None,
        }
    }

    /// Returns when [`Event::Timer`] is due.
    pub(super) fn due(&self) -> Instant {
        self.kill_at.unwrap_or(self.deadlines.terminate_at())
    }

    /// Returns how the command has ended, once none of its processes is left.
    pub(super) fn ending(&self) -> Ending {
        self.exit.map_or(Ending::Terminated, Ending::Exited)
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
            _ => delivery.or(self.postponed),
        };
        None
    }

    fn decide(&mut self, now: Instant, event: Event) -> Option<Delivery> {
        // After a suspension, SIGKILL may be due before SIGTERM was sent. A handler would run beside the next holder.
        if self.kill_at.unwrap_or(self.deadlines.kill_at()) <= now {
            self.kill_at = Some(now + KILL_INTERVAL);
            return Some(Delivery::Kill);
        }
        let is_due = self.due() <= now;
        match event {
            Event::Order(Order::Signal(number)) => return Some(Delivery::Forward(number)),
            Event::Order(Order::KeyboardSignal(number)) => {
                return Some(Delivery::ForwardOutsideGroup(number));
            }
            _ if self.kill_at.is_some() => return None,
            _ if is_due => {}
            Event::Started | Event::Timer => return None,
            Event::Order(Order::Extend(deadlines)) => {
                self.deadlines = deadlines;
                return None;
            }
            Event::Order(Order::Terminate) => {}
            // The processes that the command leaves behind must not run beside the next holder either.
            Event::Exited(exit) => self.exit = Some(exit),
        }
        self.kill_at = Some(self.deadlines.kill_at_if_terminated(now));
        Some(Delivery::Terminate)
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
        let (mut supervisor, exit) = (started(), Exit::Signal(2));
        let forwarded = supervisor.step(second(1), Event::Order(Order::Signal(2)));
        assert_eq!(forwarded, Some(Delivery::Forward(2)));
        let forwarded = supervisor.step(second(1), Event::Order(Order::KeyboardSignal(2)));
        assert_eq!(forwarded, Some(Delivery::ForwardOutsideGroup(2)));
        assert_eq!(supervisor.step(second(1), Event::Exited(exit)), TERMINATE);
        assert_eq!(supervisor.step(second(4), Event::Timer), None);
        assert_eq!(supervisor.step(second(5), Event::Timer), KILL);
        assert_eq!(supervisor.ending(), Ending::Exited(exit));
    }
}
