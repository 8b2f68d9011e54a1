//! Formats with one JSON object per line, as line readers see them.

use serde_json::{Value, json};

use crate::http::conditions::request;
use crate::http::routes::expect_response;
use crate::http::server::Server;

const SEPARATORS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

#[test]
fn a_reader_that_splits_at_unicode_line_separators_gets_whole_rows() {
    let server = Server::start();
    let ask = |head: &str, body: &str| {
        String::from_utf8(expect_response(&server, head, &request(head, body), 200).body).unwrap()
    };
    // Each separator stands at every offset of the search's chunks, beside escapes and similar characters.
    let texts = (0..70).flat_map(|offset| {
        let padding = "x".repeat(offset);
        SEPARATORS.map(|separator| format!("{padding}{separator}\"\u{2027}\u{a0}{separator}{separator}\n€{separator}"))
    });
    let mut texts: Vec<String> = texts.collect();
    texts.sort();
    let items = texts.iter().map(|text| json!({"key": text, "value": text}));
    let batch = json!({"items": items.collect::<Vec<_>>()});
    ask("POST /batch", &batch.to_string());

    let lines = ask("GET /scan?format=ndjson", "");
    assert!(!lines.contains(SEPARATORS) && lines.contains("\u{2027}\u{a0}"));
    assert_eq!(lines.lines().count(), texts.len() + 1);
    for (line, text) in lines.lines().zip(&texts) {
        let row: Value = serde_json::from_str(line).unwrap();
        assert!(row["key"] == **text && row["value"] == **text, "{line}");
    }
    ask("PUT /kv/%E2%80%A8", "\u{85}");
    for head in [
        "GET /scan?format=ndjson&keys=true",
        "GET /scan?format=ndjson&reverse=true&limit=500",
        "GET /mget?format=ndjson&key=%E2%80%A8",
    ] {
        let lines = ask(head, "");
        assert!(!lines.contains(SEPARATORS), "{head}");
        assert!(lines.contains(r#"{"key":"\u2028","#), "{head}");
    }
    let object = ask("GET /mget?key=%E2%80%A8", "");
    assert_eq!(object, "{\"\u{2028}\":\"\u{85}\"}\n");
}
