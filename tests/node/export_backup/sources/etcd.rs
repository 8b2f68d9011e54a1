//! Copies and follows an etcd.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kvstore::rt::threaded::wall_ms;
use serde_json::{Value, json};

use super::{Model, Program, Relay, TestNode, compare_with, model, stored};
use crate::client::Connection;
use crate::ports::ports;
use crate::process::{Run, free_port};
use crate::test_ca::{Authority, replace};
use crate::three_nodes::wait_until;

const READY: &str = "ready to serve client requests";
/// The programs of etcd 3.4, which `.ci/install` provides, and of a later release.
pub(super) const PROGRAMS: [&str; 2] = ["etcd", concat!(env!("CARGO_MANIFEST_DIR"), "/target/etcd/etcd")];

pub(super) struct Etcd {
    server: Option<Program>,
    program: &'static str,
    line: String,
    pub(super) port: u16,
    client: Connection,
    /// The header line with a token, if one is needed.
    authorization: String,
}

impl Etcd {
    /// `more_urls` are further URLs for clients, each after a comma.
    fn start(test_node: &TestNode, more_urls: &str, flags: &str) -> Option<Etcd> {
        Etcd::start_program(PROGRAMS[0], test_node, more_urls, flags)
    }

    pub(super) fn start_program(
        program: &'static str,
        test_node: &TestNode,
        more_urls: &str,
        flags: &str,
    ) -> Option<Etcd> {
        let [port, peer_port] = ports();
        let [url, peer] = [port, peer_port].map(|port| format!("http://127.0.0.1:{port}"));
        let line = format!(
            "--data-dir etcd --listen-client-urls {url}{more_urls} --advertise-client-urls {url} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer} \
             --heartbeat-interval 40 --election-timeout 200 {flags}"
        );
        let server = Some(Program::server(program, test_node.1.path(), &line, READY)?);
        let client = Connection::open(port).expect("it listens");
        Some(Etcd { server, program, line, port, client, authorization: String::new() })
    }

    pub(super) fn restart(&mut self, test_node: &TestNode, keeps_data: bool) {
        self.server = None;
        if !keeps_data {
            std::fs::remove_dir_all(test_node.1.path().join("etcd")).expect("it had data");
        }
        self.server = Program::server(self.program, test_node.1.path(), &self.line, READY);
        self.client = Connection::open(self.port).expect("it listens");
    }

    fn source(&self) -> String {
        format!("-from etcd://127.0.0.1:{}", self.port)
    }

    pub(super) fn call(&mut self, path: &str, body: Value) -> Value {
        let answer =
            self.client.request(&format!("POST /v3/{path}"), &self.authorization, body.to_string()).expect("an answer");
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        serde_json::from_slice(&answer.body).expect("JSON")
    }

    pub(super) fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: u32) -> Value {
        self.call("kv/put", json!({"key": STANDARD.encode(key), "value": STANDARD.encode(value), "lease": lease}))
    }

    pub(super) fn delete(&mut self, key: &str) {
        self.call("kv/deleterange", json!({"key": STANDARD.encode(key)}));
    }

    pub(super) fn grant(&mut self, lease: u32, seconds: u32) {
        self.call("lease/grant", json!({"ID": lease, "TTL": seconds}));
    }

    fn alarms(&mut self) -> Vec<Value> {
        self.call("maintenance/alarm", json!({"action": "GET"}))["alarms"].as_array().cloned().unwrap_or_default()
    }

    pub(super) fn compact(&mut self) {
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
                0 => etcd.delete(&key),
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
    let relay = Relay::to(etcd.port);
    let flags = format!("-from etcd://127.0.0.1:{} -from-prefix k -rate 200 -force", relay.port);
    let follower = Program::follower(&test_node, &flags);
    wait_until("caught up", || {
        writer.write(&mut etcd, 1);
        Some(follower.printed()).filter(|printed| !printed.contains("caught up")).map_or(Ok(()), Err)
    });
    writer.write(&mut etcd, 30);
    wait_until("current", || compare_with(&test_node, &writer.model));

    relay.cut(&follower, || {
        writer.write(&mut etcd, 20);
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
#[ignore = "long run"]
fn a_user_who_may_read_only_a_prefix_follows_it() {
    for program in PROGRAMS {
        follow_as_limited_user(program);
    }
}

fn follow_as_limited_user(program: &'static str) {
    let test_node = TestNode::new();
    let Some(mut etcd) = Etcd::start_program(program, &test_node, "", "--bcrypt-cost 4") else { return };
    etcd.grant(7, 600);
    etcd.put("a/1", "1", 7);
    etcd.put("unreadable", "1", 7);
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
    assert_eq!(compare_with(&test_node, &model([("a/1", b"1", true)])), Ok(()));

    // The follower reads a short lease again and again, and so sees it renewed.
    let token = etcd.call("auth/authenticate", json!({"name": "root", "password": "s3cret"}))["token"].clone();
    etcd.authorization = format!("Authorization: {}\r\n", token.as_str().expect("a token"));
    let ends_ms = || stored(&test_node).get("a/2").and_then(|(_, ends_ms)| *ends_ms);
    etcd.grant(8, 9);
    etcd.put("a/2", "1", 8);
    etcd.put("unreadable", "1", 8);
    let renewed_ends_ms = wall_ms() + 11_000;
    wait_until("renewed", || {
        etcd.call("lease/keepalive", json!({"ID": 8}));
        if ends_ms() > Some(renewed_ends_ms) { Ok(()) } else { Err(follower.printed()) }
    });
    follower.stop(0);
}

#[test]
#[ignore = "long run"]
fn a_follower_whose_events_are_held_back_claims_only_what_it_has_read() {
    for program in PROGRAMS {
        let test_node = TestNode::new();
        let Some(mut etcd) = Etcd::start_program(program, &test_node, "", "") else { continue };
        let keys = Vec::from_iter((0..1100).map(|n| format!("k{n:04}")));
        for keys in keys.chunks(100) {
            let put = |key| json!({"request_put": {"key": STANDARD.encode(key)}});
            etcd.call("kv/txn", json!({"success": Vec::from_iter(keys.iter().map(put))}));
        }
        let relay = Relay::to(etcd.port);
        let flags = format!("-from etcd://127.0.0.1:{} -from-prefix k", relay.port);
        let follower = Program::follower(&test_node, &flags);
        follower.wait_for("caught up", 1);
        relay.hold_events(true);
        etcd.put("k0700", "changed", 0);
        etcd.put("kk", "new", 0);
        follower.stop(0);
        assert_eq!([test_node.run_ok("get k0700"), test_node.run_ok("get kk")], ["changed", "new"]);

        relay.hold_events(false);
        let follower = Program::follower(&test_node, &flags);
        follower.wait_for("caught up", 1);
        relay.hold_events(true);
        // The number of keys stays the same.
        etcd.delete("k0001");
        etcd.put("k0001a", "", 0);
        follower.signal("INT");
        follower.exits(3, "its watch has not reported");
    }
}

#[test]
fn a_key_whose_lease_is_replaced_during_the_copy_is_copied() {
    let test_node = TestNode::new();
    let Some(mut etcd) = Etcd::start(&test_node, "", "") else { return };
    etcd.grant(1, 600);
    etcd.grant(2, 600);
    for n in 0..20 {
        etcd.put(format!("a{n}"), "", 0);
    }
    etcd.put("z", "1", 1);
    let line = format!("import {} -rate 10", etcd.source());
    let copy = Program::start(test_node.0.command().args(line.split(' ')), test_node.1.path());
    wait_until("begun", || stored(&test_node).keys().next().map(drop).ok_or_else(|| copy.printed()));
    etcd.put("z", "1", 2);
    etcd.call("lease/revoke", json!({"ID": 1}));
    copy.exits(0, "imported 21 rows");
}

#[test]
#[ignore = "long run"]
fn reading_an_etcd_that_is_over_its_quota_raises_no_alarm() {
    for program in PROGRAMS {
        let test_node = TestNode::new();
        let Some(mut etcd) = Etcd::start_program(program, &test_node, "", "") else { continue };
        for n in 0..300 {
            etcd.put(format!("k{n}"), "1", 0);
        }
        etcd.line += " --quota-backend-bytes 1000";
        etcd.restart(&test_node, true);
        // etcd has applied its last puts again, which has raised the alarm.
        for mut alarm in etcd.alarms() {
            alarm["action"] = "DEACTIVATE".into();
            etcd.call("maintenance/alarm", alarm);
        }
        // The excluded keys lie between those that are looked up.
        let flags = format!("{} -exclude k1", etcd.source());
        let follower = Program::follower(&test_node, &flags);
        follower.wait_for("caught up", 1);
        etcd.delete("k2");
        follower.stop(0);
        test_node.0.run(&format!("import -compare {flags}")).exits(0).says("compared 188 rows");
        test_node.run_ok("put k25x 1");
        assert_eq!(test_node.0.run(&format!("import -compare {flags}")).exits(1).out(), "extra \"k25x\"\n");
        assert!(etcd.alarms().is_empty(), "{program}");
    }
}
