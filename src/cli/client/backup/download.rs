//! `kvstore backup -to` and `-into`: backs up every member of a cluster to this host.
//!
//! 1. Find the members, and have each make a backup while all hold their transactions.
//! 2. Check that the membership has not changed meanwhile.
//! 3. Download all backups into a hidden directory, make them durable, and read them back.
//! 4. Rename the directory to its final name.
//! 5. Remove the backups from the nodes. After a failure in step 3 or 4 they stay there until the next run.
//!
//! With `-to -`, a stream on standard output replaces steps 3 and 4.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use super::discovery::{Membership, discover};
use super::fetch::{Event, Fetch, check_not_stopped};
use super::hold::Hold;
use super::leftovers::{Leftovers, Reporter};
use super::stream::write_stream;
use super::{list, make, remove, when_free};
use crate::cli::backups::reuse::describe_damage;
use crate::cli::backups::rotation::{Rotation, dated_name};
use crate::cli::backups::staging::Staging;
use crate::cli::backups::{first_damage, io_failure};
use crate::cli::client::progress::{Progress, megabytes};
use crate::cli::client::{not_done, print, warn};
use crate::cli::config::paths::check_output_path;
use crate::cli::offline::offline_dir::with_failure_exit;
use crate::cli::server::log::escape;
use crate::cli::{StartError, print_to};
use crate::data_dir::backup::folder::BackupInfo;
use crate::data_dir::backup::set::BackupSet;
use crate::data_dir::backup::{DOWNLOAD_PREFIX, is_download};
use crate::node::messages::backup::DownloadState;
use crate::remote::client::{Client, Error, Options};
use crate::rt::linux;
use crate::rt::stop::Stop;
use crate::rt::threaded::{threads, wall_ms};

const SECOND_SIGNAL_MESSAGE: &str = "error: a second signal ends the backup at once\n\
    hint: kvstore backup -list shows what is left on the nodes\n";

/// How often the members are asked for their backups, if the hold of transactions keeps breaking.
const ATTEMPTS_MAX: u32 = 3;

/// Where a backup is stored.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli::client) enum Target {
    /// In this new directory.
    New(PathBuf),
    /// In one archive on standard output.
    Stream,
    /// In a subdirectory of `parent` that is named after the time. `keep` is the number of such backups to retain.
    Dated { parent: PathBuf, keep: Option<usize> },
}

/// One backup of a cluster, from its creation on the nodes until its removal from them.
struct BackupRun {
    options: Options,
    /// The name of the backup on the nodes.
    name: String,
    set: BackupSet,
    stop: Stop,
}

/// The result of a download that has received all files.
enum Download {
    Verified(Comparison),
    Damaged(StartError),
}

/// What the comparison with earlier backups has found.
#[derive(Default)]
struct Comparison {
    reused_bytes: u64,
    /// The paths of the files that an earlier backup has with other content, by the folder of their member.
    differing: BTreeMap<String, Vec<String>>,
}

pub(super) fn download(target: &Target, allow_down: bool, options: Options) -> Result<(), StartError> {
    if let Target::New(named) | Target::Dated { parent: named, .. } = target {
        check_output_path(named)?;
    }
    linux::prepare_process();
    let quiet = options.quiet;
    let dated = dated_name(wall_ms());
    let (dir, rotation) = match target {
        Target::Stream => return download_as_stream(&dated, allow_down, options),
        Target::New(dir) => (dir.clone(), None),
        Target::Dated { parent, keep } => {
            let rotation = Rotation::begin(parent, wall_ms);
            (rotation.path(), Some((rotation, *keep)))
        }
    };
    let mut nodes = Client::from_settings(options)?;
    let stop = Stop::default();
    linux::raise_on_signals(&stop, || {}, SECOND_SIGNAL_MESSAGE).map_err(io_failure(&dir))?;
    let staging = Staging::begin(&dir)?;
    let (run, bytes) = BackupRun::make(&mut nodes, &dated, allow_down, &stop)?;
    let earlier = rotation.as_ref().map(|(rotation, _)| rotation.existing()).unwrap_or_default();
    let reporter = run.reporter();
    let comparison = match reporter.during(Leftovers::AllButNewest, || run.store(staging, &dir, &earlier, bytes)) {
        Ok(Download::Verified(comparison)) => comparison,
        Ok(Download::Damaged(damage)) => {
            reporter.end(DownloadState::Failed, Leftovers::AllButOldest);
            return Err(run.with_leftovers(damage, "nothing was stored", &run.oldest_leftover()));
        }
        Err(failure) => {
            reporter.end(DownloadState::Failed, Leftovers::AllButNewest);
            return Err(run.with_leftovers(failure, "nothing was stored", &run.name));
        }
    };
    run.end_verified();
    for (folder, paths) in &comparison.differing {
        for text in describe_damage(&earlier, folder, paths) {
            warn(quiet, &text);
        }
    }
    run.warn_of_missing_members();
    let mut lines = vec![format!("{}  {}, verified", dir.display(), run.summary(bytes, comparison.reused_bytes))];
    if let Some((rotation, keep)) = rotation {
        let warn = |text: &str| warn(quiet, text);
        rotation.mark_latest(warn).map_err(|failure| StartError {
            error: format!("the backup is complete, but the link is not up to date: {}", failure.error),
            ..failure
        })?;
        let removed = keep.map_or(Ok(Vec::new()), |keep| rotation.remove_old(keep, warn));
        let removed = removed.map_err(|failure| StartError {
            error: format!("the backup is complete, but an old one stays: {}", failure.error),
            ..failure
        })?;
        lines.extend(removed.iter().map(|old| format!("{}  removed", old.display())));
    }
    for line in lines.iter().filter(|_| !quiet) {
        print(format!("{}\n", escape(line)).as_bytes())?;
    }
    Ok(())
}

fn download_as_stream(dated: &str, allow_down: bool, options: Options) -> Result<(), StartError> {
    if std::io::stdout().is_terminal() {
        return Err(StartError::usage("a backup is not written to a terminal", "redirect it to a file or a program"));
    }
    let mut nodes = Client::from_settings(options)?;
    let stop = Stop::default();
    linux::raise_on_signals(&stop, || {}, SECOND_SIGNAL_MESSAGE).map_err(io_failure(Path::new("standard output")))?;
    let (run, bytes) = BackupRun::make(&mut nodes, dated, allow_down, &stop).map_err(not_done)?;
    let reporter = run.reporter();
    let written = reporter.during(Leftovers::AllButNewest, || write_stream(&run.options, &run.set, bytes, &stop));
    if let Err(failure) = written {
        reporter.end(DownloadState::Failed, Leftovers::AllButNewest);
        return Err(run.with_leftovers(not_done(failure), "the stream is incomplete", &run.name));
    }
    run.end_verified();
    run.warn_of_missing_members();
    if !run.options.quiet {
        print_to(&mut std::io::stderr(), &format!("backed up {}\n", run.summary(bytes, 0)));
    }
    Ok(())
}

impl BackupRun {
    fn warn_of_missing_members(&self) {
        for name in &self.set.missing {
            let text = format!("{name} is down and missing from the backup, as are any writes that only it has");
            warn(self.options.quiet, &text);
        }
    }

    fn reporter(&self) -> Reporter<'_> {
        Reporter { options: &self.options, set: &self.set }
    }

    /// Runs `work` for all members in parallel.
    fn on_each<T: Send>(&self, work: impl Fn(&mut Client) -> Result<T, Error> + Sync) -> Vec<Result<T, StartError>> {
        let nodes = self.set.members.iter().map(|member| Client::for_node(&self.options, &member.url));
        threads::each(nodes, |node| Ok(work(&mut node?)?), || ())
    }

    /// Makes every member create its backup, and returns the run with the total size. It starts again if transactions
    /// were not held throughout.
    fn make(nodes: &mut Client, dated: &str, allow_down: bool, stop: &Stop) -> Result<(BackupRun, u64), StartError> {
        let mut attempts_left = ATTEMPTS_MAX;
        loop {
            attempts_left -= 1;
            let name = format!("{DOWNLOAD_PREFIX}{dated}-{:04x}", linux::random_u64() as u16);
            let (membership, set) = discover(nodes, &name, allow_down)?;
            let run = BackupRun { options: nodes.options().clone(), name, set, stop: stop.clone() };
            let options = &run.options;
            let set = &run.set;
            let make_all = || {
                let made = Hold { options, set }.during(|| run.on_each(|node| when_free(node, &run.name, make)));
                made.map(|made| run.check_made(made, &membership))
            };
            match run.reporter().during(Leftovers::AllButNewest, make_all) {
                Ok(checked) => {
                    let bytes = checked.inspect_err(|_| drop(run.remove_all()))?;
                    return Ok((run, bytes));
                }
                Err(failure) => {
                    run.remove_all();
                    if attempts_left == 0 || stop.is_raised() {
                        return Err(not_made(failure));
                    }
                    warn(options.quiet, &format!("the backup starts again: {}", failure.error));
                }
            }
        }
    }

    /// Checks that the members' backups together are complete, and returns their size.
    fn check_made(
        &self,
        made: Vec<Result<BackupInfo, StartError>>,
        membership: &Membership,
    ) -> Result<u64, StartError> {
        let mut bytes = 0;
        for backup in made {
            bytes += backup.map_err(not_made)?.bytes;
        }
        // A concurrent membership change may have moved rows from a member that was backed up later to one that was
        // backed up earlier.
        for status in self.on_each(Client::cluster_status) {
            if Membership::of(&status?) != *membership {
                return Err(not_done(StartError::new(
                    "the members changed during the backup",
                    "kvstore cluster shows the change; make the backup after the change has finished",
                )));
            }
        }
        check_not_stopped(&self.stop)?;
        Ok(bytes)
    }

    /// Downloads and verifies the backups of all members, and publishes them as `dir`, which shares files with the
    /// `earlier` sets.
    fn store(&self, staging: Staging, dir: &Path, earlier: &[PathBuf], bytes: u64) -> Result<Download, StartError> {
        let root = staging.path();
        let mut progress = Progress::start(self.options.quiet);
        if !earlier.is_empty() {
            progress.step("comparing with earlier backups");
        }
        let comparison = self.fetch_all(&root, earlier, bytes, &mut progress)?;
        for (done, member) in self.set.members.iter().enumerate() {
            progress.step(&format!("verifying {} of {}", done + 1, self.set.members.len()));
            let damage = match member.mismatch(&root) {
                None => first_damage(&root.join(&member.folder))?,
                mismatch => mismatch,
            };
            if let Some(location) = damage {
                self.reporter().report_damage(member);
                return Ok(Download::Damaged(not_done(StartError::new(
                    format!("the backup from {} is damaged: {location}", member.url),
                    "if that happens again, kvstore check on the node's machine shows whether its disk is at fault",
                ))));
            }
            check_not_stopped(&self.stop)?;
        }
        self.set.write(&root).map_err(with_failure_exit)?;
        staging.publish().map_err(io_failure(dir))?;
        Ok(Download::Verified(comparison))
    }

    fn fetch_all(
        &self,
        root: &Path,
        earlier: &[PathBuf],
        total: u64,
        progress: &mut Progress,
    ) -> Result<Comparison, StartError> {
        let options = &self.options;
        let members = &self.set.members;
        let stop = &self.stop;
        let mut first_failure = None;
        let mut comparison = Comparison::default();
        let fetch_one = |at: usize, notify: &dyn Fn(Event)| {
            let member = &members[at];
            let dir = &root.join(&member.folder);
            let node = Client::for_node(options, &member.url);
            let fetched = node.and_then(|node| Fetch { node, member, dir, stop, notify }.run(earlier));
            if let Err(failure) = fetched {
                notify(Event::Failed(failure));
            }
        };
        threads::run(members.len(), fetch_one, |event| match event {
            Event::Received(bytes) => {
                progress.transfer("downloaded", bytes, total.saturating_sub(comparison.reused_bytes))
            }
            Event::Reused(bytes) => comparison.reused_bytes += bytes,
            Event::Differs { folder, path } => comparison.differing.entry(folder).or_default().push(path),
            Event::Failed(failure) => {
                first_failure.get_or_insert(not_done(failure));
                stop.raise();
            }
        });
        first_failure.map_or(Ok(comparison), Err)
    }

    fn summary(&self, bytes: u64, reused: u64) -> String {
        let members = match (self.set.members.len(), self.set.missing.len()) {
            (1, 0) => "1 member".to_owned(),
            (count, 0) => format!("{count} members"),
            (count, missing) => format!("{count} of {} members", count + missing),
        };
        let new = match reused {
            0 => String::new(),
            _ => format!(" ({} new)", megabytes(bytes.saturating_sub(reused))),
        };
        format!("{members}, {}{new}", megabytes(bytes))
    }

    /// Removes this run's backup from the nodes, and returns for each whether that has succeeded.
    fn remove_all(&self) -> Vec<bool> {
        self.on_each(|node| when_free(node, &self.name, remove)).iter().map(Result::is_ok).collect()
    }

    /// Ends a run whose backup is stored. Warns of each backup of a download that remains on a node.
    fn end_verified(&self) {
        let removed = self.remove_all();
        self.reporter().end(DownloadState::Verified, Leftovers::All);
        for ((member, listed), is_removed) in self.set.members.iter().zip(self.on_each(list)).zip(removed) {
            let names = match listed {
                Ok(listed) => listed.into_iter().map(|entry| entry.name).collect(),
                Err(_) if is_removed => Vec::new(),
                Err(_) => vec![self.name.clone()],
            };
            for name in names.iter().filter(|name| is_download(name)) {
                let url = &member.url;
                warn(
                    self.options.quiet,
                    &format!(
                        "a backup takes up space on {url}; unless it is being downloaded: kvstore backup -rm {name} {url}"
                    ),
                );
            }
        }
    }

    /// Returns the name of the oldest backup that a failed run has left on the nodes, or else that of this run.
    fn oldest_leftover(&self) -> String {
        let listed = self.on_each(list).into_iter().flatten().flatten();
        let oldest = listed.filter(|backup| backup.leftover).min_by_key(|backup| backup.began_ms);
        oldest.map_or_else(|| self.name.clone(), |backup| backup.name)
    }

    /// Adds to a failure's hint its `result`, and how to remove the backup `kept`, which remains on the nodes.
    fn with_leftovers(&self, failure: StartError, result: &str, kept: &str) -> StartError {
        let urls: Vec<&str> = self.set.members.iter().map(|member| &*member.url).collect();
        let hint = format!(
            "{}; {result}, and the nodes keep a backup until the next run, or until: kvstore backup -rm {} {}",
            failure.hint,
            kept,
            urls.join(" ")
        );
        StartError { hint, ..failure }
    }
}

fn not_made(failure: StartError) -> StartError {
    let hint = "no backup was made; kvstore status shows the state of the nodes";
    not_done(StartError::new(failure.error, hint))
}
