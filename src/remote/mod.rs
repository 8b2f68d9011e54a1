//! A server seen from outside, as a client sees it: requests out, answers back.
//!
//! [`line`] keeps a connection open for many requests; [`once`] is for a single look.

pub mod line;
pub mod once;

use std::io;
use std::net::SocketAddr;

use crate::http::client::request;
use crate::http::request::Method;
use crate::rt::early;
use crate::rt::plain::net::Sockets;

/// Longest body of an answer that is taken, in bytes: more than any page of a scan, less than what would fill memory.
pub const ANSWER_BYTES_MAX: usize = 1 << 30;

/// In front of the name of a server that is reached through TLS.
pub const HTTPS: &str = "https://";

/// Whether a server of this name is reached through TLS, and its `host:port`.
#[must_use]
pub fn split_scheme(name: &str) -> (bool, &str) {
    name.strip_prefix(HTTPS)
        .map_or((false, name), |authority| (true, authority))
}

/// The addresses of the server with this name.
pub fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    early::resolve(split_scheme(name).1)
}

/// Begins to connect socket `number` to the server with this name.
pub fn open(
    sockets: &mut Sockets,
    number: usize,
    name: &str,
    address: SocketAddr,
) -> io::Result<()> {
    match split_scheme(name) {
        (true, authority) => sockets.open_secured(number, address, authority),
        (false, _) => sockets.open(number, address),
    }
}

/// A server, and how to reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// As in the header field `Host`; behind [`HTTPS`] if it is reached through TLS.
    pub host: String,
    pub address: SocketAddr,
}

impl Server {
    /// Looks up `host:port`, and takes the first of its addresses that accepts connections.
    pub fn find(authority: &str) -> io::Result<Server> {
        Ok(Server {
            host: authority.to_owned(),
            address: once::reachable_as(authority, &resolve(authority)?)?,
        })
    }
}

impl From<&Server> for Server {
    fn from(server: &Server) -> Server {
        server.clone()
    }
}

/// One request, whichever server gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub method: Method,
    /// Path and query, encoded.
    pub target: String,
    /// Header fields beyond those that every request has.
    pub fields: Vec<(&'static str, String)>,
    pub body: Option<Vec<u8>>,
}

impl Request {
    #[must_use]
    pub fn new(method: Method, target: impl Into<String>) -> Request {
        Request {
            method,
            target: target.into(),
            fields: Vec::new(),
            body: None,
        }
    }

    /// Adds a header field, if there is a value for it.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: Option<&str>) -> Request {
        self.fields
            .extend(value.map(|value| (name, value.to_owned())));
        self
    }

    /// The request as `host` gets it.
    #[must_use]
    pub fn bytes(&self, host: &str) -> Vec<u8> {
        let fields: Vec<(&str, &str)> = self.fields.iter().map(|of| (of.0, &*of.1)).collect();
        let (mut out, body) = (Vec::new(), self.body.as_deref());
        request(
            &mut out,
            self.method,
            &self.target,
            split_scheme(host).1,
            &fields,
            body,
        );
        out
    }
}
