//! The runtime: the only layer that accesses threads, clocks, files and sockets.
//!
//! ```text
//!             Rt (cheap clone, first argument of every constructor)
//!            /  \
//!     linux::Core  sim::Process          two variants of an enum, not a trait: the set is closed,
//!  io_uring or epoll seeded scheduler,   both are ours, and no type above grows a parameter
//!   O_DIRECT files   virtual clock,
//!                    torn disk, bad net
//! ```
//!
//! The code above this layer is the same in production and in simulation. It costs a predictable branch per I/O call
//! (microseconds), and none per key.
//!
//! Invariants: nothing above names glommio, `std::fs`, `std::net`, `std::thread` or a clock. A future of this layer may
//! be dropped at any await; buffers belong to the operation in flight. Cores share no data structures but those of
//! [`mesh`], [`stop`], [`memory_pool`], `core_loads`, `disk`, [`resolve`], [`reload`], [`tls`] and [`log`].

pub(crate) mod arena;
pub(crate) mod blocking_fs;
pub(crate) mod core_loads;
pub(crate) mod dir_guard;
pub(crate) mod disk;
mod epoll;
pub mod file;
pub(crate) mod jobs;
pub mod linux;
pub(crate) mod log;
mod lookup;
pub(crate) mod memory_pool;
pub(crate) mod mesh;
pub mod net;
pub(crate) mod notify;
pub(crate) mod rate_limit;
pub(crate) mod read_handle;
pub(crate) mod reload;
pub(crate) mod resolve;
pub(crate) mod semaphore;
pub mod sim;
pub(crate) mod spool;
pub mod stop;
mod tcp;
pub mod threaded;
pub(crate) mod tls;
pub(crate) mod tree;
pub(crate) mod usage;
pub(crate) mod xattr;

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use crate::base::time::Instant;

/// A handle on the runtime of one core. It never leaves that core, and clones share the same state.
#[derive(Clone)]
pub struct Rt(Inner);

#[derive(Clone)]
enum Inner {
    Linux(linux::Core),
    Sim(sim::Process),
}

/// A task on the heap. All tasks have this one type, so each executor is compiled only once. Boxing also keeps tasks
/// small, because an async wrapper around an unboxed future doubles its size.
type BoxedTask = Pin<Box<dyn Future<Output = ()>>>;

/// Calls the same method on whichever variant is inside.
macro_rules! either {
    ($inner:expr, $name:ident => $call:expr) => {
        match $inner {
            $crate::rt::Inner::Linux($name) => $call,
            $crate::rt::Inner::Sim($name) => $call,
        }
    };
}
use either;

impl Rt {
    /// Index of this core among the serving cores of this node, from 0.
    #[must_use]
    pub fn core(&self) -> usize {
        either!(&self.0, runtime => runtime.core())
    }

    /// The I/O backend that this core runs on; `None` in simulation.
    pub(crate) fn backend(&self) -> Option<linux::Backend> {
        match &self.0 {
            Inner::Linux(core) => Some(core.backend()),
            Inner::Sim(_) => None,
        }
    }

    /// Returns the reason why this core of the io_uring backend has no ring for files, and therefore reads and writes
    /// on I/O threads (docs/decisions/0008-durable-ring.md). The reason is returned only once per process.
    #[must_use]
    pub fn ring_error(&self) -> Option<String> {
        match &self.0 {
            Inner::Linux(core) => core.ring_error(),
            Inner::Sim(_) => None,
        }
    }

    /// Monotonic time.
    #[must_use]
    pub fn now(&self) -> Instant {
        either!(&self.0, runtime => runtime.now())
    }

    /// The time for which the spawned tasks of this core have run so far. It is zero in simulation, where work takes no
    /// time.
    pub(crate) fn task_time(&self) -> Duration {
        match &self.0 {
            Inner::Linux(_) => linux::task_time(),
            Inner::Sim(_) => Duration::ZERO,
        }
    }

    /// Wall clock, milliseconds since 1970. May jump either way.
    #[must_use]
    pub(crate) fn wall_ms(&self) -> u64 {
        either!(&self.0, runtime => runtime.wall_ms())
    }

    /// 64 unpredictable bits (in simulation: from the seed), for salts and identities.
    #[must_use]
    pub(crate) fn entropy(&self) -> u64 {
        either!(&self.0, runtime => runtime.entropy())
    }

    /// Returns after `pause`, which must not be zero: a zero sleep is not a yield.
    pub async fn sleep(&self, pause: Duration) {
        debug_assert!(!pause.is_zero(), "a zero sleep starves the reactor; use yield_now");
        either!(&self.0, runtime => runtime.sleep(pause).await);
    }

    /// Lets the reactor run once, so that disk completions and timers are processed and other tasks run. This is the
    /// only permitted way to yield (docs/decisions/0002-yields.md).
    pub async fn yield_now(&self) {
        either!(&self.0, runtime => runtime.yield_now().await);
    }

    /// Called by the event loop between two iterations. Lets the other tasks run, and the reactor too if it is due.
    /// Queued disk operations are submitted at once, unless `is_busy` is set: many requests are then waiting, and their
    /// operations are batched.
    pub(crate) async fn yield_event_loop(&self, is_busy: bool) {
        either!(&self.0, runtime => runtime.yield_event_loop(is_busy).await);
    }

    /// Runs `task` on this core, detached. It is first polled within this call. A panic in it ends the process.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(&self, task: BoxedTask) {
        either!(&self.0, runtime => runtime.spawn(task));
    }

    /// Polls `task` inline, and spawns it as in [`Rt::spawn`] only if it has to wait. This suits short work that is
    /// usually served from memory, for which a task would cost more than the work.
    pub fn start(&self, task: impl Future<Output = ()> + 'static) {
        let mut task = Box::pin(task);
        // This waker may do nothing: a spawned task is polled at least once, and then registers its own.
        let mut context = Context::from_waker(Waker::noop());
        if task.as_mut().poll(&mut context).is_pending() {
            self.spawn_boxed(task);
        }
    }

    /// Reports that a lot of memory has been freed, so that a background thread returns it to the operating system
    /// after a delay. The calling core only wakes that thread.
    pub(crate) fn trim_heap(&self) {
        if let Inner::Linux(core) = &self.0 {
            core.trim_heap();
        }
    }

    /// The memory budget that all requests of this node share.
    #[must_use]
    pub(crate) fn memory_pool(&self) -> &memory_pool::MemoryPool {
        either!(&self.0, runtime => runtime.memory_pool())
    }

    pub(crate) fn core_loads(&self) -> &core_loads::CoreLoads {
        either!(&self.0, runtime => runtime.core_loads())
    }

    /// Process-wide request to stop (SIGTERM, SIGINT, or the simulator).
    #[must_use]
    pub fn stop(&self) -> &stop::Stop {
        either!(&self.0, runtime => runtime.stop())
    }
}
