//! Tests of a full file system on which even the overwrites of the log and the manifest need space.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::*;
use crate::base::record::{Entry, Row, State};
use crate::base::test_size::seeds;
use crate::base::version::Version;
use crate::store::completions::WriteFailure;

const KEYS: usize = 100;

/// Opens a shard with `KEYS` keys and a reserve.
async fn open_with_keys(rt: &Rt, disk: &Disk) -> TestShard {
    disk.set_capacity(DISK);
    disk.copy_on_write();
    let mut shard = open(rt, &Options { wal_segment_bytes: 32 << 10, ..larger_options() }, 0).await;
    for n in 0..KEYS {
        shard.put_pipelined(&key(n), 10).await.unwrap();
    }
    shard.wait_for_writes(0).await;
    rt.sleep(LONG_WAIT).await;
    assert!(reserve(disk).is_some());
    shard
}

impl TestShard {
    async fn try_delete(&mut self, n: usize) -> Result<(), WriteFailure> {
        self.hlc += 1;
        let entry = Entry { version: Version { hlc: self.hlc, origin: 0 }, state: State::Deleted };
        if let Err(rejected) = self.store.write(&[Row { key: key(n).as_bytes(), entry }], self.hlc) {
            assert_eq!(rejected, WriteRejected::Full, "{:?}", self.shared.completions().failure());
            return Err(WriteFailure::Full);
        }
        let mut done = Vec::new();
        std::future::poll_fn(|cx| self.shared.completions().poll_any(cx)).await;
        self.shared.completions().take(&mut done);
        done[0].result
    }
}

#[test]
fn the_log_continues_in_the_space_of_the_reserve() {
    for seed in seeds(20) {
        let world = world(seed);
        let disk = world.disk(1);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let mut shard = open_with_keys(&rt, &disk).await;
            disk.set_capacity(used(&disk));
            assert!(shard.try_delete(0).await.is_err(), "SEED={seed}");
            assert_eq!(reserve(&disk), None, "SEED={seed}");
            shard.delete(1..KEYS).await;
        });
        world.crash(1);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let shard = open(&rt, &larger_options(), 0).await;
            assert_eq!(shard.keys(ScanRange::default(), KEYS).await, [key(0)], "SEED={seed}");
        });
    }
}

#[test]
fn the_manifest_uses_the_reserve_and_then_waits_for_space() {
    let world = world(1);
    let disk = world.disk(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open_with_keys(&rt, &disk).await;
        disk.set_capacity(used(&disk));
        assert!(shard.store.commit_edit(shard.store.empty_edit()).await.is_ok());
        assert_eq!(reserve(&disk), None);

        disk.set_capacity(0);
        let store = Rc::clone(&shard.store);
        rt.spawn(async move { assert!(store.commit_edit(store.empty_edit()).await.is_ok()) });
        rt.sleep(LONG_WAIT).await;
        assert_eq!(shard.try_delete(0).await, Err(WriteFailure::Full));
        assert!(shard.get(&key(0)).await.is_some());
        disk.set_capacity(DISK);
        rt.sleep(LONG_WAIT).await;
        assert_eq!(shard.try_delete(0).await, Ok(()));
    });
}

#[test]
fn a_full_volume_below_a_file_system_with_space_fails_the_shard() {
    let world = world(1);
    let disk = world.disk(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, async {
        let mut shard = open_with_keys(&rt, &disk).await;
        disk.fail_from(disk.ops(), Fault::Full);
        assert_eq!(shard.try_delete(0).await, Err(WriteFailure::Unknown));
        assert!(shard.shared.completions().failure().is_some());
    });
}

#[test]
fn outcomes_hold_after_a_crash_whenever_the_disk_was_full() {
    for seed in seeds(400) {
        let world = world(seed);
        let disk = world.disk(1);
        let rt = world.boot(1, 1).remove(0);
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut outcomes = BTreeMap::new();
        world.run(&rt, async {
            let mut shard = open_with_keys(&rt, &disk).await;
            rt.spawn(fill_at_random(rt.clone(), world.disk(1), rng.fork()));
            for n in 0..rng.usize(..KEYS) {
                outcomes.insert(n, shard.try_delete(n).await);
                match rng.u8(..10) {
                    0 => shard.store.freeze(),
                    1..4 => rt.sleep(Duration::from_millis(rng.u64(1..300))).await,
                    _ => {}
                }
            }
            assert_eq!(shard.shared.completions().failure(), None, "SEED={seed}");
        });
        world.crash(1);
        disk.heal();
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let shard = open(&rt, &larger_options(), 0).await;
            for (n, outcome) in outcomes {
                if outcome != Err(WriteFailure::Unknown) {
                    assert_eq!(shard.get(&key(n)).await.is_none(), outcome.is_ok(), "SEED={seed}: key {n}");
                }
            }
        });
    }
}

/// Takes all free space at random times, as another program would, and returns a little in between.
async fn fill_at_random(rt: Rt, disk: Disk, mut rng: fastrand::Rng) {
    disk.write(Path::new("/others"), &vec![0; 4 << 20]);
    loop {
        let used = used(&disk);
        disk.set_capacity([0, used, used + (200 << 10), used + (200 << 10)][rng.usize(..4)]);
        rt.sleep(Duration::from_micros(rng.u64(1..20_000))).await;
    }
}
