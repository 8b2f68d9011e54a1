//! Tests of key groups: which members a request needs, equal results with and without groups, and joining nodes.

use super::*;
use crate::base::hash::partitioner::Partitioner;
use crate::node::tests::client::put_all;
use crate::node::tests::cluster::membership::{ADD_C, KEYS};

impl TestCluster {
    /// Sets the separator of the nodes that start from now on. An empty one stands for none.
    fn set_separator(&mut self, separator: &str) {
        let partitioner = separator.parse().unwrap_or(Partitioner::UNGROUPED);
        self.adjust = Box::new(move |config| config.partitioner = partitioner);
    }

    #[track_caller]
    fn succeed(&self, node: u16, request: &str) -> String {
        let response = self.request(node, request);
        assert!(response.starts_with("200 "), "{request}: {response}");
        response
    }
}

/// Creates three nodes, of which C has another number of shards, without starting them.
pub(in crate::node::tests::cluster) fn grouped(separator: &str, replication_factor: usize) -> TestCluster {
    let mut cluster = TestCluster::new(1);
    cluster.replication_factor = replication_factor;
    cluster.set_separator(separator);
    cluster.setup(C).shards.set(5);
    cluster.wipe(C, cluster.setup(C).uuid.get());
    cluster
}

/// Returns the groups, out of a few, that A can read.
pub(in crate::node::tests::cluster) fn readable_groups(cluster: &TestCluster) -> Vec<String> {
    let is_readable = |group: &String| cluster.request(A, &get(&format!("/kv/{group}"))).starts_with("404 ");
    let groups: Vec<_> = (0..9).map(|number| format!("u{number}::")).filter(is_readable).collect();
    assert!((2..9).contains(&groups.len()), "{groups:?}");
    groups
}

#[test]
#[ignore = "long run"]
fn random_ranges_have_the_same_rows_with_and_without_groups() {
    for seed in seeds(12) {
        let separator = ["::", ":a:", ":"][seed as usize % 3];
        let clusters = ["", separator].map(|separator| grouped(separator, 2).started());
        let compare = |node, request: &str| {
            let [plain, grouped] = clusters.each_ref().map(|cluster| cluster.succeed(node, request));
            assert_eq!(plain, grouped, "SEED={seed}: {request}");
        };
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut letters = fastrand::Rng::with_seed(!seed);
        let mut text = |len| -> String { (0..len).map(|_| [':', ':', 'a', '0'][letters.usize(..4)]).collect() };
        let keys: Vec<String> = (0..200).map(|_| text(rng.usize(1..8))).collect();
        compare(A, &put_all("?w=2", &keys));
        for round in 0..sized(80, 400) {
            let node = rng.u16(..NODES);
            let key = &keys[rng.usize(..keys.len())];
            let prefix = &key[..rng.usize(1..=key.len())];
            let [start, end] = [(); 2].map(|()| format!("{prefix}{}", text(rng.usize(..3))));
            let range = match rng.u8(..4) {
                0 => format!("prefix={prefix}"),
                1 => format!("prefix={prefix}&start={start}"),
                2 => format!("start={}&end={}", (&start).min(&end), (&start).max(&end)),
                _ => format!("start={start}&end={}", text(3)),
            };
            let option = ["", "&limit=2", "&count=true", "&delimiter=a"][rng.usize(..4)];
            let r = rng.u8(1..=2);
            let reverse = rng.bool() && option != "&count=true";
            compare(node, &get(&format!("/scan?{range}&r={r}&reverse={reverse}{option}")));
            if round % 8 == 7 && prefix.len() > 2 {
                compare(node, &post(&format!("/delete?prefix={prefix}&w=2"), ""));
            }
        }
        compare(B, &get("/scan?r=2"));
    }
}

#[test]
fn requests_within_a_group_need_only_its_replicas() {
    let cluster = grouped("::", 1).started();
    cluster.stop(C);
    assert!(cluster.request(A, &get("/scan?prefix=u1:")).starts_with("503 "));
    for group in readable_groups(&cluster) {
        let keys = ["a", "b/1", "b/2"].map(|name| format!("{group}{name}"));
        cluster.succeed(B, &put_all("", &keys));
        let scan = |query| cluster.succeed(A, &get(&format!("/scan?prefix={group}{query}")));
        for (query, rows) in [("", 3), ("b&reverse=true", 2), ("&delimiter=/", 2)] {
            assert_eq!(scan(query).matches(&group).count(), rows, "{query}");
        }
        assert!(scan("&count=true").contains('3'));
        cluster.succeed(A, &post(&format!("/delete?prefix={group}b"), ""));
        assert_eq!(scan("").matches(&group).count(), 1);
    }
}

#[test]
fn a_scan_of_a_group_replaces_a_replica_that_hangs() {
    for hanging in [B, C] {
        let cluster = grouped("k", 3).started();
        fill(&cluster, A, "w=3", KEYS);
        cluster.world.pause(ip_of(hanging));
        cluster.assert_has_all_keys(A, "r=2");
    }
}

#[test]
#[ignore = "long run"]
fn anti_entropy_tells_the_keys_of_a_group_apart() {
    let mut cluster = grouped("k", 3);
    cluster.repair_every = Some(Duration::from_secs(2));
    let cluster = cluster.started();
    let keys = |first| (first..40).step_by(2).map(|number| format!("k{number}"));
    cluster.succeed(A, &put_all("?w=3", keys(0)));
    cluster.stop(C);
    cluster.succeed(A, &put_all("?w=2", keys(1)));
    cluster.stop(A);
    cluster.lose_hints(A);
    [A, C].into_iter().for_each(|node| cluster.boot(node));
    cluster.world.run_for(SETTLE_TIME);
    [A, B].into_iter().for_each(|node| cluster.world.kill(ip_of(node)));
    assert_eq!(cluster.succeed(C, &get("/scan?prefix=k")).matches('k').count(), 40);
}

/// Starts A and B with one separator, and C with another. C waits to join if there are only two `members`.
fn with_another_separator(members: u16, of_cluster: &str, of_c: &str) -> TestCluster {
    let mut cluster = grouped(of_cluster, 3);
    cluster.members = members;
    (A..=B).for_each(|node| cluster.boot(node));
    cluster.set_separator(of_c);
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    cluster
}

#[test]
#[ignore = "long run"]
fn members_with_different_separators_refuse_each_other() {
    for (of_cluster, of_c) in [("::", ""), ("", "::"), ("::", ";")] {
        let cluster = with_another_separator(3, of_cluster, of_c);
        assert!([A, C].iter().all(|node| cluster.logged(*node, "differs in group-separator")));
        cluster.assert_refuses(C, "");
    }
}

#[test]
fn a_node_with_another_separator_is_not_added() {
    for of_cluster in ["::", ""] {
        let cluster = with_another_separator(2, of_cluster, "/");
        let response = cluster.request(A, &post("/cluster", ADD_C));
        assert!(response.contains("it has the group separator"), "{response}");
        assert_eq!(cluster.metric(A, "epoch"), 1);
    }
}

#[test]
fn a_joining_node_takes_the_separator_and_the_rows_of_its_cluster() {
    let cluster = with_another_separator(2, "k", "");
    fill(&cluster, A, "w=2", KEYS);
    cluster.apply_change(A, ADD_C);
    (A..=B).for_each(|node| cluster.world.kill(ip_of(node)));
    cluster.assert_has_all_keys(C, "r=1");
}
