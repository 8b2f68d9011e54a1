//! The options of a source, with the password and the certificates that a connection to it needs.

use std::fmt;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::Duration;

use super::address::{PASSWORD_HINT, Product};
use super::{SourceError, SourceOptions};
use crate::base::text;
use crate::cli::StartError;
use crate::cli::client::not_done;
use crate::cli::config::tls;
use crate::rt::blocking_fs;
use crate::rt::threaded::stream::Stream;
use crate::rt::tls::{ClientTls, TlsError};

#[derive(Clone)]
pub(in crate::cli::client) struct Access {
    pub(super) options: SourceOptions,
    pub(super) password: Option<Vec<u8>>,
    pub(super) timeout: Duration,
    tls: Option<ClientTls>,
}

impl Access {
    pub(in crate::cli::client::import) fn load(
        options: &SourceOptions,
        timeout: Duration,
    ) -> Result<Access, StartError> {
        let address = &options.address;
        let password = match &options.password_file {
            Some(path) => Some(read_password(path)?),
            None => std::env::var_os("SOURCE_PASSWORD").filter(|text| !text.is_empty()).map(OsStringExt::into_vec),
        };
        match (&address.user, &password) {
            (Some(_), None) => return Err(StartError::usage("-from has a user, but no password", PASSWORD_HINT)),
            (None, Some(_)) if address.product == Product::Etcd => {
                return Err(StartError::usage("there is a password, but -from has no user", PASSWORD_HINT));
            }
            _ => {}
        }
        let load_tls = || tls::load_for_source(options.ca_file.as_deref(), options.certificate_files.as_ref());
        let tls = address.has_tls.then(load_tls).transpose().map_err(|error| StartError { exit: 2, ..error })?;
        Ok(Access { options: options.clone(), password, timeout, tls })
    }

    pub(super) fn connect(&self) -> Result<Stream, SourceError> {
        Stream::connect(&self.options.address.authority, self.tls.as_ref(), self.timeout)
            .map_err(|error| self.error(&error))
    }

    /// Converts the failure of a connection.
    pub(super) fn error(&self, error: &io::Error) -> SourceError {
        let address = &self.options.address;
        if TlsError::is_cause_of(error) {
            let hint = "-from-ca-file must hold the issuer of the source's certificate, and that must name the URL's \
                        host; -from-cert-file and -from-key-file name a client certificate";
            SourceError::failed(format!("{address}: {error}"), hint)
        } else if error.kind() == ErrorKind::UnexpectedEof {
            SourceError::Broken(format!("{address} has closed the connection"))
        } else {
            SourceError::Broken(format!("{address}: {error}"))
        }
    }

    /// Returns the error for an answer that is not of the expected protocol.
    pub(super) fn malformed(&self) -> SourceError {
        let error = format!("the answer of {self} is not that of such a server");
        SourceError::failed(error, self.options.address.connection_hint())
    }

    /// Converts an error of the first contact, when the address may be wrong.
    pub(in crate::cli::client::import) fn at_start(&self, error: SourceError) -> StartError {
        match error {
            SourceError::Broken(why) => not_done(StartError::new(why, self.options.address.connection_hint())),
            SourceError::Failed(failure) => failure,
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.address.fmt(f)
    }
}

/// Reads the first line of a file. It may be any bytes, unless a byte-order mark says that it is text.
fn read_password(path: &str) -> Result<Vec<u8>, StartError> {
    let refused = |why: &str| {
        let hint = "name a file with the password in its first line, which only you can read (chmod 600)";
        StartError::usage(format!("-from-password-file {why}"), hint)
    };
    let bytes = blocking_fs::read_key(Path::new(path)).map_err(|error| refused(&format!("cannot be used: {error}")))?;
    let mut password = bytes.ok_or_else(|| refused("names no file"))?;
    if encoding_rs::Encoding::for_bom(&password).is_some() {
        password = text::decode(&password).text.into_bytes();
    }
    password.truncate(memchr::memchr2(b'\r', b'\n', &password).unwrap_or(password.len()));
    if password.is_empty() { Err(refused("has no password")) } else { Ok(password) }
}
