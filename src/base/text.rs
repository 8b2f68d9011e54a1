//! Pure. Decodes text files in the forms that editors save: UTF-8, or UTF-16 with its byte-order mark, and with the
//! line endings of any system.

/// Completes a sentence about a line that is not [intact](is_intact).
pub(crate) const NOT_TEXT: &str = "is not valid text; save the file as UTF-8";

/// The decoded content of a text file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Text {
    /// The text, without a byte-order mark and with all line endings converted to `\n`.
    pub text: String,
    /// True if some bytes could not be decoded and were replaced with U+FFFD.
    pub is_damaged: bool,
}

/// Decodes the encoding that the byte-order mark names, or UTF-8 if there is none.
#[must_use]
pub(crate) fn decode(bytes: &[u8]) -> Text {
    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(bytes);
    Text { text: text.replace("\r\n", "\n").replace('\r', "\n"), is_damaged }
}

/// True if a part of a decoded file has neither a replacement for invalid bytes nor a zero byte.
pub(crate) fn is_intact(part: &str) -> bool {
    !part.contains([char::REPLACEMENT_CHARACTER, '\0'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_encodings_and_line_endings_decode_to_the_same_text() {
        const EXPECTED: &str = "A=1\nB=\u{e9}\u{1f600}\n";
        let dos = EXPECTED.replace('\n', "\r\n");
        let little: Vec<u8> = dos.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = dos.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [
            EXPECTED.as_bytes().to_vec(),
            dos.as_bytes().to_vec(),
            EXPECTED.replace('\n', "\r").into_bytes(),
            [b"\xef\xbb\xbf", dos.as_bytes()].concat(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
        ] {
            let read = decode(&bytes);
            assert_eq!((&*read.text, read.is_damaged), (EXPECTED, false), "{bytes:?}");
        }
        assert_eq!(decode(b"").text, "");
    }

    #[test]
    fn invalid_bytes_are_replaced_and_reported() {
        for (bytes, text, is_damaged) in [
            (&b"A=\xe9\n"[..], "A=\u{fffd}\n", true),
            (b"\xff\xfeA\0=", "A\u{fffd}", true),
            ("A=\u{fffd}".as_bytes(), "A=\u{fffd}", false),
        ] {
            let text = text.to_string();
            assert_eq!(decode(bytes), Text { text, is_damaged }, "{bytes:?}");
        }
    }
}
