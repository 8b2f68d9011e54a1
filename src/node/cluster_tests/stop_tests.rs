//! Tests that a node which shuts down, restarts, hangs or is overloaded does not make requests to the other nodes fail.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::super::tests::{Client, get, post, put};
use super::{A, B, C, SOON, Town, address, ip_of, put_with, with_majorities};
use crate::base::hash::KeyHash;
use crate::http::request::Method;
use crate::rt::Rt;
use crate::rt::net::{Event, Net};
use crate::store::format::Owner;
use crate::store::rescue::reshard::{NewShard, OldShards};
use crate::store::rescue::{Layout, Tree};

/// During shutdown, a core without clients must still forward to peers the last request of another core's client.
#[test]
fn the_last_request_reaches_all_members_from_every_core() {
    for seed in [1, 3, 5, 7, 9, 11] {
        let town = Town::whole(seed);
        assert_eq!(town.setup(A).cores, 2);
        let items: Vec<String> = (0..20)
            .map(|n| format!("{{\"key\":\"k{n}\",\"value\":\"v\"}}"))
            .collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let request = post(&format!("/batch?w={}", town.copies), &body);
        let (most, last) = request.split_at(request.len() - 1);
        let (rt, most) = (town.client.clone(), most.to_owned());
        let mut client = town.world.run(&town.client, async move {
            let mut client = Client::connect(&rt, address(A), seed);
            // A response proves that the connection has been accepted.
            client.ask(&get("/health")).await;
            client.send(most.as_bytes()).await;
            client
        });
        town.world.run_for(Duration::from_millis(100));
        town.world.stop(ip_of(A));
        town.world.run_for(Duration::from_secs(1));
        assert_eq!(
            town.setup(A).ended.borrow().len(),
            0,
            "SEED={seed}: it waits"
        );
        let answer = town
            .world
            .run(&town.client, async move { client.ask(last).await });
        assert_eq!(answer, "200 close Batch Processed", "SEED={seed}");
        town.world.run_for(Duration::from_secs(3));
        assert_eq!(town.setup(A).ended.borrow().len(), 2, "SEED={seed}");
        town.world.kill(ip_of(A));
        for n in 0..20 {
            let got = town.ask(B, &get(&format!("/get?r=2&key=k{n}")));
            assert_eq!(got, "200 v", "SEED={seed} k{n}");
        }
    }
}

/// Dirty slices are persisted periodically, and once more at shutdown.
#[test]
fn what_was_noted_just_before_a_stop_is_known_after_it() {
    for seed in 0..6 {
        let town = Town::whole(seed);
        assert_eq!(town.ask(A, &put("k", "1")), "200 OK", "SEED={seed}");
        town.wipe(B, 201);
        town.boot(B);
        town.until(A, "{\"name\":\"b:1\",\"state\":\"mismatch\"}");
        assert_eq!(town.ask(A, &put("k", "2")), "200 OK", "SEED={seed}");
        town.stop(A);
        town.boot(A);
        assert_eq!(town.metric(A, "dirty_slices"), 1, "SEED={seed}");
    }
}

/// The clock bound is persisted only after the peers have responded. A write before that could get the same version as
/// one of an earlier run.
#[test]
fn a_node_that_stops_before_it_has_heard_the_others_writes_nothing() {
    let town = with_majorities(1);
    town.launch(A);
    assert!(town.ask_early(A, &get("/health")).contains("joining"));
    let answer = town.world.run(&town.client, async {
        let mut client = Client::connect(&town.client, address(A), 1);
        client.send(put("k", "v").as_bytes()).await;
        client.rt.sleep(Duration::from_millis(100)).await;
        town.world.stop(ip_of(A));
        client.answer(Method::Get).await
    });
    assert_eq!(answer, "503 close the node is stopping; nothing was done\n");
}

/// Responds to each request as an overloaded node does, and counts the requests.
async fn refuse_all(rt: Rt, mut net: Net, refused: Rc<Cell<usize>>) {
    const ANSWER: &[u8] =
        b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 11\r\n\r\noverloaded\n";
    let mut events = Vec::new();
    loop {
        net.poll(&mut events).expect("poll");
        for event in events.drain(..) {
            match event {
                Event::Accept => drop(net.accept().expect("accept")),
                Event::Ready { token, .. } => match net.read(token, &mut [0; 4096]) {
                    Ok(1..) => {
                        let mut rest = ANSWER;
                        while let Ok(sent @ 1..) = net.write(token, rest) {
                            rest = &rest[sent..];
                        }
                        refused.update(|count| count + 1);
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Ok(_) | Err(_) => net.close(token),
                },
            }
        }
        rt.sleep(Duration::from_millis(1)).await;
    }
}

/// An overloaded member has not validated the handshake. The writes that it misses are stored as hints, and `/health`
/// reports no mismatch of settings.
#[test]
fn a_member_that_is_overloaded_is_down_and_nothing_else() {
    for seed in 0..4 {
        let town = Town::new(seed);
        let full = town.world.boot(ip_of(C), 1).remove(0);
        let net = full.net(&[address(C)]).expect("listen");
        let refused = Rc::default();
        full.spawn(refuse_all(full.clone(), net, Rc::clone(&refused)));
        town.boot(A);
        town.boot(B);
        town.world.run_for(SOON);
        assert!(refused.get() > 10, "SEED={seed}: {}", refused.get());
        town.until(A, "{\"name\":\"c:1\",\"state\":\"down\"}");
        assert_eq!(town.ask(A, &put("k", "v")), "200 OK", "SEED={seed}");
        town.world.run_for(Duration::from_secs(3));
        let kept = ["hints_kept", "dirty_slices"].map(|name| town.metric(A, name));
        assert_eq!(kept, [1, 0], "SEED={seed}");
    }
}

/// Kubernetes restarts the next node as soon as the previous one is ready. With W = R = 2 of three nodes, both running
/// nodes are needed, so a node must be usable once it reports that it is ready.
#[test]
fn a_rolling_restart_by_ready_loses_no_request_to_the_nodes_that_stay() {
    for seed in 0..8 {
        let town = with_majorities(seed).started();
        let mut asked = 0;
        let mut serve = |town: &Town, down: u16| {
            for node in [A, B, C].into_iter().filter(|node| *node != down) {
                asked += 1;
                let value = asked.to_string();
                let answer = town.ask(node, &put("k", &value));
                assert_eq!(
                    answer, "200 OK",
                    "SEED={seed} node {node} while {down} is away"
                );
                let answer = town.ask(node, &get("/get?key=k"));
                assert_eq!(answer, format!("200 {value}"), "SEED={seed} node {node}");
            }
        };
        for node in [A, B, C] {
            town.world.stop(ip_of(node));
            for _ in 0..100 {
                town.world.run_for(Duration::from_millis(30));
                serve(&town, node);
            }
            town.world.kill(ip_of(node));
            town.launch(node);
            while !town.ask(node, &get("/ready")).starts_with("200") {
                serve(&town, node);
            }
        }
    }
}

/// The failure detectors of the other nodes take longer to trust a member that fails repeatedly.
#[test]
fn a_node_that_was_restarted_several_times_is_used_once_it_is_ready() {
    for seed in 0..4 {
        let town = with_majorities(seed).started();
        for _ in 0..3 {
            town.world.kill(ip_of(A));
            town.world.run_for(Duration::from_secs(1));
            town.launch(A);
            while !town.ask(A, &get("/ready")).starts_with("200") {
                town.world.run_for(Duration::from_millis(50));
            }
        }
        town.world.kill(ip_of(B));
        town.world.run_for(Duration::from_millis(100));
        assert_eq!(town.ask(C, &put("k", "v")), "200 OK", "SEED={seed}");
    }
}

/// B forwards the conditional writes to the first replica of each key. A shuts down while some of them are in flight.
#[test]
fn conditional_writes_through_other_nodes_do_not_notice_a_stop() {
    for seed in 0..60 {
        let town = with_majorities(seed).started();
        let answers = Rc::new(RefCell::new(Vec::new()));
        for writer in 0..8 {
            let (rt, answers) = (town.client.clone(), answers.clone());
            town.client.spawn(async move {
                let mut client = Client::connect(&rt, address(B), seed);
                for n in 0..12 {
                    let request = put_with("if=absent", &format!("k{writer}.{n}"), "v");
                    let answer = client.ask(&request).await;
                    answers.borrow_mut().push(answer);
                }
            });
        }
        while answers.borrow().len() < 24 {
            town.world.run_for(Duration::from_millis(1));
        }
        town.stop(A);
        let mut answers = answers.take();
        assert_eq!(answers.len(), 96, "SEED={seed}");
        answers.dedup();
        assert_eq!(answers, ["200 OK"], "SEED={seed}");
    }
}

#[test]
fn a_member_that_hangs_holds_up_a_stop_only_briefly() {
    let town = Town::whole(1);
    town.world.pause(ip_of(B));
    town.world.stop(ip_of(A));
    town.world.run_for(Duration::from_secs(1));
    assert_eq!(town.setup(A).ended.borrow().len(), town.setup(A).cores);
}

/// Writes rows of 2 KB to all replicas, enough for many scan pages in each shard.
fn fill(town: &Town, rows: usize) {
    let value = "v".repeat(2_000);
    for first in (0..rows).step_by(50) {
        let items: Vec<String> = (first..first + 50)
            .map(|n| format!("{{\"key\":\"k{n:04}\",\"value\":\"{value}\"}}"))
            .collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let stored = town.ask(A, &post(&format!("/batch?w={}", town.copies), &body));
        assert_eq!(stored, "200 Batch Processed", "{}", town.seed());
    }
}

/// Sends a scan of all rows, without reading the response.
async fn begin_scan(town: &Town) -> Client {
    let mut client = Client::connect(&town.client, address(A), town.world.seed());
    client.send(get("/scan").as_bytes()).await;
    client
}

/// Reads the response to a scan, and asserts that it has `rows` rows.
fn end_scan(town: &Town, mut client: Client, rows: usize) {
    let answer = town.world.run(
        &town.client,
        async move { client.answer(Method::Get).await },
    );
    let seed = town.seed();
    let body = answer.strip_prefix("200 ").unwrap_or_else(|| {
        let start = answer.chars().take(100).collect::<String>();
        panic!("{seed}: {start}")
    });
    let got: BTreeMap<String, String> = serde_json::from_str(body).expect("complete JSON");
    assert_eq!(got.len(), rows, "{seed}");
}

/// A slow client keeps a scan open while the two other nodes are restarted in turn. With R = 2, the scan fails over
/// from one to the other.
#[test]
fn a_scan_outlives_the_restart_of_every_replica_that_it_reads() {
    const ROWS: usize = 3_000;
    for seed in 0..4 {
        let town = with_majorities(seed).started();
        fill(&town, ROWS);
        let mut client = town.world.run(&town.client, begin_scan(&town));
        for (round, node) in [B, C, B, C].into_iter().enumerate() {
            match round % 2 {
                0 => town.stop(node),
                _ => town.world.kill(ip_of(node)),
            }
            town.world
                .run(&town.client, client.take_more(ROWS / 6 * 2_000));
            town.boot(node);
            town.until(A, "\"status\":\"ok\"");
        }
        end_scan(&town, client, ROWS);
    }
}

/// Gives a stopped node twice as many shards.
fn double_shards(town: &Town, node: u16) {
    let (setup, disk) = (town.setup(node), town.world.disk(ip_of(node)));
    let count = setup.shards.replace(2 * setup.shards.get());
    let tree = |dir: &str, shard| Tree {
        dir: dir.into(),
        below: PathBuf::new(),
        owner: Owner {
            node: setup.uuid.get(),
            shard,
        },
    };
    let new_shard = |shard| NewShard {
        tree: tree("/new", shard),
        sources: shard / 2..shard / 2 + 1,
        added_rows: Vec::new(),
        is_required: true,
    };
    let layout = Layout {
        keys_per_block_max: 16,
        bloom: 10,
    };
    let rt = town.world.boot(ip_of(node), 1).remove(0);
    let written = town.world.run(&rt, async {
        let mut old = OldShards::new(&rt, count, layout, Path::new("/scratch")).await?;
        for shard in 0..count {
            old.load(&tree("/data", shard)).await?;
        }
        let new: Vec<NewShard> = (0..2 * count).map(new_shard).collect();
        old.write(&new, |row| Some(KeyHash::of(row.key)), &mut |_| {})
            .await
    });
    written.expect("nothing is damaged");
    town.world.kill(ip_of(node));
    let paths: Vec<PathBuf> = disk.files().into_iter().map(|(path, _)| path).collect();
    for path in paths.iter().filter(|path| path.starts_with("/data/shards")) {
        disk.remove(path);
    }
    for path in &paths {
        if let Ok(name) = path.strip_prefix("/new") {
            disk.write(
                &Path::new("/data").join(name),
                &disk.read(path).expect("it is listed"),
            );
        }
    }
}

/// The client reads nothing meanwhile, so the scan sends no request that would reveal that a member was down.
#[test]
fn a_scan_misses_no_row_of_members_that_return_with_more_shards() {
    const ROWS: usize = 3_000;
    let town = Town {
        copies: 2,
        ..Town::new(0)
    }
    .started();
    fill(&town, ROWS);
    let client = town.world.run(&town.client, begin_scan(&town));
    town.world.run_for(Duration::from_secs(1));
    for node in [B, C] {
        town.world.kill(ip_of(node));
        double_shards(&town, node);
        town.boot(node);
        town.until(A, "\"status\":\"ok\"");
    }
    end_scan(&town, client, ROWS);
}

/// A hung replica keeps its links open. The scan continues without it after `NETWORK_TIMEOUT`.
#[test]
fn a_scan_goes_on_without_a_replica_that_hangs() {
    for seed in 0..4 {
        let town = with_majorities(seed).started();
        fill(&town, 200);
        town.world.pause(ip_of(B));
        let client = town.world.run(&town.client, begin_scan(&town));
        end_scan(&town, client, 200);
    }
}
