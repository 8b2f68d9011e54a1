//! An external merge sort over any number of tables, in bounded memory. It fails at the first corruption.
//!
//! A *run* is a list of tables whose key ranges are disjoint, so a merge has one table of each run open at a time. If
//! there are more than [`FAN_IN_MAX`] runs, the smallest are first merged into temporary tables.

use std::path::Path;

use super::merge_inputs::{MergeInput, MergeOutput, TableFactory, open_window, window_end};
use crate::base::record::Row;
use crate::rt::Rt;
use crate::store::error::FileError;
use crate::store::format::{shard_dir, table_name};
use crate::store::merge::Merge;
use crate::store::merge::blobs::resolved;

/// The maximum number of tables that a merge has open. Each needs about 1 MiB for its index, its filter and two reads.
pub(super) const FAN_IN_MAX: usize = 32;

/// Divides tables into the fewest runs.
pub(super) fn runs_of(mut tables: Vec<MergeInput>) -> Vec<Vec<MergeInput>> {
    tables.sort_by(|a, b| a.meta.smallest.cmp(&b.meta.smallest));
    let mut runs: Vec<Vec<MergeInput>> = Vec::new();
    for table in tables {
        let ends_before = |last: &MergeInput| last.meta.largest < table.meta.smallest;
        match runs.iter_mut().find(|run| run.last().is_some_and(ends_before)) {
            Some(run) => run.push(table),
            None => runs.push(vec![table]),
        }
    }
    runs
}

/// Returns the number of entries in these tables, including older versions of the same key.
pub(super) fn entries(tables: &[MergeInput]) -> u64 {
    tables.iter().map(|table| table.meta.entries).sum()
}

/// Merges runs into temporary tables until at most [`FAN_IN_MAX`] runs are left, and returns their tables. Tombstones
/// are kept. `observe` is called for each row that is written. A table written here is removed as soon as it has been
/// merged again.
pub(super) async fn reduce(
    scratch: &mut TableFactory,
    mut runs: Vec<Vec<MergeInput>>,
    observe: &mut dyn FnMut(Row<'_>),
) -> Result<Vec<MergeInput>, FileError> {
    let rt = scratch.rt.clone();
    let first_id = scratch.next_id;
    while runs.len() > FAN_IN_MAX {
        runs.sort_by_cached_key(|run| entries(run));
        let count = FAN_IN_MAX.min(runs.len() - FAN_IN_MAX + 1);
        let inputs: Vec<MergeInput> = runs.drain(..count).flatten().collect();
        let mut output = MergeOutput::default();
        for_each_row(&rt, inputs.clone(), async |row| {
            observe(row);
            output.add(scratch, row.key, row.entry).await
        })
        .await?;
        output.finish_table().await?;
        let written = output.done.into_iter();
        let written = written.map(|meta| MergeInput::temporary(scratch.sst.join(table_name(meta.id)), 0, meta));
        runs.push(written.collect());
        remove_temporary(&rt, &inputs, first_id).await?;
    }
    Ok(runs.concat())
}

/// Removes the temporary tables among `tables` whose id is at least `first_id`.
pub(super) async fn remove_temporary(rt: &Rt, tables: &[MergeInput], first_id: u64) -> Result<(), FileError> {
    for table in tables {
        if table.is_temporary && table.meta.id >= first_id {
            rt.remove(&table.path).await.map_err(FileError::io(&table.path))?;
        }
    }
    Ok(())
}

/// Passes the newest entry of each key to `on_row`, in key order and including tombstones. Every block is read and
/// verified.
pub(super) async fn for_each_row(
    rt: &Rt,
    mut tables: Vec<MergeInput>,
    mut on_row: impl AsyncFnMut(Row<'_>) -> Result<(), FileError>,
) -> Result<(), FileError> {
    let mut next = Some(Vec::new());
    while let Some(from) = next {
        next = window_end(&tables, &from);
        let sources = open_window(rt, &mut tables, &from).await;
        let located = |error| with_full_path(error, &tables);
        let merge = Merge::seek(sources.map_err(located)?, &from).await;
        let mut merge = merge.map_err(located)?;
        while let Some((key, stored)) = merge.head() {
            if next.as_deref().is_some_and(|end| key >= end) {
                break;
            }
            let value = merge.read_blob().await.map_err(located)?;
            let entry = resolved(stored.entry, value.as_ref());
            on_row(Row { key, entry }).await?;
            if !merge.step().map_err(located)? {
                merge.advance().await.map_err(located)?;
            }
        }
    }
    Ok(())
}

/// Replaces the file name in the error of a table or its blob with the full path. The error has only the shard and the
/// file id, which do not say whether the table holds data, hints or a temporary run.
fn with_full_path(error: FileError, tables: &[MergeInput]) -> FileError {
    let is_named = |table: &&MergeInput| {
        let sst = Path::new(&shard_dir(table.shard)).join("sst");
        table.has_failed() || error.file == sst.join(table_name(table.meta.id))
    };
    match tables.iter().find(is_named) {
        Some(table) => {
            FileError { file: table.path.with_file_name(error.file.file_name().unwrap_or_default()), ..error }
        }
        None => error,
    }
}
