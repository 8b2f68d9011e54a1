//! One request, one answer, then the connection is closed: for a look at servers before and after a run.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::line::{Answered, Line};
use super::{Request, Server};
use crate::http::request::Method;
use crate::rt::plain::Clock;
use crate::rt::plain::net::Sockets;
use crate::rt::tls::is_tls_failure;

/// How long each address of a server may take to accept a connection.
const CONNECT_PATIENCE: Duration = Duration::from_secs(5);

/// Checks that somebody accepts connections there.
pub fn connect(address: SocketAddr, patience: Duration) -> io::Result<()> {
    connect_as("", address, patience)
}

fn connect_as(name: &str, address: SocketAddr, patience: Duration) -> io::Result<()> {
    let (mut sockets, clock) = (Sockets::new()?, Clock::start());
    super::open(&mut sockets, 0, name, address)?;
    let (mut ready, deadline) = (Vec::new(), clock.now() + patience);
    sockets.wait(patience, &mut ready)?;
    while ready.is_empty() && clock.now() < deadline {
        sockets.wait(deadline - clock.now(), &mut ready)?;
    }
    match sockets.error(0) {
        Some(error) => Err(error),
        None if ready.is_empty() => Err(io::ErrorKind::TimedOut.into()),
        None => Ok(()),
    }
}

/// The first of a server's addresses that accepts connections.
pub fn reachable(addresses: &[SocketAddr]) -> io::Result<SocketAddr> {
    reachable_as("", addresses)
}

/// As [`reachable`], with a TLS handshake if the server's name asks for one.
pub fn reachable_as(name: &str, addresses: &[SocketAddr]) -> io::Result<SocketAddr> {
    let mut why = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses {
        match connect_as(name, *address, CONNECT_PATIENCE) {
            Ok(()) => return Ok(*address),
            Err(error) if is_tls_failure(&error) => return Err(error),
            Err(error) => why = error,
        }
    }
    Err(why)
}

/// Status and body of the answer to a GET. `authorization`: the value of that field. Err: no answer within `patience`,
/// or none in HTTP.
pub fn get(
    server: impl Into<Server>,
    path: &str,
    authorization: Option<&str>,
    patience: Duration,
) -> io::Result<(u16, Vec<u8>)> {
    let answered = ask(&server.into(), path, authorization, patience)?;
    Ok((answered.status, answered.body))
}

/// Whether a node of kvstore answers there.
#[must_use]
pub fn is_node(server: impl Into<Server>, patience: Duration) -> bool {
    ask(&server.into(), "/health", None, patience).is_ok_and(|answered| answered.ours)
}

fn ask(
    server: &Server,
    path: &str,
    authorization: Option<&str>,
    patience: Duration,
) -> io::Result<Answered> {
    let request = Request::new(Method::Get, path)
        .with("Connection", Some("close"))
        .with("Authorization", authorization);
    let answered = Line::new(Clock::start())?.ask(server, &request, patience);
    answered.map_err(|trouble| trouble.error)
}
