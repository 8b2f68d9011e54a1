//! Loads the TLS files: the certificate and key of a node, and the certificate authorities that nodes and commands
//! trust.

use std::io;
use std::path::Path;
use std::sync::Once;

use super::gather::variable;
use super::settings::Settings;
use super::{StartError, log, say, status, tokens};
use crate::base::limits::CERTIFICATE_NOTICE;
use crate::base::text;
use crate::remote::split_scheme;
use crate::rt::early;
use crate::rt::plain::wall_ms;
use crate::rt::tls::{Certificates, Key, Mode, Tls, Trust};

/// The paths of the system's CA bundle on Debian, Red Hat, SUSE and Alpine.
const OF_MACHINE: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const HOW: &str = "docs/tls.md shows how to make these files";

/// The `TLS_` settings. All fields except `mode` are file paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    pub mode: Mode,
    pub certificate: Option<String>,
    pub key: Option<String>,
    pub authorities: Option<String>,
}

/// Parses `TLS_MODE`. The error describes the allowed values.
pub(super) fn mode(value: &str) -> Result<Mode, String> {
    match value.to_ascii_lowercase().as_str() {
        "off" => Ok(Mode::Off),
        "offer" => Ok(Mode::Offer),
        "require" => Ok(Mode::Require),
        _ => Err("off, offer or require".to_owned()),
    }
}

/// Loads the TLS files of a node, and rejects a certificate that its clients or peers would reject. `member` is the
/// node's name if it is in a cluster. Returns `None` if TLS is off.
pub(super) fn of_node(
    settings: &TlsSettings,
    member: Option<&str>,
) -> Result<Option<Tls>, StartError> {
    if settings.mode == Mode::Off {
        return Ok(None);
    }
    let missing =
        |name| StartError::new(format!("TLS_MODE is not off, and {name} is not set"), HOW);
    let path = settings
        .certificate
        .as_deref()
        .ok_or_else(|| missing("TLS_CERT_FILE"))?;
    let key_path = settings
        .key
        .as_deref()
        .ok_or_else(|| missing("TLS_KEY_FILE"))?;
    let chain = chain(path)?;
    let bad = |why: String, hint| StartError::new(format!("TLS_CERT_FILE: {path}: {why}"), hint);
    let key = read("TLS_KEY_FILE", key_path, early::read_key, |pem| {
        Ok(Key::parse(pem)?)
    })?;
    if let Some(index @ 1..) = chain.position_of(&key) {
        let why = format!(
            "the chain is in the wrong order: the node's own certificate is number {} in the file",
            index + 1
        );
        let hint = "put the node's own certificate first, and each issuer after the certificate that it has signed";
        return Err(bad(why, hint));
    }
    let valid = chain.validity();
    if !valid.contains(&(wall_ms() / 1000)) {
        let [from, to] = [valid.start(), valid.end()].map(|it| log::time(it * 1000));
        let why = format!("the certificate is valid only from {from} to {to}");
        return Err(bad(why, "renew it, or set this machine's clock"));
    }
    let trust = Trust::new(
        settings
            .authorities
            .as_deref()
            .map(authorities)
            .transpose()?,
    );
    if let Some(name) = member {
        if settings.authorities.is_none() {
            return Err(missing("TLS_CA_FILE, with which members verify each other,"));
        }
        let refused = |why| bad(format!("other members would refuse it: {why}"), HOW);
        trust.check(&chain, name).map_err(refused)?;
    }
    let tls = Tls::new(&chain, key, trust, settings.mode);
    tls.map(Some)
        .map_err(|why| StartError::new(format!("TLS_KEY_FILE: {key_path} {why}"), HOW))
}

/// Installs the trust roots with which a command connects to those of `nodes` that begin with `https://`. Each call
/// reads the files again, and replaces the roots for later connections.
pub(super) fn trust<'a>(nodes: impl IntoIterator<Item = &'a String>) -> Result<(), StartError> {
    let secure: Vec<_> = nodes
        .into_iter()
        .filter(|node| split_scheme(node).0)
        .collect();
    if secure.is_empty() {
        return Ok(());
    }
    let settings = status::settings_around()?;
    let named = settings
        .tls
        .authorities
        .as_deref()
        .map(authorities)
        .transpose();
    // Commands reserve exit code 1 for a negative result.
    let named = named.map_err(|error| StartError { exit: 2, ..error })?;
    let own = status::node_of(&settings);
    let trust = match &settings.tls.certificate {
        // The local node is contacted by its IP address, which its certificate rarely lists. Public authorities are not
        // trusted in this case, because they issue certificates to anyone.
        Some(path) if secure == [&own] => {
            Trust::new(named).with_own_node(split_scheme(&own).1, chain(path).ok())
        }
        _ if named.is_some() => Trust::new(named),
        _ => Trust::new(machine_authorities()),
    };
    trust.replace_installed();
    Ok(())
}

/// Returns the authorities in the system's CA bundle and in `SSL_CERT_FILE`. That variable is shared with many other
/// programs, so an unusable file causes only a warning.
fn machine_authorities() -> impl Iterator<Item = Certificates> {
    static WARNED: Once = Once::new();
    let path = variable("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let extra = path.and_then(|path| {
        let parse = |pem: &str| Ok(Certificates::parse(pem)?);
        let found = read("SSL_CERT_FILE", &path, early::read_small, parse);
        let warn = |bad: StartError| {
            let warning = format!("warning: {}; it is ignored\n", bad.error);
            WARNED.call_once(|| say(&mut io::stderr(), &warning));
        };
        found.map_err(warn).ok()
    });
    let bundle = OF_MACHINE.iter().find_map(|path| authorities(path).ok());
    bundle.into_iter().chain(extra)
}

/// Returns a hint for a connection error if TLS caused it.
pub(super) fn hint(error: &io::Error) -> Option<&'static str> {
    match error.kind() {
        io::ErrorKind::Unsupported => {
            Some("use http://, or start the node with TLS_MODE=offer or require")
        }
        _ if error.to_string().starts_with("TLS: ") => Some(
            "TLS_CA_FILE must hold the issuer of the server's certificate, and that must name the URL's host",
        ),
        _ => None,
    }
}

/// Returns a warning if a certificate is configured but TLS is off.
pub(super) fn unused(settings: &Settings) -> Option<&'static str> {
    let is_unused = settings.tls.mode == Mode::Off && settings.tls.certificate.is_some();
    is_unused.then_some("TLS_CERT_FILE is set and TLS_MODE is off: nothing is encrypted")
}

/// Returns a warning if the certificate chain expires soon or has expired. Its text changes once a day. `end` and `now`
/// are Unix times in seconds.
pub(super) fn ending(end: u64, now: u64) -> Option<String> {
    const DAY: u64 = 24 * 3600;
    let when = match end.checked_sub(now) {
        Some(left) if left >= CERTIFICATE_NOTICE.as_secs() => return None,
        Some(..DAY) => "expires within a day".to_owned(),
        Some(left) => format!("expires within {} days", left / DAY + 1),
        None => "has expired".to_owned(),
    };
    Some(format!(
        "the certificate or one of its issuers {when}: renew the TLS files, which needs no restart"
    ))
}

fn chain(path: &str) -> Result<Certificates, StartError> {
    read("TLS_CERT_FILE", path, early::read_small, |pem| {
        Ok(Certificates::parse_chain(pem)?)
    })
}

fn authorities(path: &str) -> Result<Certificates, StartError> {
    read("TLS_CA_FILE", path, early::read_small, |pem| {
        Ok(Certificates::parse(pem)?)
    })
}

/// Reads the PEM file at `path` with `open`, and parses it. Errors name `setting`.
fn read<T>(
    setting: &str,
    path: &str,
    open: fn(&Path) -> io::Result<Option<Vec<u8>>>,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, StartError> {
    let bad = |why: &str, hint: &str| StartError::new(format!("{setting}: {path} {why}"), hint);
    let bytes = open(Path::new(path)).map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::PermissionDenied if setting == "TLS_KEY_FILE" => {
                &tokens::permissions_hint(path)
            }
            io::ErrorKind::PermissionDenied => "let the user that runs this read it",
            _ => HOW,
        };
        bad(&format!("cannot be used: {error}"), hint)
    })?;
    let bytes = bytes.ok_or_else(|| bad("does not exist", HOW))?;
    parse(&text::decode(&bytes).text).map_err(|why| bad(&why, HOW))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_certificate_is_told_from_two_weeks_before() {
        let end = CERTIFICATE_NOTICE.as_secs();
        assert_eq!(ending(end, 0), None);
        for (now, words) in [
            (1, "within 14 days"),
            (end, "within a day"),
            (end + 1, "has expired"),
        ] {
            assert!(ending(end, now).unwrap().contains(words), "{words}");
        }
    }
}
