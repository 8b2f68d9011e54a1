//! Tests of transactions with full disks, large values, busy keys and lost members.

use super::*;

#[test]
fn a_full_disk_refuses_only_the_transactions_that_add_data() {
    for (cluster, nodes) in [(standalone(), 1), (with_majorities(1).started(), 3)] {
        cluster.world.widen_sockets();
        cluster.request(A, &transfer(0, 1));
        cluster.expect(A, "POST /tfstate/s", "state", "200");
        cluster.expect(A, "LOCK /tfstate/s", r#"{"ID":"ada"}"#, "200");
        for disk in (0..nodes).map(|node| cluster.world.disk(ip_of(node))) {
            disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>() + (1 << 20));
        }
        let mut rng = fastrand::Rng::with_seed(1);
        let value: String = std::iter::repeat_with(|| rng.alphanumeric()).take(20_000).collect();
        let mut refusals = 0;
        for key in 0..1_000 {
            let is_refused = cluster.request(A, &put(&format!("f{key}"), &value)).starts_with("507");
            refusals = if is_refused { refusals + 1 } else { 0 };
            if refusals == 20 {
                break;
            }
        }
        let response = cluster.request(A, &transfer(0, 1));
        assert!(response.starts_with("507"), "{response}");
        let deletion = txn([json!({"key": "k0", "delete": true}), json!({"key": "k1", "if": "present"})]);
        assert_eq!(balances(&cluster.request(A, &deletion)), [0, 1]);
        cluster.expect(A, "UNLOCK /tfstate/s", r#"{"ID":"ada"}"#, "200");
        cluster.expect(A, "DELETE /tfstate/s", "", "200");
        cluster.expect(A, "GET /scan?start=k", "", "200 {\"k1\":\"1\"}\n");
    }
}

#[test]
fn plain_writes_do_not_starve_a_transaction_that_tests_their_key() {
    for cluster in [standalone(), with_majorities(1).started()] {
        cluster.request(A, &put("busy", "v"));
        let writers = [(); 2].map(|()| start_client(&cluster, A, vec![put("busy", "v"); 10_000]));
        let items = [json!({"key": "idle"}), json!({"key": "busy", "if": "present"}), json!({"key": "n", "by": 1})];
        for _ in 0..5 {
            let response = cluster.request(A, &txn(items.clone()));
            assert!(response.starts_with("200"), "{response}");
        }
        assert!(writers.iter().all(|responses| responses.borrow().len() < 10_000));
        assert!(cluster.metric(A, "transaction_retries") <= 10);
    }
}

#[test]
fn a_transaction_within_a_group_is_finished_by_the_replicas_of_that_group() {
    let cluster = grouped("::", 1).started();
    cluster.world.kill(ip_of(A));
    let is_elsewhere = |group: &String| cluster.request(B, &get(&format!("/kv/{group}"))).starts_with("404");
    let group = (0..9).map(|number| format!("u{number}::")).find(is_elsewhere).unwrap();
    let cluster = cluster.started();
    interrupt_apply(&cluster, &group, "none");
    cluster.expect(B, &format!("GET /kv/{group}95"), "", "200 new");
}

#[test]
fn a_request_that_needs_an_unreachable_record_names_its_members() {
    let cluster = grouped("", 1).started();
    interrupt_apply(&cluster, "k", "none");
    for node in [B, C] {
        for request in ["GET /kv/KEY", "PUT /kv/KEY?if=any"] {
            let send = |key| cluster.send_line(node, &request.replace("KEY", &format!("k{key}")), "").0;
            let responses: Vec<String> = (90..96).map(send).collect();
            assert!(responses.iter().all(|response| !response.contains("concurrent")), "{responses:?}");
            assert!(responses.iter().any(|response| response.contains("record is on a:1")), "{responses:?}");
        }
    }
}

#[test]
#[ignore = "long run"]
fn large_values_are_deleted_unless_rewriting_them_takes_too_long() {
    let cluster = standalone();
    cluster.world.widen_sockets();
    let value = "v".repeat(8 << 20);
    for key in 0..8 {
        cluster.expect(A, &format!("PUT /kv/k{key}"), &value, "200");
    }
    let deletion = txn((0..8).map(|key| json!({"key": format!("k{key}"), "delete": true})));
    cluster.world.disk(ip_of(A)).slow_down(Duration::from_millis(400));
    let response = cluster.request(A, &deletion);
    assert!(response.starts_with("400") && response.contains("64 MiB"), "{response:.200}");
    cluster.world.disk(ip_of(A)).slow_down(Duration::ZERO);
    cluster.world.run_for(SETTLE_TIME);
    cluster.expect(A, "GET /scan?count", "", "200 {\"count\":8}\n");
    assert_eq!(balances(&cluster.request(A, &deletion)), [0; 8]);
}
