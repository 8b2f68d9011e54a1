//! Sockets of one core: an epoll set, parked inside the core's executor. Both backends use it.
//!
//! ```text
//! token  = a key of `base::slab`; LISTENER for all listeners, ALARM for the core's alarm, RING for its ring
//! poll   = epoll_wait(set, 256, 0 ms)   never sleeps
//! park   = an idle wait first; if that times out,
//!          the executor sleeps until the set's own descriptor is readable
//! ```
//!
//! The caller sees readiness as level-triggered: unread data is reported again. In the kernel, connections with only
//! read interest (usually all of them) are edge-triggered. Otherwise the next `epoll_wait` would check each connection
//! again after every read, at a tenth of that call's cost each. A short read has emptied the socket (epoll(7)), unless
//! the event has reported that the end of the stream follows the data. Until the socket is empty, the connection is
//! `pending` and `poll` itself reports it. Connections with write interest are level-triggered, but use the same ready
//! queue, because the caller may have time only for the front of it.
//!
//! Invariants: a stale token finds nothing. A connection with no interest is taken out of the set (epoll reports errors
//! and hang-ups regardless of interest, and a caller that is not interested would spin on them).

use std::io;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use socket2::Socket;

use super::backend::WaitState;
use super::idle_wait::{SpinPolicy, WaitOutcome, idle_wait};
use super::reactor_yield::YieldedTask;
use super::ready_queue::{Connection, ReadyQueue};
use super::{Core, preflight, reactor_yield, retry_if_interrupted};
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::rt::epoll::{BROKEN, EDGE, Epoll, PEER_CLOSED, READABLE, WRITABLE};
use crate::rt::net::{Event, Token, Unread};
use crate::rt::tcp::{self, accept_one, is_self_connected, listener};

/// With more ready sockets than this, the core does not busy-poll. The load keeps it busy anyway, and polling would
/// only make the batch of each iteration smaller.
const FEW_SOCKETS_MAX: usize = 2;
/// One in this many of the descriptors for connections is in the reserve.
const DESCRIPTORS_PER_RESERVED: RawFd = 8;
const RESERVED_DESCRIPTORS_MAX: RawFd = 512;
const LISTENER: u64 = u64::MAX;
const ALARM: u64 = u64::MAX - 1;
const RING: u64 = u64::MAX - 2;
/// Urgent data: a read stops before it, whatever comes after it.
const URGENT: u32 = libc::EPOLLPRI as u32;
/// The registration for read interest alone: edge-triggered, with the end of the stream reported separately.
const READ_EDGE: u32 = READABLE | PEER_CLOSED | URGENT | EDGE;

pub(in crate::rt) struct Net {
    core: Core,
    set: Epoll,
    listeners: Vec<Socket>,
    /// The listener that the next `accept` tries first.
    next_listener: usize,
    connections: Slab<Connection>,
    ready_queue: ReadyQueue,
    /// True if an idle wait has already fetched events, so that the next `poll` needs no system call.
    fetched: bool,
    /// The core's alarm as a waker, or `None` if the kernel does not support the idle wait.
    waker: Option<Waker>,
    spin_policy: SpinPolicy,
    /// True if at most [`FEW_SOCKETS_MAX`] sockets were ready at the last `poll` that found any.
    has_few_ready: bool,
    waiting: WaitState,
    /// Descriptors from this number upwards are reserved for files and for parking, and are not used for clients.
    descriptors_high: RawFd,
    /// The descriptor of the newest connection. The kernel hands out the lowest free one, so it tells how many are in
    /// use.
    newest: RawFd,
    /// The highest descriptor that an accepted connection has had.
    highest: RawFd,
}

/// A socket that is being transferred between two cores, and is in no epoll set.
pub(in crate::rt) struct Detached(TcpStream);

impl Net {
    pub(super) fn new(core: Core, listen: &[SocketAddr]) -> io::Result<Net> {
        let listeners = listen
            .iter()
            .map(|addr| {
                listener(*addr).map_err(|error| io::Error::new(error.kind(), format!("listen {addr}: {error}")))
            })
            .collect::<io::Result<Vec<_>>>()?;
        let alarm = Arc::clone(core.alarm());
        let set = Epoll::new()?;
        set.watch(libc::EPOLL_CTL_ADD, &alarm.fd, READABLE | EDGE, ALARM)?;
        let mut net = Net {
            core,
            fetched: false,
            waker: Some(Waker::from(alarm)),
            spin_policy: SpinPolicy::new(),
            has_few_ready: true,
            set,
            listeners,
            next_listener: 0,
            connections: Slab::new(),
            ready_queue: ReadyQueue::default(),
            waiting: WaitState::default(),
            descriptors_high: preflight::descriptors_for_connections(),
            newest: 0,
            highest: 0,
        };
        net.watch_listeners(libc::EPOLL_CTL_ADD, true)?;
        if let Some(ring) = net.core.ring() {
            net.set.watch(libc::EPOLL_CTL_ADD, &ring.as_fd(), ring.interest(), RING)?;
        }
        net.core.heartbeat().mark_serving();
        net.core.timer().start(net.core.now());
        Ok(net)
    }

    pub(in crate::rt) fn poll(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        if !std::mem::take(&mut self.fetched) {
            match self.set.wait_millis(0) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        if let Some(ring) = self.core.ring() {
            ring.set_loop_active(true);
            ring.reap();
        }
        if !self.set.ready_events.is_empty() {
            self.has_few_ready = self.set.ready_events.len() <= FEW_SOCKETS_MAX;
        }
        self.ready_queue.retain_pending(&self.connections);
        let mut accept = false;
        for event in &self.set.ready_events {
            // Copied out: the struct is packed.
            let token = Token(event.u64);
            let flags = event.events;
            accept |= token.0 == LISTENER;
            // The tokens of the listeners, the alarm and the ring (reaped above) match no connection.
            if let Some(connection) = self.connections.get_mut(token.0) {
                connection.flags = flags;
                connection.must_read_until_blocked |= flags & (PEER_CLOSED | URGENT) != 0;
                if !std::mem::replace(&mut connection.pending, true) {
                    self.ready_queue.push(token);
                }
            }
        }
        if accept {
            events.push(Event::Accept);
        }
        let ready = |(token, connection): (Token, &Connection)| Event::Ready {
            token,
            readable: connection.interest == READ_EDGE || connection.flags & (READABLE | BROKEN) != 0,
            writable: connection.flags & (WRITABLE | BROKEN) != 0,
        };
        events.extend(self.ready_queue.rotate_served(&mut self.connections).map(ready));
        Ok(())
    }

    pub(in crate::rt) fn accept(&mut self) -> io::Result<Option<(Token, SocketAddr)>> {
        if self.is_short_of_descriptors() {
            return Err(io::Error::from_raw_os_error(libc::EMFILE));
        }
        let mut empty = 0;
        while empty < self.listeners.len() {
            self.next_listener %= self.listeners.len();
            match accept_one(&self.listeners[self.next_listener]) {
                Ok((socket, addr)) => {
                    self.newest = socket.as_raw_fd();
                    self.highest = self.highest.max(self.newest);
                    let token = self.insert(socket, READ_EDGE)?;
                    return Ok(Some((token, addr)));
                }
                Err(error) => match error.raw_os_error() {
                    Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM) => {
                        return Err(error);
                    }
                    Some(libc::EAGAIN) => {
                        empty += 1;
                        self.next_listener += 1;
                    }
                    // The client is already gone, or its network is (accept(2): "treat like EAGAIN by retrying").
                    Some(
                        libc::EINTR
                        | libc::ECONNABORTED
                        | libc::EPROTO
                        | libc::EPERM
                        | libc::ENETDOWN
                        | libc::ENETUNREACH
                        | libc::EHOSTDOWN
                        | libc::EHOSTUNREACH
                        | libc::ENOPROTOOPT
                        | libc::ENONET
                        | libc::EOPNOTSUPP,
                    ) => {}
                    _ => return Err(error),
                },
            }
        }
        Ok(None)
    }

    /// Whether one more connection would take a descriptor that files need: a flood of clients must not make a flush
    /// fail. Asks the kernel only if the newest connection suggests it.
    fn is_short_of_descriptors(&mut self) -> bool {
        if self.newest >= self.descriptors_high {
            self.newest = self.lowest_free_descriptor();
        }
        self.newest >= self.descriptors_high
    }

    fn lowest_free_descriptor(&self) -> RawFd {
        let free = self.set.as_fd().try_clone_to_owned();
        free.map_or(RawFd::MAX, |free| free.as_raw_fd())
    }

    fn first_reserved_descriptor(&self) -> RawFd {
        self.descriptors_high - RESERVED_DESCRIPTORS_MAX.min(self.descriptors_high / DESCRIPTORS_PER_RESERVED)
    }

    pub(in crate::rt) fn is_in_descriptor_reserve(&self) -> bool {
        self.newest >= self.first_reserved_descriptor()
    }

    /// Asks the kernel only once half of the descriptors have been in use, because that takes two system calls.
    pub(in crate::rt) fn has_only_reserved_descriptors(&self) -> bool {
        let first = self.first_reserved_descriptor();
        self.highest >= first / 2 && self.lowest_free_descriptor() >= first
    }

    pub(in crate::rt) fn end_if_unacknowledged(&self, token: Token, timeout: Duration) {
        if let Some(connection) = self.connections.get(token.0)
            && tcp::is_unacknowledged(&connection.socket, timeout)
        {
            // The next write fails. An error here means that the connection has ended already.
            connection.socket.shutdown(Shutdown::Both).unwrap_or_default();
        }
    }

    pub(in crate::rt) fn set_accepting(&mut self, on: bool) -> io::Result<()> {
        self.watch_listeners(libc::EPOLL_CTL_MOD, on)
    }

    pub(in crate::rt) fn stop_listening(&mut self) {
        self.listeners.clear();
    }

    pub(in crate::rt) fn connect(&mut self, to: SocketAddr) -> io::Result<Token> {
        self.insert(connect(to)?, WRITABLE)
    }

    pub(super) fn now(&self) -> Instant {
        self.core.now()
    }

    /// Closes a connection and begins another under its token, without any interest.
    pub(super) fn reconnect(&mut self, token: Token, to: SocketAddr) -> io::Result<()> {
        *self.connection(token)? = Connection::new(connect(to)?, 0);
        Ok(())
    }

    /// Makes `poll` report these connections as readable, in queue order, until their sockets are read.
    pub(super) fn report(&mut self, tokens: impl Iterator<Item = Token>) {
        self.ready_queue.retain_pending(&self.connections);
        for token in tokens {
            if let Some(connection) = self.connections.get_mut(token.0) {
                connection.flags |= READABLE;
                if !std::mem::replace(&mut connection.pending, true) {
                    self.ready_queue.push(token);
                }
            }
        }
    }

    pub(in crate::rt) fn read(&mut self, token: Token, buf: &mut [u8]) -> io::Result<usize> {
        let connection = self.connection(token)?;
        let read = retry_if_interrupted(|| tcp::recv(&connection.socket, buf));
        match &read {
            // The kernel reports it again if there is more.
            _ if connection.interest != READ_EDGE => connection.pending = false,
            Ok(read) if *read < buf.len() && !connection.must_read_until_blocked => connection.pending = false,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => connection.pending = false,
            _ => {}
        }
        connection.was_served = connection.pending;
        read
    }

    pub(in crate::rt) fn unread(&mut self, token: Token) -> io::Result<Unread> {
        let connection = self.connection(token)?;
        Ok(match retry_if_interrupted(|| tcp::poll_input(&connection.socket))? {
            flags if flags.is_empty() => Unread::Nothing,
            rustix::event::PollFlags::IN => Unread::Bytes,
            _ => Unread::End,
        })
    }

    pub(in crate::rt) fn time_since_delivery(&self, token: Token) -> Option<Duration> {
        tcp::time_since_delivery(&self.connections.get(token.0)?.socket)
    }

    pub(in crate::rt) fn write(&mut self, token: Token, bytes: &[u8]) -> io::Result<usize> {
        let connection = self.connection(token)?;
        if connection.interest != READ_EDGE && connection.flags & READABLE == 0 {
            // The connection was pending only for writing, and the kernel reports it again when it can take more.
            connection.pending = false;
        }
        retry_if_interrupted(|| tcp::send(&connection.socket, bytes))
    }

    pub(in crate::rt) fn set_interest(&mut self, token: Token, readable: bool, writable: bool) -> io::Result<()> {
        let found = self.connections.get_mut(token.0);
        let connection = found.ok_or(io::ErrorKind::NotConnected)?;
        let interest = match (readable, writable) {
            (true, false) => READ_EDGE,
            (true, true) => READABLE | WRITABLE,
            (false, true) => WRITABLE,
            (false, false) => 0,
        };
        let change = match (connection.interest, interest) {
            (old, new) if old == new => return Ok(()),
            (0, _) => libc::EPOLL_CTL_ADD,
            (_, 0) => libc::EPOLL_CTL_DEL,
            _ => libc::EPOLL_CTL_MOD,
        };
        self.set.watch(change, &connection.socket, interest, token.0)?;
        connection.interest = interest;
        // `epoll_ctl` has rechecked the socket, so the kernel will report its current readiness.
        connection.pending = false;
        Ok(())
    }

    pub(in crate::rt) fn shutdown_write(&mut self, token: Token) {
        if let Ok(connection) = self.connection(token) {
            // Fails only when the peer is gone already, which the next read reports.
            connection.socket.shutdown(Shutdown::Write).unwrap_or_default();
        }
    }

    pub(in crate::rt) fn detach(&mut self, token: Token) -> io::Result<Detached> {
        self.set_interest(token, false, false)?;
        let detached = self.connections.remove(token.0);
        Ok(Detached(detached.ok_or(io::ErrorKind::NotConnected)?.socket))
    }

    pub(in crate::rt) fn adopt(&mut self, connection: Detached) -> io::Result<Token> {
        self.insert(connection.0, READ_EDGE)
    }

    pub(in crate::rt) fn close(&mut self, token: Token) {
        // Closing the only descriptor of a socket takes it out of the set.
        drop(self.connections.remove(token.0));
    }

    pub(in crate::rt) async fn park(
        &mut self,
        deadline: Option<Instant>,
        ready: &mut dyn FnMut(&mut Context<'_>) -> bool,
    ) -> io::Result<()> {
        if self.fetched || self.ready_queue.any_pending(&self.connections) {
            return Ok(());
        }
        loop {
            // Ready tasks run first, and whatever they ask of the disk must be submitted before the core sleeps.
            reactor_yield::run_ready_tasks().await;
            if self.core.is_overdue() && !YieldedTask::exists() {
                self.core.run_reactor().await;
                reactor_yield::run_ready_tasks().await;
            }
            if self.core.ring().is_some_and(|ring| !ring.submit()) || YieldedTask::exists() {
                self.core.run_reactor().await;
                return Ok(());
            }
            match self.idle_wait(deadline, ready) {
                WaitOutcome::Events(_) => return Ok(()),
                WaitOutcome::Interrupted => self.core.run_reactor().await,
                WaitOutcome::Woken => {}
                WaitOutcome::TimedOut => break,
                WaitOutcome::Unsupported => {
                    self.waker = None;
                    break;
                }
            }
        }
        let set = self.set.as_fd();
        let waiting = &mut self.waiting;
        let parked_at = self.core.now();
        let task_time_before = reactor_yield::task_time();
        let timeout = deadline.map(|deadline| deadline.since(parked_at));
        let backend = self.core.backend();
        let _parked = self.core.heartbeat().park();
        self.core.ring().inspect(|ring| ring.set_loop_active(false));
        let reactor_ran = backend.wait_readable(set, waiting, timeout, ready).await;
        // The other tasks run while the event loop is parked.
        let task_time = reactor_yield::task_time() - task_time_before;
        self.core.timer().add_idle(self.core.now().since(parked_at).saturating_sub(task_time));
        self.core.ring().inspect(|ring| ring.set_loop_active(true));
        if reactor_ran {
            self.core.record_reactor_run()
        } else {
            // Otherwise deadlines close to each other could starve the reactor.
            self.core.run_reactor().await
        }
        Ok(())
    }

    fn idle_wait(&mut self, deadline: Option<Instant>, ready: &mut dyn FnMut(&mut Context<'_>) -> bool) -> WaitOutcome {
        let Some(waker) = &self.waker else {
            return WaitOutcome::Unsupported;
        };
        let longest = reactor_yield::interval_max();
        let began = self.core.now();
        let pause = deadline.map_or(longest, |deadline| deadline.since(began).min(longest));
        let alarm = self.core.alarm();
        alarm.reset();
        let outcome = if ready(&mut Context::from_waker(waker)) {
            WaitOutcome::Events(0)
        } else if self.core.io_threads().has_completions() {
            WaitOutcome::Woken
        } else {
            self.set.ready_events.clear();
            let awaits_client = self.has_few_ready && !self.core.in_flight().needs_other_threads();
            let spin_time = if awaits_client { self.spin_policy.spin_time().min(pause) } else { Duration::ZERO };
            let outcome = idle_wait(alarm, &mut self.set, spin_time, pause - spin_time);
            let ended = self.core.now();
            self.core.timer().add_idle(ended.since(began));
            if awaits_client {
                let first = self.set.ready_events.first().map(|event| event.u64);
                self.spin_policy.record_wait(began..ended, first);
            }
            outcome
        };
        let any_completed = self.core.ring().is_some_and(|ring| ring.reap());
        if let WaitOutcome::Events(1..) = outcome {
            self.set.ready_events.retain(|event| !matches!(event.u64, ALARM | RING));
            self.fetched = !self.set.ready_events.is_empty();
            if !self.fetched {
                return WaitOutcome::Woken;
            }
        }
        match outcome {
            // The interruption came from a completion that the kernel processed on this thread, or from the start of a
            // linked flush.
            WaitOutcome::Interrupted if self.core.ring().is_some_and(|ring| ring.is_busy()) => WaitOutcome::Woken,
            WaitOutcome::Interrupted | WaitOutcome::TimedOut if any_completed => WaitOutcome::Woken,
            outcome => outcome,
        }
    }

    fn insert(&mut self, socket: TcpStream, interest: u32) -> io::Result<Token> {
        let token = Token(self.connections.reserve());
        let added = self.set.watch(libc::EPOLL_CTL_ADD, &socket, interest, token.0);
        if let Err(error) = added {
            self.connections.free(token.0);
            return Err(error);
        }
        let connection = Connection::new(socket, interest);
        self.connections.put_back(token.0, connection);
        Ok(token)
    }

    fn connection(&mut self, token: Token) -> io::Result<&mut Connection> {
        let found = self.connections.get_mut(token.0);
        found.ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    fn watch_listeners(&mut self, change: i32, on: bool) -> io::Result<()> {
        for listener in &self.listeners {
            let interest = if on { READABLE } else { 0 };
            self.set.watch(change, listener, interest, LISTENER)?;
        }
        Ok(())
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        if let Some(ring) = self.core.ring() {
            ring.set_loop_active(false);
            ring.submit();
        }
    }
}

fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let socket = tcp::connect(to)?;
    if is_self_connected(&socket, to) {
        // Closed without TIME_WAIT: the port must be free when the peer comes back.
        socket.set_linger(Some(Duration::ZERO))?;
        return Err(io::Error::from_raw_os_error(libc::ECONNREFUSED));
    }
    Ok(TcpStream::from(OwnedFd::from(socket)))
}
