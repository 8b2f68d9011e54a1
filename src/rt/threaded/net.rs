//! Client sockets of one thread: non-blocking, in one edge-triggered epoll set.
//!
//! A socket is registered once, for both reading and writing, so a change of interest needs no system call. After a
//! readable event the caller must therefore read until the socket is empty. After a short write it gets a writable
//! event when buffer space is free again. A short read also means that the socket is empty, unless the event says that
//! the peer has closed: data and the end of the stream may arrive as one event, and no later event would report the
//! end.
//!
//! With TLS the handshake is part of connecting: `wait` drives it, and reports the socket once it has finished.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use crate::rt::epoll::{BROKEN, EDGE, Epoll, PEER_CLOSED, READABLE, WRITABLE};
use crate::rt::tcp::connect;
use crate::rt::tls::Trust;
use crate::rt::tls::session::{SCRATCH_BYTES, Session};

/// The readiness of one socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ready {
    /// The number that the caller gave the socket.
    pub socket: usize,
    /// Bytes, the end or an error can be read.
    pub readable: bool,
    /// The peer sends nothing more: read until the end of the stream.
    pub ended: bool,
    pub writable: bool,
}

/// The sockets of one thread, named by small numbers of the caller's choice.
pub(crate) struct Sockets {
    set: Epoll,
    slots: Vec<Slot>,
    /// True if the kernel (before 5.11) supports only timeouts in milliseconds.
    coarse: bool,
    /// The buffer for TLS records. Empty until a socket uses TLS.
    scratch: Vec<u8>,
}

#[derive(Default)]
struct Slot {
    /// Distinguishes this socket's events from those of earlier sockets in the same slot.
    generation: u32,
    socket: Option<TcpStream>,
    session: Option<Box<Session>>,
}

impl Sockets {
    pub(crate) fn new() -> io::Result<Sockets> {
        Ok(Sockets { set: Epoll::new()?, slots: Vec::new(), coarse: false, scratch: Vec::new() })
    }

    /// Begins to connect socket `number`, closing it first if it was open. It becomes writable when the attempt has
    /// ended; [`Sockets::error`] or the first read or write tells how.
    pub(crate) fn open(&mut self, number: usize, to: SocketAddr) -> io::Result<()> {
        self.close(number);
        let socket = connect(to)?;
        if self.slots.len() <= number {
            self.slots.resize_with(number + 1, Slot::default);
        }
        let slot = &mut self.slots[number];
        let token = u64::from(slot.generation) << 32 | number as u64;
        let interest = READABLE | WRITABLE | PEER_CLOSED | EDGE;
        self.set.watch(libc::EPOLL_CTL_ADD, &socket, interest, token)?;
        slot.socket = Some(TcpStream::from(OwnedFd::from(socket)));
        Ok(())
    }

    /// Like [`Sockets::open`], but with TLS. The server's certificate must be valid for the host of `authority` under
    /// the installed [`Trust`].
    pub(crate) fn open_tls(&mut self, number: usize, to: SocketAddr, authority: &str) -> io::Result<()> {
        let session = Trust::dial(authority)?;
        self.open(number, to)?;
        self.slots[number].session = Some(Box::new(session));
        self.scratch.resize(SCRATCH_BYTES, 0);
        Ok(())
    }

    /// Closes the socket, which leaves the set; events on their way are ignored.
    pub(crate) fn close(&mut self, number: usize) {
        if let Some(slot) = self.slots.get_mut(number) {
            if let (Some(mut socket), Some(mut session)) = (slot.socket.take(), slot.session.take()) {
                session.finish(&mut socket);
            }
            slot.generation = slot.generation.wrapping_add(1);
        }
    }

    /// Chooses whether closing the socket, even by the end of the process, resets the connection. The kernel then
    /// discards the bytes that it has not delivered.
    pub(crate) fn set_reset_on_close(&mut self, number: usize, resets: bool) -> io::Result<()> {
        let (socket, _) = opened(&mut self.slots, number)?;
        socket2::SockRef::from(&*socket).set_linger(resets.then_some(Duration::ZERO))
    }

    /// Why a connection could not be opened or broke, if that is known.
    pub(crate) fn error(&self, number: usize) -> Option<io::Error> {
        let slot = self.slots.get(number)?;
        let of_tls = slot.session.as_ref().and_then(|session| session.check().err());
        of_tls.or_else(|| slot.socket.as_ref()?.take_error().ok()?)
    }

    /// Bytes read; 0 at the end of the stream.
    pub(crate) fn read(&mut self, number: usize, buf: &mut [u8]) -> io::Result<usize> {
        match opened(&mut self.slots, number)? {
            (socket, None) => socket.read(buf),
            (_, Some(session)) if session.is_handshaking() => Err(io::ErrorKind::WouldBlock.into()),
            (socket, Some(session)) => session.read_all(socket, &mut self.scratch, buf),
        }
    }

    /// The next write must begin with the bytes that were not taken.
    pub(crate) fn write(&mut self, number: usize, bytes: &[u8]) -> io::Result<usize> {
        match opened(&mut self.slots, number)? {
            (socket, None) => socket.write(bytes),
            (socket, Some(session)) => session.write(socket, bytes),
        }
    }

    /// Waits for up to `timeout` and appends the sockets that are ready.
    pub(crate) fn wait(&mut self, timeout: Duration, ready: &mut Vec<Ready>) -> io::Result<()> {
        match self.wait_for_events(timeout) {
            Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => {
                self.coarse = true;
                self.wait_for_events(timeout)?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => drop(outcome?),
        }
        for event in &self.set.ready_events {
            // Copied out: the struct is packed.
            let token = event.u64;
            let mut flags = event.events;
            let number = (token & u64::from(u32::MAX)) as usize;
            let current = self.slots.get(number);
            if current.is_none_or(|slot| u64::from(slot.generation) != token >> 32) {
                continue;
            }
            if let Ok((socket, Some(session))) = opened(&mut self.slots, number)
                && session.is_handshaking()
            {
                session.drive_handshake(socket, &mut self.scratch);
                if session.is_handshaking() {
                    continue;
                }
                flags |= WRITABLE;
            }
            ready.push(Ready {
                socket: number,
                readable: flags & (READABLE | PEER_CLOSED) != 0,
                ended: flags & PEER_CLOSED != 0,
                writable: flags & (WRITABLE | BROKEN) != 0,
            });
        }
        Ok(())
    }

    fn wait_for_events(&mut self, timeout: Duration) -> io::Result<usize> {
        if self.coarse {
            let millis = i32::try_from(timeout.as_micros().div_ceil(1000)).unwrap_or(i32::MAX);
            self.set.wait_millis(millis)
        } else {
            self.set.wait(timeout)
        }
    }
}

fn opened(slots: &mut [Slot], number: usize) -> io::Result<(&mut TcpStream, Option<&mut Session>)> {
    let slot = slots.get_mut(number).ok_or(io::ErrorKind::NotConnected)?;
    let socket = slot.socket.as_mut().ok_or(io::ErrorKind::NotConnected)?;
    Ok((socket, slot.session.as_deref_mut()))
}

/// Whether opening a connection failed because this machine is short of descriptors or memory.
#[must_use]
pub(crate) fn is_exhaustion(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    const LONG: Duration = Duration::from_secs(10);

    fn until(sockets: &mut Sockets, predicate: impl Fn(&Ready) -> bool) -> Ready {
        loop {
            let mut ready = Vec::new();
            sockets.wait(LONG, &mut ready).unwrap();
            assert!(!ready.is_empty(), "nothing for {LONG:?}");
            if let Some(found) = ready.into_iter().find(|ready| predicate(ready)) {
                return found;
            }
        }
    }

    #[test]
    fn opens_writes_reads_and_sees_the_end() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sockets = Sockets::new().unwrap();
        sockets.open(3, listener.local_addr().unwrap()).unwrap();
        let (mut peer, _) = listener.accept().unwrap();
        let open = until(&mut sockets, |ready| ready.writable);
        assert_eq!((open.socket, open.readable), (3, false));
        assert_eq!(sockets.write(3, b"ping").unwrap(), 4);
        let mut buf = [0; 16];
        assert_eq!(peer.read(&mut buf).unwrap(), 4);
        peer.write_all(b"pong").unwrap();
        until(&mut sockets, |ready| ready.readable);
        assert_eq!(sockets.read(3, &mut buf).unwrap(), 4);
        peer.write_all(b"bye").unwrap();
        drop(peer);
        until(&mut sockets, |ready| ready.ended);
        assert_eq!(sockets.read(3, &mut buf).unwrap(), 3);
        assert_eq!(sockets.read(3, &mut buf).unwrap(), 0);
        sockets.close(3);
        let gone = sockets.read(3, &mut buf).unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::NotConnected);
    }

    #[test]
    fn refusal_is_reported_and_a_reopened_socket_gets_no_stale_events() {
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let mut sockets = Sockets::new().unwrap();
        sockets.open(0, closed).unwrap();
        until(&mut sockets, |ready| ready.writable);
        let why = sockets.error(0).unwrap();
        assert_eq!(why.kind(), io::ErrorKind::ConnectionRefused);
        sockets.open(0, closed).unwrap();
        sockets.close(0);
        let mut ready = Vec::new();
        sockets.wait(Duration::ZERO, &mut ready).unwrap();
        assert_eq!(ready, [], "a closed socket is silent");
    }

    #[test]
    fn old_kernels_wait_in_milliseconds() {
        let mut sockets = Sockets::new().unwrap();
        sockets.coarse = true;
        sockets.wait(Duration::from_micros(10), &mut Vec::new()).unwrap();
    }
}
