//! `kvstore backup`: makes each named node create, list or remove backups of its own data, in parallel. The `download`
//! module backs up all members of a cluster, and fetches the result.

mod discovery;
mod download;
mod fetch;
mod hold;
mod leftovers;
mod stream;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::de::DeserializeOwned;

pub(super) use self::download::Target;
use super::nodes::Nodes;
use super::options::CommonOptions;
use super::progress::megabytes;
use super::response::RequestKind;
use super::{UNKNOWN, not_done, print, warn};
use crate::cli::StartError;
use crate::cli::server::log;
use crate::http::request::Method;
use crate::node::shared::backup_files::{BackupError, BackupInfo};
use crate::remote::Request;
use crate::rt::threaded::{Clock, threads};

/// How long a node may be busy with another run's backup. Transactions may be held meanwhile.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(5);
const BUSY_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The action of `kvstore backup`. Backup names are validated, and need no URL encoding.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Backup {
    Make(String),
    Remove(String),
    List,
    Download { target: Target, allow_down: bool },
}

pub(super) fn backup(backup: &Backup, options: CommonOptions) -> Result<(), StartError> {
    match backup {
        Backup::Download { target, allow_down } => download::download(target, *allow_down, options),
        Backup::Make(name) => on_named_nodes(options, |node| Ok(vec![make(node, name)?])),
        Backup::Remove(name) => on_named_nodes(options, |node| remove(node, name).map(|()| Vec::new())),
        Backup::List => on_named_nodes(options, list),
    }
}

/// Runs `work` on every node of the command line, and prints the backups that it returns.
fn on_named_nodes(
    options: CommonOptions,
    work: impl Fn(&mut Nodes) -> Result<Vec<BackupInfo>, StartError> + Sync,
) -> Result<(), StartError> {
    let quiet = options.quiet;
    let mut all = Nodes::per_node(options)?;
    let lines = |node: &mut Nodes| -> Result<String, StartError> {
        Ok(work(node)?.iter().map(|backup| line(node.current(), backup)).collect())
    };
    let results = threads::each(&mut all, lines, || ());
    let mut failures = Vec::new();
    for text in results {
        match text {
            Ok(text) => drop(print(text.as_bytes())?),
            Err(failure) => failures.push(failure),
        }
    }
    if let Some(worst) = failures.iter().max_by_key(|failure| failure.exit) {
        let errors: Vec<&str> = failures.iter().map(|failure| &*failure.error).collect();
        let hint = match worst.exit {
            UNKNOWN => "the node may still be working on the backup: kvstore backup -list shows what it has",
            _ => &worst.hint,
        };
        return Err(StartError { exit: worst.exit, ..StartError::new(errors.join("; "), hint) });
    }
    warn_of_unnamed_members(&mut all, quiet);
    Ok(())
}

fn warn_of_unnamed_members(named: &mut [Nodes], quiet: bool) {
    let mut members = BTreeSet::new();
    let mut reached = BTreeSet::new();
    for status in threads::each(named, Nodes::cluster_status, || ()).iter().flatten() {
        let listed = status["members"].as_array().into_iter().flatten();
        members.extend(listed.filter_map(|member| member["name"].as_str().map(str::to_owned)));
        reached.extend(status["me"].as_str().map(str::to_owned));
    }
    let unnamed: Vec<&str> = members.difference(&reached).map(String::as_str).collect();
    if !unnamed.is_empty() {
        let all = members.len();
        let names = unnamed.join(", ");
        warn(
            quiet,
            &format!(
                "this covers {} of {all} members, without {names}; a backup of the cluster needs all, and -to DIR finds them",
                all - unnamed.len()
            ),
        );
    }
}

fn make(node: &mut Nodes, name: &str) -> Result<BackupInfo, StartError> {
    let request = Request::new(Method::Post, format!("/backup?name={name}"));
    request_json(node, request, RequestKind::Write)
}

fn remove(node: &mut Nodes, name: &str) -> Result<(), StartError> {
    let request = Request::new(Method::Delete, format!("/backup?name={name}"));
    node.call(request, RequestKind::Write).map(drop)
}

fn list(node: &mut Nodes) -> Result<Vec<BackupInfo>, StartError> {
    request_json(node, Request::new(Method::Get, "/backup"), RequestKind::Read)
}

/// Makes or removes the backup `name`, and waits if the node is busy with another.
fn when_free<T>(
    node: &mut Nodes,
    name: &str,
    request: fn(&mut Nodes, &str) -> Result<T, StartError>,
) -> Result<T, StartError> {
    let clock = Clock::start();
    let deadline = clock.now() + BUSY_WAIT_MAX;
    loop {
        match request(node, name) {
            Err(failure) if failure.error.ends_with(BackupError::BUSY_TEXT) && clock.now() < deadline => {
                node.sleep(BUSY_RETRY_PAUSE)
            }
            result => return result,
        }
    }
}

fn request_json<T: DeserializeOwned>(node: &mut Nodes, request: Request, kind: RequestKind) -> Result<T, StartError> {
    serde_json::from_slice(&node.call(request, kind)?.body).map_err(|error| {
        not_done(StartError::new(
            format!("the response of {} does not describe a backup: {error}", node.current()),
            "kvstore status shows its version",
        ))
    })
}

fn line(node: &str, backup: &BackupInfo) -> String {
    let what = if backup.complete {
        format!("{} files, {}, {}", backup.files, megabytes(backup.bytes), log::format_time(backup.began_ms))
    } else {
        "not complete".to_owned()
    };
    format!("{node}  {}  {what}\n", log::escape(&backup.path))
}
