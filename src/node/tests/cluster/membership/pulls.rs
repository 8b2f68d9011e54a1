//! Tests of a member that joins empty, and pulls its rows.

use std::collections::BTreeMap;

use super::*;
use crate::base::bugs::{self, Bug};
use crate::base::history::windows::Windows;
use crate::node::api::prefix_rules::PrefixRules;
use crate::node::tests::cluster::epoch_fence::assert_broken_only_by;
use crate::node::tests::cluster::fixture::put_with;
use crate::rt::reload::Latest;

const REPLACE_C: &str = r#"{"replace":{"c:1":"c:1"}}"#;
const ROWS: usize = 24;

/// The value of each key, or `None` if it is deleted.
type Model = BTreeMap<String, Option<String>>;

/// Starts three members with history, tiny tables and tiny pieces. C has lost its disk, and waits to be replaced.
///
/// A and B have different shards, and each has missed writes and deletions of the other for good. Also returns what
/// they have together, and the version of a value of `k00` that only A has.
fn with_lost_member(seed: u64, move_rate: u64) -> (TestCluster, Model, String) {
    let mut cluster = TestCluster::new(seed);
    cluster.on_disk = true;
    cluster.adjust = Box::new(move |config| {
        let windows = Windows::new(Duration::from_secs(3600), &BTreeMap::new());
        config.prefix_rules = Some(Latest::new(PrefixRules::new(&[].into()).with_history(windows)));
        config.blob_threshold = Some(200);
        config.tunables.piece_bytes_max = 400;
        config.cluster.as_mut().unwrap().reconfig.move_rate = move_rate;
    });
    cluster.setup(B).shards.set(2);
    cluster.wipe(B, 101);
    let cluster = cluster.started();
    let mut model = Model::new();
    let mut write = |node, at: usize, value: Option<String>| {
        let key = format!("k{at:02}");
        let line = format!("{} /kv/{key}?w=1", if value.is_some() { "PUT" } else { "DELETE" });
        let version = cluster.expect(node, &line, value.as_deref().unwrap_or_default(), "20");
        model.insert(key, value);
        version
    };
    for at in 0..ROWS {
        write(A, at, Some("first".repeat(1 + at % 2 * 60)));
    }
    cluster.world.run_for(Duration::from_secs(1));
    cluster.nodes().for_each(|node| cluster.world.kill(ip_of(node)));
    let versions = [A, B].map(|node| {
        cluster.boot(node);
        cluster.world.run_for(Duration::from_secs(5));
        write(node, 1 + usize::from(node), None);
        write(node, 3 + usize::from(node), Some("second".to_owned()));
        let version = write(node, 0, Some(format!("of {node}")));
        cluster.stop(node);
        cluster.lose_hints(node);
        version
    });
    cluster.wipe(C, 202);
    cluster.nodes().for_each(|node| cluster.boot(node));
    cluster.world.run_for(Duration::from_secs(5));
    (cluster, model, versions[0].clone())
}

impl TestCluster {
    fn wait_for_epoch(&self, epoch: u64) {
        for _ in 0..100 {
            if self.metric(C, "epoch") == epoch {
                return;
            }
            self.world.run_for(Duration::from_secs(1));
        }
        panic!("{}: {:#?}", self.seed(), self.setup(C).log.borrow());
    }

    /// Kills the other members, and returns true if gets and a scan of C agree with the model.
    fn has_only_c_agree_with(&self, model: &Model) -> bool {
        (A..=B).for_each(|node| self.world.kill(ip_of(node)));
        self.world.run_for(Duration::from_secs(5));
        let live: BTreeMap<_, _> = model.iter().filter(|(_, value)| value.is_some()).collect();
        let is_right = |(key, value): (&String, &Option<String>)| {
            let response = self.request(C, &get(&format!("/kv/{key}?r=1")));
            value.as_ref().map_or(response.starts_with("404 "), |value| response == format!("200 {value}"))
        };
        model.iter().all(is_right) && json(&self.request(C, &get("/scan?r=1"))) == serde_json::json!(live)
    }

    /// Runs until C has installed some rows.
    fn run_until_c_has_pulled(&self) {
        while self.metric(C, "pulled_bytes") == 0 {
            self.world.run_for(Duration::from_millis(100));
        }
        assert_eq!(self.metric(C, "epoch"), 2, "{}", self.seed());
    }
}

fn refills_a_member(seed: u64) -> bool {
    let (cluster, model, _) = with_lost_member(seed, 1 << 30);
    cluster.apply_change(A, REPLACE_C);
    assert!(cluster.metric(C, "pulled_bytes") > 1000 && cluster.metric(C, "blob_files") > 0);
    cluster.has_only_c_agree_with(&model)
}

#[test]
#[ignore = "long run"]
fn a_lost_member_gets_the_newest_row_of_all_survivors() {
    assert_broken_only_by(Bug::MergeSkipsSender, refills_a_member);
}

#[test]
#[ignore = "long run"]
fn a_lost_member_gets_the_tombstones() {
    assert_broken_only_by(Bug::MergeDropsTombstones, |seed| {
        let (cluster, ..) = with_lost_member(seed, 1 << 30);
        cluster.apply_change(A, REPLACE_C);
        // B has missed the deletion.
        cluster.world.kill(ip_of(A));
        cluster.world.run_for(Duration::from_secs(5));
        cluster.request(C, &get("/kv/k01?r=2")).starts_with("404 ")
    });
}

#[test]
#[ignore = "long run"]
fn a_row_that_loses_the_merge_stays_in_history() {
    assert_broken_only_by(Bug::MergeLosersDropped, |seed| {
        let (cluster, _, version) = with_lost_member(seed, 1 << 30);
        cluster.apply_change(A, REPLACE_C);
        cluster.world.kill(ip_of(A));
        cluster.world.run_for(Duration::from_secs(5));
        let response = cluster.request(C, &get(&format!("/kv/k00?at={version}")));
        assert!(response.starts_with("200 "), "{response}");
        response == "200 of 0"
    });
}

#[test]
#[ignore = "long run"]
fn a_watch_on_a_member_that_is_filled_ends_up_with_its_rows() {
    let (cluster, mut model, _) = with_lost_member(0, 500);
    cluster.request_change(A, REPLACE_C);
    cluster.run_until_c_has_pulled();
    let mut watch = cluster.open(C, "/watch?prefix=k", "");
    let mut events = watch.events(Duration::from_secs(1));
    cluster.expect(A, "DELETE /kv/k20?w=2", "", "200");
    model.insert("k20".to_owned(), None);
    cluster.wait_for_epoch(3);
    (A..=B).for_each(|node| cluster.world.kill(ip_of(node)));
    events.extend(watch.events(SETTLE_TIME));

    let mut mirror = Model::new();
    for event in &events {
        if event == "begin" {
            mirror.clear();
        } else if let Some((key, value)) = event.split_once('=') {
            mirror.insert(key.to_owned(), Some(value.to_owned()));
        } else if let Some(key) = event.strip_prefix('-') {
            mirror.remove(key);
        }
    }
    model.retain(|_, value| value.is_some());
    assert_eq!(mirror, model, "{events:?}");
}

#[test]
#[ignore = "long run"]
fn rows_that_were_written_since_the_loss_of_a_disk_are_sent_only_in_bulk() {
    let cluster = three_members(0);
    cluster.wipe(C, 202);
    cluster.boot(C);
    cluster.world.run_for(Duration::from_secs(5));
    fill(&cluster, A, "w=2", KEYS);
    assert!(cluster.metric(A, "dirty_slices") > 0);
    cluster.apply_change(A, REPLACE_C);
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(cluster.metric(A, "dirty_slices"), 0);
    assert_eq!(cluster.metric(C, "memtable_bytes"), 0, "no row has gone through the log");
    (A..=B).for_each(|node| cluster.world.kill(ip_of(node)));
    cluster.wait_for_health(C, "\"state\":\"down\"");
    cluster.assert_has_all_keys(C, "r=1");
}

/// The long run crashes the receiver at every third of its disk operations during the change.
#[test]
#[ignore = "long run"]
fn a_refill_outlasts_a_crash_of_the_receiver_at_any_step() {
    let mut crashes = 0;
    let mut unknown_puts = 0;
    for op in (0..).step_by(sized(97, 3)) {
        let (cluster, mut model, _) = with_lost_member(op, 1 << 30);
        cluster.request_change(A, REPLACE_C);
        let disk = cluster.world.disk(ip_of(C));
        disk.crash_at(disk.ops() + op);
        let mut writes = 0;
        while cluster.world.is_up(ip_of(C)) && cluster.metric(A, "epoch") < 3 {
            let key = format!("k{:02}", 5 + writes % (ROWS - 5));
            let value = format!("write {writes}");
            let response = cluster.request(A, &put_with("w=2", &key, &value));
            if response != "200 OK" {
                // A put that C was to confirm when it crashed may end as unknown, as `guarantees.md` allows.
                assert!(response.contains("outcome: unknown") && !cluster.world.is_up(ip_of(C)), "op {op}: {response}");
                unknown_puts += 1;
                cluster.expect(A, &format!("PUT /kv/{key}?w=2"), &value, "200");
            }
            model.insert(key, Some(value));
            writes += 1;
            cluster.world.run_for(Duration::from_millis(100));
        }
        if cluster.world.is_up(ip_of(C)) {
            break;
        }
        crashes += 1;
        cluster.boot(C);
        cluster.wait_for_epoch(3);
        // Hints bring the writes that C has missed.
        cluster.world.run_for(SETTLE_TIME);
        assert!(cluster.has_only_c_agree_with(&model), "op {op}");
    }
    assert!(crashes > 1, "{crashes}");
    eprintln!("{unknown_puts} puts have ended as unknown in {crashes} crashes");
    assert!(unknown_puts <= 2, "{unknown_puts}");
}

#[test]
#[ignore = "long run"]
fn a_restarted_receiver_resumes_after_its_last_piece() {
    let mut cluster = two_members(1, 3);
    fill(&cluster, A, "w=2", KEYS);
    cluster.slow_down_streaming(A, 10_000);
    cluster.adjust = Box::new(|config| config.tunables.piece_bytes_max = 3000);
    cluster.boot(C);
    cluster.request_change(A, ADD_C);
    cluster.world.run_for(Duration::from_secs(6));
    let before = cluster.metric(C, "pulled_bytes");
    let all = KEYS as u64 * 304;
    assert!((all / 8..all * 7 / 8).contains(&before), "{before}");
    assert!(cluster.metric(A, "moving_bytes") > 0);
    cluster.world.crash(ip_of(C));
    cluster.boot(C);
    cluster.wait_for_epoch(3);
    assert!(before + cluster.metric(C, "pulled_bytes") < all + 10_000);
    assert_eq!(cluster.metric(C, "memtable_bytes"), 0, "no row has gone through the log");
    (A..=B).for_each(|node| cluster.world.kill(ip_of(node)));
    cluster.wait_for_health(C, "\"state\":\"down\"");
    cluster.assert_has_all_keys(C, "r=1");
}

#[test]
#[ignore = "long run"]
fn a_refill_waits_for_a_sender_that_crashes() {
    for seed in seeds(4) {
        let (cluster, model, _) = with_lost_member(seed, 500);
        cluster.request_change(A, REPLACE_C);
        cluster.run_until_c_has_pulled();
        cluster.world.crash(ip_of(B));
        cluster.world.run_for(SETTLE_TIME);
        assert!(cluster.metric(C, "epoch") == 2 && cluster.logged(C, "b:1 cannot be reached"), "SEED={seed}");
        cluster.boot(B);
        cluster.wait_for_epoch(3);
        assert!(cluster.has_only_c_agree_with(&model), "SEED={seed}");
    }
}

#[test]
#[ignore = "long run"]
fn rows_are_pushed_if_a_sender_would_read_them_too_often() {
    let (cluster, model, _) = with_lost_member(0, 1 << 30);
    cluster.setup(C).shards.set(17);
    cluster.wipe(C, 203);
    cluster.boot(C);
    cluster.world.run_for(Duration::from_secs(5));
    cluster.apply_change(A, REPLACE_C);
    assert!(cluster.logged(C, "as writes: b:1 would have to read its rows too often"));
    assert_eq!(cluster.metric(C, "pulled_bytes"), 0);
    assert!(cluster.has_only_c_agree_with(&model));
}

#[test]
#[ignore = "long run"]
fn sizes_of_prefixes_and_expiry_times_are_right_on_a_new_member() {
    let mut cluster = two_members(1, 1);
    cluster.adjust = Box::new(|config| {
        let rules = PrefixRules::new(&[].into()).with_size_limits([("k".to_owned(), 1 << 20)].into());
        config.prefix_rules = Some(Latest::new(rules));
    });
    cluster.nodes().for_each(|node| cluster.boot(node));
    (A..=B).for_each(|node| cluster.wait_for_health(node, "\"status\":\"ok\""));
    for at in 10..50 {
        let ttl = if at % 2 == 0 { "1m" } else { "1h" };
        cluster.expect(A, &format!("PUT /kv/k{at}?ttl={ttl}"), "1234567", "200");
    }
    cluster.apply_change(A, r#"{"replace":{"b:1":"c:1"}}"#);
    assert!(cluster.metric(C, "pulled_bytes") > 0);
    for keys in [40, 20] {
        assert_eq!(cluster.metric(C, "prefix_used_bytes:k"), 10 * keys as u64);
        assert_eq!(cluster.request(C, &get("/scan?prefix=k")).matches("1234567").count(), keys);
        cluster.world.run_for(Duration::from_secs(60));
    }
}

#[test]
#[ignore = "long run"]
fn a_page_that_is_out_of_order_is_pulled_again() {
    let (cluster, model, _) = with_lost_member(1, 1 << 30);
    bugs::inject(Some(Bug::PulledRowRepeated));
    cluster.request_change(A, REPLACE_C);
    cluster.world.run_for(SETTLE_TIME);
    bugs::inject(None);
    assert!(cluster.logged(C, "has sent rows out of order"));
    assert_eq!((cluster.metric(C, "epoch"), cluster.metric(C, "pulled_bytes")), (2, 0));
    cluster.wait_for_epoch(3);
    assert!(cluster.has_only_c_agree_with(&model));
}

#[test]
#[ignore = "long run"]
fn a_full_receiver_waits_for_space_and_takes_deletions() {
    let cluster = two_members(1, 3);
    let value = "v".repeat(100_000);
    for at in 0..100 {
        cluster.expect(A, &format!("PUT /kv/k{at}"), &value, "200");
    }
    let disk = cluster.world.disk(ip_of(C));
    disk.set_capacity(12 << 20);
    cluster.boot(C);
    cluster.request_change(A, r#"{"add":["c:1"],"force":true}"#);
    cluster.world.run_for(SETTLE_TIME);
    assert!(cluster.metric(C, "pulled_bytes") > 0 && cluster.metric(C, "epoch") == 2);
    assert!(cluster.logged(A, "c:1 refuses rows: Full"), "{:#?}", cluster.setup(A).log.borrow());
    let moved_bytes = || [A, B].map(|sender| cluster.metric(sender, "moved_bytes"));
    let before = moved_bytes();
    cluster.world.run_for(Duration::from_secs(10));
    assert_eq!(moved_bytes(), before, "no page is pulled without room");
    cluster.expect(A, "DELETE /kv/k0?consistency=all", "", "200");
    disk.set_capacity(1 << 30);
    cluster.wait_for_epoch(3);
    (A..=B).for_each(|node| cluster.world.kill(ip_of(node)));
    cluster.wait_for_health(C, "\"state\":\"down\"");
    assert_eq!(cluster.request(C, &get("/scan?prefix=k&r=1")).matches("\"k").count(), 99);
}

#[test]
#[ignore = "long run"]
fn a_cancelled_refill_leaves_no_unlisted_table() {
    let mut cluster = two_members(1, 3);
    fill(&cluster, A, "w=2", KEYS);
    cluster.slow_down_streaming(A, 4_000);
    cluster.request_change(A, ADD_C);
    cluster.world.run_for(Duration::from_secs(4));
    let tables = || {
        let files = cluster.world.disk(ip_of(C)).files();
        files
            .iter()
            .filter(|(path, _)| path.starts_with("/data/shards") && path.to_string_lossy().contains(".sst"))
            .count()
    };
    assert!(tables() > 0 && cluster.metric(C, "pulled_bytes") == 0);
    cluster.expect(A, "DELETE /cluster", "", "202");
    cluster.world.run_for(SETTLE_TIME);
    assert_eq!(tables(), 0);
    cluster.adjust = Box::new(|_| ());
    cluster.boot(A);
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    cluster.apply_change(A, ADD_C);
    cluster.assert_has_all_keys(C, "r=1");
}
