//! Tests of further attempts to open a shard. Two attempts have the same sign only if they read the same wrong bytes.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::{TestShard, options, world};
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::version::Version;
use crate::rt::file::Mode;
use crate::rt::sim::World;
use crate::rt::sim::disk::{Fault, Op};
use crate::store::Store;
use crate::store::format::table::{FOOTER_BYTES, Footer};
use crate::store::format::table_id;
use crate::store::recovery::reset::reset_shard;
use crate::store::shared::{Shared, SharedConfig};

/// Returns a world with a closed shard that has one table, and one write that is only in the WAL.
fn closed_shard() -> World {
    let world = world(3);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        shard.write(&[("a", Some("1"))]).await;
        shard.store.flush().await;
        shard.write(&[("b", Some("2"))]).await;
        shard.store.close().await;
    });
    world
}

/// Tries to open the shard in a new process. Returns the sign of the failure, or `None` if the shard opens.
fn attempt(world: &World) -> Option<u32> {
    world.kill(1);
    let rt = &world.boot(1, 1).remove(0);
    world.run(rt, async {
        let shared = Shared::new(rt, SharedConfig::with_cache(0), Rc::new(|_: &str| {}));
        match Store::open_again(rt, options(), &shared).await {
            Ok((store, _)) => {
                store.close().await;
                None
            }
            Err(failed) => Some(failed.sign.expect(&failed.why)),
        }
    })
}

#[test]
fn the_sign_of_a_failed_attempt_follows_the_wrong_bytes_in_every_kind_of_file() {
    let world = closed_shard();
    let disk = world.disk(1);
    let mut places = Vec::new();
    for (path, bytes) in disk.files() {
        let name = path.file_name().unwrap().to_str().unwrap();
        let content = disk.read(&path).unwrap();
        // The groups of a log begin after its header page, and a segment that was never used has none.
        let first_group = content.get(DISK_PAGE_BYTES..2 * DISK_PAGE_BYTES);
        let has_group = first_group.is_some_and(|page| page.iter().any(|byte| *byte != 0));
        let offsets = if let Some(id) = table_id(name) {
            let page = &content[content.len() - FOOTER_BYTES..];
            let (footer, _) = Footer::decode(page, id, bytes).unwrap();
            vec![bytes - 1, footer.index.offset]
        } else if name == "CURRENT" {
            vec![3]
        } else if has_group && (name.starts_with("MANIFEST") || name.ends_with(".wal")) {
            vec![20, DISK_PAGE_BYTES as u64 + 20]
        } else {
            continue;
        };
        places.extend(offsets.into_iter().map(|at| (path.clone(), at)));
    }
    assert_eq!(places.len(), 7, "{places:?}");
    for (path, at) in places {
        let signs = [1, 1, 2].map(|mask| {
            assert!(disk.flip(&path, at, mask));
            let sign = attempt(&world);
            disk.flip(&path, at, mask);
            sign.unwrap_or_else(|| panic!("{path:?} at {at}: the shard opens"))
        });
        assert_eq!(signs[0], signs[1], "{path:?} at {at}");
        assert_ne!(signs[1], signs[2], "{path:?} at {at}");
    }
}

/// The sign must not come from a second read of the file, which may be intact each time.
#[test]
fn occasional_wrong_reads_of_an_intact_table_have_different_signs() {
    let world = closed_shard();
    world.disk(1).rot_reads(".sst", 2);
    let failures = (0..200).filter_map(|_| attempt(&world));
    let signs: Vec<u32> = failures.take(8).collect();
    assert_eq!(BTreeSet::from_iter(&signs).len(), 8, "{signs:?}");
}

#[test]
fn a_group_whose_sync_has_failed_is_not_replayed_from_the_page_cache() {
    let world = world(3);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    let path = options().dir.join("shards/0000/wal/0000000000000001.wal");
    world.run(&rt, async {
        let mut shard = TestShard::open(&rt, options(), 0).await;
        shard.write(&[("a", Some("1"))]).await;
        let synced = disk.read(&path).unwrap();
        shard.write(&[("b", Some("2"))]).await;
        shard.store.close().await;
        let cached = disk.read(&path).unwrap();
        disk.write(&path, &synced);
        disk.lie(Op::Write, "1.wal");
        let file = rt.open(&path, Mode::WriteDurable).await.unwrap();
        let mut pages = file.alloc(cached.len());
        pages.copy_from_slice(&cached);
        file.write_at(pages, 0).await.unwrap();
        disk.fail_from(disk.ops(), Fault::Io);
        file.sync().await.unwrap_err();
        disk.heal();
    });
    world.kill(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let shard = TestShard::open(&rt, options(), 9).await;
        assert_eq!(shard.get("a").await.as_deref(), Some("1"));
        assert_eq!(shard.get("b").await, None);
    });
}

#[test]
fn an_unused_segment_is_removed_once_the_disk_is_writable_again() {
    let world = closed_shard();
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    let unused = options().dir.join("shards/0000/wal/00000000000000ff.wal");
    disk.write(&unused, &[0; 4 * DISK_PAGE_BYTES]);
    disk.remove(&unused.with_file_name("segment.tmp"));
    disk.fail_from(disk.ops(), Fault::ReadOnly);
    let _shard = world.run(&rt, TestShard::open(&rt, options(), 9));
    assert!(disk.read(&unused).is_some());
    disk.heal();
    world.run_for(Duration::from_secs(10));
    assert!(disk.read(&unused).is_none());
}

#[test]
fn a_reset_is_durable_before_the_shard_accepts_writes() {
    let reset = |failing_op| {
        let world = closed_shard();
        let rt = world.boot(1, 1).remove(0);
        world.disk(1).fail_at(failing_op, Fault::Io);
        let result = world.run(&rt, reset_shard(&rt, &options(), Version::at_ms(1)));
        (world, result)
    };
    let last_sync = reset(u64::MAX).0.disk(1).ops() - 1;
    let (world, result) = reset(last_sync);
    assert!(result.is_err());
    assert_eq!(attempt(&world), None);
    let moved = world.disk(1).files().into_iter().map(|(path, _)| path);
    let moved: Vec<_> = moved.filter(|path| path.extension() == Some("sst".as_ref())).collect();
    assert!(world.disk(1).read_durable(&moved[0]).is_some());
}
