//! Tests graceful shutdown: requests in flight finish, the exit code is 0, and the next start finds every acknowledged
//! write.

use std::time::Duration;

use crate::client::Connection;
use crate::process::{Node, scratch};
use crate::three_nodes::{freeze, wait_until_closed};

#[test]
fn user_defined_signals_are_logged_and_ignored() {
    let dir = scratch();
    let mut node = Node::start(dir.path(), &[], &["-cores", "1"]);
    for name in ["USR1", "USR2"] {
        node.signal(name);
        assert!(node.has_printed(&format!("SIG{name} is ignored")));
    }
    assert_eq!(node.connect().put("k", "v").expect("an answer").status, 200);
    assert_eq!(node.stop().code(), Some(0));
}

#[test]
fn a_signal_to_stop_exits_0_and_keeps_everything() {
    // Under nohup, a child would inherit that SIGHUP is ignored. A handler is not inherited.
    let flag = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGHUP, flag).expect("SIGHUP can be handled");
    let dir = scratch();
    for (round, signal) in ["TERM", "INT", "HUP"].iter().enumerate() {
        let node = Node::start(dir.path(), &[], &[]);
        let mut client = node.connect();
        for n in 0..=round {
            let answer = client.get(&format!("/get?key=round:{n}")).expect("an answer");
            assert_eq!(answer.status, if n < round { 200 } else { 404 });
        }
        let answer = client.put(&format!("round:{round}"), "x").expect("an answer");
        assert_eq!(answer.text(), "OK");
        node.signal(signal);
        assert_eq!(node.ended().code(), Some(0), "SIG{signal}");
    }
    let log = std::fs::read_to_string(dir.path().join("data/node.log")).expect("node.log exists");
    assert_eq!(log.matches(" INFO stopped as asked\n").count(), 3, "{log}");
}

#[test]
fn under_nohup_sighup_stays_ignored() {
    let dir = scratch();
    let node = Node::start_under("trap '' HUP", dir.path(), &["-cores", "1"]);
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid()));
    let status = status.expect("it runs");
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = u64::from_str_radix(ignored.expect("proc(5)").trim(), 16).expect("a mask");
    assert_eq!(ignored & 1, 1, "SIGHUP is number 1: {status}");
    assert!(node.stop().success());
}

/// Writers go on until the node refuses them; each answered write is looked for after a restart.
#[test]
fn writes_in_flight_are_finished() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[("MEMTABLE_SIZE", "64KB")], &[]);
    let port = node.port;
    let writers: Vec<_> = (0..8)
        .map(|writer| {
            std::thread::spawn(move || {
                let mut client = Connection::open(port).expect("it runs");
                let mut answered = 0;
                while let Ok(answer) = client.put(&format!("w{writer}:{answered}"), "value") {
                    if answer.status != 200 {
                        break;
                    }
                    answered += 1;
                }
                answered
            })
        })
        .collect();
    let mut client = node.connect();
    while client.get("/get?key=w0:100").expect("an answer").status != 200 {}
    assert_eq!(node.stop().code(), Some(0));
    let answered: Vec<u32> = writers.into_iter().map(|writer| writer.join().expect("writers do not panic")).collect();
    let node = Node::start(dir.path(), &[("MEMTABLE_SIZE", "64KB")], &[]);
    let mut client = node.connect();
    for (writer, count) in answered.iter().enumerate() {
        for n in 0..*count {
            let key = format!("w{writer}:{n}");
            let answer = client.get(&format!("/get?key={key}")).expect("an answer");
            assert_eq!((answer.status, answer.text().as_str()), (200, "value"), "{key} of {count}");
        }
    }
}

/// The process title stays what was typed: scripts look for it (`pkill -f "kvstore.*8083"`).
#[test]
fn the_command_line_stays_visible() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let line = std::fs::read(format!("/proc/{}/cmdline", node.pid())).expect("it runs");
    let words: Vec<&[u8]> = line.split(|&byte| byte == 0).collect();
    assert_eq!(words[1..3], [&b"-port"[..], node.port.to_string().as_bytes()]);
}

/// Begins a put of the key `k`, and returns once the node waits for its body of one byte.
fn send_incomplete_put(node: &Node) -> Connection {
    let mut client = node.connect();
    let head = b"PUT /kv/k HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n";
    client.send(head).expect("it runs");
    assert_eq!(client.answer_head().expect("an interim answer").status, 100);
    client
}

/// `timeout` stops a process this way: it signals the child and then its group.
#[test]
fn two_signals_at_once_are_one_request() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let mut client = send_incomplete_put(&node);
    // A frozen node gets both signals when it continues. They differ, because the kernel would merge equal ones.
    freeze(&node);
    for name in ["TERM", "INT", "CONT"] {
        node.signal(name);
    }
    wait_until_closed(&node);
    client.send(b"1").expect("it waits for this");
    assert_eq!(client.answer().expect("an answer").text(), "OK");
    assert_eq!(node.ended().code(), Some(0));
}

#[test]
fn a_second_signal_forces_an_immediate_exit() {
    let dir = scratch();
    let mut node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let _waits = send_incomplete_put(&node);
    node.signal("INT");
    assert!(node.has_printed("INFO stopping: "), "{}", node.printed());
    // The node ignores further signals for a second after the first.
    std::thread::sleep(Duration::from_millis(1100));
    node.signal("INT");
    let printed = node.cwd.join("printed");
    assert_eq!(node.ended().code(), Some(130));
    let printed = std::fs::read_to_string(printed).expect("it printed");
    assert!(printed.contains("INFO stopping: requests in flight have 10 s to finish; another "), "{printed}");
    assert!(
        printed.ends_with("hint: everything answered OK is on disk; the next start reads the log again\n"),
        "{printed}"
    );
}

#[test]
fn a_node_ends_when_its_directory_is_moved_and_leaves_the_new_one_alone() {
    let dir = scratch();
    let [data, moved] = ["data", "moved"].map(|name| dir.path().join(name));
    let mut node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let mut client = node.connect();
    assert_eq!(client.put("k", "v").expect("an answer").status, 200);
    std::fs::rename(&data, &moved).expect("it is ours");
    std::fs::create_dir(&data).expect("scratch is writable");
    assert!(client.post("/backup?name=b", b"").is_err());
    assert!(node.has_printed("a moved directory has everything"));
    assert_eq!(node.ended().code(), Some(74));
    assert!(std::fs::read_to_string(moved.join("node.log")).expect("it has moved").contains("moved or removed"));
    std::fs::remove_dir(&data).expect("it is still empty");

    std::fs::rename(&moved, &data).expect("it is ours");
    let mut idle = Node::start(dir.path(), &[], &["-cores", "1"]);
    assert_eq!(idle.connect().get("/get?key=k").expect("an answer").text(), "v");
    std::fs::remove_file(data.join("LOCK")).expect("it is ours");
    assert!(idle.has_printed("may lack writes"), "{}", idle.printed());
    assert_eq!(idle.ended().code(), Some(74));
}

#[test]
fn a_node_ends_when_its_open_log_is_removed() {
    // The long value does not fit in the first segment of the log.
    for value in ["v".to_owned(), "v".repeat(5 << 20)] {
        let dir = scratch();
        let mut node = Node::start(dir.path(), &[], &["-cores", "1"]);
        assert_eq!(node.connect().put("k", &value).expect("an answer").status, 200);
        for segment in std::fs::read_dir(dir.path().join("data/shards/0000/wal")).expect("it exists") {
            // The node may have renamed a new segment meanwhile.
            std::fs::remove_file(segment.expect("it is readable").path()).ok();
        }
        assert!(node.has_printed("may lack writes"), "{}", node.printed());
        assert!(node.printed().contains("an open log in"), "{}", node.printed());
        assert_eq!(node.ended().code(), Some(74));
    }
}
