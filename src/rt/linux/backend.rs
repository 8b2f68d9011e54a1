//! The two I/O backends, and the one place where a call goes to the executor of one or the other.
//!
//! | | `io_uring` | `epoll` |
//! |---|---|---|
//! | tasks and timers | glommio (`uring`) | `epoll_executor.rs` |
//! | short direct reads | `ring/uring.rs` | `ring/aio.rs`, or else `io_threads.rs` |
//! | other direct reads and writes | `ring/uring.rs` | `io_threads.rs` |
//!
//! Sockets and all other file operations are the same code on both (docs/decisions/0018-backends.md). A build
//! without the feature `glommio` has both backends too, and runs the tasks of both on `epoll_executor.rs`.

use std::future::Future;
use std::os::fd::BorrowedFd;
use std::task::Context;
use std::time::Duration;
use std::{fmt, io};

use super::epoll_executor;
#[cfg(feature = "glommio")]
use super::uring;

/// How the cores of a process run their tasks and reach the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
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

/// What an executor keeps between the waits for one descriptor.
#[derive(Default)]
pub(super) struct WaitState {
    #[cfg(feature = "glommio")]
    armed: Option<uring::ArmedPoll>,
}

/// The executor of one thread, before it runs.
pub(super) enum Executor {
    #[cfg(feature = "glommio")]
    Glommio(Box<uring::Executor>),
    Epoll(epoll_executor::Executor),
}

impl Executor {
    /// Runs `main`, and the tasks that it spawns, until `main` returns.
    pub(super) fn run(self, main: impl Future<Output = ()> + 'static) {
        match self {
            #[cfg(feature = "glommio")]
            Executor::Glommio(executor) => executor.run(main),
            Executor::Epoll(executor) => executor.run(main),
        }
    }
}

impl Backend {
    /// Creates the executor of the calling thread. The other methods may only be called by its tasks.
    pub(super) fn executor(self) -> io::Result<Executor> {
        Ok(match self {
            #[cfg(feature = "glommio")]
            Backend::IoUring => Executor::Glommio(Box::new(uring::executor()?)),
            _ => Executor::Epoll(epoll_executor::Executor::new()?),
        })
    }

    pub(super) fn spawn(self, task: impl Future<Output = ()> + 'static) {
        match self {
            #[cfg(feature = "glommio")]
            Backend::IoUring => uring::spawn(task),
            _ => epoll_executor::spawn(task),
        }
    }

    /// Returns after `pause`, and never before the reactor has run.
    pub(super) async fn sleep(self, pause: Duration) {
        match self {
            #[cfg(feature = "glommio")]
            Backend::IoUring => uring::sleep(pause).await,
            _ => epoll_executor::sleep(pause).await,
        }
    }

    /// Returns after the next run of the reactor, which fires timers and delivers wake-ups from other threads.
    pub(super) async fn yield_to_reactor(self) {
        match self {
            #[cfg(feature = "glommio")]
            Backend::IoUring => uring::ReactorYield::default().await,
            _ => epoll_executor::yield_to_reactor().await,
        }
    }

    /// Waits in the executor until `fd` is readable, `timeout` has passed, or `ready` returns true. Returns whether the
    /// reactor has run in the meantime.
    #[cfg_attr(not(feature = "glommio"), expect(unused_variables, reason = "only glommio keeps a state"))]
    pub(super) async fn wait_readable(
        self,
        fd: BorrowedFd<'_>,
        state: &mut WaitState,
        timeout: Option<Duration>,
        ready: &mut dyn FnMut(&mut Context<'_>) -> bool,
    ) -> bool {
        match self {
            #[cfg(feature = "glommio")]
            Backend::IoUring => uring::wait_readable(fd, &mut state.armed, timeout, ready).await,
            _ => epoll_executor::wait_readable(fd, timeout, ready).await,
        }
    }
}
