//! Tests that a scan over replicas that omit dead rows gives the same result as a merge of all their rows, and
//! which keys it reads by themselves.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use super::*;
use crate::base::hash::partitioner::{Partitioner, PlacementHash};
use crate::base::limits::SCAN_KEY_READS_MAX;
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::Metadata;
use crate::base::rows::Rows;
use crate::base::version::Version;

const NOW_MS: u64 = 10;

type Replica = BTreeMap<Vec<u8>, OwnedEntry>;

/// One shard of a replica.
struct Source<'a> {
    replica: &'a Replica,
    shard: u16,
    shards: u16,
}

/// Returns the row with this version. Some versions are tombstones, and some have expired.
fn entry(hlc: u64) -> OwnedEntry {
    let (expiry_ms, state) = match hlc % 5 {
        0 | 1 => (None, State::Deleted),
        2 => (Some(NOW_MS), State::text("expired")),
        3 => (Some(NOW_MS + 1), State::text("expiring")),
        _ => (None, State::text("plain")),
    };
    let meta = Metadata { expiry_ms, ..Metadata::default() };
    meta.wrap(Version { hlc, origin: 0 }, state)
}

/// Returns replicas that have missed this percentage of the writes.
fn replicas(rng: &mut Rng, missed_percent: u8) -> Vec<Replica> {
    let mut replicas = vec![Replica::new(); rng.usize(1..4)];
    for key in 0..rng.u8(..60) {
        for round in 0..rng.u64(1..4) {
            let entry = entry(5 * round + rng.u64(..5));
            for replica in &mut replicas {
                if rng.u8(..100) >= missed_percent {
                    replica.insert(vec![key], entry.clone());
                }
            }
        }
    }
    replicas
}

fn sources_of<'a>(rng: &mut Rng, replica: &'a Replica) -> Vec<Source<'a>> {
    let shards = rng.u16(1..4);
    let source = |shard| Source { replica, shard, shards };
    (0..shards).map(source).collect()
}

impl Source<'_> {
    /// Examines some keys beyond `after`.
    fn page(&self, after: Option<&[u8]>, direction: Direction, examined: usize, has_values: bool) -> Page {
        let rows = self.replica.iter().map(|(key, entry)| Row { key, entry: entry.as_entry() });
        let mut rows: Vec<Row<'_>> = rows.collect();
        rows.retain(|row| {
            Partitioner::UNGROUPED.hash(row.key).shard(self.shards) == self.shard
                && after.is_none_or(|after| direction.order(row.key, after).is_gt())
        });
        rows.sort_by(|one, other| direction.order(one.key, other.key));
        let resume = rows.get(examined - 1).map(|row| row.key.into());
        rows.truncate(examined);
        let mut sent = Rows::default();
        for row in rows.iter().filter(|row| row.entry.is_live(NOW_MS)) {
            sent.push_projected(*row, if has_values { Projection::Values } else { Projection::Keys });
        }
        Page { omits_dead_rows: sent.len() < rows.len(), rows: sent, resume }
    }
}

/// What a scan has returned, and the keys that it has read by themselves.
#[derive(Default)]
struct Scanned {
    rows: Vec<(Vec<u8>, OwnedEntry)>,
    read_keys: BTreeSet<Vec<u8>>,
}

const ALL_ROWS: Wanted<'static> = Wanted { rows: u64::MAX, skipped_prefix: None };

/// Scans all replicas, of which only the first sends values. Pages have random lengths, and they and the results of
/// reads arrive in random order. Some requests fail, and a new stream of the same source then continues.
fn scan(rng: &mut Rng, replicas: &[Replica], direction: Direction, isolation: Isolation) -> Scanned {
    let sources: Vec<Source<'_>> = replicas.iter().flat_map(|replica| sources_of(rng, replica)).collect();
    let mut merge = LiveMerge::new(Partitioner::UNGROUPED, direction, NOW_MS);
    merge.isolation = isolation;
    let mut streams: Vec<&Source<'_>> = sources.iter().collect();
    let has_values = |source: &Source<'_>| std::ptr::eq(source.replica, &replicas[0]);
    merge.extend(sources.iter().map(has_values), replicas.len() as u16, None);
    let mut scanned = Scanned::default();
    let mut requests = Vec::new();
    let mut reads = Vec::new();
    loop {
        let covers = |at: usize, hash: PlacementHash| hash.shard(streams[at].shards) == streams[at].shard;
        match merge.next(covers, ALL_ROWS) {
            Step::Next(row) => scanned.rows.push((row.key.to_vec(), row.entry.to_owned())),
            Step::Done => return scanned,
            Step::Blocked => {
                requests.extend(std::iter::from_fn(|| merge.next_page_request()));
                reads.extend(std::iter::from_fn(|| merge.next_key_to_read()));
                let chosen = rng.usize(..requests.len() + reads.len());
                if chosen >= requests.len() {
                    let key = reads.swap_remove(chosen - requests.len());
                    let newest = replicas.iter().filter_map(|replica| replica.get(&*key)).max_by_key(|row| row.version);
                    assert!(merge.add_read(&key, newest.map(OwnedEntry::as_entry), Projection::Values));
                    assert!(scanned.read_keys.insert(key.into()), "a key is read once");
                    continue;
                }
                let (at, after) = requests.swap_remove(chosen);
                let source = streams[at];
                if rng.u8(..10) == 0 {
                    merge.abandon(at);
                    merge.extend([has_values(source)].into_iter(), 1, after.as_deref());
                    streams.push(source);
                } else {
                    let page = source.page(after.as_deref(), direction, rng.usize(1..12), has_values(source));
                    assert_eq!(merge.add(at, page), Ok(()));
                }
            }
        }
    }
}

/// Returns the newest row of each key over all replicas, if it is live.
fn model(replicas: &[Replica], direction: Direction) -> Vec<(Vec<u8>, OwnedEntry)> {
    let mut all: Vec<_> = replicas.iter().flat_map(Replica::clone).collect();
    all.sort_by(|(a, x), (b, y)| direction.order(a, b).then(y.version.cmp(&x.version)));
    all.dedup_by(|(a, _), (b, _)| a == b);
    all.retain(|(_, entry)| entry.as_entry().is_live(NOW_MS));
    all
}

/// Runs the scan of one seed, and checks its rows. Returns the replicas, and the keys that were read by themselves.
fn run(seed: u64, missed_percent: u8, isolation: Isolation) -> (Vec<Replica>, BTreeSet<Vec<u8>>) {
    let mut rng = Rng::with_seed(seed);
    let direction = [Direction::Forward, Direction::Reverse][rng.usize(..2)];
    let replicas = replicas(&mut rng, missed_percent);
    let scanned = scan(&mut rng, &replicas, direction, isolation);
    assert_eq!(scanned.rows, model(&replicas, direction), "SEED={seed}");
    (replicas, scanned.read_keys)
}

#[test]
fn a_deleted_key_never_reappears_although_replicas_omit_tombstones() {
    for seed in 0..600 {
        run(seed, [2, 20, 60][seed as usize % 3], Isolation::Newest);
    }
}

#[test]
fn a_majority_scan_reads_exactly_the_keys_whose_live_rows_differ() {
    for seed in 0..600 {
        let (replicas, read_keys) = run(seed, [2, 20, 60][seed as usize % 3], Isolation::Majority);
        let differs = |key: &&Vec<u8>| {
            let live = |replica: &Replica| replica.get(*key).filter(|row| row.as_entry().is_live(NOW_MS)).cloned();
            replicas.iter().any(|replica| live(replica) != live(&replicas[0]))
        };
        let differing = replicas.iter().flat_map(Replica::keys).filter(differs).cloned().collect();
        assert_eq!(read_keys, differing, "SEED={seed}");
    }
}

#[test]
fn no_key_of_equal_replicas_is_read_by_itself() {
    for seed in 0..200 {
        let (_, read_keys) = run(seed, 0, Isolation::of_present(seed % 2 == 0));
        assert!(read_keys.is_empty(), "SEED={seed}");
    }
}

/// Returns the number of concurrent reads in each round trip of a scan whose second replica lacks all 200 rows.
fn reads_by_round_trip(value_bytes: usize) -> Vec<usize> {
    let value = "v".repeat(value_bytes);
    let entry = Entry { version: Version { hlc: 2, origin: 0 }, state: State::text(&value) };
    let keys: Vec<[u8; 1]> = (0..200).map(|key| [key]).collect();
    let mut merge = LiveMerge::new(Partitioner::UNGROUPED, Direction::Forward, NOW_MS);
    merge.isolation = Isolation::Majority;
    merge.extend([true, true].into_iter(), 2, None);
    while merge.next_page_request().is_some() {}
    let rows = keys.iter().map(|key| Row { key, entry: entry.without_value() }).collect();
    assert_eq!(merge.add(0, Page { rows, ..Page::default() }), Ok(()));
    assert_eq!(merge.add(1, Page::default()), Ok(()));
    let mut counts = Vec::new();
    loop {
        match merge.next(|_, _| true, ALL_ROWS) {
            Step::Next(_) => {}
            Step::Done => return counts,
            Step::Blocked => {
                let reads: Vec<_> = std::iter::from_fn(|| merge.next_key_to_read()).collect();
                counts.push(reads.len());
                for key in reads {
                    merge.add_read(&key, Some(entry), Projection::Keys);
                }
            }
        }
    }
}

#[test]
fn more_keys_are_read_at_once_as_long_as_their_values_are_small() {
    assert_eq!(reads_by_round_trip(100), [1, 4, 16, SCAN_KEY_READS_MAX, SCAN_KEY_READS_MAX, 51]);
    assert_eq!(reads_by_round_trip(600_000).into_iter().max(), Some(2));
}
