//! `kvstore import -follow`: copies a running store, and keeps the copy current.
//!
//! The follower subscribes before it copies, and takes from an event only the name of a key, which it then reads anew.
//! One thread does all reads, and the loader stores rows in that order. So the last read of a key comes after its last
//! change, and wins, whether it belongs to the copy or to an event.
//!
//! A key is deleted only if the source has named it, in an event or a scan. The follower remembers the keys that it has
//! copied. After a broken connection it deletes those that the source no longer has, and then copies all again.

use std::io;
use std::sync::Once;
use std::time::Duration;

use super::copy::Copier;
use super::key_set::{KeySet, Keys};
use super::source::{Content, Entry, PAGE_KEYS_MAX, Source, SourceError};
use crate::base::quote::quoted;
use crate::base::time::Instant;
use crate::cli::client::pages::Pages;
use crate::cli::client::progress::erase_line;
use crate::cli::client::{not_done, warn};
use crate::cli::{StartError, print_to};
use crate::remote::client::{Client, Options};
use crate::rt::linux::raise_on_signals;
use crate::rt::stop::Stop;
use crate::rt::threaded::threads::tick_during;
use crate::rt::threaded::{Clock, sleep, wall_ms};

/// The pause after a round that has found no change.
const IDLE_PAUSE: Duration = Duration::from_millis(100);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// How long changes may be waiting before the follower says that it is behind.
const LAG_MAX: Duration = Duration::from_secs(5);
const LAG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

const LAG_WARNING: &str = "the copy is behind, because the source changes too fast, or it or kvstore is slow to answer";
const CUTOVER_HINT: &str = "to switch, stop the source's writers, run -compare, and stop this command with Ctrl-C \
    before anything else writes these keys in kvstore, because it would overwrite or delete them";

enum Stage {
    /// Deleting those of the keys copied before a broken connection that the source no longer has.
    Verifying(Keys),
    Copying,
    Following,
}

struct Follower<'a> {
    source: &'a mut dyn Source,
    target: Target<'a>,
    stage: Stage,
    clock: Clock,
    /// When the copy last had all changes. `None` until the follower says that it has caught up.
    current_at: Option<Instant>,
}

/// The copy in kvstore.
struct Target<'a> {
    copier: Copier<'a>,
    /// The keys that have a value in the copy, by their names in the source.
    keys: KeySet,
}

/// Follows until a signal arrives. With `force`, keys that an earlier copy may have left behind are no error.
pub(super) fn follow<'a>(
    source: &'a mut dyn Source,
    copier: Copier<'a>,
    options: &Options,
    force: bool,
) -> Result<(), StartError> {
    source.subscribe()?;
    let mut target = Target { copier, keys: KeySet::new() };
    target.adopt_earlier_copy(source, options, force)?;
    target.copier.loader.confirm_address();
    let stop = Stop::default();
    raise_on_signals(&stop, || (), "error: stopped at once; the copy may lack the latest changes\n")
        .map_err(|error| not_done(StartError::new(format!("signals cannot be handled: {error}"), "ulimit -u")))?;
    let mut follower = Follower { source, target, stage: Stage::Copying, clock: Clock::start(), current_at: None };
    let followed = follower.run(&stop, options.timeout);
    let Copier { loader, rejects, .. } = follower.target.copier;
    loader.finish(rejects, followed)
}

impl Follower<'_> {
    fn run(&mut self, stop: &Stop, timeout: Duration) -> Result<(), StartError> {
        loop {
            let is_last = stop.is_raised();
            match self.reported_round() {
                Ok(true) if is_last => return Ok(()),
                Err(SourceError::Failed(failure)) => return Err(failure),
                _ if is_last => {
                    let error = "stopped before the copy had caught up";
                    return Err(not_done(StartError::new(error, "-compare lists what it lacks")));
                }
                Ok(_) => {}
                Err(SourceError::Broken(why)) => self.reconnect(&why, stop, timeout)?,
            }
        }
    }

    /// Does a round, and says when the copy has caught up or fallen behind. A round may wait long for a server, so
    /// another thread watches the time.
    fn reported_round(&mut self) -> Result<bool, SourceError> {
        let (clock, current_at) = (self.clock, self.current_at);
        let started_at = clock.now();
        let warning = Once::new();
        let check_lag = || {
            if current_at.is_some_and(|at| clock.now() - at > LAG_MAX) {
                warning.call_once(|| {
                    erase_line();
                    warn(false, LAG_WARNING);
                });
            }
        };
        let has_caught_up = tick_during([()], LAG_CHECK_INTERVAL, |()| check_lag(), || self.round())?;
        check_lag();
        if warning.is_completed() {
            self.current_at = None;
        } else if has_caught_up && clock.now() - started_at <= LAG_MAX && self.current_at.replace(started_at).is_none()
        {
            self.target.print_caught_up();
        }
        Ok(has_caught_up)
    }

    /// Applies the waiting changes, and does one page of the current stage. Returns true if the copy has caught up.
    fn round(&mut self) -> Result<bool, SourceError> {
        let changes = self.source.changes()?;
        let is_idle = changes.keys.is_empty();
        self.source.read(Vec::from_iter(changes.keys), &mut |entries| self.target.apply(entries))?;
        match &mut self.stage {
            Stage::Verifying(earlier) => {
                let keys = earlier.next_page(PAGE_KEYS_MAX).map_err(no_temporary_file)?;
                if keys.is_empty() {
                    self.stage = Stage::Copying;
                }
                self.target.delete_vanished(self.source, keys)?;
            }
            Stage::Copying => {
                if !self.source.scan(self.target.copier.page_keys, &mut |entries| self.target.apply(entries))? {
                    self.stage = Stage::Following;
                }
            }
            Stage::Following => {
                self.target.copier.loader.flush();
                self.target.copier.loader.check()?;
                if is_idle {
                    sleep(IDLE_PAUSE);
                }
                return Ok(changes.is_complete);
            }
        }
        Ok(false)
    }

    /// Subscribes again, within `timeout`, and starts the search for what was missed.
    fn reconnect(&mut self, why: &str, stop: &Stop, timeout: Duration) -> Result<(), StartError> {
        self.target.warn(&format!("{why}; changes may be missing, so all keys are read again"));
        self.current_at = None;
        let deadline = self.clock.now() + timeout;
        loop {
            sleep(RECONNECT_PAUSE);
            match self.source.subscribe() {
                Ok(()) => break,
                Err(SourceError::Broken(_)) if self.clock.now() < deadline && !stop.is_raised() => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.restart_verification().map_err(no_temporary_file)
    }

    fn restart_verification(&mut self) -> io::Result<()> {
        if let Stage::Verifying(earlier) = &mut self.stage {
            while let Some(key) = earlier.next_page(1)?.pop() {
                self.target.keys.set(key, true)?;
            }
        }
        self.stage = Stage::Verifying(self.target.keys.take()?);
        Ok(())
    }
}

impl Target<'_> {
    /// Makes the copy agree with the entries. A value that can no longer be stored must not leave its old one behind.
    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), StartError> {
        let now_ms = wall_ms();
        for mut entry in entries {
            if let Some(cause) = self.copier.migration.obstacle(&entry, now_ms) {
                if let Some(example) = self.copier.rejects.add_key(&entry.key, cause)? {
                    self.warn(&format!("{example} is left out, because {}", cause.text()));
                }
                entry.content = Content::Absent;
            }
            let has_value = entry.content != Content::Absent;
            if self.copier.write(&entry.key, entry.content) {
                self.keys.set(entry.key, has_value).map_err(no_temporary_file)?;
            }
        }
        self.copier.loader.check()
    }

    /// Deletes those of the copied `keys` that the source no longer has.
    fn delete_vanished(&mut self, source: &mut dyn Source, keys: Vec<Vec<u8>>) -> Result<(), SourceError> {
        // The keys are remembered first, because the connection may break again.
        for key in &keys {
            self.keys.set(key.clone(), true).map_err(no_temporary_file)?;
        }
        let exist = source.exist(&keys)?;
        let vanished = keys.into_iter().zip(exist).filter(|(_, exists)| !exists);
        Ok(self.apply(vanished.map(|(key, _)| Entry { key, content: Content::Absent }).collect())?)
    }

    /// Examines the keys that kvstore already has. Those that the source has too show that it was copied before. Any
    /// others may then have been deleted in the source since, but cannot be told from another application's.
    fn adopt_earlier_copy(
        &mut self,
        source: &mut dyn Source,
        options: &Options,
        force: bool,
    ) -> Result<(), StartError> {
        let migration = self.copier.migration;
        let mut nodes = Client::from_settings(options.clone())?.for_bulk();
        let mut pages = Pages::new(&migration.target_range(), None, true);
        let mut was_copied = false;
        let mut others = 0_u64;
        let mut example = None;
        while let Some(page) = pages.next(&mut nodes)? {
            let keys = page.keys()?;
            let source_keys: Vec<_> = keys.iter().map(|key| migration.source_key(key)).collect();
            for (key, exists) in keys.iter().zip(source.exist(&source_keys)?) {
                if exists {
                    was_copied = true;
                    self.keys.set(migration.source_key(key), true).map_err(no_temporary_file)?;
                } else {
                    others += 1;
                    example.get_or_insert_with(|| quoted(key.as_bytes()));
                }
            }
        }
        let Some(example) = example else { return Ok(()) };
        let found = format!("keys that the source lacks ({others}, such as {example})");
        if was_copied && !force {
            return Err(not_done(StartError::new(
                format!("kvstore has an earlier copy, and {found}, which may have been deleted there since"),
                "nothing was changed; -compare lists them as extra; delete them or the whole copy, or pass -force if \
                 they are another application's",
            )));
        }
        self.warn(&format!("kvstore has {found}; they stay, and -compare lists them as extra"));
        Ok(())
    }

    fn print_caught_up(&mut self) {
        let exceptions = match self.copier.rejects.count() {
            0 => String::new(),
            count => format!(", except for {count} left out"),
        };
        self.copier.loader.progress.clear_line();
        self.copier.warn_if_empty();
        print_to(&mut io::stderr(), &format!("caught up{exceptions}; following changes\nhint: {CUTOVER_HINT}\n"));
    }

    fn warn(&mut self, text: &str) {
        self.copier.loader.progress.clear_line();
        warn(false, text);
    }
}

fn no_temporary_file(error: io::Error) -> StartError {
    let error = format!("the list of copied keys cannot be kept: {error}");
    not_done(StartError::new(error, "the copy is no longer current; TMPDIR needs room for the keys"))
}
