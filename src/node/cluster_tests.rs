//! Tests of a simulated cluster of three nodes, with N=3 unless a test changes it. This file covers member identities,
//! handshakes, anti-entropy, read failover and address changes. The submodules cover the other topics.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::run;
use super::tests::{Client, PORT, get, post, put};
use crate::base::limits::OUTPUT_BYTES_HIGH;
use crate::rt::mesh::mesh;
use crate::rt::sim::World;
use crate::wire::frame;
use crate::wire::hello::Hello;
use crate::wire::message::Message;
use crate::wire::proof::Secret;

mod clocks_tests;
mod copies_tests;
mod damage_tests;
mod doors_tests;
mod healing_tests;
mod members_tests;
mod moves_tests;
mod order_tests;
mod pulse_tests;
mod purge_tests;
mod start_tests;
mod stop_tests;
mod town;
mod watch_tests;

use self::town::*;

/// Asserts that a node with a new, unaccepted disk rejects all client requests, and that its errors name the remedy.
fn gets_nothing_from(town: &Town, node: u16) {
    for request in [
        put("k1", "w"),
        get("/get?key=k1"),
        get("/scan"),
        post("/delete?key=k1", ""),
        post("/batch", "{\"items\":[{\"key\":\"k1\",\"value\":\"w\"}]}"),
    ] {
        let refused = town.ask(node, &request);
        assert!(refused.starts_with("503 "), "{refused}");
        let remedy = "start each member that refuses it once with -accept-member b:1";
        assert!(refused.contains(remedy), "{refused}");
        let json = request.replacen("\r\n", "\r\nAccept: application/json\r\n", 1);
        let refused = town.ask(node, &json);
        assert!(refused.contains("\"error\":\"not_accepted\""), "{refused}");
        let writes = !request.starts_with("GET");
        let outcome = refused.contains("\"outcome\":\"not_applied\"");
        assert_eq!(outcome, writes, "{refused}");
    }
}

#[test]
fn a_member_with_a_new_disk_is_refused_until_it_is_accepted_and_then_sent_everything() {
    for seed in 0..6 {
        let town = Town::whole(seed);
        for n in 0..40 {
            let request = put(&format!("k{n}"), "v");
            let request = request.replace("/put ", "/put?consistency=all ");
            assert_eq!(town.ask(A, &request), "200 OK", "SEED={seed}");
        }
        assert!(town.file(A, "MEMBERS").contains(&uuid(101)), "SEED={seed}");
        town.wipe(B, 201);
        town.boot(B);
        for node in [A, B, C] {
            town.until(node, "\"status\":\"mismatch\"");
        }
        for node in [A, C] {
            town.until(node, "{\"name\":\"b:1\",\"state\":\"mismatch\"}");
            let me = NAMES[usize::from(node)];
            let remedy = format!("start {me} once with -accept-member b:1");
            assert!(town.logged(node, &remedy), "SEED={seed}");
            let heard = town.setup(B).log.borrow().clone();
            assert!(
                town.logged(B, &remedy),
                "SEED={seed}: the new node logs it too, {heard:#?}"
            );
        }
        // A write that a rejected member misses marks its slice dirty, and stores no hint.
        let one = put_with("consistency=one", "k40", "v");
        assert_eq!(town.ask(A, &one), "200 OK", "SEED={seed}");
        town.world.run_for(Duration::from_secs(5));
        let noted = ["hints_kept", "hint_bytes", "dirty_slices"].map(|name| town.metric(A, name));
        assert_eq!(noted, [0, 0, 1], "SEED={seed}");
        gets_nothing_from(&town, B);
        // The identities of members survive a restart, and the rejected member counts towards no write quorum.
        town.boot(A);
        town.until(A, "{\"name\":\"b:1\",\"state\":\"mismatch\"}");
        town.until(A, "{\"name\":\"c:1\",\"state\":\"up\"}");
        let all = post("/delete?key=none&consistency=all", "");
        let refused = town.ask(A, &all);
        assert!(
            refused.starts_with("503 2 of the 3"),
            "SEED={seed}: {refused}"
        );
        let refused = town.ask(A, &get("/get?key=k1&consistency=all"));
        let want = "503 too few replicas can be read: 2 of the 3 needed\n";
        assert_eq!(refused, want, "SEED={seed}");
        assert!(town.file(A, "MEMBERS").contains(&uuid(101)), "SEED={seed}");

        for node in [A, C] {
            town.boot_accepting(node, B);
        }
        for node in [A, B, C] {
            town.until(node, "\"status\":\"ok\"");
        }
        town.world.run_for(3 * SOON);
        assert!(town.file(A, "MEMBERS").contains(&uuid(201)), "SEED={seed}");
        // The new disk's identity is now stored, so it need not be accepted again.
        town.boot(A);
        town.until(A, "\"status\":\"ok\"");
        town.world.kill(ip_of(A));
        town.world.kill(ip_of(C));
        town.until(B, "\"status\":\"degraded\"");
        for n in 0..=40 {
            let answer = town.ask(B, &get(&format!("/get?key=k{n}")));
            assert_eq!(answer, "200 v", "SEED={seed} k{n}");
        }
    }
}

/// A has accepted B's new disk, but shares no key with B and so has nothing to send it. C still rejects B, and may have
/// rows that B lacks. Until C accepts B, A must not trust B's response that a key does not exist.
#[test]
fn a_new_disk_that_some_member_refuses_tells_nobody_what_is_absent() {
    for seed in 0..4 {
        let mut town = Town::new(seed);
        town.copies = 1;
        let town = town.started();
        for n in 0..20 {
            assert_eq!(town.ask(A, &put(&format!("k{n}"), "v")), "200 OK");
        }
        town.wipe(B, 201);
        town.boot(B);
        town.boot_accepting(A, B);
        town.until(A, "{\"name\":\"b:1\",\"state\":\"up\"}");
        town.until(B, "{\"name\":\"a:1\",\"state\":\"up\"}");
        let mut refused = 0;
        for n in 0..20 {
            let got = town.ask(A, &get(&format!("/get?key=k{n}")));
            assert!(!got.starts_with("404 "), "SEED={seed} k{n}: {got}");
            refused += u32::from(got.starts_with("503 "));
        }
        let scan = town.ask(A, &get("/scan"));
        assert!(!scan.starts_with("200 "), "SEED={seed}: {scan}");
        assert!((2..15).contains(&refused), "SEED={seed}: {refused}");
        town.boot_accepting(C, B);
        (A..=C).for_each(|node| town.until(node, "\"status\":\"ok\""));
        let gone = |n: &u32| {
            town.ask(A, &get(&format!("/get?key=k{n}")))
                .starts_with("404 ")
        };
        assert_eq!((0..20).filter(gone).count() as u32, refused, "SEED={seed}");
    }
}

/// Writes this many keys, starting with `k0`, with values of 300 bytes. `level` is the query parameter that sets the
/// consistency level.
fn fill(town: &Town, node: u16, level: &str, keys: usize) {
    let value = "v".repeat(300);
    for first in (0..keys).step_by(200) {
        let items: Vec<String> = (first..first + 200)
            .map(|n| format!("{{\"key\":\"k{n}\",\"value\":\"{value}\"}}"))
            .collect();
        let body = format!("{{\"items\":[{}]}}", items.join(","));
        let done = town.ask(node, &post(&format!("/batch?{level}"), &body));
        assert_eq!(done, "200 Batch Processed", "{}", town.seed());
    }
}

#[test]
fn a_member_that_dies_while_it_is_sent_everything_gets_the_rest() {
    // Each shard needs more than one page, so that the member dies in the middle of the transfer.
    const KEYS: usize = 2400;
    let mut midway = 0;
    for seed in 0..10 {
        let town = Town::whole(seed);
        fill(&town, A, "consistency=all", KEYS);
        let value = "v".repeat(300);
        town.world.kill(ip_of(C));
        town.wipe(B, 201);
        town.boot(B);
        town.boot_accepting(A, B);
        for round in 0..3 {
            let before = town.metric(B, "memtable_bytes");
            for _ in 0..5_000 {
                if town.metric(B, "memtable_bytes") > before {
                    break;
                }
                town.world.run_for(Duration::from_millis(1));
            }
            midway += u32::from(town.metric(A, "dirty_slices") > 0);
            match round {
                0 => town.world.crash(ip_of(B)),
                1 => town.world.kill(ip_of(B)),
                // The sender must remember after a restart what remains to be sent.
                _ => town.world.crash(ip_of(A)),
            }
            // The transfer resumes as soon as the member is reachable, long before it serves clients.
            let again = if round == 2 { A } else { B };
            town.launch(again);
            town.ask_early(again, &get("/health"));
        }
        town.until(A, "{\"name\":\"b:1\",\"state\":\"up\"}");
        town.world.run_for(SOON);
        assert_eq!(town.metric(A, "dirty_slices"), 0, "SEED={seed}");
        town.world.kill(ip_of(A));
        town.until(B, "\"status\":\"degraded\"");
        for n in 0..KEYS {
            let answer = town.ask(B, &get(&format!("/get?key=k{n}")));
            assert_eq!(answer, format!("200 {value}"), "SEED={seed} k{n}");
        }
    }
    assert!(midway > 10, "{midway} deaths came midway");
}

/// A node learns only from its peers that it has lost its disk. Until it has reached them, it must not serve data.
#[test]
fn a_new_data_directory_answers_nobody_before_the_members_are_heard() {
    for seed in 0..6 {
        let town = Town::whole(seed);
        let all = put_with("consistency=all", "k", "v");
        assert_eq!(town.ask(A, &all), "200 OK", "SEED={seed}");
        town.wipe(B, 201);
        for other in [A, C] {
            town.world.partition(ip_of(other), ip_of(B));
            town.world.partition(ip_of(B), ip_of(other));
        }
        let announced = town.launch(B);
        town.world.run_for(Duration::from_millis(700));
        let ready = town.ask(B, &get("/ready"));
        assert!(
            ready.starts_with("503 ") && ready.contains("joining"),
            "SEED={seed}: {ready}"
        );
        assert!(!announced.get(), "SEED={seed}");
        town.world.heal();
        // The request waits until the peers respond. They know this node with a different data directory.
        for _ in 0..20 {
            let answer = town.ask(B, &get("/get?key=k"));
            assert!(
                answer.contains("-accept-member b:1"),
                "SEED={seed}: {answer}"
            );
            town.world.run_for(Duration::from_millis(50));
        }
        assert!(announced.get(), "SEED={seed}");
        // If no peer is reachable, the node serves what it has, because it cannot be distinguished from the first node
        // of a new cluster.
        for other in [A, C] {
            town.world.kill(ip_of(other));
        }
        town.boot(B);
        assert!(
            town.ask(B, &get("/get?key=k")).starts_with("404"),
            "SEED={seed}"
        );
    }
}

#[test]
fn what_an_accepted_member_lacks_is_noted_before_it_is_known() {
    let mut missing = 0;
    for seed in 0..6 {
        let town = Town::whole(seed);
        let request = put_with("consistency=all", "k", "v");
        assert_eq!(town.ask(A, &request), "200 OK", "SEED={seed}");
        for node in [A, C] {
            town.stop(node);
        }
        town.wipe(B, 201);
        // B is not running yet when A accepts it, and A crashes as soon as it has stored B's new identity.
        town.boot_accepting(A, B);
        town.launch(B);
        while !town.file(A, "MEMBERS").contains(&uuid(201)) {
            town.world.run_for(Duration::from_millis(1));
        }
        town.world.crash(ip_of(A));
        let answer = town.ask_early(B, &get("/get?key=k"));
        missing += u32::from(!answer.starts_with("200"));
        town.boot(A);
        town.until(A, "{\"name\":\"b:1\",\"state\":\"up\"}");
        town.world.run_for(3 * SOON);
        town.world.kill(ip_of(A));
        town.until(B, "\"status\":\"degraded\"");
        assert_eq!(town.ask(B, &get("/get?key=k")), "200 v", "SEED={seed}");
    }
    assert!(missing > 0, "the crash came too late in every world");
}

#[test]
fn two_names_with_one_data_directory_are_refused() {
    for seed in 0..6 {
        let town = Town::new(seed);
        town.boot(A);
        town.boot(B);
        town.until(A, "{\"name\":\"b:1\",\"state\":\"up\"}");
        town.wipe(C, 101);
        town.boot(C);
        town.until(A, "{\"name\":\"c:1\",\"state\":\"mismatch\"}");
        assert!(
            town.logged(A, "c:1 and b:1 have one data directory"),
            "SEED={seed}"
        );
        town.until(A, "{\"name\":\"b:1\",\"state\":\"up\"}");
        assert!(!town.file(A, "MEMBERS").contains("\"c:1\":"), "SEED={seed}");
    }
}

#[test]
fn a_disk_that_refuses_members_is_asked_again() {
    for seed in 0..6 {
        let town = Town::new(seed);
        town.boot(A);
        let disk = town.world.disk(ip_of(A));
        disk.set_capacity(0);
        town.boot(B);
        town.until(A, "{\"name\":\"b:1\",\"state\":\"up\"}");
        town.world.run_for(SOON);
        assert!(town.logged(A, "MEMBERS cannot be written"), "SEED={seed}");
        assert!(!town.file(A, "MEMBERS").contains(&uuid(101)), "SEED={seed}");
        disk.heal();
        town.world.run_for(SOON);
        assert!(town.file(A, "MEMBERS").contains(&uuid(101)), "SEED={seed}");
    }
}

/// The peers must report the lost disk, and not only the mismatched setting, because the node would otherwise serve.
#[test]
fn a_member_that_lost_its_disk_and_a_setting_serves_nothing() {
    for seed in 0..4 {
        let mut town = Town::whole(seed);
        town.wipe(B, 201);
        town.copies = 2;
        town.boot(B);
        town.until(B, "\"status\":\"mismatch\"");
        gets_nothing_from(&town, B);
    }
}

/// The replicas have different numbers of shards, the node that stored the hints has lost them, and no read triggers a
/// read repair.
#[test]
fn what_no_hint_holds_is_found_by_comparison() {
    for seed in 0..6 {
        let mut town = Town::new(seed);
        town.repair_every = Some(Duration::from_secs(5));
        town.on_disk = seed % 2 == 0;
        for (node, shards) in [(B, 2), (C, 5)] {
            town.setup(node).shards.set(shards);
            town.wipe(node, town.setup(node).uuid.get());
        }
        let town = town.started();
        let write = |at: u32, value: &str| {
            let put = put(&format!("key{at}"), value);
            let told = town.ask(A, &put);
            assert!(told.starts_with("200 "), "SEED={seed}: {told}");
        };
        (0..30).for_each(|at| write(at, "old"));
        town.world.run_for(SOON);
        town.stop(C);
        town.until(A, "\"state\":\"down\"");
        (20..60).for_each(|at| write(at, "new"));
        let deleted = town.ask(A, &post("/delete?key=key0", ""));
        assert!(deleted.starts_with("200 "), "SEED={seed}: {deleted}");
        town.stop(A);
        town.lose_hints(A);
        town.boot(A);
        town.boot(C);
        town.until(C, "\"status\":\"ok\"");
        town.world.run_for(2 * SOON);
        assert_eq!(town.metric(A, "hints_replayed"), 0, "SEED={seed}");
        let repaired = town.metric(A, "rows_repaired") + town.metric(B, "rows_repaired");
        // A and B may both have sent the same row.
        assert!((41..=82).contains(&repaired), "SEED={seed}: {repaired}");
        for at in 0..60 {
            let got = town.ask(C, &get(&format!("/get?r=1&key=key{at}")));
            let wanted = match at {
                0 => "404 ",
                1..20 => "old",
                _ => "new",
            };
            assert!(got.contains(wanted), "SEED={seed} key{at}: {got}");
        }
        let before = town.metric(A, "repair_passes");
        town.world.run_for(SOON);
        assert!(town.metric(A, "repair_passes") > before, "SEED={seed}");
        let after = town.metric(A, "rows_repaired") + town.metric(B, "rows_repaired");
        assert_eq!(after, repaired, "SEED={seed}: equal now");
    }
}

/// A corrupt block on the coordinator must not determine the response when other replicas have the row.
#[test]
fn what_this_node_cannot_read_comes_from_another_replica() {
    for seed in 0..4 {
        let mut town = Town::new(seed);
        town.on_disk = true;
        let town = town.started();
        let key = |at: u32| format!("key{at}");
        let value = "v".repeat(300);
        for at in 0..60 {
            let body = format!("{{\"key\":\"{}\",\"value\":\"{value}\"}}", key(at));
            let put = post("/put?w=3", &body);
            let told = town.ask(A, &put);
            assert!(told.starts_with("200 "), "SEED={seed}: {told}");
        }
        town.world.run_for(SOON);
        town.world.disk(ip_of(A)).rot_reads("/sst/", 1);
        for at in 0..60 {
            let got = town.ask(A, &get(&format!("/get?r=1&key={}", key(at))));
            assert!(
                got.starts_with("200 ") && got.contains(&value),
                "SEED={seed}: {got}"
            );
        }
        assert!(town.world.disk(ip_of(A)).rotten_reads() > 20, "SEED={seed}");
        town.world.disk(ip_of(A)).end_rot();
        // These rows exist only on A. Their absence on the other replicas must not be returned as "not found".
        town.stop(B);
        town.stop(C);
        for at in 60..90 {
            let told = town.ask(A, &put(&key(at), &value));
            assert!(told.starts_with("200 "), "SEED={seed}: {told}");
        }
        town.world.run_for(SOON);
        town.stop(A);
        town.lose_hints(A);
        (A..=C).for_each(|node| town.boot(node));
        (A..=C).for_each(|node| town.until(node, "\"status\":\"ok\""));
        town.world.disk(ip_of(A)).rot_reads("/sst/", 1);
        let got: Vec<String> = (60..90)
            .map(|at| town.ask(A, &get(&format!("/get?r=1&key={}", key(at)))))
            .collect();
        let unreadable = got.iter().filter(|got| got.starts_with("500 ")).count();
        assert!(unreadable > 5, "SEED={seed}: {got:#?}");
        assert!(
            !got.iter().any(|got| got.starts_with("404 ")),
            "SEED={seed}: {got:#?}"
        );
        // Without the other replicas, an unreadable row is an error and never a 404.
        town.world.kill(ip_of(B));
        town.world.kill(ip_of(C));
        let alone: Vec<String> = (0..60)
            .map(|at| town.ask(A, &get(&format!("/get?r=1&key={}", key(at)))))
            .collect();
        assert!(
            alone.iter().any(|got| got.starts_with("50")),
            "SEED={seed}: {alone:#?}"
        );
        assert!(
            !alone.iter().any(|got| got.starts_with("404 ")),
            "SEED={seed}: {alone:#?}"
        );
    }
}

/// Returns the HTTP upgrade request with which B opens a link to A.
fn dial(town: &Town) -> String {
    let topology = town.config(B).cluster.expect("a member").topology;
    let hello = Hello {
        from: NAMES[1],
        to: NAMES[0],
        node: town.setup(B).uuid.get(),
        core: 0,
        topology: topology.digest(),
        fields: &topology.fields(),
        nonce: town.world.seed(),
        secret: town.secret.is_some(),
    };
    String::from_utf8(hello.request_head("a")).expect("text")
}

/// The client connects under the name of a member, but does not know the cluster secret.
#[test]
fn a_stranger_is_turned_away_by_the_length_of_its_frame() {
    let mut town = Town::new(1);
    town.secret = Secret::new(b"correct horse battery").ok();
    let town = town.started();
    let mut long = Vec::new();
    let message = Message::Read {
        key: &[b'k'; 1000],
        digest_only: true,
    };
    frame::put(&mut long, 1, &message);
    let (rt, dial) = (town.client.clone(), dial(&town));
    town.world.run(&town.client, async move {
        let mut client = Client::connect(&rt, address(A), 1);
        assert_eq!(client.ask(&dial).await, "101 ");
        client.send(&long[..500]).await;
        client.until_closed().await;
    });
    assert!(town.logged(A, "link of peer b:1: it sent an invalid frame: Length("));
}

/// A member sends its handshake on a connection that still has a large response pending. The handshake waits until the
/// output has drained, and is then validated like any other.
#[test]
fn a_member_that_dials_behind_a_large_answer_is_heard() {
    let mut welcomed = 0;
    for seed in 0..8 {
        let town = Town::whole(seed);
        town.world.widen_sockets();
        let value = "v".repeat(OUTPUT_BYTES_HIGH + 1);
        assert_eq!(town.ask(A, &put("large", &value)), "200 OK");
        assert_eq!(town.ask(A, &put("small", "s")), "200 OK");
        let (rt, both) = (town.client.clone(), get("/get?key=large") + &dial(&town));
        let answer = town.world.run(&town.client, async move {
            let mut client = Client::connect(&rt, address(A), seed);
            assert!(client.ask(&both).await.ends_with(&value), "SEED={seed}");
            client.ask("").await
        });
        welcomed += usize::from(answer == "101 ");
        let refused = answer.contains("requests came before the upgrade");
        assert!(refused || answer == "101 ", "SEED={seed}: {answer}");
        assert_eq!(town.ask(A, &get("/get?key=small")), "200 s");
    }
    assert!(welcomed > 0);
}

/// Each event is logged once, however many cores detect it.
#[test]
fn the_log_has_one_line_when_a_peer_goes_and_one_when_it_is_back() {
    for seed in [1, 3, 5] {
        let town = Town::whole(seed);
        let down = "{\"name\":\"b:1\",\"state\":\"down\"}";
        // The members start one after another, which is logged too.
        town.world.run_for(SOON);
        town.setup(A).log.borrow_mut().clear();
        match seed % 3 {
            0 => town.world.crash(ip_of(B)),
            1 => town.stop(B),
            _ => {
                town.world.partition(ip_of(A), ip_of(B));
                town.world.partition(ip_of(B), ip_of(A));
            }
        }
        town.until(A, down);
        town.world.run_for(SOON);
        match seed % 3 {
            2 => town.world.heal(),
            _ => town.boot(B),
        }
        town.until(A, "\"status\":\"ok\"");
        town.world.run_for(SOON);
        let log = town.setup(A).log.borrow();
        assert_eq!(log.len(), 2, "SEED={seed}: {log:#?}");
        assert!(
            log[0].starts_with("peer b:1 is down: "),
            "SEED={seed}: {log:#?}"
        );
        assert!(
            log[1].starts_with("peer b:1 is back after "),
            "SEED={seed}: {log:#?}"
        );
    }
}

#[test]
fn a_member_is_found_when_its_address_becomes_known_and_when_it_moves() {
    for seed in 0..6 {
        let mut town = Town::new(seed);
        let nowhere = SocketAddr::new(World::ip(77), PORT);
        town.nodes[usize::from(A)].book = [vec![], vec![], vec![nowhere]].into_iter().collect();
        for node in [A, B, C] {
            town.boot(node);
        }
        town.until(B, "\"status\":\"ok\"");
        let down = |name: &str| format!("{{\"name\":\"{name}\",\"state\":\"down\"}}");
        town.until(A, &down("b:1"));
        town.until(A, &down("c:1"));
        let book = &town.setup(A).book;
        let wanted = book.take_wanted();
        assert!(wanted.contains(&usize::from(C)), "SEED={seed}: {wanted:?}");
        assert!(book.set(usize::from(B), vec![address(B)]));
        assert!(book.set(usize::from(C), vec![address(C)]));
        town.until(A, "\"status\":\"ok\"");
        // The addresses of members that are up are not resolved again. A's own address stays requested, because its
        // cache has none.
        book.take_wanted();
        town.world.run_for(SOON);
        assert_eq!(book.take_wanted(), [usize::from(A)], "SEED={seed}");
    }
}
