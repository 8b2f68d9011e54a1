//! Tests of the checker, with written and with generated histories.

use super::call::Action::{Delete, Increment, Put, Read};
use super::workload::Workload;
use super::*;
use crate::base::condition::Condition;
use crate::base::test_size::sized;
use crate::base::time::Instant;
use crate::checker::encoding::Keys;
use crate::checker::response::Reply;

/// Checks a history with exact versions, on clocks that are up to 10 ms off.
fn check(calls: &[Call]) -> Result<(), String> {
    match super::check(calls, Clocks { origin_ms: 0, skew_ms: 10 })? {
        Versions::Exact => Ok(()),
        Versions::OrLockBallot => Err("a lock's ballot".to_owned()),
    }
}

/// Returns a call of a transaction or, with one item, of a request for a single key. The times are in microseconds.
fn call(span: (u64, u64), items: &[Item], result: CallResult) -> Call {
    let operation = match items {
        [item] => Operation::Single(*item),
        _ => Operation::Transaction(items.to_vec()),
    };
    Call { invoke: Instant(span.0 * 1_000), complete: Instant(span.1 * 1_000), operation, result }
}

/// Returns a result with these values and versions, where 0 stands for none.
fn done(states: &[(i64, u64)]) -> CallResult {
    let state = |&(value, version): &(i64, u64)| KeyState {
        value: (value != 0).then_some(value),
        version: (version != 0).then(|| Version::at_ms(version)),
    };
    CallResult::Done(states.iter().map(state).collect())
}

fn get(at: u64, key: u16, state: (i64, u64)) -> Call {
    call((at, at + 1), &[Read.on(key)], done(&[state]))
}

fn add(key: u16) -> Item {
    Increment { by: 1, min: None }.on(key)
}

fn only_if(condition: Condition, item: Item) -> Item {
    Item { condition: Some(condition), ..item }
}

/// Returns a call that increments the keys 0 and 1 for the first time, between 0 and 10 microseconds.
fn add_both() -> Call {
    call((0, 10), &[add(0), add(1)], done(&[(1, 1), (1, 1)]))
}

#[test]
fn half_of_a_transaction_is_never_visible() {
    assert_eq!(check(&[add_both(), get(2, 1, (0, 0)), get(4, 0, (1, 1))]), Ok(()));
    let text = check(&[add_both(), get(2, 0, (1, 1)), get(4, 1, (0, 0))]).unwrap_err();
    assert!(text.ends_with("[4..5 us read 1: absent] contradicts key 1"), "{text}");
    let snapshot = call((0, 10), &[Read.on(0), Read.on(1)], done(&[(1, 1), (0, 0)]));
    assert!(check(&[add_both(), snapshot]).is_err());
    assert!(check(&[add_both(), get(11, 0, (0, 0))]).is_err());
}

#[test]
fn write_skew_is_a_violation() {
    let write = |key, seen| call((0, 10), &[Put(7).on(key), Read.on(1 - key)], done(&[(7, 1), seen]));
    assert_eq!(check(&[write(0, (0, 0)), write(1, (7, 1))]), Ok(()));
    assert!(check(&[write(0, (0, 0)), write(1, (0, 0))]).is_err());
}

#[test]
fn a_plain_write_that_replaces_an_intent_follows_the_whole_transaction() {
    let with = |read| check(&[add_both(), call((2, 3), &[Put(7).on(0)], done(&[(7, 9)])), read]);
    assert_eq!(with(get(4, 1, (1, 1))), Ok(()));
    assert!(with(get(4, 1, (0, 0))).is_err());
    assert!(with(get(11, 0, (1, 1))).is_err());
}

#[test]
fn an_unknown_outcome_takes_effect_wholly_and_at_most_once() {
    let with = |first, second| {
        let unknown = Call { result: CallResult::Unknown, ..add_both() };
        check(&[unknown, get(20, 0, first), get(30, 1, second)]).is_ok()
    };
    assert!(with((0, 0), (0, 0)) && with((0, 0), (1, 1)) && with((1, 1), (1, 1)));
    assert!(!with((1, 1), (0, 0)) && !with((2, 2), (2, 2)));
}

#[test]
fn a_rejection_needs_a_false_condition_and_changes_nothing() {
    let items = [only_if(Condition::Present, add(0)), only_if(Condition::Absent, add(1))];
    let with = |item, state| {
        let rejected = call((20, 21), &items, CallResult::Rejected { item, version: None });
        check(&[add_both(), rejected, get(30, 0, state)]).is_ok()
    };
    assert!(with(1, (1, 1)));
    assert!(!with(0, (1, 1)) && !with(1, (2, 2)) && !with(1, (1, 2)));
}

#[test]
fn a_success_needs_true_conditions_and_a_higher_version() {
    let with = |item, state| check(&[add_both(), call((20, 21), &[item], done(&[state]))]).is_ok();
    let delete_if = |version| only_if(Condition::Is(Version::at_ms(version)), Delete.on(0));
    assert!(with(delete_if(1), (0, 3)) && !with(delete_if(2), (0, 3)));
    let withdraw = |min| Increment { by: -2, min }.on(0);
    assert!(with(withdraw(Some(-1)), (-1, 2)) && !with(withdraw(Some(0)), (-1, 2)));
    assert!(!with(add(0), (2, 1)));
}

#[test]
fn only_a_plain_write_that_nobody_reads_may_be_out_of_version_order() {
    let mut calls = vec![
        call((0, 10), &[Put(7).on(0)], done(&[(7, 1)])),
        call((0, 10), &[add(0)], done(&[(1, 2)])),
        call((0, 10), &[Put(8).on(0)], done(&[(8, 3)])),
    ];
    assert_eq!(check(&calls), Ok(()));
    calls.push(get(5, 0, (7, 1)));
    assert!(check(&calls).is_err());
}

#[test]
fn a_value_expires_within_the_skew_of_the_clocks_and_only_once_for_transactions() {
    let lease = call((0, 1), &[Item { expiry_ms: Some(100), ..Put(7).on(0) }], done(&[(7, 1)]));
    let read = |at_ms: u64, value| get(at_ms * 1_000, 0, (value, 1));
    let snapshot = |at_ms, value| Call { operation: Operation::snapshot(0..1), ..read(at_ms, value) };
    let passes = |first, second| check(&[lease.clone(), first, second]).is_ok();
    assert!(passes(snapshot(105, 7), snapshot(106, 0)) && passes(read(95, 0), snapshot(105, 7)));
    assert!(!passes(snapshot(95, 0), snapshot(96, 7)) && !passes(snapshot(95, 0), read(96, 7)));
    assert!(!passes(read(85, 0), read(120, 0)) && !passes(read(85, 7), snapshot(115, 7)));
}

#[test]
fn only_a_write_that_is_overwritten_before_its_answer_may_have_a_lower_version_there() {
    let with_put_at = |at| check(&[add_both(), get(2, 0, (1, 2)), call((at, 20), &[Put(7).on(0)], done(&[(7, 3)]))]);
    assert_eq!(with_put_at(5).unwrap_err(), "a lock's ballot");
    assert!(with_put_at(11).unwrap_err().starts_with("no serial order"));
}

/// Executes the workload serially, and reports overlapping times and some unknown outcomes.
fn serial_history(seed: u64) -> Vec<Call> {
    let mut workload = Workload::new(0, seed);
    let mut calls = Vec::new();
    let mut states = [KeyState::default(); 3];
    while !is_full(&calls) {
        let now = calls.len() as u64 + 10;
        let operation = workload.next(0..3, now);
        let items = operation.items();
        let rng = &mut workload.rng;
        let mut after = states;
        let failed = items.iter().position(|item| item.holds_in(states[usize::from(item.key)]) != Some(true));
        for item in items.iter().filter(|item| item.is_write() && failed.is_none()) {
            let state = &mut after[usize::from(item.key)];
            state.value = item.action.value_after(state.value);
            state.version = Some(Version::at_ms(now));
        }
        let result = match failed {
            _ if rng.u8(..12) == 0 => CallResult::Unknown,
            Some(item) => CallResult::Rejected { item, version: None },
            None => CallResult::Done(items.iter().map(|item| after[usize::from(item.key)]).collect()),
        };
        if result != CallResult::Unknown || rng.bool() {
            states = after;
        }
        let call = call((now - rng.u64(..6), now + rng.u64(..6)), items, result);
        workload.observe(&call);
        calls.insert(workload.rng.usize(..=calls.len()), call);
    }
    calls
}

#[test]
fn serial_histories_pass_until_a_value_is_invented() {
    for seed in 0..sized(10, 300) {
        let mut calls = serial_history(seed);
        assert_eq!(check(&calls), Ok(()), "seed {seed}");
        calls.push(get(1_000, 0, (i64::MAX, 1_000)));
        assert!(check(&calls).is_err(), "seed {seed}");
    }
}

#[test]
fn responses_to_a_transaction_are_results_or_invalid() {
    let operation = Operation::Transaction(vec![add(0)]);
    let result = |status, body: &str| {
        let body = body.replace('V', &Version::at_ms(1).to_string()).into_bytes();
        operation.result(&Keys::Odd, &Reply::Answer { status, version: None, body })
    };
    let body = r#"{"items":[{"key":"k0","version":"V","value":"4"}]}"#;
    assert_eq!(result(200, body), Ok(Some(done(&[(4, 1)]))));
    for part in ["k0", "V", "4", "items"] {
        assert!(result(200, &body.replace(part, "x")).is_err(), "{part}");
    }
    assert!(result(412, r#"{"failed_items":[0]}"#).is_ok());
    assert!(result(412, r#"{"failed_items":[1]}"#).is_err());
    assert_eq!(result(503, r#"{"outcome":"not_applied"}"#), Ok(None));
    assert_eq!(result(503, r#"{"outcome":"unknown"}"#), Ok(Some(CallResult::Unknown)));
}
