//! Pure. Decides when all shards of a disk must free as much space as they can, which costs much rewriting.

use std::time::Duration;

use crate::base::time::Instant;

/// After a round of reclaiming for a refused batch has gained nothing, further batches start none for this long.
const FUTILE_ROUND_PAUSE: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct SpaceDemand {
    wanted_until: Instant,
    /// The last round that a refused batch has started, unless that has gained space.
    futile_round: Option<Round>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    began: Instant,
    /// The round has gained space once this many bytes are free.
    goal_bytes: u64,
}

impl SpaceDemand {
    /// Records that a shard refuses all puts, which justifies reclaiming for the next `span`.
    pub(crate) fn on_shard_full(&mut self, now: Instant, span: Duration) {
        self.wanted_until = now + span;
    }

    /// Records that a batch was too large for the free space, although other puts fit. That starts a round of `span`,
    /// which counts as a gain if it reaches `goal_bytes`. A client that retries gets another only after a gain.
    pub(crate) fn on_batch_refused(&mut self, now: Instant, span: Duration, goal_bytes: u64) {
        if self.futile_round.is_none_or(|round| now >= round.began + FUTILE_ROUND_PAUSE) {
            self.futile_round = Some(Round { began: now, goal_bytes });
            self.wanted_until = now + span;
        }
    }

    /// Records a measurement of the free space.
    pub(crate) fn on_free_space(&mut self, free_bytes: u64) {
        self.futile_round.take_if(|round| free_bytes >= round.goal_bytes);
    }

    pub(crate) fn is_wanted(&self, now: Instant) -> bool {
        now < self.wanted_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_batch_starts_another_round_only_after_a_gain_or_a_pause() {
        let span = Duration::from_secs(20);
        let mut demand = SpaceDemand::default();
        let mut now = Instant::default();
        let pause = FUTILE_ROUND_PAUSE;
        for (wait, free, is_wanted) in [(span, 0, true), (span, 99, false), (span, 100, true), (pause, 0, true)] {
            now = now + wait;
            demand.on_free_space(free);
            demand.on_batch_refused(now, span, 100);
            assert_eq!(demand.is_wanted(now), is_wanted, "{free} bytes after {wait:?}");
        }
        demand.on_shard_full(now + span, span);
        assert!(demand.is_wanted(now + span), "a full shard never pauses");
    }
}
