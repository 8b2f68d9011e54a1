//! Tests of the rate of transactions on a popular key. All times are virtual.

use super::*;
use crate::cluster::ring::Member;

const ROUND_TRIP: Duration = Duration::from_millis(5);

/// The responses that the clients of one load have had.
type Responses = Rc<RefCell<Vec<String>>>;

/// Starts a cluster with N = 3 and W = R = 2, whose members are `ROUND_TRIP` apart.
fn spread_cluster(seed: u64, members: u16) -> TestCluster {
    let member = |node| Member { name: format!("node{node}:1"), zone: String::new() };
    let mut cluster = TestCluster::of(seed, (0..members).map(member).collect(), SHARDS);
    cluster.quorum = 2;
    cluster.nodes.iter_mut().for_each(|node| node.cores = 2);
    cluster.world.end_stalls();
    cluster.world.widen_sockets();
    let cluster = cluster.started();
    for from in cluster.nodes() {
        for to in cluster.nodes().filter(|to| *to != from) {
            cluster.world.delay_link(ip_of(from), ip_of(to), ROUND_TRIP / 2);
        }
    }
    cluster.world.run_for(Duration::from_secs(3));
    cluster
}

/// Starts clients that are spread over `nodes`, and send one request after the other for `span`.
fn start_load(
    cluster: &TestCluster,
    nodes: &[u16],
    clients: usize,
    span: Duration,
    request: impl Fn(&mut fastrand::Rng) -> String + Clone + 'static,
) -> Responses {
    let responses = Responses::default();
    for node in nodes.iter().copied().cycle().take(clients) {
        let rt = cluster.client.clone();
        let list = Rc::clone(&responses);
        let request = request.clone();
        cluster.client.spawn(async move {
            let mut rng = fastrand::Rng::with_seed(rt.entropy());
            let mut client = Client::connect(&rt, address(node), 0);
            let end = rt.now() + span;
            while rt.now() < end {
                let response = client.request(&request(&mut rng)).await;
                if !response.starts_with("200") {
                    rt.sleep(4 * ROUND_TRIP).await;
                }
                list.borrow_mut().push(response);
            }
        });
    }
    responses
}

/// Waits for the clients of a load to end, and returns the numbers of their successes and failures.
fn finish(cluster: &TestCluster, responses: &Responses) -> (usize, usize) {
    while Rc::strong_count(responses) > 1 {
        cluster.world.run_for(Duration::from_millis(50));
    }
    let responses = responses.borrow();
    let successes = responses.iter().filter(|response| response.starts_with("200")).count();
    (successes, responses.len() - successes)
}

/// Returns a transaction that increments these keys.
fn increments(keys: impl IntoIterator<Item = String>) -> String {
    txn(keys.into_iter().map(|key| json!({"key": key, "by": 1})))
}

/// Returns a transaction that writes the popular key, a receipt and one of the accounts, if there are any.
fn purchase(rng: &mut fastrand::Rng, accounts: usize) -> String {
    let account = rng.choice(0..accounts).map(|number| format!("account/{number}"));
    increments(["stock".to_owned(), format!("receipt/{}", rng.u64(..))].into_iter().chain(account))
}

/// Returns keys that can be written, and keys that cannot, at least 8 of each.
fn sort_by_availability(cluster: &TestCluster) -> (Vec<String>, Vec<String>) {
    let keys = (0..80).map(|number| format!("k{number}"));
    let (good, bad): (Vec<_>, Vec<_>) =
        keys.partition(|key| cluster.request(A, &post(&format!("/incr?key={key}"), "")).starts_with("200"));
    assert!(good.len() >= 8 && bad.len() >= 8, "{good:?} {bad:?}");
    (good, bad)
}

/// Does `damage` to two of five nodes. Then compares the rate of 17 clients on a popular key with their rate beside 3
/// clients that also write an unavailable key.
fn assert_others_keep_their_rate(damage: impl Fn(&TestCluster, u16)) {
    let cluster = &spread_cluster(1, 5);
    damage(cluster, 3);
    damage(cluster, 4);
    cluster.world.run_for(Duration::from_secs(3));
    let (good, bad) = sort_by_availability(cluster);
    let with_one_of = |keys: &[String]| {
        let (popular, keys) = (good[0].clone(), keys.to_vec());
        move |rng: &mut fastrand::Rng| increments([popular.clone(), keys[rng.usize(..keys.len())].clone()])
    };
    let span = Duration::from_secs(2);
    let [undisturbed, disturbed] = [0, 3].map(|unlucky_clients| {
        let unlucky = start_load(cluster, &[A], unlucky_clients, span, with_one_of(&bad));
        let (successes, failures) = finish(cluster, &start_load(cluster, &[A], 17, span, with_one_of(&good[1..])));
        assert_eq!((finish(cluster, &unlucky).0, failures), (0, 0));
        successes
    });
    assert!(disturbed * 10 >= undisturbed * 8, "{disturbed} of {undisturbed}");
    // Each success has been applied once, and no failure at all.
    assert_eq!(cluster.request(A, &get(&format!("/kv/{}", good[0]))), format!("200 {}", 1 + undisturbed + disturbed));
}

#[test]
#[ignore = "long run"]
fn groups_of_several_members_that_share_further_keys_keep_their_rate() {
    for seed in seeds(1) {
        let cluster = spread_cluster(seed, 3);
        let [(unshared, _), (shared, failures)] = [0, 12].map(|accounts| {
            let request = move |rng: &mut fastrand::Rng| purchase(rng, accounts);
            finish(&cluster, &start_load(&cluster, &[A, B, C], 60, Duration::from_secs(4), request))
        });
        assert!(failures == 0 && shared > unshared / 2, "SEED={seed}: {shared} of {unshared}, {failures} failures");
        assert_eq!(cluster.request(A, &get("/kv/stock")), format!("200 {}", unshared + shared));
    }
}

#[test]
#[ignore = "long run"]
fn members_with_a_key_on_dead_nodes_do_not_slow_their_group() {
    assert_others_keep_their_rate(|cluster, node| cluster.world.kill(ip_of(node)));
}

#[test]
#[ignore = "long run"]
fn members_with_a_key_on_frozen_nodes_do_not_slow_their_group() {
    assert_others_keep_their_rate(|cluster, node| cluster.world.pause(ip_of(node)));
}

#[test]
#[ignore = "long run"]
fn members_with_a_key_on_full_disks_do_not_slow_their_group() {
    assert_others_keep_their_rate(|cluster, node| {
        let disk = cluster.world.disk(ip_of(node));
        disk.set_capacity(disk.files().iter().map(|(_, bytes)| bytes).sum::<u64>() + (256 << 10));
        cluster.wait_for_health(node, "disk_full");
    });
}
