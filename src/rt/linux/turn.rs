//! When the loop that owns the sockets lets the reactor turn, and how it lets other tasks run in between.
//!
//! The executors of both backends fire timers and deliver wake-ups from other threads only when every task is pending
//! (docs/decisions/0002-yields.md).

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// How long the reactor may be left alone. A turn of glommio's costs some five microseconds (four `io_uring_enter`, two
/// timers): a loop with a crowd waiting takes one per interval, not one per handful of requests. A background slice
/// takes as long (`store/pace.rs`), so timers wait no longer than behind one of those.
pub(super) const INTERVAL_MAX: Duration = Duration::from_micros(200);

/// The same while nobody waits for anything soon: the reactor then brings only the ends of long sleeps, and what other
/// threads say to background tasks. A doze lasts as long, and should not be shorter: a timer due before all others of
/// the CPU (the clock ticks every 4 ms) is set and cancelled in hardware, for which a virtual machine must ask its
/// host. That cost 4 µs of each wait at 1 ms, nothing at 10 ms.
const INTERVAL_QUIET_MAX: Duration = Duration::from_millis(10);

/// A sleep of this length or more may end late by twice [`INTERVAL_QUIET_MAX`].
const LONG_SLEEP: Duration = Duration::from_millis(10);

thread_local! {
    /// The number of waits that the reactor must end soon: yields and short sleeps.
    static IMPATIENT: Cell<usize> = const { Cell::new(0) };
    /// How often tasks other than the loop have been polled.
    static POLLS: Cell<u64> = const { Cell::new(0) };
}

/// How many generations of tasks that wake each other run before the loop dozes anyway.
const GENERATIONS_MAX: usize = 16;

/// How long the reactor may be left alone now.
pub(super) fn interval_max() -> Duration {
    match IMPATIENT.get() {
        0 => INTERVAL_QUIET_MAX,
        _ => INTERVAL_MAX,
    }
}

/// Held during a wait that the reactor must end soon.
pub(super) struct Impatient(());

impl Impatient {
    pub(super) fn new() -> Impatient {
        IMPATIENT.set(IMPATIENT.get() + 1);
        Impatient(())
    }

    /// `None` if the sleep is long.
    pub(super) fn sleeper(pause: Duration) -> Option<Impatient> {
        (pause < LONG_SLEEP).then(Impatient::new)
    }
}

impl Drop for Impatient {
    fn drop(&mut self) {
        IMPATIENT.set(IMPATIENT.get() - 1);
    }
}

/// Lets the other ready tasks run, but not the reactor: it wakes itself, so only a caller that watches the time may use
/// it ([`INTERVAL_MAX`]).
#[derive(Default)]
pub(super) struct Pass(bool);

impl Future for Pass {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.0, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Counts the polls of a task.
pub(super) async fn counted(task: impl Future<Output = ()>) {
    let mut task = std::pin::pin!(task);
    std::future::poll_fn(|cx| {
        POLLS.set(POLLS.get() + 1);
        task.as_mut().poll(cx)
    })
    .await;
}

/// Runs all ready tasks, and those they make ready: they would otherwise wait for the whole doze.
pub(super) async fn settle() {
    for _ in 0..GENERATIONS_MAX {
        let before = POLLS.get();
        Pass::default().await;
        if POLLS.get() == before {
            return;
        }
    }
}
