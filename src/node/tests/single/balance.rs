//! Tests that new connections move to the cores that have few.

use super::*;
use crate::base::limits::STALL_MIN;

/// Long enough for the simulated network to deliver everything that has been sent.
const DELIVERY: Duration = Duration::from_millis(200);

/// Returns a node, and the runtime of one of its cores.
fn node_with_runtime(seed: u64, cores: usize) -> (TestNode, Rt) {
    let node = TestNode::new(seed, cores, 2);
    let runtimes = node.world.boot(SERVER, cores);
    let rt = runtimes[0].clone();
    let announced = start(runtimes, || config(2), &node.log, &node.core_results);
    until_announced(&node.world, &announced);
    (node, rt)
}

fn connections_by_core(node: &TestNode, rt: &Rt) -> Vec<usize> {
    (0..node.cores.get()).map(|core| rt.core_loads().of(core).connections()).collect()
}

/// Opens connections one after the other, and writes a key through each.
fn connect_in_turn(node: &TestNode, count: usize) -> Vec<Client> {
    node.world.run(&node.client, async {
        let mut clients = Vec::new();
        for _ in 0..count {
            let mut client = Client::connect(&node.client, node.server(), node.world.seed());
            assert_eq!(client.request(&put("k", "v")).await, "200 OK");
            clients.push(client);
        }
        clients
    })
}

#[test]
fn each_core_gets_one_of_as_many_connections_and_knows_its_address() {
    for seed in seeds(8) {
        let (node, rt) = node_with_runtime(seed, 8);
        let _clients = connect_in_turn(&node, 8);
        assert_eq!(connections_by_core(&node, &rt), [1; 8], "SEED={seed}");
        let top = node.client(async |client: &mut Client| client.request(&get("/top")).await);
        let only_client =
            format!(r#""clients":[{{"client":"{}","name":null,"reads":0,"writes":8}}]"#, World::ip(CLIENT));
        assert!(top.contains(&only_client), "SEED={seed}: {top}");
    }
}

#[test]
fn no_connection_moves_to_a_core_that_lags() {
    let mut kept_connections = 0;
    for seed in seeds(8).chain(100..110) {
        let (node, rt) = node_with_runtime(seed, 2);
        node.world.run(&node.client, async {
            let _first = Client::connect(&node.client, node.server(), seed);
            node.client.sleep(DELIVERY).await;
            let idle = connections_by_core(&node, &rt).iter().position(|count| *count == 0).expect("there are two");
            // The idle core appears to be stuck in an iteration.
            rt.core_loads().of(idle).on_iteration(rt.now());
            node.client.sleep(DELIVERY).await;
            let _second = Client::connect(&node.client, node.server(), seed);
            node.client.sleep(DELIVERY).await;
            // The network may have given the connection to the idle core.
            kept_connections += usize::from(connections_by_core(&node, &rt).contains(&2));
        });
    }
    assert!(kept_connections > 0);
}

#[test]
fn a_connection_that_moves_after_a_stall_keeps_its_mark() {
    for seed in seeds(8) {
        let (node, _) = node_with_runtime(seed, 8);
        // Their timeouts make every core notice the stall.
        let _open = connect_in_turn(&node, 8);
        node.world.run(&node.client, async {
            node.world.pause(SERVER);
            let mut clients: Vec<Client> =
                (0..16).map(|_| Client::connect(&node.client, node.server(), seed)).collect();
            for client in &mut clients {
                client.send(put("late", "v").as_bytes()).await;
                client.net.shutdown_write(client.token);
            }
            node.client.sleep(IDLE_TIMEOUT + 2 * STALL_MIN).await;
            node.world.resume(SERVER);
            for client in &mut clients {
                let response = client.read_response(Method::Post).await;
                assert!(response.starts_with("503"), "SEED={seed}: {response}");
            }
        });
    }
}

#[test]
fn a_connection_that_is_moving_when_the_node_stops_is_served() {
    for seed in seeds(20) {
        let (node, rt) = node_with_runtime(seed, 8);
        node.world.run(&node.client, async {
            node.world.pause(SERVER);
            let mut clients: Vec<Client> = (0..8).map(|_| Client::connect(&node.client, node.server(), seed)).collect();
            for client in &mut clients {
                client.send(put("k", "v").as_bytes()).await;
            }
            node.client.sleep(DELIVERY).await;
            node.world.resume(SERVER);
            let until = rt.now() + DELIVERY;
            while rt.now() < until && (0..8).all(|core| rt.core_loads().of(core).connections() == 0) {
                node.client.yield_now().await;
            }
            node.world.stop(SERVER);
            for client in &mut clients {
                let response = client.read_response(Method::Post).await;
                assert!(response.starts_with("200"), "SEED={seed}: {response}");
            }
        });
        assert!(node.stop(SHUTDOWN_GRACE / 2), "SEED={seed}");
    }
}
