//! Learns the callers' deadline from those who give up, because a future is not told when it will be dropped.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::lock;

/// A call that is dropped sooner was not ended by a deadline.
const DEADLINE_MIN: Duration = Duration::from_millis(100);
/// A call may spend this share of its time in the queue. An overloaded node takes half of the deadline for its answers.
const QUEUE_SHARE: f64 = 0.25;
/// A call that has lasted this many deadlines has a longer one.
const OUTLASTED: f64 = 1.25;
/// The deadline is forgotten once nobody has given up for this many deadlines.
const REMEMBERED: u32 = 2;

#[derive(Default)]
pub(crate) struct Patience {
    /// How long the last call that was given up had lasted, and when it was dropped.
    learned: Mutex<Option<(Duration, Instant)>>,
}

/// A call in progress. Unless it is finished first, dropping it counts as giving up.
pub(crate) struct Call<'a> {
    patience: &'a Patience,
    pub(crate) started_at: Instant,
    pub(crate) is_finished: bool,
}

impl Patience {
    pub(crate) fn begin_call(&self) -> Call<'_> {
        Call { patience: self, started_at: Instant::now(), is_finished: false }
    }

    /// Returns until when a call whose turn has come must stay unsent. If the queue has taken too much of its time,
    /// the node would work for a caller who leaves before the answer. The call then waits until it has proved patient.
    pub(crate) fn delay_until(&self, started_at: Instant, queued_at: Instant) -> Option<Instant> {
        let (deadline, learned_at) = (*lock(&self.learned))?;
        let time_left = (started_at + deadline).checked_duration_since(queued_at)?;
        let outlasted_at = started_at + deadline.mul_f64(OUTLASTED);
        let now = Instant::now();
        let is_known = now < learned_at + REMEMBERED * deadline;
        (is_known && now - queued_at > time_left.mul_f64(QUEUE_SHARE) && now < outlasted_at).then_some(outlasted_at)
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if !self.is_finished && self.started_at.elapsed() >= DEADLINE_MIN {
            *lock(&self.patience.learned) = Some((self.started_at.elapsed(), Instant::now()));
        }
    }
}
