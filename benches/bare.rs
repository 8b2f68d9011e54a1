//! The bare server: the least work with which a server can respond to a request over TCP. `benches/compare.sh` gives
//! kvstore's CPU time as a multiple of this program's.
//!
//! For each request it calls `epoll_wait`, one `recv` and one `send` of a constant response with a body of 100 bytes.
//! It parses nothing, so each request must arrive in one piece and must not be pipelined.
//!
//! `cargo bench --bench bare -- PORT` listens on 127.0.0.1 until it is killed.

#![expect(unsafe_code, reason = "the standard library has no epoll")]
#![expect(clippy::print_stderr, reason = "it prints its usage")]

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, RawFd};

const HEAD: &str = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 100\r\n\r\n";
const BACKLOG: i32 = 4096;
const EVENTS_MAX: usize = 1024;

fn main() -> io::Result<()> {
    // `cargo bench` adds the argument `--bench`, and runs this program without a port when it runs all benchmarks.
    let Some(port) = std::env::args().skip(1).find(|word| word != "--bench") else {
        eprintln!("skipped: the bare server needs a port: cargo bench --bench bare -- PORT");
        return Ok(());
    };
    let port: u16 = port.parse().map_err(io::Error::other)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    // SAFETY: the call takes no pointers. Listening again only raises the backlog.
    check(unsafe { libc::listen(listener.as_raw_fd(), BACKLOG) })?;
    serve(&listener)
}

fn serve(listener: &TcpListener) -> io::Result<()> {
    let response = format!("{HEAD}{}", "v".repeat(100));
    // SAFETY: the call takes no pointers.
    let epoll = check(unsafe { libc::epoll_create1(0) })?;
    register(epoll, listener.as_raw_fd())?;
    // Indexed by file descriptor.
    let mut connections: Vec<Option<TcpStream>> = Vec::new();
    let mut events = [libc::epoll_event { events: 0, u64: 0 }; EVENTS_MAX];
    let mut request = vec![0; 64 << 10];
    loop {
        // SAFETY: `events` has room for `EVENTS_MAX` events.
        let ready = unsafe { libc::epoll_wait(epoll, events.as_mut_ptr(), EVENTS_MAX as i32, -1) };
        let ready = match check(ready) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            ready => ready? as usize,
        };
        for event in &events[..ready] {
            let fd = event.u64 as usize;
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
    let mut event = libc::epoll_event { events: libc::EPOLLIN as u32, u64: fd as u64 };
    // SAFETY: `event` is valid for the duration of the call.
    check(unsafe { libc::epoll_ctl(epoll, libc::EPOLL_CTL_ADD, fd, &raw mut event) }).map(drop)
}

/// Turns the return value of a system call into a result.
fn check(returned: i32) -> io::Result<i32> {
    match returned {
        -1 => Err(io::Error::last_os_error()),
        value => Ok(value),
    }
}
