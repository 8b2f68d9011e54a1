//! The real machine: one pinned glommio executor per core, with a nested epoll set for its sockets.
//!
//! ```text
//! preflight ──> locks ──> cores::run ──> one thread per CPU ──> body(Rt, seed)
//!  limits,       port,     membarrier,    read probe, heartbeat   the node
//!  io_uring      folder    probe file
//!                                └──> watchdog thread: pings, revives, aborts
//! signals thread: SIGTERM, SIGINT ──> Stop
//! ```
//!
//! Invariants (the reasons are in docs/decisions/0001-nested-epoll.md and 0002-yields.md): one task queue per executor,
//! no `Latency::Matters`, no glommio TCP, preemption timer of an hour, every yield goes through the reactor. Each of
//! them closes one way for glommio 0.9.0 to sleep although there is work.

mod bus;
mod cores;
mod doze;
mod durable;
mod error;
mod file;
mod heap;
mod line;
mod locks;
mod memory;
mod net;
mod preflight;
mod secured;
mod signals;
mod turn;
mod usage;
mod waiting;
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

pub use cores::{RunError, run, run_offline, run_unwatched};
pub use error::{Holder, StartError, remedy};
pub(in crate::rt) use file::{Buf, File, Mapped};
pub use heap::keep_little;
pub use locks::{
    CpuClaim, DirLock, PortClaim, await_port, claim_cpu, claim_port, hold_stopped, lock_dir,
};
pub use memory::{Memory, memory};
pub(in crate::rt) use net::{Detached, Net};
pub use preflight::{available_cpus, check_descriptors, file_system, preflight, random_u64};
pub(in crate::rt) use secured::{Encrypted, Secured};
pub use signals::raise_on_signals;
pub use usage::space;
pub(in crate::rt) use usage::{file_bytes_max, usage};

use super::file::Mode;
use super::plain::{self, Clock};
use super::room::Room;
use super::stop::Stop;
use super::visits::Visits;
use crate::base::time::Instant;
use durable::Ring;
use heap::Heap;
use watchdog::Pulse;

/// How long a file waits for a descriptor, and how often it looks for one.
const OPENS_WITHIN: Duration = Duration::from_secs(2);
const OPEN_PAUSE: Duration = Duration::from_millis(5);

/// One core of the running process; a cheap handle that never leaves its thread.
#[derive(Clone)]
pub(in crate::rt) struct Core(Rc<Inner>);

struct Inner {
    index: usize,
    started: Clock,
    stop: Stop,
    pulse: Arc<Pulse>,
    heap: Heap,
    room: Room,
    visits: Visits,
    /// For durable writes and short reads. The error: why the kernel gives no second ring; glommio's is used then.
    ring: io::Result<Rc<Ring>>,
    /// When the reactor last turned, as far as this core's loop has seen.
    turned: Cell<Instant>,
    /// When [`Core::give_way`] last submitted durable writes.
    told: Cell<Instant>,
    /// Set when the body has returned: from then on no blocking call may start (see [`Core::finish`]).
    closing: Cell<bool>,
}

impl Core {
    fn new(plan: &cores::Shares) -> Core {
        Core(Rc::new(Inner {
            index: plan.index,
            started: plan.started,
            stop: plan.stop.clone(),
            pulse: Arc::clone(&plan.pulse),
            heap: plan.heap.clone(),
            room: plan.room.clone(),
            visits: Visits::default(),
            ring: Ring::new().map(Rc::new),
            turned: Cell::new(Instant(0)),
            told: Cell::new(Instant(0)),
            closing: Cell::new(false),
        }))
    }

    /// Why this core has no ring for durable writes, if it has none. Returned only once per process: the reason is the
    /// same on all cores.
    pub(in crate::rt) fn ring_trouble(&self) -> Option<String> {
        static TOLD: AtomicBool = AtomicBool::new(false);
        let error = self.0.ring.as_ref().err()?;
        (!TOLD.swap(true, Ordering::Relaxed)).then(|| error.to_string())
    }

    pub(in crate::rt) fn room(&self) -> &Room {
        &self.0.room
    }

    pub(in crate::rt) fn visits(&self) -> &Visits {
        &self.0.visits
    }

    pub(in crate::rt) fn trim_heap(&self) {
        self.0.heap.trim();
    }

    pub(in crate::rt) fn core(&self) -> usize {
        self.0.index
    }

    pub(in crate::rt) fn now(&self) -> Instant {
        self.0.started.now()
    }

    pub(in crate::rt) fn wall_ms(&self) -> u64 {
        plain::wall_ms()
    }

    pub(in crate::rt) fn entropy(&self) -> u64 {
        preflight::random_u64()
    }

    pub(in crate::rt) async fn sleep(&self, pause: Duration) {
        let _impatient = turn::Impatient::sleeper(pause);
        let mut timer = glommio::timer::Timer::new(pause);
        let mut pended = false;
        std::future::poll_fn(|cx| {
            let polled = std::pin::Pin::new(&mut timer).poll(cx).map(|_| ());
            pended |= polled.is_pending();
            polled
        })
        .await;
        // A short pause may be over at the first poll (it was zero, or the thread lost its CPU): then the reactor has
        // not been visited.
        if !pended {
            self.yield_now().await;
        }
    }

    pub(in crate::rt) async fn yield_now(&self) {
        if let Some(ring) = self.ring() {
            ring.submit();
        }
        turn::Turn::default().await;
    }

    pub(in crate::rt) async fn give_way(&self, crowd: bool) {
        turn::Pass::default().await;
        // Gives the CPU to kernel workers that write or flush: on a busy CPU they would wait for the next tick.
        if turn::is_under_way() || self.ring().is_some_and(|ring| ring.is_writing()) {
            std::thread::yield_now();
        }
        let now = self.now();
        // A crowd's writes are submitted together, but none waits for long.
        if (!crowd || now.since(self.0.told.get()) >= turn::INTERVAL_MAX)
            && let Some(ring) = self.ring()
        {
            ring.submit();
            self.0.told.set(now);
        }
        if self.is_overdue_at(now) || !crowd && turn::is_awaited() {
            self.turn_reactor().await;
        }
    }

    /// [`Core::yield_now`] for the loop that owns the sockets, with the bookkeeping of `turn.rs`.
    async fn turn_reactor(&self) {
        turn::begin();
        turn::Turn::default().await;
        self.note_turn();
    }

    /// Whether the reactor is due for a turn.
    fn is_overdue(&self) -> bool {
        self.is_overdue_at(self.now())
    }

    fn is_overdue_at(&self, now: Instant) -> bool {
        now.since(self.0.turned.get()) >= turn::interval_max()
    }

    /// Notes that the reactor has turned.
    fn note_turn(&self) {
        self.0.turned.set(self.now());
    }

    pub(in crate::rt) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let task = turn::counted(cores::abort_on_panic(task));
        glommio::spawn_local(task).detach();
    }

    pub(in crate::rt) fn stop(&self) -> &Stop {
        &self.0.stop
    }

    pub(in crate::rt) async fn open(&self, path: &Path, mode: Mode) -> io::Result<File> {
        let until = self.now() + OPENS_WITHIN;
        loop {
            match File::open(path, mode, self.ring()).await {
                // Files that were dropped are closed soon.
                Err(error) if error.kind() == ErrorKind::ResourceBusy && self.now() < until => {
                    self.sleep(OPEN_PAUSE).await;
                }
                opened => return opened,
            }
        }
    }

    pub(in crate::rt) async fn map(&self, path: &Path) -> io::Result<Mapped> {
        let path = path.to_path_buf();
        self.blocking(move || Mapped::open(&path)).await
    }

    pub(in crate::rt) async fn read_whole(&self, path: &Path) -> io::Result<Vec<u8>> {
        let path = path.to_owned();
        self.blocking(move || file::read_whole(&path)).await
    }

    pub(in crate::rt) async fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let (path, bytes) = (path.to_owned(), bytes.to_owned());
        self.blocking(move || file::replace(&path, &bytes)).await
    }

    pub(in crate::rt) async fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let dir = dir.to_owned();
        self.blocking(move || file::list(&dir)).await
    }

    pub(in crate::rt) async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        self.blocking(move || file::create_dir(&dir)).await
    }

    pub(in crate::rt) async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        self.blocking(move || file::rename(&from, &to)).await
    }

    pub(in crate::rt) async fn exchange_dirs(&self, one: &Path, other: &Path) -> io::Result<()> {
        let (one, other) = (one.to_owned(), other.to_owned());
        self.blocking(move || file::exchange(&one, &other)).await
    }

    pub(in crate::rt) async fn remove(&self, path: &Path) -> io::Result<()> {
        let path = path.to_owned();
        self.blocking(move || file::remove(&path)).await
    }

    pub(in crate::rt) async fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        self.blocking(move || file::link(&from, &to)).await
    }

    pub(in crate::rt) async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        self.blocking(move || file::remove_dir(&dir)).await
    }

    pub(in crate::rt) async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = dir.to_owned();
        self.blocking(move || file::sync_dir(&dir)).await
    }

    pub(in crate::rt) fn net(&self, listen: &[SocketAddr]) -> io::Result<Net> {
        Net::new(self.clone(), listen)
    }

    /// Runs `call` on this core's only blocking thread, which takes calls in order.
    async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.0.closing.get() {
            std::future::pending::<()>().await;
        }
        let _impatient = turn::Impatient::new();
        // A panic would end glommio's blocking thread and leave every later caller waiting for ever.
        glommio::executor()
            .spawn_blocking(cores::abort_on_panic_in(call))
            .await
    }

    /// Called once the body has returned. glommio's blocking thread panics when it finds its executor gone, so this
    /// waits until it is idle: it works in order, so an empty call is answered after all others.
    async fn finish(&self) {
        self.0.closing.set(true);
        glommio::executor().spawn_blocking(|| ()).await;
    }

    fn ring(&self) -> Option<&Rc<Ring>> {
        self.0.ring.as_ref().ok()
    }

    fn pulse(&self) -> &Pulse {
        &self.0.pulse
    }
}

/// Remaining time until `then`, zero when it has passed.
fn until(core: &Core, then: Instant) -> Duration {
    then.since(core.now())
}

fn ready_if(done: bool) -> Poll<()> {
    if done { Poll::Ready(()) } else { Poll::Pending }
}
