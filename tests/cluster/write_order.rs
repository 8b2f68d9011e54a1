//! Checks on real nodes that later writes win and that compare-and-set is safe. `ROUNDS=10000` makes the runs longer.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::client::{Answer, Connection, request};
use crate::process::{Node, scratch};
use crate::three_nodes::{self, ThreeNodes, get, peer_list, ports, start_member, wait_until};

const MAJORITIES: [(&str, &str); 2] = [("CLUSTER_WRITE_QUORUM", "2"), ("CLUSTER_READ_QUORUM", "2")];

fn rounds() -> usize {
    std::env::var("ROUNDS").map_or(200, |text| text.parse().expect("ROUNDS is a number"))
}

fn put(target: &str, fields: &str, value: usize) -> Vec<u8> {
    request(&format!("PUT /kv/{target}"), fields, value.to_string())
}

fn send_request(client: &mut Connection, request: &[u8]) -> std::io::Result<Answer> {
    client.send(request)?;
    client.answer()
}

#[test]
#[ignore = "long run"]
fn a_deletion_through_one_node_wins_over_a_put_through_another() {
    let cluster = ThreeNodes::start(&MAJORITIES);
    let mut clients = [0, 1, 2].map(|at| cluster.connect(at));
    for round in 0..rounds() {
        let statuses = [clients[0].put("k", "v"), clients[1].post("/delete?key=k", b""), clients[2].get("/kv/k")];
        match statuses.map(|answer| answer.expect("an answer").status) {
            [200, 200, read] => assert_ne!(read, 200, "round {round}"),
            // The machine is busy.
            other => assert!(other.contains(&503), "{other:?}"),
        }
        clients.rotate_left(1);
    }
    assert_eq!(get(cluster.node(0), "/kv/k").0, 404);
}

#[test]
fn writes_of_one_connection_keep_their_order() {
    let cluster = ThreeNodes::start(&[]);
    let mut client = cluster.connect(0);
    let targets = ["k?w=2", "k?w=1", "k?if=any", "k?w=3"];
    for round in 0..64 {
        let burst = [round, round / 4, round / 16].into_iter().zip(1..);
        let burst: Vec<u8> = burst.flat_map(|(kind, value)| put(targets[kind % 4], "", value)).collect();
        client.send(&burst).expect("a connection");
        let burst = String::from_utf8_lossy(&burst);
        let answers = [(); 3].map(|()| client.answer().expect("an answer"));
        assert!(answers.iter().all(|answer| answer.status == 200), "{burst}");
        // What went to one replica is in order only with what this node has stamped.
        if !(burst.contains("w=1") && burst.contains("if=any")) {
            assert!(answers.is_sorted_by_key(|answer| answer.field("x-kv-version")), "{burst}");
        }
    }
}

#[test]
#[ignore = "long run"]
fn sixty_four_clients_add_to_one_counter() {
    let cluster = ThreeNodes::start(&MAJORITIES);
    cluster.put(0, "n", "0");
    let done = AtomicUsize::new(0);
    let unknown = AtomicUsize::new(0);
    let add = |mut client: Connection| {
        while done.load(Ordering::Relaxed) + unknown.load(Ordering::Relaxed) < rounds() {
            let read = client.get("/kv/n").expect("an answer");
            let Some(tag) = read.field("etag") else {
                continue;
            };
            let next = read.text().parse::<usize>().expect("a number") + 1;
            let answer =
                send_request(&mut client, &put("n", &format!("If-Match: {tag}\r\n"), next)).expect("an answer");
            assert!(matches!(answer.status, 200 | 412 | 503), "{}", answer.text());
            done.fetch_add(usize::from(answer.status == 200), Ordering::Relaxed);
            unknown.fetch_add(usize::from(answer.text().contains("unknown")), Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        for client in (0..64).map(|at| cluster.connect(at % 3)) {
            scope.spawn(|| add(client));
        }
    });
    let done = done.into_inner();
    let unknown = unknown.into_inner();
    let sum: usize = get(cluster.node(1), "/kv/n").1.parse().expect("a number");
    println!("{sum}: {done} done, {unknown} unknown");
    assert!(done > 0 && (done..=done + unknown).contains(&sum));
}

#[test]
#[ignore = "long run"]
fn a_hundred_clients_compete_for_one_lock_while_nodes_are_killed() {
    let mut cluster = ThreeNodes::start(&MAJORITIES);
    let ports = [0, 1, 2].map(|at| cluster.port(at));
    for killed in 0..3 {
        let lock = &format!("lock{killed}");
        let start = &std::sync::Barrier::new(101);
        let take = |me: usize| {
            let request = put(lock, &format!("If-None-Match: *\r\nIdempotency-Key: {me}\r\n"), me);
            let mut nodes = ports.iter().cycle().skip(me);
            let mut status = 0;
            start.wait();
            wait_until("answered", || {
                let client = Connection::open(*nodes.next().expect("a circle"));
                let answer = client
                    .and_then(|mut client| send_request(&mut client, &request))
                    .map_err(|error| error.to_string())?;
                status = answer.status;
                matches!(status, 200 | 412).then_some(()).ok_or(answer.text())
            });
            (status == 200).then(|| me.to_string())
        };
        let holders: Vec<String> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..100).map(|me| scope.spawn(move || take(me))).collect();
            start.wait();
            cluster.kill(killed);
            clients.into_iter().filter_map(|thread| thread.join().expect("it ends")).collect()
        });
        cluster.start_node(killed);
        cluster.wait_until_healthy();
        assert_eq!(holders, [get(cluster.node(killed), &format!("/kv/{lock}")).1]);
    }
}

/// After a restart, a shard that has rows with metadata assumes that a Paxos promise may be newer than any older row
/// that arrives.
#[test]
#[ignore = "long run"]
fn read_repair_does_not_supersede_a_newer_write_on_a_member_that_is_down() {
    let dir = scratch();
    let ports = ports::<5>();
    let settings = [("CLUSTER_REPLICATION_FACTOR", "5"), ("KVSTORE_CORES", "1"), ("KVSTORE_PEERS", &peer_list(&ports))];
    let start = |at: usize| start_member(dir.path(), &at.to_string(), ports[at], &settings, &[]);
    let together = |those: &[usize]| -> Vec<Node> {
        std::thread::scope(|scope| {
            let starts: Vec<_> = those.iter().map(|at| scope.spawn(|| start(*at))).collect();
            starts.into_iter().map(|thread| thread.join().expect("it starts")).collect()
        })
    };
    let served = |node: &Node, request: &[u8]| {
        let mut text = String::new();
        wait_until("served", || {
            let answer = send_request(&mut node.connect(), request).expect("an answer");
            text = answer.text();
            (answer.status == 200).then_some(()).ok_or(answer.text())
        });
        text
    };
    let all = together(&[0, 1, 2, 3, 4]);
    all.iter().for_each(|node| three_nodes::wait_for_health(node, 200, "ok"));
    drop(all);
    let mut two = together(&[4, 0]);
    for (value, w) in [(1, 2), (2, 1)] {
        for key in 0..20 {
            served(&two[0], &put(&format!("{key}?w={w}"), "", value));
        }
        two.pop().expect("it runs").stop();
    }
    let four = together(&[0, 1, 2, 3]);
    served(&four[0], &put("other?ttl=1h&w=4", "", 0));
    four.into_iter().for_each(|node| assert!(node.stop().success()));
    let four = together(&[0, 1, 2, 3]);
    let read = |key, r| served(&four[0], &request(&format!("GET /kv/{key}?r={r}"), "", ""));
    assert!((0..20).all(|key| read(key, 3) == "1"));
    let _back = start(4);
    three_nodes::wait_for_health(&four[0], 200, "ok");
    assert!((0..20).all(|key| read(key, 5) == "2"));
}
