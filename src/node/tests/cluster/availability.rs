//! Tests of the default of a majority: what a node says when it reaches too few replicas, and reads that all wait.

use super::*;
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::READS_WAITING_MAX;
use crate::cluster::quorum::ChosenQuorums;
use crate::cluster::ring::Member;
use crate::http::Method;

const MOMENT: Duration = Duration::from_millis(400);
/// The time within which a node must say that it is cut off.
const NOTICE_TIME: Duration = Duration::from_secs(10);
const REFUSAL: &str = "503 close too few replicas can be read: 1 of the 2 needed\n";

/// Starts members in these zones, with `chosen` W and R and with `level` as their default.
fn start(seed: u64, zones: &[&str], chosen: ChosenQuorums, level: ConsistencyLevel) -> TestCluster {
    let member = |(at, zone): (usize, &&str)| Member { name: format!("n{at}:1"), zone: (*zone).to_owned() };
    let mut cluster = TestCluster::of(seed, zones.iter().enumerate().map(member).collect(), 2);
    cluster.adjust = Box::new(move |config| {
        config.default_level = level;
        config.cluster.as_mut().unwrap().chosen_quorums = chosen;
    });
    let cluster = cluster.started();
    cluster.world.run_for(NOTICE_TIME);
    cluster
}

pub(super) fn with_defaults(seed: u64, zones: &[&str]) -> TestCluster {
    start(seed, zones, ChosenQuorums::default(), ConsistencyLevel::Default)
}

fn is_ready(cluster: &TestCluster, node: u16) -> bool {
    let response = cluster.request(node, &get("/ready"));
    assert!(response.starts_with("200 ") || response.contains(r#"["no_quorum"]"#), "{response}");
    response.starts_with("200 ")
}

#[test]
#[ignore = "long run"]
fn a_node_that_is_cut_off_is_not_ready_and_ends_its_watches() {
    for seed in seeds(2) {
        let cluster = with_defaults(seed, &[""; 3]);
        assert_eq!(cluster.request(A, &put_with("w=3", "k", "old")), "200 OK");
        let targets = ["/watch", "/watch?key=k", "/watch?failover=1s"];
        let mut watches = targets.map(|target| cluster.open(C, target, ""));
        let mut healthy = cluster.open(A, "/watch", "");
        for watch in watches.iter_mut().chain([&mut healthy]) {
            assert_eq!(watch.events(MOMENT), ["begin", "k=old", "end"]);
        }
        let mut poll = cluster.open(C, "/kv/new?wait=5m", "");
        let mut weak_poll = cluster.open(C, "/kv/new?wait=5m&consistency=one", "");

        cluster.cut(|node| node == C);
        assert_eq!(cluster.request(A, &put("k", "new")), "200 OK");
        cluster.world.run_for(NOTICE_TIME - 3 * MOMENT);
        for watch in &mut watches {
            assert_eq!(watch.events(MOMENT), ["unavailable"]);
        }
        assert_eq!([A, B, C].map(|node| is_ready(&cluster, node)), [true, true, false]);
        assert_eq!(healthy.events(MOMENT), ["k=new"]);
        assert_eq!(poll.response(), REFUSAL);
        for target in &targets[..2] {
            assert_eq!(cluster.open(C, target, "").response(), REFUSAL, "{target}");
        }
        assert_eq!(cluster.request(C, &put_with("w=1", "new", "v")), "200 OK");
        assert_eq!(weak_poll.response(), "200 close v");

        cluster.world.heal();
        cluster.world.run_for(SETTLE_TIME);
        assert!(is_ready(&cluster, C));
        assert_eq!(cluster.open(C, "/watch?key=k", "").events(MOMENT), ["begin", "k=new", "end"]);
    }
}

#[test]
#[ignore = "long run"]
fn readiness_follows_the_default_level() {
    let write_all = ChosenQuorums { write: Some(3), read: Some(1) };
    for (chosen, level, expected) in [
        (ChosenQuorums::default(), ConsistencyLevel::One, [true, true]),
        (ChosenQuorums::default(), ConsistencyLevel::All, [false, false]),
        (ChosenQuorums::default(), ConsistencyLevel::LocalQuorum, [true, false]),
        (write_all, ConsistencyLevel::Default, [true, false]),
    ] {
        let cluster = start(0, &["east"; 3], chosen, level);
        cluster.cut(|node| node == C);
        cluster.world.run_for(NOTICE_TIME);
        assert_eq!([A, C].map(|node| is_ready(&cluster, node)), expected, "{chosen:?} {level:?}");
    }
}

#[test]
#[ignore = "long run"]
fn two_dead_members_of_six_leave_the_others_ready_and_a_watch_of_all_keys_ends_or_names_one() {
    let cluster = with_defaults(0, &[""; 6]);
    let mut all = cluster.open(A, "/watch?failover=1h", "");
    let mut impatient = cluster.open(A, "/watch", "");
    cluster.world.kill(ip_of(4));
    cluster.world.run_for(NOTICE_TIME);
    assert!(!all.events(MOMENT).contains(&"unavailable".to_owned()) && all.waiting_for.is_none());
    cluster.world.kill(ip_of(5));
    cluster.world.run_for(NOTICE_TIME);
    assert!((0..4).all(|node| is_ready(&cluster, node)));
    assert!(!all.events(MOMENT).contains(&"unavailable".to_owned()));
    assert!(matches!(all.waiting_for.as_deref(), Some("n4:1" | "n5:1")), "{:?}", all.waiting_for);
    assert_eq!(impatient.events(MOMENT), ["begin", "end", "unavailable"]);

    let mut outcomes = Vec::new();
    for key in 0..40 {
        let is_readable = cluster.request(A, &get(&format!("/get?key={key}"))).starts_with("404 ");
        let is_watchable = cluster.open(A, &format!("/watch?key={key}"), "").events(MOMENT) == ["begin", "end"];
        assert_eq!(is_watchable, is_readable, "key {key}");
        outcomes.push(is_readable);
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
    cluster.boot(5);
    all.events(SETTLE_TIME);
    assert_eq!(all.waiting_for, None);
}

#[test]
fn the_start_names_the_way_out_of_two_replicas_or_two_zones() {
    let advice = |cluster: TestCluster| ["-consistency one", "local_quorum"].map(|text| cluster.logged(A, text));
    assert_eq!(advice(with_defaults(0, &[""; 2])), [true, false]);
    assert_eq!(advice(with_defaults(0, &["east", "east", "west"])), [false, true]);
    assert_eq!(advice(with_defaults(0, &["east", "tie", "west"])), [false, false]);
    assert_eq!(advice(start(0, &[""; 2], ChosenQuorums::default(), ConsistencyLevel::One)), [false, false]);
}

#[test]
#[ignore = "long run"]
fn the_default_stays_a_majority_while_n_changes() {
    let cluster = with_defaults(0, &[""; 5]);
    assert_eq!(cluster.request(A, &put("k", "v")), "200 OK");
    for (n, majority) in [(5, 3), (2, 2), (1, 1), (3, 2)] {
        cluster.apply_change(A, &format!(r#"{{"set":{{"n":{n}}}}}"#));
        let status: serde_json::Value = serde_json::from_str(&cluster.request(B, &get("/cluster"))[4..]).unwrap();
        assert_eq!([&status["n"], &status["w"], &status["r"]], [n, majority, majority]);
        assert_eq!(cluster.request(C, &get("/get?key=k")), "200 v");
    }
}

/// Every read of a majority waits for a peer, even if its key is in memory.
#[test]
#[ignore = "long run"]
fn more_pipelined_reads_than_may_wait_are_all_answered() {
    const DEPTH: usize = 32;
    let cluster = with_defaults(1, &[""; 3]);
    cluster.world.widen_sockets();
    let keys: Vec<String> = (0..DEPTH).map(|number| format!("k{number}")).collect();
    for key in &keys {
        assert_eq!(cluster.request(A, &put(key, key)), "200 OK");
    }
    let requests: String = keys.iter().map(|key| get(&format!("/get?key={key}"))).collect();
    let rt = &cluster.client;
    let connections = 3 * cluster.setup(A).cores * READS_WAITING_MAX / DEPTH;
    let mut clients: Vec<Client> = (0..connections).map(|_| Client::connect(rt, address(A), 1)).collect();
    cluster.world.run_for(MOMENT);
    cluster.world.pause(ip_of(A));
    cluster.world.run(rt, async {
        for client in &mut clients {
            client.send(requests.as_bytes()).await;
        }
        cluster.world.resume(ip_of(A));
        for client in &mut clients {
            for key in &keys {
                assert_eq!(client.read_response(Method::Get).await, format!("200 {key}"));
            }
        }
    });
}
