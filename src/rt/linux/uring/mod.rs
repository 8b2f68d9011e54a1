//! The executor of the io_uring backend: glommio runs its tasks and timers.
//!
//! Invariants (the reasons are in docs/decisions/0001-nested-epoll.md and 0002-yields.md): one task queue per executor,
//! no `Latency::Matters`, no glommio TCP, a preemption timer of an hour, and every yield goes through the reactor. Each
//! of them prevents one way in which glommio 0.9.0 can sleep while tasks are runnable.

mod reactor_yield;
mod waiting;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::time::Duration;

use glommio::timer::Timer;
use glommio::{LocalExecutorBuilder, Placement};

pub(super) use self::reactor_yield::ReactorYield;
pub(super) use glommio::LocalExecutor as Executor;
pub(super) use waiting::{ArmedPoll, wait_readable};

/// The preemption timer, which is so long that it does not fire: preemption can make glommio sleep with runnable tasks.
const PREEMPT: Duration = Duration::from_secs(3600);
/// glommio's rings carry only timers and polls, and it needs no I/O memory. Both count as locked memory, so they are
/// kept small.
const RING_ENTRIES: usize = 32;
const IO_MEMORY_BYTES: usize = 64 << 10;

/// Creates the executor of the calling thread, which is pinned already.
pub(super) fn executor() -> io::Result<Executor> {
    LocalExecutorBuilder::new(Placement::Unbound)
        .preempt_timer(PREEMPT)
        .ring_depth(RING_ENTRIES)
        .io_memory(IO_MEMORY_BYTES)
        .make()
        .map_err(io::Error::from)
}

pub(super) fn spawn(task: impl Future<Output = ()> + 'static) {
    glommio::spawn_local(task).detach();
}

pub(super) async fn sleep(pause: Duration) {
    let mut timer = Timer::new(pause);
    let mut has_waited = false;
    poll_fn(|cx| {
        let polled = Pin::new(&mut timer).poll(cx).map(drop);
        has_waited |= polled.is_pending();
        polled
    })
    .await;
    // A short pause may have elapsed by the first poll, because it was zero or the thread lost its CPU. The reactor has
    // not run in that case.
    if !has_waited {
        ReactorYield::default().await;
    }
}
