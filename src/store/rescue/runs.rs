//! An external merge sort over any number of tables, in bounded memory. It fails at the first corruption.
//!
//! A *run* is a list of tables whose key ranges are disjoint, so a merge has one table of each run open at a time. If
//! there are more than [`FAN_IN_MAX`] runs, the smallest are first merged into temporary tables.

use std::path::Path;

use super::parts::{New, Output, Part, open_window, window_end};
use crate::base::record::Row;
use crate::rt::Rt;
use crate::store::format::{shard_dir, table_name};
use crate::store::merge::Merge;
use crate::store::unreadable::Unreadable;

/// The maximum number of tables that a merge has open. Each needs about 1 MiB for its index, its filter and two reads.
pub(super) const FAN_IN_MAX: usize = 32;

/// Divides tables into the fewest runs.
pub(super) fn runs_of(mut parts: Vec<Part>) -> Vec<Vec<Part>> {
    parts.sort_by(|a, b| a.meta.smallest.cmp(&b.meta.smallest));
    let mut runs: Vec<Vec<Part>> = Vec::new();
    for part in parts {
        let ends_before = |last: &Part| last.meta.largest < part.meta.smallest;
        match runs
            .iter_mut()
            .find(|run| run.last().is_some_and(ends_before))
        {
            Some(run) => run.push(part),
            None => runs.push(vec![part]),
        }
    }
    runs
}

/// Returns the number of entries in these tables, including older versions of the same key.
pub(super) fn entries(parts: &[Part]) -> u64 {
    parts.iter().map(|part| part.meta.entries).sum()
}

/// Merges runs into temporary tables until at most [`FAN_IN_MAX`] runs are left, and returns their tables. Tombstones
/// are kept. `observe` is called for each row that is written. A table written here is removed as soon as it has been
/// merged again.
pub(super) async fn reduce(
    scratch: &mut New,
    mut runs: Vec<Vec<Part>>,
    observe: &mut dyn FnMut(Row<'_>),
) -> Result<Vec<Part>, Unreadable> {
    let (rt, first_id) = (scratch.rt.clone(), scratch.next_id);
    while runs.len() > FAN_IN_MAX {
        runs.sort_by_cached_key(|run| entries(run));
        let count = FAN_IN_MAX.min(runs.len() - FAN_IN_MAX + 1);
        let inputs: Vec<Part> = runs.drain(..count).flatten().collect();
        let mut output = Output::default();
        for_each_row(&rt, inputs.clone(), async |row| {
            observe(row);
            output.add(scratch, row.key, row.entry).await
        })
        .await?;
        output.cut().await?;
        let written = output.done.into_iter();
        let written =
            written.map(|meta| Part::written(scratch.sst.join(table_name(meta.id)), 0, meta));
        runs.push(written.collect());
        remove_temporary(&rt, &inputs, first_id).await?;
    }
    Ok(runs.concat())
}

/// Removes the temporary tables among `parts` whose id is at least `first_id`.
pub(super) async fn remove_temporary(
    rt: &Rt,
    parts: &[Part],
    first_id: u64,
) -> Result<(), Unreadable> {
    for part in parts {
        if part.is_copy && part.meta.id >= first_id {
            rt.remove(&part.path)
                .await
                .map_err(Unreadable::io(&part.path))?;
        }
    }
    Ok(())
}

/// Passes the newest entry of each key to `take`, in key order and including tombstones. Every block is read and
/// verified.
pub(super) async fn for_each_row(
    rt: &Rt,
    mut parts: Vec<Part>,
    mut take: impl AsyncFnMut(Row<'_>) -> Result<(), Unreadable>,
) -> Result<(), Unreadable> {
    let mut next = Some(Vec::new());
    while let Some(from) = next {
        next = window_end(&parts, &from);
        let sources = open_window(rt, &mut parts, &from).await;
        let located = |error| with_full_path(error, &parts);
        let merge = Merge::seek(sources.map_err(located)?, &from).await;
        let mut merge = merge.map_err(located)?;
        while let Some((key, held)) = merge.head() {
            if next.as_deref().is_some_and(|end| key >= end) {
                break;
            }
            let entry = held.entry;
            take(Row { key, entry }).await?;
            if !merge.step().map_err(located)? {
                merge.advance().await.map_err(located)?;
            }
        }
    }
    Ok(())
}

/// Replaces the file name in a table's error with its full path. The error has only the shard and the table id, which
/// do not say whether the table holds data, hints or a temporary run.
fn with_full_path(error: Unreadable, parts: &[Part]) -> Unreadable {
    let is_named = |part: &&Part| {
        let sst = Path::new(&shard_dir(part.shard)).join("sst");
        error.file == sst.join(table_name(part.meta.id))
    };
    match parts.iter().find(is_named) {
        Some(part) => Unreadable {
            file: part.path.clone(),
            ..error
        },
        None => error,
    }
}
