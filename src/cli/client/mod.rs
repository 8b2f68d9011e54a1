//! The client commands, which talk to a running node and serve both people and scripts. `kvstore get`, `put`, `del`,
//! `scan` and `ls` read and write keys. `export`, `import` and `backup` work on all of the data, `watch` prints
//! changes, and `cluster` changes the membership. `incr` and `expire` update a key, and `lock` runs a command under a
//! lock. `txn` sends a transaction. `du` shows what takes the disk space, and `compact` frees it. `repair` compares
//! the replicas. `history` lists the earlier values of a key, and `revert` writes earlier values back.
//!
//! A command line is parsed into an action and the common options. The action sends its requests to the nodes, one
//! after the other, and each response is mapped to success or to an exit code.
//!
//! Data goes to standard output, byte for byte. Errors and hints go to standard error. The exit codes are:
//! - 0: done, or found.
//! - 1: not found, or the condition is false.
//! - 2: usage error.
//! - 3: not done, because the request was refused or no node answered.
//! - 4: unknown outcome. The write may or may not have been applied.

mod backup;
mod compact;
mod connect;
mod delete;
mod du;
mod export;
mod failure;
mod flags;
mod history;
pub(super) mod import;
pub(super) mod lock;
mod members;
pub(super) mod ndjson;
mod pages;
mod per_node;
pub(super) mod progress;
mod repair;
mod revert;
mod settings;
pub(super) mod syntax;
mod top;
mod txn;
mod update;
mod watch;

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Read};
use std::process::ExitCode;

use self::flags::{Action, Invocation};
use self::pages::{Page, Pages, key_lines};
use super::{StartError, print_to, write_output_bytes};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::version::Version;
use crate::remote::client::{Client, Kind, Options, key_target};

const DONE: u8 = 0;
const NOT_FOUND: u8 = 1;
const USAGE: u8 = 2;
const NOT_DONE: u8 = 3;
const UNKNOWN: u8 = 4;

/// A client subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Get,
    Put,
    Del,
    Incr,
    Expire,
    Txn,
    Lock,
    Scan,
    Ls,
    Du,
    History,
    Revert,
    Watch,
    Export,
    Import,
    Backup,
    Compact,
    Repair,
    Config,
    Top,
    Cluster,
}

impl Command {
    const ALL: [Command; 21] = [
        Command::Cluster,
        Command::Get,
        Command::Put,
        Command::Del,
        Command::Incr,
        Command::Expire,
        Command::Txn,
        Command::Lock,
        Command::Scan,
        Command::Ls,
        Command::Du,
        Command::History,
        Command::Revert,
        Command::Watch,
        Command::Export,
        Command::Import,
        Command::Backup,
        Command::Compact,
        Command::Repair,
        Command::Config,
        Command::Top,
    ];

    fn name(self) -> &'static str {
        match self {
            Command::Get => "get",
            Command::Put => "put",
            Command::Del => "del",
            Command::Incr => "incr",
            Command::Expire => "expire",
            Command::Txn => "txn",
            Command::Lock => "lock",
            Command::Scan => "scan",
            Command::Ls => "ls",
            Command::Du => "du",
            Command::History => "history",
            Command::Revert => "revert",
            Command::Watch => "watch",
            Command::Export => "export",
            Command::Import => "import",
            Command::Backup => "backup",
            Command::Compact => "compact",
            Command::Repair => "repair",
            Command::Config => "config",
            Command::Top => "top",
            Command::Cluster => "cluster",
        }
    }

    pub(super) fn from_name(word: &OsStr) -> Option<Command> {
        Command::ALL.into_iter().find(|command| word == command.name())
    }
}

/// Returns the client command that `argv` begins with, if any, and the arguments after it.
pub(super) fn command(argv: &[OsString]) -> Option<(Command, &[OsString])> {
    let (word, rest) = argv.split_first()?;
    Some((Command::from_name(word)?, rest))
}

/// Runs a command with the arguments after its name.
pub(super) fn run(command: Command, argv: &[OsString]) -> Result<ExitCode, StartError> {
    let invocation = flags::parse(command, argv);
    let (action, options, hint) = match invocation.map_err(|error| flags::with_right_form(error, command, argv))? {
        Invocation::Help => {
            print(syntax::syntax(command).help().as_bytes())?;
            return Ok(ExitCode::SUCCESS);
        }
        Invocation::Run(action, options, hint) => (action, options, hint),
    };
    // The error of an import says where to resume, which its exit code cannot.
    let quiet = options.quiet && command != Command::Import;
    if let Some(hint) = hint {
        print_hint(quiet, &hint);
    }
    match perform(action, options) {
        Err(failure) if quiet && failure.exit != USAGE => Ok(ExitCode::from(failure.exit)),
        done => done.map(ExitCode::from),
    }
}

/// Performs the action and returns the exit code.
fn perform(action: Action, options: Options) -> Result<u8, StartError> {
    let quiet = options.quiet;
    let connect = || Client::from_settings(options.clone());
    match action {
        Action::Get { key, version, after } => return get(&mut connect()?, &key, version, after),
        Action::GetRow(key) => get_row(&mut connect()?, &key)?,
        Action::Put { key, value, write_options, version } => {
            let mut nodes = connect()?;
            let read = || read_standard_input("value", VALUE_BYTES_MAX, quiet);
            let value = value.map_or_else(read, Ok)?;
            let response = nodes.put(&key, value, write_options)?;
            if version {
                print(version_line(response.version).as_bytes())?;
            }
        }
        Action::Delete(keys, write_options) => delete::keys(&mut connect()?, &keys, write_options)?,
        Action::DeletePrefix(range, mode) => delete::prefix(options, &range, mode)?,
        Action::Du(du) => du::du(&mut connect()?, &du)?,
        Action::History { key, entries_max } => history::history(&mut connect()?, &key, entries_max)?,
        Action::Revert(revert) => revert::revert(&revert, &options)?,
        Action::Scan { range, rows_max, keys } => {
            print_pages(&mut connect()?, Pages::new(&range, rows_max, keys), keys)?
        }
        Action::Count { range, rows_max } => count(&mut connect()?, Pages::new(&range, rows_max, true))?,
        Action::List { range, delimiter, entries_max } => {
            let pages = Pages::new(&range, entries_max, true).with_delimiter(&delimiter);
            print_pages(&mut connect()?, pages, true)?
        }
        Action::Increment(increment) => update::increment(&mut connect()?, &increment)?,
        Action::Expire { key, write_options, version } => {
            update::expire(&mut connect()?, &key, write_options, version)?
        }
        Action::Txn => txn::txn(&mut connect()?, quiet)?,
        Action::Lock(lock) => return lock::lock(&lock, options),
        Action::Watch(watch) => watch::watch(watch, &mut connect()?, quiet)?,
        Action::Export(export) => export::export(export, options)?,
        Action::Import(import) => import::import(&import, &options)?,
        Action::Members(action) => members::members(action, options)?,
        Action::Compact => compact::compact(options)?,
        Action::Repair => repair::repair(options)?,
        Action::Config { json } => settings::show(options, json)?,
        Action::Top(top) => top::top(&mut connect()?, top)?,
        Action::Backup(backup) => backup::backup(&backup, options)?,
    }
    Ok(DONE)
}

fn warn(quiet: bool, text: &str) {
    if !quiet {
        crate::rt::log::journald::write_stderr(&format!("warning: {}\n", super::server::log::escape(text)));
    }
}

/// Tells the user what may be meant by a command that is no error.
fn print_hint(quiet: bool, text: &str) {
    if !quiet {
        print_to(&mut std::io::stderr(), &format!("hint: {}\n", super::server::log::escape(text)));
    }
}

/// Gives a failure the exit code `NOT_DONE`. The default exit code, 1, would mean that the key has no value.
fn not_done(failure: StartError) -> StartError {
    StartError { exit: NOT_DONE, ..failure }
}

/// Writes to standard output. Returns false if the reader has closed it.
fn print(bytes: &[u8]) -> Result<bool, StartError> {
    write_output_bytes(&mut std::io::stdout(), bytes).map_err(not_done)
}

/// Prints the value or version of a key, and returns the exit code. With `-version`, a missing key prints `absent`.
fn get(nodes: &mut Client, key: &[u8], version: bool, after: Option<Version>) -> Result<u8, StartError> {
    let after = after.map(|after| after.to_string());
    let response = match nodes.read(key_target("/get", key), after.as_deref()) {
        Err(error) if error.kind == Kind::NotFound && version => return print(b"absent\n").map(|_| NOT_FOUND),
        Err(error) if error.kind == Kind::NotFound => return Err(no_value(nodes, key)),
        response => response?,
    };
    let mut output = response.body;
    if version {
        output = version_line(response.version).into_bytes();
    } else if std::io::stdout().is_terminal() {
        output.push(b'\n');
    }
    print(&output).map(|_| DONE)
}

/// Prints a key as a line of an export.
fn get_row(nodes: &mut Client, key: &[u8]) -> Result<(), StartError> {
    let page = Page::of_key(nodes, key)?;
    if page.rows == 0 { Err(no_value(nodes, key)) } else { print(page.text.as_bytes()).map(drop) }
}

fn no_value(nodes: &Client, key: &[u8]) -> StartError {
    let state = if nodes.options().as_of.is_some() { "had no value at that time" } else { "has no value" };
    let error = format!("{:?} {state}", String::from_utf8_lossy(key));
    StartError { exit: NOT_FOUND, ..StartError::new(error, failure::NOT_FOUND_HINT) }
}

/// Prints the number of rows of a scan. It is paged, so that no request takes longer than `-timeout`.
fn count(nodes: &mut Client, mut pages: Pages) -> Result<(), StartError> {
    let mut rows = 0;
    while let Some(page) = pages.next(nodes)? {
        rows += page.rows;
    }
    print(format!("{rows}\n").as_bytes()).map(drop)
}

fn version_line(version: Option<Version>) -> String {
    version.map_or_else(String::new, |version| format!("{version}\n"))
}

/// Reads standard input, which messages call `what`. Reading stops at `bytes_max`, because the input may be endless.
fn read_standard_input(what: &str, bytes_max: usize, quiet: bool) -> Result<Vec<u8>, StartError> {
    let mut value = Vec::new();
    let input = std::io::stdin().lock();
    if input.is_terminal() {
        print_hint(quiet, &format!("type the {what}; Ctrl-D at the beginning of a line ends it"));
    }
    let read = input.take(bytes_max as u64 + 1).read_to_end(&mut value);
    let refused = |error: String| not_done(StartError::new(error, "nothing was stored"));
    match read {
        Err(error) => Err(refused(format!("cannot read standard input: {error}"))),
        Ok(length) if length > bytes_max => {
            Err(refused(format!("the {what} on standard input is longer than {} MiB", bytes_max >> 20)))
        }
        Ok(_) => Ok(value),
    }
}

/// Asks a yes-or-no question on standard error. Returns true only if the user answers yes.
fn confirm(question: &str) -> bool {
    print_to(&mut std::io::stderr(), &format!("{question}? [y/N] "));
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    let answer = answer.trim().to_ascii_lowercase();
    read.is_ok() && ["y", "yes"].contains(&&*answer)
}

/// Prints the rows of a scan or, if `keys` is true, only its keys and common prefixes.
fn print_pages(nodes: &mut Client, mut pages: Pages, keys: bool) -> Result<(), StartError> {
    while let Some(page) = pages.next(nodes)? {
        let text = if keys { key_lines(&page.keys()?) } else { page.without_versions()? };
        if !print(text.as_bytes())? {
            return Ok(());
        }
    }
    Ok(())
}
