//! Tests that history survives restarts, membership changes and damage.

use serde_json::json;

use super::*;
use crate::base::bugs::Bug;
use crate::cluster::ring::Member;
use crate::node::tests::cluster::replication::assert_broken_only_by;

const D: u16 = 3;
const KEYS: usize = 24;
const SCAN: &str = "/scan?prefix=k&format=ndjson&consistency=all";

/// A cluster whose keys have been overwritten and deleted, with the result of a scan at each earlier time.
struct Written {
    cluster: TestCluster,
    scans: Vec<(u64, String)>,
}

impl Written {
    /// Starts four nodes, of which the first few are members.
    fn new(members: u16, replication_factor: usize) -> Written {
        let member = |name: &str| Member { name: name.to_owned(), zone: String::new() };
        let mut cluster = TestCluster::of(0, ["a:1", "b:1", "c:1", "d:1"].map(member).into(), 2);
        cluster.members = members;
        cluster.replication_factor = replication_factor;
        cluster.on_disk = true;
        cluster.keep_history(HOUR);
        cluster.nodes().for_each(|node| cluster.boot(node));
        (A..members).for_each(|node| cluster.wait_for_health(node, HEALTHY));
        let mut scans = Vec::new();
        for (round, route) in ["batch", "txn", "batch", "batch"].into_iter().enumerate() {
            let items = (0..KEYS).map(|key| json!({"key": format!("k{key}"), "value": round.to_string().repeat(200)}));
            let body = json!({"items": items.collect::<Vec<_>>()}).to_string();
            cluster.expect(A, &format!("POST /{route}?consistency=all"), &body, "200");
            cluster.expect(A, &format!("DELETE /kv/k{round}?consistency=all"), "", "200");
            scans.push((cluster.mark_ms(), cluster.page(A, SCAN).response));
        }
        Written { cluster, scans }
    }

    /// True if the scans of all times are right. Every replica must claim to have them.
    #[track_caller]
    fn has_past(&self, node: u16) -> bool {
        self.scans
            .iter()
            .all(|(at_ms, expected)| self.cluster.pages(node, &format!("{SCAN}&at={at_ms}")).concat() == *expected)
    }

    /// Lets each member in turn lose rows, so that in the end all history has come from other replicas.
    fn assert_refilled_after(&self, lose_rows: impl Fn(&TestCluster, u16)) {
        for node in A..=C {
            lose_rows(&self.cluster, node);
            self.cluster.world.run_for(SETTLE_TIME);
            (A..=C).for_each(|node| self.cluster.wait_for_health(node, HEALTHY));
            self.cluster.world.run_for(Duration::from_secs(5));
            assert!(self.has_past(node));
        }
    }
}

#[test]
#[ignore = "long run"]
fn history_survives_power_cuts_compactions_and_restarts() {
    let written = Written::new(3, 3);
    let cluster = &written.cluster;
    let restart = || {
        (A..=C).for_each(|node| cluster.boot(node));
        (A..=C).for_each(|node| cluster.wait_for_health(node, HEALTHY));
    };
    (A..=C).for_each(|node| cluster.world.crash(ip_of(node)));
    restart();
    assert!(written.has_past(A));
    for node in A..=C {
        cluster.expect(node, "POST /compact", "", "20");
    }
    cluster.world.run_for(Duration::from_secs(3));
    (A..=C).for_each(|node| cluster.world.stop(ip_of(node)));
    cluster.world.run_for(SETTLE_TIME);
    restart();
    assert!(written.has_past(B));
}

#[test]
#[ignore = "long run"]
fn history_moves_when_members_are_added_replaced_and_removed() {
    for replication_factor in [1, 2] {
        let written = Written::new(2, replication_factor);
        for (node, change) in
            [(A, r#"{"add":["c:1"]}"#), (C, r#"{"replace":{"a:1":"d:1"}}"#), (D, r#"{"remove":["b:1"]}"#)]
        {
            written.cluster.apply_change(node, change);
            assert!(written.has_past(node), "N={replication_factor}: {change}");
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_client_notices_if_history_is_not_streamed() {
    assert_broken_only_by(Bug::HistoryNotStreamed, || {
        let written = Written::new(2, 1);
        written.cluster.apply_change(A, r#"{"replace":{"b:1":"c:1"}}"#);
        written.has_past(C)
    });
}

#[test]
#[ignore = "long run"]
fn a_new_disk_gets_the_history_of_the_other_replicas() {
    Written::new(3, 3).assert_refilled_after(|cluster, node| {
        cluster.wipe(node, 200 + u128::from(node));
        cluster.boot(node);
        cluster.replace_in_place((node + 1) % 3, node);
    });
}

#[test]
#[ignore = "long run"]
fn a_repaired_gap_gets_the_history_of_the_other_replicas() {
    Written::new(3, 3).assert_refilled_after(|cluster, node| {
        cluster.world.run_for(Duration::from_secs(1));
        let disk = cluster.world.disk(ip_of(node));
        let mut tables = disk.files();
        tables.retain(|(path, _)| path.starts_with("/data/shards/0000/sst"));
        let (largest, _) = tables.iter().max_by_key(|(_, bytes)| *bytes).expect("a table");
        assert!(disk.flip(largest, 10, 1));
        cluster.expect(node, &format!("GET {SCAN}"), "", "5");
    });
}

#[test]
#[ignore = "long run"]
fn history_moves_to_members_whose_window_is_missing() {
    for slipping in [A..=C, C..=C] {
        let mut written = Written::new(2, 1);
        let latest = written.cluster.keep_history(HOUR);
        let cluster = &written.cluster;
        latest.set(PrefixRules::new(&[].into()));
        cluster.wipe(C, 200);
        cluster.world.run_for(Duration::from_secs(1));
        slipping.for_each(|node| cluster.boot(node));
        (A..=B).for_each(|node| cluster.wait_for_health(node, HEALTHY));
        cluster.apply_change(A, r#"{"replace":{"b:1":"c:1"}}"#);
        cluster.apply_change(C, r#"{"remove":["a:1"]}"#);
        cluster.boot(C);
        cluster.world.run_for(Duration::from_secs(5));
        assert!(cluster.metric(C, "history_grace_seconds") > 0);
        latest.set(rules(HOUR));
        cluster.world.run_for(Duration::from_secs(2));
        assert!(written.has_past(C));
    }
}
