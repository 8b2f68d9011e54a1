//! `kvstore reshard` on a single node: the copy serves, the old directory does not, and wrong inputs change nothing.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use crate::node::salvage::{files, start_filled_node, wrong_keys};
use crate::process::{Node, Run, command, free_port, output, scratch};

/// Runs a command, and expects this exit code and this text.
pub(crate) fn expect(cwd: &Path, words: &str, code: i32, expected: &str) {
    command(cwd).run(words).exits(code).says(expected);
}

fn refuses_to_start(cwd: &Path, dir: &str, expected: &str) {
    expect(cwd, &format!("-port {} -dir {dir}", free_port()), 1, expected);
}

fn start(cwd: &Path, dir: &str) -> Node {
    Node::start(cwd, &[("KVSTORE_DIR", dir)], &[])
}

#[test]
fn the_copy_serves_and_the_old_directory_only_after_its_marker_is_removed() {
    let dir = scratch();
    let cwd = dir.path();
    let node = start_filled_node(cwd);
    let url = format!("-url http://127.0.0.1:{}", node.port);
    expect(cwd, &format!("backup kept http://127.0.0.1:{}", node.port), 0, "kept");
    expect(cwd, &format!("put {url} -no-receipt -ttl 1h -if absent lease mine"), 0, "");
    let exported = command(cwd).run(&format!("export -q {url} -prefix lease"));
    assert!(exported.out().contains("mine"), "{exported:?}");
    expect(cwd, "reshard -shards 5 data five", 3, "stop the node first");
    assert!(!cwd.join("five").exists());
    node.kill();

    let before = files(&cwd.join("data"));
    let text = command(cwd).run("reshard -shards 5 data five").exits(0).text();
    for line in [
        "copied 801 rows",
        "five has 5 shards instead of 2, with 801 rows and 0 hints",
        "not copied, and still in data: backups, node.log",
        "data must not serve again once five has",
    ] {
        assert!(text.contains(line), "{text}");
    }
    let mut after = files(&cwd.join("data"));
    assert!(after.remove(&cwd.join("data/RESHARDED")).is_some() && after == before);
    assert!(!cwd.join("five/shards/incomplete").exists());
    refuses_to_start(cwd, "data", "data was resharded and must not serve again");
    expect(cwd, "reshard -shards 3 data three", 3, "data was resharded");
    expect(cwd, "check data", 0, "data was resharded");
    expect(cwd, "check five", 0, "five is whole: 5 shards");

    // A new volume is an empty directory.
    fs::create_dir_all(cwd.join("one/lost+found")).expect("our folder");
    expect(cwd, "reshard -q -shards 1 five one", 0, "one has 1 shard instead of 5");
    let node = start(cwd, "one");
    assert_eq!(wrong_keys(&node), [""; 0]);
    let url = format!("-url http://127.0.0.1:{}", node.port);
    assert_eq!(command(cwd).run(&format!("export -q {url} -prefix lease")), exported);
    expect(cwd, &format!("put {url} -if absent lease yours"), 1, "");
    drop(node);

    fs::remove_file(cwd.join("data/RESHARDED")).expect("the marker");
    assert_eq!(wrong_keys(&start(cwd, "data")), [""; 0]);
    expect(cwd, "reshard -shards 3 data/backups/kept restored", 0, "with 800 rows");
    assert!(!cwd.join("data/backups/kept/RESHARDED").exists());
    assert_eq!(wrong_keys(&start(cwd, "restored")), [""; 0]);
}

#[test]
fn a_backup_that_has_served_is_marked_even_without_its_lock_and_log() {
    let dir = scratch();
    let cwd = dir.path();
    let node = start(cwd, "data");
    expect(cwd, &format!("backup kept 127.0.0.1:{}", node.port), 0, "kept");
    drop(node);
    let kept = "data/backups/kept";
    let node = start(cwd, kept);
    expect(cwd, &format!("put -url 127.0.0.1:{} a 1", node.port), 0, "");
    drop(node);
    for name in ["LOCK", "node.log"] {
        fs::remove_file(cwd.join(kept).join(name)).expect("the node has made it");
    }
    expect(cwd, &format!("reshard -shards 1 {kept} out"), 0, "with 1 row");
    refuses_to_start(cwd, kept, "was resharded and must not serve again");
}

#[test]
#[ignore = "long run"]
fn wrong_inputs_are_refused_and_an_unfinished_copy_does_not_start() {
    let dir = scratch();
    let cwd = dir.path();
    assert_eq!(start_filled_node(cwd).stop().code(), Some(0));
    std::os::unix::fs::symlink("data", cwd.join("link")).expect("our folder");
    fs::create_dir_all(cwd.join("other/empty")).expect("our folder");
    let before = files(&cwd.join("data"));
    for (words, code, expected) in [
        ("data out", 2, "needs -shards"),
        ("-shards 0 data out", 2, "from 1 to 1024"),
        ("-shards 3 data ", 2, "is empty"),
        ("-shards 3 data data", 2, "is in the other"),
        ("-shards 3 data link/out", 2, "is in the other"),
        ("-shards 3 data out/../data", 2, "does not exist"),
        ("-shards 3 data other", 2, "not empty"),
        ("-shards 3 data printed", 2, "printed: "),
        ("-shards 3 missing out", 3, "missing"),
        ("-shards 3 other out", 3, "no data directory"),
    ] {
        expect(cwd, &format!("reshard {words}"), code, expected);
        assert!(!cwd.join("out").exists(), "{words}");
    }
    let mut long_run = command(cwd);
    long_run.args("reshard -shards 1024 data killed".split(' '));
    let mut child = long_run.stderr(Stdio::null()).spawn().expect("the program starts");
    while !cwd.join("killed/shards/incomplete/data").exists() {
        assert_eq!(child.try_wait().expect("it is our child"), None);
        std::thread::yield_now();
    }
    child.kill().expect("it is our child");
    child.wait().expect("it is our child");
    refuses_to_start(cwd, "killed", "kvstore reshard has not finished it");
    expect(cwd, "salvage killed saved", 3, "kvstore reshard has not finished it");
    assert!(files(&cwd.join("data")) == before);

    let is_table = |path: &Path| path.extension().is_some_and(|extension| extension == "sst");
    let (table, bytes) = before.iter().rfind(|(path, _)| is_table(path)).expect("a table");
    let mut bytes = bytes.clone();
    bytes[1000] ^= 1;
    fs::write(table, bytes).expect("our file");
    expect(cwd, "reshard -shards 3 data out", 1, "data is damaged: shards/0001/sst/");
    refuses_to_start(cwd, "out", "kvstore reshard has not finished it");
    fs::write(cwd.join("data/NODE.bak"), "").expect("our file");
    expect(cwd, "reshard -shards 3 data second", 1, "data is damaged: NODE.bak");
    assert!(!cwd.join("second").exists() && !cwd.join("data/RESHARDED").exists());
}

#[test]
fn the_help_is_golden() {
    let help = output(command(scratch().path()).args(["help", "reshard"])).stdout;
    assert_eq!(String::from_utf8_lossy(&help), include_str!("../golden/help/reshard.txt"));
}
