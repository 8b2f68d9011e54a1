//! Scenarios in which a client notices a bug in membership changes. Those of the fence and the vote are in
//! `epoch_fence`.

use super::*;
use crate::base::bugs::{self, Bug};
use crate::base::version::{ORIGIN_CORE_BITS, Version};
use crate::node::tests::client::with_client;
use crate::node::tests::cluster::epoch_fence::assert_broken_only_by;
use crate::node::tests::cluster::put_with;

#[test]
#[ignore = "long run"]
fn injected_bugs_in_membership_changes_are_caught() {
    assert_broken_only_by(Bug::OldQuorumWrites, keeps_a_write_that_follows_the_streaming);
    assert_broken_only_by(Bug::UnionQuorum, keeps_a_write_that_follows_the_streaming);
    assert!(seeds(2).all(finds_moved_rows_after_a_restart));
    assert_broken_only_by(Bug::NumberReused, gives_each_member_its_own_versions);
}

/// D replaces C. A key that the streaming has passed is written only to B and C. If that is acknowledged, a read from
/// A and D must find it.
fn keeps_a_write_that_follows_the_streaming(seed: u64) -> bool {
    let mut cluster = three_members(seed);
    cluster.world.end_stalls();
    let is_in_first_shard = |key: &String| Partitioner::UNGROUPED.hash(key.as_bytes()).shard(SHARDS) == 0;
    let mut keys = (100..).map(|n| format!("k{n}")).filter(is_in_first_shard);
    let key = keys.next().unwrap();
    for later in keys.take(6) {
        assert_eq!(cluster.request(A, &put_with("w=3", &later, &"v".repeat(1000))), "200 OK");
    }
    cluster.slow_down_streaming(C, 1000);
    cluster.request_change(A, r#"{"replace":{"c:1":"d:1"}}"#);
    cluster.world.kill(ip_of(A));
    cluster.world.run_for(Duration::from_secs(3));
    assert!(cluster.metric(C, "moved_bytes") > 0 && cluster.metric(C, "moving_bytes") > 0);
    // D answers the query for the version, but is cut off before the write follows.
    let delay = Duration::from_millis(200);
    (C..=D).for_each(|node| cluster.world.delay_link(ip_of(node), ip_of(B), delay));
    let mut writer = cluster.start_request(B, &put(&key, "v"));
    cluster.world.run_for(delay / 2);
    cluster.world.partition(ip_of(B), ip_of(D));
    let is_acknowledged = cluster.world.run(&cluster.client, writer.read_response(Method::Get)) == "200 OK";
    cluster.world.run_for(SETTLE_TIME);
    cluster.world.kill(ip_of(B));
    cluster.boot(A);
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(cluster.metric(D, "epoch"), 3);
    let read = cluster.request(D, &get(&format!("/kv/{key}")));
    assert!(read == "200 v" || read.starts_with("404"), "{read}");
    !is_acknowledged || read == "200 v"
}

fn finds_moved_rows_after_a_restart(seed: u64) -> bool {
    let cluster = two_members(seed, 1);
    fill(&cluster, A, "w=1", KEYS);
    cluster.apply_change(A, ADD_C);
    (A..=C).for_each(|node| cluster.world.kill(ip_of(node)));
    (A..=C).for_each(|node| cluster.boot(node));
    cluster.world.run_for(SETTLE_TIME);
    cluster.request(A, &get("/scan?prefix=k")).matches("\"k").count() == KEYS
}

fn gives_each_member_its_own_versions(seed: u64) -> bool {
    let cluster = two_members(seed, 3);
    cluster.apply_change(A, ADD_C);
    let [a, b, c] = [A, B, C].map(|node| {
        let version = with_client(&cluster.world, &cluster.client, address(node), async |client| {
            assert_eq!(client.request(&put("k", "v")).await, "200 OK");
            client.version.take().unwrap()
        });
        (Version::parse(version.as_bytes()).unwrap().origin >> ORIGIN_CORE_BITS) as u8
    });
    c != a && c != b
}

/// A commit that ignored the change would be wrong only if an abort and the whole move of its record came between two
/// of its steps. The test therefore looks at the path that it takes.
#[test]
#[ignore = "long run"]
fn a_commit_prepares_if_the_members_have_changed_since_its_pending_record() {
    let prepares = |seed, bug| {
        let mut cluster = three_members(seed);
        cluster.world.end_stalls();
        fill(&cluster, A, "w=3", KEYS);
        cluster.slow_down_streaming(C, 1);
        for node in [A, B, C] {
            cluster.world.disk(ip_of(node)).slow_down(Duration::from_millis(10));
        }
        bugs::inject(bug);
        let items: Vec<String> = (0..3).map(|n| format!(r#"{{"key":"t{n}","by":1}}"#)).collect();
        // A fast attempt is too short to span the change, and a transaction at `all` makes none.
        let transaction = post("/txn?consistency=all", &format!(r#"{{"items":[{}]}}"#, items.join(",")));
        let mut client = cluster.start_request(A, &transaction.repeat(40));
        cluster.request_change(B, r#"{"add":["d:1"]}"#);
        for _ in 0..40 {
            let response = cluster.world.run(&cluster.client, client.read_response(Method::Post));
            assert!(response.starts_with("200 "), "{response}");
        }
        bugs::inject(None);
        cluster.metric(A, "fast_commits_with_prepare") > 0
    };
    let seed = (0..20).find(|seed| prepares(*seed, None)).expect("the epoch changes in the middle of some transaction");
    assert!(!prepares(seed, Some(Bug::FastCommitInLaterEpoch)));
}
