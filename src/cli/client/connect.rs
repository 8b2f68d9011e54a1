//! Creates clients with the nodes, tokens and certificate authorities that the settings name.

use std::sync::Arc;

use super::not_done;
use crate::cli::StartError;
use crate::cli::config::{local_node, tls, tokens};
use crate::remote::client::{Client, Credentials, Options};

impl Client {
    pub(in crate::cli) fn from_settings(options: Options) -> Result<Client, StartError> {
        let options = with_default_nodes(options)?;
        let credentials = read_credentials(options.nodes.clone(), &options)?;
        Client::new(options, credentials).map_err(no_socket)
    }

    /// Returns a separate client for each node. These clients do not fail over.
    pub(in crate::cli) fn per_node(options: Options) -> Result<Vec<Client>, StartError> {
        let options = with_default_nodes(options)?;
        options.nodes.iter().map(|url| Client::for_node(&options, url)).collect()
    }

    /// Returns a client that contacts only `url`, which need not be one of the nodes in `options`.
    pub(super) fn for_node(options: &Options, url: &str) -> Result<Client, StartError> {
        let nodes = vec![url.to_owned()];
        let trusted = if options.nodes.contains(&nodes[0]) { &options.nodes } else { &nodes };
        let credentials = read_credentials(trusted.clone(), options)?;
        Client::new(Options { nodes, ..options.clone() }, credentials).map_err(no_socket)
    }
}

pub(super) fn no_socket(error: std::io::Error) -> StartError {
    not_done(StartError::new(error.to_string(), "ulimit -n"))
}

/// Reads the token, and the certificate authorities for `urls`.
fn read_credentials(urls: Vec<String>, options: &Options) -> Result<Credentials, StartError> {
    tls::install_trust(&urls)?;
    let token = read_token(options)?;
    let options = options.clone();
    let reread = move || {
        tls::install_trust(&urls).unwrap_or_default();
        read_token(&options).ok()
    };
    Ok(Credentials::new(token, Arc::new(reread)))
}

fn read_token(options: &Options) -> Result<Option<String>, StartError> {
    if let Some(path) = &options.token_file {
        return tokens::authorization_from_file(path);
    }
    let admin = if options.is_admin { tokens::admin_authorization()? } else { None };
    Ok(admin.or(tokens::client_authorization()?))
}

/// Fills in the nodes from the settings (`KVSTORE_URL`, or else the local node) if the command line names none.
fn with_default_nodes(mut options: Options) -> Result<Options, StartError> {
    if options.nodes.is_empty() {
        options.nodes = local_node::default_nodes()?;
    }
    Ok(options)
}
