//! Tests of the JSON bodies that clients send, and of the error messages for invalid ones.

use super::*;

fn item_text(key: &str, content: &Content<'_>) -> String {
    match content {
        Content::Text(value) => format!("{key}={value}"),
        other => format!("{key}: {other:?}"),
    }
}

fn put_text(body: &str) -> String {
    match parse_put(body.as_bytes()) {
        Ok((key, content, _)) => item_text(&key, &content),
        Err(bad) => format!("{} {}", bad.status.code(), bad.text),
    }
}

fn batch_text(body: &str) -> String {
    match parse_batch(body.as_bytes()) {
        Ok((items, _)) => items.iter().map(|item| item_text(&item.key, &item.content) + ";").collect(),
        Err(bad) => format!("{} {}", bad.status.code(), bad.text),
    }
}

#[test]
fn puts() {
    for (body, want) in [
        (r#"{"key":"a","value":"x"}"#, "a=x"),
        (" \n{ \"value\" : \"x\" , \"key\" : \"a\" }\r\n\t ", "a=x"),
        (r#"{"key":"a","value":""}"#, "a="),
        (r#"{"key":"\u0041\n\ud83d\ude00","value":"\"\/"}"#, "A\n😀=\"/"),
        (r#"{"ttl":null,"key":"a","value":"x","base64":null}"#, "a=x"),
    ] {
        assert_eq!(put_text(body), want, "{body}");
    }
}

#[test]
fn invalid_puts_get_a_specific_error() {
    let empty = r#"empty body; expected {"key":...,"value":...}"#;
    let object = |got| format!(r#"body must be a JSON object (got {got}); expected {{"key":...,"value":...}}"#);
    for (body, got) in [("[]", "array"), ("null", "null"), ("\"a\"", "string"), ("5", "number")] {
        assert_eq!(put_text(body), format!("400 {}", object(got)));
    }
    for (body, want) in [
        ("", empty),
        (" \r\n", empty),
        ("{}", "key must be a non-empty string"),
        (r#"{"key":"","value":"x"}"#, "key must be a non-empty string"),
        (r#"{"key":null,"value":"x"}"#, "key must be a non-empty string"),
        (r#"{"key":7,"value":"x"}"#, "key must be a JSON string (got number); quote it"),
        (r#"{"key":"a"}"#, "value is required"),
        (r#"{"key":"a","value":null}"#, "value is required"),
        (
            r#"{"key":"a","Value":"x"}"#,
            r#"unknown field "Value" (did you mean value?); known here: key, value, base64, ttl, ends, if, consistency, w"#,
        ),
        (r#"{"key":"a","value":"x","if":"absent","if":null}"#, "duplicate field: if"),
        (r#"{"key":"a","key":"b","value":"x"}"#, "duplicate field: key"),
        (r#"{"key":"a","value":"x","value":"y"}"#, "duplicate field: value"),
        (r#"{"key":"a","value":"x"} x"#, "trailing data at byte 24"),
        (r#"{"key":"a","value":"x"}{}"#, "trailing data at byte 23"),
    ] {
        assert_eq!(put_text(body), format!("400 {want}"), "{body}");
    }
    for (value, kind) in [("5", "number"), ("-5.5", "number"), ("true", "boolean"), ("{}", "object"), ("[]", "array")] {
        let want = format!("400 value must be a JSON string (got {kind}); quote it");
        assert_eq!(put_text(&format!(r#"{{"key":"a","value":{value}}}"#)), want);
    }
}

#[test]
fn invalid_json_is_reported_before_an_unknown_field() {
    for body in [
        "{",
        "{\"key\":",
        "{key:1}",
        "hello",
        "{\"key\":\"a\",}",
        r#"{"key":"a","value":"x","n":1e999}"#,
        r#"{"key":"a","value":"x","n":NaN}"#,
        r#"{"key":"a","value":"x","n":"\ud800"}"#,
        r#"{"key":"a","value":"\ud800"}"#,
        r#"{"key":"a","value":"\udc00x"}"#,
        "{\"key\":\"a\",\"value\":\"\n\"}",
    ] {
        assert!(put_text(body).starts_with("400 bad JSON: "), "{body}: {}", put_text(body));
    }
}

/// Saved files often contain more than JSON, or have another format or encoding.
#[test]
fn syntax_errors_show_the_offending_text() {
    for (body, want) in [
        ("# a comment\n{}", r##"expected value at line 1 column 1, at "# a comment""##),
        ("```json\r\n{}\r\n```\r\n", "expected value at line 1 column 1, at \"```json\""),
        ("key,value\na,x\n", "expected value at line 1 column 1, at \"key,value\""),
        ("{'key':'a','value':'x'}", "key must be a string at line 1 column 2, at \"'key':'a','value':'x\""),
        ("{\n  “key”: “a”\n}", "key must be a string at line 2 column 3, at \"“key”: “a”\""),
        ("{\"key\":\"a\"", "EOF while parsing an object at line 1 column 10"),
    ] {
        assert_eq!(put_text(body), format!("400 bad JSON: {want}"), "{body}");
    }
}

#[test]
fn utf8_is_checked_first() {
    let bad = parse_put(b"{\"key\":\"a\",\"value\":\"\xff\"}").expect_err("not UTF-8");
    assert_eq!(bad.text, "body is not valid UTF-8 at byte 20");
}

#[test]
fn batches() {
    for (body, want) in [
        (r#"{"items":[{"key":"a","value":"x"},{"key":"a","value":"y"}]}"#, "a=x;a=y;"),
        (r#"{"items":[]}"#, ""),
        (r#"{"w":null,"items":[{"value":"1","key":"b","version":"1"}]}"#, "b=1;"),
        ("", r#"400 empty body; expected {"items":[{"key":...,"value":...}]}"#),
        ("{}", "400 items is required"),
        (r#"{"items":null}"#, "400 items is required"),
        (r#"{"items":{}}"#, "400 items must be a JSON array (got object)"),
        (r#"{"items":"a"}"#, "400 items must be a JSON array (got string)"),
        (r#"{"items":[],"items":[]}"#, "400 duplicate field: items"),
        (
            r#"[{"key":"a","value":"x"}]"#,
            r#"400 body must be a JSON object (got array); expected {"items":[{"key":...,"value":...}]}"#,
        ),
        (r#"{"items":[5]}"#, "400 items[0] must be a JSON object (got number)"),
        (r#"{"items":[{"key":"a","value":"x"},{"key":"a"},7]}"#, "400 items[1].value: value is required"),
        (
            r#"{"items":[{"key":"a","value":1}]}"#,
            "400 items[0].value: value must be a JSON string (got number); quote it",
        ),
        (r#"{"items":[{"key":"a","value":"x"}]}]"#, "400 trailing data at byte 35"),
    ] {
        assert_eq!(batch_text(body), want, "{body}");
    }
    assert!(batch_text(r#"{"items":[{"key":1},"#).starts_with("400 bad JSON"));
}

#[test]
fn nesting_is_bounded_everywhere() {
    for open in ["[", "{\"a\":"] {
        let (close, inner) = if open == "[" { ("]", "") } else { ("}", "0") };
        let deep = |n: usize| format!("{}{inner}{}", open.repeat(n), close.repeat(n));
        for (n, good) in [(100, true), (100_000, false)] {
            let put = put_text(&format!("{{\"key\":\"a\",\"value\":\"x\",\"z\":{}}}", deep(n)));
            let batch = batch_text(&format!("{{\"items\":[],\"z\":{}}}", deep(n)));
            assert_eq!(
                (put.starts_with("400 unknown field"), batch.starts_with("400 unknown field")),
                (good, good),
                "{put} {batch}"
            );
            assert!(put_text(&deep(100_000)).starts_with("400 bad JSON"), "{}", put_text(&deep(100_000)));
            assert!(batch_text(&format!("{{\"items\":{}}}", deep(n))).starts_with("400 "));
        }
    }
}

#[test]
fn limits_apply_to_the_decoded_bytes() {
    let put_of = |key: usize, value: usize| {
        put_text(&format!("{{\"key\":\"{}\",\"value\":\"{}\"}}", "k".repeat(key), "v".repeat(value)))
    };
    assert!(put_of(KEY_BYTES_MAX, VALUE_BYTES_MAX).starts_with("kkk"));
    assert_eq!(put_of(KEY_BYTES_MAX + 1, 1), "400 key is too long: 4097 bytes, at most 4096");
    assert_eq!(put_of(1, VALUE_BYTES_MAX + 1), "413 value is too long: 8388609 bytes, at most 8388608");
    let escaped = "\\u0061".repeat(KEY_BYTES_MAX);
    assert!(put_text(&format!("{{\"key\":\"{escaped}\",\"value\":\"\"}}")).starts_with("aaa"));
}

#[test]
fn plain_strings_are_not_copied() {
    let (key, content, _) = parse_put(br#"{"key":"a","value":"x"}"#).expect("good");
    assert!(matches!((key, content), (Cow::Borrowed("a"), Content::Text(Cow::Borrowed("x")))));
}
