//! Sends a request to one server after another, until one of them begins to answer. The earlier ones may still win.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use super::{Request, Server};
use crate::rt::threaded::Clock;
use crate::rt::threaded::net::Sockets;
use crate::rt::tls::is_tls_failure;

/// How long a server may be silent before the next one is asked too.
pub(super) const HEDGE_DELAY: Duration = Duration::from_millis(300);

/// A request that may go to several servers.
pub(super) struct Hedged<'a> {
    pub request: &'a Request,
    /// The servers in the order in which they are asked. Each address of a name gets its turn.
    pub names: &'a [String],
    /// How long the first server has before the second is asked.
    pub first_delay: Duration,
    /// How long the last server has.
    pub timeout: Duration,
}

/// The server that has answered first. Its socket is the only one that stays open.
pub(super) struct Winner {
    pub socket: usize,
    pub server: Server,
    /// The beginning of the response.
    pub input: Vec<u8>,
}

/// The request to one address.
struct Attempt {
    socket: usize,
    server: Server,
    unsent: Vec<u8>,
}

struct Race<'a> {
    sockets: &'a mut Sockets,
    request: &'a Request,
    /// The names that have not been resolved yet.
    names: &'a [String],
    /// The untried addresses of the last name that was resolved, in reverse order.
    servers: Vec<Server>,
    attempts: Vec<Attempt>,
    failure: io::Error,
    /// The number of servers that have been sent the whole request.
    copies: &'a mut usize,
}

impl Hedged<'_> {
    /// Runs the race. `open` is an idle connection to the first name, with the number of its socket. `copies`
    /// counts the servers that are sent the whole request.
    pub(super) fn run(
        &self,
        sockets: &mut Sockets,
        open: Option<(usize, Server)>,
        copies: &mut usize,
    ) -> io::Result<Winner> {
        let mut race = Race {
            sockets,
            request: self.request,
            names: self.names,
            servers: Vec::new(),
            attempts: Vec::new(),
            failure: ErrorKind::AddrNotAvailable.into(),
            copies,
        };
        if let Some((socket, server)) = open {
            race.names = &self.names[1..];
            race.add_attempt(socket, server);
        } else if !race.ask_next() {
            return Err(race.failure);
        }
        let winner = race.wait_for_winner(self.first_delay, self.timeout);
        for loser in &race.attempts {
            // A reset tells the node that nobody waits. It can fail only if the connection is gone already.
            race.sockets.set_reset_on_close(loser.socket, true).unwrap_or_default();
            race.sockets.close(loser.socket);
        }
        winner.ok_or(race.failure)
    }
}

impl Race<'_> {
    fn wait_for_winner(&mut self, first_delay: Duration, timeout: Duration) -> Option<Winner> {
        let clock = Clock::start();
        let mut deadline = clock.now() + timeout;
        let mut next_at = deadline.min(clock.now() + first_delay);
        loop {
            let attempts_before = self.attempts.len();
            if let Some(winner) = self.advance_all() {
                return Some(winner);
            }
            let now = clock.now();
            if now >= next_at || self.attempts.len() < attempts_before {
                if self.ask_next() {
                    deadline = clock.now() + timeout;
                    next_at = deadline.min(clock.now() + HEDGE_DELAY);
                    continue;
                }
                next_at = deadline;
            }
            if self.attempts.is_empty() {
                return None;
            }
            let waited = if now < deadline {
                self.sockets.wait(next_at - now, &mut Vec::new())
            } else {
                Err(ErrorKind::TimedOut.into())
            };
            if let Err(error) = waited {
                self.record(error);
                return None;
            }
        }
    }

    /// Begins to connect to the next address. Returns false if none is left.
    fn ask_next(&mut self) -> bool {
        let mut socket = 0;
        while self.attempts.iter().any(|attempt| attempt.socket == socket) {
            socket += 1;
        }
        while let Some(server) = self.next_server() {
            match super::open(self.sockets, socket, &server.host, server.address) {
                Ok(()) => {
                    self.add_attempt(socket, server);
                    return true;
                }
                Err(error) => self.record(error),
            }
        }
        false
    }

    fn next_server(&mut self) -> Option<Server> {
        while self.servers.is_empty() {
            let name = self.names.split_off_first()?;
            let server = |address: SocketAddr| Server { host: name.clone(), address };
            match super::resolve(name) {
                Ok(addresses) => self.servers = addresses.into_iter().rev().map(server).collect(),
                Err(error) => self.record(error),
            }
        }
        self.servers.pop()
    }

    fn add_attempt(&mut self, socket: usize, server: Server) {
        self.attempts.push(Attempt { socket, unsent: self.request.bytes(&server.host), server });
    }

    /// Writes and reads what each socket allows, and drops the attempts that have failed.
    fn advance_all(&mut self) -> Option<Winner> {
        let mut index = 0;
        while index < self.attempts.len() {
            match self.attempts[index].advance(self.sockets, self.copies) {
                Ok(input) => {
                    let Attempt { socket, server, .. } = self.attempts.remove(index);
                    return Some(Winner { socket, server, input });
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => index += 1,
                Err(error) => {
                    self.sockets.close(self.attempts.remove(index).socket);
                    self.record(error);
                }
            }
        }
        None
    }

    /// Keeps the latest failure, unless that would hide what is wrong with a certificate.
    fn record(&mut self, failure: io::Error) {
        if !is_tls_failure(&self.failure) {
            self.failure = failure;
        }
    }
}

impl Attempt {
    /// Sends the rest of the request, and returns the first bytes of the response.
    fn advance(&mut self, sockets: &mut Sockets, copies: &mut usize) -> io::Result<Vec<u8>> {
        if let Some(error) = sockets.error(self.socket) {
            return Err(error);
        }
        while !self.unsent.is_empty() {
            let written = sockets.write(self.socket, &self.unsent)?;
            self.unsent.drain(..written);
            *copies += usize::from(self.unsent.is_empty());
        }
        let mut input = [0; 1024];
        match sockets.read(self.socket, &mut input)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            length => Ok(input[..length].to_vec()),
        }
    }
}
