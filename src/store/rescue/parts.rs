//! The sorted input tables of a shard that is being salvaged or resharded, and their merge into new tables.
//!
//! The merge advances in windows, each of which ends at the key where another table begins. Only the tables that
//! overlap the current window are open, so memory does not grow with the data. An unreadable table is replaced by a
//! copy of its readable entries, and the merge resumes after the last key that was written.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::listing::Listed;
use super::{Damage, Keys, Tree, is_refusal, tables};
use crate::base::record::Entry;
use crate::rt::Rt;
use crate::store::format::edit::TableMeta;
use crate::store::format::{TMP_SUFFIX, table_name};
use crate::store::merge::{Merge, Source};
use crate::store::table::{Table, just_above};
use crate::store::table_write::{TablePolicy, TableWriter};
use crate::store::unreadable::Unreadable;

/// A table of the new shard is finished when it reaches this size.
const TABLE_BYTES: u64 = 64 << 20;
/// A table is also finished at this many entries, because its writer keeps 16 bytes per entry in memory until then.
const TABLE_ENTRIES: u64 = 1 << 18;

/// Creates new tables in one directory, and assigns their ids.
#[derive(Clone)]
pub(super) struct New {
    pub(super) rt: Rt,
    pub(super) sst: PathBuf,
    pub(super) policy: TablePolicy,
    /// The id of the next table. It is higher than all ids of the old shard, so that the id in a read error identifies
    /// the table.
    pub(super) next_id: u64,
}

/// One input table of the merge.
#[derive(Clone)]
pub(super) struct Part {
    /// The file of the old shard that the table's entries come from.
    source: String,
    pub(super) path: PathBuf,
    /// The shard number with which errors refer to the table.
    pub(super) shard: u16,
    /// True if the table was written only for the merge, and must be removed at the end.
    pub(super) is_copy: bool,
    pub(super) meta: TableMeta,
    table: Option<Rc<Table>>,
}

/// All input tables of one shard's merge.
pub(super) struct Parts<'a> {
    tree: &'a Tree,
    pub(super) new: New,
    pub(super) parts: Vec<Part>,
}

/// Writes the tables of the new shard, which are disjoint and in key order.
#[derive(Default)]
pub(super) struct Output {
    writer: Option<TableWriter>,
    pub(super) done: Vec<TableMeta>,
    pub(super) entries: u64,
    /// The smallest key that may be added next.
    next: Vec<u8>,
}

impl New {
    /// Starts a table whose file name ends in `suffix`. A table that is only an input of the merge gets the temporary
    /// suffix, so that the next open of the shard ignores and removes it.
    pub(super) async fn table(
        &mut self,
        suffix: &str,
    ) -> Result<(PathBuf, TableWriter), Unreadable> {
        let id = self.next_id;
        self.next_id += 1;
        let path = self.sst.join(table_name(id) + suffix);
        let writer = TableWriter::create(&self.rt, &path, id, self.policy).await;
        let writer = writer.map_err(Unreadable::io(&path))?;
        Ok((path, writer))
    }
}

impl Part {
    /// Describes a temporary table that was written only for a merge.
    pub(super) fn written(path: PathBuf, shard: u16, meta: TableMeta) -> Part {
        Part {
            source: String::new(),
            path,
            shard,
            is_copy: true,
            meta,
            table: None,
        }
    }
}

/// Returns the first key greater than `key` at which another table begins.
pub(super) fn window_end(parts: &[Part], key: &[u8]) -> Option<Vec<u8>> {
    let starts = parts.iter().map(|part| &part.meta.smallest);
    starts.filter(|start| start.as_slice() > key).min().cloned()
}

/// Opens the tables that may hold `key`, and closes all others.
pub(super) async fn open_window(
    rt: &Rt,
    parts: &mut [Part],
    key: &[u8],
) -> Result<Vec<Source>, Unreadable> {
    let mut sources = Vec::new();
    for part in parts {
        if part.meta.smallest.as_slice() > key || part.meta.largest.as_slice() < key {
            part.table = None;
            continue;
        }
        let table = match &part.table {
            Some(table) => Rc::clone(table),
            None => Table::open(rt, &part.path, part.shard, part.meta.clone()).await?,
        };
        sources.push(Source::Table(table.cursor(None)));
        part.table = Some(table);
    }
    Ok(sources)
}

impl<'a> Parts<'a> {
    pub(super) fn new(tree: &'a Tree, new: New) -> Parts<'a> {
        let parts = Vec::new();
        Parts { tree, new, parts }
    }

    /// Adds a table of the old shard.
    pub(super) async fn add(
        &mut self,
        listed: &Listed,
        found: &mut Vec<Damage>,
    ) -> Result<(), Unreadable> {
        let source = self.tree.table(listed.id);
        let path = self.tree.path(&source);
        let meta = match &listed.meta {
            Some(meta) => Ok(meta.clone()),
            None => tables::describe(&self.new.rt, &path, listed.id).await,
        };
        match meta {
            Ok(meta) => {
                self.parts.push(Part {
                    source,
                    path,
                    shard: self.tree.owner.shard,
                    is_copy: false,
                    meta,
                    table: None,
                });
                Ok(())
            }
            Err(error) if is_refusal(&error) => Err(error),
            Err(_) => self.copy(listed, found).await,
        }
    }

    /// Copies the readable entries of a table of the old shard into a temporary table, and adds that table.
    async fn copy(&mut self, listed: &Listed, found: &mut Vec<Damage>) -> Result<(), Unreadable> {
        let (path, mut writer) = self.new.table(TMP_SUFFIX).await?;
        let rt = self.new.rt.clone();
        let read = tables::read(&rt, self.tree, listed, Some(&mut writer), found).await?;
        let source = self.tree.table(listed.id);
        self.add_written(source, path, (read.entries > 0).then_some(writer))
            .await
    }

    /// Finishes and adds a temporary table. A `writer` of `None` means that the table got no entries, and its file is
    /// removed.
    pub(super) async fn add_written(
        &mut self,
        source: String,
        path: PathBuf,
        writer: Option<TableWriter>,
    ) -> Result<(), Unreadable> {
        let Some(writer) = writer else {
            let removed = self.new.rt.remove(&path).await;
            return removed.map_err(Unreadable::io(&path));
        };
        let meta = writer.finish().await.map_err(Unreadable::io(&path))?;
        let part = Part::written(path, self.tree.owner.shard, meta);
        self.parts.push(Part { source, ..part });
        Ok(())
    }

    /// Reports, for each table, the key range in which deleted keys may reappear. It is used when no manifest says
    /// which tables were still live.
    pub(super) fn doubts(&self) -> impl Iterator<Item = Damage> {
        let parts = self.parts.iter();
        parts.map(|part| self.tree.doubt(&part.source, Keys::of(&part.meta)))
    }

    /// Writes the newest entry of each key, in order.
    pub(super) async fn merge(
        &mut self,
        output: &mut Output,
        tell: &mut dyn FnMut(Damage),
    ) -> Result<(), Unreadable> {
        loop {
            let end = window_end(&self.parts, &output.next);
            let merged = match open_window(&self.new.rt, &mut self.parts, &output.next).await {
                Ok(sources) => output.take(&mut self.new, sources, end.as_deref()).await?,
                Err(error) => Err(error),
            };
            match (merged, end) {
                (Ok(()), Some(end)) => output.next = end,
                (Ok(()), None) => return output.cut().await,
                (Err(error), _) if is_refusal(&error) => return Err(error),
                (Err(error), _) => {
                    let mut found = Vec::new();
                    self.replace(error, &mut found).await?;
                    found.into_iter().for_each(&mut *tell);
                }
            }
        }
    }

    /// Replaces the table that `error` names with a copy of its readable entries.
    async fn replace(
        &mut self,
        error: Unreadable,
        found: &mut Vec<Damage>,
    ) -> Result<(), Unreadable> {
        let name = error.file.file_name().and_then(|name| name.to_str());
        let is_bad = |part: &Part| !part.is_copy && Some(&*table_name(part.meta.id)) == name;
        let Some(at) = self.parts.iter().position(is_bad) else {
            // A table that was just written is unreadable, so the destination disk is at fault.
            return Err(error);
        };
        let part = self.parts.swap_remove(at);
        let listed = Listed {
            id: part.meta.id,
            meta: Some(part.meta),
        };
        self.copy(&listed, found).await
    }

    /// Removes the temporary tables. Any that remain are removed when the shard is first opened.
    pub(super) async fn clear(self) {
        let copies = self.parts.into_iter().filter(|part| part.is_copy);
        for path in copies.map(|part| part.path) {
            self.new.rt.remove(&path).await.ok();
        }
    }
}

impl Output {
    /// Merges `sources` into the output, from the key `next` up to but excluding `end`. The outer error comes from
    /// writing the new table, and the inner one from reading a source.
    async fn take(
        &mut self,
        new: &mut New,
        sources: Vec<Source>,
        end: Option<&[u8]>,
    ) -> Result<Result<(), Unreadable>, Unreadable> {
        let mut merge = match Merge::seek(sources, &self.next).await {
            Ok(merge) => merge,
            Err(error) => return Ok(Err(error)),
        };
        while let Some((key, held)) = merge.head() {
            if end.is_some_and(|end| key >= end) {
                break;
            }
            self.add(new, key, held.entry).await?;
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
        new: &mut New,
        key: &[u8],
        entry: Entry<'_>,
    ) -> Result<(), Unreadable> {
        let is_long = |writer: &TableWriter| writer.bytes() >= TABLE_BYTES;
        if self.writer.as_ref().is_some_and(is_long) || self.entries.is_multiple_of(TABLE_ENTRIES) {
            self.cut().await?;
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(new.table("").await?.1),
        };
        writer.add(key, entry, false);
        if writer.is_full() {
            let drained = writer.drain().await;
            drained.map_err(Unreadable::io(&new.sst))?;
        }
        self.entries += 1;
        self.next = just_above(key);
        Ok(())
    }

    /// Finishes the current table, if there is one.
    pub(super) async fn cut(&mut self) -> Result<(), Unreadable> {
        if let Some(writer) = self.writer.take() {
            let meta = writer.finish().await;
            self.done
                .push(meta.map_err(Unreadable::io(Path::new("a new table")))?);
        }
        Ok(())
    }
}
