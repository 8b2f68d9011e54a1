//! Tests of scans that meet intents.

use super::*;

#[test]
#[ignore = "long run"]
fn a_majority_scan_shows_all_of_a_transaction_whose_apply_was_interrupted() {
    for (query, counted, count) in [
        ("", "\"new\"", 96),
        ("reverse&limit=5", "\"k9", 5),
        ("sizes&format=ndjson", "\"bytes\":3", 96),
        ("delimiter=9", "\"k9\"", 1),
        ("r=1", "\"k9", 0),
    ] {
        let cluster = with_majorities(1).started();
        interrupt_apply(&cluster, "k", "none");
        let response = cluster.request(B, &get(&format!("/scan?prefix=k&{query}")));
        assert!(response.starts_with("200"), "{response}");
        assert_eq!(response.matches(counted).count(), count, "{query}: {response}");
    }
}

#[test]
#[ignore = "long run"]
fn no_key_of_a_committed_transaction_appears_after_the_deletion_of_its_prefix() {
    for on_disk in [false, true] {
        let cluster = TestCluster { on_disk, ..with_majorities(1) }.started();
        interrupt_apply(&cluster, "k", "none");
        cluster.expect(B, "POST /delete?prefix=k", "", "200 {\"deleted\":96,\"more\":false}\n");
        assert_eq!(new_values_after_ten_seconds(&cluster, B), 0);
    }
}

#[test]
fn the_scan_of_a_single_node_waits_unless_it_asks_for_one_replica() {
    let cluster = standalone();
    interrupt_apply(&cluster, "k", "none");
    boot_standalone(&cluster, MemoryPool::default().size());
    cluster.expect(A, "GET /scan?prefix=k9&count&r=1", "", "200 {\"count\":0}\n");
    cluster.expect(A, "GET /scan?prefix=k9&count", "", "200 {\"count\":6}\n");
}

#[test]
#[ignore = "long run"]
fn scans_end_beside_busy_transactions() {
    let cluster = with_majorities(1).started();
    cluster.request(A, &transfer(0, 1));
    let clients = [A, B, C].map(|node| start_client(&cluster, node, vec![transfer(0, 1); 100]));
    for _ in 0..20 {
        cluster.expect(B, "GET /scan?count", "", "200 {\"count\":2}\n");
    }
    assert!(clients.iter().all(|responses| responses.borrow().len() < 100));
}
