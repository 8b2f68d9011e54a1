//! Tests of writes with an `Idempotency-Key`. `sim::repeater` repeats them amid faults.

use serde_json::{Value, json};

use super::counters::on_every_kind_of_node;
use super::old_members::boot_as;
use super::watch::standalone;
use super::*;
use crate::base::condition::receipt::receipt_key;
use crate::base::history::windows::Windows;
use crate::base::limits::{RECEIPT_LIFETIME, RECEIPT_MARGIN, RECEIPT_VALUES_BYTES_MAX};
use crate::base::record::is_receipt_key;
use crate::base::scan::ScanRange;
use crate::base::time::millis;
use crate::node::api::prefix_rules::PrefixRules;
use crate::node::tests::stored_rows::with_store;
use crate::rt::reload::Latest;
use crate::rt::sim::wall_ms_at;
use crate::wire::hello::PROTOCOL_VERSION_MIN;

const SECOND: Duration = Duration::from_secs(1);

impl TestCluster {
    /// Returns the fields for [`TestCluster::send_line`] of a write that is valid for `span`.
    pub(super) fn once(&self, key: &str, span: Duration) -> String {
        format!("Idempotency-Key: {key} | X-KV-Until: {}", wall_ms_at(self.world.now()) + millis(span))
    }

    /// Kills A, and returns the number of its rows under the keys of receipts.
    fn count_receipts(&self) -> usize {
        let mut count = 0;
        for shard in 0..self.setup(A).shards.get() {
            let options = crate::store::options::Options { shard, ..self.config(A).store };
            with_store(&self.world, ip_of(A), options, async |store| {
                let page = store.scan_page(&ScanRange::default(), 10_000, 1 << 24).await.unwrap();
                count += page.rows.iter().filter(|row| is_receipt_key(row.key)).count();
            });
        }
        count
    }
}

#[test]
#[ignore = "long run"]
fn every_kind_of_write_gets_its_first_answer_after_its_key_is_overwritten() {
    on_every_kind_of_node(|cluster, node| {
        let transfer = r#"{"items":[{"key":"read"},{"key":"k","by":-1},{"key":"l","by":1}]}"#;
        for (line, body, expected) in [
            ("PUT /kv/k", "5", "200 OK"),
            ("PUT /kv/k?if=present", "5", "200 OK"),
            ("DELETE /kv/k", "", "200 Deleted"),
            ("POST /incr?key=k&by=2", "", "200 12"),
            ("POST /expire?key=k&ttl=1h", "", "200 OK"),
            ("POST /txn", transfer, "200"),
        ] {
            for fields in [format!("Idempotency-Key: {line}"), cluster.once(&format!("until {line}"), 30 * SECOND)] {
                let line = format!("{line} | {fields}");
                cluster.expect(node, "PUT /kv/k", "10", "200");
                let first = cluster.send_line(node, &line, body);
                assert!(first.0.starts_with(expected), "{line}: {first:?}");
                let later = cluster.expect(node, "PUT /kv/k", "20", "200");
                cluster.expect(node, "PUT /kv/read", &later, "200");
                assert_eq!(cluster.send_line(A, &line, body), first, "{line}");
                assert_eq!(cluster.expect(A, "GET /kv/k", "", "200 20"), later, "{line}");
            }
        }
        cluster.expect(node, "GET /kv/l", "", "200 2");
    });
}

#[test]
#[ignore = "long run"]
fn a_rejection_is_remembered_unless_a_single_write_has_no_time_limit() {
    on_every_kind_of_node(|cluster, node| {
        let until = |key| cluster.once(key, 30 * SECOND);
        let transaction = r#"{"items":[{"key":"j","value":""},{"key":"k","if":"absent"}]}"#;
        for (line, body, is_remembered) in [
            (format!("PUT /kv/k?if=absent | {}", until("1")), "1", true),
            ("PUT /kv/k?if=absent | Idempotency-Key: 2".to_owned(), "1", false),
            ("POST /incr?key=k&max=5 | Idempotency-Key: 3".to_owned(), "", true),
            ("POST /txn | Idempotency-Key: 4 | Accept: application/json".to_owned(), transaction, true),
        ] {
            cluster.expect(node, "PUT /kv/k", "7", "200");
            let first = cluster.send_line(node, &line, body);
            assert!(first.0.starts_with("412 "), "{line}: {first:?}");
            cluster.expect(node, "DELETE /kv/k", "", "200");
            assert_eq!(cluster.send_line(A, &line, body) == first, is_remembered, "{line}");
            cluster.expect(node, "GET /kv/k", "", if is_remembered { "404" } else { "200" });
        }
        cluster.expect(node, "GET /kv/j", "", "404");
    });
}

#[test]
fn other_content_is_refused_only_under_the_same_lowest_written_key() {
    let single = standalone();
    let send = |line: &str, body, expected| single.expect(A, &format!("{line} | Idempotency-Key: a"), body, expected);
    let version = send("PUT /kv/k", "1", "200");
    assert_eq!(send("POST /put?consistency=all", r#"{"key":"k","value":"1"}"#, "200"), version);
    assert_eq!(
        send(&format!("PUT /kv/k | X-KV-Until: {}", wall_ms_at(single.world.now()) + 9000), "1", "200"),
        version
    );
    for (line, body) in [
        ("PUT /kv/k", "2"),
        ("PUT /kv/k?ttl=5", "1"),
        ("PUT /kv/k?if=present", "1"),
        ("DELETE /kv/k", ""),
        ("POST /incr?key=k", ""),
        ("POST /txn", r#"{"items":[{"key":"a"},{"key":"z","value":"1"},{"key":"k","value":"1"}]}"#),
    ] {
        send(line, body, "422 this Idempotency-Key was used");
    }
    send("POST /incr?key=j", "", "200 1");
    send("POST /incr?key=j&by=2", "", "422");
    send("POST /txn", r#"{"items":[{"key":"k"}]}"#, "200");
    assert_eq!(single.expect(A, "GET /kv/k", "", "200 1"), version);
}

#[test]
fn a_late_attempt_gets_the_stored_answer_or_none_and_is_never_applied() {
    on_every_kind_of_node(|cluster, node| {
        let line = |key| format!("POST /incr?key=k | {} | Accept: application/json", cluster.once(key, SECOND));
        let [applied, late] = ["a", "b"].map(line);
        cluster.expect(node, &applied, "", "200 1");
        cluster.world.run_for(2 * SECOND);
        cluster.expect(A, &applied, "", "200 1");
        let (refusal, _) = cluster.send_line(A, &late, "");
        assert!(refusal.starts_with(r#"410 {"error":"too_late""#) && refusal.contains(r#""outcome":"unknown""#));
        cluster.expect(A, "GET /kv/k", "", "200 1");
    });
}

#[test]
fn a_receipt_lasts_a_minute_beyond_its_time_limit_or_else_a_day() {
    let single = standalone();
    let limited = format!("POST /incr?key=k | {}", single.once("a", SECOND));
    let unlimited = "POST /incr?key=k | Idempotency-Key: b";
    for (skew, answers) in [
        (Duration::ZERO, ["200 1", "200 2"]),
        (RECEIPT_MARGIN, ["200 1", "200 2"]),
        (RECEIPT_MARGIN + 3 * SECOND, ["410", "200 2"]),
        (RECEIPT_LIFETIME - SECOND, ["410", "200 2"]),
        (RECEIPT_LIFETIME + 3 * SECOND, ["410", "200 3"]),
    ] {
        single.world.set_skew_ms(ip_of(A), millis(skew).cast_signed());
        single.expect(A, &limited, "", answers[0]);
        single.expect(A, unlimited, "", answers[1]);
    }
    single.expect(A, &format!("POST /incr?key=k | {}", single.once("c", 3 * RECEIPT_LIFETIME)), "", "400 with an");
}

#[test]
fn a_repeated_answer_leaves_out_the_values_beyond_its_limit() {
    let single = standalone();
    for key in ["a", "b"] {
        single.expect(A, &format!("PUT /kv/{key}"), &"v".repeat(RECEIPT_VALUES_BYTES_MAX), "200");
    }
    let body = json!({"items": [{"key": "a"}, {"key": "b"}, {"key": "k", "by": 1}]}).to_string();
    let send = || -> Value {
        let (response, _) = single.send_line(A, "POST /txn | Idempotency-Key: a", &body);
        serde_json::from_str(response.strip_prefix("200 ").unwrap()).unwrap()
    };
    let mut first = send();
    first["items"][1].as_object_mut().unwrap().remove("value").unwrap();
    first["items"][1]["bytes"] = RECEIPT_VALUES_BYTES_MAX.into();
    assert!(send() == first);
}

#[test]
#[ignore = "long run"]
fn no_request_shows_a_receipt_and_compactions_drop_them_without_ending_a_watch() {
    let mut cluster = with_majorities(0);
    let rules = Latest::new(PrefixRules::new(&[].into()).with_history(Windows::uniform(Duration::from_hours(1))));
    cluster.adjust = Box::new(move |config| config.prefix_rules = Some(rules.clone()));
    let cluster = cluster.started();
    let mut watch = cluster.open(A, "/watch?prefix=", "");
    assert_eq!(watch.events(SECOND), ["begin", "end"]);
    cluster.expect(A, "POST /incr?key=k | Idempotency-Key: lasting", "", "200 1");
    for number in 0..20 {
        let line = format!("POST /incr?key=k&max=0 | {}", cluster.once(&number.to_string(), SECOND));
        cluster.expect(A, &line, "", "412");
    }
    assert_eq!(watch.events(2 * SECOND), ["k=1"]);
    assert_eq!(cluster.open(B, "/watch?prefix=", "").events(SECOND), ["begin", "k=1", "end"]);
    for query in ["", "reverse", "end=%ff%ff", "r=1", "at=-1s", "reverse&at=-1s"] {
        cluster.expect(A, &format!("GET /scan?{query}"), "", "200 {\"k\":\"1\"}\n");
    }
    cluster.expect(A, "GET /scan?prefix=%fe", "", "200 {}\n");
    let key = receipt_key(Partitioner::UNGROUPED, b"k", b"lasting");
    let key: String = key.iter().map(|byte| format!("%{byte:02x}")).collect();
    cluster.expect(A, &format!("GET /kv/{key}"), "", "404");
    cluster.expect(A, &format!("DELETE /kv/{key}"), "", "200");

    // A resumed stream may repeat the rows of the last seconds before its token.
    cluster.world.run_for(SETTLE_TIME);
    let mut resumed_from = cluster.open(A, "/watch?prefix=", "");
    resumed_from.events(SECOND);
    let resume = format!("/watch?prefix=&after={}", resumed_from.next);
    drop((watch, resumed_from));
    cluster.world.run_for(RECEIPT_MARGIN + 15 * SECOND);
    for node in cluster.nodes() {
        cluster.expect(node, "POST /compact", "", "20");
    }
    cluster.world.run_for(3 * SECOND);
    assert_eq!(cluster.open(A, &resume, "").events(SECOND), [""; 0]);
    cluster.expect(A, "POST /incr?key=k | Idempotency-Key: lasting", "", "200 1");
    assert_eq!(cluster.count_receipts(), 1);
}

#[test]
fn the_space_of_receipts_levels_off() {
    let mut single = TestCluster::new(0);
    single.adjust = Box::new(|config| {
        config.cluster = None;
        config.store.memtable_bytes = 2 << 10;
    });
    single.boot(A);
    for number in 0..300 {
        single.expect(A, &format!("POST /incr?key=k | {}", single.once(&number.to_string(), SECOND)), "", "200");
        single.world.run_for(SECOND);
    }
    let receipts = single.count_receipts();
    assert!((60..120).contains(&receipts), "{receipts}");
}

#[test]
fn beside_the_previous_release_a_row_stands_in_for_the_receipt() {
    let cluster = with_majorities(0).started();
    boot_as(&cluster, C, PROTOCOL_VERSION_MIN);
    let put = "PUT /kv/k?if=absent | Idempotency-Key: a";
    let increment = "POST /incr?key=n | Idempotency-Key: a";
    let version = cluster.expect(A, put, "v", "200");
    assert_eq!(cluster.expect(B, put, "v", "200"), version);
    cluster.world.kill(ip_of(C));
    cluster.boot(A);
    cluster.world.run_for(SETTLE_TIME);
    for line in [increment, &format!("PUT /kv/k | {}", cluster.once("b", SECOND))] {
        cluster.expect(A, line, "", "400 an Idempotency-Key with");
    }

    boot_as(&cluster, C, PROTOCOL_VERSION);
    assert_eq!(cluster.expect(C, put, "v", "200"), version);
    cluster.expect(A, "DELETE /kv/k", "", "200");
    assert_eq!(cluster.expect(B, put, "v", "200"), version, "the repeat has left a receipt");
    cluster.expect(A, "GET /kv/k", "", "404");
}

#[test]
#[ignore = "long run"]
fn a_member_that_is_down_prevents_no_receipt_and_cannot_return_with_the_previous_release() {
    let cluster = with_majorities(0).started();
    cluster.world.run_for(2 * SECOND);
    cluster.world.kill(ip_of(C));
    for _ in 0..2 {
        for node in [A, B] {
            cluster.boot(node);
        }
        cluster.world.run_for(SETTLE_TIME);
        cluster.expect(A, "POST /incr?key=n | Idempotency-Key: a", "", "200 1");
        cluster.world.run_for(3 * SECOND);
    }
    boot_as(&cluster, C, PROTOCOL_VERSION_MIN);
    for node in [A, B] {
        cluster.wait_for_health(node, r#"{"name":"c:1","state":"mismatch"}"#);
        assert!(cluster.logged(node, "cannot handle: upgrade c:1"));
    }
    boot_as(&cluster, C, PROTOCOL_VERSION);
    cluster.expect(C, "POST /incr?key=n | Idempotency-Key: a", "", "200 1");
}
