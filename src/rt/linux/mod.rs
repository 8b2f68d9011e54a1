//! The Linux runtime: one pinned executor per core, with an epoll set for its sockets and a few threads for its
//! blocking calls. The executor is glommio's, or our own where io_uring cannot be used (`backend.rs`).
//!
//! ```text
//! prepare_process ──> locks ──> Cores::start ──> Cores::run ──> body(Rt, seed) on each core
//!  limits, signals    port,     backend,            │
//!                     folder    direct I/O          └──> watchdog thread: pings, revives, aborts
//! signals thread: SIGTERM, SIGINT ──> Stop
//! ```

mod alarm;
mod backend;
mod bus;
mod cgroup;
mod cores;
mod direct_io;
mod doze;
mod epoll_executor;
mod error;
mod file;
mod heap;
mod in_flight;
mod io_threads;
mod line;
mod locks;
mod mapped;
mod net;
mod panics;
mod paths;
mod preflight;
mod secured;
mod signals;
mod turn;
mod uring;
mod usage;
mod watchdog;

use std::cell::Cell;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

pub(crate) use backend::Backend;
pub(crate) use cgroup::{CpuQuota, cpu_quota, memory_high};
pub use cgroup::{Memory, memory};
pub(crate) use cores::Cores;
pub use cores::{RunError, run, run_offline, run_unwatched};
pub(in crate::rt) use direct_io::Buf;
pub use error::{Holder, StartError, remedy};
pub(in crate::rt) use file::File;
pub use heap::keep_little;
pub use locks::{
    CpuClaim, DirLock, PortClaim, await_port, claim_cpu, claim_port, hold_stopped, lock_dir,
};
pub(in crate::rt) use mapped::Mapped;
pub(in crate::rt) use net::{Detached, Net};
pub(crate) use preflight::prepare_process;
pub use preflight::{available_cpus, check_descriptors, file_system, preflight, random_u64};
pub(in crate::rt) use secured::{Encrypted, Secured};
pub use signals::raise_on_signals;
pub(crate) use uring::check_io_uring;
pub(crate) use usage::known_space;
pub use usage::space;
pub(in crate::rt) use usage::{file_bytes_max, usage};

use super::file::Mode;
use super::plain;
use super::room::Room;
use super::stop::Stop;
use super::visits::Visits;
use crate::base::time::Instant;
use alarm::Alarm;
use cores::{Resources, Shared};
use in_flight::InFlight;
use io_threads::{IoThreads, Queue};
use uring::Ring;
use watchdog::Pulse;

/// How long opening a file is retried while no descriptor is free. `OPEN_PAUSE` is the interval between attempts.
const OPENS_WITHIN: Duration = Duration::from_secs(2);
const OPEN_PAUSE: Duration = Duration::from_millis(5);

/// One core of the running process; a cheap handle that never leaves its thread.
#[derive(Clone)]
pub(in crate::rt) struct Core(Rc<Inner>);

struct Inner {
    own: Resources,
    shared: Shared,
    visits: Visits,
    in_flight: InFlight,
    /// `None` with the epoll backend. An error says why the kernel gives no ring beside glommio's; the I/O threads then
    /// read and write.
    ring: Option<io::Result<Ring>>,
    /// When the reactor last ran, as far as this core's event loop has observed.
    turned: Cell<Instant>,
    /// When [`Core::give_way`] last submitted to the ring.
    submitted: Cell<Instant>,
}

impl Core {
    /// Called by the first task of the core's executor.
    fn start(own: Resources, shared: Shared) -> Core {
        let core = Core(Rc::new(Inner {
            ring: (shared.backend == Backend::IoUring).then(Ring::new),
            own,
            shared,
            visits: Visits::default(),
            in_flight: InFlight::default(),
            turned: Cell::new(Instant(0)),
            submitted: Cell::new(Instant(0)),
        }));
        core.backend().spawn(Arc::clone(&core.0.own.pulse).beat());
        let reaper = core.clone();
        core.spawn(async move {
            if let Some(ring) = reaper.ring() {
                ring.reap_for_absent_loop().await;
            }
        });
        core
    }

    /// Called once the body has returned. Blocks until the disk operations that other tasks have begun have ended.
    fn finish(&self) {
        self.pulse().finish();
        self.ring().inspect(|ring| ring.drain());
        self.io_threads().stop();
    }

    pub(in crate::rt) fn backend(&self) -> Backend {
        self.0.shared.backend
    }

    /// Why this core of the io_uring backend has no ring for files, if it has none. Returned only once per process: the
    /// reason is the same on all cores.
    pub(in crate::rt) fn ring_trouble(&self) -> Option<String> {
        static TOLD: AtomicBool = AtomicBool::new(false);
        let error = self.0.ring.as_ref()?.as_ref().err()?;
        (!TOLD.swap(true, Ordering::Relaxed)).then(|| error.to_string())
    }

    pub(in crate::rt) fn room(&self) -> &Room {
        &self.0.shared.room
    }

    pub(in crate::rt) fn visits(&self) -> &Visits {
        &self.0.visits
    }

    pub(in crate::rt) fn trim_heap(&self) {
        self.0.shared.heap.trim();
    }

    pub(in crate::rt) fn core(&self) -> usize {
        self.0.own.index
    }

    pub(in crate::rt) fn now(&self) -> Instant {
        self.0.shared.started.now()
    }

    pub(in crate::rt) fn wall_ms(&self) -> u64 {
        plain::wall_ms()
    }

    pub(in crate::rt) fn entropy(&self) -> u64 {
        preflight::random_u64()
    }

    pub(in crate::rt) async fn sleep(&self, pause: Duration) {
        let _impatient = turn::Impatient::sleeper(pause);
        self.backend().sleep(pause).await;
    }

    pub(in crate::rt) async fn yield_now(&self) {
        if let Some(ring) = self.ring() {
            ring.submit();
        }
        let _impatient = turn::Impatient::new();
        self.backend().reactor_turn().await;
    }

    pub(in crate::rt) async fn give_way(&self, crowd: bool) {
        turn::Pass::default().await;
        // Yield the CPU to the threads that read, write or flush, which on a busy CPU would wait for the next scheduler
        // tick. Skip this if a call has finished, because another process may then keep the CPU for just as long.
        if self.in_flight().needs_other_threads() && !self.io_threads().has_completions() {
            std::thread::yield_now();
        }
        let now = self.now();
        // Under load, writes are submitted in batches, but at least once per interval.
        if (!crowd || now.since(self.0.submitted.get()) >= turn::INTERVAL_MAX)
            && let Some(ring) = self.ring()
        {
            ring.submit();
            self.0.submitted.set(now);
        }
        if self.is_overdue_at(now) {
            self.turn_reactor().await;
        }
    }

    /// The event loop's variant of [`Core::yield_now`], which also records when the reactor ran.
    async fn turn_reactor(&self) {
        self.io_threads().clear_completions();
        self.backend().reactor_turn().await;
        self.note_turn();
    }

    /// True if the reactor is due to run.
    fn is_overdue(&self) -> bool {
        self.is_overdue_at(self.now())
    }

    fn is_overdue_at(&self, now: Instant) -> bool {
        now.since(self.0.turned.get()) >= turn::interval_max()
            || self.io_threads().has_completions()
    }

    /// Records that the reactor has just run.
    fn note_turn(&self) {
        self.0.turned.set(self.now());
    }

    pub(in crate::rt) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let task = turn::counted(panics::abort_on_panic(task));
        self.backend().spawn(task);
    }

    pub(in crate::rt) fn stop(&self) -> &Stop {
        &self.0.shared.stop
    }

    pub(in crate::rt) async fn open(&self, path: &Path, mode: Mode) -> io::Result<File> {
        let until = self.now() + OPENS_WITHIN;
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

    pub(in crate::rt) async fn map(&self, path: &Path) -> io::Result<Mapped> {
        let path = path.to_owned();
        self.on_paths(move || Mapped::open(&path)).await
    }

    pub(in crate::rt) async fn read_whole(&self, path: &Path) -> io::Result<Vec<u8>> {
        let path = path.to_owned();
        self.on_paths(move || paths::read_whole(&path)).await
    }

    pub(in crate::rt) async fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let (path, bytes) = (path.to_owned(), bytes.to_owned());
        self.on_paths(move || paths::replace(&path, &bytes)).await
    }

    pub(in crate::rt) async fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let dir = dir.to_owned();
        self.on_paths(move || paths::list(&dir)).await
    }

    pub(in crate::rt) async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        self.on_paths(move || paths::create_dir(&dir)).await
    }

    pub(in crate::rt) async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        self.on_paths(move || paths::rename(&from, &to)).await
    }

    pub(in crate::rt) async fn exchange_dirs(&self, one: &Path, other: &Path) -> io::Result<()> {
        let (one, other) = (one.to_owned(), other.to_owned());
        self.on_paths(move || paths::exchange(&one, &other)).await
    }

    pub(in crate::rt) async fn remove(&self, path: &Path) -> io::Result<()> {
        let path = path.to_owned();
        self.on_paths(move || paths::remove(&path)).await
    }

    pub(in crate::rt) async fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        // A copy takes long, and must not hold up the operations on other names.
        let link = move || paths::link_or_copy(&from, &to);
        self.blocking(Queue::Data, link).await
    }

    pub(in crate::rt) async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        self.on_paths(move || paths::remove_dir(&dir)).await
    }

    pub(in crate::rt) async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        self.on_paths(move || paths::sync_dir(&dir)).await
    }

    pub(in crate::rt) fn net(&self, listen: &[SocketAddr]) -> io::Result<Net> {
        Net::new(self.clone(), listen)
    }

    /// Runs `call` on the I/O thread that takes operations on names in order.
    async fn on_paths<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.blocking(Queue::Paths, call).await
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

    fn in_flight(&self) -> &InFlight {
        &self.0.in_flight
    }

    fn alarm(&self) -> &Arc<Alarm> {
        &self.0.own.alarm
    }

    fn pulse(&self) -> &Pulse {
        &self.0.own.pulse
    }
}

/// Remaining time until `then`, zero when it has passed.
fn until(core: &Core, then: Instant) -> Duration {
    then.since(core.now())
}

fn ready_if(done: bool) -> Poll<()> {
    if done { Poll::Ready(()) } else { Poll::Pending }
}

fn again_if_interrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}
