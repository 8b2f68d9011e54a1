//! Pure. Tells a disk that has become slower from one that has a queue.
//!
//! Both show the same latency under a steady load. So after a long time of late transfers, a probe lets the disk become
//! idle, and measures one transfer alone. If several such transfers in a row are late too, no queue is to blame.

use std::time::Duration;

use super::IoClass;
use super::latency::USUAL_MAX;
use crate::base::time::Instant;

/// A probe begins once transfers have been late for this long.
const INTERVAL: Duration = Duration::from_secs(20);
/// The interval after a probe whose transfer was late.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// This many late probes in a row show a slower disk. A single one may have met a pause of the disk or of the CPU.
const LATE_PROBES_MIN: usize = 3;
/// A higher latency is late whatever the usual one is, so it is not probed. That also bounds the pause.
const LATENCY_MAX: Duration = USUAL_MAX.saturating_mul(2);

/// What a transfer must do about the probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Begin,
    /// It begins alone, and must report its latency.
    Measure,
    /// It asks again after this time.
    Wait(Duration),
}

#[derive(Debug, Default)]
pub(super) struct Probe {
    /// The time for which transfers have been late since the last probe.
    late_for: Duration,
    /// The time at which the disk will be idle, until a transfer has been chosen for the measurement.
    idle_at: Option<Instant>,
    ends_at: Instant,
    /// The latencies of the last probes, as long as all were late.
    late_latencies: Vec<Duration>,
}

impl Probe {
    /// Adds a time in which transfers were late, with this `latency`. By `noticed_at`, the busy cores know of a probe.
    pub(super) fn on_late(&mut self, length: Duration, latency: Duration, noticed_at: Instant) {
        self.late_for += length;
        let interval = if self.late_latencies.is_empty() { INTERVAL } else { REPEAT_INTERVAL };
        if self.late_for >= interval && latency <= LATENCY_MAX {
            // The queue empties within one latency. During the second, a volume saves up the budget for a transfer.
            let idle_at = noticed_at + 2 * latency;
            self.late_for = Duration::ZERO;
            self.idle_at = Some(idle_at);
            self.ends_at = idle_at + latency;
        }
    }

    pub(super) fn is_running(&self, now: Instant) -> bool {
        now < self.ends_at
    }

    pub(super) fn turn(&mut self, now: Instant, class: IoClass) -> Turn {
        if !self.is_running(now) {
            return Turn::Begin;
        }
        match self.idle_at.filter(|_| matches!(class, IoClass::Log | IoClass::Read)) {
            Some(idle_at) if now < idle_at => Turn::Wait(idle_at - now),
            Some(_) => {
                self.idle_at = None;
                Turn::Measure
            }
            None => Turn::Wait(self.ends_at - now),
        }
    }

    /// Adds the measurement of a probe. Returns the disk's new latency if it has become slower.
    pub(super) fn on_measured(&mut self, latency: Duration, is_late: bool) -> Option<Duration> {
        if is_late {
            self.late_latencies.push(latency);
        } else {
            self.late_latencies.clear();
        }
        if self.late_latencies.len() < LATE_PROBES_MIN {
            return None;
        }
        self.late_latencies.drain(..).min()
    }
}
