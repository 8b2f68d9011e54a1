//! The drawn machines of one seed, the requests that they get, and the measurement of their capacity.

use std::ops::RangeInclusive;

use super::super::*;
use crate::cluster::ring::Member;
use crate::node::tests::cluster::fixture::CLIENTS;

/// Reads of one key share their operation of the disk. With fewer keys than this, a long queue would hold most of them,
/// and answer reads that have just arrived beyond the disk's capacity.
const COLD_KEYS: u64 = 4999;
const WARM_KEYS: u64 = 499;
/// The length of the values that fill a link.
const LONG_VALUE_BYTES: usize = 1000;
const LINK: Limits = Limits { operations_per_second: 1 << 30, bytes_per_second: 100_000 };
pub(super) const PATIENT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) struct Machines {
    pub seed: u64,
    pub members: u16,
    pub cores: usize,
    pub disk_operations: u64,
    /// The round trip between any two members.
    pub distance: Duration,
    pub flaw: Flaw,
    /// True if clients reset the connections that they give up.
    pub resets: bool,
}

/// What lastingly slows a cluster. Except for narrow links, it concerns the last member, which has no clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    None,
    /// The member has this round trip to the others.
    Distant(Duration),
    /// Each operation of its disk takes this long.
    SlowDisk(Duration),
    /// Its CPU is so busy that it takes the messages of all others from one slow queue.
    BusyCpu,
    NarrowLinks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Get,
    MultiGet,
    Scan,
    Put,
    LongPut,
    Batch,
    Conditional,
    Transaction,
    /// Transactions that share one key.
    Order,
}

/// Requests that all cost the same.
#[derive(Clone, Copy, Debug)]
pub(super) struct Work {
    pub kind: Kind,
    pub level: &'static str,
    /// True if the keys to read are in memory.
    pub is_cached: bool,
}

/// Running machines.
pub(super) struct Testbed {
    pub machines: Machines,
    pub cluster: TestCluster,
}

impl Machines {
    pub(super) fn all_cores(self) -> f64 {
        f64::from(self.members) * self.cores as f64
    }
}

impl Kind {
    /// The counters of the refusals of overload control.
    fn metrics(self) -> &'static [&'static str] {
        match self {
            Kind::Get => &["shed_get"],
            Kind::MultiGet => &["shed_mget"],
            Kind::Scan => &["shed_scan"],
            Kind::Put | Kind::LongPut => &["shed_write"],
            Kind::Batch => &["shed_batch"],
            Kind::Conditional => &["shed_conditional"],
            Kind::Transaction | Kind::Order => &["shed_txn", "shed_contended_txn"],
        }
    }
}

impl Work {
    pub(super) fn request(self, number: u64) -> String {
        let level = self.level;
        let (prefix, keys) = if self.is_cached { ("warm", WARM_KEYS) } else { ("cold", COLD_KEYS) };
        let old = |number: u64| format!("{prefix}{:04}", number * 211 % keys);
        let new = format!("new{number}");
        let write = |target: &str, value: &str| {
            post(&format!("{target}consistency={level}"), &format!(r#"{{"key":"{new}","value":"{value}"}}"#))
        };
        let transact = |first: &str| order(first, number).replacen("/txn", &format!("/txn?consistency={level}"), 1);
        match self.kind {
            Kind::Get => get(&format!("/kv/{}?consistency={level}", old(number))),
            Kind::MultiGet => {
                get(&format!("/mget?key={}&key={}&consistency={level}", old(2 * number), old(2 * number + 1)))
            }
            Kind::Scan => get(&format!("/scan?start={}&limit=1&consistency={level}", old(number))),
            Kind::Put => write("/put?", "v"),
            Kind::LongPut => write("/put?", &"v".repeat(LONG_VALUE_BYTES)),
            Kind::Batch => put_all(&format!("?consistency={level}"), [format!("{new}a"), format!("{new}b")]),
            Kind::Conditional => write("/put?if=absent&", "v"),
            Kind::Transaction => transact(&new),
            Kind::Order => transact("popular"),
        }
    }
}

pub(super) struct Capacity {
    /// The most requests a second that some number of patient clients get answered.
    pub per_second: f64,
    /// How long those clients wait on average.
    pub mean_wait: Duration,
    /// The longest wait of a lone client.
    pub lone_wait: Duration,
}

impl Testbed {
    /// Starts the machines. Storing the keys takes a while, so most are left out unless some client `reads`.
    pub(super) fn start(machines: Machines, controls_overload: bool, reads: bool) -> Testbed {
        let member = |index| Member { name: format!("member{index}:1"), zone: String::new() };
        let members = (0..machines.members).map(member).collect();
        let mut cluster = TestCluster::of(machines.seed, members, machines.cores as u16);
        cluster.nodes.iter_mut().for_each(|node| node.cores = machines.cores);
        cluster.adjust = Box::new(move |config| {
            without_sharing(config);
            config.store.memtable_bytes = 16 << 20;
            config.store.wal_segment_bytes = 16 << 20;
            config.controls_overload = controls_overload;
            config.cluster.take_if(|_| machines.members == 1);
        });
        cluster.world.widen_sockets();
        cluster.world.end_stalls();
        if machines.resets {
            cluster.world.reset_on_close(CLIENTS);
        }
        let testbed = Testbed { machines, cluster: cluster.started() };
        testbed.store_keys("cold", if reads { COLD_KEYS } else { WARM_KEYS });
        for node in testbed.cluster.nodes() {
            assert!(testbed.cluster.request(node, &post("/compact", "")).starts_with("20"));
        }
        testbed.world().run_for(2 * SECOND);
        testbed.store_keys("warm", WARM_KEYS);
        testbed.set_lasting_conditions();
        testbed.limit_links();
        testbed
    }

    fn store_keys(&self, prefix: &str, count: u64) {
        let keys: Vec<String> = (0..count).map(|number| format!("{prefix}{number:04}")).collect();
        for batch in keys.chunks(500) {
            assert!(self.cluster.request(A, &put_all("?consistency=all", batch.to_vec())).starts_with("200 "));
        }
    }

    pub(super) fn world(&self) -> &World {
        &self.cluster.world
    }

    fn last_member(&self) -> u16 {
        ip_of(self.machines.members - 1)
    }

    /// The members that have clients.
    pub(super) fn healthy_members(&self) -> RangeInclusive<u16> {
        let has_flawed = !matches!(self.machines.flaw, Flaw::None | Flaw::NarrowLinks);
        ip_of(A)..=self.last_member() - u16::from(has_flawed)
    }

    pub(super) fn links(&self) -> Vec<(u16, u16)> {
        let members = ip_of(A)..=self.last_member();
        let pairs = members.clone().flat_map(|from| members.clone().map(move |to| (from, to)));
        pairs.filter(|(from, to)| from != to).collect()
    }

    /// Gives the disks and the links their lasting speed, which ends a spell.
    pub(super) fn set_lasting_conditions(&self) {
        let Machines { disk_operations, distance, flaw, .. } = self.machines;
        let last = self.last_member();
        for member in ip_of(A)..=last {
            let disk = self.world().disk(member);
            disk.set_limits(Some(Limits { operations_per_second: disk_operations, ..SLOW_DISK }));
            disk.slow_down(match flaw {
                Flaw::SlowDisk(delay) if member == last => delay,
                _ => Duration::ZERO,
            });
        }
        for (from, to) in self.links() {
            let round_trip = match flaw {
                Flaw::Distant(round_trip) if from == last || to == last => round_trip,
                _ => distance,
            };
            self.world().delay_link(from, to, round_trip / 2);
        }
    }

    fn limit_links(&self) {
        let mut links = self.links();
        if self.machines.flaw == Flaw::NarrowLinks {
            for link in links {
                self.world().limit_links(vec![link], LINK);
            }
        } else if self.machines.flaw == Flaw::BusyCpu {
            links.retain(|(_, to)| *to == self.last_member());
            self.world().limit_links(links, LINK);
        }
    }

    /// Returns new clients. Those with different `group` numbers write different keys.
    pub(super) fn clients(&self, group: usize, reuses_connections: bool) -> Rc<Rush> {
        let rush = Rush::new(&self.cluster.client, self.healthy_members());
        rush.number_from(1_000_000 * group as u64);
        rush.reuses_connections.set(reuses_connections);
        rush
    }

    /// Measures the capacity with more and more patient clients, each number of them for `span`.
    pub(super) fn capacity(&self, work: Work, group: usize, span: Duration) -> Capacity {
        // Members with unequal shares of the keys sustain only the writes that the busiest can follow.
        let must_sustain = work.kind >= Kind::Put && self.machines.members > 3 && self.machines.flaw == Flaw::None;
        let work = if must_sustain { Work { level: "all", ..work } } else { work };
        let rush = self.clients(100 + group, true);
        let span = span + 8 * self.machines.distance;
        let mut most = 0.0;
        let mut mean_wait = Duration::ZERO;
        let mut lone_wait = None;
        for clients in [1, 4, 16, 64] {
            let began = self.world().now();
            rush.repeat(clients, span + SECOND, move |number| work.request(number));
            let ended = began + SECOND + span;
            let found = count_outcomes(self.world(), &rush, began..);
            let exchanges = rush.exchanges.take();
            let replies = exchanges.iter().flat_map(|exchange| &exchange.replies);
            let answers = replies.filter(|(reply, at)| is_answer(reply) && (began + SECOND..ended).contains(at));
            let rate = answers.count() as f64 / span.as_secs_f64();
            lone_wait.get_or_insert(found.longest_answer);
            let has_grown = clients <= 4 || rate > 1.2 * most;
            if rate > most {
                most = rate;
                mean_wait = SECOND.mul_f64(clients as f64 / rate);
            }
            if !has_grown || clients > 1 && found.longest_answer > SECOND / 2 + 16 * self.machines.distance {
                break;
            }
        }
        self.wait_until_drained();
        Capacity { per_second: most, mean_wait, lone_wait: lone_wait.expect("one client has run") }
    }

    /// Waits until no healthy disk is near its limit, or for a minute. Small groups of orders can keep a disk busy at
    /// less than half of the capacity, which large ones reach.
    pub(super) fn wait_until_drained(&self) {
        let operations = || self.healthy_members().map(|member| self.world().disk(member).ops()).collect::<Vec<_>>();
        let until = self.world().now() + 60 * SECOND;
        while self.world().now() < until {
            let before = operations();
            self.world().run_for(SECOND / 2);
            let busiest = operations().iter().zip(before).map(|(now, before)| now - before).max();
            let has_queue = |member| self.world().disk(member).busy_until() > self.world().now() + SECOND / 10;
            if busiest < Some(self.machines.disk_operations / 2 * 3 / 4) && !self.healthy_members().any(has_queue) {
                return;
            }
        }
    }

    /// Waits up to a minute for the members to deliver their hints.
    pub(super) fn wait_for_hints(&self) {
        let until = self.world().now() + 60 * SECOND;
        let has_hints = |member| self.cluster.metric(member - ip_of(A), "hint_bytes") > 0;
        while self.healthy_members().any(has_hints) && self.world().now() < until {
            self.world().run_for(SECOND);
        }
    }

    /// Returns the requests of this kind that overload control has refused, unlike the fixed limits.
    pub(super) fn shed(&self, kind: Kind) -> u64 {
        let nodes = self.healthy_members().map(|member| member - ip_of(A));
        nodes.map(|node| kind.metrics().iter().map(|name| self.cluster.metric(node, name)).sum::<u64>()).sum()
    }
}

fn is_answer(reply: &Reply) -> bool {
    matches!(reply, Reply::Answer { status: 200, .. })
}
