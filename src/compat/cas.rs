//! The released types of compare-and-set. `cluster::cas::queue` describes the methods of the queue.

use crate::base::condition::Condition;
use crate::base::condition::proposal::{self, Command, ConditionalWrite, Needed};
use crate::base::record::OwnedEntry;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::cas::queue;
use crate::wire::protocol::cas::encode_needed;

/// A conditional write of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub condition: Condition,
    /// The number of replicas that must store the write. It is at least a majority.
    pub needed: u16,
    /// The entry to write, with its expiry time and idempotency hash as row metadata. Its version only indicates
    /// whether there is any metadata.
    pub change: OwnedEntry,
}

/// The result of a compare-and-set request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CasResult<F> {
    /// The write took effect with this version.
    Done(Version),
    /// The condition is false for the key's current version, which is given. Zero means that the key was never written.
    Unmet(Version),
    /// The key's current row, if any. This answers a read, which is queued with [`Condition::Never`].
    Holds(Option<OwnedEntry>),
    /// Nothing was written: either the queue was full, or other proposers kept preempting this one until the deadline.
    Contended,
    /// Nothing was written, because of this failure of the replicas.
    Failed(F),
    /// The write may have taken effect, may do so later, or may never do so.
    Unknown,
}

/// The compare-and-set requests that wait for one key. `A` identifies the waiter that gets a request's result, and `F`
/// describes a failure of the replicas.
#[derive(Debug)]
pub struct CasQueue<A, F>(queue::CasQueue<A, F>);

impl<A, F> Default for CasQueue<A, F> {
    fn default() -> CasQueue<A, F> {
        CasQueue(queue::CasQueue::default())
    }
}

impl<A: Copy, F: Clone> CasQueue<A, F> {
    pub fn has_room_for(&self, condition: Condition) -> bool {
        self.0.has_capacity_for(&command(condition, ()))
    }

    pub fn push(&mut self, waiter: A, proposal: Proposal, deadline: Instant) {
        let command = command(proposal.condition, proposal.change);
        let needed = Needed::AtLeast(proposal.needed);
        self.0.enqueue(waiter, proposal::Proposal { command, needed }, deadline)
    }

    pub fn next_verdict(&mut self) -> Option<(A, CasResult<F>)> {
        let (waiter, result) = self.0.next_result()?;
        let result = match result {
            queue::CasResult::Decided(verdict) if verdict.result.is_ok() => CasResult::Done(verdict.version),
            queue::CasResult::Decided(verdict) => CasResult::Unmet(verdict.version),
            queue::CasResult::Read(row) => CasResult::Holds(row),
            queue::CasResult::Contended => CasResult::Contended,
            queue::CasResult::Failed(why) => CasResult::Failed(why),
            queue::CasResult::Unknown => CasResult::Unknown,
        };
        Some((waiter, result))
    }

    pub fn begin(&mut self, now: Instant) -> bool {
        self.0.begin(now)
    }

    #[must_use]
    pub fn has_active(&self) -> bool {
        self.0.has_active()
    }

    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.0.is_in_doubt()
    }

    pub fn writer(&self) -> Option<A> {
        self.0.writers().next()
    }

    #[must_use]
    pub fn only_adds_data(&self) -> bool {
        self.0.only_adds_data()
    }

    pub fn on_chosen(&mut self, state: Option<&OwnedEntry>, now_ms: u64) {
        self.0.on_chosen(state, now_ms)
    }

    pub fn build_proposal(
        &mut self,
        state: Option<&OwnedEntry>,
        ballot: Version,
        now_ms: u64,
        uses_paxos: bool,
    ) -> (OwnedEntry, u16) {
        let proposed = self.0.build_proposal(state, ballot, now_ms, uses_paxos);
        (proposed.row, encode_needed(proposed.needed))
    }

    pub fn on_refused(&mut self, ballot: Version, why: F) {
        self.0.on_refused(ballot, why)
    }

    pub fn on_failed(&mut self, why: F) {
        self.0.on_failed(why)
    }
}

fn command<E>(condition: Condition, change: E) -> Command<E> {
    match condition {
        Condition::Never => Command::Read,
        _ => Command::Write(ConditionalWrite::replace(condition, change)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::State;
    use crate::base::row_meta::Metadata;

    #[test]
    fn the_released_queue_reports_the_released_results() {
        let mut queue = CasQueue::<(), ()>::default();
        for condition in [Condition::Absent, Condition::Absent, Condition::Never] {
            let change = Metadata::default().wrap(Version::ZERO, State::text("a"));
            queue.push((), Proposal { condition, needed: 2, change }, Instant(1));
        }
        assert!(queue.begin(Instant(0)));
        let ballot = Version { hlc: 5, origin: 1 }.with_meta(true);
        let (row, needed) = queue.build_proposal(None, ballot, 0, true);
        assert_eq!(needed, 2);
        queue.on_chosen(Some(&row), 0);
        for result in [CasResult::Done(ballot), CasResult::Unmet(ballot), CasResult::Holds(Some(row))] {
            assert_eq!(queue.next_verdict(), Some(((), result)));
        }
    }
}
