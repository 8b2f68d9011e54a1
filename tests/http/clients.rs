//! Requests as real programs and people send them, and the responses that they get.

use crate::client::Answer;
use crate::http::server::{ConnectionEnd, GET, Server, get_request, put_request};

/// Sends one request whose response must leave the connection open.
fn expect_exchange(server: &Server, what: &str, head: &str, body: &[u8], status: u16) -> Answer {
    let length = body.len();
    let head = format!("{head}\r\nContent-Length: {length}\r\n\r\n");
    let request = [head.as_bytes(), body].concat();
    let want = [(GET, status)];
    server.exchange(what, &request, &want, ConnectionEnd::Kept).remove(0)
}

fn text(reply: &Answer) -> String {
    String::from_utf8_lossy(&reply.body).into_owned()
}

#[test]
fn a_compressed_body_is_refused_and_nothing_is_stored() {
    let server = Server::start();
    for (method, target) in [("PUT", "/kv/f"), ("POST", "/put"), ("POST", "/batch")] {
        let head = format!("{method} {target} HTTP/1.1\r\nHost: h\r\nContent-Encoding: gzip");
        let reply = expect_exchange(&server, target, &head, b"\x1f\x8b\x08", 415);
        assert_eq!(reply.field("Accept-Encoding"), Some("identity"));
        assert!(text(&reply).contains("nothing was stored"), "{reply:?}");
    }
    server.exchange("gone", get_request("/kv/f").as_bytes(), &[(GET, 404)], ConnectionEnd::Kept);
    let plain = "PUT /kv/f HTTP/1.1\r\nHost: h\r\nContent-Encoding: identity";
    expect_exchange(&server, "identity", plain, b"x", 200);
}

#[test]
fn a_body_saved_by_a_windows_editor_is_accepted_or_explained() {
    let server = Server::start();
    let post = "POST /put HTTP/1.1\r\nHost: h";
    expect_exchange(&server, "BOM", post, b"\xef\xbb\xbf{\"key\":\"a\",\"value\":\"x\"}\r\n", 200);
    let utf16: Vec<u8> = "\u{feff}{\"key\":\"a\",\"value\":\"x\"}".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let reply = expect_exchange(&server, "UTF-16", post, &utf16, 400);
    assert!(text(&reply).contains("not valid UTF-8"), "{reply:?}");
}

#[test]
fn a_form_instead_of_json_is_refused_with_an_example() {
    let server = Server::start();
    let head = "POST /put HTTP/1.1\r\nHost: h\r\nContent-Type: application/x-www-form-urlencoded";
    let reply = expect_exchange(&server, "curl -d key=a&value=b", head, b"key=a&value=b", 400);
    let want = "expected JSON, got a form; send it like this: -d '{\"key\":...,\"value\":...}'\n";
    assert_eq!(text(&reply), want);
    let parts = b"--x\r\nContent-Disposition: form-data; name=\"key\"\r\n\r\na\r\n--x--\r\n";
    let head = "POST /put HTTP/1.1\r\nHost: h\r\nContent-Type: multipart/form-data; boundary=x";
    let reply = expect_exchange(&server, "curl -F key=a", head, parts, 400);
    assert_eq!(text(&reply), want);
}

#[test]
fn a_consistency_level_in_the_body_is_honoured() {
    let server = Server::start();
    for (target, body, status, said) in [
        ("/put", r#"{"key":"a","value":"x","w":1}"#, 200, "OK"),
        ("/put", r#"{"key":"a","value":"x","consistency":"all"}"#, 200, "OK"),
        ("/put", r#"{"key":"a","value":"x","w":9}"#, 400, "1 copies here"),
        ("/put", r#"{"key":"a","value":"x","consistency":"most"}"#, 400, "one, quorum or all"),
        ("/put?w=1", r#"{"key":"a","value":"x","consistency":"all"}"#, 400, "different consistencies"),
        ("/put", r#"{"key":"a","value":"x","r":1}"#, 400, "unknown field \"r\""),
        ("/put", r#"{"key":"a","value":"x","ttl":60,"if":"any"}"#, 200, "OK"),
        ("/batch", r#"{"items":[{"key":"a","value":"x"}],"w":9}"#, 400, "1 copies here"),
        ("/batch", r#"{"items":[{"key":"a","value":"x","w":1}]}"#, 400, "items[0]: unknown field \"w\""),
        (
            "/batch",
            r#"{"items":[{"key":"a","value":"x","delete":true}]}"#,
            400,
            "items[0]: an item has only one of value, base64 and delete",
        ),
        ("/batch", r#"{"items":[{"key":"a","value":"x","delete":false}]}"#, 200, "Batch Processed"),
    ] {
        let head = format!("POST {target} HTTP/1.1\r\nHost: h");
        let reply = expect_exchange(&server, body, &head, body.as_bytes(), status);
        assert!(text(&reply).contains(said), "{body}: {reply:?}");
    }
}

#[test]
fn a_deletion_may_name_its_key_in_the_body() {
    let server = Server::start();
    let put = put_request("a\\u00e9", "x");
    server.exchange("put", put.as_bytes(), &[(GET, 200)], ConnectionEnd::Kept);
    let post = "POST /delete HTTP/1.1\r\nHost: h";
    expect_exchange(&server, "delete", post, "{\"key\":\"aé\"}".as_bytes(), 200);
    server.exchange("gone", get_request("/get?key=a%C3%A9").as_bytes(), &[(GET, 404)], ConnectionEnd::Kept);
    let reply = expect_exchange(&server, "no key", post, b"", 400);
    assert_eq!(text(&reply), "missing query parameter: key\n");
    expect_exchange(&server, "a null key", post, b"{\"key\":null}", 400);
}

/// `urllib` and `curl -H 'Expect;'` send an empty list.
#[test]
fn an_empty_expect_header_is_accepted() {
    let server = Server::start();
    for (expect, status) in [("", 200), (" , ", 200), ("200-ok", 417)] {
        let request = format!("GET /ready HTTP/1.1\r\nHost: h\r\nExpect:{expect}\r\n\r\n");
        let end = if status == 200 { ConnectionEnd::Kept } else { ConnectionEnd::Closed };
        server.exchange(expect, request.as_bytes(), &[(GET, status)], end);
    }
}

#[test]
fn conditional_reads_are_honoured() {
    let server = Server::start();
    server.exchange("put", put_request("a", "x").as_bytes(), &[(GET, 200)], ConnectionEnd::Kept);
    let get = |target: &str, condition: &str, status: u16| {
        let request = format!("GET {target} HTTP/1.1\r\nHost: h\r\n{condition}\r\n\r\n");
        let want = [(GET, status)];
        server.exchange(condition, request.as_bytes(), &want, ConnectionEnd::Kept).remove(0)
    };
    let tag = get("/kv/a", "Accept: */*", 200).field("ETag").expect("a tag").to_owned();
    for target in ["/kv/a", "/get?key=a"] {
        get(target, "If-None-Match: *", 304);
        get(target, "If-Match: *", 200);
        get(target, &format!("If-Match: \"other\", {tag}"), 200);
        get(target, &format!("If-Match: W/{tag}"), 412);
        let reply = get(target, "If-Match: \"other\"", 412);
        assert!(text(&reply).contains("If-Match"), "{reply:?}");
    }
    get("/kv/none", "If-None-Match: *", 404);
    get("/kv/none", "If-Match: *", 412);
}

#[test]
fn intermediate_caches_must_revalidate() {
    let server = Server::start();
    for (target, status) in [("/get?key=none", 404), ("/kv/none", 404), ("/scan", 200), ("/", 200)] {
        let want = [(GET, status)];
        let replies = server.exchange(target, get_request(target).as_bytes(), &want, ConnectionEnd::Kept);
        assert_eq!(replies[0].field("Cache-Control"), Some("no-cache"), "{target}");
    }
}

/// haproxy's `option httpchk` sends `OPTIONS /`; people type the address.
#[test]
fn the_root_path_is_served() {
    let server = Server::start();
    let front = server.request(&get_request("/"));
    let text = text(&front);
    assert!(text.starts_with("kvstore ") && text.contains(": ok\n"), "{text}");
    assert!(text.contains("GET  /scan"), "{text}");
    assert_eq!(server.request("OPTIONS / HTTP/1.0\r\n\r\n").status, 204);
}

#[test]
fn a_client_without_a_token_sees_only_the_health_state() {
    let server = Server::start_under("export CLIENT_TOKEN=0123456789abcdef", &[]);
    let bare = text(&server.request(&get_request("/")));
    assert!(bare.contains(": ok\n") && !bare.contains("/scan"), "{bare}");
    let head = "GET /kv/a HTTP/1.1\r\nHost: kvstore\r\nAuthorization: Bearer ";
    // A proxy on this machine names us as it likes; the token shows that no page of a browser is behind it.
    let reply = server.request(&format!("{head}0123456789abcdef\r\n\r\n"));
    assert_eq!(reply.status, 404, "{reply:?}");
    assert_eq!(server.request(&format!("{head}wrong\r\n\r\n")).status, 421);
    for (token, challenge) in [
        ("", "Bearer realm=\"kvstore\""),
        ("Authorization: Bearer wrong\r\n", "Bearer realm=\"kvstore\", error=\"invalid_token\""),
    ] {
        let reply = server.request(&format!("GET /kv/a HTTP/1.1\r\nHost: h\r\n{token}\r\n"));
        assert_eq!((reply.status, reply.field("WWW-Authenticate")), (401, Some(challenge)));
    }
}

/// A click in Prometheus' list of targets, and a page that fetches.
#[test]
fn a_link_on_another_site_may_be_followed_but_not_fetched() {
    let server = Server::start();
    let with = |mode: &str, dest: &str| {
        format!(
            "GET /metrics HTTP/1.1\r\nHost: h\r\nSec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: {mode}\r\nSec-Fetch-Dest: {dest}\r\n\r\n"
        )
    };
    assert_eq!(server.request(&with("navigate", "document")).status, 200);
    for (mode, dest) in [("no-cors", "empty"), ("navigate", "iframe"), ("cors", "document")] {
        let reply = server.request(&with(mode, dest));
        assert_eq!(reply.status, 403, "{mode} {dest}");
        assert!(text(&reply).contains("-cors-origins"), "{reply:?}");
    }
}

#[test]
fn a_page_of_an_allowed_origin_can_read_every_response() {
    let server = Server::start_with(&["-cors-origins", "https://app.example"]);
    let from = |origin: &str, request: &str| {
        server.request(&request.replace("Host: h", &format!("Host: h\r\nOrigin: {origin}")))
    };
    let listed = "https://app.example";
    let allowed = |reply: &Answer| reply.field("Access-Control-Allow-Origin").map(str::to_owned);
    let reply = from(listed, &get_request("/get?key=a"));
    assert_eq!((reply.status, allowed(&reply)), (404, Some(listed.to_owned())));
    // The parser refuses this one, after it has read who asks.
    let long = "POST /put HTTP/1.1\r\nHost: h\r\nContent-Length: 99999999999\r\n\r\n";
    let reply = from(listed, long);
    assert_eq!((reply.status, allowed(&reply)), (413, Some(listed.to_owned())));
    // And this one before it has.
    let cookies = format!("Host: h\r\nCookie: {}", "c".repeat(100_000));
    let reply = from(listed, &get_request("/get?key=a").replace("Host: h", &cookies));
    assert_eq!((reply.status, allowed(&reply)), (431, Some(listed.to_owned())));
    let preflight =
        "OPTIONS /put HTTP/1.1\r\nHost: h\r\nAccess-Control-Request-Headers: x-requested-with, if-match\r\n\r\n";
    let reply = from(listed, preflight);
    assert_eq!(reply.field("Access-Control-Allow-Headers"), Some("x-requested-with, if-match"));
    let reply = server.request(&get_request("/get?key=a"));
    assert_eq!((allowed(&reply), reply.field("Vary")), (None, Some("Origin")));
}
