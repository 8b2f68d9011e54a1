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

pub(super) use self::download::Target;
use super::failure::explain;
use super::progress::megabytes;
use super::{print, warn};
use crate::cli::StartError;
use crate::cli::server::log;
use crate::data_dir::backup::folder::BackupInfo;
use crate::http::Method;
use crate::remote::Request;
use crate::remote::client::{Client, Error, Options, RequestKind};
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

pub(super) fn backup(backup: &Backup, options: Options) -> Result<(), StartError> {
    match backup {
        Backup::Download { target, allow_down } => download::download(target, *allow_down, options),
        Backup::Make(name) => on_named_nodes(options, |node| Ok(vec![make(node, name)?])),
        Backup::Remove(name) => on_named_nodes(options, |node| remove(node, name).map(|()| Vec::new())),
        Backup::List => on_named_nodes(options, list),
    }
}

/// Runs `work` on every node of the command line, and prints the backups that it returns.
fn on_named_nodes(
    options: Options,
    work: impl Fn(&mut Client) -> Result<Vec<BackupInfo>, Error> + Sync,
) -> Result<(), StartError> {
    let quiet = options.quiet;
    let mut all = Client::per_node(options)?;
    let lines = |node: &mut Client| -> Result<String, Error> {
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
    let message = failures.iter().map(|error| &*error.message).collect::<Vec<_>>().join("; ");
    if let Some(worst) = failures.into_iter().max_by_key(|error| error.kind) {
        let if_unknown = "the node may still be working on the backup: kvstore backup -list shows what it has";
        return Err(explain(Error { message, ..worst }, if_unknown));
    }
    warn_of_unnamed_members(&mut all, quiet);
    Ok(())
}

fn warn_of_unnamed_members(named: &mut [Client], quiet: bool) {
    let mut members = BTreeSet::new();
    let mut reached = BTreeSet::new();
    for status in threads::each(named, Client::cluster_status, || ()).iter().flatten() {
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

fn make(node: &mut Client, name: &str) -> Result<BackupInfo, Error> {
    node.json(Method::Post, &format!("/backup?name={name}"), RequestKind::Write)
}

fn remove(node: &mut Client, name: &str) -> Result<(), Error> {
    let request = Request::new(Method::Delete, format!("/backup?name={name}"));
    node.call(request, RequestKind::Write).map(drop)
}

fn list(node: &mut Client) -> Result<Vec<BackupInfo>, Error> {
    node.json(Method::Get, "/backup", RequestKind::Read)
}

/// Makes or removes the backup `name`, and waits if the node is busy with another.
fn when_free<T>(node: &mut Client, name: &str, request: fn(&mut Client, &str) -> Result<T, Error>) -> Result<T, Error> {
    let clock = Clock::start();
    let deadline = clock.now() + BUSY_WAIT_MAX;
    loop {
        match request(node, name) {
            Err(error) if error.is_busy_with_backup() && clock.now() < deadline => node.sleep(BUSY_RETRY_PAUSE),
            result => return result,
        }
    }
}

fn line(node: &str, backup: &BackupInfo) -> String {
    let what = if backup.complete {
        format!("{} files, {}, {}", backup.files, megabytes(backup.bytes), log::format_time(backup.began_ms))
    } else {
        "not complete".to_owned()
    };
    format!("{node}  {}  {what}\n", log::escape(&backup.path))
}
