//! Tests `kvstore compact` on a real node.

use crate::node::commands::{printed, url};
use crate::process::{Node, Run, scratch};

#[test]
fn compact_frees_overwritten_values_and_says_how_much() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-shards", "2"]);
    let run = |line: &str, input: &[u8]| node.command().input(input).run(line);
    let mut value = vec![0; 1 << 18];
    fastrand::Rng::with_seed(1).fill(&mut value);
    for key in 0..8 {
        printed(&run(&format!("put k{key}"), &value), 0);
    }
    assert!(printed(&run("compact -q", b""), 0).ends_with(": freed 0.0 MB\n"));
    for key in 0..2 {
        printed(&run(&format!("put k{key} short"), b""), 0);
    }
    let done = run(&format!("compact {}", url(&node)), b"");
    assert!(done.status.success() && done.stdout.ends_with(b": freed 0.5 MB\n"), "{done:?}");
    assert!(done.err().contains("compacting"));
    assert_eq!(printed(&run("get k0", b""), 0), "short");
    assert!(run("get k7", b"").stdout == value);
}

#[test]
fn compact_converts_tables_to_the_default_of_lz4_and_back() {
    let dir = scratch();
    let value = "words ".repeat(500);
    let off = [("COMPRESSION", "off")];
    for (start, settings) in [&off[..], &[], &off].into_iter().enumerate() {
        let node = Node::start(dir.path(), settings, &["-cores", "1"]);
        let run = |line: &str| printed(&node.run(line), 0);
        if start == 0 {
            printed(&node.command().input(&value).run("put k"), 0);
        }
        run("compact -q");
        assert_eq!(run("get k"), value);
        assert_eq!(node.stop().code(), Some(0));
        let mut tables = std::fs::read_dir(dir.path().join("data/shards/0000/sst")).expect("the shard has tables");
        let table = std::fs::read(tables.next().expect("a table").expect("readable").path()).expect("readable");
        assert_eq!(String::from_utf8_lossy(&table).contains(&value), settings == off);
    }
}
