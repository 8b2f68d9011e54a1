//! The address of a node.

use hyper::Uri;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::Error;

#[derive(PartialEq)]
pub(crate) struct Endpoint {
    /// The host and port as they were given.
    pub(crate) name: String,
    pub(crate) host: ServerName<'static>,
    pub(crate) port: u16,
    pub(crate) is_https: bool,
}

impl Endpoint {
    /// Parses `host:port` or a URL. To ignore a part of it could send writes to another store.
    pub(crate) fn parse(address: &str) -> Result<Endpoint, Error> {
        if address.contains('@') {
            return Err(Error::invalid_argument(
                "the URL of a node cannot have a user or a password; pass a token instead",
            ));
        }
        let (scheme, rest) = address.split_once("://").unwrap_or(("http", address));
        let is_https = scheme.eq_ignore_ascii_case("https");
        if !is_https && !scheme.eq_ignore_ascii_case("http") {
            return Err(Error::invalid_argument(format!("the scheme of {address} must be http or https")));
        }
        let name = rest.strip_suffix('/').unwrap_or(rest);
        if name.contains(['/', '?', '#']) {
            let message = format!("the URL of a node cannot have a path, a query or a fragment, but got {address}");
            return Err(Error::invalid_argument(message));
        }
        let default_port = if is_https { 443 } else { 80 };
        let Some((host, port)) = host_and_port(name, default_port) else {
            return Err(Error::invalid_argument(format!("{address:?} has no valid host and port")));
        };
        Ok(Endpoint { name: name.to_owned(), host, port, is_https })
    }
}

fn host_and_port(name: &str, default_port: u16) -> Option<(ServerName<'static>, u16)> {
    let uri: Uri = name.parse().ok()?;
    let host = uri.host()?;
    let port = if host == name { default_port } else { uri.port_u16()? };
    let host = ServerName::try_from(host.trim_matches(['[', ']'])).ok()?;
    Some((host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_ports_are_found() {
        for (address, host, port) in [
            ("db_1:8081", "db_1", 8081),
            ("db", "db", 80),
            ("HTTPS://db/", "db", 443),
            ("[::1]:8081", "::1", 8081),
            ("https://[::1]", "::1", 443),
        ] {
            let endpoint = Endpoint::parse(address).unwrap();
            assert_eq!((&*endpoint.host.to_str(), endpoint.port), (host, port));
        }
    }
}
