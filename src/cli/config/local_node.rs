//! The node that the environment and `.env` describe. Commands contact it if their command line names no node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::Settings;
use super::load::load_only;
use crate::cli::StartError;
use crate::cli::args::url::parse_node_list;
use crate::remote::HTTPS;
use crate::rt::tls::Mode;

/// Loads the settings that [`address`] needs, as a node would in this environment and working directory.
pub(in crate::cli) fn settings() -> Result<Settings, StartError> {
    load_only(&["NET_LISTEN", "NET_PORT", "TLS_MODE"])
}

/// Returns the nodes in `KVSTORE_URL`, or else the local node.
pub(in crate::cli) fn default_nodes() -> Result<Vec<String>, StartError> {
    match &load_only(&["KVSTORE_URL"])?.url {
        Some(urls) => parse_node_list(urls)
            .map_err(|refused| StartError { error: format!("KVSTORE_URL: {}", refused.error), ..refused }),
        None => Ok(vec![address(&settings()?)]),
    }
}

/// Returns the address at which a node with these settings is reached from its own host.
pub(in crate::cli) fn address(settings: &Settings) -> String {
    let address = match settings.listen.first() {
        Some(address) if !address.is_unspecified() => *address,
        // A node that listens on all addresses of a family also listens on its loopback address.
        Some(IpAddr::V6(_)) => Ipv6Addr::LOCALHOST.into(),
        _ => Ipv4Addr::LOCALHOST.into(),
    };
    let scheme = if settings.tls.mode == Mode::Require { HTTPS } else { "" };
    format!("{scheme}{}", SocketAddr::new(address, settings.port))
}
