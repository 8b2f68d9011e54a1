//! `kvstore revert`: merges a snapshot of the past with one of the present, and writes the differences in parallel.
//!
//! All that needs history is read into a plan before the first write, so a time that leaves the window cannot stop a
//! revert halfway. Keys are compared by value and expiry, so a repeated run skips what an earlier one has written.

mod change;
mod parts;
mod plan;
mod snapshot;
mod writers;

use std::process::ExitCode;
use std::time::Duration;

use self::change::{Change, Outcome, Present, Terms};
use self::parts::Parts;
use self::plan::Plan;
use self::snapshot::{Snapshot, client_at};
use self::writers::Writers;
use super::failure::prepend_hint;
use super::pages::{Range, fix_time};
use super::progress::Progress;
use super::shared_flags::{Bytes, Connection, DASH_HINT, NO_PROGRESS, TOKEN_NOTE, bytes, key, time, timeout};
use super::{NOT_FOUND, print, print_hint, warn};
use crate::base::history::read_time::{ReadTime, show_read_time};
use crate::base::quote::{escape_invisible, quoted};
use crate::cli::StartError;
use crate::cli::args::{Command, Help, SINGLE_VALUED, usage_error};
use crate::remote::client::{Client, Options};
use crate::rt::threaded::Clock;

/// The pause before the writes that a size limit has refused are tried again.
const NO_ROOM_PAUSE: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub(in crate::cli) struct Revert {
    #[arg(value_parser = key())]
    key: Option<Bytes>,
    /// the time to go back to: 2026-03-01T09:30:00Z, -15m, or a version
    #[arg(long, value_name = "time", group = SINGLE_VALUED, value_parser = time)]
    to: Option<ReadTime>,
    /// spare and list the keys that were written after this time
    #[arg(long, value_name = "time", group = SINGLE_VALUED, value_parser = time)]
    until: Option<ReadTime>,
    /// revert all keys with this prefix
    #[arg(long, value_name = "prefix", group = SINGLE_VALUED, value_parser = bytes())]
    prefix: Option<Bytes>,
    /// skip and list the parts of the prefix that have no history at that time
    #[arg(long)]
    partial: bool,
    /// list what would change, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Revert {
    const HELP: Help = Help {
        usage: &[("kvstore revert [flags] -to TIME KEY", ""), ("kvstore revert [flags] -to TIME -prefix PREFIX", "")],
        about: "Makes keys that have history what they were at TIME. It writes back changed and deleted values with \
                their expiry, and deletes newer keys. It can be repeated with the absolute times that it prints.",
        shared_flags: &[timeout("60s", "how long to wait for an answer, and to retry a request"), NO_PROGRESS],
        notes: &[
            TOKEN_NOTE,
            "Exit codes: 0 done, 1 done except for keys that were written meanwhile, 2 usage,\n\
             3 not done or only partly done, 4 also, the last writes may have been applied",
        ],
        wrong_operands: "revert needs either one KEY or -prefix",
        hint: DASH_HINT,
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let range = match (self.key.clone(), self.prefix.clone()) {
            (Some(key), None) => Range { start: key.clone(), end: key, ..Range::default() },
            (None, Some(prefix)) if prefix.is_empty() => {
                return Err(usage_error("-prefix is empty: that would be every key"));
            }
            (None, Some(prefix)) => Range { prefix, ..Range::default() },
            _ => return Err(usage_error(Self::HELP.wrong_operands)),
        };
        let to = self.to.ok_or_else(|| usage_error("revert needs -to, such as -to -15m"))?;
        let options = self.connection.options()?;
        self.connection.hint_at_wildcard(range.only_key().unwrap_or(&range.prefix));
        revert(&self, &range, to, &options)?;
        Ok(ExitCode::SUCCESS)
    }
}

struct Run<'a> {
    options: &'a Options,
    terms: Terms,
    writers: Writers,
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

fn revert(revert: &Revert, range: &Range, to: ReadTime, options: &Options) -> Result<(), StartError> {
    let (parts, to) = covered_parts(range, to, revert.partial, options)?;
    let open = |time| Snapshot::open(&parts.covered, time, options);
    let past = open(to)?;
    let until = revert.until.map(open).transpose()?.map(|snapshot| snapshot.at);
    let mut times = format!("-to {}", show_read_time(past.at));
    if let Some(until) = until {
        times += &format!(" -until {}", show_read_time(until));
        if until < past.at {
            return Err(StartError::usage(
                format!("{times}: -until is before -to"),
                "-until is when the mistake ended",
            ));
        }
    }
    let present = open(ReadTime::Now)?;
    let terms = Terms { present_at: present.at, until, is_dry_run: revert.dry_run };
    let mut progress = Progress::start(options.quiet);
    if terms.is_dry_run {
        progress.note(&format!("dry run with {times}"));
    } else {
        progress.note(&format!("reverting with {times}"));
        progress.note(&format!("to undo this, revert with -to {}", show_read_time(present.at)));
    }
    for name in &parts.skipped {
        list(&mut progress, "skip", name)?;
    }

    let mut run = Run { options, terms, writers: Writers::new(options), counts: Counts::default(), progress };
    let plan = run.compare(past, present).and_then(|plan| run.spare_later_deletions(plan, &parts.covered));
    let plan = plan.map_err(|failure| prepend_hint("nothing was written", failure))?;
    let has_changes = plan.changes > 0;
    let result = run.apply(plan);
    run.progress.note(&run.counts.summary(terms.is_dry_run));
    let repeat = format!("repeat it with {times} while history reaches back that far");
    result.map_err(|failure| prepend_hint(&repeat, failure))?;
    if run.counts.conflicts > 0 {
        let error = "the keys in conflict were written meanwhile, and have not been reverted";
        return Err(StartError { exit: NOT_FOUND, ..StartError::new(error, format!("to revert them too, {repeat}")) });
    }
    if !has_changes {
        print_hint(options.quiet, &explain_no_change(range, run.counts.unchanged > 0));
    }
    Ok(())
}

/// Returns the ranges to revert, and the time at which they have history.
fn covered_parts(
    range: &Range,
    to: ReadTime,
    is_partial: bool,
    options: &Options,
) -> Result<(Parts, ReadTime), StartError> {
    if range.only_key().is_some() {
        return Ok((Parts { covered: vec![range.clone()], skipped: Vec::new() }, to));
    }
    let mut nodes = client_at(to, options)?;
    let parts = parts::divide(&mut nodes, range, is_partial)?;
    Ok((parts, nodes.options().as_of.expect("the client reads the past")))
}

/// Says what the user may have meant. `has_keys` is true if either snapshot has any.
fn explain_no_change(range: &Range, has_keys: bool) -> String {
    let finding = match range.only_key() {
        _ if has_keys => "nothing differs from that time".to_owned(),
        Some(key) => format!(
            "the key {0} has no value, now or at that time; for all keys below it, use -prefix {0}",
            quoted(key)
        ),
        None => format!("no key begins with {}, now or at that time", quoted(&range.prefix)),
    };
    format!(
        "{finding}. -to must be before the mistake: kvstore history KEY lists the times of a key, and node.log \
         names the -to for a deleted prefix"
    )
}

impl Run<'_> {
    /// Returns the differences between the snapshots.
    fn compare(&mut self, mut past: Snapshot, mut present: Snapshot) -> Result<Plan, StartError> {
        let mut plan = Plan::new();
        while let Some(key) = past.next_key()?.into_iter().chain(present.next_key()?).min().cloned() {
            let earlier = past.take(&key);
            let current = present.take(&key);
            match Change::between(key, earlier, current.as_ref(), present.at.wall_ms()) {
                Some(change) => plan.push(change)?,
                None => self.counts.unchanged += 1,
            }
            if self.progress.is_due() {
                self.progress.step(&format!("compared {} keys", plan.changes + self.counts.unchanged));
            }
        }
        self.progress.clear_line();
        for omission in past.omissions.union(&present.omissions) {
            // The exit code does not show this, so `-q` does not hide it.
            warn(false, &format!("{omission}, so writes that did not reach a majority may be overlooked"));
        }
        Ok(plan)
    }

    /// Marks the keys that were deleted after `-until`. This takes a request for each absent key, so it follows the
    /// scans, whose earlier time leaves the window first.
    fn spare_later_deletions(&mut self, plan: Plan, ranges: &[Range]) -> Result<Plan, StartError> {
        let terms = self.terms;
        let Some(until) = terms.until else {
            return Ok(plan);
        };
        let mut marked = Plan::new();
        let mut has_absent_keys = false;
        plan.for_each_round(|changes| {
            if self.progress.is_due() {
                self.progress.step(&format!("checked {} keys for later deletions", marked.changes));
            }
            let look_up = |change: &Change, nodes: &mut Client| change.is_deleted_later(nodes, terms);
            self.writers.run(changes, look_up, |mut change, is_deleted_later| {
                if is_deleted_later {
                    change.present = Present::Spared;
                }
                has_absent_keys |= change.present == Present::Absent;
                marked.push(change)
            })
        })?;
        if has_absent_keys {
            // That history lists no later deletion proves something only if it still reaches back to `-until`.
            let mut nodes = client_at(ReadTime::Fixed(until), self.options)?;
            for range in ranges {
                fix_time(&mut nodes, range)?;
            }
        }
        Ok(marked)
    }

    /// Makes all changes. Those that a size limit refuses are repeated after the others, which may make room for them,
    /// until none has succeeded for `-timeout`.
    fn apply(&mut self, mut plan: Plan) -> Result<(), StartError> {
        let clock = Clock::start();
        let mut deadline = clock.now() + self.options.timeout;
        loop {
            let changes = plan.changes;
            let Some((refused, failure)) = self.apply_once(plan)? else {
                return Ok(());
            };
            if refused.changes < changes {
                deadline = clock.now() + self.options.timeout;
            } else if clock.now() >= deadline {
                return Err(failure);
            }
            if self.progress.is_due() {
                self.progress.step(&format!("{} keys wait for room below a size limit", refused.changes));
            }
            self.writers.sleep(NO_ROOM_PAUSE);
            plan = refused;
        }
    }

    /// Tries each change once. Returns those that a size limit has refused, if any, with the last refusal.
    fn apply_once(&mut self, plan: Plan) -> Result<Option<(Plan, StartError)>, StartError> {
        let terms = self.terms;
        let mut refused = Plan::new();
        let mut last_refusal = None;
        plan.for_each_round(|changes| {
            let apply = |change: &Change, nodes: &mut Client| change.apply(nodes, terms);
            self.writers.run(changes, apply, |change, outcome| {
                let (word, count, is_listed) = match outcome {
                    Outcome::Restore => ("restore", &mut self.counts.restored, terms.is_dry_run),
                    Outcome::Delete => ("delete", &mut self.counts.deleted, terms.is_dry_run),
                    Outcome::Spare => ("spare", &mut self.counts.spared, true),
                    Outcome::Conflict => ("conflict", &mut self.counts.conflicts, true),
                    Outcome::NoRoom(error) => {
                        last_refusal = Some(error);
                        return refused.push(change);
                    }
                };
                *count += 1;
                if is_listed { list(&mut self.progress, word, &change.key) } else { Ok(()) }
            })?;
            if refused.changes == 0 && self.progress.is_due() {
                self.progress.step(&format!("so far {}", self.counts.summary(terms.is_dry_run)));
            }
            Ok(())
        })?;
        Ok(last_refusal.map(|error| (refused, error.into())))
    }
}

/// Prints a line about keys that have not been written.
fn list(progress: &mut Progress, word: &str, keys: &str) -> Result<(), StartError> {
    progress.clear_line();
    print(format!("{word} {}\n", escape_invisible(keys)).as_bytes()).map(drop)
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
