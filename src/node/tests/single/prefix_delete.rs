//! Tests of `POST /delete?prefix=` on one node.

use super::*;
use crate::base::limits::PREFIX_DELETE_TIME_MAX;
use crate::base::test_size::seeds;

/// Returns a node that has this many keys below `p/`, and the neighbours `p` and `p0`.
fn filled(seed: u64, cores: usize, keys: usize) -> TestNode {
    let node = TestNode::new(seed, cores, cores as u16);
    node.world.widen_sockets();
    let keys = (0..keys).map(|n| format!("p/{n:05}"));
    node.assert_pipelined(&[(put_all("", keys.chain(["p".into(), "p0".into()])), "200 ")]);
    node
}

fn delete(query: &str) -> String {
    post(&format!("/delete?{query}"), "")
}

fn keys_left(node: &TestNode) -> u64 {
    let response = node.client(async |client: &mut Client| client.request(&get("/scan?prefix=p/&count")).await);
    number_after(&response, "\"count\":")
}

fn number_after(response: &str, name: &str) -> u64 {
    let digits = response.split_once(name).expect(response).1.split(|c: char| !c.is_ascii_digit()).next();
    digits.and_then(|digits| digits.parse().ok()).expect(response)
}

#[test]
fn a_prefix_is_deleted_up_to_the_limit_and_in_the_order_of_the_pipeline() {
    let cases = [
        (put("p/", "first"), "200 OK"),
        (delete("prefix=p/&limit=1000"), "200 {\"deleted\":1000,\"more\":true}\n"),
        (get("/get?key=p/00998"), "404 "),
        (get("/get?key=p/00999"), "200 v"),
        (delete("prefix=p/&start=p/02499"), "200 {\"deleted\":1,\"more\":false}\n"),
        (delete("prefix=p/&start=a&limit=1500"), "200 {\"deleted\":1500,\"more\":false}\n"),
        (put("p/02000", "later"), "200 OK"),
        (get("/scan"), r#"200 {"p":"v","p/02000":"later","p0":"v"}"#),
        (post("/delete?prefix=none", "{}"), "200 {\"deleted\":0,\"more\":false}\n"),
    ];
    for seed in seeds(3) {
        filled(seed, 1 + seed as usize, 2500).assert_pipelined(&cases);
    }
}

#[test]
fn a_range_includes_both_bounds_and_stays_within_its_prefix() {
    filled(0, 2, 10).assert_pipelined(&[
        (delete("prefix=p/&end=p"), r#"200 {"deleted":0,"more":false}"#),
        (delete("prefix=p/&start=p/00005&end=p/00004"), r#"200 {"deleted":0,"more":false}"#),
        (delete("prefix=p/&end=p/00003&limit=2"), r#"200 {"deleted":2,"more":true}"#),
        (delete("prefix=p/&end=p/00003&limit=2"), r#"200 {"deleted":2,"more":false}"#),
        (delete("prefix=p/&start=p/00005&end=p/00006"), r#"200 {"deleted":2,"more":false}"#),
        (delete("prefix=p/&start=p/00008&end=z"), r#"200 {"deleted":2,"more":false}"#),
        (get("/scan"), r#"200 {"p":"v","p/00004":"v","p/00007":"v","p0":"v"}"#),
    ]);
}

#[test]
fn health_says_when_most_rows_are_tombstones() {
    let node = filled(0, 1, 10_000);
    let request = |request: String| node.client(async |client: &mut Client| client.request(&request).await);
    assert!(!request(get("/health")).contains("tombstone"));
    assert!(request(delete("prefix=p/")).starts_with("200 "));
    let health = request(get("/health"));
    assert!(health.contains("% of the stored rows are tombstones, which wait for GC_GRACE"), "{health}");
}

#[test]
fn a_request_that_may_mean_fewer_keys_deletes_nothing() {
    let with = |field: &str| delete("prefix=p").replacen("\r\n", &format!("\r\n{field}\r\n"), 1);
    filled(0, 1, 3).assert_pipelined(&[
        (delete("prefix="), "400 prefix is empty"),
        (delete("prefix=p&key=p0"), "400 delete takes key or prefix"),
        (post("/delete?prefix=p", r#"{"key":"p0"}"#), "400 this request takes no body"),
        (post("/delete", r#"{"prefix":"p"}"#), "400 unknown field \"prefix\""),
        (delete("key=p&limit=1"), "400 limit, cursor and start go with prefix"),
        (delete("prefix=p&limit=0"), "400 limit must be"),
        (delete("prefix=p&cursor=p0"), "400 cursor must be"),
        (delete("prefix=p&if=present"), "400 if and Idempotency-Key"),
        (with("Idempotency-Key: a"), "400 if and Idempotency-Key"),
        (with("If-Match: *"), "400 If-Match"),
        (delete("prefix=p&ttl=1"), "400 unknown parameter ttl"),
        (delete("prefix=p&end="), "400 end is empty"),
        (delete("prefix=p&end"), "400 end is empty"),
        (delete("key=p&end=p0"), "400 end goes with prefix"),
        (delete("prefix=p&w=2"), "400 a key has 1 copies"),
        (get("/scan?count"), r#"200 {"count":5}"#),
    ]);
}

#[test]
fn a_slow_deletion_answers_in_time_and_names_where_to_continue() {
    let node = filled(0, 1, 4000);
    node.world.disk(SERVER).slow_down(PREFIX_DELETE_TIME_MAX / 2);
    let (response, next) =
        node.client(async |client: &mut Client| (client.request(&delete("prefix=p/")).await, client.next.take()));
    node.world.disk(SERVER).heal();
    assert!(response.ends_with("\"more\":true}\n"), "{response}");
    let left = keys_left(&node);
    assert_eq!(number_after(&response, "\"deleted\":") + left, 4000);
    let rest = delete(&format!("prefix=p/&start={}", next.expect("X-Kv-Next")));
    node.assert_pipelined(&[(rest, &format!("200 {{\"deleted\":{left},\"more\":false}}"))]);
}

#[test]
fn a_deletion_stops_when_its_client_leaves_or_the_node_stops() {
    for request in [delete("prefix=p/"), "POST /delete?prefix=p/ HTTP/1.0\r\n\r\n".to_owned()] {
        let node = filled(1, 2, 5000);
        node.world.disk(SERVER).slow_down(Duration::from_millis(300));
        node.client(async |client: &mut Client| {
            client.send(request.as_bytes()).await;
            client.rt.sleep(Duration::from_millis(200)).await;
            client.net.close(client.token);
        });
        node.world.run_for(PREFIX_DELETE_TIME_MAX);
        assert_eq!(keys_left(&node), 4000);
        let response = node.client(async |client: &mut Client| {
            client.send(request.as_bytes()).await;
            client.rt.sleep(Duration::from_millis(200)).await;
            node.world.stop(SERVER);
            client.read_response(Method::Post).await
        });
        assert_eq!(response, "200 close {\"deleted\":1000,\"more\":true}\n");
        node.world.disk(SERVER).heal();
        assert!(node.stop(SHUTDOWN_GRACE));
    }
}

#[test]
fn a_prefix_is_deleted_from_a_full_disk() {
    let node = filled(5, 1, 2000);
    let disk = node.world.disk(SERVER);
    disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>() + (20 << 20));
    let large = put("large", &"v".repeat(1_000_000));
    node.client(async |client: &mut Client| {
        let mut n = 0;
        while !client.request(&large.replacen("large", &format!("l{n:04}"), 1)).await.starts_with("507 ") {
            n += 1;
            assert!(n < 100, "the disk never refused");
        }
        assert_eq!(client.request(&delete("prefix=p/")).await, "200 {\"deleted\":2000,\"more\":false}\n");
    });
}
