//! The resources this process uses, for monitoring.

use std::path::Path;
use std::time::Duration;

use super::{Inner, Rt, linux};

/// A file system without a fixed size may report nearly 2^64 bytes. It counts as this large, so sums cannot overflow.
const SPACE_BYTES_MAX: u64 = 1 << 56;

/// The resource usage of this process. Reading it takes a few microseconds, and does not wait for a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time of all threads since the start, in user and kernel mode.
    pub cpu: Duration,
    pub resident_bytes: u64,
    /// Open files, sockets included. `None` where the kernel has no quick answer (before Linux 6.2).
    pub descriptors: Option<u64>,
    pub descriptors_max: u64,
    pub disk: Space,
}

/// The times of one core since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CoreTime {
    /// The time in which the core has had work, also in its other tasks. Polling and sleeping do not count.
    pub busy: Duration,
    /// The time in which its thread was runnable but had no CPU, less the CPU time of its I/O threads. `None` where the
    /// kernel does not tell.
    pub cpu_wait: Option<Duration>,
}

/// Space on a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// For unprivileged users.
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// How many files can still be made.
    pub free_inodes: u64,
}

/// The memory that this process can take before its machine or container is short of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpareMemory {
    /// It is negative if memory is short already.
    pub bytes: i64,
    pub bound: MemoryBound,
}

/// What has the least memory to spare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemoryBound {
    Machine,
    Container,
    /// The address space is limited, or the kernel does not report its memory.
    Unknown,
}

impl Default for SpareMemory {
    /// Without a measurement, all memory counts as short.
    fn default() -> SpareMemory {
        SpareMemory { bytes: i64::MIN, bound: MemoryBound::Unknown }
    }
}

impl MemoryBound {
    /// Tells the operator why the cache is held down.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            MemoryBound::Machine => "the machine has little memory available",
            MemoryBound::Container => "the container has little memory available",
            MemoryBound::Unknown => "ulimit -v or -d is set, or /proc cannot be read",
        }
    }
}

impl Rt {
    /// Returns the times of this core, which takes a few microseconds. In simulation, work takes no time.
    pub(crate) fn core_time(&self) -> CoreTime {
        match &self.0 {
            Inner::Linux(core) => core.time(),
            Inner::Sim(_) => CoreTime::default(),
        }
    }

    /// Returns a recent measurement, which all cores share.
    pub(crate) async fn spare_memory(&self) -> SpareMemory {
        match &self.0 {
            Inner::Linux(core) => core.spare_memory().await,
            Inner::Sim(process) => match process.container_spare_bytes() {
                Some(bytes) => SpareMemory { bytes, bound: MemoryBound::Container },
                None => SpareMemory { bytes: process.spare_memory(), bound: MemoryBound::Machine },
            },
        }
    }

    /// Returns the space on the file system of `dir` that is unused, but not available to unprivileged users.
    pub(crate) fn reserved_bytes(&self, dir: &Path) -> u64 {
        match &self.0 {
            Inner::Linux(_) => linux::reserved_bytes(dir),
            Inner::Sim(_) => 0,
        }
    }

    /// `disk` is the file system of `dir`. All zeroes in simulation, and where the kernel does not answer.
    #[must_use]
    pub fn usage(&self, dir: &Path) -> Usage {
        match &self.0 {
            Inner::Linux(_) => linux::usage(dir),
            Inner::Sim(_) => Usage::default(),
        }
    }

    /// Returns the space on the file system of `dir`, which must exist. Returns `None` if the query fails, the file
    /// system reports no size (ramfs, some FUSE file systems), or a simulated disk has unlimited capacity.
    #[must_use]
    pub(crate) fn space(&self, dir: &Path) -> Option<Space> {
        let space = match &self.0 {
            Inner::Linux(_) => linux::known_space(dir),
            Inner::Sim(process) => process.space(),
        }?;
        Some(Space {
            free_bytes: space.free_bytes.min(SPACE_BYTES_MAX),
            total_bytes: space.total_bytes.min(SPACE_BYTES_MAX),
            ..space
        })
    }

    /// The longest file that this process may write (`ulimit -f`).
    #[must_use]
    pub(crate) fn file_bytes_max(&self) -> u64 {
        match &self.0 {
            Inner::Linux(_) => linux::file_bytes_max(),
            Inner::Sim(_) => u64::MAX,
        }
    }
}
