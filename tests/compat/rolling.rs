//! A rolling upgrade from a released binary to the current one, and a rolling downgrade. No acknowledged write is lost
//! and no response is wrong while members of both versions communicate.
//!
//! Building the released program takes minutes. So these tests run where `tests/scripts/released.sh` has been run, or
//! where `KVSTORE_RELEASED=1` asks them to run it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvstore::checker::live;
use kvstore::checker::live::summary;
use kvstore::rt::stop::Stop;
use kvstore::rt::threaded::Clock;

use crate::nodes::{Nodes, deref_to_nodes};
use crate::process::{Node, command, command_of, has_io_uring, scratch};
use crate::test_ca::{Authority, settings};
use crate::three_nodes::{SHORT_TIMEOUT, get, peer_list, plan, ports, put, start_member, wait_for_health, wait_until};

mod groups;
mod refill;
mod transactions;

/// Commits whose programs may still be members of a cluster, oldest first. `.ci/steps` reads this list.
pub(crate) const RELEASED: [&str; 10] = [
    "7357970", "83fb99f", "5689e8a9", "a67c2e1e", "89180315", "8c987c8d", "ced2c9d2", "3a7e3a6e", "59b5133e",
    "21807131",
];
/// The releases that have no blob files, and that purge tombstones by their age alone.
const BEFORE_0_9: [&str; 2] = [RELEASED[0], RELEASED[1]];
/// Requests that each node answers between two replacements, so that all pairs of versions have talked.
const REQUESTS_PER_STEP: u64 = 200;
/// The number of keys that are written at the start and never changed.
const PRELOADED_KEYS: usize = 40;

/// Returns the program of a released commit, or why it cannot be run.
pub(crate) fn released(commit: &str) -> Result<PathBuf, String> {
    if !has_io_uring() {
        return Err("the released programs need io_uring, which cannot be used here".to_owned());
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let program = root.join(format!("target/released/{commit}/kvstore"));
    if program.exists() {
        return Ok(program);
    }
    if std::env::var_os("KVSTORE_RELEASED").is_none_or(|value| value != "1") {
        return Err(format!("release {commit} is not built; .ci/releases or KVSTORE_RELEASED=1 has it built"));
    }
    let mut script = Command::new(root.join("tests/scripts/released.sh"));
    let built = script.arg(commit).output().expect("there is a bash");
    let errors = String::from_utf8_lossy(&built.stderr);
    match built.status.code() {
        Some(0) => Ok(program),
        Some(77) => Err(errors.trim_start_matches("skipped: ").trim().to_owned()),
        _ => panic!("{errors}"),
    }
}

/// Three members, each of which may run a different binary.
struct MixedCluster {
    nodes: Nodes,
    /// False if the cluster began with 0.1.0, which cannot open compressed tables.
    may_compress: bool,
}

deref_to_nodes!(MixedCluster);

impl MixedCluster {
    fn start(program: &Path) -> MixedCluster {
        let may_compress = !program.iter().any(|folder| folder == RELEASED[0]);
        let mut mixed = MixedCluster { nodes: Nodes::new(&ports::<3>()), may_compress };
        for at in 0..3 {
            mixed.start_node(at, Some(program));
        }
        mixed.wait_until_healthy();
        mixed
    }

    fn start_node(&mut self, at: usize, program: Option<&Path>) {
        self.try_start_node(at, program).expect("the node starts");
    }

    /// Starts one member, with the current binary unless another one is given.
    fn try_start_node(&mut self, at: usize, program: Option<&Path>) -> Result<(), String> {
        let cwd = self.cwd(at);
        let mut run = match program {
            None => command(&cwd),
            Some(program) => command_of(program, &cwd),
        };
        run.envs([
            ("KVSTORE_PEERS", peer_list(&self.ports).as_str()),
            ("CLUSTER_WRITE_QUORUM", "2"),
            ("CLUSTER_READ_QUORUM", "2"),
            // Tables and comparisons are part of every step.
            ("MEMTABLE_SIZE", "64KB"),
            ("REPAIR_INTERVAL", "1s"),
            SHORT_TIMEOUT,
        ]);
        if !self.may_compress {
            run.env("COMPRESSION", "off");
        }
        self.launch(at, run, &["-cores", "1"])
    }

    fn restart(&mut self, at: usize, program: Option<&Path>) {
        self.stop(at);
        self.start_node(at, program);
        self.wait_until_healthy();
    }

    /// Replaces the binary of one node as an operator does, and waits until no replica is missing any write.
    fn replace(&mut self, at: usize, program: Option<&Path>) {
        self.restart(at, program);
        for node in self.running() {
            let hint_bytes = || metric(node, &["hint_bytes"]);
            wait_until("without hints", || match hint_bytes() {
                0 => Ok(()),
                bytes => Err(format!("{bytes} bytes")),
            });
            let asked = || metric(node, &["reads", "writes"]);
            let enough = asked() + REQUESTS_PER_STEP;
            wait_until("at work", || match enough.saturating_sub(asked()) {
                0 => Ok(()),
                missing => Err(format!("{missing} requests too few")),
            });
            self.assert_preloaded_keys(node);
        }
    }

    /// Reads all replicas through one node: the local replica directly, and the others through peer messages.
    fn assert_preloaded_keys(&self, node: &Node) {
        for at in 0..PRELOADED_KEYS {
            let found = get(node, &format!("/get?key=lasting:{at}&r=3"));
            assert_eq!(found, (200, value(at)), "port {}", node.port);
        }
        let (status, text) = get(node, "/scan?prefix=lasting:&r=3");
        let rows: serde_json::Map<String, serde_json::Value> =
            serde_json::from_str(&text).unwrap_or_else(|error| panic!("{status}: {error}"));
        assert_eq!(rows.len(), PRELOADED_KEYS);
        assert!(rows.values().all(|value| value.is_string()));
    }
}

/// Returns the value of a preloaded key. Some values are longer than a page of a scan.
fn value(at: usize) -> String {
    format!("value {at} ").repeat(if at.is_multiple_of(10) { 10_000 } else { 1 })
}

/// Returns the sum of these counters of a node.
fn metric(node: &Node, names: &[&str]) -> u64 {
    let (_, text) = get(node, "/metrics");
    let metrics: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let count = |name: &&str| metrics[*name].as_u64().expect(name);
    names.iter().map(count).sum()
}

#[expect(clippy::print_stdout, reason = "whoever reads the log shall know")]
fn upgrade_and_downgrade(released: &Path) {
    let mut mixed = MixedCluster::start(released);
    for at in 0..PRELOADED_KEYS {
        let key = format!("lasting:{at}");
        put(mixed.node(at % 3), "/put?w=3", &key, &value(at));
    }
    let servers = mixed.servers();
    let plan = plan("watched:");
    let clock = Clock::start();
    let over = Stop::default();
    let at_work = {
        let plan = plan.clone();
        let servers = servers.clone();
        let over = over.clone();
        // Not in a scope: a failed assertion would wait for the clients.
        std::thread::spawn(move || live::run_clients(&plan, &servers, clock, &over, live::Workloads::default(), None))
    };
    for program in [None, Some(released)] {
        for at in 0..3 {
            mixed.replace(at, program);
        }
    }
    over.raise();
    let mut watched = at_work.join().expect("the clients end");
    let stop = Stop::default();
    let timeout = Duration::from_secs(60);
    let settled = live::await_convergence(&plan, &servers, clock, &stop, timeout, &mut watched);
    let settled = settled.expect("sockets");
    println!("{}", summary(&watched.history, watched.unanswered));
    assert_eq!((watched.invalid_responses, watched.refusal), (Vec::new(), None));
    assert!(settled.is_complete() && settled.unequal == 0, "{settled:?}");
    if let Err(broken) = plan.check_history(&watched.history) {
        panic!("key {}: {}", broken.key, broken.text);
    }
}

#[test]
#[ignore = "long run"]
fn a_released_cluster_is_upgraded_node_by_node_and_back() {
    for commit in RELEASED {
        match released(commit) {
            Ok(program) => upgrade_and_downgrade(&program),
            Err(why) => println!("skipped: {why}"),
        }
    }
}

#[test]
#[ignore = "long run"]
fn scans_in_both_directions_work_beside_released_members() {
    for commit in RELEASED {
        match released(commit) {
            Ok(program) => scan_during_upgrade(&program),
            Err(why) => println!("skipped: {why}"),
        }
    }
}

/// Upgrades one member and then another. Each misses some deletions while it is down.
fn scan_during_upgrade(program: &Path) {
    let mut mixed = MixedCluster::start(program);
    let mut live: Vec<String> = (0..1000).map(|n| format!("job:{n:04}")).collect();
    let post = |node: &Node, target: &str, body: &str| {
        let answer = node.connect().post(target, body.as_bytes());
        assert_eq!(answer.expect("an answer").status, 200, "{target}");
    };
    let item = |key| serde_json::json!({"key": key, "value": "v"});
    let batch = serde_json::json!({"items": live.iter().map(item).collect::<Vec<_>>()});
    post(mixed.node(0), "/batch?w=3", &batch.to_string());
    for upgraded in 1..=2 {
        mixed.stop(upgraded - 1);
        for key in live.drain(live.len() - 42..live.len() - 2) {
            post(mixed.running().next().expect("two run"), &format!("/delete?key={key}"), "");
        }
        mixed.start_node(upgraded - 1, None);
        mixed.wait_until_healthy();
        let descending: Vec<String> = live.iter().rev().cloned().collect();
        let queries = [
            ("", &live[..]),
            ("&reverse=true&limit=3", &descending[..3]),
            ("&reverse=true", &descending[..]),
            ("&reverse=true&prefix=job:00", &descending[live.len() - 100..]),
        ];
        for reverse in [false, true] {
            let target = format!("/scan?r=3&sizes&format=ndjson&reverse={reverse}");
            let (_, lines) = get(mixed.node(0), &target);
            assert_eq!(lines.matches("\"bytes\":1,").count(), live.len());
        }
        for (at, node) in mixed.running().enumerate() {
            // Not every released coordinator scans in reverse.
            for (query, keys) in &queries[..if at < upgraded { 4 } else { 1 }] {
                let rows: Vec<String> = keys.iter().map(|key| format!("{key:?}:\"v\"")).collect();
                let wanted = (200, format!("{{{}}}\n", rows.join(",")));
                for r in [2, 3] {
                    let found = get(node, &format!("/scan?r={r}{query}"));
                    assert_eq!(found, wanted, "{upgraded} upgraded, node {at}, r={r}{query}");
                }
            }
        }
    }
}

#[test]
fn tombstones_are_purged_by_age_with_a_warning_until_the_last_member_is_upgraded() {
    for commit in BEFORE_0_9 {
        let program = match released(commit) {
            Ok(program) => program,
            Err(why) => {
                println!("skipped: {why}");
                continue;
            }
        };
        let mut mixed = MixedCluster::start(&program);
        let until_warning = |node: &Node, wanted: &str| {
            wait_until(wanted, || {
                let health = get(node, "/health").1;
                let json: serde_json::Value = serde_json::from_str(&health).expect("JSON");
                let members = json["purge_warning"]["members"].to_string();
                let is_by_age = json["purge_warning"]["reason"] == "older_version";
                (members == wanted && is_by_age == (wanted != "null")).then_some(()).ok_or(health)
            });
        };
        (0..2).for_each(|at| mixed.restart(at, None));
        let last = format!("[\"localhost:{}\"]", mixed.ports[2]);
        until_warning(mixed.node(0), &last);
        mixed.restart(2, None);
        until_warning(mixed.node(0), "null");
    }
}

#[test]
fn membership_changes_need_all_nodes_upgraded_and_prevent_a_downgrade() {
    let program = match released(RELEASED[0]) {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
    let mut mixed = MixedCluster::start(&program);
    put(mixed.node(0), "/put?w=3", "k", "v");
    let order = |node: &Node| {
        let answer = node.connect().post("/cluster", br#"{"set":{"n":2}}"#);
        let answer = answer.expect("an answer");
        (answer.status, answer.text())
    };
    for at in [2, 1] {
        mixed.restart(at, None);
        let (status, text) = order(mixed.node(2));
        let old = format!("localhost:{} must run kvstore 0.7.0", mixed.ports[0]);
        assert!(status == 409 && (at == 2 || text.contains(&old)), "{text}");
    }
    mixed.restart(0, None);
    assert_eq!(order(mixed.node(2)).0, 202);
    for node in mixed.running() {
        wait_until("calm", || (metric(node, &["epoch"]) == 2).then_some(()).ok_or(get(node, "/cluster").1));
        assert_eq!(get(node, "/kv/k"), (200, "v".to_owned()));
    }
    mixed.stop(0);
    let refused = mixed.try_start_node(0, Some(&program)).err();
    let refused = refused.expect("it does not start");
    assert!(refused.contains("newer kvstore"), "{refused}");
}

#[test]
fn conditional_writes_need_all_nodes_upgraded_and_prevent_a_downgrade() {
    let program = match released(RELEASED[0]) {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
    let mut mixed = MixedCluster::start(&program);
    let targets = ["/put?if=any&w=3", "/put?ttl=1h", "/batch?ttl=1h"];
    let ask = |node: &Node, target| {
        let body = br#"{"key":"k","value":"v","items":[{"key":"k","value":"v"}]}"#;
        node.connect().post(target, body).expect("an answer")
    };
    for at in [2, 1] {
        mixed.restart(at, None);
        for target in targets {
            let answer = ask(mixed.node(2), target);
            let old = format!("localhost:{}", mixed.ports[0]);
            assert!(answer.status == 503 && answer.text().contains(&old), "{}", answer.text());
        }
    }
    mixed.restart(0, None);
    for (node, target) in mixed.running().zip(targets) {
        wait_until("upgraded", || {
            let answer = ask(node, target);
            (answer.status == 200).then_some(()).ok_or(answer.text())
        });
    }
    mixed.stop(0);
    let refused = mixed.try_start_node(0, Some(&program)).expect_err("it does not start");
    assert!(refused.contains("format 3 is unknown"), "{refused}");
    mixed.start_node(0, None);
    assert_eq!(get(mixed.node(0), "/kv/k?r=1"), (200, "v".to_owned()));
}

#[test]
fn increments_and_changes_of_expiry_need_all_nodes_upgraded() {
    let program = match released(RELEASED[1]) {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
    let mut mixed = MixedCluster::start(&program);
    let put = r#"{"key":"k","value":"1"}"#;
    let requests = [
        ("/incr?key=k", "", 200),
        ("/expire?key=k&ttl=1h", "", 200),
        ("/put?ttl=keep", put, 200),
        ("/put?if=present,0000000000000001.00000001", put, 412),
    ];
    let ask = |node: &Node, target, body: &str| {
        let answer = node.connect().post(target, body.as_bytes());
        answer.expect("an answer")
    };
    mixed.restart(2, None);
    mixed.restart(1, None);
    for (target, body, _) in requests {
        let answer = ask(mixed.node(2), target, body);
        let old = format!(":{}", mixed.ports[0]);
        let text = answer.text();
        assert!(answer.status == 503 && text.contains(&old), "{text}");
    }
    mixed.restart(0, None);
    for (target, body, status) in requests {
        wait_until("upgraded", || {
            let answer = ask(mixed.node(2), target, body);
            (answer.status == status).then_some(()).ok_or(answer.text())
        });
    }
}

#[test]
fn members_count_together_with_0_9_but_refunds_need_all_nodes_upgraded() {
    let program = match released("5689e8a9") {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
    let mut mixed = MixedCluster::start(&program);
    let increment = |node: &Node, query: &str| {
        let answer = node.connect().post(&format!("/incr?{query}"), b"");
        answer.expect("an answer")
    };
    mixed.restart(2, None);
    // With this many keys, each version almost certainly forwards to the other.
    for key in 0..20 {
        for (count, node) in (1..).zip(mixed.running()) {
            let answer = increment(node, &format!("key={key}&ttl=1h"));
            assert_eq!((answer.status, answer.text()), (200, format!("{count}")));
        }
    }
    let refund = "key=0&by=-1&if=present";
    let refused = increment(mixed.node(2), refund);
    let old = format!(":{}", mixed.ports[0]);
    assert!(refused.status == 503 && refused.text().contains(&old));
    mixed.restart(1, None);
    mixed.restart(0, None);
    wait_until("upgraded", || {
        let answer = increment(mixed.node(2), refund);
        let is_done = answer.text() == "2" && answer.field("X-KV-TTL").is_some();
        is_done.then_some(()).ok_or(answer.text())
    });
}

#[test]
fn blob_files_prevent_a_downgrade_until_they_are_turned_off() {
    for commit in BEFORE_0_9 {
        let program = match released(commit) {
            Ok(program) => program,
            Err(why) => {
                println!("skipped: {why}");
                continue;
            }
        };
        let dir = scratch();
        let [port] = ports();
        let start_released = || {
            let old = command_of(&program, dir.path());
            Node::try_run(old, dir.path(), port, &["-cores", "1"])
        };
        let run_until = |threshold, blob_files| {
            let settings = [("MEMTABLE_SIZE", "64KB"), ("BLOB_THRESHOLD", threshold), ("COMPRESSION", "off")];
            let node = Node::start(dir.path(), &settings, &["-cores", "1"]);
            put(&node, "/put", threshold, &value(0));
            wait_until(threshold, || {
                let found = (metric(&node, &["flushes"]), metric(&node, &["blob_files"]));
                (found.0 > 0 && found.1 == blob_files).then_some(()).ok_or(format!("{found:?}"))
            });
            assert_eq!(node.stop().code(), Some(0));
        };
        run_until("4KB", 1);
        let refused = start_released().err().expect("it does not start");
        assert!(refused.contains("a table format this version does not know"), "{refused}");
        run_until("off", 0);
        let node = start_released().expect("it starts");
        assert_eq!(get(&node, "/get?key=4KB"), (200, value(0)));
    }
}

#[test]
fn replicas_per_zone_need_all_nodes_upgraded_and_prevent_a_downgrade() {
    let program = match released(RELEASED[1]) {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
    let mut mixed = MixedCluster::start(&program);
    let zones: Vec<String> = mixed.ports.iter().map(|port| format!(r#""zone:localhost:{port}":"east""#)).collect();
    let set = |node: &Node, replicas: &str| {
        let body = format!(r#"{{"set":{{{},"replicas":"{replicas}"}}}}"#, zones.join(","));
        let answer = node.connect().post("/cluster", body.as_bytes());
        let answer = answer.expect("an answer");
        (answer.status, answer.text())
    };
    let wait_for_epoch = |mixed: &MixedCluster, epoch| {
        wait_until("calm", || {
            let epochs: Vec<u64> = mixed.running().map(|node| metric(node, &["epoch"])).collect();
            (epochs == [epoch; 3]).then_some(()).ok_or(format!("{epochs:?}"))
        });
    };
    (1..3).for_each(|at| mixed.restart(at, None));
    let (status, text) = set(mixed.node(2), "east:3");
    let old = format!("localhost:{} cannot take part: its version is too old", mixed.ports[0]);
    assert!(status == 409 && text.contains(&old), "{text}");
    mixed.restart(0, None);
    assert_eq!(set(mixed.node(2), "east:3").0, 202);
    wait_for_epoch(&mixed, 2);

    mixed.stop(0);
    let refusal = mixed.try_start_node(0, Some(&program)).err();
    assert!(refusal.as_ref().is_some_and(|text| text.contains("EPOCH") && text.contains("format 2")), "{refusal:?}");
    mixed.start_node(0, None);
    mixed.wait_until_healthy();
    assert_eq!(set(mixed.node(2), "3").0, 202);
    wait_for_epoch(&mixed, 4);
    mixed.restart(0, Some(&program));
}

#[test]
fn members_that_offer_tls_work_beside_a_released_one() {
    let program = match released(RELEASED[0]) {
        Ok(program) => program,
        Err(why) => return println!("skipped: {why}"),
    };
    let dir = scratch();
    let authority = Authority::new();
    let ports = ports::<3>();
    let flags = ["-peers", &peer_list(&ports), "-cores", "1"];
    let secret = ("CLUSTER_SECRET", "the secret of these members");
    let mut old = command_of(program, dir.path());
    old.envs([secret]);
    let mut nodes = vec![Node::try_run(old, dir.path(), ports[0], &flags).expect("it starts")];
    let mut offering = settings("offer");
    offering.push(secret);
    for port in &ports[1..] {
        let name = port.to_string();
        authority.issue(&dir.path().join(&name), "localhost", 4000);
        nodes.push(start_member(dir.path(), &name, *port, &offering, &flags));
    }
    nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
    for (at, node) in nodes.iter().enumerate() {
        put(node, "/put?w=3", "k", &value(at));
        assert_eq!(get(&nodes[(at + 1) % 3], "/kv/k?r=3"), (200, value(at)));
    }
    // It tells no figures, and is up all the same.
    let all: serde_json::Value = serde_json::from_str(&get(&nodes[1], "/cluster").1).expect("JSON");
    let members = all["members"].as_array().expect("a list").iter();
    let mute = members.filter(|member| member["state"] == "up" && member["age_ms"].is_null());
    assert_eq!(mute.count(), 1, "{all}");
}
