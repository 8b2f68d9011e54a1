//! Resource limits and properties of the host, which are checked and set before the first core starts.

#![expect(unsafe_code, reason = "rustix has no signal dispositions and no tgkill")]

use std::io;
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use rustix::fs::Mode;
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};
use rustix::rand::{GetRandomFlags, getrandom};
use rustix::thread::{CpuSet, MembarrierCommand, gettid, membarrier, sched_getaffinity, sched_setaffinity};

use super::error::StartError;
use super::io_uring_check::check_io_uring;

/// What new files and folders never allow: writing by the group, and anything by other users.
const UMASK: Mode = Mode::WGRP.union(Mode::RWXO);

/// Prepares the process for any backend, and checks that io_uring can be used. After an error the cores can still run,
/// on the epoll backend. Call once, before any thread is started.
pub fn preflight() -> Result<(), StartError> {
    prepare_process();
    check_io_uring()
}

/// Raises the soft resource limits, and ignores signals that would kill the process for an ordinary I/O error. Also
/// sets the umask so that other users cannot access new files, because an API token is no protection against a user who
/// can read the data directly. Call once, before any thread is started.
pub(crate) fn prepare_process() {
    let inherited = umask(UMASK);
    umask(inherited | UMASK);
    for signal in [libc::SIGPIPE, libc::SIGXFSZ] {
        // SAFETY: SIG_IGN is a valid disposition for both; no handler of ours exists.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
    raise_limit(Resource::Nofile);
    raise_limit(Resource::Memlock);
}

/// Descriptors that one core, and the process around the cores, keep open.
const DESCRIPTORS_PER_CORE: u64 = 17;
const DESCRIPTORS_OF_PROCESS: u64 = 32;

/// How many files this process may have open (as raised by [`preflight`]); an error if too few for `cores` cores.
pub(crate) fn check_descriptors(cores: usize) -> Result<u64, StartError> {
    let limit = limit(Resource::Nofile);
    let need = DESCRIPTORS_OF_PROCESS + DESCRIPTORS_PER_CORE * cores as u64;
    if limit < need {
        return Err(StartError::Descriptors { limit, need });
    }
    Ok(limit)
}

/// Descriptors that connections and tables leave to other files; at most a quarter of all.
const DESCRIPTORS_FOR_FILES_MAX: u64 = 256;

/// Connections may take descriptors below this one.
pub(super) fn descriptors_for_connections() -> RawFd {
    let all = limit(Resource::Nofile);
    let files = (all / 4).min(DESCRIPTORS_FOR_FILES_MAX);
    RawFd::try_from(all - files).unwrap_or(RawFd::MAX)
}

/// Tables may keep descriptors below this one, so that connections always have a quarter of all.
pub(super) fn descriptors_for_tables() -> RawFd {
    let all = limit(Resource::Nofile);
    let clients = RawFd::try_from(all / 4).unwrap_or(RawFd::MAX);
    descriptors_for_connections().saturating_sub(clients)
}

/// The stack of a thread that only waits for the end of [`check_threads`].
const TRIAL_STACK_BYTES: usize = 64 << 10;

/// Checks that `count` more threads can run at once, by starting them. Reading the limits would not tell, because other
/// processes count towards them too.
pub(super) fn check_threads(count: usize) -> io::Result<()> {
    let mut started = Vec::new();
    let outcome = (0..count).try_for_each(|_| {
        let (release, released) = mpsc::sync_channel::<()>(0);
        let thread = std::thread::Builder::new().stack_size(TRIAL_STACK_BYTES);
        let handle = thread.spawn(move || {
            released.recv().unwrap_or_default();
            thread_id()
        })?;
        started.push((release, handle));
        Ok(())
    });
    let handles: Vec<_> = started.into_iter().map(|(_, handle)| handle).collect();
    for handle in handles {
        let id = handle.join().expect("the thread only waits");
        // A joined thread counts towards the limits until the kernel has released its id.
        // SAFETY: no pointers, and signal 0 only asks whether the thread exists.
        while unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), id, 0) } == 0 {
            std::thread::yield_now();
        }
    }
    outcome
}

/// CPUs this process may run on, ascending: its affinity mask, which cpusets and taskset narrow.
pub fn available_cpus() -> Result<Vec<usize>, StartError> {
    let set = sched_getaffinity(None).map_err(|error| StartError::Cpu { cpu: 0, why: error.to_string() })?;
    Ok((0..CpuSet::MAX_CPU).filter(|&cpu| set.is_set(cpu)).collect())
}

/// Returns the lowest CPU on the same physical core as `cpu`, or `cpu` itself if the kernel does not tell.
pub(crate) fn physical_core(cpu: usize) -> usize {
    let path = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
    // The list looks like `2-3` or `2,10`.
    let siblings = std::fs::read_to_string(path).unwrap_or_default();
    siblings.trim().split([',', '-']).next().and_then(|first| first.parse().ok()).unwrap_or(cpu)
}

/// Ties the calling thread, and the threads that it starts, to `cpu`. In a sandbox that forbids the call, they run on
/// any CPU.
pub(super) fn pin_to(cpu: usize) -> Result<(), StartError> {
    let mut set = CpuSet::new();
    if cpu < CpuSet::MAX_CPU {
        set.set(cpu);
    }
    match sched_setaffinity(None, &set) {
        Ok(()) | Err(Errno::PERM | Errno::NOSYS) => Ok(()),
        Err(error) => Err(StartError::Cpu { cpu, why: error.to_string() }),
    }
}

/// Without this the first sleep of the first glommio executor takes 15 to 80 ms (the kernel waits for a grace period
/// when other threads exist). A failure costs no more than that.
pub(super) fn register_membarrier() {
    membarrier(MembarrierCommand::RegisterPrivateExpedited).unwrap_or_default();
}

pub(super) fn thread_id() -> i32 {
    gettid().as_raw_pid()
}

/// A number from the operating system's generator.
#[must_use]
pub(crate) fn random_u64() -> u64 {
    let mut bytes = [0u8; 8];
    // Up to 256 bytes are delivered whole once the kernel's generator is seeded, for which the call waits.
    let count = getrandom(&mut bytes, GetRandomFlags::empty());
    assert_eq!(count, Ok(8), "getrandom exists since Linux 3.17 and delivers");
    u64::from_ne_bytes(bytes)
}

/// The type of the file system `path` is on, as /proc/self/mountinfo names it.
pub fn file_system(path: &Path) -> String {
    mount_of(path).map_or_else(|| "an unknown file system".to_owned(), |mount| mount.file_system)
}

/// A mounted file system.
pub(super) struct Mount {
    file_system: String,
    /// The device, or any word for a file system that has none.
    pub(super) source: PathBuf,
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn mount_of(path: &Path) -> Option<Mount> {
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    // Spaces in paths are spelt as octal numbers, and so is the backslash that begins these.
    let mounts = String::from_utf8_lossy(&mounts);
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    mounts
        .lines()
        .filter_map(|line| {
            let (left, right) = line.split_once(" - ")?;
            let point = left.split(' ').nth(4)?;
            let point = point.replace("\\040", " ").replace("\\134", "\\");
            let mut fields = right.split(' ');
            let mount = Mount { file_system: fields.next()?.to_owned(), source: fields.next()?.into() };
            path.starts_with(&point).then_some((point.len(), mount))
        })
        // The deepest mount point wins, and of several mounted on one point the last.
        .max_by_key(|(depth, _)| *depth)
        .map(|(_, mount)| mount)
}

/// True if a write with O_DSYNC is durable on this device without a cache flush, because the device has no volatile
/// cache or supports forced unit access (FUA). False if the device does not report this, which costs a flush at most.
pub(super) fn writes_through(device: u64) -> bool {
    let numbers = format!("{}:{}", libc::major(device), libc::minor(device));
    // For a partition, the second path leads to the queue of its disk.
    ["queue", "../queue"].iter().any(|queue| {
        let attribute = |name| read_trimmed(&format!("/sys/dev/block/{numbers}/{queue}/{name}"));
        attribute("fua") == "1" || attribute("write_cache") == "write through"
    })
}

/// Returns the soft limit, which is `u64::MAX` if there is none.
pub(super) fn limit(which: Resource) -> u64 {
    getrlimit(which).current.unwrap_or(u64::MAX)
}

/// Raises the soft limit to the hard one.
fn raise_limit(which: Resource) {
    let maximum = getrlimit(which).maximum;
    // A refusal leaves the old limit.
    setrlimit(which, Rlimit { current: maximum, maximum }).unwrap_or_default();
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
pub(super) fn read_trimmed(path: &str) -> String {
    std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_has_a_file_system_and_this_process_a_cpu() {
        assert_ne!(file_system(Path::new("/")), "an unknown file system");
        assert_eq!(file_system(Path::new("/proc/self")), "proc");
        assert!(!available_cpus().expect("the mask can be read").is_empty());
    }
}
