//! Tests `kvstore repair` on real nodes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use crate::process::{command, output, scratch};
use crate::three_nodes::{ThreeNodes, wait_until};

#[test]
fn repair_succeeds_only_with_all_replicas_and_status_says_when() {
    let mut nodes = ThreeNodes::start(&[]);
    nodes.wait_until_healthy();
    nodes.put(0, "key", "value");
    let dir = scratch();
    let url = format!("127.0.0.1:{}", nodes.port(0));
    let assert_prints = |name: &str, code: i32, text: &str| {
        let ended = output(command(dir.path()).args([name, &url]));
        let printed = String::from_utf8_lossy(if code == 0 { &ended.stdout } else { &ended.stderr });
        assert!(ended.status.code() == Some(code) && printed.contains(text), "{ended:?}");
    };
    assert_prints("repair", 0, "compared with all other replicas");
    // A healthy node may not be ready yet, and `status` fails until it is.
    wait_until("ready after a repair", || {
        let ended = output(command(dir.path()).args(["status", &url]));
        let is_shown = ended.out().contains("last full repair ended 20");
        if ended.status.success() && is_shown { Ok(()) } else { Err(format!("{ended:?}")) }
    });
    nodes.kill(2);
    nodes.wait_until_failure_detected();
    assert_prints("repair", 3, "a member is down");
}

#[test]
fn repair_waits_for_a_node_that_restarts() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = listener.local_addr().expect("it has one").to_string();
    let status = |running: bool, ended_ms: &str| {
        let remaining = r#""remaining_bytes":0,"routine_remaining_bytes":0"#;
        format!(r#"{{"running":{running},{remaining},"full_began_ms":5,"full_ended_ms":{ended_ms}}}"#)
    };
    // The node ends three connections without an answer, and has then finished the pass.
    let answers = [Some(status(true, "null")), None, None, None, Some(status(false, "9"))];
    let node = std::thread::spawn(move || {
        for (answer, mut stream) in answers.into_iter().zip(listener.incoming().flatten()) {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            if let Some(body) = answer {
                let fields = format!("Server: kvstore\r\nContent-Length: {}", body.len());
                write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\n{fields}\r\n\r\n{body}").expect("it reads");
            }
        }
    });
    let ended = output(command(scratch().path()).args(["repair", &url])).exits(0);
    assert!(ended.out().contains("compared with all other replicas"), "{ended:?}");
    node.join().expect("no panic");
}
