//! Tests of the versions that transactions give their keys.

use super::*;

#[track_caller]
pub(super) fn versions(response: &str) -> Vec<String> {
    let body: Value = serde_json::from_str(response.strip_prefix("200 ").expect(response)).unwrap();
    let items = body["items"].as_array().unwrap().iter();
    items.map(|item| item["version"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn all_writes_have_one_version_above_those_that_were_read() {
    let cluster = with_majorities(1).started();
    cluster.world.set_skew_ms(ip_of(A), -150);
    cluster.world.set_skew_ms(ip_of(B), 150);
    for node in [A, B, C] {
        let read = cluster.expect(B, "PUT /kv/read", "1", "200");
        let writes = (0..ACCOUNTS).map(|key| json!({"key": format!("k{key}"), "by": 1}));
        let mut written = versions(&cluster.request(node, &txn(writes.chain([json!({"key": "read"})]))));
        written.pop();
        assert!(written.iter().all(|version| *version == written[0] && *version > read), "{written:?}");
        assert_eq!(versions(&cluster.request(A, &snapshot())), written);
    }
}

#[test]
fn a_version_from_the_future_does_not_spread_to_other_keys() {
    let cluster = with_majorities(1).started();
    cluster.kill_until_clock_forgotten(C);
    cluster.world.set_skew_ms(ip_of(B), 3_600_000);
    let future = cluster.expect(B, "PUT /kv/k0", "1", "200");
    cluster.world.kill(ip_of(B));
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    let written = versions(&cluster.request(A, &transfer(0, 1)));
    assert!(written[0] > future && written[1] < future, "{future} {written:?}");
    assert_eq!(versions(&cluster.request(A, &snapshot()))[..2], written);
}

#[test]
#[ignore = "long run"]
fn the_version_in_the_answer_can_be_read_after_a_plain_write_has_replaced_the_intent() {
    let cluster = grouped("", 1).started();
    // The commit version comes from the clock of A, which is ahead of the plain writes.
    cluster.world.set_skew_ms(ip_of(A), 400);
    cluster.world.disk(ip_of(A)).slow_down(Duration::from_millis(20));
    let mut replaced = 0;
    for delay_ms in (0..240).step_by(20) {
        let writes = (0..ACCOUNTS).map(|key| json!({"key": format!("k{key}"), "value": "1"}));
        let responses = start_client(&cluster, A, vec![txn(writes)]);
        cluster.world.run_for(Duration::from_millis(delay_ms));
        for key in 0..ACCOUNTS / 2 {
            start_client(&cluster, B, vec![put(&format!("k{key}"), "2")]);
        }
        cluster.world.run_for(Duration::from_secs(2));
        let written = versions(&responses.borrow()[0]);
        for (key, version) in written.iter().enumerate() {
            cluster.expect(B, &format!("GET /kv/k{key} | X-KV-After: {version}"), "", "200");
            replaced += usize::from(*version < written[ACCOUNTS - 1]);
        }
    }
    assert!(replaced > 0);
}
