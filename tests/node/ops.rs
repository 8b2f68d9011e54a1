//! What operators and their tools use: metrics for Prometheus, readiness, `kvstore status`, messages to systemd.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use crate::client::Answer;
use crate::process::{Node, command, free_port, output, scratch};
use crate::three_nodes::{start_without_peer, wait_until, wait_until_closed};

const PROMETHEUS: &str = "application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";

fn metrics(node: &Node, target: &str, accept: &str) -> Answer {
    node.request(&format!("GET {target}"), &format!("Accept: {accept}"), "")
}

/// Only clients that name its type get the page for Prometheus: the original's scripts and curl get JSON.
#[test]
fn metrics_come_in_the_form_that_is_asked_for() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &[]);
    let text = Some("text/plain; version=0.0.4; charset=utf-8");
    let json = Some("application/json");
    for (target, accept, kind) in [
        ("/metrics", "*/*", json),
        ("/metrics", "text/*, */*;q=0.1", json),
        ("/metrics", "text/html,application/xhtml+xml,*/*;q=0.8", json),
        ("/metrics", "text/plain;q=0", json),
        ("/metrics", "application/json, text/plain, */*", json),
        ("/metrics", "text/plain", text),
        ("/metrics", "application/openmetrics-text", text),
        ("/metrics", PROMETHEUS, text),
        ("/metrics?format=prometheus", "*/*", text),
        ("/metrics?format=json", PROMETHEUS, json),
    ] {
        let answer = metrics(&node, target, accept);
        assert_eq!(answer.field("content-type"), kind, "{target} {accept}");
        assert_eq!(answer.field("vary"), Some("Accept"), "{target} {accept}");
        let first = answer.text().starts_with("{\"writes\":");
        assert_eq!(first, kind == json, "{target} {accept}");
    }
    assert_eq!(metrics(&node, "/metrics?format=xml", "*/*").status, 400);
}

#[test]
fn requests_are_counted_and_timed() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &[]);
    let mut client = node.connect();
    for key in ["a", "b", "c"] {
        assert_eq!(client.put(key, "1").expect("an answer").status, 200);
    }
    client.get("/get?key=a").expect("an answer");
    client.post("/delete?key=a", b"").expect("an answer");
    let page = metrics(&node, "/metrics", PROMETHEUS).text();
    for line in [
        "kvstore_requests_total{op=\"put\"} 3",
        "kvstore_requests_total{op=\"get\"} 1",
        "kvstore_write_duration_seconds_count{op=\"put\"} 3",
        "kvstore_write_duration_seconds_bucket{op=\"put\",le=\"+Inf\"} 3",
        "kvstore_write_duration_seconds_count{op=\"delete\"} 1",
        "kvstore_read_duration_seconds_count 1",
        "kvstore_ready 1",
    ] {
        assert!(page.lines().any(|written| written == line), "{line}: {page}");
    }
    let value = |name: &str| -> f64 {
        let line = page.lines().find_map(|line| line.strip_prefix(name));
        let value = line.unwrap_or_else(|| panic!("{name}: {page}"));
        value.trim().parse().expect("a number")
    };
    assert!(value("kvstore_write_duration_seconds_sum{op=\"put\"}") > 0.0);
    // Each write was durable before its answer, and the only one in its group.
    assert!(value("kvstore_wal_sync_duration_seconds_count") >= 4.0);
    assert!(value("kvstore_wal_sync_duration_seconds_sum") > 0.0);
    assert!(value("process_cpu_seconds_total") > 0.0);
    assert!(value("kvstore_disk_bytes") > value("kvstore_disk_free_bytes"));
}

#[test]
fn a_core_that_waits_for_requests_is_not_busy() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let read_times = || {
        let page = metrics(&node, "/metrics", PROMETHEUS).text();
        ["kvstore_core_busy_seconds_total{core=\"0\"}", "kvstore_uptime_seconds"].map(|name| {
            let value = page.lines().find_map(|line| line.strip_prefix(name));
            value.expect(name).trim().parse::<f64>().expect("a number")
        })
    };
    wait_until("the core is idle for most of a pause", || {
        let [busy_before, uptime_before] = read_times();
        std::thread::sleep(Duration::from_millis(300));
        let [busy_after, uptime_after] = read_times();
        let share = (busy_after - busy_before) / (uptime_after - uptime_before);
        (share > 0.0 && share < 0.5).then_some(()).ok_or(format!("{share}"))
    });
}

/// An alert divides the failed reads by the accepted reads, so nothing else may be counted.
#[test]
fn reads_that_fail_are_counted_and_nothing_else() {
    let dir = scratch();
    let (node, _) = start_without_peer(dir.path(), &[]);
    let mut client = node.connect();
    for (target, status) in [
        ("/get?key=a&r=1", 404),
        ("/get?key=a&r=2", 503),
        ("/kv/a?r=2", 503),
        ("/scan?r=2", 503),
        ("/get?key=a&r=3", 400),
        ("/nothing", 404),
    ] {
        let answer = client.get(target).expect("an answer");
        assert_eq!(answer.status, status, "{target}: {}", answer.text());
    }
    let write = client.post("/put?w=2", br#"{"key":"a","value":"b"}"#);
    assert_eq!(write.expect("an answer").status, 503);
    let counted = metrics(&node, "/metrics", "*/*").text();
    assert!(counted.contains("\"reads_failed\":3,"), "{counted}");
    assert!(counted.contains("\"errors\":4,"), "{counted}");
}

/// An alert divides the failed writes by the accepted writes, so a false condition must not be counted.
#[test]
fn writes_that_fail_are_counted_and_false_conditions_are_not() {
    let dir = scratch();
    let other_dir = scratch();
    let (member, _) = start_without_peer(dir.path(), &[]);
    let single = Node::start(other_dir.path(), &[], &[]);
    let item = r#"{"key":"a","value":"b"}"#;
    let batch = format!(r#"{{"items":[{item}]}}"#);
    for (node, target, body, status, failed) in [
        (&single, "/put?if=absent", item, 200, 0),
        (&single, "/put?if=absent", item, 412, 0),
        (&single, "/delete?key=a&if=absent", "", 412, 0),
        (&single, "/put?w=3", item, 400, 0),
        (&member, "/put?w=2", item, 503, 1),
        (&member, "/delete?key=a&w=2", "", 503, 2),
        (&member, "/batch?w=2", &batch, 503, 3),
    ] {
        let answer = node.connect().post(target, body.as_bytes());
        assert_eq!(answer.expect("an answer").status, status, "{target}");
        let counted = metrics(node, "/metrics", "*/*").text();
        let expected = format!("\"reads_failed\":0,\"writes_failed\":{failed},");
        assert!(counted.contains(&expected), "{target}: {counted}");
    }
}

#[test]
fn a_stopping_node_is_not_ready() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &[]);
    let answer = node.connect().get("/ready").expect("an answer");
    let ready = "{\"status\":\"ready\",\"reasons\":[]}\n";
    assert_eq!((answer.status, answer.text().as_str()), (200, ready));
    // A request that has begun is finished, and is told that the node is stopping.
    let mut client = node.connect();
    client.send(b"GET /ready HTTP/1.1\r\n").expect("it reads");
    node.signal("TERM");
    wait_until_closed(&node);
    client.send(b"Host: localhost\r\n\r\n").expect("it reads");
    let answer = client.answer().expect("an answer");
    let stopping = "{\"status\":\"not_ready\",\"reasons\":[\"stopping\"]}\n";
    assert_eq!((answer.status, answer.text().as_str()), (503, stopping));
    assert!(node.ended().success());
}

fn status(node: &str, flags: &[&str]) -> (Option<i32>, String) {
    let dir = scratch();
    let run = output(command(dir.path()).arg("status").args(flags).arg(node));
    (run.status.code(), run.out())
}

#[test]
fn the_exit_code_of_status_reports_health() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &[]);
    let url = format!("localhost:{}", node.port);
    let (code, screen) = status(&url, &[]);
    assert_eq!(code, Some(0), "{screen}");
    assert!(screen.starts_with("NODE "), "{screen}");
    assert!(screen.contains(&format!("\n{url}  ok ")), "{screen}");
    assert_eq!(status(&url, &["-q"]), (Some(0), String::new()));
    let (code, json) = status(&url, &["-json"]);
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(code, Some(0));
    assert_eq!(json["nodes"][0]["health"]["status"], "ok");
    assert_eq!(json["nodes"][0]["metrics"]["writes"], 0);
    let (_, wide) = status(&url, &["-wide"]);
    assert!(wide.contains(" MB  ") && wide.contains("%\n"), "the memory and the busiest core: {wide}");
    // Without a URL it asks the node that has the same settings, as the health check of a container does.
    let port = node.port.to_string();
    output(command(dir.path()).env("NET_PORT", &port).args(["status", "-q"])).exits(0);

    let nobody = format!("localhost:{}", free_port());
    let (code, screen) = status(&nobody, &[]);
    assert_eq!(code, Some(2), "{screen}");
    assert!(screen.contains("unreachable"), "{screen}");
    assert_eq!(status(&nobody, &[&url]).0, Some(1), "one of two");
    assert_eq!(status(&url, &["-zzz"]).0, Some(2));
}

#[test]
fn status_asks_the_nodes_in_kvstore_url_unless_it_is_a_health_check() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let [local, dead] = [node.port, free_port()].map(|port| format!("http://localhost:{port}"));
    let code = |urls: &str, args: &[&str]| {
        let mut status = command(dir.path());
        status.env("NET_PORT", node.port.to_string());
        status.env("KVSTORE_URL", urls).arg("status").args(args);
        output(&mut status).status.code()
    };
    assert_eq!(code(&dead, &[]), Some(2));
    assert_eq!(code(&format!("{local},{dead}"), &[]), Some(1));
    assert_eq!(code(&format!("{local}/path"), &[]), Some(2));
    assert_eq!(code(&dead, &["-ready"]), Some(0));
    assert_eq!(code(&dead, &[&local]), Some(0));
}

#[test]
fn status_does_not_mention_purging_before_it_is_overdue() {
    let dir = scratch();
    let (node, _) = start_without_peer(dir.path(), &[("KVSTORE_CORES", "1")]);
    let url = format!("localhost:{}", node.port);
    let is_held_up = |_| status(&url, &["-json"]).1.contains("member_down");
    assert!((0..10_000).any(is_held_up));
    let (_, screen) = status(&url, &[]);
    assert!(screen.contains(" is down"), "{screen}");
    assert!(!screen.contains("purging"), "{screen}");
}

/// Nothing runs at the peer's address. The cluster is degraded, but the node can serve its default level.
#[test]
fn a_node_without_its_peer_is_degraded_and_ready() {
    let dir = scratch();
    let (node, peer) = start_without_peer(dir.path(), &[("CLUSTER_CONSISTENCY", "one")]);
    assert_eq!(node.connect().get("/ready").expect("an answer").status, 200);
    let url = format!("localhost:{}", node.port);
    let (code, screen) = status(&url, &[]);
    assert_eq!(code, Some(1), "{screen}");
    assert!(screen.contains(&format!("peer {peer} is down")), "{screen}");
    assert_eq!(status(&url, &["-q", "-ready"]).0, Some(0));
    let page = metrics(&node, "/metrics", PROMETHEUS).text();
    let down = format!("kvstore_peer_up{{peer=\"{peer}\"}} 0\n");
    assert!(page.contains(&down), "{page}");
}

/// With `Type=notify`, systemd considers the service started only when it serves requests.
#[test]
fn systemd_is_notified_of_readiness_and_shutdown() {
    let dir = scratch();
    // The path of a socket has at most 107 bytes, which one in the checkout may exceed.
    let sockets = tempfile::tempdir().expect("there is a /tmp");
    let path = sockets.path().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    let timeout = Some(Duration::from_secs(60));
    systemd.set_read_timeout(timeout).expect("a socket");
    let receive = || {
        let mut buffer = [0; 64];
        let length = systemd.recv(&mut buffer).expect("a message");
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    let socket = path.display().to_string();
    let node = Node::start(dir.path(), &[("NOTIFY_SOCKET", &socket)], &[]);
    assert_eq!(receive(), "READY=1");
    assert!(node.stop().success());
    assert_eq!(receive(), "STOPPING=1");
}

#[test]
fn a_copy_of_a_stopped_nodes_directory_is_a_backup() {
    let dir = scratch();
    let run = |key: &str| {
        let node = Node::start(dir.path(), &[], &[]);
        assert_eq!(node.connect().put(key, "1").expect("an answer").status, 200);
        assert!(node.stop().success());
    };
    let shell = |script: &str| {
        let done = Command::new("sh").current_dir(dir.path()).args(["-c", script]).status();
        assert!(done.expect("there is a shell").success(), "{script}");
    };
    run("before");
    shell("cp -a data backup");
    run("after");
    shell("rm -r data && mv backup data");
    let node = Node::start(dir.path(), &[], &[]);
    let mut client = node.connect();
    for (key, status) in [("before", 200), ("after", 404)] {
        let answer = client.get(&format!("/get?key={key}")).expect("an answer");
        assert_eq!(answer.status, status, "{key}");
    }
}
