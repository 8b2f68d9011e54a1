//! Starts one executor per CPU, runs a main function (the body) on each, and reports every failure.
//!
//! No body runs before every executor has started, so a node that cannot start has served no request, and a start with
//! io_uring that fails can be repeated with the epoll backend. A core whose body fails asks the others to stop.

use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::JoinHandle;
use std::{fmt, io};

use super::alarm::Alarm;
use super::backend::{Backend, Executor};
use super::device_queue::{self, Share};
use super::direct_io::Probe;
use super::error::StartError;
use super::io_threads::IoThreads;
use super::malloc_trim::HeapTrimmer;
use super::panics::abort_on_panic;
use super::watchdog::{Heartbeat, watch};
use super::{Core, check_io_uring, preflight, ring};
use crate::rt::core_loads::CoreLoads;
use crate::rt::disk::SharedDisk;
use crate::rt::memory_pool::MemoryPool;
use crate::rt::stop::Stop;
use crate::rt::threaded::Clock;
use crate::rt::{BoxedTask, Inner, Rt};

/// The threads that a core needs on io_uring: its own, glommio's, two I/O threads and a worker of the kernel.
const IO_URING_THREADS_PER_CORE: usize = 5;
/// The threads that a node starts after its cores: for signals, the watchdog, the heap, reloading and name resolution.
const SERVICE_THREADS: usize = 5;

/// Why the cores ended without all bodies returning Ok.
#[derive(Debug)]
pub enum RunError<E> {
    /// No body ran.
    Start(StartError),
    /// The first body that failed, in the order of cores; the others were asked to stop and have ended.
    Body { core: usize, error: E },
}

impl<E: fmt::Display> fmt::Display for RunError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(error) => error.fmt(f),
            Self::Body { core, error } => write!(f, "core {core}: {error}"),
        }
    }
}

impl<E: fmt::Debug + fmt::Display> std::error::Error for RunError<E> {}

impl<E> From<StartError> for RunError<E> {
    fn from(error: StartError) -> Self {
        Self::Start(error)
    }
}

/// Runs `body` on one core to read the files of a stopped node, and returns what it returns. Nothing in `dir` changes;
/// `out` is a folder that is written to. It uses the epoll backend, which runs everywhere. Call
/// [`preflight`](super::preflight()) first; blocks the caller.
pub(crate) fn run_offline<T, B, F>(dir: &Path, out: Option<&Path>, body: B) -> Result<T, StartError>
where
    T: Send + 'static,
    B: Fn(Rt) -> F + Clone + Send + 'static,
    F: Future<Output = T> + 'static,
{
    let mut probes: Vec<Probe> = Probe::find(dir).into_iter().collect();
    probes.extend(out.map(Probe::create).transpose()?);
    let cpus = preflight::available_cpus()?;
    let cores = Cores::start_with(Some(Backend::Epoll), &cpus[..1], &probes)?;
    let results = cores.run_each(&Stop::default(), vec![body]);
    Ok(results.into_iter().next().expect("one core has run"))
}

/// Starts the cores and their watchdog, and then does [`Cores::run`]. Call [`preflight`](super::preflight()) first.
pub fn run<S, E, B, F>(cpus: &[usize], data_dir: &Path, stop: &Stop, seeds: Vec<S>, body: B) -> Result<(), RunError<E>>
where
    S: Send + 'static,
    E: Send + 'static,
    B: Fn(Rt, S) -> F + Clone + Send + 'static,
    F: Future<Output = Result<(), E>> + 'static,
{
    let cores = Cores::start(None, cpus, data_dir)?;
    let _watchdog = cores.start_watchdog()?;
    cores.run(stop, seeds, body)
}

/// Executors that have started and wait for their bodies. If they are dropped instead, their threads end.
pub struct Cores {
    pub(crate) backend: Backend,
    /// Why the cores have fallen back to the epoll backend.
    pub(crate) io_uring_refusal: Option<StartError>,
    /// Why files are read and written through the page cache.
    pub(crate) direct_io_refusal: Option<io::Error>,
    /// False for offline commands, and on the epoll backend where AIO must not be tried.
    uses_rings: bool,
    /// Each core's share of the device's queue.
    shares: Vec<Share>,
    threads: Vec<CoreThread>,
}

/// One core, seen from the main thread.
struct CoreThread {
    heartbeat: Arc<Heartbeat>,
    assign: SyncSender<Assignment>,
    handle: JoinHandle<()>,
}

/// What a core is to run, and what it shares with the other cores.
struct Assignment {
    shared: Shared,
    share: Share,
    body: Box<dyn FnOnce(Rt) -> BoxedTask + Send>,
}

/// What all cores of a process have in common.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) backend: Backend,
    pub(super) has_direct_io: bool,
    pub(super) uses_rings: bool,
    pub(super) started: Clock,
    pub(super) stop: Stop,
    pub(super) heap_trimmer: HeapTrimmer,
    pub(super) memory_pool: MemoryPool,
    pub(super) core_loads: CoreLoads,
    pub(super) disk: SharedDisk,
}

/// What belongs to one core alone, and is created before any body runs because that can fail.
pub(super) struct Resources {
    pub(super) index: usize,
    pub(super) heartbeat: Arc<Heartbeat>,
    pub(super) alarm: Arc<Alarm>,
    pub(super) io_threads: IoThreads,
}

impl Cores {
    /// Starts an executor on each of `cpus`. Without a `backend`, io_uring is used if it works and epoll otherwise.
    /// Creates `data_dir` if need be, and writes `data_dir/tmp/probe`.
    pub fn start(backend: Option<Backend>, cpus: &[usize], data_dir: &Path) -> Result<Cores, StartError> {
        let mut cores = Cores::start_with(backend, cpus, &[Probe::create(data_dir)?])?;
        cores.uses_rings = cores.backend == Backend::IoUring || ring::may_try_aio();
        // Otherwise only I/O threads submit to the device, and they may wait for it.
        if cores.uses_rings && cores.direct_io_refusal.is_none() {
            cores.shares = device_queue::shares(data_dir, cpus);
        }
        Ok(cores)
    }

    fn start_with(backend: Option<Backend>, cpus: &[usize], probes: &[Probe]) -> Result<Cores, StartError> {
        let first_choice = backend.unwrap_or(Backend::IoUring);
        let started = match backend {
            Some(backend) => start_threads(backend, cpus),
            None => check_io_uring_threads(cpus.len()).and_then(|()| start_threads(first_choice, cpus)),
        };
        let (backend, io_uring_refusal, threads) = match started {
            Err(why) if backend.is_none() => {
                let threads = start_threads(Backend::Epoll, cpus)?;
                (Backend::Epoll, Some(why), threads)
            }
            threads => (first_choice, None, threads?),
        };
        Ok(Cores {
            backend,
            io_uring_refusal,
            direct_io_refusal: probes.iter().find_map(Probe::refusal),
            uses_rings: false,
            shares: vec![Share::UNLIMITED; cpus.len()],
            threads,
        })
    }

    /// Starts the watchdog, which runs until the result is dropped.
    pub(crate) fn start_watchdog(&self) -> Result<SyncSender<()>, StartError> {
        let heartbeats = self.threads.iter().map(|core| Arc::clone(&core.heartbeat));
        let heartbeats = heartbeats.collect();
        let (keep_running, dropped) = mpsc::sync_channel(0);
        let thread = std::thread::Builder::new().name("watchdog".into());
        let spawned = thread.spawn(move || watch(heartbeats, &dropped));
        spawned.map_err(|error| cannot_start(0, &error))?;
        Ok(keep_running)
    }

    /// Runs `body` on every core, and returns when all have returned. Core `i` gets `seeds[i]`. If a body returns an
    /// error, `stop` is raised for the others. A panic in any task aborts the process.
    pub fn run<S, E, B, F>(self, stop: &Stop, seeds: Vec<S>, body: B) -> Result<(), RunError<E>>
    where
        S: Send + 'static,
        E: Send + 'static,
        B: Fn(Rt, S) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), E>> + 'static,
    {
        let bodies = seeds.into_iter().map(|seed| {
            let body = body.clone();
            let stop = stop.clone();
            move |rt| async move { body(rt, seed).await.inspect_err(|_| stop.raise()) }
        });
        let mut results = self.run_each(stop, bodies.collect()).into_iter().zip(0..);
        results.try_for_each(|(result, core)| result.map_err(|error| RunError::Body { core, error }))
    }

    /// Runs one body on each core, and returns their results in the order of the cores.
    fn run_each<B, F>(self, stop: &Stop, bodies: Vec<B>) -> Vec<F::Output>
    where
        B: FnOnce(Rt) -> F + Send + 'static,
        F: Future<Output: Send> + 'static,
    {
        assert_eq!(self.threads.len(), bodies.len(), "one body per core");
        let shared = Shared {
            backend: self.backend,
            has_direct_io: self.direct_io_refusal.is_none(),
            uses_rings: self.uses_rings,
            started: Clock::start(),
            stop: stop.clone(),
            heap_trimmer: HeapTrimmer::start(),
            memory_pool: MemoryPool::default(),
            core_loads: CoreLoads::new(bodies.len()),
            disk: SharedDisk::default(),
        };
        let mut running = Vec::new();
        for ((thread, share), body) in self.threads.into_iter().zip(self.shares).zip(bodies) {
            let (sender, result) = mpsc::sync_channel(1);
            let task =
                move |rt| -> BoxedTask { Box::pin(async move { sender.send(body(rt).await).unwrap_or_default() }) };
            let assigned = thread.assign.send(Assignment { shared: shared.clone(), share, body: Box::new(task) });
            assert!(assigned.is_ok(), "a started core waits for its body");
            running.push((thread.handle, result));
        }
        let join = |(handle, result): (JoinHandle<()>, Receiver<F::Output>)| {
            handle.join().expect("a panic on a core aborts the process");
            result.recv().expect("the body has returned")
        };
        running.into_iter().map(join).collect()
    }
}

/// The kernel starts its workers on demand, and cancels a write for which it gets none. By then it is too late to fall
/// back to epoll, which needs fewer threads.
fn check_io_uring_threads(cores: usize) -> Result<(), StartError> {
    let count = IO_URING_THREADS_PER_CORE * cores + SERVICE_THREADS;
    preflight::check_threads(count).map_err(|why| cannot_start(0, &format!("{count} more threads are needed: {why}")))
}

/// Starts a thread with an executor on each CPU. After an error, all of these threads have ended.
fn start_threads(backend: Backend, cpus: &[usize]) -> Result<Vec<CoreThread>, StartError> {
    if backend == Backend::IoUring {
        check_io_uring()?;
        preflight::register_membarrier();
    }
    let mut threads = Vec::new();
    let mut reports = Vec::new();
    let mut outcome = cpus.iter().enumerate().try_for_each(|(index, &cpu)| {
        let heartbeat = Arc::<Heartbeat>::default();
        let (report, reported) = mpsc::sync_channel(1);
        let (assign, assigned) = mpsc::sync_channel(1);
        let own_heartbeat = Arc::clone(&heartbeat);
        let main = move || match prepare_core(backend, index, cpu, own_heartbeat) {
            Ok((executor, resources)) => {
                report.send(Ok(())).unwrap_or_default();
                if let Ok(assignment) = assigned.recv() {
                    executor.run(abort_on_panic(run_core(resources, assignment)));
                }
            }
            Err(error) => report.send(Err(error)).unwrap_or_default(),
        };
        let thread = std::thread::Builder::new().name(format!("kvstore-{index}"));
        let handle = thread.spawn(main).map_err(|why| cannot_start(index, &why))?;
        reports.push(reported);
        threads.push(CoreThread { heartbeat, assign, handle });
        Ok(())
    });
    for (index, reported) in reports.into_iter().enumerate() {
        let panicked = |_| Err(cannot_start(index, &"its thread has panicked"));
        outcome = outcome.and(reported.recv().unwrap_or_else(panicked));
    }
    if outcome.is_err() {
        for CoreThread { assign, handle, .. } in threads.drain(..) {
            drop(assign);
            // A panic of the thread has been reported above.
            handle.join().unwrap_or_default();
        }
    }
    outcome.map(|()| threads)
}

/// Runs on the core's own thread. The thread is pinned first, so that its I/O threads inherit the CPU.
fn prepare_core(
    backend: Backend,
    index: usize,
    cpu: usize,
    heartbeat: Arc<Heartbeat>,
) -> Result<(Executor, Resources), StartError> {
    preflight::pin_to(cpu)?;
    heartbeat.set_thread_id(preflight::thread_id());
    let create = || {
        let executor = backend.executor()?;
        let alarm = Arc::new(Alarm::new()?);
        let resources = Resources { index, heartbeat, io_threads: IoThreads::start(Arc::clone(&alarm))?, alarm };
        Ok((executor, resources))
    };
    create().map_err(|error: io::Error| cannot_start(index, &error))
}

async fn run_core(resources: Resources, Assignment { shared, share, body }: Assignment) {
    let core = Core::start(resources, shared, share);
    body(Rt(Inner::Linux(core.clone()))).await;
    core.finish();
}

fn cannot_start(core: usize, why: &dyn fmt::Display) -> StartError {
    let why = why.to_string();
    StartError::Executor { core, why }
}
