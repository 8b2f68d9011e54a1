//! Pure. Writes JSON strings from bytes.

/// Appends `bytes` as a JSON string with its quotes. Invalid UTF-8 becomes U+FFFD. Only quotes, backslashes and control
/// characters are escaped. HTML needs no escapes, because the output is never served as HTML.
pub(crate) fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_lossy(out, bytes, put_escaped);
}

/// [`put_string`] for formats with one JSON value per line. It also escapes U+0085, U+2028 and U+2029, at which readers
/// such as Python's `splitlines` would split the line.
pub(crate) fn put_line_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_lossy(out, bytes, put_escaped_for_line);
}

fn put_lossy(out: &mut Vec<u8>, bytes: &[u8], put_valid: impl Fn(&mut Vec<u8>, &[u8])) {
    out.push(b'"');
    let rest = put_until(out, bytes, is_escaped_or_not_ascii);
    if !rest.is_empty() {
        put_chunks(out, rest, put_valid);
    }
    out.push(b'"');
}

/// Appends the bytes before the first for which `predicate` is true, and returns the others. Usually there are none.
#[inline]
fn put_until<'a>(out: &mut Vec<u8>, bytes: &'a [u8], predicate: impl Fn(u8) -> bool + Copy) -> &'a [u8] {
    let (plain, rest) = bytes.split_at(find_byte(bytes, predicate).unwrap_or(bytes.len()));
    out.extend_from_slice(plain);
    rest
}

/// Appends the valid parts of `bytes` with `put_valid`, and U+FFFD for the others.
fn put_chunks(out: &mut Vec<u8>, bytes: &[u8], put_valid: impl Fn(&mut Vec<u8>, &[u8])) {
    for chunk in bytes.utf8_chunks() {
        put_valid(out, chunk.valid().as_bytes());
        if !chunk.invalid().is_empty() {
            out.extend_from_slice("\u{fffd}".as_bytes());
        }
    }
}

/// [`put_string`] for bytes known to be UTF-8.
pub(crate) fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    let rest = put_until(out, text, is_escaped);
    if !rest.is_empty() {
        put_escaped(out, rest);
    }
    out.push(b'"');
}

/// [`put_line_string`] for bytes known to be UTF-8.
pub(crate) fn put_line_text(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    let rest = put_until(out, text, is_escaped_or_not_ascii);
    if !rest.is_empty() {
        put_escaped_for_line(out, rest);
    }
    out.push(b'"');
}

/// The position, length and JSON escape of each U+0085, U+2028 and U+2029 in a text.
pub(crate) fn line_separators(text: &[u8]) -> impl Iterator<Item = (usize, usize, &[u8; 6])> {
    // In UTF-8, each of the three separators begins with one of these two bytes.
    memchr::memchr2_iter(0xc2, 0xe2, text).filter_map(|at| match text[at..] {
        [0xc2, 0x85, ..] => Some((at, 2, br"\u0085")),
        [0xe2, 0x80, 0xa8, ..] => Some((at, 3, br"\u2028")),
        [0xe2, 0x80, 0xa9, ..] => Some((at, 3, br"\u2029")),
        _ => None,
    })
}

fn put_escaped_for_line(out: &mut Vec<u8>, text: &[u8]) {
    let mut written = 0;
    for (at, length, escape) in line_separators(text) {
        put_escaped(out, &text[written..at]);
        out.extend_from_slice(escape);
        written = at + length;
    }
    put_escaped(out, &text[written..]);
}

/// Returns the position of the first byte for which `predicate` is true. Each chunk is checked without a branch per
/// byte, which the compiler turns into vector instructions. This pays because a scan writes kilobytes, and almost no
/// byte needs an escape.
#[inline]
fn find_byte(text: &[u8], predicate: impl Fn(u8) -> bool + Copy) -> Option<usize> {
    match text.len() {
        0..8 => text.iter().position(|&byte| predicate(byte)),
        8..16 => find_in_chunks::<8>(text, predicate),
        _ => find_in_chunks::<16>(text, predicate),
    }
}

/// [`find_byte`] for a text of at least `N` bytes. The last chunk may overlap the one before it.
#[inline]
fn find_in_chunks<const N: usize>(text: &[u8], predicate: impl Fn(u8) -> bool) -> Option<usize> {
    let has_match = |chunk: &[u8; N]| chunk.iter().fold(false, |any, &byte| any | predicate(byte));
    let start = match text.as_chunks().0.iter().position(has_match) {
        Some(index) => index * N,
        None if has_match(text.last_chunk()?) => text.len() - N,
        None => return None,
    };
    let mut matches = [0; 16];
    for (flag, &byte) in matches.iter_mut().zip(text[start..].first_chunk::<N>()?) {
        *flag = if predicate(byte) { 0xff } else { 0 };
    }
    Some(start + u128::from_le_bytes(matches).trailing_zeros() as usize / 8)
}

/// Returns the position of the first byte that a JSON string must escape.
#[inline]
pub(crate) fn find_escaped(text: &[u8]) -> Option<usize> {
    find_byte(text, is_escaped)
}

/// Flipping this bit swaps the quote with the space, so one comparison finds it and all control characters.
const QUOTE_TO_SPACE: u8 = b'"' ^ b' ';

#[inline]
pub(crate) fn is_escaped(byte: u8) -> bool {
    byte ^ QUOTE_TO_SPACE <= b' ' || byte == b'\\'
}

/// Takes no more comparisons than [`is_escaped`], because bytes above 0x7f are negative as signed numbers.
fn is_escaped_or_not_ascii(byte: u8) -> bool {
    (byte ^ QUOTE_TO_SPACE) as i8 <= b' ' as i8 || byte == b'\\'
}

/// The number of bytes that are encoded by table lookup, starting at a byte that needs an escape.
const LOOKUP_RUN_BYTES: usize = 16;

fn put_escaped(out: &mut Vec<u8>, text: &[u8]) {
    let mut rest = text;
    while let Some(at) = find_escaped(rest) {
        out.extend_from_slice(&rest[..at]);
        // Escapes tend to cluster, so the following bytes are encoded by table lookup instead of with a search for
        // each.
        let run;
        (run, rest) = rest[at..].split_at(LOOKUP_RUN_BYTES.min(rest.len() - at));
        let mut encoded = [0; 6 * LOOKUP_RUN_BYTES + 8];
        let mut len = 0;
        for &byte in run {
            let encoding = ENCODINGS[usize::from(byte)];
            encoded[len..len + 8].copy_from_slice(&encoding);
            len += usize::from(encoding[7]);
        }
        out.extend_from_slice(&encoded[..len]);
    }
    out.extend_from_slice(rest);
}

/// The encoding of each byte in a JSON string. The last byte of an entry is the length of the encoding.
static ENCODINGS: [[u8; 8]; 256] = {
    let mut all = [[0; 8]; 256];
    let mut byte = 0;
    while byte < 256 {
        all[byte] = encoding(byte as u8);
        byte += 1;
    }
    all
};

const fn encoding(byte: u8) -> [u8; 8] {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    let short = match byte {
        b'"' | b'\\' => byte,
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        0x08 => b'b',
        0x0c => b'f',
        0..0x20 => {
            let (high, low) = (HEX[(byte >> 4) as usize], HEX[(byte & 15) as usize]);
            return [b'\\', b'u', b'0', b'0', high, low, 0, 6];
        }
        _ => return [byte, 0, 0, 0, 0, 0, 0, 1],
    };
    [b'\\', short, 0, 0, 0, 0, 0, 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(bytes: &[u8]) -> String {
        let mut out = Vec::new();
        put_string(&mut out, bytes);
        String::from_utf8(out).expect("always UTF-8")
    }

    #[test]
    fn escapes_what_json_demands_and_nothing_else() {
        assert_eq!(string(b""), r#""""#);
        assert_eq!(string(b"a\"b\\c/<>&"), r#""a\"b\\c/<>&""#);
        assert_eq!(string(b"\n\r\t\x08\x0c\x00\x1f\x7f"), "\"\\n\\r\\t\\b\\f\\u0000\\u001f\u{7f}\"");
        assert_eq!(string("é\u{1f600}".as_bytes()), "\"é\u{1f600}\"");
        assert_eq!(string(b"a\xffb\xe2\x82"), "\"a\u{fffd}b\u{fffd}\"");
    }

    #[test]
    fn every_byte_is_classified_by_its_encoding() {
        for byte in 0..=u8::MAX {
            let has_escape = encoding(byte)[7] > 1;
            assert_eq!(is_escaped(byte), has_escape, "{byte}");
            assert_eq!(is_escaped_or_not_ascii(byte), has_escape || !byte.is_ascii(), "{byte}");
        }
    }

    /// Covers chunks, words and the remainders of both: an escape at each position of each length.
    #[test]
    fn an_escape_is_found_at_every_position() {
        for len in 0..100 {
            let clean = "x".repeat(len);
            assert_eq!(string(clean.as_bytes()), format!("\"{clean}\""));
            for at in 0..len {
                let mut text = clean.clone();
                text.replace_range(at..=at, "\n");
                let want = format!("\"{}\"", text.replace('\n', "\\n"));
                assert_eq!(string(text.as_bytes()), want, "{len} {at}");
            }
        }
    }

    #[test]
    fn any_bytes_read_back_as_their_lossy_text() {
        let seed = 7;
        let mut rng = fastrand::Rng::with_seed(seed);
        for round in 0..2000 {
            let bytes: Vec<u8> = (0..rng.usize(0..150)).map(|_| rng.u8(..)).collect();
            let back: String = serde_json::from_str(&string(&bytes))
                .unwrap_or_else(|error| panic!("seed {seed} round {round}: {error}: {bytes:?}"));
            assert_eq!(back, String::from_utf8_lossy(&bytes), "seed {seed} round {round}");
        }
    }
}
