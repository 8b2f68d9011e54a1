//! Tests of an overloaded standalone node.

use super::*;
use crate::base::limits::GROUP_VALUE_BYTES_MAX;
use crate::cluster::ring::Member;
use crate::node::Credentials;
use crate::node::api::auth::tokens::{Right, Tokens};
use crate::node::tests::client::{Client, by, with_client};
use crate::node::tests::cluster::fixture::{CLIENTS, address};
use crate::rt::reload::Latest;

/// The time from the start of a rush by which the node must have recovered.
const SETTLING: Duration = Duration::from_millis(3500);

/// Returns a node with a slow disk and keys that are only there. The keys `warm0` to `warm9` are in memory.
pub(super) fn slow_node(cores: usize) -> TestCluster {
    slow_node_with(cores, |_| ())
}

fn slow_node_with(cores: usize, adjust: impl Fn(&mut NodeConfig) + 'static) -> TestCluster {
    let mut node = TestCluster::of(1, vec![Member { name: "a:1".to_owned(), zone: String::new() }], cores as u16);
    node.nodes[0].cores = cores;
    node.adjust = Box::new(move |config| {
        without_sharing(config);
        config.cluster = None;
        config.store.memtable_bytes = 16 << 20;
        adjust(config);
    });
    node.world.widen_sockets();
    node.world.end_stalls();
    node.boot(A);
    let send = |request: String| assert!(node.request(A, &by("busy", &request)).starts_with("20"));
    send(put_all("", (0..COLD_KEYS).map(cold_key)));
    send(post("/compact", ""));
    node.world.run_for(5 * SECOND);
    send(put_all("", (0..10).map(|number| format!("warm{number}"))));
    node.world.disk(ip_of(A)).set_limits(Some(SLOW_DISK));
    node
}

pub(super) fn clients(node: &TestCluster) -> Rc<Rush> {
    Rush::new(&node.client, ip_of(A)..=ip_of(A))
}

/// Begins a rush, and waits until the node has had time to limit it.
pub(super) fn overload(
    node: &TestCluster,
    per_second: u32,
    span: Duration,
    request: impl Fn(u64) -> String + 'static,
) -> Rc<Rush> {
    let rush = clients(node);
    offer(&rush, per_second, SETTLING + span, TIMEOUT, request);
    node.world.run_for(SETTLING);
    rush
}

/// An order whose value is too large to share its turn with others.
fn large_popular_order(number: u64) -> String {
    let value = "v".repeat(GROUP_VALUE_BYTES_MAX + 1);
    post("/txn", &format!(r#"{{"items":[{{"key":"popular","by":1}},{{"key":"popular/{number}","value":"{value}"}}]}}"#))
}

fn popular_order(number: u64) -> String {
    order("popular", number)
}

fn assert_keeps_answering(name: &str, request: fn(u64) -> String) {
    for (cores, resets) in [(1, false), (2, true)] {
        let node = slow_node(cores);
        if resets {
            node.world.reset_on_close(CLIENTS);
        }
        let capacity = capacity(&node.world, &clients(&node), request);
        let offered = (5 * capacity / 2).max(60);
        let rush = overload(&node, offered, 4 * SECOND, request);
        let began = node.world.now();
        let health = node.request(A, &get("/health"));
        assert!(health.starts_with("200 ") && health.contains(&format!("`{name}`")), "{health}");
        node.world.run_for((began + 4 * SECOND).since(node.world.now()));
        let calm = clients(&node);
        offer(&calm, capacity / 2, 4 * SECOND, TIMEOUT, request);

        let found = count_outcomes(&node.world, &rush, began..);
        let context = format!("{cores} cores, {capacity} a second: {found:?}");
        assert!(found.answered as u32 >= 4 * capacity * 8 / 10, "{context}");
        assert!(found.given_up as u32 <= 4 * offered / 10, "{context}");
        assert!(found.refused > 0 && found.slow_refusals == 0, "{context}");
        let later = count_outcomes(&node.world, &calm, began + 6 * SECOND..);
        assert!(later.answered > 0 && later.refused + later.given_up == 0, "{later:?} after {context}");
        assert!(node.nodes[0].log.borrow().len() < 20, "{:#?}", node.nodes[0].log.borrow());
    }
}

#[test]
#[ignore = "long run"]
fn gets_are_answered_at_the_capacity_of_the_disk() {
    assert_keeps_answering("get", cold_get);
}

#[test]
#[ignore = "long run"]
fn multi_gets_are_answered_at_the_capacity_of_the_disk() {
    assert_keeps_answering("mget", cold_mget);
}

#[test]
#[ignore = "long run"]
fn scans_are_answered_at_the_capacity_of_the_disk() {
    assert_keeps_answering("scan", cold_scan);
}

#[test]
#[ignore = "long run"]
fn puts_are_answered_at_the_capacity_of_the_disk() {
    assert_keeps_answering("write", new_put);
}

#[test]
#[ignore = "long run"]
fn transactions_are_answered_at_the_capacity_of_their_key() {
    assert_keeps_answering("contended_txn", popular_order);
}

#[test]
#[ignore = "long run"]
fn the_metrics_show_a_limit_while_it_lasts_and_a_setting_turns_it_off() {
    for is_on in [true, false] {
        let node = slow_node_with(1, move |config| config.controls_overload = is_on);
        let rush = overload(&node, 400, SECOND, new_put);
        let shown = || ["overload_limit_write", "overload_timeout_write_ms"].map(|name| node.metric(A, name));
        let [limit, timeout_ms] = shown();
        if is_on {
            assert!((25..100).contains(&limit) && (490..510).contains(&timeout_ms), "{limit}, {timeout_ms} ms");
        } else {
            assert_eq!([limit, timeout_ms], [0, 0]);
        }
        assert_eq!(count_outcomes(&node.world, &rush, ..).refused > 0, is_on);
        node.world.run_for(5 * SECOND);
        assert_eq!(shown(), [0, 0]);
    }
}

#[test]
#[ignore = "long run"]
fn reads_from_memory_are_served_while_others_overload_the_disk() {
    let node = slow_node(2);
    let cold = overload(&node, 600, 2 * SECOND, cold_get);
    let warm = clients(&node);
    offer(&warm, 200, 2 * SECOND, TIMEOUT, |number| get(&format!("/kv/warm{}", number % 10)));
    let found = count_outcomes(&node.world, &warm, ..);
    assert!(found.answered == 400 && found.longest_answer < TIMEOUT / 10, "{found:?}");
    assert!(count_outcomes(&node.world, &cold, ..).refused > 0);
    assert_eq!(node.metric(A, "reads_failed"), 0, "a refusal is no failure");
}

#[test]
#[ignore = "long run"]
fn a_rush_of_counts_gets_no_other_scan_refused() {
    let node = slow_node(1);
    let counts = overload(&node, 500, 4 * SECOND, |_| get("/scan?prefix=cold000&count=true"));
    let others = clients(&node);
    let began = node.world.now();
    for target in ["/scan?prefix=warm", "/scan?prefix=warm&limit=5"] {
        offer(&others, 50, 2 * SECOND, TIMEOUT, |_| get(target));
    }
    let found = count_outcomes(&node.world, &others, ..);
    assert_eq!(found.answered, 200, "{found:?}");
    assert!(count_outcomes(&node.world, &counts, began..).refused > 0);
}

#[test]
#[ignore = "long run"]
fn a_limit_begins_although_most_reads_are_answered_from_memory() {
    let node = slow_node(2);
    // Each of these has its own connections, so both cores get some.
    let warm = [(); 8].map(|()| clients(&node));
    for rush in &warm {
        offer(rush, 750, SETTLING + 2 * SECOND, TIMEOUT, |number| get(&format!("/kv/warm{}", number % 10)));
    }
    let cold = overload(&node, 400, 2 * SECOND, cold_get);
    let began = node.world.now();
    let found = count_outcomes(&node.world, &cold, began..);
    assert!(found.answered >= 2 * 200 * 8 / 10 && found.given_up <= 80, "{found:?}");
    for rush in &warm {
        let found = count_outcomes(&node.world, rush, began..);
        assert_eq!(found.refused + found.given_up + found.failed, 0, "{found:?}");
    }
}

#[test]
#[ignore = "long run"]
fn a_core_without_a_shard_limits_its_reads_too() {
    let mut node = slow_node(1);
    node.nodes[0].cores = 2;
    node.world.disk(ip_of(A)).set_limits(None);
    node.boot(A);
    node.world.run_for(5 * SECOND);
    node.world.disk(ip_of(A)).set_limits(Some(SLOW_DISK));
    overload(&node, 600, SECOND, cold_get);
    let log = node.nodes[0].log.borrow();
    assert_eq!(log.iter().filter(|line| line.contains("overloaded: `get`")).count(), 2, "one for each core: {log:#?}");
}

#[test]
#[ignore = "long run"]
fn a_popular_key_does_not_get_the_writes_of_other_keys_refused() {
    let node = slow_node_with(1, |config| config.store.wal_records_per_group_max = 512);
    node.world.disk(ip_of(A)).set_limits(None);
    node.world.disk(ip_of(A)).slow_down(Duration::from_millis(4));
    let popular = overload(&node, 120, 2 * SECOND, large_popular_order);
    let others = clients(&node);
    offer(&others, 150, 2 * SECOND, TIMEOUT, |number| order(&format!("other{number}"), 0));
    offer(&others, 150, 2 * SECOND, TIMEOUT, |_| post("/incr?key=counter", ""));
    let found = count_outcomes(&node.world, &others, ..);
    assert_eq!(found.answered, 600, "{found:?}");
    assert!(count_outcomes(&node.world, &popular, ..).refused > 0);
}

#[test]
#[ignore = "long run"]
fn a_token_that_asks_for_little_keeps_its_reserve() {
    let mut tokens = Tokens::default();
    tokens.add("busy", Right::Maintain, None);
    tokens.add("modest", Right::Write, None);
    let credentials = Latest::new(Credentials::new(tokens));
    let node = slow_node_with(1, move |config| config.credentials = Some(credentials.clone()));
    let busy = overload(&node, 600, 2 * SECOND, |number| by("busy", &cold_get(number)));
    let modest = clients(&node);
    offer(&modest, 20, 2 * SECOND, TIMEOUT, |number| by("modest", &cold_get(number + 1500)));
    let found = count_outcomes(&node.world, &modest, ..);
    assert_eq!(found.answered, 40, "{found:?}");
    assert!(count_outcomes(&node.world, &busy, ..).refused > 0);
}

#[test]
#[ignore = "long run"]
fn many_patient_clients_are_not_refused_for_some_that_leave() {
    for (per_second, timeout) in [(10, TIMEOUT), (300, Duration::from_millis(20)), (100, Duration::from_millis(150))] {
        let node = slow_node(1);
        let (patient, impatient) = (clients(&node), clients(&node));
        patient.repeat(200, 5 * SECOND, cold_get);
        offer(&impatient, per_second, 5 * SECOND, timeout, |number| cold_get(number + 1500));
        let found = count_outcomes(&node.world, &patient, ..);
        assert!(found.answered > 0 && found.refused == 0, "{per_second} leave after {timeout:?}: {found:?}");
        assert!(count_outcomes(&node.world, &impatient, ..).given_up > 0);
    }
}

#[test]
#[ignore = "long run"]
fn a_limit_ends_when_only_patient_clients_exceed_it() {
    let node = slow_node(1);
    overload(&node, 600, Duration::ZERO, cold_get);
    let began = node.world.now();
    let patient = clients(&node);
    patient.repeat(200, 6 * SECOND, cold_get);
    assert!(count_outcomes(&node.world, &patient, ..).refused > 0);
    let found = count_outcomes(&node.world, &patient, began + 4 * SECOND..);
    assert!(found.answered > 0 && found.refused == 0, "{found:?}");
}

#[test]
fn a_pause_of_the_disk_gets_requests_refused_only_while_its_backlog_lasts() {
    let node = slow_node(1);
    let rush = clients(&node);
    offer(&rush, 50, 8 * SECOND, TIMEOUT, |number| put(&format!("k{number}"), "v"));
    node.world.run_for(SECOND);
    let resumed = node.world.now() + 3 * SECOND;
    node.world.disk(ip_of(A)).slow_down(3 * SECOND);
    node.world.run_for(SECOND / 10);
    node.world.disk(ip_of(A)).slow_down(Duration::ZERO);
    let found = count_outcomes(&node.world, &rush, ..resumed);
    assert!(found.given_up > 100 && found.refused == 0, "{found:?}");
    let found = count_outcomes(&node.world, &rush, resumed + SECOND..);
    assert!(found.answered > 100 && found.refused + found.given_up == 0, "{found:?}");
}

/// The requests are sent before the limit begins, and wait longer than all others.
#[test]
#[ignore = "long run"]
fn requests_whose_clients_have_left_are_cancelled_with_an_answer() {
    let cases = [(3000, cold_get as fn(u64) -> String), (600, cold_mget), (600, cold_scan), (200, large_popular_order)];
    for (per_second, request) in cases {
        let node = slow_node(1);
        let rush = clients(&node);
        rush.offer(per_second, TIMEOUT, move |number| {
            (vec![request(number).into_bytes()], Patience::HalfCloses(TIMEOUT))
        });
        let found = count_outcomes(&node.world, &rush, ..);
        assert!(found.slow_refusals > found.answered / 5 && found.given_up == 0, "{}: {found:?}", request(0));
        assert_eq!(found.refused, found.slow_refusals, "no limit had begun");
    }
}

#[test]
#[ignore = "long run"]
fn a_client_that_closes_its_side_at_once_has_not_left() {
    let node = slow_node(1);
    let rush = clients(&node);
    rush.offer(600, 2 * SECOND, |number| (vec![new_put(number).into_bytes()], Patience::HalfCloses(Duration::ZERO)));
    let found = count_outcomes(&node.world, &rush, ..);
    assert!(found.answered == 1200 && found.longest_answer > TIMEOUT, "{found:?}");
}

#[test]
#[ignore = "long run"]
fn the_writes_behind_a_refused_one_are_refused_and_the_connection_stays_usable() {
    let node = slow_node(1);
    let rush = overload(&node, 800, SECOND, new_put);
    let pipelines = clients(&node);
    pipelines.offer(20, SECOND, |number| {
        let requests = [put(&format!("a{number}"), "v"), get("/kv/warm0"), put(&format!("b{number}"), "v")];
        (requests.map(String::into_bytes).into(), Patience::Closes(10 * SECOND))
    });
    count_outcomes(&node.world, &rush, ..);
    node.world.run_for(3 * SECOND);
    assert!(count_outcomes(&node.world, &pipelines, ..).refused > 0);
    let mut both_refused = 0;
    for exchange in pipelines.exchanges.take() {
        let [(first, _), (read, _), (last, _)] = &exchange.replies[..] else { panic!("three replies") };
        assert!(matches!(read, Reply::Answer { status: 200, .. }), "{exchange:?}");
        assert!(is_overloaded(first) || !is_overloaded(last), "a request behind others waits: {exchange:?}");
        both_refused += usize::from(is_overloaded(last));
        for (key, reply) in [("a", first), ("b", last)] {
            let found = node.request(A, &get(&format!("/kv/{key}{}", exchange.number)));
            assert!(found.starts_with(if is_overloaded(reply) { "404" } else { "200" }), "{found}: {exchange:?}");
        }
    }
    assert!(both_refused > 0);
    offer(&pipelines, 100, SECOND / 10, 10 * SECOND, new_put);
    assert_eq!(count_outcomes(&node.world, &pipelines, ..).answered, 10);
}

#[test]
#[ignore = "long run"]
fn a_stream_of_writes_that_outlasts_the_limit_after_a_refusal_is_closed() {
    let node = slow_node(1);
    overload(&node, 600, SECOND, new_put);
    // The stream never pauses between two requests, because each part ends within one. The network splits a part at
    // random, and a long value makes it unlikely to do so just there.
    let write = put("streamed", &"v".repeat(1000));
    let (head, tail) = write.split_at(10);
    let responses = with_client(&node.world, &node.client, address(A), async |client: &mut Client| {
        let mut responses = vec![client.request(&format!("{write}{head}")).await];
        while responses.len() < 200 && !responses.iter().any(|response| response.contains(" close ")) {
            node.client.sleep(SECOND / 10).await;
            responses.push(client.request(&format!("{tail}{head}")).await);
        }
        responses
    });
    let [.., refused, last] = &responses[..] else { panic!("{responses:?}") };
    assert!(refused.starts_with("503 overloaded") && last.starts_with("503 close overloaded"), "{responses:?}");
}
