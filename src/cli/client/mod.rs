//! The client commands, which talk to running nodes and serve both people and scripts. Each has a module of its name,
//! and includes the flags in `shared_flags`.
//!
//! Data goes to standard output, byte for byte. Errors and hints go to standard error. The exit codes are:
//! - 0: done, or found.
//! - 1: not found, or the condition is false.
//! - 2: usage error.
//! - 3: not done, because the request was refused or no node answered.
//! - 4: unknown outcome. The write may or may not have been applied.

pub(super) mod backup;
pub(super) mod cluster;
pub(super) mod compact;
pub(super) mod config;
mod connect;
pub(super) mod del;
pub(super) mod du;
pub(super) mod expire;
pub(super) mod export;
mod failure;
pub(super) mod get;
pub(super) mod history;
pub(super) mod import;
pub(super) mod incr;
pub(super) mod lock;
pub(super) mod ls;
pub(super) mod ndjson;
mod pages;
mod per_node;
pub(super) mod progress;
pub(super) mod put;
pub(super) mod repair;
pub(super) mod revert;
pub(super) mod scan;
mod shared_flags;
pub(super) mod top;
pub(super) mod txn;
pub(super) mod watch;

use std::io::{IsTerminal, Read};

use super::{StartError, print_to, write_output_bytes};
use crate::base::version::Version;

const NOT_FOUND: u8 = 1;
const NOT_DONE: u8 = 3;
const UNKNOWN: u8 = 4;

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
