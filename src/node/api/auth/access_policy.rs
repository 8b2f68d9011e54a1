//! Pure. The access policy of the client API: the `Host` check against DNS rebinding, and the origins that CORS allows.
//!
//! If the name `evil.example` suddenly resolves to 127.0.0.1, a browser treats this node as the origin of that site's
//! page, and only `Host` reveals the attack. A request from a loopback address must therefore name the node by an IP
//! address, a loopback name or a configured name. Clients on the network may use any name, because there an attacker
//! gains nothing over a direct request.

use std::net::{IpAddr, Ipv6Addr};

use super::tokens::Tokens;
use crate::http::byte_search::find;
use crate::http::fields;
use crate::http::server::request::Request;

/// The rules for which clients may use this node: host names, CORS origins and tokens.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccessPolicy {
    /// The host names, without a port, that clients may use in addition to loopback names and IP addresses.
    pub host_names: Vec<String>,
    /// The other origins whose pages may send requests and read the responses.
    pub origins: Vec<Origin>,
    /// The tokens of which a client must present one, if there are any.
    pub tokens: Tokens,
}

/// An allowed CORS origin, with the header fields that let its pages read responses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    name: &'static str,
    fields: &'static str,
}

impl Origin {
    /// Creates an origin from `name` in the form that browsers send, such as `https://app.example`. The strings are
    /// leaked so that every request can refer to them. Their number is bounded by the settings.
    #[must_use]
    pub(crate) fn new(name: &str) -> Origin {
        let fields = format!(
            "Access-Control-Allow-Origin: {name}\r\nVary: Origin\r\n\
             Access-Control-Expose-Headers: X-KV-Version, X-Kv-Next, ETag, X-KV-TTL, X-KV-Cursor, X-KV-At, \
             X-KV-Skipped, X-KV-Next-Window, Accept-Ranges, Content-Range, Retry-After\r\n"
        );
        Origin { name: name.to_owned().leak(), fields: fields.leak() }
    }
}

impl AccessPolicy {
    /// Returns true if pages of this origin may send cross-site requests.
    pub(in crate::node::api) fn allows_origin(&self, origin: Option<&[u8]>) -> bool {
        self.allowed(origin).is_some()
    }

    /// Returns the CORS header fields of the response to a request from `origin`, or `None` if no origins are
    /// configured.
    pub(in crate::node::api) fn cors_fields(&self, origin: Option<&[u8]>) -> Option<&'static str> {
        let allowed = self.allowed(origin).map(|ours| ours.fields);
        // Other origins get `Vary` too, so that a cache does not serve this response, which lacks the CORS fields, to
        // an allowed origin.
        allowed.or((!self.origins.is_empty()).then_some("Vary: Origin\r\n"))
    }

    /// Returns the header fields that tell a browser which other sites may use the response to `request`.
    #[inline(always)]
    pub(in crate::node::api) fn cross_origin_fields(&self, request: &Request<'_>) -> Option<&'static str> {
        if request.is_from_browser {
            self.fields_for_browser(request.origin, request.fields)
        } else {
            self.cors_fields(request.origin)
        }
    }

    /// Browsers send `Sec-Fetch-Site` only to HTTPS and localhost. Elsewhere a node cannot recognise the `<img>` or
    /// `<script>` of another site, so the browser must block the response. With tokens, such a request fails anyway.
    #[cold]
    fn fields_for_browser(&self, origin: Option<&[u8]>, fields: &[u8]) -> Option<&'static str> {
        let page = fields::values(fields, "Referer").next().map(origin_of);
        if self.tokens.is_required() || self.allows_origin(origin.or(page)) {
            self.cors_fields(origin)
        } else if self.origins.is_empty() {
            Some("Cross-Origin-Resource-Policy: same-site\r\n")
        } else {
            Some("Vary: Origin\r\nCross-Origin-Resource-Policy: same-site\r\n")
        }
    }

    fn allowed(&self, origin: Option<&[u8]>) -> Option<&Origin> {
        let origin = origin?;
        let matches = |ours: &&Origin| ours.name.as_bytes().eq_ignore_ascii_case(origin);
        self.origins.iter().find(matches)
    }
}

/// Returns a URL without its path.
fn origin_of(url: &[u8]) -> &[u8] {
    &url[..memchr::memchr_iter(b'/', url).nth(2).unwrap_or(url.len())]
}

/// Returns the header fields that a CORS preflight request asks to send. If it names none, returns those that a page is
/// likely to need.
pub(in crate::node::api) fn requested_headers(fields: &[u8]) -> &[u8] {
    let pairs = fields::pairs(fields).into_iter();
    let mut requested = pairs.filter(|(name, _)| name.eq_ignore_ascii_case("Access-Control-Request-Headers"));
    let usual = b"Authorization, Content-Type, If-None-Match, X-KV-After";
    requested.next().map_or(usual, |(_, names)| names)
}

/// Returns true if these fields from [`AccessPolicy::cors_fields`] let a page read the response.
pub(in crate::node::api) fn allows_reading(fields: &str) -> bool {
    fields.starts_with("Access-Control-Allow-Origin")
}

/// Returns true if `host`, with or without a port, is an IP address, a loopback name or one of `names`. An absent or
/// empty `Host` is allowed, because no browser sends one.
#[inline(always)]
pub(crate) fn is_own_host(host: Option<&[u8]>, names: &[String]) -> bool {
    let is_usual = |name: &[u8; 9]| name == b"localhost" || name == b"127.0.0.1";
    matches!(host.and_then(<[u8]>::split_first_chunk::<9>), Some((name, [] | [b':', ..])) if is_usual(name))
        || is_any_own_host(host, names)
}

fn is_any_own_host(host: Option<&[u8]>, names: &[String]) -> bool {
    let Some(host) = host.filter(|host| !host.is_empty()) else {
        return true;
    };
    if let Some(rest) = host.strip_prefix(b"[") {
        let end = rest.iter().position(|&byte| byte == b']');
        return end.is_some_and(|end| is_ipv6(&rest[..end]));
    }
    let end = find(host, *b":");
    let name = &host[..end.unwrap_or(host.len())];
    let name = name.strip_suffix(b".").unwrap_or(name);
    let is = |ours: &[u8]| name.eq_ignore_ascii_case(ours);
    let has_suffix = |suffix: &[u8]| {
        let end = name.len().checked_sub(suffix.len());
        end.is_some_and(|end| name[end..].eq_ignore_ascii_case(suffix))
    };
    is(b"localhost") || is_ipv4(name) || has_suffix(b".localhost") || names.iter().any(|ours| is(ours.as_bytes()))
}

fn is_ipv6(text: &[u8]) -> bool {
    str::from_utf8(text).is_ok_and(|text| text.parse::<Ipv6Addr>().is_ok())
}

/// Accepts the same texts as the parser of `Ipv4Addr`, which took 2.5 % of the CPU time of a pipelined GET.
fn is_ipv4(mut text: &[u8]) -> bool {
    for separator in [&b"."[..], b".", b".", b""] {
        let rest = match text {
            [b'1', b'0'..=b'9', b'0'..=b'9', rest @ ..]
            | [b'2', b'0'..=b'4', b'0'..=b'9', rest @ ..]
            | [b'2', b'5', b'0'..=b'5', rest @ ..]
            | [b'1'..=b'9', b'0'..=b'9', rest @ ..]
            | [b'0'..=b'9', rest @ ..] => rest,
            _ => return false,
        };
        match rest.strip_prefix(separator) {
            Some(rest) => text = rest,
            None => return false,
        }
    }
    text.is_empty()
}

/// Returns true if `client` is a loopback address, including an IPv4-mapped one.
pub(crate) fn is_loopback(client: IpAddr) -> bool {
    client.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_names_addresses_and_configured_names_pass() {
        let names = ["Node1.internal".to_owned()];
        for (host, want) in [
            ("localhost", true),
            ("LOCALHOST:8081", true),
            ("localhost.:8081", true),
            ("a.localhost", true),
            ("127.0.0.1:8081", true),
            ("10.1.2.3", true),
            ("[::1]:8081", true),
            ("[fe80::1]", true),
            ("[evil]:1", false),
            ("node1.INTERNAL:80", true),
            ("", true),
            ("evil.example", false),
            ("localhost.evil.example:8081", false),
            ("notlocalhost", false),
            ("127.0.0.1.evil.example", false),
        ] {
            assert_eq!(is_own_host(Some(host.as_bytes()), &names), want, "{host}");
        }
        assert!(is_own_host(None, &names));
        assert!(!is_own_host(Some(b"\xff"), &names));
    }

    #[test]
    fn ipv4_addresses_are_those_of_the_standard_library() {
        let odd = ["", "00", "01", "001", "1.", ".1", "1x", "+1", " 1"].map(str::to_owned);
        for part in (0..1100).map(|number| number.to_string()).chain(odd) {
            for pattern in ["_.2.3.4", "1._.3.4", "1.2.3._", "1.2._", "1.2.3.4._", "_"] {
                let text = pattern.replace('_', &part);
                let expected = text.parse::<std::net::Ipv4Addr>().is_ok();
                assert_eq!(is_ipv4(text.as_bytes()), expected, "{text}");
            }
        }
    }

    #[test]
    fn mapped_loopback_is_loopback() {
        for (address, want) in [
            ("127.0.0.1", true),
            ("::1", true),
            ("::ffff:127.0.0.9", true),
            ("10.0.0.1", false),
            ("::ffff:10.0.0.1", false),
        ] {
            let address: IpAddr = address.parse().expect("an address");
            assert_eq!(is_loopback(address), want, "{address}");
        }
    }
}
