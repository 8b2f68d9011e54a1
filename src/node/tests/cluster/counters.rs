//! Tests of increments, of changes of expiry and of `if=present,VERSION`, on a standalone node and in a cluster.

use super::watch::standalone;
use super::*;
use crate::http::Method;
use crate::node::tests::client::with_client;

/// Runs a test on a standalone node, and through each node of a cluster. Two of those forward to the proposer.
pub(super) fn on_every_kind_of_node(test: impl Fn(&TestCluster, u16)) {
    test(&standalone(), A);
    for node in [A, B, C] {
        test(&with_majorities(u64::from(node)).started(), node);
    }
}

impl TestCluster {
    /// Sends `METHOD TARGET`, followed by optional ` | `-separated header lines. Returns the response and its version.
    pub(super) fn send_line(&self, node: u16, line: &str, body: &str) -> (String, String) {
        let (head, fields) = line.split_once(" | ").unwrap_or((line, "Host: node"));
        let host = if line.contains(" | ") { "Host: node\r\n" } else { "" };
        let fields = fields.replace(" | ", "\r\n");
        let length = body.len();
        let request = format!("{head} HTTP/1.1\r\n{host}{fields}\r\nContent-Length: {length}\r\n\r\n{body}");
        with_client(&self.world, &self.client, address(node), async |client| {
            let response = client.request(&request).await;
            (response, client.version.clone().unwrap_or_default())
        })
    }

    /// Sends a request, asserts that its response begins with `expected`, and returns its version.
    #[track_caller]
    pub(super) fn expect(&self, node: u16, line: &str, body: &str, expected: &str) -> String {
        let (response, version) = self.send_line(node, line, body);
        let is_exact = !expected.starts_with("200 ") || response == expected;
        assert!(response.starts_with(expected) && is_exact, "{line}: {response:.300}");
        version
    }

    /// Returns the expiry time of the key `k`.
    pub(super) fn expiry_ms(&self, node: u16) -> Option<u64> {
        let response = self.request(node, &get("/mget?key=k&format=ndjson"));
        let line = response.strip_prefix("200 ").unwrap().lines().next().unwrap();
        let row: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!(row["key"], "k");
        row["ends"].as_u64()
    }

    fn wait_ms(&self, ms: u64) {
        self.world.run_for(Duration::from_millis(ms));
    }
}

#[test]
fn a_client_counts_up_and_down_within_bounds() {
    on_every_kind_of_node(|cluster, node| {
        for (line, body, expected) in [
            ("POST /incr?key=k&by=-1&min=0", "", "412 the result"),
            ("GET /kv/k", "", "404"),
            ("POST /incr?key=k", "", "200 1"),
            ("POST /incr?key=k&by=-11", "", "200 -10"),
            ("POST /incr?key=k&by=0", "", "200 -10"),
            ("POST /incr?key=k&by=15&max=4", "", "412 the result"),
            ("POST /incr?key=k&by=15&min=5&max=5", "", "200 5"),
            ("GET /kv/k", "", "200 5"),
            ("PUT /kv/k", "9223372036854775806", "200 OK"),
            ("POST /incr?key=k", "", "200 9223372036854775807"),
            ("POST /incr?key=k", "", "409 the result"),
            ("DELETE /kv/k", "", "200 Deleted"),
            ("POST /incr?key=k&by=-9223372036854775808", "", "200 -9223372036854775808"),
            ("POST /incr?key=k&by=-1", "", "409 the result"),
        ] {
            cluster.expect(node, line, body, expected);
        }
        for value in ["+5", " 5", "007", "5\n", "", "x"] {
            let version = cluster.expect(node, "PUT /kv/k", value, "200 OK");
            assert_eq!(cluster.expect(node, "POST /incr?key=k", "", "409 the value"), version);
            cluster.expect(node, "GET /kv/k", "", &format!("200 {value}"));
        }
        assert_eq!(cluster.metric(node, "writes_failed"), 0);
    });
}

#[test]
fn a_rate_limit_keeps_its_window_and_starts_again_after_it() {
    on_every_kind_of_node(|cluster, node| {
        let hit = "POST /incr?key=k&ttl=2s&max=3";
        cluster.expect(node, hit, "", "200 1");
        let expiry_ms = cluster.expiry_ms(node);
        cluster.expect(node, hit, "", "200 2");
        cluster.expect(node, "POST /incr?key=k&ends=1000000000000", "", "200 3");
        cluster.expect(node, hit, "", "412");
        assert!(expiry_ms.is_some() && cluster.expiry_ms(node) == expiry_ms);
        cluster.wait_ms(2_000);
        cluster.expect(node, "POST /incr?key=k", "", "200 1");
        cluster.expect(node, hit, "", "200 2");
        assert_eq!(cluster.expiry_ms(node), None);
    });
}

#[test]
fn a_refund_creates_no_counter_and_answers_say_when_the_window_ends() {
    on_every_kind_of_node(|cluster, node| {
        let expect = |query: &str, status: &str, ttl: Option<&str>| {
            let request = format!("POST /incr?key=k{query} HTTP/1.1\r\nHost: node\r\n\r\n");
            let response = with_client(&cluster.world, &cluster.client, address(node), async |client| {
                client.send(request.as_bytes()).await;
                String::from_utf8(client.receive_for(Duration::from_millis(150)).await).unwrap()
            });
            let field = response.lines().find_map(|line| line.strip_prefix("X-KV-TTL: "));
            assert_eq!((&response[9..12], field), (status, ttl), "{query}");
        };
        let hit = "&ttl=2s&max=1";
        let refund = "&by=-1&if=present";
        expect(hit, "200", Some("2"));
        expect(hit, "412", Some("2"));
        cluster.wait_ms(1_000);
        expect(refund, "200", Some("1"));
        cluster.expect(node, "GET /kv/k", "", "200 0");
        cluster.wait_ms(1_000);
        expect(refund, "412", None);
        cluster.expect(node, "GET /kv/k", "", "404");
        expect("", "200", None);
    });
}

#[test]
fn a_session_is_extended_and_rewritten_without_losing_its_value_or_expiry() {
    on_every_kind_of_node(|cluster, node| {
        cluster.expect(node, "POST /expire?key=k&ttl=9", "", "404");
        let first = cluster.expect(node, "PUT /kv/k?ttl=keep", "a", "200 OK");
        assert_eq!(cluster.expiry_ms(node), None);
        let second = cluster.expect(node, "POST /expire?key=k&ttl=30m", "", "200 OK");
        assert!(second > first && cluster.expect(node, "GET /kv/k", "", "200 a") == second);
        let expiry_ms = cluster.expiry_ms(node);
        cluster.expect(node, "PUT /kv/k?ttl=keep", "b", "200 OK");
        cluster.expect(node, "POST /put", r#"{"key":"k","value":"c","ttl":"keep"}"#, "200 OK");
        cluster.expect(node, &format!("POST /expire?key=k&ttl=1&if={second}"), "", "412");
        assert!(expiry_ms.is_some() && cluster.expiry_ms(node) == expiry_ms);
        cluster.expect(node, "POST /expire?key=k&ttl=none", "", "200 OK");
        assert_eq!(cluster.expiry_ms(node), None);
        cluster.expect(node, "GET /kv/k", "", "200 c");
        cluster.expect(node, "POST /expire?key=k&ttl=100ms", "", "200 OK");
        cluster.wait_ms(100);
        cluster.expect(node, "POST /expire?key=k&ttl=none", "", "404");
        cluster.expect(node, "PUT /kv/k?ttl=keep", "d", "200 OK");
        assert_eq!(cluster.expiry_ms(node), None);
        cluster.expect(node, "POST /expire?key=k&ends=1000000000000", "", "200 OK");
        cluster.expect(node, "GET /kv/k", "", "404");
    });
}

#[test]
fn a_holder_learns_that_its_lock_has_lapsed() {
    on_every_kind_of_node(|cluster, node| {
        let held = cluster.expect(node, "PUT /kv/k?if=absent&ttl=2", "me", "200 OK");
        let renew = format!("POST /expire?key=k&ttl=2&if=present,{held} | Idempotency-Key: 1");
        let held = cluster.expect(node, &renew, "", "200 OK");
        assert_eq!(cluster.expect(node, &renew, "", "200 OK"), held, "a retry");
        cluster.wait_ms(2_000);
        let body = format!(r#"{{"key":"k","value":"me","if":"present,{held}"}}"#);
        cluster.expect(node, "POST /put", &body, "412");
        cluster.expect(node, &format!("POST /expire?key=k&ttl=2&if=present,{held} | Idempotency-Key: 2"), "", "404");
        cluster.expect(node, &format!("PUT /kv/k?if=present,{held}"), "me", "412");
        cluster.expect(node, &format!("DELETE /kv/k?if=present,{held}"), "", "412");
        let held = cluster.expect(node, &format!("PUT /kv/k?if={held}"), "me", "200 OK");
        let gone = cluster.expect(node, &format!("DELETE /kv/k?if=present,{held}"), "", "200 Deleted");
        cluster.expect(node, &format!("PUT /kv/k?if=present,{gone}"), "me", "412");
    });
}

/// Sends one increment on each of 60 connections at once, and returns the results and versions in ascending order.
fn increment_concurrently(cluster: &TestCluster, nodes: u16) -> Vec<(u64, String)> {
    let mut results = cluster.world.run(&cluster.client, async {
        let connect = |n| Client::connect(&cluster.client, address(n % nodes), 0);
        let mut clients: Vec<Client> = (0..60).map(connect).collect();
        cluster.client.sleep(Duration::from_secs(1)).await;
        for client in &mut clients {
            client.send(post("/incr?key=k", "").as_bytes()).await;
        }
        let mut results = Vec::new();
        for client in &mut clients {
            let response = client.read_response(Method::Post).await;
            let count = response.strip_prefix("200 ").expect(&response).parse().unwrap();
            results.push((count, client.version.clone().unwrap()));
        }
        results
    });
    results.sort();
    results
}

#[test]
fn concurrent_increments_share_rounds_and_only_the_last_version_matches() {
    for (cluster, nodes) in [(standalone(), 1), (with_majorities(1).started(), NODES)] {
        (0..nodes).for_each(|node| cluster.world.disk(ip_of(node)).slow_down(Duration::from_millis(20)));
        let syncs_before = cluster.metric(A, "wal_syncs");
        let results = increment_concurrently(&cluster, nodes);
        assert!(results.iter().map(|(count, _)| *count).eq(1..=60));
        assert!(results.is_sorted_by(|a, b| a.1 < b.1), "{results:?}");
        let syncs = cluster.metric(A, "wal_syncs") - syncs_before;
        assert!(syncs <= 15, "{syncs} syncs");
        cluster.expect(A, &format!("PUT /kv/k?if={}", results[58].1), "0", "412");
        cluster.expect(A, &format!("PUT /kv/k?if={}", results[59].1), "0", "200 OK");
    }
}

#[test]
#[ignore = "long run"]
fn a_large_value_on_disk_keeps_its_bytes_when_its_expiry_changes() {
    let mut cluster = with_majorities(0);
    cluster.on_disk = true;
    let cluster = cluster.started();
    let value = "0123456789".repeat(4_000);
    cluster.expect(A, "PUT /kv/k?ttl=60", &value, "200 OK");
    cluster.world.run_for(SETTLE_TIME);
    assert!(cluster.metric(A, "blob_files") > 0);
    cluster.expect(B, "POST /incr?key=k", "", "409");
    cluster.expect(C, "POST /expire?key=k&ttl=1h", "", "200 OK");
    cluster.wait_ms(60_000);
    cluster.expect(B, "GET /kv/k", "", &format!("200 {value}"));
}

#[test]
fn a_counter_survives_a_version_from_a_clock_that_was_an_hour_ahead() {
    let cluster = with_majorities(2).started();
    cluster.kill_until_clock_forgotten(C);
    cluster.world.set_skew_ms(ip_of(B), 3_600_000);
    let ahead = cluster.expect(B, "PUT /kv/k", "0", "200 OK");
    cluster.world.set_skew_ms(ip_of(B), 0);
    let results = increment_concurrently(&cluster, 2);
    assert!(results.iter().map(|(count, _)| *count).eq(1..=60));
    assert!(ahead < results[0].1 && results.is_sorted_by(|a, b| a.1 < b.1));
}

#[test]
fn a_full_disk_refuses_increments_and_counts_none_of_them() {
    let cluster = standalone();
    cluster.expect(A, "POST /incr?key=k", "", "200 1");
    let disk = cluster.world.disk(ip_of(A));
    disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum());
    cluster.world.run_for(SETTLE_TIME);
    cluster.expect(A, "POST /incr?key=k", "", "507");
    cluster.expect(A, "POST /expire?key=k&ttl=9", "", "507");
    disk.set_capacity(1 << 40);
    cluster.world.run_for(SETTLE_TIME);
    cluster.expect(A, "POST /incr?key=k", "", "200 2");
}

#[test]
fn malformed_increments_say_what_is_allowed_and_write_nothing() {
    let cluster = standalone();
    for (line, body, expected) in [
        ("POST /incr", "", "400 missing query parameter: key"),
        ("POST /incr?key=%ff", "", "400 a key must be UTF-8"),
        ("POST /incr?key=k&by=", "", "400 by, min and max"),
        ("POST /incr?key=k&by=1.5", "", "400 by, min and max"),
        ("POST /incr?key=k&max=9223372036854775808", "", "400 by, min and max"),
        ("POST /incr?key=k&min=2&max=1", "", "400 min is above max"),
        ("POST /incr?key=k&ttl=99ms", "", "400 ttl is"),
        ("POST /incr?key=k&ttl=never", "", "400 ttl is"),
        ("POST /incr?key=k&ttl=keep", "", "400 ttl=keep is for puts"),
        ("POST /incr?key=k&if=absent", "", "400 an increment takes only if=present"),
        ("POST /incr?key=k&w=2", "", "400"),
        ("POST /incr?key=k", "5", "400 this request takes no body"),
        ("POST /incr?key=k | X-KV-Until: 1", "", "400 X-KV-Until needs an Idempotency-Key"),
        ("POST /incr?key=k | If-Match: *", "", "400 If-Match"),
        ("GET /incr?key=k", "", "405"),
    ] {
        cluster.expect(A, line, body, expected);
    }
    cluster.expect(A, "GET /scan", "", "200 {}\n");
}

#[test]
fn malformed_expiries_and_conditions_say_what_is_allowed_and_write_nothing() {
    let cluster = standalone();
    let item = r#"{"items":[{"key":"k","value":"v"}]}"#;
    let keeping = r#"{"key":"k","value":"v","ttl":"keep"}"#;
    let version = "0000000000000001.00000001";
    for (line, body, expected) in [
        ("POST /expire?key=k", "", "400 /expire needs"),
        ("POST /expire?key=k&ttl=keep", "", "400 /expire needs"),
        ("POST /expire?key=k&ends=0", "", "400 /expire needs"),
        ("POST /expire?key=k&ttl=none&ends=5", "", "400 /expire needs"),
        ("POST /expire?key=k&ttl=0", "", "400 ttl is"),
        ("POST /expire?key=k&ttl=9", "9", "400 this request takes no body"),
        ("PUT /kv/k?ttl=never", "v", "400 ttl is"),
        ("PUT /kv/k?ttl=keep&ends=5", "v", "400 ttl=keep excludes"),
        ("POST /put?ttl=9", keeping, "400 ttl=keep excludes"),
        ("PUT /kv/k?if=present,", "v", "400 if is"),
        ("PUT /kv/k?if=present,absent", "v", "400 if is"),
        (
            &format!("POST /put?if=present,{version}"),
            &format!(r#"{{"key":"k","value":"v","if":"{version}"}}"#),
            "400 the query and the body",
        ),
        ("POST /batch?ttl=keep", item, "400 ttl=keep is a conditional write"),
        ("POST /batch", &item.replace("]}", r#"],"ttl":"keep"}"#), "400 ttl=keep is a conditional write"),
        ("POST /batch", &format!(r#"{{"items":[{keeping}]}}"#), "400 items[0].ttl: ttl=keep"),
    ] {
        cluster.expect(A, line, body, expected);
    }
    cluster.expect(A, "GET /scan", "", "200 {}\n");
}
