//! Tests of [`crate::store::manifest`] on the simulated disk: rollovers, crashes, full disks and corruption.

use std::rc::Rc;

use super::*;
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;

const OWNER: Owner = Owner { node: 7, shard: 1 };
const DIR: &str = "/data/shards/0001";
const NODE: u16 = 1;

/// Returns a simulation with a shard that has been created, but never opened.
fn world_with_new_shard(seed: u64) -> World {
    let world = World::new(seed);
    let current = Path::new(DIR).join(CURRENT);
    world.disk(NODE).write(&current, &current_line(NO_MANIFEST));
    world
}

async fn open(rt: &Rt) -> Result<(Manifest, Contents), FileError> {
    let found = RecoveredManifest::read(rt, Path::new(DIR), OWNER).await?;
    let recovered = found.contents.clone();
    Ok((found.begin(rt).await?, recovered))
}

fn table(id: u64, key_len: usize) -> TableMeta {
    let version = |hlc| Version { hlc, origin: 0 };
    TableMeta {
        thins_ms: None,
        id,
        bytes: 4096 * id,
        smallest: vec![b'a'; key_len],
        largest: vec![b'b'; key_len],
        entries: 10,
        tombstones: 1,
        min_version: version(id),
        max_version: version(id + 5),
    }
}

/// Returns edit number `n` of a history. It adds table `n`, and moves the previous table from level 0 to level 1.
fn edit(n: u64, key_len: usize) -> Edit {
    let mut edit = Edit {
        added: vec![(0, table(n, key_len))],
        flushed_seq: Some(10 * n),
        next_file_id: n + 1,
        sealed_max: Version { hlc: n, origin: 0 },
        ..Edit::default()
    };
    if n > 1 {
        edit.removed.push((0, n - 1));
        edit.added.push((1, table(n - 1, key_len)));
    }
    edit
}

/// Returns the state that must be recovered after edits 1 to `n`.
fn expected(n: u64, key_len: usize) -> Contents {
    let mut state = Contents::default();
    for n in 1..=n {
        let edit = edit(n, key_len);
        state.sum_after(&edit).unwrap();
        state.apply(&edit);
    }
    state
}

#[test]
fn edits_add_up_over_restarts() {
    let world = world_with_new_shard(1);
    for boot in 0..4u64 {
        let rt = world.boot(NODE, 1).remove(0);
        world.run(&rt, async {
            let (manifest, recovered) = open(&rt).await.unwrap();
            assert_eq!(recovered, expected(3 * boot, 3));
            for n in 3 * boot + 1..=3 * boot + 3 {
                manifest.append(&edit(n, 3)).await.unwrap();
            }
        });
    }
    let last = expected(12, 3);
    assert_eq!((last.flushed_seq, last.next_file_id), (120, 13));
    let upper = last.tables.values().filter(|(level, _)| *level == 0);
    assert_eq!((upper.count(), last.tables.len()), (1, 12));
}

#[test]
fn a_start_that_fails_twice_keeps_the_current_manifest() {
    for (first, second) in (0..16).flat_map(|first| (0..4).map(move |second| (first, second))) {
        let world = world_with_new_shard(1);
        let rt = world.boot(NODE, 1).remove(0);
        let disk = world.disk(NODE);
        world.run(&rt, async {
            let read = async || RecoveredManifest::read(&rt, Path::new(DIR), OWNER).await;
            let small = 16 * PAGE as u64;
            let manifest = read().await.unwrap().into_manifest(&rt, small);
            manifest.append(&edit(1, 3)).await.unwrap();
            let manifest = read().await.unwrap().into_manifest(&rt, small);
            for op in [first, second] {
                disk.fail_from(disk.ops() + op, Fault::ReadOnly);
                let has_begun = manifest.begin().await.is_ok();
                disk.heal();
                if has_begun {
                    break;
                }
            }
            let found = read().await.ok().map(|manifest| manifest.contents);
            assert_eq!(found, Some(expected(1, 3)), "operations {first} and {second}");
        });
    }
}

#[test]
fn a_start_keeps_the_manifest_that_a_power_loss_would_make_current() {
    for (first, second) in (0..16).flat_map(|first| (0..4).map(move |second| (first, second))) {
        let world = world_with_new_shard(1);
        let rt = world.boot(NODE, 1).remove(0);
        let disk = world.disk(NODE);
        world.run(&rt, async {
            open(&rt).await.unwrap();
            for op in [first, second] {
                let found = RecoveredManifest::read(&rt, Path::new(DIR), OWNER).await;
                disk.fail_from(disk.ops() + op, Fault::Io);
                found.unwrap().begin(&rt).await.ok();
                disk.heal();
            }
        });
        let durable = disk.read_durable(&Path::new(DIR).join(CURRENT)).unwrap();
        let mut names = (1..=3).map(manifest_name);
        let name = names.find(|name| current_line(name) == durable).unwrap();
        let exists = disk.read(&Path::new(DIR).join(name)).is_some();
        assert!(exists, "operations {first} and {second}");
    }
}

#[test]
fn a_full_manifest_rolls_over_and_the_old_one_is_removed() {
    let world = world_with_new_shard(2);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (manifest, _) = open(&rt).await.unwrap();
        for n in 1..=300 {
            manifest.append(&edit(n, 100)).await.unwrap();
        }
        let names = rt.list(Path::new(DIR)).await.unwrap();
        assert_eq!(names, [CURRENT, "MANIFEST-000003"]);
    });
    let rt = world.boot(NODE, 1).remove(0);
    let (_, recovered) = world.run(&rt, open(&rt)).unwrap();
    assert_eq!(recovered, expected(300, 100));
}

#[test]
fn a_full_disk_during_a_rollover_keeps_the_old_manifest_current() {
    let mut refused = 0;
    for op in 0..12 {
        let what = format!("operation {op}");
        let world = world_with_new_shard(9);
        let rt = world.boot(NODE, 1).remove(0);
        let disk = world.disk(NODE);
        world.run(&rt, async {
            let (manifest, _) = open(&rt).await.unwrap();
            let mut n = 1;
            while rolls_next(&manifest, &edit(n, 30_000)) == Some(false) {
                manifest.append(&edit(n, 30_000)).await.unwrap();
                n += 1;
            }
            disk.fail_at(disk.ops() + op, Fault::Full);
            match manifest.append(&edit(n, 30_000)).await {
                Ok(()) => n += 1,
                Err(AppendError::Unwritten(_)) => refused += 1,
                Err(AppendError::Unknown(why)) => panic!("{what}: {why}"),
            }
            let (_, recovered) = open(&rt).await.expect(&what);
            assert_eq!(recovered, expected(n - 1, 30_000), "{what}");
            disk.heal();
        });
    }
    assert!(refused > 2, "{refused}");
}

fn rolls_next(manifest: &Manifest, edit: &Edit) -> Option<bool> {
    let inner = manifest.inner.take()?;
    let mut body = Vec::new();
    edit.encode(0, &mut body);
    let rolls = inner.log.as_ref().map(|log| !log.fits(body.len()));
    manifest.inner.set(Some(inner));
    rolls
}

#[test]
fn edits_that_contradict_the_state_are_refused_and_change_nothing() {
    let world = world_with_new_shard(3);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (manifest, _) = open(&rt).await.unwrap();
        manifest.append(&edit(1, 3)).await.unwrap();
        let removed = |removed| Edit { removed, ..Edit::default() };
        let twice = Edit { added: vec![(1, table(1, 3))], ..Edit::default() };
        let wrong = [removed(vec![(1, 1)]), removed(vec![(0, 1), (0, 1)]), removed(vec![(0, 9)]), twice];
        for edit in wrong {
            let refused = manifest.append(&edit).await;
            assert!(matches!(
                refused,
                Err(AppendError::Unknown(error)) if error.kind() == io::ErrorKind::InvalidInput
            ));
        }
        manifest.append(&edit(2, 3)).await.unwrap();
        let (_, recovered) = open(&rt).await.unwrap();
        assert_eq!(recovered, expected(2, 3));
    });
}

#[test]
fn overlapping_appends_are_serialised() {
    let world = world_with_new_shard(4);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let manifest = Rc::new(open(&rt).await.unwrap().0);
        let done = Rc::new(Cell::new(0));
        for id in 1..=20 {
            let manifest = Rc::clone(&manifest);
            let done = Rc::clone(&done);
            rt.spawn(async move {
                let added = vec![(0, table(id, 3))];
                let edit = Edit { added, ..Edit::default() };
                manifest.append(&edit).await.unwrap();
                done.set(done.get() + 1);
            });
        }
        while done.get() < 20 {
            rt.yield_now().await;
            rt.sleep(std::time::Duration::from_millis(1)).await;
        }
        let (_, recovered) = open(&rt).await.unwrap();
        assert_eq!(recovered.tables.len(), 20);
    });
}

#[test]
fn a_failed_write_causes_a_rollover_or_an_error_but_no_corruption() {
    for fault in [Fault::Io, Fault::Full] {
        for skip in 0..14 {
            let what = format!("{fault:?} after {skip} operations");
            let world = world_with_new_shard(skip);
            let rt = world.boot(NODE, 1).remove(0);
            let disk = world.disk(NODE);
            world.run(&rt, async {
                let (manifest, _) = open(&rt).await.unwrap();
                manifest.append(&edit(1, 3)).await.unwrap();
                disk.fail_at(disk.ops() + skip, fault);
                manifest.append(&edit(2, 3)).await.unwrap();
                manifest.append(&edit(3, 3)).await.unwrap();
                // All that follows fails, then the disk recovers.
                disk.fail_from(disk.ops() + skip % 7, fault);
                let mut n = 4;
                while manifest.append(&edit(n, 3)).await.is_ok() {
                    n += 1;
                }
                disk.heal();
                manifest.append(&edit(n, 3)).await.expect(&what);
                let (_, recovered) = open(&rt).await.expect(&what);
                assert_eq!(recovered, expected(n, 3), "{what}");
            });
        }
    }
}

/// Simulates one process run: opens the manifest, appends large edits so that it rolls over, and counts the
/// acknowledged edits in `acked`.
async fn process_run(rt: &Rt, acked: &Cell<u64>) {
    let (manifest, recovered) = open(rt).await.unwrap();
    let committed = recovered.next_file_id.saturating_sub(1);
    assert!([0, 1].contains(&(committed - acked.get())), "lost or invented");
    acked.set(committed);
    for n in committed + 1..=committed + 12 {
        manifest.append(&edit(n, 30_000)).await.unwrap();
        acked.set(n);
    }
}

#[test]
fn a_crash_at_any_operation_loses_no_edit() {
    let world = world_with_new_shard(5);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, process_run(&rt, &Cell::new(0)));
    let ops = world.disk(NODE).ops();
    assert!(ops > 40, "{ops}");
    for at in 0..ops {
        let world = world_with_new_shard(5);
        let disk = world.disk(NODE);
        let acked = Cell::new(0);
        for boot in 0..2 {
            disk.crash_at(if boot == 0 { at } else { disk.ops() + at % 20 });
            let rt = world.boot(NODE, 1).remove(0);
            assert!(world.try_run(&rt, process_run(&rt, &acked)).is_err(), "{at}");
            disk.heal();
        }
        let rt = world.boot(NODE, 1).remove(0);
        let (_, recovered) = world.run(&rt, open(&rt)).unwrap_or_else(|why| panic!("crash at {at}: {why}"));
        let n = recovered.next_file_id.saturating_sub(1);
        assert!(n == acked.get() || n == acked.get() + 1, "crash at {at}: {n}");
        assert_eq!(recovered, expected(n, 30_000), "crash at {at}");
    }
}

#[test]
#[ignore = "long run"]
fn corruption_is_detected_or_harmless() {
    let world = world_with_new_shard(6);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (manifest, _) = open(&rt).await.unwrap();
        for n in 1..=3 {
            manifest.append(&edit(n, 3)).await.unwrap();
        }
    });
    let disk = world.disk(NODE);
    let names = [CURRENT, "MANIFEST-000001"].map(|name| Path::new(DIR).join(name));
    let intact = names.clone().map(|path| disk.read(&path).unwrap());
    let rt = world.boot(NODE, 1).remove(0);
    let check = |what: &str| match world.run(&rt, RecoveredManifest::read(&rt, Path::new(DIR), OWNER)) {
        Ok(found) => assert_eq!(found.contents, expected(3, 3), "{what}"),
        Err(failed) if failed.error.io.is_none() => {}
        Err(failed) => panic!("{what}: {}", failed.error),
    };
    for (path, intact) in names.iter().zip(&intact) {
        let bytes = (0..intact.len().min(10 * PAGE)).filter(|byte| byte % PAGE < 160);
        for byte in bytes {
            let mask = 1 << (byte % 8);
            assert!(disk.flip(path, byte as u64, mask));
            check(&format!("{} bit {mask} of {byte}", path.display()));
            disk.flip(path, byte as u64, mask);
        }
        for cut in (0..intact.len()).filter(|cut| cut % 4096 == 0 || *cut < 100) {
            disk.write(path, &intact[..cut]);
            check(&format!("{} cut at {cut}", path.display()));
        }
        disk.remove(path);
        check(&format!("{} removed", path.display()));
        disk.write(path, intact);
    }
    check("nothing wrong");
}

fn open_error(world: &World) -> String {
    let rt = world.boot(NODE, 1).remove(0);
    let refused = world.run(&rt, open(&rt)).map(|_| ());
    refused.unwrap_err().to_string()
}

#[test]
fn a_shard_is_new_only_if_current_says_so_and_it_has_no_data_files() {
    for file in ["sst/0000000000000001.sst", "wal/0000000000000001.wal"] {
        let world = world_with_new_shard(7);
        world.disk(NODE).write(&Path::new(DIR).join(file), b"data");
        let refused = open_error(&world);
        assert!(refused.contains("CURRENT says that"), "{refused}");
    }
    // First the directory is missing entirely, and then it exists but has lost its CURRENT.
    let missing = "shards/0001/CURRENT at offset 0: the file is missing";
    let refused = open_error(&World::new(7));
    assert!(refused.contains(missing), "{refused}");
    let world = world_with_new_shard(7);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, open(&rt)).map(|_| ()).unwrap();
    world.disk(NODE).remove(&Path::new(DIR).join(CURRENT));
    let refused = open_error(&world);
    assert!(refused.contains(missing), "{refused}");
}

#[test]
fn the_manifest_of_another_shard_is_refused() {
    let world = world_with_new_shard(8);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, open(&rt)).map(|_| ()).unwrap();
    let other = Owner { shard: 2, ..OWNER };
    let refused = world.run(&rt, RecoveredManifest::read(&rt, Path::new(DIR), other));
    assert!(refused.is_err_and(|failed| failed.error.why.contains("belongs to shard 1")));
}
