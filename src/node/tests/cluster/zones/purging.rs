//! Tests that a cluster with replicas per zone purges its tombstones and expired values, and that no deleted key comes
//! back.

use std::ops::Range;

use serde_json::{Value, json};

use super::*;
use crate::base::bugs;
use crate::base::bugs::Bug;

const GRACE: Duration = Duration::from_secs(10);
const KEYS: usize = 36;
/// The larger zone has a majority of the members, so its clocks stay confirmed when it is cut off.
const UNEQUAL_SITES: &[&str] = &["east", "east", "east", "west", "west"];
const EAST: u16 = 0;
const WEST: u16 = 3;

impl TestCluster {
    /// Starts a cluster with a short `GC_GRACE`, in which all replicas hold the keys `gone0`, `gone1` and so on.
    fn purging(zones: &'static [&'static str], replicas: &str) -> TestCluster {
        let level = ConsistencyLevel::LocalQuorum;
        let sites = TestCluster::in_zones_with_grace(zones, Some(replicas), level, Some(GRACE));
        for at in 0..KEYS {
            let request = put_with("consistency=all", &format!("gone{at}"), "old");
            sites.assert_answers(EAST, &request, 200, "OK");
        }
        sites
    }

    /// Deletes half of these keys, and overwrites the others with a value that expires.
    fn delete(&self, node: u16, level: &str, keys: Range<usize>) {
        for at in keys {
            let request = match at % 2 {
                0 => post(&format!("/delete?key=gone{at}&{level}"), ""),
                _ => put_with(&format!("ttl=1s&{level}"), &format!("gone{at}"), "new"),
            };
            self.assert_answers(node, &request, 200, "");
        }
    }

    /// Lets `GC_GRACE` pass, and then overwrites keys on both sides of the deleted ones, so that the shards compact.
    fn wait_and_compact(&self, through: &[u16]) {
        self.world.run_for(GRACE);
        let item = |at: usize| json!({"key": format!("{}{at}", ["a", "z"][at % 2]), "value": "v".repeat(300)});
        let batch = json!({"items": (0..40).map(item).collect::<Value>()}).to_string();
        for node in through.repeat(2) {
            self.assert_answers(node, &post("/batch", &batch), 200, "Batch");
        }
    }

    fn json(&self, node: u16, target: &str) -> Value {
        let response = self.request(node, &get(target));
        serde_json::from_str(response.strip_prefix("200 ").expect(&response)).unwrap()
    }

    /// Returns the number of tombstones on each node.
    fn tombstones(&self) -> Vec<u64> {
        let of = |node| self.json(node, "/metrics")["tombstones"].as_u64().unwrap();
        self.nodes().map(of).collect()
    }

    /// Waits until no node has a tombstone, and returns how many of the keys then have a value on any replica.
    fn keys_left_after_purge(&self) -> usize {
        let is_purged = |round| {
            self.wait_and_compact(&[EAST]);
            round > 0 && self.tombstones().iter().all(|count| *count == 0)
        };
        assert!((0..12).any(is_purged), "{:?}", self.tombstones());
        let rows = self.json(EAST, "/scan?prefix=gone&consistency=all");
        rows.as_object().unwrap().len()
    }

    /// Cuts the zones off from each other for several times `GC_GRACE`. Each zone deletes half of `keys` meanwhile.
    fn delete_during_cut(&self, keys: Range<usize>) {
        let middle = keys.start.midpoint(keys.end);
        self.cut(|node| node < WEST);
        self.delete(EAST, LOCAL, keys.start..middle);
        self.delete(WEST, LOCAL, middle..keys.end);
        (0..3).for_each(|_| self.wait_and_compact(&[EAST, WEST]));
    }

    /// Starts a change of the replicas per zone as soon as the cluster accepts it.
    fn set_replicas(&self, replicas: &str) {
        let request = post("/cluster", &json!({"set": {"replicas": replicas}}).to_string());
        let is_accepted = |_| {
            self.world.run_for(Duration::from_millis(500));
            self.request(EAST, &request).starts_with("202 ")
        };
        assert!((0..60).any(is_accepted), "{}", self.request(EAST, &request));
    }
}

#[test]
#[ignore = "long run"]
fn keys_deleted_during_a_long_cut_stay_deleted_and_are_purged_after_it() {
    for (zones, replicas) in [(TWO_SITES, "east:3,west:3"), (UNEQUAL_SITES, "east:2,west:1")] {
        let sites = TestCluster::purging(zones, replicas);
        sites.delete_during_cut(0..KEYS);
        for node in [EAST, WEST] {
            let warning = &sites.json(node, "/health")["purge_warning"];
            assert_eq!(warning["reason"], "member_down", "{replicas}");
        }
        let kept = sites.tombstones();
        assert!(kept.iter().sum::<u64>() >= KEYS as u64, "{replicas}: {kept:?}");
        sites.world.heal();
        assert_eq!(sites.keys_left_after_purge(), 0, "{replicas}");
    }
}

#[test]
#[ignore = "long run"]
fn purging_by_age_alone_resurrects_keys_after_a_cut() {
    bugs::inject(Some(Bug::PurgedByAgeAlone));
    let sites = TestCluster::purging(UNEQUAL_SITES, "east:2,west:1");
    sites.delete_during_cut(0..KEYS);
    bugs::inject(None);
    sites.world.heal();
    assert!(sites.keys_left_after_purge() > 0);
}

#[test]
#[ignore = "long run"]
fn keys_deleted_around_changes_of_the_replicas_per_zone_stay_deleted_and_are_purged() {
    let sites = TestCluster::purging(UNEQUAL_SITES, "east:2,west:1");
    // The first change begins as soon as the cut has ended, and more keys are deleted while it runs.
    sites.delete_during_cut(0..12);
    sites.world.heal();
    sites.set_replicas("east:1,west:2");
    sites.delete(WEST, LOCAL, 12..24);
    assert_eq!(sites.keys_left_after_purge(), 12);

    // The members of a zone without replicas neither hold up the purge nor bring their former rows back.
    sites.set_replicas("east:2");
    sites.delete(WEST, "consistency=quorum", 24..KEYS);
    assert_eq!(sites.keys_left_after_purge(), 0);
    sites.set_replicas("east:3,west:2");
    assert_eq!(sites.keys_left_after_purge(), 0);
    assert_eq!(sites.json(WEST, "/cluster")["replicas"], "east:3,west:2");
}
