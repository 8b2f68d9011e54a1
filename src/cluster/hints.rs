//! Pure. Pace and bounds of hinted handoff to one target: when to replay, how much, and what no longer fits.
//!
//! ```text
//!  a write missed the target ─ offer ─┬─ Keep ────▶ log ──── Replay, window bytes ─▶ Acked | Failed | Empty
//!                                     └─ Overflow ▶ dirty ── Page, window bytes ───▶ PageDone | Failed
//! ```
//!
//! A hint that is kept stays pending until the target has acknowledged it; nothing else removes it. A hint that does
//! not fit leaves its slice dirty, and a slice stays dirty until a pass that began after its last mark has ended. So a
//! target that never comes back costs `bytes_max` and 512 bytes.
//!
//! A pass sends the rows of all slices that were dirty when it began. Rows are stored in the order of keys, not of
//! slices, so walking the shard for one slice takes as long as for all of them. A slice that is marked during a pass
//! waits for the next one. A pass survives failures and the target's absence: it resumes after the last row that was
//! acknowledged. That is safe because acknowledged rows are on the target's disk, and later writes to keys that the
//! pass has left behind were sent, hinted or marked. If it began anew each time, a long pass to a target that comes and
//! goes would never end. It does not survive this process: only whole slices are noted on disk.
//!
//! Rows that cannot be read are passed over, and the slices of that pass stay dirty. They are tried again after
//! [`DAMAGE_RETRY_MIN`] or more; slices that are marked meanwhile do not wait for them.
//!
//! Pace: at most one batch or page is in flight. Its size grows by a tenth with each acknowledgement and halves with
//! each failure, and a failure is followed by a pause: a fixed rate either takes hours or keeps a weak target down.
//! Hints made while the target is Up are a sign of overload. Replaying them at once would add to the overload and make
//! more of them, so they wait for a quiet second, but not for ever.
//!
//! What it does not do: hold or order hints (the log does), or decide what becomes of a hint whose target is no longer
//! a replica.

use std::time::Duration;

use crate::base::planted::{self, Bug};
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;

/// Size of the first batch or page after the target's return: a fraction of a millisecond of its disk, so that a cold
/// node is not flooded.
pub const WINDOW_BYTES_START: u32 = 64 << 10;
/// Largest batch or page: a sixteenth of the longest frame, so that no other traffic waits long behind one.
pub const WINDOW_BYTES_MAX: u32 = 1 << 20;
/// Smallest batch or page: one page of the disk. Still smaller ones would cost more in round trips than they save.
pub const WINDOW_BYTES_MIN: u32 = 4 << 10;
/// Pause after a failure. It doubles with each further failure in a row up to `PAUSE_MAX`, which stays below
/// [`REPLAY_DELAY_MAX`].
pub const PAUSE_MIN: Duration = Duration::from_secs(1);
pub const PAUSE_MAX: Duration = Duration::from_secs(8);
/// An overload counts as over after this long without a new hint.
pub const QUIET: Duration = Duration::from_secs(1);
/// Replay to a target that is Up is put off no longer than this, so no `Tick` is due later either.
pub const REPLAY_DELAY_MAX: Duration = Duration::from_secs(10);
/// A target that is away longer than this gets no more hints for slices that this node holds too: sending those whole
/// is then cheaper than replaying a history in which hot keys occur again and again.
pub const OUTAGE_MAX: Duration = Duration::from_secs(3 * 3600);
/// Pause between a pass that met unreadable rows and the next one for the same slices, which sends everything again. It
/// begins short, because a read may fail once, and doubles each time, because damage stays.
const DAMAGE_RETRY_MIN: Duration = Duration::from_secs(10);
/// The longest such pause.
pub const DAMAGE_RETRY_MAX: Duration = Duration::from_secs(3600);

const _: () = assert!(PAUSE_MAX.as_secs() < REPLAY_DELAY_MAX.as_secs());

/// Handoff of one shard to one target. Only the core that owns it calls it, and answers each [`Step::Replay`] and
/// [`Step::Page`] with exactly one event.
#[derive(Debug)]
pub struct Handoff {
    bytes_max: u64,
    /// Bytes in the log that the target has not acknowledged.
    pending: u64,
    /// Whether the log has said that it holds nothing more. Not the same as `pending == 0`: the log's own word is
    /// trusted over our sum of what it was given.
    drained: bool,
    dirty: Slices,
    /// The dirty slices that will be clean once the pass under way has ended; `None`: no pass is under way.
    pass: Option<Box<Slices>>,
    /// Whether the pass under way has left out rows that cannot be read.
    incomplete: bool,
    /// The slices of passes that ended so, and when they are tried again.
    unread: Option<(Box<Slices>, Instant)>,
    /// The pause after the next pass that ends so.
    retry: Duration,
    up: bool,
    /// Since when the target has been Down.
    gone_since: Option<Instant>,
    flight: Option<Flight>,
    window: u32,
    /// Length of the next pause.
    pause: Duration,
    paused_until: Instant,
    /// When hints were added since the target came up, while any of them is in the log.
    fresh: Option<Fresh>,
}

/// What is on its way to the target.
#[derive(Debug)]
enum Flight {
    /// The hints added while the batch was in flight: an `Empty` in answer to it says nothing about them.
    Batch {
        added: Option<Fresh>,
        added_bytes: u64,
    },
    /// Rows of the pass.
    Page,
}

#[derive(Clone, Copy, Debug)]
struct Fresh {
    first: Instant,
    last: Instant,
}

/// What becomes of a hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Append it to the log.
    Keep,
    /// Do not append it: its slice is marked dirty instead, and the marks must reach the disk.
    Overflow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The target takes requests (again).
    Up,
    Down,
    /// The target has acknowledged the batch, or it was too old to be sent. It took this many bytes of log.
    Acked {
        bytes: u64,
    },
    /// The batch or page was not acknowledged; part of it may have been applied.
    Failed,
    /// The log had nothing for the batch.
    Empty,
    /// The target has acknowledged the page, or the page was `empty`. `last`: the pass has ended, and the target has
    /// everything that this shard held in the slices of the pass when it began.
    PageDone {
        empty: bool,
        last: bool,
    },
    /// The rows of the page cannot be read, and the pass goes on after them. `last`: it has ended.
    Unreadable {
        last: bool,
    },
    /// Time has passed.
    Tick,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing to do before the next event; `until`: when to send a `Tick`.
    Idle { until: Option<Instant> },
    /// Send hints from the front of the log: as many as fit, but at least one.
    Replay { bytes_max: u32 },
    /// Send the next rows of the slices in [`Handoff::pass`], after the last ones that were acknowledged in this pass:
    /// as many as fit, but at least one.
    Page { bytes_max: u32 },
}

impl Handoff {
    /// Nothing pending, target not Up. `bytes_max`: this shard's share of the space for this target.
    #[must_use]
    pub fn new(bytes_max: u64) -> Handoff {
        Handoff {
            bytes_max,
            pending: 0,
            drained: true,
            dirty: Slices::NONE,
            pass: None,
            incomplete: false,
            unread: None,
            retry: DAMAGE_RETRY_MIN,
            up: false,
            gone_since: None,
            flight: None,
            window: WINDOW_BYTES_START,
            pause: PAUSE_MIN,
            paused_until: Instant(0),
            fresh: None,
        }
    }

    /// Takes over what an earlier process left on disk.
    pub fn restore(&mut self, bytes_pending: u64, dirty: &Slices) {
        self.pending = bytes_pending;
        self.drained = bytes_pending == 0;
        self.dirty.union(dirty);
    }

    /// Decides about a write that the target has missed and that takes `bytes` in the log. `held`: this node is a
    /// replica of the slice too. If it is not, a pass would find nothing to send, so the hint is kept as long as there
    /// is room. After `Keep` for a target that is Up, send `Tick` to learn when it will be replayed.
    pub fn offer(&mut self, now: Instant, slice: Slice, bytes: u64, held: bool) -> Verdict {
        let gone = !self.up && now - *self.gone_since.get_or_insert(now) > OUTAGE_MAX;
        if (gone && held) || self.pending.saturating_add(bytes) > self.bytes_max {
            self.mark(slice);
            return Verdict::Overflow;
        }
        self.pending += bytes;
        self.drained = false;
        if self.up {
            touch(&mut self.fresh, now);
        }
        if let Some(Flight::Batch { added, added_bytes }) = &mut self.flight {
            touch(added, now);
            *added_bytes += bytes;
        }
        Verdict::Keep
    }

    /// Marks a slice as dirty: the log lacks a hint of it, which did not fit, was torn, or was refused by the disk.
    pub fn mark(&mut self, slice: Slice) {
        self.dirty.insert(slice);
        if let Some(pass) = &mut self.pass
            && !planted::is(Bug::MarkOverlooked)
        {
            // The pass may have left its key behind already.
            pass.remove(slice);
        }
        if let Some((unread, _)) = &mut self.unread {
            unread.remove(slice);
        }
    }

    /// Forgets the marks of all slices but these, which alone the target and this node still share.
    pub fn confine(&mut self, shared: &Slices) {
        self.dirty.intersect(shared);
    }

    /// Notes that the log is lost. If it held any hints, the target may lack something in all of these slices.
    pub fn lose_log(&mut self, slices: &Slices) {
        if !self.drained {
            self.pending = 0;
            slices.iter().for_each(|slice| self.mark(slice));
        }
    }

    /// The slices of the pass under way, without those that were marked again since it began.
    #[must_use]
    pub fn pass(&self) -> Option<&Slices> {
        self.pass.as_deref()
    }

    /// Slices in which the target lacks something that the log does not hold.
    #[must_use]
    pub fn marked(&self) -> &Slices {
        &self.dirty
    }

    /// Bytes in the log that the target has not acknowledged.
    #[must_use]
    pub fn pending(&self) -> u64 {
        self.pending
    }

    /// Takes in an event and returns what to do next. An answer is ignored if nothing is in flight.
    pub fn on(&mut self, now: Instant, event: Event) -> Step {
        match (event, &self.flight) {
            (Event::Up, _) if !self.up => self.returned(now),
            (Event::Down, _) => {
                self.up = false;
                self.gone_since.get_or_insert(now);
            }
            (Event::Acked { bytes }, Some(Flight::Batch { .. })) => {
                self.flight = None;
                self.pending = self.pending.saturating_sub(bytes);
                self.grow();
            }
            (Event::Empty, Some(Flight::Batch { added, added_bytes })) => {
                self.drained = added.is_none();
                self.pending = *added_bytes;
                // If the target was Down when they were added, they wait a second for nothing; not worth a flag.
                self.fresh = *added;
                self.flight = None;
            }
            (Event::PageDone { empty, last }, Some(Flight::Page)) => {
                self.flight = None;
                if !empty {
                    self.grow();
                }
                if last {
                    self.end_pass(now);
                }
            }
            (Event::Unreadable { last }, Some(Flight::Page)) => {
                self.flight = None;
                self.incomplete = true;
                if last {
                    self.end_pass(now);
                }
            }
            (Event::Failed, Some(_)) => {
                self.flight = None;
                self.window = (self.window / 2).max(WINDOW_BYTES_MIN);
                self.paused_until = now + self.pause;
                self.pause = (2 * self.pause).min(PAUSE_MAX);
            }
            _ => {}
        }
        self.step(now)
    }

    /// The target keeps up, so it is sent more at a time.
    fn grow(&mut self) {
        self.window = (self.window + self.window / 10).min(WINDOW_BYTES_MAX);
        self.pause = PAUSE_MIN;
    }

    /// Forgets the failures and the overload from before the target was away.
    fn returned(&mut self, now: Instant) {
        self.up = true;
        self.gone_since = None;
        self.window = WINDOW_BYTES_START;
        self.pause = PAUSE_MIN;
        self.paused_until = now;
        self.fresh = None;
    }

    /// Begins a pass unless one is under way. False: all dirty slices wait for another try.
    fn begin_pass(&mut self, now: Instant) -> bool {
        if self.pass.is_none() {
            let mut slices = Box::new(self.dirty.clone());
            match &self.unread {
                Some((unread, until)) if now < *until => slices.subtract(unread),
                _ => self.unread = None,
            }
            self.pass = (!slices.is_empty()).then_some(slices);
        }
        self.pass.is_some()
    }

    fn end_pass(&mut self, now: Instant) {
        let Some(mut pass) = self.pass.take() else {
            return;
        };
        if std::mem::take(&mut self.incomplete) {
            if let Some((unread, _)) = &self.unread {
                pass.union(unread);
            }
            self.unread = Some((pass, now + self.retry));
            self.retry = (self.retry * 2).min(DAMAGE_RETRY_MAX);
        } else {
            self.retry = DAMAGE_RETRY_MIN;
            self.dirty.subtract(&pass);
        }
    }

    /// Replays the log first, even between two pages: it holds the newest writes, and a pass may take hours.
    fn step(&mut self, now: Instant) -> Step {
        let nothing = self.drained && self.dirty.is_empty();
        if !self.up || self.flight.is_some() || nothing {
            return Step::Idle { until: None };
        }
        let due = self.paused_until.max(self.quiet_from());
        if due > now {
            return Step::Idle { until: Some(due) };
        }
        let bytes_max = self.window;
        if self.drained {
            if !self.begin_pass(now) {
                let until = self.unread.as_ref().map(|(_, until)| *until);
                return Step::Idle { until };
            }
            if planted::is(Bug::MarkClearedEarly)
                && let Some(pass) = &self.pass
            {
                self.dirty.subtract(pass);
            }
            self.flight = Some(Flight::Page);
            Step::Page { bytes_max }
        } else {
            let (added, added_bytes) = (None, 0);
            self.flight = Some(Flight::Batch { added, added_bytes });
            Step::Replay { bytes_max }
        }
    }

    /// When hints made in an overload may be replayed.
    fn quiet_from(&self) -> Instant {
        self.fresh.map_or(Instant(0), |fresh| {
            (fresh.last + QUIET).min(fresh.first + REPLAY_DELAY_MAX)
        })
    }
}

fn touch(fresh: &mut Option<Fresh>, now: Instant) {
    fresh
        .get_or_insert(Fresh {
            first: now,
            last: now,
        })
        .last = now;
}

#[cfg(test)]
mod tests;
