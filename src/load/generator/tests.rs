//! Tests of the validation of responses.

use super::*;
use crate::http::Method;
use crate::http::client::{ParsedResponse, ResponseParser};
use crate::load::keys::{Distribution, Keys};
use crate::load::plan::acts;
use crate::load::values::{Sizes, Values};

const KEYS: u64 = 12;

fn space(format: &str) -> KeySpace {
    KeySpace {
        keys: Keys::new(Distribution::Sequential, KEYS),
        format: format.parse().unwrap(),
        values: Values::new(Sizes::Fixed(40)),
        batch_items: 1,
        scan_rows: 3,
        scan_rows_vary: false,
    }
}

fn plan(workload: &str, format: &str, loaded: bool) -> LoadPlan {
    let work = Workload::Mix { ops: acts(workload, 50).unwrap(), space: space(format) };
    LoadPlan { verify: true, loaded, ..crate::load::worker::tests::plan_of(work) }
}

/// Validates this response to a request for key number `key`.
fn validated(plan: &LoadPlan, op: Op, key: u64, status: &str, body: &str) -> ResponseResult {
    let thread = Thread { index: 0, count: 1, connections: 1, first: None };
    let generator = RequestGenerator::for_thread(Cow::Borrowed(plan), thread);
    let bytes = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut parser = ResponseParser::new(1 << 20);
    let ParsedResponse::Answer { answer: response, .. } = parser.next(bytes.as_bytes(), Method::Get) else {
        panic!("a whole answer")
    };
    let items = 3;
    generator.validate(RequestInfo { op, key, items }, &response)
}

#[test]
fn loaded_keys_must_exist_unless_the_workload_deletes() {
    let lost = |workload: &str, loaded: bool, key: u64| {
        let result = validated(&plan(workload, "{seq:2}", loaded), Op::Get, key, "404 X", "");
        (result.failure, result.missing)
    };
    let vanished = (Some(Failure::Vanished), false);
    assert_eq!(lost("get", true, KEYS - 1), vanished);
    assert_eq!(lost("get", false, 1), (None, true));
    assert_eq!(lost("delete", true, 1), (None, true));
    assert_eq!(lost("ycsb-d", true, KEYS), (None, true), "added by the run");
    let one = LoadPlan { query: "consistency=one".to_string(), ..plan("get", "{seq:2}", true) };
    assert!(validated(&one, Op::Get, 1, "404 X", "").missing, "a copy may lag");
}

#[test]
fn a_scan_leaves_nothing_out_that_was_loaded() {
    let response = |keys: &[&str], format: &str, loaded: bool, from: u64, cut: bool| {
        let plan = plan("scan", format, loaded);
        let space = plan.work.space();
        let mut rng = fastrand::Rng::with_seed(1);
        let rows = keys.iter().map(|key| {
            let mut value = Vec::new();
            if let Some(number) = space.format.number(key) {
                space.values.put(&mut value, &mut rng, number, 7);
            }
            format!("\"{key}\":\"{}\"", String::from_utf8(value).unwrap())
        });
        let body = format!("{{{}}}", rows.collect::<Vec<_>>().join(","));
        let status = if cut { "200 X\r\nX-Kv-Next: 07" } else { "200 X" };
        let result = validated(&plan, Op::Scan, from, status, &body);
        result.failure.ok_or(result.items)
    };
    let rows = |keys: &[&str], format, loaded, from| response(keys, format, loaded, from, false);
    let good = |rows| Err(rows);
    let vanished = Ok(Failure::Vanished);
    for (keys, from, wanted) in [
        (&["05", "06", "07"][..], 5, good(3)),
        (&["05", "07", "08"], 5, vanished),
        (&["06", "07", "08"], 5, vanished),
        (&["05", "06"], 5, vanished),
        (&[], 5, vanished),
        (&["10", "11"], 10, good(2)),
        (&["10", "11", "z"], 10, good(2)),
        // The first page is full before the next key is due, the second is not.
        (&["05", "05a", "05b"], 5, good(1)),
        (&["05", "x", "y"], 5, vanished),
        // Added by the run.
        (&["11", "12", "13"], 11, good(3)),
        (&["06", "05"], 5, Ok(Failure::WrongValue)),
    ] {
        assert_eq!(rows(keys, "{seq:2}", true, from), wanted, "{keys:?}");
    }
    assert_eq!(rows(&[], "{seq:2}", false, 5), good(0), "nobody wrote them");
    assert_eq!(response(&["05", "06"], "{seq:2}", true, 5, true), good(2));
    // Here 10 comes before 2, so only the first key is certain.
    assert_eq!(rows(&["5", "6"], "{seq}", true, 5), good(2));
    assert_eq!(rows(&["6"], "{seq}", true, 5), vanished);
}

fn mget_plan(reads: u32) -> LoadPlan {
    let space = KeySpace { batch_items: 3, values: Values::json(Sizes::Fixed(200)), ..space("{seq:2}") };
    crate::load::worker::tests::plan_of(Workload::MultiGet { reads, space })
}

fn first_request(plan: &LoadPlan) -> String {
    let thread = Thread { index: 0, count: 1, connections: 1, first: None };
    let mut out = Vec::new();
    RequestGenerator::for_thread(Cow::Borrowed(plan), thread).next(0, &mut None, &mut out);
    String::from_utf8(out).unwrap()
}

#[test]
fn an_mget_names_no_key_twice_however_skewed_the_keys_are() {
    let keys = Keys::new(Distribution::HotSet { keys: 1, requests: 99 }, KEYS);
    let space = KeySpace { keys, batch_items: KEYS as usize, ..space("{seq:2}") };
    let request = first_request(&LoadPlan { work: Workload::MultiGet { reads: 100, space }, ..mget_plan(100) });
    assert!((0..KEYS).all(|key| request.contains(&format!("\"{key:02}\""))), "{request}");
}

#[test]
fn only_writes_carry_the_ttl() {
    let ttl = Some(std::time::Duration::from_secs(2));
    for (reads, ttl, query, line) in [
        (100, ttl, "consistency=all", "POST /mget?consistency=all "),
        (0, ttl, "consistency=all", "POST /put?ttl=2000ms&consistency=all "),
        (0, ttl, "", "POST /put?ttl=2000ms "),
        (0, None, "consistency=all", "POST /put?consistency=all "),
        (0, None, "", "POST /put "),
    ] {
        let request = first_request(&LoadPlan { ttl, query: query.to_owned(), ..mget_plan(reads) });
        assert!(request.starts_with(line), "{request}");
    }
}

#[test]
fn the_rows_of_an_mget_are_counted_and_verified() {
    let unchecked = mget_plan(100);
    let checked = LoadPlan { verify: true, ..mget_plan(100) };
    let loaded = LoadPlan { loaded: true, ..checked.clone() };
    let expiring = LoadPlan { ttl: Some(std::time::Duration::from_secs(1)), ..loaded.clone() };
    let failed = |failure| (Some(failure), false, 0);
    // The request was for the keys 1, 2 and 4. Each row has a key, and the key whose value it holds.
    for (plan, rows, expected) in [
        (&unchecked, &[(1, 1), (2, 2), (4, 4)][..], (None, false, 3)),
        (&unchecked, &[(4, 4)], (None, true, 1)),
        (&loaded, &[(4, 4), (1, 1), (2, 2)], (None, false, 3)),
        (&checked, &[(4, 4)], (None, true, 1)),
        (&expiring, &[], (None, true, 0)),
        (&loaded, &[(4, 4)], failed(Failure::Vanished)),
        (&checked, &[(1, 2)], failed(Failure::WrongValue)),
        (&checked, &[(1, 1), (2, 2), (5, 5)], failed(Failure::WrongValue)),
    ] {
        let members = rows.iter().map(|(key, value_of)| {
            let mut value = Vec::new();
            plan.work.space().values.put_escaped(&mut value, &mut fastrand::Rng::with_seed(1), *value_of, 7);
            format!("\"{key:02}\":\"{}\"", String::from_utf8(value).unwrap())
        });
        let body = format!("{{{}}}", members.collect::<Vec<_>>().join(","));
        let result = validated(plan, Op::Get, 1 + 2 + 4, "200 X", &body);
        assert_eq!((result.failure, result.missing, result.items), expected, "{rows:?}");
    }
    assert_eq!(validated(&unchecked, Op::Get, 7, "404 X", "").failure, Some(Failure::Status(404)));
}
