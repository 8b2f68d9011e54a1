//! Tests of [`crate::rt::sim::disk`]: what a simulated disk keeps, loses and tears.

use std::time::Duration;

use super::*;
use crate::rt::Rt;
use crate::rt::file::{File, Mode};
use crate::rt::sim::{Crashed, World};

const SEEDS: u64 = 400;
const PAGE: usize = 4096;

async fn fill(file: &File, pos: u64, byte: u8) -> io::Result<()> {
    let mut buf = file.alloc(PAGE);
    buf.fill(byte);
    file.write_at(buf, pos).await
}

/// A world with `/d/old` of two synced pages of 1s.
fn prepared(seed: u64) -> (World, Rt) {
    let world = World::new(seed);
    world.disk(1).write(Path::new("/d/old"), &[1; 2 * PAGE]);
    let rt = world.boot(1, 1).remove(0);
    (world, rt)
}

/// How often each outcome came up over all seeds.
fn count_outcomes(outcome: impl Fn(u64) -> &'static str) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for seed in 0..SEEDS {
        *counts.entry(outcome(seed)).or_default() += 1;
    }
    counts
}

fn crashed(world: &World, rt: &Rt, work: impl Future<Output = ()>) {
    world.run(rt, work);
    world.crash(1);
}

/// Names what a sector holds, by its bytes.
fn kind(sector: &[u8]) -> &'static str {
    match sector[0] {
        byte if sector.iter().any(|other| *other != byte) => "garbage",
        0 => "zero",
        1 => "old",
        2 => "new",
        _ => "alien",
    }
}

#[test]
fn unsynced_sectors_are_old_new_zero_or_garbage_and_synced_ones_stay() {
    let mut seen = BTreeSet::new();
    for seed in 0..SEEDS {
        let (world, rt) = prepared(seed);
        crashed(&world, &rt, async {
            let file = rt.open(Path::new("/d/old"), Mode::WriteDurable).await.unwrap();
            fill(&file, PAGE as u64, 2).await.unwrap();
            let file = rt.open(Path::new("/d/new"), Mode::Create).await.unwrap();
            fill(&file, 0, 1).await.unwrap();
            fill(&file, PAGE as u64, 1).await.unwrap();
            file.sync().await.unwrap();
            rt.sync_dir(Path::new("/d")).await.unwrap();
            fill(&file, 0, 2).await.unwrap();
        });
        let disk = world.disk(1);
        let durable = disk.read(Path::new("/d/old")).unwrap();
        assert!(durable[..PAGE].iter().all(|b| *b == 1), "seed {seed}");
        assert!(durable[PAGE..].iter().all(|b| *b == 2), "seed {seed}");
        let torn = disk.read(Path::new("/d/new")).unwrap();
        assert_eq!(torn.len(), 2 * PAGE, "seed {seed}");
        assert!(torn[PAGE..].iter().all(|b| *b == 1), "seed {seed}");
        let kinds: BTreeSet<_> = torn[..PAGE].chunks(512).map(kind).collect();
        seen.insert(kinds);
    }
    for kinds in [&["old"][..], &["new"], &["new", "old"], &["garbage", "new", "old", "zero"]] {
        let kinds = kinds.iter().copied().collect();
        assert!(seen.contains(&kinds), "{kinds:?} never happened: {seen:?}");
    }
    assert!(seen.iter().flatten().all(|kind| *kind != "alien"), "{seen:?}");
}

#[test]
fn a_durable_write_in_flight_is_torn() {
    let counts = count_outcomes(|seed| {
        let (world, rt) = prepared(seed);
        world.disk(1).crash_at(1);
        let out = world.try_run(&rt, async {
            let file = rt.open(Path::new("/d/old"), Mode::WriteDurable).await.unwrap();
            fill(&file, 0, 2).await.unwrap();
        });
        assert_eq!(out, Err(Crashed));
        let bytes = world.disk(1).read(Path::new("/d/old")).unwrap();
        assert_eq!(bytes.len(), 2 * PAGE);
        assert!(bytes[PAGE..].iter().all(|b| *b == 1), "seed {seed}");
        let kinds: BTreeSet<_> = bytes[..PAGE].chunks(512).map(kind).collect();
        match kinds.len() {
            1 => kinds.into_iter().next().unwrap(),
            _ => "mixed",
        }
    });
    assert!(counts["old"] > 20 && counts["new"] > 20 && counts["mixed"] > 20, "{counts:?}");
}

#[test]
fn growth_and_truncation_may_be_lost() {
    let grown = count_outcomes(|seed| {
        let (world, rt) = prepared(seed);
        crashed(&world, &rt, async {
            let file = rt.open(Path::new("/d/old"), Mode::Create).await.unwrap();
            assert_eq!(file.len(), 0);
            fill(&file, 0, 2).await.unwrap();
            file.sync().await.unwrap();
            fill(&file, 2 * PAGE as u64, 2).await.unwrap();
            assert_eq!(file.len(), 3 * PAGE as u64);
        });
        match world.disk(1).read(Path::new("/d/old")).unwrap().len() {
            PAGE => "old",
            len if len == 3 * PAGE => "new",
            len if len > PAGE && len < 3 * PAGE => "between",
            len => panic!("seed {seed}: {len} bytes"),
        }
    });
    assert!(grown.len() == 3 && grown.values().all(|n| *n > 20), "{grown:?}");
    let cut = count_outcomes(|seed| {
        let (world, rt) = prepared(seed);
        crashed(&world, &rt, async {
            rt.open(Path::new("/d/old"), Mode::Create).await.unwrap();
        });
        match &world.disk(1).read(Path::new("/d/old")).unwrap()[..] {
            [] => "cut",
            bytes if bytes == [1; 2 * PAGE] => "whole",
            bytes => panic!("seed {seed}: {} bytes", bytes.len()),
        }
    });
    assert!(cut.len() == 2 && cut.values().all(|n| *n > 50), "{cut:?}");
}

#[test]
fn names_are_kept_or_lost_until_the_directory_is_synced() {
    let outcome = |seed, sync: bool| {
        let (world, rt) = prepared(seed);
        world.disk(1).write(Path::new("/d/doomed"), b"x");
        crashed(&world, &rt, async {
            rt.open(Path::new("/d/made"), Mode::Create).await.unwrap();
            rt.rename(Path::new("/d/old"), Path::new("/d/renamed")).await.unwrap();
            rt.remove(Path::new("/d/doomed")).await.unwrap();
            if sync {
                rt.sync_dir(Path::new("/d")).await.unwrap();
            }
        });
        let names: Vec<_> = world.disk(1).files().into_iter().map(|(path, _)| path).collect();
        let has = |name: &str| names.iter().any(|path| path.ends_with(name));
        assert!(has("old") != has("renamed"), "seed {seed}: {names:?}");
        (has("made"), has("renamed"), has("doomed"))
    };
    let unsynced: BTreeSet<_> = (0..SEEDS).map(|seed| outcome(seed, false)).collect();
    assert_eq!(unsynced.len(), 8, "{unsynced:?}");
    let synced: BTreeSet<_> = (0..SEEDS).map(|seed| outcome(seed, true)).collect();
    assert_eq!(synced, BTreeSet::from([(true, true, false)]));
}

#[test]
fn replace_is_old_or_new_at_every_crash_point() {
    let mut whole = BTreeSet::new();
    for seed in 0..SEEDS {
        for op in 0..=5 {
            let (world, rt) = prepared(seed);
            world.disk(1).crash_at(op);
            let out = world.try_run(&rt, async {
                rt.replace(Path::new("/d/old"), b"short").await.unwrap();
            });
            assert_eq!(out.is_ok(), op == 5, "replace is five operations");
            world.crash(1);
            let bytes = world.disk(1).read(Path::new("/d/old")).unwrap();
            let new = bytes == b"short";
            assert!(new || bytes == [1; 2 * PAGE], "seed {seed} op {op}");
            assert!(new || op < 5, "seed {seed}: an answered replace was lost");
            whole.insert((op, new));
        }
    }
    assert!(whole.contains(&(4, false)) && whole.contains(&(4, true)), "{whole:?}");
}

#[test]
fn a_failed_sync_saves_nothing_now_or_later() {
    let mut lost = false;
    for seed in 0..SEEDS {
        let (world, rt) = prepared(seed);
        world.disk(1).fail_at(1, Fault::Io);
        crashed(&world, &rt, async {
            let file = rt.open(Path::new("/d/old"), Mode::Create).await.unwrap();
            let error = fill(&file, 0, 2).await.unwrap_err();
            assert_eq!(error.raw_os_error(), Some(5));
            fill(&file, 0, 2).await.unwrap();
            world.disk(1).fail_at(3, Fault::Io);
            assert!(file.sync().await.is_err());
            assert!(file.sync().await.is_ok());
        });
        let bytes = world.disk(1).read(Path::new("/d/old")).unwrap();
        lost |= bytes.iter().all(|byte| *byte != 2);
    }
    assert!(lost, "a sync after a failed one must not save the bytes for certain");
}

#[test]
fn space_runs_out_and_bits_flip() {
    let (world, rt) = prepared(3);
    let disk = world.disk(1);
    disk.set_capacity(3 * PAGE as u64);
    world.run(&rt, async {
        let file = rt.open(Path::new("/d/new"), Mode::Create).await.unwrap();
        fill(&file, 0, 2).await.unwrap();
        let full = fill(&file, PAGE as u64, 2).await.unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        fill(&file, 0, 3).await.unwrap();
        disk.heal();
        fill(&file, PAGE as u64, 2).await.unwrap();
        disk.fail_from(disk.ops(), Fault::Full);
        let full = file.sync().await.unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        assert!(file.read_at(0, 10).await.is_ok());
        assert!(rt.remove(Path::new("/d/new")).await.is_ok());
        disk.heal();
        disk.fail_at(disk.ops(), Fault::FlipRead);
        let old = rt.open(Path::new("/d/old"), Mode::Read).await.unwrap();
        disk.fail_at(disk.ops(), Fault::FlipRead);
        let bytes = old.read_at(5, 1000).await.unwrap();
        let wrong: u32 = bytes.iter().map(|byte| (byte ^ 1).count_ones()).sum();
        assert_eq!(wrong, 1);
        assert_eq!(old.read_at(5, 1000).await.unwrap(), [1; 1000]);
    });
}

#[test]
fn errors_of_the_facade_and_direct_access() {
    let (world, rt) = prepared(4);
    let disk = world.disk(1);
    let old = Path::new("/d/old");
    assert!(disk.flip(old, 7, 0x80) && !disk.flip(old, 2 * PAGE as u64, 1));
    assert_eq!(disk.read_durable(old).unwrap()[7], 0x81);
    world.run(&rt, async {
        let missing = rt.open(Path::new("/d/no"), Mode::Read).await.err().unwrap();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
        let stray = rt.open(Path::new("/no/f"), Mode::Create).await.err().unwrap();
        assert_eq!(stray.kind(), io::ErrorKind::NotFound);
        let file = rt.open(old, Mode::Read).await.unwrap();
        let short = file.read_at(2 * PAGE as u64 - 1, 2).await.unwrap_err();
        assert_eq!(short.kind(), io::ErrorKind::UnexpectedEof);
        assert!(fill(&file, 0, 1).await.is_err(), "opened for reading");
        assert_eq!(rt.list(Path::new("/d")).await.unwrap(), ["old"]);
        assert!(rt.list(Path::new("/no")).await.is_err());
        assert_eq!(rt.read_file(old).await.unwrap().len(), 2 * PAGE);
    });
    assert_eq!(disk.log()[..2], [Op::Open, Op::Open]);
    assert!(disk.remove(old) && !disk.remove(old));
    assert_eq!(disk.files(), []);
}

#[test]
fn a_kill_keeps_what_a_crash_may_lose() {
    for seed in 0..SEEDS {
        let (world, rt) = prepared(seed);
        world.run(&rt, async {
            let file = rt.open(Path::new("/d/new"), Mode::Create).await.unwrap();
            fill(&file, 0, 2).await.unwrap();
        });
        world.kill(1);
        let bytes = world.disk(1).read(Path::new("/d/new")).unwrap();
        assert_eq!(bytes, [2; PAGE], "seed {seed}");
    }
}

#[test]
fn a_dropped_write_may_still_happen() {
    let counts = count_outcomes(|seed| {
        let (world, rt) = prepared(seed);
        world.run(&rt, async {
            let file = rt.open(Path::new("/d/old"), Mode::WriteDurable).await.unwrap();
            let mut write = Box::pin(fill(&file, 0, 2));
            std::future::poll_fn(|cx| {
                assert!(write.as_mut().poll(cx).is_pending());
                std::task::Poll::Ready(())
            })
            .await;
            drop(write);
            rt.sleep(Duration::from_secs(1)).await;
            match file.read_at(0, 1).await.unwrap()[0] {
                1 => "not done",
                _ => "done",
            }
        })
    });
    assert!(counts.len() == 2 && counts.values().all(|n| *n > 100), "{counts:?}");
}

#[test]
fn a_sync_covers_only_what_was_written_before_it_began() {
    let mut later_lost = false;
    for seed in 0..SEEDS {
        let (world, rt) = prepared(seed);
        crashed(&world, &rt, async {
            let file = Rc::new(rt.open(Path::new("/d/new"), Mode::Create).await.unwrap());
            rt.sync_dir(Path::new("/d")).await.unwrap();
            fill(&file, 0, 2).await.unwrap();
            let racing = Rc::clone(&file);
            rt.spawn(async move { fill(&racing, PAGE as u64, 2).await.unwrap() });
            file.sync().await.unwrap();
        });
        let bytes = world.disk(1).read(Path::new("/d/new")).unwrap();
        assert!(bytes[..PAGE].iter().all(|byte| *byte == 2), "seed {seed}");
        later_lost |= bytes.len() == PAGE;
    }
    assert!(later_lost);
}

#[test]
fn directory_exchange_is_atomic() {
    let (one, other) = (Path::new("/s/1"), Path::new("/s/1.damaged"));
    let counts = count_outcomes(|seed| {
        let world = World::new(seed);
        world.disk(1).write(&one.join("wal/a"), &[1]);
        world.disk(1).write(&other.join("b"), &[2]);
        let rt = world.boot(1, 1).remove(0);
        let syncs = seed % 2 == 0;
        crashed(&world, &rt, async {
            rt.exchange_dirs(one, other).await.unwrap();
            assert_eq!(rt.list(one).await.unwrap(), ["b"]);
            if syncs {
                rt.sync_dir(Path::new("/s")).await.unwrap();
            }
        });
        let rt = world.boot(1, 1).remove(0);
        let listed = world.run(&rt, async {
            let names = [rt.list(one).await.unwrap(), rt.list(other).await.unwrap()];
            names.concat().join(" ")
        });
        match (syncs, &listed[..]) {
            (true, "b wal") => "synced",
            (false, "b wal") => "kept",
            (false, "wal b") => "lost",
            _ => panic!("SEED={seed}: {listed}"),
        }
    });
    assert!(counts["kept"] > 0 && counts["lost"] > 0, "{counts:?}");
}
