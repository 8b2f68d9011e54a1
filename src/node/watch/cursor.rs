//! Pure. How far a watch has read one of its sources, and what it requests there next.

use super::resume_token::SourcePosition;
use crate::base::bugs::{self, Bug};
use crate::base::changefeed::durable::{DurablePosition, DurableRequest, DurableResponse, StateReason};
use crate::base::changefeed::{FeedPosition, FeedRequest, FeedResponse, WatchedKeys};
use crate::base::time::Instant;
use crate::node::core::sources::ScanSource;

/// The next request to one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CursorStep {
    /// Get the current position of the feed.
    Locate,
    /// Send nothing until the other sources have reported their positions.
    Idle,
    /// Read a page of the current state.
    Page,
    /// Read a page of the changes since the durable position, which the feed lacks.
    CatchUp,
    /// Read changes from the feed, without waiting.
    Backlog,
    /// Wait for changes.
    Wait,
}

/// How far one source has been read.
pub(super) struct SourceCursor {
    pub source: ScanSource,
    pub step: CursorStep,
    /// The ticket of the request in flight, and when it was sent.
    pub in_flight: Option<(u64, Instant)>,
    pub position: FeedPosition,
    /// Where a catch-up would begin, or why there can be none.
    pub durable: Result<DurablePosition, StateReason>,
    catch_up: CatchUp,
    /// The key after which the source's state continues.
    pub after: Option<Box<[u8]>>,
    /// True if the source's state is complete with the next reply.
    pub ends_state: bool,
    /// If the source reports expiries, its clock in its latest reply. It may have reported any expiry up to that time.
    pub clock_ms: Option<u64>,
    /// The time at which the watch began. Set only while the source's keys are read just to learn their expiries.
    pub priming_from_ms: Option<u64>,
    /// True if the source refuses writes, which other replicas may accept.
    pub is_full: bool,
}

/// The progress of a catch-up, and the source's positions just before it began. They become the cursor's at its end,
/// or at once if the watch needs no earlier changes.
#[derive(Default)]
struct CatchUp {
    after: Box<[u8]>,
    position: FeedPosition,
    durable: Option<DurablePosition>,
}

impl SourceCursor {
    /// `durable` is the position in the client's token, which the first request has the source check.
    pub(super) fn new(source: ScanSource, durable: Option<DurablePosition>) -> SourceCursor {
        SourceCursor {
            source,
            step: CursorStep::Locate,
            in_flight: None,
            position: FeedPosition::default(),
            durable: durable.ok_or(StateReason::NoPosition),
            catch_up: CatchUp::default(),
            after: None,
            ends_state: false,
            clock_ms: None,
            priming_from_ms: None,
            is_full: false,
        }
    }

    pub(super) fn token_position(&self) -> SourcePosition {
        let mut durable = self.durable.ok();
        if self.step == CursorStep::CatchUp && bugs::is_active(Bug::PositionOvertakesCatchUp) {
            durable = self.catch_up.durable;
        }
        SourcePosition { feed: self.position, reports_expiries: self.clock_ms.is_some(), durable }
    }

    /// The request at any step but [`CursorStep::Page`].
    pub(super) fn request(&self, keys: &WatchedKeys, subscribes: bool) -> FeedRequest {
        let catches_up = self.step == CursorStep::CatchUp;
        let from = if catches_up { FeedPosition::default() } else { self.position };
        let catch_up_after = catches_up.then(|| self.catch_up.after.clone());
        let durable = subscribes.then_some(DurableRequest { position: self.durable.ok(), catch_up_after });
        FeedRequest {
            shard: self.source.shard,
            keys: keys.clone(),
            slices: self.source.slices.clone(),
            from,
            waits: self.step == CursorStep::Wait,
            subscribes,
            durable,
        }
    }

    /// Takes the durable position as the source has returned it, and returns how far the source's clock has advanced.
    pub(super) fn renew(&mut self, position: Result<DurablePosition, StateReason>) -> u64 {
        match (std::mem::replace(&mut self.durable, position), position) {
            (Ok(before), Ok(now)) => now.clock_ms.saturating_sub(before.clock_ms),
            _ => 0,
        }
    }

    /// Moves past a reply, after [`SourceCursor::renew`]. Its rows must be sent before the next token. Fails if the
    /// feed lacks changes, and no catch-up is possible.
    pub(super) fn advance(&mut self, reply: &FeedResponse, durable: DurableResponse) -> Result<(), StateReason> {
        if self.step == CursorStep::CatchUp {
            let position = durable.position?;
            match durable.catch_up_after {
                Some(after) => self.catch_up.after = after,
                None => self.end_catch_up(position, reply.next.feed),
            }
        } else if self.step == CursorStep::Locate {
            self.catch_up = CatchUp { after: Box::default(), position: reply.next, durable: durable.next };
            self.position = reply.next;
            self.step = CursorStep::Idle;
        } else if reply.lost {
            durable.position?;
            self.catch_up = CatchUp { after: Box::default(), position: reply.next, durable: durable.next };
            self.step = CursorStep::CatchUp;
        } else {
            self.position = reply.next;
            self.durable = durable.next.map_or(durable.position, Ok);
            self.continue_with(if reply.more { CursorStep::Backlog } else { CursorStep::Wait });
        }
        Ok(())
    }

    /// `last` and `feed` are the position and the id of the feed that came with the last page.
    fn end_catch_up(&mut self, last: DurablePosition, feed: u64) {
        self.position = self.catch_up.position;
        // If the source has restarted meanwhile, it has confirmed only the old position. Another catch-up begins there.
        if let Some(reached) = self.catch_up.durable
            && reached.run == last.run
            && self.position.feed == feed
        {
            self.durable = Ok(DurablePosition { read_seq: last.read_seq, clock_ms: last.clock_ms, ..reached });
        }
        self.continue_with(CursorStep::Backlog);
    }

    /// Takes `step`, unless it is the turn of a page of the state.
    fn continue_with(&mut self, step: CursorStep) {
        self.step = if self.after.is_some() { CursorStep::Page } else { step };
    }

    /// Makes an idle cursor begin where its source is now.
    pub(super) fn start_at_present(&mut self, step: CursorStep) {
        debug_assert_eq!(self.step, CursorStep::Idle, "the position is taken before the first page");
        self.durable = self.catch_up.durable.ok_or(StateReason::NoPosition);
        self.step = step;
    }

    /// Makes an idle cursor begin at the position of a token. Fails if that is of another feed, and no catch-up is
    /// possible.
    pub(super) fn start_at(&mut self, mut position: FeedPosition) -> Result<(), StateReason> {
        if position.feed == self.position.feed {
            position.number += u64::from(bugs::is_active(Bug::ResumedLate) && position.number < self.position.number);
            self.step = CursorStep::Wait;
        } else {
            self.durable?;
            self.step = CursorStep::CatchUp;
        }
        self.position = position;
        Ok(())
    }
}
