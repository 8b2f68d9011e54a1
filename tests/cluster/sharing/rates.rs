//! Tokens with a rate. No assertion depends on the speed of the machine.

use super::*;
use crate::process::{Run, scratch};
use crate::three_nodes::wait_for_log;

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
