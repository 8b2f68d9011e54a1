//! Pure. The static files of the status page, which are compiled into the program. They contain no data, so they need
//! no token. The scripts get everything that they show from the public API.
//!
//! All URLs in the files are relative, so the page also works behind a proxy that strips a path prefix.

use crate::http::server::response::ContentType;

/// The Content Security Policy. The page may load and run only these files, may connect only to this node, and may not
/// be framed.
const POLICY: (&str, &[u8]) = (
    "Content-Security-Policy",
    b"default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; \
      form-action 'none'; frame-ancestors 'none'",
);

/// The header field that sends a browser from `/` to the status page. Unlike a redirect, it keeps the status `200` that
/// load balancers and monitors expect there. `Accept` cannot tell them from browsers, because some ask for `text/html`
/// too.
pub(super) const ROOT_REFRESH: (&str, &[u8]) = ("Refresh", b"0; url=ui");

/// One static file, with its path, media type and one extra header field.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct File {
    path: &'static str,
    pub kind: ContentType,
    pub field: (&'static str, &'static [u8]),
    pub body: &'static str,
}

const ICON: &str = include_str!("icon.svg");

/// The files that are needed to show the state of the cluster.
const FILES: &[File] = &[
    file("/ui", ContentType::Html, include_str!("page.html")),
    file("/ui/page.js", ContentType::Script, include_str!("page.js")),
    file("/ui/helpers.js", ContentType::Script, include_str!("helpers.js")),
    file("/ui/page.css", ContentType::Style, include_str!("page.css")),
    file("/ui/icon.svg", ContentType::Svg, ICON),
    // Browsers request this path whenever a response is not an HTML page, as at `/` and `/ui/`.
    file("/favicon.ico", ContentType::Svg, ICON),
    File { field: ("Refresh", b"0; url=../ui"), ..file("/ui/", ContentType::Text, "the status page is at /ui\n") },
];

/// The files that the page loads later, for the sections that show keys or their placement.
const DEFERRED_FILES: &[File] = &[
    file("/ui/placement.js", ContentType::Script, include_str!("placement.js")),
    file("/ui/top.js", ContentType::Script, include_str!("top.js")),
    file("/ui/keys.js", ContentType::Script, include_str!("keys.js")),
    file("/ui/keys.css", ContentType::Style, include_str!("keys.css")),
    file("/ui/editor.js", ContentType::Script, include_str!("editor.js")),
    file("/ui/requests.js", ContentType::Script, include_str!("requests.js")),
    file("/ui/notation.js", ContentType::Script, include_str!("notation.js")),
];

const fn file(path: &'static str, kind: ContentType, body: &'static str) -> File {
    File { path, kind, field: POLICY, body }
}

impl File {
    pub(super) fn at(path: &[u8]) -> Option<&'static File> {
        FILES.iter().chain(DEFERRED_FILES).find(|file| file.path.as_bytes() == path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_never_parses_text_as_html() {
        for file in FILES.iter().chain(DEFERRED_FILES) {
            for word in ["innerHTML", "outerHTML", "insertAdjacentHTML", "DOMParser"] {
                assert!(!file.body.contains(word), "{word}");
            }
        }
    }
}
