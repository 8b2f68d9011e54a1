//! Tests `/top`, and the lines that `node.log` gets about requests.

use std::time::Duration;

use serde_json::{Value, json};

use super::fixture::{A, B, C, CLIENTS, TestCluster, address, ip_of, put_with};
use crate::http::Method;
use crate::node::api::auth::tokens::Right;
use crate::node::api::monitor::MonitorConfig;
use crate::node::tests::boot::{start, until_announced};
use crate::node::tests::client::{Client, get, post, put, put_all, with_client};
use crate::rt::sim::World;

/// Returns a cluster in which only node A, which has two cores, logs about requests.
fn monitored(token: Option<&'static str>) -> TestCluster {
    let mut cluster = TestCluster::new(1);
    let monitor =
        MonitorConfig { audits: true, slow_request: Some(Duration::from_millis(400)), ..MonitorConfig::default() };
    cluster.world.end_stalls();
    cluster.adjust = Box::new(move |config| {
        if config.listen == [address(A)] {
            config.monitor = monitor.clone();
        }
        if let Some(token) = token {
            config.access_policy.tokens.add(token, Right::Write, None);
        }
    });
    cluster.started()
}

/// Removes the log of node A, and returns its lines that begin with `start`.
fn take_lines(cluster: &TestCluster, start: &str) -> Vec<String> {
    let mut lines = cluster.setup(A).log.take();
    lines.retain(|line| line.starts_with(start));
    lines
}

fn assert_waited_for(cluster: &TestCluster, cause: &str) {
    let lines = take_lines(cluster, "slow request");
    assert!(lines.len() == 1 && lines[0].ends_with(&format!("waited for {cause}")), "{cause}: {lines:?}");
    cluster.world.run_for(Duration::from_millis(600));
}

#[test]
fn top_counts_each_request_once_and_names_the_members_that_it_lacks() {
    let cluster = monitored(None);
    for node in [A, A, A, B, C] {
        cluster.request(node, &put_with("w=3", "hot", "v"));
        cluster.request(node, &get("/get?key=hot&r=3"));
    }
    let long = "k".repeat(4000);
    for _ in 0..2 {
        cluster.request(B, &put_all("", (0..6).map(|number| format!("{number}{long}"))));
    }
    cluster.request(C, &get("/mget?key=hot&key=cold"));
    let top = |target| serde_json::from_str::<Value>(&cluster.request(A, &get(target))[4..]).unwrap();
    assert_eq!(top("/top")["keys"], json!([{"key": "hot", "reads": 3, "writes": 3}]));
    let all = top("/top?cluster=true");
    assert_eq!(all["keys"][0], json!({"key": "hot", "reads": 6, "writes": 5}));
    assert_eq!(all["keys"][1]["key"], format!("0{long}"));
    assert_eq!(all["clients"], json!([{"client": World::ip(CLIENTS), "name": null, "reads": 7, "writes": 17}]));
    assert!(!all["keys"].to_string().contains("cold"), "it was sampled once");
    assert_eq!(all["missing"], json!([]));
    cluster.world.pause(ip_of(C));
    let partial = top("/top?cluster=true");
    assert_eq!((&partial["missing"], &partial["reads"]), (&json!(["c:1"]), &json!(4)));
}

#[test]
fn a_slow_request_names_the_member_or_the_disk_on_any_core() {
    let cluster = monitored(None);
    let delay = Duration::from_millis(600);
    cluster.world.delay_link(ip_of(C), ip_of(A), delay);
    for request in [
        put_with("w=3", "a", "v"),
        put_with("w=3", "b", "v"),
        get("/get?key=c&r=3"),
        get("/scan?r=3"),
        put_all("?w=3", ["d", "e"]),
    ] {
        assert!(!cluster.request(A, &request).starts_with(['5', 'r']));
        assert_waited_for(&cluster, "member c:1");
    }
    cluster.request(A, &get("/kv/absent?wait=1s"));
    cluster.request(A, &put_with("w=2", "a", "v"));
    assert_eq!(take_lines(&cluster, "slow request"), [""; 0]);
    cluster.world.delay_link(ip_of(C), ip_of(A), Duration::ZERO);
    cluster.world.run_for(delay);
    cluster.world.disk(ip_of(A)).slow_down(delay);
    for key in ["a", "b", "c"] {
        cluster.request(A, &put_with("w=3", key, "v"));
        assert_waited_for(&cluster, "the disk");
    }
}

#[test]
fn a_slow_transaction_is_logged_with_its_first_key_and_its_id() {
    let cluster = monitored(None);
    cluster.world.disk(ip_of(A)).slow_down(Duration::from_millis(600));
    cluster.expect(A, "POST /txn?w=3 | X-Request-Id: r7", r#"{"items":[{"key":"b","by":1},{"key":"a"}]}"#, "");
    let lines = take_lines(&cluster, "slow request");
    assert!(lines[0].starts_with(r#"slow request: POST /txn key "b" id "r7" from "#), "{lines:?}");
}

#[test]
fn increments_have_their_own_count() {
    let cluster = monitored(None);
    for line in ["POST /incr?key=n", "POST /incr?key=n | Idempotency-Key: a", "PUT /kv/a?if=absent", "PUT /kv/a"] {
        cluster.expect(A, line, "", "200");
    }
    assert_eq!(["increments", "writes"].map(|name| cluster.metric(A, name)), [2, 4]);
}

#[test]
fn the_wait_for_memory_before_a_body_is_read_counts() {
    let cluster = monitored(None);
    let cores = cluster.world.boot(ip_of(A), 1);
    let setup = cluster.setup(A);
    let rt = cores[0].clone();
    until_announced(&cluster.world, &start(cores, || cluster.config(A), &setup.log, &setup.core_results));
    cluster.wait_for_health(A, "\"status\":\"ok\"");
    let all_memory = rt.memory_pool().take(rt.memory_pool().size()).unwrap();
    rt.clone().spawn(async move {
        rt.sleep(Duration::from_secs(2)).await;
        drop(all_memory);
    });
    assert_eq!(cluster.request(A, &put("large", &"v".repeat(270_000))), "200 OK");
    assert_waited_for(&cluster, "memory");
}

#[test]
fn refusals_get_one_line_a_second_from_all_cores_and_none_goes_uncounted() {
    let cluster = monitored(Some("secret"));
    for _ in 0..8 {
        assert!(cluster.request(A, &get("/get?key=k")).starts_with("401"));
    }
    cluster.world.run_for(Duration::from_secs(2));
    let first = format!("refused token: GET /get key \"k\" from {}: status 401 no_token", World::ip(CLIENTS));
    assert_eq!(take_lines(&cluster, "refused token"), [&first, "refused tokens: 7 more since the last such line"]);
}

#[test]
fn a_deletion_of_a_prefix_is_logged_even_if_its_connection_breaks() {
    let cluster = monitored(None);
    cluster.world.pause(ip_of(C));
    with_client(&cluster.world, &cluster.client, address(A), async |client: &mut Client| {
        let requests = get("/ready") + &post("/delete?prefix=a/&consistency=all", "");
        client.send(requests.as_bytes()).await;
        client.read_response(Method::Get).await;
        client.receive_for(Duration::from_millis(100)).await;
        cluster.world.sever(CLIENTS, ip_of(A));
    });
    cluster.world.run_for(Duration::from_millis(200));
    let client = World::ip(CLIENTS).to_string();
    let line = format!("{client} asked to delete prefix \"a/\": no response, interrupted, at least 0 keys deleted");
    assert_eq!(take_lines(&cluster, &client), [line]);
}

#[test]
fn an_empty_batch_has_no_write_latency() {
    let cluster = monitored(None);
    for (items, count) in [("", 0), (r#"{"key":"a","value":""}"#, 1)] {
        assert_eq!(cluster.request(A, &post("/batch", &format!(r#"{{"items":[{items}]}}"#))), "200 Batch Processed");
        let metrics = cluster.request(A, &get("/metrics?format=prometheus"));
        let timed = metrics.lines().filter(|line| line.starts_with("kvstore_write_duration_seconds_count"));
        let sum: u64 = timed.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum();
        assert_eq!(sum, count, "{metrics}");
    }
}

#[test]
fn requests_and_their_keys_are_counted_apart_and_each_kind_of_read_is_timed() {
    let cluster = monitored(None);
    cluster.request(A, &put_all("?w=3", ["a", "b", "c", "d", "e"]));
    cluster.world.delay_link(ip_of(C), ip_of(A), Duration::from_millis(30));
    for request in [
        get("/get?key=a&r=3"),
        get("/mget?key=a&key=b&key=absent&r=3"),
        get("/scan?limit=4&r=3"),
        post("/txn", r#"{"items":[{"key":"a"},{"key":"b"}]}"#),
    ] {
        let response = cluster.request(A, &request);
        assert!(response.starts_with("200"), "{request}: {response}");
    }
    let all: Value = serde_json::from_str(&cluster.request(B, &get("/cluster"))[4..]).unwrap();
    let member = &all["members"][0];
    let counts = ["requests", "mgets", "mget_keys", "keys"].map(|name| member[name].as_u64());
    assert_eq!(counts, [7, 1, 3, 5 + 1 + 3 + 4 + 2].map(Some), "{member}");
    for name in ["read_times", "mget_times", "scan_times"] {
        let times = &member[name];
        let bucket = times["within_us"].as_array().unwrap().iter().position(|bound| bound == 25_000).unwrap();
        assert_eq!((&times["count"], &times["counts"][bucket]), (&json!(1), &json!(0)), "{name}: {times}");
    }
}
