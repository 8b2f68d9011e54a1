//! Pure. Decides whether the way in which requests have ended shows an overload, so that a limit must begin.

use std::time::Duration;

use super::{PATIENT_FACTOR, Rules};
use crate::base::time::Instant;

/// A limit begins only after this many clients have given up, each within [`GAP_MAX`] of the one before. That may take
/// seconds, because many cores can share the clients of one popular key.
pub(super) const GIVEN_UP_MIN: u32 = 16;
const GAP_MAX: Duration = Duration::from_secs(2);
/// There is no limit if this many requests are answered for each that is given up.
const ANSWERED_PER_GIVEN_UP: u32 = 4;
/// This ratio applies instead if quick reads are answered beside a long queue, because answers from memory can
/// outnumber the reads that wait for a disk. With still more answers, a limit would put more at risk than it saves.
const QUICK_READS_PER_GIVEN_UP: u32 = 32;
/// A queue is long if the requests that were given up had at least this position on average.
const LONG_QUEUE_POSITION: u64 = 16;
/// Requests that time out between the members begin a limit only if there are this many for each that is answered.
const TIMED_OUT_PER_ANSWERED: u32 = 4;
/// There is no limit if one patient client is answered for this many that give up.
const GIVEN_UP_PER_PATIENT: u32 = 4;

/// How the requests have ended since some time.
#[derive(Clone, Copy, Default)]
pub(super) struct Evidence {
    /// The requests that were given up, by their clients or by the node.
    given_up: u32,
    /// Those that the node has given up, because other members did not answer in time.
    timed_out: u32,
    /// True if a request timed out although a much later one had been answered. That points to one slow member and not
    /// to a queue, so a limit would only refuse the requests that do not need that member.
    was_overtaken: bool,
    last_given_up_at: Instant,
    /// The sums of the waits and of the positions of those that were given up.
    waited: Duration,
    positions: u64,
    answered: u32,
    /// The sum of the waits of those that were answered.
    answered_waited: Duration,
    /// The answered requests whose clients were patient.
    patient: u32,
}

impl Evidence {
    pub(super) fn add_given_up(&mut self, now: Instant, position: u32, waited: Duration) {
        self.given_up += 1;
        self.last_given_up_at = now;
        self.waited += waited;
        self.positions += u64::from(position);
    }

    /// Notes that the last request that was given up has timed out between the members.
    pub(super) fn mark_timed_out(&mut self, was_overtaken: bool) {
        self.timed_out += 1;
        self.was_overtaken |= was_overtaken;
    }

    pub(super) fn add_answered(&mut self, waited: Duration) {
        let is_patient = self.mean_wait().is_some_and(|timeout| waited > timeout.mul_f64(PATIENT_FACTOR));
        self.answered += 1;
        self.answered_waited += waited;
        self.patient += u32::from(is_patient);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.given_up == 0
    }

    /// True if too few clients have given up to decide, but more may follow.
    pub(super) fn is_incomplete(&self, now: Instant) -> bool {
        (1..GIVEN_UP_MIN).contains(&self.given_up) && now.since(self.last_given_up_at) < GAP_MAX
    }

    pub(super) fn is_mostly_timeouts(&self) -> bool {
        self.timed_out > self.given_up / 2
    }

    /// Returns the mean wait of the requests that were given up, which is their clients' timeout.
    pub(super) fn mean_wait(&self) -> Option<Duration> {
        self.waited.checked_div(self.given_up)
    }

    pub(super) fn shows_overload(&self, rules: Rules) -> bool {
        if self.given_up < GIVEN_UP_MIN || self.patient * GIVEN_UP_PER_PATIENT >= self.given_up {
            return false;
        }
        if self.is_mostly_timeouts() {
            return self.answered * TIMED_OUT_PER_ANSWERED <= self.given_up && !self.was_overtaken;
        }
        let is_queue_long = self.positions >= LONG_QUEUE_POSITION * u64::from(self.given_up);
        let may_be_from_memory = rules.serves_from_memory && is_queue_long && self.answered_waited < self.waited;
        let ratio = if may_be_from_memory { QUICK_READS_PER_GIVEN_UP } else { ANSWERED_PER_GIVEN_UP };
        self.answered < ratio * self.given_up
    }
}
