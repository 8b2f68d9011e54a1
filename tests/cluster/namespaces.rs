//! The behaviour of three nodes during network partitions.

use crate::cluster::networks::Networks;
use crate::three_nodes::wait_until;

#[test]
#[ignore = "long run"]
fn partitions() {
    let Some(mut networks) = Networks::unless_skipped(3) else {
        return;
    };
    networks.start();
    for key in ["k", "d", "both"] {
        let stored = networks.put(1, "/put?w=3", key, "old");
        assert_eq!(stored, (200, "OK".to_owned()));
    }
    one_node_is_cut_off(&networks);
    frames_are_lost_one_way(&networks);
    cas_is_safe_with_two_proposers(&networks);
}

/// Nodes 1 and 2 cannot reach each other, so both act as proposer for the same keys. The clients run in the namespace
/// of node 3 and reach all nodes.
fn cas_is_safe_with_two_proposers(networks: &Networks) {
    networks.cut(&[(1, 2), (2, 1)]);
    networks.wait_for_health(1, "degraded", &[2]);
    networks.wait_for_health(2, "degraded", &[1]);
    let mut running = networks.spawn(3, "verify -conditions -duration 5s @3 @2 @1");
    wait_until("at work", || {
        let (_, text) = networks.request(3, "/scan?prefix=kvstore-verify&keys=true", None);
        // They go on to another key each second.
        let is_over = running.try_wait().expect("a child").is_some();
        (is_over || text.contains(":60003") || text.contains(":60004")).then_some(()).ok_or(text)
    });
    networks.heal();
    let ended = running.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success() && text.contains("linearizability"), "{text}");
}

/// The minority serves requests that need one replica and refuses the rest. The majority serves all requests that need
/// at most two. After the partition, every replica has the newest version of each key, including deletions.
fn one_node_is_cut_off(networks: &Networks) {
    networks.cut(&[(1, 2), (2, 1), (1, 3), (3, 1)]);
    networks.wait_for_health(1, "degraded", &[2, 3]);
    networks.wait_for_health(2, "degraded", &[1]);
    networks.wait_for_health(3, "degraded", &[1]);

    let (status, text) = networks.put(1, "/put", "refused", "v");
    assert_eq!(status, 503, "{text}");
    assert!(text.contains("outcome: not_applied"), "{text}");
    let (status, text) = networks.request(1, "/get?key=k", None);
    assert_eq!(status, 503, "{text}");
    let (status, text) = networks.request(1, "/scan", None);
    assert_eq!(status, 503, "{text}");
    let alone = networks.request(1, "/get?key=k&r=1", None);
    assert_eq!(alone, (200, "old".to_owned()));
    assert_eq!(networks.put(1, "/put?w=1", "both", "minority").0, 200);
    assert_eq!(networks.put(1, "/put?w=1", "island", "v").0, 200);

    assert_eq!(networks.put(2, "/put", "k", "new").0, 200);
    assert_eq!(networks.put(3, "/put", "both", "majority").0, 200);
    assert_eq!(networks.request(2, "/delete?key=d", Some("")).0, 200);
    for at in [2, 3] {
        let found = networks.request(at, "/get?key=k", None);
        assert_eq!(found, (200, "new".to_owned()), "node {at}");
        assert_eq!(networks.request(at, "/get?key=d", None).0, 404, "node {at}");
    }
    let (status, text) = networks.put(2, "/put?w=3", "refused", "v");
    assert_eq!(status, 503, "{text}");

    networks.heal();
    networks.wait_for_all_replicas("k", (200, "new"));
    networks.wait_for_all_replicas("both", (200, "majority"));
    networks.wait_for_all_replicas("island", (200, "v"));
    networks.wait_for_all_replicas("d", (404, "Not Found\n"));
    networks.wait_for_all_replicas("refused", (404, "Not Found\n"));
}

/// Frames from node 1 to node 2 are lost, those from 2 to 1 arrive. The two count each other as down, since neither can
/// get an answer; node 3 sees both.
fn frames_are_lost_one_way(networks: &Networks) {
    networks.cut(&[(1, 2)]);
    networks.wait_for_health(1, "degraded", &[2]);
    networks.wait_for_health(2, "degraded", &[1]);
    networks.wait_for_health(3, "ok", &[]);

    for (from, to) in [(1, 2), (2, 1)] {
        let key = format!("from{from}");
        assert_eq!(networks.put(from, "/put", &key, "v").0, 200, "1 or 2, and 3");
        let found = networks.request(to, &format!("/get?key={key}"), None);
        assert_eq!(found, (200, "v".to_owned()), "quorums meet in node 3");
        let (status, text) = networks.put(from, "/put?w=3", "refused", "v");
        assert_eq!(status, 503, "{text}");
        assert!(text.contains("outcome: not_applied"), "{text}");
    }
    assert_eq!(networks.put(3, "/put?w=3", "from3", "v").0, 200);

    networks.heal();
    for key in ["from1", "from2", "from3"] {
        networks.wait_for_all_replicas(key, (200, "v"));
    }
    networks.wait_for_all_replicas("refused", (404, "Not Found\n"));
}
