//! TLS 1.3 and 1.2, implemented with rustls. No other module uses that library directly.
//!
//! ```text
//! certificate   PEM text ─▶ certificates, their dates, keys
//! diagnosis     why a key or a certificate is refused
//! trust         which certificates are trusted
//! session       one connection: plain bytes <-> records, over any socket that does not block
//! client        one blocking connection to a server that is not a node
//! ```
//!
//! `linux::tls_socket` adds sessions to a core's sockets, and `threaded::net` to the sockets of the client commands.
//! The simulator has no TLS. The reasons are in docs/decisions/0016-tls.md.

mod certificate;
mod client;
mod diagnosis;
mod error;
pub(super) mod session;
mod trust;

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, ring};
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::version::TLS13;
use rustls::{ClientConfig, NamedGroup, ServerConfig, ServerConnection};

pub(crate) use self::certificate::{Certificates, Key};
pub(crate) use self::client::ClientTls;
pub(crate) use self::error::TlsError;
use self::session::Session;
pub(crate) use self::trust::Trust;

/// A client sends its share of the key exchange for the first of these groups.
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| provider(&[X25519, SECP256R1, SECP384R1]));

#[expect(deprecated, reason = "ring has no post-quantum key exchange; docs/tls.md says so")]
fn provider(groups: &[&'static dyn SupportedKxGroup]) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: groups.to_vec(), ..ring::default_provider() })
}

/// A TLS channel binding: bytes that only the two endpoints of one connection know (RFC 9266).
pub(crate) type Binding = [u8; 32];

/// True if a connection failed because the peer does not use TLS, or its TLS is not acceptable.
#[must_use]
pub(crate) fn is_tls_failure(error: &io::Error) -> bool {
    let is_ours = error.raw_os_error().is_none();
    is_ours && matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Unsupported)
}

/// The value of the setting `TLS_MODE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Off,
    /// The port accepts both TLS and plaintext. Connections to members use TLS unless the member answers in plain HTTP.
    Offer,
    Require,
}

/// A node's TLS configuration: the certificate that it presents and the authorities that it trusts. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    server: Arc<ServerConfig>,
    /// rustls chooses P-384 whenever both sides know it. That costs three times the CPU time, and a second hello from a
    /// client that expected another group. So only clients that prefer P-384 get a configuration that has it.
    server_with_p384: Arc<ServerConfig>,
    /// For links to other members.
    client: Arc<ClientConfig>,
    pub(super) is_required: bool,
    expiry: u64,
}

impl Tls {
    /// Builds the configuration. An error explains why the key cannot be used with this chain, and is worded to follow
    /// the name of the key file.
    pub(crate) fn new(chain: &Certificates, key: Key, members: Trust, mode: Mode) -> Result<Tls, String> {
        let ticketer = ring::Ticketer::new().map_err(|error| format!("cannot be used: {error}"))?;
        let server_with = |provider| -> Result<Arc<ServerConfig>, String> {
            let mut server = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain.0.clone(), key.0.clone_key()))
                .map_err(|error| diagnosis::explain_key(&key.0, &error))?;
            server.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
            // Sessions are resumed with tickets that the clients keep, so the cores need no shared cache.
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.ticketer = Arc::clone(&ticketer);
            Ok(Arc::new(server))
        };
        let expiry = chain.earliest_expiry(members.authorities());
        Ok(Tls {
            server: server_with(provider(&[X25519, SECP256R1]))?,
            server_with_p384: server_with(Arc::clone(&PROVIDER))?,
            client: members.config(&[&TLS13]),
            is_required: mode == Mode::Require,
            expiry,
        })
    }

    /// The earliest expiry of any certificate in the chain, the issuing authority's included, in seconds since 1970.
    #[must_use]
    pub(crate) fn expiry(&self) -> u64 {
        self.expiry
    }

    /// Starts a server session that suits the client's `hello`. The session has yet to process those bytes.
    pub(super) fn accept(&self, hello: &[u8]) -> io::Result<Session> {
        let config = match preferred_group(hello) {
            Some(NamedGroup::secp384r1) | None => &self.server_with_p384,
            Some(_) => &self.server,
        };
        let connection = ServerConnection::new(Arc::clone(config));
        Ok(Session::new(connection.map_err(io::Error::other)?.into()))
    }

    /// Starts a client session. `authority` is `host:port`, and the server's certificate must be valid for that host.
    pub(super) fn dial(&self, authority: &str) -> io::Result<Session> {
        trust::dial(&self.client, authority)
    }
}

/// Returns the first key exchange group of a hello that the node supports, or `None` if the hello is incomplete.
fn preferred_group(mut hello: &[u8]) -> Option<NamedGroup> {
    let mut acceptor = Acceptor::default();
    while acceptor.read_tls(&mut hello).ok()? > 0 {
        if let Some(accepted) = acceptor.accept().ok()? {
            let is_supported = |group: &NamedGroup| PROVIDER.kx_groups.iter().any(|known| known.name() == *group);
            return accepted.client_hello().named_groups()?.iter().copied().find(is_supported);
        }
    }
    None
}
