//! Tests of fast rounds and fast transactions, each with the timing that one of their rules is for.

use super::epoch_fence::{Link, assert_broken_only_by};
use super::old_members::boot_as;
use super::transactions::start_client;
use super::*;
use crate::base::bugs::Bug;
use crate::base::condition::record::{Lock, Record, RecordState, record_key};
use crate::base::record::{Entry, OwnedEntry, Row, State};
use crate::base::row_meta::{Lineage, Metadata, TransactionId};
use crate::base::version::Version;
use crate::http::Method;
use crate::wire::hello::PROTOCOL_VERSION_MIN;
use crate::wire::protocol::epochs::EpochMessage;
use crate::wire::protocol::paxos::PaxosMessage;

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn increment(key: &str) -> String {
    post(&format!("/incr?key={key}"), "")
}

fn increment_both(first: &str, second: &str) -> String {
    post("/txn", &format!(r#"{{"items":[{{"key":"{first}","by":1}},{{"key":"{second}","by":1}}]}}"#))
}

/// Starts three members with one shard each, which have just heard from each other and know all formats.
fn warm_cluster(seed: u64) -> TestCluster {
    warm_cluster_with(seed, 1, ["warm", "up"])
}

/// Like [`warm_cluster`], with this many shards. Only those of `keys` and of the records know all formats.
fn warm_cluster_with(seed: u64, shards: u16, keys: [&str; 2]) -> TestCluster {
    let mut cluster = TestCluster::of(seed, TestCluster::new(seed).identities, shards);
    cluster.quorum = 2;
    cluster.nodes.iter_mut().for_each(|node| node.cores = 1);
    cluster.world.end_stalls();
    let cluster = cluster.started();
    cluster.world.run_for(SETTLE_TIME);
    for node in [A, B, C, A, B, C] {
        assert!(cluster.request(node, &increment_both(keys[0], keys[1])).starts_with("200 "));
        cluster.world.run_for(NETWORK_TIMEOUT * 3 / 5);
    }
    // The deletions of their records must not delay the next requests.
    cluster.world.run_for(SETTLE_TIME);
    for node in [C, B, A] {
        assert_eq!(cluster.request(node, &get(&format!("/kv/{}?r=3", keys[0]))), "200 6");
    }
    cluster
}

impl TestCluster {
    fn slow_down_disks(&self, nodes: &[u16], by: Duration) {
        nodes.iter().for_each(|node| self.world.disk(ip_of(*node)).slow_down(by));
    }

    fn response(&self, client: &mut Client) -> String {
        self.world.run(&self.client, client.read_response(Method::Post))
    }
}

/// Has A increment `k`, while a put of 10 through B has a lower version and is on its way to a majority. Returns true
/// unless the put is lost.
fn keeps_the_put_beside_an_increment(cluster: &TestCluster) -> bool {
    cluster.slow_down_disks(&[B, C], ms(100));
    cluster.world.delay_link(ip_of(B), ip_of(A), ms(60));
    let mut writer = cluster.start_request(B, &put("k", "10"));
    cluster.world.run_for(ms(10));
    let mut counter = cluster.start_request(A, &increment("k"));
    assert_eq!(cluster.response(&mut writer), "200 OK");
    let counted = cluster.response(&mut counter);
    let value = cluster.request(C, &get("/kv/k"));
    matches!((&*counted, &*value), ("200 1", "200 10") | ("200 11", "200 11"))
}

#[test]
#[ignore = "long run"]
fn a_peer_declines_if_a_row_waits_for_its_sync() {
    assert_broken_only_by(Bug::QueuedRowsOverlooked, |seed| keeps_the_put_beside_an_increment(&warm_cluster(seed)));
}

/// Opens a link to A on which the test plays B.
fn link_to_a(cluster: &TestCluster) -> Link<'_> {
    let mut link = Link::open(cluster, false);
    let epoch = cluster.metric(B, "epoch");
    link.send(&Message::Epoch(EpochMessage::Watermark { oldest: epoch, newest: epoch }));
    link
}

#[test]
#[ignore = "long run"]
fn a_peer_that_has_accepted_preempts_a_lower_write() {
    assert_broken_only_by(Bug::PeerMakesNoPromise, |seed| {
        let cluster = warm_cluster(seed);
        let mut link = link_to_a(&cluster);
        let mut is_written = |message| link.request(&Message::Paxos(message), |response| response == Message::Written);
        let now_ms = cluster.client.wall_ms();
        let meta = Metadata { lineage: Some(Lineage::default()), ..Metadata::default() };
        let proposed = meta.wrap(Version::at_ms(now_ms + 2), State::text("1"));
        let row = Row { key: b"k", entry: proposed.as_entry() };
        assert!(is_written(PaxosMessage::AcceptOver { row, over: Version::ZERO, only_adds_data: true }));
        let entry = Entry { version: Version::at_ms(now_ms + 1), state: State::text("10") };
        !is_written(PaxosMessage::Accept { rows: vec![Row { entry, ..row }].into() })
    });
}

/// A replica that crashed then would forget its promise, and acknowledge a lower write that the row undoes.
#[test]
#[ignore = "long run"]
fn no_replica_stores_the_row_before_both_promises_are_durable() {
    for (bug, slow, observer) in [(Bug::OwnPromiseNotAwaited, &[A][..], B), (Bug::FastRoundConfirmedEarly, &[B, C], A)]
    {
        assert_broken_only_by(bug, |seed| {
            let cluster = warm_cluster(seed);
            cluster.slow_down_disks(slow, ms(200));
            let mut counter = cluster.start_request(A, &increment("k"));
            cluster.world.run_for(ms(50));
            let scanned = cluster.request(observer, &get("/scan?prefix=k&r=1"));
            assert_eq!(cluster.response(&mut counter), "200 1");
            !scanned.contains("\"k\"")
        });
    }
}

#[test]
#[ignore = "long run"]
fn an_increment_whose_peers_are_lost_is_applied_once() {
    assert_broken_only_by(Bug::SilenceTakenForDecline, |seed| {
        let cluster = warm_cluster(seed);
        cluster.slow_down_disks(&[B, C], ms(100));
        let mut counter = cluster.start_request(A, &increment("k"));
        cluster.world.run_for(ms(50));
        // Each call resets about half of the connections.
        for peer in [B, C].repeat(20) {
            cluster.world.sever(ip_of(A), ip_of(peer));
        }
        let counted = cluster.response(&mut counter);
        cluster.world.run_for(SETTLE_TIME);
        (counted == "200 1" || counted.contains("outcome: unknown")) && cluster.request(B, &get("/kv/k")) == "200 1"
    });
}

#[test]
#[ignore = "long run"]
fn a_client_reads_and_scans_its_own_write_before_its_replica_has_synced() {
    let cluster = warm_cluster(0);
    cluster.slow_down_disks(&[A], ms(5));
    for (round, level) in (0..20).zip(["r=1", "r=2"].into_iter().cycle()) {
        let key = format!("k{round:02}");
        let read = get(&format!("/kv/{key}?{level}"));
        let scan = get(&format!("/scan?prefix={key}&{level}"));
        let writes = [increment(&key), increment(&key), increment_both(&key, "other"), increment_both(&key, "other")];
        for (count, (write, read)) in (1..).zip(writes.iter().zip([&read, &scan, &read, &scan])) {
            assert!(cluster.request(A, write).starts_with("200 "));
            let found = cluster.request(A, read);
            assert!(found == format!("200 {count}") || found.contains(&format!(":\"{count}\"")), "{read}: {found}");
        }
    }
    let rounds = cluster.metric(A, "fast_rounds");
    assert!(rounds > 100, "{rounds}");
}

/// Its proposer would otherwise notice the apply only at its second check, after 40 ms.
#[test]
fn a_read_that_meets_the_intent_of_an_answered_transaction_waits_only_for_its_apply() {
    let cluster = warm_cluster(0);
    for peer in [B, C] {
        cluster.world.delay_link(ip_of(A), ip_of(peer), ms(5));
    }
    for key in (0..10).map(|number| format!("k{number}")) {
        assert!(cluster.request(A, &increment_both(&key, "other")).starts_with("200 "));
        let began = cluster.world.now();
        assert_eq!(cluster.request(B, &get(&format!("/kv/{key}"))), "200 1");
        assert!(cluster.world.now().since(began) < ms(30), "{key}: {:?}", cluster.world.now().since(began));
    }
}

/// Starts a transaction through A that increments `a` and reads `b`. After `delay`, it holds up B's link to `distant`,
/// and puts 10 under `key` through B. Returns true if the transaction's answer has the `expected` value.
fn sees_put(cluster: &TestCluster, delay: Duration, distant: u16, key: &str, expected: &str) -> bool {
    let mut transaction = cluster.start_request(A, &post("/txn", r#"{"items":[{"key":"a","by":1},{"key":"b"}]}"#));
    cluster.world.run_for(delay);
    cluster.world.delay_link(ip_of(B), ip_of(distant), ms(600));
    let mut writer = cluster.start_request(B, &put(key, "10"));
    assert_eq!(cluster.response(&mut writer), "200 OK");
    let response = cluster.response(&mut transaction);
    assert!(response.starts_with("200 "), "{response}");
    response.contains(&format!("\"value\":\"{expected}\""))
}

/// The put falls between the read and the lock. C declines the commit, and B's reply is so late that it is in doubt.
#[test]
#[ignore = "long run"]
fn a_peer_validates_the_keys_that_were_read_and_no_round_commits_without_it() {
    for bug in [Bug::CommitOmitsReadKeys, Bug::LostCommitSentUnvalidated] {
        assert_broken_only_by(bug, |seed| {
            let cluster = warm_cluster(seed);
            cluster.slow_down_disks(&[A], ms(50));
            sees_put(&cluster, ms(15), A, "b", "10")
        });
    }
}

/// The put falls between the read and the lock, and does not reach C.
#[test]
#[ignore = "long run"]
fn the_coordinator_validates_its_own_replica() {
    assert_broken_only_by(Bug::OwnReplicaNotValidated, |seed| {
        let cluster = warm_cluster(seed);
        cluster.slow_down_disks(&[B, C], ms(60));
        sees_put(&cluster, ms(15), C, "b", "10")
    });
}

/// The test plays a coordinator whose lock has overtaken its pending record.
/// The lock of `late` waits for another sync of its shard. Meanwhile a client replaces the intent on `early`, and then
/// reads the old value of `late`. The transaction must therefore come after that client's put.
#[test]
#[ignore = "long run"]
fn the_commit_validates_the_keys_that_were_locked() {
    let keys_of_shard = |shard| {
        let keys = (0..).map(|number| format!("k{number}"));
        keys.filter(move |key| Partitioner::UNGROUPED.hash(key.as_bytes()).shard(2) == shard)
    };
    let [early, late, other] = [(0, 0), (1, 0), (1, 1)].map(|(shard, at)| keys_of_shard(shard).nth(at).unwrap());
    assert_broken_only_by(Bug::CommitOmitsLockedKeys, |seed| {
        let cluster = warm_cluster_with(seed, 2, [&early, &late]);
        cluster.slow_down_disks(&[A], ms(100));
        cluster.world.delay_link(ip_of(B), ip_of(A), ms(5));
        let _writer = cluster.start_request(A, &put(&other, "1"));
        cluster.world.run_for(ms(10));
        let mut transaction = cluster.start_request(A, &increment_both(&early, &late));
        cluster.world.run_for(ms(125));
        assert_eq!(cluster.request(B, &put(&early, "100")), "200 OK");
        assert_eq!(cluster.request(B, &get(&format!("/kv/{late}"))), "200 6");
        assert!(cluster.response(&mut transaction).starts_with("200 "));
        cluster.request(C, &get(&format!("/kv/{early}"))) == "200 101"
    });
}

#[test]
#[ignore = "long run"]
fn a_record_that_arrives_after_its_intent_was_removed_is_preempted() {
    assert_broken_only_by(Bug::MissingRecordIsReleased, |seed| {
        let cluster = warm_cluster(seed);
        let mut link = link_to_a(&cluster);
        let mut is_accepted = |key: &[u8], row: OwnedEntry| {
            let rows = vec![Row { key, entry: row.as_entry() }].into();
            link.request(&Message::Paxos(PaxosMessage::Accept { rows }), |response| response == Message::Written)
        };
        let id = TransactionId { started_ms: cluster.client.wall_ms(), record: 7, attempt: 1 };
        let version = Version::at_ms(id.started_ms + 1).of_pending_record();
        let meta = Metadata { lineage: Some(Lineage::default()), ..Metadata::default() };
        assert!(is_accepted(b"k", Metadata { intent: Some(id), ..meta }.wrap(version, State::Deleted)));
        assert!(cluster.request(A, &get("/kv/k")).starts_with("404 "));
        let record = Record::new(id, RecordState::Pending, vec![Lock { key: b"k", new_row: None }]).to_row();
        !is_accepted(&record_key(id.record), meta.wrap(version, record.as_entry().state))
    });
}

/// A read of the past at the version of the locks could have passed the keys before they were locked.
#[test]
#[ignore = "long run"]
fn a_transaction_whose_locks_are_late_takes_a_new_version() {
    assert_broken_only_by(Bug::LateLocksKeepVersion, |seed| {
        let cluster = warm_cluster(seed);
        cluster.slow_down_disks(&[B, C], ms(280));
        let began_ms = cluster.client.wall_ms();
        let response = cluster.request(A, &increment_both("a", "b"));
        let (_, rest) = response.split_once("\"version\":\"").expect("a commit");
        let version = Version::parse(rest.split('"').next().unwrap().as_bytes()).unwrap();
        version.wall_ms() > began_ms + 250
    });
}

#[test]
fn a_member_of_the_previous_release_gets_only_ordinary_rounds() {
    let cluster = warm_cluster(0);
    boot_as(&cluster, C, PROTOCOL_VERSION_MIN);
    let before = cluster.metric(A, "fast_rounds");
    for count in 1..5 {
        assert_eq!(cluster.request(A, &increment("k")), format!("200 {count}"));
        assert!(cluster.request(A, &increment_both("a", "b")).starts_with("200 "));
    }
    assert_eq!(cluster.metric(A, "fast_rounds"), before);
}

/// Runs two clients at each member that increment a few keys. Returns all their responses.
fn increment_from_everywhere(cluster: &TestCluster, keys: usize, count: usize) -> Vec<String> {
    let requests =
        |client: usize| (0..count).map(|at| increment(&format!("k{}", (at * (client + 1) / 3) % keys))).collect();
    let clients: Vec<_> = (0..6).map(|client| start_client(cluster, client as u16 % 3, requests(client))).collect();
    while clients.iter().any(|responses| responses.borrow().len() < count) {
        cluster.world.run_for(ms(50));
    }
    clients.iter().flat_map(|responses| responses.take()).collect()
}

#[test]
#[ignore = "long run"]
fn colliding_fast_rounds_leave_no_outcome_unknown() {
    for seed in seeds(20) {
        let mut cluster = with_majorities(seed);
        cluster.adjust = Box::new(|config| config.tunables.busy_key_time = Duration::ZERO);
        cluster.world.end_stalls();
        let cluster = cluster.started();
        let responses = increment_from_everywhere(&cluster, 3, 60);
        assert_eq!(responses.iter().find(|response| !response.starts_with("200 ")), None, "SEED={seed}");
        assert!(cluster.nodes().any(|node| cluster.metric(node, "fast_rounds_declined") > 0), "SEED={seed}");
    }
}

/// The twelve keys have all orders of replicas.
#[test]
#[ignore = "long run"]
fn one_broken_link_makes_no_increment_unknown() {
    for seed in seeds(6) {
        let cluster = with_majorities(seed);
        cluster.world.end_stalls();
        let cluster = cluster.started();
        for node in [A, C] {
            cluster.world.delay_link(ip_of(node), ip_of(B), ms(2));
            cluster.world.delay_link(ip_of(B), ip_of(node), ms(2));
        }
        cluster.world.partition(ip_of(A), ip_of(C));
        cluster.world.partition(ip_of(C), ip_of(A));
        for _ in 0..2 {
            // After such a pause, no member remembers a successor.
            cluster.world.run_for(Duration::from_secs(6));
            let responses = increment_from_everywhere(&cluster, 12, 100);
            assert_eq!(responses.iter().find(|response| !response.starts_with("200 ")), None, "SEED={seed}");
        }
    }
}
