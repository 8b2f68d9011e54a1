//! Reads one table from its first entry to its last, and continues past corruption.
//!
//! If the index is intact, the separators of a corrupt block and of its successor bound the keys that are lost. If the
//! index is corrupt, blocks are found by their own lengths and checksums, so the index's loss costs no entries.

use std::ops::Bound;
use std::path::Path;
use std::rc::Rc;

use super::blocks::{self, Spotted};
use super::listing::Listed;
use super::{Damage, Keys, Lost, Tree, is_refusal, read_patiently};
use crate::base::codec::Cursor;
use crate::base::limits::{STORED_KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::base::planted::{self, Bug};
use crate::rt::Rt;
use crate::rt::file::{File, Mode};
use crate::store::format::Corrupt;
use crate::store::format::block::{Block, BlockCursor, Held};
use crate::store::format::edit::TableMeta;
use crate::store::format::table::{
    BlockType, FOOTER_BYTES, Footer, UNKNOWN_FORMAT, decode_props, unseal, unseal_data,
};
use crate::store::table::{Table, just_above};
use crate::store::table_write::TableWriter;
use crate::store::unreadable::Unreadable;

/// The initial size of the window in which a block is searched for when there is no index. The window doubles until it
/// is twice as large as the largest block.
const WINDOW_BYTES: usize = 256 << 10;
const WINDOW_BYTES_MAX: usize = 2 * (VALUE_BYTES_MAX + STORED_KEY_BYTES_MAX + WINDOW_BYTES);

/// The result of reading a table.
pub(super) struct Read {
    pub(super) entries: u64,
    /// The range of keys that the table may contain, or `None` if nothing was found.
    pub(super) keys: Option<Keys>,
}

/// Reads a table, and adds any corruption to `found`. If there is a `writer`, the entries are added to it in order.
pub(super) async fn read(
    rt: &Rt,
    tree: &Tree,
    listed: &Listed,
    writer: Option<&mut TableWriter>,
    found: &mut Vec<Damage>,
) -> Result<Read, Unreadable> {
    let path = tree.path(&tree.table(listed.id));
    let described = match &listed.meta {
        Some(meta) => Ok(meta.clone()),
        None => describe(rt, &path, listed.id).await,
    };
    let mut meta = described.as_ref().ok().cloned();
    let opened = match described {
        Ok(meta) => Table::open(rt, &path, tree.owner.shard, meta).await,
        Err(error) => Err(error),
    };
    let mut rows = Rows {
        writer,
        count: 0,
        first: None,
        last: Vec::new(),
    };
    let mut gaps = Vec::new();
    match opened {
        Ok(table) => by_index(&table, &mut rows, &mut gaps).await?,
        Err(error) if is_refusal(&error) => return Err(error),
        Err(error) => match rt.open(&path, Mode::Read).await {
            Ok(file) => {
                let name = tree.table(listed.id);
                found.push(tree.damage(&name, error.offset, error.why, Lost::Nothing));
                let props = block_by_block(&file, listed.id, &mut rows, &mut gaps).await?;
                meta = meta.or(props);
            }
            Err(_) => gaps.push(Gap::new(0, error.why, Keys::ALL)),
        },
    }
    let missing = meta
        .as_ref()
        .map(|meta| meta.entries - rows.count.min(meta.entries));
    let is_told = missing != Some(0) && !planted::is(Bug::LossUnnamed);
    for gap in gaps.into_iter().filter(|_| is_told) {
        let keys = gap.keys.within(meta.as_ref());
        let count = missing;
        let lost = Lost::Entries { keys, count };
        found.push(tree.damage(&tree.table(listed.id), gap.offset, gap.why, lost));
    }
    let seen = rows.first.map(|from| Keys {
        from,
        to: Bound::Included(rows.last),
    });
    Ok(Read {
        entries: rows.count,
        keys: meta.as_ref().map(Keys::of).or(seen),
    })
}

/// Reads a table's metadata from its own footer and properties block.
pub(super) async fn describe(rt: &Rt, path: &Path, id: u64) -> Result<TableMeta, Unreadable> {
    let (file, footer) = footer(rt, path, id).await?;
    let at = footer.props;
    let block = file.read_at(at.offset, at.bytes as usize).await;
    let block = block.map_err(Unreadable::io(path))?;
    unseal(&block, BlockType::Props, id, at.offset)
        .and_then(|payload| decode_props(payload, &footer))
        .map_err(|why| damaged(path, at.offset, why))
}

/// Opens a table and reads its footer.
pub(super) async fn footer(rt: &Rt, path: &Path, id: u64) -> Result<(File, Footer), Unreadable> {
    let file = rt.open(path, Mode::Read).await;
    let file = file.map_err(Unreadable::io(path))?;
    let Some(footer_at) = file.len().checked_sub(FOOTER_BYTES as u64) else {
        return Err(damaged(path, 0, Corrupt("too short for a table")));
    };
    let page = file.read_at(footer_at, FOOTER_BYTES).await;
    let page = page.map_err(Unreadable::io(path))?;
    let footer = Footer::decode(&page, id, file.len());
    Ok((file, footer.map_err(|why| damaged(path, footer_at, why))?))
}

fn damaged(path: &Path, offset: u64, why: Corrupt) -> Unreadable {
    match why {
        UNKNOWN_FORMAT => Unreadable::newer(path, why.0),
        Corrupt(why) => Unreadable::corrupt(path, offset, why),
    }
}

/// An unreadable part of a table, and the keys that it may have held.
struct Gap {
    offset: u64,
    why: String,
    keys: Keys,
}

impl Gap {
    fn new(offset: u64, why: impl Into<String>, keys: Keys) -> Gap {
        let why = why.into();
        Gap { offset, why, keys }
    }
}

impl Keys {
    /// Narrows the range to the keys that a table with this metadata can contain.
    fn within(self, meta: Option<&TableMeta>) -> Keys {
        let Some(meta) = meta else {
            return self;
        };
        Keys {
            from: self.from.max(meta.smallest.clone()),
            to: match self.to {
                Bound::Unbounded => Bound::Included(meta.largest.clone()),
                bounded => bounded,
            },
        }
    }
}

/// Receives the entries that are read. It checks their order, counts them, and passes them to the optional writer.
struct Rows<'a> {
    writer: Option<&'a mut TableWriter>,
    count: u64,
    first: Option<Vec<u8>>,
    /// The last key that was received. It is empty before the first entry.
    last: Vec<u8>,
}

impl Rows<'_> {
    fn take(&mut self, key: &[u8], held: Held<'_>) -> Result<(), Corrupt> {
        if self.first.is_none() {
            self.first = Some(key.to_vec());
        } else if key <= self.last.as_slice() {
            return Err(Corrupt("keys of a table do not ascend"));
        }
        self.count += 1;
        self.last.clear();
        self.last.extend_from_slice(key);
        if let Some(writer) = &mut self.writer {
            writer.add(key, held.entry, held.late);
        }
        Ok(())
    }

    async fn drain(&mut self) -> Result<(), Unreadable> {
        match &mut self.writer {
            Some(writer) if writer.is_full() => {
                let drained = writer.drain().await;
                drained
                    .map(drop)
                    .map_err(Unreadable::io(Path::new("a new table")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the smallest key that may come next.
    fn next(&self) -> Vec<u8> {
        match &self.first {
            Some(_) => just_above(&self.last),
            None => Vec::new(),
        }
    }
}

/// Reads a table whose index is intact. An unreadable block is retried once on its own, because a single bad page fails
/// an entire longer read.
async fn by_index(
    table: &Rc<Table>,
    rows: &mut Rows<'_>,
    gaps: &mut Vec<Gap>,
) -> Result<(), Unreadable> {
    let mut from = Vec::new();
    let mut tried = None;
    while let Err(error) = read_from(table, &from, rows).await? {
        let [first, next] = table.index().bounds(error.offset);
        from = rows.next().max(first.unwrap_or_default());
        if tried.replace(error.offset) != Some(error.offset) {
            continue;
        }
        let to = next.clone().map_or(Bound::Unbounded, Bound::Excluded);
        match gaps.last_mut() {
            // Adjacent unreadable blocks form one gap.
            Some(last) if last.keys.to == Bound::Excluded(from.clone()) => last.keys.to = to,
            _ => gaps.push(Gap::new(error.offset, error.why, Keys { from, to })),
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
    rows: &mut Rows<'_>,
) -> Result<Result<(), Unreadable>, Unreadable> {
    let mut cursor = table.cursor(None);
    if let Err(error) = cursor.seek(from).await {
        return Ok(Err(error));
    }
    while let Some((key, held)) = cursor.head() {
        if let Err(why) = rows.take(key, held) {
            return Ok(Err(table.damaged_at(key, why)));
        }
        let stepped = match cursor.advance_in_block() {
            Ok(false) => {
                rows.drain().await?;
                cursor.advance().await
            }
            stepped => stepped.map(|_| ()),
        };
        if stepped.is_err() {
            return Ok(stepped);
        }
    }
    Ok(Ok(()))
}

/// Reads a table whose index cannot be used. Returns the metadata from its properties block, if that is readable.
async fn block_by_block(
    file: &File,
    table: u64,
    rows: &mut Rows<'_>,
    gaps: &mut Vec<Gap>,
) -> Result<Option<TableMeta>, Unreadable> {
    let mut window = Window {
        file,
        table,
        at: 0,
        bytes: Vec::new(),
    };
    let why = "this part of the table is damaged, and so is its index";
    // `due` is the offset at which the next block is expected. `gap` is the start offset of the current gap, and the
    // smallest key that it may hold.
    let (mut due, mut gap) = (0, None);
    let mut props = None;
    while let Some(spotted) = window.next_block().await {
        let at = window.at + spotted.from as u64;
        if at > due {
            gap.get_or_insert_with(|| (due, rows.next()));
        }
        let block = window.block(spotted);
        match spotted.kind {
            BlockType::Data => {
                let taken = take_block(block, table, at, |key, held| {
                    if let Some((offset, from)) = gap.take() {
                        let to = Bound::Excluded(key.to_vec());
                        gaps.push(Gap::new(offset, why, Keys { from, to }));
                    }
                    rows.take(key, held)
                });
                if taken.is_err() {
                    gap = Some((at, rows.next()));
                }
                rows.drain().await?;
            }
            BlockType::Index | BlockType::Filter => {}
            BlockType::Props => {
                let payload = unseal(block, BlockType::Props, table, at).unwrap_or_default();
                let meta = TableMeta::decode(table, file.len(), &mut Cursor::new(payload));
                props = meta.ok();
                break;
            }
        }
        window.pass(spotted.to);
        due = window.at;
    }
    if props.is_none() {
        gap.get_or_insert_with(|| (due, rows.next()));
    }
    // It is possible that only the index is corrupt. The caller detects that from the number of entries.
    if let Some((offset, from)) = gap {
        let to = Bound::Unbounded;
        gaps.push(Gap::new(offset, why, Keys { from, to }));
    }
    Ok(props)
}

/// Verifies and decodes a data block, and passes each of its entries to the callback.
fn take_block(
    block: &[u8],
    table: u64,
    at: u64,
    mut take: impl FnMut(&[u8], Held<'_>) -> Result<(), Corrupt>,
) -> Result<(), Corrupt> {
    let payload = unseal_data(block, table, at)?;
    let mut cursor = BlockCursor::new(Rc::new(Block::new(payload.into())?));
    while cursor.step()? {
        if let Some((key, held)) = cursor.head() {
            take(key, held)?;
        }
    }
    Ok(())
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
    async fn next_block(&mut self) -> Option<Spotted> {
        loop {
            if let Some(found) = blocks::first(&self.bytes, self.table, self.at) {
                return Some(found);
            }
            if self.grow().await {
                continue;
            }
            let found = blocks::any(&self.bytes, self.table, self.at);
            if found.is_some() || self.at + self.bytes.len() as u64 >= self.file.len() {
                return found;
            }
            self.pass(self.bytes.len() / 2);
        }
    }

    /// Extends the window. Returns false if it has reached its maximum size or the end of the file.
    async fn grow(&mut self) -> bool {
        let end = self.at + self.bytes.len() as u64;
        let more = self.bytes.len().max(WINDOW_BYTES);
        let more = more.min(WINDOW_BYTES_MAX - self.bytes.len()) as u64;
        let more = more.min(self.file.len() - end) as usize;
        if more > 0 {
            let mut read = read_patiently(self.file, end, more).await;
            self.bytes.append(&mut read);
        }
        more > 0
    }

    fn block(&self, spotted: Spotted) -> &[u8] {
        self.bytes.get(spotted.from..spotted.to).unwrap_or_default()
    }

    /// Drops the first `bytes` bytes from the window.
    fn pass(&mut self, bytes: usize) {
        self.bytes.drain(..bytes);
        self.at += bytes as u64;
    }
}
