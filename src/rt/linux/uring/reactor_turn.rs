//! The one yield under glommio: it is pending until the reactor itself has turned.
//!
//! glommio looks at its rings only when every task of the queue is pending, so a future that wakes itself is not a
//! yield: it keeps the queue busy and starves disk, timers and wake-ups from other threads (measured: until the
//! preemption timer fires, which we set to an hour). What works is to wait for a timer that is due by the time the
//! reactor looks: the executor then neither runs us again at once nor goes to sleep.
//!
//! Trap: the timer must not carry the task's own waker, or the yield ends at *any* wake-up. Two tasks that
//! wake each other around their yields would then alternate for ever inside one pass and the reactor would
//! never be visited. So the timer wakes a [`Bell`], which only the reactor rings.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use glommio::timer::Timer;

use crate::rt::linux::ready_if;

/// Longer than it takes to create and poll a timer, or it would be over before it is registered.
const AHEAD: Duration = Duration::from_nanos(400);

#[derive(Default)]
pub(in crate::rt::linux) struct ReactorTurn(Option<(Timer, Arc<Bell>)>);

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

impl Future for ReactorTurn {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if let Some((_, bell)) = &self.0 {
            return ready_if(bell.rung.load(Ordering::Relaxed));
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
        self.0 = Some((timer, bell));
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
