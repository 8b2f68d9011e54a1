//! The watchdog: a child process of `kvstore lock` that starts the command, and ends all of the command's processes
//! when the lease runs out or `kvstore lock` dies.
//!
//! The watchdog has a process group of its own, so it keeps running when the job is stopped or killed. The command runs
//! in the process group of `kvstore lock`, so terminals and pipelines treat it as they would without the lock.

use std::ffi::{CStr, OsString};
use std::io::{self, ErrorKind};
use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use super::lease::Deadlines;
use super::supervisor::{Delivery, Ending, Event, KILL_INTERVAL, Order, Supervisor};
use crate::base::version::Version;
use crate::rt::threaded::inbox::{Inbox, boot_time};
use crate::rt::threaded::process::{self, Channel, SIGCONT, SIGKILL, SIGTERM};

/// The name of the watchdog process. It does not contain "kvstore", so that `pkill kvstore` leaves the watchdog alive.
const NAME: &CStr = c"lock-watchdog";

/// The environment variable in which the command gets the fencing token.
const FENCE_VARIABLE: &str = "KVSTORE_FENCE";

/// The exit codes with which a shell reports a command that it cannot execute, and one that it cannot find.
const NOT_EXECUTABLE: u8 = 126;
const NO_SUCH_COMMAND: u8 = 127;

/// A message to the watchdog. The first is `Start`, and all others are orders.
#[derive(Serialize, Deserialize)]
enum Message {
    Start(Start),
    Order(Order),
}

#[derive(Serialize, Deserialize)]
struct Start {
    command: Vec<OsString>,
    fence: String,
    /// The process group in which the command runs.
    group: i32,
    deadlines: Deadlines,
}

/// The handle with which `kvstore lock` controls its watchdog.
#[derive(Clone)]
pub(super) struct Watchdog(Channel);

impl Watchdog {
    /// Starts a watchdog, which starts the command.
    pub(super) fn start(
        command: &[OsString],
        fence: Version,
        deadlines: Deadlines,
    ) -> Result<Watchdog, Ending> {
        let channel = Channel::to_new_child(NAME).map_err(|error| cannot_supervise(&error))?;
        channel.send(&Message::Start(Start {
            command: command.to_vec(),
            fence: fence.to_string(),
            group: process::own_group(),
            deadlines,
        }));
        Ok(Watchdog(channel))
    }

    pub(super) fn order(&self, order: Order) {
        self.0.send(&Message::Order(order));
    }

    /// Waits until all processes of the command have ended. The calling process must be a subreaper, so that it adopts
    /// them if the watchdog dies.
    pub(super) fn wait(&self) -> Ending {
        if let Some(ending) = self.0.messages().next() {
            process::wait_for_child();
            return ending;
        }
        let none_left = Inbox::new();
        none_left.spawn(|send| {
            while process::wait_for_child().is_some() {}
            send(());
        });
        loop {
            process::signal_descendants(&[SIGKILL]);
            let deadline = boot_time() + KILL_INTERVAL;
            if none_left.receive(Some(deadline)).is_some() {
                return Ending::WatchdogDied;
            }
        }
    }
}

fn cannot_supervise(error: &io::Error) -> Ending {
    Ending::NotStarted {
        exit: NOT_EXECUTABLE,
        why: format!("cannot start the watchdog process: {error}"),
    }
}

/// Runs the watchdog and returns its exit code, if this process was started as one.
pub(in crate::cli) fn run_if_watchdog() -> Option<ExitCode> {
    let channel = Channel::from_parent(NAME)?;
    let ending = supervise(channel.clone()).unwrap_or_else(|error| cannot_supervise(&error));
    channel.send(&ending);
    Some(ExitCode::SUCCESS)
}

/// An input of the watchdog process.
enum Input {
    Start(Start),
    Event(Event),
    /// All processes of the command have ended.
    NoneLeft,
}

/// Starts the command, and returns when all of its processes have ended.
fn supervise(channel: Channel) -> io::Result<Ending> {
    process::become_subreaper()?;
    // A service manager may signal all processes at once. The watchdog must outlive the command.
    let _caught = process::catch_signals()?;
    let inbox = Inbox::new();
    inbox.spawn(move |send| {
        for message in channel.messages() {
            send(match message {
                Message::Start(start) => Input::Start(start),
                Message::Order(order) => Input::Event(Event::Order(order)),
            });
        }
        send(Input::Event(Event::Order(Order::Terminate)));
    });
    let start = match inbox.receive(None) {
        Some(Input::Start(start)) if boot_time() < start.deadlines.terminate_at() => start,
        _ => return Ok(Ending::Terminated),
    };
    let fence = (FENCE_VARIABLE, &*start.fence);
    let command = match process::spawn(&start.command, fence, start.group) {
        Ok(command) => command,
        Err(error) => return Ok(not_started(&start.command[0], &error)),
    };
    inbox.spawn(move |send| {
        while let Some((child, code)) = process::wait_for_child() {
            if child == command {
                send(Input::Event(Event::Exited(code)));
            }
        }
        send(Input::NoneLeft);
    });
    let mut supervisor = Supervisor::new(start.deadlines);
    loop {
        let event = match inbox.receive(Some(supervisor.due())) {
            Some(Input::NoneLeft) => return Ok(supervisor.ending()),
            Some(Input::Event(event)) => event,
            Some(Input::Start(_)) | None => Event::Timer,
        };
        // A stopped process handles a signal only after SIGCONT.
        match supervisor.step(boot_time(), event) {
            Some(Delivery::Forward(number)) => process::signal_descendants(&[number, SIGCONT]),
            Some(Delivery::Terminate) => process::signal_descendants(&[SIGTERM, SIGCONT]),
            Some(Delivery::Kill) => process::signal_descendants(&[SIGKILL]),
            None => {}
        }
    }
}

fn not_started(program: &OsString, error: &io::Error) -> Ending {
    Ending::NotStarted {
        exit: match error.kind() {
            ErrorKind::NotFound => NO_SUCH_COMMAND,
            _ => NOT_EXECUTABLE,
        },
        why: format!("cannot run {program:?}: {error}"),
    }
}
