//! Pure. Key selection: draws key numbers from a distribution, and formats them as keys.
//!
//! Zipf's law by Gray et al., "Quickly generating billion-record synthetic databases" (SIGMOD 1994), as YCSB uses it:
//! the k-th most popular of n keys is requested with a probability in proportion to 1/k^theta. Ranks are scattered over
//! the keys; otherwise the popular ones would be neighbours.
//!
//! YCSB's workloads have other shares: its `ScrambledZipfianGenerator` draws a rank among 10^16 and hashes it to a key.
//! So the most popular key gets 3.8 % of the requests, however many keys there are.

use std::fmt;

/// How the requests are spread over the keys.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Distribution {
    Uniform,
    /// Exponent, above 0 and below 1.
    Zipfian(f64),
    /// The `zipfian` of YCSB's workloads, with its exponent of 0.99.
    ScrambledZipfian,
    /// Zipf by age: the youngest key is the most popular.
    Latest,
    /// One after the other, then from the first again.
    Sequential,
    /// Percent of the keys, and the percent of the requests they get.
    HotSet {
        keys: u8,
        requests: u8,
    },
}

pub(crate) const ZIPF_EXPONENT: f64 = 0.99;

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Distribution::Uniform => f.write_str("uniform"),
            Distribution::Zipfian(theta) => write!(f, "zipfian:{theta}"),
            Distribution::ScrambledZipfian => f.write_str("scrambled-zipfian"),
            Distribution::Latest => f.write_str("latest"),
            Distribution::Sequential => f.write_str("sequential"),
            Distribution::HotSet { keys, requests } => write!(f, "hotset:{keys}/{requests}"),
        }
    }
}

/// `uniform`, `zipfian[:0.99]`, `scrambled-zipfian`, `latest`, `sequential`, `hotset:20/80`.
impl std::str::FromStr for Distribution {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Distribution, &'static str> {
        let (name, rest) = match text.split_once(':') {
            Some((name, rest)) => (name, Some(rest)),
            None => (text, None),
        };
        let percent = |text: &str| text.parse().ok().filter(|share| (1..=99).contains(share));
        match (name, rest) {
            ("uniform", None) => Ok(Distribution::Uniform),
            ("latest", None) => Ok(Distribution::Latest),
            ("scrambled-zipfian", None) => Ok(Distribution::ScrambledZipfian),
            ("sequential", None) => Ok(Distribution::Sequential),
            ("zipfian", None) => Ok(Distribution::Zipfian(ZIPF_EXPONENT)),
            ("zipfian", Some(theta)) => theta
                .parse()
                .ok()
                .filter(|theta| *theta > 0.0 && *theta < 1.0)
                .map(Distribution::Zipfian)
                .ok_or("zipfian:E needs an exponent between 0 and 1, as in zipfian:0.99"),
            ("hotset", Some(shares)) => shares
                .split_once('/')
                .and_then(|(keys, requests)| {
                    Some(Distribution::HotSet { keys: percent(keys)?, requests: percent(requests)? })
                })
                .ok_or("hotset:K/R needs percent of keys and of requests, as in hotset:20/80"),
            _ => Err("uniform, zipfian[:0.99], scrambled-zipfian, latest, sequential or hotset:20/80"),
        }
    }
}

/// Draws key numbers for one thread.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    distribution: Distribution,
    /// The number of keys before the run.
    count: u64,
    zipf: Option<Zipf>,
    /// The next one in sequence.
    next: u64,
    /// The number of keys this thread has added. Between them lie those of the other threads.
    added: u64,
    thread: u64,
    threads: u64,
}

impl Keys {
    /// `count` is at least 1. With Zipf's law this takes time in proportion to it: clone the result for each thread.
    #[must_use]
    pub(crate) fn new(distribution: Distribution, count: u64) -> Keys {
        let zipf = match distribution {
            Distribution::Zipfian(exponent) => Some(Zipf::new(count, exponent)),
            Distribution::Latest => Some(Zipf::new(count, ZIPF_EXPONENT)),
            Distribution::ScrambledZipfian => Some(Zipf::with(YCSB_RANKS, ZIPF_EXPONENT, YCSB_ZETA)),
            _ => None,
        };
        Keys { distribution, count, zipf, next: 0, added: 0, thread: 0, threads: 1 }
    }

    #[must_use]
    pub(crate) fn distribution(&self) -> Distribution {
        self.distribution
    }

    /// The number of keys before the run.
    #[must_use]
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// A copy for one thread of several; its sequence begins at key `first`.
    #[must_use]
    pub(crate) fn for_thread(&self, thread: usize, threads: usize, first: u64) -> Keys {
        Keys { next: first % self.count, thread: thread as u64, threads: threads as u64, ..self.clone() }
    }

    /// Continues the sequence at this key.
    pub(crate) fn seek(&mut self, key: u64) {
        self.next = key % self.count;
    }

    /// Draws the next key number. The `latest` distribution skips the last `in_flight` keys that this thread has added,
    /// because their writes may still be in flight.
    pub(crate) fn draw(&mut self, rng: &mut fastrand::Rng, in_flight: u64) -> u64 {
        match self.distribution {
            Distribution::Uniform => rng.u64(..self.count),
            Distribution::Sequential => {
                let drawn = self.next;
                self.next = (drawn + 1) % self.count;
                drawn
            }
            Distribution::HotSet { keys, requests } => {
                let hot = (self.count * u64::from(keys) / 100).clamp(1, self.count);
                if hot == self.count || rng.u8(..100) < requests {
                    scattered(rng.u64(..hot), self.count)
                } else {
                    scattered(rng.u64(hot..self.count), self.count)
                }
            }
            Distribution::Zipfian(_) => scattered(self.rank(rng), self.count),
            Distribution::ScrambledZipfian => hashed(self.rank(rng)) % self.count,
            Distribution::Latest => {
                let known = self.count + self.added.saturating_sub(in_flight);
                self.key_at(known - 1 - self.rank(rng).min(known - 1))
            }
        }
    }

    fn rank(&self, rng: &mut fastrand::Rng) -> u64 {
        let zipf = self.zipf.as_ref().expect("made with the distribution");
        zipf.rank(rng.f64())
    }

    /// Adds a key that no other thread adds.
    pub(crate) fn add(&mut self) -> u64 {
        self.added += 1;
        self.key_at(self.count + self.added - 1)
    }

    /// Returns the exclusive upper bound of the key numbers that existed before the run or that this thread has added.
    #[must_use]
    pub(crate) fn end(&self) -> u64 {
        self.key_at(self.count + self.added - 1) + 1
    }

    /// Returns the key number at an index of this thread's sequence: the preexisting keys, then those that it has
    /// added.
    fn key_at(&self, index: u64) -> u64 {
        match index.checked_sub(self.count) {
            None => index,
            Some(own) => self.count + own * self.threads + self.thread,
        }
    }
}

/// Spreads ranks over the keys: a bijection, since `STEP` is prime and no count of keys is a multiple of it. With this
/// prime the eight most popular keys lie well apart, also among 2^n or 10^n keys.
fn scattered(rank: u64, count: u64) -> u64 {
    const STEP: u128 = 7_183_690_382_784_088_871;
    (u128::from(rank) * STEP % u128::from(count)) as u64
}

/// The number of ranks that YCSB draws from, and the zeta constant that it uses for them (the sum for the first 10^10).
const YCSB_RANKS: f64 = 1e16 + 1.0;
const YCSB_ZETA: f64 = 26.469_028_201_783_02;

/// FNV-1a over the eight bytes of a rank, the lowest first; without the sign, as YCSB has it.
fn hashed(rank: u64) -> u64 {
    let hash = rank
        .to_le_bytes()
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
    hash.cast_signed().unsigned_abs()
}

#[derive(Clone, Copy, Debug)]
struct Zipf {
    count: f64,
    exponent: f64,
    alpha: f64,
    zeta: f64,
    eta: f64,
}

impl Zipf {
    fn new(count: u64, exponent: f64) -> Zipf {
        let zeta = (1..=count).map(|rank| (rank as f64).powf(-exponent)).sum();
        Zipf::with(count as f64, exponent, zeta)
    }

    fn with(n: f64, exponent: f64, zeta: f64) -> Zipf {
        let zeta_two = 1.0 + 0.5_f64.powf(exponent);
        Zipf {
            count: n,
            exponent,
            alpha: 1.0 / (1.0 - exponent),
            zeta,
            eta: (1.0 - (2.0 / n).powf(1.0 - exponent)) / (1.0 - zeta_two / zeta),
        }
    }

    /// Maps a number in 0..1 to a rank in 0..count.
    fn rank(&self, u: f64) -> u64 {
        let uz = u * self.zeta;
        if uz < 1.0 || self.count < 2.0 {
            0
        } else if uz < 1.0 + 0.5_f64.powf(self.exponent) || self.count < 3.0 {
            1
        } else {
            let rank = self.count * (self.eta * u - self.eta + 1.0).powf(self.alpha);
            (rank as u64).min(self.count as u64 - 1)
        }
    }
}

/// The format of keys: `bench:{seq:08}` is `bench:` and the number in eight digits. Only bytes that need no escaping in
/// a query or in JSON are allowed, so that a key can be copied as it is.
///
/// In `user{seq:07}::{item:1}`, the last digit of the number stands apart, which makes key groups of ten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyFormat {
    before: String,
    digits: usize,
    /// The text between `{seq}` and `{item}`.
    separator: String,
    /// The digits of `{item}`, or 0 if there is none.
    item_digits: usize,
    after: String,
}

/// Digits of the largest number.
const DIGITS_MAX: usize = 20;
const ITEM_DIGITS_MAX: usize = 9;

impl std::str::FromStr for KeyFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<KeyFormat, &'static str> {
        const NEEDS: &str = "a key is letters, digits and any of -._~:/ with {seq} or {seq:08} in it, once";
        let (before, rest) = text.split_once("{seq").ok_or(NEEDS)?;
        let (width, after) = rest.split_once('}').ok_or(NEEDS)?;
        let digits = match width.strip_prefix(':') {
            Some(digits) => digits.parse().map_err(|_| NEEDS)?,
            None if width.is_empty() => 0,
            None => return Err(NEEDS),
        };
        let (separator, item_digits, after) = match after.split_once("{item:") {
            Some((separator, rest)) => {
                let (width, after) = rest.split_once('}').ok_or(NEEDS)?;
                let width = width.parse().ok().filter(|digits| (1..=ITEM_DIGITS_MAX).contains(digits));
                (separator, width.ok_or("{item:N} needs 1 to 9 digits")?, after)
            }
            None => ("", 0, after),
        };
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/".contains(&byte);
        if digits > DIGITS_MAX - item_digits || ![before, separator, after].concat().bytes().all(plain) {
            return Err(NEEDS);
        }
        Ok(KeyFormat {
            before: before.to_string(),
            digits,
            separator: separator.to_string(),
            item_digits,
            after: after.to_string(),
        })
    }
}

impl fmt::Display for KeyFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{{seq:{:02}}}", self.before, self.digits)?;
        if self.item_digits > 0 {
            write!(f, "{}{{item:{}}}", self.separator, self.item_digits)?;
        }
        f.write_str(&self.after)
    }
}

impl KeyFormat {
    pub(crate) fn put(&self, out: &mut Vec<u8>, number: u64) {
        let mut digits = [b'0'; DIGITS_MAX];
        let mut left = number;
        let mut used = 0;
        while left > 0 || used == 0 {
            used += 1;
            digits[DIGITS_MAX - used] = b'0' + (left % 10) as u8;
            left /= 10;
        }
        out.extend_from_slice(self.before.as_bytes());
        let (group, item) = digits.split_at(DIGITS_MAX - self.item_digits);
        out.extend_from_slice(&group[DIGITS_MAX - used.max(self.width())..]);
        if !item.is_empty() {
            out.extend_from_slice(self.separator.as_bytes());
            out.extend_from_slice(item);
        }
        out.extend_from_slice(self.after.as_bytes());
    }

    /// Parses the number of a key in this format. Returns `None` for other keys, such as `bench:7` if the format gives
    /// `bench:00000007`.
    #[must_use]
    pub(crate) fn number(&self, key: &str) -> Option<u64> {
        let digits = key.strip_prefix(&self.before)?.strip_suffix(&self.after)?;
        let (group, item) = digits.split_at_checked(digits.len().checked_sub(self.item_digits)?)?;
        let digits = [group.strip_suffix(&self.separator)?, item].concat();
        let number: u64 = digits.parse().ok()?;
        let needed = number.checked_ilog10().unwrap_or(0) as usize + 1;
        let is_ours = digits.len() == needed.max(self.width()) && !digits.starts_with('+');
        is_ours.then_some(number)
    }

    /// The least number of digits in a key.
    fn width(&self) -> usize {
        self.digits.max(1) + self.item_digits
    }

    /// Returns the first number after the group of `number`, or `None` if the format has no groups.
    pub(super) fn group_end(&self, number: u64) -> Option<u64> {
        let size = 10_u64.pow(self.item_digits as u32);
        (size > 1).then(|| (number - number % size).saturating_add(size))
    }

    /// Returns the text in front of the number.
    pub(super) fn prefix(&self) -> &str {
        &self.before
    }

    /// True if the keys with numbers less than `below` sort in numeric order.
    #[must_use]
    pub(crate) fn sorts(&self, below: u64) -> bool {
        u128::from(below) <= 10_u128.pow(self.width() as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draws(distribution: Distribution, count: u64, times: usize) -> Vec<u64> {
        let mut keys = Keys::new(distribution, count);
        let mut rng = fastrand::Rng::with_seed(1);
        let mut hits = vec![0; count as usize];
        for _ in 0..times {
            hits[keys.draw(&mut rng, 0) as usize] += 1;
        }
        hits
    }

    #[test]
    fn shares_are_those_of_the_distribution() {
        let mut zipf = draws(Distribution::Zipfian(0.99), 1000, 100_000);
        assert_ne!(zipf[0].max(zipf[1]), 0);
        zipf.sort_unstable_by(|a, b| b.cmp(a));
        // 1/zeta(1000, 0.99) = 0.1294; the second gets 2^-0.99 = 0.503 of it.
        assert!((12_400..13_500).contains(&zipf[0]), "{}", zipf[0]);
        assert!((6_100..6_900).contains(&zipf[1]), "{}", zipf[1]);
        let uniform = draws(Distribution::Uniform, 10, 100_000);
        assert!(uniform.iter().all(|hits| (9_500..10_500).contains(hits)), "{uniform:?}");
        assert_eq!(draws(Distribution::Sequential, 3, 7), [3, 2, 2]);
        let hot = Distribution::HotSet { keys: 20, requests: 80 };
        let mut hot = draws(hot, 10, 100_000);
        hot.sort_unstable_by(|a, b| b.cmp(a));
        assert!((79_000..81_000).contains(&(hot[0] + hot[1])), "{hot:?}");
        assert!(hot[9] > 2_000, "the cold ones get their share: {hot:?}");
    }

    /// YCSB's `fnvhash64(0)` and `fnvhash64(1)`; the first rank gets 1/26.469 of the requests, the second half as many.
    #[test]
    fn the_popular_keys_are_those_of_ycsb() {
        assert_eq!([0, 1].map(hashed), [6_284_781_860_667_377_211, 8_517_097_267_634_966_620]);
        let hits = draws(Distribution::ScrambledZipfian, 1_000_000, 100_000);
        let of = |rank: u64| hits[(hashed(rank) % 1_000_000) as usize];
        assert!((3_600..3_960).contains(&of(0)), "{}", of(0));
        assert!((1_780..2_030).contains(&of(1)), "{}", of(1));
        // Ranks far beyond the number of keys spread the rest of the requests.
        let distinct = hits.iter().filter(|hits| **hits > 0).count();
        assert!((74000..79000).contains(&distinct), "{distinct}");
    }

    #[test]
    fn popular_keys_are_not_adjacent() {
        let powers = (6..40).map(|power| 1 << power);
        for count in powers.chain([100, 1_000, 10_000, 100_000, 1_000_000]) {
            let mut popular: Vec<u64> = (0..8).map(|rank| scattered(rank, count)).collect();
            popular.sort_unstable();
            let gaps = popular.windows(2).map(|pair| pair[1] - pair[0]);
            let least = gaps.min().unwrap();
            assert!(least >= count / 50, "{popular:?} of {count}");
        }
    }

    #[test]
    fn small_key_counts_work() {
        for count in 1..5 {
            for distribution in ["uniform", "zipfian", "scrambled-zipfian", "latest", "sequential", "hotset:20/80"] {
                let hits = draws(distribution.parse().unwrap(), count, 1000);
                assert_eq!(hits.iter().sum::<u64>(), 1000, "{distribution} of {count}");
            }
        }
    }

    #[test]
    fn latest_prefers_new_keys_and_skips_those_in_flight() {
        let mut keys = Keys::new(Distribution::Latest, 100).for_thread(1, 4, 0);
        let mut rng = fastrand::Rng::with_seed(1);
        assert_eq!(keys.end(), 100);
        assert_eq!([keys.add(), keys.add(), keys.add()], [101, 105, 109]);
        assert_eq!(keys.end(), 110);
        let mut hits = [0; 120];
        for _ in 0..10_000 {
            hits[keys.draw(&mut rng, 1) as usize] += 1;
        }
        assert_eq!(hits[109], 0);
        assert!(hits[105] > hits[101] && hits[101] > hits[99], "{hits:?}");
    }

    #[test]
    fn key_format_round_trips() {
        let spelt = |format: &str, number| {
            let mut out = Vec::new();
            let format: KeyFormat = format.parse().unwrap();
            format.put(&mut out, number);
            let text = String::from_utf8(out).unwrap();
            assert_eq!(format.number(&text), Some(number));
            text
        };
        assert_eq!(spelt("bench:{seq:08}", 42), "bench:00000042");
        assert_eq!(spelt("{seq}", 0), "0");
        assert_eq!(spelt("a{seq:2}-z", 12345), "a12345-z");
        assert_eq!(spelt("{seq}", u64::MAX), "18446744073709551615");
        let format: KeyFormat = "k{seq:2}".parse().unwrap();
        for strange in ["k7", "k007", "k+7", "j07", "k"] {
            assert_eq!(format.number(strange), None, "{strange}");
        }
        assert!(format.sorts(100) && !format.sorts(101));
        for wrong in ["k", "{seq", "{seq:x}", "{seq:21}", "a b{seq}", "{seq}{seq}", "é{seq}", "\"{seq}"] {
            assert!(wrong.parse::<KeyFormat>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_last_digits_can_number_the_keys_of_a_group() {
        let text = "u{seq:02}::o{item:2}.";
        let format: KeyFormat = text.parse().unwrap();
        assert_eq!(format.to_string(), text);
        for (number, key, end) in [(7, "u00::o07.", 100), (12_300, "u123::o00.", 12_400)] {
            let mut out = Vec::new();
            format.put(&mut out, number);
            assert_eq!(out, key.as_bytes());
            assert_eq!((format.number(key), format.group_end(number)), (Some(number), Some(end)));
        }
        assert_eq!(format.number("u000::o7."), None);
        assert!(format.sorts(10_000) && !format.sorts(10_001));
        for wrong in ["{seq}{item:0}", "{seq:20}{item:1}", "{item:1}{seq}", "{seq} {item:1}"] {
            assert!(wrong.parse::<KeyFormat>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn distributions_by_name() {
        for name in ["uniform", "zipfian:0.5", "scrambled-zipfian", "latest", "sequential", "hotset:20/80"] {
            assert_eq!(name.parse::<Distribution>().unwrap().to_string(), name);
        }
        for wrong in ["", "zipf", "zipfian:1", "zipfian:x", "hotset", "hotset:0/80", "latest:1"] {
            assert!(wrong.parse::<Distribution>().is_err(), "{wrong}");
        }
    }
}
