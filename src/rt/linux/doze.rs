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
//! An idle wait begins with busy polling if an event is imminent, because sleeping and being woken takes longer and
//! costs both sides more CPU time (docs/decisions/0010-awake.md). There are two such cases:
//! - One short write is all that is in flight, so that few clients wait for it, and the disk has been fast.
//! - The recent waits were short ([`Habit`]): a client that sends its next request as soon as it has a response is back
//!   within 20 µs. This does not apply when many clients arrive one by one, because it is then cheaper to sleep until
//!   several requests have gathered.
//!
//! Each poll yields the CPU first. Otherwise a client on this CPU, or a kernel worker that must complete the write on
//! it, would have to wait until the core sleeps.
//!
//! The idle wait handles every event that would wake the executor:
//! - Sockets are in the epoll set.
//! - Reads and writes of the io_uring backend use the core's ring, which is in the set (`uring/ring.rs`). The kernel
//!   completes most of them on this thread, which it interrupts to do so. The rest make the ring readable.
//! - Each call on an I/O thread triggers the [`Alarm`] when it has finished (`io_threads.rs`).
//! - Other cores wake the registered waker, which here is the [`Alarm`]. It sets a flag while this core polls, and
//!   writes to an eventfd in the set while it sleeps.
//! - Timers of other tasks and pings of the watchdog are delayed by at most two idle waits (`turn.rs`). A wait that
//!   times out is followed by a park. An interrupted wait is followed by a run of the reactor or, while the ring is
//!   busy, by another wait. No wait begins when the reactor is due.

use std::io;
use std::time::{Duration, Instant};

use super::alarm::Alarm;
use crate::rt::epoll::Epoll;

/// How long a core may busy-poll for a disk write: twice the latency of a healthy disk, and little compared with a slow
/// one.
pub(super) const AWAKE_FOR_DISK_MAX: Duration = Duration::from_micros(200);

/// After a write that took longer than this, the core sleeps through the next write. The limit allows for two wake-ups.
pub(super) const QUICK_WRITE_MAX: Duration = Duration::from_micros(300);

/// How long a core may busy-poll for a client. A client that sends its next request immediately is back within 20 µs.
const AWAKE_FOR_CLIENT_MAX: Duration = Duration::from_micros(50);

/// The longest sleep that still suggests a client sending requests back to back. It allows for two CPUs waking up.
const NEAR: Duration = Duration::from_micros(200);

/// A different client that arrives sooner than this indicates many concurrent clients. A core that sleeps until more
/// requests have gathered serves them equally fast, with fewer polls.
const CROWDED: Duration = Duration::from_micros(8);
/// How many recent clients are remembered, to distinguish a returning client from a new one.
const KNOWN: usize = 4;

/// The initial number of consecutive short sleeps after which a core busy-polls. It doubles whenever polling was
/// wasted.
const TRIAL_AFTER_MIN: u32 = 2;
const TRIAL_AFTER_MAX: u32 = 1 << 10;

/// Decides from the recent waits for clients whether to busy-poll in the next wait. If polling succeeds less than half
/// of the time, attempts become rare, so a core sleeps between requests that arrive at random, 100 µs apart.
pub(super) struct Habit {
    /// The number of consecutive sleeps that were no longer than [`NEAR`].
    near: u32,
    /// The number of consecutive short sleeps that is currently required before busy polling.
    trial_after: u32,
    /// The tokens of the last clients that ended a wait. The entry at `next` is replaced next.
    known: [u64; KNOWN],
    next: usize,
}

impl Habit {
    pub(super) fn new() -> Habit {
        Habit {
            near: 0,
            trial_after: TRIAL_AFTER_MIN,
            known: [u64::MAX; KNOWN],
            next: 0,
        }
    }

    /// Returns how long the next wait should busy-poll.
    pub(super) fn awake(&self) -> Duration {
        match self.near >= self.trial_after {
            true => AWAKE_FOR_CLIENT_MAX,
            false => Duration::ZERO,
        }
    }

    /// Records the outcome of the wait for which [`Habit::awake`] was called. `client` is the connection that ended it,
    /// if any.
    pub(super) fn note(&mut self, waited: Duration, client: Option<u64>) {
        let is_back = client.is_none_or(|client| self.is_back(client));
        let in_vain = waited > AWAKE_FOR_CLIENT_MAX || waited < CROWDED && !is_back;
        match (self.awake().is_zero(), in_vain) {
            (true, _) if waited <= NEAR => self.near += 1,
            (true, _) => self.near = 0,
            (false, false) => self.trial_after = (self.trial_after / 2).max(TRIAL_AFTER_MIN),
            (false, true) => {
                self.near = 0;
                self.trial_after = (self.trial_after * 2).min(TRIAL_AFTER_MAX);
            }
        }
    }

    fn is_back(&mut self, client: u64) -> bool {
        let is_known = self.known.contains(&client);
        if !is_known {
            self.known[self.next] = client;
            self.next = (self.next + 1) % KNOWN;
        }
        is_known
    }
}

/// How an idle wait ended.
#[derive(Debug)]
pub(super) enum Dozed {
    /// This many events are ready.
    Events(usize),
    /// Only the alarm was triggered, so the caller must check its condition again.
    Rung,
    Interrupted,
    Over,
    /// The kernel is older than 5.11, or a seccomp filter forbids `epoll_pwait2`.
    Unable,
}

/// Waits until the set has events. Busy-polls for up to `awake`, and then sleeps for up to `asleep`.
#[expect(clippy::disallowed_methods, reason = "rt owns the clock")]
pub(super) fn doze(alarm: &Alarm, set: &mut Epoll, awake: Duration, asleep: Duration) -> Dozed {
    if !awake.is_zero() {
        let began = Instant::now();
        while began.elapsed() < awake {
            if alarm.is_rung() {
                return Dozed::Rung;
            }
            std::thread::yield_now();
            match sleep(set, Duration::ZERO) {
                Dozed::Over => {}
                dozed => return dozed,
            }
        }
    }
    let slept = alarm.sleep_unless_rung(|| sleep(set, asleep));
    slept.unwrap_or(Dozed::Rung)
}

/// Sleeps until the set has events, for at most `pause`.
fn sleep(set: &mut Epoll, pause: Duration) -> Dozed {
    match set.wait(pause) {
        Ok(0) => Dozed::Over,
        Ok(count) => Dozed::Events(count),
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Dozed::Interrupted,
        Err(_) => Dozed::Unable,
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
        set.watch(libc::EPOLL_CTL_ADD, &alarm.fd, READABLE | EDGE, 7)
            .expect("watched");
        set
    }

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn an_alarm_ends_the_doze_it_is_rung_in_and_no_other() {
        let alarm = Arc::new(Alarm::new().expect("a descriptor"));
        let waker = Waker::from(Arc::clone(&alarm));
        let mut set = set_with(&alarm);
        let mut doze = |awake, asleep| doze(&alarm, &mut set, awake, asleep);
        if matches!(doze(Duration::ZERO, Duration::ZERO), Dozed::Unable) {
            eprintln!("skipped: this kernel has no epoll_pwait2");
            return;
        }
        for (awake, asleep) in [(Duration::ZERO, LONG), (LONG, Duration::ZERO)] {
            let case = format!("awake for {awake:?}, asleep for {asleep:?}");
            waker.wake_by_ref();
            alarm.listen();
            let dozed = doze(awake.min(AWAKE_FOR_DISK_MAX), Duration::ZERO);
            assert!(matches!(dozed, Dozed::Over), "{case}: {dozed:?}");
            waker.wake_by_ref();
            let dozed = doze(awake, asleep);
            assert!(matches!(dozed, Dozed::Rung), "{case}: {dozed:?}");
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
                alarm.ring();
            }
        });
        alarm.listen();
        let dozed = doze(&alarm, &mut set, Duration::ZERO, LONG);
        // `Rung`: the alarm came between setting `asleep` and the sleep.
        let woken = matches!(dozed, Dozed::Events(1) | Dozed::Rung | Dozed::Unable);
        assert!(woken, "{dozed:?}");
        ringer.join().expect("it rang");
    }

    /// Simulates waits of the given lengths in µs, ended by `clients` clients in rotation. Returns how many began with
    /// busy polling.
    fn awake_of_crowd(
        habit: &mut Habit,
        clients: u64,
        waits: impl IntoIterator<Item = u64>,
    ) -> usize {
        let mut awake = 0;
        for (client, micros) in (0..clients).cycle().zip(waits) {
            awake += usize::from(!habit.awake().is_zero());
            habit.note(Duration::from_micros(micros), Some(client));
        }
        awake
    }

    fn awake_of(habit: &mut Habit, waits: impl IntoIterator<Item = u64>) -> usize {
        awake_of_crowd(habit, 1, waits)
    }

    #[test]
    fn a_core_stays_awake_for_a_client_that_is_back_at_once() {
        let mut habit = Habit::new();
        assert_eq!(awake_of(&mut habit, [90, 90]), 0, "asleep: seen late");
        assert_eq!(awake_of(&mut habit, [15; 100]), 100);
        assert_eq!(awake_of(&mut habit, [5000, 90, 90, 90, 90, 15]), 2);
        assert_eq!(awake_of(&mut habit, [5000; 100]), 1);
    }

    #[test]
    fn a_core_sleeps_when_staying_awake_is_in_vain() {
        let mut habit = Habit::new();
        assert!(awake_of(&mut habit, [100; 10_000]) < 20);
        // The core resumes busy polling once that pays again.
        assert!(awake_of(&mut habit, [15; 2000]) > 900);
    }

    #[test]
    fn a_core_sleeps_while_a_crowd_gathers() {
        for (clients, micros, most) in [(64, 5, false), (64, 15, true), (KNOWN as u64, 5, true)] {
            let awake = awake_of_crowd(&mut Habit::new(), clients, [micros; 10_000]);
            assert_eq!(awake > 9_000, most, "{clients} {micros} µs apart: {awake}");
            assert_eq!(awake < 20, !most, "{clients} {micros} µs apart: {awake}");
        }
    }
}
