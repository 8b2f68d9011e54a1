//! Tests of what watchers and scans see of transactions.

use super::*;

fn transact(cluster: &TestCluster, items: &str, status: &str) {
    let response = cluster.request(A, &post("/txn", &format!("{{\"items\":[{items}]}}")));
    assert!(response.starts_with(status), "{response}");
}

fn sorted_events(watch: &mut OpenRequest<'_>) -> Vec<String> {
    let mut events = watch.events(MOMENT);
    events.sort();
    events
}

#[test]
fn an_expiry_that_a_transaction_makes_final_is_reported_as_a_deletion() {
    let cluster = with_majorities(2).started();
    let mut watch = cluster.open(B, "/watch?state=no", "");
    assert!(watch.events(MOMENT).is_empty());
    transact(&cluster, r#"{"key":"a","value":"1","ttl":"1s"}"#, "200");
    let mut events = watch.events(Duration::from_millis(1_050));
    transact(&cluster, r#"{"key":"a","if":"absent"}"#, "200");
    events.extend(watch.events(Duration::from_secs(3)));
    // The expiry and its tombstone may each give an event.
    events.dedup();
    assert_eq!(events, ["a=1", "-a"]);
}

#[test]
fn a_commit_gives_one_event_for_each_written_key_and_an_abort_none() {
    let cluster = with_majorities(1).started();
    for key in ["a", "b", "c"] {
        cluster.set(&format!("{key}?w=3"), "1");
    }
    let mut watch = cluster.open(B, "/watch?state=no", "");
    let writes = r#"{"key":"a","by":1},{"key":"b","delete":true},{"key":"d","value":"new"}"#;
    assert!(watch.events(MOMENT).is_empty());
    let resume = format!("/watch?after={}", watch.next);
    for (last_item, status, events) in
        [(r#"{"key":"c","by":1,"max":1}"#, "412", &[][..]), (r#"{"key":"c"}"#, "200", &["-b", "a=2", "d=new"])]
    {
        transact(&cluster, &format!("{writes},{last_item}"), status);
        assert_eq!(sorted_events(&mut watch), events);
        assert_eq!(sorted_events(&mut cluster.open(B, &resume, "")), events);
    }
    for (query, rows) in [
        ("r=3", r#"{"a":"2","c":"1","d":"new"}"#),
        ("r=1&reverse&limit=1", r#"{"d":"new"}"#),
        ("count", r#"{"count":3}"#),
    ] {
        let scan = cluster.request(C, &get(&format!("/scan?{query}")));
        assert_eq!(scan, format!("200 {rows}\n"));
    }
    assert!(watch.events(Duration::from_secs(6)).is_empty());
}

#[test]
fn a_value_from_a_transaction_expires_although_another_has_locked_it() {
    let cluster = with_majorities(2).started();
    let mut watch = cluster.open(B, "/watch?state=no", "");
    assert!(watch.events(MOMENT).is_empty());
    let create = r#"{"key":"a","value":"1","ttl":"2s","if":"absent"},{"key":"b","value":"1"}"#;
    transact(&cluster, create, "200");
    assert_eq!(sorted_events(&mut watch), ["a=1", "b=1"]);
    transact(&cluster, r#"{"key":"a","value":"2"},{"key":"b","by":1,"max":1}"#, "412");
    assert_eq!(watch.events(Duration::from_secs(3)), ["-a"]);
    transact(&cluster, create, "200");
    assert_eq!(sorted_events(&mut watch), ["a=1", "b=1"]);
}
