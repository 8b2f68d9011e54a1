//! Tests of membership changes. Rows move to their new replicas, the stored epoch overrides the flags, and no node
//! serves from an outdated data directory.

use std::path::PathBuf;
use std::time::Duration;

use super::super::tests::{Client, get, post, put};
use super::{A, B, C, SOON, Town, address, fill, ip_of};
use crate::http::request::Method;
use crate::rt::sim::disk::Fault;

pub(super) const KEYS: usize = 400;
pub(super) const ADD_C: &str = r#"{"add":["c:1"]}"#;

pub(super) type Files = Vec<(PathBuf, Vec<u8>)>;

/// Starts a cluster in which A and B are members with this replication factor, and C waits to be added.
pub(super) fn pair(seed: u64, copies: usize) -> Town {
    let mut town = Town::new(seed);
    (town.members, town.copies, town.quorum) = (2, copies, copies.min(2) as u16);
    (A..=C).for_each(|node| town.boot(node));
    (A..=B).for_each(|node| town.until(node, "\"status\":\"ok\""));
    town
}

impl Town {
    /// Submits a membership change, and asserts that it is accepted.
    pub(super) fn order(&self, node: u16, order: &str) {
        let answer = self.ask(node, &post("/cluster", order));
        assert!(
            answer.starts_with("202 "),
            "{}: {order}: {answer}",
            self.seed()
        );
    }

    /// Submits a membership change, and waits until it has completed.
    pub(super) fn change(&self, node: u16, order: &str) {
        let before = self.metric(node, "epoch");
        self.order(node, order);
        self.world.run_for(SOON);
        assert_eq!(
            self.metric(node, "epoch"),
            before + 2,
            "{}: {order}",
            self.seed()
        );
    }

    /// Asserts that a scan through `node`, with the consistency parameter `level`, returns all `KEYS` keys.
    pub(super) fn has_all(&self, node: u16, level: &str) {
        let scan = self.ask(node, &get(&format!("/scan?prefix=k&{level}")));
        assert_eq!(
            scan.matches("\"k").count(),
            KEYS,
            "{} node {node}: {scan:.200}",
            self.seed()
        );
    }

    /// Asserts that `node` is not ready, and rejects reads and writes with a 503 that contains `words`.
    pub(super) fn refuses(&self, node: u16, words: &str) {
        for request in [get("/get?key=k1&r=1"), get("/scan?r=1"), put("k1", "new")] {
            let answer = self.ask(node, &request);
            assert!(
                answer.starts_with("503 ") && answer.contains(words),
                "{} node {node}: {answer:.200}",
                self.seed()
            );
        }
        assert!(self.ask(node, &get("/ready")).starts_with("503 "));
    }

    pub(super) fn copy_of(&self, node: u16) -> Files {
        self.stop(node);
        self.snapshot(node)
    }

    /// Returns the node's files as a power loss at this moment would leave them.
    pub(super) fn snapshot(&self, node: u16) -> Files {
        let disk = self.world.disk(ip_of(node));
        let files = disk
            .files()
            .into_iter()
            .filter_map(|(path, _)| Some((path.clone(), disk.read_durable(&path)?)));
        files.collect()
    }

    /// Kills the node, and replaces its data directory with `files`.
    pub(super) fn put_back(&self, node: u16, files: &Files) {
        self.wipe(node, self.setup(node).uuid.get());
        files
            .iter()
            .for_each(|(path, bytes)| self.world.disk(ip_of(node)).write(path, bytes));
    }

    pub(super) fn restore(&self, node: u16, files: &Files) {
        self.put_back(node, files);
        self.boot(node);
    }
}

#[test]
fn rows_move_to_who_comes_and_from_who_goes_and_are_removed_where_they_were() {
    for seed in 0..4 {
        let mut town = pair(seed, 1);
        town.refuses(C, "waits to be taken in");
        fill(&town, A, "w=1", KEYS);
        let bytes = |town: &Town| {
            (A..=C)
                .map(|node| {
                    town.metric(node, "sstable_bytes") + town.metric(node, "memtable_bytes")
                })
                .collect::<Vec<_>>()
        };
        let before = bytes(&town);
        town.change(B, ADD_C);
        let after = bytes(&town);
        assert!(
            after[2] > before[2] && after[0] < before[0] && after[1] < before[1],
            "{before:?} {after:?}"
        );
        (A..=C).for_each(|node| town.has_all(node, "r=1"));
        town.change(A, r#"{"remove":["b:1"]}"#);
        town.refuses(B, "is no member");
        // The flags list the original members, or no peers at all.
        for members in [2, 1] {
            town.members = members;
            [A, C].into_iter().for_each(|node| town.boot(node));
            town.until(A, "\"status\":\"ok\"");
            assert!(town.logged(A, "epoch 4 counts, not the flags: members=a:1,c:1"));
            [A, C]
                .into_iter()
                .for_each(|node| town.has_all(node, "r=1"));
        }
    }
}

/// One core splits a batch by replica set, and another writes the parts. The two cores learn of a new epoch at
/// different times.
#[test]
fn batches_that_are_under_way_when_an_epoch_begins_are_written_whole() {
    const BATCHES: usize = 200;
    const ITEMS: usize = 24;
    let batch = |at: usize| {
        let items = (0..ITEMS).map(|n| format!(r#"{{"key":"k{at}.{n}","value":"v"}}"#));
        let items = items.collect::<Vec<_>>().join(",");
        post("/batch", &format!(r#"{{"items":[{items}]}}"#))
    };
    // With these seeds A has two cores.
    for seed in [1, 3, 5, 7] {
        let town = pair(seed, 1);
        let rt = &town.client;
        town.world.run(rt, async {
            let mut operator = Client::connect(rt, address(A), seed);
            operator.send(post("/cluster", ADD_C).as_bytes()).await;
            let mut clients = Vec::new();
            for at in 0..BATCHES {
                let mut client = Client::connect(rt, address(A), seed);
                client.send(batch(at).as_bytes()).await;
                clients.push(client);
                rt.sleep(Duration::from_micros(100)).await;
            }
            assert!(operator.answer(Method::Get).await.starts_with("202 "));
            for mut client in clients {
                let answer = client.answer(Method::Get).await;
                assert_eq!(answer, "200 Batch Processed", "SEED={seed}");
            }
        });
        town.world.run_for(SOON);
        assert_eq!(town.metric(A, "epoch"), 2, "SEED={seed}");
        let scan = town.ask(C, &get("/scan?prefix=k"));
        assert_eq!(scan.matches("\"k").count(), BATCHES * ITEMS, "SEED={seed}");
    }
}

#[test]
fn a_member_with_a_new_disk_is_replaced_without_a_restart() {
    for (seed, members) in [(0, 3), (1, 3), (2, 2), (3, 2)] {
        let mut town = Town::new(seed);
        town.members = members;
        (A..members).for_each(|node| town.boot(node));
        (A..members).for_each(|node| town.until(node, "\"status\":\"ok\""));
        fill(&town, A, "consistency=all", KEYS);
        town.wipe(B, 201);
        town.boot(B);
        town.refuses(B, "another data directory");
        let own = town.ask(B, &post("/cluster", r#"{"set":{"virtual_nodes":3}}"#));
        assert!(own.starts_with("409 ask another member"), "{own}");
        town.change(A, r#"{"replace":{"b:1":"b:1"}}"#);
        [A, C]
            .into_iter()
            .for_each(|node| town.world.kill(ip_of(node)));
        town.until(B, "\"status\":\"degraded\"");
        town.has_all(B, "r=1");
    }
}

#[test]
fn a_directory_from_before_a_change_serves_nobody() {
    for seed in 0..4 {
        let town = Town::whole(seed);
        fill(&town, A, "w=3", KEYS);
        let (old_b, old_c) = (town.copy_of(B), town.copy_of(C));
        (B..=C).for_each(|node| town.boot(node));
        town.until(A, "\"status\":\"ok\"");
        town.change(A, r#"{"remove":["c:1"]}"#);
        town.change(A, r#"{"set":{"virtual_nodes":3}}"#);
        for (node, old, words) in [(C, old_c, "is no member"), (B, old_b, "old copy")] {
            town.restore(node, &old);
            town.refuses(node, "");
            town.world.run_for(Duration::from_secs(2));
            town.refuses(node, words);
        }
    }
}

/// If the write of the epoch file fails after the rename, the new file is on the disk although the node does not know
/// that.
#[test]
fn an_order_that_failing_disks_have_dropped_does_not_come_back_with_a_restart() {
    let mut dropped = 0;
    for op in 0..30 {
        let town = Town::whole(op);
        town.change(A, r#"{"set":{"virtual_nodes":3}}"#);
        let before = town.metric(A, "epoch");
        let disks = [A, B, C].map(|node| town.world.disk(ip_of(node)));
        for disk in &disks {
            disk.fail_at(disk.ops() + op, Fault::Io);
        }
        let answer = town.ask(A, &post("/cluster", r#"{"set":{"virtual_nodes":5}}"#));
        disks.iter().for_each(|disk| disk.heal());
        town.world.run_for(SOON);
        if !answer.contains("not known yet") || town.metric(A, "epoch") != before {
            continue;
        }
        dropped += 1;
        (A..=C).for_each(|node| town.boot(node));
        town.world.run_for(SOON);
        assert_eq!(town.metric(A, "epoch"), before, "SEED={op}");
    }
    assert!(dropped > 0);
}

#[test]
fn a_node_with_another_list_than_the_others_serves_nobody() {
    for seed in 0..4 {
        let mut town = pair(seed, 1);
        fill(&town, A, "w=1", KEYS);
        town.world.kill(ip_of(C));
        // Only B is started with a third member in its flags, twice.
        town.members = 3;
        for _ in 0..2 {
            town.boot(B);
            town.refuses(B, "has another list of members");
            town.world.run_for(SOON);
        }
        assert!(!town.ask(A, &get("/get?key=k1")).contains("another list"));
        town.members = 2;
        town.boot(B);
        town.world.run_for(SOON);
        (A..=B).for_each(|node| town.has_all(node, "r=1"));
    }
}

#[test]
fn a_member_that_flags_have_taken_out_does_not_bring_deleted_keys_back() {
    let mut town = Town::whole(0);
    fill(&town, A, "w=3", KEYS);
    for members in [2, 3] {
        (A..=C).for_each(|node| town.stop(node));
        town.members = members;
        (A..members).for_each(|node| town.boot(node));
        town.world.run_for(SOON);
    }
    town.refuses(C, "another data directory");
    assert!(town.logged(A, "c:1 was taken out of the list"));
}

#[test]
fn those_that_are_left_go_on_after_a_reform_and_the_others_stay_out() {
    let mut town = pair(0, 3);
    fill(&town, A, "w=2", KEYS);
    town.change(A, ADD_C);
    (B..=C).for_each(|node| town.world.kill(ip_of(node)));
    let refused = town.ask(
        A,
        &post(
            "/cluster",
            r#"{"remove":["b:1","c:1"],"lost":["b:1","c:1"]}"#,
        ),
    );
    assert!(
        refused.starts_with("503 nothing was changed: 1 of 3") && refused.contains("-reform"),
        "{refused}"
    );
    (town.members, town.reforms) = (1, true);
    town.boot(A);
    town.has_all(A, "r=1");
    town.reforms = false;
    town.boot(C);
    town.world.run_for(SOON);
    assert_eq!([A, C].map(|node| town.metric(node, "epoch")), [0, 2]);
    town.wipe(B, 201);
    town.boot(B);
    town.change(A, r#"{"add":["b:1"]}"#);
    // A `-reform` flag that was left in place does no harm.
    town.reforms = true;
    town.boot(A);
    assert!(town.logged(A, "-reform is ignored"));
    town.world.kill(ip_of(A));
    town.until(B, "\"status\":\"degraded\"");
    town.has_all(B, "r=1");
}
