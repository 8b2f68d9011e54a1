//! A short sleep in `epoll_wait` itself, before a core parks in its executor.
//!
//! ```text
//! nothing to do ─▶ doze, for a while ─┬─ a socket is ready, a write has ended, or the alarm was rung ─▶ go on
//!                                     ├─ interrupted: something is for glommio's rings ─▶ reactor
//!                                     └─ over ─▶ park in the executor
//! ```
//!
//! Under glommio, a park and its wake-up cost a dozen system calls (two rings are linked, two timers cancelled and set,
//! a barrier sent to all CPUs); a doze costs one. Under load the next request is a few microseconds away, so most waits
//! end here, and the CPU idles meanwhile.
//!
//! A doze begins awake, polling, where its end is near: to sleep and be woken takes longer, and costs both sides more
//! CPU time (docs/decisions/0010-awake.md):
//! - while one short write is all that is in flight, so that few wait for it, and the disk has been quick;
//! - while the last waits were short ([`Habit`]): a client that goes on as soon as it has its answer is back within 20
//!   µs. Not while a crowd arrives one by one: it is cheaper to sleep until there are several.
//!
//! Each poll yields the CPU first: a client on this CPU, or a kernel worker that has to end the write on it, would
//! otherwise wait until the doze sleeps.
//!
//! What would wake the executor from its sleep, and how a doze deals with it:
//! - sockets: they are in the set.
//! - reads and writes of the io_uring backend: the core's ring is in the set (`uring/ring.rs`). The kernel finishes most
//!   of them on this thread, which it interrupts for that; the rest make the ring readable.
//! - calls on the I/O threads: each rings the [`Alarm`] when it has finished (`io_threads.rs`).
//! - other cores: they wake whatever waker is registered, which here is an [`Alarm`]: a flag if this core is awake, and
//!   an eventfd in the set if it sleeps.
//! - timers of other tasks and pings of the watchdog: late by at most two dozes (`turn.rs`), because
//!   a doze that brings nothing is followed by a park, an interrupted one by a turn (or, while the ring is
//!   busy, by another doze), and none begins when the reactor is due for a turn.

use std::io;
use std::time::{Duration, Instant};

use super::alarm::Alarm;
use crate::rt::epoll::Epoll;

/// How long a doze may stay awake for the disk: twice what a healthy one takes, and little for a slow one.
pub(super) const AWAKE_FOR_DISK_MAX: Duration = Duration::from_micros(200);

/// After a write that took longer, the core sleeps through the next. That leaves room for being woken twice.
pub(super) const QUICK_WRITE_MAX: Duration = Duration::from_micros(300);

/// How long it may stay awake for a client. One that goes on as soon as it has its answer is back within 20 µs.
const AWAKE_FOR_CLIENT_MAX: Duration = Duration::from_micros(50);

/// How long a core sleeps for such a client at most: two CPUs have to wake up in between.
const NEAR: Duration = Duration::from_micros(200);

/// A different client that comes sooner than this is one of a crowd, which keeps the core busy by itself: a core that
/// sleeps until more have come serves it as fast, with fewer polls.
const CROWDED: Duration = Duration::from_micros(8);
/// How many clients are remembered, to tell one that is back from a new one.
const KNOWN: usize = 4;

/// How many short sleeps in a row make a core stay awake. Doubles each time that was in vain.
const TRIAL_AFTER_MIN: u32 = 2;
const TRIAL_AFTER_MAX: u32 = 1 << 10;

/// Judges by the last waits for clients whether to stay awake in the next. Where that pays less than half of the time,
/// trials become rare: a core sleeps between requests that come at random, 100 µs apart.
pub(super) struct Habit {
    /// Sleeps in a row no longer than [`NEAR`].
    near: u32,
    trial_after: u32,
    /// The last clients to end a wait, by token; the one at `next` is replaced next.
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

    /// How long to stay awake now.
    pub(super) fn awake(&self) -> Duration {
        match self.near >= self.trial_after {
            true => AWAKE_FOR_CLIENT_MAX,
            false => Duration::ZERO,
        }
    }

    /// Records the end of the wait that [`Habit::awake`] was asked about. `client` ended it, if any did.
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

/// How a doze ended.
#[derive(Debug)]
pub(super) enum Dozed {
    /// With this many events.
    Events(usize),
    /// By the alarm alone: the condition waited for must be checked again.
    Rung,
    Interrupted,
    Over,
    /// The kernel is older than 5.11, or a filter forbids the call.
    Unable,
}

/// Waits until the set has events: awake for up to `awake`, then asleep for up to `asleep`.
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

    /// Plays waits of so many µs, ended by `clients` clients in turn. Returns how many began awake.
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
        // And it does not stay that way for ever.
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
