//! The two I/O backends, and the one place where a call goes to the executor of one or the other.
//!
//! | | `io_uring` | `epoll` |
//! |---|---|---|
//! | tasks and timers | glommio (`uring`) | `epoll_executor.rs` |
//! | short direct reads | `ring/uring.rs` | `ring/aio.rs`, or else `io_threads.rs` |
//! | other direct reads and writes | `ring/uring.rs` | `io_threads.rs` |
//!
//! Sockets and all other file operations are the same code on both (docs/decisions/0018-backends.md).

use std::future::Future;
use std::os::fd::BorrowedFd;
use std::task::Context;
use std::time::Duration;
use std::{fmt, io};

use super::{epoll_executor, uring};

/// How the cores of a process run their tasks and reach the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backend {
    IoUring,
    Epoll,
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Backend::IoUring => "io_uring",
            Backend::Epoll => "epoll",
        })
    }
}

/// The executor of one thread, before it runs.
pub(super) enum Executor {
    IoUring(Box<uring::Executor>),
    Epoll(epoll_executor::Executor),
}

impl Executor {
    /// Runs `main`, and the tasks that it spawns, until `main` returns.
    pub(super) fn run(self, main: impl Future<Output = ()> + 'static) {
        match self {
            Executor::IoUring(executor) => executor.run(main),
            Executor::Epoll(executor) => executor.run(main),
        }
    }
}

impl Backend {
    /// Creates the executor of the calling thread. The other methods may only be called by its tasks.
    pub(super) fn executor(self) -> io::Result<Executor> {
        Ok(match self {
            Backend::IoUring => Executor::IoUring(Box::new(uring::executor()?)),
            Backend::Epoll => Executor::Epoll(epoll_executor::Executor::new()?),
        })
    }

    pub(super) fn spawn(self, task: impl Future<Output = ()> + 'static) {
        match self {
            Backend::IoUring => uring::spawn(task),
            Backend::Epoll => epoll_executor::spawn(Box::pin(task)),
        }
    }

    /// Returns after `pause`, and never before the reactor has run.
    pub(super) async fn sleep(self, pause: Duration) {
        match self {
            Backend::IoUring => uring::sleep(pause).await,
            Backend::Epoll => epoll_executor::sleep(pause).await,
        }
    }

    /// Returns after the next run of the reactor, which fires timers and delivers wake-ups from other threads.
    pub(super) async fn yield_to_reactor(self) {
        match self {
            Backend::IoUring => uring::ReactorYield::default().await,
            Backend::Epoll => epoll_executor::yield_to_reactor().await,
        }
    }

    /// Waits in the executor until `fd` is readable, `timeout` has passed, or `ready` returns true. Returns whether the
    /// reactor has run in the meantime. `armed` keeps the state of the io_uring backend between the waits for one `fd`.
    pub(super) async fn wait_readable(
        self,
        fd: BorrowedFd<'_>,
        armed: &mut Option<uring::ArmedPoll>,
        timeout: Option<Duration>,
        ready: &mut dyn FnMut(&mut Context<'_>) -> bool,
    ) -> bool {
        match self {
            Backend::IoUring => uring::wait_readable(fd, armed, timeout, ready).await,
            Backend::Epoll => epoll_executor::wait_readable(fd, timeout, ready).await,
        }
    }
}
