//! A blocking connection with time limits, for a command that talks to a server which is not a node.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use crate::rt::lookup;
use crate::rt::tls::ClientTls;

/// How often the kernel probes an idle connection, so that a reader notices a peer that has vanished.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// A read or write that makes no progress within the time limit fails with `TimedOut`.
pub(crate) struct Stream {
    socket: TcpStream,
    transport: Box<dyn Transport>,
}

/// The socket itself, or a TLS session over it.
trait Transport: Read + Write {}

impl<T: Read + Write> Transport for T {}

impl Stream {
    /// Connects to the first address of `authority` that accepts. The addresses share the time limit.
    pub(crate) fn connect(authority: &str, tls: Option<&ClientTls>, timeout: Duration) -> io::Result<Stream> {
        let addresses = lookup::addresses(authority)?;
        let mut connected = Err(ErrorKind::AddrNotAvailable.into());
        for address in &addresses {
            connected = connected.or_else(|_| TcpStream::connect_timeout(address, timeout / addresses.len() as u32));
        }
        let socket = connected?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
        SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
        let transport: Box<dyn Transport> = match tls {
            Some(tls) => Box::new(tls.over(socket.try_clone()?, authority)?),
            None => Box::new(socket.try_clone()?),
        };
        Ok(Stream { socket, transport })
    }

    /// Changes the time limit of reads. It must not be zero.
    pub(crate) fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(timeout))
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.transport.write_all(bytes).and_then(|()| self.transport.flush()).map_err(with_timeout_named)
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.transport.read(buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => return read.map_err(with_timeout_named),
            }
        }
    }
}

/// Linux reports the timeout of a blocking socket as `WouldBlock`.
fn with_timeout_named(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::WouldBlock { ErrorKind::TimedOut.into() } else { error }
}
