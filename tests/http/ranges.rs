//! `Range` and `If-Range`.

use crate::http::conditions::request;
use crate::http::routes::expect_response;
use crate::http::server::Server;

/// The rest of a `GET`, and the status, `Content-Range` and body of its response. Error texts are not compared.
#[rustfmt::skip]
const CASES: &[(&str, u16, Option<&str>, &str)] = &[
    ("/kv/k | Range: bytes=1-2", 206, Some("bytes 1-2/5"), "bc"),
    ("/kv/k | Range: bytes=0-", 206, Some("bytes 0-4/5"), "abcde"),
    ("/kv/k?wait=1s | Range: bytes=-2", 206, Some("bytes 3-4/5"), "de"),
    ("/kv/k | Range: bytes=5-", 416, Some("bytes */5"), ""),
    ("/kv/k | Range: bytes=0-0,2-2", 200, None, "abcde"),
    ("/kv/k | Range: bytes=4-9 | If-Range: TAG", 206, Some("bytes 4-4/5"), "e"),
    ("/kv/k | Range: bytes=4- | If-Range: W/TAG", 200, None, "abcde"),
    ("/kv/k | Range: bytes=9- | If-Range: \"0000000000000001.00000001\"", 200, None, "abcde"),
    ("/kv/k | Range: bytes=4- | If-Range: Sun, 06 Nov 1994 08:49:37 GMT", 200, None, "abcde"),
    ("/kv/k | If-Range: TAG", 200, None, "abcde"),
    ("/kv/k | Range: bytes=4- | If-Match: TAG, TAG", 206, Some("bytes 4-4/5"), "e"),
    ("/kv/k | Range: bytes=9- | If-None-Match: TAG", 304, None, ""),
    ("/kv/k | Range: bytes=9- | If-Match: \"other\"", 412, None, ""),
    ("/kv/absent | Range: bytes=0-", 404, None, ""),
    ("/kv/empty | Range: bytes=0-", 416, Some("bytes */0"), ""),
    ("/kv/empty | Range: bytes=-1", 200, None, ""),
    ("/get?key=k | Range: bytes=1-2", 200, None, "abcde"),
];

#[test]
fn a_read_returns_its_range_if_its_conditions_hold() {
    let server = Server::start();
    let ask = |head: &str, body, status| expect_response(&server, head, &request(head, body), status);
    ask("PUT /kv/empty", "", 200);
    let put = ask("PUT /kv/k?ttl=1h", "abcde", 200);
    for &(rest, status, range, body) in CASES {
        let head = format!("GET {rest}").replace("TAG", put.field("ETag").unwrap());
        let reply = ask(&head, "", status);
        assert_eq!(reply.field("Content-Range"), range, "{head}");
        if status < 400 {
            assert_eq!(reply.text(), body, "{head}");
            assert_eq!(reply.field("Accept-Ranges"), rest.starts_with("/kv/").then_some("bytes"));
        }
    }
    let head = request("HEAD /kv/k | Range: bytes=1-2", "");
    let want = [(kvstore::http::Method::Head, 200)];
    server.exchange("HEAD", head.as_bytes(), &want, crate::http::server::ConnectionEnd::Kept);
}
