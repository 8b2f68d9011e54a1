//! Pure. Decides when a transfer may begin on a disk that has a limit.
//!
//! Each transfer advances one virtual time by its duration at the allowed rate. A class may run a certain lead ahead of
//! that time, so the class with the longer lead goes first. No class starves, because a transfer that must wait gets a
//! deadline from its class's guaranteed share of the rate.

use std::time::Duration;

use super::IoClass;
use crate::base::time::Instant;

/// Unused time is kept for this long, which makes up for late timers.
const CREDIT_MAX: Duration = Duration::from_millis(2);
/// The log never waits, and so could otherwise build up a debt that holds everything else back for long.
const DEBT_MAX: Duration = Duration::from_millis(100);

/// The treatment of a class that may have to wait.
#[derive(Clone, Copy)]
pub(super) struct Priority {
    class: IoClass,
    lead: Duration,
    share: f64,
}

impl Priority {
    /// Returns `None` for the log, which never waits. `is_urgent` means that writes are near a stall.
    pub(super) fn of(class: IoClass, is_urgent: bool) -> Option<Priority> {
        let (lead_ms, share) = match class {
            IoClass::Log => return None,
            IoClass::Read => (10, 0.3),
            IoClass::Warming => (0, 0.6),
            IoClass::Background if is_urgent => (3, 0.6),
            IoClass::Background => (0, 0.1),
        };
        Some(Priority { class, lead: Duration::from_millis(lead_ms), share })
    }
}

/// A transfer that asks to begin.
pub(super) struct Turn {
    priority: Priority,
    cost: Duration,
    deadline: Instant,
}

/// The virtual time that all cores share.
#[derive(Debug, Default)]
pub(super) struct DiskOrder {
    /// The time at which the disk will have done all that has begun.
    busy_until: Instant,
    /// The last deadline of each class.
    deadlines: [Instant; IoClass::ALL.len()],
}

impl DiskOrder {
    /// Records that the disk has work for this much more time.
    pub(super) fn charge(&mut self, now: Instant, cost: Duration) {
        self.busy_until = (self.busy_until.max(now.earlier_by(CREDIT_MAX)) + cost).min(now + DEBT_MAX);
    }

    pub(super) fn enqueue(&mut self, now: Instant, priority: Priority, cost: Duration) -> Turn {
        let cost = cost.min(DEBT_MAX);
        let last = &mut self.deadlines[priority.class as usize];
        *last = now.max(*last) + cost.div_f64(priority.share);
        Turn { priority, cost, deadline: *last }
    }

    /// Returns how long to wait before asking again, or `None` if the transfer begins now.
    pub(super) fn poll(&mut self, now: Instant, turn: &Turn) -> Option<Duration> {
        let due = self.busy_until.earlier_by(turn.priority.lead).min(turn.deadline);
        if now < due {
            return Some(due - now);
        }
        if now < turn.deadline {
            // The transfer has not needed its part of the guaranteed share.
            let last = &mut self.deadlines[turn.priority.class as usize];
            *last = last.earlier_by(turn.cost.div_f64(turn.priority.share));
        }
        self.charge(now, turn.cost);
        None
    }
}
