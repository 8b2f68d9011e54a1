//! Tests of how client connections end: closes, timeouts, resets and graceful shutdown.

use super::*;

#[test]
fn connections_close_when_asked_and_half_closed_ones_get_their_answers() {
    let last = Cell::new(0);
    for seed in 0..20 {
        let town = Town::new(seed, 2, 2);
        town.client(async |client: &mut Client| {
            let close = "GET /get?key=a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
            assert_eq!(
                client.ask(close).await,
                "404 close Not Found\n",
                "SEED={seed}"
            );
            assert!(!client.until_closed().await, "SEED={seed}");
        });
        town.client(async |client: &mut Client| {
            let old = "GET /scan HTTP/1.0\r\n\r\n";
            assert_eq!(client.ask(old).await, "200 close {}\n", "SEED={seed}");
            client.until_closed().await;
        });
        town.client(async |client: &mut Client| {
            let both = [put("a", "1"), get("/get?key=a")].concat();
            client.send(both.as_bytes()).await;
            client.net.shutdown_write(client.token);
            assert_eq!(client.answer(Method::Get).await, "200 OK", "SEED={seed}");
            // The response says `close`, unless the client's FIN arrived after the response was sent.
            let answer = client.answer(Method::Get).await;
            last.set(last.get() + u32::from(answer == "200 close 1"));
            assert_eq!(answer.replace(" close", ""), "200 1", "SEED={seed}");
            assert!(!client.until_closed().await, "SEED={seed}");
        });
        // A request with an incomplete body stores nothing.
        town.client(async |client: &mut Client| {
            let half = put("half", "1");
            client.send(&half.as_bytes()[..half.len() - 1]).await;
            client.net.shutdown_write(client.token);
            client.until_closed().await;
            assert_eq!(client.input, b"", "SEED={seed}");
        });
        let after =
            town.client(async |client: &mut Client| client.ask(&get("/get?key=half")).await);
        assert_eq!(after, "404 Not Found\n", "SEED={seed}");
    }
    assert!(last.get() > 0, "no answer said that it is the last");
}

#[test]
fn clients_that_hold_back_their_body_are_told_to_go_on() {
    for seed in 0..20 {
        let town = Town::new(seed, 2, 2);
        town.client(async |client: &mut Client| {
            let body = "{\"key\":\"a\",\"value\":\"1\"}";
            let head = format!(
                "POST /put HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            // The response to an earlier pipelined write must precede the 100.
            client.send(put("b", "2").as_bytes()).await;
            client.send(head.as_bytes()).await;
            assert_eq!(client.answer(Method::Get).await, "200 OK", "SEED={seed}");
            assert_eq!(client.answer(Method::Get).await, "100", "SEED={seed}");
            assert_eq!(client.ask(body).await, "200 OK", "SEED={seed}");
            let huge = "POST /put HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 99999999\r\n\r\n";
            let refused = client.ask(huge).await;
            assert!(refused.starts_with("413 close "), "SEED={seed}: {refused}");
        });
        for (path, status) in [("/nope", "404"), ("/scan", "405"), ("/put?w=x", "400")] {
            town.client(async |client: &mut Client| {
                let head = format!(
                    "POST {path} HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n"
                );
                let answer = client.ask(&head).await;
                let instead = format!("{status} close ");
                assert!(answer.starts_with(&instead), "SEED={seed}: {answer}");
            });
        }
    }
}

#[test]
fn deadlines_are_kept() {
    let town = Town::new(1, 1, 1);
    for (bytes, patience, want) in [
        (
            "GET /get",
            HEAD_TIMEOUT,
            "408 close the request did not arrive in time\n",
        ),
        ("", IDLE_TIMEOUT, "closed"),
    ] {
        let (answer, waited) = town.client(async |client: &mut Client| {
            let begin = client.rt.now();
            client.send(bytes.as_bytes()).await;
            let answer = client.answer(Method::Get).await;
            (answer, client.rt.now().since(begin))
        });
        assert_eq!(answer, want);
        assert!(
            waited >= patience && waited < patience + Duration::from_secs(3),
            "{waited:?}"
        );
    }
}

/// A slow sender is disconnected if it makes too little progress, and served otherwise.
#[test]
fn slow_bodies_are_judged_by_their_progress() {
    let town = Town::new(2, 1, 1);
    let value = "v".repeat(40_000);
    let request = put("slow", &value);
    for (piece, want) in [
        (10_000, "200 OK"),
        (100, "408 close the request did not arrive in time\n"),
    ] {
        let answer = town.client(async |client: &mut Client| {
            for chunk in request.as_bytes().chunks(piece) {
                client.send(chunk).await;
                client.rt.sleep(Duration::from_secs(20)).await;
                client.receive();
                if client.closed.is_some() || !client.input.is_empty() {
                    break;
                }
            }
            client.answer(Method::Get).await
        });
        assert_eq!(answer, want, "pieces of {piece}");
    }
}

#[test]
fn a_stopping_node_finishes_what_has_begun() {
    for seed in 0..40 {
        let town = Town::new(seed, 2, 3);
        let idle = Client::connect(&town.client, town.server(), seed);
        let mut client = Client::connect(&town.client, town.server(), seed);
        let puts: String = (0..20).map(|n| put(&format!("k{n}"), "1")).collect();
        let stop_after = Duration::from_micros(fastrand::Rng::with_seed(seed).u64(1..3000));
        let answers = town.world.run(&town.client, async {
            client.send(puts.as_bytes()).await;
            client.rt.sleep(stop_after).await;
            town.world.stop(SERVER);
            let mut answers = Vec::new();
            loop {
                let answer = client.answer(Method::Get).await;
                if answer == "closed" || answer == "reset" {
                    return answers;
                }
                answers.push(answer);
            }
        });
        assert!(
            answers
                .iter()
                .all(|answer| answer == "200 OK" || answer == "200 close OK"),
            "SEED={seed}: {answers:?}"
        );
        town.world.run_for(Duration::from_secs(3));
        let ended = town.ended.borrow();
        assert_eq!(
            ended.len(),
            2,
            "SEED={seed}: well before the grace {SHUTDOWN_GRACE:?} is over"
        );
        assert!(ended.iter().all(Result::is_ok), "SEED={seed}: {ended:?}");
        drop(idle);
    }
}

/// The last response says `Connection: close`, so no client sends a request on a closed connection.
#[test]
fn clients_that_keep_their_connections_lose_nothing_when_the_node_stops() {
    for seed in 0..20 {
        let town = Town::new(seed, 2, 3);
        let mut rng = fastrand::Rng::with_seed(seed);
        let connect = |_| Client::connect(&town.client, town.server(), seed);
        let mut clients: Vec<Client> = (0..12).map(connect).collect();
        town.world.run(&town.client, async {
            for client in &mut clients {
                assert_eq!(client.ask(&put("a", "1")).await, "200 OK", "SEED={seed}");
            }
            town.world.stop(SERVER);
            for client in &mut clients {
                client.rt.sleep(Duration::from_millis(rng.u64(1..60))).await;
                let answer = client.ask(&get("/get?key=a")).await;
                assert_eq!(answer, "200 close 1", "SEED={seed}");
            }
            let mut late = Client::connect(&town.client, town.server(), seed);
            let answer = late.ask(&get("/ready")).await;
            assert!(
                answer.starts_with("503 close ") && answer.contains("stopping"),
                "{answer}"
            );
        });
        drop(clients);
        town.world.run_for(Duration::from_secs(4));
        let ended = town.ended.borrow().len();
        assert_eq!(ended, 2, "SEED={seed}: well before the grace is over");
    }
}

#[test]
fn a_reset_client_leaves_nothing_behind() {
    for seed in 0..40 {
        let town = Town::new(seed, 2, 3);
        let mut rng = fastrand::Rng::with_seed(seed);
        for _ in 0..10 {
            let mut client = Client::connect(&town.client, town.server(), seed);
            let all = [
                put("a", "1"),
                get("/scan"),
                get("/get?key=a"),
                get("/metrics"),
            ]
            .concat();
            let pause = Duration::from_micros(rng.u64(1..2000));
            town.world.run(&town.client, async move {
                client.send(all.as_bytes()).await;
                client.rt.sleep(pause).await;
            });
        }
        let open = town.client(async |client: &mut Client| {
            client.rt.sleep(Duration::from_secs(1)).await;
            client.ask(&get("/metrics")).await
        });
        assert!(open.contains("\"connections\":1,"), "SEED={seed}: {open}");
        assert!(town.stop(Duration::from_secs(3)), "SEED={seed}");
    }
}
