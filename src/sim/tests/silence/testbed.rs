//! Runs a plan on a simulated cluster.

use std::time::Duration;

use super::plan::{Cause, Kind, PLAIN_KEYS, Plan, Silence, ms, plain_key};
use crate::base::time::Instant;
use crate::cluster::ring::Member;
use crate::node::tests::client::{get, post, put_all};
use crate::node::tests::cluster::fixture::{A, TestCluster, ip_of};
use crate::sim::rush::{Exchange, Patience, Rush};

/// The time in which members find out by pings alone which of them are distant.
const MEASURING_TIME: Duration = Duration::from_secs(6);
/// A hung disk finishes its operations at most this long after the end of its silence.
const STEP: Duration = Duration::from_millis(50);
/// The increments that compete with an `Overwrite` are sent during this time, in the middle of which it arrives.
const CONTEST_TIME: Duration = Duration::from_millis(100);
const CONTEST_PER_SECOND: u32 = 100;

pub(super) struct Testbed {
    pub plan: Plan,
    pub cluster: TestCluster,
    /// When the first request is sent.
    pub began: Instant,
}

impl Testbed {
    pub(super) fn start(plan: Plan) -> Testbed {
        let member = |index| Member { name: format!("member{index}:1"), zone: String::new() };
        let mut cluster = TestCluster::of(plan.seed, (0..plan.members()).map(member).collect(), 2);
        cluster.quorum = 2;
        if plan.is_cold {
            cluster.adjust = Box::new(|config| {
                config.cache_bytes = 0;
                config.cache_growth.bytes_max = 0;
            });
        }
        let world = &cluster.world;
        world.widen_sockets();
        world.end_stalls();
        for (from, own_share) in cluster.nodes().zip(&plan.distances) {
            for (to, share) in cluster.nodes().zip(&plan.distances) {
                world.delay_link(ip_of(from), ip_of(to), (*own_share + *share) / 2);
            }
        }
        let cluster = cluster.started();
        let keys = (0..PLAIN_KEYS).map(plain_key);
        assert!(cluster.request(A, &put_all("?consistency=all", keys)).starts_with("200 "));
        for name in ["counter", "orders"] {
            let create = post(&format!("/incr?key={}&by=0", plan.popular_key(name)), "");
            assert!(cluster.request(A, &create).starts_with("200 "));
        }
        for node in cluster.nodes() {
            assert!(!plan.is_cold || cluster.request(node, &post("/compact", "")).starts_with("20"));
            cluster.world.disk(ip_of(node)).slow_down(plan.disk_delay);
        }
        cluster.world.run_for(if plan.has_equal_distances() { ms(500) } else { MEASURING_TIME });
        Testbed { plan, began: cluster.world.now(), cluster }
    }

    /// Sends the plan's requests to all members in turn, and returns what has become of them.
    pub(super) fn run(&self) -> Vec<Exchange> {
        let rush = Rush::new(&self.cluster.client, ip_of(A)..=ip_of(self.plan.members() - 1));
        let plan = self.plan.clone();
        let request = move |number| (vec![plan.request(number).into_bytes()], Patience::Closes(ms(15_000)));
        rush.offer(self.plan.per_second, self.plan.span, request);
        self.contest_overwrites();
        self.follow_silences();
        while !rush.is_done() {
            self.cluster.world.run_for(STEP);
        }
        let mut exchanges = rush.exchanges.take();
        exchanges.sort_by_key(|exchange| exchange.number);
        exchanges
    }

    /// Has the next member increment the key of each `Overwrite`. These increments are not judged, because a plain
    /// write can hide their outcome even without a fault.
    fn contest_overwrites(&self) {
        let Testbed { plan, began, cluster } = self;
        let count = (plan.span.as_secs_f64() * f64::from(plan.per_second)) as u32;
        for number in (1..count).filter(|number| plan.kind_of((*number).into()) == Kind::Overwrite) {
            let due = *began + (Duration::from_secs(1) * number / plan.per_second - CONTEST_TIME / 2);
            let host = ip_of((number as u16 + 1) % plan.members());
            let increment = post(&format!("/incr?key={}", plan.contested_key(number.into())), "").into_bytes();
            let rt = cluster.client.clone();
            cluster.client.spawn(async move {
                rt.sleep(due.since(rt.now())).await;
                let request = move |_| (vec![increment.clone()], Patience::Closes(ms(15_000)));
                Rush::new(&rt, host..=host).offer(CONTEST_PER_SECOND, CONTEST_TIME, request);
            });
        }
    }

    /// Returns at the end of the last silence.
    pub(super) fn follow_silences(&self) {
        for silence in &self.plan.silences {
            self.cluster.world.run_for((self.began + silence.from).since(self.cluster.world.now()));
            self.keep_silent(silence);
        }
    }

    fn keep_silent(&self, silence: &Silence) {
        let world = &self.cluster.world;
        let host = ip_of(silence.member);
        let left = || (self.began + silence.until).since(world.now());
        match silence.cause {
            Cause::Frozen => {
                world.pause(host);
                world.run_for(left());
                world.resume(host);
            }
            Cause::CutOff => {
                for other in self.cluster.nodes().map(ip_of).filter(|other| *other != host) {
                    world.partition(host, other);
                    world.partition(other, host);
                }
                world.run_for(left());
                world.heal();
            }
            Cause::HungDisk => {
                while !left().is_zero() {
                    world.disk(host).slow_down(left());
                    world.run_for(left().min(STEP));
                }
                world.disk(host).slow_down(self.plan.disk_delay);
            }
        }
    }

    /// Reads the popular key with this name.
    pub(super) fn total(&self, name: &str) -> Result<usize, String> {
        let response = self.cluster.request(A, &get(&format!("/kv/{}", self.plan.popular_key(name))));
        response.strip_prefix("200 ").and_then(|total| total.parse().ok()).ok_or(response)
    }
}
