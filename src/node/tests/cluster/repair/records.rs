//! Tests that transaction records and intents reach other replicas like any row, up to the largest size.

use super::*;
use crate::base::hash::KeyHash;
use crate::base::limits::{
    KEY_BYTES_MAX, TRANSACTION_ITEMS_MAX, TRANSACTION_RECORD_BYTES_MAX, TRANSACTION_WRITE_BYTES_MAX,
};
use crate::base::record::{OwnedRow, State};
use crate::base::row_meta::Metadata;
use crate::base::version::Version;
use crate::node::tests::stored_rows::with_store;

/// The record is not a valid one, so no member finishes it. The locked tombstone is far older than `GC_GRACE`.
fn assert_repaired_and_refilled(record_bytes: usize) {
    let mut cluster = TestCluster::of(1, TestCluster::new(1).identities, 1);
    cluster.repair_every = Some(Duration::from_secs(2));
    cluster.world.widen_sockets();
    let cluster = cluster.started();
    let old = Version::at_ms(1);
    let record = Metadata::rewritten(old).wrap(old, State::text(&"r".repeat(record_bytes)));
    let locked = Metadata::locked(Version::ZERO).wrap(old, State::Deleted);
    let rows = [(&b"\xff12345678"[..], record), (b"a", locked)];
    let rows = rows.map(|(key, entry)| OwnedRow { key: key.into(), entry });
    let world = &cluster.world;
    with_store(world, ip_of(A), cluster.config(A).store, async |store| {
        store.write(&rows.each_ref().map(OwnedRow::as_row), 0).unwrap();
    });
    let assert_arrived = |node| {
        world.run_for(SETTLE_TIME);
        with_store(world, ip_of(node), cluster.config(node).store, async |store| {
            assert!(store.has_transactions());
            for OwnedRow { key, entry } in &rows {
                let found = store.get_from_disk(key, KeyHash::of(key)).await.unwrap();
                assert!(found.as_ref() == Some(entry), "{key:?}");
            }
        });
    };
    cluster.boot(A);
    assert_arrived(B);
    let current = PathBuf::from("/data/shards/0000/CURRENT");
    assert!(world.disk(ip_of(B)).flip(&current, 3, 1));
    cluster.boot(B);
    cluster.wait_for_health(B, "\"status\":\"ok\"");
    assert_arrived(B);
}

#[test]
fn a_replica_that_has_missed_releases_drops_its_records_without_anti_entropy() {
    let mut cluster = TestCluster::of(1, TestCluster::new(1).identities, 1);
    cluster.repair_every = None;
    let cluster = cluster.started();
    let world = &cluster.world;
    let released = (2, State::Deleted);
    for (node, (ms, state)) in [(A, released), (B, released), (C, (1, State::text("r")))] {
        let version = Version::at_ms(ms);
        let rows = b"12345678".map(|last| OwnedRow {
            key: [&b"\xff1234567"[..], &[last]].concat().into(),
            entry: Metadata::rewritten(version).wrap(version, state),
        });
        with_store(world, ip_of(node), cluster.config(node).store, async |store| {
            store.write(&rows.each_ref().map(OwnedRow::as_row), 0).unwrap();
        });
    }
    for node in [A, B, C] {
        // The others prefer each other to the slow replica.
        world.delay_link(ip_of(C), ip_of(node), Duration::from_millis(20));
        cluster.boot(node);
    }
    for (seconds, records) in [(2, 8), (8, 0)] {
        world.run_for(Duration::from_secs(seconds));
        let metrics = cluster.request(C, &get("/metrics?format=prometheus"));
        let line = metrics.lines().find(|line| line.starts_with("kvstore_transaction_records"));
        assert_eq!(line, Some(&*format!("kvstore_transaction_records {records}")));
    }
}

#[test]
#[ignore = "long run"]
fn anti_entropy_and_the_rebuild_of_a_shard_copy_records_and_intents() {
    assert_repaired_and_refilled(100);
}

#[test]
#[ignore = "long run"]
fn the_largest_record_is_repaired() {
    assert_repaired_and_refilled(TRANSACTION_RECORD_BYTES_MAX);
}

#[test]
#[ignore = "long run"]
fn the_largest_transactions_commit() {
    for count in [1, 2, TRANSACTION_ITEMS_MAX] {
        let cluster = with_majorities(count as u64);
        cluster.world.widen_sockets();
        let cluster = cluster.started();
        let value = "v".repeat(TRANSACTION_WRITE_BYTES_MAX / count);
        let key = |at: usize| format!("{at:0KEY_BYTES_MAX$}");
        let item = |at| format!(r#"{{"key":"{}","value":"{value}","ttl":"1h"}}"#, key(at));
        let items = (0..count).map(item).collect::<Vec<_>>().join(",");
        let response = cluster.request(A, &post("/txn", &format!("{{\"items\":[{items}]}}")));
        assert!(response.starts_with("200 "), "{count}: {response:.200}");
        let found = cluster.request(B, &get(&format!("/kv/{}", key(count - 1))));
        assert!(found == format!("200 {value}"), "{count}: {found:.200}");
        let counted = cluster.request(C, &get("/scan?count"));
        assert_eq!(counted, format!("200 {{\"count\":{count}}}\n"));
    }
}
