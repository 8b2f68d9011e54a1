//! The clock bound: an upper bound for the time of every version that this node has assigned, stored in the file
//! `CLOCK`.
//!
//! ```text
//! {"format":1,"ceiling_ms":1764000005500}\n
//! crc32:1a2b3c4d\n
//! ```
//!
//! The checksum line is described in `base::checksummed`. The bound is raised before the wall clock comes near it, and
//! after the next start every hybrid logical clock of the node begins at the bound.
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
//! The generation counter of `peer::rollback_guard` is stored in the same file, because that file is written
//! all the time anyway, and so are the counters of the other members. So is the time of a start with an empty
//! directory, until the first bound replaces it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::membership::Membership;
use super::rollback_guard::RollbackGuard;
use super::skipped_generations::SkippedGenerations;
use crate::base::bugs::{self, Bug};
use crate::base::checksummed;
use crate::base::checksummed::InvalidFile;
use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::time::{Instant, millis};
use crate::base::version::Version;
use crate::data_dir::epoch_file::EpochFile;
use crate::data_dir::{self, BadFile};
use crate::node::peer::link::peers::Peers;
use crate::node::peer::link::releases::Releases;
use crate::node::peer::small_file::SmallFile;
use crate::node::shared::cluster_view::RollbackState;
use crate::rt::Rt;
use crate::wire::epochs::Generation;

/// Name of the file in the data directory.
const FILE: &str = "CLOCK";
/// The newest format of the file.
const FORMAT: u32 = 1;
/// How far the bound is set ahead of what the clocks can have reached. This plus `CLOCK_SKEW_MAX` is the longest that a
/// start after a crash normally waits.
const BOUND_MARGIN: Duration = Duration::from_secs(2);
/// The bound is raised at this interval, and whenever it is less than `BOUND_MARGIN` minus `RENEWAL_INTERVAL` above the
/// clocks. Two intervals and one between pings are under 2 s, so that peers have stored a generation by then.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(700);
/// The most that a clock ahead of the wall clock may gain between two renewals. It allows for six million versions per
/// second.
const CLOCK_GAIN_MAX: Duration = Duration::from_millis(100);

/// The longest time that a start waits for the wall clock to reach the bound. A wall clock that is further behind has
/// been set back, and the node does not wait for it.
const WAIT_MAX: Duration = Duration::from_secs(3);

const _: () =
    assert!(BOUND_MARGIN.as_millis() + CLOCK_SKEW_MAX.as_millis() + CLOCK_GAIN_MAX.as_millis() < WAIT_MAX.as_millis());

/// The state from which core 0 computes the clock bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockBound {
    /// The latest bound, in milliseconds since 1970.
    ms: u64,
    /// An upper bound for the clocks that follow the wall clock or the clocks of other members.
    wall_ms: u64,
    /// An upper bound, valid until the next renewal, for the clocks that started ahead of the wall clock.
    started_ahead_ms: u64,
    renew_at: Instant,
}

/// The content of the file `CLOCK`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockFile {
    format: u32,
    #[serde(rename = "ceiling_ms")]
    pub bound_ms: u64,
    /// The wall clock at a start that found no rows, if that start has not written a bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_ms: Option<u64>,
    #[serde(flatten)]
    pub rollback_state: RollbackState,
    /// The cluster to which `generations` and a detected rollback belong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub era: Option<u64>,
    /// The latest generation that each other member has reported, by its data directory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<String, Generation>,
    #[serde(default, skip_serializing_if = "SkippedGenerations::is_empty")]
    skipped: SkippedGenerations,
    #[serde(flatten)]
    pub releases: Releases,
}

impl ClockFile {
    /// Forgets what was found out in another cluster than that of `stored`.
    pub(crate) fn adapt_to(&mut self, stored: &EpochFile) {
        let era = stored.epoch.as_ref().map(|epoch| epoch.era);
        if self.era.is_some() && self.era != era {
            self.rollback_state.is_rolled_back = false;
            self.generations.clear();
        }
        self.rollback_state.is_first_counter |= era.is_none();
        if bugs::is_active(Bug::GenerationsForgotten) {
            self.generations.clear();
        }
    }
}

impl RollbackGuard {
    /// Adopts the state that the last run has stored.
    pub(crate) fn restore(&mut self, rt: &Rt, stored: &ClockFile) {
        self.state = stored.rollback_state;
        if rt.core() == 0
            && let Some(generation) = self.state.generation
            && !bugs::is_active(Bug::NoGenerationsSkipped)
        {
            let written_ms = stored.bound_ms.saturating_sub(millis(BOUND_MARGIN));
            self.skipped = stored.skipped.clone();
            self.skipped.on_start(generation, Duration::from_millis(rt.wall_ms().saturating_sub(written_ms)));
        }
    }
}

impl ClockBound {
    /// Creates the state for a start at which no clock is later than `newest_ms`.
    fn new(newest_ms: u64) -> ClockBound {
        ClockBound { started_ahead_ms: newest_ms, ..ClockBound::default() }
    }

    /// Records the current wall clock, and returns true if the bound must be raised.
    fn observe_wall_clock(&mut self, now: Instant, wall_ms: u64) -> bool {
        self.wall_ms = self.wall_ms.max(wall_ms + millis(CLOCK_SKEW_MAX) + 1);
        now >= self.renew_at || self.ms < self.wall_ms + millis(BOUND_MARGIN - RENEWAL_INTERVAL)
    }

    /// Returns the lowest time that is known to be above all clocks of this node.
    fn least_ms(&self) -> u64 {
        self.wall_ms.max(self.started_ahead_ms)
    }

    /// Raises the bound, and returns its new value.
    fn raise(&mut self, now: Instant) -> u64 {
        self.started_ahead_ms += millis(CLOCK_GAIN_MAX);
        self.ms = self.least_ms() + millis(BOUND_MARGIN);
        self.renew_at = now + RENEWAL_INTERVAL;
        self.ms
    }
}

/// Reads `CLOCK`. If the file does not exist, the bound is 0.
pub(crate) async fn read(rt: &Rt, dir: &Path) -> Result<ClockFile, BadFile> {
    data_dir::read_or_default(rt, &dir.join(FILE), decode).await
}

/// Waits until the wall clock has reached `bound`, unless that is further than `WAIT_MAX` away.
pub(crate) async fn wait_for_wall_clock(rt: &Rt, bound: Version) {
    let ahead = Duration::from_millis(bound.wall_ms().saturating_sub(rt.wall_ms()));
    if !ahead.is_zero() && ahead <= WAIT_MAX {
        rt.sleep(ahead).await;
    }
}

fn encode(bound_ms: u64, rollback_state: RollbackState, guard: &RollbackGuard, peers: &Peers) -> Vec<u8> {
    let era = Some(peers.member_table.epoch.era);
    let generations = peers.generations.clone();
    let skipped = guard.skipped.clone();
    checksummed::encode(&ClockFile {
        format: FORMAT,
        bound_ms,
        empty_ms: None,
        rollback_state,
        era,
        generations,
        skipped,
        releases: peers.releases,
    })
}

fn decode(bytes: &[u8]) -> Result<ClockFile, InvalidFile> {
    checksummed::decode(bytes, FORMAT)
}

/// Keeps the file `CLOCK` up to date. Only core 0 writes it.
pub(crate) struct ClockWriter {
    file: SmallFile,
    /// The clock bound. Only core 0 has it, from just before the node begins to serve.
    bound: Option<ClockBound>,
    /// The rollback state that is being written, and is not durable yet.
    unwritten: Option<RollbackState>,
}

impl ClockWriter {
    pub(crate) fn new(dir: &Path) -> ClockWriter {
        ClockWriter { file: SmallFile::new(dir.join(FILE)), bound: None, unwritten: None }
    }

    /// Records that the directory holds no rows now, or has no epoch yet. Peers may send it old rows before the first
    /// bound is written, and after a crash those would make it look like an old copy. The bound stays, because the wall
    /// clock is unconfirmed.
    pub(crate) async fn record_new_start(&mut self, members: &Membership, stored: ClockFile, has_rows: bool) {
        let rollback_state = members.rollback_guard.state;
        if has_rows && rollback_state.is_first_counter == stored.rollback_state.is_first_counter {
            return;
        }
        let empty_ms = if has_rows { stored.empty_ms } else { Some(members.rt.wall_ms()) };
        let content = ClockFile { format: FORMAT, empty_ms, rollback_state, ..stored };
        if let Err(why) = self.file.write_now(&members.rt, &checksummed::encode(&content)).await {
            members.logger.warn(&why);
        }
    }

    /// Writes the first clock bound. Core 0 calls this before any core may coordinate a write. No clock of this node is
    /// ahead of `newest`. The clocks of the other members are known by now, which matters because a wrong wall clock
    /// must not raise the time at which the next start begins.
    pub(crate) async fn init(&mut self, members: &mut Membership, peers: &Peers, newest: Version) {
        let Membership { rt, rollback_guard, serving, .. } = members;
        let mut bound = ClockBound::new(newest.wall_ms() + 1);
        bound.observe_wall_clock(rt.now(), trusted_wall_ms(peers, rt.wall_ms()));
        let rollback_state = rollback_guard.next_state(peers, serving.has_met_half);
        let bytes = encode(bound.raise(rt.now()), rollback_state, rollback_guard, peers);
        self.bound = Some(bound);
        match self.file.write_now(rt, &bytes).await {
            Ok(()) => rollback_guard.state = rollback_state,
            Err(why) => {
                peers.logger.warn(&why);
                serving.has_no_clock_bound = newest.wall_ms() > rt.wall_ms();
            }
        }
    }

    /// Keeps the bound above the clocks, and puts a new generation counter into effect once it is durable. `wall_ms` is
    /// the wall clock of this iteration of the event loop.
    pub(crate) fn renew(&mut self, members: &mut Membership, peers: &Peers, wall_ms: u64) {
        let Membership { rt, rollback_guard, serving, .. } = members;
        let now = rt.now();
        let Some(bound) = &mut self.bound else {
            return;
        };
        if bound.observe_wall_clock(now, trusted_wall_ms(peers, wall_ms)) {
            self.file.schedule_write(now);
        }
        if let Some(rollback_state) = self.unwritten.take_if(|_| self.file.is_idle()) {
            rollback_guard.state.generation = rollback_state.generation;
            serving.has_no_clock_bound = false;
        }
        serving.has_no_clock_bound &= wall_ms < bound.started_ahead_ms;
        let written = self.file.write_if_due(rt, || {
            let rollback_state = rollback_guard.next_state(peers, serving.has_met_half);
            self.unwritten = Some(rollback_state);
            encode(bound.raise(now), rollback_state, rollback_guard, peers)
        });
        if let Err(why) = written {
            self.unwritten = None;
            peers.logger.warn_once_a_minute(FILE, &why);
        }
    }

    /// Lowers the bound at a graceful shutdown. `reached` is the highest version that the clocks have reached. All
    /// cores have reported theirs, unless one took too long to stop.
    pub(crate) async fn lower(&mut self, members: &Membership, peers: &Peers, wall_ms: u64, reached: Version) {
        // A core that has drained may still have assigned versions for the clients of a slower core.
        let reached_ms = reached.wall_ms() + millis(CLOCK_GAIN_MAX);
        let least_ms = reached_ms.max(trusted_wall_ms(peers, wall_ms) + millis(CLOCK_SKEW_MAX)) + 1;
        let mut rollback_state = members.rollback_guard.state;
        // A renewal that is still in flight stores a later generation, which this write must not take back.
        if let Some(unwritten) = self.unwritten {
            rollback_state.generation = unwritten.generation;
        }
        if let Some(bound) = &self.bound {
            let bytes = encode(least_ms.max(bound.started_ahead_ms), rollback_state, &members.rollback_guard, peers);
            if let Err(why) = self.file.write_now(&members.rt, &bytes).await {
                members.logger.warn(&why);
            }
        }
    }
}

/// Returns the wall clock from which new versions are assigned, or 0 while this node assigns none because its clock
/// is wrong. A small offset does not count, because another core may still consider the clock correct.
fn trusted_wall_ms(peers: &Peers, wall_ms: u64) -> u64 {
    let offset_ms = peers.clocks.excessive_skew_ms();
    let is_wrong = offset_ms.is_some_and(|offset_ms| offset_ms.unsigned_abs() > millis(BOUND_MARGIN));
    if is_wrong { 0 } else { wall_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    fn half(halves: u64) -> Instant {
        Instant(halves * 500_000_000)
    }

    #[test]
    fn bound_stays_above_the_wall_clock_and_clocks_that_started_ahead() {
        let mut bound = ClockBound::new(0);
        assert!(bound.observe_wall_clock(at(0), 10_000));
        bound.raise(at(0));
        assert!(bound.ms >= 12_500 && bound.ms < 14_000, "{bound:?}");
        assert!(!bound.observe_wall_clock(half(1), 10_500), "{bound:?}");
        assert!(bound.observe_wall_clock(at(1), 11_000));
        let before = bound;
        bound.raise(at(1));
        assert!(bound.ms > before.ms);
        assert!(!bound.observe_wall_clock(half(3), 11_500));
        assert!(bound.observe_wall_clock(half(3), 900_000), "the wall clock has leapt");
        bound.raise(half(3));
        assert!(bound.ms >= 902_500);
        // The wall clock is set back again. The bound does not go back, and new versions stay above the time that was
        // reached.
        for second in [3, 5, 7] {
            let before = bound;
            assert!(bound.observe_wall_clock(at(second), 20_000));
            bound.raise(at(second));
            assert!(bound.ms >= before.ms && bound.least_ms() > 900_500, "{bound:?}");
        }
        let mut ahead = ClockBound::new(1_000_000);
        ahead.observe_wall_clock(at(0), 10_000);
        ahead.raise(at(0));
        assert!(ahead.ms >= 1_002_000);
        let before = ahead;
        ahead.raise(at(4));
        assert!(ahead.ms > before.ms, "such clocks advance with every version");
    }

    #[test]
    fn encoding_is_stable_and_round_trips() {
        let encode = |bound_ms, rollback_state| {
            checksummed::encode(&ClockFile { format: FORMAT, bound_ms, rollback_state, ..ClockFile::default() })
        };
        let bytes = encode(1_764_000_005_500, RollbackState::default());
        assert_eq!(String::from_utf8_lossy(&bytes), "{\"format\":1,\"ceiling_ms\":1764000005500}\ncrc32:9015f5aa\n");
        let read = |bytes| decode(bytes).map(|content| (content.bound_ms, content.rollback_state));
        assert_eq!(read(&bytes), Ok((1_764_000_005_500, RollbackState::default())));
        assert!(decode(&bytes[..20]).is_err());
        let rollback_state = RollbackState {
            generation: Some(Generation::first(u64::MAX).next()),
            is_rolled_back: true,
            is_first_counter: false,
        };
        let bytes = encode(5, rollback_state);
        assert_eq!(
            String::from_utf8_lossy(&bytes),
            "{\"format\":1,\"ceiling_ms\":5,\"beat\":18446744069414584321,\"outrun\":true}\ncrc32:9983c101\n"
        );
        assert_eq!(read(&bytes), Ok((5, rollback_state)));
    }
}
