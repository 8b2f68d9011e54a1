//! The watchdog thread. It pings every core, which wakes a hung executor, and aborts the process if a core stays
//! unresponsive.
//!
//! ```text
//! every 20 ms:  core answered the last ping?  yes: ping again (busy: now, parked: once a second)
//!                                             no:  ping again (after SUSPECT_AFTER once a second);
//!                                                  unanswered for WATCHDOG_TIMEOUT: abort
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

#![expect(clippy::disallowed_types, reason = "the heartbeat's waker crosses threads")]

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use crate::base::limits::WATCHDOG_TIMEOUT;
use crate::rt::dir_guard;
use crate::rt::log::journald;

/// How often a busy core is pinged. The wake-up costs it no system call.
const BUSY_PING_INTERVAL: Duration = Duration::from_millis(20);
/// How often the watchdog checks the cores while all of them are parked.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a parked core is pinged.
const PARKED_PING_INTERVAL: Duration = Duration::from_secs(1);
/// Once a core has been unresponsive for this long, the watchdog takes its thread state and CPU time into account.
const SUSPECT_AFTER: Duration = Duration::from_millis(200);
/// How often the watchdog checks that the data directory is still in its place.
const DIR_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long an abort waits for its message to be written.
const ABORT_MESSAGE_TIMEOUT: Duration = Duration::from_millis(500);

/// The heartbeat state of one core, shared with the watchdog. The core writes it whenever it parks, so it has cache
/// lines of its own.
#[repr(align(128))]
#[derive(Default)]
pub(super) struct Heartbeat {
    beats: AtomicU64,
    parked: AtomicBool,
    /// True once the core has opened its sockets. From then on, an unresponsive core aborts the process.
    serving: AtomicBool,
    /// The body has returned: no more heartbeats are expected.
    done: AtomicBool,
    thread: AtomicI32,
    task_waker: Mutex<Option<Waker>>,
}

/// While held, the core counts as parked.
pub(super) struct Parked<'a>(&'a Heartbeat);

impl Heartbeat {
    /// The heartbeat task. It increments the counter on every wake-up, and never ends.
    pub(super) async fn beat(self: Arc<Self>) {
        poll_fn(|cx| {
            self.beats.fetch_add(1, Ordering::Release);
            let mut task_waker = self.task_waker.lock().unwrap_or_else(PoisonError::into_inner);
            if !task_waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                *task_waker = Some(cx.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    pub(super) fn set_thread_id(&self, thread: i32) {
        self.thread.store(thread, Ordering::Relaxed);
    }

    pub(super) fn mark_serving(&self) {
        self.serving.store(true, Ordering::Relaxed);
    }

    pub(super) fn finish(&self) {
        self.done.store(true, Ordering::Relaxed);
        self.task_waker.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    pub(super) fn park(&self) -> Parked<'_> {
        self.parked.store(true, Ordering::Relaxed);
        Parked(self)
    }

    fn ping(&self) {
        let task_waker = self.task_waker.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(waker) = &*task_waker {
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
struct WatchedCore {
    heartbeat: Arc<Heartbeat>,
    /// Beats counted when the last ping was sent.
    beats: u64,
    since_ping: Duration,
    /// How long the oldest unanswered ping has waited, counting only time in which the core could have responded.
    silent: Duration,
    /// The CPU time of the core's thread at the last check.
    ran: Duration,
}

impl WatchedCore {
    fn new(heartbeat: Arc<Heartbeat>) -> WatchedCore {
        WatchedCore {
            heartbeat,
            // No core reaches this count, so the first check sends a ping.
            beats: u64::MAX,
            since_ping: PARKED_PING_INTERVAL,
            silent: Duration::ZERO,
            ran: Duration::ZERO,
        }
    }

    /// Checks the core and pings it if a ping is due. Returns true if it has been unresponsive for too long.
    fn check(&mut self, passed: Duration) -> bool {
        if self.heartbeat.done.load(Ordering::Relaxed) {
            return false;
        }
        let beats = self.heartbeat.beats.load(Ordering::Acquire);
        let serving = self.heartbeat.serving.load(Ordering::Relaxed);
        let answered = beats != self.beats;
        self.since_ping += passed;
        self.silent = if serving && !answered { self.silent + self.responsive_time(passed) } else { Duration::ZERO };
        // A ping queued at a stuck core holds a reference to its waker, and glommio counts references in 16 bits. The
        // disk may block a core for hours. At one ping per second, the counter lasts for nine hours.
        let quick = if answered {
            !self.heartbeat.parked.load(Ordering::Relaxed)
        } else {
            serving && self.silent < SUSPECT_AFTER
        };
        if self.since_ping >= if quick { BUSY_PING_INTERVAL } else { PARKED_PING_INTERVAL } {
            self.beats = beats;
            self.since_ping = Duration::ZERO;
            self.heartbeat.ping();
        }
        self.silent >= WATCHDOG_TIMEOUT
    }

    /// How much of the time that has passed the core could have used to answer.
    fn responsive_time(&mut self, passed: Duration) -> Duration {
        if self.silent < SUSPECT_AFTER {
            return passed;
        }
        let thread = self.heartbeat.thread.load(Ordering::Relaxed);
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
    state.starts_with(['R', 'D']).then(|| Duration::from_nanos(nanoseconds))
}

/// Watches until `end` is dropped.
#[expect(clippy::disallowed_methods, reason = "rt owns the clock")]
pub(super) fn watch(heartbeats: Vec<Arc<Heartbeat>>, end: &Receiver<()>) {
    let mut watched_cores: Vec<WatchedCore> = heartbeats.into_iter().map(WatchedCore::new).collect();
    let mut checked_at = Instant::now();
    let mut dir_check_at = checked_at;
    loop {
        let idle = watched_cores
            .iter()
            .all(|watched| watched.heartbeat.parked.load(Ordering::Relaxed) && watched.silent.is_zero());
        let pause = if idle { IDLE_CHECK_INTERVAL } else { BUSY_PING_INTERVAL };
        if end.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        let now = Instant::now();
        let passed = now.duration_since(checked_at).min(2 * pause);
        checked_at = now;
        if now >= dir_check_at {
            dir_check_at = now + DIR_CHECK_INTERVAL;
            dir_guard::check();
            dir_guard::check_logs();
        }
        for (core, watched) in watched_cores.iter_mut().enumerate() {
            if watched.check(passed) {
                abort_process(core, watched.heartbeat.thread.load(Ordering::Relaxed));
            }
        }
    }
}

/// Aborts the process because a core is unresponsive. All acknowledged writes are in the WAL.
#[expect(clippy::disallowed_methods, reason = "the one thread that must not wait")]
fn abort_process(core: usize, thread: i32) -> ! {
    // The message may never get out: if the reader of our standard error has stopped, the write blocks.
    let spawned = std::thread::Builder::new().spawn(|| {
        std::thread::sleep(ABORT_MESSAGE_TIMEOUT);
        std::process::abort()
    });
    if spawned.is_err() {
        std::process::abort();
    }
    // The log writer would not get to print this before the abort.
    journald::write_stderr(&format!(
        "error: core {core} has not answered for {} ms{}; the node stops\n\
         hint: start it again, everything answered OK is on disk; please report the line above\n",
        WATCHDOG_TIMEOUT.as_millis(),
        describe_thread(thread)
    ));
    std::process::abort()
}

/// Describes the thread's state and the kernel function in which it waits, for the abort message.
fn describe_thread(thread: i32) -> String {
    let status = task_file(thread, "status");
    let state = status.lines().find_map(|line| line.strip_prefix("State:")).map_or("unknown", str::trim);
    format!(" (thread {thread}: {state}, in kernel function {:?})", task_file(thread, "wchan"))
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
    use super::*;

    /// Waits up to `timeout` until `count` stops changing (if `standstill`) or changes (otherwise). Returns whether
    /// that happened.
    #[cfg(feature = "glommio")]
    #[expect(clippy::disallowed_methods, reason = "the observer is a plain thread")]
    fn wait_for_counter(count: &AtomicU64, standstill: bool, timeout: Duration) -> bool {
        const STILL: Duration = Duration::from_millis(300);
        let began = Instant::now();
        while began.elapsed() < timeout {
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
    fn core_blocked_on_the_disk_is_pinged_rarely() {
        #[derive(Default)]
        struct Pings(AtomicU64);
        impl std::task::Wake for Pings {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let pings = Arc::<Pings>::default();
        let heartbeat = Arc::<Heartbeat>::default();
        *heartbeat.task_waker.lock().expect("no panic") = Some(Arc::clone(&pings).into());
        heartbeat.mark_serving();
        // This thread acts as the core: it is runnable, but uses almost no CPU time.
        heartbeat.set_thread_id(super::super::preflight::thread_id());
        let mut watched = WatchedCore::new(heartbeat);
        let seconds = 20;
        for _ in 0..seconds * 50 {
            assert!(!watched.check(BUSY_PING_INTERVAL), "it is not given up");
        }
        let pings = pings.0.load(Ordering::Relaxed);
        assert!((seconds - 2..seconds + 20).contains(&pings), "{pings}");
    }

    /// Provokes the hang that the design avoids, with a short preemption timer and a latency queue. An executor that
    /// sleeps with a runnable task has no timer or event left to wake it, so only the ping does.
    #[test]
    #[cfg(feature = "glommio")]
    #[ignore = "long run"]
    fn a_ping_revives_an_executor_that_sleeps_with_work_at_hand() {
        use std::sync::mpsc;

        use glommio::{Latency, LocalExecutorBuilder, Placement, Shares};

        if let Err(why) = super::super::preflight() {
            eprintln!("skipped: {why}");
            return;
        }
        let count = Arc::new(AtomicU64::new(0));
        let over = Arc::new(AtomicBool::new(false));
        let heartbeat = Arc::<Heartbeat>::default();
        let cpu = super::super::available_cpus().expect("a mask")[0];
        let executor = {
            let count = Arc::clone(&count);
            let over = Arc::clone(&over);
            let heartbeat = Arc::clone(&heartbeat);
            LocalExecutorBuilder::new(Placement::Fixed(cpu))
                .preempt_timer(Duration::from_micros(100))
                .spawn(move || async move {
                    glommio::spawn_local(Arc::clone(&heartbeat).beat()).detach();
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
                    glommio::spawn_local_into(busy, hasty).expect("the queue exists").await;
                    heartbeat.finish();
                })
                .expect("preflight has passed")
        };
        let watched = || {
            let heartbeat = Arc::clone(&heartbeat);
            let (end, ended) = mpsc::sync_channel::<()>(0);
            let thread = std::thread::Builder::new().spawn(move || watch(vec![heartbeat], &ended));
            (end, thread.expect("a thread"))
        };
        for round in 0..3 {
            if !wait_for_counter(&count, true, Duration::from_secs(10)) {
                eprintln!("skipped: round {round}: no hang could be provoked on this machine");
                break;
            }
            let (end, thread) = watched();
            let revived = wait_for_counter(&count, false, Duration::from_secs(20));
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
