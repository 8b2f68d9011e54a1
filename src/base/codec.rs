//! Encoding primitives that the disk and wire formats share: little-endian integers, varints and a bounds-checked
//! cursor.
//!
//! Decoding never panics and never indexes without a check. Every read returns `Err(Short)` when the input ends.

use super::version::Version;

/// The decoding error: the input ended before the value did, or a varint exceeded 64 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Short;

/// Reads values off the front of a byte slice.
#[derive(Clone, Debug)]
pub(crate) struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    #[must_use]
    pub(crate) fn new(bytes: &'a [u8]) -> Cursor<'a> {
        Cursor { rest: bytes }
    }

    /// Returns the bytes that have not been read yet.
    #[must_use]
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Result<&'a [u8], Short> {
        let (head, rest) = self.rest.split_at_checked(len).ok_or(Short)?;
        self.rest = rest;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Short> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(Short)?;
        self.rest = rest;
        Ok(*head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Short> {
        Ok(self.array::<1>()?[0])
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Short> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Short> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Short> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Reads a version that [`put_version`] wrote.
    #[inline]
    pub(crate) fn version(&mut self) -> Result<Version, Short> {
        Ok(Version { hlc: self.u64()?, origin: self.u32()? })
    }

    /// Reads a LEB128 varint of at most ten bytes.
    #[inline(always)]
    pub(crate) fn varint(&mut self) -> Result<u64, Short> {
        match self.rest {
            [byte @ ..0x80, rest @ ..] => {
                self.rest = rest;
                Ok(u64::from(*byte))
            }
            _ => match self.varint_in_a_word() {
                Some((word, len)) => {
                    self.rest = self.rest.get(len..).ok_or(Short)?;
                    Ok(pack_varint_bits(word))
                }
                None => self.long_varint(),
            },
        }
    }

    #[inline(never)]
    fn long_varint(&mut self) -> Result<u64, Short> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(Short);
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Short)
    }

    /// Skips a varint without decoding it, so a malformed one may pass.
    #[inline(always)]
    pub(crate) fn skip_varint(&mut self) -> Result<(), Short> {
        if let Some((_, len)) = self.varint_in_a_word() {
            self.rest = self.rest.get(len..).ok_or(Short)?;
            return Ok(());
        }
        self.long_varint().map(|_| ())
    }

    /// Returns the bytes of the next varint as one little-endian word, and their number. Returns `None` if fewer than
    /// eight bytes are left, or if the varint is longer than eight bytes.
    #[inline]
    fn varint_in_a_word(&self) -> Option<(u64, usize)> {
        let word = u64::from_le_bytes(*self.rest.first_chunk::<8>()?);
        let terminators = !word & 0x8080_8080_8080_8080;
        let bits = (terminators != 0).then(|| terminators.trailing_zeros() + 1)?;
        Some((word & (u64::MAX >> (64 - bits)), bits as usize / 8))
    }

    /// Reads a varint length, and then that many bytes.
    #[inline]
    pub(crate) fn prefixed(&mut self) -> Result<&'a [u8], Short> {
        let len = usize::try_from(self.varint()?).map_err(|_| Short)?;
        self.bytes(len)
    }
}

/// Packs the lower seven bits of each byte together.
fn pack_varint_bits(word: u64) -> u64 {
    let pairs = (word & 0x007f_007f_007f_007f) | ((word & 0x7f00_7f00_7f00_7f00) >> 1);
    let fours = (pairs & 0x0000_3fff_0000_3fff) | ((pairs & 0x3fff_0000_3fff_0000) >> 2);
    (fours & 0x0fff_ffff) | ((fours & 0x0fff_ffff_0000_0000) >> 4)
}

/// Appends a version: `hlc u64, origin u32`.
#[inline]
pub(crate) fn put_version(out: &mut Vec<u8>, version: Version) {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&version.hlc.to_le_bytes());
    bytes[8..].copy_from_slice(&version.origin.to_le_bytes());
    out.extend_from_slice(&bytes);
}

/// Appends a LEB128 varint.
#[inline]
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// The number of bytes that [`put_prefixed`] appends.
#[must_use]
pub(crate) fn prefixed_len(bytes: &[u8]) -> usize {
    (bytes.len() | 1).ilog2() as usize / 7 + 1 + bytes.len()
}

/// Appends a varint length and the bytes.
#[inline]
pub(crate) fn put_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_at_every_width() {
        for shift in 0..64 {
            for value in [(1u64 << shift) - 1, 1 << shift, (1 << shift) | 1] {
                let mut out = Vec::new();
                put_varint(&mut out, value);
                let mut cursor = Cursor::new(&out);
                assert_eq!(cursor.varint(), Ok(value));
                assert!(cursor.is_empty());
                for tail in [&[][..], &[0xff; 9]] {
                    let bytes = [&out, tail].concat();
                    let mut cursor = Cursor::new(&bytes);
                    assert_eq!((cursor.skip_varint(), cursor.rest()), (Ok(()), tail));
                    let mut cursor = Cursor::new(&bytes);
                    assert_eq!((cursor.varint(), cursor.rest()), (Ok(value), tail));
                }
                assert_eq!(Cursor::new(&out[..out.len() - 1]).varint(), Err(Short));
            }
        }
    }

    #[test]
    fn oversized_varints_and_lengths_are_refused() {
        assert_eq!(Cursor::new(&[0xff; 11]).varint(), Err(Short));
        assert_eq!(Cursor::new(&[0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x02]).varint(), Err(Short));
        assert_eq!(Cursor::new(&[5, 1, 2]).prefixed(), Err(Short));
        assert_eq!(Cursor::new(&[1, 2, 3]).u32(), Err(Short));
    }
}
