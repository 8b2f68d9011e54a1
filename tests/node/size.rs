//! Tests the disk space that an almost empty node uses.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::process::{Node, scratch};

const SHARDS: u64 = 8;
const BYTES_PER_SHARD_MAX: u64 = 10 << 20;

/// The space that a file or folder takes on the disk, preallocated space included.
fn allocated_bytes(path: &Path) -> u64 {
    let metadata = std::fs::metadata(path).expect("it exists");
    let entries = std::fs::read_dir(path).into_iter().flatten();
    let below = entries.map(|entry| allocated_bytes(&entry.expect("readable").path()));
    metadata.blocks() * 512 + below.sum::<u64>()
}

/// A stop completes the reserve, so the size after it includes everything that a running node would add.
#[test]
fn a_node_with_a_few_keys_takes_at_most_10_mib_per_shard() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-shards", &SHARDS.to_string()]);
    let mut client = node.connect();
    for key in 0..100 {
        let answer = client.put(&key.to_string(), "value");
        assert_eq!(answer.expect("an answer").status, 200);
    }
    drop(client);
    assert!(node.stop().success());
    let bytes = allocated_bytes(&dir.path().join("data"));
    assert!(bytes <= SHARDS * BYTES_PER_SHARD_MAX, "{} MiB", bytes >> 20);
}
