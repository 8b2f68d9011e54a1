//! Tests of the default settings, and of the values that each setting accepts and rejects.

use std::net::IpAddr;
use std::time::Duration;

use super::values::Settings;
use super::*;
use crate::store::format::compress::Compression;

fn row(env: &str) -> &'static Setting {
    Setting::named(env).unwrap()
}

#[test]
fn defaults_match_the_original_implementation() {
    let settings = Settings::defaults();
    assert_eq!(settings.port, 8081);
    assert_eq!(settings.memtable_bytes, 67_108_864);
    assert_eq!(settings.l0_files_max, 4);
    assert_eq!(settings.keys_per_block_max, 128);
    assert_eq!(settings.wal_records_per_group_max, 512);
    assert_eq!(settings.virtual_nodes, 10);
    assert_eq!((settings.replication_factor, settings.quorums.write, settings.quorums.read), (3, None, None));
    assert_eq!(settings.network_timeout, Duration::from_secs(2));
    assert_eq!(settings.batch_concurrency, 50);
    assert_eq!((settings.bloom_l0, settings.bloom_l1), (650_000, 3_000_000));
    assert_eq!(settings.gc_grace, Duration::from_secs(10 * 24 * 3600));
    assert_eq!(settings.cache_bytes, None);
    assert_eq!(settings.compression, Compression::Lz4);
    assert!(settings.listen.iter().all(IpAddr::is_loopback) && settings.listen.len() == 2);
}

#[test]
fn names_are_unique() {
    for (at, one) in SETTINGS.iter().enumerate() {
        for other in &SETTINGS[at + 1..] {
            assert_ne!(one.env, other.env);
            assert!(one.flag.is_none() || one.flag != other.flag);
        }
    }
}

#[test]
fn invalid_values_are_rejected_and_change_nothing() {
    for (env, values) in [
        ("NET_PORT", &["0", "65536", "-1", "+1", "x", ""][..]),
        (
            "KVSTORE_PEERS",
            &[
                "localhost",
                "a:b",
                ":1",
                "a:0",
                "a:+1",
                "http://localhost:1",
                "a:1 b:2",
                "a:1;b:2",
                "::1:80",
                "[::z]:80",
            ],
        ),
        ("KVSTORE_ADVERTISE", &["a", "a:1,b:1"]),
        ("KVSTORE_DIR", &[""]),
        ("NET_LISTEN", &["", "example.com", "127.0.0.1:8081", "::1,x"]),
        ("NET_HOST_NAMES", &["a:1", "a b", "a/b"]),
        ("KVSTORE_SHARDS", &["0", "1025"]),
        ("KVSTORE_CORES", &["0", "two"]),
        ("MEMTABLE_SIZE", &["1KB", "2GB", "-1"]),
        ("MAX_L0_FILES", &["0", "4.5"]),
        ("SPARSE_INDEX_INTERVAL", &["0"]),
        ("MEMORY_LIMIT", &["0", "half", "1KB"]),
        ("CACHE_SIZE", &["1"]),
        ("COMPRESSION", &["zstd", "on", ""]),
        ("GC_GRACE", &["10w", "-1h"]),
        ("REPAIR_INTERVAL", &["1", "169h"]),
        ("REPAIR_FULL_INTERVAL", &["1", "8761h"]),
        ("WAL_COMMIT_INTERVAL", &["5", "2s"]),
        ("WAL_MAX_BATCH_SIZE", &["0"]),
        ("CLUSTER_VIRTUAL_NODES", &["0"]),
        ("CLUSTER_ZONES", &["a:1", "a:1=", "=x", "a=x", "a:1=x;b:1=y", "a:1=x=y", "a:1=\u{e9}"]),
        ("CLUSTER_PLACES", &["a:1", "a:1=x,b:1=x"]),
        ("CLUSTER_REPLICATION_FACTOR", &["0"]),
        ("CLUSTER_WRITE_QUORUM", &["0"]),
        ("CLUSTER_READ_QUORUM", &["0"]),
        ("NETWORK_TIMEOUT", &["0s", "2"]),
        ("BATCH_CONCURRENCY", &["0"]),
        ("BLOOM_SIZE_L0", &["0"]),
        ("BLOOM_SIZE_L1", &["-3"]),
        ("KVSTORE_INSECURE_NO_AUTH", &["yes", ""]),
    ] {
        for value in values {
            let before = Settings::defaults();
            let mut settings = before.clone();
            let bad = settings.apply(row(env), value, Source::Environment).expect_err(&format!("{env}={value}"));
            assert_eq!(bad.setting, env);
            assert!(!bad.allowed.is_empty());
            assert_eq!(settings, before, "a refused value changes nothing");
        }
    }
}

#[test]
fn lists_are_split_and_trimmed() {
    let mut settings = Settings::defaults();
    let mut set = |env, value| settings.apply(row(env), value, Source::Environment).unwrap();
    set("KVSTORE_PEERS", "db_1.a-b:1,10.0.0.1:2,[::1]:3");
    set("KVSTORE_PEERS", " localhost:8082 , localhost:8083,");
    set("NET_LISTEN", "localhost, 127.0.0.1,[::]");
    set("NET_HOST_NAMES", "Node1.Local");
    set("CORS_ORIGINS", "https://App.example, http://b:3000");
    assert_eq!(settings.peers, ["localhost:8082", "localhost:8083"]);
    assert_eq!(settings.listen.len(), 3);
    assert_eq!(settings.host_names, ["node1.local"]);
    assert_eq!(settings.origins, ["https://app.example", "http://b:3000"]);
    for bad in ["*", "app.example", "https://a/b", "https://"] {
        assert!(origins(bad).is_err(), "{bad}");
    }
}

#[test]
fn trusted_proxies_are_addresses_or_networks() {
    assert_eq!(trusted_proxies("localhost, 10.0.0.0/8,[fd00::]/64").unwrap().0.len(), 4);
    for bad in ["*", "proxy.example", "10.0.0.1:80", "10.0.0.0/33", "10.0.0.0/", "/8"] {
        assert!(trusted_proxies(bad).is_err(), "{bad}");
    }
}

#[test]
fn an_overlong_path_is_truncated_in_the_error() {
    let path = "x".repeat(5000);
    let bad = Settings::defaults().apply(row("KVSTORE_DIR"), &path, Source::Flag("dir")).unwrap_err();
    assert!(bad.to_string().len() < 300, "{bad}");
    assert!(bad.to_string().contains("x\"… is not allowed"), "{bad}");
}

#[test]
fn examples_are_allowed_values() {
    for row in SETTINGS {
        let bad = Settings::defaults().apply(row, "\u{0}", Source::Default);
        let example = bad.err().and_then(|bad| bad.allowed.split_once(", such as ").map(|parts| parts.1.to_string()));
        for example in example.iter().flat_map(|examples| examples.split(" or ")) {
            let applied = Settings::defaults().apply(row, example, Source::Default);
            assert_eq!(applied, Ok(()), "{}: {example}", row.env);
        }
    }
}

#[test]
fn the_blob_threshold_is_a_size_or_off() {
    let mut settings = Settings::defaults();
    let row = Setting::named("BLOB_THRESHOLD").unwrap();
    for value in ["0", "127", "9MB", "on", ""] {
        assert!(settings.apply(row, value, Source::Environment).is_err(), "{value}");
    }
    assert_eq!(settings.blob_threshold, Some(4096));
    for (value, threshold) in [("128", Some(128)), ("1MB", Some(1 << 20)), ("OFF", None)] {
        settings.apply(row, value, Source::Environment).unwrap();
        assert_eq!(settings.blob_threshold, threshold);
    }
}
