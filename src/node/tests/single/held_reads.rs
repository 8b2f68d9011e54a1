//! Tests of reads that find as many reads waiting as their core allows.

use super::*;
use crate::base::limits::{READS_WAITING_MAX, STANDALONE_TIMEOUT};

/// Long enough for the simulated network to deliver everything that has been sent.
const DELIVERY: Duration = Duration::from_millis(200);
/// The reads that a new connection may have waiting.
const READS_PER_CONNECTION: usize = OUTPUT_BYTES_HIGH / READ_BYTES_GUESS;

fn connect(node: &TestNode) -> Client {
    Client::connect(&node.client, node.server(), node.world.seed())
}

/// Returns a node with one core, whose key `disk` is in no cache, and whose key `memory` is in the memtable.
fn node_with_cold_key() -> TestNode {
    let node = TestNode::new(1, 1, 1);
    node.world.widen_sockets();
    let config_without_cache = || {
        let mut config = config(1);
        config.cache_bytes = 0;
        config.cache_growth.bytes_max = 0;
        config
    };
    let announced = start(node.world.boot(SERVER, 1), config_without_cache, &node.log, &node.core_results);
    until_announced(&node.world, &announced);
    node.assert_pipelined(&[(put("disk", "d"), "200 OK"), (post("/compact", ""), "20")]);
    node.world.run_for(Duration::from_secs(5));
    node.assert_pipelined(&[(put("memory", "m"), "200 OK")]);
    node
}

/// Slows the disk down, and has as many reads wait for it as the core allows.
async fn fill_with_reads(node: &TestNode, disk_delay: Duration) -> Vec<Client> {
    node.world.disk(SERVER).slow_down(disk_delay);
    let mut clients: Vec<Client> = (0..READS_WAITING_MAX / READS_PER_CONNECTION).map(|_| connect(node)).collect();
    node.client.sleep(DELIVERY).await;
    for client in &mut clients {
        client.send(get("/get?key=disk").repeat(READS_PER_CONNECTION).as_bytes()).await;
    }
    node.client.sleep(DELIVERY).await;
    clients
}

#[test]
fn more_pipelined_reads_of_other_cores_than_may_wait_are_all_answered_in_order() {
    const DEPTH: usize = 24;
    let node = TestNode::new(1, 2, 2);
    node.world.widen_sockets();
    let keys: Vec<String> = (0..DEPTH).map(|number| format!("k{number}")).collect();
    let mut requests: String = keys.iter().map(|key| get(&format!("/get?key={key}"))).collect();
    requests += &get("/mget?key=k0&key=k1&key=k2&key=k3");
    node.client(async |client: &mut Client| {
        for key in &keys {
            assert_eq!(client.request(&put(key, key)).await, "200 OK");
        }
        let mut clients: Vec<Client> = (0..300).map(|_| connect(&node)).collect();
        client.rt.sleep(DELIVERY).await;
        node.world.pause(SERVER);
        for client in &mut clients {
            client.send(requests.as_bytes()).await;
        }
        client.rt.sleep(DELIVERY).await;
        node.world.resume(SERVER);
        for client in &mut clients {
            for key in &keys {
                assert_eq!(client.read_response(Method::Get).await, format!("200 {key}"));
            }
            assert!(client.read_response(Method::Get).await.ends_with("\"k3\":\"k3\"}\n"));
        }
        let metrics = client.request(&get("/metrics")).await;
        assert!(metrics.contains(&format!("\"reads\":{},", clients.len() * (DEPTH + 4))), "{metrics}");
    });
}

#[test]
fn a_held_read_gets_its_turn_and_delays_no_other_connection() {
    let node = node_with_cold_key();
    node.client(async |other: &mut Client| {
        let _filling = fill_with_reads(&node, STANDALONE_TIMEOUT / 2).await;
        let [mut single, mut multi] = [connect(&node), connect(&node)];
        single.send(get("/get?key=disk").as_bytes()).await;
        multi.send(get("/mget?key=disk&key=memory").as_bytes()).await;
        assert_eq!(other.request(&get("/get?key=memory")).await, "200 m");
        assert_eq!(other.request(&get("/mget?key=memory")).await, "200 {\"memory\":\"m\"}\n");
        assert!(other.request(&get("/health")).await.starts_with("200 "));
        assert!(single.receive_for(DELIVERY).await.is_empty());
        node.world.disk(SERVER).slow_down(Duration::ZERO);
        assert_eq!(single.read_response(Method::Get).await, "200 d");
        assert_eq!(multi.read_response(Method::Get).await, "200 {\"disk\":\"d\",\"memory\":\"m\"}\n");
    });
}

#[test]
fn a_read_that_times_out_is_refused_with_those_behind_it_but_later_ones_wait_again() {
    let node = node_with_cold_key();
    node.client(async |client: &mut Client| {
        let _filling = fill_with_reads(&node, 10 * STANDALONE_TIMEOUT).await;
        let requests = [get("/get?key=disk"), get("/mget?key=disk"), get("/get?key=disk"), get("/get?key=memory")];
        for _ in 0..2 {
            let sent_at = client.rt.now();
            client.send(requests.concat().as_bytes()).await;
            for status in ["503", "503", "503", "200"] {
                let response = client.read_response(Method::Get).await;
                assert!(response.starts_with(status), "{response}");
            }
            let waited = client.rt.now().since(sent_at);
            assert!((STANDALONE_TIMEOUT..2 * STANDALONE_TIMEOUT).contains(&waited), "{waited:?} of simulated time");
        }
    });
}

#[test]
fn a_write_behind_a_long_hold_is_refused_if_its_client_has_given_up() {
    let node = node_with_cold_key();
    node.client(async |patient: &mut Client| {
        let _filling = fill_with_reads(&node, 2 * STANDALONE_TIMEOUT).await;
        let mut gone = connect(&node);
        gone.send((get("/get?key=disk") + &put("gone", "v")).as_bytes()).await;
        gone.net.shutdown_write(gone.token);
        patient.send((get("/get?key=disk") + &put("patient", "v")).as_bytes()).await;
        node.world.disk(SERVER).slow_down(Duration::ZERO);
        for (client, status) in [(&mut gone, "503"), (&mut *patient, "200")] {
            assert!(client.read_response(Method::Get).await.starts_with("503"));
            let response = client.read_response(Method::Post).await;
            assert!(response.starts_with(status), "{response}");
        }
        assert_eq!(patient.request(&get("/get?key=gone")).await, "404 Not Found\n");
    });
}
