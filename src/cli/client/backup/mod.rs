//! `kvstore backup`: makes each named node create, list or remove backups of its own data, in parallel. The `download`
//! module backs up all members of a cluster, and fetches the result.

mod discovery;
mod download;
mod fetch;
mod hold;
mod leftovers;
mod stream;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use self::download::Target;
use super::failure::{explain, prepend_hint};
use super::progress::megabytes;
use super::shared_flags::{Connection, path};
use super::{print, warn};
use crate::cli::args::url::check_address_list;
use crate::cli::args::{Command, Help, SINGLE_VALUED, usage_error};
use crate::cli::config::parse::integer;
use crate::cli::server::log;
use crate::cli::{StartError, backups};
use crate::data_dir::backup::BackupName;
use crate::data_dir::backup::folder::BackupInfo;
use crate::http::Method;
use crate::remote::Request;
use crate::remote::client::{Client, Error, Options, RequestKind};
use crate::rt::threaded::{Clock, threads};

/// How long a node may be busy with another run's backup. Transactions may be held meanwhile.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(5);
const BUSY_RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(clap::Args)]
pub(in crate::cli) struct Backup {
    /// The NAME, if the action needs one, and the nodes.
    operands: Vec<String>,
    /// store the backup in this new directory; - writes a tar archive to standard output
    #[arg(long, value_name = "dir", group = SINGLE_VALUED, value_parser = path())]
    to: Option<PathBuf>,
    #[arg(long, value_name = "dir", group = SINGLE_VALUED, value_parser = path())]
    #[arg(help = "store it in a dated subdirectory, sharing files with earlier ones; <dir>/latest links to it")]
    into: Option<PathBuf>,
    /// with -into: afterwards, remove the oldest backups of this store until this many are left
    #[arg(long, value_name = "number", value_parser = |text: &str| integer::<usize>(text, 1..=u32::MAX.into()))]
    keep: Option<usize>,
    /// leave out members that are down, if a majority of the replicas of every key remains
    #[arg(long)]
    allow_down: bool,
    /// remove the backup NAME from the nodes; exit code 1 if it does not exist
    #[arg(long)]
    rm: bool,
    /// without NAME: list the backups on the nodes
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Backup {
    const HELP: Help = Help {
        usage: &[("kvstore backup [flags] -to DIR [URL]", ""), ("kvstore backup [flags] NAME [URL..]", "")],
        about: "With -to or -into, finds all members through the URL, then downloads and verifies a backup of each \
                while they serve. kvstore restore restores it. With NAME, each named node only copies its data to \
                backups/NAME in its data directory.",
        ..Help::BULK
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let after_name = self.operands.get(1..).unwrap_or_default();
        let hint = "kvstore backup -to DIR URL stores a backup in a directory";
        after_name.iter().try_for_each(|url| check_address_list(url)).map_err(|error| prepend_hint(hint, error))?;
        let options = |urls| self.connection.options_with(urls);
        match (self.list, self.rm, self.target()?) {
            (true, true, _) => return Err(usage_error("backup takes -list or -rm, not both")),
            (false, false, Some(target)) => download::download(&target, self.allow_down, options(&self.operands)?)?,
            (_, _, Some(_)) => return Err(usage_error("-list and -rm go with neither -to nor -into")),
            (_, _, None) if self.allow_down => return Err(usage_error("-allow-down goes with -to or -into")),
            (true, false, None) => on_named_nodes(options(&self.operands)?, list)?,
            (false, true, None) => {
                let name = self.name()?;
                on_named_nodes(options(after_name)?, |node| remove(node, name).map(|()| Vec::new()))?;
            }
            (false, false, None) => {
                let name = self.name()?;
                on_named_nodes(options(after_name)?, |node| Ok(vec![make(node, name)?]))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Backup {
    /// Returns the NAME, which is valid and so needs no URL encoding.
    fn name(&self) -> Result<&str, StartError> {
        match self.operands.first() {
            Some(name) if BackupName::new(name.as_bytes()).is_some() => Ok(name),
            Some(_) => Err(usage_error(format!("{}; -to DIR names a directory", BackupName::RULE))),
            None => Err(usage_error("backup needs a NAME, or -to DIR, or -list")),
        }
    }

    fn target(&self) -> Result<Option<Target>, StartError> {
        match (self.to.clone(), self.into.clone()) {
            (Some(_), Some(_)) => Err(usage_error("backup takes -to or -into, not both")),
            (_, None) if self.keep.is_some() => Err(usage_error("-keep goes with -into")),
            (Some(dir), _) | (_, Some(dir)) if dir.as_os_str().is_empty() => {
                Err(usage_error("the name of the directory is empty"))
            }
            (_, Some(parent)) => Ok(Some(Target::Dated { parent, keep: self.keep })),
            (Some(dir), None) if dir.as_os_str() == backups::stream::ARGUMENT => Ok(Some(Target::Stream)),
            (dir, None) => Ok(dir.map(Target::New)),
        }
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
