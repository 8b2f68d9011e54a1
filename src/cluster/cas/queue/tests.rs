//! Tests of increments that share a round, when the round succeeds and when it is preempted.

use std::num::NonZeroU64;

use super::*;
use crate::base::condition::proposal::{ConditionalWrite, Effect, Increment, Output, Rejection};
use crate::base::record::State;

type Queue = CasQueue<usize, ()>;

fn version(hlc: u64) -> Version {
    Version { hlc, origin: 1 }.with_meta(true)
}

/// Returns a row that a round has first written with the timestamp `first`.
fn row(value: &str, first: u64) -> OwnedEntry {
    let first = version(first);
    let base = Version::ZERO;
    let meta = Metadata { lineage: Some(Lineage { first, base }), ..Metadata::default() };
    meta.wrap(first, State::text(value))
}

fn increment(max: i64, ttl_ms: Option<NonZeroU64>) -> ConditionalWrite {
    let effect = Effect::Increment(Increment { by: 1, min: 0, max, ttl_ms });
    let change = Metadata::default().wrap(Version::ZERO, State::text(""));
    ConditionalWrite { effect, ..ConditionalWrite::replace(Condition::Any, change) }
}

/// Queues one increment by 1 for each upper bound, and begins a step.
fn add(queue: &mut Queue, bounds: &[i64]) {
    begin(queue, bounds.iter().map(|&max| increment(max, None)));
}

fn begin(queue: &mut Queue, writes: impl IntoIterator<Item = ConditionalWrite>) {
    for (waiter, write) in writes.into_iter().enumerate() {
        queue.enqueue(waiter, Proposal { command: Command::Write(write), needed: Needed::AtLeast(2) }, Instant(1));
    }
    assert!(queue.begin(Instant(0)));
}

fn propose(queue: &mut Queue, state: &OwnedEntry, ballot: u64) -> OwnedEntry {
    queue.build_proposal(Some(state), version(ballot), 0, true).row
}

/// Reports the row as chosen, and returns its value and the decisions.
fn choose(queue: &mut Queue, row: &OwnedEntry) -> (String, Vec<CasResult<()>>) {
    queue.on_chosen(Some(row), 0);
    let value = row.as_entry().client_view(0).0.value().unwrap();
    let decisions = std::iter::from_fn(|| queue.next_result()).map(|(_, result)| result);
    (String::from_utf8(value.to_vec()).unwrap(), decisions.collect())
}

fn counted(hlc: u64, count: i64) -> CasResult<()> {
    CasResult::Decided(Verdict::new(version(hlc), Ok(Output::Integer(count))))
}

fn out_of_bounds(hlc: u64) -> CasResult<()> {
    CasResult::Decided(Verdict::rejected(Rejection::OutOfBounds, version(hlc)))
}

#[test]
fn increments_share_a_row_and_get_their_own_numbers_and_versions() {
    let mut queue = Queue::default();
    add(&mut queue, &[9, 6, 9]);
    let proposed = propose(&mut queue, &row("5", 10), 20);
    let beyond = out_of_bounds(20);
    let decisions = vec![counted(19, 6), beyond, counted(20, 7)];
    assert_eq!(choose(&mut queue, &proposed), ("7".to_owned(), decisions));
}

#[test]
fn no_increment_gets_a_version_below_the_row_that_it_follows() {
    let mut queue = Queue::default();
    add(&mut queue, &[9, 9, 9]);
    let proposed = propose(&mut queue, &row("5", 18), 20);
    let decisions = vec![counted(19, 6), counted(20, 7)];
    assert_eq!(choose(&mut queue, &proposed), ("7".to_owned(), decisions));
    assert!(queue.has_active());
}

#[test]
fn a_preempted_round_that_finds_its_own_row_does_not_count_again() {
    let mut queue = Queue::default();
    add(&mut queue, &[9, 9]);
    let preempted = propose(&mut queue, &row("5", 10), 20);
    add(&mut queue, &[9]);
    let again = propose(&mut queue, &preempted, 30);
    let decisions = vec![counted(19, 6), counted(20, 7)];
    assert_eq!(choose(&mut queue, &again), ("7".to_owned(), decisions));
    assert!(queue.has_active(), "the third increment gets the next round");
}

#[test]
fn the_attempt_that_takes_effect_determines_the_answers() {
    let beyond = out_of_bounds(30);
    for (finds_first, value, decisions) in
        [(true, "7", vec![counted(19, 6), counted(20, 7)]), (false, "7", vec![counted(30, 7), beyond])]
    {
        let mut queue = Queue::default();
        add(&mut queue, &[7, 7]);
        let first = propose(&mut queue, &row("5", 10), 20);
        let second = propose(&mut queue, &row("6", 15), 30);
        let third = propose(&mut queue, if finds_first { &first } else { &second }, 40);
        assert_eq!(choose(&mut queue, &third), (value.to_owned(), decisions));
    }
}

#[test]
fn increments_that_a_later_write_hides_are_unknown_and_not_repeated() {
    let mut queue = Queue::default();
    add(&mut queue, &[99, 99]);
    propose(&mut queue, &row("5", 10), 20);
    let again = propose(&mut queue, &row("8", 25), 30);
    let decisions = vec![CasResult::Unknown; 2];
    assert_eq!(choose(&mut queue, &again), ("8".to_owned(), decisions));
}

#[test]
fn waiting_increments_have_their_own_limit() {
    let mut queue = Queue::default();
    add(&mut queue, &[9; INCREMENTS_PER_KEY_MAX - 1]);
    let increment = queue.active[0].proposal.command.clone();
    assert!(queue.has_capacity_for(&increment));
    add(&mut queue, &[9]);
    assert!(!queue.has_capacity_for(&increment));
    assert!(queue.has_capacity_for(&Proposal::replace(Condition::Any, 2, ()).command));
}

#[test]
fn increments_that_have_waited_longer_than_their_ttl_keep_the_limit() {
    let mut queue = Queue::default();
    // The increments have arrived at time 0 with a ttl of 100 ms, and the round begins at 500 ms.
    let meta = Metadata { expiry_ms: Some(100), ..Metadata::default() };
    let change = meta.wrap(Version::ZERO, State::text(""));
    begin(&mut queue, vec![ConditionalWrite { change, ..increment(2, NonZeroU64::new(100)) }; 3]);
    let proposed = queue.build_proposal(None, version(20), 500, true).row;
    assert_eq!(proposed.as_entry().client_view(500).1, Some(600));
    let beyond = out_of_bounds(20);
    let decisions = vec![counted(19, 1), counted(20, 2), beyond];
    assert_eq!(choose(&mut queue, &proposed), ("2".to_owned(), decisions));
}

#[test]
fn an_increment_that_waits_for_all_replicas_gets_a_round_of_its_own() {
    let mut queue = Queue::default();
    add(&mut queue, &[9, 9, 9]);
    queue.active[1].proposal.needed = Needed::AtLeast(3);
    let ProposedRow { row: proposed, needed } = queue.build_proposal(Some(&row("5", 10)), version(20), 0, true);
    assert_eq!(needed, Needed::AtLeast(2));
    let decisions = vec![counted(19, 6), counted(20, 7)];
    assert_eq!(choose(&mut queue, &proposed), ("7".to_owned(), decisions));
    assert!(queue.has_active());
}

#[test]
fn an_increment_that_needs_a_value_does_not_create_the_counter_of_a_shared_row() {
    let mut queue = Queue::default();
    let meta = Metadata { expiry_ms: Some(100), ..Metadata::default() };
    let writes = [
        ConditionalWrite { if_present: true, ..increment(9, None) },
        ConditionalWrite { change: meta.wrap(Version::ZERO, State::text("")), ..increment(9, None) },
        ConditionalWrite { if_present: true, wants_expiry: true, ..increment(9, None) },
    ];
    begin(&mut queue, writes);
    let proposed = queue.build_proposal(None, version(20), 0, true).row;
    let with_expiry = Verdict { expiry_ms: Some(100), ..Verdict::new(version(20), Ok(Output::Integer(2))) };
    let decisions = vec![counted(19, 1), CasResult::Decided(with_expiry)];
    assert_eq!(choose(&mut queue, &proposed), ("2".to_owned(), decisions));
    assert!(queue.has_active(), "the first one gets the next round");
}
