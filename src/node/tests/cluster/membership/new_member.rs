//! Tests of a node that joins while a member is down. It waits a moment for its link to that member, and the change can
//! end meanwhile. The node then has rows, and must not act by the placement of its start, in which it is alone.

use super::*;
use crate::node::tests::cluster::replication::{wait_for_peer_state, write};

const REPLACE_B: &str = r#"{"replace":{"b:1":"d:1"}}"#;

fn kill_c(cluster: &TestCluster) {
    cluster.world.kill(ip_of(C));
    wait_for_peer_state(cluster, A, C, "down");
}

#[test]
fn a_new_member_keeps_the_tombstones_that_a_down_member_lacks() {
    for seed in 0..sized(1, 16) {
        let mut cluster = three_members(seed);
        cluster.gc_grace = Some(Duration::from_secs(1));
        cluster.repair_every = Some(Duration::from_secs(60));
        cluster.nodes().for_each(|node| cluster.boot(node));
        (A..=C).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
        write(&cluster, A, ("k", Some("old")), 3);
        kill_c(&cluster);
        write(&cluster, A, ("k", None), 2);
        cluster.world.run_for(SETTLE_TIME);

        cluster.request_change(A, REPLACE_B);
        for _ in 0..20 {
            cluster.world.run_for(Duration::from_millis(100));
            cluster.expect(D, "POST /compact", "", "200");
        }
        assert_eq!(cluster.metric(D, "epoch"), 3, "SEED={seed}");
        assert_eq!(cluster.metric(D, "tombstones"), 1, "SEED={seed}");
    }
}

#[test]
fn a_new_member_knows_n_before_it_serves_and_can_abort_transactions_for_a_backup() {
    let abort = "POST /backup/hold?name=b&step=abort";
    for seed in 0..32 {
        let cluster = three_members(seed);
        kill_c(&cluster);
        cluster.expect(A, "POST /txn", r#"{"items":[{"key":"a","value":"1"},{"key":"b","value":"1"}]}"#, "200");
        cluster.request_change(A, REPLACE_B);
        cluster.world.run_for(Duration::from_millis(900));
        if cluster.metric(D, "epoch") < 3 {
            continue;
        }
        cluster.expect(D, "POST /backup/hold?name=b&step=begin", "", "200");
        assert!(cluster.request(D, &get("/ready")).starts_with("503"));
        assert!(cluster.request(D, &get("/cluster")).contains("\"n\":3"));
        cluster.expect(D, abort, "", "200");
        return;
    }
    panic!("no change has ended while D was waiting");
}
