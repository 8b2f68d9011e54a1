//! `kvstore repair`: makes each named node compare all its rows with the other replicas, and send what they lack. The
//! nodes take turns.

use std::process::ExitCode;

use super::per_node::{POLL_INTERVAL_MAX, POLL_INTERVAL_MIN, for_each_node, request_status};
use super::progress::{Progress, megabytes};
use super::shared_flags::{ADMIN_TOKEN_NOTE, Connection, NO_PROGRESS, URLS, timeout};
use crate::cli::StartError;
use crate::cli::args::{Command, Help};
use crate::http::Method;
use crate::node::shared::repair_status::RepairStatus;
use crate::remote::client::Client;

const PATH: &str = "/repair";

#[derive(clap::Args)]
pub(in crate::cli) struct Repair {
    urls: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Repair {
    const HELP: Help = Help {
        usage: &[("kvstore repair [flags] [URL..]", "")],
        about: "Makes each named node compare all its rows with the other replicas and send what they lack, one node \
                at a time.",
        shared_flags: &[
            URLS,
            timeout("60s", "how long to wait for each answer; the repair may take longer"),
            NO_PROGRESS,
        ],
        notes: &[
            "Name all members to repair the whole cluster. For the files of a stopped node, see kvstore salvage.",
            "A node continues if this command is interrupted, and starts over if it is repeated.",
            ADMIN_TOKEN_NOTE,
            "Exit codes: 0 done, 2 usage, 3 not done or only partly done",
        ],
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let options = self.connection.admin_options(&self.urls)?;
        for_each_node(options, |node| repair_node(node).map(|()| "compared with all other replicas".to_owned()))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Starts a full pass on one node and waits for it.
fn repair_node(node: &mut Client) -> Result<(), StartError> {
    let name = node.current().to_owned();
    let mut progress = Progress::start(node.options().quiet);
    let mut status: RepairStatus = request_status(node, Method::Post, PATH)?;
    let began_ms = status.full_began_ms;
    let ended_before_ms = status.full_ended_ms;
    let mut pause = POLL_INTERVAL_MIN;
    // With a short `REPAIR_FULL_INTERVAL`, the next pass may be running by the time of the next request.
    while status.running && status.full_ended_ms <= began_ms.max(ended_before_ms) {
        if pause == POLL_INTERVAL_MAX {
            progress.step(&format!("{name}: comparing, about {} to go", megabytes(status.remaining_bytes)));
        }
        node.sleep(pause);
        pause = POLL_INTERVAL_MAX.min(2 * pause);
        status = request_status(node, Method::Get, PATH)?;
    }
    if let Some(why) = status.failure {
        return Err(StartError::new(
            format!("{name}: the repair is incomplete: {why}"),
            "the node tries the rest again after REPAIR_INTERVAL; kvstore status shows its state",
        ));
    }
    if began_ms.is_none() || status.full_began_ms < began_ms {
        return Err(StartError::new(
            format!("{name} has lost track of the repair, or leads to several nodes"),
            "repeat the command, and name the nodes themselves instead of a load balancer",
        ));
    }
    Ok(())
}
