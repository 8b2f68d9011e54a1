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
use crate::base::limits::LOCK_LEFTOVERS_WAIT;
use crate::base::version::Version;
use crate::rt::threaded::inbox::{Inbox, boot_time};
use crate::rt::threaded::process::{self, Channel, SIGCONT, SIGKILL, SIGTERM, signal_descendants};

/// The name of the watchdog process. It does not contain "kvstore", so that `pkill kvstore` leaves the watchdog alive.
const NAME: &CStr = c"lock-watchdog";

/// The environment variable in which the command gets the fencing token.
const FENCE_VARIABLE: &str = "KVSTORE_FENCE";

/// The environment variable in which the command gets the item that guards its transactions.
const GUARD_VARIABLE: &str = "KVSTORE_GUARD";

/// The exit codes with which a shell reports a command that it cannot execute, and one that it cannot find.
const NOT_EXECUTABLE: u8 = 126;
const NO_SUCH_COMMAND: u8 = 127;

/// A warning names at most this many processes. A long message could block the watchdog while its reader is stopped.
const LEFTOVERS_SHOWN: usize = 10;

/// A message to the watchdog. The first is `Start`, and all others are orders.
#[derive(Serialize, Deserialize)]
enum Message {
    Start(Start),
    Order(Order),
}

/// A message from the watchdog. The last is `Ended`.
#[derive(Serialize, Deserialize)]
enum Report {
    Warning(String),
    Ended(Ending),
}

#[derive(Serialize, Deserialize)]
struct Start {
    command: Vec<OsString>,
    fence: String,
    guard: String,
    /// The process group in which the command runs.
    group: i32,
    deadlines: Deadlines,
}

/// The handle with which `kvstore lock` controls its watchdog.
#[derive(Clone)]
pub(super) struct Watchdog {
    channel: Channel,
    /// The children that this process had before the watchdog, as after `sidecar & exec kvstore lock`.
    inherited: Vec<i32>,
}

impl Watchdog {
    /// Starts a watchdog, which starts the command.
    pub(super) fn start(
        command: &[OsString],
        fence: Version,
        guard: String,
        deadlines: Deadlines,
    ) -> Result<Watchdog, Ending> {
        let inherited = process::children();
        let channel = Channel::to_new_child(NAME).map_err(|error| cannot_supervise(&error))?;
        channel.send(&Message::Start(Start {
            command: command.to_vec(),
            fence: fence.to_string(),
            guard,
            group: process::own_group(),
            deadlines,
        }));
        Ok(Watchdog { channel, inherited })
    }

    pub(super) fn order(&self, order: Order) {
        self.channel.send(&Message::Order(order));
    }

    /// Waits until all processes of the command have ended. The calling process must be a subreaper, so that it adopts
    /// them if the watchdog dies.
    pub(super) fn wait(&self, warn: impl Fn(String)) -> Ending {
        for report in self.channel.messages() {
            match report {
                Report::Warning(text) => warn(text),
                Report::Ended(ending) => {
                    process::wait_for_child();
                    return ending;
                }
            }
        }
        process::kill_descendants(&self.inherited, KILL_INTERVAL);
        Ending::WatchdogDied
    }
}

fn cannot_supervise(error: &io::Error) -> Ending {
    Ending::NotStarted { exit: NOT_EXECUTABLE, why: format!("cannot start the watchdog process: {error}") }
}

/// Runs the watchdog and returns its exit code, if this process was started as one.
pub(in crate::cli) fn run_if_watchdog() -> Option<ExitCode> {
    let channel = Channel::from_parent(NAME)?;
    let ending = supervise(&channel).unwrap_or_else(|error| cannot_supervise(&error));
    channel.send(&Report::Ended(ending));
    Some(ExitCode::SUCCESS)
}

/// An input of the watchdog process.
enum Input {
    Start(Start),
    Event(Event),
    /// The command's first process runs, with this id.
    Started(u32),
    NotStarted(Ending),
    /// All processes of the command have ended.
    NoneLeft,
}

/// Starts the command, and returns when all of its processes have ended.
fn supervise(channel: &Channel) -> io::Result<Ending> {
    process::become_subreaper()?;
    // A service manager may signal all processes at once. The watchdog must outlive the command.
    let _caught = process::catch_signals()?;
    let inbox = Inbox::new();
    let incoming = channel.clone();
    inbox.spawn(move |send| {
        for message in incoming.messages() {
            send(match message {
                Message::Start(start) => Input::Start(start),
                Message::Order(order) => Input::Event(Event::Order(order)),
            });
        }
        send(Input::Event(Event::Order(Order::Terminate)));
    })?;
    let start = match inbox.receive(None) {
        Some(Input::Start(start)) if boot_time() < start.deadlines.terminate_at() => start,
        _ => return Ok(Ending::Terminated),
    };
    let group = start.group;
    let mut supervisor = Supervisor::new(start.deadlines);
    // Starting a program can block, for example on a network file system, and the deadlines apply meanwhile.
    inbox.spawn(move |send| run_command(&start, send))?;
    let mut first = None;
    loop {
        let event = match inbox.receive(Some(supervisor.due())) {
            Some(Input::NoneLeft) => return Ok(supervisor.ending()),
            Some(Input::NotStarted(ending)) => return Ok(ending),
            Some(Input::Started(id)) => {
                first = Some(id);
                Event::Started
            }
            Some(Input::Event(event)) => event,
            Some(Input::Start(_)) | None => Event::Timer,
        };
        if let Event::Exited(_) = event {
            // Another process may get the id now.
            first = None;
        }
        if let Some(delivery) = supervisor.step(boot_time(), event) {
            deliver(delivery, first, group, channel);
        }
    }
}

/// Signals the command, which was started in `group`. `first` is the id of its first process, while that exists.
fn deliver(delivery: Delivery, first: Option<u32>, group: i32, channel: &Channel) {
    // A stopped process handles a signal only after SIGCONT.
    let signal = |number, except_group| signal_descendants(first, &[number, SIGCONT], except_group);
    match delivery {
        Delivery::Forward(number) => signal(number, None),
        Delivery::ForwardOutsideGroup(number) => signal(number, Some(group)),
        Delivery::ForwardToFirst(number) => {
            if let Some(first) = first {
                process::signal_child(first, number);
            }
        }
        Delivery::Terminate => signal(SIGTERM, None),
        Delivery::TerminateLeftovers => {
            let leftovers = process::describe_descendants();
            signal(SIGTERM, None);
            if !leftovers.is_empty() {
                channel.send(&Report::Warning(leftovers_warning(leftovers)));
            }
        }
        Delivery::Kill => signal_descendants(first, &[SIGKILL], None),
    }
}

fn leftovers_warning(mut leftovers: Vec<String>) -> String {
    if leftovers.len() > LEFTOVERS_SHOWN {
        let more = leftovers.split_off(LEFTOVERS_SHOWN).len();
        leftovers.push(format!("and {more} more"));
    }
    format!(
        "ending what still runs {} s after the command: {}; let the command wait for work that must finish",
        LOCK_LEFTOVERS_WAIT.as_secs(),
        leftovers.join(", ")
    )
}

/// Starts the command and waits for all of its processes. The kernel kills the command if this thread ends earlier.
fn run_command(start: &Start, send: &dyn Fn(Input)) {
    let variables = [(FENCE_VARIABLE, &*start.fence), (GUARD_VARIABLE, &*start.guard)];
    let command = match process::spawn(&start.command, &variables, start.group) {
        Ok(command) => command,
        Err(error) => return send(Input::NotStarted(not_started(&start.command[0], &error))),
    };
    send(Input::Started(command));
    while let Some((child, exit)) = process::wait_for_child() {
        if child == command {
            send(Input::Event(Event::Exited(exit)));
        }
    }
    send(Input::NoneLeft);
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
