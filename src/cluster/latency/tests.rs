//! Tests of the order of replicas, of probes and of the hedge delay.

use super::*;
use crate::cluster::tests::targets;

const ME: NodeId = NodeId(1);
const FAST: u64 = 200;
const FAR: u64 = 40_000;

/// The measurements of node 1 in a cluster of four, and their clock.
struct Fixture {
    latencies: Latencies,
    now: Instant,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture { latencies: Latencies::new(4, ME), now: Instant(0) }
    }

    fn respond(&mut self, node: u16, kind: Measured, micros: u64) {
        let took = Duration::from_micros(micros);
        self.latencies.on_response(self.now, NodeId(node), kind, took);
    }

    fn wait(&mut self, span: Duration) {
        self.now = self.now + span;
        self.latencies.tick(self.now);
    }

    /// Runs windows in each of which nodes 0, 2 and 3 respond once, after these times.
    fn run(&mut self, windows: usize, kind: Measured, micros: [u64; 3]) {
        for _ in 0..windows {
            for (node, micros) in [0, 2, 3].into_iter().zip(micros) {
                self.respond(node, kind, micros);
            }
            self.wait(WINDOW);
        }
    }

    fn order(&self) -> Vec<u16> {
        let mut all = targets("n3,n0,n2,n1");
        self.latencies.sort(&mut all);
        all.iter().map(|target| target.node.0).collect()
    }

    /// Sends a request to node 2 that takes this long. Returns true if it is hedged.
    fn request(&mut self, micros: u64) -> bool {
        let is_hedged = Duration::from_micros(micros) > self.delay();
        if is_hedged {
            self.latencies.on_hedge();
        }
        self.respond(2, Measured::Read, micros);
        self.wait(Duration::from_millis(1));
        is_hedged
    }

    fn delay(&mut self) -> Duration {
        self.latencies.start_request([ME, NodeId(2)].into_iter())
    }
}

#[test]
fn equal_peers_are_asked_by_zone_and_then_in_a_fixed_order() {
    let mut fixture = Fixture::new();
    fixture.run(9, Measured::Ping, [FAST, 3 * FAST, 2 * FAST]);
    assert_eq!(fixture.order(), [1, 2, 3, 0]);
    fixture.latencies.set_member(NodeId(2), true);
    assert_eq!(fixture.order(), [1, 3, 0, 2]);
    fixture.run(5, Measured::Ping, [FAR, FAST, 4 * FAR]);
    assert_eq!(fixture.order(), [1, 2, 0, 3], "latency counts before the zone");
}

#[test]
fn fast_responses_do_not_hide_an_overdue_request() {
    let answer: fn(&mut Fixture) = |fixture| fixture.respond(2, Measured::Read, 1_500_000);
    let close_link: fn(&mut Fixture) = |fixture| fixture.latencies.set_overdue(&[]);
    for end_request in [answer, close_link] {
        let mut fixture = Fixture::new();
        fixture.latencies.set_overdue(&[(NodeId(2), Measured::Read, Duration::from_secs(1))]);
        fixture.run(5, Measured::Read, [FAST; 3]);
        assert_eq!(fixture.order(), [1, 3, 0, 2]);
        end_request(&mut fixture);
        fixture.run(5, Measured::Read, [FAST; 3]);
        assert_eq!(fixture.order(), [1, 2, 3, 0]);
    }
}

#[test]
fn a_peer_is_avoided_while_any_kind_of_request_is_slow() {
    for kind in [Measured::Ping, Measured::Read, Measured::Write, Measured::Query] {
        let mut fixture = Fixture::new();
        fixture.run(5, kind, [FAST; 3]);
        fixture.run(3, kind, [FAST, FAR, FAST]);
        assert_eq!(fixture.order(), [1, 2, 3, 0], "a short stall changes nothing");
        fixture.run(1, kind, [FAST, FAR, FAST]);
        assert_eq!(fixture.order(), [1, 3, 0, 2], "{kind:?}");
        fixture.run(9, kind, [FAST, 4 * FAST, FAST]);
        assert_eq!(fixture.order(), [1, 3, 0, 2], "it is still near the threshold");
        fixture.run(4, kind, [FAST; 3]);
        assert_eq!(fixture.order(), [1, 2, 3, 0], "{kind:?}");
    }
}

#[test]
fn proposers_change_only_for_a_large_and_lasting_difference() {
    let mut fixture = Fixture::new();
    let mut run = |windows, micros| {
        fixture.run(windows, Measured::Write, [FAST, micros, FAST]);
        fixture.latencies.pace(NodeId(2)) != Pace::Usual
    };
    assert!(!run(20, 10 * FAST));
    assert!(!run(7, FAR) && run(1, FAR));
    assert!(run(3, FAST) && !run(1, FAST));
    assert!(!run(4, FAST) && !run(7, FAR));
}

/// One write in eight stalls at every peer, but node 2 gets seven times as many as the others.
#[test]
fn the_busiest_of_equal_peers_stays_a_proposer() {
    let mut fixture = Fixture::new();
    let mut writes = [0_u32; 4];
    for window in 0..200 {
        for node in [0, 3].into_iter().chain([2; 7]) {
            let count = &mut writes[usize::from(node)];
            *count += 1;
            let micros = if count.is_multiple_of(8) { FAR } else { FAST };
            fixture.respond(node, Measured::Write, micros);
        }
        fixture.wait(WINDOW);
        assert!(fixture.latencies.pace(NodeId(2)) == Pace::Usual, "{window}");
    }
}

#[test]
fn a_peer_that_stalls_in_every_window_stops_proposing() {
    let mut fixture = Fixture::new();
    for _ in 0..40 {
        fixture.respond(2, Measured::Write, FAST);
        fixture.run(1, Measured::Write, [FAST, FAR, FAST]);
    }
    assert!(fixture.latencies.pace(NodeId(2)) != Pace::Usual);
}

#[test]
fn peers_are_compared_only_on_recent_requests_of_one_kind() {
    let mut fixture = Fixture::new();
    for _ in 0..9 {
        fixture.respond(2, Measured::Read, FAR);
        fixture.run(1, Measured::Ping, [FAST; 3]);
    }
    fixture.run(9, Measured::Write, [FAR; 3]);
    assert_eq!(fixture.order(), [1, 2, 3, 0]);
    fixture.run(5, Measured::Write, [FAST, FAR, FAST]);
    assert!(fixture.latencies.is_slow(NodeId(2)));
    fixture.wait(Duration::from_secs(3));
    assert!(!fixture.latencies.is_slow(NodeId(2)));
}

#[test]
fn a_peer_that_stalls_in_every_window_is_slow_although_most_responses_are_fast() {
    let mut fixture = Fixture::new();
    for _ in 0..5 {
        (0..20).for_each(|_| fixture.respond(2, Measured::Read, FAST));
        fixture.run(1, Measured::Read, [FAST, 2 * FAR, FAST]);
    }
    assert!(fixture.latencies.is_slow(NodeId(2)));
}

#[test]
fn reads_probe_only_if_a_replica_is_slow_or_reads_are_long() {
    let probes = |fixture: &mut Fixture, list: &str| {
        let is_probe = |_: &u32| {
            fixture.now = fixture.now + PROBE_INTERVAL / 2;
            fixture.latencies.take_probe(fixture.now, &targets(list), 2)
        };
        (0..100).filter(is_probe).count()
    };
    let mut fixture = Fixture::new();
    fixture.run(5, Measured::Read, [FAST; 3]);
    assert_eq!(probes(&mut fixture, "n1,n2,n3"), 0);
    fixture.run(9, Measured::Ping, [FAST, FAR, FAST]);
    assert_eq!(probes(&mut fixture, "n1,n2,n3"), 50);
    assert_eq!(probes(&mut fixture, "n1,n2!,n3"), 0);
    fixture.run(9, Measured::Read, [FAR; 3]);
    assert_eq!(probes(&mut fixture, "n1,n0,n3"), 5, "half of the budget");
}

#[test]
fn the_hedge_delay_follows_the_latency_up_and_down() {
    let mut fixture = Fixture::new();
    for micros in [FAST, FAR, 4_000, FAST] {
        for _ in 0..2_000 {
            fixture.request(micros);
        }
        let delay = fixture.delay().as_micros() as u64;
        let micros = micros.max(1_000);
        assert!((micros * 9 / 10..micros * 3 / 2).contains(&delay), "{micros}: {delay}");
    }
}

#[test]
fn a_past_stall_does_not_delay_hedging_for_long() {
    let mut fixture = Fixture::new();
    (0..100).for_each(|_| fixture.respond(2, Measured::Read, 2_000_000));
    fixture.run(5, Measured::Read, [FAST; 3]);
    assert!(fixture.delay() <= Duration::from_millis(40));
}

/// Response times are drawn around a random base, with a random share of outliers that come in bursts.
#[test]
fn at_most_one_request_in_twenty_is_hedged_whatever_the_distribution() {
    const REQUESTS: usize = 10_000;
    for seed in 0..40 {
        let mut fixture = Fixture::new();
        let mut rng = fastrand::Rng::with_seed(seed);
        let base = 50 << rng.u64(..10);
        let burst = 1 << rng.usize(..8);
        let outlier_one_in = rng.u32(2..50);
        let mut outlier = 0;
        let is_hedged = |at: &usize| {
            if at.is_multiple_of(burst) {
                outlier = u64::from(rng.u32(..outlier_one_in) == 0) * rng.u64(..15_000);
            }
            fixture.request(rng.u64(base..2 * base) + outlier)
        };
        let hedged = (0..REQUESTS).filter(is_hedged).count();
        assert!(hedged * 20 <= REQUESTS, "seed {seed}: {hedged}");
    }
}

#[test]
fn the_responses_that_a_stall_has_held_up_do_not_delay_hedges() {
    let mut fixture = Fixture::new();
    for kind in [Measured::Read, Measured::Ping, Measured::Read] {
        fixture.respond(2, kind, 1_500_000);
    }
    assert_eq!(fixture.delay(), Duration::from_millis(20));
}

#[test]
fn requests_beyond_the_budget_are_hedged_late_but_not_never() {
    let mut fixture = Fixture::new();
    fixture.request(FAST);
    assert_eq!(fixture.delay(), Duration::from_millis(1));
    (0..20).for_each(|_| fixture.latencies.on_hedge());
    assert_eq!(fixture.delay(), Duration::from_millis(20));
}

#[test]
fn requests_beyond_the_budget_are_not_hedged_while_reads_are_overloaded() {
    let mut fixture = Fixture::new();
    fixture.request(FAST);
    fixture.latencies.set_reads_overloaded(true);
    assert_eq!(fixture.delay(), Duration::from_millis(1));
    (0..20).for_each(|_| fixture.latencies.on_hedge());
    assert_eq!(fixture.delay(), Duration::from_nanos(u64::MAX));
    fixture.latencies.set_reads_overloaded(false);
    assert_eq!(fixture.delay(), Duration::from_millis(20));
}
