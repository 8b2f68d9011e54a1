//! Watches by `kvstore watch`, curl and a browser, while the node that serves them is killed.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};

use crate::cluster::browser::Browser;
use crate::process::{command, scratch};
use crate::three_nodes::{ThreeNodes, peer_list, ports, put, start_member, wait_until};

/// A program that runs until it is dropped, and prints into a file.
struct BackgroundProcess(Child, PathBuf);

impl BackgroundProcess {
    fn start(command: &mut Command, path: PathBuf) -> Option<BackgroundProcess> {
        let file = File::create(&path).expect("scratch is writable");
        command.stderr(file.try_clone().expect("a descriptor")).stdout(file);
        Some(BackgroundProcess(command.spawn().ok()?, path))
    }

    fn wait_for_output(&self, text: &str, times: usize) {
        wait_until(text, || {
            let all = std::fs::read_to_string(&self.1).expect("it was created");
            (all.matches(text).count() >= times).then_some(()).ok_or(all)
        });
    }
}

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        self.0.kill().and(self.0.wait()).expect("it is our child");
    }
}

#[test]
fn the_command_resumes_at_another_node_and_curl_sees_each_line_at_once() {
    let mut cluster = ThreeNodes::start(&[]);
    let dir = scratch();
    let nodes = peer_list(&[cluster.port(0), cluster.port(1)]);
    let ours = BackgroundProcess::start(
        command(dir.path()).args(["watch", "-state=no", "-url", &nodes, "p/"]),
        dir.path().join("ours"),
    )
    .expect("it was built");
    let url = format!("localhost:{}/watch?key=p/a", cluster.port(2));
    let curl = BackgroundProcess::start(
        Command::new("curl").args(["-sN", "--noproxy", "*", "-H", "Accept: text/event-stream", &url]),
        dir.path().join("curl"),
    );
    ours.wait_for_output("{\"next\":", 1);
    cluster.put(2, "p/a", "1");
    ours.wait_for_output("{\"key\":\"p/a\",\"value\":\"1\"", 1);
    cluster.kill(0);
    cluster.put(2, "p/a", "2");
    ours.wait_for_output("\"value\":\"2\"", 1);
    cluster.stop(1);
    ours.wait_for_output("warning: the stream has ended: the node is stopping", 1);
    cluster.start_node(0);
    cluster.start_node(1);
    cluster.wait_until_healthy();
    cluster.put(2, "p/a", "3");
    ours.wait_for_output("\"value\":\"3\"", 1);
    match curl {
        Some(curl) => curl.wait_for_output("\n\ndata: {\"key\":\"p/a\",\"value\":\"2\"", 1),
        None => eprintln!("skipped: curl is not installed"),
    }
}

#[test]
fn a_rolling_restart_costs_the_command_no_state() {
    let mut cluster = ThreeNodes::start(&[]);
    let dir = scratch();
    let arguments = ["watch", "-url", &peer_list(&cluster.ports)];
    let ours = BackgroundProcess::start(command(dir.path()).args(arguments), dir.path().join("ours")).unwrap();
    ours.wait_for_output("{\"state\":\"end\"", 1);
    for node in 0..3 {
        cluster.stop(node);
        cluster.put((node + 1) % 3, &format!("key{node}"), "1");
        cluster.start_node(node);
        cluster.wait_until_healthy();
        ours.wait_for_output(&format!("{{\"key\":\"key{node}\""), 1);
    }
    let printed = std::fs::read_to_string(&ours.1).unwrap();
    assert_eq!(printed.matches("\"begin\"").count(), 1, "{printed}");
}

#[test]
#[ignore = "long run"]
fn an_event_source_resumes_by_itself_after_a_restart() {
    let Some(mut browser) = Browser::start() else {
        return;
    };
    let dir = scratch();
    let [port] = ports();
    let start = || start_member(dir.path(), "node", port, &[], &["-cores", "1"]);
    let node = start();
    put(&node, "/put", "p/a", "1");
    browser.open(port, "/health");
    browser.wait_for_text("document.body.innerText", "\"status\"");
    browser.run(
        "lines = []; new EventSource('/watch?prefix=p/&state=no').onmessage = (event) => {
            const line = JSON.parse(event.data);
            lines.push(line.state ?? (line.key ? `${line.key}=${line.value}` : line.next === event.lastEventId ? 'id' : 'other'));
        }",
    );
    let lines = "lines.filter((it, at) => it !== 'id' || at === 0).join(' ')";
    browser.wait_for_text(lines, "id");
    put(&node, "/put", "p/b", "2");
    browser.wait_for_text(lines, "id p/b=2");
    node.kill();
    let node = start();
    put(&node, "/put", "p/c", "3");
    // Only its `Last-Event-ID` tells the node that this stream has missed something.
    browser.wait_for_text(lines, "p/c=3");
    browser.wait_for_text("`states: ${lines.includes('begin')}`", "states: false");
}
