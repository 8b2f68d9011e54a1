//! A TLS layer over a core's sockets. A node without TLS runs none of this code.
//!
//! ```text
//!                                               ┌──────┐ the client must send more of its hello, or a second one
//!                                               ▼      │
//! accepted ─▶ undetected ─ first byte 0x16 ─▶ hello ─ its turn ─▶ encrypted ◀─ outgoing
//!               └─ any other ─▶ plaintext ◀─────────────────────────┘ TLS is optional and the peer has none: reconnect
//! ```
//!
//! The socket's registered interest can differ from the caller's. During the handshake a writer waits for the peer, not
//! for buffer space, and TLS has records of its own to send. Decrypted bytes that are still unread make the connection
//! readable.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::task::Context;

use super::hello_queue::HelloQueue;
use super::net::{Detached, Net};
use crate::base::hash::Map;
use crate::base::time::Instant;
use crate::rt::net::{Event, Token, Unread};
use crate::rt::tls::Tls;
use crate::rt::tls::session::{FIRST_BYTE, SCRATCH_BYTES, Session, has_whole_record};

/// The sockets of one core, with the TLS state of each connection.
pub(in crate::rt) struct TlsNet {
    pub(in crate::rt) net: Net,
    /// For new connections; open ones keep their session.
    pub(in crate::rt) tls: Tls,
    /// Plain connections have no entry.
    states: Map<Token, State>,
    /// The connections that the next `poll` reports as readable, regardless of their sockets.
    readable: Vec<Token>,
    hellos: HelloQueue,
    scratch: Box<[u8]>,
}

pub(in crate::rt) enum State {
    /// The connection was accepted and has sent nothing yet, so it is unknown whether it uses TLS.
    Undetected,
    Hello(Hello),
    TlsConnection(Box<TlsConnection>),
}

/// An accepted connection for which the node has yet to sign. Its input is processed only when the [`HelloQueue`] gives
/// it a turn.
#[derive(Default)]
pub(in crate::rt) struct Hello {
    input: Vec<u8>,
    /// The session that an earlier turn has begun.
    session: Option<Box<Session>>,
}

pub(in crate::rt) struct TlsConnection {
    session: Session,
    /// The caller's interest: (readable, writable).
    interest: (bool, bool),
    /// True if FIN must be sent once `close_notify` has been written.
    fin_pending: bool,
    /// Where to connect again, without TLS, if the other end has none.
    fallback: Option<SocketAddr>,
}

/// Adapts one connection to `Read` and `Write`, for use by its session.
struct Socket<'a>(&'a mut Net, Token);

impl TlsNet {
    pub(in crate::rt) fn new(net: Net, tls: Tls) -> TlsNet {
        let scratch = vec![0; SCRATCH_BYTES].into();
        TlsNet { net, tls, states: Map::default(), readable: Vec::new(), hellos: HelloQueue::default(), scratch }
    }

    pub(in crate::rt) fn session(&self, token: Token) -> Option<&Session> {
        match self.states.get(&token)? {
            State::TlsConnection(connection) => Some(&connection.session),
            State::Undetected | State::Hello(_) => None,
        }
    }

    /// Returns whether a handshake is in progress, and the memory of the connection in bytes.
    pub(in crate::rt) fn progress(&self, token: Token) -> (bool, usize) {
        match self.states.get(&token) {
            Some(State::TlsConnection(open)) => (open.session.is_handshaking(), open.session.held_bytes()),
            Some(State::Hello(hello)) => {
                (true, hello.input.len() + hello.session.as_deref().map_or(0, Session::held_bytes))
            }
            Some(State::Undetected) | None => (false, 0),
        }
    }

    /// Like [`Net::park`], but does not sleep while there is work for which no socket will wake the core.
    pub(in crate::rt) async fn park(
        &mut self,
        mut until: Option<Instant>,
        ready: &mut dyn FnMut(&mut Context<'_>) -> bool,
    ) -> io::Result<()> {
        if !self.readable.is_empty() {
            return Ok(());
        }
        self.hellos.on_idle();
        if !self.hellos.is_empty() {
            until = Some(self.net.now());
        }
        self.net.park(until, ready).await
    }

    pub(in crate::rt) fn poll(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        self.answer_hello();
        if !self.readable.is_empty() {
            let should_report_readable = |token: &Token| match self.states.get(token) {
                Some(State::TlsConnection(connection)) => connection.should_report_readable(),
                _ => false,
            };
            self.net.report(self.readable.drain(..).filter(should_report_readable));
        }
        let from = events.len();
        self.net.poll(events)?;
        for event in &mut events[from..] {
            if let Event::Ready { token, readable, writable: true } = event {
                let flushed = self.with(*token, |connection, socket, _| {
                    connection.session.flush(socket);
                    Ok(connection.should_report_readable())
                });
                *readable |= flushed.is_some_and(|should_report_readable| should_report_readable.unwrap_or(true));
            }
        }
        Ok(())
    }

    pub(in crate::rt) fn accept(&mut self) -> io::Result<Option<(Token, SocketAddr)>> {
        let accepted = self.net.accept()?;
        if let Some((token, _)) = accepted {
            self.states.insert(token, State::Undetected);
        }
        Ok(accepted)
    }

    pub(in crate::rt) fn dial(&mut self, to: SocketAddr, authority: &str) -> io::Result<Token> {
        let mut connection = TlsConnection::new(self.tls.dial(authority)?);
        connection.interest = (false, true);
        connection.fallback = (!self.tls.is_required).then_some(to);
        let token = self.net.connect(to)?;
        self.states.insert(token, State::TlsConnection(connection));
        Ok(token)
    }

    pub(in crate::rt) fn read(&mut self, token: Token, buf: &mut [u8]) -> io::Result<usize> {
        match self.with(token, |connection, socket, scratch| connection.session.read(socket, scratch, buf)) {
            Some(Err(error)) if error.kind() == ErrorKind::Unsupported => self.fall_back(token, error),
            Some(read) => read,
            None if self.states.contains_key(&token) => self.read_before_session(token, buf),
            None => self.net.read(token, buf),
        }
    }

    fn read_before_session(&mut self, token: Token, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.net.read(token, buf)?;
        let Some(state) = self.states.get_mut(&token).filter(|_| count > 0) else {
            return Ok(0);
        };
        if matches!(state, State::Undetected) && buf[0] == FIRST_BYTE {
            *state = State::Hello(Hello::default());
        }
        let State::Hello(hello) = state else {
            self.states.remove(&token);
            return if self.tls.is_required { Err(ErrorKind::Unsupported.into()) } else { Ok(count) };
        };
        if hello.input.len() >= SCRATCH_BYTES {
            return Err(io::Error::new(ErrorKind::InvalidData, "the client sends without waiting for the handshake"));
        }
        let is_queued = hello.needs_turn();
        hello.input.extend_from_slice(&buf[..count]);
        if !is_queued && hello.needs_turn() {
            self.hellos.push(token);
            self.answer_hello();
        }
        Err(ErrorKind::WouldBlock.into())
    }

    /// Answers one hello, if its turn has come. Those of clients that have left are skipped, and the next read of their
    /// connections finds the end.
    fn answer_hello(&mut self) {
        while !self.hellos.is_empty() {
            let began = self.net.now();
            let Some(token) = self.hellos.take_turn(began) else { return };
            if self.net.unread(token).is_ok_and(|unread| unread != Unread::End) {
                if self.process_hello(token).is_err() {
                    // The client sees that the handshake has failed, and closes the connection.
                    self.net.shutdown_write(token);
                }
                return self.hellos.on_answered(began, self.net.now());
            }
        }
    }

    fn process_hello(&mut self, token: Token) -> io::Result<()> {
        let Some(State::Hello(hello)) = self.states.get_mut(&token) else { return Ok(()) };
        let Hello { input, session } = std::mem::take(hello);
        let mut session = match session {
            Some(session) => session,
            None => Box::new(self.tls.accept(&input)?),
        };
        session.process_records(&mut Socket(&mut self.net, token), &input, &mut []);
        if session.awaits_hello() {
            hello.session = Some(session);
            return Ok(());
        }
        self.states.insert(token, State::TlsConnection(TlsConnection::new(*session)));
        self.set_interest(token, true, false)
    }

    /// Reconnects without TLS. This is invisible to the caller, because none of its bytes have been accepted yet.
    fn fall_back(&mut self, token: Token, error: io::Error) -> io::Result<usize> {
        let Some(State::TlsConnection(connection)) = self.states.get(&token) else {
            return Err(error);
        };
        let to = connection.fallback.ok_or(error)?;
        let interest = connection.interest;
        self.net.reconnect(token, to)?;
        self.states.remove(&token);
        self.net.set_interest(token, interest.0, interest.1)?;
        Err(ErrorKind::WouldBlock.into())
    }

    pub(in crate::rt) fn write(&mut self, token: Token, bytes: &[u8]) -> io::Result<usize> {
        self.with(token, |connection, socket, _| connection.session.write(socket, bytes))
            .unwrap_or_else(|| self.net.write(token, bytes))
    }

    pub(in crate::rt) fn set_interest(&mut self, token: Token, readable: bool, writable: bool) -> io::Result<()> {
        let set = self.with(token, |connection, _, _| {
            connection.interest = (readable, writable);
            Ok(())
        });
        set.unwrap_or_else(|| self.net.set_interest(token, readable, writable))
    }

    pub(in crate::rt) fn shutdown_write(&mut self, token: Token) {
        let finished = self.with(token, |connection, socket, _| {
            connection.session.finish(socket);
            connection.fin_pending = true;
            Ok(())
        });
        if finished.is_none() {
            self.net.shutdown_write(token);
        }
    }

    /// Removes a connection with its TLS state.
    pub(in crate::rt) fn detach(&mut self, token: Token) -> io::Result<(Detached, Option<State>)> {
        let socket = self.net.detach(token)?;
        Ok((socket, self.states.remove(&token)))
    }

    pub(in crate::rt) fn adopt(&mut self, socket: Detached, state: Option<State>) -> io::Result<Token> {
        let token = self.net.adopt(socket)?;
        self.states.extend(state.map(|state| (token, state)));
        self.set_interest(token, true, false).inspect_err(|_| self.close(token))?;
        Ok(token)
    }

    pub(in crate::rt) fn close(&mut self, token: Token) {
        match self.states.remove(&token) {
            Some(State::TlsConnection(mut connection)) => connection.session.finish(&mut Socket(&mut self.net, token)),
            Some(State::Hello(_)) => self.hellos.remove(token),
            Some(State::Undetected) | None => {}
        }
        self.net.close(token);
    }

    /// Calls `act` on an encrypted connection, and then updates the interest of its socket. Returns `None` if the
    /// connection is not encrypted.
    fn with<T>(
        &mut self,
        token: Token,
        act: impl FnOnce(&mut TlsConnection, &mut Socket<'_>, &mut [u8]) -> io::Result<T>,
    ) -> Option<io::Result<T>> {
        let State::TlsConnection(connection) = self.states.get_mut(&token)? else {
            return None;
        };
        let outcome = act(connection, &mut Socket(&mut self.net, token), &mut self.scratch);
        let has_unsent = connection.session.has_unsent();
        let is_handshaking = connection.session.is_handshaking();
        if !has_unsent && std::mem::take(&mut connection.fin_pending) {
            self.net.shutdown_write(token);
        }
        if connection.should_report_readable() {
            self.readable.push(token);
        }
        let writable = has_unsent || connection.interest.1 && !is_handshaking;
        Some(self.net.set_interest(token, connection.interest.0, writable).and(outcome))
    }
}

impl Hello {
    /// A session begins with a whole record, which lists the client's key exchange groups.
    fn needs_turn(&self) -> bool {
        if self.session.is_some() { !self.input.is_empty() } else { has_whole_record(&self.input) }
    }
}

impl TlsConnection {
    fn new(session: Session) -> Box<TlsConnection> {
        Box::new(TlsConnection { session, interest: (true, false), fin_pending: false, fallback: None })
    }

    fn should_report_readable(&self) -> bool {
        self.interest.0 && self.session.is_readable()
    }
}

impl Read for Socket<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read(self.1, buf)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(self.1, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
