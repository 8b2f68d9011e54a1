//! The only valid yield under glommio: a future that stays pending until the reactor has run.
//!
//! glommio polls its rings only when every task of the queue is pending. A future that wakes itself keeps the queue
//! busy, and so starves the disk, timers and wake-ups from other threads (measured: until the preemption timer fires,
//! which is set to an hour). This future instead waits for a timer that is already due when the reactor runs, so the
//! executor neither polls the task again immediately nor goes to sleep.
//!
//! The timer must not hold the task's own waker, or *any* wake-up would end the yield. Two tasks that wake each other
//! around their yields would then alternate forever, and the reactor would never run. The timer therefore wakes a
//! [`TimerWaker`], which only the reactor triggers.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use glommio::timer::Timer;

use crate::rt::linux::ready_if;

/// The timer's delay. It must exceed the time to create and poll a timer, or the timer would expire before it is
/// registered.
const AHEAD: Duration = Duration::from_nanos(400);

#[derive(Default)]
pub(in crate::rt::linux) struct ReactorYield(Option<(Timer, Arc<TimerWaker>)>);

/// A waker that records that the timer has fired, and then wakes the task.
struct TimerWaker {
    fired: AtomicBool,
    task: Waker,
}

impl Wake for TimerWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.fired.store(true, Ordering::Relaxed);
        self.task.wake_by_ref();
    }
}

impl Future for ReactorYield {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if let Some((_, timer_waker)) = &self.0 {
            let has_fired = timer_waker.fired.load(Ordering::Relaxed);
            // `Rt::start` first polls with a waker that does nothing. The task's own waker then needs a new timer.
            if has_fired || timer_waker.task.will_wake(cx.waker()) {
                return ready_if(has_fired);
            }
        }
        let timer_waker = Arc::new(TimerWaker { fired: AtomicBool::new(false), task: cx.waker().clone() });
        let waker = Waker::from(Arc::clone(&timer_waker));
        let mut timer_context = Context::from_waker(&waker);
        // Ready here means that the thread lost its CPU between the two lines, or that reading the clock takes longer
        // than the timer lasts (`hpet`). Nothing is registered: try again, farther ahead.
        let mut ahead = AHEAD;
        let timer = loop {
            let mut timer = Timer::new(ahead);
            if Pin::new(&mut timer).poll(&mut timer_context).is_pending() {
                break timer;
            }
            ahead *= 2;
        };
        self.0 = Some((timer, timer_waker));
        wait_for_timer(ahead);
        Poll::Pending
    }
}

/// Spins until the timer is due. If it were not due when the reactor runs, that would cost a sleep and a wake-up.
#[expect(clippy::disallowed_methods, reason = "rt owns the clock")]
fn wait_for_timer(ahead: Duration) {
    let began = std::time::Instant::now();
    while began.elapsed() <= ahead {
        std::hint::spin_loop();
    }
}
