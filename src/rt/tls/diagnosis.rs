//! Pure. Explains to the operator why a key or a certificate is refused, and how to fix it.
//!
//! The texts do not depend on the time, so that a repeated error is logged only once. They quote nothing from the
//! peer's certificate.

use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{CertificateError, Error};

use super::certificate::take;

const SUPPORTED_KEYS: &str = "RSA of 2048 to 4096 bits, P-256, P-384 and Ed25519";

/// The contents of object identifiers, in DER.
const P_256: &[u8] = b"\x2a\x86\x48\xce\x3d\x03\x01\x07";
const P_384: &[u8] = b"\x2b\x81\x04\x00\x22";
const P_521: &[u8] = b"\x2b\x81\x04\x00\x23";
const PRIME_FIELD: &[u8] = b"\x2a\x86\x48\xce\x3d\x01\x01";
const ECDSA_WITH_SHA_512: &[u8] = b"\x2a\x86\x48\xce\x3d\x04\x03\x04";
const ECDSA_WITH_SHA_1: &[u8] = b"\x2a\x86\x48\xce\x3d\x04\x01";
const RSA_WITH_SHA_1: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05";

/// The DER tag of the optional field `publicKey` in an `ECPrivateKey` (RFC 5915).
const PUBLIC_KEY_TAG: u8 = 0xa1;

/// Why rustls has refused a private key. The text follows the name of the key's file.
pub(super) fn explain_key(key: &PrivateKeyDer<'_>, error: &Error) -> String {
    let has = |identifier| contains(key.secret_der(), identifier);
    if matches!(error, Error::InconsistentKeys(_)) {
        "is the key of another certificate".to_owned()
    } else if (has(P_256) || has(P_384)) && lacks_public_key(key) == Some(true) {
        "is an EC key without its public part, as Java's keytool writes it: convert it with \
         openssl ec -in KEY -out NEW"
            .to_owned()
    } else if has(PRIME_FIELD) {
        "is an EC key that lists the parameters of its curve instead of naming it: convert it with \
         openssl ec -in KEY -param_enc named_curve -out NEW, and have a certificate issued for NEW"
            .to_owned()
    } else if has(P_521) {
        format!("is a P-521 key; supported are {SUPPORTED_KEYS}")
    } else {
        format!("cannot be used ({error}); supported are {SUPPORTED_KEYS}")
    }
}

/// Whether an EC key has no public part; `None` if the key cannot be read.
fn lacks_public_key(key: &PrivateKeyDer<'_>) -> Option<bool> {
    let (_, mut fields) = take(&mut key.secret_der())?;
    if matches!(key, PrivateKeyDer::Pkcs8(_)) {
        // PKCS #8 puts a version and an algorithm in front of the key.
        take(&mut fields)?;
        take(&mut fields)?;
        fields = take(&mut take(&mut fields)?.1)?.1;
    }
    Some(std::iter::from_fn(|| take(&mut fields)).all(|(tag, _)| tag != PUBLIC_KEY_TAG))
}

/// Why a handshake has failed, or a certificate is refused.
pub(super) fn explain(error: &Error) -> String {
    use CertificateError as Bad;
    let Error::InvalidCertificate(bad) = error else {
        return error.to_string();
    };
    let why = match bad {
        Bad::Expired => "has expired",
        Bad::ExpiredContext { .. } => "has expired, or an intermediate certificate has",
        Bad::NotValidYet | Bad::NotValidYetContext { .. } => "is not valid yet, by this machine's clock",
        Bad::UnknownIssuer | Bad::BadSignature => "is not signed by an authority in TLS_CA_FILE",
        Bad::NotValidForNameContext { expected, presented } => &explain_name(expected, presented),
        Bad::UnsupportedSignatureAlgorithmContext { signature_algorithm_id, .. } => {
            &explain_signature(signature_algorithm_id, &[])
        }
        Bad::UnsupportedSignatureAlgorithmForPublicKeyContext { signature_algorithm_id, public_key_algorithm_id } => {
            &explain_signature(signature_algorithm_id, public_key_algorithm_id)
        }
        Bad::Other(other) if other.0.downcast_ref::<webpki::Error>() == Some(&webpki::Error::CaUsedAsEndEntity) => {
            "is self-signed or an authority's own, and is not in TLS_CA_FILE"
        }
        other => &format!("is refused: {other}"),
    };
    format!("the certificate {why}")
}

/// `presented` holds the certificate's names as rustls prints them, such as `DnsName("db1")`.
fn explain_name(expected: &ServerName<'_>, presented: &[String]) -> String {
    let name = expected.to_str();
    let has = |dns_name: &str| {
        let printed = format!("DnsName(\"{dns_name}\")");
        presented.iter().any(|presented_name| presented_name.eq_ignore_ascii_case(&printed))
    };
    let mut parents = name.match_indices('.').map(|(at, _)| &name[at..]);
    let cause = match parents.find(|parent| has(&format!("*{parent}"))) {
        _ if matches!(expected, ServerName::IpAddress(_)) && has(&name) => {
            format!(": an address must be listed as IP:{name}, not as DNS:{name}")
        }
        Some(parent) if !parent[1..].contains('.') => {
            format!(": *{parent} is invalid, because two labels must follow the star; list each name instead")
        }
        Some(parent) => {
            format!(": the star in *{parent} stands for one label only; add the name")
        }
        None => String::new(),
    };
    format!("does not have the name {name} in its subjectAltName{cause}")
}

/// The arguments identify the algorithm of the signature and, if that is known, the algorithm of the issuer's key.
fn explain_signature(signature: &[u8], issuer_key: &[u8]) -> String {
    let how = if contains(issuer_key, P_521) {
        "by an authority with a P-521 key"
    } else if contains(signature, ECDSA_WITH_SHA_512) {
        "with ECDSA and SHA-512, as by an authority with a P-521 key"
    } else if contains(signature, RSA_WITH_SHA_1) || contains(signature, ECDSA_WITH_SHA_1) {
        "with SHA-1"
    } else {
        "with an unusual algorithm"
    };
    format!(
        "is signed {how}, which is not supported: have it signed with SHA-256 or SHA-384 by an authority with one of \
         these keys: {SUPPORTED_KEYS}"
    )
}

fn contains(der: &[u8], identifier: &[u8]) -> bool {
    memchr::memmem::find(der, identifier).is_some()
}

#[cfg(test)]
mod tests {
    use rustls::RootCertStore;
    use rustls::client::verify_server_cert_signed_by_trust_anchor;
    use rustls::pki_types::UnixTime;
    use rustls::server::ParsedCertificate;

    use super::explain;

    /// This fails if rustls uses another version of `webpki` than this crate does.
    #[test]
    fn the_certificate_of_an_unknown_authority_is_recognised() {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let parsed = ParsedCertificate::try_from(certificate.der()).unwrap();
        let roots = RootCertStore::empty();
        let error = verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], UnixTime::now(), &[]).unwrap_err();
        assert!(explain(&error).contains("an authority's own"), "{error}");
    }
}
