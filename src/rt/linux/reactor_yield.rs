//! Decides when the event loop yields to the reactor, and lets other tasks run in between.
//!
//! The executors of both backends fire timers and deliver wake-ups from other threads only when every task is pending
//! (docs/decisions/0002-yields.md).

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::rt::threaded::Clock;

/// The longest interval between two runs of the reactor while an urgent wait exists. A run of glommio's reactor costs
/// about 5 µs (four `io_uring_enter`, two timers), so a busy event loop runs it once per interval instead of every few
/// requests. A time quantum of background work is equally long (`store/compaction/pace.rs`), so timers are delayed no
/// more than by one quantum.
pub(super) const INTERVAL_MAX: Duration = Duration::from_micros(200);

/// The longest interval between two runs of the reactor while no urgent wait exists. The reactor then only ends long
/// sleeps and delivers other threads' wake-ups to background tasks.
///
/// An idle wait lasts equally long, and should not be shorter. A timer that is due before all others on the CPU (the
/// clock ticks every 4 ms) is set and cancelled in hardware, which in a virtual machine needs an exit to the host. That
/// cost 4 µs per wait at 1 ms, and nothing at 10 ms.
const INTERVAL_IDLE_MAX: Duration = Duration::from_millis(10);

/// A sleep of this length or more may end late by twice [`INTERVAL_IDLE_MAX`].
const LONG_SLEEP: Duration = Duration::from_millis(10);

thread_local! {
    /// The number of waits that the reactor must end soon: yields and short sleeps.
    static URGENT_WAITS: Cell<usize> = const { Cell::new(0) };
    /// The number of tasks that have yielded, and that only wait for the reactor to run.
    static YIELDED_TASKS: Cell<usize> = const { Cell::new(0) };
    /// How often tasks other than the loop have been polled.
    static POLLS: Cell<u64> = const { Cell::new(0) };
    /// How long those polls have taken, in nanoseconds.
    static TASK_TIME: Cell<u64> = const { Cell::new(0) };
}

/// How many rounds of tasks that wake each other may run before the event loop starts its idle wait anyway.
const GENERATIONS_MAX: usize = 16;

/// Returns the longest interval that is currently allowed between two runs of the reactor.
pub(super) fn interval_max() -> Duration {
    match URGENT_WAITS.get() {
        0 => INTERVAL_IDLE_MAX,
        _ => INTERVAL_MAX,
    }
}

/// Held during a wait that the reactor must end soon.
pub(super) struct UrgentWait(());

impl UrgentWait {
    pub(super) fn new() -> UrgentWait {
        URGENT_WAITS.set(URGENT_WAITS.get() + 1);
        UrgentWait(())
    }

    /// `None` if the sleep is long.
    pub(super) fn for_sleep(pause: Duration) -> Option<UrgentWait> {
        (pause < LONG_SLEEP).then(UrgentWait::new)
    }
}

impl Drop for UrgentWait {
    fn drop(&mut self) {
        URGENT_WAITS.set(URGENT_WAITS.get() - 1);
    }
}

/// Held by a task during a yield. The task has more work to do, so the core must not sleep.
pub(super) struct YieldedTask {
    _urgent: UrgentWait,
}

impl YieldedTask {
    pub(super) fn new() -> YieldedTask {
        YIELDED_TASKS.set(YIELDED_TASKS.get() + 1);
        YieldedTask { _urgent: UrgentWait::new() }
    }

    pub(super) fn exists() -> bool {
        YIELDED_TASKS.get() > 0
    }
}

impl Drop for YieldedTask {
    fn drop(&mut self) {
        YIELDED_TASKS.set(YIELDED_TASKS.get() - 1);
    }
}

/// A future that lets the other ready tasks run, but not the reactor, because it wakes itself. Only a caller that
/// tracks when the reactor is due ([`INTERVAL_MAX`]) may use it.
#[derive(Default)]
pub(super) struct YieldToTasks(bool);

impl Future for YieldToTasks {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.0, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Counts and times the polls of a task. The first poll is not timed, because it is part of the work that spawns the
/// task.
pub(super) async fn counted(task: impl Future<Output = ()>) {
    let mut task = std::pin::pin!(task);
    let mut was_polled = false;
    std::future::poll_fn(|cx| {
        POLLS.set(POLLS.get() + 1);
        let began = std::mem::replace(&mut was_polled, true).then(Clock::start);
        let polled = task.as_mut().poll(cx);
        if let Some(began) = began {
            TASK_TIME.set(TASK_TIME.get() + began.now().0);
        }
        polled
    })
    .await;
}

/// The time for which the tasks of this thread, other than the event loop, have run.
pub(in crate::rt) fn task_time() -> Duration {
    Duration::from_nanos(TASK_TIME.get())
}

/// Runs all ready tasks and the tasks that they wake, which would otherwise be delayed by the entire idle wait.
pub(super) async fn run_ready_tasks() {
    for _ in 0..GENERATIONS_MAX {
        let before = POLLS.get();
        YieldToTasks::default().await;
        if POLLS.get() == before {
            return;
        }
    }
}
