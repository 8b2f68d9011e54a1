//! Versions and the hybrid logical clock (HLC) that assigns them. Versions are totally ordered, and decide which of two
//! writes to a key wins (last-write-wins).
//!
//! A version is assigned once, by the core that coordinates the write, and stays with the row in the WAL, in SSTables
//! and on all replicas. The higher version wins everywhere. Only a Paxos round (`cluster::cas`) writes an existing
//! value again under a new version.
//!
//! ```text
//!  hlc: u64                                   origin: u32
//! | wall clock, ms since 1970: 48 | counter 16 | metadata 1 | ahead 1 | random 10 | node 8 | core 12 |
//! ```
//!
//! The metadata bit is set if the stored value begins with row metadata (`base::row_meta`). The random bits are zero
//! unless the version was assigned ahead of the clock by [`Clock::version_above`], or is one that only an answer shows
//! (`Version::just_below`). The ahead bit marks a ballot that was known to lie in the future. Up to version 0.11.0 it
//! was one more random bit.
//!
//! No machine has enough cores for the two highest core numbers. They mark the two versions of a transaction's record,
//! between which no other version can lie ([`Version::of_pending_record`]). The locks and applies of a fast attempt
//! have the same two.
//!
//! The clock follows Kulkarni et al., "Logical Physical Clocks" (2014). It never goes back, even when the wall clock
//! does, and it stays within the skew of the wall clocks involved.

use std::fmt;

use super::limits::{CLOCK_SKEW_MAX, MEMBERS_MAX};

/// The version of one write. Versions are ordered by `hlc` and then by `origin`, and two writes never share one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// The HLC timestamp: wall-clock milliseconds in the upper 48 bits, and a counter in the lower 16.
    pub hlc: u64,
    /// The node and the core that assigned the version, with the metadata bit and the random bits above them.
    pub origin: u32,
}

/// The latest wall-clock time, in milliseconds. Linux counts nanoseconds in 63 bits, which ends in the year 2262.
pub(crate) const WALL_MS_MAX: u64 = i64::MAX as u64 / 1_000_000;

// Thousands of years of timestamps remain above the highest version that is accepted.
const _: () = assert!(WALL_MS_MAX < (u64::MAX >> COUNTER_BITS) / 4);

/// The number of bits of an origin that identify the core.
pub(crate) const ORIGIN_CORE_BITS: u32 = 12;
/// The number of counter bits below the milliseconds of an HLC timestamp.
const COUNTER_BITS: u32 = 16;
/// The number of bits of an origin that identify the node and the core together.
const ORIGIN_ID_BITS: u32 = 20;
/// The bit of an origin that is set if the stored value begins with row metadata.
const ORIGIN_HAS_META: u32 = 1 << 31;
/// The bit of an origin that is set if a ballot was ahead of every correct clock.
const ORIGIN_IS_AHEAD: u32 = 1 << 30;
const _: () = assert!(MEMBERS_MAX << ORIGIN_CORE_BITS <= 1 << ORIGIN_ID_BITS);
/// The core number in the version of a fast commit. That of its pending record is one less.
const CORE_OF_COMMIT: u32 = (1 << ORIGIN_CORE_BITS) - 1;
const CORE_OF_PENDING_RECORD: u32 = CORE_OF_COMMIT - 1;

impl Version {
    /// A version that is lower than any that a clock assigns.
    pub(crate) const ZERO: Version = Version { hlc: 0, origin: 0 };

    /// Returns the wall-clock part, in milliseconds since 1970.
    #[must_use]
    pub(crate) fn wall_ms(self) -> u64 {
        self.hlc >> COUNTER_BITS
    }

    /// Returns true if a clock can have assigned this version. A version too high for any later one to exceed would
    /// make its key impossible to overwrite.
    #[must_use]
    pub(crate) fn is_possible(self) -> bool {
        self.wall_ms() <= WALL_MS_MAX
    }

    /// Returns true if the value stored under this version begins with row metadata.
    #[must_use]
    #[inline]
    pub(crate) fn has_meta(self) -> bool {
        self.origin & ORIGIN_HAS_META != 0
    }

    /// Returns the same version with the metadata bit set or cleared.
    #[must_use]
    pub(crate) fn with_meta(self, has_meta: bool) -> Version {
        let origin = self.origin & !ORIGIN_HAS_META | if has_meta { ORIGIN_HAS_META } else { 0 };
        Version { origin, ..self }
    }

    /// True for a ballot that was ahead of every correct clock when it was assigned.
    pub(crate) fn is_marked_ahead(self) -> bool {
        self.origin & ORIGIN_IS_AHEAD != 0
    }

    pub(crate) fn marked_ahead(self) -> Version {
        Version { origin: self.origin | ORIGIN_IS_AHEAD, ..self }
    }

    /// A version that no row has, so that a condition which names it is false.
    pub(crate) const IMPOSSIBLE: Version = Version { hlc: u64::MAX, origin: u32::MAX };

    /// Returns one of the ascending versions that have the timestamp before this one's. Their random bits tell them
    /// from each other, and from the version that the same clock may have assigned with that timestamp.
    pub(crate) fn just_below(self, rank: usize) -> Version {
        let random_mask = ORIGIN_IS_AHEAD - (1 << ORIGIN_ID_BITS);
        let random = (rank as u32 + 1) << ORIGIN_ID_BITS;
        assert!(random <= random_mask, "the rank fits the random bits");
        Version { hlc: self.hlc.saturating_sub(1), origin: self.origin & !random_mask | random }
    }

    /// Returns a version with this timestamp for a pending record. The next higher version is no clock's, so it is
    /// reserved for the record's commit.
    pub(crate) fn of_pending_record(self) -> Version {
        Version { origin: self.origin & !CORE_OF_COMMIT | CORE_OF_PENDING_RECORD, ..self }.with_meta(true)
    }

    /// Returns the version that is reserved for the commit, if this one is from [`Version::of_pending_record`].
    pub(crate) fn reserved_for_commit(self) -> Option<Version> {
        (self.origin & CORE_OF_COMMIT == CORE_OF_PENDING_RECORD).then(|| Version { origin: self.origin + 1, ..self })
    }

    /// True for a result of [`Version::reserved_for_commit`].
    #[inline]
    pub(crate) fn is_reserved(self) -> bool {
        self.origin & CORE_OF_COMMIT == CORE_OF_COMMIT
    }

    /// The smallest version of the given millisecond.
    #[must_use]
    pub(crate) fn at_ms(wall_ms: u64) -> Version {
        Version { hlc: wall_ms << COUNTER_BITS, origin: 0 }
    }
}

impl Version {
    /// Parses the form that `Display` writes.
    #[must_use]
    pub(crate) fn parse(text: &[u8]) -> Option<Version> {
        let text = std::str::from_utf8(text).ok()?;
        let (hlc, origin) = text.split_once('.')?;
        let is_hex =
            |text: &str, digits: usize| text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hex(hlc, 16) || !is_hex(origin, 8) {
            return None;
        }
        Some(Version { hlc: u64::from_str_radix(hlc, 16).ok()?, origin: u32::from_str_radix(origin, 16).ok()? })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.{:08x}", self.hlc, self.origin)
    }
}

/// A hybrid logical clock, which assigns strictly increasing versions. Each core has its own, and never shares it.
#[derive(Debug)]
pub(crate) struct Clock {
    /// The highest HLC timestamp that the clock has assigned or observed.
    last: u64,
    origin: u32,
}

impl Clock {
    /// `origin` must be unique among all clocks of the cluster.
    #[must_use]
    pub(crate) fn new(origin: u32) -> Clock {
        Clock { last: 0, origin }
    }

    /// Changes the origin of later versions, after this member has been given another node number.
    pub(crate) fn set_origin(&mut self, origin: u32) {
        self.origin = origin;
    }

    /// Returns the next version. Its timestamp is the wall clock if that has advanced, and otherwise the last timestamp
    /// plus one.
    pub(crate) fn next_version(&mut self, wall_ms: u64) -> Version {
        self.last = (wall_ms << COUNTER_BITS).max(self.last + 1);
        Version { hlc: self.last, origin: self.origin }
    }

    /// Returns a version just above `seen`, for the case that `seen` is too far ahead for the clock to advance to it.
    /// The clock does not move and so cannot remember the result. Instead, 19 bits of `random` make two such versions
    /// differ.
    #[must_use]
    pub(crate) fn version_above(&self, seen: Version, random: u64) -> Version {
        let origin_random = 1 + (random >> 9) as u32 % ((ORIGIN_IS_AHEAD >> ORIGIN_ID_BITS) - 1);
        Version { hlc: seen.hlc + 1 + random % (1 << 9), origin: self.origin | origin_random << ORIGIN_ID_BITS }
    }

    /// Like [`Clock::observe`], but for versions from other nodes. A version more than `CLOCK_SKEW_MAX` ahead of the
    /// wall clock is ignored, because a single runaway clock would otherwise advance all the others.
    pub(crate) fn observe_within(&mut self, seen: Version, wall_ms: u64) {
        if seen.wall_ms() <= wall_ms + CLOCK_SKEW_MAX.as_millis() as u64 {
            self.observe(seen);
        }
    }

    /// Returns a version that is lower than every version that this clock assigns later.
    #[must_use]
    pub(crate) fn current(&self) -> Version {
        Version { hlc: self.last, origin: self.origin }
    }

    /// Advances the clock so that every later version is higher than `seen`. It is called for versions recovered from
    /// disk.
    pub(crate) fn observe(&mut self, seen: Version) {
        self.last = self.last.max(seen.hlc);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_increase_while_the_wall_clock_stands_still_or_steps_back() {
        let mut clock = Clock::new(7);
        let a = clock.next_version(1_000);
        let b = clock.next_version(1_000);
        let c = clock.next_version(400);
        assert!(a < b && b < c);
        assert_eq!(c.wall_ms(), 1_000);
        assert!(clock.next_version(2_000).wall_ms() == 2_000);
    }

    #[test]
    fn observed_versions_are_never_reissued() {
        let mut clock = Clock::new(1);
        let recovered = Version { hlc: 5_000 << COUNTER_BITS | 3, origin: 9 };
        clock.observe(recovered);
        assert!(clock.next_version(10) > recovered);
    }

    #[test]
    fn a_version_too_far_ahead_does_not_advance_the_clock() {
        let mut clock = Clock::new(1);
        clock.observe_within(Version::at_ms(10_400), 10_000);
        assert!(clock.next_version(10_000) > Version::at_ms(10_400));
        clock.observe_within(Version::at_ms(99_000), 10_000);
        assert!(clock.next_version(10_000) < Version::at_ms(10_401));
    }

    #[test]
    fn parse_accepts_only_the_display_form() {
        let version = Version { hlc: 0xfedc_ba98_7654_3210, origin: 0x89ab_cdef };
        assert_eq!(Version::parse(version.to_string().as_bytes()), Some(version));
        for bad in ["", ".", "1.2", "+edcba9876543210.89abcdef", "fedcba9876543210.89abcdeg"] {
            assert_eq!(Version::parse(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn text_form_is_fixed_width_hex() {
        assert_eq!(Version { hlc: 0x1a, origin: 2 }.to_string(), "000000000000001a.00000002");
    }
}
