//! Pure. The state machine of one watch: what to request from each source next, and which events to send to the client.
//!
//! 1. The watch asks every source for the current position of its change feed.
//! 2. If the client's resume token does not match these sources, the watch sends the current state, page by page.
//! 3. The watch then waits for changes, and reads a backlog without waiting. If a feed does not reach back far enough,
//!    the watch catches up from that source's durable position.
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

use super::cursor::{CursorStep, SourceCursor};
use super::expiry_queue::ExpiryQueue;
use super::resume_token::{Positions, ResumeToken, SourceIds, WatchStart};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::changefeed::durable::StateReason;
use crate::base::changefeed::{FeedPosition, FeedRequest, FeedResponse, WatchedKeys};
use crate::base::hash::KeyHash;
use crate::base::limits::{CLOCK_SKEW_MAX, FEED_WAIT, SCAN_PAGE_BYTES};
use crate::base::rows::Rows;
use crate::base::scan::{Page, ScanRange};
use crate::node::core::sources::ScanSource;
use crate::node::shared::failure::Failure;

/// A source's clock has jumped if it advances by more than this between two replies.
const CLOCK_JUMP_MS: u64 = FEED_WAIT.as_millis() as u64 + 1000;

/// An event for the client.
#[derive(Debug)]
pub(crate) enum WatchEvent {
    /// The current state follows. A key that is not listed before `End` has no value.
    Begin(StateReason),
    /// The state is complete.
    End(ResumeToken),
    /// Rows, with the time against which their expiries are tested. That time is set when the event is taken.
    Rows(Rows, u64),
    /// The position from which the client can resume.
    Next(ResumeToken),
    /// Like `Next`, while the watch waits for the member with this name.
    Waiting(ResumeToken, String),
    /// The watch has failed. No event follows.
    Failed(Failure),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// The sources are asked for their positions.
    Locating(WatchStart),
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
    source_ids: SourceIds,
    /// The name of the member for which the watch waits.
    waiting_for: Option<String>,
    pub expiries: ExpiryQueue,
    /// True if the sources are asked to report expiries.
    subscribes: bool,
    changes_per_token: u64,
    /// How far the feeds have advanced since the client was last sent its position.
    changes_since_heartbeat: u64,
    /// True if rows, or a source's first durable position, have come since then.
    is_token_outdated: bool,
    phase: Phase,
    events: VecDeque<WatchEvent>,
    /// The bytes of the rows in `events`.
    pub bytes: usize,
}

impl WatchState {
    pub(super) fn new(keys: WatchedKeys, start: WatchStart, subscribes: bool, changes_per_token: u64) -> WatchState {
        WatchState {
            keys,
            cursors: Vec::new(),
            source_ids: SourceIds::default(),
            waiting_for: None,
            expiries: ExpiryQueue::default(),
            subscribes,
            changes_per_token,
            changes_since_heartbeat: 0,
            is_token_outdated: false,
            phase: Phase::Locating(start),
            events: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(super) fn needs_sources(&self) -> bool {
        self.cursors.is_empty() && self.phase != Phase::Failed
    }

    /// The sources of the token from which the watch is about to resume.
    pub(super) fn named_sources(&self) -> Option<&SourceIds> {
        match &self.phase {
            Phase::Locating(WatchStart::After(ResumeToken { positions: Positions::Full(ids, _), .. })) => Some(ids),
            _ => None,
        }
    }

    pub(super) fn open(&mut self, ids: SourceIds, sources: Vec<ScanSource>) {
        debug_assert!(self.cursors.is_empty() && matches!(self.phase, Phase::Locating(_)), "no source is being read");
        self.source_ids = ids;
        let positions = match &self.phase {
            Phase::Locating(WatchStart::After(ResumeToken { positions: Positions::Full(_, full), .. })) => &full[..],
            _ => &[],
        };
        let mut durable = positions.iter().map(|position| position.durable);
        self.cursors = sources.into_iter().map(|source| SourceCursor::new(source, durable.next().flatten())).collect();
    }

    /// Drops the sources. If the same ones are chosen again, the watch continues without sending the state.
    pub(super) fn close(&mut self) {
        if matches!(self.phase, Phase::State(_) | Phase::Changes) {
            let start = self.current_position().map_or(WatchStart::State(StateReason::NoPosition), WatchStart::After);
            self.phase = Phase::Locating(start);
        }
        self.cursors.clear();
    }

    /// Tells the client that the watch waits for `member`, now and with each heartbeat.
    pub(super) fn wait_for(&mut self, member: &str) {
        if self.waiting_for.as_deref() != Some(member) {
            self.waiting_for = Some(member.to_owned());
            self.heartbeat();
        }
    }

    /// Tells the client that changes may be missing because `member` is full or down, or that this has ended.
    pub(super) fn report_incomplete(&mut self, member: Option<String>) {
        if self.phase == Phase::Changes && self.waiting_for != member {
            self.waiting_for = member;
            self.heartbeat();
        }
    }

    /// Drops the sources and the position, so that the state is sent again, from the nearest replicas.
    fn resend_state(&mut self, reason: StateReason) {
        self.phase = Phase::Locating(WatchStart::State(reason));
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
            WatchEvent::End(next) | WatchEvent::Next(next) | WatchEvent::Waiting(next, _) => {
                next.passed_ms = next.passed_ms.max(self.expiries.passed_ms);
            }
            _ => {}
        }
        debug_assert!(self.has_events() || self.bytes == 0, "only queued rows are counted");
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
        Box::new(self.cursors[at].request(&self.keys, self.subscribes_at(at)))
    }

    pub(super) fn on_page(&mut self, at: usize, page: Page, context: ExpiryContext) {
        let cursor = &self.cursors[at];
        debug_assert_eq!(cursor.step, CursorStep::Page, "a reply belongs to the latest request");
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
        cursor.after = page.resume;
        // The last page may have rows of WAL groups that the durable position does not cover until the next reply.
        cursor.ends_state = cursor.after.is_none() && cursor.durable.is_ok();
        if cursor.after.is_some() || cursor.ends_state {
            cursor.step = CursorStep::Backlog;
        } else {
            cursor.step = CursorStep::Wait;
            self.on_state_read(at);
        }
    }

    fn on_state_read(&mut self, at: usize) {
        match &mut self.phase {
            Phase::State(1) => {
                self.phase = Phase::Changes;
                self.is_token_outdated = false;
                self.events.push_back(WatchEvent::End(self.resume_token()));
            }
            Phase::State(left) => *left -= 1,
            _ => {
                self.cursors[at].priming_from_ms = None;
                self.heartbeat();
            }
        }
    }

    pub(super) fn on_changes(&mut self, at: usize, mut reply: FeedResponse, context: ExpiryContext) {
        let durable = reply.durable.take().unwrap_or_default();
        let subscribes = self.subscribes_at(at);
        let cursor = &mut self.cursors[at];
        cursor.clock_ms = subscribes.then(|| reply.pop_clock()).flatten();
        let had_position = durable.position.is_ok();
        let clock_step_ms = cursor.renew(durable.position);
        // The client must have a token with the new time before it gets what has expired by that time. Otherwise it
        // could resume after the clock is corrected, and lack values.
        if clock_step_ms > CLOCK_JUMP_MS && self.phase == Phase::Changes {
            self.heartbeat();
        }
        let cursor = &mut self.cursors[at];
        self.changes_since_heartbeat +=
            if reply.lost { reply.rows.len() as u64 } else { reply.next.number.saturating_sub(cursor.position.number) };
        if let Err(reason) = cursor.advance(&reply, durable) {
            return self.resend_state(reason);
        }
        self.is_token_outdated |= !had_position && cursor.durable.is_ok();
        if !(bugs::is_active(Bug::ShardUnwatched) && at == 1) {
            self.emit_from_source(at, reply.rows, context);
        }
        if std::mem::take(&mut self.cursors[at].ends_state) {
            self.on_state_read(at);
        }
        if self.phase == Phase::Changes && self.changes_since_heartbeat >= self.changes_per_token {
            self.heartbeat();
        }
        if self.cursors.iter().all(|cursor| cursor.step == CursorStep::Idle) {
            self.begin(context.now_ms);
        }
    }

    /// Starts to deliver events, once all sources have reported their feed positions.
    fn begin(&mut self, now_ms: u64) {
        self.waiting_for = None;
        let Phase::Locating(start) = std::mem::replace(&mut self.phase, Phase::Changes) else {
            unreachable!("cursors are idle only while the sources are located");
        };
        match start {
            WatchStart::State(reason) => {
                self.phase = Phase::State(self.cursors.len());
                self.expiries = ExpiryQueue::default();
                for cursor in &mut self.cursors {
                    cursor.start_at_present(CursorStep::Page);
                }
                self.events.push_back(WatchEvent::Begin(reason));
            }
            WatchStart::After(token) => match self.resume(&token, now_ms) {
                Ok(()) => self.heartbeat(),
                Err(reason) => self.resend_state(reason),
            },
            WatchStart::Present => {
                for cursor in &mut self.cursors {
                    let primes = cursor.clock_ms.is_none();
                    cursor.priming_from_ms = primes.then_some(now_ms);
                    cursor.start_at_present(if primes { CursorStep::Page } else { CursorStep::Wait });
                }
                self.heartbeat();
            }
        }
    }

    /// Moves the idle cursors back to `token`. Fails if changes may be missing.
    fn resume(&mut self, token: &ResumeToken, now_ms: u64) -> Result<(), StateReason> {
        match &token.positions {
            Positions::Full(ids, _) if ids.keys != self.source_ids.keys => return Err(StateReason::BadToken),
            Positions::Full(..) if bugs::is_active(Bug::TokenUsedWithOtherReplica) => {}
            Positions::Full(ids, _) if ids.fingerprint != self.source_ids.fingerprint => {
                return Err(StateReason::OtherReplica);
            }
            Positions::Short(_) if token.feeds_fingerprint != self.feeds_fingerprint() => {
                return Err(StateReason::NoPosition);
            }
            _ => {}
        }
        if token.positions.count() != self.cursors.len() {
            return Err(StateReason::UnknownPosition);
        }
        if self.is_set_back(now_ms, token.passed_ms) {
            return Err(StateReason::ClockSetBack);
        }
        self.expiries.passed_ms = self.expiries.passed_ms.max(token.passed_ms);
        match &token.positions {
            Positions::Short(numbers) => {
                for (cursor, &number) in self.cursors.iter_mut().zip(numbers) {
                    cursor.start_at(FeedPosition { number, ..cursor.position })?;
                }
            }
            Positions::Full(_, positions) => {
                for (cursor, position) in self.cursors.iter_mut().zip(positions) {
                    if position.reports_expiries != cursor.clock_ms.is_some() {
                        return Err(StateReason::UntrackedExpiry);
                    }
                    cursor.start_at(position.feed)?;
                }
            }
        }
        Ok(())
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
            self.is_token_outdated = true;
            self.bytes += rows.memory_bytes();
            self.events.push_back(WatchEvent::Rows(rows, 0));
        }
    }

    /// Queues an event with the current position, which also serves as a heartbeat.
    pub(super) fn heartbeat(&mut self) {
        self.changes_since_heartbeat = 0;
        self.is_token_outdated = false;
        let token = self.resume_token();
        self.events.push_back(match &self.waiting_for {
            Some(member) => WatchEvent::Waiting(token, member.clone()),
            None => WatchEvent::Next(token),
        });
    }

    /// True if the client should get a token soon, without waiting for the heartbeat.
    pub(super) fn needs_token(&self) -> bool {
        self.is_token_outdated && self.phase == Phase::Changes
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
        if self.expiries.resend_state_ms.is_some_and(|at| at <= context.now_ms) {
            self.resend_state(StateReason::UntrackedExpiry);
        } else if self.is_set_back(context.now_ms, self.expiries.passed_ms) {
            self.resend_state(StateReason::ClockSetBack);
        }
    }

    /// True if values that the client knows to have expired by `passed_ms` are visible again. That time may be another
    /// node's, so the usual skew is allowed if the sources will report those expiries anyway.
    fn is_set_back(&self, now_ms: u64, passed_ms: u64) -> bool {
        let are_reported = self.cursors.iter().all(|cursor| cursor.clock_ms.is_some());
        let skew_ms = if are_reported { 2 * CLOCK_SKEW_MAX.as_millis() as u64 } else { 0 };
        now_ms + skew_ms < passed_ms
    }

    /// The token for the client. It matches nothing while this watch tracks expiries, because a resumed watch would not
    /// know them.
    fn resume_token(&self) -> ResumeToken {
        self.current_position().filter(|_| self.expiries.is_empty()).unwrap_or_default()
    }

    /// The token for the current position, regardless of tracked expiries.
    fn current_position(&self) -> Option<ResumeToken> {
        let is_priming = |cursor: &SourceCursor| cursor.priming_from_ms.is_some();
        match &self.phase {
            Phase::Locating(WatchStart::After(token)) => Some(token.clone()),
            Phase::Changes if !self.cursors.iter().any(is_priming) => Some(ResumeToken {
                feeds_fingerprint: self.feeds_fingerprint(),
                passed_ms: self.expiries.passed_ms,
                positions: Positions::Full(
                    self.source_ids.clone(),
                    self.cursors.iter().map(SourceCursor::token_position).collect(),
                ),
            }),
            _ => None,
        }
    }

    fn feeds_fingerprint(&self) -> u64 {
        let mut all = [&[u8::from(self.keys.exact)], &self.keys.prefix[..]].concat();
        for cursor in &self.cursors {
            all.extend(cursor.position.feed.to_le_bytes());
            all.extend(cursor.clock_ms.map(|_| 1));
            if let Some(slices) = &cursor.source.slices {
                all.extend(slices.to_bytes());
            }
        }
        KeyHash::of(&all).fingerprint()
    }
}
