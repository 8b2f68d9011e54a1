//! The client's side of TLS: its cryptography, its certificates, and the reasons for rejecting a node's certificate.

use std::io;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore};

use crate::Error;

#[derive(Clone)]
pub(crate) struct Tls {
    connector: TlsConnector,
    has_authorities: bool,
}

impl Tls {
    pub(crate) fn new(ca_pem: Option<&[u8]>, identity_pem: Option<&[u8]>) -> Result<Tls, Error> {
        let builder = ClientConfig::builder_with_provider(provider()?);
        let builder = builder.with_safe_default_protocol_versions().map_err(Error::invalid_argument)?;
        let authorities = authorities(ca_pem)?;
        let has_authorities = !authorities.is_empty();
        let builder = builder.with_root_certificates(authorities);
        let config = match identity_pem {
            Some(pem) => {
                let chain = certificates("identity_pem", pem)?;
                let Ok(key) = PrivateKeyDer::from_pem_slice(pem) else {
                    return Err(Error::invalid_argument("identity_pem has no key"));
                };
                builder.with_client_auth_cert(chain, key).map_err(Error::invalid_argument)?
            }
            None => builder.with_no_client_auth(),
        };
        Ok(Tls { connector: TlsConnector::from(Arc::new(config)), has_authorities })
    }

    pub(crate) async fn connect(&self, host: ServerName<'static>, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        self.connector.connect(host, tcp).await
    }

    /// Describes why a node's certificate was rejected. Returns `None` if connecting has failed for another reason.
    pub(crate) fn explain_rejection(&self, cause: &io::Error) -> Option<String> {
        let rustls::Error::InvalidCertificate(reason) = cause.get_ref()?.downcast_ref()? else {
            return None;
        };
        let explanation = match reason {
            CertificateError::UnknownIssuer if self.has_authorities => {
                "no trusted authority has signed it; pass the certificate of its authority to ca_pem"
            }
            CertificateError::UnknownIssuer => {
                "this system has no root certificates; install them, or pass that of the node's authority to ca_pem"
            }
            // rustls has no variant for this error of its verifier.
            CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => {
                "it is marked as an authority's; give the node one with basicConstraints=CA:FALSE"
            }
            _ => return Some(cause.to_string()),
        };
        Some(format!("{cause}: {explanation}"))
    }
}

/// Returns the program's default provider, or else that of this crate's features. It installs no default, because the
/// program's own attempt to install one would then fail.
fn provider() -> Result<Arc<CryptoProvider>, Error> {
    if let Some(installed) = CryptoProvider::get_default() {
        return Ok(Arc::clone(installed));
    }
    // ring is the default feature, so a program that has both has asked for aws-lc-rs.
    #[allow(deprecated, reason = "ring lacks post-quantum algorithms, but the nodes use it too")]
    let built_in: &[fn() -> CryptoProvider] = &[
        #[cfg(feature = "aws-lc-rs")]
        rustls::crypto::aws_lc_rs::default_provider,
        #[cfg(feature = "ring")]
        rustls::crypto::ring::default_provider,
    ];
    match built_in.first() {
        Some(create) => Ok(Arc::new(create())),
        None => Err(Error::invalid_argument(
            "https needs a crypto provider: enable the feature ring or aws-lc-rs of kvstore-client, or call rustls's \
             CryptoProvider::install_default before you build the client",
        )),
    }
}

fn authorities(ca_pem: Option<&[u8]>) -> Result<RootCertStore, Error> {
    let mut authorities = RootCertStore::empty();
    if let Some(pem) = ca_pem {
        for certificate in certificates("ca_pem", pem)? {
            authorities.add(certificate).map_err(Error::invalid_argument)?;
        }
    } else {
        authorities.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    Ok(authorities)
}

fn certificates(option: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(Error::invalid_argument(format!("{option} must be the content of a PEM file with certificates"))),
    }
}
