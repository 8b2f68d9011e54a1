//! Copies and follows an etcd.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kvstore::rt::threaded::wall_ms;
use serde_json::{Value, json};

use super::{Model, Program, Proxy, TestNode, compare_with, model, stored};
use crate::client::Connection;
use crate::ports::ports;
use crate::process::{Run, free_port};
use crate::test_ca::{Authority, replace};
use crate::three_nodes::wait_until;

struct Etcd {
    _server: Program,
    port: u16,
    client: Connection,
}

impl Etcd {
    /// `more_urls` are further URLs for clients, each after a comma.
    fn start(test_node: &TestNode, more_urls: &str, flags: &str) -> Option<Etcd> {
        let [port, peer_port] = ports();
        let [url, peer] = [port, peer_port].map(|port| format!("http://127.0.0.1:{port}"));
        let line = format!(
            "--data-dir etcd --listen-client-urls {url}{more_urls} --advertise-client-urls {url} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer} \
             --heartbeat-interval 20 --election-timeout 200 {flags}"
        );
        let server = Program::server("etcd", test_node.1.path(), &line, "ready to serve client requests")?;
        Some(Etcd { _server: server, port, client: Connection::open(port).expect("it listens") })
    }

    fn source(&self) -> String {
        format!("-from etcd://127.0.0.1:{}", self.port)
    }

    fn call(&mut self, path: &str, body: Value) -> Value {
        let answer = self.client.post(&format!("/v3/{path}"), body.to_string().as_bytes()).expect("an answer");
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        serde_json::from_slice(&answer.body).expect("JSON")
    }

    fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: u32) -> Value {
        self.call("kv/put", json!({"key": STANDARD.encode(key), "value": STANDARD.encode(value), "lease": lease}))
    }

    fn grant(&mut self, lease: u32, seconds: u32) {
        self.call("lease/grant", json!({"ID": lease, "TTL": seconds}));
    }

    fn compact(&mut self) {
        let revision = self.put("unrelated", "", 0)["header"]["revision"].clone();
        self.call("kv/compaction", json!({"revision": revision}));
    }
}

#[test]
fn keys_and_leases_are_copied_and_a_comparison_finds_each_kind_of_difference() {
    let test_node = TestNode::new();
    let Some(mut etcd) = Etcd::start(&test_node, "", "--max-txn-ops 8") else { return };
    let earliest_ms = wall_ms() + 600_000;
    etcd.grant(7, 600);
    let mut expected = model([("p/a/bytes", b"\xff\0", false), ("p/a/empty", b"", false), ("p/a/leased", b"1", true)]);
    expected.extend((0..30).map(|n| (format!("p/a/{n}"), (vec![n], false))));
    for (key, (value, expires)) in &expected {
        etcd.put(&key[2..], value, if *expires { 7 } else { 0 });
    }
    etcd.put("a0", "beyond the prefix", 0);
    let line = format!("import {} -from-prefix a/ -prefix p/", etcd.source());
    test_node.0.run(&line).exits(0).says("imported 33 rows");
    assert_eq!(compare_with(&test_node, &expected), Ok(()));
    let ends_ms = stored(&test_node)["p/a/leased"].1.expect("it expires");
    assert!((earliest_ms..wall_ms() + 602_000).contains(&ends_ms), "{ends_ms}");

    test_node.0.run(&format!("{line} -compare")).exits(0);
    for change in ["del p/a/1", "put p/a/2 x", "expire p/a/leased 5m", "put p/a/new 1"] {
        test_node.run_ok(change);
    }
    assert_eq!(
        test_node.0.run(&format!("{line} -compare")).exits(1).out(),
        "missing \"p/a/1\"\ndifferent \"p/a/2\": value\ndifferent \"p/a/leased\": expiry\nextra \"p/a/new\"\n"
    );
    etcd.put(b"a/\xff", "", 0);
    test_node.0.run(&format!("{line} -dry-run")).exits(1).says("left out: 1 (the key is not UTF-8)");
}

#[test]
#[ignore = "long run"]
fn a_copy_survives_a_compaction_and_values_that_are_suddenly_large() {
    let test_node = TestNode::new();
    let Some(mut etcd) = Etcd::start(&test_node, "", "") else { return };
    let value = |n: u8| vec![n; if n < 72 { 1 } else { 1 << 20 }];
    let expected: Model = (0..100).map(|n| (format!("k{n:02}"), (value(n), false))).collect();
    for (key, (value, _)) in &expected {
        etcd.put(key, value, 0);
    }
    let line = format!("import {} -from-prefix k", etcd.source());
    test_node.0.run(&format!("{line} -dry-run")).exits(0).says("would import 100 rows");
    let copy = Program::start(test_node.0.command().args(format!("{line} -rate 10").split(' ')), test_node.1.path());
    copy.wait_for("rows/s", 1);
    etcd.compact();
    copy.exits(0, "has compacted");
    assert_eq!(compare_with(&test_node, &expected), Ok(()));
}

/// Changes an etcd at random, and keeps a model of what a copy must have.
struct Writer {
    random: fastrand::Rng,
    model: Model,
}

impl Writer {
    const LEASE: u32 = 1;

    fn write(&mut self, etcd: &mut Etcd, count: usize) {
        for _ in 0..count {
            let key = format!("k{}", self.random.u32(..100));
            let number = self.random.u32(2..);
            self.model.remove(&key);
            match self.random.u32(..6) {
                0 => drop(etcd.call("kv/deleterange", json!({"key": STANDARD.encode(&key)}))),
                1 => {
                    etcd.grant(number, 600);
                    etcd.put(&key, "revoked", number);
                    etcd.call("lease/revoke", json!({"ID": number}));
                }
                kind => {
                    etcd.put(&key, number.to_string(), if kind == 2 { Writer::LEASE } else { 0 });
                    self.model.insert(key, (number.to_string().into_bytes(), kind == 2));
                }
            }
        }
    }
}

#[test]
fn a_follower_agrees_with_the_writer_after_a_cut_connection_and_a_compaction() {
    let test_node = TestNode::with(r#"{"key":"kept","value":"1"}"#);
    let Some(mut etcd) = Etcd::start(&test_node, "", "") else { return };
    etcd.grant(Writer::LEASE, 600);
    let mut writer = Writer { random: fastrand::Rng::with_seed(1), model: model([("kept", b"1", false)]) };
    writer.write(&mut etcd, 100);
    let proxy = Proxy::to(etcd.port);
    let flags = format!("-from etcd://127.0.0.1:{} -from-prefix k -rate 200", proxy.port);
    let follower = Program::follower(&test_node, &flags);
    wait_until("caught up", || {
        writer.write(&mut etcd, 1);
        Some(follower.printed()).filter(|printed| !printed.contains("caught up")).map_or(Ok(()), Err)
    });
    writer.write(&mut etcd, 30);
    wait_until("current", || compare_with(&test_node, &writer.model));

    proxy.cut(&follower, || {
        writer.write(&mut etcd, 60);
        etcd.compact();
    });
    follower.wait_for("caught up", 2);
    wait_until("current", || compare_with(&test_node, &writer.model));
    writer.write(&mut etcd, 10);
    wait_until("current", || compare_with(&test_node, &writer.model));
    follower.stop(0);
}

#[test]
#[ignore = "long run"]
fn a_follower_notices_that_a_lease_is_renewed_and_that_it_ends() {
    let test_node = TestNode::new();
    let Some(mut etcd) = Etcd::start(&test_node, "", "") else { return };
    let follower = Program::follower(&test_node, &etcd.source());
    follower.wait_for("caught up", 1);
    etcd.grant(7, 10);
    etcd.put("service", "1", 7);
    let first_ends_ms = wall_ms() + 11_000;
    wait_until("renewed", || {
        etcd.call("lease/keepalive", json!({"ID": 7}));
        let ends_ms = stored(&test_node).get("service").and_then(|(_, ends_ms)| *ends_ms);
        if ends_ms > Some(first_ends_ms + 3000) { Ok(()) } else { Err(format!("{ends_ms:?}")) }
    });
    wait_until("expired", || compare_with(&test_node, &Model::new()));
    follower.stop(0);
}

#[test]
fn a_client_certificate_is_presented() {
    let test_node = TestNode::new();
    Authority::new().issue(test_node.1.path(), "127.0.0.1", 2100);
    let port = free_port();
    let flags = "--cert-file node.pem --key-file node.key --trusted-ca-file ca.pem --client-cert-auth";
    let Some(mut etcd) = Etcd::start(&test_node, &format!(",https://127.0.0.1:{port}"), flags) else { return };
    etcd.put("a", "1", 0);
    let line = format!("import -from etcds://127.0.0.1:{port} -from-ca-file ca.pem");
    test_node.0.run(&line).exits(3).says("-from-cert-file");
    test_node.0.run(&format!("{line} -from-cert-file node.pem -from-key-file node.key")).exits(0);
    assert_eq!(test_node.run_ok("get a"), "1");
}

#[test]
fn a_user_who_may_read_only_a_prefix_follows_it() {
    let test_node = TestNode::new();
    let Some(mut etcd) = Etcd::start(&test_node, "", "--bcrypt-cost 4") else { return };
    etcd.grant(7, 600);
    etcd.put("a/1", "1", 7);
    for name in ["root", "ann"] {
        etcd.call("auth/user/add", json!({"name": name, "password": "s3cret"}));
        etcd.call("auth/role/add", json!({"name": name}));
        etcd.call("auth/user/grant", json!({"user": name, "role": name}));
    }
    let range = json!({"permType": "READ", "key": STANDARD.encode("a/"), "range_end": STANDARD.encode("a0")});
    etcd.call("auth/role/grant", json!({"name": "ann", "perm": range}));
    etcd.call("auth/enable", json!({}));

    test_node.0.run(&format!("import {}", etcd.source())).exits(3).says("SOURCE_PASSWORD");
    let source = format!("-from etcd://ann@127.0.0.1:{}", etcd.port);
    let run = |password| test_node.0.command().env("SOURCE_PASSWORD", password).run(&format!("import {source}"));
    assert!(!run("s3cret?").exits(3).says("invalid user ID or password").text().contains("s3cret"));
    run("s3cret").exits(3).says("permission denied");
    replace(&test_node.1.path().join("password"), "s3cret");
    let follower = Program::follower(&test_node, &format!("{source} -from-prefix a/ -from-password-file password"));
    follower.wait_for("caught up", 1);
    follower.stop(0);
    assert_eq!(compare_with(&test_node, &model([("a/1", b"1", true)])), Ok(()));
}
