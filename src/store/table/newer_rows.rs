//! Finds out whether a row has been superseded by a newer row in another table.

use std::rc::Rc;

use super::Table;
use super::index_range::IndexRange;
use crate::base::scan::Direction;
use crate::base::version::Version;
use crate::store::error::FileError;
use crate::store::format::blob::BlobRef;
use crate::store::format::block::Block;
use crate::store::format::table::BlockHandle;
use crate::store::history::displaced::Successor;

/// The number of tables whose last block is kept.
const BLOCKS_MAX: usize = 8;

/// Looks up keys without the block cache, and reads no blob. If the keys ascend, it reads each block once.
#[derive(Default)]
pub(crate) struct NewerRows {
    blocks: Vec<LastBlock>,
}

struct LastBlock {
    table: u64,
    index: Rc<IndexRange>,
    handle: BlockHandle,
    block: Rc<Block>,
}

impl NewerRows {
    /// If `table` has a row of `key` above `version`, returns it with the length of its value, which is 0 for a
    /// tombstone.
    pub(crate) async fn find(
        &mut self,
        table: &Table,
        key: &[u8],
        version: Version,
    ) -> Result<Option<(Successor, usize)>, FileError> {
        if table.meta.max_version <= version {
            return Ok(None);
        }
        let block = self.block_of(table, key).await?;
        let found = block.lookup(key).map_err(|why| table.damaged_at(key, why))?;
        let newer = found.filter(|(stored, _)| stored.entry.version > version);
        Ok(newer.map(|(stored, is_reference)| {
            let bytes = if is_reference {
                BlobRef::of(&stored.entry).value_bytes as usize
            } else {
                stored.entry.value().map_or(0, <[u8]>::len)
            };
            (Successor::of(stored.entry), bytes)
        }))
    }

    async fn block_of(&mut self, table: &Table, key: &[u8]) -> Result<Rc<Block>, FileError> {
        let id = table.meta.id;
        let last = self.blocks.iter().find(|last| last.table == id && last.index.contains(key));
        let index = match last {
            Some(last) => Rc::clone(&last.index),
            None => table.index_at(None, key, Direction::Forward).await?,
        };
        let handle = index.block_of(key);
        if let Some(last) = last.filter(|last| last.handle == handle) {
            return Ok(Rc::clone(&last.block));
        }
        self.blocks.retain(|block| block.table != id);
        self.blocks.truncate(BLOCKS_MAX - 1);
        let block = table.read_block(handle).await?;
        let last = LastBlock { table: id, index, handle, block: Rc::clone(&block) };
        self.blocks.insert(0, last);
        Ok(block)
    }
}
