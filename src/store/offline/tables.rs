//! Reads one table from its first entry to its last, and continues past corruption.
//!
//! If the index is intact, the separators of a corrupt block and of its successor bound the keys that are lost. If the
//! index is corrupt, blocks are found by their own lengths and checksums, so the index's loss costs no entries.
//!
//! Values in blob files are read and verified too. A corrupt one costs its own row.

use std::ops::Bound;
use std::path::Path;
use std::rc::Rc;

use super::bad_blobs::{self, BadBlob};
use super::block_search::FoundBlock;
use super::listing::ListedTable;
use super::{Damage, KeyRange, Lost, ShardFiles, block_search, is_access_error, read_or_zero};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::codec::Cursor;
use crate::base::limits::tunables::Tunables;
use crate::base::limits::{ROW_VALUE_BYTES_MAX, STORED_KEY_BYTES_MAX};
use crate::rt::Rt;
use crate::rt::file::{File, Mode};
use crate::store::blob::BlobDir;
use crate::store::error::FileError;
use crate::store::format::Corrupt;
use crate::store::format::blob::{BlobRef, with_value};
use crate::store::format::block::{Block, BlockCursor, StoredEntry};
use crate::store::format::edit::TableMeta;
use crate::store::format::table::{BlockType, FOOTER_BYTES, Footer, decode_props, unseal, unseal_data};
use crate::store::table::cursor::CacheUse;
use crate::store::table::writer::TableWriter;
use crate::store::table::{Table, damaged_file, successor_key};

/// The initial size of the window in which a block is searched for when there is no index. The window doubles until it
/// is twice as large as the largest block.
const WINDOW_BYTES: usize = 256 << 10;
const WINDOW_BYTES_MAX: usize = 2 * (ROW_VALUE_BYTES_MAX + STORED_KEY_BYTES_MAX + WINDOW_BYTES);

/// The result of reading a table.
pub(super) struct TableSummary {
    pub(super) entries: u64,
    /// The range of keys that the table may contain, or `None` if nothing was found.
    pub(super) keys: Option<KeyRange>,
}

/// Reads a table, and adds any corruption to `damages`. If there is a `writer`, the entries are added to it in order.
pub(super) async fn read(
    rt: &Rt,
    tree: &ShardFiles,
    listed: &ListedTable,
    writer: Option<&mut TableWriter>,
    damages: &mut Vec<Damage>,
) -> Result<TableSummary, FileError> {
    let path = tree.path(&tree.table(listed.id));
    let meta_result = match &listed.meta {
        Some(meta) => Ok(meta.clone()),
        None => read_meta(rt, &path, listed.id).await,
    };
    let mut meta = meta_result.as_ref().ok().cloned();
    let blob_dir = BlobDir::new(rt, &tree.path("sst"), tree.owner.shard);
    let opened = match meta_result {
        Ok(meta) => {
            Table::open_sharing(rt, &path, &blob_dir, meta, &Tunables::default()).await.map_err(FileError::from)
        }
        Err(error) => Err(error),
    };
    let mut sink = EntrySink { writer, blob_dir, bad_blobs: Vec::new(), count: 0, first: None, last: Vec::new() };
    let mut gaps = Vec::new();
    match opened {
        Ok(table) => read_by_index(&table, &mut sink, &mut gaps).await?,
        Err(error) if is_access_error(&error) => return Err(error),
        Err(error) => match rt.open(&path, Mode::Read).await {
            Ok(file) => {
                let name = tree.table(listed.id);
                damages.push(tree.damage(&name, error.offset, error.why, Lost::Nothing));
                let props = read_block_by_block(&file, listed.id, &mut sink, &mut gaps).await?;
                meta = meta.or(props);
            }
            Err(_) => gaps.push(Gap::new(0, error.why, KeyRange::ALL)),
        },
    }
    let missing = meta.as_ref().map(|meta| meta.entries - sink.count.min(meta.entries));
    let should_report = missing != Some(0) && !bugs::is_active(Bug::LossUnreported);
    for gap in gaps.into_iter().filter(|_| should_report) {
        let keys = gap.keys.within(meta.as_ref());
        let count = missing;
        let lost = Lost::Entries { keys, count };
        damages.push(tree.damage(&tree.table(listed.id), gap.offset, gap.why, lost));
    }
    let entries = sink.count - sink.bad_blobs.len() as u64;
    damages.extend(bad_blobs::describe(rt, tree, sink.bad_blobs).await?);
    let seen = sink.first.map(|from| KeyRange { from, to: Bound::Included(sink.last) });
    Ok(TableSummary { entries, keys: meta.as_ref().map(KeyRange::of).or(seen) })
}

/// Reads a table's metadata from its own footer and properties block.
pub(super) async fn read_meta(rt: &Rt, path: &Path, id: u64) -> Result<TableMeta, FileError> {
    let (file, footer) = footer(rt, path, id).await?;
    let at = footer.props;
    let block = file.read_at(at.offset, at.bytes as usize).await;
    let block = block.map_err(FileError::io(path))?;
    unseal(&block, BlockType::Props, id, at.offset)
        .and_then(|payload| decode_props(payload, &footer))
        .map_err(|why| damaged_file(path, at.offset, why))
}

/// Opens a table and reads its footer.
pub(super) async fn footer(rt: &Rt, path: &Path, id: u64) -> Result<(File, Footer), FileError> {
    let file = rt.open(path, Mode::Read).await;
    let file = file.map_err(FileError::io(path))?;
    let Some(footer_at) = file.len().checked_sub(FOOTER_BYTES as u64) else {
        return Err(damaged_file(path, 0, Corrupt("too short for a table")));
    };
    let page = file.read_at(footer_at, FOOTER_BYTES).await;
    let page = page.map_err(FileError::io(path))?;
    let footer = Footer::decode(&page, id, file.len()).map(|(footer, _)| footer);
    Ok((file, footer.map_err(|why| damaged_file(path, footer_at, why))?))
}

/// An unreadable part of a table, and the keys that it may have held.
struct Gap {
    offset: u64,
    why: String,
    keys: KeyRange,
}

impl Gap {
    fn new(offset: u64, why: impl Into<String>, keys: KeyRange) -> Gap {
        let why = why.into();
        Gap { offset, why, keys }
    }
}

impl KeyRange {
    /// Narrows the range to the keys that a table with this metadata can contain.
    fn within(self, meta: Option<&TableMeta>) -> KeyRange {
        let Some(meta) = meta else {
            return self;
        };
        KeyRange {
            from: self.from.max(meta.smallest.clone()),
            to: match self.to {
                Bound::Unbounded => Bound::Included(meta.largest.clone()),
                bounded => bounded,
            },
        }
    }
}

/// Receives the entries that are read. It checks their order, counts them, and passes them to the optional writer.
struct EntrySink<'a> {
    writer: Option<&'a mut TableWriter>,
    blob_dir: Rc<BlobDir>,
    /// The keys whose values cannot be read from their blob files.
    bad_blobs: Vec<BadBlob>,
    /// The number of entries received, including those in `bad_blobs`.
    count: u64,
    first: Option<Vec<u8>>,
    /// The last key that was received. It is empty before the first entry.
    last: Vec<u8>,
}

impl EntrySink<'_> {
    /// Counts the key of the next entry, and checks its order.
    fn accept_key(&mut self, key: &[u8]) -> Result<(), Corrupt> {
        if self.first.is_none() {
            self.first = Some(key.to_vec());
        } else if key <= self.last.as_slice() {
            return Err(Corrupt("keys of a table do not ascend"));
        }
        self.count += 1;
        self.last.clear();
        self.last.extend_from_slice(key);
        Ok(())
    }

    /// Passes an entry to the writer, with its value in place of a reference.
    async fn push(&mut self, key: &[u8], stored: StoredEntry<'_>, is_reference: bool) -> Result<(), FileError> {
        let value;
        let mut entry = stored.entry;
        if is_reference {
            let blob = BlobRef::of(&entry);
            value = match self.blob_dir.file(blob.file).read(blob).await {
                Ok(value) => value,
                Err(error) if is_access_error(&error) => return Err(error),
                Err(error) => {
                    self.bad_blobs.push(BadBlob::new(key, entry.version, error));
                    return Ok(());
                }
            };
            entry = with_value(entry, &value);
        }
        if let Some(writer) = &mut self.writer {
            writer.add(key, entry, stored.late);
        }
        self.drain().await
    }

    async fn drain(&mut self) -> Result<(), FileError> {
        match &mut self.writer {
            Some(writer) if writer.is_full() => {
                let drained = writer.drain().await;
                drained.map(drop).map_err(FileError::io(Path::new("a new table")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the smallest key that may come next.
    fn next(&self) -> Vec<u8> {
        match &self.first {
            Some(_) => successor_key(&self.last),
            None => Vec::new(),
        }
    }
}

/// Reads a table whose index is intact. An unreadable block is retried once on its own, because a single bad page fails
/// an entire longer read.
async fn read_by_index(table: &Rc<Table>, sink: &mut EntrySink<'_>, gaps: &mut Vec<Gap>) -> Result<(), FileError> {
    let index = table.whole_index().await?;
    let mut from = Vec::new();
    let mut tried = None;
    while let Err(error) = read_from(table, &from, sink).await? {
        let [first, next] = index.bounds(error.offset);
        from = sink.next().max(first.unwrap_or_default());
        if tried.replace(error.offset) != Some(error.offset) {
            continue;
        }
        let to = next.clone().map_or(Bound::Unbounded, Bound::Excluded);
        match gaps.last_mut() {
            // Adjacent unreadable blocks form one gap.
            Some(last) if last.keys.to == Bound::Excluded(from.clone()) => last.keys.to = to,
            _ => gaps.push(Gap::new(error.offset, error.why, KeyRange { from, to })),
        }
        match next {
            Some(next) => from = next,
            None => break,
        }
    }
    Ok(())
}

/// Reads the table from the key `from` to its end. The outer error comes from the writer, and the inner one from the
/// table.
async fn read_from(
    table: &Rc<Table>,
    from: &[u8],
    sink: &mut EntrySink<'_>,
) -> Result<Result<(), FileError>, FileError> {
    let mut cursor = table.cursor(CacheUse::Bypass).verifying();
    if let Err(error) = cursor.seek(from).await {
        return Ok(Err(error));
    }
    while let Some((key, stored)) = cursor.head() {
        if let Err(why) = sink.accept_key(key) {
            return Ok(Err(table.damaged_at(key, why)));
        }
        sink.push(key, stored, cursor.blob().is_some()).await?;
        let stepped = match cursor.advance_in_block() {
            Ok(false) => cursor.advance().await,
            stepped => stepped.map(|_| ()),
        };
        if stepped.is_err() {
            return Ok(stepped);
        }
    }
    Ok(Ok(()))
}

/// Reads a table whose index cannot be used. Returns the metadata from its properties block, if that is readable.
async fn read_block_by_block(
    file: &File,
    table: u64,
    sink: &mut EntrySink<'_>,
    gaps: &mut Vec<Gap>,
) -> Result<Option<TableMeta>, FileError> {
    let mut window = Window { file, table, at: 0, bytes: Vec::new() };
    let why = "this part of the table is damaged, and so is its index";
    // `expected_offset` is the offset at which the next block is expected. `gap` is the start offset of the current
    // gap, and the smallest key that it may hold.
    let mut expected_offset = 0;
    let mut gap = None;
    let mut props = None;
    while let Some(found_block) = window.next_block().await {
        let at = window.at + found_block.from as u64;
        if at > expected_offset {
            gap.get_or_insert_with(|| (expected_offset, sink.next()));
        }
        let block = window.block(found_block);
        match found_block.kind {
            BlockType::Data => {
                let on_key = |key: &[u8]| {
                    if let Some((offset, from)) = gap.take() {
                        let to = Bound::Excluded(key.to_vec());
                        gaps.push(Gap::new(offset, why, KeyRange { from, to }));
                    }
                };
                if !read_block(block, table, at, sink, on_key).await? {
                    gap = Some((at, sink.next()));
                }
            }
            BlockType::Index | BlockType::Filter => {}
            BlockType::Props => {
                let payload = unseal(block, BlockType::Props, table, at).unwrap_or_default();
                let meta = TableMeta::decode(table, file.len(), &mut Cursor::new(payload));
                props = meta.ok();
                break;
            }
        }
        window.advance(found_block.to);
        expected_offset = window.at;
    }
    if props.is_none() {
        gap.get_or_insert_with(|| (expected_offset, sink.next()));
    }
    // It is possible that only the index is corrupt. The caller detects that from the number of entries.
    if let Some((offset, from)) = gap {
        let to = Bound::Unbounded;
        gaps.push(Gap::new(offset, why, KeyRange { from, to }));
    }
    Ok(props)
}

/// Verifies and decodes a data block, and passes each key to `on_key` and each entry to the sink. Returns false if the
/// block is corrupt.
async fn read_block(
    block: &[u8],
    table: u64,
    at: u64,
    sink: &mut EntrySink<'_>,
    mut on_key: impl FnMut(&[u8]),
) -> Result<bool, FileError> {
    let Ok(block) = unseal_data(block, table, at).and_then(|payload| Block::new(payload.into())) else {
        return Ok(false);
    };
    let mut cursor = BlockCursor::new(Rc::new(block));
    loop {
        let stepped = cursor.step();
        let (Ok(true), Some((key, stored))) = (stepped, cursor.head()) else {
            return Ok(stepped.is_ok());
        };
        on_key(key);
        if sink.accept_key(key).is_err() {
            return Ok(false);
        }
        sink.push(key, stored, cursor.is_reference()).await?;
    }
}

/// The part of a table file in which the next block is searched for.
struct Window<'a> {
    file: &'a File,
    table: u64,
    /// The file offset of the window's first byte.
    at: u64,
    bytes: Vec<u8>,
}

impl Window<'_> {
    /// Finds the next intact block. Any bytes before it in the window are corrupt.
    async fn next_block(&mut self) -> Option<FoundBlock> {
        loop {
            if let Some(block) = block_search::first(&self.bytes, self.table, self.at) {
                return Some(block);
            }
            if self.grow().await {
                continue;
            }
            let block = block_search::any(&self.bytes, self.table, self.at);
            if block.is_some() || self.at + self.bytes.len() as u64 >= self.file.len() {
                return block;
            }
            self.advance(self.bytes.len() / 2);
        }
    }

    /// Extends the window. Returns false if it has reached its maximum size or the end of the file.
    async fn grow(&mut self) -> bool {
        let end = self.at + self.bytes.len() as u64;
        let more = self.bytes.len().max(WINDOW_BYTES);
        let more = more.min(WINDOW_BYTES_MAX - self.bytes.len()) as u64;
        let more = more.min(self.file.len() - end) as usize;
        if more > 0 {
            let mut read = read_or_zero(self.file, end, more).await;
            self.bytes.append(&mut read);
        }
        more > 0
    }

    fn block(&self, found_block: FoundBlock) -> &[u8] {
        self.bytes.get(found_block.from..found_block.to).unwrap_or_default()
    }

    /// Drops the first `bytes` bytes from the window.
    fn advance(&mut self, bytes: usize) {
        self.bytes.drain(..bytes);
        self.at += bytes as u64;
    }
}
