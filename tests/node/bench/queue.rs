//! Tests `kvstore bench -workload queue` against a real node.

use std::path::Path;

use serde_json::Value;

use crate::process::{Node, Run, command, output, scratch};

/// Runs the workload, and returns the number of its puts, scans and deletes.
fn queue(dir: &Path, node: &Node, flags: &str) -> [u64; 3] {
    let line = format!("bench -workload queue -verify -o json {flags} localhost:{}", node.port);
    let ended = command(dir).run(&line).exits(0);
    let report: Value = serde_json::from_slice(&ended.stdout).expect("JSON");
    assert_eq!(report["run"]["workload"], "queue");
    let ops = report["ops"].as_array().expect("a list");
    ["put", "scan", "delete"].map(|name| {
        let op = ops.iter().find(|op| op["op"] == name).expect("a report");
        op["requests"].as_u64().expect("a number")
    })
}

fn keys(node: &Node) -> Vec<String> {
    let response = node.connect().get("/scan?keys=true").expect("a response");
    serde_json::from_str(&response.text()).expect("a list of keys")
}

#[test]
fn one_client_appends_jobs_and_deletes_the_oldest() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let flags = "-key-format {seq:08} -keys 10 -batch-size 10 -load -c 1 -scan-len 1 -n 45";
    assert_eq!(queue(dir.path(), &node, flags), [15, 15, 15]);
    let expected: Vec<String> = (15..25).map(|job| format!("{job:08}")).collect();
    assert_eq!(keys(&node), expected);
}

#[test]
fn clients_never_take_the_same_job_and_clean_removes_only_jobs() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let url = format!("localhost:{}/put", node.port);
    let body = r#"{"key":"bench:00000000-note","value":"not a job"}"#;
    let put = ["bench", "-n", "1", "-m", "POST", "-d", body, &url];
    assert!(output(command(dir.path()).args(put)).status.success());

    let flags = "-keys 100 -load -c 7 -cpus 2 -n 300";
    let [puts, _, deletes] = queue(dir.path(), &node, flags);
    assert!(puts - deletes <= 7, "{puts} puts, {deletes} deletes");
    assert_eq!(keys(&node).len() as u64, 1 + 100 + puts - deletes);

    // The first run's jobs lie below this run's, so `-clean` covers both.
    queue(dir.path(), &node, "-keys 500 -c 2 -n 30 -clean");
    assert_eq!(keys(&node), ["bench:00000000-note"]);
}

#[test]
fn flags_that_would_break_the_queue_are_refused() {
    let dir = scratch();
    for (flags, expected) in [
        ("-pipeline 2", "-pipeline 2 does not go with"),
        ("-dist latest", "-dist does not go with -workload queue"),
        ("-key-format job:{seq}", "jobs must sort by age"),
        ("-keys 90000000", "jobs must sort by age"),
    ] {
        let line = format!("bench -workload queue {flags} localhost:1");
        let ended = command(dir.path()).run(&line);
        let message = ended.err();
        assert!(message.contains(expected), "{flags}: {message}");
        assert_eq!(ended.status.code(), Some(2), "{flags}");
    }
}
