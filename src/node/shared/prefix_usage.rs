//! Pure. What the cores tell each other about the prefixes that have a size limit.

use crate::store::sizes::SliceSizes;

/// The size of a prefix in the whole cluster, and its limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PrefixUsage {
    pub prefix: String,
    pub used_bytes: u64,
    pub max_bytes: u64,
}

impl PrefixUsage {
    /// True if the limit applies to any key with this prefix.
    pub(crate) fn overlaps(&self, prefix: &str) -> bool {
        self.prefix.starts_with(prefix) || prefix.starts_with(&self.prefix)
    }
}

pub(crate) enum SizeMessage {
    /// To core 0: the sizes that have changed in the sender's shards.
    Changed(Vec<(String, SliceSizes)>),
    /// From core 0: the prefixes that are beyond their limits.
    Exceeded(Vec<PrefixUsage>),
}
