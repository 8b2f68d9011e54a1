//! Stores one group of batches while the next is being read.

use std::cell::RefCell;
use std::io::{self, Read};
use std::time::Duration;

use super::batches::BatchGroup;
use super::rate::GroupPacer;
use super::rejects::Rejects;
use super::{Import, SkippedRows, send_rows};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::IMPORT_BATCHES;
use crate::base::quote::quoted;
use crate::base::time::Instant;
use crate::cli::StartError;
use crate::cli::client::failure::{explain, prepend_hint};
use crate::cli::client::ndjson::Row;
use crate::cli::client::progress::Progress;
use crate::remote::client::{Client, Error, Kind, Options};
use crate::rt::threaded::pipe::Input;
use crate::rt::threaded::threads::{self, Background};
use crate::rt::threaded::{Clock, sleep};

/// How long the first row of a group waits for more input before the group is sent.
const INPUT_WAIT_MAX: Duration = Duration::from_millis(250);

pub(super) struct Loader {
    options: Options,
    /// Empty while a group is being sent, and in a dry run.
    senders: Vec<Client>,
    /// The level that the input asks for, and that `senders` use.
    level: ConsistencyLevel,
    is_dry_run: bool,
    sending: Option<Background<Sent>>,
    next: BatchGroup,
    clock: Clock,
    /// When `next` stops waiting for more input.
    due: Instant,
    pacer: Option<GroupPacer>,
    writing: Writing,
    skipped: SkippedRows,
    pub(super) progress: Progress,
    /// Why a group was not stored. No later group is sent.
    failure: Option<StartError>,
}

/// How rows are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writing {
    /// In batches, none of which is repeated after an unknown outcome.
    Once,
    /// In batches that are repeated, because nobody else writes a follower's keys.
    UntilStored,
    IfAbsent,
}

struct Sent {
    senders: Vec<Client>,
    group: BatchGroup,
    results: Vec<Result<SkippedRows, Error>>,
}

impl Loader {
    pub(super) fn new(options: &Options, import: &Import) -> Result<Loader, StartError> {
        let writing = match (import.follow, import.condition) {
            (true, _) => Writing::UntilStored,
            (false, Some(_)) => Writing::IfAbsent,
            (false, None) => Writing::Once,
        };
        Ok(Loader {
            options: options.clone(),
            senders: if import.is_dry_run { Vec::new() } else { senders(options, writing)? },
            level: ConsistencyLevel::Default,
            is_dry_run: import.is_dry_run,
            sending: None,
            next: BatchGroup::default(),
            progress: Progress::start(options.quiet),
            clock: Clock::start(),
            due: Instant(0),
            pacer: import.rate.filter(|_| !import.is_dry_run).map(GroupPacer::new),
            writing,
            skipped: SkippedRows::default(),
            failure: None,
        })
    }

    /// Adds a row that has this length in the input. `resume_skip` is the value of `-skip` that resumes at it.
    pub(super) fn add(&mut self, row: Row, length: usize, resume_skip: Option<u64>) {
        if self.next.rows() == 0 {
            self.next.resume_skip = resume_skip;
            self.due = self.clock.now() + INPUT_WAIT_MAX;
        }
        let is_full = self.next.add(row, length);
        if is_full || self.pacer.as_ref().is_some_and(|pacer| self.next.rows() >= pacer.group_rows()) {
            self.send_next();
        }
    }

    /// Stores the following rows at `level`.
    pub(super) fn set_level(&mut self, level: ConsistencyLevel) -> Result<(), StartError> {
        if level == self.level || self.is_dry_run {
            return Ok(());
        }
        self.flush();
        self.level = level;
        let w = if let ConsistencyLevel::Exactly(replicas) = level { u8::try_from(replicas).ok() } else { None };
        let options = Options { w, consistency: level.name().map(str::to_owned), ..self.options.clone() };
        self.senders = senders(&options, self.writing)?;
        Ok(())
    }

    /// Notes that a node has answered. From then on, even a sender that has had no rows yet waits out an outage.
    pub(super) fn confirm_address(&mut self) {
        for sender in &mut self.senders {
            sender.has_reached_node = true;
        }
    }

    /// Fails if a group was not stored.
    pub(super) fn check(&self) -> Result<(), StartError> {
        self.failure.as_ref().map_or(Ok(()), |failure| {
            Err(StartError { error: failure.error.clone(), hint: failure.hint.clone(), exit: failure.exit })
        })
    }

    /// Waits until all rows are stored, or `failure` is set.
    pub(super) fn flush(&mut self) {
        self.send_next();
        self.finish_sending();
    }

    fn send_next(&mut self) {
        self.finish_sending();
        if self.failure.is_some() || self.next.rows() == 0 {
            return;
        }
        let group = std::mem::take(&mut self.next);
        if self.is_dry_run {
            return self.progress.add(group.rows() as u64, group.bytes(), &group.last_key);
        }
        debug_assert_eq!(self.senders.len(), IMPORT_BATCHES, "a group is stored before the next is sent");
        if let Some(pacer) = &mut self.pacer {
            sleep(pacer.pause_before(group.rows(), self.clock.now()));
        }
        let mut senders = std::mem::take(&mut self.senders);
        let writing = self.writing;
        self.sending = Some(Background::start(move || {
            let batches = senders.iter_mut().zip(&group.batches);
            let results = threads::each(batches, |(sender, rows)| send_rows(sender, rows, writing), || ());
            Sent { senders, group, results }
        }));
    }

    fn finish_sending(&mut self) {
        let Some(Sent { senders, group, results }) = self.sending.take().map(Background::join) else { return };
        self.senders = senders;
        for skipped in results.iter().flatten() {
            self.skipped.expired += skipped.expired;
            self.skipped.present += skipped.present;
        }
        if let Some(worst) = results.into_iter().filter_map(Result::err).max_by_key(|error| error.kind) {
            self.failure = Some(group_failure(&group, worst));
        } else {
            self.confirm_address();
            self.progress.add(group.rows() as u64, group.bytes(), &group.last_key);
        }
    }

    /// Stores the remaining rows, even if `read` says that reading has failed after them, and reports the outcome.
    pub(super) fn finish(mut self, rejects: Rejects, read: Result<(), StartError>) -> Result<(), StartError> {
        self.flush();
        self.progress.clear_line();
        let outcome = self.check().and(read);
        if outcome.is_ok() {
            self.print_summary();
        }
        rejects.print();
        outcome.and_then(|()| rejects.into_result(self.is_dry_run))
    }

    fn print_summary(&mut self) {
        let SkippedRows { expired, present } = self.skipped;
        self.progress.rows -= expired + present;
        let more = match expired + present {
            0 => String::new(),
            _ if self.writing == Writing::IfAbsent => format!("; left out: {expired} ended, {present} present"),
            _ => format!("; deleted the keys of rows that had expired: {expired}"),
        };
        self.progress.end(if self.is_dry_run { "would import" } else { "imported" }, &more);
    }
}

/// Says which rows an error has left unstored or in doubt, and how to go on.
fn group_failure(group: &BatchGroup, error: Error) -> StartError {
    if error.kind != Kind::Unknown {
        let resume = match group.resume_skip {
            Some(skip) => format!("-skip {skip} resumes after the rows that are certainly stored"),
            None => "the copy is incomplete".to_owned(),
        };
        return prepend_hint(&resume, error.into());
    }
    let first = quoted(group.first_key.as_bytes());
    let last = quoted(group.last_key.as_bytes());
    let rows = match group.rows() {
        1 => format!("the row with the key {first}"),
        count => format!("the {count} rows from the key {first} to the key {last}"),
    };
    let resume = match group.resume_skip {
        Some(skip) => format!("resume with -skip {skip}"),
        None => "run the command again".to_owned(),
    };
    let hint = format!(
        "{rows} may be stored or not, and later rows were not sent; a node may still store them, so wait until \
         kvstore status shows all nodes; then {resume}, which sends them again even if others have changed their keys"
    );
    explain(error, &hint)
}

fn senders(options: &Options, writing: Writing) -> Result<Vec<Client>, StartError> {
    let sender = |_| {
        let client = Client::from_settings(options.clone())?.for_bulk();
        // A batch that has waited for its token's rate needs a new time limit.
        Ok(if writing == Writing::UntilStored { client.without_rate_wait() } else { client })
    };
    (0..IMPORT_BATCHES).map(sender).collect()
}

/// An input that has the rows so far stored when it stalls. A pipe may stall in the middle of a row, so this cannot be
/// done between two calls of a parser.
pub(super) struct FlushingInput<'a> {
    pub(super) input: Input,
    pub(super) loader: &'a RefCell<Loader>,
}

impl Read for FlushingInput<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut loader = self.loader.borrow_mut();
        if !self.input.wait(loader.due - loader.clock.now())? {
            loader.flush();
        }
        if loader.failure.is_some() {
            return Err(io::Error::other("the import has failed"));
        }
        self.input.read(buffer)
    }
}
