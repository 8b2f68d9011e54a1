//! The command line: subcommands, flags and settings, and the output for operators (banner, log and errors).
//!
//! Without a subcommand, the program loads the settings from flags, the environment and `.env`, validates them, and
//! runs a node. A failure is printed as one `error:` line and one `hint:` line, and determines the exit code.
//!
//! A node exits with 0 after a requested shutdown, 1 if it cannot start, 2 on a usage error, 74 if the disk or the
//! network fails while it serves, 78 if `IO_BACKEND` requires io_uring and that is unavailable, 130 after a second
//! signal, and 134 (SIGABRT) on a bug or an unresponsive core. The exit codes of `bench` are in its help text, and
//! those of the other subcommands are in their modules.
//!
//! Each subcommand has one file, or one folder if it is large. `COMMANDS` lists them all. Those in `client` talk to
//! running nodes, those in `offline` and `backups` work on directories, and those in `commands` stand alone.
//!
//! # Adding a command
//!
//! 1. Copy `client/expire.rs` for a write or `client/get.rs` for a read, and declare the module in `client/mod.rs`,
//!    which lists the exit codes. The fields of its struct are the operands and flags, and the comment of a flag is its
//!    line in the help text. A `value_parser` returns the value, or what would be allowed. A flag of one letter is a
//!    long flag too: `#[arg(long = "v")]`.
//! 2. Implement `Command`: `HELP` has the rest of the help text, and `run` does the work. An `Err` is printed, so
//!    return `Ok` with an exit code to fail silently. A field of the type `Connection` adds `-url`, `-timeout` and
//!    `-q`, and makes the client. `..Help::KEYS` also lists `-w`, `-r`, `-consistency`, and the usual exit codes.
//! 3. Add a line to `COMMANDS`, after the first command of its group (`HEADINGS` in `args/subcommand.rs`). That gives
//!    the command `-help`, shell completion and suggestions.
//! 4. Run `UPDATE=1 cargo test --lib cli::`, which writes its help text to `tests/golden/help`.
//! 5. Test it in `tests/node/commands`, and describe it in `docs/commands.md`. If it keeps the default `-timeout`, add
//!    it to `QUICK_COMMANDS` in `tests/support/process.rs`.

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

use self::args::overview::{overview, requested_topic};
use self::args::subcommand::{Subcommand, command, expand_help_and_version, move_command_first, node_flag};
use self::config::load::load_settings;
use self::config::settings::{BadValue, Source};
use crate::data_dir::DirError;
use crate::rt::log::journald;

/// All subcommands, in the order of the help text. Each has its name, its usage, its purpose, and its synonyms.
#[rustfmt::skip]
static COMMANDS: &[Subcommand] = &[
    command::<client::get::Get>("get", "kvstore get KEY", "print a value", &["read", "fetch", "show", "cat"]),
    command::<client::put::Put>("put", "kvstore put KEY [VALUE]", "store a value",
        &["set", "write", "store", "add", "insert"]),
    command::<client::del::Del>("del", "kvstore del KEY..", "delete keys",
        &["delete", "remove", "rm", "unset", "erase"]),
    command::<client::scan::Scan>("scan", "kvstore scan [PREFIX]", "list keys and values",
        &["list", "keys", "range", "find"]),
    command::<client::ls::Ls>("ls", "kvstore ls [PREFIX]", "list one level of keys", &["dir"]),
    command::<client::du::Du>("du", "kvstore du [PREFIX]", "show which keys take the space", &["size", "bigkeys"]),
    command::<client::watch::Watch>("watch", "kvstore watch [PREFIX]", "print changes as they happen",
        &["follow", "subscribe", "tail"]),
    command::<client::incr::Incr>("incr", "kvstore incr KEY", "add to a counter",
        &["increment", "incrby", "decr", "decrement"]),
    command::<client::expire::Expire>("expire", "kvstore expire KEY TTL", "set or remove the expiry of a key",
        &["ttl", "touch", "persist"]),
    command::<client::txn::Txn>("txn", "kvstore txn < FILE", "read and write several keys atomically",
        &["transaction", "transact", "tx", "multi"]),
    command::<client::lock::Lock>("lock", "kvstore lock NAME -- COMMAND..", "run a command while holding a lock",
        &["flock", "mutex", "lease"]),
    command::<client::history::History>("history", "kvstore history KEY", "list the earlier values of a key",
        &["log", "revisions"]),
    command::<client::revert::Revert>("revert", "kvstore revert -to TIME KEY", "undo the writes to a key or a prefix",
        &["undo", "rollback"]),
    command::<client::export::Export>("export", "kvstore export > FILE", "print all rows", &["dump"]),
    command::<client::import::Import>("import", "kvstore import < FILE", "store rows from a file", &[]),
    command::<client::backup::Backup>("backup", "kvstore backup -to DIR [URL]", "back up a running cluster",
        &["snapshot"]),
    command::<backups::restore::Restore>("restore", "kvstore restore DIR DATA_DIR", "restore one member from a backup",
        &["recover"]),
    command::<client::cluster::Cluster>("cluster", "kvstore cluster [add ..]", "show and change the members",
        &["member", "members", "nodes", "ring"]),
    command::<commands::status::Status>("status", "kvstore status [URL..]", "show the state of nodes",
        &["state", "health", "ping"]),
    command::<client::top::TopCommand>("top", "kvstore top [URL..]", "show the busiest keys and clients",
        &["hot", "hotkeys", "monitor"]),
    command::<client::config::Config>("config", "kvstore config [URL..]", "show the settings in force",
        &["settings", "configuration", "env"]),
    command::<client::compact::Compact>("compact", "kvstore compact [URL..]", "free the disk space of deleted values",
        &["vacuum", "defrag", "gc", "reclaim"]),
    command::<client::repair::Repair>("repair", "kvstore repair [URL..]", "compare all rows with the other replicas",
        &["scrub", "sync"]),
    command::<commands::dev::Dev>("dev", "kvstore dev", "run a cluster on this machine",
        &["demo", "playground", "local"]),
    command::<bench::Bench>("bench", "kvstore bench [flags] URL..", "run a benchmark", &["benchmark", "load"]),
    command::<commands::verify::Verify>("verify", "kvstore verify URL..",
        "check the consistency guarantees of a running cluster", &[]),
    command::<commands::sim::Sim>("sim", "kvstore sim -seed N", "run a simulated cluster", &["simulate"]),
    command::<offline::check::Check>("check", "kvstore check DIR", "check the files of a stopped node for damage",
        &["fsck"]),
    command::<offline::salvage::Salvage>("salvage", "kvstore salvage DIR OUT",
        "copy the readable data to a new directory", &["rescue"]),
    command::<offline::reshard::Reshard>("reshard", "kvstore reshard -shards N DIR OUT",
        "copy a stopped node to a directory with N shards", &["resize", "repartition", "split"]),
    command::<commands::completion::Completion>("completion", "kvstore completion SHELL",
        "print a completion script for bash, zsh or fish", &["complete"]),
    node_flag("help", "kvstore help COMMAND", "print the usage and the flags of a command", &["usage", "commands"]),
    node_flag("version", "kvstore version", "print the version", &[]),
];

/// The only subcommand of a subcommand that has flags of its own.
static BENCH_COMPARE: Subcommand = command::<bench::compare::Compare>("bench compare", "", "", &[]);

/// The failure of a command or of a node's startup: an error message and a hint on how to fix it, one line each.
#[derive(Clone, Debug, PartialEq, Eq)]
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

    fn is_usage(&self) -> bool {
        self.exit == 2
    }

    /// Adds a hint, unless the error has one.
    fn or_hint(self, hint: &str) -> StartError {
        if self.hint.is_empty() { StartError { hint: hint.to_owned(), ..self } } else { self }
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
    move_command_first(&mut argv);
    let out = &mut std::io::stdout();
    if let Some(text) = requested_topic(&argv).or_else(|| commands::completion::requested_candidates(&argv)) {
        print_to(out, &text);
        return Ok(ExitCode::SUCCESS);
    }
    let argv = expand_help_and_version(argv);
    if let Some((Subcommand { name, run: Some(run), .. }, rest)) = find_command(&argv) {
        return run(name, rest);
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

/// Returns the subcommand that `argv` begins with, and the arguments after it.
fn find_command(argv: &[OsString]) -> Option<(&'static Subcommand, &[OsString])> {
    match argv {
        [first, second, rest @ ..] if first == "bench" && second == "compare" => Some((&BENCH_COMPARE, rest)),
        [first, rest @ ..] => Some((COMMANDS.iter().find(|command| first == command.name)?, rest)),
        [] => None,
    }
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
