//! TCP sockets for use with epoll: non-blocking, close-on-exec, and with Nagle's algorithm disabled.

#![expect(unsafe_code, reason = "rustix has no TCP_INFO, and cannot act on descriptors that it does not borrow")]

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{RecvFlags, SendFlags};
use socket2::{Domain, Protocol, SockAddr, Socket, TcpKeepalive, Type};

use crate::base::limits::UNACKNOWLEDGED_TIMEOUT;

const BACKLOG: i32 = 4096;
/// The number of probes or retransmissions that a peer must leave unanswered before it counts as gone.
const UNANSWERED_MIN: u32 = 3;

/// The highest descriptor that a socket has had. The limit of open files is too high to try all below it.
static HIGHEST_DESCRIPTOR: AtomicI32 = AtomicI32::new(0);

fn record_descriptor(fd: RawFd) {
    if fd > HIGHEST_DESCRIPTOR.load(Ordering::Relaxed) {
        HIGHEST_DESCRIPTOR.fetch_max(fd, Ordering::Relaxed);
    }
}

/// Ends all connections of this process, and stops its listeners. It may be called in a signal handler.
pub(super) fn shut_down_all() {
    for fd in 0..=HIGHEST_DESCRIPTOR.load(Ordering::Relaxed) {
        // SAFETY: no pointers, and nothing is closed. Both calls only fail for what is no socket.
        unsafe {
            // An inherited socket, such as that of the journal, lacks this flag. Other processes may still need it.
            if libc::fcntl(fd, libc::F_GETFD) == libc::FD_CLOEXEC {
                libc::shutdown(fd, libc::SHUT_RDWR);
            }
        }
    }
}

pub(super) fn listener(addr: SocketAddr) -> io::Result<Socket> {
    let socket = stream_socket(addr)?;
    if addr.is_ipv6() {
        // The caller lists the IPv4 address beside it, if wanted.
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    // Accepted sockets inherit this. It finds a vanished client to which nothing is being sent, as in a long poll.
    let half = UNACKNOWLEDGED_TIMEOUT / 2;
    let keepalive = TcpKeepalive::new().with_time(half).with_interval(half / UNANSWERED_MIN);
    socket.set_tcp_keepalive(&keepalive.with_retries(UNANSWERED_MIN))?;
    socket.bind(&SockAddr::from(addr))?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

/// Non-blocking, close-on-exec, no Nagle delay; accepted sockets inherit the latter.
fn stream_socket(peer: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(peer), Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))?;
    record_descriptor(socket.as_raw_fd());
    socket.set_tcp_nodelay(true)?;
    Ok(socket)
}

/// Begins to connect. The socket becomes writable when the attempt has ended.
pub(super) fn connect(to: SocketAddr) -> io::Result<Socket> {
    let socket = stream_socket(to)?;
    match socket.connect(&SockAddr::from(to)) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

pub(super) fn accept_one(listener: &Socket) -> io::Result<(TcpStream, SocketAddr)> {
    let (socket, addr) = listener.accept4(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC)?;
    record_descriptor(socket.as_raw_fd());
    let addr = addr.as_socket().ok_or(io::ErrorKind::InvalidData)?;
    Ok((TcpStream::from(socket), addr))
}

/// Reads from a socket. It bypasses glibc's `recv`, which spends two atomic operations on thread cancellation.
#[inline]
pub(super) fn recv(socket: &TcpStream, buf: &mut [u8]) -> io::Result<usize> {
    let (count, _) = rustix::net::recv(socket, buf, RecvFlags::empty())?;
    Ok(count)
}

/// Writes to a socket, bypassing glibc as [`recv`] does. A vanished peer is an error, not a signal.
#[inline]
pub(super) fn send(socket: &TcpStream, buf: &[u8]) -> io::Result<usize> {
    Ok(rustix::net::send(socket, buf, SendFlags::NOSIGNAL)?)
}

/// Returns the flags of poll(2) for input, its end and errors, without waiting.
pub(super) fn poll_input(socket: &TcpStream) -> io::Result<PollFlags> {
    let mut entries = [PollFd::new(socket, PollFlags::IN | PollFlags::RDHUP)];
    poll(&mut entries, Some(&Timespec::default()))?;
    Ok(entries[0].revents())
}

/// True if the peer has left several packets unanswered, and has acknowledged nothing for `timeout`.
/// `TCP_USER_TIMEOUT` is not used, because it also ends a connection whose peer answers but does not read.
pub(super) fn is_unacknowledged(socket: &TcpStream, timeout: Duration) -> bool {
    let info = tcp_info(socket);
    u32::from(info.tcpi_retransmits.max(info.tcpi_probes)) >= UNANSWERED_MIN
        && Duration::from_millis(info.tcpi_last_ack_recv.into()) >= timeout
}

/// Returns the time since the peer last took data, or `None` if the kernel does not tell. A peer that does not read is
/// sent no data, and one that has vanished acknowledges none.
pub(super) fn time_since_delivery(socket: &TcpStream) -> Option<Duration> {
    let info = tcp_info(socket);
    let ms = info.tcpi_last_data_sent.max(info.tcpi_last_ack_recv);
    let is_filled_in = info.tcpi_snd_mss > 0;
    is_filled_in.then(|| Duration::from_millis(ms.into()))
}

fn tcp_info(socket: &TcpStream) -> libc::tcp_info {
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the structure has only integers, which stay zero after an error. The kernel writes at most `len` bytes.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut len);
        info
    }
}

/// True if a connecting socket is connected to itself. On loopback the kernel may choose the destination port as the
/// source port. If nothing listens there, TCP's simultaneous open then makes the socket look connected.
pub(super) fn is_self_connected(socket: &Socket, to: SocketAddr) -> bool {
    let local = socket.local_addr().ok().and_then(|local| local.as_socket());
    local.is_some_and(|local| (local.ip(), local.port()) == (to.ip(), to.port()))
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn self_connection_is_distinguished_from_a_real_connection() {
        let socket = stream_socket(SocketAddr::from(([127, 0, 0, 1], 1))).expect("a socket");
        let any = SockAddr::from(SocketAddr::from(([127, 0, 0, 1], 0)));
        socket.bind(&any).expect("loopback exists");
        let own = socket.local_addr().expect("bound").as_socket();
        let own = own.expect("TCP");
        // The kernel can produce this self-connection by chance when nothing listens on the port.
        if let Err(error) = socket.connect(&SockAddr::from(own)) {
            assert_eq!(error.raw_os_error(), Some(libc::EINPROGRESS));
        }
        let peer = socket.peer_addr().expect("it looks connected");
        assert_eq!(peer.as_socket(), Some(own));
        assert!(is_self_connected(&socket, own));

        let listener = listener(SocketAddr::from(([127, 0, 0, 1], 0))).expect("loopback exists");
        let there = listener.local_addr().expect("bound").as_socket();
        let there = there.expect("TCP");
        let socket = connect(there).expect("a socket");
        assert!(!is_self_connected(&socket, there));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test polls the kernel")]
    #[allow(clippy::print_stdout, reason = "the test harness captures it")]
    fn a_vanished_peer_is_told_from_one_that_does_not_read() {
        let listener = listener(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        listener.set_nonblocking(false).unwrap();
        let [(_slow, to_slow), (vanished, to_vanished)] = [(); 2].map(|()| {
            let client = TcpStream::connect(listener.local_addr().unwrap().as_socket().unwrap()).unwrap();
            (Socket::from(client), accept_one(&listener).unwrap().0)
        });
        assert!(socket2::SockRef::from(&to_vanished).keepalive().unwrap());
        while send(&to_slow, &[0; 1 << 16]).is_ok() {}
        let drop_all = socket2::SockFilter::new(libc::BPF_RET as u16, 0, 0, 0);
        if let Err(error) = vanished.attach_filter(&[drop_all]) {
            assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
            println!("skipped: this kernel lets only root filter a TCP socket");
            return;
        }
        send(&to_vanished, b"x").unwrap();
        let is_noticed = (0..3000).any(|_| {
            std::thread::sleep(Duration::from_millis(10));
            is_unacknowledged(&to_vanished, Duration::ZERO)
        });
        assert!(is_noticed && !is_unacknowledged(&to_slow, Duration::ZERO));
        assert!(!is_unacknowledged(&to_vanished, Duration::MAX));
    }

    #[test]
    fn accepted_sockets_inherit_no_delay() {
        let listener = listener(SocketAddr::from(([127, 0, 0, 1], 0))).expect("loopback exists");
        let addr = listener.local_addr().expect("bound").as_socket();
        let client = TcpStream::connect(addr.expect("TCP")).expect("connect");
        let (mut socket, peer) = loop {
            match accept_one(&listener) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                done => break done.expect("one waits"),
            }
        };
        assert_eq!(peer, client.local_addr().expect("connected"));
        assert!(socket.nodelay().expect("TCP"));
        let error = socket.read(&mut [0]).expect_err("nothing was sent");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        assert_eq!(rustix::io::fcntl_getfd(&socket), Ok(rustix::io::FdFlags::CLOEXEC));
    }
}
