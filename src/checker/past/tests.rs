//! Small histories in which each value is the millisecond of its version.

use super::*;
use crate::base::condition::Condition;
use crate::checker::transactions::call::KeyState;

const REJECTED: CallResult = CallResult::Rejected { item: 0, version: None };

fn done(values: &[i64]) -> CallResult {
    let state = |value: &i64| KeyState { value: Some(*value), version: Some(Version::at_ms(value.unsigned_abs())) };
    CallResult::Done(values.iter().map(state).collect())
}

/// Checks a later read of the keys 0 and 1. The value 0 stands for an absent key.
fn check(writes: &[(Operation, CallResult)], at_ms: u64, values: [i64; 2]) -> Result<Excused, String> {
    let call = |(operation, result)| Call { invoke: Instant(0), complete: Instant(1), operation, result };
    let shown = |value: i64| (value > 0).then(|| Shown { value, version: Version::at_ms(value.unsigned_abs()) });
    let rows = (0..).zip(values.map(shown)).collect();
    let at = Version::at_ms(at_ms);
    let snapshot =
        Snapshot { invoke: Instant(2), complete: Instant(3), at, is_now: false, has_weak_writes: false, rows };
    PastCalls { writes: writes.iter().cloned().map(call).collect(), snapshots: vec![snapshot] }.check(true)
}

#[test]
fn each_time_has_exactly_one_right_value() {
    let writes = [
        (Operation::Single(Action::Put(10).on(0)), done(&[10])),
        (Operation::Single(Action::Delete.on(0)), done(&[20])),
        (Operation::Single(Item { expiry_ms: Some(40), ..Action::Put(30).on(0) }), done(&[30])),
    ];
    for (at_ms, right) in [(9, 0), (10, 10), (19, 10), (20, 0), (30, 30), (39, 30), (40, 0)] {
        for value in [0, 5, 10, 30] {
            assert_eq!(check(&writes, at_ms, [value, 0]).is_ok(), value == right, "{value} at {at_ms}");
        }
    }
}

#[test]
fn a_transaction_is_shown_wholly_unless_it_was_aborted() {
    let both = Operation::Transaction(vec![Action::Put(10).on(0), Action::Put(10).on(1)]);
    for (result, expected) in [
        (done(&[10, 10]), [false, false, true]),
        (CallResult::Unknown, [true, false, true]),
        (REJECTED, [true, false, false]),
    ] {
        let writes = [(both.clone(), result)];
        assert_eq!([[0, 0], [10, 0], [10, 10]].map(|values| check(&writes, 15, values).is_ok()), expected);
    }
}

#[test]
fn a_transaction_is_not_shown_without_what_it_has_read() {
    let writes = [
        (Operation::Single(Action::Put(20).on(0)), done(&[20])),
        (Operation::Transaction(vec![Action::Read.on(0), Action::Put(10).on(1)]), done(&[20, 10])),
    ];
    assert!(check(&writes, 15, [0, 10]).is_err());
}

#[test]
fn a_rejected_write_is_excused_only_if_it_is_conditional() {
    for (condition, expected) in [(Some(Condition::Absent), Some(1)), (None, None)] {
        let write = Operation::Single(Item { condition, ..Action::Put(10).on(0) });
        assert_eq!(check(&[(write, REJECTED)], 15, [10, 0]).ok().map(|excused| excused.preempted_attempts), expected);
    }
}

#[test]
fn a_plain_write_may_be_missing_only_beside_both_a_round_and_a_later_plain_write() {
    let plain = |value| (Operation::Single(Action::Put(value).on(0)), done(&[value]));
    let round = (Operation::Transaction(vec![Action::Put(20).on(0)]), done(&[20]));
    let all = [plain(10), round.clone(), plain(30)];
    assert_eq!(check(&all, 15, [0, 0]), Ok(Excused { preempted_attempts: 0, skipped_writes: 1 }));
    assert_eq!(check(&all, 15, [10, 0]), Ok(Excused::default()));
    assert!(check(&all, 35, [20, 0]).is_err());
    assert!(check(&[plain(10), round], 15, [0, 0]).is_err());
    assert!(check(&[plain(10), plain(30)], 15, [0, 0]).is_err());
}
