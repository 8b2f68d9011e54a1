//! `kvstore txn`, which sends the transaction on standard input.

use super::failure::explain;
use super::{UNKNOWN, not_done, print, read_standard_input};
use crate::base::limits::TRANSACTION_BODY_BYTES_MAX;
use crate::base::text;
use crate::cli::StartError;
use crate::http::Method;
use crate::remote::client::{Client, WriteOptions};

/// Sends a transaction and prints the response. It is never sent again after an attempt that may have been applied.
pub(super) fn txn(nodes: &mut Client, quiet: bool) -> Result<(), StartError> {
    let input = read_standard_input("transaction", TRANSACTION_BODY_BYTES_MAX, quiet)?;
    let input = text::decode(&input);
    if input.is_damaged {
        let error = "the transaction on standard input is neither UTF-8 nor UTF-16";
        let hint = "save it as UTF-8, and give other bytes in the field base64";
        return Err(not_done(StartError::new(error, hint)));
    }
    let body = Some(input.text.into_bytes());
    let if_unknown = "all of it or none was applied; repeat it only if one of its conditions prevents a second effect";
    let response = nodes.write(Method::Post, "/txn".to_owned(), body, WriteOptions::default());
    let response = response.map_err(|error| explain(error, if_unknown))?;
    // The usual exit code for a failed output would say that nothing was done.
    let hint = "the transaction was applied; do not repeat it".to_owned();
    print(&response.body).map(drop).map_err(|failure| StartError { exit: UNKNOWN, hint, ..failure })
}
