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
//! subscription, the watch tracks that source's expiries itself, in [`ExpiryQueue`]. If no state is sent, it reads that
//! source's keys just for this purpose.

use std::collections::VecDeque;

use super::expiry_queue::ExpiryQueue;
use super::resume_token::ResumeToken;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::changefeed::{FeedPosition, FeedRequest, FeedResponse, WatchedKeys};
use crate::base::hash::KeyHash;
use crate::base::limits::{SCAN_PAGE_BYTES, WATCH_HEARTBEAT_CHANGES};
use crate::base::rows::Rows;
use crate::base::scan::{Page, ScanRange};
use crate::base::time::Instant;
use crate::node::shared::mesh::Failure;
use crate::node::sources::ScanSource;

/// An event for the client.
#[derive(Debug)]
pub(crate) enum WatchEvent {
    /// The current state follows. A key that is not listed before `End` has no value.
    Begin,
    /// The state is complete.
    End(ResumeToken),
    /// Rows, with the time against which their expiries are tested. That time is set when the event is taken.
    Rows(Rows, u64),
    /// The position from which the client can resume.
    Next(ResumeToken),
    /// The watch has failed. No event follows.
    Failed(Failure),
}

/// The next request to one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CursorStep {
    /// Get the current position of the feed.
    Locate,
    /// Send nothing until the other sources have reported their positions.
    Idle,
    /// Read a page of the current state.
    Page,
    /// Read changes, without waiting.
    CatchUp,
    /// Wait for changes.
    Wait,
}

/// How far one source has been read.
pub(super) struct SourceCursor {
    pub source: ScanSource,
    pub step: CursorStep,
    /// The ticket of the request in flight, and when it was sent.
    pub in_flight: Option<(u64, Instant)>,
    position: FeedPosition,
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
    Locating(Option<ResumeToken>),
    /// The state is being sent, and this many sources have not returned their last page.
    State(usize),
    Changes,
    Failed,
}

/// The time and the memory status with which expiries are handled.
#[derive(Clone, Copy)]
pub(super) struct ExpiryContext {
    pub now_ms: u64,
    /// True if there is memory to track more expiries.
    pub has_memory: bool,
}

pub(super) struct WatchState {
    pub keys: WatchedKeys,
    pub cursors: Vec<SourceCursor>,
    pub expiries: ExpiryQueue,
    /// True if the sources are asked to report expiries.
    subscribes: bool,
    /// How far the feeds have advanced since the client was last sent its position.
    changes_since_heartbeat: u64,
    phase: Phase,
    events: VecDeque<WatchEvent>,
    /// The bytes of the rows in `events`.
    pub bytes: usize,
}

impl WatchState {
    pub(super) fn new(keys: WatchedKeys, after: Option<ResumeToken>, subscribes: bool) -> WatchState {
        WatchState {
            keys,
            cursors: Vec::new(),
            expiries: ExpiryQueue::default(),
            subscribes,
            changes_since_heartbeat: 0,
            phase: Phase::Locating(after),
            events: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(super) fn needs_sources(&self) -> bool {
        self.cursors.is_empty() && self.phase != Phase::Failed
    }

    pub(super) fn open(&mut self, sources: Vec<ScanSource>) {
        let cursor = |source| SourceCursor {
            source,
            step: CursorStep::Locate,
            in_flight: None,
            position: FeedPosition::default(),
            after: None,
            clock_ms: None,
            priming_from_ms: None,
        };
        self.cursors = sources.into_iter().map(cursor).collect();
    }

    /// Drops the sources. If the same ones are chosen again, the watch continues without sending the state.
    pub(super) fn close(&mut self) {
        if matches!(self.phase, Phase::State(_) | Phase::Changes) {
            self.phase = Phase::Locating(Some(self.current_position()));
        }
        self.cursors.clear();
    }

    /// Drops the sources and the position, so that the state is sent again.
    fn resend_state(&mut self) {
        self.phase = Phase::Locating(Some(ResumeToken::default()));
        self.cursors.clear();
    }

    pub(super) fn fail(&mut self, failure: Failure) {
        self.phase = Phase::Failed;
        self.cursors.clear();
        self.events.push_back(WatchEvent::Failed(failure));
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
    pub(super) fn next_event(&mut self, now_ms: u64) -> Option<WatchEvent> {
        let mut event = self.events.pop_front()?;
        match &mut event {
            WatchEvent::Rows(rows, as_of_ms) => {
                self.bytes -= rows.memory_bytes();
                *as_of_ms = now_ms;
                rows.iter().for_each(|row| self.expiries.record_if_expired(row, now_ms));
            }
            WatchEvent::End(next) | WatchEvent::Next(next) if !next.numbers.is_empty() => {
                next.passed_ms = next.passed_ms.max(self.expiries.passed_ms);
            }
            _ => {}
        }
        Some(event)
    }

    /// True if the request of this cursor subscribes to expiries.
    fn subscribes_at(&self, at: usize) -> bool {
        let cursor = &self.cursors[at];
        cursor.clock_ms.is_some() || self.subscribes && cursor.step == CursorStep::Locate
    }

    /// The request of a cursor at [`CursorStep::Page`].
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
    pub(super) fn changes_request(&self, at: usize) -> Box<FeedRequest> {
        let cursor = &self.cursors[at];
        Box::new(FeedRequest {
            shard: cursor.source.shard,
            keys: self.keys.clone(),
            slices: cursor.source.slices.clone(),
            from: if self.subscribes_at(at) { cursor.position.subscribing() } else { cursor.position },
            waits: cursor.step == CursorStep::Wait,
        })
    }

    pub(super) fn on_page(&mut self, at: usize, page: Page, context: ExpiryContext) {
        let cursor = &self.cursors[at];
        if let Some(from_ms) = cursor.priming_from_ms {
            for row in page.rows.iter() {
                self.expiries.track(row, from_ms, context.has_memory);
            }
        } else {
            // The source's clock may be ahead. A value whose expiry the source has already reported must not be sent.
            let as_of_ms = context.now_ms.max(cursor.clock_ms.unwrap_or(0));
            let mut live = Rows::default();
            live.reserve(page.rows.len(), page.rows.byte_len());
            for row in page.rows.iter() {
                if row.entry.is_live(as_of_ms) {
                    live.push(row)
                } else {
                    self.expiries.record_if_expired(row, context.now_ms)
                }
            }
            self.emit_from_source(at, live, context);
        }
        let cursor = &mut self.cursors[at];
        cursor.step = if page.resume.is_some() { CursorStep::CatchUp } else { CursorStep::Wait };
        cursor.after = page.resume;
        match (cursor.step, &mut self.phase) {
            (CursorStep::Wait, Phase::State(1)) => {
                self.phase = Phase::Changes;
                self.events.push_back(WatchEvent::End(self.resume_token()));
            }
            (CursorStep::Wait, Phase::State(left)) => *left -= 1,
            (CursorStep::Wait, _) if cursor.priming_from_ms.take().is_some() => self.heartbeat(),
            _ => {}
        }
    }

    pub(super) fn on_changes(&mut self, at: usize, mut reply: FeedResponse, context: ExpiryContext) {
        let subscribes = self.subscribes_at(at);
        let cursor = &mut self.cursors[at];
        cursor.clock_ms = subscribes.then(|| reply.pop_clock()).flatten();
        if !reply.lost {
            self.changes_since_heartbeat += reply.next.number.saturating_sub(cursor.position.number);
        }
        cursor.position = reply.next;
        cursor.step = match cursor.step {
            CursorStep::Locate => CursorStep::Idle,
            _ if reply.lost => return self.resend_state(),
            _ if cursor.after.is_some() => CursorStep::Page,
            _ if reply.more => CursorStep::CatchUp,
            _ => CursorStep::Wait,
        };
        if !(bugs::is_active(Bug::ShardUnwatched) && at == 1) {
            self.emit_from_source(at, reply.rows, context);
        }
        if self.phase == Phase::Changes && self.changes_since_heartbeat >= WATCH_HEARTBEAT_CHANGES {
            self.heartbeat();
        }
        if self.cursors.iter().all(|cursor| cursor.step == CursorStep::Idle) {
            self.begin(context.now_ms);
        }
    }

    /// Starts to deliver events, once all sources have reported their feed positions.
    fn begin(&mut self, now_ms: u64) {
        self.cursors.iter_mut().for_each(|cursor| cursor.step = CursorStep::Wait);
        if let Phase::Locating(Some(after)) = std::mem::replace(&mut self.phase, Phase::Changes) {
            if (after.fingerprint, after.numbers.len()) != (self.current_position().fingerprint, self.cursors.len())
                || now_ms < after.passed_ms
            {
                self.phase = Phase::State(self.cursors.len());
                self.expiries = ExpiryQueue::default();
                self.cursors.iter_mut().for_each(|cursor| cursor.step = CursorStep::Page);
                return self.events.push_back(WatchEvent::Begin);
            }
            self.expiries.passed_ms = self.expiries.passed_ms.max(after.passed_ms);
            for (cursor, number) in self.cursors.iter_mut().zip(after.numbers) {
                cursor.position.number =
                    number + u64::from(bugs::is_active(Bug::ResumedLate) && number < cursor.position.number);
            }
        } else {
            for cursor in self.cursors.iter_mut().filter(|cursor| cursor.clock_ms.is_none()) {
                cursor.step = CursorStep::Page;
                cursor.priming_from_ms = Some(now_ms);
            }
        }
        self.heartbeat();
    }

    /// Queues the rows of a source for the client, and tracks their expiries unless the source reports them.
    fn emit_from_source(&mut self, at: usize, rows: Rows, context: ExpiryContext) {
        if self.cursors[at].clock_ms.is_none() {
            rows.iter().for_each(|row| self.expiries.track(row, context.now_ms, context.has_memory));
        }
        self.emit(rows);
    }

    fn emit(&mut self, rows: Rows) {
        if !rows.is_empty() {
            self.bytes += rows.memory_bytes();
            self.events.push_back(WatchEvent::Rows(rows, 0));
        }
    }

    /// Queues an event with the current position, which also serves as a heartbeat.
    pub(super) fn heartbeat(&mut self) {
        self.changes_since_heartbeat = 0;
        self.events.push_back(WatchEvent::Next(self.resume_token()));
    }

    /// Reports the tracked expiries that have passed. Does nothing while the watch is behind, because the values may
    /// have been renewed.
    pub(super) fn poll_expiries(&mut self, context: ExpiryContext) {
        let is_current = |cursor: &SourceCursor| {
            cursor.clock_ms.is_some() || cursor.step == CursorStep::Wait && cursor.in_flight.is_some()
        };
        if self.phase != Phase::Changes || self.is_full() || !self.cursors.iter().all(is_current) {
            return;
        }
        let expired = self.expiries.take_expired(context.now_ms);
        self.emit(expired);
        if self.expiries.resend_state_ms.is_some_and(|at| at <= context.now_ms)
            || context.now_ms < self.expiries.passed_ms
        {
            self.resend_state();
        }
    }

    /// The token for the client. It matches nothing while this watch tracks expiries, because a resumed watch would not
    /// know them.
    fn resume_token(&self) -> ResumeToken {
        if self.expiries.is_empty() { self.current_position() } else { ResumeToken::default() }
    }

    /// The token for the current position, regardless of tracked expiries.
    fn current_position(&self) -> ResumeToken {
        let is_priming = |cursor: &SourceCursor| cursor.priming_from_ms.is_some();
        if self.phase != Phase::Changes || self.cursors.iter().any(is_priming) {
            return ResumeToken::default();
        }
        let mut all = [&[u8::from(self.keys.exact)], &self.keys.prefix[..]].concat();
        for cursor in &self.cursors {
            all.extend(cursor.position.feed.to_le_bytes());
            all.extend(cursor.clock_ms.map(|_| 1));
            if let Some(slices) = &cursor.source.slices {
                all.extend(slices.to_bytes());
            }
        }
        ResumeToken {
            fingerprint: KeyHash::of(&all).fingerprint(),
            passed_ms: self.expiries.passed_ms,
            numbers: self.cursors.iter().map(|cursor| cursor.position.number).collect(),
        }
    }
}
