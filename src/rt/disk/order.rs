//! Pure. Decides when a transfer may begin on a disk that has a limit.
//!
//! Each transfer advances a virtual time by its duration at the allowed rate. A priority may run a certain lead ahead
//! of that time, so the one with the longer lead goes first. None starves, because each may also begin transfers at its
//! guaranteed share of the rate. The transfers of one priority begin in the order of their arrival on any core.

use std::collections::VecDeque;
use std::time::Duration;

use super::{DiskLimits, IoClass};
use crate::base::time::Instant;

/// Under an estimated limit, a transfer costs one unit, or one for each of this many bytes. That is the ratio of common
/// cloud volumes.
pub(super) const UNIT_BYTES: usize = 40_000;
/// Cloud volumes count a longer transfer as several operations.
const OPERATION_BYTES: usize = 256 << 10;
/// The part of stated limits that is used. The rest lets the disk save up for bursts of the log.
const STATED_SHARE: f64 = 0.95;
/// A class holds less important ones back for this long after its last transfer.
const ACTIVE_PERIOD: Duration = Duration::from_secs(3);
/// The log never waits, and so could otherwise build up a debt that holds everything else back for long.
const DEBT_MAX: Duration = Duration::from_millis(100);
/// The unused budget of this many small transfers is kept, so that a wait for one budget does not waste the other.
const SAVED_TRANSFERS: usize = 3;
/// While others wait for the disk, the logs together aim to sync no more often than this part of its rate.
const LOG_SHARE: f64 = 0.2;
/// Guaranteed shares shrink to make room for the logs, but for no more than this part of the rate.
const LOG_LOAD_MAX: f64 = 0.3;
const READ_LEAD: Duration = Duration::from_millis(10);

/// The rate to which transfers are held.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    Stated(DiskLimits),
    /// `rate` is in units per second.
    Estimated {
        rate: f64,
        holds_reads: bool,
    },
}

/// The time that transfers take of the disk's budget of operations, and of its budget of bytes.
type Cost = [Duration; 2];

impl Limit {
    /// Returns the small transfers per second.
    pub(super) fn rate(self) -> f64 {
        match self {
            Limit::Stated(limits) => STATED_SHARE * limits.operations_per_second as f64,
            Limit::Estimated { rate, .. } => rate,
        }
    }

    /// Returns the cost of `count` transfers with `bytes` in all. For more than one, it is a lower bound.
    fn cost(self, count: usize, bytes: usize) -> Cost {
        let seconds = match self {
            Limit::Stated(limits) => [
                count.max(bytes.div_ceil(OPERATION_BYTES)) as f64 / self.rate(),
                bytes as f64 / (STATED_SHARE * limits.bytes_per_second as f64),
            ],
            Limit::Estimated { rate, .. } => [(count as f64).max(bytes as f64 / UNIT_BYTES as f64) / rate, 0.0],
        };
        seconds.map(|seconds| Duration::from_secs_f64(seconds).min(DEBT_MAX))
    }

    /// Returns the larger part of [`Limit::cost`].
    fn duration(self, count: usize, bytes: usize) -> Duration {
        let [operations, bytes] = self.cost(count, bytes);
        operations.max(bytes)
    }
}

pub(super) fn units(bytes: usize) -> f64 {
    (bytes as f64 / UNIT_BYTES as f64).max(1.0)
}

/// The treatment of a transfer that may have to wait. The most important one comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    Read,
    /// Background work while writes are near a stall.
    Urgent,
    /// The warming of a cache that will hold most of the data.
    Warming,
    Background,
}

impl Priority {
    pub(super) const ALL: [Priority; 4] = [Priority::Read, Priority::Urgent, Priority::Warming, Priority::Background];

    /// Returns `None` for the log, which never waits.
    pub(super) fn of(class: IoClass, is_near_stall: bool, is_warming_preferred: bool) -> Option<Priority> {
        match class {
            IoClass::Log => None,
            IoClass::Read => Some(Priority::Read),
            IoClass::Warming if is_warming_preferred => Some(Priority::Warming),
            IoClass::Background if is_near_stall => Some(Priority::Urgent),
            IoClass::Warming | IoClass::Background => Some(Priority::Background),
        }
    }

    fn lead(self) -> Duration {
        match self {
            Priority::Read => READ_LEAD,
            Priority::Urgent => Duration::from_millis(3),
            Priority::Warming | Priority::Background => Duration::ZERO,
        }
    }
}

/// The place of a transfer in the queue of its priority.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    priority: Priority,
    /// The number of transfers that have entered the queue before, and their bytes.
    number: usize,
    bytes_before: usize,
}

#[derive(Debug, Default)]
struct Queue {
    /// The time of arrival and the bytes of each waiting transfer.
    waiting: VecDeque<(Instant, usize)>,
    arrived_bytes: usize,
    begun: usize,
    begun_bytes: usize,
    /// The time at which the last transfer has begun.
    begun_at: Instant,
}

/// The virtual time and the queues that all cores share.
///
/// Any call lets all transfers begin whose time has come. A core that asks late thus neither loses its turn nor delays
/// the other cores.
#[derive(Debug, Default)]
pub(super) struct DiskOrder {
    /// The times until which the two budgets of a [`Cost`] are spent.
    spent_until: [Instant; 2],
    /// The time until which not even guaranteed shares apply, because the disk has enough to do.
    drained_at: Instant,
    queues: [Queue; Priority::ALL.len()],
    /// The time until which the logs have spent their share.
    log_share_until: Instant,
    /// The recent share of the disk that the logs have taken, as of `log_begun_at`.
    log_load: f64,
    log_begun_at: Instant,
    log_active_until: Instant,
    reads_active_until: Instant,
    warming_active_until: Instant,
    has_held: bool,
}

impl DiskOrder {
    /// Records a transfer of the log, which begins at once.
    pub(super) fn begin_log(&mut self, now: Instant, limit: Limit, bytes: usize) {
        self.advance(now, limit);
        self.log_active_until = now + ACTIVE_PERIOD;
        let decay = (-(now - self.log_begun_at).div_duration_f64(DEBT_MAX)).exp();
        self.log_load = decay * self.log_load + limit.duration(1, bytes).div_duration_f64(DEBT_MAX);
        self.log_begun_at = now;
        self.log_share_until =
            (now.max(self.log_share_until) + limit.duration(1, 0).div_f64(LOG_SHARE)).min(now + DEBT_MAX);
        self.charge(now, limit, bytes);
    }

    pub(super) fn enqueue(&mut self, now: Instant, priority: Priority, bytes: usize) -> Ticket {
        match priority {
            Priority::Read => self.reads_active_until = now + ACTIVE_PERIOD,
            Priority::Warming => self.warming_active_until = now + ACTIVE_PERIOD,
            Priority::Urgent | Priority::Background => {}
        }
        let queue = &mut self.queues[priority as usize];
        let ticket = Ticket { priority, number: queue.begun + queue.waiting.len(), bytes_before: queue.arrived_bytes };
        queue.waiting.push_back((now, bytes));
        queue.arrived_bytes += bytes;
        ticket
    }

    /// Returns how long to wait before asking again, or `None` if the transfer may begin.
    pub(super) fn poll(&mut self, now: Instant, limit: Limit, ticket: Ticket) -> Option<Duration> {
        self.advance(now, limit);
        let queue = &self.queues[ticket.priority as usize];
        let ahead = ticket.number.checked_sub(queue.begun)?;
        let first_due = self.first_due(limit, ticket.priority)?;
        self.has_held = true;
        Some(first_due - now + limit.duration(ahead, ticket.bytes_before - queue.begun_bytes))
    }

    /// Lets all waiting transfers begin, because there is no limit any more.
    pub(super) fn release_all(&mut self) {
        for queue in &mut self.queues {
            queue.begun += queue.waiting.len();
            queue.begun_bytes = queue.arrived_bytes;
            queue.waiting.clear();
        }
    }

    /// Lets no transfer that yields to others begin, not even at its guaranteed share, until the disk has emptied a
    /// queue of this length.
    pub(super) fn drain(&mut self, now: Instant, queue: Duration) {
        self.spent_until = self.spent_until.map(|until| until.max(now + (READ_LEAD + queue).min(DEBT_MAX)));
        self.drained_at = now + queue.min(DEBT_MAX);
    }

    /// Returns true if a transfer has had to wait since the last call.
    pub(super) fn take_has_held(&mut self) -> bool {
        std::mem::take(&mut self.has_held)
    }

    /// Returns how long the logs should pause, if they exceed their share and others wait for it.
    pub(super) fn log_pause(&self, now: Instant) -> Duration {
        let is_shared = self.queues.iter().any(|queue| queue.begun > 0 && now - queue.begun_at < DEBT_MAX);
        let is_contended = is_shared && self.busy_until() - now > READ_LEAD / 2;
        if is_contended { self.log_share_until.earlier_by(DEBT_MAX / 2) - now } else { Duration::ZERO }
    }

    fn busy_until(&self) -> Instant {
        self.spent_until[0].max(self.spent_until[1])
    }

    fn charge(&mut self, at: Instant, limit: Limit, bytes: usize) {
        let earliest = at.earlier_by(limit.duration(SAVED_TRANSFERS, 0));
        for (until, cost) in self.spent_until.iter_mut().zip(limit.cost(1, bytes)) {
            *until = (earliest.max(*until) + cost).min(at + DEBT_MAX);
        }
    }

    /// Begins the transfers that are due until `now`, each as of the time at which it was due.
    fn advance(&mut self, now: Instant, limit: Limit) {
        loop {
            let firsts =
                Priority::ALL.into_iter().filter_map(|priority| Some((self.first_due(limit, priority)?, priority)));
            let Some((due, priority)) = firsts.min_by_key(|(due, _)| *due).filter(|(due, _)| *due <= now) else {
                return;
            };
            let queue = &mut self.queues[priority as usize];
            let (_, bytes) = queue.waiting.pop_front().expect("the first transfer is due");
            queue.begun += 1;
            queue.begun_bytes += bytes;
            queue.begun_at = due;
            self.charge(due, limit, bytes);
        }
    }

    /// Returns the share of a waiting priority. Together, these shares do not exceed what the logs leave.
    fn guaranteed_share(&self, priority: Priority) -> f64 {
        let is_waiting = |priority: Priority| !self.queues[priority as usize].waiting.is_empty();
        let full_share = |priority: Priority| match priority {
            Priority::Read if is_waiting(Priority::Urgent) || is_waiting(Priority::Warming) => 0.3,
            Priority::Read => 0.7,
            Priority::Urgent | Priority::Warming => 0.6,
            Priority::Background => 0.1,
        };
        let claimed: f64 = Priority::ALL.into_iter().filter(|other| is_waiting(*other)).map(full_share).sum();
        let left = 1.0 - self.log_load.min(LOG_LOAD_MAX);
        full_share(priority) * (left / claimed).min(1.0)
    }

    /// Returns the time at which the first waiting transfer of a priority may begin.
    fn first_due(&self, limit: Limit, priority: Priority) -> Option<Instant> {
        let queue = &self.queues[priority as usize];
        let &(arrived_at, bytes) = queue.waiting.front()?;
        // A transfer waits only while a more important class is using the disk. Reads also wait for the warming that
        // will make them needless, because its few transfers could not get their share of the disk's own queue.
        let yields_until = match (priority, limit) {
            (Priority::Read, Limit::Estimated { holds_reads: false, .. }) => arrived_at,
            (Priority::Read, _) => self.log_active_until.max(self.warming_active_until),
            _ => self.log_active_until.max(self.reads_active_until),
        };
        let within_limit = self.busy_until().earlier_by(priority.lead());
        let within_share = queue.begun_at + limit.duration(1, bytes).div_f64(self.guaranteed_share(priority));
        let allowed_at = within_limit.min(within_share).max(self.drained_at);
        Some(yields_until.min(allowed_at).max(arrived_at).max(queue.begun_at))
    }
}
