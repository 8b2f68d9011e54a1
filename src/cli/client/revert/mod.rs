//! `kvstore revert`: merges a snapshot of the past with one of the present, and writes the differences in parallel.
//!
//! Keys are compared by value and expiry, so a repeated run skips what an earlier one has written.

mod change;
mod snapshot;

use self::change::{Change, Outcome};
use self::snapshot::{Snapshot, client_at};
use super::failure::prepend_hint;
use super::pages::Range;
use super::progress::Progress;
use super::{NOT_FOUND, print};
use crate::base::history::read_time::{ReadTime, show_read_time};
use crate::base::limits::{REVERT_CONNECTIONS, REVERT_ROUND_BYTES, REVERT_ROUND_KEYS};
use crate::base::quote::escape_invisible;
use crate::base::version::Version;
use crate::cli::StartError;
use crate::remote::client::{Client, Options};
use crate::rt::threaded::threads;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Revert {
    pub(super) range: Range,
    pub(super) to: ReadTime,
    pub(super) until: Option<ReadTime>,
    pub(super) is_dry_run: bool,
}

struct Run<'a> {
    options: &'a Options,
    past: Snapshot,
    present: Snapshot,
    until: Option<Version>,
    is_dry_run: bool,
    writers: Vec<Client>,
    counts: Counts,
    progress: Progress,
}

#[derive(Default)]
struct Counts {
    restored: u64,
    deleted: u64,
    unchanged: u64,
    spared: u64,
    conflicts: u64,
}

pub(super) fn revert(revert: &Revert, options: &Options) -> Result<(), StartError> {
    let open = |time| Snapshot::open(&revert.range, time, options);
    let past = open(revert.to)?;
    let until = revert.until.map(open).transpose()?.map(|snapshot| snapshot.at);
    let mut times = format!("-to {}", show_read_time(past.at));
    times.extend(until.map(|until| format!(" -until {}", show_read_time(until))));
    if until.is_some_and(|until| until < past.at) {
        return Err(StartError::usage(format!("{times}: -until is before -to"), "-until is when the mistake ended"));
    }
    let present = open(ReadTime::Now)?;
    let is_dry_run = revert.is_dry_run;
    let mut progress = Progress::start(options.quiet);
    if is_dry_run {
        progress.note(&format!("dry run with {times}"));
    } else {
        progress.note(&format!("reverting with {times}"));
        progress.note(&format!("to undo this, revert with -to {}", show_read_time(present.at)));
    }

    let counts = Counts::default();
    let mut run = Run { options, past, present, until, is_dry_run, writers: Vec::new(), counts, progress };
    let result = run.revert_all();
    run.progress.note(&run.counts.summary(is_dry_run));
    result.map_err(|failure| prepend_hint(&format!("repeat it with {times}"), failure))?;
    if run.counts.conflicts > 0 {
        let error = "the keys in conflict were written meanwhile, and have not been reverted";
        let hint = format!("to revert them too, repeat it with {times}");
        return Err(StartError { exit: NOT_FOUND, ..StartError::new(error, hint) });
    }
    Ok(())
}

impl Run<'_> {
    fn revert_all(&mut self) -> Result<(), StartError> {
        while self.next_key()?.is_some() {
            let changes = self.next_changes()?;
            self.apply(&changes)?;
            if self.progress.is_due() {
                self.progress.step(&format!("so far {}", self.counts.summary(self.is_dry_run)));
            }
        }
        Ok(())
    }

    fn next_key(&mut self) -> Result<Option<String>, StartError> {
        Ok(self.past.next_key()?.into_iter().chain(self.present.next_key()?).min().cloned())
    }

    /// Compares the keys of one round.
    fn next_changes(&mut self) -> Result<Vec<Change>, StartError> {
        let mut changes = Vec::new();
        let mut bytes = 0;
        for _ in 0..REVERT_ROUND_KEYS {
            let Some(key) = self.next_key()?.filter(|_| bytes < REVERT_ROUND_BYTES) else {
                break;
            };
            let past = self.past.take(&key);
            let present = self.present.take(&key);
            if let Some(change) = Change::between(key, past, present.as_ref(), self.present.at.wall_ms()) {
                bytes += change.wanted.as_ref().map_or(0, |value| value.bytes.len());
                changes.push(change);
            } else {
                self.counts.unchanged += 1;
            }
        }
        Ok(changes)
    }

    /// Gives each writer a share of the changes. A writer stops at its first failure.
    fn apply(&mut self, changes: &[Change]) -> Result<(), StartError> {
        let shares = changes.chunks(changes.len().div_ceil(REVERT_CONNECTIONS).max(1));
        while self.writers.len() < shares.len() {
            self.writers.push(client_at(ReadTime::Fixed(self.present.at), self.options)?);
        }
        let apply_share = |(nodes, share): (&mut Client, &[Change])| {
            let mut outcomes = Vec::new();
            for change in share {
                match change.apply(nodes, self.until, self.is_dry_run) {
                    Ok(outcome) => outcomes.push(outcome),
                    Err(failure) => return (outcomes, Some(failure)),
                }
            }
            (outcomes, None)
        };
        let results = threads::each(self.writers.iter_mut().zip(shares.clone()), apply_share, || ());
        let mut failures = Vec::new();
        for (share, (outcomes, failure)) in shares.zip(results) {
            share.iter().zip(outcomes).try_for_each(|(change, outcome)| self.report(&change.key, outcome))?;
            failures.extend(failure);
        }
        failures.into_iter().max_by_key(|failure| failure.kind).map_or(Ok(()), |worst| Err(worst.into()))
    }

    /// Counts an outcome, and lists the key unless it has been written.
    fn report(&mut self, key: &str, outcome: Outcome) -> Result<(), StartError> {
        let (word, count) = match outcome {
            Outcome::Restore => ("restore", &mut self.counts.restored),
            Outcome::Delete => ("delete", &mut self.counts.deleted),
            Outcome::Spare => ("spare", &mut self.counts.spared),
            Outcome::Conflict => ("conflict", &mut self.counts.conflicts),
        };
        *count += 1;
        if self.is_dry_run || matches!(outcome, Outcome::Spare | Outcome::Conflict) {
            self.progress.clear_line();
            print(format!("{word} {}\n", escape_invisible(key)).as_bytes())?;
        }
        Ok(())
    }
}

impl Counts {
    fn summary(&self, is_dry_run: bool) -> String {
        let Counts { restored, deleted, unchanged, spared, conflicts } = self;
        let written = if is_dry_run {
            format!("{restored} to restore, {deleted} to delete")
        } else {
            format!("{restored} restored, {deleted} deleted")
        };
        format!("{written}, {unchanged} unchanged, {spared} spared, {conflicts} in conflict")
    }
}
