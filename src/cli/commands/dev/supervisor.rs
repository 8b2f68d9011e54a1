//! Starts the nodes of `kvstore dev`, reports those that end, and stops the others on a signal.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use super::layout::{Layout, address};
use crate::cli::{StartError, print_to};
use crate::remote::{Server, once};
use crate::rt::linux::{self, SIGNAL_DEBOUNCE};
use crate::rt::threaded::child::OwnProgram;
use crate::rt::threaded::inbox::{Inbox, boot_time};
use crate::rt::threaded::process::{SIGCONT, SIGKILL, SIGTERM, catch_signals};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time, the user is told which node the start waits for.
const SLOW_START: Duration = Duration::from_secs(10);

enum Event {
    Signal,
    /// The node on this port has ended, with the error that it has printed, if any.
    Ended(u16, Option<StartError>),
}

struct Supervisor<'a> {
    layout: &'a Layout,
    inbox: Inbox<Event>,
    /// The running nodes, by port.
    nodes: BTreeMap<u16, OwnProgram>,
}

/// Runs the cluster until a signal arrives or no node is left. Its own nodes have ended when this returns.
pub(super) fn run(layout: &Layout, out: &mut dyn Write) -> Result<(), StartError> {
    let mut supervisor = Supervisor { layout, inbox: Inbox::new(), nodes: BTreeMap::new() };
    let served = supervisor.serve(out);
    let stopped = supervisor.stop();
    for port in layout.ports.clone() {
        if let Err(locked @ linux::StartError::DirLocked { .. }) = linux::hold_stopped(Path::new(&layout.dir_of(port)))
        {
            print_to(out, &format!("\nA node that this command has not started still runs: {locked}.\n"));
        }
    }
    served.and(stopped)?;
    print_to(out, &format!("\nStopped. The data is in {}.\n", layout.dir));
    Ok(())
}

impl Supervisor<'_> {
    fn serve(&mut self, out: &mut dyn Write) -> Result<(), StartError> {
        self.start().map_err(|error| {
            StartError::new(format!("cannot start the nodes: {error}"), "check the limit of processes (ulimit -u)")
        })?;
        let mut slow_at = Some(boot_time() + SLOW_START);
        while let Some(port) = self.layout.ports.clone().find(|port| !self.is_ready(*port)) {
            match self.inbox.receive(Some(boot_time() + POLL_INTERVAL)) {
                Some(Event::Signal) => return Ok(()),
                Some(Event::Ended(port, printed)) => {
                    self.collect(port, printed)?;
                    return Err(self.failure(port, "it was stopped during the start"));
                }
                None => {}
            }
            if slow_at.take_if(|at| *at <= boot_time()).is_some() {
                print_to(out, &format!("Waiting for {}; see {}/node.log\n", address(port), self.layout.dir_of(port)));
            }
        }
        print_to(out, &self.layout.describe(self.nodes.iter().map(|(port, node)| (*port, node.id()))));
        while let Some(Event::Ended(port, printed)) = self.inbox.receive(None) {
            let what = match self.collect(port, printed) {
                Ok(()) => format!("{} has stopped", address(port)),
                Err(failure) => failure.error,
            };
            if self.nodes.is_empty() {
                return Err(StartError::new(format!("{what}, and no node is left"), "run the command again"));
            }
            let command = self.layout.start_command(port);
            print_to(out, &format!("\n{what}. To start it again, in another terminal:\n\n    {command}\n"));
        }
        Ok(())
    }

    fn start(&mut self) -> io::Result<()> {
        let mut next_signal = catch_signals()?;
        self.inbox.spawn(move |send| {
            let mut quiet_until = None;
            while let Some(signal) = next_signal() {
                if !signal.is_user_defined() && Some(boot_time()) > quiet_until {
                    quiet_until = Some(boot_time() + SIGNAL_DEBOUNCE);
                    send(Event::Signal);
                }
            }
        })?;
        for port in self.layout.ports.clone() {
            let arguments = self.layout.arguments(port);
            let (node, lines) = OwnProgram::start(&arguments, &self.layout.variables, &self.layout.ignored)?;
            self.inbox.spawn(move |send| send(Event::Ended(port, printed_error(lines))))?;
            self.nodes.insert(port, node);
        }
        Ok(())
    }

    /// True if the node serves and reaches the others, so that a quorum request succeeds. The user may have added
    /// members, which are not waited for, or removed this one.
    fn is_ready(&self, port: u16) -> bool {
        let Some(health) = health_of(port) else {
            return false;
        };
        let own = self.layout.addresses();
        let mut peers = health["peers"].as_array().into_iter().flatten();
        let is_linked = peers.all(|peer| peer["state"] == "up" || own.iter().all(|name| peer["name"] != **name));
        health["status"] == "not_member" || (is_linked && health["status"] != "joining")
    }

    /// Stops all nodes, and waits for them. A further signal kills them.
    fn stop(&mut self) -> Result<(), StartError> {
        self.signal_all(SIGTERM);
        // The user may have paused a node.
        self.signal_all(SIGCONT);
        let mut result = Ok(());
        while !self.nodes.is_empty() {
            match self.inbox.receive(None) {
                Some(Event::Ended(port, printed)) => result = result.and(self.collect(port, printed)),
                Some(Event::Signal) | None => self.signal_all(SIGKILL),
            }
        }
        result
    }

    fn signal_all(&self, signal: i32) {
        for node in self.nodes.values() {
            node.signal(signal);
        }
    }

    /// Waits for a node that has ended. Fails unless it has stopped as asked.
    fn collect(&mut self, port: u16, printed: Option<StartError>) -> Result<(), StartError> {
        let node = self.nodes.remove(&port).expect("each node ends once");
        match (node.wait(), printed) {
            (Ok(status), _) if status.success() => Ok(()),
            (_, Some(printed)) => Err(StartError { hint: printed.hint, ..self.failure(port, &printed.error) }),
            (Ok(status), None) => Err(self.failure(port, &status.to_string())),
            (Err(error), None) => Err(self.failure(port, &error.to_string())),
        }
    }

    fn failure(&self, port: u16, why: &str) -> StartError {
        StartError::new(
            format!("{} has ended: {why}", address(port)),
            format!("see {}/node.log", self.layout.dir_of(port)),
        )
    }
}

fn health_of(port: u16) -> Option<Value> {
    let server = Server::find(&address(port)).ok()?;
    let (_, body) = once::get(&server, "/health", None, REQUEST_TIMEOUT).ok()?;
    serde_json::from_slice(&body).ok()
}

/// Reads a node's standard error to its end, and returns its `error:` and `hint:` lines. `node.log` has the others.
fn printed_error(lines: impl Iterator<Item = String>) -> Option<StartError> {
    let mut error = None;
    let mut hint = None;
    for line in lines {
        match line.split_once(": ") {
            Some(("error", text)) => error = Some(text.to_owned()),
            Some(("hint", text)) => hint = Some(text.to_owned()),
            _ => {}
        }
    }
    Some(StartError::new(error?, hint?))
}
