//! Tests a node with corrupt files: the output of `kvstore check` and `kvstore salvage`, and the content of the
//! salvaged directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::process::{Node, Run, command, free_port, scratch};

/// The memtable is so small that most writes end up in tables.
const SETTINGS: [(&str, &str); 1] = [("MEMTABLE_SIZE", "64KB")];
const KEYS: usize = 800;

/// Every file below a folder, with its bytes.
pub(crate) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a folder") {
        let path = entry.expect("a readable entry").path();
        if path.is_dir() {
            found.extend(files(&path))
        } else {
            let bytes = fs::read(&path).expect("a readable file");
            found.insert(path, bytes);
        }
    }
    found
}

fn key(n: usize) -> String {
    format!("k{n:04}")
}

fn value(n: usize) -> String {
    format!("{n} {}", "v".repeat(n % 300))
}

/// Starts a node with all keys, of which every seventh is deleted.
pub(crate) fn start_filled_node(cwd: &Path) -> Node {
    let node = Node::start(cwd, &SETTINGS, &["-shards", "2"]);
    let mut client = node.connect();
    for n in 0..KEYS {
        assert_eq!(client.put(&key(n), &value(n)).expect("an answer").status, 200);
        if n % 7 == 0 {
            let target = format!("/delete?key={}", key(n));
            assert_eq!(client.post(&target, b"").expect("an answer").status, 200);
        }
    }
    node
}

/// The keys that the node gets wrong.
pub(crate) fn wrong_keys(node: &Node) -> Vec<String> {
    let mut client = node.connect();
    let mut is_wrong = |n: &usize| {
        let answer = client.get(&format!("/kv/{}", key(*n))).expect("an answer");
        match n % 7 {
            0 => answer.status != 404,
            _ => answer.status != 200 || answer.text() != value(*n),
        }
    };
    (0..KEYS).filter(|n| is_wrong(n)).map(key).collect()
}

#[test]
fn a_damaged_table_is_named_and_all_but_its_keys_are_in_the_copy() {
    let dir = scratch();
    let cwd = dir.path();
    let node = start_filled_node(cwd);
    command(cwd).run("check data").exits(3).says("stop the node first");
    assert_eq!(node.stop().code(), Some(0));
    let text = command(cwd).run("check data").exits(0).text();
    assert!(text.starts_with("data is whole: 2 shards"), "{text}");

    let tables = files(&cwd.join("data/shards")).into_iter();
    let mut tables = tables.filter(|(path, _)| path.extension().is_some_and(|extension| extension == "sst"));
    let (table, mut bytes) = tables.next().expect("a table");
    bytes[1000] ^= 1;
    fs::write(&table, bytes).expect("our file");
    let name = table.strip_prefix(cwd.join("data")).expect("it is there");
    let before = files(&cwd.join("data"));
    let text = command(cwd).run("check data").exits(1).text();
    assert!(text.starts_with(&format!("{} at offset ", name.display())), "{text}");

    command(cwd).run("salvage data new/data").exits(1).says("new/data/LOST.txt names one loss");
    assert!(before == files(&cwd.join("data")), "the old files have changed");
    let lost = fs::read_to_string(cwd.join("new/data/LOST.txt")).expect("it was named");
    let keys: Vec<&str> = lost.split('"').skip(1).step_by(2).collect();
    let [from, before] = keys[..] else {
        panic!("{lost}");
    };
    let node = Node::start(&cwd.join("new"), &SETTINGS, &[]);
    let wrong = wrong_keys(&node);
    assert!(!wrong.is_empty(), "the damage has cost nothing");
    let named = |key: &String| from <= key.as_str() && key.as_str() < before;
    assert!(wrong.iter().all(named), "{wrong:?}, but\n{lost}");
}

/// Flips a bit in the manifest of a shard.
fn damage_manifest(cwd: &Path, shard: &str) {
    let manifests = files(&cwd.join("data/shards").join(shard)).into_iter();
    let is_manifest = |path: &Path| path.to_string_lossy().contains("MANIFEST-");
    for (path, mut bytes) in manifests.filter(|(path, _)| is_manifest(path)) {
        bytes[4096 + 60] ^= 1;
        fs::write(path, bytes).expect("our file");
    }
}

#[test]
#[ignore = "long run"]
fn a_damaged_shard_does_not_keep_the_others_from_serving() {
    let dir = scratch();
    let cwd = dir.path();
    assert_eq!(start_filled_node(cwd).stop().code(), Some(0));
    damage_manifest(cwd, "0000");
    let node = Node::start(cwd, &SETTINGS, &[]);
    let mut client = node.connect();
    let mut closed = 0;
    for n in 0..KEYS {
        let answer = client.get(&format!("/kv/{}", key(n))).expect("an answer");
        let put = client.put(&key(n), &value(n)).expect("an answer");
        if answer.status == 503 {
            closed += 1;
            assert!(answer.text().contains("shards/0000/MANIFEST-"), "{}", answer.text());
            assert_eq!(put.status, 503);
        } else {
            assert_eq!((answer.status, put.status), (if n % 7 == 0 { 404 } else { 200 }, 200));
        }
    }
    assert!((KEYS / 4..KEYS / 4 * 3).contains(&closed), "{closed} keys");
    assert_eq!(client.get("/scan").expect("an answer").status, 503);
    let health = client.get("/health").expect("an answer");
    assert!(health.status == 503 && health.text().contains("damaged"), "{}", health.text());
    assert_eq!(node.stop().code(), Some(0));

    let refused = |why: &str| match Node::try_start(cwd, free_port(), &SETTINGS, &[]) {
        Ok(_) => panic!("it starts, {why}"),
        Err(text) => assert!(text.contains("shard 0 cannot be opened"), "{why}: {text}"),
    };
    fs::remove_file(cwd.join("data/shards/0000/CURRENT")).expect("it was there");
    refused("although files are missing");
    damage_manifest(cwd, "0001");
    refused("although no shard is whole");
}

#[test]
fn invalid_arguments_change_nothing() {
    let dir = scratch();
    let cwd = dir.path();
    assert_eq!(Node::start(cwd, &[], &["-shards", "1"]).stop().code(), Some(0));
    fs::create_dir(cwd.join("full")).expect("a new folder");
    fs::write(cwd.join("full/notes"), "mine").expect("a new file");
    let before = files(cwd);
    for (words, code, why) in [
        ("check", 2, "one data directory"),
        ("check data data", 2, "one data directory"),
        ("check nowhere", 3, "No such file"),
        ("check full", 3, "no data directory"),
        ("salvage data", 2, "a data directory and a new one"),
        ("salvage data full", 2, "not empty"),
        ("salvage data data/new", 2, "in the other"),
        ("salvage data .", 2, "in the other"),
        ("salvage full new", 3, "no data directory"),
    ] {
        command(cwd).run(words).exits(code).says(why);
    }
    assert!(before == files(cwd), "something has changed");
}
