//! Single requests on a connection of their own, for probing servers, for example before and after a benchmark.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::connection::{Connection, Response};
use super::{Request, Server};
use crate::http::request::Method;
use crate::rt::threaded::Clock;
use crate::rt::threaded::net::Sockets;
use crate::rt::tls::is_tls_failure;

/// The connection timeout for each address of a server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that `address` accepts connections.
pub fn connect(address: SocketAddr, timeout: Duration) -> io::Result<()> {
    connect_as("", address, timeout)
}

fn connect_as(name: &str, address: SocketAddr, timeout: Duration) -> io::Result<()> {
    let mut sockets = Sockets::new()?;
    let clock = Clock::start();
    super::open(&mut sockets, 0, name, address)?;
    let mut ready = Vec::new();
    let deadline = clock.now() + timeout;
    sockets.wait(timeout, &mut ready)?;
    while ready.is_empty() && clock.now() < deadline {
        sockets.wait(deadline - clock.now(), &mut ready)?;
    }
    match sockets.error(0) {
        Some(error) => Err(error),
        None if ready.is_empty() => Err(io::ErrorKind::TimedOut.into()),
        None => Ok(()),
    }
}

/// Returns the first of a server's addresses that accepts connections.
pub fn reachable(addresses: &[SocketAddr]) -> io::Result<SocketAddr> {
    reachable_as("", addresses)
}

/// Like [`reachable`], with a TLS handshake if `name` begins with `https://`.
pub fn reachable_as(name: &str, addresses: &[SocketAddr]) -> io::Result<SocketAddr> {
    let mut why = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses {
        match connect_as(name, *address, CONNECT_TIMEOUT) {
            Ok(()) => return Ok(*address),
            Err(error) if is_tls_failure(&error) => return Err(error),
            Err(error) => why = error,
        }
    }
    Err(why)
}

/// Sends a GET, and returns the status and body of the response. `authorization` is the value of the `Authorization`
/// header. Fails if no valid HTTP response arrives within `timeout`.
pub fn get(
    server: impl Into<Server>,
    path: &str,
    authorization: Option<&str>,
    timeout: Duration,
) -> io::Result<(u16, Vec<u8>)> {
    let response = send_get(&server.into(), path, authorization, timeout)?;
    Ok((response.status, response.body))
}

/// True if a kvstore node answers at `server`.
#[must_use]
pub fn is_node(server: impl Into<Server>, timeout: Duration) -> bool {
    send_get(&server.into(), "/health", None, timeout).is_ok_and(|response| response.ours)
}

fn send_get(server: &Server, path: &str, authorization: Option<&str>, timeout: Duration) -> io::Result<Response> {
    let request =
        Request::new(Method::Get, path).with("Connection", Some("close")).with("Authorization", authorization);
    let response = Connection::new(Clock::start())?.send_within_rate(server, &request, timeout, timeout);
    response.map_err(|failure| failure.error)
}
