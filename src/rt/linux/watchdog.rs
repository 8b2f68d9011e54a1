//! A thread that asks every core for a sign of life, revives a sleeping one and ends the process for a dead one.
//!
//! ```text
//! every 20 ms:  core answered the last ping?  yes: ping again (busy: now, parked: once a second)
//!                                             no:  ping again (after SUSPICION once a second);
//!                                                  unanswered for WATCHDOG_PATIENCE: abort
//! ping = wake the core's heartbeat task from outside; answer = that task ran
//! ```
//!
//! The ping is also the cure: a foreign wake revived every executor that glommio 0.9.0 had put to sleep with work at
//! hand (59 of 59). The design leaves no known way into that sleep; this is the second line of defence.
//!
//! A core is pinged from its start, but the process is ended only for a core that has opened its sockets: recovery may
//! read a file map for a long time, and nobody waits for answers yet.
//!
//! Time counts only while this thread runs: after the process was stopped or the machine suspended, the cores get a
//! chance to answer first. For a core that is ready to run, only the CPU time it got counts: on a crowded machine it
//! may be slow without being stuck, and an abort would make that worse. The same goes for a core that the kernel holds
//! until the disk answers (state D): the process could not end before that either.

#![expect(
    clippy::disallowed_types,
    reason = "the heartbeat's waker crosses threads"
)]

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use crate::base::limits::WATCHDOG_PATIENCE;

/// How often a busy core is pinged. The wake-up costs it no system call.
const BUSY: Duration = Duration::from_millis(20);
/// How often this thread looks when every core is parked.
const IDLE: Duration = Duration::from_millis(50);
/// How often a parked core is pinged.
const PARKED: Duration = Duration::from_secs(1);
/// A core that has been silent for this long is looked at more closely.
const SUSPICION: Duration = Duration::from_millis(200);
/// How long an abort waits for its message to be written.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// What a core and the watchdog share.
#[derive(Default)]
pub(super) struct Pulse {
    beats: AtomicU64,
    parked: AtomicBool,
    /// Sockets are open: from now on silence is fatal.
    serving: AtomicBool,
    /// The body has returned: no more heartbeats are expected.
    done: AtomicBool,
    thread: AtomicI32,
    heart: Mutex<Option<Waker>>,
}

/// While held, the core counts as parked.
pub(super) struct Parked<'a>(&'a Pulse);

impl Pulse {
    /// The heartbeat task: beats once for every wake-up, never ends.
    pub(super) async fn beat(self: Arc<Self>) {
        poll_fn(|cx| {
            self.beats.fetch_add(1, Ordering::Release);
            let mut heart = self.heart.lock().unwrap_or_else(PoisonError::into_inner);
            if !heart
                .as_ref()
                .is_some_and(|waker| waker.will_wake(cx.waker()))
            {
                *heart = Some(cx.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    pub(super) fn runs_on(&self, thread: i32) {
        self.thread.store(thread, Ordering::Relaxed);
    }

    pub(super) fn serve(&self) {
        self.serving.store(true, Ordering::Relaxed);
    }

    pub(super) fn finish(&self) {
        self.done.store(true, Ordering::Relaxed);
        self.heart
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
    }

    pub(super) fn park(&self) -> Parked<'_> {
        self.parked.store(true, Ordering::Relaxed);
        Parked(self)
    }

    fn ping(&self) {
        let heart = self.heart.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(waker) = &*heart {
            waker.wake_by_ref();
        }
    }
}

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        self.0.parked.store(false, Ordering::Relaxed);
    }
}

/// One core as the watchdog sees it.
struct Patient {
    pulse: Arc<Pulse>,
    /// Beats counted when the last ping was sent.
    beats: u64,
    since_ping: Duration,
    /// How long the oldest unanswered ping has waited, as far as that counts.
    silent: Duration,
    /// CPU time the core's thread had used when last looked at.
    ran: Duration,
}

impl Patient {
    fn new(pulse: Arc<Pulse>) -> Patient {
        Patient {
            pulse,
            // No core has counted so many, so the first look pings.
            beats: u64::MAX,
            since_ping: PARKED,
            silent: Duration::ZERO,
            ran: Duration::ZERO,
        }
    }

    /// True when the core must be given up.
    fn look(&mut self, passed: Duration) -> bool {
        if self.pulse.done.load(Ordering::Relaxed) {
            return false;
        }
        let beats = self.pulse.beats.load(Ordering::Acquire);
        let serving = self.pulse.serving.load(Ordering::Relaxed);
        let answered = beats != self.beats;
        self.since_ping += passed;
        self.silent = if serving && !answered {
            self.silent + self.counting(passed)
        } else {
            Duration::ZERO
        };
        // A ping queued at a stuck core holds a reference to its waker, and glommio counts those in 16 bits. The disk may
        // hold a core for hours: pinged once a second, it can be silent for nine.
        let quick = if answered {
            !self.pulse.parked.load(Ordering::Relaxed)
        } else {
            serving && self.silent < SUSPICION
        };
        if self.since_ping >= if quick { BUSY } else { PARKED } {
            self.beats = beats;
            self.since_ping = Duration::ZERO;
            self.pulse.ping();
        }
        self.silent >= WATCHDOG_PATIENCE
    }

    /// How much of the time that has passed the core could have used to answer.
    fn counting(&mut self, passed: Duration) -> Duration {
        if self.silent < SUSPICION {
            return passed;
        }
        let thread = self.pulse.thread.load(Ordering::Relaxed);
        let before = self.ran;
        let Some(ran) = running_time(thread) else {
            return passed;
        };
        self.ran = ran;
        // At the first look `before` is old: all of `passed` counts.
        ran.saturating_sub(before).min(passed)
    }
}

/// The CPU time of a thread that is ready to run or held by the disk; `None` if it sleeps, or if the kernel does not
/// say.
fn running_time(thread: i32) -> Option<Duration> {
    let state = task_file(thread, "stat");
    let (_, state) = state.rsplit_once(") ")?;
    let used = task_file(thread, "schedstat");
    let nanoseconds = used.split_whitespace().next()?.parse().ok()?;
    state
        .starts_with(['R', 'D'])
        .then(|| Duration::from_nanos(nanoseconds))
}

/// Watches until `end` is dropped.
#[expect(clippy::disallowed_methods, reason = "rt owns the clock")]
pub(super) fn watch(pulses: Vec<Arc<Pulse>>, end: &Receiver<()>) {
    let mut patients: Vec<Patient> = pulses.into_iter().map(Patient::new).collect();
    let mut looked = Instant::now();
    loop {
        let idle = patients.iter().all(|patient| {
            patient.pulse.parked.load(Ordering::Relaxed) && patient.silent.is_zero()
        });
        let pause = if idle { IDLE } else { BUSY };
        if end.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        let now = Instant::now();
        let passed = now.duration_since(looked).min(2 * pause);
        looked = now;
        for (core, patient) in patients.iter_mut().enumerate() {
            if patient.look(passed) {
                give_up(core, patient.pulse.thread.load(Ordering::Relaxed));
            }
        }
    }
}

/// Ends the process: what was acknowledged is in the WAL, and a core that answers nobody helps nobody.
#[expect(
    clippy::print_stderr,
    reason = "the last words; there is nobody left to log them"
)]
#[expect(
    clippy::disallowed_methods,
    reason = "the one thread that must not wait"
)]
fn give_up(core: usize, thread: i32) -> ! {
    // The message may never get out: if the reader of our standard error has stopped, the write blocks.
    let spawned = std::thread::Builder::new().spawn(|| {
        std::thread::sleep(LAST_WORDS);
        std::process::abort()
    });
    if spawned.is_err() {
        std::process::abort();
    }
    eprintln!(
        "error: core {core} has not answered for {} ms{}; the node stops\n\
         hint: start it again, everything answered OK is on disk; please report the line above",
        WATCHDOG_PATIENCE.as_millis(),
        whereabouts(thread)
    );
    std::process::abort()
}

/// What the kernel says the thread is doing: the first thing a reader of the message will ask.
fn whereabouts(thread: i32) -> String {
    let status = task_file(thread, "status");
    let state = status
        .lines()
        .find_map(|line| line.strip_prefix("State:"))
        .map_or("unknown", str::trim);
    format!(
        " (thread {thread}: {state}, in kernel function {:?})",
        task_file(thread, "wchan")
    )
}

/// What the kernel tells of a thread; empty when it does not.
#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
fn task_file(thread: i32, name: &str) -> String {
    std::fs::read(format!("/proc/self/task/{thread}/{name}"))
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use glommio::{Latency, LocalExecutorBuilder, Placement, Shares};

    use super::*;

    /// Waits until `count` stands still (`standstill`) or moves, for at most `patience`. Returns whether it did.
    #[expect(clippy::disallowed_methods, reason = "the observer is a plain thread")]
    fn comes_to(count: &AtomicU64, standstill: bool, patience: Duration) -> bool {
        const STILL: Duration = Duration::from_millis(300);
        let began = Instant::now();
        while began.elapsed() < patience {
            let before = count.load(Ordering::Relaxed);
            std::thread::sleep(STILL);
            if (count.load(Ordering::Relaxed) == before) == standstill {
                return true;
            }
        }
        false
    }

    /// More than 32767 unanswered pings would end the process.
    #[test]
    fn a_core_that_the_disk_holds_is_pinged_rarely() {
        #[derive(Default)]
        struct Pings(AtomicU64);
        impl std::task::Wake for Pings {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let pings = Arc::<Pings>::default();
        let pulse = Arc::<Pulse>::default();
        *pulse.heart.lock().expect("no panic") = Some(Arc::clone(&pings).into());
        pulse.serve();
        // This thread takes the part of the core: it is ready to run, and gets next to no CPU time.
        pulse.runs_on(super::super::preflight::thread_id());
        let mut patient = Patient::new(pulse);
        let seconds = 20;
        for _ in 0..seconds * 50 {
            assert!(!patient.look(BUSY), "it is not given up");
        }
        let pings = pings.0.load(Ordering::Relaxed);
        assert!((seconds - 2..seconds + 20).contains(&pings), "{pings}");
    }

    /// Provokes the hang this design avoids, with a short preemption timer and a latency queue. An executor that sleeps
    /// with a task at hand has no timer and no event left to wake it; only the ping does.
    #[test]
    fn a_ping_revives_an_executor_that_sleeps_with_work_at_hand() {
        if let Err(why) = super::super::preflight() {
            eprintln!("skipped: {why}");
            return;
        }
        let count = Arc::new(AtomicU64::new(0));
        let over = Arc::new(AtomicBool::new(false));
        let pulse = Arc::<Pulse>::default();
        let cpu = super::super::available_cpus().expect("a mask")[0];
        let executor = {
            let (count, over, pulse) = (Arc::clone(&count), Arc::clone(&over), Arc::clone(&pulse));
            LocalExecutorBuilder::new(Placement::Fixed(cpu))
                .preempt_timer(Duration::from_micros(100))
                .spawn(move || async move {
                    glommio::spawn_local(Arc::clone(&pulse).beat()).detach();
                    let hasty = glommio::executor().create_task_queue(
                        Shares::default(),
                        Latency::Matters(Duration::from_micros(200)),
                        "hasty",
                    );
                    let busy = async move {
                        while !over.load(Ordering::Relaxed) {
                            count.fetch_add(1, Ordering::Relaxed);
                            #[expect(clippy::disallowed_methods, reason = "the provocation")]
                            glommio::yield_if_needed().await;
                        }
                    };
                    glommio::spawn_local_into(busy, hasty)
                        .expect("the queue exists")
                        .await;
                    pulse.finish();
                })
                .expect("preflight has passed")
        };
        let watched = || {
            let pulse = Arc::clone(&pulse);
            let (end, ended) = mpsc::sync_channel::<()>(0);
            let thread = std::thread::Builder::new().spawn(move || watch(vec![pulse], &ended));
            (end, thread.expect("a thread"))
        };
        for round in 0..3 {
            if !comes_to(&count, true, Duration::from_secs(10)) {
                eprintln!("skipped: round {round}: no hang could be provoked on this machine");
                break;
            }
            let (end, thread) = watched();
            let revived = comes_to(&count, false, Duration::from_secs(20));
            assert!(revived, "round {round}: the ping did not revive it");
            drop(end);
            thread.join().expect("no panic");
        }
        // It may hang while it ends, too.
        let (end, thread) = watched();
        over.store(true, Ordering::Relaxed);
        executor.join().expect("it ends");
        drop(end);
        thread.join().expect("no panic");
    }
}
