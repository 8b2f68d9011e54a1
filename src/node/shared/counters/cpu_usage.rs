//! Pure. How busy each core has been lately, and whether the node is short of CPU.
//!
//! The node decides that, so that `kvstore status` needs only one request, and agrees with the status page.

use std::time::Duration;

use crate::base::limits::{CORE_FULL_PERCENT_MIN, CORE_WAITING_PERCENT_MIN};
use crate::base::time::Instant;
use crate::rt::usage::CoreTime;

/// The interval between two samples of a core's times. Recent shares cover between one and two intervals.
pub(crate) const CPU_SAMPLE_INTERVAL: Duration = Duration::from_secs(3);
/// A node reports no shortage for this long, because its start and those of its neighbours cause a passing one.
const STARTUP_GRACE: Duration = Duration::from_secs(10);

/// The last two samples of a core's times, the older one first.
#[derive(Clone, Copy, Default)]
pub(crate) struct CpuSamples([Option<(Instant, CoreTime)>; 2]);

/// The use of one core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CoreUsage {
    pub core: usize,
    /// The times since the core's start.
    pub total: CoreTime,
    /// The recent share of the time in which it had work.
    busy_percent: u64,
    /// The recent share of the time in which it waited for a CPU, if the kernel tells.
    cpu_wait_percent: Option<u64>,
}

impl CpuSamples {
    pub(crate) fn with(self, now: Instant, total: CoreTime) -> CpuSamples {
        CpuSamples([self.0[1], Some((now, total))])
    }

    /// Compares the present times of a core with its older sample.
    pub(crate) fn usage(self, core: usize, now: Instant, total: CoreTime) -> CoreUsage {
        let (sampled_at, sample) = self.0[0].or(self.0[1]).unwrap_or((now, total));
        // Right after the start, a single request would otherwise make up a large share.
        let window = now.since(sampled_at).max(CPU_SAMPLE_INTERVAL);
        let percent = |later: Duration, earlier: Duration| {
            let share = later.saturating_sub(earlier).div_duration_f64(window);
            (100.0 * share.min(1.0)).round() as u64
        };
        CoreUsage {
            core,
            total,
            busy_percent: percent(total.busy, sample.busy),
            cpu_wait_percent: total.cpu_wait.zip(sample.cpu_wait).map(|(later, earlier)| percent(later, earlier)),
        }
    }
}

impl CoreUsage {
    fn is_waiting(&self) -> bool {
        self.cpu_wait_percent >= Some(CORE_WAITING_PERCENT_MIN)
    }

    /// A core also counts as busy while it has work but no CPU, so one that is waiting need not be full.
    fn is_full(&self) -> bool {
        self.busy_percent >= CORE_FULL_PERCENT_MIN && !self.is_waiting()
    }
}

/// Returns the fields with which `/metrics` and `/cluster` describe the recent use of all cores of a node.
pub(crate) fn cpu_fields(cores: &[CoreUsage], uptime: Duration) -> Vec<(&'static str, u64)> {
    let judged = if uptime < STARTUP_GRACE { &[] } else { cores };
    let fields = [
        ("core_busy_percent", cores.iter().map(|core| core.busy_percent).max()),
        ("core_cpu_wait_percent", cores.iter().filter_map(|core| core.cpu_wait_percent).max()),
        ("cores_full", Some(judged.iter().filter(|core| core.is_full()).count() as u64)),
        ("cores_waiting", Some(judged.iter().filter(|core| core.is_waiting()).count() as u64)),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the use of a core from its time, busy time and wait in milliseconds. The last of them are the present.
    fn usage(readings: &[(u64, u64, Option<u64>)]) -> CoreUsage {
        let mut samples = CpuSamples::default();
        let mut usage = None;
        for &(at, busy, cpu_wait) in readings {
            let now = Instant(0) + Duration::from_millis(at);
            let total = CoreTime { busy: Duration::from_millis(busy), cpu_wait: cpu_wait.map(Duration::from_millis) };
            usage = Some(samples.usage(0, now, total));
            samples = samples.with(now, total);
        }
        usage.unwrap()
    }

    #[test]
    fn only_the_last_seconds_count() {
        let usage =
            usage(&[(0, 0, Some(0)), (3000, 3000, Some(2000)), (6000, 3300, Some(2000)), (7000, 3400, Some(2040))]);
        assert_eq!((usage.busy_percent, usage.cpu_wait_percent), (10, Some(1)));
    }

    #[test]
    fn a_start_is_no_shortage() {
        let starting = usage(&[(0, 0, Some(0)), (1500, 1500, Some(1200))]);
        assert_eq!(
            cpu_fields(&[starting], Duration::from_millis(1500)),
            [("core_busy_percent", 50), ("core_cpu_wait_percent", 40), ("cores_full", 0), ("cores_waiting", 0)]
        );
    }

    #[test]
    fn a_core_is_either_full_or_waiting_and_the_busiest_is_shown() {
        let core = |busy, cpu_wait: Option<u64>| usage(&[(0, 0, cpu_wait.and(Some(0))), (4000, busy, cpu_wait)]);
        let cores = [core(400, Some(0)), core(3800, Some(200)), core(4000, Some(2000))];
        assert_eq!(
            cpu_fields(&cores, STARTUP_GRACE),
            [("core_busy_percent", 100), ("core_cpu_wait_percent", 50), ("cores_full", 1), ("cores_waiting", 1)]
        );
        assert_eq!(
            cpu_fields(&[core(3600, None)], STARTUP_GRACE),
            [("core_busy_percent", 90), ("cores_full", 1), ("cores_waiting", 0)]
        );
    }
}
