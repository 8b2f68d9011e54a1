//! Runs a maintenance task on each named node in turn, for `kvstore compact` and `kvstore repair`.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::{not_done, print};
use crate::cli::StartError;
use crate::http::Method;
use crate::remote::client::{Client, Error, Options, RequestKind};

/// The first and the longest pause between two requests for the status of a task.
pub(super) const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
pub(super) const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Runs `task` on all nodes, even if it fails on some, and prints each result. A node that has answered once is asked
/// again until `-timeout`, because a task can outlast a restart or a broken connection.
pub(super) fn for_each_node(
    options: Options,
    task: impl Fn(&mut Client) -> Result<String, StartError>,
) -> Result<(), StartError> {
    let mut failures = Vec::new();
    for mut node in Client::per_node(options)?.into_iter().map(Client::for_bulk) {
        match task(&mut node) {
            Ok(result) => {
                print(format!("{}: {result}\n", node.current()).as_bytes())?;
            }
            Err(failure) => failures.push(failure),
        }
    }
    let combined = failures
        .into_iter()
        .reduce(|first, next| StartError { error: format!("{}; {}", first.error, next.error), ..first });
    combined.map_or(Ok(()), |failure| Err(not_done(failure)))
}

/// Returns the status of the task at `path`, which a `POST` starts first. That is as safe to repeat as a read.
pub(super) fn request_status<T: DeserializeOwned>(node: &mut Client, method: Method, path: &str) -> Result<T, Error> {
    node.json(method, path, RequestKind::Read)
}
