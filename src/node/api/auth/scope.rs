//! Pure. The keys that a token with prefixes may reach.

use crate::base::quote::quoted;
use crate::node::shared::counters::Snapshot;

/// The most bytes of a key, and the most prefixes, that an error message shows.
const KEY_BYTES_SHOWN: usize = 100;
const PREFIXES_SHOWN: usize = 10;

/// The error that a request reaches beyond the prefixes of its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutsideScope {
    pub message: Box<str>,
    /// All prefixes of the token.
    pub prefixes: Box<[String]>,
}

/// The keys that begin with any of some prefixes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub prefixes: Vec<String>,
}

impl Scope {
    /// Fails unless `key` is inside the scope. All keys that begin with `key` are then inside too.
    pub(in crate::node::api) fn check(&self, key: &[u8]) -> Result<(), OutsideScope> {
        if self.prefixes().any(|prefix| key.starts_with(prefix)) {
            return Ok(());
        }
        let shown = quoted(key.get(..KEY_BYTES_SHOWN).unwrap_or(key));
        Err(self.refuse(&match key.len() {
            0 => "the range of all keys".to_owned(),
            1..=KEY_BYTES_SHOWN => shown,
            _ => format!("{shown}..."),
        }))
    }

    /// Fails unless one prefix has all keys between two inclusive bounds. `None` is unbounded.
    pub(in crate::node::api) fn check_range(&self, from: Option<&[u8]>, to: Option<&[u8]>) -> Result<(), OutsideScope> {
        if self.contains_range(from, to) { Ok(()) } else { Err(self.refuse("the range of the scan")) }
    }

    /// Removes the metrics that would tell a token with this scope about other clients.
    #[cold]
    pub(in crate::node::api) fn restrict(&self, metrics: &mut Snapshot) {
        metrics.tokens.clear();
        metrics.prefixes.retain(|usage| self.prefixes.iter().any(|prefix| usage.overlaps(prefix)));
    }

    fn refuse(&self, subject: &str) -> OutsideScope {
        let (shown, others) = self.prefixes.split_at(self.prefixes.len().min(PREFIXES_SHOWN));
        let more = match others.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let message = format!(
            "this token is limited to prefixes {shown:?}{more}, and {subject} is not inside one; nothing was done"
        );
        OutsideScope { message: message.into(), prefixes: self.prefixes.as_slice().into() }
    }

    fn contains_range(&self, from: Option<&[u8]>, to: Option<&[u8]>) -> bool {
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
