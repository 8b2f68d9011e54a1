//! `kvstore salvage DIR OUT`: copies the readable data of a stopped node to a new data directory, and lists what is
//! lost or uncertain in `OUT/LOST.txt`. DIR is not changed.
//!
//! The shards and hints are written first, then `LOST.txt`, and `NODE` last, so that no node starts on an incomplete
//! OUT.
//!
//! The new directory gets a new identity, so the other members of a cluster treat it as a replaced disk.
//!
//! Exit codes: 0 nothing is lost, 1 some data is lost, 2 usage, 3 failed. After a failure OUT is incomplete, and no
//! node starts on it.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;

use super::damage_report;
use super::offline_dir::{Contents, OfflineDir, check_empty_target, contents, layout, run_offline, with_failure_exit};
use crate::base::hash::partitioner::Partitioner;
use crate::base::record::Row;
use crate::cli::args::{Command, Help, usage_error};
use crate::cli::backups::io_failure;
use crate::cli::server::log::{escape, format_time};
use crate::cli::{StartError, print_to};
use crate::data_dir::epoch_file;
use crate::data_dir::hint_row::hint_format;
use crate::data_dir::identity::{self, NodeIdentity};
use crate::data_dir::incomplete::SALVAGE;
use crate::data_dir::member_list::MemberList;
use crate::data_dir::purge_file;
use crate::rt::threaded::wall_ms;
use crate::rt::{Rt, blocking_fs, linux};
use crate::store::error::FileError;
use crate::store::format::Owner;
use crate::store::format::row_format::RowFormat;
use crate::store::offline;
use crate::store::offline::{Damage, ShardFiles};

/// The name of the file that lists the lost data.
const LOST: &str = "LOST.txt";

#[derive(clap::Args)]
pub(in crate::cli) struct Salvage {
    #[arg(value_parser = PathBuf::from_str)]
    dir: PathBuf,
    #[arg(value_parser = PathBuf::from_str)]
    new: PathBuf,
    /// the KEY_GROUP_SEPARATOR of DIR; needed only if both NODE and NODE.bak are lost
    #[arg(long = "group-separator", value_name = "text", value_parser = separator)]
    separator: Option<Partitioner>,
}

impl Command for Salvage {
    const HELP: Help = Help {
        usage: &[("kvstore salvage DIR OUT", "")],
        about: "Copies the readable data of a damaged node. OUT/LOST.txt lists what is lost or uncertain.",
        operand_help: &[
            ("DIR", "the data directory of a stopped node; nothing in it is changed"),
            ("OUT", "a new directory for the readable data; it needs as much space as DIR"),
        ],
        notes: &["Exit codes: 0 nothing is lost, 1 some data is lost, 2 usage, 3 failed"],
        wrong_operands: "salvage needs a data directory and a new one",
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let Salvage { dir, new, separator } = self;
        check_empty_target(&dir, &new, "kvstore salvage -help")?;
        salvage(dir, new, separator, &mut std::io::stdout())
    }
}

fn separator(text: &str) -> Result<Partitioner, StartError> {
    text.parse().map_err(|allowed: String| usage_error(format!("-group-separator is not {allowed}")))
}

fn salvage(
    dir: PathBuf,
    new: PathBuf,
    separator: Option<Partitioner>,
    out: &mut dyn Write,
) -> Result<ExitCode, StartError> {
    linux::prepare_process();
    let source = OfflineDir::open(&dir)?;
    let partitioner = partitioner_of(&source, separator)?;
    SALVAGE.mark(&new).map_err(io_failure(&new))?;
    let _lock = linux::lock_dir(&new).map_err(with_failure_exit)?;
    let mut losses = Vec::new();
    for damage in &source.damages {
        report_damage(damage, &mut losses, out);
    }
    let from = dir.clone();
    let to = new.clone();
    let known = source.identity;
    let copied = run_offline(&dir, Some(&new), move |rt| {
        let from = from.clone();
        let to = to.clone();
        let losses = losses.clone();
        async move {
            let contents = contents(&rt, &from, known).await?;
            let copied = copy(&rt, &contents, partitioner, &to, losses).await?;
            let is_misplaced = known.is_none() && has_misplaced_key(&rt, &to, copied.identity).await?;
            Ok((copied, is_misplaced))
        }
    });
    let copied = copied.and_then(|(copied, is_misplaced)| {
        if is_misplaced {
            Err(with_failure_exit(StartError::new(
                format!("NODE is lost, and with {partitioner} keys are in the wrong shards"),
                "delete the copy, and give the node's separator with -group-separator",
            )))
        } else {
            Ok(copied)
        }
    });
    let copied = copied.map_err(|error| StartError {
        error: format!("{}; {} is not complete", error.error, new.display()),
        ..error
    })?;
    if !copied.losses.is_empty() {
        write_losses(&dir, &new, &copied.losses)?;
    }
    copy_purge_file(&dir, &new)?;
    record_member(&dir, &new)?;
    identity::write(&new, copied.identity, wall_ms()).map_err(with_failure_exit)?;
    SALVAGE.unmark(&new).map_err(io_failure(&new))?;
    let new = escape(&new.display().to_string());
    let lost = match copied.losses.len() {
        0 => "nothing is lost".to_owned(),
        1 => format!("{new}/{LOST} names one loss"),
        count => format!("{new}/{LOST} names {count} losses"),
    };
    if known.is_none() && separator.is_none() {
        let advice = "if the node had one, delete the copy and give it with -group-separator";
        print_to(out, &format!("NODE is lost, so {new} has no group separator; {advice}\n"));
    }
    let entries = copied.entries;
    print_to(out, &format!("{entries} entries copied to {new}; {lost}\n"));
    Ok(match copied.losses.len() {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

/// The result of copying the shards and hints. The new directory has no `NODE` yet.
struct Copied {
    identity: NodeIdentity,
    entries: u64,
    losses: Vec<String>,
}

async fn copy(
    rt: &Rt,
    contents: &Contents,
    partitioner: Partitioner,
    new: &Path,
    mut losses: Vec<String>,
) -> Result<Copied, FileError> {
    let identity = NodeIdentity::random(contents.shards, partitioner);
    let layout = layout();
    let mut entries = 0;
    let mut on_damage = |damage: Damage| report_damage(&damage, &mut losses, &mut std::io::stdout());
    for tree in &contents.trees {
        let to = ShardFiles {
            dir: new.to_owned(),
            below: tree.below.clone(),
            owner: Owner { node: identity.node_uuid, shard: tree.owner.shard },
        };
        let format_of = if tree.below.as_os_str().is_empty() { RowFormat::of } else { hint_format };
        entries += offline::salvage_shard(rt, tree, &to, layout, partitioner, format_of, &mut on_damage).await?;
    }
    Ok(Copied { identity, entries, losses })
}

/// Returns the partitioner in the source's `NODE` or, if that is lost, the one that the user has named.
fn partitioner_of(source: &OfflineDir, named: Option<Partitioner>) -> Result<Partitioner, StartError> {
    match (source.identity.map(|identity| identity.partitioner), named) {
        (Some(stored), Some(named)) if stored != named => {
            Err(StartError::usage(format!("{} has {stored}", source.dir.display()), "leave -group-separator out"))
        }
        (stored, named) => Ok(stored.or(named).unwrap_or(Partitioner::UNGROUPED)),
    }
}

/// True if a node with this identity would not find some key of `dir`, because it is in another shard.
async fn has_misplaced_key(rt: &Rt, dir: &Path, identity: NodeIdentity) -> Result<bool, FileError> {
    let mut is_misplaced = false;
    let trees = contents(rt, dir, Some(identity)).await?.trees;
    for tree in trees.into_iter().filter(|tree| tree.below.as_os_str().is_empty()) {
        let shard = tree.owner.shard;
        let mut check = |row: Row<'_>| {
            is_misplaced |= identity.partitioner.hash(row.key).shard(identity.shards) != shard;
            !is_misplaced
        };
        offline::rows(rt, &[tree], &[], &mut check).await?;
    }
    Ok(is_misplaced)
}

fn write_losses(dir: &Path, new: &Path, losses: &[String]) -> Result<(), StartError> {
    let path = new.join(LOST);
    let text = format!(
        "What kvstore salvage could not read in {} on {}:\n\n{}",
        escape(&dir.display().to_string()),
        format_time(wall_ms()),
        losses.concat()
    );
    write(&path, text.as_bytes())
}

/// Copies the record of the tombstones that the directory has received, if that file is intact. Without it, other
/// members would estimate the age of the new directory from its newest row, and might reject it as too old.
fn copy_purge_file(dir: &Path, new: &Path) -> Result<(), StartError> {
    match blocking_fs::read_small(&dir.join(purge_file::FILE)) {
        Ok(Some(bytes)) if purge_file::decode(&bytes).is_ok() => write(&new.join(purge_file::FILE), &bytes),
        _ => Ok(()),
    }
}

/// Records which member the copy is of, if the directory still says that, so that it cannot serve as a single node.
fn record_member(dir: &Path, new: &Path) -> Result<(), StartError> {
    match MemberList::read(dir).ok().flatten().and_then(|list| list.for_copy()) {
        Some(stored) => write(&new.join(epoch_file::FILE), &stored.encode()),
        None => Ok(()),
    }
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), StartError> {
    blocking_fs::replace_small(path, bytes).map_err(io_failure(path))
}

/// Prints one finding, and adds the data that it has lost to `losses`.
fn report_damage(damage: &Damage, losses: &mut Vec<String>, out: &mut dyn Write) {
    let location = damage_report::describe_location(damage);
    print_to(out, &format!("{location}\n"));
    if let Some(lost) = damage_report::describe_loss(damage) {
        losses.push(format!("{lost}\n  {location}\n"));
    }
}
