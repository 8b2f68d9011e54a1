//! Tests of [`crate::rt::sim::socket`]: connections of the simulated network, as the node uses them.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::*;
use crate::rt::sim::net::SOCKET_BYTES;
use crate::rt::{Rt, net};

const SEEDS: u64 = 200;

fn address(node: u16) -> SocketAddr {
    SocketAddr::new(World::ip(node), 80)
}

async fn wait_ready(net: &mut net::Net) {
    net.park(None, &mut |_| false).await.unwrap();
}

/// Reads until end of stream or error.
async fn drain(net: &mut net::Net, token: Token) -> (Vec<u8>, Option<io::ErrorKind>) {
    let mut got = Vec::new();
    let mut buf = [0; 5000];
    loop {
        match net.read(token, &mut buf) {
            Ok(0) => return (got, None),
            Ok(n) => got.extend_from_slice(&buf[..n]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => wait_ready(net).await,
            Err(error) => return (got, Some(error.kind())),
        }
    }
}

/// Writes everything; returns how often the socket was full.
async fn write_all(net: &mut net::Net, token: Token, mut bytes: &[u8]) -> usize {
    let mut full = 0;
    while !bytes.is_empty() {
        match net.write(token, bytes) {
            Ok(n) => bytes = &bytes[n..],
            Err(error) => {
                assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
                full += 1;
                net.set_interest(token, false, true).unwrap();
                wait_ready(net).await;
                net.set_interest(token, true, false).unwrap();
            }
        }
    }
    full
}

async fn accepted(net: &mut net::Net) -> Token {
    loop {
        if let Some((token, _)) = net.accept().unwrap() {
            return token;
        }
        wait_ready(net).await;
    }
}

/// A server on node 1 that sends every connection's stream back once it has ended.
fn echo(rt: &Rt) {
    let mut net = rt.net(&[address(1)]).unwrap();
    rt.spawn(async move {
        loop {
            let token = accepted(&mut net).await;
            let (bytes, error) = drain(&mut net, token).await;
            if error.is_none() {
                write_all(&mut net, token, &bytes).await;
            }
            net.close(token);
        }
    });
}

fn pair(seed: u64) -> (World, Rt, Rt) {
    let world = World::new(seed);
    let server = world.boot(1, 1).remove(0);
    let client = world.boot(2, 1).remove(0);
    (world, server, client)
}

#[test]
fn streams_arrive_intact_and_in_order_through_small_buffers() {
    for seed in 0..SEEDS {
        let (world, server, client) = pair(seed);
        echo(&server);
        let sent: Vec<u8> = (0..2 * SOCKET_BYTES).map(|n| (n / 7) as u8).collect();
        world.run(&client, async {
            let mut net = client.net(&[]).unwrap();
            let token = net.connect(address(1)).unwrap();
            let full = write_all(&mut net, token, &sent).await;
            assert!(full > 0, "seed {seed}: the socket never filled");
            net.shutdown_write(token);
            let refused = net.write(token, b"x").unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::BrokenPipe);
            let (got, error) = drain(&mut net, token).await;
            assert_eq!((got == sent, error), (true, None), "seed {seed}");
        });
        let counters = world.net_counters();
        assert_eq!((counters.connects, counters.refused), (1, 0));
        assert!(counters.bytes >= sent.len() as u64 * 2);
    }
}

/// Seed 4583448: a page of history took seconds, and so did the replies behind it.
#[test]
fn a_full_buffer_does_not_break_a_stream_into_single_bytes() {
    for buffer_bytes in [2 << 10, SOCKET_BYTES] {
        let (world, server, client) = pair(1);
        world.resize_sockets(buffer_bytes);
        echo(&server);
        let sent = vec![7; 32 * buffer_bytes];
        world.run(&client, async {
            let mut net = client.net(&[]).unwrap();
            let token = net.connect(address(1)).unwrap();
            write_all(&mut net, token, &sent).await;
            net.shutdown_write(token);
            assert!(drain(&mut net, token).await == (sent, None));
        });
        let counters = world.net_counters();
        assert!(counters.bytes / counters.deliveries > buffer_bytes as u64 / 10, "{counters:?}");
    }
}

#[test]
fn connect_without_a_listener_is_refused() {
    let (world, server, client) = pair(5);
    world.run(&client, async {
        let mut net = client.net(&[]).unwrap();
        let token = net.connect(address(1)).unwrap();
        assert_eq!(drain(&mut net, token).await.1, Some(io::ErrorKind::ConnectionRefused));
        net.close(token);
        let mut listening = server.net(&[address(1)]).unwrap();
        let token = net.connect(address(1)).unwrap();
        write_all(&mut net, token, b"hello").await;
        listening.stop_listening();
        assert_eq!(drain(&mut net, token).await.1, Some(io::ErrorKind::ConnectionReset));
        let late = net.connect(address(1)).unwrap();
        assert_eq!(drain(&mut net, late).await.1, Some(io::ErrorKind::ConnectionRefused));
        net.close(late);
        assert_eq!(net.read(late, &mut [0]).unwrap_err().kind(), io::ErrorKind::NotConnected);
    });
    assert_eq!(world.net_counters().refused, 2);
}

#[test]
fn connection_moves_to_another_core_with_its_unread_bytes() {
    for seed in 0..SEEDS {
        let world = World::new(seed);
        let mut cores = world.boot(1, 2);
        let second = cores.pop().unwrap();
        let first = cores.pop().unwrap();
        let client = world.boot(2, 1).remove(0);
        let mut theirs = client.net(&[]).unwrap();
        let mut ours = first.net(&[address(1)]).unwrap();
        let mut next = second.net(&[]).unwrap();
        let socket = world.run(&client, async {
            let token = theirs.connect(address(1)).unwrap();
            write_all(&mut theirs, token, b"early").await;
            token
        });
        let moved = world.run(&first, async {
            let token = accepted(&mut ours).await;
            let moved = ours.detach(token).unwrap();
            let mut buf = [0; 9];
            let mut events = Vec::new();
            ours.poll(&mut events).unwrap();
            assert!(events.is_empty(), "SEED={seed}: the old core hears nothing");
            let token = next.adopt(moved).unwrap();
            assert!(ours.read(token, &mut buf).is_err(), "SEED={seed}: it is gone here");
            token
        });
        world.run(&client, async {
            write_all(&mut theirs, socket, b", late").await;
            theirs.shutdown_write(socket);
        });
        let (got, error) = world.run(&second, drain(&mut next, moved));
        assert_eq!((&got[..], error), (&b"early, late"[..], None), "SEED={seed}");
    }
}

#[test]
fn a_crash_resets_the_connections_of_the_node() {
    for seed in 0..SEEDS {
        let (world, server, client) = pair(seed);
        echo(&server);
        let mut net = client.net(&[]).unwrap();
        let token = world.run(&client, async {
            let token = net.connect(address(1)).unwrap();
            write_all(&mut net, token, b"half a request").await;
            token
        });
        world.crash(1);
        let (got, error) = world.run(&client, drain(&mut net, token));
        assert_eq!((got.len(), error), (0, Some(io::ErrorKind::ConnectionReset)), "seed {seed}");
    }
}

#[test]
fn close_sends_rst_with_unread_bytes_and_fin_otherwise() {
    for unread in [true, false] {
        let (world, server, client) = pair(9);
        let mut listening = server.net(&[address(1)]).unwrap();
        world.run(&client, async {
            let mut net = client.net(&[]).unwrap();
            let token = net.connect(address(1)).unwrap();
            write_all(&mut net, token, b"x").await;
            let other = accepted(&mut listening).await;
            wait_ready(&mut listening).await;
            if !unread {
                assert_eq!(listening.read(other, &mut [0; 9]).unwrap(), 1);
            }
            listening.close(other);
            let (_, error) = drain(&mut net, token).await;
            assert_eq!(error, unread.then_some(io::ErrorKind::ConnectionReset));
        });
    }
}

/// Returns an idle connection from one node to the other.
fn connected(world: &World, server: &Rt, client: &Rt) -> [(net::Net, Token); 2] {
    let mut listening = server.net(&[address(1)]).unwrap();
    let mut net = client.net(&[]).unwrap();
    let (here, there) = world.run(client, async {
        let here = net.connect(address(1)).unwrap();
        (here, accepted(&mut listening).await)
    });
    world.run_for(Duration::from_secs(1));
    [(net, here), (listening, there)]
}

#[test]
fn sever_resets_both_endpoints_and_loses_data_in_flight() {
    let (world, server, client) = pair(12);
    let [(mut net, here), (mut listening, there)] = connected(&world, &server, &client);
    assert_eq!(world.sever(2, 3), 0);
    let mut rounds = 0;
    let reset = loop {
        world.run_for(Duration::from_secs(1));
        match net.write(here, b"x") {
            Ok(_) => drop(world.sever(1, 2)),
            Err(error) => break error.kind(),
        }
        rounds += 1;
    };
    assert!(rounds > 0, "other machines do not matter");
    assert_eq!(reset, io::ErrorKind::ConnectionReset);
    let (got, error) = world.run(&server, drain(&mut listening, there));
    assert!(got.len() < rounds, "the last byte was on its way");
    assert_eq!(error, Some(io::ErrorKind::ConnectionReset));
}

#[test]
fn partition_delays_data_in_one_direction() {
    let (world, server, client) = pair(12);
    let [(mut net, here), (mut listening, there)] = connected(&world, &server, &client);
    world.partition(2, 1);
    assert!(net.write(here, b"lost").unwrap() > 0);
    assert!(listening.write(there, b"seen").unwrap() > 0);
    world.run_for(Duration::from_secs(60));
    let blocked = listening.read(there, &mut [0; 9]).unwrap_err();
    assert_eq!(blocked.kind(), io::ErrorKind::WouldBlock);
    assert!(net.read(here, &mut [0; 9]).unwrap() > 0);
    world.heal();
    world.run_for(Duration::from_secs(1));
    assert!(listening.read(there, &mut [0; 9]).unwrap() > 0);
}

#[test]
fn connections_spread_over_the_cores_of_a_node() {
    let world = World::new(6);
    let counts = Rc::new(RefCell::new([0; 3]));
    for rt in world.boot(1, 3) {
        let mut net = rt.net(&["0.0.0.0:80".parse().unwrap()]).unwrap();
        let counts = Rc::clone(&counts);
        rt.clone().spawn(async move {
            loop {
                accepted(&mut net).await;
                counts.borrow_mut()[rt.core()] += 1;
            }
        });
    }
    let client = world.boot(2, 1).remove(0);
    let mut net = client.net(&[]).unwrap();
    for _ in 0..90 {
        net.connect(address(1)).unwrap();
    }
    world.run_for(Duration::from_secs(1));
    let counts = *counts.borrow();
    assert_eq!(counts.iter().sum::<i32>(), 90);
    assert!(counts.iter().all(|n| *n > 15), "{counts:?}");
    let loopback = net.connect("127.0.0.1:80".parse().unwrap()).unwrap();
    let refused = world.run(&client, drain(&mut net, loopback)).1;
    assert_eq!(refused, Some(io::ErrorKind::ConnectionRefused), "another node's loopback");
}

#[test]
fn readiness_is_level_triggered_and_follows_interest() {
    let (world, server, client) = pair(8);
    let mut listening = server.net(&[address(1)]).unwrap();
    let mut net = client.net(&[]).unwrap();
    let here = net.connect(address(1)).unwrap();
    net.set_interest(here, true, false).unwrap();
    let polled = |net: &mut net::Net| {
        let mut events = Vec::new();
        net.poll(&mut events).unwrap();
        events
    };
    assert_eq!(polled(&mut net), []);
    listening.set_accepting(false).unwrap();
    world.run_for(Duration::from_secs(1));
    assert_eq!(polled(&mut listening), []);
    listening.set_accepting(true).unwrap();
    assert_eq!(polled(&mut listening), [Event::Accept]);
    assert_eq!(polled(&mut listening), [Event::Accept], "still waiting");
    let (there, from) = listening.accept().unwrap().unwrap();
    assert_eq!(from.ip(), World::ip(2));
    assert!(listening.accept().unwrap().is_none());
    net.write(here, b"x").unwrap();
    world.run_for(Duration::from_secs(1));
    let ready = |token, readable, writable| Event::Ready { token, readable, writable };
    assert_eq!(polled(&mut listening), [ready(there, true, false)]);
    listening.set_interest(there, true, true).unwrap();
    assert_eq!(polled(&mut listening), [ready(there, true, true)]);
    listening.set_interest(there, false, false).unwrap();
    assert_eq!(polled(&mut listening), []);
    let until = client.now() + Duration::from_secs(5);
    world.run(&client, async { net.park(Some(until), &mut |_| false).await.unwrap() });
    assert!(client.now() >= until, "nothing was ready, so the deadline ended the pause");
    world.run(&client, async { net.park(None, &mut |_| true).await.unwrap() });
}
