//! Tests of files whose checksums are right and whose content is impossible, as the targets in `tests/fuzz` make them.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::world;
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::record::{Entry, State};
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::format::blob::{decode_file_list, encode_file_list};
use crate::store::format::block::{Block, BlockBuilder, BlockCursor};
use crate::store::format::edit::Edit;
use crate::store::format::frame::{BadHeader, Chain, GroupHead, Header, Kind, Log, NoGroup};
use crate::store::format::row_format::RowFormat;
use crate::store::format::table::{BLOCK_TRAILER_BYTES, BlockType, seal};
use crate::store::format::{Owner, table_name};
use crate::store::manifest::RecoveredManifest;
use crate::store::offline::{self, Layout, ShardFiles};
use crate::store::table::writer::{TablePolicy, fixture};

const SHARD: &str = "/data/shards/0000";
const OWNER: Owner = Owner { node: 7, shard: 0 };
const ENTRY: Entry<'_> = Entry { version: Version::ZERO, state: State::Deleted };

fn files(dir: &str) -> ShardFiles {
    ShardFiles { dir: dir.into(), below: PathBuf::new(), owner: OWNER }
}

fn table_path(id: u64) -> PathBuf {
    Path::new(SHARD).join("sst").join(table_name(id))
}

/// Builds a block with one key for each byte.
fn payload(keys: &[u8]) -> Vec<u8> {
    let mut builder = BlockBuilder::default();
    keys.chunks(1).for_each(|key| builder.add(key, ENTRY, false));
    builder.finish().payload
}

/// Creates tables in level 1. Each has the keys `b` to `g` in three blocks.
async fn create_tables(rt: &Rt, ids: &[u64]) {
    let found = RecoveredManifest::read(rt, Path::new(SHARD), OWNER).await;
    let manifest = found.unwrap().begin(rt).await.unwrap();
    rt.create_dir(&Path::new(SHARD).join("sst")).await.unwrap();
    let policy = TablePolicy { keys_per_block_max: 2, ..fixture::SMALL_BLOCKS };
    let rows = fixture::Rows::from(b"bcdefg".map(|key| (vec![key], (ENTRY.to_owned(), false))));
    let mut edit = Edit::default();
    for &id in ids {
        let meta = fixture::write(rt, &table_path(id), id, policy, &rows).await;
        edit.added.push((1, meta.unwrap()));
    }
    manifest.append(&edit).await.unwrap();
}

/// Returns the number of entries that were saved.
async fn salvage(rt: &Rt) -> u64 {
    let layout = Layout { keys_per_block_max: 4, bloom: 10 };
    let (from, to) = (files("/data"), files("/salvaged"));
    offline::salvage_shard(rt, &from, &to, layout, Partitioner::UNGROUPED, RowFormat::of, &mut drop).await.unwrap()
}

async fn export_error(rt: &Rt) -> String {
    offline::rows(rt, &[files("/data")], b"", &mut |_| true).await.unwrap_err().why
}

#[test]
fn a_key_in_the_wrong_block_costs_only_that_block() {
    for (number, keys) in [(0, b"ac"), (0, b"bg"), (2, b"bg"), (2, b"fh")] {
        let world = world(1);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            create_tables(&rt, &[1]).await;
            let mut file = world.disk(1).read(&table_path(1)).unwrap();
            let mut block = payload(keys);
            let offset = number * (block.len() + BLOCK_TRAILER_BYTES);
            seal(&mut block, BlockType::Data, 1, offset as u64);
            file[offset..][..block.len()].copy_from_slice(&block);
            world.disk(1).write(&table_path(1), &file);

            assert!(export_error(&rt).await.contains("outside the range"));
            let mut damages = 0;
            let checked = offline::check(&rt, &files("/data"), &mut |_| damages += 1).await;
            assert_eq!((checked.unwrap().entries, damages), (4, 1));
            assert_eq!(salvage(&rt).await, 4);
        });
    }
}

#[test]
fn a_seek_never_ends_before_its_key() {
    let mut payload = payload(b"mx");
    *payload.iter_mut().find(|byte| **byte == b'x').unwrap() = b'a';
    let mut cursor = BlockCursor::new(Rc::new(Block::parse(&payload).unwrap()));
    assert!(cursor.seek(b"mm").is_err());
}

#[test]
fn an_export_refuses_overlapping_tables() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, create_tables(&rt, &[1, 2]));
    assert!(world.run(&rt, export_error(&rt)).contains("overlapping"));
}

#[test]
fn a_table_with_the_greatest_id_is_salvaged() {
    let world = world(1);
    let rt = world.boot(1, 1).remove(0);
    world.run(&rt, create_tables(&rt, &[u64::MAX]));
    assert_eq!(world.run(&rt, salvage(&rt)), 6);
}

#[test]
fn numbers_that_would_overflow_are_refused() {
    let header = Header { log: Log::Wal, owner: OWNER, id: 1, bytes: 0, salt: 1, first_seq: u64::MAX, prev_id: 0 };
    let mut page = [0; DISK_PAGE_BYTES];
    header.encode(&mut page);
    assert_eq!(Header::decode(Log::Wal, OWNER, &page), Err(BadHeader::Damaged));
    Chain::new(&header).mark(Kind::Seal, &mut page);
    assert_eq!(GroupHead::decode(&page, &header), Err(NoGroup::Damaged));

    for (flushed_seq, next_file_id) in [(Some(u64::MAX), 1), (None, u64::MAX)] {
        let mut bytes = Vec::new();
        Edit { flushed_seq, next_file_id, ..Edit::default() }.encode(0, &mut bytes);
        assert!(Edit::decode(&bytes).is_err());
    }
    assert!(decode_file_list(&encode_file_list(&[(1, u64::MAX)].into())).is_err());
}
