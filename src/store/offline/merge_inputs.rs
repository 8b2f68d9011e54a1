//! The sorted input tables of a shard that is being salvaged or resharded, and their merge into new tables.
//!
//! The merge advances in windows, each of which ends at the key where another table begins. Only the tables that
//! overlap the current window are open, so memory does not grow with the data. An unreadable table is replaced by a
//! copy of its readable entries, and the merge resumes after the last key that was written.
//!
//! Values in blob files are copied into the new tables. The compactions of a node may separate them again.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::listing::ListedTable;
use super::{Damage, KeyRange, ShardFiles, is_access_error, tables};
use crate::base::record::{Entry, Row};
use crate::rt::Rt;
use crate::store::error::FileError;
use crate::store::format::edit::TableMeta;
use crate::store::format::{TMP_SUFFIX, table_name};
use crate::store::merge::blobs::resolved;
use crate::store::merge::{Merge, Source};
use crate::store::table::cursor::CacheUse;
use crate::store::table::writer::{TablePolicy, TableWriter};
use crate::store::table::{Table, successor_key};

/// A table of the new shard is finished when it reaches this size.
const TABLE_BYTES: u64 = 64 << 20;
/// A table is also finished at this many entries, because its writer keeps up to 24 bytes for each until then.
const TABLE_ENTRIES: u64 = 1 << 18;

/// Creates new tables in one directory, and assigns their ids.
#[derive(Clone)]
pub(super) struct TableFactory {
    pub(super) rt: Rt,
    pub(super) sst: PathBuf,
    pub(super) policy: TablePolicy,
    /// The id of the next table. It is higher than all ids of the old shard, so that the id in a read error identifies
    /// the table.
    pub(super) next_id: u64,
}

/// One input table of the merge.
#[derive(Clone)]
pub(super) struct MergeInput {
    /// The file of the old shard that the table's entries come from.
    source: String,
    pub(super) path: PathBuf,
    /// The shard number with which errors refer to the table.
    pub(super) shard: u16,
    /// True if the table was written only for the merge, and must be removed at the end.
    pub(super) is_temporary: bool,
    pub(super) meta: TableMeta,
    table: Option<Rc<Table>>,
}

/// All input tables of one shard's merge.
pub(super) struct MergeInputs<'a> {
    tree: &'a ShardFiles,
    pub(super) factory: TableFactory,
    pub(super) inputs: Vec<MergeInput>,
}

/// Writes the tables of the new shard, which are disjoint and in key order.
#[derive(Default)]
pub(super) struct MergeOutput {
    writer: Option<TableWriter>,
    pub(super) done: Vec<TableMeta>,
    pub(super) entries: u64,
    /// The smallest key that may be added next.
    next: Vec<u8>,
}

impl TableFactory {
    /// Starts a table whose file name ends in `suffix`. A table that is only an input of the merge gets the temporary
    /// suffix, so that the next open of the shard ignores and removes it.
    pub(super) async fn table(&mut self, suffix: &str) -> Result<(PathBuf, TableWriter), FileError> {
        let id = self.next_id;
        self.next_id += 1;
        let path = self.sst.join(table_name(id) + suffix);
        let writer = TableWriter::create(&self.rt, &path, id, self.policy).await;
        let writer = writer.map_err(FileError::io(&path))?;
        Ok((path, writer))
    }
}

impl MergeInput {
    /// Returns true if the table is open, and a read of it or of one of its blobs has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.table.as_ref().is_some_and(|table| table.is_suspect())
    }

    /// Describes a temporary table that was written only for a merge.
    pub(super) fn temporary(path: PathBuf, shard: u16, meta: TableMeta) -> MergeInput {
        MergeInput { source: String::new(), path, shard, is_temporary: true, meta, table: None }
    }
}

/// Returns the first key greater than `key` at which another table begins.
pub(super) fn window_end(inputs: &[MergeInput], key: &[u8]) -> Option<Vec<u8>> {
    let starts = inputs.iter().map(|input| &input.meta.smallest);
    starts.filter(|start| start.as_slice() > key).min().cloned()
}

/// Opens the tables that may hold `key`, and closes all others.
pub(super) async fn open_window(rt: &Rt, inputs: &mut [MergeInput], key: &[u8]) -> Result<Vec<Source>, FileError> {
    let mut sources = Vec::new();
    for input in inputs {
        if input.meta.smallest.as_slice() > key || input.meta.largest.as_slice() < key {
            input.table = None;
            continue;
        }
        let table = match &input.table {
            Some(table) => Rc::clone(table),
            None => Table::open(rt, &input.path, input.shard, input.meta.clone()).await?,
        };
        sources.push(Source::Table(table.cursor(CacheUse::Bypass).verifying()));
        input.table = Some(table);
    }
    Ok(sources)
}

impl<'a> MergeInputs<'a> {
    pub(super) fn new(tree: &'a ShardFiles, new: TableFactory) -> MergeInputs<'a> {
        let inputs = Vec::new();
        MergeInputs { tree, factory: new, inputs }
    }

    /// Adds a table of the old shard.
    pub(super) async fn add(&mut self, listed: &ListedTable, damages: &mut Vec<Damage>) -> Result<(), FileError> {
        let source = self.tree.table(listed.id);
        let path = self.tree.path(&source);
        let meta = match &listed.meta {
            Some(meta) => Ok(meta.clone()),
            None => tables::read_meta(&self.factory.rt, &path, listed.id).await,
        };
        match meta {
            Ok(meta) => {
                self.inputs.push(MergeInput {
                    source,
                    path,
                    shard: self.tree.owner.shard,
                    is_temporary: false,
                    meta,
                    table: None,
                });
                Ok(())
            }
            Err(error) if is_access_error(&error) => Err(error),
            Err(_) => self.add_readable_entries(listed, damages).await,
        }
    }

    /// Copies the readable entries of a table of the old shard into a temporary table, and adds that table.
    async fn add_readable_entries(&mut self, listed: &ListedTable, damages: &mut Vec<Damage>) -> Result<(), FileError> {
        let (path, mut writer) = self.factory.table(TMP_SUFFIX).await?;
        let rt = self.factory.rt.clone();
        let read = tables::read(&rt, self.tree, listed, Some(&mut writer), damages).await?;
        let source = self.tree.table(listed.id);
        self.add_written(source, path, (read.entries > 0).then_some(writer)).await
    }

    /// Finishes and adds a temporary table. A `writer` of `None` means that the table got no entries, and its file is
    /// removed.
    pub(super) async fn add_written(
        &mut self,
        source: String,
        path: PathBuf,
        writer: Option<TableWriter>,
    ) -> Result<(), FileError> {
        let Some(writer) = writer else {
            let removed = self.factory.rt.remove(&path).await;
            return removed.map_err(FileError::io(&path));
        };
        let meta = writer.finish().await.map_err(FileError::io(&path))?;
        let input = MergeInput::temporary(path, self.tree.owner.shard, meta);
        self.inputs.push(MergeInput { source, ..input });
        Ok(())
    }

    /// Reports, for each table, the key range in which deleted keys may reappear. It is used when no manifest says
    /// which tables were still live.
    pub(super) fn possibly_obsolete_tables(&self) -> impl Iterator<Item = Damage> {
        let inputs = self.inputs.iter();
        inputs.map(|input| self.tree.possibly_obsolete(&input.source, KeyRange::of(&input.meta)))
    }

    /// Writes the newest entry of each key, in order, and passes it to `on_row`.
    pub(super) async fn merge(
        &mut self,
        output: &mut MergeOutput,
        on_row: &mut dyn FnMut(Row<'_>),
        on_damage: &mut dyn FnMut(Damage),
    ) -> Result<(), FileError> {
        loop {
            let end = window_end(&self.inputs, &output.next);
            let merged = match open_window(&self.factory.rt, &mut self.inputs, &output.next).await {
                Ok(sources) => output.merge_window(&mut self.factory, sources, end.as_deref(), on_row).await?,
                Err(error) => Err(error),
            };
            match (merged, end) {
                (Ok(()), Some(end)) => output.next = end,
                (Ok(()), None) => return output.finish_table().await,
                (Err(error), _) if is_access_error(&error) => return Err(error),
                (Err(error), _) => {
                    let mut damages = Vec::new();
                    self.replace(error, &mut damages).await?;
                    damages.into_iter().for_each(&mut *on_damage);
                }
            }
        }
    }

    /// Replaces the table that `error` names with a copy of its readable entries.
    async fn replace(&mut self, error: FileError, damages: &mut Vec<Damage>) -> Result<(), FileError> {
        let name = error.file.file_name().and_then(|name| name.to_str());
        let is_bad = |input: &MergeInput| {
            !input.is_temporary && (input.has_failed() || Some(&*table_name(input.meta.id)) == name)
        };
        let Some(at) = self.inputs.iter().position(is_bad) else {
            // A table that was just written is unreadable, so the destination disk is at fault.
            return Err(error);
        };
        let input = self.inputs.swap_remove(at);
        let listed = ListedTable { id: input.meta.id, meta: Some(input.meta) };
        self.add_readable_entries(&listed, damages).await
    }

    /// Removes the temporary tables. Any that remain are removed when the shard is first opened.
    pub(super) async fn remove_temporary(self) {
        let temporary = self.inputs.into_iter().filter(|input| input.is_temporary);
        for path in temporary.map(|input| input.path) {
            self.factory.rt.remove(&path).await.ok();
        }
    }
}

impl MergeOutput {
    /// Merges `sources` into the output, from the key `next` up to but excluding `end`. The outer error comes from
    /// writing the new table, and the inner one from reading a source.
    async fn merge_window(
        &mut self,
        factory: &mut TableFactory,
        sources: Vec<Source>,
        end: Option<&[u8]>,
        on_row: &mut dyn FnMut(Row<'_>),
    ) -> Result<Result<(), FileError>, FileError> {
        let mut merge = match Merge::seek(sources, &self.next).await {
            Ok(merge) => merge,
            Err(error) => return Ok(Err(error)),
        };
        while let Some((key, stored)) = merge.head() {
            if end.is_some_and(|end| key >= end) {
                break;
            }
            let value = match merge.read_blob().await {
                Ok(value) => value,
                Err(error) => return Ok(Err(error)),
            };
            let entry = resolved(stored.entry, value.as_ref());
            on_row(Row { key, entry });
            self.add(factory, key, entry).await?;
            let stepped = match merge.step() {
                Ok(false) => merge.advance().await,
                stepped => stepped.map(|_| ()),
            };
            if stepped.is_err() {
                return Ok(stepped);
            }
        }
        Ok(Ok(()))
    }

    /// Appends an entry whose key is greater than all earlier keys.
    pub(super) async fn add(
        &mut self,
        factory: &mut TableFactory,
        key: &[u8],
        entry: Entry<'_>,
    ) -> Result<(), FileError> {
        let is_long = |writer: &TableWriter| writer.bytes() >= TABLE_BYTES;
        if self.writer.as_ref().is_some_and(is_long) || self.entries.is_multiple_of(TABLE_ENTRIES) {
            self.finish_table().await?;
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(factory.table("").await?.1),
        };
        writer.add(key, entry, false);
        if writer.is_full() {
            let drained = writer.drain().await;
            drained.map_err(FileError::io(&factory.sst))?;
        }
        self.entries += 1;
        self.next = successor_key(key);
        Ok(())
    }

    /// Finishes the current table, if there is one.
    pub(super) async fn finish_table(&mut self) -> Result<(), FileError> {
        if let Some(writer) = self.writer.take() {
            let meta = writer.finish().await;
            self.done.push(meta.map_err(FileError::io(Path::new("a new table")))?);
        }
        Ok(())
    }
}
