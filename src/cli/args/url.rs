//! Pure. Parses `http://host:port/path?query`, as far as the load generator and the client commands need it.

use crate::cli::StartError;
use crate::cli::config::Settings;
use crate::load::template::Template;
use crate::remote::HTTPS;

pub(in crate::cli) const ADDRESS_RULE: &str =
    "the address of a node has a port or a scheme, as in db1:8081 or https://db1";

/// `http://host:port/path?query`.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli) struct Url {
    /// `host:port`, preceded by `https://` if that is the scheme.
    pub(in crate::cli) authority: String,
    pub(in crate::cli) path: Template,
}

/// Parses a URL. The default scheme is `http://`.
pub(in crate::cli) fn url(text: &str) -> Result<Url, StartError> {
    let refused = |why: &str| {
        let example = "http://localhost:8081/get?key=a";
        StartError::usage(format!("{text:?}: {why}"), format!("a URL is like {example}"))
    };
    // A `://` after a `/`, `?` or `:` belongs to the path or query, not to a scheme.
    let scheme = text.split_once("://").filter(|(scheme, _)| !scheme.contains(['/', '?', ':']));
    let (scheme, default_port, rest) = match scheme {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => ("", 80, rest),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (HTTPS, 443, rest),
        Some(_) => return Err(refused("not an http:// URL, nor an https:// one")),
        None => ("", 80, text),
    };
    let rest = rest.split('#').next().unwrap_or_default();
    let path_at = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(path_at);
    let slash = if path.starts_with('/') { "" } else { "/" };
    let path = format!("{slash}{path}");
    // Only text outside placeholders is checked: inside them a space is part of the syntax.
    let outside = path.split("{{").map(|piece| match piece.split_once("}}") {
        Some((_, after)) => after,
        None => piece,
    });
    if outside.flat_map(str::bytes).any(|byte| byte <= b' ' || byte == 0x7f) {
        return Err(refused("a space or control character, which must be percent-encoded"));
    }
    if let Some((_, host)) = authority.rsplit_once('@') {
        // The message must not show the password.
        return Err(StartError::usage(
            format!("a URL with a user and password before {host:?}"),
            "kvstore bench takes them with -a user:password",
        ));
    }
    let port = authority.rsplit_once(':').map(|(_, port)| port);
    let port = port.filter(|port| !port.ends_with(']'));
    let host = port.map_or(authority, |port| &authority[..authority.len() - port.len() - 1]);
    if host.is_empty() || host.contains(' ') {
        return Err(refused("no host"));
    }
    if port.is_some_and(|port| port.parse::<u16>().is_err()) {
        return Err(refused("the port is no number up to 65535"));
    }
    let authority = match port {
        Some(_) => format!("{scheme}{authority}"),
        None => format!("{scheme}{authority}:{default_port}"),
    };
    let path = Template::parse(&path).map_err(|(at, why)| {
        let hint = "{{ begins a placeholder; kvstore bench -help lists them under -d";
        StartError::usage(format!("URL, byte {at}: {why}"), hint)
    })?;
    Ok(Url { authority, path })
}

/// Returns the `host:port` of a node that is named by a URL, by a host alone or by a port alone. It is used by commands
/// that build their own request paths.
fn authority(text: &str, hint: &str) -> Result<String, StartError> {
    let is_ipv6 = text.starts_with('[') && text.ends_with(']');
    let is_bare = is_ipv6 || !text.contains([':', '/']);
    let url = if !is_bare {
        url(text)?
    } else if text.bytes().all(|byte| byte.is_ascii_digit()) {
        url(&format!("localhost:{text}"))?
    } else {
        url(&format!("{text}:{}", Settings::defaults().port))?
    };
    if url.path != Template::parse("/").expect("a constant") {
        let error = format!("{text:?} names a node: the URL must not have a path");
        return Err(StartError::usage(error, hint));
    }
    Ok(url.authority)
}

/// Returns the `host:port` of each node in a comma-separated list of URLs.
pub(in crate::cli) fn parse_node_list(urls: &str) -> Result<Vec<String>, StartError> {
    let hint = "nodes are named like http://localhost:8081, separated by commas";
    let urls = urls.split(',').map(str::trim).filter(|url| !url.is_empty());
    let refused = |refused| StartError { hint: hint.to_owned(), ..refused };
    let nodes: Vec<String> = urls.map(|url| authority(url, hint).map_err(refused)).collect::<Result<_, _>>()?;
    if nodes.is_empty() { Err(StartError::usage("no node is named", hint)) } else { Ok(nodes) }
}

/// True if `text` begins with a scheme or with a host and a port, or is a port alone.
pub(in crate::cli) fn is_address(text: &str) -> bool {
    let (authority, path) = text.split_at(text.find(['/', '?']).unwrap_or(text.len()));
    let is_port = |port: &str| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    match authority.rsplit_once(':') {
        Some((_, port)) => is_port(port) || port.is_empty() && path.starts_with("//"),
        None => is_port(text),
    }
}

/// True if an operand of a command names nodes. A word that could be a host's name does not, because it may as well be
/// a prefix or a file, and the command would send its token there.
pub(in crate::cli) fn is_address_list(operand: &str) -> bool {
    operand.trim_matches(',').split(',').map(str::trim).all(is_address)
}

/// Refuses an operand that does not name nodes.
pub(in crate::cli) fn check_address_list(operand: &str) -> Result<(), StartError> {
    if is_address_list(operand) { Ok(()) } else { Err(not_an_address(operand)) }
}

pub(in crate::cli) fn not_an_address(operand: &str) -> StartError {
    StartError::usage(format!("{operand:?} is not an address"), ADDRESS_RULE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_may_hold_a_url() {
        let url = url("localhost:8081/get?key=http://x").expect("a URL");
        assert_eq!(url.authority, "localhost:8081");
        assert!(super::url("ftp://localhost/").is_err());
    }

    #[test]
    fn an_operand_names_nodes_only_with_a_port_or_a_scheme() {
        for operand in ["db1:8081", "8081", "[::1]:1", "https://db1", "db1:1/", "a:1, b:2,"] {
            assert!(is_address_list(operand), "{operand}");
        }
        for operand in ["", "users", "user:", "app/", "2026/", "[::1]", "a:1,b", "./a:1", "rows.csv", "host:/backups"] {
            assert!(!is_address_list(operand), "{operand}");
        }
    }

    #[test]
    fn a_node_may_be_named_by_its_host_or_its_port_alone() {
        for (text, want) in [
            ("localhost", "localhost:8081"),
            ("18081", "localhost:18081"),
            ("[::1]", "[::1]:8081"),
            ("node1:99", "node1:99"),
            ("http://node1/", "node1:80"),
            ("HTTPS://node1/", "https://node1:443"),
            ("http://[::1]", "[::1]:80"),
        ] {
            assert_eq!(authority(text, "").expect("a node"), want, "{text}");
        }
    }
}
