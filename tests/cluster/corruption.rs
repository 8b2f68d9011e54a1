//! A member with a corrupt byte in a file that a shard needs in order to open.

use std::path::PathBuf;

use crate::three_nodes::{ThreeNodes, get, wait_for_health, wait_for_log, wait_until};

const KEYS: usize = 200;

fn key(at: usize) -> String {
    format!("key{at}")
}

/// The manifest of the second shard of a node.
fn manifest(dir: &std::path::Path) -> PathBuf {
    let folder = std::fs::read_dir(dir.join("data/shards/0001")).expect("two shards or more");
    let mut files = folder.map(|entry| entry.expect("a file").path());
    let is_manifest = |path: &PathBuf| path.to_string_lossy().contains("MANIFEST-");
    files.find(is_manifest).expect("a manifest")
}

#[test]
#[ignore = "long run"]
fn a_member_with_a_corrupt_shard_starts_and_rebuilds_it() {
    let settings = [("KVSTORE_SHARDS", "2"), ("CLUSTER_WRITE_QUORUM", "2"), ("CLUSTER_READ_QUORUM", "2")];
    let mut cluster = ThreeNodes::start(&settings);
    for at in 0..KEYS {
        cluster.put(0, &key(at), "v");
    }
    let dir = cluster.node(0).cwd.clone();
    cluster.stop(0);
    let path = manifest(&dir);
    let mut bytes = std::fs::read(&path).expect("readable");
    bytes[4096 + 40] ^= 1;
    std::fs::write(&path, bytes).expect("writable");

    cluster.start_node(0);
    wait_for_log(cluster.node(0), "shard 1 is closed and the others are served");
    for at in 0..KEYS {
        assert_eq!(cluster.get(0, &key(at)), (200, "v".to_owned()), "{at}");
    }
    let (code, rows) = get(cluster.node(0), "/scan?r=1");
    assert_eq!((code, rows.matches("\"key").count()), (200, KEYS));
    cluster.put(0, "new", "v");

    wait_for_log(cluster.node(0), "is kept as shards/0001.damaged");
    wait_until("filled", || {
        let metrics = get(cluster.node(0), "/metrics").1;
        let is_filled = metrics.contains("\"gaps\":0") && metrics.contains("\"shards_closed\":0");
        is_filled.then_some(()).ok_or(metrics)
    });
    wait_for_health(cluster.node(0), 200, "ok");
    assert!(dir.join("data/shards/0001.damaged/wal").is_dir());
    cluster.kill(1);
    cluster.kill(2);
    cluster.wait_until_failure_detected();
    for key in (0..KEYS).map(key).chain(["new".to_owned()]) {
        assert_eq!(cluster.get(0, &key), (200, "v".to_owned()), "{key}");
    }
}
