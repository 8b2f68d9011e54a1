//! `-as-of`, `kvstore history` and `kvstore revert`, and the other commands on nodes with history.

mod scripted;
mod undo;

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::process::{Node, Run, command, has_room_for_history, output, scratch};
use crate::test_ca::replace;
use crate::three_nodes::{ThreeNodes, get, wait_until};

const HISTORY: (&str, &str) = ("HISTORY", "1h");

fn client(node: &Node, line: &str) -> Command {
    let mut command = node.command();
    command.args(line.split(' ')).args(["-timeout", "60s"]);
    command
}

/// Asserts the exit code of a command, and returns its standard output and its standard error.
#[track_caller]
fn run(node: &Node, line: &str, exit: i32) -> [String; 2] {
    let ended = output(&mut client(node, line)).exits(exit);
    [ended.out(), ended.err()]
}

#[track_caller]
fn stdout(node: &Node, line: &str) -> String {
    let [data, _] = run(node, line, 0);
    data
}

fn now(node: &Node) -> String {
    let mut time = None;
    wait_until("history has begun", || {
        let answer = node.connect().get("/scan?prefix=s/&limit=1&at=now").expect("an answer");
        time = answer.field("x-kv-at").map(str::to_owned);
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    });
    time.expect("the answer names its time")
}

fn write(node: &Node, items: impl IntoIterator<Item = Value>) {
    let body = json!({"items": Vec::from_iter(items)}).to_string();
    wait_until("the batch is stored", || {
        let answer = node.connect().post("/batch?consistency=all", body.as_bytes()).expect("an answer");
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    });
}

fn set(key: &str, value: &str) -> Value {
    json!({"key": key, "value": value, "ttl": "none"})
}

fn delete(key: &str) -> Value {
    json!({"key": key, "delete": true})
}

fn word_after<'a>(text: &'a str, words: &str) -> &'a str {
    text.split_once(words).and_then(|(_, rest)| rest.split_whitespace().next()).expect(text)
}

fn start_with_rules(dir: &Path, rules: &str) -> Node {
    replace(&dir.join("rules"), rules);
    Node::start(dir, &[HISTORY, ("PREFIX_RULES_FILE", "rules")], &["-cores", "1"])
}

#[test]
fn commands_read_the_past() {
    let dir = scratch();
    let node = &start_with_rules(dir.path(), "prefix=tmp/ history=off");
    write(node, [set("s/a", "old"), set("s/b/1", "1")]);
    let lines = ["get s/a", "scan -reverse s/", "ls s/", "export -prefix s/"];
    let before = lines.map(|line| stdout(node, line));
    let [_, notes] = run(node, "export -prefix s/ -as-of now", 0);
    let time = word_after(&notes, "-as-of ");
    (0..101).for_each(|number| write(node, [set("s/a", &number.to_string())]));
    write(node, [delete("s/a"), delete("s/b/1"), set("s/c", "new")]);
    assert_eq!(lines.map(|line| stdout(node, &format!("{line} -as-of {time}"))), before);
    run(node, &format!("get s/c -as-of {time}"), 1);
    assert!(run(node, "get s/a -as-of -2h", 3)[1].contains("the earliest time is"));
    assert!(run(node, "scan -as-of now", 3)[1].contains("without history"));

    let entries: Vec<Value> = stdout(node, "history s/a").lines().flat_map(serde_json::from_str).collect();
    assert_eq!((entries.len(), &entries[0]["deleted"]), (103, &json!(true)));
    for field in ["time", "version"] {
        assert_eq!(stdout(node, &format!("get s/a -as-of {}", entries[102][field].as_str().unwrap())), "old");
    }
    assert_eq!(stdout(node, "history -limit 2 s/a").lines().count(), 2);
    run(node, "history s/never", 1);
    let status = output(command(&node.cwd).args(["status", &format!("localhost:{}", node.port)]));
    assert!(status.out().contains("and reaches back to 2"), "{status:?}");
}

fn revert_a_mistake(node: &Node) {
    let rows = || stdout(node, "scan -consistency quorum s/");
    write(node, ["s/changed", "s/later", "s/later-deleted", "s/same", "t"].map(|key| set(key, "good")));
    write(node, [json!({"key": "s/deleted\n", "base64": "/wA=", "ttl": "1d"})]);
    let good = rows();
    let to = now(node);
    write(node, ["s/changed", "s/later", "s/new", "t"].map(|key| set(key, "bad")));
    write(node, ["s/deleted\n", "s/later-deleted"].map(delete));
    let until = now(node);
    write(node, ["s/later", "s/later-deleted"].map(|key| set(key, "later")));
    write(node, [delete("s/later-deleted")]);
    let bad = rows();

    let line = format!("revert -prefix s/ -to {to} -until {until}");
    let spared = "spare s/later\nspare s/later-deleted\n";
    let plan = format!("restore s/changed\nrestore s/deleted\\n\n{spared}delete s/new\n");
    assert_eq!(stdout(node, &format!("{line} -dry-run")), plan);
    assert_eq!(rows(), bad);
    let [listed, notes] = run(node, &line, 0);
    assert_eq!(listed, spared);
    assert!(notes.contains("2 restored, 1 deleted, 1 unchanged, 2 spared"), "{notes}");
    assert!(run(node, &line, 0)[1].contains("0 restored, 0 deleted, 3 unchanged, 2 spared"));
    for key in ["s/later", "s/later-deleted"] {
        assert!(run(node, &format!("revert -to {to} {key}"), 0)[1].contains("1 restored"));
    }
    assert_eq!(rows(), good);
    assert_eq!(get(node, "/kv/t").1, "bad");
    run(node, &format!("revert -prefix s/ -to {}", word_after(&notes, "revert with -to ")), 0);
    assert_eq!(rows(), bad);
    run(node, &format!("revert -prefix s/ -to {until} -until {to}"), 2);
}

#[test]
fn a_mistake_is_reverted_whatever_the_rules_say() {
    let dir = scratch();
    revert_a_mistake(&start_with_rules(dir.path(), "prefix=s/ ttl=1h"));
}

#[test]
#[ignore = "long run"]
fn a_mistake_is_reverted_on_three_nodes() {
    revert_a_mistake(ThreeNodes::start(&[HISTORY]).node(0));
}

#[test]
#[ignore = "long run"]
fn a_revert_keeps_the_writes_that_it_has_not_seen() {
    let dir = scratch();
    let node = &start_with_rules(dir.path(), "");
    write(node, ["s/x", "s/y", "s/z"].map(|key| set(key, "good")));
    let to = now(node);
    write(node, [set("s/x", "bad"), delete("s/y"), delete("s/z")]);
    let until = now(node);
    // The list of these keys fills the pipe, which holds the command after its first round.
    write(node, (0..4096).map(|number| set(&format!("s/{number:0300}"), "")));
    let mut command = client(node, &format!("revert -prefix s/ -to {to} -until {until}"));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut list = BufReader::new(child.stdout.take().unwrap());
    list.fill_buf().unwrap();
    write(node, ["s/x", "s/y"].map(|key| set(key, "meanwhile")));
    write(node, [delete("s/y")]);
    let mut listed = String::new();
    list.read_to_string(&mut listed).unwrap();
    assert!(child.wait().unwrap().success());
    assert!(listed.ends_with("spare s/x\nspare s/y\n"));
    assert_eq!(get(node, "/scan?start=s/x").1.trim(), r#"{"s/x":"meanwhile","s/z":"good"}"#);
}

/// Returns the names of the files below `dir` that contain the text, apart from write-ahead logs.
fn files_with(dir: &Path, text: &str) -> String {
    let found = output(Command::new("grep").args(["-rl", "--exclude-dir=wal", text]).arg(dir));
    found.out()
}

#[test]
#[ignore = "long run"]
fn copies_have_no_history_and_a_rule_erases_it() {
    if !has_room_for_history() {
        return;
    }
    let dir = scratch();
    let home = dir.path();
    let node = start_with_rules(home, "");
    write(&node, [set("s/a", "old"), set("s/purged", "old"), set("private/a", "Secret-Value")]);
    let time = now(&node);
    write(&node, [set("s/a", "new"), delete("s/purged"), delete("private/a")]);
    run(&node, "compact", 0);
    run(&node, &format!("revert -to {time} s/purged"), 0);
    assert!(files_with(&home.join("data"), "Secret-Value").contains("/history/"));
    run(&node, "backup -to backup", 0);
    let rows = stdout(&node, "export");
    assert!(node.stop().success());

    assert!(output(Command::new("cp").args(["-a", "data", "spare"]).current_dir(home)).status.success());
    for line in ["check data", "restore backup restored", "salvage data salvaged", "reshard -shards 3 spare resharded"]
    {
        let ended = command(home).run(line);
        assert!(ended.status.success(), "{line}: {ended:?}");
    }
    for name in ["data", "backup", "restored", "salvaged", "resharded"] {
        assert_eq!(output(command(home).args(["export", "-dir", name])).stdout, rows.as_bytes(), "{name}");
        assert_eq!(files_with(&home.join(name), "Secret-Value").is_empty(), name != "data", "{name}");
    }
    let read_past = format!("/kv/s/a?at={time}");
    for name in ["restored", "salvaged", "resharded"] {
        let copy = Node::start(home, &[HISTORY], &["-cores", "1", "-dir", name]);
        now(&copy);
        assert_eq!(get(&copy, &read_past).0, 410, "{name}");
    }

    let node = start_with_rules(home, "");
    replace(&home.join("rules"), "prefix=private/ history=off");
    wait_until("the rule is in force", || {
        let (status, text) = get(&node, "/history?key=private/a");
        if status == 410 { Ok(()) } else { Err(text) }
    });
    run(&node, "compact", 0);
    assert_eq!(files_with(&home.join("data"), "Secret-Value"), "");
    assert_eq!(get(&node, &read_past).1, "old");
}
