//! The latency histograms of `/metrics`.
//!
//! The buckets are fixed, so that the histograms of all shards, cores and nodes can be added up. There are few of them,
//! so that they fit among a core's counters. The load generator needs a resolution of 1 %, and uses hdrhistogram
//! instead.

use std::time::Duration;

use super::time::nanos;

/// The inclusive upper bounds of the buckets, in microseconds. They range from a write on a fast disk to a request that
/// timed out. Longer durations go into one extra bucket.
const ENDS_US: [u64; 15] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000,
];

/// A histogram of durations: the count for each bucket, and the sum of all durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    counts: [u64; ENDS_US.len() + 1],
    sum_ns: u64,
}

impl Durations {
    /// Records one duration. This takes a few comparisons, and neither allocates nor reads a clock.
    pub fn add(&mut self, duration: Duration) {
        let ns = nanos(duration);
        self.counts[ENDS_US.partition_point(|end| end * 1000 < ns)] += 1;
        self.sum_ns = self.sum_ns.saturating_add(ns);
    }

    pub fn merge(&mut self, other: &Durations) {
        for (mine, theirs) in self.counts.iter_mut().zip(other.counts) {
            *mine += theirs;
        }
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
    }

    /// The upper bound of each bucket, in microseconds, and how many durations were at most that long. Durations
    /// beyond the last bound appear only in [`Durations::count`].
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut sum = 0;
        ENDS_US.iter().zip(self.counts).map(move |(end, count)| {
            sum += count;
            (*end, sum)
        })
    }

    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    #[must_use]
    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_belongs_to_its_bucket_and_the_longest_are_counted_too() {
        let mut durations = Durations::default();
        for us in [0, 50, 51, 100, 2_500_000, 2_500_001, 60_000_000] {
            durations.add(Duration::from_micros(us));
        }
        let mut sum = durations;
        sum.merge(&durations);
        let up_to: Vec<(u64, u64)> = sum.cumulative().collect();
        assert_eq!(up_to[..3], [(50, 4), (100, 8), (250, 8)]);
        assert_eq!(up_to.last(), Some(&(2_500_000, 10)));
        assert_eq!(sum.count(), 14);
        assert_eq!(sum.sum(), Duration::from_micros(2 * 65_000_202));
    }

    #[test]
    fn no_duration_is_too_long() {
        let mut durations = Durations::default();
        durations.add(Duration::MAX);
        durations.add(Duration::MAX);
        assert_eq!(durations.count(), 2);
    }
}
