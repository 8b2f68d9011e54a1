//! Runs a maintenance task on each named node in turn, for `kvstore compact` and `kvstore repair`.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::nodes::Nodes;
use super::options::CommonOptions;
use super::response::RequestKind;
use super::{not_done, print};
use crate::cli::StartError;
use crate::http::request::Method;
use crate::remote::Request;

/// The first and the longest pause between two requests for the status of a task.
pub(super) const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
pub(super) const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Runs `task` on all nodes, even if it fails on some, and prints each result.
pub(super) fn for_each_node(
    options: CommonOptions,
    task: impl Fn(&mut Nodes) -> Result<String, StartError>,
) -> Result<(), StartError> {
    let mut failures = Vec::new();
    for node in Nodes::per_node(options)? {
        let mut node = node.for_admin()?;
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

/// Returns the status of the task at `path`, which a `POST` starts first.
pub(super) fn request_status<T: DeserializeOwned>(
    node: &mut Nodes,
    method: Method,
    path: &str,
) -> Result<T, StartError> {
    // Such a task is as safe to repeat as a read.
    let response = node.call(Request::new(method, path), RequestKind::Read)?;
    serde_json::from_slice(&response.body).map_err(|error| {
        let node = node.current();
        StartError::new(
            format!("the response of {node} to {path} is invalid: {error}"),
            "kvstore status shows its version",
        )
    })
}
