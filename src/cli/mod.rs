//! The command line: subcommands, flags and settings, and the output for operators (banner, log and errors).
//!
//! Without a subcommand, the program loads the settings from flags, the environment and `.env`, validates them, and
//! runs a node. A failure is printed as one `error:` line and one `hint:` line, and determines the exit code.
//!
//! | Subcommand | Module | Purpose |
//! |---|---|---|
//! | none | `server` | runs a node |
//! | `get`, `put`, `del`, `scan`, `ls`, `du`, `watch` | `client` | read and write through a running node |
//! | `txn` | `client` | sends a transaction |
//! | `incr`, `expire`, `lock` | `client` | update counters and expiries, and run a command under a lock |
//! | `export`, `import`, `backup` | `client` | transfer all data |
//! | `cluster` | `client` | shows and changes the members |
//! | `top` | `client` | shows the busiest keys and clients |
//! | `config` | `client` | shows the settings in force |
//! | `dev` | `commands` | runs a cluster on this machine |
//! | `bench` | `bench` | generates load |
//! | `status` | `commands` | shows the state of running nodes |
//! | `verify` | `commands` | checks the consistency guarantees of a live cluster |
//! | `sim` | `commands` | runs simulated clusters |
//! | `check` | `offline` | finds corruption in the files of a stopped node |
//! | `salvage` | `offline` | copies the readable data to a new directory |
//! | `reshard` | `offline` | copies a data directory to a different number of shards |
//! | `restore` | `backups` | creates a data directory from a backup |
//! | `completion` | `commands` | prints a shell completion script |
//!
//! A node exits with 0 after a requested shutdown, 1 if it cannot start, 2 on a usage error, 74 if the disk or the
//! network fails while it serves, 78 if `IO_BACKEND` requires io_uring and that is unavailable, 130 after a second
//! signal, and 134 (SIGABRT) on a bug or an unresponsive core. The exit codes of `bench` are in its help text, and
//! those of the other subcommands are in their modules.

pub(crate) mod args;
mod backups;
pub(crate) mod bench;
mod client;
pub(crate) mod commands;
pub mod config;
#[cfg(fuzzing)]
#[path = "../../tests/fuzz/harness/mod.rs"]
pub mod fuzz;
pub(crate) mod offline;
pub(crate) mod server;
mod text_table;

use std::ffi::OsString;
use std::fmt;
use std::io::Write;
use std::process::ExitCode;

use self::args::flag::Syntax;
use self::args::overview::{overview, requested_topic};
use self::args::subcommand::{expand_help_and_version, move_command_first};
use self::config::load::load_settings;
use self::config::settings::{BadValue, Source};
use crate::data_dir::DirError;
use crate::rt::log::journald;

/// The failure of a command or of a node's startup: an error message and a hint on how to fix it, one line each.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StartError {
    pub error: String,
    pub hint: String,
    /// Exit code of the process.
    pub exit: u8,
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.error)
    }
}

impl std::error::Error for StartError {}

impl From<DirError> for StartError {
    fn from(DirError { error, hint }: DirError) -> StartError {
        StartError::new(error, hint)
    }
}

impl StartError {
    /// Creates an error with exit code 1: the host, the data directory or the settings prevent a start.
    pub(crate) fn new(error: impl Into<String>, hint: impl Into<String>) -> StartError {
        StartError { error: error.into(), hint: hint.into(), exit: 1 }
    }

    /// Creates a usage error, with exit code 2.
    pub(crate) fn usage(error: impl Into<String>, hint: impl Into<String>) -> StartError {
        StartError { exit: 2, ..StartError::new(error, hint) }
    }
}

/// The entry point of the program. Runs the command line of the process, and returns its exit code.
pub fn main() -> ExitCode {
    install_panic_hook();
    if let Some(code) = client::lock::run_if_watchdog() {
        return code;
    }
    match dispatch() {
        Ok(code) => code,
        Err(failure) => {
            let text = format!(
                "error: {}\nhint: {}\n",
                server::log::escape(&failure.error),
                server::log::escape(&failure.hint)
            );
            journald::write_stderr(&text);
            ExitCode::from(failure.exit)
        }
    }
}

/// Makes a panic print an `error:` line and a `hint:` line. The process then ends, because a core that has hit a bug
/// must not serve. If `RUST_BACKTRACE` is set, Rust's default report is kept.
fn install_panic_hook() {
    if std::env::var_os("RUST_BACKTRACE").is_some() {
        return;
    }
    std::panic::set_hook(Box::new(|panic_info| {
        let payload = panic_info.payload();
        let message = payload
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
            .unwrap_or("no message");
        let location = panic_info.location().map(ToString::to_string).unwrap_or_default();
        let text = format!(
            "error: kvstore has a bug and stops: {} ({location})\n\
             hint: please report this line; the node can be restarted, and every acknowledged write is on disk\n",
            server::log::escape(message)
        );
        journald::write_stderr(&text);
    }));
}

/// Runs the subcommand that the command line names, or a node if it names none.
fn dispatch() -> Result<ExitCode, StartError> {
    let mut argv: Vec<OsString> = std::env::args_os().skip(1).collect();
    move_command_first(&mut argv, commands::completion::syntax_of);
    let out = &mut std::io::stdout();
    if let Some(text) = requested_topic(&argv) {
        print_to(out, &text);
        return Ok(ExitCode::SUCCESS);
    }
    let argv = expand_help_and_version(argv);
    if let Some((command, rest)) = client::command(&argv) {
        return client::run(command, rest);
    }
    let argv = argv.into_iter().map(OsString::into_string).collect::<Result<Vec<_>, _>>().map_err(|bad| {
        StartError::usage(format!("argument {bad:?} is not valid UTF-8"), "kvstore help settings lists all flags")
    })?;
    match argv.split_first().map(|(word, rest)| (&**word, rest)) {
        Some(("sim", rest)) => {
            return match help_if_requested(rest, &args::sim_syntax(), out) {
                Some(code) => Ok(code),
                None => Ok(commands::sim::simulate(args::parse_sim_args(rest)?, out)),
            };
        }
        Some(("bench", rest)) => return bench::bench(rest),
        Some(("dev", rest)) => return commands::dev::dev(rest, out),
        Some(("verify", rest)) => return commands::verify::verify(rest, out),
        Some(("status", rest)) => return commands::status::status(rest, out),
        Some(("completion", rest)) => return commands::completion::completion(rest, out),
        Some(("check", rest)) => return offline::check::check(rest, out),
        Some(("salvage", rest)) => return offline::salvage::salvage(rest, out),
        Some(("restore", rest)) => return backups::restore::restore(rest, out),
        Some(("reshard", rest)) => return offline::reshard::reshard(rest, out),
        _ => {}
    }
    let args = args::parse(&argv)?;
    if args.help {
        print_to(out, &overview());
        return Ok(ExitCode::SUCCESS);
    }
    if args.version {
        print_to(out, &format!("kvstore {VERSION}\n"));
        return Ok(ExitCode::SUCCESS);
    }
    config::exit_code::requested()?;
    let (mut settings, dir_warning) = load_settings(&args).map_err(StartError::caused_by_settings)?;
    config::combinations::check(&settings).map_err(StartError::caused_by_settings)?;
    let mut warnings = Vec::from_iter(dir_warning);
    warnings.extend(config::paths::check_data_dir(&settings).map_err(|bad| invalid_setting(bad).caused_by_settings())?);
    warnings.extend(backups::start::prepare(&mut settings)?);
    server::serve::run_node(&settings, &warnings)
}

/// Version of this program.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Converts an invalid setting into an error. It is a usage error if the value came from a flag.
fn invalid_setting(bad: BadValue) -> StartError {
    let hint = format!("allowed: {}", bad.allowed);
    match bad.source {
        Source::Flag(_) => StartError::usage(bad.to_string(), hint),
        _ => StartError::new(bad.to_string(), hint),
    }
}

/// Prints the help text and returns the exit code if `argv` contains a help flag, whatever else it contains. This is
/// for commands that take no keys or values, so that `-h` cannot mean anything else.
fn help_if_requested(argv: &[String], syntax: &Syntax, out: &mut dyn Write) -> Option<ExitCode> {
    let is_help_flag = |arg: &String| ["-h", "-help", "--help"].contains(&&**arg);
    argv.iter().any(is_help_flag).then(|| {
        print_to(out, &syntax.help());
        ExitCode::SUCCESS
    })
}

/// Writes the result of a command. A pipe that the reader has closed is not an error, but a full disk is.
fn write_output(to: &mut dyn Write, text: &str) -> Result<(), StartError> {
    write_output_bytes(to, text.as_bytes()).map(drop)
}

/// Like [`write_output`], for arbitrary bytes. Returns false if the reader has closed the pipe.
fn write_output_bytes(to: &mut dyn Write, bytes: &[u8]) -> Result<bool, StartError> {
    match to.write_all(bytes).and_then(|()| to.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(StartError::new(format!("cannot write to standard output: {error}"), "is the disk full?")),
    }
}

/// Writes informational text to a terminal or pipe, and ignores write errors such as a closed pipe.
fn print_to(to: &mut dyn Write, text: &str) {
    if to.write_all(text.as_bytes()).and_then(|()| to.flush()).is_err() {
        // There is nowhere left to report the failure.
    }
}
