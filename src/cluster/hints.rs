//! Pure. The pacing and the limits of hinted handoff to one target: when to replay hints, how many at a time, and what
//! happens to hints that do not fit.
//!
//! ```text
//!  a write missed the target ─ offer ─┬─ Keep ────▶ log ──── Replay, window bytes ─▶ Acked | Failed | Empty
//!                                     └─ Overflow ▶ dirty ── Page, window bytes ───▶ PageDone | Failed
//! ```
//!
//! A stored hint stays pending until the target has acknowledged it, and nothing else removes it. A hint that does not
//! fit marks its slice as dirty instead. A slice stays dirty until a pass that began after it was last marked has
//! ended. A target that never returns therefore costs at most `bytes_max`, plus 512 bytes for the dirty flags.
//!
//! A pass sends the rows of all slices that were dirty when it began. Rows are stored in key order, not by slice, so
//! scanning the shard for one slice takes as long as for all. A slice that is marked during a pass waits for the next
//! pass.
//!
//! A pass survives failures and outages of the target, and resumes after the last acknowledged row. That is safe
//! because acknowledged rows are on the target's disk, and later writes to keys that the pass has already covered were
//! sent, stored as hints or marked as dirty. If a pass began again each time, a long pass to a flapping target would
//! never end. A pass does not survive a restart of this process, because only the dirty flags are persisted.
//!
//! Unreadable rows are skipped, and the slices of that pass stay dirty. They are retried after at least
//! `DAMAGE_RETRY_MIN`. Slices that are marked in the meantime do not wait for that retry.
//!
//! At most one batch or page is in flight. Its size grows by a tenth with each acknowledgement and halves with each
//! failure, and a failure is followed by a backoff. A fixed rate would either take hours or keep a weak target down.
//!
//! Hints that are created while the target is Up indicate overload. Replaying them at once would add to the overload
//! and create more hints, so they wait until no hint has been added for a second, or at most for [`REPLAY_DELAY_MAX`].
//!
//! The hints themselves are stored and ordered by the hint log. This module also does not decide what happens to a hint
//! whose target is no longer a replica.

use std::time::Duration;

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;

/// The size of the first batch or page after the target returns. It takes the target's disk a fraction of a
/// millisecond, so that a cold node is not flooded.
pub(crate) const WINDOW_BYTES_START: u32 = 64 << 10;
/// The maximum size of a batch or page: a sixteenth of the longest frame, so that other traffic does not wait long
/// behind it.
pub(crate) const WINDOW_BYTES_MAX: u32 = 1 << 20;
/// The minimum size of a batch or page: one disk page. Smaller ones would cost more in round trips than they save.
pub(crate) const WINDOW_BYTES_MIN: u32 = 4 << 10;
/// The backoff after a first failure. It doubles with each consecutive failure, up to `PAUSE_MAX`.
pub(crate) const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest backoff after a failure. It is shorter than [`REPLAY_DELAY_MAX`].
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(8);
/// An overload is considered over after this long without a new hint.
pub(crate) const QUIET: Duration = Duration::from_secs(1);
/// The longest delay of a replay to a target that is Up, however many hints keep being added.
pub(crate) const REPLAY_DELAY_MAX: Duration = Duration::from_secs(10);
/// After an outage of this length, no more hints are stored for slices that this node replicates too. Sending those
/// slices in full is then cheaper than replaying a history in which hot keys occur repeatedly.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(3 * 3600);
/// The initial delay before the slices of a pass that met unreadable rows are sent again in full. It starts short,
/// because a read error may be transient, and grows each time, because corruption is permanent.
const DAMAGE_RETRY_MIN: Duration = Duration::from_secs(10);
/// The longest delay before the slices of a pass that met unreadable rows are sent again.
pub(crate) const DAMAGE_RETRY_MAX: Duration = Duration::from_secs(3600);

const _: () = assert!(PAUSE_MAX.as_secs() < REPLAY_DELAY_MAX.as_secs());

/// The state of hinted handoff from one shard to one target. Only the core that owns the shard calls it, and must
/// answer each [`Step::Replay`] and [`Step::Page`] with exactly one event.
#[derive(Debug)]
pub(crate) struct Handoff {
    bytes_max: u64,
    /// The bytes in the hint log that the target has not acknowledged.
    pending: u64,
    /// True if the hint log has reported that it holds no more hints. This is not the same as `pending == 0`: the log
    /// is trusted over the byte count kept here.
    drained: bool,
    dirty: Slices,
    /// The dirty slices that become clean when the current pass ends, or `None` if no pass is running.
    pass: Option<Box<Slices>>,
    /// True if the current pass has skipped unreadable rows.
    incomplete: bool,
    /// The slices of the passes that skipped unreadable rows, and the time at which they are retried.
    unreadable: Option<(Box<Slices>, Instant)>,
    /// The retry delay for the next pass that skips unreadable rows.
    retry_delay: Duration,
    up: bool,
    /// The time since which the target has been Down.
    down_since: Option<Instant>,
    in_flight: Option<InFlight>,
    /// The size of the next batch or page, in bytes.
    window: u32,
    /// The backoff after the next failure.
    backoff: Duration,
    backoff_until: Instant,
    /// When hints were first and last added since the target became Up, as long as any of them is in the log.
    recent_hints: Option<AddTimes>,
}

/// The request that is in flight to the target.
#[derive(Debug)]
enum InFlight {
    /// A batch of hints. The fields describe the hints added since it was started, which an `Empty` reply does not
    /// cover.
    Batch { added: Option<AddTimes>, added_bytes: u64 },
    /// A page of rows of the current pass.
    Page,
}

/// The times at which the first and the last of a series of hints were added.
#[derive(Clone, Copy, Debug)]
struct AddTimes {
    first: Instant,
    last: Instant,
}

/// The decision on whether a hint is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HintDecision {
    /// Append the hint to the log.
    Keep,
    /// Do not append the hint. Its slice has been marked as dirty instead, and the caller must persist the dirty flags.
    Overflow,
}

/// An input of the handoff state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The target accepts requests.
    Up,
    Down,
    /// The target has acknowledged the batch, or the batch was too old to be sent. It occupied `bytes` in the log.
    Acked {
        bytes: u64,
    },
    /// The batch or page was not acknowledged; part of it may have been applied.
    Failed,
    /// The log had no hints for the batch.
    Empty,
    /// The target has acknowledged the page, or the page was `empty`. If `last` is set, the pass has ended, and the
    /// target has every row that this shard held in the slices of the pass when the pass began.
    PageDone {
        empty: bool,
        last: bool,
    },
    /// The rows of the page are unreadable, and the pass continues after them. If `last` is set, the pass has ended.
    Unreadable {
        last: bool,
    },
    /// Time has passed.
    Tick,
}

/// What the driver must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Do nothing until the next event. `until` says when to send a `Tick`.
    Idle { until: Option<Instant> },
    /// Send hints from the front of the log: as many as fit, but at least one.
    Replay { bytes_max: u32 },
    /// Send the next rows of the slices in [`Handoff::pass`], following the last rows acknowledged in this pass: as
    /// many as fit, but at least one.
    Page { bytes_max: u32 },
}

impl Handoff {
    /// Returns the initial state, in which nothing is pending and the target is not Up. `bytes_max` is this shard's
    /// share of the hint space for the target.
    #[must_use]
    pub(crate) fn new(bytes_max: u64) -> Handoff {
        Handoff {
            bytes_max,
            pending: 0,
            drained: true,
            dirty: Slices::NONE,
            pass: None,
            incomplete: false,
            unreadable: None,
            retry_delay: DAMAGE_RETRY_MIN,
            up: false,
            down_since: None,
            in_flight: None,
            window: WINDOW_BYTES_START,
            backoff: PAUSE_MIN,
            backoff_until: Instant(0),
            recent_hints: None,
        }
    }

    /// Restores the state that an earlier process has persisted.
    pub(crate) fn restore(&mut self, bytes_pending: u64, dirty: &Slices) {
        self.pending = bytes_pending;
        self.drained = bytes_pending == 0;
        self.dirty.union(dirty);
    }

    /// Decides whether to store a hint that takes `bytes` in the log.
    ///
    /// `is_local_replica` says that this node replicates the slice too. If it does not, a pass would find nothing to
    /// send, so the hint is stored as long as it fits. After `Keep` for a target that is Up, the caller sends `Tick` to
    /// learn when the hint will be replayed.
    pub(crate) fn offer(&mut self, now: Instant, slice: Slice, bytes: u64, is_local_replica: bool) -> HintDecision {
        let is_long_outage = !self.up && now - *self.down_since.get_or_insert(now) > OUTAGE_MAX;
        if (is_long_outage && is_local_replica) || !self.has_room(bytes) {
            self.mark_dirty(slice);
            return HintDecision::Overflow;
        }
        self.pending += bytes;
        self.drained = false;
        if self.up {
            record_add(&mut self.recent_hints, now);
        }
        if let Some(InFlight::Batch { added, added_bytes }) = &mut self.in_flight {
            record_add(added, now);
            *added_bytes += bytes;
        }
        HintDecision::Keep
    }

    /// True if a hint of this size fits into the log.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        self.pending.saturating_add(bytes) <= self.bytes_max
    }

    /// Marks a slice as dirty, because the log lacks one of its hints: the hint did not fit, was torn, or could not be
    /// written.
    pub(crate) fn mark_dirty(&mut self, slice: Slice) {
        self.dirty.insert(slice);
        if let Some(pass) = &mut self.pass
            && !bugs::is_active(Bug::DirtySliceOverlooked)
        {
            // The pass may already have gone past the key of the missing hint.
            pass.remove(slice);
        }
        if let Some((unreadable, _)) = &mut self.unreadable {
            unreadable.remove(slice);
        }
    }

    /// Clears the dirty flags of all slices except `shared`, the slices that this node and the target both still
    /// replicate.
    pub(crate) fn retain_dirty(&mut self, shared: &Slices) {
        self.dirty.intersect(shared);
    }

    /// Records that the hint log is lost. If it held any hints, the target may lack rows in any of `slices`, so all of
    /// them become dirty.
    pub(crate) fn on_log_lost(&mut self, slices: &Slices) {
        if !self.drained {
            self.pending = 0;
            slices.iter().for_each(|slice| self.mark_dirty(slice));
        }
    }

    /// Returns the slices of the current pass, except those that were marked as dirty again since it began.
    #[must_use]
    pub(crate) fn pass(&self) -> Option<&Slices> {
        self.pass.as_deref()
    }

    /// Returns the dirty slices: those in which the target may lack rows that the hint log does not hold.
    #[must_use]
    pub(crate) fn dirty_slices(&self) -> &Slices {
        &self.dirty
    }

    /// Returns the bytes in the hint log that the target has not acknowledged.
    #[must_use]
    pub(crate) fn pending(&self) -> u64 {
        self.pending
    }

    /// Handles an event, and returns what to do next. A reply is ignored if nothing is in flight.
    pub(crate) fn on(&mut self, now: Instant, event: Event) -> Step {
        match (event, &self.in_flight) {
            (Event::Up, _) if !self.up => self.on_target_up(now),
            (Event::Down, _) => {
                self.up = false;
                self.down_since.get_or_insert(now);
            }
            (Event::Acked { bytes }, Some(InFlight::Batch { .. })) => {
                self.in_flight = None;
                self.pending = self.pending.saturating_sub(bytes);
                self.grow();
            }
            (Event::Empty, Some(InFlight::Batch { added, added_bytes })) => {
                self.drained = added.is_none();
                self.pending = *added_bytes;
                // Hints that were added while the target was Down wait a second needlessly. That is not worth an extra
                // flag.
                self.recent_hints = *added;
                self.in_flight = None;
            }
            (Event::PageDone { empty, last }, Some(InFlight::Page)) => {
                self.in_flight = None;
                if !empty {
                    self.grow();
                }
                if last {
                    self.end_pass(now);
                }
            }
            (Event::Unreadable { last }, Some(InFlight::Page)) => {
                self.in_flight = None;
                self.incomplete = true;
                if last {
                    self.end_pass(now);
                }
            }
            (Event::Failed, Some(_)) => {
                self.in_flight = None;
                self.window = (self.window / 2).max(WINDOW_BYTES_MIN);
                self.backoff_until = now + self.backoff;
                self.backoff = (2 * self.backoff).min(PAUSE_MAX);
            }
            _ => {}
        }
        self.step(now)
    }

    /// Increases the batch size and resets the backoff, because the target keeps up.
    fn grow(&mut self) {
        self.window = (self.window + self.window / 10).min(WINDOW_BYTES_MAX);
        self.backoff = PAUSE_MIN;
    }

    /// Handles the target's return, and forgets the failures and the overload from before the outage.
    fn on_target_up(&mut self, now: Instant) {
        self.up = true;
        self.down_since = None;
        self.window = WINDOW_BYTES_START;
        self.backoff = PAUSE_MIN;
        self.backoff_until = now;
        self.recent_hints = None;
    }

    /// Begins a pass unless one is running. Returns false if all dirty slices are waiting for a retry.
    fn begin_pass(&mut self, now: Instant) -> bool {
        if self.pass.is_none() {
            let mut slices = Box::new(self.dirty.clone());
            match &self.unreadable {
                Some((unreadable, until)) if now < *until => slices.subtract(unreadable),
                _ => self.unreadable = None,
            }
            self.pass = (!slices.is_empty()).then_some(slices);
        }
        self.pass.is_some()
    }

    fn end_pass(&mut self, now: Instant) {
        let Some(pass) = self.pass.take() else {
            return;
        };
        if std::mem::take(&mut self.incomplete) {
            if let Some((unreadable, until)) = &mut self.unreadable {
                // This pass was not a retry, so the delay does not grow. Otherwise a few seconds of read errors, with a
                // pass for each newly marked slice, would postpone the retry by up to an hour.
                unreadable.union(&pass);
                *until = (*until).max(now + DAMAGE_RETRY_MIN);
                return;
            }
            self.unreadable = Some((pass, now + self.retry_delay));
            // A new replica serves no reads until this pass succeeds. If the delay kept doubling, that could take as
            // long again as the errors have lasted.
            self.retry_delay = (self.retry_delay * 5 / 4).clamp(2 * DAMAGE_RETRY_MIN, DAMAGE_RETRY_MAX);
        } else {
            self.retry_delay = DAMAGE_RETRY_MIN;
            self.dirty.subtract(&pass);
        }
    }

    /// Chooses the next step. Hints go first, even between two pages, because they are the newest writes and a pass may
    /// take hours.
    fn step(&mut self, now: Instant) -> Step {
        let nothing = self.drained && self.dirty.is_empty();
        if !self.up || self.in_flight.is_some() || nothing {
            return Step::Idle { until: None };
        }
        let due = self.backoff_until.max(self.quiet_from());
        if due > now {
            return Step::Idle { until: Some(due) };
        }
        let bytes_max = self.window;
        if self.drained {
            if !self.begin_pass(now) {
                let until = self.unreadable.as_ref().map(|(_, until)| *until);
                return Step::Idle { until };
            }
            if bugs::is_active(Bug::DirtySliceClearedEarly)
                && let Some(pass) = &self.pass
            {
                self.dirty.subtract(pass);
            }
            self.in_flight = Some(InFlight::Page);
            Step::Page { bytes_max }
        } else {
            let added = None;
            let added_bytes = 0;
            self.in_flight = Some(InFlight::Batch { added, added_bytes });
            Step::Replay { bytes_max }
        }
    }

    /// Returns the time from which hints that were created during an overload may be replayed.
    fn quiet_from(&self) -> Instant {
        self.recent_hints
            .map_or(Instant(0), |recent_hints| (recent_hints.last + QUIET).min(recent_hints.first + REPLAY_DELAY_MAX))
    }
}

/// Records that a hint was added at `now`.
fn record_add(recent_hints: &mut Option<AddTimes>, now: Instant) {
    recent_hints.get_or_insert(AddTimes { first: now, last: now }).last = now;
}

#[cfg(test)]
mod tests;
