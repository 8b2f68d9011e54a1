//! Pure. Slices: the 4,096 equal token ranges of the consistent-hash ring. They are the unit in which ownership, repair
//! and data loss are tracked.
//!
//! ```text
//! token (64 bits) = | slice: 12 | rest |          4096 slices, independent of the number of virtual nodes
//! Slices          = one bit per slice, 512 bytes  a set of slices never grows beyond this size
//! ```

/// The number of slices of the ring.
pub(crate) const SLICES: usize = 1 << SLICE_BITS;
const SLICE_BITS: u32 = 12;
/// The length of a serialized [`Slices`].
pub(crate) const SLICES_BYTES: usize = SLICES / 8;

/// The number of one token range. It is always below [`SLICES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Slice(u16);

impl Slice {
    /// Returns the slice that contains `token`.
    #[must_use]
    pub(crate) fn of(token: u64) -> Slice {
        Slice((token >> (64 - SLICE_BITS)) as u16)
    }

    /// All slices, in ring order.
    pub(crate) fn all() -> impl Iterator<Item = Slice> {
        (0..SLICES as u16).map(Slice)
    }

    /// The smallest token of this slice.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn first_token(self) -> u64 {
        u64::from(self.0) << (64 - SLICE_BITS)
    }

    /// Returns the index of this slice in tables with one entry per slice.
    #[must_use]
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// A set of slices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slices([u64; SLICES / 64]);

impl Slices {
    pub(crate) const NONE: Slices = Slices([0; SLICES / 64]);
    pub(crate) const ALL: Slices = Slices([u64::MAX; SLICES / 64]);

    pub(crate) fn insert(&mut self, slice: Slice) {
        self.0[slice.index() / 64] |= 1 << (slice.index() % 64);
    }

    pub(crate) fn remove(&mut self, slice: Slice) {
        self.0[slice.index() / 64] &= !(1 << (slice.index() % 64));
    }

    #[must_use]
    pub(crate) fn contains(&self, slice: Slice) -> bool {
        self.0[slice.index() / 64] >> (slice.index() % 64) & 1 == 1
    }

    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// The number of slices in the set.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    #[must_use]
    pub(crate) fn includes(&self, other: &Slices) -> bool {
        self.0.iter().zip(&other.0).all(|(own, other)| other & !own == 0)
    }

    pub(crate) fn union(&mut self, other: &Slices) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine |= theirs;
        }
    }

    /// Removes every slice of `other`.
    pub(crate) fn subtract(&mut self, other: &Slices) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine &= !theirs;
        }
    }

    /// Removes every slice that `other` lacks.
    pub(crate) fn intersect(&mut self, other: &Slices) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine &= theirs;
        }
    }

    /// Returns true if the two sets have a slice in common.
    #[must_use]
    pub(crate) fn intersects(&self, other: &Slices) -> bool {
        let mut words = self.0.iter().zip(other.0);
        words.any(|(mine, theirs)| mine & theirs != 0)
    }

    /// Iterates over the slices of the set in ring order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Slice> {
        Slice::all().filter(|slice| self.contains(*slice))
    }

    /// Serializes the set as little-endian words, with slice 0 in the lowest bit of the first word.
    #[must_use]
    pub(crate) fn to_bytes(&self) -> [u8; SLICES_BYTES] {
        let mut bytes = [0; SLICES_BYTES];
        for (chunk, word) in bytes.as_chunks_mut().0.iter_mut().zip(self.0) {
            *chunk = word.to_le_bytes();
        }
        bytes
    }

    #[must_use]
    pub(crate) fn from_bytes(bytes: &[u8; SLICES_BYTES]) -> Slices {
        let (words, _) = bytes.as_chunks::<8>();
        let mut slices = Slices::NONE;
        for (target, word) in slices.0.iter_mut().zip(words) {
            *target = u64::from_le_bytes(*word);
        }
        slices
    }
}

impl Default for Slices {
    fn default() -> Slices {
        Slices::NONE
    }
}

/// The JSON form is the serialized bytes in hex, or the empty string for the empty set.
impl serde::Serialize for Slices {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if self.is_empty() { to.serialize_str("") } else { to.serialize_str(&hex::encode(self.to_bytes())) }
    }
}

impl<'de> serde::Deserialize<'de> for Slices {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Slices, D::Error> {
        let text = String::deserialize(from)?;
        let mut bytes = [0; SLICES_BYTES];
        if !text.is_empty() {
            hex::decode_to_slice(text, &mut bytes).map_err(|_| serde::de::Error::custom("invalid set of slices"))?;
        }
        Ok(Slices::from_bytes(&bytes))
    }
}

impl FromIterator<Slice> for Slices {
    fn from_iter<I: IntoIterator<Item = Slice>>(members: I) -> Slices {
        let mut slices = Slices::NONE;
        members.into_iter().for_each(|slice| slices.insert(slice));
        slices
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_operations_work_and_a_set_round_trips_through_bytes() {
        let mut set = Slices::NONE;
        assert!(set.is_empty());
        let some = [Slice(0), Slice(63), Slice(64), Slice(4095)];
        for slice in some {
            set.insert(slice);
        }
        assert_eq!(set.iter().collect::<Vec<_>>(), some);
        assert_eq!(Slices::from_bytes(&set.to_bytes()), set);
        assert_eq!(set.to_bytes()[..9], [1, 0, 0, 0, 0, 0, 0, 0x80, 1]);
        set.remove(Slice(63));
        assert!(!set.contains(Slice(63)) && set.len() == 3);
        let mut other = Slices::NONE;
        other.insert(Slice(7));
        other.union(&set);
        assert_eq!((other.len(), Slices::ALL.len()), (4, SLICES));
        assert!(other.intersects(&set) && !Slices::NONE.intersects(&set));
        other.subtract(&set);
        assert!(!other.intersects(&set));
        assert_eq!(other.iter().collect::<Vec<_>>(), [Slice(7)]);
    }

    #[test]
    fn a_set_round_trips_through_json() {
        for set in [Slices::NONE, Slices::ALL, [Slice(7)].into_iter().collect()] {
            let text = serde_json::to_string(&set).unwrap();
            assert_eq!(serde_json::from_str::<Slices>(&text).unwrap(), set);
        }
        for invalid in ["0", "zz", "00"] {
            assert!(serde_json::from_value::<Slices>(invalid.into()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn tokens_fall_into_the_slice_that_begins_before_them() {
        for slice in Slice::all() {
            assert_eq!(Slice::of(slice.first_token()), slice);
        }
        assert_eq!(Slice::of(u64::MAX), Slice(4095));
        assert_eq!(Slice::of((1 << 52) - 1), Slice(0));
    }
}
