//! Tests of the pool of segments on a simulated disk that fills up or fails.

use super::*;
use crate::rt::disk::DiskSettings;
use crate::rt::sim::World;
use crate::rt::sim::disk::{Disk, Fault};

const DIR: &str = "/wal";
const SEGMENT: u64 = 16 * FIRST_SEGMENT_BYTES;
const LONG: Duration = Duration::from_secs(60);

fn run<T>(body: impl AsyncFnOnce(&Rt, &Disk) -> T) -> T {
    let world = World::new(1);
    let rt = world.boot(1, 1).remove(0);
    let disk = world.disk(1);
    world.run(&rt, async {
        rt.create_dir(Path::new(DIR)).await.unwrap();
        body(&rt, &disk).await
    })
}

async fn start(rt: &Rt, segment_bytes: u64) -> io::Result<Rc<SegmentPool>> {
    let log = Rc::new(|_: &str| {});
    let reserve = Rc::new(Reserve::none(rt));
    let pool = SegmentPool::new(rt, Path::new(DIR), segment_bytes, 1, log, reserve);
    pool.start().await.map(|()| pool)
}

#[test]
fn a_failure_to_recycle_a_segment_does_not_reject_writes() {
    // Rename, sync of the directory, open.
    for op in 0..3 {
        run(async |rt, disk| {
            let pool = start(rt, FIRST_SEGMENT_BYTES).await.unwrap();
            let used = pool.take(0).await.unwrap();
            rt.sleep(LONG).await;
            assert_eq!(disk.files().len(), 2, "the one in use and the one ready");
            disk.fail_at(disk.ops() + op, Fault::Io);
            pool.recycle(SpareSegment { path: used.path, bytes: used.bytes });
            rt.sleep(LONG).await;
            assert!(!pool.is_refusing(), "operation {op}");
            assert_eq!(disk.files().len(), 1, "operation {op}: a file stays");
            for _ in 0..3 {
                pool.take(0).await.unwrap();
            }
        });
    }
}

#[test]
fn a_past_stall_of_the_disk_does_not_delay_the_next_segment() {
    const STALL: Duration = Duration::from_secs(10);
    for stalled_operations in 1..4 {
        run(async |rt, disk| {
            let pool = start(rt, SEGMENT).await.unwrap();
            pool.take(0).await.unwrap();
            disk.slow_down(STALL);
            rt.sleep(stalled_operations * STALL - STALL / 2).await;
            disk.heal();
            rt.sleep(STALL * 3 / 5).await;
            let asked_at = rt.now();
            pool.take(DISK_PAGE_BYTES as u64).await.unwrap();
            assert!(rt.now().since(asked_at) < STALL / 10, "after {stalled_operations} operations");
        });
    }
}

#[test]
fn a_segment_too_large_for_the_disk_is_refused_and_smaller_writes_go_on() {
    run(async |rt, disk| {
        let pool = start(rt, SEGMENT).await.unwrap();
        rt.sleep(LONG).await;
        disk.set_capacity(2 * FIRST_SEGMENT_BYTES);
        let refused = pool.take(SEGMENT).await.map(|_| ());
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(!pool.is_refusing(), "one is ready");
        rt.sleep(LONG).await;
        disk.heal();
        assert_eq!(pool.take(SEGMENT).await.unwrap().bytes, SEGMENT, "asked again");
    });
}

#[test]
fn attempts_that_fail_do_not_make_the_next_segment_larger() {
    run(async |rt, disk| {
        disk.set_capacity(2 * FIRST_SEGMENT_BYTES - 1);
        let pool = start(rt, SEGMENT).await.unwrap();
        pool.take(0).await.unwrap();
        rt.sleep(LONG).await;
        assert!(pool.is_refusing());
        disk.heal();
        rt.sleep(LONG).await;
        let next = pool.take(0).await.unwrap();
        assert_eq!(next.bytes, 4 * FIRST_SEGMENT_BYTES);
    });
}

#[test]
fn a_nearly_full_disk_gets_smaller_segments() {
    run(async |rt, disk| {
        let pool = start(rt, SEGMENT).await.unwrap();
        for _ in 0..3 {
            pool.take(0).await.unwrap();
            rt.sleep(LONG).await;
        }
        let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
        disk.set_capacity(used + FIRST_SEGMENT_BYTES);
        assert_eq!(pool.take(0).await.unwrap().bytes, SEGMENT);
        assert_eq!(pool.take(0).await.unwrap().bytes, FIRST_SEGMENT_BYTES);
    });
}

#[test]
fn a_segment_whose_creation_fails_is_removed() {
    for fault in [Fault::Io, Fault::Full] {
        for op in 0..9 {
            run(async |rt, disk| {
                disk.fail_at(disk.ops() + op, fault);
                let started = start(rt, FIRST_SEGMENT_BYTES).await;
                let files = disk.files().len();
                assert_eq!(files, usize::from(started.is_ok()), "operation {op}");
            });
        }
    }
}

/// On a small disk a segment may have any number of pages, and a quarter of that number may not be an integer.
#[test]
fn a_smaller_segment_for_a_nearly_full_disk_has_whole_pages() {
    run(async |rt, disk| {
        let page = DISK_PAGE_BYTES as u64;
        let pool = start(rt, SEGMENT / 2 + page).await.unwrap();
        pool.take(0).await.unwrap();
        rt.sleep(LONG).await;
        let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
        disk.set_capacity(used + SEGMENT / 4);
        pool.take(0).await.unwrap();
        assert_eq!(pool.take(0).await.unwrap().bytes, SEGMENT / 8 + page);
    });
}

#[test]
fn a_slow_disk_gets_smaller_segments_and_recycles_more_of_them() {
    run(async |rt, disk| {
        disk.slow_down(Duration::from_millis(1));
        rt.disk().turn_on(DiskSettings { limits: None, commit_interval: Duration::ZERO });
        let pool = start(rt, SEGMENT).await.unwrap();
        let mut used = Vec::new();
        for _ in 0..5 {
            let segment = pool.take(0).await.unwrap();
            segment.file.write_at(segment.file.alloc(DISK_PAGE_BYTES), 0).await.unwrap();
            used.push(segment);
        }
        for segment in used.drain(2..) {
            assert_eq!(segment.bytes, SLOW_SEGMENT_BYTES);
            assert!(pool.can_recycle(segment.bytes));
            pool.recycle(segment.into());
        }
    });
}
