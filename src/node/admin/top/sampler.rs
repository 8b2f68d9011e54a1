//! Pure. Samples the accesses of one core's clients, and keeps the busiest keys and clients of the last minute.
//!
//! The minute is divided into periods. Each begins by counting every access, and then takes ever fewer samples with
//! ever more weight. A quiet node thus has exact figures, and a busy one mostly decrements a counter.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use super::sketch::Sketch;
use crate::base::time::Instant;
use crate::node::messages::top::{Accesses, Client, Key, Top};

const WINDOW: Duration = Duration::from_secs(60);
const PERIOD: Duration = Duration::from_secs(10);
/// The weight doubles after this many samples.
const SAMPLES_PER_WEIGHT: usize = 256;
/// The weight doubles at most this often.
const DOUBLINGS_MAX: usize = 6;

pub(crate) struct Sampler {
    /// The number of accesses before the next sample.
    gap: usize,
    period_ends: Instant,
    /// The number of samples in this period.
    samples: usize,
    keys: Sketch,
    groups: Sketch,
    /// An item is the 16 bytes of an address, followed by the name of the token.
    clients: Sketch,
    /// A buffer for an item of `clients`.
    client: Vec<u8>,
    total: Accesses,
    /// The earlier periods, each with its end.
    earlier: VecDeque<(Instant, Top)>,
    started: Instant,
    /// Varies the gaps, which could otherwise keep step with a client's loop.
    rng: fastrand::Rng,
}

impl Sampler {
    pub(crate) fn new(started: Instant) -> Sampler {
        Sampler {
            gap: 0,
            period_ends: started + PERIOD,
            samples: 0,
            keys: Sketch::new(),
            groups: Sketch::new(),
            clients: Sketch::new(),
            client: Vec::new(),
            total: Accesses::default(),
            earlier: VecDeque::new(),
            started,
            rng: fastrand::Rng::with_seed(started.0),
        }
    }

    /// Passes over `count` accesses. Returns false if they must be given to [`Sampler::sample`] instead.
    #[inline]
    pub(crate) fn skip(&mut self, now: Instant, count: usize) -> bool {
        let skips = count <= self.gap && now < self.period_ends;
        if skips {
            self.gap -= count;
        }
        skips
    }

    /// Samples the `count` accesses of one request. `access_at` returns the key of an access, if it has one, and
    /// whether it writes. `group_at` returns its key group. `name` is empty for a token without a name.
    pub(crate) fn sample<'k>(
        &mut self,
        now: Instant,
        (address, name): (IpAddr, &str),
        count: usize,
        access_at: impl Fn(usize) -> (Option<&'k [u8]>, bool),
        group_at: impl Fn(usize) -> Option<&'k [u8]>,
    ) {
        self.advance(now);
        let mut sum = Accesses::default();
        while self.gap < count {
            let (key, is_write) = access_at(self.gap);
            let weight = self.weight() as u64;
            let (reads, writes) = if is_write { (0, weight) } else { (weight, 0) };
            if let Some(key) = key {
                self.keys.add(key, Accesses { reads, writes });
            }
            if let Some(group) = group_at(self.gap) {
                self.groups.add(group, Accesses { reads, writes });
            }
            sum += Accesses { reads, writes };
            self.samples += 1;
            self.gap += self.rng.usize(1..2 * self.weight());
        }
        self.gap -= count;
        self.total += sum;
        self.client.clear();
        self.client.extend(match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        });
        self.client.extend_from_slice(name.as_bytes());
        self.clients.add(&self.client, sum);
    }

    pub(super) fn report(&mut self, now: Instant) -> Top {
        self.advance(now);
        let mut top = self.current_period();
        for (_, period) in &self.earlier {
            top.add(period.clone());
        }
        let covered = now.since(self.started).min(WINDOW - self.period_ends.since(now));
        top.seconds = covered.as_secs() + 1;
        top
    }

    /// The number of accesses for which the next sample stands.
    fn weight(&self) -> usize {
        1 << DOUBLINGS_MAX.min(self.samples / SAMPLES_PER_WEIGHT)
    }

    /// Begins a new period if one is due.
    fn advance(&mut self, now: Instant) {
        if now < self.period_ends {
            return;
        }
        self.earlier.push_back((self.period_ends, self.current_period()));
        let periods = now.since(self.period_ends).as_secs() / PERIOD.as_secs() + 1;
        self.period_ends = self.period_ends + PERIOD * periods as u32;
        self.earlier.retain(|(ended, _)| self.period_ends.since(*ended) < WINDOW);
        self.keys = Sketch::new();
        self.groups = Sketch::new();
        self.clients = Sketch::new();
        self.gap = 0;
        self.samples = 0;
        self.total = Accesses::default();
    }

    fn current_period(&self) -> Top {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut clients = self.clients.entries(|item| {
            let (address, name) = item.split_first_chunk::<16>().expect("it begins with an address");
            Client { client: Ipv6Addr::from(*address).to_canonical(), name: (!name.is_empty()).then(|| text(name)) }
        });
        // A client is added once for all samples of a request, and is listed however few they are.
        for client in &mut clients {
            client.samples = None;
        }
        let keys = self.keys.entries(|key| Key { key: text(key) });
        let mut sorted = Top::default();
        sorted.add(Top {
            keys,
            groups: self.groups.entries(|group| Key { key: text(group) }),
            clients,
            total: self.total,
            ..Top::default()
        });
        sorted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: (IpAddr, &str) = (IpAddr::V6(Ipv6Addr::LOCALHOST), "");

    fn second(number: u64) -> Instant {
        Instant(number * 1_000_000_000)
    }

    #[test]
    fn a_key_with_two_percent_is_found_among_millions() {
        let mut sampler = Sampler::new(second(0));
        for number in 0..2_000_000_u64 {
            let now = second(number / 50_000);
            if !sampler.skip(now, 1) {
                let key = if number % 50 == 7 { "hot".to_owned() } else { number.to_string() };
                sampler.sample(now, CLIENT, 1, |_| (Some(key.as_bytes()), false), |_| None);
            }
        }
        let top = sampler.report(second(40));
        assert_eq!(top.keys[0].item.key, "hot");
        assert!(top.keys[0].accesses.reads.abs_diff(40_000) < 6000, "{top:?}");
        assert!(top.keys[1].accesses.reads <= 64, "{top:?}");
        assert!(top.total.reads.abs_diff(2_000_000) < 40_000, "{top:?}");
    }

    #[test]
    fn keys_that_were_sampled_once_are_left_out_and_displace_no_other() {
        let mut sampler = Sampler::new(second(0));
        let keys: Vec<String> = (0..100_000).map(|number| number.to_string()).collect();
        sampler.sample(second(1), CLIENT, 2, |_| (Some(b"twice"), true), |_| None);
        sampler.sample(second(21), CLIENT, keys.len(), |at| (Some(keys[at].as_bytes()), true), |_| None);
        let mut top = sampler.report(second(22));
        top.remove_insignificant();
        let listed: Vec<_> = top.keys.iter().map(|counted| (&*counted.item.key, counted.accesses.writes)).collect();
        assert_eq!(listed, [("twice", 2)]);
    }

    #[test]
    fn a_key_that_was_written_and_read_once_is_not_listed_as_busy() {
        let mut sampler = Sampler::new(second(0));
        let keys: Vec<String> = (0..5000).map(|number| number.to_string()).collect();
        sampler.sample(second(1), CLIENT, 1000, |_| (None, false), |_| None);
        sampler.sample(second(1), CLIENT, 2 * keys.len(), |at| (Some(keys[at / 2].as_bytes()), at % 2 == 0), |_| None);
        let mut top = sampler.report(second(2));
        assert!(top.keys.iter().any(|key| key.accesses.reads > 1 && key.accesses.writes > 1), "{top:?}");
        top.remove_insignificant();
        assert!(top.keys.is_empty(), "{top:?}");
    }

    #[test]
    fn few_accesses_are_exact_even_after_a_burst_and_are_forgotten_after_a_minute() {
        let mut sampler = Sampler::new(second(0));
        sampler.sample(second(1), CLIENT, 50_000, |_| (None, false), |_| None);
        assert!(!sampler.skip(second(35), 3));
        sampler.sample(second(35), CLIENT, 3, |at| (Some(b"k"), at == 0), |_| None);
        assert!(sampler.report(second(59)).total.reads > 40_000);
        let top = sampler.report(second(60));
        let exact = Accesses { reads: 2, writes: 1 };
        assert_eq!([top.total, top.keys[0].accesses, top.clients[0].accesses], [exact; 3]);
        assert_eq!(top.seconds, 51);
        assert!(sampler.report(second(95)).keys.is_empty());
    }
}
