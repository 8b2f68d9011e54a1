//! The latency histograms of `/metrics`.
//!
//! The buckets are fixed, so that the histograms of all shards, cores and nodes can be added up. There are few of them,
//! so that they fit among a core's counters. The load generator needs a resolution of 1 %, and uses hdrhistogram
//! instead.

use std::time::Duration;

use super::time::nanos;

/// The inclusive upper bounds of the buckets, in microseconds. They range from a write on a fast disk to a request that
/// timed out. Longer durations go into one extra bucket.
const BOUNDS_US: [u64; 15] =
    [50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000];

/// A histogram of durations: the count for each bucket, and the sum of all durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LatencyHistogram {
    counts: [u64; BOUNDS_US.len() + 1],
    sum_ns: u64,
}

impl LatencyHistogram {
    /// Records one duration. This takes a few comparisons, and neither allocates nor reads a clock.
    pub(crate) fn add(&mut self, duration: Duration) {
        let ns = nanos(duration);
        self.counts[BOUNDS_US.partition_point(|bound| bound * 1000 < ns)] += 1;
        self.sum_ns = self.sum_ns.saturating_add(ns);
    }

    pub(crate) fn merge(&mut self, other: &LatencyHistogram) {
        for (mine, theirs) in self.counts.iter_mut().zip(other.counts) {
            *mine += theirs;
        }
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
    }

    /// The upper bound of each bucket, in microseconds, and how many durations were at most that long. Durations
    /// beyond the last bound appear only in [`LatencyHistogram::count`].
    pub(crate) fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut sum = 0;
        BOUNDS_US.iter().zip(self.counts).map(move |(bound, count)| {
            sum += count;
            (*bound, sum)
        })
    }

    #[must_use]
    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    #[must_use]
    pub(crate) fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_inclusive_and_longer_durations_are_counted() {
        let mut histogram = LatencyHistogram::default();
        for us in [0, 50, 51, 100, 2_500_000, 2_500_001, 60_000_000] {
            histogram.add(Duration::from_micros(us));
        }
        let mut sum = histogram;
        sum.merge(&histogram);
        let up_to: Vec<(u64, u64)> = sum.cumulative().collect();
        assert_eq!(up_to[..3], [(50, 4), (100, 8), (250, 8)]);
        assert_eq!(up_to.last(), Some(&(2_500_000, 10)));
        assert_eq!(sum.count(), 14);
        assert_eq!(sum.sum(), Duration::from_micros(2 * 65_000_202));
    }

    #[test]
    fn no_duration_is_too_long() {
        let mut histogram = LatencyHistogram::default();
        histogram.add(Duration::MAX);
        histogram.add(Duration::MAX);
        assert_eq!(histogram.count(), 2);
    }
}
