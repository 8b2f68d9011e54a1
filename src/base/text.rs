//! Pure. Decodes text files in the forms that editors save: UTF-8 or UTF-16, with or without a byte-order mark, and
//! with the line endings of any system.

use std::borrow::Cow;

/// The decoded content of a text file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Text {
    /// The text, without a byte-order mark and with all line endings converted to `\n`.
    pub text: String,
    /// True if some bytes could not be decoded and were replaced with U+FFFD.
    pub is_damaged: bool,
}

/// Decodes UTF-8 or UTF-16. UTF-16 is recognised by its byte-order mark or, because settings files begin with ASCII, by
/// a zero among the first two bytes.
#[must_use]
pub(crate) fn decode(bytes: &[u8]) -> Text {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf_16(rest, u16::from_be_bytes),
        [first, 0, ..] if *first != 0 => utf_16(bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => utf_16(bytes, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes),
    };
    // Valid UTF-8 may contain U+FFFD itself, so the character alone does not prove a decoding error.
    let is_damaged = text.contains('\u{fffd}') && std::str::from_utf8(bytes).is_err();
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    Text { text: text.replace("\r\n", "\n").replace('\r', "\n"), is_damaged }
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Cow<'static, str> {
    let (pairs, odd) = bytes.as_chunks::<2>();
    let mut units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    // A trailing odd byte is an incomplete code unit.
    units.extend(odd.iter().map(|_| 0xfffd));
    String::from_utf16_lossy(&units).into()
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
            little,
            big,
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
