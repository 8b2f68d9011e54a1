//! Pure. Decodes a JSON string that has many escapes, as one does that holds a JSON document.
//!
//! Such a string has an escaped quote every few bytes. So the escapes of a whole block are found at once, and the text
//! between two of them is copied with a fixed length. The surplus of a copy is overwritten by the next.

use crate::node::api::response::json::is_escaped;

const BLOCK_BYTES: usize = u64::BITS as usize;
/// A block, and the bytes after it that a copy from its end reads.
const WINDOW_BYTES: usize = 2 * BLOCK_BYTES;
const SCRATCH_STEP_BYTES: usize = 8 * WINDOW_BYTES;

/// For the byte after a backslash, the byte that both stand for. It is 0 for `u`, and for an invalid escape.
const UNESCAPED: [u8; 256] = {
    let (names, bytes) = (b"\"\\/bfnrt", b"\"\\/\x08\x0c\n\r\t");
    let mut table = [0; 256];
    let mut at = 0;
    while at < names.len() {
        table[names[at] as usize] = bytes[at];
        at += 1;
    }
    table
};

/// Decodes the string whose opening quote precedes `text`. Returns it, and the length of `text` up to and including the
/// closing quote. Returns `None` if the string is invalid, or has a `\u` escape. The content of `scratch` is ignored.
pub(super) fn unescape(text: &[u8], scratch: &mut Vec<u8>) -> Option<(String, usize)> {
    let mut read = 0;
    let mut written = 0;
    loop {
        let rest = text.get(read..)?;
        let padded;
        let window = if let Some(window) = rest.first_chunk() {
            window
        } else {
            // A zero byte is invalid in a string, so one that does not end fails there.
            padded = std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
            &padded
        };
        if scratch.len() < written + WINDOW_BYTES {
            scratch.resize(written + SCRATCH_STEP_BYTES, 0);
        }
        let block = unescape_block(window, scratch[written..].first_chunk_mut()?)?;
        read += block.read;
        written += block.written;
        if block.is_last {
            return Some((str::from_utf8(&scratch[..written]).ok()?.to_owned(), read));
        }
    }
}

struct Block {
    read: usize,
    written: usize,
    is_last: bool,
}

#[inline]
fn unescape_block(window: &[u8; WINDOW_BYTES], out: &mut [u8; WINDOW_BYTES]) -> Option<Block> {
    let mut specials = find_specials(window);
    let mut read = 0;
    let mut written = 0;
    while read < BLOCK_BYTES {
        let special = specials.trailing_zeros() as usize;
        out[written..written + BLOCK_BYTES].copy_from_slice(&window[read..read + BLOCK_BYTES]);
        written += special - read;
        if special == BLOCK_BYTES {
            return Some(Block { read: BLOCK_BYTES, written, is_last: false });
        }
        if window[special] == b'"' {
            return Some(Block { read: special + 1, written, is_last: true });
        }
        let byte = UNESCAPED[usize::from(window[special + 1])];
        if window[special] != b'\\' || byte == 0 {
            return None;
        }
        out[written] = byte;
        written += 1;
        read = special + 2;
        specials &= !(0b11 << special);
    }
    Some(Block { read, written, is_last: false })
}

/// Returns one bit for each byte of the block, which is set for quotes, backslashes and control characters.
#[inline]
fn find_specials(window: &[u8; WINDOW_BYTES]) -> u64 {
    /// Multiplying by this moves the lowest bits of eight bytes into the highest byte.
    const GATHER: u64 = 0x0102_0408_1020_4080;
    let mut flags = [0; BLOCK_BYTES];
    for (flag, byte) in flags.iter_mut().zip(window) {
        *flag = u8::from(is_escaped(*byte));
    }
    let mut specials = 0;
    for (at, eight) in flags.as_chunks().0.iter().enumerate() {
        specials |= u64::from_le_bytes(*eight).wrapping_mul(GATHER) >> 56 << (8 * at);
    }
    specials
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_agrees_with_serde_json_on_valid_and_invalid_strings() {
        let valid =
            ["a", "text ", "é", "🙂", "\\\"", "\\\\", "\\/", "\\b", "\\f", "\\n", "\\r", "\\t", &"x".repeat(70)];
        let others = ["\"", "\\", "\n", "\0", "\\x"];
        let mut rng = fastrand::Rng::with_seed(1);
        let mut scratch = Vec::new();
        let mut decoded = 0;
        for _ in 0..5000 {
            let mut text = String::from('"');
            for _ in 0..rng.usize(..120) {
                let pieces = if rng.u8(..60) == 0 { &others[..] } else { &valid };
                text += pieces[rng.usize(..pieces.len())];
            }
            text += ["\"", "\",", ""][rng.usize(..3)];
            let mut strings = serde_json::Deserializer::from_str(&text).into_iter::<String>();
            let expected = strings.next().unwrap().ok().map(|string| (string, strings.byte_offset() - 1));
            decoded += usize::from(expected.is_some());
            assert_eq!(unescape(&text.as_bytes()[1..], &mut scratch), expected, "{text:?}");
        }
        assert!(decoded > 1000);
    }
}
