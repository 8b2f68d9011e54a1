//! Pure. The values of the `TLS_` settings, before any file is read.

use crate::rt::tls::Mode;

/// The `TLS_` settings. All fields except `mode` are file paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsSettings {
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
