//! Tests of resharding on a simulated disk. The stores and hint logs must have the same content in OUT as in DIR, and
//! an interruption must never leave an incomplete OUT that appears complete.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;

use super::copy::{Copied, Plan, copy};
use super::{Reshard, is_damage};
use crate::base::checksummed;
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::{Partitioner, overlapping_shards};
use crate::base::member::NodeId;
use crate::base::record::{OwnedEntry, Row, State};
use crate::base::row_meta::Metadata;
use crate::base::scan::ScanRange;
use crate::base::slices::{Slice, Slices};
use crate::base::test_size::sized;
use crate::base::version::Version;
use crate::cli::args::command::parse;
use crate::data_dir::epoch_file::EpochFile;
use crate::data_dir::epoch_file::StreamProgress;
use crate::data_dir::identity::NodeIdentity;
use crate::data_dir::incomplete::INCOMPLETE;
use crate::node::{HintLog, Pending};
use crate::rt::Rt;
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;
use crate::store::Store;
use crate::store::error::FileError;
use crate::store::format::compress::Compression;
use crate::store::format::table::{FOOTER_BYTES, Footer};
use crate::store::format::{initial_current, table_id};
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

const NODE_UUID: u128 = 7;
const MEMBERS: [&str; 2] = ["a:1", "b:1"];

type Files = BTreeMap<PathBuf, Vec<u8>>;

async fn open_store(rt: &Rt, dir: &str, shard: u16) -> (Rc<Store>, Rc<Shared>) {
    open_compressing(rt, dir, shard, Compression::Off).await
}

async fn open_compressing(rt: &Rt, dir: &str, shard: u16, compression: Compression) -> (Rc<Store>, Rc<Shared>) {
    let options = Options {
        dir: dir.into(),
        shard,
        node_uuid: NODE_UUID,
        memtable_bytes: 2 << 10,
        l0_files_max: 3,
        keys_per_block_max: 4,
        bloom_l0: 10,
        bloom_l1: 10,
        wal_segment_bytes: 64 << 10,
        wal_records_per_group_max: 512,
        gc_grace: Duration::from_secs(u64::MAX),
    };
    let config = SharedConfig { compression, ..SharedConfig::with_cache(64 << 10) };
    let shared = Shared::new(rt, config, Rc::new(|_: &str| {}));
    let opened = Store::open(rt, options, &shared).await;
    (opened.expect("the shard opens").0, shared)
}

async fn open_hints(rt: &Rt, dir: &str, shard: u16) -> (Rc<HintLog>, Vec<Pending>) {
    let members = MEMBERS.map(str::to_owned);
    let log = Rc::new(|_: &str| {});
    let opened = HintLog::open(rt, Path::new(dir), shard, NODE_UUID, &members, log).await;
    opened.expect("the hint log opens")
}

/// Returns a random key of `shard`, from a set small enough that keys get overwritten.
fn key_of(shard: u16, shards: u16, rng: &mut Rng) -> Vec<u8> {
    let mut keys = std::iter::repeat_with(|| format!("k{}", rng.u16(..60 * shards)).into_bytes());
    let key = keys.find(|key| Partitioner::UNGROUPED.hash(key).shard(shards) == shard);
    key.expect("the keys never end")
}

/// Returns a random value or tombstone, with or without row metadata. Versions are unordered, as they are at a replica.
fn any_entry(rng: &mut Rng) -> OwnedEntry {
    let value = vec![rng.u8(..); rng.choice([0, 1, 40, 200, 5000]).expect("a length")];
    let state = match rng.u8(..4) {
        0 => State::Deleted,
        kind => State::Live { value: &value, text: kind == 1 && value.is_ascii() },
    };
    let fields = Metadata {
        expiry_ms: (rng.u8(..4) == 0 && state != State::Deleted).then_some(u64::MAX / 2),
        idempotency_hash: (rng.u8(..4) == 0).then(|| rng.u64(..)),
        lineage: None,
        expired_ms: None,
        intent: Metadata::locked(Version::ZERO).intent.filter(|_| value.len() == 40),
    };
    fields.wrap(Version::at_ms(rng.u64(1..1_000_000)), state)
}

/// Writes random rows and Paxos promises. The last ones are only in the write-ahead log.
async fn fill_store(rt: &Rt, (shard, shards): (u16, u16), writes: u64, rng: &mut Rng) {
    let (store, shared) = open_store(rt, "/dir", shard).await;
    for ticket in 0..writes {
        let key = &key_of(shard, shards, rng)[..];
        let entry = any_entry(rng);
        let entry = entry.as_entry();
        let accepted = match rng.u8(..6) {
            0 => store.acceptor.promise(&store, key, entry.version, ticket),
            _ => store.write(&[Row { key, entry }], ticket),
        };
        if accepted.is_ok() {
            std::future::poll_fn(|cx| shared.completions().poll_any(cx)).await;
            shared.completions().take(&mut Vec::new());
        }
    }
    store.close().await;
}

/// Writes hints and dirty slices, and removes some hints as delivered.
async fn fill_hints(rt: &Rt, (shard, shards): (u16, u16), rng: &mut Rng) {
    let (log, _) = open_hints(rt, "/dir", shard).await;
    for member in [NodeId(0), NodeId(1)] {
        for _ in 0..rng.u8(2..20) {
            let key = key_of(shard, shards, rng);
            let entry = any_entry(rng);
            log.add(member, &key, &entry.as_entry()).expect("there is room");
        }
        let delivered = log.batch(member, 1).await.expect("an intact log");
        log.remove(member, &delivered).await.expect("there is room");
        let dirty = (0..rng.u8(..3)).map(|_| Slice::of(rng.u64(..))).collect();
        log.save_dirty(member, &dirty).await.expect("there is room");
    }
    log.close().await;
}

/// Creates the directory `/dir` of a stopped node, with up to `writes` writes in each shard.
fn filled(seed: u64, shards: u16, writes: u64) -> World {
    let world = World::new(seed);
    let mut rng = Rng::with_seed(seed);
    let disk = world.disk(1);
    let node = serde_json::json!({"format": 1, "node_uuid": "7", "shards": shards, "created_ms": 5});
    disk.write(Path::new("/dir/NODE"), &checksummed::encode(&node));
    for (path, bytes) in (0..shards).map(initial_current) {
        disk.write(&Path::new("/dir").join(path), &bytes);
    }
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        for shard in 0..shards {
            fill_store(&rt, (shard, shards), rng.u64(writes / 2..writes), &mut rng).await;
            if shard % 3 != 2 && shard < 5 {
                fill_hints(&rt, (shard, shards), &mut rng).await;
            }
        }
    });
    world.crash(1);
    world
}

/// The data that a node finds in a directory.
#[derive(Debug, Default)]
struct Contents {
    rows: BTreeMap<Vec<u8>, OwnedEntry>,
    promises: BTreeMap<Box<[u8]>, Version>,
    /// The hints, by member, key and version.
    hints: BTreeMap<(u16, Box<[u8]>, Version), OwnedEntry>,
    /// The newest version of each shard.
    newest: Vec<Version>,
    /// The state of hinted handoff, by shard and member.
    pending: Vec<Vec<Pending>>,
}

/// Opens a directory as a node does, and asserts that every key is in the shard of its hash.
fn contents(world: &World, dir: &str, shards: u16) -> Contents {
    let rt = world.boot(1, 1).remove(0);
    let mut found = Contents::default();
    world.run(&rt, async {
        for shard in 0..shards {
            let check_shard = |key: &[u8]| assert_eq!(Partitioner::UNGROUPED.hash(key).shard(shards), shard);
            let (store, _) = open_store(&rt, dir, shard).await;
            let range = ScanRange { with_tombstones: true, ..ScanRange::default() };
            let page = store.scan_page(&range, 1 << 20, 1 << 30).await.expect("intact tables");
            assert_eq!(page.resume, None);
            for row in page.rows.iter() {
                let by_key = store.get_from_disk(row.key, KeyHash::of(row.key)).await;
                assert_eq!(by_key.expect("intact tables"), Some(row.entry.to_owned()));
                check_shard(row.key);
                assert!(row.entry.intent().is_none() || store.has_transactions());
                found.rows.insert(row.key.to_vec(), row.entry.to_owned());
            }
            for (key, ballot) in store.acceptor.open_promises() {
                check_shard(&key);
                found.promises.insert(key, ballot);
            }
            found.newest.push(store.newest_version());
            store.close().await;
            let (log, pending) = open_hints(&rt, dir, shard).await;
            for member in 0..2 {
                for hint in log.batch(NodeId(member), 1 << 30).await.expect("an intact log") {
                    check_shard(&hint.key);
                    found.hints.insert((member, hint.key, hint.entry.version), hint.entry);
                }
            }
            found.pending.push(pending);
            log.close().await;
        }
    });
    world.crash(1);
    found
}

fn assert_same(old: &Contents, new: &Contents, case: &str) {
    assert!(old.rows == new.rows, "{case}: rows");
    assert_eq!(old.promises, new.promises, "{case}");
    assert!(old.hints == new.hints, "{case}: hints");
    let (from, to) = (old.newest.len() as u16, new.newest.len() as u16);
    for shard in 0..to {
        let sources = overlapping_shards(shard, to, from).map(usize::from);
        // Only rows are compared: an open promise that is newer than all rows of its shard moves with its own key.
        let rows = old.rows.iter().filter(|(key, _)| {
            sources.clone().any(|source| source == usize::from(Partitioner::UNGROUPED.hash(key).shard(from)))
        });
        let newest = rows.map(|(_, entry)| entry.version).max();
        assert!(Some(new.newest[usize::from(shard)]) >= newest, "{case}");
        for (member, pending) in new.pending[usize::from(shard)].iter().enumerate() {
            let sources = sources.clone().map(|source| &old.pending[source][member]);
            let dirty: Slices = sources.clone().flat_map(|source| source.dirty.iter()).collect();
            assert_eq!(pending.dirty, dirty, "{case}");
            assert_eq!(pending.lost, sources.clone().any(|source| source.lost), "{case}");
        }
    }
}

fn files(world: &World, dir: &str) -> Files {
    let disk = world.disk(1);
    let paths = disk.files().into_iter().map(|(path, _)| path);
    let paths = paths.filter(|path| path.starts_with(dir) && !path.ends_with("reserve.tmp"));
    paths.map(|path| (path.clone(), disk.read(&path).expect("it is listed"))).collect()
}

fn world_with(files: &Files, seed: u64) -> World {
    let world = World::new(seed);
    files.iter().for_each(|(path, bytes)| world.disk(1).write(path, bytes));
    world
}

/// Reshards `/dir` to `/out`, and then simulates a power loss. Returns `None` if the power was lost before the end.
fn reshard(world: &World, from: u16, to: u16) -> Option<Result<Copied, FileError>> {
    let plan = Plan {
        dir: "/dir".into(),
        out: "/out".into(),
        identity: NodeIdentity { node_uuid: NODE_UUID, shards: from, partitioner: Partitioner::UNGROUPED },
        shards: to,
        marker: Some("resharded".to_owned()),
    };
    let rt = world.boot(1, 1).remove(0);
    let result = world.try_run(&rt, copy(&rt, &plan, &mut |_, _, _| {})).ok();
    world.crash(1);
    world.disk(1).heal();
    result
}

fn reshard_intact(world: &World, from: u16, to: u16) -> Copied {
    reshard(world, from, to).expect("no crash is planned").expect("nothing is damaged")
}

/// Resharding 40 to 1 has more runs than one merge accepts, and 1 to 40 has more shards than one pass writes.
#[test]
fn rows_promises_hints_and_dirty_slices_survive_any_shard_count() {
    let counts = [(1, 1), (1, 2), (2, 3), (3, 2), (5, 7), (7, 3), (4, 1), (40, 1), (1, 40)];
    for (seed, (from, to)) in (0..).zip(counts).skip(sized(2, 0)).take(sized(2, counts.len())) {
        let world = filled(seed, from, 20 + 300 / u64::from(from));
        let mut before = files(&world, "/dir");
        let copied = reshard_intact(&world, from, to);
        before.insert("/dir/RESHARDED".into(), b"resharded".to_vec());
        assert!(files(&world, "/dir") == before, "seed {seed}");
        let (old, new) = (contents(&world, "/dir", from), contents(&world, "/out", to));
        assert!(!old.promises.is_empty() && !old.hints.is_empty(), "seed {seed}");
        assert_same(&old, &new, &format!("seed {seed}"));
        assert_eq!((copied.rows, copied.hints), (old.rows.len() as u64, old.hints.len() as u64));
    }
}

#[test]
fn after_a_crash_or_a_failure_out_is_complete_or_has_no_identity() {
    let world = filled(20, 2, 30);
    let before = files(&world, "/dir");
    let old = contents(&world, "/dir", 2);
    let world = world_with(&before, 0);
    reshard_intact(&world, 2, 3);
    let ops = world.disk(1).ops();
    let mut rng = Rng::with_seed(20);
    let mut complete = 0;
    // Test each of the last operations, which commit the result, and a sample of the others.
    let sample: Vec<u64> = (0..30).map(|_| rng.u64(..ops)).collect();
    for op in sample.into_iter().chain(ops - 20..ops).step_by(sized(7, 1)) {
        let world = world_with(&before, op);
        let fault = rng.choice([None, None, Some(Fault::Io), Some(Fault::Full)]).flatten();
        match fault {
            None => world.disk(1).crash_at(op),
            Some(fault) => world.disk(1).fail_at(op, fault),
        }
        let copied = reshard(&world, 2, 3).and_then(Result::ok);
        let mut dir = files(&world, "/dir");
        let out = files(&world, "/out");
        let is_marked = dir.remove(Path::new("/dir/RESHARDED")).is_some();
        dir.remove(Path::new("/dir/RESHARDED.tmp"));
        assert!(dir == before, "op {op}");
        if ["/out/NODE", "/out/NODE.bak"].iter().any(|path| out.contains_key(Path::new(path))) {
            let is_reported = copied.is_some_and(|copied| copied.marker_error.is_some());
            assert!(is_marked || is_reported, "op {op}: both directories start");
            assert_same(&old, &contents(&world, "/out", 3), &format!("op {op}"));
            complete += 1;
        } else {
            assert!(copied.is_none(), "op {op}");
            let rt = world.boot(1, 1).remove(0);
            let guard = world.run(&rt, rt.list(&Path::new("/out").join(INCOMPLETE)));
            assert!(out.is_empty() || guard.is_ok_and(|guard| !guard.is_empty()), "op {op}");
        }
    }
    assert!((1..40).contains(&complete), "{complete}");
}

#[test]
fn damage_to_any_kind_of_file_is_refused() {
    let before = files(&filled(30, 2, 100), "/dir");
    for (folder, part, offset) in [
        ("/dir/shards/0001", ".sst", 10),
        ("/dir/shards/0001", "MANIFEST", 4096 + 60),
        ("/dir/shards/0000", "CURRENT", 3),
        ("/dir/hints/shards/0001", ".wal", 4096 + 60),
    ] {
        let world = world_with(&before, 0);
        for path in before.keys() {
            if path.starts_with(folder) && path.to_string_lossy().contains(part) {
                world.disk(1).flip(path, offset, 1);
            }
        }
        let error = reshard(&world, 2, 3).expect("no crash is planned").expect_err(part);
        assert!(is_damage(&error, Path::new("/dir")) && error.file.starts_with(folder), "{error}");
        for name in ["/out/NODE.bak", "/dir/RESHARDED"] {
            assert_eq!(world.disk(1).read(Path::new(name)), None);
        }
    }
}

/// Shard 0 has replaced its hint log, and has since recorded dirty slices only for the first member.
#[test]
fn hints_that_were_lost_stay_known_as_lost() {
    for is_other_dirty in [false, true] {
        let world = filled(40, 2, 30);
        let (path, bytes) = initial_current(0);
        world.disk(1).write(&Path::new("/dir/hints/1").join(path), &bytes);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let other = if is_other_dirty { Slices::ALL } else { Slices::NONE };
            for (shard, dirty) in [(0, Slices::NONE), (1, other)] {
                let (log, _) = open_hints(&rt, "/dir", shard).await;
                log.save_dirty(NodeId(shard), &dirty).await.expect("there is room");
                log.close().await;
            }
        });
        world.crash(1);
        match reshard(&world, 2, 3).expect("no crash is planned") {
            Ok(_) if !is_other_dirty => {
                let (old, new) = (contents(&world, "/dir", 2), contents(&world, "/out", 3));
                assert!(old.pending[0][1].lost && !old.pending[0][0].lost);
                assert_same(&old, &new, "lost hints");
            }
            Err(error) if is_other_dirty => assert!(error.why.contains("start it once"), "{error}"),
            result => panic!("{result:?}"),
        }
    }
}

#[test]
fn metadata_files_are_kept_and_a_lost_epoch_file_is_rejected() {
    let world = filled(50, 2, 10);
    let disk = world.disk(1);
    let done = StreamProgress { is_done: true, ..StreamProgress::default() };
    let mut epoch = EpochFile::default();
    epoch.salt = 9;
    epoch.to_clean = Slices::ALL;
    epoch.streamed = [(1, done)].into();
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, epoch.write(&rt, Path::new("/dir"))).expect("there is room");
    world.crash(1);
    for name in ["MEMBERS", "CLOCK", "PURGE", "BACKUP"] {
        disk.write(&Path::new("/dir").join(name), name.as_bytes());
    }
    let mut before = files(&world, "/dir");
    reshard_intact(&world, 2, 4);
    let read = |name: &str| disk.read(&Path::new("/out").join(name)).expect(name);
    for name in ["MEMBERS", "CLOCK", "PURGE", "BACKUP"] {
        assert_eq!(read(name), name.as_bytes());
    }
    let node = serde_json::json!({"format": 2, "node_uuid": "7", "shards": 4, "created_ms": 5});
    assert_eq!([read("NODE"), read("NODE.bak")], [(); 2].map(|()| checksummed::encode(&node)));
    let epoch_file: EpochFile = checksummed::decode(&read("EPOCH"), u32::MAX).expect("an intact file");
    let done: Vec<bool> = epoch_file.streamed.values().map(|progress| progress.is_done).collect();
    assert_eq!((epoch_file.salt, epoch_file.to_clean, done), (9, Slices::ALL, vec![false, false, true, true]));

    before.remove(Path::new("/dir/EPOCH"));
    let refused = reshard(&world_with(&before, 0), 2, 4).expect("no crash is planned");
    assert!(refused.is_err_and(|error| error.why.contains("EPOCH is missing")));
}

#[test]
fn new_tables_are_compressed_if_old_ones_are() {
    for compression in [Compression::Off, Compression::Lz4] {
        let world = filled(60, 1, 2);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let (store, _) = open_compressing(&rt, "/dir", 0, compression).await;
            for ticket in 0..40 {
                let key = format!("long{ticket}");
                let value = "x".repeat(3000);
                let entry = Metadata::default().wrap(Version::at_ms(1), State::text(&value));
                let key = key.as_bytes();
                let entry = entry.as_entry();
                store.write(&[Row { key, entry }], ticket).expect("there is room");
                rt.sleep(Duration::from_millis(100)).await;
            }
            store.close().await;
        });
        world.crash(1);
        reshard_intact(&world, 1, 2);
        let is_compressed = |(path, bytes): (&PathBuf, &Vec<u8>)| {
            let id = table_id(path.file_name()?.to_str()?)?;
            let footer =
                Footer::decode(&bytes[bytes.len() - FOOTER_BYTES..], id, bytes.len() as u64).map(|(footer, _)| footer);
            Some(footer.expect("an intact table").compressed)
        };
        let tables: Vec<bool> = files(&world, "/out/shards").iter().filter_map(is_compressed).collect();
        assert_eq!(tables, [compression == Compression::Lz4; 2]);
    }
}

#[test]
fn two_directories_and_a_valid_shard_count_are_required() {
    let parsed = |line: &str| {
        let parsed = parse::<Reshard>(&Vec::from_iter(line.split_whitespace()));
        parsed.map(|flags| (flags.shards, flags.quiet)).map_err(|error| error.exit)
    };
    assert_eq!(parsed("-shards 1024 a b"), Ok((Some(1024), false)));
    assert_eq!(parsed("a b --shards=1 -q"), Ok((Some(1), true)));
    for line in ["", "-shards 2 a", "-shards 2 a b c", "a b -shards", "-x -shards 2 a b"] {
        assert_eq!(parsed(line), Err(2), "{line}");
    }
    for shards in ["0", "1025", "-1", "two", "1.5"] {
        assert_eq!(parsed(&format!("-shards {shards} a b")), Err(2), "{shards}");
    }
}
