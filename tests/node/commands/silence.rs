//! Nodes that are frozen, and addresses that do not answer.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Stdio;

use super::{answer_once, answer_probe, url};
use crate::client::request;
use crate::process::{Node, Run, command, free_port, scratch};
use crate::three_nodes::freeze;

#[test]
fn a_node_that_wakes_up_refuses_only_the_writes_that_were_given_up() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let [mut open, mut idle] = [node.connect(), node.connect()];
    for connection in [&mut open, &mut idle] {
        connection.put("before", "1").unwrap();
    }
    freeze(&node);
    let [mut new, mut reader, mut patient] = [(); 3].map(|()| node.connect());
    let items = r#"{"items":[{"key":"batch","value":""}]}"#;
    for (connection, line, body) in
        [(&mut open, "PUT /kv/open", ""), (&mut new, "POST /batch", items), (&mut reader, "GET /kv/before", "")]
    {
        connection.send(&request(line, "Accept: application/json", body)).unwrap();
        connection.finish_sending().unwrap();
    }
    patient.send(&request("PUT /kv/patient", "", "")).unwrap();
    node.run("put -timeout 1100ms command 1").exits(4);
    node.signal("CONT");

    for mut connection in [open, new] {
        let text = connection.answer().unwrap().text();
        assert!(text.contains(r#""error":"abandoned""#) && text.contains(r#""outcome":"not_applied""#), "{text}");
    }
    assert_eq!([reader.answer().unwrap().status, patient.answer().unwrap().status], [200, 200]);
    for mut connection in [idle, patient, node.connect()] {
        connection.send(&request("PUT /kv/later", "", "")).unwrap();
        connection.finish_sending().unwrap();
        assert_eq!(connection.answer().unwrap().status, 200);
    }
    assert_eq!(node.run("scan -keys").out(), "before\nlater\npatient\n");
}

#[test]
fn a_write_passes_over_a_silent_address() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap();
    let run =
        |line: &str| node.command().input("key,value\nk,1\n").run(&format!("{line} -url {silent},{}", url(&node)));
    freeze(&node);
    std::thread::scope(|scope| {
        scope.spawn(|| answer_probe(&listener, &node));
        run("import -q -timeout 5s").exits(0);
    });
    // A listener whose queue is full ignores further clients. The import's connection is still in that queue.
    socket2::SockRef::from(&listener).listen(0).unwrap();
    assert_eq!(run("incr -timeout 60s k").exits(0).text(), "2\n");
}

#[test]
fn commands_find_the_node_that_answers_before_they_send_a_request() {
    let dirs = [scratch(), scratch()];
    let [frozen, running] = dirs.each_ref().map(|dir| Node::start(dir.path(), &[], &["-cores", "1"]));
    let urls = format!("{},{}", url(&frozen), url(&running));
    freeze(&frozen);
    // A command that waited for this timeout would outlast the test.
    let run = |line: &str| running.command().input("key,value\ni,1\n").run(&format!("{line} -timeout 1h -url {urls}"));
    std::thread::scope(|scope| {
        for line in ["put p 1", "del d", "incr n", "import", "export", "cluster"] {
            scope.spawn(move || run(line).exits(0));
        }
    });
    assert_eq!(running.run("scan -keys").out(), "i\nn\np\n");
}

#[test]
fn a_slow_node_gets_the_write_if_the_next_is_frozen() {
    let dir = scratch();
    let [slow, frozen] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let line = format!("put -timeout 1h -url {},{} k v", slow.local_addr().unwrap(), frozen.local_addr().unwrap());
    std::thread::spawn(move || {
        let _unanswered = frozen.accept().unwrap();
        for _probe_and_write in 0..2 {
            answer_once(&slow, 200, "json", "OK");
        }
    });
    command(dir.path()).run(&line).exits(0);
}

#[test]
fn a_write_is_not_sent_if_no_node_answers() {
    let dir = scratch();
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("put -timeout 100ms -url 127.0.0.1:{},{} k v", free_port(), frozen.local_addr().unwrap());
    command(dir.path()).run(&line).exits(3).says("no answer from");
}

#[test]
fn a_read_goes_to_the_next_node_if_its_own_falls_silent() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    node.run("put key value").exits(0);
    for line in ["get key", "scan", "export"] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let urls = format!("{},{}", listener.local_addr().unwrap(), url(&node));
        freeze(&node);
        std::thread::scope(|scope| {
            scope.spawn(|| answer_probe(&listener, &node));
            // A command that waited for this timeout would outlast the test.
            assert!(node.run(&format!("{line} -timeout 1h -url {urls}")).exits(0).out().contains("value"));
        });
    }
}

#[test]
fn a_watch_leaves_a_frozen_node() {
    let dirs = [scratch(), scratch()];
    let [first, second] = dirs.each_ref().map(|dir| Node::start(dir.path(), &[], &["-cores", "1"]));
    second.run("put second 1").exits(0);
    let mut watch = first.command();
    watch.args(["watch", "-q", "-timeout", "2s", "-url", &format!("{},{}", url(&first), url(&second))]);
    let mut child = watch.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    lines.next().unwrap();
    freeze(&first);
    let has_moved = lines.any(|line| line.contains("second"));
    child.kill().and(child.wait()).unwrap();
    assert!(has_moved);
}
