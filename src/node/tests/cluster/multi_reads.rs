//! Tests of multi-gets at a majority, whose keys are read together.

use serde_json::{Map, Value, json};

use super::availability::with_defaults;
use super::old_members::boot_as;
use super::replication::assert_broken_only_by;
use super::*;
use crate::base::bugs::Bug;
use crate::base::limits::REUSED_VALUE_BYTES_MAX;
use crate::wire::hello::PROTOCOL_VERSION_MIN;

const KEYS: usize = 60;

/// Writes values of several lengths to all replicas, deletes some, and leaves some keys out. Returns what remains.
fn fill(cluster: &TestCluster) -> Value {
    let mut expected = Map::new();
    for number in (0..KEYS).filter(|number| number % 7 != 0) {
        let key = format!("k{number}");
        let length = if number % 20 == 1 { REUSED_VALUE_BYTES_MAX + 1 } else { number % 3 * 2000 };
        let value = "v".repeat(length);
        assert_eq!(cluster.request(A, &put_with("consistency=all", &key, &value)), "200 OK");
        if number % 5 == 0 {
            cluster.expect(A, &format!("DELETE /kv/{key}?consistency=all"), "", "20");
        } else {
            expected.insert(key, value.into());
        }
    }
    expected.into()
}

fn read_all(cluster: &TestCluster, node: u16) -> Value {
    let keys: Vec<String> = (0..KEYS).map(|number| format!("k{number}")).collect();
    let response = cluster.request(node, &post("/mget", &json!({ "keys": keys }).to_string()));
    serde_json::from_str(response.strip_prefix("200 ").expect(&response)).unwrap()
}

#[test]
#[ignore = "long run"]
fn every_member_returns_values_and_leaves_out_deleted_and_absent_keys() {
    for zones in [&[""; 3][..], &[""; 5]] {
        let cluster = with_defaults(0, zones);
        let expected = fill(&cluster);
        for node in cluster.nodes() {
            assert!(read_all(&cluster, node) == expected, "node {node} of {}", zones.len());
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_stale_replica_neither_answers_nor_stays_stale() {
    assert_broken_only_by(Bug::MultiReadUncompared, || {
        let cluster = with_majorities(0).started();
        let mut expected = fill(&cluster);
        cluster.stop(B);
        for (key, value) in [("k2", "changed"), ("k7", "added")] {
            assert_eq!(cluster.request(A, &put(key, value)), "200 OK");
            expected[key] = value.into();
        }
        cluster.expect(A, "DELETE /kv/k3", "", "20");
        expected.as_object_mut().unwrap().remove("k3");
        cluster.stop(A);
        cluster.lose_hints(A);
        [A, B].into_iter().for_each(|node| cluster.boot(node));
        cluster.world.run_for(SETTLE_TIME);
        // The first multi-get opens the links to the other cores of the peers.
        cluster.request(B, &get("/mget?key=k1&key=k4&key=k6&key=k8&key=k9&key=k11"));
        cluster.world.run_for(SETTLE_TIME);
        let is_right = read_all(&cluster, B) == expected;
        cluster.world.run_for(SETTLE_TIME);
        is_right && cluster.request(B, &get("/kv/k2?r=1")) == "200 changed"
    });
}

#[test]
#[ignore = "long run"]
fn a_frozen_member_hardly_delays_a_multi_get() {
    for frozen in [B, C] {
        let cluster = with_defaults(0, &[""; 5]);
        let expected = fill(&cluster);
        assert!(read_all(&cluster, A) == expected);
        cluster.world.run_for(SETTLE_TIME);
        cluster.world.pause(ip_of(frozen));
        let began = cluster.world.now();
        assert!(read_all(&cluster, A) == expected);
        let took = cluster.world.now().since(began);
        assert!(took < Duration::from_millis(300), "{took:?} of simulated time");
    }
}

#[test]
fn a_near_member_that_is_late_is_not_given_up_for_a_distant_one() {
    let cluster = with_defaults(0, &[""; 3]);
    let request = get("/mget?key=k1&key=k2&key=k3&key=k4&key=k5&key=k6");
    cluster.world.delay_link(ip_of(C), ip_of(A), Duration::from_millis(300));
    for _ in 0..50 {
        assert_eq!(cluster.request(A, &request), "200 {}\n");
        cluster.world.run_for(Duration::from_millis(100));
    }
    let hedges = cluster.metric(A, "hedged_requests");
    cluster.world.delay_link(ip_of(B), ip_of(A), Duration::from_millis(60));
    let began = cluster.world.now();
    assert_eq!(cluster.request(A, &request), "200 {}\n");
    let took = cluster.world.now().since(began);
    assert!(took < Duration::from_millis(250), "{took:?} of simulated time");
    assert!(cluster.metric(A, "hedged_requests") > hedges);
}

#[test]
#[ignore = "long run"]
fn members_of_the_previous_release_are_asked_for_each_key() {
    let cluster = with_majorities(0).started();
    let expected = fill(&cluster);
    for node in [B, C] {
        cluster.stop(node);
        boot_as(&cluster, node, PROTOCOL_VERSION_MIN);
    }
    assert!(read_all(&cluster, A) == expected);
}
