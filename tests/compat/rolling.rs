//! A rolling upgrade from the previous release to the current one, and a rolling downgrade. No acknowledged write is
//! lost and no response is wrong while members of both versions communicate.
//!
//! Building the released program takes minutes. So these tests run where `tests/scripts/released.sh` has been run, or
//! where `KVSTORE_RELEASED=1` asks them to run it.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use kvstore::checker::live;
use kvstore::checker::live::summary;
use kvstore::checker::record::{ReadKind, RecordedOp};
use kvstore::rt::stop::Stop;
use kvstore::rt::threaded::Clock;

use crate::nodes::{Nodes, deref_to_nodes};
use crate::process::{Node, command, command_of, has_io_uring, has_room_for_history, scratch};
use crate::three_nodes::{SHORT_TIMEOUT, get, peer_list, plan, ports, put, wait_until};

mod commands;
mod first_vote;
mod groups;
mod receipts;
mod refill;
mod refusal;
mod transactions;

/// The commit of the previous release, 0.18.0. `.ci/steps` and `tests/scripts/released.sh` read this line.
const PREVIOUS_RELEASE: &str = "2833beff";
/// Requests that each node answers between two replacements, so that all pairs of versions have talked.
const REQUESTS_PER_STEP: u64 = 200;
/// The number of keys that are written at the start and never changed.
const PRELOADED_KEYS: usize = 40;

/// Returns the program of a released commit if it has been built and can run here. Otherwise it prints why not.
fn released(commit: &str) -> Option<PathBuf> {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("target/released/{commit}/kvstore"));
    if !has_io_uring() {
        println!("skipped: the released programs need io_uring, which cannot be used here");
        return None;
    }
    if !program.exists() {
        println!("skipped: release {commit} is not built; tests/scripts/released.sh {commit} builds it");
        return None;
    }
    Some(program)
}

/// Like [`released`] for the previous release, which is built first if `KVSTORE_RELEASED=1`.
pub(crate) fn previous_release() -> Option<PathBuf> {
    if std::env::var_os("KVSTORE_RELEASED").is_some_and(|value| value == "1") {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/released.sh");
        let built = Command::new(script).output().expect("there is a bash");
        // The code 77 means that this clone lacks the commit.
        assert!(matches!(built.status.code(), Some(0 | 77)), "{}", String::from_utf8_lossy(&built.stderr));
    }
    released(PREVIOUS_RELEASE)
}

/// Three members, each of which may run a different binary.
struct MixedCluster {
    nodes: Nodes,
    /// The versions that the key `past` has had. The value of each is its index.
    past: Vec<String>,
}

deref_to_nodes!(MixedCluster);

impl MixedCluster {
    fn new() -> MixedCluster {
        MixedCluster { nodes: Nodes::new(&ports::<3>()), past: Vec::new() }
    }

    fn start(program: &Path) -> MixedCluster {
        let mut mixed = MixedCluster::new();
        for at in 0..3 {
            mixed.start_node(at, Some(program));
        }
        mixed.wait_until_healthy();
        mixed
    }

    /// Starts one member, with the current binary unless another one is given.
    fn start_node(&mut self, at: usize, program: Option<&Path>) {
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
            ("CLUSTER_SECRET", "the secret of these members"),
            ("HISTORY", "1h"),
            SHORT_TIMEOUT,
        ]);
        self.launch(at, run, &["-cores", "1"]).expect("the node starts");
    }

    fn restart(&mut self, at: usize, program: Option<&Path>) {
        self.stop(at);
        self.start_node(at, program);
        self.wait_until_healthy();
    }

    /// Restarts a node while the previous release's `kvstore verify` checks conditional writes, counters and
    /// transactions on all three.
    fn restart_under_verify(&mut self, at: usize, program: Option<&Path>) {
        let dir = scratch();
        let previous = released(PREVIOUS_RELEASE).expect("the cluster has begun with it");
        let mut verify = command_of(previous, dir.path())
            .args(["verify", "-duration", "5s", "-c", "4", "-conditions", "-transactions"])
            .args([0, 1, 2].map(|at| self.name(at)))
            .stdout(Stdio::piped())
            .spawn()
            .expect("the program starts");
        let mut printed = BufReader::new(verify.stdout.take().expect("a pipe"));
        let mut text = String::new();
        // The first line comes when the clients are about to start.
        printed.read_line(&mut text).expect("text");
        self.restart(at, program);
        printed.read_to_string(&mut text).expect("text");
        assert_eq!(verify.wait().expect("it ends").code(), Some(0), "{text}");
        for checked in ["checked for linearizability", "requests for counters", "snapshots of their accounts checked"] {
            assert!(text.contains(checked), "{text}");
        }
    }

    /// Replaces the binary of one node as an operator does, and waits until no replica is missing any write.
    fn replace(&mut self, at: usize, program: Option<&Path>) {
        self.restart_under_verify(at, program);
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
        self.extend_past();
        self.assert_past();
    }

    /// Writes the keys that never change, and gives the key `past` a first value that all replicas keep in history.
    fn preload(&mut self) {
        for at in 0..PRELOADED_KEYS {
            put(self.node(at % 3), "/put?w=3", &format!("lasting:{at}"), &value(at));
        }
        wait_until("keeping history", || {
            self.past.clear();
            self.extend_past();
            let (status, text) = get(self.node(0), &format!("/mget?key=past&r=3&at={}", self.past[0]));
            (status == 200).then_some(()).ok_or(text)
        });
        self.extend_past();
    }

    /// Overwrites the key `past`.
    fn extend_past(&mut self) {
        let answer = self.node(1).request("PUT /kv/past", "", self.past.len().to_string());
        assert_eq!(answer.status, 200, "{}", answer.text());
        self.past.push(answer.field("X-KV-Version").expect("a version").to_owned());
    }

    /// Reads every value that the key `past` has had. That fails if any replica has lost its history.
    fn assert_past(&self) {
        for node in self.running() {
            for (value, version) in self.past.iter().enumerate() {
                let found = get(node, &format!("/mget?key=past&r=3&at={version}"));
                assert_eq!(found, (200, format!("{{\"past\":\"{value}\"}}\n")), "port {}", node.port);
            }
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

#[test]
#[ignore = "long run"]
fn a_released_cluster_is_upgraded_node_by_node_and_back() {
    let Some(previous) = previous_release().filter(|_| has_room_for_history()) else { return };
    let mut mixed = MixedCluster::start(&previous);
    mixed.preload();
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
    for program in [None, Some(previous.as_path())] {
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
    // The previous release promises less of a scan, and its own `verify` has checked that.
    watched.history.retain(|record| !matches!(record.act, RecordedOp::Read { how: ReadKind::Scan, .. }));
    if let Err(broken) = plan.check_history(&watched.history) {
        panic!("key {}: {}", broken.key, broken.text);
    }
}

/// Upgrades one member and then another. Each misses some deletions while it is down.
#[test]
#[ignore = "long run"]
fn scans_in_both_directions_work_beside_released_members() {
    let Some(previous) = previous_release() else { return };
    let mut mixed = MixedCluster::start(&previous);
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
            for (query, keys) in &queries {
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
