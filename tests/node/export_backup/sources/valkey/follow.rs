//! Follows a Valkey.

use super::super::{Model, Program, Relay, TestNode, compare_with, model, stored};
use super::{NOTIFY, Valkey, count_of};
use crate::process::Node;
use crate::three_nodes::{ThreeNodes, wait_until};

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
    let relay = Relay::to(valkey.port);
    let follower = Program::follower(&test_node, &format!("-from redis://127.0.0.1:{}/0 -rate 400", relay.port));
    wait_until("caught up", || {
        writer.write(&mut valkey, 3);
        Some(follower.printed()).filter(|printed| !printed.contains("caught up")).map_or(Ok(()), Err)
    });
    valkey.run("GET theirs");
    writer.write(&mut valkey, 100);
    wait_until("current", || compare_with(&test_node, &writer.model));

    relay.cut(&follower, || writer.write(&mut valkey, 20));
    follower.wait_for("caught up", 2);
    wait_until("current", || compare_with(&test_node, &writer.model));
    let compared = test_node.0.run(&format!("import -compare {}/0", valkey.source())).exits(1);
    assert_eq!(compared.out(), "extra \"theirs\"\n");
    writer.write(&mut valkey, 20);
    follower.signal("INT");
    follower.exits(1, "-adopt");
    assert_eq!(compare_with(&test_node, &writer.model), Ok(()));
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
    // The rate makes the round with these events last a second.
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
fn a_follower_needs_notifications_and_notices_that_they_were_off() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, "") else { return };
    valkey.run("SET a 1; SET b 1");
    test_node.0.run(&format!("import -follow {}", valkey.source())).exits(3).says("notify-keyspace-events 'KA'");
    assert!(test_node.run_ok("scan").is_empty() && !valkey.calls().contains("config|set"));

    valkey.run("CONFIG SET notify-keyspace-events KA");
    let follower = Program::follower(&test_node, &valkey.source());
    follower.wait_for("caught up", 1);
    valkey.run("MULTI; CONFIG SET notify-keyspace-events K; DEL b; CONFIG SET notify-keyspace-events KA; EXEC");
    wait_until("found", || compare_with(&test_node, &model([("a", b"1", false)])));
    valkey.run("CONFIG SET notify-keyspace-events K$; DEL a");
    follower.exits(3, "does not report all changes");
}

#[test]
#[ignore = "long run"]
fn a_source_that_loses_its_keys_leaves_the_copy_as_it_is() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    let flags = format!("{}/0", valkey.source());
    for (run, loss) in ["FLUSHALL", "SWAPDB 0 1", "a restart"].into_iter().enumerate() {
        valkey.fill(50);
        let follower = Program::follower(&test_node, &format!("{flags} -state state{run}"));
        follower.wait_for("caught up", 1);
        let before = stored(&test_node);
        if loss == "a restart" {
            valkey.restart_empty(&test_node, NOTIFY);
        } else {
            // The follower gets an event for each key, and finds none of them.
            valkey.run("MULTI");
            valkey.fill(50);
            valkey.run(&format!("{loss}; SET k0 2; EXEC"));
        }
        follower.exits(3, "-allow-deletions ");
        assert_eq!(stored(&test_node), before, "{loss}");
    }
    Program::follower(&test_node, &format!("{flags} -state state2 -allow-deletions 49"))
        .exits(3, "-allow-deletions 50");
    let follower = Program::follower(&test_node, &format!("{flags} -state state2 -allow-deletions 50"));
    follower.wait_for("caught up", 1);
    assert_eq!(test_node.run_ok("scan"), "");

    // The flag holds only for the start.
    valkey.fill(30);
    wait_until("copied", || if stored(&test_node).len() == 30 { Ok(()) } else { Err(follower.printed()) });
    valkey.run("FLUSHDB");
    follower.exits(3, "-allow-deletions 30");
}

#[test]
#[ignore = "long run"]
fn the_same_command_resumes_and_without_its_state_it_deletes_only_what_it_adopts() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    valkey.fill(40);
    valkey.run("SET a 1; SET b 1; SET c 1; XADD stream * a 1");
    let flags = format!("{} -rejects rejects", valkey.source());
    let follower = Program::follower(&test_node, &flags);
    follower.wait_for("caught up, except for 1 left out", 1);
    Program::follower(&test_node, &flags).exits(3, "another follower");
    drop(follower);

    // Keys that expire on both sides do not count as lost.
    for n in 0..40 {
        valkey.run(&format!("PEXPIRE k{n} 1"));
        test_node.0.request(&format!("POST /expire?key=k{n}&ttl=100ms"), "", "");
    }
    valkey.run("DEL a stream");
    let follower = Program::follower(&test_node, &flags);
    follower.wait_for("caught up;", 1);
    follower.stop(0);
    assert_eq!(test_node.run_ok("scan -keys"), "b\nc\n");

    valkey.run("DEL b");
    for (more, code, keys) in [("1", 1, "b\nc\n"), ("2 -force", 0, "b\nc\n"), ("3 -adopt", 0, "c\n")] {
        let follower = Program::follower(&test_node, &format!("{flags} -state state{more}"));
        follower.wait_for("caught up", 1);
        assert_eq!(follower.printed().contains("-adopt"), code == 1, "{}", follower.printed());
        follower.stop(code);
        assert_eq!(test_node.run_ok("scan -keys"), keys);
    }
}

#[test]
#[ignore = "long run"]
fn a_replica_proves_nothing_about_its_primary_and_its_reload_does_not_empty_the_copy() {
    const PRIMARY_FLAGS: &str = "--repl-diskless-sync-delay 0";
    let test_node = TestNode::new();
    let Some(mut primary) = Valkey::start(&test_node, PRIMARY_FLAGS) else { return };
    primary.fill(50);
    let replica = Valkey::start(&test_node, &format!("{NOTIFY} --replicaof 127.0.0.1 {}", primary.port));
    let replica = replica.expect("it is installed");
    replica.server.wait_for("Finished with success", 1);
    let follower = Program::follower(&test_node, &replica.source());
    follower.wait_for("caught up only with the replica", 1);
    follower.stop(1);
    let named = format!("primary at 127.0.0.1:{}", primary.port);
    test_node.0.run(&format!("import -compare {}", replica.source())).exits(3).says(&named);

    let follower = Program::follower(&test_node, &replica.source());
    follower.wait_for("caught up", 1);
    // The follower does not see the link go down.
    follower.signal("STOP");
    primary.restart_empty(&test_node, PRIMARY_FLAGS);
    replica.server.wait_for("Finished with success", 2);
    follower.signal("CONT");
    follower.exits(3, "-allow-deletions 50");
    assert_eq!(stored(&test_node).len(), 50);
}

#[test]
fn keys_in_other_databases_are_reported_unless_the_url_names_one() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    valkey.run("SET a 1; SELECT 1; MSET b 1 c 1; SELECT 15; SET d 1");
    let listed = "2 in database 1, 1 in database 15";
    for mode in [" -dry-run", "", " -compare"] {
        test_node.0.run(&format!("import {}{mode}", valkey.source())).exits(1).says(listed);
        test_node.0.run(&format!("import {}/0{mode}", valkey.source())).exits(0);
    }
    let follower = Program::follower(&test_node, &valkey.source());
    follower.wait_for("caught up only", 1);
    follower.signal("INT");
    follower.exits(1, listed);
    assert_eq!(test_node.run_ok("scan -keys"), "a\n");
}

#[test]
fn a_follower_outlasts_a_failed_save_a_busy_script_and_a_flush_of_another_database() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    valkey.fill(50);
    let source = valkey.source();
    let mut follower = None;
    valkey.while_unable_to_save(&test_node, || {
        follower.insert(Program::follower(&test_node, &source)).wait_for("caught up", 1)
    });
    let follower = follower.expect("it was started");
    valkey.while_busy(|| follower.wait_for("BUSY", 1));
    follower.wait_until_calm();
    valkey.run("SELECT 1; FLUSHDB; SELECT 0; SET last 1");
    follower.wait_for("flushed a database", 1);
    follower.wait_until_calm();
    follower.stop(0);
    assert_eq!(stored(&test_node).len(), 51);
}

#[test]
#[ignore = "long run"]
fn a_batch_with_an_unknown_outcome_cannot_overwrite_newer_rows() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    let relay = Relay::to(test_node.0.port);
    let flags = format!("{} 127.0.0.1:{}", valkey.source(), relay.port);
    let mut follower = Program::follower(&test_node, &flags);
    follower.wait_for("caught up", 1);
    for is_killed in [false, true] {
        relay.withhold_next_batch();
        valkey.run("SET k old");
        let mut late = None;
        wait_until("withheld", || relay.withheld().pop().map(|batch| late = Some(batch)).ok_or_else(String::new));
        valkey.run(&format!("SET k {is_killed}"));
        if is_killed {
            drop(follower);
            follower = Program::follower(&test_node, &flags);
        }
        let expected = model([("k", is_killed.to_string().as_bytes(), false)]);
        wait_until("current", || compare_with(&test_node, &expected));
        assert_eq!(relay.deliver(&late.expect("it was withheld")), 412);
        assert_eq!(compare_with(&test_node, &expected), Ok(()));
    }
    follower.stop(0);
}

#[test]
#[ignore = "long run"]
fn a_follower_goes_on_when_its_node_crashes_during_a_write() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    let mut cluster = ThreeNodes::start(&[]);
    let relay = Relay::to(cluster.port(0));
    let flags = format!("{} 127.0.0.1:{} {}", valkey.source(), relay.port, cluster.name(1));
    let follower = Program::follower(&test_node, &flags);
    follower.wait_for("caught up", 1);
    relay.withhold_next_batch();
    valkey.fill(200);
    cluster.kill(0);
    follower.stop(0);
    cluster.node(2).run(&format!("import -compare {}", valkey.source())).exits(0).says("compared 200 rows");
}

#[test]
fn excluded_keys_are_ignored_and_hashes_become_keys_for_their_fields() {
    let test_node = TestNode::with(r#"{"key":"tmp:theirs","value":"1"}"#);
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    valkey.run(
        "XADD events * a 1; SET tmp:1 1; HSET u calls 1541 gone 1 secret 1; HSET u:v w 1; EXPIRE u:v 600; SET s 1",
    );
    let flags = format!("{} -exclude events -exclude tmp: -exclude u:secret -split-hashes :", valkey.source());
    test_node.0.run(&format!("import {flags} -dry-run")).exits(0).says("would import 4 rows");
    let follower = Program::follower(&test_node, &flags);
    follower.wait_for("caught up;", 1);
    // The hash `u:v` has the name of the new field, but is no key in the copy.
    valkey.run("HINCRBY u calls 1; HDEL u gone; HSET u v 2; HSET u:v w 3; DEL s; HSET s f 4; SET tmp:2 1");
    let mut expected = model([
        ("tmp:theirs", b"1", false),
        ("u:calls", b"1542", false),
        ("u:v", b"2", false),
        ("u:v:w", b"3", true),
        ("s:f", b"4", false),
    ]);
    wait_until("current", || compare_with(&test_node, &expected));
    valkey.run("DEL u:v; SET s 5");
    follower.stop(0);
    expected.retain(|key, _| key != "u:v:w" && key != "s:f");
    expected.extend(model([("s", b"5", false)]));
    assert_eq!(compare_with(&test_node, &expected), Ok(()));
    test_node.0.run(&format!("import {flags} -compare")).exits(0);

    assert_eq!(test_node.run_ok("incr u:calls").trim(), "1543");
    test_node.run_ok("put u:gone 1");
    let report = test_node.0.run(&format!("import {flags} -compare")).exits(1).out();
    assert_eq!(report, "different \"u:calls\": value\nextra \"u:gone\"\n");
    valkey.run("SET u:calls 0");
    test_node
        .0
        .run(&format!("import {flags} -dry-run"))
        .exits(1)
        .says("the same name as a key or another field)\n  \"u:calls\"");
}

#[test]
#[ignore = "long run"]
fn a_follower_neither_rereads_a_large_collection_nor_logs_progress_after_each_change() {
    let test_node = TestNode::new();
    let Some(mut valkey) = Valkey::start(&test_node, NOTIFY) else { return };
    valkey.run(&format!("RPUSH huge {}", format!("{} ", "x".repeat(1 << 20)).repeat(9)));
    let follower = Program::follower(&test_node, &valkey.source());
    follower.wait_for("caught up", 1);
    for n in 0..30 {
        valkey.run(&format!("RPUSH huge x; SET n {n}"));
        wait_until("current", || compare_with(&test_node, &model([("n", n.to_string().as_bytes(), false)])));
    }
    // One look at the list takes several calls.
    assert!(count_of(&valkey.calls(), "lrange") < 60, "{}", valkey.calls());
    let printed = follower.printed();
    assert!(!printed.split_once("caught up").expect("it has").1.contains("rows/s"), "{printed}");
    valkey.run("LTRIM huge -1 -1");
    follower.stop(1);
    assert_eq!(test_node.run_ok("get huge"), r#"["x"]"#);
}
