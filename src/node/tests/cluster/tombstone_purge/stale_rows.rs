//! Tests of the rows that former replicas keep after a change of the settings.

use super::*;
use crate::cluster::ring::Topology;

const SHORT_GRACE: Duration = Duration::from_secs(10);

/// Starts the first `members` nodes, and writes the keys `gone0`, `gone1` and so on to all their replicas.
fn start(members: u16, replication_factor: u16) -> TestCluster {
    let mut cluster = TestCluster::new(1);
    cluster.gc_grace = Some(SHORT_GRACE);
    cluster.members = members;
    restart_with(&mut cluster, &Vec::from_iter(0..members), replication_factor.into());
    for at in 0..DELETED_KEYS {
        cluster.expect(A, &format!("PUT /kv/gone{at}?consistency=all"), "old", "200");
    }
    cluster
}

/// Restarts these nodes with `-reform`, which allows any settings, and the given N.
fn reform_with(cluster: &mut TestCluster, nodes: &[u16], replication_factor: usize) {
    cluster.reforms = true;
    assert_eq!(restart_with(cluster, nodes, replication_factor), 0);
    cluster.reforms = false;
}

/// Restarts these nodes with the given N in their settings. Returns how many refuse that for their stale rows.
fn restart_with(cluster: &mut TestCluster, nodes: &[u16], replication_factor: usize) -> usize {
    cluster.replication_factor = replication_factor;
    nodes.iter().for_each(|node| cluster.world.kill(ip_of(*node)));
    for &node in nodes {
        cluster.launch(node);
    }
    cluster.world.run_for(Duration::from_secs(4));
    let results = nodes.iter().map(|node| format!("{:?}", cluster.setup(*node).core_results.take()));
    let refusals: Vec<String> = results.filter(|results| results.contains("Err")).collect();
    assert!(refusals.iter().all(|refusal| refusal.contains("could bring deleted keys back")), "{refusals:?}");
    refusals.len()
}

/// Deletes half of the keys, and lets these nodes purge what they may.
fn delete_half(cluster: &TestCluster, nodes: &[u16]) {
    for at in 0..DELETED_KEYS / 2 {
        cluster.request(nodes[0], &post(&format!("/delete?key=gone{at}&consistency=all"), ""));
    }
    cluster.world.run_for(SHORT_GRACE + Duration::from_secs(2));
    for &node in nodes {
        cluster.expect(node, "POST /compact", "", "200");
    }
    cluster.world.run_for(Duration::from_secs(2));
}

fn assert_all_find(cluster: &TestCluster, keys: usize) {
    (A..cluster.members).for_each(|node| assert_eq!(keys_found(cluster, node), keys, "node {node}"));
}

#[test]
#[ignore = "long run"]
fn a_member_removes_its_stale_rows_before_it_regains_their_slices() {
    // The second way begins with a mistake in one member's settings.
    for starts in [&[(&[A, B, C][..], 3)][..], &[(&[C], 3), (&[C], 2)]] {
        let mut cluster = start(3, 3);
        reform_with(&mut cluster, &[A, B, C], 2);
        delete_half(&cluster, &[A, B, C]);
        assert_eq!(cluster.metric(A, "tombstones"), 0);
        for (nodes, n) in starts {
            reform_with(&mut cluster, nodes, *n);
        }
        assert_all_find(&cluster, DELETED_KEYS / 2);
    }
}

#[test]
#[ignore = "long run"]
fn a_voted_change_removes_stale_rows_first() {
    let mut cluster = start(3, 3);
    reform_with(&mut cluster, &[A, B, C], 2);
    delete_half(&cluster, &[A, B, C]);
    let change = r#"{"set":{"n":3}}"#;
    assert!(cluster.request(A, &post("/cluster", change)).contains("must first clean up"));
    cluster.world.run_for(SETTLE_TIME);
    cluster.apply_change(A, change);
    assert_all_find(&cluster, DELETED_KEYS / 2);
}

#[test]
#[ignore = "long run"]
fn the_only_copy_is_taken_back_after_a_moment_or_from_a_name_that_never_started() {
    for (nodes, pause) in [(&[A, B, C][..], Duration::ZERO), (&[A, B], SHORT_GRACE)] {
        let mut cluster = start(2, 2);
        reform_with(&mut cluster, &[A, B], 1);
        cluster.world.run_for(SHORT_GRACE);
        cluster.members = 3;
        reform_with(&mut cluster, nodes, 1);
        cluster.world.run_for(pause);
        cluster.world.kill(ip_of(C));
        cluster.members = 2;
        reform_with(&mut cluster, &[A, B], 1);
        assert_all_find(&cluster, DELETED_KEYS);
    }
}

#[test]
fn old_rows_that_no_member_can_replace_are_refused_and_both_ways_out_work() {
    let mut cluster = start(3, 1);
    let move_to = |cluster: &mut TestCluster, port: &str| {
        cluster.identities.iter_mut().for_each(|member| member.name.replace_range(2.., port));
        restart_with(cluster, &[A, B, C], 1)
    };
    assert_eq!(move_to(&mut cluster, "2"), 0);
    cluster.world.run_for(SHORT_GRACE);
    for (port, reforms) in [("2", false), ("1", true)] {
        assert!(move_to(&mut cluster, "1") > 0);
        cluster.reforms = reforms;
        assert_eq!(move_to(&mut cluster, port), 0);
        assert_all_find(&cluster, DELETED_KEYS);
    }
}

#[test]
fn the_only_replica_keeps_its_tombstones_until_the_former_one_has_sent_its_rows() {
    let mut cluster = start(3, 1);
    cluster.world.kill(ip_of(C));
    cluster.adjust = Box::new(|config| {
        let settings = config.cluster.as_mut().expect("a member");
        settings.topology = Topology::new(settings.topology.members().to_vec(), 1, 1).expect("valid");
    });
    reform_with(&mut cluster, &[A, B], 1);
    delete_half(&cluster, &[A, B]);
    assert!(cluster.metric(A, "tombstones") + cluster.metric(B, "tombstones") > 0);
    reform_with(&mut cluster, &[C], 1);
    delete_half(&cluster, &[A, B, C]);
    (A..=C).for_each(|node| assert_eq!(cluster.metric(node, "tombstones"), 0));
}

#[test]
fn a_dropped_hint_does_not_make_a_former_replica_send_its_rows() {
    let mut cluster = start(3, 3);
    cluster.adjust = Box::new(|config| config.tunables.hint_bytes_per_member_max = 0);
    reform_with(&mut cluster, &[A, B, C], 2);
    let ring = Ring::new(&cluster.config(A).cluster.expect("a member").topology);
    let is_foreign = |key: &String| !ring.is_replica(Partitioner::UNGROUPED.hash(key.as_bytes()).slice(), NodeId(A));
    let key = (0..).map(|at| format!("k{at}")).find(is_foreign).expect("endless");
    cluster.world.kill(ip_of(C));
    wait_for_peer_state(&cluster, A, C, "down");
    write(&cluster, A, (&key, Some("v")), 1);
    assert_eq!((cluster.metric(A, "hints_dropped"), cluster.metric(A, "dirty_slices")), (1, 0));
}

#[test]
fn a_member_that_was_never_met_is_named_as_the_reason_why_nothing_is_purged() {
    let mut cluster = start(2, 1);
    cluster.members = 3;
    reform_with(&mut cluster, &[A, B], 1);
    cluster.world.run_for(SHORT_GRACE);
    let purge_warning = warning(&cluster, A);
    assert_eq!((&purge_warning["reason"], &purge_warning["members"]), (&json!("member_down"), &json!(["c:1"])));
    cluster.boot(C);
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(warning(&cluster, A), Value::Null);
}

/// Makes a backup of a node, and returns its files with the paths of a data directory.
fn back_up(cluster: &TestCluster, node: u16) -> Files {
    cluster.world.disk(ip_of(node)).write(Path::new("/data/NODE"), &checksummed::encode(&json!({ "format": 1 })));
    cluster.expect(node, "POST /backup?name=b", "", "20");
    let moved = |path: &Path| Some(Path::new("/data").join(path.strip_prefix("/data/backups/b").ok()?));
    cluster.snapshot(node).into_iter().filter_map(|(path, bytes)| Some((moved(&path)?, bytes))).collect()
}

#[test]
fn a_restore_resumes_the_hand_over_that_its_backup_has_interrupted() {
    let mut cluster = start(2, 1);
    cluster.members = 3;
    reform_with(&mut cluster, &[A, B], 1);
    for (node, files) in [A, B].map(|node| (node, back_up(&cluster, node))) {
        cluster.replace_files(node, &files);
        let identity: Value = checksummed::decode(cluster.file(node, "NODE").as_bytes(), 1).unwrap();
        cluster.setup(node).uuid.set(u128::from_str_radix(identity["node_uuid"].as_str().unwrap(), 16).unwrap());
    }
    restart_with(&mut cluster, &[A, B, C], 1);
    assert_all_find(&cluster, DELETED_KEYS);
}

#[test]
fn a_backup_has_no_record_that_a_restore_would_falsify() {
    let cluster = start_purging_cluster(0);
    cluster.world.run_for(SETTLE_TIME);
    let records = || {
        let [has_repair, has_clock] = ["shards/0000/REPAIR", "CLOCK"].map(|name| !cluster.file(A, name).is_empty());
        [has_repair, has_clock, watermarks(&cluster, A).purgeable_ms > 0]
    };
    assert_eq!(records(), [true; 3]);
    cluster.replace_files(A, &back_up(&cluster, A));
    assert_eq!(records(), [false; 3]);
}

/// Runs A and B with a list whose third member never starts. Then it empties B, and starts all with the right list.
fn assert_no_loss_when_b_is_emptied(cluster: &mut TestCluster, third_name: &str) {
    cluster.identities[usize::from(C)].name = third_name.to_owned();
    reform_with(cluster, &[A, B], 1);
    cluster.world.run_for(SHORT_GRACE);

    cluster.identities[usize::from(C)].name = "c:1".to_owned();
    cluster.wipe(B, 201);
    cluster.setup(A).accept.replace(vec![NodeId(B)]);
    assert_eq!(restart_with(cluster, &[A, B, C], 1), 0);
    assert_all_find(cluster, DELETED_KEYS);
    assert!(!cluster.file(A, "MEMBERS").contains("provisional"));
}

/// A single node hands rows over to B under a list whose third member never starts, and B is then emptied.
#[test]
fn a_growth_that_is_begun_again_with_empty_members_loses_no_key() {
    for third_name in ["c:1", "c:10"] {
        let mut cluster = TestCluster::new(1);
        cluster.gc_grace = Some(SHORT_GRACE);
        cluster.adjust = Box::new(|config| config.cluster = None);
        cluster.boot(A);
        for at in 0..DELETED_KEYS {
            cluster.expect(A, &format!("PUT /kv/gone{at}"), "old", "200");
        }
        cluster.adjust = Box::new(|_| ());
        assert_no_loss_when_b_is_emptied(&mut cluster, third_name);
    }
}

/// A list settles while B has no space for its rows. B gets them under a mistyped list, and is then emptied.
#[test]
fn a_slice_that_was_owed_under_the_settled_list_is_provisional_under_the_next() {
    let mut cluster = start(1, 1);
    cluster.stop(A);
    cluster.members = 2;
    cluster.boot(B);
    let disk = cluster.world.disk(ip_of(B));
    disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum());
    cluster.world.run_for(SETTLE_TIME);
    cluster.boot(A);
    cluster.world.run_for(SETTLE_TIME);
    assert!(!cluster.file(A, "MEMBERS").contains("provisional"), "the list has settled");
    assert!(cluster.metric(A, "dirty_slices") > 0, "the slices are still owed");

    disk.set_capacity(1 << 40);
    cluster.members = 3;
    assert_no_loss_when_b_is_emptied(&mut cluster, "c:10");
}

#[test]
fn members_return_to_their_former_addresses() {
    for n in [1, 3] {
        let mut cluster = start(3, n);
        if n == 1 {
            // The move leaves stale rows behind, which the members take back only within `GC_GRACE`.
            cluster.gc_grace = Some(100 * SHORT_GRACE);
        }
        for port in ["2", "1"] {
            for member in &mut cluster.identities {
                member.name.replace_range(2.., port);
            }
            assert_eq!(restart_with(&mut cluster, &[A, B, C], n.into()), 0);
            // The new names give keys other replicas, which refuse reads until the rows have arrived.
            cluster.world.run_for(Duration::from_secs(3));
            if port == "2" {
                delete_half(&cluster, &[A, B, C]);
            }
            assert_all_find(&cluster, DELETED_KEYS / 2);
        }
    }
}

#[test]
fn a_move_that_also_replaces_a_lost_member_removes_no_last_copy() {
    let mut cluster = start(3, 3);
    reform_with(&mut cluster, &[A, B, C], 1);
    cluster.world.run_for(SHORT_GRACE);
    cluster.wipe(C, 202);
    for member in &mut cluster.identities {
        member.name.replace_range(2.., "2");
    }
    assert!(restart_with(&mut cluster, &[A, B, C], 1) > 0);

    // A still has every row from the time when N was 3.
    cluster.world.kill(ip_of(B));
    cluster.world.kill(ip_of(C));
    cluster.members = 1;
    cluster.reforms = true;
    assert_eq!(restart_with(&mut cluster, &[A], 1), 0);
    assert_all_find(&cluster, DELETED_KEYS);
}

#[test]
fn the_advice_for_a_name_that_was_never_met_is_to_correct_the_list() {
    for (members, name) in [(1, "b:1"), (2, "c:1")] {
        let mut cluster = start(members, 1);
        cluster.members += 1;
        reform_with(&mut cluster, &Vec::from_iter(0..members), 1);
        for change in [json!({"remove": [name]}), json!({"remove": [name], "lost": [name]})] {
            let refusal = cluster.request(A, &post("/cluster", &change.to_string()));
            assert!(refusal.contains("correct -peers"), "{refusal}");
            assert!(!["-force", "-lost", "-reform"].iter().any(|flag| refusal.contains(flag)), "{refusal}");
        }
    }
}

#[test]
fn a_member_with_a_damaged_list_does_not_run_alone() {
    let mut cluster = start(2, 2);
    cluster.stop(A);
    cluster.world.disk(ip_of(A)).write(Path::new("/data/MEMBERS"), b"damaged");
    cluster.adjust = Box::new(|config| config.cluster = None);
    cluster.launch(A);
    cluster.world.run_for(Duration::from_secs(1));
    assert!(cluster.start_error(A).is_some_and(|error| error.contains("/data/MEMBERS: ")));
    assert_eq!(cluster.file(A, "MEMBERS"), "damaged");
}

#[test]
fn a_damaged_label_of_a_backup_is_reported() {
    let cluster = start(1, 1);
    assert!(!cluster.logged(A, "BACKUP"));
    cluster.world.disk(ip_of(A)).write(Path::new("/data/BACKUP"), b"damaged");
    cluster.boot(A);
    assert!(cluster.logged(A, "/data/BACKUP: "));
}
