//! A blocking HTTP client, for the commands and tools that talk to a node from outside.
//!
//! [`connection`] keeps a connection open for many requests, and [`once`] opens one for a single request. `client` adds
//! failover, retries and typed errors.

pub(crate) mod client;
pub(crate) mod connection;
mod dial;
mod hedge;
pub(crate) mod once;

use std::io;
use std::net::SocketAddr;

use crate::http::Method;
use crate::http::client::request;
use crate::rt::blocking_fs;
use crate::rt::threaded::net::Sockets;

/// The maximum size of a response body, in bytes. It exceeds any page of a scan, but keeps a response from exhausting
/// the memory.
pub(crate) const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// The prefix of the name of a server that is reached over TLS.
pub(crate) const HTTPS: &str = "https://";

/// Returns whether the server `name` is reached over TLS, and its `host:port`.
#[must_use]
pub(crate) fn split_scheme(name: &str) -> (bool, &str) {
    name.strip_prefix(HTTPS).map_or((false, name), |authority| (true, authority))
}

/// Resolves the server `name` to its addresses.
pub(crate) fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    blocking_fs::resolve(split_scheme(name).1)
}

/// Starts a non-blocking connection from socket `number` to `address`, with TLS if `name` begins with [`HTTPS`].
pub(crate) fn open(sockets: &mut Sockets, number: usize, name: &str, address: SocketAddr) -> io::Result<()> {
    match split_scheme(name) {
        (true, authority) => sockets.open_tls(number, address, authority),
        (false, _) => sockets.open(number, address),
    }
}

/// The name and resolved address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The `host:port` for the `Host` header, prefixed with [`HTTPS`] if the server is reached over TLS.
    pub host: String,
    pub address: SocketAddr,
}

impl Server {
    /// Resolves `host:port`, and chooses the first of its addresses that accepts connections.
    pub(crate) fn find(authority: &str) -> io::Result<Server> {
        Ok(Server { host: authority.to_owned(), address: once::reachable(authority, &resolve(authority)?)? })
    }
}

impl From<&Server> for Server {
    fn from(server: &Server) -> Server {
        server.clone()
    }
}

/// An HTTP request that can be sent to any server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub method: Method,
    /// The percent-encoded path and query.
    pub target: String,
    /// The headers in addition to those that every request has.
    pub fields: Vec<(&'static str, String)>,
    pub body: Option<Vec<u8>>,
}

impl Request {
    #[must_use]
    pub(crate) fn new(method: Method, target: impl Into<String>) -> Request {
        Request { method, target: target.into(), fields: Vec::new(), body: None }
    }

    /// Adds a header, unless `value` is `None`.
    #[must_use]
    pub(crate) fn with(mut self, name: &'static str, value: Option<&str>) -> Request {
        self.fields.extend(value.map(|value| (name, value.to_owned())));
        self
    }

    /// Asks for errors in JSON, in which they have a code.
    pub(crate) fn with_json_errors(self) -> Request {
        self.with("Accept", Some("application/json"))
    }

    /// Encodes the request for the server `host`.
    #[must_use]
    pub(crate) fn bytes(&self, host: &str) -> Vec<u8> {
        let fields: Vec<(&str, &str)> = self.fields.iter().map(|of| (of.0, &*of.1)).collect();
        let mut out = Vec::new();
        let body = self.body.as_deref();
        request(&mut out, self.method, &self.target, split_scheme(host).1, &fields, body);
        out
    }
}
