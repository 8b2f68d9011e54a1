//! Tests `kvstore export`, `import` and `backup` on a single node: exact round trips, and interruptions.

mod downloads;
mod failures;
mod formats;
mod incremental;
mod rejects;
mod repeats;
mod rotation;
mod sources;
mod system_calls;

use std::net::TcpListener;
use std::process::Command;

use tempfile::TempDir;

use crate::node::commands::{drop_one_request, printed, url};
use crate::node::start::refused;
use crate::process::{Ended, Node, Run, command, output, scratch};
use crate::three_nodes::ports;

/// A node in a directory of its own.
struct TestNode(Node, TempDir);

impl TestNode {
    fn new() -> TestNode {
        let dir = scratch();
        TestNode(Node::start(dir.path(), &[], &["-shards", "2"]), dir)
    }

    fn with(rows: &str) -> TestNode {
        let test_node = TestNode::new();
        printed(&test_node.run_with_input("import -q -partial", rows), 0);
        test_node
    }

    fn run_with_input(&self, line: &str, input: &str) -> Ended {
        let run = self.0.command().input(input).run(line);
        // Progress lines are removed, because whether they appear depends on the speed of the host.
        let reported = run.err();
        let rest: String = reported.split_inclusive('\n').filter(|line| !line.contains("rows/s, at ")).collect();
        Ended { stderr: rest.into_bytes(), ..run }
    }

    fn run_ok(&self, line: &str) -> String {
        printed(&self.run_with_input(line, ""), 0)
    }
}

fn rows(count: usize) -> String {
    (0..count).map(|n| format!("{{\"key\":\"n{n:05}\",\"value\":\"{n}\"}}\n")).collect()
}

#[test]
#[ignore = "long run"]
fn export_and_import_preserve_every_byte() {
    let odd = [
        r#"{"key":"\u0000","value":"{\"end\":true,\"version\":\r\n"}"#.to_owned(),
        r#"{"key":"\n\"é &%+","value":""}"#.to_owned(),
        format!(r#"{{"key":"{}","base64":"{}//8="}}"#, "%".repeat(4096), "AP+A".repeat((8 << 20) / 3)),
    ];
    let all = format!("{}\n{}", odd.join("\n"), rows(12_000));
    let (one, other) = (TestNode::with(&all), TestNode::new());
    let export = one.run_ok("export -q");
    let reported = other.run_with_input("import", &export);
    assert!(reported.status.success() && reported.err().contains("imported 12003 rows"), "{reported:?}");
    assert!(other.run_ok("scan") == all);
    assert!(other.run_ok("scan -reverse n").lines().eq(rows(12_000).lines().rev()));
    assert_eq!(other.run_ok("del -prefix n"), "12000 keys deleted\n");
    assert!(refused(&one.run_with_input("export -dir data", ""), 3).1.contains("stop the node"));
    one.0.kill();
    assert!(printed(&command(one.1.path()).run("export -q -dir data"), 0) == export);
}

#[test]
fn an_interrupted_import_reports_its_line_and_resumes_there() {
    let test_node = TestNode::new();
    let all = rows(9000);
    let complete = format!("{all}{{\"end\":true,\"rows\":9000}}\n");
    let (error, hint) = refused(&test_node.run_with_input("import", &complete.replace("\"50\"", "50")), 3);
    assert!(error.starts_with("line 51: ") && hint.contains("-skip 50 "), "{error}: {hint}");
    assert_eq!(test_node.run_ok("scan"), rows(50));
    let (error, _) = refused(&test_node.run_with_input("import -skip 50", &complete[..rows(70).len() + 9]), 3);
    assert!(error.contains("cut off after line 70"), "{error}");
    assert!(refused(&test_node.run_with_input("import -skip 70 -w 2", &complete), 3).1.starts_with("-skip 70 "));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let line = format!("import -q -skip 70 {} {}", listener.local_addr().expect("it has one"), url(&test_node.0));
    let dying = std::thread::spawn(move || drop_one_request(&listener));
    printed(&test_node.run_with_input(&line, &complete), 0);
    dying.join().expect("a request came");
    assert!(test_node.run_ok("scan") == all);
}

#[test]
fn the_ttl_of_an_import_applies_to_rows_without_an_expiry_of_their_own() {
    let test_node = TestNode::with(r#"{"key":"deleted","value":""}"#);
    let input = r#"{"key":"plain","value":"1"}
        {"key":"exported","value":"1","version":"01a20f70ca4e0000.00000001"}
        {"key":"own","value":"1","ttl":"9h"}
        {"key":"permanent","value":"1","ttl":"none","version":"01a20f70ca4e0000.00000001"}
        {"key":"deleted","delete":true}"#;
    let hours_left = |key: &str| {
        let row: serde_json::Value =
            serde_json::from_str(&test_node.run_ok(&format!("get -json {key}"))).expect("JSON");
        row["ends"].as_u64().map(|ends| (ends - kvstore::rt::threaded::wall_ms()).div_ceil(3_600_000))
    };
    test_node.run_with_input("import -partial -ttl 90m", input).exits(0);
    assert_eq!(["plain", "exported", "permanent"].map(hours_left), [Some(2), Some(2), None]);
    assert!(hours_left("own") >= Some(9));
    test_node.run_with_input("get deleted", "").exits(1);
}

/// A slow machine only lowers the rate.
#[test]
fn an_import_stays_below_its_rate_and_sends_small_groups() {
    let test_node = TestNode::new();
    let summary = test_node.run_with_input("import -rate 200", &rows(60)).exits(0).err();
    let rate = summary.trim_end().strip_suffix(" rows/s").and_then(|text| text.rsplit(' ').next());
    assert!(rate.expect("a summary").parse::<u64>().expect("a number") <= 200, "{summary}");
    assert_eq!(test_node.run_ok("scan"), rows(60));
    let metrics = test_node.0.connect().get("/metrics").expect("an answer").text();
    let metrics: serde_json::Value = serde_json::from_str(&metrics).expect("JSON");
    assert!(metrics["batches"].as_u64() > Some(4), "one group has four batches: {metrics}");
}

#[test]
fn an_interrupted_export_resumes_and_other_files_are_left_alone() {
    let test_node = TestNode::with(&rows(3));
    let complete = test_node.run_ok("export -q");
    let file = test_node.1.path().join("part");
    let resume = |text: &str| {
        std::fs::write(&file, text).expect("a scratch file");
        let code = test_node.run_with_input("export -continue part", "").status.code();
        (code, std::fs::read_to_string(&file).expect("it stays"))
    };
    let line = complete.find('\n').expect("a line");
    for end in [0, 3, line, line + 1, line + 20, complete.len() - 5, complete.len() - 1] {
        assert_eq!(resume(&complete[..end]), (Some(0), complete.clone()), "{end}");
    }
    // A power loss can leave zeros in place of the last writes.
    let zeros = "\0".repeat(20_000);
    for end in [0, line + 1, line + 20] {
        assert_eq!(resume(&format!("{}{zeros}", &complete[..end])), (Some(0), complete.clone()), "{end}");
    }
    for other in [&*complete, "my notes", &rows(1), rows(1).trim_end(), &format!("{zeros}my notes")] {
        assert_eq!(resume(other), (Some(3), other.to_owned()));
    }
    std::fs::write(&file, &complete[line + 1..]).expect("a scratch file");
    test_node.run_with_input("export -continue part", "").exits(3).says("had 3 rows, but the file has 2");
}

#[test]
fn an_export_does_not_continue_with_a_range_that_excludes_its_rows() {
    let test_node = TestNode::with(&rows(5));
    let complete = test_node.run_ok("export -q -prefix n");
    let two_rows: String = complete.split_inclusive('\n').take(2).collect();
    let file = test_node.1.path().join("part");
    std::fs::write(&file, &two_rows).expect("a scratch file");
    for range in ["-prefix a", "-prefix n00000", "-prefix n00001", "-start n00003", "-end n00000"] {
        test_node.run_with_input(&format!("export -continue part {range}"), "").exits(3).says("outside this range");
        assert_eq!(std::fs::read_to_string(&file).expect("it stays"), two_rows);
    }
    test_node.run_ok("export -q -continue part -prefix n");
    assert_eq!(std::fs::read_to_string(&file).expect("it stays"), complete);
}

#[test]
fn no_node_starts_on_the_first_directories_of_a_backup() {
    let test_node = TestNode::new();
    let cwd = test_node.1.path();
    for created in ["data/backups/b", "data/backups/b/shards/0000"] {
        std::fs::create_dir_all(cwd.join(created)).expect("scratch is writable");
        let started = Node::try_start(cwd, ports::<1>()[0], &[("KVSTORE_DIR", "data/backups/b")], &[]);
        let text = started.err().unwrap_or_default();
        assert!(text.contains("is not a complete backup"), "{created}: {text}");
    }
    // A folder of that name is special only in a data directory.
    Node::start(cwd, &[("KVSTORE_DIR", "backups/b")], &["-cores", "1"]).kill();
}

#[test]
fn a_backup_brings_back_a_key_and_starts_as_a_node() {
    let test_node = TestNode::with(&rows(20_000));
    assert_eq!(test_node.run_ok("backup b"), test_node.run_ok("backup -list"));
    assert!(refused(&test_node.run_with_input("backup b", ""), 3).0.contains("exists"));
    test_node.run_ok("del n00007 n00008");
    let one = test_node.run_ok("export -q -dir data/backups/b -start n00007 -end n00007");
    printed(&test_node.run_with_input("import -q", &one), 0);
    assert_eq!(test_node.run_ok("scan -keys -start n00007 -limit 2"), "n00007\nn00009\n");

    let get = |target| test_node.0.connect().get(target).expect("an answer");
    let keeps_space = || !get("/metrics").text().contains("\"backup_bytes\":0,");
    let dir = scratch();
    std::fs::write(dir.path().join("b.tar"), get("/backup?name=b").body).expect("a scratch file");
    assert!(keeps_space());
    test_node.run_ok("backup -rm b");
    assert!(!keeps_space());
    refused(&test_node.run_with_input("backup -rm b", ""), 1);
    let tar = output(Command::new("sh").args(["-c", "mkdir data && tar -xf b.tar -C data"]).current_dir(dir.path()));
    printed(&tar, 0);
    let origin = "began as the backup b of a single node";
    assert!(printed(&command(dir.path()).run("check data"), 0).contains(origin));
    let restored = TestNode(Node::start(dir.path(), &[], &[]), dir);
    assert!(restored.run_ok("scan") == rows(20_000) && restored.0.printed().contains(origin));
}

#[test]
fn a_backup_in_use_is_not_removed_and_an_incomplete_one_is_not_used() {
    let test_node = TestNode::with(&rows(3));
    let path = |name: &str| test_node.1.path().join("data/backups").join(name).display().to_string();
    test_node.run_ok("backup used");
    let dir = scratch();
    let _copy = Node::start(dir.path(), &[("KVSTORE_DIR", &path("used"))], &[]);
    assert!(refused(&test_node.run_with_input("backup -rm used", ""), 3).0.contains("started on"));
    test_node.run_ok("backup half");
    for name in ["half/NODE", "half/NODE.bak"] {
        std::fs::remove_file(path(name)).expect("it was made");
    }
    assert!(test_node.run_ok("backup -list").contains("half  not complete"));
    assert!(refused(&test_node.run_with_input("export -dir data/backups/half", ""), 3).0.contains("not whole"));
}

#[test]
fn rows_keep_their_expiry_and_import_if_absent_keeps_existing_values() {
    let test_node = TestNode::new();
    for line in ["put -ttl 1s gone 0", "put -ttl 1h a 1", "put -if absent b 2", "put c 3", "del -if present c"] {
        test_node.run_ok(line);
    }
    refused(&test_node.run_with_input("put -if absent b 3", ""), 1);
    while test_node.run_with_input("get gone", "").status.success() {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    let export = test_node.run_ok("export -q");
    test_node.run_ok("backup b");
    assert_eq!(test_node.run_ok("export -q -dir data/backups/b"), export);
    let expiry_of = |lines: &str| {
        let row: serde_json::Value = serde_json::from_str(lines.lines().next().expect("a row")).expect("JSON");
        row["ends"].as_u64().expect("an end")
    };
    let input = format!("{export}{{\"key\":\"old\",\"value\":\"\",\"ends\":1000000000000}}\n");
    for (flags, b, counts) in [
        ("-partial", "2", "deleted the keys of rows that had expired: 1"),
        ("-partial -if absent", "mine", "1 ended, 1 present"),
    ] {
        test_node.run_ok("del a");
        test_node.run_ok("put b mine");
        let reported = test_node.run_with_input(&format!("import {flags}"), &input);
        assert!(reported.err().contains(counts), "{reported:?}");
        assert_eq!([test_node.run_ok("scan -keys"), test_node.run_ok("get b")], ["a\nb\n", b]);
        assert!(expiry_of(&test_node.run_ok("scan")).abs_diff(expiry_of(&export)) < 600_000);
    }
    let dir = scratch();
    let backup = test_node.1.path().join("data/backups/b");
    std::fs::rename(backup, dir.path().join("data")).expect("one file system");
    let restored = TestNode(Node::start(dir.path(), &[], &[]), dir);
    assert_eq!(restored.run_ok("export -q"), export);
}

#[test]
fn permanent_rows_stay_permanent_under_a_prefix_rule() {
    let dir = scratch();
    std::fs::write(dir.path().join("rules"), "prefix=k ttl=1h\n").unwrap();
    let node = Node::start(dir.path(), &[("PREFIX_RULES_FILE", "rules")], &["-shards", "1"]);
    let test_node = TestNode(node, dir);
    test_node.run_ok("put -ttl none k v");
    let export = test_node.run_ok("export -q");
    for (input, expires) in [
        (export.as_str(), false),
        ("key,value,ttl\nk,v,none\n", false),
        (r#"{"ttl":60,"items":[{"key":"k","value":"v","ttl":"none"}]}"#, false),
        ("key,value\nk,v\n", true),
    ] {
        for line in ["import -q", "import -q -if absent"] {
            test_node.run_ok("del k");
            printed(&test_node.run_with_input(line, input), 0);
            let row: serde_json::Value = serde_json::from_str(&test_node.run_ok("scan")).unwrap();
            assert_eq!(row["ends"].is_u64(), expires, "{line}: {input}");
        }
    }
}

/// The manifest must have the format for row metadata. Otherwise an older release would return the metadata as part of
/// the value.
#[test]
fn a_backup_of_rows_with_metadata_has_the_newer_format() {
    let dir = scratch();
    let test_node = TestNode(Node::start(dir.path(), &[], &["-shards", "1"]), dir);
    test_node.run_ok("put -ttl 1h k 1");
    test_node.run_ok("backup b");
    let manifest = test_node.1.path().join("data/backups/b/shards/0000/MANIFEST-000001");
    assert_eq!(std::fs::read(manifest).expect("it was made")[8], 3);
}

#[test]
fn a_restore_takes_a_write_and_its_receipt_back_together() {
    let increment = |node: &Node, key| node.request("POST /incr?key=n", &format!("Idempotency-Key: {key}"), "").text();
    let test_node = TestNode::new();
    assert_eq!(increment(&test_node.0, "before"), "1");
    test_node.run_ok("backup b");
    assert_eq!(["lost", "after"].map(|key| increment(&test_node.0, key)), ["2", "3"]);
    let dir = scratch();
    let backup = test_node.1.path().join("data/backups/b");
    command(dir.path()).run(&format!("restore {} data", backup.display())).exits(0);
    let restored = Node::start(dir.path(), &[], &[]);
    assert_eq!(["before", "after"].map(|key| increment(&restored, key)), ["1", "2"]);
}
