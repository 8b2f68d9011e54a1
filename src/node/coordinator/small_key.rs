//! Pure. The copy of its key that a pending read keeps.

use std::ops::Deref;

/// The length up to which a key needs no allocation.
const INLINE_BYTES_MAX: usize = 46;

pub(super) enum SmallKey {
    Inline { len: u8, bytes: [u8; INLINE_BYTES_MAX] },
    Boxed(Box<[u8]>),
}

impl From<&[u8]> for SmallKey {
    #[inline]
    fn from(key: &[u8]) -> SmallKey {
        if key.len() > INLINE_BYTES_MAX {
            return SmallKey::Boxed(key.into());
        }
        let len = key.len() as u8;
        let mut bytes = [0; INLINE_BYTES_MAX];
        bytes[..key.len()].copy_from_slice(key);
        SmallKey::Inline { len, bytes }
    }
}

impl Deref for SmallKey {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            SmallKey::Inline { len, bytes } => &bytes[..usize::from(*len)],
            SmallKey::Boxed(key) => key,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_any_length_are_kept() {
        let key: Vec<u8> = (0..=255).cycle().take(300).collect();
        for len in 0..=key.len() {
            assert_eq!(*SmallKey::from(&key[..len]), key[..len]);
        }
    }
}
