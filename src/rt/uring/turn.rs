//! The one yield: pending until the reactor itself has turned. And [`Pass`], which lets only other tasks run.
//!
//! glommio looks at its rings only when every task of the queue is pending, so a future that wakes itself is not a
//! yield: it keeps the queue busy and starves disk, timers and wake-ups from other threads (measured: until the
//! preemption timer fires, which we set to an hour). What works is to wait for a timer that is due by the time the
//! reactor looks: the executor then neither runs us again at once nor goes to sleep.
//!
//! Trap: the timer must not carry the task's own waker, or the yield ends at *any* wake-up. Two tasks that
//! wake each other around their yields would then alternate for ever inside one pass and the reactor would
//! never be visited. So the timer wakes a [`Bell`], which only the reactor rings.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use glommio::timer::Timer;

/// Longer than it takes to create and poll a timer, or it would be over before it is registered.
const AHEAD: Duration = Duration::from_nanos(400);

/// How long the reactor may be left alone. Its turn costs some five microseconds (four `io_uring_enter`, two timers): a
/// loop with a crowd waiting takes one per interval, not one per handful of requests. A background slice takes as long
/// (`store/pace.rs`), so timers and disk completions wait no longer than behind one of those.
pub(super) const INTERVAL_MAX: Duration = Duration::from_micros(200);

/// The same while nobody waits for anything soon: the reactor then brings only the ends of long sleeps, and what other
/// threads say to background tasks. A doze lasts as long, and should not be shorter: a timer due before all others of
/// the CPU (the clock ticks every 4 ms) is set and cancelled in hardware, for which a virtual machine must ask its
/// host. That cost 4 µs of each wait at 1 ms, nothing at 10 ms.
const INTERVAL_QUIET_MAX: Duration = Duration::from_millis(10);

/// A sleep of this length or more may end late by twice [`INTERVAL_QUIET_MAX`].
const LONG_SLEEP: Duration = Duration::from_millis(10);

thread_local! {
    /// An operation is queued that has not been submitted to the kernel: that takes a turn of the reactor.
    static AWAITED: Cell<bool> = const { Cell::new(false) };
    /// The number of disk operations in flight.
    static UNDER_WAY: Cell<usize> = const { Cell::new(0) };
    /// The number of waits that the reactor must end soon: disk, blocking calls, yields, short sleeps.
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

/// Held while a disk operation is in flight and somebody waits for it.
pub(super) struct UnderWay {
    _impatient: Impatient,
}

/// Notes an operation queued for the disk.
pub(super) fn queued() -> UnderWay {
    AWAITED.set(true);
    UNDER_WAY.set(UNDER_WAY.get() + 1);
    UnderWay {
        _impatient: Impatient::new(),
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        UNDER_WAY.set(UNDER_WAY.get() - 1);
    }
}

/// Whether a disk operation of glommio is in flight; those of the core's own ring do not count (`durable.rs`).
pub(super) fn is_under_way() -> bool {
    UNDER_WAY.get() > 0
}

/// Whether something is queued for the disk that may not have been submitted yet.
pub(super) fn is_awaited() -> bool {
    AWAITED.get()
}

/// Called when the core's loop begins a turn of the reactor, or a sleep, which begins with one: that submits all that
/// is queued. Called before the turn, because other tasks run at its end, before the loop does. Only the loop may call
/// it: while it does not wait, the reactor does not turn.
pub(super) fn begin() {
    AWAITED.set(false);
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

#[derive(Default)]
pub(super) struct Turn(Option<(Timer, Arc<Bell>, Impatient)>);

struct Bell {
    rung: AtomicBool,
    task: Waker,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.rung.store(true, Ordering::Relaxed);
        self.task.wake_by_ref();
    }
}

impl Future for Turn {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if let Some((_, bell, _)) = &self.0 {
            return super::ready_if(bell.rung.load(Ordering::Relaxed));
        }
        let bell = Arc::new(Bell {
            rung: AtomicBool::new(false),
            task: cx.waker().clone(),
        });
        let waker = Waker::from(Arc::clone(&bell));
        let mut ring = Context::from_waker(&waker);
        // Ready here means that the thread lost its CPU between the two lines, or that reading the clock takes longer
        // than the timer lasts (`hpet`). Nothing is registered: try again, farther ahead.
        let mut ahead = AHEAD;
        let timer = loop {
            let mut timer = Timer::new(ahead);
            if Pin::new(&mut timer).poll(&mut ring).is_pending() {
                break timer;
            }
            ahead *= 2;
        };
        self.0 = Some((timer, bell, Impatient::new()));
        wait_for_timer(ahead);
        Poll::Pending
    }
}

/// Spins until the timer is due: if it were not when the reactor looks, that would cost a sleep and a wake-up.
#[expect(clippy::disallowed_methods, reason = "rt owns the clock")]
fn wait_for_timer(ahead: Duration) {
    let began = std::time::Instant::now();
    while began.elapsed() <= ahead {
        std::hint::spin_loop();
    }
}
