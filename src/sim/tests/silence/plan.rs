//! What a seed draws: the members, their distances, the load, and the times at which one of them is silent.

use std::time::Duration;

use fastrand::Rng;

use crate::cluster::standing::{DOWN_AFTER, PING_INTERVAL};
use crate::node::tests::client::{get, post, put};
use crate::node::tests::cluster::fixture::put_with;

/// The keys that plain requests read and write.
pub(super) const PLAIN_KEYS: u64 = 50;
/// The longest time that the others take to use a member again that was down: they reconnect, and await four pongs.
const RECONNECT_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub seed: u64,
    /// Each member's share of a round trip. That between two members is the sum of their shares.
    pub distances: Vec<Duration>,
    /// The time that each operation of a disk takes.
    pub disk_delay: Duration,
    /// True if the plain keys are read from the disks.
    pub is_cold: bool,
    pub per_second: u32,
    /// Each request is of one of these kinds.
    pub kinds: Vec<Kind>,
    pub silences: Vec<Silence>,
    /// How long the clients send.
    pub span: Duration,
}

/// A time in which one member is silent. It is counted from the first request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    pub member: u16,
    pub cause: Cause,
    pub from: Duration,
    pub until: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Frozen,
    /// Its clients still reach it, but no other member does.
    CutOff,
    HungDisk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Get,
    Put,
    Scan,
    /// A put of a new key with `if=absent`.
    Create,
    /// An increment of the key `counter`.
    Increment,
    GetCounter,
    /// A transaction on two new keys.
    Transfer,
    /// A transaction that increments the key `orders`, and writes a new one.
    Order,
    GetOrders,
    /// A put of a key that clients of the next member increment at the same time, so that a replica may decline it.
    Overwrite,
}

const KINDS: [Kind; 9] = [
    Kind::Get,
    Kind::Put,
    Kind::Scan,
    Kind::Create,
    Kind::Increment,
    Kind::GetCounter,
    Kind::Transfer,
    Kind::Order,
    Kind::GetOrders,
];

pub(super) fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

impl Plan {
    /// Every tenth seed has no silence, and every fifth an idle cluster.
    pub(super) fn draw(seed: u64) -> Plan {
        let plan = Plan::draw_busy(seed);
        if seed % 5 == 2 { plan.idle() } else { plan }
    }

    /// Returns this plan with so few requests that members mostly hear each other only by pings. The distances become
    /// equal, because a change of proposers may leave an `Overwrite` unknown.
    fn idle(mut self) -> Plan {
        self.kinds.extend(vec![Kind::Overwrite; self.kinds.len()]);
        Plan {
            per_second: 1 + (self.seed % 3) as u32,
            distances: vec![self.distances[0]; self.distances.len()],
            ..self
        }
    }

    fn draw_busy(seed: u64) -> Plan {
        let rng = &mut Rng::with_seed(seed);
        let members = pick(rng, &[3, 3, 3, 5]);
        let mut distances = vec![pick(rng, &[0, 500, 2_500, 10_000]); members];
        if rng.u8(..4) == 0 {
            distances.fill_with(|| rng.u64(..=10_000));
        }
        let mut kinds: Vec<Kind> = KINDS.into_iter().filter(|_| rng.u8(..3) > 0).collect();
        kinds.extend([Kind::Increment, pick(rng, &[Kind::Increment, Kind::Order, Kind::Create])]);
        let mut silences = Vec::new();
        let mut span = ms(rng.u64(300..1500));
        for _ in 0..if seed.is_multiple_of(10) { 0 } else { rng.u8(1..=3) } {
            let lengths = pick(rng, &[(300, 1000), (1000, 2000), (1000, 2000), (2000, 4000), (4000, 8000)]);
            let silence = Silence {
                member: rng.u16(..members as u16),
                cause: pick(rng, &[Cause::Frozen, Cause::CutOff, Cause::HungDisk]),
                from: span,
                until: span + ms(rng.u64(lengths.0..lengths.1)),
            };
            span = silence.healthy_at() + ms(rng.u64(..1500));
            silences.push(silence);
        }
        Plan {
            seed,
            distances: distances.into_iter().map(Duration::from_micros).collect(),
            disk_delay: ms(pick(rng, &[0, 1, 3])),
            is_cold: rng.bool(),
            per_second: pick(rng, &[4, 15, 40, 80]),
            kinds,
            silences,
            span: span + ms(1500),
        }
    }

    pub(super) fn members(&self) -> u16 {
        self.distances.len() as u16
    }

    pub(super) fn has_equal_distances(&self) -> bool {
        self.distances.iter().all(|distance| *distance == self.distances[0])
    }

    /// True if the turns of all members with transactions on one key can add up to 2 s.
    pub(super) fn has_long_turns(&self) -> bool {
        self.members() > 3 || self.distances.iter().sum::<Duration>() > ms(20)
    }

    pub(super) fn kind_of(&self, number: u64) -> Kind {
        pick(&mut Rng::with_seed(self.seed << 32 | number), &self.kinds)
    }

    /// Returns the name that a popular key has in this seed, so that each member proposes for it in some.
    pub(super) fn popular_key(&self, name: &str) -> String {
        format!("{name}{}", self.seed)
    }

    /// Returns the key of an `Overwrite`.
    pub(super) fn contested_key(&self, number: u64) -> String {
        format!("contested{}-{number}", self.seed)
    }

    pub(super) fn request(&self, number: u64) -> String {
        let plain = plain_key(number * 7 % PLAIN_KEYS);
        let counter = self.popular_key("counter");
        let orders = self.popular_key("orders");
        let transact = |key: &str| {
            post("/txn", &format!(r#"{{"items":[{{"key":"{key}","by":1}},{{"key":"new{number}","value":"v"}}]}}"#))
        };
        match self.kind_of(number) {
            Kind::Get => get(&format!("/kv/{plain}")),
            Kind::Put => put(&plain, "w"),
            Kind::Scan => get("/scan?prefix=plain&limit=3"),
            Kind::Create => put_with("if=absent", &format!("new{number}"), "v"),
            Kind::Increment => post(&format!("/incr?key={counter}"), ""),
            Kind::GetCounter => get(&format!("/kv/{counter}")),
            Kind::Transfer => transact(&format!("other{number}")),
            Kind::Order => transact(&orders),
            Kind::GetOrders => get(&format!("/kv/{orders}")),
            Kind::Overwrite => put(&self.contested_key(number), "0"),
        }
    }
}

impl Silence {
    /// The time from which the member counts as healthy again.
    pub(super) fn healthy_at(&self) -> Duration {
        let may_be_down = self.cause != Cause::HungDisk && self.until - self.from + 2 * PING_INTERVAL > DOWN_AFTER;
        self.until + if may_be_down { RECONNECT_TIME } else { ms(300) }
    }
}

pub(super) fn plain_key(index: u64) -> String {
    format!("plain{index:02}")
}
