//! Tests of how replicas and proposers are chosen when one member is distant or overloaded. All times are virtual.

mod round_trips;

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::replication::read_local;
use super::*;
use crate::base::version::Version;
use crate::http::Method;
use crate::node::tests::client::POLL_PAUSE_MIN;

/// The round trip to a distant member, and the additional time of each operation of a slow disk.
const DELAY: Duration = Duration::from_millis(40);
/// The time within which the others notice that a member is slow, or has recovered. It is enough for the eight pings
/// after which a node with few requests skips a proposer.
const NOTICE_TIME: Duration = Duration::from_secs(5);
const KEYS: usize = 200;

/// The way in which a member is slow.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Cause {
    Distance,
    Disk,
    /// The process runs for a tenth of the time.
    Cpu,
}

/// A cluster with W = R = 2 and some keys, and the member that is slow, if any.
struct Scene {
    cluster: TestCluster,
    slow: Option<(u16, Cause)>,
    /// Each request that was answered with a version, and the origin of that version.
    origins: Rc<RefCell<BTreeSet<(String, u32)>>>,
    /// True while two proposers may compete for a key.
    allows_unknown: bool,
}

/// Builds the request with this number.
type Request = fn(u64) -> String;

fn read(n: u64) -> String {
    get(&format!("/get?key=k{}", n % KEYS as u64))
}

fn write(n: u64) -> String {
    put(&format!("w{n}"), "v")
}

fn create(n: u64) -> String {
    put_with("if=absent", &format!("c{n}"), "v")
}

fn any_request(n: u64) -> String {
    [read, write, create][n as usize % 3](n / 3)
}

fn others(node: u16) -> [u16; 2] {
    [(node + 1) % NODES, (node + 2) % NODES]
}

/// Sends a request. Returns the response, the time until its head arrived, and the version in that head.
async fn timed(client: &mut Client, request: &str) -> (String, Duration, Option<Version>) {
    let start = client.rt.now();
    client.send(request.as_bytes()).await;
    client.net.set_interest(client.token, true, false).expect("a socket");
    while !client.input.windows(4).any(|window| window == b"\r\n\r\n") {
        client.net.park(None, &mut |_| false).await.expect("a network");
        client.receive();
    }
    let took = client.rt.now().since(start);
    let head = String::from_utf8_lossy(&client.input);
    let version = head.lines().find_map(|line| Version::parse(line.strip_prefix("X-KV-Version: ")?.as_bytes()));
    let response = client.read_response(Method::Get).await;
    (response, took, version)
}

impl Scene {
    fn of(cluster: TestCluster) -> Scene {
        Scene { cluster, slow: None, origins: Rc::default(), allows_unknown: false }
    }

    fn new(seed: u64, on_disk: bool) -> Scene {
        let mut cluster = with_majorities(seed);
        cluster.on_disk = on_disk;
        cluster.world.end_stalls();
        let cluster = cluster.started();
        fill(&cluster, A, "w=3", KEYS);
        Scene::of(cluster)
    }

    fn set_slow(&mut self, slow: Option<(u16, Cause)>) {
        self.slow = slow;
        let delay = |node, cause| DELAY * u32::from(slow == Some((node, cause)));
        let world = &self.cluster.world;
        for node in [A, B, C] {
            world.disk(ip_of(node)).slow_down(delay(node, Cause::Disk));
            for other in others(node) {
                let round_trip = delay(node, Cause::Distance) + delay(other, Cause::Distance);
                world.delay_link(ip_of(node), ip_of(other), round_trip / 2);
            }
        }
    }

    /// Runs one client at each of `nodes` for `span`, with a pause after each request. Returns the sorted latencies at
    /// each node.
    fn load(&self, nodes: &[u16], request: Request, span: Duration, pause: Duration) -> Vec<Vec<Duration>> {
        let world = &self.cluster.world;
        let results = Rc::new(RefCell::new(Vec::new()));
        let until = world.now() + span;
        let seed = world.seed();
        for &node in nodes {
            let rt = self.cluster.client.clone();
            let results = Rc::clone(&results);
            let origins = Rc::clone(&self.origins);
            let allows_unknown = self.allows_unknown;
            self.cluster.client.spawn(async move {
                let mut client = Client::connect(&rt, address(node), seed);
                let mut times = Vec::new();
                while rt.now() < until {
                    let request = request(rt.entropy());
                    let (response, took, version) = timed(&mut client, &request).await;
                    let is_expected =
                        response.starts_with("200 ") || allows_unknown && response.contains("outcome: unknown");
                    assert!(is_expected, "SEED={seed}: {request}: {response}");
                    origins.borrow_mut().extend(version.map(|version| (request, version.origin)));
                    times.push(took);
                    rt.sleep(pause).await;
                }
                times.sort_unstable();
                results.borrow_mut().push(times);
            });
        }
        while results.borrow().len() < nodes.len() {
            if let Some((node, Cause::Cpu)) = self.slow {
                world.pause(ip_of(node));
                world.run_for(Duration::from_millis(63));
                world.resume(ip_of(node));
            }
            world.run_for(Duration::from_millis(7));
        }
        results.take()
    }

    /// Makes a member slow, or none, and sends requests through `nodes` until these have had time to notice.
    fn change_to(&mut self, slow: Option<(u16, Cause)>, nodes: &[u16], request: Request) {
        self.set_slow(slow);
        self.load(nodes, request, NOTICE_TIME, Duration::from_millis(60));
    }

    /// Returns the highest median and the highest 90th percentile of the latencies at these nodes.
    fn percentiles(&self, nodes: &[u16], request: Request) -> [Duration; 2] {
        let all = self.load(nodes, request, Duration::from_millis(400), Duration::from_millis(5));
        [50, 90].map(|percent| {
            let each = all.iter().map(|times| times[times.len() * percent / 100]);
            each.max().expect("a node")
        })
    }

    /// Returns the share of the reads through `node` that reach `replica`. It needs a cluster that reads from disk.
    fn share_of_reads(&self, node: u16, replica: u16) -> f64 {
        let misses = || [replica, node].map(|member| self.cluster.metric(member, "cache_misses"));
        let before = misses();
        self.load(&[node], read, Duration::from_secs(1), Duration::from_millis(2));
        let after = misses();
        (after[0] - before[0]) as f64 / (after[1] - before[1]) as f64
    }
}

/// Makes each member slow in turn. The others must notice that from `load`, and then serve `requests` as before.
fn assert_others_are_not_slowed(mut scene: Scene, cause: Cause, load: Request, requests: &[Request]) {
    let healthy = requests.iter().map(|request| scene.percentiles(&[A, B, C], *request));
    let healthy: Vec<_> = healthy.collect();
    for slow in [A, B, C] {
        scene.change_to(Some((slow, cause)), &others(slow), load);
        for (request, healthy) in requests.iter().zip(&healthy) {
            let degraded = scene.percentiles(&others(slow), *request);
            assert!(
                (0..2).all(|at| degraded[at] <= healthy[at] * 3 / 2),
                "with node {slow} slow: {degraded:?} instead of {healthy:?} for {}",
                request(0)
            );
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_distant_member_does_not_slow_requests_through_the_others() {
    let scene = Scene::new(0, false);
    assert_others_are_not_slowed(scene, Cause::Distance, any_request, &[read, write, create]);
}

#[test]
#[ignore = "long run"]
fn a_member_with_a_slow_disk_does_not_slow_requests_through_the_others() {
    assert_others_are_not_slowed(Scene::new(0, true), Cause::Disk, read, &[read]);
    assert_others_are_not_slowed(Scene::new(1, false), Cause::Disk, any_request, &[write, create]);
}

#[test]
#[ignore = "long run"]
fn a_member_with_a_throttled_cpu_does_not_slow_requests_through_the_others() {
    let scene = Scene::new(1, false);
    assert_others_are_not_slowed(scene, Cause::Cpu, any_request, &[read, write, create]);
}

#[test]
fn scans_avoid_a_distant_member() {
    let mut scene = Scene::new(0, false);
    for slow in [A, B, C] {
        scene.set_slow(Some((slow, Cause::Distance)));
        scene.cluster.world.run_for(NOTICE_TIME);
        let [_, p90] = scene.percentiles(&others(slow), |_| get("/scan?limit=1"));
        assert!(p90 < DELAY / 2, "node {slow}: {p90:?}");
    }
}

#[test]
#[ignore = "long run"]
fn reads_stay_with_one_peer_and_return_to_it_within_seconds_of_its_recovery() {
    let mut scene = Scene::new(1, true);
    for (slow, expected) in [
        (None, 0.95..1.05),
        (Some((B, Cause::Distance)), 0.02..0.2),
        (None, 0.95..1.05),
        (Some((B, Cause::Disk)), 0.02..0.2),
        (None, 0.95..1.05),
    ] {
        scene.change_to(slow, &[A], read);
        let share = scene.share_of_reads(A, B);
        assert!(expected.contains(&share), "{slow:?}: {share}");
    }
}

#[test]
#[ignore = "long run"]
fn reads_avoid_a_member_whose_disk_hangs() {
    for seed in 1..=sized(2, 24) {
        let scene = Scene::new(seed, true);
        scene.cluster.world.disk(ip_of(B)).slow_down(Duration::from_secs(60));
        scene.load(&[A], read, NOTICE_TIME, Duration::from_millis(20));
        let [_, p90] = scene.percentiles(&[A], read);
        assert!(p90 < Duration::from_millis(5), "SEED={seed}: {p90:?}");
    }
}

/// The simulated network and disks stall at random, for up to 30 ms. With the distance, every reply takes longer.
#[test]
#[ignore = "long run"]
fn a_healthy_cluster_hedges_at_most_one_request_in_twenty() {
    for (seed, round_trip) in [(1, Duration::ZERO), (2, DELAY)] {
        let cluster = with_majorities(seed).started();
        fill(&cluster, A, "w=3", KEYS);
        for (from, to) in [A, B, C].into_iter().flat_map(|from| others(from).map(|to| (from, to))) {
            cluster.world.delay_link(ip_of(from), ip_of(to), round_trip / 2);
        }
        let scene = Scene::of(cluster);
        for request in [read as Request, write] {
            scene.load(&[A; 4], request, Duration::from_secs(1), Duration::from_millis(2));
            let before = scene.cluster.metric(A, "hedged_requests");
            // The budget saves up ten hedged requests, which would distort the share in a short run.
            let times =
                scene.load(&[A; 4], request, Duration::from_secs(8) + 200 * round_trip, Duration::from_millis(2));
            let requests = times.concat().len() as u64;
            let hedged = scene.cluster.metric(A, "hedged_requests") - before;
            assert!(requests > 400 && hedged * 20 <= requests, "SEED={seed}: {hedged} of {requests}");
        }
    }
}

#[test]
fn a_sudden_stall_of_the_preferred_peer_costs_a_read_about_a_millisecond() {
    let scene = Scene::new(1, false);
    // The delay of a hedged request starts from the first responses, and needs hundreds of reads to settle.
    scene.load(&[A], read, Duration::from_secs(1), POLL_PAUSE_MIN);
    let hedged = scene.cluster.metric(A, "hedged_requests");
    scene.cluster.world.pause(ip_of(B));
    let times = scene.load(&[A], read, Duration::from_millis(10), POLL_PAUSE_MIN).concat();
    assert!(times.iter().all(|time| *time < Duration::from_millis(5)), "{times:?}");
    assert!(scene.cluster.metric(A, "hedged_requests") > hedged);
}

#[test]
fn a_slow_member_gets_every_write_and_answers_from_its_own_replica() {
    let mut scene = Scene::new(2, false);
    scene.change_to(Some((C, Cause::Disk)), &[A, C], write);
    let cluster = &scene.cluster;
    for n in 0..20 {
        assert_eq!(cluster.request(A, &put(&format!("a{n}"), "v")), "200 OK");
        let key = format!("c{n}");
        let start = cluster.world.now();
        assert_eq!(cluster.request(C, &put_with("w=1", &key, "v")), "200 OK");
        assert!(cluster.world.now().since(start) >= DELAY, "the write waits for the local disk");
        assert_eq!(read_local(cluster, C, &key), "200 v");
    }
    cluster.world.run_for(NOTICE_TIME);
    assert_eq!(cluster.metric(A, "hints_kept"), 0);
    [A, B].into_iter().for_each(|node| cluster.world.pause(ip_of(node)));
    for n in 0..20 {
        assert_eq!(read_local(cluster, C, &format!("a{n}")), "200 v");
    }
}

#[test]
#[ignore = "long run"]
fn read_repair_reaches_a_distant_member() {
    let mut scene = Scene::new(3, false);
    let cluster = &scene.cluster;
    cluster.stop(C);
    for n in 0..4 {
        assert_eq!(cluster.request(A, &put(&format!("k{n}"), "new")), "200 OK");
    }
    cluster.world.run_for(NOTICE_TIME);
    cluster.stop(A);
    cluster.lose_hints(A);
    scene.set_slow(Some((C, Cause::Distance)));
    let cluster = &scene.cluster;
    [A, C].into_iter().for_each(|node| cluster.boot(node));
    cluster.world.run_for(SETTLE_TIME);
    scene.load(&[B], |n| read(n % 4), Duration::from_secs(1), POLL_PAUSE_MIN);
    cluster.world.run_for(NOTICE_TIME);
    [A, B].into_iter().for_each(|node| cluster.world.pause(ip_of(node)));
    for n in 0..4 {
        assert_eq!(read_local(cluster, C, &format!("k{n}")), "200 new");
    }
}

/// Clients at all nodes write a few keys, whose replicas are in different orders. The origin of a version shows which
/// core has proposed it.
#[test]
#[ignore = "long run"]
fn all_nodes_converge_on_one_proposer_for_each_key_while_a_member_is_distant_and_afterwards() {
    const HOT_KEYS: u64 = 10;
    let update: Request = |n| put_with("if=present", &format!("k{}", n % HOT_KEYS), "v");
    let cluster = with_majorities(2).without_fast_rounds();
    cluster.world.end_stalls();
    let mut scene = Scene::of(cluster.started());
    fill(&scene.cluster, A, "w=3", KEYS);
    for slow in [Some((C, Cause::Distance)), Some((A, Cause::Distance)), None] {
        scene.allows_unknown = true;
        scene.change_to(slow, &[A, B, C], update);
        // A distant member learns of a successor only from requests, and one client may leave out a key for long.
        scene.load(&[A, B, C, A, B, C], update, NOTICE_TIME, Duration::from_millis(60));
        scene.allows_unknown = false;
        scene.origins.take();
        scene.load(&[A, B, C], update, NOTICE_TIME, Duration::from_millis(60));
        let origins = scene.origins.take();
        let keys: BTreeSet<&String> = origins.iter().map(|(request, _)| request).collect();
        assert_eq!(origins.len(), keys.len(), "{slow:?}: {origins:?}");
    }
}

/// Every round needs the distant member. A write takes two round trips to it, and a third if that member proposes.
#[test]
#[ignore = "long run"]
fn a_distant_member_does_not_propose_while_the_disk_of_another_is_slower_still() {
    let mut scene = Scene::new(2, false);
    scene.allows_unknown = true;
    scene.set_slow(Some((C, Cause::Distance)));
    scene.cluster.world.disk(ip_of(B)).slow_down(10 * DELAY);
    let load = |scene: &Scene| scene.load(&[A; 4], create, 3 * NOTICE_TIME, Duration::from_millis(60)).concat();
    // The proposers change during this first load.
    load(&scene);
    scene.allows_unknown = false;
    let times = load(&scene);
    let quick = times.iter().filter(|time| **time < 3 * DELAY).count();
    assert!(3 * quick > 2 * times.len(), "{quick} of {}", times.len());
}

#[test]
fn reads_stay_in_their_zone_and_bytes_to_other_zones_are_counted() {
    let mut cluster = with_majorities(1);
    for (member, zone) in cluster.identities.iter_mut().zip(["east", "west", "east"]) {
        member.zone = zone.to_owned();
    }
    cluster.world.end_stalls();
    let cluster = cluster.without_fast_rounds().started();
    let value = "v".repeat(50_000);
    // Returns how many values each node has sent to another zone for this request.
    let values_sent = |node: u16, request: &str| {
        let sent = || [A, B, C].map(|node| cluster.metric(node, "cross_zone_bytes"));
        let before = sent();
        assert!(cluster.request(node, request).starts_with("200 "));
        cluster.world.run_for(Duration::from_secs(1));
        let after = sent();
        [0, 1, 2].map(|at| (after[at] - before[at]) / 50_000)
    };
    assert_eq!(values_sent(A, &put("k0", &value)), [1, 0, 0]);
    assert_eq!(values_sent(B, &put("k0", &value)), [0, 2, 0]);
    assert_eq!(values_sent(A, &get("/scan")), [0, 0, 0]);
    assert_eq!(values_sent(B, &get("/scan")), [0, 0, 0]);
    assert!(values_sent(A, &put_with("if=any", "k0", "v")).contains(&1), "the replies to a prepare count too");
    let before = cluster.metric(A, "cross_zone_bytes");
    let scene = Scene::of(cluster);
    let reads = scene.load(&[A], |_| read(0), Duration::from_millis(300), POLL_PAUSE_MIN);
    let sent = scene.cluster.metric(A, "cross_zone_bytes") - before;
    assert!(sent < 10 * reads[0].len() as u64, "{sent} bytes for {} reads", reads[0].len());
}

#[test]
fn every_node_shows_the_latency_of_its_peers_and_which_member_is_slow() {
    let mut scene = Scene::new(0, false);
    scene.set_slow(Some((C, Cause::Distance)));
    let cluster = &scene.cluster;
    cluster.world.run_for(NOTICE_TIME);
    let page = cluster.request(B, &get("/metrics?format=prometheus"));
    for line in [
        "kvstore_peer_latency_seconds{peer=\"a:1\"} 0.00",
        "kvstore_peer_latency_seconds{peer=\"c:1\"} 0.04",
        "kvstore_peer_slow{peer=\"a:1\"} 0\nkvstore_peer_slow{peer=\"c:1\"} 1\n",
    ] {
        assert!(page.contains(line), "{line} is not in {page}");
    }
    let status = cluster.request(C, &get("/cluster"));
    let status: serde_json::Value = serde_json::from_str(&status["200 ".len()..]).expect("JSON");
    let [a, c] = [0, 2].map(|at| &status["members"][at]);
    assert_eq!(a["latency_us"].as_u64().map(|micros| micros / 2_000), Some(20));
    assert_eq!(a["slow_peers"][0]["name"], "c:1");
    assert!(c["latency_us"].is_null() && c["slow_peers"][0].is_null(), "{c}");
}
