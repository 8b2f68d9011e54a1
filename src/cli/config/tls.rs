//! Loads the TLS files: the certificate and key of a node, and the certificate authorities that nodes and commands
//! trust.

use std::io;
use std::path::Path;
use std::sync::Once;

use super::load::{env_var, load_only};
use super::{local_node, tokens};
use crate::base::limits::CERTIFICATE_EXPIRY_WARNING;
use crate::base::text;
use crate::cli::server::log;
use crate::cli::{StartError, print_to};
use crate::remote::split_scheme;
use crate::rt::blocking_fs;
use crate::rt::threaded::wall_ms;
use crate::rt::tls::{Certificates, ClientTls, Key, Mode, Tls, TlsError, Trust};

pub(crate) use super::tls_settings::TlsSettings;

/// The paths of the system's CA bundle on Debian, Red Hat, SUSE and Alpine.
const SYSTEM_CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const TLS_DOCS_HINT: &str = "docs/tls.md shows how to make these files";

/// Loads the TLS files of a node, and rejects a certificate that its clients or peers would reject. `member` is the
/// node's name if it is in a cluster. Returns `None` if TLS is off.
pub(in crate::cli) fn load_for_node(settings: &TlsSettings, member: Option<&str>) -> Result<Option<Tls>, StartError> {
    if settings.mode == Mode::Off {
        return Ok(None);
    }
    let missing = |name| StartError::new(format!("TLS_MODE is not off, and {name} is not set"), TLS_DOCS_HINT);
    let path = settings.certificate.as_deref().ok_or_else(|| missing("TLS_CERT_FILE"))?;
    let key_path = settings.key.as_deref().ok_or_else(|| missing("TLS_KEY_FILE"))?;
    let chain = read_chain(path)?;
    let bad = |why: String, hint| StartError::new(format!("TLS_CERT_FILE: {path}: {why}"), hint);
    let key = read_pem("TLS_KEY_FILE", key_path, blocking_fs::read_key, |pem| Ok(Key::parse(pem)?))?;
    if let Some(index @ 1..) = chain.position_of(&key) {
        let why =
            format!("the chain is in the wrong order: the node's own certificate is number {} in the file", index + 1);
        let hint = "put the node's own certificate first, and each issuer after the certificate that it has signed";
        return Err(bad(why, hint));
    }
    let valid = chain.validity();
    if !valid.contains(&(wall_ms() / 1000)) {
        let [from, to] = [valid.start(), valid.end()].map(|seconds| log::format_time(seconds * 1000));
        let why = format!("the certificate is valid only from {from} to {to}");
        return Err(bad(why, "renew it, or set this machine's clock"));
    }
    let trust = Trust::new(settings.authorities.as_deref().map(read_authorities).transpose()?);
    if let Some(name) = member {
        if settings.authorities.is_none() {
            return Err(missing("TLS_CA_FILE, with which members verify each other,"));
        }
        let refused = |why| bad(format!("other members would refuse it: {why}"), TLS_DOCS_HINT);
        trust.check(&chain, name).map_err(refused)?;
    }
    let tls = Tls::new(&chain, key, trust, settings.mode);
    tls.map(Some).map_err(|why| StartError::new(format!("TLS_KEY_FILE: {key_path} {why}"), TLS_DOCS_HINT))
}

/// Installs the trust roots with which a command connects to those of `nodes` that begin with `https://`. Each call
/// reads the files again, and replaces the roots for later connections.
pub(in crate::cli) fn install_trust<'a>(nodes: impl IntoIterator<Item = &'a String>) -> Result<(), StartError> {
    let secure: Vec<_> = nodes.into_iter().filter(|node| split_scheme(node).0).collect();
    if secure.is_empty() {
        return Ok(());
    }
    let settings = load_only(&["TLS_CA_FILE", "TLS_CERT_FILE"])?;
    let configured = settings.tls.authorities.as_deref().map(read_authorities).transpose();
    // Commands reserve exit code 1 for a negative result.
    let configured = configured.map_err(|error| StartError { exit: 2, ..error })?;
    // If the settings describe no valid node, the command was given its nodes in another way.
    let local_address = local_node::settings().ok().map(|local| local_node::address(&local));
    let trust = match settings.tls.certificate.as_ref().zip(local_address) {
        // The local node is contacted by its IP address, which its certificate rarely lists. Public authorities are not
        // trusted in this case, because they issue certificates to anyone.
        Some((path, local_address)) if secure == [&local_address] => {
            Trust::new(configured).with_own_node(split_scheme(&local_address).1, read_chain(path).ok())
        }
        _ if configured.is_some() => Trust::new(configured),
        _ => Trust::new(system_authorities()),
    };
    trust.install();
    Ok(())
}

/// Loads the files with which `kvstore import -from` connects. Without a file of authorities, it trusts the system's.
pub(in crate::cli) fn load_for_source(
    ca_file: Option<&str>,
    certificate_files: Option<&(String, String)>,
) -> Result<ClientTls, StartError> {
    let parse = |pem: &str| Ok(Certificates::parse(pem)?);
    let tls = ClientTls::new(match ca_file {
        Some(path) => Trust::new([read_pem("-from-ca-file", path, blocking_fs::read_small, parse)?]),
        None => Trust::new(system_authorities()),
    });
    let Some((path, key_path)) = certificate_files else { return Ok(tls) };
    let chain = read_pem("-from-cert-file", path, blocking_fs::read_small, |pem| Ok(Certificates::parse_chain(pem)?))?;
    let key = read_pem("-from-key-file", key_path, blocking_fs::read_key, |pem| Ok(Key::parse(pem)?))?;
    let refused = |why| StartError::new(format!("-from-key-file: {key_path} {why}"), TLS_DOCS_HINT);
    tls.with_certificate(chain, &key).map_err(refused)
}

/// Returns the authorities in the system's CA bundle and in `SSL_CERT_FILE`. That variable is shared with many other
/// programs, so an unusable file causes only a warning.
fn system_authorities() -> impl Iterator<Item = Certificates> {
    static WARNED: Once = Once::new();
    let path = env_var("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let extra = path.and_then(|path| {
        let parse = |pem: &str| Ok(Certificates::parse(pem)?);
        let found = read_pem("SSL_CERT_FILE", &path, blocking_fs::read_small, parse);
        let warn = |bad: StartError| {
            let warning = format!("warning: {}; it is ignored\n", bad.error);
            WARNED.call_once(|| print_to(&mut io::stderr(), &warning));
        };
        found.map_err(warn).ok()
    });
    let bundle = SYSTEM_CA_BUNDLES.iter().find_map(|path| read_authorities(path).ok());
    bundle.into_iter().chain(extra)
}

/// Returns a hint for a connection error if TLS caused it.
pub(in crate::cli) fn hint(error: &io::Error) -> Option<&'static str> {
    match error.kind() {
        io::ErrorKind::Unsupported => Some("use http://, or start the node with TLS_MODE=offer or require"),
        _ if TlsError::is_cause_of(error) => {
            Some("TLS_CA_FILE must hold the issuer of the server's certificate, and that must name the URL's host")
        }
        _ => None,
    }
}

/// Returns a warning if the certificate chain expires soon or has expired. Its text changes once a day. `expires_at`
/// and `now` are Unix times in seconds.
pub(in crate::cli) fn expiry_warning(expires_at: u64, now: u64) -> Option<String> {
    const DAY: u64 = 24 * 3600;
    let when = match expires_at.checked_sub(now) {
        Some(left) if left >= CERTIFICATE_EXPIRY_WARNING.as_secs() => return None,
        Some(..DAY) => "expires within a day".to_owned(),
        Some(left) => format!("expires within {} days", left / DAY + 1),
        None => "has expired".to_owned(),
    };
    Some(format!("the certificate or one of its issuers {when}: renew the TLS files, which needs no restart"))
}

fn read_chain(path: &str) -> Result<Certificates, StartError> {
    read_pem("TLS_CERT_FILE", path, blocking_fs::read_small, |pem| Ok(Certificates::parse_chain(pem)?))
}

fn read_authorities(path: &str) -> Result<Certificates, StartError> {
    read_pem("TLS_CA_FILE", path, blocking_fs::read_small, |pem| Ok(Certificates::parse(pem)?))
}

/// Reads the PEM file at `path` with `open`, and parses it. Errors name `setting`.
fn read_pem<T>(
    setting: &str,
    path: &str,
    open: fn(&Path) -> io::Result<Option<Vec<u8>>>,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, StartError> {
    let bad = |why: &str, hint: &str| StartError::new(format!("{setting}: {path} {why}"), hint);
    let bytes = open(Path::new(path)).map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::PermissionDenied if matches!(setting, "TLS_KEY_FILE" | "-from-key-file") => {
                &tokens::permissions_hint(path)
            }
            io::ErrorKind::PermissionDenied => "let the user that runs this read it",
            _ => TLS_DOCS_HINT,
        };
        bad(&format!("cannot be used: {error}"), hint)
    })?;
    let bytes = bytes.ok_or_else(|| bad("does not exist", TLS_DOCS_HINT))?;
    parse(&text::decode(&bytes).text).map_err(|why| bad(&why, TLS_DOCS_HINT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_expiry_is_reported_two_weeks_in_advance() {
        let expires_at = CERTIFICATE_EXPIRY_WARNING.as_secs();
        assert_eq!(expiry_warning(expires_at, 0), None);
        for (now, words) in [(1, "within 14 days"), (expires_at, "within a day"), (expires_at + 1, "has expired")] {
            assert!(expiry_warning(expires_at, now).unwrap().contains(words), "{words}");
        }
    }
}
