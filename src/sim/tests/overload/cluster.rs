//! Tests of three members that are overloaded, or only seem to be.

use super::*;
use crate::cluster::ring::Member;
use crate::node::tests::cluster::fixture::{C, put_with};

/// Returns members with slow disks, which have the cold keys in tables and the key `warm` in memory.
fn slow_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(1);
    cluster.quorum = 2;
    cluster.adjust = Box::new(without_sharing);
    let cluster = cluster.started();
    let world = &cluster.world;
    world.widen_sockets();
    world.end_stalls();
    assert!(cluster.request(A, &put_all("?consistency=all", (0..COLD_KEYS).map(cold_key))).starts_with("200 "));
    for node in cluster.nodes() {
        assert!(cluster.request(node, &post("/compact", "")).starts_with("20"));
    }
    world.run_for(5 * SECOND);
    assert_eq!(cluster.request(A, &put_with("consistency=all", "warm", "v")), "200 OK");
    for node in cluster.nodes() {
        world.disk(ip_of(node)).set_limits(Some(SLOW_DISK));
    }
    cluster
}

#[test]
#[ignore = "long run"]
fn quorum_reads_are_answered_at_the_capacity_of_the_disks_and_cached_ones_are_not_refused() {
    let cluster = slow_cluster();
    let world = &cluster.world;
    let [cold, warm] = [(); 2].map(|()| Rush::new(&cluster.client, ip_of(A)..=ip_of(C)));
    offer(&cold, 600, 8 * SECOND, TIMEOUT, cold_get);
    world.run_for(5 * SECOND);
    let began = world.now();
    offer(&warm, 50, 3 * SECOND, TIMEOUT, |_| get("/kv/warm"));
    for node in cluster.nodes() {
        let health = cluster.request(node, &get("/health"));
        assert!(health.contains("\"status\":\"ok\"") && health.contains("overload_warning"), "{health}");
    }
    // A read takes two of the 600 operations a second, and a hedged one takes three.
    let found = count_outcomes(world, &cold, began..);
    assert!(found.answered >= 3 * 200 * 8 / 10 && found.given_up <= 180, "{found:?}");
    let found = count_outcomes(world, &warm, ..);
    assert_eq!(found.answered, 150, "{found:?}");
}

#[test]
#[ignore = "long run"]
fn quorum_reads_are_answered_if_clients_wait_longer_than_members_do() {
    let cluster = slow_cluster();
    let rush = Rush::new(&cluster.client, ip_of(A)..=ip_of(C));
    let began = cluster.world.now();
    offer(&rush, 600, 16 * SECOND, 10 * SECOND, cold_get);
    let found = count_outcomes(&cluster.world, &rush, began + 11 * SECOND..);
    assert!(found.answered >= 5 * 300 * 8 / 10 && found.given_up + found.failed == 0, "{found:?}");
}

#[test]
#[ignore = "long run"]
fn puts_and_scans_are_answered_if_clients_wait_longer_than_members_do() {
    for request in [new_put, cold_scan] {
        let cluster = slow_cluster();
        let rush = Rush::new(&cluster.client, ip_of(A)..=ip_of(C));
        let capacity = capacity(&cluster.world, &rush, request);
        let began = cluster.world.now();
        offer(&rush, 2 * capacity, 32 * SECOND, 10 * SECOND, request);
        // The members first finish the work of the requests that have timed out.
        let found = count_outcomes(&cluster.world, &rush, began + 26 * SECOND..);
        assert!(found.answered as u32 >= 6 * capacity * 8 / 10 && found.given_up + found.failed == 0, "{found:?}");
    }
}

#[test]
#[ignore = "long run"]
fn a_frozen_member_begins_no_limit() {
    let cluster = TestCluster::running(1);
    let rush = Rush::new(&cluster.client, ip_of(A)..=ip_of(A));
    // Only the first kind needs the frozen member, and the second keeps the node's replies coming.
    let request = |number| put_with(if number % 2 == 0 { "consistency=all" } else { "" }, &format!("k{number}"), "v");
    offer(&rush, 400, 4 * SECOND, TIMEOUT, request);
    cluster.world.run_for(SECOND);
    cluster.world.pause(ip_of(C));
    let found = count_outcomes(&cluster.world, &rush, ..);
    assert!(found.given_up > 50 && found.refused == 0, "{found:?}");
}

#[test]
#[ignore = "long run"]
fn a_member_whose_disk_hangs_does_not_get_the_writes_refused_that_do_not_need_it() {
    for starts_late in [false, true] {
        let cluster = TestCluster::running(1);
        let world = &cluster.world;
        world.widen_sockets();
        world.end_stalls();
        world.disk(ip_of(C)).slow_down(600 * SECOND);
        let [to_all, to_one] = [(); 2].map(|()| Rush::new(&cluster.client, ip_of(A)..=ip_of(A)));
        offer(&to_all, 90, 15 * SECOND, 10 * SECOND, |number| put_with("consistency=all", &format!("k{number}"), "v"));
        if starts_late {
            world.run_for(5 * SECOND);
        }
        offer(&to_one, 10, 10 * SECOND, 10 * SECOND, new_put);
        let found = count_outcomes(world, &to_one, ..);
        assert_eq!(found.answered, 100, "{starts_late}: {found:?}");
    }
}

#[test]
#[ignore = "long run"]
fn transactions_on_one_key_are_answered_although_each_core_sees_few_of_them() {
    const CORES: usize = 4;
    let member = |name: &str| Member { name: name.to_owned(), zone: String::new() };
    let mut cluster = TestCluster::of(1, ["a:1", "b:1", "c:1"].map(member).into(), CORES as u16);
    cluster.nodes.iter_mut().for_each(|node| node.cores = CORES);
    let cluster = cluster.started();
    let world = &cluster.world;
    world.widen_sockets();
    world.end_stalls();
    for node in cluster.nodes() {
        world.disk(ip_of(node)).slow_down(Duration::from_millis(2));
    }
    // The key takes about 50 transactions a second.
    for offered in [65, 100] {
        let rush = Rush::new(&cluster.client, ip_of(A)..=ip_of(C));
        let began = world.now();
        offer(&rush, offered, 20 * SECOND, SECOND, |number| order("popular", number));
        let found = count_outcomes(world, &rush, began + 10 * SECOND..);
        assert!(found.answered >= 10 * 50 * 8 / 10 && found.given_up as u32 <= offered, "{offered}: {found:?}");
        world.run_for(5 * SECOND);
    }
}
