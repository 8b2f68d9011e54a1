//! Opens data directories and backups that released binaries have written (`tests/golden/stored`). The current binary
//! must find every value with its version and no deleted key, accept further writes, and find everything again after a
//! restart.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::client::{Answer, Connection};
use crate::process::{Node, Run, command, output, scratch};
use crate::three_nodes::{get, peer_list, wait_for_health, wait_until};

mod backups;
mod history;
mod key_groups;
mod reshard;
mod transactions;
mod unfinished;
mod watch;

/// The names of the members are in their data, so these ports are fixed.
const PORTS: [u16; 3] = [7351, 7352, 7353];
/// A port that serves as a lock: only the process that listens on it may use [`PORTS`]. The same test in another
/// checkout on this host waits.
const LOCK_PORT: u16 = 7350;
/// How long to wait for the port lock. Several tests may be queued, and each holds the lock for some seconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
/// Hints older than `GC_GRACE` are not sent one by one, and these grow old.
const SETTINGS: [(&str, &str); 2] = [("GC_GRACE", "876000h"), ("REPAIR_INTERVAL", "0s")];

/// The characters of a key that the listings percent-encode.
const ENCODED_IN_LISTINGS: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b':').remove(b'_').remove(b'.').remove(b'-').remove(b'~');

/// The fixtures of one node that have no damage.
const INTACT_SINGLE_NODES: [&str; 7] =
    ["one-stopped", "one-compressed", "one-fields", "one-blobs", "one-killed", "one-transactions", "one-receipts"];

/// What must be found under one key.
struct Row {
    /// Percent-encoded.
    key: String,
    /// The value, or `None` if the key is deleted.
    value: Option<Value>,
    /// True if the row was lost to corruption. Reading it is an error until it is written again.
    lost: bool,
}

#[derive(Debug, PartialEq, Eq)]
struct Value {
    bytes: usize,
    /// The first 16 hex digits of the SHA-256.
    hash: String,
    version: String,
}

impl Value {
    fn new(bytes: &[u8], answer: &Answer) -> Value {
        Value::with_version(bytes, answer.field("x-kv-version").expect("a version"))
    }

    fn with_version(bytes: &[u8], version: &str) -> Value {
        let digest = Sha256::digest(bytes);
        Value {
            bytes: bytes.len(),
            hash: digest[..8].iter().map(|byte| format!("{byte:02x}")).collect(),
            version: version.to_owned(),
        }
    }
}

/// Reads the listing of a fixture.
fn rows(listing: &Path) -> Vec<Row> {
    let text = std::fs::read_to_string(listing).expect("a listing");
    let row = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let value = match words[1..] {
            ["deleted" | "unreadable"] => None,
            [bytes, hash, version] => Some(Value {
                bytes: bytes.parse().expect("a number"),
                hash: hash.to_owned(),
                version: version.to_owned(),
            }),
            _ => panic!("{line}"),
        };
        Row { key: words[0].to_owned(), value, lost: words[1] == "unreadable" }
    };
    let rows: Vec<Row> = text.lines().filter(|line| !line.starts_with('#')).map(row).collect();
    assert!(rows.iter().any(|row| row.value.is_none()) && rows.len() > 100);
    rows
}

/// Unpacks the fixture of this name of each format that has one, and hands it to `check` with its listing.
fn for_each_format(name: &str, check: impl Fn(&Path, Vec<Row>)) {
    for_each_folder(name, |_, dir, rows| check(dir, rows));
}

/// Like [`for_each_format`], but `check` first gets the folder that holds the fixture.
fn for_each_folder(name: &str, check: impl Fn(&Path, &Path, Vec<Row>)) {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/stored");
    let entries = std::fs::read_dir(stored).expect("the fixtures");
    let formats: Vec<PathBuf> = entries
        .map(|entry| entry.expect("a readable folder").path())
        .filter(|path| path.join(format!("{name}.tar.gz")).exists())
        .collect();
    assert!(!formats.is_empty());
    for format in formats {
        let archive = format.join(format!("{name}.tar.gz"));
        println!("{}", archive.display());
        let dir: TempDir = scratch();
        let mut tar = Command::new("tar");
        match tar.arg("-xzf").arg(&archive).current_dir(&dir).output() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return println!("skipped: tar is not installed");
            }
            unpacked => {
                let unpacked = unpacked.expect("tar runs");
                let errors = String::from_utf8_lossy(&unpacked.stderr);
                assert!(unpacked.status.success(), "{errors}");
            }
        }
        check(&format, dir.path(), rows(&format.join(format!("{name}.txt"))));
    }
}

/// Compares every key with the listing. `query` sets how many replicas are read.
fn compare(node: &Node, query: &str, rows: &[Row]) -> Result<(), String> {
    let mut client = node.connect();
    for Row { key, value, lost } in rows {
        let answer = client.get(&format!("/kv/{key}{query}"));
        let answer = answer.expect("an answer");
        let found = match answer.status {
            500 if *lost => continue,
            200 => Some(Value::new(&answer.body, &answer)),
            404 => None,
            _ => return Err(format!("{key}: {} {}", answer.status, answer.text())),
        };
        if found != *value {
            let port = node.port;
            return Err(format!("{key}: expected {value:?}, port {port} has {found:?}"));
        }
    }
    if rows.iter().any(|row| row.lost) {
        return Ok(());
    }
    // All that are listed are there, so equal numbers mean that there are no others.
    let (status, text) = get(node, &format!("/scan{query}"));
    let scanned: serde_json::Map<String, serde_json::Value> =
        serde_json::from_str(&text).map_err(|error| format!("{status}: {error}"))?;
    let wanted = rows.iter().filter(|row| row.value.is_some()).count();
    if scanned.len() == wanted { Ok(()) } else { Err(format!("{} keys, not {wanted}", scanned.len())) }
}

fn assert_matches_listing(node: &Node, query: &str, rows: &[Row]) {
    if let Err(why) = compare(node, query, rows) {
        panic!("{why}");
    }
}

/// Runs `kvstore export` in `dir`, and returns the value of each percent-encoded key.
fn export(dir: &Path, flags: &str) -> BTreeMap<String, Value> {
    let mut values = BTreeMap::new();
    for line in command(dir).run(&format!("export {flags}")).exits(0).out().lines() {
        let row: serde_json::Value = serde_json::from_str(line).expect("JSON");
        let Some(key) = row["key"].as_str() else { continue };
        let bytes = match row["value"].as_str() {
            Some(text) => text.as_bytes().to_vec(),
            None => BASE64_STANDARD.decode(row["base64"].as_str().expect("a value")).expect("base64"),
        };
        let key = utf8_percent_encode(key, ENCODED_IN_LISTINGS).to_string();
        values.insert(key, Value::with_version(&bytes, row["version"].as_str().expect("a version")));
    }
    values
}

/// Asserts that the backups or data directories `sources` in `dir` together have the listed values, and no others.
fn assert_exports_listing(dir: &Path, sources: &[&str], rows: &[Row]) {
    let mut exported = export(dir, &format!("-dir {}", sources.join(" -dir ")));
    for row in rows {
        assert_eq!(exported.remove(&row.key), row.value, "{}", row.key);
    }
    assert_eq!(exported, BTreeMap::new());
}

/// Overwrites, deletes and adds keys, and notes that in the listing.
fn write_more(node: &Node, query: &str, rows: &mut Vec<Row>) {
    let mut client = node.connect();
    for (at, row) in rows.iter_mut().enumerate().step_by(9) {
        match at % 2 {
            0 => put(&mut client, query, row),
            _ => {
                let target = format!("/delete?key={}&{}", row.key, query.trim_start_matches('?'));
                let answer = client.post(target.trim_end_matches('&'), b"");
                assert_eq!(answer.expect("an answer").status, 200, "{}", row.key);
                row.value = None;
            }
        }
        row.lost = false;
    }
    for at in 0..20 {
        let key = format!("today:{at}");
        let value = None;
        let lost = false;
        let mut row = Row { key, value, lost };
        put(&mut client, query, &mut row);
        rows.push(row);
    }
}

fn put(client: &mut Connection, query: &str, row: &mut Row) {
    let value = format!("written to {} by a later version", row.key);
    let answer = client.request(&format!("PUT /kv/{}{query}", row.key), "", &value).expect("an answer");
    assert!(matches!(answer.status, 200..300), "{}", answer.text());
    let written = Value::new(value.as_bytes(), &answer);
    if let Some(before) = &row.value {
        assert!(written.version > before.version, "{}", row.key);
    }
    row.value = Some(written);
}

fn check_single_node(name: &str) {
    for_each_format(name, |dir, mut rows| {
        let cwd = dir.join("1");
        let node = Node::start(&cwd, &SETTINGS, &[]);
        assert_matches_listing(&node, "", &rows);
        write_more(&node, "", &mut rows);
        assert_eq!(node.stop().code(), Some(0));
        assert_matches_listing(&Node::start(&cwd, &SETTINGS, &[]), "", &rows);
    });
}

#[test]
fn a_node_that_was_stopped() {
    check_single_node("one-stopped");
}

#[test]
#[ignore = "long run"]
fn a_node_with_many_sorted_runs() {
    check_single_node("one-runs");
}

/// The manifest lists a gap.
#[test]
fn a_node_with_a_damaged_table() {
    check_single_node("one-damaged");
}

/// The lower levels are compressed, and compression is off in the current settings.
#[test]
fn a_node_with_compressed_tables() {
    check_single_node("one-compressed");
}

/// The fixture has rows of conditional writes, and expired values.
#[test]
#[ignore = "long run"]
fn a_node_with_row_metadata() {
    check_single_node("one-fields");
}

/// The fixture has plain and compressed values in blob files, whose garbage has been collected before.
#[test]
fn a_node_with_blob_files() {
    check_single_node("one-blobs");
}

/// Neither a scan nor an export shows the receipts, and a copy of the shards keeps their format.
#[test]
fn a_node_with_receipts() {
    for_each_format("one-receipts", |dir, rows| {
        assert_exports_listing(dir, &["1/data"], &rows);
        check_and_copy(&dir.join("1"));
        assert_eq!(manifest_format(&dir.join("1/new/data")), Some(7));
    });
    check_single_node("one-receipts");
}

#[test]
#[ignore = "long run"]
fn a_node_that_was_killed_in_the_middle_of_writes() {
    check_single_node("one-killed");
}

/// Checks the data of a node, and copies it to `new`.
fn check_and_copy(cwd: &Path) {
    for words in [&["check", "data"][..], &["salvage", "data", "new/data"]] {
        let ended = output(command(cwd).args(words));
        let text = ended.out();
        assert_eq!(ended.status.code(), Some(0), "{words:?}: {text}");
    }
}

/// Returns the highest manifest format of the shards below `dir`.
fn manifest_format(dir: &Path) -> Option<u8> {
    let formats = std::fs::read_dir(dir.join("shards")).ok()?.map(|shard| {
        let shard = shard.expect("a readable folder").path();
        let current = std::fs::read_to_string(shard.join("CURRENT")).expect("a shard");
        let (name, _) = current.split_once(' ').expect("a name and a checksum");
        std::fs::read(shard.join(name)).expect("a manifest")[8]
    });
    formats.max()
}

#[test]
#[ignore = "long run"]
fn files_are_intact_and_a_copy_of_them_has_the_same_versions() {
    for name in INTACT_SINGLE_NODES {
        for_each_format(name, |dir, rows| {
            check_and_copy(&dir.join("1"));
            assert_matches_listing(&Node::start(&dir.join("1/new"), &SETTINGS, &[]), "", &rows);
        });
    }
    for_each_format("three-hints", |dir, _| {
        for cwd in ["1", "2", "3"].map(|node| dir.join(node)) {
            check_and_copy(&cwd);
            let [old, new] = ["data/hints", "new/data/hints"].map(|path| manifest_format(&cwd.join(path)));
            assert_eq!(old, new, "a copy keeps the format of the hints");
        }
    });
}

/// Waits until no other process on this host uses [`PORTS`]. Dropping the listener releases them.
fn lock_ports() -> TcpListener {
    let since = Instant::now();
    loop {
        match TcpListener::bind(("127.0.0.1", LOCK_PORT)) {
            Ok(turn) => return turn,
            Err(error) => assert!(since.elapsed() < LOCK_TIMEOUT, "port {LOCK_PORT}: {error}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn members(dir: &Path, replication_factor: &str) -> [Node; 3] {
    members_with(dir, ("CLUSTER_REPLICATION_FACTOR", replication_factor))
}

fn member(dir: &Path, at: usize, setting: (&str, &str)) -> Node {
    let peers = peer_list(&PORTS);
    let own = [("KVSTORE_PEERS", peers.as_str()), setting];
    let settings = [&SETTINGS[..], &own].concat();
    let started = Node::try_start(&dir.join((at + 1).to_string()), PORTS[at], &settings, &["-cores", "1"]);
    started.unwrap_or_else(|text| panic!("node {at} does not start:\n{text}"))
}

fn members_with(dir: &Path, setting: (&str, &str)) -> [Node; 3] {
    // Side by side, because each waits some seconds for the members that do not answer.
    let nodes = std::thread::scope(|scope| {
        let starts = [0, 1, 2].map(|at| scope.spawn(move || member(dir, at, setting)));
        starts.map(|start| start.join().expect("it starts"))
    });
    for node in &nodes {
        wait_for_health(node, 200, "ok");
    }
    nodes
}

/// With N = 2 on three nodes, a key is found only where the ring of the release has placed it.
#[test]
#[ignore = "long run"]
fn three_nodes_that_were_stopped() {
    for_each_format("three-stopped", |dir, mut rows| {
        let _turn = lock_ports();
        let nodes = members(dir, "2");
        for node in &nodes {
            assert_matches_listing(node, "?r=1", &rows);
        }
        write_more(&nodes[1], "?w=2", &mut rows);
        for node in nodes {
            assert_eq!(node.stop().code(), Some(0));
        }
        for node in &members(dir, "2") {
            assert_matches_listing(node, "?r=2", &rows);
        }
    });
}

/// Two members owe rows to a mistyped name, and are now started with the right one.
#[test]
#[ignore = "long run"]
fn three_nodes_with_a_mistyped_member() {
    for_each_format("three-mistyped", |dir, rows| {
        let _turn = lock_ports();
        for node in &members(dir, "1") {
            wait_until("handed over", || compare(node, "?r=1", &rows));
        }
    });
}

/// Members were stopped while they waited for a single node to join them, or for a mistyped name.
#[test]
#[ignore = "long run"]
fn three_nodes_that_waited_for_a_member() {
    for name in ["three-waiting", "three-readdressed"] {
        for_each_format(name, |dir, rows| {
            let _turn = lock_ports();
            for node in &members(dir, "3") {
                wait_until("served", || compare(node, "", &rows));
            }
        });
    }
}

/// The first member has an unfinished repair that an operator has asked for.
#[test]
#[ignore = "long run"]
fn three_nodes_with_a_requested_repair() {
    for_each_format("three-repairing", |dir, rows| {
        let _turn = lock_ports();
        let nodes = members_with(dir, ("REPAIR_INTERVAL", "1s"));
        assert_matches_listing(&nodes[0], "?r=3", &rows);
        wait_until("the repair has ended", || {
            let (_, text) = get(&nodes[0], "/repair");
            let status: serde_json::Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
            if status["full_ended_ms"].is_u64() { Ok(()) } else { Err(text) }
        });
    });
}

/// The third member has no rows, and its `CLOCK` has no bound yet.
#[test]
#[ignore = "long run"]
fn three_nodes_of_which_one_was_killed_in_its_first_start() {
    for_each_format("three-starting", |dir, rows| {
        let _turn = lock_ports();
        let nodes = members(dir, "3");
        wait_until("the third has all rows", || compare(&nodes[2], "?r=1", &rows));
    });
}

/// `PURGE` records that tombstones have been purged. No member may mistake another's directory for a rolled-back one.
#[test]
#[ignore = "long run"]
fn three_nodes_that_have_purged_tombstones() {
    for_each_format("three-purging", |dir, mut rows| {
        let _turn = lock_ports();
        let nodes = members(dir, "3");
        assert_matches_listing(&nodes[0], "?r=3", &rows);
        write_more(&nodes[1], "?w=3", &mut rows);
        assert_matches_listing(&nodes[2], "?r=1", &rows);
    });
}

/// The backups have the N that the cluster had decided, which counts instead of the setting.
#[test]
#[ignore = "long run"]
fn three_nodes_that_were_restored() {
    for_each_format("three-restored", |dir, rows| {
        let _turn = lock_ports();
        for node in &members(dir, "3") {
            assert!(get(node, "/cluster").1.contains("\"n\":2,"));
            assert_matches_listing(node, "?r=1", &rows);
        }
    });
}

/// The replicas of each zone are in `EPOCH`, and others, with which the cluster began, in `MEMBERS`.
#[test]
#[ignore = "long run"]
fn three_nodes_with_replicas_per_zone() {
    for_each_format("three-zones", |dir, mut rows| {
        let _turn = lock_ports();
        let nodes = members(dir, "3");
        for node in &nodes {
            assert!(get(node, "/cluster").1.contains("\"east:1,west:1\""));
            assert_matches_listing(node, "?consistency=local_quorum", &rows);
        }
        write_more(&nodes[0], "?w=2", &mut rows);
        assert_matches_listing(&nodes[2], "?consistency=local_quorum", &rows);
    });
}

/// All three nodes were killed while rows were being streamed to each as the third replica.
#[test]
#[ignore = "long run"]
fn three_nodes_in_the_middle_of_a_membership_change() {
    for_each_format("three-moving", |dir, mut rows| {
        let _turn = lock_ports();
        let nodes = members(dir, "2");
        for node in &nodes {
            wait_until("calm", || {
                let (_, text) = get(node, "/metrics");
                text.contains("\"epoch\":4").then_some(()).ok_or(text)
            });
            assert_matches_listing(node, "?r=3", &rows);
        }
        write_more(&nodes[0], "?w=3", &mut rows);
        assert_matches_listing(&nodes[2], "?r=1", &rows);
    });
}

/// Only hints can deliver the writes that the third node has missed: there is no anti-entropy and no read repair.
#[test]
#[ignore = "long run"]
fn three_nodes_with_hints_for_one_that_was_down() {
    for_each_format("three-hints", |dir, mut rows| {
        let _turn = lock_ports();
        let nodes = members(dir, "3");
        assert_matches_listing(&nodes[0], "?r=1", &rows);
        assert_matches_listing(&nodes[1], "?r=1", &rows);
        wait_until("equal to the others", || compare(&nodes[2], "?r=1", &rows));
        let count = |name: &str| -> u64 {
            let metrics = nodes.iter().map(|node| get(node, "/metrics").1);
            let metrics = metrics.map(|text| serde_json::from_str(&text).expect("JSON"));
            metrics.map(|metrics: serde_json::Value| metrics[name].as_u64().expect(name)).sum()
        };
        assert!(count("hints_replayed") > 0);
        assert_eq!(count("hints_dropped"), 0);
        // Through a node that knows the newest version: the clock of this machine may be behind that of the fixture.
        write_more(&nodes[0], "?w=3", &mut rows);
        for node in nodes {
            assert_eq!(node.stop().code(), Some(0));
        }
        for node in &members(dir, "3") {
            assert_matches_listing(node, "?r=1", &rows);
        }
    });
}
