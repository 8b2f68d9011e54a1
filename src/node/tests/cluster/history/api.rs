//! Tests of `at=` and `/history`, on a standalone node and in a cluster.

use serde_json::Value;

use super::*;
use crate::base::history::read_time::show_ms;
use crate::base::limits::{PAST_READS_PER_CORE_MAX, TRANSACTION_ATTEMPT_MAX, TRANSACTIONS_PER_CORE_MAX};
use crate::base::version::Version;
use crate::node::Credentials;
use crate::node::api::auth::scope::Scope;
use crate::node::api::auth::tokens::{Right, Tokens};
use crate::node::tests::client::{Client, post};

/// Starts A with two cores and without a cluster.
fn standalone(credentials: Option<Latest<Credentials>>) -> TestCluster {
    let mut single = TestCluster::new(1);
    single.adjust = Box::new(move |config| {
        config.cluster = None;
        config.credentials = credentials.clone();
        config.prefix_rules = Some(Latest::new(rules(HOUR)));
    });
    single.boot(A);
    single
}

fn alone_and_in_a_cluster(test: impl Fn(&TestCluster)) {
    test(&standalone(None));
    let mut cluster = with_majorities(1);
    cluster.keep_history(HOUR);
    test(&cluster.started());
}

#[test]
fn the_very_first_write_can_be_read_by_every_route_and_form_of_time() {
    alone_and_in_a_cluster(|cluster| {
        let version = cluster.expect(A, "PUT /kv/k", "old", "200");
        let then_ms = cluster.mark_ms();
        cluster.world.run_for(Duration::from_secs(4));
        cluster.expect(A, "PUT /kv/k", "new", "200");
        let with_offset = show_ms(then_ms + 3_600_000).replace('Z', "+01:00");
        for at in ["-2s", &version, &then_ms.to_string(), &show_ms(then_ms), &with_offset] {
            let page = cluster.page(A, &format!("/get?key=k&at={at}"));
            assert_eq!(page.response, "200 old", "{at}");
            assert_eq!(cluster.expect(A, &format!("GET /kv/k?at={}", page.at.unwrap()), "", "200 old"), version);
        }
        let rows = "200 {\"k\":\"old\"}\n";
        cluster.expect(A, &format!("GET /mget?key=k&key=none&at={then_ms}"), "", rows);
        cluster.expect(A, &format!("POST /mget?at={then_ms}"), r#"{"keys":["k"]}"#, rows);
        cluster.expect(A, &format!("HEAD /kv/k?at={then_ms}&consistency=all"), "", "200 ");
        cluster.expect(A, &format!("GET /kv/none?at={then_ms}"), "", "404");
        cluster.expect(A, "GET /kv/k?at=now", "", "200 new");
    });
}

#[test]
fn every_form_of_scan_answers_as_it_did_at_the_time() {
    let forms = ["", "&keys=true", "&format=ndjson", "&format=ndjson&sizes=true", "&start=a/b/2&end=a/x"];
    let forms = forms.iter().flat_map(|form| [(*form).to_owned(), format!("{form}&reverse=true")]);
    let targets: Vec<String> = forms
        .chain(["&count=true".to_owned()])
        .flat_map(|form| ["", "&limit=2", "&delimiter=/&limit=2"].map(|more| format!("/scan?prefix=a/{form}{more}")))
        .collect();
    alone_and_in_a_cluster(|cluster| {
        for key in ["a/b/1", "a/b/2", "a/c/1", "a/gone/1", "a/x", "a/y"] {
            cluster.expect(A, &format!("PUT /kv/{key}"), key, "200");
        }
        cluster.expect(A, "DELETE /kv/a/gone/1", "", "200");
        let expected: Vec<_> = targets.iter().map(|target| cluster.pages(A, target)).collect();
        let then_ms = cluster.mark_ms();
        cluster.expect(A, "DELETE /kv/a/c/1", "", "200");
        cluster.expect(A, "PUT /kv/a/gone/1", "back", "200");
        cluster.expect(A, "POST /txn", r#"{"items":[{"key":"a/x","value":"1"},{"key":"a/new","by":1}]}"#, "200");
        // The lock on a new key leaves a backdated tombstone, which adds an empty page at the end of a range.
        cluster.world.run_for(TRANSACTION_ATTEMPT_MAX);
        cluster.expect(A, "POST /txn", r#"{"items":[{"key":"a/y","value":"1"},{"key":"a/z","by":1}]}"#, "200");
        for (target, expected) in targets.iter().zip(expected) {
            assert_eq!(cluster.pages(A, &format!("{target}&at={then_ms}")), expected, "{target}");
        }
    });
}

#[test]
fn the_time_of_a_cursor_wins_over_that_of_the_query() {
    alone_and_in_a_cluster(|cluster| {
        cluster.expect(A, "PUT /kv/k1", "old", "200");
        cluster.expect(A, "PUT /kv/k2", "old", "200");
        let first = cluster.page(A, "/scan?prefix=k&limit=1&at=now");
        let cursor = first.cursor.unwrap();
        cluster.expect(A, "PUT /kv/k2", "new", "200");
        for at in ["", "&at=now"] {
            let second = cluster.page(A, &format!("/scan?prefix=k&limit=1&cursor={cursor}{at}"));
            assert_eq!((&*second.response, &second.at), ("200 {\"k2\":\"old\"}\n", &first.at));
        }
        cluster.expect(A, &format!("GET /history?key=k1&cursor={cursor}"), "", "400");
    });
}

#[test]
fn an_expired_value_can_be_read_until_its_expiry() {
    alone_and_in_a_cluster(|cluster| {
        let expiry_ms = cluster.mark_ms() + 1_000;
        cluster.expect(A, &format!("PUT /kv/k?ends={expiry_ms}"), "v", "200");
        cluster.world.run_for(Duration::from_secs(3));
        cluster.expect(A, "POST /compact", "", "20");
        cluster.world.run_for(Duration::from_secs(1));
        cluster.expect(A, "POST /txn", r#"{"items":[{"key":"k","by":1,"max":0}]}"#, "412");
        cluster.expect(A, &format!("GET /kv/k?at={}", expiry_ms - 1), "", "200 v");
        cluster.expect(A, &format!("GET /kv/k?at={expiry_ms}"), "", "404");
    });
}

#[test]
fn history_lists_values_and_deletions_newest_first() {
    alone_and_in_a_cluster(|cluster| {
        cluster.expect(A, "GET /history?key=k", "", "200 []\n");
        let version = cluster.expect(A, "PUT /kv/k", "1", "200");
        cluster.expect(A, "PUT /kv/k?if=absent", "rejected", "412");
        cluster.expect(A, "POST /txn", r#"{"items":[{"key":"k","by":1}]}"#, "200");
        cluster.expect(A, "POST /txn", r#"{"items":[{"key":"k","by":1,"max":0}]}"#, "412");
        cluster.expect(A, "DELETE /kv/k", "", "200");
        cluster.expect(A, "PUT /kv/k?if=absent", "3", "200");
        for (limit, page_count) in [(1, 4), (3, 2), (100, 1)] {
            let pages = cluster.pages(A, &format!("/history?key=k&limit={limit}"));
            assert_eq!(pages.len(), page_count);
            let entries = pages.iter().flat_map(|page| serde_json::from_str::<Vec<Value>>(&page[4..]).unwrap());
            let entries: Vec<Value> = entries.collect();
            let values: Vec<_> = entries.iter().map(|entry| entry["value"].as_str()).collect();
            assert_eq!(values, [Some("3"), None, Some("2"), Some("1")]);
            assert_eq!(entries[1]["deleted"], true);
            assert_eq!(entries[3]["version"], version);
            assert_eq!(entries[3]["time"], show_ms(Version::parse(version.as_bytes()).unwrap().wall_ms()));
        }
        assert!(cluster.page(A, "/history?key=k&format=ndjson").response.ends_with("{\"end\":true,\"rows\":4}\n"));
    });
}

#[test]
fn a_past_that_is_not_kept_is_refused_with_the_remedy() {
    alone_and_in_a_cluster(|cluster| {
        cluster.world.run_for(Duration::from_secs(13));
        for target in ["/kv/off/k?at=now", "/mget?key=k&key=off/k&at=now", "/scan?at=now", "/history?key=off/k"] {
            assert!(cluster.expect_error(A, target, 410, "no_history").contains("set HISTORY"), "{target}");
        }
        for (target, age) in [("/kv/k?", "1m"), ("/scan?prefix=k&", "1m"), ("/kv/short/k?", "12s")] {
            let response = cluster.expect_error(A, &format!("{target}at=-{age}"), 410, "no_history");
            assert!(response.contains("the earliest time is "), "{response}");
        }
        cluster.expect(A, "GET /kv/k?at=-12s", "", "404");
        cluster.expect(A, "GET /kv/short/k?at=-5s", "", "404");
    });
}

#[test]
fn the_earliest_time_in_a_refusal_can_be_read() {
    alone_and_in_a_cluster(|cluster| {
        for target in ["/mget?key=k", "/scan?prefix=k"] {
            for age in ["1m", "2h"] {
                let refusal = cluster.page(A, &format!("{target}&at=-{age}")).response;
                let (_, earliest) = refusal.trim_end().split_once("the earliest time is ").expect(&refusal);
                cluster.expect(A, &format!("GET {target}&at={earliest}"), "", "200");
            }
        }
    });
}

#[test]
fn a_bad_time_and_a_time_on_a_write_or_a_watch_are_rejected() {
    alone_and_in_a_cluster(|cluster| {
        let far_ahead = (cluster.mark_ms() + 8_000).to_string();
        for at in [&far_ahead, "2026-03-01T09:30:00", "yesterday", "-5", ""] {
            cluster.expect_error(A, &format!("/kv/k?at={at}"), 400, "bad_time");
            cluster.expect_error(A, &format!("/scan?prefix=k&at={at}"), 400, "bad_time");
        }
        for line in ["PUT /kv/k?", "DELETE /kv/k?", "POST /incr?key=k&", "GET /watch?", "GET /kv/k?wait=1s&"] {
            cluster.expect(A, &format!("{line}at=now"), "", "400");
        }
    });
}

#[test]
fn a_token_reads_the_past_only_of_its_prefixes() {
    let mut tokens = Tokens::default();
    tokens.add("app", Right::Read, Some(Scope { prefixes: ["a/".to_owned()].into() }));
    let single = standalone(Some(Latest::new(Credentials::new(tokens))));
    for (target, allowed) in [
        ("/get?at=now&key=", "404"),
        ("/mget?at=now&key=a/1&key=", "200"),
        ("/scan?at=now&prefix=", "200"),
        ("/history?key=", "200"),
    ] {
        single.expect(A, &format!("GET {target}a/k | Authorization: Bearer app"), "", allowed);
        single.expect(A, &format!("GET {target}b/k | Authorization: Bearer app"), "", "403");
        single.expect(A, &format!("GET {target}a/k"), "", "401");
    }
}

/// Starts A with one core and without a cluster.
fn single_core() -> TestCluster {
    let mut single = TestCluster::new(1);
    single.nodes[0].cores = 1;
    single.world.end_stalls();
    single.adjust = Box::new(|config| {
        config.cluster = None;
        config.prefix_rules = Some(Latest::new(rules(HOUR)));
    });
    single.boot(A);
    single
}

/// Sends `count` requests with the token `greedy`, each on its own connection, and leaves them unanswered.
fn flood(single: &TestCluster, count: usize, request: impl Fn(usize) -> String) -> Vec<Client> {
    let mut clients = Vec::new();
    for number in 0..count {
        let mut client = Client::connect(&single.client, address(A), 1);
        let request = request(number).replacen("\r\n", "\r\nAuthorization: Bearer greedy\r\n", 1);
        single.world.run(&single.client, client.send(request.as_bytes()));
        clients.push(client);
    }
    single.world.run_for(Duration::from_millis(100));
    clients
}

#[test]
fn one_token_cannot_take_all_reads_of_the_past() {
    let single = single_core();
    let target = format!("/kv/k?at={}", single.mark_ms() + 5_000);
    let _waiting = flood(&single, PAST_READS_PER_CORE_MAX, |_| get(&target));
    single.expect(A, "GET /kv/k?at=now | Authorization: Bearer greedy", "", "503");
    single.expect(A, "GET /kv/k?at=now | Authorization: Bearer other", "", "404");
    single.world.run_for(Duration::from_secs(6));
    single.expect(A, "GET /kv/k?at=now | Authorization: Bearer greedy", "", "404");
}

#[test]
#[ignore = "long run"]
fn one_token_cannot_take_all_transactions() {
    let single = single_core();
    single.expect(A, "POST /backup/hold?name=b&step=begin", "", "200");
    let write = |key| post("/txn", &format!(r#"{{"items":[{{"key":"a{key}","by":1}},{{"key":"b{key}","by":1}}]}}"#));
    let _waiting = flood(&single, TRANSACTIONS_PER_CORE_MAX, write);
    let read = r#"{"items":[{"key":"k"}]}"#;
    single.expect(A, "POST /txn | Authorization: Bearer greedy", read, "503");
    single.expect(A, "POST /txn | Authorization: Bearer other", read, "200");
}

#[test]
fn the_wait_for_its_time_does_not_make_a_read_slow() {
    let mut cluster = with_majorities(1);
    cluster.world.end_stalls();
    cluster.adjust = Box::new(|config| {
        config.prefix_rules = Some(Latest::new(rules(HOUR)));
        config.monitor.slow_request = Some(Duration::from_millis(400));
    });
    let cluster = cluster.started();
    let is_logged = |request| {
        cluster.expect(A, request, "", "404");
        cluster.setup(A).log.take().iter().any(|line| line.starts_with("slow request"))
    };
    assert!(!is_logged("GET /kv/k?at=now"));
    cluster.world.delay_link(ip_of(C), ip_of(A), Duration::from_millis(600));
    assert!(is_logged("GET /kv/k?at=now&consistency=all"));
}
