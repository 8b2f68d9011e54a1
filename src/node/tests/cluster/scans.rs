//! Tests of scans over replicas that hold many tombstones, and that disagree about them.

pub(super) mod key_groups;
mod unsettled;
mod versions;

use serde_json::{Value, json};

use super::*;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::limits::SCANS_PER_CORE_MAX;
use crate::base::test_size::seeds;
use crate::http::Method;
use crate::node::tests::client::Client;

const KEYS: usize = 900;

fn key(number: usize) -> String {
    format!("job:{number:04}")
}

/// Writes or deletes keys through A, with the given W.
fn write(cluster: &TestCluster, numbers: impl Iterator<Item = usize>, deletes: bool, w: u16) {
    let item = |number| {
        if deletes { json!({"key": key(number), "delete": true}) } else { json!({"key": key(number), "value": "v"}) }
    };
    write_items(cluster, &numbers.map(item).collect::<Vec<_>>(), w);
}

fn write_items(cluster: &TestCluster, items: &[Value], w: u16) {
    let body = json!({ "items": items });
    let answer = cluster.request(A, &post(&format!("/batch?w={w}"), &body.to_string()));
    assert!(answer.starts_with("200 "), "{answer}");
}

/// Returns true if scans through `node` return exactly the `live` keys, in both directions, with and without a limit.
fn scans_return(cluster: &TestCluster, node: u16, live: &[usize]) -> bool {
    [false, true].into_iter().all(|reverse| {
        let mut keys: Vec<String> = live.iter().copied().map(key).collect();
        if reverse {
            keys.reverse();
        }
        [("", &keys[..]), ("&limit=2", &keys[..2])].iter().all(|(limit, keys)| {
            let target = format!("/scan?r=2&keys=true&reverse={reverse}{limit}");
            cluster.request(node, &get(&target)) == format!("200 {}\n", json!(keys))
        })
    })
}

/// C has missed two thirds of the deletions, so it returns rows for which B returns nothing.
#[test]
#[ignore = "long run"]
fn a_queue_shows_no_deleted_key_in_either_direction_although_a_replica_missed_deletions() {
    for seed in seeds(2) {
        let mut cluster = TestCluster::new(seed);
        cluster.on_disk = seed == 1;
        let cluster = cluster.started();
        let live = [100, 450, 451, 800];
        let deleted = || (0..KEYS).filter(|number| !live.contains(number));
        write(&cluster, 0..KEYS, false, 3);
        write(&cluster, deleted().filter(|number| number / 300 == 1), true, 3);
        cluster.world.kill(ip_of(C));
        cluster.world.run_for(SETTLE_TIME);
        write(&cluster, deleted().filter(|number| number / 300 != 1), true, 2);
        // The hints for C are unavailable while A is down.
        cluster.world.kill(ip_of(A));
        cluster.boot(C);
        cluster.world.run_for(SETTLE_TIME);
        bugs::inject(Some(Bug::TombstonesOmitted));
        let is_right = scans_return(&cluster, C, &live);
        bugs::inject(None);
        assert!(!is_right, "SEED={seed}: C has no stale rows");
        for node in [[B, C], [C, B]][seed as usize % 2] {
            assert!(scans_return(&cluster, node, &live), "SEED={seed}");
        }
    }
}

/// Makes C miss some insertions, overwrites, deletions and expiring writes, without hints. Returns the newest value of
/// each live key.
fn diverge(cluster: &TestCluster, rng: &mut fastrand::Rng) -> Vec<(String, String)> {
    let (old, new) = ("o".repeat(3_000), "new".to_owned());
    let mut before = Vec::new();
    let mut changes = Vec::new();
    let mut live = Vec::new();
    for key in (0..KEYS).map(key) {
        let kind = rng.u8(..50);
        // Kind 0 is an insertion, and kind 1 a deletion that all replicas have.
        match kind {
            0 => {}
            1 => before.push(json!({"key": key, "delete": true})),
            _ => before.push(json!({"key": key, "value": old})),
        }
        match kind {
            0 | 2 => changes.push(json!({"key": key, "value": new})),
            3 => changes.push(json!({"key": key, "delete": true})),
            4 => changes.push(json!({"key": key, "value": new, "ttl": 1})),
            _ => {}
        }
        match kind {
            0 | 2 => live.push((key, new.clone())),
            1 | 3 | 4 => {}
            _ => live.push((key, old.clone())),
        }
    }
    for items in before.chunks(50) {
        write_items(cluster, items, 3);
    }
    cluster.stop(C);
    cluster.wait_for_health(A, "\"state\":\"down\"");
    write_items(cluster, &changes, 2);
    cluster.world.run_for(SETTLE_TIME);
    cluster.stop(A);
    cluster.lose_hints(A);
    cluster.boot(A);
    cluster.boot(C);
    cluster.wait_for_health(C, "\"status\":\"ok\"");
    live
}

/// The stale replica coordinates the scan. Its partner changes several times, also while keys are being read.
#[test]
#[ignore = "long run"]
fn a_slow_scan_of_replicas_that_disagree_returns_the_newest_rows_while_they_restart() {
    for seed in seeds(2) {
        let cluster = with_majorities(seed);
        cluster.setup(B).shards.set(3);
        cluster.wipe(B, cluster.setup(B).uuid.get());
        let cluster = cluster.started();
        let mut live = diverge(&cluster, &mut fastrand::Rng::with_seed(seed));
        let reverse = seed == 1;
        if reverse {
            live.reverse();
        }
        let mut client = cluster.world.run(&cluster.client, async {
            let mut client = Client::connect(&cluster.client, address(C), seed);
            let request = get(&format!("/scan?reverse={reverse}"));
            client.send(request.as_bytes()).await;
            client
        });
        for node in [A, B, A, B] {
            cluster.world.kill(ip_of(node));
            let part = client.receive_more(KEYS / 7 * 3_000);
            cluster.world.run(&cluster.client, part);
            cluster.boot(node);
            cluster.wait_for_health(C, "\"status\":\"ok\"");
        }
        let response = client.read_response(Method::Get);
        let response = cluster.world.run(&cluster.client, response);
        let rows: Vec<String> = live.iter().map(|(key, value)| format!("{key:?}:{value:?}")).collect();
        let wanted = format!("200 {{{}}}\n", rows.join(","));
        assert!(response == wanted, "SEED={seed}: {response:.200}");
    }
}

/// B hangs, so the scans at A cannot finish. The scans above the limit must not wait for them.
#[test]
fn scans_above_the_limit_are_refused_while_the_others_wait_for_a_replica() {
    let cluster = TestCluster::new(0).started();
    let count = SCANS_PER_CORE_MAX * cluster.setup(A).cores + 1;
    cluster.world.run(&cluster.client, async {
        let connect = |_| Client::connect(&cluster.client, address(A), 0);
        let mut clients: Vec<Client> = (0..count).map(connect).collect();
        let delivery = Duration::from_millis(100);
        cluster.client.sleep(delivery).await;
        cluster.world.pause(ip_of(A));
        for client in &mut clients {
            client.send(get("/scan?r=3").as_bytes()).await;
        }
        cluster.client.sleep(delivery).await;
        cluster.world.pause(ip_of(B));
        cluster.world.resume(ip_of(A));
        let mut refused = 0;
        for client in &mut clients {
            let response = client.read_response(Method::Get).await;
            refused += usize::from(response.starts_with("503 overloaded"));
        }
        assert!(refused > 0);
    });
}

#[test]
fn a_token_with_few_scans_is_admitted_while_another_has_reached_the_limit() {
    let cluster = TestCluster::new(0).started();
    assert_eq!(cluster.setup(A).cores, 1);
    let scan = |token: &str, replicas: u16| {
        format!("GET /scan?r={replicas} HTTP/1.1\r\nHost: a\r\nAuthorization: {token}\r\n\r\n")
    };
    cluster.world.run(&cluster.client, async {
        let connect = |_| Client::connect(&cluster.client, address(A), 0);
        let mut clients: Vec<Client> = (0..=SCANS_PER_CORE_MAX).map(connect).collect();
        let mut last = clients.pop().unwrap();
        let delivery = Duration::from_millis(100);
        cluster.client.sleep(delivery).await;
        cluster.world.pause(ip_of(A));
        for client in &mut clients {
            client.send(scan("Bearer one", 3).as_bytes()).await;
        }
        cluster.client.sleep(delivery).await;
        cluster.world.pause(ip_of(B));
        cluster.world.resume(ip_of(A));
        cluster.client.sleep(delivery).await;
        for (token, want) in [("Bearer two", "200 "), ("bearer one", "503 overloaded")] {
            let response = last.request(&scan(token, 1)).await;
            assert!(response.starts_with(want), "{token}: {response}");
        }
    });
}

/// Seed 4629327: with little memory, pages were read one at a time, although no value was long.
#[test]
fn pages_of_short_rows_are_read_side_by_side_with_little_memory() {
    const READ_TIME: Duration = Duration::from_millis(200);
    let scan_time = |request_bytes| {
        let mut cluster = TestCluster::new(0);
        cluster.on_disk = true;
        super::watch::boot_standalone(&cluster, request_bytes);
        fill(&cluster, A, "w=1", 200);
        cluster.world.run_for(SETTLE_TIME);
        cluster.world.disk(ip_of(A)).slow_down(READ_TIME);
        let began = cluster.world.now();
        assert_eq!(cluster.request(A, &get("/scan")).matches("\"vv").count(), 200);
        cluster.world.now() - began
    };
    assert!(scan_time(8 << 20) < scan_time(1 << 30) + READ_TIME);
}

#[test]
fn a_bound_may_be_longer_than_a_message_allows() {
    let cluster = with_majorities(0).started();
    for key in ["a", "b", "c"] {
        cluster.expect(A, &format!("PUT /kv/{key}?w=3"), "v", "200");
    }
    let bound = "b".repeat(20_000);
    cluster.expect(A, &format!("GET /scan?keys&start={bound}"), "", "200 [\"c\"]\n");
    cluster.expect(A, &format!("GET /scan?keys&reverse&end={bound}"), "", "200 [\"b\",\"a\"]\n");
}
