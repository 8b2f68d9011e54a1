//! Pure. The generations that a data directory has skipped, which reveal a rollback however late a peer returns.
//!
//! An old copy of a directory counts on from the same generation as its original did. While the peers that have seen
//! the original are down, the copy would pass the value that they remember, and look current from then on. Each start
//! therefore skips more generations than the original can have used since the copy was made. A peer that has seen a
//! skipped generation has seen another copy.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::wire::epochs::Generation;

/// A start skips one generation for each such interval since the last write of `CLOCK`. A running node takes longer.
const SKIP_INTERVAL: Duration = Duration::from_millis(500);
/// The most generations that one start skips, so that a wrong clock cannot use up the counter. It covers 97 days.
const SKIP_MAX: u64 = 1 << 24;
/// The number of starts whose skipped generations are remembered.
const GAPS_MAX: usize = 8;

/// The generations between these two, excluding both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Gap {
    after: Generation,
    before: Generation,
}

/// The gaps in a directory's generations, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SkippedGenerations(Vec<Gap>);

impl SkippedGenerations {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the gap of a start that finds the generation `stored`, written `elapsed` ago.
    pub(crate) fn on_start(&mut self, stored: Generation, elapsed: Duration) {
        let count = (elapsed.div_duration_f64(SKIP_INTERVAL) as u64).min(SKIP_MAX);
        // An earlier start may have ended before it advanced the counter. Its gap then grows.
        let before = self.next_after(stored).advanced_by(count);
        self.0.retain(|gap| gap.after != stored);
        self.0.push(Gap { after: stored, before });
        self.0.drain(..self.0.len().saturating_sub(GAPS_MAX));
    }

    pub(crate) fn next_after(&self, current: Generation) -> Generation {
        let gap = self.0.iter().find(|gap| gap.after == current);
        gap.map_or(current.next(), |gap| gap.before)
    }

    pub(crate) fn contains(&self, generation: Generation) -> bool {
        self.0.iter().any(|gap| generation.is_after(gap.after) && gap.before.is_after(generation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_excludes_the_generations_that_were_used_and_grows_until_the_counter_advances() {
        let stored = Generation::first(7).advanced_by(100);
        let mut skipped = SkippedGenerations::default();
        skipped.on_start(stored, Duration::from_secs(10));
        skipped.on_start(stored, Duration::from_secs(5));
        let resumed = skipped.next_after(stored);
        assert_eq!(resumed, stored.advanced_by(31));
        assert_eq!(skipped.next_after(resumed), resumed.next());
        let found = [stored, stored.next(), stored.advanced_by(30), resumed].map(|seen| skipped.contains(seen));
        assert_eq!(found, [false, true, true, false]);
    }
}
