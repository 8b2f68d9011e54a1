//! Pure. Parts of keys as integers, which decide most comparisons without a read of the keys.

use std::cmp::Ordering;

const PREFIX_BYTES: usize = 16;
/// The first 16 bytes of a key, as integers.
pub(crate) type Prefix = [u64; 2];

/// Returns the prefix of a key, big-endian and zero-padded, so that prefixes order like the bytes. Equal prefixes do
/// not imply equal keys.
pub(crate) fn prefix(key: &[u8]) -> Prefix {
    let packed = match (key.first_chunk(), key.first_chunk::<8>(), key.last_chunk()) {
        (Some(packed), _, _) => u128::from_be_bytes(*packed),
        // Two overlapping loads; the bytes they share are shifted out of the second.
        (None, Some(first), Some(last)) => {
            let beyond = u128::from(u64::from_be_bytes(*last)) << (8 * (PREFIX_BYTES - key.len()));
            u128::from(u64::from_be_bytes(*first)) << 64 | beyond & u128::from(u64::MAX)
        }
        _ => {
            let mut bytes = [0; PREFIX_BYTES];
            bytes[..key.len()].copy_from_slice(key);
            u128::from_be_bytes(bytes)
        }
    };
    [(packed >> 64) as u64, packed as u64]
}

/// Compares two keys, given their prefixes and lengths. `rest` compares what follows the prefixes.
#[inline]
pub(crate) fn compare_keys(
    own: Prefix,
    own_len: usize,
    other: Prefix,
    other_len: usize,
    rest: impl FnOnce() -> Ordering,
) -> Ordering {
    // Most comparisons of a search end at the first test, which is much cheaper than a three-way comparison.
    let wide = |[high, low]: Prefix| u128::from(high) << 64 | u128::from(low);
    let own = wide(own);
    let other = wide(other);
    if own > other {
        Ordering::Greater
    } else if own != other {
        Ordering::Less
    } else if own_len.min(other_len) <= PREFIX_BYTES {
        // One key is no longer than the common prefix, so the other starts with it.
        own_len.cmp(&other_len)
    } else {
        rest()
    }
}

/// Returns the eight bytes of `key` from offset `from` on, padded with zeros. Among keys that agree before `from`,
/// these integers sort like the keys, except that equal integers do not imply equal keys.
#[inline]
pub(crate) fn key_head(key: &[u8], from: usize) -> u64 {
    let rest = key.get(from..).unwrap_or_default();
    if let Some(head) = rest.first_chunk() {
        return u64::from_be_bytes(*head);
    }
    let last = match key.last_chunk() {
        Some(last) => u64::from_be_bytes(*last),
        None => rest.iter().fold(0, |last, byte| last << 8 | u64::from(*byte)),
    };
    last.unbounded_shl(8 * (8 - rest.len() as u32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_is_the_padded_bytes_at_any_offset() {
        for len in 0..20 {
            let key: Vec<u8> = (1..=len).collect();
            let padded = [&key[..], &[0; 32]].concat();
            for from in 0..22 {
                assert_eq!(key_head(&key, from).to_be_bytes(), padded[from..from + 8], "{len} bytes, from {from}");
            }
        }
    }
}
