//! Copies a Valkey, and compares the copy.

mod follow;

use std::collections::BTreeMap;
use std::io::Write;
use std::net::TcpStream;

use kvstore::rt::threaded::wall_ms;
use redis::{Connection, FromRedisValue};
use serde_json::json;

use super::{Model, Program, Relay, TestNode, compare_with, model, stored};
use crate::process::{Run, free_port};
use crate::test_ca::{Authority, replace};
use crate::three_nodes::wait_until;

pub(super) const NOTIFY: &str = "--notify-keyspace-events KA";

pub(super) struct Valkey {
    server: Program,
    pub(super) port: u16,
    client: Connection,
}

impl Valkey {
    pub(super) fn start(test_node: &TestNode, flags: &str) -> Option<Valkey> {
        Valkey::on_port(test_node, free_port(), flags)
    }

    fn on_port(test_node: &TestNode, port: u16, flags: &str) -> Option<Valkey> {
        let settings = "--bind 127.0.0.1 --save 99999 99999 --busy-reply-threshold 10";
        let line = format!("{settings} --port {port} --dbfilename {port}.rdb {flags}");
        let server = Program::server("valkey-server", test_node.1.path(), &line, "Ready to accept connections")?;
        let client = redis::Client::open(("127.0.0.1", port)).and_then(|client| client.get_connection());
        Some(Valkey { server, port, client: client.expect("it accepts") })
    }

    fn source(&self) -> String {
        format!("-from redis://127.0.0.1:{}", self.port)
    }

    fn query<T: FromRedisValue>(&mut self, words: &[&[u8]]) -> T {
        redis::Cmd::new().arg(words).query(&mut self.client).expect("the command is valid")
    }

    /// Runs commands that are separated by semicolons. A `~` stands for a byte that is not UTF-8.
    pub(super) fn run(&mut self, commands: &str) {
        for command in commands.split(';') {
            let bytes = |word: &str| word.bytes().map(|byte| if byte == b'~' { 0xff } else { byte }).collect();
            let words: Vec<Vec<u8>> = command.split_whitespace().map(bytes).collect();
            self.query::<()>(&Vec::from_iter(words.iter().map(Vec::as_slice)));
        }
    }

    fn calls(&mut self) -> String {
        self.query(&[b"INFO", b"commandstats"])
    }

    /// Restarts the server, which has saved nothing.
    pub(super) fn restart_empty(&mut self, test_node: &TestNode, flags: &str) {
        self.server.signal("KILL");
        self.server.code();
        *self = Valkey::on_port(test_node, self.port, flags).expect("it is installed");
    }

    /// Waits until `PING` gets an answer that contains `text`.
    fn wait_for_ping(&mut self, text: &str) {
        wait_until(text, || {
            let answer = redis::cmd("PING").query::<String>(&mut self.client).unwrap_or_else(|error| error.to_string());
            if answer.contains(text) { Ok(()) } else { Err(answer) }
        });
    }

    pub(super) fn while_busy(&mut self, meanwhile: impl FnOnce()) {
        let mut script = TcpStream::connect(("127.0.0.1", self.port)).expect("it accepts");
        script.write_all(b"EVAL 'while true do end' 0\r\n").expect("it reads");
        self.wait_for_ping("BUSY");
        meanwhile();
        self.run("SCRIPT KILL");
        self.wait_for_ping("PONG");
    }

    /// Makes `BGSAVE` fail, after which the server refuses writes and `PING`.
    pub(super) fn while_unable_to_save(&mut self, test_node: &TestNode, meanwhile: impl FnOnce()) {
        let dump = test_node.1.path().join(format!("{}.rdb", self.port));
        // `FLUSHALL` saves an empty file.
        if dump.exists() {
            std::fs::remove_file(&dump).expect("it is a file");
        }
        std::fs::create_dir(&dump).expect("the name is free");
        self.run("BGSAVE");
        self.wait_for_ping("MISCONF");
        meanwhile();
        std::fs::remove_dir(&dump).expect("it is empty");
        self.run("SAVE");
        std::fs::remove_file(&dump).expect("it was saved");
    }

    /// Sets the keys `k0`, `k1` and so on.
    fn fill(&mut self, keys: usize) {
        self.run(&format!("MSET {}", String::from_iter((0..keys).map(|n| format!("k{n} 1 ")))));
    }
}

/// Returns how often a command was called, by the text of [`Valkey::calls`].
fn count_of(calls: &str, command: &str) -> u32 {
    let count = calls.split(&format!("_{command}:calls=")).nth(1).and_then(|rest| rest.split(',').next());
    count.expect("it was called").parse().expect("a number")
}

#[test]
fn every_type_is_copied_exactly_and_a_comparison_finds_each_kind_of_difference() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, "") else { return };
    let ends = wall_ms() + 3_600_000;
    valkey.run(&format!(
        "SET a[1]:db0 1; SELECT 3; SET a1:other 1; SET a[1]:bytes a~; SET a[1]:ends 1 PXAT {ends}; SET a[1]:same 1; \
         HSET a[1]:hash b ~ a 1; EXPIRE a[1]:hash 600; RPUSH a[1]:list b a b; SADD a[1]:set b a; \
         ZADD a[1]:zset inf a 1.5 b -2 c"
    ));
    valkey.query::<()>(&[b"SET", b"a[1]:empty", b""]);
    valkey.run("CONFIG RESETSTAT");
    let line = format!("import {}/3 -from-prefix a[1]: -prefix p/", valkey.source());
    test_node.0.run(&line).exits(0).says("imported 8 rows");
    let expected = model([
        ("p/a[1]:bytes", b"a\xff", false),
        ("p/a[1]:empty", b"", false),
        ("p/a[1]:ends", b"1", true),
        ("p/a[1]:hash", br#"{"a":"1","b":{"base64":"/w=="}}"#, true),
        ("p/a[1]:list", br#"["b","a","b"]"#, false),
        ("p/a[1]:same", b"1", false),
        ("p/a[1]:set", br#"["a","b"]"#, false),
        ("p/a[1]:zset", br#"[["c",-2],["b",1.5],["a","inf"]]"#, false),
    ]);
    assert_eq!(compare_with(&test_node, &expected), Ok(()));
    assert_eq!(stored(&test_node)["p/a[1]:ends"].1, Some(ends));
    let calls = valkey.calls();
    assert!(["keys", "hgetall", "smembers", "set", "del"].iter().all(|name| !calls.contains(&format!("_{name}:"))));

    for mode in ["-dry-run", "-compare"] {
        test_node.0.run(&format!("import {}/0 -from-prefix a* {mode}", valkey.source())).exits(0).says("has no keys");
    }

    test_node.run_ok("put elsewhere 1");
    test_node.0.run(&format!("{line} -compare")).exits(0).says("no differences");
    for change in ["del p/a[1]:set", "put p/a[1]:list []", "expire p/a[1]:ends 5m", "put p/a[1]:new 1"] {
        test_node.run_ok(change);
    }
    let before = stored(&test_node);
    let report = test_node.0.run(&format!("{line} -compare")).exits(1).says("2 different, 1 extra, 1 missing").out();
    let mut lines: Vec<_> = report.lines().collect();
    lines.sort_unstable();
    let expected =
        r#"different "p/a[1]:ends": expiry, different "p/a[1]:list": value, extra "p/a[1]:new", missing "p/a[1]:set""#;
    assert_eq!((&*lines.join(", "), stored(&test_node)), (expected, before));
}

#[test]
fn what_cannot_be_copied_is_counted_by_cause() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, "") else { return };
    valkey.run(
        "SET good 1; SET k~ 1; XADD stream * a 1; HSET odd ~ 1; SETRANGE large 8388608 x; SET late 1 EX 999999999; \
         HSET fields a 1 b 2; HEXPIRE fields 600 FIELDS 1 b",
    );
    let line = format!("import {}", valkey.source());
    let report = test_node.0.run(&format!("{line} -dry-run")).exits(1).says("would import 1 row").err();
    for (cause, key) in [
        ("the key is not UTF-8", r"k\xff"),
        ("the value is a stream", "stream"),
        ("a field name of the hash is not UTF-8", "odd"),
        ("the value is too large", "large"),
        ("the expiry time is out of range", "late"),
        ("a field of the hash has its own expiry", "fields"),
    ] {
        assert!(report.contains(&format!("left out: 1 ({cause})\n  \"{key}\"\n")), "{cause}: {report}");
    }
    assert_eq!(test_node.run_ok("scan"), "");
    test_node.0.run(&format!("{line} -rejects rejects")).exits(1).says("6 rows cannot be imported");
    assert_eq!(compare_with(&test_node, &model([("good", b"1", false)])), Ok(()));
    let rejects = std::fs::read_to_string(test_node.1.path().join("rejects")).expect("a file");
    assert!(rejects.lines().count() == 6 && rejects.contains(r#""key_base64":"a/8=""#), "{rejects}");
    test_node.0.run(&format!("{line} -compare")).exits(1).says("missing \"stream\": the value is a stream");
}

#[test]
#[ignore = "long run"]
fn large_values_are_read_in_pieces_among_many_short_strings() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, "") else { return };
    let mut expected = Model::new();
    for n in 0..5000 {
        let value = vec![b'v'; if n % 100 == 0 { [0, 4095, 4096, 300_000][n / 100 % 4] } else { 1 }];
        valkey.query::<()>(&[b"SET", format!("s{n}").as_bytes(), &value]);
        expected.insert(format!("s{n}"), (value, false));
    }
    let names: Vec<_> = (0..20_000).map(|n| format!("{n:05}")).collect();
    let pairs = names.iter().map(|name| format!("{name} {name} ")).collect::<String>();
    valkey.run(&format!("RPUSH list {0}; SADD set {0}; HSET hash {pairs}; ZADD zset {pairs}", names.join(" ")));
    valkey.run(&format!("RPUSH huge {}", format!("{} ", "x".repeat(1 << 20)).repeat(9)));
    let hash = BTreeMap::from_iter(names.iter().zip(&names));
    let zset = Vec::from_iter(names.iter().zip(0..));
    for (key, value) in [("list", json!(names)), ("set", json!(names)), ("hash", json!(hash)), ("zset", json!(zset))] {
        expected.insert(key.to_owned(), (value.to_string().into_bytes(), false));
    }
    test_node.0.run(&format!("import {}", valkey.source())).exits(1).says("1 (the value is too large)\n  \"huge\"");
    assert_eq!(compare_with(&test_node, &expected), Ok(()));
    let calls = valkey.calls();
    for command in ["lrange", "sscan", "hscan", "zscan"] {
        assert!(count_of(&calls, command) >= 20, "{command}: {calls}");
    }
}

#[test]
fn hashes_with_one_large_field_are_not_taken_for_small() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, "--client-output-buffer-limit normal 1mb 0 0") else { return };
    let small_fields: String = (0..100).map(|n| format!("{n} {n} ")).collect();
    for n in 0..10 {
        valkey.run(&format!("HSET h{n} {small_fields} body{n} {}", "x".repeat(300_000)));
    }
    test_node.0.run(&format!("import {} -dry-run", valkey.source())).exits(0).says("would import 10 rows");
}

#[test]
fn a_hyperloglog_differs_by_its_elements_and_not_by_its_cached_count() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, "") else { return };
    let line = format!("import {}", valkey.source());
    valkey.run("PFADD visitors ann bob");
    test_node.0.run(&line).exits(0);
    valkey.run("PFCOUNT visitors");
    test_node.0.run(&format!("{line} -compare")).exits(0);
    valkey.run("PFADD visitors eve");
    test_node.0.run(&format!("{line} -compare")).exits(1).says("different \"visitors\": value");
}

#[test]
fn the_time_that_a_key_has_left_counts_from_the_clock_of_the_nodes() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, "") else { return };
    valkey.run("SET a 1 EX 600");
    let relay = Relay::to(test_node.0.port);
    relay.advance_dates();
    let next_year_ms = wall_ms() + 365 * 24 * 3_600_000;
    test_node.0.run(&format!("import {} 127.0.0.1:{}", valkey.source(), relay.port)).exits(0);
    assert!(stored(&test_node)["a"].1 > Some(next_year_ms));
    // With a wrong time, a batch would have no real limit.
    test_node.0.run(&format!("import -follow {} 127.0.0.1:{}", valkey.source(), relay.port)).exits(3).says("its clock");
}

#[test]
fn a_cluster_is_refused() {
    let test_node = TestNode::new();
    let flags = format!("--cluster-enabled yes --cluster-port {}", free_port());
    let Some(valkey) = Valkey::start(&test_node, &flags) else { return };
    test_node.0.run(&format!("import {}", valkey.source())).exits(3).says("Redis Cluster");
}

#[test]
fn a_user_with_the_permissions_of_the_manual_copies_and_follows_over_tls() {
    let test_node = TestNode::new();
    let dir = test_node.1.path();
    Authority::new().issue(dir, "localhost", 2100);
    let port = free_port();
    let tls = format!("--tls-port {port} --tls-cert-file node.pem --tls-key-file node.key --tls-ca-cert-file ca.pem");
    let Some(mut valkey) = Valkey::start(&test_node, &format!("{NOTIFY} {tls}")) else { return };
    valkey.run(
        "SET a 1 EX 600; HSET b f 1; ACL SETUSER ann on >s3cret allkeys +@read +@connection +@transaction +select",
    );
    valkey.run("ACL SETUSER default >other");
    test_node.0.run(&format!("import {}", valkey.source())).exits(3).says("SOURCE_PASSWORD");

    let source = format!("-from rediss://ann@localhost:{port} -from-cert-file node.pem -from-key-file node.key");
    let run = |password, flags| {
        test_node.0.command().env("SOURCE_PASSWORD", password).run(&format!("import {source}{flags}"))
    };
    run("s3cret", "").exits(3).says("-from-ca-file");
    assert!(!run("s3cret?", " -from-ca-file ca.pem").exits(3).says("is wrong").text().contains("s3cret"));
    run("s3cret", " -from-ca-file ca.pem").exits(0);
    assert_eq!(compare_with(&test_node, &model([("a", b"1", true), ("b", br#"{"f":"1"}"#, false)])), Ok(()));

    valkey.run("ACL SETUSER ann +info +config|get +@pubsub allchannels");
    replace(&dir.join("password"), "\u{feff}s3cret\r\n");
    let follower =
        Program::follower(&test_node, &format!("{source} -from-ca-file ca.pem -from-password-file password"));
    follower.wait_for("caught up", 1);
    valkey.run("DEL a b");
    follower.stop(0);
    assert_eq!(test_node.run_ok("scan"), "");
}
