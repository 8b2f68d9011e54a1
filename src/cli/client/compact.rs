//! `kvstore compact`: makes each named node free all the disk space that it can. The nodes take turns, so that only one
//! replica is slowed down at a time.

use std::process::ExitCode;

use super::per_node::{POLL_INTERVAL_MAX, POLL_INTERVAL_MIN, for_each_node, request_status};
use super::progress::{Progress, megabytes};
use super::shared_flags::{ADMIN_TOKEN_NOTE, Connection, NO_PROGRESS, URLS, timeout};
use crate::cli::StartError;
use crate::cli::args::{Command, Help};
use crate::http::Method;
use crate::remote::client::Client;
use crate::store::compaction::manual::CompactionStatus;

const PATH: &str = "/compact";

#[derive(clap::Args)]
pub(in crate::cli) struct Compact {
    urls: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Compact {
    const HELP: Help = Help {
        usage: &[("kvstore compact [flags] [URL..]", "")],
        about: "Frees the disk space of deleted, overwritten and expired values on each named node, one node at a \
                time.",
        shared_flags: &[
            URLS,
            timeout("60s", "how long to wait for each answer; the compaction may take longer"),
            NO_PROGRESS,
        ],
        notes: &[
            "A node keeps serving, and may rewrite all its data. It continues if this command is interrupted.",
            "Files that a backup on the node shares keep their space until that backup is removed.",
            ADMIN_TOKEN_NOTE,
            "Exit codes: 0 done, 2 usage, 3 not done or only partly done",
        ],
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let options = self.connection.admin_options(&self.urls)?;
        for_each_node(options, |node| compact_node(node).map(|freed| format!("freed {}", megabytes(freed))))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Starts the compaction of one node and waits for it. Returns the bytes that it has freed.
fn compact_node(node: &mut Client) -> Result<u64, StartError> {
    let name = node.current().to_owned();
    let mut progress = Progress::start(node.options().quiet);
    let mut status: CompactionStatus = request_status(node, Method::Post, PATH)?;
    let began_ms = status.began_ms;
    let mut pause = POLL_INTERVAL_MIN;
    while status.running && status.began_ms >= began_ms {
        if [POLL_INTERVAL_MIN, POLL_INTERVAL_MAX].contains(&pause) {
            let [left, freed] = [status.remaining_bytes, status.freed_bytes].map(megabytes);
            progress.step(&format!("{name}: compacting, about {left} to go, {freed} freed"));
        }
        node.sleep(pause);
        pause = POLL_INTERVAL_MAX.min(2 * pause);
        status = request_status(node, Method::Get, PATH)?;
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
