//! Paging through a scan with `X-KV-Cursor`.

use serde_json::json;

use crate::client::Answer;
use crate::http::conditions::request;
use crate::http::routes::expect_response;
use crate::http::server::Server;

/// In byte order.
const KEYS: [&str; 8] = ["p", "q é/1", "q é/2", "q%20", "q&a=b", "q+", "q+\0", "r"];

fn filled() -> Server {
    let server = Server::start_with(&["-cors-origins", "https://app.example"]);
    let items = KEYS.map(|key| json!({"key": key, "value": "v"}));
    let batch = request("POST /batch", &json!({"items": items}).to_string());
    expect_response(&server, "fill", &batch, 200);
    server
}

fn scan(server: &Server, query: &str, status: u16) -> Answer {
    let head = format!("GET /scan?keys=true&{query}");
    expect_response(server, &head, &request(&head, ""), status)
}

#[test]
fn a_client_pages_with_the_cursor_and_the_same_other_parameters() {
    let server = filled();
    for (range, wanted) in [("", &KEYS[..]), ("prefix=q", &KEYS[1..7]), ("start=q%25&end=q%2B", &KEYS[3..6])] {
        for (limit, reverse) in [(1, false), (2, false), (1, true), (2, true)] {
            let mut keys = Vec::new();
            let mut cursor = Some(String::new());
            while let Some(text) = cursor {
                assert!(text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)));
                assert!(keys.len() <= KEYS.len());
                let query = format!("{range}&limit={limit}&reverse={reverse}&cursor={text}");
                let page = scan(&server, &query, 200);
                keys.extend(serde_json::from_slice::<Vec<String>>(&page.body).unwrap());
                cursor = page.field("X-KV-Cursor").map(str::to_owned);
                assert_eq!(cursor.is_some(), page.field("X-Kv-Next").is_some());
            }
            if reverse {
                keys.reverse();
            }
            assert_eq!(keys, wanted, "{range} {limit} {reverse}");
        }
    }
}

#[test]
fn a_client_reads_a_whole_range_in_reverse_without_a_limit() {
    let page = scan(&filled(), "prefix=q&reverse=true", 200);
    let keys: Vec<String> = serde_json::from_slice(&page.body).unwrap();
    assert!(keys.iter().eq(KEYS[1..7].iter().rev()), "{keys:?}");
    assert_eq!(page.field("X-KV-Cursor"), None);
}

#[test]
fn a_damaged_cursor_is_refused_instead_of_skipping_rows() {
    let server = filled();
    let page = scan(&server, "limit=2", 200);
    let cursor = page.field("X-KV-Cursor").unwrap();
    let truncated = (1..cursor.len()).map(|length| &cursor[..length]);
    for bad in truncated.chain(page.field("X-Kv-Next")) {
        let reply = scan(&server, &format!("limit=2&cursor={bad}"), 400);
        assert!(reply.body.starts_with(b"cursor must be"), "{bad}");
    }
    let reply = scan(&server, &format!("limit=2&reverse=true&cursor={cursor}"), 400);
    assert!(String::from_utf8_lossy(&reply.body).contains("other direction"));
}

#[test]
fn a_web_page_of_a_listed_origin_may_read_the_cursor() {
    let page = filled().request(&request("GET /scan?limit=1 | Origin: https://app.example", ""));
    let exposed = page.field("Access-Control-Expose-Headers").unwrap();
    for wanted in ["X-KV-Cursor", "Retry-After"] {
        assert!(exposed.split(", ").any(|name| name == wanted), "{exposed}");
    }
}
