//! Pure. The response to `PROPFIND`, which calls every prefix a collection (RFC 4918 9.1).
//!
//! A WebDAV client such as sccache checks that the directory of a file exists before it writes the file.

use crate::http::client::put_query_value;

const BEFORE_PREFIX: &str = r#"<?xml version="1.0" encoding="utf-8"?>
<D:multistatus xmlns:D="DAV:"><D:response><D:href>/kv/"#;

/// A prefix has no time of modification, but sccache requires one.
const AFTER_PREFIX: &str = "</D:href><D:propstat><D:prop>\
    <D:resourcetype><D:collection/></D:resourcetype>\
    <D:getlastmodified>Thu, 01 Jan 1970 00:00:00 GMT</D:getlastmodified>\
    </D:prop><D:status>HTTP/1.1 200 OK</D:status></D:propstat></D:response></D:multistatus>\n";

pub(in crate::node::api) fn describe(prefix: &[u8]) -> String {
    let mut body = String::from(BEFORE_PREFIX);
    // Percent-encoding leaves no character that has a meaning in XML.
    put_query_value(&mut body, prefix);
    body.push_str(AFTER_PREFIX);
    body
}
