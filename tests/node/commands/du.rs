//! `kvstore du` and `kvstore del -dry-run`.

use std::path::Path;

use super::printed;
use crate::node::start::refused;
use crate::process::{Node, scratch};

fn node_with_keys(dir: &Path) -> Node {
    let node = Node::start(dir, &[], &["-cores", "2"]);
    let sizes = [("a", 1), ("a/", 10), ("a/b/1", 10), ("a/b/2", 10), ("b::c", 2), ("é\n\u{2028}/x", 2048)];
    let items = sizes.map(|(key, bytes)| serde_json::json!({"key": key, "value": "v".repeat(bytes)}));
    let body = serde_json::json!({"items": items, "ttl": "1h"}).to_string();
    let answer = node.connect().post("/batch", body.as_bytes());
    assert_eq!(answer.expect("an answer").status, 200);
    node
}

/// Command lines, and the lines that they print.
#[rustfmt::skip]
const REPORTS: &[(&str, &[&str])] = &[
    ("du", &[
        r"     SIZE        KEYS  PREFIX",
        r"   2.0 KB           1  é\n\u{2028}/",
        r"     30 B           3  a/",
        r"      3 B           2  (keys at this level)",
        r"   2.0 KB           6  (total)",
    ]),
    ("du -json a/", &[
        r#"{"prefix":"a/b/","keys":2,"bytes":20}"#,
        r#"{"prefix":"a/","keys":1,"bytes":10,"direct":true}"#,
    ]),
    ("du -json -delimiter :: b", &[r#"{"prefix":"b::","keys":1,"bytes":2}"#]),
    ("du -json none", &[]),
    ("du -largest 2 a", &["     SIZE  KEY", "     10 B  a/", "     10 B  a/b/1"]),
    ("du -largest 1 -json", &[r#"{"key":"é\n\u2028/x","bytes":2048}"#]),
];

#[test]
fn du_prints_the_largest_prefixes_or_keys_first() {
    let dir = scratch();
    let node = node_with_keys(dir.path());
    for (line, want) in REPORTS {
        let text = printed(&node.run(line), 0);
        assert_eq!(text.lines().collect::<Vec<_>>(), *want, "{line}");
    }
}

#[test]
fn a_dry_run_names_the_keys_and_deletes_none() {
    let dir = scratch();
    let node = node_with_keys(dir.path());
    for (flags, keys, summary) in [
        ("-prefix a/b", "a/b/1\na/b/2\n", "2 keys would be deleted\n"),
        ("-prefix b -yes -r 1", "b::c\n", "1 key would be deleted\n"),
        ("-prefix é -q", "\"é\\n\\u2028/x\"\n", ""),
        ("-prefix none", "", "0 keys would be deleted\n"),
    ] {
        let run = node.run(&format!("del -dry-run {flags}")).exits(0);
        assert_eq!([run.out(), run.err()], [keys, summary]);
    }
    refused(&node.run("del -dry-run a"), 2);
    assert_eq!(printed(&node.run("scan"), 0).lines().count(), 6);
}
