//! Fixes the time of a read, and waits until no clock can give a version up to it.

use std::time::Duration;

use super::requests::request_clocks;
use crate::base::bugs::{self, Bug};
use crate::base::limits::{CLOCK_SPREAD_MS, FAST_LOCKS_TIME_MAX, READ_AHEAD_MS_MAX};
use crate::base::time::millis;
use crate::base::version::Version;
use crate::node::coordinator::transaction::registers::Registers;
use crate::node::messages::outcome::PastFailure;
use crate::node::shared::failure::Failure;

/// The clocks that may write, at the arrival of a read.
#[derive(Clone, Copy)]
pub(super) struct Clocks {
    pub now_ms: u64,
    pub is_standalone: bool,
}

impl Clocks {
    /// Returns the time that the client has fixed, or else one that no acknowledged write exceeds.
    pub(super) async fn choose(self, registers: &Registers, fixed: Option<Version>) -> Result<Version, PastFailure> {
        let is_near = |at: &Version| at.wall_ms() <= self.now_ms + READ_AHEAD_MS_MAX;
        if let Some(at) = fixed.filter(is_near) {
            return Ok(at);
        }
        let now = self.now(registers).await?;
        let at = fixed.unwrap_or(now);
        if at > now { Err(PastFailure::TooFarAhead { at_ms: at.wall_ms() }) } else { Ok(at) }
    }

    async fn now(self, registers: &Registers) -> Result<Version, Failure> {
        if !self.is_standalone {
            return Ok(Version::end_of_ms(self.now_ms + CLOCK_SPREAD_MS));
        }
        // Rounding up to a later millisecond than the wall clock's would let many reads run the clocks ahead.
        Ok(advance_clocks(registers, Version::ZERO).await?.max(Version::end_of_ms(self.now_ms)))
    }

    pub(super) async fn wait_for(self, registers: &Registers, at: Version) -> Result<(), Failure> {
        // A fast transaction places its intents after it has taken its version.
        let locking_ms = if self.is_standalone { 0 } else { millis(FAST_LOCKS_TIME_MAX) };
        let passed_ms = at.wall_ms() + CLOCK_SPREAD_MS + locking_ms + 1;
        if self.now_ms >= passed_ms || bugs::is_active(Bug::PastReadDoesNotWait) {
            return Ok(());
        }
        if !self.is_standalone {
            return self.sleep_until(registers, passed_ms).await;
        }
        if at.wall_ms() > self.now_ms && at > self.now(registers).await? {
            self.sleep_until(registers, at.wall_ms()).await?;
        }
        advance_clocks(registers, at).await.map(drop)
    }

    /// Fails if the clock is set back by much meanwhile.
    async fn sleep_until(self, registers: &Registers, time_ms: u64) -> Result<(), Failure> {
        let mut now_ms = self.now_ms;
        while now_ms < time_ms {
            if now_ms + CLOCK_SPREAD_MS < self.now_ms {
                return Err(Failure::Busy);
            }
            registers.rt.sleep(Duration::from_millis(time_ms - now_ms)).await;
            now_ms = registers.call(|_, core| core.shards.now_ms()).await;
        }
        Ok(())
    }
}

async fn advance_clocks(registers: &Registers, past: Version) -> Result<Version, Failure> {
    registers.call(move |_, core| request_clocks(core, past)).await.version().await
}
