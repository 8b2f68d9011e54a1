//! `kvstore history`: prints the pages of `/history`.

use std::process::ExitCode;

use super::shared_flags::{Bytes, Connection, DASH_HINT, TOKEN_NOTE, count, key, timeout};
use super::{NOT_FOUND, print};
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::cli::args::{Command, Help};
use crate::remote::client::{Client, Error, put_parameter};

#[derive(clap::Args)]
pub(in crate::cli) struct History {
    #[arg(value_parser = key())]
    key: Bytes,
    /// print at most this many lines
    #[arg(long, value_name = "number", value_parser = count)]
    limit: Option<u64>,
    #[command(flatten)]
    connection: Connection,
}

impl Command for History {
    const HELP: Help = Help {
        usage: &[("kvstore history [flags] KEY", "")],
        about: "Prints the values and deletions of a key that has history, newest first, one line of JSON each.",
        shared_flags: &[timeout("60s", "how long to wait for each answer")],
        notes: &[TOKEN_NOTE, "Exit codes: 0 done, 1 the list is empty, 2 usage, 3 refused, or no answer"],
        wrong_operands: "history needs one KEY",
        hint: DASH_HINT,
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        print_history(&mut self.connection.client()?, &self.key, self.limit.unwrap_or(u64::MAX))?;
        Ok(ExitCode::SUCCESS)
    }
}

fn print_history(nodes: &mut Client, key: &[u8], entries_max: u64) -> Result<(), StartError> {
    let malformed_page = || Error::malformed("/history");
    let mut next = Some(Vec::new());
    let mut entries = 0;
    while let Some(cursor) = next.filter(|_| entries < entries_max) {
        let mut target = format!("/history?format=ndjson&limit={}", entries_max - entries);
        put_parameter(&mut target, "key", key);
        put_parameter(&mut target, "cursor", &cursor);
        let mut text = String::from_utf8(nodes.read(target, None)?.body).map_err(|_| malformed_page())?;
        next = nodes.last_fields().cursor.clone();
        if next.is_none() {
            text.truncate(text.rfind("{\"end\":true,").ok_or_else(malformed_page)?);
        }
        entries += text.lines().count() as u64;
        if !print(text.as_bytes())? {
            return Ok(());
        }
    }
    if entries == 0 {
        let error = format!("{} has had no value as far back as history reaches", quoted(key));
        return Err(StartError { exit: NOT_FOUND, ..StartError::new(error, "kvstore status shows how far that is") });
    }
    Ok(())
}
