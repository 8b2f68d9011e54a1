//! The errors that prevent a node from starting, each with a hint for the operator.

use std::path::PathBuf;
use std::{fmt, io};

/// A reason not to start. `Display` is one line for people, [`StartError::hint`] the remedy.
/// Nothing has been changed except that the data directory may have been created. Fix and start again.
#[derive(Debug)]
pub enum StartError {
    /// The kernel, or the sandbox that emulates it, does not support io_uring.
    IoUringMissing { kernel: String },
    /// `kernel.io_uring_disabled` forbids it to this process (1: unless in `io_uring_group`; 2: to everybody).
    IoUringDisabled { sysctl: u8 },
    /// Forbidden although the sysctl allows it: a seccomp filter (mode 2), or a security module.
    IoUringForbidden { seccomp: u8 },
    /// io_uring_setup failed in another way.
    IoUringFailed(io::Error),
    /// The limit of locked memory is too low; both in bytes.
    Memlock { limit: u64, need: u64 },
    /// The limit of open files is too low.
    Descriptors { limit: u64, need: u64 },
    /// No longer returned: a node starts without /sys. The variant stays because it was released.
    NoSysfs,
    /// The affinity mask could not be read, or a core could not be placed.
    Cpu { cpu: usize, why: String },
    /// Another process listens on this port.
    PortTaken { port: u16, holder: Option<Holder> },
    /// The address cannot be listened on.
    Address { addr: String, why: io::Error },
    /// Only privileged processes may listen on this port.
    PortPrivileged { addr: String, why: io::Error },
    /// Another process uses this data directory.
    DirLocked { dir: PathBuf, holder: Option<Holder> },
    /// The data directory cannot be created or written.
    DirUnusable { dir: PathBuf, why: io::Error },
    /// No longer returned: a node falls back to buffered I/O. The variant stays because it was released.
    NoDirectIo { dir: PathBuf, file_system: String, why: String },
    /// A thread could not be started, or an executor in it.
    Executor { core: usize, why: String },
}

/// The process that holds a port or lock that this process needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub pid: u32,
    /// Its command line, empty when it may not be read.
    pub command: String,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.command.as_str() {
            "" => write!(f, "pid {}", self.pid),
            command => write!(f, "pid {} ({command})", self.pid),
        }
    }
}

/// " by pid 7 (kvstore -port 8081)", or nothing.
fn by(holder: Option<&Holder>) -> String {
    holder.map_or_else(String::new, |holder| format!(" by {holder}"))
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::IoUringMissing { kernel } => write!(
                f,
                "this kernel ({kernel}) or sandbox (gVisor, old WSL, old podman) has no io_uring, or a seccomp profile hides it"
            ),
            Self::IoUringDisabled { sysctl } => write!(
                f,
                "io_uring_setup: Operation not permitted. kernel.io_uring_disabled={sysctl} forbids io_uring to this process"
            ),
            Self::IoUringForbidden { seccomp: 0 } => write!(
                f,
                "io_uring_setup: Operation not permitted. kernel.io_uring_disabled=0, seccomp=0: a security module blocks io_uring"
            ),
            Self::IoUringForbidden { seccomp } => write!(
                f,
                "io_uring_setup: Operation not permitted. kernel.io_uring_disabled=0, seccomp={seccomp}: a container seccomp profile blocks io_uring"
            ),
            Self::IoUringFailed(why) => write!(f, "io_uring_setup: {why}"),
            Self::Memlock { limit, need } => {
                write!(f, "locked-memory limit is {} KiB, need at least {} KiB", limit / 1024, need / 1024)
            }
            Self::Descriptors { limit, need } => {
                write!(f, "open-file limit is {limit}, need at least {need}")
            }
            Self::NoSysfs => write!(f, "/sys is not mounted; disk properties are read from there"),
            Self::Cpu { cpu, why } => write!(f, "cannot use CPU {cpu}: {why}"),
            Self::PortTaken { port, holder } => {
                write!(f, "port {port} is in use{}", by(holder.as_ref()))
            }
            Self::Address { addr, why } | Self::PortPrivileged { addr, why } => {
                write!(f, "cannot listen on {addr}: {why}")
            }
            Self::DirLocked { dir, holder } => {
                write!(f, "{} is locked{}", dir.display(), by(holder.as_ref()))
            }
            Self::DirUnusable { dir, why } if why.kind() == io::ErrorKind::NotADirectory => {
                write!(f, "data directory {}: {why}", dir.display())
            }
            Self::DirUnusable { dir, why } => {
                write!(f, "cannot use data directory {}: {why}", dir.display())
            }
            Self::NoDirectIo { dir, file_system, why } => {
                write!(f, "data dir {} is on {file_system}: no direct I/O ({why})", dir.display())
            }
            Self::Executor { core, why } => write!(f, "cannot start core {core}: {why}"),
        }
    }
}

impl std::error::Error for StartError {}

impl StartError {
    /// One line: what to do.
    #[must_use]
    pub fn hint(&self) -> &'static str {
        match self {
            Self::IoUringMissing { .. } => {
                "use Linux 5.8 or newer, on the machine itself or in a container whose seccomp profile allows io_uring"
            }
            Self::IoUringDisabled { sysctl: 1 } => {
                "sysctl -w kernel.io_uring_disabled=0, or put the user's group into kernel.io_uring_group"
            }
            Self::IoUringDisabled { .. } => "sysctl -w kernel.io_uring_disabled=0",
            Self::IoUringForbidden { seccomp: 0 } => "look for a denial in the audit log (SELinux, AppArmor)",
            Self::IoUringForbidden { .. } => {
                "allow io_uring_setup, io_uring_enter and io_uring_register in the container's seccomp profile (docker run --security-opt seccomp=<profile>)"
            }
            // Before Linux 5.12, rings count as locked memory, whose limit is one for all processes of a user.
            Self::IoUringFailed(why) if why.kind() == io::ErrorKind::OutOfMemory => {
                "other processes of this user may have used up the limit of locked memory: ulimit -l unlimited | LimitMEMLOCK=infinity (systemd; for pods of Kubernetes in the unit of containerd) | docker run --ulimit memlock=-1; otherwise the machine or container is short of memory"
            }
            Self::IoUringFailed(_) => "check the limits of open files and memory (ulimit -a) and the kernel log",
            Self::Memlock { .. } => {
                "ulimit -l unlimited | LimitMEMLOCK=infinity (systemd; for pods of Kubernetes in the unit of containerd) | docker run --ulimit memlock=-1"
            }
            Self::Descriptors { .. } => {
                "ulimit -n 65536 | LimitNOFILE=65536 (systemd) | docker run --ulimit nofile=65536"
            }
            Self::NoSysfs => "mount -t sysfs sysfs /sys, or pass /sys into the container read-only",
            Self::Cpu { .. } => "check taskset, cpuset and the number of cores asked for",
            Self::PortTaken { holder: Some(_), .. } => "stop that process or choose another -port",
            Self::PortTaken { holder: None, .. } => {
                "choose another -port; ss -ltnp, run as root, shows what listens there"
            }
            Self::Address { .. } => "use an address of this machine",
            Self::PortPrivileged { .. } => {
                "ports below 1024 need CAP_NET_BIND_SERVICE (setcap; under systemd, in AmbientCapabilities= and CapabilityBoundingSet=, with PrivateUsers=no); or choose a -port of 1024 or higher"
            }
            Self::DirLocked { holder: Some(_), .. } => "stop that process or choose another -dir",
            Self::DirLocked { holder: None, .. } => {
                "choose another -dir; lsof on its LOCK file, run as root, shows which process holds it"
            }
            Self::DirUnusable { why, .. } => remedy(why.kind()),
            Self::NoDirectIo { .. } => "put -dir on a local ext4 or xfs file system",
            Self::Executor { .. } => {
                "check the limits of threads (ulimit -u), open files (ulimit -n) and locked memory (ulimit -l)"
            }
        }
    }
}

/// Returns the hint for a failed operation on a file or directory, by the kind of its error. Too many open files and a
/// failing disk have no `ErrorKind` of their own. Both get the default hint, and the error text distinguishes them.
#[must_use]
pub(crate) fn remedy(kind: io::ErrorKind) -> &'static str {
    use io::ErrorKind as Kind;
    match kind {
        Kind::StorageFull | Kind::QuotaExceeded => {
            "make room on its file system (df -h, df -i, quota), raise ulimit -f if it is set, or choose another -dir"
        }
        Kind::PermissionDenied => "make it readable and writable for this user (chown, chmod), or choose another -dir",
        Kind::ReadOnlyFilesystem => {
            "mount it writable (under systemd, create it and list it in ReadWritePaths=), or choose another -dir"
        }
        Kind::NotADirectory | Kind::NotFound => "check its path, or choose another -dir",
        Kind::FileTooLarge => "ulimit -f unlimited | LimitFSIZE=infinity (systemd)",
        Kind::OutOfMemory => "give the process more memory: the machine's, the container's, ulimit -v and ulimit -l",
        Kind::ResourceBusy => {
            "raise the limit of open files: ulimit -n 65536 | LimitNOFILE=65536 (systemd) | docker run --ulimit nofile=65536"
        }
        Kind::WouldBlock => "raise the limit of threads: ulimit -u | TasksMax= (systemd) | docker run --pids-limit",
        _ => {
            "check mount, limits of open files and threads (ulimit -n, ulimit -u) and kernel log (dmesg), or choose another -dir"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_name_the_cause() {
        let holder = Some(Holder { pid: 12345, command: "kvstore -port 8081".into() });
        let taken = StartError::PortTaken { port: 8081, holder };
        assert_eq!(taken.to_string(), "port 8081 is in use by pid 12345 (kvstore -port 8081)");
        let unknown = StartError::DirLocked { dir: "/data/node1".into(), holder: None };
        assert_eq!(unknown.to_string(), "/data/node1 is locked");
        // No process is known, so the hint must not mention one.
        assert!(!unknown.hint().contains("that process"));
        let memlock = StartError::Memlock { limit: 64 << 10, need: 512 << 10 };
        assert_eq!(memlock.to_string(), "locked-memory limit is 64 KiB, need at least 512 KiB");
    }
}
