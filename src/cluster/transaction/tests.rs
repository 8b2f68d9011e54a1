//! Tests of the steps of transactions in the queue of one key.

use std::time::Duration;

use crate::base::condition::Condition;
use crate::base::condition::proposal::TransactionStep::{self, Abort, Apply, Commit, Release, Unlock};
use crate::base::condition::proposal::{Command, ConditionalWrite, Needed, Proposal};
use crate::base::condition::record::{Lock, Record, RecordState};
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::cas::queue::{CasQueue, CasResult};

const TIMEOUT: Duration = Duration::from_secs(2);

/// A key whose rounds all succeed.
#[derive(Default)]
struct Key {
    queue: CasQueue<&'static str, ()>,
    row: Option<OwnedEntry>,
    rounds: u64,
}

impl Key {
    /// Queues a request, runs all rounds that can run, and returns the names of the answered requests.
    fn send(&mut self, name: &'static str, command: Command) -> Vec<&'static str> {
        let proposal = Proposal { command, needed: Needed::Majority };
        self.queue.enqueue(name, proposal, Instant(u64::MAX));
        self.queue.begin(Instant(0));
        self.queue.on_chosen(self.row.as_ref(), 0);
        while self.queue.has_active() {
            self.rounds += 1;
            let proposed = self.queue.build_proposal(self.row.as_ref(), ballot(self.rounds), 0, true);
            self.queue.on_chosen(Some(self.row.insert(proposed.row)), 0);
        }
        std::iter::from_fn(|| self.queue.next_result()).map(|result| result.0).collect()
    }

    fn step(&mut self, step: TransactionStep, started_ms: u64) -> Vec<&'static str> {
        self.send("step", Command::Step(step, id(started_ms)))
    }

    fn lock(&mut self, name: &'static str, started_ms: u64) -> Vec<&'static str> {
        self.send(name, Command::Step(TransactionStep::Lock { adds_data: true }, id(started_ms)))
    }

    fn visible(&self) -> (Version, State<'_>) {
        let entry = self.row.as_ref().unwrap().as_entry().client_view(0).0;
        (entry.version, entry.state)
    }

    fn check_at(&mut self, ms: u64) -> Option<TransactionId> {
        self.queue.check_blocked(Instant(0) + Duration::from_millis(ms), TIMEOUT, |_| true)
    }
}

fn id(started_ms: u64) -> TransactionId {
    TransactionId { started_ms, record: 2, attempt: 3 }
}

fn ballot(hlc: u64) -> Version {
    Version { hlc, origin: 1 }.with_meta(true)
}

fn put_if(condition: Condition, value: &str) -> Command {
    let change = Metadata::default().wrap(Version::ZERO, State::text(value));
    Command::Write(ConditionalWrite::replace(condition, change))
}

fn committed(value: &str, first: Version) -> OwnedEntry {
    let lineage = Some(Lineage { first, base: Version::ZERO });
    Metadata { lineage, ..Metadata::default() }.wrap(Version::ZERO, State::text(value))
}

#[test]
fn an_intent_blocks_reads_and_conditions_until_it_is_applied() {
    let mut key = Key::default();
    key.send("put", put_if(Condition::Any, "old"));
    assert_eq!(key.lock("lock", 1), ["lock"]);
    assert_eq!(key.visible(), (ballot(1), State::text("old")));
    assert!(key.send("read", Command::Read).is_empty());
    assert!(key.send("false", put_if(Condition::Absent, "")).is_empty());
    assert_eq!(key.send("peek", Command::Peek), ["peek"]);
    assert_eq!(key.step(Unlock, 9), ["step"]);
    assert_eq!(key.step(Apply(committed("new", ballot(2))), 1), ["read", "false", "step"]);
    assert_eq!(key.visible(), (ballot(2), State::text("new")));
}

#[test]
fn a_plain_write_replaces_an_intent_for_good() {
    let mut key = Key::default();
    key.lock("lock", 1);
    assert_eq!(key.send("put", put_if(Condition::Skipped(ballot(0)), "plain")), ["put"]);
    assert_eq!(key.step(Apply(committed("new", ballot(1))), 1), ["step"]);
    assert_eq!(key.visible(), (ballot(2), State::text("plain")));
}

#[test]
fn a_lock_needs_no_read_unless_the_key_probably_has_an_intent() {
    for has_intent in [false, true] {
        let mut queue = Key::default().queue;
        if has_intent {
            queue.expect_intent(id(1));
        }
        let command = Command::Step(TransactionStep::Lock { adds_data: true }, id(2));
        queue.enqueue("lock", Proposal { command, needed: Needed::Majority }, Instant(u64::MAX));
        queue.begin(Instant(0));
        assert_eq!(queue.expects_write(), !has_intent);
    }
}

#[test]
fn an_expiry_waits_for_an_intent_keeps_the_version_and_spares_a_renewed_value() {
    let mut key = Key::default();
    key.send("put", put_if(Condition::Any, "old"));
    key.lock("lock", 1);
    assert!(key.send("expire", Command::Expire(ballot(1))).is_empty());
    assert_eq!(key.step(Apply(committed("new", ballot(2))), 1), ["expire", "step"]);
    assert_eq!(key.visible(), (ballot(2), State::text("new")));
    key.send("expire", Command::Expire(ballot(2)));
    assert_eq!(key.visible(), (ballot(2), State::Deleted));
}

#[test]
fn the_oldest_transaction_gets_a_key_first_and_aborts_a_younger_owner_soon() {
    let mut key = Key::default();
    key.lock("owner", 5);
    key.lock("younger", 7);
    assert_eq!([0, 20].map(|ms| key.check_at(ms)), [None, None]);
    key.lock("older", 3);
    assert_eq!([40, 60].map(|ms| key.check_at(ms)), [Some(id(5)), None]);
    assert_eq!(key.step(Unlock, 5), ["step", "older"]);
    assert_eq!([80, 560, 580].map(|ms| key.check_at(ms)), [None, None, Some(id(3))]);
    assert_eq!(key.check_at(1500), None);
    assert_eq!(key.queue.next_result(), Some(("younger", CasResult::Contended)));
}

#[test]
fn a_record_is_decided_once_and_only_under_its_own_id() {
    let locks = vec![Lock { key: b"k", new_row: None }];
    let record = |state| Record::new(id(1), state, locks.clone());
    let commit = Commit(record(RecordState::Committed).to_row());
    for (first, second, outcome) in [(&commit, &Abort, RecordState::Committed), (&Abort, &commit, RecordState::Aborted)]
    {
        let mut key = Key { row: Some(record(RecordState::Pending).to_row()), ..Key::default() };
        for (step, owner) in [(second, 9), (&Release, 9), (first, 1), (second, 1)] {
            key.step(step.clone(), owner);
        }
        assert_eq!(Record::of(id(1), key.row.as_ref()), Some(record(outcome)));
        assert_eq!(Record::of(id(9), key.row.as_ref()), None);
        key.step(Release, 1);
        key.step(commit.clone(), 1);
        assert_eq!(key.visible().1, State::Deleted);
    }
}

#[test]
fn a_record_has_fixed_bytes() {
    let new = committed("v", ballot(5));
    let locks = vec![Lock { key: b"a", new_row: None }, Lock { key: b"b", new_row: Some(new.as_entry()) }];
    let record = Record::new(id(1), RecordState::Committed, locks);
    let expected = b"\x02\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\x01a\0\x01b\
                     \x1a\x0c\x05\0\0\0\0\0\0\0\x01\0\0\x80\0\0\0\0\0\0\0\0\0\0\0\0v";
    let row = record.to_row();
    assert_eq!(row.as_entry().client_view(0).0.value(), Some(&expected[..]));
    assert_eq!(Record::of_row(row.as_entry()), Some(record));
}

#[test]
fn only_a_forwarded_read_stops_waiting_for_an_intent_before_the_timeout() {
    let mut queue = CasQueue::<bool, ()>::default();
    for is_forwarded in [false, true] {
        queue.enqueue(is_forwarded, Proposal { command: Command::Read, needed: Needed::Majority }, Instant(u64::MAX));
    }
    queue.begin(Instant(0));
    let locked = Metadata { intent: Some(id(1)), ..Metadata::default() }.wrap(ballot(1), State::text("v"));
    queue.on_chosen(Some(&locked), 0);
    for (waited, ended) in [(Duration::ZERO, None), (TIMEOUT / 8 * 7, Some(true)), (TIMEOUT, Some(false))] {
        queue.check_blocked(Instant(0) + waited, TIMEOUT, |is_forwarded| *is_forwarded);
        assert_eq!(queue.next_result(), ended.map(|waiter| (waiter, CasResult::Contended)));
    }
}
