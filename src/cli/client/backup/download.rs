//! `kvstore backup -to` and `-into`: backs up every member of a cluster to this host.
//!
//! 1. Find the members, and have each make a backup while all hold their transactions.
//! 2. Check that the membership has not changed meanwhile.
//! 3. Download all backups into a hidden directory, make them durable, and read them back.
//! 4. Rename the directory to its final name.
//! 5. Remove the backups from the nodes. After a failure in step 3 or 4 they stay there.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::discovery::{Membership, discover};
use super::fetch::{Event, Fetch, check_not_stopped};
use super::hold::Hold;
use super::{list, make, remove};
use crate::cli::StartError;
use crate::cli::backups::rotation::{Rotation, dated_name};
use crate::cli::backups::set::BackupSet;
use crate::cli::backups::staging::Staging;
use crate::cli::backups::{first_damage, io_failure};
use crate::cli::client::nodes::Nodes;
use crate::cli::client::options::CommonOptions;
use crate::cli::client::progress::{Progress, megabytes};
use crate::cli::client::{not_done, print, warn};
use crate::cli::server::log::escape;
use crate::node::shared::backup_files::{BackupError, BackupInfo, DOWNLOAD_PREFIX};
use crate::rt::linux;
use crate::rt::stop::Stop;
use crate::rt::threaded::{Clock, threads, wall_ms};

const SECOND_SIGNAL_MESSAGE: &str = "error: a second signal ends the backup at once\n\
    hint: kvstore backup -list shows what is left on the nodes\n";

/// How often the members are asked for their backups, if the hold of transactions keeps breaking.
const ATTEMPTS_MAX: u32 = 3;
/// How long a node may be busy with another run's backup. Transactions may be held meanwhile.
const BUSY_WAIT_MAX: Duration = Duration::from_secs(5);
const BUSY_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Where a backup is stored.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli::client) enum Target {
    /// In this new directory.
    New(PathBuf),
    /// In a subdirectory of `parent` that is named after the time. `keep` is the number of such backups to retain.
    Dated { parent: PathBuf, keep: Option<usize> },
}

/// One backup of a cluster, from its creation on the nodes until its removal from them.
struct BackupRun {
    options: CommonOptions,
    /// The name of the backup on the nodes.
    name: String,
    set: BackupSet,
    stop: Stop,
}

pub(super) fn download(target: &Target, allow_down: bool, options: CommonOptions) -> Result<(), StartError> {
    linux::prepare_process();
    let quiet = options.quiet;
    let dated = dated_name(wall_ms());
    let (dir, rotation) = match target {
        Target::New(dir) => (dir.clone(), None),
        Target::Dated { parent, keep } => {
            let rotation = Rotation::begin(parent, wall_ms);
            (rotation.path(), Some((rotation, *keep)))
        }
    };
    let mut nodes = Nodes::new(options)?;
    let stop = Stop::default();
    linux::raise_on_signals(&stop, || {}, SECOND_SIGNAL_MESSAGE).map_err(io_failure(&dir))?;
    let staging = Staging::begin(&dir)?;
    let (run, bytes) = BackupRun::make(&mut nodes, &dated, allow_down, &stop)?;
    let earlier = rotation.as_ref().map(|(rotation, _)| rotation.existing());
    let reused =
        run.store(staging, &dir, &earlier.unwrap_or_default(), bytes).map_err(|failure| run.with_leftovers(failure))?;
    run.remove_all(true);
    for name in &run.set.missing {
        warn(quiet, &format!("{name} is down and missing from the backup, as are any writes that only it has"));
    }
    let mut lines = vec![format!("{}  {}", dir.display(), run.summary(bytes, reused))];
    if let Some((rotation, keep)) = rotation {
        let warn = |text: &str| warn(quiet, text);
        if let Err(failure) = rotation.mark_latest(warn) {
            warn(&format!("the link is not up to date: {}", failure.error));
        }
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

impl BackupRun {
    /// Runs `work` for all members in parallel.
    fn on_each<T: Send>(
        &self,
        work: impl Fn(&mut Nodes) -> Result<T, StartError> + Sync,
    ) -> Vec<Result<T, StartError>> {
        let nodes = self.set.members.iter().map(|member| Nodes::for_node(&self.options, &member.url));
        threads::each(nodes, |node| work(&mut node?), || ())
    }

    /// Makes every member create its backup, and returns the run with the total size. It starts again if transactions
    /// were not held throughout.
    fn make(nodes: &mut Nodes, dated: &str, allow_down: bool, stop: &Stop) -> Result<(BackupRun, u64), StartError> {
        let mut attempts_left = ATTEMPTS_MAX;
        loop {
            attempts_left -= 1;
            let name = format!("{DOWNLOAD_PREFIX}{dated}-{:04x}", linux::random_u64() as u16);
            let (membership, set) = discover(nodes, &name, allow_down)?;
            let run = BackupRun { options: nodes.options().clone(), name, set, stop: stop.clone() };
            let options = &run.options;
            let set = &run.set;
            match (Hold { options, set }).during(|| run.on_each(|node| when_free(node, &run.name, make))) {
                Ok(made) => {
                    let bytes = run.check_made(made, &membership).inspect_err(|_| run.remove_all(false))?;
                    return Ok((run, bytes));
                }
                Err(failure) => {
                    run.remove_all(false);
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
        for status in self.on_each(Nodes::cluster_status) {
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

    /// Downloads and verifies the backups of all members, and publishes them as `dir`. Returns the number of bytes
    /// that it shares with the `earlier` sets.
    fn store(&self, staging: Staging, dir: &Path, earlier: &[PathBuf], bytes: u64) -> Result<u64, StartError> {
        let root = staging.path();
        let mut progress = Progress::start(self.options.quiet);
        if !earlier.is_empty() {
            progress.step("comparing with earlier backups");
        }
        let reused = self.fetch_all(&root, earlier, bytes, &mut progress)?;
        for (done, member) in self.set.members.iter().enumerate() {
            progress.step(&format!("verifying {} of {}", done + 1, self.set.members.len()));
            let damage = match member.mismatch(&root) {
                None => first_damage(&root.join(&member.folder))?,
                mismatch => mismatch,
            };
            if let Some(location) = damage {
                return Err(not_done(StartError::new(
                    format!("the backup from {} is damaged: {location}", member.url),
                    "if that happens again, kvstore check on the node's machine shows whether its disk is at fault",
                )));
            }
            check_not_stopped(&self.stop)?;
        }
        self.set.write(&root)?;
        staging.publish().map_err(io_failure(dir))?;
        Ok(reused)
    }

    fn fetch_all(
        &self,
        root: &Path,
        earlier: &[PathBuf],
        total: u64,
        progress: &mut Progress,
    ) -> Result<u64, StartError> {
        let options = &self.options;
        let members = &self.set.members;
        let stop = &self.stop;
        let mut first_failure = None;
        let mut reused = 0;
        let fetch_one = |at: usize, notify: &dyn Fn(Event)| {
            let member = &members[at];
            let dir = &root.join(&member.folder);
            let node = Nodes::for_node(options, &member.url);
            let fetched = node.and_then(|node| Fetch { node, member, dir, stop, notify }.run(earlier));
            if let Err(failure) = fetched {
                notify(Event::Failed(failure));
            }
        };
        threads::run(members.len(), fetch_one, |event| match event {
            Event::Received(bytes) => progress.transfer("downloaded", bytes, total.saturating_sub(reused)),
            Event::Reused(bytes) => reused += bytes,
            Event::Failed(failure) => {
                first_failure.get_or_insert(not_done(failure));
                stop.raise();
            }
        });
        first_failure.map_or(Ok(reused), Err)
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
        format!("{members}, {}{new}, verified", megabytes(bytes))
    }

    /// Removes this run's backup from the nodes. If `is_stored` is true, the download has succeeded, and a warning is
    /// printed for each download backup that remains on a node.
    fn remove_all(&self, is_stored: bool) {
        let name = &self.name;
        let left = self.on_each(|node| {
            let removed = when_free(node, name, remove);
            list(node).or_else(|failure| removed.map(|()| Vec::new()).map_err(|_| failure))
        });
        for (member, left) in self.set.members.iter().zip(left).filter(|_| is_stored) {
            let names = match left {
                Ok(listed) => listed.into_iter().map(|entry| entry.name).collect(),
                Err(_) => vec![name.clone()],
            };
            for name in names.iter().filter(|name| name.starts_with(DOWNLOAD_PREFIX)) {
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

    /// Adds to a failure's hint how to remove the backups that remain on the nodes.
    fn with_leftovers(&self, failure: StartError) -> StartError {
        let urls: Vec<&str> = self.set.members.iter().map(|member| &*member.url).collect();
        let hint = format!(
            "{}; nothing was stored, and the nodes keep the backup until: kvstore backup -rm {} {}",
            failure.hint,
            self.name,
            urls.join(" ")
        );
        StartError { hint, ..failure }
    }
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

fn not_made(failure: StartError) -> StartError {
    let hint = "no backup was made; kvstore status shows the state of the nodes";
    not_done(StartError::new(failure.error, hint))
}
