//! `kvstore import -follow`: copies a running store, and keeps the copy current.
//!
//! The follower subscribes before it copies, and takes from an event only the name of a key, which it then reads anew.
//! One thread does all reads, and the loader stores rows in that order. So the last read of a key comes after its last
//! change, and wins, whether it belongs to the copy or to an event.
//!
//! Whenever events may be missing, for whatever reason, it begins again as after a start: it subscribes, deletes the
//! copied keys that have vanished unless they are many, and copies all others.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Once;
use std::time::Duration;

use super::cause::Cause;
use super::copied_keys::{self, CopiedKeys};
use super::copy::Copier;
use super::migration::Migration;
use super::node_clock::NodeClock;
use super::source::{self, Access, Content, Entry, Scope, Source, SourceError};
use super::sweep::{Sweep, Tally};
use super::{Import, bounded_batch, warn_of};
use crate::base::time::Instant;
use crate::cli::client::progress::erase_line;
use crate::cli::client::{not_done, warn};
use crate::cli::{StartError, print_to};
use crate::remote::client::{Client, Options};
use crate::rt::linux::raise_on_signals;
use crate::rt::stop::Stop;
use crate::rt::threaded::threads::tick_during;
use crate::rt::threaded::{Clock, sleep};

/// The pause after a round that has found no change.
const IDLE_PAUSE: Duration = Duration::from_millis(100);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// How long changes may be waiting before the follower says that it is behind.
const LAG_MAX: Duration = Duration::from_secs(5);
const LAG_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the changes of a value that is too large wait, because each look at it costs the source megabytes.
const TOO_LARGE_PAUSE: Duration = Duration::from_secs(30);
/// How often the nodes are asked for the time, because clocks drift.
const CLOCK_AGE_MAX: Duration = Duration::from_secs(60);

const LAG_WARNING: &str = "the copy is behind, because the source changes too fast, or it or kvstore is slow to answer";
const CUTOVER_HINT: &str = "to switch, stop the source's writers, run -compare, and stop this command with Ctrl-C \
    before anything else writes these keys in kvstore, because it would overwrite or delete them";

struct Follower<'a> {
    import: &'a Import,
    access: &'a Access,
    /// The client for reads. The loader has its own.
    nodes: Client,
    copier: Copier<'a>,
    copied: CopiedKeys,
    /// The keys in kvstore that are not the follower's. `None` until it has looked for them.
    foreign: Option<Tally>,
    /// The value of `-allow-deletions` until the first sweep is done, and then 0.
    allowed_deletions: u64,
    /// The keys that have changed and are still to be read.
    changed: BTreeSet<Vec<u8>>,
    /// When each of the keys that were too large may be read again.
    paused_until: BTreeMap<Vec<u8>, Instant>,
    stop: Stop,
    clock: Clock,
    /// When the copy last had all changes. `None` until the follower says that it has caught up.
    current_at: Option<Instant>,
    /// True once the source has answered this run or an earlier one. Until then, its address may be wrong.
    has_reached_source: bool,
    /// When the source's present trouble began.
    broken_at: Option<Instant>,
}

/// Follows until a signal arrives.
pub(super) fn follow(
    import: &Import,
    migration: &Migration,
    access: &Access,
    options: &Options,
) -> Result<(), StartError> {
    let mut nodes = Client::from_settings(options.clone())?.for_bulk();
    let default_path = || copied_keys::default_path(&migration.identity(&nodes.options().nodes));
    let path = import.state.clone().unwrap_or_else(default_path);
    let copied = CopiedKeys::open(path, bounded_batch::window(options.timeout))?;
    // An earlier run shows that the addresses are right, so silence is passing trouble.
    nodes.has_reached_node = copied.earlier_window.is_some();
    bounded_batch::check_support(&mut nodes)?;
    let mut copier = Copier::new(import, migration, options, bounded_batch::retry(&mut nodes, NodeClock::ask)?)?;
    copier.loader.confirm_address();
    copier.loader.progress.note(&format!("the state file is {}", copied.path().display()));
    if let Some(window) = copied.earlier_window {
        // The previous follower may have been killed with a batch on its way.
        sleep(bounded_batch::lifetime(window));
    }
    let stop = Stop::default();
    raise_on_signals(&stop, || (), "error: stopped at once; the copy may lack the latest changes\n")
        .map_err(|error| not_done(StartError::new(format!("signals cannot be handled: {error}"), "ulimit -u")))?;
    let mut follower = Follower {
        import,
        access,
        nodes,
        copier,
        has_reached_source: copied.earlier_window.is_some(),
        copied,
        foreign: None,
        allowed_deletions: import.allow_deletions.unwrap_or(0),
        changed: BTreeSet::new(),
        paused_until: BTreeMap::new(),
        stop,
        clock: Clock::start(),
        current_at: None,
        broken_at: None,
    };
    let followed = follower.run(options.timeout);
    let exception = followed.as_ref().ok().and_then(|scope| follower.exceptions(scope).into_iter().next());
    let Copier { loader, rejects, .. } = follower.copier;
    loader.finish(rejects, followed.map(drop))?;
    exception.map_or(Ok(()), Err)
}

impl Follower<'_> {
    /// Follows through any trouble of the source that passes within `timeout`. Returns what the last check has covered.
    fn run(&mut self, timeout: Duration) -> Result<Scope, StartError> {
        loop {
            let why = match self.follow_subscription() {
                Ok(scope) => return Ok(scope),
                Err(SourceError::Failed(failure)) => return Err(failure),
                Err(SourceError::Broken(why)) => why,
            };
            if !self.has_reached_source {
                return Err(self.access.at_start(SourceError::Broken(why)));
            }
            if self.broken_at.is_none() {
                self.warn(&format!("{why}; changes may be missing, so all keys are read again"));
            }
            self.current_at = None;
            if self.clock.now() >= *self.broken_at.get_or_insert(self.clock.now()) + timeout {
                return Err(SourceError::Broken(why).into());
            }
            self.check_not_stopped()?;
            sleep(RECONNECT_PAUSE);
        }
    }

    /// Subscribes, brings the copy up to date, and keeps it so until a signal arrives or events may be missing.
    fn follow_subscription(&mut self) -> Result<Scope, SourceError> {
        let source = &mut *source::open(self.access, self.copier.clock)?;
        self.has_reached_source = true;
        source.subscribe(self.import.force)?;
        self.broken_at = None;
        self.copier.loader.progress.is_for_terminal_only = false;
        // Reading these would delete those that have vanished, before the sweep has counted them.
        self.changed.clear();
        self.sweep(source)?;
        while source.scan(self.copier.page_keys, &mut |entries| self.apply(entries))? {
            self.check_not_stopped()?;
            self.fetch_changes(source, false)?;
            self.read_changed(source, false)?;
        }
        self.copier.loader.progress.is_for_terminal_only = true;
        loop {
            let is_last = self.stop.is_raised();
            let is_idle = self.reported_round(source, is_last)?;
            if is_last {
                return source.scope();
            }
            if is_idle {
                sleep(IDLE_PAUSE);
            }
        }
    }

    fn check_not_stopped(&self) -> Result<(), StartError> {
        if !self.stop.is_raised() {
            return Ok(());
        }
        let hint = "-compare lists what it lacks, and the same command resumes";
        Err(not_done(StartError::new("stopped before the copy had caught up", hint)))
    }

    /// Deletes the copied keys that the source no longer has. If they are too many, it fails and changes nothing.
    fn sweep(&mut self, source: &mut dyn Source) -> Result<(), SourceError> {
        self.flush()?;
        let Copier { migration, clock, .. } = self.copier;
        let mut sweep = Sweep { migration, source, nodes: &mut self.nodes, clock };
        if self.foreign.is_none() {
            let foreign = sweep.find_foreign(&mut self.copied, self.import.adopt)?;
            self.foreign = Some(if self.import.force { Tally::default() } else { foreign });
        }
        let vanished = sweep.find_vanished(&self.copied)?;
        vanished.check(std::mem::take(&mut self.allowed_deletions))?;
        self.copied.save()?;
        for key in vanished.keys {
            self.copied.begin_deletion(&key);
            self.copier.write(key, Content::Absent);
        }
        Ok(())
    }

    /// Does a round, and says when the copy has caught up or fallen behind. A round may wait long for a server, so
    /// another thread watches the time. Returns true if nothing had changed.
    fn reported_round(&mut self, source: &mut dyn Source, is_last: bool) -> Result<bool, SourceError> {
        let (clock, current_at) = (self.clock, self.current_at);
        let warning = Once::new();
        let check_lag = || {
            if current_at.is_some_and(|at| clock.now() - at > LAG_MAX) {
                warning.call_once(|| {
                    erase_line();
                    warn(false, LAG_WARNING);
                });
            }
        };
        let will_claim = is_last || current_at.is_none();
        let round = || {
            let is_idle = self.fetch_changes(source, will_claim)?;
            let fetched_at = clock.now();
            self.read_changed(source, will_claim)?;
            self.flush()?;
            Ok::<_, SourceError>((fetched_at, is_idle))
        };
        let (fetched_at, is_idle) = tick_during([()], LAG_CHECK_INTERVAL, |()| check_lag(), round)?;
        check_lag();
        if warning.is_completed() {
            self.current_at = None;
        } else if clock.now() - fetched_at <= LAG_MAX && self.current_at.replace(fetched_at).is_none() {
            self.print_caught_up(&source.scope()?);
        }
        Ok(is_idle)
    }

    /// Returns true if the source has no new change.
    fn fetch_changes(&mut self, source: &mut dyn Source, will_claim: bool) -> Result<bool, SourceError> {
        if self.copier.clock.age() > CLOCK_AGE_MAX {
            self.copier.clock = bounded_batch::retry(&mut self.nodes, NodeClock::ask)?;
        }
        let keys = source.changes(self.copier.clock, will_claim)?;
        let is_idle = keys.is_empty();
        self.changed.extend(keys);
        Ok(is_idle)
    }

    fn read_changed(&mut self, source: &mut dyn Source, will_claim: bool) -> Result<(), SourceError> {
        let now = self.clock.now();
        self.paused_until.retain(|_, until| !will_claim && *until > now);
        let keys = self.changed.extract_if(.., |key| !self.paused_until.contains_key(key)).collect();
        source.read(keys, &mut |entries| self.apply(entries))
    }

    /// Makes the copy agree with the entries. A value that can no longer be stored must not leave its old one behind.
    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), StartError> {
        let now_ms = self.copier.clock.now_ms();
        let mut rows = Vec::new();
        for mut entry in entries {
            if let Some(cause) = self.copier.migration.obstacle(&entry, now_ms) {
                self.leave_out(&entry.key, cause)?;
                entry.content = Content::Absent;
            }
            let Ok(key) = self.copier.migration.target_key(&entry.key) else { continue };
            if entry.content != Content::Absent {
                self.copied.insert(&key);
            } else if !self.copied.begin_deletion(&key) {
                continue;
            }
            rows.push((key, entry.content));
        }
        self.copied.save()?;
        for (key, content) in rows {
            self.copier.write(key, content);
        }
        self.copier.loader.check()
    }

    fn leave_out(&mut self, key: &[u8], cause: Cause) -> Result<(), StartError> {
        if cause == Cause::TooLarge {
            self.paused_until.insert(key.to_vec(), self.clock.now() + TOO_LARGE_PAUSE);
        }
        if let Some(example) = self.copier.rejects.add_key(key, cause)? {
            self.warn(&format!("{example} is left out, because {}", cause.text()));
        }
        Ok(())
    }

    /// Waits until all rows are stored.
    fn flush(&mut self) -> Result<(), StartError> {
        self.copier.loader.flush();
        self.copier.loader.check()?;
        if self.copied.finish_deletions() {
            self.copied.save()?;
        }
        Ok(())
    }

    /// Returns the reasons why the copy may differ from the primary, apart from the keys that are left out.
    fn exceptions(&self, scope: &Scope) -> Vec<StartError> {
        let foreign = self.foreign.as_ref().map_or(Ok(()), Tally::check_no_foreign);
        [scope.check_primary(), scope.check_databases(), foreign].into_iter().filter_map(Result::err).collect()
    }

    fn print_caught_up(&mut self, scope: &Scope) {
        self.copier.loader.progress.clear_line();
        self.copier.warn_if_empty();
        let exceptions = self.exceptions(scope);
        exceptions.iter().for_each(warn_of);
        let mut claim = "caught up".to_owned();
        if scope.primary.is_some() {
            claim += " only with the replica";
        } else if !exceptions.is_empty() {
            claim += " only as far as the warning says";
        }
        if self.copier.rejects.count() > 0 {
            claim += &format!(", except for {} left out", self.copier.rejects.count());
        }
        print_to(&mut io::stderr(), &format!("{claim}; following changes\nhint: {CUTOVER_HINT}\n"));
    }

    fn warn(&mut self, text: &str) {
        self.copier.loader.progress.clear_line();
        warn(false, text);
    }
}
