//! Tokens with a rate. No assertion depends on the speed of the machine.

use std::io::Read;
use std::process::Stdio;

use super::*;
use crate::process::{Run, finish, output, scratch};
use crate::three_nodes::{wait_for_log, wait_until};

const LIMITED: &str = "the-token-with-a-rate";

fn start(dir: &Path, rate: u32) -> Node {
    let tokens = write_private(dir, "tokens", &format!("{WRITER}\n{LIMITED} rate={rate} name=reports"));
    Node::start(dir, &[("CLIENT_TOKEN_FILE", &tokens)], &[])
}

fn batch(items: usize) -> String {
    format!(r#"{{"items":[{}]}}"#, vec![r#"{"key":"k","value":""}"#; items].join(","))
}

fn counts(node: &Node) -> [u64; 2] {
    let metrics = json(&send(node, "GET /metrics", ""));
    ["token_requests:reports", "token_refusals:reports"].map(|name| metrics[name].as_u64().expect(name))
}

#[test]
fn an_overdrawn_token_is_refused_on_all_cores_and_others_are_served() {
    let dir = scratch();
    let node = start(dir.path(), 1);
    // This takes the allowance of 200 seconds.
    assert_eq!(request(&mut node.connect(), LIMITED, "POST /batch", &batch(20_000)).status, 200);
    for _ in 0..12 {
        let answer = request(&mut node.connect(), LIMITED, "PUT /kv/refused", "v");
        assert_not_applied(&answer, 429, "rate_limited");
        let seconds: u32 = answer.field("retry-after").expect("a field").parse().expect("a number");
        assert!((2..=200).contains(&seconds), "{seconds}");
    }
    assert_eq!(send(&node, "GET /kv/refused", "").status, 404);
    assert_eq!(request(&mut node.connect(), LIMITED, "GET /health", "").status, 200);
    let page = send(&node, "GET /metrics?format=prometheus", "").text();
    assert!(page.contains("\nkvstore_token_refusals_total{name=\"reports\"} 12\n"), "{page}");

    write_private(dir.path(), "tokens", &format!("{LIMITED} name=reports\n{WRITER}"));
    wait_for_log(&node, "tokens were read again");
    assert_eq!(request(&mut node.connect(), LIMITED, "GET /kv/k", "").status, 200);
    assert_eq!(counts(&node), [14, 12]);
}

#[test]
fn one_connection_gets_the_whole_burst_and_commands_wait() {
    let dir = scratch();
    let node = start(dir.path(), 20);
    let mut connection = node.connect();
    for _ in 0..19 {
        assert_eq!(request(&mut connection, LIMITED, "GET /kv/k", "").status, 404);
    }
    assert_eq!(request(&mut connection, LIMITED, "POST /batch", &batch(2000)).status, 200);
    assert_eq!(node.command().env("CLIENT_TOKEN", LIMITED).run("incr counter").exits(0).stdout, b"1\n");
    let rows: String = (0..2500).map(|n| format!("{{\"key\":\"r{n}\",\"value\":\"\"}}\n")).collect();
    write_private(dir.path(), "rows.json", &rows);
    node.command().env("CLIENT_TOKEN", LIMITED).run("import rows.json").exits(0);
    node.command().env("CLIENT_TOKEN", LIMITED).run("export -prefix r").exits(0).says("\"rows\":2500}\n");
}

#[test]
fn an_overdrawn_token_does_not_prolong_a_hold() {
    let dir = scratch();
    let node = start(dir.path(), 1);
    assert_eq!(request(&mut node.connect(), LIMITED, "POST /batch", &batch(20_000)).status, 200);
    for (line, is_limited) in [
        ("POST /backup/download?name=RUN&state=running", false),
        ("POST /backup/hold?name=RUN&step=begin", false),
        ("POST /backup?name=RUN", false),
        ("POST /backup/hold?name=RUN&step=end", false),
        ("GET /backup?name=RUN", true),
        ("POST /backup?name=RUN", true),
    ] {
        let line = line.replace("RUN", "download-2026-12-26T031500.123Z-0a9f");
        let status = request(&mut node.connect(), LIMITED, &line, "").status;
        // On a slow machine, the hold may have lapsed.
        let expected: &[u16] = if is_limited { &[429] } else { &[200, 409] };
        assert!(expected.contains(&status), "{line}: {status}");
    }
}

#[test]
#[ignore = "long run"]
fn a_lock_names_the_rate_that_ends_it_and_can_have_its_own_token() {
    let dir = scratch();
    let node = start(dir.path(), 1);
    let lock = |flags: &str, script: &str| {
        let mut lock = node.command();
        lock.env("CLIENT_TOKEN", LIMITED).arg("lock").args(flags.split(' ')).args(["--", "sh", "-c", script]);
        lock
    };
    let mut job = lock("-ttl 8s job", "echo; exec sleep 200");
    let mut job = job.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    job.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the command runs");
    wait_until("overdrawn", || {
        let answer = request(&mut node.connect(), LIMITED, "POST /batch", &batch(20_000));
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    });
    let error = finish(job).exits(4).says("beyond its rate of 1 a second (-token-file").err();
    assert!(!error.contains("no answer"), "{error}");

    output(&mut lock("-token-file own other", "true")).exits(2).says("-token-file: own does not exist");
    write_private(dir.path(), "own", WRITER);
    let ended = output(&mut lock("-token-file own -wait 0 other", "printf $CLIENT_TOKEN")).exits(0);
    assert_eq!(ended.text(), LIMITED);
}
