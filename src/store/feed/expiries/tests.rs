//! Tests of the expiry index against a model of its shard.

use super::*;
use crate::base::record::State;
use crate::base::row_meta::Metadata;
use crate::base::test_size::seeds;

fn keys(prefix: &str, exact: bool) -> WatchedKeys {
    WatchedKeys { prefix: prefix.as_bytes().into(), exact }
}

/// An index, and the newest version and expiry of each key in its shard.
struct Shard {
    index: ExpiryIndex,
    rows: BTreeMap<Vec<u8>, (Version, Option<u64>)>,
}

impl Shard {
    fn write(&mut self, key: &[u8], version_ms: u64, expires_at_ms: Option<u64>) {
        let meta = Metadata { expiry_ms: expires_at_ms, ..Metadata::default() };
        let entry = meta.wrap(Version::at_ms(version_ms), State::text("v"));
        let stored = self.rows.entry(key.to_vec()).or_default();
        *stored = (entry.version, expires_at_ms).max(*stored);
        let entry = entry.as_entry();
        self.index.on_write(Row { key, entry });
    }

    /// Reads a page of at most 16 keys, as `ChangeFeed::scan_for_expiries` does.
    fn read(&self, request: &PageRequest) -> FoundPage {
        let is_next = |key: &[u8]| request.keys.contains(key) && Some(key) > request.after.as_deref();
        let rows: Vec<_> = self.rows.iter().filter(|row| is_next(row.0)).take(16).collect();
        let expiring = rows
            .iter()
            .filter_map(|(key, (version, expires_at_ms))| Some((((*expires_at_ms)?, Rc::from(&key[..])), *version)));
        FoundPage { rows: expiring.collect(), resume: rows.get(15).map(|row| row.0[..].into()) }
    }
}

/// Writes arrive late, and between the reading of a page and its use. Page reads fail, and many keys share one expiry
/// time.
#[test]
fn every_expiry_in_a_subscribed_range_is_reported_even_with_little_memory() {
    for seed in seeds(40) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let bytes_max = [6000, 20_000, 1 << 20][seed as usize % 3];
        let mut shard = Shard { index: ExpiryIndex::new(bytes_max), rows: BTreeMap::new() };
        let mut write = |shard: &mut Shard, step: u64| {
            let key = format!("{}{}", rng.choice(["a", "b", "c"]).unwrap(), rng.u8(..100));
            let now_ms = shard.index.clock_ms;
            let expires_at_ms = (now_ms / 1000 + rng.u64(1..20)) * 1000;
            let expires_at_ms = [None, Some(1 << 40), Some(expires_at_ms), Some(expires_at_ms)][rng.usize(..4)];
            shard.write(key.as_bytes(), step - rng.u64(..100), expires_at_ms);
        };
        (100..400).for_each(|step| write(&mut shard, step));
        let ranges = [keys("a", false), keys("a1", false), keys("b", false), keys("c7", true)];
        for range in &ranges {
            assert_eq!(shard.index.subscribe(range, 0, Instant::default()), 0);
        }
        let mut reported_ms = BTreeMap::new();
        for step in 400..3000 {
            shard.index.clock_ms += 25;
            shard.index.begin_scans();
            let request = shard.index.next_page();
            let page = request.as_ref().map(|request| shard.read(request));
            if step < 800 {
                write(&mut shard, step);
            }
            if let Some(request) = request {
                shard.index.add_page(&request, page.filter(|_| step % 97 > 0));
            }
            while let Some(key) = shard.index.take_expired() {
                reported_ms.insert(key.to_vec(), shard.index.clock_ms);
            }
            assert!(shard.index.expiry_bytes <= bytes_max / 4 * 3);
        }
        for (key, (_, expires_at_ms)) in &shard.rows {
            let name = String::from_utf8_lossy(key);
            if !ranges.iter().any(|range| range.contains(key)) {
                assert_eq!(reported_ms.get(key), None, "seed {seed}: {name}");
            } else if let Some(expires_at_ms) = expires_at_ms.filter(|time| *time < 1 << 40) {
                assert!(reported_ms.get(key) >= Some(&expires_at_ms), "seed {seed}: {name}");
            }
        }
    }
}

#[test]
fn idle_ranges_are_dropped_early_when_memory_is_short() {
    let mut index = ExpiryIndex::new(1200);
    let start = Instant::default();
    let numbers = [("a", 1), ("b", 2), ("c", 3)].map(|(prefix, at)| index.subscribe(&keys(prefix, false), at, start));
    assert_eq!(numbers, [1, 2, 3]);
    let later = start + FEED_LINGER_LOW_MEMORY;
    assert_eq!(index.subscribe(&keys("a", false), 4, later), 1);
    assert!(index.drop_idle_ranges(later));
    assert_eq!(["a", "b"].map(|prefix| index.subscribe(&keys(prefix, false), 5, later)), [1, 5]);
}

#[test]
fn a_follower_hears_of_its_ranges_or_of_all_keys_until_it_is_silent() {
    let mut index = ExpiryIndex::new(800);
    let start = Instant::default();
    let followers_of = |index: &ExpiryIndex, key: &str| {
        let mut followers = BTreeSet::new();
        index.visit_followers(key.as_bytes(), |id| followers.extend([id]));
        Vec::from_iter(followers)
    };
    for (ids, prefix) in [((1, 1), "a"), ((1, 2), "a"), ((1, 3), "b"), ((2, 1), "no memory")] {
        assert!(index.renew_follower(ids.0, true, start));
        index.follow(ids, &keys(prefix, false), 0, start);
    }
    index.unfollow((1, 1), &keys("a", false));
    index.unfollow((1, 3), &keys("b", false));
    assert_eq!(["a1", "b1"].map(|key| followers_of(&index, key)), [vec![1, 2], vec![2]]);

    let later = start + FOLLOWER_TIMEOUT;
    assert!(index.renew_follower(1, false, later));
    index.drop_idle_ranges(later);
    assert!(!index.renew_follower(2, false, later));
    assert_eq!(followers_of(&index, "a1"), [1]);
}
