//! Histories that the check of counters must accept or refuse.

use super::*;

const INCREMENT: CounterOp = CounterOp::Increment { max: None, expiry_ms: 50_000 };

/// Checks calls that follow each other, one in each second. Each has a version of its own, except for reads.
fn verdict(calls: &[(CounterOp, Option<i64>)]) -> String {
    let mut version = Version::ZERO;
    let calls = (1..).zip(calls).map(|(second, &(op, number))| {
        version.hlc += u64::from(op != CounterOp::Get);
        let result = match (op, number) {
            (_, None) => CounterResult::Unknown,
            (CounterOp::Get, Some(value)) => CounterResult::Saw { version, value, expiry_ms: 50_000 },
            (_, Some(count)) => CounterResult::Applied { version, count },
        };
        let invoke = Instant(second * 1_000_000_000);
        CounterCall {
            key: 0,
            invoke,
            complete: invoke + Duration::from_millis(1),
            invoke_ms: second * 1_000,
            op,
            result,
        }
    });
    let tolerance = Tolerance { clocks: Some(Duration::ZERO), forgets: false };
    let checked = check(&calls.collect::<Vec<_>>(), tolerance);
    checked.map_or_else(|violation| violation.text, |()| "ok".to_owned())
}

fn counted(numbers: &[Option<i64>]) -> String {
    verdict(&numbers.iter().map(|number| (INCREMENT, *number)).collect::<Vec<_>>())
}

#[test]
fn an_unknown_increment_explains_one_skipped_number_and_no_more() {
    assert_eq!(counted(&[Some(1), None, Some(2), Some(4)]), "ok");
    assert!(counted(&[Some(1), Some(3), None]).starts_with(REPEATED));
    assert!(counted(&[Some(1), None, Some(3), Some(5)]).starts_with(REPEATED));
    assert!(counted(&[Some(1), Some(2), Some(2)]).starts_with(LOST));
    assert!(counted(&[Some(1), Some(2), None, Some(2)]).starts_with(LOST));
}

#[test]
fn a_counter_starts_again_exactly_when_it_expires() {
    let expire = |expiry_ms| {
        let if_version = None;
        (CounterOp::Expire { if_version, expiry_ms }, Some(0))
    };
    let then = |expiry_ms, next| verdict(&[(INCREMENT, Some(1)), expire(expiry_ms), next]);
    assert_eq!(then(2_500, (INCREMENT, Some(1))), "ok");
    assert_eq!(then(3_500, (INCREMENT, Some(2))), "ok");
    assert_eq!(then(50_000, (CounterOp::Get, Some(1))), "ok");
    assert!(then(2_500, (INCREMENT, Some(2))).contains("outlived"));
    assert!(then(3_500, (INCREMENT, Some(1))).contains("before its expiry"));
    assert!(then(60_000, (CounterOp::Get, Some(1))).contains("not kept or changed"));
}
