//! `kvstore txn`, which sends the transaction on standard input.

use super::nodes::Nodes;
use super::options::WriteOptions;
use super::{UNKNOWN, not_done, print, read_standard_input};
use crate::base::limits::TRANSACTION_BODY_BYTES_MAX;
use crate::base::text;
use crate::cli::StartError;
use crate::http::request::Method;

/// Sends a transaction and prints the response. It is never sent again after an attempt that may have been applied.
pub(super) fn txn(nodes: &mut Nodes, quiet: bool) -> Result<(), StartError> {
    let input = read_standard_input("transaction", TRANSACTION_BODY_BYTES_MAX, quiet)?;
    let input = text::decode(&input);
    if input.is_damaged {
        let error = "the transaction on standard input is neither UTF-8 nor UTF-16";
        let hint = "save it as UTF-8, and give other bytes in the field base64";
        return Err(not_done(StartError::new(error, hint)));
    }
    let target = "/txn".to_owned();
    let body = Some(input.text.into_bytes());
    match nodes.write(Method::Post, target, body, WriteOptions::default()) {
        // The usual exit code for a failed output would say that nothing was done.
        Ok(response) => print(&response.body).map(drop).map_err(|failure| StartError {
            exit: UNKNOWN,
            ..StartError::new(failure.error, "the transaction was applied; do not repeat it")
        }),
        Err(failure) if failure.exit == UNKNOWN => Err(StartError {
            hint: "all of it or none was applied; repeat it only if one of its conditions prevents a second effect"
                .to_owned(),
            ..failure
        }),
        Err(failure) => Err(failure),
    }
}
