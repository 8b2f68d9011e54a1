//! The Linux runtime: one pinned executor per core, with an epoll set for its sockets and a few threads for its
//! blocking calls. The executor is glommio's, or our own without io_uring or without glommio (`backend.rs`).
//!
//! ```text
//! prepare_process ──> locks ──> Cores::start ──> Cores::run ──> body(Rt, seed) on each core
//!  limits, signals    port,     backend,            │
//!                     folder    direct I/O          └──> watchdog thread: pings, revives, aborts
//! signals thread: SIGTERM, SIGINT ──> Stop
//! ```

mod alarm;
mod backend;
mod cgroup;
mod cores;
mod device_queue;
mod direct_io;
mod epoll_executor;
mod error;
mod file;
mod hello_queue;
mod idle_wait;
mod in_flight;
mod io_threads;
mod io_uring_check;
mod locks;
mod malloc_trim;
mod mapped;
mod net;
mod panics;
mod paths;
pub mod preflight;
mod reactor_yield;
mod ready_queue;
mod ring;
mod signals;
mod tls_socket;
#[cfg(feature = "glommio")]
mod uring;
pub(super) mod usage;
mod watchdog;

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

pub(crate) use self::malloc_trim::keep_buffers;
pub(crate) use self::malloc_trim::keep_little;
pub(super) use self::tls_socket::{State as TlsState, TlsNet};
pub(crate) use backend::Backend;
pub(crate) use cgroup::{CpuQuota, cpu_quota, memory_high};
pub(crate) use cgroup::{Memory, memory};
pub use cores::Cores;
pub use cores::RunError;
pub use cores::run;
pub(crate) use cores::run_offline;
pub(super) use direct_io::Buf;
pub use error::Holder;
pub use error::StartError;
pub(crate) use error::remedy;
pub(super) use file::File;
pub(crate) use io_uring_check::check_io_uring;
pub use locks::claim_port;
pub use locks::lock_dir;
pub(crate) use locks::{DirLock, await_port, claim_cpu, hold_stopped};
pub(crate) use locks::{await_dir, host};
pub(super) use mapped::Mapped;
pub(super) use net::{Detached, Net};
pub(crate) use panics::shut_down_sockets_on_abort;
pub use preflight::available_cpus;
pub use preflight::file_system;
pub use preflight::preflight;
pub(crate) use preflight::{check_descriptors, random_u64};
pub(crate) use preflight::{physical_core, prepare_process};
pub(super) use reactor_yield::task_time;
pub use signals::raise_on_signals;
pub(crate) use signals::{SIGNAL_DEBOUNCE, handle_signals};
pub(super) use usage::{file_bytes_max, usage};
pub(crate) use usage::{known_space, reserved_bytes};

use super::core_loads::CoreLoads;
use super::disk::DiskScheduler;
use super::file::Mode;
use super::memory_pool::MemoryPool;
use super::semaphore::Semaphore;
use super::stop::Stop;
use super::usage::{CoreTime, SpareMemory};
use super::{BoxedTask, dir_guard, threaded};
use crate::base::time::Instant;
use alarm::Alarm;
use cores::{Resources, Shared};
use device_queue::{RequestLimiter, Share};
use in_flight::InFlight;
use io_threads::{IoThreads, Queue};
use ring::Ring;
use usage::core_timer::CoreTimer;
use watchdog::Heartbeat;

/// How long opening a file is retried while no descriptor is free. `OPEN_PAUSE` is the interval between attempts.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
const OPEN_PAUSE: Duration = Duration::from_millis(5);
/// The most files that a core opens for a single read. With two cores and the lowest descriptor limit at which they
/// start, this leaves enough descriptors for flushes and compactions.
const TEMPORARY_FILES_MAX: usize = 4;

/// One core of the running process; a cheap handle that never leaves its thread.
#[derive(Clone)]
pub(super) struct Core(Rc<Inner>);

struct Inner {
    own: Resources,
    shared: Shared,
    temporary_files: Semaphore,
    disk: DiskScheduler,
    request_limiter: RequestLimiter,
    in_flight: InFlight,
    timer: CoreTimer,
    /// An error says why the kernel gives no ring. Without one, the I/O threads read and write.
    ring: Option<io::Result<Ring>>,
    /// When the reactor last ran, as far as this core's event loop has observed.
    reactor_ran_at: Cell<Instant>,
    /// When [`Core::yield_event_loop`] last submitted to the ring.
    submitted: Cell<Instant>,
}

impl Core {
    /// Called by the first task of the core's executor.
    fn start(own: Resources, shared: Shared, share: Share) -> Core {
        let core = Core(Rc::new(Inner {
            ring: shared.uses_rings.then(|| Ring::new(shared.backend)),
            disk: DiskScheduler::new(shared.disk.clone()),
            own,
            shared,
            temporary_files: Semaphore::new(TEMPORARY_FILES_MAX),
            request_limiter: RequestLimiter::new(share),
            in_flight: InFlight::default(),
            timer: CoreTimer::default(),
            reactor_ran_at: Cell::new(Instant(0)),
            submitted: Cell::new(Instant(0)),
        }));
        core.backend().spawn(Arc::clone(&core.0.own.heartbeat).beat());
        let reaper = core.clone();
        core.spawn(Box::pin(async move {
            if let Some(ring) = reaper.ring() {
                ring.reap_for_absent_loop().await;
            }
        }));
        core
    }

    /// Called once the body has returned. Blocks until the disk operations that other tasks have begun have ended.
    fn finish(&self) {
        self.heartbeat().finish();
        self.ring().inspect(|ring| ring.drain());
        self.io_threads().stop();
    }

    pub(super) fn backend(&self) -> Backend {
        self.0.shared.backend
    }

    /// Why this core of the io_uring backend has no ring for files, if it has none. Returned only once per process: the
    /// reason is the same on all cores.
    pub(super) fn ring_error(&self) -> Option<String> {
        static REPORTED: AtomicBool = AtomicBool::new(false);
        let error = self.0.ring.as_ref()?.as_ref().err()?;
        (self.backend() == Backend::IoUring && !REPORTED.swap(true, Ordering::Relaxed)).then(|| error.to_string())
    }

    pub(super) fn core_loads(&self) -> &CoreLoads {
        &self.0.shared.core_loads
    }

    pub(super) fn memory_pool(&self) -> &MemoryPool {
        &self.0.shared.memory_pool
    }

    pub(super) fn disk(&self) -> &DiskScheduler {
        &self.0.disk
    }

    pub(super) fn temporary_files(&self) -> &Semaphore {
        &self.0.temporary_files
    }

    pub(super) async fn spare_memory(&self) -> SpareMemory {
        self.blocking(Queue::Data, || Ok(cgroup::spare::spare_memory())).await.unwrap_or_default()
    }

    pub(super) fn time(&self) -> CoreTime {
        self.timer().read(self.now(), self.io_threads().cpu_time())
    }

    pub(super) fn trim_heap(&self) {
        self.0.shared.heap_trimmer.trim();
    }

    pub(super) fn core(&self) -> usize {
        self.0.own.index
    }

    pub(super) fn now(&self) -> Instant {
        self.0.shared.started.now()
    }

    pub(super) fn wall_ms(&self) -> u64 {
        threaded::wall_ms()
    }

    pub(super) fn entropy(&self) -> u64 {
        preflight::random_u64()
    }

    pub(super) async fn sleep(&self, pause: Duration) {
        let _urgent = reactor_yield::UrgentWait::for_sleep(pause);
        self.backend().sleep(pause).await;
    }

    pub(super) async fn yield_now(&self) {
        if let Some(ring) = self.ring() {
            ring.submit();
        }
        let _yielded = reactor_yield::YieldedTask::new();
        self.backend().yield_to_reactor().await;
    }

    pub(super) async fn yield_event_loop(&self, is_busy: bool) {
        reactor_yield::YieldToTasks::default().await;
        // Yield the CPU to the threads that read, write or flush, which on a busy CPU would wait for the next scheduler
        // tick. Skip this if a call has finished, because another process may then keep the CPU for just as long.
        if self.in_flight().needs_other_threads() && !self.io_threads().has_completions() {
            std::thread::yield_now();
        }
        let now = self.now();
        // Under load, writes are submitted in batches, but at least once per interval.
        if (!is_busy || now.since(self.0.submitted.get()) >= reactor_yield::INTERVAL_MAX)
            && let Some(ring) = self.ring()
        {
            ring.submit();
            self.0.submitted.set(now);
        }
        if self.is_overdue_at(now) {
            self.run_reactor().await;
        }
    }

    /// The event loop's variant of [`Core::yield_now`], which also records when the reactor ran.
    async fn run_reactor(&self) {
        self.io_threads().clear_completions();
        self.backend().yield_to_reactor().await;
        self.record_reactor_run();
    }

    /// True if the reactor is due to run.
    fn is_overdue(&self) -> bool {
        self.is_overdue_at(self.now())
    }

    fn is_overdue_at(&self, now: Instant) -> bool {
        now.since(self.0.reactor_ran_at.get()) >= reactor_yield::interval_max() || self.io_threads().has_completions()
    }

    /// Records that the reactor has just run.
    fn record_reactor_run(&self) {
        self.0.reactor_ran_at.set(self.now());
    }

    pub(super) fn spawn(&self, task: BoxedTask) {
        let task = reactor_yield::counted(panics::abort_on_panic(task));
        self.backend().spawn(task);
    }

    pub(super) fn stop(&self) -> &Stop {
        &self.0.shared.stop
    }

    pub(super) async fn open(&self, path: &Path, mode: Mode) -> io::Result<File> {
        let until = self.now() + OPEN_TIMEOUT;
        loop {
            match File::open(self, path, mode).await {
                // The descriptors of dropped files are closed soon, so retry.
                Err(error) if error.kind() == ErrorKind::ResourceBusy && self.now() < until => {
                    self.sleep(OPEN_PAUSE).await;
                }
                opened => return opened,
            }
        }
    }

    pub(super) async fn map(&self, path: &Path) -> io::Result<Mapped> {
        let path = path.to_owned();
        self.on_paths(move || Mapped::open(&path)).await
    }

    pub(super) async fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        let path = path.to_owned();
        self.on_paths(move || paths::read_file(&path)).await
    }

    pub(super) async fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let path = path.to_owned();
        let bytes = bytes.to_owned();
        self.on_paths(move || paths::replace(&path, &bytes)).await
    }

    pub(super) async fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let dir = dir.to_owned();
        self.on_paths(move || paths::list(&dir)).await
    }

    pub(super) async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        self.on_paths(move || paths::create_dir(&dir)).await
    }

    pub(super) async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        self.on_paths(move || paths::rename(&from, &to)).await
    }

    pub(super) async fn exchange_dirs(&self, one: &Path, other: &Path) -> io::Result<()> {
        let (one, other) = (one.to_owned(), other.to_owned());
        self.on_paths(move || paths::exchange(&one, &other)).await
    }

    pub(super) async fn remove(&self, path: &Path) -> io::Result<()> {
        let path = path.to_owned();
        self.on_paths(move || paths::remove(&path)).await
    }

    pub(super) async fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        // A copy takes long, and must not hold up the operations on other names.
        let link = move || paths::link_or_copy(&from, &to);
        self.blocking(Queue::Data, link).await
    }

    pub(super) async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        self.on_paths(move || paths::remove_dir(&dir)).await
    }

    pub(super) async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        self.on_paths(move || paths::sync_dir(&dir)).await
    }

    pub(super) fn net(&self, listen: &[SocketAddr]) -> io::Result<Net> {
        Net::new(self.clone(), listen)
    }

    /// Runs `call` on the I/O thread that takes operations on names in order.
    async fn on_paths<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let checked = move || {
            dir_guard::check();
            call()
        };
        self.blocking(Queue::Paths, checked).await
    }

    /// Runs `call` on one of this core's I/O threads.
    async fn blocking<T: Send + 'static>(
        &self,
        queue: Queue,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let _counted = self.in_flight().on_thread();
        self.io_threads().run(queue, call).await
    }

    fn has_direct_io(&self) -> bool {
        self.0.shared.has_direct_io
    }

    fn ring(&self) -> Option<&Ring> {
        self.0.ring.as_ref()?.as_ref().ok()
    }

    fn io_threads(&self) -> &IoThreads {
        &self.0.own.io_threads
    }

    fn request_limiter(&self) -> &RequestLimiter {
        &self.0.request_limiter
    }

    fn in_flight(&self) -> &InFlight {
        &self.0.in_flight
    }

    fn timer(&self) -> &CoreTimer {
        &self.0.timer
    }

    fn alarm(&self) -> &Arc<Alarm> {
        &self.0.own.alarm
    }

    fn heartbeat(&self) -> &Heartbeat {
        &self.0.own.heartbeat
    }
}

fn ready_if(done: bool) -> Poll<()> {
    if done { Poll::Ready(()) } else { Poll::Pending }
}

fn retry_if_interrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}
