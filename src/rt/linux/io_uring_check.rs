//! Checks whether the io_uring backend can run here. Where it cannot, glommio would panic or end the process.

use std::io;

use io_uring::{IoUring, Probe, opcode};

use rustix::process::Resource;

use crate::rt::linux::error::StartError;
use crate::rt::linux::preflight::{limit, read_trimmed};

/// glommio refuses to start with a lower limit of locked memory, even for root.
const MEMLOCK_BYTES_MIN: u64 = 512 << 10;

/// Returns the reason why the io_uring backend cannot be used, if there is one. Call `prepare_process` first.
pub(crate) fn check_io_uring() -> Result<(), StartError> {
    let memlock = limit(Resource::Memlock);
    if memlock < MEMLOCK_BYTES_MIN {
        return Err(StartError::Memlock { limit: memlock, need: MEMLOCK_BYTES_MIN });
    }
    try_ring().map_err(|error| match error.raw_os_error() {
        Some(libc::ENOSYS) => StartError::IoUringMissing { kernel: read_trimmed("/proc/sys/kernel/osrelease") },
        Some(libc::EPERM | libc::EACCES) => match read_trimmed("/proc/sys/kernel/io_uring_disabled").parse() {
            Ok(sysctl) if sysctl > 0 => StartError::IoUringDisabled { sysctl },
            _ => StartError::IoUringForbidden { seccomp: seccomp_mode() },
        },
        _ => StartError::IoUringFailed(error),
    })
}

/// Makes all three system calls of io_uring, because a seccomp profile may allow only some of them. A kernel before 5.8
/// counts as one without io_uring.
fn try_ring() -> io::Result<()> {
    let ring = IoUring::new(2)?;
    let mut operations = Probe::new();
    let is_recent = match ring.submitter().register_probe(&mut operations) {
        // Kernels before 5.6 cannot list their operations.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => false,
        // `tee` is the operation that came with 5.8.
        listed => listed.map(|()| operations.is_supported(opcode::Tee::CODE))?,
    };
    if !is_recent {
        return Err(io::Error::from_raw_os_error(libc::ENOSYS));
    }
    ring.submit().map(drop)
}

fn seccomp_mode() -> u8 {
    // Filters are set per thread and inherited, so this asks about the calling thread.
    read_trimmed("/proc/thread-self/status")
        .lines()
        .find_map(|line| line.strip_prefix("Seccomp:"))
        .and_then(|mode| mode.trim().parse().ok())
        .unwrap_or(0)
}
