//! The released paths of the real runtime, for tests, benches and programs that use the library.
//!
//! The code is in `rt/linux`, which serves both I/O backends.

use std::path::Path;

use crate::rt::Rt;
use crate::rt::linux::Cores;
pub use crate::rt::linux::{
    CpuClaim, DirLock, Holder, Memory, PortClaim, RunError, StartError, available_cpus, await_port, check_descriptors,
    claim_cpu, claim_port, file_system, hold_stopped, keep_little, lock_dir, memory, preflight, raise_on_signals,
    random_u64, remedy, run_offline, space,
};
use crate::rt::stop::Stop;

/// Runs `body` once per CPU of `cpus`, each pinned to it, and returns when all have returned. Core `i` gets
/// `seeds[i]` (its end of the mesh, say). The cores use io_uring where it works, and the epoll backend elsewhere. Call
/// [`preflight`] first; blocks the caller.
///
/// Creates `data_dir` if necessary, and writes `data_dir/tmp/probe`. If a body returns an error, `stop` is raised for
/// the others. A panic in any task aborts the process, which relies on WAL recovery instead of unwinding.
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

/// Like [`run`], but without the watchdog. It is for the test that must observe a hang from which the watchdog would
/// recover.
pub fn run_unwatched<S, E, B, F>(
    cpus: &[usize],
    data_dir: &Path,
    stop: &Stop,
    seeds: Vec<S>,
    body: B,
) -> Result<(), RunError<E>>
where
    S: Send + 'static,
    E: Send + 'static,
    B: Fn(Rt, S) -> F + Clone + Send + 'static,
    F: Future<Output = Result<(), E>> + 'static,
{
    Cores::start(None, cpus, data_dir)?.run(stop, seeds, body)
}
