//! Pure. Shows a key in a message. Keys are arbitrary bytes, so invisible characters and invalid UTF-8 are escaped.

/// Formats a key as quoted, escaped text.
pub(crate) fn quoted(key: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in key.utf8_chunks() {
        let valid = format!("{:?}", chunk.valid());
        text += &escape_invisible(valid.trim_start_matches('"').strip_suffix('"').unwrap_or(""));
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text + "\""
}

/// Escapes the characters with which one key could pass for another, or control a terminal.
pub(crate) fn escape_invisible(key: &str) -> String {
    let mut text = String::with_capacity(key.len());
    for c in key.chars() {
        if c.is_control() || c.is_whitespace() || is_default_ignorable(c) || c == BLANK_BRAILLE_PATTERN {
            text.extend(c.escape_default());
        } else {
            text.push(c);
        }
    }
    text
}

const BLANK_BRAILLE_PATTERN: char = '\u{2800}';

/// True for Unicode's `Default_Ignorable_Code_Point`s, which have no glyph.
#[rustfmt::skip] // Keeps several ranges on a line.
fn is_default_ignorable(c: char) -> bool {
    matches!(
        u32::from(c),
        0xad | 0x34f | 0x61c | 0x115f..=0x1160 | 0x17b4..=0x17b5 | 0x180b..=0x180f | 0x200b..=0x200f | 0x202a..=0x202e
            | 0x2060..=0x206f | 0x3164 | 0xfe00..=0xfe0f | 0xfeff | 0xffa0 | 0xfff0..=0xfff8 | 0x1bca0..=0x1bca3
            | 0x1d173..=0x1d17a | 0xe0000..=0xe0fff
    )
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
            ("a\u{3164}\u{fe0f}\u{2800}".as_bytes(), r#""a\u{3164}\u{fe0f}\u{2800}""#),
            (b"", "\"\""),
        ] {
            assert_eq!(quoted(key), text);
        }
    }
}
