//! Pure. The status page: files that are part of the program. They hold no data, so they need no token; the script asks
//! `GET /cluster` for all that it shows.
//!
//! Every address in them is relative, so the page also works below a path that a proxy strips.

use crate::http::date::Date;
use crate::http::response::{Frame, Kind};
use crate::http::status::Status;

/// Nothing runs or is loaded but these files, nothing is sent elsewhere, and no other page may frame this one.
const POLICY: (&str, &[u8]) = (
    "Content-Security-Policy",
    b"default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; \
      form-action 'none'; frame-ancestors 'none'",
);

/// Leads a browser from `/` to the page. Unlike a redirection it leaves the answer a `200`, which balancers and
/// monitors expect there; some of them ask for `text/html` too.
pub(super) const FROM_FRONT: (&str, &[u8]) = ("Refresh", b"0; url=ui");

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct File {
    path: &'static str,
    kind: Kind,
    field: (&'static str, &'static [u8]),
    body: &'static str,
}

const ICON: &str = include_str!("icon.svg");

const FILES: &[File] = &[
    file("/ui", Kind::Html, include_str!("page.html")),
    file("/ui/page.js", Kind::Script, include_str!("page.js")),
    file("/ui/page.css", Kind::Style, include_str!("page.css")),
    file("/ui/icon.svg", Kind::Svg, ICON),
    // Browsers ask for it wherever an answer is no page, as at `/` and `/ui/`.
    file("/favicon.ico", Kind::Svg, ICON),
    File {
        field: ("Refresh", b"0; url=../ui"),
        ..file("/ui/", Kind::Text, "the status page is at /ui\n")
    },
];

const fn file(path: &'static str, kind: Kind, body: &'static str) -> File {
    File {
        path,
        kind,
        field: POLICY,
        body,
    }
}

impl File {
    pub(super) fn at(path: &[u8]) -> Option<&'static File> {
        FILES.iter().find(|file| file.path.as_bytes() == path)
    }

    pub(super) fn answer(&self, out: &mut Vec<u8>, frame: Frame, date: &Date) {
        let body = self.body.as_bytes();
        frame.answer(out, date, Status::Ok, self.kind, &[self.field], body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_small_and_makes_no_markup_of_text() {
        let all: String = FILES.iter().map(|file| file.body).collect();
        assert!(all.len() <= 40 << 10, "{} bytes", all.len());
        for word in ["innerHTML", "outerHTML", "insertAdjacentHTML", "DOMParser"] {
            assert!(!all.contains(word), "{word}");
        }
    }
}
