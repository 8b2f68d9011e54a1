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

use super::ReplicaRepair;
use super::range_repair::repair_sources;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::peer::membership::Membership;
use crate::node::shards::{FailedShard, Shards};
use crate::store::recovery::reset::{ReopenError, reset_shard};
use crate::store::{Opened, Store};
use crate::wire::protocol::Message;
use crate::wire::protocol::scan::Scan;

/// The pause between two attempts to open a shard.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The number of consecutive attempts that must find the same wrong bytes before a shard counts as lost.
const IDENTICAL_FAILURES_MIN: u32 = 3;
/// A replica that does not respond within this time counts as not intact.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The recovery of one core's closed shards, one shard at a time.
pub(crate) struct ShardRebuild {
    due: Instant,
    /// The index of the shard that was handled last.
    shard_index: usize,
    /// For each shard index, the checksum of the wrong bytes and the number of consecutive attempts that have found
    /// them.
    failures: Vec<(u32, u32)>,
    /// The number of the latest request. Responses to earlier requests are ignored.
    request_id: u64,
    state: RebuildState,
}

enum RebuildState {
    /// Waiting for the next attempt.
    Idle,
    /// A background task is trying to open the shard.
    Opening,
    /// The members, and their shards, that still have to confirm that they are intact. The first entry is being asked.
    CheckingReplicas(VecDeque<(NodeId, u16)>),
}

/// The result of an attempt to open a shard.
type OpenResult = Result<(Rc<Store>, Opened), ReopenError>;

impl ShardRebuild {
    pub(crate) fn new(now: Instant) -> ShardRebuild {
        ShardRebuild {
            due: now + RETRY_DELAY,
            shard_index: 0,
            failures: Vec::new(),
            request_id: 0,
            state: RebuildState::Idle,
        }
    }

    /// Returns when [`ReplicaRepair::poll_shard_rebuild`] is next due.
    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    fn back_off(&mut self, now: Instant) {
        self.state = RebuildState::Idle;
        self.due = now + RETRY_DELAY;
    }

    /// Returns the checksum of the wrong bytes of the shard with index `shard_index`, and the number of consecutive
    /// attempts that have found them.
    fn failures_of(&mut self, shard_index: usize) -> &mut (u32, u32) {
        if self.failures.len() <= shard_index {
            self.failures.resize(shard_index + 1, (0, 0));
        }
        &mut self.failures[shard_index]
    }
}

impl ReplicaRepair {
    /// Takes the next step for the next closed shard, if one is due.
    pub(crate) fn poll_shard_rebuild(&mut self, shards: &Shards, members: &mut Membership, now: Instant) {
        if self.shard_rebuild.due > now {
            return;
        }
        // If a request was outstanding, it has timed out.
        self.shard_rebuild.back_off(now);
        if members.replication_factor() == 1 || shards.rt.stop().is_raised() {
            return;
        }
        let last = self.shard_rebuild.shard_index;
        let next = shards.closed().find(|(shard_index, _)| *shard_index > last);
        let Some((shard_index, failed)) = next.or_else(|| shards.closed().next()) else {
            return;
        };
        self.shard_rebuild.shard_index = shard_index;
        if self.shard_rebuild.failures_of(shard_index).1 < IDENTICAL_FAILURES_MIN {
            return self.try_reopen(shards, shard_index, failed);
        }
        if let Some(remaining) = repair_sources(shards, members, shard_index) {
            self.shard_rebuild.state = RebuildState::CheckingReplicas(remaining);
            self.check_next_replica(shards, members);
        }
    }

    /// Tries to open a closed shard in a background task.
    fn try_reopen(&mut self, shards: &Shards, shard_index: usize, failed: &FailedShard) {
        let rt = shards.rt.clone();
        let shared = Rc::clone(&shards.shared);
        let options = failed.options.clone();
        let calls = Rc::clone(&self.calls);
        self.shard_rebuild.state = RebuildState::Opening;
        self.shard_rebuild.due = Instant(u64::MAX);
        shards.rt.spawn(async move {
            let result = Store::open_again(&rt, options, &shared).await;
            calls.push(Box::new(move |repair, shards, _| repair.on_open_attempt(shards, shard_index, result)));
        });
    }

    /// Asks the next replica whether all its rows are readable. Once all replicas have confirmed that, it resets the
    /// shard.
    fn check_next_replica(&mut self, shards: &Shards, members: &mut Membership) {
        let now = shards.rt.now();
        let rebuild = &mut self.shard_rebuild;
        let RebuildState::CheckingReplicas(remaining) = &rebuild.state else {
            return;
        };
        let Some((node, shard)) = remaining.front() else {
            return self.reset_shard(shards);
        };
        rebuild.due = now + CHECK_TIMEOUT;
        rebuild.request_id += 1;
        let message = Message::Scan(Scan {
            shard: *shard,
            rows_max: Scan::CHECK_ONLY,
            from: None,
            after: None,
            to: None,
            slices: Some(Box::new(members.shared_slices(*node))),
            options: None,
        });
        let request = RequestKind::IntegrityCheck.tag(rebuild.request_id);
        let sent = members.peers.send(*node, None, request, &message);
        if sent.is_err() {
            rebuild.back_off(now);
        }
    }

    /// Handles a member's response to the integrity check with the number `request_id`.
    pub(crate) fn on_integrity_response(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        request_id: u64,
        response: &PeerResponse,
    ) {
        let rebuild = &mut self.shard_rebuild;
        let RebuildState::CheckingReplicas(remaining) = &mut rebuild.state else {
            return;
        };
        if rebuild.request_id != request_id {
            return;
        }
        if !confirms_intact(response) && !bugs::is_active(Bug::WipedWithoutIntactReplica) {
            return rebuild.back_off(shards.rt.now());
        }
        remaining.pop_front();
        self.check_next_replica(shards, members);
    }

    /// Moves the corrupt shard aside, and opens an empty one in its place, in a background task.
    fn reset_shard(&mut self, shards: &Shards) {
        let shard_index = self.shard_rebuild.shard_index;
        let Some((_, failed)) = shards.closed().find(|(index, _)| *index == shard_index) else {
            return self.shard_rebuild.back_off(shards.rt.now());
        };
        let rt = shards.rt.clone();
        let shared = Rc::clone(&shards.shared);
        let options = failed.options.clone();
        let calls = Rc::clone(&self.calls);
        let logger = shards.logger.clone();
        // This is an upper bound for the versions of the lost rows, because no member follows a clock that is further
        // ahead.
        let latest_ms = shards.wall_ms + 2 * CLOCK_SKEW_MAX.as_millis() as u64;
        let lost = shards.clock.current().max(Version::at_ms(latest_ms));
        self.shard_rebuild.state = RebuildState::Opening;
        self.shard_rebuild.due = Instant(u64::MAX);
        shards.rt.spawn(async move {
            let shard = options.shard;
            match reset_shard(&rt, &options, lost).await {
                Ok(aside) => logger.warn(&format!(
                    "shard {shard}: all other replicas are intact, and fill it again; what was here is kept as {}",
                    aside.display()
                )),
                Err(error) => {
                    let line = format!("shard {shard} cannot be given an empty folder: {error}");
                    logger.warn_once_a_minute(&line, &line);
                }
            }
            let result = Store::open_again(&rt, options, &shared).await;
            calls.push(Box::new(move |repair, shards, _| repair.on_open_attempt(shards, shard_index, result)));
        });
    }

    /// Handles the result of an attempt to open a shard.
    fn on_open_attempt(&mut self, shards: &mut Shards, shard_index: usize, result: OpenResult) {
        self.shard_rebuild.back_off(shards.rt.now());
        let failures = self.shard_rebuild.failures_of(shard_index);
        match result {
            Ok((store, opened)) => {
                *failures = (0, 0);
                shards.reopen(shard_index, store, opened.max_version);
                let shard = shards.first() + shard_index as u16;
                shards.logger.warn(&format!("shard {shard} is open again"));
            }
            Err(ReopenError { sign: None, .. }) => *failures = (0, 0),
            Err(ReopenError { sign: Some(sum), .. }) if failures.0 == sum => failures.1 += 1,
            Err(ReopenError { sign: Some(sum), .. }) => *failures = (sum, 1),
        }
        let is_lost = failures.1 >= IDENTICAL_FAILURES_MIN;
        if let Some((_, failed)) = shards.closed().find(|(index, _)| *index == shard_index) {
            failed.is_lost.set(is_lost);
        }
    }
}

/// True if the response confirms that the member's replica is intact. Versions before 0.4.0 do not know this check and
/// send a row instead, which says nothing about their other rows.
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
