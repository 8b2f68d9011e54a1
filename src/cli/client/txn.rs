//! `kvstore txn`, which sends the transaction on standard input.

use std::process::ExitCode;

use super::failure::explain;
use super::shared_flags::{Connection, Repeats, TOKEN_NOTE, timeout};
use super::{UNKNOWN, not_done, print, read_standard_input};
use crate::base::limits::TRANSACTION_BODY_BYTES_MAX;
use crate::base::text;
use crate::cli::StartError;
use crate::cli::args::{Command, Help, SharedFlag, usage_error};
use crate::http::Method;
use crate::remote::client::{Client, WriteOptions};

#[derive(clap::Args)]
pub(in crate::cli) struct Txn {
    #[command(flatten)]
    repeats: Repeats,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Txn {
    const HELP: Help = Help {
        usage: &[("kvstore txn [flags] < FILE", "")],
        about: "Applies all items of a transaction or none, and prints their results as JSON. The input is the body \
                of POST /txn: {\"items\":[{\"key\":\"a\",\"by\":-5,\"min\":0},{\"key\":\"b\",\"by\":5}]}. An item has \
                value, base64, delete or by, or else reads its key; any item may have an if.",
        shared_flags: &[
            SharedFlag::new("w", "number of replicas needed for each key [at least a majority]"),
            SharedFlag::new("consistency", "instead of -w: quorum or all"),
            // The default leaves the node time to retry conflicts.
            timeout("30s", "how long to wait for an answer"),
        ],
        notes: &[
            TOKEN_NOTE,
            "Exit codes: 0 done, 1 a condition or a bound is false, 2 usage, 3 not done (refused, or no answer),\n\
             4 unknown: the transaction may have been applied",
        ],
        wrong_operands: "txn reads standard input: kvstore txn < FILE",
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        if self.connection.r.is_some() {
            return Err(usage_error("txn takes -w or -consistency, but not -r"));
        }
        send(&mut self.repeats.client(&self.connection)?, self.connection.quiet)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Sends a transaction and prints the response.
fn send(nodes: &mut Client, quiet: bool) -> Result<(), StartError> {
    let input = read_standard_input("transaction", TRANSACTION_BODY_BYTES_MAX, quiet)?;
    let input = text::decode(&input);
    if input.is_damaged {
        let error = "the transaction on standard input is neither UTF-8 nor UTF-16";
        let hint = "save it as UTF-8, and give other bytes in the field base64";
        return Err(not_done(StartError::new(error, hint)));
    }
    let body = Some(input.text.into_bytes());
    let if_unknown =
        "all of it or none was applied; repeat it only if -idempotency-key or a condition prevents a second effect";
    let response = nodes.write(Method::Post, "/txn".to_owned(), body, WriteOptions::default());
    let response = response.map_err(|error| explain(error, if_unknown))?;
    // The usual exit code for a failed output would say that nothing was done.
    let hint = "the transaction was applied; do not repeat it".to_owned();
    print(&response.body).map(drop).map_err(|failure| StartError { exit: UNKNOWN, hint, ..failure })
}
