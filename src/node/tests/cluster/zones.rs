//! Tests of `local_quorum` and of the replicas per zone, with up to six simulated nodes.

mod purging;

use std::path::Path;
use std::time::Duration;

use super::fixture::{SETTLE_TIME, TestCluster, ip_of, put_with};
use crate::base::checksummed;
use crate::base::consistency::ConsistencyLevel;
use crate::cluster::ring::Member;
use crate::cluster::ring::zone_replicas::ZoneReplicas;
use crate::node::tests::client::{get, post, put};

const LOCAL: &str = "consistency=local_quorum";
const TWO_SITES: &[&str] = &["east", "east", "east", "west", "west", "west"];

impl TestCluster {
    /// Starts a cluster whose node i has the zone `zones[i]`. Unless `replicas` is given, N is 3.
    fn in_zones(
        zones: &'static [&'static str],
        replicas: Option<&str>,
        default_level: ConsistencyLevel,
    ) -> TestCluster {
        TestCluster::in_zones_with_grace(zones, replicas, default_level, None)
    }

    /// A short `gc_grace` comes with frequent anti-entropy and compactions.
    fn in_zones_with_grace(
        zones: &'static [&'static str],
        replicas: Option<&str>,
        default_level: ConsistencyLevel,
        gc_grace: Option<Duration>,
    ) -> TestCluster {
        let members =
            zones.iter().enumerate().map(|(at, zone)| Member { name: format!("n{at}:1"), zone: (*zone).to_owned() });
        let replicas = replicas.map(|text| ZoneReplicas::parse(text).unwrap());
        let mut sites = TestCluster::of(1, members.collect(), 2);
        sites.gc_grace = gc_grace;
        sites.adjust = Box::new(move |config| {
            config.default_level = default_level;
            let cluster = config.cluster.as_mut().unwrap();
            let topology = cluster.topology.clone();
            cluster.topology = topology.with_zone_replicas(replicas.clone()).unwrap();
            (cluster.anti_entropy, cluster.reconfig) = Default::default();
            if let Some(grace) = gc_grace {
                config.store.memtable_bytes = 2 << 10;
                cluster.anti_entropy.every = Some(grace / 5);
                cluster.anti_entropy.age_min = grace / 10;
            }
        });
        for node in sites.nodes() {
            sites.nodes[usize::from(node)].cores = 1 + usize::from(node == 1);
            sites.boot(node);
        }
        sites.world.run_for(Duration::from_secs(5));
        sites
    }

    /// Starts two zones with three replicas each, in which `local_quorum` is the default.
    pub(super) fn two_of_three() -> TestCluster {
        TestCluster::in_zones(TWO_SITES, Some("east:3,west:3"), ConsistencyLevel::LocalQuorum)
    }

    /// Drops all packets between the nodes that `is_inside` selects and the others.
    pub(super) fn cut(&self, is_inside: impl Fn(u16) -> bool) {
        for from in self.nodes() {
            for to in self.nodes().filter(|to| is_inside(*to) != is_inside(from)) {
                self.world.partition(ip_of(from), ip_of(to));
            }
        }
    }

    #[track_caller]
    fn assert_answers(&self, node: u16, request: &str, status: u16, part: &str) {
        let response = self.request(node, request);
        let is_expected = response.starts_with(&format!("{status} ")) && response.contains(part);
        assert!(is_expected, "node {node}: {request:?}: {response}");
    }

    /// Requests a membership change, and waits until it has completed.
    fn change(&self, json: &str) {
        while self.request(0, &post("/cluster", json)).contains("clean") {
            self.world.run_for(Duration::from_secs(2));
        }
        self.world.run_for(SETTLE_TIME);
        self.assert_answers(0, &get("/cluster"), 200, r#""change":null"#);
    }
}

#[test]
#[ignore = "long run"]
fn a_zone_serves_every_route_while_the_other_is_cut_off_and_all_replicas_converge() {
    let sites = TestCluster::two_of_three();
    sites.assert_answers(0, &put_with("w=6", "gone", "v"), 200, "OK");
    sites.cut(|node| node < 3);
    let cut_at = sites.world.now();
    sites.assert_answers(0, &put("k", "east"), 200, "OK");
    sites.assert_answers(1, &get("/get?key=k"), 200, "east");
    sites.assert_answers(1, &post("/batch", r#"{"items":[{"key":"b","value":"1","ttl":900}]}"#), 200, "Batch");
    sites.assert_answers(2, &post(&format!("/delete?key=gone&{LOCAL}"), ""), 200, "Deleted");
    sites.assert_answers(2, &get("/mget?key=b&key=k"), 200, r#"{"b":"1","k":"east"}"#);
    sites.assert_answers(0, &get("/scan"), 200, r#"{"b":"1","k":"east"}"#);
    sites.assert_answers(0, &get(&format!("/kv/k?wait=5s&{LOCAL}")), 200, "east");
    sites.assert_answers(0, &put("tmp:1", "v"), 200, "OK");
    sites.assert_answers(1, &post("/mget", r#"{"keys":["tmp:1"]}"#), 200, r#"{"tmp:1":"v"}"#);
    sites.assert_answers(2, &post("/delete?prefix=tmp:", ""), 200, r#""deleted":1"#);
    sites.assert_answers(3, &get("/get?key=k"), 404, "");
    sites.assert_answers(3, &put("k", "west"), 200, "OK");
    let took = sites.world.now().since(cut_at);
    assert!(took < Duration::from_secs(1), "a request waited for the other zone: {took:?}");

    sites.world.kill(ip_of(1));
    sites.boot(1);
    sites.world.run_for(Duration::from_secs(3));
    sites.world.kill(ip_of(2));
    sites.assert_answers(1, &get("/ready"), 200, "");
    sites.assert_answers(1, &put("after", "restart"), 200, "OK");
    sites.assert_answers(1, &get("/scan"), 200, r#"{"after":"restart","b":"1","k":"east"}"#);
    sites.assert_answers(1, &get("/cluster"), 200, r#""available":true"#);
    sites.assert_answers(1, &put_with("consistency=quorum", "k", "v"), 503, "not_applied");

    sites.boot(2);
    sites.world.heal();
    sites.world.run_for(SETTLE_TIME);
    for node in sites.nodes() {
        sites.assert_answers(node, &get("/scan?r=1"), 200, r#"{"after":"restart","b":"1","k":"west"}"#);
    }
}

#[test]
#[ignore = "long run"]
fn replicas_of_other_zones_do_not_stand_in_for_a_zone_without_its_majority() {
    let sites = TestCluster::two_of_three();
    sites.assert_answers(0, &put_with("w=6", "k", "v"), 200, "OK");
    (1..3).for_each(|node| sites.world.kill(ip_of(node)));
    sites.world.run_for(Duration::from_secs(4));
    sites.assert_answers(0, &put("k", "new"), 503, "1 of the 2 replicas needed");
    sites.assert_answers(0, &get("/get?key=k"), 503, "1 of the 2 needed");
    sites.assert_answers(0, &get("/scan"), 503, "1 of the 2 needed");
    sites.assert_answers(0, &get("/cluster"), 200, r#""available":false"#);
    // The setting does not apply to conditional writes, for which four of six replicas are enough.
    sites.assert_answers(0, &put_with("if=present", "k", "new"), 200, "OK");
    sites.assert_answers(0, &post("/incr?key=n", ""), 200, "1");
}

#[test]
#[ignore = "long run"]
fn a_later_write_of_a_zone_wins_although_its_node_is_behind_and_missed_the_earlier() {
    let sites = TestCluster::two_of_three();
    sites.world.set_skew_ms(ip_of(0), 400);
    sites.world.partition(ip_of(0), ip_of(2));
    sites.assert_answers(0, &put("k", "first"), 200, "OK");
    sites.assert_answers(2, &put("k", "second"), 200, "OK");
    sites.assert_answers(1, &get("/get?key=k"), 200, "second");
}

#[test]
#[ignore = "long run"]
fn a_version_from_a_zone_that_is_cut_off_is_not_reported_as_absent() {
    let sites = TestCluster::two_of_three();
    sites.cut(|node| node < 3);
    sites.world.run_for(Duration::from_secs(4));
    sites.assert_answers(3, &put("k", "v"), 200, "OK");
    let row = sites.request(3, &get("/scan?format=ndjson"));
    let version = row.split("\"version\":\"").nth(1).unwrap().split('"').next().unwrap();
    let after = get("/get?key=k").replacen("\r\n", &format!("\r\nX-KV-After: {version}\r\n"), 1);
    sites.assert_answers(0, &after, 504, "X-KV-After");
    sites.world.heal();
    sites.world.run_for(Duration::from_secs(5));
    sites.assert_answers(0, &after, 200, "v");
}

#[test]
#[ignore = "long run"]
fn a_wrong_clock_is_found_within_a_zone_that_is_cut_off() {
    let sites = TestCluster::two_of_three();
    sites.cut(|node| node < 3);
    sites.world.kill(ip_of(0));
    sites.world.set_skew_ms(ip_of(0), 3_600_000);
    sites.boot(0);
    sites.assert_answers(0, &put("k", "v"), 503, "clock");
    sites.assert_answers(0, &get("/ready"), 503, "clock_skew");
    sites.assert_answers(1, &put("k", "v"), 200, "OK");
    sites.world.set_skew_ms(ip_of(0), 0);
    sites.world.run_for(Duration::from_secs(1));
    sites.assert_answers(0, &put("k", "v"), 200, "OK");
}

#[test]
#[ignore = "long run"]
fn a_zone_with_wrong_clocks_does_not_resume_writes_when_it_is_cut_off() {
    let sites = TestCluster::in_zones(&TWO_SITES[..5], None, ConsistencyLevel::LocalQuorum);
    (3..5).for_each(|node| sites.world.set_skew_ms(ip_of(node), 60_000));
    sites.world.run_for(Duration::from_secs(7));
    sites.cut(|node| node < 3);
    sites.world.run_for(Duration::from_secs(65));
    sites.assert_answers(3, &put("k", "v"), 503, "clock");
}

#[test]
fn local_quorum_is_refused_where_it_has_no_meaning() {
    let sites = TestCluster::in_zones(&["east", "east", "west"], Some("east:2"), ConsistencyLevel::Default);
    sites.assert_answers(0, &put_with(&format!("{LOCAL}&if=absent"), "k", "v"), 400, "a conditional write");
    sites.assert_answers(0, &get(&format!("/watch?{LOCAL}")), 400, "unknown parameter consistency");
    sites.assert_answers(0, &post(&format!("/incr?key=n&{LOCAL}"), ""), 400, "a conditional write");
    let requests = [
        put_with(LOCAL, "k", "v"),
        post("/put", r#"{"key":"k","value":"v","consistency":"local_quorum"}"#),
        post(&format!("/batch?{LOCAL}"), r#"{"items":[{"key":"k","value":"v"}]}"#),
        post(&format!("/delete?key=k&{LOCAL}"), ""),
        get(&format!("/get?key=k&{LOCAL}")),
        get(&format!("/mget?key=k&{LOCAL}")),
        get(&format!("/scan?{LOCAL}")),
        post(&format!("/delete?prefix=k&{LOCAL}"), ""),
        get(&format!("/kv/k?wait=5s&{LOCAL}")),
    ];
    let without_zone = TestCluster::in_zones(&["", "east"], None, ConsistencyLevel::Default);
    for request in &requests {
        sites.assert_answers(2, request, 400, "has none there");
    }
    sites.assert_answers(2, &get("/get?key=k&consistency=all"), 404, "");
    for metric in [r#""writes_failed":0"#, r#""reads_failed":0"#] {
        sites.assert_answers(2, &get("/metrics"), 200, metric);
    }
    for request in &requests {
        without_zone.assert_answers(0, request, 400, "needs a node with a zone");
    }
}

#[test]
fn a_global_default_level_takes_the_place_of_w_and_r() {
    let sites = TestCluster::in_zones(&["", "", ""], None, ConsistencyLevel::All);
    sites.world.kill(ip_of(2));
    sites.world.run_for(Duration::from_secs(4));
    sites.assert_answers(0, &put("k", "v"), 503, "2 of the 3 replicas needed");
    sites.assert_answers(0, &put_with("w=2", "k", "v"), 200, "OK");
    sites.assert_answers(0, &get("/get?key=k"), 503, "2 of the 3 needed");
}

#[test]
fn a_backup_records_quorums_that_guarantee_as_much_as_the_default_level() {
    for (level, quorum, is_chosen) in [
        (ConsistencyLevel::Default, 1, true),
        (ConsistencyLevel::LocalQuorum, 2, false),
        (ConsistencyLevel::All, 3, true),
    ] {
        let sites = TestCluster::in_zones(&["east", "east", "west"], None, level);
        let disk = sites.world.disk(ip_of(0));
        let identity = checksummed::encode(&serde_json::json!({"format": 1}));
        disk.write(Path::new("/data/NODE"), &identity);
        let response = sites.request(0, &post("/backup?name=b", ""));
        let label = disk.read_durable(Path::new("/data/backups/b/BACKUP"));
        let label = String::from_utf8(label.expect(&response)).unwrap();
        let expected = format!(r#"{{"n":3,"w":{quorum},"r":{quorum},"chosen":[{is_chosen},{is_chosen}]}}"#);
        assert!(label.contains(&expected), "{level:?}: {label}");
    }
}

#[test]
#[ignore = "long run"]
fn replicas_per_zone_are_set_kept_and_given_up_while_the_cluster_serves() {
    let sites = TestCluster::in_zones(TWO_SITES, None, ConsistencyLevel::LocalQuorum);
    (0..40).for_each(|key| sites.assert_answers(key % 6, &put(&format!("k{key}"), "v"), 200, "OK"));
    let has_all_keys = |node, level: &str| {
        let scan = sites.request(node, &get(&format!("/scan?{level}")));
        assert_eq!(scan.matches("\"v\"").count(), 40, "node {node}: {scan}");
    };
    let refuses = |json: &str, status, why: &str| sites.assert_answers(0, &post("/cluster", json), status, why);
    refuses(r#"{"set":{"replicas":"east:4,west:3"}}"#, 409, "with 3 members in the zone east");
    refuses(r#"{"set":{"replicas":"east"}}"#, 400, "a list such as east:3,west:3");
    refuses(r#"{"set":{"replicas":"east:1","n":2}}"#, 400, "only one of them");

    sites.change(r#"{"set":{"replicas":"east:3,west:3"}}"#);
    sites.assert_answers(4, &get("/cluster"), 200, r#""replicas":"east:3,west:3""#);
    refuses(r#"{"set":{"replicas":"west:3,east:3"}}"#, 409, "that is so already");
    refuses(r#"{"remove":["n5:1"]}"#, 409, "with 2 members in the zone west");
    refuses(r#"{"set":{"zone:n5:1":"east"}}"#, 409, "with 2 members in the zone west");
    sites.world.kill(ip_of(5));
    sites.boot(5);
    sites.cut(|node| node == 5);
    has_all_keys(5, "r=1");

    sites.change(r#"{"remove":["n5:1"],"lost":["n5:1"],"set":{"replicas":"east:2,west:2"}}"#);
    sites.change(r#"{"set":{"zone:n2:1":"west"}}"#);
    sites.assert_answers(2, &get("/cluster"), 200, r#""replicas":"east:2,west:2""#);
    (0..5).for_each(|node| has_all_keys(node, LOCAL));

    sites.change(r#"{"set":{"replicas":3}}"#);
    sites.assert_answers(4, &get("/cluster"), 200, r#""replicas":null"#);
    (0..5).for_each(|node| has_all_keys(node, LOCAL));
}

#[test]
#[ignore = "long run"]
fn wrong_clocks_do_not_outvote_the_correct_one_of_their_zone_when_it_is_cut_off() {
    let sites = TestCluster::two_of_three();
    (1..3).for_each(|node| sites.world.set_skew_ms(ip_of(node), 60_000));
    sites.world.run_for(Duration::from_secs(7));
    sites.cut(|node| node < 3);
    sites.world.run_for(Duration::from_secs(65));
    sites.assert_answers(0, &put_with("w=1", "k", "v"), 200, "OK");
    sites.assert_answers(1, &put_with("w=1", "k", "v"), 503, "clock");
}

#[test]
fn a_node_is_not_ready_until_its_zone_has_received_its_first_replicas() {
    let zones = &["east", "east", "west"];
    let sites = TestCluster::in_zones(zones, Some("east:2"), ConsistencyLevel::LocalQuorum);
    sites.assert_answers(2, &get("/ready"), 503, r#"["no_local_replicas"]"#);
    sites.assert_answers(0, &get("/ready"), 200, "");
    let change = post("/cluster", r#"{"set":{"replicas":"east:2,west:1"}}"#);
    while sites.request(0, &change).contains("clean") {
        sites.world.run_for(Duration::from_secs(2));
    }
    let is_joining = |_| {
        sites.world.run_for(Duration::from_millis(5));
        sites.request(2, &get("/ready")).contains("joining")
    };
    assert!((0..200).any(is_joining));
    // The cut keeps the change from completing.
    sites.cut(|node| node == 2);
    for request in [get("/get?key=k"), get("/mget?key=k"), get("/scan"), put("k", "v")] {
        sites.assert_answers(2, &request, 503, "still receiving its first");
    }
    sites.world.heal();
    sites.world.run_for(SETTLE_TIME);
    sites.assert_answers(2, &get("/ready"), 200, "");
    sites.assert_answers(2, &put("k", "v"), 200, "OK");
}

#[test]
#[ignore = "long run"]
fn a_zone_that_gives_up_its_replicas_acknowledges_no_write_that_only_they_have() {
    let zones = &["east", "east", "west"];
    let sites = TestCluster::in_zones(zones, Some("east:2"), ConsistencyLevel::LocalQuorum);
    sites.assert_answers(0, &put("before", "v"), 200, "OK");
    let change = post("/cluster", r#"{"set":{"replicas":"west:1"}}"#);
    while sites.request(0, &change).contains("clean") {
        sites.world.run_for(Duration::from_secs(2));
    }
    sites.cut(|node| node == 2);
    sites.world.run_for(Duration::from_secs(1));
    sites.assert_answers(0, &put("during", "v"), 503, "outcome: ");
    sites.assert_answers(0, &get("/get?key=before"), 200, "v");
    sites.world.run_for(SETTLE_TIME);
    sites.assert_answers(0, &get("/cluster"), 200, r#""available":false"#);
    sites.world.heal();
    sites.world.run_for(SETTLE_TIME);
    sites.assert_answers(2, &get("/get?key=before"), 200, "v");
}
