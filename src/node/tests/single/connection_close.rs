//! Tests of how client connections end: closes, timeouts, resets and graceful shutdown.

use super::*;
use crate::base::limits::{LINGER_TIMEOUT, SHUTDOWN_DRAIN_PERIOD};
use crate::base::test_size::seeds;

#[test]
fn connections_close_on_request_and_half_closed_ones_get_their_responses() {
    for seed in seeds(20) {
        let node = TestNode::new(seed, 2, 2);
        node.client(async |client: &mut Client| {
            let close = "GET /get?key=a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
            assert_eq!(client.request(close).await, "404 close Not Found\n", "SEED={seed}");
            assert!(!client.until_closed().await, "SEED={seed}");
        });
        node.client(async |client: &mut Client| {
            let old = "GET /scan HTTP/1.0\r\n\r\n";
            assert_eq!(client.request(old).await, "200 close {}\n", "SEED={seed}");
            client.until_closed().await;
        });
        node.client(async |client: &mut Client| {
            let both = [put("a", "1"), get("/get?key=a")].concat();
            client.send(both.as_bytes()).await;
            client.net.shutdown_write(client.token);
            assert_eq!(client.read_response(Method::Get).await, "200 OK", "SEED={seed}");
            // The response says `close`, unless the client's FIN arrived after the response was sent.
            let response = client.read_response(Method::Get).await;
            assert_eq!(response.replace(" close", ""), "200 1", "SEED={seed}");
            assert!(!client.until_closed().await, "SEED={seed}");
        });
        // A request with an incomplete body stores nothing.
        node.client(async |client: &mut Client| {
            let half = put("half", "1");
            client.send(&half.as_bytes()[..half.len() - 1]).await;
            client.net.shutdown_write(client.token);
            client.until_closed().await;
            assert_eq!(client.input, b"", "SEED={seed}");
        });
        let after = node.client(async |client: &mut Client| client.request(&get("/get?key=half")).await);
        assert_eq!(after, "404 Not Found\n", "SEED={seed}");
    }
}

#[test]
fn the_last_response_says_close_if_the_client_has_half_closed_before() {
    for seed in seeds(20) {
        let node = TestNode::new(seed, 2, 2);
        node.world.widen_sockets();
        node.client(async |client: &mut Client| {
            // The node is paused until both requests and the FIN have arrived. The second request is no read,
            // because the node does not read from a connection whose read waits for a write.
            node.world.pause(SERVER);
            let both = [put("a", "1"), put("b", "2")].concat();
            client.send(both.as_bytes()).await;
            client.net.shutdown_write(client.token);
            client.rt.sleep(Duration::from_millis(200)).await;
            node.world.resume(SERVER);
            for expected in ["200 OK", "200 close OK"] {
                let response = client.read_response(Method::Get).await;
                assert_eq!(response, expected, "SEED={seed}");
            }
        });
    }
}

#[test]
fn expect_100_continue_gets_an_interim_response_or_an_early_error() {
    for seed in seeds(20) {
        let node = TestNode::new(seed, 2, 2);
        node.client(async |client: &mut Client| {
            let body = "{\"key\":\"a\",\"value\":\"1\"}";
            let head = format!(
                "POST /put HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            // The response to an earlier pipelined write must precede the 100.
            client.send(put("b", "2").as_bytes()).await;
            client.send(head.as_bytes()).await;
            assert_eq!(client.read_response(Method::Get).await, "200 OK", "SEED={seed}");
            assert_eq!(client.read_response(Method::Get).await, "100", "SEED={seed}");
            assert_eq!(client.request(body).await, "200 OK", "SEED={seed}");
            let huge = "POST /put HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 99999999\r\n\r\n";
            let refused = client.request(huge).await;
            assert!(refused.starts_with("413 close "), "SEED={seed}: {refused}");
        });
        for (path, status) in [("/nope", "404"), ("/scan", "405"), ("/put?w=x", "400")] {
            node.client(async |client: &mut Client| {
                let head =
                    format!("POST {path} HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n");
                let response = client.request(&head).await;
                let instead = format!("{status} close ");
                assert!(response.starts_with(&instead), "SEED={seed}: {response}");
            });
        }
    }
}

#[test]
fn head_and_idle_timeouts_are_enforced() {
    let node = TestNode::new(1, 1, 1);
    for (bytes, timeout, want) in
        [("GET /get", HEAD_TIMEOUT, "408 close the request did not arrive in time\n"), ("", IDLE_TIMEOUT, "closed")]
    {
        let (response, waited) = node.client(async |client: &mut Client| {
            let begin = client.rt.now();
            client.send(bytes.as_bytes()).await;
            let response = client.read_response(Method::Get).await;
            (response, client.rt.now().since(begin))
        });
        assert_eq!(response, want);
        assert!(waited >= timeout && waited < timeout + Duration::from_secs(3), "{waited:?}");
    }
}

/// A slow sender is disconnected if it makes too little progress, and served otherwise.
#[test]
fn slow_bodies_time_out_only_without_enough_progress() {
    let node = TestNode::new(2, 1, 1);
    let value = "v".repeat(40_000);
    let request = put("slow", &value);
    for (piece, want) in [(10_000, "200 OK"), (100, "408 close the request did not arrive in time\n")] {
        let response = node.client(async |client: &mut Client| {
            for chunk in request.as_bytes().chunks(piece) {
                client.send(chunk).await;
                client.rt.sleep(Duration::from_secs(20)).await;
                client.receive();
                if client.closed.is_some() || !client.input.is_empty() {
                    break;
                }
            }
            client.read_response(Method::Get).await
        });
        assert_eq!(response, want, "pieces of {piece}");
    }
}

#[test]
fn graceful_shutdown_finishes_requests_in_flight() {
    for seed in seeds(40) {
        let node = TestNode::new(seed, 2, 3);
        let idle = Client::connect(&node.client, node.server(), seed);
        let mut client = Client::connect(&node.client, node.server(), seed);
        let puts: String = (0..20).map(|n| put(&format!("k{n}"), "1")).collect();
        let stop_after = Duration::from_micros(fastrand::Rng::with_seed(seed).u64(1..3000));
        let responses = node.world.run(&node.client, async {
            client.send(puts.as_bytes()).await;
            client.rt.sleep(stop_after).await;
            node.world.stop(SERVER);
            let mut responses = Vec::new();
            loop {
                let response = client.read_response(Method::Get).await;
                if response == "closed" || response == "reset" {
                    return responses;
                }
                responses.push(response);
            }
        });
        assert!(
            responses.iter().all(|response| response == "200 OK" || response == "200 close OK"),
            "SEED={seed}: {responses:?}"
        );
        // The idle client never closes, so its connection lasts for both of these. The shards close after that.
        node.world.run_for(SHUTDOWN_DRAIN_PERIOD + LINGER_TIMEOUT + Duration::from_millis(500));
        let core_results = node.core_results.borrow();
        assert_eq!(core_results.len(), 2, "SEED={seed}: well before the grace {SHUTDOWN_GRACE:?} is over");
        assert!(core_results.iter().all(Result::is_ok), "SEED={seed}: {core_results:?}");
        drop(idle);
    }
}

/// The last response says `Connection: close`, so no client sends a request on a closed connection.
#[test]
fn keep_alive_clients_lose_no_request_during_shutdown() {
    for seed in seeds(20) {
        let node = TestNode::new(seed, 2, 3);
        let mut rng = fastrand::Rng::with_seed(seed);
        let connect = |_| Client::connect(&node.client, node.server(), seed);
        let mut clients: Vec<Client> = (0..12).map(connect).collect();
        node.world.run(&node.client, async {
            for client in &mut clients {
                assert_eq!(client.request(&put("a", "1")).await, "200 OK", "SEED={seed}");
            }
            node.world.stop(SERVER);
            for client in &mut clients {
                client.rt.sleep(Duration::from_millis(rng.u64(1..60))).await;
                let response = client.request(&get("/get?key=a")).await;
                assert_eq!(response, "200 close 1", "SEED={seed}");
            }
            let mut late = Client::connect(&node.client, node.server(), seed);
            let response = late.request(&get("/ready")).await;
            assert!(response.starts_with("503 close ") && response.contains("stopping"), "{response}");
        });
        drop(clients);
        node.world.run_for(Duration::from_secs(4));
        let exited_cores = node.core_results.borrow().len();
        assert_eq!(exited_cores, 2, "SEED={seed}: well before the grace is over");
    }
}

/// Pipelined requests arrive together, so the client cannot have known that the node is stopping.
#[test]
fn requests_sent_at_once_during_shutdown_are_all_answered() {
    let node = TestNode::new(1, 1, 1);
    node.client(async |client: &mut Client| {
        assert_eq!(client.request(&put("a", "1")).await, "200 OK");
        node.world.stop(SERVER);
        node.client.sleep(Duration::from_millis(100)).await;
        node.world.pause(SERVER);
        client.send(get("/get?key=a").repeat(3).as_bytes()).await;
        node.client.sleep(Duration::from_millis(100)).await;
        node.world.resume(SERVER);
        for expected in ["200 1", "200 1", "200 close 1"] {
            assert_eq!(client.read_response(Method::Get).await, expected);
        }
    });
}

#[test]
fn reset_connections_are_cleaned_up() {
    for seed in seeds(40) {
        let node = TestNode::new(seed, 2, 3);
        let mut rng = fastrand::Rng::with_seed(seed);
        for _ in 0..10 {
            let mut client = Client::connect(&node.client, node.server(), seed);
            let all = [put("a", "1"), get("/scan"), get("/get?key=a"), get("/metrics")].concat();
            let pause = Duration::from_micros(rng.u64(1..2000));
            node.world.run(&node.client, async move {
                client.send(all.as_bytes()).await;
                client.rt.sleep(pause).await;
            });
        }
        let open = node.client(async |client: &mut Client| {
            client.rt.sleep(Duration::from_secs(1)).await;
            client.request(&get("/metrics")).await
        });
        assert!(open.contains("\"connections\":1,"), "SEED={seed}: {open}");
        assert!(node.stop(Duration::from_secs(3)), "SEED={seed}");
    }
}
