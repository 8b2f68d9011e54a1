//! Tests of corrupt and missing blob files, in a running shard and in the offline tools.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::{Model, THRESHOLD, blob_files, key, large_options, open_with, with_shard};
use crate::base::hash::partitioner::Partitioner;
use crate::base::row_meta::Metadata;
use crate::base::scan::ScanRange;
use crate::base::version::Version;
use crate::rt::sim::World;
use crate::store::Store;
use crate::store::format::Owner;
use crate::store::format::row_format::RowFormat;
use crate::store::offline::{self, Layout, Lost, ShardFiles};
use crate::store::options::Options;
use crate::store::tests::TestShard;

/// Writes ten keys twice, and flips a bit in the newer value of key 1. The older value stays in the tree.
async fn fill_and_flip(world: &World, shard: &mut TestShard) -> Model {
    let mut model = shard.fill_with_values(100).await;
    if shard.store.stats().l0_files > 0 {
        shard.put_values(&mut model, 0..1, Metadata::default()).await;
        shard.settle().await;
    }
    shard.put_values(&mut model, 0..10, Metadata::default()).await;
    shard.settle().await;
    let (newest, _) = blob_files(&world.disk(1)).pop().unwrap();
    assert!(world.disk(1).flip(&newest, 9000, 4));
    model
}

fn files_in(dir: &str) -> ShardFiles {
    ShardFiles { dir: dir.into(), below: PathBuf::new(), owner: Owner { node: 7, shard: 0 } }
}

#[test]
fn a_flipped_bit_in_a_blob_costs_one_value_until_it_is_repaired() {
    with_shard(async |rt, world, mut shard| {
        let model = fill_and_flip(world, &mut shard).await;
        let mut range = ScanRange { is_background: true, ..ScanRange::default() };
        range.after = shard.store.scan_page(&range, 100, 1 << 20).await.unwrap().resume;
        assert_eq!(range.after.as_deref(), Some(&key(0)[..]));
        let error = shard.store.scan_page(&range, 100, 1 << 20).await.unwrap_err();
        assert!(error.file.ends_with(".blob") && error.upto.as_deref() == Some(&key(1)[..]));
        for _ in 0..2 {
            for (at, (key, entry)) in model.iter().enumerate() {
                let found = shard.entry(key).await.ok();
                assert!(found == (at != 1).then(|| Some(entry.clone())), "key {at}");
            }
            let from_key_1 = ScanRange { from: Some(key(1).into()), ..ScanRange::default() };
            assert!(shard.store.scan_page(&from_key_1, 100, 1 << 20).await.is_err());
            rt.sleep(Duration::from_secs(10)).await;
        }
        let [gap] = &shard.store.gaps()[..] else {
            panic!("{:?}", shard.store.gaps());
        };
        assert_eq!((&gap.smallest, &gap.largest), (&key(1), &key(1)));
        assert!(shard.try_store(&key(1), model[&key(1)].as_entry()).await);
        shard.store.close_gap(gap.id).await.unwrap();
        shard.settle().await;
        shard.assert_holds(&model).await;
    });
}

/// The second scrub follows the first after a second, and then reads the wrong bytes three more times, 100 ms apart.
#[test]
fn a_block_or_a_blob_is_given_up_only_if_five_reads_find_the_same_bit_flipped() {
    for extension in ["sst", "blob"] {
        for (wrong_reads, lasts_ms) in [(2, 1050), (3, 1150), (4, 1250), (5, 1450)] {
            with_shard(async |rt, world, mut shard| {
                let model = shard.fill_with_values(10).await;
                let disk = world.disk(1);
                let mut paths = disk.files().into_iter().map(|(path, _)| path);
                let path = paths.find(|path| path.extension() == Some(extension.as_ref()));
                let flip = || disk.flip(path.as_ref().unwrap(), 20, 1);
                assert!(flip());
                assert!(shard.entry(&key(0)).await.is_err());
                while shard.shared.job_failures() == 0 {
                    rt.sleep(Duration::from_millis(1)).await;
                }
                rt.sleep(Duration::from_millis(lasts_ms)).await;
                // A table that has been given up has another name.
                assert!(flip() || wrong_reads == 5);
                rt.sleep(Duration::from_secs(30)).await;
                let is_given_up = !shard.store.gaps().is_empty();
                assert_eq!(is_given_up, wrong_reads == 5, "{extension}, {wrong_reads}");
                if !is_given_up {
                    assert!(shard.store.ensure_intact().is_ok());
                    shard.assert_holds(&model).await;
                }
            });
        }
    }
}

#[test]
fn a_corrupt_blob_is_found_although_nobody_reads_it() {
    with_shard(async |rt, world, mut shard| {
        shard.fill_with_values(10).await;
        assert!(world.disk(1).flip(&blob_files(&world.disk(1))[0].0, 0, 1));
        rt.sleep(Duration::from_secs(400)).await;
        assert_eq!(shard.store.gaps().len(), 1);
    });
}

#[test]
fn deleting_a_corrupt_large_value_closes_its_gap() {
    with_shard(async |rt, world, mut shard| {
        fill_and_flip(world, &mut shard).await;
        assert!(shard.entry(&key(1)).await.is_err());
        rt.sleep(Duration::from_secs(30)).await;
        assert_eq!(shard.store.gaps().len(), 1, "an older value is no repair");
        shard.write(&[("key0001", None)]).await;
        // Two attempts at once, as when range repair closes the same gap.
        let store = Rc::clone(&shard.store);
        rt.spawn(async move { store.close_overwritten_gaps().await });
        shard.store.close_overwritten_gaps().await;
        rt.sleep(Duration::from_secs(1)).await;
        assert_eq!(shard.shared.completions().failure(), None);
        assert_eq!(shard.keys(ScanRange::default(), 500).await.len(), 99);
    });
}

#[test]
fn check_and_salvage_report_a_corrupt_blob_and_export_stops_at_it() {
    with_shard(async |rt, world, mut shard| {
        let mut model = fill_and_flip(world, &mut shard).await;
        shard.store.close().await;
        let from = files_in("/data");
        let to = files_in("/new");
        let mut damages = Vec::new();
        offline::check(rt, &from, &mut |damage| damages.push(damage)).await.unwrap();
        let layout = Layout { keys_per_block_max: 16, bloom: 10 };
        offline::salvage_shard(rt, &from, &to, layout, Partitioner::UNGROUPED, RowFormat::of, &mut |damage| {
            damages.push(damage)
        })
        .await
        .unwrap();
        assert!(damages.len() == 2 && damages[0] == damages[1], "{damages:?}");
        let Lost::Entries { keys, count: Some(1) } = &damages[0].lost else {
            panic!("{damages:?}");
        };
        assert!(model.keys().filter(|key| keys.holds(key)).eq([&key(1)]));
        let mut exported = Vec::new();
        let export = offline::rows(rt, &[from], b"", &mut |row| {
            exported.push(row.entry.to_owned());
            true
        })
        .await;
        assert!(export.is_err() && exported == [model[&key(0)].clone()]);
        let options = Options { dir: "/new".into(), ..large_options() };
        let salvaged = open_with(rt, options, Some(THRESHOLD)).await;
        let older = salvaged.entry(&key(1)).await.unwrap().unwrap();
        assert!(older.version < model.insert(key(1), older.clone()).unwrap().version);
        salvaged.assert_holds(&model).await;
    });
}

#[test]
fn a_shard_with_a_missing_blob_file_does_not_open_and_check_names_its_keys() {
    with_shard(async |rt, world, mut shard| {
        shard.fill_with_values(10).await;
        shard.store.close().await;
        assert!(world.disk(1).remove(&blob_files(&world.disk(1))[0].0));
        let opened = Store::open(rt, large_options(), &shard.shared).await;
        assert!(opened.is_err_and(|error| error.0.contains(".blob")));
        let mut lost = 0;
        offline::check(rt, &files_in("/data"), &mut |_| lost += 1).await.unwrap();
        assert_eq!(lost, 10);
    });
}

#[test]
fn check_calls_a_corrupt_value_harmless_only_if_it_has_been_superseded() {
    for (value, flushes) in [(Some("new"), false), (Some("new"), true), (None, true)] {
        with_shard(async |rt, world, mut shard| {
            shard.store.close().await;
            let options = Options { l0_files_max: 4, ..large_options() };
            shard = open_with(rt, options, Some(THRESHOLD)).await;
            shard.hlc = Version::at_ms(rt.wall_ms()).hlc;
            shard.fill_with_values(10).await;
            shard.write(&[("key0000", value)]).await;
            let store = &shard.store;
            let ballot = Version::at_ms(rt.wall_ms());
            store.acceptor.promise(store, &key(1), ballot, 0).unwrap();
            if flushes {
                store.flush().await;
            }
            store.close().await;
            let disk = world.disk(1);
            let mut damages = Vec::new();
            for offset in [0, 9000] {
                assert!(disk.flip(&blob_files(&disk)[0].0, offset, 1));
            }
            offline::check(rt, &files_in("/data"), &mut |damage| damages.push(damage)).await.unwrap();
            assert_eq!((damages.len(), &damages[0].lost), (2, &Lost::Nothing));
            assert!(damages[0].why.contains("harmless, because \"key0000\""));
            assert!(matches!(&damages[1].lost, Lost::Entries { keys, .. } if keys.holds(&key(1))));
        });
    }
}
