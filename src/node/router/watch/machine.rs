//! Pure. The state machine of one watch: what to request from each source next, and which events to send to the client.
//!
//! 1. The watch asks every source for the current position of its change feed.
//! 2. If the client's resume token does not match these sources, the watch sends the current state, page by page.
//! 3. The watch then waits for changes, and catches up whenever it is behind.
//!
//! Each key has one source, and a source has one request in flight at a time, so each row sent for a key was read after
//! the previous one. The feed position is taken before the first page, so no write falls between the state and the
//! changes. Pages alternate with changes, because the feed could otherwise drop that position while a large state is
//! read.
//!
//! A watch subscribes to expiries, so that its sources report them as changes. If a source does not confirm the
//! subscription, the watch tracks that source's expiries itself, in [`Ends`]. If no state is sent, it reads that
//! source's keys just for this purpose.

use std::collections::VecDeque;

use super::bookmark::Bookmark;
use super::ends::Ends;
use crate::base::follow::{Follow, Followed, Keys, Position};
use crate::base::hash::KeyHash;
use crate::base::limits::{SCAN_PAGE_BYTES, WATCH_BEAT_CHANGES};
use crate::base::planted::{self, Bug};
use crate::base::rows::Rows;
use crate::base::time::Instant;
use crate::node::mesh::Failure;
use crate::node::router::streams::Stream;
use crate::store::{Page, ScanRange};

/// An event for the client.
#[derive(Debug)]
pub(crate) enum Event {
    /// The current state follows. A key that is not listed before `End` has no value.
    Begin,
    /// The state is complete.
    End(Bookmark),
    /// Rows, with the time against which their expiries are tested. That time is set when the event is taken.
    Rows(Rows, u64),
    /// The position from which the client can resume.
    Next(Bookmark),
    /// The watch has failed. No event follows.
    Failed(Failure),
}

/// The next request to one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Get the current position of the feed.
    Locate,
    /// Send nothing until the other sources have reported their positions.
    Rest,
    /// Read a page of the current state.
    Page,
    /// Read changes, without waiting.
    CatchUp,
    /// Wait for changes.
    Wait,
}

/// How far one source has been read.
pub(super) struct Cursor {
    pub source: Stream,
    pub step: Step,
    /// The ticket of the request in flight, and when it was sent.
    pub asked: Option<(u64, Instant)>,
    at: Position,
    /// The key after which the source's state continues.
    after: Option<Box<[u8]>>,
    /// If the source reports expiries, its clock in its latest reply. It may have reported any expiry up to that time.
    clock_ms: Option<u64>,
    /// The time at which the watch began. Set only while the source's keys are read just to learn their expiries.
    priming_from_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// The sources are asked for their positions. The watch then resumes from this token, or at the present for `None`.
    Locating(Option<Bookmark>),
    /// The state is being sent, and this many sources have not returned their last page.
    State(usize),
    Changes,
    Failed,
}

/// The time and the memory status with which expiries are handled.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub now_ms: u64,
    /// True if there is memory to track more expiries.
    pub has_room: bool,
}

pub(super) struct Machine {
    pub keys: Keys,
    pub cursors: Vec<Cursor>,
    pub ends: Ends,
    /// True if the sources are asked to report expiries.
    subscribes: bool,
    /// How far the feeds have advanced since the client was last sent its position.
    changes_since_beat: u64,
    phase: Phase,
    events: VecDeque<Event>,
    /// The bytes of the rows in `events`.
    pub bytes: usize,
}

impl Machine {
    pub(super) fn new(keys: Keys, after: Option<Bookmark>, subscribes: bool) -> Machine {
        Machine {
            keys,
            cursors: Vec::new(),
            ends: Ends::default(),
            subscribes,
            changes_since_beat: 0,
            phase: Phase::Locating(after),
            events: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(super) fn needs_sources(&self) -> bool {
        self.cursors.is_empty() && self.phase != Phase::Failed
    }

    pub(super) fn open(&mut self, sources: Vec<Stream>) {
        let cursor = |source| Cursor {
            source,
            step: Step::Locate,
            asked: None,
            at: Position::default(),
            after: None,
            clock_ms: None,
            priming_from_ms: None,
        };
        self.cursors = sources.into_iter().map(cursor).collect();
    }

    /// Drops the sources. If the same ones are chosen again, the watch continues without sending the state.
    pub(super) fn close(&mut self) {
        if matches!(self.phase, Phase::State(_) | Phase::Changes) {
            self.phase = Phase::Locating(Some(self.reached()));
        }
        self.cursors.clear();
    }

    /// Drops the sources and the position, so that the state is sent again.
    fn restate(&mut self) {
        self.phase = Phase::Locating(Some(Bookmark::default()));
        self.cursors.clear();
    }

    pub(super) fn fail(&mut self, failure: Failure) {
        self.phase = Phase::Failed;
        self.cursors.clear();
        self.events.push_back(Event::Failed(failure));
    }

    /// True if the client must read events before more data is requested.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= SCAN_PAGE_BYTES
    }

    pub(super) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Takes the oldest event. The expiries of its rows are tested now, because the rows may have waited for a slow
    /// client.
    pub(super) fn next_event(&mut self, now_ms: u64) -> Option<Event> {
        let mut event = self.events.pop_front()?;
        match &mut event {
            Event::Rows(rows, judged_ms) => {
                self.bytes -= rows.memory_bytes();
                *judged_ms = now_ms;
                rows.iter().for_each(|row| self.ends.pass(row, now_ms));
            }
            Event::End(next) | Event::Next(next) if !next.numbers.is_empty() => {
                next.passed_ms = next.passed_ms.max(self.ends.passed_ms);
            }
            _ => {}
        }
        Some(event)
    }

    /// True if the request of this cursor subscribes to expiries.
    fn subscribes_at(&self, at: usize) -> bool {
        let cursor = &self.cursors[at];
        cursor.clock_ms.is_some() || self.subscribes && cursor.step == Step::Locate
    }

    /// The request of a cursor at [`Step::Page`].
    pub(super) fn range(&self, at: usize) -> ScanRange {
        ScanRange {
            from: Some(self.keys.prefix.clone()),
            after: self.cursors[at].after.clone(),
            to: Some(self.keys.last()),
            slices: self.cursors[at].source.slices.clone(),
            ..ScanRange::default()
        }
    }

    /// The request of a cursor at any other step.
    pub(super) fn follow(&self, at: usize) -> Box<Follow> {
        let cursor = &self.cursors[at];
        Box::new(Follow {
            shard: cursor.source.shard,
            keys: self.keys.clone(),
            slices: cursor.source.slices.clone(),
            from: match self.subscribes_at(at) {
                true => cursor.at.subscribing(),
                false => cursor.at,
            },
            waits: cursor.step == Step::Wait,
        })
    }

    pub(super) fn on_page(&mut self, at: usize, page: Page, moment: Moment) {
        let cursor = &self.cursors[at];
        if let Some(from_ms) = cursor.priming_from_ms {
            for row in page.rows.iter() {
                self.ends.note(row, from_ms, moment.has_room);
            }
        } else {
            // The source's clock may be ahead. A value whose expiry the source has already reported must not be sent.
            let judged_ms = moment.now_ms.max(cursor.clock_ms.unwrap_or(0));
            let mut live = Rows::default();
            live.reserve(page.rows.len(), page.rows.byte_len());
            for row in page.rows.iter() {
                match row.entry.is_live(judged_ms) {
                    true => live.push(row),
                    false => self.ends.pass(row, moment.now_ms),
                }
            }
            self.show_of(at, live, moment);
        }
        let cursor = &mut self.cursors[at];
        cursor.step = if page.resume.is_some() {
            Step::CatchUp
        } else {
            Step::Wait
        };
        cursor.after = page.resume;
        match (cursor.step, &mut self.phase) {
            (Step::Wait, Phase::State(1)) => {
                self.phase = Phase::Changes;
                self.events.push_back(Event::End(self.bookmark()));
            }
            (Step::Wait, Phase::State(left)) => *left -= 1,
            (Step::Wait, _) if cursor.priming_from_ms.take().is_some() => self.beat(),
            _ => {}
        }
    }

    pub(super) fn on_changes(&mut self, at: usize, mut answer: Followed, moment: Moment) {
        let subscribes = self.subscribes_at(at);
        let cursor = &mut self.cursors[at];
        cursor.clock_ms = subscribes.then(|| answer.pop_clock()).flatten();
        if !answer.lost {
            self.changes_since_beat += answer.next.number.saturating_sub(cursor.at.number);
        }
        cursor.at = answer.next;
        cursor.step = match cursor.step {
            Step::Locate => Step::Rest,
            _ if answer.lost => return self.restate(),
            _ if cursor.after.is_some() => Step::Page,
            _ if answer.more => Step::CatchUp,
            _ => Step::Wait,
        };
        if !(planted::is(Bug::ShardUnwatched) && at == 1) {
            self.show_of(at, answer.rows, moment);
        }
        if self.phase == Phase::Changes && self.changes_since_beat >= WATCH_BEAT_CHANGES {
            self.beat();
        }
        if self.cursors.iter().all(|cursor| cursor.step == Step::Rest) {
            self.begin(moment.now_ms);
        }
    }

    /// Starts to deliver events, once all sources have reported their feed positions.
    fn begin(&mut self, now_ms: u64) {
        self.cursors
            .iter_mut()
            .for_each(|cursor| cursor.step = Step::Wait);
        if let Phase::Locating(Some(after)) = std::mem::replace(&mut self.phase, Phase::Changes) {
            if (after.sum, after.numbers.len()) != (self.reached().sum, self.cursors.len())
                || now_ms < after.passed_ms
            {
                (self.phase, self.ends) = (Phase::State(self.cursors.len()), Ends::default());
                self.cursors
                    .iter_mut()
                    .for_each(|cursor| cursor.step = Step::Page);
                return self.events.push_back(Event::Begin);
            }
            self.ends.passed_ms = self.ends.passed_ms.max(after.passed_ms);
            for (cursor, number) in self.cursors.iter_mut().zip(after.numbers) {
                cursor.at.number =
                    number + u64::from(planted::is(Bug::ResumedLate) && number < cursor.at.number);
            }
        } else {
            for cursor in self.cursors.iter_mut().filter(|it| it.clock_ms.is_none()) {
                (cursor.step, cursor.priming_from_ms) = (Step::Page, Some(now_ms));
            }
        }
        self.beat();
    }

    /// Queues the rows of a source for the client, and tracks their expiries unless the source reports them.
    fn show_of(&mut self, at: usize, rows: Rows, moment: Moment) {
        if self.cursors[at].clock_ms.is_none() {
            rows.iter()
                .for_each(|row| self.ends.note(row, moment.now_ms, moment.has_room));
        }
        self.show(rows);
    }

    fn show(&mut self, rows: Rows) {
        if !rows.is_empty() {
            self.bytes += rows.memory_bytes();
            self.events.push_back(Event::Rows(rows, 0));
        }
    }

    /// Queues an event with the current position, which also serves as a heartbeat.
    pub(super) fn beat(&mut self) {
        self.changes_since_beat = 0;
        self.events.push_back(Event::Next(self.bookmark()));
    }

    /// Reports the tracked expiries that have passed. Does nothing while the watch is behind, because the values may
    /// have been renewed.
    pub(super) fn look_at_ends(&mut self, moment: Moment) {
        let is_current = |cursor: &Cursor| {
            cursor.clock_ms.is_some() || cursor.step == Step::Wait && cursor.asked.is_some()
        };
        if self.phase != Phase::Changes || self.is_full() || !self.cursors.iter().all(is_current) {
            return;
        }
        let ended = self.ends.take_ended(moment.now_ms);
        self.show(ended);
        if self.ends.restate_ms.is_some_and(|at| at <= moment.now_ms)
            || moment.now_ms < self.ends.passed_ms
        {
            self.restate();
        }
    }

    /// The token for the client. It matches nothing while this watch tracks expiries, because a resumed watch would not
    /// know them.
    fn bookmark(&self) -> Bookmark {
        match self.ends.is_empty() {
            true => self.reached(),
            false => Bookmark::default(),
        }
    }

    /// The token for the current position, regardless of tracked expiries.
    fn reached(&self) -> Bookmark {
        let is_priming = |cursor: &Cursor| cursor.priming_from_ms.is_some();
        if self.phase != Phase::Changes || self.cursors.iter().any(is_priming) {
            return Bookmark::default();
        }
        let mut all = [&[u8::from(self.keys.exact)], &self.keys.prefix[..]].concat();
        for cursor in &self.cursors {
            all.extend(cursor.at.feed.to_le_bytes());
            all.extend(cursor.clock_ms.map(|_| 1));
            if let Some(slices) = &cursor.source.slices {
                all.extend(slices.to_bytes());
            }
        }
        Bookmark {
            sum: KeyHash::of(&all).token(),
            passed_ms: self.ends.passed_ms,
            numbers: self.cursors.iter().map(|cursor| cursor.at.number).collect(),
        }
    }
}
