//! Tests of requests and membership changes on full disks. `sim::scenarios::full_cluster` tries whole procedures.

use std::time::Duration;

use super::{A, B, C, D, SETTLE_TIME, TestCluster, ip_of, json, three_members, two_members};
use crate::base::bugs::Bug;
use crate::base::limits::RENEWAL_BYTES_MAX;
use crate::node::tests::client::{get, post, put, put_all};
use crate::node::tests::cluster::epoch_fence::assert_broken_only_by;
use crate::node::tests::cluster::fixture::put_with;
use crate::node::tests::cluster::watch::standalone;
use crate::store::format::compress::Compression;

const ADD_D: &str = r#"{"add":["d:1"]}"#;

impl TestCluster {
    /// Makes the disk so small that only `free_bytes` are left.
    fn leave_free(&self, node: u16, free_bytes: u64) {
        let disk = self.world.disk(ip_of(node));
        disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>() + free_bytes);
    }

    /// Starts the members again with disks of a known size, so that their shards keep reserves.
    fn restart_with_reserves(&self) {
        for node in A..self.members {
            self.world.disk(ip_of(node)).set_capacity(1 << 30);
            self.boot(node);
        }
        self.world.run_for(SETTLE_TIME);
    }

    /// Leaves the node too little space for puts, and waits until it has noticed that.
    fn make_full(&self, node: u16) {
        self.leave_free(node, 256 << 10);
        self.wait_for_health(node, "disk_full");
    }
}

/// Starts three members whose replicas of `k` are all different. A has the oldest, and only C has room.
fn with_three_versions() -> TestCluster {
    let mut cluster = three_members(0);
    cluster.slow_down_streaming(A, 1);
    cluster.restart_with_reserves();
    assert_eq!(cluster.request(A, &put_with("w=3", "k", "old")), "200 OK");
    cluster.make_full(A);
    assert_eq!(cluster.request(A, &put("k", "middle")), "200 OK");
    cluster.make_full(B);
    assert_eq!(cluster.request(C, &put_with("w=1", "k", "new")), "200 OK");
    cluster
}

#[test]
#[ignore = "long run"]
fn a_row_that_full_disks_refuse_fails_no_quorum_read_and_is_kept() {
    let cluster = with_three_versions();
    for node in [A, B, C].repeat(3) {
        assert_eq!(cluster.request(node, &get("/kv/k")), "200 middle");
        assert!(cluster.request(node, &get("/mget?key=k")).contains("middle"));
        assert!(cluster.request(node, &post("/txn", r#"{"items":[{"key":"k"}]}"#)).contains("middle"));
    }
    assert!(cluster.request(C, &get("/kv/k?r=3")).starts_with("503 "));
    assert_eq!(cluster.request(A, &get("/kv/k?r=1")), "200 old", "nothing was written into the reserve");
    cluster.world.disk(ip_of(B)).set_capacity(1 << 30);
    cluster.wait_for_health(B, "\"status\":\"ok\"");
    assert_eq!(cluster.request(C, &get("/kv/k")), "200 new");
}

#[test]
#[ignore = "long run"]
fn a_repair_below_a_forgotten_promise_starts_no_paxos_round() {
    let starts_no_round = |seed| {
        let cluster = three_members(seed);
        cluster.restart_with_reserves();
        cluster.make_full(A);
        assert_eq!(cluster.request(B, &put("k", "new")), "200 OK");
        for key in 0..20 {
            assert_eq!(cluster.request(B, &put_with("if=absent", &format!("later{key}"), "v")), "200 OK");
        }
        // After a restart, a replica must assume that it has promised the ballots of these writes for every key.
        for node in [B, C] {
            cluster.boot(node);
        }
        cluster.world.run_for(SETTLE_TIME);
        let syncs = || [B, C].map(|node| cluster.metric(node, "wal_syncs"));
        (0..20).all(|_| {
            let before = syncs();
            assert_eq!(cluster.request(A, &get("/kv/k")), "200 new");
            let after = syncs();
            // A repair goes to one of them, but a round needs the promises of both.
            before[0] == after[0] || before[1] == after[1]
        })
    };
    // The bug does not show in every world.
    assert_broken_only_by(Bug::RepeatedReadAsksFew, |last_seed| (0..=last_seed).all(starts_no_round));
}

#[test]
#[ignore = "long run"]
fn quorum_reads_work_while_a_full_member_is_replaced() {
    let cluster = with_three_versions();
    cluster.request_change(C, r#"{"replace":{"a:1":"d:1"}}"#);
    cluster.world.run_for(Duration::from_secs(1));
    for node in [A, B, C, D].repeat(3) {
        assert!(cluster.request(node, &get("/kv/k?r=1")).starts_with("200 "));
        assert_eq!(cluster.request(node, &get("/kv/k")), "200 middle");
    }
    assert_eq!(cluster.metric(C, "epoch"), 2, "the change is under way");
}

#[test]
#[ignore = "long run"]
fn the_old_replicas_do_not_decide_a_read_while_the_epoch_of_a_member_is_unknown() {
    assert_broken_only_by(Bug::EpochUnchecked, |_| {
        let cluster = with_three_versions();
        cluster.request_change(C, r#"{"replace":{"a:1":"d:1"}}"#);
        cluster.world.run_for(Duration::from_secs(1));
        assert_eq!(cluster.request(A, &get("/kv/k")), "200 middle");
        // D now has the newest row too, and may have answered with it in the next epoch.
        cluster.world.kill(ip_of(D));
        cluster.request(A, &get("/kv/k")).starts_with("503 ")
    });
}

/// Starts three members of which these are full, and waits until every core knows that.
fn with_full_members(seed: u64, full: &[u16]) -> TestCluster {
    let mut cluster = three_members(seed);
    cluster.slow_down_streaming(A, 1);
    cluster.restart_with_reserves();
    for node in A..=C {
        assert!(cluster.request(node, &put_all("?w=3", keys("old"))).starts_with("200 "));
    }
    full.iter().for_each(|node| cluster.make_full(*node));
    cluster.world.run_for(Duration::from_secs(1));
    cluster
}

/// Returns enough keys for every shard.
fn keys(prefix: &str) -> impl Iterator<Item = String> {
    (0..12).map(move |number| format!("{prefix}{number}"))
}

/// True if all kinds of put through these nodes get `507`, and no replica has any of them.
fn refuses_puts(cluster: &TestCluster, nodes: &[u16], query: &str) -> bool {
    let mut puts = vec![put_all(&format!("?{query}"), keys("new"))];
    puts.extend(keys("new").map(|key| put_with(query, &key, "v")));
    puts.push(put_with("if=absent", "new0", "v"));
    puts.push(post("/txn", r#"{"items":[{"key":"new0","value":"v"}]}"#));
    let is_refused = |node, put: &String| {
        let answer = cluster.request(node, &put.replacen("\r\n", "\r\nAccept: application/json\r\n", 1));
        answer.starts_with("507 ") && answer.contains(r#""outcome":"not_applied""#)
    };
    nodes.iter().all(|node| puts.iter().all(|put| is_refused(*node, put)))
        && !cluster.request(A, &get("/scan?consistency=all")).contains("new")
}

#[test]
#[ignore = "long run"]
fn a_put_without_a_quorum_that_has_room_is_stored_nowhere() {
    assert_broken_only_by(Bug::PutSentWithoutRoom, |seed| {
        refuses_puts(&with_full_members(seed, &[A, B]), &[A, B, C], "w=2")
    });
}

#[test]
#[ignore = "long run"]
fn puts_that_the_old_replicas_refuse_do_not_reach_a_joining_member() {
    assert_broken_only_by(Bug::PutSentWithoutRoom, |seed| {
        let cluster = with_full_members(seed, &[A, B, C]);
        cluster.request_change(A, ADD_D);
        cluster.world.run_for(Duration::from_secs(1));
        refuses_puts(&cluster, &[A, B, C], "w=1")
    });
}

#[test]
#[ignore = "long run"]
fn full_members_still_delete_and_puts_resume_within_seconds() {
    let cluster = with_full_members(0, &[A, B]);
    for (node, request) in [
        (A, put_with("w=1", "weak", "v")),
        (A, post("/delete?key=old0&w=3", "")),
        (B, post("/delete?key=old1&if=present", "")),
        (C, post("/txn", r#"{"items":[{"key":"old2","delete":true},{"key":"weak"}]}"#)),
    ] {
        let answer = cluster.request(node, &request);
        assert!(answer.starts_with("200 "), "{request}: {answer}");
    }
    cluster.world.disk(ip_of(B)).set_capacity(1 << 30);
    cluster.world.run_for(Duration::from_secs(2));
    for node in A..=C {
        assert!(cluster.request(node, &put_all("", keys("new"))).starts_with("200 "));
        assert!(cluster.request(node, &put_with("w=3", "all", "v")).starts_with("507 "));
    }
}

#[test]
#[ignore = "long run"]
fn full_disks_renew_a_lock_but_store_no_other_value() {
    let members = |seed| with_full_members(seed, &[]);
    for (cluster, full, nodes) in [(standalone(), A..=A, A..=A), (members(0), A..=B, A..=C), (members(1), A..=C, A..=C)]
    {
        let large = "v".repeat(RENEWAL_BYTES_MAX + 1);
        let of_large = cluster.expect(A, "PUT /kv/large?ttl=1h", &large, "200");
        let of_permanent = cluster.expect(A, "PUT /kv/permanent", "me", "200");
        let mut version = cluster.expect(A, "PUT /kv/k?if=absent&ttl=1h", "me", "200");
        full.for_each(|node| cluster.make_full(node));
        for node in nodes {
            for (line, body) in [("PUT /kv/k?", "me"), ("POST /expire?key=k&", "")] {
                let expiry_ms = cluster.expiry_ms(node);
                cluster.world.run_for(Duration::from_secs(1));
                let line = format!("{line}ttl=1h&if=present,{version} | Idempotency-Key: {version}");
                let renewed = cluster.expect(node, &line, body, "200");
                assert!(renewed > version && cluster.expiry_ms(node) > expiry_ms);
                assert_eq!(cluster.expect(node, &line, body, "200"), renewed, "a retry is recognised");
                assert_eq!(cluster.expect(node, "GET /kv/k", "", "200 me"), renewed);
                version = renewed;
            }
            cluster.expect(node, &format!("PUT /kv/k?if={version}&ttl=1h"), "you", "507");
            cluster.expect(node, &format!("PUT /kv/k?if={version}"), "me", "507");
            cluster.expect(node, &format!("PUT /kv/large?if={of_large}&ttl=1h"), &large, "507");
            cluster.expect(node, &format!("PUT /kv/permanent?if={of_permanent}&ttl=1h"), "me", "507");
        }
        cluster.expect(A, &format!("DELETE /kv/k?if={version}"), "", "200");
    }
}

#[test]
#[ignore = "long run"]
fn full_disks_keep_the_receipts_of_deletions_and_give_stored_answers() {
    for (cluster, full) in [(standalone(), A..=A), (with_full_members(0, &[]), A..=C)] {
        let increment = "POST /incr?key=n | Idempotency-Key: a";
        cluster.expect(A, increment, "", "200 1");
        cluster.expect(A, "PUT /kv/k", "v", "200");
        full.for_each(|node| cluster.make_full(node));
        cluster.expect(A, increment, "", "200 1");
        cluster.expect(A, "POST /incr?key=n | Idempotency-Key: b", "", "507");
        let transaction = r#"{"items":[{"key":"n","if":"present","delete":true},{"key":"k"}]}"#;
        for (key, line, body, status) in [
            ("c", "DELETE /kv/k?if=absent", "", "412"),
            ("d", "DELETE /kv/k?if=present", "", "200"),
            ("e", "POST /txn", transaction, "200"),
        ] {
            let line = format!("{line} | {}", cluster.once(key, SETTLE_TIME));
            let first = cluster.send_line(A, &line, body);
            assert!(first.0.starts_with(status), "{line}: {first:?}");
            assert_eq!(cluster.send_line(A, &line, body), first);
        }
    }
}

#[test]
#[ignore = "long run"]
fn full_disks_evaluate_the_guard_of_a_deletion() {
    let cluster = with_full_members(0, &[]);
    cluster.expect(A, "PUT /kv/lock", "mine", "200");
    cluster.expect(A, "PUT /kv/k", "v", "200");
    (A..=C).for_each(|node| cluster.make_full(node));
    for (holder, deletion, read) in [("other", "412", "200 v"), ("mine", "200", "404")] {
        let body = format!(r#"{{"items":[{{"key":"lock","if_value":"{holder}"}},{{"key":"k","delete":true}}]}}"#);
        cluster.expect(A, "POST /txn", &body, deletion);
        cluster.expect(A, "GET /kv/k", "", read);
    }
}

#[test]
#[ignore = "long run"]
fn a_full_disk_deletes_without_a_receipt_once_those_have_used_up_their_space() {
    let cluster = with_full_members(0, &[]);
    cluster.expect(A, "PUT /kv/read", &"v".repeat(16 << 10), "200");
    (A..=C).for_each(|node| cluster.make_full(node));
    // All receipts lie in the shard of `k`, which is the lowest written key.
    let has_receipt = |number: &usize| {
        let line = format!("POST /txn | Idempotency-Key: {number}");
        let send = || cluster.send_line(A, &line, r#"{"items":[{"key":"read"},{"key":"k","delete":true}]}"#).0;
        let answers = [send(), send()];
        assert!(answers.iter().all(|answer| answer.starts_with("200 ")), "{number}: {:.200}", answers[1]);
        answers[0] == answers[1]
    };
    let receipts = (0..200).take_while(has_receipt).count();
    assert!((1..200).contains(&receipts), "{receipts}");
    cluster.expect(A, &format!("DELETE /kv/k?if=present | {}", cluster.once("a", SETTLE_TIME)), "", "412");
    cluster.expect(A, &format!("DELETE /kv/k | {}", cluster.once("b", SETTLE_TIME)), "", "200");
}

#[test]
#[ignore = "long run"]
fn writes_that_a_full_member_has_missed_do_not_hold_up_the_first_change() {
    let mut cluster = three_members(0);
    cluster.adjust = Box::new(|config| config.tunables.hint_bytes_per_member_max = 1);
    cluster.restart_with_reserves();
    cluster.make_full(C);
    assert_eq!(cluster.request(A, &put("k", "v")), "200 OK");
    cluster.world.run_for(Duration::from_secs(1));
    assert!(cluster.metric(A, "dirty_slices") > 0);
    cluster.apply_change(A, ADD_D);
    assert!(cluster.request(D, &get("/kv/k")).ends_with('v'));
}

#[test]
#[ignore = "long run"]
fn a_full_member_closes_the_promise_whose_row_it_has_refused() {
    let cluster = three_members(0);
    cluster.restart_with_reserves();
    let links = [(A, B), (B, A), (A, C), (C, A), (B, C), (C, B)].map(|(from, to)| (ip_of(from), ip_of(to)));
    let set_delays = |delay| links.iter().for_each(|(from, to)| cluster.world.delay_link(*from, *to, delay));
    set_delays(Duration::from_millis(100));
    // The writes begin at different times, so that C is cut off between the two phases of some.
    let keys: Vec<String> = (0..12).map(|key| format!("k{key}")).collect();
    let mut clients = Vec::new();
    for key in &keys {
        clients.push(cluster.start_request(A, &put_with("if=absent", key, "v")));
        cluster.world.run_for(Duration::from_millis(50));
    }
    links[2..].iter().for_each(|(from, to)| cluster.world.partition(*from, *to));
    cluster.make_full(C);
    let keys_on_c = || keys.iter().filter(|key| cluster.request(C, &get(&format!("/kv/{key}?r=1"))) == "200 v").count();
    let before = keys_on_c();
    cluster.world.heal();
    set_delays(Duration::ZERO);
    cluster.world.run_for(SETTLE_TIME);
    cluster.wait_for_health(C, "disk_full");
    assert!(keys_on_c() > before, "only the rounds that close its promises can bring C a value");
    cluster.apply_change(A, r#"{"replace":{"c:1":"d:1"}}"#);
}

#[test]
#[ignore = "long run"]
fn a_member_votes_although_other_programs_have_filled_its_disk() {
    let cluster = three_members(0);
    cluster.restart_with_reserves();
    super::fill(&cluster, A, "consistency=all", super::KEYS);
    cluster.world.run_for(SETTLE_TIME);
    (A..=C).for_each(|node| cluster.leave_free(node, 0));
    cluster.apply_change(A, ADD_D);
    cluster.assert_has_all_keys(D, "consistency=quorum");
}

#[test]
#[ignore = "long run"]
fn a_single_node_serves_while_it_grows_by_a_node_that_is_full() {
    let mut cluster = TestCluster::new(0);
    cluster.members = 1;
    cluster.replication_factor = 1;
    cluster.boot(A);
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    super::fill(&cluster, A, "w=1", super::KEYS);
    cluster.stop(A);
    cluster.members = 2;
    cluster.boot(B);
    cluster.leave_free(B, 256 << 10);
    cluster.world.run_for(SETTLE_TIME);
    [A, C].into_iter().for_each(|node| cluster.boot(node));
    cluster.world.run_for(SETTLE_TIME);
    cluster.assert_has_all_keys(A, "r=1");
    cluster.world.disk(ip_of(B)).set_capacity(1 << 30);
    cluster.world.run_for(SETTLE_TIME * 2);
    assert_eq!(cluster.stored_epoch(A).list.names(), ["a:1", "b:1"], "{:#?}", cluster.setup(A).log.borrow());
    cluster.assert_has_all_keys(B, "r=1");
}

#[test]
#[ignore = "long run"]
fn the_progress_of_compressed_tables_and_blob_files_follows_the_time() {
    for blob_threshold in [None, Some(64)] {
        let mut cluster = two_members(0, 1);
        cluster.adjust = Box::new(move |config| {
            config.compression = Compression::Lz4;
            config.blob_threshold = blob_threshold;
            config.store.memtable_bytes = 8 << 10;
            config.store.l0_files_max = 1;
            config.store.keys_per_block_max = 2;
            config.cluster.as_mut().unwrap().reconfig.move_rate = 12 << 10;
        });
        (A..=B).for_each(|node| cluster.boot(node));
        (A..=B).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
        let mut rng = fastrand::Rng::with_seed(0);
        for key in 0..300 {
            // Compression halves these values.
            let half: String = std::iter::repeat_with(|| rng.alphanumeric()).take(1000).collect();
            assert_eq!(cluster.request(A, &put(&format!("k{key}"), &half.repeat(2))), "200 OK");
        }
        cluster.request_change(A, r#"{"replace":{"b:1":"c:1"}}"#);
        let mut shares = Vec::new();
        loop {
            cluster.world.run_for(Duration::from_secs(1));
            let change = json(&cluster.request(B, &get("/cluster")))["change"].clone();
            let (Some(left), Some(all)) = (change["bytes_left"].as_f64(), change["bytes"].as_f64()) else {
                break;
            };
            shares.push(1.0 - left / all);
        }
        assert!(shares.len() > 20, "{shares:?}");
        for (second, share) in (1..).zip(&shares) {
            let truth = f64::from(second) / shares.len() as f64;
            assert!((share - truth).abs() < 0.1, "{blob_threshold:?}, second {second}: {shares:.2?}");
        }
    }
}
