//! Tests that history outlasts changes of the members.

use super::*;
use crate::cluster::ring::Member;

const D: u16 = 3;
const KEYS: usize = 30;

fn put_all(cluster: &TestCluster, value: &str) {
    for key in 0..KEYS {
        cluster.expect(A, &format!("PUT /kv/k{key}"), value, "200");
    }
}

/// Overwrites all keys, and returns a time at which they had their old values.
fn overwrite_all(cluster: &TestCluster) -> u64 {
    put_all(cluster, "old");
    let at = cluster.mark_ms();
    put_all(cluster, "new");
    at
}

#[track_caller]
fn assert_all_old(cluster: &TestCluster, node: u16, at: u64, level: &str) {
    let scan = cluster.request(node, &get(&format!("/scan?prefix=k&at={at}&consistency={level}")));
    assert_eq!(scan.matches("old").count(), KEYS, "{scan} {:#?}", cluster.setup(node).log.borrow());
}

/// Starts four members, of which D has no history. Returns the rules of D too.
fn with_one_member_without_history() -> (TestCluster, Latest<PrefixRules>) {
    let member = |name: &str| Member { name: name.to_owned(), zone: String::new() };
    let mut cluster = TestCluster::of(1, ["a:1", "b:1", "c:1", "d:1"].map(member).into(), SHARDS);
    cluster.quorum = 2;
    cluster.setup(D).shards.set(2);
    cluster.wipe(D, 200);
    let rules_of_d = cluster.keep_history(Duration::ZERO);
    cluster.boot(D);
    cluster.keep_history(HOUR);
    (A..=C).for_each(|node| cluster.boot(node));
    cluster.nodes().for_each(|node| cluster.wait_for_health(node, HEALTHY));
    cluster.world.run_for(Duration::from_secs(2));
    (cluster, rules_of_d)
}

#[test]
#[ignore = "long run"]
fn removing_a_member_whose_history_has_just_begun_keeps_the_past() {
    let (cluster, rules_of_d) = with_one_member_without_history();
    let at = overwrite_all(&cluster);
    rules_of_d.set(rules(HOUR));
    cluster.world.run_for(Duration::from_secs(2));
    cluster.apply_change(A, r#"{"remove":["d:1"]}"#);
    assert_all_old(&cluster, A, at, "all");
}

#[test]
#[ignore = "long run"]
fn a_member_without_a_window_passes_on_the_past_of_the_others() {
    let (cluster, _) = with_one_member_without_history();
    // B misses the old values for good. Of the keys of A, B and D, only A then has the past, and C must be sent it.
    cluster.world.kill(ip_of(B));
    put_all(&cluster, "old");
    let at = cluster.mark_ms();
    cluster.stop(A);
    cluster.lose_hints(A);
    (A..=B).for_each(|node| cluster.boot(node));
    cluster.nodes().for_each(|node| cluster.wait_for_health(node, HEALTHY));
    put_all(&cluster, "new");
    cluster.apply_change(A, r#"{"remove":["d:1"]}"#);
    cluster.world.kill(ip_of(A));
    cluster.world.run_for(Duration::from_secs(5));
    assert_all_old(&cluster, B, at, "quorum");
}

#[test]
fn a_single_node_keeps_its_history_while_it_grows() {
    let mut cluster = TestCluster::new(1);
    cluster.members = 1;
    cluster.adjust = Box::new(|config| {
        config.prefix_rules = Some(Latest::new(rules(HOUR)));
        config.cluster = None;
    });
    cluster.boot(A);
    let at = overwrite_all(&cluster);
    cluster.stop(A);
    cluster.keep_history(HOUR);
    cluster.members = 0;
    cluster.nodes().for_each(|node| cluster.boot(node));
    cluster.wait_for_health(A, HEALTHY);
    assert_all_old(&cluster, A, at, "all");
    cluster.apply_change(A, r#"{"add":["b:1","c:1"]}"#);
    cluster.world.kill(ip_of(A));
    cluster.world.run_for(Duration::from_secs(5));
    assert_all_old(&cluster, B, at, "quorum");
}

/// Starts three members with W = R = 2 and history.
fn with_history() -> TestCluster {
    let mut cluster = with_majorities(1);
    cluster.keep_history(HOUR);
    cluster.started()
}

/// Stops all nodes, starts the members of the settings with `-reform`, and gives them time to fetch their past.
fn reform(cluster: &mut TestCluster) {
    // The flag counts again only after a start without it.
    for reforms in [false, true] {
        cluster.reforms = reforms;
        restart_members(cluster);
    }
}

fn restart_members(cluster: &TestCluster) {
    cluster.nodes().for_each(|node| cluster.world.kill(ip_of(node)));
    for node in 0..cluster.members {
        cluster.launch(node);
    }
    cluster.world.run_for(Duration::from_secs(12));
}

#[test]
fn a_wrong_replication_factor_on_one_member_erases_nothing() {
    let mut cluster = with_history();
    let at = overwrite_all(&cluster);
    for (replication_factor, reforms) in [(2, true), (3, false)] {
        (cluster.replication_factor, cluster.reforms) = (replication_factor, reforms);
        cluster.boot(C);
        cluster.world.run_for(Duration::from_secs(8));
    }
    assert_all_old(&cluster, C, at, "all");
}

#[test]
#[ignore = "long run"]
fn a_wrong_list_erases_nothing_although_another_replica_has_no_history() {
    let (mut cluster, _) = with_one_member_without_history();
    let at = overwrite_all(&cluster);
    for (members, reforms) in [(2, true), (4, false)] {
        (cluster.members, cluster.reforms) = (members, reforms);
        cluster.boot(B);
        cluster.world.run_for(Duration::from_secs(8));
    }
    assert_all_old(&cluster, A, at, "quorum");
}

#[test]
#[ignore = "long run"]
fn history_follows_its_keys_when_all_members_have_other_settings() {
    let mut cluster = with_history();
    let before = overwrite_all(&cluster);
    (cluster.replication_factor, cluster.quorum) = (1, 1);
    reform(&mut cluster);
    assert_all_old(&cluster, A, before, "all");
    // Only one member has each of these rows, so B and C must fetch those of A.
    let between = overwrite_all(&cluster);
    cluster.replication_factor = 3;
    reform(&mut cluster);
    cluster.world.kill(ip_of(A));
    cluster.world.run_for(Duration::from_secs(5));
    for at in [before, between] {
        assert_all_old(&cluster, B, at, "quorum");
    }
}

#[test]
#[ignore = "long run"]
fn history_outlasts_a_move_of_all_members_that_begins_with_a_typo() {
    let (mut cluster, rules_of_d) = with_one_member_without_history();
    rules_of_d.set(rules(HOUR));
    cluster.world.run_for(Duration::from_secs(5));
    let at = overwrite_all(&cluster);
    cluster.identities.iter_mut().for_each(|member| member.name.replace_range(2.., "2"));
    cluster.nodes().for_each(|node| cluster.world.kill(ip_of(node)));
    cluster.identities[usize::from(D)].name.push('0');
    (A..=C).for_each(|node| cluster.boot(node));
    assert!(cluster.expect_error(A, "/kv/k0", 503, "joining").contains("waits for d:20,"));
    cluster.identities[usize::from(D)].name.pop();
    restart_members(&cluster);
    assert_all_old(&cluster, A, at, "all");
}

#[test]
fn history_outlasts_a_list_that_omits_fewer_than_half_of_the_replicas() {
    let mut cluster = with_history();
    let at = overwrite_all(&cluster);
    cluster.members = 2;
    reform(&mut cluster);
    assert_all_old(&cluster, A, at, "all");
}

#[test]
#[ignore = "long run"]
fn other_settings_show_no_past_of_which_one_member_has_lost_its_part() {
    for is_omitted in [true, false] {
        let mut cluster = TestCluster::new(1);
        cluster.replication_factor = 1;
        cluster.keep_history(HOUR);
        let mut cluster = cluster.started();
        let at = overwrite_all(&cluster);
        if is_omitted {
            cluster.members = 2;
        } else {
            cluster.keep_history(Duration::ZERO);
            cluster.boot(C);
            cluster.world.run_for(Duration::from_secs(2));
            cluster.keep_history(HOUR);
            cluster.replication_factor = 3;
        }
        reform(&mut cluster);
        cluster.expect_error(A, &format!("/scan?prefix=k&at={at}"), 410, "no_history");
    }
}
