//! The clock bound: an upper bound for the time of every version that this node has assigned, stored in the file
//! `CLOCK`.
//!
//! ```text
//! {"format":1,"ceiling_ms":1764000005500}\n
//! crc32:1a2b3c4d\n
//! ```
//!
//! The checksum line is described in `base::sealed`. The bound is raised before the wall clock comes near it, and after
//! the next start every hybrid logical clock of the node begins at the bound.
//!
//! A node that coordinates a write without being a replica has nothing else on disk that records the version it
//! assigned. After a restart with the wall clock set back, it would assign lower versions than before, so acknowledged
//! writes would lose against older ones. It could even give the same version to two writes.
//!
//! The first bound is written before any core coordinates a write. A clock can be ahead of the wall clock for two
//! reasons, and each renewal of the bound allows for both. It may follow other clocks, by at most `CLOCK_SKEW_MAX`. Or
//! it may have started ahead, and then it gains one millisecond for every 65,536 versions. A wall clock that is wrong
//! according to the other members is ignored, because no versions are assigned from it.
//!
//! Two cases are not covered. One is a jump of the wall clock that is followed by a crash within the same iteration of
//! the event loop. The other is a failure to write the file while the clocks follow the wall clock, because a node with
//! a full disk must still accept deletions. Clocks that started ahead assign no versions until their first bound is
//! written, because the next start would begin at the same time again.
//!
//! A graceful shutdown lowers the bound to what the clocks have really reached, because the wall clock may have been
//! hours ahead for a moment without a single write. After a crash, the next start waits until the wall clock has
//! reached the bound. Clocks that started ahead of the wall clock would assign versions that win over later writes of
//! other members. They start ahead only if the wall clock was set back so far that the wait would be long.
//!
//! The generation counter of `peer::pulse` is stored in the same file, because that file is written every second
//! anyway.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::membership::Membership;
use super::small_file::{self, BadFile};
use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::sealed::{self, Bad};
use crate::base::time::{Instant, millis};
use crate::base::version::Version;
use crate::node::sight::Pulse;
use crate::rt::Rt;

/// Name of the file in the data directory.
pub(super) const FILE: &str = "CLOCK";
/// The newest format of the file.
const FORMAT: u32 = 1;
/// How far the bound is set ahead of what the clocks can have reached. This plus `CLOCK_SKEW_MAX` is the longest that a
/// start after a crash normally waits.
const AHEAD: Duration = Duration::from_secs(2);
/// The bound is raised at this interval, and whenever it is less than `AHEAD` minus `RENEWAL` above the clocks.
const RENEWAL: Duration = Duration::from_secs(1);
/// The most that a clock ahead of the wall clock may gain between two renewals. It allows for six million versions per
/// second.
const GAIN: Duration = Duration::from_millis(100);

/// The longest time that a start waits for the wall clock to reach the bound. A wall clock that is further behind has
/// been set back, and the node does not wait for it.
const WAIT_MAX: Duration = Duration::from_secs(3);

const _: () = assert!(
    AHEAD.as_millis() + CLOCK_SKEW_MAX.as_millis() + GAIN.as_millis() < WAIT_MAX.as_millis()
);

/// The state from which core 0 computes the clock bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ceiling {
    /// The latest bound, in milliseconds since 1970.
    ms: u64,
    /// An upper bound for the clocks that follow the wall clock or the clocks of other members.
    wall_ms: u64,
    /// An upper bound, valid until the next renewal, for the clocks that started ahead of the wall clock.
    begun_ms: u64,
    renew_at: Instant,
}

/// The content of the file `CLOCK`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Line {
    format: u32,
    pub ceiling_ms: u64,
    #[serde(flatten)]
    pub pulse: Pulse,
}

impl Ceiling {
    /// Creates the state for a start at which no clock is later than `newest_ms`.
    fn new(newest_ms: u64) -> Ceiling {
        Ceiling {
            begun_ms: newest_ms,
            ..Ceiling::default()
        }
    }

    /// Records the current wall clock, and returns true if the bound must be raised.
    fn look(&mut self, now: Instant, wall_ms: u64) -> bool {
        self.wall_ms = self.wall_ms.max(wall_ms + millis(CLOCK_SKEW_MAX) + 1);
        now >= self.renew_at || self.ms < self.wall_ms + millis(AHEAD - RENEWAL)
    }

    /// Returns the lowest time that is known to be above all clocks of this node.
    fn least_ms(&self) -> u64 {
        self.wall_ms.max(self.begun_ms)
    }

    /// Raises the bound, and returns its new value.
    fn raise(&mut self, now: Instant) -> u64 {
        self.begun_ms += millis(GAIN);
        self.ms = self.least_ms() + millis(AHEAD);
        self.renew_at = now + RENEWAL;
        self.ms
    }
}

/// Reads `CLOCK`. If the file does not exist, the bound is 0.
pub(crate) async fn read(rt: &Rt, dir: &Path) -> Result<Line, BadFile> {
    small_file::read(rt, &dir.join(FILE), decode).await
}

/// Waits until the wall clock has reached `ceiling`, unless that is further than `WAIT_MAX` away.
pub(crate) async fn wait_for_wall(rt: &Rt, ceiling: Version) {
    let ahead = Duration::from_millis(ceiling.wall_ms().saturating_sub(rt.wall_ms()));
    if !ahead.is_zero() && ahead <= WAIT_MAX {
        rt.sleep(ahead).await;
    }
}

fn encode(ceiling_ms: u64, pulse: Pulse) -> Vec<u8> {
    let line = Line {
        format: FORMAT,
        ceiling_ms,
        pulse,
    };
    sealed::encode(&line)
}

fn decode(bytes: &[u8]) -> Result<Line, Bad> {
    sealed::decode(bytes, FORMAT)
}

impl Membership {
    /// Writes the first clock bound. Core 0 calls this before any core may coordinate a write. No clock of this node is
    /// ahead of `newest`. The clocks of the other members are known by now, which matters because a wrong wall clock
    /// must not raise the time at which the next start begins.
    pub(crate) async fn set_ceiling(&mut self, newest: Version) {
        let rt = self.rt.clone();
        let mut ceiling = Ceiling::new(newest.wall_ms() + 1);
        ceiling.look(rt.now(), self.stamping_ms(rt.wall_ms()));
        let pulse = self.peers.next_pulse();
        let bytes = encode(ceiling.raise(rt.now()), pulse);
        self.ceiling = Some(ceiling);
        match self.clock_file.write_now(&rt, &bytes).await {
            Ok(()) => self.peers.pulse = pulse,
            Err(why) => {
                self.logger.warn(&why);
                self.peers.is_unbounded = newest.wall_ms() > rt.wall_ms();
            }
        }
    }

    /// Keeps the bound above the clocks, and puts a new generation counter into effect once it is durable. `wall_ms` is
    /// the wall clock of this iteration of the event loop.
    pub(crate) fn keep_ceiling(&mut self, wall_ms: u64) {
        let (now, stamping_ms) = (self.rt.now(), self.stamping_ms(wall_ms));
        let Some(ceiling) = &mut self.ceiling else {
            return;
        };
        if ceiling.look(now, stamping_ms) {
            self.clock_file.want(now);
        }
        if let Some(pulse) = self.unwritten.take_if(|_| self.clock_file.is_idle()) {
            (self.peers.pulse.beat, self.peers.is_unbounded) = (pulse.beat, false);
        }
        self.peers.is_unbounded &= wall_ms < ceiling.begun_ms;
        let written = self.clock_file.write_if_due(&self.rt, || {
            let pulse = self.peers.next_pulse();
            self.unwritten = Some(pulse);
            encode(ceiling.raise(now), pulse)
        });
        if let Err(why) = written {
            self.unwritten = None;
            self.logger.warn_once_a_minute(FILE, &why);
        }
    }

    /// Returns the wall clock from which new versions are assigned, or 0 while this node assigns none because its clock
    /// is wrong. A small offset does not count, because another core may still consider the clock correct.
    fn stamping_ms(&self, wall_ms: u64) -> u64 {
        let offset_ms = self.peers.clocks.fenced();
        let is_wrong = offset_ms.is_some_and(|offset_ms| offset_ms.unsigned_abs() > millis(AHEAD));
        if is_wrong { 0 } else { wall_ms }
    }

    /// Lowers the bound at a graceful shutdown. `reached` is the highest version that the clocks have reached. All
    /// cores have reported theirs, unless one took too long to stop.
    pub(crate) async fn lower_ceiling(&mut self, wall_ms: u64, reached: Version) {
        // A core that has drained may still have assigned versions for the clients of a slower core.
        let reached_ms = reached.wall_ms() + millis(GAIN);
        let least_ms = reached_ms.max(self.stamping_ms(wall_ms) + millis(CLOCK_SKEW_MAX)) + 1;
        if let Some(ceiling) = &self.ceiling {
            let bytes = encode(least_ms.max(ceiling.begun_ms), self.peers.pulse);
            if let Err(why) = self.clock_file.write_now(&self.rt, &bytes).await {
                self.logger.warn(&why);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::epochs::Beat;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    fn half(halves: u64) -> Instant {
        Instant(halves * 500_000_000)
    }

    #[test]
    fn it_stays_ahead_of_the_wall_and_of_clocks_that_began_ahead_of_it() {
        let mut ceiling = Ceiling::new(0);
        assert!(ceiling.look(at(0), 10_000));
        ceiling.raise(at(0));
        assert!(ceiling.ms >= 12_500 && ceiling.ms < 14_000, "{ceiling:?}");
        assert!(!ceiling.look(half(1), 10_500), "{ceiling:?}");
        assert!(ceiling.look(at(1), 11_000));
        let before = ceiling;
        ceiling.raise(at(1));
        assert!(ceiling.ms > before.ms);
        assert!(!ceiling.look(half(3), 11_500));
        assert!(ceiling.look(half(3), 900_000), "the wall clock has leapt");
        ceiling.raise(half(3));
        assert!(ceiling.ms >= 902_500);
        // The wall clock is set back again. The bound does not go back, and new versions stay above the time that was
        // reached.
        for second in [3, 5, 7] {
            let before = ceiling;
            assert!(ceiling.look(at(second), 20_000));
            ceiling.raise(at(second));
            assert!(
                ceiling.ms >= before.ms && ceiling.least_ms() > 900_500,
                "{ceiling:?}"
            );
        }
        let mut ahead = Ceiling::new(1_000_000);
        ahead.look(at(0), 10_000);
        ahead.raise(at(0));
        assert!(ahead.ms >= 1_002_000);
        let before = ahead;
        ahead.raise(at(4));
        assert!(ahead.ms > before.ms, "such clocks advance with every version");
    }

    #[test]
    fn the_bytes_are_golden_and_read_back() {
        let bytes = encode(1_764_000_005_500, Pulse::default());
        assert_eq!(
            String::from_utf8_lossy(&bytes),
            "{\"format\":1,\"ceiling_ms\":1764000005500}\ncrc32:9015f5aa\n"
        );
        let read = |bytes| decode(bytes).map(|line| (line.ceiling_ms, line.pulse));
        assert_eq!(read(&bytes), Ok((1_764_000_005_500, Pulse::default())));
        assert!(decode(&bytes[..20]).is_err());
        let pulse = Pulse {
            beat: Some(Beat::first(u64::MAX).next()),
            outrun: true,
        };
        let bytes = encode(5, pulse);
        assert_eq!(
            String::from_utf8_lossy(&bytes),
            "{\"format\":1,\"ceiling_ms\":5,\"beat\":18446744069414584321,\"outrun\":true}\ncrc32:9983c101\n"
        );
        assert_eq!(read(&bytes), Ok((5, pulse)));
    }
}
