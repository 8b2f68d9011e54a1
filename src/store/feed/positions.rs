//! Gives streams durable positions, and serves the catch-up from such a position when the feed does not reach back.
//!
//! A watched shard regularly notes which WAL group its feed has reached, in a [`Mark`]. A stream that has read the feed
//! up to a mark has the changes of all groups up to that one.

use std::collections::VecDeque;
use std::time::Duration;

use super::{CLOCK_STEP_BACK_MAX_MS, ChangeFeed, Feed, FeedPage, add_row, fill_page, scan};
use crate::base::changefeed::durable::{DurablePosition, DurableResponse, StateReason};
use crate::base::changefeed::{FeedPosition, FeedRequest, FeedResponse};
use crate::base::time::Instant;
use crate::store::repair_state::arrivals::Run;
use crate::store::{ReadError, Store};

/// The shortest time between two marks. Each costs one write of the file `REPAIR`.
const MARK_INTERVAL: Duration = Duration::from_secs(2);
/// The most marks that a feed keeps. A stream that is further behind keeps the position that it has.
const MARKS_MAX: usize = 256;
/// How far a mark's floor is below the clock, so that ordinary writes do not count as late.
const FLOOR_LAG_MS: u64 = 2000;
/// How long a new stream waits for its first position to be stored. It then begins without one.
const FIRST_POSITION_TIMEOUT: Duration = Duration::from_secs(1);
const FIRST_POSITION_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The state of the shard when its feed had reached the sequence number `number`.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    number: u64,
    taken_at: Instant,
    run: u64,
    seq: u64,
    floor_ms: u64,
    /// The feed had all expiries up to this time.
    expired_ms: u64,
}

/// The marks of a feed, oldest first.
pub(super) type Marks = VecDeque<Mark>;

impl Mark {
    fn is_within(&self, run: Run) -> bool {
        self.run == run.id && self.seq <= run.seq && self.floor_ms <= run.floor_ms
    }
}

impl Feed {
    /// True if a stream has asked for durable positions.
    pub(crate) fn has_marks(&self) -> bool {
        !self.marks.is_empty()
    }
}

impl ChangeFeed {
    /// Takes a mark if one is due, and starts to store it. A shard at rest needs no new one. This precedes each use
    /// of a position, and so also ends those of an earlier placement.
    pub(crate) fn mark_if_due(&self, store: &Store) {
        store.repair_state_mut().set_placement(store.shared.placement.get());
        // The purges of a running compaction are yet to take effect.
        if !store.scheduler.has_running_jobs() {
            store.repair_state_mut().forget_future_purges(store.rt.wall_ms() + CLOCK_STEP_BACK_MAX_MS);
        }
        let now = store.rt.now();
        let run = store.repair_state().arrivals().current_run().map(|run| run.id);
        let last = self.current().as_ref().and_then(|feed| feed.marks.back().copied());
        let last = last.filter(|mark| Some(mark.run) == run);
        if last.is_some_and(|mark| now.since(mark.taken_at) < MARK_INTERVAL) || store.has_gaps() {
            return;
        }
        store.complete_group();
        if let Some(feed) = &mut *self.current() {
            // The floor stops rising once it has passed all rows, so that nothing more has to be stored.
            let above_all_ms = store.state.borrow().max_version().wall_ms() + 1;
            let floor_ms = feed.expiries.clock_ms.saturating_sub(FLOOR_LAG_MS).min(above_all_ms);
            let number = feed.end().number;
            let Run { id: run, seq, .. } = store.repair_state_mut().add_position(floor_ms, || store.rt.entropy());
            let expired_ms = feed.expiries.reported_until_ms();
            if let Some(last) = feed.marks.back_mut()
                && (last.number, last.run, last.seq, last.floor_ms) == (number, run, seq, floor_ms)
            {
                last.expired_ms = expired_ms;
                return;
            }
            debug_assert!(
                feed.marks.back().is_none_or(|last| last.number <= number && last.seq <= seq),
                "marks ascend"
            );
            if feed.marks.len() == MARKS_MAX {
                feed.marks.pop_front();
            }
            feed.marks.push_back(Mark { number, taken_at: now, run, seq, floor_ms, expired_ms });
        }
        store.save_repair_state();
    }

    /// Answers a request for which [`Feed::page`] has returned `page`. `clock_ms` is set if it is subscribed to
    /// expiries.
    pub(crate) async fn respond(
        &self,
        store: &Store,
        request: &FeedRequest,
        page: FeedPage,
        clock_ms: Option<u64>,
    ) -> Result<FeedResponse, ReadError> {
        let mut response = fill_page(store, request, page, clock_ms).await?;
        let Some(clock_ms) = clock_ms else {
            return Ok(response);
        };
        if let Some(asked) = &request.durable {
            let mut position = asked.position.ok_or(StateReason::NoPosition);
            position = position.and_then(|position| renew(store, position, clock_ms));
            let mut catch_up_after = None;
            if let (Ok(from), Some(after)) = (&position, &asked.catch_up_after) {
                let page = self.catch_up(store, request, from, after, clock_ms, &mut response);
                catch_up_after = Box::pin(page).await?;
            } else if response.lost && !request.waits {
                self.wait_for_position(store, response.next).await;
            }
            response.durable = Some(DurableResponse {
                // While the page was read, a compaction may have purged one of its keys.
                position: position.and_then(|position| renew(store, position, clock_ms)),
                next: self.position_at(store, response.next),
                catch_up_after,
                refuses_writes: store.refuses_puts(),
            });
        }
        response.push_clock(clock_ms);
        Ok(response)
    }

    /// Adds a page of the rows that may have changed or expired since the valid position `from`. Returns the key after
    /// which the next page begins.
    async fn catch_up(
        &self,
        store: &Store,
        request: &FeedRequest,
        from: &DurablePosition,
        after: &[u8],
        clock_ms: u64,
        response: &mut FeedResponse,
    ) -> Result<Option<Box<[u8]>>, ReadError> {
        let since_ms = store.repair_state().arrivals().changed_since_ms(from).expect("the position was just checked");
        let filter = scan::ChangeFilter { since_ms, expired_ms: from.expired_ms, clock_ms };
        let found = scan::read_changed_keys(store, request, filter, after).await;
        let found = found.map_err(|error| store.on_read_error(error))?;
        // The rows are looked up, because a table that the scan has skipped may have replaced an expired value.
        for key in &found.keys {
            if !add_row(store, request, key, &mut response.rows, Some(clock_ms)).await? {
                return Ok(response.rows.last().map(|row| row.key.into()));
            }
        }
        Ok(found.resume)
    }

    /// Waits briefly for the first mark to be stored, so that even the first token of a stream outlasts a crash.
    async fn wait_for_position(&self, store: &Store, at: FeedPosition) {
        let deadline = store.rt.now() + FIRST_POSITION_TIMEOUT;
        while self.position_at(store, at).is_none() && store.repair_file.is_writing() && store.rt.now() < deadline {
            store.rt.sleep(FIRST_POSITION_POLL_INTERVAL).await;
        }
    }

    /// Returns the latest stored position of a stream that has sent all changes before `at`.
    fn position_at(&self, store: &Store, at: FeedPosition) -> Option<DurablePosition> {
        let feed = self.current();
        let feed = feed.as_ref().filter(|feed| feed.first.feed == at.feed)?;
        let stored = stored_run(store)?;
        let mark = feed.marks.iter().rfind(|mark| mark.number <= at.number && mark.is_within(stored))?;
        Some(DurablePosition {
            run: mark.run,
            read_seq: store.repair_state().seq(),
            clock_ms: feed.expiries.clock_ms,
            sent_seq: mark.seq,
            floor_ms: mark.floor_ms,
            expired_ms: if at == feed.end() { feed.expiries.reported_until_ms() } else { mark.expired_ms },
        })
    }
}

/// Returns the current run as far as it is stored.
fn stored_run(store: &Store) -> Option<Run> {
    let current = store.repair_state().arrivals().current_run()?;
    store.repair_file.stored_run().filter(|stored| stored.id == current.id)
}

/// Checks that a catch-up can begin at `position`, and adds to it that the stream reads the shard as it is now.
fn renew(store: &Store, position: DurablePosition, clock_ms: u64) -> Result<DurablePosition, StateReason> {
    let state = store.repair_state();
    state.arrivals().changed_since_ms(&position)?;
    if clock_ms + CLOCK_STEP_BACK_MAX_MS < position.clock_ms {
        return Err(StateReason::ClockSetBack);
    }
    let renewed = DurablePosition {
        read_seq: state.seq(),
        clock_ms: position.clock_ms.max(clock_ms),
        expired_ms: position.expired_ms.min(clock_ms),
        ..position
    };
    // A restart would forget a run that is not stored, so the earlier one stays for as long as it has all WAL groups.
    if stored_run(store).is_none() && state.arrivals().changed_since_ms(&renewed).is_ok() {
        return Ok(renewed);
    }
    let run = state.arrivals().current_run().ok_or(StateReason::UnknownPosition)?;
    Ok(DurablePosition { run: run.id, ..renewed })
}
