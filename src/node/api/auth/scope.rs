//! Pure. The keys that a token with prefixes may reach.

/// The keys that begin with any of some prefixes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub prefixes: Vec<String>,
}

impl Scope {
    /// Returns true if `key` is inside the scope. All keys that begin with `key` are then inside too.
    pub(in crate::node::api) fn contains(&self, key: &[u8]) -> bool {
        self.prefixes().any(|prefix| key.starts_with(prefix))
    }

    /// Returns true if one prefix has all keys between two inclusive bounds. `None` is unbounded.
    pub(in crate::node::api) fn contains_range(
        &self,
        from: Option<&[u8]>,
        to: Option<&[u8]>,
    ) -> bool {
        let (Some(from), Some(to)) = (from, to) else {
            return false;
        };
        // A range is empty if `start`, `end` or a cursor has moved one bound past the other.
        let has_range = |prefix: &[u8]| from >= prefix && (to.starts_with(prefix) || to < prefix);
        self.prefixes().any(has_range)
    }

    fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        self.prefixes.iter().map(String::as_bytes)
    }
}
