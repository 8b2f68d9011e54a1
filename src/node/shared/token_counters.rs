//! Pure. The requests of each token on one core.

use std::cell::RefCell;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TokenCounts {
    pub requests: u64,
    /// The requests that were beyond the rate.
    pub refusals: u64,
}

impl TokenCounts {
    pub(super) fn merge(&mut self, other: TokenCounts) {
        self.requests += other.requests;
        self.refusals += other.refusals;
    }
}

/// The counts of each token by its index, with its name if the metrics show it.
#[derive(Default)]
pub(crate) struct TokenCounters(RefCell<Vec<(Option<String>, TokenCounts)>>);

impl TokenCounters {
    /// Replaces the tokens. A name that stays keeps its counts.
    pub(crate) fn set_tokens<'a>(&self, names: impl Iterator<Item = Option<&'a str>>) {
        let mut earlier = self.by_name();
        let tokens =
            names.map(|name| (name.map(str::to_owned), name.and_then(|name| earlier.remove(name)).unwrap_or_default()));
        self.0.replace(tokens.collect());
    }

    #[inline]
    pub(crate) fn count_request(&self, index: usize) {
        if let Some((_, counts)) = self.0.borrow_mut().get_mut(index) {
            counts.requests += 1;
        }
    }

    pub(crate) fn count_refusal(&self, index: usize) {
        if let Some((_, counts)) = self.0.borrow_mut().get_mut(index) {
            counts.refusals += 1;
        }
    }

    pub(super) fn by_name(&self) -> BTreeMap<String, TokenCounts> {
        let mut sums = BTreeMap::<_, TokenCounts>::new();
        for (name, counts) in self.0.borrow().iter() {
            if let Some(name) = name {
                sums.entry(name.clone()).or_default().merge(*counts);
            }
        }
        sums
    }
}
