//! The idle wait: busy polling and a short sleep in `epoll_wait`, before a core parks in its executor.
//!
//! ```text
//! no work ─▶ idle wait ─┬─ a socket is ready, a write has completed, or the alarm was triggered ─▶ continue
//!                       ├─ interrupted: glommio's rings have work ─▶ run the reactor
//!                       └─ timed out ─▶ park in the executor
//! ```
//!
//! Under glommio, a park and its wake-up cost a dozen system calls: two rings are linked, two timers are cancelled and
//! set, and a barrier is sent to all CPUs. An idle wait costs one. Under load the next request is a few microseconds
//! away, so most waits end here, and the CPU idles in the meantime.
//!
//! An idle wait begins with busy polling if the recent waits were short ([`SpinPolicy`]), because sleeping and being
//! woken takes longer and costs both sides more CPU time (docs/decisions/0010-busy-polling.md). It is cheaper to sleep
//! while a disk write is in flight, or while many clients arrive one by one.
//!
//! Each poll yields the CPU first. Otherwise a client on this CPU would have to wait until the core sleeps.
//!
//! The idle wait handles every event that would wake the executor:
//! - Sockets are in the epoll set.
//! - The core's ring is in the set (`ring/mod.rs`). io_uring completes most reads and writes on this thread, which it
//!   interrupts to do so. All others make the ring readable.
//! - Each call on an I/O thread triggers the [`Alarm`] when it has finished (`io_threads.rs`).
//! - Other cores wake the registered waker, which here is the [`Alarm`]. It sets a flag while this core polls, and
//!   writes to an eventfd in the set while it sleeps.
//! - Timers of other tasks and pings of the watchdog are delayed by at most two idle waits (`reactor_yield.rs`). A wait
//!   that times out is followed by a park. An interrupted wait is followed by a run of the reactor or, while the ring
//!   is busy, by another wait. No wait begins when the reactor is due.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::alarm::Alarm;
use crate::base::time;
use crate::rt::epoll::Epoll;

/// How long a core may busy-poll for a client. A client that sends its next request immediately is back within 20 µs.
const SPIN_FOR_CLIENT_MAX: Duration = Duration::from_micros(50);

/// The longest sleep that still suggests a client sending requests back to back. It allows for two CPUs waking up.
const SHORT_SLEEP_MAX: Duration = Duration::from_micros(200);

/// How many recent clients are remembered, to distinguish a returning client from a new one.
const RECENT_CLIENTS: usize = 4;

/// The initial number of consecutive short sleeps after which a core busy-polls. It doubles whenever polling was
/// wasted.
const SPIN_THRESHOLD_MIN: u32 = 2;
const SPIN_THRESHOLD_MAX: u32 = 1 << 10;

/// Decides from the recent waits for clients whether to busy-poll in the next wait. If polling succeeds less than half
/// of the time, attempts become rare, so a core sleeps between requests that arrive at random, 100 µs apart.
pub(super) struct SpinPolicy {
    /// The number of consecutive sleeps that were no longer than [`SHORT_SLEEP_MAX`].
    short_sleeps: u32,
    /// The number of consecutive short sleeps that is currently required before busy polling.
    spin_threshold: u32,
    /// The tokens of the last clients that ended a wait. The entry at `next` is replaced next.
    recent_clients: [u64; RECENT_CLIENTS],
    next: usize,
    /// When the last recorded wait ended.
    resumed: time::Instant,
}

impl SpinPolicy {
    pub(super) fn new() -> SpinPolicy {
        SpinPolicy {
            short_sleeps: 0,
            spin_threshold: SPIN_THRESHOLD_MIN,
            recent_clients: [u64::MAX; RECENT_CLIENTS],
            next: 0,
            resumed: time::Instant::default(),
        }
    }

    /// Returns how long the next wait should busy-poll.
    pub(super) fn spin_time(&self) -> Duration {
        if self.short_sleeps >= self.spin_threshold { SPIN_FOR_CLIENT_MAX } else { Duration::ZERO }
    }

    /// Records the outcome of the wait for which [`SpinPolicy::spin_time`] was called. `client` is the connection that
    /// ended it, if any.
    pub(super) fn record_wait(&mut self, wait: Range<time::Instant>, client: Option<u64>) {
        let worked = wait.start.since(self.resumed);
        let waited = wait.end.since(wait.start);
        self.resumed = wait.end;
        let is_returning = client.is_none_or(|client| self.is_returning(client));
        // If many different clients keep the core busy for half of the time, it serves them as fast by sleeping until
        // several requests have gathered.
        let has_many_clients = !is_returning && waited < worked;
        let is_wasted = waited > SPIN_FOR_CLIENT_MAX || has_many_clients;
        match (self.spin_time().is_zero(), is_wasted) {
            (true, _) if waited <= SHORT_SLEEP_MAX => self.short_sleeps += 1,
            (true, _) => self.short_sleeps = 0,
            (false, false) => self.spin_threshold = (self.spin_threshold / 2).max(SPIN_THRESHOLD_MIN),
            (false, true) => {
                self.short_sleeps = 0;
                self.spin_threshold = (self.spin_threshold * 2).min(SPIN_THRESHOLD_MAX);
            }
        }
    }

    fn is_returning(&mut self, client: u64) -> bool {
        let is_known = self.recent_clients.contains(&client);
        if !is_known {
            self.recent_clients[self.next] = client;
            self.next = (self.next + 1) % RECENT_CLIENTS;
        }
        is_known
    }
}

/// How an idle wait ended.
#[derive(Debug)]
pub(super) enum WaitOutcome {
    /// This many events are ready.
    Events(usize),
    /// Only the alarm was triggered, so the caller must check its condition again.
    Woken,
    Interrupted,
    TimedOut,
    /// The kernel is older than 5.11, or a seccomp filter forbids `epoll_pwait2`.
    Unsupported,
}

/// Waits until the set has events. Busy-polls for up to `spin_time`, and then sleeps for up to `sleep_time`.
#[expect(clippy::disallowed_methods, reason = "rt owns the clock")]
pub(super) fn idle_wait(alarm: &Alarm, set: &mut Epoll, spin_time: Duration, sleep_time: Duration) -> WaitOutcome {
    if !spin_time.is_zero() {
        let began = Instant::now();
        while began.elapsed() < spin_time {
            if alarm.is_triggered() {
                return WaitOutcome::Woken;
            }
            std::thread::yield_now();
            match sleep(set, Duration::ZERO) {
                WaitOutcome::TimedOut => {}
                outcome => return outcome,
            }
        }
    }
    let slept = alarm.sleep_unless_triggered(|| sleep(set, sleep_time));
    slept.unwrap_or(WaitOutcome::Woken)
}

/// Sleeps until the set has events, for at most `pause`.
fn sleep(set: &mut Epoll, pause: Duration) -> WaitOutcome {
    match set.wait(pause) {
        Ok(0) => WaitOutcome::TimedOut,
        Ok(count) => WaitOutcome::Events(count),
        Err(error) if error.kind() == io::ErrorKind::Interrupted => WaitOutcome::Interrupted,
        Err(_) => WaitOutcome::Unsupported,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::epoll::{EDGE, READABLE};
    use std::sync::Arc;
    use std::task::Waker;

    fn set_with(alarm: &Alarm) -> Epoll {
        let set = Epoll::new().expect("a set");
        set.watch(libc::EPOLL_CTL_ADD, &alarm.fd, READABLE | EDGE, 7).expect("watched");
        set
    }

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn alarm_ends_only_the_current_idle_wait() {
        let alarm = Arc::new(Alarm::new().expect("a descriptor"));
        let waker = Waker::from(Arc::clone(&alarm));
        let mut set = set_with(&alarm);
        let mut idle_wait = |spin_time, sleep_time| idle_wait(&alarm, &mut set, spin_time, sleep_time);
        if matches!(idle_wait(Duration::ZERO, Duration::ZERO), WaitOutcome::Unsupported) {
            eprintln!("skipped: this kernel has no epoll_pwait2");
            return;
        }
        for (spin_time, sleep_time) in [(Duration::ZERO, LONG), (LONG, Duration::ZERO)] {
            let case = format!("awake for {spin_time:?}, asleep for {sleep_time:?}");
            waker.wake_by_ref();
            alarm.reset();
            let outcome = idle_wait(spin_time.min(SPIN_FOR_CLIENT_MAX), Duration::ZERO);
            assert!(matches!(outcome, WaitOutcome::TimedOut), "{case}: {outcome:?}");
            waker.wake_by_ref();
            let outcome = idle_wait(spin_time, sleep_time);
            assert!(matches!(outcome, WaitOutcome::Woken), "{case}: {outcome:?}");
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "an alarm is for other threads")]
    fn an_alarm_wakes_a_sleeper() {
        let alarm = Arc::new(Alarm::new().expect("a descriptor"));
        let mut set = set_with(&alarm);
        let ringer = std::thread::spawn({
            let alarm = Arc::clone(&alarm);
            move || {
                while !alarm.is_asleep() {
                    std::thread::yield_now();
                }
                alarm.trigger();
            }
        });
        alarm.reset();
        let outcome = idle_wait(&alarm, &mut set, Duration::ZERO, LONG);
        // `Woken`: the alarm came between setting `sleep_time` and the sleep.
        let woken = matches!(outcome, WaitOutcome::Events(1) | WaitOutcome::Woken | WaitOutcome::Unsupported);
        assert!(woken, "{outcome:?}");
        ringer.join().expect("it rang");
    }

    /// Simulates waits of the given lengths in µs, ended by `clients` clients in rotation, each of which takes `work`
    /// µs to serve. Returns how many began with busy polling.
    fn spins_with_clients(
        policy: &mut SpinPolicy,
        clients: u64,
        work: u64,
        waits: impl IntoIterator<Item = u64>,
    ) -> usize {
        let mut spin_time = 0;
        for (client, micros) in (0..clients).cycle().zip(waits) {
            spin_time += usize::from(!policy.spin_time().is_zero());
            let began = policy.resumed + Duration::from_micros(work);
            policy.record_wait(began..began + Duration::from_micros(micros), Some(client));
        }
        spin_time
    }

    fn spins_with(policy: &mut SpinPolicy, waits: impl IntoIterator<Item = u64>) -> usize {
        spins_with_clients(policy, 1, 8, waits)
    }

    #[test]
    fn core_spins_for_a_client_that_returns_immediately() {
        let mut policy = SpinPolicy::new();
        assert_eq!(spins_with(&mut policy, [90, 90]), 0, "asleep: seen late");
        assert_eq!(spins_with(&mut policy, [15; 100]), 100);
        assert_eq!(spins_with(&mut policy, [5000, 90, 90, 90, 90, 15]), 2);
        assert_eq!(spins_with(&mut policy, [5000; 100]), 1);
    }

    #[test]
    fn core_sleeps_when_spinning_is_wasted() {
        let mut policy = SpinPolicy::new();
        assert!(spins_with(&mut policy, [100; 10_000]) < 20);
        // The core resumes busy polling once that pays again.
        assert!(spins_with(&mut policy, [15; 2000]) > 900);
    }

    #[test]
    fn core_sleeps_when_many_clients_are_active() {
        for (clients, work, micros, most) in [
            (64, 8, 5, false),
            (64, 8, 15, true),
            // Pipelined requests.
            (64, 40, 25, false),
            (RECENT_CLIENTS as u64, 8, 5, true),
        ] {
            let spin_time = spins_with_clients(&mut SpinPolicy::new(), clients, work, [micros; 10_000]);
            assert_eq!(spin_time > 9_000, most, "{clients} {micros} µs apart: {spin_time}");
            assert_eq!(spin_time < 20, !most, "{clients} {micros} µs apart: {spin_time}");
        }
    }
}
