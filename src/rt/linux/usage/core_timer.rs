//! Measures for how long a core has had work, and for how long its thread has waited for a CPU.
//!
//! A core counts as busy whenever it is not in an idle wait or parked. That includes the system calls between two
//! iterations of its event loop, such as the submission of disk reads, which no class of work covers.

use std::cell::Cell;
use std::time::Duration;

use crate::base::time::Instant;
use crate::rt::usage::CoreTime;

/// A reading of the kernel's figure is reused for this long, so that a flood of health checks opens few files.
const READING_LIFETIME: Duration = Duration::from_millis(10);

/// The times of one core. It must be used on that core's thread.
#[derive(Default)]
pub(in crate::rt::linux) struct CoreTimer {
    /// When the core opened its sockets.
    started_at: Cell<Option<Instant>>,
    idle: Cell<Duration>,
    /// The last reading of the time without a CPU, and when it was taken.
    cpu_wait: Cell<Option<(Instant, Option<Duration>)>>,
}

impl CoreTimer {
    /// Begins to count. Before a core has sockets, its waits are not reported.
    pub(in crate::rt::linux) fn start(&self, now: Instant) {
        self.started_at.set(self.started_at.get().or(Some(now)));
    }

    /// Records a time in which the core has polled or slept.
    #[inline]
    pub(in crate::rt::linux) fn add_idle(&self, idle: Duration) {
        self.idle.update(|sum| sum + idle);
    }

    pub(in crate::rt::linux) fn read(&self, now: Instant) -> CoreTime {
        let reusable = self.cpu_wait.get().filter(|(read_at, _)| now.since(*read_at) < READING_LIFETIME);
        let (read_at, cpu_wait) = reusable.unwrap_or_else(|| (now, read_cpu_wait()));
        self.cpu_wait.set(Some((read_at, cpu_wait)));
        let elapsed = now.since(self.started_at.get().unwrap_or(now));
        CoreTime { busy: elapsed.saturating_sub(self.idle.get()), cpu_wait }
    }
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
fn read_cpu_wait() -> Option<Duration> {
    let schedstat = std::fs::read("/proc/thread-self/schedstat").ok()?;
    run_queue_delay(str::from_utf8(&schedstat).ok()?)
}

/// Parses a thread's `schedstat`, which has its CPU time, its run-queue delay and the number of its time slices. The
/// delay includes the time for which a CPU quota has throttled the thread.
fn run_queue_delay(schedstat: &str) -> Option<Duration> {
    let mut numbers = schedstat.split_whitespace().skip(1);
    let nanoseconds = numbers.next()?.parse().ok()?;
    // A kernel that does not keep these statistics reports no time slices.
    (numbers.next()? != "0").then(|| Duration::from_nanos(nanoseconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_unknown_unless_the_kernel_keeps_it() {
        assert_eq!(run_queue_delay("900 2500 7\n"), Some(Duration::from_nanos(2500)));
        assert_eq!(run_queue_delay("0 0 0\n"), None);
        assert_eq!(run_queue_delay(""), None);
    }

    #[test]
    fn a_core_is_busy_from_its_start_unless_it_is_idle() {
        let timer = CoreTimer::default();
        assert_eq!(timer.read(Instant(100)).busy, Duration::ZERO);
        timer.start(Instant(100));
        timer.add_idle(Duration::from_nanos(600));
        assert_eq!(timer.read(Instant(1000)).busy, Duration::from_nanos(300));
    }
}
