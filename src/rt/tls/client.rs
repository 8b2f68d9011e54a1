//! TLS over a blocking socket, for a command that talks to a server which is not a node.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::diagnosis::{explain, explain_key};
use super::{Certificates, Key, PROVIDER, TlsError, Trust, trust};

/// The authorities that a client trusts, and the certificate that it presents, if any. It is independent of the
/// installed [`Trust`], so nodes are never verified with these authorities and never see this certificate.
#[derive(Clone)]
pub(crate) struct ClientTls(Arc<ClientConfig>);

pub(in crate::rt) struct TlsStream(StreamOwned<ClientConnection, TcpStream>);

impl ClientTls {
    pub(crate) fn new(trust: Trust) -> ClientTls {
        ClientTls(trust.config(rustls::DEFAULT_VERSIONS))
    }

    /// Adds a client certificate. An error is worded to follow the name of the key file.
    pub(crate) fn with_certificate(self, chain: Certificates, key: &Key) -> Result<ClientTls, String> {
        let certified = CertifiedKey::from_der(chain.0, key.0.clone_key(), &PROVIDER);
        let certified = certified.map_err(|error| explain_key(&key.0, &error))?;
        let mut config = Arc::unwrap_or_clone(self.0);
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        Ok(ClientTls(Arc::new(config)))
    }

    /// Starts a session with the server at `authority`. The handshake is part of the first read or write.
    pub(in crate::rt) fn over(&self, socket: TcpStream, authority: &str) -> io::Result<TlsStream> {
        let connection = ClientConnection::new(Arc::clone(&self.0), trust::name(authority)?);
        Ok(TlsStream(StreamOwned::new(connection.map_err(io::Error::other)?, socket)))
    }
}

impl Read for TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(explained)
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(explained)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush().map_err(explained)
    }
}

fn explained(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(cause) => io::Error::new(io::ErrorKind::InvalidData, TlsError(explain(cause))),
        None => error,
    }
}
