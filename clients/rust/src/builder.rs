//! The options of a client.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use crate::cluster::{Cluster, Limits};
use crate::endpoint::Endpoint;
use crate::node::Node;
use crate::{Client, Consistency, Error};

const DEFAULT_LIMITS: Limits =
    Limits { timeout: Duration::from_secs(10), retry_for: Duration::from_secs(30), max_calls: 10_000 };

/// The options of a [`Client`].
///
/// ```no_run
/// # use kvstore_client::Client;
/// # use std::time::Duration;
/// let kv = Client::builder(["https://db1:8081", "https://db2:8081", "https://db3:8081"])
///     .token(std::env::var("CLIENT_TOKEN")?)
///     .ca_pem(std::fs::read("ca.pem")?)
///     .timeout(Duration::from_secs(2))
///     .build()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use]
pub struct ClientBuilder {
    nodes: Vec<String>,
    token: String,
    consistency: Consistency,
    limits: Limits,
    ca_pem: Option<Vec<u8>>,
    identity_pem: Option<Vec<u8>>,
}

impl ClientBuilder {
    pub(crate) fn new(nodes: Vec<String>) -> Self {
        let consistency = Consistency::default();
        Self { nodes, token: String::new(), consistency, limits: DEFAULT_LIMITS, ca_pem: None, identity_pem: None }
    }

    /// Sets the access token. White space around it is removed, and an empty one counts as none.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = token.into();
        self
    }

    /// Sets the level of reads and writes, by default a quorum. Conditional writes always need at least a quorum.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Sets the time to wait for the answer of one node, by default 10 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.limits.timeout = timeout;
        self
    }

    /// Sets the time after which a call begins no further attempt, by default 30 s.
    pub fn retry_for(mut self, retry_for: Duration) -> Self {
        self.limits.retry_for = retry_for;
        self
    }

    /// Sets the most calls in progress, by default 10,000. Further calls fail at once with [`Error::Unavailable`].
    pub fn max_calls(mut self, max_calls: usize) -> Self {
        self.limits.max_calls = max_calls;
        self
    }

    /// Trusts these certificate authorities instead of the system's. All nodes must have `https://` URLs.
    pub fn ca_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.ca_pem = Some(pem.into());
        self
    }

    /// Sets the client's certificate chain and private key, both in one text. Only a proxy may ask for them.
    pub fn identity_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.identity_pem = Some(pem.into());
        self
    }

    /// Returns the client, or [`Error::InvalidArgument`]. The client connects with its first call.
    pub fn build(self) -> Result<Client, Error> {
        if self.nodes.is_empty() {
            return Err(Error::invalid("a client needs at least one node"));
        }
        if self.limits.timeout.is_zero() || self.limits.max_calls == 0 {
            return Err(Error::invalid("timeout and max_calls must be above zero"));
        }
        let headers = self.headers()?;
        let mut tls = None;
        let mut nodes = Vec::new();
        for address in &self.nodes {
            let endpoint = Endpoint::parse(address)?;
            if !endpoint.is_https && (self.ca_pem.is_some() || self.identity_pem.is_some()) {
                return Err(Error::invalid(format!("certificates need https:// URLs, but got {address}")));
            }
            if endpoint.is_https && tls.is_none() {
                tls = Some(self.tls()?);
            }
            nodes.push(Arc::new(Node::new(endpoint, tls.clone(), headers.clone())?));
        }
        Ok(Client { cluster: Arc::new(Cluster::new(nodes, self.limits)), consistency: self.consistency })
    }

    fn headers(&self) -> Result<HeaderMap, Error> {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        let token = self.token.trim();
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::invalid("the token must consist of printable ASCII characters without spaces"));
        }
        if !token.is_empty() {
            let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(Error::invalid)?;
            value.set_sensitive(true);
            headers.insert(AUTHORIZATION, value);
        }
        Ok(headers)
    }

    fn tls(&self) -> Result<TlsConnector, Error> {
        // rustls has no default provider if another crate of the program enables a second one.
        #[allow(deprecated, reason = "ring lacks post-quantum algorithms, but the nodes use it too")]
        let builder = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().map_err(Error::invalid)?;
        let builder = builder.with_root_certificates(self.authorities()?);
        let config = match &self.identity_pem {
            Some(pem) => {
                let chain = certificates("identity_pem", pem)?;
                let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| Error::invalid("identity_pem has no key"))?;
                builder.with_client_auth_cert(chain, key).map_err(Error::invalid)?
            }
            None => builder.with_no_client_auth(),
        };
        Ok(TlsConnector::from(Arc::new(config)))
    }

    fn authorities(&self) -> Result<RootCertStore, Error> {
        let mut authorities = RootCertStore::empty();
        if let Some(pem) = &self.ca_pem {
            for certificate in certificates("ca_pem", pem)? {
                authorities.add(certificate).map_err(Error::invalid)?;
            }
        } else {
            authorities.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        Ok(authorities)
    }
}

fn certificates(option: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(Error::invalid(format!("{option} must be the content of a PEM file with certificates"))),
    }
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The token and the private key must not reach a log.
        f.debug_struct("ClientBuilder").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
