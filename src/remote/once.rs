//! Single requests on a connection of their own, for probing servers, for example before and after a benchmark.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::connection::{Connection, Response};
use super::dial::dial;
use super::{Request, Server};
use crate::http::Method;
use crate::rt::threaded::Clock;
use crate::rt::threaded::net::Sockets;

/// How long a server may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the first of a server's addresses that accepts connections, with a TLS handshake if `name` begins with
/// `https://`.
pub(crate) fn reachable(name: &str, addresses: &[SocketAddr]) -> io::Result<SocketAddr> {
    Ok(addresses[dial(&mut Sockets::new()?, name, addresses, CONNECT_TIMEOUT)?])
}

/// Sends a GET, and returns the status and body of the response. `authorization` is the value of the `Authorization`
/// header. Fails if no valid HTTP response arrives within `timeout`.
pub(crate) fn get(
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
pub(crate) fn is_node(server: impl Into<Server>, timeout: Duration) -> bool {
    send_get(&server.into(), "/health", None, timeout).is_ok_and(|response| response.ours)
}

/// True if `server` shows the front page of a node. Unlike the `Server` header, that passes through any proxy.
pub(crate) fn has_front_page(server: &Server, authorization: Option<&str>, timeout: Duration) -> bool {
    send_get(server, "/", authorization, timeout).is_ok_and(|response| response.body.starts_with(b"kvstore "))
}

fn send_get(server: &Server, path: &str, authorization: Option<&str>, timeout: Duration) -> io::Result<Response> {
    let request =
        Request::new(Method::Get, path).with("Connection", Some("close")).with("Authorization", authorization);
    let response = Connection::new(Clock::start())?.send_within_rate(server, &request, timeout, timeout);
    response.map_err(|failure| failure.error)
}
