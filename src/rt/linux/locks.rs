//! Exclusive claims on a node's port and data directory. If a claim fails, the error names the holding process. CPUs
//! are claimed too, but a node that finds no free CPU shares one.
//!
//! SO_REUSEPORT lets every core listen on one port, but would also let a second node silently share the port and take
//! half of the requests. A node therefore first binds without that option, which fails if any process listens there.
//! Two nodes that start simultaneously do not see each other's listeners yet, so a node also holds a lock socket for
//! each address: an abstract Unix socket such as `@kvstore-127.0.0.1:8081`. The kernel releases all of these when the
//! process ends for any reason.

#![expect(clippy::disallowed_methods, reason = "files and /proc are rt's business")]

mod exiting;

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use super::error::{Holder, StartError};
use super::paths;
use crate::rt::dir_guard::DirGuard;

/// The prefix of the name of every lock socket.
const LOCK_SOCKET_PREFIX: &str = "kvstore-";

/// How much of a holder's command line is shown.
const COMMAND_CHARS_MAX: usize = 200;

/// Holds ports against other processes while it lives.
#[derive(Debug)]
pub struct PortClaim {
    addrs: Vec<SocketAddr>,
    _lock_sockets: Vec<UnixDatagram>,
}

impl PortClaim {
    /// The addresses to listen on: those asked for, without IPv6 ones on a machine that has no IPv6.
    #[must_use]
    pub fn addrs(&self) -> &[SocketAddr] {
        &self.addrs
    }
}

/// Keeps other nodes of this machine away from a CPU while it lives, if they have a choice.
#[derive(Debug)]
pub(crate) struct CpuClaim {
    _lock_socket: UnixDatagram,
}

/// Claims a CPU, or returns `None` if another node holds it. Containers with separate network namespaces do not see
/// each other's claims.
#[must_use]
pub(crate) fn claim_cpu(cpu: usize) -> Option<CpuClaim> {
    let name = UnixAddr::from_abstract_name(format!("{LOCK_SOCKET_PREFIX}cpu-{cpu}")).ok()?;
    let _lock_socket = UnixDatagram::bind_addr(&name).ok()?;
    Some(CpuClaim { _lock_socket })
}

/// How often a port or directory in use is tried again.
const RETRY: Duration = Duration::from_millis(50);
/// The longest wait for a holder that is exiting. The kernel may take minutes to dump and free much memory.
const EXIT_TIMEOUT: Duration = Duration::from_secs(600);

/// Like [`claim_port`], but waits up to `timeout` for a port that is in use, and longer while its holder is exiting.
/// Also returns the first error that made it wait.
pub(crate) fn await_port(
    addrs: &[SocketAddr],
    timeout: Duration,
) -> Result<(PortClaim, Option<StartError>), StartError> {
    await_claim(|| claim_port(addrs), timeout)
}

/// Like [`lock_dir`], but waits while the holder is exiting. Also returns the first error that made it wait.
pub(crate) fn await_dir(dir: &Path) -> Result<(DirLock, Option<StartError>), StartError> {
    // A holder that has just been killed needs a moment to begin its exit.
    await_claim(|| lock_dir(dir), 2 * RETRY)
}

/// Repeats a claim of something that is held, because a killed process keeps it until the kernel has freed its memory.
fn await_claim<T>(
    claim: impl Fn() -> Result<T, StartError>,
    timeout: Duration,
) -> Result<(T, Option<StartError>), StartError> {
    let began = Instant::now();
    let mut deadline = began + timeout;
    let mut first = None;
    loop {
        // This is decided before the attempt, because the holder may end during the search for it.
        let may_retry = Instant::now() < deadline;
        let error = match claim() {
            Ok(claimed) => return Ok((claimed, first)),
            Err(error) => error,
        };
        let is_exiting = match &error {
            StartError::PortTaken { holder, .. } | StartError::DirLocked { holder, .. } if may_retry => {
                exiting::is_exiting(holder.as_ref())
            }
            _ => return Err(error),
        };
        if is_exiting {
            deadline = deadline.max(Instant::now() + 2 * RETRY + timeout).min(began + EXIT_TIMEOUT.max(timeout));
        }
        first.get_or_insert(error);
        std::thread::sleep(RETRY);
    }
}

/// Makes sure that no other process listens on these addresses, and that no other node will. Port 0 cannot be claimed:
/// each core would get its own.
pub fn claim_port(addrs: &[SocketAddr]) -> Result<PortClaim, StartError> {
    let lock_sockets = bind_lock_sockets(addrs)?;
    let mut usable = Vec::new();
    let mut unsupported = None;
    for &addr in addrs {
        match try_bind(addr) {
            Ok(()) => usable.push(addr),
            Err(why) if lacks_ipv6(addr, &why) => unsupported = Some((addr, why)),
            Err(why) if why.kind() == io::ErrorKind::AddrInUse => {
                return Err(StartError::PortTaken {
                    port: addr.port(),
                    holder: listener_inodes(addr).iter().find_map(|inode| holder(inode)),
                });
            }
            Err(why) => return Err(cannot_listen(addr, why)),
        }
    }
    match unsupported {
        Some((addr, why)) if usable.is_empty() => Err(cannot_listen(addr, why)),
        _ => Ok(PortClaim { addrs: usable, _lock_sockets: lock_sockets }),
    }
}

fn cannot_listen(addr: SocketAddr, why: io::Error) -> StartError {
    let privileged = why.kind() == io::ErrorKind::PermissionDenied && addr.port() < 1024;
    let addr = addr.to_string();
    if privileged { StartError::PortPrivileged { addr, why } } else { StartError::Address { addr, why } }
}

/// True if `why` means that IPv6 is unavailable: the kernel lacks the address family, or IPv6 is disabled on `lo`
/// (usual in containers), so that there is no `::1`.
fn lacks_ipv6(addr: SocketAddr, why: &io::Error) -> bool {
    match why.raw_os_error() {
        Some(libc::EAFNOSUPPORT) => true,
        Some(libc::EADDRNOTAVAIL) => addr.is_ipv6() && addr.ip().is_loopback(),
        _ => false,
    }
}

/// Binds the lock sockets of these addresses. The kernel detects only identical names, so the node then searches for
/// other processes' lock sockets with overlapping addresses. Of two nodes that start simultaneously, the later one sees
/// the earlier one.
fn bind_lock_sockets(addrs: &[SocketAddr]) -> Result<Vec<UnixDatagram>, StartError> {
    let mut lock_sockets = Vec::new();
    for addr in addrs.iter().collect::<BTreeSet<_>>() {
        let name = format!("{LOCK_SOCKET_PREFIX}{addr}");
        let lock = UnixAddr::from_abstract_name(&name).and_then(|at| UnixDatagram::bind_addr(&at));
        match lock {
            Ok(lock) => lock_sockets.push(lock),
            Err(why) if why.kind() == io::ErrorKind::AddrInUse => {
                return Err(port_taken_error(*addr));
            }
            Err(why) => {
                let addr = format!("@{name}");
                return Err(StartError::Address { addr, why });
            }
        }
    }
    let others = bound_lock_sockets().into_iter().map(|(addr, _)| addr);
    let mut others = others.filter(|lock| !addrs.contains(lock));
    match others.find(|lock| addrs.iter().any(|addr| overlap(*lock, *addr))) {
        Some(lock) => Err(port_taken_error(lock)),
        None => Ok(lock_sockets),
    }
}

/// True if two different addresses have the same port and family, and one of them is the wildcard address.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() == other.port()
        && one.is_ipv4() == other.is_ipv4()
        && (one.ip().is_unspecified() || other.ip().is_unspecified())
}

/// Returns the error for an address whose lock socket another process holds.
fn port_taken_error(addr: SocketAddr) -> StartError {
    let held = bound_lock_sockets().into_iter().find(|(lock, _)| *lock == addr);
    StartError::PortTaken { port: addr.port(), holder: held.and_then(|(_, inode)| holder(&inode)) }
}

/// SO_REUSEADDR tolerates connections of a former process in TIME_WAIT; a listener still conflicts.
fn try_bind(addr: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM.cloexec(), Some(Protocol::TCP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&SockAddr::from(addr))
}

/// Holds a data directory while it lives.
#[derive(Debug)]
pub struct DirLock {
    file: File,
}

impl DirLock {
    /// Keeps the lock, and has the process end once `dir` no longer names the locked directory.
    pub(crate) fn guard(self, dir: &Path) -> Arc<DirGuard> {
        DirGuard::new(dir, self.file)
    }
}

/// Takes `dir/LOCK`, creating the directory if need be. The lock is the kernel's (flock); the text in the file (pid,
/// host, start time) is for people, and for the error of a process that comes second.
pub fn lock_dir(dir: &Path) -> Result<DirLock, StartError> {
    let unusable = |why| StartError::DirUnusable { dir: dir.to_owned(), why };
    paths::create_dir(dir).map_err(unusable)?;
    let path = dir.join("LOCK");
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let opened = options.open(&path).or_else(|error| match error.kind() {
        // The lock also works on a read-only descriptor.
        io::ErrorKind::ReadOnlyFilesystem => File::open(&path),
        _ => Err(error),
    });
    let mut file = opened.map_err(unusable)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            // The error names no holder if the file is unreadable, or if the lock is shared: readers do not write their
            // pid.
            if file.try_lock_shared().is_err() {
                file.read_to_string(&mut text).unwrap_or_default();
            }
            return Err(StartError::DirLocked { dir: dir.to_owned(), holder: parse_holder(&text) });
        }
        Err(TryLockError::Error(why)) => return Err(unusable(why)),
    }
    let text = format!(
        "pid {}\nhost {}\nstarted {}\n",
        std::process::id(),
        host(),
        httpdate::fmt_http_date(std::time::SystemTime::now())
    );
    let mut write = || {
        file.set_len(0)?;
        file.rewind()?;
        file.write_all(text.as_bytes())
    };
    match write() {
        // The text is only informational, and a node must start on a full or read-only disk to serve reads.
        Err(error) if !is_unwritable(&error) => Err(unusable(error)),
        _ => Ok(DirLock { file }),
    }
}

/// Takes a shared lock on the directory of a stopped node, so that no node can start there. It changes nothing, so a
/// directory without a LOCK file, such as a copy, is not locked.
pub(crate) fn hold_stopped(dir: &Path) -> Result<Option<DirLock>, StartError> {
    let unusable = |why| StartError::DirUnusable { dir: dir.to_owned(), why };
    std::fs::read_dir(dir).map_err(unusable)?;
    let mut file = match File::open(dir.join("LOCK")) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(unusable)?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(DirLock { file })),
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            file.read_to_string(&mut text).unwrap_or_default();
            Err(StartError::DirLocked { dir: dir.to_owned(), holder: parse_holder(&text) })
        }
        Err(TryLockError::Error(why)) => Err(unusable(why)),
    }
}

/// Whether an error says that the disk is full or read-only. (Or, `EBADF`, that the file was opened for reading.)
fn is_unwritable(error: &io::Error) -> bool {
    let kinds = [io::ErrorKind::ReadOnlyFilesystem, io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
    kinds.contains(&error.kind()) || matches!(error.raw_os_error(), Some(libc::EBADF | libc::EINVAL))
}

/// Parses the holder from a LOCK file. Its command line can be looked up only on the same host. A container counts as a
/// separate host, because it has its own pids.
fn parse_holder(text: &str) -> Option<Holder> {
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let pid = field("pid")?.parse().ok()?;
    let holder_host = field("host")?;
    let command = if holder_host == host() { command(pid) } else { clip(format!("on {holder_host}")) };
    Some(Holder { pid, command })
}

/// Returns the name of this host.
pub(crate) fn host() -> String {
    text_of("/proc/sys/kernel/hostname").trim().to_owned()
}

/// Returns the inodes of the TCP sockets that listen on this address or on the wildcard address.
fn listener_inodes(addr: SocketAddr) -> Vec<String> {
    const LISTEN: &str = "0A";
    let ip = proc_net_address(addr.ip());
    let covers = |at: &str| at == ip || at.bytes().all(|digit| digit == b'0');
    ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .flat_map(|table| {
            text_of(table)
                .lines()
                .skip(1)
                .filter_map(|line| {
                    let fields: Vec<&str> = line.split_whitespace().collect();
                    let (at, port) = fields.get(1)?.rsplit_once(':')?;
                    let listens = *fields.get(3)? == LISTEN
                        && u16::from_str_radix(port, 16) == Ok(addr.port())
                        && (covers(at) || addr.ip().is_unspecified());
                    listens.then(|| fields.get(9).map(ToString::to_string))?
                })
                .collect::<Vec<_>>()
        })
        .collect()
}

/// Formats an address as `/proc/net/tcp` does: groups of four bytes, each as a native-endian hexadecimal number.
fn proc_net_address(ip: IpAddr) -> String {
    let bytes = match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let (groups, _) = bytes.as_chunks::<4>();
    let groups = groups.iter().map(|group| u32::from_ne_bytes(*group));
    groups.map(|group| format!("{group:08X}")).collect()
}

/// Returns the addresses of all lock sockets that are bound, with their inodes.
fn bound_lock_sockets() -> Vec<(SocketAddr, String)> {
    let sockets = text_of("/proc/net/unix");
    let lock_sockets = sockets.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let name = fields.get(7)?.strip_prefix('@')?;
        let addr = name.strip_prefix(LOCK_SOCKET_PREFIX)?.parse().ok()?;
        Some((addr, (*fields.get(6)?).to_owned()))
    });
    lock_sockets.collect()
}

/// Returns the process that has the socket `inode` open, or `None` if this process may not inspect it.
fn holder(inode: &str) -> Option<Holder> {
    let link = PathBuf::from(format!("socket:[{inode}]"));
    std::fs::read_dir("/proc").ok()?.find_map(|process| {
        let pid: u32 = process.ok()?.file_name().to_str()?.parse().ok()?;
        let mut open = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
        open.any(|fd| fd.is_ok_and(|fd| std::fs::read_link(fd.path()).is_ok_and(|to| to == link)))
            .then(|| Holder { pid, command: command(pid) })
    })
}

fn command(pid: u32) -> String {
    let words = text_of(&format!("/proc/{pid}/cmdline")).replace('\0', " ");
    clip(words.trim().to_owned())
}

/// Cuts foreign text to a length that leaves the message around it readable.
fn clip(text: String) -> String {
    match text.char_indices().nth(COMMAND_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn text_of(path: &str) -> String {
    std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn privileged_port_is_distinguished_from_a_foreign_address() {
        for (addr, errno, hint) in [
            ("127.0.0.1:84", libc::EACCES, "CAP_NET_BIND_SERVICE"),
            ("192.0.2.1:8081", libc::EADDRNOTAVAIL, "address of this machine"),
        ] {
            let addr = addr.parse().expect("an address");
            let error = cannot_listen(addr, io::Error::from_raw_os_error(errno));
            assert!(error.hint().contains(hint), "{error}: {}", error.hint());
        }
    }

    #[test]
    fn a_cpu_is_claimed_once_at_a_time() {
        // No host has this CPU, so no node that runs alongside the tests holds it.
        let cpu = 1 << 20;
        let claim = claim_cpu(cpu).expect("nobody has it");
        assert!(claim_cpu(cpu).is_none());
        drop(claim);
        assert!(claim_cpu(cpu).is_some());
    }

    #[test]
    fn a_lock_file_names_its_holder() {
        let here = format!("pid {}\nhost {}\nstarted now\n", std::process::id(), host());
        let holder = parse_holder(&here).expect("well formed");
        assert_eq!(holder.pid, std::process::id());
        assert!(!holder.command.is_empty(), "our own command line is readable");
        let away = parse_holder("pid 7\nhost elsewhere.invalid\n").expect("well formed");
        assert_eq!(away.to_string(), "pid 7 (on elsewhere.invalid)");
        let endless = parse_holder(&format!("pid 7\nhost {}\n", "é".repeat(5000))).expect("well formed");
        assert_eq!(endless.command, format!("on {}…", "é".repeat(197)));
        assert_eq!(parse_holder("garbage"), None);
        assert_eq!(parse_holder(""), None);
    }
}
