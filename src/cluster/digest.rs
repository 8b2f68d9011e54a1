//! Pure. The digest of a row, which a replica returns instead of the value.

use crate::base::record::Entry;
use crate::base::version::Version;
use crate::wire::protocol;

/// The version and checksum of a replica's row. Two replicas agree on a key if their digests are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest {
    pub version: Version,
    /// The CRC-32 of the row's kind and value. It distinguishes rows with the same version, which correct clocks never
    /// produce.
    pub sum: u32,
}

impl Digest {
    /// The digest of a key for which a replica has no row.
    pub(crate) const ABSENT: Digest = Digest { version: Version::ZERO, sum: 0 };

    /// Returns the digest that a replica with this row would reply with.
    #[must_use]
    pub(crate) fn of(entry: Option<&Entry<'_>>) -> Digest {
        let Some(entry) = entry else {
            return Digest::ABSENT;
        };
        Digest { version: entry.version, sum: protocol::sum(entry) }
    }

    /// Returns the digest of a row whose value has this length and CRC-32.
    pub(crate) fn of_value(version: Version, bytes: usize, crc: u32) -> Digest {
        Digest { version, sum: protocol::sum_of_value(bytes, crc) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::read::tests::{digest, parse_row};
    use super::*;

    /// Nodes of different releases compare these checksums. The expected values were computed with zlib, not with this
    /// code.
    #[test]
    fn digests_are_fixed() {
        let sums = ["-", "7!", "7:", "7:a"].map(|text| digest(parse_row(text).as_ref()).sum);
        assert_eq!(sums, [0, 0xd202_ef8d, 0xa505_df1b, 0x6277_7270]);
        assert_eq!(digest(parse_row("7:a").as_ref()).version.hlc, 7);
        assert_eq!(digest(None), Digest::ABSENT);
    }
}
