//! Tests that a scan over replicas that omit dead rows gives the same result as a merge of all their rows.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;
use crate::base::hash::partitioner::{Partitioner, PlacementHash};
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::Metadata;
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
    /// Examines some keys from `start` on, and returns the rows, the resume key and whether rows were omitted.
    fn page(
        &self,
        wanted: &PageWanted,
        (start, direction): (Option<&[u8]>, Direction),
        examined: usize,
    ) -> (Rows, Option<Box<[u8]>>, bool) {
        let rows = self.replica.iter().map(|(key, entry)| Row { key, entry: entry.as_entry() });
        let mut rows: Vec<Row<'_>> = rows.collect();
        rows.retain(|row| {
            let order = |bound| direction.order(row.key, bound);
            Partitioner::UNGROUPED.hash(row.key).shard(self.shards) == self.shard
                && start.is_none_or(|start| order(start).is_ge())
                && wanted.after.as_deref().is_none_or(|after| order(after).is_gt())
        });
        rows.sort_by(|one, other| direction.order(one.key, other.key));
        let resume = rows.get(examined - 1).map(|row| row.key.into());
        rows.truncate(examined);
        let is_sent = |row: &&Row<'_>| wanted.with_tombstones || row.entry.is_live(NOW_MS);
        let sent: Rows = rows.iter().filter(is_sent).copied().collect();
        let omits = sent.len() < rows.len();
        (sent, resume, omits)
    }
}

/// What a scan has returned, and what it has cost.
#[derive(Default)]
struct Scanned {
    rows: Vec<(Vec<u8>, OwnedEntry)>,
    disputes: usize,
}

/// Scans all replicas, with pages of random length that arrive in random order. Some requests fail, and a new stream of
/// the same source then continues. If `reports_omissions` is false, the replicas do not say that they omit rows.
fn scan(rng: &mut Rng, replicas: &[Replica], direction: Direction, reports_omissions: bool) -> Scanned {
    let sources: Vec<Source<'_>> = replicas.iter().flat_map(|replica| sources_of(rng, replica)).collect();
    let mut merge = LiveMerge::new(Partitioner::UNGROUPED, direction, NOW_MS);
    let mut streams: Vec<&Source<'_>> = sources.iter().collect();
    merge.extend(streams.len(), None);
    let mut scanned = Scanned::default();
    let mut start = None;
    let mut in_flight = Vec::new();
    loop {
        let covers = |at: usize, hash: PlacementHash| hash.shard(streams[at].shards) == streams[at].shard;
        match merge.next(covers) {
            Step::Row(row) => scanned.rows.push((row.key.to_vec(), row.entry.to_owned())),
            Step::Done => return scanned,
            Step::Locked(_) => panic!("no row has an intent"),
            Step::Disputed(key) => {
                assert_ne!(start.replace(key.to_vec()).as_deref(), Some(key), "disputed twice");
                merge = merge.after_dispute();
                streams = sources.iter().collect();
                merge.extend(streams.len(), None);
                in_flight.clear();
                scanned.disputes += 1;
            }
            Step::Blocked => {
                in_flight.extend(std::iter::from_fn(|| merge.next_page_request()));
                let wanted = in_flight.swap_remove(rng.usize(..in_flight.len()));
                let at = wanted.stream;
                let source = streams[wanted.stream];
                if rng.u8(..10) == 0 {
                    merge.abandon(at);
                    merge.extend(1, wanted.after.as_deref());
                    streams.push(source);
                    continue;
                }
                let (rows, resume, omits) = source.page(&wanted, (start.as_deref(), direction), rng.usize(1..12));
                assert_eq!(merge.add(at, rows, resume, omits && reports_omissions), Ok(()));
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

/// Runs the scan of one seed. Returns whether it matches the model, and the number of its disputes.
fn run(seed: u64, missed_percent: u8, reports_omissions: bool) -> (bool, usize) {
    let mut rng = Rng::with_seed(seed);
    let direction = [Direction::Forward, Direction::Reverse][rng.usize(..2)];
    let replicas = replicas(&mut rng, missed_percent);
    let scanned = scan(&mut rng, &replicas, direction, reports_omissions);
    (scanned.rows == model(&replicas, direction), scanned.disputes)
}

#[test]
fn a_deleted_key_never_reappears_although_replicas_omit_tombstones() {
    for seed in 0..600 {
        assert!(run(seed, [2, 20, 60][seed as usize % 3], true).0, "SEED={seed}");
    }
    let is_wrong = |seed| !run(seed, 20, false).0;
    assert!((0..20).any(is_wrong), "an unreported omission must be noticed");
}

#[test]
fn replicas_that_agree_are_never_asked_for_tombstones() {
    for seed in 0..200 {
        assert_eq!(run(seed, 0, true), (true, 0), "SEED={seed}");
    }
}

#[test]
fn tombstones_are_requested_for_as_long_as_replicas_disagree() {
    let page = |keys: [&[u8]; 2], hlc| -> Rows {
        let entry = entry(hlc);
        let entry = entry.as_entry();
        keys.into_iter().map(|key| Row { key, entry }).collect()
    };
    let mut merge = LiveMerge::new(Partitioner::UNGROUPED, Direction::Forward, NOW_MS).after_dispute();
    merge.extend(2, None);
    let rounds: [([&[u8]; 2], _); 3] = [([b"a", b"b"], 4), ([b"c", b"d"], 4), ([b"e", b"f"], 5)];
    for (keys, second_version) in rounds {
        for _ in 0..2 {
            assert!(merge.next_page_request().unwrap().with_tombstones);
        }
        let resume = || Some(keys[1].into());
        assert_eq!(merge.add(0, page(keys, 5), resume(), true), Err(InvalidPage));
        assert_eq!(merge.add(0, page(keys, 5), resume(), false), Ok(()));
        assert_eq!(merge.add(1, page(keys, second_version), resume(), false), Ok(()));
        assert_eq!(merge.next(|_, _| true), Step::Blocked);
    }
    assert!(!merge.next_page_request().unwrap().with_tombstones);
    assert_eq!(merge.dead_keys(), 6);
}
