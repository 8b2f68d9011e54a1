//! The command line: subcommands, flags and settings, and the output for operators (banner, log and errors).
//!
//! Without a subcommand, the program loads the settings from flags, the environment and `.env`, validates them, and
//! runs a node. A failure is printed as one `error:` line and one `hint:` line, and determines the exit code.
//!
//! | Subcommand | Module | Purpose |
//! |---|---|---|
//! | none | `server` | runs a node |
//! | `get`, `put`, `del`, `scan`, `watch` | `client` | read and write through a running node |
//! | `export`, `import`, `backup` | `client` | transfer all data |
//! | `cluster` | `client` | shows and changes the members |
//! | `bench` | `bench` | generates load |
//! | `status` | `commands` | shows the state of running nodes |
//! | `verify` | `commands` | checks the consistency guarantees of a live cluster |
//! | `sim` | `commands` | runs simulated clusters |
//! | `check` | `offline` | finds corruption in the files of a stopped node |
//! | `salvage` | `offline` | copies the readable data to a new directory |
//! | `reshard` | `offline` | copies a data directory to a different number of shards |
//! | `restore` | `backups` | creates a data directory from a backup |
//! | `completion` | `args` | prints a shell completion script |
//!
//! A node exits with 0 after a requested shutdown, 1 if it cannot start, 2 on a usage error, 74 if the disk or the
//! network fails while it serves, 78 if `IO_BACKEND` requires io_uring and that is unavailable, 130 after a second
//! signal, and 134 (SIGABRT) on a bug or an unresponsive core. The exit codes of `bench` are in its help text, and
//! those of the other subcommands are in their modules.

pub mod args;
mod backups;
pub mod banner;
pub mod bench;
pub mod check;
mod client;
pub mod cluster;
pub mod compare;
mod completion;
mod cpus;
mod damage;
pub mod env_file;
mod gather;
pub mod identity;
pub mod log;
mod memory;
mod names;
mod paths;
mod places;
mod reload;
mod reshard;
pub mod salvage;
pub mod serve;
pub mod settings;
pub mod sim;
mod sources;
pub mod status;
mod stopped;
pub mod tls;
mod tokens;
mod values;
pub mod verify;
mod web_names;
mod words;

pub use crate::base::units;

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use self::gather::gather;
use self::settings::{BadValue, Source};
use self::words::spelt_out;

/// The failure of a command or of a node's startup: an error message and a hint on how to fix it, one line each.
#[derive(Debug, PartialEq, Eq)]
pub struct StartError {
    pub error: String,
    pub hint: String,
    /// Exit code of the process.
    pub exit: u8,
}

impl StartError {
    /// Creates an error with exit code 1: the host, the data directory or the settings prevent a start.
    pub fn new(error: impl Into<String>, hint: impl Into<String>) -> StartError {
        StartError {
            error: error.into(),
            hint: hint.into(),
            exit: 1,
        }
    }

    /// Creates a usage error, with exit code 2.
    pub fn usage(error: impl Into<String>, hint: impl Into<String>) -> StartError {
        StartError {
            exit: 2,
            ..StartError::new(error, hint)
        }
    }
}

/// The entry point of the program. Runs the command line of the process, and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    tell_bugs_in_plain_words();
    match start() {
        Ok(code) => code,
        Err(failure) => {
            let text = format!(
                "error: {}\nhint: {}\n",
                log::escape(&failure.error),
                log::escape(&failure.hint)
            );
            say(&mut std::io::stderr(), &text);
            ExitCode::from(failure.exit)
        }
    }
}

/// Makes a panic print an `error:` line and a `hint:` line. The process then ends, because a core that has hit a bug
/// must not serve. If `RUST_BACKTRACE` is set, Rust's default report is kept.
fn tell_bugs_in_plain_words() {
    if std::env::var_os("RUST_BACKTRACE").is_some() {
        return;
    }
    std::panic::set_hook(Box::new(|bug| {
        let payload = bug.payload();
        let what = payload
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
            .unwrap_or("no message");
        let place = bug.location().map(ToString::to_string).unwrap_or_default();
        let text = format!(
            "error: kvstore has a bug and stops: {} ({place})\n\
             hint: please report this line; the node can be restarted, and every acknowledged write is on disk\n",
            log::escape(what)
        );
        say(&mut std::io::stderr(), &text);
    }));
}

/// Runs the subcommand that the command line names, or a node if it names none.
fn start() -> Result<ExitCode, StartError> {
    let argv = spelt_out(std::env::args_os().skip(1).collect());
    if let Some((command, rest)) = client::command(&argv) {
        return client::run(command, rest);
    }
    let argv = argv
        .into_iter()
        .map(OsString::into_string)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|bad| {
            StartError::usage(
                format!("argument {bad:?} is not valid UTF-8"),
                "kvstore -help lists all flags",
            )
        })?;
    let out = &mut std::io::stdout();
    match argv.split_first().map(|(word, rest)| (&**word, rest)) {
        Some(("sim", rest)) => {
            return match help(rest, args::SIM_USAGE, out) {
                Some(code) => Ok(code),
                None => Ok(sim::run(args::parse_sim(rest)?, out)),
            };
        }
        Some(("bench", rest)) => return bench::bench(rest),
        Some(("verify", rest)) => return verify::verify(rest, out),
        Some(("status", rest)) => return status::status(rest, out),
        Some(("completion", rest)) => return completion::completion(rest, out),
        Some(("check", rest)) => return check::check(rest, out),
        Some(("salvage", rest)) => return salvage::salvage(rest, out),
        Some(("restore", rest)) => return backups::restore::restore(rest, out),
        Some(("reshard", rest)) => return reshard::reshard(rest, out),
        _ => {}
    }
    let args = args::parse(&argv)?;
    if args.help {
        say(out, &args::help());
        return Ok(ExitCode::SUCCESS);
    }
    if args.version {
        say(out, &format!("kvstore {VERSION}\n"));
        return Ok(ExitCode::SUCCESS);
    }
    let (mut settings, mut warnings) = gather(&args)?;
    warnings.extend(backups::start::prepare(&mut settings)?);
    serve::serve_with(&settings, &warnings)
}

/// Version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Converts an invalid setting into an error. It is a usage error if the value came from a flag.
fn refused(bad: BadValue) -> StartError {
    let hint = format!("allowed: {}", bad.allowed);
    match bad.source {
        Source::Flag(_) => StartError::usage(bad.to_string(), hint),
        _ => StartError::new(bad.to_string(), hint),
    }
}

/// Prints `usage` and returns the exit code if `argv` contains a help flag. This is for commands with so few flags that
/// they need no generated list.
fn help(argv: &[String], usage: &str, out: &mut dyn Write) -> Option<ExitCode> {
    let asks = |arg: &String| ["-h", "-help", "--help"].contains(&&**arg);
    argv.iter().any(asks).then(|| {
        say(out, &format!("Usage: {usage}\n"));
        ExitCode::SUCCESS
    })
}

/// Writes the result of a command. A pipe that the reader has closed is not an error, but a full disk is.
fn deliver(to: &mut dyn Write, text: &str) -> Result<(), StartError> {
    deliver_bytes(to, text.as_bytes()).map(drop)
}

/// Like [`deliver`], for arbitrary bytes. Returns false if the reader has closed the pipe.
fn deliver_bytes(to: &mut dyn Write, bytes: &[u8]) -> Result<bool, StartError> {
    match to.write_all(bytes).and_then(|()| to.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(StartError::new(
            format!("cannot write to standard output: {error}"),
            "is the disk full?",
        )),
    }
}

/// Writes informational text to a terminal or pipe, and ignores write errors such as a closed pipe.
fn say(to: &mut dyn Write, text: &str) {
    if to
        .write_all(text.as_bytes())
        .and_then(|()| to.flush())
        .is_err()
    {
        // There is nowhere left to report the failure.
    }
}
