//! Three members are resharded one at a time, while the other two serve.

use std::fs;
use std::path::Path;

use crate::process::{Node, Run, command};
use crate::three_nodes::{ThreeNodes, get, wait_for_log, wait_until};

/// Anti-entropy is off, so only hints deliver the writes that a member has missed.
const SETTINGS: [(&str, &str); 5] = [
    ("CLUSTER_WRITE_QUORUM", "2"),
    ("CLUSTER_READ_QUORUM", "2"),
    ("REPAIR_INTERVAL", "0s"),
    ("NETWORK_TIMEOUT", "30s"),
    ("KVSTORE_CORES", "1"),
];
const KEYS: usize = 30;

/// Stops a member, and replaces its directory with a copy that has `shards` shards. The previous directory becomes
/// `old`.
fn reshard(cluster: &mut ThreeNodes, at: usize, shards: u16) -> String {
    let cwd = cluster.node(at).cwd.clone();
    cluster.stop(at);
    let text = command(&cwd).run(&format!("reshard -shards {shards} data new")).exits(0).text();
    fs::rename(cwd.join("data"), cwd.join("old")).expect("our folder");
    fs::rename(cwd.join("new"), cwd.join("data")).expect("our folder");
    text
}

/// Writes the keys of a round, and replaces the version of `counter` that the last round wrote. Returns the new one.
fn write_round(cluster: &ThreeNodes, through: usize, round: usize, version: &str) -> String {
    for n in 0..KEYS {
        cluster.put(through, &format!("r{round}k{n}"), "v");
    }
    let node = cluster.node(through);
    let url = format!("http://127.0.0.1:{}", node.port);
    let words = format!("put -url {url} -version -if {version} counter {round}");
    let written = command(&node.cwd).run(&words).exits(0).text();
    assert_eq!(command(&node.cwd).run(&words).status.code(), Some(1), "the condition held twice");
    written.trim().to_owned()
}

/// Waits until a scan of the member's own replica, which repairs nothing, shows the keys of so many rounds.
fn wait_for_rounds(node: &Node, rounds: usize) {
    wait_until("complete", || {
        let (_, text) = get(node, "/scan?r=1");
        let is_complete = text.matches("\"v\"").count() == rounds * KEYS;
        is_complete.then_some(()).ok_or(text)
    });
}

/// The counter of the rollback guard in a data directory.
fn generation(dir: &Path) -> u64 {
    let text = fs::read_to_string(dir.join("CLOCK")).expect("a member has the file");
    let line: serde_json::Value = serde_json::from_str(text.lines().next().expect("a line")).expect("JSON");
    line["beat"].as_u64().unwrap_or(0)
}

#[test]
#[ignore = "long run"]
fn resharding_preserves_hints_cas_and_rollback_detection() {
    let mut cluster = ThreeNodes::start(&SETTINGS);
    let mut version = write_round(&cluster, 0, 0, "absent");

    // Member 0 is resharded while it keeps hints for member 2.
    cluster.stop(2);
    version = write_round(&cluster, 0, 1, &version);
    let said = reshard(&mut cluster, 0, 5);
    assert!(!said.contains(" 0 hints"), "{said}");
    cluster.start_node(0);
    cluster.start_node(2);
    cluster.wait_until_healthy();
    wait_for_rounds(cluster.node(2), 2);

    for (at, shards) in [(1, 3), (2, 2)] {
        reshard(&mut cluster, at, shards);
        version = write_round(&cluster, 0, at + 1, &version);
        cluster.start_node(at);
        cluster.wait_until_healthy();
        wait_for_rounds(cluster.node(at), at + 2);
    }
    write_round(&cluster, 2, 4, &version);
    cluster.running().for_each(|node| wait_for_rounds(node, 5));

    // An operator removes the marker, although the copy has served.
    let cwd = cluster.node(2).cwd.clone();
    wait_until("ahead of the old directory", || {
        let (old, new) = (generation(&cwd.join("old")), generation(&cwd.join("data")));
        (new > old + 3).then_some(()).ok_or(format!("{old} and {new}"))
    });
    cluster.stop(2);
    fs::remove_dir_all(cwd.join("data")).expect("our folder");
    fs::rename(cwd.join("old"), cwd.join("data")).expect("our folder");
    fs::remove_file(cwd.join("data/RESHARDED")).expect("the marker");
    cluster.start_node(2);
    wait_for_log(cluster.node(2), "this is an old copy");
}
