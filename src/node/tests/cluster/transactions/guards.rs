//! Tests of `if_value`, with which a lock guards a transaction.

use super::*;

fn guarded(holder: Value) -> String {
    json!({"items": [{"key": "lock", "if_value": holder}, {"key": "k", "by": 1}]}).to_string()
}

#[test]
#[ignore = "long run"]
fn a_guard_holds_across_renewals_and_for_no_other_holder() {
    on_every_kind_of_node(|cluster, node| {
        let write = |holder: &str| cluster.send_line(node, "POST /txn", &guarded(holder.into())).0[..3].to_owned();
        assert_eq!(write(""), "412", "a missing value is not an empty one");
        cluster.expect(node, "PUT /kv/lock?if=absent&ttl=5s", "first", "200");
        assert_eq!([write("first"), write("firs"), write("second")], ["200", "412", "412"]);
        cluster.expect(node, "POST /expire?key=lock&ttl=5s", "", "200");
        assert_eq!(write("first"), "200");

        cluster.world.run_for(Duration::from_secs(6));
        assert_eq!(write("first"), "412");
        cluster.expect(node, "PUT /kv/lock?if=absent&ttl=5s", "second", "200");
        assert_eq!([write("first"), write("second")], ["412", "200"]);
        cluster.expect(node, "GET /kv/k", "", "200 3");
    });
}

#[test]
fn a_write_can_require_the_value_that_it_replaces() {
    on_every_kind_of_node(|cluster, node| {
        let release = |holder| json!({"items": [{"key": "lock", "if_value": holder, "delete": true}]}).to_string();
        cluster.expect(node, "PUT /kv/lock", "mine", "200");
        cluster.expect(node, "POST /txn", &release("other"), "412");
        cluster.expect(node, "POST /txn", &release("mine"), "200");
        cluster.expect(node, "GET /kv/lock", "", "404");
    });
}

#[test]
fn a_group_tests_the_guard_of_each_member() {
    let cluster = with_majorities(0).started();
    cluster.expect(A, "PUT /kv/lock", "holder", "200");
    let start = |holder: &str| start_client(&cluster, A, vec![post("/txn", &guarded(holder.into())); 5]);
    let clients = ["holder", "former"].repeat(4).into_iter().map(|holder| (holder, start(holder)));
    let clients: Vec<_> = clients.collect();
    cluster.world.run_for(Duration::from_secs(10));
    for (holder, responses) in clients {
        let expected = if holder == "holder" { "200" } else { "412" };
        assert_eq!(Vec::from_iter(responses.borrow().iter().map(|response| &response[..3])), [expected; 5]);
    }
    assert!(cluster.metric(A, "merged_transactions") > 0);
    cluster.expect(A, "GET /kv/k", "", "200 20");
}

#[test]
fn a_guard_is_part_of_the_content_of_a_repeated_request() {
    let cluster = standalone();
    cluster.expect(A, "PUT /kv/lock", "first", "200");
    cluster.expect(A, "POST /txn | Idempotency-Key: a", &guarded("first".into()), "200");
    cluster.expect(A, "POST /txn | Idempotency-Key: a", &guarded("second".into()), "422");
}

#[test]
fn a_guard_that_is_no_text_is_refused() {
    let cluster = standalone();
    for holder in [Value::Null, json!(1), json!(["a"])] {
        cluster.expect(A, "POST /txn", &guarded(holder), "400 items[0]: if_value must be a string");
    }
    cluster.expect(A, "GET /kv/k", "", "404");
}
