//! Tests of garbage collection and verification beside writers that are faster than these jobs.

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;

use super::{THRESHOLD, VALUE_BYTES, blob_files, large_options, open_with, with_shard};
use crate::rt::sim::disk::Op;
use crate::store::compaction::dispatch::run_job;
use crate::store::compaction::gc_picker::Collection;
use crate::store::compaction::job::{Lane, Work};
use crate::store::compaction::pace::Pace;
use crate::store::options::Options;
use crate::store::space::disk_space::DiskSpace;
use crate::store::tests::{TestShard, world};

impl TestShard {
    fn suspend_compactions(&self) {
        let store = &self.store;
        let hour = Duration::from_secs(3600);
        for _ in 0..20 {
            let mut backoff = store.scheduler.backoff(Lane::Compact).borrow_mut();
            backoff.record_failure(store.rt.now(), "suspended", hour);
        }
    }

    /// Suspends the compaction lane, and flushes so many tables that writes would be throttled.
    async fn lengthen_level_0(&mut self) {
        self.suspend_compactions();
        while !self.store.is_compaction_behind() {
            self.write(&[("small", None)]).await;
            self.store.flush().await;
        }
    }

    async fn run_job(&self, work: Work) {
        let pace = Pace::new(&self.store.rt, self.shared.tunables.job_quantum);
        pace.drive(run_job(&self.store, &work, &pace)).await.unwrap();
    }
}

/// The sizes are about a sixtieth of 300 MB of values, a disk of 1 GB, and the memtable for 256 MiB of memory.
#[test]
fn fast_overwrites_of_large_values_never_fill_the_disk() {
    const KEYS: usize = 625;
    let world = world(1);
    world.disk(1).set_capacity(17_000_000);
    let rt = world.boot(1, 1).remove(0);
    let options =
        Options { memtable_bytes: 350 << 10, l0_files_max: 4, wal_segment_bytes: 512 << 10, ..large_options() };
    world.run(&rt, async {
        let mut shard = open_with(&rt, options, Some(THRESHOLD)).await;
        let mut rng = Rng::with_seed(1);
        let mut least_room = DiskSpace::Ample;
        for _ in 0..5 * KEYS {
            let key = rng.usize(..KEYS).to_string();
            shard.put_pipelined(&key, VALUE_BYTES).await.unwrap();
            least_room = least_room.max(shard.store.admission.space_state());
        }
        assert_eq!(least_room, DiskSpace::Low);
    });
}

#[test]
fn a_compaction_of_references_needs_little_spare_space() {
    with_shard(async |_, world, mut shard| {
        let store = Rc::clone(&shard.store);
        shard.suspend_compactions();
        shard.fill_with_values(100).await;
        let disk = world.disk(1);
        let used: u64 = disk.files().iter().map(|(_, bytes)| bytes).sum();
        let needed = store.admission.space_needs(&store.state.borrow()).bytes();
        disk.set_capacity(used + needed + 200_000);
        let Some((_, Work::Merge(job))) = store.scheduler.next_compaction(&store, &store.state.borrow()) else {
            panic!("level 0 is due");
        };
        assert!(job.upper().len() > 4, "{job:?}");
    });
}

#[test]
fn a_collection_pauses_for_a_compaction_of_level_0_and_then_finishes() {
    with_shard(async |_, world, mut shard| {
        let model = shard.fill_with_values(100).await;
        let store = Rc::clone(&shard.store);
        let levels = store.levels();
        let is_in_level_0 = |id| levels.level(0).iter().any(|table| table.blob_file(id).is_some());
        let mut files: Vec<u64> = store.state.borrow().blobs.usage().map(|file| file.id).collect();
        files.retain(|id| !is_in_level_0(*id));
        drop(levels);
        shard.lengthen_level_0().await;
        let job = Collection { files: files.clone(), live_bytes: 0, is_urgent: false };
        shard.run_job(Work::Collect(job)).await;
        let stats = store.blob_stats();
        assert!(stats.collections == 0 && stats.garbage_bytes > 0, "{stats:?}");
        store.scheduler.backoff(Lane::Compact).take();
        let next = store.scheduler.next_work(&store, Lane::Compact);
        assert!(matches!(next, Some((_, Work::Merge(_)))));
        shard.settle().await;
        assert_eq!(store.blob_stats().collections, 1);
        let is_old = |path| files.iter().any(|id| store.blob_dir.path_of(*id) == path);
        assert!(!blob_files(&world.disk(1)).into_iter().any(|(path, _)| is_old(path)));
        shard.assert_holds(&model).await;
    });
}

#[test]
fn a_verification_makes_way_for_a_compaction_of_level_0() {
    with_shard(async |_, world, mut shard| {
        shard.fill_with_values(10).await;
        let table = shard.store.levels().level(0)[0].meta().id;
        let reads = || world.disk(1).log().into_iter().filter(|op| *op == Op::Read).count();
        let before = reads();
        shard.run_job(Work::Verify(table)).await;
        assert!(reads() > before + 10);
        shard.lengthen_level_0().await;
        let before = reads();
        shard.run_job(Work::Verify(table)).await;
        assert_eq!(reads(), before);
        assert!(shard.store.scheduler.verification_due.borrow().contains(&table), "it is repeated later");
    });
}
