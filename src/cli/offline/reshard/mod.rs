//! `kvstore reshard -shards N DIR OUT`: copies the data directory of a stopped node to a new one with N shards and the
//! same identity (docs/reshard.md). This file handles the command line, and `copy` writes the new directory.
//!
//! Exit codes: 0 done, 1 DIR is damaged, 2 usage, 3 failed.

mod copy;
mod hints;
mod streaming;
#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;

use self::copy::{Copied, Plan};
use super::damage_report;
use super::offline_dir::{LOST_AND_FOUND, OfflineDir, check_empty_target, run_offline, with_failure_exit};
use crate::base::limits::SHARDS_MAX;
use crate::cli::args::{Command, Help, usage_error};
use crate::cli::backups::io_failure;
use crate::cli::client::progress::Progress;
use crate::cli::config::parse::integer;
use crate::cli::server::log::{escape, format_time};
use crate::cli::{StartError, backups, print_to};
use crate::data_dir::identity::{self, NodeIdentity, RESHARDED};
use crate::data_dir::incomplete::RESHARD;
use crate::rt::threaded::wall_ms;
use crate::rt::{blocking_fs, linux, tree};
use crate::store::error::FileError;

const HELP_HINT: &str = "kvstore reshard -help";
const DAMAGE_HINT: &str = "kvstore check names all damage; let the node repair it or run kvstore salvage, then reshard";

/// The entries of a data directory that are rewritten for OUT, or that hold nothing worth copying.
const REPLACED: [&str; 8] = ["NODE", "NODE.bak", "EPOCH", "shards", "hints", "LOCK", "tmp", LOST_AND_FOUND];

#[derive(clap::Args)]
pub(in crate::cli) struct Reshard {
    #[arg(value_parser = PathBuf::from_str)]
    dir: PathBuf,
    #[arg(value_parser = PathBuf::from_str)]
    out: PathBuf,
    /// shard count of OUT, 1 to 1024; usually the number of cores that will serve it
    #[arg(long, value_name = "number", value_parser = shard_count)]
    shards: Option<u16>,
    /// print no progress
    #[arg(long = "q")]
    quiet: bool,
}

impl Command for Reshard {
    const HELP: Help = Help {
        usage: &[("kvstore reshard -shards N [-q] DIR OUT", "")],
        about: "Copies a stopped node to a directory with another number of shards. OUT is the same node: start it in \
                place of DIR, with the same settings. Reshard a cluster one member at a time.",
        operand_help: &[
            ("DIR", "the data directory of a stopped node; its data stays as it is"),
            ("OUT", "a new or empty directory outside DIR, with as much free space as DIR uses"),
        ],
        notes: &[
            "DIR must not serve again once OUT has. A file RESHARDED in DIR prevents a node from starting there.",
            "Exit codes: 0 done, 1 DIR is damaged, 2 usage, 3 failed",
        ],
        wrong_operands: "reshard needs a data directory and a new one",
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let Reshard { dir, out, shards, quiet } = self;
        let shards =
            shards.ok_or_else(|| usage_error("reshard needs -shards, the number of shards of the new directory"))?;
        check_empty_target(&dir, &out, HELP_HINT)?;
        let source = OfflineDir::open(&dir)?;
        identity::check_not_resharded(&dir).map_err(with_failure_exit)?;
        let identity = intact_identity(&source)?;
        let names = blocking_fs::list(&dir).map_err(io_failure(&dir))?;
        linux::prepare_process();
        RESHARD.mark(&out).map_err(io_failure(&out))?;
        let _lock = linux::lock_dir(&out).map_err(with_failure_exit)?;
        let plan =
            Plan { marker: (!backups::is_unused(&dir)).then(|| marker_text(&out, shards)), dir, out, identity, shards };
        let copied = execute(&plan, quiet).map_err(|error| StartError {
            error: format!("{}; {} is not complete: delete it", error.error, plan.out.display()),
            ..error
        })?;
        // OUT is complete, so a failure is harmless.
        clean_up(&plan).unwrap_or_default();
        if let Some(why) = &copied.marker_error {
            let warning = format!("warning: nothing prevents a node from starting on the old directory, because {why}");
            print_to(&mut std::io::stderr(), &format!("{}\n", escape(&warning)));
        }
        for line in summary(&plan, &copied, &names) {
            print_to(&mut std::io::stdout(), &format!("{}\n", escape(&line)));
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn shard_count(text: &str) -> Result<u16, StartError> {
    integer(text, 1..=u64::from(SHARDS_MAX))
        .map_err(|allowed| usage_error(format!("-shards {text:?} is not {allowed}")))
}

/// Returns the identity of the directory, or an error if any of its metadata files is corrupt.
fn intact_identity(source: &OfflineDir) -> Result<NodeIdentity, StartError> {
    let damage = source.damages.first().map(damage_report::describe_location);
    match (source.identity, damage) {
        (Some(identity), None) => Ok(identity),
        (_, damage) => Err(damaged(&source.dir, &damage.unwrap_or_default())),
    }
}

fn damaged(dir: &Path, location: &str) -> StartError {
    StartError::new(format!("{} is damaged: {location}", dir.display()), DAMAGE_HINT)
}

/// Removes what this run has needed in OUT. With `LOCK` and `tmp`, a backup would count as one that a node has used.
fn clean_up(plan: &Plan) -> std::io::Result<()> {
    if plan.marker.is_none() {
        tree::remove(&plan.out.join("tmp"))?;
        tree::remove(&plan.out.join("LOCK"))?;
    }
    RESHARD.unmark(&plan.out)
}

/// Returns the content of `RESHARDED`. The error of a rejected start quotes its first line.
fn marker_text(out: &Path, shards: u16) -> String {
    let out = std::path::absolute(out).unwrap_or_else(|_| out.to_owned());
    format!(
        "{} took its place at {}, with {}\n\n\
         No node starts in this directory while this file exists: it lacks whatever the new one has acknowledged.\n\
         To go back, and only if neither the new directory nor a copy of it has ever served, delete the new\n\
         directory and then this file.\n",
        escape(&out.display().to_string()),
        format_time(wall_ms()),
        counted(shards.into(), "shard")
    )
}

/// Runs the copy on an offline runtime, and prints the progress to standard error.
fn execute(plan: &Plan, quiet: bool) -> Result<Copied, StartError> {
    let shared = plan.clone();
    run_offline(&plan.dir, Some(&plan.out), move |rt| {
        let plan = shared.clone();
        async move {
            let mut progress = Progress::start(quiet);
            let mut report = |rows, bytes, stage: &str| progress.add(rows, bytes, stage);
            match copy::copy(&rt, &plan, &mut report).await {
                Ok(copied) => {
                    progress.end("copied", "");
                    Ok(Ok(copied))
                }
                Err(error) if is_damage(&error, &plan.dir) => {
                    Ok(Err(damaged(&plan.dir, &error.relative_to(&plan.dir).to_string())))
                }
                Err(error) => Err(error),
            }
        }
    })?
}

/// True if `error` means that data in `dir` is corrupt or missing.
fn is_damage(error: &FileError, dir: &Path) -> bool {
    let is_lost = matches!(error.io, None | Some(ErrorKind::NotFound | ErrorKind::UnexpectedEof));
    is_lost && error.file.starts_with(dir)
}

/// Returns the lines that report the result and the operator's next step. `names` are the entries of DIR.
fn summary(plan: &Plan, copied: &Copied, names: &[String]) -> Vec<String> {
    let dir = plan.dir.display();
    let out = plan.out.display();
    let mut lines = vec![format!(
        "{out} has {} instead of {}, with {} and {}",
        counted(plan.shards.into(), "shard"),
        plan.identity.shards,
        counted(copied.rows, "row"),
        counted(copied.hints, "hint")
    )];
    let is_kept = |name: &str| REPLACED.contains(&name) || copy::UNCHANGED_FILES.contains(&name);
    let mut left: Vec<&str> = names.iter().map(String::as_str).filter(|name| !is_kept(name)).collect();
    left.sort_unstable();
    if !left.is_empty() {
        lines.push(format!("not copied, and still in {dir}: {}", left.join(", ")));
    }
    if plan.marker.is_none() {
        lines
            .push(format!("{out} is a backup too: restore it with kvstore restore, or start the node with -dir {out}"));
        return lines;
    }
    lines.push(format!("start the node with -dir {out}; {dir} must not serve again once {out} has"));
    if copied.marker_error.is_none() {
        let marker = plan.dir.join(RESHARDED);
        lines.push(format!("to go back before that, delete {out} and then {}", marker.display()));
    }
    lines
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
