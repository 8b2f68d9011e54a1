//! The client commands, which talk to a running node and serve both people and scripts. `kvstore get`, `put`, `del` and
//! `scan` read and write keys. `export`, `import` and `backup` work on all of the data, `watch` prints changes, and
//! `cluster` changes the membership.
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
mod credentials;
mod export;
mod flags;
mod import;
mod members;
pub(super) mod ndjson;
mod nodes;
mod options;
mod pages;
pub(super) mod progress;
mod response;
pub(super) mod syntax;
mod watch;

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Read};
use std::path::Path;
use std::process::ExitCode;

use self::flags::{Action, Invocation};
use self::nodes::{Nodes, put_parameter};
use self::options::{CommonOptions, Range, WriteOptions};
use self::pages::Pages;
use super::{StartError, print_to, write_output_bytes};
use crate::base::limits::{IMPORT_BATCH_ROWS, VALUE_BYTES_MAX};
use crate::base::version::Version;
use crate::http::request::Method;
use crate::rt::tree;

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
    Scan,
    Watch,
    Export,
    Import,
    Backup,
    Cluster,
}

impl Command {
    const ALL: [Command; 9] = [
        Command::Cluster,
        Command::Get,
        Command::Put,
        Command::Del,
        Command::Scan,
        Command::Watch,
        Command::Export,
        Command::Import,
        Command::Backup,
    ];

    fn name(self) -> &'static str {
        match self {
            Command::Get => "get",
            Command::Put => "put",
            Command::Del => "del",
            Command::Scan => "scan",
            Command::Watch => "watch",
            Command::Export => "export",
            Command::Import => "import",
            Command::Backup => "backup",
            Command::Cluster => "cluster",
        }
    }

    pub(super) fn from_name(word: &OsStr) -> Option<Command> {
        Command::ALL
            .into_iter()
            .find(|command| word == command.name())
    }
}

/// Returns the client command that `argv` begins with, if any, and the arguments after it.
pub(super) fn command(argv: &[OsString]) -> Option<(Command, &[OsString])> {
    let (word, rest) = argv.split_first()?;
    Some((Command::from_name(word)?, rest))
}

/// Runs a command with the arguments after its name.
pub(super) fn run(command: Command, argv: &[OsString]) -> Result<ExitCode, StartError> {
    // If standard input is redirected, a word that is also a file name is a host: `kvstore import db1 < db1`.
    let is_input_file = |path: &Path| tree::file_len(path).is_ok() && !tree::has_standard_input();
    let (action, options) = match flags::parse(command, argv, is_input_file)? {
        Invocation::Help => {
            print(syntax::syntax(command).help().as_bytes())?;
            return Ok(ExitCode::SUCCESS);
        }
        Invocation::Run(action, options) => (action, options),
    };
    let quiet = options.quiet;
    match perform(action, options) {
        Err(failure) if quiet && failure.exit != USAGE => Ok(ExitCode::from(failure.exit)),
        done => done.map(ExitCode::from),
    }
}

/// Performs the action and returns the exit code.
fn perform(action: Action, options: CommonOptions) -> Result<u8, StartError> {
    let quiet = options.quiet;
    match action {
        Action::Get {
            key,
            version,
            after,
        } => return get(&mut Nodes::new(options)?, &key, version, after),
        Action::Put {
            key,
            value,
            write_options,
            version,
        } => {
            let mut nodes = Nodes::new(options)?;
            let value = value.map_or_else(|| read_value_from_stdin(quiet), Ok)?;
            let response = nodes.put(&key, value, write_options)?;
            if version {
                print(version_line(response.version).as_bytes())?;
            }
        }
        Action::Delete(keys, write_options) => {
            delete(&mut Nodes::new(options)?, &keys, write_options)?
        }
        Action::DeletePrefix { prefix, yes } => {
            delete_prefix(&mut Nodes::new(options)?, prefix, yes, quiet)?
        }
        Action::Scan {
            range,
            rows_max,
            keys,
        } => scan(&mut Nodes::new(options)?, &range, rows_max, keys)?,
        Action::Watch(watch) => watch::watch(watch, &mut Nodes::new(options)?, quiet)?,
        Action::Export(export) => export::export(export, options)?,
        Action::Import(import) => import::import(&import, &options)?,
        Action::Members(action) => members::members(action, options)?,
        Action::Backup(backup) => backup::backup(&backup, options)?,
    }
    Ok(DONE)
}

fn warn(quiet: bool, text: &str) {
    if !quiet {
        print_to(
            &mut std::io::stderr(),
            &format!("warning: {}\n", super::server::log::escape(text)),
        );
    }
}

/// Gives a failure the exit code `NOT_DONE`. The default exit code, 1, would mean that the key has no value.
fn not_done(failure: StartError) -> StartError {
    StartError {
        exit: NOT_DONE,
        ..failure
    }
}

/// Writes to standard output. Returns false if the reader has closed it.
fn print(bytes: &[u8]) -> Result<bool, StartError> {
    write_output_bytes(&mut std::io::stdout(), bytes).map_err(not_done)
}

/// Prints the value or version of a key, and returns the exit code. With `-version`, a missing key prints `absent`.
fn get(
    nodes: &mut Nodes,
    key: &[u8],
    version: bool,
    after: Option<Version>,
) -> Result<u8, StartError> {
    let after = after.map(|after| after.to_string());
    let mut target = "/get".to_owned();
    put_parameter(&mut target, "key", key);
    let response = match nodes.read(target, after.as_deref()) {
        Err(failure) if failure.exit == NOT_FOUND && version => {
            return print(b"absent\n").map(|_| NOT_FOUND);
        }
        Err(failure) if failure.exit == NOT_FOUND => {
            let error = format!("{:?} has no value", String::from_utf8_lossy(key));
            return Err(StartError { error, ..failure });
        }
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

fn version_line(version: Option<Version>) -> String {
    version.map_or_else(String::new, |version| format!("{version}\n"))
}

/// Reads the value from standard input. Reading stops at the size limit, because the input may be endless.
fn read_value_from_stdin(quiet: bool) -> Result<Vec<u8>, StartError> {
    let mut value = Vec::new();
    let input = std::io::stdin().lock();
    if !quiet && input.is_terminal() {
        let hint = "hint: type the value; Ctrl-D at the beginning of a line ends it\n";
        print_to(&mut std::io::stderr(), hint);
    }
    let read = input
        .take(VALUE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut value);
    let refused = |error: String| not_done(StartError::new(error, "nothing was stored"));
    match read {
        Err(error) => Err(refused(format!("cannot read standard input: {error}"))),
        Ok(length) if length > VALUE_BYTES_MAX => Err(refused(format!(
            "the value on standard input is longer than {} MiB",
            VALUE_BYTES_MAX >> 20
        ))),
        Ok(_) => Ok(value),
    }
}

fn delete(
    nodes: &mut Nodes,
    keys: &[Vec<u8>],
    write_options: WriteOptions,
) -> Result<(), StartError> {
    for (at, key) in keys.iter().enumerate() {
        let mut target = "/delete".to_owned();
        put_parameter(&mut target, "key", key);
        let deleted = nodes.write(Method::Post, target, None, write_options);
        deleted.map_err(with_deleted_count(at, keys.len()))?;
    }
    Ok(())
}

/// Returns a function that adds to a failure's hint how many keys had already been deleted.
fn with_deleted_count(done: usize, all: usize) -> impl FnOnce(StartError) -> StartError {
    move |failure| match done {
        0 => failure,
        _ => StartError {
            hint: format!("{done} of {all} keys were deleted before; {}", failure.hint),
            ..failure
        },
    }
}

fn delete_prefix(
    nodes: &mut Nodes,
    prefix: Vec<u8>,
    yes: bool,
    quiet: bool,
) -> Result<(), StartError> {
    let range = Range {
        prefix,
        ..Range::default()
    };
    // All keys are listed before the first is deleted, so that the user's confirmation does not extend to keys that are
    // written later.
    let keys = keys_to_delete(nodes, &range, quiet)?;
    let count = match keys.len() {
        1 => "1 key".to_owned(),
        number => format!("{number} keys"),
    };
    if !yes
        && !keys.is_empty()
        && std::io::stdin().is_terminal()
        && !confirm(&format!("delete {count}"))
    {
        return Err(not_done(StartError::new(
            "nothing was deleted",
            "answer y to delete them, or use -yes to skip the question",
        )));
    }
    for (at, chunk) in keys.chunks(IMPORT_BATCH_ROWS).enumerate() {
        let item = |key| serde_json::json!({"key": key, "delete": true});
        let deleted = nodes.batch(&chunk.iter().map(item).collect::<Vec<_>>());
        deleted.map_err(with_deleted_count(at * IMPORT_BATCH_ROWS, keys.len()))?;
    }
    match quiet {
        true => Ok(()),
        false => print(format!("{count} deleted\n").as_bytes()).map(drop),
    }
}

/// Lists the keys of a range from a majority of the replicas, because a single replica may lack keys. An explicit `-r`
/// is respected, and so is a configured R that is already a majority. If the majority read fails, the configured R is
/// used, with a warning.
fn keys_to_delete(
    nodes: &mut Nodes,
    range: &Range,
    quiet: bool,
) -> Result<Vec<String>, StartError> {
    let list = |nodes: &mut Nodes, mut pages: Pages| {
        let mut keys = Vec::new();
        while let Some(page) = pages.next(nodes)? {
            keys.extend(page.keys()?);
        }
        Ok(keys)
    };
    let pages = || Pages::new(range, None, true);
    if nodes.options().r.is_some() {
        return list(nodes, pages());
    }
    let status = match nodes.cluster_status() {
        Err(failure) if !nodes.has_reached_node() => return Err(failure),
        // The first release has no `/cluster` endpoint.
        status => status.unwrap_or_default(),
    };
    if status["r"].as_u64().map(|r| 2 * r) > status["n"].as_u64() {
        return list(nodes, pages());
    }
    list(nodes, pages().with_majority()).or_else(|failure: StartError| {
        let keys = list(nodes, pages())?;
        let why = failure.error;
        warn(
            quiet,
            &format!("no majority could list the keys, so some may not be deleted ({why})"),
        );
        Ok(keys)
    })
}

/// Asks a yes-or-no question on standard error. Returns true only if the user answers yes.
fn confirm(question: &str) -> bool {
    print_to(&mut std::io::stderr(), &format!("{question}? [y/N] "));
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    let answer = answer.trim().to_ascii_lowercase();
    read.is_ok() && ["y", "yes"].contains(&&*answer)
}

fn scan(
    nodes: &mut Nodes,
    range: &Range,
    rows_max: Option<u64>,
    keys: bool,
) -> Result<(), StartError> {
    let mut pages = Pages::new(range, rows_max, keys);
    while let Some(page) = pages.next(nodes)? {
        let text = match keys {
            true => page.keys()?.into_iter().map(|key| key + "\n").collect(),
            false => page.without_versions()?,
        };
        if !print(text.as_bytes())? {
            return Ok(());
        }
    }
    Ok(())
}
