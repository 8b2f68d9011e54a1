//! The bare server: the least work with which a server can respond to a request over TCP. `benches/compare.sh` gives
//! kvstore's CPU time as a multiple of this program's.
//!
//! For each request it calls `epoll_wait`, one `recv` and one `send` of a constant response with a body of 100 bytes.
//! It parses nothing, so each request must arrive in one piece and must not be pipelined.
//!
//! `cargo bench --bench bare -- PORT` listens on 127.0.0.1 until it is killed. The program uses only the standard
//! library, so plain `rustc` builds it too.

#![expect(unsafe_code, reason = "the standard library has no epoll")]
#![expect(clippy::print_stderr, reason = "it prints its usage")]

use std::ffi::c_int;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, RawFd};

const HEAD: &str = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 100\r\n\r\n";
const BACKLOG: i32 = 4096;
const EVENTS_MAX: usize = 1024;
const EPOLL_CTL_ADD: c_int = 1;
const EPOLLIN: u32 = 1;

/// The kernel's `struct epoll_event`, which has no padding on x86-64.
#[derive(Clone, Copy)]
#[repr(C)]
#[cfg_attr(target_arch = "x86_64", repr(packed))]
struct EpollEvent {
    events: u32,
    fd: u64,
}

unsafe extern "C" {
    fn listen(socket: c_int, backlog: c_int) -> c_int;
    fn epoll_create1(flags: c_int) -> c_int;
    fn epoll_ctl(epoll: c_int, operation: c_int, fd: c_int, event: *mut EpollEvent) -> c_int;
    fn epoll_wait(epoll: c_int, events: *mut EpollEvent, events_max: c_int, timeout_ms: c_int) -> c_int;
}

fn main() -> io::Result<()> {
    // `cargo bench` adds the argument `--bench`, and runs this program without a port when it runs all benchmarks.
    let Some(port) = std::env::args().skip(1).find(|word| word != "--bench") else {
        eprintln!("skipped: the bare server needs a port: cargo bench --bench bare -- PORT");
        return Ok(());
    };
    let port: u16 = port.parse().map_err(io::Error::other)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    // SAFETY: the call takes no pointers. Listening again only raises the backlog.
    check(unsafe { listen(listener.as_raw_fd(), BACKLOG) })?;
    serve(&listener)
}

fn serve(listener: &TcpListener) -> io::Result<()> {
    let response = format!("{HEAD}{}", "v".repeat(100));
    // SAFETY: the call takes no pointers.
    let epoll = check(unsafe { epoll_create1(0) })?;
    register(epoll, listener.as_raw_fd())?;
    // Indexed by file descriptor.
    let mut connections: Vec<Option<TcpStream>> = Vec::new();
    let mut events = [EpollEvent { events: 0, fd: 0 }; EVENTS_MAX];
    let mut request = vec![0; 64 << 10];
    loop {
        // SAFETY: `events` has room for `EVENTS_MAX` events.
        let ready = unsafe { epoll_wait(epoll, events.as_mut_ptr(), EVENTS_MAX as i32, -1) };
        let ready = match check(ready) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            ready => ready? as usize,
        };
        for event in &events[..ready] {
            let fd = event.fd as usize;
            if let Some(Some(stream)) = connections.get_mut(fd) {
                let received = stream.read(&mut request).is_ok_and(|bytes| bytes > 0);
                if !received || stream.write_all(response.as_bytes()).is_err() {
                    // Closing the socket also removes it from the epoll set.
                    connections[fd] = None;
                }
            } else {
                let (stream, _) = listener.accept()?;
                stream.set_nodelay(true)?;
                register(epoll, stream.as_raw_fd())?;
                let fd = stream.as_raw_fd() as usize;
                connections.resize_with(connections.len().max(fd + 1), || None);
                connections[fd] = Some(stream);
            }
        }
    }
}

/// Adds a socket to the epoll set. Its events carry its file descriptor.
fn register(epoll: RawFd, fd: RawFd) -> io::Result<()> {
    let mut event = EpollEvent { events: EPOLLIN, fd: fd as u64 };
    // SAFETY: `event` is valid for the duration of the call.
    check(unsafe { epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &raw mut event) }).map(drop)
}

/// Turns the return value of a system call into a result.
fn check(returned: i32) -> io::Result<i32> {
    match returned {
        -1 => Err(io::Error::last_os_error()),
        value => Ok(value),
    }
}
