//! Decides which certificates are trusted.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    SupportedProtocolVersion,
};

use super::PROVIDER;
use super::certificate::{Certificates, validity};
use super::diagnosis::explain;
use super::error::TlsError;
use super::session::Session;
use crate::rt::reload::Latest;

/// The TLS client configuration of the commands in this process.
static COMMAND_CONFIG: LazyLock<Latest<Option<Arc<ClientConfig>>>> = LazyLock::new(|| Latest::new(None));

/// A trust store. It accepts the certificates that its authorities have signed, and the authorities' own certificates,
/// so a self-signed certificate can be its own authority.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    roots: RootCertStore,
    listed: Vec<CertificateDer<'static>>,
    /// The address of the local node, whose certificate is accepted without a name check.
    own: Option<ServerName<'static>>,
}

impl Trust {
    pub(crate) fn new(authorities: impl IntoIterator<Item = Certificates>) -> Trust {
        let listed: Vec<_> = authorities.into_iter().flat_map(|certificates| certificates.0).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        Trust { roots, listed, own: None }
    }

    /// Skips the name check for the node at `authority`, and trusts the first certificate of `chain` regardless of its
    /// issuer.
    #[must_use]
    pub(crate) fn with_own_node(mut self, authority: &str, chain: Option<Certificates>) -> Trust {
        self.own = name(authority).ok();
        self.listed.extend(chain.map(|mut certificates| certificates.0.swap_remove(0)));
        self
    }

    /// Makes new connections of `threaded::net` trust this instead of what was installed before. Until the
    /// first call, no certificate is trusted.
    pub(crate) fn install(self) {
        COMMAND_CONFIG.set(Some(self.config(rustls::DEFAULT_VERSIONS)));
    }

    pub(super) fn authorities(&self) -> &[CertificateDer<'static>] {
        &self.listed
    }

    /// Starts a client session of a command with the server at `authority`.
    pub(in crate::rt) fn dial(authority: &str) -> io::Result<Session> {
        let config = COMMAND_CONFIG.get();
        dial(&config.ok_or_else(|| io::Error::other(TlsError("no authority is trusted".to_owned())))?, authority)
    }

    /// Verifies a chain as if the server at `authority` had presented it.
    pub(crate) fn check(&self, chain: &Certificates, authority: &str) -> Result<(), String> {
        let name = name(authority).map_err(|error| error.to_string())?;
        let verified = self.verify_server_cert(&chain.0[0], &chain.0[1..], &name, &[], UnixTime::now());
        verified.map(drop).map_err(|error| explain(&error))
    }

    pub(super) fn config(self, versions: &[&'static SupportedProtocolVersion]) -> Arc<ClientConfig> {
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(versions)
            .expect("ring has ciphers for both versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
            .with_no_client_auth();
        // Resumption is disabled, so that every connection verifies a certificate and threads share no cache.
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        if self.listed.contains(end_entity) {
            let valid = validity(end_entity).ok_or(CertificateError::BadEncoding)?;
            if now.as_secs() < *valid.start() {
                return Err(CertificateError::NotValidYet.into());
            } else if now.as_secs() > *valid.end() {
                return Err(CertificateError::Expired.into());
            }
        } else {
            let algorithms = PROVIDER.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)?;
        }
        if self.own.as_ref() != Some(name) {
            verify_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, end_entity, signed, &PROVIDER.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, end_entity, signed, &PROVIDER.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

pub(super) fn dial(config: &Arc<ClientConfig>, authority: &str) -> io::Result<Session> {
    let connection = ClientConnection::new(Arc::clone(config), name(authority)?);
    Ok(Session::new(connection.map_err(io::Error::other)?.into()))
}

/// The host of `host`, `host:port` or `[address]:port`.
pub(super) fn name(authority: &str) -> io::Result<ServerName<'static>> {
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => authority.split(':').next(),
    };
    let name = ServerName::try_from(host.unwrap_or_default().to_owned());
    name.map_err(|_| io::Error::other(format!("no certificate can be made out to {authority}")))
}

/// Checks that a certificate has a name. Members call every loopback address `localhost`, however `-peers` spells it,
/// so a certificate for a loopback address is valid for `localhost` too.
fn verify_name(certificate: &ParsedCertificate<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    let result = verify_server_name(certificate, name);
    let Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. })) = &result else {
        return result;
    };
    let mut addresses = presented.iter().filter_map(|printed| {
        let address = printed.strip_prefix("IpAddress(")?.strip_suffix(')')?;
        address.parse::<IpAddr>().ok()
    });
    let is_accepted = name.to_str().eq_ignore_ascii_case("localhost")
        && addresses.any(|address| address.is_loopback() && verify_server_name(certificate, &address.into()).is_ok());
    if is_accepted { Ok(()) } else { result }
}
