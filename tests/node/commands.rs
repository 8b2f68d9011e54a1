//! `kvstore get`, `put`, `del` and `scan`, as scripts and people use them: with pipes, binary values, nodes that are
//! down, and exit codes that can be relied on.

mod du;
mod gateways;
mod natural;
mod prefixes;
mod repeats;
mod rotation;
mod silence;
mod usage;

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use crate::node::start::refused;
use crate::process::{Ended, Node, Run, command, finish, free_port, output, scratch};
use crate::three_nodes::{freeze, wait_until};

const TOKEN: &str = "a-token-of-all-clients";

/// Runs a command whose arguments need not be text.
fn run_with(node: &Node, words: &[&[u8]], input: &[u8]) -> Ended {
    let mut words: Vec<_> = words.iter().map(|word| OsStr::from_bytes(word)).collect();
    words.insert(1, OsStr::new("-timeout=60s"));
    output(node.command().input(input).args(words))
}

/// Asserts the exit code and an empty stderr, and returns stdout.
pub(crate) fn printed(run: &Ended, exit: i32) -> String {
    assert_eq!(run.status.code(), Some(exit), "{run:?}");
    assert!(run.stderr.is_empty(), "{run:?}");
    run.out()
}

pub(crate) fn url(node: &Node) -> String {
    format!("http://localhost:{}", node.port)
}

#[test]
fn values_come_back_byte_for_byte() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let all_bytes: Vec<u8> = (0..=255).collect();
    let longest: Vec<u8> = all_bytes.iter().copied().cycle().take(8 << 20).collect();
    let keys = ["a b", "é\n", "../x?y=1&z#%41+", "-yes", "photos//1.jpg"];
    for key in keys.map(str::as_bytes) {
        for value in [&b""[..], b"text\n", &all_bytes, &longest] {
            let put = run_with(&node, &[b"put", b"--", key], value);
            assert_eq!(printed(&put, 0), "");
            let got = run_with(&node, &[b"get", b"--", key], b"");
            assert!(got.status.success() && got.stdout == value, "{key:?}");
        }
    }
    let put = run_with(&node, &[b"put", b"k", b"\xff \x01"], b"not read");
    assert_eq!(printed(&put, 0), "");
    assert_eq!(node.run("get k").stdout, b"\xff \x01");
    let longer = [&longest[..], b"x"].concat();
    let put = run_with(&node, &[b"put", b"k"], &longer);
    assert!(refused(&put, 3).0.contains("longer than 8 MiB"));
    assert_eq!(node.run("get k").stdout, b"\xff \x01");
}

#[test]
fn the_version_flag_reports_written_and_absent_keys() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    assert_eq!(printed(&node.run("get -version n"), 1), "absent\n");
    let (error, _) = refused(&node.run("get n"), 1);
    assert_eq!(error, "\"n\" has no value");
    assert_eq!(printed(&node.run("get -q n"), 1), "");
    let written = printed(&node.run("put -version n 1"), 0);
    assert_eq!(printed(&node.run("get -version n"), 0), written);
    let version = written.trim_end();
    assert_eq!(printed(&node.run(&format!("get -after {version} n")), 0), "1");
    assert_eq!(printed(&node.run("get -after absent n"), 0), "1");
    let later = "7fffffffffff0000.00000001";
    refused(&node.run(&format!("get -after {later} n")), 3);
}

#[test]
fn keys_are_deleted_one_by_one_or_by_their_prefix() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    for key in ["a", "b", "tmp:1", "tmp:2", "tmq"] {
        printed(&node.run(&format!("put {key} 1")), 0);
    }
    assert_eq!(printed(&node.run("del a b none"), 0), "");
    assert_eq!(printed(&node.run("scan -keys"), 0), "tmp:1\ntmp:2\ntmq\n");
    let (error, _) = refused(&node.run("del -yes -prefix="), 2);
    assert!(error.contains("every key"), "{error}");
    assert_eq!(printed(&node.run("del -prefix tmp:"), 0), "2 keys deleted\n");
    assert_eq!(printed(&node.run("del -prefix tmp:"), 0), "0 keys deleted\n");
    assert_eq!(printed(&node.run("scan -keys"), 0), "tmq\n");
}

/// The `script` utility gives the command a pseudo-terminal.
#[test]
fn on_a_terminal_prefix_deletion_prompts_values_end_in_a_newline_and_status_is_wide() {
    if Command::new("script").arg("--version").output().is_err() {
        println!("skipped: script (util-linux) is not installed");
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let on_terminal = |line: &str, typed: &str| {
        let program = command(dir.path()).get_program().to_owned();
        let line = format!("'{}' {line}", program.to_str().expect("a path in UTF-8"));
        let file = dir.path().join("typed");
        std::fs::write(&file, typed).expect("a scratch file");
        let run = Command::new("script")
            .args(["-qec", &line, "/dev/null"])
            .current_dir(dir.path())
            .env("KVSTORE_URL", url(&node))
            .stdin(File::open(&file).expect("just written"))
            .output()
            .expect("script is there");
        let screen = String::from_utf8_lossy(&run.stdout).replace('\r', "");
        (run.status.code(), screen)
    };
    printed(&node.run("put tmp:1 one"), 0);
    assert_eq!(on_terminal("get tmp:1", ""), (Some(0), "one\n".to_owned()));
    let (_, screen) = on_terminal("status", "");
    assert!(screen.contains("  MEMORY  ") && screen.contains("  BUSY\n"), "{screen}");
    let (_, screen) = on_terminal("status -wide=false", "");
    assert!(screen.contains("  IO\n"), "{screen}");
    let (code, screen) = on_terminal("del -prefix tmp:", "n\n");
    assert!(screen.contains("delete 1 key? [y/N]"), "{screen}");
    assert_eq!(code, Some(3), "{screen}");
    assert_eq!(printed(&node.run("get tmp:1"), 0), "one");
    let (code, screen) = on_terminal("del -prefix tmp:", "y\n");
    assert_eq!(code, Some(0), "{screen}");
    refused(&node.run("get tmp:1"), 1);
}

#[test]
fn scan_prints_one_line_per_row_across_pages() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "2"]);
    let mut client = node.connect();
    let items: Vec<String> = (0..2500).map(|i| format!("{{\"key\":\"n:{i:04}\",\"value\":\"{i}\"}}")).collect();
    let body = format!("{{\"items\":[{}]}}", items.join(","));
    let stored = client.post("/batch", body.as_bytes()).expect("an answer");
    assert_eq!(stored.status, 200);
    let run_cli = |line: &str| printed(&node.run(line), 0);
    let all: String = (0..2500).map(|i| format!("n:{i:04}\n")).collect();
    assert_eq!(run_cli("scan -keys n:"), all);
    assert_eq!(run_cli("scan -keys -limit 1001"), all[..1001 * 7]);
    assert_eq!(run_cli("scan -keys -start n:0007 -end n:0008"), "n:0007\nn:0008\n");
    assert_eq!(run_cli("scan -keys -start n:1 n:0"), "");
    assert_eq!(run_cli("scan -keys -reverse -limit 2 -end n:2000"), "n:2000\nn:1999\n");
    let odd = run_with(&node, &[b"put", b"x\"1", b"\xff\n"], b"");
    printed(&odd, 0);
    printed(&node.run("put x2 \u{fffd}\""), 0);
    assert_eq!(
        run_cli("scan x"),
        "{\"key\":\"x\\\"1\",\"base64\":\"/wo=\"}\n{\"key\":\"x2\",\"value\":\"\u{fffd}\\\"\"}\n"
    );
}

#[test]
fn a_closed_pipe_is_no_error_and_a_full_disk_is() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let long = vec![b'x'; 1 << 20];
    printed(&run_with(&node, &[b"put", b"k"], &long), 0);
    for line in ["get k", "scan", "scan -keys", "export"] {
        let mut reading = command(dir.path());
        reading.env("KVSTORE_URL", url(&node)).args(line.split(' '));
        reading.stderr(Stdio::piped()).stdout(Stdio::piped());
        let mut child = reading.spawn().expect("the program starts");
        drop(child.stdout.take());
        let run = finish(child);
        assert_eq!(printed(&run, 0), "", "{line}");
        let full = File::options().write(true).open("/dev/full");
        let run = reading.stdout(full.expect("Linux has it")).stderr(Stdio::piped()).spawn();
        let (error, _) = refused(&finish(run.expect("it starts")), 3);
        assert!(error.contains("No space left"), "{line}: {error}");
    }
}

/// Takes one request and closes the connection without an answer.
pub(crate) fn drop_one_request(listener: &TcpListener) {
    let (mut stream, _) = listener.accept().expect("the command connects");
    let read = stream.read(&mut [0; 4096]).expect("it sends a request");
    assert!(read > 0);
}

#[test]
fn commands_fail_over_unless_a_write_may_have_been_applied() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let down = format!("127.0.0.1:{}", free_port());
    let both = format!("{down},{}", url(&node));
    assert_eq!(printed(&command(dir.path()).env("KVSTORE_URL", &both).run("put k 1"), 0), "");
    assert_eq!(printed(&command(dir.path()).env("KVSTORE_URL", &both).run("get k"), 0), "1");
    for line in ["get k", "put k 2", "del k", "scan", "del -prefix k", "export", "backup b"] {
        let (error, hint) = refused(&command(dir.path()).env("KVSTORE_URL", &down).run(line), 3);
        assert!(error.contains(&format!("no answer from {down}")), "{error}");
        assert!(hint.contains("KVSTORE_URL"), "{hint}");
        assert_eq!(printed(&command(dir.path()).env("KVSTORE_URL", &down).run(&format!("{line} -q")), 3), "");
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("it has one").port();
    let dying = format!("127.0.0.1:{port},{}", url(&node));
    std::thread::scope(|scope| {
        for (line, exit) in [("get k", 0), ("put k 2", 4), ("del k", 4)] {
            freeze(&node);
            let lost = scope.spawn(|| {
                answer_probe(&listener, &node);
                drop_one_request(&listener);
            });
            let run = command(dir.path()).env("KVSTORE_URL", &dying).run(line);
            lost.join().expect("a request came");
            assert_eq!(run.status.code(), Some(exit), "{line}: {run:?}");
        }
    });
    assert_eq!(printed(&command(dir.path()).env("KVSTORE_URL", &both).run("get k"), 0), "1");
    // The listener never accepts this connection, so the request times out.
    let silent = format!("get -timeout 50ms -url 127.0.0.1:{port} k");
    refused(&command(dir.path()).env("KVSTORE_URL", &both).run(&silent), 3);
}

#[test]
fn a_command_checks_only_the_settings_that_it_uses() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let port = node.port.to_string();
    let put = |variables: &[(&str, &str)]| {
        output(command(dir.path()).envs(variables.iter().copied()).args(["put", "k", "1"]))
    };
    let env_file = dir.path().join(".env");
    std::fs::write(&env_file, "CORS_ORIGINS=*\nCOMPRESSION=gzip\nKVSTORE_TOKEN=a\nNET_PORT=1\n").expect("a file");
    printed(&put(&[("NET_PORT", &port), ("CACHE_SIZE", "large"), ("CLUSTER_PEERS", "a")]), 0);
    printed(&put(&[("KVSTORE_URL", &port), ("TLS_MODE", "strict")]), 0);
    assert!(refused(&put(&[("NET_PORT", &port), ("KVSTORE_ULR", &port)]), 2).1.contains("KVSTORE_URL?"));
    std::fs::remove_file(&env_file).expect("it is ours");
    std::fs::create_dir(&env_file).expect("scratch is writable");
    printed(&put(&[("NET_PORT", &port)]), 0);
}

#[test]
fn node_address_and_token_come_from_the_local_settings() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN", TOKEN)], &["-cores", "1"]);
    std::fs::write(dir.path().join(".env"), format!("NET_PORT={}\n", node.port)).expect("a file");
    let run_cli = |token: &str, line: &str| {
        let mut cli = command(dir.path());
        cli.env("CLIENT_TOKEN", token).args(line.split(' '));
        output(&mut cli)
    };
    printed(&run_cli(TOKEN, "put k 1"), 0);
    assert_eq!(printed(&run_cli(TOKEN, "get k"), 0), "1");
    for line in ["get k", "put k 2", "del k", "scan", "export", "backup b"] {
        let (error, hint) = refused(&run_cli("a-token-that-is-wrong", line), 3);
        assert!(!error.contains("-token-"), "{error}");
        assert!(hint.contains("CLIENT_TOKEN"), "{hint}");
    }
    refused(&run_cli("short", "get k"), 2);
    let file = dir.path().join("token");
    std::fs::write(&file, TOKEN).expect("a file");
    for (mode, exit) in [(0o440, 0), (0o644, 2)] {
        std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).expect("it is ours");
        let get = command(dir.path()).env("CLIENT_TOKEN_FILE", &file).args(["get", "k"]).output();
        assert_eq!(get.expect("it starts").status.code(), Some(exit), "{mode:o}");
    }
}

#[test]
fn the_r_and_w_flags_set_the_consistency_level() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    printed(&node.run("put -w 1 k 1"), 0);
    assert_eq!(printed(&node.run("get -r 1 k"), 0), "1");
    for line in ["put -w 2 k 2", "del -w 2 k", "get -r 2 k", "scan -r 2"] {
        refused(&node.run(line), 3);
    }
    assert_eq!(printed(&node.run("get k"), 0), "1");
}

#[test]
fn help_and_version_are_subcommands_and_typos_get_a_suggestion() {
    let dir = scratch();
    let run_cli = |line: &str| command(dir.path()).run(line);
    for (word, flag) in
        [("help", "-help"), ("version", "-version"), ("help put", "put -help"), ("help status", "status -help")]
    {
        let text = printed(&run_cli(word), 0);
        assert!(!text.is_empty());
        assert_eq!(text, printed(&run_cli(flag), 0), "{word}");
    }
    for (line, meant) in [("gte k", "kvstore get"), ("help delete", "kvstore del")] {
        let (_, hint) = refused(&run_cli(line), 2);
        assert!(hint.contains(&format!("did you mean {meant}?")), "{hint}");
    }
}

/// Whether a connection to this port holds bytes that nobody has read.
fn has_unread(port: u16) -> bool {
    let sockets = std::fs::read_to_string("/proc/net/tcp").expect("Linux has it");
    sockets.lines().any(|line| {
        let cells: Vec<&str> = line.split_whitespace().collect();
        let is_ours = cells[1].ends_with(&format!(":{port:04X}")) && cells[3] == "01";
        is_ours && !cells[4].ends_with(":00000000")
    })
}

#[test]
fn a_node_that_is_killed_between_request_and_answer_leaves_a_write_unknown() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let url = format!("127.0.0.1:{}", node.port);
    freeze(&node);
    std::thread::scope(|scope| {
        let put = scope.spawn(|| command(dir.path()).env("KVSTORE_URL", &url).run("put -timeout 60s k 1"));
        wait_until("sent", || (has_unread(node.port) || put.is_finished()).then_some(()).ok_or_else(String::new));
        node.kill();
        refused(&put.join().expect("it ends"), 4);
    });
}

#[test]
#[ignore = "long run"]
fn the_documented_cas_counter_loses_no_increment() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &[]);
    let mut blocks = include_str!("../../docs/conditions.md").split("```").filter_map(|text| text.strip_prefix("bash"));
    let add = blocks.find(|block| block.contains("add_one() {")).expect("the loop");
    let script =
        format!("kvstore() {{ \"$0\" \"$@\"; }}; for _ in 1 2 3 4 5 6; do ({add}) & done; wait; kvstore get visits");
    let mut bash = Command::new("bash");
    bash.args(["-c", &script]).arg(command(dir.path()).get_program());
    bash.current_dir(dir.path()).env("KVSTORE_URL", url(&node));
    assert_eq!(bash.output().expect("there is a shell").stdout, b"6");
}

#[test]
fn a_write_whose_answer_is_lost_gets_it_from_the_next_node() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let version = printed(&node.run("put -version k 1"), 0);
    let line = format!("put -if {} k ", version.trim_end());
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let both = format!("{},{}", listener.local_addr().expect("it has one"), url(&node));
    // Passes on a request without a body, and loses the answer.
    let relay = || {
        answer_probe(&listener, &node);
        let (mut stream, _) = listener.accept().expect("the command connects");
        let mut request = [0; 4096];
        let mut direct = node.connect();
        let read = stream.read(&mut request).expect("it sends a request");
        direct.send(&request[..read]).and_then(|()| direct.answer()).expect("an answer");
    };
    for (line, exit) in [(&*line, 0), (&line, 1), ("del -if present k", 0), ("incr -max 1 k", 0)] {
        freeze(&node);
        std::thread::scope(|scope| {
            scope.spawn(relay);
            assert_eq!(command(dir.path()).env("KVSTORE_URL", &both).run(line).status.code(), Some(exit), "{line}");
        });
    }
    refused(&node.run(&line), 1);
}

/// Answers the next request with this status and body, as a node would.
fn answer_once(listener: &TcpListener, status: u16, kind: &str, body: &str) {
    let (mut stream, _) = listener.accept().expect("the command connects");
    assert!(stream.read(&mut [0; 4096]).expect("it sends a request") > 0);
    let head = format!("HTTP/1.1 {status} X\r\nServer: kvstore\r\nContent-Type: application/{kind}");
    let length = body.len();
    let answer = format!("{head}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}");
    stream.write_all(answer.as_bytes()).expect("it reads");
}

/// Answers the request with which a command chooses a node, and then resumes `rival`. The caller freezes that node
/// beforehand, so that it cannot answer first on a busy machine.
pub(crate) fn answer_probe(listener: &TcpListener, rival: &Node) {
    answer_once(listener, 200, "json", "{}");
    rival.signal("CONT");
}

#[test]
fn after_a_503_a_write_goes_to_the_next_node_only_if_nothing_was_done() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let both = format!("{},{}", listener.local_addr().expect("it has one"), url(&node));
    for (outcome, exit) in [("not_applied", 0), ("unknown", 4)] {
        let body = format!(r#"{{"error":"e","message":"m","outcome":"{outcome}"}}"#);
        freeze(&node);
        let put = std::thread::scope(|scope| {
            scope.spawn(|| {
                answer_probe(&listener, &node);
                answer_once(&listener, 503, "json", &body);
            });
            command(dir.path()).env("KVSTORE_URL", &both).run(&format!("put k {outcome}"))
        });
        assert_eq!(put.status.code(), Some(exit), "{put:?}");
        assert_eq!(printed(&node.run("get k"), 0), "not_applied");
    }
}

#[test]
fn line_separators_are_printed_as_escapes() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let address = url(&node);
    command(dir.path())
        .env("KVSTORE_URL", &address)
        .input("{\"key\":\"a\u{2028}\",\"value\":\"\u{85}é\u{2029}\"}\n")
        .run("import -q")
        .exits(0);
    for line in ["scan", "export -q"] {
        let text = command(dir.path()).env("KVSTORE_URL", &address).run(line).out();
        assert!(text.starts_with(r#"{"key":"a\u2028","value":"\u0085é\u2029""#), "{line}: {text}");
    }
}

#[test]
fn conflicting_key_selectors_are_rejected_and_other_flags_use_the_last_value() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    printed(&node.run("put -w 9 -w 1 -timeout 1ms -timeout 60s a/1 v"), 0);
    for line in [
        "del -prefix a/ -prefix b/",
        "del -if absent --if=present a/1",
        "put -if absent -if any a/1 w",
        "get -after 7fffffffffff0000.00000001 -after absent a/1",
        "scan -start a -start b",
        "export -end a -end b",
        "watch -key a -key b",
        "backup -to a -to b",
    ] {
        assert!(refused(&node.run(line), 2).0.contains("is given twice"), "{line}");
    }
    refused(&node.run("restore -member a:1 -member b:1 x y"), 2);
    assert_eq!(printed(&node.run("del -prefix a/ -prefix a/"), 0), "1 key deleted\n");
}
