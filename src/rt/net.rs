//! Readiness-based sockets. One [`Net`] per core owns that core's listeners and connections.
//!
//! The event loop calls `poll` for events, reads and writes without blocking, and then calls `Rt::yield_now` if there
//! was work or [`Net::park`] if there was none. No task or allocation is needed per connection or request. Readiness is
//! level-triggered. In production this is an epoll set nested in the core's executor
//! (docs/decisions/0001-nested-epoll.md).

use std::io;
use std::net::SocketAddr;
use std::task::Context;
use std::time::Duration;

use super::tls::session::Session;
use super::tls::{Binding, Tls};
use super::{Inner, Rt, linux, sim};
use crate::base::limits::PARK_TIME_MAX;
use crate::base::time::Instant;

/// Identifies one connection of one [`Net`]. Tokens are never reused, so a stale token matches no connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// What may be done now without blocking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The listener has connections to accept.
    Accept,
    /// The connection is readable, writable or both. Readable means that `read` returns data, the end of the stream or
    /// an error.
    Ready { token: Token, readable: bool, writable: bool },
}

/// What has arrived on a connection, and has not been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unread {
    Nothing,
    Bytes,
    /// The peer has closed its sending side or reset the connection, perhaps after some bytes.
    End,
}

/// A connection on its way from one core to another; dropping it closes the connection.
pub struct Detached(DetachedInner);

enum DetachedInner {
    Linux(linux::Detached, Option<linux::TlsState>),
    Sim(sim::Detached),
}

/// One core's sockets.
pub struct Net(NetInner);

#[expect(clippy::large_enum_variant, reason = "one per core; a box would cost a hop on every socket call")]
enum NetInner {
    Linux(linux::Net),
    Tls(Box<linux::TlsNet>),
    Sim(sim::Net),
}

macro_rules! net {
    ($self:expr, $name:ident => $call:expr) => {
        match &mut $self.0 {
            NetInner::Linux($name) => $call,
            NetInner::Tls($name) => $call,
            NetInner::Sim($name) => $call,
        }
    };
    // For calls in which TLS has no part.
    ($self:expr, bare $name:ident => $call:expr) => {
        match &mut $self.0 {
            NetInner::Linux($name) => $call,
            NetInner::Tls(tls_net) => {
                let $name = &mut tls_net.net;
                $call
            }
            NetInner::Sim($name) => $call,
        }
    };
}

impl Rt {
    /// Creates this core's sockets, accepting on every address given (none: a client only). Every core of a node
    /// listens on the same addresses, and the kernel spreads connections over them. `linux::claim_port` has made sure
    /// that no *other* process listens there.
    pub fn net(&self, listen: &[SocketAddr]) -> io::Result<Net> {
        Ok(Net(match &self.0 {
            Inner::Linux(core) => NetInner::Linux(core.net(listen)?),
            Inner::Sim(process) => NetInner::Sim(process.net(listen)?),
        }))
    }
}

impl Net {
    /// Enables TLS for new connections. Simulated connections never use TLS.
    #[must_use]
    pub(crate) fn with_tls(self, tls: Option<Tls>) -> Net {
        Net(match (self.0, tls) {
            (NetInner::Linux(net), Some(tls)) => NetInner::Tls(Box::new(linux::TlsNet::new(net, tls))),
            (net, _) => net,
        })
    }

    /// Replaces the TLS configuration that was passed to [`Net::with_tls`]. Open connections keep their sessions.
    pub(crate) fn renew(&mut self, tls: Tls) {
        if let NetInner::Tls(net) = &mut self.0 {
            net.tls = tls;
        }
    }

    /// Returns the TLS channel binding, which only the two endpoints know, or `None` if the connection is not
    /// encrypted.
    #[must_use]
    pub(crate) fn binding(&self, token: Token) -> Option<Binding> {
        self.session(token)?.binding()
    }

    /// Returns whether a TLS handshake is in progress, and the memory in bytes of the session and its buffered records.
    #[inline]
    #[must_use]
    pub(crate) fn tls_progress(&self, token: Token) -> (bool, usize) {
        match &self.0 {
            NetInner::Tls(net) => net.progress(token),
            _ => (false, 0),
        }
    }

    #[inline]
    fn session(&self, token: Token) -> Option<&Session> {
        match &self.0 {
            NetInner::Tls(net) => net.session(token),
            _ => None,
        }
    }

    /// Appends what is ready now; never waits. At most 256 new events a call; connections with unread bytes are
    /// reported again.
    pub fn poll(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        net!(self, net => net.poll(events))
    }

    /// Accepts one waiting connection (non-blocking, close-on-exec, no Nagle delay), with interest in reading.
    /// `Ok(None)`: none is waiting. `Err`: out of descriptors or memory; stop accepting for a while.
    pub fn accept(&mut self) -> io::Result<Option<(Token, SocketAddr)>> {
        net!(self, net => net.accept())
    }

    /// True if the connection that was accepted last has taken one of the last descriptors that connections may have.
    pub(crate) fn is_in_descriptor_reserve(&self) -> bool {
        self.linux().is_some_and(linux::Net::is_in_descriptor_reserve)
    }

    /// True if the next connection would take one of the last descriptors that connections may have.
    pub(crate) fn has_only_reserved_descriptors(&self) -> bool {
        self.linux().is_some_and(linux::Net::has_only_reserved_descriptors)
    }

    /// Shuts a connection down if its peer has acknowledged nothing for `timeout`, although it was sent something. A
    /// peer that merely does not read still acknowledges.
    pub(crate) fn end_if_unacknowledged(&self, token: Token, timeout: Duration) {
        if let Some(net) = self.linux() {
            net.end_if_unacknowledged(token, timeout);
        }
    }

    fn linux(&self) -> Option<&linux::Net> {
        match &self.0 {
            NetInner::Linux(net) => Some(net),
            NetInner::Tls(tls_net) => Some(&tls_net.net),
            NetInner::Sim(_) => None,
        }
    }

    /// Turns accepting on or off (off: when full, out of descriptors, or shutting down). Waiting clients stay
    /// in the kernel's queue.
    pub fn set_accepting(&mut self, on: bool) -> io::Result<()> {
        net!(self, bare net => net.set_accepting(on))
    }

    /// Closes the listeners: later connects are refused.
    pub fn stop_listening(&mut self) {
        net!(self, bare net => net.stop_listening())
    }

    /// Starts to connect. The connection becomes writable when the attempt has finished, and the first read or write
    /// reports any error.
    pub fn connect(&mut self, to: SocketAddr) -> io::Result<Token> {
        net!(self, bare net => net.connect(to))
    }

    /// Like [`Net::connect`], but with TLS if this node has it. The server must then present a certificate for the host
    /// of `authority`. The handshake needs read interest.
    pub(crate) fn dial(&mut self, to: SocketAddr, authority: &str) -> io::Result<Token> {
        match &mut self.0 {
            NetInner::Tls(net) => net.dial(to, authority),
            _ => self.connect(to),
        }
    }

    /// Reads into `buf` and returns the number of bytes, which is 0 at the end of the stream. `WouldBlock` means that
    /// no data is available, and `InvalidData` that TLS has failed. `Unsupported` means that TLS is required and the
    /// peer does not use it; a client can still be sent an error response.
    pub fn read(&mut self, token: Token, buf: &mut [u8]) -> io::Result<usize> {
        net!(self, net => net.read(token, buf))
    }

    /// Tells what has arrived, without reading it. This costs a system call.
    pub(crate) fn unread(&mut self, token: Token) -> Unread {
        net!(self, bare net => net.unread(token)).unwrap_or(Unread::Nothing)
    }

    /// Returns the time since the peer last took bytes from the socket's buffer, if that is known. This costs a system
    /// call. It shows a slow reader's progress long before the socket is writable again, which can take megabytes.
    pub(crate) fn time_since_delivery(&mut self, token: Token) -> Option<Duration> {
        net!(self, bare net => net.time_since_delivery(token))
    }

    /// Returns the number of bytes that the socket accepted, or `WouldBlock` if it is full. The next write must begin
    /// with the bytes that were not accepted.
    pub fn write(&mut self, token: Token, bytes: &[u8]) -> io::Result<usize> {
        net!(self, net => net.write(token, bytes))
    }

    /// Sets which readiness of this connection `poll` reports.
    pub fn set_interest(&mut self, token: Token, readable: bool, writable: bool) -> io::Result<()> {
        net!(self, net => net.set_interest(token, readable, writable))
    }

    /// Sends FIN; reading goes on (lingering close, RFC 9112 9.6).
    pub fn shutdown_write(&mut self, token: Token) {
        net!(self, net => net.shutdown_write(token))
    }

    /// Removes the connection so that another core can adopt it. Its token becomes stale, and unread bytes stay in the
    /// socket.
    pub fn detach(&mut self, token: Token) -> io::Result<Detached> {
        Ok(Detached(match &mut self.0 {
            NetInner::Linux(net) => DetachedInner::Linux(net.detach(token)?, None),
            NetInner::Tls(net) => {
                let (socket, state) = net.detach(token)?;
                DetachedInner::Linux(socket, state)
            }
            NetInner::Sim(net) => DetachedInner::Sim(net.detach(token)?),
        }))
    }

    /// Takes over a connection that another core of this process has detached, with read interest.
    pub fn adopt(&mut self, connection: Detached) -> io::Result<Token> {
        match (&mut self.0, connection.0) {
            (NetInner::Linux(net), DetachedInner::Linux(socket, None)) => net.adopt(socket),
            (NetInner::Tls(net), DetachedInner::Linux(socket, state)) => net.adopt(socket, state),
            (NetInner::Sim(net), DetachedInner::Sim(end)) => net.adopt(end),
            _ => unreachable!("all cores of a process are of one kind"),
        }
    }

    /// Closes and forgets the connection. Unknown tokens are ignored.
    pub fn close(&mut self, token: Token) {
        net!(self, net => net.close(token))
    }

    /// Returns the time at which a core that parks `now` must wake, so that it can tell a stall from idleness. A
    /// simulated core has no such timer, which would hide deadlocks.
    pub(crate) fn park_limit(&self, now: Instant) -> Option<Instant> {
        match self.0 {
            NetInner::Linux(_) | NetInner::Tls(_) => Some(now + PARK_TIME_MAX),
            NetInner::Sim(_) => None,
        }
    }

    /// Waits until a socket is ready, the time `until` is reached, or `ready` returns true. `ready` is called before
    /// sleeping and after every wake-up, and must register the context's waker with everything that it checks.
    pub async fn park(
        &mut self,
        until: Option<Instant>,
        ready: &mut dyn FnMut(&mut Context<'_>) -> bool,
    ) -> io::Result<()> {
        net!(self, net => net.park(until, ready).await)
    }
}
