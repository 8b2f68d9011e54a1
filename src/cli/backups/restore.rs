//! `kvstore restore DIR DATA_DIR`: verifies the backup of one member, and creates a data directory from it.
//!
//! DATA_DIR may be a mount point, so it is filled in place instead of being renamed. It is marked as incomplete
//! before the backup is verified, and gets its `NODE` last, so that no node starts on an interrupted restore.
//!
//! Exit codes: 0 done, 1 the backup is damaged, 2 usage or DATA_DIR holds data, 3 failed.

mod from_stream;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;

use super::{
    check_listed_files, describe_nested, first_damage, has_served, io_failure, read_set, start_command, stream,
};
use crate::base::slices::Slices;
use crate::cli::args::{ArgError, Command, Help, SINGLE_VALUED, usage_error, usual_error};
use crate::cli::client::progress::Progress;
use crate::cli::offline::damage_report;
use crate::cli::offline::offline_dir::{LOST_AND_FOUND, OfflineDir, check_disjoint, with_failure_exit};
use crate::cli::server::log::{escape, format_time};
use crate::cli::{StartError, print_to, write_output};
use crate::cluster::formation::MemberCopy;
use crate::cluster::ring::ring_name;
use crate::data_dir::backup::label::{BackupLabel, LABEL, RecordedReplication, amend_label, read_label};
use crate::data_dir::backup::set::{BackupSet, MemberBackup};
use crate::data_dir::epoch_file::{self, EpochFile};
use crate::data_dir::identity;
use crate::data_dir::incomplete::{INCOMPLETE, RESTORE};
use crate::data_dir::member_list::MemberList;
use crate::remote::split_scheme;
use crate::rt::{blocking_fs, linux, tree};

const HELP_HINT: &str = "kvstore restore -help";

/// The entries of DATA_DIR that hold no data: those of a new volume, and those left by a failed start.
const HARMLESS: [&str; 3] = [LOST_AND_FOUND, "LOCK", "node.log"];

#[derive(clap::Args)]
pub(in crate::cli) struct Restore {
    #[arg(value_parser = PathBuf::from_str)]
    dir: PathBuf,
    #[arg(value_parser = PathBuf::from_str)]
    data_dir: PathBuf,
    /// the member to restore, as host:port; required if the backup has several
    #[arg(long, value_name = "name", group = SINGLE_VALUED)]
    member: Option<String>,
    /// also restore the keys that only former replicas have, even deleted ones
    #[arg(long = "keep-stale")]
    keeps_stale: bool,
    /// print only the command
    #[arg(long = "q")]
    quiet: bool,
}

impl Command for Restore {
    const HELP: Help = Help {
        usage: &[("kvstore restore [-member NAME] [-q] DIR DATA_DIR", "")],
        about: "Verifies one member's backup, copies it to DATA_DIR, and prints the command that starts the node.",
        operand_help: &[
            ("DIR", "the directory or file from kvstore backup -to, or the backup of one node; - is standard input"),
            ("DATA_DIR", "a new or empty directory"),
        ],
        notes: &["Exit codes: 0 done, 1 the backup is damaged, 2 usage or DATA_DIR holds data, 3 failed"],
        wrong_operands: "restore needs a backup and a new data directory",
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        restore(&self)?;
        Ok(ExitCode::SUCCESS)
    }

    fn explain(error: ArgError) -> StartError {
        match error {
            ArgError::Repeated { .. } => usage_error("restore takes one -member; run it once for each"),
            other => usual_error::<Self>(other),
        }
    }
}

/// The member's backup that is to be restored.
struct Source {
    dir: PathBuf,
    label: BackupLabel,
    /// Its entry in `BACKUPSET`, if it is part of a set.
    entry: Option<MemberBackup>,
    /// The requested member, if the set has left it out. The backup is then another's, and supplies the configuration.
    missing_member: Option<String>,
}

/// DATA_DIR, while it is marked as incomplete and locked against other restores.
struct Target {
    dir: PathBuf,
    /// The number of directories that this run has created: `dir` and its parents.
    created: usize,
    /// True if an earlier restore into `dir` was interrupted.
    was_marked: bool,
    /// `None` on a file system without locks.
    _claim: Option<tree::Claim>,
}

fn restore(options: &Restore) -> Result<(), StartError> {
    let data_dir = &options.data_dir;
    linux::prepare_process();
    let (source, _target, list) =
        if stream::is_stream(&options.dir) { from_stream::prepare(options)? } else { prepare(options)? };
    let Source { dir, label, entry, missing_member } = source;
    let reported = entry.as_ref().and_then(|entry| entry.replication);
    let replication = label.replication.or(reported.map(|in_force| RecordedReplication { in_force, chosen: None }));
    match list.as_ref().and_then(|list| list.backup.clone()).filter(|_| missing_member.is_some()) {
        Some(left_out) => install_empty(left_out, data_dir).map_err(io_failure(data_dir))?,
        None => install(&dir, &label, options)?,
    }
    options.report_result(&label, missing_member.as_deref());
    let may_have_stale_rows = |list: &MemberList| list.topology.replication_factor() < list.topology.members().len();
    if label.unsent.is_none() && !options.keeps_stale && list.as_ref().is_some_and(may_have_stale_rows) {
        options.report(
            "keys that only former replicas have count as deleted; kvstore export -dir says if there are any, and \
             -keep-stale restores them",
        );
    }

    let program = std::env::args_os().next().unwrap_or_else(|| "kvstore".into());
    let absolute = std::path::absolute(data_dir).map_err(io_failure(data_dir))?;
    let program = program.to_string_lossy();
    let absolute = absolute.to_string_lossy();
    let command = match &list {
        Some(list) => start_command::for_member(&program, &absolute, list, replication),
        None => {
            let url = entry.as_ref().map(|entry| &*entry.url);
            start_command::for_single_node(&program, &absolute, url)
        }
    };
    let quorums = if list.is_some() && replication.is_none() { "N, W and R as they were set, " } else { "" };
    options.report(&format!(
        "start it with the command below, and with the settings that are not in the backup, such as {quorums}\
         PREFIX_RULES_FILE, CLUSTER_CONSISTENCY, NET_LISTEN, tokens, CLUSTER_SECRET and TLS"
    ));
    write_output(&mut io::stdout(), &format!("{command}\n")).map_err(with_failure_exit)?;
    RESTORE.unmark(data_dir).map_err(io_failure(data_dir))
}

/// Chooses a member's backup in a directory, marks DATA_DIR, and verifies the backup.
fn prepare(options: &Restore) -> Result<(Source, Target, Option<MemberList>), StartError> {
    check_disjoint(&options.dir, &options.data_dir, HELP_HINT)?;
    check_target(&options.data_dir)?;
    let source = choose(options)?;
    let target = Target::mark(&options.data_dir)?;
    // If the markers cannot be removed, the next restore accepts them.
    let list = source.verify(|why| damaged(&source.dir, why)).inspect_err(|_| target.undo().unwrap_or_default())?;
    Ok((source, target, list))
}

impl Restore {
    /// Returns the requested member, if the set has left it out.
    fn missing_member(&self, set: &BackupSet) -> Option<String> {
        set.missing.iter().find(|name| self.member.is_some() && self.accepts(Some(name))).cloned()
    }

    fn report(&self, line: &str) {
        if !self.quiet {
            print_to(&mut io::stderr(), &format!("{}\n", escape(line)));
        }
    }

    fn report_result(&self, label: &BackupLabel, missing_member: Option<&str>) {
        let data_dir = self.data_dir.display();
        self.report(&match missing_member {
            Some(name) => format!(
                "{name} was down and is missing from the backup, so {data_dir} is empty except for the configuration; \
                 the other restored members will send it their rows"
            ),
            None => format!(
                "restored {} as of {} to {data_dir}",
                label.member.as_deref().unwrap_or("the node"),
                format_time(label.began_ms)
            ),
        });
        for name in label.missing.iter().filter(|_| missing_member.is_none()) {
            self.report(&format!(
                "{name} was down and is missing from the backup; to bring it back, run kvstore restore -member {name} \
                 too, which prepares an empty directory that the others fill"
            ));
        }
    }

    /// True if `-member` is absent or names `member`, either as `host:port` or as a URL.
    fn accepts(&self, member: Option<&str>) -> bool {
        self.member.as_ref().is_none_or(|requested| {
            let authority = requested.rsplit("//").next().unwrap_or(requested);
            member == Some(&ring_name(authority.trim_end_matches('/')))
        })
    }
}

fn damaged(dir: &Path, location: &str) -> StartError {
    StartError::new(
        format!("{} is damaged: {location}", dir.display()),
        "nothing was restored; kvstore check names all damage, and kvstore salvage copies what is left",
    )
}

/// Finds the member's backup that the arguments select, and checks that it is an unmodified backup.
fn choose(options: &Restore) -> Result<Source, StartError> {
    let set = read_set(&options.dir)?;
    let missing_member = set.as_ref().and_then(|set| options.missing_member(set));
    let entry = match &set {
        Some(set) if missing_member.is_some() => Some(any_in_set(&options.dir, set)?),
        Some(set) => Some(choose_in_set(options, set)?),
        None => None,
    };
    let mut dir = options.dir.clone();
    dir.extend(entry.as_ref().map(|entry| &entry.folder));
    let refused = |error: String, hint: &str| StartError::usage(format!("{} {error}", dir.display()), hint);
    let Some(label) = read_label(&dir).map_err(|why| damaged(&dir, &format!("{LABEL}: {why}")))? else {
        check_holds_data(&dir)?;
        OfflineDir::open(&dir)?;
        let hint = "a node starts on a plain copy of its data directory: cp -a";
        return Err(refused("is a data directory, not a backup".to_owned(), hint));
    };
    // A resharded data directory has no write-ahead log either, but it has `tmp` and other files than `BACKUP` lists.
    let is_rewritten = || tree::exists(&dir.join("tmp")) && !check_listed_files(&dir).is_empty();
    if has_served(&dir) || is_rewritten() {
        let hint = "it is a data directory now: start the node on it, or on a plain copy";
        return Err(refused("began as a backup, but a node or kvstore reshard has changed it".to_owned(), hint));
    }
    if let Some(nested) = describe_nested(&dir) {
        let hint = "the inner backup is probably the later one: name that, or move it away";
        return Err(refused(format!("holds more than one backup: {nested} too"), hint));
    }
    if entry.is_none() && !options.accepts(label.member.as_deref()) {
        let member = label.member.as_deref().unwrap_or("a single node");
        return Err(refused(format!("is the backup of {member}"), "leave out -member"));
    }
    Ok(Source { dir, label, entry, missing_member })
}

/// Refuses a path that holds neither a node's data nor backups. [`OfflineDir::open`] would also refuse it, but with
/// advice about data directories.
fn check_holds_data(dir: &Path) -> Result<(), StartError> {
    if identity::exists(dir) || tree::exists(&dir.join("shards")) || describe_nested(dir).is_some() {
        return Ok(());
    }
    let why = if tree::exists(dir) { "is not a backup" } else { "does not exist" };
    Err(with_failure_exit(StartError::new(
        format!("{} {why}", dir.display()),
        "name the backup first: the directory that kvstore backup -to has made, or DIR/latest after -into DIR",
    )))
}

/// Returns the member that the arguments select in the set, which messages call `dir`.
fn find_member<'s>(options: &Restore, set: &'s BackupSet, dir: &Path) -> Result<&'s MemberBackup, StartError> {
    let chosen = set.members.iter().filter(|entry| {
        // A standalone node has no member name, so it is identified by the address from which it was backed up.
        let address = ring_name(split_scheme(&entry.url).1);
        options.accepts(entry.member.as_deref().or(Some(&address))) || options.member.as_ref() == Some(&entry.folder)
    });
    let [chosen] = chosen.collect::<Vec<_>>()[..] else {
        let mut names: Vec<&str> = set.members.iter().map(MemberBackup::name).collect();
        names.extend(set.missing.iter().map(String::as_str));
        let error = match &options.member {
            Some(requested) => format!("{} has no member {requested}", dir.display()),
            None => format!("{} has {} members", dir.display(), names.len()),
        };
        let hint = match &set.members[..] {
            [only] if only.member.is_none() => "it is of a single node: leave out -member".to_owned(),
            _ => format!("-member names one of {}", names.join(", ")),
        };
        return Err(StartError::usage(error, hint));
    };
    Ok(chosen)
}

/// Selects a member of a backup set. Corruption in the backups of other members causes only a warning, because each
/// host may have been given only its own.
fn choose_in_set(options: &Restore, set: &BackupSet) -> Result<MemberBackup, StartError> {
    let dir = &options.dir;
    let chosen = find_member(options, set, dir)?;
    if let Some(why) = chosen.mismatch(dir) {
        return Err(damaged(dir, &why));
    }
    for other in set.members.iter().filter(|other| other.folder != chosen.folder) {
        let folder = dir.join(&other.folder);
        let listed = || check_listed_files(&folder).first().map(damage_report::describe_location);
        if let Some(why) = other.mismatch(dir).or_else(listed) {
            options.report(&format!("warning: {}: {why}", folder.display()));
        }
    }
    Ok(chosen.clone())
}

/// Selects any member whose backup is in the set `dir`, and has an intact identity.
fn any_in_set(dir: &Path, set: &BackupSet) -> Result<MemberBackup, StartError> {
    let has_identity = |folder: &str| identity::inspect(&dir.join(folder)).is_ok_and(|found| found.identity.is_some());
    let found = set.members.iter().find(|member| member.mismatch(dir).is_none() && has_identity(&member.folder));
    found.cloned().ok_or_else(|| damaged(dir, "it has an intact backup of no member"))
}

/// Returns the member list and the group separator of the backup `dir`, for the other member `name`.
fn list_for(name: &str, dir: &Path, damaged: impl Fn(&str) -> StartError) -> Result<MemberList, StartError> {
    let list = MemberList::read(dir).map_err(|why| damaged(&why))?;
    let list = list.ok_or_else(|| damaged("it has no list of members"))?;
    let identity = identity::inspect(dir).map_err(with_failure_exit)?.identity;
    let partitioner = identity.ok_or_else(|| damaged("it has no intact file NODE"))?.partitioner;
    let group_separator = partitioner.has_groups().then_some(partitioner);
    let copy = list.backup.clone().ok_or_else(|| damaged("it has no list of members"))?;
    let left_out = MemberCopy { name: name.to_owned(), is_left_out: true, owes_rows: false, group_separator, ..copy };
    Ok(MemberList { me: Some(name.to_owned()), backup: Some(left_out), ..list })
}

impl Source {
    /// Reads every file that the restore needs, and returns the member list. `damaged` makes the error for damage.
    fn verify(&self, damaged: impl Fn(&str) -> StartError) -> Result<Option<MemberList>, StartError> {
        let dir = &self.dir;
        if let Some(name) = &self.missing_member {
            return list_for(name, dir, damaged).map(Some);
        }
        match first_damage(dir)? {
            Some(location) => Err(damaged(&location)),
            None => MemberList::read(dir).map_err(|why| damaged(&why)),
        }
    }
}

/// Fails unless DATA_DIR is empty, or holds an interrupted restore on which no node has started.
fn check_target(data_dir: &Path) -> Result<(), StartError> {
    let names = blocking_fs::list(data_dir).map_err(io_failure(data_dir))?;
    let is_used = identity::exists(data_dir) && (has_served(data_dir) || linux::hold_stopped(data_dir).is_err());
    let is_empty = names.iter().all(|name| HARMLESS.contains(&&**name));
    if is_empty || RESTORE.has_marked(data_dir) && !is_used {
        return Ok(());
    }
    let what = if identity::inspect(data_dir).is_ok_and(|found| found.identity.is_some()) {
        "holds the data of a node"
    } else {
        "is not empty"
    };
    Err(StartError::usage(
        format!("{} {what}", data_dir.display()),
        "nothing was changed; name a new or empty directory, or stop the node and move this one away",
    ))
}

impl Target {
    fn mark(dir: &Path) -> Result<Target, StartError> {
        let failure = io_failure(dir);
        let absolute = std::path::absolute(dir).map_err(&failure)?;
        let created = absolute.ancestors().take_while(|ancestor| !tree::exists(ancestor)).count();
        RESTORE.create(dir).map_err(&failure)?;
        let claim = tree::claim(dir);
        if matches!(claim, Ok(None)) {
            let error = format!("another restore is writing {}", dir.display());
            let hint = "wait until that restore has finished";
            return Err(with_failure_exit(StartError::new(error, hint)));
        }
        check_target(dir)?;
        let was_marked = created == 0 && RESTORE.has_marked(dir);
        RESTORE.mark(dir).map_err(&failure)?;
        Ok(Target { dir: absolute, created, was_marked, _claim: claim.ok().flatten() })
    }

    /// Leaves the directory as it was found. Nothing may have been copied yet.
    fn undo(&self) -> io::Result<()> {
        if !self.was_marked {
            RESTORE.unmark(&self.dir)?;
        }
        let mut created = self.dir.ancestors().take(self.created);
        created.try_for_each(tree::remove_empty)
    }
}

/// Copies a verified backup into DATA_DIR.
fn install(source: &Path, label: &BackupLabel, options: &Restore) -> Result<(), StartError> {
    let dir = &options.data_dir;
    let failure = io_failure(dir);
    let mut entries: Vec<&str> = label.files.iter().filter_map(|(path, _)| path.split('/').next()).collect();
    entries.push(LABEL);
    entries.sort_unstable();
    entries.dedup();
    let write = || -> io::Result<()> {
        remove_earlier_attempt(dir)?;
        copy_files(source, label, options)?;
        if options.keeps_stale {
            amend_label(dir, |label| label.unsent = Some(Box::new(Slices::ALL)))?;
        }
        for path in entries.iter().map(|name| dir.join(name)) {
            tree::chown_like(&path, dir)?;
            tree::sync(&path)?;
        }
        blocking_fs::sync_dir(dir)?;
        for name in identity::FILES.iter().rev() {
            let content = blocking_fs::read_small(&source.join(name))?;
            blocking_fs::replace_small(&dir.join(name), &content.ok_or(io::ErrorKind::NotFound)?)?;
            tree::chown_like(&dir.join(name), dir)?;
            tree::sync(&dir.join(name))?;
        }
        Ok(())
    };
    write().map_err(|error| {
        let failure = failure(error);
        let hint = format!("{}; then run kvstore restore again", failure.hint);
        StartError { hint, ..failure }
    })
}

/// Prepares DATA_DIR for a member that the backup has left out, so that it takes its place when the others start.
fn install_empty(left_out: MemberCopy, dir: &Path) -> io::Result<()> {
    remove_earlier_attempt(dir)?;
    let path = dir.join(epoch_file::FILE);
    blocking_fs::replace_small(&path, &EpochFile::of_copy(left_out, Slices::NONE).encode())?;
    tree::chown_like(&path, dir)?;
    tree::sync(&path)
}

/// Removes the files of an interrupted restore, except for its markers. Files with other names are kept, because they
/// may belong to the operator.
fn remove_earlier_attempt(dir: &Path) -> io::Result<()> {
    for name in identity::FILES {
        tree::remove(&dir.join(name))?;
    }
    blocking_fs::sync_dir(dir)?;
    let shards = dir.join("shards");
    for path in blocking_fs::list(&shards)?.iter().map(|name| shards.join(name)) {
        if !path.ends_with(INCOMPLETE) {
            tree::remove(&path)?;
        }
    }
    // `copy_files` writes `BACKUP` first, so that file lists everything else that may have been written.
    let listed = read_label(dir).ok().flatten().map(|label| label.files).unwrap_or_default();
    let mut paths = listed.iter().map(|(path, _)| &**path).chain([epoch_file::FILE, LABEL]);
    paths.try_for_each(|path| tree::remove(&dir.join(path)))
}

fn copy_files(source: &Path, label: &BackupLabel, options: &Restore) -> io::Result<()> {
    let dir = &options.data_dir;
    tree::copy(&source.join(LABEL), &dir.join(LABEL))?;
    blocking_fs::sync_dir(dir)?;
    let mut progress = Progress::start(options.quiet);
    let total = label.files.iter().map(|(_, bytes)| bytes).sum();
    // The files of a stream are already in DATA_DIR, which need not have room for them twice.
    let transfer = if stream::is_stream(&options.dir) { tree::move_file } else { tree::copy };
    for (path, bytes) in &label.files {
        if transfer(&source.join(path), &dir.join(path))? != *bytes {
            return Err(io::Error::other(format!("{path} has changed in the backup")));
        }
        progress.transfer("copied", *bytes, total);
    }
    Ok(())
}
