//! Pure. Encodes keys and values, which the checker identifies by number, as the strings that clients send.
//!
//! - In the simulator, key names need every kind of escaping, and some are long: `k0`, `k1&+ %/"é`, `k2-long-long..`.
//! - In a live cluster, keys have a prefix that no other client uses: `prefix00003`.
//! - A value is its number followed by letters that are derived from the number: `17.rrrr..`. So the first digits
//!   identify a value, and every byte of it can be checked.

/// The encoding of keys and values that all clients of a run share.
#[derive(Clone, Debug)]
pub(crate) struct Encoding {
    pub keys: Keys,
    /// The maximum number of letters after the number in a value.
    pub value_bytes_max: usize,
}

/// A naming scheme for keys. The names sort in the same order as the numbers.
#[derive(Clone, Debug)]
pub(crate) enum Keys {
    /// Names with unusual characters and lengths. They sort correctly only for numbers of one digit.
    Odd,
    /// The given prefix, followed by the number in five digits.
    Prefixed(String),
}

impl Keys {
    #[must_use]
    pub(crate) fn name(&self, key: u16) -> String {
        match self {
            Keys::Odd => match key % 3 {
                0 => format!("k{key}"),
                1 => format!("k{key}&+ %/\"é"),
                _ => format!("k{key}{}", "-long".repeat(60)),
            },
            Keys::Prefixed(prefix) => format!("{prefix}{key:05}"),
        }
    }
}

/// Returns the text of the value with this number.
#[must_use]
pub(crate) fn value_text(value: u64, bytes_max: usize) -> String {
    let spread = value.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 33;
    let bytes = usize::try_from(spread).unwrap_or(0) % (bytes_max + 1);
    let letter = char::from(b'a' + (value % 26) as u8);
    format!("{value}.{}", String::from(letter).repeat(bytes))
}

/// Returns the number of the value with this text. Fails if the text is not exactly that of a generated value.
pub(crate) fn value_in(text: &[u8], bytes_max: usize) -> Result<u64, String> {
    let text = std::str::from_utf8(text).map_err(|_| "a value nobody has made".to_owned())?;
    let digits = text.split_once('.').map(|(digits, _)| digits);
    let value = digits.and_then(|digits| digits.parse().ok());
    value.filter(|value| value_text(*value, bytes_max) == text).ok_or_else(|| "a value nobody has made".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_like_their_numbers() {
        let prefixed = Keys::Prefixed("kvstore-verify:1:".to_owned());
        for (keys, count) in [(Keys::Odd, 9), (prefixed, u16::MAX)] {
            let names: Vec<String> = (0..count).map(|key| keys.name(key)).collect();
            assert!(names.is_sorted(), "{keys:?}");
        }
    }

    #[test]
    fn values_round_trip_and_altered_texts_are_rejected() {
        for value in [1, 25, 26, 12_345] {
            let text = value_text(value, 50);
            assert_eq!(value_in(text.as_bytes(), 50), Ok(value));
            assert!(value_in(format!("{text}x").as_bytes(), 50).is_err());
        }
        assert!(value_in(b"x", 50).is_err());
        assert!(value_in(b"\xff", 50).is_err());
    }
}
