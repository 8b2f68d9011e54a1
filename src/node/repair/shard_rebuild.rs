//! Recovers the shards of this core that could not be opened because a file is corrupt.
//!
//! 1. The core tries to open a closed shard again at intervals. If that succeeds, the shard is back.
//! 2. If the wrong bytes differ from the last attempt, the fault may lie in a cable or the memory, and the attempts go
//!    on.
//! 3. If the same wrong bytes are found `IDENTICAL_FAILURES_MIN` times in a row, the core asks every other replica
//!    whether it is intact.
//! 4. If all are intact, the shard is replaced with an empty one, which range repair then fills.
//!
//! A fault that hits all replicas must not wipe them all. A member that has a gap or a closed shard itself therefore
//! does not report itself as intact. In that case nothing is discarded, and an operator has to decide which data to
//! keep. A gap on the other member does not cause a deadlock, though: once the rows here count as lost, that member can
//! close its gap without waiting for them. Until a shard is back, it neither answers reads nor stores writes. The other
//! replicas do that, and keep hints for it.
//!
//! `repair::range_repair` fetches the rows, and `store::recovery::reset` replaces the directories.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::sources::Sources;
use super::{RepairParts, RepairTask};
use crate::base::bugs::{self, Bug};
use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::time::millis;
use crate::base::version::Version;
use crate::node::peer::link::state::PeerResponse;
use crate::store::Store;
use crate::store::options::Options;
use crate::store::recovery::reset::{ReopenError, reset_shard};
use crate::store::shared::Shared;
use crate::wire::protocol::Message;
use crate::wire::protocol::scan::{Scan, ScanOptions};

/// The pause between two attempts to open a shard.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The number of consecutive attempts that must find the same wrong bytes before a shard counts as lost.
const IDENTICAL_FAILURES_MIN: u32 = 3;

/// A shard that could not be opened.
struct ClosedShard {
    /// The index of the shard on this core.
    index: usize,
    options: Options,
    shared: Rc<Shared>,
    /// The checksum of the wrong bytes that were last found.
    checksum: Option<u32>,
    /// The number of consecutive attempts that have found those bytes.
    failures: u32,
}

/// Recovers this core's closed shards in turn. It ends with the last, because shards are closed only at the start.
pub(super) async fn run(task: RepairTask) {
    let mut closed = task.calls.call(closed_shards).await;
    while let Some(mut shard) = closed.pop_front() {
        task.rt.sleep(RETRY_DELAY).await;
        if task.rt.stop().is_raised() {
            return;
        }
        if !shard.recover(&task).await {
            closed.push_back(shard);
        }
    }
}

fn closed_shards(core: &mut RepairParts<'_>) -> VecDeque<ClosedShard> {
    let closed = core.shards.closed().map(|(index, failed)| ClosedShard {
        index,
        options: failed.options.clone(),
        shared: Rc::clone(&core.shards.shared),
        checksum: None,
        failures: 0,
    });
    closed.collect()
}

impl ClosedShard {
    fn is_lost(&self) -> bool {
        self.failures >= IDENTICAL_FAILURES_MIN
    }

    /// Makes one attempt. Returns true if the shard is open again.
    async fn recover(&mut self, task: &RepairTask) -> bool {
        if task.calls.call(|core| core.cluster.members.replication_factor()).await == 1 {
            return false;
        }
        if self.is_lost() {
            if !self.are_other_replicas_intact(task).await {
                return false;
            }
            self.reset(task).await;
        }
        let index = self.index;
        match Store::open_again(&task.rt, self.options.clone(), &self.shared).await {
            Ok((store, opened)) => {
                task.calls.call(move |core| core.shards.reopen(index, store, opened.max_version)).await;
                task.logger.warn(&format!("shard {} is open again", self.options.shard));
                return true;
            }
            Err(ReopenError { sign: None, .. }) => self.failures = 0,
            Err(ReopenError { sign, .. }) if sign == self.checksum => self.failures += 1,
            Err(ReopenError { sign, .. }) => {
                self.checksum = sign;
                self.failures = 1;
            }
        }
        let is_lost = self.is_lost();
        task.calls.push(move |core| {
            if let Some((_, failed)) = core.shards.closed().find(|(other, _)| *other == index) {
                failed.is_lost.set(is_lost);
            }
        });
        false
    }

    /// Asks each other replica whether all its rows are readable. One that does not respond counts as not intact.
    async fn are_other_replicas_intact(&self, task: &RepairTask) -> bool {
        let index = self.index;
        let Some(sources) = task.calls.call(move |core| Sources::of(core, index)).await else {
            return false;
        };
        for source in sources.list {
            let response = task.ask(move |cluster| {
                let scan = Scan {
                    shard: source.shard,
                    rows_max: Scan::CHECK_ONLY,
                    from: None,
                    after: None,
                    to: None,
                    slices: Some(Box::new(cluster.members.shared_slices(source.node))),
                    options: ScanOptions::default(),
                };
                cluster.peers.ask(source.node, None, &Message::Scan(scan))
            });
            if !confirms_intact(&response.await) && !bugs::is_active(Bug::WipedWithoutIntactReplica) {
                return false;
            }
        }
        true
    }

    /// Moves the corrupt shard aside, and puts an empty one in its place.
    async fn reset(&self, task: &RepairTask) {
        // This is an upper bound for the versions of the lost rows, because no member follows a clock that is further
        // ahead.
        let newest_lost = task.calls.call(|RepairParts { shards, .. }| {
            shards.clock.current().max(Version::at_ms(shards.wall_ms + 2 * millis(CLOCK_SKEW_MAX)))
        });
        let shard = self.options.shard;
        match reset_shard(&task.rt, &self.options, newest_lost.await).await {
            Ok(aside) => task.logger.warn(&format!(
                "shard {shard}: all other replicas are intact, and fill it again; what was here is kept as {}",
                aside.display()
            )),
            Err(error) => {
                let line = format!("shard {shard} cannot be given an empty folder: {error}");
                task.logger.warn_once_a_minute(&line, &line);
            }
        }
    }
}

/// True if the response confirms that the member's replica is intact.
fn confirms_intact(response: &PeerResponse) -> bool {
    matches!(response, PeerResponse::Page(page) if page.rows.is_empty() && page.resume.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::{Entry, Row, State};
    use crate::base::scan::Page;
    use crate::wire::protocol::RefusalReason;

    #[test]
    fn only_an_empty_final_page_confirms_an_intact_replica() {
        let entry = Entry { version: Version::ZERO, state: State::Deleted };
        let page = |rows: &[Row<'_>], resume: Option<&[u8]>| {
            PeerResponse::Page(Page {
                rows: rows.iter().copied().collect(),
                resume: resume.map(Box::from),
                omits_dead_rows: false,
            })
        };
        let row = Row { key: b"a", entry };
        assert!(confirms_intact(&page(&[], None)));
        assert!(!confirms_intact(&page(&[row], Some(b"a"))));
        assert!(!confirms_intact(&page(&[row], None)));
        assert!(!confirms_intact(&page(&[], Some(b"a"))));
        assert!(!confirms_intact(&PeerResponse::Refused(RefusalReason::Unreadable)));
    }
}
