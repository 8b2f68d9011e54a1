//! Pure. The request schedule of one thread: how many requests remain, when they are due, and whether they are
//! measured.

use std::time::Duration;

use super::generator::Thread;
use super::pace::Pace;
use super::plan::LoadPlan;
use crate::base::time::Instant;

/// How long requests in flight may take once the run was asked to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The requests that one thread has yet to send.
pub(super) struct Schedule {
    pace: Option<Pace>,
    /// How far stalls of this thread have put it behind the schedule since it last caught up.
    client_lag: Duration,
    /// The number of measured requests not sent yet, or `None` if only the time is limited.
    pub(super) left: Option<u64>,
    /// When sending begins. Connections are opened earlier, and requests are measured from `measure_from` on.
    pub(super) start: Instant,
    started: bool,
    pub(super) measure_from: Instant,
    /// The first measured request has been sent.
    measuring: bool,
    /// Nothing is sent from here on.
    pub(super) until: Option<Instant>,
    /// When the run was asked to end.
    stopped: Option<Instant>,
}

/// A request that is due to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Due {
    /// When it was due; `None` in a closed loop.
    pub(super) intended: Option<Instant>,
    /// True if the request is measured, that is, not part of the warm-up.
    pub(super) measured: bool,
    /// True for the first measured request.
    pub(super) is_first: bool,
}

impl Schedule {
    /// `left`: the number of measured requests that fall to this thread, if that is known.
    pub(super) fn new(plan: &LoadPlan, thread: Thread, start: Instant, left: Option<u64>) -> Schedule {
        // Each thread paces its share; together they are evenly spaced when the shares are equal.
        let pace = plan.rate.map(|rate| {
            let offset = Duration::from_secs_f64(thread.index as f64 / rate);
            let share = thread.connections as f64 / plan.connections as f64;
            Pace::new(start + offset, rate * share)
        });
        let measure_from = start + plan.warmup;
        Schedule {
            pace,
            client_lag: Duration::ZERO,
            left,
            start,
            started: false,
            measure_from,
            measuring: false,
            until: plan.duration.map(|duration| measure_from + duration),
            stopped: None,
        }
    }

    /// Whether requests are sent at a given rate.
    pub(super) fn is_paced(&self) -> bool {
        self.pace.is_some()
    }

    /// Returns true exactly once, when it is time for the first request.
    pub(super) fn begins(&mut self, now: Instant) -> bool {
        let begins = !self.started && now >= self.start;
        self.started |= begins;
        begins
    }

    pub(super) fn may_send(&self, now: Instant) -> bool {
        self.stopped.is_none() && self.left != Some(0) && self.until.is_none_or(|until| now < until)
    }

    /// Takes one of the requests that may be sent now, if any.
    pub(super) fn take(&mut self, now: Instant) -> Option<Due> {
        if !self.started || !self.may_send(now) {
            return None;
        }
        let intended = match &mut self.pace {
            None => None,
            Some(pace) => Some(pace.take(now)?),
        };
        let measured = intended.unwrap_or(now) >= self.measure_from;
        if measured && let Some(left) = &mut self.left {
            *left -= 1;
        }
        let is_first = measured && !std::mem::replace(&mut self.measuring, true);
        Some(Due { intended, measured, is_first })
    }

    /// When the next request may be sent, if that is known. `has_capacity`: a connection is free for it.
    pub(super) fn due(&self, now: Instant, has_capacity: bool) -> Option<Instant> {
        if !self.started {
            return Some(self.start);
        }
        let pace = self.pace.as_ref();
        pace.filter(|_| has_capacity && self.may_send(now)).map(Pace::due)
    }

    /// Records that the thread woke up this much too late.
    pub(super) fn add_client_lag(&mut self, late: Duration) {
        self.client_lag += late;
    }

    /// Updates the thread's own lag. If a connection is free, every request that was due at the previous call has been
    /// sent, so any delay is caused by this thread.
    pub(super) fn update_lag(&mut self, now: Instant, has_capacity: bool) {
        if let Some(pace) = &self.pace {
            let late = now - pace.due();
            if late.is_zero() || has_capacity {
                self.client_lag = late;
            }
        }
    }

    /// True if a late request was delayed more by a stall of this thread than by waiting for a free connection.
    pub(super) fn is_delayed_by_client(&self, due: &Due, sent: Instant) -> bool {
        let due = due.intended;
        due.is_some_and(|due| sent - due <= self.client_lag * 2)
    }

    /// Stops sending requests.
    pub(super) fn stop(&mut self, now: Instant) {
        self.stopped.get_or_insert(now);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.is_some()
    }

    /// Whether the run was asked to stop and has waited long enough.
    pub(super) fn is_stop_timed_out(&self, now: Instant) -> bool {
        let waited = self.stopped.map(|since| now.since(since));
        waited.is_some_and(|waited| waited > STOP_TIMEOUT)
    }

    /// Returns the number of requests that were due after the warm-up but never sent. It is 0 unless the run has a rate
    /// and no request count.
    pub(super) fn unsent(&self, now: Instant) -> u64 {
        let (Some(pace), None) = (&self.pace, self.left) else {
            return 0;
        };
        let ends = [self.until, self.stopped].into_iter().flatten();
        pace.due_before(ends.fold(now, Instant::min)).saturating_sub(pace.due_before(self.measure_from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::worker::tests::{ms, plan};

    #[test]
    fn warmup_requests_are_not_measured() {
        let plan = LoadPlan { rate: Some(100.0), warmup: Duration::from_millis(20), ..plan() };
        let thread = Thread { index: 0, count: 1, connections: plan.connections, first: Some(0) };
        let mut schedule = Schedule::new(&plan, thread, ms(0), Some(2));
        assert_eq!(schedule.take(ms(0)), None, "not begun");
        assert!(schedule.begins(ms(0)) && !schedule.begins(ms(0)));
        let taken: Vec<Due> = std::iter::from_fn(|| schedule.take(ms(100))).collect();
        let flags = taken.iter().map(|due| (due.measured, due.is_first));
        let warm = (false, false);
        let first = (true, true);
        let next = (true, false);
        assert_eq!(flags.collect::<Vec<_>>(), [warm, warm, first, next]);
        assert!(!schedule.may_send(ms(100)), "all are sent");
    }

    #[test]
    fn warmup_requests_do_not_count_as_unsent() {
        let plan = LoadPlan { rate: Some(100.0), warmup: Duration::from_millis(50), ..plan() };
        let thread = Thread { index: 0, count: 1, connections: plan.connections, first: Some(0) };
        let schedule = Schedule::new(&plan, thread, ms(0), None);
        assert_eq!([30, 80].map(|now| schedule.unsent(ms(now))), [0, 3]);
    }
}
