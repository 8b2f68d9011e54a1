//! `kvstore backup -to`, `restore` and `check` with one node: downloads that go wrong, and directories that are
//! misused.

#![expect(clippy::disallowed_types, reason = "the threads of the relay share one closure")]

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, mpsc};

use super::{TestNode, rows};
use crate::node::commands::printed;
use crate::node::start::refused;
use crate::process::{Node, Run, command, free_port, output, scratch};

/// Passes requests without a body on to a node while `client` runs with the relay's port. `alter` gets the complete
/// answer to each download, and returns what the client is sent instead.
pub(super) fn relayed<T>(node: &Node, alter: impl Fn(Vec<u8>) -> Vec<u8> + Send, client: impl FnOnce(u16) -> T) -> T {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it has one");
    let port = node.port;
    let alter = &Mutex::new(alter);
    let pass_on = move |mut stream: TcpStream, head: Vec<String>| {
        let mut direct = TcpStream::connect(("127.0.0.1", port)).expect("the node accepts");
        write!(direct, "{}\r\nConnection: close\r\n\r\n", head.join("\r\n")).expect("it reads");
        let mut answer = Vec::new();
        direct.read_to_end(&mut answer).expect("it answers");
        if head[0].starts_with("GET /backup?name=") {
            answer = alter.lock().expect("no panic")(answer);
        }
        // The client may have given up.
        stream.write_all(&answer).unwrap_or_default();
    };
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                if head.is_empty() {
                    return;
                }
                scope.spawn(move || pass_on(stream, head));
            }
        });
        // The relay must end even if an assertion of the client fails.
        let result = catch_unwind(AssertUnwindSafe(|| client(address.port())));
        drop(TcpStream::connect(address));
        result.unwrap_or_else(|panic| resume_unwind(panic))
    })
}

fn position(bytes: &[u8], part: &str) -> usize {
    let found = bytes.windows(part.len()).position(|window| window == part.as_bytes());
    found.unwrap_or_else(|| panic!("no {part}"))
}

fn entries(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("it is there").flatten();
    let mut names: Vec<_> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Expects a download that is altered in this way to fail, to store nothing, and to leave the backup on the node.
fn fails_and_keeps_the_backup(test_node: &TestNode, alter: impl Fn(Vec<u8>) -> Vec<u8> + Send) -> String {
    let text = relayed(&test_node.0, alter, |port| test_node.run_with_input(&format!("backup -to out/b {port}"), ""))
        .exits(3)
        .text();
    assert_eq!(entries(&test_node.1.path().join("out")), [""; 0], "{text}");
    let removal = text.split_once("kvstore backup -rm ").expect("the hint").1;
    test_node.run_ok(&format!("backup -rm {}", removal.split(' ').next().expect("a name")));
    text
}

#[test]
#[ignore = "long run"]
fn a_download_that_is_cut_anywhere_stores_nothing_and_removes_nothing() {
    let dir = scratch();
    let test_node = TestNode(Node::start(dir.path(), &[], &["-shards", "1"]), dir);
    test_node.run_ok("put k v");
    for twentieths in 0..20 {
        fails_and_keeps_the_backup(&test_node, |all| all[..all.len() * twentieths / 20].to_vec());
    }
    // These cuts fall within the end of the archive and within the last HTTP chunk.
    for missing in [1, 5, 8, 519, 1031] {
        fails_and_keeps_the_backup(&test_node, |all| all[..all.len() - missing].to_vec());
    }
}

#[test]
fn a_download_that_breaks_off_goes_on_with_the_missing_files() {
    let test_node = TestNode::with(&rows(200));
    let answers = Mutex::new(0);
    let cut_first = |all: Vec<u8>| {
        let mut answers = answers.lock().expect("no panic");
        *answers += 1;
        // The first answer ends after the header of the second shard's table.
        let end = if *answers == 1 { position(&all, "shards/0001/sst/") + 600 } else { all.len() };
        all[..end].to_vec()
    };
    relayed(&test_node.0, cut_first, |port| test_node.run_ok(&format!("backup -q -to b {port}")));
    assert_eq!(answers.into_inner().expect("no panic"), 3, "all files, the metadata, and one table");
    assert_eq!(test_node.run_ok("export -q -dir b"), test_node.run_ok("export -q"));
}

#[test]
fn a_download_outlasts_a_restart_behind_a_proxy() {
    let test_node = TestNode::with(&rows(200));
    let answers = Mutex::new(0);
    let proxy = |all: Vec<u8>| {
        let mut answers = answers.lock().expect("no panic");
        *answers += 1;
        match *answers {
            // The proxy ends the first response properly, and then closes each connection at once.
            1 => b"HTTP/1.1 200 OK\r\nServer: kvstore\r\nContent-Length: 1\r\nConnection: close\r\n\r\ns".to_vec(),
            2..=10 => Vec::new(),
            _ => all,
        }
    };
    relayed(&test_node.0, proxy, |port| test_node.run_ok(&format!("backup -q -timeout 2m -to b {port}")));
    assert_eq!(test_node.run_ok("export -q -dir b"), test_node.run_ok("export -q"));
}

#[test]
fn a_download_with_a_changed_byte_or_a_strange_path_is_refused() {
    let test_node = TestNode::with(&rows(3));
    let text = fails_and_keeps_the_backup(&test_node, |mut all| {
        let at = position(&all, "n0000");
        all[at] ^= 1;
        all
    });
    assert!(text.contains("is damaged: shards/"), "{text}");
    let outside = test_node.1.path().join("escaped");
    for (path, kind) in [("../../../escaped", b'0'), ("a/../../../../escaped", b'0'), ("link", b'2'), ("extra", b'0')] {
        let text = fails_and_keeps_the_backup(&test_node, |mut all| {
            let at = position(&all, "NODE.bak\0");
            let header = &mut all[at..at + 512];
            header[..100].fill(0);
            header[..path.len()].copy_from_slice(path.as_bytes());
            header[148..156].fill(b' ');
            header[156] = kind;
            let sum: u32 = header.iter().copied().map(u32::from).sum();
            header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
            all
        });
        assert!(text.contains("the archive has") && !outside.exists(), "{path}: {text}");
    }
}

#[test]
fn the_next_backup_clears_up_after_a_killed_one_but_not_after_a_running_one() {
    let test_node = TestNode::with(&rows(3));
    let (has_begun, begun) = mpsc::channel();
    let (may_end, end) = mpsc::channel();
    let stall = move |all| {
        has_begun.send(()).expect("the test waits");
        end.recv().unwrap_or_default();
        all
    };
    let out = test_node.1.path().join("out");
    relayed(&test_node.0, stall, |port| {
        let mut backup = command(test_node.1.path());
        backup.args(["backup", "-to", "out/killed", &port.to_string()]);
        let mut child = backup.stderr(Stdio::null()).spawn().expect("it starts");
        begun.recv().expect("it downloads");
        test_node.run_ok("backup -q -to out/beside");
        let beside = entries(&out);
        child.kill().and_then(|()| child.wait()).expect("it is our child");
        may_end.send(()).expect("the relay waits");
        assert_eq!(beside.len(), 2);
    });
    let text = test_node.run_with_input("backup -to out/next", "").text();
    let is_named_or_removed =
        text.contains("kvstore backup -rm download-") || test_node.run_ok("backup -list").is_empty();
    assert!(text.contains("downloaded ") && is_named_or_removed, "{text}");
    assert_eq!(entries(&out), ["beside", "next"]);
    assert!(refused(&test_node.run_with_input("backup -to out/next", ""), 2).0.contains("exists"));
}

#[test]
fn tar_fails_on_an_archive_that_the_node_has_to_abort() {
    let test_node = TestNode::with(&rows(3));
    test_node.run_ok("backup b");
    fs::remove_file(test_node.1.path().join("data/backups/b/shards/0001/CURRENT")).expect("it was made");
    let mut stream = TcpStream::connect(("127.0.0.1", test_node.0.port)).expect("the node accepts");
    stream.write_all(b"GET /backup?name=b HTTP/1.0\r\n\r\n").expect("it reads");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("it answers");
    let archive = &answer[position(&answer, "\r\n\r\n") + 4..];
    assert!(archive.starts_with(b"shards/0000/"));
    let dir = scratch();
    fs::write(dir.path().join("b.tar"), archive).expect("a scratch file");
    let tar = Command::new("tar").args(["-xf", "b.tar"]).current_dir(&dir).output();
    assert!(!tar.expect("there is a tar").status.success());
}

#[test]
fn the_recipe_for_plain_http_runs_twice_and_deletes_nothing_after_a_cut() {
    if Command::new("curl").arg("--version").output().is_err() {
        return println!("skipped: curl is not installed");
    }
    let test_node = TestNode::with(&rows(3));
    let mut blocks = include_str!("../../../docs/backup.md").split("```");
    let recipe = blocks.find_map(|block| block.strip_prefix("bash\n").filter(|script| script.contains("pipefail")));
    let follow = |port: u16| {
        let recipe = recipe.expect("the recipe").replace("localhost:8081", &format!("127.0.0.1:{port}"));
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("kvstore() {{ \"$0\" \"$@\"; }}\n{recipe}")]);
        bash.arg(command(test_node.1.path()).get_program()).env("no_proxy", "*");
        bash.current_dir(test_node.1.path()).output().expect("there is a shell").status.success()
    };
    assert!(follow(test_node.0.port) && follow(test_node.0.port));
    assert_eq!((entries(&test_node.1.path().join("safe")).len(), &*test_node.run_ok("backup -list")), (2, ""));
    assert!(!relayed(&test_node.0, |all| all[..all.len() / 2].to_vec(), follow));
    assert_eq!(test_node.run_ok("backup -list").lines().count(), 1);
}

#[test]
fn a_single_node_is_restored_into_a_new_volume_and_resharded() {
    let test_node = TestNode::with(&rows(500));
    test_node.run_ok("backup -q -to b");
    assert!(refused(&test_node.run_with_input("restore b data", ""), 2).0.contains("holds the data of a node"));
    let dir = scratch();
    let volume = dir.path().join("volume");
    fs::create_dir_all(volume.join("lost+found")).expect("scratch is writable");
    // Only root can change the owner of the volume, so a failure is ignored.
    std::os::unix::fs::chown(&volume, Some(4242), None).unwrap_or_default();
    let line = test_node.run_ok(&format!("restore -q b {}", volume.display()));
    assert!(line.ends_with(&format!(" -port {} -dir {}\n", test_node.0.port, volume.display())), "{line}");
    let owner = |name: &str| fs::metadata(volume.join(name)).expect(name).uid();
    assert!(["NODE", "shards", "shards/0001/CURRENT"].map(owner) == [owner("."); 3]);
    assert!(command(dir.path()).run("reshard -shards 3 volume data").status.success());
    let restored = TestNode(Node::start(dir.path(), &[], &[]), dir);
    assert!(restored.run_ok("scan") == rows(500));
}

#[test]
fn a_resharded_backup_is_a_backup() {
    let test_node = TestNode::with(&rows(3));
    test_node.run_ok("backup -q -to b");
    let summary = test_node.run_ok("reshard -q -shards 5 b/node five");
    assert!(!summary.contains("must not serve again"), "{summary}");
    test_node.run_ok("reshard -q -shards 4 five four");
    assert_eq!(entries(&test_node.1.path().join("five")), entries(&test_node.1.path().join("b/node")));
    test_node.run_ok("check four");
    fs::write(test_node.1.path().join("five/BACKUP"), "damaged").expect("it is ours");
    test_node.run_ok("reshard -q -shards 1 five one");
    let dir = scratch();
    test_node.run_ok(&format!("restore -q four {}/data", dir.path().display()));
    let restored = TestNode(Node::start(dir.path(), &[], &[]), dir);
    assert_eq!(restored.run_ok("scan"), rows(3));

    let TestNode(node, dir) = restored;
    node.kill();
    printed(&command(dir.path()).run("reshard -q -shards 1 data served"), 0);
    let (_, hint) = refused(&command(dir.path()).run("restore served new"), 2);
    assert!(hint.contains("it is a data directory now"), "{hint}");
}

#[test]
fn restoring_a_backup_that_is_not_there_says_what_to_name() {
    let test_node = TestNode::new();
    let path = |name: &str| test_node.1.path().join(name);
    fs::create_dir(path("empty")).expect("scratch is writable");
    for (name, why) in [("missing", "does not exist"), ("empty", "is not a backup")] {
        let output = test_node.run_with_input(&format!("restore {name} new"), "");
        let (error, hint) = refused(&output, 3);
        assert!(error.contains(&format!("{name} {why}")), "{error}");
        assert!(hint.contains("kvstore backup -to"), "{hint}");
        assert!(!path("new").exists());
    }
}

#[test]
fn a_damaged_backup_is_not_restored_and_an_interrupted_restore_does_not_start() {
    let test_node = TestNode::with(&rows(3));
    let path = |name: &str| test_node.1.path().join(name);
    test_node.run_ok("backup -q -to b");
    test_node.run_ok("restore -q b half");
    for name in ["half/NODE", "half/NODE.bak"] {
        fs::remove_file(path(name)).expect("it was restored");
    }
    fs::create_dir_all(path("half/shards/incomplete/restore")).expect("scratch is writable");
    let start = test_node.run_with_input(&format!("-port {} -dir half", free_port()), "");
    assert!(start.text().contains("kvstore restore has not finished"), "{start:?}");
    test_node.run_ok("restore -q b half");
    assert_eq!(test_node.run_ok("export -q -dir half"), test_node.run_ok("export -q"));

    // A file that the program knows only from the list in BACKUP.
    let label = fs::read(path("b/node/BACKUP")).expect("it has one");
    let mut label: serde_json::Value = kvstore::base::checksummed::decode(&label, 1).expect("it is intact");
    let later = kvstore::base::checksummed::encode(&serde_json::json!({"format": 7}));
    label["files"].as_array_mut().expect("files").push(serde_json::json!(["LATER", later.len()]));
    fs::write(path("b/node/BACKUP"), kvstore::base::checksummed::encode(&label)).expect("it is ours");
    for content in [None, Some(later.to_ascii_uppercase())] {
        content.inspect(|bytes| fs::write(path("b/node/LATER"), bytes).expect("it is ours"));
        assert!(printed(&test_node.run_with_input("check b", ""), 1).contains("node/LATER"));
        assert!(refused(&test_node.run_with_input("restore b new", ""), 1).0.contains("LATER"));
        assert!(!path("new").exists());
    }
    fs::write(path("b/node/LATER"), &later).expect("it is ours");
    test_node.run_ok("restore -q b new");
    assert_eq!(fs::read(path("new/LATER")).expect("it was restored"), later);
}

#[test]
fn a_start_and_check_name_a_backup_one_level_below() {
    let test_node = TestNode::with(&rows(3));
    let copy_into = |dir: &str| {
        let mut cp = Command::new("cp");
        let copied = cp.args(["-a", "data/backups/nightly", dir]).current_dir(&test_node.1).status();
        assert!(copied.expect("there is a cp").success());
    };
    test_node.run_ok("backup nightly");
    test_node.run_ok("backup -q -to set");
    fs::create_dir(test_node.1.path().join("empty")).expect("scratch is writable");
    copy_into("empty");
    for (dir, nested) in [("empty", "empty/nightly"), ("set", "set/node")] {
        let port = free_port().to_string();
        let start = output(command(test_node.1.path()).args(["-port", &port, "-dir", dir]));
        assert!(refused(&start, 1).0.contains(&format!("{nested} is a backup")));
    }
    assert!(refused(&test_node.run_with_input("check empty", ""), 3).0.contains("empty/nightly is a backup"));
    copy_into("safe");
    test_node.run_ok("check safe");
    copy_into("safe");
    assert!(printed(&test_node.run_with_input("check safe", ""), 1).contains("safe/nightly is another backup"));
    assert!(refused(&test_node.run_with_input("restore safe new", ""), 2).0.contains("safe/nightly"));
}

#[test]
fn an_export_as_of_the_backup_has_the_values_that_expired_since() {
    let test_node = TestNode::new();
    // On a slow machine the value may expire before the backup is made.
    let backup = (1..).find(|ttl| {
        test_node.run_ok(&format!("put -ttl {ttl}s short 1"));
        test_node.run_ok(&format!("backup -q -to b{ttl}"));
        test_node.run_with_input("get short", "").status.success()
    });
    while test_node.run_with_input("get short", "").status.success() {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    let export = format!("export -q -dir b{}", backup.expect("one was in time"));
    assert_eq!(test_node.run_ok(&export), "{\"end\":true,\"rows\":0}\n");
    assert!(test_node.run_ok(&format!("{export} -as-of-backup")).starts_with(r#"{"key":"short","value":"1","ends":"#));
}

#[test]
fn the_commands_of_the_timer_and_the_cronjob_keep_seven_backups() {
    let test_node = TestNode::with(&rows(3));
    let mut unit = include_str!("../../../deploy/systemd/kvstore-backup.service").lines();
    let timer = unit.find_map(|line| line.strip_prefix("ExecStart=kvstore "));
    let job = include_str!("../../../deploy/k8s/components/backup/cronjob.yaml");
    assert!(job.contains(concat!("image: kvstore:", env!("CARGO_PKG_VERSION"))));
    let args = job.lines().find_map(|line| line.trim().strip_prefix("args: "));
    let args: Vec<String> = serde_json::from_str(args.expect("arguments")).expect("JSON");
    let lines =
        [timer.expect("a command").replace("%S/kvstore-backups", "all"), args.join(" ").replace("/backups", "all")];
    for line in lines.iter().cycle().take(8) {
        assert!(test_node.run_with_input(line, "").status.success(), "{line}");
    }
    let names = entries(&test_node.1.path().join("all"));
    assert_eq!(names.len(), 7 + ["latest"].len());
    assert_eq!(fs::read_link(test_node.1.path().join("all/latest")).expect("a link"), Path::new(&names[6]));
}
