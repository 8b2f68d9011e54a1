//! Pure. Searches the parts of a request for ASCII characters, eight bytes at a time.
//!
//! These parts are too short for `memchr`, whose call alone takes about 45 instructions. A plain loop takes 5 to 10 for
//! each byte.

/// Returns the position of the first of the `wanted` ASCII characters.
#[inline(always)]
pub(crate) fn find<const N: usize>(bytes: &[u8], wanted: [u8; N]) -> Option<usize> {
    find_below_or(bytes, 0, wanted)
}

/// Returns the position of the first byte that is less than `bound` or one of `wanted`. All of those must be ASCII.
#[inline(always)]
pub(crate) fn find_below_or<const N: usize>(bytes: &[u8], bound: u8, wanted: [u8; N]) -> Option<usize> {
    let Some(last) = bytes.last_chunk() else {
        let is_wanted = |&byte: &u8| wanted.iter().fold(byte < bound, |any, candidate| any | (byte == *candidate));
        return bytes.iter().position(is_wanted);
    };
    for (index, chunk) in bytes.as_chunks().0.iter().enumerate() {
        if let Some(at) = find_in_word(*chunk, bound, wanted) {
            return Some(8 * index + at);
        }
    }
    find_in_word(*last, bound, wanted).map(|at| bytes.len() - 8 + at)
}

#[inline(always)]
fn find_in_word<const N: usize>(bytes: [u8; 8], bound: u8, wanted: [u8; N]) -> Option<usize> {
    const fn repeated(byte: u8) -> u64 {
        u64::MAX / 255 * byte as u64
    }
    // A subtraction sets the high bit of an ASCII byte only if it wraps. Its borrow affects later bytes alone.
    let word = u64::from_le_bytes(bytes);
    let mut wrapped = word.wrapping_sub(repeated(bound));
    for byte in wanted {
        wrapped |= (word ^ repeated(byte)).wrapping_sub(repeated(1));
    }
    let found = wrapped & !word & repeated(0x80);
    (found != 0).then_some(found.trailing_zeros() as usize / 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_agrees_with_a_plain_loop() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let bytes: Vec<u8> = (0..rng.usize(..40)).map(|_| rng.u8(..)).collect();
            let bound = rng.u8(..=0x21);
            let wanted = [rng.u8(..0x80), rng.u8(..0x80)];
            let expected = bytes.iter().position(|byte| *byte < bound || wanted.contains(byte));
            assert_eq!(find_below_or(&bytes, bound, wanted), expected, "{bytes:?} {bound} {wanted:?}");
        }
    }
}
