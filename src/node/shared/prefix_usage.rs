//! Pure. The size of a prefix that has a limit.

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
