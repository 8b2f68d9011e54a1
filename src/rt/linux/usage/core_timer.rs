//! Measures for how long a core has had work, and for how long its thread has waited for a CPU.
//!
//! A core counts as busy whenever it is not in an idle wait or parked. That includes the system calls between two
//! iterations of its event loop, such as the submission of disk reads, which no class of work covers.
//!
//! A core's I/O threads share its CPU. Their CPU time is deducted from its wait, because moving other programs away
//! would not shorten that part. They also run while the core sleeps, so the result is a lower bound.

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
    /// When `cpu_wait` was last brought up to date.
    read_at: Cell<Option<Instant>>,
    /// It is `None` if the kernel does not tell.
    cpu_wait: Cell<Option<CpuWait>>,
}

/// The time for which something other than its own I/O threads has kept a core from its CPU.
#[derive(Clone, Copy, Default)]
struct CpuWait {
    total: Duration,
    /// The last reading of the core's run-queue delay.
    delay: Duration,
    /// The last reading of the CPU time of the core's I/O threads.
    io_time: Duration,
}

impl CpuWait {
    /// Adds the wait since the last readings. I/O threads also run while the core sleeps, so their time may exceed the
    /// delay. That excess must not hide a later wait.
    fn with(self, delay: Duration, io_time: Duration) -> CpuWait {
        let added = delay.saturating_sub(self.delay).saturating_sub(io_time.saturating_sub(self.io_time));
        CpuWait { total: self.total + added, delay, io_time }
    }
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

    /// Returns the times of the core, whose I/O threads have used `io_time` of its CPU so far.
    pub(in crate::rt::linux) fn read(&self, now: Instant, io_time: Duration) -> CoreTime {
        if self.read_at.get().is_none_or(|read_at| now.since(read_at) >= READING_LIFETIME) {
            self.read_at.set(Some(now));
            if let Some(delay) = read_run_queue_delay() {
                self.cpu_wait.update(|wait| Some(wait.unwrap_or_default().with(delay, io_time)));
            }
        }
        let cpu_wait = self.cpu_wait.get().map(|wait| wait.total);
        let elapsed = now.since(self.started_at.get().unwrap_or(now));
        CoreTime { busy: elapsed.saturating_sub(self.idle.get()), cpu_wait }
    }
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
fn read_run_queue_delay() -> Option<Duration> {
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
    fn a_core_does_not_wait_for_its_own_io_threads() {
        let ms = Duration::from_millis;
        let mut wait = CpuWait::default();
        for (delay, io_time, total) in [(400, 400, 0), (900, 600, 300), (900, 5000, 300), (1600, 5000, 1000)] {
            wait = wait.with(ms(delay), ms(io_time));
            assert_eq!(wait.total, ms(total), "after a delay of {delay} ms");
        }
    }

    #[test]
    fn a_core_is_busy_from_its_start_unless_it_is_idle() {
        let timer = CoreTimer::default();
        assert_eq!(timer.read(Instant(100), Duration::ZERO).busy, Duration::ZERO);
        timer.start(Instant(100));
        timer.add_idle(Duration::from_nanos(600));
        assert_eq!(timer.read(Instant(1000), Duration::ZERO).busy, Duration::from_nanos(300));
    }
}
