//! Tests of a shard on a disk that reads keep at its limit.

use std::path::Path;
use std::time::Duration;

use super::{TestShard, options, shared_config, world};
use crate::rt::Rt;
use crate::rt::disk::{DiskSettings, IoClass};
use crate::rt::file::Mode;
use crate::rt::sim::throttle::Limits;
use crate::store::format::compress::Compression;
use crate::store::options::Options;
use crate::store::shared::SharedConfig;

async fn read_for_ever(rt: Rt) {
    let file = rt.open(Path::new("/other"), Mode::Read).await.unwrap();
    loop {
        file.read_at(0, 1).await.unwrap();
    }
}

#[test]
fn only_a_log_with_several_writers_waits_and_flushes_are_compressed() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.disk(1).write(Path::new("/other"), b"x");
    world.disk(1).set_limits(Some(Limits { operations_per_second: 1000, bytes_per_second: 100 << 20 }));
    rt.disk().turn_on(DiskSettings { limits: None, commit_interval: Duration::from_millis(5) });
    world.run(&rt, async {
        let config = SharedConfig { compression: Compression::Lz4, ..shared_config() };
        let mut shard = TestShard::open_with(&rt, config, Options { memtable_bytes: 1 << 20, ..options() }, 0).await;
        rt.sleep(Duration::from_secs(1)).await;
        for _ in 0..32 {
            rt.spawn(read_for_ever(rt.clone()));
        }
        rt.sleep(Duration::from_secs(1)).await;

        for _ in 0..30 {
            shard.write(&[("lone", Some("writer"))]).await;
        }
        assert_eq!(rt.disk().stats(IoClass::Log).waited, Duration::ZERO);
        for number in 0..200 {
            shard.put_pipelined(&format!("k{number}"), 100).await.unwrap();
        }
        assert!(rt.disk().stats(IoClass::Log).waited > Duration::ZERO);

        shard.store.flush().await;
        assert!(shard.store.levels().level(0)[0].footer().compressed);
    });
}
