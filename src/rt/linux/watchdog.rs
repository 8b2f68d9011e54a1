//! The watchdog thread. It pings every core, which wakes a hung executor, and aborts the process if a core stays
//! unresponsive.
//!
//! ```text
//! every 20 ms:  core answered the last ping?  yes: ping again (busy: now, parked: once a second)
//!                                             no:  ping again (after SUSPICION once a second);
//!                                                  unanswered for WATCHDOG_PATIENCE: abort
//! ping = wake the core's heartbeat task from outside; answer = that task ran
//! ```
//!
//! A ping also repairs a hang: a wake-up from another thread revived every executor that glommio 0.9.0 had put to sleep
//! with runnable tasks (59 of 59). The design leaves no known way into that state, so this is a second line of defence.
//!
//! A core is pinged from its start, but can cause an abort only once it has opened its sockets. Before that, recovery
//! may read a mapped file for a long time, and no client is waiting.
//!
//! Time counts only while this thread runs, so the cores get a chance to respond after the process was stopped or the
//! host was suspended. For a runnable core only its CPU time counts: on an overloaded host it may be slow without being
//! stuck, and an abort would make that worse. The same applies to a core in an uninterruptible disk wait (state D),
//! during which the process could not end anyway.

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
/// How often the watchdog checks the cores while all of them are parked.
const IDLE: Duration = Duration::from_millis(50);
/// How often a parked core is pinged.
const PARKED: Duration = Duration::from_secs(1);
/// Once a core has been unresponsive for this long, the watchdog takes its thread state and CPU time into account.
const SUSPICION: Duration = Duration::from_millis(200);
/// How long an abort waits for its message to be written.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// The heartbeat state of one core, shared with the watchdog.
#[derive(Default)]
pub(super) struct Pulse {
    beats: AtomicU64,
    parked: AtomicBool,
    /// True once the core has opened its sockets. From then on, an unresponsive core aborts the process.
    serving: AtomicBool,
    /// The body has returned: no more heartbeats are expected.
    done: AtomicBool,
    thread: AtomicI32,
    heart: Mutex<Option<Waker>>,
}

/// While held, the core counts as parked.
pub(super) struct Parked<'a>(&'a Pulse);

impl Pulse {
    /// The heartbeat task. It increments the counter on every wake-up, and never ends.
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
    /// How long the oldest unanswered ping has waited, counting only time in which the core could have responded.
    silent: Duration,
    /// The CPU time of the core's thread at the last check.
    ran: Duration,
}

impl Patient {
    fn new(pulse: Arc<Pulse>) -> Patient {
        Patient {
            pulse,
            // No core reaches this count, so the first check sends a ping.
            beats: u64::MAX,
            since_ping: PARKED,
            silent: Duration::ZERO,
            ran: Duration::ZERO,
        }
    }

    /// Checks the core and pings it if a ping is due. Returns true if it has been unresponsive for too long.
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
        // A ping queued at a stuck core holds a reference to its waker, and glommio counts references in 16 bits. The
        // disk may block a core for hours. At one ping per second, the counter lasts for nine hours.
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
        // At the first check `before` is outdated, so all of `passed` counts.
        ran.saturating_sub(before).min(passed)
    }
}

/// Returns the CPU time of a thread that is runnable or waiting for the disk. Returns `None` if it is sleeping, or if
/// the kernel does not report it.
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

/// Aborts the process because a core is unresponsive. All acknowledged writes are in the WAL.
#[expect(
    clippy::print_stderr,
    reason = "the process aborts, so the log writer would not print this"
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

/// Describes the thread's state and the kernel function in which it waits, for the abort message.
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

/// Reads a file of the thread from `/proc`. Returns an empty string on failure.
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

    /// Waits up to `patience` until `count` stops changing (if `standstill`) or changes (otherwise). Returns whether
    /// that happened.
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
        // This thread acts as the core: it is runnable, but uses almost no CPU time.
        pulse.runs_on(super::super::preflight::thread_id());
        let mut patient = Patient::new(pulse);
        let seconds = 20;
        for _ in 0..seconds * 50 {
            assert!(!patient.look(BUSY), "it is not given up");
        }
        let pings = pings.0.load(Ordering::Relaxed);
        assert!((seconds - 2..seconds + 20).contains(&pings), "{pings}");
    }

    /// Provokes the hang that the design avoids, with a short preemption timer and a latency queue. An executor that
    /// sleeps with a runnable task has no timer or event left to wake it, so only the ping does.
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
