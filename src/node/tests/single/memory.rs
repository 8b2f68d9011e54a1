//! Tests of how the caches of a node make room for everything else within its memory limit.

use super::*;
use crate::base::limits::CACHE_BYTES_MIN;
use crate::store::CacheGrowth;

const MIB: u64 = 1 << 20;
const NODE_BYTES: u64 = 16 * MIB;
const VALUE_BYTES: usize = 100_000;

/// Returns a node with a shard on each of two cores, and its first core.
fn small_node() -> (TestNode, Rt) {
    node_with_base_cache(config(2).cache_bytes)
}

fn node_with_base_cache(cache_bytes: u64) -> (TestNode, Rt) {
    let node = TestNode::new(1, 2, 2);
    node.world.widen_sockets();
    let small = move || {
        let mut config = config(2);
        config.store.memtable_bytes = MIB;
        config.cache_bytes = cache_bytes;
        config.cache_growth = CacheGrowth { bytes_max: u64::MAX, node_bytes: NODE_BYTES };
        config
    };
    let cores = node.world.boot(SERVER, 2);
    let first = cores[0].clone();
    until_announced(&node.world, &start(cores, small, &node.log, &node.core_results));
    (node, first)
}

fn write_values(node: &TestNode, count: usize) {
    let value = "v".repeat(VALUE_BYTES);
    node.client(async |client: &mut Client| {
        for key in 0..count {
            assert_eq!(client.request(&put(&format!("k{key}"), &value)).await, "200 OK");
            // A core looks for a lack of memory only at intervals, and a simulated one never wakes by itself.
            client.rt.sleep(Duration::from_millis(20)).await;
        }
    });
}

fn metric(node: &TestNode, name: &str) -> u64 {
    let response = node.client(async |client: &mut Client| client.request(&get("/metrics")).await);
    let metrics: serde_json::Value = serde_json::from_str(&response["200 ".len()..]).unwrap();
    metrics[name].as_u64().unwrap()
}

/// Returns a node whose caches are nearly full.
fn full_node() -> (TestNode, Rt) {
    let (node, core) = small_node();
    write_values(&node, 160);
    let cached = metric(&node, "memory_cache_bytes");
    assert!(cached > NODE_BYTES / 2 && cached + metric(&node, "memtable_bytes") <= NODE_BYTES, "{cached}");
    (node, core)
}

/// Returns the size of the caches once each core has run an iteration.
fn cached_after_an_iteration(node: &TestNode) -> u64 {
    metric(node, "memory_cache_bytes");
    metric(node, "memory_cache_bytes")
}

#[test]
fn a_reservation_takes_twice_its_size_from_the_caches_of_all_cores() {
    let (node, core) = full_node();
    let _reserved = core.memory_pool().take(7 * MIB).unwrap();
    assert!(cached_after_an_iteration(&node) <= NODE_BYTES - 14 * MIB);
}

#[test]
fn memtables_are_flushed_early_only_once_the_caches_are_at_their_minimum() {
    for (reserved, is_flushed) in [(NODE_BYTES / 4, false), (NODE_BYTES / 2, true)] {
        let (node, core) = small_node();
        let _reserved = core.memory_pool().take(reserved).unwrap();
        write_values(&node, 9);
        node.world.run_for(Duration::from_secs(2));
        assert_eq!(metric(&node, "flushes") > 0, is_flushed);
    }
}

#[test]
fn metrics_show_the_hits_and_the_memory_of_cached_rows() {
    let (node, _) = small_node();
    node.assert_pipelined(&[(put("small", "v"), "200 OK")]);
    write_values(&node, 30);
    node.world.run_for(Duration::from_secs(2));
    assert_eq!(metric(&node, "cache_row_bytes"), 0);
    for hits in 0..3 {
        node.assert_pipelined(&[(get("/get?key=small"), "200 v")]);
        assert_eq!(metric(&node, "cache_row_hits"), hits);
    }
    assert!(metric(&node, "cache_row_bytes") > 0);
}

#[test]
fn a_container_that_uses_its_reserve_takes_the_base_caches_and_the_memtables() {
    let (node, _) = node_with_base_cache(NODE_BYTES);
    node.world.set_container_spare_bytes(1 << 30);
    write_values(&node, 107);
    node.world.run_for(Duration::from_secs(1));
    let [cached, in_memtables] = ["memory_cache_bytes", "memtable_bytes"].map(|name| metric(&node, name));
    assert!(cached > 2 * CACHE_BYTES_MIN && in_memtables > MIB / 2, "{cached}, {in_memtables}");
    node.world.set_container_spare_bytes(-(NODE_BYTES as i64));
    node.world.run_for(Duration::from_secs(1));
    assert!(cached_after_an_iteration(&node) <= 2 * CACHE_BYTES_MIN);
    node.world.run_for(Duration::from_secs(1));
    assert!(metric(&node, "memtable_bytes") < MIB / 2);
}
