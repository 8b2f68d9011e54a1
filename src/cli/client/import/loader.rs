//! Stores one group of batches while the next is being read.

use std::cell::RefCell;
use std::io::{self, Read};
use std::time::Duration;

use super::batches::BatchGroup;
use super::rate::GroupPacer;
use super::{Import, SkippedRows, send_rows};
use crate::base::limits::IMPORT_BATCHES;
use crate::base::time::Instant;
use crate::cli::StartError;
use crate::cli::client::failure::prepend_hint;
use crate::cli::client::ndjson::Row;
use crate::cli::client::progress::Progress;
use crate::remote::client::{Client, Error, Options};
use crate::rt::threaded::pipe::Input;
use crate::rt::threaded::threads::{self, Background};
use crate::rt::threaded::{Clock, sleep};

/// How long the first row of a group waits for more input before the group is sent.
const INPUT_WAIT_MAX: Duration = Duration::from_millis(250);

pub(super) struct Loader {
    /// Empty while a group is being sent.
    senders: Vec<Client>,
    sending: Option<Background<Sent>>,
    next: BatchGroup,
    clock: Clock,
    /// When `next` stops waiting for more input.
    due: Instant,
    pacer: Option<GroupPacer>,
    if_absent: bool,
    skipped: SkippedRows,
    pub(super) progress: Progress,
    /// Why a group was not stored. No later group is sent.
    pub(super) failure: Option<StartError>,
}

struct Sent {
    senders: Vec<Client>,
    group: BatchGroup,
    results: Vec<Result<SkippedRows, Error>>,
}

impl Loader {
    pub(super) fn new(options: &Options, import: &Import) -> Result<Loader, StartError> {
        Ok(Loader {
            senders: (0..IMPORT_BATCHES)
                .map(|_| Ok(Client::from_settings(options.clone())?.for_bulk()))
                .collect::<Result<_, StartError>>()?,
            sending: None,
            next: BatchGroup::default(),
            progress: Progress::start(options.quiet),
            clock: Clock::start(),
            due: Instant(0),
            pacer: import.rate.map(GroupPacer::new),
            if_absent: import.if_absent,
            skipped: SkippedRows::default(),
            failure: None,
        })
    }

    /// Adds a row that has this length in the input. `resume_skip` is the value of `-skip` that resumes at it.
    pub(super) fn add(&mut self, row: Row, length: usize, resume_skip: u64) {
        if self.next.rows() == 0 {
            self.next.resume_skip = resume_skip;
            self.due = self.clock.now() + INPUT_WAIT_MAX;
        }
        let is_full = self.next.add(row, length);
        if is_full || self.pacer.as_ref().is_some_and(|pacer| self.next.rows() >= pacer.group_rows()) {
            self.send_next();
        }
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
        debug_assert_eq!(self.senders.len(), IMPORT_BATCHES, "a group is stored before the next is sent");
        let group = std::mem::take(&mut self.next);
        if let Some(pacer) = &mut self.pacer {
            sleep(pacer.pause_before(group.rows(), self.clock.now()));
        }
        let mut senders = std::mem::take(&mut self.senders);
        let if_absent = self.if_absent;
        self.sending = Some(Background::start(move || {
            let batches = senders.iter_mut().zip(&group.batches);
            let results = threads::each(batches, |(sender, rows)| send_rows(sender, rows, if_absent), || ());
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
            let resume = format!("-skip {} resumes after the rows that are certainly stored", group.resume_skip);
            self.failure = Some(prepend_hint(&resume, worst.into()));
        } else {
            self.progress.add(group.rows() as u64, group.bytes(), &group.last_key);
        }
    }

    /// True if a node may still begin a request that was given up. Call it after [`Loader::flush`].
    pub(super) fn has_open_attempt(&self) -> bool {
        self.senders.iter().any(|sender| sender.has_open_attempt)
    }

    pub(super) fn print_summary(mut self) {
        let SkippedRows { expired, present } = self.skipped;
        self.progress.rows -= expired + present;
        let more = match expired + present {
            0 => String::new(),
            _ if self.if_absent => format!("; left out: {expired} ended, {present} present"),
            _ => format!("; deleted the keys of rows that had expired: {expired}"),
        };
        self.progress.end("imported", &more);
    }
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
