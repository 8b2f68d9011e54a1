//! The released paths of the real runtime, for tests, benches and programs that use the library.
//!
//! The code is in `rt/linux`, which serves both I/O backends.

pub use super::linux::{
    CpuClaim, DirLock, Holder, Memory, PortClaim, RunError, StartError, available_cpus, await_port,
    check_descriptors, claim_cpu, claim_port, file_system, hold_stopped, keep_little, lock_dir,
    memory, preflight, raise_on_signals, random_u64, remedy, run, run_offline, run_unwatched,
    space,
};
