//! Pure. Shows a key in a message. Keys are arbitrary bytes, so control characters and invalid UTF-8 are escaped.

/// Formats a key as quoted, escaped text.
pub(crate) fn quoted(key: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in key.utf8_chunks() {
        let valid = format!("{:?}", chunk.valid());
        text.push_str(valid.trim_start_matches('"').strip_suffix('"').unwrap_or(""));
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_quoted_and_escaped() {
        for (key, text) in [
            (&b"user:1"[..], "\"user:1\""),
            (b"it's \"x\"\\", "\"it's \\\"x\\\"\\\\\""),
            ("gr\u{fc}n \u{202e}".as_bytes(), "\"gr\u{fc}n \\u{202e}\""),
            (b"a\nb\x1b[2J\xff\x00", "\"a\\nb\\u{1b}[2J\\xff\\0\""),
            (b"\"", "\"\\\"\""),
            (b"", "\"\""),
        ] {
            assert_eq!(quoted(key), text);
        }
    }
}
