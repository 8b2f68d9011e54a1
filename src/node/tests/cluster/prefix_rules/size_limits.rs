//! Tests of size limits, with the times within which they take effect.

use super::*;
use crate::node::tests::client::put_all;

/// The time within which every node must know a size.
const LAG: Duration = Duration::from_secs(2);

fn limits(limits: &[(&str, u64)]) -> PrefixRules {
    let limits = limits.iter().map(|(prefix, bytes)| ((*prefix).to_owned(), *bytes));
    PrefixRules::new(&[].into()).with_size_limits(limits.collect())
}

/// Starts a cluster with W = R = 1, in which `::` ends a key group.
fn start(replication_factor: usize, rules: PrefixRules) -> (TestCluster, Latest<PrefixRules>) {
    let mut cluster = TestCluster::new(1);
    let latest = Latest::new(rules);
    let shared = latest.clone();
    cluster.replication_factor = replication_factor;
    cluster.adjust = Box::new(move |config| {
        config.prefix_rules = Some(shared.clone());
        config.partitioner = "::".parse().unwrap();
        config.store.memtable_bytes = 32 << 10;
    });
    (cluster.started(), latest)
}

impl TestCluster {
    fn used(&self, node: u16, prefix: &str) -> u64 {
        self.metric(node, &format!("prefix_used_bytes:{prefix}"))
    }
}

#[test]
fn nested_limits_all_apply_until_there_is_room() {
    let (cluster, latest) = start(3, limits(&[("a/", 100), ("a/b/", 1000), ("a/c/", 10)]));
    let expect_after_lag = |statuses: [&str; 4]| {
        cluster.world.run_for(LAG);
        for node in cluster.nodes() {
            for (key, status) in ["a/b/k", "a/c/k", "a/d", "b"].into_iter().zip(statuses) {
                cluster.expect(node, &format!("PUT /kv/{key}"), "", status);
            }
        }
    };
    cluster.expect(A, "PUT /kv/a/c/1", "123456", "200");
    expect_after_lag(["200", "507 the prefix \"a/c/\" holds about 11 B, and its limit is 10 B", "200", "200"]);
    cluster.expect(A, "DELETE /kv/a/c/1", "", "200");
    cluster.expect(A, "PUT /kv/a/z?ttl=3s", &"v".repeat(100), "200");
    expect_after_lag(["507", "507", "507", "200"]);
    cluster.world.run_for(Duration::from_secs(1));
    expect_after_lag(["200"; 4]);
    latest.set(limits(&[("a/", 5)]));
    expect_after_lag(["507", "507", "507", "200"]);
    latest.set(limits(&[]));
    expect_after_lag(["200"; 4]);
}

#[test]
fn a_limit_counts_no_receipt_and_hides_no_stored_answer() {
    let (cluster, _) = start(3, limits(&[("a/", 10)]));
    let put =
        |condition: &str, key: u8| format!("PUT /kv/a/k?if={condition} | {}", cluster.once(&key.to_string(), 9 * LAG));
    let first = put("absent", 1);
    let version = cluster.expect(A, &first, "1234567890", "200");
    cluster.world.run_for(LAG);
    assert_eq!(cluster.used(A, "a/"), 13);
    assert_eq!(cluster.expect(B, &first, "1234567890", "200"), version);
    cluster.expect(A, &put("any", 2), "1", "507 the prefix");
    cluster.expect(A, "POST /txn | Idempotency-Key: 3", r#"{"items":[{"key":"a/n","by":1}]}"#, "507 the prefix");
    cluster.expect(A, &put(&version, 4), "12345678901", "507 the prefix");
    let shrink = put(&version, 5);
    let shrunk = cluster.expect(A, &shrink, "123456789", "200");
    assert_eq!(cluster.expect(B, &shrink, "123456789", "200"), shrunk);
    assert_eq!(cluster.expect(A, &put(&version, 6), "1", "412"), shrunk);
}

#[test]
#[ignore = "long run"]
fn each_row_counts_once_while_a_member_goes_down_and_restarts() {
    for replication_factor in 1..=3 {
        let (cluster, _) = start(replication_factor, limits(&[("g::", 1 << 20), ("k/", 1 << 20)]));
        for number in 10..30 {
            // These values go to blob files.
            cluster.expect(A, &format!("PUT /kv/k/{number}?consistency=all&ttl=1h"), &"v".repeat(9996), "200");
            cluster.expect(A, &format!("PUT /kv/g::{number}?consistency=all&if=absent"), "value", "200");
        }
        let check = |node| {
            assert_eq!(
                ["g::", "k/"].map(|prefix| cluster.used(node, prefix)),
                [200, 200_000],
                "N={replication_factor}"
            );
        };
        let check_throughout = |node| {
            for _ in 0..12 {
                cluster.world.run_for(Duration::from_millis(400));
                check(node);
            }
        };
        cluster.world.run_for(LAG);
        for (down, other) in [(A, B), (C, B)] {
            cluster.world.kill(ip_of(down));
            check_throughout(other);
            cluster.boot(down);
            check_throughout(other);
            check(down);
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_hint_that_arrives_after_the_deletion_of_its_key_does_not_count() {
    let (cluster, _) = start(3, limits(&[("k", 1000)]));
    cluster.stop(C);
    cluster.expect(A, "PUT /kv/k?w=2", "value", "200");
    cluster.stop(A);
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    cluster.expect(B, "DELETE /kv/k?w=2", "", "200");
    cluster.boot(A);
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(cluster.metric(A, "hints_replayed"), 1);
    assert_eq!(cluster.used(C, "k"), 0);
}

#[test]
#[ignore = "long run"]
fn a_sampled_prefix_is_overwritten_below_its_limit_and_counted_exactly_once_it_has_shrunk() {
    let (cluster, _) = start(2, limits(&[("k/", 200_000)]));
    // Each row has 10 bytes.
    let write =
        |thousand: u32| cluster.request(A, &put_all("?w=2", (0..1000).map(|n| format!("k/{thousand:03}/{n:03}"))));
    for thousand in (0..18).cycle().take(3 * 18) {
        assert!(write(thousand).starts_with("200"));
        cluster.world.run_for(LAG / 10);
    }
    cluster.expect(A, "PUT /kv/k/1?w=2", "1234567", "200");
    let refused = (18..=22).find(|thousand| {
        cluster.world.run_for(LAG);
        write(*thousand).starts_with("507")
    });
    assert!(refused > Some(18), "{refused:?}");
    cluster.expect(A, "POST /delete?prefix=k/0", "", "200");
    cluster.world.run_for(2 * LAG);
    assert_eq!([A, B, C].map(|node| cluster.used(node, "k/")), [10; 3]);
}

#[test]
fn a_lock_is_renewed_beyond_the_limit() {
    let (cluster, _) = start(3, limits(&[("k", 5)]));
    let version = cluster.expect(A, "PUT /kv/k?w=3&ttl=1h", "holder", "200");
    cluster.world.run_for(LAG);
    cluster.expect(A, &format!("PUT /kv/k?if={version}&ttl=1h"), "rivals", "507");
    cluster.expect(A, &format!("PUT /kv/k?if={version}&ttl=1h"), "holder", "200");
}

#[test]
fn a_shrinking_write_whose_read_fails_does_not_blame_the_limit() {
    let (cluster, _) = start(3, limits(&[("k", 5)]));
    let version = cluster.expect(A, "PUT /kv/k?w=3", "too long", "200");
    cluster.world.run_for(LAG);
    cluster.expect(A, "PUT /kv/k", "v", "507");
    (B..=C).for_each(|node| cluster.world.partition(ip_of(node), ip_of(A)));
    let (response, _) = cluster.send_line(A, &format!("PUT /kv/k?if={version} | Accept: application/json"), "v");
    assert!(response.starts_with("504 ") && response.contains("not_applied"), "{response}");
}
