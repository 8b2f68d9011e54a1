//! A parsed HTTP request, with the header fields that the server acts on already validated and typed.

/// The methods that the server knows: those of RFC 9110 and 5789, and three of WebDAV (RFC 4918). The parser answers
/// any other with 501, including CONNECT, after which the connection would not carry HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Head,
    Post,
    Put,
    Delete,
    Options,
    Patch,
    Trace,
    Propfind,
    Lock,
    Unlock,
}

impl Method {
    pub fn name(self) -> &'static str {
        match self {
            Method::Get => "GET",
            Method::Head => "HEAD",
            Method::Post => "POST",
            Method::Put => "PUT",
            Method::Delete => "DELETE",
            Method::Options => "OPTIONS",
            Method::Patch => "PATCH",
            Method::Trace => "TRACE",
            Method::Propfind => "PROPFIND",
            Method::Lock => "LOCK",
            Method::Unlock => "UNLOCK",
        }
    }
}

/// A whole request; every slice points into the bytes given to the parser, or into the parser itself.
#[derive(Clone, Debug)]
pub struct Request<'a> {
    pub method: Method,
    /// Starts with `/`, or is exactly `*` (OPTIONS only). Still percent-encoded, each `%` followed by two hex
    /// digits; never normalised: `..` and `//` are ordinary bytes.
    pub path: &'a [u8],
    /// After the first `?`; still encoded and not yet checked (see `http::query`).
    pub query: Option<&'a [u8]>,
    /// The authority: of an absolute-form target when there was one, else of the `Host` field. May be empty.
    /// `None` is possible in HTTP/1.0 only.
    pub host: Option<&'a [u8]>,
    pub http10: bool,
    /// Whether the client wants and the version allows another request on this connection.
    pub keep_alive: bool,
    pub accept: Accept,
    pub authorization: Option<&'a [u8]>,
    pub origin: Option<&'a [u8]>,
    pub fetch_site: FetchSite,
    /// Whether `User-Agent` begins with `Mozilla/`, as in every browser. A page cannot change that without CORS.
    pub is_from_browser: bool,
    /// `X-KV-After`: a version the client has seen.
    pub after: Option<&'a [u8]>,
    /// Whether the request is meant for one state or a part of the value only (`If-Match` and the like,
    /// `Content-Range`): writing regardless would overwrite what the client wants to keep.
    pub is_conditional: bool,
    /// Whether the body is encoded (`Content-Encoding` other than `identity`).
    pub is_encoded: bool,
    /// Whether `fields` has a `Range`.
    pub has_range: bool,
    /// Whether `fields` has an `X-Request-Id` or a `traceparent`.
    pub has_request_id: bool,
    /// Whether `fields` has an `Idempotency-Key`.
    pub has_idempotency_key: bool,
    /// Whether `fields` has a `Content-MD5`, an `Idempotency-Key` or a name that begins with `X-KV-`. They share one
    /// flag, so that a request without them pays for one test.
    pub has_checked_fields: bool,
    /// All header fields as they came, with the blank line; see `http::fields`.
    pub fields: &'a [u8],
    /// Whole, with chunks joined. Present for every method; GET has no use for it.
    pub body: &'a [u8],
}

impl Request<'_> {
    /// True if a web page of another site sent the request: the browser says so in `Sec-Fetch-Site`, or sends an
    /// `Origin` whose authority differs from the host (`null` counts as different). curl and hey send neither. A GET or
    /// HEAD from following a link is not cross-site, because the linking page cannot read the response.
    #[must_use]
    pub fn is_cross_site(&self) -> bool {
        let origin_differs = self.origin.is_some_and(|origin| {
            let authority = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
            authority.is_none() || !authority.zip(self.host).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
        });
        let is_read = matches!(self.method, Method::Get | Method::Head);
        origin_differs
            || match self.fetch_site {
                FetchSite::Absent | FetchSite::Own => false,
                FetchSite::Link => !is_read,
                FetchSite::Other => true,
            }
    }
}

/// What `Sec-Fetch-Site` says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FetchSite {
    /// No such field: not a browser, or an old one.
    #[default]
    Absent,
    /// `same-origin`, or `none` (typed into the address bar).
    Own,
    /// A link on a page of another site was followed: the answer becomes the document in the window.
    Link,
    /// `same-site`, `cross-site` and whatever comes later.
    Other,
}

/// Media types that the `Accept` fields name explicitly; wildcards name nothing, and a name with `q=0` does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Accept {
    pub json: bool,
    pub text_plain: bool,
    pub openmetrics: bool,
}

impl Accept {
    /// Adds one `Accept` field. Parts that make no sense are ignored.
    pub(crate) fn add(&mut self, value: &[u8]) {
        for name in accepted_types(value) {
            let bit = match name {
                name if name.eq_ignore_ascii_case(b"application/json") => &mut self.json,
                name if name.eq_ignore_ascii_case(b"text/plain") => &mut self.text_plain,
                name if name.eq_ignore_ascii_case(b"application/openmetrics-text") => &mut self.openmetrics,
                _ => continue,
            };
            *bit = true;
        }
    }

    /// True if the `Accept` headers in `fields` name `media_type`. This serves types without a flag, which few requests
    /// need.
    pub(crate) fn names(fields: &[u8], media_type: &str) -> bool {
        let mut accepted = crate::http::fields::values(fields, "Accept").flat_map(accepted_types);
        accepted.any(|name| name.eq_ignore_ascii_case(media_type.as_bytes()))
    }
}

fn accepted_types(accept: &[u8]) -> impl Iterator<Item = &[u8]> {
    accept.split(|&byte| byte == b',').filter_map(|range| {
        let mut parts = range.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
        parts.next().filter(|_| !parts.any(is_zero_quality))
    })
}

/// `q=0`, `q=0.0`, `q=0.000`.
fn is_zero_quality(parameter: &[u8]) -> bool {
    let Some(value) = parameter.strip_prefix(b"q=").or_else(|| parameter.strip_prefix(b"Q=")) else {
        return false;
    };
    !value.is_empty() && value.iter().all(|byte| matches!(byte, b'0' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accept(value: &str) -> Accept {
        let mut accept = Accept::default();
        accept.add(value.as_bytes());
        accept
    }

    #[test]
    fn accept_counts_names_only() {
        assert_eq!(accept("*/*, text/*;q=0.9"), Accept::default());
        assert!(accept("application/JSON").json);
        assert!(!accept("application/json;q=0").json);
        assert!(!accept("application/json; q=0.000").json);
        assert!(accept("application/json;q=0.5").json);
        let prometheus =
            accept("application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.1");
        assert!(prometheus.openmetrics && prometheus.text_plain && !prometheus.json);
        assert_eq!(accept(",;,=;"), Accept::default());
    }

    fn request<'a>(host: Option<&'a str>, origin: Option<&'a str>, fetch_site: FetchSite) -> Request<'a> {
        Request {
            method: Method::Post,
            path: b"/put",
            query: None,
            host: host.map(str::as_bytes),
            http10: false,
            keep_alive: true,
            accept: Accept::default(),
            authorization: None,
            origin: origin.map(str::as_bytes),
            fetch_site,
            is_from_browser: false,
            after: None,
            is_conditional: false,
            is_encoded: false,
            has_range: false,
            has_request_id: false,
            has_idempotency_key: false,
            has_checked_fields: false,
            fields: b"",
            body: b"",
        }
    }

    #[test]
    fn cross_site_is_detected_by_origin_or_fetch_site() {
        let foreign = |host, origin, site| request(host, origin, site).is_cross_site();
        assert!(!foreign(Some("h:1"), None, FetchSite::Absent));
        assert!(!foreign(Some("h:1"), Some("http://H:1"), FetchSite::Own));
        assert!(foreign(Some("h:1"), Some("http://h:2"), FetchSite::Absent));
        assert!(foreign(Some("h:1"), Some("null"), FetchSite::Absent));
        assert!(foreign(None, Some("http://h"), FetchSite::Absent));
        assert!(foreign(Some("h:1"), None, FetchSite::Other));
        assert!(foreign(Some("h:1"), None, FetchSite::Link), "it writes");
        let mut followed = request(Some("h:1"), None, FetchSite::Link);
        followed.method = Method::Get;
        assert!(!followed.is_cross_site());
        followed.origin = Some(b"http://evil");
        assert!(followed.is_cross_site());
    }
}
