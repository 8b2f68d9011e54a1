//! Backups as one stream.

use std::io::Read;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use super::*;
use crate::cluster::conda;
use crate::process::{command, command_of, finish, output, scratch};
use crate::three_nodes::{ThreeNodes, ports, wait_until};

/// Returns a shell in `dir` whose `kvstore` uses the node on `port`. It also finds programs in `dir`.
fn shell(dir: &Path, port: u16) -> Command {
    let kvstore = command(dir);
    let folder = Path::new(kvstore.get_program()).parent().expect("a folder");
    let mut shell = command_of("bash", dir);
    shell.env("PATH", format!("{}:{}:/usr/bin:/bin", folder.display(), dir.display())).env("HOME", dir);
    shell.env("KVSTORE_URL", format!("localhost:{port}")).arg("-c");
    shell
}

/// Runs a script, checks its exit code, and returns all that it has printed.
#[track_caller]
fn expect(dir: &Path, port: u16, script: &str, code: i32) -> String {
    output(shell(dir, port).arg(script)).exits(code).text()
}

fn has_programs(dir: &Path, names: &str) -> bool {
    let has_all = shell(dir, 0).arg(format!("hash {names}")).status().expect("bash starts").success();
    if !has_all {
        println!("skipped: it needs {names}");
    }
    has_all
}

/// Starts a node whose key `k` has more bytes than a pipe holds.
fn node_with_value(dir: &Path) -> (Node, String) {
    let node = Node::start(dir, &[], &["-cores", "1"]);
    let mut rng = fastrand::Rng::with_seed(1);
    let value: String = (0..2 << 20).map(|_| rng.alphanumeric()).collect();
    assert_eq!(send(&node, "PUT /kv/k", &value).status, 200);
    (node, value)
}

fn assert_restored(dir: &Path, data_dir: &str, value: &str) {
    let node = Node::start(dir, &[("KVSTORE_DIR", data_dir)], &["-cores", "1"]);
    assert!(send(&node, "GET /kv/k", "").text() == value);
}

#[test]
fn a_file_is_restored_and_another_archive_is_not_called_damaged() {
    let scratch = scratch();
    let dir = scratch.path();
    let node = Node::start(dir, &[], &["-cores", "1"]);
    node.run("put k v").exits(0);
    let run = |script: &str, code| expect(dir, node.port, script, code);
    run("kvstore backup -to - >b.tar && mkdir set && tar -xf b.tar -C set && kvstore backup own", 0);
    node.run("check b.tar").exits(0).says("b.tar is whole");
    run("kvstore check <(cat b.tar)", 0);
    fs::write(dir.join("own"), send(&node, "GET /backup?name=own", "").body).expect("scratch is writable");
    for repack in [
        "tar -c .",
        "tar -c *",
        "tar -c BACKUPSET $(find */ -type f | sort -r) SHA256SUMS",
        "gzip <../b.tar",
        "cat ../own",
    ] {
        run(&format!("cd set && {repack} >../other"), 0);
        node.run("check -json other").exits(1).says(r#""whole":false"#).says("unpack it");
        for line in ["check - <other", "restore other new"] {
            assert!(run(&format!("kvstore {line}"), 1).contains("unpack it"), "{repack}: {line}");
        }
    }
    for line in ["export -dir b.tar", "salvage b.tar new", "reshard -shards 2 b.tar new"] {
        node.run(line).exits(3).says("unpack it");
    }
    assert!(!dir.join("new").exists());
    node.run("restore b.tar new").exits(0);
    drop(node);
    assert_restored(dir, "new", "v");
}

#[test]
fn a_signal_ends_a_backup_whose_reader_has_stalled() {
    let scratch = scratch();
    let (node, _) = node_with_value(scratch.path());
    let mut backup = node.command();
    backup.args(["backup", "-to", "-", "-timeout", "1h"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut backup = backup.spawn().expect("it starts");
    let mut reader = backup.stdout.take().expect("a pipe");
    reader.read_exact(&mut [0; 10_000]).expect("the stream begins");
    expect(scratch.path(), node.port, &format!("kill {}", backup.id()), 0);
    finish(backup).exits(3).says("the backup was interrupted");
}

#[test]
fn a_stream_is_unpacked_checked_and_restored_only_if_it_is_whole() {
    let scratch = scratch();
    let dir = scratch.path();
    let (node, value) = node_with_value(dir);
    let run = |script: &str, code| expect(dir, node.port, script, code);
    run("set -o pipefail; kvstore backup -to - | head -c 100000 >cut", 3);
    run("kvstore backup -to - >/dev/full", 3);
    assert_eq!(json(&send(&node, "GET /metrics", ""))["backup_downloaded_at"], 0);
    // The command may write to no file.
    run("set -o pipefail; (ulimit -f 0; kvstore backup -to -) | cat >whole && test ! -e ./-", 0);
    assert_eq!(send(&node, "GET /backup", "").text(), "[]\n");
    run("mkdir set && cd set && tar -xf ../whole && sha256sum -c SHA256SUMS && kvstore check .", 0);
    assert!(run("kvstore check -json - <whole", 0).contains(r#""whole":true"#));

    let mut changed = fs::read(dir.join("whole")).expect("it was written");
    changed[1 << 20] ^= 1;
    fs::write(dir.join("changed"), changed).expect("scratch is writable");
    for (input, why) in [("cut", "cut off"), ("changed", "does not match its checksum"), ("/dev/null", "empty")] {
        assert!(run(&format!("kvstore check - <{input}"), 1).contains(why));
        assert!(run(&format!("kvstore restore - new <{input}"), 1).contains(why));
        node.run(&format!("check {input}")).exits(1).says(why);
        node.run(&format!("restore {input} new")).exits(1).says(why);
    }
    // This stream has the right checksums of a damaged file.
    let repack = "cd set && tar -xf ../changed && files=$(cut -c 67- SHA256SUMS) && sha256sum $files >SHA256SUMS &&
        tar -cf ../repacked --format=ustar $files SHA256SUMS && kvstore check - <../repacked";
    run(repack, 0);
    assert!(run("kvstore restore - new <repacked", 1).contains("the stream is damaged: shards/"));
    run("kvstore restore - new -member other:1 <whole", 2);
    run("kvstore restore - data <whole", 2);
    assert!(!dir.join("new").exists());

    run("kvstore restore - new <whole && test ! -e new/shards/incomplete", 0);
    drop(node);
    assert_restored(dir, "new", &value);
}

#[test]
fn a_terminal_is_refused() {
    let dir = scratch();
    if has_programs(dir.path(), "script") {
        let [port] = ports();
        for line in ["backup -to -", "check -", "restore - new"] {
            expect(dir.path(), port, &format!("SHELL=/bin/sh script -qec 'kvstore {line}' /dev/null"), 2);
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_cluster_is_restored_from_a_stream_that_lacks_a_member() {
    let scratch = scratch();
    let mut cluster = ThreeNodes::start(&[]);
    let port = cluster.port(0);
    let run = |script: &str, code| expect(scratch.path(), port, script, code);
    let data_dirs = [0, 1, 2].map(|at| cluster.node(at).cwd.join("data"));
    assert_eq!(send(cluster.node(0), "PUT /kv/k?w=3", "v").status, 200);
    cluster.kill(2);
    cluster.wait_until_failure_detected();
    run("kvstore backup -to - >stream", 3);
    run("kvstore backup -allow-down -to - >stream", 0);
    run("kvstore restore - new <stream", 2);
    (0..2).for_each(|at| cluster.kill(at));
    for (at, data_dir) in data_dirs.iter().enumerate() {
        fs::remove_dir_all(data_dir).expect("it is ours");
        let text = run(&format!("kvstore restore - {data_dir:?} -member localhost:{} <stream", cluster.port(at)), 0);
        assert!(text.contains("was down and is missing"), "{text}");
        cluster.start_node(at);
    }
    wait_until("restored on all members", || {
        let text = send(cluster.node(2), "GET /kv/k?r=3", "").text();
        (text == "v").then_some(()).ok_or(text)
    });
}

/// An S3 server on loopback, which rclone in `dir` knows as `remote`.
struct S3Server(Child);

impl S3Server {
    fn start(dir: &Path, rclone: &Path) -> S3Server {
        let [port] = ports();
        let address = format!("127.0.0.1:{port}");
        let keys = "env_auth = false\naccess_key_id = test\nsecret_access_key = secret";
        let config = format!("[remote]\ntype = s3\nprovider = Rclone\nendpoint = http://{address}\n{keys}\n");
        write_private(dir, ".rclone.conf", &config);
        fs::create_dir_all(dir.join("s3/backups")).expect("scratch is writable");
        std::os::unix::fs::symlink(rclone, dir.join("rclone")).expect("scratch is writable");
        let script = format!("exec rclone serve s3 --auth-key test,secret --addr {address} s3");
        let server = S3Server(shell(dir, port).arg(script).stderr(Stdio::null()).spawn().expect("bash starts"));
        wait_until("listening", || TcpStream::connect(&address).map(drop).map_err(|error| error.to_string()));
        server
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.0.kill().unwrap_or_default();
        self.0.wait().expect("it is our child");
    }
}

#[test]
#[ignore = "long run"]
fn the_pipelines_of_the_manual_keep_an_encrypted_backup_on_an_s3_server() {
    let scratch = scratch();
    let dir = scratch.path();
    let Some(rclone) = conda::program("rclone", "rclone").filter(|_| has_programs(dir, "age age-keygen zstd")) else {
        return;
    };
    let _server = S3Server::start(dir, &rclone);
    let (node, value) = node_with_value(dir);
    let port = node.port;
    let manual = include_str!("../../../docs/security.md").replace(":8081", &format!(":{port}"));
    let block =
        |part| manual.split("```").filter_map(|text| text.strip_prefix("bash")).find(|text| text.contains(part));
    let back_up = format!("KEY=$(age-keygen -y key){}", block("rclone rcat").expect("a block"));
    expect(dir, port, "age-keygen -o key", 0);
    expect(dir, port, &back_up, 0);
    let value = value.to_lowercase();
    assert_eq!(send(&node, "PUT /kv/k", &value).status, 200);
    expect(dir, port, &back_up, 0);
    // A backup that fails must leave the object alone.
    expect(dir, port, &format!("rm -r data/backups && touch data/backups && {back_up}"), 3);
    assert!(fs::read(dir.join("s3/backups/monday")).expect("an object").starts_with(b"age-encryption.org/"));
    drop(node);
    expect(dir, port, block("rclone cat").expect("a block"), 0);
    assert_restored(dir, "data/node1", &value);
}
