//! `kvstore lock`: runs a command while it holds a lock, which is a key with an expiry.
//!
//! `holder` decides which requests to send, and `supervisor` which signals. This file connects the holder to the nodes,
//! to signals and to the `watchdog` process. docs/decisions/0031-lock-command.md gives the reasons.

mod holder;
mod lease;
mod request;
mod supervisor;
mod waiting;
mod watchdog;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use self::holder::{Action, Config, Event, Holder};
use self::lease::Schedule;
use self::request::{Attempt, Cause, Operation, POLL_WAIT, Reply, Requests};
use self::watchdog::Watchdog;
pub(in crate::cli) use self::watchdog::run_if_watchdog;
use super::connect::no_socket;
use super::failure::explain;
use super::shared_flags::{Bytes, Connection, TOKEN_NOTE, key, quiet};
use super::{not_done, warn};
use crate::base::limits::{LOCK_TTL_MIN, TTL_MAX};
use crate::base::units::{parse_seconds, show_duration};
use crate::cli::StartError;
use crate::cli::args::{Command, Help};
use crate::node::api::request::write_options::parse_ttl;
use crate::remote::Request;
use crate::remote::client::{Client, Credentials, Kind, Options, RequestKind};
use crate::rt::linux::{host, random_u64};
use crate::rt::threaded::inbox::{Inbox, boot_time};
use crate::rt::threaded::pool::Pool;
use crate::rt::threaded::process;

/// One thread for each node is started in advance, up to the number of attempts to renew that fit into a lease.
const REQUEST_THREADS_MAX: usize = 4;

#[derive(clap::Args)]
pub(in crate::cli) struct Lock {
    #[arg(value_parser = key())]
    name: Bytes,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// length of the lease, at least 2s; the lock of a dead holder is free after this time
    #[arg(long, value_name = "duration", default_value = "15s", value_parser = lease_length)]
    ttl: Duration,
    /// give up if the lock is not free within this time; 0 tries once [no limit]
    #[arg(long, value_name = "duration", value_parser = wait_limit)]
    wait: Option<Duration>,
    /// a token for the lock alone, whose rate the command cannot use up
    #[arg(long, value_name = "path")]
    token_file: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Lock {
    const HELP: Help = Help {
        usage: &[("kvstore lock [flags] NAME -- COMMAND..", "")],
        about: "Waits for the lock NAME, which is a key, and runs the command with the fencing token in \
                KVSTORE_FENCE, and in KVSTORE_GUARD an item that makes a transaction depend on the lock. Renews the \
                lease meanwhile, and releases the lock afterwards. If the lease cannot be renewed, or this program is \
                killed, the command and its children get SIGTERM and then SIGKILL before another holder can start.",
        shared_flags: &[quiet("print no warnings, errors or hints")],
        notes: &[
            TOKEN_NOTE,
            "Exit codes: that of the command, or 128+N after signal N; 1 not acquired, 2 usage, 3 refused, or no \
             answer,\n\
             4 the lease was lost, 126 the command cannot be run, 127 it does not exist",
        ],
        wrong_operands: "lock needs one NAME, then --, and then a COMMAND",
        hint: "kvstore lock -help; the COMMAND follows --",
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let options = Options { token_file: self.token_file.clone(), ..self.connection.options()? };
        lock(&self, options).map(ExitCode::from)
    }
}

fn lease_length(text: &str) -> Result<Duration, String> {
    let ttl = parse_ttl(text.as_bytes()).filter(|ttl| *ttl >= LOCK_TTL_MIN);
    ttl.ok_or_else(|| format!("a duration from {} to 10 years, such as 15s", show_duration(LOCK_TTL_MIN)))
}

fn wait_limit(text: &str) -> Result<Duration, &'static str> {
    parse_seconds(text).filter(|wait| *wait <= TTL_MAX).ok_or("0, or a duration of up to 10 years, such as 30s")
}

/// A message from a background thread.
enum Input {
    Event(Event),
    /// The credentials as an attempt has left them. The next attempt may need the previous token that they contain.
    Credentials(Credentials),
    Warning(String),
    /// What the lock is being waited for.
    Explanation(String),
}

impl Lock {
    fn requests(&self, options: &Options) -> Requests {
        Requests {
            key: self.name.clone(),
            ttl: self.ttl,
            holder: format!("process {} on {} {:016x}{:016x}", std::process::id(), host(), random_u64(), random_u64()),
            id: u128::from(random_u64()) << 64 | u128::from(random_u64()),
            w: options.w,
            consistency: options.consistency.clone(),
        }
    }

    fn config(&self, options: &Options) -> Config {
        Config {
            name: String::from_utf8_lossy(&self.name).into_owned(),
            nodes: options.nodes.clone(),
            schedule: Schedule::of(self.ttl),
            timeout: options.timeout,
            wait_until: self.wait.map(|wait| boot_time() + wait),
            explain_at: (!options.quiet).then(|| boot_time() + waiting::EXPLAIN_AFTER),
        }
    }
}

/// Runs the command under the lock, and returns its exit code.
fn lock(lock: &Lock, options: Options) -> Result<u8, StartError> {
    let mut client = Client::from_settings(options)?;
    let options = Options { nodes: client.nodes_by_preference(), ..client.options().clone() };
    let mut credentials = client.into_credentials();
    let inbox = Inbox::new();
    let pool = prepare_process(&inbox, options.nodes.len())?;
    let requests = lock.requests(&options);
    let mut holder = Holder::new(lock.config(&options), boot_time());
    let mut watchdog: Option<Watchdog> = None;
    loop {
        let event = match inbox.receive(holder.due()) {
            Some(Input::Event(event)) => event,
            Some(Input::Credentials(latest)) => {
                credentials = latest;
                continue;
            }
            Some(Input::Explanation(_)) if watchdog.is_some() => continue,
            Some(Input::Warning(text) | Input::Explanation(text)) => {
                warn(options.quiet, &text);
                continue;
            }
            None => Event::Timer,
        };
        for action in holder.step(boot_time(), event) {
            match action {
                Action::Send(attempt) => {
                    let request = requests.build(attempt);
                    let options = options.clone();
                    let credentials = credentials.clone();
                    // Each attempt has its own thread and connection, so a node or a name lookup that hangs delays
                    // nothing else.
                    pool.run(move |send| {
                        let reply = exchange(attempt, request, options, credentials, send);
                        send(Input::Event(Event::Reply(attempt, reply)));
                    });
                }
                Action::Start(fence, deadlines) => {
                    let started = Watchdog::start(&lock.command, fence, requests.guard(), deadlines);
                    watchdog = started.clone().ok();
                    pool.run(move |send| {
                        let warn = |text| send(Input::Warning(text));
                        let ending = started.map_or_else(|ending| ending, |supervisor| supervisor.wait(warn));
                        send(Input::Event(Event::Ended(ending)));
                    });
                }
                Action::Order(order) => watchdog.iter().for_each(|watchdog| watchdog.order(order)),
                Action::Warn(text) => warn(options.quiet, &text),
                Action::ExplainWait(node) => {
                    let key = lock.name.clone();
                    let mut options = options.clone();
                    options.nodes.rotate_left(node);
                    pool.run(move |send| send(Input::Explanation(waiting::explain(&key, options))));
                }
                Action::EndByInterrupt => process::end_by_interrupt(),
                Action::Exit(outcome) => return outcome,
            }
        }
    }
}

/// Makes this process a subreaper, turns its signals into events, and starts the threads for the requests and for the
/// watchdog's reports. Later, the command may use up all threads that the system grants.
fn prepare_process(inbox: &Inbox<Input>, nodes: usize) -> Result<Pool<'_, Input>, StartError> {
    let failed = |error: io::Error, hint: &str| {
        let error = format!("cannot supervise a command: {error}");
        not_done(StartError::new(error, hint))
    };
    process::become_subreaper().map_err(|error| failed(error, "kvstore lock needs /proc"))?;
    let pool = process::catch_signals().and_then(|mut next_signal| {
        inbox.spawn(move |send| {
            while let Some(signal) = next_signal() {
                send(Input::Event(Event::Signal(signal)));
            }
        })?;
        Pool::start(inbox, nodes.min(REQUEST_THREADS_MAX) + 1)
    });
    pool.map_err(|error| failed(error, "check the limits of threads and open files (ulimit -a)"))
}

/// Sends a request to the attempt's node. The new connection reloads the credentials, which are then sent back.
fn exchange(
    attempt: Attempt,
    request: Request,
    mut options: Options,
    credentials: Credentials,
    send: &dyn Fn(Input),
) -> Reply {
    if attempt.operation == Operation::Wait {
        options.timeout += POLL_WAIT;
    }
    let node = &options.nodes[attempt.node].clone();
    options.nodes = vec![node.clone()];
    let mut client = match Client::new(options, credentials) {
        // The holder gives these attempts little time, and would take a wait for the silence of the node.
        Ok(client) if matches!(attempt.operation, Operation::Renew(_) | Operation::Release(_)) => {
            client.without_rate_wait()
        }
        Ok(client) => client,
        Err(error) => return Reply::Failed(Cause::Unreachable, no_socket(error)),
    };
    let response = client.send_once(request, RequestKind::Write);
    send(Input::Credentials(client.into_credentials()));
    match response {
        Ok(response) => Reply::of(attempt.operation, &response, node),
        Err(error) if error.kind == Kind::Unknown => {
            Reply::Failed(Cause::Unknown, explain(error, "kvstore status shows the state of the nodes"))
        }
        Err(error) => Reply::Failed(Cause::Unreachable, error.into()),
    }
}
