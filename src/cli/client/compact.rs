//! `kvstore compact`: makes each named node free all the disk space that it can. The nodes take turns, so that only one
//! replica is slowed down at a time.

use std::time::Duration;

use super::nodes::Nodes;
use super::options::CommonOptions;
use super::progress::{Progress, megabytes};
use super::response::RequestKind;
use super::{not_done, print};
use crate::cli::StartError;
use crate::http::request::Method;
use crate::remote::Request;
use crate::store::compaction::manual::CompactionStatus;

/// The first and the longest pause between two requests for the status.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Compacts all nodes, even if some of them fail.
pub(super) fn compact(options: CommonOptions) -> Result<(), StartError> {
    let mut failures = Vec::new();
    for node in Nodes::per_node(options)? {
        let mut node = node.for_admin()?;
        match compact_node(&mut node) {
            Ok(freed) => {
                print(format!("{}: freed {}\n", node.current(), megabytes(freed)).as_bytes())?;
            }
            Err(failure) => failures.push(failure),
        }
    }
    let combined = failures
        .into_iter()
        .reduce(|first, next| StartError { error: format!("{}; {}", first.error, next.error), ..first });
    combined.map_or(Ok(()), |failure| Err(not_done(failure)))
}

/// Starts the compaction of one node and waits for it. Returns the bytes that it has freed.
fn compact_node(node: &mut Nodes) -> Result<u64, StartError> {
    let name = node.current().to_owned();
    let mut progress = Progress::start(node.options().quiet);
    let mut status = request_status(node, Method::Post)?;
    let began_ms = status.began_ms;
    let mut pause = POLL_INTERVAL_MIN;
    while status.running && status.began_ms >= began_ms {
        if [POLL_INTERVAL_MIN, POLL_INTERVAL_MAX].contains(&pause) {
            let [left, freed] = [status.remaining_bytes, status.freed_bytes].map(megabytes);
            progress.step(&format!("{name}: compacting, about {left} to go, {freed} freed"));
        }
        node.sleep(pause);
        pause = POLL_INTERVAL_MAX.min(2 * pause);
        status = request_status(node, Method::Get)?;
    }
    freed_bytes(&name, began_ms, status)
}

/// Returns the result of the compaction that began at `began_ms`, given the last status of its node.
fn freed_bytes(node: &str, began_ms: Option<u64>, status: CompactionStatus) -> Result<u64, StartError> {
    match status.failure {
        _ if status.began_ms < began_ms => Err(StartError::new(
            format!("{node} has restarted during the compaction, or leads to several nodes"),
            "repeat the command, and name the nodes themselves instead of a load balancer",
        )),
        Some(why) => {
            let freed = megabytes(status.freed_bytes);
            Err(StartError::new(
                format!("{node}: the compaction has failed after freeing {freed}: {why}"),
                "kvstore status shows the state of the node",
            ))
        }
        None => Ok(status.freed_bytes),
    }
}

fn request_status(node: &mut Nodes, method: Method) -> Result<CompactionStatus, StartError> {
    // A compaction changes no data, so it is as safe to repeat as a read.
    let response = node.call(Request::new(method, "/compact"), RequestKind::Read)?;
    serde_json::from_slice(&response.body).map_err(|error| {
        let node = node.current();
        StartError::new(
            format!("the response of {node} does not describe a compaction: {error}"),
            "kvstore status shows its version",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_or_a_failed_shard_is_no_success() {
        let result = |began_ms, failure: Option<&str>| {
            let status = CompactionStatus {
                began_ms,
                freed_bytes: 7,
                failure: failure.map(str::to_owned),
                ..CompactionStatus::default()
            };
            freed_bytes("a:1", Some(5), status).map_err(|failure| failure.error)
        };
        assert_eq!(result(Some(5), None), Ok(7));
        assert!(result(None, None).unwrap_err().contains("restarted"));
        assert!(result(Some(5), Some("why")).unwrap_err().ends_with(": why"));
    }
}
