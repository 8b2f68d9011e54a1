//! Copies and follows a Valkey.

use std::collections::BTreeMap;

use kvstore::rt::threaded::wall_ms;
use redis::{Connection, FromRedisValue};
use serde_json::json;

use super::{Model, Program, Proxy, TestNode, compare_with, model, stored};
use crate::process::{Node, Run, free_port};
use crate::test_ca::{Authority, replace};
use crate::three_nodes::wait_until;

const NOTIFY: &str = "--notify-keyspace-events KA";

struct Valkey {
    server: Program,
    port: u16,
    client: Connection,
}

impl Valkey {
    fn start(test_node: &TestNode, flags: &str) -> Option<Valkey> {
        Valkey::on_port(test_node, free_port(), flags)
    }

    fn on_port(test_node: &TestNode, port: u16, flags: &str) -> Option<Valkey> {
        let line = format!("--bind 127.0.0.1 --port {port} --dbfilename {port}.rdb --save 99999 99999 {flags}");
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
    fn run(&mut self, commands: &str) {
        for command in commands.split(';') {
            let bytes = |word: &str| word.bytes().map(|byte| if byte == b'~' { 0xff } else { byte }).collect();
            let words: Vec<Vec<u8>> = command.split_whitespace().map(bytes).collect();
            self.query::<()>(&Vec::from_iter(words.iter().map(Vec::as_slice)));
        }
    }

    fn calls(&mut self) -> String {
        self.query(&[b"INFO", b"commandstats"])
    }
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
        test_node.0.run(&format!("import {} -from-prefix a* {mode}", valkey.source())).exits(0).says("has no keys");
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
        let count = calls.split(&format!("_{command}:calls=")).nth(1).and_then(|rest| rest.split(',').next());
        assert!(count.expect("it was called").parse::<u32>().expect("a number") >= 20, "{command}: {calls}");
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

/// Changes a Valkey at random, and keeps a model of what a copy must have.
struct Writer {
    random: fastrand::Rng,
    model: Model,
}

impl Writer {
    fn write(&mut self, valkey: &mut Valkey, count: usize) {
        for _ in 0..count {
            let [key, other] = [(); 2].map(|()| format!("k{}", self.random.u32(..300)));
            let number = self.random.u32(..);
            let old = self.model.remove(&key);
            let (command, new) = match (self.random.u32(..11), old) {
                (0, _) => (format!("DEL {key}"), None),
                (1, _) => (format!("SET {key} short-lived PX 1"), None),
                (2, _) => (format!("SET {key} {number} EX 600"), Some((number.to_string().into_bytes(), true))),
                (3, _) => {
                    let json = format!(r#"{{"n":"{number}"}}"#);
                    (format!("DEL {key}; HSET {key} n {number}"), Some((json.into_bytes(), false)))
                }
                (4, Some((value, _))) => (format!("PERSIST {key}"), Some((value, false))),
                (5, Some((value, _))) => (format!("EXPIRE {key} 600"), Some((value, true))),
                (6, Some(old)) if key != other => {
                    self.model.insert(other.clone(), old);
                    (format!("RENAME {key} {other}"), None)
                }
                (7, Some(_)) => (format!("SELECT 1; DEL {key}; SELECT 0; MOVE {key} 1"), None),
                _ => (format!("SET {key} {number}"), Some((number.to_string().into_bytes(), false))),
            };
            valkey.run(&command);
            self.model.extend(new.map(|new| (key, new)));
        }
    }
}

#[test]
fn a_follower_agrees_with_the_writer_after_a_cut_connection_and_spares_other_keys() {
    let test_node = TestNode::with(r#"{"key":"theirs","value":"1"}"#);
    let Some(mut valkey) = Valkey::start(&test_node, "--notify-keyspace-events KAm") else { return };
    let mut writer = Writer { random: fastrand::Rng::with_seed(1), model: model([("theirs", b"1", false)]) };
    writer.write(&mut valkey, 600);
    let proxy = Proxy::to(valkey.port);
    let follower = Program::follower(&test_node, &format!("-from redis://127.0.0.1:{} -rate 400", proxy.port));
    wait_until("caught up", || {
        writer.write(&mut valkey, 3);
        Some(follower.printed()).filter(|printed| !printed.contains("caught up")).map_or(Ok(()), Err)
    });
    valkey.run("GET theirs");
    writer.write(&mut valkey, 100);
    wait_until("current", || compare_with(&test_node, &writer.model));

    proxy.cut(&follower, || writer.write(&mut valkey, 200));
    follower.wait_for("caught up", 2);
    wait_until("current", || compare_with(&test_node, &writer.model));
    let compared = test_node.0.run(&format!("import -compare {}", valkey.source())).exits(1);
    assert_eq!(compared.out(), "extra \"theirs\"\n");
    writer.write(&mut valkey, 20);
    follower.stop(0);
    wait_until("current", || compare_with(&test_node, &writer.model));
}

#[test]
#[ignore = "long run"]
fn a_follower_says_that_it_is_behind_while_kvstore_is_down_and_then_goes_on() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    let follower = Program::follower(&test_node, &valkey.source());
    follower.wait_for("caught up", 1);
    let TestNode(node, dir) = test_node;
    let port = node.port;
    node.kill();
    valkey.run("SET a 1");
    follower.wait_for("the copy is behind", 1);
    let test_node = TestNode(Node::try_start(dir.path(), port, &[], &["-shards", "2"]).expect("it restarts"), dir);
    follower.wait_for("caught up", 2);
    follower.stop(0);
    assert_eq!(compare_with(&test_node, &model([("a", b"1", false)])), Ok(()));
}

#[test]
fn a_follower_that_is_stopped_amid_a_backlog_has_the_last_change() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    let follower = Program::follower(&test_node, &format!("{} -rate 10", valkey.source()));
    follower.wait_for("caught up", 1);
    // These are more events than one round takes, and the rate makes that round last a second.
    valkey.query::<()>(&[b"EVAL", b"for n = 0, 10000 do redis.call('SET', n < 10 and n or 0, '') end", b"0"]);
    wait_until("begun", || stored(&test_node).keys().next().map(drop).ok_or_else(|| follower.printed()));
    valkey.run("SET last 1");
    follower.stop(0);
    assert_eq!(test_node.run_ok("get last"), "1");
}

#[test]
fn a_followed_key_that_is_evicted_or_can_no_longer_be_copied_is_deleted() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    valkey.run("SET stays 1; SET grows 1; SET turns 1; SET evicted 1 EX 600");
    let follower = Program::follower(&test_node, &valkey.source());
    follower.wait_for("caught up", 1);
    valkey.run("SETRANGE grows 8388608 x; XADD new * a 1; RENAME new turns; XADD turns * a 2");
    wait_until("deleted", || compare_with(&test_node, &model([("stays", b"1", false), ("evicted", b"1", true)])));
    valkey.run("CONFIG SET maxmemory-policy volatile-random maxmemory 1");
    wait_until("evicted", || compare_with(&test_node, &model([("stays", b"1", false)])));
    follower.wait_for("\"grows\" is left out, because the value is too large", 1);
    follower.stop(1);
}

#[test]
fn a_follower_fails_where_it_cannot_know_what_has_changed() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, "") else { return };
    let line = format!("import -follow {}", valkey.source());
    valkey.run("SET a 1");
    test_node.0.run(&line).exits(3).says("CONFIG SET notify-keyspace-events 'KA'");
    assert!(test_node.run_ok("scan").is_empty() && !valkey.calls().contains("config|set"));

    for (change, text) in [
        ("FLUSHDB; SET a 2", "FLUSHDB"),
        ("SWAPDB 0 1; SET a 2", "SWAPDB"),
        ("CONFIG SET notify-keyspace-events K$; DEL a", "does not report all changes"),
    ] {
        valkey.run("CONFIG SET notify-keyspace-events KA; SET a 1");
        let follower = Program::follower(&test_node, &valkey.source());
        follower.wait_for("caught up", 1);
        valkey.run(change);
        follower.exits(3, text);
        assert_eq!(test_node.run_ok("get a"), "1");
    }

    valkey.run("CONFIG SET notify-keyspace-events KA; SET a 1; SET b 1; SET c 1");
    let follower = Program::follower(&test_node, &valkey.source());
    follower.wait_for("caught up", 1);
    valkey.run("MULTI; CONFIG SET notify-keyspace-events K; DEL c; CONFIG SET notify-keyspace-events KA; EXEC");
    wait_until("found", || compare_with(&test_node, &model([("a", b"1", false), ("b", b"1", false)])));
    follower.wait_for("caught up", 2);
    follower.stop(0);

    valkey.run("DEL b");
    test_node.0.run(&line).exits(3).says("an earlier copy").says("\"b\"");
    let follower = Program::follower(&test_node, &format!("-force {}", valkey.source()));
    follower.wait_for("caught up", 1);
    let port = valkey.port;
    drop(valkey);
    let _restarted = Valkey::on_port(&test_node, port, NOTIFY);
    follower.exits(3, "has been restarted");
    assert_eq!(test_node.run_ok("scan -keys"), "a\nb\n");
}

#[test]
fn a_replica_is_followed_through_a_full_synchronisation() {
    let test_node = TestNode::new();
    let Some(mut primary) = Valkey::start(&test_node, "--repl-diskless-sync-delay 0") else { return };
    primary.run("SET a 1; SET b 1");
    let replica = Valkey::start(&test_node, &format!("{NOTIFY} --replicaof 127.0.0.1 {}", primary.port));
    let mut replica = replica.expect("it is installed");
    replica.server.wait_for("Finished with success", 1);
    let follower = Program::follower(&test_node, &replica.source());
    follower.wait_for("caught up", 1);
    primary.run("SET c 1; DEL a");
    wait_until("current", || compare_with(&test_node, &model([("b", b"1", false), ("c", b"1", false)])));

    // The new primary is empty, and the follower does not see the link go down.
    follower.signal("STOP");
    let port = primary.port;
    drop(primary);
    wait_until("down", || {
        let info: String = replica.query(&[b"INFO", b"replication"]);
        if info.contains("master_link_status:down") { Ok(()) } else { Err(info) }
    });
    test_node.0.run(&format!("import -compare {}", replica.source())).exits(3).says("has lost its primary");
    let _primary = Valkey::on_port(&test_node, port, "--repl-diskless-sync-delay 0");
    replica.server.wait_for("Finished with success", 2);
    follower.signal("CONT");
    wait_until("empty", || compare_with(&test_node, &Model::new()));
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
    valkey.run("SET a 1 EX 600; HSET b f 1; ACL SETUSER ann on >s3cret allkeys +@read +@connection +@transaction");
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
    replace(&dir.join("password"), "s3cret\n");
    let follower =
        Program::follower(&test_node, &format!("{source} -from-ca-file ca.pem -from-password-file password"));
    follower.wait_for("caught up", 1);
    valkey.run("DEL a b");
    follower.stop(0);
    assert_eq!(test_node.run_ok("scan"), "");
}
