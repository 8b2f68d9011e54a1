//! Tests of rows in transit: to a member with a new disk, and to new replicas after the member list in the flags has
//! changed. No node may report "not found" for a key that others have.

use std::time::Duration;

use super::{A, B, C, NAMES, SETTLE_TIME, TestCluster, fill, ip_of, uuid};
use crate::base::test_size::seeds;
use crate::node::tests::client::get;

const KEYS: usize = 1200;

/// Reads some keys from a node, individually and by a scan. Each response must be the value, a 503, or a reset while
/// the node starts. Returns the number of keys that were found.
fn assert_no_false_not_found(cluster: &TestCluster, node: u16, round: usize) -> usize {
    let mut found = 0;
    for n in (round % 7..KEYS).step_by(KEYS / 20) {
        let response = cluster.request(node, &get(&format!("/get?r=1&key=k{n}")));
        let is_valid = response.starts_with("200 v") || response.starts_with("503 ");
        assert!(is_valid || response == "reset", "{} node {node} k{n}: {response}", cluster.seed());
        found += usize::from(response.starts_with("200 "));
    }
    let scan = cluster.request(node, &get("/scan?r=1&start=k5&end=k50"));
    let rows = scan.matches("\"k5").count();
    let is_valid = scan.starts_with("503 ") || rows == 2;
    assert!(is_valid || scan == "reset", "{} node {node}: {rows} rows, {scan}", cluster.seed());
    found
}

#[test]
#[ignore = "long run"]
fn a_bootstrapping_member_lets_other_replicas_serve_its_reads() {
    let mut filling = 0;
    let mut alone = 0;
    let is_bootstrapping = |cluster: &TestCluster| cluster.file(B, "MEMBERS").contains("\"lacks\":");
    for seed in 0..8 {
        let cluster = TestCluster::running(seed);
        fill(&cluster, A, "w=3", KEYS);
        cluster.wipe(B, 201);
        for node in [A, C] {
            cluster.boot_accepting(node, B);
        }
        cluster.launch(B);
        let mut crashes = seed % 2 == 0;
        for round in 0..40 {
            cluster.world.run_for(Duration::from_millis(5));
            assert_no_false_not_found(&cluster, B, round);
            filling += u32::from(cluster.metric(A, "dirty_slices") > 0);
            if crashes && is_bootstrapping(&cluster) {
                crashes = false;
                // After a restart B must still know which rows it lacks, although the members that could inform it are
                // down.
                cluster.world.crash(ip_of(B));
                cluster.world.kill(ip_of(A));
                cluster.world.kill(ip_of(C));
                cluster.boot(B);
                let found = assert_no_false_not_found(&cluster, B, round);
                alone += u32::from(found < 20);
                for node in [A, C] {
                    if cluster.file(node, "MEMBERS").contains(&uuid(201)) {
                        cluster.boot(node)
                    } else {
                        // The `-accept-member` flag stays until the new disk's identity is stored.
                        cluster.boot_accepting(node, B)
                    }
                }
            }
        }
        cluster.world.run_for(2 * SETTLE_TIME);
        cluster.world.kill(ip_of(A));
        cluster.world.kill(ip_of(C));
        cluster.wait_for_health(B, "\"status\":\"degraded\"");
        let found = assert_no_false_not_found(&cluster, B, 0);
        assert_eq!(found, KEYS.div_ceil(KEYS / 20), "SEED={seed}: it has all");
        let none = cluster.request(B, &get("/get?r=1&key=none"));
        assert!(none.starts_with("404 "), "SEED={seed}: {none}");
    }
    assert!(filling > 20 && alone > 0, "{filling} {alone}");
}

/// All nodes are restarted with `-reform` and a longer member list, and then with a shorter one. The old replicas send
/// their rows to the new ones, even if no old replica remains a replica. Anti-entropy is not involved.
#[test]
#[ignore = "long run"]
fn restarting_with_another_member_list_rebalances_the_rows() {
    for seed in seeds(8) {
        let mut cluster = TestCluster::new(seed);
        let replication_factor = 1 + seed as usize % 2;
        cluster.members = 2;
        cluster.replication_factor = replication_factor;
        (A..=B).for_each(|node| cluster.boot(node));
        (A..=B).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
        fill(&cluster, A, &format!("w={replication_factor}"), KEYS);
        for (members, gone) in [(3, None), (2, Some(C))] {
            (A..=C).for_each(|node| cluster.stop(node));
            cluster.members = members;
            cluster.reforms = true;
            if gone.is_some() && replication_factor == 1 {
                // With N=1, the rows that only C holds would be lost with it.
                continue;
            }
            for node in A..members {
                cluster.launch(node);
                cluster.world.run_for(Duration::from_millis(500 * (seed / 4)));
            }
            for round in 0..40 {
                cluster.world.run_for(Duration::from_millis(50));
                for node in A..members {
                    assert_no_false_not_found(&cluster, node, round);
                }
            }
            cluster.world.run_for(2 * SETTLE_TIME);
            for node in A..members {
                let name = NAMES[usize::from(node)];
                let found = assert_no_false_not_found(&cluster, node, 0);
                assert_eq!(found, KEYS.div_ceil(KEYS / 20), "SEED={seed} {name}");
                assert_eq!(cluster.metric(node, "dirty_slices"), 0, "SEED={seed}");
                assert_eq!(cluster.metric(node, "rows_repaired"), 0, "SEED={seed}");
            }
        }
    }
}
